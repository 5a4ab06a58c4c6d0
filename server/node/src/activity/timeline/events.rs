//! Finds events by comparing each observation of this member with the previous one.
//!
//! The text of an event identifies it among the events of all members (`merge`), so it names
//! nothing that differs between the members that see it.
//!
//! EVENTS-1: a member that catches up after its start reports no old changes as new ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proto::inspect::{BackupStatus, ClusterEvent};
use quorate_store::{Alarm, AlarmKind, MemberInfo, Role, StorageId, UnixMs};

const MAX_EVENTS: usize = 1_000;
/// Longer texts are cut: they may contain URLs, and the errors of an object store.
const MAX_TEXT_BYTES: usize = 500;

/// What a member sees at one time.
#[derive(Clone, Default)]
pub(crate) struct Observation {
    /// By its wall clock.
    pub at: UnixMs,
    /// The id of this member.
    pub member: u64,
    /// Its directory and incarnation.
    pub storage: StorageId,
    /// The leader and its term.
    pub leader: Option<(u64, u64)>,
    /// Whether it has had no leader for several election timeouts.
    pub is_leader_lost: bool,
    /// The members in its state, by id.
    pub members: BTreeMap<u64, MemberInfo>,
    /// The raised alarms.
    pub alarms: BTreeSet<Alarm>,
    /// Whether the link to each peer is up.
    pub links: BTreeMap<u64, bool>,
    /// Why it is in quarantine, as a text for operators.
    pub quarantine: Option<String>,
    /// Corrupt values that it has replaced since its start.
    pub values_repaired: u64,
    /// How often another member has replaced its state since its start.
    pub states_received: u64,
    /// Stalled disk syncs since its start.
    pub disk_stalls: u64,
    /// The backup as it last wrote it; the default if backups are disabled.
    pub backup: BackupStatus,
}

impl Observation {
    /// Whether the state contains this member's start, and thus everything before it.
    fn has_caught_up(&self) -> bool {
        let local_member = self.members.get(&self.member);
        local_member.is_some_and(|member| member.storage == self.storage)
    }
}

/// The newest events, up to `MAX_EVENTS`.
#[derive(Default)]
pub(crate) struct EventLog {
    events: VecDeque<ClusterEvent>,
    last: Observation,
    /// Peers whose link was up, and is down now.
    lost_peers: BTreeSet<u64>,
}

impl EventLog {
    /// Records what has changed since the last call.
    pub(crate) fn observe(&mut self, mut now: Observation) {
        let last = std::mem::take(&mut self.last);
        // A member that leads again may find a copy that it has reported already.
        if now.backup.copied_at == 0 {
            now.backup.copied_at = last.backup.copied_at;
        }
        let mut events = Vec::new();
        // True only for the first observation, when `last` is still the default.
        if last.storage != now.storage {
            events.push(start(now.member, now.storage));
        }
        // The changes that a member applies while it catches up are old (EVENTS-1).
        if last.has_caught_up() {
            events.extend(membership(&last, &now));
            events.extend(alarms(&last, &now));
        }
        events.extend(self.connections(&last, &now));
        events.extend(leadership(&last, &now));
        events.extend(repairs(&last, &now));
        events.extend(backup(&last, &now));
        for mut event in events {
            if event.at == 0 {
                event.at = now.at.0;
            }
            // A member that was just removed appears only in the previous observation.
            let id = event.member_id;
            let member = now.members.get(&id).or_else(|| last.members.get(&id));
            event.member_name = member.map(name_of).unwrap_or_default();
            if self.events.len() == MAX_EVENTS {
                self.events.pop_front();
            }
            self.events.push_back(event);
        }
        self.last = now;
    }

    /// The newest `count` events, the oldest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<ClusterEvent> {
        let skipped = self.events.len().saturating_sub(count);
        self.events.range(skipped..).cloned().collect()
    }

    fn connections(&mut self, last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        // Forget removed members: they will never be reachable again.
        self.lost_peers.retain(|peer| now.links.contains_key(peer));
        for (peer, is_up) in &now.links {
            if *is_up && self.lost_peers.remove(peer) {
                events.push(event("member", *peer, "is reachable again"));
            } else if !is_up && last.links.get(peer) == Some(&true) {
                self.lost_peers.insert(*peer);
                events.push(problem("member", *peer, "became unreachable"));
            }
        }
        events
    }
}

/// The name of a member, or its id until it has one.
pub(crate) fn name_of(member: &MemberInfo) -> String {
    match &member.name[..] {
        "" => format!("{:x}", member.id),
        name => name.to_owned(),
    }
}

fn event(topic: &str, member_id: u64, text: &str) -> ClusterEvent {
    ClusterEvent {
        topic: topic.to_owned(),
        member_id,
        text: text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned(),
        ..ClusterEvent::default()
    }
}

fn problem(topic: &str, member_id: u64, text: &str) -> ClusterEvent {
    ClusterEvent { is_problem: true, ..event(topic, member_id, text) }
}

