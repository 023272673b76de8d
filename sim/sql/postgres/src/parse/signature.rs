//! Parses the parameter types of a function, an operator or a cast whose definition is not modeled.

use sqlparser::ast::DataType;
use sqlparser::tokenizer::Token;

use super::dialect::with_parser;
use super::tokens::{self, Tokens};
use crate::plan::unmodeled::Parameter;

/// Parses the parenthesized parameters of a function, such as `(n int, VARIADIC rest text[])`, and
/// returns those for which a call passes a value. If `is_procedure` is set, they include the `OUT`
/// parameters (manual, "CALL"). Returns `None` for syntax that it does not know.
pub(super) fn of_function(
    tokens: &mut Tokens<'_>,
    is_procedure: bool,
) -> Option<Vec<Parameter<DataType>>> {
    let mut parameters = Vec::new();
    tokens.expect(&Token::LParen).ok()?;
    while !tokens.eat(&Token::RParen) {
        // The mode can precede or follow the name.
        let mut modes = ["IN", "OUT", "INOUT", "VARIADIC"].into_iter();
        let has_name = tokens.word_at(1).is_some_and(|w| modes.any(|m| m == w));
        if has_name && tokens.peek_word().as_deref() != Some("IN") {
            tokens.advance();
        }
        let is_input = tokens.eat_word("IN") || tokens.eat_word("INOUT");
        let is_output = tokens.eat_word("OUT") && !is_input;
        let is_variadic = tokens.eat_word("VARIADIC");
        let start = tokens.position();
        tokens.advance();
        let after_name = text_until(tokens, is_default)?;
        let whole = tokens.slice(start, tokens.last_end());
        let ty = data_type(whole).or_else(|| data_type(after_name))?;
        let has_default = !text_until(tokens, |_| false)?.is_empty();
        if is_procedure || !is_output {
            parameters.push(Parameter {
                ty,
                has_default,
                is_variadic,
            });
        }
        tokens.eat(&Token::Comma);
    }
    Some(parameters)
}

/// Parses the options of `CREATE OPERATOR`, such as `(FUNCTION = f, LEFTARG = int, RIGHTARG = text)`,
/// and returns the operands from left to right.
pub(super) fn of_operator(tokens: &mut Tokens<'_>) -> Option<Vec<Parameter<DataType>>> {
    let mut operands = Vec::new();
    tokens.expect(&Token::LParen).ok()?;
    while !tokens.eat(&Token::RParen) {
        let option = tokens.name().ok()?;
        tokens.eat(&Token::Eq);
        let value = text_until(tokens, |_| false)?;
        match option.as_str() {
            "leftarg" => operands.insert(0, Parameter::required(data_type(value)?)),
            "rightarg" => operands.push(Parameter::required(data_type(value)?)),
            _ => {}
        }
        tokens.eat(&Token::Comma);
    }
    Some(operands)
}

/// Parses the `(source AS target)` of a cast, and returns those two types.
pub(super) fn of_cast(tokens: &mut Tokens<'_>) -> Option<Vec<Parameter<DataType>>> {
    tokens.expect(&Token::LParen).ok()?;
    let source = text_until(tokens, |token| tokens::is_keyword(token, "AS"))?;
    tokens.expect_word("AS").ok()?;
    let target = text_until(tokens, |_| false)?;
    let types = [data_type(source)?, data_type(target)?];
    Some(types.map(Parameter::required).into())
}

fn is_default(token: &Token) -> bool {
    *token == Token::Eq || tokens::is_keyword(token, "DEFAULT")
}

/// Consumes the rest of an item of a list, or its tokens before the first for which `stops` is true,
/// and returns their text. Returns `None` if the list is not closed.
fn text_until<'t>(tokens: &mut Tokens<'t>, stops: fn(&Token) -> bool) -> Option<&'t str> {
    let start = tokens.position();
    let mut depth = 0;
    loop {
        match tokens.peek()? {
            Token::Comma | Token::RParen if depth == 0 => break,
            token if depth == 0 && stops(token) => break,
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            _ => {}
        }
        tokens.advance();
    }
    Some(tokens.slice(start, tokens.position()))
}

/// Parses text that consists only of the name of a type.
fn data_type(text: &str) -> Option<DataType> {
    let parsed = with_parser(tokens::tokenize(text).ok()?, |parser| {
        let ty = parser.parse_data_type().ok();
        Ok(ty.filter(|_| parser.peek_token().token == Token::EOF))
    });
    parsed.ok()?
}
