//! Stored programs in flight.
//!
//! A program that runs is its place in flat code and the values of its variables ([`Activation`]); each of
//! its statements has a journal of its own ([`Run`]). A `CALL` keeps its program in its own journal, and
//! so does a statement that fires a trigger or calls a function: it stops as if it waited, the program
//! runs to its end, and the statement is run again up to there. So a program can wait anywhere.
//!
//! | question | file |
//! | --- | --- |
//! | What does one instruction do? Who handles an error? | `step` |
//! | `CALL`, functions, triggers: how does a program begin and end? | `call` |
//! | `CREATE`, `DROP`; which tables are locked beforehand? | `define` |
//! | `SIGNAL`, `GET DIAGNOSTICS` | `condition` |

mod call;
mod condition;
mod define;
mod step;

pub(crate) use define::{lock_name, trigger_events};

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, QueryResult, Row, Value};

use crate::session::statement::ParsedStatement;
use crate::storage::journal::StatementJournal;
use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::plan::program::{Instruction, Locals, Program, ProgramKind};

/// A stored program, with the plans of its statements.
#[derive(Debug)]
pub struct StoredProgram {
    /// It.
    pub program: Arc<Program>,
    /// The statement or expression of each instruction that has one.
    statements: Vec<Option<Rc<ParsedStatement>>>,
}

impl StoredProgram {
    /// A program that nobody has run.
    pub fn new(program: Arc<Program>) -> StoredProgram {
        let own = |instruction: &Instruction| {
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
        let statements = program.code.instructions.iter().map(own).collect();
        StoredProgram {
            program,
            statements,
        }
    }
}

/// The statement around a program that is a part of it, as a trigger or function is.
#[derive(Clone, Debug)]
pub struct CallerContext {
    /// It locks what it reads in shared mode.
    pub takes_shared_locks: bool,
    /// It is a plain query that is a transaction of its own.
    pub is_autocommit_query: bool,
    /// The tables that it uses: its programs may not change them.
    pub tables: Vec<Arc<str>>,
    /// The tables that its programs change: they lock what they read of them as if they changed it, unless a
    /// query of its own reads.
    pub written: Vec<Arc<str>>,
    /// A trigger or a function.
    pub kind: ProgramKind,
}

/// An open cursor.
#[derive(Clone, Debug)]
struct OpenCursor {
    rows: Arc<[Row]>,
    position: usize,
}

/// A handler at work.
#[derive(Clone, Debug)]
struct ActiveHandler {
    /// Where the program goes on afterwards.
    resume_at: usize,
    error: DbError,
}

/// What a session knows of its last statement, and is to know again after a trigger or function.
#[derive(Clone, Copy, Debug)]
struct SavedCounters {
    last_insert_id: i64,
    row_count: i64,
    found_rows: i64,
}

/// A program in flight.
#[derive(Clone, Debug)]
pub struct Activation {
    stored: Rc<StoredProgram>,
    locals: Rc<Locals>,
    /// Its variables; in a trigger the old and the new row behind them.
    values: Vec<Value>,
    /// The next instruction.
    pc: usize,
    /// How many instructions it has carried out.
    steps: u32,
    cursors: Vec<Option<OpenCursor>>,
    active_handlers: Vec<ActiveHandler>,
    /// The journal of its statement.
    pub journal: StatementJournal,
    /// What its statements answered to the client.
    results: Vec<QueryResult>,
    /// Rows affected, as `CALL` reports them.
    affected: u64,
    /// The value of a function.
    returned: Option<Value>,
    saved_counters: SavedCounters,
}

impl Activation {
    fn kind(&self) -> ProgramKind {
        self.stored.program.kind()
    }

    /// Where an error came from, as MariaDB notes it for each program that it passes.
    fn stack_trace(&self, database: &str) -> Vec<String> {
        let program = &self.stored.program;
        let line = program.code.line(self.pc);
        let own = format!("At line {line} in {database}.{}", program.name);
        let inner = self.journal.stack_trace.iter().cloned();
        inner.chain([own]).collect()
    }

    /// Adds it to the digest of a session whose statement waits.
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

/// A program that a statement needs before it can go on.
#[derive(Debug)]
pub struct Invocation {
    stored: Rc<StoredProgram>,
    table: Option<Arc<rowlock_sql_mysql_sqlite::catalog::Table>>,
    /// The arguments, or the old and the new row.
    values: Vec<Value>,
}

impl Invocation {
    /// A trigger or a function.
    pub fn kind(&self) -> ProgramKind {
        self.stored.program.kind()
    }
}
