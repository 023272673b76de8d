//! Model-checks code that is written against the [`Session`] trait, inside the test's own process.
//!
//! Rowlock has two crates for Rust tests. If your code uses a driver or an ORM, such as sqlx,
//! tokio-postgres, SeaORM or Diesel, you need the crate `rowlock`, which checks it unchanged by calling
//! the `rowlock` command. If your code uses [`Session`] and [`Host`], as the job queues of
//! `rowlock-claims` do, you need this one, which contains the simulators and needs no command.
//!
//! This crate runs your code against a simulated PostgreSQL, MySQL, MariaDB or SQLite, explores every
//! interleaving of its statements, and checks your invariants in each state. It also controls the
//! sleeps, timeouts, tasks and cancellation of that code. A check is an ordinary `#[test]` that needs
//! no database server, and a failure prints a short counterexample.
//!
//! # Setup
//!
//! ```toml
//! [dev-dependencies]
//! rowlock-embedded = { path = "../rowlock/packages/embedded", default-features = false, features = ["postgres", "html"] }
//!
//! # Without optimization, a search is more than ten times slower. A single code generation unit
//! # keeps the first build short.
//! [profile.dev.package."*"]
//! opt-level = 2
//! codegen-units = 1
//! ```
//!
//! | Feature | Default | Provides |
//! | --- | --- | --- |
//! | `postgres` | yes | The simulated PostgreSQL |
//! | `mysql` | yes | The simulated MySQL and MariaDB |
//! | `sqlite` | yes | The simulated SQLite |
//! | `html` | yes | The HTML report of a failed test |
//! | `live` | no | `Confirm`, and sessions on real PostgreSQL, MySQL and MariaDB servers, through Tokio |
//! | `live-sqlite` | no | `live` and `sqlite`, and the real SQLite too |
//!
//! No feature depends on sqlx. Only `live-sqlite` links SQLite, through rusqlite 0.39. Cargo permits one
//! version of that library in a project, so this feature cannot be used beside sqlx 0.8.
//!
//! # A first test
//!
//! An [`Explorer`] takes a database, a setup script, the processes that run concurrently, and the
//! properties to check. [`Explorer::process`] adds a process:
//!
//! ```
//! use rowlock_embedded::{DbError, Explorer, Session, Verify};
//!
//! /// Claims one ready job.
//! async fn claim(session: &mut impl Session) -> Result<(), DbError> {
//!     let found = session.execute("SELECT id FROM job WHERE state = 'ready' LIMIT 1", &[]).await?;
//!     let Some(id) = found.first("id").cloned() else { return Ok(()) };
//!     let start = "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1";
//!     session.execute(start, &[id]).await?;
//!     Ok(())
//! }
//!
//! let violation = Explorer::new(rowlock_embedded::postgres())
//!     .setup("CREATE TABLE job (id int PRIMARY KEY, state text, runs int);")
//!     .setup("INSERT INTO job VALUES (1, 'ready', 0);")
//!     .process("worker", |mut worker| async move { claim(&mut worker.session()).await })
//!     .count(2)
//!     .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
//!     .assert_violated("a job runs once");
//! assert_eq!(violation.schedule.events.len(), 4);
//! ```
//!
//! Both workers can find the job before either starts it, so this example expects a violation. Your
//! own test would call [`Verify::assert_holds`], which panics with the counterexample.
//!
//! # Properties
//!
//! | Method | Requirement |
//! | --- | --- |
//! | [`never`](Explorer::never) | The query returns no row in any committed state. |
//! | [`at_end`](Explorer::at_end) | The query returns no row once all processes have finished. |
//! | [`sometimes`](Explorer::sometimes) | The query returns a row in some state, which shows that the test reaches it. |
//! | [`guarantee`](Explorer::guarantee) | A built-in [`Guarantee`], such as the absence of races or deadlocks. The default ones apply to a test without a property. |
//! | [`check_effects`](CheckEffects::check_effects) | A closure accepts the [side effects](#side-effects) so far. |
//! | [`monitor`](Explorer::monitor) | A [`Monitor`], a state machine of your own, accepts every event. |
//!
//! A process that returns an error or panics is a violation too, so `assert!` works inside it.
//!
//! # Reading a failure
//!
//! With `assert_holds()` in a test named `no_job_runs_twice`, the first example fails as
//! follows. The *check* is the statement whose result went stale, and the *act* relied on it.
//!
//! ```text
//! violated: a job runs once  (postgres)
//!          no_job_runs_twice
//!          its query returned 1 row: (1)
//!
//! error[check-then-update]: violates `a job runs once`
//!   --> src/workers/claims.rs:21
//!    |
//! 15 |         .execute("SELECT id FROM job WHERE state = 'ready' LIMIT 1", &[])
//!    |         --- check: reads 1; worker-2 then updates job
//! 16 |         .await?;
//! ...
//! 21 |         .execute(
//!    |         ^^^ act: updates 1 row
//! 22 |             "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1",
//! 23 |             &[id],
//! 24 |         )
//!    |
//!    = Lost update: worker-1 overwrote a change that it had not seen
//!    = the HTML report shows all 4 steps
//! ```
//!
//! Two commands follow the counterexample. One sets `ROWLOCK_REPLAY` to rerun the test on this schedule
//! alone, for example in a debugger. The other, `rowlock replay`, runs the same statements on a
//! real server, if you have the `rowlock` command. With the feature `html`, the message also names an
//! HTML report that shows the rows and locks at each step.
//!
//! To learn more without editing the test, put options into the variable `ROWLOCK_OPTIONS`. `-v` shows
//! every step, `--html FILE` chooses the place of the HTML report, and `--confirm`, which needs the
//! feature `live`, also runs the counterexample on a real server.
//!
//! # Confirming on a real server
//!
//! With the feature `live`, `Confirm::assert_confirmed` takes the place of `assert_violated`. It
//! also runs the counterexample on a temporary server, and fails unless that server shows the
//! violation. PostgreSQL, MySQL and MariaDB must be installed, and the feature `live-sqlite` builds
//! SQLite in.
//!
//! ```
//! # #[cfg(feature = "live-sqlite")] {
//! use rowlock_embedded::{Confirm, DbError, Explorer, Session, Worker};
//!
//! async fn increment(mut worker: Worker) -> Result<(), DbError> {
//!     let mut session = worker.session();
//!     let read = session.execute("SELECT n + 1 FROM counter", &[]).await?;
//!     session.execute("UPDATE counter SET n = ?", &read.rows[0]).await.map(drop)
//! }
//!
//! Explorer::new(rowlock_embedded::sqlite())
//!     .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
//!     .process("worker", increment)
//!     .count(2)
//!     .at_end("no increment is lost", "SELECT n FROM counter WHERE n <> 2")
//!     .assert_confirmed("no increment is lost");
//! # }
//! ```
//!
//! # Side effects
//!
//! **Do not count side effects in a shared variable**, such as an `Arc<Mutex<_>>` or a mock. The
//! explorer does not run your code once per interleaving. It records what a process does after each
//! sequence of results, reuses the recording in every interleaving and for identical processes, and
//! reruns the code from the start when it needs to extend it. A shared counter therefore counts
//! those runs, and says nothing about any one interleaving.
//!
//! Instead, call [`Effect::record`] where the code would send an email, call a service or write to
//! a cache, typically from the test double of that service. The closures of [`CheckEffects`]
//! receive the effects of one interleaving, in order:
//!
//! ```
//! use rowlock_embedded::{CheckEffects, DbError, Effect, Explorer, Session, Verify, Worker};
//!
//! async fn send_receipt(mut worker: Worker) -> Result<(), DbError> {
//!     let mut session = worker.session();
//!     let mark = "UPDATE receipt SET sent = true WHERE NOT sent RETURNING id";
//!     for row in session.execute(mark, &[]).await?.rows.iter() {
//!         Effect::record(&worker.host, "email", row).await;
//!     }
//!     Ok(())
//! }
//!
//! let mailers = || {
//!     Explorer::new(rowlock_embedded::postgres())
//!         .setup("CREATE TABLE receipt (id int PRIMARY KEY, sent boolean);")
//!         .setup("INSERT INTO receipt VALUES (1, false);")
//!         .process("mailer", send_receipt)
//!         .count(2)
//!         .check_effects("at most one email", |emails| emails.len() <= 1)
//!         .check_effects_at_end("the email is sent", |emails| !emails.is_empty())
//! };
//! mailers().assert_holds();
//!
//! // If a process crashes between the update and the email, the email is lost.
//! let one_crash = rowlock_embedded::Bounds { crashes: 1, ..Default::default() };
//! mailers().bounds(one_crash).assert_violated("the email is sent");
//! ```
//!
//! Memory that belongs to one run of one process, such as a local variable, needs no special treatment.
//!
//! # Faults and time
//!
//! By default, nothing fails, and time passes only when a process sleeps. [`Bounds`] sets how many
//! crashes, terminated sessions, lost connections, cancellations and clock advances each run may
//! contain. The explorer tries them at every point:
//!
//! ```
//! use rowlock_embedded::{Bounds, DbError, Explorer, Session, Verify, Worker};
//!
//! /// Leases the job for 30 seconds and finishes it, without checking that the lease is still valid.
//! async fn work(mut worker: Worker) -> Result<(), DbError> {
//!     let mut session = worker.session();
//!     let lease = "UPDATE job SET lease = now() + interval '30 seconds'
//!                  WHERE runs = 0 AND (lease IS NULL OR lease < now())";
//!     if session.execute(lease, &[]).await?.affected == 1 {
//!         session.execute("UPDATE job SET runs = runs + 1", &[]).await?;
//!     }
//!     Ok(())
//! }
//!
//! Explorer::new(rowlock_embedded::postgres())
//!     .setup("CREATE TABLE job (lease timestamptz, runs int); INSERT INTO job VALUES (NULL, 0)")
//!     .process("worker", work)
//!     .count(2)
//!     .bounds(Bounds { clock: 2, ..Bounds::default() })
//!     .never("a job runs once", "SELECT runs FROM job WHERE runs > 1")
//!     .assert_violated("a job runs once");
//! ```
//!
//! # Running in production
//!
//! A service depends on `rowlock-claims`, whose `SqlxHost` runs the same `Session` code on a sqlx
//! pool, with TLS and without a simulator. For tests against a local server, the `live` feature has
//! sessions that also report notices and the columns of empty results:
//!
//! ```no_run
//! # #[cfg(feature = "live")]
//! # mod example {
//! use rowlock_embedded::live::{LiveHost, PostgresTarget};
//! use rowlock_embedded::{Host, Session};
//!
//! async fn work(url: &str) -> Result<(), Box<dyn std::error::Error>> {
//!     let host = LiveHost::new("worker", PostgresTarget::from_url(url)?);
//!     let mut session = host.connect().await?;
//!     session.execute("SELECT 1", &[]).await?; // or claim(&mut session)
//!     Ok(())
//! }
//! # }
//! ```
//!
//! `rowlock-claims` also has job queues, advisory-lock guards and transaction retries that are
//! written and checked in this way.
//!
//! # Limitations
//!
//! - A [`Verdict`] applies only within its [`Scope`]: these processes, these rows and these bounds.
//!   A search that reaches one of its [`Limits`], uses SQL that is not modeled, or finds no
//!   conflict between processes is inconclusive, and `assert_holds` fails.
//! - The code under test must be deterministic, and processes may share nothing but the database.
//!   Nondeterminism, such as iterating over a `HashMap`, is reported when it is detected.
//! - A process may await only its sessions, its host and its own tasks. To check code that awaits
//!   anything else, such as a timer of Tokio, use the crate `rowlock`.
//! - The number of states grows exponentially. Start with two processes and two rows.
//!   [`Explorer::random`] samples interleavings when an exhaustive search is too large.

