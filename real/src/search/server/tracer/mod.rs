//! Observes what the statements of a counterexample read, write and lock, so that it can be
//! explained.
//!
//! A server does not report any of this, so it is found by experiment. The counterexample runs once
//! more, and the proxy opens a session that keeps a snapshot after each commit. Comparing the
//! snapshots shows the changed rows. A query depends on a commit if it has different results in the
//! snapshots before and after that commit (see `rows`). After the database is reset, each writing
//! statement runs alone, which shows what it assigns and what it locks (see `locks`). PostgreSQL
//! also lists its table locks (see `table_locks`). Anything that these experiments cannot determine
//! is omitted from the explanation.

mod levels;
mod locks;
mod rows;
mod table_locks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::inspection::{LockEntry, ServerState, TableState, Trace};
use rowlock_model::observed::{Observed, ObservedInput, RowChange};
use rowlock_model::schedule::{Event, ProtocolStep, SessionId, Statement, StatementKind};
use rowlock_model::sql_text::fold;
use rowlock_model::{
    BatchResult, Dialect, ErrorClass, Guarantee, Isolation, Property, Row, Value, sql_text,
};
use rowlock_program::ConnectionId;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use self::levels::SessionLevel;
use super::accesses::Analysis;
use crate::client::DbSession;
use crate::halt::{Interrupt, check_interrupt};
use crate::proxy::connection::{Connection, Running};
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::{Incoming, Request};
use crate::proxy::rewriting::replace_sql;
use crate::search::run::{DataFlow, Reach};

/// The number of commits above which the rows of a run are not observed.
const MAX_SNAPSHOTS: usize = 48;

/// The size of the largest table whose rows are observed.
const MAX_ROWS: usize = 10_000;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A statement that a process has sent in the traced run, with its result and what is known about
/// the rows that it reads, changes and locks.
#[derive(Debug)]
struct Sent {
    connection: usize,
    /// `start` is the index of the step that sent the statement. `end` is the index of the step in
    /// which the statement completed, if it has.
    start: usize,
    end: Option<usize>,
    statement: Statement,
    /// The protocol messages that run the statement in another session. See
    /// [`Request::standalone`].
    standalone: Vec<u8>,
    reach: Reach,
    /// The isolation level at which the statement runs, if it is known.
    level: Option<Isolation>,
    result: BatchResult,
    has_matched: bool,
    /// The index, in [`Tracer::snapshots`], of the latest committed state that the statement can
    /// have seen.
    snapshot: usize,
    ending: Option<Ending>,
    /// The rows that the statement returns in each of the tracer's snapshots, if it is a query that
    /// can be repeated.
    results: Option<Vec<Vec<Row>>>,
    /// The rows that the statement changes if it runs alone on the initial state of the database.
    alone: Vec<RowChange>,
    locks: Vec<locks::RowLock>,
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ending {
    step: usize,
    is_commit: bool,
    /// The index, in [`Tracer::snapshots`], of the first snapshot that includes the writes of the
    /// transaction. It is `None` if the transaction has committed no write.
    snapshot: Option<usize>,
}

/// A table that the run may have written.
#[derive(Debug)]
struct Watched {
    description: TableState,
    folded: Arc<str>,
    /// The name of the table as it is written in a `FROM` clause.
    item: String,
    /// Its rows in each snapshot.
    states: Vec<Vec<Row>>,
}

/// Collects the statements, snapshots and locks of one run, from which the cause of the run's
/// violation is derived.
#[derive(Debug)]
pub(super) struct Tracer {
    analysis: Arc<Analysis>,
    dialect: Dialect,
    sent: Vec<Sent>,
    /// The isolation level of each session, by the index of its connection.
    levels: BTreeMap<usize, SessionLevel>,
    /// Sessions that each keep a snapshot of the database open: one of the initial state, and one
    /// after each commit that has written. The list is emptied if a snapshot cannot be taken, if
    /// there are too many, or if a statement of the run would wait for them.
    snapshots: Vec<DbSession>,
    /// The number of entries in the run's log of committed transactions that the tracer has already
    /// processed.
    seen: usize,
    /// The text of each line that a program has reported to Rowlock, with the index of that
    /// program's last step before it.
    reports: Vec<(Arc<str>, usize)>,
    /// Each occurrence of an event that a property counts. It has the index of the property, the
    /// value by which the property groups its events (`per`, such as a job ID), and the index of
    /// the last step of the process before the event.
    events: Vec<(usize, Option<Value>, usize)>,
    sessions: Vec<(SessionId, String)>,
    tables: Vec<Watched>,
    property_input: ObservedInput,
    /// The label of the process whose failure is the violation, if any. See [`Observed::failed`].
    failed: Option<String>,
    /// The last step in which a timeout ended a cycle of waits.
    timed_out: Option<usize>,
    /// The table locks before each step that sends a request, and after the last step.
    table_locks: BTreeMap<usize, ServerState>,
    /// The table lock that the statement which completed the last deadlock cycle was waiting for,
    /// if that is known.
    closing_request: Option<LockEntry>,
    /// Whether every process has ended.
    is_finished: bool,
}

fn open_snapshot(database: &Database) -> Option<DbSession> {
    let mut session = database.connect_observer().ok()?;
    for sql in database.dbms.info().begin_snapshot {
        session.query(sql, &[]).ok()?;
    }
    Some(session)
}

/// Returns whether `sql` may wait until all older snapshots have ended, as PostgreSQL's `CREATE INDEX
/// CONCURRENTLY` does. See "Building Indexes Concurrently" on the manual's page for `CREATE INDEX`.
fn waits_for_snapshots(sql: &str, dialect: Dialect) -> bool {
    let mut statements = sql_text::Statement::batch(sql, dialect);
    dialect == Dialect::Postgres && statements.any(|s| s.has_phrase(&["concurrently"]))
}

/// Returns the rows of a query, unless there are too many.
fn query_rows(session: &mut DbSession, item: &str, clause: &str) -> Option<Vec<Row>> {
    let sql = format!("SELECT * FROM {item} LIMIT {} {clause}", MAX_ROWS + 1);
    let rows = session.query(&sql, &[]).ok()?.rows;
    (rows.len() <= MAX_ROWS).then(|| rows.to_vec())
}

impl Sent {
    /// Returns whether the SQL is a single statement that begins with one of `commands`, and whose
    /// effects are known to be limited to tables. For example, it takes no advisory lock.
    fn is_plain(&self, commands: &[&str], dialect: Dialect) -> bool {
        let sql = &*self.statement.sql;
        let first = sql_text::words(sql, dialect).next().unwrap_or_default();
        !self.reach.is_opaque
            && sql_text::statements(sql, dialect).len() == 1
            && commands.iter().any(|c| c.eq_ignore_ascii_case(first))
    }

