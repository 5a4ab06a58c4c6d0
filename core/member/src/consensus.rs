//! One member's Raft, timers and reads, and the leader's work on leases, v2 TTLs and learners.
//!
//! Each step takes an [`Input`] and returns [`Effect`]s. The owner performs these in order, and
//! reports the results as inputs.
//!
//! FORWARD-1: A command is sent only to the leader of one term. If an entry of a later term is
//!     applied first, the command will never be applied, and the member reports
//!     [`Effect::Lost`].
//! FORWARD-2: Commands that the leader creates itself (expirations, promotions) are never
//! forwarded.

mod attempts;
mod backup;
mod commands;
mod duties;
mod format;
mod hand_over;
mod health;
mod invariants;
mod lag;
mod leaderless;
mod leadership;
mod membership;
mod memory;
mod priority;
mod promotion;
mod reads;
mod repair;
mod stall;
mod stop;
mod time;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::command::Operation;
use quorate_store::{ClusterTime, Command, MemberInfo, Role};

use self::attempts::Attempts;
use self::backup::BackupProgress;
pub use self::backup::{BackupNotice, BackupPeers, UploadRequest};
use self::format::Formats;
use self::hand_over::HandOver;
use self::health::Checks;
pub use self::health::check_retries;
use self::lag::Lag;
pub use self::leaderless::request_timeout_ms;
use self::leadership::LeaderState;
use self::memory::PeerMemory;
use self::priority::Preferred;
use self::promotion::Promotion;
use self::reads::Reads;
use self::repair::RepairState;
use self::stall::Stall;
use self::stop::Stop;
use crate::Halt;
use crate::boot::Boot;
use crate::clocks::{ClusterClock, Monotonic, Now};
use crate::effect::{Committed, Effect, LeaseRemaining, NotDone, Renewal, Status};
use crate::frame::{Frame, finish_raft};
use crate::input::Input;
use crate::leases::LeaseClocks;
use crate::log_writer::Persisted;
use crate::progress::{PeerProgress, quorum};
use crate::quarantine::Quarantine;
use crate::raw_raft::{Outgoing, RawRaft, TransferReason, codec};
use crate::state_machine::Notice;

/// How far a peer's cluster time may be ahead of this member's: 35 years. Later times are forged.
const MAX_TIME_STEP_MS: u64 = 1 << 40;

/// The Raft side of one member.
pub struct Consensus {
    raft: RawRaft,
    member: u64,
    incarnation: u64,
    clock: ClusterClock,
    /// Highest cluster time in an applied entry.
    time: ClusterTime,
    /// When this member last heard its leader, or led and heard a majority (LEASECLOCK-4).
    leader_seen: ClusterTime,
    formats: Formats,
    pub(crate) tick_ms: u64,
    next_tick: u64,
    pub(crate) election_ms: u64,
    last_tick: u64,
    /// Until when the lack of a leader counts as an election: see [`Status::is_electing`].
    election_deadline: u64,
    /// Since when this member has had no leader; `None` while it has one.
    leaderless_since: Option<Monotonic>,
    is_strict: bool,
    /// See [`crate::Settings::priority`].
    priority: u32,
    preferred: Preferred,
    leadership: LeaderState,
    repair: RepairState,
    attempts: Attempts,
    reads: Reads,
    leases: LeaseClocks,
    /// When the next v2 TTL expires.
    next_deadline: Option<ClusterTime>,
    /// Number of `Expire` commands in flight.
    expiring: usize,
    stall: Stall,
    lag: Lag,
    checks: Checks,
    memory: PeerMemory,
    promotion: Promotion,
    backup: BackupProgress,
    stop: Option<Stop>,
    members: Vec<MemberInfo>,
    /// The number of voters that the cluster keeps by itself, if any.
    size: Option<u32>,
    applied: u64,
    /// No more entries may be applied before they are durable here (CONSENSUS-4).
    pub(crate) awaits_sync: bool,
    last_contact: BTreeMap<u64, Monotonic>,
    /// Members without a connection. No commands are forwarded to them, because they would be lost.
    down: BTreeSet<u64>,
}

