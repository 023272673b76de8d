//! Token-level workarounds for differences between `sqlparser` and PostgreSQL's grammar. They
//! reject syntax that only `sqlparser` accepts, and rewrite or report syntax that only PostgreSQL
//! accepts.

use rowlock_model::DbError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{
    Tokens, is_keyword, start_of, syntax_error_at_end, syntax_error_near, tokenize,
};
use crate::plan::STAR;

/// Rejects the syntax of other databases, at the same position as PostgreSQL.
///
/// # Errors
/// Returns a syntax error (42601).
pub(super) fn reject_foreign_syntax(
    text: &str,
    tokens: &mut [TokenWithSpan],
    next: Option<&TokenWithSpan>,
) -> Result<(), DbError> {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    let syntax_error_at = |i: usize| match tokens.get(i).or(next) {
        Some(token) => Err(syntax_error_near(text, token)),
        None => Err(syntax_error_at_end(text)),
    };
    for i in 0..tokens.len() {
        // A statement can start at the beginning, inside the parenthesis of a WITH query, or after
        // the WITH list.
        let begins = i == 0 || matches!(tokens[i - 1].token, Token::LParen | Token::RParen);
        if begins && word(i, "INSERT") && !word(i + 1, "INTO") {
            return syntax_error_at(i + 1);
        }
        if begins && word(i, "DELETE") && !word(i + 1, "FROM") {
            return syntax_error_at(i + 1);
        }
        if word(i, "ON") && word(i + 1, "DUPLICATE") {
            return syntax_error_at(i + 1);
        }
        let is_limit_with_comma = matches!(tokens[i].token, Token::Comma)
            && i >= 2
            && word(i - 2, "LIMIT")
            && matches!(
                tokens[i - 1].token,
                Token::Number(..) | Token::Placeholder(_)
            );
        if is_limit_with_comma {
            return Err(
                DbError::postgres("42601", "LIMIT #,# syntax is not supported")
                    .at(start_of(tokens[i - 2].span)),
            );
        }
    }
    // PostgreSQL treats `==` as an undefined operator.
    for token in tokens {
        if token.token == Token::DoubleEq {
            token.token = Token::CustomBinaryOperator("==".to_owned());
        }
    }
    Ok(())
}

/// Rejects `INTERVAL (p) 'text'`, whose precision `sqlparser` discards.
///
/// # Errors
/// Returns `unsupported`.
pub(super) fn reject_interval_precision(tokens: &[TokenWithSpan]) -> Result<(), DbError> {
    let found = tokens.windows(5).find(|run| {
        run[1].token == Token::LParen
            && is_keyword(&run[0].token, "INTERVAL")
            && matches!(run[4].token, Token::SingleQuotedString(_))
    });
    found.map_or(Ok(()), |run| {
        let feature = "an interval constant with a precision";
        Err(DbError::unsupported(feature, Some(start_of(run[0].span))))
    })
}

const CONCURRENT_DROP: [&str; 3] = ["DROP", "INDEX", "CONCURRENTLY"];

/// Returns whether the single statement in `text` is `DROP INDEX CONCURRENTLY`. Its syntax tree is that
/// of a plain `DROP INDEX`.
pub(crate) fn is_concurrent_drop(text: &str) -> bool {
    tokenize(text).is_ok_and(|all| Tokens::new(text, &all, None).eat_words(&CONCURRENT_DROP))
}

/// Removes the last keyword of `DROP INDEX CONCURRENTLY`, which `sqlparser` does not support.
pub(super) fn remove_concurrently(tokens: &mut Vec<TokenWithSpan>) {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if CONCURRENT_DROP.iter().enumerate().all(|(i, w)| word(i, w)) {
        tokens.remove(CONCURRENT_DROP.len() - 1);
    }
}

