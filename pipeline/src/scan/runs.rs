//! Runs the tests, and passes their requests to the workers.
//!
//! A scan races the requests of the user's own run of the tests. A test runs a second time only on
//! the base of a pull request, if a race needs a request for which that run has left no usable
//! fork, or if its request has to substitute for a similar one that was refused or skipped.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};

use rowlock_model::redact;
use rowlock_reports::layout::pluralize;

use super::options::{Protection, ScanObserver, ScanOptions, lock};
use super::plan::notes::Notes;
use super::plan::selection::Selection;
use super::request::capture::Test;
use super::suite::{Event, Forked, Remarks, Suite, TestRun, Version};
use super::workers::Scan;

/// The number of tests that are named when tests run again.
const NAMED_TESTS_MAX: usize = 3;

/// Completes "Running 3 tests again, in order to".
const TO_SUBSTITUTE: &str =
    "race requests in place of similar ones that were skipped or did not commit their writes";

pub(super) struct Scanner<'a> {
    pub(super) suite: &'a mut dyn Suite,
    pub(super) options: &'a ScanOptions,
    pub(super) observer: &'a dyn ScanObserver,
    pub(super) protection: &'a Protection,
}

/// The result of running all tests on one version of the code.
pub(super) struct Recording {
    pub(super) notes: Notes,
    pub(super) selection: Selection,
    pub(super) remarks: Remarks,
}

/// Another run of some of the tests in `notes`.
pub(super) struct Rerun<'a> {
    pub(super) version: Version<'a>,
    pub(super) notes: &'a Notes,
    /// Whether `notes` are from `version` too.
    pub(super) is_same_code: bool,
    /// The tests whose requests are raced.
    pub(super) raced: &'a BTreeSet<usize>,
    /// Further tests, whose requests are only noted.
    pub(super) noted: &'a BTreeSet<usize>,
    /// Why the tests run, as words that complete "in order to".
    pub(super) aim: &'a str,
}

