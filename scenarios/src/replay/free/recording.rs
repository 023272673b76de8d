//! Splits a schedule into the requests of each process, and the cues that suggest their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::schedule::{Choice, Event};
use rowlock_model::{Outcome, Property};

use super::program::{Client, Expectation, Program, Recorded, Request, RequestKind};
use super::round::{Cue, Patience};
use crate::pinned::{Expected, Pinned, PinnedAction, PinnedEvent};
use crate::replay::signals::local_action;
use crate::scenario::Case;
use crate::schedule::ScheduleFile;
use crate::script::Script;

/// Stands for the session of a request that uses none.
const NO_SESSION: usize = usize::MAX;

/// A schedule, prepared for free running.
#[derive(Default)]
pub(super) struct Recording {
    pub(super) clients: Vec<Client>,
    pub(super) cues: Vec<Cue>,
    /// The index of the request in flight, by process and session.
    in_flight: BTreeMap<(usize, usize), usize>,
    /// The processes with a lost connection that the server has not detected yet, once for each
    /// connection.
    orphans: Vec<usize>,
}

/// What a schedule records about a statement at one event.
enum Status {
    Completed(Expectation),
    Blocked,
    Preempted,
}

impl Recording {
    pub(super) fn from_file(file: &ScheduleFile) -> Recording {
        let mut recording = Recording::default();
        for process in &file.processes {
            recording.clients.push(Client {
                label: process.label.clone(),
                isolation: process.isolation.unwrap_or(file.isolation),
                connect: process.connect.clone(),
                sessions: process.sessions,
                program: Program::Recorded(Recorded::default()),
            });
        }
        for (at, event) in file.schedule.events.iter().enumerate() {
            recording.add_file_event(file, at, event);
        }
        // Any other counterexample can end before a waiter that has its lock resumes.
        if *file.property != *Property::Stuck.name() {
            for ((process, _), index) in std::mem::take(&mut recording.in_flight) {
                recording.recorded(process).requests[index].expected = Expectation::Any;
            }
        }
        recording
    }

    pub(super) fn from_pinned(case: &Case, pinned: &Pinned) -> Recording {
        let mut recording = Recording::default();
        for process in &pinned.processes {
            let script = Script::for_process(process, case.database);
            let program = Program::Recorded(Recorded {
                script: script.map(|script| (script.clone(), script.start())),
                ..Recorded::default()
            });
            recording.clients.push(Client::new(process, program));
        }
        for (at, event) in pinned.events.iter().enumerate() {
            recording.add_pinned_event(pinned, at, event);
        }
        recording
    }

    fn add_file_event(&mut self, file: &ScheduleFile, at: usize, event: &Event) {
        if let Choice::Advance(_) = event.choice {
            return self.cues.push(Cue::Advance(event.choice.clock_advance()));
        }
        let (process, mut session) = self.find_session(file, &event.actor);
        if event.statement.as_ref().and_then(local_action).is_some() {
            session = NO_SESSION;
        }
        match (event.choice, &event.statement) {
            (Choice::Step(..), Some(statement)) => {
                self.add_request(process, session, RequestKind::Send(statement.clone()), at);
            }
            (Choice::LoseConnection(_, _, loss), Some(statement)) => {
                self.cues.push(Cue::Lose(process, loss));
                self.add_request(process, session, RequestKind::Send(statement.clone()), at);
                self.orphans.push(process);
                return self.update(process, session, Status::Completed(Expectation::Any), at);
            }
            (Choice::Step(..) | Choice::LoseConnection(..) | Choice::Cancel(..), _) => return,
            (Choice::Crash(_), _) => {
                let sessions = usize::from(self.clients[process].sessions);
                self.orphans.extend(std::iter::repeat_n(process, sessions));
                return self.crash(process);
            }
            (Choice::DetectDisconnect(_), _) => {
                match self.orphans.iter().position(|owner| *owner == process) {
                    Some(orphan) => {
                        self.orphans.remove(orphan);
                        self.cues.push(Cue::Notice(process));
                    }
                    None => self.add_close(process, session, at),
                }
                return;
            }
            (Choice::RunLate(_), _) => return self.cues.push(Cue::Late(process)),
            (Choice::Kill(_), _) => self.cues.push(Cue::Kill(process, session)),
            (Choice::Expire(_), _) => self.cues.push(Cue::Await(process, Patience::Timeout)),
            _ => {}
        }
        let status = match &event.outcome {
            Some(Outcome::Waits(_)) => Status::Blocked,
            Some(Outcome::Pauses(_)) => Status::Preempted,
            Some(outcome) => Status::Completed(Expectation::Outcome(outcome.clone())),
            None => Status::Completed(Expectation::Any),
        };
        self.update(process, session, status, at);
    }

