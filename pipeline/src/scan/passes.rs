//! Runs the *passes* of a scan, each of which is one run of the tests. The first pass runs all
//! tests and only notes their requests. Later passes run the selected tests again, and race their
//! requests.
//!
//! Every selected request races against a copy of itself before any pair of different requests, or
//! any race at a limit, is tried. A scan that is stopped early has therefore done its most useful
//! part. The races of a test that changes files must end before its teardown, so such a test runs
//! once for the races against copies and once more for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use rowlock_model::redact;
use rowlock_reports::scan::{Race, Reason, ScanReport};

use super::options::{Protection, ScanObserver, ScanOptions, lock};
use super::plan::notes::Notes;
use super::plan::planner::Depth;
use super::plan::queue::Order;
use super::plan::selection::Selection;
use super::race::results::Sources;
use super::request::capture::{Test, Wait};
use super::rows::tables;
use super::suite::{Pass, Receiver, Remarks, Suite, Version};
use super::workers::{self, Scan};
use crate::run::Failure;
use crate::supervise;

/// The maximum number of writing requests for which a single run of the tests is used for all
/// races. Each recorded request keeps a paused process while it waits to be raced against other
/// requests. With more requests than this, the tests run once more for those races, which takes
/// time instead of memory.
pub(super) const WAITING_REQUESTS_MAX: usize = 64;

// The reasons for which tests run again. Each completes "Running 3 tests again, in order to".
pub(super) const TO_RACE: &str = "record and race the requests";
const TO_RACE_COPIES: &str = "race each distinct request against a copy of itself";
const TO_RACE_PAIRS: &str = "run the remaining races, such as those between two different requests";
pub(super) const TO_RACE_DEFERRED: &str = "run the races that were postponed because their tests change \
    files, such as races between two different requests";
pub(super) const TO_RETRY: &str =
    "retry, in the usual order, tests that failed or behaved differently";
const TO_REPEAT: &str = "repeat the races that had findings";
const TO_CHECK_INDEX: &str = "check that no test has rows that violate a proposed unique index";

/// Runs the test suite as often as one scan needs: first to note all requests, and then to record
/// and race the selected ones.
pub(super) struct Scanner<'a> {
    pub(super) suite: &'a mut dyn Suite,
    pub(super) options: &'a ScanOptions,
    pub(super) observer: &'a dyn ScanObserver,
    pub(super) protection: &'a Protection,
}

/// The races that one call of [`Scanner::race`] is to run.
pub(super) struct Agenda<'a> {
    pub(super) selection: &'a Selection<'a>,
    /// The tests to record, as indexes into `Notes::tests`, the most useful first.
    pub(super) tests: Vec<usize>,
    /// The options of the races, which may differ from the user's in their shard and their fixes.
    pub(super) options: &'a ScanOptions,
    /// If this is set, only races between the same routes as one of these are run. It is used to
    /// repeat the races that had findings.
    pub(super) only: Option<&'a [Race]>,
    /// Whether the requests were selected from a run of the same version of the code as is raced
    /// now. If so, a test that behaves differently than in that run gets a second chance, after the
    /// tests that precede it in the suite, on which it may depend. If not, as on the base commit of
    /// a pull request, such differences are expected, and there is no second chance.
    pub(super) is_same_code: bool,
}

impl Agenda<'_> {
    /// Plans the runs of the test suite that are needed to race `self.tests`. Each entry has the
    /// tests to run, which of their races to plan, and the order of those races. The caller removes
    /// from each run the tests that an earlier run has finished, so the last run is usually empty
    /// if there are few requests.
    fn passes(&self, has_named_tests: bool) -> Vec<(Vec<usize>, Depth, Order)> {
        let noted = &self.selection.notes.tests;
        let writers = self.tests.iter().map(|test| noted[*test].writers.len());
        let is_small = writers.sum::<usize>() <= WAITING_REQUESTS_MAX;
        let order = Order::CopiesFirst;
        let mut passes = if is_small || !has_named_tests || !self.is_same_code {
            vec![(self.tests.clone(), Depth::All, order)]
        } else {
            vec![(self.selection.first_tests(), Depth::Copies, order)]
        };
        if self.is_same_code {
            passes.push((self.tests.clone(), Depth::All, Order::AsPlanned));
        }
        passes
    }
}

/// The result of racing the requests of an [`Agenda`]: the report, which requests took part in each
/// race, and which tests were reached.
#[derive(Default)]
pub(super) struct Raced {
    pub(super) report: ScanReport,
    pub(super) sources: Sources,
    pub(super) progress: Progress,
}

