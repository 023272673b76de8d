//! Executes DDL statements.
//!
//! All table locks are acquired beforehand ([`locks`]), so the changes themselves do not wait and
//! are made exactly once. Catalog entries are replaced as a whole; see [`crate::storage::catalog`].

mod alter;
mod column;
mod index;
mod locks;
mod object;
mod partition;
mod schema;
mod table;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::Plan;
use rowlock_sql_postgres::plan::catalog::{
    EnumType, ForeignKey, Index, Sequence, TEMPORARY, Table,
};
use rowlock_sql_postgres::plan::ddl::{AlterTable, Ddl, NewForeignKey};
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::routine::{Argument, ArgumentType};
use rowlock_sql_postgres::plan::types::{EnumId, Type};

use crate::difference::GRANT_DURING_ALTER;
use crate::exec::bound::OuterScope;
use crate::exec::run::ExecResult;
use crate::exec::{Exec, Stop};
use crate::storage::catalog::{CatalogRow, Edit, NewName, Schema, temporary_schema};
use crate::{IndexSpec, LockMode, RelId, Tag, VersionId, errors};

/// The scope for expressions that have no parameters and no outer levels.
const EMPTY_SCOPE: OuterScope<'static> = OuterScope {
    params: &[],
    outer: None,
};

/// Returns the OID of a type in the server's catalog, for error messages.
fn type_oid(ty: Type) -> Option<u32> {
    Some(match ty {
        Type::Bool => 16,
        Type::Bytea => 17,
        Type::Int8 => 20,
        Type::Int2 => 21,
        Type::Int4 => 23,
        Type::Text => 25,
        Type::Json => 114,
        Type::Float4 => 700,
        Type::Float8 => 701,
        Type::Cidr => 650,
        Type::MacAddr => 829,
        Type::Inet => 869,
        Type::Varchar => 1_043,
        Type::Date => 1_082,
        Type::Timestamp => 1_114,
        Type::TimestampTz => 1_184,
        Type::Interval => 1_186,
        Type::Numeric => 1_700,
        Type::Uuid => 2_950,
        Type::Jsonb => 3_802,
        _ => return None,
    })
}

/// The OID of the schema `public`.
const PUBLIC_OID: u32 = 2_200;

