//! Groups the violations that the races of a scan have shown into the findings of the report, and
//! ranks those.
//!
//! A scan keeps one `Occurrence` for each violation of each race. `Findings::new` makes one finding
//! of all occurrences with the same rule and line, and every format renders those findings. The
//! scan also saves them as JSON, from which `rowlock show` and `rowlock accept` take everything
//! that they need.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::call_stack::StackFrame;
use rowlock_model::finding::Subject;
use rowlock_model::verdict::Violation;

use super::account::{Account, Unit};
use super::{
    AbsentLock, Coverage, FindingKey, FindingKind, Occurrence, Opponent, Race, RaceReport, Reason,
    ScanReport, causes,
};
use crate::finding;
use crate::fixes::Fixes;
use crate::policy::{Entry, FailOn, Policy};
use crate::site::{Level, Owner, Rule, is_installed};
use crate::status::Status;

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

    /// Names a part of this race's result for a reader, as in `the status of a response`. A direct
    /// call has no response: its status and its body both encode its result.
    fn describe(&self, subject: &Subject) -> String {
        match subject {
            Subject::Status | Subject::Body(_) if self.basis.is_call == [true, true] => {
                "the result of a call".to_owned()
            }
            Subject::Status | Subject::Body(_) if self.basis.has_call() => {
                "the result of a request or call".to_owned()
            }
            Subject::Status => "the status of a response".to_owned(),
            Subject::Redirect => "the target of a redirect".to_owned(),
            Subject::Body(None) => "the body of a response".to_owned(),
            Subject::Body(Some(field)) => format!("the field `{field}` of a response"),
            Subject::Effect(name) if !name.is_empty() => {
                format!("the side effect `{name}`")
            }
            other => other.to_string(),
        }
    }
}

/// One entry of a scan's report. It combines the violations (*occurrences*) of all races that have
/// the same [`FindingKey`], which is usually a rule and a source line. It also includes the
/// violations at other lines that follow from the same stale reads.
#[derive(Clone, Debug)]
pub struct Finding<'a> {
    /// The race that has shown `occurrence`.
    pub race: &'a RaceReport,
    /// The one violation of this finding that the report shows in detail.
    pub occurrence: &'a Occurrence,
    /// The other violations of this finding, each with the race that has shown it.
    pub others: Vec<(&'a RaceReport, &'a Occurrence)>,
    /// The status that this finding gives the scan unless it is accepted. It is `Pass` if the
    /// finding does not fail the scan.
    pub status: Status,
    /// The number of the finding in the list at the end of the report, starting at 1. Accepted
    /// findings and notes have none.
    pub number: Option<usize>,
}

