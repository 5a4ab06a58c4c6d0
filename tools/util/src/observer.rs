//! What the operator sees while a rescue or a restore runs.

use quorate_daemon::rescue::{Observer, Progress, Worker};
use quorate_rescue::Step;

use crate::output::note;
use crate::{interrupts, progress};

/// Writes to standard error, and lets the operator cancel with a signal.
pub(crate) struct Terminal;

impl Observer for Terminal {
    fn report(&self, progress: Progress) {
        // The steps that change a cluster get a line each, which also stays in a script's log.
        if let Progress::Step(step) = &progress
            && *step != Step::Planning
        {
            note(step);
        }
        progress::report(progress);
    }

    fn commit(&self, worker: Worker) {
        interrupts::commit(worker);
    }
}
