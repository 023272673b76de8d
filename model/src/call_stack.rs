//! The place in a program's source code from which it sent a statement.

use serde::{Deserialize, Serialize};

/// The calls in the user's own code that led to an event, innermost first. Frames of libraries and
/// of the runtime are omitted. It is empty if the source location is unknown.
///
/// If a framework has sent the statement without any call from the user's code, the last frame can
/// instead point to the [definition](Mention::Definition) of the view that handles the request.
pub type CallStack = Vec<StackFrame>;

/// Returns the frames of a stack that are real calls. It omits a last frame that only points to the
/// [definition](Mention::Definition) of a view.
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
    /// The source lines around the call, with their numbers, in ascending order. Empty if the file
    /// cannot be read.
    pub excerpt: Vec<(u32, String)>,
    /// The ORM through which this line reached the driver. Only the innermost frame can have one.
    pub orm: Option<Orm>,
    /// The file and line from which an installed package called the ORM or the driver on behalf of
    /// this line, with the function if it is known, as in `django_otp/models.py:320, in verify`. Only
    /// the innermost frame and the [definition](Mention::Definition) of a view can have one.
    pub library: Option<String>,
    /// How much of the SQL statement, such as its table and columns, the source of this frame's
    /// function names.
    #[serde(default)]
    pub mention: Mention,
}

impl StackFrame {
    /// Returns whether two frames have the same file and the same name of a function. Their lines
    /// may differ.
    pub fn is_in_same_function(&self, other: &StackFrame) -> bool {
        self.path == other.path && self.function == other.function
    }
}

/// How much of an SQL statement the source code of a function names, ordered from the least to the
/// most.
///
/// This distinguishes the function that is responsible for a statement from generic helpers. A
/// helper that serves many statements, such as a wrapper of `commit()`, cannot name the tables and
/// columns that its callers choose. The test needs only one call stack, so its result does not
/// depend on what else has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mention {
    /// The frame is not a real call. It points to the first line of the view that handles the
    /// current request, because a framework or a package has sent the statement on its own, for
    /// example to load the user or to save the session.
    Definition,
    /// The function names none of the statement's tables.
    Nothing,
    /// The function names a table of the statement, but leaves the details to its caller, such as
    /// which columns to write.
    Table,
    /// The function names a table of the statement and, if the statement writes values, also a
    /// column. This is assumed if the source is unavailable.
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
