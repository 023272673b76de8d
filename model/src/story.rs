//! The *story* of a job: the facts that one run of workers has recorded about it.
//!
//! A story has three parts. [`entries`](JobStory::entries) lists what happened to the job,
//! [`searches`](JobStory::searches) shows why nothing took it afterward, and
//! [`workers`](JobStory::workers) says what each worker is doing at the end. It names no cause, with the
//! one exception of a [`Takeover`]. A story is never shortened, so each format decides what to leave out.
//!
//! All times are in microseconds since the job was added, or since the start of the run if no job was added
//! during it. These types are also the JSON format of a story, so a field must not be renamed.

use serde::{Deserialize, Serialize};

use crate::Row;
use crate::schedule::Loss;

/// The recorded facts about one job, or about the rows that a violated property has examined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStory {
    /// The number of the job, counted from 1. It is `None` if the rows come from the setup, or from several jobs.
    pub job: Option<u32>,
    /// Whether the job was lost or repeated.
    pub fate: Fate,
    /// Whether the run took place on a simulator. A real database shows no reasons for the result of a statement,
    /// and no write that was not committed.
    pub is_simulated: bool,
    /// Whether the times of the steps and all committed changes are known. That is so on a simulator, and in an episode
    /// on a real database. A search on a real server shows no times, and only some of the writes.
    #[serde(default)]
    pub is_complete: bool,
    /// The end of the run.
    pub end: Moment,
    /// The rows that the story follows. Other types refer to a row by its index in this list.
    pub rows: Vec<JobRow>,
    /// The history of the job, in the order of the steps.
    pub entries: Vec<Entry>,
    /// The number of faults that precede those in `entries`.
    pub earlier_faults: usize,
    /// The statement that found the job only because the clock had advanced, if there is one.
    pub takeover: Option<Takeover>,
    /// For a lost job, the statements that could have taken it, with the most telling one first.
    pub searches: Vec<Search>,
    /// The state of each worker at the end of the run.
    pub workers: Vec<WorkerState>,
    /// The rows that belong only to other jobs, each with the step that has inserted it. The search for a race
    /// ignores them. They are not serialized.
    #[serde(skip)]
    pub rows_of_other_jobs: Vec<(usize, Row)>,
}

/// The outcome of the job of a [`JobStory`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// The job was not finished by the end of the run.
    Lost,
    /// An event of the job was reported more than once.
    Repeated,
    /// Neither is known. The run has passed, or has violated another kind of property.
    #[default]
    Other,
}

/// A point in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment {
    /// The index of the step, counted from 0. The schedule of a lost job omits the polls at the end of
    /// the run, so the index can lie beyond it.
    pub step: usize,
    /// The time, which is negative before the job was added.
    pub micros: i64,
}

/// A value in a row, a result or a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Datum {
    /// The value as SQL writes it, such as `'ready'`, `7` or `NULL`.
    Literal(String),
    /// A timestamp near the time of the run, on the same scale as [`Moment::micros`].
    Micros(i64),
}

/// A column with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// The name of the column.
    pub column: String,
    /// Its value.
    pub value: Datum,
}

/// A row that a story follows from its insertion to its deletion. A later row with the same key is another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRow {
    /// The name of its table.
    pub table: String,
    /// Its primary key, which is empty if the table has none.
    pub key: Vec<Cell>,
    /// The job for which the row was inserted. It is `None` for a row of the setup.
    pub job: Option<u32>,
    /// Its values before the first entry that writes it, or `None` if that entry inserts it.
    pub initial: Option<Vec<Cell>>,
    /// The committed versions that the run has created, oldest first.
    pub versions: Vec<Version>,
    /// Its values as a query finds them at the end of the run, or `None` if it does not exist then. Unless the
    /// story [is complete](JobStory::is_complete), these are the values of its last known version.
    pub at_end: Option<Vec<Cell>>,
}

/// A committed version of a [`JobRow`]. It lasts until the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The commit that made it visible.
    pub since: Moment,
    /// The values of all columns, or `None` if the row was deleted.
    pub cells: Option<Vec<Cell>>,
}

