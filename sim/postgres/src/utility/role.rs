//! Roles and table privileges (PostgreSQL manual, chapter 22 and section 5.7, "Privileges").
//!
//! Every session starts as the superuser that created the database and can switch roles with
//! `SET ROLE`. The superuser owns all tables. The simulator does not check which columns a
//! statement reads. A data-modifying statement is therefore allowed if the role has all privileges
//! on each of its tables, and rejected if the role has none on one of them. Cases in between are
//! not modeled. Neither is row-level security, which only a superuser bypasses.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::scope::role_clause;
use rowlock_model::{DbError, Notice, PostgresVersion, QueryResult};
use rowlock_sql_postgres::parse::control::{Privilege, RelationName, TableLockMode};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation};
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::unmodeled::{ObjectKind, Unmodeled};
use rowlock_sql_postgres::plan::{PlanKind, TableLock};

use crate::difference::GRANT_DURING_ALTER;
use crate::session::state::WaitReason;
use crate::session::statement::{Attempt, Interrupt, Planned};
use crate::storage::catalog::{CatalogRow, Edit, Schema};
use crate::{Postgres, RelId, Stop, errors};

/// The role that every session starts with.
pub(crate) const SUPERUSER: &str = "postgres";

/// The pseudo-role that includes all roles.
const PUBLIC_ROLE: &str = "public";

impl Schema {
    /// Returns whether a role is a superuser.
    pub(crate) fn is_superuser(&self, role: &str) -> bool {
        role == SUPERUSER || self.roles.get(role) == Some(&true)
    }

    /// Rejects a statement of a role that is not a superuser if its privileges are not known, or
    /// if one of its tables has row-level security.
    fn check_privileges_modeled(&self, planned: &Planned) -> Result<(), DbError> {
        let locks = planned.plan.locks.iter();
        let tables = locks.filter_map(|lock| self.tables.get(&lock.table.id));
        let on_tables = tables.flat_map(|table| table.unmodeled.iter());
        let mut objects = on_tables.chain(self.unmodeled.iter());
        let kinds = [ObjectKind::RowSecurity, ObjectKind::Privileges];
        match objects.find(|object| kinds.contains(&object.kind)) {
            Some(object) => Err(DbError::unsupported(object, None)),
            None => Ok(()),
        }
    }

    /// Returns the clause of the scope that names the tables whose row-level security a new session bypasses,
    /// if there are any. A table that forces it on its owner cannot be used at all.
    pub(crate) fn role_clause(&self) -> Option<String> {
        let mut bypassed = Vec::new();
        for table in self.tables.values() {
            let objects = || table.unmodeled.iter();
            if objects().any(|object| object.kind == ObjectKind::RowSecurity)
                && !objects().any(|object| object.forces_row_security())
            {
                bypassed.push(table.name.to_string());
            }
        }
        bypassed.sort();
        (!bypassed.is_empty()).then(|| role_clause(SUPERUSER, &bypassed))
    }

    fn has_privilege(&self, role: &str, table: RelId, privilege: Privilege) -> bool {
        let granted = |to: &str| self.grants.contains(&(table, to.into(), privilege));
        granted(role) || granted(PUBLIC_ROLE)
    }

    /// Returns whether a role exists.
    pub(crate) fn has_role(&self, role: &str) -> bool {
        role == SUPERUSER || self.roles.contains_key(role)
    }
}

impl crate::Store {
    /// Returns the session's current role, or `None` if it is a superuser.
    pub(crate) fn restricted_role(&self, session: SessionId) -> Option<Arc<str>> {
        let role = self.session(session).settings.get().role()?;
        let (schema, _) = self.catalog_unrecorded().view(Some(session));
        (!schema.is_superuser(&role)).then_some(role)
    }

    /// Rejects a statement as unsupported if the session's role is not a superuser, because its
    /// privilege checks are not modeled.
    pub(crate) fn reject_if_not_superuser(
        &self,
        session: SessionId,
        feature: &str,
    ) -> Result<(), DbError> {
        match self.restricted_role(session) {
            Some(_) => {
                let feature = format!("{feature} as a non-superuser role");
                Err(DbError::unsupported(feature, None))
            }
            None => Ok(()),
        }
    }

