//! Support for the `LIKE` clauses of `CREATE TABLE`. `sqlparser` accepts only one, without other
//! elements and with few of its options.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{self, is_keyword, placeholder_token};

/// The name of the column definition that stands for a clause. Its type is the source table.
pub const CLAUSE: &str = "\0like";

/// Parses the option at token `at`, if there is one. Returns whether it is `INCLUDING`, and the
/// name of the property.
fn option(tokens: &[TokenWithSpan], at: usize) -> Option<(bool, String)> {
    let includes = is_keyword(&tokens[at].token, "INCLUDING");
    match tokens.get(at + 1).map(|t| &t.token) {
        Some(Token::Word(word)) if includes || is_keyword(&tokens[at].token, "EXCLUDING") => {
            Some((includes, word.value.to_ascii_uppercase()))
        }
        _ => None,
    }
}

fn is_create_table(tokens: &[TokenWithSpan]) -> bool {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    word(0, "CREATE") && (1..4).any(|i| word(i, "TABLE"))
}

/// Rewrites each clause as a column named [`CLAUSE`], without its options. [`included`] reads them
/// from the SQL text later.
pub(super) fn encode(tokens: &mut Vec<TokenWithSpan>) {
    if !is_create_table(tokens) {
        return;
    }
    let mut at = 1;
    let mut depth = 0;
    while at < tokens.len() {
        let token = &tokens[at].token;
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        let is_clause = depth == 1
            && is_keyword(token, "LIKE")
            && matches!(tokens[at - 1].token, Token::LParen | Token::Comma);
        at += 1;
        if !is_clause {
            continue;
        }
        tokens[at - 1] = placeholder_token(CLAUSE.to_owned(), tokens[at - 1].span);
        // Quoting keeps a table from being taken for a built-in type.
        while let Some(TokenWithSpan {
            token: Token::Word(word),
            span,
        }) = tokens.get(at)
        {
            let name = match word.quote_style {
                Some(_) => word.value.clone(),
                None => word.value.to_ascii_lowercase(),
            };
            tokens[at] = placeholder_token(name, *span);
            at += 1;
            if tokens.get(at).is_none_or(|t| t.token != Token::Period) {
                break;
            }
            at += 1;
        }
        while at < tokens.len() && option(tokens, at).is_some() {
            tokens.drain(at..at + 2);
        }
    }
}

/// Returns the properties that the new table copies besides column names, types and `NOT NULL`,
/// such as `DEFAULTS`, `INDEXES` or `ALL`. `text` starts with the clause.
pub fn included(text: &str) -> Vec<String> {
    let Ok(mut tokens) = tokens::tokenize(text) else {
        return Vec::new();
    };
    tokens.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    let mut included: Vec<String> = Vec::new();
    let end = tokens
        .iter()
        .position(|t| matches!(t.token, Token::Comma | Token::RParen));
    for at in 0..end.unwrap_or(tokens.len()) {
        match option(&tokens, at) {
            Some((true, part)) => included.push(part),
            Some((false, part)) if included.iter().any(|i| i == "ALL") => {
                included = PARTS.map(str::to_owned).to_vec();
                included.retain(|existing| *existing != part);
            }
            Some((false, part)) => included.retain(|existing| *existing != part),
            None => {}
        }
    }
    included
}

/// The modeled properties that `ALL` expands to.
const PARTS: [&str; 5] = [
    "CONSTRAINTS",
    "DEFAULTS",
    "GENERATED",
    "IDENTITY",
    "INDEXES",
];
