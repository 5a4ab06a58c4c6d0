//! Takes a write through the production [`Admission`], which it asks again at each turn.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::admission::{Admission, Event, Host, Queue, Rejection, Step, Write};
use quorate_member::{KindSizes, StateLimits};
use quorate_store::{CostLimits, Operation, Requester};

use crate::member::SimMember;
use crate::node::{ReadKey, SimNode};

/// How long a write waits for the read index, or in line.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A write that is not admitted yet.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(crate) operation: Operation,
    admission: Admission,
    began_ms: Option<u64>,
    /// The id of the read that it waits for, and until when.
    read: Option<(u64, u64)>,
    /// What it has waited for last.
    pub(crate) event: Option<Event>,
}

/// The result of [`WaitingWrite::advance`].
pub(crate) enum Progress {
    Admitted,
    Refused(Rejection),
    /// The member cannot confirm that its state is current.
    Unavailable,
    /// It has started this read, and waits for it.
    Reading(ReadKey),
    Waiting,
}

struct Applicant<'a> {
    member: &'a SimMember,
    queue: Queue,
    elapsed_ms: u64,
}

impl WaitingWrite {
    pub(crate) fn new(operation: Operation) -> Self {
        let admission = Admission::default();
        Self { operation, admission, began_ms: None, read: None, event: None }
    }

    /// Takes the next step at a running member.
    pub(crate) fn advance(&mut self, node: &mut SimNode, queue: Queue, now_ms: u64) -> Progress {
        let member = node.running_mut();
        if let Some((_, deadline_ms)) = self.read.filter(|(id, _)| member.is_reading(*id)) {
            return if now_ms < deadline_ms { Progress::Waiting } else { Progress::Unavailable };
        }
        let (event, timeout) = match self.step(member, queue, now_ms) {
            Step::Admit => return Progress::Admitted,
            Step::Refuse(rejection) => return Progress::Refused(rejection),
            Step::Wait(event, timeout) => (event, timeout),
        };
        self.event = Some(event);
        match event {
            Event::ReadIndex if member.is_quarantined() => return Progress::Unavailable,
            Event::ReadIndex => {
                let key = node.read();
                self.read = Some((key.2, now_ms + timeout.as_millis() as u64));
                return Progress::Reading(key);
            }
            Event::Alarm(refusal) if refusal.has_refused() => member.refusals.merge(refusal),
            Event::Alarm(_) | Event::Purge | Event::Queue(_) | Event::ResponseMemory(_) => {}
        }
        Progress::Waiting
    }

    fn step(&mut self, member: &SimMember, queue: Queue, now_ms: u64) -> Step {
        let state = member.state_machine.state();
        // Permissions are left to `apply`, where the model checks them.
        let write = Write {
            requester: &Requester::Member,
            operation: &self.operation,
            cost_limits: CostLimits::DEFAULT,
            timeout: TIMEOUT,
        };
        let elapsed_ms = now_ms - *self.began_ms.get_or_insert(now_ms);
        self.admission.step(&write, state, &Applicant { member, queue, elapsed_ms })
    }
}

impl Host for Applicant<'_> {
    fn member_id(&self) -> u64 {
        self.member.id
    }

    fn limits(&self) -> &StateLimits {
        &self.member.limits
    }

    fn is_low_on_space(&self) -> bool {
        self.member.is_low_on_space()
    }

    fn is_memory_full(&self) -> bool {
        self.member.memory_use.is_full
    }

    fn queue(&self) -> Queue {
        self.queue
    }

    fn voter_state_bytes(&self) -> Option<u64> {
        self.member.memory_use.voter_state_bytes
    }

    fn kinds(&self) -> Arc<KindSizes> {
        self.member.kinds.clone()
    }

    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms)
    }
}
