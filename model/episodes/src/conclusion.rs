//! Turns the end of a series into the result of an exploration: its verdict, its notes and its counts.

use rowlock_model::Dialect;
use rowlock_model::episodes::LiveScope;
use rowlock_model::fault::{FaultKind, RowNote, RowRun};
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::note::Note;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::work::{self, Allowance};

use super::history::{Ending, Record};
use super::judge::{Control, Tally, Unknown};
use super::series::{Failure, Gaps, Halt, SavedEpisodes, Series, SeriesRun, WorkerProfile};
use super::story::{self, StalledWorker};
use rowlock_testbed::programs::ExitDoubt;
use rowlock_testbed::{Error, FailedRun};

/// The last changes to the result of a series, which must wait until the owner of the testbed has explained a violation.
#[derive(Debug)]
#[must_use]
pub struct Epilogue {
    series: Series,
    /// If the series has found a violation, the worker that has stalled in it, if any, and its episodes.
    counterexample: Option<(Option<StalledWorker>, SavedEpisodes)>,
}

impl Epilogue {
    /// Completes `found`, the result of the series. Returns the episodes that [repeat](crate::Episodes::Saved) its
    /// violation, if it has one.
    pub fn apply(self, found: &mut Exploration) -> Option<SavedEpisodes> {
        let (stall, episodes) = self.counterexample.unzip();
        if let Some((violation, stall)) = found.verdict.violation_mut().zip(stall.flatten()) {
            story::restate(violation, &stall);
        }
        found.scope.has_programs = true;
        found.scope.has_virtual_time = true;
        found.scope.live = Some(LiveScope {
            seed: self.series.seed,
            series: Some(self.series.number),
        });
        episodes
    }
}

