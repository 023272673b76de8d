//! Runs programs through *episodes*, each with a few jobs, a random order and usually at most one fault.
//!
//! The episodes are divided into [series](super), each of which starts the programs from the
//! initial state, on a simulator or on a real database. [`combine`] derives the verdict from their results.

use std::borrow::Cow;

use rowlock_engine::interrupt;
use rowlock_episodes::{SavedEpisodes, Series, WorkerProfile};
use rowlock_explorer::OnProgress;
use rowlock_model::Guarantee;
use rowlock_model::episodes::{JOB_PLACEHOLDER, LiveCounts};
use rowlock_model::fault::{FaultRow, FaultTable, RowRun};
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::note::{Note, Setting};
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Counts, Exploration, Verdict};
use rowlock_model::work::{self, Allowance};
use rowlock_oracle::PropertyFacts;
use rowlock_program::forks::Forks;
use rowlock_scenarios::scenario::{Property, Test, When};
use rowlock_scenarios::{Case, Scenario};

use super::real::RealDatabase;
use super::simulated::SimulatedDatabase;
use super::source::Source;
use crate::events;
use crate::saved_order::{Finder, SavedOrder};
use crate::simulation::attempt::{Attempt, catch_panic};
use crate::simulation::{CaseOutcome, ExploreOptions, complete_scope, meter, programs};

fn guarantees<'a>(case: &'a Case, options: &'a ExploreOptions) -> impl Iterator<Item = Guarantee> {
    case.guarantees.iter().chain(&options.guarantees).copied()
}

/// Returns whether a built-in check can be decided without the end of a run.
pub(crate) fn is_checkable(guarantee: &Guarantee) -> bool {
    *guarantee == Guarantee::NoDeadlock || Guarantee::ANOMALIES.contains(guarantee)
}

/// Returns whether a case has something that episodes can check.
pub(crate) fn has_property(case: &Case, options: &ExploreOptions) -> bool {
    case.properties.iter().any(|p| p.when != When::Sometimes)
        || guarantees(case, options).any(|guarantee| is_checkable(&guarantee))
}

/// Returns whether each row in the table of a case needs its fault at the claim, the handler and the
/// acknowledgment of a job.
pub(crate) fn has_core_points(case: &Case) -> bool {
    case.has_contract() && case.live.enqueue.is_some()
}

/// Returns whether the result of one series (a batch of random episodes) decides the whole check,
/// so that later series are irrelevant. That is so for any result other than finishing without a
/// violation.
pub(super) fn is_decisive(attempt: &Attempt) -> bool {
    !matches!(&attempt.outcome, CaseOutcome::Done(found, _) if found.verdict.is_clean_sample())
}

/// A series with everything else on which its result depends, so that any thread can run it.
#[derive(Clone)]
pub(super) struct Task {
    pub(super) series: Series,
    pub(super) limits: TaskLimits,
    /// What the earlier series have found.
    pub(super) profile: WorkerProfile,
}

/// The limits of a [`Task`], which depend on the results of all earlier series.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TaskLimits {
    /// The number of steps at which the series is cut short.
    pub(super) all: u64,
    /// The number of those steps that may be used to shrink a counterexample.
    pub(super) shrinking: u64,
}

impl TaskLimits {
    /// Returns the steps for shrinking that remain after the episodes have taken `used`.
    pub(super) fn shrinking_after(self, used: u64) -> u64 {
        self.shrinking.min(self.all.saturating_sub(used))
    }
}

/// A series that has run.
pub(super) struct Finished {
    pub(super) attempt: Attempt,
    pub(super) series: Series,
    /// The profile of its task, with what the series has added.
    pub(super) profile: WorkerProfile,
    /// The number of steps that it has used.
    pub(super) used: u64,
    /// The number of further steps that it has drawn from the reserve.
    pub(super) reserve_used: u64,
    /// Whether the series has passed with real starts, after its runs with forks had been different.
    pub(super) refutes_forks: bool,
}

impl Finished {
    /// Returns the row of the table in which the series has found a violation.
    pub(super) fn violated_row(&self) -> Option<&FaultRow> {
        let rows = &self.attempt.found()?.faults.rows;
        rows.iter().find(|row| row.violated.is_some())
    }

