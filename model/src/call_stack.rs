//! The place in a program's source code from which it sent a statement.

use serde::{Deserialize, Serialize};

/// The calls in the user's own code that led to an event, innermost first. Frames of libraries and of
/// the runtime are left out. Empty if the place is unknown.
///
/// If the user's code has no such call, the last frame can be the [definition](Mention::Definition) of
/// a view.
pub type CallStack = Vec<StackFrame>;

/// Returns the frames of a stack that are calls in progress.
pub fn calls(stack: &[StackFrame]) -> &[StackFrame] {
    match stack {
        [calls @ .., last] if last.mention == Mention::Definition => calls,
        _ => stack,
    }
}

/// One call in a [`CallStack`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackFrame {
    /// The path of the source file, relative to the working directory if it is inside it.
    pub path: String,
    /// The number of the line, starting at 1.
    pub line: u32,
    /// The name of the function, if it has one.
    pub function: Option<String>,
    /// The lines around it with their numbers, in ascending order. Empty if the file cannot be read.
    pub excerpt: Vec<(u32, String)>,
    /// The ORM through which this line reached the driver. Only the innermost frame can have one.
    pub orm: Option<Orm>,
    /// The file and line from which an installed package called the ORM or the driver on behalf of
    /// this line, such as `django_otp/models.py:320`. Only the innermost frame and the
    /// [definition](Mention::Definition) of a view can have one.
    pub library: Option<String>,
    /// How much of the statement its function spells out.
    #[serde(default)]
    pub mention: Mention,
}

/// How much of a statement the source of a function spells out, from the least to the most.
///
/// A helper that serves many statements, such as a wrapper of `commit()`, cannot name what its callers
/// choose. So this tells helpers apart by one stack alone, whatever else has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mention {
    /// The function is not running. The frame is the first line of the view for whose request a
    /// framework or a package sends the statement, as when it loads the user or saves the session.
    Definition,
    /// None of its tables.
    Nothing,
    /// A table, but the values that are written are left to a caller.
    Table,
    /// A table, and a column if the statement writes values. This is assumed if the source is unknown.
    #[default]
    Statement,
}

/// A library that builds the statements of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Orm {
    /// The models of Django.
    Django,
    /// SQLAlchemy.
    SqlAlchemy,
    /// Sequelize.
    Sequelize,
    /// TypeORM.
    TypeOrm,
    /// Drizzle.
    Drizzle,
    /// Knex.
    Knex,
    /// MikroORM.
    MikroOrm,
    /// Prisma.
    Prisma,
    /// SeaORM.
    SeaOrm,
    /// Diesel.
    Diesel,
}

impl std::fmt::Display for StackFrame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.path, self.line)
    }
}
