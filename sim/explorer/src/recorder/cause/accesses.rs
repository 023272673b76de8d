//! The reads and writes of a run, by step.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::trace::{ScanPredicate, TraceEvent, is_same_version};
use rowlock_model::cause::{Change, ChangeKind};
use rowlock_model::inspection::LockEntry;
use rowlock_model::schedule::{Event, Statement, StatementKind};
use rowlock_model::sql_text::TransactionControl::{self, Begin, Commit, Rollback};
use rowlock_model::sql_text::{self, fold, is_named};
use rowlock_model::{Dialect, Outcome, QueryResult, Row};

use super::start_of;
use crate::recorder::tables::{Tables, extended_request, trace_and_commit, trace_statement};
use crate::state::history::{HistoryState, Scan, TransactionStatus};

/// The limit on the number of reads times the number of writes in a run. The analysis compares each
/// read with each write, so it ignores all reads of a larger run.
const MAX_PAIRS: usize = 4_000_000;

/// A write that was not rolled back.
pub(super) struct Write<'a> {
    pub(super) step: usize,
    pub(super) transaction: usize,
    pub(super) table: u32,
    /// The index of the row's version chain, and that of the new version in it.
    pub(super) chain: usize,
    pub(super) version: usize,
    pub(super) old: Option<&'a Row>,
    pub(super) new: Option<&'a Row>,
    pub(super) is_committed: bool,
}

/// A read of one row version, or a scan of a table.
pub(super) struct Read<'a> {
    pub(super) step: usize,
    pub(super) transaction: usize,
    pub(super) target: Target<'a>,
}

pub(super) enum Target<'a> {
    Version { chain: usize, version: usize },
    Scan(&'a Scan),
}

/// The server of a run.
#[derive(Clone, Copy)]
pub(in crate::recorder) enum Server<'a> {
    /// Two copies of the simulated server, from before and from after the run. They have no open
    /// sessions, so statements can be tried on them.
    Simulated([&'a BoxedEngine; 2]),
    /// A real server, on which no further statements can be tried. Only two things are known: its
    /// SQL dialect, and, for each step, the writes that its statement makes if it runs alone after
    /// the setup.
    Observed(Dialect, &'a BTreeMap<usize, Vec<TraceEvent>>),
}

/// The steps of a run with their reads and writes. For a simulated run, it also has copies of the
/// server on which statements can be tried in isolation.
pub(in crate::recorder) struct Accesses<'a> {
    pub(super) events: &'a [Event],
    pub(super) history: &'a HistoryState,
    pub(super) tables: &'a Tables,
    /// The server's time in each state of the run, in microseconds since 1970.
    pub(super) times: &'a [i64],
    server: Server<'a>,
    /// Copies of the simulated server without sessions, from just before the first advance of the clock
    /// after each write. Each comes with the step of that advance.
    pub(in crate::recorder) before_advances: Vec<(usize, BoxedEngine)>,
    /// The writes that were not rolled back, in the order of their steps.
    pub(super) writes: Vec<Write<'a>>,
    pub(super) reads: Vec<Read<'a>>,
    /// The cached results of [`Self::reflects`]. The key consists of the step of the query, and the
    /// step, the version chain and the version of the write.
    reflections: RefCell<BTreeMap<[usize; 4], Option<bool>>>,
}

impl Write<'_> {
    /// Returns whether the write alters the result of a scan with this predicate.
    pub(super) fn changes(&self, predicate: &ScanPredicate) -> bool {
        let result = |row: Option<&Row>| predicate.evaluate(row?);
        result(self.old) != result(self.new)
    }

    /// Returns the positions of the columns whose values an update changes.
    pub(super) fn changed_columns(&self) -> Vec<usize> {
        let Some((old, new)) = self.old.zip(self.new) else {
            return Vec::new();
        };
        (0..new.len())
            .filter(|at| old.get(*at) != new.get(*at))
            .collect()
    }
}

