//! Finds the secrets that are recognizable without knowing them in advance: values that follow the
//! name of a secret, as in `api_key=x`, and values with a well-known form, such as JSON Web Tokens.
//! The text may come from an attacker, so every rule takes linear time.

use std::ops::Range;

use super::definition::{Kind, is_generated};
use super::patterns::{quoted_value, skip_spaces};

/// The starts of JSON Web Tokens, and of the keys of common providers.
const KEY_PREFIXES: &str = "eyJ AIza AKIA ASIA SG. gho_ ghp_ ghs_ github_pat_ glpat- rk_live_ \
    rk_test_ sk- sk_live_ sk_test_ whsec_ xoxb- xoxp-";

/// The starts of password hashes in the formats of `crypt`, Django, Werkzeug and PostgreSQL.
const HASH_PREFIXES: &str = "$2a$ $2b$ $2y$ $argon2 $pbkdf2 $scrypt$ SCRAM-SHA-256$ argon2$ \
    bcrypt_sha256$ pbkdf2: pbkdf2_sha scrypt$ scrypt:";

/// The minimum length at which a word that starts with one of the [`KEY_PREFIXES`] or
/// [`HASH_PREFIXES`] counts as a secret.
pub(super) const MIN_KEY_LEN: usize = 20;

/// The schemes of the header `Authorization` (RFC 9110, section 11.4).
const SCHEMES: [&str; 3] = ["Basic ", "Bearer ", "Token "];

/// The words in the schemes of database URLs, as in `postgresql+psycopg`. The user name in such a URL
/// is a role, which a reader needs in order to connect.
const DATABASE_SCHEMES: [&str; 3] = ["postgres", "mysql", "mariadb"];

/// How many bytes before a separator are examined for a name.
const MAX_NAME_LEN: usize = 80;

/// Returns the byte ranges of the secrets in `text`, in any order.
pub(super) fn find(text: &str) -> Vec<Range<usize>> {
    let mut found = private_keys(text);
    find_named(text, &mut found);
    find_elements(text, &mut found);
    find_words(text, KEY_PREFIXES, is_key_char, &mut found);
    let is_hash_char = |c: char| is_key_char(c) || "$:,/+=".contains(c);
    find_words(text, HASH_PREFIXES, is_hash_char, &mut found);
    for (at, scheme) in SCHEMES.iter().flat_map(|name| text.match_indices(name)) {
        let value = run(text, at + scheme.len(), is_token_char);
        let word = &text[value.clone()];
        if is_generated(word) || *scheme == *"Basic " && super::http::basic(word).is_some() {
            found.push(value);
        }
    }
    found.extend(
        text.match_indices("://")
            .filter_map(|(at, _)| url_user(text, at)),
    );
    found
}

/// Returns the range of the user name in the URL whose `://` is at byte `at`, if that name is a
/// credential. Without a password it is one, as in `https://KEY@errors.example.org/1`, unless the URL
/// is that of a database. Any other name must look like a key, as in `https://KEY:x-oauth-basic@host`.
fn url_user(text: &str, at: usize) -> Option<Range<usize>> {
    let start = at + "://".len();
    let rest = &text[start..];
    // These are the characters of `userinfo` (RFC 3986, section 3.2.1), except those that usually end
    // a URL in other text, and the `*` of a mask.
    let end = rest.find(|c: char| !c.is_alphanumeric() && !"-._~%!$&+=:".contains(c))?;
    let (user, password) = rest[..end].split_once(':').unwrap_or((&rest[..end], ""));
    let before = text[..at].trim_end_matches(|c: char| c.is_ascii_alphanumeric() || c == '+');
    let scheme = text[before.len()..at].to_ascii_lowercase();
    let is_database = DATABASE_SCHEMES.iter().any(|name| scheme.contains(name));
    let is_secret =
        Kind::Mention.admits(user) || (!is_database && (password.is_empty() || is_generated(user)));
    (rest[end..].starts_with('@') && !user.is_empty() && is_secret)
        .then_some(start..start + user.len())
}

fn is_key_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn is_token_char(c: char) -> bool {
    is_key_char(c) || "+/=~%|".contains(c)
}

/// Returns the range of the consecutive characters from byte `start` on for which `is_member` is
/// true, without any trailing `.`, `,` or `:`.
fn run(text: &str, start: usize, is_member: impl Fn(char) -> bool) -> Range<usize> {
    let rest = &text[start..];
    let word = &rest[..rest.find(|c| !is_member(c)).unwrap_or(rest.len())];
    start..start + word.trim_end_matches(['.', ',', ':']).len()
}

