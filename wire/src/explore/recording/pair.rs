//! Advances a pair: the two runs of a program that get the same inputs, and whose comparison
//! reveals generated values. They run in parallel if they cannot disturb each other.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use rowlock_engine::protocol::ClientReply;

use super::{Input, NodeId, Recording, Sharing, Step, check_repetition};
use crate::explore::run::{Behavior, Run, Waking};
use crate::explore::stop::{ProgramLimits, Stop};
use crate::explore::tokens::Tokens;

/// A pause that makes the readings of a millisecond clock before and after it differ.
const CLOCK_GAP: Duration = Duration::from_micros(1_100);

/// The stack size of the thread for the second run. It is as large as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Gives inputs to runs. Unlike a `Recording`, it can be shared between threads.
#[derive(Clone, Copy)]
pub(super) struct Driver<'a> {
    pub(super) limits: &'a ProgramLimits,
}

impl Driver<'_> {
    /// Gives a run an input at `time`, and returns its reaction.
    pub(super) fn deliver(self, run: &mut Run, input: &Input, time: i64) -> Result<Behavior, Stop> {
        let concrete = |run: &Run, reply: &ClientReply| {
            reply.map_tokens(&mut |token| run.bindings.value_of(token))
        };
        if let Input::Reply(_, reply) | Input::Notification(_, reply) = input {
            for token in reply.tokens() {
                run.bindings.note(token);
            }
        }
        if *input != Input::Start {
            run.set_time(time);
        }
        match input {
            Input::Start => {}
            Input::Timer => return run.wake(self.limits),
            Input::SilentTimers(micros) => return run.expire_silent_timers(*micros, self.limits),
            Input::Notification(session, reply) => run.notify(*session, &concrete(run, reply)),
            Input::Reply(session, reply) => run.reply(*session, &concrete(run, reply)),
            Input::Request(title) => run.send_request(title),
            Input::Response(number, exchange) => run.respond(*number, exchange),
        }
        run.settle(self.limits)
    }
}

/// Applies `work` to both runs at the same time.
fn in_parallel<T: Send>(pair: &mut [Run; 2], work: impl Fn(&mut Run) -> T + Sync) -> [T; 2] {
    let [first, second] = pair;
    let (ours, theirs) = thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let other = builder.spawn_scoped(scope, || work(second));
        (work(first), other.map(|other| other.join()))
    });
    match theirs {
        Ok(result) => [ours, result.unwrap_or_else(|panic| resume_unwind(panic))],
        Err(_) => [ours, work(second)],
    }
}

