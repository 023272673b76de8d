//! Lists the outcomes that a search reaches, so that tests can compare them with those of a search
//! that skips no equivalent orders.

use std::cell::RefCell;
use std::rc::Rc;

use rowlock_model::Outcome;
use rowlock_model::schedule::Event;
use rowlock_model::verdict::Verdict;

use super::options::SearchOptions;
use super::run::Footprint;
use super::server::ServerRunner;
use super::stages::{StageResults, find_violations};
use crate::halt::Halt;
use crate::proxy::execution::Execution;

/// Searches a case, and returns a description of each concurrent run's results and final rows. If
/// `reduces` is false, all steps are treated as conflicting, so no order is skipped as equivalent
/// to another. Fails unless the verdict is `holds` or `vacuous`.
pub(super) fn outcomes(
    runner: &mut ServerRunner<'_>,
    options: &SearchOptions<'_>,
    reduces: bool,
) -> Result<Vec<String>, Halt> {
    let outcomes = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&outcomes);
    runner.inspect = Some(Rc::new(move |run, record| {
        for step in record.path.steps.iter_mut().filter(|_| !reduces) {
            step.footprint = Footprint::global();
        }
        sink.borrow_mut().push(describe(run, &record.events)?);
        Ok(())
    }));
    match find_violations(runner, &mut StageResults::new(options))? {
        Verdict::Holds | Verdict::Vacuous(_) => Ok(outcomes.take()),
        other => Err(Halt::invalid(format!("{other:?}"))),
    }
}

/// Describes the results that each session has received, the output of each program, and the final
/// rows.
fn describe(run: &mut Execution<'_>, events: &[Event]) -> Result<String, Halt> {
    let mut lines = Vec::new();
    for event in events {
        let result = match &event.outcome {
            Some(Outcome::Done(done)) => format!("{} {} {:?}", done.tag, done.affected, done.rows),
            Some(Outcome::Failed(error)) => error.code.to_string(),
            _ => continue,
        };
        lines.push((event.actor.to_string(), result));
    }
    for member in run.members.iter().filter(|member| member.is_program()) {
        lines.push((
            format!("{} prints", member.label),
            member.stdout.trim().to_owned(),
        ));
    }
    lines.sort_by(|a, b| a.0.cmp(&b.0));
    for mut table in run.tables()? {
        if run
            .tracker()
            .is_some_and(|tracker| tracker.hides_order(&table.name))
        {
            table.rows.sort_by_cached_key(|row| format!("{row:?}"));
        }
        lines.push((table.name.to_string(), format!("{:?}", table.rows)));
    }
    let lines = lines.iter().map(|(name, text)| format!("{name}: {text}\n"));
    Ok(lines.collect())
}
