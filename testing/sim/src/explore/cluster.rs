//! The state of a cluster as a plain value, the actions that it allows, and their effects.

use std::collections::BTreeSet;

use quorate_store::command::RequestId;

use super::action::{Action, Channel, Id, Request, Restart};
use super::checker::{Checker, check_quorums};
use super::histories::{Histories, History};
use super::message::MessageId;
use super::process::{Event, Output, Stimulus, View, hash};
use super::scenario::Scenario;
use crate::trace::Trace;

/// Ticks in which a cluster without faults must answer requests: 20 election timeouts.
const MAX_RECOVERY_TICKS: usize = 200;
/// Deliveries without a tick after which the members are taken to be in an endless exchange.
const MAX_DELIVERIES: usize = 10_000;

/// What all states of a search share.
pub(super) struct Context {
    scenario: &'static Scenario,
    histories: Histories,
    pub(super) trace: Trace,
}

impl Context {
    pub(super) fn new(scenario: &'static Scenario, prunes: bool) -> Self {
        Self { scenario, histories: Histories::new(scenario, prunes), trace: Trace::Silent }
    }
}

/// Everything that the next steps and the checks depend on. `Hash` is derived, so that the
/// fingerprint of a state omits no field.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Cluster {
    /// The state of each member, in the order of the ids.
    members: Vec<History>,
    /// Sorted by channel, and then by age.
    in_flight: Vec<(Channel, MessageId)>,
    delayed: BTreeSet<Channel>,
    stalled: BTreeSet<Channel>,
    isolated: BTreeSet<Id>,
    /// The number of steps of the script that were taken.
    script_position: usize,
    checker: Checker,
}

impl Cluster {
    /// Starts all members, and runs the setup of the scenario.
    pub(super) fn prepare(context: &mut Context) -> Self {
        let scenario = context.scenario;
        let members = scenario.ids().map(Histories::first).collect();
        let mut cluster = Self { members, ..Self::default() };
        for id in scenario.ids() {
            cluster.take_output(id, context.histories.output(Histories::first(id)));
        }
        cluster.deliver_all(context);
        for action in scenario.setup {
            cluster.perform(*action, context);
            cluster.deliver_all(context);
        }
        cluster
    }

    /// The next step of the fair schedule; `None` in a final state.
    pub(super) fn fair_action(&self, context: &Context) -> Option<Action> {
        if let Some(channel) = self.next_channel(context) {
            return Some(Action::Deliver(channel));
        }
        if !self.delayed.is_empty() {
            return Some(Action::EndDelays);
        }
        if self.script_position < context.scenario.script.len() {
            return Some(Action::Continue);
        }
        self.has_stalls(context).then_some(Action::Resume)
    }

    /// All other steps that are possible now.
    pub(super) fn deviations(&self, context: &Context) -> Vec<Action> {
        let mut actions: Vec<_> = self.busy_channels(context).map(Action::Deliver).collect();
        actions.dedup();
        // A fault of any other channel has the same effect when that channel's turn comes.
        if let Some(channel) = self.next_channel(context) {
            actions.extend([Action::Delay(channel), Action::Stall(channel)]);
            if !matches!(channel, Channel::Disk(_)) {
                actions.push(Action::Lose(channel));
            }
        }
        if self.script_position < context.scenario.script.len() {
            actions.push(Action::Continue);
        }
        if self.has_stalls(context) {
            actions.push(Action::Resume);
        }
        for (id, view) in self.views(context).filter(|(_, view)| !view.is_stopped) {
            actions.push(Action::Restart(id, Restart::BeforeSync));
            if view.awaits_disk {
                actions.push(Action::Restart(id, Restart::AfterSync));
            }
            // For any other member, only a whole timeout is tried.
            if view.leader == Some(id) || view.awaits_disk || view.is_quarantined {
                actions.push(Action::Tick(id));
            }
            if view.voters.contains(&id) {
                actions.push(Action::Timeout(id));
            }
            if !view.is_apply_paused {
                actions.push(Action::PauseApply(id));
            }
            if !self.isolated.contains(&id) {
                actions.push(Action::Isolate(id));
            }
            actions.push(Action::Disconnect(id));
        }
        let fair_action = self.fair_action(context);
        actions.retain(|action| Some(*action) != fair_action);
        actions
    }

