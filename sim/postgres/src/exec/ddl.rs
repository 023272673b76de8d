//! Executes DDL statements.
//!
//! All table locks are acquired beforehand ([`locks`]), so the changes themselves do not wait and
//! are made exactly once. Catalog entries are replaced as a whole; see [`crate::catalog`].

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{
    Check, Column, EnumType, ForeignKey, Index, IndexMethod, Sequence, TEMPORARY, Table, TableStats,
};
use rowlock_sql_postgres::plan::cost::estimated_rows;
use rowlock_sql_postgres::plan::ddl::{AlterTable, Ddl, NewForeignKey};
use rowlock_sql_postgres::plan::partition::Bound as Belonging;
use rowlock_sql_postgres::plan::query::Query;
use rowlock_sql_postgres::plan::routine::{Argument, ArgumentType};
use rowlock_sql_postgres::plan::types::{EnumId, Type};
use rowlock_sql_postgres::plan::{descendants, expr};

use super::bound::{BoundRow, OuterScope};
use super::constraint::{format_key, output_text};
use super::run::ExecResult;
use super::{Exec, Stop};
use crate::session::state::BlockState;
use crate::storage::catalog::{Edit, NewName, Schema, temporary_schema};
use crate::{Entry, IndexSpec, LockMode, RelId, Tag, VersionId, compare_values, errors};

/// Returns whether the server would prefer a sequential scan to an index lookup of one row. The
/// lookup costs a little over 8. The scan costs 1 per page and 0.0125 per row read and compared
/// (manual, "Planner Cost Constants"). A row is assumed to take 8 bytes per column plus 28 bytes of
/// overhead.
fn is_small(rows: usize, columns: usize) -> bool {
    let pages = rows.div_ceil(8_168 / (28 + 8 * columns.min(100)));
    pages as f64 + rows as f64 * 0.0125 < 8.2
}

/// The scope for expressions that have no parameters and no outer levels.
const EMPTY_SCOPE: OuterScope<'static> = OuterScope {
    params: &[],
    outer: None,
};

/// Returns the tables that a DDL statement locks before it does anything else, with their lock
/// modes.
pub(super) fn locks(ddl: &Ddl, schema: &Schema) -> Vec<(RelId, LockMode)> {
    match ddl {
        Ddl::CreateTable {
            table,
            foreign_keys,
            ..
        } => {
            let mut locks = Vec::new();
            let mode = if table.partition.is_some() {
                LockMode::AccessExclusive
            } else {
                LockMode::ShareUpdateExclusive
            };
            for parent in &table.parents {
                locks.push((*parent, mode));
                if table.partition.is_some() {
                    locks.extend(default_partition(schema, *parent));
                }
            }
            let keys = foreign_keys.iter().filter_map(|key| key.parent.as_ref());
            locks.extend(keys.flat_map(|parent| referenced_table_locks(schema, parent)));
            locks
        }
        Ddl::CreateIndex {
            table,
            concurrently,
            ..
        } => vec![(
            table.id,
            if *concurrently {
                LockMode::ShareUpdateExclusive
            } else {
                LockMode::Share
            },
        )],
        Ddl::AlterTable { table, actions } => alter_table_locks(table, actions, schema),
        Ddl::DropTables { tables, .. } => drop_table_locks(tables, schema),
        Ddl::DropIndexes { indexes, .. } => indexes
            .iter()
            .map(|(table, _)| (table.id, LockMode::AccessExclusive))
            .collect(),
        Ddl::Truncate { tables, .. } => {
            let all = tables.iter().flat_map(|table| descendants(schema, table));
            all.map(|table| (table.id, LockMode::AccessExclusive))
                .collect()
        }
        Ddl::CreateView { view, replace } => {
            let old = schema
                .id(Some(&view.schema), &view.name)
                .filter(|_| *replace);
            let old = old.map(|id| (id, LockMode::AccessExclusive));
            old.into_iter().collect()
        }
        Ddl::Comment { table } => vec![(table.id, LockMode::ShareUpdateExclusive)],
        Ddl::DropSchemas { names, .. } => super::ddl_schema::locks(names, schema),
        Ddl::CreateSequence { .. }
        | Ddl::CreateExtension { .. }
        | Ddl::CreateSchema { .. }
        | Ddl::CreateEnum(_)
        | Ddl::AddLabel { .. }
        | Ddl::CreateComposite(_)
        | Ddl::CreateRoutine { .. }
        | Ddl::DropRoutines { .. }
        | Ddl::DropEnums { .. } => Vec::new(),
        Ddl::DropSequences { sequences, .. } => sequences
            .iter()
            .map(|sequence| (sequence.id, LockMode::AccessExclusive))
            .collect(),
    }
}

