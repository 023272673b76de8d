//! The schema as plain data, and the trait for looking up names in it.
//!
//! An unqualified name is resolved using the session's search path.

use rowlock_model::PostgresVersion;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::plan::cost::ColumnStats;
use crate::plan::deparsed::Deparsed;
use crate::plan::expr::Expr;
use crate::plan::partition::{Bound, Partitioning};
use crate::plan::qualified::PUBLIC;
use crate::plan::query::OutputColumn;
use crate::plan::routine::{Routine, RoutineId};
use crate::plan::types::composite::RowType;
use crate::plan::types::zone::Zone;
use crate::plan::types::{DeclaredType, EnumId, Type, citext, key};
use crate::plan::unmodeled::{ObjectKind, Unmodeled};

/// The alias by which a session refers to its own temporary schema.
pub const TEMPORARY: &str = "pg_temp";

/// The object ID of a relation (table, index or sequence). It is unique within a database and never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RelationId(pub u32);

/// A column of a table.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    /// The name, case-folded as the server does.
    pub name: Arc<str>,
    /// The declared type.
    pub declared: DeclaredType,
    /// Whether the column is `NOT NULL`, directly or through a primary key.
    pub not_null: bool,
    /// The name of that constraint since PostgreSQL 18, unless it follows from the current names of
    /// the table and the column. See [`Table::not_null_name`].
    pub not_null_name: Option<Arc<str>>,
    /// The default expression, already cast to the column's type and without column references. For
    /// serial and identity columns, this is a `nextval` call on `sequence`.
    pub default: Option<Expr>,
    /// `GENERATED ALWAYS AS (..) STORED`: computed from the new row at range-table index 0, after
    /// defaults and before checks.
    pub generated: Option<Expr>,
    /// The collation that the column was declared with.
    pub collation: Option<Arc<str>>,
    /// The text of `default` or `generated`.
    pub deparsed: Deparsed,
    /// Whether the generated column is `VIRTUAL`. The server computes it on reading. The simulator
    /// stores it, which gives the same values because the expression is immutable.
    pub is_virtual: bool,
    /// The sequence that a serial or identity column owns.
    pub sequence: Option<Arc<str>>,
    /// The kind of identity column, if it is one.
    pub identity: Option<Identity>,
    /// Whether the column was dropped. It keeps its position, but its name and values are not
    /// visible.
    pub dropped: bool,
    /// The domain that the column was declared with. `declared` is then its base type.
    pub domain: Option<Arc<Domain>>,
    /// The reason why the column's values are not modeled, such as its type. They are stored as
    /// text, and a statement that reads or writes one is unsupported.
    pub unmodeled: Option<Arc<str>>,
    /// The name of its type, if that is the reason.
    pub unmodeled_type: Option<Arc<str>>,
}

/// A domain: a type with constraints (manual, 8.18 "Domain Types").
#[derive(Clone, Debug, PartialEq)]
pub struct Domain {
    /// The schema that contains the domain.
    pub schema: Arc<str>,
    /// The domain name.
    pub name: Arc<str>,
    /// The underlying type.
    pub base: DeclaredType,
    /// The default of columns that have none of their own.
    pub default: Option<Expr>,
    /// `NOT NULL`.
    pub not_null: bool,
    /// The `CHECK` constraints in name order, over a row whose only column is the value.
    pub checks: Vec<Check>,
}

/// `GENERATED .. AS IDENTITY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// An explicit value requires `OVERRIDING SYSTEM VALUE` (otherwise error 428C9).
    Always,
    /// An explicit value takes precedence.
    ByDefault,
}

/// `CHECK (..)`.
#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    /// The constraint's name.
    pub name: Arc<str>,
    /// The predicate, over the new row at range-table index 0. The row is rejected (23514) only if
    /// it is false.
    pub expr: Expr,
    /// The text of `expr`.
    pub deparsed: Deparsed,
    /// Whether all rows are known to satisfy the constraint. `false` after `NOT VALID`, until it is
    /// validated.
    pub validated: bool,
    /// Whether this is a `NOT NULL` table constraint, whose predicate is `column IS NOT NULL`.
    pub is_not_null: bool,
}