impl Exec<'_> {
    /// Returns whether a statement is a `CREATE TABLE IF NOT EXISTS` whose name is taken, other than
    /// one with a query. The server analyzes a query, and locks its tables, before it tests the name.
    pub(super) fn finds_its_table(&self, ddl: &Ddl) -> bool {
        let Ddl::CreateTable {
            table,
            if_not_exists: true,
            fill: None,
            ..
        } = ddl
        else {
            return false;
        };
        table.materialized.is_none() && self.schema.id(Some(&table.schema), &table.name).is_some()
    }

    /// Takes the locks of a DDL statement. `has_waited` tells whether it has requested them before.
    ///
    /// The server tests `CREATE TABLE IF NOT EXISTS` before it locks any other table, so the
    /// statement does not wait if the table exists, and fails if it is created during the wait.
    pub(super) fn begin_ddl(
        &mut self,
        plan: &Plan,
        ddl: &Ddl,
        has_waited: bool,
    ) -> Result<(), Stop> {
        if matches!(ddl, Ddl::DropIndexes { concurrently, .. } if *concurrently) {
            self.check_concurrent_drop()?;
        }
        let Ddl::CreateTable {
            table, sequences, ..
        } = ddl
        else {
            return self.lock_for_ddl(ddl);
        };
        if !self.finds_its_table(ddl) {
            return self.lock_for_ddl(ddl);
        }
        if !has_waited {
            return Ok(());
        }
        self.lock_for_ddl(ddl)?;
        if self.run.is_replaying() {
            // The statement has passed the test, and waited for the name.
            return Ok(());
        }
        // The server locks a parent or the source of `LIKE` before it tests the name a second time.
        let has_source = !table.parents.is_empty() || !plan.locks.is_empty();
        Err(match sequences.first() {
            _ if has_source => errors::duplicate_table(&table.name),
            Some(first) => self.duplicate_name(NewName::Relation(&first.schema, &first.name)),
            None => self.duplicate_name(NewName::Type(&table.schema, &table.name)),
        }
        .into())
    }

    /// Executes a DDL statement.
    pub(super) fn ddl(&mut self, ddl: &Ddl, params: &[Value]) -> Result<ExecResult, Stop> {
        self.check_not_in_use(ddl)?;
        match ddl {
            Ddl::CreateTable {
                table,
                foreign_keys,
                sequences,
                if_not_exists,
                fill,
            } => {
                if self.check_relation_exists(&table.schema, &table.name, *if_not_exists)? {
                    return Ok(ExecResult::default());
                }
                let fill = fill.as_deref().map(|query| (query, params));
                return self.create_table(table, foreign_keys, sequences, fill);
            }
            Ddl::CreateIndex {
                table,
                index,
                if_not_exists,
                concurrently,
            } => self.create_index(table, index, *if_not_exists, *concurrently)?,
            Ddl::CreateSequence {
                sequence,
                if_not_exists,
            } => self.create_free_sequence(sequence, *if_not_exists)?,
            Ddl::Comment {
                table,
                number,
                text,
            } => self.comment(table.id, *number, text.as_ref()),
            Ddl::CommentOn(target, text) => self.comment_on(target, text.as_ref())?,
            Ddl::SetReplicaIdentity(table, to) => self.set_replica_identity(*table, *to),
            Ddl::Lock { .. } => {}
            Ddl::CreateSchema {
                name,
                if_not_exists,
            } => self.create_schema(name, *if_not_exists)?,
            Ddl::DropSchemas {
                names,
                missing,
                cascade,
            } => self.drop_schemas(names, missing, *cascade)?,
            Ddl::CreateView { view, replace } => self.create_view(view, *replace)?,
            Ddl::CreateComposite(table) => {
                self.check_type_name_free(&table.schema, &table.name)?;
                return self.create_table(table, &[], &[], None);
            }
            Ddl::CreateEnum(labels) => self.create_enum(labels)?,
            Ddl::AddLabel {
                enum_type,
                label,
                before,
                if_not_exists,
            } => self.add_enum_label(enum_type, label, *before, *if_not_exists)?,
            Ddl::AlterRoutine(routine) => self.alter_routine(routine)?,
            Ddl::CreateRoutine {
                routine,
                body_error,
                replace,
            } => {
                self.check_body(body_error.as_deref())?;
                self.create_routine(routine, *replace)?;
            }
            Ddl::Group(steps) => {
                for step in steps {
                    self.ddl(step, params)?;
                }
            }
            Ddl::RenameSequence { sequence, tables } => self.rename_sequence(sequence, tables)?,
            Ddl::RenameEnum(renamed) => self.rename_enum(renamed)?,
            Ddl::SetOwner {
                table,
                role,
                routines,
            } => self.set_owner(role, table.as_deref(), routines)?,
            Ddl::CreateDomain(domain) => self.create_domain(domain)?,
            Ddl::Refresh { table, fill } => return self.refresh(table.id, fill.as_deref()),
            Ddl::RenameIndex { table, from, to } => self.rename_index(table.id, from, to)?,
            Ddl::AttachIndex {
                table,
                index,
                parent,
            } => self.attach_index(table.id, index, parent),
            Ddl::ReplaceSequence(sequence) => self.edit(Edit::Sequence(Arc::new(sequence.clone()))),
            Ddl::AddUnmodeled(object) => self.edit_unmodeled(object, true)?,
            Ddl::DropUnmodeled(object) => self.edit_unmodeled(object, false)?,
            Ddl::DropRoutines {
                routines,
                missing,
                cascade,
            } => self.drop_functions(routines, missing, *cascade)?,
            Ddl::CreateExtension {
                name,
                schema,
                if_not_exists,
            } => self.create_extension(name, schema, *if_not_exists)?,
            Ddl::AlterTable { table, actions } => {
                self.alter_table(table.id, actions)?;
                self.store
                    .differences
                    .record_cause(&GRANT_DURING_ALTER, table.id.0.into());
                self.follow_row_type(table)?;
            }
            Ddl::DropTables {
                tables,
                missing,
                cascade,
            } => {
                self.report_missing(missing);
                self.drop_tables(tables, *cascade)?;
            }
            Ddl::DropIndexes {
                indexes,
                missing,
                concurrently,
                position,
            } => {
                self.report_missing(missing);
                if let Some((table, name)) = index::dropped_in_phases(indexes, *concurrently) {
                    self.retire_index(table.id, name, *position)?;
                }
                self.drop_indexes(indexes)?;
            }
            Ddl::DropSequences { sequences, missing } => {
                self.report_missing(missing);
                sequences.iter().for_each(|s| self.edit(Edit::Drop(s.id)));
            }
            Ddl::DropEnums { enums, missing } => {
                self.report_missing(missing);
                enums.iter().for_each(|e| self.edit(Edit::DropEnum(e.id)));
            }
            Ddl::Truncate {
                tables,
                restart_identity,
                cascaded,
            } => self.truncate(tables, *restart_identity, *cascaded)?,
        }
        Ok(ExecResult::default())
    }

    /// Executes `CREATE SEQUENCE`.
    fn create_free_sequence(
        &mut self,
        sequence: &Sequence,
        if_not_exists: bool,
    ) -> Result<(), Stop> {
        if !self.check_relation_exists(&sequence.schema, &sequence.name, if_not_exists)? {
            self.reserve_name(NewName::Relation(&sequence.schema, &sequence.name))?;
            self.create_sequence(sequence, sequence.owner);
        }
        Ok(())
    }

    /// Executes `CREATE TYPE .. AS ENUM`.
    fn create_enum(&mut self, labels: &EnumType) -> Result<(), Stop> {
        self.check_type_name_free(&labels.schema, &labels.name)?;
        self.reserve_name(NewName::Type(&labels.schema, &labels.name))?;
        let id = self.new_id();
        self.edit(Edit::Enum(Arc::new(EnumType {
            id: EnumId(id.0),
            ..EnumType::clone(labels)
        })));
        Ok(())
    }

    /// Executes `ALTER TYPE .. ADD VALUE`. The label is inserted at position `at`, or else last.
    fn add_enum_label(
        &mut self,
        of: &EnumType,
        label: &Arc<str>,
        at: Option<usize>,
        if_not_exists: bool,
    ) -> Result<(), Stop> {
        self.check_sole_editor("ALTER TYPE")?;
        if of.labels.contains(label) {
            let message = format!("enum label \"{label}\" already exists");
            if !if_not_exists {
                return Err(DbError::postgres("42710", message).into());
            }
            self.notice("NOTICE", message + ", skipping");
            return Ok(());
        }
        let mut of = EnumType::clone(of);
        of.uncommitted.push(Arc::clone(label));
        of.labels
            .insert(at.unwrap_or(of.labels.len()), Arc::clone(label));
        self.edit(Edit::Enum(Arc::new(of)));
        Ok(())
    }

    /// Executes `DROP FUNCTION`.
    fn drop_functions(
        &mut self,
        routines: &[Arc<Routine>],
        missing: &[Arc<str>],
        cascade: bool,
    ) -> Result<(), Stop> {
        let missing = missing.iter().map(|f| format!("function {f}").into());
        self.report_missing(&missing.collect::<Vec<_>>());
        self.drop_routines(routines, cascade, &[])
    }

    /// Executes `CREATE EXTENSION`.
    fn create_extension(
        &mut self,
        name: &Arc<str>,
        schema: &Arc<str>,
        if_not_exists: bool,
    ) -> Result<(), Stop> {
        let is_installed = &**name == "plpgsql" || self.schema.extensions.contains_key(name);
        match (is_installed, if_not_exists) {
            (false, _) => self.edit(Edit::Extension(Arc::clone(name), Arc::clone(schema))),
            (true, true) => self.notice(
                "NOTICE",
                format!("extension \"{name}\" already exists, skipping"),
            ),
            (true, false) => {
                let message = format!("extension \"{name}\" already exists");
                return Err(DbError::postgres("42710", message).into());
            }
        }
        Ok(())
    }

    /// Returns 55006 if a cursor of the session is reading the table, one of its triggers is
    /// running, or a check of its rows is deferred (`CheckTableNotInUse`).
    fn check_not_in_use(&self, ddl: &Ddl) -> Result<(), DbError> {
        // The server treats these as separate statement types.
        let is_separate_statement = |action: &AlterTable| {
            matches!(
                action,
                AlterTable::RenameTable { .. }
                    | AlterTable::RenameColumn { .. }
                    | AlterTable::RenameConstraint { .. }
                    | AlterTable::AddTrigger(_)
                    | AlterTable::DropTrigger { .. }
                    | AlterTable::RenameTrigger { .. }
                    | AlterTable::AddUnmodeled(_)
            )
        };
        let affected: Vec<Arc<Table>>;
        let (command, tables) = match ddl {
            Ddl::AlterTable { table, actions } if !actions.iter().any(is_separate_statement) => {
                // Dropping a foreign key removes its triggers from the referenced table.
                let is_dropped = |key: &&ForeignKey| {
                    actions.iter().any(|action| match action {
                        AlterTable::DropConstraint { name, .. } => *name == key.name,
                        _ => false,
                    })
                };
                let parents = table.foreign_keys.iter().filter(is_dropped);
                let parents = parents.filter_map(|key| self.schema.tables.get(&key.parent));
                affected = [table].into_iter().chain(parents).cloned().collect();
                ("ALTER TABLE", &affected[..])
            }
            Ddl::CreateIndex { table, .. } => ("CREATE INDEX", std::slice::from_ref(table)),
            Ddl::DropTables { tables, .. } => ("DROP TABLE", &tables[..]),
            Ddl::Truncate { tables, .. } => ("TRUNCATE", &tables[..]),
            _ => return Ok(()),
        };
        let state = self.store.session(self.session);
        for table in tables {
            // The server waits if it has to update the table's row in `pg_class`.
            let row = CatalogRow::Privileges(table.id);
            if self
                .store
                .catalog_unrecorded()
                .concurrent_updater(row, self.session)
                .is_some()
            {
                let feature = format!("{command} during another transaction's GRANT or REVOKE");
                return Err(DbError::unsupported(feature, None));
            }
            let reason = if self.triggering.contains(&table.id)
                || state.cursors.values().any(|cursor| cursor.reads(table.id))
            {
                "is being used by active queries in this session"
            } else if state.deferred.iter().any(|check| check.changed == table.id) {
                "has pending trigger events"
            } else {
                continue;
            };
            let message = format!("cannot {command} \"{}\" because it {reason}", table.name);
            return Err(DbError::postgres("55006", message));
        }
        Ok(())
    }

    /// Raises a notice for each object that `IF EXISTS` did not find. Each entry gives the kind and
    /// the name.
    fn report_missing(&mut self, missing: &[Arc<str>]) {
        for object in missing {
            self.notice("NOTICE", format!("{object} does not exist, skipping"));
        }
    }

    /// Returns 42710 if a type with this name already exists.
    fn check_type_name_free(&mut self, schema: &str, name: &str) -> Result<(), Stop> {
        let taken = self
            .run
            .once_value(|| Ok(Value::Bool(self.schema.has_type(schema, name))))?;
        if taken == Value::Bool(true) {
            Err(errors::duplicate_type(name).into())
        } else {
            Ok(())
        }
    }

    /// Records a lock on an object that no other session can see, so that it appears in `pg_locks`.
    fn record_private_lock(&mut self, tag: Tag, mode: LockMode) {
        self.store.record_lock_for_views(self.session, tag, mode);
    }

    pub(super) fn new_id(&mut self) -> RelId {
        self.store.catalog_mut().new_id()
    }

    /// Applies a catalog edit and makes it visible to the running statement.
    pub(super) fn edit(&mut self, edit: Edit) {
        let levels = self.store.xact(self.session).levels.len();
        let level = levels.saturating_sub(1) as u8;
        self.store.ensure_xid(self.session);
        self.store.catalog_mut().edit(self.session, level, edit);
        self.reload_schema();
    }

    /// Reloads the schema after it has changed during the statement.
    pub(super) fn reload_schema(&mut self) {
        self.schema = self.visible_schema().0;
    }

    /// Returns the schema under the current search path, and a stamp that identifies its content.
    pub(super) fn visible_schema(&mut self) -> (Rc<Schema>, u64) {
        let (schema, stamp) = self.store.schema_of(self.session);
        match &self.search_path {
            Some(path) => self.store.schema_with_path(self.session, Some(path)),
            None => (schema, stamp),
        }
    }

    /// Inserts a new object's name into a unique index of the server's catalog. Waits for any open
    /// transaction that has created the same name, and fails if that transaction commits. Unlike
    /// [`check_relation_exists`](Self::check_relation_exists), it fails even with `IF NOT EXISTS`.
    pub(super) fn reserve_name(&mut self, name: NewName<'_>) -> Result<(), Stop> {
        if !self.store.await_name(self.run, &name)? {
            return Ok(());
        }
        Err(self.duplicate_name(name).into())
    }

    /// Returns the violation of the catalog's unique index on a name.
    fn duplicate_name(&self, name: NewName<'_>) -> DbError {
        let number = |schema: &str| {
            self.schema
                .schemas
                .get(schema)
                .map_or(PUBLIC_OID, |id| id.0)
        };
        // The unique indexes of the server's catalog.
        let (index, columns, values) = match name {
            NewName::Relation(schema, name) => (
                "pg_class_relname_nsp_index",
                "relname, relnamespace",
                format!("{name}, {}", number(schema)),
            ),
            // This includes a table's row type, which is created before the table.
            NewName::Type(schema, name) => (
                "pg_type_typname_nsp_index",
                "typname, typnamespace",
                format!("{name}, {}", number(schema)),
            ),
            NewName::Namespace(name) => ("pg_namespace_nspname_index", "nspname", name.to_owned()),
            NewName::Routine(new) => {
                let oid = |arg: &Argument| match arg.ty {
                    ArgumentType::Declared(declared) => type_oid(declared.ty),
                    _ => None,
                };
                let index = "pg_proc_proname_args_nsp_index";
                let numbers: Option<Vec<u32>> = new.args.iter().map(oid).collect();
                let Some(numbers) = numbers else {
                    return errors::unique_without_key(index);
                };
                let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
                let name = &new.name;
                let schema = number(&new.schema);
                (
                    index,
                    "proname, proargtypes, pronamespace",
                    format!("{name}, {}, {schema}", numbers.join(" ")),
                )
            }
        };
        errors::unique(index, columns, &values)
    }

    /// Returns whether a relation with this name exists. If it does, raises 42P07 or, if `lenient`,
    /// the `IF NOT EXISTS` notice.
    fn check_relation_exists(
        &mut self,
        schema: &str,
        name: &str,
        lenient: bool,
    ) -> Result<bool, Stop> {
        let found = self
            .run
            .once_value(|| Ok(Value::Bool(self.schema.id(Some(schema), name).is_some())))?;
        if found != Value::Bool(true) {
            return Ok(false);
        }
        if !lenient {
            return Err(errors::duplicate_table(name).into());
        }
        self.notice(
            "NOTICE",
            format!("relation \"{name}\" already exists, skipping"),
        );
        Ok(true)
    }

    /// Returns the actual schema for a new object. The session's temporary schema is created on
    /// first use.
    pub(super) fn resolve_creation_schema(&mut self, schema: &Arc<str>) -> Arc<str> {
        if **schema != *TEMPORARY {
            return Arc::clone(schema);
        }
        self.store.observe_sessions();
        let schema_name: Arc<str> = temporary_schema(self.session).into();
        if !self.schema.schemas.contains_key(&schema_name) {
            let id = self.new_id();
            self.edit(Edit::Namespace(Arc::clone(&schema_name), Some(id)));
        }
        schema_name
    }

    /// Returns the newest versions of a table's live rows.
    pub(super) fn live_rows(&mut self, table: RelId) -> Vec<(VersionId, Row)> {
        let items = self.store.scan(table);
        let mut rows = Vec::new();
        for &version in items.iter() {
            if self.store.live(Some(self.session), version) {
                rows.push((version, Row::clone(self.store.row(version))));
            }
        }
        rows
    }
}

