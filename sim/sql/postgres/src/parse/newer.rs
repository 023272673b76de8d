//! Syntax that was added after PostgreSQL 15 and that `sqlparser` lacks.
//!
//! The parser accepts the syntax of all versions, and the binder rejects what the server's version
//! does not have.

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{is_keyword, start_of, tokenize};

/// The quoted names that stand for `OLD` and `NEW` in `RETURNING WITH (..)`.
pub(crate) const ROW_MARKERS: [&str; 2] = ["WITH OLD", "WITH NEW"];

/// The quoted function name that marks the expression of a virtual generated column.
pub(crate) const VIRTUAL_MARKER: &str = "VIRTUAL";

/// The quoted function name that marks the column of a `NOT NULL` table constraint.
pub(crate) const NOT_NULL_MARKER: &str = "NOT NULL";

/// Rewrites the newer syntax that is modeled into forms that `sqlparser` accepts.
pub(super) fn encode(tokens: &mut Vec<TokenWithSpan>) {
    encode_returning_aliases(tokens);
    let starts_with = |word| tokens.first().is_some_and(|t| is_keyword(&t.token, word));
    if starts_with("CREATE") || starts_with("ALTER") {
        encode_virtual_columns(tokens);
        encode_not_null_constraints(tokens);
    }
}

/// Rewrites `ALWAYS AS (..) [VIRTUAL]` as `ALWAYS AS ("VIRTUAL"(..)) STORED`. The marker has the
/// position of the token at which older servers expect `STORED`.
fn encode_virtual_columns(tokens: &mut Vec<TokenWithSpan>) {
    for open in (2..tokens.len()).rev() {
        let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
        if !word(open - 2, "ALWAYS") || !word(open - 1, "AS") || tokens[open].token != Token::LParen
        {
            continue;
        }
        let mut depth = 0;
        let close = (open..tokens.len()).find(|&i| {
            depth += i32::from(tokens[i].token == Token::LParen);
            depth -= i32::from(tokens[i].token == Token::RParen);
            depth == 0
        });
        let Some(close) = close.filter(|close| !word(close + 1, "STORED")) else {
            continue;
        };
        let end = close + 1 + usize::from(word(close + 1, "VIRTUAL"));
        let span = tokens.get(close + 1).unwrap_or(&tokens[close]).span;
        let place = |token| TokenWithSpan { token, span };
        tokens.splice(
            close + 1..end,
            [Token::RParen, Token::make_keyword("STORED")].map(place),
        );
        let marker = Token::make_word(VIRTUAL_MARKER, Some('"'));
        tokens.splice(open..open, [Token::LParen, marker].map(place));
    }
}

/// Rewrites `ADD [CONSTRAINT name] NOT NULL c` as `ADD [CONSTRAINT name] CHECK ("NOT NULL"(c))`.
/// The marker has the position of `NOT`.
fn encode_not_null_constraints(tokens: &mut Vec<TokenWithSpan>) {
    for not in (3..tokens.len().saturating_sub(2)).rev() {
        let word = |i: usize, w: &str| is_keyword(&tokens[i].token, w);
        let is_added =
            word(not - 1, "ADD") || (word(not - 3, "ADD") && word(not - 2, "CONSTRAINT"));
        if is_added && word(not, "NOT") && word(not + 1, "NULL") {
            let span = tokens[not].span;
            let place = |token| TokenWithSpan { token, span };
            tokens.splice(not + 3..not + 3, [Token::RParen, Token::RParen].map(place));
            let marker = Token::make_word(NOT_NULL_MARKER, Some('"'));
            let start = [
                Token::make_keyword("CHECK"),
                Token::LParen,
                marker,
                Token::LParen,
            ];
            tokens.splice(not..not + 2, start.map(place));
        }
    }
}

/// If `tree` is a call of `marker`, returns its argument and the position of the marker.
pub(crate) fn marked<'t>(tree: &'t ast::Expr, marker: &str) -> Option<(&'t ast::Expr, usize)> {
    let ast::Expr::Function(call) = tree else {
        return None;
    };
    let name = call.name.0.first()?.as_ident()?;
    let ast::FunctionArguments::List(list) = &call.args else {
        return None;
    };
    match &list.args[..] {
        [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(argument))]
            if name.quote_style.is_some() && name.value == marker =>
        {
            Some((argument, start_of(name.span)))
        }
        _ => None,
    }
}

/// Rewrites `RETURNING WITH (OLD AS o, NEW AS n) ..` as `RETURNING "WITH OLD" AS o, "WITH NEW" AS
/// n, ..`. Each marker has the position of `WITH`.
fn encode_returning_aliases(tokens: &mut Vec<TokenWithSpan>) {
    let mut at = 0;
    while at < tokens.len() {
        if let Some(end) = alias_list_end(tokens, at) {
            let span = tokens[at + 1].span;
            for item in tokens[at + 3..=end].chunks_mut(4) {
                let marker = ROW_MARKERS[usize::from(is_keyword(&item[0].token, "NEW"))];
                let token = Token::make_word(marker, Some('"'));
                item[0] = TokenWithSpan { token, span };
                item[3].token = Token::Comma;
            }
            tokens.drain(at + 1..at + 3);
        }
        at += 1;
    }
}

