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
use crate::supervise::Stopwatch;
use crate::{Exploration, Limits, Progress, Random, Violation, route};

/// Options for [`check`](super::check()) and for a [`Suite`](super::Suite).
#[derive(Clone, Debug, Default)]
pub struct CheckOptions {
    /// The options of each search.
    pub explore: ExploreOptions,
    /// The time used so far. The time limit in `explore` applies to all cases together.
    pub stopwatch: Stopwatch,
    /// The real server to explore on, in place of the simulator.
    pub real: Option<Target>,
    /// Whether a temporary server may assist the simulator.
    pub real_server: RealServer,
    /// Whether to rerun the simulator's counterexamples on a real server: the built-in SQLite, a
    /// temporary server of the case's database, or `ROWLOCK_POSTGRES_URL` if that is set.
    pub confirm: bool,
    /// Whether a case with programs is `incomplete` instead of `holds` if this system cannot run
    /// them under the supervisor, which controls their clocks and timers. This has no effect if the
    /// user has turned the supervisor off.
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
    /// The arguments of `rowlock run` or `rowlock check`, which the command that replays a violation repeats.
    pub arguments: Vec<String>,
    /// The test that makes this check, if it is one in Rust, Python or Node.js.
    pub test: Option<super::TestCheck>,
    /// Whether reports include wall-clock times, which differ between runs.
    pub timings: bool,
    /// The cases that a suite selects.
    pub filter: CaseFilter,
    /// The number of consecutive seeds that a suite runs each case with. If set, each result is
    /// labeled with its seed. Requires [`SearchMode::Random`] or external programs.
    pub seeds: Option<u16>,
}

impl CheckOptions {
    /// Returns the limits of a search that starts now.
    pub(crate) fn remaining_limits(&self) -> Limits {
        self.stopwatch.remaining(&self.explore.limits)
    }

    /// Returns why no further case may start, as after an interrupt or the time limit.
    pub fn stop_reason(&self) -> Option<&'static str> {
        self.stopwatch.stop_reason(&self.explore.limits)
    }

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

    /// Returns whether the search of a case must continue after a violation. That is necessary if
    /// the baseline might accept the violation, which could otherwise hide another one.
    pub(crate) fn keeps_going(&self, case: &ScenarioCase) -> bool {
        case.expect == Expectation::Holds && self.policy.may_accept_violation(&route::of_case(case))
    }

    /// Removes the findings that the baseline accepts from the result of a case, and returns them.
    /// If the file expects any verdict other than `holds`, the baseline does not apply and nothing
    /// is removed.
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

/// Selects the findings for which [`fixes`](super::CaseReport::fixes) are tried. Each candidate fix
/// requires another search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TryFixes {
    /// No fix is tried, and no advice is given.
    #[default]
    Never,
    /// No fix is tried. Findings that the file does not expect get unverified advice, which needs
    /// no further runs.
    AdviceOnly,
    /// Fixes are tried for the findings that the file does not expect.
    Auto,
    /// Fixes are tried for all findings, including those that the file expects.
    Always,
}

/// The counterexamples that get a [`replay_hint`](super::CaseReport::replay_hint). Without
/// [`CheckOptions::write_schedules`], their schedules are saved in the temporary directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayHints {
    /// No counterexample gets a hint.
    #[default]
    Never,
    /// The counterexamples of cases that did not succeed get a hint. If only one file is checked,
    /// all do.
    Relevant,
    /// Every counterexample gets a hint.
    Always,
}

/// Receives the progress of a check, from any of its threads. `()` ignores it.
pub trait Observer: Sync {
    /// Is called periodically during the search of `case`, which has run for `elapsed`.
    fn update(&self, _case: &Case, _progress: &Progress, _elapsed: Duration) {}

    /// Is called before an operation that can be slow and reports no progress.
    fn announce(&self, _activity: &str) {}

    /// Is called with the reason why a check will take much longer than the user expects. Unlike a
    /// progress update, this notice should also be shown if the output goes to a log.
    fn notify(&self, _notice: &str) {}

    /// Is called when a check of programs begins a stage, and with `None` after its last one. The
    /// text of a stage changes as the check uses its budget, so display it anew from time to time.
    fn stage(&self, _stage: Option<super::Stage>) {}

    /// Is called after each case, or in a shard after each task.
    fn advance(&self) {}
}

impl Observer for () {}
