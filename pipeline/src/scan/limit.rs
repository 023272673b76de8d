//! Moves the rows of a test to the last state in which a request can be repeated, such as the fourth of
//! five allowed keys, so that it can race there.
//!
//! Two real requests show what each further one changes. *State n* has those changes `n` times
//! ([`forward`]). One request from a distant state shows whether there is a limit at all, and a bisection
//! finds it. Real requests then have to confirm both the limit and the extrapolation. If they refute the latter,
//! a small limit is reached by sending the requests.

mod forward;
mod script;
mod trend;

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Row;
use rowlock_oracle::{KnownTurn, TurnPosition};

use self::forward::{Delta, Observation};
use self::script::Script;
use super::changes::TableChange;
use super::probe::{Prober, has_crashed, race_key};
use super::race::Probed;
use super::results::Gap;
use super::spec::{ProbeSpec, RaceSpec};

/// The greatest number of real requests that make a state whose extrapolation has been refuted.
const REPETITIONS_MAX: u64 = 20;

/// One kind of change to a table.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Insert,
    Delete,
    /// The column at this position gets another value.
    Update(usize),
}

/// The status of a request and the kinds of its changes, which stay the same until it reaches a limit.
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

/// Returns the positions at which two versions of a row differ, apart from times. Whether one in whole
/// seconds changes is a matter of chance.
fn changed_columns([old, new]: [&Row; 2], now_micros: i64) -> impl Iterator<Item = usize> {
    (0..new.len()).filter(move |at| {
        let are_times = [old, new].map(|row| trend::is_time(&row[*at], now_micros));
        old[*at] != new[*at] && are_times != [true; 2]
    })
}

/// Returns what the two requests of a probe have done, without the updates that only set a time.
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

/// Returns the last number from `low` and below `high` that `holds`, given that the former does and the
/// latter does not. Most limits are small, so it doubles before it bisects.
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

/// Returns the race of a request whose test is just before a limit, if it has been left out as being like
/// one that is not.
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

/// Returns a race with its rows moved to just before a limit, unless it has none or an earlier race has been
/// moved to it. `twice` is the probe of both its requests.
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
    // Only a repetition tells random values from computed ones, which is worth its run now.
    let again = search.prober.probe(spec, &[0, 1])?;
    let delta = Delta::new(&observed, Some(&observe(search.prober, spec, &again)))?;
    if std::mem::replace(&mut search.delta, delta) != search.delta {
        (beyond, distant) = search.send_from_afar();
    }
    let mut usual = 1;
    if distant.is_none() {
        // A column overflows or a constraint fails. The limit is often that very bound.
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

/// Returns the script that repeats the changes of the first request in a probe of `spec` to the compared tables.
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

/// Why a request stops behaving as usual.
enum Boundary {
    /// From the rows of this race, one more request gets through and a second does not.
    Limit(Box<RaceSpec>),
    /// It crashes, as when a column overflows, or it only does more.
    Other,
}

/// The search for the limit of one race.
struct Search<'a, 'b, 'c> {
    prober: &'a mut Prober<'b, 'c>,
    spec: &'a RaceSpec,
    twice: &'a Probed,
    delta: Delta,
    /// The behavior of the second real request, since the first may also create rows that later ones update.
    usual: Behavior,
}

impl Search<'_, '_, '_> {
    /// Returns the race after `count` requests, of which only `copies` have left their new rows.
    fn moved(&self, count: u64, copies: u64) -> RaceSpec {
        let script = self.delta.script(count, copies, self.spec.state.database);
        changed(self.spec, count, &self.twice.shift.undo(&script.into()))
    }

    /// Returns the race after `count` requests, with no more new rows than load quickly.
    fn sketched(&self, count: u64) -> RaceSpec {
        self.moved(count, count.min(self.delta.copies_in_search()))
    }

    fn loads(&mut self, count: u64) -> bool {
        self.prober.probe(&self.sketched(count), &[]).is_some()
    }

    /// Sends one request after `count` others.
    fn send(&mut self, count: u64) -> Option<Probed> {
        self.prober.probe(&self.sketched(count), &[0])
    }

    /// Sends a request from the states that should be past any limit, until it is unusual or cannot be
    /// sent. Returns the last of them, and the probe.
    fn send_from_afar(&mut self) -> (u64, Option<Probed>) {
        let mut count = self.delta.horizon();
        let mut probed = self.send(count);
        // A comparison with `== 0`, after the subtraction or before it, lets a negative number pass.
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

    /// Returns false if a request from a distant state shows that there is no limit, or only a known one.
    fn may_be_new_limit(&self, distant: Option<&Probed>) -> bool {
        distant.is_none_or(|probed| {
            let key = race_key("limit", self.spec, &probed.turns[0]);
            !self.is_usual(probed, 0) && !self.prober.is_reserved(key)
        })
    }

    /// Returns the race after real requests, each of which starts from the rows that the previous one has left.
    fn repeated(&mut self, count: u64) -> Option<RaceSpec> {
        let mut spec = self.spec.clone();
        for done in 1..=count {
            let probed = self.prober.probe(&spec, &[0])?;
            spec = changed(&spec, done, &first_changes(self.prober, &spec, &probed)?);
        }
        Some(spec)
    }

    /// Sends two real requests from `last`, the last state in which one behaves as usual. Returns `None` if
    /// no state there is known to be reachable.
    fn confirm(&mut self, last: u64) -> Option<Boundary> {
        let mut is_extrapolated = true;
        // The first unusual request may be the one that locks an account, or marks a coupon as used up.
        for count in last..=self.delta.copies_in_race().min(last + 1) {
            let mut spec = if is_extrapolated {
                self.moved(count, count)
            } else {
                self.repeated(count)?
            };
            let mut probed = self.prober.probe(&spec, &[0, 1])?;
            if count == last && !self.delta.predicts(count, &self.prober.changes(&probed, 0)) {
                // Repeating a request would use up the values that its rival needs.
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

    /// Returns whether the first of two requests has done its usual work, and the second has been stopped.
    fn is_at_limit(&self, probed: &Probed) -> bool {
        let gets_through = |turn| {
            let effects = Behavior::of(self.prober, probed, turn).effects;
            effects.is_superset(&self.usual.effects)
        };
        let is_refused = self.prober.is_refused(&probed.turns[0], &probed.turns[1]);
        gets_through(0) && (is_refused || !gets_through(1))
    }
}

/// Returns a race whose rows a script has brought to the state after `count` requests.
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
