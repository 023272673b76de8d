//! Parsers for scenario and schedule files, and the `Harness` abstraction that replays them on the
//! simulator or a live server.
//!
//! The formats are described in `docs/reference/scenario.md` and `docs/reference/formats.md`.

pub mod actor;
pub mod binding;
pub mod expr;
pub mod files;
pub mod format;
pub mod harness;
pub mod monitor;
pub mod pinned;
pub mod replay;
pub mod report;
pub mod scenario;
pub mod schedule;
pub mod script;
pub mod setup;
pub mod source;
pub mod spec;
pub mod unclear_lines;
pub mod versions;

pub use scenario::{Case, Scenario};
pub use source::{FileError, Source};

/// The maximum number of processes, and of sessions, in a case or a schedule. Their ids have 8
/// bits, and the setup and the queries of properties also need some.
pub const SESSIONS_MAX: usize = 200;
