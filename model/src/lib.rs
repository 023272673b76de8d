//! Core types shared by all Rowlock crates and by the code under test.
//!
//! This crate performs no I/O, reads no clock and needs no async runtime, so the same types work
//! with the simulator (`rowlock-sim`) and with live servers (`rowlock-real`).
//!
//! * [`Session`] and [`Host`] abstract the database: a `Session` is one open connection, and a
//!   `Host` is the runtime of the process that opens it.
//! * [`Value`], [`QueryResult`] and [`DbError`] are the arguments, results and errors of
//!   statements.
//! * [`dialect`] names the database products and isolation levels, and [`version`] the versions
//!   of each product.
//! * [`schedule`] describes the choices that the explorer can make, and [`verdict`] the result of a
//!   check.
//! * [`property`] identifies the property that a run violates.
//! * [`inconclusive`] lists the reasons for the verdicts `incomplete` and `vacuous`, and [`note`]
//!   describes the remarks beside a verdict.
//! * [`leftover`] describes the runs that a search has left out, and weakens its result accordingly.
//! * [`finding`] tells the violations of one case apart.
//! * [`scope`] states the configuration and the bounds under which a verdict applies.
//! * [`fault`] lists the kinds of faults, and the result of a check under each.
//! * [`work`] counts the steps of a check of programs against its budget.
//! * [`episodes`] has the terms and the counts of the random runs of programs.
//! * [`client_action`] describes the steps that send no SQL, such as waiting for a notification.
//! * [`plan`] describes the alternative query plans of a statement.
//! * [`preemption`] names the points inside a statement at which other sessions can run.
//! * [`comparisons`] records the outcomes of comparisons, from which the explorer learns deadlines.
//! * [`call_stack`] is the place in a program from which it sent a statement.
//! * [`cause`] says why a run violates its property, and [`observed`] what a real server has shown of it.
//! * [`story`] lists the facts that a run of workers has recorded about one job.
//! * [`rewrite`] decides how statements are changed in order to try a fix.
//! * [`definition`] describes the views, routines, triggers and foreign keys of a database.
//! * [`inspection`] describes the rows and locks of a server for display.
//! * [`outcome`] is the one-line result of a step, as written in scenario and schedule files.
//! * [`guarantee`] lists the built-in checks, and [`invariants`] names the invariants that the
//!   claim library maintains.
//! * [`mysql_script`] translates a script written for the `mysql` client into plain SQL.
//! * [`sqlite_script`] does the same for the output of `sqlite3`.
//! * [`setup_script`] marks the files of which a setup script consists.
//! * [`redact`] masks secrets in text.
//! * [`server_id`] describes the identifiers that a server assigns, such as process IDs.
//! * [`sql_text`] splits and reads statements without parsing them, and [`psql_script`]
//!   translates a script written for `psql` into plain SQL.
//!
//! The job queue, advisory-lock guard and retry code built on these traits is in `rowlock_claims`.

pub mod blame;
pub mod call_stack;
pub mod cause;
pub mod client_action;
pub mod comparisons;
pub mod definition;
pub mod dialect;
pub mod episodes;
pub mod error;
pub mod extended;
pub mod fault;
pub mod finding;
pub mod guarantee;
pub mod http;
pub mod inconclusive;
pub mod inspection;
pub mod invariants;
pub mod leftover;
pub mod mysql_script;
pub mod note;
pub mod number;
pub mod observed;
pub mod outcome;
pub mod plan;
pub mod preemption;
pub mod program;
pub mod property;
pub mod psql_script;
pub mod redact;
pub mod rewrite;
pub mod schedule;
pub mod scope;
pub mod server_id;
pub mod session;
pub mod setup_script;
pub mod sql_text;
pub mod sqlite_script;
pub mod story;
pub mod table_lock;
pub mod value;
pub mod verdict;
pub mod version;
pub mod work;

pub use dialect::{Dialect, Isolation};
pub use error::{DbError, ErrorClass};
pub use guarantee::Guarantee;
pub use outcome::Outcome;
pub use property::Property;
pub use session::{
    BatchResult, Column, Elapsed, Host, Notice, QueryResult, Row, Session, Task, TransactionStatus,
};
pub use value::Value;
pub use version::{
    DatabaseName, DefaultVersions, MariaDbVersion, MySqlVersion, PostgresVersion, ServerVersion,
    VersionError,
};
