//! The form in which the body of a response, or the standard output of a process, is compared.

use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3Default;

/// The maximum number of bytes that a `Content` stores. Beyond that, it keeps only their hash.
const TEXT_MAX_BYTES: usize = 256 << 10;

/// Collects any number of bytes in bounded memory.
#[derive(Clone, Default)]
pub(crate) struct Content {
    start: Vec<u8>,
    /// The hash of all bytes, once they are too many to keep.
    hasher: Option<Box<Xxh3Default>>,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").finish_non_exhaustive()
    }
}

impl Content {
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        if self.hasher.is_none() && self.start.len() + bytes.len() <= TEXT_MAX_BYTES {
            self.start.extend(bytes);
            return;
        }
        let hasher = self.hasher.get_or_insert_default();
        hasher.update(&std::mem::take(&mut self.start));
        hasher.update(bytes);
    }

    /// Returns the collected bytes as text. If they exceed 256 KiB or are not UTF-8, returns their
    /// hash instead, in the form `digest-0123456789abcdef`.
    pub(crate) fn text(&self) -> Arc<str> {
        let digest = match (&self.hasher, str::from_utf8(&self.start)) {
            (None, Ok(text)) => return text.into(),
            (None, Err(_)) => xxhash_rust::xxh3::xxh3_64(&self.start),
            (Some(hasher), _) => hasher.digest(),
        };
        format!("digest-{digest:016x}").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(parts: &[&[u8]]) -> Arc<str> {
        let mut content = Content::default();
        parts.iter().for_each(|part| content.append(part));
        content.text()
    }

    #[test]
    fn a_character_may_arrive_in_parts() {
        assert_eq!(&*text_of(&[b"caf\xc3", b"\xa9"]), "café");
    }

    #[test]
    fn a_digest_depends_on_every_byte_and_not_on_the_parts() {
        let long = vec![b'a'; TEXT_MAX_BYTES];
        let digest = text_of(&[b"a", &long, b"b"]);
        assert!(digest.starts_with("digest-"));
        assert_eq!(digest, text_of(&[&long, b"ab"]));
        assert_ne!(digest, text_of(&[&long, b"ac"]));
        assert_ne!(digest, text_of(&[b"b", &long, b"b"]));
        assert_ne!(text_of(&[b"\xff"]), text_of(&[b"\xfe"]));
    }
}
