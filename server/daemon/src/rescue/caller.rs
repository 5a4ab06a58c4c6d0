//! The command for which a rescue runs, in this process or at the other end of a connection.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_backup::{Download, Repository};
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
}

/// What a rescue needs from its command. An error means that the command is gone.
pub(super) trait Caller {
    /// Passes a [`quorate_rescue::Request`] to the sources in `--from`.
    fn read(&self, request: Bytes) -> io::Result<Bytes>;

    fn report(&self, progress: Progress) -> io::Result<()>;
}

/// A command in this process.
pub(super) struct LocalCaller {
    pub(super) given: Given<ScratchDisk>,
    /// `None` for `--force-new-cluster`, which has no command.
    pub(super) observer: Option<&'static dyn Observer>,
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
}

impl Caller for Connection {
    fn read(&self, request: Bytes) -> io::Result<Bytes> {
        self.send(&Message::Read(request))?;
        self.receive()
    }

    fn report(&self, progress: Progress) -> io::Result<()> {
        self.send(&Message::Progress(progress))
    }
}

/// Reports the steps of one rescue, and what it reads.
pub(super) struct Reporter {
    caller: Rc<dyn Caller>,
    /// The bytes that the current step has read from servers and from `--from`.
    bytes: Cell<u64>,
    last_source: RefCell<String>,
    last_report: Cell<Instant>,
}

impl Reporter {
    pub(super) fn new(caller: Rc<dyn Caller>) -> Rc<Self> {
        let last_report = Cell::new(Instant::now());
        Rc::new(Self { caller, bytes: Cell::new(0), last_source: RefCell::default(), last_report })
    }

    pub(super) fn begin(&self, step: Step) {
        self.bytes.set(0);
        self.last_source.take();
        // The rescue does not depend on this report.
        let _ = self.caller.report(Progress::Step(step));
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
            reporter.report(&source, progress);
            let response = transport(request)?;
            reporter.bytes.update(|bytes| bytes + response.len() as u64);
            Ok(response)
        })
    }

    pub(super) fn observe_backup(self: &Rc<Self>, repository: Repository) -> Repository {
        let reporter = self.clone();
        repository.observed(move |download: Download| {
            // The end of a download must not be skipped.
            let is_running = download.bytes < download.total_bytes;
            reporter.report(if is_running { download.action() } else { "backup" }, download.into());
            Ok(())
        })
    }

    fn report(&self, source: &str, progress: Progress) {
        let is_same = *self.last_source.borrow() == source;
        if is_same && self.last_report.get().elapsed() < REPORT_INTERVAL {
            return;
        }
        self.last_source.replace(source.to_owned());
        self.last_report.set(Instant::now());
        let _ = self.caller.report(progress);
    }
}
