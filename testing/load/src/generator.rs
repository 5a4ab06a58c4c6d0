//! The event loop for all connections.

use std::io;
use std::time::{Duration, Instant};

use fastrand::Rng;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::connection::Connection;
use crate::cpu;
use crate::event::{Event, ResponseError};
use crate::histogram::Histogram;
use crate::template::Template;
use crate::watch::{self, WatchSummary};
use crate::work::{Pace, Schedule, Work};

/// Maximum time without any response while requests are pending.
const SILENCE_MS: u16 = 20_000;
/// Distinguishes the epoll tokens of watchers from those of request connections.
const WATCHER: u64 = 1 << 32;
const TIMER: u64 = u64::MAX;
const BUFFER_BYTES: usize = 256 << 10;

/// Distribution of the clients over connections. Each client has one pending request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Spread {
    /// Number of TCP connections.
    pub connections: usize,
    /// Clients per connection; more than one requires HTTP/2.
    pub clients: usize,
}

impl Spread {
    /// Clients with a connection each.
    pub const fn single_clients(connections: usize) -> Self {
        Self { connections, clients: 1 }
    }
}

/// A load generator with its connections to one server.
pub struct Generator {
    port: u16,
    spread: Spread,
    epoll: Epoll,
    origin: Instant,
    rng: Rng,
    connections: Vec<Connection>,
    /// Idle clients: connection and slot.
    idle: Vec<(usize, usize)>,
    watchers: Vec<Connection>,
    buffer: Vec<u8>,
    events: Vec<Event>,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Successful requests.
    pub done: u64,
    /// Failed requests.
    pub failed: u64,
    /// The first error message.
    pub failure: Option<String>,
    /// Time from the start to the last response.
    pub elapsed: Duration,
    /// Latencies of successful requests.
    pub latencies: Histogram,
    /// Events received by watchers.
    pub events: u64,
    /// Latencies from a put's due time to its watch event.
    pub event_latencies: Histogram,
    /// CPU time of the load generator.
    pub generator_cpu: Duration,
    created: u64,
}

impl Report {
    /// Successful requests per second.
    pub fn per_second(&self) -> f64 {
        self.done as f64 / self.elapsed.as_secs_f64()
    }

    fn add_response(&mut self, result: Result<(), ResponseError>, latency: u64) {
        match result {
            Ok(()) => {
                self.done += 1;
                self.latencies.record(latency);
            }
            Err(error) => {
                self.failed += 1;
                self.failure.get_or_insert_with(|| error.to_string());
            }
        }
    }

    fn add_events(&mut self, response: Option<WatchSummary>, now: u64) -> io::Result<()> {
        let response = response.filter(|response| !response.is_canceled);
        let response = response.ok_or_else(|| io::Error::other("a watch was canceled"))?;
        self.created += u64::from(response.is_created);
        self.events += response.events;
        if let Some(due) = response.due {
            self.event_latencies.record(now.saturating_sub(due));
        }
        Ok(())
    }

    /// The same report with watch events in place of requests.
    pub fn of_events(&self) -> Self {
        let (done, latencies) = (self.events, self.event_latencies.clone());
        Self { done, latencies, ..self.clone() }
    }
}

impl Generator {
    /// Connects all clients with the template's protocol.
    ///
    /// # Errors
    /// If the server cannot be reached.
    pub fn connect(port: u16, spread: Spread, template: &Template) -> io::Result<Self> {
        let mut this = Self {
            port,
            spread,
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            origin: Instant::now(),
            rng: Rng::new(),
            connections: Vec::new(),
            idle: Vec::new(),
            watchers: Vec::new(),
            buffer: vec![0; BUFFER_BYTES],
            events: Vec::new(),
        };
        for at in 0..spread.connections {
            let connection = Connection::open(port, spread.clients, template)?;
            this.register(&connection, at as u64)?;
            this.connections.push(connection);
            this.idle.extend((0..spread.clients).map(|slot| (at, slot)));
        }
        Ok(this)
    }

    /// Creates `count` watchers, each on its own connection, and waits until all are active.
    ///
    /// # Errors
    /// If a watcher is refused or the server does not respond.
    pub fn watch(&mut self, count: usize, template: &Template) -> io::Result<()> {
        for at in 0..count {
            let mut watcher = Connection::open(self.port, 1, template)?;
            let rng = &mut self.rng;
            watcher.request(0, template, true, |out| template.write(0, 0, rng, out));
            watcher.flush()?;
            self.register(&watcher, WATCHER | at as u64)?;
            self.watchers.push(watcher);
        }
        let mut report = Report::default();
        while report.created < count as u64 {
            self.turn(None, &mut report)?;
        }
        Ok(())
    }

