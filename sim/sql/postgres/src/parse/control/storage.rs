//! Parsing of storage parameters: `ALTER INDEX .. SET (..)`.

use rowlock_model::DbError;
use sqlparser::tokenizer::Token;

use super::Control;
use crate::parse::tokens::Tokens;

/// Parses the value of a boolean storage parameter.
///
/// # Errors
/// Returns error 22023 if the value is not a boolean.
pub(crate) fn boolean_parameter(name: &str, value: &str) -> Result<bool, DbError> {
    match value.trim_matches('\'').to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Ok(true),
        "off" | "false" | "no" | "0" => Ok(false),
        other => {
            let message = format!("invalid value for boolean option \"{name}\": {other}");
            Err(DbError::postgres("22023", message))
        }
    }
}

/// Parses the rest of `ALTER INDEX`. Only setting or resetting `fastupdate` is supported.
///
/// # Errors
/// Returns a syntax error (42601) or an `unsupported` error.
pub(super) fn alter_index(tokens: &mut Tokens<'_>) -> Result<Control, DbError> {
    let if_exists = tokens.eat_words(&["IF", "EXISTS"]);
    let name = super::parse::relation(tokens)?;
    let unsupported = |tokens: &Tokens<'_>| {
        DbError::unsupported("this form of ALTER INDEX", Some(tokens.position()))
    };
    let sets = tokens.eat_word("SET");
    if !sets && !tokens.eat_word("RESET") {
        return Err(unsupported(tokens));
    }
    if tokens.peek() != Some(&Token::LParen) {
        return Err(unsupported(tokens));
    }
    tokens.advance();
    let parameter = tokens.name()?;
    if parameter != "fastupdate" {
        return Err(unsupported(tokens));
    }
    let mut on = true;
    if sets && tokens.eat(&Token::Eq) {
        let text = match tokens.peek() {
            Some(Token::Number(n, _)) => {
                tokens.advance();
                n.clone()
            }
            Some(Token::Word(_)) => tokens.name()?,
            _ => tokens.string()?,
        };
        on = boolean_parameter(&parameter, &text)?;
    }
    if tokens.peek() == Some(&Token::Comma) {
        return Err(unsupported(tokens));
    }
    tokens.expect(&Token::RParen)?;
    Ok(Control::SetFastUpdate {
        name,
        if_exists,
        on,
    })
}
