//! Finds mistakes in the `SEARCH` and `CYCLE` clauses of a `WITH` query (manual, "Search Order" and
//! "Cycle Detection"). A clause without a mistake is unsupported.

use rowlock_model::DbError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::Tokens;

/// Returns the error that the server reports for such a clause in a grammatical statement.
pub(super) fn misuse(text: &str, statement: &[TokenWithSpan]) -> Option<DbError> {
    let mut tokens = Tokens::new(text, statement, None);
    // The column list of each enclosing `WITH` query, with the depth of its name.
    let mut enclosing: Vec<(usize, Vec<String>)> = Vec::new();
    // For each open parenthesis, whether it contains a `UNION`, and whether the right side of the
    // last one is itself a `UNION`.
    let mut unions: Vec<(bool, bool)> = Vec::new();
    while !tokens.is_end() {
        if let Some(columns) = column_list(&mut tokens) {
            enclosing.push((unions.len(), columns));
        } else if tokens.eat(&Token::LParen) {
            unions.push((false, false));
        } else if tokens.eat_word("UNION") {
            let _ = tokens.eat_word("ALL") || tokens.eat_word("DISTINCT");
            *unions.last_mut()? = (true, tokens.peek() == Some(&Token::LParen));
        } else if tokens.eat(&Token::RParen) {
            let (has_union, has_nested_union) = unions.pop()?;
            if let Some((_, is_nested)) = unions.last_mut() {
                *is_nested &= has_union;
            }
            if let Some((_, columns)) = enclosing.pop_if(|(depth, _)| *depth == unions.len()) {
                let at = tokens.position();
                if let Some(message) = mistake(&mut tokens, &columns, has_nested_union) {
                    return Some(DbError::postgres("42601", message).at(at));
                }
            }
        } else {
            tokens.advance();
        }
    }
    None
}

/// Consumes `(columns) AS [[NOT] MATERIALIZED]` if a parenthesis follows it.
fn column_list(tokens: &mut Tokens<'_>) -> Option<Vec<String>> {
    let mut rest = tokens.remaining();
    rest.next().filter(|token| **token == Token::LParen)?;
    let is_listed = |token: &&Token| matches!(token, Token::Word(_) | Token::Comma);
    let length = rest.take_while(is_listed).count() + 2;
    let is_next = |ahead, token| tokens.remaining().nth(ahead) == Some(&token);
    let is_word = |ahead, word| tokens.word_at(ahead).as_deref() == Some(word);
    let words = (length + 1..).take_while(|at| is_word(*at, "NOT") || is_word(*at, "MATERIALIZED"));
    let end = length + 1 + words.count();
    if !(is_next(length - 1, Token::RParen) && is_word(length, "AS") && is_next(end, Token::LParen))
    {
        return None;
    }
    tokens.advance();
    let columns = tokens.names().ok()?;
    (length - 1..end).for_each(|_| tokens.advance());
    Some(columns)
}

/// Consumes the clauses after a query with these columns, and describes their first mistake.
fn mistake(tokens: &mut Tokens<'_>, columns: &[String], has_nested_union: bool) -> Option<String> {
    let mut keys = Vec::new();
    let mut added = Vec::new();
    if tokens.eat_words(&["SEARCH", "DEPTH", "FIRST", "BY"])
        || tokens.eat_words(&["SEARCH", "BREADTH", "FIRST", "BY"])
    {
        keys.extend(tokens.names().ok()?.into_iter().map(|n| ("search", n)));
        tokens.expect_word("SET").ok()?;
        added.push(("search sequence", tokens.name().ok()?));
    }
    if tokens.eat_word("CYCLE") {
        keys.extend(tokens.names().ok()?.into_iter().map(|n| ("cycle", n)));
        tokens.expect_word("SET").ok()?;
        added.push(("cycle mark", tokens.name().ok()?));
        while !tokens.is_end() && !tokens.eat_word("USING") {
            tokens.advance();
        }
        added.push(("cycle path", tokens.name().ok()?));
    }
    if has_nested_union && !added.is_empty() {
        let problem = "the right side of the UNION must be a SELECT";
        return Some(format!("with a SEARCH or CYCLE clause, {problem}"));
    }
    if let Some((kind, name)) = keys.iter().find(|(_, name)| !columns.contains(name)) {
        return Some(format!(
            "{kind} column \"{name}\" not in WITH query column list"
        ));
    }
    for (index, (kind, name)) in added.iter().enumerate() {
        if columns.contains(name) {
            return Some(format!(
                "{kind} column name \"{name}\" already used in WITH query column list"
            ));
        }
        if let Some((first, _)) = added[..index].iter().find(|(_, other)| other == name) {
            return Some(format!(
                "{first} column name and {kind} column name are the same"
            ));
        }
    }
    None
}
