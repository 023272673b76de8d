//! The syntax tree of PL/pgSQL function and `DO` bodies (manual, "PL/pgSQL").
//!
//! Embedded expressions and SQL statements are kept as text. They are analyzed when they first run,
//! with the variables that are in scope then.

use std::ops::{Deref, Range};
use std::sync::Arc;

use sqlparser::ast::DataType;

mod check;
mod cursor;
mod parse;

pub use check::ResultKind;
pub use parse::parse;

/// An embedded SQL statement. An expression is stored as `SELECT expression`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fragment {
    /// The text of the statement.
    pub sql: Arc<str>,
    /// The bytes of the body from which the text was taken.
    pub span: Range<usize>,
    /// If the text is only the name of a variable or a cursor, the bytes of the body that hold the
    /// nearest earlier assignment to that variable, or the query of that cursor. It is `None` if
    /// that assignment is in a branch, a loop or a block that has ended.
    pub definition: Option<Range<usize>>,
}

impl Deref for Fragment {
    type Target = str;

    fn deref(&self) -> &str {
        &self.sql
    }
}

/// `[<<label>>] [DECLARE ..] BEGIN .. [EXCEPTION ..] END`.
#[derive(Clone, Debug, PartialEq)]
pub struct Block {
    /// The label.
    pub label: Option<Arc<str>>,
    /// `DECLARE`.
    pub declarations: Vec<Declaration>,
    /// The statements.
    pub body: Vec<Stmt>,
    /// The `EXCEPTION WHEN` handlers, if any.
    pub handlers: Vec<Handler>,
}

/// A variable declaration.
#[derive(Clone, Debug, PartialEq)]
pub struct Declaration {
    /// The variable name.
    pub name: Arc<str>,
    /// `CONSTANT`.
    pub constant: bool,
    /// `NOT NULL`.
    pub not_null: bool,
    /// The declared type.
    pub ty: DeclaredAs,
    /// The initial value.
    pub default: Option<Fragment>,
}

/// The way in which a variable's type is specified.
#[derive(Clone, Debug, PartialEq)]
pub enum DeclaredAs {
    /// A type name. It may resolve to a table, meaning that table's row type.
    Type(Box<DataType>),
    /// `record`.
    Record,
    /// `table%ROWTYPE`.
    RowOf(Arc<str>),
    /// `table.column%TYPE`.
    ColumnOf(Arc<str>, Arc<str>),
    /// `variable%TYPE`.
    SameAs(Arc<str>),
    /// `ALIAS FOR`.
    Alias(Arc<str>),
}

/// `WHEN condition [OR ..] THEN ..`.
#[derive(Clone, Debug, PartialEq)]
pub struct Handler {
    /// The conditions that the handler catches.
    pub conditions: Vec<Condition>,
    /// The statements of the handler.
    pub body: Vec<Stmt>,
}

/// A condition that a handler catches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `OTHERS`: every error except a canceled query and a failed assertion.
    Others,
    /// A SQLSTATE. One that ends in `000` matches its whole class.
    State(Arc<str>),
}

/// The target of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A variable: its name, or `$1`.
    Variable(Arc<str>),
    /// `record.field`, or `label.variable`.
    Field(Arc<str>, Arc<str>),
}

/// `INTO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Into {
    /// `STRICT`.
    pub strict: bool,
    /// The assignment targets.
    pub targets: Vec<Target>,
}

/// The source of the rows for a loop or `RETURN QUERY`.
#[derive(Clone, Debug, PartialEq)]
pub enum RowSource {
    /// A query.
    Query(Fragment),
    /// `EXECUTE .. USING`.
    Execute(Fragment, Vec<Fragment>),
}

impl RowSource {
    /// Returns the query, or the expression that yields its text.
    pub fn fragment(&self) -> &Fragment {
        let (RowSource::Query(fragment) | RowSource::Execute(fragment, _)) = self;
        fragment
    }
}

/// `RAISE`.
#[derive(Clone, Debug, PartialEq)]
pub struct Raise {
    /// `DEBUG`, `LOG`, `INFO`, `NOTICE`, `WARNING` or `EXCEPTION`.
    pub level: &'static str,
    /// The message format or the named condition.
    pub kind: RaiseKind,
    /// The values for the `%` placeholders in the format.
    pub values: Vec<Fragment>,
    /// `USING`.
    pub options: Vec<(RaiseOption, Fragment)>,
}

