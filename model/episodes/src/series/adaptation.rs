//! Adapts saved episodes to workers that have changed.
//!
//! A plan names a place by a digest of its statement, and chooses its steps with random numbers. A respelled statement
//! therefore gets no fault, and an added `SET` changes the order of all later steps. Either way, the run repeats the
//! events of the saved order until it meets the change, which shows what to *repair*:
//!
//! * A rule whose place was not reached is aimed at another place of the same kind. The nearest one is tried first.
//! * An incidental statement that the saved order lacks is sent at once, outside the random order.
//! * So is another statement that seems to be new. That is a *guess*, which is kept only if the run then follows the saved
//!   order further.
//!
//! A rule can also mistake a new statement for its own, if both have the same digest or if it only counts statements. A pass
//! therefore counts only after such a fault has been tried at all its [other placements](Variant::other_placements).
//! Nothing repairs a [lost statement](Trial::has_lost_statement), so a pass does not count after one.
//!
//! A repaired plan has the faults of the saved one, and is judged like any other. A wrong repair thus only costs a run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::{Choice, Event, ProcessId, StatementKind};

use super::saved_episodes::SavedEpisodes;
use crate::plan::{Place, PlaceKind, Plan, Trigger};
use crate::runner::Trail;
use rowlock_testbed::programs::alignment::UNTRIED;
use rowlock_testbed::programs::likeness;

/// The number of other random orders that are tried if the saved one cannot be followed.
const OTHER_ORDERS: u64 = 3;

/// Saved episodes after any number of repairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Variant {
    pub(super) episodes: SavedEpisodes,
    /// See [`Trail::added_sites`].
    pub(super) added_sites: BTreeSet<u64>,
}

/// What the run of a [`Variant`] has shown.
#[derive(Debug, Default)]
pub(super) struct Trial {
    pub(super) events: Vec<Event>,
    pub(super) trail: Trail,
    /// The places of its rules that the workers have reached.
    pub(super) reached: BTreeSet<Place>,
    /// The number of [different statements](crate::catalog::job_path::statements_per_place) at each of its places.
    pub(super) statements_per_place: BTreeMap<Place, usize>,
    /// The number of steps that the run had taken when its last fault struck.
    pub(super) last_fault: usize,
}

fn is_step_of(event: &Event, process: ProcessId) -> bool {
    likeness::process_in(event.choice) == Some(process)
}

fn processes_in(events: &[Event]) -> BTreeSet<ProcessId> {
    BTreeSet::from_iter(
        events
            .iter()
            .filter_map(|it| likeness::process_in(it.choice)),
    )
}

impl Trial {
    /// Returns the number of `saved` events that the run has repeated, and the index of its own event that follows them.
    /// The [added](Trail::added_steps) steps do not count.
    pub(super) fn agreement(&self, saved: &[Event]) -> (usize, usize) {
        let events = self.events.iter().enumerate();
        let own = Vec::from_iter(events.filter(|(at, _)| !self.trail.added_steps.contains(at)));
        let pairs = saved.iter().zip(&own);
        let count = pairs
            .take_while(|(then, (_, now))| likeness::are_alike(then, now))
            .count();
        let next = own.get(count).map_or(self.events.len(), |(at, _)| *at);
        (count, next)
    }

    /// Returns whether the run has followed the `saved` events beyond its last fault, or to their end.
    pub(super) fn agrees_at_faults(&self, saved: &[Event]) -> bool {
        let (count, departure) = self.agreement(saved);
        count == saved.len() || departure > self.last_fault
    }

