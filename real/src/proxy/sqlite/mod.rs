//! Runs programs that use a SQLite file through their own copy of the SQLite library.
//!
//! Such programs send no requests that the proxy could hold. Instead, the supervisor that
//! intercepts their system calls [stops](rowlock_program::sqlite) a thread before it locks the
//! file. The scheduler resumes a stopped thread in the same way as it releases a held request.
//! Rowlock runs its own queries on a [copy](DatabaseCopy) of the file.
//!
//! The stages of a search are therefore the same as on a server. Intercepting SQLite's C API
//! instead would not reach the drivers that link it statically, such as sqlx. The work is divided
//! as follows:
//!
//! * `wire/supervisor/src/sqlite` keeps the locks of all programs of a run, and decides where a
//!   thread stops.
//! * `proxy/dbms/sqlite.rs` keeps the initial state, and the path at which the programs expect it.
//! * This module copies the file after each write. The properties read that copy, and the
//!   difference between two copies shows the rows that were committed.
//! * `search/server/sqlite.rs` decides which steps conflict.
//! * `episodes/sqlite` runs the episodes of workers.
//!
//! Locks carry no SQL. The stack loggers of Python and Node.js supply the statements for reports.
//! They also tell the judge which tables a program has tried to write, and whether a write has
//! matched a row. The search needs them only to recognize a statement that examines the whole file,
//! such as `PRAGMA data_version`, and the exclusive locking mode.

mod changes;
mod copy;
mod events;
mod keys;
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::call_stack::CallStack;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::schedule::Choice;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_oracle::Table;
use rowlock_program::sqlite::{
    Accesses, ConnectionName, FileUse, Refusal, ScheduledFile, Stop, StopRules,
};
use rowlock_program::{Files, Instance, Program, SqliteStatement};

pub(crate) use self::changes::TableChange;
pub(crate) use self::copy::{DatabaseCopy, remove_database, unless_missing};
pub(crate) use self::events::may_commit;
use self::schema::{Schema, examines_file, sets_exclusive_mode};
use super::dbms::sqlite::{Sqlite, unusable};
use super::driver::Input;
use super::execution::Execution;
use super::process::Phase;
use super::recording::now_micros;
use crate::error::from_io;
use crate::halt::{Halt, ProxyError, Retry};

/// Everything that one process has done to a SQLite database in one step of a run. A step lasts
/// from one moment at which all programs are idle to the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileStep {
    pub(crate) process: usize,
    pub(crate) accesses: Accesses,
    /// How long the process has slept.
    pub(crate) slept: Duration,
    /// The statements that have ended in this step, and those still in progress. The list is empty
    /// unless the program runs with Rowlock's logger of statements and call stacks.
    pub(crate) statements: Vec<SqliteStatement>,
    /// The changes to rows that the process has committed in this step.
    pub(crate) changes: Vec<TableChange>,
    /// The tables that the process may have read or written in this step. They are known only if
    /// the step consists of whole transactions that have not changed the schema. Otherwise this is
    /// `None`.
    pub(crate) tables: Option<BTreeSet<Arc<str>>>,
    /// Whether the process holds the write lock afterward.
    pub(crate) is_writing: bool,
}

impl FileStep {
    /// Returns the error `database is locked` if the process was denied a lock in this step.
    /// Returns `None` if it was not, or if one of the logged `statements` already has an error that
    /// shows the failure.
    pub(crate) fn unlogged_refusal(&self) -> Option<DbError> {
        let code = match self.accesses.refusal? {
            Refusal::Busy => 5,
            Refusal::StaleSnapshot => 517,
        };
        let is_logged = self
            .statements
            .iter()
            .any(|statement| matches!(statement.end, Some(Err(_))));
        (!is_logged).then(|| DbError::sqlite(code, "database is locked"))
    }
}