/// Removes the planner hints of `CREATE FUNCTION` (`COST`, `ROWS`, `LEAKPROOF`), which `sqlparser`
/// does not support.
pub(super) fn drop_planner_hints(tokens: &mut Vec<TokenWithSpan>) {
    let word =
        |t: &[TokenWithSpan], i: usize, w: &str| t.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if !word(tokens, 0, "CREATE") || !(1..4).any(|i| word(tokens, i, "FUNCTION")) {
        return;
    }
    let mut at = 0;
    while at < tokens.len() {
        let number = matches!(
            tokens.get(at + 1).map(|t| &t.token),
            Some(Token::Number(..))
        );
        let count = match () {
            () if number && (word(tokens, at, "COST") || word(tokens, at, "ROWS")) => 2,
            () if word(tokens, at, "NOT") && word(tokens, at + 1, "LEAKPROOF") => 2,
            () if word(tokens, at, "LEAKPROOF") => 1,
            () => 0,
        };
        match count {
            0 => at += 1,
            count => drop(tokens.drain(at..at + count)),
        }
    }
}

/// Rewrites `ALTER TYPE .. ADD ATTRIBUTE` and the related actions, which `sqlparser` lacks, as
/// `ALTER TABLE .. ADD COLUMN`.
pub(super) fn alter_attributes_as_columns(tokens: &mut [TokenWithSpan]) {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if !word(0, "ALTER") || !word(1, "TYPE") {
        return;
    }
    let is_action = |i: usize| {
        ["ADD", "DROP", "ALTER", "RENAME"]
            .iter()
            .any(|w| word(i, w))
    };
    let found: Vec<usize> = (4..tokens.len())
        .filter(|i| word(*i, "ATTRIBUTE") && is_action(i - 1))
        .collect();
    for at in found {
        tokens[1].token = Token::make_keyword("TABLE");
        tokens[at].token = Token::make_keyword("COLUMN");
    }
}

/// Rewrites the operator `ISNULL` as `IS NULL`. `sqlparser` would take it for an alias.
pub(super) fn expand_isnull(tokens: &mut Vec<TokenWithSpan>) {
    let is_significant = |t: &&TokenWithSpan| !matches!(t.token, Token::Whitespace(_));
    for i in (1..tokens.len()).rev() {
        if !is_keyword(&tokens[i].token, "ISNULL") {
            continue;
        }
        let before = tokens[..i].iter().rfind(is_significant);
        let after = tokens[i + 1..].iter().find(is_significant);
        let is_name = before.is_none_or(|t| t.token == Token::Period || is_keyword(&t.token, "AS"))
            || after.is_some_and(|t| t.token == Token::LParen);
        if !is_name {
            let span = tokens[i].span;
            let words =
                ["IS", "NULL"].map(|word| TokenWithSpan::new(Token::make_keyword(word), span));
            tokens.splice(i..=i, words);
        }
    }
}

/// Puts parentheses around `name.*` before an operator, because `sqlparser` would end an item of a
/// select list or an argument at the star.
pub(super) fn parenthesize_star_operands(tokens: &mut Vec<TokenWithSpan>) {
    for i in (1..tokens.len().saturating_sub(3)).rev() {
        let is_star = tokens[i - 1].token != Token::Period
            && matches!(tokens[i].token, Token::Word(_))
            && tokens[i + 1].token == Token::Period
            && tokens[i + 2].token == Token::Mul;
        let is_operand = match &tokens[i + 3].token {
            Token::Comma | Token::RParen | Token::SemiColon | Token::EOF => false,
            word @ Token::Word(_) => is_keyword(word, "IS"),
            _ => true,
        };
        if is_star && is_operand {
            tokens.insert(i + 3, TokenWithSpan::new(Token::RParen, tokens[i + 2].span));
            tokens.insert(i, TokenWithSpan::new(Token::LParen, tokens[i].span));
        }
    }
}

