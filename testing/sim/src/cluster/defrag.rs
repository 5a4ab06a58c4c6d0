//! Clients overwrite, delete and compact secrets, and ask each member to defragment. Whenever a
//! member reports a compaction as finished, all bytes of its disk are searched (DEFRAG-1).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::{DefragRecord, Disk as _, Identity, segment_name};
use quorate_member::DefragWait;
use quorate_store::KeyRange;
use quorate_store::command::{Blob, DeleteRange, Operation};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::disk::{Crash, SimDisk};
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// A secret is this text and its number, once or several times.
const PREFIX: &str = "secret-";
const DIGITS: usize = 5;
/// The number of keys that are overwritten and deleted.
const KEYS: u64 = 6;
/// Time limit for a defragmentation that nothing holds up, in milliseconds.
const LIMIT_MS: u64 = 120_000;

/// What happens during the defragmentations of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Disturbance {
    None,
    Crashes,
    SmallDisk,
    FollowerDown,
    BackupBehind,
    Divergence,
}

struct Run {
    cluster: Cluster,
    /// For each secret, the revision that has replaced or deleted it.
    removed_at: Vec<Option<u64>>,
    /// The secret in each key.
    secrets: BTreeMap<String, usize>,
    /// For each member, the compaction for which its disk was searched.
    searched: BTreeMap<u64, u64>,
}

/// Runs three defragmentations on one or three members.
///
/// # Panics
/// If a compacted value is left, or another promise is broken.
pub(crate) fn defrag(seed: u64, trace: Trace) -> (Trace, ClusterStats) {
    use Disturbance::*;
    let disturbances = [None, Crashes, SmallDisk, FollowerDown, Crashes, BackupBehind, Divergence];
    let disturbance = disturbances[(seed % 7) as usize];
    let mut plan = ClusterPlan::draw(seed).quiet();
    match disturbance {
        None | Crashes | SmallDisk if !seed.is_multiple_of(3) => plan.members = 1,
        // Otherwise ordinary checkpoints might free the log.
        FollowerDown => plan.sizes.recent_bytes = 16 << 20,
        BackupBehind => plan.sizes.backlog_entries = Some(1 << 20),
        None | Crashes | SmallDisk | Divergence => {}
    }
    let mut run = Run {
        cluster: Cluster::new(plan, trace),
        removed_at: Vec::new(),
        secrets: BTreeMap::new(),
        searched: BTreeMap::new(),
    };
    let clean_segments = run.fill_segments();
    for _ in 0..3 {
        let revision = run.write_and_compact();
        match disturbance {
            None => run.request(revision),
            Crashes => run.crash_meanwhile(revision),
            SmallDisk => run.limit_disk(revision),
            FollowerDown => run.stop_follower(revision),
            BackupBehind => run.stall_backup(revision),
            Divergence => run.diverge(revision),
        }
        run.finish(revision);
        if disturbance == SmallDisk {
            let disk = &run.cluster.nodes[&1].disk;
            assert!(!disk.was_full(), "DEFRAG-4: the disk was full");
            disk.set_capacity(u64::MAX);
        }
    }
    run.repeat_request();
    // A received state has other segments.
    if run.cluster.stats.installed == 0 {
        for name in clean_segments.into_iter().map(segment_name) {
            let disk = &run.cluster.nodes[&1].disk;
            assert!(disk.len(&name).is_ok(), "DEFRAG-2: {name} had no compacted value");
        }
    }
    run.cluster.settle_and_end()
}

impl Run {
    /// Writes values that stay. Returns segments of member 1 that have nothing else.
    fn fill_segments(&mut self) -> Vec<u32> {
        for number in 0..20 {
            self.put(format!("first/{number}"), self.segment_bytes() / 8);
        }
        self.rest_for(500);
        let segment_bytes = self.segment_bytes();
        let mut live_bytes =
            self.cluster.running(1).state_machine.state().bytes_by_segment().clone();
        live_bytes.pop_last();
        live_bytes.retain(|_, bytes| *bytes > segment_bytes / 2);
        live_bytes.into_keys().collect()
    }

