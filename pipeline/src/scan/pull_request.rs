//! Scans a pull request (the *change*). It races the requests that the change affects, and reports
//! only the races that do not already exist on its *base*, the commit at which it has branched off.
//!
//! Whether a race is new cannot be read from the diff. Removing a lock in one function causes a
//! race on the unchanged lines of another, and moving code changes the lines of an old race. So
//! each race with a finding runs on the base too.
//!
//! There is no default time limit, because whether a change passes must not depend on the load of
//! the machine.

mod compare;

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_reports::scan::{ChangeReport, Coverage, Occurrence, Race, RaceReport, ScanReport};

use self::compare::{Age, Evidence};
use super::options::ScanOptions;
use super::passes::{Agenda, Raced, Scanner};
use super::plan::notes::{Note, Notes};
use super::plan::selection::Selection;
use super::request::capture::NoteId;
use super::rows::shape::Vocabulary;
use super::rows::state::States;
use super::suite::Version;
use super::suite::diff::{BaseCopy, BuildOutput, Change, ChangedFile, FileKind};
use crate::run::{Failure, TryFixes};
use crate::supervise;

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
    /// The requests that the tests have sent in their first run, with the pull request's changes in
    /// place.
    notes: &'a Notes,
    base: Base<'a>,
    /// The options for repeating a race on the base commit. They have no `shard`, because the race
    /// must run in the shard that has found it, although its statements on the base could assign it
    /// to another.
    repeated: ScanOptions,
    summary: ChangeReport,
}

/// Races the requests that a pull request affects, and separates the new findings from those that
/// its base commit has too. `notes` has the requests from the first run of the tests.
pub(super) fn scan(
    scanner: &mut Scanner<'_>,
    change: &Change,
    head: Version<'_>,
    notes: &Notes,
) -> Result<Raced, Failure> {
    let options = scanner.options;
    let has_named_tests = scanner.suite.has_named_tests();
    let mut without_fixes = options.clone();
    // Fixes are worth their time only for a finding that has turned out to be new.
    if options.check.fixes != TryFixes::Never {
        without_fixes.check.fixes = TryFixes::AdviceOnly;
    }
    let repeated = ScanOptions {
        shard: None,
        ..without_fixes.clone()
    };
    let mut pull_request = PullRequest {
        scanner,
        head,
        notes,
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
        repeated,
        summary: ChangeReport {
            reference: change.reference.clone(),
            commit: change.commit.clone(),
            follows_functions: has_named_tests,
            dependencies: names(change.files_of(FileKind::Dependency)),
            tests: names(change.files_of(FileKind::Test)),
            ..ChangeReport::default()
        },
    };
    let selection = &pull_request.select()?;
    let agenda = Agenda {
        selection,
        tests: if options.is_thorough {
            selection.all_tests()
        } else {
            selection.varied_tests()
        },
        options: &without_fixes,
        only: None,
        is_same_code: true,
    };
    let mut raced = pull_request.scanner.race(head, &agenda)?;
    pull_request.remove_old_findings(&mut raced)?;
    raced.report.change = Some(pull_request.summary);
    Ok(raced)
}