impl<'a> Accesses<'a> {
    /// Lists the reads and writes of `history`, which has one event for each of `events`.
    pub(in crate::recorder) fn new(
        events: &'a [Event],
        history: &'a HistoryState,
        tables: &'a Tables,
        times: &'a [i64],
        server: Server<'a>,
    ) -> Accesses<'a> {
        let mut log = Accesses {
            events,
            history,
            tables,
            times,
            server,
            writes: writes(history),
            reads: reads(history, events),
            before_advances: Vec::new(),
            reflections: RefCell::default(),
        };
        if log.reads.len().saturating_mul(log.writes.len()) > MAX_PAIRS {
            log.reads.clear();
        }
        log.writes.extend(log.equal_writes());
        log.writes.sort_by_key(|write| write.step);
        log
    }

    /// Returns the copies of the simulated server from before and from after the run, or `None` if
    /// the run was on a real server.
    fn simulators(&self) -> Option<[&'a BoxedEngine; 2]> {
        match self.server {
            Server::Simulated(servers) => Some(servers),
            Server::Observed(..) => None,
        }
    }

    /// Returns the updates that are missing from the trace because they changed nothing: they
    /// stored the same values that another transaction had just stored. For example, two requests
    /// both read 0 and both set a counter to 1. That is still a lost update, but only the
    /// PostgreSQL simulator traces the second write.
    fn equal_writes(&self) -> Vec<Write<'a>> {
        if self
            .simulators()
            .is_none_or(|[db, _]| db.dialect() == Dialect::Postgres)
        {
            return Vec::new();
        }
        let equal_write = |read: &Read<'a>| {
            let Target::Version { chain, version } = read.target else {
                return None;
            };
            let is_update = matches!(&self.events[read.step].outcome,
                Some(Outcome::Done(result)) if &*result.tag == "UPDATE");
            if !is_update || self.writes.iter().any(|write| write.step == read.step) {
                return None;
            }
            let mut writes = self.writes.iter();
            let earlier = writes.find(|w| (w.chain, w.version) == (chain, version))?;
            let write = Write {
                step: read.step,
                transaction: read.transaction,
                old: earlier.new,
                is_committed: self.history.is_committed(Some(read.transaction)),
                ..*earlier
            };
            let status = self.history.transactions[read.transaction].status;
            let is_matched = self.scans(read.step, write.table).any(|scan| {
                write
                    .new
                    .is_some_and(|row| scan.condition.evaluate(row).is_some())
            });
            let is_write = is_matched
                && status != TransactionStatus::RolledBack
                && !self.lost_columns(earlier, &write).is_empty();
            is_write.then_some(write)
        };
        self.reads.iter().filter_map(equal_write).collect()
    }

    /// Returns the scans of a table in one step.
    pub(super) fn scans(&self, step: usize, table: u32) -> impl Iterator<Item = &'a Scan> {
        self.reads.iter().filter_map(move |read| match read.target {
            Target::Scan(scan) if (read.step, scan.table) == (step, table) => Some(scan),
            _ => None,
        })
    }

    /// Returns the statement that a step sends or continues.
    pub(super) fn statement(&self, step: usize) -> Option<&'a Statement> {
        self.events[start_of(self.events, step)].statement.as_ref()
    }

    pub(super) fn dialect(&self) -> Dialect {
        match self.server {
            Server::Simulated([db, _]) => db.dialect(),
            Server::Observed(dialect, _) => dialect,
        }
    }

    /// Returns the SQL statements that a step sends or continues, of which a batch has several.
    pub(super) fn parsed(&self, step: usize) -> impl Iterator<Item = sql_text::Statement<'a>> {
        let sent = self.statement(step);
        let sent = sent.filter(|sent| sent.kind == StatementKind::Sql);
        sql_text::Statement::batch(sent.map_or("", |sent| &sent.sql), self.dialect())
    }

    /// Returns the first `BEGIN`, `COMMIT` or `ROLLBACK` among the statements of a step, if it has
    /// one. Statements about savepoints do not count, because the transaction continues after them.
    pub(super) fn transaction_boundary(&self, step: usize) -> Option<TransactionControl> {
        let statements = self.parsed(step);
        let mut controls = statements.filter_map(|sent| sent.transaction_control());
        controls.find(|control| matches!(control, Begin | Commit { .. } | Rollback { .. }))
    }

    /// Returns whether the statement of a step has the name of a table in it.
    pub(super) fn names(&self, step: usize, table: &str) -> bool {
        self.parsed(step).any(|statement| {
            let mut names = statement.tokens().iter().filter_map(|token| token.name());
            names.any(|name| is_named(table, &fold(name)))
        })
    }

    /// Returns whether a step uses the table in which a scan stores the application's in-memory
    /// cache. Such a statement was generated by Rowlock and is not in the user's code, so it is
    /// never blamed for a race.
    pub(super) fn uses_cache(&self, step: usize) -> bool {
        self.names(step, rowlock_oracle::CACHE_TABLE)
    }

    /// Returns whether a step writes rows, or tries to.
    pub(super) fn is_write(&self, step: usize) -> bool {
        self.writes.iter().any(|write| write.step == step)
            || self.parsed(step).any(|sent| !sent.writes().is_empty())
    }

    /// Returns whether a step writes to a table, or tries to.
    pub(super) fn writes_to(&self, step: usize, table: &str) -> bool {
        let is_made = |w: &Write<'_>| w.step == step && self.tables.name(w.table) == Some(table);
        let mut spelled = self.parsed(step).flat_map(|statement| statement.writes());
        self.writes.iter().any(is_made) || spelled.any(|write| write.table.matches(table))
    }

    /// Returns whether all reads of the run are known. That is so on the simulator, whereas on a
    /// real server only some reads can be observed.
    pub(super) fn has_all_reads(&self) -> bool {
        self.simulators().is_some()
    }

    /// Returns what the statement of a step reads and writes if it runs alone after the setup.
    pub(super) fn run_alone(&self, step: usize) -> Vec<TraceEvent> {
        if let Server::Observed(_, alone) = self.server {
            return alone.get(&step).cloned().unwrap_or_default();
        }
        let run = |statement| trace_and_commit(&mut self.simulators()?[0].clone(), statement);
        let traced = self.statement(step).and_then(run);
        traced.map(|(_, events)| events).unwrap_or_default()
    }

    /// Runs the statement of a step alone after the setup, and returns the locks that are held
    /// afterward. Returns `None` if that is not possible, or if the statement reads a table. Its
    /// locks could then depend on rows that were different in the real run.
    pub(super) fn locks_alone(&self, step: usize) -> Option<Vec<LockEntry>> {
        let mut db = self.simulators()?[0].clone();
        let (_, events) = trace_and_commit(&mut db, self.statement(step)?)?;
        let reads_table = events.iter().any(|e| matches!(e, TraceEvent::Scan(_)));
        (!reads_table).then(|| db.inspect().locks)
    }

    /// Runs the statements of `steps` in one session after the setup. Returns the last result and
    /// the locks that remain, or `None` unless all of them succeed.
    pub(super) fn run_in_session(&self, steps: &[usize]) -> Option<(QueryResult, Vec<LockEntry>)> {
        let mut db = self.simulators()?[0].clone();
        let session = db.connect(None);
        let mut last = None;
        for step in steps {
            let statement = self.statement(*step)?;
            let request = Request::Exec(db.prepare(&statement.sql), statement.args[..].into());
            let mark = db.mark();
            let mut progress = db.submit(session, &request);
            if matches!(progress, Progress::Done(Response::Exec(Err(_)))) {
                db.undo_to(mark);
                let request = extended_request(&mut db, statement)?;
                progress = db.submit(session, &request);
            }
            let Progress::Done(Response::Exec(Ok(result))) = progress else {
                return None;
            };
            last = Some(result);
        }
        Some((last?, db.inspect().locks))
    }

    /// Returns the result and the accesses of a query at the end of the run, once the sessions have
    /// ended.
    pub(super) fn run_at_end(&self, sql: &str) -> Option<(QueryResult, Vec<TraceEvent>)> {
        trace_statement(&mut self.simulators()?[1].clone(), sql, &[])
    }

    /// Returns whether a query finds nothing at the end of the run, once the sessions have ended.
    pub(super) fn is_empty_without_sessions(&self, sql: &str) -> bool {
        let traced = self.run_at_end(sql);
        traced.is_some_and(|(result, _)| result.rows.is_empty())
    }

    /// Returns whether the affected-row count of an `UPDATE` omits the rows that it matched but
    /// left unchanged, as on MySQL and MariaDB. It is false for a run on a real server.
    pub(super) fn counts_changed_rows(&self) -> bool {
        let dialect = self.simulators().map(|[db, _]| db.dialect());
        matches!(dialect, Some(Dialect::MySql | Dialect::MariaDb))
    }

    /// Returns whether a step ends a statement that only reads.
    pub(super) fn is_query(&self, step: usize) -> bool {
        rows_of(&self.events[step]).is_some() && self.writes.iter().all(|write| write.step != step)
    }

    /// Returns whether the update `write` changes the result of the query in `step`. It does not if
    /// the query uses only other columns of the row.
    ///
    /// To find out, the query is run on the initial database before and after the update. Returns
    /// `None` if that is inconclusive, because either statement behaves differently there than in
    /// the run.
    pub(super) fn reflects(&self, step: usize, write: &Write<'_>) -> Option<bool> {
        let mut known = self.reflections.borrow_mut();
        let answer = known.entry([step, write.step, write.chain, write.version]);
        *answer.or_insert_with(|| self.try_reflects(step, write))
    }

    fn try_reflects(&self, step: usize, write: &Write<'_>) -> Option<bool> {
        let replaced = write.old?;
        let changed = write.changed_columns();
        if changed.is_empty() || !self.is_query(step) {
            return None;
        }
        let query = self.statement(step)?;
        let db = &mut self.simulators()?[0].clone();
        let (before, _) = trace_and_commit(db, query)?;
        let (_, events) = trace_and_commit(db, self.statement(write.step)?)?;
        let (old, new) = self.update_of(write, &events)?;
        let is_alike =
            |at: &usize| old.get(*at) == replaced.get(*at) && old.get(*at) != new.get(*at);
        let (after, _) = trace_and_commit(db, query)?;
        let is_same = rows_of(&self.events[step]) == Some(&before.rows[..]);
        (is_same && changed.iter().all(is_alike)).then(|| before.rows != after.rows)
    }

    /// Searches `events` for an update of the same row that `write` wrote, and returns the old and
    /// the new version of the row.
    fn update_of<'e>(
        &self,
        write: &Write<'_>,
        events: &'e [TraceEvent],
    ) -> Option<(&'e Row, &'e Row)> {
        events.iter().find_map(|event| match event {
            TraceEvent::Write {
                old: Some(old),
                new: Some(new),
                ..
            } if self.is_version_of(write, old) => Some((old, new)),
            _ => None,
        })
    }

    /// Returns the reads and scans of a query on the rows that are committed at the end of the run.
    pub(super) fn query_at_end(&self, sql: &str) -> Vec<TraceEvent> {
        let traced = self.run_at_end(sql);
        traced.map(|(_, events)| events).unwrap_or_default()
    }

    /// Returns the positions of the columns in which the write `later` overwrites a change that
    /// `earlier` made to the same row. These are the changed columns to which `later` assigns the
    /// same value whether or not `earlier` has happened. For example, `SET n = 5` loses the earlier
    /// change, but `SET n = n + 1` does not.
    pub(super) fn lost_columns(&self, earlier: &Write<'_>, later: &Write<'_>) -> Vec<usize> {
        let (Some(replaced), Some(stored)) = (later.old, later.new) else {
            return Vec::new();
        };
        let alone = self.run_alone(later.step);
        let alone = self.update_of(later, &alone);
        let mut columns = earlier.changed_columns();
        columns.retain(|&at| {
            alone.is_some_and(|(old, new)| {
                old.get(at) != replaced.get(at) && new.get(at) == stored.get(at)
            })
        });
        columns
    }

    /// Returns whether `image` is a version of the row that `write` wrote.
    pub(super) fn is_version_of(&self, write: &Write<'_>, image: &Row) -> bool {
        let versions = self.history.chains[write.chain].versions.iter();
        let mut images = versions.filter_map(|version| version.row.as_ref());
        images.any(|other| is_same_version(other, image))
    }

    /// Returns whether a read saw a write, or `None` if the write cannot affect the result of the
    /// read.
    pub(super) fn sees(&self, read: &Read<'_>, write: &Write<'_>) -> Option<bool> {
        match read.target {
            Target::Version { chain, version } if chain == write.chain => {
                let image = self.history.chains[chain]
                    .versions
                    .get(version)?
                    .row
                    .as_ref()?;
                let is_image = |row: Option<&Row>| row.is_some_and(|r| is_same_version(r, image));
                match (is_image(write.old), is_image(write.new)) {
                    (true, false) => Some(false),
                    (false, true) => Some(true),
                    _ => None,
                }
            }
            Target::Scan(scan) if scan.table == write.table && write.changes(&scan.condition) => {
                if scan.sees_uncommitted || read.transaction == write.transaction {
                    return Some(write.step < read.step);
                }
                let overridden = scan.overrides.get(&write.chain).copied();
                let commits = overridden.unwrap_or(Some(scan.visible_commits))?;
                let status = self.history.transactions[write.transaction].status;
                Some(matches!(status, TransactionStatus::Committed(Some(n)) if n < commits))
            }
            Target::Version { .. } | Target::Scan(_) => None,
        }
    }

    /// Returns whether a read came too early to find the row that `write` updates or deletes, like a
    /// poll before the arrival of a job.
    pub(super) fn precedes_row(&self, read: &Read<'_>, write: &Write<'_>) -> bool {
        let first = self.writes.iter().find(|other| other.chain == write.chain);
        let insert = first.filter(|first| first.old.is_none() && write.old.is_some());
        insert.is_some_and(|new| read.step < new.step || self.sees(read, new) == Some(false))
    }

    /// Describes a write for a report, by its step, its kind (insert, update or delete), its table
    /// and the primary key of its row. Returns `None` if the table no longer exists.
    pub(super) fn change(&self, write: &Write<'_>) -> Option<Change> {
        self.change_of(write.step, write.table, [write.old, write.new])
    }

    /// Like [`change`](Self::change), given the old and the new version of the row.
    pub(super) fn change_of(
        &self,
        step: usize,
        table: u32,
        rows: [Option<&Row>; 2],
    ) -> Option<Change> {
        let (kind, row) = match rows {
            [None, new] => (ChangeKind::Insert, new?),
            [Some(old), Some(_)] => (ChangeKind::Update, old),
            [Some(old), None] => (ChangeKind::Delete, old),
        };
        Some(Change {
            step,
            kind,
            table: self.name_in_step(step, table)?,
            key: self.tables.key(table, row),
        })
    }

    /// Returns the name that a table had when `step` wrote to it. That is its name at the end of
    /// the run, unless the statement uses another name that a later step renames to it.
    fn name_in_step(&self, step: usize, table: u32) -> Option<String> {
        let last = self.tables.name(table)?;
        let is_renamed = |old: &String| {
            let mut later = (step + 1..self.events.len()).flat_map(|at| self.parsed(at));
            !is_named(last, old) && later.any(|statement| renames(&statement, old, last))
        };
        let writes = self.parsed(step).flat_map(|statement| statement.writes());
        let earlier = writes.map(|write| write.table.name).find(is_renamed);
        Some(earlier.unwrap_or_else(|| last.to_owned()))
    }

    /// Returns the steps, up to and including `step`, in which the latest writing transaction of
    /// that step's session has written rows.
    pub(super) fn earlier_writes(&self, step: usize) -> BTreeSet<usize> {
        let actor = &self.events[step].actor;
        let versions = self.history.chains.iter().flat_map(|chain| &chain.versions);
        let own = versions.filter_map(|version| Some((version.writer?, version.event as usize)));
        let own =
            Vec::from_iter(own.filter(|(_, at)| *at <= step && self.events[*at].actor == *actor));
        let latest = own.iter().map(|(writer, _)| *writer).max();
        let own = own.iter().filter(|(writer, _)| Some(*writer) == latest);
        own.map(|(_, at)| *at).collect()
    }
}