    fn add_pinned_event(&mut self, pinned: &Pinned, at: usize, event: &PinnedEvent) {
        let status = |expected: &Expected| match expected {
            Expected::Waits(_) => Status::Blocked,
            Expected::Pauses(_) => Status::Preempted,
            expected => Status::Completed(Expectation::Pinned(expected.clone())),
        };
        let own_status = status(&event.expected.own_outcome);
        match event.action {
            PinnedAction::Step(process, step) | PinnedAction::Lose(process, step, _) => {
                if let PinnedAction::Lose(_, _, loss) = event.action {
                    self.cues.push(Cue::Lose(process, loss));
                }
                let session = usize::from(pinned.processes[process].steps()[step].session);
                self.add_request(
                    process,
                    session,
                    RequestKind::Step(step, event.selection),
                    at,
                );
                self.update(process, session, own_status, at);
            }
            PinnedAction::Observe(_) => {}
            PinnedAction::Advance(by) => self.cues.push(Cue::Advance(by)),
            PinnedAction::Crash(process) => self.crash(process),
            PinnedAction::Notice(process) => self.cues.push(Cue::Notice(process)),
            PinnedAction::Kill(s) => self.cues.push(Cue::Kill(s.process, s.session.into())),
            PinnedAction::Late(s) => self.cues.push(Cue::Late(s.process)),
            PinnedAction::Expire(s) => {
                self.cues.push(Cue::Await(s.process, Patience::Timeout));
                self.update(s.process, s.session.into(), own_status, at);
            }
            PinnedAction::Deadlock(s)
            | PinnedAction::Resume(s)
            | PinnedAction::Continue(s)
            | PinnedAction::Route(s, _) => self.update(s.process, s.session.into(), own_status, at),
        }
        for (s, _, expected) in &event.expected.resumed {
            self.update(s.process, s.session.into(), status(expected), at);
        }
    }

    /// Returns the process and the zero-based session that a label such as `worker/2` denotes,
    /// adding the process if the file does not declare it.
    fn find_session(&mut self, file: &ScheduleFile, actor: &Arc<str>) -> (usize, usize) {
        let numbered = actor
            .rsplit_once('/')
            .and_then(|(label, number)| Some((label, number.parse::<u8>().ok()?.checked_sub(1)?)));
        let is_process = self.clients.iter().any(|client| client.label == *actor);
        let (label, session) = numbered.filter(|_| !is_process).unwrap_or((actor, 0));
        let found = self.clients.iter().position(|c| *c.label == *label);
        let process = found.unwrap_or_else(|| {
            self.clients.push(Client {
                label: label.into(),
                isolation: file.isolation,
                connect: None,
                sessions: 1,
                program: Program::Recorded(Recorded::default()),
            });
            self.clients.len() - 1
        });
        (process, usize::from(session))
    }

    fn recorded(&mut self, process: usize) -> &mut Recorded {
        match &mut self.clients[process].program {
            Program::Recorded(recorded) => recorded,
            Program::Scripted(_) => unreachable!("a recording has only recorded programs"),
        }
    }

    fn add_request(&mut self, process: usize, session: usize, kind: RequestKind, at: usize) {
        let requests = &mut self.recorded(process).requests;
        requests.push_back(Request {
            session,
            kind,
            expected: Expectation::Any,
            sent_at: at,
            completed_at: None,
        });
        let index = requests.len() - 1;
        self.in_flight.insert((process, session), index);
        self.cues.push(Cue::Turn(process));
    }

    fn add_close(&mut self, process: usize, session: usize, at: usize) {
        self.add_request(process, session, RequestKind::Close, at);
        self.update(process, session, Status::Completed(Expectation::Any), at);
    }

    fn crash(&mut self, process: usize) {
        self.in_flight.retain(|(owner, _), _| *owner != process);
        self.cues.push(Cue::Crash(process));
    }

    /// Records the status of the statement that a session has in flight, if any.
    fn update(&mut self, process: usize, session: usize, status: Status, at: usize) {
        let Some(&index) = self.in_flight.get(&(process, session)) else {
            return;
        };
        let (expected, completed_at, patience) = match status {
            Status::Completed(expected) => (expected, Some(at), Patience::Result),
            Status::Blocked => (Expectation::Blocked, None, Patience::Block),
            Status::Preempted => (Expectation::Any, None, Patience::Preemption),
        };
        let request = &mut self.recorded(process).requests[index];
        request.expected = expected;
        request.completed_at = completed_at;
        if completed_at.is_some() {
            self.in_flight.remove(&(process, session));
        }
        self.cues.push(Cue::Await(process, patience));
    }
}

/// Returns `cues` with each statement that blocks moved to the point where it resumes, overlapping
/// the statement before that point. A late start often has the same effect as a late wake-up, and
/// it is under the client's control.
pub(super) fn postpone_waiters(cues: &[Cue]) -> Vec<Cue> {
    let mut result = Vec::new();
    let mut postponed = Vec::new();
    for (at, &cue) in cues.iter().enumerate() {
        if let Cue::Await(process, patience) = cue {
            let awaits = |cue: &Cue| matches!(cue, Cue::Await(other, _) if *other == process);
            let resumes = cues[at + 1..].iter().any(awaits);
            if patience == Patience::Block && resumes && result.last() == Some(&Cue::Turn(process))
            {
                result.pop();
                postponed.push(process);
                continue;
            }
            if let Some(index) = postponed.iter().position(|other| *other == process) {
                postponed.remove(index);
                if let Some(Cue::Await(_, previous)) = result.last_mut() {
                    *previous = Patience::Preemption;
                }
                result.push(Cue::Turn(process));
            }
        }
        result.push(cue);
    }
    result
}