/// The subject of a `RAISE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaiseKind {
    /// Re-raises the error that the enclosing handler caught.
    Reraise,
    /// A message format.
    Message(Arc<str>),
    /// A condition, with its SQLSTATE and its name as written.
    Condition(Arc<str>, Arc<str>),
    /// Only `USING` options.
    Options,
}

/// An option of `RAISE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaiseOption {
    /// `MESSAGE`.
    Message,
    /// `DETAIL`.
    Detail,
    /// `HINT`.
    Hint,
    /// `ERRCODE`.
    Code,
    /// `CONSTRAINT`.
    Constraint,
    /// `COLUMN`, `TABLE`, `DATATYPE` or `SCHEMA`, which the simulator does not report.
    Object,
}

/// An item that `GET DIAGNOSTICS` reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnostic {
    /// `ROW_COUNT`.
    RowCount,
    /// `RETURNED_SQLSTATE`.
    State,
    /// `MESSAGE_TEXT`.
    Message,
    /// `PG_EXCEPTION_DETAIL`.
    Detail,
    /// `CONSTRAINT_NAME`.
    Constraint,
}

/// A PL/pgSQL statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Stmt {
    /// `target := expression`.
    Assign(Target, Fragment),
    /// `PERFORM`.
    Perform(Fragment),
    /// An SQL statement.
    Sql(Fragment, Option<Into>),
    /// `EXECUTE`.
    Execute {
        /// The text of the command.
        command: Fragment,
        /// `INTO`.
        into: Option<Into>,
        /// `USING`.
        using: Vec<Fragment>,
    },
    /// `IF` or `CASE`. A simple `CASE` repeats its operand in every condition.
    If {
        /// Each condition with its statements.
        branches: Vec<(Fragment, Vec<Stmt>)>,
        /// The `ELSE` branch. A `CASE` without one raises error 20000 if no branch matches.
        otherwise: Option<Vec<Stmt>>,
        /// Whether it was written as `CASE`.
        case: bool,
    },
    /// `LOOP`, `WHILE`.
    Loop {
        /// The label.
        label: Option<Arc<str>>,
        /// `WHILE`.
        condition: Option<Fragment>,
        /// The statements.
        body: Vec<Stmt>,
    },
    /// `FOR i IN [REVERSE] a..b [BY c]`.
    ForRange {
        /// The label.
        label: Option<Arc<str>>,
        /// The loop variable, which the loop declares.
        variable: Arc<str>,
        /// `REVERSE`.
        reverse: bool,
        /// The first value.
        from: Fragment,
        /// The last value.
        to: Fragment,
        /// The increment.
        by: Option<Fragment>,
        /// The statements.
        body: Vec<Stmt>,
    },
    /// `FOR target IN query`.
    ForRows {
        /// The label.
        label: Option<Arc<str>>,
        /// The targets that receive each row.
        targets: Vec<Target>,
        /// The rows.
        rows: RowSource,
        /// The statements.
        body: Vec<Stmt>,
    },
    /// `FOREACH target IN ARRAY expression`.
    ForEach {
        /// The label.
        label: Option<Arc<str>>,
        /// The target that receives each element.
        target: Target,
        /// The array.
        array: Fragment,
        /// The statements.
        body: Vec<Stmt>,
    },
    /// `EXIT` (or `CONTINUE`) `[label] [WHEN ..]`.
    Exit {
        /// Whether this is `CONTINUE`.
        is_continue: bool,
        /// The label of the target loop or block.
        label: Option<Arc<str>>,
        /// `WHEN`.
        when: Option<Fragment>,
    },
    /// `RETURN [expression]`.
    Return(Option<Fragment>),
    /// `RETURN NEXT [expression]`.
    ReturnNext(Option<Fragment>),
    /// `RETURN QUERY`.
    ReturnQuery(RowSource),
    /// `RAISE`.
    Raise(Box<Raise>),
    /// `ASSERT condition [, message]`.
    Assert(Fragment, Option<Fragment>),
    /// `GET [STACKED] DIAGNOSTICS`.
    GetDiagnostics(Vec<(Target, Diagnostic)>),
    /// A block.
    Block(Box<Block>),
    /// `NULL`.
    Null,
}

