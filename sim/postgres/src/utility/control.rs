//! Executes transaction control statements, `SET`, `SHOW`, `LOCK TABLE` and other session-level
//! commands.
//!
//! The transaction block is a small state machine ([`BlockState`]). As on the server, each command
//! behaves as follows in each state:
//!
//! | | idle | implicit | open | failed |
//! | --- | --- | --- | --- | --- |
//! | `BEGIN` | opens | opens | warns | 25P02 |
//! | `COMMIT` | warns | warns, commits | commits | rolls back, tag `ROLLBACK` |
//! | `ROLLBACK` | warns | warns, rolls back | rolls back | rolls back |
//! | `SAVEPOINT`, `RELEASE` | 25P01 | 25P01 | succeeds | 25P02 |
//! | `ROLLBACK TO` | 25P01 | 25P01 | succeeds | succeeds |
//! | `PREPARE TRANSACTION` | warns, tag `ROLLBACK` | warns, prepares | prepares | rolls back, tag `ROLLBACK` |
//! | `COMMIT PREPARED`, `ROLLBACK PREPARED` | succeeds | 25001 | 25001 | 25P02 |

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, Notice, QueryResult, Value};
use rowlock_sql_postgres::parse::control::{
    Constraints, Control, RelationName, Setting, TableLockMode, TransactionModes as RequestedModes,
};
use rowlock_sql_postgres::plan::catalog::Catalog as _;
use rowlock_sql_postgres::plan::qualified;

use super::lock_table::{TableLockRequest, resolve_table};
use crate::exec::CacheKey;
use crate::session::notify::ListenAction;
use crate::session::settings::SettingStack;
use crate::session::state::{BlockState, PreparedText, Savepoint, TransactionModes};
use crate::session::statement::{Attempt, Interrupt, Parsed, to_interrupt};
use crate::storage::journal::WaitingSnapshot;
use crate::{LockMode, Postgres, Tag, errors};

/// Returns a transaction-level setting as `SHOW` prints it.
pub(crate) fn transaction_setting(modes: TransactionModes, name: &str) -> Option<Arc<str>> {
    let on_off = |b: bool| if b { "on" } else { "off" };
    let value = match name.to_ascii_lowercase().as_str() {
        "transaction_isolation" => modes.isolation.name(),
        "transaction_read_only" => on_off(modes.read_only),
        "transaction_deferrable" => on_off(modes.deferrable),
        _ => return None,
    };
    Some(value.into())
}

/// Returns whether a statement is allowed in a failed transaction.
pub(crate) fn is_allowed_in_failed_transaction(control: &Control) -> bool {
    matches!(
        control,
        Control::Commit { .. }
            | Control::Rollback { .. }
            | Control::RollbackTo(_)
            | Control::PrepareTransaction(_)
    )
}

/// Returns whether a utility statement takes the transaction's snapshot although it runs no query.
/// Most do (see `PlannedStmtRequiresSnapshot` in the server source).
#[inline]
pub(crate) fn takes_snapshot(control: &Control) -> bool {
    matches!(
        control,
        Control::Discard(_)
            | Control::Close(_)
            | Control::Maintain { .. }
            | Control::Deallocate(_)
            | Control::AlterSequence { .. }
            | Control::SetFastUpdate { .. }
            | Control::CreateRole { .. }
            | Control::DropRoles { .. }
            | Control::Grant { .. }
    )
}

pub(crate) fn lock_mode(mode: TableLockMode) -> LockMode {
    match mode {
        TableLockMode::AccessShare => LockMode::AccessShare,
        TableLockMode::RowShare => LockMode::RowShare,
        TableLockMode::RowExclusive => LockMode::RowExclusive,
        TableLockMode::ShareUpdateExclusive => LockMode::ShareUpdateExclusive,
        TableLockMode::Share => LockMode::Share,
        TableLockMode::ShareRowExclusive => LockMode::ShareRowExclusive,
        TableLockMode::Exclusive => LockMode::Exclusive,
        TableLockMode::AccessExclusive => LockMode::AccessExclusive,
    }
}

