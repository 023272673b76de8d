//! Divides SQL into names, constants and symbols.

use std::ops::Range;

use super::{is_executable_comment, skip_quoted_or_comment, unquote};
use crate::Dialect;

/// A lexical unit of SQL. Comments and whitespace produce no tokens.
///
/// A qualified name, a decimal number, an operator such as `<=` and a placeholder such as `$1` each
/// consist of several tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// A keyword, an unquoted name or a number. ASCII letters are in lowercase.
    Word(String),
    /// A quoted name, without its quotes. On MySQL, one in double quotes can also be a string.
    Quoted(String),
    /// A string constant, with its value unless it has a backslash or dollar quotes.
    Text(Option<String>),
    /// Any other character.
    Symbol(char),
}

impl Token {
    /// Returns the text of a [`Word`](Token::Word).
    pub fn word(&self) -> Option<&str> {
        match self {
            Token::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Returns whether this token is the unquoted word `word`, which must be given in lowercase.
    pub fn is(&self, word: &str) -> bool {
        self.word() == Some(word)
    }

    /// Returns the text of an unquoted word or a quoted name. Returns `None` for a string constant
    /// or a symbol.
    pub fn name(&self) -> Option<&str> {
        match self {
            Token::Word(name) | Token::Quoted(name) => Some(name),
            _ => None,
        }
    }
}

/// Iterates over the tokens of some SQL, each with its range of bytes.
///
/// The content of an executable comment counts as SQL, whatever version it asks for (MySQL manual,
/// "Comments").
pub(super) struct Lexer<'a> {
    sql: &'a str,
    dialect: Dialect,
    at: usize,
    is_in_executable_comment: bool,
    /// Whether the text so far has a construct that the server may tokenize differently than this
    /// lexer does: an executable comment, or a Unicode escape such as `U&"..."`.
    is_uncertain: bool,
}

impl<'a> Lexer<'a> {
    /// Returns a lexer that starts at byte `at`.
    pub(super) fn new(sql: &'a str, at: usize, dialect: Dialect) -> Lexer<'a> {
        Lexer {
            sql,
            dialect,
            at,
            is_in_executable_comment: false,
            is_uncertain: false,
        }
    }

    /// Consumes the next token, comment or whitespace character, whose first character is `first`.
    /// Returns the token, or `None` if what was consumed only separates tokens.
    fn advance(&mut self, first: char) -> Option<Token> {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii();
        let rest = &self.sql[self.at..];
        let is_executable = is_executable_comment(rest);
        self.is_uncertain |= is_executable || rest.starts_with("U&") || rest.starts_with("u&");
        if is_executable && matches!(self.dialect, Dialect::MySql | Dialect::MariaDb) {
            let (_, versioned) = rest.split_once('!')?;
            let content = versioned.trim_start_matches(|c: char| c.is_ascii_digit());
            self.at += rest.len() - content.len();
            self.is_in_executable_comment = true;
            None
        } else if self.is_in_executable_comment && rest.starts_with("*/") {
            self.at += "*/".len();
            self.is_in_executable_comment = false;
            None
        } else if let Some(end) = skip_quoted_or_comment(self.sql, self.at, self.dialect) {
            let quoted = &self.sql[self.at..end];
            self.at = end;
            let content = || unquote(quoted, first);
            match first {
                '"' | '`' => Some(Token::Quoted(content())),
                '[' => Some(Token::Quoted(quoted[1..].trim_end_matches(']').to_owned())),
                '\'' => Some(Token::Text((!quoted.contains('\\')).then(content))),
                '$' => Some(Token::Text(None)),
                _ => None,
            }
        } else if is_word(first) {
            let length = rest.find(|c| !is_word(c) && c != '$').unwrap_or(rest.len());
            self.at += length;
            Some(Token::Word(rest[..length].to_ascii_lowercase()))
        } else {
            self.at += first.len_utf8();
            (!first.is_whitespace()).then_some(Token::Symbol(first))
        }
    }
}

impl Iterator for Lexer<'_> {
    type Item = (Token, Range<usize>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let start = self.at;
            let first = self.sql[start..].chars().next()?;
            if let Some(token) = self.advance(first) {
                return Some((token, start..self.at));
            }
        }
    }
}

/// Returns the tokens of `sql`. Returns `None` if the server might see a name that those tokens do
/// not show, which is possible with an executable comment (`/*! ... */`), a Unicode escape
/// (`U&"..."`), or bytes that were not valid UTF-8.
pub fn tokenize(sql: &str, dialect: Dialect) -> Option<Vec<Token>> {
    let mut lexer = Lexer::new(sql, 0, dialect);
    let tokens = lexer.by_ref().map(|(token, _)| token).collect();
    (!lexer.is_uncertain && !sql.contains(char::REPLACEMENT_CHARACTER)).then_some(tokens)
}

/// Returns the tokens that are outside all parentheses and brackets, with their positions.
pub fn top_level(tokens: &[Token]) -> impl Iterator<Item = (usize, &Token)> {
    let mut depth = 0;
    tokens.iter().enumerate().filter(move |(_, token)| {
        let opens = matches!(token, Token::Symbol('(' | '['));
        let closes = matches!(token, Token::Symbol(')' | ']'));
        depth += i32::from(opens) - i32::from(closes);
        depth == 0 && !closes
    })
}

#[cfg(test)]
mod tests {
    use super::Token::{Quoted, Text, Word};
    use super::*;

    #[test]
    fn a_doubled_quote_is_part_of_the_token() {
        let sql = r#"'a''b' 'c' "d""e" E'f''\'' g"#;
        let expected = [
            Text(Some("a'b".into())),
            Text(Some("c".into())),
            Quoted("d\"e".into()),
            Word("e".into()),
            Text(None),
            Word("g".into()),
        ];
        assert_eq!(tokenize(sql, Dialect::Postgres).unwrap(), expected);
    }

    #[test]
    fn text_that_can_hide_a_name_has_no_certain_tokens() {
        for (sql, dialect) in [
            ("SELECT 1 /*!50000 FROM t */", Dialect::MySql),
            ("SELECT 1 /*M! FROM t */", Dialect::MariaDb),
            (r#"TABLE U&"\0074""#, Dialect::Postgres),
            ("TABLE caf\u{fffd}", Dialect::Postgres),
        ] {
            assert_eq!(tokenize(sql, dialect), None, "{sql}");
        }
    }
}
