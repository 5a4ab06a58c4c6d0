//! Linearizable reads that wait for the `Member`. All reads of a turn share one id.

use std::collections::VecDeque;
use std::time::Instant;

use quorate_member::ReadId;
use quorate_planted::test_assert;
use tokio::sync::oneshot;

#[derive(Default)]
pub(super) struct Reads {
    last: ReadId,
    waiting: VecDeque<Batch>,
}

struct Batch {
    id: ReadId,
    deadline: Instant,
    reads: Vec<oneshot::Sender<()>>,
}

impl Reads {
    pub(super) fn add(&mut self, reads: Vec<oneshot::Sender<()>>, deadline: Instant) -> ReadId {
        test_assert!(
            self.waiting.back().is_none_or(|batch| batch.deadline <= deadline),
            "`expire` needs the batches in the order of their deadlines"
        );
        self.last += 1;
        self.waiting.push_back(Batch { id: self.last, deadline, reads });
        self.last
    }

    /// Answers all reads up to `last`.
    pub(super) fn complete(&mut self, last: ReadId) {
        while let Some(batch) = self.waiting.pop_front_if(|batch| batch.id <= last) {
            for read in batch.reads {
                // The client may be gone.
                let _ = read.send(());
            }
        }
    }

    /// Drops the reads that timed out, which makes their tasks fail.
    pub(super) fn expire(&mut self, now: Instant) {
        // All reads have the same timeout, so the queue is sorted by deadline.
        while self.waiting.pop_front_if(|batch| batch.deadline <= now).is_some() {}
    }
}
