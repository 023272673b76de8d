//! Just enough lexical analysis to recognize the statements that involve the protocol.

use rowlock_model::{Dialect, sql_text};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A keyword, an unquoted identifier or a number, in lowercase.
    Word(String),
    /// A quoted identifier, without its quotes.
    Identifier(String),
    /// The value of a string constant.
    String(String),
    Symbol(char),
}

impl Token {
    pub(super) fn is_word(&self, word: &str) -> bool {
        matches!(self, Token::Word(own) if own == word)
    }

    /// Returns the text of any token but a symbol.
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Token::Word(text) | Token::Identifier(text) | Token::String(text) => Some(text),
            Token::Symbol(_) => None,
        }
    }
}

/// An iterator over the tokens of SQL text.
pub(super) struct Lexer<'a> {
    sql: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(sql: &'a str) -> Lexer<'a> {
        Lexer { sql, at: 0 }
    }

    /// Consumes a quoted token or a comment, and returns its text.
    fn quoted(&mut self) -> Option<&'a str> {
        let end = sql_text::skip_quoted_or_comment(self.sql, self.at, Dialect::Postgres)?;
        let start = std::mem::replace(&mut self.at, end);
        Some(&self.sql[start..end])
    }

    /// Consumes a string or identifier in `quote` characters, and returns its contents.
    fn contents(&mut self, quote: char) -> String {
        sql_text::unquote(self.quoted().unwrap_or_default(), quote)
    }
}

impl Iterator for Lexer<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        loop {
            let rest = &self.sql[self.at..];
            let first = rest.chars().next()?;
            match first {
                '"' => return Some(Token::Identifier(self.contents('"'))),
                '\'' => return Some(Token::String(self.contents('\''))),
                'e' | 'E' if rest[1..].starts_with('\'') => {
                    self.at += 1;
                    let bytes = super::copy_format::unescape(self.contents('\'').as_bytes());
                    return Some(Token::String(String::from_utf8_lossy(&bytes).into_owned()));
                }
                _ if first.is_alphanumeric() || first == '_' => {
                    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '$');
                    let word = &rest[..end.unwrap_or(rest.len())];
                    self.at += word.len();
                    return Some(Token::Word(word.to_ascii_lowercase()));
                }
                _ => {}
            }
            match self.quoted() {
                Some(text) if first == '$' => {
                    let tag = text[1..].find('$').map_or(0, |end| end + 2);
                    let body = text.get(tag..text.len().saturating_sub(tag));
                    return Some(Token::String(body.unwrap_or_default().to_owned()));
                }
                Some(_) => {}
                None => {
                    self.at += first.len_utf8();
                    if !first.is_ascii_whitespace() {
                        return Some(Token::Symbol(first));
                    }
                }
            }
        }
    }
}

/// Returns the name in `DEALLOCATE [PREPARE] name`, if `sql` is such a statement.
pub(super) fn deallocated_name(sql: &str) -> Option<String> {
    let mut tokens = Lexer::new(sql).filter(|token| *token != Token::Symbol(';'));
    if !tokens.next()?.is_word("deallocate") {
        return None;
    }
    let rest: Vec<Token> = tokens.collect();
    let name = match &rest[..] {
        [name] => name,
        [keyword, name] if keyword.is_word("prepare") => name,
        _ => return None,
    };
    match name {
        Token::Word(name) if name != "all" => Some(name.clone()),
        Token::Identifier(name) if !name.is_empty() => Some(name.clone()),
        _ => None,
    }
}

/// Returns the cursor in `FETCH`, `MOVE` or `CLOSE`, if `sql` is such a statement.
pub(super) fn cursor_name(sql: &str) -> Option<String> {
    let mut tokens = Lexer::new(sql).filter(|token| *token != Token::Symbol(';'));
    let first = tokens.next()?;
    let is_cursor_command = ["fetch", "move", "close"]
        .iter()
        .any(|word| first.is_word(word));
    is_cursor_command
        .then(|| tokens.last())??
        .text()
        .map(str::to_owned)
}

/// Returns the prepared statement in `EXECUTE`, if `sql` is such a statement.
pub(super) fn executed_name(sql: &str) -> Option<String> {
    let mut tokens = Lexer::new(sql);
    let is_execute = tokens.next()?.is_word("execute");
    is_execute
        .then(|| tokens.next())??
        .text()
        .map(str::to_owned)
}

/// Returns whether `sql` ends a transaction or rolls back a savepoint, as is allowed after an error.
pub(super) fn exits_transaction(sql: &str) -> bool {
    let words = Vec::from_iter(Lexer::new(sql).take(2));
    let is = |at: usize, word: &str| words.get(at).is_some_and(|token| token.is_word(word));
    let ends = ["commit", "end", "rollback", "abort"]
        .iter()
        .any(|word| is(0, word));
    (ends && !is(1, "prepared")) || (is(0, "prepare") && is(1, "transaction"))
}

/// Returns whether a query has a locking clause or calls an advisory lock function.
pub(super) fn locks_per_row(sql: &str) -> bool {
    let mut follows_for = false;
    Lexer::new(sql).any(|token| {
        let is_strength = ["update", "share", "no", "key"].iter().any(|word| token.is_word(word));
        let is_clause = std::mem::replace(&mut follows_for, token.is_word("for")) && is_strength;
        is_clause || matches!(&token, Token::Word(word) if word.starts_with("pg_") && word.contains("advisory"))
    })
}

pub(super) fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
