//! Bound statements: the top-level plan, data modification and DDL.

pub(crate) mod alter;
pub mod cache;
pub mod dataflow;
pub mod expr;
mod guards;
pub mod program;
pub mod query;
pub mod trigger;
pub(crate) mod walk;

use std::sync::Arc;

use crate::catalog::{ConflictAction, Table};
use expr::Expr;
use program::{Program, ProgramKind};
use query::{Cte, OutputColumn, Query, SortKey, Source, SubPlan};

/// A statement that is ready to execute. It is valid for one version of the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The stored views that it uses, each with the number of tables referenced before it.
    pub views: Vec<(Arc<str>, usize)>,
    /// Warnings raised at bind time, regardless of execution, as (number, message).
    pub warnings: Vec<(u16, String)>,
    /// The stored functions that it calls.
    pub functions: Vec<Arc<Program>>,
    /// Subqueries that are evaluated in this order before any other row is read: MySQL's user-lock
    /// functions in `WHERE`, and the lookups of `const` tables.
    pub const_subqueries: Vec<SubPlan>,
    /// The operation.
    pub kind: PlanKind,
    /// The number of `?` placeholders.
    pub params: usize,
    /// The result columns; empty if the statement has no result set.
    pub columns: Vec<OutputColumn>,
    /// The command tag: `SELECT`, `INSERT`, `CREATE TABLE`.
    pub tag: &'static str,
    /// The stored tables that the statement uses, without duplicates, in order of first reference.
    pub tables: Vec<(Arc<Table>, TableUse)>,
    /// Whether it reads a virtual table, such as `sqlite_master` or a table-valued function.
    pub reads_virtual: bool,
}

/// How a statement uses a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TableUse {
    /// Reads it.
    Read,
    /// Reads it `FOR UPDATE`.
    LockingRead,
    /// Changes its rows.
    Write,
}

/// The operation that a plan performs.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanKind {
    /// A query.
    Query(Box<Query>),
    /// `INSERT`, `REPLACE`.
    Insert(Box<Insert>),
    /// `UPDATE`.
    Update(Box<Update>),
    /// `DELETE`.
    Delete(Box<Delete>),
    /// A DDL statement.
    Ddl(Box<Ddl>),
}

/// `INSERT` or `REPLACE`. Opens one query level. Entry 0 is the conflicting row or, for
/// `RETURNING`, the new row. Entry 1 is the row proposed for insertion (`VALUES(c)`, `new.c`,
/// `excluded.c`).
#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    /// The common table expressions of its `WITH` clause.
    pub with: Vec<Cte>,
    /// The table.
    pub table: Arc<Table>,
    /// The target columns, in the order of the source's columns.
    pub columns: Vec<usize>,
    /// The position of an explicit rowid among the source's columns (SQLite).
    pub rowid: Option<usize>,
    /// The source of the rows.
    pub source: InsertSource,
    /// Whether the source reads the target table. If so, all rows are collected before the first is
    /// inserted.
    pub reads_target: bool,
    /// The columns of the new row that its own values refer to, as in `SET n = n + 1`.
    pub referenced_columns: Vec<usize>,
    /// The action for a row that violates a constraint. MySQL's `IGNORE` maps to `Ignore` and
    /// `REPLACE` to `Replace`. `None` uses the constraint's own action.
    pub or: Option<ConflictAction>,
    /// `ON DUPLICATE KEY UPDATE`, `ON CONFLICT`, in the order written.
    pub upserts: Vec<Upsert>,
    /// `RETURNING`.
    pub returning: Option<Vec<Expr>>,
}

/// The source of inserted rows.
#[derive(Clone, Debug, PartialEq)]
pub enum InsertSource {
    /// `VALUES` or `SET`. [`Expr::Default`] represents the column's default. On MySQL, expressions
    /// see the row under construction as entry 0 of their level.
    Values(Vec<Vec<Expr>>),
    /// `SELECT`.
    Query(Box<Query>),
    /// `DEFAULT VALUES`.
    Defaults,
}

/// One `ON CONFLICT` clause, or `ON DUPLICATE KEY UPDATE`.
#[derive(Clone, Debug, PartialEq)]
pub struct Upsert {
    /// The conflicts that it handles.
    pub target: UpsertTarget,
    /// The assignments, left to right, or `None` for `DO NOTHING`.
    pub set: Option<Vec<Assignment>>,
    /// The `WHERE` clause. A row that does not satisfy it is left unchanged.
    pub filter: Option<Expr>,
}

/// The conflicts that an upsert clause handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpsertTarget {
    /// A conflict on any unique index.
    Any,
    /// A conflict on the index at this position.
    Index(usize),
    /// A conflict on the rowid (SQLite).
    Rowid,
}