/// Returns the locks of `ALTER TABLE`: the table itself, then the other tables that its actions
/// involve.
fn alter_table_locks(
    table: &Table,
    actions: &[AlterTable],
    schema: &Schema,
) -> Vec<(RelId, LockMode)> {
    // Take the strongest mode that any of the actions needs (manual, `ALTER TABLE`).
    let needs = |action: &AlterTable| match action {
        AlterTable::Validate { .. } | AlterTable::Attach { .. } | AlterTable::SetFillFactor(_) => {
            LockMode::ShareUpdateExclusive
        }
        AlterTable::AddForeignKey(_)
        | AlterTable::AddTrigger(_)
        | AlterTable::SetTrigger { .. } => LockMode::ShareRowExclusive,
        _ => LockMode::AccessExclusive,
    };
    let own = actions.iter().map(needs).max();
    let others = actions.iter().flat_map(|action| match action {
        AlterTable::AddForeignKey(key) => match &key.parent {
            Some(parent) => referenced_table_locks(schema, parent),
            None => Vec::new(),
        },
        AlterTable::Validate { parent, .. } => parent
            .iter()
            .map(|parent| (*parent, LockMode::RowShare))
            .collect(),
        AlterTable::Attach {
            partition,
            foreign_keys,
            ..
        } => {
            let mut locks = vec![(partition.id, LockMode::AccessExclusive)];
            locks.extend(default_partition(schema, table.id));
            let keys = foreign_keys.iter().filter_map(|key| key.parent.as_ref());
            locks.extend(keys.flat_map(|parent| referenced_table_locks(schema, parent)));
            locks
        }
        AlterTable::Detach { partition } => {
            let mut locks = vec![(partition.id, LockMode::AccessExclusive)];
            locks.extend(default_partition(schema, table.id));
            locks
        }
        _ => Vec::new(),
    });
    std::iter::once((table.id, own.unwrap_or(LockMode::AccessExclusive)))
        .chain(others)
        .collect()
}

/// Returns the locks of `DROP TABLE`.
fn drop_table_locks(tables: &[Arc<Table>], schema: &Schema) -> Vec<(RelId, LockMode)> {
    let mut locks = Vec::new();
    for table in tables {
        if table.partition.is_some() {
            for parent in &table.parents {
                locks.push((*parent, LockMode::AccessExclusive));
                locks.extend(default_partition(schema, *parent));
            }
        }
        let all = descendants(schema, table);
        locks.extend(all.iter().map(|t| (t.id, LockMode::AccessExclusive)));
    }
    for table in tables {
        // Dropping a foreign key locks both of its tables.
        let parents = table.foreign_keys.iter().map(|key| key.parent);
        let children = schema.references(table.id).map(|(child, _)| child.id);
        locks.extend(
            parents
                .chain(children)
                .map(|id| (id, LockMode::AccessExclusive)),
        );
    }
    locks
}

/// Returns whether an action makes the server rewrite the whole table (manual, `ALTER TABLE`,
/// "Notes").
fn requires_rewrite(action: &AlterTable) -> bool {
    match action {
        AlterTable::SetType { rewrites, .. } => *rewrites,
        AlterTable::AddColumn { column, .. } => has_per_row_value(column),
        _ => false,
    }
}

/// Returns whether a new column's value must be computed separately for each row.
fn has_per_row_value(column: &Column) -> bool {
    column.generated.is_some()
        || column
            .default
            .as_ref()
            .is_some_and(super::walk::is_volatile)
}

/// Returns the lock on a table's default partition, whose constraint changes whenever another
/// partition is added or removed.
fn default_partition(schema: &Schema, parent: RelId) -> Option<(RelId, LockMode)> {
    let mut partitions = schema.tables.values();
    let found = partitions
        .find(|t| t.partition == Some(Belonging::Default) && t.parents.first() == Some(&parent))?;
    Some((found.id, LockMode::AccessExclusive))
}

