//! Many light clients, like the API servers of small clusters: each has one connection with a few
//! watches, and updates the keys that it watches at a low, constant rate.

use std::io;
use std::time::{Duration, Instant};

use fastrand::Rng;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::connection::Connection;
use crate::event::Event;
use crate::generator::{BUFFER_BYTES, Report, SILENCE_MS, TIMER};
use crate::template::Template;
use crate::watch;

/// The clients. Each has its own keys, with one watch for each.
pub struct Crowd {
    epoll: Epoll,
    origin: Instant,
    rng: Rng,
    connections: Vec<Connection>,
    keys_each: u32,
    buffer: Vec<u8>,
}

impl Crowd {
    /// Connects a client to each port and host, and creates the watches of its keys.
    ///
    /// # Errors
    /// If a server cannot be reached, or refuses a watch.
    pub fn connect(
        targets: &[(u16, String)],
        keys_each: u32,
        watch: &Template,
    ) -> io::Result<Self> {
        let mut this = Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            origin: Instant::now(),
            rng: Rng::new(),
            connections: Vec::new(),
            keys_each,
            buffer: vec![0; BUFFER_BYTES],
        };
        let mut report = Report::default();
        for (client, (port, host)) in (0..).zip(targets) {
            let mut connection = Connection::open(*port, 0, &watch.clone().with_host(host))?;
            for key in client * keys_each..(client + 1) * keys_each {
                let write = |out: &mut _| watch.write(key, 0, &mut this.rng, out);
                connection.request(usize::MAX, watch, true, write);
            }
            connection.flush()?;
            let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;
            (this.epoll).add(&connection, EpollEvent::new(flags, client.into()))?;
            this.connections.push(connection);
            while report.created < u64::from((client + 1) * keys_each) {
                this.turn(&mut report)?;
            }
        }
        Ok(this)
    }

    /// Each client sends `per_second` updates, whether or not earlier ones were answered. Then
    /// waits for the responses, and for one event of each update.
    ///
    /// # Errors
    /// If a server closes a connection, ends a watch, or does not respond for a long time.
    pub fn run(
        &mut self,
        update: &Template,
        per_second: u32,
        time: Duration,
    ) -> io::Result<Report> {
        let clients = self.connections.len() as u32;
        let interval = Duration::from_secs(1) / (clients * per_second);
        let count = (time.as_nanos() / interval.as_nanos()) as u32;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK)?;
        let (mut report, start) = (Report::default(), self.origin.elapsed());
        let expiration = Expiration::Interval(interval.into());
        timer.set(expiration, TimerSetTimeFlags::empty())?;
        (self.epoll).add(&timer, EpollEvent::new(EpollFlags::EPOLLIN, TIMER))?;
        for number in 0..count {
            let due = start + interval * number;
            while self.origin.elapsed() < due {
                self.turn(&mut report)?;
                // Reading the timer rearms it.
                let _ = timer.wait();
            }
            let (client, due) = (number % clients, due.as_nanos() as u64);
            let key = client * self.keys_each + self.rng.u32(..self.keys_each);
            let connection = &mut self.connections[client as usize];
            let write = |out: &mut _| update.write(key, due, &mut self.rng, out);
            connection.request(connection.due.len(), update, false, write);
            connection.due.push(due);
            connection.flush()?;
        }
        drop(timer);
        while report.done + report.failed < count.into() || report.events < report.done {
            self.turn(&mut report)?;
        }
        report.elapsed = self.origin.elapsed() - start;
        Ok(report)
    }

    fn turn(&mut self, report: &mut Report) -> io::Result<()> {
        let mut ready = [EpollEvent::empty(); 128];
        let count = match self.epoll.wait(&mut ready, SILENCE_MS) {
            Ok(0) => return Err(io::Error::other("the server does not respond")),
            Err(nix::errno::Errno::EINTR) => 0,
            count => count?,
        };
        let tokens = ready[..count].iter().map(EpollEvent::data);
        for token in tokens.filter(|token| *token != TIMER) {
            let (connection, mut events) = (&mut self.connections[token as usize], Vec::new());
            connection.receive(&mut self.buffer, &mut events)?;
            connection.flush()?;
            let now = self.origin.elapsed().as_nanos() as u64;
            for event in events {
                match event {
                    Event::Done { slot, result } => match connection.due.get(slot) {
                        Some(due) => report.add_response(result, now - due),
                        None => return Err(io::Error::other(format!("a watch ended: {result:?}"))),
                    },
                    Event::Message(message) => report.add_events(watch::read(&message), now)?,
                }
            }
        }
        Ok(())
    }
}
