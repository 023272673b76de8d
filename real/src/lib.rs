//! Live servers: sessions over sqlx, throwaway servers, and a stage on which schedules are run.
//!
//! * [`RealSession`] and [`RealHost`] are the seam of `rowlock-model` on a real server and tokio.
//! * [`server`] starts servers that are gone when dropped.
//! * [`LiveBench`] runs PostgreSQL's isolation specs.
//! * [`RealStage`] runs schedules: it knows, by asking the server, which session is blocked.
//!
//! Nothing here runs against a database that is not ours or not marked as disposable (see
//! [`Target`]), and no message repeats a password.

mod directory;
mod error;
mod harness;
mod host;
mod iso;
mod mysql;
mod postgres;
pub mod server;
mod session;
mod spec_harness;
mod sqlite;
mod statement;
mod tap;
mod target;

pub use error::UrlError;
pub use harness::{DeadlockTimeouts, LiveHarness};
pub use host::{LiveHost, LiveTask};
pub use mysql::MySqlTarget;
pub use postgres::PostgresTarget;
pub use session::LiveSession;
pub use spec_harness::LiveSpecHarness;
pub use sqlite::{Journal, SqliteTarget};
pub use target::{Connector, Target, TargetError};
