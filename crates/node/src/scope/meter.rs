//! Applies the decisions of [`Usage`] to the connections, requests and streams of a tenant.
//!
//! METER-1: everybody can connect to the host name of a tenant that has users. So connections that
//!     have not identified a user have a meter for each address, with the same limits. A
//!     stranger can use up neither those of the tenant's clients, nor those of their logins.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quorate_net::{CONNECTION, ConnectionGroup};
use quorate_store::tenant::Limits;
use tokio::time::{Sleep, sleep};

use super::refusals::{Cause, Refusals};
use super::usage::{Counts, Load, Rate, Ticket, Usage};
use crate::error::Unavailable;
use crate::mutex::Mutex;

/// How soon a slowed stream notices a changed limit.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Meters without connections that are kept with their debts, beyond twice those in use.
const MAX_UNUSED_METERS: usize = 16;

/// The usage of some connections, with a clock.
pub(super) struct Meter {
    created: Instant,
    usage: Mutex<Usage>,
    group: Arc<ConnectionGroup>,
    refusals: Arc<Refusals>,
}

impl Meter {
    pub(super) fn new(refusals: Arc<Refusals>) -> Arc<Self> {
        Arc::new(Self {
            created: Instant::now(),
            usage: Mutex::default(),
            group: Arc::default(),
            refusals,
        })
    }

    pub(super) fn with<T>(&self, decide: impl FnOnce(&mut Usage) -> T) -> T {
        let now = self.created.elapsed();
        let mut usage = self.usage.lock();
        usage.advance(now);
        decide(&mut usage)
    }

    /// [`Self::with`], for a decision whose refusal the operator should see.
    pub(super) fn admit<T>(
        &self,
        decide: impl FnOnce(&mut Usage) -> Result<T, Unavailable>,
    ) -> Result<T, Unavailable> {
        self.with(decide).inspect_err(|error| self.count(*error))
    }

    fn count(&self, error: Unavailable) {
        if let Some(cause) = Cause::of_error(error) {
            self.refusals.add(cause, Instant::now());
        }
    }

    /// Adds this task's connection.
    fn connect(self: &Arc<Self>) -> Result<Arc<Self>, Unavailable> {
        self.admit(Usage::connect)?;
        let _ = CONNECTION.try_with(|open| open.join(self.group.clone()));
        Ok(self.clone())
    }
}

/// The meters of the connections that have not identified a user yet (METER-1).
#[derive(Default)]
pub(super) struct AnonymousMeters {
    limits: Limits,
    by_address: BTreeMap<IpAddr, Arc<Meter>>,
    /// The number of meters that the last removal of unused ones has left.
    retained: usize,
    /// Of the meters that were removed.
    total: Counts,
    refusals: Arc<Refusals>,
}

impl AnonymousMeters {
    pub(super) fn new(refusals: Arc<Refusals>) -> Self {
        Self {
            refusals,
            ..Self::default()
        }
    }

    pub(super) fn of(&mut self, address: IpAddr) -> Arc<Meter> {
        if self.by_address.len() > 2 * self.retained + MAX_UNUSED_METERS {
            self.by_address.retain(|_, meter| {
                let is_used = Arc::strong_count(meter) > 1;
                if !is_used {
                    self.total = self.total + meter.with(|usage| usage.load().total);
                }
                is_used
            });
            self.retained = self.by_address.len();
        }
        let new = || Meter::new(self.refusals.clone());
        let meter = self.by_address.entry(address).or_insert_with(new);
        meter.with(|usage| usage.set_limits(self.limits));
        meter.clone()
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        for meter in self.by_address.values() {
            meter.with(|usage| usage.set_limits(limits));
        }
    }

    pub(super) fn load(&self) -> Load {
        let removed = Load {
            total: self.total,
            ..Load::default()
        };
        let meters = self.by_address.values();
        meters.fold(removed, |sum, meter| sum + meter.with(|usage| usage.load()))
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

    /// Admits a request of this task's connection, of which `bytes` have arrived. It begins after
    /// [`OpenRequest::wait`].
    ///
    /// # Errors
    /// [`Unavailable::Exceeded`]; [`Unavailable::TooManyRequests`] if too many are open.
    pub fn begin_request(
        &self,
        is_keep_alive: bool,
        bytes: usize,
    ) -> Result<OpenRequest, Unavailable> {
        let meter = self.meter()?;
        let delay = meter.admit(|usage| usage.begin_request(is_keep_alive))?;
        let open = OpenRequest {
            meter,
            delay,
            is_keep_alive,
            kept_bytes: AtomicU64::new(0),
        };
        open.keep(bytes).map(|()| open)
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
    delay: Option<Duration>,
    is_keep_alive: bool,
    kept_bytes: AtomicU64,
}

impl OpenRequest {
    /// Counts more bytes of the request as memory of the tenant, until the request ends.
    ///
    /// # Errors
    /// [`Unavailable::TooManyRequests`].
    pub fn keep(&self, bytes: usize) -> Result<(), Unavailable> {
        let result = self.meter.usage.lock().keep(bytes as u64);
        result.inspect_err(|error| self.meter.count(*error))?;
        self.kept_bytes.fetch_add(bytes as u64, Relaxed);
        Ok(())
    }

    /// Waits until the tenant's rates allow the request: at most two seconds.
    pub async fn wait(&self) {
        if let Some(delay) = self.delay {
            // Boxed, to keep the future of each call small.
            Box::pin(sleep(delay)).await;
        }
    }

    /// Counts bytes of the request or of its response.
    pub fn charge(&self, bytes: usize) {
        (self.meter).with(|usage| usage.charge(Rate::Bytes, bytes as u64));
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut usage = self.meter.usage.lock();
        usage.end_request(self.is_keep_alive);
        usage.release(*self.kept_bytes.get_mut());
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

#[cfg(test)]
mod tests {
    use quorate_store::tenant::Limit;

    use super::*;

    #[test]
    fn meter_1_strangers_use_up_only_the_limits_of_their_own_address() {
        let (mut meters, mut limits) = (AnonymousMeters::default(), Limits::default());
        limits.set([(Limit::Connections, 1)]);
        meters.set_limits(limits);
        let identified = Meter::new(Arc::default());
        let mut open = |address: u32| {
            let meter = meters.of(IpAddr::from(address.to_be_bytes()));
            Account::open(&meter, &identified)
        };
        let _first = open(0).unwrap();
        for address in 1..=10_000 {
            assert!(open(0).is_err());
            open(address).unwrap().begin_request(false, 0).unwrap();
        }
        assert!(meters.by_address.len() < 2 * MAX_UNUSED_METERS);
        let Load {
            connections, total, ..
        } = meters.load();
        assert_eq!((connections, total.requests), (1, 10_000));
    }
}