impl Check {
    /// Returns the position of the column, if this is a `NOT NULL` table constraint.
    pub fn not_null_column(&self) -> Option<usize> {
        match &self.expr {
            Expr::IsNull { expr, .. } if self.is_not_null => match **expr {
                Expr::Column { column, .. } => Some(column as usize),
                _ => None,
            },
            _ => None,
        }
    }
}

/// An `EXCLUDE` constraint: no two rows may satisfy all of its operators.
#[derive(Clone, Debug, PartialEq)]
pub struct Exclusion {
    /// The constraint's name.
    pub name: Arc<str>,
    /// The compared keys, over the new row at range-table index 0: name (for messages), value and
    /// type.
    pub keys: Vec<(Arc<str>, Expr, Type)>,
    /// The predicate for a conflict between the new row at index 0 and another row at index 1.
    pub conflict: Expr,
    /// The number of the table's [indexes](Table::indexes) that are older than this constraint. A
    /// new row enters those first.
    pub older_indexes: usize,
}

/// One key column of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexKey {
    /// The value: usually `Expr::Column` at range-table index 0, else an expression over that row.
    /// A `citext` value is [folded](citext::fold).
    pub expr: Expr,
    /// The text of `expr`, unless it is a plain column.
    pub deparsed: Deparsed,
    /// The column position, if the key is a plain column.
    pub column: Option<usize>,
    /// The type of the key.
    pub ty: Type,
    /// `DESC`.
    pub descending: bool,
    /// `NULLS FIRST`.
    pub nulls_first: bool,
    /// The operator class, unless it is the default one of the type.
    pub class: Option<Arc<str>>,
}

impl IndexKey {
    /// Returns whether a B-tree keeps this key in the order of the comparison operators.
    pub fn is_ordered(&self) -> bool {
        self.class.is_none() && key::is_indexed_in_order(self.ty)
    }

    /// Returns whether the key has a [carried](super::types::extension) type, whose order is unknown.
    pub fn is_carried(&self) -> bool {
        super::types::extension::carried_in(self.ty).is_some()
    }

    /// Returns the `expr` of a key that is the column at this position.
    pub fn column_expr(column: usize, ty: Type) -> Expr {
        let column = Expr::Column {
            level: 0,
            entry: 0,
            column: column as u32,
        };
        citext::fold(column, ty)
    }
}

/// The access method of an index (manual, 11.2 "Index Types").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IndexMethod {
    /// A B-tree, which keeps its keys in order.
    #[default]
    BTree,
    /// A hash index, which supports only equality.
    Hash {
        /// The number of buckets at creation, or 0 in a plan.
        buckets: u32,
    },
    /// A GIN index on array elements.
    Gin {
        /// Whether new entries go to the pending list first (`fastupdate`).
        fast_update: bool,
    },
    /// An index of the named access method that is maintained, but never used as an access path.
    Unsearched(&'static str),
}

impl IndexMethod {
    /// Returns the name in `pg_am`.
    pub fn name(self) -> &'static str {
        match self {
            IndexMethod::BTree => "btree",
            IndexMethod::Hash { .. } => "hash",
            IndexMethod::Gin { .. } => "gin",
            IndexMethod::Unsearched(name) => name,
        }
    }
}

impl Index {
    /// Returns whether a scan returns rows in the order of `ORDER BY`. The pattern operator classes
    /// have ordering operators of their own (manual, 11.10 "Operator Classes").
    pub fn is_ordered(&self) -> bool {
        self.method == IndexMethod::BTree && self.keys.iter().all(IndexKey::is_ordered)
    }
}

