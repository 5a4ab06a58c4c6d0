//! A disaster strikes one of two clusters that share a backup location, a join secret or addresses.
//!
//! The other cluster, the *bystander*, takes writes throughout. The operator follows the printed
//! advice on both, and knows only which data belongs to which cluster. The bystander must keep
//! serving its own data, and the usual checks of P11 apply to the cluster that is struck.

use quorate_backup::{RecoveryTarget, Request, prefix_of, restore};
use quorate_rescue::{
    ClusterId, NewMember, Options, Outcome, Past, Refusal, Restoration, RestoreSettings,
};
use quorate_store::TimelineId;
use quorate_store::{MemberChange, MemberInfo, Operation};

use super::disaster::{DISASTERS, Damage, put};
use super::host::{Host, NEVER, Response, Server, url};
use super::promise::{Promise, keys_of};
use super::site::{LifecycleStats, Site, peers_of};
use crate::disk::SimDisk;
use crate::member::first_member;
use crate::plan::Plan;
use crate::trace::Trace;

/// The hosts of the cluster that is struck. The bystander's follow them.
const SIZE: usize = 3;

/// Who uses the backup location.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Location {
    Unused,
    /// The struck cluster has a copy of the bystander's `--backup-to`.
    OfBystander,
    /// The other way round.
    OfStruck,
    /// The bystander is a trial restore of the struck cluster, with `--continue-backup` left in.
    Continued,
}

/// Runs two clusters, of which one suffers a disaster.
///
/// # Panics
/// If the other one stops, or loses its data or its backup (RESCUE-6, HANDSHAKE-5, JOIN-2); if P11
/// is broken.
pub fn disaster_beside_other_cluster(seed: u64, trace: Trace) -> LifecycleStats {
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, SIZE, 20, trace);
    site.promise = Some(Promise::default());
    use Location::{Continued, OfBystander, OfStruck, Unused};
    let location = [OfBystander, Continued, OfStruck, Unused][(seed % 4) as usize];
    let shares_secret = (seed / 4).is_multiple_of(2);
    let shares_address = location == Unused || site.rng.one_in(2);
    site.note(format_args!("{location:?}, secret: {shares_secret}, address: {shares_address}"));
    let history = site.form_cluster(shares_secret);
    if [OfStruck, Continued].contains(&location) {
        site.back_up(site.leader(history).expect("it has settled"));
    }
    site.start_bystander(location, shares_secret);
    let copies = site.run_before_disaster(history);
    site.use_bystander();
    if site.rng.one_in(4) {
        site.delete_records();
    }
    // A bystander with room would admit any server that has the secret.
    let has_room = shares_secret && shares_address && site.rng.one_in(3);
    let mut kinds = *site.rng.pick(&DISASTERS);
    if has_room {
        site.make_room();
        kinds = &[Damage::Lost, Damage::Identity];
    }
    let servers = site.strike(kinds, copies, true, shares_address);
    let leader = site.operate(servers, has_room);
    site.check_promise(leader);
    site.use_bystander();
    if site.rng.one_in(3) {
        site.follow_advice_on_bystander();
    }
    // Its members are then without a leader, and dial their peers.
    for index in site.bystander.hosts.clone() {
        site.kill(index, site.now_ms);
    }
    let other_leader = site.use_bystander();
    for index in leader.into_iter().chain([other_leader]) {
        if site.hosts[index].is_ready() {
            site.check_undo(index);
        }
    }
    site.stats.tally.ms = site.now_ms;
    site.stats
}

/// Runs two clusters with one backup location. The second is a clone of the first, or a bystander
/// while the first goes back to a point in its backup.
///
/// # Panics
/// If either reads the other one's writes as its own past (FOLDER-6), or the operator's command
/// stops or replaces the second one without saying so (RESCUE-6, FOLDER-7).
pub fn shared_backup_location(seed: u64, trace: Trace) -> LifecycleStats {
    let has_clone = seed.is_multiple_of(2);
    let size = if has_clone { 1 } else { SIZE };
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, size, 20, trace);
    site.promise = Some(Promise::default());
    let has_join = site.rng.one_in(2);
    site.form_cluster(has_join);
    if has_clone {
        site.run_beside_clone();
    } else {
        use Location::{Continued, OfBystander, OfStruck};
        let location = *site.rng.pick(&[OfStruck, Continued, OfBystander]);
        if location == OfBystander {
            site.start_bystander(location, has_join);
            site.restore_backup_of_bystander();
        } else {
            site.back_up_leader(&site.cluster_hosts());
            site.start_bystander(location, has_join);
            site.go_back();
        }
        let leader = site.use_bystander();
        site.check_undo(leader);
    }
    site.stats.tally.ms = site.now_ms;
    site.stats
}

