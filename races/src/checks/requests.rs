//! Client threads pass writes and reads to the driver, and wait for its replies.

use std::sync::Arc;

use loom::sync::Mutex;
use quorate_store::{Outcome, Reply, Requester, Revision};

use crate::error::Unavailable;
use crate::fs::FsDisk;
use crate::inbox::Inbox;
use crate::model::{block_on, spawn};
use crate::node::{Admission, Base, CallMemory, Proposer, Submitted, UnadmittedWrite, Write, put};
use crate::wait_queue::WaitQueue;
use crate::waiters::AppliedWrite;

/// Only the first request of a turn wakes the driver.
pub(super) fn driver_answers_concurrent_requests() {
    let base = Base::new(&FsDisk::default());
    let proposer = Proposer { base: base.clone() };
    spawn(move || assert_eq!(block_on(write(&proposer)), Ok(())));
    let reader = base.reader();
    spawn(move || assert_eq!(block_on(reader.wait_for_read_index()), Ok(())));
    block_on(async {
        let mut request_count = 0;
        while request_count < 2 {
            base.inbox.woken().await;
            request_count += respond_to_requests(&base.inbox);
        }
    });
}

pub(super) fn stop_fails_a_concurrent_write() {
    let base = Base::new(&FsDisk::default());
    let proposer = Proposer { base: base.clone() };
    spawn(move || assert_eq!(block_on(write(&proposer)), Err(Unavailable::Stopped)));
    base.inbox.close();
}

/// The driver notifies the queue only if a relaxed counter says that a write waits.
pub(super) fn throttled_writes_get_free_room() {
    let queue = Arc::new(WaitQueue::default());
    // The number of further writes that may be in flight. The inbox's lock protects the real one.
    let room = Arc::new(Mutex::new(0));
    for _ in 0..2 {
        let queue = queue.clone();
        let room = room.clone();
        spawn(move || block_on(wait_for_room(&queue, &room)));
    }
    for _ in 0..2 {
        *room.lock().expect("a panic ends the process") += 1;
        queue.note_room();
    }
}

async fn write(proposer: &Proposer) -> Result<(), Unavailable> {
    let write = Write { requester: &Requester::Anonymous, operation: &put("value") };
    let unadmitted = UnadmittedWrite { reply_bytes: 0, memory: &CallMemory::for_member() };
    let submitted = proposer.queue(&write, &Admission, &unadmitted, &None)?;
    let Submitted::Queued(receiver, _) = submitted.expect("the queue has no limit");
    receiver.await.expect("each write gets a result").map(drop)
}

/// Empties the inbox, like a turn of the driver. Returns the number of requests.
fn respond_to_requests(inbox: &Inbox) -> usize {
    let arrived = std::mem::take(&mut inbox.lock().arrived);
    let request_count = arrived.proposals.len() + arrived.reads.len();
    for _ in arrived.proposals {
        let outcome = Outcome { revision: Revision::new(2), result: Ok(Reply::Put { prev: None }) };
        let waiters = &mut inbox.lock().waiters;
        let applied = AppliedWrite { outcome, times: None, growth: None };
        waiters.complete(waiters.first_counter(), Ok(applied));
    }
    for read in arrived.reads {
        read.send(()).expect("the client waits");
    }
    request_count
}

/// As in `Proposer::submit`, a write tries again after each wait.
async fn wait_for_room(queue: &WaitQueue, room: &Mutex<u32>) {
    let mut ticket = queue.enter(1);
    loop {
        ticket.wait().await;
        let mut room = room.lock().expect("a panic ends the process");
        if *room > 0 {
            *room -= 1;
            return;
        }
    }
}