fn warn(result: QueryResult, message: &str) -> QueryResult {
    let mut notices = result.notices.to_vec();
    notices.push(Notice {
        severity: "WARNING".into(),
        message: message.into(),
    });
    QueryResult {
        notices: notices.into(),
        ..result
    }
}

/// Command tags that most transactions use, allocated once.
static BEGIN: LazyLock<Arc<str>> = LazyLock::new(|| "BEGIN".into());
static COMMIT: LazyLock<Arc<str>> = LazyLock::new(|| "COMMIT".into());

#[inline]
fn tagged(tag: &Arc<str>) -> QueryResult {
    QueryResult {
        columns: Arc::default(),
        rows: Arc::default(),
        affected: 0,
        tag: Arc::clone(tag),
        notices: Arc::default(),
    }
}

const NO_TRANSACTION: &str = "there is no transaction in progress";

impl Postgres {
    /// Executes a control statement.
    pub(crate) fn control(
        &mut self,
        session: SessionId,
        control: &Control,
        parsed: &Parsed,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let block = self.store.session(session).block;
        match control {
            Control::Begin { modes, start } => {
                self.begin_block(session, block, *modes, *start, attempt)
            }
            Control::Commit { chain } => self.commit_block(session, *chain, attempt),
            Control::Rollback { chain } => self.rollback_block(session, *chain, attempt),
            Control::Savepoint(name) => {
                if block != BlockState::Open {
                    return Err(errors::only_in_transaction_block("SAVEPOINT").into());
                }
                self.store.check_subtransaction_depth(session)?;
                self.push_savepoint(session, name);
                Ok(QueryResult::tag("SAVEPOINT"))
            }
            Control::Release(name) => self.release(session, name),
            Control::RollbackTo(name) => self.rollback_to(session, name),
            Control::SetTransaction(modes) => self.set_transaction(session, block, *modes, attempt),
            Control::SetCharacteristics(modes) => {
                self.set_characteristics(session, *modes, attempt)
            }
            Control::Set { local, name, value } => self.set(session, *local, name, value, attempt),
            Control::Reset(name) => {
                self.open_transaction(session, attempt);
                let settings = &mut self.store.session_mut(session).settings;
                match name {
                    Some(name) => settings.reset(name, false)?,
                    None => settings.reset_all(),
                }
                Ok(QueryResult::tag("RESET"))
            }
            Control::Show(name) => self.show(session, name.as_deref(), parsed),
            Control::SetConstraints {
                constraints,
                deferred,
            } => self.set_constraints(session, constraints, *deferred, attempt),
            Control::LockTable {
                tables,
                only,
                mode,
                nowait,
            } => {
                let request = TableLockRequest::new(tables, only, *mode, *nowait);
                self.lock_table(session, &request, attempt)
            }
            Control::Discard(target) => self.discard(session, target),
            Control::Declare { .. } => self.declare(session, parsed, None, attempt),
            Control::Call { .. } => Err(unsupported_statement("bind parameters in CALL", parsed)),
            Control::Copy(_) => Err(unsupported_statement("the statement COPY", parsed)),
            Control::Fetch {
                name,
                direction,
                is_move: moves,
            } => self.fetch(session, name, *direction, *moves),
            Control::Close(name) => self.close(session, name.as_deref()),
            Control::Maintain {
                vacuum,
                full,
                analyze,
                tables,
            } => {
                let result = self.maintain(session, *vacuum, *full, tables, parsed, attempt)?;
                self.update_stats(session, tables, *analyze)?;
                Ok(result)
            }
            Control::Prepare {
                name,
                types,
                statement,
                ..
            } => {
                let statement = self.analyze(session, statement, types, attempt)?;
                self.prepare_named(session, name, statement)
            }
            Control::Deallocate(name) => self.deallocate(session, name.as_deref()),
            Control::Execute { .. } => unreachable!("EXECUTE is resolved earlier"),
            Control::AlterSequence {
                name,
                if_exists,
                changes,
            } => self.alter_sequence(session, name, *if_exists, changes, attempt),
            Control::SetFastUpdate {
                name,
                if_exists,
                on,
            } => self.set_fast_update(session, name, *if_exists, *on, attempt),
            Control::CreateRole { name, superuser } => {
                self.create_role(session, name, *superuser, attempt)
            }
            Control::DropRoles { names, if_exists } => {
                self.drop_roles(session, names, *if_exists, attempt)
            }
            Control::Grant {
                is_grant: grants,
                privileges,
                tables,
                roles,
            } => self.grant(session, *grants, privileges, tables, roles, attempt),
            Control::PrepareTransaction(identifier) => {
                self.prepare_transaction(session, identifier, attempt)
            }
            Control::CommitPrepared(identifier) => self.finish_prepared(block, identifier, true),
            Control::RollbackPrepared(identifier) => self.finish_prepared(block, identifier, false),
            Control::Listen(channel) => {
                self.open_transaction(session, attempt);
                // A notification names its sender, and an idle listener still receives it.
                self.store.observe_sessions();
                let action = ListenAction::Listen(Arc::clone(channel));
                self.store.queue_listen_action(session, action);
                Ok(QueryResult::tag("LISTEN"))
            }
            Control::Unlisten(channel) => {
                self.open_transaction(session, attempt);
                let action = channel
                    .clone()
                    .map_or(ListenAction::UnlistenAll, ListenAction::Unlisten);
                self.store.queue_listen_action(session, action);
                Ok(QueryResult::tag("UNLISTEN"))
            }
            Control::Notify { channel, payload } => {
                errors::check_notification(channel, payload)?;
                self.open_transaction(session, attempt);
                self.store.notify(session, channel, payload);
                Ok(QueryResult::tag("NOTIFY"))
            }
        }
    }

