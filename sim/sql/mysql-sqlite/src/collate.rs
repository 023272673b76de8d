//! String comparison and pattern matching under a collation.

use std::cmp::Ordering;

use crate::limits;
use crate::types::{Collation, CollationOrder};
use rowlock_engine::interrupt;
use rowlock_model::DbError;

/// Compares two strings under `collation`.
pub(super) fn compare(collation: Collation, a: &str, b: &str) -> Ordering {
    // Comparing under a collation is much slower than copying.
    interrupt::charge(a.len().saturating_mul(16));
    if a == b {
        return Ordering::Equal;
    }
    match collation.order() {
        CollationOrder::Bytes => a.as_bytes().cmp(b.as_bytes()),
        CollationOrder::NoCase => {
            let fold = |byte: u8| byte.to_ascii_lowercase();
            a.bytes().map(fold).cmp(b.bytes().map(fold))
        }
        CollationOrder::RTrim => {
            let cut = |s: &str| s.trim_end_matches(' ').len();
            a.as_bytes()[..cut(a)].cmp(&b.as_bytes()[..cut(b)])
        }
        CollationOrder::General => {
            let a = a.chars().map(general_weight);
            let b = b.chars().map(general_weight);
            compare_padded(a, b, general_weight(' '))
        }
        CollationOrder::CodePoints => {
            let a = a.chars().map(u32::from);
            let b = b.chars().map(u32::from);
            compare_padded(a, b, u32::from(' '))
        }
        CollationOrder::Unicode { old, padded } => {
            let a = unicode_weights(a, old);
            let b = unicode_weights(b, old);
            if padded {
                compare_padded(a, b, SPACE)
            } else {
                a.cmp(b)
            }
        }
    }
}

/// Compares two weight sequences, padding the shorter one with `space`, the weight of a space.
fn compare_padded(
    mut a: impl Iterator<Item = u32>,
    mut b: impl Iterator<Item = u32>,
    space: u32,
) -> Ordering {
    loop {
        match (a.next(), b.next()) {
            (None, None) => return Ordering::Equal,
            (x, y) => match x.unwrap_or(space).cmp(&y.unwrap_or(space)) {
                Ordering::Equal => {}
                other => return other,
            },
        }
    }
}

/// Returns the `utf8mb4_general_ci` weight: the code point of the uppercase letter without its
/// accent.
fn general_weight(c: char) -> u32 {
    match base_letter(c) {
        Some(base) => u32::from(base.to_ascii_uppercase()),
        None if c == 'ß' => u32::from(b'S'),
        None => c.to_uppercase().next().map_or(c as u32, |u| u as u32),
    }
}

/// Whitespace, punctuation, symbols and digits, in the order of the default Unicode collation
/// table.
const SYMBOLS: &str = "\t\n\u{b}\u{c}\r _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$0123456789";

/// The same characters in the order of UCA 4 (the basis of `utf8mb4_unicode_ci`) and UCA 5.2.
const SYMBOLS_UCA4: &str = "\t\n\u{b}\u{c}\r `^_-,;:!?.'\"()[]{}@*/\\&#%+<=>|~$0123456789";

/// The weight of a space.
const SPACE: u32 = 6;

/// Returns the primary Unicode collation weights for ASCII and Latin-1 letters. Other characters
/// sort after them, by lowercase code point.
fn unicode_weights(text: &str, old: bool) -> impl Iterator<Item = u32> {
    let weights = text.chars().map(move |c| match c {
        'ß' => [Some(letter_weight('s')), Some(letter_weight('s'))],
        'æ' | 'Æ' if !old => [Some(letter_weight('a')), Some(letter_weight('e'))],
        _ => [unicode_weight(c, old), None],
    });
    weights.flatten().flatten()
}

fn letter_weight(c: char) -> u32 {
    200 + c as u32
}

fn unicode_weight(c: char, old: bool) -> Option<u32> {
    if let Some(base) = base_letter(c) {
        return Some(letter_weight(base.to_ascii_lowercase()));
    }
    let symbols = if old { SYMBOLS_UCA4 } else { SYMBOLS };
    if let Some(position) = symbols.chars().position(|candidate| candidate == c) {
        return Some(position as u32 + 1);
    }
    if c.is_ascii_control() {
        // Control characters are ignorable.
        return None;
    }
    Some(1_000 + c.to_lowercase().next().map_or(c as u32, |l| l as u32))
}

