//! Regular expressions for `~` and `regexp_replace` (manual, 9.7.3), implemented with the `regex`
//! crate.
//!
//! Whether a string matches does not depend on which of several matches is preferred, so `~` gives
//! the same result as PostgreSQL. Replacement does depend on it: PostgreSQL takes the longest
//! match, while `regex` takes the first in pattern order. `regexp_replace` therefore supports only
//! patterns for which the two agree. Only syntax that both engines interpret identically is
//! accepted.

use regex::{Captures, Regex, RegexBuilder};
use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};

use super::Function;
use super::function::string;

/// The largest product of the lengths of the text and the pattern, which bounds the time of a match.
const MAX_STEPS: usize = 1 << 26;

/// Evaluates a regular expression function. The first two arguments are the text and the pattern.
///
/// # Errors
/// Returns `unsupported` for a pattern that is not modeled.
pub(super) fn call(function: Function, args: &[&Value]) -> Result<Value, DbError> {
    let text = string(args[0]);
    let pattern = string(args[1]);
    // A match cannot be interrupted.
    if expanded_length(pattern).saturating_mul(text.len()) > MAX_STEPS {
        return Err(DbError::unsupported(
            "this regular expression on a string this long",
            None,
        ));
    }
    match function {
        Function::RegexpMatch { ignore_case } => {
            Ok(Value::Bool(regex(pattern, ignore_case)?.is_match(text)))
        }
        Function::RegexpReplace => {
            let options = args.get(3).map_or("", |o| string(o));
            if !is_unambiguous(pattern) || options.chars().any(|c| !matches!(c, 'g' | 'i')) {
                return Err(DbError::unsupported("this regular expression", None));
            }
            let regex = regex(pattern, options.contains('i'))?;
            let limit = if options.contains('g') { usize::MAX } else { 1 };
            let replacement = string(args[2]);
            let mut replaced = String::new();
            let mut copied = 0;
            let mut total = interrupt::RunningTotal::default();
            let references = replacement.matches('\\').count();
            for found in regex.captures_iter(text).take(limit) {
                let whole = found.get_match();
                total.add(replacement.len() + references * whole.len())?;
                replaced.push_str(&text[copied..whole.start()]);
                replaced.push_str(&expand_replacement(replacement, &found));
                copied = whole.end();
            }
            Ok(Value::text(replaced + &text[copied..]))
        }
        Function::RegexpSubstring | Function::RegexpCaptures => {
            let options = args.get(2).map_or("", |o| string(o));
            if !is_unambiguous(pattern) || !matches!(options, "" | "i") {
                return Err(DbError::unsupported("this regular expression", None));
            }
            let Some(found) = regex(pattern, options == "i")?.captures(text) else {
                return Ok(Value::Null);
            };
            // The whole match is the result only if the pattern has no groups.
            let groups = found.iter().skip(usize::from(found.len() > 1));
            let mut groups = groups.map(|g| g.map_or(Value::Null, |g| Value::text(g.as_str())));
            Ok(match function {
                Function::RegexpSubstring => groups.next().unwrap_or(Value::Null),
                _ => Value::Array(groups.collect()),
            })
        }
        _ => panic!("{function:?} is not a regular expression function"),
    }
}

fn regex(pattern: &str, ignore_case: bool) -> Result<Regex, DbError> {
    let unsupported_pattern = || DbError::unsupported("this regular expression", None);
    if !is_portable(pattern) {
        return Err(unsupported_pattern());
    }
    // Compiling takes long enough to poll for an interrupt every few times.
    interrupt::reserve((32 << 10) + pattern.len() * 512)?;
    // `.` matches a newline, `^` and `$` only at the ends, as without options in PostgreSQL.
    let built = RegexBuilder::new(&translate_escapes(pattern))
        .dot_matches_new_line(true)
        .case_insensitive(ignore_case)
        .build();
    built.map_err(|_| unsupported_pattern())
}

/// Returns an upper bound for the length of a pattern with its counted repetitions written out.
fn expanded_length(pattern: &str) -> usize {
    pattern
        .match_indices('{')
        .fold(pattern.len(), |length, (at, _)| {
            let bounds = pattern[at + 1..]
                .split(['{', '}'])
                .next()
                .unwrap_or_default();
            let count = bounds
                .split(',')
                .filter_map(|n| n.parse().ok())
                .fold(1, usize::max);
            if pattern[..at].ends_with([')', '}']) {
                length.saturating_mul(count)
            } else {
                length.saturating_add(count)
            }
        })
}

