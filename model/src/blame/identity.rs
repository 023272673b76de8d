//! Tells one race from another: within a command by its lines, and over time by its signatures.

use std::collections::BTreeSet;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{Blame, BlamedStatement};
use crate::Dialect;
use crate::call_stack::StackFrame;
use crate::sql_text::{Statement, Token, Verb};

/// The identity of a race: the check, its table and the act of each [`Blame`]. All violations that one
/// race causes share it, whatever their kinds, routes and values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity(BTreeSet<(Site, Option<String>, Site)>);

/// A statement of a program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    /// The path and the line of its place, and of its caller.
    Lines(Vec<(String, u32)>),
    /// Its signature, if it has no place.
    Unplaced(String),
}

impl Site {
    fn of(statement: &BlamedStatement) -> Site {
        match &statement.place {
            Some(place) => {
                let frames = [place].into_iter().chain(&statement.caller);
                Site::Lines(
                    frames
                        .map(|frame| (frame.path.clone(), frame.line))
                        .collect(),
                )
            }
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
/// the text of that call and of its caller, which tells two races in one function apart. Only without one
/// does it cover the columns that are written, since an ORM may list all, and a new column is not a new race.
pub(super) fn signature(blamed: &BlamedStatement, sql: &str, dialect: Dialect) -> String {
    let place = blamed.place.as_ref();
    let mut parts = Vec::new();
    for frame in place.into_iter().chain(&blamed.caller) {
        parts.extend([frame.function.clone().unwrap_or_default(), call_text(frame)]);
    }
    for statement in Statement::batch(sql, dialect) {
        let condition = condition(&statement);
        let table = statement.table().map(|table| table.name);
        parts.extend([
            statement.verb().keyword().to_owned(),
            table.unwrap_or_default(),
            names(&statement, condition.clone()),
        ]);
        if place.is_none() {
            let start = match statement.verb() {
                Verb::Select => statement.find(0, &["from"]).unwrap_or(0),
                _ => 0,
            };
            parts.push(names(&statement, start..condition.start));
        }
    }
    let covered = parts.join(";");
    let label = match (place, Verb::of(sql, dialect)) {
        (Some(place), _) => function_or_file(place),
        (None, Verb::Other) => "statement",
        (None, verb) => verb.keyword(),
    };
    with_checksum(label, &covered)
}

impl StackFrame {
    /// Returns a word such as `order@91bc02`, which identifies this line even after it has moved. The
    /// checksum covers the name of the function and the text of the call. Baselines store this word.
    pub fn signature(&self) -> String {
        let label = function_or_file(self);
        with_checksum(label, &format!("{label};{}", call_text(self)))
    }
}

/// Returns the name of a frame's function, or that of its file if the function is anonymous.
fn function_or_file(frame: &StackFrame) -> &str {
    let file = frame.path.rsplit('/').next();
    frame.function.as_deref().or(file).unwrap_or_default()
}

fn with_checksum(label: &str, covered: &str) -> String {
    let label = label.replace(|c: char| !c.is_alphanumeric() && c != '.', "_");
    format!("{label}@{:06x}", xxh3_64(covered.as_bytes()) >> 40)
}

/// Returns the [command](BlamedStatement::verb) of a statement, or of a batch of statements.
pub(super) fn verb(sql: &str, dialect: Dialect) -> Verb {
    let mut writes = Statement::batch(sql, dialect).flat_map(|statement| statement.writes());
    let first = writes.next();
    first.map_or_else(|| Verb::of(sql, dialect), |write| write.verb)
}

/// Returns the positions of the main `WHERE` clause, or else of the first one in a subquery. Without any,
/// the range is empty, and starts where the clause would.
fn condition(statement: &Statement<'_>) -> Range<usize> {
    const LATER_CLAUSES: [&str; 5] = ["group", "order", "limit", "for", "returning"];
    let all = statement.tokens().len();
    let nested = || (0..all).find(|&at| statement.is(at, &["where"]));
    let Some(start) = statement.find(0, &["where"]).or_else(nested) else {
        let end = statement.find(0, &LATER_CLAUSES).unwrap_or(all);
        return end..end;
    };
    start..statement.clause_end(start, &LATER_CLAUSES)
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
fn names(statement: &Statement<'_>, positions: Range<usize>) -> String {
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
