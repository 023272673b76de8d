//! Executes `CREATE FUNCTION`, `ALTER FUNCTION` and `DROP FUNCTION`.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::{Table, Trigger};
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::routine::{Routine, RoutineId};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::walk;

use crate::errors;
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

/// Makes the calls of a function use this version of it. Returns whether there are any.
fn redirect_calls<'e>(exprs: impl Iterator<Item = &'e mut Expr>, new: &Arc<Routine>) -> bool {
    let mut found = false;
    for expr in exprs {
        walk::expr(expr, 0, &mut |e, _| {
            if let Expr::Routine { routine, .. } = e
                && routine.id == new.id
            {
                *routine = Arc::clone(new);
                found = true;
            }
            true
        });
    }
    found
}

impl Exec<'_> {
    /// Returns a function as it is stored, with the search path that `FROM CURRENT` stands for. That is
    /// the text of the setting, so `"$user"` and missing schemas are resolved only by each call.
    fn with_current_path(&self, planned: &Routine) -> Result<Routine, DbError> {
        let mut routine = planned.clone();
        if std::mem::take(&mut routine.takes_current_path) {
            let settings = self.store.session(self.session).settings.get();
            routine.search_path = match &self.search_path {
                Some(of_caller) => Some(Arc::clone(of_caller)),
                None => Some(settings.show("search_path")?),
            };
        }
        Ok(routine)
    }

    /// Returns the revision that the function `id` has after it has been created, replaced or altered.
    fn next_revision(&self, id: RoutineId) -> u32 {
        let existing = self.schema.routines.get(&id);
        existing.map_or(0, |old| old.revision + 1)
    }

    /// Creates or replaces a function.
    pub(in crate::exec) fn create_routine(
        &mut self,
        new: &Routine,
        replace: bool,
    ) -> Result<(), Stop> {
        let new = &Routine {
            schema: self.resolve_creation_schema(&new.schema),
            ..self.with_current_path(new)?
        };
        if !self.is_rerun() {
            self.check_compilation(new)?;
        }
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
        // Replacing a function keeps its owner.
        let replaced = self.schema.routines.get(&id);
        let has_ordinary_owner = replaced.is_some_and(|old| old.has_ordinary_owner);
        let new = Arc::new(Routine {
            id,
            has_ordinary_owner,
            revision: self.next_revision(id),
            ..new.clone()
        });
        if !existing.is_null() {
            self.update_callers(&new)?;
        }
        self.edit(Edit::Routine(new));
        Ok(())
    }

    /// Replaces the name or the properties of a function.
    pub(in crate::exec) fn alter_routine(&mut self, new: &Routine) -> Result<(), Stop> {
        // The lookup is journaled, so it is not repeated after a wait below.
        let is_renamed = self.run.once_value(|| {
            match self
                .schema
                .routines
                .values()
                .find(|other| other.has_same_signature(new))
            {
                Some(other) if other.id != new.id => {
                    let message = format!(
                        "function {} already exists in schema \"{}\"",
                        new.signature(),
                        new.schema
                    );
                    Err(DbError::postgres("42723", message).into())
                }
                same => Ok(Value::Bool(same.is_none())),
            }
        })?;
        self.store
            .await_catalog_row(self.run, CatalogRow::Routine(new.id))?;
        let new = Arc::new(Routine {
            revision: self.next_revision(new.id),
            ..self.with_current_path(new)?
        });
        if is_renamed == Value::Bool(true) {
            // The text of the expressions that call it would keep the old name.
            if !self.callers(&new).is_empty() {
                let feature = "renaming a function that a table uses";
                return Err(DbError::unsupported(feature, None).into());
            }
            self.reserve_name(NewName::Routine(&new))?;
        }
        self.update_callers(&new)?;
        self.edit(Edit::Routine(new));
        Ok(())
    }

    /// Makes the expressions in the definitions of tables, and the defaults of arguments, call the new
    /// version of a function.
    fn update_callers(&mut self, new: &Arc<Routine>) -> Result<(), Stop> {
        if !self.calling_domains(new).is_empty() {
            let feature = "replacing a function that a domain uses";
            return Err(DbError::unsupported(feature, None).into());
        }
        let others = self
            .schema
            .routines
            .values()
            .filter(|other| other.id != new.id);
        let with_defaults = Vec::from_iter(others.filter_map(|other| {
            let mut other = Routine::clone(other);
            let defaults = other.args.iter_mut().flat_map(|arg| &mut arg.default);
            redirect_calls(defaults, new).then_some(other)
        }));
        for routine in with_defaults {
            self.check_sole_editor("replacing a function that the default of an argument uses")?;
            self.edit(Edit::Routine(Arc::new(routine)));
        }
        for table in self.callers(new) {
            self.check_sole_editor("replacing a function that a table uses")?;
            self.edit(Edit::Table(Arc::new(table)));
        }
        Ok(())
    }

    /// Returns the tables whose definitions call a function, changed to call this version of it.
    fn callers(&self, routine: &Arc<Routine>) -> Vec<Table> {
        let tables = self.schema.tables.values();
        let changed = tables.filter_map(|table| {
            let mut table = Table::clone(table);
            let columns = table.columns.iter_mut().filter(|column| !column.dropped);
            let keys = table.partitioned.iter_mut().flat_map(|p| &mut p.keys);
            let exprs = columns
                .flat_map(|c| c.default.iter_mut().chain(&mut c.generated))
                .chain(table.checks.iter_mut().map(|check| &mut check.expr))
                .chain(table.indexes.iter_mut().flat_map(|index| {
                    let keys = index.keys.iter_mut().map(|key| &mut key.expr);
                    keys.chain(&mut index.predicate)
                }))
                .chain(table.triggers.iter_mut().flat_map(|t| &mut t.when))
                .chain(keys.map(|key| &mut key.expr));
            redirect_calls(exprs, routine).then_some(table)
        });
        changed.collect()
    }

    /// Returns the schema of each domain whose definition calls a function.
    fn calling_domains(&self, routine: &Arc<Routine>) -> Vec<Arc<str>> {
        let calling = self.schema.domains.iter().filter(|domain| {
            let checks = domain.checks.iter().map(|check| &check.expr);
            let mut exprs: Vec<Expr> = checks.chain(&domain.default).cloned().collect();
            redirect_calls(exprs.iter_mut(), routine)
        });
        calling.map(|domain| Arc::clone(&domain.schema)).collect()
    }

    /// Updates the functions whose signature uses the row type of a table that has been altered.
    pub(in crate::exec) fn follow_row_type(&mut self, old: &Table) -> Result<(), Stop> {
        let new = self.table(old.id);
        let row = Type::Row(old.row_type());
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

    /// Drops functions. Fails if a trigger calls one of them, or a table or domain that is not in
    /// `dropped_schemas`; `CASCADE` is unsupported in that case.
    pub(in crate::exec) fn drop_routines(
        &mut self,
        routines: &[Arc<Routine>],
        cascade: bool,
        dropped_schemas: &[Arc<str>],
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
                return Err(errors::dependent_objects(&format!("function {signature}"))
                    .with_detail(format!(
                        "trigger {trigger} on table {table} depends on function {signature}"
                    ))
                    .into());
            }
            let tables = self.callers(routine).into_iter().map(|table| table.schema);
            let mut schemas = tables.chain(self.calling_domains(routine));
            if schemas.any(|schema| !dropped_schemas.contains(&schema)) {
                let feature = "DROP FUNCTION .. CASCADE of a function that a table or domain uses";
                return Err(if cascade {
                    DbError::unsupported(feature, None).into()
                } else {
                    errors::dependent_objects(&format!("function {signature}")).into()
                });
            }
            self.store
                .await_catalog_row(self.run, CatalogRow::Routine(routine.id))?;
            self.edit(Edit::DropRoutine(routine.id));
        }
        Ok(())
    }
}
