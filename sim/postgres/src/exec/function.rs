//! Executes functions that depend on or change the server's state, and set-returning functions in
//! `FROM`.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{key_gap, terminated_error};
use rowlock_engine::server_ids::{random, random_uuid};
use rowlock_engine::{interrupt, uncommitted};
use rowlock_model::preemption::PointKind;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation, Sequence, TEMPORARY};
use rowlock_sql_postgres::plan::expr::catalog::CatalogFunction;
use rowlock_sql_postgres::plan::expr::{self, HostFunction, Scope, SetFunction, json};
use rowlock_sql_postgres::plan::qualified;
use rowlock_sql_postgres::plan::types::datetime;
use rowlock_sql_postgres::plan::types::zone::Zone;

use super::{Exec, Stop};
use crate::txn::two_phase::is_dummy_session;
use crate::utility::role::SUPERUSER;
use crate::{AdvisoryKey, Entry, LockMode, LockScope, Store, Tag, WaitPolicy, errors};

/// Returns the value of type `void`.
fn void() -> Value {
    Value::Text("".into())
}

/// Returns the name of the preemption point before a function whose effect other sessions see at
/// once.
fn preemptible_name(function: HostFunction) -> Option<&'static str> {
    match function {
        HostFunction::NextVal => Some("nextval"),
        HostFunction::SetVal => Some("setval"),
        HostFunction::AdvisoryLock { .. } => Some("an advisory lock function"),
        HostFunction::AdvisoryUnlock { .. } | HostFunction::AdvisoryUnlockAll => {
            Some("an advisory unlock function")
        }
        _ => None,
    }
}

/// Returns the next 64 random bits of a session.
fn draw_bits(store: &mut Store, session: SessionId) -> u64 {
    store.draws.record_draw();
    // The bits depend on how many UUIDs the session has generated.
    if let Some(usage) = &mut store.usage {
        usage.observe_identifiers();
    }
    random(session, 2 * store.next_random_index(session))
}