/// Which tests and requests have been recorded for racing so far. Tests are identified by their
/// indexes in `Notes::tests`.
#[derive(Default)]
pub(super) struct Progress {
    /// The groups of similar requests of which at least one request has been recorded. Each is
    /// identified by its rank, which is its position in the order of the races.
    reached: BTreeSet<usize>,
    /// The tests that have passed.
    pub(super) passed: BTreeSet<usize>,
    /// The tests whose races have all been planned.
    planned: BTreeSet<usize>,
    /// The tests that change files, and whose requests have so far raced only against copies of
    /// themselves. Their races cannot outlast the test, so they must run again for the remaining
    /// races.
    deferred: Vec<usize>,
    /// Whether the time budget has kept a test from running.
    is_out_of_time: bool,
}

impl Scanner<'_> {
    fn run(&mut self, pass: &Pass<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        if self.suite.has_named_tests()
            && let Some(purpose) = pass.purpose()
        {
            self.observer.repeating(&purpose);
        }
        let remarks = self.suite.run(pass, &|mut test| {
            for request in &mut test.requests {
                request.hide_secrets(&redact::known());
            }
            receive(test)
        });
        // If an allowed service has turned out to be a database server, that error comes first,
        // because it may be the cause of any other failure.
        self.protection.check().and(remarks)
    }

    /// Runs the named tests, or all tests with `None`, and only notes the statements of their
    /// requests, without reading rows.
    pub(super) fn note(
        &mut self,
        version: Version<'_>,
        tests: Option<Vec<&str>>,
    ) -> Result<(Notes, Remarks), Failure> {
        let options = self.options;
        let _directory = self.suite.enter(version)?;
        let notes = Mutex::new(Notes::default());
        let aim = if tests.is_some() {
            "find the requests whose SQL statements the change alters"
        } else {
            "find the requests to race"
        };
        let pass = Pass {
            version,
            tests,
            recorded: None,
            aim,
        };
        let remarks = self.run(&pass, &|test| {
            let known = version.states.vocabulary();
            for request in &test.requests {
                version
                    .states
                    .log()
                    .add_request(&request.statements, known.dialect);
            }
            lock(&notes).add(&test, &known, options);
            true
        })?;
        Ok((std::mem::take(&mut *lock(&notes)), remarks))
    }

    /// Runs `tests` again and records their requests with their rows. `receive` gets the index of
    /// each test in `notes`, the test, and whether it is the last, and returns whether to continue.
    /// With `is_in_order`, all tests up to the last of `tests` run, in the order of the suite,
    /// although only `tests` are recorded. `aim` tells the user why they run.
    fn record(
        &mut self,
        version: Version<'_>,
        notes: &Notes,
        tests: &[usize],
        is_in_order: bool,
        aim: &'static str,
        receive: &(dyn Fn(usize, Test, bool) -> bool + Sync),
    ) -> Result<Remarks, Failure> {
        let Some(&last) = tests.iter().max().filter(|_| !supervise::is_interrupted()) else {
            return Ok(Remarks::default());
        };
        let names: Vec<&str> = notes.names(tests.iter().copied());
        let positions = BTreeMap::from_iter(names.iter().copied().zip(tests.iter().copied()));
        let order = if is_in_order {
            notes.names(0..=last)
        } else {
            names
        };
        let last = order.last().copied();
        let pass = Pass {
            version,
            tests: Some(order),
            recorded: Some(positions.keys().copied().collect()),
            aim,
        };
        self.run(&pass, &|mut test| {
            let Some((&name, &at)) = positions.get_key_value(test.origin.name.as_str()) else {
                return true;
            };
            // The command line that the report shows must be that of the first run. The command of
            // this run has additional arguments that are not the user's.
            test.origin = notes.tests[at].origin.clone();
            receive(at, test, Some(name) == last)
        })
    }

    /// Runs the tests that `agenda` selects again, and races their requests.
    pub(super) fn race(
        &mut self,
        version: Version<'_>,
        agenda: &Agenda<'_>,
    ) -> Result<Raced, Failure> {
        let Agenda {
            selection, options, ..
        } = *agenda;
        let _directory = self.suite.enter(version)?;
        let notes = selection.notes;
        let progress = Mutex::new(Progress::default());
        let plan = agenda.passes(self.suite.has_named_tests());
        let begins_with_copies = plan.iter().any(|(_, depth, _)| *depth == Depth::Copies);
        let mut remarks = Vec::new();
        let Scanner {
            observer,
            protection,
            ..
        } = *self;
        let mut run_pass = |scan: &Scan<'_>, tests: &[usize], depth, order, may_defer, aim| {
            scan.begin_pass(order, tests.len());
            let is_in_order = order == Order::AsPlanned;
            let receive = |at, mut test: Test, is_last: bool| {
                let known = version.states.vocabulary();
                let is_repeated =
                    selection.assign_roles(at, &mut test, agenda.is_same_code, &known, options);
                let cannot_wait = test.has_passed && test.wait == Wait::ForEnd;
                let depth = if may_defer && depth == Depth::All && cannot_wait {
                    lock(&progress).deferred.push(at);
                    Depth::Copies
                } else {
                    depth
                };
                lock(&progress).add(at, &test, is_repeated && depth == Depth::All);
                scan.add(test, depth);
                let goes_on = !is_last && scan.has_time();
                if !goes_on {
                    // The races must end before the test runner does, because they may need the
                    // fixtures of the suite, such as a directory for uploads.
                    scan.drain();
                }
                goes_on
            };
            remarks.push(self.record(version, notes, tests, is_in_order, aim, &receive)?);
            scan.drain();
            lock(&progress).is_out_of_time = !scan.has_time();
            Ok::<_, Failure>(())
        };
        let (mut report, sources) =
            workers::run(options, agenda.only, observer, protection, |scan| {
                for (mut tests, depth, order) in plan {
                    tests.retain(|test| !lock(&progress).planned.contains(test));
                    // Postponing the remaining races of a test requires another run of it. That is
                    // worthwhile only if the requests of other tests still have to race against
                    // their copies.
                    let may_defer =
                        order != Order::AsPlanned && agenda.only.is_none() && tests.len() > 1;
                    let aim = match (depth, order) {
                        (Depth::Copies, _) => TO_RACE_COPIES,
                        (Depth::All, Order::AsPlanned) if begins_with_copies => TO_RACE_PAIRS,
                        (Depth::All, Order::AsPlanned) => TO_RETRY,
                        (Depth::All, _) if agenda.only.is_some() => TO_REPEAT,
                        (Depth::All, _) => TO_RACE,
                    };
                    if scan.has_time() {
                        run_pass(scan, &tests, depth, order, may_defer, aim)?;
                    }
                    let deferred = std::mem::take(&mut lock(&progress).deferred);
                    if scan.has_time() {
                        run_pass(scan, &deferred, depth, order, false, TO_RACE_DEFERRED)?;
                    }
                }
                Ok(())
            })?;
        for remarks in remarks {
            remarks.add_to(&mut report);
        }
        let progress = std::mem::take(&mut *lock(&progress));
        progress.add_gaps(agenda, &mut report);
        Ok(Raced {
            report,
            sources,
            progress,
        })
    }

    /// Reads the rows of the tests that have not been recorded yet, but use a table for which a fix
    /// proposes a unique index. Their rows may have duplicates, which would rule out that index.
    /// Returns whether the rows of all such tests are now known.
    pub(super) fn read_indexed_tables(
        &mut self,
        head: Version<'_>,
        notes: &Notes,
        report: &ScanReport,
        progress: Progress,
    ) -> Result<bool, Failure> {
        let indexed = tables::indexed(report);
        let unread = (0..notes.tests.len()).filter(|at| {
            !progress.passed.contains(at) && !notes.tests[*at].tables.is_disjoint(&indexed)
        });
        let tests = Vec::from_iter(unread);
        let unread = Mutex::new(BTreeSet::from_iter(tests.iter().copied()));
        if !progress.is_out_of_time {
            self.record(
                head,
                notes,
                &tests,
                false,
                TO_CHECK_INDEX,
                &|at, test, _| {
                    if test.has_passed {
                        lock(&unread).remove(&at);
                    }
                    true
                },
            )?;
        }
        Ok(lock(&unread).is_empty() && report.problem.is_none() && !supervise::is_interrupted())
    }
}

impl Progress {
    fn add(&mut self, at: usize, test: &Test, is_planned: bool) {
        let ranks = test.requests.iter().filter_map(|request| request.role.rank);
        self.reached.extend(ranks);
        if test.has_passed {
            self.passed.insert(at);
        }
        if is_planned {
            self.planned.insert(at);
        }
    }

    /// Adds to a report the tests and the requests that were selected for racing in `agenda`, but
    /// were not reached, for example because the time ran out.
    fn add_gaps(&self, agenda: &Agenda<'_>, report: &mut ScanReport) {
        let reason = if supervise::is_interrupted() {
            Reason::Interrupted
        } else if self.is_out_of_time {
            Reason::OutOfTime
        } else {
            Reason::NotSentAgain
        };
        for skipped in agenda
            .selection
            .unreached(&self.reached, &reason, agenda.options)
        {
            if skipped.race.basis.has_call() {
                report.distinct_calls += 1;
            } else {
                report.distinct += 1;
            }
            report.races.push(skipped);
        }
        let unreached = agenda.tests.len() - self.planned.len();
        report.unreached_tests = (unreached > 0).then_some((unreached, reason));
        if !agenda.options.is_thorough {
            report.alike = agenda.selection.alike();
        }
    }
}
