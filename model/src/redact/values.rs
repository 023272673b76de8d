//! An index of known secrets, which finds them however they are quoted, escaped or cut off.
//!
//! There are too many ways to encode a value to list them. Instead, the secrets and the text are both
//! [folded](Folded) into a form in which those differences vanish.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::definition::is_uuid;
use super::{MIN_SECRET_LEN, Occurrence, Tag};

/// The length from which a secret is also recognized in Base64 and in hexadecimal.
const MIN_ENCODED_LEN: usize = 8;

/// How many bytes after an ellipsis are examined for the end of a secret.
const MAX_TAIL_LEN: usize = 100;

/// The length of the longest character reference, such as `&#x1f512;`.
const MAX_REFERENCE_LEN: usize = 10;

type Edge = [u8; MIN_SECRET_LEN];

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Values {
    /// The secrets as they were given.
    originals: BTreeMap<String, Option<Tag>>,
    /// The encodings in which each secret is searched for, such as plain, hexadecimal and Base64.
    /// Each is normalized as a [`Folded`] text.
    spellings: BTreeMap<Arc<[u8]>, Option<Tag>>,
    /// The first few bytes of each entry in `spellings`. They quickly rule out most positions of a
    /// text as the start of a secret.
    starts: BTreeSet<Edge>,
    /// The entries of `spellings`, indexed by their last few bytes. They are used to find the end
    /// of a secret whose start has been replaced by an ellipsis.
    ends: BTreeMap<Edge, Vec<Arc<[u8]>>>,
}

impl Values {
    pub(super) fn len(&self) -> usize {
        self.originals.len()
    }

    /// Adds a secret in all its encodings. `tag` is the checksum to show after its mask. If the
    /// secret already has a checksum, adding it again without one does not remove that.
    pub(super) fn insert(&mut self, value: &str, tag: Option<Tag>) {
        if self.originals.get(value).is_some_and(|known| *known >= tag) {
            return;
        }
        self.originals.insert(value.to_owned(), tag);
        self.insert_spelling(Folded::decoded(value), tag);
        self.insert_spelling(Folded::verbatim(value), tag);
        if let Some(other) = other_spelling_of_uuid(value) {
            self.insert_spelling(Folded::verbatim(&other), tag);
        }
        if value.len() < MIN_ENCODED_LEN {
            return;
        }
        self.insert_spelling(Folded::verbatim(&hex::encode(value)), tag);
        // Base64 encodes groups of three bytes. Inside longer data, such as `user:password`, a
        // value therefore has one of three encodings, depending on its offset.
        for skipped in 0..3 {
            let bytes = &value.as_bytes()[skipped..];
            let encoded = STANDARD_NO_PAD.encode(&bytes[..bytes.len() / 3 * 3]);
            self.insert_spelling(Folded::verbatim(&encoded), tag);
        }
    }

    fn insert_spelling(&mut self, folded: Folded, tag: Option<Tag>) {
        let spelling: Arc<[u8]> = folded.bytes.trim_ascii().into();
        let (Some(&start), Some(&end)) = (spelling.first_chunk(), spelling.last_chunk()) else {
            return;
        };
        if let Some(known) = self.spellings.get_mut(&spelling) {
            *known = tag.max(*known);
            return;
        }
        self.starts.insert(start);
        self.ends
            .entry(end)
            .or_default()
            .push(Arc::clone(&spelling));
        self.spellings.insert(spelling, tag);
    }

    /// Returns the occurrences of the secrets in `text`, in any order.
    pub(super) fn find(&self, text: &str) -> Vec<Occurrence> {
        if self.spellings.is_empty() {
            return Vec::new();
        }
        // Search the text both as it is and with its escapes decoded. Something that looks like an
        // escape may not be one, as in `LIKE '%4f9a'`.
        let mut found = self.find_in(&Folded::verbatim(text));
        if text.contains(['%', '\\', '&']) {
            found.extend(self.find_in(&Folded::decoded(text)));
        }
        for Occurrence { range, .. } in &mut found {
            *range = text.floor_char_boundary(range.start)..text.ceil_char_boundary(range.end);
        }
        found
    }

    fn find_in(&self, text: &Folded) -> Vec<Occurrence> {
        let bytes = &text.bytes[..];
        let mut found = Vec::new();
        let mut add = |start: usize, (len, tag): (usize, Option<Tag>)| {
            let range = text.sources[start].start..text.sources[start + len - 1].end;
            found.push(Occurrence { range, tag });
        };
        let ellipses = Vec::from_iter((0..bytes.len()).filter_map(|at| ellipsis(bytes, at)));
        for (at, start) in bytes.windows(MIN_SECRET_LEN).enumerate() {
            if !self.starts.contains(start) {
                continue;
            }
            let next = ellipses.get(ellipses.partition_point(|cut| cut.start < at + start.len()));
            let head = next.and_then(|cut| self.head(&bytes[at..cut.start]));
            if let Some(longest) = head.max(self.whole(&bytes[at..])) {
                add(at, longest);
            }
        }
        for cut in &ellipses {
            if let Some(tail) = self.tail(&bytes[cut.end..]) {
                add(cut.end, tail);
            }
        }
        found
    }

    /// Returns the length and the checksum of the longest secret that is a prefix of `text`.
    fn whole(&self, mut text: &[u8]) -> Option<(usize, Option<Tag>)> {
        loop {
            let bounds = (Bound::Unbounded, Bound::Included(text));
            let (spelling, tag) = self.spellings.range::<[u8], _>(bounds).next_back()?;
            let common = spelling
                .iter()
                .zip(text)
                .take_while(|(a, b)| a == b)
                .count();
            if common == spelling.len() {
                return Some((common, *tag));
            }
            text = &text[..common];
        }
    }

