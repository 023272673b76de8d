//! The lexer and parser for `.spec` files.

use std::ops::Range;

use super::{Entry, Marker, Permutation, Spec, SpecSession, Step, StepId};
use crate::source::{FileError, Problem, Source, Text};

/// The maximum number of sessions.
const SESSIONS_MAX: usize = 100;

/// The maximum number of steps in a spec, and in one permutation.
const STEPS_MAX: usize = 1_000;

/// The maximum number of steps in all generated permutations together.
const INTERLEAVED_STEPS_MAX: usize = 1_000_000;

const KEYWORDS: [&str; 6] = [
    "notices",
    "permutation",
    "session",
    "setup",
    "step",
    "teardown",
];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Keyword(&'static str),
    Name(String),
    Block(Text),
    Number(u32),
    Punctuation(char),
    End,
}

type SpannedToken = (Token, Range<usize>);

fn is_name_start(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

fn is_name_byte(byte: u8) -> bool {
    is_name_start(byte) || byte.is_ascii_digit() || byte == b'$'
}

/// Splits spec text into tokens.
struct Lexer<'a> {
    text: &'a str,
    at: usize,
}

impl Lexer<'_> {
    fn skip_whitespace(&mut self) {
        let bytes = self.text.as_bytes();
        while let Some(byte) = bytes.get(self.at) {
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' | 0x0c | 0x0b => self.at += 1,
                b'#' => {
                    let rest = &self.text[self.at..];
                    self.at += rest.find('\n').unwrap_or(rest.len());
                }
                _ => break,
            }
        }
    }

    fn next(&mut self) -> Result<SpannedToken, Problem> {
        self.skip_whitespace();
        let start = self.at;
        let rest = &self.text[start..];
        let Some(&first) = rest.as_bytes().first() else {
            return Ok((Token::End, start..start));
        };
        let token = match first {
            b'{' => self.block()?,
            b'"' => self.quoted()?,
            b'0'..=b'9' => {
                let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
                self.at += digits;
                let number = rest[..digits].parse();
                Token::Number(
                    number.map_err(|_| Problem::new(start..self.at, "number is too large"))?,
                )
            }
            byte if is_name_start(byte) => {
                let length = rest.bytes().take_while(|b| is_name_byte(*b)).count();
                self.at += length;
                let word = &rest[..length];
                match KEYWORDS.iter().find(|keyword| **keyword == word) {
                    Some(keyword) => Token::Keyword(keyword),
                    None => Token::Name(word.to_owned()),
                }
            }
            b'(' | b')' | b',' | b'*' => {
                self.at += 1;
                Token::Punctuation(char::from(first))
            }
            _ => {
                let length = rest.chars().next().map_or(1, char::len_utf8);
                return Err(Problem::new(start..start + length, "unexpected character"));
            }
        };
        Ok((token, start..self.at))
    }

    /// Reads an SQL block. It ends at the first `}`, which cannot be escaped.
    fn block(&mut self) -> Result<Token, Problem> {
        let start = self.at;
        let rest = &self.text[start + 1..];
        let Some(length) = rest.find('}') else {
            return Err(Problem::new(
                self.at..self.at + 1,
                "unterminated SQL block; expected `}`",
            ));
        };
        self.at += length + 2;
        // Keep newlines, because they are echoed in the output.
        let is_space = |c: char| matches!(c, ' ' | '\t' | '\r' | '\u{c}');
        let inside = rest[..length].trim_start_matches(is_space);
        Ok(Token::Block(Text {
            text: inside.trim_end_matches(is_space).into(),
            span: start..self.at,
            verbatim: Some(start + 1 + length - inside.len()),
        }))
    }

    fn quoted(&mut self) -> Result<Token, Problem> {
        let start = self.at;
        let bytes = self.text.as_bytes();
        let mut name = Vec::new();
        self.at += 1;
        loop {
            match bytes.get(self.at) {
                Some(b'"') if bytes.get(self.at + 1) == Some(&b'"') => {
                    name.push(b'"');
                    self.at += 2;
                }
                Some(b'"') => break,
                None | Some(b'\n') => {
                    return Err(Problem::new(
                        start..self.at,
                        "unterminated quoted name; expected `\"`",
                    ));
                }
                Some(0) => {
                    let message = "a name cannot contain a NUL character";
                    return Err(Problem::new(self.at..self.at + 1, message));
                }
                Some(byte) => {
                    name.push(*byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        // The bytes are valid UTF-8, because they were split at ASCII characters.
        Ok(Token::Name(String::from_utf8_lossy(&name).into_owned()))
    }
}

/// A permutation entry whose names have not been resolved yet.
struct UnresolvedEntry {
    name: (String, Range<usize>),
    markers: Vec<(UnresolvedMarker, Range<usize>)>,
}

enum UnresolvedMarker {
    Once,
    Step(String),
    Notices(String, u32),
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    token: Token,
    span: Range<usize>,
}

impl Parser<'_> {
    fn advance(&mut self) -> Result<Token, Problem> {
        let (token, span) = self.lexer.next()?;
        self.span = span;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn expected<T>(&self, expected: &str) -> Result<T, Problem> {
        Err(Problem::new(
            self.span.clone(),
            format!("expected {expected}"),
        ))
    }

    fn eat_keyword(&mut self, keyword: &'static str) -> Result<bool, Problem> {
        let found = self.token == Token::Keyword(keyword);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn sql(&mut self) -> Result<Text, Problem> {
        match &self.token {
            Token::Block(_) => match self.advance()? {
                Token::Block(sql) => Ok(sql),
                _ => self.expected("SQL in braces"),
            },
            _ => self.expected("SQL in braces"),
        }
    }

    fn name(&mut self, of: &str) -> Result<(String, Range<usize>), Problem> {
        let span = self.span.clone();
        match &self.token {
            Token::Name(_) => match self.advance()? {
                Token::Name(name) => Ok((name, span)),
                _ => self.expected(of),
            },
            _ => self.expected(of),
        }
    }

    fn session(&mut self) -> Result<SpecSession, Problem> {
        let (name, span) = self.name("a session name")?;
        let setup = if self.eat_keyword("setup")? {
            Some(self.sql()?)
        } else {
            None
        };
        let mut steps = Vec::new();
        while self.eat_keyword("step")? {
            let (name, span) = self.name("a step name")?;
            let sql = self.sql()?;
            steps.push(Step { name, span, sql });
        }
        if steps.is_empty() {
            return Err(Problem::new(span, "a session must have at least one step"));
        }
        let teardown = if self.eat_keyword("teardown")? {
            Some(self.sql()?)
        } else {
            None
        };
        Ok(SpecSession {
            name,
            span,
            setup,
            steps,
            teardown,
        })
    }

    fn permutation(&mut self) -> Result<Vec<UnresolvedEntry>, Problem> {
        let mut entries = Vec::new();
        while matches!(self.token, Token::Name(_)) {
            if entries.len() == STEPS_MAX {
                let message = format!("a permutation can have at most {STEPS_MAX} steps");
                return Err(Problem::new(self.span.clone(), message));
            }
            let name = self.name("a step name")?;
            let mut markers = Vec::new();
            if self.token == Token::Punctuation('(') {
                loop {
                    // Skip the opening parenthesis or the comma.
                    self.advance()?;
                    markers.push(self.marker()?);
                    if self.token != Token::Punctuation(',') {
                        break;
                    }
                }
                if self.token != Token::Punctuation(')') {
                    return self.expected("`,` or `)`");
                }
                self.advance()?;
            }
            entries.push(UnresolvedEntry { name, markers });
        }
        if entries.is_empty() {
            self.expected("a step name")
        } else {
            Ok(entries)
        }
    }

    fn marker(&mut self) -> Result<(UnresolvedMarker, Range<usize>), Problem> {
        if self.token == Token::Punctuation('*') {
            let span = self.span.clone();
            self.advance()?;
            return Ok((UnresolvedMarker::Once, span));
        }
        let (name, span) = self.name("`*` or a step name")?;
        if !self.eat_keyword("notices")? {
            return Ok((UnresolvedMarker::Step(name), span));
        }
        match self.token {
            Token::Number(count) => {
                self.advance()?;
                Ok((UnresolvedMarker::Notices(name, count), span))
            }
            _ => self.expected("a number of notices"),
        }
    }
}

/// Parses a spec, generating every interleaving if it lists no permutations.
pub(super) fn parse(source: &Source) -> Result<Spec, FileError> {
    let mut spec = parse_unexpanded(source)?;
    if !spec.is_explicit {
        check_interleavings(&spec).map_err(|p| FileError::new(source.clone(), vec![p]))?;
        spec.permutations = all_permutations(&spec.sessions);
    }
    Ok(spec)
}

/// Parses a spec, keeping only the permutations that it lists.
pub(super) fn parse_unexpanded(source: &Source) -> Result<Spec, FileError> {
    read(&source.text).map_err(|problem| FileError::new(source.clone(), vec![problem]))
}

fn read(text: &str) -> Result<Spec, Problem> {
    let mut parser = Parser {
        lexer: Lexer { text, at: 0 },
        token: Token::End,
        span: 0..0,
    };
    parser.advance()?;
    let mut setups = Vec::new();
    while parser.eat_keyword("setup")? {
        setups.push(parser.sql()?);
    }
    let teardown = if parser.eat_keyword("teardown")? {
        Some(parser.sql()?)
    } else {
        None
    };
    let mut sessions = Vec::new();
    while parser.eat_keyword("session")? {
        sessions.push(parser.session()?);
    }
    if sessions.is_empty() {
        return parser.expected("`setup`, `teardown` or `session`");
    }
    let mut spec = Spec {
        setups,
        teardown,
        sessions,
        permutations: Vec::new(),
        is_explicit: false,
    };
    check_size(&spec)?;
    check_unique_names(&spec)?;
    while parser.eat_keyword("permutation")? {
        let unresolved = parser.permutation()?;
        spec.permutations.push(resolve(&spec, unresolved)?);
        spec.is_explicit = true;
    }
    if parser.token != Token::End {
        return parser.expected("`session`, `step`, `permutation` or the end of the file");
    }
    Ok(spec)
}

fn check_size(spec: &Spec) -> Result<(), Problem> {
    if let Some(session) = spec.sessions.get(SESSIONS_MAX) {
        let message = format!("a spec can have at most {SESSIONS_MAX} sessions");
        return Err(Problem::new(session.span.clone(), message));
    }
    if let Some((_, step)) = spec.steps().nth(STEPS_MAX) {
        let message = format!("a spec can have at most {STEPS_MAX} steps");
        return Err(Problem::new(step.span.clone(), message));
    }
    Ok(())
}

/// Rejects a spec with too many interleavings to list, at the step that makes them too many.
fn check_interleavings(spec: &Spec) -> Result<(), Problem> {
    // The multinomial coefficient of the steps so far.
    let mut count = 1;
    for ((id, step), steps) in spec.steps().zip(1..) {
        count = count * steps / (id.index + 1);
        if count * steps > INTERLEAVED_STEPS_MAX {
            let message = "the spec lists no permutation, and its steps can run in too many orders";
            let help = "list the permutations, or explore all of them with `rowlock check`";
            return Err(Problem::new(step.span.clone(), message).help(help));
        }
    }
    Ok(())
}

fn check_unique_names(spec: &Spec) -> Result<(), Problem> {
    let steps: Vec<&Step> = spec.steps().map(|(_, step)| step).collect();
    for (i, step) in steps.iter().enumerate() {
        if steps[..i].iter().any(|before| before.name == step.name) {
            return Err(Problem::new(
                step.span.clone(),
                format!("duplicate step name `{}`", step.name),
            ));
        }
    }
    Ok(())
}

fn resolve(spec: &Spec, unresolved: Vec<UnresolvedEntry>) -> Result<Permutation, Problem> {
    let find = |name: &str, span: &Range<usize>| {
        let found = spec.steps().find(|(_, step)| step.name == name);
        found
            .map(|(id, _)| id)
            .ok_or_else(|| Problem::new(span.clone(), format!("unknown step `{name}`")))
    };
    let mut entries = Vec::new();
    for entry in &unresolved {
        let step = find(&entry.name.0, &entry.name.1)?;
        let mut markers = Vec::new();
        for (marker, span) in &entry.markers {
            let other = |name: &str| {
                let other = find(name, span)?;
                if other.session == step.session {
                    return Err(Problem::new(
                        span.clone(),
                        format!(
                            "a step cannot wait for `{name}`, which is in the same session; in the \
                             parentheses, name a step of another session"
                        ),
                    ));
                }
                if !unresolved.iter().any(|entry| entry.name.0 == name) {
                    return Err(Problem::new(
                        span.clone(),
                        format!("`{name}` is not in this permutation"),
                    ));
                }
                Ok(other)
            };
            markers.push(match marker {
                UnresolvedMarker::Once => Marker::Once,
                UnresolvedMarker::Step(name) => Marker::Step(other(name)?),
                UnresolvedMarker::Notices(name, count) => Marker::Notices(other(name)?, *count),
            });
        }
        entries.push(Entry { step, markers });
    }
    Ok(Permutation { entries })
}

/// Generates every interleaving of the sessions' steps, depth first, trying sessions in file order.
fn all_permutations(sessions: &[SpecSession]) -> Vec<Permutation> {
    fn extend(
        sessions: &[SpecSession],
        done: &mut Vec<usize>,
        path: &mut Vec<Entry>,
        out: &mut Vec<Permutation>,
    ) {
        let mut complete = true;
        for session in 0..sessions.len() {
            let index = done[session];
            if index == sessions[session].steps.len() {
                continue;
            }
            complete = false;
            done[session] += 1;
            path.push(Entry {
                step: StepId { session, index },
                markers: Vec::new(),
            });
            extend(sessions, done, path, out);
            path.pop();
            done[session] -= 1;
        }
        if complete {
            out.push(Permutation {
                entries: path.clone(),
            });
        }
    }
    let mut out = Vec::new();
    extend(
        sessions,
        &mut vec![0; sessions.len()],
        &mut Vec::new(),
        &mut out,
    );
    out
}