    /// Returns whether the SQL is a single query or write whose effects are known to be [limited to
    /// tables](Self::is_plain).
    fn is_data_statement(&self, dialect: Dialect) -> bool {
        const COMMANDS: [&str; 7] = [
            "SELECT", "WITH", "INSERT", "UPDATE", "DELETE", "REPLACE", "MERGE",
        ];
        self.is_plain(&COMMANDS, dialect)
    }

    /// Returns whether this statement was sent in the first `steps` steps of the run, and its
    /// transaction is still open after them.
    fn is_open(&self, steps: usize) -> bool {
        self.start < steps && self.ending.is_none_or(|ending| ending.step >= steps)
    }

    /// Returns the text of this query before its locking clause, such as `FOR UPDATE`. Returns
    /// `None` unless it is a single `SELECT` that has such a clause and whose effects are limited
    /// to tables.
    fn without_lock(&self, dialect: Dialect) -> Option<&str> {
        let sql = &*self.statement.sql;
        let words = Vec::from_iter(sql_text::words(sql, dialect));
        let clause = words.windows(2).find(|pair| {
            let [first, second] = [0, 1].map(|at| pair[at].to_ascii_uppercase());
            matches!(
                (&*first, &*second),
                ("FOR", "UPDATE" | "SHARE" | "NO" | "KEY") | ("LOCK", "IN")
            )
        });
        let start = clause?[0]
            .as_ptr()
            .addr()
            .checked_sub(sql.as_ptr().addr())?;
        sql.get(..start)
            .filter(|_| self.is_plain(&["SELECT"], dialect))
    }

