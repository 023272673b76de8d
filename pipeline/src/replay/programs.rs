//! Decides whether the statements of a saved order of programs can be replayed without the programs.

use rowlock_embedded::internals::confirm::real_wait;
use rowlock_model::live::rough_duration_text;
use rowlock_scenarios::replay::{Conclusion, ReplaySource, replay};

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
    } else if is_simulated && !repeats_on_simulator(item, config) {
        "this order needs its programs: the statements alone have other results, for example because \
         they contain times".to_owned()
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

/// Returns whether the statements alone have their saved results on the simulator. If not, a
/// difference on a real server would say nothing about that server.
fn repeats_on_simulator(item: &ReplayItem<'_>, config: &ReplayOptions) -> bool {
    let mut harness = database::harness(item.version);
    let result = supervise::run(&config.limits, || replay(&mut *harness, item.script));
    matches!(result, Ok(Ok(run)) if run.conclusion == Conclusion::Confirmed)
}