/// An index, unique or not.
#[derive(Clone, Debug, PartialEq)]
pub struct Index {
    /// The object ID.
    pub id: RelationId,
    /// The name, which is also that of its constraint, if any.
    pub name: Arc<str>,
    /// The access method.
    pub method: IndexMethod,
    /// The keys, leading one first.
    pub keys: Vec<IndexKey>,
    /// `INCLUDE` columns.
    pub include: Vec<usize>,
    /// Whether duplicate keys are rejected (23505). Keys that contain NULL are never duplicates.
    pub unique: bool,
    /// Whether this is the primary key.
    pub primary: bool,
    /// For an index on a partition, the index of the partitioned table that it is attached to.
    pub parent: Option<RelationId>,
    /// Whether the index backs a `PRIMARY KEY` or `UNIQUE` constraint of the same name.
    pub constraint: bool,
    /// Whether the index backs a deferrable unique constraint.
    pub deferrable: bool,
    /// `INITIALLY DEFERRED`.
    pub deferred: bool,
    /// The predicate of a partial index, over the row at range-table index 0.
    pub predicate: Option<Expr>,
    /// The number of entries when the index was built, if any. The planner derives the tuple
    /// density from it.
    pub entries_at_build: Option<usize>,
    /// The storage parameters, as `name=value`.
    pub options: Vec<Arc<str>>,
    /// The text of `predicate`.
    pub deparsed: Deparsed,
    /// `pg_index.indisvalid`. `DROP INDEX CONCURRENTLY` clears it. The index then still rejects
    /// duplicates, but no query, `ON CONFLICT` clause or new foreign key can use it.
    pub is_valid: bool,
}

/// The referential action on child rows when their parent key is deleted or updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReferentialAction {
    /// Raise an error, checked at the end of the statement or transaction.
    #[default]
    NoAction,
    /// Raise an error immediately.
    Restrict,
    /// Delete or update the children.
    Cascade,
    /// Set the children's columns to NULL.
    SetNull,
    /// Set the children's columns to their defaults.
    SetDefault,
}

/// A foreign key, stored on the referencing table.
#[derive(Clone, Debug, PartialEq)]
pub struct ForeignKey {
    /// The constraint's name.
    pub name: Arc<str>,
    /// Columns of this table.
    pub columns: Vec<usize>,
    /// The referenced table (may be this one).
    pub parent: RelationId,
    /// Columns of the referenced table, one for each of `columns`.
    pub parent_columns: Vec<usize>,
    /// The unique index of the parent that the key refers to.
    pub parent_index: RelationId,
    /// `ON DELETE`.
    pub on_delete: ReferentialAction,
    /// `ON UPDATE`.
    pub on_update: ReferentialAction,
    /// Whether the constraint is deferrable.
    pub deferrable: bool,
    /// `INITIALLY DEFERRED`.
    pub deferred: bool,
    /// The column list of `ON DELETE SET`, as positions in `columns`. Empty means all of them.
    pub delete_set: Vec<usize>,
    /// `MATCH FULL`.
    pub match_full: bool,
    /// Whether all rows are known to satisfy the constraint. `false` after `NOT VALID`, until it is
    /// validated.
    pub validated: bool,
    /// Whether this partition inherits the foreign key from its partitioned table.
    pub inherited: bool,
    /// Greater than that of every foreign key that existed when this one was created. The actions of
    /// the keys that reference one row run in this order.
    pub creation_order: u32,
}

impl ForeignKey {
    /// Returns the columns in the list of `ON DELETE SET`, if it has one.
    pub fn delete_columns(&self) -> Vec<usize> {
        self.delete_set.iter().map(|at| self.columns[*at]).collect()
    }
}

/// When a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// `BEFORE`.
    Before,
    /// `AFTER`.
    After,
    /// `INSTEAD OF`, for the rows of a view.
    InsteadOf,
}

/// A trigger.
#[derive(Clone, Debug, PartialEq)]
pub struct Trigger {
    /// The name, unique within its table.
    pub name: Arc<str>,
    /// The function that it calls.
    pub routine: RoutineId,
    /// The arguments passed to the function as `TG_ARGV`.
    pub args: Vec<Arc<str>>,
    /// When it fires.
    pub timing: Timing,
    /// Whether this is `FOR EACH ROW`. Otherwise it fires once per statement.
    pub each_row: bool,
    /// Fires for `INSERT`.
    pub insert: bool,
    /// Fires for `UPDATE`.
    pub update: bool,
    /// Fires for `DELETE`.
    pub delete: bool,
    /// Fires for `TRUNCATE`.
    pub truncate: bool,
    /// The `UPDATE OF` columns: the trigger fires only if one of them is assigned. Empty means any
    /// column.
    pub columns: Vec<usize>,
    /// The `WHEN` condition, over the old row at entry 0 and the new row at entry 1 of its level.
    pub when: Option<Expr>,
    /// The text of `when`.
    pub deparsed: Deparsed,
    /// Whether this is a constraint trigger.
    pub is_constraint: bool,
    /// `REFERENCING OLD TABLE AS ..`: the name of the transition table with the statement's old
    /// rows.
    pub old_table: Option<Arc<str>>,
    /// `REFERENCING NEW TABLE AS ..`.
    pub new_table: Option<Arc<str>>,
    /// Whether the trigger is enabled.
    pub enabled: bool,
    /// Whether this is a constraint trigger that can be deferred to the end of the transaction.
    pub deferrable: bool,
    /// `INITIALLY DEFERRED`.
    pub deferred: bool,
}