/// Returns the unaccented ASCII letter for an ASCII or Latin-1 letter.
fn base_letter(c: char) -> Option<char> {
    Some(match c {
        'a'..='z' | 'A'..='Z' => c,
        'À'..='Å' | 'à'..='å' => 'a',
        'Ç' | 'ç' => 'c',
        'È'..='Ë' | 'è'..='ë' => 'e',
        'Ì'..='Ï' | 'ì'..='ï' => 'i',
        'Ñ' | 'ñ' => 'n',
        'Ò'..='Ö' | 'ò'..='ö' => 'o',
        'Ù'..='Ü' | 'ù'..='ü' => 'u',
        'Ý' | 'ý' | 'ÿ' => 'y',
        _ => return None,
    })
}

/// Returns whether two characters are equal for pattern matching.
fn chars_equal(collation: Collation, a: char, b: char) -> bool {
    match collation.order() {
        CollationOrder::Bytes | CollationOrder::CodePoints | CollationOrder::RTrim => a == b,
        CollationOrder::NoCase => a.eq_ignore_ascii_case(&b),
        CollationOrder::General | CollationOrder::Unicode { .. } => {
            general_weight(a) == general_weight(b)
        }
    }
}

/// Returns whether `text` matches a `LIKE` pattern.
pub fn like(collation: Collation, text: &str, pattern: &str, escape: Option<char>) -> bool {
    let equal = |expected, c| chars_equal(collation, expected, c);
    rowlock_engine::like::matches(text, pattern, escape, equal).unwrap_or(false)
}

/// Returns whether `text` matches a SQLite `GLOB` pattern: `*`, `?`, `[a-z]`, `[^a-z]`.
pub(super) fn glob(text: &str, pattern: &str) -> Result<bool, DbError> {
    let pattern: Vec<char> = pattern.chars().collect();
    let mut text = text.chars();
    let mut pattern = &pattern[..];
    // Only the last `*` needs to be retried: it can absorb whatever an earlier one could.
    let mut retry = None;
    loop {
        if let ['*', rest @ ..] = pattern {
            pattern = rest;
            retry = Some((text.clone(), rest));
            continue;
        }
        let Some(c) = text.next() else {
            return Ok(pattern.is_empty());
        };
        limits::work(if pattern.first() == Some(&'[') {
            pattern.len() / 64
        } else {
            0
        })?;
        match (glob_step(c, pattern), &mut retry) {
            (Some(rest), _) => pattern = rest,
            (None, Some((start, rest))) => {
                start.next();
                text = start.clone();
                pattern = *rest;
            }
            (None, None) => return Ok(false),
        }
    }
}

/// Returns the rest of `pattern` if its first element, which is not `*`, matches `c`.
fn glob_step(c: char, pattern: &[char]) -> Option<&[char]> {
    let (negated, set) = match pattern {
        ['[', '^', set @ ..] => (true, set),
        ['[', set @ ..] => (false, set),
        [first, rest @ ..] => return (*first == '?' || *first == c).then_some(rest),
        [] => return None,
    };
    // A closing bracket at the start of the set is a literal.
    let close = 1 + set.iter().skip(1).position(|x| *x == ']')?;
    let mut members = &set[..close];
    let mut found = false;
    while let [low, rest @ ..] = members {
        let (high, rest) = match rest {
            ['-', high, rest @ ..] => (high, rest),
            _ => (low, rest),
        };
        found |= (*low..=*high).contains(&c);
        members = rest;
    }
    (found != negated).then_some(&set[close + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_collations_fold_case_and_accents() {
        let new = Collation::Utf8mb40900AiCi;
        let old = Collation::Utf8mb4GeneralCi;
        for (collation, a, b, order) in [
            (new, "a", "A", Ordering::Equal),
            (new, "é", "E", Ordering::Equal),
            (new, "a", "a ", Ordering::Less),
            (new, "ss", "ß", Ordering::Equal),
            (new, "_", "-", Ordering::Less),
            (new, "9", "a", Ordering::Less),
            (old, "a", "a ", Ordering::Equal),
            (old, "a", "A", Ordering::Equal),
            (old, "_", "a", Ordering::Greater),
            (old, "s", "ß", Ordering::Equal),
        ] {
            assert_eq!(compare(collation, a, b), order, "{a:?} {b:?}");
        }
    }

    #[test]
    fn like_and_glob_match_patterns() {
        let bin = Collation::Binary;
        assert!(like(bin, "abc", "a%", None));
        assert!(like(bin, "abc", "_b_", None));
        assert!(!like(bin, "abc", "A%", None));
        assert!(like(Collation::NoCase, "abc", "A%", None));
        assert!(like(bin, "10%", "10\\%", Some('\\')));
        assert!(glob("abc", "a*").unwrap());
        assert!(glob("abc", "a[a-c]?").unwrap());
        assert!(!glob("abc", "a[^a-c]?").unwrap());
        assert!(!glob("abc", "A*").unwrap());
    }
}
