//! Repeats a recorded history with call stack logging, to find the source lines from which its
//! requests were sent, or with an earlier reply, to find a request that has timed out.
//!
//! Such a run adds nothing to the recording, so it cannot change a result.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::protocol::ClientRequest;
use rowlock_explorer::runtime::RequestOrigin;
use rowlock_model::call_stack::CallStack;

use super::effects::kind_of;
use super::pair::Driver;
use super::seed_comparison::bind_symbols;
use super::timeouts::{self, Stimulus, Wait};
use super::{Input, NodeId, Recording, check_repetition, have_same_form};
use crate::explore::requests::describe_request;
use crate::explore::run::Behavior;
use crate::explore::stop::ProgramLimits;
use crate::explore::tokens::Tokens;

/// The call stack of each database request in a step, with the number of the session that sent it.
type StepStacks = Vec<(usize, CallStack)>;

/// Returns whether two behaviors send the same statements on the same sessions, apart from numbers,
/// or from values that do not change the length of a request. Both must send at least one request,
/// close the same sessions and have the same exit.
fn differ_in_values(a: &Behavior, b: &Behavior) -> bool {
    let are_alike = |(ours, theirs): (&(usize, ClientRequest), &(usize, ClientRequest))| {
        let [x, y] = [ours, theirs].map(|(_, request)| describe_request(&request.masked()));
        let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        ours.0 == theirs.0
            && kind_of(&ours.1, a.dialect) == kind_of(&theirs.1, b.dialect)
            && (x.len() == y.len() || without_digits(&x) == without_digits(&y))
    };
    !a.requests.is_empty()
        && (a.requests.len(), &a.closed, &a.exit) == (b.requests.len(), &b.closed, &b.exit)
        && a.requests.iter().zip(&b.requests).all(are_alike)
}

impl Recording {
    /// Returns the last request that is known to have [timed out](timeouts) on the way to `last`.
    pub(in crate::explore) fn timed_out_request(&self, last: NodeId) -> Option<RequestOrigin> {
        let path = &self.path_to(last)[1..];
        let input = |id: NodeId| self.nodes[id].parent.as_ref().map(|(_, input)| input);
        let mut timer_due = None;
        let steps = path.iter().map(|id| {
            let time = self.nodes[*id].time;
            let behavior = &self.recorded(*id).behavior;
            let is_late = timer_due.is_some_and(|due: i64| due <= time);
            let end = time + behavior.waking.micros();
            timer_due = behavior.next_timer.map(|wait| end.saturating_add(wait));
            let stimulus = match input(*id) {
                Some(Input::Reply(session, _)) if is_late => Stimulus::LateReply(*session),
                Some(Input::Reply(session, _)) => Stimulus::Reply(*session),
                Some(input) if input.is_timer() => Stimulus::Timer,
                _ => Stimulus::Other,
            };
            (stimulus, behavior)
        });
        let react_in_time = |wait: Wait| {
            let mut run = self.start_apart(&self.program, path, 0)?;
            let driver = self.driver();
            let mut time = 0;
            for &id in &path[..wait.timer] {
                let behavior = driver
                    .deliver(&mut run, input(id)?, self.nodes[id].time)
                    .ok()?;
                check_repetition(&mut run, &behavior, self.recorded(id)).ok()?;
                time = self.nodes[id].time + behavior.waking.micros();
            }
            driver
                .deliver(&mut run, input(path[wait.reply])?, time)
                .ok()
        };
        let wait = timeouts::find(&Vec::from_iter(steps), react_in_time)?;
        Some(RequestOrigin {
            step: path[wait.request],
            session: wait.session,
        })
    }

    /// Returns the call stack of each of these requests, which is empty if it is unknown.
    pub(in crate::explore) fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        let mut logged = BTreeMap::new();
        let mut tried = BTreeSet::new();
        let nodes = BTreeSet::from_iter(origins.iter().map(|origin| origin.step));
        // Start with the deepest nodes, which have the highest IDs. The run to a node also collects
        // the stacks of its ancestors.
        for &node in nodes.iter().rev() {
            if !tried.contains(&node) && self.recorded(node).behavior.needs_stack_logger() {
                let path = &self.path_to(node)[1..];
                tried.extend(path.iter().copied());
                // If this run fails, that of another instance can still locate the shared steps.
                for (id, stacks) in path.iter().zip(self.log_stacks(path).unwrap_or_default()) {
                    logged.entry(*id).or_insert(stacks);
                }
            }
        }
        let stack = |origin: &RequestOrigin| {
            let mut stacks = logged.get(&origin.step).into_iter().flatten();
            let found = stacks.find(|(at, stack)| *at == origin.session && !stack.is_empty());
            match found {
                Some((_, stack)) => stack.clone(),
                None => self
                    .recorded(origin.step)
                    .behavior
                    .unlogged_stack(origin.session, &self.program),
            }
        };
        origins.iter().map(stack).collect()
    }

    /// Runs the program again along `path` with call stack logging, and returns the stacks of each
    /// step. Returns `None` if the program does not behave as recorded.
    fn log_stacks(&self, path: &[NodeId]) -> Option<Vec<StepStacks>> {
        // The search may have used up the time limit, but its report still needs the stacks.
        let limits = ProgramLimits {
            deadline: None,
            ..self.limits.clone()
        };
        let program = self.program.clone().with_stack_logger();
        let mut run = self.start_apart(&program, path, 0)?;
        let driver = Driver { limits: &limits };
        let take = |id: &NodeId| {
            let node = &self.nodes[*id];
            let step = self.recorded(*id);
            let (_, input) = node.parent.as_ref()?;
            let behavior = driver.deliver(&mut run, input, node.time).ok()?;
            let follows = if have_same_form(&behavior, &step.behavior) {
                check_repetition(&mut run, &behavior, step).is_ok()
            } else {
                // Random values may differ from the recorded ones despite the same seed: OpenSSL
                // mixes memory addresses into its random bytes, and logging stacks changes those
                // addresses.
                differ_in_values(&behavior, &step.behavior)
                    && bind_symbols(&mut run, &behavior, step)
            };
            follows.then_some(behavior.stacks)
        };
        path.iter().map(take).collect()
    }
}
