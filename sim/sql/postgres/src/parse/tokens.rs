//! Tokenization with byte offsets, a token cursor, and PostgreSQL-style syntax errors.
//!
//! `sqlparser` reports locations as lines and character columns. This module rewrites each span to
//! line 1, with the byte offset plus one as the column. Every span in a parsed tree is therefore a
//! byte offset.

use rowlock_engine::interrupt;
use rowlock_model::DbError;
use sqlparser::ast::DollarQuotedString;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer, Whitespace, Word};

/// Returns the byte offset at which a span starts, or 0 for an empty span.
pub fn start_of(span: Span) -> usize {
    (span.start.column as usize).saturating_sub(1)
}

/// Returns the byte offset after the end of a span.
pub fn end_of(span: Span) -> usize {
    (span.end.column as usize).saturating_sub(1)
}

/// Returns whether a span has a location.
pub fn has_location(span: Span) -> bool {
    span.start.line != 0
}

/// Extracts the byte offset from a `sqlparser` error message.
pub fn offset_in_message(message: &str) -> Option<usize> {
    let (_, tail) = message.rsplit_once(" at Line: 1, Column: ")?;
    tail.trim().parse::<usize>().ok()?.checked_sub(1)
}

/// Returns a syntax error (42601) at a token.
pub fn syntax_error_near(text: &str, token: &TokenWithSpan) -> DbError {
    let start = start_of(token.span);
    let end = end_of(token.span);
    let token_text = text.get(start..end).unwrap_or_default();
    DbError::postgres("42601", format!("syntax error at or near \"{token_text}\"")).at(start)
}

/// Returns a syntax error (42601) at the end of the input.
pub fn syntax_error_at_end(text: &str) -> DbError {
    DbError::postgres("42601", "syntax error at end of input").at(text.len())
}

/// Tokenizes a SQL string, keeping whitespace and comments.
///
/// # Errors
/// Returns a syntax error (42601) for an unterminated string, identifier or comment, or an
/// interrupt.
pub fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>, DbError> {
    // The tokenizer cannot be interrupted. Most tokens contain or precede such a byte.
    let separators = text
        .bytes()
        .filter(u8::is_ascii)
        .filter(|b| !b.is_ascii_alphanumeric());
    interrupt::reserve(text.len() + separators.count() * size_of::<TokenWithSpan>())?;
    let mut lines = Lines::new(text);
    let mut tokens = Vec::new();
    Tokenizer::new(&PostgreSqlDialect {}, text)
        .tokenize_with_location_into_buf(&mut tokens)
        .map_err(|error| lexical_error(text, lines.byte_offset(error.location), &error.message))?;
    for token in &mut tokens {
        interrupt::check()?;
        let mut to_byte_location = |location| Location {
            line: 1,
            column: lines.byte_offset(location) as u64 + 1,
        };
        token.span = Span {
            start: to_byte_location(token.span.start),
            end: to_byte_location(token.span.end),
        };
        if let Token::Word(Word { value, .. }) = &mut token.token {
            value.truncate(crate::plan::qualified::truncate(value).len());
        }
    }
    Ok(join_continued_strings(tokens))
}

/// Joins the string constants that are separated only by whitespace with at least one newline
/// (manual, "String Constants").
fn join_continued_strings(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut joined: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for next in tokens {
        if let Token::SingleQuotedString(rest) = &next.token
            && let Some(at) = end_of_previous_line(&joined)
            // The continuation of `E'..'` has escapes too, which the tokenizer has not decoded.
            && (matches!(joined[at].token, Token::SingleQuotedString(_)) || !rest.contains('\\'))
            && let Token::SingleQuotedString(start) | Token::EscapedStringLiteral(start) = &mut joined[at].token
        {
            start.push_str(rest);
            joined[at].span.end = next.span.end;
            joined.truncate(at + 1);
        } else {
            joined.push(next);
        }
    }
    joined
}

/// Returns the index of the last token other than whitespace and `--` comments, if a newline follows
/// that token.
fn end_of_previous_line(tokens: &[TokenWithSpan]) -> Option<usize> {
    use Whitespace::{Newline, SingleLineComment, Space, Tab};
    let mut has_newline = false;
    for (at, token) in tokens.iter().enumerate().rev() {
        match token.token {
            Token::Whitespace(Space | Tab) => {}
            Token::Whitespace(Newline | SingleLineComment { .. }) => has_newline = true,
            _ => return has_newline.then_some(at),
        }
    }
    None
}

