//! One free run of several processes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rowlock_model::schedule::{Loss, SessionId, Statement};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::{DbError, ErrorClass, Outcome};

use super::FreeHarness;
use super::program::{Client, Next, Shared};
use super::random::Random;
use crate::harness::{Completion, StatementResult};
use crate::replay::ReplayError;
use crate::replay::server_ids::IdMap;
use crate::replay::session_table::to_outcome;
use crate::replay::signals::is_notification_wait;
use crate::script::PropertyEvent;

/// The maximum number of actions in a round, which ends processes that repeat forever.
const MAX_ACTIONS: usize = 2_000;

/// How long nothing must happen before the server is asked whether all statements are blocked.
const STALL_TIME: Duration = Duration::from_millis(300);

/// The maximum time that a round waits for anything to happen after its last cue.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time that a cue waits for a statement that is expected to complete.
const RESULT_TIME: Duration = Duration::from_millis(100);

/// An instruction that influences a round. Cues are followed in order. The numbers are zero-based
/// indexes of processes and of their sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cue {
    /// Lets a process make one request. While such a cue remains, processes act only on their turn.
    Turn(usize),
    /// Waits a limited time until a process has used its turns and received its results.
    Await(usize, Patience),
    /// Waits until the processes together have sent this many statements, or cannot send more.
    AfterStatements(usize),
    /// Lets this much time pass on the server, which takes real time unless its clock can be set.
    Advance(Duration),
    /// Stops a process. Its connections stay open until [`Cue::Notice`] or after the last cue.
    Crash(usize),
    /// Loses the connection during the next statement of a process. It stays open as after a crash.
    Lose(usize, Loss),
    /// Sends a statement that was lost with [`Loss::StillRunning`].
    Late(usize),
    /// Closes the lost connections of a process.
    Notice(usize),
    /// Terminates a session on the server.
    Kill(usize, usize),
}

/// What a [`Cue::Await`] waits for, which determines its time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// The statement is expected to complete.
    Result,
    /// The statement is expected to block.
    Block,
    /// The next request should overtake the statement.
    Preemption,
    /// A timeout of the server is expected to fire.
    Timeout,
}

/// The random delays of a round.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The seed of the delays.
    pub seed: u64,
    /// The maximum delay before a request that is not ordered by a cue.
    pub max_delay: Duration,
}

/// The way in which a round ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundEnd {
    /// Every process has finished, has crashed or is idle.
    Finished,
    /// Every statement in flight is blocked, and no process can act.
    Stalled,
    /// A limit was reached, or a result differed from the recorded one.
    Abandoned,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// `None` until the session is opened, and after it is closed or lost.
    id: Option<SessionId>,
    is_busy: bool,
    /// Whether its request is a wait for a notification, which the server does not report.
    is_listening: bool,
    is_killed: bool,
}

#[derive(Debug)]
struct Participant {
    client: Client,
    slots: Vec<Slot>,
    turns: usize,
    ready_at: Instant,
    /// How the connection is lost during the next statement.
    loss: Option<Loss>,
    is_finished: bool,
}

impl Participant {
    /// Returns whether the process has a turn to use or a result to receive.
    fn has_work(&self) -> bool {
        (self.turns > 0 && !self.is_finished) || self.slots.iter().any(|slot| slot.is_busy)
    }
}

/// A connection that its client has given up, but that is still open.
#[derive(Debug)]
struct Orphan {
    process: usize,
    id: SessionId,
    late: Option<Statement>,
    /// When to close the connection if no cue does.
    close_at: Instant,
}

