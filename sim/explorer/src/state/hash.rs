//! 128-bit hashes of small records, designed to be summed into an incremental fingerprint.

use std::hash::{Hash, Hasher};

use rowlock_engine::discovery;
use rowlock_engine::splitmix::finalize;
use rowlock_engine::world::Digest;
use rustc_hash::FxHashSet;

/// Hashes three words. Only sums of these hashes are compared, so both halves go through a full
/// finalizer (that of SplitMix64, with two sets of constants).
#[inline(always)]
pub(crate) fn mix(tag: u64, a: u64, b: u64) -> u128 {
    let low = finalize(
        a.wrapping_mul(0x9e37_79b9_7f4a_7c15)
            ^ b.wrapping_add(0xd1b5_4a32_d192_ed03)
                .wrapping_mul(0xaef1_7502_108e_f2d9)
                .rotate_left(29)
            ^ tag.wrapping_mul(0x8cb9_2ba7_2f3d_8dd7).rotate_left(47),
    );
    let high = finalize(
        a.wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(17)
            ^ b.wrapping_add(0x2545_f491_4f6c_dd1d)
                .wrapping_mul(0xe703_7ed1_a0b4_28db)
            ^ tag.wrapping_mul(0xa076_1d64_78bd_642f).rotate_left(31),
    );
    u128::from(high) << 64 | u128::from(low)
}

/// Returns the digest of a value.
pub(crate) fn digest_of(value: &impl Hash) -> u128 {
    let mut digest = Digest::new(410);
    value.hash(&mut digest);
    digest.finish128()
}

/// The digests (hashes of the contents) of interned values, indexed by id. An id depends on the
/// order in which a search encounters the values, which differs between threads. A fingerprint
/// therefore contains the digest instead of the id.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    list: Vec<u128>,
    used: FxHashSet<u128>,
    /// Whether two different values have had the same digest, which can happen if `Hash` ignores a
    /// field that `Eq` compares. The later value was then given a substitute digest, so the digests
    /// depend on the order in which the values were encountered.
    pub(crate) has_collision: bool,
}

impl Digests {
    /// Adds the digest of a value that differs from all earlier ones.
    pub(crate) fn push(&mut self, mut digest: u128) {
        discovery::record();
        while !self.used.insert(digest) {
            self.has_collision = true;
            digest = digest_of(&(digest, self.list.len()));
        }
        self.list.push(digest);
    }

    /// Returns the digest for `id`, or 0 if it is no valid id.
    #[inline(always)]
    pub(crate) fn get(&self, id: u32) -> u128 {
        self.list.get(id as usize).copied().unwrap_or(0)
    }

    /// Returns all digests.
    pub(crate) fn all(&self) -> &FxHashSet<u128> {
        &self.used
    }

    /// Forgets all digests but the first `len`.
    pub(crate) fn truncate(&mut self, len: usize) {
        for removed in self.list.drain(len..) {
            self.used.remove(&removed);
        }
    }
}

/// A fingerprint used as a table key. It is stored as two words so that entries of the visited
/// table need no padding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StateKey([u64; 2]);

impl StateKey {
    /// Returns a uniformly distributed 64-bit hash of the key.
    #[inline]
    pub(crate) fn hash64(self) -> u64 {
        self.0[0] ^ self.0[1].rotate_left(32)
    }
}

impl From<u128> for StateKey {
    #[inline]
    fn from(fingerprint: u128) -> StateKey {
        StateKey([fingerprint as u64, (fingerprint >> 64) as u64])
    }
}

impl std::hash::Hash for StateKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0[0] ^ self.0[1].rotate_left(32));
    }
}