    /// If `text` is the beginning of a secret, as in a value that a report has truncated, returns
    /// the length of `text` and the checksum to show for it.
    fn head(&self, text: &[u8]) -> Option<(usize, Option<Tag>)> {
        let bounds = (Bound::Included(text), Bound::Unbounded);
        let mut following = self.spellings.range::<[u8], _>(bounds);
        let mut next = || {
            following
                .next()
                .filter(|(known, _)| known.starts_with(text))
        };
        let (_, tag) = next()?;
        // If several secrets begin with this text, it is unknown which one it is, so show no
        // checksum.
        let is_ambiguous = next().is_some_and(|(_, other)| other != tag);
        Some((text.len(), tag.filter(|_| !is_ambiguous)))
    }

    /// Returns the length of the longest prefix of `text` that is the end of some secret, as in a
    /// value whose beginning has been cut off. The checksum in the result is always `None`.
    fn tail(&self, text: &[u8]) -> Option<(usize, Option<Tag>)> {
        let is_tail = |len: &usize| {
            let candidates = self.ends.get(&text[len - MIN_SECRET_LEN..*len]);
            candidates.is_some_and(|all| all.iter().any(|known| known.ends_with(&text[..*len])))
        };
        let lengths = MIN_SECRET_LEN..=text.len().min(MAX_TAIL_LEN);
        Some((lengths.rev().find(is_tail)?, None))
    }
}

/// Removes the hyphens of a UUID, or adds them if it has none. An ORM may store a UUID as 32 hexadecimal
/// digits, while a URL has it with hyphens.
fn other_spelling_of_uuid(value: &str) -> Option<String> {
    if is_uuid(value) {
        return Some(value.replace('-', ""));
    }
    let is_plain = value.len() == 32 && value.bytes().all(|b| b.is_ascii_hexdigit());
    is_plain.then(|| {
        [0..8, 8..12, 12..16, 16..20, 20..32]
            .map(|group| &value[group])
            .join("-")
    })
}

/// Returns the range of the ellipsis (`…` or `...`) that starts at byte `at`, if there is one.
fn ellipsis(text: &[u8], at: usize) -> Option<Range<usize>> {
    let marks = ["…", "...", " ..."];
    let mark = marks
        .iter()
        .find(|mark| text[at..].starts_with(mark.as_bytes()))?;
    Some(at..at + mark.len())
}

/// Text that has been normalized so that differences in quoting and escaping disappear. It is in
/// lowercase, has no quotes or backslashes, and has one space for each sequence of whitespace and
/// `+`.
#[derive(Default)]
struct Folded {
    bytes: Vec<u8>,
    /// For each byte of the normalized text, the byte range of the original text that it came from.
    sources: Vec<Range<usize>>,
}

impl Folded {
    fn verbatim(text: &str) -> Folded {
        let mut folded = Folded::default();
        for (at, byte) in text.bytes().enumerate() {
            folded.push(byte, at..at + 1);
        }
        folded
    }

    /// Normalizes `text` like [`Folded::verbatim`], but first decodes the escapes of URLs, JSON and
    /// HTML.
    fn decoded(text: &str) -> Folded {
        let mut folded = Folded::default();
        let mut at = 0;
        while let Some(&byte) = text.as_bytes().get(at) {
            let rest = text.get(at..).unwrap_or_default();
            let mut len = 1;
            if let Some(byte) = percent_escape(rest) {
                len = 3;
                folded.push(byte, at..at + len);
            } else if let Some((c, escape_len)) = backslash_escape(rest).or_else(|| reference(rest))
            {
                len = escape_len;
                for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                    folded.push(byte, at..at + len);
                }
            } else {
                folded.push(byte, at..at + len);
            }
            at += len;
        }
        folded
    }

    fn push(&mut self, byte: u8, source: Range<usize>) {
        let byte = match byte {
            b'\'' | b'"' | b'\\' => return,
            b'+' | b'\t'..=b'\r' => b' ',
            _ => byte.to_ascii_lowercase(),
        };
        if byte != b' ' || self.bytes.last() != Some(&b' ') {
            self.bytes.push(byte);
            self.sources.push(source);
        }
    }
}

fn percent_escape(text: &str) -> Option<u8> {
    u8::from_str_radix(text.strip_prefix('%')?.get(..2)?, 16).ok()
}

/// Returns the character and the length of the escape of JSON (RFC 8259, section 7) that starts `text`.
fn backslash_escape(text: &str) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    match text.strip_prefix('\\')?.chars().next()? {
        '\\' => Some(('\\', 2)),
        'n' | 'r' | 't' => Some((' ', 2)),
        _ => {
            let units = [unit(0)?, unit(6).unwrap_or_default()];
            let c = char::decode_utf16(units).next()?.ok()?;
            Some((c, 6 * c.len_utf16()))
        }
    }
}

/// Returns the character and the length of the character reference of HTML that starts `text`.
fn reference(text: &str) -> Option<(char, usize)> {
    let rest = text.strip_prefix('&')?;
    let name = &rest[..rest
        .bytes()
        .take(MAX_REFERENCE_LEN)
        .position(|b| b == b';')?];
    let c = match name {
        "amp" => '&',
        "lt" => '<',
        "gt" => '>',
        "quot" | "apos" => '"',
        _ => {
            let number = name.strip_prefix('#')?;
            let code = match number.strip_prefix(['x', 'X']) {
                Some(digits) => u32::from_str_radix(digits, 16),
                None => number.parse(),
            };
            char::from_u32(code.ok()?)?
        }
    };
    Some((c, name.len() + 2))
}