    /// Runs `sql` in `session` with the arguments of this statement. Returns the rows, or `None` if
    /// the query fails.
    fn repeat(&self, session: &mut DbSession, sql: &str) -> Option<Vec<Row>> {
        if self.standalone.is_empty() {
            return Some(session.query(sql, &self.statement.args).ok()?.rows.to_vec());
        }
        // The original messages keep the types of the arguments and the formats of the results.
        let mut decoder = Connection::new(0, ConnectionId(0));
        decoder.frontend.has_started = true;
        decoder.frontend.buffer = replace_sql(&self.standalone, |_| Some(sql.to_owned()));
        let Incoming::Request(request) = decoder.frontend.next()? else {
            return None;
        };
        let messages = session.request(&request.bytes).ok()?;
        decoder.start(request);
        messages.iter().for_each(|message| decoder.accept(message));
        let result = decoder.running?.result;
        let reply = result.replies.last().filter(|_| result.error.is_none())?;
        Some(reply.rows.to_vec())
    }
}

impl Execution<'_> {
    /// Starts to observe a run that has no processes yet.
    pub(super) fn start_tracing(&mut self, analysis: Arc<Analysis>, dialect: Dialect) {
        self.log_commits();
        self.listeners.attach(Tracer {
            analysis,
            dialect,
            sent: Vec::new(),
            levels: BTreeMap::new(),
            snapshots: Vec::from_iter(open_snapshot(self.database)),
            seen: 0,
            reports: Vec::new(),
            events: Vec::new(),
            sessions: Vec::new(),
            tables: Vec::new(),
            property_input: ObservedInput::Other,
            failed: None,
            timed_out: None,
            table_locks: BTreeMap::new(),
            closing_request: None,
            is_finished: false,
        });
    }

    /// Returns the last step of a process.
    fn last_step(&self, process: usize) -> Option<usize> {
        let label = &*self.members[process].label;
        self.events
            .iter()
            .rposition(|event| event.actor.split('/').next() == Some(label))
    }

    /// Notes that a process has emitted an event of the property with this index.
    pub(super) fn trace_event(&mut self, process: usize, property: usize, per: Option<Value>) {
        if let (Some(step), Some(tracer)) =
            (self.last_step(process), self.listeners.get_mut::<Tracer>())
        {
            tracer.events.push((property, per, step));
        }
    }

    /// Ends the tracing of a run, and reads the tables and repeats the queries in the saved
    /// snapshots. `property` is the last property that the run has violated, and `failed` is the
    /// index of the process whose failure has been reported. Returns `None` if the run was not
    /// traced, or if its tables cannot be listed.
    pub(super) fn finish_tracing(
        &mut self,
        case: &Case,
        property: Option<&Property>,
        failed: Option<usize>,
    ) -> Option<Tracer> {
        let mut tracer = self.listeners.detach::<Tracer>()?;
        tracer.is_finished = self.is_finished();
        let steps = self.events.len();
        tracer.read_table_locks(self, steps);
        tracer.failed = failed.map(|at| self.members[at].label.to_string());
        for (at, connection) in self.connections.iter().enumerate() {
            let label = connection.label.as_deref().map(str::to_owned);
            tracer
                .sessions
                .extend(label.map(|label| (SessionId(at as u8), label)));
        }
        for (name, item) in self.list_tables().ok()? {
            tracer.watch(name, item);
        }
        let mut stated = case.properties.iter();
        if let Some(at) = property.and_then(|p| stated.position(|s| p.is_stated_as(&s.name))) {
            tracer.property_input = tracer.input_of(&case.properties[at].test, at);
        } else if property == Some(&Property::Stuck) {
            tracer.property_input = ObservedInput::Waits;
        } else if property == Some(&Guarantee::NoDeadlock.into()) {
            tracer.property_input =
                ObservedInput::Steps(Vec::from_iter(locks::victim(&self.events)));
        }
        tracer.repeat_queries(self.interrupt);
        for mut snapshot in std::mem::take(&mut tracer.snapshots) {
            snapshot.close(CLOSE_TIMEOUT);
        }
        Some(tracer)
    }
}

impl Listener for Tracer {
    fn on_request(&mut self, run: &mut Execution<'_>, at: usize, request: &Request) {
        if let Some(step) = request.event {
            self.read_table_locks(run, step);
        }
        let (Some(statement), Some(start)) = (&request.statement, request.event) else {
            return;
        };
        if waits_for_snapshots(&statement.sql, self.dialect) {
            self.snapshots.clear();
        }
        let level = self.read_level(run, at, statement);
        self.sent.push(Sent {
            connection: at,
            start,
            end: None,
            statement: statement.clone(),
            standalone: request.standalone.clone(),
            reach: self.analysis.reach(&statement.sql),
            level,
            result: BatchResult::default(),
            has_matched: false,
            snapshot: 0,
            ending: None,
            results: None,
            alone: Vec::new(),
            locks: Vec::new(),
        });
    }

