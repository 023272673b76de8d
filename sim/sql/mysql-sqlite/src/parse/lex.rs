//! The lexer for the MySQL, MariaDB and SQLite dialects.

use rowlock_model::{DbError, Dialect};

use crate::errors;
use crate::functions::encode::unhex;
use crate::limits;

/// A token with its source position.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    /// The kind of token.
    pub kind: TokenKind,
    /// The byte offset of its start.
    pub at: usize,
    /// The byte offset just past its end.
    pub end: usize,
}

/// The kind and content of a token.
#[derive(Clone, Debug, PartialEq)]
pub enum TokenKind {
    /// A keyword or identifier. A quoted word is always an identifier.
    Word {
        /// The text without quotes.
        text: String,
        /// The quotation mark, if there is one.
        quote: Option<char>,
    },
    /// A number, as written.
    Number(String),
    /// A string literal.
    Text(String),
    /// `x'..'`.
    Blob(Vec<u8>),
    /// `?`.
    Param,
    /// `@name`.
    UserVariable(String),
    /// `@@name`: the text after `@@`, including any dots.
    SystemVariable(String),
    /// An operator or punctuation.
    Symbol(&'static str),
    /// The end of the text.
    End,
}

/// Operators and punctuation, longest first.
const SYMBOLS: [&str; 32] = [
    "->>", "<=>", "->", "<=", ">=", "<>", "!=", "==", "||", "&&", "<<", ">>", ":=", "(", ")", ",",
    ";", ".", "=", "<", ">", "+", "-", "*", "/", "%", "&", "|", "^", "~", "!", ":",
];

/// Tokenizes the whole input. On success, the last token is [`TokenKind::End`].
///
/// # Errors
/// For an invalid or unterminated token, returns a syntax error along with the preceding tokens.
pub fn tokenize(text: &str, dialect: Dialect) -> (Vec<Token>, Option<DbError>) {
    tokenize_in(text, dialect, false, |_| Ok(()))
}

/// Like [`tokenize`], but stops at an interrupt, and at parentheses nested so deeply that the parser
/// will reject them. That bounds the parser's lookahead.
pub(super) fn tokenize_within_limits(
    text: &str,
    dialect: Dialect,
) -> (Vec<Token>, Option<DbError>) {
    let mut depth = 0_u32;
    tokenize_in(text, dialect, false, |token| {
        match token.kind {
            TokenKind::Symbol("(") => depth += 1,
            TokenKind::Symbol(")") => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > limits::max_depth(dialect) {
            Err(limits::too_deep(Some(token.at)))
        } else {
            limits::work(0)
        }
    })
}

/// Like [`tokenize`], for the body of an optimizer hint comment.
pub(crate) fn tokenize_hints(text: &str) -> (Vec<Token>, Option<DbError>) {
    tokenize_in(text, Dialect::MySql, true, |_| limits::work(0))
}

fn tokenize_in(
    text: &str,
    dialect: Dialect,
    in_hint: bool,
    mut admit: impl FnMut(&Token) -> Result<(), DbError>,
) -> (Vec<Token>, Option<DbError>) {
    let mut lexer = Lexer {
        text,
        dialect,
        at: 0,
        in_executable_comment: false,
        in_hint,
    };
    let mut tokens = Vec::new();
    loop {
        match lexer.next().and_then(|token| admit(&token).map(|()| token)) {
            Ok(token) => {
                let ends = token.kind == TokenKind::End;
                tokens.push(token);
                if ends {
                    return (tokens, None);
                }
            }
            Err(error) => return (tokens, Some(error)),
        }
    }
}

struct Lexer<'t> {
    text: &'t str,
    dialect: Dialect,
    at: usize,
    /// Whether the lexer is inside an executable comment.
    in_executable_comment: bool,
    /// Whether the text is an optimizer hint, where a number may have a suffix, as in `16M`.
    in_hint: bool,
}

impl Lexer<'_> {
    fn is_sqlite(&self) -> bool {
        self.dialect == Dialect::Sqlite
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn peek(&self, ahead: usize) -> Option<char> {
        self.rest().chars().nth(ahead)
    }

    fn error(&self, at: usize) -> DbError {
        if self.is_sqlite() {
            let rest = self.text.get(at..).unwrap_or_default();
            return errors::sqlite(1, format!("unrecognized token: \"{rest}\"")).at(at);
        }
        errors::syntax(self.dialect, self.text, at, self.text.len())
    }

    /// Skips whitespace and comments.
    fn skip_trivia(&mut self) -> Result<(), DbError> {
        loop {
            let rest = self.rest();
            let space = rest.len() - rest.trim_start().len();
            self.at += space;
            let rest = self.rest();
            let line_comment = if self.is_sqlite() {
                rest.starts_with("--")
            } else {
                // MySQL requires whitespace or the end of input after the two dashes.
                rest.starts_with('#')
                    || (rest.starts_with("--")
                        && rest[2..].chars().next().is_none_or(char::is_whitespace))
            };
            if line_comment {
                self.at += rest.find('\n').unwrap_or(rest.len());
            } else if rest.starts_with("/*") {
                if let Some(text) = self.executable_comment_start(rest)? {
                    self.at += text;
                    self.in_executable_comment = true;
                    continue;
                }
                match rest.find("*/") {
                    Some(end) => self.at += end + 2,
                    None if self.is_sqlite() => self.at = self.text.len(),
                    None => return Err(self.error(self.at)),
                }
            } else if self.in_executable_comment && rest.starts_with("*/") {
                self.at += 2;
                self.in_executable_comment = false;
            } else {
                return Ok(());
            }
        }
    }

    /// Returns the offset of the body of an executable comment (`/*!40101 SET ..*/`), if this
    /// server version runs it.
    fn executable_comment_start(&self, rest: &str) -> Result<Option<usize>, DbError> {
        const OLDEST_MYSQL: u32 = 80_033;
        const NEWEST_MYSQL: u32 = 90_704;
        const OLDEST_MARIADB: u32 = 101_118;
        const NEWEST_MARIADB: u32 = 110_809;
        let is_mariadb_comment = self.dialect == Dialect::MariaDb && rest.starts_with("/*M!");
        if self.is_sqlite() || !(is_mariadb_comment || rest.starts_with("/*!")) {
            return Ok(None);
        }
        let begin = 3 + usize::from(is_mariadb_comment);
        let text = &rest[begin..];
        let digits = text.bytes().take(6).take_while(u8::is_ascii_digit).count();
        if digits < 5 {
            return Ok(Some(begin));
        }
        let version: u32 = text[..digits].parse().unwrap_or(u32::MAX);
        let runs = match self.dialect {
            // MariaDB skips comments that target MySQL 5.7 or later.
            Dialect::MariaDb if !is_mariadb_comment && (50_700..100_000).contains(&version) => {
                false
            }
            Dialect::MariaDb if version <= OLDEST_MARIADB => true,
            Dialect::MariaDb if version <= NEWEST_MARIADB => {
                let feature = "an executable comment that only some versions of MariaDB run";
                return errors::unsupported(feature, self.at);
            }
            Dialect::MariaDb => false,
            _ if version <= OLDEST_MYSQL => true,
            _ if version <= NEWEST_MYSQL => {
                let feature = "an executable comment that only some versions of MySQL run";
                return errors::unsupported(feature, self.at);
            }
            _ => false,
        };
        Ok(runs.then_some(begin + digits))
    }

    fn next(&mut self) -> Result<Token, DbError> {
        self.skip_trivia()?;
        let at = self.at;
        let kind = self.kind()?;
        Ok(Token {
            kind,
            at,
            end: self.at,
        })
    }

    fn kind(&mut self) -> Result<TokenKind, DbError> {
        let at = self.at;
        let Some(c) = self.peek(0) else {
            return Ok(TokenKind::End);
        };
        let second = self.peek(1);
        if matches!(c, 'x' | 'X') && second == Some('\'') {
            return self.hexadecimal();
        }
        if !self.is_sqlite() && matches!(c, 'b' | 'B') && second == Some('\'') {
            let literal = self.binary_number().filter(|_| self.peek(0) == Some('\''));
            self.at += 1;
            return literal.ok_or_else(|| self.error(at));
        }
        if !self.is_sqlite() && matches!(c, 'n' | 'N') && second == Some('\'') {
            self.at += 1;
            return self.string('\'');
        }
        if c.is_ascii_digit() || (c == '.' && second.is_some_and(|d| d.is_ascii_digit())) {
            return self.number();
        }
        match c {
            '\'' => return self.string('\''),
            '"' if !self.is_sqlite() => return self.string('"'),
            '"' | '`' => return self.quoted_identifier(c, c),
            '[' if self.is_sqlite() => return self.quoted_identifier('[', ']'),
            '?' => {
                self.at += 1;
                if self.peek(0).is_some_and(|d| d.is_ascii_digit()) {
                    return errors::unsupported("a numbered parameter", at);
                }
                return Ok(TokenKind::Param);
            }
            '@' if !self.is_sqlite() => return self.variable(),
            ':' | '@' | '$' if self.is_sqlite() && second.is_some_and(is_word_start) => {
                return errors::unsupported("a named parameter", at);
            }
            _ => {}
        }
        if is_word_start(c) {
            let word = self.word();
            if !self.is_sqlite()
                && word.starts_with('_')
                && self.rest().trim_start().starts_with('\'')
                && let Some(text) = self.introduced_string(&word)?
            {
                return Ok(text);
            }
            return Ok(TokenKind::Word {
                text: word,
                quote: None,
            });
        }
        let sqlite_has = |s: &str| !matches!(s, "<=>" | "&&" | ":=" | "^" | "!" | ":");
        let mysql_has = |s: &str| s != "==";
        let matched = SYMBOLS.iter().find(|symbol| {
            self.rest().starts_with(**symbol)
                && if self.is_sqlite() {
                    sqlite_has(symbol)
                } else {
                    mysql_has(symbol)
                }
        });
        let Some(symbol) = matched else {
            return Err(self.error(at));
        };
        self.at += symbol.len();
        Ok(TokenKind::Symbol(symbol))
    }

    /// Reads the string after a character set introducer (`_binary 'x'`), if `word` is one.
    fn introduced_string(&mut self, word: &str) -> Result<Option<TokenKind>, DbError> {
        let at = self.at;
        let is_binary = match word.to_ascii_lowercase().as_str() {
            "_binary" => true,
            "_utf8" | "_utf8mb3" | "_utf8mb4" => false,
            "_latin1" | "_ascii" | "_ucs2" | "_utf16" | "_utf32" => {
                return errors::unsupported("this character set introducer", at - word.len());
            }
            _ => return Ok(None),
        };
        self.skip_trivia()?;
        let text = self.string('\'')?;
        Ok(Some(match text {
            TokenKind::Text(text) if is_binary => TokenKind::Blob(text.into_bytes()),
            text => text,
        }))
    }

    fn word(&mut self) -> String {
        let rest = self.rest();
        let end = rest
            .find(|c| !(is_word_start(c) || char::is_ascii_digit(&c)))
            .unwrap_or(rest.len());
        let word = rest[..end].to_owned();
        self.at += end;
        word
    }

    fn hexadecimal(&mut self) -> Result<TokenKind, DbError> {
        let start = self.at;
        let rest = &self.rest()[2..];
        let Some(length) = rest.find('\'') else {
            return Err(self.error(start));
        };
        let whole = Some(&rest[..length]).filter(|digits| digits.len() % 2 == 0);
        match whole.and_then(unhex) {
            Some(bytes) => {
                self.at += length + 3;
                Ok(TokenKind::Blob(bytes))
            }
            None => Err(self.error(start)),
        }
    }

    /// Reads `0b1`, or `b'1'` up to its closing quote, as bytes like `x'01'`. Returns `None` if the
    /// input starts an identifier.
    fn binary_number(&mut self) -> Option<TokenKind> {
        let rest = self.rest();
        let digits = rest[2..]
            .chars()
            .take_while(|c| is_word_start(*c) || c.is_ascii_digit());
        let digits: String = digits.collect();
        if digits.is_empty() || !digits.chars().all(|c| matches!(c, '0' | '1')) {
            return None;
        }
        self.at += 2 + digits.len();
        let missing = (8 - digits.len() % 8) % 8;
        let digits = "0".repeat(missing) + &digits;
        let byte = |at| u8::from_str_radix(&digits[at..at + 8], 2).unwrap_or(0);
        let bytes = (0..digits.len()).step_by(8).map(byte).collect();
        Some(TokenKind::Blob(bytes))
    }

    /// Reads `0x1f`: a binary string on MySQL, a number on SQLite.
    fn hexadecimal_number(&mut self) -> Result<TokenKind, DbError> {
        let start = self.at;
        let rest = &self.rest()[2..];
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let digits = &rest[..rest.find(is_end).unwrap_or(rest.len())];
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(self.error(start));
        }
        self.at += 2 + digits.len();
        let digits = &self.text[start + 2..self.at];
        if self.is_sqlite() {
            let Ok(number) = u64::from_str_radix(digits, 16) else {
                let message = format!("hex literal too big: 0x{digits}");
                return Err(errors::sqlite(1, message).at(start));
            };
            let Ok(number) = i64::try_from(number) else {
                return errors::unsupported("a negative hexadecimal number", start);
            };
            return Ok(TokenKind::Number(number.to_string()));
        }
        let bytes = unhex(digits);
        bytes.map(TokenKind::Blob).ok_or_else(|| self.error(start))
    }