/// Returns the index of the closing parenthesis if `RETURNING WITH (..)` starts at `at`.
fn alias_list_end(tokens: &[TokenWithSpan], at: usize) -> Option<usize> {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if !word(at, "RETURNING") || !word(at + 1, "WITH") || tokens.get(at + 2)?.token != Token::LParen
    {
        return None;
    }
    let mut item = at + 3;
    while (word(item, "OLD") || word(item, "NEW")) && word(item + 1, "AS") {
        match tokens.get(item + 3)?.token {
            Token::RParen => return Some(item + 3),
            Token::Comma => item += 4,
            _ => return None,
        }
    }
    None
}

/// Keyword sequences that are not modeled, with the version that added each and the feature name to
/// report. `(` stands for an opening parenthesis and `_` for any token.
const UNMODELED: [(PostgresVersion, &[&str], &str); 19] = {
    use PostgresVersion::{V16, V17, V18};
    [
        (V16, &["IS", "JSON"], "IS JSON"),
        (V16, &["IS", "NOT", "JSON"], "IS JSON"),
        (V16, &["JSON_ARRAY", "("], "JSON_ARRAY"),
        (V16, &["JSON_ARRAYAGG", "("], "JSON_ARRAYAGG"),
        (V16, &["JSON_OBJECT", "("], "JSON_OBJECT"),
        (V16, &["JSON_OBJECTAGG", "("], "JSON_OBJECTAGG"),
        (V17, &["AT", "LOCAL"], "AT LOCAL"),
        (V17, &["JSON_EXISTS", "("], "JSON_EXISTS"),
        (V17, &["JSON_QUERY", "("], "JSON_QUERY"),
        (V17, &["JSON_SERIALIZE", "("], "JSON_SERIALIZE"),
        (V17, &["JSON_TABLE", "("], "JSON_TABLE"),
        (V17, &["JSON_VALUE", "("], "JSON_VALUE"),
        (V17, &["SET", "EXPRESSION"], "SET EXPRESSION"),
        (
            V18,
            &["CONSTRAINT", "_", "NOT", "NULL"],
            NOT_NULL_CONSTRAINT,
        ),
        (V18, &[",", "NOT", "NULL"], NOT_NULL_CONSTRAINT),
        (V18, &["ENFORCED"], "ENFORCED"),
        (V18, &[",", "PERIOD", "_"], "a foreign key with PERIOD"),
        (V18, &["WITHOUT", "OVERLAPS"], "WITHOUT OVERLAPS"),
        (
            V18,
            &["CONSTRAINT", "_", "INHERIT"],
            "ALTER CONSTRAINT .. INHERIT",
        ),
    ]
};

const NOT_NULL_CONSTRAINT: &str = "this NOT NULL constraint";

/// Replaces a syntax error by `unsupported` if it occurs in a statement that contains syntax that
/// `version` has and the parser lacks. Other errors are returned unchanged.
pub fn refine_error(error: DbError, text: &str, version: PostgresVersion) -> DbError {
    let (Some(position), "42601") = (error.position, &*error.code) else {
        return error;
    };
    let mut tokens = tokenize(text).unwrap_or_default();
    tokens.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    let statements = tokens.split(|t| t.token == Token::SemiColon);
    let started =
        |tokens: &&[TokenWithSpan]| tokens.first().is_some_and(|t| start_of(t.span) <= position);
    let statement = statements.rev().find(started).unwrap_or_default();
    find_unmodeled(statement, version).unwrap_or(error)
}

/// Returns whether it depends on the version if a statement is unsupported or invalid.
pub(super) fn has_unmodeled_syntax(statement: &[TokenWithSpan]) -> bool {
    let mut tokens = statement.to_vec();
    tokens.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    // The grammar that accepted the statement has nothing of later versions.
    find_unmodeled(&tokens, PostgresVersion::V17).is_some()
}

fn find_unmodeled(statement: &[TokenWithSpan], version: PostgresVersion) -> Option<DbError> {
    let matches = |token: &TokenWithSpan, pattern: &&str| match *pattern {
        "_" => true,
        "(" => token.token == Token::LParen,
        "," => token.token == Token::Comma,
        word => is_keyword(&token.token, word),
    };
    for (_, pattern, feature) in UNMODELED.iter().filter(|(since, ..)| *since <= version) {
        let mut windows = statement.windows(pattern.len());
        if let Some(found) = windows.find(|w| w.iter().zip(*pattern).all(|(t, p)| matches(t, p))) {
            return Some(DbError::unsupported(feature, Some(start_of(found[0].span))));
        }
    }
    None
}