/// A line of source code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The path of the file, relative to the working directory if it is inside it.
    pub file: String,
    /// The number of the line, counted from 1.
    pub line: u32,
    /// The place in an installed package that has sent the statement on behalf of this line, such as
    /// `queue/store.py:320, in claim`.
    pub library: Option<String>,
    /// The lines around it, with their numbers. They are not serialized.
    #[serde(skip)]
    pub excerpt: Vec<(u32, String)>,
}

/// One execution of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Identifies the statement within the story. Executions from the same source line that differ only in
    /// numbers, times and generated names have the same ID.
    pub id: usize,
    /// The text in full.
    pub sql: String,
    /// If `sql` has an `EXECUTE`, the same text with the prepared statement in its place.
    pub prepared: Option<String>,
    /// The bound arguments.
    pub args: Vec<Datum>,
    /// The line that has sent it, if that is known. For a wrapper that sends many statements, it is the caller.
    pub source: Option<Source>,
}

/// A statement inside a stored function or a trigger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InnerStatement {
    /// The name of the function.
    pub function: String,
    /// The text of the statement.
    pub sql: String,
    /// Its line in the files of the setup, if that is known.
    pub source: Option<Source>,
}

/// The answer of the server to a statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The statement has returned rows, or an empty result.
    Rows {
        /// The number of rows.
        count: usize,
        /// The first row, which is empty if there is none.
        first: Vec<Cell>,
    },
    /// The statement has changed this many rows, and returns none.
    Affected(u64),
    /// The statement has neither a result nor a count.
    Done,
    /// The client has got an error with this message.
    Error(String),
    /// No answer has arrived, as for a statement that still waits for a lock.
    Missing,
}

/// One thing that happened to a job, or to a worker while the job existed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// When it happened or began.
    pub at: Moment,
    /// When a fault or a wait ended. It equals `at` for something that takes no time, and is `None` for
    /// something that lasts beyond the end of the run.
    pub until: Option<Moment>,
    /// The name of the process, such as `worker-1`, or [`ENQUEUE`](crate::episodes::ENQUEUE).
    pub worker: String,
    /// The number of the connection within that process, counted from 1.
    pub connection: Option<u32>,
    /// If the process is the one that adds the jobs, the job that it was adding.
    pub adds_job: Option<u32>,
    /// The statement that is concerned, if there is one.
    pub statement: Option<Sent>,
    /// The kind of the entry, with its details.
    pub what: Happening,
}

/// The kind of an [`Entry`], with its details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Happening {
    /// The statement wrote rows of the story.
    Write {
        /// The writes, in their order.
        writes: Vec<RowWrite>,
        /// The number of other jobs whose rows the statement wrote too.
        other_jobs: usize,
        /// The row of its result that corresponds to the job. It is empty if there is none.
        result: Vec<Cell>,
        /// If another worker had written the job last, the rows of other tables that the statement examined.
        related: Vec<OtherRow>,
        /// Whether the commit of its transaction follows at once, and so has no entry of its own.
        commits: bool,
    },
    /// The statement read a row of the story, and returned values of it.
    Receive {
        /// The index of the row.
        row: usize,
        /// The row of the result.
        result: Vec<Cell>,
        /// Whether the statement locked rows outside a transaction, so that its locks ended with it.
        is_lock_released: bool,
    },
    /// The statement is a write that changed nothing, sent by a worker that had received or written a row.
    Miss {
        /// The index of the row.
        row: usize,
        /// Whether the row had been deleted.
        is_deleted: bool,
        /// The conditions that rejected the row. The list is empty if they are unknown.
        conditions: Vec<Condition>,
    },
    /// The statement waited for a lock.
    Wait(LockWait),
    /// The statement failed with this message.
    Error(String),
    /// A transaction that had used the job committed. A commit directly after a write is a part of that write's entry.
    Commit,
    /// A transaction that had written the job was rolled back.
    Rollback,
    /// The worker reported an event, or called a service.
    Event {
        /// The text, such as `job 7 handled`.
        text: String,
        /// Whether it is a call to a service.
        is_call: bool,
    },
    /// Rowlock injected a fault.
    Fault(Fault),
    /// The server ended the session after one of its timeouts.
    SessionTimeout,
    /// The process ended.
    Exit {
        /// Whether it ended with an error.
        has_failed: bool,
    },
    /// The process started.
    Start,
}

