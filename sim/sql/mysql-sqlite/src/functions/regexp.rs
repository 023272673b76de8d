//! `REGEXP` (MySQL manual, "Regular Expressions").
//!
//! MySQL uses ICU and MariaDB uses PCRE. Only the patterns and texts on which both agree with the
//! `regex` crate are modeled.

use regex::{NoExpand, Regex, RegexBuilder};
use rowlock_model::{DbError, Dialect, Value};

use super::Function;
use crate::limits;
use crate::types::{Collation, CollationOrder};

/// The bracket classes that have the same ASCII members everywhere, whether or not case matters.
const CLASSES: [&str; 6] = [
    "[:alpha:]",
    "[:digit:]",
    "[:alnum:]",
    "[:xdigit:]",
    "[:space:]",
    "[:blank:]",
];

/// The bracket classes on which the libraries agree only if case matters.
const CASED_CLASSES: [&str; 2] = ["[:lower:]", "[:upper:]"];

/// The kinds of character classes in a pattern.
#[derive(Clone, Copy, Default)]
struct Classes {
    /// Such as `\w`, which include Unicode characters in all libraries.
    has_escaped: bool,
    /// Such as `[:alpha:]`, which are limited to ASCII in the `regex` crate.
    has_named: bool,
}

fn refuse(feature: &str) -> DbError {
    DbError::unsupported(feature, None)
}

/// Returns whether `text` contains a match of `pattern`.
///
/// # Errors
/// Returns `unsupported` for other patterns, including invalid ones, and for other texts.
pub(crate) fn is_match(text: &str, pattern: &str, collation: Collation) -> Result<bool, DbError> {
    Ok(compile(text, pattern, collation)?.is_match(text))
}

/// Calls `REGEXP_INSTR`, `REGEXP_REPLACE` or `REGEXP_SUBSTR`.
pub(super) fn call(function: Function, args: &[Value], dialect: Dialect) -> Result<Value, DbError> {
    let texts: Option<Vec<&str>> = args.iter().map(Value::as_str).collect();
    let Some([text, pattern, replacement @ .., collation]) = texts.as_deref() else {
        return Err(refuse("these arguments of a regular expression function"));
    };
    let collation = Collation::from_name(collation, dialect).unwrap_or(Collation::Binary);
    let regex = compile(text, pattern, collation)?;
    // The libraries continue differently after an empty match, and MySQL counts UTF-16 units.
    if regex.find_iter(text).any(|found| found.is_empty()) || text.chars().any(|c| c > '\u{ffff}') {
        return Err(refuse("this match of a regular expression"));
    }
    Ok(match (function, replacement, regex.find(text)) {
        (_, [replacement], _) if replacement.contains(['$', '\\']) => {
            return Err(refuse("a group reference in REGEXP_REPLACE"));
        }
        (_, [replacement], _) => {
            limits::work(text.len().saturating_mul(replacement.len()) / 16)?;
            Value::text(regex.replace_all(text, NoExpand(replacement)).into_owned())
        }
        (Function::RegexpInstr, _, found) => {
            Value::Int(found.map_or(0, |found| text[..found.start()].chars().count() as i64 + 1))
        }
        (_, _, Some(found)) => Value::text(found.as_str()),
        (_, _, None) if dialect == Dialect::MariaDb => Value::text(""),
        (_, _, None) => Value::Null,
    })
}