/// Returns the locks on the table that a new foreign key references, and on its partitions.
fn referenced_table_locks(schema: &Schema, parent: &Arc<Table>) -> Vec<(RelId, LockMode)> {
    let all = descendants(schema, parent);
    let kept = all
        .iter()
        .filter(|t| t.id == parent.id || parent.partitioned.is_some());
    kept.map(|t| (t.id, LockMode::ShareRowExclusive)).collect()
}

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
    /// Executes a DDL statement.
    pub(super) fn ddl(&mut self, ddl: &Ddl) -> Result<ExecResult, Stop> {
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
                return self.create_table(table, foreign_keys, sequences, fill.as_deref());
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
            } => {
                if !self.check_relation_exists(&sequence.schema, &sequence.name, *if_not_exists)? {
                    self.reserve_name(NewName::Relation(&sequence.schema, &sequence.name))?;
                    self.create_sequence(sequence, sequence.owner);
                }
            }
            Ddl::Comment { .. } => {}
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
            Ddl::CreateRoutine { routine, replace } => self.create_routine(routine, *replace)?,
            Ddl::DropRoutines {
                routines,
                missing,
                cascade,
            } => {
                for name in missing {
                    self.notice(
                        "NOTICE",
                        format!("function {name} does not exist, skipping"),
                    );
                }
                self.drop_routines(routines, *cascade)?;
            }
            Ddl::CreateExtension {
                name,
                if_not_exists,
            } => self.create_extension(name, *if_not_exists)?,
            Ddl::AlterTable { table, actions } => {
                for action in actions {
                    let table = Table::clone(&self.table(table.id));
                    self.alter(table, action)?;
                }
                if actions.iter().any(requires_rewrite) {
                    self.rewrite_table(table.id)?;
                }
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
                indexes, missing, ..
            } => {
                self.report_missing(missing);
                self.drop_indexes(indexes)?;
            }
            Ddl::DropSequences { sequences, missing } => {
                self.report_missing(missing);
                for sequence in sequences {
                    self.edit(Edit::Drop(sequence.id));
                }
            }
            Ddl::DropEnums { enums, missing } => {
                self.report_missing(missing);
                for labels in enums {
                    self.edit(Edit::DropEnum(labels.id));
                }
            }
            Ddl::Truncate {
                tables,
                restart_identity,
                cascade,
            } => self.truncate(tables, *restart_identity, *cascade)?,
        }
        Ok(ExecResult::default())
    }

    /// Executes `CREATE INDEX`.
    fn create_index(
        &mut self,
        table: &Table,
        index: &Index,
        if_not_exists: bool,
        concurrently: bool,
    ) -> Result<(), Stop> {
        if concurrently && self.store.session(self.session).block != BlockState::Idle {
            let description = "CREATE INDEX CONCURRENTLY";
            return Err(errors::not_in_transaction_block(description).into());
        }
        if !self.check_relation_exists(&table.schema, &index.name, if_not_exists)? {
            self.reserve_name(NewName::Relation(&table.schema, &index.name))?;
            if concurrently {
                self.begin_concurrent_index(table.id, index)?;
            }
            let mut table = Table::clone(&self.table(table.id));
            table.remove_unfinished_index(&index.name);
            self.add_index(&mut table, index)?;
            self.edit(Edit::Table(Arc::new(table)));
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
        if self.store.session(self.session).block != BlockState::Idle {
            return Err(
                DbError::unsupported("adding an enum label in a transaction block", None).into(),
            );
        }
        if of.labels.contains(label) {
            let message = format!("enum label \"{label}\" already exists");
            if !if_not_exists {
                return Err(DbError::postgres("42710", message).into());
            }
            self.notice("NOTICE", message + ", skipping");
            return Ok(());
        }
        let mut of = EnumType::clone(of);
        of.labels
            .insert(at.unwrap_or(of.labels.len()), Arc::clone(label));
        self.edit(Edit::Enum(Arc::new(of)));
        Ok(())
    }

    /// Executes `CREATE EXTENSION`.
    fn create_extension(&mut self, name: &Arc<str>, if_not_exists: bool) -> Result<(), Stop> {
        match (self.schema.extensions.contains(name), if_not_exists) {
            (false, _) => self.edit(Edit::Extension(Arc::clone(name))),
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

    /// Executes `DROP INDEX`.
    fn drop_indexes(&mut self, indexes: &[(Arc<Table>, Arc<str>)]) -> Result<(), Stop> {
        for (table, name) in indexes {
            let mut table = Table::clone(&self.table(table.id));
            if !table.remove_unfinished_index(name) {
                self.drop_index(&mut table, name)?;
            }
            self.edit(Edit::Table(Arc::new(table)));
        }
        Ok(())
    }

    /// Returns 55006 if a cursor of the session is reading the table or a check of its rows is
    /// deferred (`CheckTableNotInUse`).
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
            )
        };
        let (command, tables) = match ddl {
            Ddl::AlterTable { table, actions } if !actions.iter().any(is_separate_statement) => {
                ("ALTER TABLE", std::slice::from_ref(table))
            }
            Ddl::CreateIndex { table, .. } => ("CREATE INDEX", std::slice::from_ref(table)),
            Ddl::DropTables { tables, .. } => ("DROP TABLE", &tables[..]),
            Ddl::Truncate { tables, .. } => ("TRUNCATE", &tables[..]),
            _ => return Ok(()),
        };
        let state = self.store.session(self.session);
        for table in tables {
            let why = if state.cursors.values().any(|cursor| cursor.reads(table.id)) {
                "is being used by active queries in this session"
            } else if state.deferred.iter().any(|check| check.changed == table.id) {
                "has pending trigger events"
            } else {
                continue;
            };
            let message = format!("cannot {command} \"{}\" because it {why}", table.name);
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
        match taken == Value::Bool(true) {
            true => Err(errors::duplicate_type(name).into()),
            false => Ok(()),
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
                    return Err(errors::unique_without_key(index).into());
                };
                let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
                let (name, schema) = (&new.name, number(&new.schema));
                (
                    index,
                    "proname, proargtypes, pronamespace",
                    format!("{name}, {}, {schema}", numbers.join(" ")),
                )
            }
        };
        Err(errors::unique(index, columns, &values).into())
    }

    /// Runs the first phase of `CREATE INDEX CONCURRENTLY` and its waits. The first phase commits
    /// separately and persists if the later ones fail.
    fn begin_concurrent_index(&mut self, table: RelId, index: &Index) -> Result<(), Stop> {
        let mut begun = Table::clone(&self.table(table));
        self.run.once(|| {
            begun.unfinished_indexes.push(Arc::clone(&index.name));
            let edit = Edit::Table(Arc::new(begun));
            self.store.catalog_mut().publish(&edit);
            Ok(Entry::Done)
        })?;
        self.reload_schema();
        // Wait once before the build and once before adding the rows written in the meantime.
        for _ in 0..2 {
            self.store
                .wait_for_older_transactions(self.run, table, false)?;
            if !self.run.is_replaying() {
                self.check_unique(&self.table(table), index)?;
            }
        }
        self.store
            .wait_for_older_transactions(self.run, table, true)?;
        if self.store.has_blocked_writer(table) {
            let description = "finishing CREATE INDEX CONCURRENTLY while another statement has written only \
             some of its rows";
            return Err(DbError::unsupported(description, None).into());
        }
        // The server would have rejected the row, not the index.
        let description =
            "a duplicate key that is written while CREATE UNIQUE INDEX CONCURRENTLY waits";
        let unique = self.check_unique(&self.table(table), index);
        unique.map_err(|_| DbError::unsupported(description, None).into())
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

    fn create_sequence(&mut self, sequence: &Sequence, owner: Option<(RelId, usize)>) -> RelId {
        let id = self.new_id();
        self.store
            .create_sequence(self.session, id, sequence.start, false);
        let schema = self.resolve_creation_schema(&sequence.schema);
        self.edit(Edit::Sequence(Arc::new(Sequence {
            id,
            schema,
            owner,
            ..Sequence::clone(sequence)
        })));
        id
    }

    /// Returns the actual schema for a new object. The session's temporary schema is created on
    /// first use.
    fn resolve_creation_schema(&mut self, schema: &Arc<str>) -> Arc<str> {
        if **schema != *TEMPORARY {
            return Arc::clone(schema);
        }
        let own: Arc<str> = temporary_schema(self.session).into();
        if !self.schema.schemas.contains_key(&own) {
            let id = self.new_id();
            self.edit(Edit::Namespace(Arc::clone(&own), Some(id)));
        }
        own
    }

    fn create_table(
        &mut self,
        new: &Table,
        foreign_keys: &[NewForeignKey],
        sequences: &[Sequence],
        fill: Option<&Query>,
    ) -> Result<ExecResult, Stop> {
        let rows = match fill {
            Some(query) => self.all_rows(query, EMPTY_SCOPE)?,
            None => Vec::new(),
        };
        for sequence in sequences {
            self.reserve_name(NewName::Relation(&sequence.schema, &sequence.name))?;
        }
        self.reserve_name(NewName::Type(&new.schema, &new.name))?;
        for index in &new.indexes {
            self.reserve_name(NewName::Relation(&new.schema, &index.name))?;
        }
        let mut table = Table::clone(new);
        table.schema = self.resolve_creation_schema(&new.schema);
        table.id = self.new_id();
        for sequence in sequences {
            let owner = sequence.owner.map(|(_, column)| (table.id, column));
            self.create_sequence(sequence, owner);
        }
        self.store.create_heap(self.session, table.id);
        self.record_private_lock(Tag::Relation(table.id), LockMode::AccessExclusive);
        for index in &mut table.indexes {
            index.id = self.store.catalog_mut().new_id();
            self.store
                .create_index(self.session, index_shape(table.id, index));
            self.record_private_lock(Tag::Relation(table.id), LockMode::Share);
            self.record_private_lock(Tag::Relation(index.id), LockMode::AccessExclusive);
        }
        for key in foreign_keys {
            let key = resolve_foreign_key(&table, key);
            table.foreign_keys.push(key);
        }
        let table = Arc::new(table);
        self.edit(Edit::Table(Arc::clone(&table)));
        if table.partition.is_some() {
            self.check_default_partition(&table)?;
        }
        let affected = rows.len() as u64;
        for row in rows {
            let row = self.finish_row(&table, row.to_vec(), EMPTY_SCOPE)?;
            self.store_row(&table, &row, EMPTY_SCOPE)?;
        }
        Ok(ExecResult {
            rows: Vec::new(),
            affected,
        })
    }

    fn create_view(&mut self, new: &Table, replace: bool) -> Result<(), Stop> {
        let mut known = self.schema.tables.values();
        let old = known.find(|t| t.name == new.name && t.schema == new.schema);
        if let Some(old) = old.map(Arc::clone).filter(|_| replace) {
            let kept = old.columns.iter().zip(&new.columns);
            let keeps = old.columns.len() <= new.columns.len()
                && kept
                    .clone()
                    .all(|(a, b)| a.name == b.name && a.declared.ty == b.declared.ty);
            if old.view.is_none() {
                let message = format!("\"{}\" is not a view", new.name);
                return Err(DbError::postgres("42809", message).into());
            }
            if !keeps {
                let description = "CREATE OR REPLACE VIEW with different columns";
                return Err(DbError::unsupported(description, None).into());
            }
            self.edit(Edit::Table(Arc::new(Table {
                id: old.id,
                ..Table::clone(new)
            })));
            return Ok(());
        }
        self.check_relation_exists(&new.schema, &new.name, false)?;
        self.create_table(new, &[], &[], None)?;
        Ok(())
    }

    /// Rejects dropping or renaming parts of a table that a view references, because the view is
    /// stored as text.
    fn check_no_dependent_view(&self, table: &Table, description: &str) -> Result<(), Stop> {
        let mut views = self.schema.tables.values().filter_map(|t| t.view.as_ref());
        match views.any(|view| view.uses.contains(&table.id)) {
            true => Err(DbError::unsupported(
                format!("{description} that a view references"),
                None,
            )
            .into()),
            false => Ok(()),
        }
    }

    /// Builds an index over the existing rows and adds it to `table`.
    pub(super) fn add_index(&mut self, table: &mut Table, new: &Index) -> Result<(), Stop> {
        let mut index = new.clone();
        index.id = self.new_id();
        if index.primary {
            for column in index.keys.iter().filter_map(|k| k.column) {
                self.set_not_null(table, column)?;
            }
        }
        self.store
            .create_index(self.session, index_shape(table.id, &index));
        self.record_private_lock(Tag::Relation(index.id), LockMode::AccessExclusive);
        self.check_unique(table, &index)?;
        let items = self.store.scan(table.id);
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let Some(key) = self.index_key(&index, &row, EMPTY_SCOPE)? else {
                continue;
            };
            self.store.index_build(index.id, key, version);
        }
        if let IndexMethod::Hash { buckets } = &mut index.method {
            let last = items
                .last()
                .map(|version| self.store.tuple_location(*version).0);
            let pages = last.map_or(0, |page| page as usize + 1);
            let rows = match table.stats {
                Some(_) => items.len(),
                None => estimated_rows(table, pages),
            };
            *buckets = crate::initial_bucket_count(rows);
        }
        if !items.is_empty() {
            let entries = self.store.index(index.id).entries.len();
            index.entries_at_build = (entries > 0).then_some(entries);
            table.stats = Some(TableStats {
                pages: self.store.table_page_count(table.id),
                rows: items.len() as f64,
                is_small: is_small(items.len(), table.columns.len()),
            });
        }
        table.indexes.push(index);
        Ok(())
    }

    /// Returns 23505 if the index is unique and the existing rows contain a duplicate key.
    fn check_unique(&mut self, table: &Table, index: &Index) -> Result<(), Stop> {
        if !index.unique {
            return Ok(());
        }
        let mut live: Vec<Vec<Value>> = Vec::new();
        for (_, row) in self.live_rows(table.id) {
            let key = self.index_key(index, &row, EMPTY_SCOPE)?;
            live.extend(
                key.filter(|key| !key.iter().any(Value::is_null))
                    .map(|key| key.to_vec()),
            );
        }
        live.sort_by_key(|key| super::order::GroupKey(key.clone()));
        let duplicate = live.windows(2).find(|w| {
            w[0].iter()
                .zip(&w[1])
                .all(|(a, b)| compare_values(a, b).is_eq())
        });
        if let Some(duplicate) = duplicate {
            let (columns, values) = format_key(table, index, &duplicate[0]);
            return Err(errors::unique_build(&index.name, &columns, &values).into());
        }
        Ok(())
    }

    fn drop_index(&mut self, table: &mut Table, name: &str) -> Result<(), Stop> {
        let Some(at) = table.indexes.iter().position(|i| &*i.name == name) else {
            return Ok(());
        };
        let index = table.indexes.remove(at);
        self.store.drop_relation(self.session, index.id);
        Ok(())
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

    /// Makes a column `NOT NULL`.
    fn set_not_null(&mut self, table: &mut Table, column: usize) -> Result<(), Stop> {
        let name = Arc::clone(&table.columns[column].name);
        let mut rows = self.live_rows(table.id).into_iter();
        if rows.any(|(_, row)| row.get(column).is_none_or(Value::is_null)) {
            return Err(DbError::postgres(
                "23502",
                format!(
                    "column \"{name}\" of relation \"{}\" contains null values",
                    table.name
                ),
            )
            .into());
        }
        table.columns[column].not_null = true;
        Ok(())
    }

    fn alter(&mut self, mut table: Table, action: &AlterTable) -> Result<(), Stop> {
        if let AlterTable::DropColumn { .. }
        | AlterTable::SetType { .. }
        | AlterTable::RenameColumn { .. }
        | AlterTable::RenameTable { .. } = action
        {
            self.check_no_dependent_view(&table, "this change to a table")?;
        }
        match action {
            AlterTable::AddColumn {
                column,
                sequence,
                if_not_exists,
            } => return self.add_column(table, column, sequence.as_ref(), *if_not_exists),
            AlterTable::DropColumn { column, .. } => self.drop_column(&mut table, *column)?,
            AlterTable::AddIndex(index) => {
                self.check_relation_exists(&table.schema, &index.name, false)?;
                self.add_index(&mut table, index)?;
            }
            AlterTable::AddExclusion(exclusion) => {
                self.check_relation_exists(&table.schema, &exclusion.name, false)?;
                self.check_existing_exclusion(&table, exclusion, EMPTY_SCOPE)?;
                table.exclusions.push(exclusion.clone());
            }
            AlterTable::AddCheck(check) => self.add_check(&mut table, check)?,
            AlterTable::AddForeignKey(key) => {
                let key = resolve_foreign_key(&table, key);
                if key.validated {
                    self.validate_foreign_key(&table, &key)?;
                }
                table.foreign_keys.push(key);
            }
            AlterTable::AddTrigger(trigger) => {
                table.triggers.retain(|t| t.name != trigger.name);
                table.triggers.push(trigger.clone());
            }
            AlterTable::Attach {
                partition,
                bound,
                indexes,
                foreign_keys,
            } => return self.attach(&table, partition.id, bound, indexes, foreign_keys),
            AlterTable::Detach { partition } => return self.detach(partition.id),
            AlterTable::DropTrigger { name } => table.triggers.retain(|t| t.name != *name),
            AlterTable::SetTrigger { name, enabled } => {
                for trigger in &mut table.triggers {
                    if name.as_ref().is_none_or(|name| *name == trigger.name) {
                        trigger.enabled = *enabled;
                    }
                }
            }
            AlterTable::Validate { name, .. } => {
                let at = table.foreign_keys.iter().position(|key| key.name == *name);
                if let Some(at) = at.filter(|at| !table.foreign_keys[*at].validated) {
                    self.validate_foreign_key(&table, &table.foreign_keys[at])?;
                    table.foreign_keys[at].validated = true;
                }
                let at = table.checks.iter().position(|check| check.name == *name);
                if let Some(at) = at.filter(|at| !table.checks[*at].validated) {
                    self.validate_check(&table, &table.checks[at])?;
                    table.checks[at].validated = true;
                }
            }
            AlterTable::DropConstraint { name, cascade } => {
                self.drop_constraint(&mut table, name, *cascade)?;
            }
            AlterTable::SetDefault { column, default } => {
                table.columns[*column].default = default.clone();
            }
            AlterTable::SetNotNull { column, not_null } => {
                if *not_null {
                    self.set_not_null(&mut table, *column)?;
                } else {
                    table.columns[*column].not_null = false;
                }
            }
            AlterTable::SetType {
                column,
                declared,
                value,
                rewrites,
                default,
            } => {
                self.set_type(&mut table, *column, value, *rewrites)?;
                table.columns[*column].declared = *declared;
                table.columns[*column].default = default.clone();
            }
            AlterTable::RenameConstraint { from, to } => {
                let names = table.checks.iter_mut().map(|check| &mut check.name);
                let names = names.chain(table.foreign_keys.iter_mut().map(|key| &mut key.name));
                let names = names.chain(table.indexes.iter_mut().map(|index| &mut index.name));
                for name in names.filter(|name| *name == from) {
                    *name = Arc::clone(to);
                }
                table.checks.sort_by(|a, b| a.name.cmp(&b.name));
            }
            AlterTable::SetFillFactor(factor) => table.fillfactor = Some(*factor),
            AlterTable::RenameColumn { column, name } => {
                table.columns[*column].name = Arc::clone(name);
            }
            AlterTable::RenameTable { name } => {
                self.check_relation_exists(&table.schema, name, false)?;
                self.reserve_name(NewName::Relation(&table.schema, name))?;
                table.name = Arc::clone(name);
            }
        }
        self.edit(Edit::Table(Arc::new(table)));
        Ok(())
    }

    fn add_column(
        &mut self,
        mut table: Table,
        column: &Column,
        sequence: Option<&Sequence>,
        if_not_exists: bool,
    ) -> Result<(), Stop> {
        if table.column(&column.name).is_some() {
            if !if_not_exists {
                return Err(DbError::postgres(
                    "42701",
                    format!(
                        "column \"{}\" of relation \"{}\" already exists",
                        column.name, table.name
                    ),
                )
                .into());
            }
            self.notice(
                "NOTICE",
                format!(
                    "column \"{}\" of relation \"{}\" already exists, skipping",
                    column.name, table.name
                ),
            );
            return Ok(());
        }
        let at = table.columns.len();
        if let Some(sequence) = sequence {
            self.create_sequence(sequence, Some((table.id, at)));
        }
        table.columns.push(column.clone());
        let table = Arc::new(table);
        self.edit(Edit::Table(Arc::clone(&table)));
        // Compute one value per existing row version, in physical order.
        let items = self.store.scan(table.id);
        let mut values = Vec::with_capacity(items.len());
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let value = match (&column.generated, &column.default) {
                // The table rewrite discards this dead version.
                _ if has_per_row_value(column) && !self.store.live(Some(self.session), version) => {
                    Value::Null
                }
                (Some(generated), _) => self.eval_on_row(generated, &row, EMPTY_SCOPE)?,
                (None, Some(default)) => self.evaluate(default, &[], EMPTY_SCOPE)?,
                (None, None) => Value::Null,
            };
            if value.is_null() && column.not_null && self.store.live(Some(self.session), version) {
                return Err(DbError::postgres(
                    "23502",
                    format!(
                        "column \"{}\" of relation \"{}\" contains null values",
                        column.name, table.name
                    ),
                )
                .into());
            }
            values.push(value);
        }
        let mut values = values.into_iter();
        self.store.rewrite(self.session, table.id, |row| {
            let mut row = row.to_vec();
            row.push(values.next().unwrap_or(Value::Null));
            Some(row.into())
        });
        Ok(())
    }

    fn drop_column(&mut self, table: &mut Table, column: usize) -> Result<(), Stop> {
        table.columns[column].dropped = true;
        table.columns[column].not_null = false;
        table.columns[column].default = None;
        table.columns[column].name = format!("........pg.dropped.{}........", column + 1).into();
        let gone: Vec<Arc<str>> = table
            .indexes
            .iter()
            .filter(|i| i.keys.iter().any(|k| k.column == Some(column)))
            .map(|i| Arc::clone(&i.name))
            .collect();
        for name in gone {
            self.drop_index(table, &name)?;
        }
        table.foreign_keys.retain(|k| !k.columns.contains(&column));
        Ok(())
    }

    /// Replaces the value of a column in every row.
    fn set_type(
        &mut self,
        table: &mut Table,
        column: usize,
        value: &expr::Expr,
        rewrites: bool,
    ) -> Result<(), Stop> {
        let items = self.store.scan(table.id);
        let mut rows = Vec::with_capacity(items.len());
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let mut new = row.to_vec();
            new[column] = match !rewrites || self.store.live(Some(self.session), version) {
                true => self.eval_on_row(value, &row, EMPTY_SCOPE)?,
                // The rewrite discards this version, so it is never read again.
                false => Value::Null,
            };
            rows.push(new.into());
        }
        let mut rows = rows.into_iter();
        self.store.rewrite(self.session, table.id, |_| rows.next());
        Ok(())
    }

    /// Rewrites a table. Its rows become rows of this transaction, so the table appears empty to
    /// older snapshots (manual, MVCC "Caveats").
    fn rewrite_table(&mut self, table: RelId) -> Result<(), Stop> {
        let table = self.table(table);
        let rows = self.live_rows(table.id);
        self.store.ssi_table_rewritten(&table);
        self.store.truncate(self.session, &self.snapshot, table.id);
        for (_, row) in rows {
            let version = self
                .store
                .insert(self.run, &self.snapshot, table.id, Row::clone(&row));
            for index in &table.indexes {
                if let Some(key) = self.index_key(index, &row, EMPTY_SCOPE)? {
                    self.store.index_build(index.id, key, version);
                }
            }
        }
        Ok(())
    }

    fn add_check(&mut self, table: &mut Table, check: &Check) -> Result<(), Stop> {
        if check.validated {
            self.validate_check(table, check)?;
        }
        table.checks.push(check.clone());
        table.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// Checks that every existing row satisfies a check constraint.
    fn validate_check(&mut self, table: &Table, check: &Check) -> Result<(), Stop> {
        for (_, row) in self.live_rows(table.id) {
            let bound = [BoundRow::computed(row)];
            let holds =
                EMPTY_SCOPE.with_scope(&bound, |scope| expr::test(&check.expr, scope, self))?;
            if holds == Some(false) {
                return Err(DbError::postgres(
                    "23514",
                    format!(
                        "check constraint \"{}\" of relation \"{}\" is violated by some row",
                        check.name, table.name
                    ),
                )
                .with_constraint(Arc::clone(&check.name))
                .into());
            }
        }
        Ok(())
    }

    /// Checks that every existing row satisfies a foreign key.
    pub(super) fn validate_foreign_key(
        &mut self,
        table: &Table,
        key: &ForeignKey,
    ) -> Result<(), Stop> {
        let mut parents = Vec::new();
        for leaf in self.leaves(&self.table(key.parent)) {
            for (version, row) in self.live_rows(leaf.table.id) {
                parents.push((version, leaf.to_ancestor_row(&row)));
            }
        }
        for (_, row) in self.live_rows(table.id) {
            let values: Vec<&Value> = key.columns.iter().map(|c| &row[*c]).collect();
            if values.iter().any(|v| v.is_null()) {
                continue;
            }
            let found = parents.iter().any(|(_, parent)| {
                key.parent_columns
                    .iter()
                    .zip(&values)
                    .all(|(c, v)| super::order::equal(&parent[*c], v))
            });
            if !found {
                let columns: Vec<&str> = key
                    .columns
                    .iter()
                    .map(|c| &*table.columns[*c].name)
                    .collect();
                let shown: Vec<String> = key
                    .columns
                    .iter()
                    .map(|c| output_text(&row[*c], table.columns[*c].declared.ty))
                    .collect();
                let parent = self.table(key.parent);
                return Err(errors::foreign_key_missing(
                    &table.name,
                    &key.name,
                    &columns.join(", "),
                    &shown.join(", "),
                    &parent.name,
                )
                .into());
            }
        }
        Ok(())
    }

    fn drop_constraint(
        &mut self,
        table: &mut Table,
        name: &Arc<str>,
        cascade: bool,
    ) -> Result<(), Stop> {
        if let Some(at) = table.checks.iter().position(|c| c.name == *name) {
            table.checks.remove(at);
        } else if let Some(at) = table.exclusions.iter().position(|e| e.name == *name) {
            table.exclusions.remove(at);
        } else if let Some(at) = table.foreign_keys.iter().position(|k| k.name == *name) {
            table.foreign_keys.remove(at);
        } else if let Some(index) = table
            .indexes
            .iter()
            .find(|i| i.constraint && i.name == *name)
        {
            let id = index.id;
            let dependents = self.referencing_keys(table.id, |key| key.parent_index == id, &[]);
            if !cascade && let Some((child, key)) = dependents.first() {
                return Err(DbError::postgres(
                    "2BP01",
                    format!(
                        "cannot drop constraint {name} on table {} because other objects depend on it",
                        table.name
                    ),
                )
                .with_detail(format!(
                    "constraint {key} on table {} depends on index {name}",
                    child.name
                ))
                .into());
            }
            self.drop_foreign_keys(&dependents);
            self.drop_index(table, name)?;
        } else {
            return Err(DbError::postgres(
                "42704",
                format!(
                    "constraint \"{name}\" of relation \"{}\" does not exist",
                    table.name
                ),
            )
            .into());
        }
        Ok(())
    }

    /// Returns the foreign keys that reference `parent`, excluding those of the tables in `except`.
    fn referencing_keys(
        &self,
        parent: RelId,
        which: impl Fn(&ForeignKey) -> bool,
        except: &[RelId],
    ) -> Vec<(Arc<Table>, Arc<str>)> {
        self.schema
            .references(parent)
            .filter(|(child, key)| !except.contains(&child.id) && which(key))
            .map(|(child, key)| (Arc::clone(child), Arc::clone(&key.name)))
            .collect()
    }

    fn drop_foreign_keys(&mut self, dependents: &[(Arc<Table>, Arc<str>)]) {
        for (child, key) in dependents {
            let mut child = Table::clone(&self.table(child.id));
            child.foreign_keys.retain(|k| k.name != *key);
            self.edit(Edit::Table(Arc::new(child)));
        }
    }

    pub(super) fn drop_tables(&mut self, named: &[Arc<Table>], cascade: bool) -> Result<(), Stop> {
        let tables = &self.with_descendants(named, cascade)?;
        let ids: Vec<RelId> = tables.iter().map(|t| t.id).collect();
        let schema = Rc::clone(&self.schema);
        for table in tables {
            let mut others = schema.tables.values().filter(|t| !ids.contains(&t.id));
            let references_table =
                |t: &&Arc<Table>| t.view.as_ref().is_some_and(|v| v.uses.contains(&table.id));
            let Some(view) = others.find(references_table) else {
                continue;
            };
            if cascade {
                let description = "DROP .. CASCADE of a relation that a view references";
                return Err(DbError::unsupported(description, None).into());
            }
            let description = if table.view.is_some() {
                "view"
            } else {
                "table"
            };
            let name = &table.name;
            let message =
                format!("cannot drop {description} {name} because other objects depend on it");
            return Err(DbError::postgres("2BP01", message)
                .with_detail(format!(
                    "view {} depends on {description} {name}",
                    view.name
                ))
                .into());
        }
        let mut dependents = Vec::new();
        for table in tables {
            let of_table = self.referencing_keys(table.id, |_| true, &ids);
            if !cascade && let Some((child, key)) = of_table.first() {
                return Err(DbError::postgres(
                    "2BP01",
                    format!(
                        "cannot drop table {} because other objects depend on it",
                        table.name
                    ),
                )
                .with_detail(format!(
                    "constraint {key} on table {} depends on table {}",
                    child.name, table.name
                ))
                .into());
            }
            dependents.extend(of_table);
        }
        let inheritors = tables
            .iter()
            .filter(|t| t.partition.is_none() && named.iter().all(|n| n.id != t.id));
        let inheritors: Vec<&Arc<Table>> = inheritors.collect();
        match (&dependents[..], &inheritors[..]) {
            ([], []) => {}
            ([], [inheritor]) => self.notice(
                "NOTICE",
                format!("drop cascades to table {}", inheritor.name),
            ),
            ([(child, key)], []) => self.notice(
                "NOTICE",
                format!("drop cascades to constraint {key} on table {}", child.name),
            ),
            (keys, inheritors) => self.notice(
                "NOTICE",
                format!(
                    "drop cascades to {} other objects",
                    keys.len() + inheritors.len()
                ),
            ),
        }
        self.drop_foreign_keys(&dependents);
        for table in tables {
            let table = self.table(table.id);
            for index in &table.indexes {
                self.store.drop_relation(self.session, index.id);
            }
            self.store.ssi_truncate(self.session, table.id)?;
            self.store.drop_relation(self.session, table.id);
            let owned: Vec<RelId> = self
                .schema
                .sequences
                .values()
                .filter(|s| s.owner.is_some_and(|(owner, _)| owner == table.id))
                .map(|s| s.id)
                .collect();
            for sequence in owned {
                self.edit(Edit::Drop(sequence));
            }
            self.edit(Edit::Drop(table.id));
        }
        Ok(())
    }

    fn truncate(
        &mut self,
        named: &[Arc<Table>],
        restart_identity: bool,
        cascade: bool,
    ) -> Result<(), Stop> {
        let mut tables: Vec<Arc<Table>> = Vec::new();
        for table in named.iter().flat_map(|t| descendants(&*self.schema, t)) {
            if tables.iter().all(|known| known.id != table.id) {
                tables.push(table);
            }
        }
        let tables = &tables;
        let ids: Vec<RelId> = tables.iter().map(|t| t.id).collect();
        for table in tables {
            let dependents = self.referencing_keys(table.id, |_| true, &ids);
            if let Some((child, _)) = dependents.first() {
                if cascade {
                    return Err(DbError::unsupported(
                        format!("TRUNCATE that cascades to {}", child.name),
                        None,
                    )
                    .into());
                }
                return Err(DbError::postgres(
                    "0A000",
                    "cannot truncate a table referenced in a foreign key constraint",
                )
                .with_detail(format!(
                    "Table \"{}\" references \"{}\".",
                    child.name, table.name
                ))
                .into());
            }
        }
        for table in tables {
            if table.triggers.iter().any(|t| t.enabled && t.truncate) {
                return Err(DbError::unsupported("TRUNCATE triggers", None).into());
            }
            self.store.ssi_truncate(self.session, table.id)?;
            self.store.truncate(self.session, &self.snapshot, table.id);
            // TRUNCATE rebuilds the indexes.
            self.record_private_lock(Tag::Relation(table.id), LockMode::Share);
            self.record_private_lock(Tag::Indexes(table.id), LockMode::AccessExclusive);
            if restart_identity {
                let schema = Rc::clone(&self.schema);
                for sequence in schema.sequences.values() {
                    if sequence.owner.is_some_and(|(owner, _)| owner == table.id) {
                        self.store
                            .alter_sequence(self.session, sequence.id, sequence.start, false);
                    }
                }
            }
        }
        Ok(())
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
pub(super) fn resolve_foreign_key(table: &Table, key: &NewForeignKey) -> ForeignKey {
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
        match_full: key.match_full,
        validated: key.validated,
        inherited: key.inherited,
    }
}
