//! Shows the current step of a long command on standard error.
//!
//! A thread redraws it, so that the operator also sees time pass in a step that reports nothing.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_client::cli::progress::{Progress as Line, duration};
use quorate_daemon::rescue::Progress;
use quorate_etcd_files::bolt::Database;
use quorate_proto::size::size;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// There is one standard error, and any thread may print to it.
static STATUS_LINE: Mutex<Option<StatusLine>> = Mutex::new(None);

struct StatusLine {
    line: Line,
    step: String,
    began: Instant,
    /// The last report within the step.
    detail: Option<Progress>,
}

impl StatusLine {
    fn new(step: String) -> Self {
        Self { line: Line::new(""), step, began: Instant::now(), detail: None }
    }

    fn update(&mut self, progress: Progress) {
        match progress {
            Progress::Step(step) => *self = Self::new(step.to_string()),
            Progress::Read { .. } | Progress::Transfer { .. } => {
                // The estimate of the time left must begin with the transfer.
                if progress.is_in_transfer()
                    && !self.detail.as_ref().is_some_and(Progress::is_in_transfer)
                {
                    self.line = Line::new("");
                }
                self.detail = Some(progress);
            }
        }
    }

    fn draw(&mut self) {
        let Self { line, step, began, detail } = self;
        let elapsed = duration(began.elapsed().as_secs());
        match &*detail {
            Some(Progress::Transfer { action, bytes, total_bytes }) if bytes < total_bytes => {
                line.transfer(action, *bytes, *total_bytes);
            }
            Some(Progress::Read { source, bytes }) => {
                line.report(|| {
                    format!("{step} ({elapsed}): reading {source}, {} so far", size(*bytes))
                });
            }
            Some(Progress::Transfer { .. } | Progress::Step(_)) | None => {
                line.report(|| format!("{step} ({elapsed})"));
            }
        }
    }
}

fn status_line() -> MutexGuard<'static, Option<StatusLine>> {
    STATUS_LINE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Shows `step`, and whatever `work` passes to [`report`], until `work` returns.
pub(crate) fn during<T>(step: &str, work: impl FnOnce() -> T) -> T {
    *status_line() = Some(StatusLine::new(step.to_owned()));
    let result = with_ticks(|| status_line().iter_mut().for_each(StatusLine::draw), work);
    end();
    result
}

/// Erases the line for good.
pub(crate) fn end() {
    *status_line() = None;
}

/// Does nothing outside of [`during`].
pub(crate) fn report(progress: Progress) {
    if let Some(status_line) = &mut *status_line() {
        status_line.update(progress);
    }
}

/// Reports how much of a snapshot has been read.
pub(crate) fn report_snapshot(database: &Database) {
    let action = "reading the snapshot".to_owned();
    let bytes = database.bytes_read();
    report(Progress::Transfer { action, bytes, total_bytes: database.bytes() });
}

/// Erases the line while `print` writes to standard error.
pub(crate) fn suspend(print: impl FnOnce()) {
    let mut status_line = status_line();
    status_line.iter_mut().for_each(|status_line| status_line.line.clear());
    print();
}

/// Calls `tick` periodically on another thread, until `work` returns.
pub(crate) fn with_ticks<T>(tick: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(REDRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}