/// The SQLite database of one run.
#[derive(Debug)]
pub(crate) struct FileRun<'a> {
    pub(super) dbms: &'a Sqlite,
    pub(crate) scheduled: ScheduledFile,
    /// A private copy of the database file with its committed contents. Rowlock runs its own
    /// queries on it.
    copy: DatabaseCopy,
    /// The path by which Rowlock accesses the database file that the programs use. It is `None`
    /// until that file has been created for this run.
    installed: Option<PathBuf>,
    /// If the database file is in the programs' private view of the file system, this is the open
    /// directory of the file, and that view. Both must stay alive, because the path in `installed`
    /// goes through the directory's descriptor in `/proc/self/fd`.
    directory: Option<(File, Files)>,
    /// The tables of `copy`, once they have been read.
    tables: Option<Vec<Table>>,
    /// The schema of `copy`, once it has been read.
    schema: Option<Schema>,
    /// The index of the process that the scheduler has advanced last, to which the next accesses to
    /// the file are attributed. If a stopped thread was resumed, the second field is the place at
    /// which it had stopped.
    mover: (usize, Option<Stop>),
    /// The SQLite connections in the order in which they were first resumed, each with the thread
    /// that was using it then.
    pub(crate) connections: Vec<(ConnectionName, usize)>,
    /// The statements for which an event has recorded that they wait for a lock, or have committed. Each entry is the
    /// index of the process and the ID of the statement.
    waiting: Vec<(usize, u64)>,
    /// The statements that were in progress after the latest step of each process, by the index of the process.
    running: BTreeMap<usize, Vec<SqliteStatement>>,
    /// The processes that have logged a statement, each with whether it has set `locking_mode = EXCLUSIVE`.
    loggers: BTreeMap<usize, bool>,
    /// The application's call stack for each event of the run, by the index of the event. Events
    /// without a known stack have no entry.
    pub(super) stacks: BTreeMap<usize, CallStack>,
}

