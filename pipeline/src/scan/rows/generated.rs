//! Matches the values that the fixtures of two tests have generated, such as UUIDs and password
//! hashes, so that requests from the two tests can race on one database.
//!
//! A request carries these values in its URL, its signed cookies and its memory, where they cannot
//! be replaced. So the race starts from the rows of one test. For the request of the other test,
//! the proxy translates the values on their way to and from the database, according to a [`Swap`].
//! That request therefore still sees the values of its own test.
//!
//! Only UUIDs and random-looking parts of strings count as generated. Two tests are not paired if
//! their rows differ in anything else, such as names from Faker, or IDs from a sequence that is not
//! reset. An encrypted string looks random too, and is assumed to mean the same in both tests.

mod locks;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::{Captures, Regex};
use rowlock_model::redact;
use rowlock_real::proxy::{Substitution, Swap};

pub(crate) use self::locks::may_lack_lock;

/// The minimum number of random characters in a generated value. The proxy replaces such a value
/// wherever it occurs in SQL or results, so it must be too long to occur by chance.
const RANDOM_LENGTH_MIN: usize = 8;

/// Matches a *word*, which is a part of a string that is long enough to be a generated value. Its
/// characters are those of hexadecimal numbers, Base64 and password hashes.
static WORD: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = format!("[A-Za-z0-9+/_.$-]{{{RANDOM_LENGTH_MIN},}}");
    Regex::new(&pattern).expect("the pattern is valid")
});

/// A UUID, with or without hyphens.
static UUID: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"(?-u)[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|\b[[:xdigit:]]{32}\b";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Replaces each possibly generated part of `text` (each match of [`WORD`]) by its length, and
/// appends those parts to `words`. Two texts that differ only in generated values thus give the
/// same result.
pub(crate) fn take_words<'a>(text: &'a str, words: &mut Vec<String>) -> Cow<'a, str> {
    WORD.replace_all(text, |found: &Captures<'_>| {
        words.push(found[0].to_owned());
        format!("\0{}\0", found[0].len())
    })
}

/// Returns whether a text looks like random characters, and not like a name or a number.
///
/// In random hexadecimal or Base64 text, almost every second character is a digit after a letter, a
/// letter after a digit, or a capital after a small letter. In a name such as `AwaitingReview2`,
/// few are.
fn looks_random(text: &str) -> bool {
    let is_break = |pair: &&[u8]| {
        pair.iter().all(u8::is_ascii_alphanumeric)
            && (pair[0].is_ascii_digit() != pair[1].is_ascii_digit()
                || pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase())
    };
    text.as_bytes().windows(2).filter(is_break).count() * 5 >= text.len()
}

/// Compares two different strings of equal length from two tests, and returns the pairs of
/// generated values in which they differ. A UUID is returned both with and without hyphens, since a
/// program may send either. Returns `None` if the strings differ in something that does not look
/// generated.
fn generated_parts(ours: &str, theirs: &str) -> Option<Vec<[String; 2]>> {
    if !UUID.split(ours).eq(UUID.split(theirs)) {
        return random_parts(ours, theirs).map(|parts| vec![parts]);
    }
    let [ours, theirs] = [ours, theirs].map(|word| {
        UUID.find_iter(word)
            .flat_map(|uuid| spellings(uuid.as_str()))
    });
    let different = ours.zip(theirs).filter(|(ours, theirs)| ours != theirs);
    Some(different.map(Into::into).collect())
}

/// Returns a UUID without and with hyphens.
fn spellings(uuid: &str) -> [String; 2] {
    let plain = uuid.replace('-', "");
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &plain[range]);
    [groups.concat(), groups.join("-")]
}

/// Removes the common prefix and suffix, such as the name of a hash function, from two strings of
/// equal length, and returns what remains of each. Returns `None` unless those remainders look
/// random.
fn random_parts(ours: &str, theirs: &str) -> Option<[String; 2]> {
    let differs = |at: &usize| ours.as_bytes()[*at] != theirs.as_bytes()[*at];
    let positions = Vec::from_iter((0..ours.len()).filter(differs));
    let range = *positions.first()?..*positions.last()? + 1;
    let parts = [ours, theirs].map(|word| word[range.clone()].to_owned());
    // Independent random values differ almost everywhere, unlike two encodings of similar data.
    let is_independent = positions.len() * 3 >= range.len() * 2;
    (range.len() >= RANDOM_LENGTH_MIN && is_independent && looks_random(&parts.concat()))
        .then_some(parts)
}

/// Returns the substitutions that translate the generated values of one test into those of another.
/// Each element of `words` has a string from the first test's rows and the corresponding string
/// from the second's, which must have the same length. `is_common` returns whether the databases of
/// both tests contain a text.
///
/// Returns `None` if the tests differ in more than generated values. A value that both databases
/// contain does not count as generated: it may be the fixed key of a status, for example.
pub(crate) fn swap(words: &BTreeSet<[&str; 2]>, is_common: impl Fn(&str) -> bool) -> Option<Swap> {
    let mut counterparts = BTreeMap::new();
    for [ours, theirs] in words.iter().filter(|[ours, theirs]| ours != theirs) {
        let parts = generated_parts(ours, theirs)?;
        counterparts.extend(parts.into_iter().map(<(String, String)>::from));
    }
    let substitutions = counterparts.iter().map(|(ours, theirs)| {
        Substitution::exact(ours, theirs).filter(|_| !is_common(ours) && !is_common(theirs))
    });
    let swap: Swap = substitutions.collect::<Option<_>>()?;
    // This fails if a value has two counterparts, as when a row refers to another parent in each
    // test.
    let is_complete = words
        .iter()
        .all(|[ours, theirs]| swap.apply(ours) == *theirs);
    is_complete.then_some(swap)
}

/// For each known secret in the `rows` of one test, registers the value that `swap` translates it
/// to as a secret too, so that reports mask it. The other test may never have sent its own token in
/// a request, in which case nothing else would identify that value as a secret.
pub(crate) fn keep_secrets(rows: &str, swap: &Swap) {
    for word in WORD.find_iter(rows).take_while(|_| !swap.is_empty()) {
        let counterpart = swap.apply(word.as_str());
        if counterpart != word.as_str() {
            keep_secret(word.as_str(), &counterpart);
        }
    }
}

/// If `value` is a known secret, registers `substitute` as one too, so that reports mask it. A
/// substitute can differ from the original in only one character, and so would reveal nearly all of
/// it.
pub(crate) fn keep_secret(value: &str, substitute: &str) {
    if redact::mask(value) != value {
        redact::remember(|secrets| secrets.add_field("password", substitute));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counterpart_of_a_secret_is_masked() {
        let [ours, theirs] = ["7f3a9c1e5b8d2f60a4c7", "c2e81b6d40f9a3751d8e"];
        redact::remember(|secrets| secrets.add_field("token", ours));
        keep_secrets(
            &format!("(1, '{ours}')"),
            &swap(&[[ours, theirs]].into(), |_| false).unwrap(),
        );
        assert_ne!(redact::mask(theirs), theirs);
    }
}