    /// Frees most of the memory of a series without a violation, since a large budget pays for many of them.
    ///
    /// Its reported events move to the first such series in `earlier`, and each of its rows loses its example if an
    /// earlier series has one. [`combine`] unites the events and keeps the first example, so its result is the same.
    pub(super) fn merge_details_into(&mut self, earlier: &mut [Finished]) {
        // `combine` ignores every series that follows one without a result.
        let is_counted = earlier.iter().all(|it| it.attempt.found().is_some());
        let Some(own) = self.clean_result().filter(|_| is_counted) else {
            return;
        };
        for other in earlier.iter_mut().filter_map(Finished::clean_result) {
            other.counts.reported.append(&mut own.counts.reported);
            for row in &mut own.faults.rows {
                let has_example = |it: &FaultRow| {
                    let repetition = it.repetition.as_ref();
                    it.fault == row.fault && repetition.is_some_and(|it| it.example.is_some())
                };
                if other.faults.rows.iter().any(has_example)
                    && let Some(repetition) = &mut row.repetition
                {
                    repetition.example = None;
                }
            }
        }
    }

    /// Returns the result of the series, unless that is [decisive](is_decisive).
    fn clean_result(&mut self) -> Option<&mut Exploration> {
        let found = self.attempt.found_mut();
        found.filter(|found| found.verdict.is_clean_sample())
    }
}

/// The database on which the series of a check run, in its state after the setup.
enum Database<'a> {
    Simulated(SimulatedDatabase),
    Real(&'a RealDatabase<'a>),
}

/// Runs series (batches of random episodes) of one case on the current thread.
pub(crate) struct Runner<'a> {
    pub(super) scenario: &'a Scenario,
    /// The case, without the built-in checks that need the end of a run.
    case: Case,
    options: ExploreOptions,
    database: Database<'a>,
}

