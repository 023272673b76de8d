//! Scans a pull request (the *change*). It races the requests that the change affects, and reports
//! only the races that do not already exist on its *base*, the commit at which it has branched off.
//!
//! Whether a race is new cannot be read from the diff. Removing a lock in one function causes a
//! race on the unchanged lines of another, and moving code changes the lines of an old race. So
//! each race with a finding runs on the base too.
//!
//! There is no default time limit, because whether a change passes must not depend on the load of
//! the machine.
//!
//! If the user sets a time limit and the scan reaches it, the result is inconclusive. The same is
//! true unless the scan has finished the *changed routes*, which run first. These are one route for
//! each changed function, and each route whose statements differ from those on the base.
//!
//! The scan first selects the requests that run a changed function, which the plugin's `edits.py`
//! finds by comparing syntax trees. It then starts the base once, in order to repeat each race with
//! a finding and to find the requests whose statements differ. It races those requests too, and
//! tries fixes for the new findings. No result is cached between scans, since a wrong cache key
//! would hide races.

mod compare;

use std::collections::BTreeSet;

use rowlock_reports::scan::{ChangeReport, Occurrence, Race, ScanReport};

use self::compare::{Age, Evidence};
use super::options::ScanOptions;
use super::plan::notes::Notes;
use super::plan::selection::Selection;
use super::race::racer::can_try_fixes;
use super::race::results::Raced;
use super::rows::state::States;
use super::runs::{Recording, Rerun, Scanner};
use super::suite::diff::{BaseCopy, BuildOutput, Change, ChangedFile, FileKind};
use super::suite::{Remarks, Version};
use super::workers::{self, Scan};
use crate::run::{Failure, TryFixes};
use crate::supervise;

/// Completes "Running 3 tests on the base commit, in order to".
const TO_REPEAT: &str = "repeat the races that had findings";

/// The version of the project before the pull request. Many scans never need to run it, so its copy
/// of the project is made on first use.
struct Base<'a> {
    change: &'a Change,
    output: BuildOutput,
    copy: Option<BaseCopy<'a>>,
    states: States,
}

impl<'a> Base<'a> {
    fn copy(&mut self) -> Result<&mut BaseCopy<'a>, Failure> {
        let copy = match self.copy.take() {
            Some(copy) => copy,
            None => BaseCopy::new(self.change, self.output)?,
        };
        Ok(self.copy.insert(copy))
    }

    fn version(&mut self) -> Result<Version<'_>, Failure> {
        self.copy()?;
        Ok(Version {
            base: self.copy.as_ref(),
            states: &self.states,
        })
    }
}

/// The state of a scan of a pull request, after the tests have run for the first time.
struct PullRequest<'a, 's> {
    scanner: &'a mut Scanner<'s>,
    head: Version<'a>,
    base: Base<'a>,
    /// The options for repeating a race on the base commit. They have no `shard`, because the race
    /// must run in the shard that has found it, although its statements on the base could assign it
    /// to another.
    repeated: ScanOptions,
    summary: ChangeReport,
    evidence: Evidence,
    /// The races whose tests have failed on the base commit, or cannot be named there.
    unrepeated: Vec<Race>,
}

/// Completes the scan of a pull request after the first run of the tests, in which `scan` has raced
/// the requests that run a changed function. It races the requests that the change affects in other
/// ways, and separates the new findings from those that the base commit has too.
pub(super) fn scan(
    scanner: &mut Scanner<'_>,
    scan: &Scan<'_>,
    change: &Change,
    head: Version<'_>,
    recording: &mut Recording,
) -> Result<ScanReport, Failure> {
    let options = scanner.options;
    let has_named_tests = scanner.suite.has_named_tests();
    let edits = scanner.suite.edits();
    // A function that no request has run may have configured the application when it started.
    let idle_functions = Vec::from_iter(&edits.functions - &recording.notes.functions);
    let pull_request = PullRequest {
        scanner,
        head,
        base: Base {
            change,
            output: if has_named_tests {
                BuildOutput::Copied
            } else {
                BuildOutput::LeftOut
            },
            copy: None,
            states: States::new(options),
        },
        repeated: ScanOptions {
            shard: None,
            ..options.clone()
        },
        evidence: Evidence::default(),
        unrepeated: Vec::new(),
        summary: ChangeReport {
            reference: change.reference.clone(),
            commit: change.commit.clone(),
            follows_functions: has_named_tests,
            changes_application: edits.has_others || !edits.functions.is_empty(),
            has_compared_statements: edits.has_others || !idle_functions.is_empty(),
            idle_functions,
            dependencies: names(change.files_of(FileKind::Dependency)),
            tests: names(change.files_of(FileKind::Test)),
            ..ChangeReport::default()
        },
    };
    pull_request.run(scan, recording)
}

