use std::collections::BTreeMap;
use std::time::Duration;

use crate::mutex::Mutex;

/// Buckets of round trips: the first bound is 0.1 ms, each next one is twice as long. Source:
/// etcd's `etcd_network_peer_round_trip_time_seconds`.
const BUCKETS: usize = 16;
const FIRST_BOUND_S: f64 = 0.0001;

/// Counters for each other member, by its id.
#[derive(Debug, Default)]
pub struct Peers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    peers: BTreeMap<u64, Peer>,
    /// These totals include the frames of removed members.
    sent_frames: u64,
    received_frames: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Peer {
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Connections to it that broke.
    pub breaks: u64,
    pub round_trips: RoundTrips,
    /// By how much its wall clock is ahead of this member's; 0 if they agree within a second.
    pub clock_ahead_ms: i64,
}

#[derive(Clone, Debug, Default)]
pub struct RoundTrips {
    /// The last bucket has no upper bound.
    buckets: [u64; BUCKETS + 1],
    pub count: u64,
    pub last_s: f64,
    pub sum_s: f64,
    sum_of_squares: f64,
    pub shortest_s: f64,
    pub longest_s: f64,
}

impl RoundTrips {
    fn record(&mut self, took: Duration) {
        let took_s = took.as_secs_f64();
        let bucket = (0..BUCKETS).find(|bucket| took_s <= bound_s(*bucket));
        self.buckets[bucket.unwrap_or(BUCKETS)] += 1;
        self.shortest_s = match self.count {
            0 => took_s,
            _ => self.shortest_s.min(took_s),
        };
        self.longest_s = self.longest_s.max(took_s);
        self.count += 1;
        self.last_s = took_s;
        self.sum_s += took_s;
        self.sum_of_squares += took_s * took_s;
    }

    pub fn average_s(&self) -> f64 {
        self.sum_s / self.count.max(1) as f64
    }

    pub fn deviation_s(&self) -> f64 {
        let mean_of_squares = self.sum_of_squares / self.count.max(1) as f64;
        // Rounding can make the variance slightly negative.
        (mean_of_squares - self.average_s().powi(2)).max(0.0).sqrt()
    }

    /// For each bucket, its upper bound in seconds and the number of round trips within it.
    pub fn cumulative_buckets(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        let mut count = 0;
        self.buckets.iter().enumerate().map(move |(bucket, within)| {
            count += within;
            ((bucket < BUCKETS).then(|| bound_s(bucket)), count)
        })
    }
}

fn bound_s(bucket: usize) -> f64 {
    FIRST_BOUND_S * f64::from(1_u32 << bucket)
}

impl Peers {
    /// Keeps counters for these members only, so that the alerts about a removed one end.
    pub(crate) fn set_members(&self, members: impl Iterator<Item = u64>) {
        let mut state = self.0.lock();
        let mut old = std::mem::take(&mut state.peers);
        let peers = members.map(|id| (id, old.remove(&id).unwrap_or_default()));
        state.peers = peers.collect();
    }

    /// Ignores an unknown member: frames of a removed one may still be in flight.
    fn update<T>(&self, member: u64, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        self.0.lock().peers.get_mut(&member).map(change)
    }

    /// Counts frames sent to a member.
    pub fn sent(&self, member: u64, frames: u64, bytes: u64) {
        let mut state = self.0.lock();
        state.sent_frames += frames;
        if let Some(peer) = state.peers.get_mut(&member) {
            peer.sent_bytes += bytes;
        }
    }

    /// Counts a frame received from a member.
    pub fn received(&self, member: u64, bytes: u64) {
        let mut state = self.0.lock();
        state.received_frames += 1;
        if let Some(peer) = state.peers.get_mut(&member) {
            peer.received_bytes += bytes;
        }
    }

    /// Counts a connection to a member that broke.
    pub fn broke(&self, member: u64) {
        self.update(member, |peer| peer.breaks += 1);
    }

    /// Records a round trip to a member.
    pub(crate) fn round_trip(&self, member: u64, took: Duration) {
        self.update(member, |peer| peer.round_trips.record(took));
    }

    /// Records by how much a member's wall clock is ahead. Returns whether the clocks have agreed
    /// until now.
    pub(crate) fn clock_ahead(&self, member: u64, ahead_ms: i64) -> bool {
        let replace = |peer: &mut Peer| std::mem::replace(&mut peer.clock_ahead_ms, ahead_ms);
        self.update(member, replace) == Some(0)
    }

    /// Frames sent to and received from all members.
    pub fn frames(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.sent_frames, state.received_frames)
    }

    /// The counters of each peer, by member id.
    pub fn all(&self) -> BTreeMap<u64, Peer> {
        self.0.lock().peers.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_frames_do_not_bring_a_removed_member_back() {
        let peers = Peers::default();
        peers.set_members([1, 2].into_iter());
        for member in [1, 2] {
            peers.sent(member, 1, 10);
            assert!(peers.clock_ahead(member, 30_000));
            assert!(!peers.clock_ahead(member, 30_000));
        }
        peers.set_members([1].into_iter());
        peers.received(2, 10);
        assert!(!peers.clock_ahead(2, 30_000));
        let all = peers.all();
        assert_eq!((all.len(), all[&1].clock_ahead_ms), (1, 30_000));
        assert_eq!(peers.frames(), (2, 1));
    }

    #[test]
    fn round_trips_are_summed_up_and_fall_into_etcds_buckets() {
        let mut times = RoundTrips::default();
        assert_eq!((times.average_s(), times.deviation_s()), (0.0, 0.0));
        for ms in [1, 3, 10_000] {
            times.record(Duration::from_millis(ms));
        }
        assert_eq!((times.shortest_s, times.longest_s, times.last_s), (0.001, 10.0, 10.0));
        assert!((times.average_s() - 3.334_666).abs() < 0.001);
        assert!((times.deviation_s() - 4.713).abs() < 0.001);
        // Upper bounds of 1.6 ms, 3.2 ms, and none.
        assert_eq!((times.buckets[4], times.buckets[5], times.buckets[16]), (1, 1, 1));
        assert!((bound_s(15) - 3.2768).abs() < 1e-9);
    }
}
