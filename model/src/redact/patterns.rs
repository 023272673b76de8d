//! Finds passwords by the text around them, as in `postgres://user:password@host` or
//! `password=value`. In ambiguous cases, the rules prefer to mask too much. The exception is SQL
//! without a literal password, such as `SET password = $1`, which stays readable.
//!
//! The text may come from an attacker, so every rule takes linear time.

use std::ops::Range;

use super::definition::{Kind, PASSWORDS};

/// The words that end the name of a function which takes a password as its third argument, as in
/// `new Sequelize(database, user, password)` and `mysqli_connect(host, user, password)`.
const CONNECTORS: [&str; 5] = ["connect(", "connection(", "sequelize(", "mysqli(", "pdo("];

/// How many bytes of the arguments of a connection function (see [`CONNECTORS`]) are searched for a
/// password.
const MAX_ARGUMENTS_LEN: usize = 400;

/// The SQL keywords after which `password = x` refers to a column.
const SQL_KEYWORDS: [&str; 10] = [
    "and", "having", "if", "not", "on", "or", "select", "set", "when", "where",
];

/// The opening and closing quotes of a value. Inside another string, they are escaped or doubled.
const QUOTES: [(&str, &str); 7] = [
    ("\\'", "\\'"),
    ("\\\"", "\\\""),
    ("''", "''"),
    ("'", "'"),
    ("E'", "'"),
    ("\"", "\""),
    ("{", "}"),
];

/// The characters that belong to the surrounding text if they end an unquoted value.
const CLOSING: [char; 9] = ['\'', '"', '`', ')', ']', ',', ';', ':', '.'];

/// How many characters are examined to tell the password of a URL from its port.
const MAX_LOOKAHEAD: usize = 64;

/// Returns the byte ranges of the passwords in `text`, in order and without overlaps.
pub(super) fn find(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut from = 0;
    while let Some(at) = text[from..].find("://") {
        let start = from + at;
        from = (start..text.len())
            .find(|&at| ends_word(text, at))
            .unwrap_or(text.len());
        found.extend(url_password(text, start..from));
    }
    let lower = text.to_ascii_lowercase();
    for keyword in PASSWORDS.into_iter().chain(["identified by"]) {
        let mut from = 0;
        while let Some(at) = lower[from..].find(keyword) {
            let key = from + at..from + at + keyword.len();
            let value = keyword_value(text, key.clone());
            from = value.as_ref().map_or(key.end, |value| value.end);
            found.extend(value.filter(|value| keyword != "pass" || is_pass(text, &key, value)));
        }
    }
    for (at, name) in CONNECTORS.iter().flat_map(|name| lower.match_indices(name)) {
        let start = at + name.len();
        // The password is the third argument, except in `mysqli_real_connect`, which takes the
        // connection handle as an additional first argument.
        let position = 2 + usize::from(lower[..start].ends_with("mysqli_real_connect("));
        found.extend(positional_password(text, start, position));
    }
    super::merge(found)
}

/// Returns whether the word `pass` at the range `key` names a password, whose value is at the range
/// `value`, as in `$pass = 'x'`. The word has other meanings, so two conditions apply. It must be a
/// separate part of the name, as in `DB_PASS` or `dbPass` but not `bypass`, and a quoted string
/// must be assigned to it.
fn is_pass(text: &str, key: &Range<usize>, value: &Range<usize>) -> bool {
    let before = &text[..key.start];
    let is_part = !before.ends_with(char::is_alphabetic)
        || before.ends_with("db")
        || text[key.start..].starts_with("Pa");
    let between = &text[key.end..value.start];
    is_part && between.contains(['=', ':']) && between.ends_with(['\'', '"'])
}