impl PullRequest<'_, '_> {
    fn run(mut self, scan: &Scan<'_>, recording: &mut Recording) -> Result<ScanReport, Failure> {
        let results = |recording: &Recording| scan.results(&recording.notes, &recording.selection);
        let raced = results(recording)?;
        let first_open = self.evidence.open_races(&raced.report);
        let compared = self.tests_to_compare(&recording.notes);
        let (on_base, remarks) =
            self.run_on_base(&recording.notes, &raced, &first_open, &compared)?;
        if !compared.is_empty() && !supervise::is_interrupted() {
            self.select_differing(recording, &compared, &on_base, remarks);
            let aim = "race the requests whose SQL statements or tables the change alters";
            self.scanner.race_pending(self.head, scan, recording, aim);
        }
        let notes = &recording.notes;
        let raced = results(recording)?;
        self.evidence.set_head(&raced.report.races);
        // Each new race is repeated, even if a race of another test seems to explain its finding.
        let mut open = Evidence::default().open_races(&raced.report);
        open.retain(|race| !first_open.contains(race));
        self.run_on_base(notes, &raced, &open, &BTreeSet::new())?;
        self.settle_unrepeated(notes, &raced.report)?;
        self.try_fixes(scan, &raced.report);

        let mut report = results(recording)?.report;
        self.remove_old_findings(&mut report);
        self.summary.changed_routes = recording.selection.changed_routes(notes);
        recording
            .notes
            .require_success(&self.summary.changed_routes, &scan.standings());
        report.cost += self.evidence.cost;
        report.change = Some(self.summary);
        Ok(report)
    }

    /// Returns the tests whose statements are compared with those on the base commit. A change can
    /// affect a request that runs no changed function, for example through a model. The result has
    /// one test for each distinct such request, unless the changed functions explain the whole change.
    fn tests_to_compare(&self, notes: &Notes) -> BTreeSet<usize> {
        if !self.summary.has_compared_statements {
            return BTreeSet::new();
        }
        if !self.scanner.suite.has_named_tests() {
            return BTreeSet::from_iter(0..notes.tests.len());
        }
        let usable = notes.writers().filter(|(_, note)| note.obstacle.is_none());
        let raceable = BTreeSet::from_iter(usable.map(|(_, note)| &note.endpoint));
        let mut seen = BTreeSet::new();
        let distinct = notes.writers().filter(|(_, note)| {
            note.functions.is_empty()
                && (note.obstacle.is_none() || !raceable.contains(&note.endpoint))
                && seen.insert(&note.analysis.identity)
        });
        distinct.map(|((test, _), _)| test).collect()
    }

    /// Selects the requests of the `compared` tests whose statements or table definitions are
    /// different on the base commit.
    fn select_differing(
        &mut self,
        recording: &mut Recording,
        compared: &BTreeSet<usize>,
        on_base: &Notes,
        remarks: Remarks,
    ) {
        if on_base.tests.is_empty() {
            self.summary.base_problem = remarks.problem;
        } else if self.base.states.vocabulary().definitions
            == self.head.states.vocabulary().definitions
        {
            // Both versions have the same tables. If migrations have changed nevertheless, the
            // tests may use a database that was migrated before the scan, so the report lists those
            // as not checked.
            let files = self.base.change.files_of(FileKind::Application);
            self.summary.idle_migrations = names(files.filter(|file| file.is_migration()));
        }
        let known = BTreeSet::from_iter(on_base.writers().map(|(_, note)| note.analysis.signature));
        for (id, note) in recording.notes.writers() {
            if compared.contains(&id.0) && !known.contains(&note.analysis.signature) {
                recording.selection.add_differing(&recording.notes, id);
            }
        }
    }

