//! Stored programs of MySQL and MariaDB: procedures, functions and triggers.
//!
//! The parser compiles a body to a flat list of `Instruction`s. The state of a running program is
//! therefore only an instruction pointer and its variable values, and it can be suspended and
//! resumed at any point. Handlers are kept in a separate table: each covers a range of
//! instructions, and the innermost matching handler receives a condition.
//!
//! Variable names are resolved when a statement is planned: each variable becomes a parameter of
//! the statements in its `Scope`. In a trigger, the columns of the old and new rows follow the
//! variables.

use std::ops::Range;
use std::sync::Arc;

use crate::catalog::{Column, Table};
use crate::parse::Parsed;
use crate::parse::ast::{ColumnDef, Ident, Node, TableName};

/// The kind of a stored program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProgramKind {
    /// `CREATE PROCEDURE`.
    Procedure,
    /// `CREATE FUNCTION`.
    Function,
    /// `CREATE TRIGGER`.
    Trigger,
}

impl ProgramKind {
    /// Returns the SQL keyword.
    pub fn name(self) -> &'static str {
        match self {
            ProgramKind::Procedure => "PROCEDURE",
            ProgramKind::Function => "FUNCTION",
            ProgramKind::Trigger => "TRIGGER",
        }
    }
}

/// The mode of a procedure parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ParameterMode {
    /// `IN`.
    In,
    /// `OUT`.
    Out,
    /// `INOUT`.
    InOut,
}

impl ParameterMode {
    /// Returns whether the parameter's value is returned to the caller.
    pub fn is_output(self) -> bool {
        self != ParameterMode::In
    }
}

/// The row change that fires a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Event {
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
}

impl Event {
    /// Returns the SQL keyword.
    pub fn name(self) -> &'static str {
        match self {
            Event::Insert => "INSERT",
            Event::Update => "UPDATE",
            Event::Delete => "DELETE",
        }
    }
}

/// The timing and event of a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TriggerTiming {
    /// Whether it fires before the row is written.
    pub before: bool,
    /// The triggering event.
    pub event: Event,
}

/// The old or new row of a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TriggerRow {
    /// `OLD`.
    Old,
    /// `NEW`.
    New,
}

/// The table of a trigger, its timing, and its order relative to other triggers.
#[derive(Clone, Debug, PartialEq)]
pub struct TriggerClause {
    /// The table.
    pub table: TableName,
    /// The timing and event.
    pub timing: TriggerTiming,
    /// `FOLLOWS` (true) or `PRECEDES` (false), and the name of the other trigger.
    pub order: Option<(bool, Ident)>,
    /// The columns of `OLD` and `NEW` that the trigger references.
    pub columns: Vec<(TriggerRow, Ident)>,
}

/// The variables in scope at a point in a program.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scope {
    /// Each variable's name and parameter number, innermost scope last.
    pub names: Vec<(Arc<str>, usize)>,
}

impl Scope {
    /// Returns the number of the named variable.
    pub fn find(&self, name: &str) -> Option<usize> {
        let mut names = self.names.iter().rev();
        let found = names.find(|(declared, _)| declared.eq_ignore_ascii_case(name));
        found.map(|(_, variable)| *variable)
    }
}

/// A parsed stored program whose types are not yet resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Code {
    /// Procedure, function or trigger.
    pub kind: ProgramKind,
    /// The declared name.
    pub name: TableName,
    /// The mode of each parameter. The parameters are the first variables.
    pub parameters: Vec<ParameterMode>,
    /// The variables, parameters first.
    pub variables: Vec<ColumnDef>,
    /// A function's return type, as a column named after the function.
    pub returns: Option<ColumnDef>,
    /// Whether it was declared `DETERMINISTIC`.
    pub deterministic: bool,
    /// The table and timing, for a trigger.
    pub trigger: Option<TriggerClause>,
    /// The compiled body.
    pub instructions: Vec<Instruction>,
    /// The handlers, innermost first.
    pub handlers: Vec<Handler>,
    /// The number of declared cursors.
    pub cursor_count: usize,
    /// The byte offset of each instruction in the `CREATE` statement's text.
    pub offsets: Vec<usize>,
    /// The byte offset of the body in that text.
    pub body_offset: usize,
    /// The number of lines that the server stores before the body.
    pub header_lines: usize,
    /// The text of the body.
    pub body: Arc<str>,
}

impl Code {
    /// Returns the line number that the server reports for an instruction.
    pub fn line(&self, instruction: usize) -> usize {
        let offset = self
            .offsets
            .get(instruction)
            .copied()
            .unwrap_or(self.body_offset);
        let before = &self.body[..offset.saturating_sub(self.body_offset).min(self.body.len())];
        self.header_lines + 1 + before.matches('\n').count()
    }
}