/// Returns the range of the string literal in the argument with the zero-based index `position`, in
/// the argument list that begins at byte `start`. The literal may be a fallback, as in
/// `env.DB_PASS || 'x'`. Returns `None` if a keyword argument comes first, as in `host='h'`,
/// because positions then say nothing about which argument is the password.
fn positional_password(text: &str, start: usize, position: usize) -> Option<Range<usize>> {
    let text = &text[..text.floor_char_boundary(start + MAX_ARGUMENTS_LEN)];
    let mut at = start;
    let mut depth = 0_usize;
    let mut index = 0;
    while index <= position {
        match text.as_bytes().get(at)? {
            b'\'' | b'"' => {
                let is_empty = text[at..].starts_with("''");
                let value = if is_empty {
                    at + 1..at + 1
                } else {
                    quoted_value(text, at)?
                };
                if (depth, index) == (0, position) {
                    return Some(value);
                }
                at = value.end;
            }
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth = depth.checked_sub(1)?,
            b',' if depth == 0 => index += 1,
            b'=' if depth == 0 => return None,
            _ => {}
        }
        at += 1;
    }
    None
}

/// Finds a password in one command-line argument, which follows the argument `previous`. It
/// recognizes `--password x`, `--password=x`, and `user:x@host` with or without a URL scheme.
///
/// Returns the text that precedes the password when the command is printed, the password, and the
/// text that follows it. An example is `(":", "x", "@")`.
pub(super) fn in_argument<'a>(
    previous: &str,
    argument: &'a str,
) -> Option<(String, &'a str, &'static str)> {
    let takes_password = |name: &str| is_option(name) && Kind::of(name) == Some(Kind::Credential);
    if takes_password(previous) && !previous.contains('=') && !argument.starts_with('-') {
        return Some((format!("{previous} "), argument, ""));
    }
    if let Some((name, value)) = argument
        .split_once('=')
        .filter(|(name, _)| takes_password(name))
    {
        return Some((format!("{name}="), value, ""));
    }
    let (scheme, rest) = argument.split_once("://").unwrap_or(("", argument));
    let (user, password) = rest.rsplit_once('@')?.0.split_once(':')?;
    let is_sql = scheme.contains(' ') || scheme.is_empty() && password.contains(' ');
    let is_url = !is_sql && !user.contains([' ', '/', '[']);
    (is_url && !has_port(scheme, password)).then(|| (":".to_owned(), password, "@"))
}

/// Returns whether byte `at` is unescaped whitespace, or the closing quote of a string in a list.
fn ends_word(text: &str, at: usize) -> bool {
    let (before, rest) = text.as_bytes().split_at(at);
    match rest {
        [b' ', ..] => before.last() != Some(&b'\\'),
        [b'"' | b'\'', b',', b' ' | b'"' | b'\'', ..] => true,
        _ => rest[0].is_ascii_whitespace(),
    }
}

/// Returns the password of the first URL in a word that has one. It extends to the last `@`,
/// because people do not always percent-encode `@`, `/`, `?` and `#`.
fn url_password(text: &str, word: Range<usize>) -> Option<Range<usize>> {
    let last_at = text[word.clone()].rfind('@').map(|at| word.start + at);
    let ahead = text[word.end..].bytes().take(MAX_LOOKAHEAD);
    let next_at = ahead.take_while(|&b| b != b'\n').position(|b| b == b'@');
    text[word.clone()].match_indices("://").find_map(|(at, _)| {
        let user = word.start + at + "://".len();
        let colon = user + text[user..word.end].find([':', '/', '?', '['])?;
        let rest = text[colon..word.end].strip_prefix(':')?;
        let start = colon + 1;
        if let Some(end) = last_at.filter(|&end| end > colon) {
            return (!has_port(&text[..word.start + at], &text[start..end])).then_some(start..end);
        }
        // Without `@`, this is a port, or a password that has a space or that was truncated.
        let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        if colon == user || !after_digits.starts_with(char::is_alphabetic) {
            return None;
        }
        match next_at {
            Some(at) => Some(start..word.end + at),
            None if rest.bytes().take(MAX_LOOKAHEAD).any(|b| b == b'/') => None,
            None => Some(start..start + rest.trim_end_matches(CLOSING).len()),
        }
    })
}

