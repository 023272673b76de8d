//! Matches server-generated UUIDs, from `UUID()` or `gen_random_uuid()`, between two runs. They
//! differ on every server, so they are compared up to a bijection, including when embedded in text.
//! The simulator marks its own UUIDs with a node field that is unlikely to occur in data.

use rowlock_model::Value;
use rowlock_model::server_id::UUID_NODE;

/// The length of a UUID in text form, and the positions of its dashes.
const LENGTH: usize = 36;
const DASHES: [usize; 4] = [8, 13, 18, 23];

/// A bijection between the UUIDs of two runs, each stored as 32 hexadecimal digits.
#[derive(Clone, Debug, Default)]
pub(super) struct UuidMap {
    pairs: Vec<(String, String)>,
    /// Whether UUIDs without the simulator's mark are paired too.
    pairs_unmarked: bool,
}

/// A UUID found in text: its byte range and its hexadecimal digits.
struct UuidMatch {
    start: usize,
    end: usize,
    digits: String,
}

/// Finds the first simulator-generated UUID in `text` at or after byte `from`.
fn find(text: &str, from: usize) -> Option<UuidMatch> {
    let lower = text.to_ascii_lowercase();
    let mut after = from;
    while let Some(at) = lower.get(after..)?.find(UUID_NODE) {
        let end = after + at + UUID_NODE.len();
        for length in [LENGTH, LENGTH - DASHES.len()] {
            let start = end.checked_sub(length).filter(|start| *start >= from);
            if let Some(start) = start
                && let Some(digits) = digits(&lower, start, length)
            {
                return Some(UuidMatch { start, end, digits });
            }
        }
        after = end;
    }
    None
}

/// Finds the first UUID of any origin in `text` at or after byte `from`.
fn find_unmarked(text: &str, from: usize) -> Option<UuidMatch> {
    let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_hexdigit);
    let mut starts = (from..text.len()).filter(|at| *at == 0 || !is_digit(at - 1));
    starts.find_map(|start| {
        let dashed = digits(text, start, LENGTH).map(|digits| (LENGTH, digits));
        let bare = LENGTH - DASHES.len();
        let undashed = || digits(text, start, bare).filter(|digits| is_generated(digits));
        let (length, digits) = dashed.or_else(|| Some((bare, undashed()?)))?;
        let end = start + length;
        (!is_digit(end)).then_some(UuidMatch { start, end, digits })
    })
}

/// Returns whether 32 hexadecimal digits have the version and variant of a generated UUID (RFC 9562,
/// section 4). Without dashes, nothing else distinguishes a UUID from a hash.
fn is_generated(digits: &str) -> bool {
    let digits = digits.as_bytes();
    matches!(digits[12], b'1' | b'4' | b'6' | b'7') && matches!(digits[16], b'8'..=b'b')
}

/// Returns the hexadecimal digits of the UUID of `length` characters at `start`, if there is one.
fn digits(text: &str, start: usize, length: usize) -> Option<String> {
    let part = text.get(start..start + length)?;
    let mut digits = String::new();
    for (at, c) in part.char_indices() {
        if length == LENGTH && DASHES.contains(&at) {
            if c != '-' {
                return None;
            }
        } else if c.is_ascii_hexdigit() {
            digits.push(c.to_ascii_lowercase());
        } else {
            return None;
        }
    }
    Some(digits)
}

impl UuidMap {
    /// Creates a map that pairs all UUIDs, not only those that the simulator generated.
    pub(super) fn unmarked() -> UuidMap {
        UuidMap {
            pairs: Vec::new(),
            pairs_unmarked: true,
        }
    }

    fn find(&self, text: &str, from: usize) -> Option<UuidMatch> {
        if self.pairs_unmarked {
            find_unmarked(text, from)
        } else {
            find(text, from)
        }
    }