impl Consensus {
    /// Starts a member from its recovered log and state.
    ///
    /// # Errors
    /// [`Halt::Raft`] if the log and the configuration do not match.
    pub fn new(mut boot: Boot) -> Result<Self, Halt> {
        // Stamps of unapplied entries count too (CONSENSUS-2).
        let entries = boot.storage.newest_first();
        let stamps = entries.filter_map(|data| Command::stamp_of(data));
        let time = stamps.fold(boot.time, ClusterTime::max);
        let now = boot.settings.now;
        let mut consensus = Self {
            member: boot.settings.member,
            incarnation: boot.settings.incarnation,
            clock: ClusterClock::new(time, now.monotonic),
            time: boot.time,
            leader_seen: time,
            formats: Formats::new(&boot),
            tick_ms: boot.settings.tick_ms,
            next_tick: now.monotonic.0 + boot.settings.tick_ms,
            election_ms: boot.settings.tick_ms * boot.settings.election_ticks as u64,
            last_tick: now.monotonic.0,
            election_deadline: 0,
            leaderless_since: Some(now.monotonic),
            is_strict: boot.settings.strict_reconfig,
            priority: boot.settings.priority,
            preferred: Preferred::default(),
            leadership: LeaderState::new(boot.settings.member, time),
            repair: RepairState::new(&boot),
            attempts: Attempts::default(),
            // Responses to rounds of an earlier run must not match.
            reads: Reads::after(boot.settings.incarnation << 40),
            leases: std::mem::take(&mut boot.leases),
            next_deadline: boot.next_deadline,
            expiring: 0,
            stall: Stall::default(),
            lag: Lag::default(),
            checks: Checks::default(),
            memory: PeerMemory::default(),
            promotion: Promotion::default(),
            backup: BackupProgress::default(),
            stop: None,
            members: boot.members.clone(),
            size: boot.size,
            applied: boot.applied,
            awaits_sync: false,
            last_contact: BTreeMap::new(),
            down: BTreeSet::new(),
            raft: RawRaft::new(boot)?,
        };
        if consensus.raft.is_lone_voter() {
            // No other member can lead, so there is no reason to wait for an election timeout.
            consensus.raft.campaign()?;
            consensus.note_role(now, &mut Vec::new());
        }
        Ok(consensus)
    }

    /// Leader, term and commit index.
    pub fn status(&self) -> Status {
        let leader = self.raft.leader();
        let is_stalled = self.is_stalled();
        Status {
            leader,
            is_electing: leader.is_none() && self.last_tick < self.election_deadline,
            has_lost_leader: self.has_lost_leader(),
            is_leaderless: self.is_leaderless(),
            term: self.raft.term(),
            committed: self.raft.committed(),
            applied: self.applied,
            is_stalled,
            needs_state: self.needs_state(),
            is_disk_hung: self.is_disk_hung(),
            is_cut_off_replica: (is_stalled || leader.is_none())
                && self.role() == Some(Role::Replica),
        }
    }

    /// This member's role; `None` until it has applied its addition, and after its removal.
    fn role(&self) -> Option<Role> {
        let member = self.members.iter().find(|member| member.id == self.member);
        member.map(|member| member.role)
    }

    /// See [`Notice::is_paused`].
    pub(crate) fn is_paused(&self) -> bool {
        self.raft.is_paused
    }

    /// The cluster time as this member knows it.
    pub fn time(&self, now: Now) -> ClusterTime {
        self.clock.at(now.monotonic)
    }

    /// Whether this member leads, has applied all entries of earlier leaders, trusts its state, and
    /// has confirmed its leadership since the process was last suspended.
    pub fn leads(&self) -> bool {
        self.leadership.is_ready() && self.raft.knows_commit() && self.repair.quarantine.is_none()
    }

    /// Whether this member leads and may act on its clocks between two ticks: the process was not
    /// suspended since the last tick, and a majority was heard from within half an election
    /// timeout.
    pub fn leads_at(&self, now: Now) -> bool {
        let since = now.monotonic.0.saturating_sub(self.last_tick);
        let is_heard = self.has_recent_majority(now, |id| self.last_contact.get(&id).copied());
        self.leads() && since <= self.max_silence_ms() && is_heard
    }

    /// The longest suspension or silence after which a leader still acts on its clocks.
    fn max_silence_ms(&self) -> u64 {
        // With an election timeout of two ticks, an ordinary tick would look like a suspension.
        (self.election_ms / 2).max(2 * self.tick_ms)
    }

