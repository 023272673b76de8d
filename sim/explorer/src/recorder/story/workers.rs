//! The third part of a story: what each worker is doing at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Outcome;
use rowlock_model::redact::mask;
use rowlock_model::schedule::Choice;
use rowlock_model::story::{Activity, ConnectionState, Life, OutputLine, WorkerState};

use super::log::Process;
use super::run::Call;
use super::subject::Narrator;

/// The number of lines of output that are kept for each worker.
const OUTPUT_LINES: usize = 40;

impl<'a> Narrator<'a> {
    pub(super) fn workers(&self) -> Vec<WorkerState> {
        let workers = self.run.log.workers.iter();
        workers.map(|worker| self.worker(worker)).collect()
    }

    fn worker(&self, worker: &Process) -> WorkerState {
        let run = self.run;
        let mut state = WorkerState {
            name: worker.name.clone(),
            output: self.output(&worker.name),
            ..WorkerState::default()
        };
        let mut started = 0;
        for (at, step) in run.log.steps.iter().enumerate() {
            if step.process() != worker.name {
                continue;
            }
            if state.life == Life::Unstarted || (step.is_start() && state.life != Life::Alive) {
                state.restarts += usize::from(state.life != Life::Unstarted);
                (state.life, started) = (Life::Alive, at);
            }
            state.life = match (step.event.choice, step.exit) {
                (Choice::Crash(_), _) => Life::Crashed(self.moment(at)),
                (_, Some(true)) => Life::Failed(self.moment(at)),
                (_, Some(false)) => Life::Exited(self.moment(at)),
                _ => state.life,
            };
        }
        let calls = Vec::from_iter(run.calls.iter().filter(|call| call.worker() == worker.name));
        let current = &calls[calls.partition_point(|call| call.start < started)..];
        state.recent = self.recent(&calls);
        if state.life == Life::Alive {
            state.next_timer = worker.next_timer.map(|due| due - self.origin);
            let activities = self.activities(current).into_iter();
            // A worker may be about to repeat a statement that has only just failed.
            let end = self.moment(run.log.steps.len() - 1);
            let failed = activities.filter(|(call, _)| {
                call.has_failed()
                    && self.moment(call.end).micros < end.micros
                    && !current.iter().any(|other| other.may_repeat(call))
            });
            state.abandoned = failed.map(|(_, activity)| activity).collect();
            let connections = BTreeSet::from_iter(current.iter().map(|call| call.connection));
            let connections = connections.into_iter();
            state.connections = connections
                .flat_map(|it| self.connection(it, current))
                .collect();
        }
        state
    }

