//! Applies the decisions of [`Usage`] to the connections, requests and streams of a tenant.
//!
//! METER-1: everybody can connect to the host name of a tenant that has users. So connections that
//!     have not identified a user have a second meter with the same limits, and cannot use up
//!     those of the tenant's clients.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quorate_net::{CONNECTION, ConnectionGroup};
use tokio::time::{Sleep, sleep};

use super::usage::{Rate, Ticket, Usage};
use crate::error::Unavailable;
use crate::mutex::Mutex;

/// How soon a slowed stream notices a changed limit.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The usage of some connections, with a clock.
pub(super) struct Meter {
    created: Instant,
    usage: Mutex<Usage>,
    group: Arc<ConnectionGroup>,
}

impl Meter {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            created: Instant::now(),
            usage: Mutex::default(),
            group: Arc::default(),
        })
    }

    pub(super) fn with<T>(&self, decide: impl FnOnce(&mut Usage) -> T) -> T {
        let now = self.created.elapsed();
        let mut usage = self.usage.lock();
        usage.advance(now);
        decide(&mut usage)
    }

    /// Adds this task's connection.
    fn connect(self: &Arc<Self>) -> Result<Arc<Self>, Unavailable> {
        self.with(Usage::connect)?;
        let _ = CONNECTION.try_with(|open| open.join(self.group.clone()));
        Ok(self.clone())
    }
}

/// One connection of a tenant. It counts until this is dropped.
pub struct Account {
    meter: Mutex<Arc<Meter>>,
    /// The meter once it has identified a user (METER-1).
    identified: Arc<Meter>,
}

impl Account {
    pub(super) fn open(meter: &Arc<Meter>, identified: &Arc<Meter>) -> Result<Self, Unavailable> {
        Ok(Self {
            meter: Mutex::new(meter.connect()?),
            identified: identified.clone(),
        })
    }

    /// Admits a request of this task's connection.
    ///
    /// # Errors
    /// [`Unavailable::Exceeded`]; [`Unavailable::TooManyRequests`] if too many are open.
    pub fn begin_request(&self, is_keep_alive: bool) -> Result<OpenRequest, Unavailable> {
        let meter = self.meter()?;
        meter.with(|usage| usage.begin_request(is_keep_alive))?;
        Ok(OpenRequest {
            meter,
            is_keep_alive,
        })
    }

    /// Fails if the connection has identified a user, but the tenant has too many of those.
    fn meter(&self) -> Result<Arc<Meter>, Unavailable> {
        let mut meter = self.meter.lock();
        let has_user = || CONNECTION.try_with(|open| open.user().is_some());
        if !Arc::ptr_eq(&meter, &self.identified) && has_user().unwrap_or(false) {
            std::mem::replace(&mut *meter, self.identified.connect()?).with(Usage::disconnect);
        }
        Ok(meter.clone())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.meter.lock().with(Usage::disconnect);
    }
}

/// A request that was admitted. It counts as open until this is dropped.
pub struct OpenRequest {
    meter: Arc<Meter>,
    is_keep_alive: bool,
}

impl OpenRequest {
    /// Counts bytes of the request or of its response.
    pub fn charge(&self, bytes: usize) {
        (self.meter).with(|usage| usage.charge(Rate::Bytes, bytes as u64));
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.meter.usage.lock().end_request(self.is_keep_alive);
    }
}

/// Slows a stream to a rate that it shares with the tenant's other streams.
pub struct RateLimiter {
    account: Arc<Account>,
    rate: Rate,
    waiting: Option<(Arc<Meter>, Ticket, Pin<Box<Sleep>>)>,
}

impl RateLimiter {
    /// For a stream on the connection of `account`.
    pub fn new(account: Arc<Account>, rate: Rate) -> Self {
        Self {
            account,
            rate,
            waiting: None,
        }
    }

    /// Counts what the stream has just transferred.
    pub fn charge(&mut self, amount: usize) {
        let meter = self.account.meter();
        let meter = meter.unwrap_or_else(|_| self.account.meter.lock().clone());
        let (ticket, delay) = meter.with(|usage| {
            let ticket = usage.charge(self.rate, amount as u64);
            (ticket, usage.delay(ticket))
        });
        self.waiting = delay.map(|delay| (meter, ticket, timer(delay)));
    }

    /// Ready when the stream may continue.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Some((meter, ticket, sleeping)) = &mut self.waiting {
            ready!(sleeping.as_mut().poll(context));
            match meter.with(|usage| usage.delay(*ticket)) {
                Some(delay) => *sleeping = timer(delay),
                None => self.waiting = None,
            }
        }
        Poll::Ready(())
    }
}

fn timer(delay: Duration) -> Pin<Box<Sleep>> {
    Box::pin(sleep(delay.min(RECHECK_INTERVAL)))
}
