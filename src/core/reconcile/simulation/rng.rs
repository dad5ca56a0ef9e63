//! A seeded random number generator, so that a scenario runs the same way every time.

use std::time::Duration;

/// A deterministic random number generator (SplitMix64).
#[derive(Debug)]
pub(super) struct SeededRng(pub u64);

impl SeededRng {
    /// Returns a random number that is less than `bound`, which must not be 0.
    pub(super) fn random_below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % (bound as u64)).unwrap_or_default()
    }

    /// Returns a random duration from 2^`min_exponent` to 2^`max_exponent` milliseconds. Each power of two is equally
    /// likely.
    pub(super) fn random_log_uniform_duration(&mut self, min_exponent: usize, max_exponent: usize) -> Duration {
        let exponent = min_exponent + self.random_below(max_exponent - min_exponent);
        let base_ms = 1usize << exponent;
        Duration::from_millis((base_ms + self.random_below(base_ms)) as u64)
    }

    /// Returns `true` with a probability of one in `times`.
    pub(super) fn one_in(&mut self, times: usize) -> bool {
        self.random_below(times) == 0
    }
}
