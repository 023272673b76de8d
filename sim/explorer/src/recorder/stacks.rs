//! Asks the external programs from where they sent the statements of a counterexample.

use rowlock_model::verdict::Violation;

use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Fills [`Violation::stacks`], unless a replay does not repeat the counterexample exactly.
    pub(super) fn add_stacks(&mut self, violation: &mut Violation) {
        if !self.global.config.has_programs {
            return;
        }
        let schedule = &violation.schedule;
        if !schedule.plans.is_empty() {
            self.global.use_plans(&schedule.plans);
        }
        let replayed = (self.global).replay_schedule(&mut self.checks, schedule, None);
        let Some(replayed) = (replayed.ok()).filter(|r| r.schedule.events == schedule.events)
        else {
            return;
        };
        let mut processes = 0..0;
        for spec in &self.specs {
            processes = processes.end..processes.end + spec.count;
            let Some(program) = &spec.external else {
                continue;
            };
            let (events, origins): (Vec<usize>, Vec<_>) = (replayed.origins.iter())
                .filter(|(_, process, _)| processes.contains(process))
                .map(|(event, _, origin)| (*event, *origin))
                .unzip();
            let stacks = events.into_iter().zip(program.stacks(&origins));
            (violation.stacks).extend(stacks.filter(|(_, stack)| !stack.is_empty()));
        }
    }
}
