//! `LIKE` pattern matching. The dialect decides when two characters are equal.

/// Matching reached an escape character at the end of the pattern. No text matches such a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrailingEscape;

/// Returns whether `text` matches `pattern`. `equal` compares a literal character of the pattern
/// with a character of the text.
///
/// # Errors
/// Fails if the pattern ends with an escape character and matching gets that far.
pub fn matches(
    text: &str,
    pattern: &str,
    escape: Option<char>,
    equal: impl Fn(char, char) -> bool + Copy,
) -> Result<bool, TrailingEscape> {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    while let Some(next) = pattern.next() {
        let literal = match next {
            _ if Some(next) == escape => Some(pattern.next().ok_or(TrailingEscape)?),
            '%' => loop {
                if matches(text.as_str(), pattern.as_str(), escape, equal)? {
                    return Ok(true);
                }
                if text.next().is_none() {
                    return Ok(false);
                }
            },
            '_' => None,
            _ => Some(next),
        };
        match text.next() {
            Some(c) if literal.is_none_or(|literal| equal(literal, c)) => {}
            _ => return Ok(false),
        }
    }
    Ok(text.next().is_none())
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
    fn caller_defines_equality() {
        let equal = |a: char, b: char| a.eq_ignore_ascii_case(&b);
        assert_eq!(matches("abc", r"A\B%", Some('\\'), equal), Ok(true));
        assert_eq!(like("abc", "A%"), Ok(false));
    }
}
