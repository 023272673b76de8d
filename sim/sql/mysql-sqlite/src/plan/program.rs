//! Stored programs of MySQL and MariaDB: procedures, functions and triggers.
//!
//! The parser turns a body into flat code (`Instruction`), so that a program in flight is a position in
//! it and the values of its variables; it can stop anywhere and go on. Handlers are a table beside the
//! code: each covers a range of it, and the innermost one that takes a condition gets it.
//!
//! Names of variables are resolved where a statement is planned: a variable is a parameter of the
//! statements that see it (`Scope`). In a trigger the old and the new row follow the variables.

use std::ops::Range;
use std::sync::Arc;

use crate::catalog::{Column, Table};
use crate::parse::Parsed;
use crate::parse::ast::{ColumnDef, Ident, Node, TableName};

/// What kind of program it is.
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
    /// As statements spell it.
    pub fn name(self) -> &'static str {
        match self {
            ProgramKind::Procedure => "PROCEDURE",
            ProgramKind::Function => "FUNCTION",
            ProgramKind::Trigger => "TRIGGER",
        }
    }
}

/// What a parameter of a procedure is for.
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
    /// Whether the caller gets its value back.
    pub fn is_output(self) -> bool {
        self != ParameterMode::In
    }
}

/// Which change of a row fires a trigger.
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
    /// As statements spell it.
    pub fn name(self) -> &'static str {
        match self {
            Event::Insert => "INSERT",
            Event::Update => "UPDATE",
            Event::Delete => "DELETE",
        }
    }
}

/// When a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TriggerTiming {
    /// Before the row is written.
    pub before: bool,
    /// On which change.
    pub event: Event,
}

/// Which row of a trigger is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TriggerRow {
    /// `OLD`.
    Old,
    /// `NEW`.
    New,
}

/// The table of a trigger, and its place among others.
#[derive(Clone, Debug, PartialEq)]
pub struct TriggerClause {
    /// Of which table.
    pub table: TableName,
    /// Before or after which change.
    pub timing: TriggerTiming,
    /// `FOLLOWS` is true; the name of the other trigger.
    pub order: Option<(bool, Ident)>,
    /// The columns of `OLD` and `NEW` that it mentions.
    pub columns: Vec<(TriggerRow, Ident)>,
}

/// The variables that can be seen from a place in a program, inner ones last.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scope {
    /// With the number of the parameter that each is; the innermost scope comes last.
    pub names: Vec<(Arc<str>, usize)>,
}

impl Scope {
    /// The number of the variable called so.
    pub fn find(&self, name: &str) -> Option<usize> {
        let mut names = self.names.iter().rev();
        let found = names.find(|(own, _)| own.eq_ignore_ascii_case(name));
        found.map(|(_, variable)| *variable)
    }
}

/// A program as it was written.
#[derive(Clone, Debug, PartialEq)]
pub struct Code {
    /// Procedure, function or trigger.
    pub kind: ProgramKind,
    /// As it was declared.
    pub name: TableName,
    /// Of each parameter; parameters are the first variables.
    pub parameters: Vec<ParameterMode>,
    /// Parameters first.
    pub variables: Vec<ColumnDef>,
    /// The type of a function's value, as a column called like the function.
    pub returns: Option<ColumnDef>,
    /// Whether it was declared `DETERMINISTIC`.
    pub deterministic: bool,
    /// Of a trigger: when it fires.
    pub trigger: Option<TriggerClause>,
    /// Its body.
    pub instructions: Vec<Instruction>,
    /// Innermost first.
    pub handlers: Vec<Handler>,
    /// How many it declares.
    pub cursor_count: usize,
    /// Where each instruction stands in the text of the statement that created the program.
    pub offsets: Vec<usize>,
    /// Where the body begins there.
    pub body_offset: usize,
    /// How many lines the server keeps in front of the body.
    pub header_lines: usize,
    /// The text of the body.
    pub body: Arc<str>,
}

