//! Decides whether the statements of a saved order of programs can be replayed without the programs.

use rowlock_embedded::internals::confirm::real_wait;
use rowlock_model::Outcome;
use rowlock_model::episodes::rough_duration_text;
use rowlock_model::schedule::StatementKind;
use rowlock_model::verdict::Violation;
use rowlock_reports::replay::first_difference;
use rowlock_scenarios::replay::{ReplaySource, replay};

use super::scripts::ReplayItem;
use super::{ReplayOptions, Target};
use crate::report::Diagnostic;
use crate::run::servers::REAL_WAIT_MAX;
use crate::saved_order::{Finder, needs_programs};
use crate::{database, supervise};

/// Returns why `item` cannot be replayed, if it is an order of programs and there is a reason.
pub(super) fn obstacle(item: &ReplayItem<'_>, config: &ReplayOptions) -> Option<Diagnostic> {
    let ReplaySource::File(file) = item.script else {
        return None;
    };
    let is_simulated = !matches!(Finder::read(&file.conditions).ok()?, Finder::Server { .. });
    let sets_clock = matches!(&config.target, Target::Live(it) if it.clock_obstacle().is_none());
    let wait = real_wait(&file.schedule, file.pooler, sets_clock);
    let reason = if wait > REAL_WAIT_MAX && matches!(config.target, Target::Live(_)) {
        format!(
            "the waits of this order add up to {}, and Rowlock can skip them only on a temporary \
             PostgreSQL without a pooler",
            rough_duration_text(wait.as_millis() as u64)
        )
    } else if let Some(reason) = needs_programs::reason(&file.conditions) {
        format!("this order needs its programs: {reason}")
    } else if is_simulated {
        difference_on_simulator(item, config)?
    } else {
        return None;
    };
    let help = "to run the programs in this order, repeat their check with the path of this file in \
                ROWLOCK_REPLAY; with --confirm, they also run on a real server if that is possible";
    Some(Diagnostic {
        help: Some(help.to_owned()),
        ..Diagnostic::file(&*item.case.file, reason)
    })
}

/// Says how the statements alone depart from their saved results on the simulator, if they do. A
/// difference on a real server would then say nothing about that server.
fn difference_on_simulator(item: &ReplayItem<'_>, config: &ReplayOptions) -> Option<String> {
    let mut harness = database::harness(item.version);
    let cause = match supervise::run(&config.limits, || replay(&mut *harness, item.script)) {
        Ok(Ok(run)) => {
            let text = first_difference(&run)?;
            return Some(format!(
                "this order needs its programs: without them, {text}"
            ));
        }
        Ok(Err(error)) => error.to_string(),
        Err(failure) => failure.to_string(),
    };
    Some(format!(
        "the statements of this order could not be run on the simulator: {cause}"
    ))
}

/// Returns the value of the header [`LOCAL_QUERIES`](rowlock_scenarios::schedule::LOCAL_QUERIES) for the
/// order of `violation`, if it has such queries.
pub(crate) fn local_queries(violation: &Violation) -> Option<String> {
    let is_query = |at: &&usize| {
        violation.schedule.events.get(**at).is_some_and(|event| {
            // A `Fetch` can count as local, although it returns the rows of a user's table.
            matches!(&event.statement, Some(sent) if sent.kind == StatementKind::Sql)
                && matches!(&event.outcome, Some(Outcome::Done(result)) if !result.columns.is_empty())
        })
    };
    let queries = violation
        .trace
        .as_ref()?
        .local_steps
        .iter()
        .filter(is_query);
    let numbers = Vec::from_iter(queries.map(|at| (at + 1).to_string()));
    (!numbers.is_empty()).then(|| numbers.join(" "))
}