    /// Executes `BEGIN`, or `START TRANSACTION` if `start` is set.
    fn begin_block(
        &mut self,
        session: SessionId,
        block: BlockState,
        modes: RequestedModes,
        start: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let result = if start {
            QueryResult::tag("START TRANSACTION")
        } else {
            tagged(&BEGIN)
        };
        let running = block == BlockState::Open;
        self.open_transaction(session, attempt);
        if !running {
            // This timestamp is the value of `now()` for the whole transaction.
            self.store.now_micros();
            self.store.session_mut(session).block = BlockState::Open;
        }
        self.set_modes(session, modes)?;
        Ok(if running {
            warn(result, "there is already a transaction in progress")
        } else {
            result
        })
    }

    /// Executes `SET TRANSACTION`.
    fn set_transaction(
        &mut self,
        session: SessionId,
        block: BlockState,
        modes: RequestedModes,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let result = QueryResult::tag("SET");
        if block == BlockState::Idle {
            return Ok(warn(
                result,
                "SET TRANSACTION can only be used in transaction blocks",
            ));
        }
        self.open_transaction(session, attempt);
        self.set_modes(session, modes)?;
        Ok(result)
    }

    /// Executes `SET SESSION CHARACTERISTICS AS TRANSACTION`.
    fn set_characteristics(
        &mut self,
        session: SessionId,
        modes: RequestedModes,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.open_transaction(session, attempt);
        let settings = &mut self.store.session_mut(session).settings;
        let on_off = |b: bool| if b { "on" } else { "off" };
        if let Some(isolation) = modes.isolation {
            settings.set("default_transaction_isolation", isolation.name(), false)?;
        }
        if let Some(read_only) = modes.read_only {
            settings.set("default_transaction_read_only", on_off(read_only), false)?;
        }
        if let Some(deferrable) = modes.deferrable {
            settings.set("default_transaction_deferrable", on_off(deferrable), false)?;
        }
        Ok(QueryResult::tag("SET"))
    }

