//! The way of a write through a member: its admission (`crate::space`), and the queue of proposals.

use quorate_member::admission::{Event, Queue, Rejection};
use quorate_store::command::{Blob, Operation, Proposal, RequestId};
use quorate_store::{AlarmKind, Outcome, Refusal};

use super::host::{AdmittedWrite, Response, Write};
use super::site::Site;
use crate::space::{Progress, WaitingWrite};
use crate::workload;

/// How long a request waits for its result, in milliseconds.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 3_000;

pub(super) fn put(key: u64, value_bytes: u64) -> Operation {
    let value = Blob::new(vec![b'v'; value_bytes as usize].into());
    Operation::Put(workload::put(format!("k{key}"), value))
}

impl Site {
    pub(super) fn random_put(&mut self, max_value_bytes: u64) -> Operation {
        put(self.rng.below(6), 1 + self.rng.below(max_value_bytes))
    }

    /// Sends a write to a running host. Returns the key of its response in `self.responses`.
    pub(super) fn submit(&mut self, index: usize, operation: Operation) -> u64 {
        let (ticket, history) = (self.next_number(), self.hosts[index].history);
        let waiting = WaitingWrite::new(operation);
        let min_index = self.acknowledged.get(&history).copied().unwrap_or(0);
        self.hosts[index].process_mut().writes.push(Write { ticket, waiting, min_index });
        ticket
    }

    /// Sends a write to a running host, and waits for the response.
    pub(super) fn call(&mut self, index: usize, operation: Operation) -> Response {
        let ticket = self.submit(index, operation);
        self.wait("a response", |site| {
            site.responses.contains_key(&ticket) || site.hosts[index].process.is_none()
        });
        self.responses.remove(&ticket).unwrap_or(Response::Unavailable)
    }

    /// Sends a write to the leader until it is applied.
    pub(super) fn execute(&mut self, history: u64, operation: &Operation) -> Outcome {
        for _ in 0..50 {
            self.wait("HANDSHAKE-4: a leader", |site| site.leader(history).is_some());
            let leader = self.leader(history).expect("waited for");
            match self.call(leader, operation.clone()) {
                Response::Applied(outcome) => return outcome,
                Response::NoSpace => panic!("ADMISSION-2: refused for space: {operation:?}"),
                Response::Unavailable => self.run_for(300),
            }
        }
        panic!("HANDSHAKE-4: the cluster does not apply {operation:?}");
    }

    pub(super) fn run_clients(&mut self, index: usize) {
        let now_ms = self.now_ms;
        self.fail_proposals(index, |_, admitted| admitted.deadline_ms <= now_ms);
        let writes = std::mem::take(&mut self.hosts[index].process_mut().writes);
        let in_line = |write: &Write| match write.waiting.event {
            Some(Event::Queue(bytes)) => bytes,
            _ => 0,
        };
        let (mut bytes_in_line, mut is_behind) = (writes.iter().map(in_line).sum::<u64>(), false);
        for mut write in writes {
            let queue = Queue { bytes_in_line, is_behind, ..self.queue_of(index) };
            bytes_in_line -= in_line(&write);
            match write.waiting.advance(&mut self.hosts[index].node, queue, now_ms) {
                Progress::Admitted => self.propose(index, &write),
                Progress::Refused(Rejection::Store(Refusal::NoSpace)) => self.refuse(index, &write),
                Progress::Refused(Rejection::QueueFull) => {
                    let is_alarm = matches!(write.waiting.operation, Operation::Alarm { .. });
                    assert!(!is_alarm, "ADMISSION-2: an alarm is refused for a full queue");
                    self.count("refuses for a full queue");
                    self.finish(&write, Response::Unavailable);
                }
                Progress::Refused(Rejection::Store(
                    Refusal::KindFull(_) | Refusal::ReserveFull,
                )) => {
                    self.finish(&write, Response::NoSpace);
                }
                Progress::Refused(rejection) => panic!("ADMISSION-2: {rejection:?}"),
                Progress::Unavailable => self.finish(&write, Response::Unavailable),
                Progress::Reading(_) | Progress::Waiting => {
                    bytes_in_line += in_line(&write);
                    is_behind |= in_line(&write) > 0;
                    self.hosts[index].process_mut().writes.push(write);
                }
            }
        }
        if !self.hosts[index].is_ready() {
            self.run_startup(index);
        }
    }

