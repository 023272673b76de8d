//! Replaces the parts of a response body or an output in which two runs with the same inputs differ
//! by a placeholder.
//!
//! To save time, a backend may reuse the recorded output of a program instead of running the
//! program again. A duration, a process ID or a token in that output would then look like a
//! constant. The placeholder replaces whole words, so that the result does not depend on which
//! characters of two random values happen to agree.

use std::iter::zip;
use std::sync::{Arc, LazyLock};

use regex::Regex;
use serde_json::Value;

/// The placeholder for a part of a response body or an output that varies from run to run, such as
/// a duration. In JSON, it is a string or part of one.
///
/// Another run may have a literal value at the same position. A backend inserts the placeholder
/// only in the recorded texts that it reuses, and only where two runs have actually differed.
pub const VARIES: &str = "~varies~";

/// Matches one piece of a text: a sequence of whitespace, one separator, or a word. A date followed
/// by a time, such as `2026-01-01 10:00:00`, is one word.
static PIECE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?x)
        \s+
        | ["'{}\[\]()<>,;&=]
        | (?: [0-9]{4}-[0-9]{2}-[0-9]{2}\x20[0-9]{2}: | [^\s"'{}\[\]()<>,;&=] )+"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns `first` with the placeholder [`VARIES`] wherever `second` differs from it. If both texts
/// are JSON objects or arrays, so is the result. Otherwise they are compared line by line, and a
/// line that is JSON in both remains JSON.
pub fn mask(first: &Arc<str>, second: &str) -> Arc<str> {
    if **first == *second {
        return Arc::clone(first);
    }
    mask_document(first, second)
        .unwrap_or_else(|| mask_lines(first, second))
        .into()
}

/// Returns the JSON document `first` with [`VARIES`] wherever `second` differs from it, or `None`
/// unless both texts are JSON objects or arrays.
fn mask_document(first: &str, second: &str) -> Option<String> {
    let parse = |text: &str| {
        let document = serde_json::from_str::<Value>(text).ok();
        document.filter(|document| document.is_object() || document.is_array())
    };
    Some(mask_json(&parse(first)?, &parse(second)?).to_string())
}

fn mask_json(first: &Value, second: &Value) -> Value {
    match (first, second) {
        _ if first == second => first.clone(),
        (Value::String(first), Value::String(second)) => mask_lines(first, second).into(),
        (Value::Array(first), Value::Array(second)) if first.len() == second.len() => {
            zip(first, second).map(|(a, b)| mask_json(a, b)).collect()
        }
        (Value::Object(first), Value::Object(second)) => {
            let members = first.iter().map(|(key, value)| match second.get(key) {
                Some(other) => (key.as_str(), mask_json(value, other)),
                None => (VARIES, VARIES.into()),
            });
            members.collect()
        }
        _ => VARIES.into(),
    }
}

fn mask_lines(first: &str, second: &str) -> String {
    let lines = [first, second].map(|text| Vec::from_iter(text.split('\n')));
    let mask_line = |a: &str, b: &str| mask_document(a, b).unwrap_or_else(|| mask_words(a, b));
    mask_parts(&lines, mask_line).join("\n")
}

fn mask_words(first: &str, second: &str) -> String {
    let pieces = [first, second]
        .map(|text| Vec::from_iter(PIECE.find_iter(text).map(|piece| piece.as_str())));
    let mask_piece = |a: &str, b: &str| {
        let is_padding = a.trim().is_empty() && b.trim().is_empty();
        if is_padding { " " } else { VARIES }.to_owned()
    };
    mask_parts(&pieces, mask_piece).concat()
}

/// Compares two texts that have been split into lines or words, and replaces each part that differs
/// by the result of `mask_part`. If the texts have different numbers of parts, their common start
/// and end are kept, and one [`VARIES`] replaces everything in between.
fn mask_parts(
    [first, second]: &[Vec<&str>; 2],
    mask_part: impl Fn(&str, &str) -> String,
) -> Vec<String> {
    if first.len() == second.len() {
        let merge = |(a, b): (&&str, &&str)| {
            if a == b {
                (*a).to_owned()
            } else {
                mask_part(a, b)
            }
        };
        return zip(first, second).map(merge).collect();
    }
    let start = zip(first, second).take_while(|(a, b)| a == b).count();
    let from_end = zip(first[start..].iter().rev(), second[start..].iter().rev());
    let end = first.len() - from_end.take_while(|(a, b)| a == b).count();
    let parts = [&first[..start], &[VARIES], &first[end..]].concat();
    parts.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_words_that_differ_are_masked() {
        for (first, second, expected) in [
            ("took 3ms, n=1\n", "took 12ms, n=1\n", "took ?, n=1\n"),
            ("<b>a-b_c</b> 7", "<b>a--xy</b> 7", "<b>?</b> 7"),
            (
                "2026-01-01 10:00:00.1 ok",
                "2026-01-01 10:00:00.2 ok",
                "? ok",
            ),
            ("pid   9 ok", "pid  10 ok", "pid ? ok"),
            ("a red fox 1", "a very old cat 1", "a ? 1"),
            ("a\nslow\nb\n", "a\nb\n", "a\n?\nb\n"),
            (
                r#"{"n": 1, "t": 0.2}"#,
                r#"{"n": 1, "t": 0.3}"#,
                r#"{"n":1,"t":"?"}"#,
            ),
            (r#"["a \"x1\""]"#, r#"["a \"x2\""]"#, r#"["a \"?\""]"#),
            (
                r#"{"k1": 1, "n": 2}"#,
                r#"{"k2": 1, "n": 2}"#,
                r#"{"n":2,"?":"?"}"#,
            ),
            (
                "{\"t\": 1}\nok 1\n",
                "{\"t\": 2}\nok 1\n",
                "{\"t\":\"?\"}\nok 1\n",
            ),
        ] {
            let masked = mask(&first.into(), second);
            assert_eq!(masked.replace(VARIES, "?"), expected);
            assert_eq!(
                mask(&masked, first),
                masked,
                "a further run changes nothing"
            );
        }
    }
}
