//! Support for the `COLLATE` clause of `ALTER COLUMN .. TYPE`, which `sqlparser` lacks.

use std::ops::Range;

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{self, Tokens, is_keyword};

/// Returns the tokens of the clause, if `action` starts with the column name of such an action and has one.
fn find_clause(action: &[TokenWithSpan]) -> Option<Range<usize>> {
    let word = |i: usize, w: &str| action.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if !(word(1, "TYPE") || (word(1, "SET") && word(2, "DATA"))) {
        return None;
    }
    let mut depth = 0;
    let start = action.iter().position(|t| {
        depth += i32::from(t.token == Token::LParen) - i32::from(t.token == Token::RParen);
        depth == 0
            && (t.token == Token::Comma
                || is_keyword(&t.token, "USING")
                || is_keyword(&t.token, "COLLATE"))
    })?;
    let is_qualified = action
        .get(start + 2)
        .is_some_and(|t| t.token == Token::Period);
    let end = start + if is_qualified { 4 } else { 2 };
    (word(start, "COLLATE") && matches!(action.get(end - 1)?.token, Token::Word(_)))
        .then_some(start..end)
}

/// Removes the clauses from a statement. [`of_action`] reads them from the SQL text later.
pub(super) fn drop_clauses(tokens: &mut Vec<TokenWithSpan>) {
    if !tokens
        .first()
        .is_some_and(|t| is_keyword(&t.token, "ALTER"))
    {
        return;
    }
    for at in (3..tokens.len()).rev() {
        if ["ALTER", "COLUMN"]
            .iter()
            .any(|w| is_keyword(&tokens[at - 1].token, w))
            && let Some(clause) = find_clause(&tokens[at..])
        {
            tokens.drain(at + clause.start..at + clause.end);
        }
    }
}

/// Returns the unqualified collation of the action whose text, from the column name on, starts `text`.
pub fn of_action(text: &str) -> Option<String> {
    let mut all = tokens::tokenize(text).ok()?;
    all.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    let name = find_clause(&all)?.end - 1;
    Tokens::new(text, &all[name..], None).name().ok()
}
