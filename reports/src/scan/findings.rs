//! Groups the occurrences of a scan into findings, and ranks them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rowlock_model::call_stack::StackFrame;
use rowlock_model::finding::Subject;
use rowlock_model::verdict::Violation;

use super::{Coverage, FindingKind, Identity, Occurrence, Race, RaceReport, Reason, ScanReport};
use crate::explain::Explanation;
use crate::policy::{Entry, FailOn, Policy};
use crate::status::Status;
use crate::{blame, finding};

impl Race {
    /// Returns its routes as one phrase.
    pub(super) fn name(&self) -> String {
        match &self.routes[..] {
            [first, second] if first == second => {
                format!("{first} with another such {}", self.basis.noun())
            }
            routes => routes.join(" with ") + &self.basis.qualifier(),
        }
    }
}

/// The occurrences with one [`Identity`].
#[derive(Clone, Debug)]
pub struct Finding<'a> {
    /// The race of `occurrence`.
    pub race: &'a RaceReport,
    /// The occurrence that is shown.
    pub occurrence: &'a Occurrence,
    /// The remaining ones, each with its race.
    pub others: Vec<(&'a RaceReport, &'a Occurrence)>,
    /// The status that it gives the scan unless it is accepted. It is `Pass` if it is only listed.
    pub status: Status,
}