    /// Returns the sets of statements of `process` that may be new, since it does not take its next `saved` step where
    /// the run departs. These are its statements up to that step, or any one of a series with the same command.
    fn new_sites(&self, saved: &[Event], process: ProcessId) -> Vec<BTreeSet<u64>> {
        let (count, departure) = self.agreement(saved);
        let is_own = |event: &Event| is_step_of(event, process);
        let own = (0..self.events.len())
            .filter(|at| is_own(&self.events[*at]) && !self.trail.added_steps.contains(at));
        let (earlier, later): (Vec<usize>, Vec<usize>) = own.partition(|at| *at < departure);
        let expected = saved[count..].iter().find(|event| is_own(event));
        let is_expected =
            |at: &usize| expected.is_some_and(|it| likeness::are_alike(it, &self.events[*at]));
        let Some(next) = later.first().filter(|at| !is_expected(at)) else {
            return Vec::new();
        };
        let site = |at: &usize| {
            let (_, place) = self.trail.places.iter().find(|(step, _)| step == at)?;
            (place.kind != PlaceKind::Event).then_some(place.site)
        };
        let series = earlier.iter().rev();
        let series = series.filter(|at| !likeness::is_incidental_step(&self.events[**at]));
        let series =
            series.take_while(|at| likeness::are_alike(&self.events[**at], &self.events[*next]));
        let mut all = Vec::from_iter(series.filter_map(site).map(|it| BTreeSet::from([it])));
        let surplus = &later[..later.iter().position(is_expected).unwrap_or(1)];
        all.extend(surplus.iter().map(site).collect::<Option<_>>());
        all
    }

    /// Returns whether the run departs from the `saved` events because a process no longer has one of their statements. That
    /// process takes its remaining steps up to its next wait without the statement, and no process sends it after the same steps.
    pub(super) fn has_lost_statement(&self, saved: &[Event]) -> bool {
        let (count, departure) = self.agreement(saved);
        let Some(process) = saved
            .get(count)
            .and_then(|it| likeness::process_in(it.choice))
        else {
            return false;
        };
        let mut actual = self.steps_of(process, departure).peekable();
        let mut skipped = Vec::<&Event>::new();
        let mut has_continued = false;
        for then in saved[count..].iter().filter(|it| is_step_of(it, process)) {
            if actual
                .next_if(|now| likeness::are_alike(then, now))
                .is_some()
            {
                has_continued = !skipped.is_empty();
            } else if then
                .statement
                .iter()
                .any(|it| it.kind == StatementKind::Sql)
            {
                skipped.push(then);
            } else {
                return false;
            }
            if skipped.is_empty() || !likeness::is_ready_step(then) {
                break;
            }
            let is_next = |it: &&Event| {
                actual
                    .peek()
                    .is_some_and(|now| likeness::are_alike(it, now))
            };
            // A skipped statement that comes directly after the others has only been moved.
            if has_continued && skipped.iter().any(is_next) {
                return false;
            }
        }
        has_continued && !self.has_stretch(&saved[..=count], process)
    }

    /// Iterates over the steps of `process` from the event `start` on, apart from the added ones.
    fn steps_of(&self, process: ProcessId, start: usize) -> impl Iterator<Item = &Event> {
        let own = (start..self.events.len()).filter(|at| !self.trail.added_steps.contains(at));
        let own = own.map(|at| &self.events[at]);
        own.filter(move |event| is_step_of(event, process))
    }

    /// Returns whether any process of the run sends the commands that `process` has sent since its last wait in `saved`.
    fn has_stretch(&self, saved: &[Event], process: ProcessId) -> bool {
        let steps = saved.iter().rev().filter(|it| is_step_of(it, process));
        let stretch = Vec::from_iter(steps.take_while(|it| likeness::is_ready_step(it)));
        let is_stretch = |steps: &[&Event]| {
            steps.iter().rev().zip(&stretch).all(|(now, then)| {
                likeness::have_same_command(then.statement.as_ref(), now.statement.as_ref())
            })
        };
        processes_in(&self.events).into_iter().any(|other| {
            let steps = Vec::from_iter(self.steps_of(other, 0));
            steps.windows(stretch.len().max(1)).any(is_stretch)
        })
    }

    /// Returns the number of statements that the workers have sent before they have first waited.
    fn starting_statements(&self) -> usize {
        let places = &self.trail.places;
        let first = places.first().map_or(0, |(step, _)| *step);
        let is_wait = |at: &usize| matches!(self.events[*at].choice, Choice::Advance(_));
        let end = (first..self.events.len()).find(is_wait);
        places.partition_point(|(step, _)| end.is_none_or(|end| *step < end))
    }