    /// Executes `VACUUM` or `ANALYZE`, which only take their table locks.
    fn maintain(
        &mut self,
        session: SessionId,
        vacuum: bool,
        full: bool,
        tables: &[RelationName],
        parsed: &Parsed,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let tag = if vacuum { "VACUUM" } else { "ANALYZE" };
        if vacuum && self.store.session(session).block != BlockState::Idle {
            return Err(errors::not_in_transaction_block("VACUUM").into());
        }
        self.store.reject_if_not_superuser(session, tag)?;
        let schema = self.schema(session);
        for name in tables {
            let id = self.resolve_table(session, name)?;
            let has_inheritance = schema
                .tables
                .get(&id)
                .is_some_and(|t| !t.parents.is_empty() || !schema.children(t.id).is_empty());
            if has_inheritance {
                return Err(unsupported_statement(
                    &format!("{tag} of tables with inheritance"),
                    parsed,
                ));
            }
        }
        let mode = if full {
            TableLockMode::AccessExclusive
        } else {
            TableLockMode::ShareUpdateExclusive
        };
        if vacuum && !full {
            attempt.journal.waiting_snapshot = WaitingSnapshot::Ignored;
        }
        self.open_transaction(session, attempt);
        match tables {
            [] => self.lock_all_tables(session, lock_mode(mode), attempt)?,
            _ => self.lock_only(session, tables, mode, attempt)?,
        }
        for name in tables.iter().filter(|_| !vacuum) {
            let indexes = Tag::Indexes(self.resolve_table(session, name)?);
            self.store
                .record_lock_for_views(session, indexes, LockMode::AccessShare);
        }
        Ok(QueryResult::tag(tag))
    }

    fn commit_block(
        &mut self,
        session: SessionId,
        chain: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let (block, modes) = self.block_and_modes(session);
        match block {
            BlockState::Idle | BlockState::Implicit if chain => {
                Err(errors::only_in_transaction_block("COMMIT AND CHAIN").into())
            }
            BlockState::Idle => Ok(warn(QueryResult::tag("COMMIT"), NO_TRANSACTION)),
            BlockState::Implicit | BlockState::Open => {
                // If this is the first statement of a message, there may be nothing to commit.
                if self.store.xact(session).is_open() {
                    self.commit(session, attempt)?;
                }
                self.chain(session, chain.then_some(modes), attempt);
                let result = tagged(&COMMIT);
                Ok(if block == BlockState::Implicit {
                    warn(result, NO_TRANSACTION)
                } else {
                    result
                })
            }
            BlockState::Failed => {
                self.store.abort_block(session);
                self.chain(session, chain.then_some(modes), attempt);
                Ok(QueryResult::tag("ROLLBACK"))
            }
        }
    }

    fn rollback_block(
        &mut self,
        session: SessionId,
        chain: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let (block, modes) = self.block_and_modes(session);
        let result = QueryResult::tag("ROLLBACK");
        match block {
            BlockState::Idle | BlockState::Implicit if chain => {
                Err(errors::only_in_transaction_block("ROLLBACK AND CHAIN").into())
            }
            BlockState::Idle => Ok(warn(result, NO_TRANSACTION)),
            BlockState::Implicit => {
                self.store.abort_block(session);
                Ok(warn(result, NO_TRANSACTION))
            }
            BlockState::Open | BlockState::Failed => {
                self.store.abort_block(session);
                self.chain(session, chain.then_some(modes), attempt);
                Ok(result)
            }
        }
    }