impl<'a> Finding<'a> {
    /// Chooses the occurrence of the worst kind that a reader learns most from, and among equals the first.
    /// A violation with a rival leads if it has wrong rows that the others lack: two different values that
    /// both get through matter more than a repetition.
    fn new(mut all: Vec<(&'a RaceReport, &'a Occurrence)>, fail_on: FailOn) -> Option<Finding<'a>> {
        let without_rival = all.iter().filter(|(race, _)| !race.race.basis.has_rival());
        let subjects = without_rival.flat_map(|(_, occurrence)| &occurrence.finding.subjects);
        let known = BTreeSet::from_iter(subjects.filter_map(Subject::table));
        all.sort_by_key(|(race, occurrence)| {
            let mut tables = occurrence
                .finding
                .subjects
                .iter()
                .filter_map(Subject::table);
            let adds_rows = tables.any(|table| !known.contains(table));
            let report = occurrence.report.as_ref();
            let confirmation = report.and_then(|report| report.confirmation.as_ref());
            let fixes = report.and_then(|report| report.fixes.as_ref());
            (
                !(adds_rows && occurrence.finding.kind.is_violation()),
                occurrence.finding.kind,
                occurrence.blame.is_empty(),
                confirmation.is_none_or(|c| c.status() != Status::Pass),
                fixes.is_none_or(|fixes| fixes.found.is_empty()),
                !race.race.basis.is_plain(),
                race.race.routes.len(),
                fixes.is_none_or(|fixes| fixes.tried == 0),
            )
        });
        let mut all = all.into_iter();
        let (race, occurrence) = all.next()?;
        Some(Finding {
            race,
            occurrence,
            others: all.collect(),
            status: fail_on.status(Some(&occurrence.finding)),
        })
    }

    pub(super) fn violation(&self) -> Option<&'a Violation> {
        self.occurrence.report.as_ref()?.violation()
    }

    /// Returns the place of its check, or else of its act.
    pub(super) fn place(&self) -> Option<&'a StackFrame> {
        let blame = self.occurrence.blame.first()?;
        let nearest = || {
            let location = blame::location(self.violation()?)?;
            // The view of an installed package is no file of the project.
            Path::new(&location.path).is_relative().then_some(location)
        };
        let spelled_out = blame.check.place.as_ref().or(blame.act.place.as_ref());
        spelled_out.or_else(nearest)
    }

    /// Returns its position in a report: by its kind, and within one by what it affects.
    fn rank(&self) -> (FindingKind, Harm) {
        let others = self.others.iter().map(|(_, other)| Harm::of(other));
        let harm = others.fold(Harm::of(self.occurrence), Harm::min);
        (self.occurrence.finding.kind, harm)
    }

    /// Returns the file and the line at which a CI service shows it: its place, or else the file with
    /// which pytest starts the name of a test.
    pub(super) fn location(&self) -> Option<(&'a str, Option<usize>)> {
        match self.place() {
            Some(place) => Some((&place.path, Some(place.line as usize))),
            None => Some((self.race.race.test.split_once("::")?.0, None)),
        }
    }

    /// Returns its headline and the pattern of a violation, such as `Done twice (check then act)`.
    pub(super) fn kind(&self) -> String {
        let mut outcome = self.occurrence.finding.clone();
        // A call has no page.
        if self.race.race.basis.has_call() {
            outcome.subjects.remove(&Subject::Status);
        }
        let words = headline(&outcome, &self.race.race.routes);
        let violation = self.violation().filter(|v| !v.is_for_review());
        match violation.and_then(|v| Explanation::from_violation(v).pattern) {
            Some(pattern) => format!("{words} ({})", pattern.name()),
            None => words.to_owned(),
        }
    }

    /// Returns the lines of a baseline that together accept all its occurrences.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let mut entries = vec![self.occurrence.entry(&self.race.race)];
        for (race, occurrence) in &self.others {
            let line = occurrence.entry(&race.race);
            if !entries.iter().any(|entry| entry.accepts(&line)) {
                entries.push(line);
            }
        }
        entries
    }

    /// Returns its kind, its routes and its place.
    pub(super) fn headline(&self) -> String {
        let place = self
            .place()
            .map_or(String::new(), |place| format!(", at {place}"));
        format!("{}, in {}{place}", self.kind(), self.race.race.name())
    }

    /// Returns the names of the races with another route that show it, in alphabetical order.
    pub(super) fn other_races(&self) -> Vec<String> {
        let shown = &self.race.race.routes;
        let races = self.others.iter().map(|(other, _)| &other.race);
        let races = races.filter(|race| !race.routes.iter().all(|route| shown.contains(route)));
        Vec::from_iter(BTreeSet::from_iter(races.map(Race::name)))
    }

    /// Returns the subjects that only the other occurrences have.
    pub(super) fn other_subjects(&self) -> Vec<String> {
        let shown = &self.occurrence.finding.subjects;
        let others = self
            .others
            .iter()
            .flat_map(|(_, other)| &other.finding.subjects);
        let others = BTreeSet::from_iter(others.filter(|subject| !shown.contains(subject)));
        others.into_iter().map(ToString::to_string).collect()
    }

    /// Says whether a real server has shown it.
    pub(super) fn confirmation(&self) -> Option<(String, Status)> {
        match &self.occurrence.report.as_ref()?.confirmation {
            Some(confirmation) => Some((confirmation.message(), confirmation.status())),
            None => {
                let server = self.race.server.as_ref()?;
                Some((format!("found on {server}"), Status::Inconclusive))
            }
        }
    }
}

/// The data that a race affects, from the most likely to matter to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    /// The data that the check was there to protect: an effect, its own table, or the rows of a request that
    /// should have been refused.
    Guarded,
    /// Only other rows, such as those of a log.
    OtherRows,
    /// No rows.
    Answers,
}

impl Harm {
    fn of(occurrence: &Occurrence) -> Harm {
        let subjects = &occurrence.finding.subjects;
        let mut tables = subjects.iter().filter_map(Subject::table).peekable();
        let has_rows = tables.peek().is_some();
        let is_checked = |table: &str| {
            let mut checked = occurrence.blame.iter().flat_map(|blame| &blame.check.table);
            checked.any(|name| name == table)
        };
        if subjects
            .iter()
            .any(|subject| matches!(subject, Subject::Effect(_)))
            || tables.any(|table| is_checked(table))
            || (has_rows && subjects.contains(&Subject::Status))
        {
            Harm::Guarded
        } else if has_rows {
            Harm::OtherRows
        } else {
            Harm::Answers
        }
    }
}

