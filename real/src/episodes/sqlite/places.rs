//! Gives each stop of a program a text, from which the runner derives its place in the program's code.
//!
//! The text is the SQL of the stopped thread if the program logs its statements. Many transactions end with the same
//! `COMMIT`, so the text of a commit also has the writes of its transaction. Without a log, a stop is named after what
//! the program has done before it, which tells a claim from an acknowledgment, but not always from a heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::{Dialect, sql_text};
use rowlock_program::SqliteStatement;
use rowlock_program::sqlite::{Stop, StopPlace};

use crate::proxy::sqlite::FileStep;

/// The texts of the stops of one running program, and what is needed to name its next stops.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// The text of each stopped thread, by its number. It does not change during the stop.
    texts: BTreeMap<usize, Arc<str>>,
    /// The statements in progress.
    running: Vec<SqliteStatement>,
    /// The distinct writes that have ended since their threads last began a transaction.
    writes: Vec<SqliteStatement>,
    /// The number of commits since the program last woke up or reported an event.
    commits: usize,
    /// Whether the program has reported an event since its last commit.
    follows_event: bool,
}

fn is_write(statement: &SqliteStatement) -> bool {
    let mut statements = sql_text::Statement::batch(&statement.sql, Dialect::Sqlite);
    statements.any(|it| it.verb().is_write())
}

impl Places {
    pub(super) fn text_of(&self, thread: usize) -> Option<&Arc<str>> {
        self.texts.get(&thread)
    }

    /// Returns whether the program has committed or reported something, and so is not merely polling.
    pub(super) fn is_working(&self) -> bool {
        self.commits > 0 || self.follows_event
    }

    pub(super) fn note_wakeup(&mut self) {
        self.commits = 0;
    }

    pub(super) fn note_resumed(&mut self, thread: usize) {
        self.texts.remove(&thread);
    }

    pub(super) fn note_step(&mut self, step: &FileStep) {
        if step.accesses.has_written {
            self.commits += 1;
            self.follows_event = false;
        }
        self.running.clear();
        for statement in &step.statements {
            let is_same = |it: &SqliteStatement| {
                it.sql == statement.sql && it.thread_id == statement.thread_id
            };
            if statement.end.is_none() {
                self.running.push(statement.clone());
            } else if is_write(statement) && !self.writes.iter().any(is_same) {
                self.writes.push(statement.clone());
            }
        }
    }

    /// Names those of the program's `stops` that are new, and returns the position of the connection and the text of
    /// each. `has_event` says that the program has just reported an event.
    pub(super) fn name_stops(&mut self, stops: &[Stop], has_event: bool) -> Vec<(usize, Arc<str>)> {
        if has_event {
            self.follows_event = true;
            self.commits = 0;
        }
        let mut new = Vec::new();
        for stop in stops {
            if !self.texts.contains_key(&stop.thread) {
                let text = self.name(stop);
                self.texts.insert(stop.thread, Arc::clone(&text));
                new.extend(stop.connection.map(|position| (position, text)));
            }
        }
        new
    }

    fn name(&mut self, stop: &Stop) -> Arc<str> {
        let is_of_thread =
            |it: &SqliteStatement| it.thread_id.is_none_or(|id| id == stop.thread_id);
        if stop.place == StopPlace::Begin {
            self.writes.retain(|it| !is_of_thread(it));
        }
        if self.running.iter().any(is_of_thread) {
            let statements = self
                .writes
                .iter()
                .chain(&self.running)
                .filter(|it| is_of_thread(it));
            return Vec::from_iter(statements.map(|it| &*it.sql))
                .join(";\n")
                .into();
        }
        let action = match stop.place {
            StopPlace::Begin => "transaction",
            StopPlace::Write => "write",
            StopPlace::Return | StopPlace::Retry | StopPlace::Other => "lock",
        };
        let context = match self.commits {
            _ if self.follows_event => "after an event",
            0 => "after a wait",
            1 => "after one write",
            _ => "after several writes",
        };
        format!("{action} {context}").into()
    }
}

#[cfg(test)]
mod tests {
    use rowlock_program::sqlite::Accesses;

    use super::*;

    /// Lets the thread with the ID 7 log `statements`, of which the last is still running, and stop at `place`. Another
    /// thread has a statement in progress too.
    fn text(places: &mut Places, place: StopPlace, statements: &[&str], has_event: bool) -> String {
        let logged = |thread_id, sql: &str, is_running: bool| SqliteStatement {
            id: 0,
            sql: sql.into(),
            args: Vec::new(),
            stack: Vec::new(),
            thread_id: Some(thread_id),
            end: (!is_running).then_some(Ok(None)),
        };
        let mut step = FileStep::default();
        step.statements.push(logged(8, "SELECT 8", true));
        for (sql, number) in statements.iter().zip(1..) {
            step.statements
                .push(logged(7, sql, number == statements.len()));
        }
        let stop = Stop {
            connection: Some(0),
            thread: 1,
            thread_id: 7,
            place,
            blockers: Vec::new(),
            postponement: None,
        };
        places.note_resumed(1);
        places.note_step(&step);
        places.name_stops(&[stop], has_event)[0].1.to_string()
    }

    #[test]
    fn a_commit_is_named_after_the_writes_of_its_own_transaction() {
        let places = &mut Places::default();
        for write in ["UPDATE job SET taken = 1", "DELETE FROM job"] {
            assert_eq!(
                text(places, StopPlace::Begin, &["BEGIN IMMEDIATE"], false),
                "BEGIN IMMEDIATE"
            );
            let statements = ["BEGIN IMMEDIATE", "SELECT 1", write, write, "COMMIT"];
            assert_eq!(
                text(places, StopPlace::Write, &statements, false),
                format!("{write};\nCOMMIT")
            );
        }
    }

    #[test]
    fn a_claim_and_an_acknowledgment_differ_without_a_log() {
        let places = &mut Places::default();
        assert_eq!(
            text(places, StopPlace::Write, &[], false),
            "write after a wait"
        );
        places.note_step(&FileStep {
            accesses: Accesses {
                has_written: true,
                ..Accesses::default()
            },
            ..FileStep::default()
        });
        assert_eq!(
            text(places, StopPlace::Write, &[], false),
            "write after one write"
        );
        assert_eq!(
            text(places, StopPlace::Begin, &[], true),
            "transaction after an event"
        );
        assert_eq!(
            text(places, StopPlace::Write, &[], false),
            "write after an event"
        );
    }
}
