//! Collects the results of the races, and of the searches for further races (*probes*). They arrive
//! from the worker threads in any order.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_reports::scan::{
    Cost, Coverage, FindingKey, FindingKind, Occurrence, Race, RaceReport, Reason, ScanReport,
    Uncommitted, count_routes,
};

use crate::scan::plan::queue::Position;
use crate::scan::request::caller::{LockedFunctions, Locks};
use crate::scan::request::capture::{NoteId, Standing};
use crate::scan::request::spec::{RaceSpec, Work};

/// Each race that has run, with the identifiers that its writing requests had in the first run of
/// the tests. With these, a scan of a pull request can repeat the race with the same requests.
pub(crate) type Sources = Vec<(Race, Vec<NoteId>)>;

/// The report on some races, and the requests that took part in each.
#[derive(Default)]
pub(crate) struct Raced {
    pub(crate) report: ScanReport,
    pub(crate) sources: Sources,
}

/// The start of a note about requests for which the scan could not look for additional races.
pub(crate) const NOT_PROBED: &str =
    "Not raced at a limit (such as a quota) or with other values (as from a second user)";

/// Why the scan could not try two additional kinds of race for a request. One starts just below a
/// limit of the application, such as a quota with room for only one more request. The other
/// simulates a second user, with a copy of the request that stores different strings, such as
/// another email address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gap {
    OutOfTime,
    Unrepeatable,
    Bulk,
    /// The rows that the scan has extrapolated for many such requests do not load, or differ from
    /// what real requests produce.
    Unconfirmed,
}

impl Gap {
    /// Returns the report's note that the scan could not look for additional races of `routes`,
    /// with `self` as the reason. `routes` must not be empty.
    fn note(self, routes: &BTreeSet<String>) -> String {
        let cause = match self {
            Gap::OutOfTime => "the time limit of the scan was too short",
            Gap::Unrepeatable => {
                "a request was refused or did not end when it was sent again, as happens when a \
                 token has expired"
            }
            Gap::Bulk => "a request changes too many rows",
            Gap::Unconfirmed => {
                "the scan could not compute the rows that many such requests would leave"
            }
        };
        format!(
            "{NOT_PROBED}: {}, such as `{}`, because {cause}",
            count_routes(&BTreeSet::from_iter(routes)),
            routes.first().map_or("", String::as_str)
        )
    }
}

/// Orders the violations that belong to one finding, so that the most useful to show is the
/// smallest. It compares the severity of the kind, then whether the race is not a plain one (HTTP
/// requests of one test with their recorded rows and values), then whether it has two different
/// requests, and then its position in the order of planning.
type Rank = (FindingKind, bool, bool, Position);

/// The results that a scan has collected so far, from its races and from its searches for further
/// races (*probes*).
#[derive(Clone, Default)]
pub(crate) struct Results {
    reports: BTreeMap<Position, RaceReport>,
    /// The request and its standing, for each race in `reports` in which a request meets an exact copy
    /// of itself and starts from the rows of its test.
    copies: BTreeMap<Position, (NoteId, Standing)>,
    /// The locks of the two requests of each race in `reports` that has a finding.
    raced_locks: BTreeMap<Position, [Locks; 2]>,
    /// The locks of all requests that the tests have sent so far.
    pub(crate) locks: BTreeSet<Locks>,
    /// The races between two different requests that were planned without knowing whether both can
    /// start from the same rows, and then had to be skipped, each with its reason. They appear only
    /// in a remark, and are not counted as skipped.
    pub(crate) unraced: Vec<(Race, String)>,
    /// The routes for which the scan could not look for races just before a limit such as a quota
    /// or against a copy of a request with other values, grouped by the reason.
    gaps: BTreeMap<Gap, BTreeSet<String>>,
    /// A skipped race for each search for further races (*probe*) that a restriction of this
    /// machine has prevented. It is a placeholder for the races that the probe might have found,
    /// and keeps the scan from passing.
    denied_probes: BTreeMap<Position, RaceReport>,
    /// For each finding, the rank of the most useful violation for which fixes were tried. The flag
    /// in the key separates the races against a copy with other values, because the report may show
    /// such a violation even if it is not the most severe.
    fixed: BTreeMap<(FindingKey, bool), Rank>,
    /// The key of each additional race, just before a limit such as a quota or against a copy of a
    /// request with other values, with the position of the earliest planned search that has
    /// produced it. This keeps similar requests from adding the same race again.
    reserved: BTreeMap<u64, Position>,
    announced: BTreeSet<FindingKey>,
    pub(crate) cost: Cost,
    runs_by_basis: BTreeMap<&'static str, u64>,
    pub(crate) sources: Sources,
    pub(crate) notes: BTreeSet<String>,
}