/// Returns an occurrence with a check that accounts for one without, as [`Violation::supersedes`] does
/// within one race. A race that is cut short may not have come to look for the check.
fn explanation<'a>(
    scan: &'a ScanReport,
    race: &RaceReport,
    unexplained: &Occurrence,
) -> Option<&'a Occurrence> {
    if !unexplained.blame.is_empty() || cut(race).is_none() {
        return None;
    }
    let races = scan.races.iter();
    let alike = races.filter(|other| other.race.routes == race.race.routes);
    let mut occurrences = alike.flat_map(|other| &other.occurrences);
    occurrences.find(|other| !other.blame.is_empty() && other.finding.covers(&unexplained.finding))
}

/// A scan as it is reported. Each list is ordered by kind, then by what is affected, and then by place or
/// route.
#[derive(Clone, Debug)]
pub struct Findings<'a> {
    /// The scan.
    pub scan: &'a ScanReport,
    /// The findings that the baseline does not accept. Those that do not fail the scan come last.
    pub new: Vec<Finding<'a>>,
    /// The findings whose occurrences are all in the baseline.
    pub accepted: Vec<Finding<'a>>,
    /// The number of entries of the baseline that match no occurrence.
    pub unmatched: usize,
    /// Whether the user has stopped the scan.
    pub is_interrupted: bool,
}

