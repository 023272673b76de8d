//! Computes the 128-bit digests of objects, optionally with renamed sessions and relative
//! timestamps.

use std::cell::{Cell, RefCell};
use std::hash::Hasher;

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

/// A renaming of sessions and of the strings that name their clients, used for symmetry reduction.
/// States that are equal after a renaming differ only in the identities of their sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Renaming {
    /// Identifies the renaming, so that renamed digests can be cached. The value 0 disables
    /// caching.
    pub number: u32,
    /// The new ID of each session. Sessions past the end keep their IDs.
    pub sessions: Vec<u8>,
    /// Pairs of a string and its replacement.
    pub texts: Vec<(std::sync::Arc<str>, std::sync::Arc<str>)>,
    /// Strings that are hashed as the given number instead.
    pub labels: Vec<(std::sync::Arc<str>, u64)>,
}

thread_local! {
    /// Whether a renaming is active. Thread-local because digests are computed far below the caller
    /// that decides this.
    static IS_RENAMING: Cell<bool> = const { Cell::new(false) };
    static RENAMING: RefCell<Renaming> = RefCell::default();
    /// The timestamp to which digests are relative.
    static ORIGIN: Cell<i64> = const { Cell::new(0) };
}

/// A guard that makes digests hash timestamps relative to an origin until it is dropped.
pub(super) struct RelativeTimeGuard;

impl RelativeTimeGuard {
    #[inline]
    pub(super) fn new(micros: i64) -> RelativeTimeGuard {
        ORIGIN.set(micros);
        RelativeTimeGuard
    }
}

impl Drop for RelativeTimeGuard {
    #[inline]
    fn drop(&mut self) {
        ORIGIN.set(0);
    }
}

impl Renaming {
    /// Returns whether a renaming is active.
    pub fn is_active() -> bool {
        IS_RENAMING.get()
    }

    /// Runs `digest` with this renaming applied to everything that it hashes.
    pub fn apply<R>(&self, digest: impl FnOnce() -> R) -> R {
        RENAMING.with_borrow_mut(|renaming| {
            renaming.sessions.clone_from(&self.sessions);
            renaming.texts.clone_from(&self.texts);
            renaming.labels.clone_from(&self.labels);
        });
        /// Ends the renaming, also after a panic.
        struct Guard;
        impl Drop for Guard {
            fn drop(&mut self) {
                IS_RENAMING.set(false);
            }
        }
        IS_RENAMING.set(true);
        let _guard = Guard;
        digest()
    }

    /// Runs `digest` without the active renaming, and with absolute timestamps.
    #[inline]
    pub(crate) fn suspend(digest: impl FnOnce()) {
        let was_renaming = IS_RENAMING.replace(false);
        let origin = ORIGIN.replace(0);
        digest();
        IS_RENAMING.set(was_renaming);
        ORIGIN.set(origin);
    }

    /// Returns the number that `session` has under the active renaming, if there is one.
    pub fn active_number(session: SessionId) -> u8 {
        if IS_RENAMING.get() {
            RENAMING.with_borrow(|renaming| renaming.session(session.0))
        } else {
            session.0
        }
    }

    fn session(&self, session: u8) -> u8 {
        let new = self.sessions.get(usize::from(session));
        new.copied().unwrap_or(session)
    }
}

/// A hasher with 128 bits of output that is stable across runs, builds and endianness.
///
/// It has two 64-bit halves, each a chain of multiplications whose 128-bit products are folded. The
/// halves use different constants, so a collision requires both to collide. It is not
/// cryptographically secure.
#[derive(Clone, Copy, Debug)]
pub struct Digest {
    a: u64,
    b: u64,
}

const A: u64 = 0x9e37_79b9_7f4a_7c15;
const B: u64 = 0xd6e8_feb8_6659_fd93;
const C: u64 = 0xa076_1d64_78bd_642f;
const D: u64 = 0xe703_7ed1_a0b4_28db;

#[inline]
fn fold(x: u64, y: u64) -> u64 {
    let product = u128::from(x) * u128::from(y);
    (product as u64) ^ ((product >> 64) as u64)
}

impl Digest {
    /// Starts a digest. `domain` separates the digests of different kinds of object.
    #[inline]
    pub fn new(domain: u64) -> Digest {
        Digest {
            a: fold(domain ^ A, C),
            b: fold(domain ^ B, D),
        }
    }

    /// Adds one 64-bit word.
    #[inline]
    pub fn word(&mut self, x: u64) {
        self.a = fold(self.a ^ x ^ A, C);
        self.b = fold(self.b.wrapping_add(x) ^ B, D);
    }

    /// Adds a timestamp in microseconds, relative to the current time if absolute time is
    /// abstracted away. Infinite timestamps are never shifted.
    #[inline]
    pub fn timestamp(&mut self, micros: i64) {
        let is_far = micros == i64::MAX || micros == i64::MIN;
        let origin = if is_far { 0 } else { Digest::origin() };
        self.word(micros.wrapping_sub(origin) as u64);
    }

    /// Returns the timestamp to which digests are currently relative, or 0 if they are absolute. An
    /// object that cannot make its timestamps relative must add this value to its digest.
    #[inline]
    pub fn origin() -> i64 {
        ORIGIN.get()
    }

