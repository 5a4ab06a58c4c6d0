//! Repeats the changes of the source as they happen.

use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_proto::mirrorpb::Write;

use crate::host::Watch;
use crate::limits::write_bytes;
use crate::progress::Progress;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;

/// Time between two checks of what a watch does not report: compactions and leases.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the source until the target has reached a revision, or for ever.
pub(crate) async fn run(source: &Source, target: &Target, end: Option<i64>) -> Result<(), Stop> {
    let env = &source.env;
    let mut watch = source.client.watch(target.revision() + 1);
    let mut progress = Progress::new(&source.env, "following", target.revision());
    let mut check_at = env.host.now();
    if end.is_none() {
        source.env.note(format_args!(
            "the copy is complete at revision {}: following the source. Use --cut-over when you \
             are ready to switch clients",
            target.revision()
        ));
    }
    while end.is_none_or(|end| target.revision() < end) {
        if env.host.now() >= check_at {
            let latest = source.latest().await?.revision;
            if latest < target.revision() {
                return Err(Stop::retry("the copy is ahead of its source"));
            }
            synchronize(source, target, latest, false).await?;
            progress.show(target.revision(), latest);
            check_at = env.host.now() + CHECK_INTERVAL;
        }
        let pause = check_at.saturating_sub(env.host.now());
        if let Some(response) = env.timeout(pause, watch.next()).await {
            let writes = take_ready(response, &mut *watch, target)?;
            write_in_batches(source, target, writes).await?;
        }
    }
    Ok(())
}

/// Copies most of the backlog, so that a cut-over stops the writes of clients only briefly.
pub(crate) async fn approach(source: &Source, target: &Target) -> Result<(), Stop> {
    loop {
        let latest = source.latest().await?.revision;
        if latest - target.revision() <= target.env.limits.max_behind {
            return Ok(());
        }
        run(source, target, Some(latest)).await?;
    }
}

/// Splits between revisions: a watch that catches up gets up to 1,000 at once, of any size.
async fn write_in_batches(
    source: &Source,
    target: &Target,
    writes: Vec<Write>,
) -> Result<(), Stop> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut writes = writes.into_iter().peekable();
    while let Some(write) = writes.next() {
        let kv = write.kv.as_ref().expect("it is from an event");
        let revision = kv.mod_revision;
        // The revisions of other keys are repeated without writes.
        if source.has(&kv.key) {
            bytes += write_bytes(kv);
            batch.push(write);
        }
        let is_full = bytes >= target.env.limits.batch_bytes;
        if writes.peek().is_none_or(|next| is_full && next.sub == 0) {
            let batch = std::mem::take(&mut batch);
            target.write(source, batch, revision).await?;
            bytes = 0;
        }
    }
    assert!(batch.is_empty(), "MIGRATE-5: every write is sent to the mirror");
    Ok(())
}

/// Repeats compactions and the grants and ends of leases.
pub(crate) async fn synchronize(
    source: &Source,
    target: &Target,
    latest: i64,
    is_last: bool,
) -> Result<(), Stop> {
    let compacted = source.compacted(latest).await?;
    if compacted > target.compacted.replace(compacted) || is_last {
        target.write(source, Vec::new(), target.revision()).await?;
    }
    target.copy_leases(source, is_last).await
}

/// Returns the writes of a response, and of those that have arrived since.
fn take_ready(
    first: Result<WatchResponse, String>,
    watch: &mut dyn Watch,
    target: &Target,
) -> Result<Vec<Write>, Stop> {
    let mut writes = Vec::new();
    let mut bytes = 0;
    // The position of the last write.
    let mut revision = target.revision();
    let mut sub = 0;
    let mut next = Some(first);
    while let Some(response) = next {
        let response = response.map_err(Stop::Fail)?;
        if response.canceled {
            return Err(match response.compact_revision {
                0 => Stop::Fail(format!("etcd closed the watch: {}", response.cancel_reason)),
                _ => Stop::CopyAgain,
            });
        }
        // etcd 3.3 ignores the id of a watch, which therefore resumes at its first revision.
        let copied = revision;
        let kvs = response.events.into_iter().filter_map(|event| event.kv);
        for kv in kvs.filter(|kv| kv.mod_revision > copied) {
            sub = match kv.mod_revision - revision {
                0 => sub + 1,
                1 => 0,
                // Each revision has an event, so at least one was lost.
                _ => return Err(Stop::CopyAgain),
            };
            revision = kv.mod_revision;
            bytes += write_bytes(&kv);
            writes.push(Write { kv: Some(kv), sub });
        }
        next =
            if bytes < target.env.limits.batch_bytes { watch.next().now_or_never() } else { None };
    }
    Ok(writes)
}