impl Results {
    /// Returns whether a violation should be announced to the user while the scan is still running.
    /// That is the case if it is an error that is not accepted, and no other violation of the same
    /// finding has been announced. The finding is then marked as announced.
    pub(crate) fn announce(&mut self, spec: &RaceSpec, occurrence: &Occurrence) -> bool {
        occurrence.is_new_error()
            && !self.have_callers_lock(spec, occurrence)
            && self.announced.insert(occurrence.key(&spec.race))
    }

    /// Returns whether, as far as the tests have shown yet, a lock in the callers of a function may
    /// prevent a violation. A later test can change the answer, so the report gets it only at the end.
    fn have_callers_lock(&self, spec: &RaceSpec, found: &Occurrence) -> bool {
        let requests = spec.both_requests().map(|request| &request.locks);
        LockedFunctions::of(&self.locks)
            .absent_lock(requests, found.checker)
            .is_some()
    }

    /// Returns whether fixes should be tried for a violation, and records the attempt. Many
    /// violations can belong to one finding, of which the report shows only the most useful. So
    /// fixes are tried only if this one ranks best among those seen so far. The best one overall
    /// thus gets fixes, in whichever order the threads finish.
    pub(crate) fn wants_fixes(
        &mut self,
        at: Position,
        spec: &RaceSpec,
        found: &Occurrence,
    ) -> bool {
        if self.have_callers_lock(spec, found) {
            return false;
        }
        let basis = &spec.race.basis;
        let rank = (found.finding.kind, !basis.is_plain(), spec.is_pair(), at);
        let key = (found.key(&spec.race), basis.has_rival());
        let best = self.fixed.entry(key).or_insert(rank);
        *best = rank.min(*best);
        *best == rank
    }

    pub(crate) fn is_reserved(&self, key: u64, at: Position) -> bool {
        self.reserved.get(&key).is_some_and(|first| *first <= at)
    }

    /// Claims the additional race with this `key` for the search at position `at`. Similar requests
    /// lead to the same race, so this returns false if a search at the same or an earlier position
    /// has claimed it. The earliest position thus always gets the race, in whichever order the
    /// threads finish.
    pub(crate) fn reserve(&mut self, key: u64, at: Position) -> bool {
        let is_first = !self.is_reserved(key, at);
        if is_first {
            self.reserved.insert(key, at);
        }
        is_first
    }

    /// Adds the report of a race. If the race has had an earlier, brief search, the violations from
    /// that search are kept.
    pub(crate) fn add(&mut self, at: Position, spec: &RaceSpec, report: RaceReport) {
        self.cost += report.cost;
        let basis = spec.race.basis.name();
        *self.runs_by_basis.entry(basis).or_default() += report.cost.all_runs;
        self.sources.push((report.race.clone(), spec.notes()));
        if !report.occurrences.is_empty() {
            self.raced_locks.insert(
                at,
                spec.both_requests().map(|request| request.locks.clone()),
            );
        }
        self.store(at, spec, report);
    }

    /// Replaces the report of a race by that of another search. The first report stays if that
    /// search was incomplete or found nothing.
    pub(crate) fn replace(&mut self, at: Position, spec: &RaceSpec, report: RaceReport) {
        if report.coverage == Coverage::Complete && !report.occurrences.is_empty() {
            self.reports.remove(&at);
            self.add(at, spec, report);
        } else {
            self.cost += report.cost;
        }
    }

    /// Takes the fixes from another search of a race. That search never changes the findings, since
    /// it may lack a fixture that has been removed since.
    pub(crate) fn add_fixes(&mut self, at: Position, fixed: &RaceReport) {
        self.cost += fixed.cost;
        let first = self.reports.get_mut(&at).into_iter();
        for found in first.flat_map(|first| &mut first.occurrences) {
            let is_same = |other: &&Occurrence| {
                other.finding == found.finding
                    && other.key(&fixed.race) == found.key(&fixed.race)
                    && other.checker == found.checker
            };
            if let Some(same) = fixed.occurrences.iter().find(is_same) {
                found.clone_from(same);
            }
        }
    }