impl Recording {
    pub(super) fn driver(&self) -> Driver<'_> {
        Driver {
            limits: &self.limits,
        }
    }

    /// Returns whether the two runs of a pair may advance at the same time. They may not with the
    /// real clock, because their readings must differ to be recognized as readings. Nor may they if
    /// they can reach a service, where they could affect each other.
    fn is_parallel(&self) -> bool {
        self.has_virtual_time() && !self.supervision.allow_network && !self.program.has_services()
    }

    /// Makes the readings of the real clock before and after the call differ.
    fn separate_readings(&self) {
        if !self.has_virtual_time() {
            thread::sleep(CLOCK_GAP);
        }
    }

    /// Starts the two runs that record a history together, and returns them with what each does
    /// before its first input.
    pub(super) fn start_pair(
        &self,
        time: i64,
        sharing: Sharing,
    ) -> Result<([Run; 2], [Behavior; 2]), Stop> {
        let mut first = self.start(0, time, sharing)?;
        if self.is_parallel() {
            let mut pair = [first, self.start(1, time, sharing)?];
            let behaviors = self.advance(&mut pair, &Input::Start, time)?;
            return Ok((pair, behaviors));
        }
        let behavior = first.settle(&self.limits)?;
        self.separate_readings();
        let mut second = self.start(1, time, sharing)?;
        let behaviors = [behavior, second.settle(&self.limits)?];
        Ok(([first, second], behaviors))
    }

    /// Gives both runs an input at `time`, and returns their reactions.
    pub(super) fn advance(
        &self,
        pair: &mut [Run; 2],
        input: &Input,
        time: i64,
    ) -> Result<[Behavior; 2], Stop> {
        let driver = self.driver();
        if self.is_parallel() {
            let [first, second] = in_parallel(pair, |run| driver.deliver(run, input, time));
            return Ok([first?, second?]);
        }
        let mut advance = |side: usize| {
            self.separate_readings();
            driver.deliver(&mut pair[side], input, time)
        };
        Ok([advance(0)?, advance(1)?])
    }

    /// Repeats the history that ends at `node` for each instance whose name its pair has not had, if the history
    /// is complete and applies to all instances. A program may choose its role by its name, in any of its branches.
    pub(super) fn compare_further_instances(&mut self, node: NodeId) {
        let is_complete = self.step(node).is_some_and(|step| {
            step.behavior.exit.is_some()
                || matches!(step.behavior.waking, Waking::Never | Waking::Unknown)
        });
        let is_shared = self.nodes[node].sharing == Sharing::All && self.seeds.may_repeat;
        if !is_complete || !is_shared || self.is_sharing_refuted.get() {
            return;
        }
        let path = self.path_to(node).split_off(1);
        let compared = self.seeds.instance(self.nodes[node].companion);
        for number in (2..=self.seeds.count as u64).filter(|number| *number != compared) {
            self.runs += 1;
            let run = self.start(0, self.nodes[path[0]].time, Sharing::Seeded(number));
            let result = run.and_then(|mut run| {
                path.iter().try_for_each(|id| {
                    let node = &self.nodes[*id];
                    let (_, input) = node.parent.as_ref().expect("only the root has no parent");
                    let behavior = self.driver().deliver(&mut run, input, node.time)?;
                    check_repetition(&mut run, &behavior, self.recorded(*id))
                })
            });
            match result {
                Ok(()) => {}
                Err(stop @ (Stop::Limit(_) | Stop::Failed(_) | Stop::EarlyTimer(_))) => {
                    return self.cut_off(&stop);
                }
                // A hang is a difference too. The search with separate histories reports it.
                Err(_) => return self.is_sharing_refuted.set(true),
            }
        }
    }

    /// Starts two new runs and gives them the recorded inputs of `path`, checking that both behave
    /// as recorded.
    pub(super) fn repeat(&self, path: &[NodeId], sharing: Sharing) -> Result<[Run; 2], Stop> {
        let start = |side| self.start(side, self.nodes[path[0]].time, sharing);
        let mut pair = [start(0)?, start(1)?];
        let edge = |id: &NodeId| {
            let node = &self.nodes[*id];
            let (_, input) = node.parent.as_ref().expect("only the root has no parent");
            (input, node.time, self.recorded(*id))
        };
        let steps: Vec<(&Input, i64, &Step)> = path.iter().map(edge).collect();
        let driver = self.driver();
        // If a step that was recorded for all instances differs now, the cause may be this pair's
        // seed rather than nondeterminism. That is checked at the end.
        let is_shared = |id: &NodeId| self.nodes[*id].sharing == Sharing::All;
        let shared = path.iter().take_while(|id| is_shared(id)).count();
        let is_concrete = matches!(sharing, Sharing::Concrete(_));
        let take = |run: &mut Run, at: usize| {
            let (input, time, step) = steps[at];
            let behavior = driver
                .deliver(run, input, time)
                .map_err(|stop| (at, stop))?;
            check_repetition(run, &behavior, step).map_err(|stop| (at, stop))
        };
        let failure = if self.is_parallel() {
            let follow = |run: &mut Run| (0..steps.len()).try_for_each(|at| take(run, at)).err();
            let failures = in_parallel(&mut pair, follow).into_iter().flatten();
            failures.min_by_key(|(at, _)| *at)
        } else {
            (0..steps.len()).find_map(|at| {
                if !steps[at].2.readings.is_empty() {
                    self.separate_readings();
                }
                pair.iter_mut().find_map(|run| take(run, at).err())
            })
        };
        let Some((at, stop)) = failure else {
            return Ok(pair);
        };
        if is_concrete && at < shared && matches!(stop, Stop::Differs(..)) {
            self.is_sharing_refuted.set(true);
        }
        Err(stop)
    }
}
