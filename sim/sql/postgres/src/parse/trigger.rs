//! Support for the arguments of a trigger function. They are constants, but `sqlparser` parses them
//! as types.

use std::sync::Arc;

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{self, is_keyword};

/// Returns the token range of the arguments in `CREATE TRIGGER .. EXECUTE FUNCTION f(..)`.
fn argument_range(tokens: &[TokenWithSpan]) -> Option<(usize, usize)> {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    let is_trigger = word(0, "CREATE") && (1..5).any(|i| word(i, "TRIGGER"));
    let execute = (0..tokens.len()).find(|i| is_trigger && word(*i, "EXECUTE"))?;
    let after = |from: usize, token: Token| {
        let found = tokens[from..].iter().position(|t| t.token == token);
        found.map(|i| from + i)
    };
    let open = after(execute, Token::LParen)?;
    Some((open + 1, after(open, Token::RParen)?))
}

/// Removes the arguments from a statement. [`arguments`] reads them from the SQL text later.
pub(super) fn drop_arguments(tokens: &mut Vec<TokenWithSpan>) {
    if let Some((from, to)) = argument_range(tokens) {
        tokens.drain(from..to);
    }
}

/// Returns the arguments that `CREATE TRIGGER` passes to the function, all as strings.
pub fn arguments(text: &str) -> Vec<Arc<str>> {
    let Ok(mut tokens) = tokens::tokenize(text) else {
        return Vec::new();
    };
    tokens.retain(|t| !matches!(t.token, Token::Whitespace(_)));
    let Some((from, to)) = argument_range(&tokens) else {
        return Vec::new();
    };
    let argument = |token: &TokenWithSpan| match &token.token {
        Token::Comma => None,
        Token::SingleQuotedString(text) => Some(text.as_str().into()),
        Token::Word(word) if word.quote_style.is_some() => Some(word.value.as_str().into()),
        Token::Word(word) => Some(word.value.to_lowercase().into()),
        other => Some(other.to_string().into()),
    };
    tokens[from..to].iter().filter_map(argument).collect()
}
