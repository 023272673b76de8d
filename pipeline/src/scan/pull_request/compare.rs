//! Decides whether a finding in a pull request is new, by comparing it with the races on the
//! *base*, the commit at which the pull request has branched off.
//!
//! A finding is old if the base shows the same kind of harm, to the same columns or effects, on the
//! same route. Source lines and the text of statements do not count, since a harmless edit changes
//! both.
//!
//! There are two exceptions. If an old race is still reported at its own line, it cannot also
//! explain a second finding at another line. And if the finding's own test has no race on the base,
//! a race from another test explains it only if the same query has gone stale in both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_reports::scan::{
    AbsentLock, Cost, Coverage, Occurrence, Race, RaceReport, Reason, ScanReport,
};
use rowlock_reports::site::Rule;

use crate::scan::plan::notes::Notes;
use crate::scan::race::results::Raced;
use crate::scan::request::capture::NoteId;
use crate::scan::rows::shape::{Vocabulary, skeleton};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Age {
    New,
    Old,
    /// It is unknown whether the finding is new, because its race could not be completed on the
    /// base commit. The string is the reason, as a clause.
    Undecided(String),
}

/// The results of repeating races on the base commit of a pull request, from which the scan decides
/// whether each finding is new.
#[derive(Default)]
pub(super) struct Evidence {
    /// Each violation that was found on the base commit, with its race.
    findings: Vec<(Race, Occurrence)>,
    /// For each violation in the pull request's code, the routes of its race and the source line at
    /// which it is reported. That line is identified by its text and its function; see [`line()`].
    current_lines: BTreeSet<(BTreeSet<String>, String)>,
    /// The table and column names of the pull request's database and of the base commit's.
    pub(super) vocabularies: Vec<Arc<Vocabulary>>,
    /// The routes of each race whose search was completed on the base commit.
    completed: BTreeSet<BTreeSet<String>>,
    /// The pull request's races that [were repeated](was_repeated) on the base commit with exactly
    /// the same requests, each with whether its tests have passed there.
    pub(super) repeated: Vec<(Race, bool)>,
    /// For the routes of a race, the reason why the base commit may have a violation there that the
    /// scan has not found, such as a search that was cut short.
    doubts: BTreeMap<BTreeSet<String>, String>,
    pub(super) cost: Cost,
}

fn routes(race: &Race) -> BTreeSet<String> {
    race.routes.iter().cloned().collect()
}

/// Identifies the source line at which a violation is reported by its text and its function. Unlike
/// a line number, this stays the same if a pull request moves the line.
fn line(occurrence: &Occurrence) -> Option<String> {
    Some(occurrence.site.line()?.signature())
}

/// Returns whether a race was skipped because its test did not send the writing request when it ran
/// again.
pub(super) fn was_not_sent(report: &RaceReport) -> bool {
    report.coverage == Coverage::Skipped(Reason::NotSentAgain)
}

/// Returns whether exactly these requests were raced on the base commit, and whether all of those
/// races were completed.
pub(super) fn was_repeated(requests: &[NoteId], on_base: &Raced) -> bool {
    let same = on_base.report.races.iter().filter(|report| {
        let mut sources = on_base.sources.iter();
        sources.any(|(race, sent)| *race == report.race && sent == requests)
    });
    let same = Vec::from_iter(same);
    !same.is_empty()
        && same
            .iter()
            .all(|report| report.coverage == Coverage::Complete)
}

impl Evidence {
    /// Stores the results for the pull request's code.
    pub(super) fn set_head(&mut self, races: &[RaceReport]) {
        for report in races {
            let lines = report.occurrences.iter().filter_map(line);
            self.current_lines
                .extend(lines.map(|line| (routes(&report.race), line)));
        }
    }

    /// Returns a copy of a finding in which the name of each table or column that exists in only
    /// one of the two versions is replaced by an empty string. A finding on a renamed table or
    /// column then matches the finding under its old name.
    fn without_changed_names(&self, finding: &Finding) -> Finding {
        let if_common = |name: &Arc<str>, is_known: &dyn Fn(&Vocabulary) -> bool| {
            let is_common = self.vocabularies.iter().all(|known| is_known(known));
            if is_common {
                Arc::clone(name)
            } else {
                "".into()
            }
        };
        let neutral = |subject: &Subject| {
            let Some(table) = subject.table() else {
                return subject.clone();
            };
            let name = table.rsplit('.').next().unwrap_or_default().to_lowercase();
            let table = if_common(table, &|known| known.has_table(&name));
            let Subject::Column(_, column) = subject else {
                return Subject::Table(table);
            };
            let is_known =
                |known: &Vocabulary| !known.ignores_column(&name, &column.to_lowercase());
            Subject::Column(table, if_common(column, &is_known))
        };
        Finding {
            kind: finding.kind,
            subjects: finding.subjects.iter().map(neutral).collect(),
        }
    }

