//! Turns the end of a series on the simulator into the result of an exploration: its verdict, its notes
//! and its counts.

use rowlock_engine::interrupt;
use rowlock_model::Dialect;
use rowlock_model::fault::{FaultKind, RowNote, RowRun};
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::live::LiveCounts;
use rowlock_model::note::{Note, Setting};
use rowlock_model::verdict::{Exploration, Limits, Verdict, Violation};
use rowlock_model::work::Allowance;

use super::history::{Ending, Record};
use super::judge::{Control, Tally, Unknown};
use super::runner::Runner;
use super::series::{Failure, Gaps, Halt, SavedEpisodes, SeriesRun, WorkerProfile};
use super::simulator::{Simulator, Statements};
use super::story::{self, StalledWorker};
use super::time::{HORIZON, duration};
use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::program::LiveProgram;
use crate::property::check::PropertyKind;
use crate::recorder::story::Steps;

/// The result of a series.
pub(crate) struct Concluded {
    pub(crate) found: Exploration,
    /// If the series has found a violation, the worker that has stalled in it, if any, and its episodes.
    pub(crate) counterexample: Option<(Option<StalledWorker>, SavedEpisodes)>,
}

/// Returns the result of a series that has ended because of `halt`, or has run all its episodes. A
/// counterexample is shrunk first, with as many steps as a call of `shrinking_steps` then returns.
pub(crate) fn conclude(
    mut run: SeriesRun<'_, Simulator<'_>>,
    halt: Option<Halt>,
    limits: &Limits,
    profile: &WorkerProfile,
    shrinking_steps: &dyn Fn() -> u64,
) -> Result<Concluded, ExploreError> {
    let series = run.series;
    // The runs of the shrinker must not count.
    let mut tally = std::mem::take(&mut run.judge.tally);
    run.judge.tally.handlers.clone_from(&tally.handlers);
    profile.add_dormant_states(&run.judge.dormant_states);
    let statements = std::mem::take(&mut run.runner.statements);
    let has_violation = matches!(halt, Some(Halt::Failed(_)));
    let mut notes = notes(&mut run, &tally, has_violation);
    let invalid_sql = tally.invalid_sql.as_ref().map(|(label, error)| {
        format!(
            "`{label}` continued after an error in its SQL, so some of its code may not have \
             been checked: {}",
            error.message
        )
    });
    // An interrupt also ends the programs, which is not their fault.
    let leftover = run.runner.programs().find_map(LiveProgram::leftover);
    let leftover = leftover.filter(|_| !interrupt::is_pending());
    let mut counts = run.runner.exploration.counts();
    let mut counterexample = None;
    let verdict = match halt {
        Some(Halt::Error(error)) => match *error {
            ExploreError::Unsupported(what) => Verdict::Unsupported(Box::new(what)),
            ExploreError::Interrupted(limit) => Verdict::stopped(limit),
            error => return Err(error),
        },
        Some(Halt::Failed(mut failure)) => {
            if let steps @ 1.. = shrinking_steps() {
                let _allowance = Allowance::part(steps);
                failure = run.shrink(failure)?;
            }
            let finding = &*failure.finding;
            tally.add_violation(finding);
            if let Some(faults) = failure.history.summary().double_fault() {
                let [first, second] = faults.each_ref().map(|it| it.fault.kind().with_article());
                let text = format!("{second} strikes during the recovery from {first}");
                let row = tally.faults.row(finding.fault);
                row.add_note(RowNote::TwoFaults, text);
            }
            let violation = replay_with_story(&mut run, &failure)?;
            let episode = tally.counts.episodes;
            let (remarks, stall) = story::tell(
                run.judge.roster(),
                (&failure.history, finding),
                &violation,
                (series.number, episode),
            );
            counterexample = Some((stall, SavedEpisodes::of(&failure, series, episode)));
            notes.splice(0..0, remarks);
            notes.extend(invalid_sql.map(Note::coverage));
            violation.into()
        }
        Some(Halt::Stopped(reason)) => Verdict::stopped(reason),
        Some(Halt::Unknown(reason)) if reason.is_unfinished() => {
            if let Unknown::SuspectedLoss(_) = reason {
                add_suspected_loss(&mut run, &mut tally, profile)?;
            }
            Verdict::stopped(unfinished_text(&reason, limits))
        }
        None | Some(Halt::Unknown(_)) => match invalid_sql {
            Some(text) => Verdict::Vacuous(VacuousReason::NotExercised(text)),
            None => sample_verdict(&run.gaps, tally.counts.episodes, run.begun),
        },
    };
    // A later series adds nothing to what the sweep has shown about deadlines.
    if verdict.is_clean_sample()
        && series.is_sweep()
        && let Some(micros) = run.gaps.idle_micros
    {
        profile.note_idle_time(micros);
    }
    run.runner.restore();
    let mut live = coverage(&mut run.runner, &statements, &tally);
    live.occurred = occurred(&run.runner).collect();
    counts.transitions = tally.steps;
    counts.program_runs = run.runner.programs().map(LiveProgram::runs).sum();
    counts.live = Some(Box::new(live));
    let mut found = Exploration::new(verdict, run.runner.exploration.scope.clone());
    found.counts = counts;
    found.notes = notes;
    found.faults = tally.faults;
    found.add_leftovers(leftover);
    Ok(Concluded {
        found,
        counterexample,
    })
}