    /// Sends all requests of a run, and waits for their responses and watch events.
    ///
    /// # Errors
    /// If the server closes a connection or does not respond for a long time. Failed requests are
    /// only counted.
    pub fn run(&mut self, work: &Work) -> io::Result<Report> {
        let mut report = Report::default();
        let (cpu, start) = (cpu::of_this_thread()?, self.now());
        let mut schedule = Schedule::new(work, start);
        let mut timer = self.timer(work.pace)?;
        loop {
            self.issue(work, &mut schedule)?;
            let is_idle = self.idle.len() == self.spread.connections * self.spread.clients;
            let has_all_events = report.events >= report.done * self.watchers.len() as u64;
            if is_idle && has_all_events && schedule.is_over(self.now()) {
                break;
            }
            self.turn(Some((work, &mut schedule)), &mut report)?;
            // Reading the timer rearms it. Drop it at the end, because its wake-ups would hide an
            // unresponsive server.
            match &timer {
                Some(_) if schedule.is_over(self.now()) => timer = None,
                Some(timer) => drop(timer.wait()),
                None => {}
            }
        }
        report.elapsed = Duration::from_nanos(self.now() - start);
        report.generator_cpu = cpu::of_this_thread()? - cpu;
        assert_eq!(report.done + report.failed, schedule.issued(), "LOAD-1");
        Ok(report)
    }

    /// Edge-triggered: reads until the socket is empty, and is notified when it can be written
    /// again.
    fn register(&self, connection: &Connection, token: u64) -> io::Result<()> {
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;
        Ok(self.epoll.add(connection, EpollEvent::new(flags, token))?)
    }