    /// Adds the results of an attempt to repeat races on the base commit. An unfinished race is
    /// recorded in `doubts`. A completed race removes the entry that an earlier attempt has left
    /// there for its routes.
    pub(super) fn add(&mut self, attempt: ScanReport) {
        self.cost += attempt.cost;
        let mut earlier = std::mem::take(&mut self.doubts);
        for report in attempt.races {
            let routes = routes(&report.race);
            let findings = report.occurrences.into_iter();
            self.findings
                .extend(findings.map(|found| (report.race.clone(), found)));
            match report.coverage {
                Coverage::Complete => {
                    earlier.remove(&routes);
                    self.completed.insert(routes);
                }
                Coverage::CutShort(reason) | Coverage::Skipped(reason) => {
                    self.doubts.insert(routes, reason.as_str().to_owned());
                }
            }
        }
        self.doubts.extend(earlier);
    }

    /// Records that the base commit may have violations in `races` that the scan has not found, for
    /// this `reason`. A finding of those races that the base has not shown is then undecided
    /// instead of new.
    pub(super) fn doubt_all(&mut self, races: &[Race], reason: &str) {
        let doubts = races.iter().map(|race| (routes(race), reason.to_owned()));
        self.doubts.extend(doubts);
    }

    /// Like `doubt_all`, but only for the races whose routes have no completed search on the base
    /// commit, and without replacing an earlier reason.
    pub(super) fn doubt_unraced(&mut self, races: &[Race], reason: &str) {
        for race in races {
            self.doubt(routes(race), reason.to_owned());
        }
    }

    /// Marks the results of the base commit as unreliable for the routes of each test that passes
    /// in the pull request (`head`) but fails on the `base`. For example, the old code may need a
    /// package that is no longer installed. Findings on those routes are then undecided instead of
    /// new.
    pub(super) fn doubt_failed_tests(&mut self, head: &Notes, base: &Notes) {
        let failed = base.tests.iter().filter(|test| !test.has_passed);
        let failed = BTreeSet::from_iter(failed.map(|test| &test.origin.name));
        for ((test, _), note) in head.writers() {
            let name = &head.tests[test].origin.name;
            if failed.contains(name) {
                self.doubt(
                    [note.endpoint.clone()].into(),
                    format!("{name} fails there"),
                );
            }
        }
    }

    fn doubt(&mut self, routes: BTreeSet<String>, reason: String) {
        if !self.completed.contains(&routes) {
            self.doubts.entry(routes).or_insert(reason);
        }
    }

    /// Returns the races with a finding that the pull request may have introduced: no comment or
    /// baseline accepts it, and it is not known to occur on the base commit too.
    pub(super) fn open_races(&self, report: &ScanReport) -> Vec<Race> {
        let is_open = |report: &&RaceReport| {
            let mut shown = report
                .occurrences
                .iter()
                .filter(|found| found.report.is_some());
            shown.any(|found| self.age(&report.race, found) != Age::Old)
        };
        let open = report.races.iter().filter(is_open);
        open.map(|report| report.race.clone()).collect()
    }

    /// Returns whether two violations are caused by stale results of different queries. Queries
    /// that differ only in their values count as the same. Returns false if either query is
    /// unknown.
    fn have_different_checks(&self, occurrences: [&Occurrence; 2]) -> bool {
        let [first, second] = occurrences.map(|found| {
            Some(skeleton(
                &[found.check_sql.clone()?],
                self.vocabularies.first()?,
            ))
        });
        first
            .zip(second)
            .is_some_and(|(first, second)| first != second)
    }

