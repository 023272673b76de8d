//! Finds mistakes in the use of cursor variables that are not modeled (manual, "Cursors"). The
//! server reports them when it compiles the body.

use std::collections::BTreeMap;

use rowlock_model::DbError;
use sqlparser::tokenizer::Token;

use crate::parse::tokens::{self, Tokens};

/// The declaration of a cursor variable.
enum Cursor {
    /// `refcursor`.
    Unbound,
    /// `CURSOR (..)`, with the names of its parameters.
    Bound(Vec<String>),
    /// Any other variable, or a name whose meaning depends on the block.
    Other,
}

/// Returns the error for the first such mistake in a body.
pub(super) fn misuse(text: &str) -> Option<DbError> {
    let all = tokens::tokenize(text).ok()?;
    let mut tokens = Tokens::new(text, &all, None);
    let mut cursors = BTreeMap::new();
    while !tokens.is_end() {
        let at = tokens.position();
        let mistake = if tokens.eat_word("DECLARE") {
            while !tokens.is_end() && !tokens.eat_word("BEGIN") {
                let (name, cursor) = declaration(&mut tokens)?;
                let known = cursors.entry(name).and_modify(|c| *c = Cursor::Other);
                known.or_insert(cursor);
            }
            None
        } else if tokens.eat_word("OPEN") {
            let name = tokens.name().unwrap_or_default();
            match cursors.get(&name) {
                Some(Cursor::Bound(parameters)) if tokens.eat(&Token::LParen) => {
                    argument_mistake(&name, parameters, &items(&mut tokens)?)
                }
                _ => None,
            }
        } else if tokens.word_at(2).as_deref() == Some("LOOP") && tokens.eat_word("IN") {
            let cursor = tokens.name().ok().and_then(|name| cursors.get(&name));
            matches!(cursor, Some(Cursor::Unbound))
                .then(|| "cursor FOR loop must use a bound cursor variable".to_owned())
        } else {
            tokens.advance();
            None
        };
        if let Some(message) = mistake {
            return Some(DbError::postgres("42601", message).at(at));
        }
    }
    None
}

/// Consumes a declaration.
fn declaration(tokens: &mut Tokens<'_>) -> Option<(String, Cursor)> {
    let name = tokens.name().ok()?;
    let _ = tokens.eat_word("SCROLL") || tokens.eat_words(&["NO", "SCROLL"]);
    let cursor = if tokens.eat_word("REFCURSOR") {
        Cursor::Unbound
    } else if tokens.eat_word("CURSOR") && tokens.eat(&Token::LParen) {
        let names = items(tokens)?.into_iter().map(|item| item.name);
        Cursor::Bound(names.collect::<Option<_>>()?)
    } else {
        Cursor::Other
    };
    while !tokens.is_end() && !tokens.eat(&Token::SemiColon) {
        tokens.advance();
    }
    Some((name, cursor))
}

/// A parameter or an argument.
struct Item {
    /// The name with which it starts.
    name: Option<String>,
    /// Whether `:=` or `=>` follows that name.
    is_named: bool,
}

/// Consumes the rest of a list in parentheses.
fn items(tokens: &mut Tokens<'_>) -> Option<Vec<Item>> {
    let mut items = Vec::new();
    loop {
        let is_word = matches!(tokens.peek(), Some(Token::Word(_)));
        let name = is_word.then(|| tokens.name().ok()).flatten();
        let is_named = tokens.eat(&Token::Assignment) || tokens.eat(&Token::RArrow);
        items.push(Item { name, is_named });
        let mut depth = 0;
        loop {
            let token = tokens.peek()?;
            tokens.advance();
            match token {
                Token::RParen if depth == 0 => return Some(items),
                Token::Comma if depth == 0 => break,
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth -= 1,
                _ => {}
            }
        }
    }
}

/// Describes why the arguments of `OPEN` do not fit the parameters of a cursor.
fn argument_mistake(cursor: &str, parameters: &[String], arguments: &[Item]) -> Option<String> {
    let mut given = Vec::new();
    for (argument, positional) in arguments.iter().zip(parameters) {
        let name = argument.name.as_ref().filter(|_| argument.is_named);
        let name = name.unwrap_or(positional);
        if !parameters.contains(name) {
            return Some(format!(
                "cursor \"{cursor}\" has no argument named \"{name}\""
            ));
        }
        if given.contains(&name) {
            return Some(format!(
                "value for parameter \"{name}\" of cursor \"{cursor}\" specified more than once"
            ));
        }
        given.push(name);
    }
    let amount = match arguments.len().cmp(&parameters.len()) {
        std::cmp::Ordering::Equal => return None,
        std::cmp::Ordering::Less => "not enough",
        std::cmp::Ordering::Greater => "too many",
    };
    Some(format!("{amount} arguments for cursor \"{cursor}\""))
}