fn lexical_error(text: &str, at: usize, message: &str) -> DbError {
    let rest = text.get(at..).unwrap_or_default();
    let problem = if message.contains("multi-line comment") {
        "unterminated /* comment"
    } else if message.contains("dollar") {
        "unterminated dollar-quoted string"
    } else if message.contains("string literal") || message.contains("encoded string") {
        "unterminated quoted string"
    } else if message.contains("Expected close delimiter '\"'") {
        "unterminated quoted identifier"
    } else {
        "syntax error"
    };
    DbError::postgres("42601", format!("{problem} at or near \"{rest}\"")).at(at)
}

/// The byte offset of the start of each line.
struct Lines<'t> {
    text: &'t str,
    starts: Vec<usize>,
    /// The line, column and byte offset that were converted last, so that a long line is read once.
    last: (usize, usize, usize),
}

impl<'t> Lines<'t> {
    fn new(text: &'t str) -> Lines<'t> {
        let after = text.match_indices('\n').map(|(i, _)| i + 1);
        Lines {
            text,
            starts: std::iter::once(0).chain(after).collect(),
            last: (0, 0, 0),
        }
    }

    /// Converts a location, whose column counts characters from 1, to a byte offset.
    fn byte_offset(&mut self, location: Location) -> usize {
        let line = (location.line as usize).saturating_sub(1);
        let Some(&start) = self.starts.get(line) else {
            return self.text.len();
        };
        let column = (location.column as usize).saturating_sub(1);
        let (skipped, start) = match self.last {
            (same, before, offset) if same == line && before <= column => (before, offset),
            _ => (0, start),
        };
        let rest = &self.text[start..];
        let within = rest
            .char_indices()
            .nth(column - skipped)
            .map_or(rest.len(), |(i, _)| i);
        self.last = (line, column, start + within);
        start + within
    }
}

/// Rewrites `TABLE t` to `SELECT * FROM t`.
pub(super) fn rewrite_table_command(tokens: &mut Vec<TokenWithSpan>) {
    let Some(first) = tokens
        .iter()
        .position(|t| !matches!(t.token, Token::Whitespace(_)))
    else {
        return;
    };
    if !is_keyword(&tokens[first].token, "TABLE") {
        return;
    }
    let span = tokens[first].span;
    let replacement = [
        Token::make_keyword("SELECT"),
        Token::Mul,
        Token::make_keyword("FROM"),
    ];
    tokens.splice(
        first..=first,
        replacement.map(|token| TokenWithSpan { token, span }),
    );
}

/// Returns whether a token is the given unquoted word.
pub(super) fn is_keyword(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word))
}

/// Returns whether a token is a string constant, such as `'a'`, `E'a'` or `$$a$$`.
pub(super) fn is_string(token: &Token) -> bool {
    matches!(
        token,
        Token::SingleQuotedString(_)
            | Token::EscapedStringLiteral(_)
            | Token::NationalStringLiteral(_)
            | Token::UnicodeStringLiteral(_)
            | Token::DollarQuotedString(_)
    )
}

/// A cursor over the non-whitespace tokens of one statement.
#[derive(Debug)]
pub(super) struct Tokens<'t> {
    text: &'t str,
    tokens: Vec<&'t TokenWithSpan>,
    next: Option<&'t TokenWithSpan>,
    at: usize,
}

