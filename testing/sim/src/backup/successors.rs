//! The cluster loses all its data, up to three times in a row, and its founders restore it as a new
//! timeline of the same location.
//!
//! The founders call the production code, as `quorate_daemon::restore::restore_founder` does. The
//! model cannot skip revisions, so a restored cluster continues with those that it has restored,
//! and the bump is only added to the revisions that it counts as served.

use quorate_backup::{BackupError, Repository, restore_index};
use quorate_member::DiskValues;
use quorate_member::join::{Backup, RestorePoint};
use quorate_rescue::{Past, Restoration, RestoreSettings};
use quorate_store::command::{Blob, Operation, Put};
use quorate_store::{Ancestry, Requester, Timeline};

use super::audit::empty_journal;
use super::bucket::{MAX_LATE_ROUNDS, Sender};
use super::member::{BackupMember, ORIGINAL_KEY};
use super::plan::{HEARTBEAT_ROUNDS, StoreFaults};
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;
use crate::compare::check_revision;
use crate::workload;

/// The lease that expires in a cluster that was replaced.
const LEASE: i64 = 1 << 40;

/// Founders restore once the activity has not changed for this number of heartbeats.
const SILENT_HEARTBEATS: u64 = 4;

/// The clusters of the location so far.
struct Succession {
    /// The cluster of each history, oldest first, and the bump of its revisions.
    clusters: Vec<(usize, u64)>,
    /// The last cluster and log index that a status or a listing has called restorable.
    promised: (usize, u64),
}

impl BackupWorld {
    pub(super) fn lose_clusters(&mut self) {
        self.plan.is_lossless = false;
        let mut cluster = self.owner().expect("it has caught up");
        self.write_marker(cluster);
        self.catch_up();
        let mut succession = Succession { clusters: vec![(cluster, 0)], promised: (cluster, 0) };
        self.check_heartbeats();
        for _ in 0..=self.rng.below(3) {
            self.serve_with_faults(cluster);
            self.wipe(cluster);
            self.await_silence();
            cluster = self.found_cluster(&mut succession);
            if self.rng.one_in(2) {
                self.settle();
                self.check_heartbeats();
            } else {
                // It may be lost before its first full copy.
                self.bucket.borrow_mut().refuses_parts = !self.rng.one_in(4);
            }
        }
        self.settle();
        if self.rng.one_in(3) {
            self.put_leased_key(cluster);
            self.settle();
            // It was only cut off from the store while the founders waited.
            let successor = self.found_cluster(&mut succession);
            self.bucket.borrow_mut().faults = StoreFaults::default();
            self.await_upload(successor);
            self.check_superseded(cluster);
        }
    }

    /// Whether a later cluster has taken the place of this one.
    pub(super) fn is_superseded(&self, cluster: usize) -> bool {
        let audited = self.bucket.borrow().audited;
        self.histories[audited].timeline.is_some() && audited != cluster
    }

    /// The whole location, as a founder of the next cluster sees it.
    pub(super) fn location(&self, has_faults: bool) -> Repository {
        let (cluster, key) = (self.histories.len(), ORIGINAL_KEY);
        Repository(self.client(Sender { cluster, key }, has_faults))
    }

    /// `None` if founders would wait, because the backup lacks uploads or a full copy.
    pub(super) fn survey(&self) -> Option<Backup> {
        match self.location(false).survey() {
            Ok(survey) => Some(survey.expect("the first cluster has backed up a write")),
            Err(BackupError::EndsEarly { .. } | BackupError::Unrestorable(..)) => None,
            Err(error) => panic!("FOLDER-2: {error}"),
        }
    }

    /// What the founders restore, or else the operator: the end of the newest timeline that has
    /// one.
    fn choose_point(&mut self) -> RestorePoint {
        let timelines = self.location(false).timelines().expect("no faults");
        let current = timelines.get(self.bucket.borrow().timeline()).expect("it was announced");
        if let Some(Backup { end, .. }) = self.survey() {
            let is_skipped = end.timeline != current.id();
            assert!(
                !is_skipped || !current.has_own_writes(),
                "FOLDER-2: {end:?} is not the newest"
            );
            return end;
        }
        self.stats.refused_restores += 1;
        let restorable = timelines.iter().filter_map(|folder| Some((folder.id(), folder.end()?)));
        let (timeline, end) = restorable.last().expect("the first cluster has taken a full copy");
        RestorePoint { timeline, index: end.index, predecessors: timelines.predecessors(None) }
    }

