//! Login attempts that wait for bcrypt, which takes about 50 ms of CPU time for each.
//!
//! A client that sends many wrong passwords delays only itself. The next attempt is from the
//! address with the fewest waiting ones. Ties go to the user with the fewest, then to the newest
//! attempt. Every other turn goes to the oldest attempt instead, so that none waits for ever.
//! Results are cached, so a client that repeats a password, right or wrong, costs no CPU.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;

use tokio::sync::watch::{Receiver, Sender};

/// Maximum number of waiting attempts: about a minute of bcrypt on one core. The queue is this long
/// because a refused client may retry at once and displace others.
const MAX_WAITING: usize = 1_000;
/// Maximum number of cached results. A full cache is cleared.
const MAX_RESULTS: usize = 100_000;

/// A keyed hash of a user's name, the stored hash and a password.
pub(super) type Fingerprint = [u8; 32];

/// A password to compare with a stored hash.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) fingerprint: Fingerprint,
    pub(super) user: String,
    /// Address of the client; for IPv6, its /64 network.
    pub(super) address: IpAddr,
    pub(super) password: Vec<u8>,
    pub(super) hash: String,
}

#[derive(Default)]
pub(super) struct Queue {
    results: HashMap<Fingerprint, bool>,
    /// In order of arrival.
    waiting: Vec<Pending>,
    running: Vec<Pending>,
    /// Whether the next turn goes to the oldest attempt.
    takes_oldest: bool,
}

struct Pending {
    attempt: Attempt,
    /// Sends the result to all clients that made this attempt. Dropping it refuses them.
    result: Sender<Option<bool>>,
}

/// The priority of a waiting attempt. The fields are compared in order, and the lowest rank wins.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    /// Number of waiting attempts from the same address.
    address_attempts: usize,
    /// Number of waiting attempts for the same user.
    user_attempts: usize,
    /// The attempt's index in the queue. Reversed, so that the newest attempt wins a tie.
    position: Reverse<usize>,
}

impl Queue {
    /// Whether a password is right, if it was compared before.
    pub(super) fn result(&self, fingerprint: &Fingerprint) -> Option<bool> {
        self.results.get(fingerprint).copied()
    }

    /// Number of running comparisons.
    pub(super) fn running(&self) -> usize {
        self.running.len()
    }

    /// Queues an attempt. The receiver's channel closes without a result if the queue is full.
    pub(super) fn add(&mut self, attempt: Attempt) -> Receiver<Option<bool>> {
        // Clients that reconnect together with the same credentials share one comparison.
        let mut pending = self.running.iter().chain(&self.waiting);
        let same = pending.find(|other| other.attempt.fingerprint == attempt.fingerprint);
        if let Some(same) = same {
            return same.result.subscribe();
        }
        if self.waiting.len() >= MAX_WAITING {
            self.refuse_half();
        }
        let (result, receiver) = tokio::sync::watch::channel(None);
        self.waiting.push(Pending { attempt, result });
        assert!(self.waiting.len() <= MAX_WAITING, "a full queue refuses half of its attempts");
        receiver
    }

    /// Takes the next attempt; the caller then calls [`Self::finish`].
    pub(super) fn next(&mut self) -> Option<Attempt> {
        // Do not spend CPU time on clients that have disconnected.
        self.waiting.retain(|pending| !pending.result.is_closed());
        if self.waiting.is_empty() {
            self.takes_oldest = false;
            return None;
        }
        let position = if self.takes_oldest {
            0
        } else {
            let Reverse(position) = self.ranks().min()?.position;
            position
        };
        self.takes_oldest = !self.takes_oldest;
        let next = self.waiting.remove(position);
        let attempt = next.attempt.clone();
        self.running.push(next);
        Some(attempt)
    }

    /// Caches a result, and sends it to the clients that wait for it.
    pub(super) fn finish(&mut self, fingerprint: Fingerprint, is_correct: bool) {
        if self.results.len() >= MAX_RESULTS {
            self.results.clear();
        }
        self.results.insert(fingerprint, is_correct);
        let is_match = |pending: &mut Pending| pending.attempt.fingerprint == fingerprint;
        for pending in self.running.extract_if(.., is_match) {
            pending.result.send_replace(Some(is_correct));
        }
    }

