//! Looks up host names with the system's resolver, which may be slow or hang.
//!
//! If the first name server is silent, each lookup takes 5 s, which is longer than most timeouts
//! for connecting. A lookup cannot be cancelled either. So it runs on a thread of its own, not in a
//! runtime's blocking pool, and its result is stored even if the caller has given up.
//!
//! DNS-1: each name has at most one lookup in flight, and the number of names is bounded.
//! DNS-2: while a lookup is slow, callers get the previous addresses of the name. They wait only if
//!     there are none.
//! DNS-3: previous addresses expire once lookups have failed or hung for [`MAX_OUTAGE`], so that a
//!     deleted name no longer authorizes a peer's certificate.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use quorate_planted::test_assert;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Url;

/// Time after which callers no longer wait for a lookup.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a lookup counts as slow.
const SLOW: Duration = Duration::from_millis(500);
/// How long addresses are used without a new lookup, so that [`prefetch`] costs no second one.
const MAX_AGE: Duration = Duration::from_millis(500);
/// How long previous addresses are used while no lookup succeeds.
const MAX_OUTAGE: Duration = Duration::from_secs(5 * 60);
/// Maximum number of stored names, and therefore of threads.
const MAX_NAMES: usize = 256;

static RESOLVER: Resolver = Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()));

/// Returns the addresses of a host name or an IP address.
///
/// # Errors
/// Those of the system's resolver, or after [`TIMEOUT`].
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let mut addresses = RESOLVER.lookup(host).await?;
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// Looks up the host of a URL. Call this before the timeout for connecting begins, so that a slow
/// lookup does not count towards that timeout.
///
/// # Errors
/// As [`lookup`].
pub async fn prefetch(url: &Url) -> io::Result<()> {
    if !url.scheme.is_unix() {
        lookup(url.server_name(), url.port).await?;
    }
    Ok(())
}

/// Their port is 0. An `IpAddr` would lose the zone of an IPv6 address.
type Addresses = Vec<SocketAddr>;

struct Resolver {
    /// Blocks until it has looked up a name.
    query: fn(&str) -> io::Result<Addresses>,
    names: Mutex<BTreeMap<String, Entry>>,
}

#[derive(Default)]
struct Entry {
    /// The result of the last successful lookup, and when it arrived.
    addresses: Option<(Addresses, Instant)>,
    /// When `addresses` expire, unless a lookup succeeds. The first lookup after them sets it.
    expires: Option<Instant>,
    in_flight: Option<Lookup>,
    /// Whether a slow lookup was logged, and no fast one has followed.
    is_slow: bool,
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    result: watch::Receiver<Option<Result<Addresses, Arc<io::Error>>>>,
}

impl Resolver {
    const fn new(query: fn(&str) -> io::Result<Addresses>) -> Self {
        Self { query, names: Mutex::new(BTreeMap::new()) }
    }

    async fn lookup(&'static self, host: &str) -> io::Result<Addresses> {
        let previous = (self.names().get(host)).and_then(Entry::unexpired_addresses);
        if let Some((addresses, arrived)) = &previous
            && arrived.elapsed() < MAX_AGE
        {
            return Ok(addresses.clone());
        }
        let mut lookup = self.join_or_start(host)?;
        // Prefer a fresh result if it comes quickly: a restarted peer may have a new address.
        if let Some(result) = lookup.wait(SLOW).await {
            return result;
        }
        self.log_slow(host);
        if let Some((addresses, _)) = previous {
            return Ok(addresses);
        }
        lookup.wait(TIMEOUT).await.unwrap_or_else(|| {
            let text = format!("the DNS lookup took more than {} s", TIMEOUT.as_secs());
            Err(io::Error::new(io::ErrorKind::TimedOut, text))
        })
    }

    fn join_or_start(&'static self, host: &str) -> io::Result<Lookup> {
        let mut names = self.names();
        if names.len() >= MAX_NAMES && !names.contains_key(host) {
            // Keep the entries of running lookups, or their names could get a second thread
            // (DNS-1).
            names.retain(|_, entry| entry.in_flight.is_some());
            if names.len() >= MAX_NAMES {
                return Err(io::Error::other("too many DNS lookups are in flight"));
            }
        }
        test_assert!(
            names.len() < MAX_NAMES || names.contains_key(host),
            "DNS-1: the number of names is bounded"
        );
        let entry = names.entry(host.to_owned()).or_default();
        if let Some(lookup) = &entry.in_flight {
            return Ok(lookup.clone());
        }
        let (sender, result) = watch::channel(None);
        let began = Instant::now();
        let host = host.to_owned();
        // Retries must not extend the deadline (DNS-3).
        entry.expires.get_or_insert(began + MAX_OUTAGE);
        let run = move || {
            let addresses = (self.query)(&host).map_err(Arc::new);
            if let Some(entry) = self.names().get_mut(&host) {
                entry.in_flight = None;
                entry.is_slow &= began.elapsed() >= SLOW;
                if let Ok(addresses) = &addresses {
                    entry.addresses = Some((addresses.clone(), Instant::now()));
                    entry.expires = None;
                }
            }
            sender.send_replace(Some(addresses));
        };
        thread::Builder::new().name("dns".to_owned()).spawn(run)?;
        // `names` is still locked, so the thread cannot clear `in_flight` before it is set.
        Ok(entry.in_flight.insert(Lookup { began, result }).clone())
    }

