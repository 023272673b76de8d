//! Finds race conditions in Rust code that talks to PostgreSQL, MySQL, MariaDB or SQLite.
//!
//! A test names some clients and a property. Rowlock runs the clients against a simulated server, in
//! every order of their statements that can matter, and fails with a run that violates the property.
//! The clients are your own code, with any driver, and with its pools, tasks and timers.
//!
//! ```no_run
//! rowlock::postgres()
//!     .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
//!     .client("worker", |db| async move {
//!         let pool = sqlx::PgPool::connect(db.url()).await?;
//!         let n: i32 = sqlx::query_scalar("SELECT n FROM counter").fetch_one(&pool).await?;
//!         sqlx::query("UPDATE counter SET n = $1").bind(n + 1).execute(&pool).await?;
//!         Ok(())
//!     })
//!     .count(2)
//!     .at_end("both count", "SELECT n FROM counter WHERE n <> 2")
//!     .assert_holds(); // Fails, because both workers can read 0.
//! ```
//!
//! [`Explorer`] has all the methods. Without a property, Rowlock compares each run with running the
//! clients one after another. For code that is written against Rowlock's own `Session` trait,
//! use the crate `rowlock-embedded` instead.
//!
//! # The command
//!
//! This crate is small, because the `rowlock` command does the work. It uses the first of these:
//!
//! 1. The executable that the environment variable `ROWLOCK_BIN` names.
//! 2. If the crate is a path dependency, the fastest build of the command in that clone.
//! 3. The `rowlock` in `PATH`.
//!
//! If the command is missing or of another version, the test fails at once with the line that builds or
//! installs it. It also fails if the fastest build in the clone is older than one of its sources, a
//! manifest or the lock file. Of an executable in `ROWLOCK_BIN` or `PATH`, only the version is checked.
//!
//! Closures need Linux, and virtual time needs x86-64 or ARM64. On another processor, a pass is
//! inconclusive unless `ROWLOCK_SUPERVISOR=off` accepts real clocks. That setting turns virtual time off
//! on every machine, so `holds` then covers no timeout and no expiring lease.
//!
//! The command also reads its other variables, such as `ROWLOCK_MAX_TIME`, and the file
//! `rowlock-baseline.txt` in the current directory. A finding of a built-in check that this file lists
//! does not count against `holds`. A violation of your own property always does.
//!
//! # A closure is a process
//!
//! Rowlock starts the test executable again for each run of a client, and calls the closure in place of
//! `main`. The process has its own memory, and starts in the current directory of the test. Therefore:
//!
//! - A closure cannot capture variables. Pass a value with [`Explorer::client_with`], or the name and
//!   number of its process with [`Explorer::numbered_client`].
//! - Static variables have their initial values in each process, and the test never sees a change to
//!   them. A mock must call [`report`] instead of counting its calls.
//! - The closure must initialize global state, such as a logger, even if the test has done so.
//! - The process exits when the closure returns, and does not wait for spawned tasks.
//! - A client can connect only to the database of the check, unless you
//!   [allow a service](Explorer::allow_services).
//!
//! A closure can be asynchronous or blocking, as for Diesel; see [`Function`]. An asynchronous one runs
//! on a current-thread runtime. Code that needs a multi-thread runtime, such as `block_in_place`, creates
//! one in a blocking closure:
//!
//! ```no_run
//! # async fn work(_: &str) -> sqlx::Result<()> { Ok(()) }
//! # let _ =
//! rowlock::postgres().client("worker", |db| {
//!     let runtime = tokio::runtime::Builder::new_multi_thread()
//!         .worker_threads(1)
//!         .enable_all()
//!         .build()?;
//!     runtime.block_on(work(db.url()))?;
//!     Ok(())
//! })
//! # ;
//! ```
//!
//! # Time and faults
//!
//! The clocks of the clients and of the server are virtual, so a sleep of an hour takes no time. By
//! default, Rowlock also explores a delay anywhere in a run, which is how a lease expires or a timeout
//! fires. [`faults`](Explorer::faults) selects others, such as crashes. The verdict `holds` covers only
//! the runs within these bounds, which it prints as its scope. Every check ends within a
//! [`budget`](Explorer::budget) of work.
//!
//! # Workers that never exit
//!
//! An exhaustive search needs clients that end. If a worker has a graceful shutdown, give it
//! [`Database::idle`]. Each worker then drains the queue, finishes its handlers, and exits:
//!
//! ```no_run
//! # async fn serve(_: &str, _: impl Future<Output = ()>) -> sqlx::Result<()> { Ok(()) }
//! rowlock::postgres()
//!     .setup_file("migrations")
//!     .setup("INSERT INTO job (id) VALUES (1), (2)")
//!     .client("worker", |db| async move { serve(db.url(), db.idle()).await })
//!     .count(2)
//!     .faults("delay,crash")
//!     .never("delivered once", "SELECT job_id FROM delivery GROUP BY 1 HAVING count(*) > 1")
//!     .assert_holds();
//! ```
//!
//! Such a check does not cover work that needs a later poll, such as a retry or the recovery of a crashed
//! worker's job. For that, and for a worker without a graceful shutdown, call
//! [`enqueue`](Explorer::enqueue) and [`handled`](Explorer::handled). Rowlock then also keeps the workers
//! running, gives them jobs, and injects each kind of fault after each of their writes. That covers only
//! some of the runs, so it has an assertion of its own:
//!
//! ```no_run
//! # async fn serve(_: &str, _: impl Future<Output = ()>) -> sqlx::Result<()> { Ok(()) }
//! rowlock::postgres()
//!     .setup_file("migrations")
//!     .enqueue("INSERT INTO job (id) VALUES ({n})")
//!     .client("worker", |db| async move { serve(db.url(), std::future::pending()).await })
//!     .count(2)
//!     .handled("mail {n} sent")
//!     .assert_no_violation();
//! ```
//!
//! # Reading a failure
//!
//! A failed assertion prints the run and the output of its clients. For a race, it names the
//! *check*, the statement whose result became stale, and the *act*, the statement that relied on it.
//! Their source lines need debug information, which Cargo's default profile for tests has.
//!
//! The report ends with a command that sets `ROWLOCK_REPLAY` to run only the failing order. Such a
//! replay never passes. [`assert_holds`](Explorer::assert_holds) and
//! [`assert_no_violation`](Explorer::assert_no_violation) also save the order in the package's directory
//! `rowlock-regressions`. Later runs try it first, and search as usual if it no longer fails. Commit that
//! directory, or set `ROWLOCK_REGRESSIONS=off`.
//!
//! To examine a failure without editing the test, put options of the command into a variable, as in
//! `ROWLOCK_OPTIONS='-v --confirm --html report.html' cargo test claims_once`.
//!
//! A debugger cannot attach to a process that Rowlock supervises. Instead, run the test with a variable
//! such as `ROWLOCK_DEBUG=worker-1`. Rowlock then prints the command line of that client, for you to
//! start in a debugger, and gives it the replies that it got in the counterexample.
//!
//! To rule out a mistake of the simulator, add [`confirm`](Explorer::confirm). To examine a result in
//! code, call [`check`](Explorer::check), which returns an [`Outcome`].

mod command;
mod explorer;
mod function;
mod harness;
mod idle;
mod locate;
mod outcome;
mod process;
mod scenario;
#[cfg(all(target_os = "linux", not(miri)))]
mod stack_logger;
/// A closure can run as a process only on Linux, so there are no call stacks to log elsewhere.
#[cfg(not(all(target_os = "linux", not(miri))))]
mod stack_logger {
    pub(crate) fn watch_sockets() {}

    pub(crate) async fn find_waker_tables() {}
}
mod start;

pub use explorer::{Explorer, mariadb, mysql, postgres, sqlite};
pub use function::Function;
pub use outcome::{Confirmation, Error, Location, Outcome, Verdict};
pub use process::{Database, Identity, report, try_report};

/// Runs the examples in the README, which has a different path in the repository and in a package.
#[cfg(all(doctest, target_os = "linux"))]
#[doc = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", env!("CARGO_PKG_README")))]
struct Readme;