    /// Returns the revision of the compaction, which all members have applied.
    fn write_and_compact(&mut self) -> u64 {
        // In some segments, only short values are compacted.
        let has_long_secrets = self.cluster.rng.one_in(2);
        for _ in 0..10 + self.cluster.rng.below(50) {
            self.write(has_long_secrets);
        }
        if has_long_secrets {
            // Freed files are reused for segments without a compacted value.
            self.compact();
            for _ in 0..24 {
                self.put(format!("staying/{}", self.removed_at.len()), self.segment_bytes() / 5);
            }
        }
        // The segment that is being written has a compacted value, too.
        self.put("last".into(), 0);
        self.put("last".into(), 0);
        self.compact()
    }

    fn compact(&mut self) -> u64 {
        let revision = self.cluster.ledger.model.revision;
        self.cluster.execute(&Operation::Compact { revision: revision.cast_signed() });
        self.rest_for(2_000);
        revision
    }

    fn write(&mut self, has_long_secrets: bool) {
        let long_bytes = self.segment_bytes() / 8;
        let rng = &mut self.cluster.rng;
        let key = format!("changing/{}", rng.below(KEYS));
        let bytes = rng.below(long_bytes);
        match rng.below(6) {
            0 | 1 => self.put(format!("staying/{}", self.removed_at.len()), bytes),
            2 | 3 if has_long_secrets => self.put(key, long_bytes + bytes),
            4 => self.delete(key),
            _ => self.put(key, 0),
        }
    }

    /// Writes a new secret of at least `min_bytes`.
    fn put(&mut self, key: String, min_bytes: u64) {
        let number = self.removed_at.len();
        self.removed_at.push(None);
        let text = format!("{PREFIX}{number:0DIGITS$}");
        let value = text.repeat(1 + min_bytes as usize / text.len());
        let put = workload::put(key.clone(), Blob::new(value.into()));
        let revision = self.cluster.execute(&Operation::Put(put)).revision.get();
        if let Some(previous) = self.secrets.insert(key, number) {
            self.removed_at[previous] = Some(revision);
        }
    }

    fn delete(&mut self, key: String) {
        let previous = self.secrets.remove(&key);
        let range = KeyRange::point(Bytes::from(key));
        let delete = Operation::DeleteRange(DeleteRange { range, prev_kv: false });
        let revision = self.cluster.execute(&delete).revision.get();
        if let Some(previous) = previous {
            self.removed_at[previous] = Some(revision);
        }
    }

    /// Asks all running members, and waits until they have saved the request.
    fn request(&mut self, revision: u64) {
        let ids = self.cluster.awake();
        for id in &ids {
            self.cluster.running(*id).request_defrag(revision);
        }
        self.cluster.wait("saved requests", |cluster| {
            ids.iter().all(|id| saved_record(&cluster.nodes[id].disk).requested == revision)
        });
    }

    /// Nobody repeats the request after a crash.
    fn crash_meanwhile(&mut self, revision: u64) {
        self.request(revision);
        for _ in 0..3 {
            let id = 1 + self.cluster.rng.below(self.cluster.plan.members);
            let disk = &self.cluster.nodes[&id].disk;
            disk.crash_at(disk.effects() + self.cluster.rng.below(120));
            self.cluster.stats.tally.add(Fault::Disk, 1);
            self.rest_for(4_000);
            self.cluster.nodes[&id].disk.cancel_faults();
            self.cluster.wait("a restart", |cluster| cluster.member(id).is_some());
            for _ in 0..self.cluster.rng.below(8) {
                self.write(true);
            }
        }
    }

    /// The disk of member 1 has too little space at first, and then just enough.
    fn limit_disk(&mut self, revision: u64) {
        self.rest_for(5_000);
        let disk = self.cluster.nodes[&1].disk.clone();
        disk.set_capacity(disk.used_bytes() + 3 * self.segment_bytes());
        self.request(revision);
        self.expect_wait(1, DefragWait::Space);
        let checkpoint_bytes = self.cluster.plan.sizes.checkpoint_growth + (16 << 10);
        disk.set_capacity(disk.used_bytes() + 8 * self.segment_bytes() + checkpoint_bytes);
    }