    /// Rejects a statement of a function as unsupported if the session's role may lack a privilege
    /// for it. Such checks are modeled only for top-level statements.
    pub(crate) fn check_function_privileges(
        &self,
        session: SessionId,
        planned: &Planned,
    ) -> Result<(), DbError> {
        let Some(role) = self.session(session).settings.get().role() else {
            return Ok(());
        };
        let (schema, _) = self.catalog_unrecorded().view(Some(session));
        let needed: &[Privilege] = if planned.info.writes || planned.info.locks_rows.is_some() {
            &[
                Privilege::Select,
                Privilege::Insert,
                Privilege::Update,
                Privilege::Delete,
            ]
        } else {
            &[Privilege::Select]
        };
        let is_granted = |lock: &TableLock| {
            needed
                .iter()
                .all(|p| schema.has_privilege(&role, lock.table.id, *p))
        };
        if !schema.is_superuser(&role) {
            schema.check_privileges_modeled(planned)?;
        }
        let is_ddl = matches!(planned.plan.kind, PlanKind::Ddl(_));
        if schema.is_superuser(&role) || (!is_ddl && planned.plan.locks.iter().all(is_granted)) {
            return Ok(());
        }
        Err(DbError::unsupported(
            "a statement in a function for which the role may lack privileges",
            None,
        ))
    }
}

impl Postgres {
    /// Checks that the session's role may run a statement. This happens before any lock is
    /// acquired.
    pub(crate) fn check_privileges(
        &mut self,
        session: SessionId,
        planned: &Planned,
    ) -> Result<(), DbError> {
        let Some(role) = self.store.restricted_role(session) else {
            return Ok(());
        };
        let schema = self.schema(session);
        schema.check_privileges_modeled(planned)?;
        if let PlanKind::Ddl(ddl) = &planned.plan.kind {
            let Ddl::Truncate { tables, .. } = &**ddl else {
                return self
                    .store
                    .reject_if_not_superuser(session, "schema changes");
            };
            let mut tables = tables.iter();
            let denied = tables.find(|t| !schema.has_privilege(&role, t.id, Privilege::Truncate));
            return match denied {
                Some(table) => Err(errors::permission_denied("table", &table.name)),
                None => Ok(()),
            };
        }
        let needed: &[Privilege] = match planned.info.locks_rows {
            _ if planned.info.writes => &[
                Privilege::Select,
                Privilege::Insert,
                Privilege::Update,
                Privilege::Delete,
            ],
            Some(_) => &[Privilege::Select, Privilege::Update],
            None => &[Privilege::Select],
        };
        // Locking rows of the only table requires all of the listed privileges.
        let needs_all = !planned.info.writes
            && planned
                .plan
                .locks
                .windows(2)
                .all(|pair| pair[0].table.id == pair[1].table.id);
        let mut denied: Vec<&Arc<str>> = Vec::new();
        let mut partially_granted = false;
        for TableLock { table, .. } in &planned.plan.locks {
            let count = needed.iter();
            let count = count
                .filter(|p| schema.has_privilege(&role, table.id, **p))
                .count();
            let denies = count == 0 || (needs_all && count != needed.len());
            if denies && !denied.contains(&&table.name) {
                denied.push(&table.name);
            }
            partially_granted |= !denies && count != needed.len();
        }
        match (&denied[..], partially_granted) {
            ([], false) => Ok(()),
            ([table], false) => Err(errors::permission_denied("table", table)),
            _ => {
                let feature = "a statement for which the role has only some of the privileges";
                Err(DbError::unsupported(feature, None))
            }
        }
    }

    /// Executes `CREATE ROLE`.
    pub(crate) fn create_role(
        &mut self,
        session: SessionId,
        name: &Arc<str>,
        superuser: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.begin_utility(session, "CREATE ROLE", attempt)?;
        self.require_superuser(session, "permission denied to create role")?;
        let schema = self.schema(session);
        if matches!(&**name, PUBLIC_ROLE | "none") || name.starts_with("pg_") {
            let message = format!("role name \"{name}\" is reserved");
            let error = DbError::postgres("42939", message);
            let error = if name.starts_with("pg_") {
                error.with_detail("Role names starting with \"pg_\" are reserved.")
            } else {
                error
            };
            return Err(error.into());
        }
        if schema.has_role(name) {
            let message = format!("role \"{name}\" already exists");
            return Err(DbError::postgres("42710", message).into());
        }
        self.edit_roles(session, [Edit::Role(Arc::clone(name), Some(superuser))]);
        Ok(QueryResult::tag("CREATE ROLE"))
    }

