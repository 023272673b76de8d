//! Adds the requests that programs have given up on to the cause of a counterexample.

use rowlock_model::cause::Fact;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Violation;

use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Adds a [`Fact::Fault`] for the step of the last request that has timed out in each program.
    pub(super) fn add_timeouts(&mut self, violation: &mut Violation) {
        let Some(trace) = &mut violation.trace else {
            return;
        };
        let specs = self
            .specs
            .iter()
            .flat_map(|spec| std::iter::repeat_n(spec, spec.count));
        let processes = specs.zip(&self.global.config.actors).enumerate();
        let requests = Vec::from_iter(processes.filter_map(|(process, (spec, actor))| {
            let mut last_steps = trace.last_recorded_steps.iter();
            let (_, last) = last_steps.find(|(name, _)| **name == *actor.name)?;
            let request = match &spec.external {
                Some(program) => program.timed_out_request(*last),
                None => spec.live.as_ref()?.timed_out_request(*last),
            };
            Some((process, request?))
        }));
        if requests.is_empty() {
            return;
        }
        let schedule = &violation.schedule;
        let replayed = self
            .global
            .replay_schedule(&mut self.checks, schedule, None);
        let replayed = replayed
            .ok()
            .filter(|run| run.schedule.events == schedule.events);
        for (step, process, origin) in replayed.into_iter().flat_map(|run| run.origins) {
            let is_sent = matches!(
                schedule.events[step].choice.uninterrupted(),
                Choice::Step(..)
            );
            if is_sent && requests.contains(&(process, origin)) {
                trace.cause.facts.push(Fact::Fault(step));
                if let Err(at) = violation.relevant_events.binary_search(&step) {
                    violation.relevant_events.insert(at, step);
                }
            }
        }
    }
}
