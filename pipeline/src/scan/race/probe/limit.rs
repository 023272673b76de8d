//! Finds a limit of the application, such as a quota, and constructs the rows just before it, so
//! that a request can race there. For example, if a user may have five keys, the race starts when
//! the user has four.
//!
//! The request is sent twice, which shows what each further request would change. *State n* is the
//! test's database with those changes extrapolated to `n` requests ([`forward`]). One request from
//! a state with a very large `n` shows whether there is a limit at all, and a bisection finds it.
//! Real requests then have to confirm both the limit and the extrapolation. If the extrapolation
//! turns out to be wrong, a small limit is reached by really sending that many requests.
//!
//! This finds no limit that is counted in a cache or a login session, that refills as time passes,
//! or that is reached by using up existing rows, such as a pool of voucher codes. It also misses a
//! limit that is tested with `==` instead of `>=`, unless the comparison is with zero.

mod forward;
mod script;
mod trend;

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Row;
use rowlock_oracle::{KnownTurn, TurnPosition};

use self::forward::{Delta, Observation};
use self::script::Script;
use super::{Prober, has_crashed, race_key};
use crate::scan::race::racer::Probed;
use crate::scan::race::results::Gap;
use crate::scan::request::spec::{ProbeSpec, RaceSpec};
use crate::scan::rows::changes::TableChange;

/// The maximum number of requests that are really sent in order to reach a limit, if extrapolating
/// their changes has given wrong rows.
const REPETITIONS_MAX: u64 = 20;

/// One kind of change to a table.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Insert,
    Delete,
    /// The column at this position gets another value.
    Update(usize),
}

/// The status of a request and the kinds of its changes to each table. These stay the same when the
/// request is repeated, until it reaches a limit of the application, such as a quota.
#[derive(Debug, PartialEq, Eq)]
struct Behavior {
    status: Option<u16>,
    effects: BTreeSet<(Arc<str>, Effect)>,
}

impl Behavior {
    fn of(prober: &Prober<'_, '_>, probed: &Probed, turn: usize) -> Behavior {
        let now_micros = probed.shift.now_micros();
        let mut effects = BTreeSet::new();
        for change in prober.changes(probed, turn) {
            let kinds = effects_of(&change, now_micros).into_iter();
            effects.extend(kinds.map(|effect| (Arc::clone(&change.table), effect)));
        }
        Behavior {
            status: probed.turns[turn].status(),
            effects,
        }
    }
}

/// Returns the positions of the columns in which two versions of a row differ, apart from columns
/// that hold times. Whether a time in whole seconds changes between two requests is a matter of
/// chance.
fn changed_columns([old, new]: [&Row; 2], now_micros: i64) -> impl Iterator<Item = usize> {
    (0..new.len()).filter(move |at| {
        let are_times = [old, new].map(|row| trend::is_time(&row[*at], now_micros));
        old[*at] != new[*at] && are_times != [true; 2]
    })
}

/// Returns the changes that two requests have made when they were sent one after another
/// (`probed`). Updates that only set a time are omitted.
fn observe(prober: &Prober<'_, '_>, spec: &RaceSpec, probed: &Probed) -> Observation {
    let now_micros = probed.shift.now_micros();
    let changes = [0, 1].map(|turn| {
        let mut changes = prober.changes(probed, turn);
        for change in &mut changes {
            let matters =
                |[old, new]: &[Row; 2]| changed_columns([old, new], now_micros).count() > 0;
            change.updated.retain(matters);
        }
        changes.retain(|change| !change.is_empty());
        changes
    });
    Observation {
        changes,
        sequences: [0, 1].map(|turn| probed.turns[turn].sequences.clone()),
        has_rival: spec.race.basis.has_rival(),
        now_micros,
    }
}