/// Returns the SQLSTATE for a condition name (manual, appendix A). Only commonly caught or raised
/// conditions are listed.
pub fn condition_sqlstate(name: &str) -> Option<&'static str> {
    CONDITIONS
        .iter()
        .find(|(candidate, _)| *candidate == name)
        .map(|(_, state)| *state)
}

const CONDITIONS: &[(&str, &str)] = &[
    ("successful_completion", "00000"),
    ("warning", "01000"),
    ("no_data", "02000"),
    ("connection_exception", "08000"),
    ("triggered_action_exception", "09000"),
    ("feature_not_supported", "0A000"),
    ("case_not_found", "20000"),
    ("cardinality_violation", "21000"),
    ("data_exception", "22000"),
    ("array_subscript_error", "2202E"),
    ("datetime_field_overflow", "22008"),
    ("division_by_zero", "22012"),
    ("invalid_datetime_format", "22007"),
    ("invalid_escape_sequence", "22025"),
    ("invalid_parameter_value", "22023"),
    ("invalid_regular_expression", "2201B"),
    ("null_value_not_allowed", "22004"),
    ("numeric_value_out_of_range", "22003"),
    ("string_data_right_truncation", "22001"),
    ("substring_error", "22011"),
    ("invalid_text_representation", "22P02"),
    ("integrity_constraint_violation", "23000"),
    ("restrict_violation", "23001"),
    ("not_null_violation", "23502"),
    ("foreign_key_violation", "23503"),
    ("unique_violation", "23505"),
    ("check_violation", "23514"),
    ("exclusion_violation", "23P01"),
    ("invalid_cursor_state", "24000"),
    ("invalid_transaction_state", "25000"),
    ("active_sql_transaction", "25001"),
    ("read_only_sql_transaction", "25006"),
    ("no_active_sql_transaction", "25P01"),
    ("in_failed_sql_transaction", "25P02"),
    ("triggered_data_change_violation", "27000"),
    ("invalid_authorization_specification", "28000"),
    ("dependent_objects_still_exist", "2BP01"),
    ("invalid_transaction_termination", "2D000"),
    ("sql_routine_exception", "2F000"),
    ("function_executed_no_return_statement", "2F005"),
    ("modifying_sql_data_not_permitted", "2F002"),
    ("external_routine_exception", "38000"),
    ("savepoint_exception", "3B000"),
    ("transaction_rollback", "40000"),
    ("serialization_failure", "40001"),
    ("transaction_integrity_constraint_violation", "40002"),
    ("statement_completion_unknown", "40003"),
    ("deadlock_detected", "40P01"),
    ("syntax_error_or_access_rule_violation", "42000"),
    ("syntax_error", "42601"),
    ("insufficient_privilege", "42501"),
    ("cannot_coerce", "42846"),
    ("grouping_error", "42803"),
    ("datatype_mismatch", "42804"),
    ("wrong_object_type", "42809"),
    ("undefined_column", "42703"),
    ("undefined_function", "42883"),
    ("undefined_table", "42P01"),
    ("undefined_parameter", "42P02"),
    ("undefined_object", "42704"),
    ("duplicate_column", "42701"),
    ("duplicate_function", "42723"),
    ("duplicate_table", "42P07"),
    ("duplicate_object", "42710"),
    ("ambiguous_column", "42702"),
    ("ambiguous_function", "42725"),
    ("invalid_column_reference", "42P10"),
    ("with_check_option_violation", "44000"),
    ("insufficient_resources", "53000"),
    ("too_many_connections", "53300"),
    ("program_limit_exceeded", "54000"),
    ("statement_too_complex", "54001"),
    ("object_not_in_prerequisite_state", "55000"),
    ("object_in_use", "55006"),
    ("lock_not_available", "55P03"),
    ("operator_intervention", "57000"),
    ("query_canceled", "57014"),
    ("admin_shutdown", "57P01"),
    ("system_error", "58000"),
    ("plpgsql_error", "P0000"),
    ("raise_exception", "P0001"),
    ("no_data_found", "P0002"),
    ("too_many_rows", "P0003"),
    ("assert_failure", "P0004"),
    ("internal_error", "XX000"),
];
