//! Syntax that was added after PostgreSQL 15 and that `sqlparser` lacks.
//!
//! The parser accepts the syntax of all versions, and the binder rejects what the server's version
//! does not have.

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{is_keyword, start_of, tokenize};

/// The quoted names that stand for `OLD` and `NEW` after [`encode_returning_aliases`].
pub(crate) const ROW_MARKERS: [&str; 2] = ["WITH OLD", "WITH NEW"];

/// Rewrites `RETURNING WITH (OLD AS o, NEW AS n) ..` as `RETURNING "WITH OLD" AS o, "WITH NEW" AS
/// n, ..`. Each marker has the position of `WITH`.
pub(super) fn encode_returning_aliases(tokens: &mut Vec<TokenWithSpan>) {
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
const UNMODELED: [(PostgresVersion, &[&str], &str); 21] = {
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
        (V18, &["ADD", "NOT", "NULL"], NOT_NULL_CONSTRAINT),
        (
            V18,
            &["CONSTRAINT", "_", "NOT", "NULL"],
            NOT_NULL_CONSTRAINT,
        ),
        (V18, &[",", "NOT", "NULL"], NOT_NULL_CONSTRAINT),
        (V18, &["ENFORCED"], "ENFORCED"),
        (
            V18,
            &["GENERATED", "ALWAYS", "AS", "("],
            "a virtual generated column",
        ),
        (V18, &[",", "PERIOD", "_"], "a foreign key with PERIOD"),
        (V18, &["WITHOUT", "OVERLAPS"], "WITHOUT OVERLAPS"),
        (
            V18,
            &["CONSTRAINT", "_", "INHERIT"],
            "ALTER CONSTRAINT .. INHERIT",
        ),
    ]
};

const NOT_NULL_CONSTRAINT: &str = "NOT NULL as a table constraint";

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
    let matches = |token: &TokenWithSpan, pattern: &&str| match *pattern {
        "_" => true,
        "(" => token.token == Token::LParen,
        "," => token.token == Token::Comma,
        word => is_keyword(&token.token, word),
    };
    for (_, pattern, feature) in UNMODELED.iter().filter(|(since, ..)| *since <= version) {
        let mut windows = statement.windows(pattern.len());
        if let Some(found) = windows.find(|w| w.iter().zip(*pattern).all(|(t, p)| matches(t, p))) {
            return DbError::unsupported(feature, Some(start_of(found[0].span)));
        }
    }
    error
}