impl<'t> Tokens<'t> {
    /// Creates a cursor over the tokens of a statement. `next` is the token that follows the
    /// statement.
    pub(super) fn new(
        text: &'t str,
        part: &'t [TokenWithSpan],
        next: Option<&'t TokenWithSpan>,
    ) -> Tokens<'t> {
        Tokens {
            text,
            tokens: part
                .iter()
                .filter(|t| !matches!(t.token, Token::Whitespace(_)))
                .collect(),
            next,
            at: 0,
        }
    }

    /// Returns the next token without consuming it.
    pub(super) fn peek(&self) -> Option<&'t Token> {
        self.tokens.get(self.at).map(|t| &t.token)
    }

    /// Returns the next token in uppercase, if it is an unquoted word.
    pub(super) fn peek_word(&self) -> Option<String> {
        self.word_at(0)
    }

    /// Returns the token at lookahead `ahead` in uppercase, if it is an unquoted word.
    pub(super) fn word_at(&self, ahead: usize) -> Option<String> {
        match &self.tokens.get(self.at + ahead)?.token {
            Token::Word(w) if w.quote_style.is_none() => Some(w.value.to_ascii_uppercase()),
            _ => None,
        }
    }

    /// Returns the remaining tokens.
    pub(super) fn remaining(&self) -> impl Iterator<Item = &'t Token> {
        self.tokens[self.at.min(self.tokens.len())..]
            .iter()
            .map(|t| &t.token)
    }

    /// Returns the byte offset of the next token.
    pub(super) fn position(&self) -> usize {
        match self.tokens.get(self.at).or(self.next.as_ref()) {
            Some(token) => start_of(token.span),
            None => self.text.len(),
        }
    }

    /// Returns the byte offset after the last consumed token.
    pub(super) fn last_end(&self) -> usize {
        match self.at.checked_sub(1).and_then(|i| self.tokens.get(i)) {
            Some(token) => end_of(token.span),
            None => self.position(),
        }
    }

    /// Returns a syntax error (42601) at the next token.
    pub(super) fn syntax_error(&self) -> DbError {
        match self.tokens.get(self.at).or(self.next.as_ref()) {
            Some(token) => syntax_error_near(self.text, token),
            None => syntax_error_at_end(self.text),
        }
    }

    /// Consumes the next token.
    pub(super) fn advance(&mut self) {
        self.at += 1;
    }

    /// Consumes `token` if it is next.
    pub(super) fn eat(&mut self, token: &Token) -> bool {
        let found = self.peek() == Some(token);
        self.at += usize::from(found);
        found
    }

    /// Consumes the keyword if it is next.
    pub(super) fn eat_word(&mut self, word: &str) -> bool {
        let found = self.peek().is_some_and(|t| is_keyword(t, word));
        self.at += usize::from(found);
        found
    }

    /// Consumes the keywords if all of them are next, and nothing otherwise.
    pub(super) fn eat_words(&mut self, words: &[&str]) -> bool {
        let found = words
            .iter()
            .enumerate()
            .all(|(i, w)| self.word_at(i).as_deref() == Some(*w));
        if found {
            self.at += words.len();
        }
        found
    }

    /// Consumes the keyword, or fails with a syntax error.
    pub(super) fn expect_word(&mut self, word: &str) -> Result<(), DbError> {
        if self.eat_word(word) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Consumes `token`, or fails with a syntax error.
    pub(super) fn expect(&mut self, token: &Token) -> Result<(), DbError> {
        if self.eat(token) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Consumes an identifier, folding it to lowercase unless it is quoted.
    pub(super) fn name(&mut self) -> Result<String, DbError> {
        match self.peek() {
            Some(Token::Word(Word {
                value, quote_style, ..
            })) => {
                if value.is_empty() {
                    let message = "zero-length delimited identifier at or near \"\"\"\"";
                    return Err(DbError::postgres("42601", message).at(self.position()));
                }
                self.advance();
                Ok(match quote_style {
                    Some(_) => value.clone(),
                    None => value.to_ascii_lowercase(),
                })
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// Consumes one or more names that are separated by commas.
    pub(super) fn names(&mut self) -> Result<Vec<String>, DbError> {
        let mut names = vec![self.name()?];
        while self.eat(&Token::Comma) {
            names.push(self.name()?);
        }
        Ok(names)
    }

    /// Consumes a string literal.
    pub(super) fn string(&mut self) -> Result<String, DbError> {
        match self.peek() {
            Some(
                Token::SingleQuotedString(s)
                | Token::EscapedStringLiteral(s)
                | Token::DollarQuotedString(DollarQuotedString { value: s, .. }),
            ) => {
                self.advance();
                Ok(s.clone())
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// Returns whether all tokens have been consumed.
    pub(super) fn is_end(&self) -> bool {
        self.at >= self.tokens.len()
    }

    /// Fails with a syntax error unless all tokens have been consumed.
    pub(super) fn expect_end(&self) -> Result<(), DbError> {
        if self.is_end() {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Consumes the rest of the statement and returns its text and starting offset.
    pub(super) fn rest(&mut self) -> (&'t str, usize) {
        let start = self.position();
        let end = self.tokens.last().map_or(start, |t| end_of(t.span));
        self.at = self.tokens.len();
        (self.text.get(start..end).unwrap_or_default(), start)
    }

    /// Returns the text between two byte offsets.
    pub(super) fn slice(&self, start: usize, end: usize) -> &'t str {
        self.text.get(start..end).unwrap_or_default()
    }
}

/// Creates a quoted identifier that passes encoded data through `sqlparser`. The value must be one
/// that no SQL text contains.
pub(super) fn placeholder_token(value: String, span: Span) -> TokenWithSpan {
    TokenWithSpan {
        token: Token::Word(Word {
            value,
            quote_style: Some('"'),
            keyword: Keyword::NoKeyword,
        }),
        span,
    }
}