/// Returns the result of a series that has ended because of `halt`, or has run all its episodes. A
/// counterexample is shrunk first, with as many steps as a call of `shrinking_steps` then returns.
pub(crate) fn conclude(
    mut run: SeriesRun<'_>,
    halt: Option<Halt>,
    profile: &WorkerProfile,
    shrinking_steps: &dyn Fn() -> u64,
) -> Result<(Exploration, Epilogue), Error> {
    let series = run.series;
    let row = match &halt {
        Some(Halt::Failed(failure)) => failure.finding.fault,
        Some(Halt::Unknown(Unknown::NeedsGathering(fault))) => {
            run.note_unwitnessed(
                *fault,
                "a property is violated if timers are late so that the workers wake up together",
            );
            series.fault
        }
        _ => series.fault,
    };
    // A violation in another row has ended the series before its witnesses.
    if row != series.fault && row.is_some() {
        run.note_open_suggestions();
    }
    // The runs of the shrinker must not count.
    let mut tally = std::mem::take(&mut run.trials.judge.tally);
    run.trials.judge.tally.handlers.clone_from(&tally.handlers);
    for (row, (worker, doubt)) in std::mem::take(&mut tally.unexplained_exits) {
        let circumstance = match doubt {
            ExitDoubt::Timeout => ", although no fault had slowed it",
            ExitDoubt::TimeoutOrError => " and an error of the database",
        };
        let text = format!(
            "{worker} exited with an error after a slow statement{circumstance}; that is a \
             bug unless the worker has timed out and may fail"
        );
        tally
            .faults
            .row(row)
            .add_note(RowNote::UnexplainedExit, text);
    }
    profile
        .witnessed
        .replace(run.trials.judge.witnessed.clone());
    let statements = std::mem::take(&mut run.trials.runner.statements);
    let has_violation = matches!(halt, Some(Halt::Failed(_)));
    let mut notes = notes(&mut run, &tally, has_violation);
    let invalid_sql = tally.invalid_sql.as_ref().map(|(label, error)| {
        format!(
            "`{label}` continued after an error in its SQL, so some of its code may not have \
             been checked: {}",
            error.message
        )
    });
    let leftover = run.trials.runner.testbed.leftover();
    let mut counts = run.trials.runner.testbed.counts();
    let mut counterexample = None;
    let verdict = match halt {
        Some(Halt::Error(error)) => match *error {
            Error::Unsupported(what) => Verdict::Unsupported(Box::new(what)),
            Error::Interrupted(limit) => Verdict::stopped(limit),
            error => return Err(error),
        },
        Some(Halt::Failed(_)) if series.is_tentative => {
            Verdict::stopped("a property may have been violated")
        }
        Some(Halt::Failed(mut failure)) => {
            if let steps @ 1.. = shrinking_steps() {
                let _allowance = Allowance::part(steps);
                let account = &mut run.trials.runner.account;
                let reserve_end = account.reserve_end;
                account.reserve_end = work::reserve_spent() + account.reserve_left().min(steps);
                failure = run.shrink(failure)?;
                run.trials.runner.account.reserve_end = reserve_end;
            }
            let failure = run.abridge(failure)?;
            let finding = &*failure.finding;
            tally.add_violation(finding);
            if let Some(faults) = failure.history.summary().double_fault() {
                let [first, second] = faults.each_ref().map(|it| it.fault.kind().with_article());
                let text = format!("{second} strikes during the recovery from {first}");
                let row = tally.faults.row(finding.fault);
                row.add_note(RowNote::TwoFaults, text);
            }
            let violation = violation_with_story(&mut run, &failure)?;
            let episode = tally.counts.episodes;
            let (remarks, stall) = story::tell(
                run.trials.judge.roster(),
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
            Verdict::stopped(unfinished_text(&reason, run.trials.runner.steps_max))
        }
        None | Some(Halt::Unknown(_)) => match invalid_sql {
            Some(text) => Verdict::Vacuous(VacuousReason::NotExercised(text)),
            None => sample_verdict(&run.gaps),
        },
    };
    // A later series adds nothing to what the sweep has shown about deadlines.
    if verdict.is_clean_sample()
        && series.is_sweep()
        && let Some(micros) = run.gaps.idle_micros
    {
        profile.note_idle_time(micros);
    }
    profile.transcript.replace(run.trials.judge.transcript);
    let testbed = run.trials.runner.testbed;
    let mut live = tally.counts.clone();
    testbed.add_coverage(&mut live, &statements.sent, &statements.committed);
    for query in &mut live.queries {
        // The jobs may arrive only later, so the initial state does not show whether an end
        // condition needs work.
        query.needs_work |= tally.unmet.contains(&query.name);
    }
    counts.transitions = tally.steps;
    counts.program_runs = testbed.counts().program_runs;
    counts.live = Some(Box::new(live));
    counts.reported = tally.reported;
    let mut found = Exploration::new(verdict, testbed.scope());
    found.counts = counts;
    found.notes = notes;
    found.faults = tally.faults;
    found.add_leftovers(leftover);
    Ok((
        found,
        Epilogue {
            series,
            counterexample,
        },
    ))
}

/// Returns the violation of `failure` with the story of its job.
fn violation_with_story(run: &mut SeriesRun<'_>, failure: &Failure) -> Result<Violation, Error> {
    let faults = story::lasting_faults(run.trials.judge.roster(), &failure.history);
    run.trials.runner.testbed.violation(&FailedRun {
        property: &failure.finding.property,
        steps: &failure.steps,
        later_steps: &failure.later_steps,
        excused_jobs: failure.finding.excused_jobs,
        exempt: &failure.history.summary().exempt,
        lasting_faults: Some(&faults),
    })
}

/// Makes the row of the current run unknown, and gives it the story of the job that is [suspected to be
/// lost](Unknown::SuspectedLoss) in that run.
fn add_suspected_loss(
    run: &mut SeriesRun<'_>,
    tally: &mut Tally,
    profile: &WorkerProfile,
) -> Result<(), Error> {
    let (end, summary) = run.trials.judge.history().latest();
    let Record::Ended(Ending::Lost(lost)) = &end.record else {
        return Ok(());
    };
    let so_far = summary.episode.horizon.unwrap_or_default();
    profile.note_missing_steps(
        so_far
            .steps_for(run.trials.judge.horizon())
            .max(2 * so_far.steps),
    );
    let finding = run.trials.judge.finding_of_loss(lost, end.micros);
    // The budget may have ended in the middle of a round, where a worker seems to have no timer.
    let mut entries = run.trials.judge.history().entries().iter();
    let last_wait = entries.rfind(|entry| matches!(entry.record, Record::Waited { .. }));
    let later_steps = last_wait.map_or(0, |entry| entry.steps.saturating_sub(finding.end.steps));
    let mut failure = run.failure(finding);
    failure.later_steps.truncate(later_steps);
    let violation = violation_with_story(run, &failure)?;
    let fault = failure.finding.fault;
    let text = format!(
        "{} while timers were late, but the budget sufficed to follow every poll only for {}; some workers \
         recover a job only after more polls",
        violation.detail,
        so_far.text()
    );
    tally.count_episode(fault);
    let row = tally.faults.row(fault);
    row.add_note(RowNote::SuspectedLoss, text);
    row.run = RowRun::of(&violation).map(Box::new);
    Ok(())
}

/// Returns the verdict of a series without a violation.
fn sample_verdict(gaps: &Gaps) -> Verdict {
    if let Some(kind) = gaps.suspected_fault {
        Verdict::stopped(format!(
            "a job was lost when one worker ran alone after {}, but not without that fault; check that a \
             worker and its handler recover, for example by opening each broken connection again, or \
             remove `{kind}` from the faults if a job needs several workers",
            kind.with_article()
        ))
    } else {
        Verdict::Incomplete(IncompleteReason::NoViolation("no violation".to_owned()))
    }
}

/// Tells the user why an episode is [unfinished](Unknown::is_unfinished).
fn unfinished_text(reason: &Unknown, steps_max: usize) -> String {
    match reason {
        Unknown::Unfinished(property) => format!(
            "the budget has run out while `{property}` was not yet satisfied, so a job may \
             have been lost; raise the budget to find out"
        ),
        Unknown::SuspectedLoss(property) => format!(
            "a job may have been lost: `{property}` was still not satisfied after a simulated day, \
             and the budget has run out before Rowlock had followed every poll for long enough"
        ),
        Unknown::NeedsGathering(_) => {
            "a property was violated after Rowlock had let timers fire late so that the workers woke up \
             together, and no run with timers on time had that coincidence; check whether two workers that poll at the same moment can take the same job"
                .to_owned()
        }
        Unknown::Blocked => "the SQL or command that adds a job does not finish; check whether it \
                             waits for a lock, or never commits the job"
            .to_owned(),
        Unknown::TooLong => format!(
            "a random run of the workers did not end within the depth limit of {steps_max} steps; \
             check whether a worker retries without end or polls without sleeping, or else \
             raise `--max-depth`"
        ),
        Unknown::Uncontrolled(Control::WithoutSkips) => {
            "a property was violated after Rowlock had let timers fire late, and the \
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
fn notes(run: &mut SeriesRun<'_>, tally: &Tally, has_violation: bool) -> Vec<Note> {
    let mut notes = run.trials.runner.testbed.program_notes(has_violation);
    notes.extend(run.gaps.refuted.as_ref().map(|property| {
        let text = format!(
            "`{property}` was violated after Rowlock had let timers fire late in order to skip a long wait, but \
             not when that run was repeated with timers on time"
        );
        Note::assumption(text).in_background()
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
            "some random runs were not counted, because the SQL or command that \
             adds a job failed during an injected fault, but had also committed changes, so \
             the job may or may not have been added",
        ));
    }
    let has_covered_all_points = run.has_covered_all_points();
    let database_notes = run.trials.runner.testbed.database_notes(has_violation);
    if has_violation {
        notes.extend(database_notes);
        return notes;
    }
    notes.append(&mut run.gaps.notes);
    notes.extend(run.gaps.horizon.map(|horizon| {
        let text = format!(
            "a handled job stays in the database unchanged, and no worker took it again; {}",
            story::horizon_assumption(&horizon.text())
        );
        Note::assumption(text).in_background()
    }));
    if has_covered_all_points && run.trials.judge.roster().has_contract {
        notes.extend(tally.unsignaled_handler_note());
    }
    let restart = Note::assumption("a worker exited, so your deployment must restart it");
    let rows = tally.rows_with_restart.iter();
    notes.extend(rows.map(|fault| restart.clone().under_row(*fault)));
    notes.extend(database_notes);
    // The predicate locks depend on the plans; see the PostgreSQL manual, section 13.2.3.
    if tally.has_serialization_failure && run.trials.runner.testbed.dialect() == Dialect::Postgres {
        notes.push(
            Note::assumption(
                "a worker got a serialization failure (40001); at SERIALIZABLE, the query plans \
             for larger tables can make its other transactions fail too, which the random runs \
             did not try, so make sure that it retries the one that finishes a job",
            )
            .under_row(None),
        );
    }
    notes
}