fn effects_of(change: &TableChange, now_micros: i64) -> Vec<Effect> {
    let mut effects = Vec::new();
    effects.extend((!change.inserted.is_empty()).then_some(Effect::Insert));
    effects.extend((!change.deleted.is_empty()).then_some(Effect::Delete));
    for [old, new] in &change.updated {
        effects.extend(changed_columns([old, new], now_micros).map(Effect::Update));
    }
    effects
}

/// Returns the greatest number in `low..high` for which `holds` is true, given that it is true for
/// `low` and false for `high`. Most limits of applications are small, so the search doubles `low`
/// before it bisects.
fn last_holding(mut low: u64, mut high: u64, mut holds: impl FnMut(u64) -> bool) -> u64 {
    while high - low > 1 {
        let next = (low * 2).clamp(low + 1, low + (high - low) / 2);
        if holds(next) {
            low = next;
        } else {
            high = next;
        }
    }
    low
}

/// Handles a request whose test already starts just before a limit such as a quota, so that the
/// second of two consecutive copies (`twice`) is rejected.
///
/// Returns the race of that request against itself, if the planner has omitted it because a similar
/// request of another test had been raced. Among similar requests, only the first one that is at a
/// limit gets this extra race.
pub(super) fn in_test(
    prober: &Prober<'_, '_>,
    probe: &ProbeSpec,
    twice: &Probed,
) -> Option<RaceSpec> {
    let spec = &probe.spec;
    let is_at_limit = prober.is_refused(&twice.turns[0], &twice.turns[1]);
    let is_first = is_at_limit && prober.reserve(spec.race.identity);
    (is_first && !probe.is_raced).then(|| spec.clone())
}

/// Looks for a limit, such as a quota, that repeating the requests of `spec` would reach. Returns
/// the same race with initial rows from just before that limit. Returns `None` if no limit is
/// found, or if an earlier race already covers it. `twice` is the result of sending the race's two
/// requests one after another.
pub(super) fn find(
    prober: &mut Prober<'_, '_>,
    spec: &RaceSpec,
    twice: &Probed,
) -> Option<RaceSpec> {
    let observed = observe(prober, spec, twice);
    let mut search = Search {
        delta: Delta::new(&observed, None)?,
        usual: Behavior::of(prober, twice, 1),
        prober,
        spec,
        twice,
    };
    let (mut beyond, mut distant) = search.send_from_afar();
    if !search.may_be_new_limit(distant.as_ref()) {
        return None;
    }
    // Only a second run from the same rows can distinguish random values from computed ones. That
    // extra run was put off until now, when a limit is likely.
    let again = search.prober.probe(spec, &[0, 1])?;
    let delta = Delta::new(&observed, Some(&observe(search.prober, spec, &again)))?;
    if std::mem::replace(&mut search.delta, delta) != search.delta {
        (beyond, distant) = search.send_from_afar();
    }
    let mut usual = 1;
    if distant.is_none() {
        // The extrapolated rows do not load, because a column overflows or a constraint fails. The
        // application's limit is often exactly that bound, so look for the last state that loads.
        beyond = last_holding(0, beyond, |count| search.loads(count));
        distant = (beyond > 1).then(|| search.send(beyond)).flatten();
        if distant.is_none() {
            search.prober.gap.get_or_insert(Gap::Unconfirmed);
            return None;
        }
        if search.may_be_new_limit(distant.as_ref()) && search.is_usual_at(beyond - 1) {
            usual = beyond - 1;
        }
    }
    if !search.may_be_new_limit(distant.as_ref()) {
        return None;
    }
    let last = last_holding(usual, beyond, |count| search.is_usual_at(count));
    let found = match search.confirm(last) {
        Some(Boundary::Limit(found)) => *found,
        Some(Boundary::Other) => return None,
        None => {
            search.prober.gap.get_or_insert(Gap::Unconfirmed);
            return None;
        }
    };
    let key = race_key("limit", spec, &distant?.turns[0]);
    search.prober.reserve(key).then_some(found)
}

