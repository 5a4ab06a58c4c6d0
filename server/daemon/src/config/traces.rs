//! The settings of `--enable-distributed-tracing`.
//!
//! Source: etcd's `embed/config_tracing.go` (texts included).

use quorate_net::Url;

use super::error::{SettingError, invalid};
use super::settings::Settings;

const PER_MILLION: i64 = 1_000_000;
/// The flags that only have an effect if traces are enabled.
const OPTIONS: [&str; 4] = [
    "distributed-tracing-address",
    "distributed-tracing-service-name",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
];

/// Where to send traces of requests, and of how many.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Traces {
    /// The collector, which receives OTLP over gRPC.
    pub collector: Url,
    /// The attribute `service.name`.
    pub service_name: String,
    /// The attribute `service.instance.id`.
    pub instance_id: Option<String>,
    /// Requests to trace, per million. Requests of traced clients follow their client's decision.
    pub sampling_rate: u32,
}

impl Traces {
    /// Returns `None` if traces are disabled. Warns of options that are set nevertheless.
    pub(super) fn read(settings: &mut Settings) -> Result<Option<Self>, SettingError> {
        if !settings.get::<bool>("enable-distributed-tracing") {
            settings.warn_without("enable-distributed-tracing", &OPTIONS);
            return Ok(None);
        }
        let address = settings.text("distributed-tracing-address");
        let Ok(collector) = Url::parse(&format!("http://{address}")) else {
            return invalid(format!("--distributed-tracing-address={address}: expected HOST:PORT"));
        };
        let rate: i64 = settings.get("distributed-tracing-sampling-rate");
        Ok(Some(Self {
            collector,
            service_name: settings.text("distributed-tracing-service-name").to_owned(),
            instance_id: settings.optional("distributed-tracing-instance-id"),
            sampling_rate: match u32::try_from(rate) {
                Ok(rate) if i64::from(rate) <= PER_MILLION => rate,
                Ok(_) => {
                    return invalid(format!(
                        "tracing sampling rate must be less than {PER_MILLION}"
                    ));
                }
                Err(_) => return invalid("tracing sampling rate must be positive"),
            },
        }))
    }
}
