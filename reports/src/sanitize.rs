//! Makes rendered output safe to show and to share: masks secrets, and neutralizes text that a
//! terminal or a CI service would interpret. Each format has a function that keeps it valid.
//!
//! Wrapping and truncation can separate a password from the context that identifies it, so
//! [`crate::layout`] and [`crate::diagnose`] also mask their input.

use std::fmt::Write as _;

use rowlock_model::redact::Secrets;

use crate::check::github;

/// Sanitizes text for a terminal or a log. Control characters become visible. If `has_color` is
/// set, the escape sequences that select bold, dim, underlined or colored text remain.
pub fn text(text: &str, secrets: &Secrets, has_color: bool) -> String {
    let style = |rest: &str| style_len(rest).map(|len| (len, None));
    let masked = mask_encoded(text, secrets, style);
    github::disarm(&show_controls(&masked, has_color))
}

/// Sanitizes the strings in JSON text. Apart from secrets, their values do not change.
pub fn json(json: &str, secrets: &Secrets) -> String {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        let Some(Ok(value)) = strings.next() else {
            break;
        };
        out.push_str(&rest[..start]);
        let encoded = serde_json::Value::from(secrets.mask(&value)).to_string();
        for c in encoded.chars() {
            let starts_command = || github::INLINE_PREFIXES.iter().any(|p| out.ends_with(p));
            if is_unsafe(c) || c == '[' && starts_command() {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            } else {
                out.push(c);
            }
        }
        rest = &rest[start + strings.byte_offset()..];
    }
    out + &secrets.mask(rest)
}

/// Sanitizes the text and the attribute values of an HTML or XML document that this program has
/// rendered. Scripts, style sheets and `meta` elements are constant and remain as they are, so a
/// content security policy stays valid.
pub fn markup(document: &str, secrets: &Secrets) -> String {
    let sanitize = |text: &str| show_controls(&mask_encoded(text, secrets, entity), false);
    let mut out = String::with_capacity(document.len());
    let mut rest = document;
    loop {
        let mut tags = rest.match_indices('<').map(|(at, _)| at);
        let start = tags.find(|&at| entity(&rest[at..]).is_none());
        let (text, tail) = rest.split_at(start.unwrap_or(rest.len()));
        out.push_str(&sanitize(text));
        let end = match tail {
            "" => return out,
            _ if tail.starts_with("<script>") => "</script>",
            _ if tail.starts_with("<style>") => "</style>",
            _ => ">",
        };
        let tag;
        (tag, rest) = tail.split_at(tail.find(end).map_or(tail.len(), |at| at + end.len()));
        if end != ">" || tag.starts_with("<meta ") {
            out.push_str(tag);
            continue;
        }
        // Every second piece is the value of an attribute.
        for (at, piece) in tag.split_inclusive('"').enumerate() {
            match piece.strip_suffix('"').filter(|_| at % 2 == 1) {
                Some(value) => out.extend([&sanitize(value), "\""]),
                None => out.push_str(piece),
            }
        }
    }
}

/// Masks the secrets in text that contains escapes, such as ANSI color sequences or HTML entities.
/// The secrets are searched for in the decoded text, so an escape in the middle of one does not
/// hide it.
///
/// If the argument of `decode` starts with an escape, `decode` returns the escape's length in bytes
/// and the character that it represents. Escapes that represent no character, such as colors, are
/// always kept.
fn mask_encoded(
    text: &str,
    secrets: &Secrets,
    decode: impl Fn(&str) -> Option<(usize, Option<char>)>,
) -> String {
    if !text.contains(['\x1b', '&', '<']) {
        return secrets.mask(text);
    }
    let units = || {
        let mut rest = text;
        let decode = &decode;
        std::iter::from_fn(move || {
            let first = rest.chars().next()?;
            let (len, c) = decode(rest).unwrap_or((first.len_utf8(), Some(first)));
            let unit;
            (unit, rest) = rest.split_at(len);
            Some((unit, c))
        })
    };
    let plain: String = units().filter_map(|(_, c)| c).collect();
    let mut found = secrets.find(&plain).into_iter().peekable();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    for (unit, c) in units() {
        found.next_if(|secret| secret.range.end <= at);
        match found
            .peek()
            .filter(|secret| c.is_some() && secret.range.start <= at)
        {
            Some(secret) if secret.range.start == at => out.push_str(&secret.replacement()),
            Some(_) => {}
            None => out.push_str(unit),
        }
        at += c.map_or(0, char::len_utf8);
    }
    out
}