    fn prepare_transaction(
        &mut self,
        session: SessionId,
        identifier: &Arc<str>,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let block = self.store.session(session).block;
        match block {
            BlockState::Idle => Ok(warn(QueryResult::tag("ROLLBACK"), NO_TRANSACTION)),
            BlockState::Failed => {
                self.store.abort_block(session);
                Ok(QueryResult::tag("ROLLBACK"))
            }
            BlockState::Implicit | BlockState::Open => {
                self.open_transaction(session, attempt);
                self.prepare(session, identifier, attempt)?;
                let result = QueryResult::tag("PREPARE TRANSACTION");
                Ok(match block {
                    BlockState::Implicit => warn(result, NO_TRANSACTION),
                    _ => result,
                })
            }
        }
    }

    /// Executes `COMMIT PREPARED` or `ROLLBACK PREPARED`.
    fn finish_prepared(
        &mut self,
        block: BlockState,
        identifier: &str,
        commits: bool,
    ) -> Result<QueryResult, Interrupt> {
        let tag = if commits {
            "COMMIT PREPARED"
        } else {
            "ROLLBACK PREPARED"
        };
        if block != BlockState::Idle {
            return Err(errors::not_in_transaction_block(tag).into());
        }
        self.store.finish_prepared(identifier, commits)?;
        Ok(QueryResult::tag(tag))
    }

    #[inline]
    fn block_and_modes(&self, session: SessionId) -> (BlockState, TransactionModes) {
        let state = self.store.session(session);
        let modes = state
            .transaction
            .map_or_else(|| state.default_modes(), |t| t.modes);
        (state.block, modes)
    }

    /// Implements `AND CHAIN`: if `modes` is given, starts a new transaction with those
    /// characteristics.
    #[inline]
    fn chain(
        &mut self,
        session: SessionId,
        modes: Option<TransactionModes>,
        attempt: &mut Attempt,
    ) {
        let Some(modes) = modes else { return };
        self.open_transaction(session, attempt);
        let state = self.store.session_mut(session);
        state.block = BlockState::Open;
        if let Some(transaction) = &mut state.transaction {
            transaction.modes = modes;
        }
    }

    fn push_savepoint(&mut self, session: SessionId, name: &Arc<str>) {
        self.store.push_level(session);
        let state = self.store.session_mut(session);
        let read_only = state.transaction.is_some_and(|t| t.modes.read_only);
        state.settings.push();
        state.savepoints.push(Savepoint {
            name: Arc::clone(name),
            read_only,
        });
    }

    fn savepoint(&self, session: SessionId, name: &str) -> Result<usize, DbError> {
        let savepoints = &self.store.session(session).savepoints;
        savepoints
            .iter()
            .rposition(|s| &*s.name == name)
            .ok_or_else(|| errors::no_savepoint(name))
    }

    fn release(&mut self, session: SessionId, name: &str) -> Result<QueryResult, Interrupt> {
        if self.store.session(session).block != BlockState::Open {
            return Err(errors::only_in_transaction_block("RELEASE SAVEPOINT").into());
        }
        let at = self.savepoint(session, name)?;
        while self.store.session(session).savepoints.len() > at {
            let level = self.store.session(session).savepoints.len() as u8;
            self.store.release_level(session);
            self.store.release_catalog(session, level);
            let state = self.store.session_mut(session);
            if let (Some(savepoint), Some(transaction)) =
                (state.savepoints.pop(), &mut state.transaction)
            {
                transaction.modes.read_only = savepoint.read_only;
            }
            state.settings.release();
            for deferred in Rc::make_mut(&mut state.deferred) {
                deferred.level = deferred.level.min(level - 1);
            }
        }
        Ok(QueryResult::tag("RELEASE"))
    }

