//! Watches all keys of the test through both APIs, and resumes broken watches on other members.
//!
//! A v3 message contains whole revisions, so a watch resumes after the last one. A v2 stream sends
//! single events, and may break within a revision, so the last revision is requested again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use quorate_model::Name;
use quorate_model::history::{Api, Change, Event, Member, Watch};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::mvccpb::event::EventType;
use serde_json::Value;
use tokio::sync::watch as signal;

use super::http::Http;
use super::shared::{PREFIX, PREFIX_END, Shared};
use super::{v2, v3};
use crate::grpc;

/// Time limit for a member to accept a watch, before another one is tried.
const ACCEPTED: Duration = Duration::from_secs(2);
/// Maximum lifetime of a stream.
const LONGEST_MS: u64 = 8_000;

/// Whether the last write has been made.
pub(super) type End = signal::Receiver<bool>;

/// A watcher that receives this key has received everything.
pub(super) const LAST: &str = "/chaos/last";

/// Resumes its stream on any member.
pub(super) struct Watcher {
    pub(super) shared: Arc<Shared>,
    pub(super) member: Member,
    /// Stays with one member, to read that member's log.
    pub(super) is_bound: bool,
    pub(super) end: End,
    pub(super) rng: Rng,
    pub(super) watch: Watch,
    message: u64,
}

impl Watcher {
    pub(super) fn new(
        api: Api,
        name: String,
        shared: &Arc<Shared>,
        member: Member,
        end: End,
        rng: Rng,
    ) -> Self {
        let watch = Watch { name, api, from: shared.base_revision + 1, events: Vec::new() };
        Self { shared: Arc::clone(shared), member, is_bound: false, end, rng, watch, message: 0 }
    }

    /// Watches until the last write arrives, or `grace` after it.
    pub(super) async fn run(mut self, grace: Duration) -> Result<Watch> {
        let mut end = self.end.clone();
        let too_late = async move {
            // If the sender is gone, the round has failed anyway.
            let _ = end.wait_for(|is_made| *is_made).await;
            tokio::time::sleep(grace).await;
        };
        tokio::select! {
            done = self.follow() => done?,
            () = too_late => {}
        }
        Ok(self.watch)
    }

    async fn follow(&mut self) -> Result<()> {
        while !self.is_done() {
            let life = Duration::from_millis(self.rng.u64(200..LONGEST_MS));
            let stream = async {
                match self.watch.api {
                    Api::V3 => self.follow_v3().await,
                    Api::V2 => self.follow_v2().await,
                }
            };
            // A timeout is no error: the watcher only moves on.
            if let Ok(ended) = tokio::time::timeout(life, stream).await {
                ended.with_context(|| format!("{} on member {}", self.watch.name, self.member))?;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            if !self.is_bound {
                self.member = self.rng.usize(..self.shared.endpoints.len());
            }
        }
        Ok(())
    }

    fn last(&self) -> u64 {
        let last = self.watch.events.last();
        last.map_or(self.watch.from - 1, |event| event.revision)
    }

    fn is_done(&self) -> bool {
        let last = self.watch.events.last();
        last.is_some_and(|event| event.key == LAST.as_bytes())
    }

    fn push(&mut self, revision: u64, key: Name, change: Change) {
        self.watch.events.push(Event {
            at: self.shared.now(),
            message: self.message,
            revision,
            key,
            change,
        });
    }

    /// Reads one stream until it ends or is complete.
    async fn follow_v3(&mut self) -> Result<()> {
        let port = self.shared.endpoints[self.member].client_port;
        let create = WatchCreateRequest {
            start_revision: (self.last() + 1).cast_signed(),
            ..grpc::watcher_between(PREFIX, PREFIX_END)
        };
        let opened = grpc::open_watch(port, create, false);
        let Ok(Ok(mut responses)) = tokio::time::timeout(ACCEPTED, opened).await else {
            return Ok(());
        };
        let Ok(Ok(Some(created))) = tokio::time::timeout(ACCEPTED, responses.message()).await
        else {
            return Ok(());
        };
        ensure!(created.created, "not created: {created:?}");
        while !self.is_done() {
            let Ok(Some(response)) = responses.message().await else {
                return Ok(());
            };
            ensure!(!response.canceled, "cancelled: {}", response.cancel_reason);
            self.message += 1;
            for event in response.events {
                let is_put = event.r#type() == EventType::Put;
                let kv = event.kv.context("an event without a key")?;
                let (key, observed) = v3::node(&kv);
                let change = if is_put { Change::Put(observed) } else { Change::Delete };
                self.push(kv.mod_revision.cast_unsigned(), key, change);
            }
        }
        Ok(())
    }

    /// Reads one stream until it ends or is complete.
    async fn follow_v2(&mut self) -> Result<()> {
        let from = self.last().max(self.watch.from);
        let directory = PREFIX.trim_end_matches('/');
        let path =
            format!("/v2/keys{directory}?wait=true&stream=true&recursive=true&waitIndex={from}");
        let port = self.shared.endpoints[self.member].client_port;
        let http = Http::new(port);
        let mut lines = match tokio::time::timeout(ACCEPTED, http.stream(&path)).await {
            Ok(Ok(stream)) => stream,
            // Error 401. A quarantined member returns another status, after which the watcher tries
            // again.
            Ok(Err(error)) if format!("{error:#}").contains("is not streamed: HTTP 400") => {
                return Err(error.context("the member's history is too short"));
            }
            Ok(Err(_)) | Err(_) => return Ok(()),
        };
        // Repeated events replace the earlier ones.
        let mut again = true;
        while !self.is_done() {
            let Ok(Some(line)) = lines.next_line().await else {
                return Ok(());
            };
            let (revision, key, change) = v2_event(&serde_json::from_str(&line)?)?;
            if std::mem::take(&mut again) {
                self.watch.events.retain(|event| event.revision < from);
            }
            self.message += 1;
            self.push(revision, key, change);
        }
        Ok(())
    }
}

fn v2_event(event: &Value) -> Result<(u64, Name, Change)> {
    let (key, observed) = v2::node(&event["node"])?;
    let revision = observed.modified;
    let change = match event["action"].as_str() {
        Some("delete" | "compareAndDelete" | "expire") => Change::Delete,
        Some("set" | "create" | "update" | "compareAndSwap") => Change::Put(observed),
        _ => bail!("an event that nobody caused: {event}"),
    };
    Ok((revision, key, change))
}