    /// The writes in flight at a running host.
    fn queue_of(&self, index: usize) -> Queue {
        let host = &self.hosts[index];
        let proposals = &host.process().proposals;
        Queue {
            limits: self.queue,
            peers: host.state().membership().members().len().saturating_sub(1),
            requests: proposals.len(),
            bytes: proposals.values().map(|admitted| admitted.bytes).sum(),
            bytes_in_line: 0,
            is_behind: false,
        }
    }

    fn run_startup(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let process = host.process.as_mut().expect("it is up");
        let Some(ticket) = process.startup_ticket else {
            let (process, member) = (host.process(), host.member());
            let command =
                process.announcement.command(&member.state_machine, member.is_quarantined());
            let is_due = process.startup_ms <= self.now_ms;
            if let Some(operation) = command.filter(|_| is_due) {
                self.hosts[index].process_mut().startup_ticket =
                    Some(self.submit(index, operation));
            }
            return;
        };
        let Some(response) = self.responses.remove(&ticket) else {
            return;
        };
        (process.startup_ticket, process.startup_ms) = (None, self.now_ms + 100);
        if let Response::Applied(outcome) = response {
            match outcome.result {
                Ok(_) => process.announcement.applied(&process.handshake),
                Err(refusal) if process.announcement.refused() => {
                    self.stop(index, format_args!("{refusal}"))
                }
                Err(_) => {}
            }
        } else {
            process.announcement.timed_out(&host.node.running().state_machine, &process.handshake);
        }
    }

    fn refuse(&mut self, index: usize, write: &Write) {
        let member = self.hosts[index].member();
        let (applied, min_index) = (member.state_machine.applied().0, write.min_index);
        assert!(
            applied >= min_index,
            "ADMISSION-3: refused at index {applied}, after a client has seen {min_index}"
        );
        let has_alarm = member.state_machine.store().is_raised(AlarmKind::NoSpace);
        let growth_bytes = write.waiting.operation.growth_bytes().expect("ADMISSION-2");
        let is_oversized = member.limits.quota_bytes.is_some_and(|quota| growth_bytes > quota);
        assert!(has_alarm || is_oversized, "ADMISSION-4: refused without an alarm");
        let is_disk_low = member.is_low_on_space();
        self.count(if is_disk_low { "refuses for the disk" } else { "refuses for space" });
        self.finish(write, Response::NoSpace);
    }

    fn propose(&mut self, index: usize, write: &Write) {
        match write.waiting.event {
            Some(Event::ReadIndex) => self.count("admits after catching up"),
            Some(Event::Purge) => self.count("admits after a purge"),
            Some(Event::Queue(_)) => self.count("admits from the line"),
            Some(Event::Alarm(_) | Event::ResponseMemory(_)) | None => {}
        }
        let host = &mut self.hosts[index];
        let (id, wall) = (host.node.next_request(), host.node.now(self.now_ms).wall);
        let command = Proposal::new(id, wall, &write.waiting.operation);
        let admitted = AdmittedWrite {
            ticket: write.ticket,
            bytes: command.len(),
            deadline_ms: self.now_ms + REQUEST_TIMEOUT_MS,
        };
        host.process_mut().proposals.insert(id.counter, admitted);
        host.member_mut().propose(command);
    }

    fn finish(&mut self, write: &Write, response: Response) {
        self.stats.tally.operations += 1;
        self.responses.insert(write.ticket, response);
    }

    /// Responds to the host's own commands of a batch that ends at `last_index`.
    pub(super) fn respond(
        &mut self,
        index: usize,
        outcomes: impl Iterator<Item = (RequestId, Outcome)>,
        last_index: u64,
    ) {
        let (history, process) = (self.hosts[index].history, self.hosts[index].process_mut());
        let local_process = (process.identity.member, process.identity.incarnation);
        for (id, outcome) in outcomes {
            if (id.member, id.incarnation) == local_process
                && let Some(admitted) = process.proposals.remove(&id.counter)
            {
                self.stats.tally.operations += 1;
                self.responses.insert(admitted.ticket, Response::Applied(outcome));
                let acknowledged = self.acknowledged.entry(history).or_default();
                *acknowledged = last_index.max(*acknowledged);
            }
        }
    }

    pub(super) fn fail_proposals(
        &mut self,
        index: usize,
        fails: impl Fn(u64, &AdmittedWrite) -> bool,
    ) {
        let proposals = &mut self.hosts[index].process_mut().proposals;
        for (_, admitted) in proposals.extract_if(.., |counter, one| fails(*counter, one)) {
            self.responses.insert(admitted.ticket, Response::Unavailable);
        }
    }
}
