//! Repeats the changes of the source as they happen.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_client::failure::Failure;
use quorate_client::watcher::Watcher;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_proto::mirrorpb::Write;
use tokio::time::interval;

use super::progress::Progress;
use super::source::Source;
use super::target::Target;
use super::{Stop, write_bytes};
use crate::output::note;

/// Time between two looks at what a watch does not report: compactions and leases.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the source until the target has reached a revision, or for ever.
pub(super) async fn run(source: &Source, target: &Target, end: Option<i64>) -> Result<(), Stop> {
    let mut watcher = Watcher::new(&source.client);
    let all = Bytes::from_static(b"\0");
    watcher.add(WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision: target.revision() + 1,
        ..WatchCreateRequest::default()
    });
    let mut progress = Progress::new("following", target.revision());
    let mut checks = interval(CHECK_INTERVAL);
    if end.is_none() {
        note(format_args!(
            "the copy is complete at revision {}: following etcd. Use --cut-over to let clients switch",
            target.revision()
        ));
    }
    while end.is_none_or(|end| target.revision() < end) {
        tokio::select! {
            response = watcher.next() => {
                let writes = take_ready(response, &mut watcher, target)?;
                write_in_batches(source, target, writes).await?;
            }
            _ = checks.tick() => {
                let latest = source.latest().await?.revision;
                synchronize(source, target, latest, false).await?;
                progress.show(target.revision(), latest);
            }
        }
    }
    Ok(())
}

/// Splits between revisions: a watch that catches up gets up to 1,000 at once, of any size.
async fn write_in_batches(
    source: &Source,
    target: &Target,
    writes: Vec<Write>,
) -> Result<(), Stop> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut writes = writes.into_iter().peekable();
    while let Some(write) = writes.next() {
        let kv = write.kv.as_ref().expect("it is from an event");
        let revision = kv.mod_revision;
        bytes += write_bytes(kv);
        batch.push(write);
        let is_full = bytes >= target.limits.batch_bytes;
        if writes.peek().is_none_or(|next| is_full && next.sub == 0) {
            let batch = std::mem::take(&mut batch);
            target.write(source, batch, revision).await?;
            bytes = 0;
        }
    }
    Ok(())
}

/// Repeats compactions and the grants and ends of leases.
pub(super) async fn synchronize(
    source: &Source,
    target: &Target,
    latest: i64,
    is_last: bool,
) -> Result<(), Stop> {
    let compacted = source.compacted(latest).await?;
    if compacted > target.compacted.replace(compacted) || is_last {
        target.write(source, Vec::new(), target.revision()).await?;
    }
    target.set_leases(source.leases(is_last).await?).await
}

/// Returns the writes of a response, and of those that have arrived since.
fn take_ready(
    first: Result<WatchResponse, Failure>,
    watcher: &mut Watcher<'_>,
    target: &Target,
) -> Result<Vec<Write>, Stop> {
    let (mut writes, mut bytes) = (Vec::new(), 0);
    let mut last = (target.revision(), 0);
    let mut next = Some(first);
    while let Some(response) = next {
        let response = response.map_err(|failure| Stop::Fail(failure.text))?;
        if response.canceled {
            return Err(match response.compact_revision {
                0 => Stop::Fail(format!("etcd ended the watch: {}", response.cancel_reason)),
                _ => Stop::CopyAgain,
            });
        }
        // etcd 3.3 ignores the id of a watch, which therefore resumes at its first revision.
        let copied = last.0;
        let kvs = response.events.into_iter().filter_map(|event| event.kv);
        for kv in kvs.filter(|kv| kv.mod_revision > copied) {
            last = match kv.mod_revision - last.0 {
                0 => (last.0, last.1 + 1),
                1 => (kv.mod_revision, 0),
                // Each revision has an event, so at least one was lost.
                _ => return Err(Stop::CopyAgain),
            };
            bytes += write_bytes(&kv);
            let (sub, kv) = (last.1, Some(kv));
            writes.push(Write { kv, sub });
        }
        next = match bytes < target.limits.batch_bytes {
            true => watcher.next().now_or_never(),
            false => None,
        };
    }
    Ok(writes)
}