    fn rollback_to(&mut self, session: SessionId, name: &str) -> Result<QueryResult, Interrupt> {
        let block = self.store.session(session).block;
        if !matches!(block, BlockState::Open | BlockState::Failed) {
            return Err(errors::only_in_transaction_block("ROLLBACK TO SAVEPOINT").into());
        }
        let at = self.savepoint(session, name)?;
        let savepoint = self.store.session(session).savepoints[at].clone();
        while self.store.xact(session).levels.len() > at + 1 {
            self.store.rollback_savepoint(session);
        }
        let state = self.store.session_mut(session);
        state.savepoints.truncate(at);
        state.block = BlockState::Open;
        if let Some(transaction) = &mut state.transaction {
            transaction.modes.read_only = savepoint.read_only;
        }
        self.push_savepoint(session, &savepoint.name);
        Ok(QueryResult::tag("ROLLBACK"))
    }

    /// Applies the requested characteristics to the open transaction.
    fn set_modes(&mut self, session: SessionId, requested: RequestedModes) -> Result<(), DbError> {
        if requested == RequestedModes::default() {
            return Ok(());
        }
        let state = self.store.session_mut(session);
        let in_savepoint = !state.savepoints.is_empty();
        let Some(transaction) = &mut state.transaction else {
            return Ok(());
        };
        if let Some(isolation) = requested.isolation
            && isolation != transaction.modes.isolation
        {
            if transaction.queried {
                return Err(errors::isolation_after_query());
            }
            if in_savepoint {
                return Err(errors::isolation_in_subtransaction());
            }
            transaction.modes.isolation = isolation;
        }
        if let Some(read_only) = requested.read_only {
            if !read_only && transaction.modes.read_only {
                if in_savepoint {
                    return Err(errors::read_write_inside_read_only());
                }
                if transaction.queried {
                    return Err(errors::read_write_after_query());
                }
            }
            transaction.modes.read_only = read_only;
        }
        if let Some(deferrable) = requested.deferrable {
            if in_savepoint {
                return Err(errors::deferrable_in_subtransaction());
            }
            if transaction.queried {
                return Err(errors::deferrable_after_query());
            }
            transaction.modes.deferrable = deferrable;
        }
        Ok(())
    }

    fn set(
        &mut self,
        session: SessionId,
        local: bool,
        name: &str,
        value: &Setting,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let result = QueryResult::tag("SET");
        let idle = self.store.session(session).block == BlockState::Idle;
        self.open_transaction(session, attempt);
        if let Some(modes) = transaction_modes(name, value)? {
            // Outside a transaction block, the setting would affect only this statement's own
            // transaction.
            if !idle {
                self.set_modes(session, modes)?;
            }
            return Ok(result);
        }
        if let ("role", Setting::Values(values)) = (name, value) {
            let schema = self.schema(session);
            let unknown = values
                .iter()
                .find(|r| &***r != "none" && !schema.has_role(r));
            if let Some(role) = unknown {
                let message = format!("role \"{role}\" does not exist");
                return Err(DbError::postgres("22023", message).into());
            }
        }
        let settings = &mut self.store.session_mut(session).settings;
        assign_setting(settings, name, value, local)?;
        Ok(if local && idle {
            warn(result, "SET LOCAL can only be used in transaction blocks")
        } else {
            result
        })
    }

    pub(crate) fn show(
        &mut self,
        session: SessionId,
        name: Option<&str>,
        parsed: &Parsed,
    ) -> Result<QueryResult, Interrupt> {
        let Some(name) = name else {
            return Err(unsupported_statement("SHOW ALL", parsed));
        };
        self.store.observe_setting(name);
        if let Some(usage) = &mut self.store.usage {
            // The analysis has not seen the value, which may be the name of a process.
            usage.observe_identifiers();
        }
        let (_, modes) = self.block_and_modes(session);
        let value = match transaction_setting(modes, name) {
            Some(value) => value,
            None => self.store.session(session).settings.get().show(name)?,
        };
        let name = match name {
            "timezone" => "TimeZone",
            "datestyle" => "DateStyle",
            "intervalstyle" => "IntervalStyle",
            other => other,
        };
        Ok(QueryResult {
            columns: [Column {
                name: name.into(),
                type_name: "text".into(),
            }]
            .into(),
            rows: [[Value::Text(value)].into()].into(),
            ..QueryResult::tag("SHOW")
        })
    }

