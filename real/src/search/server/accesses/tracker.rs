//! Collects the *footprint* of each step of a run: the tables, rows and locks that it reads and
//! writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use rowlock_model::Dialect;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Isolation, TransactionStatus};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Test, When};

use super::catalog::Catalog;
use super::roles::{Roles, takes_strong_locks};
use crate::client::DbSession;
use crate::postgres::message::Reader;
use crate::proxy::connection::Running;
use crate::proxy::execution::{Execution, Observation};
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;
use crate::search::run::{Footprint, Move, Object, Pattern, Reach, Step};
use crate::search::server::stale_functions;

/// The maximum number of rows in a table whose changes are tracked row by row. A commit to a larger
/// table counts as writing all of it.
const MAX_ROWS: usize = 2_000;

/// The number of row versions above which a commit counts as writing the whole table.
const MAX_CHANGED_ROWS: usize = 32;

/// The information for deciding which steps conflict that is the same in all runs of a search: the
/// database's catalog, and what the checked properties read.
#[derive(Debug)]
pub(in crate::search) struct Analysis {
    catalog: Catalog,
    /// The objects that the properties read before the end of a run.
    watched: Footprint,
    /// Whether a property depends on when a process ends.
    watches_exits: bool,
    /// The tables that any property reads.
    checked: BTreeSet<Arc<str>>,
    /// What an earlier run has read in order to find stale functions.
    pub(in crate::search) initial_catalog: Mutex<Option<Arc<stale_functions::Catalog>>>,
}

impl Analysis {
    /// Reads the catalog of the initial state. Returns `None` if the accesses of statements cannot
    /// be determined reliably, so that all steps must be assumed to conflict.
    pub(in crate::search) fn new(session: &mut DbSession, case: &Case) -> Option<Analysis> {
        let catalog = Catalog::load(session, case.database)?;
        let mut watched = Footprint::default();
        let mut watches_exits = false;
        let mut checked = BTreeSet::new();
        for property in &case.properties {
            let query = match &property.test {
                Test::Sql(sql) => Some(sql),
                Test::Event(test) => {
                    watches_exits |= test.has_end;
                    test.query.as_ref()
                }
            };
            if let Some(query) = query {
                let mut effects = catalog.effects(&query.text, &[], false);
                if effects.footprint.is_global {
                    checked.extend(catalog.entries.keys().cloned());
                }
                checked.append(&mut effects.read);
                if property.when != When::AtEnd || matches!(property.test, Test::Event(_)) {
                    watched.merge(&effects.footprint);
                }
            }
        }
        let mut scripts = case.processes.iter().filter_map(|p| p.connect.as_ref());
        let connects_quietly = scripts.all(|script| {
            catalog.effects(&script.text, &[], false).footprint == Footprint::default()
        });
        (connects_quietly && !catalog.is_opaque).then_some(Analysis {
            catalog,
            watched,
            watches_exits,
            checked,
            initial_catalog: Mutex::default(),
        })
    }

    /// Returns whether the statements in `sql` may do more than the analysis can follow, such as change
    /// the schema.
    pub(in crate::search) fn has_unknown_effects(&self, sql: &str) -> bool {
        self.catalog.effects(sql, &[], false).footprint.is_global
    }

    /// Returns what the statements in `sql` can access.
    pub(in crate::search) fn reach(&self, sql: &str) -> Reach {
        let effects = self.catalog.effects(sql, &[], false);
        Reach {
            is_opaque: effects.footprint.is_global || effects.footprint.has(&Object::NamedLocks),
            read: effects.read,
            written: effects.written,
        }
    }
}