fn find_words(
    text: &str,
    prefixes: &str,
    is_member: impl Fn(char) -> bool,
    found: &mut Vec<Range<usize>>,
) {
    for prefix in prefixes.split(' ') {
        let mut end = 0;
        for (at, _) in text.match_indices(prefix) {
            if at < end || text[..at].ends_with(|c: char| c.is_ascii_alphanumeric()) {
                continue;
            }
            let word = run(text, at, &is_member);
            end = word.end;
            let rest = text.get(at + prefix.len()..end).unwrap_or_default();
            let is_name = !rest.contains(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase());
            if word.len() >= MIN_KEY_LEN && !is_name {
                found.push(word);
            }
        }
    }
}

/// Returns the ranges of the private keys in PEM format (RFC 7468). Each line of a key has its own
/// range, so that masking preserves the line breaks, and thus the line numbers of the text.
fn private_keys(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for (at, label) in text.match_indices("PRIVATE KEY-----") {
        let before = text[..at].trim_end_matches(|c: char| c.is_ascii_uppercase() || c == ' ');
        let mut start = at + label.len();
        if !before.ends_with('-') || !text[before.len()..].starts_with("BEGIN") {
            continue;
        }
        let body = text[start..].split("-----").next().unwrap_or_default();
        let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
        let has_end = text[start + body.len()..].starts_with("-----END");
        for piece in body.split_inclusive(|c| !is_base64(c)) {
            let line = piece.trim_end_matches(|c| !is_base64(c));
            // The `n` of an escaped line break is no part of the key.
            let skipped = usize::from(text[..start].ends_with('\\') && !line.is_empty());
            if line.len() >= if has_end { 8 } else { MIN_KEY_LEN } {
                found.push(start + skipped..start + line.len());
            }
            start += piece.len();
        }
    }
    found
}

/// Finds the values in `name=value`, `"name": "value"`, `Name: value` and the like.
fn find_named(text: &str, found: &mut Vec<Range<usize>>) {
    let mut end = 0;
    for (at, _) in text.match_indices(['=', ':']) {
        if at < end {
            continue;
        }
        let Some((kind, value)) = named_value(text, at) else {
            continue;
        };
        end = value.end;
        let is_quoted = text[..value.start].ends_with(['\'', '"']);
        let content = &text[value.clone()];
        let after = &text[value.end..];
        // In code, a name is more often followed by an expression than by a secret.
        let is_expression = if is_quoted {
            let is_sentence = content.contains(' ') && !content.contains(char::is_numeric);
            is_sentence || after.starts_with("\".")
        } else {
            let member = content.rsplit_once('.').map(|(_, member)| member);
            !is_generated(content)
                || after.starts_with(['(', '['])
                || member
                    .is_some_and(|name| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'))
        };
        // A `token` in SQL may be a counter or a label, but a string in a JSON message is neither.
        let is_json = is_quoted && text[..=at].ends_with("\":");
        let kind = match kind {
            Kind::Token if is_json => Kind::Credential,
            kind => kind,
        };
        if !is_expression && kind.admits(content) {
            found.push(value);
        }
    }
}

/// Finds the contents of XML elements such as `<password>` and `<auth:token>`.
fn find_elements(text: &str, found: &mut Vec<Range<usize>>) {
    for (end, opening) in text.match_indices("</") {
        let name = &text[run(text, end + opening.len(), |c| is_key_char(c) || c == ':')];
        let start = text[..end]
            .rfind(['<', '>'])
            .filter(|at| text[*at..].starts_with('>'));
        if let (Some(start), Some(kind)) = (start, Kind::of(name))
            && kind.admits(&text[start + 1..end])
        {
            found.push(start + 1..end);
        }
    }
}

/// Returns the value after the separator at `at`, if the name of a secret precedes it.
fn named_value(text: &str, at: usize) -> Option<(Kind, Range<usize>)> {
    let before = &text[text.ceil_char_boundary(at.saturating_sub(MAX_NAME_LEN))..at];
    let head = before.trim_end_matches([' ', '"', '\'', '`', '\\', ']', ')', '!']);
    let start = head.trim_end_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
    let name = &head[start.len()..];
    let closing = &before[head.len()..];
    let is_colon = text[at..].starts_with(':');
    let after = &text[at + 1..];
    let after = after.strip_prefix(['=', '>']).unwrap_or(after);
    let rest = skip_spaces(after);
    // PostgreSQL reports a duplicate as `(name)=(value)`.
    let rest = rest
        .strip_prefix('(')
        .filter(|_| closing == ")")
        .unwrap_or(rest);
    let value_start = text.len() - rest.len();
    let is_identifier = !is_colon && closing.trim_end() == "\"" && rest.starts_with('"');
    if is_identifier || rest.starts_with('{') {
        return None;
    }
    let is_sql = !is_colon && (closing == ")" || rest.starts_with('\''));
    let kind = if is_sql {
        Kind::of_column("", name)?
    } else {
        Kind::of(name)?
    };
    if let Some(value) = quoted_value(text, value_start) {
        return Some((kind, value));
    }
    let is_spaced = after.starts_with(' ');
    (is_spaced == is_colon).then(|| (kind, run(text, value_start, is_token_char)))
}
