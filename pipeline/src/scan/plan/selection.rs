//! Chooses from the [notes](super::notes) the requests to race, their order, and the tests that run
//! again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_reports::scan::{Opponent, RaceReport, Reason};

use super::notes::{Note, Notes};
use super::planner::{describe_race, is_left_out, owns};
use crate::scan::options::ScanOptions;
use crate::scan::request::capture::{Impact, NoteId, Role, Test};
use crate::scan::rows::shape::{Usage, Vocabulary};

/// A group of selected requests that have the same route and similar statements. Normally only one
/// of them is raced against itself.
#[derive(Debug)]
struct Group {
    /// Distinguishes this group from others with the same route and statements; see
    /// [`Role::variant`].
    variant: String,
    /// The requests of the group in the order of the suite, except that those which cannot be raced
    /// come last.
    members: Vec<NoteId>,
    impact: Option<Impact>,
}

/// The requests that a scan has selected for racing, in groups of similar ones. The other requests
/// of their tests take part only in races against a selected request.
#[derive(Debug)]
pub(crate) struct Selection<'a> {
    pub(crate) notes: &'a Notes,
    /// The most useful group comes first. The position of a group is its *rank*.
    groups: Vec<Group>,
    ranks: BTreeMap<NoteId, usize>,
}

impl<'a> Selection<'a> {
    /// Selects the requests for which `choose` returns a string, and ranks them. Similar requests
    /// form one group unless their strings differ (see [`Role::variant`]).
    ///
    /// Most harmful races read a table and then write it, so such requests come first. They are
    /// ordered round-robin by table and kind of write, because ten routes that update one table
    /// often share one race. In a pull request, they are likewise ordered round-robin by the
    /// changed functions that they run, so that a helper which every request runs does not use up
    /// the time for the other functions.
    pub(crate) fn new(
        notes: &'a Notes,
        choose: impl Fn(NoteId, &Note) -> Option<String>,
    ) -> Selection<'a> {
        let mut alike: BTreeMap<_, Vec<NoteId>> = BTreeMap::new();
        for (id, note) in notes.writers() {
            if let Some(variant) = choose(id, note) {
                alike
                    .entry((&note.analysis.identity, variant))
                    .or_default()
                    .push(id);
            }
        }
        let mut groups = Vec::new();
        for ((_, variant), mut members) in alike {
            members.sort_by_key(|id| notes.get(*id).obstacle.is_some());
            groups.push(Group {
                variant,
                members,
                impact: None,
            });
        }
        let first = |group: &Group| notes.get(group.members[0]);
        // Direct calls come after HTTP requests, because many only prepare a test, or are a part of
        // some request.
        groups.sort_by_key(|group| (first(group).is_call, group.members[0]));
        let groups = in_rounds(groups, |group| &first(group).analysis.checked_writes);
        let groups = in_rounds(groups, |group| &first(group).functions);
        Selection::ranked(notes, groups)
    }

    fn ranked(notes: &'a Notes, groups: Vec<Group>) -> Selection<'a> {
        let mut ranks = BTreeMap::new();
        for (rank, group) in groups.iter().enumerate() {
            ranks.extend(group.members.iter().map(|id| (*id, rank)));
        }
        Selection {
            notes,
            groups,
            ranks,
        }
    }

    /// Selects the requests that a pull request affects: those that run a changed function, and the
    /// `differing` ones, whose statements or tables are different on the base commit. The requests
    /// to the [changed routes](Self::changed_routes) rank first.
    pub(crate) fn affected(notes: &'a Notes, differing: &BTreeSet<NoteId>) -> Selection<'a> {
        let Selection { mut groups, .. } = Selection::new(notes, |id, note| {
            let is_affected = !note.functions.is_empty() || differing.contains(&id);
            is_affected.then(|| format!("{:?}", note.functions))
        });
        let first = |group: &Group| notes.get(group.members[0]);
        let mut changed = BTreeSet::from_iter(differing.iter().map(|id| &notes.get(*id).endpoint));
        for function in &notes.functions {
            let users = groups
                .iter()
                .map(first)
                .filter(|note| note.functions.contains(function));
            let best = users.min_by_key(|note| (note.is_call, note.obstacle.is_some()));
            changed.extend(best.map(|note| &note.endpoint));
        }
        for group in &mut groups {
            group.impact = Some(if changed.contains(&first(group).endpoint) {
                Impact::ChangedRoute
            } else {
                Impact::SharesFunction
            });
        }
        groups.sort_by_key(|group| Reverse(group.impact));
        Selection::ranked(notes, groups)
    }

    /// Returns the routes that the scan of a pull request must race to the end in order to pass;
    /// see [`ChangeReport::changed_routes`](rowlock_reports::scan::ChangeReport::changed_routes).
    pub(crate) fn changed_routes(&self) -> BTreeSet<String> {
        self.groups
            .iter()
            .filter(|group| group.impact == Some(Impact::ChangedRoute))
            .map(|group| self.notes.get(group.members[0]).endpoint.clone())
            .collect()
    }

    /// Selects every request that writes.
    pub(crate) fn all(notes: &'a Notes) -> Selection<'a> {
        Selection::new(notes, |_, _| Some(String::new()))
    }

    /// Returns the number of selected requests that need no race against themselves, because an
    /// earlier request has the same route and similar statements.
    pub(crate) fn alike(&self) -> usize {
        let others = self.groups.iter().flat_map(|group| &group.members[1..]);
        others
            .filter(|id| self.notes.get(**id).obstacle.is_none())
            .count()
    }

    /// Returns, for each group of similar requests that can be raced, the test that sends its first
    /// request. The most useful test comes first, and each is an index into `Notes::tests`.
    pub(crate) fn first_tests(&self) -> Vec<usize> {
        self.tests_of(self.representatives())
    }

    /// Returns the [first test of each group](Self::first_tests) of similar requests, followed by
    /// all other tests that have a selected request. Those other tests add pairs of different
    /// requests, and rows or settings with which a request reaches a limit such as a quota.
    pub(crate) fn all_tests(&self) -> Vec<usize> {
        let first = self.representatives();
        self.tests_of(first.chain(self.ranks.keys().copied()))
    }

    /// Returns the [first test of each group](Self::first_tests) of similar requests, followed by
    /// one test for each other combination of settings, tables and accompanying requests with which
    /// a selected request runs. Often only one test turns on a limit, such as a quota, and only one
    /// has a second user who is rejected because the first has taken the last seat.
    pub(crate) fn varied_tests(&self) -> Vec<usize> {
        let mut seen = BTreeSet::new();
        let first = self.representatives();
        self.tests_of(first.chain(self.ranks.keys().copied()).filter(|id| {
            let note = self.notes.get(*id);
            seen.insert((
                self.ranks[id],
                &note.environment,
                &note.analysis.usage.touched,
                &self.notes.tests[id.0].pairable,
            ))
        }))
    }

    /// Returns the first request of each group, in the order of their ranks.
    fn representatives(&self) -> impl Iterator<Item = NoteId> {
        self.groups.iter().map(|group| group.members[0])
    }

    fn tests_of(&self, requests: impl Iterator<Item = NoteId>) -> Vec<usize> {
        let mut seen = BTreeSet::new();
        let requests = requests.filter(|id| self.notes.get(*id).obstacle.is_none());
        requests
            .map(|(test, _)| test)
            .filter(|test| seen.insert(*test))
            .collect()
    }

    /// Matches each writing request of a test that has run again with the same request from the
    /// first run, and sets its `role` accordingly. Returns whether the test has sent all of its
    /// selected requests again.
    ///
    /// `at` is the index of the test in the notes. `is_same_code` is whether both runs used the
    /// same version of the code, which is not so on the base commit of a pull request.
    pub(crate) fn assign_roles(
        &self,
        at: usize,
        test: &mut Test,
        is_same_code: bool,
        latest: &Vocabulary,
        options: &ScanOptions,
    ) -> bool {
        let writers = test.requests.iter_mut().filter_map(|request| {
            let known = request.vocabulary().unwrap_or(latest);
            let usage = Usage::of(&request.statements, known);
            (request.writes(&usage) && !is_left_out(request, options)).then_some((request, usage))
        });
        let writers = Vec::from_iter(writers);
        let noted = self.notes.tests[at].writers.iter();
        let noted = Vec::from_iter(noted.map(|note| note.endpoint.clone()));
        let sent = Vec::from_iter(writers.iter().map(|(request, _)| request.endpoint()));
        let mut positions = align(&noted, &sent);
        let is_full_scan = options.since.is_none();
        for ((request, usage), position) in writers.into_iter().zip(&mut positions) {
            let note = position.map(|position| (at, position));
            // A request that now writes fewer tables does not count as repeated. For example, a
            // file left by the first run can make it skip the very write that has a race.
            let writes_less = |id| {
                !self
                    .notes
                    .get(id)
                    .analysis
                    .usage
                    .targets
                    .is_subset(&usage.targets)
            };
            if is_same_code && request.replay.is_ok() && note.is_some_and(writes_less) {
                *position = None;
                request.role = Role::default();
                continue;
            }
            let rank = note.and_then(|id| self.ranks.get(&id).copied());
            // Races from different runs of the tests are matched by their routes. So the request
            // gets the route from the notes, even if this version of the code spells it
            // differently.
            let endpoint = position.and_then(|at| noted[at].split_once(' '));
            if let Some((_, route)) = endpoint.filter(|(method, _)| *method == request.method) {
                route.clone_into(&mut request.route);
            }
            request.role = Role {
                note,
                rank: rank.or(is_full_scan.then_some(usize::MAX)),
                variant: rank.map_or(String::new(), |rank| self.groups[rank].variant.clone()),
                impact: rank.and_then(|rank| self.groups[rank].impact),
            };
        }
        let mut selected = self.ranks.range((at, 0)..(at + 1, 0));
        selected.all(|((_, position), _)| positions.contains(&Some(*position)))
    }

    /// Returns a skipped race for each group of similar requests of which no request has been
    /// recorded. `reached` has the ranks of the other groups. `reason` says why their tests were
    /// not recorded, and is used unless the request has an obstacle of its own.
    pub(crate) fn unreached(
        &self,
        reached: &BTreeSet<usize>,
        reason: &Reason,
        options: &ScanOptions,
    ) -> Vec<RaceReport> {
        let mut reports = Vec::new();
        for (rank, group) in self.groups.iter().enumerate() {
            let id = group.members[0];
            let note = self.notes.get(id);
            let identity = note.analysis.identity.clone() + &group.variant;
            if !reached.contains(&rank) && owns(options.shard, &identity) {
                let origin = &self.notes.tests[id.0].origin;
                let routes = vec![note.endpoint.clone()];
                let race =
                    describe_race(origin, routes, [note.is_call; 2], Opponent::Copy, &identity);
                let reason = note.obstacle.as_ref().unwrap_or(reason);
                reports.push(RaceReport::skipped(race, reason.clone()));
            }
        }
        reports
    }
}

/// Orders items round-robin by their keys: the first round has the first item of each key, the
/// second round the second, and so on. An item with several keys is in the earliest of their
/// rounds. Items without a key come last.
fn in_rounds<'k, T, K: Ord + 'k>(items: Vec<T>, keys: impl Fn(&T) -> &'k BTreeSet<K>) -> Vec<T> {
    let mut turns: BTreeMap<&K, usize> = BTreeMap::new();
    let mut numbered = Vec::new();
    for item in items {
        let mut round = usize::MAX;
        for key in keys(&item) {
            let turn = turns.entry(key).or_default();
            round = round.min(*turn);
            *turn += 1;
        }
        numbered.push((round, item));
    }
    numbered.sort_by_key(|(round, _)| *round);
    numbered.into_iter().map(|(_, item)| item).collect()
}

/// Matches the requests of two runs of one test by their endpoints (method and route). For each
/// request that the test has `sent` in the later run, returns its position among those `noted` in
/// the first run, if it has one.
///
/// The second request to an endpoint corresponds to the second noted request to that endpoint. An
/// endpoint can also differ from run to run, as when a generated name is mistaken for a fixed part
/// of the route. If both runs have equally many requests, it then corresponds to the noted request
/// at the same position.
fn align(noted: &[String], sent: &[String]) -> Vec<Option<usize>> {
    let position = |(at, endpoint): (usize, &String)| {
        let earlier = sent[..at].iter().filter(|other| *other == endpoint).count();
        let mut same = (0..noted.len()).filter(|other| noted[*other] == *endpoint);
        let is_renamed = noted.len() == sent.len() && !sent.contains(&noted[at]);
        same.nth(earlier).or(is_renamed.then_some(at))
    };
    sent.iter().enumerate().map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::plan::planner::tests::{BUY, test};

    #[test]
    fn a_test_with_a_similar_request_runs_again_if_it_adds_a_pair() {
        let is_mine = "SELECT * FROM seat";
        let is_full = "SELECT * FROM seat; SELECT * FROM note";
        let second_requests = [
            None,
            None,
            Some(("GET", is_mine, 404)),
            Some(("POST", is_mine, 200)),
            Some(("POST", is_mine, 409)),
            Some(("POST", is_mine, 409)),
            Some(("POST", is_full, 409)),
            Some(("POST", BUY, 200)),
        ];
        let known = Vocabulary::of_tables(&[], &[]);
        let mut notes = Notes::default();
        for second in second_requests {
            let mut recorded = test(&[("POST", "/buy", BUY)]);
            if let Some((method, sql, status)) = second {
                recorded = test(&[("POST", "/buy", BUY), (method, "/buy", sql)]);
                recorded.requests[1].status = status;
            }
            notes.add(&recorded, &known, &ScanOptions::default());
        }
        assert_eq!(Selection::all(&notes).varied_tests(), [0, 4, 6, 7]);
    }

    #[test]
    fn a_request_finds_its_note_although_others_are_added_or_renamed() {
        let align = |noted: &str, sent: &str| {
            let [noted, sent] =
                [noted, sent].map(|all| Vec::from_iter(all.chars().map(String::from)));
            align(&noted, &sent)
        };
        assert_eq!(align("aba", "xaab"), [None, Some(0), Some(2), Some(1)]);
        assert_eq!(align("ab", "ax"), [Some(0), Some(1)]);
        assert_eq!(align("ab", "b"), [Some(1)]);
    }

    #[test]
    fn a_direct_call_does_not_stand_in_for_a_changed_route_that_cannot_be_raced() {
        let mut recorded = test(&[("call", "pay", BUY), ("POST", "/pay", BUY)]);
        recorded.requests[1].replay = Err("it hangs".to_owned().into());
        for request in &mut recorded.requests {
            request.functions.insert("pay".to_owned());
        }
        let mut notes = Notes::default();
        notes.add(
            &recorded,
            &Vocabulary::of_tables(&[], &[]),
            &ScanOptions::default(),
        );
        let changed = Selection::affected(&notes, &BTreeSet::new()).changed_routes();
        assert_eq!(Vec::from_iter(changed), ["POST /pay"]);
    }
}