/// The definition of a view.
#[derive(Clone, PartialEq)]
pub struct View {
    /// The text of the statement that created the view.
    pub text: Arc<str>,
    /// The query, parsed from that text.
    pub query: Arc<sqlparser::ast::Query>,
    /// What the relation names in the query meant when the view was created.
    pub names: Vec<ViewReference>,
    /// The time zone in which the literals of the query are read.
    pub time_zone: Zone,
}

/// A relation as the query of a view names it. The view keeps these names if the relation or its
/// columns are renamed.
#[derive(Clone, Debug, PartialEq)]
pub struct ViewReference {
    /// The schema, if the query names one.
    pub schema: Option<String>,
    /// The name of the relation.
    pub name: String,
    /// The relation.
    pub id: RelationId,
    /// The names of its columns.
    pub columns: Vec<Arc<str>>,
    /// The positions of the columns that the query uses, if the relation is a table.
    pub used_columns: Vec<usize>,
    /// Whether the query groups by the primary key, and uses another column because of that.
    pub uses_primary_key: bool,
}

impl View {
    /// Returns whether the query names a relation, and uses `column` of it if that is given.
    pub fn depends_on(&self, relation: RelationId, column: Option<usize>) -> bool {
        let mut named = self.names.iter().filter(|named| named.id == relation);
        named.any(|named| column.is_none_or(|column| named.used_columns.contains(&column)))
    }
}

/// Omits the syntax tree, because the text determines it.
impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        f.debug_struct("View")
            .field("text", text)
            .field("names", &self.names)
            .field("time_zone", &self.time_zone)
            .finish()
    }
}

/// The definition and state of a materialized view.
#[derive(Clone, Debug, PartialEq)]
pub struct Materialized {
    /// The query.
    pub definition: View,
    /// False after `WITH NO DATA`, until the next refresh.
    pub is_populated: bool,
}

/// The `ON COMMIT` action of a temporary table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCommit {
    /// `PRESERVE ROWS`.
    #[default]
    PreserveRows,
    /// `DELETE ROWS`.
    DeleteRows,
    /// `DROP`: the table is dropped.
    Drop,
}

/// The columns that identify a row in logical replication (manual, `ALTER TABLE .. REPLICA
/// IDENTITY`). `I` refers to an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaIdentity<I = RelationId> {
    /// The primary key, if there is one.
    Default,
    /// The key of an index, for as long as the index exists.
    Index(I),
    /// All columns.
    Full,
    /// No columns.
    Nothing,
}