/// `column = value`.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    /// The range-table entry whose column is assigned; 0 except in multi-table updates.
    pub entry: usize,
    /// The column; `None` is the rowid (SQLite).
    pub column: Option<usize>,
    /// The value; [`Expr::Default`] is the column's default. MySQL evaluates assignments left to
    /// right on the changing row, SQLite all of them on the old row.
    pub value: Expr,
}

/// `UPDATE`. Opens one query level, that of `source`.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// The common table expressions of its `WITH` clause.
    pub with: Vec<Cte>,
    /// The rows to update. Entry 0 is the target of a single-table update. Further entries come
    /// from `FROM` (SQLite) or the joined tables (MySQL).
    pub source: Source,
    /// The entries that are modified, without duplicates.
    pub targets: Vec<usize>,
    /// Those of the targets of a join whose tables the statement also reads in another place, other than through a
    /// materialized derived table.
    pub targets_read_elsewhere: Vec<usize>,
    /// The assignments.
    pub set: Vec<Assignment>,
    /// `IGNORE` or `OR ..`.
    pub or: Option<ConflictAction>,
    /// `ORDER BY`.
    pub sort: Vec<SortKey>,
    /// `LIMIT`.
    pub limit: Option<Expr>,
    /// `RETURNING`, over the new row.
    pub returning: Option<Vec<Expr>>,
}

impl Update {
    /// The name of the unsupported feature, if the result depends on the order of the assignments in a join.
    pub(crate) const UNORDERED_READ: &str =
        "an UPDATE with a join in which one assignment reads what another sets";

    /// Iterates over the assignments to other tables that read a column which is set in the entry `target`.
    pub(crate) fn readers_of(&self, target: usize) -> impl Iterator<Item = &Assignment> {
        let mut own = self.set.clone();
        own.retain(|it| it.entry == target);
        let all = self.set.iter();
        all.filter(move |it| it.entry != target && it.reads_column_of(&own))
    }

    /// Returns whether a value reads a column that an earlier assignment sets.
    pub fn reads_assigned_column(&self) -> bool {
        let mut assignments = self.set.iter().enumerate().skip(1);
        assignments.any(|(at, assignment)| assignment.reads_column_of(&self.set[..at]))
    }
}

impl Assignment {
    /// Returns whether the value reads a column that one of `assignments` sets.
    pub(crate) fn reads_column_of(&self, assignments: &[Assignment]) -> bool {
        let mut found = false;
        walk::expr(&mut self.value.clone(), 0, &mut |inner, depth| {
            if let Expr::Column {
                level,
                entry,
                column,
            } = *inner
                && level == depth
            {
                let read = (entry as usize, Some(column as usize));
                found |= assignments.iter().any(|it| (it.entry, it.column) == read);
            }
            true
        });
        found
    }
}

/// `DELETE`. Opens one query level, that of `source`.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    /// The common table expressions of its `WITH` clause.
    pub with: Vec<Cte>,
    /// The rows to delete.
    pub source: Source,
    /// The entries whose rows are deleted.
    pub targets: Vec<usize>,
    /// See [`Update::targets_read_elsewhere`].
    pub targets_read_elsewhere: Vec<usize>,
    /// `IGNORE`.
    pub ignore: bool,
    /// `ORDER BY`.
    pub sort: Vec<SortKey>,
    /// `LIMIT`.
    pub limit: Option<Expr>,
    /// `RETURNING`, over the old row.
    pub returning: Option<Vec<Expr>>,
}