impl<'a> Runner<'a> {
    /// Runs the setup on a simulated server. The time limit is
    /// [`ProgramLimits::deadline`](rowlock_wire::explore::ProgramLimits::deadline).
    ///
    /// # Errors
    /// Returns the final result of the check if no episode can run, for example because the setup
    /// fails.
    pub(crate) fn on_simulator(
        scenario: &'a Scenario,
        case: &Case,
        is_imported: bool,
        options: &ExploreOptions,
    ) -> Result<Runner<'a>, Box<Attempt>> {
        Runner::load(scenario, case, options, |_| {
            SimulatedDatabase::load(scenario, case, is_imported, options).map(Database::Simulated)
        })
    }

    /// Like [`on_simulator`](Self::on_simulator), for a real server or for SQLite.
    pub(crate) fn on_real(
        scenario: &'a Scenario,
        case: &Case,
        database: &'a RealDatabase<'a>,
        options: &ExploreOptions,
    ) -> Result<Runner<'a>, Box<Attempt>> {
        Runner::load(scenario, case, options, |case| {
            database.set_up(scenario, case, options)?;
            Ok(Database::Real(database))
        })
    }

    fn load(
        scenario: &'a Scenario,
        case: &Case,
        options: &ExploreOptions,
        set_up: impl FnOnce(&Case) -> Result<Database<'a>, Box<Attempt>>,
    ) -> Result<Runner<'a>, Box<Attempt>> {
        if let Some(reason) = obstacle(case, options) {
            let verdict = Verdict::Incomplete(IncompleteReason::Program(reason));
            let found = Exploration::new(verdict, Scope::default());
            return Err(Box::new(CaseOutcome::Done(found, Vec::new()).into()));
        }
        let mut case = case.clone();
        case.guarantees = guarantees(&case, options).filter(is_checkable).collect();
        let _uncounted = meter::uncounted();
        Ok(Runner {
            database: set_up(&case)?,
            scenario,
            case,
            options: options.clone(),
        })
    }

    /// Returns whether another thread gets the same initial state by running the setup on a simulator.
    pub(super) fn is_reproducible(&self) -> bool {
        matches!(&self.database, Database::Simulated(database) if database.is_repeatable)
    }

    /// Runs the series of `task`. If it finds a violation, `shrinking_steps` gets the number of steps that it
    /// has used, and returns the number with which the counterexample is shrunk. A tentative series that does not
    /// pass is [repeated](super::witness) with real starts.
    pub(super) fn run(
        &self,
        task: Task,
        on_progress: &mut OnProgress<'_>,
        shrinking_steps: &dyn Fn(u64) -> u64,
    ) -> Finished {
        super::witness::decide(task, |task| {
            self.run_once(task, on_progress, shrinking_steps)
        })
    }

    /// Like [`run`](Self::run), but never repeats the series.
    pub(super) fn run_once(
        &self,
        task: Task,
        on_progress: &mut OnProgress<'_>,
        shrinking_steps: &dyn Fn(u64) -> u64,
    ) -> Finished {
        let series = task.series;
        let mut profile = task.profile;
        let before = work::spent();
        let reserve_before = work::reserve_spent();
        let _allowance = Allowance::part(task.limits.all);
        let shrinking_steps = &|| shrinking_steps(work::spent() - before);
        let mut attempt = catch_panic(self.scenario, || {
            let source = &mut Source::Search {
                series,
                profile: &mut profile,
                on_progress,
                shrinking_steps,
            };
            self.run_series(source, false)
        });
        events::reject_misread_lines(&self.case, &mut attempt);
        Finished {
            attempt,
            series,
            profile,
            used: work::spent() - before,
            reserve_used: work::reserve_spent() - reserve_before,
            refutes_forks: false,
        }
    }

    /// Gives each row of `table` that has passed the run of its example in `profile`. These runs are not
    /// charged to the check, and a row gets none if its example cannot be repeated. Returns a note for each
    /// internal error, which must not change the verdict.
    pub(super) fn add_examples(
        &self,
        table: &mut FaultTable,
        profile: &WorkerProfile,
    ) -> Vec<Note> {
        let mut notes = Vec::new();
        let _uncounted = meter::uncounted();
        for row in &mut table.rows {
            let Some(example) = profile.example(row).filter(|_| !interrupt::is_pending()) else {
                continue;
            };
            let mut attempt = catch_panic(self.scenario, || {
                self.run_series(&mut Source::Example(&example), false)
            });
            if let CaseOutcome::Internal(_) = attempt.outcome {
                let error = attempt.summary();
                notes.push(Note::hint(format!(
                    "the HTML report lacks a run because of a bug in Rowlock: {error}"
                )));
            }
            row.run = attempt
                .found_mut()
                .and_then(|found| found.faults.row(row.fault).run.take());
        }
        notes
    }

    /// Repeats the `episodes` of a counterexample. `sends_pings` is that of their [`Finder`]. If they are those of a
    /// saved `order`, the result says whether the run has followed it.
    pub(crate) fn repeat(
        &self,
        episodes: &SavedEpisodes,
        sends_pings: bool,
        order: Option<&SavedOrder>,
    ) -> Attempt {
        self.run_series(&mut Source::Saved(episodes, order), sends_pings)
    }

    /// Runs a series. If `sends_pings` is true, the programs' pings reach a simulated server even in a case
    /// without faults. A series that turns out to need that, as after an idle timeout, is repeated.
    fn run_series(&self, source: &mut Source<'_, '_>, sends_pings: bool) -> Attempt {
        let Runner {
            scenario,
            case,
            options,
            ..
        } = self;
        let _purpose = Forks::current().map(|forks| forks.enter(source.purpose()));
        let mut case = Cow::Borrowed(case);
        if let Source::Saved(_, Some(order)) = source {
            case.to_mut().bounds = order.narrow(&self.case.bounds);
        }
        let has_extra_worker = source.series().has_extra_worker;
        let case = if has_extra_worker {
            &case.with_extra_worker()
        } else {
            &*case
        };
        let result = match &self.database {
            Database::Simulated(database) => {
                database.run(scenario, case, options, source, sends_pings)
            }
            Database::Real(database) => database.run(scenario, case, options, source),
        };
        let (mut found, finder) = match result {
            Ok(result) => result,
            Err(failed) => return *failed,
        };
        if has_extra_worker && found.verdict.violation().is_some() {
            complete_scope(&mut found, case);
            found.notes.push(Note::hint(format!(
                "this run has {} workers; to check only a certain number of workers, pass `--count`",
                case.processes.len()
            )));
        } else {
            // Most runs of a check that passes have had no extra worker.
            complete_scope(&mut found, &self.case);
        }
        found.scope.trusted_services = case.trusted_services();
        let notes = found.notes.clone();
        Attempt {
            conditions: finder
                .as_ref()
                .map(Finder::to_conditions)
                .unwrap_or_default(),
            ..CaseOutcome::Done(found, notes).into()
        }
    }
}