/// Returns an SQL script that makes the same changes as the first request in `probed`, which is a
/// run of the requests of `spec` one after another. Ignored tables are not changed. Returns `None`
/// if the request has deleted a row from a table without a primary key.
pub(super) fn first_changes(
    prober: &Prober<'_, '_>,
    spec: &RaceSpec,
    probed: &Probed,
) -> Option<Arc<str>> {
    let mut script = Script::new(spec.state.database);
    for change in prober.changes(probed, 0) {
        script.apply(&change)?;
    }
    for (name, last) in &probed.turns[0].sequences {
        script.set_sequence(name, &(*last).into());
    }
    Some(probed.shift.undo(&script.text.into()))
}

/// Why a request behaves differently once it has been repeated a certain number of times.
enum Boundary {
    /// The application has a limit. From the initial rows of this race, one more request succeeds,
    /// and a second does not.
    Limit(Box<RaceSpec>),
    /// There is no limit. The request crashes, as when a column overflows, or it merely does
    /// additional work.
    Other,
}

/// The search for the number of repetitions at which the request of one race reaches a limit of the
/// application, such as a quota.
struct Search<'a, 'b, 'c> {
    prober: &'a mut Prober<'b, 'c>,
    spec: &'a RaceSpec,
    twice: &'a Probed,
    delta: Delta,
    /// How the request behaves below the limit. This is taken from the second of two consecutive
    /// requests, since the first may also create rows that later ones only update.
    usual: Behavior,
}

