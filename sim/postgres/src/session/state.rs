//! Per-session state: the transaction block, settings and the request in flight.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Request, Response};
use rowlock_engine::dataflow::View;
use rowlock_engine::protocol::ResultType;
use rowlock_engine::world::{Digest, World};
use rowlock_model::preemption::PreemptionPoint;
use rowlock_model::{DbError, Isolation, QueryResult, TransactionStatus};
use rowlock_sql_postgres::plan::types::Type;

use super::notify::NotifyState;
use super::report::Unreported;
use super::settings::{SettingStack, Settings};
use crate::exec::CacheKey;
use crate::optimizer::statistics::RetainedStats;
use crate::session::version::TransactionTimer;
use crate::utility::cursor::Cursor;
use crate::{Object, RelId, Snapshot, StatementJournal, Store};

/// The state of a session's transaction block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum BlockState {
    /// No block is open. Each statement runs in its own transaction.
    #[default]
    Idle,
    /// Inside a multi-statement message or a pipeline, which runs as one transaction without
    /// `BEGIN`.
    Implicit,
    /// After `BEGIN`.
    Open,
    /// After `BEGIN` and an error. Only ending the transaction or rolling back to a savepoint is
    /// allowed.
    Failed,
}

/// The characteristics of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TransactionModes {
    /// The isolation level.
    pub(crate) isolation: Isolation,
    /// `READ ONLY`.
    pub(crate) read_only: bool,
    /// `DEFERRABLE`.
    pub(crate) deferrable: bool,
}

/// The current transaction: an open block or that of a single running statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    /// The transaction characteristics.
    pub(crate) modes: TransactionModes,
    /// The start time (`now()`) in microseconds since the Unix epoch.
    pub(crate) start_micros: i64,
    /// The snapshot of the first query, at REPEATABLE READ.
    pub(crate) snapshot: Option<Snapshot>,
    /// Whether a query has run, which fixes the isolation level.
    pub(crate) queried: bool,
    /// The timer of `transaction_timeout`.
    pub(crate) timer: TransactionTimer,
}

/// An open savepoint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Savepoint {
    /// The savepoint name.
    pub(crate) name: Arc<str>,
    /// The `READ ONLY` setting when the savepoint was created, which `ROLLBACK TO` restores.
    pub(crate) read_only: bool,
}

/// A foreign key check that is deferred until the end of the transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeferredCheck {
    /// The table that the constraint is defined on.
    pub(crate) table: RelId,
    /// The name of the constraint.
    pub(crate) constraint: Arc<str>,
    /// The event that requires the check.
    pub(crate) event: crate::exec::RowEvent,
    /// The table that was modified.
    pub(crate) changed: RelId,
    /// The new version, or the old one for a deleted row.
    pub(crate) version: crate::VersionId,
    /// The nesting level that queued the check.
    pub(crate) level: u8,
}

/// The reason why a request in flight is suspended.
#[derive(Clone, Debug)]
pub(crate) enum WaitReason {
    /// It waits for a heavyweight lock. The store holds the lock request.
    Lock,
    /// It waits for a safe snapshot (`SERIALIZABLE READ ONLY DEFERRABLE`).
    SafeSnapshot,
    /// It was preempted at this point.
    Pause(PreemptionPoint),
    /// It sleeps in `pg_sleep` until this time.
    Sleep(i64),
    /// Another session canceled or terminated it. This response is returned on resume.
    Interrupted(Box<Response>),
}