impl<'a> Findings<'a> {
    /// Groups the occurrences.
    pub fn new(scan: &'a ScanReport, policy: &Policy) -> Findings<'a> {
        let mut groups: BTreeMap<Identity, [Vec<_>; 2]> = BTreeMap::new();
        for race in &scan.races {
            for occurrence in &race.occurrences {
                let explained = explanation(scan, race, occurrence).unwrap_or(occurrence);
                let group = groups.entry(explained.identity(&race.race)).or_default();
                let is_accepted = policy.accepts(&occurrence.entry(&race.race));
                group[usize::from(is_accepted)].push((race, occurrence));
            }
        }
        let mut new = Vec::new();
        let mut accepted = Vec::new();
        for [unknown, known] in groups.into_values() {
            if unknown.is_empty() {
                accepted.extend(Finding::new(known, policy.fail_on));
            } else {
                new.extend(Finding::new(unknown, policy.fail_on));
            }
        }
        new.sort_by_key(Finding::rank);
        accepted.sort_by_key(Finding::rank);
        let found = Vec::from_iter(scan.entries());
        let is_unmatched = |entry: &&Entry| !found.iter().any(|line| entry.accepts(line));
        Findings {
            scan,
            new,
            accepted,
            unmatched: policy.entries.iter().filter(is_unmatched).count(),
            is_interrupted: false,
        }
    }

    /// Returns the status of the worst new finding that fails the scan. Without one, returns
    /// `Inconclusive` if most requests were not raced, some may be missing, or none has succeeded.
    pub fn status(&self) -> Status {
        let has_finished = self.raced().any(|race| cut(race).is_none());
        let statuses = self.new.iter().map(|finding| finding.status);
        let worst = statuses.fold(Status::Pass, Status::max);
        if !worst.is_success() {
            worst
        } else if !self.is_whole()
            || self.is_limited_by_machine()
            || self.is_mostly_skipped()
            || self.is_mostly_unrecorded()
            || self.has_only_failures()
            || !(has_finished || self.is_empty_shard())
        {
            Status::Inconclusive
        } else {
            Status::Pass
        }
    }

    /// Returns how many distinct requests were raced against themselves, and how many should have been.
    pub(super) fn raced_requests(&self) -> (usize, usize) {
        self.repeated(false)
    }

    /// Returns the same for the direct calls.
    pub(super) fn raced_calls(&self) -> (usize, usize) {
        self.repeated(true)
    }

    fn repeated(&self, is_call: bool) -> (usize, usize) {
        let distinct = |races: &mut dyn Iterator<Item = &RaceReport>| {
            let copies = races.filter(|race| race.race.repeats(is_call));
            BTreeSet::from_iter(copies.map(|race| race.race.identity)).len()
        };
        (
            distinct(&mut self.raced()),
            distinct(&mut self.scan.races.iter()),
        )
    }

    /// Returns whether more than half of the requests were never raced against themselves. Direct calls
    /// count only if there is no request, since many of them merely prepare a test.
    pub(super) fn is_mostly_skipped(&self) -> bool {
        let (raced, all) = match self.raced_requests() {
            (_, 0) => self.raced_calls(),
            requests => requests,
        };
        2 * raced < all
    }

    /// Returns whether the time budget was spent before half of the tests had been recorded.
    pub(super) fn is_mostly_unrecorded(&self) -> bool {
        self.scan.unrecorded > self.scan.tests
    }

    /// Returns whether every request that writes has failed in its test, so that only the code that
    /// refuses requests can have been raced.
    pub(super) fn has_only_failures(&self) -> bool {
        self.scan.writing > 0 && self.scan.failed_writing == self.scan.writing
    }

    /// Returns whether there are requests to race, but all belong to other shards.
    pub(super) fn is_empty_shard(&self) -> bool {
        self.scan.distinct + self.scan.distinct_calls > 0 && self.scan.races.is_empty()
    }

    /// Returns whether a race was skipped or cut short only because of the machine on which the scan ran.
    pub(super) fn is_limited_by_machine(&self) -> bool {
        let mut reasons = self
            .scan
            .races
            .iter()
            .filter_map(|race| skip(race).or(cut(race)));
        reasons.any(|reason| matches!(reason, Reason::Machine { .. }))
    }

    /// Returns whether all requests were recorded, and the scan was left to finish.
    pub(super) fn is_whole(&self) -> bool {
        !self.is_interrupted && self.scan.problem.is_none()
    }

    /// Returns the races in which the requests have run concurrently.
    pub(super) fn raced(&self) -> impl Iterator<Item = &'a RaceReport> + use<'a> {
        self.scan.races.iter().filter(|race| skip(race).is_none())
    }
}

/// Returns why the requests of a race have never run concurrently, if so.
pub(super) fn skip(race: &RaceReport) -> Option<&Reason> {
    match &race.coverage {
        Coverage::Skipped(reason) => Some(reason),
        Coverage::CutShort(reason) if race.runs == 0 && race.occurrences.is_empty() => Some(reason),
        _ => None,
    }
}

/// Returns why only some orders of a race have run, if so.
pub(super) fn cut(race: &RaceReport) -> Option<&Reason> {
    match &race.coverage {
        Coverage::CutShort(reason) if skip(race).is_none() => Some(reason),
        _ => None,
    }
}

/// Returns the words that introduce the finding of a race between `routes`.
fn headline(outcome: &rowlock_model::finding::Finding, routes: &[String]) -> &'static str {
    match (outcome.kind, routes) {
        // Each has done its own work once, but one should have stopped the other.
        (FindingKind::Twice, [first, second]) if first != second => "Both went through",
        _ => finding::headline(outcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_different_routes_have_both_gone_through() {
        let words = |kind, routes: [&str; 2]| {
            let outcome = rowlock_model::finding::Finding::of(kind);
            headline(&outcome, &routes.map(str::to_owned))
        };
        let different = ["POST /pay", "POST /cancel"];
        assert_eq!(words(FindingKind::Twice, different), "Both went through");
        assert_eq!(words(FindingKind::Twice, ["POST /pay"; 2]), "Done twice");
        let lost = FindingKind::Lost;
        assert_eq!(words(lost, different), lost.headline());
    }
}