impl<'a> Finding<'a> {
    /// Combines violations into a finding, and chooses the one to show in detail. Returns `None` if
    /// `all` is empty.
    ///
    /// The most severe kind is chosen. Ties go to the violation that is most useful to a reader,
    /// such as one with known source lines and a verified fix, and then to the first. As an
    /// exception, a violation in a race against a copy with other values comes first if it has a
    /// wrong table that no other race has. For example, two users who both redeem one invitation
    /// matter more than one user who redeems it twice.
    pub(super) fn new(
        mut all: Vec<(&'a RaceReport, &'a Occurrence)>,
        fail_on: FailOn,
    ) -> Option<Finding<'a>> {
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
                occurrence.lacks_known_lock(),
                !(adds_rows && occurrence.finding.kind.is_violation()),
                occurrence.finding.kind,
                occurrence.blame.is_empty(),
                occurrence.absent_lock.is_some(),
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
            status: match occurrence.level() {
                Level::Error => fail_on.status(Some(&occurrence.assessment())),
                Level::Note => Status::Pass,
            },
            number: None,
        })
    }

    pub(super) fn violation(&self) -> Option<&'a Violation> {
        self.occurrence.report.as_ref()?.violation()
    }

    pub(super) fn fixes(&self) -> Option<&'a Fixes> {
        self.occurrence.report.as_ref()?.fixes.as_ref()
    }

    /// Returns the statuses that the requests get in the most similar run in which they run one
    /// after another. The slice is empty if they are unknown.
    pub(super) fn serial_answers(&self) -> &'a [String] {
        self.violation()
            .map_or(&[], |violation| &violation.serial_answers)
    }

    /// Returns whether the finding is an error, or a note that does not fail the scan.
    pub fn level(&self) -> Level {
        self.occurrence.level()
    }

    /// Returns whether this is the note that collects the races in libraries.
    pub(super) fn is_in_libraries(&self) -> bool {
        self.occurrence.is_in_library()
    }

    /// Returns the lock that may prevent this finding, unless one of its races has lacked no lock.
    pub(super) fn absent_lock(&self) -> Option<&'a AbsentLock> {
        let locks = self
            .occurrences()
            .map(|(_, found)| found.absent_lock.as_ref());
        locks.min().flatten()
    }

    /// Returns the rule of the finding, such as `check-then-insert`. The note on races in libraries
    /// has none, because it collects races of all rules.
    pub fn rule(&self) -> Option<Rule> {
        (!self.is_in_libraries()).then_some(self.occurrence.site.rule)
    }

    /// Returns the line of the project at which it is reported.
    pub fn line(&self) -> Option<&'a StackFrame> {
        self.occurrence.site.line()
    }

    /// Returns all violations of this finding, each with its race, starting with the one that the
    /// report shows in detail.
    pub fn occurrences(&self) -> impl Iterator<Item = (&'a RaceReport, &'a Occurrence)> {
        std::iter::once((self.race, self.occurrence)).chain(self.others.iter().copied())
    }

    /// Returns the routes of all its races.
    pub(super) fn routes(&self) -> BTreeSet<&'a String> {
        self.occurrences()
            .flat_map(|(race, _)| &race.race.routes)
            .collect()
    }

    /// Returns the tables used by the statements at which the violations of this finding are
    /// reported.
    pub(super) fn tables(&self) -> BTreeSet<&'a str> {
        self.occurrences()
            .filter_map(|(_, found)| found.site.table.as_deref())
            .collect()
    }

    /// Returns the names of the packages that contain its races.
    pub(super) fn libraries(&self) -> BTreeSet<&'a str> {
        let names = self
            .occurrences()
            .filter_map(|(_, found)| match &found.site.owner {
                Owner::Library(name) => Some(name.as_str()),
                Owner::Project(_) | Owner::Unknown => None,
            });
        names.collect()
    }

    /// Returns whether any call stack of its races has a frame outside the installed packages.
    pub(super) fn has_project_frame(&self) -> bool {
        self.occurrences()
            .filter_map(|(_, found)| found.report.as_ref()?.violation())
            .flat_map(|violation| violation.stacks.values().flatten())
            .any(|frame| !is_installed(frame))
    }

    /// Returns a table if it is the only thing that is wrong in all races of this finding. Returns
    /// `None` if another table or a response is wrong too.
    pub(super) fn sole_table(&self) -> Option<&'a str> {
        let subjects = self
            .occurrences()
            .flat_map(|(_, found)| &found.finding.subjects);
        let mut tables = subjects.map(Subject::table);
        let first = tables.next()??;
        tables.all(|table| table == Some(first)).then_some(first)
    }

    /// Divides the finding into one part for each distinct pair of a stale read and the statement
    /// that relied on it. The part that the report shows in detail comes first.
    pub(super) fn distinct_races(&self) -> Vec<Finding<'a>> {
        self.divide(Occurrence::identity)
    }

    /// Divides the finding into one part for each rule and source line. The part that the report
    /// shows in detail comes first.
    pub(super) fn distinct_lines(&self) -> Vec<Finding<'a>> {
        self.divide(Occurrence::key)
    }

    fn divide<K: PartialEq>(&self, key: fn(&Occurrence, &Race) -> K) -> Vec<Finding<'a>> {
        let mut parts: Vec<Finding<'a>> = Vec::new();
        for (race, occurrence) in self.occurrences() {
            let own = key(occurrence, &race.race);
            // If the statements at fault are unknown, nothing shows that this violation is a
            // separate race, so it joins the first part.
            let is_same = |part: &&mut Finding<'a>| {
                occurrence.blame.is_empty() || key(part.occurrence, &part.race.race) == own
            };
            match parts.iter_mut().find(is_same) {
                Some(part) => part.others.push((race, occurrence)),
                None => parts.push(Finding {
                    race,
                    occurrence,
                    others: Vec::new(),
                    ..*self
                }),
            }
        }
        parts
    }

    /// Returns whether, in any race of this finding, the table that the stale query has read ends
    /// up with wrong rows.
    pub(super) fn is_checked_table_wrong(&self) -> bool {
        self.occurrences()
            .any(|(_, found)| found.is_checked_table_wrong)
    }

    /// Returns the key by which findings are sorted in a report. Errors that fail the scan come
    /// first. Among them, a finding comes last if a lock that its races lacked may prevent it.
    /// Otherwise those come first in which the table that the stale query has read ends up wrong,
    /// because they are the most likely to do harm.
    fn rank(&self) -> (Level, bool, bool, bool, FindingKind, FindingKey) {
        (
            self.level(),
            self.status.is_success(),
            self.absent_lock().is_some(),
            !self.is_checked_table_wrong(),
            self.occurrence.finding.kind,
            self.occurrence.key(&self.race.race),
        )
    }

    /// Returns the file and the line at which a CI service shows the finding. If its source line is
    /// unknown, returns only the file of its test, taken from a pytest name such as
    /// `test_shop.py::test_buy`.
    pub(super) fn location(&self) -> Option<(&'a str, Option<usize>)> {
        match self.line() {
            Some(frame) => Some((&frame.path, Some(frame.line as usize))),
            None => Some((self.race.race.test.split_once("::")?.0, None)),
        }
    }

    /// Returns its kind and its routes, such as `Done twice, in POST /orders`.
    pub(super) fn headline(&self) -> String {
        let race = &self.race.race;
        let mut outcome = self.occurrence.finding.clone();
        // A direct call has no HTTP status, so its headline must not speak of an error page.
        if race.basis.has_call() {
            outcome.subjects.remove(&Subject::Status);
        }
        format!("{}, in {}", headline(&outcome, &race.routes), race.name())
    }

    /// Returns whether the callers of a function hold a lock that may prevent this finding. Only its
    /// races should then be accepted, and not its source line. A caller that loses the lock has its
    /// own race at that line, which must fail the scan.
    pub(super) fn relies_on_callers(&self) -> bool {
        matches!(self.occurrence.absent_lock, Some(AbsentLock::OfCallers(_)))
    }

    /// Returns the entries of a baseline file that together accept this finding. The entry for the
    /// violation that the report shows in detail comes first.
    pub(super) fn entries(&self) -> Vec<Entry> {
        if self.line().is_none() || self.relies_on_callers() {
            let all = self.occurrences();
            return Vec::from_iter(all.map(|(race, found)| found.race_entry(&race.race)));
        }
        let entry = |part: &Finding<'a>| Entry::of_line(&part.occurrence.site, part.tables());
        self.distinct_lines().iter().filter_map(entry).collect()
    }

    /// Returns the names of this finding's other races that involve a route which the race shown in
    /// detail does not have, in alphabetical order.
    pub(super) fn other_races(&self) -> Vec<String> {
        let shown = &self.race.race.routes;
        let races = self.others.iter().map(|(other, _)| &other.race);
        let races = races.filter(|race| !race.routes.iter().all(|route| shown.contains(route)));
        Vec::from_iter(BTreeSet::from_iter(races.map(Race::name)))
    }

    /// Names the tables, columns and parts of responses that are wrong in other races of this
    /// finding, but not in the race that is shown in detail.
    pub(super) fn other_subjects(&self) -> Vec<String> {
        let shown = &self.occurrence.finding.subjects;
        let mut others = BTreeSet::new();
        for (race, other) in &self.others {
            for subject in other.finding.subjects.difference(shown) {
                // Tables come first, because they matter more than a response.
                others.insert((subject.table().is_none(), race.race.describe(subject)));
            }
        }
        others.into_iter().map(|(_, name)| name).collect()
    }

    /// Returns a remark on whether a real database server has confirmed the finding, and the status
    /// that sets the remark's color. Without a confirmation, it only names the server or simulator
    /// on which it was found.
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