    fn store(&mut self, at: Position, spec: &RaceSpec, mut report: RaceReport) {
        let earlier = self.reports.remove(&at);
        let mut cost = report.cost;
        if let Some(earlier) = &earlier {
            cost += earlier.cost;
        }
        match (earlier, report.coverage.clone()) {
            // The second search could not start, for example because the budget is used up or the
            // test's login tokens have expired. The results of the first search still count.
            (Some(earlier), Coverage::Skipped(reason)) => {
                report = RaceReport {
                    age: report.age,
                    ..earlier
                };
                report.coverage = Coverage::CutShort(reason);
            }
            (Some(earlier), _) => {
                report.keep_occurrences(earlier.occurrences);
                // If the second search was stopped early, the runs of the first search still count.
                report.runs = report.runs.max(earlier.runs);
                report.uncommitted = report.uncommitted.max(earlier.uncommitted);
            }
            // Another machine would run this race, so the scan must not pass without it.
            (None, Coverage::Skipped(Reason::Machine { .. })) => {}
            // A pull request must not pass without the race of a changed route at its limit.
            (None, _) if spec.race.basis.limit.is_some() && spec.is_affected() => {}
            (None, Coverage::Skipped(reason)) if !reason.is_external() => {
                // If a request fails on rows that the scan has computed, or in a speculative pair,
                // that is not the application's fault. It only gets a remark, and does not count as
                // skipped.
                if spec.race.basis.limit.is_some() {
                    return self.skip_limit(spec, reason.as_str());
                } else if spec.is_tentative {
                    return self.unraced.push((report.race, reason.as_str().to_owned()));
                }
            }
            (None, _) => {}
        }
        report.cost = cost;
        if let [request] = &spec.requests[..]
            && let Some(id) = request.role.note
            && spec.race.basis.is_repetition()
        {
            self.copies.insert(at, (id, standing(&report)));
        }
        self.reports.insert(at, report);
    }

    /// Returns the requests that have been raced against their copies, each with its standing.
    pub(crate) fn standings(&self) -> BTreeMap<NoteId, Standing> {
        self.copies.values().copied().collect()
    }

    /// Drops the unfinished races without a finding for whose requests a similar request stands.
    /// They leave no gap, since only one of the similar requests has to be raced.
    pub(crate) fn drop_replaced(&mut self) {
        let (standing, others): (Vec<_>, Vec<_>) = self
            .copies
            .iter()
            .partition(|(_, (_, standing))| *standing == Standing::Stands);
        let covered = BTreeSet::from_iter(
            standing
                .iter()
                .map(|(at, _)| self.reports[*at].race.identity),
        );
        for (at, _) in others {
            let report = &self.reports[at];
            if covered.contains(&report.race.identity)
                && report.coverage != Coverage::Complete
                && report.occurrences.is_empty()
            {
                self.reports.remove(at);
            }
        }
    }

    /// Reports work that the queue has dropped for lack of time, or after a fatal error.
    pub(crate) fn cancel(&mut self, at: Position, work: Work, reason: Reason) {
        match work {
            // A complete race can be waiting only for its fixes.
            Work::Race(_)
                if self
                    .reports
                    .get(&at)
                    .is_some_and(|first| first.coverage == Coverage::Complete) => {}
            Work::Race(spec) => self.store(at, &spec, spec.skipped(reason)),
            Work::Probe(probe) if reason == Reason::OutOfTime => {
                self.add_gap(at, Gap::OutOfTime, &probe.spec)
            }
            Work::Probe(_) => {}
        }
    }

    pub(crate) fn skip_limit(&mut self, spec: &RaceSpec, reason: &str) {
        let route = spec.race.routes.join("`, `");
        let note = format!("Not raced at a limit (such as a quota): `{route}`: {reason}");
        self.notes.insert(note);
    }

    /// Records that a restriction of this machine ([`Reason::Machine`]) or a failure has prevented
    /// the search for further races of a request. The report counts that as a skipped race.
    pub(crate) fn deny_probe(&mut self, at: Position, spec: &RaceSpec, reason: Reason) {
        self.denied_probes.insert(at, spec.skipped(reason));
    }

    /// Records why the probe at the position `at` has not finished. In a pull request, a failed
    /// request counts as a skipped race, since a busy machine or an expired token can cause that
    /// failure.
    pub(crate) fn add_gap(&mut self, at: Position, gap: Gap, spec: &RaceSpec) {
        if gap == Gap::Unrepeatable && spec.is_affected() {
            let reason = "the request was refused or did not end when the scan looked for a limit \
                          such as a quota";
            self.denied_probes.entry(at).or_insert_with(|| RaceReport {
                age: spec.age(),
                ..spec.skipped(Reason::Departed(reason.to_owned()))
            });
            return;
        }
        let routes = spec.race.routes.iter().cloned();
        self.gaps.entry(gap).or_default().extend(routes);
    }

