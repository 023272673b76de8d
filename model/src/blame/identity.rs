//! Tells one race from another: within a command by its lines, and over time by its signatures.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{Blame, BlamedStatement};
use crate::Dialect;
use crate::call_stack::StackFrame;
use crate::sql_text::{Statement, Token, Verb};

/// What all violations that one race causes have in common, whatever their kinds, routes and values:
/// the check, its table and the act of each [`Blame`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity(BTreeSet<(Site, Option<String>, Site)>);

/// A statement of a program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    /// The path and the line of its place.
    Line(String, u32),
    /// Its signature, if it has no place.
    Unplaced(String),
}

impl Site {
    fn of(statement: &BlamedStatement) -> Site {
        match &statement.place {
            Some(place) => Site::Line(place.path.clone(), place.line),
            None => Site::Unplaced(statement.signature.clone()),
        }
    }
}

impl Identity {
    /// Returns the identity of a violation with this blame, which has been placed, unless it is empty.
    pub fn of(blame: &[Blame]) -> Option<Identity> {
        let key = |Blame { check, act, .. }: &Blame| {
            (Site::of(check), check.table.clone(), Site::of(act))
        };
        (!blame.is_empty()).then(|| Identity(blame.iter().map(key).collect()))
    }
}

/// Returns the [signature](BlamedStatement::signature) of a statement. Baselines store it, so a change
/// here needs a new version of that file.
///
/// The checksum covers the command, the table and the names in the condition. With a place, it also covers
/// the text of that call, which tells two races in one function apart. Only without one does it cover the
/// other names, since an ORM lists every column, and a new column is not a new race.
pub(super) fn signature(place: Option<&StackFrame>, sql: &str, dialect: Dialect) -> String {
    let mut covered = place.map_or(String::new(), call_text);
    for statement in Statement::batch(sql, dialect) {
        let end = statement.tokens().len();
        let condition = (0..end).find(|&at| statement.is(at, &["where"]));
        let condition = condition.unwrap_or(end);
        let table = statement.table().map(|table| table.name);
        let mut parts = vec![
            statement.verb().keyword().to_owned(),
            table.unwrap_or_default(),
            names(&statement, condition..end),
        ];
        if place.is_none() {
            parts.push(names(&statement, 0..condition));
        }
        covered += &format!(";{}", parts.join(";"));
    }
    let label = match (place, Verb::of(sql, dialect)) {
        (Some(place), _) => {
            let file = place.path.rsplit('/').next();
            place.function.as_deref().or(file).unwrap_or_default()
        }
        (None, Verb::Other) => "statement",
        (None, verb) => verb.keyword(),
    };
    let label = label.replace(|c: char| !c.is_alphanumeric() && c != '.', "_");
    format!("{label}@{:06x}", xxh3_64(covered.as_bytes()) >> 40)
}

/// Returns the line of a frame without white space, and those that follow while a bracket is open.
fn call_text(frame: &StackFrame) -> String {
    let mut text = String::new();
    for (_, line) in frame.excerpt.iter().filter(|(at, _)| *at >= frame.line) {
        text.extend(line.split_whitespace());
        if text.matches(['(', '[', '{']).count() <= text.matches([')', ']', '}']).count() {
            break;
        }
    }
    text
}

/// Returns the distinct keywords and names among some tokens, so that neither a value nor the length of a
/// list has an effect.
fn names(statement: &Statement<'_>, positions: std::ops::Range<usize>) -> String {
    let tokens = statement.tokens();
    let has_quoted_strings = matches!(statement.dialect(), Dialect::MySql | Dialect::MariaDb);
    let is_value = |at: usize| match &tokens[at] {
        Token::Word(word) => {
            let is_prefix = matches!(tokens.get(at + 1), Some(Token::Text(_)))
                && statement.bytes(at..at + 1).end == statement.bytes(at + 1..at + 2).start;
            // A driver adds a cast to some values, but not to `NULL`.
            let is_cast = at > 0 && statement.is_symbol(at - 1, ':');
            word.starts_with(|c: char| c.is_ascii_digit())
                || statement.is(at, &["null", "true", "false", "default"])
                || is_prefix
                || is_cast
        }
        Token::Quoted(_) => has_quoted_strings && statement.text(at..at + 1).starts_with('"'),
        Token::Text(_) | Token::Symbol(_) => true,
    };
    let names = positions.filter(|&at| !is_value(at));
    let names = BTreeSet::from_iter(names.filter_map(|at| tokens[at].name()));
    Vec::from_iter(names).join(" ")
}