/// For a violation whose statements at fault are unknown, looks for another violation that has
/// known statements and is probably the same bug. The two are then reported as one finding. This is
/// similar to [`Violation::supersedes`], which works within one search.
///
/// The other violation comes from the same race, or, if this race was cut short before it could
/// locate the statements, from another race of the same routes. A violation in a library never
/// qualifies, because the unknown lines may be in the project.
fn explanation<'a>(
    scan: &'a ScanReport,
    race: &'a RaceReport,
    unexplained: &Occurrence,
) -> Option<&'a Occurrence> {
    if !unexplained.blame.is_empty() {
        return None;
    }
    let own = &unexplained.finding;
    // Another order of the same race can leave one more column of the same tables wrong, such as a
    // version number.
    let narrower = race.occurrences.iter().filter(|other| {
        let tables = other.finding.tables();
        own.covers(&other.finding) && !tables.is_empty() && tables == own.tables()
    });
    let races = scan.races.iter().filter(|_| cut(race).is_some());
    let alike = races.filter(|other| other.race.routes == race.race.routes);
    let wider = alike
        .flat_map(|other| &other.occurrences)
        .filter(|other| other.finding.covers(own));
    narrower
        .chain(wider)
        .filter(|other| other.level() == unexplained.level())
        .find(|other| !other.is_in_library() && !other.blame.is_empty())
}

