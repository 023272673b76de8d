//! Derives the fixes for a migration that deadlocks with requests or blocks them.
//!
//! Here, a *migration* is a transaction that changes the schema, or that holds or waits for a table
//! lock stronger than those which queries and writes take. If several transactions qualify, the one
//! whose process changes the schema of a table involved in the waits is chosen.
//!
//! The fixes change only the migration's own statements, because the code of the requests is
//! already deployed when it runs.

mod lock_plan;

use std::cmp::Reverse;

use rowlock_model::inspection::{LockEntry, ResolvedWait, Trace};
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::{Statement, TableName};
use rowlock_model::table_lock::TableLockMode;
use rowlock_model::verdict::Violation;
use rowlock_model::{Dialect, Row};
use rowlock_reports::fixes::{Change, MigrationNeed, Need, Orm, Sender, Unchecked};
use rowlock_scenarios::Case;

use self::lock_plan::{LockPlan, PARTITIONS, table_of};
use super::edit::{Action, Candidate, Edit};
use super::history::{History, Sent};
use super::statement::quote;

/// How long a migration waits for a lock on PostgreSQL. That is well below the default `deadlock_timeout`
/// of one second, and below the usual timeouts of requests.
const LOCK_TIMEOUT: &str = "100ms";

/// The tables in which the migration tools of ORMs record what they have applied.
const VERSION_TABLES: [(&str, Orm); 2] = [
    ("django_migrations", Orm::Django),
    ("alembic_version", Orm::SqlAlchemy),
];

fn is_strong(lock: Option<&LockEntry>) -> bool {
    lock.and_then(TableLockMode::of)
        .is_some_and(TableLockMode::is_strong)
}

/// Returns whether the waits form a cycle.
fn is_deadlock(waits: &[ResolvedWait<'_>]) -> bool {
    let is_waiting = |session| waits.iter().any(|wait| wait.waiter == session);
    !waits.is_empty() && waits.iter().all(|wait| is_waiting(wait.blocker))
}

/// Iterates over the names in a schema change that can be those of tables. Within parentheses, only a
/// foreign key names one.
fn names<'s>(statement: &'s Statement<'_>) -> impl Iterator<Item = TableName> + 's {
    let is_outer = |at: &usize| statement.depth(*at) == 0 || statement.is(at - 1, &["references"]);
    let positions = (1..statement.tokens().len()).filter(is_outer);
    positions.filter_map(|at| statement.table_at(at))
}

pub(super) fn names_any(statement: &Statement<'_>, tables: &[&str]) -> bool {
    names(statement).any(|name| tables.iter().any(|table| name.matches(table)))
}

/// Returns the name of the temporary table that a statement creates.
fn temporary_table(statement: &Statement<'_>) -> Option<String> {
    if !statement.is(0, &["create"]) || statement.changes_schema() {
        return None;
    }
    let mut at = statement.find(0, &["table"])? + 1;
    if statement.is_phrase(at, &["if", "not", "exists"]) {
        at += 3;
    }
    Some(statement.table_at(at)?.name)
}

/// Returns the statement of a transaction before which the table locks of `plan` must be taken. On
/// PostgreSQL, that is the first one that changes or locks anything, or that reads a table of the
/// plan. The read-only queries that a migration tool sends at the start are thereby skipped. On
/// MySQL and MariaDB, it is the last statement.
fn first_locking<'a>(
    statements: &[&'a Sent<'a>],
    plan: &LockPlan,
    dialect: Dialect,
) -> &'a Sent<'a> {
    let last = statements[statements.len() - 1];
    // On MySQL, each schema change commits implicitly, so only the last statement matters.
    if dialect != Dialect::Postgres {
        return last;
    }
    let takes_lock = |sent: &&Sent<'_>| {
        let mut tables = plan.locks().iter();
        sent.parts().any(|part| {
            part.changes_schema()
                || part.is(0, &["lock"])
                || !part.writes().is_empty()
                || part.locking_clause().is_some()
        }) || tables.any(|(table, _)| sent.reads(table))
    };
    statements.iter().copied().find(takes_lock).unwrap_or(last)
}

