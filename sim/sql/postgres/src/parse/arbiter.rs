//! Support for expressions in the conflict target of `ON CONFLICT (...)`.
//!
//! `sqlparser` accepts only column names there, but PostgreSQL also accepts function calls and
//! parenthesized expressions (manual, `INSERT`). Each such expression is replaced by a placeholder
//! name that encodes its source range, and [`decode`] parses it from there.

use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::dialect::with_parser;
use super::tokens::{self, end_of, is_keyword, placeholder_token, start_of};

const MARK: &str = "\u{1f}on conflict:";

/// Replaces the expressions in a statement's conflict targets with placeholders. The tokens must
/// not include whitespace.
pub(super) fn encode(part: &mut Vec<TokenWithSpan>) {
    let mut at = 0;
    while at + 2 < part.len() {
        let is_target = is_keyword(&part[at].token, "ON")
            && is_keyword(&part[at + 1].token, "CONFLICT")
            && part[at + 2].token == Token::LParen;
        at += 1;
        if is_target {
            encode_list(part, at + 2);
        }
    }
}

/// Replaces the expressions in the list that starts at token `at`.
fn encode_list(part: &mut Vec<TokenWithSpan>, mut at: usize) {
    loop {
        let opening = match (part.get(at), part.get(at + 1)) {
            (Some(first), _) if first.token == Token::LParen => at,
            (Some(first), Some(second))
                if matches!(first.token, Token::Word(_)) && second.token == Token::LParen =>
            {
                at + 1
            }
            _ => at,
        };
        if part.get(opening).is_some_and(|t| t.token == Token::LParen) {
            let Some(closing) = matching_paren(part, opening) else {
                return;
            };
            let start = start_of(part[at].span);
            let end = end_of(part[closing].span);
            let name = placeholder_token(format!("{MARK}{start}:{end}"), part[at].span);
            part.splice(at..=closing, [name]);
        }
        // Advance to the next list item.
        match part.get(at + 1) {
            Some(next) if next.token == Token::Comma => at += 2,
            _ => return,
        }
    }
}

/// Returns the index of the parenthesis that closes the one at `opening`.
fn matching_paren(part: &[TokenWithSpan], opening: usize) -> Option<usize> {
    let mut depth = 0usize;
    for (i, token) in part.iter().enumerate().skip(opening) {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen if depth == 1 => return Some(i),
            Token::RParen => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the expression for a placeholder name that `encode` created, or `None` for any other
/// name. `text` is the full SQL string.
pub fn decode(name: &Ident, text: &str) -> Option<Expr> {
    let (start, end) = name.value.strip_prefix(MARK)?.split_once(':')?;
    let start: usize = start.parse().ok()?;
    let end: usize = end.parse().ok()?;
    let mut tokens = tokens::tokenize(text).ok()?;
    tokens.retain(|t| start <= start_of(t.span) && end_of(t.span) <= end);
    let parsed = with_parser(tokens, |parser| {
        let Ok(mut expr) = parser.parse_expr() else {
            return Ok(None);
        };
        crate::nesting::limit_expr(&mut expr, start)?;
        Ok((parser.peek_token().token == Token::EOF).then_some(expr))
    });
    parsed.ok()?
}
