//! The abstract syntax tree: statements as written, with unresolved names and source positions.
//!
//! The parser ([`super::parse()`]) accepts exactly the syntax that these types can represent.
//! Anything else is a syntax error or an `unsupported` error at the offending token, so no part of
//! a statement is silently ignored.

#![allow(missing_docs, reason = "the names follow the SQL grammar")]

use std::sync::Arc;

use crate::catalog::{ConflictAction, ReferentialAction};
use crate::plan::expr::{Binary, Compare, IntervalUnit, Match, Unary, WindowFrame};
use crate::plan::program::{Code, DiagnosticsItem, IntoTarget, ProgramKind, Signal};
use crate::plan::query::{HintKind, LockClause, SetOp};
use crate::plan::trigger::Trigger;

/// An identifier.
#[derive(Clone, Debug, PartialEq)]
pub struct Ident {
    pub name: Arc<str>,
    pub at: usize,
    /// Whether it was double-quoted. SQLite then treats it as a string if no such column exists.
    pub double_quoted: bool,
}

/// A table name, optionally qualified with a database.
#[derive(Clone, Debug, PartialEq)]
pub struct TableName {
    pub schema: Option<Ident>,
    pub name: Ident,
}

impl TableName {
    /// Returns the qualifier.
    pub fn database(&self) -> Option<&str> {
        self.schema.as_ref().map(|schema| &*schema.name)
    }
}

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub kind: NodeKind,
    /// The byte offset of its start.
    pub at: usize,
    /// The byte offset just past its end.
    pub end: usize,
    /// The number of levels in this tree.
    pub(crate) depth: u32,
    /// A lower bound of the height of SQLite's tree for the same expression.
    pub(crate) height: u32,
}