/// The state of a connection's transaction.
#[derive(Debug, Default)]
struct Session {
    /// The accesses of the request that is running.
    request: Footprint,
    may_end_transaction: bool,
    may_take_snapshot: bool,
    shows_snapshot: bool,
    has_snapshot: bool,
    /// The accesses of all statements of the transaction so far. A request that fetches more rows
    /// from a cursor or a suspended portal can repeat any of them.
    accessed: Footprint,
    /// The accesses of the transaction's statements that take locks. They also count as accesses of
    /// the step that ends the transaction, because that step releases the locks and runs deferred
    /// constraints and triggers.
    held: Footprint,
    written: BTreeSet<Arc<str>>,
    /// Whether it may hold a named lock that outlasts transactions.
    has_named_lock: bool,
    /// The numbers of the steps in which the current transaction may have started. If it later uses
    /// `now()`, those steps have read the clock.
    starts: Vec<usize>,
    /// How the running request uses each table, if the request has started outside a transaction
    /// block, and so may be a whole transaction.
    roles: Option<Roles>,
}

/// The committed row versions of a table. The key is the `xmin` and `ctid` of a version, and the
/// value has its integer, text and UUID columns.
type Versions = BTreeMap<String, Pattern>;

/// Records which tables, rows and locks each step of one run reads and writes, so that the search
/// can tell for which steps the order matters.
#[derive(Debug)]
pub(in crate::search) struct Tracker {
    analysis: Arc<Analysis>,
    sessions: BTreeMap<usize, Session>,
    /// The tables that the run may have written, with their rows if those are known.
    tables: BTreeMap<Arc<str>, Option<Versions>>,
    /// Whether a statement has had unknown effects, after which the catalog cannot be trusted.
    is_lost: bool,
    step: Footprint,
    /// The processes that have taken part in the current step.
    processes: BTreeSet<usize>,
    /// The tables for which the current step may have committed a write.
    committed: BTreeSet<Arc<str>>,
    /// The number of the current step. The start of the run is step 0.
    number: usize,
    /// The numbers of the steps that may have started a transaction that later used `now()`. They
    /// count as using the clock, because PostgreSQL's `now()` is the start time of the transaction.
    timed_steps: BTreeSet<usize>,
    /// The accesses of all statements of each process.
    totals: BTreeMap<usize, Footprint>,
    /// How the statements of each process have used each table, by the index of the process.
    roles: BTreeMap<usize, Roles>,
    /// For each request that was a whole transaction, the index of its process and how it has used
    /// each table.
    autocommits: Vec<(usize, Roles)>,
    /// For each table, the processes that have updated a single row of it by a unique key.
    updaters: BTreeMap<Arc<str>, BTreeSet<usize>>,
    /// The tables that a statement has scanned after several processes had updated single rows of
    /// them. An update moves a row physically, so the order of the scanned rows can reveal the
    /// order of the updates.
    scanned: BTreeSet<Arc<str>>,
}

impl Tracker {
    pub(in crate::search) fn new(analysis: Arc<Analysis>) -> Tracker {
        Tracker {
            analysis,
            sessions: BTreeMap::new(),
            tables: BTreeMap::new(),
            is_lost: false,
            step: Footprint::default(),
            processes: BTreeSet::new(),
            committed: BTreeSet::new(),
            number: 0,
            timed_steps: BTreeSet::new(),
            totals: BTreeMap::new(),
            roles: BTreeMap::new(),
            autocommits: Vec::new(),
            updaters: BTreeMap::new(),
            scanned: BTreeSet::new(),
        }
    }

    /// Returns whether two processes may have competed for a row or a lock.
    pub(in crate::search) fn may_have_contention(&self) -> bool {
        let contends = |(process, first): (&usize, &Footprint)| {
            self.totals
                .iter()
                .any(|(other, total)| other != process && first.contends_with(total))
        };
        self.is_lost || self.totals.iter().any(contends)
    }

    /// Returns whether the transaction of a connection may have written or locked a row.
    pub(in crate::search) fn may_write(&self, at: usize) -> bool {
        let session = self.sessions.get(&at);
        self.is_lost || session.is_none_or(|session| !session.written.is_empty())
    }

    fn shows_order(&self, table: &str) -> bool {
        self.is_lost || self.scanned.contains(table) || self.analysis.checked.contains(table)
    }

