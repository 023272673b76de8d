//! Repeats the episodes of a counterexample in a later check.
//!
//! The steps of a counterexample do not suffice for that. Those of a lost job, for example, end when
//! its worker crashes, and a corrected worker takes the same steps before it recovers the job. The
//! *plans* of the episodes are therefore saved. They lead an unchanged program through the same steps,
//! and the run is then judged like any other episode. If the program has changed, the plans are
//! [adapted](super::adaptation) to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Event;
use rowlock_model::work::Budget;
use rowlock_model::{Property, redact, work};

use super::adaptation::{Merit, Placement, Repairs, Trial, Variant};
use super::examples::{Example, Illustration};
use super::saved_episodes::SavedEpisodes;
use super::state::{Extent, Failure, Halt, RESERVE_FACTOR, Series, SeriesRun};
use super::trials::{self, Start};
use crate::catalog::job_path::{JobPath, statements_per_place};
use crate::history::{Record, Summary};
use crate::judge::{Judgment, Unknown};
use crate::plan::{Fault, Place, Plan, Punctuality, Rule};
use crate::time::FINAL_SETTLING;
use rowlock_testbed::Error;
use rowlock_testbed::programs::alignment::UNTRIED;

/// The greatest number of repairs, and of other placements of its faults, that one replay tries. A replay that needs more
/// is inconclusive.
const REPAIRS_MAX: usize = 16;

/// The number of steps that a replay may draw from the [reserve](work). It suffices for any witness of a default check.
const REPLAY_RESERVE: u64 = 2 * RESERVE_FACTOR * Budget::DEFAULT_STEPS;

/// The run that has repeated saved episodes.
#[derive(Debug, Default)]
pub struct Replayed {
    /// Its events, if it has passed or has a violation.
    pub events: Vec<Event>,
    /// The first fault of the saved run that has not struck in this one.
    pub missed_fault: Option<FaultKind>,
}

impl SavedEpisodes {
    pub(crate) fn of(failure: &Failure, series: Series, found_in: u64) -> SavedEpisodes {
        SavedEpisodes {
            found_in,
            needs_fault: failure.finding.needs_fault,
            ..SavedEpisodes::of_run(failure.history.summary(), series)
        }
    }

    /// Returns the episodes of the run with this `summary`, without the facts about a violation.
    pub(super) fn of_run(summary: &Summary, series: Series) -> SavedEpisodes {
        let mut plans = summary.plans.clone();
        // The same steps can cost more in a replay, which must not end the episode before its violation.
        for plan in &mut plans {
            plan.cost_max = None;
        }
        if let Some(last) = plans.last_mut() {
            last.settling.steps_max = None;
        }
        SavedEpisodes {
            seed: series.seed,
            series: series.number,
            has_extra_worker: series.has_extra_worker,
            found_in: 0,
            run: summary.number,
            needs_fault: false,
            struck: Some(summary.faults.len()),
            plans,
        }
    }

    /// Returns the distinct kinds of the faults in the plans.
    pub fn fault_kinds(&self) -> Vec<FaultKind> {
        let rules = self.plans.iter().flat_map(|plan| &plan.rules);
        let kinds = rules.filter_map(Rule::fault).map(Fault::kind);
        Vec::from_iter(BTreeSet::from_iter(kinds))
    }

    /// Returns the same episodes with the `nth` other choice of their random steps.
    pub(super) fn in_other_order(&self, nth: u64) -> SavedEpisodes {
        let mut other = self.clone();
        for plan in &mut other.plans {
            plan.seed = plan.seed.wrapping_add(nth);
        }
        other
    }

    /// Returns the first fault that has struck in the saved run, but not in the one with this `summary`.
    fn missed_fault(&self, summary: &Summary) -> Option<FaultKind> {
        if self.struck.is_some_and(|all| summary.faults.len() >= all) {
            return None;
        }
        self.plans.iter().enumerate().find_map(|(episode, plan)| {
            let struck = summary.faults_of(episode);
            Some(plan.faulty_rules().nth(struck.count())?.fault()?.kind())
        })
    }

