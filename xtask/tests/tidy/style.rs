//! Checks the forms that compress or obscure Rust code and that Clippy has no lint for.
//!
//! The checks read the text, because parsing every file takes too long in an unoptimized build.

use crate::{read, report, with_extension};

#[test]
fn code_is_not_compressed() {
    let mut problems = Vec::new();
    for file in with_extension("rs") {
        for (line, advice) in compressed_forms(&read(&file)) {
            problems.push(format!("{}:{line}: {advice}", file.display()));
        }
    }
    report(&problems);
}

#[test]
fn compressed_forms_are_recognized() {
    for (code, count) in [
        ("x = (self.a).b();", 1),
        ("(x.iter(1, 2))\n    .map(f)", 1),
        ("f((a::b(c)?)?.d)", 1),
        ("let (mut a, b): (u8, u8) = (1, 2);", 1),
        ("(a + b).abs(); (*a).b; (0..n).rev(); (a, b).0; f(a).b", 0),
        (
            "(self.f)(a).b; m!(a).b; f::<T>(a).b; (a)..b; (a..b).rev()",
            0,
        ),
        ("f(\"(a.b).c\", '\"', r#\"\" (a.b).c\"#); // (a.b).c", 0),
        ("let (a, b) = (b, a); let (a, b) = (0..n).unzip();", 0),
        ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
    ] {
        assert_eq!(compressed_forms(code).len(), count, "{code}");
    }
}

#[test]
fn no_closure_parameter_is_called_own() {
    let mut problems = Vec::new();
    for file in with_extension("rs") {
        let code = without_comments_and_literals(&read(&file));
        for (number, line) in (1..).zip(code.lines()) {
            if has_closure_parameter(line, "own") {
                problems.push(format!(
                    "{}:{number}: name the parameter `own` after its value",
                    file.display()
                ));
            }
        }
    }
    report(&problems);
}

#[test]
fn closure_parameters_are_recognized() {
    for (line, expected) in [
        ("a.any(|x| x.b)", true),
        ("let f = |(_, x): &(u8, u8), b| {", true),
        ("x.map(|a| a + x).any(|max| max > x)", false),
        ("a |= x || x || b | x | c", false),
    ] {
        assert_eq!(has_closure_parameter(line, "x"), expected, "{line}");
    }
}

/// Returns whether a closure in a formatted line has a parameter with this name. A space or `=` follows
/// every `|` except the one that opens a list of parameters.
fn has_closure_parameter(line: &str, name: &str) -> bool {
    let mut lists = line
        .split('|')
        .skip(1)
        .filter(|text| !text.starts_with([' ', '=']));
    lists.any(|list| list.split(|c| !is_word(c)).any(|word| word == name))
}

/// Returns the line of each compressed form, and what to do about it.
fn compressed_forms(source: &str) -> Vec<(usize, &'static str)> {
    let code = without_comments_and_literals(source);
    let line = |at: usize| code[..at].matches('\n').count() + 1;
    let mut found = Vec::new();
    for (at, _) in code.match_indices('(') {
        let before = &code[..at];
        if before.ends_with("let ") {
            if is_joined_binding(&code[at..]) {
                found.push((line(at), "give each binding its own `let`"));
            }
        } else if before.ends_with([' ', '(', '[', '&', '*']) || at == 0 {
            let (inner, after) = split_group(&code[at..]);
            let after = after.trim_start().trim_start_matches('?');
            if after.starts_with('.') && !after.starts_with("..") && is_chain(inner) {
                found.push((line(at), "remove the parentheses around the receiver"));
            }
        }
    }
    found
}

/// Returns whether the text after a `let` binds a tuple that it has just built. A swap is allowed.
fn is_joined_binding(code: &str) -> bool {
    let (pattern, rest) = split_group(code);
    let Some((annotation, value)) = rest.split_once('=') else {
        return false;
    };
    let value = value.trim_start();
    if annotation.contains(';') || !value.starts_with('(') {
        return false;
    }
    let (values, rest) = split_group(value);
    let words = |text| str::split(text, |c| !is_word(c)).filter(|word| !word.is_empty());
    let is_swap = values
        .split(',')
        .all(|value| words(pattern).any(|name| name == value.trim()));
    rest.starts_with(';') && !is_swap
}

/// Returns whether an expression consists only of a path, fields, calls, indexes and `?`.
fn is_chain(mut code: &str) -> bool {
    if !code.starts_with(char::is_alphabetic) {
        return false;
    }
    while let Some(next) = code.chars().next() {
        code = match next {
            '(' | '[' => split_group(code).1,
            '.' if code.starts_with("..") => return false,
            '.' | ':' | '?' => &code[1..],
            '\n' if code.trim_start().starts_with('.') => code.trim_start(),
            _ if is_word(next) => &code[1..],
            _ => return false,
        };
    }
    true
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Splits code that starts with a bracket into the content of that bracket and the remaining code.
fn split_group(code: &str) -> (&str, &str) {
    let mut depth = 0;
    for (at, byte) in code.bytes().enumerate() {
        match byte {
            b'(' | b'[' => depth += 1,
            b')' | b']' if depth == 1 => return (&code[1..at], &code[at + 1..]),
            b')' | b']' => depth -= 1,
            _ => {}
        }
    }
    ("", "")
}

/// Removes line comments, strings and character literals, but keeps their line breaks.
fn without_comments_and_literals(source: &str) -> String {
    let bytes = source.as_bytes();
    let mut code = String::new();
    let mut copied = 0;
    let mut at = 0;
    while at < bytes.len() {
        let length = match bytes[at] {
            b'/' if source[at..].starts_with("//") => {
                source[at..].find('\n').unwrap_or(bytes.len() - at)
            }
            b'"' => string_length(&source[..at], &source[at..]),
            b'\'' => character_length(&source[at..]),
            _ => 0,
        };
        if length > 0 {
            code.push_str(&source[copied..at]);
            copied = at + length;
            code.extend(source[at..copied].matches('\n'));
        }
        at += length.max(1);
    }
    code + &source[copied..]
}

/// Returns the length in bytes of the string whose opening quote starts `text`.
fn string_length(before: &str, text: &str) -> usize {
    let prefix = before.trim_end_matches('#');
    if prefix.ends_with('r') {
        let end = format!("\"{}", &before[prefix.len()..]);
        return 1 + text[1..].find(&end).expect("the string ends") + end.len();
    }
    let mut at = 1;
    loop {
        match text.as_bytes()[at] {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Returns the length in bytes of the character literal that starts `text`, or 0 for a lifetime.
fn character_length(text: &str) -> usize {
    let mut characters = text.char_indices().skip(1);
    match (characters.next(), characters.next()) {
        (Some((_, '\\')), _) => 4 + text[3..].find('\'').expect("the literal ends"),
        (_, Some((at, '\''))) => at + 1,
        _ => 0,
    }
}