    /// Returns the findings on the base commit that may be the same bug as `occurrence`, which
    /// `race` has shown in the pull request's code.
    fn related(&self, race: &Race, occurrence: &Occurrence) -> Vec<Finding> {
        let own = routes(race);
        // If the request with the stale read already raced with a copy of itself on the base, the
        // same bug is not new just because another route now exposes it too.
        let checker = occurrence.checker.and_then(|at| race.routes.get(at));
        let related = self
            .findings
            .iter()
            .filter(|(other, _)| routes(other) == own || routes(other).iter().eq(checker));
        // If this very race was repeated on the base, a finding from another test counts only if
        // the same query went stale. For example, a new option can send a route down another branch
        // than the one with the old race.
        let was_repeated = self.repeated.iter().any(|(other, _)| other == race);
        let related = related.filter(|(other, old)| {
            !was_repeated
                || other.test == race.test
                || !self.have_different_checks([old, occurrence])
        });
        // A change that removes a lock in Redis has the same race as its base, because that lock has
        // no effect in a scan. The race is new nevertheless.
        let related = related.filter(|(_, old)| {
            !matches!(old.absent_lock, Some(AbsentLock::InRedis(_)))
                || occurrence.lacks_known_lock()
        });
        // An old error on a table, such as a violated constraint, does not explain a deadlock there.
        let related = related.filter(|(_, old)| {
            occurrence.site.rule != Rule::Deadlock
                || old.site.rule == Rule::Deadlock
                || old.finding.kind != occurrence.finding.kind
        });
        // An old race that is still reported at its own line cannot also explain a finding at
        // another line. For example, a new quota and an old check for duplicates both leave one row
        // too many. The file of the new line need not have changed, since a view may only have begun
        // to call it.
        let is_another_race = |(old_race, old): &&(Race, Occurrence)| {
            let lines = line(old).zip(line(occurrence));
            lines.is_some_and(|(old_line, new_line)| {
                old_line != new_line && self.current_lines.contains(&(routes(old_race), old_line))
            })
        };
        let related = related.filter(|old| !is_another_race(old));
        Vec::from_iter(related.map(|(_, old)| self.without_changed_names(&old.finding)))
    }

    /// Returns the tables, columns and effects that are wrong in `occurrence` but not in the same
    /// race on the base commit, such as a second column that now loses updates. The result is empty
    /// if the base has all of the occurrence's wrong results, or none of them.
    pub(super) fn added_harm(&self, race: &Race, occurrence: &Occurrence) -> Vec<String> {
        let related = self.related(race, occurrence);
        let (old, new): (Vec<_>, Vec<_>) = harm(&occurrence.finding).partition(|subject| {
            let mut part = Finding::of(occurrence.finding.kind);
            part.subjects.insert((*subject).clone());
            is_shown_by(&self.without_changed_names(&part), &related)
        });
        let added = new.into_iter().filter(|_| !old.is_empty());
        added.map(Subject::to_string).collect()
    }

    /// Decides whether a violation in the pull request's code is new, exists on the base commit
    /// too, or is undecided. A violation that a comment or the baseline accepts counts as new, so
    /// that it stays in the report as accepted.
    pub(super) fn age(&self, race: &Race, occurrence: &Occurrence) -> Age {
        let own = routes(race);
        let related = self.related(race, occurrence);
        let doubt = self
            .doubts
            .iter()
            .find(|(routes, _)| routes.is_subset(&own));
        match doubt {
            _ if occurrence.report.is_none() => Age::New,
            _ if is_shown_by(&self.without_changed_names(&occurrence.finding), &related) => {
                Age::Old
            }
            // If this very race was completed on the base with passing tests, it does not matter
            // that other races of these routes were not.
            Some((_, reason)) if !self.repeated.contains(&(race.clone(), true)) => {
                Age::Undecided(reason.clone())
            }
            _ => Age::New,
        }
    }
}

/// Returns the tables, the columns and the side effects (such as emails) that are wrong in a
/// finding. The fields of a response are omitted, because they change with every feature, and only
/// repeat what is wrong elsewhere.
fn harm(finding: &Finding) -> impl Iterator<Item = &Subject> {
    finding.subjects.iter().filter(|subject| {
        matches!(
            subject,
            Subject::Table(_) | Subject::Column(..) | Subject::Effect(_)
        )
    })
}

/// Returns whether the findings on the base commit already include every table, column and effect
/// that is wrong in `finding`. Only those findings count that have the same kind, or that are
/// definite violations while `finding` only needs review.
fn is_shown_by(finding: &Finding, base: &[Finding]) -> bool {
    let harm = Vec::from_iter(harm(finding));
    // A change that turns a duplicate row into an error about that row has not caused a race.
    let is_as_severe = |old: &&Finding| {
        let is_milder = old.kind.is_violation() && !finding.kind.is_violation();
        old.kind == finding.kind || (is_milder && !harm.is_empty())
    };
    // An overwrite lists the columns whose values vary between runs, which no violation can list. A
    // column that depends on the clock may seem to vary in only one of two scans. The same write is
    // then a lost update of that column in one scan, and an overwrite of further columns in the other.
    let hides = |old: &Finding, subject: &Subject| {
        let mut shared = old.subjects.intersection(&finding.subjects);
        finding.kind == FindingKind::Overwrite
            && shared.any(|other| other.table() == subject.table())
    };
    // A surplus row and a wrong counter in the same table are two different harms of one kind.
    let has_subject = |old: &Finding, subject: &Subject| {
        old.subjects.contains(subject)
            || (old.kind != finding.kind && (old.includes(subject) || hides(old, subject)))
    };
    let base = Vec::from_iter(base.iter().filter(is_as_severe));
    !base.is_empty()
        && harm
            .iter()
            .all(|subject| base.iter().any(|old| has_subject(old, subject)))
}