/// Rewrites the star in `(row).*` and `$1.*` as a quoted name, because `sqlparser` does not accept it
/// there.
pub(super) fn quote_row_stars(tokens: &mut [TokenWithSpan]) {
    for i in 2..tokens.len() {
        let after_row = tokens[i - 1].token == Token::Period
            && matches!(tokens[i - 2].token, Token::RParen | Token::Placeholder(_));
        if after_row && tokens[i].token == Token::Mul {
            tokens[i].token = Token::make_word(STAR, Some('"'));
        }
    }
}

/// Rewrites `[NOT] LIKE` and `[NOT] ILIKE` before `ANY`, `SOME` or `ALL` as the equivalent operators,
/// which `sqlparser` can quantify.
pub(super) fn quantify_pattern_operators(tokens: &mut Vec<TokenWithSpan>) {
    for i in (1..tokens.len()).rev() {
        let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
        if !(word(i, "LIKE") || word(i, "ILIKE"))
            || !["ANY", "SOME", "ALL"].iter().any(|w| word(i + 1, w))
        {
            continue;
        }
        let negated = word(i - 1, "NOT");
        let operator = match (negated, word(i, "ILIKE")) {
            (false, false) => Token::DoubleTilde,
            (false, true) => Token::DoubleTildeAsterisk,
            (true, false) => Token::ExclamationMarkDoubleTilde,
            (true, true) => Token::ExclamationMarkDoubleTildeAsterisk,
        };
        let first = i - usize::from(negated);
        let operator = TokenWithSpan::new(operator, tokens[first].span);
        tokens.splice(first..=i, [operator]);
    }
}

/// Rewrites `f(..) AS (a int)` as `f(..) AS f (a int)`, because `sqlparser` requires an alias before a
/// column definition list.
pub(super) fn name_column_definitions(tokens: &mut Vec<TokenWithSpan>) {
    const QUERIES: [&str; 8] = [
        "SELECT", "WITH", "VALUES", "TABLE", "INSERT", "UPDATE", "DELETE", "MERGE",
    ];
    for i in (1..tokens.len().saturating_sub(2)).rev() {
        let [before, word, open, first] = [i - 1, i, i + 1, i + 2].map(|at| &tokens[at].token);
        let is_list = *before == Token::RParen
            && is_keyword(word, "AS")
            && *open == Token::LParen
            && matches!(first, Token::Word(_))
            && !QUERIES.iter().any(|w| is_keyword(first, w));
        if !is_list {
            continue;
        }
        let mut depth = 0;
        let arguments = tokens[..i].iter().rposition(|t| {
            depth += i32::from(t.token == Token::RParen) - i32::from(t.token == Token::LParen);
            depth == 0
        });
        if let Some(name) = arguments.and_then(|at| at.checked_sub(1)) {
            tokens.insert(i + 1, tokens[name].clone());
        }
    }
}

/// Inserts `WHERE true` between a select list without `FROM` and a following `ON CONFLICT`,
/// `FOR UPDATE` or `RETURNING`. Otherwise `sqlparser` would parse the first keyword as an alias.
pub(super) fn end_select_lists(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    const CLAUSES: [&str; 12] = [
        "FROM",
        "WHERE",
        "GROUP",
        "HAVING",
        "ORDER",
        "LIMIT",
        "OFFSET",
        "FETCH",
        "UNION",
        "EXCEPT",
        "INTERSECT",
        "VALUES",
    ];
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each parenthesis depth, whether the current token is in a select list.
    let mut in_list = vec![false];
    for i in 0..tokens.len() {
        let token = &tokens[i];
        let word = |k: usize, w: &str| tokens.get(k).is_some_and(|t| is_keyword(&t.token, w));
        let ends = (word(i, "ON") && word(i + 1, "CONFLICT"))
            || (word(i, "FOR") && word(i + 1, "UPDATE") && word(i + 2, "OF"))
            || word(i, "RETURNING");
        if ends && in_list.last() == Some(&true) {
            let span = token.span;
            for keyword in ["WHERE", "TRUE"] {
                let token = Token::make_keyword(keyword);
                out.push(TokenWithSpan { token, span });
            }
        }
        match &token.token {
            Token::LParen => in_list.push(false),
            Token::RParen if in_list.len() > 1 => {
                in_list.pop();
            }
            _ => {}
        }
        if let Some(inside) = in_list.last_mut() {
            let clause = ends || CLAUSES.iter().any(|w| word(i, w));
            *inside = !clause && (*inside || word(i, "SELECT"));
        }
        out.push(token.clone());
    }
    out
}