/// Decodes the character reference at the start of `text`. The tags that emphasize SQL keywords
/// count as no character, so that they do not interrupt a password or its context.
fn entity(text: &str) -> Option<(usize, Option<char>)> {
    const KNOWN: [(&str, Option<char>); 10] = [
        ("&amp;", Some('&')),
        ("&lt;", Some('<')),
        ("&gt;", Some('>')),
        ("&quot;", Some('"')),
        ("&apos;", Some('\'')),
        ("&#9;", Some('\t')),
        ("&#10;", Some('\n')),
        ("&#13;", Some('\r')),
        ("<b>", None),
        ("</b>", None),
    ];
    if !text.starts_with(['&', '<']) {
        return None;
    }
    let (name, c) = KNOWN.iter().find(|(name, _)| text.starts_with(name))?;
    Some((name.len(), *c))
}

/// Returns the length of the escape sequence at the start of `text`, if it selects a style that
/// cannot hide text. See SGR in ECMA-48.
fn style_len(text: &str) -> Option<usize> {
    let rest = text.strip_prefix("\x1b[")?;
    let end = rest.find(|c: char| !c.is_ascii_digit() && c != ';')?;
    let is_harmless = |code: &str| matches!(code.parse::<u8>(), Ok(0..=4 | 31..=36 | 91..=96));
    (rest[end..].starts_with('m') && rest[..end].split(';').all(is_harmless)).then_some(end + 3)
}

/// Returns whether a character controls a terminal, is a line break only to some readers, overrides
/// the direction of text, or is not allowed in XML 1.0.
fn is_unsafe(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}')
}

/// Replaces control characters with their symbols, such as `␛`.
fn show_controls(text: &str, keeps_styles: bool) -> String {
    let show = |(at, c): (usize, char)| match c {
        _ if !is_unsafe(c) => c,
        '\r' if text[at..].starts_with("\r\n") => c,
        '\x1b' if keeps_styles && style_len(&text[at..]).is_some() => c,
        '\0'..='\x1f' => {
            char::from_u32(0x2400 + u32::from(c)).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        _ => char::REPLACEMENT_CHARACTER,
    };
    text.char_indices().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn color_does_not_hide_a_password() {
        let colored =
            "\x1b[1mpassword=\x1b[0m\x1b[33mab\x1b[0m \x1b[8mx\x1b]0;t\x07\r::error::\n ::x";
        assert_eq!(
            text(colored, &Secrets::none(), true),
            "\x1b[1mpassword=\x1b[0m\x1b[33m***\x1b[0m ␛[8mx␛]0;t␇␍::error::\n : :x"
        );
        assert_eq!(
            text("\x1b[1mx\u{9b}", &Secrets::none(), false),
            "␛[1mx\u{fffd}"
        );
    }

    #[test]
    fn no_character_can_start_a_command() {
        for c in "\r\x0b\x0c\x1c\x1d\x1e\u{85}\u{2028}\u{2029}".chars() {
            let path = format!("a{c}::error::b");
            assert!(!text(&path, &Secrets::none(), true).contains(c));
            assert!(!markup(&path, &Secrets::none()).contains(c));
            let string = serde_json::Value::from(path).to_string();
            assert!(!json(&string, &Secrets::none()).contains(c));
        }
        assert_eq!(
            text("\u{feff}\u{a0}::a\n##vso[b] c::d", &Secrets::none(), false),
            "\u{feff}\u{a0}: :a\n##vso [b] c::d"
        );
    }

    #[test]
    fn json_stays_valid() {
        let line = r###"{"a":"password=\"x\\\"y\"","b":["password=",1],"c":"q\"r\\s ##[x]"}"###;
        assert_eq!(
            json(line, &Secrets::none().with("q\"r\\s")),
            r###"{"a":"password=\"***\"","b":["password=",1],"c":"*** ##\u005bx]"}"###
        );
    }

    #[test]
    fn markup_stays_valid() {
        let page = "<script>password=a<b</script><p title=\"password=&quot;a b\" id=\"x\">\
                    a&amp;b-<b>set</b> <b>SET</b> password = old, password=x</p>&lt;";
        assert_eq!(
            markup(page, &Secrets::none().with("a&b-set")),
            "<script>password=a<b</script><p title=\"password=&quot;***\" id=\"x\">\
             ***<b></b> <b>SET</b> password = old, password=***</p>&lt;"
        );
    }
}
