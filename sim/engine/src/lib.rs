//! The foundation shared by all simulated database servers.
//!
//! * [`database`] is the interface between a server and its driver.
//! * [`world`] stores the server state behind one access layer that handles copying, undo, hashing
//!   and footprints.
//! * [`dataflow`] analyzes what statements do with each column.
//! * [`discovery`] counts the facts that a search learns.
//! * [`clock`] tracks whether a statement depends on absolute time.
//! * [`uncommitted`] tracks whether a statement observes uncommitted state.
//! * [`observation`] records the statements that observe sessions, IDs or diagnostics.
//! * [`difference`] records the statements to which a known difference from the real server applies.
//! * [`interrupt`] stops a statement at a time or memory limit, and [`stack`] bounds its nesting.
//! * [`limits`] measures time and memory, and [`panics`] turns a panic into a report.
//! * [`preemption`] decides where a statement pauses.
//! * [`contention`] learns between which table locks a statement must be able to pause.
//! * [`trace`] records the rows that statements read and write.
//! * [`inspection`] helps to describe a server's rows and locks for reports.
//! * [`server_ids`] defines the ranges of server-assigned identifiers and random values.
//! * [`setting`] classifies the settings that a server accepts.
//! * [`hash`] implements the SQL hash functions whose exact values programs rely on.
//! * [`json`], [`like`] and [`calendar`] hold the parts of SQL functions that all dialects share.
//! * [`setup`] runs the setup scripts of a test.
//! * [`splitmix`] generates reproducible pseudorandom values.
//! * [`stamp`] provides version stamps for data derived from a state.
//! * [`pooler`] multiplexes client transactions onto server sessions.

pub mod calendar;
pub mod clock;
pub mod contention;
pub mod database;
pub mod dataflow;
pub mod deadlock;
pub mod difference;
pub mod discovery;
pub mod hash;
pub mod inspection;
pub mod interrupt;
pub mod json;
pub mod like;
pub mod limits;
pub mod mysql_protocol;
pub mod observation;
pub mod omission;
pub mod panics;
pub mod pooler;
pub mod preemption;
pub mod protocol;
pub mod server_ids;
pub mod setting;
pub mod setup;
pub mod splitmix;
pub mod stack;
pub mod stamp;
pub mod trace;
pub mod uncommitted;
pub mod world;