    /// Notes the requests that have completed together, and the transactions that they have ended.
    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        let Some(log) = run.commits() else {
            return;
        };
        let committed = &log.committed[std::mem::replace(&mut self.seen, log.committed.len())..];
        let before = self.snapshots.len().saturating_sub(1);
        if committed.iter().any(|t| t.has_written) && !self.snapshots.is_empty() {
            match open_snapshot(run.database).filter(|_| before < MAX_SNAPSHOTS) {
                Some(snapshot) => self.snapshots.push(snapshot),
                None => self.snapshots.clear(),
            }
        }
        let after = self.snapshots.len().saturating_sub(1);
        for (at, running) in completed {
            let connection = &run.connections[*at];
            let is_own = |event: &Event| Some(&event.actor) == connection.label.as_ref();
            let Some(step) = run.events.iter().rposition(is_own) else {
                continue;
            };
            let open = self.sent.iter_mut();
            let mut open =
                Vec::from_iter(open.filter(|s| s.connection == *at && s.ending.is_none()));
            if let Some(sent) = open.last_mut().filter(|sent| sent.end.is_none()) {
                sent.end = Some(step);
                sent.has_matched = running.has_matched;
                sent.result = running.result.clone();
                sent.snapshot = if running.has_waited { after } else { before };
            }
            let mut commits = committed.iter().filter(|t| t.connection == *at);
            let commit = commits.find(|transaction| !transaction.statements.is_empty());
            let class = running.result.error.as_ref().map(|error| error.class);
            let is_timeout = matches!(class, Some(ErrorClass::Contention | ErrorClass::Cancelled));
            if is_timeout && run.has_timed_cycle {
                self.timed_out = Some(step);
            }
            let is_victim = class == Some(ErrorClass::Deadlock) || self.timed_out == Some(step);
            let ending = (commit.is_some() || connection.is_idle() || is_victim).then(|| Ending {
                step,
                is_commit: commit.is_some(),
                snapshot: commit.filter(|t| t.has_written).map(|_| after),
            });
            open.into_iter().for_each(|sent| sent.ending = ending);
        }
    }

    fn on_report(&mut self, run: &Execution<'_>, process: usize, text: &Arc<str>) {
        if let Some(step) = run.last_step(process) {
            self.reports.push((Arc::clone(text), step));
        }
    }
}

impl Tracer {
    /// Returns the isolation level at which the connection `at` is about to run `statement`.
    fn read_level(
        &mut self,
        run: &mut Execution<'_>,
        at: usize,
        statement: &Statement,
    ) -> Option<Isolation> {
        if statement.is(ProtocolStep::Reset) {
            self.levels.remove(&at);
            return None;
        }
        let connection = &mut run.connections[at];
        // Between the parts of a pipeline, the status of the transaction is out of date, and a query
        // of the proxy would end an implicit transaction.
        let is_in_pipeline = connection.withholds_output();
        let is_idle = connection.is_idle() && !is_in_pipeline;
        let can_ask = connection.is_ready() && !is_in_pipeline;
        let ask = || can_ask.then(|| run.database.dbms.isolation(connection))?;
        let session = self.levels.entry(at).or_default();
        session.of_request(&statement.sql, self.dialect, is_idle, ask)
    }

    /// Reads the current table locks and snapshots, and stores them as the state after the first `steps` steps of
    /// the run. Does nothing except on PostgreSQL.
    fn read_table_locks(&mut self, run: &mut Execution<'_>, steps: usize) {
        if self.dialect == Dialect::Postgres {
            let pids = Vec::from_iter(run.connections.iter().map(Connection::pid));
            let mut state = table_locks::read(&mut run.observer, &pids);
            if let Some(state) = &mut state {
                state.with_snapshot = table_locks::with_snapshot(&mut run.observer, &pids);
            }
            self.table_locks.extend(state.map(|state| (steps, state)));
        }
    }

