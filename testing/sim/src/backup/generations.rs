//! The cluster loses all its data, up to three times in a row, and its founders restore it into a
//! new generation of the same location.
//!
//! The founders call the production code, as `quorate_daemon::restore::restore_founder` does. The
//! model cannot skip revisions, so a restored cluster continues with those that it has restored,
//! and the bump is only added to the revisions that it counts as served.

use quorate_backup::{Founding, Generation, Repository, Survey, restore_index};
use quorate_member::DiskValues;
use quorate_store::command::Operation;

use super::audit::empty_journal;
use super::bucket::{MAX_LATE_ROUNDS, Sender};
use super::member::{BackupMember, ORIGINAL_KEY};
use super::plan::{HEARTBEAT_ROUNDS, StoreFaults};
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;
use crate::compare::check_revision;

/// Founders restore once the activity has not changed for this number of heartbeats.
const SILENT_HEARTBEATS: u64 = 4;

/// The clusters of the location so far.
struct Succession {
    /// The cluster of each generation, and the bump of its revisions.
    clusters: Vec<(usize, u64)>,
    /// The last generation and log index that a status or a listing has called restorable.
    promised: (Generation, u64),
}

impl BackupWorld {
    pub(super) fn lose_clusters(&mut self) {
        self.plan.is_lossless = false;
        let mut cluster = self.owner().expect("it has caught up");
        let mut succession =
            Succession { clusters: vec![(cluster, 0)], promised: (Generation::FIRST, 0) };
        self.check_heartbeats();
        for _ in 0..=self.rng.below(3) {
            self.serve_with_faults(cluster);
            self.wipe(cluster);
            self.await_silence();
            cluster = self.found_cluster(&mut succession);
            // Otherwise it may be lost before its first full copy.
            if self.rng.one_in(2) {
                self.settle();
                self.check_heartbeats();
            }
        }
        self.settle();
        if self.rng.one_in(3) {
            // It was only cut off from the store while the founders waited.
            self.found_cluster(&mut succession);
            self.settle();
            self.check_superseded(cluster, Generation(succession.clusters.len() as u64 - 1));
        }
    }

    /// Whether a later cluster has taken the place of this one.
    pub(super) fn is_superseded(&self, cluster: usize) -> bool {
        let bucket = self.bucket.borrow();
        let newest = bucket.restored_clusters.last();
        newest.is_some_and(|newest| *newest != cluster)
    }

    /// The whole location, as a founder of the next cluster sees it.
    fn location(&self, has_faults: bool) -> Repository {
        let (cluster, key) = (self.histories.len(), ORIGINAL_KEY);
        Repository(self.client(Sender { cluster, key }, has_faults))
    }

    fn survey(&self) -> Survey {
        let survey = self.location(false).survey().expect("no faults");
        survey.expect("the first cluster has taken a full copy")
    }

    fn settle(&mut self) {
        self.bucket.borrow_mut().faults = StoreFaults::default();
        self.catch_up();
        self.audit(1);
    }

