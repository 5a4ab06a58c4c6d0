//! The command for which a rescue runs, in this process or at the other end of a connection.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_backup::{BackupError, Download, Repository};
use quorate_backup_io::ScratchDisk;
use quorate_rescue::{Given, Step, Transport, respond};

use super::messages::{Message, Progress};
use crate::command_socket::Connection;

/// The shortest time between two reports on the same source.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The part of a command that faces the operator.
pub trait Observer: Sync {
    /// Shows the progress of a rescue.
    fn report(&self, progress: Progress);

    /// Returns only if the command was not cancelled. From then on, it cannot be.
    fn commit(&self, worker: Worker);
}

/// Who carries out a rescue, which decides whether it needs its command until the end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Worker {
    /// A running server, which finishes even if the command exits.
    Server,
    /// A running server, which reads `--from` through the command.
    ServerWithSources,
    /// The command itself.
    Command,
}

/// What a rescue needs from its command. An error means that the command is gone.
pub(super) trait Caller {
    /// Passes a [`quorate_rescue::Request`] to the sources in `--from`.
    fn read(&self, request: Bytes) -> io::Result<Bytes>;

    fn report(&self, progress: Progress) -> io::Result<()>;

    /// Succeeds if the command has given up its right to cancel.
    fn commit(&self) -> io::Result<()>;
}

/// A command in this process.
pub(super) struct LocalCaller {
    pub(super) given: Given<ScratchDisk>,
    /// `None` for `--force-new-cluster`, which has no command.
    pub(super) observer: Option<&'static dyn Observer>,
}

impl LocalCaller {
    /// Answers a running server's [`Message::Commit`].
    pub(super) fn commit_for_server(&self) {
        let has_sources = !self.given.0.is_empty();
        self.commit_for(if has_sources { Worker::ServerWithSources } else { Worker::Server });
    }

    fn commit_for(&self, worker: Worker) {
        if let Some(observer) = self.observer {
            observer.commit(worker);
        }
    }
}

impl Caller for LocalCaller {
    fn read(&self, request: Bytes) -> io::Result<Bytes> {
        Ok(respond(&self.given, request, true).into())
    }

    fn report(&self, progress: Progress) -> io::Result<()> {
        if let Some(observer) = self.observer {
            observer.report(progress);
        }
        Ok(())
    }

    fn commit(&self) -> io::Result<()> {
        self.commit_for(Worker::Command);
        Ok(())
    }
}

impl Caller for Connection {
    fn read(&self, request: Bytes) -> io::Result<Bytes> {
        self.send(&Message::Read(request))?;
        self.receive()
    }

    fn report(&self, progress: Progress) -> io::Result<()> {
        self.send(&Message::Progress(progress))
    }

    fn commit(&self) -> io::Result<()> {
        self.send(&Message::Commit)?;
        // A cancelled command exits instead of replying.
        let is_confirmed: bool = self.receive()?;
        if is_confirmed { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

/// Reports the steps of one rescue, and what it reads. Until the commit, a read fails once the
/// command is gone, so that the server is soon free for the next command.
pub(super) struct Reporter {
    caller: Rc<dyn Caller>,
    is_committed: Cell<bool>,
    is_gone: Cell<bool>,
    /// The bytes that the current step has read from servers and from `--from`.
    bytes: Cell<u64>,
    last_source: RefCell<String>,
    last_report: Cell<Instant>,
}

impl Reporter {
    pub(super) fn new(caller: Rc<dyn Caller>) -> Rc<Self> {
        Rc::new(Self {
            caller,
            is_committed: Cell::new(false),
            is_gone: Cell::new(false),
            bytes: Cell::new(0),
            last_source: RefCell::default(),
            last_report: Cell::new(Instant::now()),
        })
    }

    pub(super) fn commit(&self) -> Result<(), Interrupted> {
        self.caller.commit().map_err(|_| Interrupted)?;
        self.is_committed.set(true);
        Ok(())
    }

    pub(super) fn begin(&self, step: Step) {
        self.bytes.set(0);
        self.last_source.take();
        self.is_gone.set(self.caller.report(Progress::Step(step)).is_err());
    }

    /// Reaches the sources in `--from`.
    pub(super) fn sources(self: &Rc<Self>) -> Transport {
        let caller = self.caller.clone();
        let transport = Rc::new(move |request: Vec<u8>| {
            let response = caller.read(request.into());
            response.map_err(|error| format!("the command does not respond: {error}"))
        });
        self.observe("--from", transport)
    }

    /// Reports before each request, so that the operator sees which source is slow.
    pub(super) fn observe(self: &Rc<Self>, source: &str, transport: Transport) -> Transport {
        let reporter = self.clone();
        let source = source.to_owned();
        Rc::new(move |request| {
            let progress = Progress::Read { source: source.clone(), bytes: reporter.bytes.get() };
            reporter.report(&source, progress).map_err(|error| error.to_string())?;
            let response = transport(request)?;
            reporter.bytes.update(|bytes| bytes + response.len() as u64);
            Ok(response)
        })
    }

    pub(super) fn observe_backup(self: &Rc<Self>, repository: Repository) -> Repository {
        let reporter = self.clone();
        repository.observed(move |download: Download| {
            if download.bytes >= download.total_bytes && download.total_bytes > 0 {
                // The end of a download removes its bar, so the rate limit must not skip it.
                reporter.last_source.take();
            }
            let reported = reporter.report(download.action(), download.into());
            reported.map_err(|error| BackupError::Store(error.to_string()))
        })
    }

    fn report(&self, source: &str, progress: Progress) -> Result<(), Interrupted> {
        let is_new = *self.last_source.borrow() != source;
        if is_new || self.last_report.get().elapsed() >= REPORT_INTERVAL {
            self.last_source.replace(source.to_owned());
            self.last_report.set(Instant::now());
            self.is_gone.set(self.caller.report(progress).is_err());
        }
        self.check()
    }

    /// Fails if the command has gone before the commit.
    pub(super) fn check(&self) -> Result<(), Interrupted> {
        if self.is_gone.get() && !self.is_committed.get() {
            return Err(Interrupted);
        }
        Ok(())
    }
}

/// The command has exited, or has not replied, before the commit.
#[derive(Debug, thiserror::Error)]
#[error("the command was interrupted, so nothing was changed")]
pub(super) struct Interrupted;