    /// Reads a table in every snapshot, if the run may have written it.
    fn watch(&mut self, name: String, item: String) -> Option<()> {
        let folded: Arc<str> = fold(name.rsplit('.').next()?).into();
        self.sent
            .iter()
            .find(|sent| sent.reach.written.contains(&folded))?;
        let (key_query, table) = match self.dialect {
            Dialect::Postgres => (
                "SELECT attname::text FROM pg_index JOIN pg_attribute ON attrelid = indrelid \
                 WHERE indisprimary AND attnum = ANY (indkey) AND indrelid = $1::text::regclass",
                item.trim_start_matches("ONLY "),
            ),
            Dialect::MySql | Dialect::MariaDb => (
                "SELECT CAST(column_name AS CHAR) FROM information_schema.statistics \
                 WHERE table_schema = DATABASE() AND index_name = 'PRIMARY' AND table_name = ?",
                name.as_str(),
            ),
            Dialect::Sqlite => return None,
        };
        let initial = self.snapshots.first_mut()?;
        let key = initial.query(key_query, &[Value::text(table)]).ok()?.rows;
        let empty = initial
            .query(&format!("SELECT * FROM {item} LIMIT 0"), &[])
            .ok()?;
        let states = self.snapshots.iter_mut();
        let states = states.map(|snapshot| query_rows(snapshot, &item, ""));
        self.tables.push(Watched {
            states: states.collect::<Option<_>>()?,
            description: TableState {
                name,
                columns: empty.columns.iter().map(|c| c.name.to_string()).collect(),
                key: key.iter().map(|row| row[0].to_string()).collect(),
                ..TableState::default()
            },
            folded,
            item,
        });
        Some(())
    }

    /// Returns the tables or steps that the property with the index `at` has checked.
    fn input_of(&self, test: &Test, at: usize) -> ObservedInput {
        match test {
            Test::Sql(sql) => {
                let read = self.analysis.reach(&sql.text).read;
                let tables = self.tables.iter().filter(|t| read.contains(&t.folded));
                ObservedInput::Tables(tables.map(|t| t.description.name.as_str().into()).collect())
            }
            Test::Event(_) => {
                let events = self.events.iter().filter(|event| event.0 == at);
                let per = events.clone().next_back().map(|event| &event.1);
                ObservedInput::Steps(Vec::from_iter(
                    events.filter(|e| Some(&e.1) == per).map(|event| event.2),
                ))
            }
        }
    }

    /// Returns whether a statement of another session uses one of the same tables as `sent`, and at
    /// least one of the two statements writes that table.
    fn has_conflict(&self, sent: &Sent) -> bool {
        self.sent.iter().any(|other| {
            let ours = &sent.reach;
            let theirs = &other.reach;
            other.connection != sent.connection
                && !(ours.read.is_disjoint(&theirs.written)
                    && ours.written.is_disjoint(&theirs.read))
        })
    }

    /// Repeats, in every saved snapshot, each query that shares a table with a write of another
    /// session. The results show which commits change what the query returns.
    fn repeat_queries(&mut self, interrupt: Interrupt<'_>) {
        for at in 0..self.sent.len() {
            let sent = &self.sent[at];
            let unlocked = sent.without_lock(self.dialect);
            let is_query = sent.is_plain(&["SELECT", "WITH"], self.dialect)
                && (unlocked.is_some() || sent.reach.written.is_empty());
            if !is_query || !self.has_conflict(sent) || check_interrupt(interrupt).is_err() {
                continue;
            }
            let results = self.snapshots.iter_mut().map(|snapshot| {
                let rows = sent.repeat(snapshot, unlocked.unwrap_or(&sent.statement.sql));
                if rows.is_none() && self.dialect == Dialect::Postgres {
                    snapshot.query("ROLLBACK TO intact", &[]).ok()?;
                }
                rows
            });
            self.sent[at].results = results.collect();
        }
    }

