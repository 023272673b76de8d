//! Support for the `INCLUDING ..` and `EXCLUDING ..` options of `CREATE TABLE .. (LIKE ..)`, which
//! `sqlparser` only partly supports.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{self, is_keyword};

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

/// Removes the options from a statement. [`included`] reads them from the SQL text later.
pub(super) fn drop_options(tokens: &mut Vec<TokenWithSpan>) {
    if !is_create_table(tokens) {
        return;
    }
    let mut at = 0;
    while at < tokens.len() {
        match option(tokens, at) {
            Some(_) => drop(tokens.drain(at..at + 2)),
            None => at += 1,
        }
    }
}

/// Returns the properties that the new table copies besides column names, types and `NOT NULL`,
/// such as `DEFAULTS`, `INDEXES` or `ALL`.
pub fn included(text: &str) -> Vec<String> {
    let Ok(mut tokens) = tokens::tokenize(text) else {
        return Vec::new();
    };
    tokens.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    let mut included: Vec<String> = Vec::new();
    for at in 0..tokens.len() {
        match option(&tokens, at) {
            Some((true, part)) => included.push(part),
            Some((false, part)) if included.iter().any(|i| i == "ALL") => {
                included = PARTS.map(str::to_owned).to_vec();
                included.retain(|known| *known != part);
            }
            Some((false, part)) => included.retain(|known| *known != part),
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
