//! Hashes and compares passwords with bcrypt.
//!
//! Results are cached under a keyed hash of the password and the stored hash, so a changed password
//! needs no invalidation.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_metrics::Counter;
use quorate_net::CONNECTION;
use quorate_net::task::spawn_blocking;
use sha2::{Digest, Sha256};

use super::queue::{Attempt, Fingerprint, Queue};

/// Hash to compare for unknown users, so that the response time does not reveal which users exist.
const DUMMY_HASH: &str = "N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy";
/// Longest password in bytes; bcrypt ignores the rest.
const MAX_BYTES: usize = 72;
/// Length of a bcrypt hash in bytes.
const HASH_BYTES: usize = 60;

/// Hashes and compares passwords, a few at a time.
pub struct Passwords {
    cost: u32,
    key: [u8; 32],
    /// Maximum number of concurrent comparisons: half of the cores.
    max_running: usize,
    queue: Arc<Mutex<Queue>>,
}

/// The new password is too long.
#[derive(Debug, thiserror::Error)]
#[error("password is too long: bcrypt supports at most {MAX_BYTES} bytes")]
pub struct TooLong;

/// Too many other passwords are waiting for a comparison.
#[derive(Debug, Eq, PartialEq)]
pub struct TooMany;

impl Passwords {
    pub(super) fn new(cost: u32) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            cost,
            key: quorate_os::random(),
            max_running: (cores / 2).max(1),
            queue: Arc::default(),
        }
    }

    /// Hashes a user's new password.
    ///
    /// # Errors
    /// [`TooLong`].
    pub async fn hash(&self, user: &str, password: &str) -> Result<String, TooLong> {
        let cost = self.cost;
        let new_password = password.to_owned();
        let hashed = spawn_blocking(move || bcrypt::non_truncating_hash(new_password, cost));
        let hash = hashed.await.ok().and_then(Result::ok).ok_or(TooLong)?;
        // Seed the cache, so that the user's first login on this member skips bcrypt.
        lock(&self.queue).finish(self.fingerprint(user, &hash, password), true);
        Ok(hash)
    }

    /// Whether a password matches `hash`, the user's stored hash. `hash` is `None` if the user is
    /// unknown or has no password. `compared` counts the runs of bcrypt.
    ///
    /// # Errors
    /// [`TooMany`]; the password was not compared.
    pub async fn verify(
        &self,
        user: &str,
        hash: Option<String>,
        password: &str,
        compared: &Arc<Counter>,
    ) -> Result<bool, TooMany> {
        // A longer text matches no password, and each waiting attempt would have a copy of it.
        let hash = hash.filter(|hash| hash.len() <= HASH_BYTES);
        let is_user = hash.is_some();
        let hash = hash.unwrap_or_else(|| format!("$2b${:02}${DUMMY_HASH}", self.cost));
        let fingerprint = self.fingerprint(user, &hash, password);
        let mut result = {
            let mut queue = lock(&self.queue);
            if let Some(is_correct) = queue.result(&fingerprint) {
                return Ok(is_user && is_correct);
            }
            let result = queue.add(Attempt {
                fingerprint,
                // The name of an unknown user may be long.
                user: user.chars().take(MAX_BYTES).collect(),
                address: client_address(),
                password: password.bytes().take(MAX_BYTES).collect(),
                hash,
            });
            // Workers drain the whole queue, so at the limit one of them will pick up this attempt.
            if queue.running() < self.max_running
                && let Some(next) = queue.next()
            {
                let queue = self.queue.clone();
                let compared = compared.clone();
                spawn_blocking(move || compare(&queue, next, &compared));
            }
            result
        };
        // The channel closes without a result if the queue refuses the attempt.
        let verdict = result.wait_for(Option::is_some).await;
        // A password that happens to match the dummy hash must not log anyone in.
        Ok(is_user && *verdict.map_err(|_| TooMany)? == Some(true))
    }

    /// Unambiguous, because the length of the name is included and all stored hashes have the same
    /// length.
    fn fingerprint(&self, user: &str, hash: &str, password: &str) -> Fingerprint {
        let parts = Sha256::new()
            .chain_update(self.key)
            .chain_update(user.len().to_le_bytes())
            .chain_update(user)
            .chain_update(hash)
            .chain_update(password);
        parts.finalize().into()
    }
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The network of the client that this task serves.
fn client_address() -> IpAddr {
    let network = CONNECTION.try_with(|connection| connection.network());
    network.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// Compares attempts until the queue is empty.
fn compare(queue: &Mutex<Queue>, mut attempt: Attempt, compared: &Counter) {
    loop {
        compared.increment();
        let is_correct = matches!(bcrypt::verify(&attempt.password, &attempt.hash), Ok(true));
        // Finish and dequeue under one lock. Otherwise `verify` could see a free slot in between,
        // and start one worker too many.
        let mut queue = lock(queue);
        queue.finish(attempt.fingerprint, is_correct);
        match queue.next() {
            Some(next) => attempt = next,
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_is_compared_once_until_it_changes() {
        let set = Passwords::new(4);
        let hash = set.hash("al", "right").await.unwrap();
        let passwords = Arc::new(Passwords::new(4));
        let compared = Arc::new(Counter::default());
        let all: Vec<_> = (0..100)
            .map(|_| {
                let passwords = passwords.clone();
                let compared = compared.clone();
                let hash = Some(hash.clone());
                tokio::spawn(async move { passwords.verify("al", hash, "right", &compared).await })
            })
            .collect();
        for one in all {
            assert_eq!(one.await.unwrap(), Ok(true));
        }
        assert_eq!(compared.get(), 1);
        let verify = async |hash: Option<&str>, password: &str| {
            let hash = hash.map(str::to_owned);
            let proven = passwords.verify("al", hash, password, &compared).await;
            (proven.unwrap(), compared.get())
        };
        for _ in 0..2 {
            assert_eq!(verify(Some(&hash), "wrong").await, (false, 2));
        }
        assert_eq!(verify(None, "right").await, (false, 3));
        assert_eq!(verify(None, "abc123xyz").await, (false, 4));
        let new = set.hash("al", "new").await.unwrap();
        assert_eq!(verify(Some(&new), "right").await, (false, 5));
        assert_eq!(verify(Some(&new), "new").await, (true, 6));
        assert_eq!(verify(Some(&new), "new").await, (true, 6));
        let local_hash = passwords.hash("al", "own").await.unwrap();
        assert_eq!(verify(Some(&local_hash), "own").await, (true, 6), "it was set here");
        assert!(passwords.hash("al", &"x".repeat(73)).await.is_err());
    }
}