    /// Finds out which rows each statement changes and locks, by running it alone in a transaction
    /// that is then rolled back. This is done for the writing and locking statements that share a
    /// table with another session. The database must be in its initial state.
    fn run_alone(
        &mut self,
        database: &Database,
        events: &[Event],
        interrupt: Interrupt<'_>,
    ) -> Option<()> {
        let mut session = database.connect_observer().ok()?;
        let mut other = database.connect_observer().ok()?;
        let closer = self.closer(events);
        for at in 0..self.sent.len() {
            let sent = &self.sent[at];
            let writes = !sent.reach.written.is_empty() && sent.is_data_statement(self.dialect);
            if !writes || !self.has_conflict(sent) {
                continue;
            }
            check_interrupt(interrupt).ok()?;
            session.query("BEGIN", &[]).ok()?;
            let mut changes = Vec::new();
            let mut locks = Vec::new();
            if sent.repeat(&mut session, &sent.statement.sql).is_some() {
                let tables = (0..).zip(&self.tables);
                for (id, table) in tables.filter(|(_, t)| sent.reach.read.contains(&t.folded)) {
                    let before = query_rows(&mut other, &table.item, "")?;
                    let after = query_rows(&mut session, &table.item, "")?;
                    changes.extend(table.changes_alone(id, &before, &after));
                    let found = closer.and_then(|_| table.locks(&before, &mut other, self.dialect));
                    locks.extend(found.unwrap_or_default());
                }
            }
            session.query("ROLLBACK", &[]).ok()?;
            self.sent[at].alone = changes;
            self.sent[at].locks = locks;
        }
        self.closing_request =
            closer.and_then(|step| self.find_closing_request(step, &mut session, &mut other));
        session.close(CLOSE_TIMEOUT);
        other.close(CLOSE_TIMEOUT);
        Some(())
    }

    /// Runs each writing statement of the traced run alone, to see which rows it changes and locks.
    /// Returns the reads, writes and locks of that run, including those found while it was running.
    /// The database must have been reset to its initial state.
    pub(super) fn conclude(
        mut self,
        database: &Database,
        events: &[Event],
        interrupt: Interrupt<'_>,
    ) -> Option<DataFlow> {
        self.run_alone(database, events, interrupt)?;
        let is_local = |sent: &&Sent| sent.reach.read.is_empty() && !sent.reach.is_opaque;
        let mut local = BTreeSet::from_iter(self.sent.iter().filter(is_local).map(|s| s.start));
        let is_protocol = |step: &usize| {
            let statement = events[*step].statement.as_ref();
            statement.is_some_and(|s| matches!(s.kind, StatementKind::Protocol(_)))
        };
        local.extend((0..events.len()).filter(is_protocol));
        // Call a statement independent only if the run has finished. In a run that was stopped
        // early, a read may be the cause of the violation although the write that it conflicts with
        // has not been sent yet.
        let is_known = self.is_finished && !self.sent.iter().any(|sent| sent.reach.is_opaque);
        let is_independent =
            |sent: &&Sent| is_known && !sent.reach.read.is_empty() && !self.has_conflict(sent);
        let independent = self.sent.iter().filter(is_independent);
        let on_data = self.sent.iter().filter(|sent| !is_local(sent));
        let levels = on_data.filter_map(|sent| Some((sent.start, sent.level?)));
        let trace = Trace {
            levels: levels.collect(),
            states: self.lock_states(events),
            local_steps: local.into_iter().collect(),
            independent_steps: independent.map(|sent| sent.start).collect(),
            sessions: self.sessions.clone(),
            ..Trace::default()
        };
        let alone = self
            .sent
            .iter()
            .filter_map(|s| Some((s.end?, s.alone.clone())));
        let mut holdings = Vec::from_iter((0..=events.len()).map(|steps| self.reading(steps)));
        if let Some(state) = self.closer(events).and_then(|step| holdings.get_mut(step)) {
            state.locks.extend(self.closing_request.clone());
        }
        let observed = Observed {
            dialect: self.dialect,
            window_start: None,
            accesses: self.accesses(),
            alone: BTreeMap::from_iter(alone),
            property_input: self.property_input,
            failed: self.failed,
            tables: self.tables.into_iter().map(|t| t.description).collect(),
            reports: self.reports,
        };
        Some(DataFlow {
            trace,
            holdings,
            observed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_concurrent_change_of_the_schema_waits_for_snapshots() {
        let waits = |sql| waits_for_snapshots(sql, Dialect::Postgres);
        assert!(waits("create unique index concurrently on account (email)"));
        assert!(waits("REINDEX TABLE CONCURRENTLY account"));
        assert!(!waits("CREATE INDEX ON account (email)"));
        assert!(!waits("UPDATE job SET note = 'concurrently'"));
    }
}