    fn number(&mut self) -> Result<TokenKind, DbError> {
        let start = self.at;
        let bytes = self.text.as_bytes();
        let digit = |i: usize| bytes.get(i).is_some_and(u8::is_ascii_digit);
        let mut i = start;
        if bytes[i] == b'0' && matches!(bytes.get(i + 1), Some(b'x' | b'X')) {
            return self.hexadecimal_number();
        }
        if !self.is_sqlite()
            && bytes[i] == b'0'
            && bytes.get(i + 1) == Some(&b'b')
            && let Some(literal) = self.binary_number()
        {
            return Ok(literal);
        }
        while digit(i) {
            i += 1;
        }
        if bytes.get(i) == Some(&b'.') {
            i += 1;
            while digit(i) {
                i += 1;
            }
        }
        if matches!(bytes.get(i), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(i + 1), Some(b'+' | b'-')));
            if digit(i + 1 + sign) {
                i += 1 + sign;
                while digit(i) {
                    i += 1;
                }
            }
        }
        self.at = i;
        if self.peek(0).is_some_and(is_word_start) {
            // `1abc` is an identifier on MySQL and an invalid token on SQLite.
            return if self.is_sqlite() {
                Err(self.error(start))
            } else if self.in_hint {
                self.word();
                Ok(TokenKind::Number(self.text[start..self.at].to_owned()))
            } else {
                errors::unsupported("an identifier that starts with a digit", start)
            };
        }
        Ok(TokenKind::Number(self.text[start..i].to_owned()))
    }

    /// Reads a string literal. The parser concatenates adjacent literals on MySQL.
    fn string(&mut self, quote: char) -> Result<TokenKind, DbError> {
        let start = self.at;
        let mut out = String::new();
        let mut chars = self.text[start + 1..].char_indices().peekable();
        while let Some((i, c)) = chars.next() {
            if c == quote {
                if chars.peek().is_some_and(|(_, next)| *next == quote) {
                    chars.next();
                    out.push(quote);
                    continue;
                }
                self.at = start + 1 + i + 1;
                return Ok(TokenKind::Text(out));
            }
            if c == '\\' && !self.is_sqlite() {
                let Some((_, escaped)) = chars.next() else {
                    break;
                };
                match escaped {
                    '0' => out.push('\0'),
                    'b' => out.push('\u{8}'),
                    'n' => out.push('\n'),
                    'r' => out.push('\r'),
                    't' => out.push('\t'),
                    'Z' => out.push('\u{1a}'),
                    // The backslash is kept so that `LIKE` sees the escape.
                    '%' | '_' => {
                        out.push('\\');
                        out.push(escaped);
                    }
                    other => out.push(other),
                }
                continue;
            }
            out.push(c);
        }
        Err(self.error(start))
    }

    fn quoted_identifier(&mut self, open: char, close: char) -> Result<TokenKind, DbError> {
        let start = self.at;
        let mut out = String::new();
        let mut chars = self.text[start + 1..].char_indices().peekable();
        while let Some((i, c)) = chars.next() {
            if c == close {
                if open == close && chars.peek().is_some_and(|(_, next)| *next == close) {
                    chars.next();
                    out.push(close);
                    continue;
                }
                self.at = start + 1 + i + close.len_utf8();
                return Ok(TokenKind::Word {
                    text: out,
                    quote: Some(open),
                });
            }
            out.push(c);
        }
        Err(self.error(start))
    }

    fn variable(&mut self) -> Result<TokenKind, DbError> {
        let start = self.at;
        let system = self.rest().starts_with("@@");
        self.at += 1 + usize::from(system);
        if let Some(quote @ ('\'' | '"' | '`')) = self.peek(0) {
            return match self.quoted_identifier(quote, quote)? {
                TokenKind::Word { text, .. } if !system && !text.contains('\\') => {
                    Ok(TokenKind::UserVariable(text.to_ascii_lowercase()))
                }
                _ => errors::unsupported("this quoted variable name", start),
            };
        }
        let rest = self.rest();
        let end = rest
            .find(|c| !(is_word_start(c) || char::is_ascii_digit(&c) || c == '.'))
            .unwrap_or(rest.len());
        let name = rest[..end].to_ascii_lowercase();
        self.at += end;
        if name.is_empty() {
            return Err(self.error(start));
        }
        Ok(if system {
            TokenKind::SystemVariable(name)
        } else {
            TokenKind::UserVariable(name)
        })
    }
}

/// Returns whether `c` can start a keyword or identifier.
fn is_word_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_' || c == '$' || !c.is_ascii()
}