    /// Adds a 128-bit value, such as another digest.
    #[inline]
    pub fn wide(&mut self, x: u128) {
        self.word(x as u64);
        self.word((x >> 64) as u64);
    }

    /// Returns the 128-bit result.
    #[inline]
    pub fn finish128(mut self) -> u128 {
        self.word(0x5851_f42d_4c95_7f2d);
        let low = fold(self.a ^ self.b.rotate_left(32), A);
        let high = fold(self.b ^ self.a.rotate_left(17), B);
        (u128::from(high) << 64) | u128::from(low)
    }
}

impl Hasher for Digest {
    #[inline]
    fn finish(&self) -> u64 {
        (*self).finish128() as u64
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        if IS_RENAMING.get() {
            return RENAMING.with_borrow(|renaming| {
                let is_match = |text: &str| text.as_bytes() == bytes;
                if let Some((_, label)) = renaming.labels.iter().find(|(text, _)| is_match(text)) {
                    // No string ends with this length.
                    return self.wide(u128::from(u64::MAX) << 64 | u128::from(*label));
                }
                let found = renaming.texts.iter().find(|(text, _)| is_match(text));
                self.bytes(found.map_or(bytes, |(_, other)| other.as_bytes()));
            });
        }
        self.bytes(bytes);
    }

    #[inline]
    fn write_u8(&mut self, x: u8) {
        self.word(u64::from(x));
    }

    #[inline]
    fn write_u16(&mut self, x: u16) {
        self.word(u64::from(x));
    }

    #[inline]
    fn write_u32(&mut self, x: u32) {
        self.word(u64::from(x));
    }

    #[inline]
    fn write_u64(&mut self, x: u64) {
        self.word(x);
    }

    #[inline]
    fn write_u128(&mut self, x: u128) {
        if x >> 8 == SessionId::HASH_TAG >> 8 {
            self.word(u64::from(Renaming::active_number(SessionId(x as u8))));
        } else if x >> 64 == Value::TIMESTAMP_HASH_MARK >> 64 {
            self.timestamp(x as i64);
        } else {
            self.wide(x);
        }
    }

    #[inline]
    fn write_usize(&mut self, x: usize) {
        self.word(x as u64);
    }

    #[inline]
    fn write_i32(&mut self, x: i32) {
        self.word(i64::from(x) as u64);
    }

    #[inline]
    fn write_i64(&mut self, x: i64) {
        self.word(x as u64);
    }

    #[inline]
    fn write_isize(&mut self, x: isize) {
        self.word(x as i64 as u64);
    }
}

impl Digest {
    fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        // Hash the length too, so that "a" + "b" and "ab" differ.
        let mut last = [0u8; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last));
        self.word(bytes.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hash::Hash;

    fn of(x: impl Hash) -> u128 {
        let mut digest = Digest::new(1);
        x.hash(&mut digest);
        digest.finish128()
    }

    #[test]
    fn similar_inputs_differ_in_both_halves() {
        let mut seen = std::collections::BTreeSet::new();
        for i in 0..10_000u64 {
            for digest in [of(i), of((i, 0u64)), of((0u64, i, 1u8)), of(i.to_string())] {
                assert!(seen.insert(digest as u64), "low half repeats at {i}");
                assert!(
                    seen.insert((digest >> 64) as u64),
                    "high half repeats at {i}"
                );
            }
        }
        assert_ne!(of(("a", "b")), of(("ab", "")));
    }

    #[test]
    fn sessions_and_texts_are_renamed() {
        let state = |a: u8, b: u8, name: &str| of((SessionId(a), 7u8, SessionId(b), name));
        let renaming = Renaming {
            number: 0,
            sessions: vec![1, 0],
            texts: vec![("x".into(), "y".into())],
            labels: Vec::new(),
        };
        assert_ne!(state(0, 1, "x"), state(1, 0, "y"));
        let renamed = renaming.apply(|| state(0, 1, "x"));
        assert_eq!(renamed, state(1, 0, "y"));
        assert_eq!(renaming.apply(|| of(0u8)), of(0u8));
    }

    #[test]
    fn timestamps_are_relative_except_infinity() {
        let state = |t: i64| of((Value::TimestampTz(t), 7u8, Value::Timestamp(i64::MAX)));
        let relative = |origin: i64, t: i64| {
            let _relative = RelativeTimeGuard::new(origin);
            state(t)
        };
        assert_ne!(state(10), state(20));
        assert_eq!(relative(7, 10), relative(17, 20));
        assert_ne!(relative(7, 10), relative(17, 21));
        assert_eq!(state(10), relative(0, 10));
    }

    #[test]
    fn digest_is_stable() {
        // Fingerprints are compared only within a run and never determine hash table order, but
        // they must be equal in debug and release builds.
        let mut digest = Digest::new(1);
        digest.write_u8(1);
        digest.write_i64(-1);
        // `Hash for str` is avoided, because its output may change between Rust versions.
        digest.write(b"row");
        assert_eq!(
            digest.finish128(),
            0xe738_1e80_f100_6ef9_1fa2_62e0_85f9_ffd8
        );
    }
}