impl Exec<'_> {
    /// Calls a stateful function.
    pub(super) fn function(
        &mut self,
        function: HostFunction,
        args: &[Value],
    ) -> Result<Value, Stop> {
        use HostFunction as F;
        if !function.reads_clock() {
            uncommitted::mark_observed();
        }
        self.observe_call(function)?;
        if let Some(name) = preemptible_name(function) {
            self.store
                .preemption_point(self.run, PointKind::Call, name)?;
        }
        match function {
            F::TransactionTimestamp => {
                self.read_clock();
                Ok(Value::TimestampTz(self.context.transaction_micros))
            }
            F::StatementTimestamp => {
                self.read_clock();
                Ok(Value::TimestampTz(self.context.statement_micros))
            }
            F::ClockTimestamp => {
                // Later than the start of the statement and than the previous reading.
                self.clock_reads += 1;
                self.read_clock();
                let passed = self.clock_reads.min(self.store.remaining_auto_micros());
                self.run
                    .once_value(|| Ok(Value::TimestampTz(self.store.now_micros() + passed)))
            }
            F::NextVal => self.next_value(text(args, 0)),
            F::CurrVal => self.current_value(text(args, 0)),
            F::Unmodeled if self.schema.is_loading && args.len() > 1 => Ok(args[1].clone()),
            F::Unmodeled => Err(DbError::unsupported(text(args, 0), None).into()),
            F::LastVal => self.last_value(),
            F::SetVal => self.set_value(
                text(args, 0),
                int(args, 1),
                args.get(2).and_then(Value::as_bool).unwrap_or(true),
            ),
            F::AdvisoryLock {
                try_lock,
                shared,
                transaction,
            } => self.advisory_lock(args, try_lock, shared, transaction),
            F::AdvisoryUnlock { shared } => self.advisory_unlock(args, shared),
            F::AdvisoryUnlockAll => self.run.once_value(|| {
                self.store.unlock_all(self.session);
                Ok(void())
            }),
            F::Sleep => self.sleep(args),
            F::BackendPid => Ok(Value::Int(self.store.pid(self.session))),
            F::TerminateBackend => self.signal(int(args, 0), terminated_error()),
            F::CancelBackend => self.signal(int(args, 0), errors::canceled_by_user()),
            F::BlockingPids => {
                let of = self.store.session_with_pid(int(args, 0));
                self.run.once_value(|| {
                    let blockers = of.map_or(Vec::new(), |s| blocking_pids(self.store, s));
                    Ok(Value::Array(blockers.into()))
                })
            }
            F::SessionIsBlocked => {
                let of = self.store.session_with_pid(int(args, 0));
                let among = match args.get(1) {
                    Some(Value::Array(pids)) => Arc::clone(pids),
                    _ => [].into(),
                };
                self.run.once_value(|| {
                    let blockers = of.map_or(Vec::new(), |s| blocking_pids(self.store, s));
                    Ok(Value::Bool(blockers.iter().any(|b| among.contains(b))))
                })
            }
            F::CurrentXactId => {
                self.store.ensure_xid(self.session);
                Ok(self.top_xid())
            }
            F::CurrentXactIdIfAssigned => Ok(self.top_xid()),
            F::SnapshotXmin => self.run.once_value(|| {
                let bounds = self.store.xid_bounds();
                Ok(Value::Int(i64::from(bounds.0.0)))
            }),
            F::SnapshotXmax => self.run.once_value(|| {
                let bounds = self.store.xid_bounds();
                Ok(Value::Int(i64::from(bounds.1.0)))
            }),
            F::XactStatus | F::XactIsVisible => {
                Err(unsupported("looking up the status of other transactions"))
            }
            F::CurrentSetting => self.current_setting(args),
            F::SetConfig => self.set_config(args),
            F::Random => self.run.once_value(|| {
                // Use 53 bits, the precision of a double.
                let bits = draw_bits(self.store, self.session) >> 11;
                Ok(Value::Float(bits as f64 / (1_u64 << 53) as f64))
            }),
            F::RandomBytes => self.random_bytes(int(args, 0)),
            F::RandomUuid => self.run.once_value(|| {
                let nth = self.store.next_random_index(self.session);
                let uuid = random_uuid(self.session, nth);
                self.store.draws.record_uuid();
                if let Some(usage) = &mut self.store.usage {
                    usage.record_uuid(&uuid);
                }
                Ok(Value::text(uuid))
            }),
            F::TimeOrderedUuid => self
                .run
                .once_value(|| Ok(Value::text(self.store.next_time_ordered_uuid()))),
            F::Version => {
                let (release, _) = crate::session::version::release(self.store.server_version);
                Ok(Value::text(format!("PostgreSQL {release} (simulated)")))
            }
            F::CurrentDatabase => Ok(Value::text(super::view::DATABASE)),
            F::CurrentUser => Ok(Value::Text(self.role())),
            F::SessionUser => Ok(Value::text(SUPERUSER)),
            F::CurrentSchema => Ok(match self.schema.creation_schema() {
                Some(name) => Value::Text(name),
                None => Value::Null,
            }),
            F::Catalog(function) => self.catalog_function(function, args),
            F::Size(measure) => self.size(measure, args),
            F::IsInRecovery => Ok(Value::Bool(false)),
            F::Notify => self.pg_notify(args),
            F::NotificationQueueUsage => self
                .run
                .once_value(|| Ok(Value::Float(self.store.notification_queue_usage()))),
            F::RelationByName | F::ToRegclass | F::RelationName | F::RelationOid => {
                self.regclass_function(function, &args[0])
            }
        }
    }

    /// Records what a call reveals of the state that the reductions omit.
    fn observe_call(&mut self, function: HostFunction) -> Result<(), DbError> {
        use HostFunction as F;
        if matches!(function, F::CurrVal | F::LastVal | F::BackendPid)
            && self.store.session(self.session).unreported.is_some()
            && let Some(unreported) = &mut self.store.session_mut(self.session).unreported
        {
            std::rc::Rc::make_mut(unreported).reads_session = true;
        }
        match function {
            F::BackendPid | F::TerminateBackend | F::CancelBackend => self.store.observe_sessions(),
            F::BlockingPids | F::SessionIsBlocked => self.store.observe_activity()?,
            F::CurrentXactId
            | F::CurrentXactIdIfAssigned
            | F::SnapshotXmin
            | F::SnapshotXmax
            | F::XactStatus
            | F::XactIsVisible
            | F::NotificationQueueUsage => self.store.observe_identifiers()?,
            F::RelationName
            | F::RelationOid
            | F::Catalog(CatalogFunction::FromOid(_) | CatalogFunction::ToOid(_)) => {
                self.store.observe_oids()?;
            }
            // There is no wildcard, so that every new function has to be classified.
            F::TransactionTimestamp
            | F::StatementTimestamp
            | F::ClockTimestamp
            | F::NextVal
            | F::CurrVal
            | F::SetVal
            | F::LastVal
            | F::Unmodeled
            | F::AdvisoryLock { .. }
            | F::AdvisoryUnlock { .. }
            | F::AdvisoryUnlockAll
            | F::Sleep
            | F::CurrentSetting
            | F::SetConfig
            | F::Random
            | F::RandomBytes
            | F::RandomUuid
            | F::TimeOrderedUuid
            | F::Version
            | F::CurrentDatabase
            | F::CurrentUser
            | F::SessionUser
            | F::CurrentSchema
            | F::IsInRecovery
            | F::Notify
            | F::RelationByName
            | F::ToRegclass
            | F::Size(_)
            | F::Catalog(_) => {}
        }
        Ok(())
    }

    /// Implements `gen_random_bytes`.
    fn random_bytes(&mut self, count: i64) -> Result<Value, Stop> {
        let Ok(count @ 1..=1024) = usize::try_from(count) else {
            return Err(DbError::postgres("39000", "Length not in range").into());
        };
        self.run.once_value(|| {
            let words = std::iter::repeat_with(|| draw_bits(self.store, self.session));
            Ok(Value::Bytes(
                words.flat_map(u64::to_be_bytes).take(count).collect(),
            ))
        })
    }

    /// Implements `pg_notify`, which treats NULL as an empty string.
    fn pg_notify(&mut self, args: &[Value]) -> Result<Value, Stop> {
        let part = |at: usize| {
            if args[at].is_null() {
                ""
            } else {
                text(args, at)
            }
        };
        errors::check_notification(part(0), part(1))?;
        self.run.once_value(|| {
            self.store.notify(self.session, part(0), part(1));
            Ok(void())
        })
    }

    /// Records that the statement reads its own or its transaction's start time.
    fn read_clock(&mut self) {
        self.clock_reads = self.clock_reads.max(1);
        if let Some(usage) = &mut self.store.usage {
            usage.record_clock_read();
        }
        self.store.now_micros();
    }

    fn top_xid(&self) -> Value {
        let xact = self.store.xact(self.session);
        match xact.levels.first().and_then(|level| level.xids.first()) {
            Some(xid) => Value::Int(i64::from(xid.0)),
            None => Value::Null,
        }
    }

    fn sequence_named(&self, name: &str) -> Result<Arc<Sequence>, Stop> {
        match self.schema.resolve_relation(name) {
            Some(Relation::Sequence(sequence)) => Ok(sequence),
            Some(_) => Err(errors::not_a_sequence(&qualified::split(name).1).into()),
            None => Err(errors::undefined_table(name).into()),
        }
    }

    /// Locks a sequence and returns its definition as of then. No other session can alter it until
    /// the transaction ends.
    fn open_sequence(&mut self, name: &str) -> Result<Arc<Sequence>, Stop> {
        let found = self.sequence_named(name)?;
        if &*self.role() != SUPERUSER {
            let feature = "using a sequence as another role";
            return Err(unsupported(feature));
        }
        self.lock_relation(found.id, LockMode::RowExclusive)?;
        let (schema, _) = self.store.schema_of(self.session);
        match schema.sequences.get(&found.id) {
            Some(sequence) => Ok(Arc::clone(sequence)),
            None => Err(errors::undefined_table(&found.name).into()),
        }
    }

    /// Returns the session's current role.
    pub(super) fn role(&self) -> Arc<str> {
        let settings = self.store.session(self.session).settings.get();
        settings.role().unwrap_or_else(|| SUPERUSER.into())
    }

    fn next_value(&mut self, name: &str) -> Result<Value, Stop> {
        let sequence = self.open_sequence(name)?;
        if sequence.cache != 1 && !self.schema.is_loading {
            let feature = format!("sequence {} (a sequence cache)", sequence.name);
            return Err(DbError::unsupported(feature, None).into());
        }
        let read_only = self.context.modes.read_only && !sequence.schema.starts_with(TEMPORARY);
        self.run.once_value(|| {
            if read_only {
                return Err(errors::read_only_transaction("nextval()").into());
            }
            let (last, called) = self
                .store
                .sequence(self.session, sequence.id)
                .unwrap_or((sequence.start, false));
            let next = if called {
                advance(&sequence, last)?
            } else {
                last
            };
            let gap = i64::from(self.store.has_key_gaps) * key_gap(sequence.id.0);
            let next = next
                .checked_add(gap * sequence.increment.signum())
                .filter(|later| (sequence.min..=sequence.max).contains(later))
                .unwrap_or(next);
            self.store
                .set_sequence(self.session, sequence.id, next, true);
            let drawn = &mut self.store.session_mut(self.session).generated;
            let drawn = Rc::make_mut(drawn);
            drawn.values.insert(sequence.id, next);
            drawn.last = Some(sequence.id);
            Ok(Value::Int(next))
        })
    }

    fn current_value(&mut self, name: &str) -> Result<Value, Stop> {
        let sequence = self.sequence_named(name)?;
        let drawn = &self.store.session(self.session).generated;
        match drawn.values.get(&sequence.id) {
            Some(value) => Ok(Value::Int(*value)),
            None => Err(errors::currval_undefined(&sequence.name).into()),
        }
    }

    fn last_value(&mut self) -> Result<Value, Stop> {
        let drawn = &self.store.session(self.session).generated;
        let last = drawn
            .last
            .filter(|id| self.schema.sequences.contains_key(id));
        match last.and_then(|id| drawn.values.get(&id)) {
            Some(value) => Ok(Value::Int(*value)),
            None => Err(errors::lastval_undefined().into()),
        }
    }

    fn set_value(&mut self, name: &str, value: i64, called: bool) -> Result<Value, Stop> {
        let sequence = self.open_sequence(name)?;
        let read_only = self.context.modes.read_only && !sequence.schema.starts_with(TEMPORARY);
        self.run.once_value(|| {
            if read_only {
                return Err(errors::read_only_transaction("setval()").into());
            }
            if value < sequence.min || value > sequence.max {
                return Err(DbError::postgres(
                    "22003",
                    format!(
                        "setval: value {value} is out of bounds for sequence \"{}\" ({}..{})",
                        sequence.name, sequence.min, sequence.max
                    ),
                )
                .into());
            }
            self.store
                .set_sequence(self.session, sequence.id, value, called);
            if called {
                let drawn = &mut self.store.session_mut(self.session).generated;
                Rc::make_mut(drawn).values.insert(sequence.id, value);
            }
            Ok(Value::Int(value))
        })
    }

    fn advisory_lock(
        &mut self,
        args: &[Value],
        try_lock: bool,
        shared: bool,
        transaction: bool,
    ) -> Result<Value, Stop> {
        let granted = self.store.lock(
            self.run,
            Tag::Advisory(advisory_key(args)),
            advisory_mode(shared),
            if transaction {
                LockScope::Transaction
            } else {
                LockScope::Session
            },
            if try_lock {
                WaitPolicy::Skip
            } else {
                WaitPolicy::Block
            },
        )?;
        Ok(if try_lock {
            Value::Bool(granted)
        } else {
            void()
        })
    }

    fn advisory_unlock(&mut self, args: &[Value], shared: bool) -> Result<Value, Stop> {
        let tag = Tag::Advisory(advisory_key(args));
        let mode = advisory_mode(shared);
        let held = self
            .run
            .once_value(|| Ok(Value::Bool(self.store.unlock(self.session, tag, mode))))?;
        if held == Value::Bool(false) {
            let name = if shared { "ShareLock" } else { "ExclusiveLock" };
            self.notice("WARNING", format!("you don't own a lock of type {name}"));
        }
        Ok(held)
    }

    fn sleep(&mut self, args: &[Value]) -> Result<Value, Stop> {
        if let Some(entry) = self.run.replay() {
            debug_assert_eq!(entry, Entry::Done);
            return Ok(void());
        }
        let seconds = match args.first() {
            Some(Value::Float(x)) => *x,
            Some(Value::Int(n)) => *n as f64,
            _ => 0.0,
        };
        if seconds > 0.0 && !std::mem::take(&mut self.slept) {
            // Far beyond any clock bound, but with room for arithmetic on the time.
            let micros = ((seconds * 1e6).ceil() as i64).min(i64::MAX / 4);
            self.sleeps_until = Some(self.store.now_micros() + micros);
            return Err(Stop::Wait);
        }
        self.run.record(Entry::Done);
        Ok(void())
    }

    /// Implements `pg_terminate_backend` and `pg_cancel_backend`. Returns whether the target
    /// session exists.
    fn signal(&mut self, to: i64, error: DbError) -> Result<Value, Stop> {
        let target = self.store.session_with_pid(to);
        if target == Some(self.session) {
            return Err(error.into());
        }
        let done = self.run.once_value(|| {
            Ok(Value::Bool(target.is_some_and(|session| {
                self.store.interrupt(session, error)
            })))
        })?;
        if done == Value::Bool(false) {
            self.notice(
                "WARNING",
                format!("PID {to} is not a PostgreSQL backend process"),
            );
        }
        Ok(done)
    }

    fn current_setting(&mut self, args: &[Value]) -> Result<Value, Stop> {
        let name = text(args, 0);
        let missing_ok = args.get(1).and_then(Value::as_bool).unwrap_or(false);
        if let Some(value) = self.transaction_setting(name) {
            return Ok(Value::Text(value));
        }
        if let Some(path) = &self.search_path
            && name.eq_ignore_ascii_case("search_path")
        {
            return Ok(Value::Text(Arc::clone(path)));
        }
        self.store.observe_setting(name);
        let shown = match self.store.session(self.session).settings.get().show(name) {
            Ok(value) => Ok(Value::Text(value)),
            Err(error) if missing_ok && &*error.code == "42704" => Ok(Value::Null),
            Err(error) => Err(Stop::from(error)),
        };
        if self.depth == 0 {
            return shown;
        }
        // A function may change the setting and then wait. When it is resumed, it must read the old value again.
        self.run.once_value(|| shown)
    }

    /// Returns a setting that belongs to the transaction, as `SHOW` prints it.
    pub(super) fn transaction_setting(&self, name: &str) -> Option<Arc<str>> {
        let modes = self.context.modes;
        crate::utility::control::transaction_setting(modes, name)
    }

    fn set_config(&mut self, args: &[Value]) -> Result<Value, Stop> {
        let name = text(args, 0);
        let value = text(args, 1);
        let local = args.get(2).and_then(Value::as_bool).unwrap_or(false);
        if self.transaction_setting(name).is_some() {
            return Err(unsupported("set_config of a transaction's characteristics"));
        }
        let is_zone = name.eq_ignore_ascii_case("timezone");
        // A function that is resumed after a wait would run its earlier statements in the new zone.
        if is_zone && self.depth > 0 && Zone::of_setting(value)?.1 != self.schema.time_zone {
            return Err(unsupported("changing the time zone in a function"));
        }
        self.keep_statement_timeout();
        let shown = self.run.once_value(|| {
            let settings = &mut self.store.session_mut(self.session).settings;
            settings.set(name, value, local)?;
            Ok(Value::Text(settings.get().show(name)?))
        })?;
        if is_zone {
            self.reload_schema();
            self.schema.time_zone.replace_selected();
        }
        Ok(shown)
    }

    /// Returns the rows of a function in `FROM`.
    pub(super) fn function_rows(
        &mut self,
        function: SetFunction,
        args: &[expr::Expr],
        ordinality: bool,
        scope: &Scope<'_>,
    ) -> Result<Vec<Row>, Stop> {
        let mut values = Vec::with_capacity(args.len());
        for arg in args {
            values.push(expr::eval(arg, scope, self)?.into_owned());
        }
        // Each element of an array becomes a row with one column for each argument.
        let elements = values.iter().map(|v| match v {
            Value::Array(items) => items.len(),
            _ => 0,
        });
        interrupt::reserve(elements.max().unwrap_or(0) * (values.len() + 2) * size_of::<Value>())?;
        let single = |column: Vec<Value>| column.into_iter().map(|v| vec![v]).collect();
        let rows: Vec<Vec<Value>> = match function {
            SetFunction::RowLocks => return self.row_locks(&values[0]),
            SetFunction::Scalar => single(values),
            SetFunction::Rows => {
                let items = |value: &Value| match value {
                    Value::Array(items) => items.to_vec(),
                    _ => Vec::new(),
                };
                items(&values[0]).iter().map(items).collect()
            }
            SetFunction::Unnest => zip_arrays(&values),
            SetFunction::UnnestRows(row) => {
                let items = zip_arrays(&values).into_iter();
                items.map(|item| row.values(&item[0])).collect()
            }
            SetFunction::SeriesInt => single(integer_series(&values)?),
            SetFunction::SeriesTimestamp => single(datetime::series(&values)?),
            SetFunction::JsonElements { text, binary } => {
                single(json::elements(&values[0], text, binary)?)
            }
            SetFunction::JsonEach { text, binary } => json::each(&values[0], text, binary)?,
            SetFunction::JsonComposites(row) => {
                let records = json::records(&values[0], true, row)?.into_iter();
                single(records.map(|fields| row.value(fields)).collect())
            }
            SetFunction::JsonKeys { binary } => single(json::keys(&values[0], binary)?),
            SetFunction::JsonRecords { set, row } => {
                let json = values.last().unwrap_or(&Value::Null);
                json::records(json, set, row)?
            }
        };
        let numbered = rows.into_iter().zip(1..).map(|(mut row, number)| {
            interrupt::check()?;
            if ordinality {
                row.push(Value::Int(number));
            }
            Ok(row.into())
        });
        numbered.collect()
    }
}

