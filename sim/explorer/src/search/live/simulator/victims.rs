//! Chooses the victims of the deadlocks on MySQL and MariaDB.
//!
//! Repeating a run for each victim of each deadlock would cost too much. Unless the plan says otherwise,
//! the usual victim and one that needs a busier table therefore take turns.

use rowlock_model::Dialect;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;

use super::state::Episode;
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
    let is_deadlock = |step: &Choice| matches!(step, Choice::Deadlock(_));
    let last = steps
        .iter()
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

fn needs_busier_table(global: &GlobalState, step: Choice) -> bool {
    matches!(step, Choice::Deadlock(victim)
        if global.db.needs_busier_table(global.server_id(victim.0.into())))
}

impl Episode<'_> {
    /// Returns the step that breaks a deadlock of InnoDB, if one of the `enabled` steps does. The server
    /// takes that step at once, whichever worker is held or favored.
    pub(super) fn choose_victim(&mut self, enabled: &[Choice]) -> Option<Choice> {
        let is_deadlock = |step: &Choice| matches!(step, Choice::Deadlock(_));
        if !has_innodb(self.global) || !enabled.iter().any(is_deadlock) {
            return None;
        }
        let is_busier = self.plan.has_busier_table || self.run.has_spared_victim;
        self.run.has_spared_victim = !is_busier;
        if !is_busier {
            self.record(Record::SparedVictim);
        }
        let victims = enabled.iter().copied().filter(is_deadlock);
        let wanted = victims.filter(|step| needs_busier_table(self.global, *step) == is_busier);
        self.sampler.pick(&Vec::from_iter(wanted))
    }
}
