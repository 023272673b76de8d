//! Executes `CREATE FUNCTION` and `DROP FUNCTION`.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::{Table, Trigger};
use rowlock_sql_postgres::plan::routine::{Routine, RoutineId};
use rowlock_sql_postgres::plan::types::Type;

use crate::exec::{Exec, Stop};
use crate::storage::catalog::{CatalogRow, Edit, NewName};

/// Checks that `new` may replace an existing function, and returns that function's ID.
fn check_replaceable(existing: &Routine, new: &Routine, replace: bool) -> Result<Value, Stop> {
    let error = if !replace {
        let name = &new.name;
        let message = format!("function \"{name}\" already exists with same argument types");
        DbError::postgres("42723", message)
    } else if existing.returns != new.returns {
        DbError::postgres("42P13", "cannot change return type of existing function")
    } else {
        return Ok(Value::Int(i64::from(existing.id.0)));
    };
    Err(error.into())
}

impl Exec<'_> {
    /// Creates or replaces a function.
    pub(in crate::exec) fn create_routine(
        &mut self,
        new: &Routine,
        replace: bool,
    ) -> Result<(), Stop> {
        let new = &Routine {
            schema: self.resolve_creation_schema(&new.schema),
            ..new.clone()
        };
        // The lookup is journaled, so it is not repeated after a wait below.
        let existing = self.run.once_value(|| {
            let mut routines = self.schema.routines.values();
            match routines.find(|existing| existing.has_same_signature(new)) {
                None => Ok(Value::Null),
                Some(existing) => check_replaceable(existing, new, replace),
            }
        })?;
        let id = if let Some(id) = existing.as_int().and_then(|id| u32::try_from(id).ok()) {
            let id = RoutineId(id);
            self.store
                .await_catalog_row(self.run, CatalogRow::Routine(id))?;
            id
        } else {
            self.reserve_name(NewName::Routine(new))?;
            RoutineId(self.new_id().0)
        };
        self.edit(Edit::Routine(Arc::new(Routine { id, ..new.clone() })));
        Ok(())
    }

    /// Updates the functions whose signature uses the row type of a table that has been altered.
    pub(in crate::exec) fn follow_row_type(&mut self, old: &Table) -> Result<(), Stop> {
        let (new, row) = (self.table(old.id), Type::Row(old.row_type()));
        if Type::Row(new.row_type()) == row {
            return Ok(());
        }
        let mut columns = self.schema.tables.values().flat_map(|table| &table.columns);
        if columns.any(|c| {
            !c.dropped
                && (c.declared.ty == row || matches!(c.declared.ty, Type::Array(of) if *of == row))
        }) {
            return Err(
                DbError::unsupported("changing a row type that a column uses", None).into(),
            );
        }
        let routines = self.schema.routines.values();
        let changed: Vec<Routine> = routines
            .filter_map(|r| r.with_altered_type(old, &new))
            .collect();
        for routine in changed {
            self.edit(Edit::Routine(Arc::new(routine)));
        }
        Ok(())
    }

    /// Drops functions. Fails if a trigger calls one of them; `CASCADE` is unsupported in that
    /// case.
    pub(in crate::exec) fn drop_routines(
        &mut self,
        routines: &[Arc<Routine>],
        cascade: bool,
    ) -> Result<(), Stop> {
        for routine in routines {
            let signature = routine.signature();
            let mut dependents: Vec<(Arc<str>, Arc<str>)> = Vec::new();
            for table in self.schema.tables.values() {
                let calls = |t: &&Trigger| t.routine == routine.id;
                for trigger in table.triggers.iter().filter(calls) {
                    dependents.push((Arc::clone(&trigger.name), Arc::clone(&table.name)));
                }
            }
            if let Some((trigger, table)) = dependents.first() {
                if cascade {
                    return Err(DbError::unsupported(
                        "DROP FUNCTION .. CASCADE of a trigger function in use",
                        None,
                    )
                    .into());
                }
                return Err(DbError::postgres(
                    "2BP01",
                    format!("cannot drop function {signature} because other objects depend on it"),
                )
                .with_detail(format!(
                    "trigger {trigger} on table {table} depends on function {signature}"
                ))
                .into());
            }
            self.store
                .await_catalog_row(self.run, CatalogRow::Routine(routine.id))?;
            self.edit(Edit::DropRoutine(routine.id));
        }
        Ok(())
    }
}
