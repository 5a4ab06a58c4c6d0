//! Paces background writes behind those of clients.
//!
//! A sync of the log waits for whatever the disk is already writing. So a job writes in short
//! pieces, and yields the disk after each. But jobs free space, so they must not fall behind the
//! writes that use it: such a job does not yield, and takes longer pieces, which need fewer syncs.
//!
//! PACER-1: a job never yields while it has written less than [`MIN_RATE`] times as much as clients
//!     have since it began, nor while no client writes.

use std::time::Duration;

/// A job writes at least this many bytes for each byte of clients, if the disk allows. A checkpoint
/// is due after its own length of log, so this leaves half of the time for reclaiming.
const MIN_RATE: u64 = 2;
/// The longest piece is this many times the shortest.
const MAX_SCALE: u64 = 8;
/// The longest pause, so that a stopping member does not wait long for its jobs.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// The pace of one job. All fields are in bytes.
#[derive(Debug)]
pub struct Pacer {
    min_piece: u64,
    piece: u64,
    /// The counter of the clients' writes after the last step; `None` before the first.
    counter: Option<u64>,
    in_job: Written,
    in_piece: Written,
}

/// What the job and the clients have written during some time, in bytes.
#[derive(Debug, Default)]
struct Written {
    job: u64,
    clients: u64,
}

impl Pacer {
    /// `min_piece` is the length of the shortest piece, in bytes.
    pub fn new(min_piece: u64) -> Self {
        Self {
            min_piece,
            piece: min_piece,
            counter: None,
            in_job: Written::default(),
            in_piece: Written::default(),
        }
    }

    /// How many bytes the job writes before each sync.
    pub fn piece_bytes(&self) -> u64 {
        self.piece
    }

    /// Counts bytes that the job has written.
    pub fn add(&mut self, bytes: u64) {
        self.in_job.job += bytes;
        self.in_piece.job += bytes;
    }

    /// Ends a step, and returns whether the job should now yield. `counter` is
    /// [`quorate_member::Member::entry_bytes`].
    pub fn end_step(&mut self, counter: u64) -> bool {
        let client_bytes = counter - self.counter.replace(counter).unwrap_or(counter);
        self.in_job.clients += client_bytes;
        self.in_piece.clients += client_bytes;
        let is_behind = self.in_job.job < MIN_RATE * self.in_job.clients;
        if self.in_piece.job >= self.piece {
            let is_alone = std::mem::take(&mut self.in_piece).clients == 0;
            let piece = if is_behind || is_alone { self.piece * 2 } else { self.piece / 2 };
            self.piece = piece.clamp(self.min_piece, MAX_SCALE * self.min_piece);
        }
        client_bytes > 0 && !is_behind
    }

    /// How long a job yields after a step that took this long. Clients get two thirds of the time.
    pub fn pause(step: Duration) -> Duration {
        step.saturating_mul(2).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 1_000;

    /// Writes 10,000 pieces beside clients that write this much during each. Returns how often the
    /// job has yielded, and the length of its next piece.
    fn run(pacer: &mut Pacer, client_bytes: &mut u64, per_piece: u64) -> (usize, u64) {
        let step = |_: &u32| {
            *client_bytes += per_piece;
            pacer.add(pacer.piece_bytes());
            pacer.end_step(*client_bytes)
        };
        let yields = (0..10_000).filter(step).count();
        (yields, pacer.piece_bytes())
    }

    /// A job beside heavy writes never pauses, so it cannot starve (PACER-1).
    #[test]
    fn a_job_yields_only_to_clients_that_it_is_ahead_of() {
        let beside = |per_piece| run(&mut Pacer::new(PIECE), &mut 7, per_piece);
        assert_eq!(beside(0), (0, MAX_SCALE * PIECE));
        assert_eq!(beside(PIECE / 10), (9_999, PIECE));
        assert_eq!(beside(1_000 * PIECE), (0, MAX_SCALE * PIECE));
    }

    #[test]
    fn a_job_that_has_caught_up_takes_short_pieces_again() {
        let mut pacer = Pacer::new(PIECE);
        let mut client_bytes = 0;
        assert_eq!(run(&mut pacer, &mut client_bytes, 5 * PIECE).1, MAX_SCALE * PIECE);
        let (yields, piece) = run(&mut pacer, &mut client_bytes, 1);
        assert!((1..10_000).contains(&yields), "{yields}");
        assert_eq!(piece, PIECE);
    }

    #[test]
    fn a_pause_is_bounded() {
        assert_eq!(Pacer::pause(Duration::from_millis(3)), Duration::from_millis(6));
        assert_eq!(Pacer::pause(Duration::MAX), MAX_PAUSE);
    }
}