    /// Adds the race reports, the notes and the costs to `report`, which comes from
    /// `Planner::report`.
    pub(crate) fn complete(mut self, report: &mut ScanReport) {
        let locked = LockedFunctions::of(&self.locks);
        for (at, race) in &mut self.reports {
            for found in &mut race.occurrences {
                let of_callers = locked.absent_lock(self.raced_locks[at].each_ref(), found.checker);
                found.absent_lock = of_callers.or(found.absent_lock.take());
            }
        }
        report.races.splice(..0, self.reports.into_values());
        for mut probe in self.denied_probes.into_values() {
            // The request's race against its own copy has usually been skipped for the same reason,
            // and one entry is enough.
            let is_same =
                |other: &RaceReport| other.race == probe.race && other.coverage == probe.coverage;
            if !report.races.iter().any(is_same) {
                if let Coverage::Skipped(Reason::Machine { cause, .. }) = &mut probe.coverage {
                    cause.insert_str(
                        0,
                        "when the request was tried at a limit (such as a quota) or with other \
                         values (as from a second user), ",
                    );
                }
                report.races.push(probe);
            }
        }
        let gaps = self.gaps.iter().map(|(gap, routes)| gap.note(routes));
        report.notes.extend(gaps.chain(self.notes));
        report.has_timed_out_probes = self.gaps.contains_key(&Gap::OutOfTime);
        report.cost = self.cost;
        report.runs_by_basis = self.runs_by_basis;
    }
}