#[cfg(feature = "live")]
mod confirm;
mod database;
mod describe;
mod effects;
mod output;
mod plans;
mod schedule;
mod setup;
mod test_options;
mod threads;
mod verify;

#[cfg(feature = "live")]
pub use confirm::{Confirm, ConfirmError};
#[cfg(feature = "sqlite")]
pub use database::sqlite;
#[cfg(feature = "mysql")]
pub use database::{mariadb, mariadb_version, mysql, mysql_version};
#[cfg(feature = "postgres")]
pub use database::{pooled_postgres, postgres, postgres_version};
pub use effects::{CheckEffects, Effect};
pub use rowlock_engine::database::{BoxedEngine, Engine, Response};
pub use rowlock_explorer::runtime::{SimHost, SimSession, SimTask};
pub use rowlock_explorer::{
    CommittedState, Control, DetailedExploration, ExploreError, Explorer, Failure, FnMonitor,
    Monitor, MonitorResult, Observation, ObservationKind, OnProgress, ProcessResult, ProcessSpec,
    Progress, Random, Reductions, ReplayResult, StepResult, Worker,
};
pub use rowlock_model::finding::{Finding, FindingKind, Subject};
pub use rowlock_model::inconclusive::{IncompleteReason, SearchStage, VacuousReason};
pub use rowlock_model::leftover::{Leftover, LeftoverKind};
pub use rowlock_model::note::{Note, NoteKind, Setting};
pub use rowlock_model::plan::{
    PlanChoice, PlanCoverage, PlanForcing, PlanMode, StatementPlan, UnexploredPlan,
};
pub use rowlock_model::preemption::{
    AdjacentLocks, LockStage, PausePoint, PointKind, PreemptionPoint, RequestedLock,
};
pub use rowlock_model::schedule::{
    Choice, Event, Granularity, ProcessId, Run, Schedule, SessionId,
};
pub use rowlock_model::scope::{BackendKind, Scope};
pub use rowlock_model::verdict::{
    Bounds, Counts, Exploration, Interleavings, Limits, Remainder, SqlOwner, Unsupported, Verdict,
    Violation,
};
pub use rowlock_model::version::{
    DatabaseName, DefaultVersions, MariaDbVersion, MySqlVersion, PostgresVersion, ServerVersion,
    VersionError,
};
pub use rowlock_model::{
    BatchResult, Column, DbError, Dialect, Elapsed, ErrorClass, Guarantee, Host, Isolation, Notice,
    Outcome, Property, QueryResult, Row, Session, Task, TransactionStatus, Value,
};
pub use setup::SetupFile;
pub use threads::Threads;
pub use verify::Verify;

