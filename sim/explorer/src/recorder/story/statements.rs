//! Tells the statements of a run apart, and finds the source line that is responsible for each.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::call_stack::StackFrame;
use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::tokens;
use rowlock_model::story::Source;
use rowlock_model::{Dialect, Value};

fn has_digit(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_digit())
}

/// Returns what the executions of one statement have in common. Numbers, times and generated names are left
/// out, but a constant such as `'failed'` remains, because it distinguishes two uses of the same SQL.
pub(super) fn pattern(statement: &Statement, dialect: Dialect) -> String {
    let is_comment = |token: &str| token.starts_with("/*") || token.starts_with("--");
    let words =
        tokens(&statement.sql, dialect).filter(|it| !it.trim().is_empty() && !is_comment(it));
    let args = statement.args.iter().filter_map(Value::as_str);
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

/// Returns whether a statement may name a row by this value of its key: it has the value as an argument, or as a
/// constant in a comparison or a list. A statement with a `LIMIT` chooses its rows itself, so it names none.
pub(super) fn mentions(statement: &Statement, value: &Value, dialect: Dialect) -> bool {
    let wanted = value.to_string();
    let has_item = |text: &str| {
        text.split(['\'', '"', '{', '}', ','])
            .any(|it| it == wanted)
    };
    let words = Vec::from_iter(tokens(&statement.sql, dialect).filter(|it| !it.trim().is_empty()));
    let is_constant = |pair: &[&str]| ["=", "(", "[", ","].contains(&pair[0]) && has_item(pair[1]);
    let has_argument = statement.args.iter().any(|arg| has_item(&arg.to_string()));
    (has_argument || words.windows(2).any(is_constant))
        && !words.iter().any(|word| word.eq_ignore_ascii_case("limit"))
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

    fn statement(sql: &str) -> Statement {
        Statement::new(sql, Vec::new())
    }

    #[test]
    fn a_pattern_keeps_the_constants_that_name_a_state() {
        let of = |sql| pattern(&statement(sql), Dialect::Postgres);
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
    fn an_increment_and_a_placeholder_do_not_mention_a_key() {
        let has_key = |sql| mentions(&statement(sql), &Value::Int(1), Dialect::Postgres);
        assert!(has_key("DELETE FROM job WHERE id = ANY('{1,2}')"));
        assert!(!has_key("UPDATE job SET runs = runs + 1 WHERE id = $1"));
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