impl Search<'_, '_, '_> {
    /// Returns the race with its initial rows extrapolated to `count` earlier requests. Counters
    /// reflect all of those requests, but only the first `copies` of them have their inserted rows.
    fn moved(&self, count: u64, copies: u64) -> RaceSpec {
        let script = self.delta.script(count, copies, self.spec.state.database);
        changed(self.spec, count, &self.twice.shift.undo(&script.into()))
    }

    /// Returns the race with its initial rows extrapolated to `count` earlier requests. The number
    /// of inserted rows is capped so that they load quickly.
    fn sketched(&self, count: u64) -> RaceSpec {
        self.moved(count, count.min(self.delta.copies_in_search()))
    }

    fn loads(&mut self, count: u64) -> bool {
        self.prober.probe(&self.sketched(count), &[]).is_some()
    }

    /// Sends one request to a database whose rows are extrapolated to `count` earlier requests.
    /// Returns `None` if that fails.
    fn send(&mut self, count: u64) -> Option<Probed> {
        self.prober.probe(&self.sketched(count), &[0])
    }

    /// Sends the request after so many extrapolated earlier requests that any limit should be
    /// exceeded. If it still behaves as usual, also tries the counts at which an amount reaches
    /// exactly zero. Returns the last count that was tried, and its result, which is `None` if the
    /// request could not be sent.
    fn send_from_afar(&mut self) -> (u64, Option<Probed>) {
        let mut count = self.delta.horizon();
        let mut probed = self.send(count);
        // Code that tests `stock == 0`, before or after subtracting, accepts a negative stock. Its
        // limit shows only at the exact count.
        let exhaustion = self.delta.exhaustion().into_iter();
        for next in exhaustion.flat_map(|at| [at - 1, at]).filter(|at| *at > 1) {
            if probed.as_ref().is_some_and(|last| self.is_usual(last, 0)) {
                (count, probed) = (next, self.send(next));
            }
        }
        (count, probed)
    }

    fn is_usual(&self, probed: &Probed, turn: usize) -> bool {
        Behavior::of(self.prober, probed, turn) == self.usual
    }

    fn is_usual_at(&mut self, count: u64) -> bool {
        let probed = self.send(count);
        probed.is_some_and(|probed| self.is_usual(&probed, 0))
    }

    /// Returns whether the request may have a limit, such as a quota, that no earlier race covers.
    /// `distant` is the result of sending it to a database that simulates very many earlier
    /// requests. If it has behaved as usual even there, it has no limit. If `distant` is `None`, a
    /// limit cannot be ruled out, so the result is true.
    fn may_be_new_limit(&self, distant: Option<&Probed>) -> bool {
        distant.is_none_or(|probed| {
            let key = race_key("limit", self.spec, &probed.turns[0]);
            !self.is_usual(probed, 0) && !self.prober.is_reserved(key)
        })
    }

    /// Returns the race with the rows that `count` real requests leave, each of which starts from
    /// the rows that the previous one has left. This is used if extrapolation gives wrong rows.
    fn repeated(&mut self, count: u64) -> Option<RaceSpec> {
        let mut spec = self.spec.clone();
        for done in 1..=count {
            let probed = self.prober.probe(&spec, &[0])?;
            spec = changed(&spec, done, &first_changes(self.prober, &spec, &probed)?);
        }
        Some(spec)
    }

    /// Verifies a suspected limit by sending two real requests after `last` earlier ones. `last` is
    /// the greatest count after which a request still behaves as usual. Returns `None` if the scan
    /// cannot construct rows for that count which real requests would also produce.
    fn confirm(&mut self, last: u64) -> Option<Boundary> {
        let mut is_extrapolated = true;
        // The next count is tried too. The first request that behaves differently may still
        // succeed, and be the one that locks an account or marks a coupon as used up.
        for count in last..=self.delta.copies_in_race().min(last + 1) {
            let mut spec = if is_extrapolated {
                self.moved(count, count)
            } else {
                self.repeated(count)?
            };
            let mut probed = self.prober.probe(&spec, &[0, 1])?;
            if count == last && !self.delta.predicts(count, &self.prober.changes(&probed, 0)) {
                // If the second request of the race is a copy with other values, real repetitions
                // cannot be used. They would store the very values that the race needs to be new.
                if count > REPETITIONS_MAX || spec.race.basis.has_rival() {
                    return None;
                }
                is_extrapolated = false;
                spec = self.repeated(count)?;
                probed = self.prober.probe(&spec, &[0, 1])?;
            }
            if has_crashed(&probed.turns[1], spec.race.basis.has_call()) {
                break;
            }
            if self.is_at_limit(&probed) {
                spec.known_turns = vec![KnownTurn {
                    process: 0,
                    status: probed.turns[0].status()?,
                    writes: true,
                    targets: Vec::new(),
                    position: TurnPosition::AsListed,
                }];
                return Some(Boundary::Limit(Box::new(spec)));
            }
        }
        Some(Boundary::Other)
    }

    /// Returns whether two consecutive requests show a limit: the first has made all of its usual
    /// changes, and the second was rejected or has not made them all.
    fn is_at_limit(&self, probed: &Probed) -> bool {
        let gets_through = |turn| {
            let effects = Behavior::of(self.prober, probed, turn).effects;
            effects.is_superset(&self.usual.effects)
        };
        let is_refused = self.prober.is_refused(&probed.turns[0], &probed.turns[1]);
        gets_through(0) && (is_refused || !gets_through(1))
    }
}

/// Returns a copy of a race whose initial rows are changed by `script`, which must simulate `count`
/// earlier requests.
fn changed(spec: &RaceSpec, count: u64, script: &str) -> RaceSpec {
    let mut spec = spec.with_state(spec.state.with_changes(script));
    spec.race.basis.limit = Some(count);
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_every_limit_and_a_small_one_in_few_steps() {
        let search = |limit: u64, high| {
            let mut steps = 0;
            let found = last_holding(1, high, |count| {
                steps += 1;
                count <= limit
            });
            assert_eq!(found, limit);
            steps
        };
        for limit in 1..100 {
            search(limit, 100);
        }
        assert_eq!(search(1, 1 << 20), 1);
        assert_eq!(search(4, 1 << 20), 5);
        assert!(search(9_999, 1 << 20) <= 28);
    }
}