impl Scanner<'_> {
    /// Runs tests, and waits for their races. `choose` gets each test after it has been added to the
    /// notes, and sets the roles of its requests. A failure is left in `scan`.
    fn run(
        &mut self,
        run: &TestRun<'_>,
        scan: &Scan<'_>,
        choose: impl FnMut(&Notes, &mut Test) + Send,
    ) -> (Notes, Remarks) {
        let Scanner {
            options, observer, ..
        } = *self;
        let states = run.version.states;
        let has_named_tests = self.suite.has_named_tests();
        let is_users_run = has_named_tests && run.tests.is_none() && run.version.base.is_none();
        let has_trusted = !options.services.trusted.is_empty();
        // A race could fail the user's next test, for example by using up a rate limit in Redis.
        let is_deferring = is_users_run && has_trusted;
        // A test waits for its races if its teardown may reset a service that they use. Deferred races
        // are checked by a replay instead, but that does not compare the calls of an allowed service.
        let needs_services = has_named_tests
            && (!options.services.allowed.is_empty() || (has_trusted && !is_deferring));
        let disturbed = OnceLock::new();
        let shared = Mutex::new((Notes::default(), choose));
        let add = |mut test: Test| {
            let known = states.vocabulary();
            for request in &mut test.requests {
                request.hide_secrets(&redact::known());
                if is_deferring {
                    request.mark_as_late();
                }
                states.log().add_request(&request.statements, known.dialect);
            }
            test.waits |= needs_services;
            if is_users_run && test.has_failed && scan.has_run_work() {
                disturbed.get_or_init(|| note_on_failure(&test.origin.name));
            }
            {
                let (notes, choose) = &mut *lock(&shared);
                notes.add(&mut test, &known, options);
                choose(notes, &mut test);
            }
            scan.add(test, &known);
        };
        scan.begin_tests(is_deferring);
        let remarks = self.suite.run(run, &|event| match event {
            Event::Test(test) => add(test),
            Event::Crowded => scan.free_fork(),
            Event::LastTest => {
                observer.own_terminal(true);
                scan.drain();
                observer.own_terminal(false);
            }
        });
        let mut remarks = scan.unless_failed(remarks).unwrap_or_default();
        remarks.notes.extend(disturbed.into_inner());
        observer.own_terminal(true);
        scan.drain();
        (std::mem::take(&mut lock(&shared).0), remarks)
    }

    /// Races the requests of the user's own run of the tests.
    pub(super) fn run_first(&mut self, head: Version<'_>, scan: &Scan<'_>) -> Recording {
        let options = self.options;
        // A fork costs little in comparison with a race, but a pull request races few requests. Only
        // a real server can check a late fork.
        let forked = if options.since.is_some() && !options.is_thorough && !options.is_simulated {
            Forked::Affected
        } else {
            Forked::Useful
        };
        let run = TestRun {
            version: head,
            tests: None,
            forked,
        };
        let mut selection = Selection::default();
        let (notes, remarks) = self.run(&run, scan, |notes, test| {
            selection.add(notes, test, options)
        });
        let mut recording = Recording {
            notes,
            selection,
            remarks,
        };
        let aim = "race requests or calls that could not be replayed from the first run";
        self.race_pending(head, scan, &mut recording, aim);
        recording
    }

    /// Runs all tests on the base commit, and races none of their requests.
    pub(super) fn note_all(&mut self, base: Version<'_>, scan: &Scan<'_>) -> (Notes, Remarks) {
        if self.suite.has_named_tests() {
            self.observer.repeating(
                "Running all tests on the base commit, in order to find the requests to race",
            );
        }
        let run = TestRun {
            version: base,
            tests: None,
            forked: Forked::Tests(BTreeSet::new()),
        };
        self.run(&run, scan, |_, _| ())
    }

    /// Runs the tests again whose requests are selected but lack usable forks, and races them. That
    /// includes the [substitutes](Selection::add_substitutes) that the races so far call for.
    pub(super) fn race_pending(
        &mut self,
        version: Version<'_>,
        scan: &Scan<'_>,
        recording: &mut Recording,
        aim: &str,
    ) {
        let Recording {
            notes,
            selection,
            remarks,
        } = recording;
        let mut repeated = BTreeSet::new();
        // A new request may form a pair with a late fork that then turns out to be unusable too.
        loop {
            for (id, need) in lock(&scan.planner).take_missed() {
                selection.want_again(notes, id, need);
            }
            let has_substitutes = selection.add_substitutes(notes, &scan.standings());
            let raced = &selection.take_due_tests();
            if (raced.is_subset(&repeated) && !has_substitutes) || scan.stop_reason().is_some() {
                return;
            }
            repeated.extend(raced);
            let rerun = Rerun {
                version,
                notes,
                is_same_code: true,
                raced,
                noted: &BTreeSet::new(),
                aim: if has_substitutes { TO_SUBSTITUTE } else { aim },
            };
            remarks.extend(self.run_again(&rerun, scan, selection).1);
        }
    }

    /// Runs tests again in their own order, and races the requests that `selection` has. The plugin
    /// forks before each request of the raced tests.
    pub(super) fn run_again(
        &mut self,
        rerun: &Rerun<'_>,
        scan: &Scan<'_>,
        selection: &mut Selection,
    ) -> (Notes, Remarks) {
        let notes = rerun.notes;
        let tests = notes.with_predecessors(&(rerun.raced | rerun.noted));
        if tests.is_empty() || scan.stop_reason().is_some() {
            return Default::default();
        }
        if self.suite.has_named_tests() {
            self.observer.repeating(&rerun.announcement(tests.len()));
        }
        let raced = rerun.raced.iter().map(|test| notes.name(*test)).collect();
        lock(&scan.planner).pairs.forget_tests(&raced);
        let run = TestRun {
            version: rerun.version,
            tests: Some(tests),
            forked: Forked::Tests(raced),
        };
        self.run(&run, scan, |new, test| {
            let at = notes
                .find(&test.origin.name)
                .filter(|at| rerun.raced.contains(at));
            if let Some((at, sent)) = at.zip(new.tests.last()) {
                // The report must show the user's command line, and this run has further arguments.
                test.origin = notes.tests[at].origin.clone();
                selection.assign_roles(notes, at, test, &sent.writers, rerun.is_same_code);
            }
        })
    }
}

/// Returns the note for the first test that has failed after some races have run.
fn note_on_failure(test: &str) -> String {
    format!(
        "{test} failed after the tests had paused for races. If it passes without the scan, a token \
         from a shared fixture may have expired during the pause, or a race may have changed a \
         service. Create that token or reset that service for each test."
    )
}

impl Rerun<'_> {
    /// Returns the line that tells the user how many `tests` run and why, and which are raced.
    fn announcement(&self, tests: usize) -> String {
        let place = if self.version.base.is_some() {
            "on the base commit"
        } else {
            "again"
        };
        let line = format!(
            "Running {} {place}, in order to {}",
            pluralize(tests as u64, "test"),
            self.aim
        );
        let names = self.raced.iter().map(|test| self.notes.name(*test));
        let names = Vec::from_iter(names.take(NAMED_TESTS_MAX)).join(", ");
        match self.raced.len() {
            0 => line,
            1..=NAMED_TESTS_MAX => format!("{line} ({names})"),
            all => format!("{line} ({names} and {} more)", all - NAMED_TESTS_MAX),
        }
    }
}