/// A fault that has struck one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The process is killed.
    Crash,
    /// The process does not run while time passes.
    Pause,
    /// A reply of the database is held back.
    SlowReply,
    /// A statement is held back on its way to the database.
    SlowStatement,
    /// The database is down for all workers.
    Outage,
    /// The worker cannot reach the database.
    Unreachable,
    /// Another connection holds the write lock of a SQLite file, so that no worker can write.
    WriteLock,
    /// The worker gets `SIGTERM`. The fault lasts until the process ends.
    Shutdown,
    /// The server ends a session.
    Kill,
    /// A connection breaks while a statement is on its way.
    Drop(Loss),
    /// The handler gets an error when it reports its event.
    Error,
    /// Only the child process that runs the handler is killed, just before it reports its event.
    HandlerCrash,
}

/// A write to a row of a story.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowWrite {
    /// The index of the row.
    pub row: usize,
    /// Whether the row was inserted, updated or deleted.
    pub kind: WriteKind,
    /// The columns whose values differ. An insertion and a deletion list all columns.
    pub changes: Vec<ColumnChange>,
    /// Whether the write has been committed by the end of the run.
    pub is_committed: bool,
    /// The statement inside a stored function that made the write, if one did.
    pub inner: Option<InnerStatement>,
}

/// The kind of a [`RowWrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    /// The row is new.
    Insert,
    /// The row got a new version.
    Update,
    /// The row was removed.
    Delete,
}

/// The change of one column in a [`RowWrite`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnChange {
    /// The name of the column.
    pub column: String,
    /// The value before the write, or `None` for an insertion.
    pub old: Option<Datum>,
    /// The value after the write, or `None` for a deletion.
    pub new: Option<Datum>,
}

/// A row that the story does not follow, but which a statement has examined together with the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherRow {
    /// The name of its table.
    pub table: String,
    /// Its values at the time of that statement.
    pub cells: Vec<Cell>,
    /// The write that had produced these values, or `None` if they come from the setup.
    pub written: Option<Act>,
}

/// A statement with the worker that has sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    /// When it ran.
    pub at: Moment,
    /// The name of the process.
    pub worker: String,
    /// The statement.
    pub statement: Sent,
}

/// A wait for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockWait {
    /// The lock in the words of the simulator, such as `advisory 42`. It is empty on a real database.
    pub lock: String,
    /// The connections that hold the lock, or are ahead in the queue for it.
    pub blockers: Vec<ConnectionName>,
}

/// Names a connection of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionName {
    /// The name of the process.
    pub worker: String,
    /// The number of the connection within that process, counted from 1.
    pub connection: u32,
}

/// A statement that found a job which a worker still held, and only because the clock had advanced.
/// That is established by running it on a copy of the database, with the clock set back to the time of `claim`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The index of the row.
    pub row: usize,
    /// The last write of the row by the worker that held the job.
    pub claim: Act,
    /// The statement that found the row.
    pub taker: Act,
}

/// A statement that searches the table of a lost job, with its executions since the last write of the job's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// The index of the row, or `None` if no row of the job is known.
    pub row: Option<usize>,
    /// The last execution of the statement, which may precede the last write of the row.
    pub last: Act,
    /// Whether the statement returns or changes the row if it runs again at the end, with its last arguments.
    /// That is not tested for a statement that is given the keys of its rows, as in `WHERE id = $1`.
    pub would_match: bool,
    /// The executions, in the order in which these periods began.
    pub periods: Vec<Period>,
}

/// Executions of a [`Search`] whose findings differ only in their values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The number of executions.
    pub count: usize,
    /// The names of the workers that have sent them, in ascending order.
    pub workers: Vec<String>,
    /// The first execution.
    pub first: Execution,
    /// The last execution.
    pub last: Execution,
}

/// One execution of a [`Search`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// When it ran.
    pub at: Moment,
    /// The answer that the client has received.
    pub reply: Reply,
    /// The scans of the row's table. A statement has several if, for example, it has
    /// subqueries. The list is empty if the statement failed or still waits, and on a real server.
    pub scans: Vec<Scan>,
    /// If the row alone does not explain the result, up to three other rows that the statement examined.
    pub related: Vec<OtherRow>,
}

