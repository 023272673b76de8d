//! Procedures, which are modeled as functions that return `void`. As long as it does not use
//! transaction control, `CALL p(..)` is equivalent to a `DO` block with `PERFORM p(..)`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::control::Control;
use super::tokens::{Tokens, is_keyword};
use super::{DoBlock, StatementKind, plpgsql};

/// Returns the token index of `PROCEDURE` in `CREATE PROCEDURE` or `DROP PROCEDURE`.
fn procedure_keyword_index(word: impl Fn(usize, &str) -> bool) -> Option<usize> {
    let replaces = word(0, "CREATE") && word(1, "OR") && word(2, "REPLACE");
    let at = if replaces { 3 } else { 1 };
    let begins = word(0, "CREATE") || word(0, "DROP");
    (begins && word(at, "PROCEDURE")).then_some(at)
}

/// Returns whether a statement creates or drops a procedure.
pub fn is_procedure_ddl(text: &str) -> bool {
    let words: Vec<&str> = text.split_ascii_whitespace().take(4).collect();
    let word = |i: usize, w: &str| {
        words
            .get(i)
            .is_some_and(|word| word.eq_ignore_ascii_case(w))
    };
    procedure_keyword_index(word).is_some()
}

/// Rewrites `CREATE PROCEDURE` and `DROP PROCEDURE` to the equivalent function statements.
pub(super) fn rewrite_as_function(tokens: &mut Vec<TokenWithSpan>) {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    let Some(at) = procedure_keyword_index(word) else {
        return;
    };
    let is_create = word(0, "CREATE");
    tokens[at].token = Token::make_keyword("FUNCTION");
    let mut depth = 0;
    let end = tokens.iter().position(|t| {
        depth += match t.token {
            Token::LParen => 1,
            Token::RParen => -1,
            _ => return false,
        };
        depth == 0
    });
    if let Some(end) = end.filter(|_| is_create) {
        let span = tokens[end].span;
        let returns = ["RETURNS", "void"].map(Token::make_keyword);
        let returns = returns.map(|token| TokenWithSpan { token, span });
        tokens.splice(end + 1..=end, returns);
    }
}

/// Parses `CALL` as a `DO` block.
pub(super) fn call(tokens: &mut Tokens<'_>) -> Result<StatementKind, DbError> {
    tokens.advance();
    let has_parameters = tokens
        .remaining()
        .any(|t| matches!(t, Token::Placeholder(_)));
    let (call, at) = tokens.rest();
    if has_parameters {
        // A `DO` block has no parameters.
        let query = format!("SELECT {call}").into();
        return Ok(StatementKind::Control(Control::Call { query }));
    }
    let source = format!("BEGIN PERFORM {call}; END");
    let body = plpgsql::parse(&source).map_err(|e| e.at(at))?;
    Ok(StatementKind::Do(DoBlock {
        source: source.into(),
        body: Arc::new(body),
        tag: "CALL",
    }))
}