    /// Refuses the half of the attempts with the highest ranks. Refusing one at a time would rank
    /// the whole queue for each attempt of a flood.
    fn refuse_half(&mut self) {
        let ranks: Vec<_> = self.ranks().collect();
        let mut sorted = ranks.clone();
        sorted.sort_unstable();
        let median = sorted[sorted.len() / 2];
        let mut ranks = ranks.into_iter();
        // Dropping an attempt closes its channel, which its clients see as `TooMany`.
        self.waiting.retain(|_| ranks.next() < Some(median));
    }

    /// The rank of each waiting attempt, in order of arrival.
    fn ranks(&self) -> impl Iterator<Item = Rank> {
        let mut by_address = HashMap::new();
        let mut by_user = HashMap::new();
        for Pending { attempt, .. } in &self.waiting {
            *by_address.entry(attempt.address).or_insert(0) += 1;
            *by_user.entry(&attempt.user).or_insert(0) += 1;
        }
        let waiting = self.waiting.iter().enumerate();
        waiting.map(move |(position, Pending { attempt, .. })| Rank {
            address_attempts: by_address[&attempt.address],
            user_attempts: by_user[&attempt.user],
            position: Reverse(position),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(queue: &mut Queue, user: &str, address: u8, number: u16) -> Receiver<Option<bool>> {
        let mut fingerprint = [address; 32];
        fingerprint[..2].copy_from_slice(&number.to_be_bytes());
        queue.add(Attempt {
            fingerprint,
            user: user.to_owned(),
            address: [10, 0, 0, address].into(),
            password: number.to_string().into(),
            hash: String::new(),
        })
    }

    #[test]
    fn a_right_password_is_not_overtaken_for_ever_by_guesses_for_the_same_user() {
        let mut queue = Queue::default();
        let mut guesses: Vec<_> =
            (0..12).map(|number| add(&mut queue, "root", 1, number)).collect();
        let _right = add(&mut queue, "root", 1, 9_999);
        let turns = (100..1_000).position(|number| {
            guesses.push(add(&mut queue, "root", 1, number));
            next(&mut queue) == "9999"
        });
        assert_eq!(turns, Some(25));
    }

    fn next(queue: &mut Queue) -> String {
        let next = queue.next().expect("one waits");
        String::from_utf8(next.password).expect("a number")
    }

    #[test]
    fn a_flood_of_wrong_passwords_delays_no_right_one() {
        let mut queue = Queue::default();
        let mut flood: Vec<_> = (0..2_000).map(|n| add(&mut queue, "al", 1, n)).collect();
        let refused = flood.iter().filter(|result| result.has_changed().is_err());
        assert_eq!(refused.count(), 2_000 - queue.waiting.len());
        let _right = [add(&mut queue, "bo", 1, 2_001), add(&mut queue, "al", 2, 2_002)];
        // Further attempts of the flood displace only each other.
        flood.extend((3_000..5_000).map(|n| add(&mut queue, "al", 1, n)));
        assert_eq!(next(&mut queue), "2002", "another address");
        assert_eq!(next(&mut queue), "2001", "another user");
        let _right = add(&mut queue, "al", 1, 5_000);
        assert_eq!(next(&mut queue), "5000", "the newest");
        assert!(queue.waiting.len() < MAX_WAITING);
        drop(flood);
        assert!(queue.next().is_none(), "no client waits");
    }

    #[test]
    fn equal_passwords_are_compared_once() {
        let mut queue = Queue::default();
        let early = add(&mut queue, "al", 1, 7);
        let attempt = queue.next().expect("one waits");
        let late = add(&mut queue, "al", 1, 7);
        assert!(queue.next().is_none());
        queue.finish(attempt.fingerprint, true);
        assert_eq!((*early.borrow(), *late.borrow()), (Some(true), Some(true)));
        assert_eq!(queue.result(&attempt.fingerprint), Some(true));
        assert_eq!(queue.running(), 0);
    }

    #[test]
    fn the_cache_of_results_is_limited() {
        let mut queue = Queue::default();
        for number in 0..3 * MAX_RESULTS as u64 {
            let mut fingerprint = [0; 32];
            fingerprint[..8].copy_from_slice(&number.to_be_bytes());
            queue.finish(fingerprint, false);
            assert_eq!(queue.result(&fingerprint), Some(false));
            assert!(queue.results.len() <= MAX_RESULTS);
        }
    }
}
