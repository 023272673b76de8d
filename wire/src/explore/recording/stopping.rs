//! Examines what a worker would have done if Rowlock had not sent it the idle signal, which asks it
//! to shut down when it has no request outstanding and would sleep.
//!
//! A recorded history is repeated without the signal, and the worker wakes up several times. If it
//! then sends new statements, it may have [stopped too early](SearchedStatements::judge), for
//! example in a sleep before its first poll.
//!
//! The first wake-up also shows the worker's next poll. A pause can make this poll overdue, so that
//! the worker sends it before it gets the signal. A search does not cover later polls, so it need
//! not explore such a pause.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_model::note::Note;
use rowlock_program::{
    Exit, LATER_WAKEUPS, LaterStatement, SearchedStatements, StopFinding, has_rows,
};

use super::alignment::{Condition, is_preparation};
use super::effects::{effect_of, effects, kind_of, shows_change};
use super::late_run::ask;
use super::seed_comparison::bind_symbols;
use super::upkeep::{Upkeep, is_work_or_prepares_it};
use super::{Input, NodeId, ROOT, Recording};
use crate::explore::calls::RecordedCall;
use crate::explore::requests::{are_interchangeable, hash_of, listens, results, sql_of};
use crate::explore::run::{Behavior, Run, Waking, WhenIdle};
use crate::explore::tokens::Tokens;

/// The number of inputs after which a round, from one wake-up to the next sleep, is ended even if
/// the program has not slept. A program that always gets the same replies may never sleep again.
const INPUTS_MAX: usize = 64;

/// When a worker is run without its idle signal, at least one wake-up is counted for every this
/// many inputs. The number of wake-ups is limited, so this bounds the time spent on a worker that
/// never sleeps again.
const INPUTS_PER_WAKEUP: usize = 16;

/// The actions of a program from waking up until it would sleep again.
#[derive(Default)]
struct Round {
    statements: Vec<ClientRequest>,
    /// The events that it reports, without their timestamps and UUIDs.
    events: Vec<Arc<str>>,
    /// The calls that it makes to HTTP services. They are not answered.
    calls: Vec<RecordedCall>,
    has_failed: bool,
}

/// A run of a worker that continues past the end of a recorded history, because it does not get the
/// idle signal that made the recorded run shut down.
struct Sequel<'a> {
    recording: &'a Recording,
    path: &'a [NodeId],
    run: &'a mut Run,
    /// A simulated server in the initial state, which answers the statements that have no recorded
    /// reply.
    server: Option<BoxedEngine>,
    time: i64,
    /// The latest reaction of the run, or `None` if it cannot be followed any further.
    behavior: Option<Behavior>,
    outstanding: VecDeque<(usize, ClientRequest)>,
    conditions: BTreeMap<usize, Condition>,
    /// The results of [`Recording::reply_to`] so far. That reads the whole recording, and a worker
    /// sends the same few requests after each wake-up.
    known_replies: Vec<(ClientRequest, Option<&'a ClientReply>)>,
    inputs: usize,
    /// Whether the run has ended for a reason other than its own behavior, such as a time limit.
    is_lost: bool,
}