impl<'a> PullRequest<'a, '_> {
    /// Selects the requests that have run a changed function, or whose statements or table
    /// definitions are different on the base commit.
    fn select(&mut self) -> Result<Selection<'a>, Failure> {
        let edits = self.scanner.suite.edits();
        self.summary.changes_application = edits.has_others || !edits.functions.is_empty();
        // A function that no request has run may have configured the application when it started.
        self.summary.idle_functions = Vec::from_iter(&edits.functions - &self.notes.functions);
        let is_explained = !edits.has_others && self.summary.idle_functions.is_empty();
        self.summary.has_compared_statements = !is_explained;
        let differing = if is_explained {
            BTreeSet::new()
        } else {
            self.differing_requests()?
        };
        let selection = Selection::affected(self.notes, &differing);
        self.summary.changed_routes = selection.changed_routes();
        Ok(selection)
    }

    /// Finds the requests that the pull request affects although they run no changed function, for
    /// example through a changed model. For each distinct such request, it runs one test on the
    /// base commit. Returns the requests of those tests whose statements or table definitions are
    /// different there.
    fn differing_requests(&mut self) -> Result<BTreeSet<NoteId>, Failure> {
        let notes = self.notes;
        let others = Selection::new(notes, |_, note| note.functions.is_empty().then(String::new));
        let has_named_tests = self.scanner.suite.has_named_tests();
        let tests = if has_named_tests {
            BTreeSet::from_iter(others.first_tests())
        } else {
            BTreeSet::from_iter(0..notes.tests.len())
        };
        if tests.is_empty() || supervise::is_interrupted() {
            return Ok(BTreeSet::new());
        }
        let named = has_named_tests.then(|| notes.names(tests.iter().copied()));
        let (on_base, remarks) = self.scanner.note(self.base.version()?, named)?;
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
        let compared = notes
            .writers()
            .filter(|((test, _), _)| tests.contains(test));
        let differing = compared.filter(|(_, note)| !known.contains(&note.analysis.signature));
        Ok(differing.map(|(id, _)| id).collect())
    }

    /// Repeats each race that has a finding on the base commit. Findings that occur there too, or
    /// for which that could not be determined, are moved from the race reports to `self.summary`.
    fn remove_old_findings(&mut self, raced: &mut Raced) -> Result<(), Failure> {
        let changed = self.base.change.files.iter().map(|file| file.path.clone());
        let mut evidence = Evidence::new(&raced.report.races, changed.collect());
        let mut open = evidence.open_races(&raced.report);
        if !open.is_empty() && !supervise::is_interrupted() {
            let have_tests_passed = if self.scanner.suite.has_named_tests() {
                self.repeat_tests_on_base(raced, &open, &mut evidence)?
            } else {
                self.race_routes_on_base(&open, &mut evidence)?
            };
            evidence.vocabularies = self.vocabularies();
            open = evidence.open_races(&raced.report);
            // A test that was written for the change may fail on the base before it reaches an old
            // race.
            if !have_tests_passed && !open.is_empty() && !supervise::is_interrupted() {
                self.base.copy()?.undo_tests()?;
                self.base.states = States::new(self.scanner.options);
                self.race_routes_on_base(&open, &mut evidence)?;
                evidence.vocabularies = self.vocabularies();
            }
        }
        if supervise::is_interrupted() {
            evidence.doubt_all(&open, "the scan was interrupted");
        }
        raced.report.cost += evidence.cost;
        self.complete_new_races(raced, &evidence);
        let fail_on = self.repeated.check.policy.fail_on;
        let fails = |found: &Occurrence| {
            found.is_new_error() && !fail_on.status(Some(&found.finding)).is_success()
        };
        for report in &mut raced.report.races {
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
        let reports = raced.report.races.iter();
        let new = BTreeSet::from_iter(reports.flat_map(|report| {
            report
                .occurrences
                .iter()
                .map(|found| (found.level(), found.key(&report.race)))
        }));
        self.summary
            .undecided
            .retain(|(race, found, _)| !new.contains(&(found.level(), found.key(race))));
        Ok(())
    }

    /// Returns the table and column names of the pull request's database and of the base commit's,
    /// as far as the tests that have run so far reveal them.
    fn vocabularies(&self) -> Vec<Arc<Vocabulary>> {
        vec![self.head.states.vocabulary(), self.base.states.vocabulary()]
    }

    /// Repeats `races` on the base commit with the same requests of the same tests, and adds the
    /// results to `evidence`. Returns whether all those tests have passed there.
    fn repeat_tests_on_base(
        &mut self,
        raced: &Raced,
        races: &[Race],
        evidence: &mut Evidence,
    ) -> Result<bool, Failure> {
        let selection = requests_of(races, raced, self.notes);
        let agenda = Agenda {
            is_same_code: false,
            ..repetition(&selection, races, &self.repeated)
        };
        let mut repeated = self.scanner.race(self.base.version()?, &agenda)?;
        let has_passed = |test| repeated.progress.passed.contains(test);
        let have_passed = agenda.tests.iter().all(has_passed) && repeated.report.problem.is_none();
        // If the base rejects a request or has no route for it, the request cannot have a race
        // there. So its skipped race is no reason to doubt that a finding is new.
        repeated
            .report
            .races
            .retain(|report| !compare::was_not_sent(report));
        evidence.add(repeated.report.clone());
        for (race, requests) in raced
            .sources
            .iter()
            .filter(|(race, _)| races.contains(race))
        {
            let have_own_passed = requests.iter().all(|(test, _)| has_passed(test));
            if compare::was_repeated(requests, &repeated) {
                evidence.repeated.push((race.clone(), have_own_passed));
            }
            // A request that runs no changed function may have been selected only because its test
            // fails on the base. Its race may well be old, so the finding is undecided.
            let is_unchanged = requests
                .iter()
                .all(|id| self.notes.get(*id).functions.is_empty());
            if is_unchanged && !have_own_passed {
                evidence.doubt_unraced(std::slice::from_ref(race), "its test fails there");
            }
        }
        Ok(have_passed)
    }

    /// Runs all tests on the base commit, and races whichever of their requests go to the routes of
    /// `races`. This is used if the original requests cannot be repeated there. The results are
    /// added to `evidence`. Returns whether the tests have run without a problem.
    fn race_routes_on_base(
        &mut self,
        races: &[Race],
        evidence: &mut Evidence,
    ) -> Result<bool, Failure> {
        let version = self.base.version()?;
        let (mut notes, remarks) = self.scanner.note(version, None)?;
        notes.rename_routes_as_in(self.notes);
        let is_raced = |note: &Note| {
            races
                .iter()
                .any(|race| race.routes.contains(&note.endpoint))
        };
        let selection = Selection::new(&notes, |_, note| is_raced(note).then(String::new));
        let agenda = repetition(&selection, races, &self.repeated);
        let repeated = self.scanner.race(version, &agenda)?.report;
        let problem = remarks.problem.or(repeated.problem.clone());
        evidence.add(repeated);
        evidence.doubt_failed_tests(self.notes, &notes);
        if problem.is_some() && version.base.is_some_and(|base| base.has_own_tests) {
            evidence.doubt_unraced(races, "its tests did not run properly");
        }
        self.summary.base_problem = problem;
        Ok(self.summary.base_problem.is_none())
    }

    /// Runs the races whose errors seem new once more on the pull request's code, this time to
    /// their end and with the search for fixes.
    ///
    /// A search keeps only the most significant symptom of each cause. A search that the time
    /// budget has cut short may therefore report another symptom than the complete search on the
    /// base commit did, although both have found the same race.
    fn complete_new_races(&mut self, raced: &mut Raced, evidence: &Evidence) {
        let has_new_error = |report: &&RaceReport| {
            let mut errors = report
                .occurrences
                .iter()
                .filter(|found| found.is_new_error());
            errors.any(|found| evidence.age(&report.race, found) == Age::New)
        };
        let reports = raced.report.races.iter().filter(has_new_error);
        let races = Vec::from_iter(reports.map(|report| report.race.clone()));
        if races.is_empty() {
            return;
        }
        self.scanner
            .observer
            .repeating("Examining the findings that seem new, and looking for fixes");
        let options = &ScanOptions {
            shard: None,
            ..self.scanner.options.clone()
        };
        let selection = requests_of(&races, raced, self.notes);
        match self
            .scanner
            .race(self.head, &repetition(&selection, &races, options))
        {
            Ok(repeated) => replace_results(&mut raced.report, &races, repeated.report),
            // The findings are still valid, and are reported without fixes.
            Err(failure) => raced
                .report
                .notes
                .push(format!("No fixes were tried: {failure}")),
        }
    }
}