    fn put_leased_key(&mut self, cluster: usize) {
        self.write_marker(cluster);
        let history = &mut self.histories[cluster];
        let wall = self.members[history.leader].wall(self.now);
        let put = workload::put("leased".to_owned(), Blob::new("holder".into()));
        history.commit(&Operation::LeaseGrant { id: LEASE, ttl_s: 1 << 20 }, self.now, wall);
        history.commit(&Operation::Put(Put { lease: LEASE, ..put }), self.now, wall);
    }

    fn settle(&mut self) {
        self.bucket.borrow_mut().refuses_parts = false;
        self.bucket.borrow_mut().faults = StoreFaults::default();
        self.catch_up();
        self.audit(1);
    }

    fn serve_with_faults(&mut self, cluster: usize) {
        self.bucket.borrow_mut().faults = self.plan.store_faults;
        for _ in 0..*self.rng.pick(&[0, 2, 6, 20]) {
            self.write();
            if self.rng.one_in(10) {
                self.restart(self.histories[cluster].leader);
            }
            let pause_ms = self.rng.below(self.plan.round_ms);
            self.run_until(self.now + pause_ms);
        }
    }

    /// Kills the members for good. Their last requests may still take effect.
    fn wipe(&mut self, cluster: usize) {
        let ids = (0..self.members.len()).filter(|id| self.members[*id].cluster == cluster);
        let ids: Vec<_> = ids.collect();
        ids.iter().for_each(|id| self.restart(*id));
        for id in ids {
            let member = &mut self.members[id];
            (member.leads_until, member.isolated_until) = (0, u64::MAX);
        }
        self.note(format_args!("cluster {cluster} is lost"));
    }

    fn await_silence(&mut self) {
        // A late write may still complete the backup.
        if self.survey().is_none() {
            self.run_rounds(MAX_LATE_ROUNDS);
        }
        let (mut activity, mut silent_rounds) = (self.survey(), 0);
        for round in 0.. {
            self.run_rounds(1);
            silent_rounds += 1;
            let previous = std::mem::replace(&mut activity, self.survey());
            if previous != activity {
                assert!(round <= MAX_LATE_ROUNDS, "a lost cluster looks alive");
                silent_rounds = 0;
            } else if silent_rounds == SILENT_HEARTBEATS * HEARTBEAT_ROUNDS {
                return;
            }
        }
    }

    /// Restores the end of the backup as a new cluster, starts it, and returns it.
    fn found_cluster(&mut self, succession: &mut Succession) -> usize {
        let point = self.choose_point();
        let bucket = self.bucket.borrow();
        let current = bucket.audited;
        let source = bucket.folders.iter().find(|(_, folder)| **folder == point.timeline);
        let source = *source.expect("a cluster has written it").0;
        drop(bucket);
        let promised = self.promises.values().map(|(last, _)| (current, *last));
        succession.promised = promised.fold(succession.promised, Ord::max);
        assert!(
            (source, point.index) >= succession.promised,
            "BACKUP-8: {point:?} lacks {:?}",
            succession.promised
        );
        let (revision, ancestry) = self.restore_point(&point, source);
        let cluster_id = self.rng.next();
        let timeline = self.announce(cluster_id, &point, revision, &ancestry);
        self.note(format_args!("restores {point:?} as {timeline:?}"));
        let clusters = succession.clusters.iter();
        let served = clusters.map(|(cluster, bump)| self.histories[*cluster].model.revision + bump);
        let served = served.max().expect("there was a cluster");
        assert!(
            timeline.first_revision > served,
            "FOLDER-5: {timeline:?}, but revision {served} was served"
        );
        self.stats.restored_clusters += 1;
        self.stats.skipped_timelines += u64::from(source < current);
        let bump = timeline.first_revision - revision;
        let cluster = self.start_restored(source, point.index, cluster_id, timeline);
        succession.clusters.push((cluster, bump));
        cluster
    }