    /// Returns whether several processes have updated single rows of a table, and no statement or
    /// property has scanned it since. The search treats such updates as independent, although the
    /// physical order of the rows depends on which came first.
    pub(in crate::search) fn hides_order(&self, table: &str) -> bool {
        self.updaters.get(table).is_some_and(|all| all.len() > 1) && !self.shows_order(table)
    }

    /// Adds accesses to the steps of a finished run that only became known in later steps. The
    /// start of a transaction has read the clock if the transaction later used `now()`. Updates of
    /// different rows conflict if a later scan could see their order.
    pub(in crate::search) fn complete(&self, steps: &mut [Step]) {
        for (number, step) in (1..).zip(steps) {
            if self.timed_steps.contains(&number) {
                step.footprint.write(Object::Clock);
            }
            for table in self.updaters.keys().filter(|table| self.shows_order(table)) {
                let rows = Object::Rows(Arc::clone(table));
                if step.footprint.has(&rows) {
                    step.footprint.write(rows);
                }
            }
        }
    }

    /// Records that the current step may have ended the transaction of the connection `at`, and so
    /// may have released its locks and committed its writes. Those locks and writes are forgotten
    /// only if the end `is_certain`.
    fn end_transaction(&mut self, at: usize, is_certain: bool) {
        let session = self.sessions.entry(at).or_default();
        self.step.merge(&session.held);
        self.committed.extend(session.written.iter().cloned());
        session.has_snapshot = false;
        if is_certain {
            *session = Session {
                has_named_lock: session.has_named_lock,
                ..Session::default()
            };
        }
    }

    /// Notes that a connection has been closed.
    fn add_close(&mut self, at: usize, process: usize) {
        self.processes.insert(process);
        self.end_transaction(at, true);
        if self.sessions.remove(&at).is_some_and(|s| s.has_named_lock) {
            self.step.write(Object::NamedLocks);
        }
    }
}

fn read_versions(observer: &mut DbSession, catalog: &Catalog, table: &str) -> Option<Versions> {
    let entry = catalog.entries.get(table)?;
    let item = entry.item.as_ref()?;
    let column = |name: &Arc<str>| format!(", \"{}\"::text", name.replace('"', "\"\""));
    let columns: String = entry.columns.keys().map(column).collect();
    let sql = format!("SELECT xmin::text || ctid::text{columns} FROM {item} LIMIT {MAX_ROWS} + 1");
    let rows = observer.query(&sql, &[]).ok()?.rows;
    let versions = rows.iter().map(|row| {
        let values = entry.columns.iter().zip(&row[1..]);
        let pattern = values.filter_map(|((name, key_type), value)| {
            Some((Arc::clone(name), key_type.normalize(value.as_str()?)?))
        });
        (row[0].to_string(), pattern.collect())
    });
    (rows.len() <= MAX_ROWS).then(|| versions.collect())
}

/// Returns the types of the messages in a request to PostgreSQL.
fn message_kinds(request: &Request) -> Vec<u8> {
    let mut reader = Reader(&request.bytes);
    let mut kinds = Vec::new();
    while let [kind] = *reader.take(1) {
        let length = reader.u32() as usize;
        reader.take(length.saturating_sub(4));
        kinds.push(kind);
    }
    kinds
}