    fn stop_follower(&mut self, revision: u64) {
        let leader = self.cluster.await_leader();
        let follower = 1 + leader % 3;
        self.request(revision);
        self.cluster.crash_until(follower, u64::MAX);
        self.expect_wait(leader, DefragWait::Follower);
        self.cluster.node(follower).starts_ms = self.cluster.now_ms;
        self.finish(revision);
        assert_eq!(self.cluster.stats.sent, 0, "DEFRAG-3: the follower lacks the log");
    }

    fn stall_backup(&mut self, revision: u64) {
        self.request(revision);
        let leader = self.cluster.await_leader();
        self.expect_wait(leader, DefragWait::Backup);
    }

    fn diverge(&mut self, revision: u64) {
        let leader = self.cluster.await_leader();
        let follower = 1 + leader % 3;
        self.request(revision);
        self.cluster.miss_put_at(follower, leader);
        while self.cluster.nodes[&follower].is_diverging() {
            self.rest_for(100);
        }
    }

    /// Runs for a while without uploads to the backup.
    fn expect_wait(&mut self, id: u64, expected: DefragWait) {
        let until_ms = self.cluster.now_ms + 8_000;
        self.cluster.wait("the end of the pause", |cluster| cluster.now_ms >= until_ms);
        self.cluster.wait("a reason to wait", |cluster| {
            let (record, wait) = cluster.nodes[&id].running().defrag_status();
            assert!(record.finished < record.requested, "it does not wait for {expected:?}");
            wait == Some(expected)
        });
    }

    fn finish(&mut self, revision: u64) {
        let deadline_ms = self.cluster.now_ms + LIMIT_MS;
        for id in self.cluster.ids() {
            while self.searched.get(&id) != Some(&revision) {
                self.step();
                let status = self.cluster.member(id).map(|member| member.defrag_status());
                assert!(self.cluster.now_ms < deadline_ms, "P10: {id} is not done: {status:?}");
            }
        }
    }

    /// DEFRAG-2, also after a restart.
    fn repeat_request(&mut self) {
        self.rest_for(5_000);
        self.cluster.node(1).end(Crash::Clean, 0);
        self.rest_for(15_000);
        let disk = self.cluster.nodes[&1].disk.clone();
        let effects = disk.effects();
        self.request(saved_record(&disk).requested);
        self.rest_for(2_000);
        assert_eq!(disk.effects(), effects, "DEFRAG-2: a repeated request writes");
    }

    fn rest_for(&mut self, ms: u64) {
        let until_ms = self.cluster.now_ms + ms;
        while self.cluster.now_ms < until_ms {
            self.step();
        }
    }

    fn step(&mut self) {
        self.cluster.go_on_quietly();
        for id in self.cluster.awake() {
            let member = self.cluster.running(id);
            member.uploaded.set(member.state_machine.applied().0);
            let (DefragRecord { finished, .. }, _) = member.defrag_status();
            if self.searched.insert(id, finished) != Some(finished) {
                let disk = &self.cluster.nodes[&id].disk;
                self.search(id, finished, disk);
                self.search(id, finished, &disk.survivors(Crash::Lost));
            }
        }
    }

    fn search(&self, id: u64, compacted: u64, disk: &SimDisk) {
        for name in disk.list().unwrap_or_default() {
            let content = disk.content(&name).expect("it was listed");
            for window in content.windows(PREFIX.len() + DIGITS) {
                let Some(number) = secret_number(window) else { continue };
                let removed_at = self.removed_at.get(number).copied().flatten();
                assert!(
                    removed_at.is_none_or(|revision| revision > compacted),
                    "DEFRAG-1: {name} of member {id} has secret {number}, which revision \
                     {removed_at:?} has removed, after the defragmentation for {compacted}"
                );
            }
        }
    }

    fn segment_bytes(&self) -> u64 {
        self.cluster.plan.sizes.segment_bytes.into()
    }
}

fn secret_number(bytes: &[u8]) -> Option<usize> {
    str::from_utf8(bytes.strip_prefix(PREFIX.as_bytes())?).ok()?.parse().ok()
}

fn saved_record(disk: &SimDisk) -> DefragRecord {
    let identity = Identity::load(disk).expect("it is intact").expect("the member has started");
    DefragRecord::load(disk, identity.directory)
}
