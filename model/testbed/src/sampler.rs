//! The source of the random decisions of the episodes.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

/// Returns a random number below `n`. It uses Lemire's multiplication without the rejection step, whose bias is
/// negligible for small numbers.
pub fn random_below(rng: &mut impl Rng, n: usize) -> usize {
    ((u128::from(rng.next_u64()) * n as u128) >> 64) as usize
}

/// A seeded generator. Two samplers with the same seed and stream make the same decisions.
#[derive(Debug)]
pub struct Sampler(ChaCha8Rng);

impl Sampler {
    /// Returns the sampler for one of the independent streams of `seed`.
    pub fn new(seed: u64, stream: u64) -> Sampler {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream);
        Sampler(rng)
    }

    /// Returns the seed for another sampler.
    pub fn seed(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number below `n`.
    pub fn below(&mut self, n: usize) -> usize {
        random_below(&mut self.0, n)
    }

    /// Returns true in `cases` out of `all` calls.
    pub fn chance(&mut self, cases: usize, all: usize) -> bool {
        self.below(all) < cases
    }

    /// Returns a random item, unless there is none.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len())).copied()
    }

    /// Returns a random duration between roughly `least` and `most`, on a logarithmic scale. For
    /// example, 1 to 2 seconds is as likely as 2 to 4 seconds.
    pub fn log_uniform(&mut self, least: i64, most: i64) -> i64 {
        let halvings = (most / least).max(1).ilog2() as usize;
        let upper = most >> self.below(halvings.max(1));
        upper - self.below(upper as usize / 2) as i64
    }
}
