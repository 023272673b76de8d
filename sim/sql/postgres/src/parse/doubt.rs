//! Separates the syntax errors that the server certainly reports from those that may be due to a
//! gap in the simulator's grammar ([`DbError::is_parser_failure`]).

use rowlock_model::DbError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::newer;
use super::tokens::{end_of, is_keyword, start_of};

/// Reserved words with which no statement ends, unless they are used as a name.
const NEED_CONTINUATION: [&str; 4] = ["FROM", "WHERE", "ON", "INTO"];

/// Replaces a syntax error by `unsupported`, for a statement that the server's grammar accepts.
pub(super) fn classify_grammatical(
    error: DbError,
    text: &str,
    statement: &[TokenWithSpan],
) -> DbError {
    let Some(at) = error
        .position
        .filter(|_| error.message.starts_with("syntax error"))
    else {
        return error;
    };
    let token = significant(statement).find(|t| at < end_of(t.span));
    // The grammar covers neither the body of `DO` nor the differences between versions.
    if token.is_some_and(|t| start_of(t.span) < at) || newer::has_unmodeled_syntax(statement) {
        return error;
    }
    let Some(token) = token.or_else(|| significant(statement).next_back()) else {
        return error;
    };
    let start = start_of(token.span);
    let source = text.get(start..end_of(token.span)).unwrap_or_default();
    DbError::unsupported(format!("the syntax at or near \"{source}\""), Some(start))
}

/// Marks a syntax error at a token of `statement` as a parser failure, unless the statement is
/// certainly invalid.
pub(super) fn classify(error: DbError, statement: &[TokenWithSpan]) -> DbError {
    // The parser knows the first word of every statement.
    let first = significant(statement).next().map(|t| start_of(t.span));
    if error.position == first || is_malformed(statement) {
        return error;
    }
    classify_token(error)
}

/// Marks a syntax error at a token as a parser failure. Our own parser reports the end of
/// the input only where the server's grammar requires more.
pub(super) fn classify_token(error: DbError) -> DbError {
    if error.message.starts_with("syntax error at or near") {
        error.into_parser_failure()
    } else {
        error
    }
}

/// Marks an unexpected end of the input as a parser failure, unless the statement is certainly
/// invalid. `sqlparser` requires some clauses that are optional on the server.
pub(super) fn classify_end(error: DbError, statement: &[TokenWithSpan]) -> DbError {
    if &*error.message == "syntax error at end of input" && !is_malformed(statement) {
        error.into_parser_failure()
    } else {
        error
    }
}

fn significant(statement: &[TokenWithSpan]) -> impl DoubleEndedIterator<Item = &TokenWithSpan> {
    let tokens = statement.iter();
    tokens.filter(|t| !matches!(t.token, Token::Whitespace(_)))
}

/// Returns whether a query or DML statement has unbalanced parentheses or stops in the middle of a
/// clause. Other statements are excluded because they can contain semicolons (`CREATE RULE`) or end
/// in these words (`SET x TO ON`).
fn is_malformed(statement: &[TokenWithSpan]) -> bool {
    let mut tokens = significant(statement).map(|t| &t.token);
    let is_dml = tokens.next().is_some_and(|first| {
        let words = ["SELECT", "INSERT", "UPDATE", "DELETE", "WITH", "VALUES"];
        words.iter().any(|word| is_keyword(first, word))
    });
    let count = |token: Token| statement.iter().filter(|t| t.token == token).count();
    let last = tokens.next_back();
    let before = tokens.next_back();
    let is_name = before.is_some_and(|t| *t == Token::Period || is_keyword(t, "AS"));
    let stops = last.is_some_and(|last| match last {
        Token::Comma | Token::Eq | Token::Plus | Token::Minus | Token::StringConcat => true,
        _ => !is_name && NEED_CONTINUATION.iter().any(|word| is_keyword(last, word)),
    });
    is_dml && (stops || count(Token::LParen) != count(Token::RParen))
}
