//! Schema definitions shared by the MySQL and SQLite engines: tables, columns, indexes and foreign
//! keys.

use std::fmt;
use std::sync::Arc;

use rowlock_model::DbError;
use rowlock_model::definition::{Definition, KeyAction};
use rowlock_model::sql_text::TableName;

use crate::plan::expr::Expr;
use crate::plan::program::{Locals, Program};
use crate::plan::query::Kind;
use crate::types::{Affinity, Collation, DeclaredType};

/// Identifies a table for its lifetime. Assigned by the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableId(pub u32);

/// A stored table.
#[derive(Clone, Debug, PartialEq)]
pub struct Table {
    /// The table ID.
    pub id: TableId,
    /// The name under which the catalog stores it ([`Catalog::stored_name`]).
    pub name: Arc<str>,
    /// The default collation for columns that do not specify one.
    pub collation: Collation,
    /// The columns, in declaration order.
    pub columns: Vec<Column>,
    /// The indexes. On InnoDB, index 0 is the clustered index if a primary key was declared. On
    /// SQLite, the primary key of a rowid table is an ordinary index, and an `INTEGER PRIMARY KEY`
    /// has no index ([`Table::rowid_alias`]).
    pub indexes: Vec<Index>,
    /// The foreign keys in which this table is the child.
    pub foreign_keys: Vec<ForeignKey>,
    /// The `CHECK` constraints.
    pub checks: Vec<Check>,
    /// SQLite: the column that is the rowid (`INTEGER PRIMARY KEY`).
    pub rowid_alias: Option<usize>,
    /// SQLite: `WITHOUT ROWID`; index 0 is then the primary key.
    pub without_rowid: bool,
    /// SQLite: `STRICT`, values must be of the declared types.
    pub strict: bool,
    /// SQLite: `AUTOINCREMENT` was specified.
    pub autoincrement: bool,
    /// `TEMPORARY`: visible to one session only.
    pub temporary: bool,
    /// The `AUTO_INCREMENT` option of `CREATE TABLE` (MySQL).
    pub first_auto_increment: Option<u64>,
    /// `COMMENT` (MySQL).
    pub comment: Option<Arc<str>>,
    /// `ROW_FORMAT` in uppercase, unless it is omitted or `DEFAULT` (MySQL).
    pub row_format: Option<Arc<str>>,
}

impl Table {
    /// Returns the position of the named column. Names are case-insensitive.
    pub fn column(&self, name: &str) -> Option<usize> {
        let same = |column: &Column| column.name.eq_ignore_ascii_case(name);
        self.columns.iter().position(same)
    }

    /// Returns the position of the primary key in `indexes`.
    pub fn primary(&self) -> Option<usize> {
        self.indexes.iter().position(|index| index.primary)
    }

    /// Returns the names of the columns of the primary key, or none if the table has no such key.
    pub fn primary_key_names(&self) -> Vec<String> {
        let columns: Vec<usize> = match self.primary() {
            Some(at) => self.indexes[at]
                .keys
                .iter()
                .filter_map(IndexKey::column)
                .collect(),
            None => self.rowid_alias.into_iter().collect(),
        };
        let columns = columns.iter().filter_map(|at| self.columns.get(*at));
        columns.map(|column| column.name.to_string()).collect()
    }

    /// Returns the position of the named index. Names are case-insensitive.
    pub fn index(&self, name: &str) -> Option<usize> {
        let same = |index: &Index| index.name.eq_ignore_ascii_case(name);
        self.indexes.iter().position(same)
    }

    /// Returns the position of the named `CHECK` constraint. Names are case-insensitive.
    pub fn check(&self, name: &str) -> Option<usize> {
        let same = |check: &Check| {
            check
                .name
                .as_ref()
                .is_some_and(|n| n.eq_ignore_ascii_case(name))
        };
        self.checks.iter().position(same)
    }

    /// Describes the foreign keys in which this table is the child. `name_of` converts the stored name
    /// of a table.
    pub fn key_definitions(&self, name_of: fn(&str) -> TableName) -> Vec<Definition> {
        let action = |action: ReferentialAction| match action {
            ReferentialAction::NoAction | ReferentialAction::Restrict => KeyAction::Check,
            ReferentialAction::Cascade => KeyAction::Cascade,
            ReferentialAction::SetNull | ReferentialAction::SetDefault => KeyAction::Set,
        };
        let definitions = self.foreign_keys.iter().map(|key| Definition::ForeignKey {
            child: name_of(&self.name),
            parent: name_of(&key.parent),
            parent_columns: key.parent_columns.clone(),
            on_update: action(key.on_update),
            on_delete: action(key.on_delete),
        });
        definitions.collect()
    }

    /// Returns the position of the `AUTO_INCREMENT` column.
    pub fn auto_increment(&self) -> Option<usize> {
        self.columns.iter().position(|c| c.auto_increment)
    }
}

