//! Executes DDL on domains, materialized views, partitioned indexes and unmodeled objects.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::plan::catalog::{
    Catalog as _, Domain, EnumType, ReplicaIdentity, Sequence, Table,
};
use rowlock_sql_postgres::plan::query::Query;
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::unmodeled::{ObjectKind, Unmodeled};
use rowlock_sql_postgres::plan::{TableLock, descendants};

use super::EMPTY_SCOPE;
use crate::exec::run::ExecResult;
use crate::exec::{Exec, Stop};
use crate::storage::catalog::{Edit, NewName};
use crate::utility::role::SUPERUSER;
use crate::{RelId, errors};

/// Returns whether the role after `OWNER TO` is the one that objects are modeled as belonging to.
pub(super) fn is_initial_owner(role: &str) -> bool {
    role == SUPERUSER || matches!(role, "current_user" | "current_role" | "session_user")
}

impl Exec<'_> {
    /// Executes `CREATE DOMAIN`.
    pub(super) fn create_domain(&mut self, domain: &Arc<Domain>) -> Result<(), Stop> {
        self.check_type_name_free(&domain.schema, &domain.name)?;
        self.edit(Edit::Domain(Arc::clone(domain)));
        Ok(())
    }

    /// Executes `REFRESH MATERIALIZED VIEW`. `fill` is `None` for `WITH NO DATA`.
    pub(super) fn refresh(
        &mut self,
        view: RelId,
        fill: Option<&Query>,
    ) -> Result<ExecResult, Stop> {
        let rows = match fill {
            Some(query) => self.all_rows(query, EMPTY_SCOPE)?,
            None => Vec::new(),
        };
        let mut view = Table::clone(&self.table(view));
        if let Some(materialized) = &mut view.materialized {
            materialized.is_populated = fill.is_some();
        }
        self.store.truncate(self.session, &self.snapshot, view.id);
        for row in rows {
            self.store_row(&view, &row, &[], EMPTY_SCOPE)?;
        }
        self.edit(Edit::Table(Arc::new(view)));
        Ok(ExecResult::default())
    }

    /// Rejects the use of a materialized view under a transaction snapshot. The server freezes the
    /// rows of a refresh, so older snapshots see them, and SSI ignores them.
    #[inline]
    pub(in crate::exec) fn check_materialized(&self, lock: &TableLock) -> Result<(), Stop> {
        if lock.table.materialized.is_some() && self.uses_transaction_snapshot() {
            let feature = "a materialized view at REPEATABLE READ or SERIALIZABLE";
            return Err(DbError::unsupported(feature, None).into());
        }
        Ok(())
    }

    /// Rejects dropping `relations`, or dropping or retyping a part of them, if a view that is not
    /// modeled may depend on that. A setup is assumed to succeed on the server, so there only `CASCADE`
    /// has an unknown effect.
    pub(super) fn check_unmodeled_views(
        &self,
        relations: &[RelId],
        cascade: bool,
    ) -> Result<(), DbError> {
        match self.schema.unmodeled_dependent(relations) {
            Some(view) if cascade || !self.schema.is_loading() => {
                let feature = format!("the dependencies of {view}");
                Err(DbError::unsupported(feature, None))
            }
            _ => Ok(()),
        }
    }

    /// Rejects dropping the primary key of a table if the `GROUP BY` of a view may rely on it.
    pub(super) fn check_key_unused_by_views(
        &self,
        table: RelId,
        cascade: bool,
    ) -> Result<(), DbError> {
        self.check_unmodeled_views(&[table], cascade)?;
        let views = self.schema.dependent_views(table, None);
        let definitions = views.iter().filter_map(|view| view.definition());
        let mut names = definitions.flat_map(|definition| &definition.names);
        if names.any(|named| named.id == table && named.uses_primary_key) {
            let feature = "dropping a primary key that the GROUP BY of a view relies on";
            return Err(DbError::unsupported(feature, None));
        }
        Ok(())
    }

    /// Executes `ALTER INDEX .. RENAME TO`, which also renames the index's constraint.
    pub(super) fn rename_index(
        &mut self,
        table: RelId,
        from: &str,
        to: &Arc<str>,
    ) -> Result<(), Stop> {
        let table = self.table(table);
        self.check_relation_exists(&table.schema, to, false)?;
        self.reserve_name(NewName::Relation(&table.schema, to))?;
        for index in table.indexes.iter().filter(|i| *i.name == *from) {
            self.edit(Edit::IndexName(table.id, index.id, Arc::clone(to)));
        }
        Ok(())
    }

    /// Attaches an index of a partition to the index of its parent that is named `parent`.
    pub(super) fn attach_index(&mut self, table: RelId, index: &str, parent: &str) {
        let mut table = Table::clone(&self.table(table));
        let owner = self.table(table.parents[0]);
        let parent = owner.indexes.iter().find(|i| *i.name == *parent);
        for index in table.indexes.iter_mut().filter(|i| *i.name == *index) {
            index.parent = parent.map(|parent| parent.id);
        }
        self.edit(Edit::Table(Arc::new(table)));
    }

    /// Executes `ALTER TABLE .. REPLICA IDENTITY`.
    pub(super) fn set_replica_identity(&mut self, table: RelId, identity: ReplicaIdentity) {
        let mut table = Table::clone(&self.table(table));
        table.replica_identity = identity;
        self.edit(Edit::Table(Arc::new(table)));
    }

    /// Executes `OWNER TO`. Objects are modeled as belonging to a superuser, so any other owner is
    /// recorded as an unmodeled privilege. A view, or a `SECURITY DEFINER` function among
    /// `routines`, would run with the privileges of that owner, so every use becomes unsupported.
    pub(super) fn set_owner(
        &mut self,
        role: &str,
        table: Option<&Table>,
        routines: &[Arc<Routine>],
    ) -> Result<(), Stop> {
        if is_initial_owner(role) || self.schema.is_superuser(role) {
            return Ok(());
        }
        if !self.schema.has_role(role) {
            return Err(errors::undefined_role(role).into());
        }
        let view = table.filter(|table| table.view.is_some());
        if (view.is_some() || routines.iter().any(|routine| routine.security_definer))
            && !self.schema.is_loading()
        {
            let feature = "a view or SECURITY DEFINER function that a non-superuser owns";
            return Err(DbError::unsupported(feature, None).into());
        }
        if let Some(mut view) = view.cloned() {
            let description = format!("view {}", view.name);
            let reason = "an owner that is not a superuser";
            let object = Unmodeled::new(ObjectKind::Relation, &view.name, &description, reason);
            view.unmodeled.push(Arc::new(object));
            self.edit(Edit::Table(Arc::new(view)));
        }
        for routine in routines {
            let owned = Routine {
                has_ordinary_owner: true,
                ..Routine::clone(routine)
            };
            if owned.security_definer {
                self.alter_routine(&owned)?;
            } else {
                // The expressions that call the function behave as before, so they keep their copy of it.
                self.edit(Edit::Routine(Arc::new(owned)));
            }
        }
        let description = format!("objects that {role} owns");
        let object = Unmodeled::new(ObjectKind::Privileges, role, &description, "ownership");
        self.edit(Edit::Unmodeled(Arc::new(object), true));
        Ok(())
    }

    /// Raises the error in the body of a new function, unless `check_function_bodies` is off.
    pub(super) fn check_body(&self, error: Option<&DbError>) -> Result<(), Stop> {
        let Some(error) = error else {
            return Ok(());
        };
        let settings = self.store.session(self.session).settings.get();
        match &*settings.show("check_function_bodies")? {
            "off" | "false" => Ok(()),
            _ => Err(error.clone().into()),
        }
    }

    /// Rejects a change for which the server may wait for another transaction's row in a system
    /// catalog.
    pub(in crate::exec) fn check_sole_editor(&mut self, subject: &str) -> Result<(), Stop> {
        if self
            .store
            .catalog()
            .foreign_views(self.session)
            .next()
            .is_some()
        {
            let feature = format!("{subject} concurrently with other DDL");
            return Err(DbError::unsupported(feature, None).into());
        }
        Ok(())
    }

    /// Executes `ALTER SEQUENCE .. RENAME TO`.
    pub(super) fn rename_sequence(
        &mut self,
        sequence: &Sequence,
        tables: &[Arc<Table>],
    ) -> Result<(), Stop> {
        self.check_relation_exists(&sequence.schema, &sequence.name, false)?;
        self.reserve_name(NewName::Relation(&sequence.schema, &sequence.name))?;
        self.edit(Edit::Sequence(Arc::new(sequence.clone())));
        for table in tables {
            self.edit(Edit::Table(Arc::clone(table)));
        }
        Ok(())
    }

    /// Executes `ALTER TYPE .. RENAME TO`.
    pub(super) fn rename_enum(&mut self, renamed: &EnumType) -> Result<(), Stop> {
        self.check_sole_editor("ALTER TYPE")?;
        self.check_type_name_free(&renamed.schema, &renamed.name)?;
        // A view is stored as text, which may name the type.
        let old = &self.schema.enums[&renamed.id].name;
        let mut views = self.schema.tables.values().filter_map(|t| t.definition());
        if views.any(|view| {
            with_room(true, || view.query.to_string())
                .to_lowercase()
                .contains(&old.to_lowercase())
        }) {
            return Err(DbError::unsupported("renaming a type that a view uses", None).into());
        }
        self.edit(Edit::Enum(Arc::new(renamed.clone())));
        Ok(())
    }

    /// Adds or removes an unmodeled object that does not belong to a table.
    pub(super) fn edit_unmodeled(
        &mut self,
        object: &Arc<Unmodeled>,
        exists: bool,
    ) -> Result<(), Stop> {
        self.check_sole_editor(&object.description)?;
        self.edit(Edit::Unmodeled(Arc::clone(object), exists));
        Ok(())
    }

    /// Adds an unmodeled object to a table.
    pub(super) fn add_unmodeled(
        &mut self,
        table: &mut Table,
        object: &Arc<Unmodeled>,
    ) -> Result<(), Stop> {
        let examines_rows = object.kind.is_passive()
            && !matches!(object.kind, ObjectKind::Policy | ObjectKind::RowSecurity);
        if examines_rows && !self.schema.is_loading() {
            for member in descendants(&*self.schema, &self.table(table.id)) {
                if !self.live_rows(member.id).is_empty() {
                    let feature = format!("{object}, added to a table that has rows");
                    return Err(DbError::unsupported(feature, None).into());
                }
            }
        }
        if object.kind == ObjectKind::Trigger {
            table.triggers.retain(|trigger| trigger.name != object.name);
        }
        table.unmodeled.push(Arc::clone(object));
        Ok(())
    }

    /// Checks the values of a row against the domains of their columns. Generated columns are
    /// skipped unless `is_complete` is set.
    pub(in crate::exec) fn check_domains(
        &mut self,
        table: &Table,
        row: &[Value],
        is_complete: bool,
    ) -> Result<(), Stop> {
        for (column, value) in table.columns.iter().zip(row) {
            let Some(domain) = &column.domain else {
                continue;
            };
            if column.dropped || (column.generated.is_some() && !is_complete) {
                continue;
            }
            let name = &domain.name;
            if domain.not_null && value.is_null() {
                let message = format!("domain {name} does not allow null values");
                return Err(DbError::postgres("23502", message).into());
            }
            let row = [value.clone()].into();
            for check in &domain.checks {
                if self.eval_on_row(&check.expr, &row, EMPTY_SCOPE)? == Value::Bool(false) {
                    let constraint = Arc::clone(&check.name);
                    let message = format!(
                        "value for domain {name} violates check constraint \"{constraint}\""
                    );
                    return Err(DbError::postgres("23514", message)
                        .with_constraint(constraint)
                        .into());
                }
            }
        }
        Ok(())
    }
}