/// A scan as it is reported. In each list, findings of equal rank are ordered by their line or
/// route.
#[derive(Clone, Debug)]
pub struct Findings<'a> {
    /// The scan.
    pub scan: &'a ScanReport,
    /// The findings that are not accepted: the errors in the order of their numbers, and then the
    /// notes.
    pub new: Vec<Finding<'a>>,
    /// The findings that a comment or the baseline accepts.
    pub accepted: Vec<Finding<'a>>,
    /// The number of entries in the baseline file that match no violation of this scan.
    pub unmatched: usize,
    /// Whether the user has stopped the scan.
    pub is_interrupted: bool,
    /// The command with which the user starts Rowlock, such as `npx rowlock`.
    pub program: String,
    /// The options that `rowlock accept` needs to find the baseline of this scan, each after a
    /// space.
    pub accept_options: String,
}

impl<'a> Findings<'a> {
    /// Groups the violations of a scan into one finding for each rule and source line, and then
    /// merges the findings that follow from one stale read. Comments and the baseline are applied
    /// before that merge, so accepting one line does not hide another.
    pub fn new(scan: &'a ScanReport, policy: &Policy) -> Findings<'a> {
        let mut groups: BTreeMap<(Level, FindingKey), Vec<_>> = BTreeMap::new();
        let mut found = Vec::new();
        for race in &scan.races {
            for occurrence in &race.occurrences {
                let explained = explanation(scan, race, occurrence).unwrap_or(occurrence);
                let key = (explained.level(), explained.key(&race.race));
                let group = groups.entry(key).or_default();
                group.push((race, occurrence));
                found.push(occurrence.race_entry(&race.race));
                found.extend(Entry::of_line(
                    &occurrence.site,
                    occurrence.site.table.as_deref(),
                ));
            }
        }
        let mut new = Vec::new();
        let mut accepted = Vec::new();
        for group in groups.into_values() {
            let mut open = group.clone();
            open.retain(|(race, occurrence)| !occurrence.is_accepted(&race.race, policy));
            if open.is_empty()
                || group
                    .iter()
                    .any(|(_, found)| found.is_line_accepted(policy))
            {
                accepted.extend(Finding::new(group, policy.fail_on));
            } else {
                new.extend(Finding::new(open, policy.fail_on));
            }
        }
        let [mut new, accepted] = [new, accepted].map(|lines| {
            let mut findings = causes::join(lines);
            findings.sort_by_cached_key(Finding::rank);
            findings
        });
        for (number, finding) in (1..).zip(&mut new) {
            finding.number = (finding.level() != Level::Note).then_some(number);
        }
        let is_unmatched = |entry: &&Entry| !found.iter().any(|line| entry.accepts(line));
        Findings {
            scan,
            new,
            accepted,
            unmatched: policy.entries.iter().filter(is_unmatched).count(),
            is_interrupted: false,
            program: "rowlock".to_owned(),
            accept_options: String::new(),
        }
    }

    /// Returns the new findings of a level.
    pub fn of_level(&self, level: Level) -> impl Iterator<Item = &Finding<'a>> {
        self.new
            .iter()
            .filter(move |finding| finding.level() == level)
    }

    /// Returns the status of the worst new finding that fails the scan. Without one, returns
    /// `Inconclusive` if most requests were not raced, some may be missing, or none has succeeded.
    /// A pull request is also inconclusive if the time has run out, or a changed route is unfinished.
    pub fn status(&self) -> Status {
        let statuses = self.new.iter().map(|finding| finding.status);
        let worst = statuses.fold(Status::Pass, Status::max);
        if !worst.is_success() {
            worst
        } else if !self.is_whole()
            || self.is_limited_by_machine()
            || self.has_only_failures()
            || !self.has_raced_enough()
        {
            Status::Inconclusive
        } else {
            Status::Pass
        }
    }

    /// Returns how many distinct requests were raced against themselves, and how many should have
    /// been.
    pub(super) fn raced_requests(&self) -> (usize, usize) {
        self.repeated(Unit::Request)
    }

    /// Returns how many distinct direct calls of functions were raced against themselves, and how
    /// many should have been.
    pub(super) fn raced_calls(&self) -> (usize, usize) {
        self.repeated(Unit::Call)
    }

