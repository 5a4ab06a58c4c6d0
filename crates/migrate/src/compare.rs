//! Compares the checksums of all versions in both clusters.
//!
//! HashKV also differs if etcd has written a key twice in one revision, because the target stores
//! only the last write. So after a mismatch, the versions in snapshots of both clusters decide.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quorate_client::client::RequestError;
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{History, ImportError, KeyVersion};
use quorate_proto::etcdserverpb::HashKvRequest;
use tokio::task::spawn_blocking;

use super::Stop;
use super::source::{COMPACTED, Source, snapshot};
use super::target::Target;
use super::watchdog::Watchdog;
use crate::output::note;

const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

/// Succeeds if `revision` is the latest one of the source, and the target has the same versions up to it.
pub(super) async fn run(source: &Source, target: &Target, revision: i64) -> Result<(), Stop> {
    // 0 is the latest revision. Its number does not work if it is also the compacted one.
    let asked = if source.compacted(revision).await? == revision {
        0
    } else {
        revision
    };
    let (old, new) = tokio::join!(
        source.client.request(HashKvRequest { revision: 0 }, true),
        target
            .client
            .request(HashKvRequest { revision: asked }, true),
    );
    let (old, new) = match new {
        Err(RequestError::Status(status)) if [FUTURE, COMPACTED].contains(&status.message()) => {
            return Err(changed());
        }
        new => (old?, new?),
    };
    // A compaction up to the first revision removes nothing.
    let [old_compacted, new_compacted] = [&old, &new].map(|hash| hash.compact_revision.max(1));
    if old.header.unwrap_or_default().revision != revision
        || new.hash_revision != revision
        || old_compacted != new_compacted
    {
        return Err(changed());
    }
    source.watchdog.step();
    if old.hash == new.hash || have_equal_snapshots(source, target, revision).await? {
        return Ok(());
    }
    Err(Stop::Fail(format!(
        "the clusters differ at revision {revision}: etcd has the checksum {:08x}, and the new cluster {:08x}",
        old.hash, new.hash
    )))
}

fn changed() -> Stop {
    Stop::Retry("a member is behind, or has changed during the comparison".to_owned())
}

async fn have_equal_snapshots(
    source: &Source,
    target: &Target,
    revision: i64,
) -> Result<bool, Stop> {
    note("the checksums differ: comparing snapshots, in case etcd has written a key twice at once");
    let watchdog = source.watchdog.clone();
    let (old, new) = tokio::try_join!(source.snapshot(), snapshot(&target.client, &watchdog))?;
    let comparison = spawn_blocking(move || {
        let compacted = History::new(&old)?
            .compacted()
            .max(History::new(&new)?.compacted());
        let digest = |database| digest(database, compacted, revision, &watchdog);
        match (digest(&old)?, digest(&new)?) {
            (Some(old), Some(new)) => Ok(old == new),
            _ => Err(changed()),
        }
    });
    comparison.await.expect("reading a snapshot does not panic")
}

/// A checksum of the keys at `compacted`, and of the last write of each key in each later revision
/// up to `revision`. `None` if the snapshot does not have these revisions.
fn digest(
    database: &Database<File>,
    compacted: i64,
    revision: i64,
    watchdog: &Watchdog,
) -> Result<Option<u64>, ImportError> {
    // Hashes by key: first of the state at `compacted`, then of one revision at a time.
    let mut writes = HashMap::new();
    let (mut sum, mut current) = (0, compacted);
    let add = |sum: u64, writes: HashMap<_, u64>| writes.into_values().fold(sum, u64::wrapping_add);
    let latest = History::new(database)?.versions(&mut |KeyVersion { kv, sub }| {
        watchdog.step();
        if kv.mod_revision > revision {
            return;
        }
        if kv.mod_revision > current {
            (sum, current) = (add(sum, std::mem::take(&mut writes)), kv.mod_revision);
        }
        if kv.version == 0 && kv.mod_revision <= compacted {
            writes.remove(&kv.key[..]);
            return;
        }
        let mut hasher = DefaultHasher::new();
        (&kv.key, &kv.value, kv.lease, sub).hash(&mut hasher);
        (kv.create_revision, kv.mod_revision, kv.version).hash(&mut hasher);
        // A copy, because `kv.key` keeps a page of the snapshot in memory.
        writes.insert(kv.key.to_vec(), hasher.finish());
    })?;
    Ok((compacted..=latest)
        .contains(&revision)
        .then(|| add(sum, writes)))
}
