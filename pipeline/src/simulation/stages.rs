//! The loop that takes a case through the stages of its check on the simulator, and gives each stage
//! its share of the budget. [`Next::after`] decides which stage follows.
//!
//! A check of programs ends within a budget of work, and reports the strongest claim that is true.
//! No option selects a stage. The stages run in this order, each only if it applies:
//!
//! | Stage | Share of the budget |
//! | --- | --- |
//! | The search without a fault | Up to a quarter, and at most `FIRST_SEARCH_STEPS` if the table has core points |
//! | The searches with each kind of fault, and with all kinds | Up to half with the first search, or a quarter if jobs are enqueued |
//! | Each kind of fault at the core points | As much as it needs, even beyond a default budget |
//! | The first generated runs | Two thirds of the rest, but between a tenth and a quarter of the budget |
//! | Crashes at the recovery points | A quarter of the rest, and at least a tenth of the budget |
//! | The sweep over the other points | As much of the rest as it needs, divided among the kinds of fault |
//! | The rest of a search that the budget has cut short | The rest, or half of it if jobs are enqueued |
//! | Searches with further delays | Up to a quarter |
//! | Further generated runs | The rest |
//!
//! A violation ends the check, unless it needs a fault and the check has `--handled`. The sweep then
//! still fills in the other rows of the table. The loop uses these modules:
//!
//! * `by_fault` divides the search by kind of fault.
//! * `crate::episodes` runs the stages that consist of episodes.
//! * `meter` keeps the account of the steps.
//! * `listener` tells the terminal which stage is running, and shows it a violation before the
//!   remaining stages have run.
//! * `conclusion` combines the results of the searches and the episodes.
//! * `crate::fault_table` derives a partial verdict and its advice from the `FaultTable`, in which
//!   every stage records the runs that it has covered.

mod replay;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rowlock_engine::{interrupt, limits};
use rowlock_explorer::OnProgress;
use rowlock_model::Dialect;
use rowlock_model::fault::Orders;
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::program::Reported;
use rowlock_model::work::{self, Allowance, Budget, StageCost};
use rowlock_program::StopFinding;
use rowlock_scenarios::scenario::Process;
use rowlock_scenarios::{Case, Scenario};
use rowlock_wire::explore::Seeds;

use super::attempt::{Attempt, Rejected};
use super::by_fault::{ByFault, has_left_out, orders};
use super::conclusion::{Stages, conclude};
use super::listener::{Listener, Stage};
use super::meter::Meter;
use super::next::{FIRST_WAKEUPS, Next, ProgramFacts};
use super::programs::{self, Loaded};
use super::{CaseOutcome, ExploreOptions, check_on};
use crate::database::simulator;
use crate::episodes::{self, Episodes, Runner};
use crate::run::forks::must_repeat;
use crate::{Bounds, PlanMode, Verdict};

/// The number of steps that the search without a fault gets before the core points of a table.
/// Workers that need more are so large that faults are a better use of the budget. Their search
/// [resumes](Next::Resume) after the sweep, if steps are left.
const FIRST_SEARCH_STEPS: u64 = Budget::DEFAULT_STEPS / 10;

/// Does the work of [`attempt`](super::attempt::attempt).
pub(super) fn check(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    prepared: Option<(Loaded, Seeds)>,
    listener: &dyn Listener,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    let (loaded, seeds) = prepared.unzip();
    let mut check = Check {
        scenario,
        listener,
        original: case,
        case: case.with_first_job(&scenario.source),
        is_imported,
        options: options.clone(),
        start: limits::now(),
        time_limit_ms: options.limits.time_ms,
        meter: options.start_meter(case),
        seeds: seeds.unwrap_or_else(|| Seeds::new(options.program_seed)),
        loaded,
        by_fault: ByFault::default(),
        stop_findings: Vec::new(),
        further_delays: FurtherDelays::default(),
        episodes: None,
        taken: Vec::new(),
        reported: BTreeSet::new(),
    };
    check.case.bounds = case.bounds.retaining(|kind| !kind.needs_episodes());
    if !check.needs_loading() {
        return check.run(on_progress);
    }
    // The limits also apply to the setup, and to the runs of programs between two searches.
    let _limits = limits::enforce(&options.limits);
    if let limit_ms @ 1.. = options.limits.time_ms {
        check.options.programs.deadline = Some(check.start + Duration::from_millis(limit_ms));
    }
    if !case.has_programs() {
        // The copies of an explorer on other threads would start with the default clock, not with
        // the one of the imported setup, so the search uses one thread.
        check.options.threads = crate::Threads::new(1);
    }
    if let Some(saved) = &options.saved_order {
        return check.replay(saved, on_progress);
    }
    if let Some(number) = options.series.filter(|_| check.has_clients()) {
        return check.only_series(number, on_progress);
    }
    if case.live.enqueue.is_some() {
        check.bound_wakeups(FIRST_WAKEUPS);
    }
    check.run(on_progress)
}