/// A table or a view.
#[derive(Clone, Debug, PartialEq)]
pub struct Table {
    /// The object ID.
    pub id: RelationId,
    /// The schema that contains the table.
    pub schema: Arc<str>,
    /// The table name.
    pub name: Arc<str>,
    /// The columns, dropped ones included.
    pub columns: Vec<Column>,
    /// The `CHECK` constraints, ordered by name as the server evaluates them.
    pub checks: Vec<Check>,
    /// Indexes in the order of creation.
    pub indexes: Vec<Index>,
    /// The names of indexes whose `CREATE INDEX CONCURRENTLY` or `DROP INDEX CONCURRENTLY` has failed
    /// or is still running, and that have no other effect.
    pub unfinished_indexes: Vec<Arc<str>>,
    /// The `EXCLUDE` constraints.
    pub exclusions: Vec<Exclusion>,
    /// Foreign keys held by this table.
    pub foreign_keys: Vec<ForeignKey>,
    /// Whether `DISABLE TRIGGER ALL` has turned off the checks and actions of foreign keys for changes to this
    /// table. That is modeled only in a setup.
    pub skips_foreign_keys: bool,
    /// `fillfactor`, if given.
    pub fillfactor: Option<u32>,
    /// All storage parameters, as `name=value`.
    pub options: Vec<Arc<str>>,
    /// `UNLOGGED`, which matters only to the system catalogs, because the server never crashes.
    pub is_unlogged: bool,
    /// The comments, by attribute number. Number 0 is the table itself.
    pub comments: BTreeMap<usize, Arc<str>>,
    /// The statistics known to the planner. They are set by `ANALYZE` and `VACUUM`, and when an
    /// index is built on a non-empty table.
    pub stats: Option<TableStats>,
    /// The triggers.
    pub triggers: Vec<Trigger>,
    /// The tables that it inherits from, or the partitioned table that it is a partition of.
    pub parents: Vec<RelationId>,
    /// The partition bound, if the table is a partition.
    pub partition: Option<Bound>,
    /// The partitioning scheme, if the table is partitioned. Such a table has no rows of its own.
    pub partitioned: Option<Partitioning>,
    /// The view definition, if this is a view. A view has only a name and columns, and no rows.
    pub view: Option<View>,
    /// The `ON COMMIT` action, if this is a temporary table.
    pub on_commit: OnCommit,
    /// Whether this is a composite type, which defines a row type but cannot be used as a relation.
    pub is_type: bool,
    /// The definition, if this is a materialized view.
    pub materialized: Option<Materialized>,
    /// The triggers, constraints and other objects of the table that are not modeled.
    pub unmodeled: Vec<Arc<Unmodeled>>,
    /// The replica identity.
    pub replica_identity: ReplicaIdentity,
}

/// The size and contents of a table when its statistics were last updated.
#[derive(Clone, Debug, PartialEq)]
pub struct TableStats {
    /// The number of pages.
    pub pages: usize,
    /// The number of rows.
    pub rows: f64,
    /// Whether the table is so small that a sequential scan is always cheaper than an index lookup.
    pub is_small: bool,
    /// The statistics of each column. Empty if the table was never analyzed.
    pub columns: Arc<[Option<ColumnStats>]>,
}

impl Table {
    /// Returns the name that the `NOT NULL` constraint of a column has since PostgreSQL 18, unless the
    /// column has none or it is among the table's checks.
    pub fn not_null_name(&self, at: usize) -> Option<Arc<str>> {
        let column = &self.columns[at];
        let is_check = self.checks.iter().any(|c| c.not_null_column() == Some(at));
        let generated = || super::qualified::generated_name(&self.name, &column.name, "not_null");
        (column.not_null && !column.dropped && !is_check).then(|| {
            column
                .not_null_name
                .clone()
                .unwrap_or_else(|| generated().into())
        })
    }

    /// Stores the names of the `NOT NULL` constraints, which renaming a table or column does not change.
    pub fn keep_not_null_names(&mut self) {
        for at in 0..self.columns.len() {
            self.columns[at].not_null_name = self.not_null_name(at);
        }
    }

    /// Returns the columns of the table's row type.
    pub fn row_type_columns(&self) -> Arc<[OutputColumn]> {
        let columns = self.columns.iter().filter(|c| !c.dropped);
        columns
            .map(|c| OutputColumn {
                name: Arc::clone(&c.name),
                ty: c.declared.ty,
            })
            .collect()
    }

    /// Returns the row type of the table.
    pub fn row_type(&self) -> RowType {
        let columns = self.columns.iter().filter(|c| !c.dropped);
        RowType::new(&self.name, columns.map(|c| (&*c.name, c.declared.ty)))
    }

    /// Creates a table without columns that is not in the catalog yet.
    pub fn named(name: &str) -> Table {
        Table {
            id: RelationId(0),
            schema: PUBLIC.into(),
            name: name.into(),
            columns: Vec::new(),
            checks: Vec::new(),
            indexes: Vec::new(),
            unfinished_indexes: Vec::new(),
            exclusions: Vec::new(),
            foreign_keys: Vec::new(),
            fillfactor: None,
            options: Vec::new(),
            is_unlogged: false,
            comments: BTreeMap::new(),
            stats: None,
            triggers: Vec::new(),
            skips_foreign_keys: false,
            parents: Vec::new(),
            partition: None,
            partitioned: None,
            view: None,
            on_commit: OnCommit::PreserveRows,
            is_type: false,
            materialized: None,
            unmodeled: Vec::new(),
            replica_identity: ReplicaIdentity::Default,
        }
    }

