//! The source of the random delays in a round.

use std::time::Duration;

/// A SplitMix64 generator.
#[derive(Debug, Default)]
pub(super) struct Random(pub(super) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number that is less than `count`.
    pub(super) fn below(&mut self, count: usize) -> usize {
        (self.next() % count as u64) as usize
    }

    /// Returns a duration that is zero half of the time, and otherwise uniform up to `limit`.
    pub(super) fn delay(&mut self, limit: Duration) -> Duration {
        let thousandths = (self.next() % 2_000).saturating_sub(1_000);
        limit * thousandths as u32 / 1_000
    }
}