/// The steps that the searches with more delays than required have used.
#[derive(Default)]
struct FurtherDelays {
    all: u64,
    last: u64,
}

/// The state that the stages of one check share, such as its budget and its recordings.
struct Check<'a> {
    scenario: &'a Scenario,
    listener: &'a dyn Listener,
    /// The case as the user has stated it.
    original: &'a Case,
    /// The case for the next search, whose setup adds the first job.
    case: Case,
    is_imported: bool,
    options: ExploreOptions,
    /// When the first search began, on the clock of [`limits::now`].
    start: Instant,
    /// The time limit of all searches together. Zero means no limit.
    time_limit_ms: u64,
    meter: Meter,
    /// The seeds and recordings of the programs.
    seeds: Seeds,
    /// The server after the setup and the programs, or `None` if the next search must record anew.
    loaded: Option<Loaded>,
    by_fault: ByFault,
    /// What [`Next::ExamineStops`] has found.
    stop_findings: Vec<StopFinding>,
    further_delays: FurtherDelays,
    episodes: Option<Episodes<'a>>,
    taken: Vec<Next>,
    /// The distinct events in all searches so far.
    reported: BTreeSet<Reported>,
}

impl<'a> Check<'a> {
    fn needs_loading(&self) -> bool {
        self.case.has_programs() || self.is_imported
    }

    /// Returns whether some process is a program, as opposed to only a step of the setup.
    fn has_clients(&self) -> bool {
        self.case.processes.iter().any(Process::is_program)
    }

    /// Runs the stages until the result is final, and returns that result.
    fn run(mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let mut search = self.search_anew(on_progress);
        while let Some(next) = self.next(&search) {
            self.taken.push(next.clone());
            self.take(&next, &mut search, on_progress);
        }
        // The rows of the searches that have finished also depend on where the workers stop.
        if !self.taken.contains(&Next::ExamineStops)
            && search
                .found()
                .is_some_and(|found| has_left_out(found, LeftoverKind::Budget))
        {
            self.examine_stops();
        }
        if self.needs_loading() {
            programs::conclude(&self.case, &self.options, &self.seeds, &mut search);
        }
        if !self.has_clients() {
            return search;
        }
        let finder = self.finder();
        let budget = self.meter.budget;
        let has_evidence = self.by_fault.established.is_some();
        let has_failed = search
            .found()
            .is_some_and(|found| found.verdict.violation().is_some());
        // The examples for a report are repeated next, and the time that they take must not change the verdict.
        let interruption = interrupt::poll_now().err().and(interrupt::reason());
        if let Some(found) = search.found_mut() {
            found.counts.reported = self.reported;
        }
        let stages = Stages {
            search,
            by_fault: self.by_fault,
            episodes: self
                .episodes
                .map(|all| all.result(budget, self.meter.used(), has_evidence, has_failed)),
            budget,
            interruption,
        };
        let mut result = conclude(self.original, stages);
        result.steps = self.meter.used();
        // A violation without conditions is from a search, even if episodes have followed it.
        if result.conditions.is_empty()
            && result
                .found()
                .is_some_and(|found| found.verdict.violation().is_some())
        {
            result.conditions = finder.to_conditions();
        }
        if let Some(found) = result.found_mut() {
            found.counts.steps = self.meter.used();
            found.counts.stages = self.meter.stages();
            if found.verdict.violation().is_none() {
                let levels = programs::chosen_levels(self.original, &self.seeds);
                found.scope.omissions.extend(levels);
            }
        }
        result
    }