    /// # Panics
    /// If a check fails.
    pub(super) fn perform(&mut self, action: Action, context: &mut Context) {
        if action != Action::Continue {
            context.trace.note(format_args!("    {action}"));
        }
        match action {
            Action::Deliver(Channel::Disk(id)) => self.stimulate(id, Stimulus::Sync, context),
            Action::Deliver(channel @ (Channel::Link(from, to) | Channel::Transfer(from, to))) => {
                let message = self.take_message(channel, context);
                self.stimulate(to, Stimulus::Receive(from, message), context);
            }
            Action::Lose(channel) => _ = self.take_message(channel, context),
            Action::Delay(channel) => _ = self.delayed.insert(channel),
            Action::EndDelays => self.delayed.clear(),
            Action::Stall(channel) => _ = self.stalled.insert(channel),
            Action::Isolate(id) => _ = self.isolated.insert(id),
            Action::PauseApply(id) => self.stimulate(id, Stimulus::PauseApply, context),
            Action::Resume => self.resume(context),
            Action::Disconnect(id) => self.disconnect(id, context),
            Action::Tick(id) => self.stimulate(id, Stimulus::Tick, context),
            Action::Timeout(id) => self.stimulate(id, Stimulus::Timeout, context),
            Action::Restart(id, restart) => self.stimulate(id, Stimulus::Restart(restart), context),
            Action::Request(id, request) => self.stimulate(id, Stimulus::Request(request), context),
            Action::Wait(ticks) => (0..ticks).for_each(|_| self.tick_all(context)),
            Action::Continue => {
                let action = context.scenario.script[self.script_position];
                self.script_position += 1;
                self.perform(action, context);
            }
        }
    }

    /// Continues from a final state without faults, until all members agree and answer requests.
    /// They then have every entry that was ever applied, so no acknowledged write is lost.
    ///
    /// # Panics
    /// If they never do.
    pub(super) fn check_progress(&mut self, context: &mut Context) {
        for _ in 0..MAX_RECOVERY_TICKS {
            if let Some(members) = self.stable_members(context)
                && self.answers_requests(&members, context)
            {
                return;
            }
            self.tick_all(context);
        }
        panic!("the cluster does not recover within {MAX_RECOVERY_TICKS} ticks");
    }

    /// A hash of the members' status and of what clients have seen. Unlike the fingerprint, it does
    /// not depend on how histories are numbered.
    pub(super) fn outcome(&self, context: &Context) -> u64 {
        hash(&(self.views(context).collect::<Vec<_>>(), &self.checker))
    }