impl<'a> FileRun<'a> {
    /// Creates the state for a new run, with a fresh copy of the initial database. `rules` selects
    /// the lock operations at which programs are paused.
    pub(super) fn new(dbms: &'a Sqlite, rules: StopRules) -> Result<FileRun<'a>, Halt> {
        // Start the virtual clock at a whole millisecond, so that its readings are rounded in the
        // same way in every run.
        let now = Duration::from_millis(now_micros().unsigned_abs().div_ceil(1_000));
        // Episodes move the clock to their own time.
        let start = now * u32::from(!rules.has_episodes);
        Ok(FileRun {
            dbms,
            scheduled: ScheduledFile::new(dbms.path(), rules, start),
            copy: dbms.copy_template()?,
            installed: None,
            directory: None,
            tables: None,
            schema: None,
            mover: (0, None),
            connections: Vec::new(),
            waiting: Vec::new(),
            running: BTreeMap::new(),
            loggers: BTreeMap::new(),
            stacks: BTreeMap::new(),
        })
    }

    /// Configures a program to use this run's SQLite file, with its locks under the control of the
    /// scheduler. The first call also creates that file from the initial state, in the run's
    /// private view of the file system, `files`.
    pub(super) fn attach(
        &mut self,
        program: Program,
        process: usize,
        files: &Files,
    ) -> Result<Program, Halt> {
        if self.installed.is_none() {
            self.dbms.reset_directory()?;
            let path = self.reach(&program, files)?;
            // A program that chooses the path itself may create its tables only when the file does
            // not exist. So an empty initial state must be a missing file, and not an empty one.
            if self.dbms.has_adopted_path() && self.copy.is_empty() {
                remove_database(&path).map_err(from_io).map_err(unusable)?;
            } else {
                self.copy.save(&path).map_err(unusable)?;
            }
            self.installed = Some(path);
        }
        Ok(program.on_sqlite(self.scheduled.clone(), process))
    }

    /// Returns the path by which Rowlock can access the database file that `program` will see. If
    /// the program opens a path of its own choosing, that is the private copy in the view `files`,
    /// and not the user's real file.
    fn reach(&mut self, program: &Program, files: &Files) -> Result<PathBuf, Halt> {
        let path = &self.scheduled.path;
        let (Some(parent), Some(name), true) = (
            path.parent(),
            path.file_name(),
            path.parent() != Some(&self.dbms.program_directory()),
        ) else {
            return Ok(path.clone());
        };
        let directory = files.open_private_copy(parent, program).map_err(|_| {
            Halt::Error(ProxyError::Unsupported(format!(
                "the program opens the SQLite file {}, and on this system Rowlock cannot put a private copy in \
                 its place; let the program open the file in DATABASE_PATH or DATABASE_URL",
                path.display()
            )))
        })?;
        let reached = Path::new("/proc/self/fd")
            .join(directory.as_raw_fd().to_string())
            .join(name);
        self.directory = Some((directory, files.clone()));
        Ok(reached)
    }

    /// Runs a query that does not read the clock on the committed rows.
    pub(super) fn query(&mut self, sql: &str) -> Result<QueryResult, DbError> {
        self.copy.query(sql, &[])
    }

    /// Runs a query on the committed rows. Expressions such as `CURRENT_TIMESTAMP` return the
    /// virtual time that the programs see, and not the real time.
    pub(super) fn query_at_virtual_time(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, DbError> {
        self.copy.set_time(self.now_micros())?;
        self.copy.query(sql, args)
    }

    /// Returns the virtual time of day, in microseconds since the Unix epoch.
    pub(crate) fn now_micros(&self) -> i64 {
        self.scheduled.scheduler().time().as_micros() as i64
    }

    /// Makes the database generate other keys than usual, which shows which values in the tables
    /// are generated. It must be called before any program starts. See
    /// [`Dbms::skip_keys`](super::dbms::Dbms::skip_keys).
    pub(super) fn skip_keys(&mut self) -> Result<(), Halt> {
        keys::skip_keys(&mut self.copy).map_err(unusable)
    }

    /// Saves the database file, as a setup command has left it, as the file that later runs start
    /// from.
    pub(super) fn save_template(&self) -> Result<(), Halt> {
        self.installed
            .iter()
            .try_for_each(|path| self.dbms.save_setup(path))
    }

    /// Checks, after a run has stopped, whether the database file was prepared in the way that the
    /// programs need. If not, this adjusts the initial state and fails with [`Retry::ChangedFile`],
    /// so that the runs are repeated.
    ///
    /// There are two such cases. The programs may have opened a file at another path than the one
    /// that Rowlock offered. Or they may have switched the file to WAL mode, which is checked only
    /// if `is_serial` says that they ran one after another.
    pub(crate) fn check_file(&self, is_serial: bool) -> Result<(), Halt> {
        let file_use = self.scheduled.scheduler().file_use.clone();
        let has_changed = match Vec::from_iter(file_use.other_databases).as_slice() {
            [only] if !file_use.is_locked => self.dbms.adopt_path(only),
            _ => is_serial && self.copy.is_in_wal_mode() && self.dbms.adopt_wal_mode()?,
        };
        if has_changed {
            Err(Halt::Retry(Retry::ChangedFile))
        } else {
            Ok(())
        }
    }
}

/// Returns the reason why a search without a violation must be reported as incomplete, if Rowlock
/// could not control the order of some transactions on SQLite. For `needs_each_commit`, see [`Policy`](super::execution::Policy).
fn uncontrolled_use(file_use: &FileUse, needs_each_commit: bool) -> Option<String> {
    if file_use.has_unknown_locking {
        let reason = "the program does not lock its SQLite file in the standard way, so Rowlock \
                      cannot control the order of its transactions; use SQLite's default file \
                      locking";
        return Some(reason.to_owned());
    }
    if file_use.has_kept_write_lock && needs_each_commit {
        let reason = "a connection keeps its SQLite file locked after writing to it, so Rowlock \
                      cannot check a property or inject a crash between its transactions; remove \
                      `PRAGMA locking_mode = EXCLUSIVE` for the check";
        return Some(reason.to_owned());
    }
    let other = file_use.other_databases.first()?.display();
    Some(format!(
        "the programs use more than one SQLite file, and Rowlock can control only one, so the \
         orders of the transactions on {other} were not checked; to check them, keep all tables in \
         one file"
    ))
}

impl Execution<'_> {
    /// Returns the threads of a process that Rowlock has paused at a lock operation on the SQLite
    /// file.
    pub(crate) fn stops(&self, process: usize) -> Vec<Stop> {
        let member = &self.members[process];
        let driver = member.driver().filter(|_| member.phase != Phase::Ended);
        driver.map_or(Vec::new(), |driver| driver.program.stops())
    }

    /// Resumes the thread with index `position` among the [stopped](Self::stops) threads of a
    /// process, and waits until all programs are idle again.
    pub(crate) fn proceed(&mut self, process: usize, position: usize) -> Result<(), Halt> {
        let (Some(stop), Some(file)) = (
            self.stops(process).into_iter().nth(position),
            &mut self.file,
        ) else {
            return Ok(());
        };
        let thread = stop.thread;
        let name = stop.connection.map(|number| (process, number));
        let new = name.filter(|name| file.connections.iter().all(|(known, _)| known != name));
        file.connections.extend(new.map(|name| (name, thread)));
        file.mover = (process, Some(stop));
        self.feed(process, Input::Proceed(thread), true)?;
        self.settle()
    }

    /// Gives the program of `process`, which is not one of the case, the file of the other programs. Does nothing on a server.
    pub(crate) fn share_file(&mut self, process: usize) -> Result<(), Halt> {
        let files = self.members[0].driver().map(|driver| driver.files.clone());
        if let (Some(file), Some(files), Some(driver)) =
            (&mut self.file, files, self.members[process].driver_mut())
        {
            let program = driver.program.clone().with_stack_logger();
            driver.program = file.attach(program, process, &files)?;
            driver.files = files;
        }
        Ok(())
    }

    /// Runs a script on the programs' file, and returns its result and the rows that it has committed. No program may hold a
    /// lock that blocks commits.
    pub(crate) fn run_script_on_file(
        &mut self,
        sql: &str,
    ) -> Result<(Result<QueryResult, DbError>, Vec<TableChange>), Halt> {
        // The script replaces the copy, from which the earlier rows would be read.
        self.read_changes()?;
        let file = self.file.as_mut().expect("the run is on SQLite");
        let now = file.now_micros();
        let path = file.installed.as_ref().expect("the programs have the file");
        let result = file.copy.run_script_for(path, sql, now).map_err(unusable)?;
        file.schema = None;
        Ok((result, self.read_changes()?))
    }

    /// Advances the virtual clocks of all programs on SQLite by `duration`, and records that as an
    /// event.
    pub(crate) fn delay(&mut self, duration: Duration) {
        if let Some(file) = &self.file {
            file.scheduled.scheduler().delay(duration);
            self.record(
                Choice::Advance(duration.as_micros() as i64),
                "".into(),
                None,
            );
        }
    }

    /// Attributes the next accesses to the SQLite file (the next [`FileStep`]) to `process`. This
    /// is needed when the process acts without a stopped thread being resumed, as when it gets an
    /// HTTP request or crashes.
    pub(crate) fn attribute_file_step(&mut self, process: usize) {
        self.file
            .iter_mut()
            .for_each(|file| file.mover = (process, None));
    }

    /// Records the accesses to the database file since the last call. The programs must be idle.
    pub(super) fn complete_file_step(&mut self) -> Result<(), Halt> {
        // The kernel wakes a program that waits for the lock of another file, without notifying the supervisor.
        for process in 0..self.members.len() {
            if self.file.is_some()
                && self.members[process]
                    .instance()
                    .is_some_and(Instance::awaits_file_lock)
            {
                self.feed(process, Input::Wait, true)?;
            }
        }
        let is_followed = self.policy.is_search() || self.virtual_time.is_some();
        let Some(file) = self.file.as_ref().filter(|_| is_followed) else {
            return Ok(());
        };
        let scheduled = file.scheduled.clone();
        if let Some(now) = self.virtual_time {
            scheduled
                .scheduler()
                .advance_to(Duration::from_micros(now.unsigned_abs()));
            for process in 0..self.members.len() {
                let is_in_outage = self.is_in_outage(process);
                scheduled.scheduler().set_outage(process, is_in_outage);
            }
        }
        let mover = file.mover.0;
        let mut accesses = scheduled.scheduler().take_accesses();
        if let Some(level) = accesses.needed_level {
            return Err(Halt::Retry(Retry::RefusedLock(level)));
        }
        for process in 0..self.members.len() {
            let instance = self.members[process].instance_mut();
            let mut step = FileStep {
                process,
                statements: instance.map_or(Vec::new(), Instance::sqlite_statements),
                is_writing: scheduled.scheduler().is_writing(process),
                ..FileStep::default()
            };
            step.slept = scheduled.scheduler().take_sleep(process);
            if process == mover {
                step.accesses = std::mem::take(&mut accesses);
            }
            self.compare_copies(&mut step)?;
            self.note_hidden_accesses(&step);
            self.activity.has_sent_write |= step.accesses.has_write_locked;
            self.activity.has_read_clock |= step.accesses.has_read_clock;
            self.activity.may_have_written |= !step.changes.is_empty();
            self.record_file_step(&step);
            if let Some(file) = &mut self.file {
                let is_running = |id| {
                    step.statements
                        .iter()
                        .any(|it| it.id == id && it.end.is_none())
                };
                file.waiting
                    .retain(|(owner, id)| *owner != process || is_running(*id));
            }
            self.notify(|listener, run| listener.on_file_step(run, &step));
        }
        let needs_each_commit = self.policy.needs_each_commit;
        if let Some(reason) = uncontrolled_use(&scheduled.scheduler().file_use, needs_each_commit) {
            let leftover = Leftover::new(LeftoverKind::Uncontrolled, &reason);
            self.histories.leave_out(leftover);
        }
        Ok(())
    }

    /// Records what the locks of a step may not show: the ends of its transactions in the exclusive locking
    /// mode, and, if its statements are unknown, a read that examines the whole file.
    fn note_hidden_accesses(&mut self, step: &FileStep) {
        let Some(file) = self.file.as_mut().filter(|_| self.policy.is_search()) else {
            return;
        };
        for statement in &step.statements {
            *file.loggers.entry(step.process).or_default() |= sets_exclusive_mode(&statement.sql);
        }
        let is_exclusive = file.loggers.get(&step.process).copied();
        if step.accesses.has_written {
            file.scheduled.scheduler().file_use.has_kept_write_lock |= is_exclusive == Some(true);
        } else if is_exclusive.is_none() && step.tables.is_some() {
            let clause = "reads reordered only with writes to their tables";
            self.histories
                .leave_out(Leftover::new(LeftoverKind::Assumed, clause));
        }
        let may_hide_commits = step.accesses.has_unmarked_writes && is_exclusive.is_none();
        if may_hide_commits && self.policy.needs_each_commit {
            let reason = "a connection writes to its SQLite file without a journal and without \
                          flushes, so Rowlock cannot tell where its transactions end; remove `PRAGMA \
                          synchronous = OFF` for the check, and use the normal `locking_mode`";
            self.histories
                .leave_out(Leftover::new(LeftoverKind::Uncontrolled, reason));
        }
    }

    /// Fills in `step.tables` with the tables that a process may have used in the step, and
    /// `step.changes` with the rows that it has committed. The changes are found by comparing
    /// copies of the SQLite file from before and after the step.
    fn compare_copies(&mut self, step: &mut FileStep) -> Result<(), Halt> {
        let known = self.file.as_mut().and_then(|file| file.schema.take());
        let mut schema = known.map_or_else(|| Schema::read(self), Ok)?;
        step.tables = step
            .accesses
            .pages
            .as_ref()
            .filter(|_| !step.statements.iter().any(|it| examines_file(&it.sql)))
            .map(|pages| schema.tables(pages));
        if step.accesses.has_written {
            step.changes = self.read_changes()?;
            let before = std::mem::replace(&mut schema, Schema::read(self)?);
            step.tables.take_if(|_| before != schema);
        }
        if let Some(file) = &mut self.file {
            file.schema = Some(schema);
        }
        Ok(())
    }

    /// Refreshes Rowlock's private copy of the programs' SQLite file, and returns the row changes
    /// that have been committed since the previous copy.
    fn read_changes(&mut self) -> Result<Vec<TableChange>, Halt> {
        let known = self.file.as_mut().and_then(|file| file.tables.take());
        let before = known.map_or_else(|| self.tables(), Ok)?;
        if let Some(FileRun {
            copy,
            installed: Some(path),
            ..
        }) = &mut self.file
        {
            copy.load(path).map_err(unusable)?;
        }
        let after = self.tables()?;
        let changes = changes::changes(&before, &after);
        if let Some(file) = &mut self.file {
            file.tables = Some(after);
        }
        Ok(changes)
    }

    /// Returns the label of a connection, such as `worker-1/2`. The connections of one thread share a label,
    /// since many programs open a new one for each operation.
    fn file_label(&self, process: usize, connection: Option<usize>) -> Arc<str> {
        let mut threads = Vec::new();
        let mut position = None;
        for ((owner, number), thread) in self.file.iter().flat_map(|file| &file.connections) {
            if *owner == process && !threads.contains(thread) {
                threads.push(*thread);
            }
            if (*owner, Some(*number)) == (process, connection) {
                position = threads.iter().position(|other| other == thread);
            }
        }
        self.members[process].connection_label(position.unwrap_or(0))
    }
}