/// A request that has started and is suspended.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    /// The original request.
    pub(crate) request: Request,
    /// For a batch, the results of the statements before the suspended one.
    pub(crate) results: Vec<QueryResult>,
    /// The journal of the suspended statement.
    pub(crate) journal: StatementJournal,
    /// The reason for the wait.
    pub(crate) waiting: WaitReason,
    /// The start of the current wait, for `lock_timeout`.
    pub(crate) since_micros: i64,
    /// The position of a lock wait among those in progress, counted from 1 and from the first one
    /// that has a timeout. It is 0 for the earlier ones, whose order has no effect.
    pub(crate) wait_rank: u8,
    /// The number of the statement's lock waits, if it has a timeout and has only locked tables so
    /// far. See `Postgres::count_lock_waits`.
    pub(crate) lock_waits: Option<u8>,
    /// Whether this wait began before such a statement of another session, or before one with a
    /// `statement_timeout`.
    pub(crate) has_head_start: bool,
    /// The start of the statement, for `statement_timeout` and `statement_timestamp()`.
    pub(crate) start_micros: i64,
    /// The stamp of the schema that the statement was planned with.
    pub(crate) stamp: u64,
    /// The number of the statement's notices that were already sent.
    pub(crate) notices_sent: usize,
    /// The tables that the statement inserts into, whose indexes it has locked.
    pub(crate) insert_targets: Vec<RelId>,
    /// The result of a statement that has finished and is paused before its implicit commit.
    pub(crate) uncommitted: Option<QueryResult>,
}

/// Session details that `pg_stat_activity` shows but that do not affect execution.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Activity {
    /// When the session was opened. All times here are in microseconds since the Unix epoch.
    pub(crate) opened_micros: i64,
    /// The most recent query text.
    pub(crate) query: Option<Arc<str>>,
    /// When that query was sent.
    pub(crate) query_micros: i64,
    /// When the session last started or finished a statement.
    pub(crate) change_micros: i64,
}

/// The sequence values and random values that the session has generated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct GeneratedValues {
    /// The last value obtained from each sequence (`currval`).
    pub(crate) values: BTreeMap<RelId, i64>,
    /// The most recently used sequence (`lastval`).
    pub(crate) last: Option<RelId>,
    /// The number of random `uuid` values generated.
    pub(crate) uuids: u64,
}

impl GeneratedValues {
    /// Returns a copy without the sequence values. Random values must not repeat, so their count is
    /// kept.
    pub(crate) fn discarded(&self) -> Rc<GeneratedValues> {
        Rc::new(GeneratedValues {
            uuids: self.uuids,
            ..GeneratedValues::default()
        })
    }

    /// Adds the parts that the active view does not omit to `digest`.
    fn digest(&self, digest: &mut Digest) {
        let (omits_uuids, omits_sequences) = View::omitted_session_state();
        if !omits_uuids {
            self.uuids.hash(digest);
        }
        if !omits_sequences {
            (&self.values, self.last).hash(digest);
        }
    }
}

/// A statement prepared with `PREPARE`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreparedText {
    /// The statement text.
    pub(crate) statement: Arc<str>,
    /// The declared or inferred types of all parameters.
    pub(crate) types: Vec<Type>,
    /// The result type at the time of `PREPARE`.
    pub(crate) result_type: ResultType,
}

/// The executor's state for one session.
///
/// It is copied on the first write after a mark, so large or rarely changing parts are shared.
#[derive(Clone, Debug)]
pub struct SessionState {
    pub(crate) settings: SettingStack,
    pub(crate) block: BlockState,
    /// The open transaction, including a failed one.
    pub(crate) transaction: Option<Transaction>,
    pub(crate) savepoints: Vec<Savepoint>,
    pub(crate) pending: Option<Rc<PendingRequest>>,
    /// The error that terminated the session, if any.
    pub(crate) terminated: Option<Box<DbError>>,
    /// When the last request ended.
    pub(crate) idle_since_micros: i64,
    /// The data shown in `pg_stat_activity`.
    pub(crate) activity: Activity,
    pub(crate) generated: Rc<GeneratedValues>,
    pub(crate) deferred: Rc<Vec<DeferredCheck>>,
    /// The modes set by `SET CONSTRAINTS`, by constraint name. The empty name means `ALL`.
    pub(crate) deferrals: Rc<BTreeMap<Arc<str>, bool>>,
    pub(crate) prepared: Rc<BTreeMap<Arc<str>, PreparedText>>,
    /// What the session has cached, as far as it affects locks or results, each with a hash of the
    /// definitions that it depends on.
    pub(crate) cache: Rc<BTreeMap<CacheKey, u128>>,
    pub(crate) cursors: Rc<BTreeMap<Arc<str>, Cursor>>,
    pub(crate) notify: Rc<NotifyState>,
    /// The statistics that the pending request was planned with, if they have changed since.
    pub(crate) retained_stats: Option<RetainedStats>,
    /// The messages that have not been sent to the client, if it speaks the wire protocol.
    pub(crate) unreported: Option<Rc<Unreported>>,
    /// The number of earlier connections that have had the ID of this session.
    pub(crate) predecessors: u32,
}