    fn next(&self, search: &Attempt) -> Option<Next> {
        if self.episodes.as_ref().is_some_and(Episodes::have_violation) || must_repeat(search) {
            return None;
        }
        match search.found() {
            Some(found) => Next::after(found, self.program_facts().as_ref(), &self.taken),
            None => {
                // The setup cannot add a job if the workers create its table, for example. If the
                // error has another cause, the episodes report it too.
                let may_be_job = search.rejected == Rejected::Setup && self.case.live.has_first_job;
                let mut episodes = [Next::Sweep, Next::Sample].into_iter();
                episodes.find(|next| may_be_job && !self.taken.contains(next))
            }
        }
    }

    /// Runs the stage `next`, and updates the result of the last `search`.
    fn take(&mut self, next: &Next, search: &mut Attempt, on_progress: &mut OnProgress<'_>) {
        let needs_new_recording = match *next {
            Next::SendPings => {
                self.seeds.send_pings();
                true
            }
            Next::SeparateSeeds(_) => self.seeds.separate(),
            Next::MoreSeeds { .. } => {
                self.seeds.reopen_comparison();
                self.seeds.widen(&self.options.programs)
            }
            Next::WiderBounds { clock } => {
                self.case.bounds.clock = clock;
                if self.time_limit_ms > 0 {
                    let spent_ms = (limits::now() - self.start).as_millis() as u64;
                    self.options.limits.time_ms =
                        self.time_limit_ms.saturating_sub(spent_ms).max(1);
                }
                true
            }
            Next::BoundWakeups(count) => {
                self.bound_wakeups(count);
                self.loaded.take_if(|_| self.seeds.is_cut_off());
                *search = self.search_anew(on_progress);
                false
            }
            Next::Resume => {
                *search = self.search(on_progress);
                false
            }
            Next::ExamineStops => {
                self.examine_stops();
                return self.apply_stop_findings(search);
            }
            Next::FurtherDelays(count) => return self.try_delays(count, search, on_progress),
            Next::Sweep => {
                self.listener.interim(search);
                let episodes = self.new_episodes();
                return self
                    .episodes
                    .insert(episodes)
                    .sweep(&self.meter, on_progress);
            }
            Next::Sample => {
                if let Some(episodes) = &mut self.episodes {
                    episodes.sample(&self.meter, on_progress);
                }
                false
            }
        };
        if needs_new_recording {
            self.loaded = None;
            *search = self.search_anew(on_progress);
        }
    }

    /// Lets the following searches follow each worker for `count` wake-ups.
    fn bound_wakeups(&mut self, count: u32) {
        self.options.programs.wakeups = Some(count);
        self.seeds.follow_wakeups(count);
    }

    /// Plans the searches from the beginning, and runs them. A replay needs only one.
    fn search_anew(&mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        if self.options.saved_order.is_some() {
            return self.search_within(&self.case.bounds.clone(), true, on_progress);
        }
        let may_end_early =
            self.meter.budget != Budget::Unlimited || self.options.programs.wakeups.is_some();
        self.taken.retain(|next| *next != Next::ExamineStops);
        self.by_fault = ByFault::new(&self.case.bounds, self.has_clients() && may_end_early);
        self.search(on_progress)
    }

    /// Returns how many steps the searches may use now: the one without a fault, and all together.
    fn search_shares(&self) -> (u64, u64) {
        let left = self.meter.left();
        let can_sample = self.program_facts().is_some_and(|facts| facts.can_sample);
        let prefers_search = self.case.live.searches_first || !can_sample;
        let is_resumed = self.taken.contains(&Next::Resume);
        let all = match (is_resumed, prefers_search) {
            // Only episodes have more than one job.
            (true, false) if self.case.live.has_first_job => left / 2,
            (true, _) => left,
            // Other seeds and the sweep need some steps even if the search never finishes.
            (false, true) => left - (left / 4).min(Budget::DEFAULT_STEPS),
            // The sweep decides whether a job is lost, so it needs most of the steps.
            (false, false) if self.case.live.has_first_job => {
                let all = self.options.unreserved_steps(self.original, &self.meter) / 4;
                if episodes::has_core_points(self.original) {
                    return (all.min(FIRST_SEARCH_STEPS), all);
                }
                all
            }
            (false, false) => return (left / 4, left / 2),
        };
        (all, all)
    }

