//! Recognizes `CREATE DATABASE` and `DROP DATABASE` (PostgreSQL manual, "Managing Databases").

use super::lexer::{Lexer, Token};
use crate::DatabaseStatement;

/// The longest name that the server does not truncate, in bytes.
const MAX_NAME_BYTES: usize = 63;

/// Parses `CREATE DATABASE`, `DROP DATABASE`, or a statement that mentions `pg_database`. Returns
/// `None` for other statements, and for options that are not modeled.
pub(super) fn parse(sql: &str) -> Option<DatabaseStatement> {
    let mut tokens: Vec<Token> = Lexer::new(sql).collect();
    tokens.pop_if(|token| *token == Token::Symbol(';'));
    match &tokens[..] {
        [verb, object, rest @ ..] if verb.is_word("create") && object.is_word("database") => {
            let (name, options) = rest.split_first()?;
            let name = identifier(name).filter(|_| are_defaults(options))?;
            Some(DatabaseStatement::Create(name))
        }
        [verb, object, rest @ ..] if verb.is_word("drop") && object.is_word("database") => {
            let if_exists = matches!(rest, [a, b, ..] if a.is_word("if") && b.is_word("exists"));
            let (name, options) = rest[2 * usize::from(if_exists)..].split_first()?;
            let is_forced = matches!(
                without_with(options),
                [Token::Symbol('('), option, Token::Symbol(')')] if option.is_word("force")
            );
            Some(DatabaseStatement::Drop {
                name: identifier(name).filter(|_| is_forced || options.is_empty())?,
                if_exists,
                is_forced,
            })
        }
        _ => tokens
            .iter()
            .filter_map(identifier)
            .any(|name| name == "pg_database")
            .then_some(DatabaseStatement::List),
    }
}

fn identifier(token: &Token) -> Option<String> {
    let name = match token {
        Token::Word(name) if !name.starts_with(|c: char| c.is_ascii_digit()) => name,
        Token::Identifier(name) => name,
        _ => return None,
    };
    (1..=MAX_NAME_BYTES)
        .contains(&name.len())
        .then(|| name.clone())
}

fn without_with(options: &[Token]) -> &[Token] {
    match options {
        [first, rest @ ..] if first.is_word("with") => rest,
        _ => options,
    }
}

/// Returns whether the options of `CREATE DATABASE` ask for what every simulated database has.
fn are_defaults(options: &[Token]) -> bool {
    let words = without_with(options).iter();
    let words: Vec<_> = words
        .filter(|token| **token != Token::Symbol('='))
        .collect();
    words.chunks(2).all(|option| {
        let value = option.get(1).and_then(|value| value.text());
        match (option[0].text(), value) {
            (Some("encoding"), Some(value)) => {
                matches!(&*value.to_ascii_lowercase(), "utf8" | "utf-8" | "unicode")
            }
            (Some("template"), Some("template0" | "template1"))
            | (Some("owner"), Some("postgres")) => true,
            _ => false,
        }
    })
}