    /// Whether `member` is another one, and its connection is not known to be down.
    pub(crate) fn is_reachable_peer(&self, member: u64) -> bool {
        member != self.member && !self.down.contains(&member)
    }

    /// Whether the `contact` of a majority is within [`Self::max_silence_ms`].
    fn has_recent_majority(&self, now: Now, contact: impl Fn(u64) -> Option<Monotonic>) -> bool {
        if planted!(NoGracePeriod) {
            // This check would hide the missing grace period from the simulator.
            return true;
        }
        let is_recent = |contact: Monotonic| now.monotonic.0 < contact.0 + self.max_silence_ms();
        // This member is part of the majority, although it gets no frames from itself.
        let is_heard = |id: &u64| *id == self.member || contact(*id).is_some_and(is_recent);
        self.voters().filter(is_heard).count() >= quorum(self.voters().count())
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = u64> + '_ {
        let voters = self.members.iter().filter(|member| member.role == Role::Voter);
        voters.map(|member| member.id)
    }

    /// The ids of all members but this one.
    fn others(&self) -> impl Iterator<Item = u64> + '_ {
        let ids = self.members.iter().map(|member| member.id);
        ids.filter(|id| *id != self.member)
    }

    /// Whether a linearizable read needs no round: no other member can lead, so everything that was
    /// ever acknowledged was applied here first (CONSENSUS-1). This includes what learners
    /// acknowledge, because the frames of a turn leave after the turn has applied its entries,
    /// unless a command is paused.
    pub fn reads_at_once(&self) -> bool {
        let mut has_applied = self.leadership.led_from.is_none();
        if planted!(LoneReadsBeforeApply) {
            has_applied = true;
        }
        let mut is_lone_voter = self.raft.is_lone_voter();
        if planted!(ReadsAsLoneVoter) {
            is_lone_voter = true;
        }
        has_applied && !self.raft.is_paused && self.raft.knows_commit() && is_lone_voter
    }

    /// All members, according to the applied entries.
    pub fn members(&self) -> &[MemberInfo] {
        &self.members
    }

    /// Replication progress of the other members; empty unless this member leads.
    pub fn progress(&self) -> Vec<PeerProgress> {
        if self.raft.is_leader() { self.raft.progress() } else { Vec::new() }
    }

    /// Whether a member was heard from within the last election timeout.
    pub fn heard_from(&self, now: Now, member: u64) -> bool {
        let last_contact = self.last_contact.get(&member);
        last_contact.is_some_and(|last_contact| now.monotonic.0 < last_contact.0 + self.election_ms)
    }

    /// Whether the link to a member is down.
    pub fn is_down(&self, member: u64) -> bool {
        self.down.contains(&member)
    }

    /// Whether the other voters to which it is connected are a quorum.
    pub(crate) fn is_dispensable(&self) -> bool {
        let is_other = |id: &u64| *id != self.member && !self.is_down(*id);
        self.voters().filter(is_other).count() >= quorum(self.voters().count())
    }

    /// Whether this follower lacks entries that the leader has applied. After a start, it assumes
    /// so until the first comparison of states, which a new leader begins at once.
    pub(crate) fn is_behind(&self) -> bool {
        // A long command delays all members alike.
        let lags = self.repair.agreement.is_behind() && !self.raft.is_paused;
        !self.raft.is_leader() && (lags || !self.repair.agreement.has_caught_up())
    }

    /// Whether this member leads, and `member` is silent or does not apply its entries.
    pub(crate) fn is_out_of_step(&self, now: Now, member: u64) -> bool {
        self.leads() && (!self.heard_from(now, member) || self.repair.agreement.was_absent(member))
    }

    /// The voters that may take over leadership, best first: those that are up to date by their
    /// priority, then the others by their logs. Members without a connection are excluded: one that
    /// has just stopped was still heard from within the election timeout.
    pub fn successors(&self, now: Now) -> Vec<u64> {
        self.successors_with(now, 0)
    }

    /// Those of [`Self::successors`] that have acknowledged entry `index`.
    fn successors_with(&self, now: Now, index: u64) -> Vec<u64> {
        let mut candidates = self.progress();
        candidates.retain(|peer| {
            let is_voter = self.voters().any(|voter| voter == peer.member);
            let is_up = self.heard_from(now, peer.member) && !self.down.contains(&peer.member);
            is_voter && is_up && peer.matched >= index
        });
        let current = if index > 0 { index } else { self.leadership.committed_before };
        candidates.sort_by_key(|peer| {
            let priority = self.raft.priorities.of(peer.member);
            Reverse((peer.matched.min(current), priority, peer.matched))
        });
        candidates.iter().map(|peer| peer.member).collect()
    }

    /// Index of the last log entry, even if the log cannot be applied.
    pub fn last_index(&self) -> u64 {
        match self.repair.quarantine {
            Some(Quarantine::Lost { index, .. }) => index,
            Some(_) | None => self.raft.last_index(),
        }
    }

    /// The last entry in its log.
    pub fn last_entry(&self) -> crate::EntryId {
        crate::EntryId { term: self.raft.last_term(), index: self.raft.last_index() }
    }

    /// Term, vote and commit index, for a log that continues after a received state.
    pub fn hard(&self) -> quorate_log::HardState {
        self.raft.hard()
    }

    /// Whether a member that receives the state, or the entries after it, needs older entries of
    /// the log. Segments are then kept while there is disk space.
    pub fn needs_log(&self) -> bool {
        self.raft.needs_log()
    }

    /// Forgets the entries up to the end of a segment that was freed.
    pub(crate) fn forget_segment(&mut self, segment: u32) {
        self.raft.forget_segment(segment);
    }

    /// Renews a lease, if that needs no log entry. Valid only on the leader.
    pub fn renew(&mut self, now: Now, lease: i64) -> Renewal {
        // Otherwise another member may have led for longer than its grace period (CONTACT-1).
        let mut is_followed = self.has_recent_majority(now, |id| self.raft.followed_at(id));
        if planted!(TrustsDelayedFrames) {
            is_followed = true;
        }
        if planted!(FormerLeaderRenews) {
            is_followed = true;
        }
        if !is_followed && self.lease_left(now, lease).is_some() {
            return Renewal::ByLog;
        }
        self.leases.renew(lease, self.time(now))
    }

    /// Remaining time and TTL of a lease. Valid only on the leader.
    pub fn lease_left(&self, now: Now, lease: i64) -> Option<LeaseRemaining> {
        let (left_ms, ttl_s) = self.leases.left(lease, self.time(now))?;
        Some(LeaseRemaining { left_ms, ttl_s })
    }

    /// Whether a committed entry that ends or renews a lease is not applied yet. Followers may have
    /// acknowledged it to their clients already. Valid only on the leader.
    pub fn is_lease_outdated(&self, lease: i64) -> bool {
        self.leases.is_changed_up_to(lease, self.raft.committed())
    }

    /// All leases, earliest expiration first.
    pub fn leases_by_end(&self) -> Vec<i64> {
        self.leases.by_end()
    }

    /// Processes an input, and appends what the owner must do to `out`.
    ///
    /// # Errors
    /// [`Halt`]: this member must stop.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) -> Result<(), Halt> {
        let before = self.before_step();
        let first = out.len();
        self.process_input(now, input, out)?;
        self.check_invariants(before, &out[first..]);
        Ok(())
    }

    fn process_input(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) -> Result<(), Halt> {
        self.raft.now = now.monotonic;
        // Each change of a connection is reported only once, so it counts in a quarantine, too.
        if let Input::Unreachable { member } = input {
            self.down.insert(member);
            // It may return with another version of the program.
            self.formats.peers.remove(&member);
            self.memory.informed_peers.remove(&member);
            self.promotion.forget(member);
        } else if let Input::Reachable { member, format } = input {
            self.down.remove(&member);
            self.formats.peers.insert(member, format);
            // FORK-2: it may have been rolled back while it was away.
            self.raft.history.is_confirmed &= self.raft.leader() != Some(member);
        }
        match input {
            Input::Stopping => self.begin_stop(now, out),
            Input::AwaitsPeers(is_waiting) => self.raft.awaits_peers = is_waiting,
            Input::Throttle(is_throttled) => self.raft.is_throttled = is_throttled,
            Input::Probed { member, ok } => self.checks.note_probe(member, ok),
            Input::DiskProbed { ok } => self.checks.note_disk_probe(ok),
            Input::Unreachable { member } | Input::Reachable { member, .. } => {
                self.checks.note_link_change(member);
            }
            _ => {}
        }
        // REPAIR-2: such a member neither votes nor acknowledges.
        if let Some(Quarantine::Lost { .. }) = self.repair.quarantine {
            return self.step_lost(now, &input, out);
        }
        match input {
            Input::Tick => self.tick(now, out)?,
            Input::Propose(proposals) => self.enqueue(proposals, out),
            // Read ids ascend, so the last one covers all reads that wait.
            Input::Read(id) => self.reads.local = Some(id),
            Input::Persisted(Persisted { ready, at }) => {
                self.reset_stall(now);
                // Votes and acknowledgements that waited for this write may leave now (RAFT-3).
                let released = self.raft.persisted(ready, &at);
                self.send(now, released, out);
                self.raft.campaign_if_lone_voter()?;
            }
            Input::Applied(notice) => self.applied(now, &notice, out)?,
            Input::Peer { from, frame } => self.receive(now, from, frame, out)?,
            Input::Unreachable { member } => self.raft.unreachable(member),
            Input::Gone { member } if self.raft.leader() == Some(member) => {
                self.raft.give_up_leader()?;
            }
            Input::Gone { .. } => {}
            Input::Reachable { .. }
            | Input::Stopping
            | Input::AwaitsPeers(_)
            | Input::Throttle(_) => {}
            Input::StateSent { member, ok } => {
                self.repair.sending.remove(&member);
                self.raft.state_sent(member, ok);
            }
            Input::Probed { .. } | Input::DiskProbed { .. } => self.advance_checks(now, out),
            Input::Check(number) => self.request_check(now, number, out),
            Input::Transfer { member } => self.raft.transfer(member, TransferReason::Override),
            Input::HandOver => {
                self.leadership.hand_over = Some(HandOver::default());
                self.advance_hand_over(now);
            }
            Input::Fetched { first, entries } => {
                self.lag.note_fetched();
                self.raft.fetched(first, entries);
            }
            Input::Installing(installing) => self.raft.set_installing(installing),
            Input::Memory(state_bytes) => self.exchange_memory(state_bytes, out),
            Input::ExceededLimits(exceeded) => self.report_limits(exceeded, out),
            Input::Stuck => self.apply_failed(),
            Input::Forget { counter } => {
                self.attempts.forget(counter);
                self.leadership.forget(counter);
            }
            Input::Retry(counters) => self.attempts.retry(&counters),
        }
        // Any input may unblock any of these, so all run after each step. The role comes first,
        // because it decides whether commands are proposed or forwarded.
        self.note_role(now, out);
        self.update_priority(now);
        self.propose_pending(now, out)?;
        self.process_ready(now, out)?;
        self.apply_unsynced(now, out);
        self.release_reads(out);
        Ok(())
    }

    /// Passes committed entries on to be applied.
    fn apply(&mut self, entries: Vec<Committed>, out: &mut Vec<Effect>) {
        test_assert!(
            entries.last().is_none_or(|last| last.index <= self.raft.committed()),
            "CONSENSUS-1: only committed entries are applied"
        );
        let may_apply =
            |entry: &Committed| entry.location.is_some() || !Command::changes_members(&entry.data);
        test_assert!(
            entries.iter().all(may_apply),
            "CONSENSUS-4: a membership change is durable first"
        );
        let lost = self.attempts.committed(&entries, self.member, self.incarnation);
        if !entries.is_empty() {
            out.push(Effect::Apply(entries));
        }
        out.extend(lost);
    }

    fn applied(&mut self, now: Now, notice: &Notice, out: &mut Vec<Effect>) -> Result<(), Halt> {
        assert!(notice.index >= self.applied, "entry {} is applied already", notice.index);
        assert!(notice.time >= self.time, "CONSENSUS-2: cluster time never steps back");
        self.raft.is_paused = notice.is_paused;
        if notice.index > self.applied || notice.changes > 0 || notice.has_loaded_values {
            self.lag.note_applied();
        }
        self.raft.applied(notice.index - notice.unsynced);
        if notice.index == self.applied {
            return Ok(());
        }
        self.applied = notice.index;
        self.time = notice.time;
        self.formats.note_applied(notice);
        self.size = notice.size;
        self.repair.applied(notice.index, &notice.digests);
        self.repair.send_digest(out);
        let time = self.clock.at(now.monotonic);
        self.follow_expirations(now, notice);
        // Once its own first entry is applied, a new leader knows all leases and their logged
        // times.
        if self.leadership.led_from.is_some_and(|first| first <= notice.index) {
            self.leadership.led_from = None;
            self.take_leases_over(time);
        }
        // RAFT-4: a membership change takes effect when it is applied, not when it is appended.
        if let Some(members) = &notice.members {
            let ids = |votes: bool| {
                let members = members.iter();
                let members = members.filter(move |member| (member.role == Role::Voter) == votes);
                members.map(|member| member.id).collect::<BTreeSet<_>>()
            };
            let before = self.voters().collect();
            let voters = ids(true);
            self.raft.configure(&voters, &ids(false))?;
            // Log another entry, so that the others store this commit index before a removed member
            // stops. Otherwise they might restart with the old configuration, and request votes
            // from the removed member.
            if self.raft.is_leader() && voters != before {
                self.leadership.propose_internal(now, &Operation::Tick);
            }
            self.set_members(members);
            self.raft.campaign_if_lone_voter()?;
        }
        Ok(())
    }

    /// Handles the start and end of this member's leadership.
    fn note_role(&mut self, now: Now, out: &mut Vec<Effect>) {
        let leads = self.raft.is_leader();
        let leader = self.raft.leader().unwrap_or(0);
        if leader != 0 {
            self.election_deadline = now.monotonic.0 + 2 * self.election_ms;
        }
        self.note_leaderless(now);
        if planted!(RetriesInNewTerm) {
            out.extend(self.attempts.give_up_before(self.raft.term()));
        }
        if leads != self.leadership.is_active {
            // The library has just appended the empty entry with which a term begins.
            self.leadership.change_role(leads.then(|| self.raft.last_index()));
            // `Expire` commands of an earlier term may never be applied, and must not block new
            // ones.
            self.expiring = 0;
            if leads {
                self.leases.begin_term();
                self.formats.begin_term(self.raft.last_format());
                assert!(
                    self.raft.term_of(self.raft.last_index()) == self.raft.term(),
                    "a new leader has appended an entry of its term"
                );
                // CONSENSUS-2: entries of an earlier leader may be ahead of this member's clock.
                self.leadership.last_stamp =
                    self.raft.last_stamp().unwrap_or_default().max(self.time);
                self.clock.raise(self.leadership.last_stamp, now.monotonic);
                self.delay_next_transfer(now);
            } else {
                self.drop_on_step_down(out);
            }
        }
        self.reads.note_leader(leader);
    }

    fn receive(
        &mut self,
        now: Now,
        from: u64,
        frame: Bytes,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        self.last_contact.insert(from, now.monotonic);
        // Peers are not trusted: a malformed frame is dropped.
        let Ok(frame) = Frame::from_bytes(frame) else {
            return Ok(());
        };
        let member = self.members.iter().find(|member| member.id == from);
        let is_member = member.is_some();
        let has_started = member.is_some_and(MemberInfo::has_started);
        match frame {
            Frame::Raft(time, message) => {
                // A forged time would be adopted below, and end every lease.
                let latest = ClusterTime(self.time(now).0.saturating_add(MAX_TIME_STEP_MS));
                if time > latest {
                    return Ok(());
                }
                // A member that has started authenticates itself with its data directory's secret
                // id when it connects.
                let times = (!has_started).then_some(self.time..=latest);
                let term = codec::leader_term(message.clone());
                let newest = self.raft.receive(from, message, times)?;
                // Before its present term, the leader's clock may have been ahead.
                if self.raft.leader() != Some(from) || term < Some(self.raft.term()) {
                    return Ok(());
                }
                // If the clock stayed ahead of the leader's, leases and TTLs would expire early
                // once this member leads (promise P5).
                let time = if has_started {
                    newest.map_or(time, |newest| newest.max(time))
                } else {
                    // A leader that has not published itself only sets the clock back. That is safe
                    // even if its time is forged: a restart does the same.
                    time.max(self.time).min(self.clock.at(now.monotonic))
                };
                self.clock = ClusterClock::new(time, now.monotonic);
                self.leader_seen = if has_started { time } else { self.leader_seen.min(time) };
            }
            // A peer sends this once, perhaps before this member has applied its addition.
            Frame::Memory(bytes) => _ = self.memory.state_bytes.insert(from, bytes),
            // Frames from non-members are ignored, unless the sender leads.
            _ if !is_member && self.raft.leader() != Some(from) => {}
            Frame::Forward(term, commands) => self.receive_forwarded(from, term, &commands, out),
            // Request counters of an earlier run of this member are unrelated.
            Frame::NotDone(incarnation, counter, reason) if incarnation == self.incarnation => {
                self.receive_refusal(counter, reason, out);
            }
            Frame::NotDone(..) => {}
            Frame::ReadIndexRequest(round) if self.raft.is_leader() => {
                self.receive_read_request(now, from, round, out);
            }
            // A response counts only once the leader has shown that it shares this member's history
            // (FORK-2). Until then, the request is repeated.
            Frame::ReadIndexResponse(round, index) if self.raft.history.is_confirmed => {
                self.reads.receive_response(now, from, round, index);
            }
            Frame::ReadIndexRequest(_)
            | Frame::ReadIndexResponse(..)
            | Frame::Fingerprint(_)
            | Frame::LastEntry(..) => {}
            Frame::DigestRequest(index) => {
                self.repair.agreement.note_request(from, index);
                self.repair.send_digest(out);
            }
            Frame::Digest(index, digest) => self.repair.agreement.add_digest(from, index, digest),
            // Only the leader has compared the digests of a majority.
            Frame::Differs(index, majority) if self.raft.leader() == Some(from) => {
                self.accept_difference(index, majority);
            }
            Frame::Differs(..) => {}
            Frame::FingerprintRequest(term, index) => self.send_fingerprint(from, term, index, out),
            Frame::StateRequest(term, index) => {
                self.handle_state_request(now, from, term, index, out);
            }
            Frame::BackedUp(index) => self.backup.index = self.backup.index.max(index),
            Frame::BackupNotice(location, index) => {
                self.receive_backup_notice(from, location, index)
            }
            Frame::ExceededLimits(index, exceeded) => self.promotion.note(from, index, exceeded),
            Frame::CheckRequest(_)
            | Frame::CheckRound(..)
            | Frame::Report(..)
            | Frame::Verdict(..) => self.receive_check(now, from, frame, out),
            Frame::StopRequest(index) => self.handle_stop_request(now, from, index, out),
            Frame::StopResponse(presence) => self.handle_stop_response(now, from, presence),
        }
        Ok(())
    }

    fn send(&mut self, now: Now, outgoing: Vec<Outgoing>, out: &mut Vec<Effect>) {
        // Every Raft frame carries the cluster time, by which followers set their clocks.
        let time = self.clock.at(now.monotonic);
        for outgoing in outgoing {
            match outgoing {
                Outgoing::Frame(member, frame) => {
                    out.push(Effect::Send { member, frame: finish_raft(frame, time) })
                }
                Outgoing::State(member) if self.repair.withholds_state() => {
                    // REPAIR-4. The library counts this as a failed transfer, and tries again
                    // later.
                    self.repair.refused.insert(member);
                    self.raft.state_sent(member, false);
                }
                Outgoing::State(member) => out.push(Effect::SendState { member }),
            }
        }
    }

    /// Starts a read round if one is due, then processes every Ready of the Raft library.
    fn process_ready(&mut self, now: Now, out: &mut Vec<Effect>) -> Result<(), Halt> {
        // A loop, because one Ready may cause another: a confirmed round lets the next one start.
        loop {
            self.start_round(now, out);
            let Some(ready) = self.raft.ready() else {
                let fetches = std::iter::from_fn(|| self.raft.next_fetch());
                out.extend(fetches.map(|(first, locations)| Effect::Fetch { first, locations }));
                return Ok(());
            };
            // The write is requested first, so that it runs while frames are sent and entries
            // applied.
            out.extend(ready.persist.map(Effect::Persist));
            self.send(now, ready.out, out);
            self.apply(ready.committed, out);
            for (round, index) in ready.reads {
                self.confirmed(now, round, index, out);
            }
            // Processing a Ready may end this member's leadership.
            self.note_role(now, out);
        }
    }
}