    /// Returns the triggers of `plan` that wait for a statement or an event in vain. A fault that follows
    /// such a fault has had no chance, and is left out.
    pub(super) fn unmet_triggers(&self, plan: &Plan) -> Vec<Trigger> {
        let is_unmet = |trigger: &Trigger| match *trigger {
            Trigger::At { place, .. } => !self.reached.contains(&place),
            Trigger::Poll { site } => self.trail.places.iter().all(|(_, it)| it.site != site),
            _ => false,
        };
        let mut faults = plan.faulty_rules().map(|rule| rule.trigger);
        let others = plan.rules.iter().filter(|rule| rule.fault().is_none());
        let others = others.map(|rule| rule.trigger).filter(is_unmet);
        Vec::from_iter(faults.find(is_unmet).into_iter().chain(others))
    }
}

impl Variant {
    pub(super) fn new(episodes: &SavedEpisodes) -> Variant {
        Variant {
            episodes: episodes.clone(),
            added_sites: BTreeSet::new(),
        }
    }

    /// Returns the kind of the first fault that has another trigger than in the `saved` episodes.
    pub(super) fn moved_fault(&self, saved: &SavedEpisodes) -> Option<FaultKind> {
        let now = self.episodes.plans.iter().flat_map(|plan| &plan.rules);
        let then = saved.plans.iter().flat_map(|plan| &plan.rules);
        let mut moved = now
            .zip(then)
            .filter(|(now, then)| now.trigger != then.trigger);
        moved.find_map(|(rule, _)| Some(rule.fault()?.kind()))
    }

    /// Returns the variants with one more repair, from the most likely to the least. The `trial` of this one has
    /// left the saved order at its step `departure`.
    fn repairs(&self, trial: &Trial, departure: usize) -> Vec<Variant> {
        let mut places = trial.trail.places.clone();
        places.sort_by_key(|(step, _)| step.abs_diff(departure));
        let mut repairs = Vec::new();
        let event = trial.events.get(departure);
        if event.is_some_and(likeness::is_incidental_step)
            && let Some((_, place)) = places.first().filter(|(step, _)| *step == departure)
        {
            let mut repaired = self.clone();
            repaired.added_sites.insert(place.site);
            repairs.push(repaired);
        }
        let plans = self.episodes.plans.iter();
        let mut unmet = plans.map(|plan| trial.unmet_triggers(plan));
        let unmet = unmet.find(|all| !all.is_empty()).unwrap_or_default();
        let mut seen = BTreeSet::new();
        places.retain(|(_, place)| seen.insert(*place));
        for (_, place) in places {
            repairs.extend(unmet.iter().filter_map(|old| self.aimed_at(*old, place)));
        }
        repairs
    }

    /// Returns the variants that take further statements of `trial` for new ones. No rule may be aimed at those.
    fn guesses(&self, trial: &Trial, saved: &[Event]) -> Vec<Variant> {
        let rules = self.episodes.plans.iter().flat_map(|plan| &plan.rules);
        let aims = BTreeSet::from_iter(rules.filter_map(|rule| Some(rule.trigger.place()?.site)));
        let processes = processes_in(saved).into_iter();
        let guesses = processes.flat_map(|process| trial.new_sites(saved, process));
        let variant = |sites: BTreeSet<u64>| Variant {
            episodes: self.episodes.clone(),
            added_sites: &self.added_sites | &sites,
        };
        Vec::from_iter(guesses.filter(|it| it.is_disjoint(&aims)).map(variant))
    }

    /// Returns the variants in which the faults strike at the other statements that their rules may mean, according to
    /// the `trial` of this one. Returns at most `limit` of them.
    pub(super) fn other_placements(&self, trial: &Trial, limit: usize) -> Vec<Variant> {
        let mut all = vec![self.clone()];
        for (episode, plan) in self.episodes.plans.iter().enumerate() {
            for (at, rule) in plan.rules.iter().enumerate() {
                let (saved, reach) = match rule.trigger {
                    _ if rule.fault().is_none() => continue,
                    Trigger::At { place, passes, .. } => {
                        let count = trial.statements_per_place.get(&place);
                        let others = count.map_or(0, |count| count.saturating_sub(1));
                        (
                            passes,
                            passes.saturating_sub(others)..=passes.saturating_add(others),
                        )
                    }
                    Trigger::Statement { passes, .. } | Trigger::DuringStatement(passes) => {
                        (passes, 0..=passes.max(trial.starting_statements()))
                    }
                    _ => continue,
                };
                let others = reach.filter(|passes| *passes != saved);
                let moved = others.flat_map(|passes| {
                    all.iter().cloned().filter_map(move |mut variant| {
                        let rule = &mut variant.episodes.plans[episode].rules[at];
                        *rule.trigger.passes_mut()? = passes;
                        Some(variant)
                    })
                });
                let moved = Vec::from_iter(moved.take(limit + 1 - all.len()));
                all.extend(moved);
            }
        }
        all.split_off(1)
    }