pub(super) fn unsupported(feature: &str) -> Stop {
    DbError::unsupported(feature, None).into()
}

/// Zips arrays into rows, padding shorter ones with NULL.
fn zip_arrays(arrays: &[Value]) -> Vec<Vec<Value>> {
    let items = |array: &Value| match array {
        Value::Array(items) => items.to_vec(),
        _ => Vec::new(),
    };
    let columns: Vec<Vec<Value>> = arrays.iter().map(items).collect();
    let count = columns.iter().map(Vec::len).max().unwrap_or(0);
    (0..count)
        .map(|row| {
            let value = |c: &Vec<Value>| c.get(row).cloned().unwrap_or(Value::Null);
            columns.iter().map(value).collect()
        })
        .collect()
}

fn integer_series(values: &[Value]) -> Result<Vec<Value>, Stop> {
    if values.iter().any(Value::is_null) {
        return Ok(Vec::new());
    }
    let from = int(values, 0);
    let to = int(values, 1);
    let step = values.get(2).and_then(Value::as_int).unwrap_or(1);
    if step == 0 {
        return Err(DbError::postgres("22023", "step size cannot equal zero").into());
    }
    let mut series = Vec::new();
    let mut at = from;
    // Each value is copied into a row of its own later.
    let mut total = interrupt::RunningTotal::default();
    while (step > 0 && at <= to) || (step < 0 && at >= to) {
        total.add(4 * size_of::<Value>())?;
        series.push(Value::Int(at));
        match at.checked_add(step) {
            Some(next) => at = next,
            None => break,
        }
    }
    Ok(series)
}