    fn check_heartbeats(&mut self) {
        for _ in 0..3 {
            let before = self.survey().activity;
            self.run_rounds(HEARTBEAT_ROUNDS);
            let after = self.survey().activity;
            assert_ne!(before, after, "GENERATION-3: an idle cluster looks dead");
        }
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
        let (mut activity, mut silent_rounds) = (self.survey().activity, 0);
        for round in 0.. {
            self.run_rounds(1);
            silent_rounds += 1;
            let previous = std::mem::replace(&mut activity, self.survey().activity);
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
        let survey = self.survey();
        let current = self.bucket.borrow().generation();
        let promised = self.promises.values().map(|(last, _)| (current, *last));
        succession.promised = promised.fold(succession.promised, Ord::max);
        assert!(
            (survey.generation, survey.index) >= succession.promised,
            "BACKUP-8: {survey:?} lacks {:?}",
            succession.promised
        );
        let (source, _) = succession.clusters[survey.generation.0 as usize - 1];
        let revision = self.restore_survey(survey, source);
        let cluster_id = self.rng.next();
        let founding = self.register(cluster_id, revision);
        self.note(format_args!("restores {survey:?} as {founding:?}"));
        let clusters = succession.clusters.iter();
        let served = clusters.map(|(cluster, bump)| self.histories[*cluster].model.revision + bump);
        let served = served.max().expect("there was a cluster");
        assert!(
            founding.revision > served,
            "GENERATION-2: {founding:?}, but revision {served} was served"
        );
        assert_eq!(founding.generation.0, current.0 + 1, "GENERATION-2");
        self.stats.restored_clusters += 1;
        self.stats.skipped_generations += u64::from(survey.generation < current);
        let cluster = self.start_restored(source, survey.index, cluster_id);
        let bump = founding.revision - revision;
        succession.clusters.push((cluster, bump));
        cluster
    }

    /// Compares the restored keys with the model's, and returns their revision.
    fn restore_survey(&mut self, survey: Survey, source: usize) -> u64 {
        let (mut journal, history) = (empty_journal(), &self.histories[source]);
        let repository = self.location(false).generation(survey.generation);
        let restored = restore_index(&repository, survey.index, &mut journal);
        let restored = restored.unwrap_or_else(|error| panic!("BACKUP-8: {survey:?}: {error}"));
        journal.sync().expect("memory does not fail");
        let revision = history.entry(survey.index).revision;
        assert_eq!(restored.head.revision.get(), revision, "BACKUP-3");
        let values = DiskValues(journal.disk().clone());
        let store = restored.state_machine.store();
        check_revision(&history.model, store, &values, revision);
        revision
    }

    /// The founders plan and register in any order. After an error, one starts again.
    fn register(&mut self, cluster_id: u64, revision: u64) -> Founding {
        self.bucket.borrow_mut().faults = self.plan.store_faults;
        let location = self.location(true);
        let (mut plans, mut registered) = (vec![None; self.plan.members], Vec::new());
        while !plans.is_empty() {
            let founder = self.rng.below(plans.len() as u64) as usize;
            match plans[founder].take() {
                None => plans[founder] = location.plan_founding(cluster_id, revision).ok(),
                Some(founding) if location.register(founding, cluster_id).is_ok() => {
                    plans.swap_remove(founder);
                    registered.push(founding);
                }
                Some(_) => {}
            }
        }
        registered.dedup();
        assert_eq!(registered.len(), 1, "GENERATION-2: {registered:?}");
        registered[0]
    }

    fn start_restored(&mut self, source: usize, index: u64, cluster_id: u64) -> usize {
        let (cluster, leader) = (self.histories.len(), self.members.len());
        let mut history = self.histories[source].up_to(index);
        history.cluster_id = cluster_id;
        history.directories = vec![u128::from(self.rng.next())];
        history.elect(leader, self.now);
        for _ in 0..self.plan.members {
            let mut member = BackupMember::new(cluster, &self.plan, self.now);
            member.catch_up(&history, self.now);
            self.members.push(member);
        }
        self.members[leader].leads_until = u64::MAX;
        self.histories.push(history);
        self.bucket.borrow_mut().restored_clusters.push(cluster);
        self.promises.clear();
        cluster
    }

    /// A cluster that has a successor reports that, and continues its own generation.
    fn check_superseded(&mut self, cluster: usize, generation: Generation) {
        let leader = self.histories[cluster].leader;
        let wall = self.members[leader].wall(self.now);
        self.histories[cluster].commit(&Operation::Tick, self.now, wall);
        let (index, repository) =
            (self.histories[cluster].last_index(), self.location(false).generation(generation));
        let has_continued = (0..MAX_CATCH_UP_ROUNDS).any(|_| {
            self.run_rounds(1);
            let error = self.members[leader].status(self.now).error;
            let catalog = repository.catalog().expect("no faults");
            error.contains("newer generation") && catalog.last_index() >= index
        });
        assert!(has_continued, "BACKUP-9: {generation} has ended");
        self.stats.superseded_clusters += 1;
    }
}
