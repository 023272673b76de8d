//! The hash functions from which programs derive advisory lock keys. The exact values matter,
//! because separate programs must compute the same key.

use crc::{CRC_32_ISO_HDLC, Crc};
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest as _, Sha224, Sha256, Sha384, Sha512};

const INIT: u32 = 0x9e37_79b9 + 3_923_095;

/// The three-word state of Bob Jenkins' lookup3 hash.
struct State {
    a: u32,
    b: u32,
    c: u32,
}

impl State {
    fn mix(&mut self) {
        let mut a = self.a;
        let mut b = self.b;
        let mut c = self.c;
        a = a.wrapping_sub(c) ^ c.rotate_left(4);
        c = c.wrapping_add(b);
        b = b.wrapping_sub(a) ^ a.rotate_left(6);
        a = a.wrapping_add(c);
        c = c.wrapping_sub(b) ^ b.rotate_left(8);
        b = b.wrapping_add(a);
        a = a.wrapping_sub(c) ^ c.rotate_left(16);
        c = c.wrapping_add(b);
        b = b.wrapping_sub(a) ^ a.rotate_left(19);
        a = a.wrapping_add(c);
        c = c.wrapping_sub(b) ^ b.rotate_left(4);
        b = b.wrapping_add(a);
        self.a = a;
        self.b = b;
        self.c = c;
    }

    fn finish(&mut self) {
        let mut a = self.a;
        let mut b = self.b;
        let mut c = self.c;
        c = (c ^ b).wrapping_sub(b.rotate_left(14));
        a = (a ^ c).wrapping_sub(c.rotate_left(11));
        b = (b ^ a).wrapping_sub(a.rotate_left(25));
        c = (c ^ b).wrapping_sub(b.rotate_left(16));
        a = (a ^ c).wrapping_sub(c.rotate_left(4));
        b = (b ^ a).wrapping_sub(a.rotate_left(14));
        c = (c ^ b).wrapping_sub(b.rotate_left(24));
        self.a = a;
        self.b = b;
        self.c = c;
    }

    fn from_bytes(bytes: &[u8], seed: u64) -> State {
        let start = INIT.wrapping_add(bytes.len() as u32);
        let mut state = State {
            a: start,
            b: start,
            c: start,
        };
        if seed != 0 {
            state.a = state.a.wrapping_add((seed >> 32) as u32);
            state.b = state.b.wrapping_add(seed as u32);
            state.mix();
        }
        let (chunks, remainder) = bytes.as_chunks::<12>();
        for chunk in chunks {
            let word =
                |i: usize| u32::from_le_bytes([chunk[i], chunk[i + 1], chunk[i + 2], chunk[i + 3]]);
            state.a = state.a.wrapping_add(word(0));
            state.b = state.b.wrapping_add(word(4));
            state.c = state.c.wrapping_add(word(8));
            state.mix();
        }
        for (i, byte) in remainder.iter().enumerate() {
            let byte = u32::from(*byte);
            match i {
                0..4 => state.a = state.a.wrapping_add(byte << (8 * i)),
                4..8 => state.b = state.b.wrapping_add(byte << (8 * (i - 4))),
                // The lowest byte of the third word is reserved for the length.
                _ => state.c = state.c.wrapping_add(byte << (8 * (i - 7))),
            }
        }
        state.finish();
        state
    }
}

/// Implements PostgreSQL's `hashtext`.
pub fn hash_text(bytes: &[u8]) -> i32 {
    State::from_bytes(bytes, 0).c as i32
}

/// Implements PostgreSQL's `hashtextextended`.
pub fn hash_text_extended(bytes: &[u8], seed: i64) -> i64 {
    let state = State::from_bytes(bytes, seed as u64);
    ((u64::from(state.b) << 32) | u64::from(state.c)) as i64
}

/// Returns the SHA-2 digest with the given length in bits.
pub fn sha(bits: u16, bytes: &[u8]) -> Vec<u8> {
    match bits {
        224 => Sha224::digest(bytes).to_vec(),
        384 => Sha384::digest(bytes).to_vec(),
        512 => Sha512::digest(bytes).to_vec(),
        _ => Sha256::digest(bytes).to_vec(),
    }
}

/// Returns the MD5 digest as 32 hexadecimal digits (RFC 1321).
pub fn md5(bytes: &[u8]) -> String {
    hex::encode(Md5::digest(bytes))
}

/// Returns the SHA-1 digest as 40 hexadecimal digits (RFC 3174).
pub fn sha1(bytes: &[u8]) -> String {
    hex::encode(Sha1::digest(bytes))
}

/// Returns the CRC-32 checksum of IEEE 802.3, which MySQL's `CRC32` computes.
pub fn crc32(bytes: &[u8]) -> u32 {
    static CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);
    CRC.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_match_the_published_test_vectors() {
        // RFC 1321, RFC 3174, FIPS 180-2 and the MySQL manual's example for `CRC32`.
        assert_eq!(md5(b"abc"), "900150983cd24fb0d6963f7d28e17f72");
        assert_eq!(sha1(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(
            hex::encode(sha(256, b"abc")),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        assert_eq!(crc32(b"MySQL"), 3_259_397_556);
    }
}
