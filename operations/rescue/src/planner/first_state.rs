//! Decides the state with which the new cluster starts: its revision, its member, and what the
//! options leave out.

use quorate_etcd_files::Options as Changes;
use quorate_planted::planted;
use quorate_store::{ClusterSize, MemberInfo, Timeline, TimelineId};

use super::Planner;
use super::backup::BackupChange;
use crate::directory::FirstState;
use crate::locks::Locks;
use crate::refusal::Refusal;
use crate::revisions::{ClockIsBehind, allow_for_unread, first_revision, is_below_clock};
use crate::survey::{AuthChoice, Mode, Options, Survivor};

impl Planner<'_> {
    /// Turns the options into changes of the chosen data. This is the only place that does: the
    /// plan describes the result, and the rescue writes it (RESCUE-12).
    pub(super) fn first_state(&self, first_revision: u64, backup: &BackupChange) -> FirstState {
        let state_machine = &self.rebuilt.state_machine;
        let store = state_machine.store();
        // The clients of a mirror still use etcd, which has their leases.
        let without_leases = self.options.omits_leased_keys && store.mirror().is_none();
        let mut omitted = self.rebuilt.lost_values.clone();
        if without_leases {
            omitted.extend(Locks::of(store).keys());
        }
        let timeline = Timeline {
            first_revision,
            inherited_writes: state_machine.ancestry().client_writes.max(1),
            ancestors: backup.ancestors.clone(),
            replaced: backup.replaced.clone(),
            ..Timeline::new(TimelineId::derive([self.settings.random]))
        };
        FirstState {
            timeline: Some(timeline),
            members: vec![self.new_member()],
            size: self.size().map(|voters| ClusterSize { voters, ..ClusterSize::default() }),
            options: Changes {
                bump_revision: first_revision - self.revision(),
                mark_compacted: true,
                without_auth: self.options.auth == AuthChoice::Omit,
                without_leases,
            },
            auth: if self.options.auth == AuthChoice::Keep { self.current_auth() } else { None },
            omitted,
        }
    }

    /// The number of voters that the new cluster keeps by itself, if any.
    fn size(&self) -> Option<u32> {
        let Self { survey, rebuilt, .. } = *self;
        let size = match self.options.restore {
            // The data goes back, but the cluster keeps its present size.
            Some(_) => survey.local().source.and_then(|at| survey.sources[at].summary.size),
            None => rebuilt.state_machine.membership().cluster_size().map(|size| size.voters),
        };
        size.or(self.settings.cluster_size)
    }

    /// This server as a member. As with etcd's `--force-new-cluster`, it keeps its id and peer
    /// URLs.
    fn new_member(&self) -> MemberInfo {
        let Self { survey, settings, .. } = *self;
        let Survivor { server, source, .. } = survey.local();
        let id = source.and_then(|source| survey.sources[source].member);
        let old_members = self.rebuilt.state_machine.members();
        let old = old_members.iter().find(|old| Some(old.id) == id && !old.peer_urls.is_empty());
        let has_join = settings.cluster_size.is_some();
        MemberInfo {
            id: id.unwrap_or(settings.random.rotate_left(32)),
            // Without --join, a member has no name until it has started.
            name: if has_join { server.name.clone() } else { String::new() },
            peer_urls: old.map_or(&settings.peer_urls, |old| &old.peer_urls).clone(),
            ..MemberInfo::default()
        }
    }

    /// The first revision of the new cluster (RESCUE-5).
    pub(super) fn first_revision(&self) -> Result<u64, Refusal> {
        let revision = self.revision();
        if planted!(RescueKeepsRevisions) {
            return Ok(revision);
        }
        let Options { mode, bump_revision, .. } = *self.options;
        let now = self.settings.now;
        let location = self.survey.location.as_ref().map(|(_, timelines)| timelines);
        let highest = allow_for_unread(self.highest_revision(), location, now);
        let first = first_revision(revision, highest, bump_revision, now)
            .map_err(Refusal::ReusedRevisions)?;
        let is_recorded = location.is_some_and(|all| all.shows_all_revisions());
        // The older commands have no --bump-revision.
        let can_choose = mode == Mode::Rescue && bump_revision.is_none();
        if can_choose && !is_recorded && !is_below_clock(highest, now) {
            return Err(Refusal::ClockIsBehind(ClockIsBehind { highest, bump: first - revision }));
        }
        assert!(first > highest, "RESCUE-5: a revision would be reused");
        // This rescue's own fences have replaced earlier ones, and are above those.
        Ok(self.survey.fences.iter().map(|(_, fence)| fence.revision).fold(first, u64::max))
    }

    /// The highest revision that clients may have seen, as far as the sources show.
    fn highest_revision(&self) -> u64 {
        let summarized = self.survey.sources.iter().filter(|source| source.summary.revision > 0);
        let source_revisions = summarized.map(|source| {
            // Each entry that a source could not apply may have had a revision.
            let unapplied = source.tip().1.saturating_sub(source.summary.applied);
            source.summary.revision.saturating_add(unapplied)
        });
        // The cluster of an earlier rescue may have served, and be lost.
        let earlier = self.survey.earlier_fences(self.settings).map(|fence| fence.revision);
        let backed_up = self.survey.location.iter().map(|(_, all)| all.highest_revision());
        let others = earlier.chain(backed_up).chain([self.options.from_revision]);
        source_revisions.chain(others).fold(self.revision(), u64::max)
    }
}