/// A DDL statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Ddl {
    /// `CREATE TABLE`.
    CreateTable {
        /// The table, with no ID assigned yet.
        table: Box<Table>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
        /// `AS SELECT`: the query for the initial rows.
        rows: Option<Box<Query>>,
        /// The statement's text, as stored in `sqlite_master`.
        text: Arc<str>,
    },
    /// `DROP TABLE`.
    DropTable {
        /// The table names.
        names: Vec<Arc<str>>,
        /// `IF EXISTS`.
        if_exists: bool,
        /// `TEMPORARY` (MySQL).
        temporary: bool,
    },
    /// `CREATE INDEX`.
    CreateIndex {
        /// The table.
        table: Arc<Table>,
        /// The index.
        index: Box<crate::catalog::Index>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
        /// The statement's text.
        text: Arc<str>,
    },
    /// `DROP INDEX`.
    DropIndex {
        /// The index name.
        name: Arc<str>,
        /// `ON table` (MySQL).
        table: Option<Arc<Table>>,
        /// `IF EXISTS`.
        if_exists: bool,
    },
    /// `ALTER TABLE`.
    AlterTable {
        /// The current table definition.
        table: Arc<Table>,
        /// The actions, in execution order.
        actions: Vec<Alter>,
    },
    /// SQLite's `ALTER TABLE`, which edits the stored SQL text and parses it again.
    Redefine {
        /// The current table definition.
        table: Arc<Table>,
        /// The change.
        change: Redefinition,
    },
    /// `TRUNCATE TABLE`.
    Truncate(Arc<Table>),
    /// `RENAME TABLE a TO b, ..` (MySQL). Each table has the name that the earlier renames leave it.
    Rename(Vec<(Arc<Table>, Arc<str>)>),
    /// `CREATE VIEW`.
    CreateView {
        /// The view, whose query has been checked.
        view: Arc<crate::catalog::View>,
        /// `OR REPLACE`: redefines the view if it exists.
        or_replace: bool,
        /// `ALTER VIEW`: redefines an existing view.
        replaces: bool,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
        /// The statement's text.
        text: Arc<str>,
    },
    /// `CREATE PROCEDURE`, `CREATE FUNCTION`, `CREATE TRIGGER`.
    CreateProgram {
        /// The program.
        program: Arc<Program>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
    },
    /// `DROP PROCEDURE`, `DROP FUNCTION`, `DROP TRIGGER`.
    DropProgram {
        /// The kind of program.
        kind: ProgramKind,
        /// The program name.
        name: Arc<str>,
        /// `IF EXISTS`.
        if_exists: bool,
    },
    /// `CREATE TRIGGER` (SQLite).
    CreateTrigger {
        /// The trigger.
        trigger: Arc<trigger::Trigger>,
        /// `IF NOT EXISTS`.
        if_not_exists: bool,
        /// The statement's text.
        text: Arc<str>,
    },
    /// `DROP TRIGGER` (SQLite).
    DropTrigger {
        /// The trigger name.
        name: Arc<str>,
        /// `IF EXISTS`.
        if_exists: bool,
    },
    /// `DROP VIEW`.
    DropView {
        /// The view name.
        name: Arc<str>,
        /// `IF EXISTS`.
        if_exists: bool,
    },
}

/// The action of a SQLite `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Redefinition {
    /// `ADD COLUMN`: the definition as written.
    AddColumn(Arc<str>),
    /// `DROP COLUMN`.
    DropColumn(Arc<str>),
    /// `RENAME COLUMN`.
    RenameColumn {
        /// The old name.
        from: Arc<str>,
        /// The new name.
        to: Arc<str>,
        /// Whether the new name was quoted.
        quoted: bool,
    },
    /// `RENAME TO`.
    Rename(Arc<str>),
}

/// One action of `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq)]
pub enum Alter {
    /// `ADD COLUMN`.
    AddColumn {
        /// The column.
        column: Box<crate::catalog::Column>,
        /// The position: 0 for `FIRST`, `None` for last.
        at: Option<usize>,
        /// Indexes that its definition declares (`UNIQUE`, `PRIMARY KEY`).
        indexes: Vec<crate::catalog::Index>,
    },
    /// `DROP COLUMN`.
    DropColumn(usize),
    /// `MODIFY`, `CHANGE`: redefines a column.
    ChangeColumn(usize, Box<crate::catalog::Column>),
    /// `MODIFY .. AFTER`: moves a column.
    MoveColumn {
        /// The old position.
        from: usize,
        /// The new position.
        to: usize,
    },
    /// `RENAME COLUMN`.
    RenameColumn(usize, Arc<str>),
    /// `RENAME INDEX`.
    RenameIndex(usize, Arc<str>),
    /// `ALTER COLUMN SET / DROP DEFAULT`.
    SetDefault(usize, Option<Expr>),
    /// `ADD INDEX`, `ADD UNIQUE`, `ADD PRIMARY KEY`.
    AddIndex(Box<crate::catalog::Index>),
    /// `DROP INDEX`, `DROP PRIMARY KEY`: the position of the index.
    DropIndex(usize),
    /// `ADD FOREIGN KEY`.
    AddForeignKey(crate::catalog::ForeignKey),
    /// `DROP FOREIGN KEY`.
    DropForeignKey(Arc<str>),
    /// `ADD CHECK`.
    AddCheck(Box<crate::catalog::Check>),
    /// `DROP CHECK`, by position.
    DropCheck(usize),
    /// `RENAME TO`.
    Rename(Arc<str>),
    /// A table option, such as `ENGINE = InnoDB` or `AUTO_INCREMENT = n`.
    Option(Arc<str>, Arc<str>),
}

impl Ddl {
    /// Returns the statement's name if it can change rows visible to other sessions in bulk, rather
    /// than row by row.
    pub fn rewrites_rows(&self) -> Option<&'static str> {
        match self {
            Ddl::Truncate(table) if !table.temporary => Some("TRUNCATE"),
            Ddl::AlterTable { table, .. } if !table.temporary => Some("ALTER TABLE"),
            Ddl::Redefine { table, .. } if !table.temporary => Some("ALTER TABLE"),
            _ => None,
        }
    }
}