fn unique(topic: &str, member_id: u64, text: &str) -> ClusterEvent {
    ClusterEvent { is_unique: true, ..event(topic, member_id, text) }
}

fn start(member: u64, storage: StorageId) -> ClusterEvent {
    let text = match storage.incarnation {
        0 | 1 => "started for the first time".to_owned(),
        number => format!("restarted (start #{number})"),
    };
    unique("restart", member, &text)
}

fn membership(last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for (id, member) in &now.members {
        let role = match member.role {
            Role::Voter => "voter",
            Role::Learner | Role::Joining => "learner",
            Role::Replica => "replica",
        };
        let before = last.members.get(id);
        match before {
            None => events.push(unique("member", *id, "was added to the cluster")),
            Some(before) if before.role != member.role => {
                events.push(unique("member", *id, &format!("became a {role}")));
            }
            Some(_) => {}
        }
        if before.is_some_and(|before| before.peer_urls != member.peer_urls) {
            events.push(event("member", *id, &format!("moved to {}", member.peer_urls.join(", "))));
        }
        // Other members remember a start when this one has restarted again.
        if member.storage != before.map(|before| before.storage).unwrap_or_default() {
            events.push(start(*id, member.storage));
        }
    }
    for id in last.members.keys() {
        if !now.members.contains_key(id) {
            events.push(unique("member", *id, "was removed from the cluster"));
        }
    }
    events
}

fn alarms(last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
    let changed = last.alarms.symmetric_difference(&now.alarms);
    let events = changed.map(|alarm| {
        let name = match alarm.kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        if now.alarms.contains(alarm) {
            problem("alarm", alarm.member, &format!("has a {name} alarm"))
        } else {
            event("alarm", alarm.member, &format!("no longer has a {name} alarm"))
        }
    });
    events.collect()
}

fn leadership(last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    if now.disk_stalls > last.disk_stalls {
        events.push(problem("election", now.member, "had a disk stall while it was the leader"));
    }
    if now.leader != last.leader
        && let Some((leader, term)) = now.leader
    {
        events.push(unique("election", leader, &format!("became the leader in term {term}")));
    }
    match (last.is_leader_lost, now.is_leader_lost) {
        (false, true) => events.push(problem("election", now.member, "has no leader")),
        (true, false) => events.push(event("election", now.member, "has a leader again")),
        (false, false) | (true, true) => {}
    }
    events
}

fn repairs(last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
    let local_id = now.member;
    let mut events = Vec::new();
    if last.quarantine.is_none()
        && let Some(reason) = &now.quarantine
    {
        events.push(problem("repair", local_id, &format!("stopped serving clients: {reason}")));
    }
    if now.states_received > last.states_received {
        events.push(event("repair", local_id, "received a state snapshot from another member"));
    }
    if last.quarantine.is_some() && now.quarantine.is_none() {
        events.push(event("repair", local_id, "resumed serving clients"));
    }
    if let count @ 1.. = now.values_repaired - last.values_repaired {
        let values = if count == 1 { "value" } else { "values" };
        let text = format!("repaired {count} corrupt {values} using data from another member");
        events.push(problem("repair", local_id, &text));
    }
    events
}