    /// Replaces the horizon with which a plan of version 0.5.0 could end by the one of an exact plan.
    fn migrate(mut self) -> SavedEpisodes {
        for plan in &mut self.plans {
            if plan.settling.horizon_steps_max.take().is_some() {
                plan.timers.punctuality = Punctuality::Exact;
            }
        }
        self
    }

    fn validate(&self) -> Result<(), &'static str> {
        if self.plans.iter().rev().skip(1).any(Plan::ends_run) {
            return Err("no episode can follow one with the action `end`");
        }
        self.plans.iter().try_for_each(Plan::validate)
    }

    /// Returns the series whose seed and number the programs need in order to repeat their behavior.
    pub fn series(&self) -> Series {
        Series {
            seed: self.seed,
            number: self.series,
            fault: self.plans.iter().find_map(Plan::fault).map(Fault::kind),
            has_extra_worker: self.has_extra_worker,
            extent: Extent::Random,
            steps: 0,
            core_steps: 0,
            episode_steps: None,
            budget_left: 0,
            grace_steps: 0,
            reserve_steps: REPLAY_RESERVE,
            names_faults: false,
            is_tentative: false,
        }
    }
}

impl fmt::Display for SavedEpisodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// Fails with a message for the user if the text is not what this version writes.
impl FromStr for SavedEpisodes {
    type Err = String;

    fn from_str(text: &str) -> Result<SavedEpisodes, String> {
        let saved = serde_json::from_str::<SavedEpisodes>(text).map_err(|error| error.to_string());
        let valid = saved.and_then(|saved| {
            saved
                .validate()
                .map(|()| saved.migrate())
                .map_err(str::to_owned)
        });
        valid.map_err(|error| {
            format!(
                "the episodes were saved by another version of Rowlock, or have been edited \
                 ({error}); run the check without this file to save them again"
            )
        })
    }
}

/// Returns whether `halt` is a violation of another property than the `saved` one. A run that has only been tried in the
/// search for the saved violation must not report a second bug in its place.
fn is_other_failure(halt: &Halt, saved: &str) -> bool {
    let Halt::Failed(failure) = halt else {
        return false;
    };
    let is_saved = |property: &Property| redact::mask(property.name()) == redact::mask(saved);
    let finding = &failure.finding;
    !(is_saved(&finding.property) || (finding.stall.is_some() && is_saved(&Property::Stalled)))
}

