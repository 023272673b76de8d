//! The advice for a key that does not exist: a former one, or a guess.

use super::reader::nearest;

/// The former name of each renamed key, its current name, and how to use that.
const RENAMED: [(&str, &str, &str); 2] = [
    ("always", "never", "keep its contents as they are"),
    (
        "contention",
        "allow_no_contention",
        "set it to `true` in place of `\"none\"`",
    ),
];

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

/// Returns the help for an unknown key in a table that accepts `valid`.
pub(super) fn advice(unknown: &str, valid: &[&str]) -> String {
    let renamed = RENAMED
        .iter()
        .find(|(former, current, _)| *former == unknown && valid.contains(current));
    if let Some((_, current, usage)) = renamed {
        return format!("this key is now called `{current}`; {usage}");
    }
    if valid.contains(&"bounds") && BOUNDS.contains(&unknown) {
        return format!("set it in `bounds`, as in `bounds = {{ {unknown} = ... }}`");
    }
    let others = SYNONYMS.into_iter().filter(|(_, key)| valid.contains(key));
    let meanings: Vec<_> = valid.iter().map(|key| (*key, *key)).chain(others).collect();
    let words: Vec<&str> = meanings.iter().map(|(word, _)| *word).collect();
    let word = nearest(unknown, &words);
    match meanings.iter().find(|(known, _)| Some(*known) == word) {
        Some((_, key)) => format!("did you mean `{key}`?"),
        None => format!("valid keys: {}", valid.join(", ")),
    }
}
