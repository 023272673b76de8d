//! `LIKE` pattern matching. The dialect decides when two characters are equal.

use crate::interrupt;

/// Matching reached an escape character at the end of the pattern. No text matches such a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrailingEscape;

/// Returns whether `text` matches `pattern`. `equal` compares a literal character of the pattern
/// with a character of the text.
///
/// The time is at most proportional to the product of the two lengths. After an
/// [interrupt](interrupt::pending), the result is meaningless.
///
/// # Errors
/// Fails if the pattern ends with an escape character and matching gets that far.
pub fn matches(
    text: &str,
    pattern: &str,
    escape: Option<char>,
    equal: impl Fn(char, char) -> bool + Copy,
) -> Result<bool, TrailingEscape> {
    let mut text = text.chars();
    let mut pattern = pattern.chars();
    // Only the last `%` has to be retried: it can absorb whatever an earlier one could.
    let mut retry = None;
    loop {
        let is_match = match pattern.next() {
            None if text.as_str().is_empty() => return Ok(true),
            None => false,
            Some(next) if Some(next) == escape => {
                let literal = pattern.next().ok_or(TrailingEscape)?;
                text.next().is_some_and(|c| equal(literal, c))
            }
            Some('%') if pattern.as_str().is_empty() => return Ok(true),
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                true
            }
            Some('_') => text.next().is_some(),
            Some(literal) => text.next().is_some_and(|c| equal(literal, c)),
        };
        if is_match {
            continue;
        }
        let Some((retry_text, retry_pattern)) = &mut retry else {
            return Ok(false);
        };
        let compared = retry_text.as_str().len() - text.as_str().len();
        if retry_text.next().is_none() || !interrupt::may_continue(compared * 16) {
            return Ok(false);
        }
        text = retry_text.clone();
        pattern = retry_pattern.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn like(text: &str, pattern: &str) -> Result<bool, TrailingEscape> {
        matches(text, pattern, Some('\\'), |a, b| a == b)
    }

    #[test]
    fn wildcards_match_characters() {
        // The first four are the examples of the PostgreSQL manual, 9.7.1.
        for (text, pattern, expected) in [
            ("abc", "abc", true),
            ("abc", "a%", true),
            ("abc", "_b_", true),
            ("abc", "c", false),
            ("abc", "ab", false),
            ("", "%", true),
            ("", "_", false),
            ("é", "_", true),
            ("abcbd", "%b_", true),
            ("abcbd", "%b%c", false),
        ] {
            assert_eq!(like(text, pattern), Ok(expected), "{text} {pattern}");
        }
    }

    #[test]
    fn escape_makes_the_next_character_literal() {
        assert_eq!(like("10%", r"10\%"), Ok(true));
        assert_eq!(like("100", r"10\%"), Ok(false));
        assert_eq!(like(r"\", r"\\"), Ok(true));
        assert_eq!(matches(r"\a", r"\_", None, |a, b| a == b), Ok(true));
        assert_eq!(matches("ab", "%%", Some('%'), |a, b| a == b), Ok(false));
    }

    #[test]
    fn trailing_escape_is_reported_only_if_reached() {
        assert_eq!(like("ab", r"a\"), Err(TrailingEscape));
        assert_eq!(like("xb", r"a\"), Ok(false));
    }

    #[test]
    fn many_wildcards_do_not_take_exponential_time() {
        let text = "a".repeat(10_000);
        let pattern = "%a".repeat(5_000);
        assert_eq!(like(&text, &pattern), Ok(true));
        assert_eq!(like(&text, &format!("{pattern}b")), Ok(false));
    }

    #[test]
    fn caller_defines_equality() {
        let equal = |a: char, b: char| a.eq_ignore_ascii_case(&b);
        assert_eq!(matches("abc", r"A\B%", Some('\\'), equal), Ok(true));
        assert_eq!(like("abc", "A%"), Ok(false));
    }
}