/// Compiles a pattern, if the libraries agree on what it matches in `text`.
fn compile(text: &str, pattern: &str, collation: Collation) -> Result<Regex, DbError> {
    let other_pattern = || refuse("this regular expression");
    limits::work(64 + (text.len() + pattern.len()) / 16)?;
    let order = collation.order();
    let is_caseless = !matches!(order, CollationOrder::Bytes | CollationOrder::CodePoints);
    let (pattern, ignores_case) =
        match (pattern.strip_prefix("(?i)"), pattern.strip_prefix("(?-i)")) {
            (Some(rest), _) => (rest, true),
            (_, Some(rest)) => (rest, false),
            _ => (pattern, is_caseless),
        };
    let classes = inspect(pattern, ignores_case).ok_or_else(other_pattern)?;
    let has_classes = classes.has_escaped || classes.has_named;
    // The libraries differ in what ends a line, in their Unicode classes, and in folding `ß` to `ss`.
    let is_modeled = |c: char| match c {
        '\n' | '\r' => !pattern.contains(['.', '$']),
        '\x0b' | '\x0c' | '\x1c'..='\x1f' | '\u{85}' | '\u{2028}' | '\u{2029}' => false,
        _ if c.is_ascii() => true,
        _ if classes.has_named || order == CollationOrder::Bytes => false,
        _ if has_classes && !is_common_letter(c) => false,
        _ if ignores_case => {
            let is_simple = c.to_uppercase().len() == 1 && c.to_lowercase().len() == 1;
            let mut cases = c.to_uppercase().chain(c.to_lowercase());
            is_simple && c != 'ẞ' && !cases.any(|c| c.is_ascii())
        }
        _ => true,
    };
    if !text.chars().chain(pattern.chars()).all(is_modeled) {
        return Err(refuse(
            "this regular expression on these line breaks or non-ASCII characters",
        ));
    }
    let regex = RegexBuilder::new(pattern)
        .case_insensitive(ignores_case)
        .build();
    regex.map_err(|_| other_pattern())
}

/// Returns whether a character is a Latin, Greek, Cyrillic or Han letter of every Unicode version.
fn is_common_letter(c: char) -> bool {
    let is_in_block = matches!(
        c,
        '\u{c0}'..='\u{17f}' | '\u{391}'..='\u{3c9}' | '\u{400}'..='\u{45f}' | '\u{4e00}'..='\u{9fa5}'
    );
    is_in_block && c.is_alphabetic()
}

/// Returns the classes that a pattern uses, or `None` if its syntax is not common to the three
/// libraries.
fn inspect(pattern: &str, ignores_case: bool) -> Option<Classes> {
    if pattern.is_empty() {
        return None;
    }
    let mut classes = Classes::default();
    let mut rest = pattern;
    let mut is_in_bracket = false;
    let mut is_repeatable = false;
    while let Some(first) = rest.chars().next() {
        let second = rest.chars().nth(1);
        let mut length = first.len_utf8();
        match first {
            '\\' => {
                let is_class = matches!(second?, 'd' | 'D' | 'w' | 'W' | 's' | 'S');
                let is_boundary = second? == 'b' && !is_in_bracket;
                let is_literal = second?.is_ascii_punctuation() && !matches!(second?, '<' | '>');
                if !is_class && !is_boundary && !is_literal {
                    return None;
                }
                classes.has_escaped |= !is_literal;
                length = 2;
                is_repeatable = !is_boundary;
            }
            '[' if is_in_bracket => {
                let cased = CASED_CLASSES.iter().filter(|_| !ignores_case);
                let mut named = CLASSES.iter().chain(cased);
                length = named.find(|class| rest.starts_with(**class))?.len();
                classes.has_named = true;
            }
            ']' if is_in_bracket => {
                is_in_bracket = false;
                is_repeatable = true;
            }
            // These are operators on sets in some of the libraries.
            '&' | '~' | '-' if is_in_bracket && second == Some(first) => return None,
            _ if is_in_bracket => {}
            '[' => {
                length += usize::from(second == Some('^'));
                // PCRE rejects `[:a:]`, `[.a.]` and `[=a=]` outside a bracket expression.
                let members = rest[length..].split(']').next()?;
                let is_enclosed =
                    |c| members.len() > 1 && members.starts_with(c) && members.ends_with(c);
                if members.is_empty() || [':', '.', '='].into_iter().any(is_enclosed) {
                    return None;
                }
                is_in_bracket = true;
            }
            '*' | '+' | '?' | '{' => {
                if first == '{' {
                    length = rest.find('}')? + 1;
                    let bounds = &rest[1..length - 1];
                    let (low, high) = bounds.split_once(',').unwrap_or((bounds, ""));
                    let is_count = |n: &str| n.parse::<u8>().is_ok() && !n.starts_with('+');
                    if !is_count(low) || !(high.is_empty() || is_count(high)) {
                        return None;
                    }
                }
                length += usize::from(rest[length..].starts_with('?'));
                if !std::mem::take(&mut is_repeatable) {
                    return None;
                }
            }
            '(' if rest.starts_with("(?:") => {
                length = 3;
                is_repeatable = false;
            }
            '(' | '|' | '^' | '$' => is_repeatable = false,
            '}' => return None,
            _ => is_repeatable = true,
        }
        rest = &rest[length..];
    }
    Some(classes)
}