fn index_shape(table: RelId, index: &Index) -> IndexSpec {
    IndexSpec {
        rel: index.id,
        table,
        unique: index.unique,
        nulls_not_distinct: false,
        order: index
            .keys
            .iter()
            .map(|k| (k.descending, k.nulls_first))
            .collect(),
    }
}

/// Builds the catalog entry of a foreign key, with the IDs of the referenced table and index.
pub(super) fn resolve_foreign_key(
    schema: &Schema,
    table: &Table,
    key: &NewForeignKey,
) -> ForeignKey {
    let tables = schema.tables.values().map(Arc::as_ref).chain([table]);
    let earlier = tables.flat_map(|table| &table.foreign_keys);
    let (parent, indexes) = match &key.parent {
        Some(parent) if parent.id != table.id => (parent.id, &parent.indexes),
        _ => (table.id, &table.indexes),
    };
    ForeignKey {
        name: Arc::clone(&key.name),
        columns: key.columns.clone(),
        parent,
        parent_columns: key.parent_columns.clone(),
        parent_index: indexes[key.parent_index].id,
        on_delete: key.on_delete,
        on_update: key.on_update,
        deferrable: key.deferrable,
        deferred: key.deferred,
        delete_set: key.delete_set.clone(),
        match_full: key.match_full,
        validated: key.validated,
        inherited: key.inherited,
        creation_order: earlier.map(|key| key.creation_order + 1).max().unwrap_or(0),
    }
}