#[cfg(test)]
mod tests {
    use rowlock_reports::site::Owner;
    use rowlock_scenarios::source::source_frame;

    use super::*;
    use crate::scan::plan::queue::tests::{occurrence, report};

    /// Returns a race from a text such as `a+b lost n m`: its routes, and the kind and the columns
    /// of its finding. A question mark at the end makes it one that was cut short.
    fn race(text: &str) -> RaceReport {
        let is_cut = text.ends_with('?');
        let mut race = report(if is_cut {
            Coverage::CutShort(Reason::OutOfTime)
        } else {
            Coverage::Complete
        });
        let mut words = text.trim_end_matches('?').split(' ');
        race.race.routes = words
            .next()
            .unwrap()
            .split('+')
            .map(str::to_owned)
            .collect();
        if let Some(kind) = words.next() {
            let mut found = occurrence(kind.parse().unwrap());
            found.finding.subjects = words
                .map(|name| Subject::Column("t".into(), name.into()))
                .collect();
            found.checker = Some(0);
            race.occurrences.push(found);
        }
        race
    }

    fn ages(mut evidence: Evidence, head: &[RaceReport], base: RaceReport) -> Vec<Age> {
        evidence.add(ScanReport {
            races: vec![base],
            ..ScanReport::default()
        });
        let age = |report: &RaceReport| evidence.age(&report.race, &report.occurrences[0]);
        head.iter().map(age).collect()
    }

    #[test]
    fn the_harm_that_a_change_adds_to_an_old_race_is_named() {
        let mut evidence = Evidence::default();
        evidence.add(ScanReport {
            races: vec![race("a lost n")],
            ..ScanReport::default()
        });
        for (head, expected) in [("a lost n m", "t.m"), ("a lost m", ""), ("a lost n", "")] {
            let head = race(head);
            assert_eq!(
                evidence
                    .added_harm(&head.race, &head.occurrences[0])
                    .concat(),
                expected
            );
        }
    }

    #[test]
    fn the_race_of_another_test_and_check_is_no_excuse_if_the_same_test_has_none_on_the_base() {
        let of = |test: &str, condition: &str| {
            let mut report = race(if condition.is_empty() {
                "a"
            } else {
                "a twice n"
            });
            report.race.test = test.to_owned();
            for found in &mut report.occurrences {
                found.check_sql = Some(format!("SELECT count(*) FROM t WHERE {condition}"));
            }
            report
        };
        for (repeated, condition, expected) in [
            (of("new", ""), "m = 1", Age::New),
            (of("new", ""), "n = 2", Age::Old),
            (of("new", "n = 1"), "m = 1", Age::Old),
            (of("third", ""), "m = 1", Age::Old),
        ] {
            let mut evidence = Evidence::default();
            evidence.repeated.push((repeated.race.clone(), false));
            evidence
                .vocabularies
                .push(Vocabulary::of_tables(&["t"], &["n", "m"]).into());
            evidence.add(ScanReport {
                races: vec![repeated],
                ..ScanReport::default()
            });
            assert_eq!(
                ages(evidence, &[of("new", condition)], of("old", "n = 1")),
                [expected]
            );
        }
    }

    #[test]
    fn an_unfinished_race_of_other_requests_casts_no_doubt_on_one_that_was_repeated() {
        let mut on_base = Raced::default();
        for (at, mut report) in [race("a"), race("a?")].into_iter().enumerate() {
            report.race.identity = at as u64;
            on_base.sources.push((report.race.clone(), vec![(0, at)]));
            on_base.report.races.push(report);
        }
        assert_eq!(
            [0, 1, 2].map(|at| was_repeated(&[(0, at)], &on_base)),
            [true, false, false]
        );
        for has_passed in [true, false] {
            let head = [race("a lost n")];
            let mut evidence = Evidence::default();
            evidence.repeated.push((head[0].race.clone(), has_passed));
            assert_eq!(ages(evidence, &head, race("a?")) == [Age::New], has_passed);
        }
    }

