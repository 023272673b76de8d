//! The interface through which a scan runs the user's tests, whichever recorder observes them.

use std::collections::BTreeSet;

use rowlock_reports::layout::pluralize;

use super::capture::Test;
use super::diff::{BaseCopy, Entered};
use super::state::States;
use crate::run::Failure;

/// The code that a pass runs: the working directory, or the base of a change.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub(super) base: Option<&'a BaseCopy<'a>>,
    /// Reads its databases. Each version has its own, because tables with equal columns can differ in a
    /// constraint.
    pub(super) states: &'a States,
}

/// One run of the test suite, or of a part of it.
pub(super) struct Pass<'a> {
    pub(super) version: Version<'a>,
    /// The names of the tests to run, in order. `None` stands for all tests in their usual order.
    pub(super) tests: Option<Vec<&'a str>>,
    /// Those of them whose requests are recorded with their rows, so that they can be raced. With `None`,
    /// all requests are only noted.
    pub(super) recorded: Option<BTreeSet<&'a str>>,
    /// Why the tests run, as words that complete "in order to" in the line of progress.
    pub(super) aim: &'static str,
}

impl Pass<'_> {
    /// Describes the pass for the user, unless it is the first, whose output they see.
    pub(super) fn purpose(&self) -> Option<String> {
        let tests = match (&self.tests, self.version.base) {
            (Some(tests), _) => pluralize(tests.len() as u64, "test"),
            (None, Some(_)) => "all tests".to_owned(),
            (None, None) => return None,
        };
        let place = if self.version.base.is_some() {
            "on the base commit"
        } else {
            "again"
        };
        let aim = self.aim;
        Some(format!("Running {tests} {place}, in order to {aim}"))
    }
}

/// Gets each test that a pass has noted or recorded, and returns whether the pass is to go on. The test
/// waits for that.
pub(super) type Receiver<'a> = dyn Fn(Test) -> bool + Sync + 'a;

/// What a recorder has to say after a pass.
#[derive(Clone, Debug, Default)]
pub(super) struct Remarks {
    /// Why requests may be missing, possibly followed by lines of output.
    pub(super) problem: Option<String>,
    /// Sentences for the summary.
    pub(super) notes: BTreeSet<String>,
}

/// Returns a message, followed by the last lines of a program's output.
pub(super) fn with_output(message: &str, output: &str) -> String {
    const LINES_SHOWN: usize = 100;
    let lines = output.trim_end().lines();
    let skipped = lines.clone().count().saturating_sub(LINES_SHOWN);
    let tail = lines.skip(skipped).flat_map(|line| ["\n  ", line]);
    message.to_owned() + &String::from_iter(tail)
}

/// The changes of the application since the base, as far as a recorder can follow them.
#[derive(Clone, Debug, Default, serde::Deserialize)]
pub(super) struct Edits {
    /// The functions that are new, changed or removed. The recorder reports which of them each request runs.
    pub(super) functions: BTreeSet<String>,
    /// Whether anything else has changed, such as a model, a migration or a setting.
    pub(super) has_others: bool,
}

/// A test suite together with its recorder.
pub(super) trait Suite {
    /// Returns whether the suite consists of tests that can run one by one, and that have the same names in
    /// both versions. A recorded request of such a test holds a paused process.
    ///
    /// Otherwise it is a command that runs as a whole. Its traffic is recorded once for each version, and
    /// later passes cost nothing.
    fn has_named_tests(&self) -> bool;

    /// Changes to the directory of a version for its passes and races, until the result is dropped.
    fn enter(&self, version: Version<'_>) -> Result<Option<Entered>, Failure> {
        version.base.map(BaseCopy::enter).transpose()
    }

    /// Runs a pass. The first one notes all tests of the working directory.
    ///
    /// # Errors
    /// Fails if the scan cannot continue. Tests that do not start are reported in [`Remarks::problem`] instead.
    fn run(&mut self, pass: &Pass<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure>;

    /// Returns what has changed since the base. It is called after the first pass.
    fn edits(&self) -> Edits;
}
