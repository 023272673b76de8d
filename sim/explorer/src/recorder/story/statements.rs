//! Tells the statements of a run apart, and finds the source line that is responsible for each.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::call_stack::StackFrame;
use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::{self, tokens};
use rowlock_model::story::Source;
use rowlock_model::{Dialect, Value};

fn has_digit(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_digit())
}

/// Returns what the executions of one statement have in common. Numbers, times and generated names are left
/// out, but a constant such as `'failed'` remains, because it distinguishes two uses of the same SQL.
pub(super) fn pattern(sql: &str, args: &[Value], dialect: Dialect) -> String {
    let is_comment = |token: &str| token.starts_with("/*") || token.starts_with("--");
    let words = tokens(sql, dialect).filter(|it| !it.trim().is_empty() && !is_comment(it));
    let args = args.iter().filter_map(Value::as_str);
    let kept = words.chain(args).filter(|it| !has_digit(it) && *it != ",");
    Vec::from_iter(kept).join(" ")
}

/// Returns the numbers in a statement that are too small to be times, such as keys and versions.
pub(super) fn small_numbers(statement: &Statement, dialect: Dialect) -> Vec<i32> {
    let args = statement.args.iter().map(Value::to_string);
    let words = tokens(&statement.sql, dialect).map(|word| word.trim_matches('\'').to_owned());
    let numbers = words.chain(args).filter_map(|word| word.parse().ok());
    numbers.filter(|number| *number < 1_000_000_000).collect()
}

/// The statements that one session has prepared with `PREPARE`, by their names.
#[derive(Default)]
pub(super) struct PreparedStatements(BTreeMap<String, Definition>);

struct Definition {
    /// The whole `PREPARE` statement.
    sql: String,
    body: String,
}

/// The meaning of a text that has an `EXECUTE`.
#[derive(Debug, PartialEq)]
pub(super) struct Resolved {
    /// The text with the prepared statement in the place of each `EXECUTE`.
    pub(super) sql: String,
    /// The `PREPARE` statements that another session needs to run the original text.
    pub(super) definitions: Vec<String>,
}

impl PreparedStatements {
    /// Resolves the `EXECUTE` statements in `sql`, or returns `None` if it has none that are known. It also
    /// records the `PREPARE` statements, unless the text `has_failed`.
    pub(super) fn follow(
        &mut self,
        sql: &str,
        dialect: Dialect,
        has_failed: bool,
    ) -> Option<Resolved> {
        let mut texts = Vec::new();
        let mut prepared = Vec::new();
        let mut executed = BTreeMap::new();
        for part in sql_text::Statement::batch(sql, dialect) {
            let end = part.tokens().len();
            let mut text = part.text(0..end).to_owned();
            let name = part.tokens().get(1).and_then(|token| token.name());
            match (part.keyword(0), name) {
                (Some("prepare"), Some(name)) if !has_failed => {
                    // MySQL has `PREPARE name FROM 'text'` in place of `PREPARE name AS text`.
                    let body = part
                        .find(2, &["as"])
                        .map(|at| part.text(at + 1..end).to_owned());
                    self.0.remove(name);
                    if let Some(body) = body.or_else(|| part.string(3)) {
                        let sql = text.clone();
                        self.0.insert(name.to_owned(), Definition { sql, body });
                    }
                    prepared.push(name.to_owned());
                }
                (Some("execute"), Some(name)) => {
                    if let Some(definition) = self.0.get(name) {
                        text.clone_from(&definition.body);
                        executed.insert(name.to_owned(), definition.sql.clone());
                    }
                }
                _ => {}
            }
            texts.push(text);
        }
        (!executed.is_empty()).then(|| {
            executed.retain(|name, _| !prepared.contains(name));
            Resolved {
                sql: texts.join("; "),
                definitions: executed.into_values().collect(),
            }
        })
    }
}

type Lines<'a> = Vec<(&'a str, u32)>;

/// The shapes of the statements that each sequence of innermost frames has sent.
#[derive(Default)]
pub(super) struct Senders<'a>(BTreeMap<Lines<'a>, BTreeSet<&'a str>>);

fn lines(frames: &[StackFrame]) -> Lines<'_> {
    frames.iter().map(|it| (&*it.path, it.line)).collect()
}

impl<'a> Senders<'a> {
    pub(super) fn add(&mut self, stack: &'a [StackFrame], shape: &'a str) {
        for depth in 1..=stack.len() {
            let shapes = self.0.entry(lines(&stack[..depth])).or_default();
            shapes.insert(shape);
        }
    }

    /// Returns the innermost frame of a stack, unless that is a wrapper whose callers send different statements.
    pub(super) fn source(&self, stack: &'a [StackFrame]) -> Option<Source> {
        let shapes = |at: &usize| self.0.get(&lines(&stack[..=*at])).map_or(0, BTreeSet::len);
        let frame = &stack[(0..stack.len()).min_by_key(shapes)?];
        Some(Source {
            library: stack[0].library.clone(),
            ..source(frame)
        })
    }
}

pub(super) fn source(frame: &StackFrame) -> Source {
    Source {
        file: frame.path.clone(),
        line: frame.line,
        library: None,
        excerpt: frame.excerpt.clone(),
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::call_stack::Mention;

    use super::*;

    #[test]
    fn a_pattern_keeps_the_constants_that_name_a_state() {
        let of = |sql| pattern(sql, &[], Dialect::Postgres);
        assert_eq!(
            of("UPDATE job SET state = 'done' WHERE id IN (1, 2) AND at < '2026-01-01'"),
            of("UPDATE job SET state = 'done' WHERE id IN (3) AND at < '2026-01-02'")
        );
        assert_ne!(
            of("UPDATE job SET state = 'done'"),
            of("UPDATE job SET state = 'failed'")
        );
    }

    #[test]
    fn an_execute_stands_for_the_statement_that_its_session_has_prepared() {
        for (dialect, prepare) in [
            (
                Dialect::Postgres,
                "PREPARE take (int) AS SELECT id FROM job",
            ),
            (Dialect::MySql, "PREPARE take FROM 'SELECT id FROM job'"),
        ] {
            let mut session = PreparedStatements::default();
            assert_eq!(session.follow("EXECUTE take", dialect, true), None);
            assert_eq!(session.follow(prepare, dialect, false), None);
            assert_eq!(
                session.follow("PREPARE take AS SELECT 1", dialect, true),
                None
            );
            let expected = Resolved {
                sql: "BEGIN; SELECT id FROM job".to_owned(),
                definitions: vec![prepare.to_owned()],
            };
            assert_eq!(
                session.follow("BEGIN; EXECUTE take", dialect, false),
                Some(expected)
            );
        }
    }

    #[test]
    fn the_source_of_a_wrapper_is_its_caller() {
        let stack = |lines: [u32; 3]| {
            lines.map(|line| StackFrame {
                path: "worker.py".to_owned(),
                line,
                function: None,
                excerpt: Vec::new(),
                orm: None,
                library: None,
                mention: Mention::Statement,
            })
        };
        let stacks = [stack([5, 20, 90]), stack([5, 30, 90]), stack([40, 50, 90])];
        let mut senders = Senders::default();
        for (stack, shape) in stacks.iter().zip(["claim", "finish", "reap"]) {
            senders.add(stack, shape);
        }
        let lines = stacks
            .iter()
            .map(|stack| senders.source(stack).unwrap().line);
        assert_eq!(Vec::from_iter(lines), [20, 30, 40]);
    }
}
