//! Compares the checksums of all versions in both clusters.
//!
//! HashKV also differs if etcd has written a key twice in one revision, because the target stores
//! only the last write. So after a mismatch, the versions in snapshots of both clusters decide.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;

use futures_util::TryStreamExt as _;
use futures_util::future::{join, try_join};
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::HashKvRequest;

use crate::env::Env;
use crate::host::Snapshot;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;

/// Succeeds if `revision` is the latest one of the source, and the target has the same versions up
/// to it.
pub(crate) async fn run(source: &Source, target: &Target, revision: i64) -> Result<(), Stop> {
    // 0 is the latest revision. Its number does not work if it is also the compacted one. A
    // compaction at the first revision cannot be detected.
    let is_compacted = source.compacted(revision).await?.max(1) == revision;
    let request = |revision| HashKvRequest { revision };
    let old = source.client.request(request(0), true);
    let new = request(if is_compacted { 0 } else { revision });
    let (old, new) = join(old, target.client.request(new, true)).await;
    let (old, new) = match new {
        Err(error) if matches!(error.reason, Some(Reason::FutureRevision | Reason::Compacted)) => {
            return Err(changed());
        }
        new => (old?, new?),
    };
    // A compaction up to the first revision removes nothing.
    let old_compacted = old.compact_revision.max(1);
    let new_compacted = new.compact_revision.max(1);
    if old.header.unwrap_or_default().revision != revision
        || new.hash_revision != revision
        || old_compacted != new_compacted
    {
        return Err(changed());
    }
    source.env.watchdog.step();
    if old.hash == new.hash {
        return Ok(());
    }
    source.env.note(
        "the checksums differ: comparing snapshots in case etcd wrote a key twice in one revision",
    );
    if have_equal_snapshots(source, target, revision).await? {
        return Ok(());
    }
    Err(Stop::Fail(format!(
        "the clusters differ at revision {revision}: the checksum is {:08x} in etcd and {:08x} in \
         the new cluster",
        old.hash, new.hash
    )))
}

fn changed() -> Stop {
    Stop::retry("a member is behind or changed during the comparison")
}

/// Whether both clusters have the same versions up to `revision`, apart from compacted ones.
pub(crate) async fn have_equal_snapshots(
    source: &Source,
    target: &Target,
    revision: i64,
) -> Result<bool, Stop> {
    let env = &source.env;
    let step = || env.watchdog.step();
    let (old, new) = try_join(source.snapshot(), target.client.snapshot(&step)).await?;
    let revisions = old.compacted.max(new.compacted)..=revision;
    Ok(digest(env, &old, &revisions).await? == digest(env, &new, &revisions).await?)
}

async fn digest(
    env: &Env,
    snapshot: &Snapshot,
    revisions: &RangeInclusive<i64>,
) -> Result<u64, Stop> {
    let mut sum = 0_u64;
    let add = |_, _, hash| sum = sum.wrapping_add(hash);
    visit_versions(env, snapshot, revisions, add).await?;
    Ok(sum)
}

/// Visits the keys at the first of `revisions`, and the last write of each key in each later one,
/// with their revisions and hashes. Asks for a retry if the snapshot does not have these revisions.
pub(crate) async fn visit_versions(
    env: &Env,
    snapshot: &Snapshot,
    revisions: &RangeInclusive<i64>,
    mut visit: impl FnMut(Vec<u8>, i64, u64),
) -> Result<(), Stop> {
    let compacted = *revisions.start();
    let revision = *revisions.end();
    // Hashes by key: first of the state at `compacted`, then of one revision at a time.
    let mut writes = HashMap::new();
    let mut current = compacted;
    let mut latest = 0;
    let mut flush = |writes: HashMap<Vec<u8>, (i64, u64)>| {
        for (key, (revision, hash)) in writes {
            visit(key, revision, hash);
        }
    };
    let mut chunks = (snapshot.read)();
    while let Some(chunk) = chunks.try_next().await? {
        env.watchdog.step();
        latest = chunk.latest;
        for (kv, sub) in chunk.versions().filter(|(kv, _)| kv.mod_revision <= revision) {
            if kv.mod_revision > current {
                flush(std::mem::take(&mut writes));
                current = kv.mod_revision;
            }
            if kv.version == 0 && kv.mod_revision <= compacted {
                writes.remove(&kv.key[..]);
                continue;
            }
            let mut hasher = DefaultHasher::new();
            (&kv.key, &kv.value, kv.lease, sub).hash(&mut hasher);
            (kv.create_revision, kv.mod_revision, kv.version).hash(&mut hasher);
            // A copy, because `kv.key` keeps a page of the snapshot in memory.
            writes.insert(kv.key.to_vec(), (kv.mod_revision, hasher.finish()));
        }
    }
    if !(compacted..=latest).contains(&revision) {
        return Err(changed());
    }
    flush(writes);
    Ok(())
}
