//! Finds out whether a program that stops when it is idle has stopped too early.
//!
//! Rowlock cannot tell the sleep between two polls from one before the first poll, or from one in a
//! handler that the program abandons when it stops. In those cases, a search would pass without having
//! seen the work. So a history is repeated without the signal, and the program wakes up once. If it then
//! sends a statement that it has sent in no history, it was not idle.
//!
//! That wake-up also shows what the program's next poll is. A pause can make this poll overdue, so that it
//! precedes the signal. A search does not cover later polls, so it need not explore such a pause.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_model::note::Note;
use rowlock_program::{Exit, describe_early_stop};

use super::effects::{effect_of, hash_of, kind_of, shows_change};
use super::seed_sweep::bind_symbols;
use super::upkeep::Upkeep;
use super::{Input, NodeId, Recording};
use crate::explore::run::{Behavior, Run, Waking, WhenIdle};
use crate::explore::tokens::Tokens;
use crate::explore::{listens, sql_of};

/// The number of inputs for which a program is followed beyond the point at which it was idle. One that
/// always gets the same replies may never sleep again.
const INPUTS_MAX: usize = 64;

/// Returns whether two requests differ at most in their parameters, timestamps and UUIDs, so that the
/// reply to one fits the other.
pub(in crate::explore) fn are_interchangeable(a: &ClientRequest, b: &ClientRequest) -> bool {
    match (a.masked(), b.masked()) {
        (ClientRequest::Extended(a, _), ClientRequest::Extended(b, _)) => a == b,
        (a, b) => a == b,
    }
}

/// What a program does from waking up until it would sleep again.
#[derive(Default)]
struct Round {
    statements: Vec<ClientRequest>,
    /// The events that it reports, without their timestamps and UUIDs.
    events: Vec<Arc<str>>,
    /// Whether it calls a service or fails.
    has_other_effects: bool,
}

/// Returns whether `sent` is `poll`, one or more times. The last repetition may be cut off, because a
/// program that catches up on many missed polls is not followed to their end.
fn repeats<T: PartialEq>(sent: &[T], poll: &[T]) -> bool {
    !poll.is_empty()
        && sent.len() >= poll.len()
        && sent.chunks(poll.len()).all(|part| poll.starts_with(part))
}

impl Recording {
    /// Returns whether the program was told that it is idle in some history.
    pub(in crate::explore) fn stops_when_idle(&self) -> bool {
        self.steps().any(|step| step.behavior.is_told_idle)
    }

    fn is_told_idle(&self, id: NodeId) -> bool {
        let step = self.nodes[id].step.as_ref();
        step.is_some_and(|step| step.behavior.is_told_idle)
    }

    /// Returns a note if the program has woken up to do more after it was told that it is idle.
    pub(in crate::explore) fn note_on_early_stop(&self) -> Option<Note> {
        let wakes_after_signal = |id: NodeId| {
            let node = &self.nodes[id];
            let Some((parent, Input::Timer)) = node.parent else {
                return false;
            };
            node.step.as_ref().is_some_and(|step| !step.is_silent())
                && self.path_to(parent).iter().any(|id| self.is_told_idle(*id))
        };
        let applies = self.stops_when_idle() && (0..self.nodes.len()).any(wakes_after_signal);
        applies.then(|| {
            Note::assumption(format!(
                "`{}` counted as idle while it slept in the middle of its work; it finished that \
                 work, but may have left further jobs in the queue",
                self.name
            ))
        })
    }

    /// Describes the work that the program has done in no history only because it stops when it is idle.
    /// This starts the program once for each set of statements after which it has stopped.
    pub(in crate::explore) fn work_hidden_by_stop(&self) -> Option<String> {
        if !self.stops_when_idle() {
            return None;
        }
        if self.has_only_listened() {
            return Some(format!(
                "`{}` always stopped as idle before it had got a notification or done any work",
                self.name
            ));
        }
        let known = self.kinds_sent(0..self.nodes.len());
        let is_new = |sent: &&ClientRequest| !known.contains(&kind_of(sent, self.greeting.dialect));
        let mut examined = HashSet::new();
        for id in (0..self.nodes.len()).filter(|id| self.is_told_idle(*id)) {
            let path = self.path_to(id).split_off(1);
            let is_first = path.iter().find(|id| self.is_told_idle(**id)) == Some(&id);
            let mut kinds = Vec::from_iter(self.kinds_sent(path[..path.len() - 1].iter().copied()));
            kinds.sort_unstable();
            if is_first
                && examined.insert(hash_of(kinds))
                && let Some(round) = self.round_after_sleep(&path)
                && let Some(request) = round.statements.iter().find(is_new)
            {
                return Some(describe_early_stop(&self.name, sql_of(request)));
            }
        }
        None
    }

    /// Returns whether the program waits for notifications, but has never got one or had an effect.
    fn has_only_listened(&self) -> bool {
        let behaviors = || self.steps().map(|step| &step.behavior);
        let mut requests = behaviors().flat_map(|behavior| &behavior.requests);
        let mut edges = self.nodes.iter().filter_map(|node| node.parent.as_ref());
        requests.any(|(_, request)| listens(request))
            && !edges.any(|(_, input)| shows_change(input))
            && behaviors().all(|behavior| behavior.events.is_empty() && behavior.calls.is_empty())
    }

    /// Returns the [kinds](kind_of) of the requests in the steps of these nodes.
    fn kinds_sent(&self, nodes: impl Iterator<Item = NodeId>) -> HashSet<u64> {
        let steps = nodes.filter_map(|id| self.nodes[id].step.as_ref());
        let requests = steps.flat_map(|step| &step.behavior.requests);
        let dialect = self.greeting.dialect;
        requests.map(|(_, sent)| kind_of(sent, dialect)).collect()
    }

