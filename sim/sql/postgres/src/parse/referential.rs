//! Support for the column list of `ON DELETE SET NULL` and `SET DEFAULT`, which `sqlparser` lacks.

use rowlock_model::DbError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{self, Tokens, is_keyword, start_of};

/// Removes the column lists from a statement. [`delete_columns`] reads them from the SQL text later.
///
/// # Errors
/// Returns 0A000 for a list after `ON UPDATE`.
pub(super) fn drop_column_lists(tokens: &mut Vec<TokenWithSpan>) -> Result<(), DbError> {
    for at in (0..tokens.len().saturating_sub(6)).rev() {
        let is = |ahead: usize, word| {
            tokens
                .get(at + ahead)
                .is_some_and(|t| is_keyword(&t.token, word))
        };
        if !(is(0, "ON") && is(2, "SET") && (is(3, "NULL") || is(3, "DEFAULT"))) {
            continue;
        }
        let Some(length) = tokens.get(at + 4..).and_then(list_length) else {
            continue;
        };
        if is(1, "UPDATE") {
            let value = if is(3, "NULL") { "NULL" } else { "DEFAULT" };
            let message =
                format!("a column list with SET {value} is only supported for ON DELETE actions");
            return Err(DbError::postgres("0A000", message).at(start_of(tokens[at].span)));
        }
        if is(1, "DELETE") {
            tokens.drain(at + 4..at + 4 + length);
        }
    }
    Ok(())
}

/// Returns the number of tokens in the parenthesized list of names that starts `tokens`.
fn list_length(tokens: &[TokenWithSpan]) -> Option<usize> {
    let (_, rest) = tokens
        .split_first()
        .filter(|(t, _)| t.token == Token::LParen)?;
    for (index, [name, separator]) in rest.as_chunks().0.iter().enumerate() {
        match (&name.token, &separator.token) {
            (Token::Word(_), Token::Comma) => {}
            (Token::Word(_), Token::RParen) => return Some(2 * index + 3),
            _ => break,
        }
    }
    None
}

/// Returns the column list of the first `ON DELETE SET` action in `text`, or an empty list if that
/// action has none.
///
/// # Errors
/// Returns a syntax error if `text` is not the end of a statement that has been parsed.
pub fn delete_columns(text: &str) -> Result<Vec<String>, DbError> {
    let all = tokens::tokenize(text)?;
    let mut tokens = Tokens::new(text, &all, None);
    while !tokens.is_end() && !tokens.eat_words(&["ON", "DELETE", "SET"]) {
        tokens.advance();
    }
    tokens.advance();
    if tokens.eat(&Token::LParen) {
        tokens.names()
    } else {
        Ok(Vec::new())
    }
}