impl Listener for Tracker {
    /// Adds the accesses of a request to the current step. This must be called before the request
    /// is sent to the server, because it reads the old rows of the tables that the request may
    /// write.
    fn on_request(&mut self, run: &mut Execution<'_>, at: usize, request: &Request) {
        let connection = &mut run.connections[at];
        if let Some(statement) = &request.statement {
            connection.note_settings(statement);
        }
        let catalog = &self.analysis.catalog;
        let is_postgres = catalog.is_postgres();
        let kinds = if is_postgres {
            message_kinds(request)
        } else {
            Vec::new()
        };
        let (sql, args) = match (&request.statement, &request.analyzes) {
            (Some(statement), _) => (&*statement.sql, &statement.args[..]),
            // `Bind` takes the snapshot of a query.
            (None, Some(sql)) if kinds.contains(&b'B') => (&**sql, &[][..]),
            (None, _) => ("", &[][..]),
        };
        let is_strict = connection.settings.may_exceed_snapshots
            || matches!(
                run.members[connection.process].isolation,
                Isolation::Serializable | Isolation::ReadUncommitted
            );
        let mut effects = catalog.effects(sql, args, is_strict && !is_postgres);
        connection.settings.merge(effects.settings);
        // Text that is not UTF-8 is read as empty.
        let is_empty = request.analyzes.as_deref() == Some("")
            || request.statement.as_ref().is_some_and(|s| s.sql.is_empty());
        let is_unreadable = is_postgres && is_empty && std::str::from_utf8(&request.bytes).is_err();
        self.is_lost |= effects.footprint.is_global || kinds.contains(&b'F') || is_unreadable;
        // The statement may change the schema, so drop the saved copies of the tables first. They
        // depend on the types of their columns, and would make a `DROP TYPE` fail.
        if self.is_lost
            && let Some(saved) = run.saved.take()
        {
            saved.discard();
        }
        let session = self.sessions.entry(at).or_default();
        session.may_take_snapshot = effects.may_take_snapshot || request.analyzes.is_some();
        session.may_end_transaction = effects.may_end_transaction;
        session.shows_snapshot = effects.shows_snapshot && request.statement.is_some();
        // The request may go on to start another transaction.
        session.has_snapshot &= !effects.may_end_transaction;
        if session.starts.is_empty() || effects.may_end_transaction {
            session.starts.push(self.number);
        }
        // PostgreSQL's `now()` is the time at which the transaction started.
        if is_postgres && effects.footprint.has(&Object::Clock) {
            self.timed_steps.extend(&session.starts);
        }
        session.has_named_lock |= effects.footprint.has(&Object::NamedLocks);
        if is_strict && is_postgres && session.may_take_snapshot {
            effects.footprint.write(Object::Serialization);
            effects.takes_locks = true;
        }
        session.accessed.merge(&effects.footprint);
        self.totals
            .entry(connection.process)
            .or_default()
            .merge(&effects.footprint);
        if effects.takes_locks {
            session.held.merge(&effects.footprint);
        }
        self.roles
            .entry(connection.process)
            .or_default()
            .merge(&effects.roles);
        let is_shared = |table: &&Arc<str>| self.updaters.get(*table).is_some_and(|p| p.len() > 1);
        let scanned = effects
            .roles
            .scanned()
            .filter(|table| !effects.pinned.contains(*table));
        self.scanned.extend(scanned.filter(is_shared).cloned());
        for table in effects.pinned.intersection(&effects.written) {
            self.updaters
                .entry(Arc::clone(table))
                .or_default()
                .insert(connection.process);
        }
        session.roles = connection.is_idle().then_some(effects.roles);
        session.request = effects.footprint;
        if request.continues || effects.fetches {
            session.request.merge(&session.accessed);
        }
        // A commit can block in a deferred constraint.
        if effects.may_end_transaction || connection.status == TransactionStatus::Idle {
            session.request.merge(&session.held);
        }
        if effects.may_end_transaction && session.has_named_lock {
            session.request.write(Object::NamedLocks);
        }
        for table in effects.written {
            let read = || read_versions(&mut run.observer, catalog, &table);
            self.tables.entry(Arc::clone(&table)).or_insert_with(read);
            if let Some(saved) = &mut run.saved
                && !saved.written.contains(&table)
            {
                saved.written.push(Arc::clone(&table));
            }
            session.written.insert(table);
        }
        self.step.merge(&session.request);
        self.processes.insert(connection.process);
    }

    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        for (at, running) in completed {
            self.add_completion(run, *at, running);
        }
    }

    fn on_close(&mut self, run: &Execution<'_>, at: usize) {
        self.add_close(at, run.connections[at].process);
    }

    fn on_reaction(&mut self, process: usize, may_call: bool) {
        self.processes.insert(process);
        if may_call {
            self.step.write(Object::Services);
        }
    }
}