fn backup(last: &Observation, now: &Observation) -> Vec<ClusterEvent> {
    let local_id = now.member;
    let mut events = Vec::new();
    let before = &last.backup;
    let backup = &now.backup;
    // A member that no longer leads forgets its error.
    let leads = now.leader.is_some_and(|(leader, _)| leader == local_id);
    if before.error.is_empty() && !backup.error.is_empty() {
        let text = format!("cannot write the backup: {}", backup.error);
        events.push(problem("backup", local_id, &text));
    } else if leads && !before.error.is_empty() && backup.error.is_empty() {
        events.push(event("backup", local_id, "resumed writing the backup"));
    }
    // A new leader finds the last copy of the old one, which has the same time.
    if backup.copied_at != before.copied_at {
        events.push(ClusterEvent {
            at: backup.copied_at,
            ..event("backup", 0, "added a full copy to the backup")
        });
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn storage(incarnation: u64) -> StorageId {
        StorageId { directory: 7, incarnation }
    }

    fn member(id: u64, incarnation: u64) -> MemberInfo {
        MemberInfo {
            id,
            name: format!("m{id}"),
            storage: storage(incarnation),
            ..MemberInfo::default()
        }
    }

    /// Member 1 of two, which has restarted and not caught up yet.
    struct Observer(EventLog, Observation);

    impl Observer {
        fn start() -> Self {
            let first = Observation {
                member: 1,
                storage: storage(2),
                members: BTreeMap::from([(1, member(1, 1)), (2, member(2, 1))]),
                links: BTreeMap::from([(2, false)]),
                ..Observation::default()
            };
            let mut observer = Self(EventLog::default(), first);
            observer.expect(|_| (), &["m1 restarted (start #2)"]);
            observer
        }

        fn caught_up() -> Self {
            let mut observer = Self::start();
            observer.expect(|now| drop(now.members.insert(1, member(1, 2))), &[]);
            observer
        }

        /// Checks the events that a change causes. A problem ends with "!".
        #[track_caller]
        fn expect(&mut self, change: impl FnOnce(&mut Observation), expected: &[&str]) {
            change(&mut self.1);
            self.0.events.clear();
            self.0.observe(self.1.clone());
            self.0.observe(self.1.clone());
            let texts = self.0.events.iter().map(|event| {
                let mark = if event.is_problem { "!" } else { "" };
                format!("{} {}{mark}", event.member_name, event.text)
            });
            assert_eq!(texts.collect::<Vec<_>>(), expected);
        }
    }

    const ALARM: Alarm = Alarm { member: 2, kind: AlarmKind::NoSpace };

    #[test]
    fn events_1_changes_before_the_start_are_not_reported() {
        let replay = |now: &mut Observation| {
            now.members.insert(3, member(3, 1));
            now.alarms.insert(ALARM);
        };
        Observer::start().expect(replay, &[]);
        let expected = [
            "m3 was added to the cluster",
            "m3 started for the first time",
            "m2 has a NOSPACE alarm!",
        ];
        Observer::caught_up().expect(replay, &expected);
    }

    #[test]
    fn changes_of_members_and_their_connections_are_events() {
        let mut observer = Observer::caught_up();
        let link = |is_up| move |now: &mut Observation| now.links = BTreeMap::from([(2, is_up)]);
        observer.expect(link(true), &[]);
        observer.expect(link(false), &["m2 became unreachable!"]);
        observer.expect(link(true), &["m2 is reachable again"]);
        let changed =
            MemberInfo { role: Role::Replica, peer_urls: vec!["http://b".into()], ..member(2, 5) };
        let expected = ["m2 became a replica", "m2 moved to http://b", "m2 restarted (start #5)"];
        observer.expect(|now| drop(now.members.insert(2, changed)), &expected);
        let expected = ["m2 was removed from the cluster"];
        observer.expect(|now| drop(now.members.remove(&2)), &expected);
    }

    #[test]
    fn elections_and_repairs_are_events() {
        let mut observer = Observer::caught_up();
        let expected = ["m2 became the leader in term 4"];
        observer.expect(|now| now.leader = Some((2, 4)), &expected);
        observer.expect(|now| now.leader = None, &[]);
        observer.expect(|now| now.is_leader_lost = true, &["m1 has no leader!"]);
        let expected = ["m1 had a disk stall while it was the leader!"];
        observer.expect(|now| now.disk_stalls = 1, &expected);
        let expected = ["m1 repaired 3 corrupt values using data from another member!"];
        observer.expect(|now| now.values_repaired = 3, &expected);
        let reason = "its state at entry 9 differs from the majority's";
        let text = format!("m1 stopped serving clients: {reason}!");
        observer.expect(|now| now.quarantine = Some(reason.into()), &[&text]);
        let expected =
            ["m1 received a state snapshot from another member", "m1 resumed serving clients"];
        let rebuild = |now: &mut Observation| (now.quarantine, now.states_received) = (None, 1);
        observer.expect(rebuild, &expected);
    }

    #[test]
    fn a_backup_that_fails_is_one_event_until_the_leader_writes_it_again() {
        let mut observer = Observer::caught_up();
        let error = |text: &'static str| |now: &mut Observation| now.backup.error = text.into();
        observer.expect(error("full"), &["m1 cannot write the backup: full!"]);
        observer.expect(error("still full"), &[]);
        observer.expect(error(""), &[]);
        let expected = ["m1 became the leader in term 2"];
        observer.expect(|now| now.leader = Some((1, 2)), &expected);
        observer.expect(error("full"), &["m1 cannot write the backup: full!"]);
        observer.expect(error(""), &["m1 resumed writing the backup"]);
        let expected = [" added a full copy to the backup"];
        observer.expect(|now| now.backup.copied_at = 77, &expected);
        assert_eq!(observer.0.events[0].at, 77);
        observer.expect(|now| now.backup.copied_at = 0, &[]);
        observer.expect(|now| now.backup.copied_at = 77, &[]);
    }

    #[test]
    fn only_the_newest_events_are_kept_and_long_texts_are_cut() {
        let Observer(mut log, mut now) = Observer::caught_up();
        for term in 1..=20 * MAX_EVENTS as u64 {
            now.leader = Some((2, term));
            log.observe(now.clone());
        }
        now.backup.error = "€".repeat(100 * MAX_TEXT_BYTES);
        log.observe(now);
        let all = log.newest(usize::MAX);
        assert_eq!(all.len(), MAX_EVENTS);
        assert_eq!(all[0].text, "became the leader in term 19002");
        let length = log.newest(1)[0].text.len();
        assert!((MAX_TEXT_BYTES - 2..=MAX_TEXT_BYTES).contains(&length));
    }
}