impl SeriesRun<'_> {
    /// Runs the `saved` episodes, and subjects a failure to the controls that the judge asks for.
    /// If the events and the property of the saved `order` are given, the episodes are adapted to the changes of the workers.
    ///
    /// # Errors
    /// Returns the failure, or the reason why the episodes cannot be judged.
    pub(crate) fn repeat(
        &mut self,
        saved: &SavedEpisodes,
        order: Option<(&[Event], &str)>,
        replayed: &mut Replayed,
    ) -> Result<(), Halt> {
        self.is_replay = true;
        let inconclusive = |reason: &str| Err(Halt::Stopped(reason.to_owned()));
        let workers = &self.trials.judge.roster().workers;
        let mut named = saved.plans.iter().flat_map(Plan::workers);
        if named.any(|worker| !workers.contains_key(&worker)) {
            return inconclusive("it is for more workers than this check has");
        }
        let mut statements = BTreeMap::new();
        if let Some(faulty) = saved.plans.iter().find(|plan| plan.fault().is_some()) {
            let have_exited = self.observe_workers()?;
            let entries = self.trials.judge.history().entries();
            statements = statements_per_place(entries);
            self.follow(&JobPath::of(entries));
            if faulty.runs_once && !have_exited {
                return inconclusive("it is for programs that exit, and these do not");
            }
        }
        match self.rerun_adapted(saved, order, &statements, replayed) {
            Err(Halt::Failed(mut failure)) => {
                failure.finding.needs_fault = saved.needs_fault;
                Err(Halt::Failed(failure))
            }
            Err(Halt::Unknown(Unknown::LimitedAttempts)) => inconclusive(
                "its job is lost after two interrupted attempts, which Rowlock assumes is intended",
            ),
            Err(Halt::Unknown(Unknown::Discarded(_) | Unknown::JobInDoubt)) => {
                inconclusive("its random run is inconclusive")
            }
            Err(Halt::Unknown(Unknown::FailsAlone(_) | Unknown::LostAlone(_))) => inconclusive(
                "a property fails when one worker runs alone, possibly for another reason",
            ),
            result => result,
        }
    }

    /// Like [`resolve`](Self::resolve), but a finding that a control excuses is no pass.
    pub(super) fn resolve_saved(&mut self, judgment: Judgment) -> Result<(), Halt> {
        let has_passed = matches!(judgment, Judgment::Passed);
        self.resolve(judgment)?;
        if has_passed {
            return Ok(());
        }
        let reason = "a property is violated, but only because timers fire late";
        Err(Halt::Stopped(reason.to_owned()))
    }

    /// Runs the `saved` episodes, and then their repairs, until a run fails or has followed the saved `order` with all
    /// its faults. Otherwise the run that has come nearest to that counts. If it has passed, its neighbors are run too.
    /// `statements` are the [statements per place](statements_per_place) in a run with one job and no fault.
    fn rerun_adapted(
        &mut self,
        saved: &SavedEpisodes,
        order: Option<(&[Event], &str)>,
        statements: &BTreeMap<Place, usize>,
        replayed: &mut Replayed,
    ) -> Result<(), Halt> {
        let (events, property) = order.unwrap_or_default();
        let mut repairs = Repairs::default();
        let mut next = Some(Variant::new(saved));
        let mut best: Option<(Merit, Variant, Trial)> = None;
        let mut has_undecided_place = false;
        let mut is_accounted = false;
        let mut recoveries = Vec::new();
        for repairs_left in (0..=REPAIRS_MAX).rev() {
            let Some(variant) = next.take() else { break };
            self.trials.runner.added_sites = order.map(|_| variant.added_sites.clone());
            let moved_fault = variant.moved_fault(saved);
            is_accounted = self.accounts_for_failure(&variant.episodes)?;
            let mut judgment = Judgment::Passed;
            let mut missed_fault = None;
            if !is_accounted {
                self.trials.judge.tally.counts.episodes = saved.found_in;
                judgment = self.rerun_saved(&variant.episodes)?;
                missed_fault = saved.missed_fault(self.trials.judge.summary());
            }
            let has_passed = matches!(judgment, Judgment::Passed);
            let is_last = order.is_none() || work::is_exhausted();
            let has_finding =
                matches!(judgment, Judgment::Violated(_) | Judgment::NeedsControl(..));
            if has_finding || (is_last && !has_passed) {
                let result = self.resolve_saved(judgment);
                let is_only_tried = repairs.is_guessing()
                    || best
                        .iter()
                        .any(|(merit, ..)| merit.is_faithful(events.len()));
                let is_final = result.as_ref().is_err_and(|halt| {
                    matches!(halt, Halt::Failed(_) | Halt::Error(_))
                        && !(is_only_tried && is_other_failure(halt, property))
                });
                if is_last || is_final {
                    replayed.missed_fault = missed_fault;
                    return result;
                }
                // The control has replaced the run from which the next repairs are derived.
                self.rerun_saved(&variant.episodes)?;
            }
            let mut trial = self.trial();
            trial.events = self.trials.runner.testbed.events()?;
            let merit = Merit {
                placement: match (missed_fault, moved_fault) {
                    (Some(_), _) => Placement::Missed,
                    (_, Some(kind)) if !trial.agrees_at_faults(events) => Placement::Moved(kind),
                    _ => Placement::Kept,
                },
                has_passed,
                repeated: trial.agreement(events).0,
            };
            // A moved fault may have struck at a new statement with the saved command, so it gets its other places too.
            let is_settled = (merit.is_faithful(events.len()) && moved_fault.is_none())
                || (is_accounted && merit.placement == Placement::Kept);
            has_undecided_place |= moved_fault.is_some() && missed_fault.is_none() && !has_passed;
            let is_wrong_guess = repairs.is_wrong_guess(merit.repeated);
            if order.is_some() && !is_settled {
                if !is_wrong_guess {
                    repairs.add(&variant, &trial, events);
                }
                next = repairs.take_best();
            }
            if !is_wrong_guess && best.as_ref().is_none_or(|(other, ..)| merit > *other) {
                *replayed = Replayed {
                    events: trial.events.clone(),
                    missed_fault,
                };
                best = Some((merit, variant, trial));
                // A failed job for which the workers account needs no recovery.
                recoveries = if is_accounted {
                    Vec::new()
                } else {
                    self.take_recoveries()
                };
            }
            if next.is_none() || repairs_left == 0 || is_last {
                break;
            }
        }
        let Some((merit, variant, mut trial)) = best else {
            return Ok(());
        };
        self.trials.runner.added_sites = order.map(|_| variant.added_sites.clone());
        if !merit.has_passed {
            let judgment = self.rerun_saved(&variant.episodes)?;
            self.resolve_saved(judgment)?;
        }
        self.decide_recoveries(&variant.episodes, recoveries)?;
        if let Some(reason) = merit.doubt(next.is_some() || has_undecided_place) {
            return Err(Halt::Stopped(reason));
        }
        if events.is_empty() || is_accounted || merit.placement == Placement::Missed {
            return Ok(());
        }
        // The trial also counts the visits for further jobs, so it matters only for the places that no ordinary job reaches.
        trial.statements_per_place.extend(statements);
        self.run_neighbors(&variant, &trial, (events, property))
    }

    /// Runs the variants that may repeat the violation of the saved `order`, although the `trial` of `variant` has passed.
    ///
    /// # Errors
    /// Returns that violation, or says that some of those variants remain untried.
    fn run_neighbors(
        &mut self,
        variant: &Variant,
        trial: &Trial,
        (events, property): (&[Event], &str),
    ) -> Result<(), Halt> {
        let reserve = work::left() / 2;
        let placements = variant.other_placements(trial, REPAIRS_MAX + 1);
        let mut is_complete = placements.len() <= REPAIRS_MAX;
        for placed in placements.into_iter().take(REPAIRS_MAX) {
            is_complete &= !work::is_exhausted() && self.look_for_failure(placed, property)?;
        }
        if trial.has_lost_statement(events) {
            for reordered in variant.reordered() {
                if work::left() > reserve {
                    self.look_for_failure(reordered, property)?;
                }
            }
            let reason = format!("a statement of the saved order is gone, and {UNTRIED}");
            return Err(Halt::Stopped(reason));
        }
        if is_complete {
            return Ok(());
        }
        let reason = format!("a fault may belong to other statements, and {UNTRIED}");
        Err(Halt::Stopped(reason))
    }

    /// Runs `variant`, and returns whether it has passed.
    ///
    /// # Errors
    /// Returns a violation of `property`, or an error of the runner.
    fn look_for_failure(&mut self, variant: Variant, property: &str) -> Result<bool, Halt> {
        self.trials.runner.added_sites = Some(variant.added_sites);
        if self.accounts_for_failure(&variant.episodes)? {
            return Ok(true);
        }
        self.trials.judge.tally.counts.episodes = variant.episodes.found_in;
        let judgment = self.rerun_saved(&variant.episodes)?;
        let result = self.resolve_saved(judgment).and_then(|()| {
            let recoveries = self.take_recoveries();
            self.decide_recoveries(&variant.episodes, recoveries)
        });
        match result {
            Err(halt) if is_other_failure(&halt, property) => Ok(false),
            Err(halt @ (Halt::Failed(_) | Halt::Error(_))) => Err(halt),
            result => Ok(result.is_ok()),
        }
    }

    /// Returns what the current run has shown, without its events.
    fn trial(&self) -> Trial {
        let entries = self.trials.judge.history().entries().iter();
        let reached = entries.filter_map(|entry| match entry.record {
            Record::Reached { place, .. } => Some(place),
            _ => None,
        });
        let mut entries = self.trials.judge.history().entries().iter();
        let fault = entries.rfind(|entry| matches!(entry.record, Record::FaultBegan { .. }));
        Trial {
            last_fault: fault.map_or(0, |entry| entry.steps),
            statements_per_place: statements_per_place(self.trials.judge.history().entries()),
            events: Vec::new(),
            trail: self.trials.runner.trail(),
            reached: reached.collect(),
        }
    }

    /// Runs the `saved` episodes, with the clock and the random numbers that they had.
    pub(super) fn rerun_saved(&mut self, saved: &SavedEpisodes) -> Result<Judgment, Error> {
        self.trials.run(trials::Trial::new(
            saved.plans.clone(),
            Start::SameAs(saved.run),
        ))
    }

    /// Runs an episode without a fault, as every series does first. Returns whether all programs
    /// have exited in it. Unless a program is known to exit by itself, its exit
    /// after a fault is taken for a crash.
    fn observe_workers(&mut self) -> Result<bool, Halt> {
        let mut plan = self.catalog.fixed(1);
        if !self.has_producer() {
            plan.settling.micros = FINAL_SETTLING;
        }
        let judgment = self
            .trials
            .run(trials::Trial::new(vec![plan], Start::Next))?;
        if matches!(&judgment, Judgment::Unknown(reason)
            if reason.is_unfinished() || matches!(reason, Unknown::BrokenProducer(_)))
        {
            self.resolve(judgment)?;
        }
        Ok(self.trials.runner.have_all_exited())
    }
}