impl Tracker {
    /// Returns whether the running request of a connection may take a snapshot for later
    /// statements.
    fn may_take_snapshot(&self, run: &Execution<'_>, at: usize) -> bool {
        let connection = &run.connections[at];
        let session = self.sessions.get(&at);
        let isolation = run.members[connection.process].isolation;
        (connection.settings.may_keep_snapshot || isolation != Isolation::ReadCommitted)
            && session.is_some_and(|session| session.may_take_snapshot && !session.has_snapshot)
    }

    /// Adds the accesses of a request that has completed, possibly after a wait.
    fn add_completion(&mut self, run: &Execution<'_>, at: usize, running: &Running) {
        let may_take_snapshot = self.may_take_snapshot(run, at);
        let connection = &run.connections[at];
        let session = self.sessions.entry(at).or_default();
        self.step.merge(&session.request);
        self.processes.insert(connection.process);
        if running.has_waited {
            self.step.write(Object::Waits);
        }
        let is_idle = connection.is_idle();
        let roles = session.roles.take().filter(|_| is_idle);
        self.autocommits
            .extend(roles.map(|roles| (connection.process, roles)));
        if may_take_snapshot && !is_idle {
            self.step.read(Object::Snapshot);
            let has_rows = running.result.replies.iter().any(|r| !r.rows.is_empty());
            session.has_snapshot =
                session.shows_snapshot && (has_rows || self.analysis.catalog.is_postgres());
        }
        if connection.backend.as_ref().is_none_or(|b| b.is_closed) {
            self.add_close(at, connection.process);
        } else if is_idle || session.may_end_transaction || running.result.error.is_some() {
            self.end_transaction(at, is_idle);
        }
    }

    fn take_step(
        &mut self,
        run: &mut Execution<'_>,
        chosen: Option<Move>,
    ) -> (Footprint, Vec<usize>) {
        let busy = (0..run.connections.len()).filter(|at| run.connections[*at].is_busy());
        let mut blocked = Vec::from_iter(busy.map(|at| (at, self.may_take_snapshot(run, at))));
        let mut step = std::mem::take(&mut self.step);
        let analysis = &self.analysis;
        let mut processes = std::mem::take(&mut self.processes);
        // A call without a move follows the firing of a timer. That work belongs to the previous
        // step, so the number does not advance.
        self.number += usize::from(chosen.is_some() || self.number == 0);
        step.is_global |= self.is_lost || matches!(chosen, None | Some(Move::Local(_)));
        // A blocked statement may have advanced to another lock, which no reply shows.
        while let Some(index) = blocked.iter().position(|(at, _)| {
            let session = self.sessions.get(at);
            processes.contains(&run.connections[*at].process)
                || session.is_none_or(|session| session.request.conflicts(&step))
        }) {
            let (at, may_take_snapshot) = blocked.remove(index);
            step.merge(&self.sessions.entry(at).or_default().request);
            step.write(Object::Waits);
            processes.insert(run.connections[at].process);
            if may_take_snapshot {
                step.read(Object::Snapshot);
            }
            // A request with several statements may have committed before it blocked.
            if let Some(session) = self.sessions.get(&at).filter(|s| s.may_end_transaction) {
                self.committed.extend(session.written.iter().cloned());
            }
        }
        let mut commit = Footprint::default();
        for table in std::mem::take(&mut self.committed) {
            let known = self.tables.remove(&table).flatten();
            let known = known.filter(|_| !self.is_lost);
            let read = |_| read_versions(&mut run.observer, &analysis.catalog, &table);
            let current = known.as_ref().and_then(read);
            for rows in changed_rows(known.as_ref().zip(current.as_ref())) {
                commit.add(Object::Data(Arc::clone(&table)), true, rows);
            }
            self.tables.insert(table, current);
        }
        step.merge(&commit);
        let is_observed = run.observations.iter().any(|seen| match seen {
            Observation::Emitted(..) => true,
            Observation::Ended(_) => analysis.watches_exits,
            _ => false,
        });
        if is_observed || step.conflicts(&analysis.watched) {
            step.write(Object::Properties);
        }
        if chosen.is_some_and(Move::is_fault) {
            step.write(Object::Faults);
        }
        (step, Vec::from_iter(processes))
    }
}

