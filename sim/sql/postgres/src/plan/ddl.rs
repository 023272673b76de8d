//! Plans for DDL statements. Names are kept as text where the order of effects matters, for example
//! because a table's foreign key may reference the table itself.

use std::sync::Arc;

use rowlock_model::DbError;

use crate::parse::control::TableLockMode;
use crate::plan::catalog::{
    Check, Column, Domain, EnumType, Exclusion, ForeignKey, Identity, Index, ReferentialAction,
    RelationId, ReplicaIdentity, Sequence, Table, Trigger,
};
use crate::plan::expr::Expr;
use crate::plan::partition::Bound;
use crate::plan::query::Query;
use crate::plan::routine::Routine;
use crate::plan::types::DeclaredType;
use crate::plan::unmodeled::Unmodeled;

/// A bound DDL statement.
///
/// The IDs in catalog entries ([`RelationId`]) are 0 in a plan. The engine
/// assigns the real ones when it executes the statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Ddl {
    /// `CREATE TABLE`. Sequences of serial and identity columns are created with it.
    CreateTable {
        /// The table; its foreign keys are in `foreign_keys`.
        table: Box<Table>,
        /// The table's foreign keys, by name.
        foreign_keys: Vec<NewForeignKey>,
        /// The sequences that the table's columns own.
        sequences: Vec<Sequence>,
        /// `IF NOT EXISTS`: raises a notice instead of 42P07.
        if_not_exists: bool,
        /// `AS SELECT`: the query that populates the table.
        fill: Option<Box<Query>>,
    },
    /// `CREATE SCHEMA`.
    CreateSchema {
        /// The schema name.
        name: Arc<str>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `DROP SCHEMA`.
    DropSchemas {
        /// The named schemas that exist.
        names: Vec<Arc<str>>,
        /// The names that do not exist (`IF EXISTS`). Each raises a notice.
        missing: Vec<Arc<str>>,
        /// `CASCADE`: also drops the objects in the schemas.
        cascade: bool,
    },
    /// `CREATE VIEW`.
    CreateView {
        /// The view.
        view: Box<Table>,
        /// `OR REPLACE`.
        replace: bool,
    },
    /// `CREATE INDEX`.
    CreateIndex {
        /// The table.
        table: Arc<Table>,
        /// The index.
        index: Box<Index>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
        /// `CONCURRENTLY`: not allowed in a transaction block (25001).
        concurrently: bool,
    },
    /// `CREATE SEQUENCE`.
    CreateSequence {
        /// The sequence.
        sequence: Sequence,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `COMMENT ON` a table or one of its columns.
    Comment {
        /// The attribute number of the column, or 0 for the table.
        number: usize,
        /// The comment, or `None` to remove it.
        text: Option<Arc<str>>,
        /// The table.
        table: Arc<Table>,
    },
    /// `COMMENT ON` any other object, with the comment or `None` to remove it.
    CommentOn(CommentTarget, Option<Arc<str>>),
    /// `ALTER TABLE .. REPLICA IDENTITY`. An earlier step locks the table.
    SetReplicaIdentity(RelationId, ReplicaIdentity),
    /// `CREATE TYPE .. AS ENUM`.
    CreateEnum(EnumType),
    /// `ALTER TYPE .. ADD VALUE`.
    AddLabel {
        /// The enum type.
        enum_type: Arc<EnumType>,
        /// The new label.
        label: Arc<str>,
        /// The position of the label to insert before, or `None` to append.
        before: Option<usize>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `CREATE TYPE .. AS (..)`, represented as a table without rows.
    CreateComposite(Box<Table>),
    /// `ALTER FUNCTION`, with the new definition.
    AlterRoutine(Box<Routine>),
    /// `CREATE FUNCTION`.
    CreateRoutine {
        /// The function.
        routine: Box<Routine>,
        /// The error in the body, which is raised unless `check_function_bodies` is off.
        body_error: Option<Box<DbError>>,
        /// `OR REPLACE`.
        replace: bool,
    },
    /// `DROP FUNCTION`.
    DropRoutines {
        /// The named functions that exist.
        routines: Vec<Arc<Routine>>,
        /// The names that do not exist (`IF EXISTS`). Each raises a notice.
        missing: Vec<Arc<str>>,
        /// `CASCADE`: also drops the triggers that call the functions.
        cascade: bool,
    },
    /// `CREATE EXTENSION` for a modeled extension.
    CreateExtension {
        /// The extension name.
        name: Arc<str>,
        /// The schema of its objects.
        schema: Arc<str>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `ALTER TABLE`.
    AlterTable {
        /// The table.
        table: Arc<Table>,
        /// The changes, in order.
        actions: Vec<AlterTable>,
    },
    /// `DROP TABLE`.
    DropTables {
        /// The named tables that exist.
        tables: Vec<Arc<Table>>,
        /// The names that do not exist (`IF EXISTS`). Each raises a notice.
        missing: Vec<Arc<str>>,
        /// `CASCADE`: also drops the foreign keys that reference the tables.
        cascade: bool,
    },
    /// `DROP INDEX`.
    DropIndexes {
        /// The table and name of each index.
        indexes: Vec<(Arc<Table>, Arc<str>)>,
        /// The names that do not exist.
        missing: Vec<Arc<str>>,
        /// `CONCURRENTLY` (manual, "DROP INDEX"). The statement then names one index.
        concurrently: bool,
        /// The byte offset of the statement, for errors.
        position: usize,
    },
    /// `DROP SEQUENCE`.
    DropSequences {
        /// The named sequences that exist.
        sequences: Vec<Arc<Sequence>>,
        /// The names that do not exist.
        missing: Vec<Arc<str>>,
    },
    /// `DROP TYPE` for enum types.
    DropEnums {
        /// The named types that exist.
        enums: Vec<Arc<EnumType>>,
        /// The names that do not exist.
        missing: Vec<Arc<str>>,
    },
    /// Several steps, executed in order after all of their locks are acquired.
    Group(Vec<Ddl>),
    /// Locks a relation, for a change that is not observable otherwise.
    Lock {
        /// The table, view or sequence.
        relation: RelationId,
        /// The lock mode.
        mode: TableLockMode,
    },
    /// `OWNER TO`.
    SetOwner {
        /// The object, if it is a table or view.
        table: Option<Arc<Table>>,
        /// The new owner.
        role: Arc<str>,
        /// The functions that have the name of the object.
        routines: Vec<Arc<Routine>>,
    },
    /// `ALTER TYPE .. RENAME TO`, with the new catalog entry.
    RenameEnum(EnumType),
    /// `CREATE DOMAIN`.
    CreateDomain(Arc<Domain>),
    /// `REFRESH MATERIALIZED VIEW`.
    Refresh {
        /// The view.
        table: Arc<Table>,
        /// Its query, or `None` for `WITH NO DATA`.
        fill: Option<Box<Query>>,
    },
    /// `ALTER INDEX .. RENAME TO`.
    RenameIndex {
        /// The index's table.
        table: Arc<Table>,
        /// The current name.
        from: Arc<str>,
        /// The new name.
        to: Arc<str>,
    },
    /// `ALTER INDEX .. ATTACH PARTITION`.
    AttachIndex {
        /// The partition.
        table: Arc<Table>,
        /// The name of the partition's index.
        index: Arc<str>,
        /// The name of the partitioned table's index.
        parent: Arc<str>,
    },
    /// Replaces the catalog entry of a sequence, for `ALTER SEQUENCE .. OWNED BY`.
    ReplaceSequence(Sequence),
    /// `ALTER SEQUENCE .. RENAME TO`.
    RenameSequence {
        /// The sequence with its new name.
        sequence: Sequence,
        /// The new entries of the tables whose defaults name the sequence.
        tables: Vec<Arc<Table>>,
    },
    /// Records an unmodeled object that does not belong to a table.
    AddUnmodeled(Arc<Unmodeled>),
    /// Drops such an object.
    DropUnmodeled(Arc<Unmodeled>),
    /// `TRUNCATE`.
    Truncate {
        /// The tables.
        tables: Vec<Arc<Table>>,
        /// `RESTART IDENTITY`.
        restart_identity: bool,
        /// The number of tables at the end of `tables` that `CASCADE` has added.
        cascaded: usize,
    },
}

/// One action of `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq)]
pub enum AlterTable {
    /// `ADD COLUMN`; existing rows get the default.
    AddColumn {
        /// The column.
        column: Box<Column>,
        /// The sequence that the column owns, if any.
        sequence: Option<Sequence>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `DROP COLUMN`.
    DropColumn {
        /// The column's position.
        column: usize,
        /// `CASCADE`.
        cascade: bool,
    },
    /// `ADD PRIMARY KEY`, `ADD UNIQUE`: checked against existing rows; a primary key makes its
    /// columns `NOT NULL`.
    AddIndex(Box<Index>),
    /// `ADD CHECK`, checked against existing rows.
    AddCheck(Check),
    /// `ADD CONSTRAINT .. EXCLUDE`.
    AddExclusion(Exclusion),
    /// `ADD FOREIGN KEY`, checked against existing rows unless it is `NOT VALID`.
    AddForeignKey(NewForeignKey),
    /// `VALIDATE CONSTRAINT`.
    Validate {
        /// The constraint name.
        name: Arc<str>,
        /// The referenced table, if the constraint is a foreign key.
        parent: Option<RelationId>,
    },
    /// `ATTACH PARTITION`.
    Attach {
        /// The table to attach.
        partition: Arc<Table>,
        /// The partition bound.
        bound: Bound,
        /// The partition's indexes that correspond to indexes of the partitioned table. New ones
        /// have no ID yet.
        indexes: Vec<Index>,
        /// The partition's foreign keys that correspond to those of the partitioned table.
        foreign_keys: Vec<NewForeignKey>,
    },
    /// `DETACH PARTITION`.
    Detach {
        /// The partition.
        partition: Arc<Table>,
    },
    /// `CREATE TRIGGER`.
    AddTrigger(Trigger),
    /// `DROP TRIGGER`.
    DropTrigger {
        /// The trigger name.
        name: Arc<str>,
    },
    /// `ALTER TRIGGER .. RENAME TO`.
    RenameTrigger {
        /// The old name.
        from: Arc<str>,
        /// The new name.
        to: Arc<str>,
    },
    /// `ENABLE TRIGGER` and `DISABLE TRIGGER`.
    SetTrigger {
        /// The trigger name, or `None` for all user triggers.
        name: Option<Arc<str>>,
        /// Whether the triggers that implement foreign keys are included.
        includes_keys: bool,
        /// True for `ENABLE`, false for `DISABLE`.
        enabled: bool,
    },
    /// `DROP CONSTRAINT`.
    DropConstraint {
        /// The constraint name.
        name: Arc<str>,
        /// `CASCADE`.
        cascade: bool,
    },
    /// `ALTER COLUMN .. SET DEFAULT / DROP DEFAULT`.
    SetDefault {
        /// The column.
        column: usize,
        /// The new default.
        default: Option<Expr>,
        /// The text of the new default.
        deparsed: crate::plan::deparsed::Deparsed,
    },
    /// `ALTER COLUMN .. SET NOT NULL / DROP NOT NULL`.
    SetNotNull {
        /// The column.
        column: usize,
        /// True for `SET`, false for `DROP`.
        not_null: bool,
    },
    /// `ALTER COLUMN .. TYPE`.
    SetType {
        /// The column.
        column: usize,
        /// The new type.
        declared: DeclaredType,
        /// The collation, if the statement names one.
        collation: Option<Arc<str>>,
        /// The expression that computes the new value from the old row.
        value: Expr,
        /// Whether the change requires a table rewrite.
        rewrites: bool,
        /// Whether a constraint uses the column, so that a change of a value is unsupported.
        is_constrained: bool,
        /// The new default.
        default: Option<Expr>,
    },
    /// `ALTER COLUMN .. ADD GENERATED .. AS IDENTITY`.
    AddIdentity {
        /// The column.
        column: usize,
        /// The kind of identity.
        identity: Identity,
        /// The column's new sequence.
        sequence: Sequence,
        /// The call of `nextval`.
        default: Option<Expr>,
    },
    /// Records an unmodeled object of the table.
    AddUnmodeled(Arc<Unmodeled>),
    /// Drops such an object.
    DropUnmodeled(Arc<Unmodeled>),
    /// `RENAME CONSTRAINT`.
    RenameConstraint {
        /// The current name.
        from: Arc<str>,
        /// The new name.
        to: Arc<str>,
    },
    /// `SET (..)` on a table, with the resulting fill factor.
    SetOptions {
        /// The new `fillfactor`.
        fillfactor: u32,
        /// The parameters that are set, as `name=value`.
        options: Vec<Arc<str>>,
    },
    /// `RENAME COLUMN`.
    RenameColumn {
        /// The column's position.
        column: usize,
        /// The new name.
        name: Arc<str>,
    },
    /// `RENAME TO`.
    RenameTable {
        /// The new name.
        name: Arc<str>,
    },
}

/// A foreign key to be created. The referenced table may be the one being created.
#[derive(Clone, Debug, PartialEq)]
pub struct NewForeignKey {
    /// The constraint's name.
    pub name: Arc<str>,
    /// The referencing columns.
    pub columns: Vec<usize>,
    /// The referenced table, or `None` if it is the table being created.
    pub parent: Option<Arc<Table>>,
    /// The referenced columns.
    pub parent_columns: Vec<usize>,
    /// The position of the referenced table's unique index.
    pub parent_index: usize,
    /// `ON DELETE`.
    pub on_delete: ReferentialAction,
    /// `ON UPDATE`.
    pub on_update: ReferentialAction,
    /// `DEFERRABLE`.
    pub deferrable: bool,
    /// `INITIALLY DEFERRED`.
    pub deferred: bool,
    /// The column list of `ON DELETE SET`, as positions in `columns`. Empty means all of them.
    pub delete_set: Vec<usize>,
    /// `MATCH FULL`.
    pub match_full: bool,
    /// Whether existing rows have been or will be checked. False for `NOT VALID`.
    pub validated: bool,
    /// Whether the key is inherited from a foreign key of the partitioned table.
    pub inherited: bool,
}

impl NewForeignKey {
    /// Returns whether an existing key of a new partition can take the place of this one.
    pub fn is_like(&self, existing: &ForeignKey) -> bool {
        self.parent
            .as_ref()
            .is_some_and(|table| table.id == existing.parent)
            && self.columns == existing.columns
            && self.parent_columns == existing.parent_columns
            && (self.on_delete, self.on_update) == (existing.on_delete, existing.on_update)
            && (self.deferrable, self.deferred) == (existing.deferrable, existing.deferred)
            && self.delete_set == existing.delete_set
            && self.match_full == existing.match_full
    }
}

/// The object of `COMMENT ON`, named in the input syntax of its object identifier type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommentTarget {
    /// A view, an index or a sequence.
    Relation(String),
    /// A type or a domain.
    Type(String),
    /// A function or a procedure, without its arguments.
    Function(String),
    /// A schema.
    Schema(String),
    /// A table, and the unquoted name of one of its constraints.
    Constraint(String, String),
    /// A table, and the unquoted name of one of its triggers.
    Trigger(String, String),
}
