//! Chooses the requests to race, and ranks them. The rank of a request depends only on earlier
//! requests, so it is known as soon as its test has ended.
//!
//! One request stands for a group of similar ones only if the serial runs of its race show that it
//! commits its writes (see `Standing`). Otherwise this module chooses *substitutes* from the group,
//! and their tests run again. The evidence comes from the race, so that no recorder has to follow
//! transactions.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_reports::scan::{Opponent, RaceReport, Reason, ScanReport};

use super::notes::{Note, Notes};
use super::planner::{Need, describe_race, owns_copies};
use crate::scan::options::ScanOptions;
use crate::scan::request::capture::{Impact, NoteId, Rank, Role, Standing, Test};

/// The number of substitutes that are raced next for each request of a group that has been tried in
/// vain. Each round starts the test runner again, so the rounds must grow.
const SUBSTITUTES_PER_TRIAL: usize = 3;

/// The number of skipped requests after which a group gets no more substitutes, because the cause is
/// probably common to all its requests.
const SKIPPED_MAX: usize = 16;

/// A group of selected requests that have the same route and similar statements. Normally only one
/// of them is raced against itself; see [`Selection::add_substitutes`] for the exception.
#[derive(Debug)]
struct Group {
    rank: Rank,
    members: Vec<NoteId>,
}

/// The requests that a scan has selected for racing, in groups of similar ones. The other requests
/// of their tests take part only in races against a selected request.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// The groups, by their [identity](super::planner::identity).
    groups: BTreeMap<String, Group>,
    roles: BTreeMap<NoteId, Role>,
    function_rounds: Rounds<String>,
    table_rounds: Rounds<(String, &'static str)>,
    /// For each changed function, the request whose route counts as the changed one.
    users: BTreeMap<String, NoteId>,
    /// The routes whose statements or tables are different on the base commit.
    differing: BTreeSet<String>,
    /// The requests that their tests have to send again, each with the reason that is reported if
    /// the request remains here.
    pending: BTreeMap<(NoteId, Need), Reason>,
    /// The indexes of the tests that have yet to run again for those requests.
    due: BTreeSet<usize>,
}

/// Counts how often each key has had its turn.
#[derive(Debug, Default)]
struct Rounds<K>(BTreeMap<K, usize>);

impl<K: Clone + Ord> Rounds<K> {
    /// Returns the round of the next item, which has these keys. The first item of each key is in
    /// round 0. An item with several keys is in the earliest of their rounds, and one without keys
    /// comes last.
    fn take(&mut self, keys: &BTreeSet<K>) -> usize {
        let mut round = usize::MAX;
        for key in keys {
            let turns = self.0.entry(key.clone()).or_default();
            round = round.min(*turns);
            *turns += 1;
        }
        round
    }
}

impl Selection {
    /// Selects the noted requests for which `choose` returns a [variant](Role::variant). Their tests
    /// have to run again.
    pub(crate) fn of(notes: &Notes, choose: impl Fn(NoteId, &Note) -> Option<String>) -> Selection {
        let mut selection = Selection::default();
        for (id, note) in notes.writers() {
            if let Some(variant) = choose(id, note) {
                selection.select(id, note, variant, None);
                selection.want_again(notes, id, Need::Own);
            }
        }
        selection
    }

    /// Selects among the requests of a test that has just been added to `notes`, and sets their
    /// roles. A full scan selects all requests that write, and that of a pull request only those
    /// that run a changed function.
    pub(crate) fn add(&mut self, notes: &Notes, test: &mut Test, options: &ScanOptions) {
        for request in &mut test.requests {
            let Some(id) = request.role.note else {
                continue;
            };
            let note = notes.get(id);
            if options.since.is_none() {
                self.select(id, note, String::new(), None);
            } else if !note.functions.is_empty() {
                let impact = self.add_user(notes, id);
                self.select(id, note, format!("{:?}", note.functions), Some(impact));
            }
            request.role = self.role(id);
        }
    }