/// The types of the simulated servers, for options that `postgres()` and the other constructors
/// do not offer. For example, `MySql::new(Flavor::MARIADB_11_8.with_snapshot_isolation(false))`.
pub mod servers {
    pub use rowlock_engine::pooler::Pooler;
    #[cfg(feature = "mysql")]
    pub use rowlock_mysql::{MySql, flavor::Flavor};
    #[cfg(feature = "postgres")]
    pub use rowlock_postgres::Postgres;
    #[cfg(feature = "sqlite")]
    pub use rowlock_sqlite::Sqlite;
}

/// Sessions on real servers, and the results of [`Confirm`].
#[cfg(feature = "live")]
pub mod live {
    #[cfg(feature = "live-sqlite")]
    pub use rowlock_real::SqliteTarget;
    pub use rowlock_real::{
        Connector, LiveHost, LiveSession, LiveTask, MySqlTarget, PostgresTarget, UrlError,
    };
    pub use rowlock_reports::real::ConfirmationReport;
    pub use rowlock_scenarios::replay::Confirmation;
    pub use rowlock_scenarios::replay::free::Evidence;
}

/// The code that this crate shares with `rowlock-pipeline`, so that a test and the command write the same
/// files and confirm in the same way. Not stable.
#[doc(hidden)]
pub mod internals {
    #[cfg(feature = "live")]
    pub use crate::database::{harness, simulator};
    pub use crate::plans::with_default_mode;
    pub use crate::schedule::{schedule_file, schedule_file_name};

    /// The writing of files.
    pub mod output {
        #[cfg(feature = "html")]
        pub use crate::output::write_html_report;
        pub use crate::output::{file, write_markup, write_schedule};
    }

    /// The variable `ROWLOCK_OPTIONS`.
    pub mod test_options {
        pub use crate::test_options::{HtmlFiles, VARIABLE, words};
    }

    /// The confirmation of counterexamples on real servers.
    #[cfg(feature = "live")]
    pub mod confirm {
        pub use crate::confirm::replay::replay_with_retries;
        pub use crate::confirm::selected::{SelectedCase, report_case};
        pub use crate::confirm::statements::{ReplayedStatements, confirm_statements, real_wait};
        pub use crate::confirm::target::{parse_target, postgres_url, target_for};
    }
}
