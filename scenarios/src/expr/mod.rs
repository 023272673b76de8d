//! The expression language for conditions, variables and events, described in
//! `docs/reference/scenario.md`.
//!
//! An [`Expr`] is fully resolved: each name in it is a [`Name`] that an [`Environment`] can look
//! up, and its types have been checked as far as is possible at parse time.

mod eval;
mod parse;

use std::ops::Range;
use std::sync::Arc;

use rowlock_model::Value;

pub use eval::{Environment, EvalError};
pub(crate) use parse::{Path, is_word, is_word_start, parse};

/// The advice for an expression that calculates with anything but integers, such as money.
const COMPUTE_IN_SQL: &str =
    "calculate with other types in a query, as in `SELECT total + 0.5 <= 9 AS fits`";

/// A resolved expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expr {
    /// The operation or value.
    pub node: Node,
    /// The byte range in the file.
    pub span: Range<usize>,
}

/// A node of the expression tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node {
    /// A constant.
    Literal(Value),
    /// A reference to a variable, step result or built-in value.
    Name(Name),
    /// `not x`.
    Not(Box<Expr>),
    /// `-x`.
    Negate(Box<Expr>),
    /// `x is null`, or `x is not null` if the flag is set.
    IsNull(Box<Expr>, bool),
    /// A binary operation.
    Binary(Operator, Box<Expr>, Box<Expr>),
}

/// A binary operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// `or`
    Or,
    /// `and`
    And,
    /// `==`, `=`
    Equal,
    /// `!=`, `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
    /// `+`
    Add,
    /// `-`
    Subtract,
    /// `*`
    Multiply,
}

/// The target of a resolved name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Name {
    /// The label of the process.
    Process,
    /// The number of the process among the identical ones, starting at 1.
    Index,
    /// The current iteration, starting at 1.
    Round,
    /// The current time on the host's clock.
    Now,
    /// A variable of the process, by slot index.
    Var(usize),
    /// A step result of the process, by slot index in its [`Layout`].
    Result(usize),
    /// An attribute of the step that just completed. Valid only in events.
    CurrentStep(Attribute),
}

/// An attribute of a step's result.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Attribute {
    /// The number of rows returned.
    Rows,
    /// The number of rows affected.
    Affected,
    /// The error code, or an empty string.
    Error,
    /// The error class, or an empty string.
    Class,
    /// Whether the step was executed.
    Ran,
    /// The step's name (events only).
    Name,
    /// The value of a column in the first row.
    Column(Arc<str>),
    /// The values of a column in all rows (bindings only).
    List(Arc<str>),
}

impl Attribute {
    /// Returns the attribute for the name after the dot. A quoted name always refers to a column.
    pub(crate) fn from_name(name: &str, quoted: bool, event: bool) -> Attribute {
        match name {
            _ if quoted => Attribute::Column(name.into()),
            "rows" => Attribute::Rows,
            "affected" => Attribute::Affected,
            "error" => Attribute::Error,
            "class" => Attribute::Class,
            "ran" => Attribute::Ran,
            "name" if event => Attribute::Name,
            _ => Attribute::Column(name.into()),
        }
    }

    /// Returns the attribute that the second part of `path` names, if it has one.
    pub(crate) fn from_path(path: &Path<'_>, event: bool) -> Option<Attribute> {
        let (name, quoted) = path.second.as_ref()?;
        Some(if path.is_list {
            Attribute::List(name.as_str().into())
        } else {
            Attribute::from_name(name, *quoted, event)
        })
    }

    /// Returns the name of the column that the attribute reads, if any.
    pub(crate) fn column(&self) -> Option<&str> {
        match self {
            Attribute::Column(name) | Attribute::List(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the static type of the attribute.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Attribute::Rows | Attribute::Affected => Kind::Number,
            Attribute::Error | Attribute::Class | Attribute::Name => Kind::Text,
            Attribute::Ran => Kind::Bool,
            Attribute::Column(_) | Attribute::List(_) => Kind::Unknown,
        }
    }
}

/// Assigns names to the slots of a process's local state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The variables' names, by slot.
    pub vars: Vec<Arc<str>>,
    /// The step results that the process's expressions and bindings read, as a step index and
    /// attribute per slot. The rest of each query result is discarded, so that states the process
    /// cannot distinguish are merged.
    pub results: Vec<(usize, Attribute)>,
    /// For each of `results`, the first place in the file that reads it.
    pub(crate) result_spans: Vec<Range<usize>>,
}

/// The static type of a value, as known at parse time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Number,
    Text,
    Bool,
    Time,
    /// The type is not known statically: null, a column or a variable.
    Unknown,
}

impl Kind {
    pub(crate) fn from_value(value: &Value) -> Kind {
        match value {
            Value::Int(_) | Value::Float(_) | Value::Decimal(_) => Kind::Number,
            Value::Text(_) => Kind::Text,
            Value::Bool(_) => Kind::Bool,
            Value::Timestamp(_) | Value::TimestampTz(_) => Kind::Time,
            _ => Kind::Unknown,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Number => "a number",
            Kind::Text => "text",
            Kind::Bool => "a condition",
            Kind::Time => "a time",
            Kind::Unknown => "of unknown type",
        }
    }

    pub(crate) fn is_compatible_with(self, other: Kind) -> bool {
        self == other || self == Kind::Unknown || other == Kind::Unknown
    }
}