    /// Notes that a request runs changed functions, and returns whether its route is a changed one
    /// so far. A later request takes over a function only if it is more useful to race.
    fn add_user(&mut self, notes: &Notes, id: NoteId) -> Impact {
        let drawbacks = |id: &NoteId| {
            let note = notes.get(*id);
            (
                note.is_call,
                note.has_failed,
                note.obstacle.is_some(),
                note.analysis.checked_writes.is_empty(),
            )
        };
        for function in &notes.get(id).functions {
            let best = self.users.entry(function.clone()).or_insert(id);
            *best = std::cmp::min_by_key(*best, id, drawbacks);
        }
        if self.changed_routes(notes).contains(&notes.get(id).endpoint) {
            Impact::ChangedRoute
        } else {
            Impact::SharesFunction
        }
    }

    /// Selects a request whose statements or tables are different on the base commit.
    pub(crate) fn add_differing(&mut self, notes: &Notes, id: NoteId) {
        let note = notes.get(id);
        self.differing.insert(note.endpoint.clone());
        if !self.roles.contains_key(&id) {
            self.select(id, note, String::new(), Some(Impact::ChangedRoute));
            self.want_again(notes, id, Need::Own);
        }
    }

    fn select(&mut self, id: NoteId, note: &Note, variant: String, impact: Option<Impact>) {
        let mut rank = Rank {
            number: self.groups.len(),
            ..Rank::default()
        };
        let group = self
            .groups
            .entry(note.analysis.identity.clone() + &variant)
            .or_insert_with(|| {
                // The queue puts direct calls after HTTP requests, so they must not use up any turns.
                if !note.is_call {
                    rank.function_round = self.function_rounds.take(&note.functions);
                    rank.table_round = self.table_rounds.take(&note.analysis.checked_writes);
                }
                Group {
                    rank,
                    members: Vec::new(),
                }
            });
        group.members.push(id);
        let role = Role {
            note: Some(id),
            rank: Some(group.rank),
            variant,
            impact,
            is_substitute: false,
        };
        self.roles.insert(id, role);
    }

    /// Asks for further requests of each group for which no raced request stands, and returns
    /// whether there are any. `standings` has the requests that have been raced against their copies.
    pub(crate) fn add_substitutes(
        &mut self,
        notes: &Notes,
        standings: &BTreeMap<NoteId, Standing>,
    ) -> bool {
        let mut substitutes = Vec::new();
        for Group { members, .. } in self.groups.values() {
            // A substitute without a race was not sent again by its test.
            let standing = |id: &NoteId| {
                let unsent = self.roles[id].is_substitute.then_some(Standing::Skipped);
                standings.get(id).copied().or(unsent)
            };
            let tried =
                BTreeMap::from_iter(members.iter().filter_map(|id| Some((*id, standing(id)?))));
            let count = |wanted| tried.values().filter(|each| **each == wanted).count();
            if count(Standing::Stands) > 0 {
                // The substitutes that were not sent again leave no gap now.
                for id in tried.keys().filter(|id| !standings.contains_key(*id)) {
                    self.pending.remove(&(*id, Need::Own));
                }
            } else if count(Standing::Skipped) < SKIPPED_MAX {
                // The scan of a pull request may have selected only one of the similar requests.
                let first = notes.get(members[0]);
                let untried = notes.writers().filter(|(id, note)| {
                    note.analysis.identity == first.analysis.identity
                        && note.functions == first.functions
                        && note.obstacle.is_none()
                        && !tried.contains_key(id)
                });
                let next = untried.take(SUBSTITUTES_PER_TRIAL * tried.len());
                substitutes.extend(next.map(|(id, _)| (id, members[0])));
            }
        }
        for &(id, first) in &substitutes {
            if !self.roles.contains_key(&id) {
                let Role {
                    variant, impact, ..
                } = self.role(first);
                self.select(id, notes.get(id), variant, impact);
            }
            self.roles
                .entry(id)
                .and_modify(|role| role.is_substitute = true);
            self.want_again(notes, id, Need::Own);
        }
        !substitutes.is_empty()
    }

