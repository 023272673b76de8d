//! The other names of keys: former ones, which are accepted, and guesses, which get advice.

use super::reader::nearest;

/// The former name of each renamed key, and its current one.
const RENAMED: [(&str, &str); 2] = [("always", "never"), ("contention", "allow_no_contention")];

/// The words that other tools and the command line use, each with the key that is meant.
const SYNONYMS: [(&str, &str); 13] = [
    ("assert", "never"),
    ("instances", "count"),
    ("invariant", "never"),
    ("losses", "drops"),
    ("migrations", "setup_file"),
    ("on", "databases"),
    ("program", "command"),
    ("properties", "never"),
    ("property", "never"),
    ("query", "sql"),
    ("rows", "setup"),
    ("schema", "setup_file"),
    ("statement", "sql"),
];

/// The keys of `bounds`, which are easily written one level too high.
const BOUNDS: [&str; 12] = [
    "cancels",
    "clock",
    "crash_only",
    "crashes",
    "delays",
    "drops",
    "faults",
    "kills",
    "max_delay",
    "preemptions",
    "rounds",
    "sleeps",
];

pub(super) fn current_name(key: &str) -> &str {
    let renamed = RENAMED.iter().find(|(former, _)| *former == key);
    renamed.map_or(key, |(_, current)| current)
}

pub(super) fn former_name(key: &str) -> Option<&'static str> {
    let renamed = RENAMED.iter().find(|(_, current)| *current == key);
    renamed.map(|(former, _)| *former)
}

/// Returns the help for an unknown key in a table that accepts `valid`.
pub(super) fn advice(unknown: &str, valid: &[&str]) -> String {
    let current = current_name(unknown);
    if valid.contains(&"bounds") && BOUNDS.contains(&current) {
        return format!("set it in `bounds`, as in `bounds = {{ {current} = ... }}`");
    }
    let others = SYNONYMS.iter().chain(&RENAMED).copied();
    let others = others.filter(|(_, key)| valid.contains(key));
    let meanings: Vec<_> = valid.iter().map(|key| (*key, *key)).chain(others).collect();
    let words: Vec<&str> = meanings.iter().map(|(word, _)| *word).collect();
    let word = nearest(unknown, &words);
    match meanings.iter().find(|(known, _)| Some(*known) == word) {
        Some((_, key)) => format!("did you mean `{key}`?"),
        None => format!("valid keys: {}", valid.join(", ")),
    }
}