/// One instruction of a stored program. Jump targets are indexes into [`Code::instructions`].
#[derive(Clone, Debug, PartialEq)]
pub enum Instruction {
    /// Runs a statement.
    Statement(Box<Parsed>),
    /// `SET x = value`, `DECLARE x .. DEFAULT value`.
    Set(usize, Box<Parsed>),
    /// `SET NEW.c = value`.
    SetNew(Ident, Box<Parsed>),
    /// Jumps to `to` unless the condition is true. If evaluating it raises an error and a handler
    /// continues the program, execution resumes at `end`, after the whole statement.
    JumpUnless {
        /// The condition.
        condition: Box<Parsed>,
        /// The jump target if the condition is not true.
        to: usize,
        /// The instruction after the whole statement.
        end: usize,
    },
    /// An unconditional jump.
    Jump(usize),
    /// `DECLARE c CURSOR FOR query`: resets the cursor to closed.
    DeclareCursor(usize),
    /// `OPEN`, with its query.
    Open(usize, Box<Parsed>),
    /// `FETCH .. INTO`.
    Fetch(usize, Vec<IntoTarget>),
    /// `CLOSE`.
    Close(usize),
    /// The end of a handler's body.
    HandlerReturn,
    /// `RETURN`.
    Return(Box<Parsed>),
    /// No branch of `CASE` was taken.
    CaseNotFound,
    /// An unsupported statement. Executing it raises this error.
    Unsupported(Box<rowlock_model::DbError>),
}

/// The target variable of `INTO` or `GET DIAGNOSTICS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntoTarget {
    /// `@name`.
    User(String),
    /// A variable of the program.
    Variable(usize),
}

/// `DECLARE .. HANDLER`.
#[derive(Clone, Debug, PartialEq)]
pub struct Handler {
    /// The range of instructions whose conditions it handles.
    pub covers: Range<usize>,
    /// The conditions that it handles.
    pub conditions: Vec<Condition>,
    /// The first instruction of its body.
    pub body: usize,
    /// True for `EXIT`, which resumes after the block. A `CONTINUE` handler resumes after the
    /// failed statement.
    pub exits: bool,
}

/// A condition value in a handler declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// An error number.
    Number(u16),
    /// `SQLSTATE '..'`.
    State(Arc<str>),
    /// `SQLWARNING`: SQLSTATE class 01.
    Warning,
    /// `NOT FOUND`: SQLSTATE class 02.
    NotFound,
    /// `SQLEXCEPTION`: all other error classes.
    Exception,
}

impl Condition {
    /// Returns how specifically this condition matches an error, or `None` if it does not match.
    /// Within a block, the most specific handler receives the error.
    pub fn matches(&self, number: u16, state: &str) -> Option<u8> {
        let class = state.get(..2).unwrap_or_default();
        let (fits, rank) = match self {
            Condition::Number(handled) => (*handled == number, 2),
            Condition::State(handled) => (**handled == *state, 1),
            Condition::Warning => (class == "01", 0),
            Condition::NotFound => (class == "02", 0),
            Condition::Exception => (!matches!(class, "00" | "01" | "02"), 0),
        };
        fits.then_some(rank)
    }
}

/// `SIGNAL` and `RESIGNAL`.
#[derive(Clone, Debug, PartialEq)]
pub struct Signal {
    /// `RESIGNAL`: unspecified items are taken from the condition being handled.
    pub is_resignal: bool,
    /// `SQLSTATE`.
    pub state: Option<Arc<str>>,
    /// `MESSAGE_TEXT`.
    pub message: Option<Node>,
    /// `MYSQL_ERRNO`.
    pub number: Option<Node>,
}

/// One assignment of `GET DIAGNOSTICS`.
#[derive(Clone, Debug, PartialEq)]
pub struct DiagnosticsItem {
    /// The target variable.
    pub target: IntoTarget,
    /// The item name, in uppercase.
    pub item: String,
}

/// A stored program.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// The name as given at creation.
    pub name: Arc<str>,
    /// The types of its variables.
    pub variables: Vec<Column>,
    /// A function's return type.
    pub returns: Option<Column>,
    /// The table of a trigger.
    pub table: Option<Arc<str>>,
    /// The parsed program.
    pub code: Arc<Code>,
}

impl Program {
    /// Returns the kind of program.
    pub fn kind(&self) -> ProgramKind {
        self.code.kind
    }

    /// Returns the timing and event, for a trigger.
    pub fn timing(&self) -> Option<TriggerTiming> {
        Some(self.code.trigger.as_ref()?.timing)
    }

    /// Returns whether a function was declared `DETERMINISTIC`.
    pub fn is_deterministic(&self) -> bool {
        self.code.deterministic
    }

    /// Returns the number of parameters.
    pub fn parameter_count(&self) -> usize {
        self.code.parameters.len()
    }
}

/// The variables and trigger rows that are visible to the statements of a stored program.
#[derive(Clone, Debug, PartialEq)]
pub struct Locals {
    /// The program.
    pub program: Arc<Program>,
    /// The current definition of a trigger's table, which gives the columns of `OLD` and `NEW`.
    pub table: Option<Arc<Table>>,
}

impl Locals {
    /// Returns the parameter number for a column of a trigger's row.
    pub fn column(&self, row: TriggerRow, column: usize) -> usize {
        let width = self.table.as_ref().map_or(0, |table| table.columns.len());
        let old = self.program.variables.len();
        match row {
            TriggerRow::Old => old + column,
            TriggerRow::New => old + width + column,
        }
    }
}
