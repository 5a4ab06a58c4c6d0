//! Checks that the clients of a prefix have stopped. etcd cannot refuse only their writes.

use std::collections::HashSet;

use bytes::Bytes;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::RangeRequest;

use crate::source::Source;
use crate::stop::Stop;

/// Fails if a key of the prefix was written after `revision`.
pub(crate) async fn check_unwritten(
    source: &Source,
    revision: i64,
    advice: &str,
) -> Result<(), Stop> {
    let request = RangeRequest {
        min_mod_revision: revision + 1,
        keys_only: true,
        limit: 1,
        ..source.prefix_range()
    };
    match source.client.request(request, true).await?.kvs.first() {
        None => Ok(()),
        Some(kv) => Err(Stop::Fail(format!(
            "a client wrote \"{}\" to etcd at revision {}: {advice}",
            kv.key.escape_ascii(),
            kv.mod_revision
        ))),
    }
}

/// Fails if a key of the prefix was deleted after `revision`. Keys with a lease do not count: the
/// leases of the stopped clients expire, and their copies will, too.
pub(crate) async fn check_undeleted(
    source: &Source,
    revision: i64,
    advice: &str,
) -> Result<(), Stop> {
    let names = RangeRequest { keys_only: true, ..source.prefix_range() };
    let mut start = names.key.clone();
    loop {
        let limit = source.env.limits.names;
        let page = RangeRequest { key: start.clone(), revision, limit, ..names.clone() };
        let copied = match source.client.request(page, true).await {
            Err(error) if error.reason == Some(Reason::Compacted) => {
                return Err(Stop::Fail(format!(
                    "etcd has compacted revision {revision}, so later deletions under the prefix \
                     cannot be ruled out. If an earlier --cut-over has completed, it has checked them: \
                     switch the clients, and run --confirm-switch. Otherwise, repeat the command"
                )));
            }
            response => response?,
        };
        let Some(last) = copied.kvs.last() else { return Ok(()) };
        let end = Bytes::from([&last.key[..], b"\0"].concat());
        let page = RangeRequest { key: start, range_end: end.clone(), ..names.clone() };
        let current = source.client.request(page, true).await?.kvs;
        let current: HashSet<_> = current.into_iter().map(|kv| kv.key).collect();
        for deleted in copied.kvs.iter().filter(|kv| !current.contains(&kv.key)) {
            // A response with only keys may omit the leases.
            let request = RangeRequest { revision, ..RangeRequest::of(deleted.key.clone()) };
            if source.client.request(request, true).await?.kvs.iter().any(|kv| kv.lease == 0) {
                return Err(Stop::Fail(format!(
                    "a client deleted \"{}\" in etcd after revision {revision}: {advice}",
                    deleted.key.escape_ascii()
                )));
            }
            source.env.watchdog.step();
        }
        if !copied.more {
            return Ok(());
        }
        source.env.watchdog.step();
        start = end;
    }
}
