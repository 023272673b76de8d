//! Stage 2: chooses the concurrent orders, runs them, and compares each outcome with the serial
//! runs.
//!
//! A real server cannot undo a step, so every run starts from the initial state. With
//! [`Orders::All`], the first run is the *lockstep*, in which the processes alternate after every
//! statement. The [`Unfolding`] then chooses runs that cover all orders with one preemption, then
//! with two, and then with any number. A scan covers only one preemption, and starts with a serial
//! order. It adds the lockstep at the end if a process [checks and acts
//! twice](PausedRuns::has_second_check).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rowlock_model::ErrorClass;
use rowlock_model::client_action::ClientAction;
use rowlock_model::inconclusive::{IncompleteReason, SearchStage, VacuousReason};
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::program::Reported;
use rowlock_model::schedule::Event;
use rowlock_model::verdict::{Counts, Verdict};
use rowlock_model::work;
use rowlock_oracle::{Judgment, PropertyFacts, SearchFacts, vacuity};
use rowlock_scenarios::scenario::{Body, When};

use super::counterexample::Counterexample;
use super::faults::FaultParts;
use super::pauses::{PausedRuns, promising_orders};
use super::serial::SerialRuns;
use super::stalls::StallFilter;
use super::unfolding::Unfolding;
use super::variation::diverging_keys;
use crate::activity::Activity;
use crate::halt::{Halt, Retry};
use crate::search::options::{Orders, SearchOptions};
use crate::search::run::{Move, Order, Path, Prefix, RunRecord, Runner};

/// A search of all orders first covers those with at most this many preemptions, for each number in
/// turn. If a limit stops it later, the verdict can say which bound was completed.
const BOUNDS: [u32; 2] = [1, 2];

/// The maximum number of runs of a search with a bound on preemptions.
const MAX_BOUNDED_RUNS: u64 = 200;

/// The search gives up after this many consecutive runs that add nothing new to its model of the
/// processes, the [`Unfolding`]. That happens if the runs keep failing to follow the chosen order.
const MAX_FRUITLESS_RUNS: u32 = 50;

/// How many times a search may start again because application servers that keep running have
/// behaved differently while warming up. See [`Retry::WarmUp`].
const MAX_WARM_UPS: u32 = 3;

/// The number of runs that the tests of a search's assumptions leave room for in the budget, at least.
const RESERVED_RUNS: u64 = 3;

/// How far a search has come with the orders that only exchange the copies of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exchange {
    NotBegun,
    /// These orders are being run, and must leave this many steps of the budget to the later stages.
    Running(u64),
    Complete,
    OutOfSteps,
}

/// The state of the search over concurrent orders: what the runs so far have shown, and which
/// orders remain to be run.
pub(crate) struct Search<'a> {
    /// The events of the latest concurrent run.
    pub(crate) last_events: Vec<Event>,
    options: &'a SearchOptions<'a>,
    pub(crate) counts: Counts,
    pub(crate) activity: Activity,
    pub(super) pauses: PausedRuns,
    pub(super) unfolding: Unfolding,
    pub(super) parts: FaultParts,
    pub(super) stall_filter: StallFilter,
    /// With [`Orders::Promising`], the beginnings of the orders that have yet to be run.
    promising: VecDeque<Order>,
    /// The number of preemption bounds in [`BOUNDS`] for which all orders have been covered.
    completed_bounds: usize,
    /// The number of runs since the last one that added a new step or final state to `unfolding`.
    fruitless_runs: u32,
    /// Whether an order has had other results than an earlier run predicted.
    has_diverged: bool,
    has_run_lockstep: bool,
    /// The values by which copies of one program have looked up different rows, in the run in which
    /// the processes alternate after every statement. They may be a sign of a random choice; see
    /// [`diverging_keys`].
    diverging_keys: BTreeSet<Arc<str>>,
    warm_ups: u32,
    /// The [leftovers](RunRecord::leftovers) of the latest run.
    run_leftovers: Vec<Leftover>,
    /// The leftover of the first run that has left a job unfinished without a fault.
    unfinished_job: Option<Leftover>,
    exchange: Exchange,
    /// Whether a run has reused a reaction of a program since the programs were last checked for that.
    has_reused: bool,
    /// The most steps of the budget that one run has taken.
    longest_run: u64,
}

