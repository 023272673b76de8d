//! Chooses the victims of the deadlocks on MySQL and MariaDB.
//!
//! Repeating a run for each victim of each deadlock would cost too much. Unless the plan says otherwise,
//! the usual victim and one that needs a busier table therefore take turns.

use rowlock_model::Dialect;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;

use super::state::{Episode, Stop};
use crate::search::live::history::Record;
use crate::state::global::GlobalState;

fn has_innodb(global: &GlobalState) -> bool {
    matches!(global.db.dialect(), Dialect::MySql | Dialect::MariaDb)
}

/// Makes the server leave the victim of a deadlock to the episodes, as PostgreSQL always does.
pub(super) fn offer(global: &mut GlobalState) {
    if has_innodb(global) {
        global.use_plans(&[PlanChoice::OtherVictim]);
    }
}

/// Returns the plan with which a server can repeat `steps`, if they need one. The state must be the one
/// before those steps, and is the same afterward.
pub(super) fn plan_of(global: &mut GlobalState, steps: &[Choice]) -> Option<PlanChoice> {
    let last = steps
        .iter()
        .copied()
        .rposition(is_deadlock)
        .filter(|_| has_innodb(global))?;
    let start = global.mark();
    let mut plan = PlanChoice::SeparateDetection;
    for step in &steps[..=last] {
        if needs_busier_table(global, *step) {
            plan = PlanChoice::OtherVictim;
            break;
        }
        if global.apply(*step).is_err() {
            break;
        }
    }
    global.undo_to(start);
    Some(plan)
}

fn is_deadlock(step: Choice) -> bool {
    matches!(step, Choice::Deadlock(_))
}

fn needs_busier_table(global: &GlobalState, step: Choice) -> bool {
    matches!(step, Choice::Deadlock(victim)
        if global.db.needs_busier_table(global.server_id(victim.0.into())))
}

impl Episode<'_> {
    /// Aborts a victim if InnoDB has left that choice to the episode. The server breaks a deadlock at once,
    /// so no fault and no step of another worker may come first.
    pub(super) fn break_deadlock(&mut self) -> Result<(), Stop> {
        if !has_innodb(self.global) {
            return Ok(());
        }
        let mut victims = self.enabled();
        victims.retain(|step| is_deadlock(*step));
        if victims.is_empty() {
            return Ok(());
        }
        let is_busier = self.plan.has_busier_table || self.run.is_other_victim_next;
        self.run.is_other_victim_next = !is_busier;
        if !is_busier {
            self.record(Record::SparedVictim);
        }
        victims.retain(|step| needs_busier_table(self.global, *step) == is_busier);
        let victim = self.sampler.pick(&victims);
        victim.map_or(Ok(()), |victim| self.apply(victim))
    }
}
