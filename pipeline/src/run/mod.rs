//! Checks the cases of scenario files, as `rowlock check` and `rowlock run` do.
//!
//! [`check_case`] runs the search of one case on a simulator. [`check()`] also compares
//! the verdict with the file's expectation, confirms a counterexample on a real server, tries fixes
//! and runs the pinned schedules. A [`Suite`] does all that for several files.

pub(crate) mod check;
mod clock_use;
mod confirm_episode;
mod cross_check;
mod fallback;
pub(crate) mod forks;
mod locations;
mod older_version;
mod options;
pub(crate) mod origin;
pub(crate) mod real;
mod recheck;
mod replays;
pub(crate) mod servers;
mod slow_services;
pub(crate) mod suite;
pub(crate) mod tasks;
mod test_place;

pub use rowlock_embedded::internals::{schedule_file, schedule_file_name, test_options};
pub use rowlock_model::program::Supervision;
pub use rowlock_program::Cost;
pub use rowlock_reports::check::CaseReport;
pub use rowlock_scenarios::files::allow_outside_files;
pub use rowlock_scenarios::scenario::json_schema;
pub use rowlock_scenarios::scenario::{
    HttpRequest, ProgramProperty, ProgramScenario, ServiceAddress, Services, parse_duration,
    parse_milliseconds,
};
pub use rowlock_scenarios::schedule::ScheduleFile;
pub use rowlock_scenarios::setup::Setup;
pub use rowlock_scenarios::{Case, FileError, Scenario, Source};
pub use rowlock_wire::explore::ProgramLimits;

pub use crate::failure::Failure;
pub use crate::saved_order::SavedOrder;
pub(crate) use crate::simulation::attempt::{
    Attempt, Outlines, Rejected, attempt, cross_check_obstacle,
};
pub use crate::simulation::debugging::Debugging;
pub use crate::simulation::listener::Stage;
pub use crate::simulation::{CaseOutcome, ExploreOptions, SearchMode, check_case};
pub use check::check;
pub use options::{CheckOptions, Observer, RealServer, ReplayHints, TryFixes};
pub use origin::Origin;
pub use replays::TestCheck;
pub use suite::{SelectedFile, Suite, SuiteEvent};
pub use test_place::TestPlace;