impl<'a> Search<'a> {
    pub(super) fn new(options: &'a SearchOptions<'a>) -> Search<'a> {
        Search {
            last_events: Vec::new(),
            options,
            counts: Counts::default(),
            activity: Activity::default(),
            pauses: PausedRuns::default(),
            unfolding: Unfolding::new(options.case),
            parts: FaultParts::new(options),
            stall_filter: StallFilter::default(),
            promising: VecDeque::new(),
            completed_bounds: 0,
            fruitless_runs: 0,
            has_diverged: false,
            has_run_lockstep: false,
            diverging_keys: BTreeSet::new(),
            warm_ups: 0,
            run_leftovers: Vec::new(),
            unfinished_job: None,
            exchange: Exchange::NotBegun,
            has_reused: false,
            longest_run: 0,
        }
    }

    /// Forgets all runs. It keeps the number of restarts that were due to application servers
    /// warming up, so that `MAX_WARM_UPS` still limits them.
    pub(super) fn restart(&mut self) {
        *self = Search {
            warm_ups: self.warm_ups,
            ..Search::new(self.options)
        };
    }

    /// Runs orders until one has counterexamples, and returns those. Returns `None` if no order
    /// remains.
    pub(super) fn next_counterexamples(
        &mut self,
        runner: &mut dyn Runner,
        serial: &mut SerialRuns,
    ) -> Result<Option<Vec<Counterexample>>, Halt> {
        self.unfolding.copies.with_roles = serial.processes_with_roles(self.options.case);
        loop {
            if self.has_diverged && runner.is_warm() && self.warm_ups < MAX_WARM_UPS {
                self.warm_ups += 1;
                return Err(Halt::Retry(Retry::WarmUp));
            }
            if self.parts.must_yield() && self.counts.executions > 0 && !self.has_missed_work() {
                self.end_part(false);
            }
            let Some(bounds) = self.parts.current() else {
                return Ok(None);
            };
            self.unfolding.allow_faults(bounds);
            let Some(prefix) = self.next_prefix()? else {
                self.check_variation(runner, serial)?;
                self.end_part(true);
                if self.has_missed_work() {
                    return Ok(None);
                }
                continue;
            };
            self.fruitless_runs += 1;
            let found = self.run(runner, serial, Prefix::Exact(&prefix))?;
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
    }

    /// Like [`next_counterexamples`](Self::next_counterexamples), but then also makes the runs that [test the
    /// assumptions](SearchOptions::tests_assumptions) of the search.
    pub(super) fn next_without_assumptions(
        &mut self,
        runner: &mut dyn Runner,
        serial: &mut SerialRuns,
    ) -> Result<Option<Vec<Counterexample>>, Halt> {
        let found = self.next_counterexamples(runner, serial)?;
        let options = self.options;
        let has_assumptions = options.tests_assumptions
            && options.case.has_programs()
            && options.orders == Orders::All
            && options.wakeups.is_none();
        if found.is_some() || !has_assumptions || self.parts.current().is_some() {
            return Ok(found);
        }
        while let Some(prefix) = self.next_exchange()? {
            self.fruitless_runs += 1;
            let found = self.run(runner, serial, Prefix::Exact(&prefix))?;
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
        if !self.has_reused || !self.is_sound() || work::left() < self.least_reserve() {
            return Ok(None);
        }
        runner.recheck_reactions();
        let found = self.run(runner, serial, Prefix::Exact(&[]))?;
        self.has_reused = false;
        Ok((!found.is_empty()).then_some(found))
    }

    fn least_reserve(&self) -> u64 {
        self.longest_run.saturating_mul(RESERVED_RUNS)
    }

    /// Returns the start of an order that was skipped because it only exchanges the copies of a program. These
    /// orders get half of the steps that the others have left.
    fn next_exchange(&mut self) -> Result<Option<Order>, Halt> {
        if !self.is_sound() {
            return Ok(None);
        }
        if self.exchange == Exchange::NotBegun && self.unfolding.exchange_copies() {
            self.exchange = Exchange::Running(work::left() / 2);
        }
        let Exchange::Running(reserved) = self.exchange else {
            return Ok(None);
        };
        let prefix = self.next_prefix()?;
        if prefix.is_none() {
            self.exchange = Exchange::Complete;
        } else if work::left() < reserved.max(self.least_reserve()) {
            self.exchange = Exchange::OutOfSteps;
            return Ok(None);
        }
        Ok(prefix)
    }

    fn end_part(&mut self, is_complete: bool) {
        self.parts.advance(is_complete);
        if self.parts.current().is_some() {
            self.completed_bounds = 0;
        }
    }

    /// Returns whether the runs so far have not reached the work of the workers, so that runs with faults
    /// would be wasted. A `sometimes` condition is the exception, since it may need a fault.
    fn has_missed_work(&self) -> bool {
        let is_vacuous = !matches!(
            self.verdict(),
            Verdict::Holds | Verdict::Vacuous(VacuousReason::NeverHappened(_))
        );
        (self.parts.has_resting_worker && is_vacuous)
            || self.parts.unfinished_without_fault().is_some()
    }

    /// Checks, after the last order, whether the processes [behave differently from run to
    /// run](super::variation) even without concurrency. If so, one run of each order proves
    /// nothing, and this records a reason that makes the verdict `incomplete`.
    fn check_variation(
        &mut self,
        runner: &mut dyn Runner,
        serial: &mut SerialRuns,
    ) -> Result<(), Halt> {
        let SearchOptions { case, test, .. } = *self.options;
        let variation = &mut serial.variation;
        // A scan has many races, so it makes no extra runs for this check. It only compares the
        // serial runs that it has made anyway.
        if test.is_none() && case.has_programs() {
            let mut keys = self.diverging_keys.iter();
            let has_diverging_copies = keys.any(|key| self.unfolding.is_stable(key));
            variation.repeat_suspects(runner, self.options, has_diverging_copies)?;
        }
        if let Some(reason) = &variation.evidence {
            self.activity
                .add_gap(LeftoverKind::Nondeterministic, reason);
        }
        Ok(())
    }

    /// Returns the scheduling decisions with which the next run must begin, or `None` if the search
    /// is complete.
    fn next_prefix(&mut self) -> Result<Option<Order>, Halt> {
        let interrupt = self.options.interrupt;
        let states = self.options.limits.states;
        if self.fruitless_runs > MAX_FRUITLESS_RUNS {
            let reason = "the same order of statements keeps having different results, so the \
                          search cannot make progress (the code may depend on random values, \
                          timing or threads)";
            return Err(Halt::Limit(reason.to_owned()));
        }
        if self.counts.states > states {
            return Err(Halt::Limit(format!("limit of {states} states")));
        }
        let unfolding = &mut self.unfolding;
        if self.options.wakeups.is_some()
            && let Some(order) = unfolding.earliest_untried_fault()
        {
            return Ok(Some(order));
        }
        match (self.options.orders, self.counts.executions) {
            (Orders::Promising, 0) => Ok(Some(Order::new())),
            (Orders::Promising, _) => Ok(self.promising.pop_front()),
            // A serial order is the cheapest start. Stage 1 has recorded the behavior of the
            // programs in that order, so the proxy can replay it without starting them.
            (Orders::Preemptions(_), 0) => Ok(Some(vec![(0, Move::Release(0))])),
            (Orders::Preemptions(_), MAX_BOUNDED_RUNS..) => {
                let reason = format!(
                    "the statements can run in more than {MAX_BOUNDED_RUNS} orders, and the \
                     remaining ones were not tried"
                );
                Err(Halt::Limit(reason))
            }
            (Orders::Preemptions(bound), _) => {
                let within_bound = unfolding.next_prefix(Some(bound), states, interrupt)?;
                let needs_lockstep = !self.has_run_lockstep && self.pauses.has_second_check();
                Ok(within_bound.or(needs_lockstep.then(Order::new)))
            }
            (Orders::All, _) => loop {
                let bound = BOUNDS.get(self.completed_bounds).copied();
                let prefix = unfolding.next_prefix(bound, states, interrupt)?;
                if prefix.is_some() || bound.is_none() {
                    return Ok(prefix);
                }
                self.completed_bounds += 1;
            },
        }
    }

    /// Runs one order as a part of the search, and returns its counterexamples.
    pub(super) fn run(
        &mut self,
        runner: &mut dyn Runner,
        serial: &mut SerialRuns,
        prefix: Prefix<'_>,
    ) -> Result<Vec<Counterexample>, Halt> {
        let moves = prefix.moves();
        // Once some faults have left a job unfinished, finishing it in other runs would prove nothing.
        let options = &SearchOptions {
            finishes_jobs: !self.parts.has_unfinished_job(moves),
            ..*self.options
        };
        runner.check_time_slice()?;
        self.counts.executions += 1;
        let spent = work::spent();
        let run = self.stall_filter.run(runner, serial, options, prefix);
        self.longest_run = self.longest_run.max(work::spent() - spent);
        (options.on_run)(&self.counts);
        let mut run = run?;
        // Judging the run can add a gap too.
        let had_gap = self.activity.gap.is_some();
        let found = if let Some(gap) = self.translation_gap(serial, &run.activity) {
            run.activity.add_gap(LeftoverKind::Uncontrolled, &gap);
            Vec::new()
        } else {
            let judgment = self.judge(runner, serial, &run)?;
            Counterexample::all(options.case, &run, judgment.as_ref())
        };
        self.pauses.add(runner, options, &run, found.last());
        if run.path.is_lockstep && options.orders == Orders::Promising {
            self.promising = promising_orders(runner, options, &run).into();
        }
        if run.path.is_lockstep {
            self.has_run_lockstep = true;
            self.diverging_keys = diverging_keys(options.case, &run);
        }
        let sent = run.events.iter().flat_map(|event| &event.statement);
        self.counts.statements += sent.count() as u64;
        for event in &run.events {
            self.counts.reported.extend(match event.action() {
                Some(ClientAction::Report(line)) => Some(Reported::Line(Arc::clone(line))),
                Some(ClientAction::Call(call)) => Some(Reported::Call(Arc::clone(call))),
                _ => None,
            });
        }
        self.counts.transitions += run.path.steps.len() as u64;
        self.counts.waits += run.waits;
        self.has_reused |= run.has_reused;
        self.parts.add_run(&run);
        self.unfolding.copies.add_run(&run);
        self.activity.merge(run.activity);
        self.run_leftovers = run.leftovers;
        self.last_events = run.events;
        if !run.is_cut {
            self.add_path(run.path);
        }
        self.keep_last_run(had_gap);
        Ok(found)
    }

    /// Adds the steps of the latest run to the leftovers that it has caused. `had_gap` says whether an earlier run
    /// has caused the gap of the search.
    fn keep_last_run(&mut self, had_gap: bool) {
        const HEADING: &str = "Rowlock noticed this in a run with these steps";
        let with_run = |leftover: Leftover| leftover.with_run(HEADING, &self.last_events);
        if !had_gap {
            self.activity.gap = self.activity.gap.take().map(with_run);
        }
        if self.unfinished_job.is_none() {
            self.unfinished_job = self.parts.unfinished_without_fault().map(|text| {
                let reason = format!("a job may be lost even without a fault, since {text}");
                with_run(Leftover::new(LeftoverKind::Wakeups, &reason))
            });
        }
    }

    /// Returns a reason to treat a run as inconclusive if the tests use another kind of database,
    /// and this server has rejected some SQL as invalid with an error that no serial run has had.
    /// That SQL may be valid on the database of the tests, so the failure need not be a race.
    fn translation_gap(&self, serial: &SerialRuns, activity: &Activity) -> Option<String> {
        let is_translated = self.options.test?.is_translated;
        let invalid_sql = activity.invalid_sql.as_ref()?;
        let mut errors = activity.errors.iter();
        let is_new = errors.any(|(code, class)| {
            *class == ErrorClass::Invalid && !serial.errors.contains_key(code)
        });
        (is_translated && is_new).then(|| {
            format!(
                "the requests were raced on a different kind of database than the tests use, and \
                 there {invalid_sql}"
            )
        })
    }

    /// Compares the outcome of a run with the serial runs, and returns the difference if it is not
    /// acceptable. Before that, it makes further serial runs to rule out that the difference is
    /// only a generated or random value.
    fn judge(
        &mut self,
        runner: &mut dyn Runner,
        serial: &mut SerialRuns,
        run: &RunRecord,
    ) -> Result<Option<Judgment>, Halt> {
        let case = self.options.case;
        let Some((outcome, accesses)) = &run.outcome else {
            return Ok(None);
        };
        let timing = run.timing();
        let mut judgment = serial.judge(case, outcome, accesses, timing);
        if judgment.is_some() && serial.perturb_late(runner, case)? {
            judgment = serial.judge(case, outcome, accesses, timing);
        }
        let Some(judgment) = judgment else {
            return Ok(None);
        };
        serial.reconsider(runner, case, outcome, timing, &judgment.finding)?;
        if let Some(leftover) = serial.leftover_instead_of(&judgment.finding) {
            self.activity.gap.get_or_insert(leftover);
            return Ok(None);
        }
        match serial.instability(&judgment.finding) {
            None => Ok(Some(judgment)),
            Some(reason) if self.options.keeps_going => {
                self.activity
                    .add_gap(LeftoverKind::Nondeterministic, &reason);
                Ok(None)
            }
            Some(reason) => Err(Halt::Limit(reason)),
        }
    }

    fn add_path(&mut self, path: Path) {
        let size = |known: &Unfolding| (known.event_count(), known.order_count());
        let before = size(&self.unfolding);
        if !self.unfolding.add(path) {
            let reason = "the same order of statements had different results in two runs, so the \
                          search may have missed a race (the code may depend on random values, \
                          timing or threads)";
            self.activity
                .add_gap(LeftoverKind::Nondeterministic, reason);
            self.has_diverged = true;
        }
        if size(&self.unfolding) != before {
            self.fruitless_runs = 0;
        }
        self.counts.states = self.unfolding.event_count();
        self.counts.terminal_states += 1;
    }

    /// Returns what the runs so far have left out.
    pub(super) fn leftovers(&self) -> Vec<Leftover> {
        let runs = SearchStage::AfterRuns(self.counts.executions);
        let gap = self.activity.gap.clone().or_else(|| {
            let reason = self.rejected_request()?;
            Some(Leftover::new(LeftoverKind::Unexercised, &reason))
        });
        let mut all = self.run_leftovers.clone();
        all.extend(self.unfinished_job.clone());
        all.extend(gap.map(|gap| gap.at(runs)));
        if self.exchange == Exchange::OutOfSteps {
            let clause = "copies exchanged in only some orders";
            all.push(Leftover::new(LeftoverKind::Assumed, clause));
        }
        all
    }

    /// Returns whether the runs so far have left out something that rules out the verdict `holds`.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.leftovers().iter().any(Leftover::rules_out_holds)
    }

    /// Returns the verdict, apart from any findings and [leftovers](Self::leftovers), on the
    /// assumption that no order remains.
    pub(super) fn verdict(&self) -> Verdict {
        let has_occurred = |property| self.activity.exercised.contains(&property);
        vacuity(self.facts())
            .or_else(|| self.options.case.unexercised_property(has_occurred))
            .map_or(Verdict::Holds, Verdict::Vacuous)
    }

    /// Returns whether the runs so far have exercised the processes, and nothing was left out of them.
    pub(super) fn is_sound(&self) -> bool {
        self.verdict() == Verdict::Holds && !self.is_incomplete()
    }

    /// Returns the verdict `incomplete` for a search that a limit has stopped. If all orders with
    /// up to some number of preemptions have passed, the verdict says so. It makes no such claim if
    /// `has_unrepeatable` is set, which means that some order had different results in two runs,
    /// because a violation may then have been missed among those orders.
    pub(super) fn stopped(&self, reason: String, has_unrepeatable: bool) -> Verdict {
        let runs = SearchStage::AfterRuns(self.counts.executions);
        let reason = IncompleteReason::Stopped(reason).at(runs);
        // The orders of an earlier part lack some of the faults that the scope lists.
        let is_sound = self.is_sound() && !has_unrepeatable && self.parts.is_last();
        Verdict::Incomplete(match BOUNDS[..self.completed_bounds].last() {
            Some(bound) if is_sound => reason.at(SearchStage::AfterPreemptions(*bound)),
            _ => reason,
        })
    }

    /// Describes an HTTP request that the application has rejected in every run, unless its process
    /// is allowed to fail. Such a request probably has a wrong path or lacks a login, so the search
    /// has not tested the intended code.
    fn rejected_request(&self) -> Option<String> {
        // The search does not start if no serial order ends.
        if self.counts.executions == 0 {
            return None;
        }
        let SearchOptions { case, test, .. } = self.options;
        // A recorded request cannot have a mistyped path. It may have been rejected in its test
        // too, or the initial rows may already include its work.
        if test.is_some_and(|test| !test.known_turns.is_empty()) {
            return None;
        }
        case.processes.iter().find_map(|process| {
            let may_fail = matches!(&process.body, Body::External(external) if external.may_fail);
            let mut titles = process.http_requests().iter().map(|request| &request.title);
            let is_accepted = |title| {
                let mut all = self.activity.accepted.iter();
                all.any(|(at, other)| other == title && case.processes[*at].group == process.group)
            };
            let title = titles.find(|title| !may_fail && !is_accepted(*title))?;
            Some(format!(
                "`{}` rejected {title} in every run (check the path, the headers and the body \
                 of the request)",
                process.group
            ))
        })
    }

    /// Summarizes what the runs have exercised, such as whether any process has written. This
    /// decides whether a search without a violation has tested nothing, and so is `vacuous`.
    fn facts(&self) -> SearchFacts {
        let case = self.options.case;
        let activity = &self.activity;
        let mut properties = case.properties.iter();
        let missed =
            properties.find(|p| p.when == When::Sometimes && !activity.occurred.contains(&*p.name));
        let dead_end = || activity.steps.dead_end(&case.processes, case.database);
        SearchFacts {
            unexercised: activity.invalid_sql.clone().or_else(dead_end),
            // The search does not start if no serial order ends.
            uncompared: None,
            missed_condition: missed.map(|property| property.name.to_string()),
            lacks_end: self.parts.has_resting_worker && !self.parts.has_searched_work,
            // The clock of a real server advances by itself.
            waits_for_frozen_clock: false,
            needs_contention: case.needs_contention,
            may_have_contention: activity.may_have_contention,
            active_processes: Some(activity.active.len()),
            has_sent_write: activity.has_sent_write,
            may_have_written: activity.may_have_written,
            properties: self.property_facts(),
        }
    }

    /// Returns the evidence that the runs have reached the subjects of the user's properties.
    pub(super) fn property_facts(&self) -> PropertyFacts {
        PropertyFacts {
            queries: self.activity.queries.clone(),
            events: self.options.case.needed_events(),
        }
    }
}
