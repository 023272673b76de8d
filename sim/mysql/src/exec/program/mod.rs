//! Execution of stored programs: procedures, functions and triggers.
//!
//! A running program ([`Activation`]) consists of a program counter into flat code and the values
//! of its variables. Each of its statements has its own journal ([`StatementJournal`]). A `CALL`
//! stores the activation in its journal. So does a statement that fires a trigger or calls a
//! function: it stops as if it were waiting, the program runs to completion, and the statement is
//! replayed up to that point. A program can therefore wait anywhere.
//!
//! | Topic | Module |
//! | --- | --- |
//! | Instructions and condition handlers | `step` |
//! | Entering and leaving procedures, functions and triggers | `call` |
//! | `CREATE`, `DROP` and table prelocking | `define` |
//! | `SIGNAL` and `GET DIAGNOSTICS` | `condition` |

mod call;
mod condition;
mod define;
mod step;

pub(crate) use define::{lock_name, trigger_events};

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::{DbError, QueryResult, Row, Value};
use rowlock_sql_mysql_sqlite::plan::program::{Instruction, Locals, Program, ProgramKind};

use crate::session::sql_mode::SqlMode;
use crate::session::statement::ParsedStatement;
use crate::storage::journal::StatementJournal;

/// A stored program, with the plans of its statements.
#[derive(Debug)]
pub struct StoredProgram {
    /// The program definition.
    pub program: Arc<Program>,
    /// The SQL mode in which it was created, and in which it always runs.
    pub sql_mode: SqlMode,
    /// The statement or expression of each instruction that has one.
    statements: Vec<Option<Rc<ParsedStatement>>>,
}

impl StoredProgram {
    /// Wraps a program whose statements have not been planned yet.
    pub fn new(program: Arc<Program>, sql_mode: SqlMode) -> StoredProgram {
        let prepare_statement = |instruction: &Instruction| {
            let parsed = match instruction {
                Instruction::Statement(parsed)
                | Instruction::Set(_, parsed)
                | Instruction::SetNew(_, parsed)
                | Instruction::Open(_, parsed)
                | Instruction::Return(parsed) => parsed,
                Instruction::JumpUnless { condition, .. } => condition,
                Instruction::Jump(_)
                | Instruction::DeclareCursor(_)
                | Instruction::Fetch(..)
                | Instruction::Close(_)
                | Instruction::HandlerReturn
                | Instruction::CaseNotFound
                | Instruction::Unsupported(_) => return None,
            };
            Some(Rc::new(ParsedStatement::new((**parsed).clone())))
        };
        let statements = program
            .code
            .instructions
            .iter()
            .map(prepare_statement)
            .collect();
        StoredProgram {
            program,
            sql_mode,
            statements,
        }
    }
}

/// The context of the statement that invoked a trigger or stored function.
#[derive(Clone, Debug)]
pub struct CallerContext {
    /// Whether the invoking statement takes shared locks on the rows that it reads.
    pub takes_shared_locks: bool,
    /// Whether the invoking statement checks for duplicate keys with exclusive locks.
    pub handles_duplicates: bool,
    /// Whether the invoking statement is a plain query that runs as its own transaction.
    pub is_autocommit_query: bool,
    /// The tables that the invoking statement uses, which its programs may not modify.
    pub tables: Vec<Arc<str>>,
    /// The tables that the programs modify. Reads of these tables lock as writes do, except in a
    /// standalone query.
    pub written: Vec<Arc<str>>,
    /// Whether the program is a trigger or a function.
    pub kind: ProgramKind,
}

/// An open cursor.
#[derive(Clone, Debug)]
struct OpenCursor {
    rows: Arc<[Row]>,
    position: usize,
}

/// An active condition handler.
#[derive(Clone, Debug)]
struct ActiveHandler {
    /// The instruction at which the program resumes after the handler.
    resume_at: usize,
    error: DbError,
}

/// The session's counters from its last statement, which are restored after a trigger or function.
#[derive(Clone, Copy, Debug)]
struct SavedCounters {
    last_insert_id: i64,
    row_count: i64,
    found_rows: i64,
}

/// A running stored program.
#[derive(Clone, Debug)]
pub struct Activation {
    stored: Rc<StoredProgram>,
    locals: Rc<Locals>,
    /// The values of the variables. In a trigger, the `OLD` and `NEW` rows follow them.
    values: Vec<Value>,
    /// The index of the next instruction.
    pc: usize,
    /// The number of instructions executed so far.
    steps: u32,
    cursors: Vec<Option<OpenCursor>>,
    active_handlers: Vec<ActiveHandler>,
    /// The journal of the current statement.
    pub journal: StatementJournal,
    /// The result sets that its statements produced for the client.
    results: Vec<QueryResult>,
    /// The affected row count that `CALL` reports.
    affected: u64,
    /// The return value of a function.
    returned: Option<Value>,
    saved_counters: SavedCounters,
}

impl Activation {
    fn kind(&self) -> ProgramKind {
        self.stored.program.kind()
    }

    /// Returns whether this or a procedure that it is calling has a condition handler. Triggers and
    /// functions cannot catch a statement timeout.
    pub(crate) fn may_catch_timeout(&self) -> bool {
        let callee = self.journal.program.as_ref();
        self.kind() == ProgramKind::Procedure
            && (!self.stored.program.code.handlers.is_empty()
                || callee.is_some_and(|callee| callee.may_catch_timeout()))
    }

    /// Returns the stack trace notes that MariaDB adds for each program that an error passes
    /// through.
    fn stack_trace(&self, database: &str) -> Vec<String> {
        let program = &self.stored.program;
        let line = program.code.line(self.pc);
        let frame_text = format!("At line {line} in {database}.{}", program.name);
        let inner = self.journal.stack_trace.iter().cloned();
        inner.chain([frame_text]).collect()
    }

    /// Adds the activation to the digest of a session whose statement is waiting.
    pub fn digest(&self, digest: &mut Digest) {
        self.stored.program.name.hash(digest);
        self.kind().hash(digest);
        self.values.hash(digest);
        self.pc.hash(digest);
        for cursor in &self.cursors {
            match cursor {
                None => digest.word(0),
                Some(open) => (&open.rows, open.position).hash(digest),
            }
        }
        for handler in &self.active_handlers {
            (handler.resume_at, &handler.error.code).hash(digest);
        }
        self.results.hash(digest);
        self.affected.hash(digest);
        self.journal.digest(digest);
    }
}

/// A stored program that must run before a statement can continue.
#[derive(Debug)]
pub struct Invocation {
    stored: Rc<StoredProgram>,
    table: Option<Arc<rowlock_sql_mysql_sqlite::catalog::Table>>,
    /// The function arguments, or the `OLD` and `NEW` rows of a trigger.
    values: Vec<Value>,
}

impl Invocation {
    /// Returns whether the program is a trigger or a function.
    pub fn kind(&self) -> ProgramKind {
        self.stored.program.kind()
    }
}