impl Example {
    /// Returns the series whose seed and number the programs need in order to repeat their behavior.
    pub fn series(&self) -> Series {
        self.episodes.series()
    }
}

impl SeriesRun<'_> {
    fn illustration(&self) -> Option<Illustration> {
        Illustration::of(
            self.trials.judge.history(),
            self.trials.judge.roster().has_contract,
        )
    }

    /// Offers the current run, whose latest episode has passed, as an example.
    pub(super) fn offer_example(&self) {
        let is_decided = self.trials.judge.witnessed.repeats(self.series.fault);
        if let Some(illustration) = self
            .illustration()
            .filter(|it| it.repetition.is_none() || is_decided)
        {
            let episodes = || SavedEpisodes::of_run(self.trials.judge.summary(), self.series);
            let mut examples = self.profile.examples.borrow_mut();
            examples.offer(illustration, episodes);
        }
    }

    /// Runs the episodes of `example`, and leaves that run as the current one. Returns `None` if the programs
    /// behave differently this time, so that the run no longer shows the same result.
    ///
    /// # Errors
    /// Returns any error of the runner.
    pub(crate) fn repeat_example(
        &mut self,
        example: &Example,
    ) -> Result<Option<Illustration>, Halt> {
        let has_passed = matches!(self.rerun_saved(&example.episodes)?, Judgment::Passed);
        let shown = has_passed.then(|| self.illustration()).flatten();
        Ok(shown.filter(|shown| shown.result == example.illustration.result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_episodes_of_an_earlier_version_get_advice() {
        let text = "seed=1 series=2 found-in=3 deployment=0 needs-fault=true handlers=0";
        let error = text.parse::<SavedEpisodes>().unwrap_err();
        assert!(error.contains("another version of Rowlock"), "{error}");
    }
}