    fn set_constraints(
        &mut self,
        session: SessionId,
        constraints: &Constraints,
        deferred: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let result = QueryResult::tag("SET CONSTRAINTS");
        self.open_transaction(session, attempt);
        let schema = self.schema(session);
        let names: Vec<Arc<str>> = match constraints {
            Constraints::All => vec!["".into()],
            Constraints::Named(names) => {
                let mut all = Vec::new();
                for name in names {
                    all.extend(schema.constraints_to_set(name, deferred)?);
                }
                all
            }
        };
        if matches!(
            self.store.session(session).block,
            BlockState::Idle | BlockState::Implicit
        ) {
            return Ok(warn(
                result,
                "SET CONSTRAINTS can only be used in transaction blocks",
            ));
        }
        if !deferred {
            let all = names.iter().any(|n| n.is_empty());
            self.run_deferred(session, attempt, |d| all || names.contains(&d.constraint))?;
        }
        let state = self.store.session_mut(session);
        let deferrals = Rc::make_mut(&mut state.deferrals);
        for name in names {
            if name.is_empty() {
                deferrals.clear();
            }
            deferrals.insert(name, deferred);
        }
        Ok(result)
    }

    /// Resolves a table name in a control statement.
    pub(crate) fn resolve_table(
        &mut self,
        session: SessionId,
        name: &RelationName,
    ) -> Result<crate::RelId, DbError> {
        resolve_table(&self.schema(session), name)
    }

    /// Starts a utility statement that changes the catalog. At REPEATABLE READ this takes the
    /// transaction's snapshot.
    pub(crate) fn begin_utility(
        &mut self,
        session: SessionId,
        tag: &str,
        attempt: &mut Attempt,
    ) -> Result<(), Interrupt> {
        self.open_transaction(session, attempt);
        let (_, modes) = self.block_and_modes(session);
        if modes.read_only {
            return Err(errors::read_only_transaction(tag).into());
        }
        self.first_snapshot(session, modes)?;
        Ok(())
    }

