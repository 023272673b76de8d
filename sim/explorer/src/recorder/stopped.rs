//! Records the run in which a program could not be followed any further, such as one with an endless retry.

use rowlock_engine::interrupt;
use rowlock_model::Property;
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::verdict::{Exploration, Verdict};

use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Adds the [stopped run](Exploration::stopped_run) to an incomplete result, if traces were requested
    /// and that run can be replayed.
    pub(crate) fn add_stopped_run(&mut self, found: &mut Exploration) {
        if !self.records_traces
            || !matches!(found.verdict, Verdict::Incomplete(_))
            || interrupt::is_pending()
        {
            return;
        }
        let mut leftovers = found.leftovers.iter_mut();
        let cause = leftovers.find(|leftover| leftover.rules_out_holds());
        let cause = cause.filter(|leftover| leftover.kind != LeftoverKind::Budget);
        let Some((leftover, (process, path))) = cause.zip(self.global.findings.stopped_path.take())
        else {
            return;
        };
        let Ok(mut replayed) = self.global.replay(&mut self.checks, &path) else {
            return;
        };
        if replayed.schedule.events.is_empty() {
            return;
        }
        let name = &self.global.config.actors[process].name;
        let detail = format!("Rowlock stopped following {name} after these steps");
        replayed.violation = Some((Property::Stuck, detail));
        replayed.finding = None;
        replayed.relevant_events.clear();
        let mut run = replayed.into_violation();
        // The stacks need another run of the program, which after a stop other than a loop may hang or differ.
        // If a property is stated, episodes follow the search and give the verdict, so they need those steps more.
        let has_property = self.global.has_contract() || !self.checks.properties.is_empty();
        let needs_stacks =
            leftover.kind == LeftoverKind::Endless && (self.global.config.is_live || !has_property);
        if let Some(run) = run.as_mut().filter(|_| needs_stacks) {
            interrupt::suspended(|| self.add_stacks(run));
        }
        leftover.run = run.map(Box::new);
    }
}
