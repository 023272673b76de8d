//! The `pgrowlocks` function, which lists the locked rows of a table and their lockers from the
//! tuple headers.

use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::catalog::Relation;

use super::decode_rows;
use crate::exec::{Exec, Stop};
use crate::{LockMode, LockedRow, Store, errors};

impl Exec<'_> {
    /// Returns the result of `pgrowlocks` for the named table.
    pub(in crate::exec) fn row_locks(&mut self, name: &Value) -> Result<Vec<Row>, Stop> {
        let Value::Text(name) = name else {
            // The function is strict.
            return Ok(Vec::new());
        };
        let Some(Relation::Table(table)) = self.schema.resolve_relation(name) else {
            return Err(errors::undefined_table(name).into());
        };
        self.lock_relation(table.id, LockMode::AccessShare)?;
        self.store.observe_activity()?;
        self.store.record_view_read();
        let Exec {
            run,
            store,
            session,
            snapshot,
            ..
        } = self;
        let recorded = run.once_value(|| {
            let rows = store.locked_rows(*session, snapshot, table.id);
            Ok(Value::Array(
                rows.iter().map(|locked| row(store, locked)).collect(),
            ))
        })?;
        Ok(decode_rows(recorded))
    }
}

fn row(store: &Store, locked: &LockedRow) -> Value {
    let (page, item) = locked.ctid;
    let members = &locked.members;
    let ids = members.iter().map(|(xid, ..)| Value::Int(i64::from(xid.0)));
    let modes = members.iter().map(|(_, mode, _)| Value::text(*mode));
    let pids = members.iter().map(|(.., session)| match session {
        Some(session) => Value::Int(store.pid(*session)),
        None => Value::Int(0),
    });
    Value::Array(
        [
            Value::text(format!("({page},{item})")),
            Value::Int(i64::from(locked.locker)),
            Value::Bool(locked.multi),
            Value::Array(ids.collect()),
            Value::Array(modes.collect()),
            Value::Array(pids.collect()),
        ]
        .into(),
    )
}
