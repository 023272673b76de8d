//! SQL functions and variables that depend on server or session state, such as `NOW()`,
//! `GET_LOCK()` and `LAST_INSERT_ID()`.

use rowlock_engine::observation::Observed;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::{server_ids, uncommitted};
use rowlock_model::Value;
use rowlock_model::preemption::PointKind;
use rowlock_sql_mysql_sqlite::errors::illegal_type;
use rowlock_sql_mysql_sqlite::exec::storage::{EvalSettings, Host, Stop};
use rowlock_sql_mysql_sqlite::functions::temporal::truncate;
use rowlock_sql_mysql_sqlite::plan::expr::HostFunction;

use super::handler::Handler;
use crate::errors;
use crate::lock::user_lock::UserLockError;
use crate::protocol::observe_own_session;
use crate::session::sql_mode::SqlMode;
use crate::session::state::WaitReason;
use crate::storage::journal::JournalEntry;

impl Handler<'_> {
    /// Returns the offset of the session's time zone from UTC, in microseconds.
    pub(crate) fn utc_offset_micros(&self) -> i64 {
        self.store
            .session(self.session)
            .settings
            .utc_offset_micros()
    }

    fn journaled_value(
        &mut self,
        live: impl FnOnce(&mut Self) -> Result<Value, Stop>,
    ) -> Result<Value, Stop> {
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                let value = live(self)?;
                self.journal.record(JournalEntry::Value(value.clone()));
                JournalEntry::Value(value)
            }
        };
        match entry {
            JournalEntry::Value(value) => Ok(value),
            other => panic!("expected a value in the journal, found {other:?}"),
        }
    }

    pub(super) fn live_user_variable(&self, name: &str) -> Value {
        let variables = &self.store.session(self.session).variables;
        variables.get(name).cloned().unwrap_or(Value::Null)
    }

    /// Validates and normalizes a user lock name. Returns `None` if the SQL function should return
    /// NULL.
    fn lock_name(&mut self, value: &Value, function: &str) -> Result<Option<String>, Stop> {
        let flavor = self.store.flavor;
        // The type of a variable is known only from its value.
        let number = match value {
            Value::Int(_) => Some("bigint"),
            Value::Float(_) => Some("double"),
            Value::Decimal(_) => Some("decimal"),
            _ => None,
        };
        if let Some(kind) = number.filter(|_| flavor.is_mariadb()) {
            return Err(illegal_type(kind, function).into());
        }
        if let Value::Bytes(bytes) = value
            && !flavor.is_mariadb()
            && std::str::from_utf8(bytes).is_err()
        {
            let name_text = bytes.iter().map(|byte| match byte {
                0x20..0x7f => char::from(*byte).to_string(),
                byte => format!("\\x{byte:02X}"),
            });
            return Err(errors::wrong_lock_name(&name_text.collect::<String>()).into());
        }
        let name = match value {
            Value::Null => String::new(),
            other => errors::display_value(other),
        };
        if name.is_empty() {
            if flavor.is_mariadb() {
                return Ok(None);
            }
            let name_text = if value.is_null() { "NULL" } else { "" };
            return Err(errors::wrong_lock_name(name_text).into());
        }
        if flavor.is_mariadb() {
            if name.len() > flavor.user_lock_name_limit() {
                let message = format!("Identifier name '{name}' is too long");
                return Err(errors::mysql(1059, "42000", message).into());
            }
            return Ok(Some(name));
        }
        if name.chars().count() > flavor.user_lock_name_limit() {
            let message = format!("User-level lock name '{name}' should not exceed 64 characters.");
            return Err(errors::mysql(4163, "HY000", message).into());
        }
        Ok(Some(name.to_lowercase()))
    }

    /// Converts the `GET_LOCK` timeout to microseconds. `None` means no timeout.
    fn user_timeout(&mut self, value: &Value) -> Result<Option<i64>, Option<Value>> {
        let mariadb = self.store.flavor.is_mariadb();
        let seconds = match value {
            Value::Null if mariadb => {
                let message = "Incorrect timeout value: 'NULL' for get_lock".to_owned();
                self.journal.warnings.push((1411, message));
                return Err(Some(Value::Null));
            }
            Value::Null => 0.0,
            Value::Int(i) => *i as f64,
            Value::Float(x) => *x,
            Value::Decimal(d) => d.to_string().parse().unwrap_or(0.0),
            Value::Text(s) => s.trim().parse().unwrap_or(0.0),
            _ => 0.0,
        };
        if seconds < 0.0 {
            if mariadb {
                self.journal
                    .warnings
                    .push((1411, "Incorrect timeout value for get_lock".to_owned()));
                return Err(Some(Value::Null));
            }
            return Ok(None);
        }
        let seconds = if mariadb { seconds } else { seconds.round() };
        Ok(Some((seconds * 1e6) as i64))
    }

    fn get_lock(&mut self, args: &[Value]) -> Result<Value, Stop> {
        let Some(name) = self.lock_name(&args[0], "GET_LOCK")? else {
            return Ok(Value::Null);
        };
        let timeout = match self.user_timeout(&args[1]) {
            Ok(timeout) => timeout,
            Err(value) => return Ok(value.unwrap_or(Value::Null)),
        };
        self.preemption_point(PointKind::Call, "GET_LOCK")?;
        if std::mem::take(&mut self.journal.granted) {
            if std::mem::take(&mut self.journal.interrupted) {
                return Ok(Value::Null);
            }
            if self.journal.user_deadlock {
                return Err(errors::user_lock_deadlock(self.store.flavor).into());
            }
            let timed_out = std::mem::take(&mut self.journal.timed_out);
            if timed_out {
                self.store.cancel_user_wait(self.session);
            }
            return Ok(Value::Int(i64::from(!timed_out)));
        }
        let holder = self.store.user_lock_holder(&name);
        if timeout == Some(0) && holder.is_some_and(|holder| holder != self.session) {
            return Ok(Value::Int(0));
        }
        match self.store.acquire_user_lock(self.session, &name) {
            Ok(()) => Ok(Value::Int(1)),
            Err(UserLockError::Wait) => {
                self.waiting = Some(WaitReason::UserLock);
                let now = self.store.now_micros();
                self.journal.deadline_micros = Some(match timeout {
                    Some(timeout) => now.saturating_add(timeout),
                    None => i64::MAX,
                });
                Err(Stop::Wait)
            }
            Err(UserLockError::Deadlock) => {
                self.journal.user_deadlock = true;
                Err(errors::user_lock_deadlock(self.store.flavor).into())
            }
        }
    }

    fn sleep(&mut self, args: &[Value]) -> Result<Value, Stop> {
        let seconds = match args.first() {
            Some(Value::Int(i)) => *i as f64,
            Some(Value::Float(x)) => *x,
            Some(Value::Decimal(d)) => d.to_string().parse().unwrap_or(0.0),
            _ => {
                return Err(errors::mysql(1210, "HY000", "Incorrect arguments to sleep.").into());
            }
        };
        if seconds <= 0.0 || std::mem::take(&mut self.journal.granted) {
            self.journal.timed_out = false;
            let interrupted = std::mem::take(&mut self.journal.interrupted);
            return Ok(Value::Int(interrupted.into()));
        }
        let now = self.store.now_micros();
        self.journal.deadline_micros = Some(now.saturating_add((seconds * 1e6) as i64));
        self.waiting = Some(WaitReason::Sleep);
        Err(Stop::Wait)
    }

    pub(super) fn live_call(
        &mut self,
        function: HostFunction,
        args: &[Value],
    ) -> Result<Value, Stop> {
        use HostFunction as F;
        let reads_clock = matches!(
            function,
            F::Now
                | F::UtcTimestamp
                | F::Sysdate
                | F::CurrentDate
                | F::CurrentTime
                | F::UnixTimestamp
        );
        if !reads_clock {
            uncommitted::mark_observed();
        } else if let Some(usage) = &mut self.store.usage {
            usage.record_clock_read();
        }
        match (function, args) {
            (F::LastInsertId, []) | (F::RowCount | F::FoundRows, _) => {
                observe_own_session(self.store, self.session, Observed::Diagnostics);
            }
            (F::ConnectionId, _) => {
                observe_own_session(self.store, self.session, Observed::Sessions)
            }
            (F::IsUsedLock, _) => self.store.observe(Observed::Sessions),
            _ => {}
        }
        let session = self.session;
        let fsp = args.first().and_then(Value::as_int).unwrap_or(0);
        let fsp = u8::try_from(fsp.clamp(0, 6)).unwrap_or(0);
        let offset = self.utc_offset_micros();
        let local_micros = self.journal.start_micros + offset;
        Ok(match function {
            F::Now => {
                self.store.now_micros();
                Value::Timestamp(truncate(local_micros, fsp))
            }
            F::UtcTimestamp => {
                self.store.now_micros();
                Value::Timestamp(truncate(self.journal.start_micros, fsp))
            }
            F::Sysdate => {
                // On a real server time passes after the statement starts, but the simulated clock
                // does not advance.
                let now = self.store.now_micros().max(self.journal.start_micros + 1);
                Value::Timestamp(truncate(now + offset, fsp))
            }
            F::CurrentDate => {
                self.store.now_micros();
                let days = local_micros.div_euclid(86_400_000_000);
                Value::Date(i32::try_from(days).unwrap_or(i32::MAX))
            }
            F::CurrentTime => {
                self.store.now_micros();
                let time = local_micros.rem_euclid(86_400_000_000);
                Value::Time(truncate(time, fsp))
            }
            F::UnixTimestamp => {
                self.store.now_micros();
                Value::Int(self.journal.start_micros.div_euclid(1_000_000))
            }
            F::LastInsertId => match args.first() {
                Some(value) => {
                    if !self.journal.has_generated_id {
                        self.journal.insert_id = value.as_int();
                    }
                    value.clone()
                }
                None => Value::Int(self.store.session(session).last_insert_id),
            },
            F::RowCount => Value::Int(self.store.session(session).row_count),
            F::FoundRows => Value::Int(self.store.session(session).found_rows),
            F::ConnectionId => Value::Int(self.store.connection_id(session)),
            F::Database => Value::Text(self.store.session(session).schema.clone()),
            F::User => Value::text("root@localhost"),
            F::Version => Value::text(self.store.flavor.version()),
            F::GetLock => self.get_lock(args)?,
            F::ReleaseLock => match self.lock_name(&args[0], "RELEASE_LOCK")? {
                None => Value::Null,
                Some(name) => match self.store.release_user_lock(session, &name) {
                    Some(released) => Value::Int(i64::from(released)),
                    None => Value::Null,
                },
            },
            F::ReleaseAllLocks => Value::Int(i64::from(self.store.release_user_locks(session))),
            F::IsFreeLock => match self.lock_name(&args[0], "IS_FREE_LOCK")? {
                None => Value::Null,
                Some(name) => Value::Int(i64::from(self.store.user_lock_holder(&name).is_none())),
            },
            F::IsUsedLock => match self.lock_name(&args[0], "IS_USED_LOCK")? {
                None => Value::Null,
                Some(name) => match self.store.user_lock_holder(&name) {
                    Some(holder) => Value::Int(self.store.connection_id(holder)),
                    None => Value::Null,
                },
            },
            F::Sleep => self.sleep(args)?,
            F::Random if args.is_empty() && self.store.server().random.is_some() => {
                Value::Float(self.store.next_random())
            }
            F::Uuid => {
                self.store.draws.record_uuid();
                let before = self.store.session(session).uuid_count;
                self.store
                    .world
                    .trace
                    .push(session, TraceEvent::RandomDraw(before));
                self.store.session_mut(session).uuid_count += 1;
                let nth = before + 1 + self.store.draws.skipped;
                let uuid = server_ids::time_based_uuid(session, nth);
                if let Some(usage) = &mut self.store.usage {
                    usage.record_uuid(&uuid);
                }
                Value::text(uuid)
            }
            F::Random
            | F::RandomInteger
            | F::RandomBlob
            | F::Raise(_)
            | F::JulianNow
            | F::TotalChanges => {
                return Err(rowlock_model::DbError::unsupported(
                    format!("the function {function:?}"),
                    None,
                )
                .into());
            }
        })
    }
}