    fn repeated(&self, unit: Unit) -> (usize, usize) {
        let account = Account::of(self.scan);
        let all = account.count(unit);
        (all - account.with(skip).count(unit), all)
    }

    /// Returns whether more than half of the requests were never raced against themselves. Direct
    /// calls count only if there is no request, since many of them merely prepare a test.
    pub(super) fn is_mostly_skipped(&self) -> bool {
        let (raced, all) = match self.raced_requests() {
            (_, 0) => self.raced_calls(),
            requests => requests,
        };
        2 * raced < all
    }

    /// Returns whether enough races have run for a scan without findings to pass, instead of being
    /// inconclusive.
    fn has_raced_enough(&self) -> bool {
        let scan = self.scan;
        let Some(change) = &scan.change else {
            let has_finished = self.raced().any(|race| cut(race).is_none());
            return !self.is_mostly_skipped() && (has_finished || self.is_empty_shard());
        };
        let has_seen_writes = scan.writing + scan.calls > 0 || !change.changes_application;
        has_seen_writes
            && change.undecided.is_empty()
            && !self.is_mostly_skipped()
            && !self.is_out_of_time()
            && self.unfinished_routes().is_empty()
    }

    /// Returns whether the time limit has kept any race from running to its end.
    pub(super) fn is_out_of_time(&self) -> bool {
        let races = self
            .scan
            .races
            .iter()
            .filter_map(|race| skip(race).or(cut(race)));
        let tests = self.scan.unreached_tests.iter().map(|(_, reason)| reason);
        self.scan.has_timed_out_probes
            || races
                .chain(tests)
                .any(|reason| *reason == Reason::OutOfTime)
    }

    /// Returns whether a pull request passes only if this race runs to its end. That applies to a
    /// changed route against an exact copy of itself, from the rows of its test or at a limit.
    pub(super) fn is_required(&self, race: &Race) -> bool {
        race.basis.opponent == Opponent::Copy && self.is_changed(&race.routes[0])
    }

    fn is_changed(&self, route: &str) -> bool {
        let mut changes = self.scan.change.iter();
        changes.any(|change| change.changed_routes.contains(route))
    }

    /// Returns the changed routes of a pull request that were not raced to the end, or to which no
    /// request has succeeded in the tests.
    pub(super) fn unfinished_routes(&self) -> Vec<String> {
        let races = self.scan.races.iter();
        let routes = races
            .filter(|report| {
                report.coverage != Coverage::Complete && self.is_required(&report.race)
            })
            .map(|report| report.race.routes[0].clone());
        let failed = self
            .scan
            .failed_routes
            .iter()
            .filter(|route| self.is_changed(route));
        Vec::from_iter(BTreeSet::from_iter(routes.chain(failed.cloned())))
    }

    /// Returns whether every request that writes got an error status in its test. The scan can then
    /// have raced only the code that rejects requests.
    pub(super) fn has_only_failures(&self) -> bool {
        self.scan.writing > 0 && self.scan.failed_writing == self.scan.writing
    }

    /// Returns whether there are requests to race, but all belong to other shards.
    pub(super) fn is_empty_shard(&self) -> bool {
        self.scan.distinct + self.scan.distinct_calls > 0 && self.scan.races.is_empty()
    }

    /// Returns whether a race was skipped or cut short only because of a restriction of this
    /// machine, such as forbidden user namespaces.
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

/// Returns why a race was skipped. That includes a race that was cut short before its first
/// concurrent run. Returns `None` if the requests have run concurrently.
pub(super) fn skip(race: &RaceReport) -> Option<&Reason> {
    match &race.coverage {
        Coverage::Skipped(reason) => Some(reason),
        Coverage::CutShort(reason) if race.runs == 0 && race.occurrences.is_empty() => Some(reason),
        _ => None,
    }
}

/// Returns why the search of a race has tried only some of the orders of statements. Returns `None`
/// if the search was complete, or if it never began.
pub(super) fn cut(race: &RaceReport) -> Option<&Reason> {
    match &race.coverage {
        Coverage::CutShort(reason) if skip(race).is_none() => Some(reason),
        _ => None,
    }
}

/// Returns the words that introduce the finding of a race between `routes`.
fn headline(outcome: &rowlock_model::finding::Finding, routes: &[String]) -> &'static str {
    match (outcome.kind, routes) {
        // "Done twice" would be wrong for two different routes. Each request has done its own work
        // once, but one should have prevented the other, as with paying and canceling an order.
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