/// One free run. The caller prepares the database before it and closes the sessions after it.
pub struct Round<'a> {
    pub(super) harness: &'a mut dyn FreeHarness,
    participants: Vec<Participant>,
    orphans: Vec<Orphan>,
    cues: VecDeque<Cue>,
    /// The time limit of the current cue, once it has begun to wait.
    cue_deadline: Option<Instant>,
    random: Random,
    max_delay: Duration,
    shared: Shared,
    /// The property events that the caller has not consumed, each with its process.
    pub(super) events: Vec<(usize, PropertyEvent)>,
    deadlock_victim: Option<usize>,
    actions: usize,
    statements: usize,
    last_activity: Instant,
    killed_in_flight: bool,
}

impl std::fmt::Debug for Round<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Round")
            .field("participants", &self.participants)
            .field("cues", &self.cues)
            .finish_non_exhaustive()
    }
}

impl<'a> Round<'a> {
    /// Opens the sessions of `clients`.
    ///
    /// # Errors
    /// Fails if a session cannot be opened.
    pub fn open(
        harness: &'a mut dyn FreeHarness,
        clients: &[Client],
        cues: &[Cue],
        timing: Timing,
    ) -> Result<Round<'a>, ReplayError> {
        let mut round = Round {
            harness,
            participants: Vec::new(),
            orphans: Vec::new(),
            cues: cues.iter().copied().collect(),
            cue_deadline: None,
            random: Random(timing.seed),
            max_delay: timing.max_delay,
            shared: Shared {
                random: Random(!timing.seed),
                ..Shared::default()
            },
            events: Vec::new(),
            deadlock_victim: None,
            actions: 0,
            statements: 0,
            last_activity: Instant::now(),
            killed_in_flight: false,
        };
        for (process, client) in clients.iter().enumerate() {
            round.participants.push(Participant {
                client: client.clone(),
                slots: Vec::new(),
                turns: 0,
                ready_at: Instant::now(),
                loss: None,
                is_finished: false,
            });
            for session in 0..client.sessions {
                round.session(process, session.into())?;
            }
        }
        for process in 0..clients.len() {
            round.delay(process);
        }
        round.last_activity = Instant::now();
        Ok(round)
    }

    /// Runs the round to its end.
    ///
    /// # Errors
    /// Fails if the harness fails or an expression cannot be evaluated.
    pub fn run(&mut self) -> Result<RoundEnd, ReplayError> {
        loop {
            if let Some(end) = self.advance()? {
                return Ok(end);
            }
        }
    }

    /// Returns whether a session was terminated with a statement in flight. Such a statement may
    /// have taken effect although its client saw an error.
    pub fn killed_in_flight(&self) -> bool {
        self.killed_in_flight
    }

    /// Returns the index of the first process whose statement was aborted to break a deadlock.
    pub fn deadlock_victim(&self) -> Option<usize> {
        self.deadlock_victim
    }

    pub(super) fn set_server_ids(&mut self, ids: &[(ServerIdKind, i64)]) {
        self.shared.ids = IdMap::new(ids);
    }

    /// Returns whether the processes still act in turns.
    pub(super) fn is_guided(&self) -> bool {
        let orders = |cue: &Cue| matches!(cue, Cue::Turn(_) | Cue::Await(..));
        self.cues.iter().any(orders)
    }

    /// Returns whether all processes have finished, apart from statements that must stay blocked.
    pub(super) fn is_blocked_as_recorded(&self) -> bool {
        let mut participants = self.participants.iter();
        participants.all(|p| p.is_finished || p.client.program.is_blocked_as_recorded())
    }

    /// Runs until a statement completes, which returns `None`, or until the round ends.
    pub(super) fn advance(&mut self) -> Result<Option<RoundEnd>, ReplayError> {
        loop {
            let mut has_acted = self.follow_cues()?;
            for process in 0..self.participants.len() {
                has_acted |= self.act(process)?;
            }
            if self.shared.has_deviated || self.actions > MAX_ACTIONS {
                return Ok(Some(RoundEnd::Abandoned));
            }
            if has_acted {
                self.last_activity = Instant::now();
                continue;
            }
            let is_finished = self.participants.iter().all(|p| p.is_finished);
            if is_finished && self.cues.is_empty() && self.orphans.is_empty() {
                self.harness.await_disconnects()?;
                return Ok(Some(RoundEnd::Finished));
            }
            let timer = self.next_timer();
            let until_timer = timer.map(|at| at.saturating_duration_since(Instant::now()));
            let timeout = until_timer.map_or(STALL_TIME, |time| time.min(STALL_TIME));
            if let Some(completion) = self.harness.poll(timeout) {
                self.complete(completion)?;
                self.follow_cues()?;
                self.last_activity = Instant::now();
                return Ok(None);
            }
            if self.cue_deadline.is_some() || self.last_activity.elapsed() < STALL_TIME {
                continue;
            }
            if timer.is_none() && self.is_stalled()? {
                if self.cues.pop_front().is_none() {
                    let is_done = |p: &Participant| p.is_finished || p.client.program.is_idle();
                    return Ok(Some(if self.participants.iter().all(is_done) {
                        RoundEnd::Finished
                    } else {
                        RoundEnd::Stalled
                    }));
                }
            } else if self.last_activity.elapsed() > IDLE_TIMEOUT {
                return Ok(Some(RoundEnd::Abandoned));
            }
        }
    }

    /// Returns the earliest time at which something happens without a result from the server.
    fn next_timer(&self) -> Option<Instant> {
        let active = self.participants.iter().filter(|p| !p.is_finished);
        let delays = active.map(|p| p.ready_at);
        // A delay that ended before the last action has already been handled.
        let delays = delays.filter(|at| *at > self.last_activity);
        let orphans = self.orphans.iter().filter(|_| self.cues.is_empty());
        let closes = orphans.map(|orphan| orphan.close_at);
        delays.chain(closes).chain(self.cue_deadline).min()
    }

    fn is_stalled(&mut self) -> Result<bool, ReplayError> {
        let blocked = self.harness.blocked()?;
        let slots = self.participants.iter().flat_map(|p| &p.slots);
        let mut busy = slots.filter(|slot| slot.is_busy && !slot.is_listening);
        Ok(busy.all(|slot| blocked.iter().any(|b| Some(b.session) == slot.id)))
    }

    /// Follows cues until one has to wait. Returns whether anything happened.
    fn follow_cues(&mut self) -> Result<bool, ReplayError> {
        let mut has_acted = false;
        while let Some(&cue) = self.cues.front() {
            if !self.follow(cue)? {
                return Ok(has_acted);
            }
            self.cues.pop_front();
            self.cue_deadline = None;
            has_acted = true;
        }
        let now = Instant::now();
        Ok(self.close_orphans(|orphan| orphan.close_at <= now)? || has_acted)
    }

    /// Carries out a cue. Returns false if it has to wait.
    fn follow(&mut self, cue: Cue) -> Result<bool, ReplayError> {
        match cue {
            Cue::Turn(process) => self.participants[process].turns += 1,
            Cue::Await(process, patience) => {
                if self.participants[process].has_work() {
                    let limit = match patience {
                        Patience::Result => RESULT_TIME,
                        Patience::Block => Duration::from_millis(3) + self.max_delay,
                        Patience::Preemption => self.random.delay(self.max_delay),
                        Patience::Timeout => Duration::from_secs(2),
                    };
                    return Ok(self.has_waited(limit));
                }
            }
            Cue::AfterStatements(count) => {
                let is_finished = self.participants.iter().all(|p| p.is_finished);
                return Ok(self.statements >= count || is_finished);
            }
            Cue::Advance(by) => return self.pass_time(by),
            Cue::Crash(process) => {
                self.participants[process].is_finished = true;
                for session in 0..self.participants[process].slots.len() {
                    self.abandon(process, session, None);
                }
            }
            Cue::Lose(process, loss) => self.participants[process].loss = Some(loss),
            Cue::Late(process) => {
                for orphan in self.orphans.iter_mut().filter(|o| o.process == process) {
                    if let Some(statement) = orphan.late.take() {
                        self.harness.send(orphan.id, &statement)?;
                    }
                }
            }
            Cue::Notice(process) => {
                self.close_orphans(|orphan| orphan.process == process)?;
                self.harness.await_disconnects()?;
            }
            Cue::Kill(process, session) => {
                if let Some(slot) = self.participants[process].slots.get_mut(session)
                    && let Some(id) = slot.id
                {
                    slot.is_killed = true;
                    self.killed_in_flight |= slot.is_busy;
                    self.harness.kill(id)?;
                }
            }
        }
        Ok(true)
    }

    /// Carries out a [`Cue::Advance`]. Returns false if it has to wait.
    fn pass_time(&mut self, by: Duration) -> Result<bool, ReplayError> {
        let mut real = by;
        if self.harness.has_settable_clock() {
            // The earlier requests must reach the server before its clock jumps.
            let waits =
                self.cue_deadline.is_some() || self.participants.iter().any(Participant::has_work);
            real = by.min(if waits { RESULT_TIME } else { Duration::ZERO });
        }
        if !real.is_zero() && !self.has_waited(real) {
            return Ok(false);
        }
        if real < by {
            self.harness.advance(by.saturating_sub(real))?;
        }
        self.shared.advanced_micros += by.as_micros() as i64;
        Ok(true)
    }

    /// Returns whether the current cue has waited for `limit`. The limit of its first call counts.
    fn has_waited(&mut self, limit: Duration) -> bool {
        let now = Instant::now();
        let is_first = self.cue_deadline.is_none();
        let deadline = *self.cue_deadline.get_or_insert(now + limit);
        // The first call always waits, so that a process can take the turn that it was just given.
        !is_first && now >= deadline
    }

    fn close_orphans(&mut self, is_due: impl Fn(&Orphan) -> bool) -> Result<bool, ReplayError> {
        let due: Vec<Orphan> = self.orphans.extract_if(.., |o| is_due(o)).collect();
        for orphan in &due {
            self.harness.disconnect(orphan.id)?;
        }
        Ok(!due.is_empty())
    }

    /// Lets a process perform its next action. Returns whether there was one.
    fn act(&mut self, process: usize) -> Result<bool, ReplayError> {
        let is_guided = self.is_guided();
        let participant = &mut self.participants[process];
        if participant.is_finished || Instant::now() < participant.ready_at {
            return Ok(false);
        }
        // Mark the delay as handled, even if the process cannot act yet.
        participant.ready_at = participant.ready_at.min(self.last_activity);
        let has_turn = !is_guided || participant.turns > 0;
        let program = &mut participant.client.program;
        let next = program.next(process, has_turn, &mut self.shared)?;
        let uses_turn = match next {
            Next::Wait | Next::Finished => false,
            Next::Work(_) => program.is_recorded(),
            Next::Send(..) | Next::Close(_) | Next::Stop | Next::Local => true,
        };
        participant.turns = participant.turns.saturating_sub(uses_turn.into());
        match next {
            Next::Wait => return Ok(false),
            Next::Local => {}
            Next::Finished => participant.is_finished = true,
            Next::Work(time) => participant.ready_at = Instant::now() + time,
            Next::Send(session, statement) => self.send(process, session, statement)?,
            Next::Close(session) => self.close(process, session)?,
            Next::Stop => {
                participant.is_finished = true;
                for session in 0..participant.slots.len() {
                    self.close(process, session)?;
                }
            }
        }
        self.actions += 1;
        self.collect_events(process);
        Ok(true)
    }

    fn slot(&mut self, process: usize, session: usize) -> &mut Slot {
        let slots = &mut self.participants[process].slots;
        if slots.len() <= session {
            slots.resize(session + 1, Slot::default());
        }
        &mut slots[session]
    }

    /// Returns the ID of a session, opening it if necessary.
    fn session(&mut self, process: usize, session: usize) -> Result<SessionId, ReplayError> {
        if let Some(id) = self.slot(process, session).id {
            return Ok(id);
        }
        let client = &self.participants[process].client;
        let label = match session {
            0 => client.label.to_string(),
            n => format!("{}/{}", client.label, n + 1),
        };
        let isolation = client.isolation;
        let script = client.connect.as_deref();
        let id = self.harness.connect_free(&label, isolation, script)?;
        self.slot(process, session).id = Some(id);
        Ok(id)
    }

    fn send(
        &mut self,
        process: usize,
        session: usize,
        statement: Statement,
    ) -> Result<(), ReplayError> {
        let id = self.session(process, session)?;
        self.statements += 1;
        let loss = self.participants[process].loss.take();
        if matches!(loss, None | Some(Loss::ReplyLost)) {
            self.harness.send(id, &statement)?;
        }
        let Some(loss) = loss else {
            let slot = self.slot(process, session);
            slot.is_busy = true;
            slot.is_listening = is_notification_wait(&statement);
            return Ok(());
        };
        let late = (loss == Loss::StillRunning).then_some(statement);
        self.abandon(process, session, late);
        self.deliver(process, session, connection_lost())
    }

    fn close(&mut self, process: usize, session: usize) -> Result<(), ReplayError> {
        if let Some(id) = std::mem::take(self.slot(process, session)).id {
            self.harness.disconnect(id)?;
        }
        Ok(())
    }

    fn abandon(&mut self, process: usize, session: usize, late: Option<Statement>) {
        if let Some(id) = std::mem::take(self.slot(process, session)).id {
            self.orphans.push(Orphan {
                process,
                id,
                late,
                close_at: Instant::now() + self.max_delay / 8 + self.random.delay(self.max_delay),
            });
        }
    }

    fn complete(&mut self, completion: Completion) -> Result<(), ReplayError> {
        let mut participants = self.participants.iter().enumerate();
        let found = participants.find_map(|(process, participant)| {
            let mut slots = participant.slots.iter();
            let session = slots.position(|slot| slot.id == Some(completion.session))?;
            Some((process, session))
        });
        // The result of an orphan has no receiver.
        let Some((process, session)) = found else {
            return Ok(());
        };
        if let Outcome::Failed(error) = to_outcome(&completion.result)
            && error.class == ErrorClass::Deadlock
        {
            self.deadlock_victim.get_or_insert(process);
        }
        let slot = self.slot(process, session);
        slot.is_busy = false;
        let mut result = completion.result;
        // MySQL may report a statement as interrupted before it closes the connection.
        if let Outcome::Failed(error) = to_outcome(&result)
            && (slot.is_killed || error.class == ErrorClass::ConnectionLost)
        {
            if error.class != ErrorClass::ConnectionLost {
                result = connection_lost();
            }
            self.close(process, session)?;
        }
        self.deliver(process, session, result)
    }

    fn deliver(
        &mut self,
        process: usize,
        session: usize,
        result: StatementResult,
    ) -> Result<(), ReplayError> {
        let program = &mut self.participants[process].client.program;
        program.complete(session, result, &mut self.shared)?;
        self.collect_events(process);
        self.delay(process);
        Ok(())
    }

    /// Delays the next action of a process by a random time, unless cues determine the order.
    fn delay(&mut self, process: usize) {
        if !self.is_guided() {
            let delay = self.random.delay(self.max_delay);
            self.participants[process].ready_at = Instant::now() + delay;
        }
    }

    fn collect_events(&mut self, process: usize) {
        let events = self.shared.events.drain(..);
        self.events.extend(events.map(|event| (process, event)));
    }
}

fn connection_lost() -> StatementResult {
    StatementResult::Exec(Err(DbError::connection_lost("the connection is lost")))
}