    fn role(&self, id: NoteId) -> Role {
        let unselected = Role {
            note: Some(id),
            ..Role::default()
        };
        self.roles.get(&id).cloned().unwrap_or(unselected)
    }

    /// Returns the routes that the scan of a pull request must race to the end in order to pass;
    /// see [`ChangeReport::changed_routes`](rowlock_reports::scan::ChangeReport::changed_routes).
    pub(crate) fn changed_routes(&self, notes: &Notes) -> BTreeSet<String> {
        let users = self.users.values().map(|id| &notes.get(*id).endpoint);
        users.chain(&self.differing).cloned().collect()
    }

    /// Asks for a request to be sent again by its test, unless it cannot be raced anyway.
    pub(crate) fn want_again(&mut self, notes: &Notes, id: NoteId, need: Need) {
        if notes.get(id).obstacle.is_none() {
            self.pending.insert((id, need), Reason::NotSentAgain);
            self.due.insert(id.0);
        }
    }

    /// Returns the indexes of the tests that have to run again.
    pub(crate) fn take_due_tests(&mut self) -> BTreeSet<usize> {
        std::mem::take(&mut self.due)
    }

    /// Gives each writing request of a test that has run again the role of the same request in the
    /// test `at` of `notes`. `sent` has the new notes of those requests.
    ///
    /// `is_same_code` is whether both runs used the same version of the code, which is not so on the
    /// base commit of a pull request.
    pub(crate) fn assign_roles(
        &mut self,
        notes: &Notes,
        at: usize,
        test: &mut Test,
        sent: &[Note],
        is_same_code: bool,
    ) {
        let noted = &notes.tests[at].writers;
        let endpoints = |all: &[Note]| Vec::from_iter(all.iter().map(|note| note.endpoint.clone()));
        let positions = align(&endpoints(noted), &endpoints(sent));
        for request in &mut test.requests {
            let Some((_, own)) = request.role.note.take() else {
                continue;
            };
            let Some(position) = positions[own] else {
                continue;
            };
            // A request that now writes fewer tables does not count as repeated. For example, a
            // file left by the first run can make it skip the very write that has a race.
            let [before, now] =
                [&noted[position], &sent[own]].map(|note| &note.analysis.usage.targets);
            if is_same_code && !before.is_subset(now) {
                continue;
            }
            // Races from different runs of the tests are matched by their routes. So the request
            // gets the route from the notes, even if this version of the code spells it
            // differently.
            let endpoint = noted[position].endpoint.split_once(' ');
            if let Some((_, route)) = endpoint.filter(|(method, _)| *method == request.method) {
                route.clone_into(&mut request.route);
            }
            let id = (at, position);
            request.role = self.role(id);
            self.pending.remove(&(id, Need::Pair));
            if self.pending.remove(&(id, Need::Own)).is_some() && request.replay.is_err() {
                let reason = request.obstacle().unwrap_or(&Reason::NotSentAgain);
                self.pending.insert((id, Need::Own), reason.clone());
            }
        }
    }