    /// Returns the last execution of each statement among `calls`, in the order of these executions. Statements
    /// that only control a transaction are left out, unless they have failed.
    fn activities<'c>(&self, calls: &[&'c Call<'a>]) -> Vec<(&'c Call<'a>, Activity)> {
        let mut statements = BTreeMap::new();
        for call in calls.iter().filter(|call| call.is_work()) {
            let (last, count) = statements.entry(call.id).or_insert((*call, 0));
            (*last, *count) = (*call, *count + usize::from(call.start >= self.start));
        }
        let mut last = Vec::from_iter(statements.into_values());
        last.retain(|(call, _)| {
            call.has_failed()
                || self
                    .run
                    .parsed(call)
                    .any(|it| it.transaction_control().is_none())
        });
        last.sort_by_key(|(call, _)| call.start);
        Vec::from_iter(last.into_iter().map(|(call, count)| {
            let activity = Activity {
                last: self.act(call),
                reply: self.reply(call),
                count,
                is_repeated: self.is_repeated(call, count),
            };
            (call, activity)
        }))
    }

    fn recent(&self, calls: &[&Call<'a>]) -> Vec<Activity> {
        let mut all = Vec::from_iter(self.activities(calls).into_iter().map(|(_, it)| it));
        if all.iter().any(|it| it.is_repeated) {
            all.retain(|it| it.is_repeated);
            all
        } else {
            all.pop().into_iter().collect()
        }
    }

    /// Describes a connection of the running instance of a worker, which has sent `calls`. Returns nothing if the
    /// connection holds, awaits and listens for nothing.
    fn connection(&self, connection: usize, calls: &[&Call<'a>]) -> Option<ConnectionState> {
        let run = self.run;
        let steps = &run.log.steps;
        let own = Vec::from_iter(calls.iter().filter(|call| call.connection == connection));
        let last = own.last()?;
        let mut state = ConnectionState {
            number: last.sender.connection,
            ..ConnectionState::default()
        };
        let closings =
            (own[0].start..steps.len()).filter(|at| steps[*at].closed.contains(&connection));
        let closings = Vec::from_iter(closings);
        // A driver can open a new connection in the place of one that has ended.
        let mut channels = BTreeSet::new();
        let mut listened = None;
        let mut lost = None;
        // The texts that are known to have no `LISTEN` or `UNLISTEN`.
        let mut irrelevant = BTreeSet::new();
        for call in own
            .iter()
            .filter(|call| matches!(call.outcome, Some(Outcome::Done(_))))
        {
            if let Some(closing) = closings
                .iter()
                .find(|at| listened.is_some_and(|it| (it..call.start).contains(*at)))
            {
                lost = Some((*closing, std::mem::take(&mut channels)));
                listened = None;
            }
            if !irrelevant.insert(call.sql()) {
                continue;
            }
            for statement in run.parsed(call) {
                let channel = statement.tokens().get(1).and_then(|token| token.name());
                match (statement.keyword(0), channel) {
                    (Some("listen"), Some(channel)) => {
                        channels.insert(channel.to_owned());
                        (listened, lost) = (Some(call.start), None);
                    }
                    (Some("unlisten"), Some(channel)) => _ = channels.remove(channel),
                    (Some("unlisten"), None) => channels.clear(),
                    _ => continue,
                }
                irrelevant.remove(call.sql());
            }
        }
        let closing = closings
            .iter()
            .find(|at| listened.is_some_and(|it| it <= **at));
        let (ended, channels) =
            lost.map_or((closing.copied(), channels), |(at, it)| (Some(at), it));
        state.channels = channels.into_iter().collect();
        state.ended = ended
            .filter(|_| !state.channels.is_empty())
            .map(|at| self.moment(at));
        if let Some(session) = run.log.sessions.get(&connection) {
            for held in &session.holds {
                let since = own
                    .iter()
                    .rev()
                    .take_while(|call| steps[call.end].holds.contains(held));
                state
                    .holds
                    .extend(since.last().map(|call| (held.clone(), self.act(call))));
            }
            state.wait = session.wait.clone().map(|wait| (wait, self.act(last)));
        }
        let is_idle = state.channels.is_empty() && state.holds.is_empty() && state.wait.is_none();
        (!is_idle).then_some(state)
    }

    fn output(&self, worker: &str) -> Vec<OutputLine> {
        let steps = self.run.log.steps.iter().enumerate();
        let parts = steps.flat_map(|(at, step)| step.output.iter().map(move |part| (at, part)));
        let own = parts.filter(|(_, (name, _))| name == worker);
        // A secret of several lines, such as a private key, is recognizable only as a whole.
        let own = Vec::from_iter(own.map(|(at, (_, text))| (at, mask(text))));
        let lines = own
            .iter()
            .flat_map(|(at, text)| text.lines().map(move |line| (*at, line.trim_end())));
        // A worker that logs each poll would otherwise push its last error out of the list.
        let mut seen = BTreeSet::new();
        let latest = lines.rev().filter(|(_, line)| {
            !line.is_empty() && seen.insert(line.replace(|c: char| c.is_ascii_digit(), ""))
        });
        let mut lines = Vec::from_iter(latest.take(OUTPUT_LINES).map(|(at, text)| OutputLine {
            at: self.moment(at),
            text: text.to_owned(),
        }));
        lines.reverse();
        lines
    }
}