/// Returns whether the text between `:` and `@` is a port with a path or a query, as in
/// `http://host:80/@user`, and not a password.
fn has_port(scheme: &str, text: &str) -> bool {
    let path = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_web = scheme.ends_with("http") || scheme.ends_with("https");
    let head = || path.bytes().take(MAX_LOOKAHEAD);
    let has_query = || head().skip_while(|&b| b != b'?').any(|b| b == b'=');
    path.len() < text.len() && path.starts_with(['/', '?']) && (is_web || has_query())
}

/// Returns the byte range of the password that follows a keyword such as `password`, as in
/// `password=x` or `"password": "x"`. `key` is the byte range of the keyword.
fn keyword_value(text: &str, key: Range<usize>) -> Option<Range<usize>> {
    let after = &text[key.end..];
    // An object in JavaScript or Ruby, as in the source code that a report quotes.
    if let Some(value) = after.strip_prefix(':') {
        return quoted_value(text, text.len() - skip_spaces(value).len());
    }
    if !after.starts_with([' ', '\t', '=', '"', '\'', '`', '(']) {
        return None;
    }
    let before = text[..key.start].trim_end_matches(|c| is_name_char(c) || c == '-');
    let name = &text[before.len()..key.end];
    if name == "PWD" && !before.ends_with(';') || name == "OLDPWD" {
        return None;
    }
    let offset = |rest: &str| text.len() - rest.len();
    let quoted = |rest: &str| quoted_value(text, offset(rest.trim_start()));

    // A quoted name, as in `"password": "x"`, `"password" = 'x'` and `["--password", "x"]`.
    if let Some(rest) = after.strip_prefix(['"', '\'', '`']) {
        let separators = if name.starts_with("--") {
            [',', ',']
        } else {
            [':', '=']
        };
        let rest = skip_spaces(rest);
        let value = quoted(rest.strip_prefix("=>").or(rest.strip_prefix(separators))?)?;
        let is_next_option = name.starts_with("--") && text[value.clone()].starts_with('-');
        return (!is_next_option && !text[..value.start].ends_with('{')).then_some(value);
    }
    let rest = skip_spaces(after);
    // MySQL's `PASSWORD('x')` and `IDENTIFIED WITH caching_sha2_password BY 'x'`.
    let by = rest
        .split_at_checked(3)
        .filter(|(word, _)| word.eq_ignore_ascii_case("by "));
    if let Some(value) = after.strip_prefix('(').or(by.map(|(_, value)| value)) {
        return quoted(value);
    }
    let Some(value) = rest.strip_prefix('=') else {
        return match rest.chars().next()? {
            _ if rest.len() == after.len() => None,
            '\'' => quoted(rest),
            'E' | 'e' if rest[1..].starts_with('\'') => quoted(rest),
            '"' if name.contains(' ') => quoted(rest),
            '-' | '\n' => None,
            _ if is_option(name) => {
                quoted(rest).or_else(|| Some(unquoted_value(text, offset(rest))))
            }
            _ => None,
        };
    };
    let is_spaced = rest.len() < after.len();
    let value = skip_spaces(value);
    match value.chars().next()? {
        '=' if is_spaced => None,
        '>' if is_spaced => quoted(&value[1..]),
        '\r' | '\n' => quoted(value),
        _ => quoted(value).or_else(|| {
            let is_sql = is_parameter(value) || is_spaced && is_expression(before, value);
            (!is_sql).then(|| unquoted_value(text, offset(value)))
        }),
    }
}

pub(super) fn is_option(name: &str) -> bool {
    name.starts_with("--") && !name.starts_with("--no-")
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '.'
}

pub(super) fn skip_spaces(text: &str) -> &str {
    text.trim_start_matches([' ', '\t'])
}

