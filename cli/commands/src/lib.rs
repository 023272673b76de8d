//! The work of each subcommand of `rowlock`. The functions return their results as data, which the
//! crate `rowlock-cli` prints.
//!
//! A Rust test of database code needs only the library [`rowlock`], on which this crate builds.
//! Unlike that library, this crate has no stable API.

pub mod baseline;
pub mod bench;
mod database;
mod html;
pub mod input;
pub mod locks;
pub mod replay;
mod route;
pub mod run;
pub mod scan;
pub mod serve;
pub mod settings;
pub mod shard;

use rowlock_embedded::internals::output;
use rowlock_embedded::{
    BoxedEngine, Counts, DatabaseName, DbError, DefaultVersions, Dialect, ErrorClass, Event,
    Exploration, Granularity, Host, IncompleteReason, Isolation, Limits, Note, PlanMode, Progress,
    QueryResult, Random, Scope, ServerVersion, Session, SessionId, Setting, Threads, VacuousReason,
    Value, Verdict, Violation, claims, live, sanitize, supervise,
};

/// The results of checks and replays, and their rendering as text, JSON, JUnit XML or HTML.
pub mod report {
    pub use rowlock_reports::{
        Case, CaseResult, Columns, Diagnostic, Palette, RenderOptions, Tally, Timeline, json,
        terminal,
    };

    pub use crate::html::HtmlReport;
    pub use rowlock_embedded::internals::output::{write_markup, write_sanitized};
    pub use rowlock_reports::check::{
        CaseReport, FileReport, Problem, ProblemKind, RunReport, detail, github, junit, overview,
        sarif,
    };
    pub use rowlock_reports::real::ConfirmationReport;
    pub use rowlock_reports::status::Status;
    pub use rowlock_reports::terminal::CrossCheck;
    pub use rowlock_reports::{fixes, policy, replay, scan, show, unforced};
    pub use rowlock_scenarios::replay::Confirmation;
    pub use rowlock_scenarios::replay::free::Evidence;

    /// Styles and aligns text as the reports do.
    pub mod text {
        pub use rowlock_program::shell_word;
        pub use rowlock_reports::layout::{
            padding, pluralize, truncate, width, with_separators, wrap,
        };
        pub use rowlock_reports::style::paint;
    }
}