    /// Calls `body` in the copy of the base commit, with workers that run only the races between the
    /// same routes as one of `races`.
    fn with_base<T>(
        &mut self,
        races: &[Race],
        body: impl FnOnce(&mut Scanner<'_>, Version<'_>, &Scan<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let version = self.base.version()?;
        let _directory = self.scanner.suite.enter(version)?;
        let Scanner {
            observer,
            protection,
            ..
        } = *self.scanner;
        let result = workers::run(&self.repeated, Some(races), observer, protection, |scan| {
            body(self.scanner, version, scan)
        });
        self.evidence.vocabularies =
            vec![self.head.states.vocabulary(), version.states.vocabulary()];
        result
    }

    /// Starts the tests on the base commit once, for two purposes. It repeats `races` with the same
    /// requests of the same tests, and adds the results to the evidence. It also runs the `compared`
    /// tests, and returns their notes.
    fn run_on_base(
        &mut self,
        notes: &Notes,
        raced: &Raced,
        races: &[Race],
        compared: &BTreeSet<usize>,
    ) -> Result<(Notes, Remarks), Failure> {
        if !self.scanner.suite.has_named_tests() {
            return self.run_traffic_on_base(races, compared);
        }
        let aim = match (races.is_empty(), compared.is_empty()) {
            _ if supervise::is_interrupted() => return Ok(Default::default()),
            (true, true) => return Ok(Default::default()),
            (true, false) => "find the requests whose SQL statements the change alters",
            (false, true) => TO_REPEAT,
            (false, false) => &format!("compare their SQL statements, and to {TO_REPEAT}"),
        };
        let sources = raced
            .sources
            .iter()
            .filter(|(race, _)| races.contains(race));
        let requests = BTreeSet::from_iter(sources.clone().flat_map(|(_, requests)| requests));
        // Each request is its own variant, so that no similar request takes its place.
        let mut selection = Selection::of(notes, |id, _| {
            requests.contains(&id).then(|| format!("{id:?}"))
        });
        let ((on_base, remarks), mut repeated) =
            self.with_base(races, |scanner, version, scan| {
                let raced = &selection.take_due_tests();
                let rerun = Rerun {
                    version,
                    notes,
                    is_same_code: false,
                    raced,
                    noted: compared,
                    aim,
                };
                let noted = scanner.run_again(&rerun, scan, &mut selection);
                Ok((noted, scan.results(notes, &selection)?))
            })?;
        // If the base rejects a request or has no route for it, the request cannot have a race
        // there. So its skipped race is no reason to doubt that a finding is new.
        repeated
            .report
            .races
            .retain(|report| !compare::was_not_sent(report));
        self.evidence.add(repeated.report.clone());
        for (race, requests) in sources {
            let have_passed = requests.iter().all(|(test, _)| {
                on_base
                    .find(notes.name(*test))
                    .is_some_and(|at| on_base.tests[at].has_passed)
            });
            if compare::was_repeated(requests, &repeated) {
                self.evidence.repeated.push((race.clone(), have_passed));
            }
            if !have_passed || remarks.problem.is_some() {
                self.unrepeated.push(race.clone());
            }
            // A request that runs no changed function may have been selected only because its test
            // fails on the base. Its race may well be old, so the finding is undecided.
            let is_unchanged = requests
                .iter()
                .all(|id| notes.get(*id).functions.is_empty());
            if is_unchanged && !have_passed {
                self.evidence
                    .doubt_unraced(std::slice::from_ref(race), "its test fails there");
            }
        }
        Ok((on_base, remarks))
    }

    /// Takes the place of [`run_on_base`](Self::run_on_base) for a suite without named tests. Such a
    /// suite cannot send the same requests again, so its `races` are left to
    /// [`settle_unrepeated`](Self::settle_unrepeated).
    fn run_traffic_on_base(
        &mut self,
        races: &[Race],
        compared: &BTreeSet<usize>,
    ) -> Result<(Notes, Remarks), Failure> {
        self.unrepeated.extend_from_slice(races);
        if compared.is_empty() || supervise::is_interrupted() {
            return Ok(Default::default());
        }
        self.with_base(&[], |scanner, version, scan| {
            let (notes, remarks) = scanner.note_all(version, scan);
            // No race has run, but the traffic command may have failed.
            scan.results(&notes, &Selection::default())?;
            Ok((notes, remarks))
        })
    }

    /// Looks for the open findings with other requests, if the base commit could not repeat theirs.
    fn settle_unrepeated(&mut self, notes: &Notes, report: &ScanReport) -> Result<(), Failure> {
        let mut open = self.evidence.open_races(report);
        let mut is_needed = open.iter().any(|race| self.unrepeated.contains(race));
        if is_needed && !self.scanner.suite.has_named_tests() && !supervise::is_interrupted() {
            self.race_routes_on_base(notes, &open)?;
            open = self.evidence.open_races(report);
            is_needed = self.summary.base_problem.is_some() && !open.is_empty();
        }
        // A test that was written for the change may fail on the base before it reaches an old race.
        if is_needed && !supervise::is_interrupted() {
            self.base.copy()?.undo_tests()?;
            self.base.states = States::new(self.scanner.options);
            self.race_routes_on_base(notes, &open)?;
        }
        if supervise::is_interrupted() {
            self.evidence.doubt_all(&open, "the scan was interrupted");
        }
        Ok(())
    }

    /// Runs all tests on the base commit, races whichever of their requests go to the routes of
    /// `races`, and adds the results to the evidence. `head` has the notes of the pull request.
    fn race_routes_on_base(&mut self, head: &Notes, races: &[Race]) -> Result<(), Failure> {
        let (repeated, notes, remarks) = self.with_base(races, |scanner, version, scan| {
            let (mut notes, remarks) = scanner.note_all(version, scan);
            notes.rename_routes_as_in(head);
            let is_raced = |route: &String| races.iter().any(|race| race.routes.contains(route));
            let selection =
                Selection::of(&notes, |_, note| is_raced(&note.endpoint).then(String::new));
            let mut recording = Recording {
                notes,
                selection,
                remarks,
            };
            scanner.race_pending(version, scan, &mut recording, TO_REPEAT);
            let Recording {
                notes,
                selection,
                remarks,
            } = recording;
            Ok((scan.results(&notes, &selection)?, notes, remarks))
        })?;
        self.evidence.add(repeated.report);
        self.evidence.doubt_failed_tests(head, &notes);
        if remarks.problem.is_some() && self.base.copy()?.has_own_tests {
            self.evidence
                .doubt_unraced(races, "its tests did not run properly");
        }
        self.summary.base_problem = remarks.problem;
        Ok(())
    }

    /// Tries fixes for the errors that have turned out to be new. An old error is not worth that time.
    fn try_fixes(&self, scan: &Scan<'_>, report: &ScanReport) {
        let fixable = report.races.iter().filter(|report| {
            report.occurrences.iter().any(|found| {
                found.is_new_error()
                    && can_try_fixes(found)
                    && self.evidence.age(&report.race, found) == Age::New
            })
        });
        let races = Vec::from_iter(fixable.map(|report| report.race.clone()));
        if !races.is_empty() && self.repeated.check.fixes != TryFixes::Never {
            self.scanner
                .observer
                .repeating("Looking for fixes for the new findings");
            scan.try_fixes(&races);
        }
    }

    /// Moves the findings that occur on the base commit too, or for which that could not be
    /// determined, from the reports of their races to `self.summary`.
    fn remove_old_findings(&mut self, scanned: &mut ScanReport) {
        let evidence = &self.evidence;
        let fail_on = self.repeated.check.policy.fail_on;
        let fails = |found: &Occurrence| {
            found.is_new_error() && !fail_on.status(Some(&found.finding)).is_success()
        };
        for report in &mut scanned.races {
            for mut occurrence in std::mem::take(&mut report.occurrences) {
                let race = report.race.clone();
                match evidence.age(&race, &occurrence) {
                    Age::New => {
                        let added = evidence.added_harm(&race, &occurrence).join(", ");
                        if !added.is_empty() {
                            occurrence.message +=
                                &format!(" (an old race now also affects {added})");
                        }
                        report.occurrences.push(occurrence);
                    }
                    Age::Old => self.summary.old.push((race, occurrence)),
                    // This finding would not fail the scan even if it were new, so it need not make
                    // the scan inconclusive.
                    Age::Undecided(_) if !fails(&occurrence) => report.occurrences.push(occurrence),
                    Age::Undecided(reason) => {
                        self.summary.undecided.push((race, occurrence, reason))
                    }
                }
            }
        }
        // Another race may have shown that the same finding is new.
        let reports = scanned.races.iter();
        let new = BTreeSet::from_iter(reports.flat_map(|report| {
            report
                .occurrences
                .iter()
                .map(|found| (found.level(), found.key(&report.race)))
        }));
        self.summary
            .undecided
            .retain(|(race, found, _)| !new.contains(&(found.level(), found.key(race))));
    }
}

fn names<'a>(files: impl Iterator<Item = &'a ChangedFile>) -> Vec<String> {
    files.map(|file| file.path.display().to_string()).collect()
}