    /// Wakes the loop when a request is due. Closed-loop clients do not need it: responses wake
    /// them.
    fn timer(&self, pace: Pace) -> io::Result<Option<TimerFd>> {
        let Pace::Open(per_second) = pace else {
            return Ok(None);
        };
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK)?;
        let interval = TimeSpec::from(Duration::from_secs(1) / per_second);
        timer.set(Expiration::Interval(interval), TimerSetTimeFlags::empty())?;
        let flags = EpollFlags::EPOLLIN;
        self.epoll.add(&timer, EpollEvent::new(flags, TIMER))?;
        Ok(Some(timer))
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).expect("584 years")
    }

    /// Sends the requests that are due, as long as there are idle clients.
    fn issue(&mut self, work: &Work, schedule: &mut Schedule) -> io::Result<()> {
        while let Some(&(at, slot)) = self.idle.last() {
            if self.connections[at].is_exhausted() {
                // It is replaced after its pending requests are answered.
                break;
            }
            let Some(due) = schedule.take(self.now()) else {
                break;
            };
            self.idle.pop();
            self.request(work, schedule, (at, slot), due);
            self.connections[at].flush()?;
        }
        Ok(())
    }

    fn request(&mut self, work: &Work, schedule: &Schedule, (at, slot): (usize, usize), due: u64) {
        let rng = &mut self.rng;
        let template = work.choose(rng);
        let key = work.keys.choose(schedule.issued() - 1, rng);
        let connection = &mut self.connections[at];
        connection.due[slot] = due;
        connection.request(slot, template, false, |out| template.write(key, due, rng, out));
    }

    fn turn(
        &mut self,
        mut work: Option<(&Work, &mut Schedule)>,
        report: &mut Report,
    ) -> io::Result<()> {
        let mut ready = [EpollEvent::empty(); 128];
        let count = match self.epoll.wait(&mut ready, EpollTimeout::from(SILENCE_MS)) {
            Ok(0) => {
                let error = "the server does not respond";
                return Err(io::Error::new(io::ErrorKind::TimedOut, error));
            }
            Ok(count) => count,
            Err(nix::errno::Errno::EINTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for token in ready[..count].iter().map(EpollEvent::data) {
            let at = (token & (WATCHER - 1)) as usize;
            if token == TIMER {
                continue;
            } else if token & WATCHER != 0 {
                self.read_events(at, report)?;
            } else if let Some((work, schedule)) = &mut work {
                self.read_responses(at, work, schedule, report)?;
            }
        }
        Ok(())
    }

    /// Reads a connection's responses and sends its next requests.
    fn read_responses(
        &mut self,
        at: usize,
        work: &Work,
        schedule: &mut Schedule,
        report: &mut Report,
    ) -> io::Result<()> {
        let mut events = std::mem::take(&mut self.events);
        self.connections[at].receive(&mut self.buffer, &mut events)?;
        let now = self.now();
        for event in events.drain(..) {
            let Event::Done { slot, result } = event else {
                continue;
            };
            report.add_response(result, now - self.connections[at].due[slot]);
            let is_exhausted = self.connections[at].is_exhausted();
            match if is_exhausted { None } else { schedule.take(now) } {
                Some(due) => self.request(work, schedule, (at, slot), due),
                None => self.idle.push((at, slot)),
            }
        }
        self.events = events;
        if self.connections[at].is_exhausted() && self.connections[at].is_quiet() {
            self.renew(at, work)?;
        }
        self.connections[at].flush()
    }

    /// Replaces a connection that has used all its stream ids.
    fn renew(&mut self, at: usize, work: &Work) -> io::Result<()> {
        let (_, template) = &work.templates[0];
        let connection = Connection::open(self.port, self.spread.clients, template)?;
        self.register(&connection, at as u64)?;
        self.connections[at] = connection;
        Ok(())
    }

    fn read_events(&mut self, at: usize, report: &mut Report) -> io::Result<()> {
        let mut events = std::mem::take(&mut self.events);
        self.watchers[at].receive(&mut self.buffer, &mut events)?;
        self.watchers[at].flush()?;
        let now = self.now();
        for event in events.drain(..) {
            let message = match event {
                Event::Message { message, .. } => message,
                Event::Done { result, .. } => {
                    return Err(io::Error::other(format!("a watch ended: {result:?}")));
                }
            };
            report.add_events(watch::read(&message), now)?;
        }
        self.events = events;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use quorate_http2::PREFACE;
    use quorate_http2::frame::{self, DATA, END_HEADERS, END_STREAM, HEADERS};

    use super::{Generator, Spread};
    use crate::http2::read_frame;
    use crate::template::Template;
    use crate::work::{Keys, Pace, Until, Work};

    /// Answers each call with an empty message and status 0.
    fn serve(mut socket: TcpStream) {
        let (mut bytes, mut buffer, mut greeted) = (Vec::new(), [0; 4096], false);
        while let Ok(count @ 1..) = socket.read(&mut buffer) {
            bytes.extend(&buffer[..count]);
            if !greeted && bytes.len() >= PREFACE.len() {
                assert_eq!(bytes.drain(..PREFACE.len()).as_slice(), PREFACE);
                greeted = true;
            }
            let mut out = Vec::new();
            while let Some((head, _, rest)) = read_frame(&bytes).filter(|_| greeted) {
                if head.kind == DATA && head.has(END_STREAM) {
                    frame::put(&mut out, HEADERS, END_HEADERS, head.stream, &[0x88]);
                    frame::put(&mut out, DATA, 0, head.stream, &[0; 5]);
                    let status = b"\0\x0bgrpc-status\x010";
                    let flags = END_HEADERS | END_STREAM;
                    frame::put(&mut out, HEADERS, flags, head.stream, status);
                }
                bytes = rest.to_vec();
            }
            // The client may have closed the connection.
            drop(socket.write_all(&out));
        }
    }

    #[test]
    fn an_exhausted_connection_is_replaced() {
        static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                CONNECTIONS.fetch_add(1, Ordering::Relaxed);
                std::thread::spawn(|| serve(socket));
            }
        });
        let template = Template::grpc("/S/M", &[], 0);
        let spread = Spread { connections: 2, clients: 3 };
        let mut generator = Generator::connect(port, spread, &template).expect("it listens");
        let work = Work {
            templates: vec![(1, template)],
            keys: Keys::Any(1),
            pace: Pace::Closed,
            until: Until::Count(1000),
        };
        let report = generator.run(&work).expect("answers");
        let counts = (report.done, report.failed);
        assert_eq!(counts, (1000, 0), "{:?}", report.failure);
        // In tests, a connection has ids for 21 calls.
        assert!(CONNECTIONS.load(Ordering::Relaxed) >= 1000 / 21);
    }
}