impl Code {
    /// The line of an instruction as the server counts them.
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

/// A step of a program. Places are positions in [`Code::instructions`].
#[derive(Clone, Debug, PartialEq)]
pub enum Instruction {
    /// Runs a statement.
    Statement(Box<Parsed>),
    /// `SET x = value`, `DECLARE x .. DEFAULT value`.
    Set(usize, Box<Parsed>),
    /// `SET NEW.c = value`.
    SetNew(Ident, Box<Parsed>),
    /// Goes to `to` unless the condition is true. If it fails and a handler lets the program continue,
    /// that is at `end`, behind the whole statement.
    JumpUnless {
        /// What is asked.
        condition: Box<Parsed>,
        /// Where it goes on if that is not true.
        to: usize,
        /// Behind the whole statement.
        end: usize,
    },
    /// Goes on elsewhere.
    Jump(usize),
    /// `DECLARE c CURSOR FOR query`: it is closed now.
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
    /// A statement that is not modelled.
    Unsupported(Box<rowlock_model::DbError>),
}

/// Where a value goes.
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
    /// The instructions whose conditions it takes.
    pub covers: Range<usize>,
    /// Any of these.
    pub conditions: Vec<Condition>,
    /// Where its body begins.
    pub body: usize,
    /// `EXIT`: the program goes on behind the block; otherwise behind what failed.
    pub exits: bool,
}

/// What a handler is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// An error number.
    Number(u16),
    /// `SQLSTATE '..'`.
    State(Arc<str>),
    /// `SQLWARNING`: states that begin with 01.
    Warning,
    /// `NOT FOUND`: states that begin with 02.
    NotFound,
    /// `SQLEXCEPTION`: all other states.
    Exception,
}

impl Condition {
    /// How exactly it names an error with this number and state; `None` if it is for others. The most
    /// exact one of a block gets the error.
    pub fn matches(&self, number: u16, state: &str) -> Option<u8> {
        let class = state.get(..2).unwrap_or_default();
        let (fits, rank) = match self {
            Condition::Number(own) => (*own == number, 2),
            Condition::State(own) => (**own == *state, 1),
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
    /// `RESIGNAL`: what is not said is that of the condition being handled.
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
    /// Where it goes.
    pub target: IntoTarget,
    /// In capitals.
    pub item: String,
}

/// A stored program.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// Its name as created.
    pub name: Arc<str>,
    /// The types of its variables.
    pub variables: Vec<Column>,
    /// The type of a function's value.
    pub returns: Option<Column>,
    /// The table of a trigger.
    pub table: Option<Arc<str>>,
    /// Its code.
    pub code: Arc<Code>,
}

impl Program {
    /// What kind of program it is.
    pub fn kind(&self) -> ProgramKind {
        self.code.kind
    }

    /// When a trigger fires.
    pub fn timing(&self) -> Option<TriggerTiming> {
        Some(self.code.trigger.as_ref()?.timing)
    }

    /// Whether a function was declared `DETERMINISTIC`.
    pub fn is_deterministic(&self) -> bool {
        self.code.deterministic
    }

    /// How many parameters it has.
    pub fn parameter_count(&self) -> usize {
        self.code.parameters.len()
    }
}

/// What statements of a program see besides tables.
#[derive(Clone, Debug, PartialEq)]
pub struct Locals {
    /// The program.
    pub program: Arc<Program>,
    /// The table of a trigger as it is now: its columns are those of `OLD` and `NEW`.
    pub table: Option<Arc<Table>>,
}

impl Locals {
    /// The number of the parameter that a column of a trigger's row is.
    pub fn column(&self, row: TriggerRow, column: usize) -> usize {
        let width = self.table.as_ref().map_or(0, |table| table.columns.len());
        let old = self.program.variables.len();
        match row {
            TriggerRow::Old => old + column,
            TriggerRow::New => old + width + column,
        }
    }
}
