//! Executes `SET`, `RESET` and `LOCK TABLE` inside a function, as a migration does when it retries
//! a lock in a `DO` block.

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::parse::control::{Control, Setting};

use super::{FrameEntry, FrameResult};
use crate::Entry;
use crate::exec::{Exec, Stop};
use crate::utility::control::assign_setting;
use crate::utility::lock_table::TableLockRequest;

/// Returns the command tag of a control statement, if the simulator can run it in a function.
pub(crate) fn tag_in_function(control: &Control) -> Option<&'static str> {
    match control {
        Control::Set { .. } => Some("SET"),
        Control::Reset(Some(_)) => Some("RESET"),
        Control::LockTable { .. } => Some("LOCK TABLE"),
        _ => None,
    }
}

impl Exec<'_> {
    /// Executes a statement that has a [`tag_in_function`].
    pub(super) fn nested_control(&mut self, control: &Control) -> Result<(), Stop> {
        match control {
            Control::Set { local, name, value } => self.nested_set(name, value, *local),
            Control::Reset(Some(name)) => self.nested_set(name, &Setting::Default, false),
            Control::LockTable {
                tables,
                only,
                mode,
                nowait,
            } => self.nested_lock(&TableLockRequest::new(tables, only, *mode, *nowait)),
            _ => unreachable!("no other control statement is planned in a function"),
        }
    }

    fn nested_set(&mut self, name: &str, value: &Setting, is_local: bool) -> Result<(), Stop> {
        // A function that is resumed after a wait would run its earlier statements with the new value.
        let affects_earlier_statements = matches!(
            name,
            "search_path" | "timezone" | "role" | "session_authorization"
        );
        if affects_earlier_statements || self.transaction_setting(name).is_some() {
            return Err(DbError::unsupported(format!("SET {name} in a function"), None).into());
        }
        self.keep_statement_timeout();
        self.run.once(|| {
            let settings = &mut self.store.session_mut(self.session).settings;
            assign_setting(settings, name, value, is_local)?;
            Ok(Entry::Done)
        })?;
        Ok(())
    }

    /// Prepares for a change of the settings. The server starts the timer of `statement_timeout` with
    /// the statement, so a new value applies only to later ones.
    pub(in crate::exec) fn keep_statement_timeout(&mut self) {
        let settings = self.store.session(self.session).settings.get();
        let limit_ms = settings.statement_timeout_ms;
        self.run.statement_timeout_ms.get_or_insert(limit_ms);
    }

    /// Executes `LOCK TABLE`. It is a frame, because its tables may be gone when the function is resumed.
    fn nested_lock(&mut self, request: &TableLockRequest<'_>) -> Result<(), Stop> {
        let start = match self.open_frame() {
            FrameEntry::Execute(start) => start,
            FrameEntry::Replayed(_) => return Ok(()),
        };
        self.retry_table_locks(self.run.frame_position());
        self.store.lock_table(self.run, &self.schema, request)?;
        self.close_frame(&start, FrameResult::Value(Value::Null));
        Ok(())
    }
}
