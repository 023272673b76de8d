//! Tells the statements of a run apart, and finds the source line that is responsible for each.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::call_stack::StackFrame;
use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::{self, tokens};
use rowlock_model::story::Source;
use rowlock_model::{Dialect, Value};
use rustc_hash::{FxHashMap, FxHashSet};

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

/// Returns the numbers among `words` that are too small to be times, such as keys and versions.
fn small_numbers(words: impl Iterator<Item = impl AsRef<str>>) -> impl Iterator<Item = i32> {
    let numbers = words.filter_map(|word| word.as_ref().parse().ok());
    numbers.filter(|number| *number < 1_000_000_000)
}

/// The [`pattern`] and the [`small_numbers`] of a statement.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Form {
    pub(super) pattern: String,
    pub(super) numbers: Vec<i32>,
}

/// The text of a statement, with the words and the numbers among its arguments that are a part of its [`Form`].
type FormKey<'a> = (&'a str, Vec<&'a str>, Vec<i32>);

/// Finds the forms of the statements in a run. Those are mostly the same few polls, whose text is read only once.
#[derive(Default)]
pub(super) struct Forms<'a>(FxHashMap<FormKey<'a>, Rc<Form>>);

impl<'a> Forms<'a> {
    pub(super) fn of(&mut self, statement: &'a Statement, dialect: Dialect) -> Rc<Form> {
        let Statement { sql, args, .. } = statement;
        let words = args.iter().filter_map(Value::as_str);
        let words = words.filter(|it| !has_digit(it)).collect();
        let numbers = small_numbers(args.iter().map(Value::to_string)).collect();
        let entry = self.0.entry((sql, words, numbers));
        Rc::clone(entry.or_insert_with_key(|(_, _, of_args)| {
            let words = tokens(sql, dialect).map(|word| word.trim_matches('\''));
            Rc::new(Form {
                pattern: pattern(sql, args, dialect),
                numbers: small_numbers(words).chain(of_args.clone()).collect(),
            })
        }))
    }
}

/// The statements that one session has prepared with `PREPARE`, by their names.
#[derive(Default)]
pub(super) struct PreparedStatements {
    definitions: BTreeMap<String, Definition>,
    /// The texts that are known to have neither a `PREPARE` nor an `EXECUTE`.
    plain: FxHashSet<Arc<str>>,
}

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
        sql: &Arc<str>,
        dialect: Dialect,
        has_failed: bool,
    ) -> Option<Resolved> {
        if self.plain.contains(sql) {
            return None;
        }
        let mut is_plain = true;
        let mut texts = Vec::new();
        let mut prepared = Vec::new();
        let mut executed = BTreeMap::new();
        for part in sql_text::Statement::batch(sql, dialect) {
            let end = part.tokens().len();
            let mut text = part.text(0..end).to_owned();
            let name = part.tokens().get(1).and_then(|token| token.name());
            is_plain &= !matches!(part.keyword(0), Some("prepare" | "execute"));
            match (part.keyword(0), name) {
                (Some("prepare"), Some(name)) if !has_failed => {
                    // MySQL has `PREPARE name FROM 'text'` in place of `PREPARE name AS text`.
                    let body = part
                        .find(2, &["as"])
                        .map(|at| part.text(at + 1..end).to_owned());
                    self.definitions.remove(name);
                    if let Some(body) = body.or_else(|| part.string(3)) {
                        let sql = text.clone();
                        self.definitions
                            .insert(name.to_owned(), Definition { sql, body });
                    }
                    prepared.push(name.to_owned());
                }
                (Some("execute"), Some(name)) => {
                    if let Some(definition) = self.definitions.get(name) {
                        text.clone_from(&definition.body);
                        executed.insert(name.to_owned(), definition.sql.clone());
                    }
                }
                _ => {}
            }
            texts.push(text);
        }
        self.plain.extend(is_plain.then(|| Arc::clone(sql)));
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
    fn polls_that_differ_only_in_their_times_share_a_form() {
        let poll = |state: &str, limit, micros| {
            let args = vec![
                Value::text(state),
                Value::Int(limit),
                Value::TimestampTz(micros),
            ];
            Statement::new("SELECT 7, ?, ?, ?", args)
        };
        let polls = [
            poll("ready", 1, 0),
            poll("ready", 1, 1_000),
            poll("failed", 1, 0),
            poll("ready", 2, 0),
        ];
        let mut forms = Forms::default();
        let [first, later, failed, larger] =
            polls.each_ref().map(|it| forms.of(it, Dialect::Postgres));
        assert!(Rc::ptr_eq(&first, &later));
        assert_ne!(first.pattern, failed.pattern);
        assert_eq!(first.pattern, larger.pattern);
        assert_eq!(
            (&first.numbers[..], &larger.numbers[..]),
            (&[7, 1][..], &[7, 2][..])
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
            assert_eq!(session.follow(&"EXECUTE take".into(), dialect, true), None);
            assert_eq!(session.follow(&prepare.into(), dialect, false), None);
            assert_eq!(
                session.follow(&"PREPARE take AS SELECT 1".into(), dialect, true),
                None
            );
            let expected = Resolved {
                sql: "BEGIN; SELECT id FROM job".to_owned(),
                definitions: vec![prepare.to_owned()],
            };
            assert_eq!(
                session.follow(&"BEGIN; EXECUTE take".into(), dialect, false),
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