    /// Runs the pending searches. Returns the result of the one that has ended the sequence, or else
    /// of one that the budget has cut short.
    fn search(&mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let (faultless, all) = self.search_shares();
        let _all = Allowance::part(all);
        let pending = self.by_fault.pending.clone();
        let mut cut_short = None;
        let mut has_unfinished_job = false;
        for (at, bounds) in pending.iter().enumerate() {
            let is_single = |bounds: &&Bounds| bounds.faults().len() == 1;
            let singles = pending[at..].iter().filter(is_single).count() as u64;
            let kinds = bounds.faults().len();
            let _share = Allowance::part(match kinds {
                0 => faultless,
                1 => work::left() / singles,
                _ if cut_short.is_some() => break,
                // Only episodes can decide an unfinished job, so they precede combinations of faults.
                _ if has_unfinished_job => 0,
                _ => work::left(),
            });
            let is_last = at + 1 == pending.len();
            let mut attempt = self.search_within(bounds, is_last, on_progress);
            let Some(found) = attempt.found_mut() else {
                return attempt;
            };
            self.by_fault.record(bounds, found);
            match orders(found) {
                Orders::All if !is_last => {}
                Orders::UntilStopped if !is_last => has_unfinished_job = true,
                Orders::Partial if kinds == 1 && has_left_out(found, LeftoverKind::Budget) => {
                    cut_short = Some(attempt);
                }
                _ => return attempt,
            }
        }
        cut_short.expect("the last search ends the loop unless one was cut short")
    }

    /// Runs one search with `bounds`. Alternative query plans are tried only if `has_plans`. A search
    /// without a fault always tries the other victims of a deadlock, because the row `none` depends on them.
    fn search_within(
        &mut self,
        bounds: &Bounds,
        has_plans: bool,
        on_progress: &mut OnProgress<'_>,
    ) -> Attempt {
        let scenario = self.scenario;
        let mut case = self.case.clone();
        case.bounds = bounds.clone();
        let mut options = self.options.clone();
        if !self.needs_loading() {
            return check_on(
                scenario,
                &case,
                &options,
                simulator(&case),
                &|_| None,
                on_progress,
            );
        }
        let stage = Stage::search(bounds, &self.meter);
        if self.has_clients() {
            self.listener.stage(stage.clone());
        }
        if !has_plans {
            let has_innodb = matches!(case.database, Dialect::MySql | Dialect::MariaDb);
            if has_innodb && bounds.faults().is_empty() {
                options.has_only_victims = true;
                // The shards divide only the plans of the last search.
                options.plan_share = None;
            } else {
                options.plans = Some(PlanMode::Default);
            }
        }
        // Such runs have no end, which some built-in checks need.
        if options.programs.wakeups.is_some() {
            case.guarantees.retain(episodes::is_checkable);
            options.guarantees.retain(episodes::is_checkable);
        }
        let loaded = match &mut self.loaded {
            Some(loaded) => loaded,
            // The recording must also serve the searches with the other faults of the case.
            None => match programs::load(
                &scenario.source.path,
                &self.case,
                self.is_imported,
                &options,
                &mut self.seeds,
            ) {
                Ok(loaded) => self.loaded.insert(loaded),
                Err(failed) => return *failed,
            },
        };
        let before = work::spent();
        let mut attempt =
            programs::search(scenario, &case, &options, loaded, &self.seeds, on_progress);
        if let Some(found) = attempt.found() {
            self.reported.extend(found.counts.reported.iter().cloned());
        }
        self.meter.add_stage(StageCost {
            activity: stage.activity,
            steps: work::spent() - before,
            ..StageCost::default()
        });
        if let Some(found) = attempt
            .found_mut()
            .filter(|found| found.verdict.violation().is_some())
        {
            // A counterexample is within the bounds of the whole check, whichever search has found it.
            found.bounds = Bounds {
                preemptions: found.bounds.preemptions,
                ..self.case.bounds.clone()
            };
        }
        attempt
    }