impl Default for SessionState {
    fn default() -> SessionState {
        let settings = Settings::new(Isolation::ReadCommitted);
        SessionState::new(SettingStack::new(settings), 0)
    }
}

impl SessionState {
    /// Creates the state of a newly opened session.
    pub(crate) fn new(settings: SettingStack, now_micros: i64) -> SessionState {
        SessionState {
            settings,
            block: BlockState::Idle,
            transaction: None,
            savepoints: Vec::new(),
            pending: None,
            terminated: None,
            idle_since_micros: now_micros,
            activity: Activity {
                opened_micros: now_micros,
                query: None,
                query_micros: now_micros,
                change_micros: now_micros,
            },
            generated: Rc::default(),
            deferred: Rc::default(),
            deferrals: Rc::default(),
            prepared: Rc::default(),
            cache: Rc::default(),
            cursors: Rc::default(),
            notify: Rc::default(),
            retained_stats: None,
            unreported: None,
            predecessors: 0,
        }
    }

    /// Returns the characteristics of a transaction that starts now.
    pub(crate) fn default_modes(&self) -> TransactionModes {
        let settings = self.settings.get();
        TransactionModes {
            isolation: settings.default_isolation,
            read_only: settings.default_read_only,
            deferrable: settings.default_deferrable,
        }
    }

    /// Closes the cursors for which `keep` returns `false`.
    pub(crate) fn retain_cursors(&mut self, keep: impl Fn(&mut Cursor) -> bool) {
        if !self.cursors.is_empty() {
            Rc::make_mut(&mut self.cursors).retain(|_, cursor| keep(cursor));
        }
    }

    /// Resets the per-transaction state when a transaction ends.
    pub(crate) fn close_transaction(&mut self) {
        self.block = BlockState::Idle;
        self.transaction = None;
        self.savepoints.clear();
        if !self.deferred.is_empty() {
            self.deferred = Rc::default();
        }
        if !self.deferrals.is_empty() {
            self.deferrals = Rc::default();
        }
    }