/// Returns the content of the quotes at `start`. Unclosed quotes extend to the end of the line, or to the
/// ellipsis with which a report has shortened the value.
pub(super) fn quoted_value(text: &str, start: usize) -> Option<Range<usize>> {
    let (open, close) = QUOTES
        .iter()
        .find(|(open, _)| text[start..].starts_with(open))?;
    let start = start + open.len();
    let is_value = |c: char| !c.is_whitespace() && !CLOSING.contains(&c);
    if *open == "''" && !text[start..].starts_with(is_value) {
        return Some(start..start);
    }
    let bytes = text.as_bytes();
    let close = close.as_bytes();
    let mut at = start;
    while at < bytes.len() && bytes[at] != b'\n' {
        at += match &bytes[at..] {
            [first, second, ..] if close == [*first] && first == second => 2,
            rest if rest.starts_with(close) || is_cut(rest) => break,
            [b'\\', b'\\' | b'\'' | b'"', ..] => 2,
            _ => 1,
        };
    }
    Some(start..at)
}

/// Returns whether `text` starts with an ellipsis that ends a word.
fn is_cut(text: &[u8]) -> bool {
    let after = text.strip_prefix("…".as_bytes());
    after.is_some_and(|after| after.first().is_none_or(u8::is_ascii_whitespace))
}

/// Returns the byte range of the unquoted value that begins at byte `start`. The value extends to
/// the end of the word, or to the next parameter of a connection string, such as `&user=`.
fn unquoted_value(text: &str, start: usize) -> Range<usize> {
    let rest = &text[start..];
    let starts_parameter = |at: usize| {
        matches!(rest.as_bytes()[at], b'&' | b';') && {
            let after_name = rest[at + 1..].trim_start_matches(is_name_char);
            after_name.starts_with('=') && rest.len() - after_name.len() > at + 3
        }
    };
    let end = (0..rest.len()).find(|&at| ends_word(rest, at) || starts_parameter(at));
    start
        ..start
            + rest[..end.unwrap_or(rest.len())]
                .trim_end_matches(CLOSING)
                .len()
}

/// Returns whether `value` starts with a bind parameter, such as `$1`, `?`, `:name` or `%s`, with
/// a constant such as `NULL`, or with the ellipsis of a shortened statement.
fn is_parameter(value: &str) -> bool {
    let digits = |text| str::trim_start_matches(text, |c: char| c.is_ascii_digit());
    let name = |text| str::trim_start_matches(text, is_name_char);
    let rest = match value.as_bytes() {
        [b'$', b'0'..=b'9', ..] | [b'?', ..] => digits(&value[1..]),
        [b':', b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => name(&value[1..]),
        [b'%', b's', ..] => &value[2..],
        [b'%', b'(', ..] => name(&value[2..]).strip_prefix(")s").unwrap_or(value),
        _ => {
            let word = &value[..value.len() - name(value).len()];
            let constants = ["", "null", "default", "true", "false"];
            if constants.iter().any(|c| c.eq_ignore_ascii_case(word)) {
                name(value)
            } else {
                value
            }
        }
    };
    let is_end = |c: char| c.is_whitespace() || CLOSING.contains(&c) || c == '…';
    rest.starts_with('…') || rest.len() < value.len() && rest.chars().next().is_none_or(is_end)
}

/// Returns whether the unquoted `value` of `password = value` is an SQL expression. `before` is the
/// text before the name.
fn is_expression(before: &str, value: &str) -> bool {
    let before = before.trim_end();
    let previous = &before[before.trim_end_matches(is_name_char).len()..];
    let after_name = value.trim_start_matches(is_name_char);
    let name = &value[..value.len() - after_name.len()];
    SQL_KEYWORDS
        .iter()
        .any(|k| k.eq_ignore_ascii_case(previous))
        || before.ends_with([',', '('])
        || after_name.starts_with('(')
        || name.contains('.') && Kind::of(name).is_some()
}