    /// Adds the numbers of distinct requests to a report. Also adds a skipped race for each group
    /// that has a request which was not sent again, or that has no request which can be raced.
    /// `stop` is the reason why the scan has ended early, if it has.
    pub(crate) fn complete(
        &self,
        notes: &Notes,
        stop: Option<&Reason>,
        options: &ScanOptions,
        report: &mut ScanReport,
    ) {
        for (identity, Group { members, .. }) in &self.groups {
            let first = notes.get(members[0]);
            report.distinct_calls += usize::from(first.is_call);
            report.distinct += usize::from(!first.is_call);
            let usable = members
                .iter()
                .filter(|id| notes.get(**id).obstacle.is_none())
                .count();
            if !options.is_thorough {
                let substitutes = members.iter().filter(|id| self.roles[*id].is_substitute);
                report.alike += usable.saturating_sub(1 + substitutes.count());
            }
            let pending = members
                .iter()
                .find_map(|id| self.pending.get_key_value(&(*id, Need::Own)));
            let ((test, _), reason) = match (pending, &first.obstacle) {
                (Some(((id, _), reason)), _) => (*id, stop.unwrap_or(reason)),
                (None, Some(obstacle)) if usable == 0 => (members[0], obstacle),
                (None, _) => continue,
            };
            if owns_copies(options, &first.endpoint, identity) {
                let origin = &notes.tests[test].origin;
                let routes = vec![first.endpoint.clone()];
                let race =
                    describe_race(origin, routes, [first.is_call; 2], Opponent::Copy, identity);
                report.races.push(RaceReport::skipped(race, reason.clone()));
            }
        }
        let unsent = self
            .pending
            .iter()
            .filter(|(_, reason)| **reason == Reason::NotSentAgain);
        let unreached = BTreeSet::from_iter(unsent.map(|((id, _), _)| id.0)).len();
        let reason = stop.unwrap_or(&Reason::NotSentAgain);
        report.unreached_tests = (unreached > 0).then(|| (unreached, reason.clone()));
    }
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
    use crate::scan::request::capture::NoReplay;
    use crate::scan::rows::shape::Vocabulary;

    fn select(test: &mut Test, since: Option<&str>) -> (Notes, Selection) {
        let options = &ScanOptions {
            since: since.map(str::to_owned),
            ..ScanOptions::default()
        };
        let mut notes = Notes::default();
        notes.add(test, &Vocabulary::of_tables(&[], &[]), options);
        let mut selection = Selection::default();
        selection.add(&notes, test, options);
        (notes, selection)
    }

    fn ranked(mut test: Test, since: Option<&str>) -> String {
        select(&mut test, since);
        test.requests.sort_by_key(|request| request.role.rank);
        test.requests
            .into_iter()
            .map(|request| request.route)
            .collect()
    }

    #[test]
    fn requests_that_read_before_they_write_come_first_and_their_tables_take_turns() {
        let seat = "SELECT * FROM seat; UPDATE seat SET owner = 1";
        let note = "SELECT * FROM note; INSERT INTO note VALUES (1)";
        let requests = [
            ("a", BUY),
            ("b", seat),
            ("c", seat),
            ("b", seat),
            ("d", note),
        ];
        assert_eq!(
            ranked(
                test(&requests.map(|(route, sql)| ("POST", route, sql))),
                None
            ),
            "bbdca"
        );
    }

    #[test]
    fn the_changed_functions_take_turns() {
        let mut test = test(&["a", "b", "c"].map(|route| ("POST", route, BUY)));
        for (request, function) in test.requests.iter_mut().zip(["helper", "helper", "view"]) {
            request.functions.insert(function.to_owned());
        }
        assert_eq!(ranked(test, Some("main")), "acb");
    }

    #[test]
    fn requests_that_cannot_be_sent_again_are_told_apart_by_their_writes() {
        let writes = [
            BUY,
            "UPDATE note SET owner = 1",
            "UPDATE note SET owner = 2",
        ];
        let mut test = test(&writes.map(|sql| ("POST", "/graphql", sql)));
        for request in &mut test.requests {
            request.replay = Err(NoReplay::Obstacle("it hangs".to_owned().into()));
        }
        let (notes, selection) = select(&mut test, None);
        let mut report = ScanReport::default();
        selection.complete(&notes, None, &ScanOptions::default(), &mut report);
        assert_eq!((report.races.len(), report.distinct), (2, 2));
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
        recorded.requests[1].replay = Err(NoReplay::Obstacle("it hangs".to_owned().into()));
        for request in &mut recorded.requests {
            request.functions.insert("pay".to_owned());
        }
        let (notes, selection) = select(&mut recorded, Some("main"));
        let changed = selection.changed_routes(&notes);
        assert_eq!(Vec::from_iter(changed), ["POST /pay"]);
    }

