//! Sends the traces of requests to an OpenTelemetry collector, by OTLP over gRPC.
//!
//! `quorate_node::trace` creates the spans. The SDK's own thread sends them every 5 s, or when
//! there are 512. At most 2,048 wait; further ones are dropped, so a collector that is slow or down
//! never delays a request. The SDK's variables `OTEL_BSP_*` change these figures.
//!
//! Source: etcd's `embed/config_tracing.go`.

use std::error::Error;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use opentelemetry::{KeyValue, global};
use opentelemetry_otlp::{SpanExporter as OtlpExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use quorate_net::redact;
use tokio::runtime::Runtime;

use crate::config::Traces;

/// Minimum time between two log lines about a collector that does not accept spans.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for sending the last spans when the server stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Traces cannot be sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot send traces to --distributed-tracing-address: {}", redact(&.0.to_string()))]
pub struct TracesError(Box<dyn Error + Send + Sync>);

/// The process's provider of tracers. Sends the last spans when it is dropped.
pub(crate) struct Provider(SdkTracerProvider);

impl Provider {
    /// Starts a provider, and makes it the one that [`opentelemetry::global`] returns.
    ///
    /// # Errors
    /// [`TracesError`]. Whether the collector can be reached does not matter.
    pub(crate) fn start(config: &Traces) -> Result<Self, TracesError> {
        let instance = config.instance_id.clone();
        let instance = instance.map(|id| KeyValue::new("service.instance.id", id));
        let resource = Resource::builder_empty()
            .with_service_name(config.service_name.clone())
            .with_attributes(instance);
        // The sampler compares the trace ID with the rate, so all members trace the same requests.
        let rate = Sampler::TraceIdRatioBased(f64::from(config.sampling_rate) / 1e6);
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::ParentBased(Box::new(rate)))
            .with_resource(resource.build())
            .with_batch_exporter(Exporter::new(config).map_err(TracesError)?)
            .build();
        global::set_text_map_propagator(TraceContextPropagator::new());
        global::set_tracer_provider(provider.clone());
        Ok(Self(provider))
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        // Fails if the collector does not respond in time, which is logged already.
        let _ = self.0.shutdown_with_timeout(FLUSH_TIMEOUT);
    }
}

/// Sends spans on the thread that calls it, and logs failures.
#[derive(Debug)]
struct Exporter {
    otlp: OtlpExporter,
    runtime: Runtime,
    collector: String,
    lost: Mutex<LostSpans>,
}

#[derive(Debug, Default)]
struct LostSpans {
    logged_at: Option<Instant>,
    /// The number of spans that were lost since then.
    count: usize,
}

impl Exporter {
    fn new(config: &Traces) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let collector = config.collector.to_string();
        let runtime = quorate_net::runtime()?;
        let otlp = {
            // tonic spawns its connection task on the current runtime, which must not be the
            // server's.
            let _entered = runtime.enter();
            let builder = OtlpExporter::builder().with_tonic();
            builder.with_endpoint(&collector).build()?
        };
        Ok(Self { otlp, runtime, collector, lost: Mutex::default() })
    }

    fn report_lost(&self, spans: usize, error: &dyn Error) {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        lost.count += spans;
        if lost.logged_at.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            let collector = &self.collector;
            tracing::warn!(
                collector,
                lost_spans = lost.count,
                error = %redact(&error.to_string()),
                "cannot send traces; requests are not affected"
            );
            *lost = LostSpans { logged_at: Some(Instant::now()), count: 0 };
        }
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
        let count = spans.len();
        // The SDK polls this on a plain thread, which has no tokio reactor.
        let sent = self.runtime.block_on(self.otlp.export(spans));
        sent.inspect_err(|error| self.report_lost(count, error))
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