impl Execution<'_> {
    /// Returns the tracker that records what each step reads and writes, if this run has one.
    pub(in crate::search) fn tracker(&self) -> Option<&Tracker> {
        self.listeners.get()
    }

    /// Describes a statement of the run that could race with another process in the middle of its
    /// execution, if there is one. The proxy cannot pause a statement, so the search does not cover
    /// that race.
    pub(in crate::search) fn inner_race(&self) -> Option<String> {
        // SQLite has one lock for the whole database.
        if self.file.is_some() {
            return None;
        }
        self.race_between_rows()
            .or_else(|| self.race_between_table_locks())
    }

    fn race_between_table_locks(&self) -> Option<String> {
        let dialect = self.database.dbms.dialect();
        let senders = || self.events.iter().filter(|e| e.statement.is_some());
        let event = senders().find(|event| {
            let sent = event.statement.iter();
            sent.flat_map(|sent| Statement::batch(&sent.sql, dialect))
                .any(|statement| takes_strong_locks(&statement))
        })?;
        senders().any(|other| other.actor != event.actor).then(|| {
            let actor = &event.actor;
            // On MySQL, a write during an online schema change can make that change fail.
            let race = match dialect {
                Dialect::Postgres => "a deadlock",
                _ => "a deadlock or a write",
            };
            format!("{race} between the table locks of one statement of {actor}")
        })
    }

    fn race_between_rows(&self) -> Option<String> {
        let tracker = self.tracker()?;
        tracker.autocommits.iter().find_map(|(process, roles)| {
            let member = &self.members[*process];
            // The requests of an HTTP server race with each other.
            let is_rival = |other: usize| other != *process || member.server.responses.len() > 1;
            let mut others = tracker.roles.iter().filter(|(other, _)| is_rival(**other));
            let table = others.find_map(|(_, other)| roles.race_with(other))?;
            Some(format!(
                "a race inside the statement in which {} reads `{table}` and then writes",
                member.label
            ))
        })
    }

    /// Ends the step that the move `chosen` has started. Returns what the step has read and
    /// written, and the indexes of the processes that have taken part in it. `chosen` is `None` at
    /// the start of the run and after a timer has fired. Without a tracker, the step conflicts with
    /// every other.
    pub(in crate::search) fn take_step(&mut self, chosen: Option<Move>) -> (Footprint, Vec<usize>) {
        self.with_listener(|tracker: &mut Tracker, run| tracker.take_step(run, chosen))
            .unwrap_or_else(|| (Footprint::global(), Vec::new()))
    }
}

/// Returns the old and the new version of each row that differs between two readings of a table. If
/// a reading is missing or too many rows have changed, it returns one empty pattern, which means
/// all rows.
fn changed_rows(readings: Option<(&Versions, &Versions)>) -> Vec<Pattern> {
    let Some((old, new)) = readings else {
        return vec![Pattern::new()];
    };
    let removed = old.iter().filter(|(id, _)| !new.contains_key(*id));
    let added = new.iter().filter(|(id, _)| !old.contains_key(*id));
    let changed = Vec::from_iter(removed.chain(added).map(|(_, rows)| rows.clone()));
    match changed.len() {
        0..=MAX_CHANGED_ROWS => changed,
        _ => vec![Pattern::new()],
    }
}