/// A column.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    /// The name as given at creation.
    pub name: Arc<str>,
    /// The declared type.
    pub ty: DeclaredType,
    /// The collation.
    pub collation: Collation,
    /// Set for `NOT NULL`; holds SQLite's conflict action for a violation.
    pub not_null: Option<ConflictAction>,
    /// The `DEFAULT` expression. It contains no column references or subqueries.
    pub default: Option<Expr>,
    /// Whether the default was written in parentheses, which MySQL displays differently.
    pub has_default_expression: bool,
    /// `ON UPDATE CURRENT_TIMESTAMP`: the expression that is assigned when another column changes.
    pub on_update: Option<Expr>,
    /// `AUTO_INCREMENT` (MySQL).
    pub auto_increment: bool,
    /// The `GENERATED ALWAYS AS` expression, over the columns of the row (entry 0 of level 0).
    pub generated: Option<Expr>,
    /// `STORED`: the generated value is computed when the row is written.
    pub stored: bool,
    /// The integer display width, given in parentheses after the type; 0 if unknown.
    pub display_width: Option<u32>,
    /// Whether this is MariaDB's `JSON` type: a `LONGTEXT` that must hold a valid JSON document.
    pub is_json: bool,
    /// `COMMENT` (MySQL).
    pub comment: Option<Arc<str>>,
}

impl Column {
    /// Returns the column's SQLite type affinity.
    pub fn affinity(&self) -> Affinity {
        self.ty.affinity()
    }
}

/// An index: an ordered set of records.
#[derive(Clone, Debug, PartialEq)]
pub struct Index {
    /// The index name (`PRIMARY`, `u`, `sqlite_autoindex_t_1`).
    pub name: Arc<str>,
    /// The key parts, most significant first. Excludes the primary key that InnoDB appends and the
    /// rowid that SQLite appends.
    pub keys: Vec<IndexKey>,
    /// Whether the index is unique. Keys that contain NULL never conflict.
    pub unique: bool,
    /// Whether this is the primary key.
    pub primary: bool,
    /// SQLite: the predicate of a partial index (over entry 0 of level 0).
    pub filter: Option<Expr>,
    /// SQLite: the constraint's `ON CONFLICT` action, used for a duplicate if the statement
    /// specifies none.
    pub on_conflict: ConflictAction,
    /// Whether a `CREATE TABLE` constraint created the index, rather than `CREATE INDEX`.
    pub from_constraint: bool,
    /// Whether InnoDB created it for a foreign key, so that a later index can replace it.
    pub is_implicit: bool,
}

/// One key part of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexKey {
    /// The indexed column or expression.
    pub part: KeyPart,
    /// The collation.
    pub collation: Collation,
    /// `DESC`.
    pub descending: bool,
    /// The prefix length in characters, or in bytes for binary strings (MySQL).
    pub prefix: Option<u32>,
}

/// The content of an index key part.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyPart {
    /// A column.
    Column(usize),
    /// An expression over the columns (entry 0 of level 0).
    Expr(Expr),
}

impl IndexKey {
    /// Returns the indexed column, or `None` for an expression.
    pub fn column(&self) -> Option<usize> {
        match self.part {
            KeyPart::Column(column) => Some(column),
            KeyPart::Expr(_) => None,
        }
    }
}

/// A `FOREIGN KEY`.
#[derive(Clone, Debug, PartialEq)]
pub struct ForeignKey {
    /// The constraint name, or empty if unnamed.
    pub name: Arc<str>,
    /// The columns of the child.
    pub columns: Vec<usize>,
    /// The parent table.
    pub parent: Arc<str>,
    /// The referenced columns; empty means the parent's primary key.
    pub parent_columns: Vec<Arc<str>>,
    /// `ON DELETE`.
    pub on_delete: ReferentialAction,
    /// `ON UPDATE`.
    pub on_update: ReferentialAction,
    /// `DEFERRABLE INITIALLY DEFERRED` (SQLite): checked at the end of the transaction.
    pub deferred: bool,
}

/// The action applied to child rows when their parent row is deleted or updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ReferentialAction {
    /// `NO ACTION`: rejects the change, at the end of the statement (SQLite) or immediately
    /// (InnoDB).
    #[default]
    NoAction,
    /// `RESTRICT`: rejects the change immediately.
    Restrict,
    /// `CASCADE`.
    Cascade,
    /// `SET NULL`.
    SetNull,
    /// `SET DEFAULT` (SQLite).
    SetDefault,
}

/// A `CHECK` constraint.
#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    /// The constraint name, if any.
    pub name: Option<Arc<str>>,
    /// The condition over the columns of the row (entry 0 of level 0); NULL passes.
    pub expr: Expr,
    /// The source text, for error messages.
    pub text: Arc<str>,
    /// The byte offset in the statement.
    pub at: usize,
    /// Whether it is written in the definition of a column.
    pub is_on_column: bool,
}

/// The action taken when a row violates a constraint (SQLite, "The ON CONFLICT Clause"; MySQL's
/// `IGNORE` and `REPLACE`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ConflictAction {
    /// Roll back the statement.
    #[default]
    Abort,
    /// Stop the statement but keep its earlier changes.
    Fail,
    /// Skip the row.
    Ignore,
    /// Delete the conflicting rows.
    Replace,
    /// Roll back the transaction.
    Rollback,
}