    fn lock_table(
        &mut self,
        session: SessionId,
        request: &TableLockRequest<'_>,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        if self.store.session(session).block == BlockState::Idle {
            return Err(errors::only_in_transaction_block("LOCK TABLE").into());
        }
        self.open_transaction(session, attempt);
        let schema = self.schema(session);
        attempt.journal.waiting_snapshot = WaitingSnapshot::Catalog;
        let locked = self
            .store
            .lock_table(&mut attempt.journal, &schema, request);
        locked.map_err(|stop| to_interrupt(stop, None, &attempt.journal))?;
        Ok(QueryResult::tag("LOCK TABLE"))
    }

    /// Locks tables without their descendants.
    pub(super) fn lock_only(
        &mut self,
        session: SessionId,
        tables: &[RelationName],
        mode: TableLockMode,
        attempt: &mut Attempt,
    ) -> Result<(), Interrupt> {
        let schema = self.schema(session);
        let request = TableLockRequest::new(tables, tables, mode, false);
        let locked = self
            .store
            .lock_named_tables(&mut attempt.journal, &schema, &request);
        locked.map_err(|stop| to_interrupt(stop, None, &attempt.journal))
    }

    fn discard(&mut self, session: SessionId, target: &str) -> Result<QueryResult, Interrupt> {
        let tag = format!("DISCARD {target}");
        if target == "ALL" {
            if self.store.session(session).block != BlockState::Idle {
                return Err(errors::not_in_transaction_block("DISCARD ALL").into());
            }
            self.store.unlock_all(session);
            self.store.stop_listening(session);
        }
        if matches!(target, "ALL" | "TEMP" | "TEMPORARY") {
            if self.store.xact(session).is_open() {
                return Err(DbError::unsupported("DISCARD TEMP in a transaction", None).into());
            }
            self.store.discard_temporary(session);
        }
        let state = self.store.session_mut(session);
        if target == "ALL" {
            state.settings.reset("role", false)?;
            state.settings.reset_all();
            state.retain_cursors(|_| false);
            state.prepared = Rc::default();
        }
        if matches!(target, "ALL" | "PLANS") {
            Rc::make_mut(&mut state.cache).retain(|key, _| {
                matches!(
                    key,
                    CacheKey::PartitionConstraint(_) | CacheKey::TableName(_)
                )
            });
        }
        if matches!(target, "ALL" | "SEQUENCES") {
            state.generated = state.generated.discarded();
        }
        Ok(QueryResult::tag(&tag))
    }

    fn prepare_named(
        &mut self,
        session: SessionId,
        name: &Arc<str>,
        statement: PreparedText,
    ) -> Result<QueryResult, Interrupt> {
        let state = self.store.session_mut(session);
        let prepared = Rc::make_mut(&mut state.prepared);
        if prepared.contains_key(name) {
            return Err(DbError::postgres(
                "42P05",
                format!("prepared statement \"{name}\" already exists"),
            )
            .into());
        }
        prepared.insert(Arc::clone(name), statement);
        Ok(QueryResult::tag("PREPARE"))
    }

    fn deallocate(
        &mut self,
        session: SessionId,
        name: Option<&str>,
    ) -> Result<QueryResult, Interrupt> {
        let state = self.store.session_mut(session);
        let Some(name) = name else {
            state.prepared = Rc::default();
            return Ok(QueryResult::tag("DEALLOCATE ALL"));
        };
        if Rc::make_mut(&mut state.prepared).remove(name).is_none() {
            return Err(errors::undefined_prepared(name).into());
        }
        Ok(QueryResult::tag("DEALLOCATE"))
    }
}

pub(crate) fn unsupported_statement(feature: &str, parsed: &Parsed) -> Interrupt {
    DbError::unsupported(feature, Some(parsed.statement.offset)).into()
}

/// Gives a setting the value of a `SET` statement.
pub(crate) fn assign_setting(
    settings: &mut SettingStack,
    name: &str,
    value: &Setting,
    is_local: bool,
) -> Result<(), DbError> {
    let Setting::Values(values) = value else {
        return settings.reset(name, is_local);
    };
    let value = match &values[..] {
        names if name == "search_path" => {
            let names = names.iter().map(|name| qualified::quote_identifier(name));
            names.collect::<Vec<String>>().join(", ").into()
        }
        [value] => Arc::clone(value),
        _ if name == "datestyle" => values.join(", ").into(),
        _ => {
            let message = format!("SET {name} takes only one argument");
            return Err(DbError::postgres("22023", message));
        }
    };
    settings.set(name, &value, is_local)
}

/// Translates `SET transaction_isolation` and related settings into the equivalent
/// `SET TRANSACTION` modes.
fn transaction_modes(name: &str, value: &Setting) -> Result<Option<RequestedModes>, DbError> {
    let text = match value {
        Setting::Values(values) => values.first().map_or("", |v| v).to_ascii_lowercase(),
        Setting::Default => String::new(),
    };
    let on = || match text.as_str() {
        "on" | "true" | "yes" | "1" => Ok(true),
        "off" | "false" | "no" | "0" => Ok(false),
        _ => Err(DbError::postgres(
            "22023",
            format!("parameter \"{name}\" requires a Boolean value"),
        )),
    };
    let mut requested = RequestedModes::default();
    match name {
        "transaction_isolation" => {
            let level = text
                .parse()
                .map_err(|_| errors::invalid_setting(name, &text))?;
            requested.isolation = Some(level);
        }
        "transaction_read_only" => requested.read_only = Some(on()?),
        "transaction_deferrable" => requested.deferrable = Some(on()?),
        _ => return Ok(None),
    }
    Ok(Some(requested))
}
