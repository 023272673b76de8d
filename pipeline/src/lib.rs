//! The work of each subcommand of `rowlock`. The functions return their results as data, which the
//! crate `rowlock-cli` prints.
//!
//! This crate has no stable API. A Rust test needs the crate `rowlock` or `rowlock-embedded` instead.
//!
//! These modules carry out a check:
//!
//! * `run` takes each case from its search to its report.
//! * `backend` hides whether a simulator or a real server searches the case.
//! * `simulation` runs the stages of a check on a simulator.
//! * `episodes` divides a budget among the episodes of workers, on either backend.
//! * `events` notices an event that was meant for a property, but does not match its pattern.
//! * `fixes` derives changes that may remove a violation, and tries them.
//! * `saved_order` repeats the run of an earlier violation.
//! * `shard` divides a check among several machines, and merges the results.
//! * `scan` derives cases from a test suite.

mod backend;
pub mod baseline;
mod database;
mod episodes;
mod events;
mod failure;
mod fault_table;
mod fixes;
mod html;
pub mod input;
pub mod last_scan;
pub mod live;
pub mod locks;
pub mod replay;
mod route;
pub mod run;
pub mod sanitize;
mod saved_order;
pub mod scan;
pub mod serve;
pub mod settings;
pub mod shard;
mod simulation;
pub mod supervise;

use rowlock_embedded::internals::output;
use rowlock_embedded::{
    BoxedEngine, Counts, DbError, DefaultVersions, ErrorClass, Event, Exploration,
    IncompleteReason, Note, Scope, SessionId, Setting, VacuousReason, Value,
};
// The types that options and results consist of.
pub use rowlock_embedded::{
    Bounds, DatabaseName, Dialect, Granularity, Guarantee, Isolation, Limits, PlanMode, Progress,
    Random, Reductions, ServerVersion, Threads, Verdict, Violation,
};
pub use rowlock_model::work::Budget;

/// The results of checks and replays, and their rendering as text, JSON, JUnit XML or HTML.
pub mod report {
    pub use rowlock_reports::{
        Case, CaseResult, Columns, Diagnostic, Palette, RenderOptions, Tally, Timeline, json,
        terminal,
    };

    pub use crate::html::HtmlReport;
    pub use crate::sanitize::write_sanitized;
    pub use rowlock_embedded::internals::output::write_markup;
    pub use rowlock_reports::check::{
        CaseReport, FileReport, Problem, ProblemKind, RunReport, detail, github, junit, overview,
        sarif,
    };
    pub use rowlock_reports::real::ConfirmationReport;
    pub use rowlock_reports::status::Status;
    pub use rowlock_reports::terminal::CrossCheck;
    pub use rowlock_reports::{fixes, policy, replay, saved_order, scan, show, unforced};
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
