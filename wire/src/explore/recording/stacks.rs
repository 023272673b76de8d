//! Repeats a recorded history with a probe, to find the places from which its requests were sent.
//!
//! The run adds nothing to the recording and is not counted, so it cannot change a result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use rowlock_explorer::runtime::RequestOrigin;
use rowlock_model::call_stack::CallStack;

use super::pair::Driver;
use super::{NodeId, Recording, Sharing, check_repetition};
use crate::explore::run::Run;
use crate::explore::supervision::Denials;
use crate::explore::{ProgramLimits, sql_of};

/// The stack of each request of a step, with its session.
type StepStacks = Vec<(usize, CallStack)>;

impl Recording {
    /// Returns the call stack of each of these requests, which is empty if it is unknown.
    pub(in crate::explore) fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        let mut probed = BTreeMap::new();
        let nodes = BTreeSet::from_iter(origins.iter().map(|origin| origin.step));
        // A node comes after its ancestors, so one run covers those too.
        for &node in nodes.iter().rev().filter(|_| self.program.supports_probe()) {
            if !probed.contains_key(&node) {
                let path = &self.path_to(node)[1..];
                let mut steps = self.probe(path).unwrap_or_default().into_iter();
                for id in path {
                    let stacks = steps.next().unwrap_or_default();
                    probed.entry(*id).or_insert(stacks);
                }
            }
        }
        let stack = |origin: &RequestOrigin| {
            let mut stacks = probed.get(&origin.step).into_iter().flatten();
            let found = stacks.find(|(at, stack)| *at == origin.session && !stack.is_empty());
            found.map(|(_, stack)| stack.clone()).or_else(|| {
                let mut requests = self.recorded(origin.step).behavior.requests.iter();
                let (_, request) = requests.find(|(at, _)| *at == origin.session)?;
                Some(self.program.stack_in_comment(sql_of(request)))
            })
        };
        Vec::from_iter(origins.iter().map(|o| stack(o).unwrap_or_default()))
    }

    /// Returns the stacks of each step of `path`, or `None` if the program departs from it.
    fn probe(&self, path: &[NodeId]) -> Option<Vec<StepStacks>> {
        let (first, last) = (&self.nodes[*path.first()?], &self.nodes[*path.last()?]);
        // The search may have used up the time.
        let earliest = Instant::now() + self.limits.timeout;
        let limits = ProgramLimits {
            deadline: self.limits.deadline.map(|deadline| deadline.max(earliest)),
            ..self.limits.clone()
        };
        let mut run = Run::start(
            &self.program.clone().probed(),
            &self.greeting,
            self.virtuality(0, first.time, last.sharing),
            self.supervision,
            Denials::default(),
        )
        .ok()?;
        let take = |id: &NodeId| {
            let (node, step) = (&self.nodes[*id], self.recorded(*id));
            let (_, input) = node.parent.as_ref()?;
            let driver = Driver { limits: &limits };
            let mut behavior = driver.deliver(&mut run, input, node.time).ok()?;
            if matches!(last.sharing, Sharing::Concrete(_)) {
                (self.measurements).adopt(&step.behavior, &mut behavior, false);
            }
            check_repetition(&mut run, &behavior, step).ok()?;
            Some(behavior.stacks)
        };
        path.iter().map(take).collect()
    }
}