    fn view<'a>(&self, id: Id, context: &'a Context) -> &'a View {
        &context.histories.output(self.members[id.position()]).view
    }

    fn views<'a>(&self, context: &'a Context) -> impl Iterator<Item = (Id, &'a View)> {
        context.scenario.ids().map(|id| (id, self.view(id, context)))
    }

    /// The channel of each message, and of each disk with a request, in the fair order.
    fn busy_channels(&self, context: &Context) -> impl Iterator<Item = Channel> {
        let writers = self.views(context).filter(|(_, view)| view.awaits_disk);
        let connections = self.in_flight.iter().map(|(channel, _)| *channel);
        connections.chain(writers.map(|(id, _)| Channel::Disk(id)))
    }

    fn next_channel(&self, context: &Context) -> Option<Channel> {
        self.busy_channels(context).find(|channel| {
            let is_isolated = self.isolated.iter().any(|id| channel.connects(*id));
            !is_isolated && !self.stalled.contains(channel) && !self.delayed.contains(channel)
        })
    }

    fn has_stalls(&self, context: &Context) -> bool {
        let has_pause = self.views(context).any(|(_, view)| view.is_apply_paused);
        has_pause || !self.stalled.is_empty() || !self.isolated.is_empty()
    }

    fn take_message(&mut self, channel: Channel, context: &mut Context) -> MessageId {
        let position = self.in_flight.iter().position(|(other, _)| *other == channel);
        let (_, message) = self.in_flight.remove(position.expect("the channel is busy"));
        context.trace.note(format_args!("        {}", context.histories.messages.get(message)));
        message
    }

    fn resume(&mut self, context: &mut Context) {
        self.stalled.clear();
        self.isolated.clear();
        for id in context.scenario.ids() {
            if self.view(id, context).is_apply_paused {
                self.stimulate(id, Stimulus::ResumeApply, context);
            }
        }
    }

    fn disconnect(&mut self, member: Id, context: &mut Context) {
        self.in_flight.retain(|(channel, _)| !channel.connects(member));
        for id in context.scenario.ids() {
            // Raft reacts only to the loss of a leader or of its follower.
            let leader = self.view(id, context).leader;
            if id != member && (leader == Some(member) || leader == Some(id)) {
                self.stimulate(id, Stimulus::Disconnect(member), context);
            }
        }
    }

    /// Gives a member an input, and checks the result.
    fn stimulate(&mut self, id: Id, stimulus: Stimulus, context: &mut Context) {
        let before = self.members[id.position()];
        let after = context.histories.extend(id, before, stimulus);
        self.members[id.position()] = after;
        let old_view = &context.histories.output(before).view;
        let output = context.histories.output(after);
        if !context.trace.is_silent() {
            describe(id, old_view, output, &mut context.trace);
        }
        // Frames for an earlier process never reach a later one.
        if output.view.incarnation != old_view.incarnation {
            self.in_flight.retain(|(channel, _)| channel.receiver() != id);
        }
        self.take_output(id, output);
        check_quorums(&self.views(context).collect::<Vec<_>>());
    }

    fn take_output(&mut self, id: Id, output: &Output) {
        for (channel, message) in &output.sent {
            let position = self.in_flight.partition_point(|(other, _)| other <= channel);
            self.in_flight.insert(position, (*channel, *message));
        }
        self.checker.check_step(id, output);
    }

    fn deliver_all(&mut self, context: &mut Context) {
        for _ in 0..MAX_DELIVERIES {
            let Some(channel) = self.next_channel(context) else {
                return;
            };
            self.perform(Action::Deliver(channel), context);
        }
        panic!("the members exchange frames without end");
    }

    fn tick_all(&mut self, context: &mut Context) {
        for id in context.scenario.ids() {
            self.perform(Action::Tick(id), context);
        }
        self.deliver_all(context);
    }

    /// The members of the cluster, if all of them follow one leader and have applied all entries.
    fn stable_members(&self, context: &Context) -> Option<Vec<Id>> {
        let leaders = self.views(context).filter(|(id, view)| view.leader == Some(*id));
        let (leader_id, leader) = leaders.max_by_key(|(_, view)| view.term)?;
        let is_stable = leader.members.iter().all(|id| {
            let view = self.view(*id, context);
            let follows = view.leader == Some(leader_id) && view.term == leader.term;
            follows && view.applied == self.checker.last_index() && !view.is_quarantined
        });
        is_stable.then(|| leader.members.clone())
    }

    /// Whether a write, and then a read at each of the `members`, succeed without a tick.
    fn answers_requests(&mut self, members: &[Id], context: &mut Context) -> bool {
        let writer = *members.last().expect("the leader is a member");
        let mut requests = vec![self.request(writer, Request::Write, context)];
        for id in members {
            requests.push(self.request(*id, Request::Read, context));
        }
        requests.iter().all(|request| self.checker.has_succeeded(*request))
    }

    fn request(&mut self, id: Id, request: Request, context: &mut Context) -> RequestId {
        self.perform(Action::Request(id, request), context);
        let events = &context.histories.output(self.members[id.position()]).events;
        let Some(&(Event::Proposed(request_id) | Event::ReadBegan(request_id))) = events.first()
        else {
            panic!("the request is the first event of its step");
        };
        self.deliver_all(context);
        request_id
    }
}

/// Adds the results of a member's step to the trace.
fn describe(id: Id, old_view: &View, output: &Output, trace: &mut Trace) {
    let mut lines = Vec::new();
    for event in &output.events {
        match event {
            Event::Proposed(_) | Event::ReadBegan(_) => {}
            Event::NotDone(request) => lines.push(format!("fails request {}", request.counter)),
            Event::ReadEnded(_, index) => lines.push(format!("reads at entry {index}")),
            Event::Installed(index) => lines.push(format!("installs the state at entry {index}")),
            Event::Applied(entry) => {
                let timing = if entry.is_durable { "" } else { " before its sync" };
                let source = entry.request.map_or(String::new(), |request| {
                    format!(": request {} of m{}", request.counter, request.member)
                });
                lines.push(format!("applies entry {}{timing}{source}", entry.index));
            }
        }
    }
    let view = &output.view;
    if view.is_stopped && !old_view.is_stopped {
        lines.push("stops, because it was removed".into());
    }
    if !view.is_stopped && (view.leader, view.term) != (old_view.leader, old_view.term) {
        lines.push(match view.leader {
            Some(leader) if leader == id => format!("leads term {}", view.term),
            Some(leader) => format!("follows {leader} in term {}", view.term),
            None => format!("has no leader in term {}", view.term),
        });
    }
    if !view.is_stopped && view.voters != old_view.voters {
        let voters: Vec<_> = view.voters.iter().map(Id::to_string).collect();
        lines.push(format!("has the voters {}", voters.join(" ")));
    }
    if view.is_quarantined && !old_view.is_quarantined {
        lines.push("is quarantined".into());
    }
    for line in lines {
        trace.note(format_args!("        {id} {line}"));
    }
}