    /// Returns the latest reply to such a request in the history `path`, or else one from another history.
    fn reply_to(&self, request: &ClientRequest, path: &[NodeId]) -> Option<&ClientReply> {
        let mut candidates = path.iter().rev().copied().chain(0..self.nodes.len());
        candidates.find_map(|id| match &self.nodes[id].parent {
            Some((parent, Input::Reply(session, reply))) => {
                are_interchangeable(self.request_of(*parent, *session), request).then_some(reply)
            }
            _ => None,
        })
    }

    /// Returns whether a late run has departed from `path` only because its next poll is overdue. That is so
    /// if the history has nothing left to do but stop as idle, and the run does nothing but
    /// what the program would have done on waking up.
    ///
    /// `late` is its reaction at `time` in the step with the index `at`.
    pub(super) fn only_polls_sooner(
        &self,
        (path, at): (&[NodeId], usize),
        run: &mut Run,
        late: &Behavior,
        time: i64,
        compares_values: bool,
    ) -> bool {
        let dialect = self.greeting.dialect;
        let is_work = |request: &&ClientRequest| Upkeep::of(request, dialect).is_none();
        let behavior = |id: &NodeId| &self.recorded(*id).behavior;
        let is_quiet = |step: &Behavior| {
            let mut requests = step.requests.iter().map(|(_, request)| request);
            step.calls.is_empty() && !requests.any(|request| is_work(&request))
        };
        let events = |step: &Behavior| Vec::from_iter(step.events.iter().map(Tokens::masked));
        let Some(told) = path.iter().position(|id| self.is_told_idle(*id)) else {
            return false;
        };
        let only_stops = at <= told
            && path[at..].iter().map(behavior).all(is_quiet)
            && path[at + 1..]
                .iter()
                .all(|id| behavior(id).events.is_empty())
            && path
                .last()
                .map(behavior)
                .is_some_and(|last| last.exit == Some(Exit::Success));
        if !only_stops || !late.calls.is_empty() || events(late) != events(behavior(&path[at])) {
            return false;
        }
        let work = |round: &Round| {
            let work = round.statements.iter().filter(is_work);
            Vec::from_iter(work.map(|request| effect_of(request, dialect, compares_values)))
        };
        let path = &path[..=told];
        let poll = self.round_after_sleep(path).unwrap_or_default();
        let round = self.finish_round(run, late.clone(), time, path);
        repeats(&work(&round), &work(&poll))
            && round.events.iter().all(|event| poll.events.contains(event))
            && !round.has_other_effects
    }

    /// Lets the program sleep at the end of `path` instead of telling it that it is idle, and returns what
    /// it does when it wakes up. Returns `None` if the history cannot be repeated.
    fn round_after_sleep(&self, path: &[NodeId]) -> Option<Round> {
        let mut run = self.start_apart(&self.program, path, 0)?;
        let (last, earlier) = path.split_last()?;
        let repeat = |run: &mut Run, id: NodeId| {
            let node = &self.nodes[id];
            let (_, input) = node.parent.as_ref()?;
            self.driver().deliver(run, input, node.time).ok()
        };
        for id in earlier {
            let behavior = repeat(&mut run, *id)?;
            bind_symbols(&mut run, &behavior, self.recorded(*id)).then_some(())?;
        }
        run.when_idle = WhenIdle::Return;
        let behavior = repeat(&mut run, *last)?;
        Some(self.finish_round(&mut run, behavior, self.nodes[*last].time, path))
    }

    /// Follows a run from its `behavior` at `time` until it has sent statements and would sleep again.
    /// The run gets [recorded replies](Self::reply_to), and no idle signal.
    fn finish_round(
        &self,
        run: &mut Run,
        mut behavior: Behavior,
        mut time: i64,
        path: &[NodeId],
    ) -> Round {
        run.when_idle = WhenIdle::Return;
        let mut outstanding = VecDeque::new();
        let mut round = Round::default();
        // The events of the first reaction belong to the history.
        behavior.events.clear();
        for _ in 0..INPUTS_MAX {
            round
                .events
                .extend(behavior.events.iter().map(Tokens::masked));
            round.has_other_effects |=
                !behavior.calls.is_empty() || !matches!(behavior.exit, None | Some(Exit::Success));
            if behavior.exit.is_some() || matches!(behavior.waking, Waking::Never | Waking::NotSoon)
            {
                break;
            }
            time += behavior.waking.micros();
            for (session, request) in behavior.requests {
                // A pool tests a connection with a request that has no statement.
                if !sql_of(&request).trim().is_empty() {
                    round.statements.push(request.clone());
                }
                outstanding.push_back((session, request));
            }
            let input = match outstanding.pop_front() {
                Some((session, request)) => match self.reply_to(&request, path) {
                    Some(reply) => Input::Reply(session, reply.clone()),
                    None => break,
                },
                None if !round.statements.is_empty() || behavior.next_timer.is_none() => break,
                None => Input::Timer,
            };
            match self.driver().deliver(run, &input, time) {
                Ok(next) => behavior = next,
                Err(_) => break,
            }
        }
        round
    }
}

#[cfg(test)]
mod tests {
    use super::repeats;

    #[test]
    fn a_late_run_may_send_nothing_but_its_poll() {
        let poll = ["claim", "commit"];
        assert!(repeats(&["claim", "commit"], &poll));
        assert!(repeats(&["claim", "commit", "claim"], &poll));
        assert!(!repeats(&["claim"], &poll));
        assert!(!repeats(&["claim", "commit", "give up"], &poll));
        assert!(!repeats(&["claim"], &[]));
    }
}