impl Site {
    pub(super) fn is_bystander(&self, index: usize) -> bool {
        self.bystander.hosts.contains(&index)
    }

    /// Whether the operator knows that a history in a plan is the bystander's.
    pub(super) fn is_of_bystander(&self, name: &str) -> bool {
        let server = name.split(['/', '+']).next().unwrap_or_default();
        let location = self.promise.as_ref().and_then(|promise| promise.backup.as_ref());
        let count = location.map_or(0, |all| all.timelines().expect("memory").iter().count());
        let is_folder =
            |id: TimelineId| name == format!("backup/{id}") || name == "backup" && count == 1;
        self.bystander.hosts.iter().any(|index| self.name(*index) == server)
            || self.bystander.folder.is_some_and(is_folder)
    }

    /// The operator mistakes the bystander's history for the right one. Unless the settings lead to
    /// its servers, no printed command may stop them (RESCUE-6).
    pub(super) fn try_timeline_of_bystander(&mut self, index: usize, name: &str) {
        let options = Options { timeline: Some(name.to_owned()), ..Options::default() };
        let Ok(Outcome { plan, .. }) = self.rescue(index, &options) else { return };
        if matches!(plan.refusal, Some(Refusal::Elsewhere(..))) {
            self.count("is kept from a cluster that is elsewhere");
        }
        let stops = self.bystander.hosts.iter().any(|at| plan.working.contains(&self.name(*at)));
        assert!(!stops || !self.routes.is_empty(), "RESCUE-6: the plan stops the other cluster");
    }

    /// Gives the address of a lost host to a server of the bystander.
    pub(super) fn recycle_address(&mut self, lost: usize) {
        let heir = *self.rng.pick(&self.bystander.hosts);
        self.count("recycles an address");
        self.routes =
            (0..self.hosts.len()).map(|index| (url(index), self.route(&url(index)))).collect();
        self.routes.insert(url(lost), heir);
    }

    fn start_bystander(&mut self, location: Location, has_join: bool) {
        let count = if location == Location::Continued { 1 } else { *self.rng.pick(&[1, 3]) };
        self.hosts.resize_with(SIZE + count, Host::default);
        self.bystander.hosts = (SIZE..SIZE + count).collect();
        let member =
            |index: &usize| MemberInfo { name: String::new(), ..first_member(*index as u64 + 1) };
        let members: Vec<_> = self.bystander.hosts.iter().map(member).collect();
        // Equal settings give equal ids, even at other addresses behind the same names.
        let is_same_id = !has_join && self.rng.one_in(2);
        let cluster = if is_same_id { self.initial_cluster_id() } else { self.next_number() };
        for (seat, index) in self.bystander.hosts.clone().into_iter().enumerate() {
            let disk = match location {
                Location::Continued => self.restore_trial(cluster, &members),
                _ if has_join => SimDisk::new(),
                _ => self.create_directory(cluster, index as u64 + 1),
            };
            self.install(index, disk, 1);
            let host = &mut self.hosts[index];
            if has_join {
                host.server = Some(Server { name: format!("b-{seat}"), seat, ..Server::default() });
            } else {
                host.initial_peers = peers_of(index as u64 + 1, &members);
                host.node.bootstrap.members.clone_from(&members);
            }
        }
        let leader = self.use_bystander();
        if location == Location::Unused {
            return;
        }
        let backed_up = self.promise().backed_up.clone();
        self.back_up(leader);
        self.promise().backed_up = backed_up;
        let timeline = self.hosts[leader].state().ancestry().timeline.as_ref();
        let id = timeline.expect("TIMELINE-1").id;
        let timelines = self.location().timelines().expect("a store in memory");
        self.bystander.folder = timelines.get(id).map(|folder| folder.id());
        assert_eq!(self.bystander.folder.is_none(), location == Location::OfStruck, "FOLDER-1");
    }

