//! Parsing of `COPY` from and to the client.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::tokenizer::Token;

use super::parse::relation;
use super::{Control, RelationName};
use crate::parse::tokens::Tokens;

/// A `COPY` statement. The options that describe the data format are left to the wire protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientCopy {
    /// `COPY table [(columns)] FROM STDIN` or `TO STDOUT`.
    Table {
        /// The table.
        table: RelationName,
        /// The columns. Empty means all columns that are not generated.
        columns: Vec<Arc<str>>,
        /// Whether this is `FROM STDIN`.
        is_from: bool,
    },
    /// `COPY (query) TO STDOUT`, with the text of the query.
    Query(Arc<str>),
}

/// The options that only describe the data format, including the keywords of the old syntax.
const FORMAT_OPTIONS: [&str; 9] = [
    "BINARY",
    "CSV",
    "DELIMITER",
    "ENCODING",
    "ESCAPE",
    "FORMAT",
    "HEADER",
    "NULL",
    "QUOTE",
];

/// Parses `COPY`.
pub(super) fn copy(tokens: &mut Tokens<'_>) -> Result<Control, DbError> {
    tokens.advance();
    let copy = if tokens.eat(&Token::LParen) {
        let query = parenthesized_query(tokens)?;
        tokens.expect_word("TO")?;
        ClientCopy::Query(query)
    } else {
        let table = relation(tokens)?;
        let mut columns = Vec::new();
        if tokens.eat(&Token::LParen) {
            columns.push(tokens.name()?.into());
            while tokens.eat(&Token::Comma) {
                columns.push(tokens.name()?.into());
            }
            tokens.expect(&Token::RParen)?;
        }
        let is_from = tokens.eat_word("FROM");
        if !is_from {
            tokens.expect_word("TO")?;
        }
        ClientCopy::Table {
            table,
            columns,
            is_from,
        }
    };
    if !tokens.eat_word("STDIN") && !tokens.eat_word("STDOUT") {
        let feature = "COPY with a file or a program";
        return Err(DbError::unsupported(feature, Some(tokens.position())));
    }
    options(tokens)?;
    Ok(Control::Copy(copy))
}

/// Returns the text up to the closing parenthesis, and consumes both.
fn parenthesized_query(tokens: &mut Tokens<'_>) -> Result<Arc<str>, DbError> {
    let start = tokens.position();
    let mut depth = 0;
    loop {
        match tokens.peek() {
            None => return Err(tokens.syntax_error()),
            Some(Token::RParen) if depth == 0 => break,
            Some(Token::RParen) => depth -= 1,
            Some(Token::LParen) => depth += 1,
            Some(_) => {}
        }
        tokens.advance();
    }
    let query = tokens.slice(start, tokens.last_end()).into();
    tokens.advance();
    Ok(query)
}

/// Consumes the options, in the current or the old syntax.
fn options(tokens: &mut Tokens<'_>) -> Result<(), DbError> {
    tokens.eat_word("WITH");
    if tokens.eat(&Token::LParen) {
        loop {
            option_name(tokens)?;
            if !matches!(tokens.peek(), Some(Token::Comma | Token::RParen)) {
                tokens.advance();
            }
            if !tokens.eat(&Token::Comma) {
                break;
            }
        }
        tokens.expect(&Token::RParen)?;
    }
    while !tokens.is_end() {
        if !matches!(option_name(tokens)?.as_str(), "BINARY" | "CSV" | "HEADER") {
            tokens.eat_word("AS");
            tokens.string()?;
        }
    }
    Ok(())
}

fn option_name(tokens: &mut Tokens<'_>) -> Result<String, DbError> {
    let at = tokens.position();
    let name = tokens.name()?.to_ascii_uppercase();
    if FORMAT_OPTIONS.contains(&name.as_str()) {
        Ok(name)
    } else {
        Err(DbError::unsupported(format!("COPY with {name}"), Some(at)))
    }
}
