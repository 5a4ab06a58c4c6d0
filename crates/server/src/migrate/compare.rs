//! Compares the checksums of all versions in both clusters.

use quorate_client::client::RequestError;
use quorate_proto::etcdserverpb::HashKvRequest;

use super::Stop;
use super::source::{COMPACTED, Source};
use super::target::Target;

const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

/// Succeeds if `revision` is the latest one of the source, and the target has the same versions up to it.
pub(super) async fn run(source: &Source, target: &Target, revision: i64) -> Result<(), Stop> {
    let changed =
        || Stop::Retry("a member is behind, or has changed during the comparison".to_owned());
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
    if old.hash == new.hash {
        return Ok(());
    }
    Err(Stop::Fail(format!(
        "the clusters differ at revision {revision}: etcd has the checksum {:08x}, and the new cluster {:08x}",
        old.hash, new.hash
    )))
}
