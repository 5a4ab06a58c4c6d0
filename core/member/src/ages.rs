//! Remembers when revisions were written, so that history can be compacted by its age.
//!
//! Times are cluster times, which stop while the cluster is down and follow no wall clock. They
//! come from the applied entries. Checkpoints and state transfers include them, so neither a
//! restart nor a repair resets an age. Both the retention and the quota use this record.
//!
//! AGES-1: a revision never counts as older than it is. One whose time is unknown, as in a state
//!     that was imported or restored, counts as written when that state was made.

use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::{ClusterTime, Revision};

/// The newest samples are about this far apart, in milliseconds.
const MIN_GAP_MS: u64 = 100;
/// Older samples may be this part of their age apart.
const PART_OF_AGE: u64 = 10;
/// Beyond this number, samples are thinned out. Ten years of writes need fewer.
const MAX_SAMPLES: usize = 512;

/// The latest revision at some earlier times.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Ages {
    /// Oldest first. The last one is that of the latest revision.
    samples: Vec<Sample>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Sample {
    time: ClusterTime,
    revision: Revision,
}

impl Ages {
    /// Notes that `revision` is the latest at `time`. Times must not decrease.
    #[inline]
    pub(crate) fn note(&mut self, time: ClusterTime, revision: Revision) {
        let sample = Sample { time, revision };
        match &mut self.samples[..] {
            [.., last] if last.revision >= revision => {}
            [.., before, last] if time.0 - before.time.0 <= MIN_GAP_MS => *last = sample,
            _ => self.push(sample),
        }
    }

    fn push(&mut self, sample: Sample) {
        self.samples.push(sample);
        if self.samples.len() <= MAX_SAMPLES {
            return;
        }
        let mut thinned = vec![self.samples[0]];
        for pair in self.samples[1..].windows(2) {
            // Without this sample, its revisions count as written at the time of the next one.
            let gap_ms = pair[1].time.0 - thinned[thinned.len() - 1].time.0;
            if gap_ms > (sample.time.0 - pair[1].time.0) / PART_OF_AGE {
                thinned.push(pair[0]);
            }
        }
        thinned.push(sample);
        self.samples = thinned;
    }

    /// A revision that is at least `age_ms` old at `time`; zero if none is known. It lags by at
    /// most a tenth of its age, or 100 ms.
    pub(crate) fn revision_aged(&self, age_ms: u64, time: ClusterTime) -> Revision {
        let Some(written_ms) = time.0.checked_sub(age_ms) else {
            return Revision::ZERO;
        };
        let count = self.samples.partition_point(|sample| sample.time.0 <= written_ms);
        self.samples[..count].last().map_or(Revision::ZERO, |sample| sample.revision)
    }

    /// Format: docs/formats/state.md.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut before = Sample::default();
        for sample in &self.samples {
            out.varint(sample.time.0 - before.time.0);
            out.varint(sample.revision.get() - before.revision.get());
            before = *sample;
        }
    }

    /// Reads all that is left, for a state at `time`.
    pub(crate) fn decode(read: &mut Read, time: ClusterTime) -> Result<Self, DecodeError> {
        let mut samples = Vec::new();
        let mut last = Sample::default();
        while !read.is_empty() {
            last.time = ClusterTime(last.time.0.saturating_add(read.varint()?));
            last.revision = read.revision_after(last.revision)?;
            samples.push(last);
        }
        if last.time > time {
            return Err(DecodeError::Bad("time of a revision"));
        }
        Ok(Self { samples })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each revision has the number of the millisecond in which it is written.
    #[test]
    fn ages_1_ten_years_of_writes_take_few_samples_and_no_revision_counts_as_too_old() {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let mut ages = Ages::default();
        let slow = (1..10 * YEAR_MS).step_by(600_000);
        let now = 10 * YEAR_MS + 2 * 3_600_000;
        for ms in slow.chain((10 * YEAR_MS..=now).step_by(10)) {
            ages.note(ClusterTime(ms), Revision::new(ms));
            assert!(ages.samples.len() <= MAX_SAMPLES);
        }
        for age_ms in [0, 500, 60_000, 3_600_000, 24 * 3_600_000, YEAR_MS, 9 * YEAR_MS] {
            let found_age_ms = now - ages.revision_aged(age_ms, ClusterTime(now)).get();
            assert!((age_ms..=age_ms + age_ms / 10 + MIN_GAP_MS).contains(&found_age_ms));
        }
        assert_eq!(ages.revision_aged(now, ClusterTime(now)), Revision::ZERO);

        let mut bytes = Vec::new();
        ages.encode(&mut bytes);
        let decode = |time| Ages::decode(&mut Read::new(bytes.clone().into()), ClusterTime(time));
        assert_eq!(decode(now), Ok(ages));
        assert!(decode(now - 1).is_err());
    }
}