/// Returns whether a statement gives the table with the folded name `old` the name `new`, with
/// `RENAME TABLE old TO new` or `ALTER TABLE old RENAME TO new`.
fn renames(statement: &sql_text::Statement<'_>, old: &str, new: &str) -> bool {
    let link: &[&str] = if statement.is(0, &["rename"]) {
        &["to"]
    } else {
        &["rename", "to"]
    };
    statement.tokens().iter().enumerate().any(|(at, token)| {
        statement.is_phrase(at + 1, link)
            && token.name().is_some_and(|name| fold(name) == old)
            && statement
                .table_at(at + 1 + link.len())
                .is_some_and(|name| name.matches(new))
    })
}

/// Lists the writes. Those that were rolled back are left out.
fn writes(history: &HistoryState) -> Vec<Write<'_>> {
    let mut writes = Vec::new();
    for (chain, row) in history.chains.iter().enumerate() {
        let mut old = None;
        for (number, version) in row.versions.iter().enumerate() {
            let status = version.writer.map(|by| history.transactions[by].status);
            if version.undone || status == Some(TransactionStatus::RolledBack) {
                continue;
            }
            writes.extend(version.writer.map(|transaction| Write {
                step: version.event as usize,
                transaction,
                table: row.table,
                chain,
                version: number,
                old,
                new: version.row.as_ref(),
                is_committed: history.is_installed(version),
            }));
            old = version.row.as_ref();
        }
    }
    writes
}

/// Returns the rows that a step returns if it ends a `SELECT`.
fn rows_of(event: &Event) -> Option<&[Row]> {
    match &event.outcome {
        Some(Outcome::Done(result)) if &*result.tag == "SELECT" => Some(&result.rows[..]),
        _ => None,
    }
}

fn reads<'a>(history: &'a HistoryState, events: &[Event]) -> Vec<Read<'a>> {
    let mut reads = Vec::new();
    for (transaction, of) in history.transactions.iter().enumerate() {
        let is_query = |step: u32| events.get(step as usize).and_then(rows_of).is_some();
        let again = of
            .rereads
            .iter()
            .copied()
            .filter(|(_, step)| is_query(*step));
        let versions = of
            .reads
            .iter()
            .map(|(at, step)| (*at, *step))
            .chain(again)
            .map(|((chain, version), step)| (step, Target::Version { chain, version }));
        let scans = of.scans.iter().map(|scan| (scan.event, Target::Scan(scan)));
        reads.extend(versions.chain(scans).map(|(step, target)| Read {
            step: step as usize,
            transaction,
            target,
        }));
    }
    reads.sort_by_key(|read| read.step);
    reads
}