/// A session that waits or is waited for in a violation, with the facts that decide whether it is
/// the one that runs a migration.
struct Suspect<'a> {
    session: SessionId,
    /// The statements of its transaction so far.
    statements: Vec<&'a Sent<'a>>,
    /// Whether the lock that it holds or wants in a wait is a table lock stronger than those which
    /// queries and writes take.
    has_strong_lock: bool,
    /// Whether its transaction has changed the schema so far. Changes to its own temporary tables
    /// do not count.
    changes_schema: bool,
    /// Whether its current transaction, or a later statement, changes the schema of a table that is
    /// involved in the waits.
    changes_contended_table: bool,
}

impl<'a> Suspect<'a> {
    /// Collects the facts about a session at `step`. `contended` lists the tables that are involved
    /// in the waits. Returns `None` if the session has sent no statement that a fix could change.
    fn new(
        history: &'a History<'a>,
        (session, label): (SessionId, &str),
        step: usize,
        has_strong_lock: bool,
        contended: &[&str],
    ) -> Option<Suspect<'a>> {
        let statements = history.transaction_at(label, step);
        let following = history.following(statements.last()?);
        let sent = history.of_session(label).flat_map(Sent::parts);
        let temporary = Vec::from_iter(sent.filter_map(|part| temporary_table(&part)));
        let temporary = Vec::from_iter(temporary.iter().map(String::as_str));
        let is_change =
            |part: &Statement<'_>| part.changes_schema() && !names_any(part, &temporary);
        let current = Vec::from_iter(statements.iter().flat_map(|sent| sent.parts()));
        let mut all = current.iter().chain(&following);
        Some(Suspect {
            session,
            has_strong_lock,
            changes_schema: current.iter().any(is_change),
            changes_contended_table: all
                .any(|part| part.changes_schema() && names_any(part, contended)),
            statements,
        })
    }
}

/// How a migration is involved in the lock waits of a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// It is in a cycle of waits.
    Deadlocked,
    /// It builds or drops an index concurrently, and waits for older transactions to end.
    WaitsForTransactions,
    /// The migration waits for a lock, and other sessions are queued behind it.
    HeadsQueue,
    /// The migration holds a lock that other sessions wait for, and does not wait itself.
    Holds,
    /// Only the migration waits.
    Waits,
}

pub(super) struct Migration<'a> {
    history: &'a History<'a>,
    trace: &'a Trace,
    dialect: Dialect,
    session: SessionId,
    role: Role,
    /// The statements of its transaction so far. There is at least one.
    statements: Vec<&'a Sent<'a>>,
    /// The element of `statements` before which a fix adds its `LOCK TABLE` or its timeout.
    first: &'a Sent<'a>,
    /// Whether it changes the schema, and does not only lock or empty a table.
    changes_schema: bool,
    /// The table on which the migration waits for a lock or blocks another session, if that is
    /// known.
    table: Option<&'a str>,
    plan: LockPlan,
}

