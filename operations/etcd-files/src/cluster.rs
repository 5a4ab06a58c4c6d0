//! The cluster of an etcd, as its Raft log and snapshots record it.
//!
//! The bucket `members` alone is not enough: it lags behind the log, and after a restore by
//! etcd 3.4 it has the members of the old cluster.

use std::collections::BTreeMap;

use prost::Message;
use serde_json::Value as Json;

use super::bolt::Database;
use super::buckets;
use super::database::for_each;
use super::error::ImportError;
use super::v2_store::{MemberChange, REMOVE, UPDATE};
use super::wal::{ConfState, Entry};

/// Peer URLs by member id; `None` if they are not recorded.
type Members = BTreeMap<u64, Option<Vec<String>>>;

/// The cluster to which a data directory of etcd belongs.
#[derive(Debug)]
pub struct Cluster {
    /// The cluster's id.
    pub id: u64,
    /// The id of the directory's member.
    pub member_id: u64,
    /// The peer URLs of voters and learners, by id; `None` if they are not recorded.
    pub members: Members,
    /// Whether it has never had an election, like a directory that etcdutl has restored.
    pub is_restored: bool,
}

/// The members after `entries`, which follow a snapshot with `conf`. `database` has applied the
/// entries up to `applied`, and those up to `commit` are committed.
pub(crate) fn members(
    database: &Database,
    conf: &ConfState,
    entries: &[Entry],
    applied: u64,
    commit: u64,
) -> Result<Members, ImportError> {
    let recorded = recorded_members(database)?;
    let ids = conf.voters.iter().chain(&conf.learners);
    let with_urls = |id: &u64| (*id, recorded.get(id).cloned().flatten());
    let mut members: Members = ids.map(with_urls).collect();
    for entry in entries.iter().filter(|entry| entry.kind != 0) {
        let index = entry.index;
        let change = MemberChange::decode(entry.data.clone());
        let change = change.map_err(|error| ImportError::Entry { index, error })?;
        let id = change.member;
        if change.kind == REMOVE {
            // The other member may never have agreed to its removal.
            if index <= applied.max(commit) || !recorded.contains_key(&id) {
                members.remove(&id);
            }
        } else if index <= applied {
            // The log also has changes that etcd has rejected.
            members.extend(recorded.contains_key(&id).then(|| with_urls(&id)));
        } else if change.kind != UPDATE || members.contains_key(&id) {
            members.insert(id, peer_urls(&change.context));
        }
    }
    Ok(members)
}

/// The bucket `members`. From etcd 3.6 on, it is exact as of the last applied entry.
pub(crate) fn recorded_members(database: &Database) -> Result<Members, ImportError> {
    let mut recorded = Members::new();
    for_each(database, buckets::MEMBERS, |key, value| {
        let id = u64::from_str_radix(&String::from_utf8_lossy(key), 16);
        recorded.extend(id.ok().map(|id| (id, peer_urls(value))));
        Ok(())
    })?;
    Ok(recorded)
}

fn peer_urls(member: &[u8]) -> Option<Vec<String>> {
    let member: Json = serde_json::from_slice(member).ok()?;
    serde_json::from_value(member.get("peerURLs")?.clone()).ok()
}
