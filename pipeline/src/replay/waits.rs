//! Limits the waits of a replay on a server that has turned out to ignore the clock that Rowlock sets.

use rowlock_embedded::internals::confirm::real_wait;
use rowlock_model::episodes::rough_duration_text;
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::ReplaySource;

use super::scripts::ReplayItem;
use crate::report::Diagnostic;
use crate::run::servers::REAL_WAIT_MAX;
use crate::saved_order::Finder;

/// Returns why `item` cannot be replayed on the open `harness`, if it is an order of programs whose
/// waits take too long there. Before a server has started, its clock is only expected to be settable.
pub(super) fn obstacle(item: &ReplayItem<'_>, harness: &mut dyn Harness) -> Option<Diagnostic> {
    let ReplaySource::File(file) = item.script else {
        return None;
    };
    Finder::read(&file.conditions).ok()?;
    let sets_clock = harness.free()?.has_settable_clock();
    let wait = real_wait(&file.schedule, file.pooler, sets_clock);
    (wait > REAL_WAIT_MAX).then(|| {
        let reason = format!(
            "the waits of this order add up to {}, and Rowlock cannot skip them, because this \
             server ignores the clock that Rowlock sets; use shorter leases or timeouts",
            rough_duration_text(wait.as_millis() as u64)
        );
        Diagnostic::file(&*item.case.file, reason)
    })
}