    /// Returns whether the table has a replica identity. Without one, the server rejects updates and
    /// deletes if they are published.
    pub fn has_replica_identity(&self) -> bool {
        let mut indexes = self.indexes.iter();
        match self.replica_identity {
            ReplicaIdentity::Default => indexes.any(|index| index.primary && !index.deferrable),
            ReplicaIdentity::Index(id) => indexes.any(|index| index.id == id),
            ReplicaIdentity::Full => true,
            ReplicaIdentity::Nothing => false,
        }
    }

    /// Returns whether the relation as a whole is not modeled.
    pub fn is_unmodeled(&self) -> bool {
        self.unmodeled_relation().is_some()
    }

    /// Returns the entry that records the relation as a whole as not modeled, if there is one.
    pub fn unmodeled_relation(&self) -> Option<&Arc<Unmodeled>> {
        let mut objects = self.unmodeled.iter();
        objects.find(|object| object.kind == ObjectKind::Relation)
    }

    /// Returns the query of a view or materialized view.
    pub fn definition(&self) -> Option<&View> {
        let materialized = self.materialized.as_ref();
        self.view.as_ref().or(materialized.map(|m| &m.definition))
    }

    /// Removes an unfinished index from the list, and returns whether it was present.
    pub fn remove_unfinished_index(&mut self, name: &str) -> bool {
        let before = self.unfinished_indexes.len();
        self.unfinished_indexes.retain(|n| &**n != name);
        self.unfinished_indexes.len() < before
    }

    /// Returns the position of the non-dropped column with this name.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|c| !c.dropped && &*c.name == name)
    }

    /// Returns whether a column is part of the key of a unique, non-partial, non-expression index.
    /// Updating such a column takes the strongest row lock (a "key update" in PostgreSQL).
    pub fn is_key_column(&self, column: usize) -> bool {
        self.indexes.iter().any(|index| {
            index.unique
                && index.predicate.is_none()
                && !index.deferrable
                && index.keys.iter().all(|k| k.column.is_some())
                && index.keys.iter().any(|k| k.column == Some(column))
        })
    }
}

/// The columns of a system view that the engine computes, such as `pg_locks`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VirtualTable {
    /// The view name.
    pub name: Arc<str>,
    /// Names and types of its columns.
    pub columns: Vec<(Arc<str>, Type)>,
    /// Whether the server has further columns that are not modeled.
    pub is_partial: bool,
    /// The columns that the query does not read, as a bit set. They need not be computed.
    pub unused: u64,
    /// Conditions over the row at range-table index 0, each with the set of columns that it reads.
    /// The query discards the rows that fail one, so they need not be produced.
    pub filter: Vec<(Expr, u64)>,
}

/// A sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    /// The object ID.
    pub id: RelationId,
    /// The schema that contains the sequence.
    pub schema: Arc<str>,
    /// The sequence name.
    pub name: Arc<str>,
    /// The integer type that bounds its values.
    pub ty: Type,
    /// The start value.
    pub start: i64,
    /// The increment.
    pub increment: i64,
    /// The minimum value.
    pub min: i64,
    /// The maximum value.
    pub max: i64,
    /// Whether the sequence wraps around after its last value.
    pub cycle: bool,
    /// The number of values that a session allocates at once. Only 1 is modeled.
    pub cache: i64,
    /// The owning serial or identity column. The sequence is dropped with it.
    pub owner: Option<(RelationId, usize)>,
}

/// A user-defined enumeration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnumType {
    /// The type ID.
    pub id: EnumId,
    /// The schema that contains the type.
    pub schema: Arc<str>,
    /// The type name.
    pub name: Arc<str>,
    /// The labels, in the order that comparison uses.
    pub labels: Vec<Arc<str>>,
    /// The labels that the current transaction has added, and cannot use until it commits.
    pub uncommitted: Vec<Arc<str>>,
}

/// The relation that a name in `FROM` resolves to.
#[derive(Clone, Debug)]
pub enum Relation {
    /// A stored table.
    Table(Arc<Table>),
    /// A view computed by the engine.
    Virtual(Arc<VirtualTable>),
    /// A sequence read as a table (`last_value`, `log_cnt`, `is_called`).
    Sequence(Arc<Sequence>),
    /// An index. Reading from it is a distinct error (42809).
    Index(RelationId),
}