    /// Finds out whether a worker has stopped before it did its work. If so, the searches have
    /// established nothing.
    fn examine_stops(&mut self) {
        self.stop_findings = self.seeds.examine_stops();
        if self.stops_too_early() {
            self.by_fault.table.rows.clear();
            self.by_fault.established = None;
        }
    }

    fn stops_too_early(&self) -> bool {
        let is_harmless = |finding: &_| matches!(finding, StopFinding::OmitsMaintenance(_));
        !self.stop_findings.iter().all(is_harmless)
    }

    fn apply_stop_findings(&self, search: &mut Attempt) {
        if let CaseOutcome::Done(found, notes) = &mut search.outcome {
            for finding in self.stop_findings.clone() {
                finding.apply(&mut found.verdict, &mut found.notes);
            }
            notes.clone_from(&found.notes);
        }
    }

    /// Searches with `count` delays, and replaces `search` if that finishes or has a finding. All such
    /// searches share a quarter of the budget.
    fn try_delays(&mut self, count: u32, search: &mut Attempt, on_progress: &mut OnProgress<'_>) {
        let left = (self.options.optional_steps(self.original, &self.meter) / 4)
            .saturating_sub(self.further_delays.all);
        let left = left.min(self.meter.left());
        // Each delay makes a search several times as expensive.
        if left <= 4 * self.further_delays.last || self.stops_too_early() {
            return;
        }
        let bounds = Bounds {
            delays: Some(count),
            ..self.case.bounds.clone()
        };
        let before = self.meter.used();
        let allowance = Allowance::part(left);
        let mut further = self.search_within(&bounds, true, on_progress);
        drop(allowance);
        self.further_delays.last = self.meter.used() - before;
        self.further_delays.all += self.further_delays.last;
        if let Some(found) = further.found_mut() {
            let is_violated = matches!(found.verdict, Verdict::Violated(_));
            if orders(found) != Orders::All && !is_violated {
                if let Some(earlier) = search.found_mut() {
                    earlier.add_violations(found.take_violations());
                }
                return;
            }
            found.bounds.delays = None;
            found.scope.bounds.delays = None;
            self.by_fault.record(&bounds, found);
            if found.verdict.violation().is_none() {
                self.apply_stop_findings(&mut further);
            }
        }
        *search = further;
    }

    fn new_episodes(&self) -> Episodes<'a> {
        Episodes::new(self.runner(), self.original, &self.options, self.listener)
    }

    fn runner(&self) -> Result<Runner<'a>, Box<Attempt>> {
        Runner::on_simulator(
            self.scenario,
            self.original,
            self.is_imported,
            &self.options,
        )
    }

    /// Runs one series alone, with the whole budget.
    fn only_series(self, number: u32, on_progress: &mut OnProgress<'_>) -> Attempt {
        let steps = self.meter.left();
        let mut episodes = self.new_episodes();
        episodes.run_alone(number, steps, on_progress);
        episodes.result(Budget::Unlimited, 0, false, false)
    }

    fn program_facts(&self) -> Option<ProgramFacts> {
        let Check {
            case,
            options,
            seeds,
            ..
        } = self;
        let has_server = case.processes.iter().any(|p| !p.http_requests().is_empty());
        self.has_clients().then(|| ProgramFacts {
            can_sample: !has_server
                && episodes::has_property(case, options)
                && episodes::obstacle(case, options).is_none(),
            has_server,
            has_producer: case.live.has_first_job,
            has_unsearched_fault: self.original.bounds.needs_episodes(),
            has_contract: case.has_contract(),
            lacks_faultless_search: self
                .by_fault
                .pending
                .first()
                .is_some_and(|bounds| bounds.faults().is_empty()),
            wakeups: options.programs.wakeups,
            has_default_delays: case.bounds.delays.is_none(),
            fails_without_fault: self
                .by_fault
                .table
                .rows
                .first()
                .is_some_and(|row| row.violated.is_some()),
            has_tried_enough: options.trial.is_some()
                && self.options.optional_steps(self.original, &self.meter) == 0,
            wrongly_shared: seeds.wrongly_shared(),
            may_have_wrong_ping: seeds.may_have_wrong_ping(),
            must_stop: options.programs.must_stop() || interrupt::is_pending(),
        })
    }
}