/// Returns why the workers of a case cannot be checked in random episodes: this system has no
/// virtual time, or a requested built-in check needs a run that ends. Returns `None` if they can be
/// checked.
pub(crate) fn obstacle(case: &Case, options: &ExploreOptions) -> Option<String> {
    if options.in_memory.is_none()
        && !rowlock_program::is_supervision_available()
        && let Some(client) = programs::clients(case, options).next()
    {
        return Some(format!(
            "`{}` cannot run on a simulated clock on this system, and Rowlock needs one to check \
             workers that never exit; a simulated clock requires Linux with ptrace, and \
             ROWLOCK_SUPERVISOR must not be off",
            client.name
        ));
    }
    // A case with a property has one of the default checks only if the user has asked for it. A search applies
    // that check, unless it follows the workers for only some wake-ups.
    let drops_requested = options.programs.wakeups.is_some()
        && case.properties.iter().any(|p| p.when != When::Sometimes);
    let is_left_out =
        |g: &Guarantee| !is_checkable(g) && (drops_requested || !Guarantee::DEFAULT.contains(g));
    let guarantee = guarantees(case, options).find(is_left_out)?;
    Some(format!(
        "`{guarantee}` cannot be checked for workers that never exit; remove that built-in check"
    ))
}

/// Combines the results of the series (batches of random episodes), given in order, into the result
/// of the check. That is the result of the first [decisive](is_decisive) series, such as one with a
/// violation, with the table of all. `has_evidence` says whether a search has already shown that the
/// check is not vacuous, and `profile` knows which points the series have reached together.
///
/// # Panics
/// Panics if there is no series.
pub(super) fn combine(
    case: &Case,
    options: &ExploreOptions,
    attempts: impl IntoIterator<Item = (Series, Attempt)>,
    has_evidence: bool,
    profile: &WorkerProfile,
) -> Attempt {
    let mut counts = Counts::default();
    let mut live = LiveCounts::default();
    let mut table = FaultTable::default();
    let mut last = None;
    let mut notes = Vec::new();
    let mut is_decided = false;
    let mut cut_short = Vec::new();
    for (series, attempt) in attempts {
        let decides = is_decisive(&attempt);
        let mut found = match attempt.outcome {
            CaseOutcome::Done(found, _) => found,
            _ if is_decided => break,
            _ => return attempt,
        };
        counts.transitions += found.counts.transitions;
        counts.statements += found.counts.statements;
        counts.waits += found.counts.waits;
        counts.reported.append(&mut found.counts.reported);
        counts.program_runs += found.counts.program_runs;
        found.counts.live.iter().for_each(|counts| live.add(counts));
        if let Some(violation) = found.verdict.violation().filter(|_| options.keeps_row_runs) {
            let rows = found.faults.rows.iter_mut();
            for row in rows.filter(|row| row.violated.is_some()) {
                row.run = RowRun::of(violation).map(Box::new);
            }
        }
        // A series that was cut short may have been about to lose a job, so its row must not pass.
        let has_unknown_row = found.faults.rows.iter().any(FaultRow::is_unknown);
        let is_cut_short = decides && found.verdict.violation().is_none();
        if !is_cut_short || has_unknown_row {
            table.add(std::mem::take(&mut found.faults));
        }
        if is_cut_short && series.is_sweep() {
            cut_short.push(series.fault);
        }
        if !is_decided {
            if decides {
                notes.clear();
            }
            for note in &found.notes {
                note.clone().merge_into(&mut notes);
            }
            last = Some((found, attempt.conditions));
        }
        is_decided |= decides;
    }
    let (mut found, conditions) = last.expect("a check has a series");
    table.rows.retain(|row| {
        row.violated.is_some() || row.is_unknown() || !cut_short.contains(&row.fault)
    });
    // A single series is not meant to fill the table.
    profile.add_coverage(
        &mut table,
        has_core_points(case) && options.series.is_none(),
    );
    if found.verdict.is_clean_sample() {
        let is_shown = has_evidence && has_property(case, options);
        match vacuity(case, options, &live).filter(|_| !is_shown) {
            Some((verdict, advice)) => {
                found.verdict = verdict;
                notes.extend(advice);
            }
            None => {
                found.verdict = crate::fault_table::pass(&table);
                notes.extend(property_facts(case, &live).notes());
            }
        }
    }
    found.faults = FaultTable {
        has_contract: case.has_contract(),
        ..table
    };
    if found.verdict.violation().is_none() {
        if let Some(scope) = &mut found.scope.live {
            scope.series = options.series;
        }
        notes.extend(enqueue_hint(case, options));
        notes.extend(
            case.live
                .enqueue
                .as_ref()
                .and_then(|_| shared_minimum(case)),
        );
    }
    notes.extend(super::failing_handler::advice(case, &found.faults));
    counts.live = Some(Box::new(live));
    found.counts = counts;
    found.notes.clone_from(&notes);
    Attempt {
        conditions,
        ..CaseOutcome::Done(found, notes).into()
    }
}