    /// Adds all state that affects the session's future behavior to `digest`. Versions are
    /// identified by [`Store::rank`](crate::Store::rank), so that equal states have equal digests.
    pub fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        if self.predecessors > 0 {
            self.predecessors.hash(digest);
        }
        if let Some(error) = &self.terminated {
            digest.word(1);
            error.code.hash(digest);
            return;
        }
        self.settings.hash(digest);
        if !self.cursors.is_empty() {
            // Rows do not implement `Hash`. Cursors are rare, so hashing their `Debug` output is
            // cheap enough.
            format!("{:?}", self.cursors).hash(digest);
            digest.write_i64(Digest::origin());
        }
        self.block.hash(digest);
        if world.is_exact() {
            // Activity is updated only if a program reads system views.
            self.activity.hash(digest);
        }
        let omits_start = self.awaits_only_commit() && View::omits_unread_times();
        if let Some(transaction) = &self.transaction {
            transaction.modes.hash(digest);
            if omits_start {
                // Another transaction still avoids starting at the same time.
                (transaction.start_micros == Store::server_in(world).now_micros).hash(digest);
            } else {
                digest.timestamp(transaction.start_micros);
            }
            transaction.queried.hash(digest);
            if let Some(due_micros) = transaction.timer.due_micros {
                digest.word(2);
                digest.timestamp(due_micros);
            }
            if let Some(snapshot) = &transaction.snapshot {
                snapshot.digest(world, digest);
            }
        }
        let settings = self.settings.get();
        if settings.idle_session_timeout_ms != 0
            || settings.idle_in_transaction_session_timeout_ms != 0
        {
            digest.timestamp(self.idle_since_micros);
        }
        self.generated.digest(digest);
        self.digest_rare(digest);
        self.notify.digest(world, digest);
        if let Some(pending) = &self.pending {
            pending.digest(world, digest);
            if !omits_start {
                digest.timestamp(pending.start_micros);
            }
        }
        if let Some(unreported) = &self.unreported {
            unreported.digest(self.pending.is_some(), digest);
        }
        if let Some(stats) = &self.retained_stats {
            format!("{stats:?}").hash(digest);
        }
    }

    /// Returns whether a single statement is paused before its implicit commit, and has no timer.
    /// Nothing reads its start time then.
    fn awaits_only_commit(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| {
            pending.uncommitted.is_some()
                && matches!(pending.request, Request::Exec(..))
                && !self.has_timeouts()
        })
    }

    /// Returns whether the session's digest contains a timestamp.
    pub(crate) fn has_timestamps(&self) -> bool {
        self.transaction.is_some()
            || self.pending.is_some()
            || !self.cursors.is_empty()
            || self.has_timeouts()
    }

    /// Digests the fields that are empty in most sessions.
    fn digest_rare(&self, digest: &mut Digest) {
        let has_any = !self.savepoints.is_empty()
            || !self.deferred.is_empty()
            || !self.deferrals.is_empty()
            || !self.prepared.is_empty()
            || !self.cache.is_empty();
        has_any.hash(digest);
        if !has_any {
            return;
        }
        self.savepoints.hash(digest);
        for deferred in self.deferred.iter() {
            deferred.table.hash(digest);
            deferred.constraint.hash(digest);
            deferred.level.hash(digest);
            deferred.event.digest(digest);
            deferred.changed.hash(digest);
        }
        self.deferrals.hash(digest);
        self.prepared.hash(digest);
        if !self.cache.is_empty() {
            self.cache.hash(digest);
        }
    }
}

impl PendingRequest {
    fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        self.request.hash(digest);
        self.results.hash(digest);
        self.journal.digest(world, digest);
        if let Some(waits) = self.lock_waits {
            digest.write_u16(u16::from(waits) << 8 | 5);
        }
        if self.has_head_start {
            digest.write_u8(6);
        }
        match &self.waiting {
            WaitReason::Lock => digest.write_u16(u16::from(self.wait_rank) << 8),
            WaitReason::SafeSnapshot => digest.write_u8(3),
            // The journal's digest already identifies the row.
            WaitReason::Pause(point) => {
                digest.write_u8(4);
                (point.kind, &self.uncommitted).hash(digest);
            }
            WaitReason::Sleep(until) => {
                digest.write_u8(1);
                digest.timestamp(*until);
            }
            WaitReason::Interrupted(response) => {
                digest.write_u8(2);
                response.hash(digest);
            }
        }
        // Only the timers of a lock wait count from its start.
        if !(matches!(self.waiting, WaitReason::Pause(_)) && View::omits_unread_times()) {
            digest.timestamp(self.since_micros);
        }
    }
}

impl SessionState {
    /// Returns the transaction status that the server reports after each message.
    pub(crate) fn status(&self) -> TransactionStatus {
        match self.block {
            BlockState::Idle | BlockState::Implicit => TransactionStatus::Idle,
            BlockState::Open => TransactionStatus::InTransaction,
            BlockState::Failed => TransactionStatus::Failed,
        }
    }
}

impl SessionState {
    /// Returns whether any timeout is configured.
    pub(crate) fn has_timeouts(&self) -> bool {
        let has_setting = !self.settings.is_plain() && self.settings.get().has_timeouts();
        has_setting || (self.pending.is_some() && self.statement_timeout_ms() > 0)
    }

    /// Returns the `statement_timeout` of the pending statement, which may have changed the setting.
    pub(crate) fn statement_timeout_ms(&self) -> i64 {
        let pending = self.pending.as_ref();
        let initial = pending.and_then(|pending| pending.journal.statement_timeout_ms);
        initial.unwrap_or(self.settings.get().statement_timeout_ms)
    }
}