impl<'a> Sequel<'a> {
    /// Continues `run` from its latest reaction, `behavior`, at `time`. The events in that reaction
    /// are dropped, because they belong to the recorded history and not to the continuation.
    fn new(
        recording: &'a Recording,
        path: &'a [NodeId],
        run: &'a mut Run,
        mut behavior: Behavior,
        time: i64,
    ) -> Sequel<'a> {
        run.when_idle = WhenIdle::Return;
        behavior.events.clear();
        Sequel {
            recording,
            path,
            run,
            server: None,
            time,
            behavior: Some(behavior),
            outstanding: VecDeque::new(),
            conditions: BTreeMap::new(),
            known_replies: Vec::new(),
            inputs: 0,
            is_lost: false,
        }
    }

    fn recorded_reply(&mut self, request: &ClientRequest) -> Option<&'a ClientReply> {
        let mut known = self.known_replies.iter();
        if let Some((_, reply)) = known.find(|(sent, _)| are_interchangeable(sent, request)) {
            return *reply;
        }
        let reply = self.recording.reply_to(request, self.path);
        self.known_replies.push((request.clone(), reply));
        reply
    }

    /// Returns a recorded reply that fits `request`. If there is none, asks the simulated server,
    /// which has the initial rows. Returns `None` if that fails too.
    fn reply(&mut self, session: usize, request: &ClientRequest) -> Option<ClientReply> {
        let recorded = self.recorded_reply(request).cloned();
        let condition = self.conditions.entry(session).or_default();
        let reply = recorded.or_else(|| {
            let mut reply = ask(&mut **self.server.as_mut()?, &condition.settings, request)?;
            condition.adapt(&mut reply);
            Some(reply)
        })?;
        condition.note_reply(request, &reply);
        Some(reply)
    }

    /// Answers the worker's requests and fires its timers until it has sent statements and would
    /// sleep again. Returns what it has done in that time.
    fn next_round(&mut self) -> Round {
        let mut round = Round::default();
        for _ in 0..INPUTS_MAX {
            let Some(mut behavior) = self.behavior.take() else {
                break;
            };
            round
                .events
                .extend(behavior.events.drain(..).map(|line| line.masked()));
            round.calls.append(&mut behavior.calls);
            round.has_failed |= !matches!(behavior.exit, None | Some(Exit::Success));
            let waking = std::mem::take(&mut behavior.waking);
            if behavior.exit.is_some() || matches!(waking, Waking::Never | Waking::Unknown) {
                break;
            }
            self.time += waking.micros();
            for (session, request) in behavior.requests.drain(..) {
                // A pool tests a connection with a request that has no statement.
                if !sql_of(&request).trim().is_empty() {
                    round.statements.push(request.clone());
                }
                self.outstanding.push_back((session, request));
            }
            let input = match self.outstanding.pop_front() {
                Some((session, request)) => match self.reply(session, &request) {
                    Some(reply) => Input::Reply(session, reply),
                    None => break,
                },
                None if behavior.next_timer.is_none() => break,
                None if round.statements.is_empty() => Input::Timer,
                None => {
                    self.behavior = Some(behavior);
                    break;
                }
            };
            self.inputs += 1;
            self.behavior = self
                .recording
                .driver()
                .deliver(self.run, &input, self.time)
                .ok();
            self.is_lost = self.behavior.is_none();
        }
        round
    }

    /// Lets the worker wake up `LATER_WAKEUPS` times, and returns the statements and HTTP calls
    /// that it sends, apart from connection upkeep such as pings. Returns `None` if the run breaks
    /// off in its first round, or a limit has been reached.
    fn later_statements(mut self) -> Option<Vec<LaterStatement<u64>>> {
        let dialect = self.recording.greeting.dialect;
        self.server = self
            .recording
            .server
            .as_ref()
            .map(|server| server.clone_boxed());
        let mut later = Vec::new();
        let mut wakeup = 0;
        while wakeup < LATER_WAKEUPS && self.behavior.is_some() {
            let round = self.next_round();
            let statements = round.statements.into_iter();
            // Preparing a statement counts as sending it, because the run may end before it
            // executes the statement.
            let is_work = |sent: &ClientRequest| is_work_or_prepares_it(sent, dialect);
            later.extend(statements.filter(is_work).map(|sent| LaterStatement {
                kind: kind_of(&sent, dialect),
                sql: sql_of(&sent).into(),
                wakeup,
            }));
            later.extend(round.calls.iter().map(|call| LaterStatement {
                kind: hash_of(call.form()),
                sql: Arc::clone(&call.line),
                wakeup,
            }));
            if self.is_lost && (wakeup == 0 || self.recording.limits.must_stop()) {
                return None;
            }
            wakeup = (wakeup + 1).max(self.inputs / INPUTS_PER_WAKEUP);
        }
        Some(later)
    }
}

/// Returns whether `sent` consists of one or more repetitions of `poll`. The last repetition may be
/// incomplete, because a worker that makes up for many missed polls is not run until it has
/// finished them.
fn repeats<T: PartialEq>(sent: &[T], poll: &[T]) -> bool {
    !poll.is_empty()
        && sent.len() >= poll.len()
        && sent.chunks(poll.len()).all(|part| poll.starts_with(part))
}

impl Recording {
    /// Returns whether the program has received the idle signal, which asks a worker to shut down,
    /// in some recorded run.
    pub(in crate::explore) fn stops_when_idle(&self) -> bool {
        self.steps().any(|step| step.behavior.is_told_idle)
    }