/// Resolves names. `schema` is the qualifier written in the statement; if it is `None`, the search
/// path applies.
pub trait Catalog {
    /// Returns the version of the server, which determines the built-in objects and the accepted
    /// syntax.
    fn server_version(&self) -> PostgresVersion;

    /// Returns the time zone of the session.
    fn time_zone(&self) -> Zone {
        Zone::UTC
    }

    /// Returns whether a schema with this name exists.
    fn has_schema(&self, name: &str) -> bool {
        name == PUBLIC
    }

    /// Returns whether the session has created its temporary schema.
    fn has_temporary_schema(&self) -> bool {
        false
    }

    /// Returns the schema for a new object with an unqualified name: the first existing schema on
    /// the search path.
    fn creation_schema(&self) -> Option<Arc<str>> {
        Some(PUBLIC.into())
    }

    /// Returns the relation that a name resolves to.
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation>;

    /// Returns the table with this ID.
    fn table(&self, id: RelationId) -> Option<Arc<Table>>;

    /// Returns the table that an index belongs to, and the position of the index in it.
    fn index(&self, schema: Option<&str>, name: &str) -> Option<(Arc<Table>, usize)>;

    /// Returns the table on which `CREATE INDEX CONCURRENTLY` started this index without finishing
    /// it.
    fn unfinished_index(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        let _ = (schema, name);
        None
    }

    /// Returns the tables that inherit from a table, in scan order: partitions by their bounds,
    /// others by creation order.
    fn children(&self, id: RelationId) -> Vec<Arc<Table>> {
        let _ = id;
        Vec::new()
    }

    /// Returns the table or composite type that defines a row type, if it is not anonymous.
    fn row_type_owner(&self, row: RowType) -> Option<RelationId> {
        let _ = row;
        None
    }

    /// Returns whether any foreign key references a table.
    fn is_referenced(&self, id: RelationId) -> bool {
        let _ = id;
        false
    }

    /// Returns the user-defined functions with this name.
    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<Routine>> {
        let _ = (schema, name);
        Vec::new()
    }

    /// Returns the function with this ID.
    fn routine(&self, id: RoutineId) -> Option<Arc<Routine>> {
        let _ = id;
        None
    }

    /// Returns whether an extension with this name is installed in the database.
    fn extension(&self, name: &str) -> bool {
        let _ = name;
        false
    }

    /// Returns the schema of an installed extension.
    fn extension_schema(&self, name: &str) -> Option<Arc<str>> {
        let _ = name;
        None
    }

    /// Returns whether an extension is installed in `schema`, or in a schema on the search path.
    fn has_extension_in(&self, schema: Option<&str>, name: &str) -> bool {
        let _ = (schema, name);
        false
    }

    /// Returns whether a name with the qualifier `schema`, or without one, is looked up in `home`.
    fn searches(&self, schema: Option<&str>, home: &str) -> bool {
        schema.is_none_or(|schema| schema == home)
    }

    /// Returns all tables and views, in creation order.
    fn all_tables(&self) -> Vec<Arc<Table>> {
        Vec::new()
    }

    /// Returns all domains, in creation order.
    fn domains(&self) -> &[Arc<Domain>] {
        &[]
    }

    /// Returns the domain with this name.
    fn domain(&self, schema: Option<&str>, name: &str) -> Option<Arc<Domain>> {
        let _ = (schema, name);
        None
    }

    /// Returns the unmodeled objects that do not belong to a table.
    fn unmodeled(&self) -> &[Arc<Unmodeled>] {
        &[]
    }

    /// Returns whether the statement is part of the setup, whose rows are assumed to satisfy the
    /// unmodeled types and constraints.
    fn is_loading(&self) -> bool {
        false
    }

    /// Returns the sequence with this name.
    fn sequence(&self, schema: Option<&str>, name: &str) -> Option<Arc<Sequence>>;

    /// Returns the user-defined enum type with this name.
    fn enum_type(&self, schema: Option<&str>, name: &str) -> Option<Arc<EnumType>>;

    /// Returns the user-defined enum type with this ID.
    fn enum_by_id(&self, id: EnumId) -> Option<Arc<EnumType>>;
}