/// A view computed by the engine (`information_schema.innodb_trx`, `sqlite_master`).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VirtualTable {
    /// The lowercase name, qualified with its schema if it has one.
    pub name: Arc<str>,
    /// The column names and types.
    pub columns: Vec<(Arc<str>, DeclaredType)>,
    /// Columns that exist on the real server, and are not modeled unless they are in `columns`.
    pub unsupported_columns: &'static [&'static str],
    /// Columns whose values are placeholders. They are part of `*`, but cannot be named.
    pub untracked_columns: &'static [&'static str],
    /// The column that holds the database name, if only rows for the simulated database exist. A
    /// query must filter on that database or on table names.
    pub database_column: Option<usize>,
    /// Whether result columns use the names declared here, regardless of their spelling in the
    /// query.
    pub uses_declared_names: bool,
    /// The columns whose collation is `utf8mb3_bin`.
    pub binary_columns: &'static [&'static str],
    /// The columns for which the server answers `column = constant` by looking up a file, so that
    /// case matters in that condition only.
    pub lookup_columns: &'static [&'static str],
    /// The views whose rows are missing. A query must exclude them by their `TABLE_NAME`.
    pub omitted_views: Vec<Arc<str>>,
}

/// The object that a name in `FROM` resolves to.
#[derive(Clone, Debug)]
pub enum Relation {
    /// A stored table.
    Table(Arc<Table>),
    /// A view computed by the engine.
    Virtual(Arc<VirtualTable>),
    /// A stored view.
    View(Arc<View>),
}

/// A stored view.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// The view name.
    pub name: Arc<str>,
    /// The column names; empty means those of the query.
    pub columns: Vec<Arc<str>>,
    /// The SQL text of the defining query.
    pub query: Arc<str>,
}

/// Returns a [stored name](Catalog::stored_name) of MySQL without its database.
pub fn unqualified(stored_name: &str) -> &str {
    stored_name
        .split_once('.')
        .map_or(stored_name, |(_, name)| name)
}

/// Returns the database and the name in a stored name of MySQL, which may omit the database
/// `primary`.
pub fn split_name<'n>(stored_name: &'n str, primary: &'n str) -> (&'n str, &'n str) {
    stored_name
        .split_once('.')
        .unwrap_or((primary, stored_name))
}

/// The interface through which the binder resolves names.
pub trait Catalog: fmt::Debug {
    /// Looks up the table or view called `name`. Table names are case-sensitive on MySQL but not on
    /// SQLite.
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation>;

    /// Returns the `unsupported` error for a table or view, or for a stored function if
    /// `is_function` is set, that exists but is not modeled.
    fn unmodeled(&self, name: &str, is_function: bool) -> Option<DbError> {
        let _ = (name, is_function);
        None
    }

    /// Returns the current database, for messages (`test` in `Table 'test.t' doesn't exist`).
    fn database(&self) -> &str;

    /// Returns the name that identifies a table or view among those of all databases. On MySQL, it is
    /// either `database.name`, or a name without a period.
    fn stored_name(&self, schema: Option<&str>, name: &Arc<str>) -> Arc<str> {
        let _ = schema;
        Arc::clone(name)
    }

    /// Returns the database of the stored names that have none.
    fn primary_database(&self) -> &str {
        self.database()
    }

    /// Returns whether a database exists.
    fn has_database(&self, name: &str) -> bool {
        let _ = name;
        true
    }

    /// Returns the default collation of a database, or `None` for the dialect's default.
    fn database_collation(&self, schema: Option<&str>) -> Option<Collation> {
        let _ = schema;
        None
    }

    /// Returns the type of the system variable `name` (lowercase): string, signed integer or
    /// unsigned integer.
    fn variable_kind(&self, name: &str) -> Kind {
        let _ = name;
        Kind::Int
    }

    /// Looks up the stored function called `name`.
    fn function(&self, name: &str) -> Option<Arc<Program>> {
        let _ = name;
        None
    }

    /// Returns the local variables of the running stored program, if any.
    fn locals(&self) -> Option<&Locals> {
        None
    }

    /// Returns the number of digits that division adds to the scale (MySQL's
    /// `div_precision_increment`).
    fn div_precision_increment(&self) -> u8 {
        4
    }

    /// Returns the collation of string literals and parameters (MySQL's `collation_connection`), or
    /// `None` for the dialect's default.
    fn connection_collation(&self) -> Option<Collation> {
        None
    }

    /// Returns whether the SQL mode includes `ONLY_FULL_GROUP_BY` (MySQL).
    fn only_full_group_by(&self) -> bool {
        false
    }

    /// Returns whether `NOW()` has the type `TIMESTAMP` (MariaDB 11.7 and later).
    fn now_is_timestamp(&self) -> bool {
        false
    }

    /// Returns whether `MD5()` and `SHA1()` are built in (MariaDB, and MySQL before version 9).
    fn has_legacy_hashes(&self) -> bool {
        false
    }

    /// Returns the coercibility of a user variable or a cast to `CHAR` (MySQL).
    fn variable_coercibility(&self) -> u8 {
        3
    }
}