    fn is_told_idle(&self, id: NodeId) -> bool {
        let step = self.nodes[id].step.as_ref();
        step.is_some_and(|step| step.behavior.is_told_idle)
    }

    /// Returns the hashes of the program's actions in all recorded runs, ignoring their values.
    /// Each run is included only up to the point at which the program begins to repeat its poll for
    /// the timer ticks that it missed during a pause.
    pub(super) fn effects_without_backlog(&self) -> HashSet<u64> {
        let mut found = HashSet::new();
        let mut pending = vec![ROOT];
        while let Some(id) = pending.pop() {
            let node = &self.nodes[id];
            if let Some(step) = &node.step
                && !step.behavior.is_catching_up
            {
                found.extend(effects(&step.behavior, false));
                pending.extend(node.children.values().copied());
            }
        }
        found
    }

    /// Shortens a history in which the worker gets the idle signal while it repeats its poll for
    /// the timer ticks that it has missed. The result ends just after the last statement that is
    /// new in the history. The rest are later polls, which a search does not cover, and their
    /// number depends on the length of each pause.
    ///
    /// The history stays whole if its end has an action that is not in
    /// [`covered`](Self::effects_without_backlog), such as a statement of the shutdown. No other
    /// history could reveal a timeout around that action.
    pub(super) fn without_missed_polls(
        &self,
        mut path: Vec<NodeId>,
        covered: &HashSet<u64>,
    ) -> Vec<NodeId> {
        let is_covered = |id: &NodeId| {
            let mut behavior = self.recorded(*id).behavior.clone();
            behavior.exit = None;
            effects(&behavior, false)
                .iter()
                .all(|effect| covered.contains(effect))
        };
        let is_catching_up = |id: &NodeId| self.recorded(*id).behavior.is_catching_up;
        if let Some(end) = path.iter().position(is_catching_up)
            && path[end..].iter().any(|id| self.is_told_idle(*id))
            && path[end..].iter().all(is_covered)
        {
            let mut known = HashSet::new();
            let mut length = 0;
            for (at, id) in path[..end].iter().enumerate() {
                let behavior = &self.recorded(*id).behavior;
                for effect in effects(behavior, true) {
                    if known.insert(effect) {
                        length = at + 1;
                    }
                }
            }
            // Keep one more step, because the reaction to the last new statement's reply can still
            // depend on the time.
            path.truncate(end.min(length + 1));
        }
        path
    }