impl<'a> Migration<'a> {
    /// Returns the migration among the sessions whose waits explain a violation, if there is one.
    pub(super) fn find(history: &'a History<'a>, dialect: Dialect) -> Option<Migration<'a>> {
        let trace = history.violation.trace.as_deref();
        // SQLite has one lock for the whole database.
        let trace = trace.filter(|_| dialect != Dialect::Sqlite)?;
        let waits = Vec::from_iter(trace.waits());
        let last_step = |wait: &ResolvedWait<'_>| wait.step.max(wait.state_index.saturating_sub(1));
        let step = waits.iter().map(last_step).max()?;
        let sides = waits.iter().flat_map(|wait| {
            [
                (wait.waiter, is_strong(wait.wanted)),
                (wait.blocker, is_strong(wait.obstacle)),
            ]
        });
        let locks = waits.iter().flat_map(|wait| [wait.wanted, wait.obstacle]);
        let contended = Vec::from_iter(locks.clone().flatten().filter_map(table_of));
        // A later schema change makes a session a migration only if a strong table lock is
        // involved. It cannot be the cause of a deadlock on row locks alone.
        let is_about_tables = locks.clone().any(is_strong);
        let suspects = sides.filter_map(|(session, is_strong)| {
            let (_, label) = trace.sessions.iter().find(|(id, _)| *id == session)?;
            Suspect::new(history, (session, label), step, is_strong, &contended)
        });
        let migrations = suspects.filter(|suspect| {
            suspect.changes_schema
                || suspect.has_strong_lock
                || (suspect.changes_contended_table && is_about_tables)
        });
        let builds_index = |session: SessionId| {
            let mut own = waits.iter().filter(|wait| wait.waiter == session);
            own.any(|wait| wait.obstacle.is_some_and(|lock| lock.kind == "virtualxid"))
        };
        let migration = migrations.min_by_key(|suspect| {
            Reverse((
                builds_index(suspect.session),
                suspect.changes_contended_table,
                suspect.changes_schema,
                suspect.has_strong_lock,
            ))
        })?;
        let session = migration.session;
        let own = waits.iter().find(|wait| wait.waiter == session);
        let caused = waits.iter().find(|wait| wait.blocker == session);
        let role = match (own, caused) {
            _ if builds_index(session) => Role::WaitsForTransactions,
            _ if is_deadlock(&waits) => Role::Deadlocked,
            (Some(_), Some(_)) => Role::HeadsQueue,
            (Some(_), None) => Role::Waits,
            (None, _) => Role::Holds,
        };
        let mut locks = own.into_iter().chain(caused).filter_map(|w| w.obstacle);
        let lock = locks.find(|lock| TableLockMode::of(lock).is_some());
        let plan = LockPlan::default();
        Some(Migration {
            history,
            trace,
            dialect,
            session,
            role,
            changes_schema: migration.changes_schema || migration.changes_contended_table,
            first: first_locking(&migration.statements, &plan, dialect),
            statements: migration.statements,
            table: lock.map(|lock| &*lock.object),
            plan,
        })
    }

    /// Returns the statement that waits, or else the last one.
    fn last(&self) -> &'a Sent<'a> {
        self.statements[self.statements.len() - 1]
    }

    /// Adds the tables of the deadlock in `trace` to the lock plan, and updates the statement
    /// before which they must be locked. `session` is the migration's session in that trace.
    /// Returns whether the plan changed.
    fn add_deadlock(&mut self, trace: &Trace, session: SessionId) -> bool {
        let is_new = self.plan.add_deadlock(trace, session);
        // If the migration sets its own `lock_timeout`, take the locks after that so that the
        // timeout applies to them. That is impossible if it has already locked one of the tables by
        // then.
        let is_covered = |sent: &&Sent<'_>| {
            self.trace.states.get(sent.event).is_some_and(|before| {
                before.with_lock_timeout.contains(&self.session)
                    && !self.plan.is_touched_by(self.session, before)
            })
        };
        let start = self.statements.iter().position(is_covered).unwrap_or(0);
        self.first = first_locking(&self.statements[start..], &self.plan, self.dialect);
        is_new
    }

    /// Describes a statement of the migration and its origin for a report. Django runs migrations
    /// with no application code on the call stack, so the ORM is also recognized by an earlier
    /// query of its version table, such as `django_migrations`.
    fn sender(&self, sent: &Sent<'a>) -> Sender {
        let mut sender = self.history.sender(sent);
        let mut tools = VERSION_TABLES.iter();
        let tool = tools.find(|(table, _)| self.history.before(sent).any(|s| s.reads(table)));
        sender.orm = sender.orm.or(tool.map(|(_, orm)| *orm));
        sender
    }

    fn need(&self) -> MigrationNeed {
        let is_postgres = self.dialect == Dialect::Postgres;
        match self.role {
            Role::Deadlocked if is_postgres && self.has_unlockable_relation() => {
                MigrationNeed::SplitTransaction
            }
            Role::Deadlocked if is_postgres && self.is_one_statement() => {
                MigrationNeed::LockBeforeStatement
            }
            Role::Deadlocked if is_postgres => MigrationNeed::LockTablesFirst,
            Role::Deadlocked => MigrationNeed::RetryBesideMigration,
            Role::WaitsForTransactions => MigrationNeed::EndOlderTransactions,
            Role::HeadsQueue if is_postgres => MigrationNeed::LimitLockWait,
            Role::HeadsQueue => MigrationNeed::LimitMetadataLockWait,
            Role::Holds => MigrationNeed::HoldBriefly,
            Role::Waits => MigrationNeed::RetryMigration,
        }
    }

    /// Returns the unverified advice for this migration, which is shown if no candidate fix works.
    pub(super) fn advice(&self) -> Unchecked {
        Unchecked {
            need: Need::Migration(self.need()),
            snapshot_level: None,
            table: self.table.map(str::to_owned),
            check: self.sender(self.first),
            act: self.sender(self.last()),
        }
    }

    /// Returns the changes to try, the best first. `query` reads the catalog.
    pub(super) fn candidates(
        &mut self,
        query: impl FnOnce(&str) -> Option<Vec<Row>>,
    ) -> Vec<Candidate> {
        let mut all = Vec::new();
        if self.role == Role::Deadlocked {
            if self.dialect == Dialect::Postgres {
                self.plan = LockPlan::new(&query(PARTITIONS).unwrap_or_default());
            }
            self.add_deadlock(self.trace, self.session);
            all.push(self.lock_in_order());
        }
        if matches!(self.role, Role::Deadlocked | Role::HeadsQueue) {
            all.extend(self.timeouts().into_iter().map(|sql| self.limit_wait(sql)));
        }
        if self.role == Role::Deadlocked && self.dialect == Dialect::Postgres {
            all.push(self.lock(self.plan.locks(), true));
        }
        all.into_iter().flatten().collect()
    }

    /// Returns an improved candidate to try after the search with `failed` has found `violation`.
    /// If `failed` locks tables and `violation` is another deadlock, the new candidate also locks
    /// the tables of that deadlock. Returns `None` if there is nothing new to try.
    pub(super) fn refine(
        &mut self,
        failed: &Candidate,
        violation: &Violation,
    ) -> Option<Candidate> {
        let Change::TableLocks { is_nowait, .. } = failed.change else {
            return None;
        };
        let trace = violation.trace.as_deref()?;
        let mut sessions = trace.sessions.iter();
        let (session, _) = sessions.find(|(_, label)| label == self.last().session)?;
        if !is_deadlock(&Vec::from_iter(trace.waits())) {
            return None;
        }
        let is_new = self.add_deadlock(trace, *session);
        if is_nowait {
            // Compare with `failed` instead of using `is_new`, because other candidates may have
            // extended the plan since `failed` was derived from it.
            let next = self.lock(self.plan.locks(), true);
            next.filter(|next| next != failed)
        } else {
            self.lock_in_order().filter(|_| is_new)
        }
    }

    /// Checks whether `violation`, which was found while trying a fix, is a deadlock in a later
    /// transaction of the same migration. If so, returns the statement before which that
    /// transaction would have to take its locks.
    ///
    /// The result extends the [advice](Self::advice) to take the locks first, so it is `None` if
    /// the advice is anything else.
    pub(super) fn later_deadlock(&self, case: &Case, violation: &Violation) -> Option<Sender> {
        use MigrationNeed::{LockBeforeStatement, LockTablesFirst};
        if !matches!(self.need(), LockTablesFirst | LockBeforeStatement) {
            return None;
        }
        let history = History::new(case, violation);
        let other = Migration::find(&history, self.dialect)?;
        let is_changed = |sent: &Sent<'_>| sent.site == self.first.site;
        let is_later = other.role == Role::Deadlocked
            && history.before(other.last()).any(is_changed)
            && !other.statements.iter().any(|sent| is_changed(sent));
        is_later.then(|| other.sender(other.first))
    }

    fn lock_in_order(&self) -> Option<Candidate> {
        let mut locks = self.plan.in_order()?;
        if self.dialect != Dialect::Postgres {
            // MySQL acquires the locks in the order of the tables' names, whatever their order in
            // the statement.
            locks.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        self.lock(&locks, false)
    }

    fn lock(&self, locks: &[(String, TableLockMode)], is_nowait: bool) -> Option<Candidate> {
        let first = self.first;
        let is_postgres = self.dialect == Dialect::Postgres;
        let is_batch = first.parts().nth(1).is_some();
        if locks.is_empty() || (is_batch && !is_postgres) {
            return None;
        }
        let statements = lock_statements(locks, is_nowait, &first.statement);
        let action = match first.transaction {
            _ if !is_postgres => Action::Surround(statements, Some("UNLOCK TABLES")),
            Some(_) => Action::Surround(statements, None),
            None if is_batch => Action::Insert(statements),
            None => Action::Surround(statements, Some("COMMIT")),
        };
        let change = Change::TableLocks {
            tables: locks.iter().map(|(table, _)| table.clone()).collect(),
            is_nowait,
            has_lock_timeout: self.has_lock_timeout(),
            dialect: self.dialect,
            changes_schema: self.changes_schema,
        };
        self.candidate(change, action)
    }

    /// Returns the statements that limit the wait for a lock, the longest limit first.
    fn timeouts(&self) -> Vec<String> {
        // `lock_wait_timeout` is in whole seconds. Its minimum is 1 on MySQL and 0 on MariaDB.
        let seconds = |count: u8| format!("SET SESSION lock_wait_timeout = {count}");
        match (self.dialect, self.first.transaction) {
            (Dialect::Postgres, Some(_)) => {
                vec![format!("SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'")]
            }
            (Dialect::Postgres, None) => vec![format!("SET lock_timeout = '{LOCK_TIMEOUT}'")],
            (Dialect::MariaDb, _) => vec![seconds(1), seconds(0)],
            _ => vec![seconds(1)],
        }
    }

    fn limit_wait(&self, sql: String) -> Option<Candidate> {
        let change = Change::LockTimeout {
            dialect: self.dialect,
            changes_schema: self.changes_schema,
        };
        // A session-level timeout must be reset, or it would apply to later statements too. If one
        // of those is `CREATE INDEX CONCURRENTLY`, a timeout would leave an invalid index.
        let reset = match (self.dialect, self.first.transaction) {
            (Dialect::Postgres, Some(_)) => None,
            (Dialect::Postgres, None) => Some("RESET lock_timeout"),
            _ => Some("SET SESSION lock_wait_timeout = DEFAULT"),
        };
        self.candidate(change, Action::Surround(vec![sql], reset))
    }

    /// Returns whether only one of its statements so far can have taken a lock.
    fn is_one_statement(&self) -> bool {
        let parts = self.statements.iter().flat_map(|sent| sent.parts());
        let may_lock =
            |part: &Statement<'_>| part.transaction_control().is_none() && !part.is(0, &["set"]);
        parts.filter(may_lock).count() == 1
    }

    /// Returns whether a wait is for a relation that is not a table. `LOCK TABLE` rejects a sequence or an
    /// index, and cannot lock a view without its tables.
    fn has_unlockable_relation(&self) -> bool {
        self.trace.waits().any(|wait| {
            let mut relations = wait.obstacle.and_then(table_of).into_iter();
            relations.any(|name| wait.state.non_tables.iter().any(|other| other == name))
        })
    }

    /// Returns whether its session has a `lock_timeout` during the waits.
    fn has_lock_timeout(&self) -> bool {
        let mut waits = self.trace.waits();
        waits.any(|wait| wait.state.with_lock_timeout.contains(&self.session))
    }

    fn candidate(&self, change: Change, action: Action) -> Option<Candidate> {
        let first = self.first;
        // A `CONCURRENTLY` statement gets no fix. It cannot run in the transaction that
        // `LOCK TABLE` needs, and a timeout would leave an invalid index or a half-detached
        // partition.
        let is_concurrent = first.parts().any(|part| part.has_phrase(&["concurrently"]));
        // An edit applies to the statements of the same form in every program. If another process
        // sends such a statement too, the fix would not be limited to the migration.
        let mut alike = self.history.alike(first);
        let is_shared = alike.any(|other| other.site.process != first.site.process);
        if is_concurrent || is_shared {
            return None;
        }
        let edit = Edit {
            site: first.site.clone(),
            sender: self.sender(first),
            begins: matches!(action, Action::Surround(_, Some("COMMIT"))),
            action,
            encloses: false,
            may_deadlock_on_gaps: false,
            admits_new_rows: false,
            needs_read_committed: false,
        };
        let edits = vec![edit];
        Some(Candidate { change, edits })
    }
}

/// Returns the statements that take `locks` in this order, with names in the style of `like`.
fn lock_statements(
    locks: &[(String, TableLockMode)],
    is_nowait: bool,
    like: &Statement<'_>,
) -> Vec<String> {
    let names = |locks: &[(String, TableLockMode)], suffix: &str| {
        let names = locks.iter().map(|(table, _)| quote(table, like) + suffix);
        Vec::from_iter(names).join(", ")
    };
    if like.dialect() != Dialect::Postgres {
        return vec![format!("LOCK TABLES {}", names(locks, " WRITE"))];
    }
    let nowait = if is_nowait { " NOWAIT" } else { "" };
    let statement = |group: &[(String, TableLockMode)]| {
        let mode = group[0].1.keywords()?;
        let names = names(group, "");
        Some(format!("LOCK TABLE {names} IN {mode} MODE{nowait}"))
    };
    let groups = locks.chunk_by(|(_, a), (_, b)| a == b);
    groups.filter_map(statement).collect()
}
