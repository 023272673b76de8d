//! Checks that a worker which exits when Rowlock tells it that it is idle has not [stopped too
//! early](SearchedStatements::judge). The worker runs once more, alone and without being told. If
//! it then sends kinds of statements that it never sent during the search, the search has missed a
//! part of its work.

use std::collections::BTreeSet;

use rowlock_model::Outcome;
use rowlock_model::schedule::{Event, StatementKind, final_outcome};
use rowlock_program::{LATER_WAKEUPS, LaterStatement, SearchedStatements, StopFinding};

use super::run::{Processes, initial_seeds, retry};
use super::server::ServerRunner;
use super::shape::shape;
use crate::halt::{Discarded, Halt};
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::process::Phase;

/// Checks whether the workers that were told to exit when idle have exited too early, so that the
/// search never saw a part of their work. One worker of each group runs again without being told,
/// and its later statements are compared with those of the search.
pub(super) fn examine_stops(runner: &mut ServerRunner<'_>) -> Result<Vec<StopFinding>, Halt> {
    let mut findings = Vec::new();
    let mut examined = BTreeSet::new();
    for (at, process) in runner.case.processes.iter().enumerate() {
        if !runner.told_idle.contains(&process.label) || !examined.insert(&process.group) {
            continue;
        }
        let run = |runner: &mut ServerRunner<'_>| run_without_signal(runner, at);
        let (events, starts) = retry(runner, Discarded::Everything, run)?;
        let mut searched = SearchedStatements::new(runner.statements.iter().map(|sql| shape(sql)));
        let mut later = Vec::new();
        let text = |event: &Event| Some(event.statement.as_ref()?.text());
        let texts = Vec::from_iter(events.iter().map(text));
        for (index, event) in events.iter().enumerate() {
            let (Some(sent), Some(text)) = (&event.statement, &texts[index]) else {
                continue;
            };
            let kind = shape(text);
            if let Some(Outcome::Done(result)) = final_outcome(&events, index)
                && sent.kind == StatementKind::Sql
            {
                searched.note_result(kind.clone(), result);
            }
            if let Some(wakeup) = starts.iter().rposition(|start| *start <= index) {
                let sql = text.clone();
                later.push(LaterStatement { kind, sql, wakeup });
            }
        }
        findings.extend(searched.judge(&process.group, &later));
    }
    Ok(findings)
}

/// Runs the process with the index `at` alone, without telling it that it is idle, and wakes it
/// from up to `LATER_WAKEUPS` sleeps. Returns the events of the run, and for each wake-up the
/// number of events that preceded it.
fn run_without_signal(
    runner: &mut ServerRunner<'_>,
    at: usize,
) -> Result<(Vec<Event>, Vec<usize>), Halt> {
    let case = runner.case;
    let policy = Policy {
        controls_timers: true,
        wakeups: None,
        withholds_idle_signal: true,
        seeds: initial_seeds(case, 0),
        ..runner.serial_policy()
    };
    runner.execute(policy, Processes::Unrecorded, runner.interrupt, |run, _| {
        run.start_processes(case)?;
        let is_asleep = |run: &Execution<'_>| run.members[at].phase == Phase::Asleep;
        run.run_alone(at, is_asleep)?;
        let mut starts = Vec::new();
        while starts.len() < LATER_WAKEUPS && is_asleep(run) {
            starts.push(run.events.len());
            if !run.wake(at)? || !run.run_alone(at, is_asleep)? {
                break;
            }
        }
        Ok((std::mem::take(&mut run.events), starts))
    })
}