    /// Compares the restored keys with the model's, and returns their revision and ancestry.
    fn restore_point(&mut self, point: &RestorePoint, source: usize) -> (u64, Ancestry) {
        let (mut journal, history) = (empty_journal(), &self.histories[source]);
        let repository = self.location(false).timeline(point.timeline);
        let restored = restore_index(&repository, point.index, &mut journal);
        let restored = restored.unwrap_or_else(|error| panic!("BACKUP-8: {point:?}: {error}"));
        journal.sync().expect("memory does not fail");
        let revision = history.entry(point.index).revision;
        assert_eq!(restored.head.revision.get(), revision, "BACKUP-3");
        let values = DiskValues(journal.disk().clone());
        let store = restored.state_machine.store();
        check_revision(&history.model, store, &values, revision);
        (revision, history.ancestry(&restored.state_machine))
    }

    /// Each founder announces the timeline. After an error, it starts again.
    fn announce(
        &mut self,
        cluster_id: u64,
        point: &RestorePoint,
        revision: u64,
        ancestry: &Ancestry,
    ) -> Timeline {
        let settings = RestoreSettings {
            protects_clients: true,
            continues_backup: true,
            ..Default::default()
        };
        let past = Past::Agreed(point.predecessors.clone());
        let restoration = Restoration::new(settings, cluster_id, Vec::new(), past);
        let (first, _) =
            restoration.first_state(revision, ancestry, Vec::new()).expect("no bump is chosen");
        let timeline = first.timeline.expect("it continues the backup");
        let mut bucket = self.bucket.borrow_mut();
        bucket.faults = self.plan.store_faults;
        bucket.folders.insert(self.histories.len(), timeline.id);
        drop(bucket);
        for _ in 0..self.plan.members {
            while self.location(true).announce(cluster_id, timeline.clone()).is_err() {}
        }
        timeline
    }

    fn start_restored(
        &mut self,
        source: usize,
        index: u64,
        cluster_id: u64,
        timeline: Timeline,
    ) -> usize {
        let (cluster, leader) = (self.histories.len(), self.members.len());
        let mut history = self.histories[source].up_to(index);
        history.cluster_id = cluster_id;
        history.timeline = Some(timeline);
        history.elect(leader, self.now);
        for _ in 0..self.plan.members {
            let mut member = BackupMember::new(cluster, &self.plan, self.now, self.rng.next());
            member.catch_up(&history, self.now);
            self.members.push(member);
        }
        self.members[leader].leads_until = u64::MAX;
        self.histories.push(history);
        self.bucket.borrow_mut().audited = cluster;
        self.promises.clear();
        cluster
    }

    /// A cluster that has a successor continues its own timeline. As long as only its lease
    /// expires, that blocks nothing (TIMELINE-2). After a client's write, both report the other,
    /// and a restore no longer chooses by itself.
    fn check_superseded(&mut self, cluster: usize) {
        let successor = self.owner().expect("it has settled");
        let leaders = [cluster, successor].map(|cluster| self.histories[cluster].leader);
        let wall = self.members[leaders[0]].wall(self.now);
        let expiry = Operation::LeaseRevoke { id: LEASE };
        self.histories[cluster].commit_as(&Requester::Member, &expiry, self.now, wall);
        self.await_upload(cluster);
        assert!(self.survey().is_some(), "TIMELINE-2: an idle cluster blocks a restore");
        self.check_heartbeats_of_replaced(cluster);
        self.write_marker(cluster);
        self.await_upload(cluster);
        let have_noticed = (0..MAX_CATCH_UP_ROUNDS).any(|_| {
            self.run_rounds(1);
            leaders.iter().all(|id| self.members[*id].status(self.now).other_timeline.is_some())
        });
        assert!(have_noticed, "FOLDER-2: cluster {cluster} is ignored");
        let survey = self.location(false).survey();
        assert!(matches!(survey, Err(BackupError::NoLatestTimeline(_))), "FOLDER-2: {survey:?}");
        self.stats.superseded_clusters += 1;
    }

    fn await_upload(&mut self, cluster: usize) {
        let leader = self.histories[cluster].leader;
        let index = self.histories[cluster].last_index();
        let has_uploaded = (0..MAX_CATCH_UP_ROUNDS).any(|_| {
            self.run_rounds(1);
            self.members[leader].status(self.now).end.index >= index
        });
        assert!(has_uploaded, "BACKUP-9: the backup of cluster {cluster} has ended");
    }
}