/// Returns the advice to supply a statement that adds a job, if the episodes of workers that keep
/// polling have to restart them for lack of one.
fn enqueue_hint(case: &Case, options: &ExploreOptions) -> Option<Note> {
    let is_slow = options.programs.wakeups.is_some() && case.live.enqueue.is_none();
    let text =
        "each random run starts the workers again; to check many more jobs within the budget, ";
    let rest = " (an example; use the SQL that adds one of your jobs)";
    is_slow.then(|| Note::hint(text).setting(Setting::Enqueue, rest))
}

/// Returns a warning if a property requires a minimum number of events in total, instead of for
/// each job. The first jobs already satisfy such a property, so it would not detect that a later
/// job is lost.
fn shared_minimum(case: &Case) -> Option<Note> {
    let is_shared = |property: &&Property| matches!(&property.test, Test::Event(test) if test.at_least.is_some() && test.job_pattern.is_none());
    let name = &case.properties.iter().find(is_shared)?.name;
    Some(Note::coverage(format!(
        "`{name}` counts the events of all jobs together, so it does not detect a job that reports \
         none; write {JOB_PLACEHOLDER} in its pattern in place of the job's number"
    )))
}

/// Returns the evidence that random episodes have reached the subjects of the user's properties.
fn property_facts(case: &Case, live: &LiveCounts) -> PropertyFacts {
    PropertyFacts {
        queries: live.queries.clone(),
        events: case.needed_events(),
    }
}

/// Returns the verdict `vacuous` for random episodes that found no violation if they did not
/// exercise what they were meant to check, for example because no job was handled. Advice on how to
/// change that is returned too, if there is any. The verdict is `incomplete` instead if the budget has ended the first episode.
fn vacuity(
    case: &Case,
    options: &ExploreOptions,
    live: &LiveCounts,
) -> Option<(Verdict, Option<Note>)> {
    let unexercised = |text: &str| Verdict::Vacuous(VacuousReason::NotExercised(text.to_owned()));
    if !has_property(case, options) {
        let name = case.processes.iter().find(|process| process.is_program());
        let name = name.map(|process| process.group.to_string());
        let advice = Note::hint("add a property that states what must never happen; for example, ");
        return Some((
            Verdict::Vacuous(VacuousReason::NoSerialEnd(name.unwrap_or_default())),
            Some(advice.setting(Setting::WorkerProperty, "")),
        ));
    }
    if live.episodes == 0 && case.live.enqueue.is_some() {
        let reason = "the budget has run out before the workers had finished their first job; raise the budget";
        return Some((Verdict::stopped(reason), None));
    }
    let mut properties = case.properties.iter();
    if let Some(missed) =
        properties.find(|p| p.when == When::Sometimes && !live.occurred.contains(&*p.name))
    {
        let reason = VacuousReason::NeverHappened(missed.name.to_string());
        return Some((Verdict::Vacuous(reason), None));
    }
    let how_to_report = "a program reports an event by writing a line to the file descriptor in \
                         ROWLOCK_EVENT_FD, and a Rust closure by calling `rowlock::report`";
    let mut counting = case.properties.iter().filter(|p| p.counts_events());
    if let Some(unmatched) = counting.find(|p| !live.counted.contains(&*p.name)) {
        let reason = format!("no worker reported an event for `{}`", unmatched.name);
        return Some((unexercised(&reason), Some(Note::hint(how_to_report))));
    }
    if live.events == 0
        && live.completions == 0
        && !live.has_checked_commit
        && live.counted.is_empty()
        && live.occurred.is_empty()
    {
        let advice = format!(
            "report an event in the job handler, or add a property that is checked at the end, \
             with a query that returns the unfinished jobs; {how_to_report}"
        );
        let verdict = unexercised("nothing shows that a job was handled");
        return Some((verdict, Some(Note::hint(advice))));
    }
    if let Some(reason) = property_facts(case, live).vacuity() {
        return Some((Verdict::Vacuous(reason), None));
    }
    let lacks_overlap = case.needs_contention && case.processes.len() > 1 && live.overlaps == 0;
    let reason = "no worker changed rows while another was running a statement";
    lacks_overlap.then(|| (unexercised(reason), None))
}

