//! Tells random text, such as the key of an invitation, from a name that a person has chosen, such as
//! `oauth2_client_timeout`.
//!
//! Both can be long and can contain digits, so the test examines each pair of adjacent characters. In a
//! name, most pairs also occur in English words. In random text, more than half of them usually do not.

/// For each letter from `a` to `z`, the letters that commonly follow it. These are the 300 most frequent of
/// the 676 pairs in the vocabulary of programs and their manuals.
const COMMON_SUCCESSORS: [&str; 26] = [
    "bcdfgiklmnprstuvwxy",
    "aceijlorsuy",
    "acehiklmorstu",
    "adefilnorstu",
    "abcdefgiklmnopqrstvwxy",
    "aefilorstu",
    "aeghilnorsu",
    "aeiort",
    "abcdefglmnoprstvxz",
    "u",
    "eilns",
    "acdeilnopstuy",
    "abdeilmopstu",
    "acdefgiklnopstuv",
    "abcdfgiklmnoprstuvw",
    "adefiloprstuy",
    "u",
    "abcdefgiklmnoprstuvwy",
    "acdefghiklmoprstuy",
    "abcdefhilmnoprstuwy",
    "abcdefgilmnoprst",
    "aeio",
    "aehinors",
    "ceipt",
    "einpst",
    "e",
];

/// The minimum length of random text, in bytes.
const MIN_LEN: usize = 8;

/// The minimum number of adjacent character pairs that are unusual in English words for a text to
/// count as random. A short name such as `myAppUrl` can have three.
const MIN_UNUSUAL_PAIRS: usize = 4;

/// The length from which an alphanumeric text counts as random if it has no separators and no mixed
/// case. A name of this length would be divided into words.
const MIN_UNDIVIDED_LEN: usize = 24;

/// Returns whether a value looks random, or has a random part, as `invitation_x7Kq2mZp` does. A sentence, an
/// email address or a decimal number never does.
pub(super) fn is_random(value: &str) -> bool {
    if value.contains([' ', '@']) {
        return false;
    }
    let parts = value.split(|c: char| !c.is_ascii_alphanumeric());
    parts
        .chain([value])
        .filter(|text| text.len() >= MIN_LEN && text.bytes().any(|b| b.is_ascii_alphabetic()))
        .any(|text| {
            text.bytes().all(|b| b.is_ascii_hexdigit())
                || is_long_and_undivided(text)
                || has_many_unusual_pairs(text)
        })
}

fn is_long_and_undivided(text: &str) -> bool {
    let has_both_cases = text.contains(char::is_lowercase) && text.contains(char::is_uppercase);
    text.len() >= MIN_UNDIVIDED_LEN
        && !has_both_cases
        && text.bytes().all(|b| b.is_ascii_alphanumeric())
}

/// Returns whether more than a third of the pairs of adjacent characters, and at least
/// [`MIN_UNUSUAL_PAIRS`], would be unusual in an English word. Pairs of two digits and pairs with a
/// separator are not counted, because they occur in names and in random text alike.
fn has_many_unusual_pairs(text: &str) -> bool {
    let pairs = text.as_bytes().windows(2).filter(|pair| {
        pair.iter().all(u8::is_ascii_alphanumeric) && !pair.iter().all(u8::is_ascii_digit)
    });
    let unusual = pairs
        .clone()
        .filter(|pair| !is_common_pair(pair[0], pair[1]))
        .count();
    unusual >= MIN_UNUSUAL_PAIRS && 3 * unusual > pairs.count()
}

fn is_common_pair(first: u8, second: u8) -> bool {
    if !first.is_ascii_alphabetic() || (first.is_ascii_lowercase() && second.is_ascii_uppercase()) {
        return false;
    }
    let successors = COMMON_SUCCESSORS[usize::from(first.to_ascii_lowercase() - b'a')];
    successors.as_bytes().contains(&second.to_ascii_lowercase())
}