/// One scan of the table of a lost job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The way in which the scan has treated the row.
    pub finding: ScanFinding,
    /// The statement inside a stored function to which it belongs, if there is one.
    pub inner: Option<InnerStatement>,
}

/// The way in which a [`Scan`] has treated a row, such as the condition that has rejected it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScanFinding {
    /// A condition rejected the row. If that is an `OR`, the list has an element for each alternative.
    Rejected(Vec<Condition>),
    /// The row was skipped because it was locked, by this connection if it is known.
    Skipped(Option<ConnectionName>),
    /// No condition rejected the row, but the scan stopped before it, as at a `LIMIT`.
    CutOff,
    /// No condition rejected the row, but it lies outside the part of the index that the scan has covered.
    Unreached,
    /// The snapshot of the transaction is older than the last write of the row.
    Invisible,
    /// The statement returned values of the row.
    Returned,
    /// The row satisfies the conditions of the scan, but the statement neither returned nor changed it.
    Passed,
    /// Like `Passed`, except that some conditions depend on more than the row, such as those of a join. They
    /// read these columns, and may have rejected it.
    Undecided(Vec<Cell>),
    /// The statement ended without scanning the table.
    NotScanned,
    /// The simulator has given a reason that disagrees with its own result, which is a bug in Rowlock.
    Unexplained,
}

/// A condition that is not true for a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Whether its value is NULL. Otherwise it is false.
    pub is_null: bool,
    /// The left operand, or the whole condition if there is no `operator`.
    pub left: Operand,
    /// The operator as SQL writes it, such as `<=`, `= ANY` or `IS NULL`.
    pub operator: Option<String>,
    /// The right operand, if the operator has one.
    pub right: Option<Operand>,
}

/// An operand of a [`Condition`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operand {
    /// A column of the row.
    Column(Cell),
    /// Any other expression.
    Value {
        /// Its value.
        value: Datum,
        /// The columns of the row from which it is computed.
        columns: Vec<Cell>,
    },
    /// A list of values, or the first column of the result of a subquery.
    List(Vec<Datum>),
}

/// The state of a worker at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerState {
    /// The name of the process.
    pub name: String,
    /// Whether it is running.
    pub life: Life,
    /// How often it has been started again.
    pub restarts: usize,
    /// The time at which its next timer is due, if it has one.
    pub next_timer: Option<i64>,
    /// The statements that it [still repeats](Activity::is_repeated). If there are none, this is its last statement.
    pub recent: Vec<Activity>,
    /// The statements whose last execution failed, and which this instance of the worker never sent again.
    pub abandoned: Vec<Activity>,
    /// Its connections that hold, await or listen for something, or that listened until they were lost.
    pub connections: Vec<ConnectionState>,
    /// The last lines of its output. Of lines that differ only in their digits, just the last is kept.
    pub output: Vec<OutputLine>,
}

/// Whether the process of a worker is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Life {
    /// It has not been started.
    #[default]
    Unstarted,
    /// It is running.
    Alive,
    /// It has exited without an error.
    Exited(Moment),
    /// It has exited with an error.
    Failed(Moment),
    /// Rowlock has killed it.
    Crashed(Moment),
}

/// The executions of one statement by one worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The last execution.
    pub last: Act,
    /// The answer to that execution.
    pub reply: Reply,
    /// The number of executions since the job was added.
    pub count: usize,
    /// Whether the worker has sent the statement several times since the job was added, and also in the second
    /// half of that time.
    pub is_repeated: bool,
}

/// The state of a connection at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionState {
    /// The number of the connection within its process, counted from 1.
    pub number: u32,
    /// When the connection ended, if it has.
    pub ended: Option<Moment>,
    /// The resources that it holds, such as `an open transaction` or `the advisory lock 42`, each with the statement that took it.
    pub holds: Vec<(String, Act)>,
    /// The channels for which it has run `LISTEN`, and no `UNLISTEN` since.
    pub channels: Vec<String>,
    /// The lock for which it waits, with the statement that waits.
    pub wait: Option<(LockWait, Act)>,
}

/// A line that a worker has printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// When it was printed.
    pub at: Moment,
    /// The text, without a line break.
    pub text: String,
}