    /// Returns the number of substitutes in each round, for a group of 100 requests of which only the
    /// one at the position `success` stands for it. The others have the standing `refused`.
    fn rounds(refused: Standing, success: usize, since: Option<&str>) -> Vec<usize> {
        let (notes, mut selection) = select(&mut test(&[("POST", "/pay", BUY); 100]), since);
        selection.add_differing(&notes, (0, 0));
        selection.pending.clear();
        let mut standings = BTreeMap::new();
        let mut raced = vec![(0, 0)];
        let mut rounds = Vec::new();
        loop {
            let standing = |at| {
                if at == success {
                    Standing::Stands
                } else {
                    refused
                }
            };
            standings.extend(raced.iter().map(|id| (*id, standing(id.1))));
            if !selection.add_substitutes(&notes, &standings) {
                return rounds;
            }
            let pending = std::mem::take(&mut selection.pending);
            raced = pending.into_keys().map(|(id, _)| id).collect();
            rounds.push(raced.len());
        }
    }

    #[test]
    fn substitutes_are_raced_until_one_stands_for_the_group_or_many_are_skipped() {
        for since in [None, Some("main")] {
            assert_eq!(rounds(Standing::Uncommitted, 0, since), [0; 0]);
            assert_eq!(rounds(Standing::Skipped, 1, since), [3]);
            assert_eq!(rounds(Standing::Uncommitted, 99, since), [3, 12, 48, 36]);
            assert_eq!(rounds(Standing::Skipped, 99, since), [3, 12]);
        }
    }

    #[test]
    fn a_route_that_succeeds_is_preferred_as_the_changed_one() {
        let mut recorded = test(&[("POST", "/refused", BUY), ("POST", "/pay", BUY)]);
        recorded.requests[0].status = 409;
        for request in &mut recorded.requests {
            request.functions.insert("pay".to_owned());
        }
        let (notes, selection) = select(&mut recorded, Some("main"));
        let changed = selection.changed_routes(&notes);
        assert_eq!(Vec::from_iter(changed), ["POST /pay"]);
    }

    #[test]
    fn a_changed_route_has_not_succeeded_if_all_its_requests_were_refused() {
        for (second, has_failed) in [
            (Some(Standing::Refused), true),
            (Some(Standing::Uncommitted), false),
            (Some(Standing::Stands), false),
            (None, false),
        ] {
            let mut recorded = test(&[("POST", "/pay", BUY); 3]);
            recorded.requests[2].status = 409;
            let (mut notes, _) = select(&mut recorded, Some("main"));
            let mut standings =
                BTreeMap::from([((0, 0), Standing::Refused), ((0, 2), Standing::Stands)]);
            standings.extend(second.map(|standing| ((0, 1), standing)));
            notes.require_success(&["POST /pay".to_owned()].into(), &standings);
            let mut report = ScanReport::default();
            notes.count(&mut report);
            assert_eq!(report.failed_routes == ["POST /pay"], has_failed);
        }
    }

    #[test]
    fn a_missing_partner_does_not_mark_the_race_against_a_copy_as_skipped() {
        for (need, skipped) in [(Need::Pair, 0), (Need::Own, 1)] {
            let (notes, mut selection) = select(&mut test(&[("POST", "/pay", BUY)]), None);
            selection.want_again(&notes, (0, 0), need);
            let mut report = ScanReport::default();
            selection.complete(&notes, None, &ScanOptions::default(), &mut report);
            assert_eq!(report.races.len(), skipped);
            assert_eq!(report.unreached_tests, Some((1, Reason::NotSentAgain)));
        }
    }
}
