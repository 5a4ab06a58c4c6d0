//! Limits the bytes of keys that a call examines before other requests are served.

use quorate_net::backpressure::long_read_turn;
use quorate_net::memory::CallMemory;

/// Bytes of keys that are examined at once; a single key may be longer.
const STEP_BYTES: usize = 256 << 10;
/// A shorter key counts as this long, which limits a step to 2,048 keys.
const MIN_KEY_BYTES: usize = 128;

/// Counts the bytes of the keys that were examined in the current step.
#[derive(Default)]
pub struct Pace {
    step_bytes: usize,
}

impl Pace {
    /// Counts a key. Returns false, without counting it, if it must wait for the next step.
    pub fn admit(&mut self, key: &[u8]) -> bool {
        if self.step_bytes >= STEP_BYTES {
            return false;
        }
        self.step_bytes += key.len().max(MIN_KEY_BYTES);
        true
    }

    /// Counts a key, after other tasks have run if the step is over.
    pub async fn wait(&mut self, memory: &CallMemory<'_>, key: &[u8]) {
        if !self.admit(key) {
            long_read_turn(memory).await;
            self.step_bytes = key.len().max(MIN_KEY_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_at_least_one_key_and_ends_after_its_bytes() {
        for (key_bytes, expected) in
            [(1, 2_048), (1 << 10, STEP_BYTES >> 10), (100 * STEP_BYTES, 1)]
        {
            let mut pace = Pace::default();
            let key = vec![0; key_bytes];
            let admitted = (0..STEP_BYTES).take_while(|_| pace.admit(&key));
            assert_eq!(admitted.count(), expected);
        }
    }
}