impl Host for Handler<'_> {
    fn param(&self, index: usize) -> Result<Value, Stop> {
        match self.args.get(index) {
            Some(value) => Ok(value.clone()),
            None => Err(
                errors::mysql(1210, "HY000", "Incorrect arguments to mysqld_stmt_execute").into(),
            ),
        }
    }

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        self.journaled_value(|handler| handler.live_call(function, args))
    }

    fn call_user_function(&mut self, name: &str, args: &[Value]) -> Result<Value, Stop> {
        self.stored_function(name, args)
    }

    fn user_variable(&mut self, name: &str) -> Value {
        // The statement's own assignments change the variable, so a replay must read the original
        // values from the journal.
        let live = |handler: &mut Self| Ok(handler.live_user_variable(name));
        self.journaled_value(live).unwrap_or(Value::Null)
    }

    fn set_user_variable(&mut self, name: &str, value: Value) {
        if self.journal.replay().is_some() {
            return;
        }
        self.store.set_user_variable(self.session, name, value);
        self.journal.record(JournalEntry::Flag(true));
    }

    fn system_variable(&mut self, name: &str, global: bool) -> Result<Value, Stop> {
        self.journaled_value(|handler| {
            handler.store.record_globals_read();
            crate::session::variables::observe(handler.store, handler.session, name);
            let value =
                crate::session::variables::get(handler.store, handler.session, name, global)?;
            Ok(value)
        })
    }

    fn warn(&mut self, code: u16, message: String) {
        if self.journal.replay().is_none() {
            self.journal.warnings.push((code, message));
            self.journal.record(JournalEntry::Flag(true));
        }
    }

    fn database_name(&self) -> &str {
        self.store.database()
    }

    fn is_strict(&self) -> bool {
        !self.info.ignore
            && self
                .store
                .session(self.session)
                .settings
                .sql_mode
                .is_strict()
    }

    fn eval_settings(&self) -> EvalSettings {
        let settings = &self.store.session(self.session).settings;
        // MariaDB's strict mode does not cover `DELETE`.
        let is_checked =
            self.info.writes && !(self.info.is_delete && self.store.flavor.is_mariadb());
        EvalSettings {
            utc_offset_micros: settings.utc_offset_micros(),
            group_concat_limit: usize::try_from(settings.group_concat_limit).ok(),
            max_packet_bytes: Some(settings.max_packet_bytes(self.store.flavor)),
            rejects_truncation: is_checked && self.is_strict(),
            rejects_division_by_zero: is_checked
                && self.is_strict()
                && settings.sql_mode.contains(SqlMode::DIVISION_ERROR),
            rejects_zero_dates: settings.sql_mode.contains(SqlMode::NO_ZERO_DATES),
            has_wide_timestamps: self.store.flavor.has_wide_timestamps(),
        }
    }
}
