//! Decides whether two violations are the same race. Within one invocation of Rowlock, races are
//! compared by their source lines. Baselines must survive edits that move lines, so they use
//! *signatures* instead, which are checksums of the code and the SQL.

use std::collections::BTreeSet;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{Blame, BlamedStatement};
use crate::Dialect;
use crate::call_stack::StackFrame;
use crate::sql_text::{Statement, Token, Verb};

/// A key that is equal for all violations that the same race causes, whatever their kinds, routes
/// and values. For each [`Blame`], it has the source location of the stale read, the table of that
/// read, and the source location of the statement that relied on it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity(BTreeSet<(Site, Option<String>, Site)>);

/// Identifies the code that sends a statement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    /// The file and line of the statement's [`place`](BlamedStatement::place), followed by those of
    /// its [`caller`](BlamedStatement::caller) if it has one.
    Lines(Vec<(String, u32)>),
    /// The statement's [`signature`](BlamedStatement::signature), which is used if its source line
    /// is unknown.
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
    /// Returns the identity of the race that `blame` describes, or `None` if `blame` is empty. The
    /// source locations must already have been filled in by
    /// [`Violation::place_blame`](crate::verdict::Violation::place_blame).
    pub fn of(blame: &[Blame]) -> Option<Identity> {
        let key = |Blame { check, act, .. }: &Blame| {
            (Site::of(check), check.table.clone(), Site::of(act))
        };
        (!blame.is_empty()).then(|| Identity(blame.iter().map(key).collect()))
    }
}

/// Returns the [signature](BlamedStatement::signature) of a statement. Baseline files store
/// signatures, so any change to this computation needs a new version of that file format.
///
/// The checksum always covers the SQL command, the table and the names in the `WHERE` clause. If
/// the source location is known, it also covers the source text of the call and of its caller,
/// which distinguishes two races in one function. Only if the location is unknown does it cover the
/// columns that are written. An ORM may list every column of a table, and adding a column should
/// not turn an accepted race into a new one.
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

/// Returns the token range of the main `WHERE` clause or, if there is none, of the first one in a
/// subquery. If the statement has no such clause at all, the range is empty and lies where the
/// clause would be.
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

/// Returns the source text of the call at a frame, with all whitespace removed. That is the frame's
/// line, and the following lines for as long as a bracket is open. Only the first four lines count, so
/// that the signatures in a baseline do not depend on the length of an excerpt.
fn call_text(frame: &StackFrame) -> String {
    let mut text = String::new();
    let lines = frame.excerpt.iter().filter(|(at, _)| *at >= frame.line);
    for (_, line) in lines.take(4) {
        text.extend(line.split_whitespace());
        if text.matches(['(', '[', '{']).count() <= text.matches([')', ']', '}']).count() {
            break;
        }
    }
    text
}

/// Returns the distinct keywords and names in a range of tokens, sorted and joined by spaces.
/// Values are omitted, so `id IN (1)` and `id IN (7, 8)` give the same result.
fn names(statement: &Statement<'_>, positions: Range<usize>) -> String {
    let tokens = statement.tokens();
    let has_quoted_strings = matches!(statement.dialect(), Dialect::MySql | Dialect::MariaDb);
    let is_value = |at: usize| match &tokens[at] {
        Token::Word(word) => {
            let is_prefix = matches!(tokens.get(at + 1), Some(Token::Text(_)))
                && statement.bytes(at..at + 1).end == statement.bytes(at + 1..at + 2).start;
            // Treat the type in a cast such as `'x'::text` as part of the value. A driver adds
            // casts to some values but not to `NULL`, which must not change the result.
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