    /// Returns the variants with other random orders. After a lost statement, the saved order is only one of those.
    pub(super) fn reordered(&self) -> Vec<Variant> {
        let reorder = |nth| Variant {
            episodes: self.episodes.in_other_order(nth),
            added_sites: self.added_sites.clone(),
        };
        Vec::from_iter((1..=OTHER_ORDERS).map(reorder))
    }

    /// Returns the variant in which `new` replaces the place of the trigger `old`, if both are of the same kind.
    fn aimed_at(&self, old: Trigger, new: Place) -> Option<Variant> {
        let is_same_kind = match old.place() {
            Some(place) => (place.program, place.kind) == (new.program, new.kind),
            None => new.kind != PlaceKind::Event,
        };
        let mut variant = is_same_kind.then(|| self.clone())?;
        let plans = &mut variant.episodes.plans;
        for rule in plans.iter_mut().flat_map(|plan| &mut plan.rules) {
            match &mut rule.trigger {
                Trigger::At { place, .. } if old.place() == Some(*place) => *place = new,
                Trigger::Poll { site } if old == (Trigger::Poll { site: *site }) => {
                    *site = new.site;
                }
                _ => {}
            }
        }
        let is_valid = plans.iter().all(|plan| plan.validate().is_ok());
        is_valid.then_some(variant)
    }
}

/// What has become of the saved faults in a run, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Placement {
    /// A fault has not struck.
    Missed,
    /// All faults have struck, but one of this kind at another point of the order.
    Moved(FaultKind),
    /// All faults have struck where they were saved.
    Kept,
}

/// How near a run without a violation has come to the saved one. A greater value is nearer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Merit {
    pub(super) placement: Placement,
    pub(super) has_passed: bool,
    /// The number of saved events that the run has repeated.
    pub(super) repeated: usize,
}

impl Merit {
    /// Returns whether the run has passed after all its faults, and after all of this many saved `events`.
    pub(super) fn is_faithful(self, events: usize) -> bool {
        self.placement == Placement::Kept && self.has_passed && self.repeated == events
    }

    /// Returns why a replay whose best run has this merit says nothing about its order, although that run has passed.
    /// The replay `is_cut_short` if one of its repairs has not been run, or has had no result.
    pub(super) fn doubt(self, is_cut_short: bool) -> Option<String> {
        match self.placement {
            Placement::Moved(kind) => Some(format!(
                "the place of {} is gone, so that fault was moved to other places, where it has caused no violation{}",
                kind.with_article(),
                if is_cut_short {
                    format!(", and {UNTRIED}")
                } else {
                    String::new()
                }
            )),
            _ => is_cut_short.then(|| format!("the programs have changed, and {UNTRIED}")),
        }
    }
}

/// How promising a repair is. A greater value is more so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Promise {
    /// The number of saved events that the run before the repair has repeated.
    repeated: usize,
    /// Its position among the repairs of that run.
    rank: Reverse<usize>,
    is_guess: bool,
}

/// The repairs that have yet to be tried.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    untried: Vec<(Promise, Variant)>,
    known: Vec<Variant>,
    /// The promise of the repair that was taken last.
    latest: Option<Promise>,
}

impl Repairs {
    /// Adds the repairs that the `trial` of `variant` suggests, which was to repeat the `saved` events.
    pub(super) fn add(&mut self, variant: &Variant, trial: &Trial, saved: &[Event]) {
        let (count, departure) = trial.agreement(saved);
        self.known.push(variant.clone());
        let mut repairs = variant.repairs(trial, departure);
        let first_guess = repairs.len();
        if count < saved.len() && self.latest.is_none_or(|it| count > it.repeated) {
            repairs.extend(variant.guesses(trial, saved));
        }
        for (rank, repaired) in repairs.into_iter().enumerate() {
            if !self.known.contains(&repaired) {
                self.known.push(repaired.clone());
                let promise = Promise {
                    repeated: count,
                    rank: Reverse(rank),
                    is_guess: rank >= first_guess,
                };
                self.untried.push((promise, repaired));
            }
        }
    }