/// Takes the steps of `failure` again, and returns their violation with the story of its job.
fn replay_with_story(
    run: &mut SeriesRun<'_, Simulator<'_>>,
    failure: &Failure,
) -> Result<Violation, ExploreError> {
    let exempt = failure.history.summary().exempt.iter();
    run.runner.exploration.global.config.exempt_events =
        exempt.map(|(_, line)| line.clone()).collect();
    let mut violation = run
        .runner
        .replay(&failure.steps, failure.finding.excused_jobs)?;
    let exploration = &mut *run.runner.exploration;
    if exploration.records_traces {
        let steps = [&failure.steps[..], &failure.later_steps].concat();
        let faults = story::lasting_faults(run.judge.roster(), &failure.history);
        exploration.add_story(&mut violation, Steps::Choices(&steps), &faults);
    }
    Ok(violation)
}

/// Makes the row of the current run unknown, and gives it the story of the job that is [suspected to be
/// lost](Unknown::SuspectedLoss) in that run.
fn add_suspected_loss(
    run: &mut SeriesRun<'_, Simulator<'_>>,
    tally: &mut Tally,
    profile: &WorkerProfile,
) -> Result<(), ExploreError> {
    let (end, summary) = run.judge.history().latest();
    let Record::Ended(Ending::Lost(lost)) = &end.record else {
        return Ok(());
    };
    profile.note_missing_horizon(summary.episode.horizon.unwrap_or_default());
    let finding = run.judge.finding_of_loss(lost, end.micros);
    // The budget may have ended in the middle of a round, where a worker seems to have no timer.
    let mut entries = run.judge.history().entries().iter();
    let last_wait = entries.rfind(|entry| matches!(entry.record, Record::Waited { .. }));
    let later_steps = last_wait.map_or(0, |entry| entry.steps.saturating_sub(finding.end.steps));
    let mut failure = run.failure(finding);
    failure.later_steps.truncate(later_steps);
    let violation = replay_with_story(run, &failure)?;
    let fault = failure.finding.fault;
    let text = format!(
        "{} within {}; some workers recover a job only after more polls",
        violation.detail,
        story::wait_text(&failure.history).unwrap_or_default()
    );
    tally.count_episode(fault);
    let row = tally.faults.row(fault);
    row.add_note(RowNote::SuspectedLoss, text);
    row.run = RowRun::of(&violation).map(Box::new);
    Ok(())
}

/// Returns the verdict of a series without a violation, of whose `begun` episodes `counted` have passed.
fn sample_verdict(gaps: &Gaps, counted: u64, begun: u64) -> Verdict {
    // A job in doubt is no sign of late timers, so a higher maximum delay would not help.
    let punctual_episodes = counted + gaps.jobs_in_doubt;
    if let Some(kind) = gaps.suspected_fault {
        Verdict::stopped(format!(
            "a job was lost when one worker ran alone after {}, but not without that fault; check that a \
             worker and its handler recover, for example by opening each broken connection again, or \
             remove `{kind}` from the faults if a job needs several workers",
            kind.with_article()
        ))
    } else if gaps.discarded.is_some() && 2 * punctual_episodes < begun {
        Verdict::stopped(
            "most random runs (episodes) were not counted, because Rowlock had delayed \
             the workers' timers by more than the maximum delay; raise `--max-delay` or \
             `max_delay`, and allow at least one delay",
        )
    } else {
        Verdict::Incomplete(IncompleteReason::NoViolation("no violation".to_owned()))
    }
}

/// Tells the user why an episode is [unfinished](Unknown::is_unfinished).
fn unfinished_text(reason: &Unknown, limits: &Limits) -> String {
    match reason {
        Unknown::Unfinished(property) => format!(
            "the budget has run out while `{property}` was not yet satisfied, so a job may \
             have been lost; raise the budget to find out"
        ),
        Unknown::SuspectedLoss(property) => format!(
            "a job may have been lost: `{property}` was still not satisfied after a simulated day, \
             and the budget has run out before the workers had run for {} with exact timers",
            duration(HORIZON)
        ),
        Unknown::DoubtfulRecovery(kind) => format!(
            "a job may be stuck after {}: it went on only after Rowlock had delayed \
             the workers' periodic writes, such as heartbeats; check that your queue also \
             takes a job back from a worker that is alive, and then remove `{kind}` from the faults",
            kind.with_article()
        ),
        Unknown::Blocked => "the SQL or command that adds a job does not finish; check whether it \
                             waits for a lock, or never commits the job"
            .to_owned(),
        Unknown::TooLong => format!(
            "a random run of the workers did not end within the depth limit of {} steps; \
             check whether a worker retries without end or polls without sleeping, or else \
             raise `--max-depth`",
            limits.depth
        ),
        Unknown::Uncontrolled(Control::ExactTimers { .. }) => {
            "a job was handled twice after Rowlock had let timers fire late, and the \
             budget has run out before it was known whether that also happens with \
             timers on time; raise the budget, or let the workers poll less often"
                .to_owned()
        }
        Unknown::Uncontrolled(Control::WithoutFaults) => {
            "the budget has run out before it was known why a worker does not \
             finish a job alone; raise the budget to find out"
                .to_owned()
        }
        // A program was cut off, and its own reason is reported instead.
        _ => String::new(),
    }
}

