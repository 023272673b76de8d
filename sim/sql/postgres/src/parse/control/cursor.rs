//! Parsing of the cursor statements `DECLARE`, `FETCH`, `MOVE` and `CLOSE`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::tokenizer::Token;

use super::Control;
use crate::parse::tokens::Tokens;

/// The direction and row count of `FETCH` and `MOVE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// This many rows forward, or backward if negative. `i64::MAX` and `i64::MIN` mean all rows.
    Count(i64),
    /// `ABSOLUTE`: the row with this number, counted from the end if negative. 0 is before the
    /// first row.
    Absolute(i64),
    /// `RELATIVE`: the single row at this offset from the current one.
    Relative(i64),
}

/// Parses `DECLARE name .. CURSOR .. FOR query`.
pub(super) fn declare(tokens: &mut Tokens<'_>) -> Result<Control, DbError> {
    tokens.advance();
    let name = tokens.name()?.into();
    let mut scroll = None;
    loop {
        if tokens.eat_word("BINARY") {
            return Err(DbError::unsupported(
                "binary cursors",
                Some(tokens.position()),
            ));
        }
        if tokens.eat_words(&["NO", "SCROLL"]) {
            scroll = Some(false);
        } else if tokens.eat_word("SCROLL") {
            scroll = Some(true);
        } else if !tokens.eat_word("INSENSITIVE") && !tokens.eat_word("ASENSITIVE") {
            break;
        }
    }
    tokens.expect_word("CURSOR")?;
    let hold = tokens.eat_words(&["WITH", "HOLD"]);
    if !hold {
        tokens.eat_words(&["WITHOUT", "HOLD"]);
    }
    tokens.expect_word("FOR")?;
    Ok(Control::Declare {
        name,
        scroll,
        hold,
        query: tokens.rest().0.into(),
    })
}

/// Parses `FETCH` or `MOVE`.
pub(super) fn fetch(tokens: &mut Tokens<'_>, is_move: bool) -> Result<Control, DbError> {
    tokens.advance();
    let word = tokens.peek_word().unwrap_or_default();
    let direction = match word.as_str() {
        "NEXT" | "PRIOR" | "FIRST" | "LAST" | "ALL" => {
            tokens.advance();
            match word.as_str() {
                "NEXT" => Direction::Count(1),
                "PRIOR" => Direction::Count(-1),
                "FIRST" => Direction::Absolute(1),
                "LAST" => Direction::Absolute(-1),
                _ => Direction::Count(i64::MAX),
            }
        }
        "ABSOLUTE" | "RELATIVE" => {
            tokens.advance();
            let count = number(tokens)?.ok_or_else(|| tokens.syntax_error())?;
            match word.as_str() {
                "ABSOLUTE" => Direction::Absolute(count),
                _ => Direction::Relative(count),
            }
        }
        "FORWARD" | "BACKWARD" => {
            tokens.advance();
            let all = tokens.eat_word("ALL");
            let count = if all {
                None
            } else {
                Some(number(tokens)?.unwrap_or(1))
            };
            match (word.as_str(), count) {
                ("FORWARD", None) => Direction::Count(i64::MAX),
                ("FORWARD", Some(count)) => Direction::Count(count),
                (_, None) => Direction::Count(i64::MIN),
                (_, Some(count)) => Direction::Count(-count),
            }
        }
        _ => Direction::Count(number(tokens)?.unwrap_or(1)),
    };
    if !tokens.eat_word("FROM") {
        tokens.eat_word("IN");
    }
    Ok(Control::Fetch {
        name: tokens.name()?.into(),
        direction,
        is_move,
    })
}

/// Parses `CLOSE name` or `CLOSE ALL`.
pub(super) fn close(tokens: &mut Tokens<'_>) -> Result<Control, DbError> {
    tokens.advance();
    let name: Option<Arc<str>> = if tokens.eat_word("ALL") {
        None
    } else {
        Some(tokens.name()?.into())
    };
    Ok(Control::Close(name))
}

fn number(tokens: &mut Tokens<'_>) -> Result<Option<i64>, DbError> {
    let negative = tokens.eat(&Token::Minus);
    let Some(Token::Number(text, _)) = tokens.peek() else {
        return Ok(None);
    };
    let Ok(count) = text.parse::<i64>() else {
        return Err(tokens.syntax_error());
    };
    tokens.advance();
    Ok(Some(if negative { -count } else { count }))
}