    /// Returns whether the latest repair is a guess.
    pub(super) fn is_guessing(&self) -> bool {
        self.latest.is_some_and(|it| it.is_guess)
    }

    /// Returns whether the latest repair is a guess that has not helped, if its run has `repeated` this many saved events.
    pub(super) fn is_wrong_guess(&self, repeated: usize) -> bool {
        self.latest
            .is_some_and(|it| it.is_guess && repeated <= it.repeated)
    }

    /// Removes and returns the most likely repair of the run that has followed the saved order the furthest.
    pub(super) fn take_best(&mut self) -> Option<Variant> {
        let best = (0..self.untried.len()).max_by_key(|at| self.untried[*at].0)?;
        let (promise, variant) = self.untried.remove(best);
        self.latest = Some(promise);
        Some(variant)
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::schedule::{RequestId, Statement};

    use super::*;
    use crate::plan::{Action, Fault, Injection, Moment};

    /// Returns the step in which the process with this number sends `sql`.
    fn step(process: u8, sql: &str) -> Event {
        Event {
            choice: Choice::Step(ProcessId(process), RequestId(0)),
            actor: "worker".into(),
            step: None,
            statement: Some(Statement::batch(sql)),
            outcome: None,
        }
    }

    fn place(site: u64, kind: PlaceKind) -> Place {
        Place {
            program: 0,
            site,
            previous: None,
            kind,
        }
    }

    /// Returns the variant that crashes a worker after the write with this digest.
    fn crash_after(site: u64) -> Variant {
        let crash = Action::Inject(Fault::new(Injection::Crash, 0));
        let rule = Trigger::at(place(site, PlaceKind::Write), Moment::After).then(crash);
        Variant::new(&SavedEpisodes {
            plans: vec![Plan::with_rules(vec![rule])],
            ..SavedEpisodes::default()
        })
    }

    /// Returns a run of these statements. The digest of each is its index.
    fn trial(statements: &[(&str, PlaceKind)]) -> Trial {
        let mut trial = Trial::default();
        for (at, (sql, kind)) in statements.iter().enumerate() {
            trial.events.push(step(0, sql));
            trial.trail.places.push((at, place(at as u64, *kind)));
        }
        trial
    }

    fn repairs(variant: &Variant, trial: &Trial, saved: &[&str]) -> Vec<Variant> {
        let saved = Vec::from_iter(saved.iter().map(|sql| step(0, sql)));
        let mut repairs = Repairs::default();
        repairs.add(variant, trial, &saved);
        Vec::from_iter(std::iter::from_fn(|| repairs.take_best()))
    }

    #[test]
    fn a_fault_moves_to_the_places_of_its_kind_and_first_to_the_one_where_the_run_departs() {
        let mut trial = trial(&[
            ("UPDATE", PlaceKind::Write),
            ("SELECT", PlaceKind::Read),
            ("DELETE", PlaceKind::Write),
            ("SELECT", PlaceKind::Read),
        ]);
        let saved = ["UPDATE", "SELECT", "DELETE", "ROLLBACK"];
        let moved = [crash_after(2), crash_after(0)];
        assert_eq!(repairs(&crash_after(99), &trial, &saved)[..2], moved);
        trial.reached.insert(place(0, PlaceKind::Write));
        let others = repairs(&crash_after(0), &trial, &saved);
        assert!(others.iter().all(|it| it.episodes == moved[1].episodes));
    }

    #[test]
    fn a_moved_fault_is_in_its_place_only_if_the_run_agrees_beyond_it() {
        let saved = crash_after(99).episodes;
        assert_eq!(crash_after(99).moved_fault(&saved), None);
        assert_eq!(crash_after(0).moved_fault(&saved), Some(FaultKind::Crash));
        let mut trial = trial(&["UPDATE", "DELETE", "SELECT"].map(|sql| (sql, PlaceKind::Write)));
        let order = ["UPDATE", "DELETE", "COMMIT"].map(|sql| step(0, sql));
        for (last_fault, expected) in [(1, true), (2, false), (3, false)] {
            trial.last_fault = last_fault;
            assert_eq!(trial.agrees_at_faults(&order), expected, "{last_fault}");
        }
        assert!(trial.agrees_at_faults(&order[..2]));
    }

    #[test]
    fn a_pass_counts_only_with_its_faults_in_place_and_no_repair_left_to_try() {
        let passed = |placement, repeated| Merit {
            placement,
            has_passed: true,
            repeated,
        };
        let moved = passed(Placement::Moved(FaultKind::Crash), 4);
        for has_untried in [false, true] {
            assert!(moved.doubt(has_untried).unwrap().contains("was moved"));
            for repeated in [4, 5] {
                let doubt = passed(Placement::Kept, repeated).doubt(has_untried);
                assert_eq!(doubt.is_some(), has_untried);
            }
        }
        let undecided = Merit {
            has_passed: false,
            ..passed(Placement::Kept, 0)
        };
        assert!(passed(Placement::Missed, 5) < moved && moved < undecided);
        assert!(undecided < passed(Placement::Kept, 0));
    }

    #[test]
    fn a_fault_is_tried_at_each_statement_with_its_digest() {
        let mut trial = Trial::default();
        let mut passes = |count, limit| {
            let place = place(0, PlaceKind::Write);
            trial.statements_per_place.insert(place, count);
            let all = crash_after(0).other_placements(&trial, limit).into_iter();
            Vec::from_iter(
                all.flat_map(|mut it| it.episodes.plans[0].rules[0].trigger.passes_mut().copied()),
            )
        };
        assert!(passes(1, 9).is_empty());
        assert_eq!(passes(5, 9), [1, 2, 3, 4]);
        assert_eq!(passes(5, 2), [1, 2]);
    }

    #[test]
    fn a_statement_is_lost_only_if_it_is_neither_moved_nor_replaced_nor_sent_by_another_worker() {
        let saved = ["SELECT", "INSERT", "UPDATE", "DELETE"].map(|sql| step(0, sql));
        let has_lost = |of_first: &str, other: &str| {
            let steps = |process, text: &str| {
                Vec::from_iter(text.split_whitespace().map(|sql| step(process, sql)))
            };
            let trial = Trial {
                events: [steps(0, of_first), steps(1, other)].concat(),
                ..Trial::default()
            };
            trial.has_lost_statement(&saved)
        };
        assert!(has_lost("SELECT UPDATE DELETE", ""));
        assert!(has_lost("SELECT DELETE", "SELECT DELETE"));
        assert!(!has_lost("SELECT INSERT UPDATE DELETE", ""));
        assert!(!has_lost("SELECT UPDATE INSERT DELETE", ""));
        assert!(!has_lost("SELECT MERGE UPDATE DELETE", ""));
        assert!(!has_lost("SELECT DELETE", "SELECT INSERT UPDATE DELETE"));
    }

    #[test]
    fn a_setting_is_added_only_if_the_run_departs_there() {
        let trial = trial(&[("SET a = 1", PlaceKind::Other), ("SELECT", PlaceKind::Read)]);
        let added = |saved| {
            let all = repairs(&crash_after(99), &trial, saved).into_iter();
            Vec::from_iter(all.flat_map(|variant| variant.added_sites))
        };
        assert_eq!(added(&["SELECT"]), [0]);
        assert!(!added(&["SET", "DELETE"]).contains(&0));
    }

    #[test]
    fn a_surplus_statement_or_one_with_its_command_is_guessed_to_be_new() {
        let guesses = |statements: &[&str], saved: &[&str]| {
            let statements = Vec::from_iter(statements.iter().map(|it| (*it, PlaceKind::Read)));
            let all = repairs(&crash_after(99), &trial(&statements), saved).into_iter();
            Vec::from_iter(all.map(|variant| Vec::from_iter(variant.added_sites)))
        };
        let saved = ["SELECT", "UPDATE"];
        assert_eq!(guesses(&["SELECT", "SELECT", "UPDATE"], &saved), [[0], [1]]);
        assert_eq!(
            guesses(&["SELECT", "INSERT", "DELETE", "UPDATE"], &saved),
            [[1, 2]]
        );
        assert!(guesses(&["SELECT", "UPDATE", "SELECT"], &saved).is_empty());
    }
}
