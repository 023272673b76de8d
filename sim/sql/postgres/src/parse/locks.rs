//! Support for row-locking clauses.
//!
//! `sqlparser` accepts only `FOR UPDATE` and `FOR SHARE` with a single table name. Each locking
//! clause is therefore replaced by `FOR UPDATE OF "<placeholder>"`, where the placeholder name
//! encodes the whole clause. It stays attached to its query block, and [`decode`] decodes it.

use rowlock_model::DbError;
use sqlparser::ast::{LockClause, ObjectNamePart};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{is_keyword, placeholder_token, start_of, syntax_error_near};
use crate::plan::query::{LockStrength, LockWaitPolicy};

const MARK: char = '\u{1f}';

/// A locking clause as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockingClause {
    /// The lock strength.
    pub strength: LockStrength,
    /// The action to take if a row is locked.
    pub wait_policy: LockWaitPolicy,
    /// The table names after `OF`, with their byte offsets. Empty means all tables.
    pub of: Vec<(String, usize)>,
    /// The byte offset of the clause.
    pub position: usize,
}

/// Encodes the locking clauses of a statement, moving them after any `LIMIT` that follows them.
///
/// # Errors
/// Returns a syntax error (42601).
pub(super) fn encode(text: &str, part: &[TokenWithSpan]) -> Result<Vec<TokenWithSpan>, DbError> {
    let tokens: Vec<&TokenWithSpan> = part
        .iter()
        .filter(|t| !matches!(t.token, Token::Whitespace(_)))
        .collect();
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(part.len());
    let mut deferred: Vec<(usize, Vec<TokenWithSpan>)> = Vec::new();
    let mut depth = 0usize;
    let mut i = 0;
    while i < tokens.len() {
        if let Some((clause, after)) = read_clause(text, &tokens, i)? {
            let limited = ["LIMIT", "OFFSET", "FETCH"]
                .iter()
                .any(|w| tokens.get(after).is_some_and(|t| is_keyword(&t.token, w)));
            let another = tokens
                .get(after)
                .is_some_and(|t| is_keyword(&t.token, "FOR"));
            if limited || (another && deferred.last().is_some_and(|(d, _)| *d == depth)) {
                deferred.push((depth, clause));
            } else {
                out.extend(clause);
            }
            i = after;
            continue;
        }
        match tokens[i].token {
            Token::LParen => depth += 1,
            Token::RParen => {
                while deferred.last().is_some_and(|(d, _)| *d == depth) {
                    out.extend(deferred.pop().map(|(_, c)| c).unwrap_or_default());
                }
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
        out.push(tokens[i].clone());
        i += 1;
    }
    for (_, clause) in deferred.into_iter().rev() {
        out.extend(clause);
    }
    Ok(out)
}

/// Encodes the clause that starts at token `i`, and returns it with the index of the next token.
fn read_clause(
    text: &str,
    tokens: &[&TokenWithSpan],
    i: usize,
) -> Result<Option<(Vec<TokenWithSpan>, usize)>, DbError> {
    let word = |j: usize, w: &str| tokens.get(j).is_some_and(|t| is_keyword(&t.token, w));
    if !word(i, "FOR") {
        return Ok(None);
    }
    let (strength, mut at) = if word(i + 1, "UPDATE") {
        (LockStrength::Update, i + 2)
    } else if word(i + 1, "SHARE") {
        (LockStrength::Share, i + 2)
    } else if word(i + 1, "NO") && word(i + 2, "KEY") && word(i + 3, "UPDATE") {
        (LockStrength::NoKeyUpdate, i + 4)
    } else if word(i + 1, "KEY") && word(i + 2, "SHARE") {
        (LockStrength::KeyShare, i + 3)
    } else {
        return Ok(None);
    };
    let mut encoded = format!("{MARK}{}", strength as u8);
    let mut names = String::new();
    if word(at, "OF") {
        at += 1;
        loop {
            let Some(token) = tokens.get(at) else {
                return Err(super::tokens::syntax_error_at_end(text));
            };
            let Token::Word(name) = &token.token else {
                return Err(syntax_error_near(text, token));
            };
            let folded = match name.quote_style {
                Some(_) => name.value.clone(),
                None => name.value.to_ascii_lowercase(),
            };
            if tokens.get(at + 1).is_some_and(|t| t.token == Token::Period) {
                let message = format!(
                    "{} must specify unqualified relation names",
                    clause_name(strength)
                );
                return Err(DbError::postgres("42601", message).at(start_of(token.span)));
            }
            names.push_str(&format!("{MARK}{}:{folded}", start_of(token.span)));
            at += 1;
            if tokens.get(at).is_none_or(|t| t.token != Token::Comma) {
                break;
            }
            at += 1;
        }
    }
    let wait_policy = if word(at, "NOWAIT") {
        at += 1;
        LockWaitPolicy::Fail
    } else if word(at, "SKIP") && word(at + 1, "LOCKED") {
        at += 2;
        LockWaitPolicy::Skip
    } else {
        LockWaitPolicy::Wait
    };
    encoded.push_str(&format!("{MARK}{}{names}", wait_policy as u8));
    let span = tokens[i].span;
    let keyword = |w: &str| TokenWithSpan {
        token: Token::make_keyword(w),
        span,
    };
    let clause = vec![
        keyword("FOR"),
        keyword("UPDATE"),
        keyword("OF"),
        placeholder_token(encoded, span),
    ];
    Ok(Some((clause, at)))
}

/// Decodes a clause that `encode` wrote, or returns `None` for any other clause.
pub fn decode(clause: &LockClause) -> Option<LockingClause> {
    let LockClause {
        lock_type: _,
        of,
        nonblock: None,
    } = clause
    else {
        return None;
    };
    let [ObjectNamePart::Identifier(ident)] = of.as_ref()?.0.as_slice() else {
        return None;
    };
    let mut parts = ident.value.strip_prefix(MARK)?.split(MARK);
    let strength = match parts.next()? {
        "0" => LockStrength::KeyShare,
        "1" => LockStrength::Share,
        "2" => LockStrength::NoKeyUpdate,
        _ => LockStrength::Update,
    };
    let wait_policy = match parts.next()? {
        "0" => LockWaitPolicy::Wait,
        "1" => LockWaitPolicy::Skip,
        _ => LockWaitPolicy::Fail,
    };
    let of = parts
        .filter_map(|part| {
            let (at, name) = part.split_once(':')?;
            Some((name.to_owned(), at.parse().ok()?))
        })
        .collect();
    Some(LockingClause {
        strength,
        wait_policy,
        of,
        position: start_of(ident.span),
    })
}

/// Returns the name of the clause for use in messages.
pub fn clause_name(strength: LockStrength) -> &'static str {
    match strength {
        LockStrength::KeyShare => "FOR KEY SHARE",
        LockStrength::Share => "FOR SHARE",
        LockStrength::NoKeyUpdate => "FOR NO KEY UPDATE",
        LockStrength::Update => "FOR UPDATE",
    }
}