    /// `quorate restore --continue-backup`, for the only member of the bystander.
    fn restore_trial(&mut self, empty_id: u64, members: &[MemberInfo]) -> SimDisk {
        let location = self.location();
        let timelines = location.timelines().expect("a store in memory");
        let at = RecoveryTarget::Latest;
        let (timeline, catalog) = location.select(&timelines, None, at).expect("it has a copy");
        let settings = RestoreSettings {
            protects_clients: true,
            continues_backup: true,
            ..Default::default()
        };
        let past = Past::Location(Ok(timelines));
        let restoration = Restoration::new(settings, empty_id, members.to_vec(), past);
        let disk = SimDisk::new();
        let member = NewMember {
            disk: disk.clone(),
            journal: self.log_config(),
            directory: u128::from(self.rng.next()).to_be_bytes(),
            cluster: ClusterId::OfState(empty_id),
            id: members[0].id,
        };
        let written = member.write(|journal| {
            let restored = restore(&location.timeline(timeline), &catalog, at, journal)?;
            restoration.write_backup(restored, journal)
        });
        written.expect("an intact backup").announce(&location).expect("a store in memory");
        self.count("restores a trial");
        disk
    }

    /// Waits for the bystander's leader, checks its data, and writes a key. Returns that leader.
    fn use_bystander(&mut self) -> usize {
        let key = format!("other{}", self.next_number());
        let leads = |site: &Self, index: usize| {
            site.hosts[index].is_ready() && site.hosts[index].member().leads()
        };
        loop {
            self.wait("RESCUE-6: the other cluster serves", |site| {
                let hosts = &site.bystander.hosts;
                hosts.iter().all(|index| site.hosts[*index].is_ready())
                    && hosts.iter().any(|index| leads(site, *index))
            });
            let leader = self.bystander.hosts.iter().find(|index| leads(self, **index));
            let leader = *leader.expect("it was awaited");
            if !matches!(self.call(leader, put(&key, 200)), Response::Applied(_)) {
                continue;
            }
            let state_machine = &self.hosts[leader].member().state_machine;
            let keys = keys_of(state_machine);
            let revision = state_machine.store().revision().get();
            let bystander = &mut self.bystander;
            assert!(keys.is_superset(&bystander.keys), "RESCUE-6: the other cluster has lost keys");
            let is_foreign = |key: &String| !key.starts_with("other");
            let is_first = bystander.keys.is_empty();
            assert!(is_first || !keys.difference(&bystander.keys).any(is_foreign), "RESCUE-6");
            assert!(revision > bystander.revision, "RESCUE-5: its revision falls to {revision}");
            bystander.keys = keys;
            bystander.revision = revision;
            return leader;
        }
    }

    /// A lifecycle rule deletes the record of each history.
    fn delete_records(&mut self) {
        let Some(location) = self.promise().backup.clone() else { return };
        let timelines = location.timelines().expect("a store in memory");
        let names = timelines.iter().map(|folder| prefix_of(folder.id()) + "record").collect();
        location.0.execute(Request::Delete(names)).expect("a store in memory");
    }

    fn make_room(&mut self) {
        let leader = self.use_bystander();
        let change = MemberChange::Resize { voters: self.bystander.hosts.len() as u32 + 1 };
        self.call(leader, Operation::Member { id: 0, change });
    }

    /// Its status reports another timeline, and advises a rescue. The operator keeps its own data.
    fn follow_advice_on_bystander(&mut self) {
        let index = *self.rng.pick(&self.bystander.hosts);
        let mut options = Options::default();
        for _ in 0..20 {
            let Ok(outcome) = self.rescue(index, &options) else { continue };
            options = match &outcome.plan.refusal {
                None if outcome.cluster.is_some() => {
                    self.count("rescues the other cluster");
                    // Without --join, the others would have to be added again.
                    if self.hosts[index].server.is_none() {
                        let others = self.bystander.hosts.clone();
                        others
                            .iter()
                            .filter(|at| **at != index)
                            .for_each(|at| self.kill(*at, NEVER));
                        self.bystander.hosts.sort_by_key(|other| *other != index);
                        self.bystander.hosts.truncate(1);
                    }
                    self.use_bystander();
                    return;
                }
                None | Some(Refusal::HasLeader(_) | Refusal::OutdatedPlan(_)) => {
                    outcome.next_options(&options)
                }
                Some(Refusal::Fork(_)) => Options { timeline: Some(self.name(index)), ..options },
                Some(_) if outcome.fenced.is_empty() && !options.applies => return,
                Some(_) => Options { applies: false, ..options },
            };
        }
    }
}
