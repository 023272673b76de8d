//! Redaction of secrets in human-readable messages.

use std::sync::Arc;

/// The replacement for a secret.
const MASK: &str = "***";

/// The minimum length of a secret, in bytes. Masking shorter values would mangle ordinary text.
const MIN_SECRET_LEN: usize = 4;

/// A set of values to mask in messages.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    /// Sorted longest first, so that a secret that contains another one is masked completely.
    values: Vec<Arc<str>>,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secrets({})", self.values.len())
    }
}

impl Secrets {
    /// Creates an empty set. Passwords in connection strings are still masked.
    pub fn none() -> Secrets {
        Secrets::default()
    }

    /// Adds a secret. Values shorter than four bytes are ignored.
    #[must_use]
    pub fn with(mut self, value: &str) -> Secrets {
        if value.len() >= MIN_SECRET_LEN {
            self.values.push(value.into());
            self.values.sort_by_key(|v| std::cmp::Reverse(v.len()));
            self.values.dedup();
        }
        self
    }

    /// Adds the password of a connection string, both as written and unquoted or percent-decoded.
    /// Supports URLs (`postgresql://user:secret@host/db`) and keyword syntax
    /// (`host=h password='a b'`).
    #[must_use]
    pub fn with_connection_string(self, connection: &str) -> Secrets {
        let mut secrets = self;
        for (start, end) in password_ranges(connection) {
            let written = &connection[start..end];
            let plain = written.trim_matches('\'').replace("\\'", "'");
            secrets = secrets
                .with(written)
                .with(&plain)
                .with(&percent_decode(written));
        }
        secrets
    }

    /// Returns `text` with all secrets masked, including the password of any connection string in
    /// it.
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        let mut rest = 0;
        for (start, end) in password_ranges(text) {
            masked.push_str(&text[rest..start]);
            masked.push_str(MASK);
            rest = end;
        }
        masked.push_str(&text[rest..]);
        for value in &self.values {
            if masked.contains(&**value) {
                masked = masked.replace(&**value, MASK);
            }
        }
        masked
    }
}

/// Returns the byte ranges of connection string passwords in `text`, in order.
fn password_ranges(text: &str) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut from = 0;
    while from < text.len() {
        let rest = &text[from..];
        let url = rest.find("://").map(|at| (at, true));
        let keyword = find_keyword(rest).map(|at| (at, false));
        let Some((at, is_url)) = url.into_iter().chain(keyword).min() else {
            break;
        };
        let span = match is_url {
            true => url_password_range(rest, at + "://".len()),
            false => Some(keyword_value_range(rest, at)),
        };
        match span {
            Some((start, end)) => {
                if start < end {
                    found.push((from + start, from + end));
                }
                from += end.max(at + 1);
            }
            None => from += at + "://".len(),
        }
    }
    found
}

/// Returns the range of the password in `user:password@`, for a URL whose authority begins at
/// `start`.
fn url_password_range(text: &str, start: usize) -> Option<(usize, usize)> {
    let authority = &text[start..];
    let end = authority
        .find(|c: char| c.is_whitespace() || "/?#\"'".contains(c))
        .unwrap_or(authority.len());
    let at = authority[..end].rfind('@')?;
    let colon = authority[..at].find(':')?;
    Some((start + colon + 1, start + at))
}

/// Returns the offset of the value after the first `password =`.
fn find_keyword(text: &str) -> Option<usize> {
    let lower = text.to_ascii_lowercase();
    let mut from = 0;
    while let Some(at) = lower[from..].find("password") {
        let after = from + at + "password".len();
        let value = lower[after..].trim_start();
        if let Some(value) = value.strip_prefix('=') {
            return Some(text.len() - value.trim_start().len());
        }
        from = after;
    }
    None
}

/// Returns the range of the value at `start`, which is either quoted or ends at whitespace or a
/// delimiter.
fn keyword_value_range(text: &str, start: usize) -> (usize, usize) {
    let value = &text[start..];
    let quoted = value.strip_prefix('\'');
    let end = match quoted {
        Some(quoted) => {
            let mut escaped = false;
            let close = quoted.find(|c| {
                let closes = c == '\'' && !escaped;
                escaped = c == '\\' && !escaped;
                closes
            });
            close.map_or(value.len(), |close| close + 2)
        }
        None => value
            .find(|c: char| c.is_whitespace() || "&,;\"')".contains(c))
            .unwrap_or(value.len()),
    };
    (start, start + end)
}

/// Decodes percent escapes such as `%41`. Returns the input unchanged if the result is not valid
/// UTF-8.
fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut i = 0;
    while i < bytes.len() {
        let hex = text.get(i + 1..i + 3).filter(|_| bytes[i] == b'%');
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => {
                out.push(byte);
                i += 3;
            }
            None => {
                out.push(bytes[i]);
                i += 1;
            }
        }
    }
    String::from_utf8(out).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_ordinary_text_is_not_mangled() {
        let secrets = Secrets::none().with("hunter22").with("hunter").with("abc");
        assert_eq!(secrets.mask("hunter22, hunter, abc"), "***, ***, abc");
        assert_eq!(format!("{secrets:?}"), "Secrets(2)");
    }

    #[test]
    fn connection_string_passwords_are_masked_anywhere() {
        let mask = |text| Secrets::none().mask(text);
        assert_eq!(
            mask("cannot reach postgresql://app:s3cr@t@db:5432/x: refused"),
            "cannot reach postgresql://app:***@db:5432/x: refused"
        );
        assert_eq!(
            mask("host=db password=s3cret user=app"),
            "host=db password=*** user=app"
        );
        assert_eq!(
            mask(r"PASSWORD = 'it\'s a secret' host=db"),
            "PASSWORD = *** host=db"
        );
        assert_eq!(
            mask("postgresql://db/x?user=a&password=x1&sslmode=off"),
            "postgresql://db/x?user=a&password=***&sslmode=off"
        );
        for plain in [
            "https://example.org/a:b@c",
            "the password was wrong",
            "mail to a@b.c: done",
            "://",
            "password=",
        ] {
            assert_eq!(mask(plain), plain);
        }
    }

    #[test]
    fn connection_password_is_masked_in_other_text() {
        let url = Secrets::none().with_connection_string("postgresql://app:p%40ss%21@db/x");
        assert_eq!(
            url.mask("refused p@ss! and p%40ss%21"),
            "refused *** and ***"
        );
        let keywords = Secrets::none().with_connection_string("host=db password='two words'");
        assert_eq!(keywords.mask("said two words"), "said ***");
    }
}