    /// Executes `DROP ROLE`.
    pub(crate) fn drop_roles(
        &mut self,
        session: SessionId,
        names: &[Arc<str>],
        if_exists: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.begin_utility(session, "DROP ROLE", attempt)?;
        self.require_superuser(session, "permission denied to drop role")?;
        let schema = self.schema(session);
        let mut notices: Vec<Notice> = Vec::new();
        let mut edits = Vec::new();
        for name in names {
            if &**name == SUPERUSER {
                let message = "session user cannot be dropped";
                return Err(DbError::postgres("55006", message).into());
            }
            if !schema.has_role(name) {
                if !if_exists {
                    return Err(errors::undefined_role(name).into());
                }
                notices.push(Notice {
                    severity: "NOTICE".into(),
                    message: format!("role \"{name}\" does not exist, skipping").into(),
                });
                continue;
            }
            if self.store.session(session).settings.get().role().as_ref() == Some(name) {
                let message = "current user cannot be dropped";
                return Err(DbError::postgres("55006", message).into());
            }
            let mut tables: Vec<RelId> = schema
                .grants
                .iter()
                .filter(|(_, role, _)| role == name)
                .map(|(table, ..)| *table)
                .collect();
            tables.dedup();
            if !tables.is_empty() {
                let lines: Vec<String> = tables
                    .iter()
                    .filter_map(|table| schema.tables.get(table))
                    .map(|table| format!("privileges for table {}", table.name))
                    .collect();
                let message =
                    format!("role \"{name}\" cannot be dropped because some objects depend on it");
                let error = DbError::postgres("2BP01", message);
                return Err(error.with_detail(lines.join("\n")).into());
            }
            edits.push(Edit::Role(Arc::clone(name), None));
        }
        self.edit_roles(session, edits);
        Ok(QueryResult {
            notices: notices.into(),
            ..QueryResult::tag("DROP ROLE")
        })
    }

    /// Executes `GRANT` or `REVOKE` of table privileges.
    pub(crate) fn grant(
        &mut self,
        session: SessionId,
        grants: bool,
        privileges: &[Privilege],
        tables: &[RelationName],
        roles: &[Arc<str>],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let tag = if grants { "GRANT" } else { "REVOKE" };
        self.begin_utility(session, tag, attempt)?;
        self.store.reject_if_not_superuser(session, tag)?;
        let schema = self.schema(session);
        let mut edits = Vec::new();
        for table in tables {
            if let Some(Relation::Table(view)) =
                schema.relation(table.schema.as_deref(), &table.name)
                && view.view.is_some()
            {
                let kind = ObjectKind::Privileges;
                let reason = "privileges on views";
                let object = Unmodeled::new(kind, "", &format!("view {}", view.name), reason);
                edits.push(Edit::Unmodeled(Arc::new(object), true));
                continue;
            }
            if let Some(Relation::Sequence(sequence)) =
                schema.relation(table.schema.as_deref(), &table.name)
            {
                let description = format!("sequence {}", sequence.name);
                let reason = "privileges on sequences";
                let object = Unmodeled::new(ObjectKind::Privileges, "", &description, reason);
                edits.push(Edit::Unmodeled(Arc::new(object), true));
                continue;
            }
            let table = self.resolve_table(session, table)?;
            for role in roles {
                let is_known = &**role == PUBLIC_ROLE || schema.has_role(role);
                if !is_known {
                    return Err(errors::undefined_role(role).into());
                }
                let edit = |p: &Privilege| Edit::Grant(table, Arc::clone(role), *p, grants);
                edits.extend(privileges.iter().map(edit));
            }
        }
        if self.store.server_version >= PostgresVersion::V18 {
            let mode = TableLockMode::AccessShare;
            let mut stored = tables.to_vec();
            stored.retain(|name| matches!(schema.relation(name.schema.as_deref(), &name.name), Some(Relation::Table(table)) if table.view.is_none()));
            self.lock_only(session, &stored, mode, attempt)?;
        }
        for edit in &edits {
            if let Edit::Grant(table, ..) = edit {
                self.store
                    .differences
                    .record_if_caused(&GRANT_DURING_ALTER, table.0.into());
                let row = CatalogRow::Privileges(*table);
                match self.store.await_catalog_row(&mut attempt.journal, row) {
                    Ok(()) => {}
                    Err(Stop::Wait) => return Err(Interrupt::Wait(WaitReason::Lock)),
                    Err(Stop::Error(error)) => return Err((*error).into()),
                }
            }
        }
        self.edit_roles(session, edits);
        Ok(QueryResult::tag(tag))
    }

    fn require_superuser(&self, session: SessionId, message: &str) -> Result<(), DbError> {
        match self.store.restricted_role(session) {
            Some(_) => Err(DbError::postgres("42501", message)),
            None => Ok(()),
        }
    }

    fn edit_roles(&mut self, session: SessionId, edits: impl IntoIterator<Item = Edit>) {
        let level = (self.store.xact(session).levels.len() - 1) as u8;
        // A transaction that writes the catalog needs a transaction ID.
        self.store.ensure_xid(session);
        for edit in edits {
            self.store.catalog_mut().edit(session, level, edit);
        }
        self.store.advance_command(session);
    }
}