fn names<'a>(files: impl Iterator<Item = &'a ChangedFile>) -> Vec<String> {
    files.map(|file| file.path.display().to_string()).collect()
}

/// Selects exactly the recorded requests that took part in `races`, and no similar ones.
fn requests_of<'a>(races: &[Race], raced: &Raced, notes: &'a Notes) -> Selection<'a> {
    let sources = raced
        .sources
        .iter()
        .filter(|(race, _)| races.contains(race));
    let requests = BTreeSet::from_iter(sources.flat_map(|(_, requests)| requests));
    Selection::new(notes, |id, _| {
        requests.contains(&id).then(|| format!("{id:?}"))
    })
}

/// Returns a plan that races the selected requests, but only in races between the same routes as
/// one of `races`.
fn repetition<'a>(
    selection: &'a Selection<'a>,
    races: &'a [Race],
    options: &'a ScanOptions,
) -> Agenda<'a> {
    Agenda {
        selection,
        tests: selection.all_tests(),
        options,
        only: Some(races),
        is_same_code: true,
    }
}

/// Replaces the findings of each of `races` in `report` by those from a second search of the same
/// race, which are in `repeated`. A race keeps its findings if the second search was incomplete or
/// found nothing.
fn replace_results(report: &mut ScanReport, races: &[Race], repeated: ScanReport) {
    report.cost += repeated.cost;
    for first in report
        .races
        .iter_mut()
        .filter(|first| races.contains(&first.race))
    {
        let key = |race: &Race| (race.test.clone(), race.routes.clone(), race.basis.name());
        let same = repeated
            .races
            .iter()
            .filter(|other| key(&other.race) == key(&first.race));
        let same = Vec::from_iter(same);
        let occurrences = Vec::from_iter(same.iter().flat_map(|other| other.occurrences.clone()));
        if !occurrences.is_empty()
            && same
                .iter()
                .all(|other| other.coverage == Coverage::Complete)
        {
            first.occurrences = occurrences;
            first.coverage = Coverage::Complete;
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_reports::scan::{FindingKind, Reason};

    use super::*;
    use crate::scan::plan::queue::tests::{occurrence, report};

    #[test]
    fn only_a_complete_search_with_a_finding_replaces_one_that_was_cut_short() {
        let scan = |coverage, kind: Option<FindingKind>| {
            let mut race = report(coverage);
            race.occurrences.extend(kind.map(occurrence));
            ScanReport {
                races: vec![race],
                ..ScanReport::default()
            }
        };
        let cut_short = || Coverage::CutShort(Reason::OutOfTime);
        for (repeated, expected) in [
            (
                scan(Coverage::Complete, Some(FindingKind::Lost)),
                FindingKind::Lost,
            ),
            (scan(Coverage::Complete, None), FindingKind::Twice),
            (
                scan(cut_short(), Some(FindingKind::Lost)),
                FindingKind::Twice,
            ),
        ] {
            let mut first = scan(cut_short(), Some(FindingKind::Twice));
            let races = [first.races[0].race.clone()];
            replace_results(&mut first, &races, repeated);
            let kinds = first.races[0]
                .occurrences
                .iter()
                .map(|found| found.finding.kind);
            assert_eq!(Vec::from_iter(kinds), [expected]);
        }
    }
}
