//! Checks the cases of scenario files, as `rowlock check` and `rowlock run` do.
//!
//! [`rowlock_embedded::run::check_case`] runs the search of one case on a simulator. [`check()`] also compares
//! the verdict with the file's expectation, confirms a counterexample on a real server, tries fixes
//! and runs the pinned schedules. A [`Suite`] does all that for several files.

pub(crate) mod backend;
pub(crate) mod check;
mod cross_check;
mod fallback;
pub(crate) mod fixes;
mod live;
mod locations;
mod options;
mod origin;
pub(crate) mod real;
pub(crate) mod suite;
pub(crate) mod tasks;

pub(crate) use rowlock_embedded::internals::run::{
    Attempt, Outlines, Rejected, attempt, cross_check_obstacle,
};
pub(crate) use rowlock_embedded::run::{
    Case, CaseOutcome, ExploreOptions, Failure, FileError, HttpRequest, ProgramScenario, Scenario,
    ScheduleFile, SearchMode, ServiceAddress, Services, Setup, Source, Supervision, parse_duration,
    schedule_file, schedule_file_name,
};
pub use rowlock_reports::check::CaseReport;
pub use rowlock_scenarios::scenario::json_schema;

pub use check::check;
pub use options::{CheckOptions, Observer, RealServer, ReplayHints, TryFixes};
pub use origin::Origin;
pub use suite::{SelectedFile, Suite, SuiteEvent};