/// Returns whether a request stands for its group, given the report of its race against a copy.
fn standing(report: &RaceReport) -> Standing {
    match &report.coverage {
        Coverage::Skipped(reason) if reason.is_external() => Standing::Stands,
        Coverage::Skipped(Reason::Machine { .. }) => Standing::Stands,
        Coverage::Skipped(_) => Standing::Skipped,
        _ => match report.uncommitted {
            Uncommitted::Nothing => Standing::Stands,
            Uncommitted::Part => Standing::Uncommitted,
            Uncommitted::Everything => Standing::Refused,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::scan::plan::queue::tests::{occurrence, report, spec, work};

    #[test]
    fn a_second_search_loses_neither_the_findings_nor_the_runs_of_the_first() {
        let failed = || Reason::Failed(String::new());
        for (second, expected) in [
            (Coverage::Complete, Coverage::Complete),
            (Coverage::Skipped(failed()), Coverage::CutShort(failed())),
        ] {
            let mut first = report(Coverage::CutShort(Reason::OutOfTime));
            first.occurrences.push(occurrence(FindingKind::Lost));
            first.runs = 3;
            let mut results = Results::default();
            for mut report in [first, report(second)] {
                report.cost.all_runs = 5;
                results.add((0, 0), &spec("limit"), report);
            }
            let last = &results.reports[&(0, 0)];
            assert_eq!(
                (last.occurrences.len(), last.runs, &last.coverage),
                (1, 3, &expected)
            );
            assert_eq!(
                [
                    last.cost.all_runs,
                    results.cost.all_runs,
                    results.runs_by_basis["limit"]
                ],
                [10; 3]
            );
        }
    }

    #[test]
    fn a_skipped_race_that_no_test_vouches_for_is_only_a_remark() {
        let departed = || Reason::Departed(String::new());
        let machine = || Reason::Machine {
            cause: String::new(),
            advice: String::new(),
        };
        for (name, is_tentative, reason, expected) in [
            ("limit", false, machine(), [1, 0, 0]),
            ("pair", true, machine(), [1, 0, 0]),
            ("a", false, departed(), [1, 0, 0]),
            ("limit", false, departed(), [0, 1, 0]),
            ("limit-changed", false, departed(), [1, 0, 0]),
            ("pair", true, departed(), [0, 0, 1]),
            ("limit", true, Reason::OutOfTime, [1, 0, 0]),
        ] {
            let mut spec = spec(name);
            spec.is_tentative = is_tentative;
            let mut results = Results::default();
            results.add((0, 0), &spec, spec.skipped(reason));
            assert_eq!(
                [
                    results.reports.len(),
                    results.notes.len(),
                    results.unraced.len()
                ],
                expected
            );
        }
    }

    #[test]
    fn only_a_request_that_stands_for_its_group_replaces_a_skipped_one() {
        use Uncommitted::{Everything, Nothing, Part};
        let departed = || Coverage::Skipped(Reason::Departed(String::new()));
        for (coverage, uncommitted, expected, reports) in [
            (Coverage::Complete, Nothing, Standing::Stands, 1),
            (Coverage::Complete, Part, Standing::Uncommitted, 2),
            (Coverage::Complete, Everything, Standing::Refused, 2),
            (departed(), Nothing, Standing::Skipped, 2),
        ] {
            let second = RaceReport {
                uncommitted,
                ..report(coverage)
            };
            let mut results = Results::default();
            for (at, report) in [report(departed()), second].into_iter().enumerate() {
                let mut spec = spec("a");
                Arc::make_mut(&mut spec.requests[0]).role.note = Some((at, 0));
                results.add((at, 0), &spec, report);
            }
            assert_eq!(results.standings()[&(1, 0)], expected);
            results.drop_replaced();
            assert_eq!(results.reports.len(), reports);
        }
    }

    #[test]
    fn a_failed_probe_is_a_skipped_race_only_in_a_pull_request() {
        for (name, expected) in [("a", (0, 1)), ("changed", (1, 0))] {
            let mut results = Results::default();
            results.add_gap((0, 0), Gap::Unrepeatable, &spec(name));
            let mut report = ScanReport::default();
            results.complete(&mut report);
            assert_eq!((report.races.len(), report.notes.len()), expected);
        }
    }

    #[test]
    fn the_first_probe_gets_a_race_even_if_it_is_slower() {
        let mut results = Results::default();
        let gets = [8, 4, 4, 6].map(|at| results.reserve(1, (at, 0)));
        assert_eq!(gets, [true, true, false, false]);
        let is_taken = [3, 4].map(|at| results.is_reserved(1, (at, 0)));
        assert_eq!(is_taken, [false, true]);
    }

    #[test]
    fn cancelled_work_is_still_counted() {
        let mut results = Results::default();
        results.cancel((0, 0), work("a"), Reason::Interrupted);
        results.cancel((1, 0), work("probe"), Reason::Interrupted);
        let mut report = ScanReport::default();
        results.complete(&mut report);
        assert_eq!((report.races.len(), report.notes.len()), (1, 0));
        assert_eq!(
            report.races[0].coverage,
            Coverage::Skipped(Reason::Interrupted)
        );
    }

    #[test]
    fn a_finding_is_announced_once_and_only_if_the_report_will_show_it() {
        let mut results = Results::default();
        let race = spec("a");
        let [new, mut accepted] = [FindingKind::Lost; 2].map(occurrence);
        accepted.report = None;
        assert!(!results.announce(&race, &accepted));
        assert!(results.announce(&race, &new));
        assert!(!results.announce(&race, &new));
    }

    #[test]
    fn fixes_are_tried_unless_a_simpler_or_earlier_race_has_tried_them() {
        let mut results = Results::default();
        let lost = occurrence(FindingKind::Lost);
        for (name, at, expected) in [
            ("limit", 1, true),
            ("pair", 2, true),
            ("a", 5, true),
            ("a", 6, false),
            ("a", 4, true),
            ("pair", 0, false),
            ("rival", 9, true),
        ] {
            let mut spec = spec(name);
            spec.race.routes.clear();
            if name == "rival" {
                spec.race.basis.opponent = rowlock_reports::scan::Opponent::Rival(Vec::new());
            }
            assert_eq!(results.wants_fixes((at, 0), &spec, &lost), expected, "{at}");
        }
    }

    #[test]
    fn only_a_complete_search_with_a_finding_replaces_an_earlier_one() {
        use FindingKind::{Lost, Twice};
        let found = |coverage, kind: Option<FindingKind>| RaceReport {
            occurrences: Vec::from_iter(kind.map(occurrence)),
            ..report(coverage)
        };
        let cut_short = || Coverage::CutShort(Reason::OutOfTime);
        for (repeated, expected) in [
            (found(Coverage::Complete, Some(Lost)), Lost),
            (found(Coverage::Complete, None), Twice),
            (found(cut_short(), Some(Lost)), Twice),
        ] {
            let mut results = Results::default();
            results.add((0, 0), &spec("a"), found(cut_short(), Some(Twice)));
            results.replace((0, 0), &spec("a"), repeated);
            let all = &results.reports[&(0, 0)].occurrences;
            assert_eq!(
                Vec::from_iter(all.iter().map(|each| each.finding.kind)),
                [expected]
            );
        }
    }

    #[test]
    fn a_finding_remains_if_the_search_for_fixes_misses_it() {
        let mut found = report(Coverage::Complete);
        found.occurrences = [FindingKind::Lost, FindingKind::Twice]
            .map(occurrence)
            .into();
        let mut results = Results::default();
        results.add((0, 0), &spec("a"), found.clone());
        found.occurrences.pop();
        found.occurrences[0].detail = "fixed".to_owned();
        results.add_fixes((0, 0), &found);
        let all = &results.reports[&(0, 0)].occurrences;
        assert_eq!(
            Vec::from_iter(all.iter().map(|each| &each.detail)),
            ["fixed", ""]
        );
    }
}