    /// Returns a note if the worker got the idle signal during a sleep, and then woke up and did
    /// more work. The sleep was then in the middle of a job, and not between two polls.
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
                 work, but may have left further jobs in the queue; to avoid that, let it wait for \
                 the idle signal only between its polls",
                self.name
            ))
        })
    }

    /// Returns a note if the worker got the idle signal without sleeping, because it kept getting
    /// the same reply to the same statement. That usually means that it makes up for missed polls.
    /// But a loop that does real work looks the same, as when it deletes one row at a time without
    /// `RETURNING`.
    pub(in crate::explore) fn note_on_backlog(&self) -> Option<Note> {
        let mut behaviors = self.steps().map(|step| &step.behavior);
        let applies = behaviors.any(|behavior| behavior.is_catching_up && behavior.is_told_idle);
        applies.then(|| {
            Note::assumption(format!(
                "`{}` counted as idle while it kept getting the same reply to the same statement; \
                 if that loop does work, raise `--program-repeats`",
                self.name
            ))
        })
    }

    /// Finds out whether the idle signal has always stopped the worker before some of its work. To
    /// that end, the worker is run again without the signal, once for each distinct set of
    /// statements after which it has stopped. Returns the most serious finding.
    pub(in crate::explore) fn examine_stops(&self) -> Option<StopFinding> {
        if !self.stops_when_idle() {
            return None;
        }
        if self.has_only_listened() {
            return Some(StopFinding::TooEarly(format!(
                "`{}` was told in every run that it is idle, and stopped before it had received a \
                 notification or done any work",
                self.name
            )));
        }
        let mut searched = SearchedStatements::new(self.kinds_sent(0..self.nodes.len()));
        for (_, request, reply) in (0..self.nodes.len()).filter_map(|id| self.exchange_before(id)) {
            if let Some(result) = results(&reply.response).last()
                && !is_preparation(request)
            {
                searched.note_result(kind_of(request, self.greeting.dialect), result);
            }
        }
        let mut examined = HashSet::new();
        let mut worst = None;
        for id in (0..self.nodes.len()).filter(|id| self.is_told_idle(*id)) {
            let path = self.path_to(id).split_off(1);
            let is_first = path.iter().find(|id| self.is_told_idle(**id)) == Some(&id);
            let mut kinds = Vec::from_iter(self.kinds_sent(path[..path.len() - 1].iter().copied()));
            kinds.sort_unstable();
            if !is_first || !examined.insert(hash_of(kinds)) {
                continue;
            }
            let finding = match self
                .without_signal(&path, |sequel| sequel.later_statements())
                .flatten()
            {
                Some(later) => searched.judge(&self.name, &later),
                None => Some(StopFinding::Unknown(self.name.clone())),
            };
            worst = worst.max(finding);
            if matches!(worst, Some(StopFinding::TooEarly(_))) {
                break;
            }
        }
        worst
    }

    /// Returns whether the program has sent `LISTEN`, but in no recorded run has received a
    /// notification, changed a row, reported an event or called a service.
    fn has_only_listened(&self) -> bool {
        let behaviors = || self.steps().map(|step| &step.behavior);
        let mut requests = behaviors().flat_map(|behavior| &behavior.requests);
        let mut edges = self.nodes.iter().filter_map(|node| node.parent.as_ref());
        requests.any(|(_, request)| listens(request))
            && !edges.any(|(_, input)| shows_change(input))
            && behaviors().all(|behavior| behavior.events.is_empty() && behavior.calls.is_empty())
    }

    /// Returns a hash for each database request and HTTP call in the steps of `nodes`. Requests
    /// that differ only in their values have the [same hash](kind_of).
    fn kinds_sent(&self, nodes: impl Iterator<Item = NodeId>) -> HashSet<u64> {
        let steps = nodes.filter_map(|id| self.nodes[id].step.as_ref());
        let dialect = self.greeting.dialect;
        let mut kinds = HashSet::new();
        for step in steps {
            let requests = step.behavior.requests.iter();
            kinds.extend(requests.map(|(_, sent)| kind_of(sent, dialect)));
            kinds.extend(step.behavior.calls.iter().map(|call| hash_of(call.form())));
        }
        kinds
    }

    /// Returns a recorded reply to a request that differs from `request` at most in its parameters,
    /// timestamps and UUIDs. A successful reply without rows is preferred, so that a poll finds no
    /// further job. Otherwise, the latest reply in the history `path` is preferred.
    fn reply_to(&self, request: &ClientRequest, path: &[NodeId]) -> Option<&ClientReply> {
        let candidates = path.iter().rev().copied().chain(0..self.nodes.len());
        let exchanges = candidates.filter_map(|id| self.exchange_before(id));
        let fitting = exchanges.filter(|(_, sent, _)| are_interchangeable(sent, request));
        let mut replies = fitting.map(|(.., reply)| reply);
        let is_empty = |reply: &&ClientReply| {
            reply.response.error().is_none() && !results(&reply.response).iter().any(has_rows)
        };
        replies.clone().find(is_empty).or_else(|| replies.next())
    }

    /// Returns whether a late run, which repeats the history `path` with long pauses, differs from
    /// it only because the worker's next poll is overdue. Such a difference can be ignored, because
    /// a search does not cover later polls.
    ///
    /// That is the case if the recorded run has nothing left to do but get the idle signal and
    /// exit, and the late run only repeats the poll that would have followed the worker's next
    /// sleep. `late` is the late run's reaction at `time` in the step with the index `at`.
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
        let poll = self.without_signal(path, |mut sequel| sequel.next_round());
        let poll = poll.unwrap_or_default();
        let round = Sequel::new(self, path, run, late.clone(), time).next_round();
        repeats(&work(&round), &work(&poll))
            && round.events.iter().all(|event| poll.events.contains(event))
            && round.calls.is_empty()
            && !round.has_failed
    }

    /// Repeats the history `path` in a new run, but withholds the idle signal in its last step, and
    /// passes that run to `follow`. Returns `None` if the history cannot be repeated.
    fn without_signal<T>(
        &self,
        path: &[NodeId],
        follow: impl FnOnce(Sequel<'_>) -> T,
    ) -> Option<T> {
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
        let time = self.nodes[*last].time;
        Some(follow(Sequel::new(self, path, &mut run, behavior, time)))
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
