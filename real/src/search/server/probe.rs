//! Runs the requests of a test one after another, and records the effects of each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Row;
use rowlock_model::schedule::{Statement, StatementKind};
use rowlock_model::sql_text::{self, Verb};
use rowlock_oracle::{Answer, Table};
use rowlock_scenarios::Case;

use super::ServerRunner;
use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::search::run::{Processes, Turn};

/// The record of a run in which requests are sent one after another, with the effects of each. A
/// scan uses it to look for further races, such as one at a limit of the application.
#[derive(Clone, Debug, Default)]
pub struct Probe {
    /// The tables before the first request, sorted by name.
    pub initial: Arc<[Table]>,
    /// The result of each request, in the order in which they were sent.
    pub turns: Vec<ProbedTurn>,
}

/// The result of one request of a [`Probe`].
#[derive(Clone, Debug, Default)]
pub struct ProbedTurn {
    /// The application's response to the request, if there was one.
    pub answer: Option<Answer>,
    /// The SQL statements that the application has sent while it handled the request.
    pub statements: Vec<Statement>,
    /// Whether the database has answered any of `statements` with an error.
    pub has_sql_error: bool,
    /// The command and the table (in lowercase) of each committed write that has affected a row, in
    /// the order in which they were made.
    pub writes: Vec<(Verb, String)>,
    /// The contents of the tables after the request, in the same order as in [`Probe::initial`].
    pub tables: Vec<Table>,
    /// The last value of each PostgreSQL sequence after the request, by the qualified name of the
    /// sequence.
    pub sequences: BTreeMap<String, i64>,
}

impl ProbedTurn {
    /// Returns the status of its response, if it got one.
    pub fn status(&self) -> Option<u16> {
        self.answer.as_ref()?.http_status
    }
}

/// The structure of a table, as far as it is needed to generate SQL that changes its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Its name in SQL, with quotes.
    pub item: String,
    /// The columns of its primary key, if it has one.
    pub key: BTreeSet<String>,
    /// The columns whose values the server computes from the others.
    pub computed: BTreeSet<String>,
    /// The columns of foreign keys, each with the name of the table that it refers to, without a
    /// schema.
    pub references: BTreeMap<String, String>,
}

/// The layout of each table, by the name that it has in a [`Probe`].
pub type Layouts = BTreeMap<String, Layout>;

pub(crate) fn layouts(columns: &[Row]) -> Layouts {
    let mut layouts = Layouts::new();
    for row in columns {
        let layout = layouts.entry(row[0].to_string()).or_default();
        let column = row[2].to_string();
        layout.item = row[1].to_string();
        if row[3].as_int() == Some(1) {
            layout.key.insert(column.clone());
        }
        if row[4].as_int() == Some(1) {
            layout.computed.insert(column.clone());
        }
        if let Some(parent) = row[5].as_str() {
            layout.references.insert(column, parent.to_owned());
        }
    }
    layouts
}

impl Execution<'_> {
    /// Sends the request of a process, and waits until its work is done.
    fn probe_turn(&mut self, case: &Case, process: usize) -> Result<ProbedTurn, Halt> {
        let first_event = self.events.len();
        let first_commit = self.commits().map_or(0, |log| log.committed.len());
        let request = case.processes[process].http_requests().first();
        let request = request.map(|request| Arc::clone(&request.title));
        if !self.take_turn(&Turn { process, request })? {
            let label = &case.processes[process].label;
            return Err(Halt::Limit(format!(
                "{label} did not finish when the requests were sent one after another"
            )));
        }
        let events = self.events[first_event..].iter();
        let statements = events.filter_map(|event| event.statement.clone());
        let statements = statements.filter(|statement| statement.kind == StatementKind::Sql);
        Ok(ProbedTurn {
            answer: self.members[process].server.answers.first().cloned(),
            statements: statements.collect(),
            has_sql_error: !self.members[process].errors.is_empty(),
            writes: self.writes_since(first_commit),
            tables: self.tables()?,
            sequences: self.sequences()?,
        })
    }

    /// Returns the command and the table of each write that has affected a row, in the committed
    /// transactions from the index `first_commit` on.
    fn writes_since(&self, first_commit: usize) -> Vec<(Verb, String)> {
        let committed = self.commits().map_or(&[][..], |log| &log.committed);
        let transactions = committed[first_commit..].iter().filter(|t| t.has_written);
        let mut writes = Vec::new();
        for logged in transactions.flat_map(|transaction| &transaction.statements) {
            let mut replies = logged.result.replies.iter();
            if replies.any(|reply| reply.affected > 0) {
                let batch =
                    sql_text::Statement::batch(&logged.statement.sql, self.database.dbms.dialect());
                let named = batch.flat_map(|statement| statement.writes());
                writes.extend(named.map(|write| (write.verb, write.table.name)));
            }
        }
        writes
    }

    fn sequences(&mut self) -> Result<BTreeMap<String, i64>, Halt> {
        let Some(sql) = self.database.dbms.info().sequences else {
            return Ok(BTreeMap::new());
        };
        let rows = self.query(sql)?.rows;
        let entry = |row: &Row| Some((row[0].to_string(), row[1].as_int()?));
        Ok(rows.iter().filter_map(entry).collect())
    }
}

impl ServerRunner<'_> {
    /// Sends the HTTP requests of the processes in `order` one after another, and returns the
    /// effects of each. If `order` is empty, this only loads the initial rows. Unlike other serial
    /// runs, it does not check for state in the memory of the application servers. The initial rows
    /// may differ from those of any test, so a request may rightly behave differently than it did
    /// there.
    pub(crate) fn probe(&mut self, order: &[usize]) -> Result<Probe, Halt> {
        let case = self.case;
        if order.is_empty() {
            self.database.rows.clone_from(&self.rows.script);
            self.database.restore(case, self.interrupt)?;
            return Ok(Probe::default());
        }
        let policy = self.serial_policy();
        self.execute(policy, Processes::Unrecorded, self.interrupt, |run, _| {
            run.mark_servers_as_used();
            run.log_commits();
            let initial = run.initial_tables()?;
            run.start_serial_run(case)?;
            let turns = order.iter().map(|process| run.probe_turn(case, *process));
            Ok(Probe {
                initial,
                turns: turns.collect::<Result<_, _>>()?,
            })
        })
    }
}
