//! The options of a check, and the observer of its progress.

use std::path::PathBuf;
use std::time::Duration;

use rowlock_reports::policy::Policy;
use rowlock_scenarios::scenario::{Case as ScenarioCase, Expectation};

use super::{ExploreOptions, Origin, SearchMode};
use crate::html::HtmlReport;
use crate::input::CaseFilter;
use crate::live::{Sandbox, Target};
use crate::report::Case;
use crate::{Exploration, Progress, Random, Violation, route};

/// Options for [`check`](super::check()) and for a [`Suite`](super::Suite).
#[derive(Clone, Debug, Default)]
pub struct CheckOptions {
    /// The options of each search.
    pub explore: ExploreOptions,
    /// The real server to explore on, in place of the simulator.
    pub real: Option<Target>,
    /// Whether a temporary server may assist the simulator.
    pub real_server: RealServer,
    /// Whether to rerun the simulator's counterexamples on a real server: the built-in SQLite, a
    /// temporary server of the case's database, or `ROWLOCK_POSTGRES_URL` if that is set.
    pub confirm: bool,
    /// Whether a case with programs is `incomplete` instead of `holds` if this system cannot supervise
    /// them, unless the user has turned the supervisor off.
    pub requires_supervisor: bool,
    /// The findings for which fixes are tried.
    pub fixes: TryFixes,
    /// Which findings are accepted, and which of the others fail.
    pub policy: Policy,
    /// Whether the SQL runs without the rights of a superuser on a temporary server.
    pub sandbox: Sandbox,
    /// The number of searches that run at the same time. If `None`, it is the number of cores, or 1
    /// if there are external programs, which may share files or ports.
    pub jobs: Option<usize>,
    /// The directory to which each counterexample is written as a schedule file.
    pub write_schedules: Option<PathBuf>,
    /// The report that the results are added to.
    pub html: HtmlReport,
    /// The counterexamples whose report says how to replay them.
    pub replay_hints: ReplayHints,
    /// Where the scenarios come from, which determines the wording of hints.
    pub origin: Origin,
    /// The arguments of `rowlock run`, from which the command that repeats a finding is derived.
    pub arguments: Vec<String>,
    /// Whether reports include wall-clock times, which differ between runs.
    pub timings: bool,
    /// The cases that a suite selects.
    pub filter: CaseFilter,
    /// The number of consecutive seeds that a suite runs each case with. If set, each result is
    /// labeled with its seed. Requires [`SearchMode::Random`] or external programs.
    pub seeds: Option<u16>,
}

impl CheckOptions {
    /// Returns whether a case is searched on a real database from the start.
    pub(crate) fn needs_real(&self, case: &super::Case) -> bool {
        self.real.is_some() || case.has_programs_on_sqlite()
    }

    /// Returns the options of the random search, if that is the mode.
    pub(crate) fn random(&self) -> Option<Random> {
        match self.explore.search {
            SearchMode::Random(random) => Some(random),
            _ => None,
        }
    }

    /// Returns whether the search of a case must go on after a violation, which may be accepted.
    pub(crate) fn keeps_going(&self, case: &ScenarioCase) -> bool {
        case.expect == Expectation::Holds && self.policy.may_accept_violation(&route::of_case(case))
    }

    /// Removes the accepted findings from the result of a case, and returns them. A case whose file
    /// expects anything but `holds` is compared with that alone.
    pub(crate) fn take_accepted(
        &self,
        case: &ScenarioCase,
        found: &mut Exploration,
    ) -> Vec<Violation> {
        if case.expect != Expectation::Holds {
            return Vec::new();
        }
        self.policy.take_accepted(found, &route::of_case(case))
    }

    /// Returns whether a case holds once its accepted findings are removed.
    pub(crate) fn holds(&self, case: &ScenarioCase, found: &Exploration) -> bool {
        let mut rest = found.clone();
        self.take_accepted(case, &mut rest);
        rest.verdict == crate::Verdict::Holds
    }

    /// Returns the first seed of a case.
    pub(crate) fn seed(&self, case: &ScenarioCase) -> u64 {
        match self.random() {
            Some(random) => random.seed,
            None => self.explore.seed(case),
        }
    }
}

/// Whether a check uses a temporary server without being asked to by [`CheckOptions::real`] or
/// [`CheckOptions::confirm`]. Such a server is never one that a URL names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RealServer {
    /// A server is used where it helps, if one is installed.
    #[default]
    Auto,
    /// As `Auto`, but it is an error if that server is missing.
    Always,
    /// No server is used, so the result does not depend on what is installed.
    Never,
}

/// The findings of a simulator for which [`fixes`](super::CaseReport::fixes) are tried. Each change
/// takes another search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TryFixes {
    /// None of them.
    #[default]
    Never,
    /// None of them, but those that the file does not expect get unchecked advice, which takes no runs.
    AdviceOnly,
    /// Those that the file does not expect.
    Auto,
    /// All of them.
    Always,
}

/// The counterexamples that get a [`replay_hint`](super::CaseReport::replay_hint). Without
/// [`CheckOptions::write_schedules`], their schedules are saved in the temporary directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayHints {
    /// None of them.
    #[default]
    Never,
    /// Those of cases that did not succeed, and all if only one file is checked.
    Relevant,
    /// All of them.
    Always,
}

/// Receives the progress of a check, from any of its threads. `()` ignores it.
pub trait Observer: Sync {
    /// Is called periodically during the search of `case`, which has run for `elapsed`.
    fn update(&self, _case: &Case, _progress: &Progress, _elapsed: Duration) {}

    /// Is called before an operation that can be slow and reports no progress.
    fn announce(&self, _activity: &str) {}

    /// Is called with the reason why a check will take much longer than the user expects. Unlike
    /// progress, it also belongs in a log.
    fn notify(&self, _notice: &str) {}

    /// Is called after each case, or in a shard after each task.
    fn advance(&self) {}
}

impl Observer for () {}