/// Rewrites the escapes that the `regex` crate spells differently.
fn translate_escapes(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern.chars();
    while let Some(c) = rest.next() {
        match if c == '\\' { rest.next() } else { None } {
            Some('y') => out.push_str(r"\b"),
            Some('Y') => out.push_str(r"\B"),
            Some('m') => out.push_str(r"\b{start}"),
            Some('M') => out.push_str(r"\b{end}"),
            Some('Z') => out.push_str(r"\z"),
            // With a backslash, these are word boundaries in the crate.
            Some(literal @ ('<' | '>')) => out.push(literal),
            Some(escaped) => out.extend([c, escaped]),
            None => out.push(c),
        }
    }
    out
}

/// Returns whether the first match is also the longest: the pattern has no alternation, repeated
/// groups or non-greedy quantifiers.
fn is_unambiguous(pattern: &str) -> bool {
    let pairs = pattern.chars().zip(pattern.chars().skip(1));
    !pattern.contains('|')
        && !pairs.into_iter().any(|(a, b)| {
            (a == ')' && matches!(b, '*' | '+' | '?' | '{'))
                || (matches!(a, '*' | '+' | '?' | '}') && b == '?')
        })
}

/// Expands the replacement string for a match. `\1` to `\9` insert capture groups and `\&` inserts
/// the whole match.
fn expand_replacement(replacement: &str, found: &Captures<'_>) -> String {
    let mut out = String::new();
    let mut rest = replacement.chars();
    while let Some(c) = rest.next() {
        let escaped = if c == '\\' { rest.next() } else { None };
        let group = match escaped {
            Some('&') => Some(0),
            Some(digit @ '1'..='9') => Some(digit as usize - '0' as usize),
            _ => None,
        };
        match (group, escaped) {
            (Some(group), _) => out.push_str(found.get(group).map_or("", |m| m.as_str())),
            (None, Some('\\')) => out.push('\\'),
            (None, Some(other)) => out.extend(['\\', other]),
            (None, None) => out.push(c),
        }
    }
    out
}

/// Returns whether both engines interpret a pattern identically: it has no back references,
/// look-around or embedded options, and only the class escapes that both support.
fn is_portable(pattern: &str) -> bool {
    if pattern.starts_with("***") {
        return false;
    }
    let mut rest = pattern.chars().peekable();
    let mut in_class = false;
    while let Some(c) = rest.next() {
        match c {
            '\\' => match rest.next() {
                Some('d' | 'D' | 'w' | 'W' | 's' | 'S' | 'n' | 'r' | 't') => {}
                Some('y' | 'Y' | 'm' | 'M' | 'A' | 'Z') if !in_class => {}
                Some(escaped) if escaped.is_ascii_punctuation() => {}
                _ => return false,
            },
            '[' if in_class => {
                // Only named classes such as `[:alpha:]` have the same meaning in both engines.
                if rest.peek() != Some(&':') {
                    return false;
                }
                while rest.next_if(|c| *c != ']').is_some() {}
                rest.next();
            }
            '[' => {
                in_class = true;
                rest.next_if_eq(&'^');
                if rest.peek() == Some(&']') {
                    return false;
                }
            }
            ']' => in_class = false,
            // These are set operations in the `regex` crate.
            '&' | '~' | '-' if in_class && rest.peek() == Some(&c) => return false,
            '(' if !in_class && rest.peek() == Some(&'?') => {
                rest.next();
                if rest.peek() != Some(&':') {
                    return false;
                }
            }
            '{' if !in_class && !rest.peek().is_some_and(char::is_ascii_digit) => return false,
            '+' | '*' | '?' | '}' if !in_class && matches!(rest.peek(), Some('+' | '*')) => {
                return false;
            }
            _ => {}
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_portable_patterns_are_rejected() {
        for pattern in [
            "^a.*b$",
            r"\d+\.x",
            "[^a-z]{2,3}",
            "[[:alpha:]]",
            "(?:a|b)+?",
        ] {
            assert!(is_portable(pattern), "{pattern}");
        }
        for pattern in [
            r"\bword", r"(a)\1", "(?=a)", "(?i)a", "***=a", "a**", "[[=a=]]", r"[\y]",
        ] {
            assert!(!is_portable(pattern), "{pattern}");
        }
    }
}