#[cfg(test)]
pub(crate) mod tests {
    use rowlock_episodes::Extent;
    use rowlock_model::episodes::LiveScope;
    use rowlock_model::fault::{FaultKind, Repetition};
    use rowlock_model::schedule::Schedule;

    use super::*;

    const NEVER: &str = "never = [{ name = 'p', sql = 'SELECT 1' }]";

    /// Returns a case of two workers, with these further keys of a scenario file.
    pub(crate) fn case(keys: &str) -> Case {
        let start = "title = 't'\ndatabases = ['postgres']\n\
                     process = [{ name = 'worker', count = 2, command = ['true'] }]";
        let source = rowlock_scenarios::Source::new("test.toml", format!("{start}\n{keys}"));
        Scenario::parse(source).unwrap().cases[0].clone()
    }

    pub(crate) fn violated() -> Verdict {
        let property = rowlock_model::Property::Failed;
        crate::Violation::new(property, String::new(), Schedule::default()).into()
    }

    /// Returns the result of a series of episodes that has this verdict.
    pub(crate) fn series(verdict: Verdict) -> Attempt {
        let mut found = Exploration::new(verdict, Scope::default());
        found.scope.live = Some(LiveScope::default());
        CaseOutcome::Done(found, Vec::new()).into()
    }

    #[test]
    fn only_a_check_that_restarts_polling_workers_is_advised_to_enqueue() {
        let mut options = ExploreOptions::default();
        assert_eq!(enqueue_hint(&case(NEVER), &options), None);
        options.programs.wakeups = Some(2);
        assert!(enqueue_hint(&case(NEVER), &options).is_some());
        assert_eq!(enqueue_hint(&case("enqueue = 'SELECT 1'"), &options), None);
    }

    /// Returns the parameters of a series with crashes.
    pub(crate) fn crashes(extent: Extent) -> Series {
        Series {
            seed: 1,
            number: 2,
            fault: Some(FaultKind::Crash),
            has_extra_worker: false,
            extent,
            steps: 0,
            core_steps: 0,
            episode_steps: None,
            budget_left: 0,
            grace_steps: 0,
            reserve_steps: 0,
            names_faults: false,
            is_tentative: false,
        }
    }

    #[test]
    fn many_series_keep_one_example_for_each_row() {
        let kinds = [FaultKind::Crash, FaultKind::Kill];
        let mut finished = Vec::new();
        for (number, kind) in kinds.into_iter().cycle().take(10).enumerate() {
            let passed = Verdict::Incomplete(IncompleteReason::NoViolation(String::new()));
            let mut attempt = series(passed);
            let mut example = violated().violation().unwrap().clone();
            example.detail = number.to_string();
            let table = &mut attempt.found_mut().unwrap().faults;
            table.row(Some(kind)).add_repetition(Repetition {
                pause_ms: None,
                example: Some(Box::new(example)),
            });
            let mut latest = Finished {
                attempt,
                series: crashes(Extent::Random),
                profile: WorkerProfile::default(),
                used: 0,
                reserve_used: 0,
                refutes_forks: false,
            };
            latest.merge_details_into(&mut finished);
            finished.push(latest);
        }
        let rows = finished
            .iter()
            .map(|it| &it.attempt.found().unwrap().faults.rows[0]);
        let examples = rows.filter_map(|row| row.repetition.as_ref().unwrap().example.as_ref());
        assert_eq!(Vec::from_iter(examples.map(|it| &*it.detail)), ["0", "1"]);
    }

    #[test]
    fn the_row_of_a_series_that_was_cut_short_is_not_checked() {
        let with_crashes = |extent, verdict| {
            let mut attempt = series(verdict);
            let table = &mut attempt.found_mut().unwrap().faults;
            table.row(Some(FaultKind::Crash)).episodes = 3;
            (crashes(extent), attempt)
        };
        let passed = Verdict::Incomplete(IncompleteReason::NoViolation(String::new()));
        let attempts = [
            with_crashes(Extent::CorePoints, passed),
            with_crashes(Extent::AllPoints, Verdict::stopped("interrupted")),
        ];
        let options = ExploreOptions::default();
        let profile = WorkerProfile::default();
        let combined = combine(&case(NEVER), &options, attempts, false, &profile);
        assert_eq!(combined.found().unwrap().faults.rows, []);
    }
}