impl Node {
    /// Returns a node that has no operands.
    pub(crate) fn leaf(kind: NodeKind, at: usize, end: usize) -> Node {
        Node {
            kind,
            at,
            end,
            depth: 1,
            height: 1,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum NodeKind {
    Null,
    Bool(bool),
    /// A numeric literal without a decimal point or exponent, as written.
    Integer(String),
    /// A numeric literal with a decimal point and no exponent, as written.
    Decimal(String),
    /// A numeric literal with an exponent, as written.
    Float(String),
    Text(String),
    Blob(Vec<u8>),
    /// `DATE '..'`, `TIME '..'` or `TIMESTAMP '..'`: the keyword and the string.
    Temporal(&'static str, String),
    /// A placeholder, numbered from 0 in order of appearance.
    Param(usize),
    /// `c`, `t.c`, `s.t.c`.
    Name(Vec<Ident>),
    UserVariable(String),
    /// `@x := value`.
    Assign(String, Box<Node>),
    SystemVariable(String),
    /// `DEFAULT`, `DEFAULT(c)`.
    Default(Option<Ident>),
    /// `VALUES(c)` (MySQL).
    ValuesOf(Ident),
    Unary(Unary, Box<Node>),
    Binary(Binary, Box<Node>, Box<Node>),
    Not(Box<Node>),
    And(Box<Node>, Box<Node>),
    Or(Box<Node>, Box<Node>),
    Xor(Box<Node>, Box<Node>),
    Compare(Compare, Box<Node>, Box<Node>),
    /// `x op ANY (select)`, `x op ALL (select)`.
    Quantified {
        op: Compare,
        all: bool,
        left: Box<Node>,
        query: Box<Query>,
    },
    Between {
        expr: Box<Node>,
        low: Box<Node>,
        high: Box<Node>,
        negated: bool,
    },
    InList {
        expr: Box<Node>,
        items: Vec<Node>,
        negated: bool,
    },
    InSelect {
        expr: Box<Node>,
        query: Box<Query>,
        negated: bool,
    },
    IsNull {
        expr: Box<Node>,
        negated: bool,
    },
    IsTruth {
        expr: Box<Node>,
        value: bool,
        negated: bool,
    },
    Match {
        kind: Match,
        expr: Box<Node>,
        pattern: Box<Node>,
        escape: Option<Box<Node>>,
        negated: bool,
    },
    Case {
        operand: Option<Box<Node>>,
        branches: Vec<(Node, Node)>,
        otherwise: Option<Box<Node>>,
    },
    Cast(Box<Node>, TypeName),
    /// MySQL `BINARY x`.
    BinaryCast(Box<Node>),
    Collate(Box<Node>, Ident),
    /// `x + INTERVAL n unit`.
    DateAdd {
        expr: Box<Node>,
        amount: Box<Node>,
        unit: IntervalUnit,
        subtract: bool,
    },
    /// `TIMESTAMPDIFF(unit, a, b)`.
    TimestampDiff(IntervalUnit, Box<Node>, Box<Node>),
    Call(Box<Call>),
    /// `RAISE(ABORT, message)` in a SQLite trigger.
    Raise(ConflictAction, Option<Box<Node>>),
    Row(Vec<Node>),
    Subquery(Box<Query>),
    Exists(Box<Query>),
}

/// A call to a scalar, aggregate or window function.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub name: Ident,
    pub args: Vec<Node>,
    /// `COUNT(*)`.
    pub star: bool,
    pub distinct: bool,
    /// `GROUP_CONCAT(.. ORDER BY ..)`.
    pub order: Vec<Order>,
    /// `GROUP_CONCAT(.. SEPARATOR '..')`.
    pub separator: Option<String>,
    pub filter: Option<Node>,
    pub over: Option<Over>,
}

/// A window specification: `OVER (PARTITION BY .. ORDER BY ..)`, or an entry of the `WINDOW`
/// clause.
#[derive(Clone, Debug, PartialEq)]
pub struct Over {
    /// The named window that it refers to.
    pub base: Option<Ident>,
    /// True for `OVER w`, which uses the named window directly instead of deriving a new one from
    /// it.
    pub is_named: bool,
    pub partition: Vec<Node>,
    pub order: Vec<Order>,
    pub frame: Option<WindowFrame>,
    pub at: usize,
}

/// One `ORDER BY` key.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    pub expr: Node,
    pub descending: bool,
    /// `Some(true)` for `NULLS FIRST`, `Some(false)` for `NULLS LAST`.
    pub nulls_first: Option<bool>,
}

/// A type as written: its name, numeric arguments and modifiers.
#[derive(Clone, Debug, PartialEq)]
pub struct TypeName {
    /// Uppercase for MySQL; as written for SQLite.
    pub name: String,
    pub numbers: Vec<u32>,
    pub labels: Vec<String>,
    pub unsigned: bool,
    /// The character set and the name of its default collation (MySQL).
    pub charset: Option<(Ident, Ident)>,
    /// The attribute `BINARY`, which selects the `_bin` collation of the character set (MySQL).
    pub has_binary_collation: bool,
    pub at: usize,
}

/// A query.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub with: Vec<Cte>,
    pub recursive: bool,
    pub body: Body,
    pub order: Vec<Order>,
    pub limit: Option<Node>,
    pub offset: Option<Node>,
    pub locks: Vec<LockingClause>,
    /// The targets of `INTO @a, b` (MySQL), or empty. Only set on a top-level query.
    pub into: Vec<IntoTarget>,
    /// Whether `INTO` is anywhere but after the select list of a single query block.
    pub has_late_into: bool,
    /// `SQL_CALC_FOUND_ROWS` (MySQL). Only set on a top-level query.
    pub calc_found_rows: bool,
    pub at: usize,
    /// The byte offset just past its end.
    pub end: usize,
    /// An upper bound of the number of levels in this tree.
    pub(crate) depth: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Select(Box<Select>),
    Values(Vec<Vec<Node>>),
    Set {
        op: SetOp,
        all: bool,
        left: Box<Body>,
        right: Box<Body>,
    },
    /// A parenthesized query with its own `ORDER BY` and `LIMIT`.
    Query(Box<Query>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Cte {
    pub name: Ident,
    pub columns: Vec<Ident>,
    pub query: Query,
}

/// A locking clause, such as `FOR UPDATE OF t SKIP LOCKED`.
#[derive(Clone, Debug, PartialEq)]
pub struct LockingClause {
    pub clause: LockClause,
    pub of: Vec<Ident>,
    pub at: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Select {
    pub distinct: bool,
    /// Modifiers that only affect warnings.
    pub modifiers: Vec<&'static str>,
    pub items: Vec<SelectItem>,
    pub from: Vec<TableRef>,
    pub filter: Option<Node>,
    pub group: Vec<Node>,
    /// `WITH ROLLUP` (MySQL).
    pub rollup: bool,
    pub having: Option<Node>,
    /// `WINDOW name AS (..)`.
    pub windows: Vec<(Ident, Over)>,
    pub at: usize,
}

/// One item of a select list or of `RETURNING`.
#[derive(Clone, Debug, PartialEq)]
pub enum SelectItem {
    /// `*` or `t.*`.
    Star(Option<TableName>, usize),
    /// An expression with its alias.
    Expr(Node, Option<Ident>),
}

/// An item of a `FROM` clause.
#[derive(Clone, Debug, PartialEq)]
pub enum TableRef {
    Table {
        name: TableName,
        alias: Option<Ident>,
        hints: Vec<Hint>,
        /// The byte offset just past the hints, if the syntax allows any.
        end: Option<usize>,
    },
    Derived {
        /// The byte offset just past the alias and its column list.
        end: usize,
        query: Box<Query>,
        alias: Option<Ident>,
        columns: Vec<Ident>,
        lateral: bool,
        at: usize,
    },
    /// A table-valued function, such as SQLite's `json_each(x)`.
    Function {
        name: Ident,
        args: Vec<Node>,
        alias: Option<Ident>,
    },
    Join {
        kind: JoinKind,
        left: Box<TableRef>,
        right: Box<TableRef>,
        on: Option<Node>,
        using: Vec<Ident>,
        /// `NATURAL`: joins on all columns common to both sides.
        natural: bool,
        at: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Straight,
    Left,
    Right,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Hint {
    pub kind: HintKind,
    pub names: Vec<Ident>,
    /// `NOT INDEXED`.
    pub not_indexed: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    pub with: Vec<Cte>,
    pub recursive: bool,
    pub or: Option<ConflictAction>,
    pub table: TableName,
    pub alias: Option<Ident>,
    pub columns: Vec<Ident>,
    pub source: InsertSource,
    /// The row alias, `AS new` (MySQL).
    pub new_alias: Option<(Ident, Vec<Ident>)>,
    pub upserts: Vec<Upsert>,
    pub returning: Option<Vec<SelectItem>>,
    /// True for `REPLACE`, as opposed to `INSERT OR REPLACE`.
    pub is_replace: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum InsertSource {
    Values(Vec<Vec<Node>>),
    Set(Vec<(Ident, Node)>),
    Query(Box<Query>),
    Defaults,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Upsert {
    /// The columns or expressions of `ON CONFLICT (..)`. `None` matches any conflict.
    pub target: Option<Vec<Node>>,
    /// The `WHERE` clause of the conflict target.
    pub target_filter: Option<Node>,
    /// The assignments, or `None` for `DO NOTHING`.
    pub set: Option<Vec<Assignment>>,
    pub filter: Option<Node>,
    pub at: usize,
}

/// `a = x`, `t.a = x`, `(a, b) = (x, y)`.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    pub columns: Vec<Vec<Ident>>,
    pub value: Node,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    pub with: Vec<Cte>,
    pub recursive: bool,
    pub or: Option<ConflictAction>,
    /// The target table. MySQL allows several tables or joins.
    pub tables: Vec<TableRef>,
    pub set: Vec<Assignment>,
    /// The `FROM` clause (SQLite).
    pub from: Vec<TableRef>,
    pub filter: Option<Node>,
    pub order: Vec<Order>,
    pub limit: Option<Node>,
    pub returning: Option<Vec<SelectItem>>,
    pub at: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    pub with: Vec<Cte>,
    pub recursive: bool,
    pub ignore: bool,
    /// `DELETE a, b FROM ..`, `DELETE FROM a, b USING ..`: empty for a single-table delete.
    pub targets: Vec<TableName>,
    pub from: Vec<TableRef>,
    pub filter: Option<Node>,
    pub order: Vec<Order>,
    pub limit: Option<Node>,
    pub returning: Option<Vec<SelectItem>>,
    pub at: usize,
}

/// A column definition in `CREATE TABLE` or `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnDef {
    pub name: Ident,
    pub ty: Option<TypeName>,
    pub options: Vec<ColumnOption>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ColumnOption {
    Null,
    NotNull(ConflictAction),
    PrimaryKey {
        descending: bool,
        on_conflict: ConflictAction,
        autoincrement: bool,
        name: Option<Ident>,
    },
    Unique(ConflictAction, Option<Ident>),
    AutoIncrement,
    Default(Node),
    OnUpdate(Node),
    Collate(Ident),
    Check(Option<Ident>, Node),
    References(Box<ReferencesClause>),
    Comment(Arc<str>),
    Generated {
        expr: Node,
        stored: bool,
    },
    /// `KEY` (MySQL): an index on the column.
    Key,
}

/// `REFERENCES parent (..) ON ..`.
#[derive(Clone, Debug, PartialEq)]
pub struct ReferencesClause {
    pub parent: TableName,
    pub columns: Vec<Ident>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    pub deferred: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Constraint {
    PrimaryKey(IndexDef),
    Unique(IndexDef),
    Key(IndexDef),
    ForeignKey {
        name: Option<Ident>,
        columns: Vec<Ident>,
        references: Box<ReferencesClause>,
    },
    Check(Option<Ident>, Node),
}

#[derive(Clone, Debug, PartialEq)]
pub struct IndexDef {
    pub name: Option<Ident>,
    pub keys: Vec<IndexedColumn>,
    pub on_conflict: ConflictAction,
    pub at: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct IndexedColumn {
    pub expr: Node,
    /// The prefix length, as in MySQL's `column(10)`.
    pub prefix: Option<u32>,
    pub collation: Option<Ident>,
    pub descending: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateTable {
    pub name: TableName,
    pub temporary: bool,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDef>,
    pub constraints: Vec<Constraint>,
    pub without_rowid: bool,
    pub strict: bool,
    pub like: Option<TableName>,
    pub query: Option<Box<Query>>,
    /// `COLLATE` or `CHARSET` of the table (MySQL).
    pub collation: Option<Ident>,
    /// The explicitly specified character set.
    pub charset: Option<Ident>,
    pub auto_increment: Option<u64>,
    pub comment: Option<String>,
    /// `ROW_FORMAT` in uppercase, unless it is omitted or `DEFAULT`.
    pub row_format: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateIndex {
    pub name: Ident,
    pub unique: bool,
    pub if_not_exists: bool,
    pub table: TableName,
    pub keys: Vec<IndexedColumn>,
    pub filter: Option<Node>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AlterAction {
    AddColumn {
        column: ColumnDef,
        /// The position of the column. `Some(None)` means `FIRST`.
        after: Option<Option<Ident>>,
    },
    DropColumn(Ident),
    /// The last field is the position of the column. `Some(None)` means `FIRST`.
    ModifyColumn(Ident, ColumnDef, Option<Option<Ident>>),
    RenameColumn(Ident, Ident),
    SetDefault(Ident, Option<Node>),
    AddConstraint(Constraint),
    DropIndex(Ident),
    RenameIndex(Ident, Ident),
    DropPrimaryKey,
    DropForeignKey(Ident),
    /// `DROP CHECK` (MySQL).
    DropCheck(Ident),
    /// `DROP CONSTRAINT`: a check, a foreign key or a unique index.
    DropConstraint(Ident),
    RenameTo(TableName),
    Option(String, String),
    /// `IF EXISTS` or `IF NOT EXISTS` (MariaDB): raises a note instead of an error.
    Conditional(Box<AlterAction>),
}

/// A statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    Query(Box<Query>),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    CreateTable(Box<CreateTable>),
    CreateIndex(Box<CreateIndex>),
    CreateView {
        name: TableName,
        columns: Vec<Ident>,
        query: Box<Query>,
        if_not_exists: bool,
        or_replace: bool,
        /// `ALTER VIEW`: redefines an existing view.
        replaces: bool,
    },
    DropTable {
        names: Vec<TableName>,
        if_exists: bool,
        temporary: bool,
    },
    DropIndex {
        name: Ident,
        table: Option<TableName>,
        if_exists: bool,
    },
    DropView {
        name: TableName,
        if_exists: bool,
    },
    AlterTable {
        name: TableName,
        actions: Vec<AlterAction>,
    },
    /// `CREATE TRIGGER` (SQLite).
    CreateTrigger {
        trigger: Arc<Trigger>,
        if_not_exists: bool,
        /// The trigger's table, with its source position.
        table: Ident,
    },
    DropTrigger {
        name: TableName,
        if_exists: bool,
    },
    Truncate(TableName),
    Rename(Vec<(TableName, TableName)>),
    CreateProgram {
        code: Arc<Code>,
        if_not_exists: bool,
    },
    DropProgram {
        kind: ProgramKind,
        name: TableName,
        if_exists: bool,
    },
    Control(Control),
}

impl Statement {
    /// Returns whether the statement ends a transaction, either its own or the preceding one (MySQL
    /// manual, "Statements That Cause an Implicit Commit").
    pub fn ends_transaction(&self) -> bool {
        match self {
            Statement::Query(_)
            | Statement::Insert(_)
            | Statement::Update(_)
            | Statement::Delete(_) => false,
            Statement::CreateTable(create) => !create.temporary,
            Statement::DropTable { temporary, .. } => !temporary,
            Statement::Control(control) => matches!(
                control,
                Control::Begin(_)
                    | Control::StartTransaction { .. }
                    | Control::Commit { .. }
                    | Control::Rollback { .. }
                    | Control::LockTables(_)
                    | Control::Analyze(_)
                    | Control::CreateDatabase { .. }
                    | Control::AlterDatabase { .. }
                    | Control::DropDatabase { .. }
                    | Control::Flush(..)
            ),
            _ => true,
        }
    }
}

/// A `SHOW` statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Show {
    Variables {
        global: bool,
        like: Option<String>,
    },
    Warnings {
        errors_only: bool,
        /// `SHOW COUNT(*) WARNINGS`.
        count: bool,
    },
    CreateTable(TableName),
    /// `SHOW INDEX FROM t`.
    Index {
        name: TableName,
        filter: Option<ShowFilter>,
    },
    /// `SHOW COLUMNS FROM t`, `DESCRIBE t`.
    Columns {
        name: TableName,
        full: bool,
        filter: Option<ShowFilter>,
    },
    Processlist,
    /// `SHOW STATUS LIKE 'Uptime'`. No other status variable is modeled.
    Uptime,
    Tables {
        schema: Option<Ident>,
        full: bool,
        filter: Option<ShowFilter>,
    },
    /// `SHOW TABLE STATUS`.
    TableStatus {
        schema: Option<Ident>,
        filter: Option<ShowFilter>,
    },
    Databases(Option<ShowFilter>),
    CreateDatabase(Ident),
}

/// The options of `CREATE DATABASE` and `ALTER DATABASE`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabaseOptions {
    /// The default collation of new tables.
    pub collation: Option<crate::types::Collation>,
    /// The warnings about deprecated names.
    pub warnings: Vec<(u16, String)>,
}

/// The row filter of a `SHOW` statement.
#[derive(Clone, Debug, PartialEq)]
pub enum ShowFilter {
    /// `LIKE 'pattern'`, on the first column.
    Like(String),
    /// `WHERE column = 'text'`.
    Equals(Ident, String),
}

/// The mode of a SQLite `BEGIN`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum BeginKind {
    #[default]
    Deferred,
    Immediate,
    Exclusive,
}

/// A session or transaction control statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Control {
    /// `BEGIN`; the kind is always deferred on MySQL.
    Begin(BeginKind),
    /// `START TRANSACTION` (MySQL).
    StartTransaction {
        snapshot: bool,
        read_only: Option<bool>,
    },
    /// `COMMIT`. An option is `None` if unspecified; MySQL's `completion_type` then decides.
    Commit {
        chain: Option<bool>,
        release: Option<bool>,
    },
    Rollback {
        chain: Option<bool>,
        release: Option<bool>,
    },
    Savepoint(Ident),
    RollbackTo(Ident),
    Release(Ident),
    /// `SET [SESSION | GLOBAL] TRANSACTION ..`.
    SetTransaction {
        scope: Scope,
        isolation: Option<rowlock_model::Isolation>,
        read_only: Option<bool>,
    },
    /// `SET a = 1, @b = 2`.
    Set(Vec<SetItem>),
    LockTables(Vec<TableLock>),
    UnlockTables,
    Pragma {
        schema: Option<Ident>,
        name: Ident,
        /// The value as written: a keyword, number or string.
        value: Option<String>,
    },
    Vacuum,
    Kill {
        query_only: bool,
        id: Node,
    },
    Use(Ident),
    CreateDatabase {
        name: Ident,
        if_not_exists: bool,
        options: DatabaseOptions,
    },
    /// `ALTER DATABASE`, by default of the session's database.
    AlterDatabase {
        name: Option<Ident>,
        options: DatabaseOptions,
    },
    DropDatabase {
        name: Ident,
        if_exists: bool,
    },
    /// `SHOW ..`, `DESCRIBE t`.
    Show(Show),
    Do(Vec<Node>),
    /// `CALL p(..)`.
    Call {
        name: TableName,
        args: Vec<Node>,
    },
    Signal(Box<Signal>),
    GetDiagnostics {
        /// The condition number, or `None` for statement information.
        condition: Option<Node>,
        items: Vec<DiagnosticsItem>,
    },
    /// `PREPARE name FROM text`.
    Prepare {
        name: Ident,
        from: Node,
    },
    /// `EXECUTE name USING ..`.
    Execute {
        name: Ident,
        using: Vec<Node>,
    },
    /// `EXECUTE IMMEDIATE text USING ..` (MariaDB).
    ExecuteImmediate {
        from: Node,
        using: Vec<Node>,
    },
    /// `DEALLOCATE PREPARE name`.
    Deallocate(Ident),
    Explain(Box<Statement>),
    Analyze(Vec<TableName>),
    /// `FLUSH ..`, with its keywords in uppercase.
    Flush(Vec<String>, usize),
}

/// The scope of a `SET` statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the next transaction (`SET TRANSACTION`).
    Next,
    Session,
    Global,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SetItem {
    System {
        scope: Scope,
        name: Ident,
        value: Node,
    },
    User {
        name: String,
        value: Node,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct TableLock {
    pub name: TableName,
    pub alias: Option<Ident>,
    pub write: bool,
}
