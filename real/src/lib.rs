//! Drivers for live database servers: sessions, temporary servers, and harnesses that run
//! schedules on them.
//!
//! * [`LiveSession`] and [`LiveHost`] implement the `Session` and `Host` traits of `rowlock-model`
//!   on a live server and tokio.
//! * [`server`] starts temporary servers that are removed on drop.
//! * [`LiveSpecHarness`] runs PostgreSQL's isolation specs.
//! * [`LiveHarness`] runs schedules, querying the server to find out which sessions are blocked.
//! * [`proxy`] schedules the requests of unmodified programs on PostgreSQL or MySQL.
//! * [`search`] chooses their orders, and checks the runs.
//! * [`confirm`] runs them in the order of a counterexample of the simulator.
//! * [`episodes`] runs the episodes of workers.
//!
//! The harnesses only use databases that this crate created or that are marked as disposable (see
//! [`Target`]). On the former, SQL runs in a [`Sandbox`]. No error message contains a password.

mod activity;
mod busy;
mod client;
pub mod confirm;
mod connection_url;
mod directory;
pub mod episodes;
mod error;
mod halt;
mod harness;
mod host;
mod mysql;
mod postgres;
pub mod proxy;
mod sandbox;
pub mod search;
pub mod server;
mod session;
mod spec_harness;
mod sqlite;
mod target;

pub use directory::private_directory;
pub use error::UrlError;
pub use harness::{DeadlockTimeouts, LiveHarness};
pub use host::{LiveHost, LiveTask};
pub use mysql::MySqlTarget;
pub use postgres::PostgresTarget;
pub use sandbox::{Sandbox, sandbox_has_denied};
pub use session::LiveSession;
pub use spec_harness::LiveSpecHarness;
pub use sqlite::{Journal, SqliteTarget};
pub use target::{Connector, Target, TargetError};

/// Returns whether this crate, which contains the database client of the claim benchmark, was
/// compiled with optimization. Without it, a benchmark measures the client instead of the server.
pub fn is_optimized() -> bool {
    env!("ROWLOCK_REAL_OPT_LEVEL") != "0"
}
