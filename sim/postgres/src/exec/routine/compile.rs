//! Accounts for what the server does when a connection first calls a function.
//!
//! The server then compiles a PL/pgSQL function. It resolves the types of the arguments and of all
//! declarations, also in blocks that never run, and keeps the result until the function is replaced. To
//! load the row type of a table, it briefly locks that table in `ACCESS SHARE` mode. It needs the row type
//! of a function's result in any language.
//!
//! What a connection has already loaded depends on its whole history, so the simulator takes no such lock,
//! and resolves a declaration whenever its block runs. A search cannot pass if that may hide a failure.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::omission::Restriction;
use rowlock_sql_postgres::parse::plpgsql::DeclaredAs;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation, Table};
use rowlock_sql_postgres::plan::routine::{ArgumentType, Body, Routine};
use rowlock_sql_postgres::plan::types::{DeclaredType, Type};
use rowlock_sql_postgres::plan::variable_type;

use crate::exec::field_types::hash;
use crate::exec::{Exec, Stop};
use crate::{LockMode, RelId, Suspended, Tag};

/// The restriction of a search in which a function has needed the row type of a locked table.
const LOCKED_ROW_TYPE: Restriction = Restriction::Unchecked(
    "a function has a variable, an argument or a result with the row type of a table that another \
     session has locked, so its first call on a connection can wait or deadlock\n\
     use the type `record` instead, or run the check on a real server",
);

/// The restriction of a search in which a declaration has had two meanings.
const CHANGED_DECLARATION: Restriction = Restriction::Unchecked(
    "a column or a type that a PL/pgSQL declaration names is changed or dropped, so a call can fail \
     depending on when its connection first called the function\n\
     replace the function in the transaction that makes the change",
);

impl Exec<'_> {
    /// Runs the `body` of a function, and keeps the search from passing if the first call of that
    /// function on a connection could behave differently.
    pub(super) fn with_compilation<T>(
        &mut self,
        routine: &Routine,
        body: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        if !self.store.differences.is_recording() || self.is_rerun() {
            return body(self);
        }
        self.check_declarations(routine);
        let locked = self.locked_row_types(routine)?;
        let result = body(self);
        if !locked.is_empty() && !self.covers_wait_for(&locked) {
            self.store.differences.record_omission(LOCKED_ROW_TYPE);
        }
        result
    }

    /// Keeps the search from passing if `CREATE FUNCTION`, which also compiles the function, would wait.
    pub(super) fn check_compilation(&mut self, routine: &Routine) -> Result<(), Stop> {
        if self.store.differences.is_recording() && !self.locked_row_types(routine)?.is_empty() {
            self.store.differences.record_omission(LOCKED_ROW_TYPE);
        }
        Ok(())
    }

    /// Returns whether the search tries a wait for the `locked` tables in this call anyway. That is so if
    /// the function has gone on to wait for such a table, as one that claims a job does, or for the session
    /// that holds it. If the call is paused, the run without that pause decides.
    fn covers_wait_for(&self, locked: &[RelId]) -> bool {
        let awaited = match self.run.suspended_state() {
            Some(Suspended::Lock(tag, _)) => *tag,
            Some(Suspended::Pause(..)) => return true,
            _ => return false,
        };
        let blockers = self.store.blockers(self.session);
        locked.iter().map(|table| Tag::Relation(*table)).all(|tag| {
            let mut modes = blockers.iter().map(|it| self.store.held_modes(*it, tag));
            tag == awaited || modes.any(|held| held.contains(LockMode::AccessExclusive))
        })
    }

    /// Returns the tables whose row types the function needs, and for which the session would have to
    /// wait now, unless that wait is harmless.
    fn locked_row_types(&mut self, routine: &Routine) -> Result<Vec<RelId>, Stop> {
        let mut locked = Vec::new();
        if self.is_wait_harmless() {
            return Ok(locked);
        }
        for table in self.row_types(routine) {
            if self.may_wait_for_row_type(table)? {
                locked.push(table);
            }
        }
        Ok(locked)
    }

    /// Returns whether a wait would have the same effect as a later start of the statement, because the
    /// session holds no lock and has no timeout.
    fn is_wait_harmless(&self) -> bool {
        let xact = self.store.xact(self.session);
        let settings = self.store.session(self.session).settings.get();
        xact.session_locks.is_empty()
            && xact.levels.iter().all(|level| level.locks.is_empty())
            && settings.lock_timeout_ms == 0
            && settings.statement_timeout_ms == 0
            && settings.transaction_timeout_ms == 0
    }

    /// Returns the tables whose row types the first call of a function loads.
    fn row_types(&self, routine: &Routine) -> BTreeSet<RelId> {
        let mut tables = BTreeSet::from_iter(routine.result_table.iter().map(|table| table.id));
        let Body::Plpgsql(block) = &routine.body else {
            return tables;
        };
        let owner = |declared: DeclaredType| match declared.ty {
            Type::Row(row) => self.schema.row_type_owner(row),
            _ => None,
        };
        for argument in &routine.args {
            if let ArgumentType::Declared(declared) = argument.ty {
                tables.extend(owner(declared));
            }
        }
        tables.extend(routine.outputs.iter().filter_map(|(_, ty)| owner(*ty)));
        block.for_each_declaration(|declaration| {
            tables.extend(match &declaration.ty {
                DeclaredAs::ColumnOf(table, column) => {
                    self.column_type(table, column).and_then(owner)
                }
                other => self.declared_table(other).map(|table| table.id),
            });
        });
        tables
    }

    /// Records what the declarations of a function mean in the current schema.
    fn check_declarations(&mut self, routine: &Routine) {
        // Each `DO` block is compiled anew.
        let (Body::Plpgsql(block), 1..) = (&routine.body, routine.id.0) else {
            return;
        };
        let mut meanings = Vec::new();
        let mut position = 0;
        block.for_each_declaration(|declaration| {
            position += 1;
            let is_nested = position > block.declarations.len();
            match &declaration.ty {
                DeclaredAs::ColumnOf(table, column) => {
                    meanings.push(hash(&self.column_type(table, column)));
                }
                // In the outermost block, a missing type makes the simulated call fail too.
                ty @ (DeclaredAs::RowOf(_) | DeclaredAs::Type(_)) if is_nested => {
                    let exists = self.declared_table(ty).is_some()
                        || matches!(ty, DeclaredAs::Type(name) if variable_type(name, &*self.schema).is_ok());
                    meanings.push(u128::from(exists));
                }
                _ => {}
            }
        });
        if meanings.is_empty() {
            return;
        }
        let seen = &mut self.store.declared_types;
        seen.record(hash(&(routine.id.0, routine.revision)), hash(&meanings));
        if seen.has_changed {
            self.store.differences.record_omission(CHANGED_DECLARATION);
        }
    }

    /// Returns the table whose row type a declaration names, as `job%ROWTYPE` and `job` do.
    pub(super) fn declared_table(&self, ty: &DeclaredAs) -> Option<Arc<Table>> {
        match ty {
            DeclaredAs::RowOf(name) => self.table_named(name),
            DeclaredAs::Type(name) => self.table_named(&name.to_string()),
            _ => None,
        }
    }

    fn column_type(&self, table: &str, column: &str) -> Option<DeclaredType> {
        let table = self.table_named(table)?;
        Some(table.columns[table.column(column)?].declared)
    }

    fn table_named(&self, name: &str) -> Option<Arc<Table>> {
        match self.schema.resolve_relation(name)? {
            Relation::Table(table) => Some(table),
            _ => None,
        }
    }
}