/// Syntax that PostgreSQL supports but `sqlparser` does not: a keyword sequence and the feature
/// name to report.
const UNSUPPORTED_SYNTAX: [(&[&str], &str); 19] = [
    (&["CURRENT", "OF"], "WHERE CURRENT OF"),
    (&["IS", "DOCUMENT"], "IS DOCUMENT"),
    (&["ROWS", "FROM"], "ROWS FROM"),
    (&["INCLUDING"], "LIKE .. INCLUDING"),
    (&["EXCLUDING"], "LIKE .. EXCLUDING"),
    (&["BETWEEN", "SYMMETRIC"], "BETWEEN SYMMETRIC"),
    (&["DROP", "EXPRESSION"], "DROP EXPRESSION"),
    (&["DROP", "IDENTITY"], "DROP IDENTITY"),
    (&["SET", "GENERATED"], "SET GENERATED"),
    (&["ALTER", "CONSTRAINT"], "ALTER CONSTRAINT"),
    (&["SET", "COMPRESSION"], "SET COMPRESSION"),
    (&["SET", "LOGGED"], "SET LOGGED"),
    (&["SET", "STATISTICS"], "SET STATISTICS"),
    (&["SET", "STORAGE"], "SET STORAGE"),
    (&["TABLESAMPLE"], "TABLESAMPLE"),
    (&["XMLTABLE"], "XMLTABLE"),
    (&["OVERLAPS"], "OVERLAPS"),
    (&["NORMALIZED"], "IS NORMALIZED"),
    (&["GROUPING", "SETS"], "grouping sets"),
];

/// Returns an `unsupported` error if a statement contains PostgreSQL syntax that `sqlparser` is
/// known to lack. A parse failure then does not mean that the statement is invalid.
pub(super) fn unsupported_syntax_error(tokens: &[TokenWithSpan]) -> Option<DbError> {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    let is = |i: usize, token: &Token| tokens.get(i).is_some_and(|t| t.token == *token);
    let at = |i: usize| tokens.get(i).map(|t| start_of(t.span));
    let schema = ["CREATE", "ALTER", "DROP"].iter().any(|w| word(0, w));
    let is_modeled = ["TABLE", "INDEX", "UNIQUE", "SEQUENCE", "TYPE"]
        .iter()
        .any(|w| word(1, w));
    if schema && (!is_modeled || (word(0, "ALTER") && !word(1, "TABLE"))) {
        return Some(DbError::unsupported("this DDL statement", at(0)));
    }
    for i in 0..tokens.len() {
        let gap = UNSUPPORTED_SYNTAX
            .iter()
            .find(|(words, _)| words.iter().enumerate().all(|(k, w)| word(i + k, w)));
        if let Some((_, feature)) = gap {
            return Some(DbError::unsupported(feature, at(i)));
        }
        let expression = word(i, "ON")
            && word(i + 1, "CONFLICT")
            && is(i + 2, &Token::LParen)
            && tokens[i + 3..]
                .iter()
                .take_while(|t| t.token != Token::RParen)
                .any(|t| t.token == Token::LParen);
        if expression {
            return Some(DbError::unsupported(
                "an expression as conflict target",
                at(i + 2),
            ));
        }
        if word(i, "SET") && is(i + 2, &Token::LBracket) {
            return Some(DbError::unsupported(
                "assignment to a subscript of a column",
                at(i + 1),
            ));
        }
    }
    None
}