/// Returns the value of a sequence that follows `last`.
fn advance(sequence: &Sequence, last: i64) -> Result<i64, DbError> {
    let next = last.checked_add(sequence.increment);
    match next {
        Some(next) if next >= sequence.min && next <= sequence.max => Ok(next),
        _ if sequence.cycle && sequence.increment > 0 => Ok(sequence.min),
        _ if sequence.cycle => Ok(sequence.max),
        _ if sequence.increment > 0 => {
            Err(errors::sequence_exhausted(&sequence.name, sequence.max))
        }
        _ => Err(errors::sequence_reached_minimum(
            &sequence.name,
            sequence.min,
        )),
    }
}

/// Returns the PIDs of the sessions that block a session.
fn blocking_pids(store: &Store, session: SessionId) -> Vec<Value> {
    if !store.is_waiting(session) {
        return Vec::new();
    }
    let blockers = store.blockers(session);
    // A prepared transaction has no backend process.
    let process = |s: &SessionId| {
        if is_dummy_session(*s) {
            0
        } else {
            store.pid(*s)
        }
    };
    blockers.iter().map(|s| Value::Int(process(s))).collect()
}

fn advisory_key(args: &[Value]) -> AdvisoryKey {
    match args {
        [a, b] => AdvisoryKey::Pair(
            a.as_int().unwrap_or(0) as i32,
            b.as_int().unwrap_or(0) as i32,
        ),
        _ => AdvisoryKey::Big(int(args, 0)),
    }
}

fn advisory_mode(shared: bool) -> LockMode {
    if shared {
        LockMode::Share
    } else {
        LockMode::Exclusive
    }
}

fn text(args: &[Value], at: usize) -> &str {
    args.get(at).and_then(Value::as_str).unwrap_or("")
}

fn int(args: &[Value], at: usize) -> i64 {
    args.get(at).and_then(Value::as_int).unwrap_or(0)
}
