//! Converts the bytes of a query into text.
//!
//! Several drivers put binary data into a quoted string, where it need not be valid UTF-8.

use std::sync::{Arc, LazyLock};

use regex::bytes::{Captures, Regex};

/// A string literal with its optional introducer, or another token in which a quote has no meaning.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?xs-u)
        (?<binary>(?i:_binary)\s*)? '(?<string>(?:[^'\\]|\\.|'')*)'
        | "(?:[^"\\]|\\.)*" | `[^`]*` | /\*.*?\*/ | (?:--\s|\#)[^\n]*"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns the text of a query, with a hexadecimal literal for each binary string that is not
/// UTF-8. Returns `None` if invalid bytes remain. `is_utf8` says whether the client's character set
/// is UTF-8. If it is not, only strings with the `_binary` introducer are converted.
pub(super) fn decode(bytes: &[u8], is_utf8: bool) -> Option<Arc<str>> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Some(text.into());
    }
    let rewritten = TOKEN.replace_all(bytes, |found: &Captures<'_>| {
        let is_binary = is_utf8 || found.name("binary").is_some();
        match found.name("string").map(|string| string.as_bytes()) {
            Some(string) if is_binary && std::str::from_utf8(string).is_err() => {
                format!(" X'{}'", hex::encode(unescape(string))).into_bytes()
            }
            _ => found[0].to_vec(),
        }
    });
    std::str::from_utf8(&rewritten).ok().map(Arc::from)
}

/// Resolves the escape sequences of a string (MySQL manual, "String Literals").
fn unescape(string: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    let mut bytes = string.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte, b"\\'".contains(&byte).then(|| bytes.next()).flatten()) {
            (_, None) => value.push(byte),
            (_, Some(b'0')) => value.push(0),
            (_, Some(b'b')) => value.push(8),
            (_, Some(b'n')) => value.push(b'\n'),
            (_, Some(b'r')) => value.push(b'\r'),
            (_, Some(b't')) => value.push(b'\t'),
            (_, Some(b'Z')) => value.push(26),
            (_, Some(wildcard @ (b'%' | b'_'))) => value.extend([byte, wildcard]),
            (_, Some(other)) => value.push(other),
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binary_strings_are_rewritten() {
        let sql = b"SELECT /* ' */ 'a''b', _binary'\xff\\0\\'''', '\xfe'";
        let expected = "SELECT /* ' */ 'a''b',  X'ff002727',  X'fe'";
        assert_eq!(decode(sql, true).as_deref(), Some(expected));
        assert_eq!(decode(sql, false), None);
        assert_eq!(decode(b"SELECT `\xff`", true), None);
    }
}