    #[test]
    fn a_surplus_row_does_not_excuse_a_wrong_column() {
        let mut base = race("a twice");
        base.occurrences[0]
            .finding
            .subjects
            .insert(Subject::Table("t".into()));
        assert_eq!(
            ages(Evidence::default(), &[race("a twice n")], base),
            [Age::New]
        );
    }

    #[test]
    fn the_race_of_a_renamed_table_is_old() {
        let versions = ["t", "u"].map(|table| Arc::new(Vocabulary::of_tables(&[table], &["n"])));
        let evidence = Evidence {
            vocabularies: versions.into(),
            ..Evidence::default()
        };
        let mut base = race("a lost");
        base.occurrences[0]
            .finding
            .subjects
            .insert(Subject::Column("u".into(), "n".into()));
        assert_eq!(ages(evidence, &[race("a lost n")], base), [Age::Old]);
    }

    #[test]
    fn a_race_that_is_still_there_does_not_excuse_another_whether_or_not_its_file_has_changed() {
        let at = |code: &str| {
            let mut report = race("a twice n");
            let frame = source_frame("views.py".to_owned(), code, 1, None).unwrap();
            report.occurrences[0].site.owner = Owner::Project(frame);
            report
        };
        let judge = |head: &[RaceReport]| {
            let mut evidence = Evidence::default();
            evidence.set_head(head);
            ages(evidence, head, at("exists()"))
        };
        assert_eq!(
            judge(&[at("exists()"), at("count()")]),
            [Age::Old, Age::New]
        );
        assert_eq!(judge(&[at("count()")]), [Age::Old]);
    }

    #[test]
    fn the_race_of_a_renamed_column_is_old_but_that_of_an_added_one_is_new() {
        for (columns, expected) in [(&["m"][..], Age::Old), (&["n", "m"], Age::New)] {
            let versions =
                [columns, &["n"]].map(|names| Arc::new(Vocabulary::of_tables(&["t"], names)));
            let evidence = Evidence {
                vocabularies: versions.into(),
                ..Evidence::default()
            };
            assert_eq!(
                ages(evidence, &[race("a lost m")], race("a lost n")),
                [expected]
            );
        }
    }

    #[test]
    fn a_finding_is_old_if_the_base_has_its_harm_on_its_route() {
        let undecided = Age::Undecided(Reason::OutOfTime.as_str().to_owned());
        for (head, base, expected) in [
            ("a lost n", "a lost n m", Age::Old),
            ("a lost n", "a lost n?", Age::Old),
            ("a+b lost n", "b+a lost n", Age::Old),
            ("a+b lost n", "a lost n", Age::Old),
            ("a error n", "a twice n", Age::Old),
            ("a overwrite n m", "a lost n", Age::Old),
            ("a overwrite m", "a lost n", Age::New),
            ("a overwrite n m", "a overwrite n", Age::New),
            ("a lost n m", "a lost n", Age::New),
            ("a lost n", "a overwrite n", Age::New),
            ("a lost n", "b lost n?", Age::New),
            ("a lost n", "a+b lost n", Age::New),
            ("a error", "a lost n", Age::New),
            ("a+b lost n", "b lost n", Age::New),
            ("a lost n", "a?", undecided),
        ] {
            let found = ages(Evidence::default(), &[race(head)], race(base));
            assert_eq!(found, [expected], "{head} after {base}");
        }
    }

    #[test]
    fn a_race_is_new_if_the_change_removes_its_lock_in_redis() {
        let mut locked = race("a differs n");
        locked.occurrences[0].absent_lock = Some(AbsentLock::InRedis("a".to_owned()));
        let head = [race("a differs n"), locked.clone()];
        assert_eq!(
            ages(Evidence::default(), &head, locked),
            [Age::New, Age::Old]
        );
    }

    #[test]
    fn a_deadlock_is_new_if_the_base_has_only_another_error() {
        let mut deadlock = race("a error n");
        deadlock.occurrences[0].site.rule = Rule::Deadlock;
        let head = [deadlock.clone()];
        assert_eq!(
            ages(Evidence::default(), &head, race("a error n")),
            [Age::New]
        );
        assert_eq!(ages(Evidence::default(), &head, deadlock), [Age::Old]);
    }

    #[test]
    fn a_race_is_old_although_the_base_has_run_only_the_callers_that_hold_a_lock() {
        let mut locked = race("a lost n");
        locked.occurrences[0].absent_lock = Some(AbsentLock::OfCallers("a".to_owned()));
        assert_eq!(
            ages(Evidence::default(), &[race("a lost n")], locked),
            [Age::Old]
        );
    }
}
