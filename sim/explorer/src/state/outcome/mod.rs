//! Tracks the outcome of the current run: its rows, and the events and answers of its processes.
//!
//! An *answer* is the result of a process as its caller sees it, such as an exit status or an HTTP
//! response. This module only records outcomes. `property::race` compares them with those of the
//! *serial runs*, in which the processes run one after another.

mod accesses;
pub(crate) mod serial_results;
pub(crate) mod tally;

use std::sync::Arc;

use rowlock_engine::database::{Progress, Request, Response};
use rowlock_model::Guarantee;
use rowlock_oracle::{Access, Answer, Participant, Run, Table};
use rustc_hash::FxHashMap;

use self::serial_results::SerialResults;
use self::tally::Tally;
use super::global::{GlobalState, PathAbort, Phase};
use crate::program::ProcessSpec;

/// The data that the `no race` check needs to determine the outcome of a run, and to compare it
/// with the runs in which the processes run one after another. Backtracking does not restore it.
#[derive(Default)]
pub(crate) struct OutcomeTracker {
    pub(crate) specs: Vec<ProcessSpec>,
    /// The rows and the time at which every run starts.
    pub(crate) initial: Arc<[Table]>,
    pub(crate) start_micros: i64,
    pub(crate) serial_results: SerialResults,
    tallies: FxHashMap<u64, Tally>,
    /// A cache for `tally_response`. It maps a hash of a process's `Tally`, a statement and its
    /// response to the hash of the tally that results from recording that statement.
    pub(crate) successors: FxHashMap<u128, u64>,
    /// The server's count of writes before the current step.
    writes_before_step: u64,
    /// The cached column names of each table, keyed by the query that reads the table.
    columns: FxHashMap<String, Arc<[Arc<str>]>>,
    /// The statements and commits of the current run, if they are needed to detect a lost update
    /// (see `accesses`). `access_steps` has the length of the path at each entry, so that the
    /// entries of undone steps can be dropped.
    pub(crate) accesses: Vec<Access>,
    access_steps: Vec<usize>,
}

impl OutcomeTracker {
    pub(crate) fn new(specs: &[ProcessSpec], ignore: Vec<String>) -> Box<OutcomeTracker> {
        Box::new(OutcomeTracker {
            specs: specs.to_vec(),
            serial_results: SerialResults {
                ignore,
                ..SerialResults::default()
            },
            ..OutcomeTracker::default()
        })
    }
}

impl GlobalState {
    /// Returns the data of the `no race` check. Panics if that check is not enabled.
    pub(crate) fn race(&mut self) -> &mut OutcomeTracker {
        self.race.as_mut().expect("outcomes are compared")
    }

    /// Returns the names of the result columns of the query `sql`. `count` is the number of columns
    /// in its rows, or 0 if it has returned no rows. The names are cached, except in a run in which
    /// a process has changed the schema (`has_changed_schema`).
    fn column_names(
        &mut self,
        sql: &str,
        count: usize,
        has_changed_schema: bool,
    ) -> Arc<[Arc<str>]> {
        let fits = |names: &Arc<[Arc<str>]>| count == 0 || names.len() == count;
        let known = self.race().columns.get(sql).cloned().filter(fits);
        if !has_changed_schema && let Some(names) = known {
            return names;
        }
        let mark = self.db.mark();
        let session = self.db.connect(None);
        let query = format!("{sql} LIMIT 0");
        let request = Request::Exec(self.db.prepare(&query), [].into());
        let current = match self.db.submit(session, &request) {
            Progress::Done(Response::Exec(Ok(result))) => {
                Some(result.columns.iter().map(|c| Arc::clone(&c.name)).collect())
            }
            // A schema change that has not been committed blocks the query.
            _ => None,
        };
        self.db.undo_to(mark);
        let numbered = || (1..=count).map(|n| format!("column{n}").into()).collect();
        let names = current.filter(fits).or(known).unwrap_or_else(numbered);
        if !has_changed_schema {
            self.race()
                .columns
                .insert(sql.to_owned(), Arc::clone(&names));
        }
        names
    }

    /// Returns the committed rows of the tables whose names are wanted.
    pub(crate) fn read_tables(
        &mut self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<Table>, PathAbort> {
        let mut processes = 0..self.state.processes.len();
        let has_changed_schema = processes.any(|at| self.has_changed_schema(at));
        let mut tables = Vec::new();
        for name in self.db.tables() {
            let plain = name.trim_start_matches("ONLY ").replace(['"', '`'], "");
            if !is_wanted(&plain) {
                continue;
            }
            let sql = format!("SELECT {} FROM {name}", self.db.select_list(&name));
            let query = self.db.prepare(&sql);
            let rows = self.db.query(query, &[]);
            let rows =
                rows.map_err(|error| PathAbort::from_query_error(Guarantee::NoRace.name(), error))?;
            let count = rows.first().map_or(0, |row| row.len());
            tables.push(Table {
                name: plain.into(),
                columns: self.column_names(&sql, count, has_changed_schema),
                rows,
            });
        }
        Ok(tables)
    }

    /// Returns the outcome of the run so far: the committed rows, the emitted events, and each
    /// process's writes and answers (such as its exit status or its HTTP responses).
    pub(crate) fn current_run(&mut self) -> Result<Run, PathAbort> {
        let mut events = Vec::new();
        let mut processes = Vec::new();
        for process in 0..self.state.processes.len() {
            let mut tally = self.tally(process);
            if tally.answers.is_empty() && self.state.processes[process].phase == Phase::Done {
                let mut answer = if self.is_script(process) {
                    tally.script_failure.unwrap_or_else(Answer::of_script)
                } else {
                    Answer::success()
                };
                answer.is_excused = tally.is_interrupted;
                tally.answers.push(answer);
            }
            events.append(&mut tally.events);
            let trie = self.config.actors[process].trie;
            processes.push(Participant {
                group: self.race().specs[trie].name.as_str().into(),
                answers: tally.answers,
                writes: tally.writes,
                summary: tally.summary,
            });
        }
        Ok(Run {
            tables: self.read_tables(|_| true)?,
            initial: Arc::clone(&self.race().initial),
            events,
            processes,
            start_micros: self.race().start_micros,
            end_micros: self.db.now_micros(),
        })
    }
}