    /// Pairs each UUID of `value` that has no partner yet with itself, unless the simulator has generated it.
    /// `value` is something that a client sends, so such a UUID is a constant or comes from the client.
    pub(super) fn adopt(&mut self, value: &Value) {
        match value {
            Value::Text(text) if self.pairs_unmarked => {
                let mut from = 0;
                while let Some(found) = self.find(text, from) {
                    if self.pairs.iter().all(|(known, _)| *known != found.digits) {
                        self.pairs.push((found.digits.clone(), found.digits));
                    }
                    from = found.end;
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.adopt(item)),
            _ => {}
        }
    }

    /// Returns whether two strings are equal up to the mapping. Pairs UUIDs that have not occurred
    /// before.
    pub(super) fn unify(&mut self, expected: &str, actual: &str) -> bool {
        let mut from = 0;
        while let Some(found) = self.find(expected, from) {
            if expected[from..found.start] != *actual.get(from..found.start).unwrap_or("\0") {
                return false;
            }
            let Some(other) = digits(actual, found.start, found.end - found.start) else {
                return false;
            };
            if !self.pair(&found.digits, &other) {
                return false;
            }
            from = found.end;
        }
        actual.get(from..) == Some(&expected[from..])
    }

    /// Compares byte strings in the same manner. They may hold a binary UUID or text.
    pub(super) fn unify_bytes(&mut self, expected: &[u8], actual: &[u8]) -> bool {
        if expected == actual {
            return true;
        }
        let e = hex::encode(expected);
        let g = hex::encode(actual);
        let is_paired = || e.ends_with(UUID_NODE) || (self.pairs_unmarked && is_generated(&e));
        if expected.len() == 16 && actual.len() == 16 && is_paired() {
            return self.pair(&e, &g);
        }
        match (std::str::from_utf8(expected), std::str::from_utf8(actual)) {
            (Ok(expected), Ok(actual)) => self.unify(expected, actual),
            _ => false,
        }
    }

    fn pair(&mut self, expected: &str, actual: &str) -> bool {
        let mut pairs = self.pairs.iter();
        match pairs.find(|(e, g)| e == expected || g == actual) {
            Some((e, g)) => e == expected && g == actual,
            None => {
                self.pairs.push((expected.to_owned(), actual.to_owned()));
                true
            }
        }
    }

    /// Maps a value to the one that the other server expects. Returns `None` if it contains no
    /// simulator UUID.
    ///
    /// # Errors
    /// Fails if the value contains a UUID that no earlier result has paired.
    pub(super) fn translate(&self, value: &Value) -> Result<Option<Value>, String> {
        let lookup = |digits: &str| {
            let pair = self.pairs.iter().find(|(e, _)| e == digits);
            pair.map(|(_, g)| g.clone())
                .ok_or_else(|| digits.to_owned())
        };
        match value {
            Value::Text(text) => {
                let mut out = String::new();
                let mut from = 0;
                while let Some(found) = self.find(text, from) {
                    out.push_str(&text[from..found.start]);
                    let matched = &text[found.start..found.end];
                    let upper = matched.chars().any(|c| c.is_ascii_uppercase());
                    let other = lookup(&found.digits)?;
                    let mut other = other.chars();
                    out.extend(matched.chars().map(|c| match c {
                        '-' => '-',
                        _ => {
                            let digit = other.next().unwrap_or('0');
                            if upper {
                                digit.to_ascii_uppercase()
                            } else {
                                digit
                            }
                        }
                    }));
                    from = found.end;
                }
                if from == 0 {
                    return Ok(None);
                }
                out.push_str(&text[from..]);
                Ok(Some(Value::text(out)))
            }
            Value::Bytes(bytes) if bytes.len() == 16 && hex::encode(bytes).ends_with(UUID_NODE) => {
                let other = lookup(&hex::encode(bytes))?;
                let bytes = hex::decode(&other).map_err(|_| other)?;
                Ok(Some(Value::Bytes(bytes.into())))
            }
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "00000001-7a1e-11f0-8000-726f776c6f63";
    const SECOND: &str = "00000002-7a1e-11f0-8000-726f776c6f63";
    const LIVE: &str = "6ccd780c-baba-1026-9564-5b8c656024db";
    const OTHER: &str = "7ccd780c-baba-1026-9564-5b8c656024db";

    #[test]
    fn uuid_mapping_is_bijective() {
        let mut uuids = UuidMap::default();
        assert!(uuids.unify(OWN, LIVE));
        assert!(uuids.unify(OWN, LIVE));
        assert!(
            !uuids.unify(OWN, OTHER),
            "one simulated UUID cannot match two live UUIDs"
        );
        assert!(
            !uuids.unify(SECOND, LIVE),
            "two simulated UUIDs cannot match one live UUID"
        );
        assert!(uuids.unify(SECOND, OTHER));
    }

    #[test]
    fn matches_embedded_undashed_and_binary_uuids() {
        let mut uuids = UuidMap::default();
        assert!(uuids.unify(&format!("w-{OWN}/{SECOND}!"), &format!("w-{LIVE}/{OTHER}!")));
        assert!(!uuids.unify(&format!("w-{OWN}"), &format!("v-{LIVE}")));
        assert!(!uuids.unify(&format!("{OWN}x"), LIVE));
        let bare = |text: &str| text.replace('-', "").to_uppercase();
        assert!(uuids.unify(&bare(OWN), &bare(LIVE)));
        let binary = |text: &str| hex::decode(bare(text)).unwrap();
        assert!(uuids.unify_bytes(&binary(OWN), &binary(LIVE)));
        assert!(!uuids.unify_bytes(&binary(SECOND), &binary(LIVE)));
        let translated = uuids.translate(&Value::Bytes(binary(SECOND).into()));
        assert_eq!(translated, Ok(Some(Value::Bytes(binary(OTHER).into()))));
    }

    #[test]
    fn other_text_compares_literally() {
        let mut uuids = UuidMap::default();
        assert!(uuids.unify("é", "é"));
        assert!(!uuids.unify("é", "e"));
        assert!(
            !uuids.unify(LIVE, OTHER),
            "UUIDs not generated by the simulator compare literally"
        );
    }

    #[test]
    fn arguments_are_translated() {
        let mut uuids = UuidMap::default();
        let text = Value::text(format!("job {OWN}"));
        assert!(uuids.translate(&text).is_err());
        assert!(uuids.unify(OWN, LIVE));
        let expected = Value::text(format!("job {LIVE}"));
        assert_eq!(uuids.translate(&text), Ok(Some(expected)));
        assert_eq!(uuids.translate(&Value::text("job")), Ok(None));
    }
}