/// Returns the notes on the programs, and on what the episodes have assumed or left out.
fn notes(run: &mut SeriesRun<'_, Simulator<'_>>, tally: &Tally, has_violation: bool) -> Vec<Note> {
    let programs = run.runner.programs();
    let mut notes = Vec::from_iter(programs.flat_map(|program| program.notes(has_violation)));
    notes.extend(run.gaps.discarded.as_ref().map(|property| {
        let text = format!(
            "some random runs (episodes) were not counted: they violated `{property}`, but \
             possibly only because Rowlock had delayed the workers' timers by more than "
        );
        Note::assumption(text).setting(
            Setting::MaxDelay,
            " in order to skip a long wait; raise that limit to have them checked",
        )
    }));
    if tally.has_late_repetition {
        let note = Note::assumption(
            "a job was handled twice after Rowlock had let timers fire late, but not when that \
             run was repeated with timers on time, so the repetition was attributed to the delay",
        );
        let mut rows = tally.faults.rows.iter();
        let is_in_table =
            rows.any(|row| row.fault == Some(FaultKind::Delay) && row.repetition.is_some());
        notes.push(if is_in_table {
            note.in_background()
        } else {
            note.under_row(None)
        });
    }
    if run.gaps.jobs_in_doubt > 0 {
        notes.push(Note::assumption(
            "some random runs (episodes) were not counted, because the SQL or command that \
             adds a job failed during an injected fault, but had also committed changes, so \
             the job may or may not have been added",
        ));
    }
    let has_covered_all_points = run.has_covered_all_points();
    let exploration = &mut *run.runner.exploration;
    if has_violation {
        notes.extend(exploration.false_alarm_notes());
        return notes;
    }
    notes.append(&mut run.gaps.notes);
    notes.extend(run.gaps.horizon.map(|horizon| {
        let text = format!(
            "a handled job stays in the database unchanged, and no worker took it again in the skipped \
             time or in a further {}; {}",
            horizon.text(),
            story::HORIZON_ASSUMPTION
        );
        Note::assumption(text).in_background()
    }));
    if has_covered_all_points && run.judge.roster().has_contract {
        notes.extend(tally.unsignaled_handler_note());
    }
    let restart = Note::assumption("a worker exited, so your deployment must restart it");
    let rows = tally.rows_with_restart.iter();
    notes.extend(rows.map(|fault| restart.clone().under_row(*fault)));
    notes.extend(exploration.deadlock_notes());
    notes.extend(exploration.pool_note());
    notes.extend(exploration.difference_notes());
    // The predicate locks depend on the plans; see the PostgreSQL manual, section 13.2.3.
    if tally.has_serialization_failure && exploration.global.db.dialect() == Dialect::Postgres {
        notes.push(
            Note::assumption(
                "a worker got a serialization failure (40001); at SERIALIZABLE, the query plans \
             for larger tables can make its other transactions fail too, which the episodes \
             did not try, so make sure that it retries the one that finishes a job",
            )
            .under_row(None),
        );
    }
    notes
}

/// Returns the counts of `tally`, with what the workers have done to the tables that the properties read.
/// The simulator must be in its state after the setup.
fn coverage(simulator: &mut Simulator<'_>, statements: &Statements, tally: &Tally) -> LiveCounts {
    let exploration = &mut *simulator.exploration;
    let mut live = tally.counts.clone();
    live.queries = exploration.property_facts(&statements.sent).queries;
    let committed = exploration.query_coverage(&statements.committed);
    for (at, property) in exploration.checks.properties.iter().enumerate() {
        // The jobs may arrive only later, so the initial state does not show whether an end
        // condition needs work.
        live.queries[at].needs_work |= tally.unmet.contains(&property.name);
        live.has_checked_commit |= property.kind == PropertyKind::Never
            && !committed[at].tables.is_empty()
            && committed[at].may_be_written;
    }
    live
}

/// Iterates over the names of the `sometimes` properties that have occurred.
fn occurred(simulator: &Simulator<'_>) -> impl Iterator<Item = String> {
    let ActiveExploration { checks, global, .. } = &*simulator.exploration;
    let queries = checks.properties.iter().zip(&checks.occurred);
    let queries = queries.filter(|(p, occurred)| p.kind == PropertyKind::Sometimes && **occurred);
    let monitors = global.monitors.iter().zip(&global.findings.occurred);
    let monitors = monitors.filter(|(_, occurred)| **occurred);
    let names = queries.map(|(property, _)| property.name.clone());
    names.chain(monitors.map(|(monitor, _)| monitor.name().to_owned()))
}