    fn log_slow(&self, host: &str) {
        if let Some(entry) = self.names().get_mut(host)
            && !mem::replace(&mut entry.is_slow, true)
        {
            tracing::warn!(host, "slow DNS lookup: check the name servers");
        }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn unexpired_addresses(&self) -> Option<(Addresses, Instant)> {
        let is_valid = self.expires.is_none_or(|expires| Instant::now() < expires);
        if is_valid { self.addresses.clone() } else { None }
    }
}

impl Lookup {
    /// Returns `None` once the lookup has run for `limit`.
    async fn wait(&mut self, limit: Duration) -> Option<io::Result<Addresses>> {
        // Measure from the start of the lookup, so that later callers do not each wait in full.
        let remaining = limit.saturating_sub(self.began.elapsed());
        let finished = timeout(remaining, self.result.wait_for(Option::is_some)).await;
        let result = finished.ok()?.ok()?.clone()?;
        // `io::Error` is not `Clone`, and every waiter needs its own.
        Some(result.map_err(|error| io::Error::new(error.kind(), error.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

    use futures_util::FutureExt as _;
    use tokio::sync::RwLock;

    use super::*;

    fn addresses(last_byte: u8) -> Addresses {
        vec![([10, 0, 0, last_byte], 0).into()]
    }

    #[tokio::test]
    async fn dns_1_hung_lookups_are_shared_and_bounded() {
        static GATE: RwLock<()> = RwLock::const_new(());
        static HUNG: Resolver = Resolver::new(|_| {
            drop(GATE.blocking_read());
            Ok(addresses(1))
        });
        let hang = GATE.write().await;
        let first = HUNG.join_or_start("0").unwrap();
        let start = |number: &usize| HUNG.join_or_start(&number.to_string()).is_ok();
        assert_eq!((0..10 * MAX_NAMES).filter(start).count(), MAX_NAMES);
        let second = HUNG.join_or_start("0").unwrap();
        assert!(first.result.same_channel(&second.result));

        drop(hang);
        assert_eq!(HUNG.lookup("0").await.unwrap(), addresses(1));
        assert_eq!(HUNG.lookup("new").await.unwrap(), addresses(1));
    }

    #[tokio::test]
    async fn dns_3_previous_addresses_expire_while_lookups_fail() {
        static QUERIES: AtomicU8 = AtomicU8::new(0);
        static DELETED: Resolver = Resolver::new(|_| match QUERIES.fetch_add(1, SeqCst) {
            0 => Ok(addresses(1)),
            _ => Err(io::ErrorKind::NotFound.into()),
        });
        let expiry_after_lookup = async || {
            let mut lookup = DELETED.join_or_start("peer").unwrap();
            assert!(lookup.wait(TIMEOUT).await.is_some());
            DELETED.names()["peer"].expires
        };
        assert_eq!(expiry_after_lookup().await, None);
        let expires = expiry_after_lookup().await.unwrap();
        assert_eq!(expiry_after_lookup().await, Some(expires));
        assert!(DELETED.names()["peer"].unexpired_addresses().is_some());

        DELETED.names().get_mut("peer").unwrap().expires = Some(expires - MAX_OUTAGE);
        assert!(DELETED.lookup("peer").await.is_err());
    }

    #[tokio::test]
    async fn dns_2_previous_addresses_are_used_while_a_lookup_hangs() {
        static GATE: RwLock<()> = RwLock::const_new(());
        static QUERIES: AtomicU8 = AtomicU8::new(0);
        static HUNG: Resolver = Resolver::new(|_| {
            drop(GATE.blocking_read());
            Ok(addresses(QUERIES.fetch_add(1, SeqCst) + 1))
        });
        // The first caller gives up, but the result of its lookup is stored.
        let hang = GATE.write().await;
        assert!(HUNG.lookup("peer").now_or_never().is_none());
        let mut first = HUNG.names()["peer"].in_flight.clone().unwrap();
        drop(hang);
        first.wait(TIMEOUT).await.unwrap().unwrap();

        let hang = GATE.write().await;
        while HUNG.names()["peer"].in_flight.is_none() {
            assert_eq!(HUNG.lookup("peer").await.unwrap(), addresses(1));
            tokio::time::sleep(MAX_AGE / 10).await;
        }
        drop(hang);
        while HUNG.lookup("peer").await.unwrap() == addresses(1) {
            tokio::task::yield_now().await;
        }
    }
}
