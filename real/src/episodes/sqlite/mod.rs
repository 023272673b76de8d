//! The steps of a [`Run`] whose programs use a SQLite file.
//!
//! A thread that the supervisor has [stopped](rowlock_program::sqlite::StopRules::EPISODES) takes the place of a request
//! that the proxy holds, so a transaction that changes rows has two requests: its beginning and its commit. A thread in
//! SQLite's busy handler is like a statement that waits for a lock on a server, and one that is stopped just after its
//! commit is like a program whose reply is held back.
//!
//! During an outage, the scheduler refuses the write lock to all workers. On a server, a lost
//! connection excuses the exit of a worker. Here the error "database is locked" does so, if it
//! occurs in an outage or after the lock was taken for `LONG_LOCK`.
//!
//! The SQL of `--enqueue` runs on Rowlock's copy of the file while no lock blocks commits, and
//! `DatabaseCopy::run_script_for` writes the result back.

mod places;
mod tables;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::schedule::{Choice, ProcessId, Statement};
use rowlock_model::{DbError, ErrorClass, Outcome, Row, TransactionStatus};
use rowlock_oracle::Table;
use rowlock_program::sqlite::{FileUse, Refusal, ScheduledFile, Stop, StopPlace};
use rowlock_testbed::SeriesId;
use rowlock_testbed::programs::{Reply, SHORTEST_TIMEOUT};
use rowlock_testbed::{Command, Commit, Effects, PlaceKind, RecordedTable, Session};

use self::places::Places;
use super::EpisodeOptions;
use super::effects::timeless_hash;
use super::run::Run;
use super::steps::Step;
use super::tables::FirstCopy;
use crate::halt::Halt;
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::sqlite::{FileStep, TableChange};
use crate::search::server::coverage::WriteLog;

/// How long a lock must have been taken for "database is locked" to count as the effect of a fault. After a shorter
/// time, the program would get that error in ordinary use too.
const LONG_LOCK: Duration = Duration::from_micros(SHORTEST_TIMEOUT.unsigned_abs());

/// The number of steps for which a program is followed in order to [see how it opens its file](examine_file).
const EXAMINED_STEPS: usize = 100;

/// Collects what the programs have done since it was last emptied.
#[derive(Debug, Default)]
struct FileSteps(Vec<FileStep>);

impl Listener for FileSteps {
    fn on_file_step(&mut self, _: &mut Execution<'_>, step: &FileStep) {
        self.0.push(step.clone());
    }
}

/// The part of a [`Run`] that exists only on SQLite.
#[derive(Debug)]
pub(super) struct OnFile {
    scheduled: ScheduledFile,
    /// The tables that have existed at any time.
    pub(super) tables: Vec<RecordedTable>,
    /// The places of the running programs, by their processes.
    places: BTreeMap<usize, Places>,
    /// The script with which the producer is about to add a job.
    pub(super) script: Option<Arc<str>>,
    /// For how long some process has been held back, in the latest advances of the clock that have all found a lock
    /// taken or awaited.
    locked_for: Duration,
}

impl OnFile {
    /// Begins to follow the file of `execution`, if it has one.
    pub(super) fn attach(execution: &mut Execution<'_>) -> Option<OnFile> {
        let scheduled = execution.file.as_ref()?.scheduled.clone();
        execution.listeners.attach(FileSteps::default());
        execution.listeners.attach(WriteLog::default());
        Some(OnFile {
            scheduled,
            tables: Vec::new(),
            places: BTreeMap::new(),
            script: None,
            locked_for: Duration::ZERO,
        })
    }

    /// Returns the committed rows of each table, with the index of the table.
    pub(super) fn rows(
        &mut self,
        execution: &mut Execution<'_>,
    ) -> Result<Vec<(usize, Vec<Row>)>, Halt> {
        let tables = execution.tables()?.into_iter();
        let number = |table: Table| {
            Ok((
                tables::number(&mut self.tables, &table, execution)?,
                table.rows,
            ))
        };
        tables.map(number).collect()
    }
}

/// Returns for how long an advance of the clock by `micros` from `now` holds back a step that is due at `first_due`.
/// Only a fault holds a step back, whereas a worker that sleeps inside its transaction keeps its lock without any fault.
fn overdue_time(now: i64, micros: i64, first_due: Option<i64>) -> Duration {
    let overdue = first_due.map_or(0, |due| now + micros - due.max(now));
    Duration::from_micros(overdue.try_into().unwrap_or(0))
}

/// Returns how a report describes a stage of an outage on SQLite, or `None` if it needs no special words.
pub(super) fn describe(disruption: Disruption) -> Option<ClientAction> {
    let text = match disruption {
        Disruption::ServerStops | Disruption::ServerFails => {
            "another connection takes the write lock"
        }
        Disruption::ServerIsReady => "the other connection releases the write lock",
        Disruption::StartWithoutServer | Disruption::ServerStarts | Disruption::Terminate => {
            return None;
        }
    };
    Some(ClientAction::UseFile(text.into()))
}

/// Lets the programs start one after another, unless that has been done or the database is a server. Later runs then
/// have the file at the path that the programs open, and in the journal mode that they select.
pub(super) fn examine_file(
    database: &Database,
    options: &EpisodeOptions<'_>,
    series: SeriesId,
    since: i64,
) -> Result<(), Halt> {
    while let Some(dbms) = database.dbms.file().filter(|it| !it.is_examined.get()) {
        let mut run = Run::begin(database, options, series, since, &mut FirstCopy::default())?;
        let followed = run.follow_until_file_is_used();
        // A wrong file may have caused any error.
        match run
            .execution
            .file
            .iter()
            .try_for_each(|it| it.check_file(true))
        {
            Err(Halt::Retry(_)) => {}
            checked => dbms.is_examined.set(checked.and(followed).map(|()| true)?),
        }
    }
    Ok(())
}

impl Run<'_> {
    fn file(&self) -> &OnFile {
        self.file.as_ref().expect("the run is on SQLite")
    }

    fn file_mut(&mut self) -> &mut OnFile {
        self.file.as_mut().expect("the run is on SQLite")
    }

    /// Starts each worker alone, until one has used a SQLite file and waits.
    fn follow_until_file_is_used(&mut self) -> Result<(), Halt> {
        for worker in 0..self.options.case.processes.len() {
            self.apply(Step::Command(Command::Start).of(worker))?;
            for _ in 0..EXAMINED_STEPS {
                let is_used = self.file().scheduled.scheduler().file_use != FileUse::default();
                let step = match (self.work().first(), self.timer(worker)) {
                    (Some(step), _) => *step,
                    (None, _) if is_used => return Ok(()),
                    (None, Some(due)) => Choice::Advance(due - self.now()),
                    (None, None) => break,
                };
                self.apply(step)?;
            }
            self.apply(Choice::Crash(ProcessId(worker as u8)))?;
        }
        Ok(())
    }

    /// Returns the number by which the runner knows the SQLite connection of `process` that has this position.
    fn connection_number(&self, process: usize, position: usize) -> usize {
        position * self.instances.len() + process
    }

    /// Returns the process of a connection, and the connection's position among those of that process.
    fn connection_name(&self, at: usize) -> (usize, usize) {
        (at % self.instances.len(), at / self.instances.len())
    }

    /// Returns the stopped threads of a process, each with the number of its connection.
    fn stopped_threads(&self, process: usize) -> Vec<(usize, Stop)> {
        let stops = self.execution.stops(process).into_iter();
        Vec::from_iter(
            stops
                .filter_map(|stop| Some((self.connection_number(process, stop.connection?), stop))),
        )
    }

    fn stop_on(&self, at: usize) -> Option<Stop> {
        let (process, _) = self.connection_name(at);
        let mut stops = self.stopped_threads(process).into_iter();
        stops.find_map(|(other, stop)| (other == at).then_some(stop))
    }

    fn retry_in(&self, process: usize, stop: &Stop) -> Option<Duration> {
        self.file()
            .scheduled
            .scheduler()
            .retry_in(process, stop.thread)
    }

    /// Returns the script that `process` is about to run, if it is the producer.
    fn script_of(&self, process: usize) -> Option<&Arc<str>> {
        self.file
            .as_ref()?
            .script
            .as_ref()
            .filter(|_| self.is_producer(process))
    }

    /// Returns the steps with which `process` can continue on the file.
    pub(super) fn file_work(&self, process: usize) -> Vec<Choice> {
        if self.script_of(process).is_some() {
            let is_free = !self.file().scheduled.scheduler().blocks_commits();
            let step = Step::Send(self.connection_number(process, 0));
            return Vec::from_iter(is_free.then(|| step.of(process)));
        }
        let step = |(at, stop)| match self.retry_in(process, &stop) {
            None if stop.place == StopPlace::Return => Some(Step::Deliver(at).of(process)),
            None => Some(Step::Send(at).of(process)),
            Some(wait) => wait.is_zero().then(|| Step::Deliver(at).of(process)),
        };
        Vec::from_iter(self.stopped_threads(process).into_iter().filter_map(step))
    }

    /// Returns the connections of `process` on which it has a request. There are none on a server.
    pub(super) fn file_sessions(&self, process: usize) -> Vec<Session> {
        let script = self
            .script_of(process)
            .map(|_| self.connection_number(process, 0));
        let stopped = self.stopped_threads(process).into_iter().map(|(at, _)| at);
        Vec::from_iter(stopped.chain(script).map(|connection| Session {
            connection,
            is_open: true,
            has_request: true,
            listens: false,
        }))
    }

    /// Returns whether a thread of `process` is about to commit, which is the only request whose reply can be held back.
    pub(super) fn is_before_commit(&self, process: usize) -> bool {
        let mut stops = self.execution.stops(process).into_iter();
        stops.any(|stop| stop.place == StopPlace::Write)
    }

    /// Returns whether the thread on the connection `at` is held after its commit.
    pub(super) fn is_after_commit(&self, at: usize) -> bool {
        self.stop_on(at)
            .is_some_and(|stop| stop.place == StopPlace::Return)
    }

    pub(super) fn has_file_transaction(&self, at: usize) -> bool {
        self.file()
            .scheduled
            .scheduler()
            .is_in_transaction(self.connection_name(at))
    }

    /// Returns the connection of each thread that waits for a lock, with the time at which it next tries to get the lock.
    pub(super) fn lock_timers(&self) -> Vec<(usize, i64)> {
        let stops = (0..self.instances.len()).flat_map(|process| self.stopped_threads(process));
        Vec::from_iter(stops.filter_map(|(at, stop)| {
            let wait = self.retry_in(self.connection_name(at).0, &stop)?;
            (!wait.is_zero()).then(|| (at, self.now() + wait.as_micros() as i64))
        }))
    }

    /// Returns the text of the request on the connection `at`.
    pub(super) fn file_text(&self, at: usize) -> Option<Arc<str>> {
        let (process, _) = self.connection_name(at);
        let of_thread = || {
            self.file()
                .places
                .get(&process)?
                .text_of(self.stop_on(at)?.thread)
        };
        self.script_of(process).or_else(of_thread).cloned()
    }

    /// Returns the kind of the request on the connection `at`. The rows that a query returns are never known.
    pub(super) fn file_kind(&self, at: usize) -> PlaceKind {
        match self.stop_on(at) {
            Some(stop) if stop.place != StopPlace::Write => PlaceKind::Other,
            _ => PlaceKind::Write,
        }
    }

    /// Forgets the earlier instance of the program of `process`, which is about to start.
    pub(super) fn forget_places(&mut self, process: usize) {
        if let Some(file) = &mut self.file {
            file.places.remove(&process);
        }
    }

    /// Notes that the clock is about to advance by `micros`.
    pub(super) fn note_locked_time(&mut self, micros: i64) {
        if self.file.is_none() {
            return;
        }
        let timers = (0..self.instances.len()).filter_map(|process| self.timer(process));
        let retries = self.lock_timers().into_iter().map(|(_, due)| due);
        let at_once = (!self.work().is_empty()).then(|| self.now());
        let first = timers.chain(retries).chain(at_once).min();
        let overdue = overdue_time(self.now(), micros, first);
        let scheduler = self.file().scheduled.scheduler();
        // A paused waiter finds out only later that its timeout has expired.
        let is_locked = scheduler.blocks_commits() || scheduler.has_waiter();
        drop(scheduler);
        let file = self.file_mut();
        file.locked_for = if is_locked {
            file.locked_for + overdue
        } else {
            Duration::ZERO
        };
    }

    /// Resumes the thread that is stopped on the connection `at`, or runs the producer's script.
    pub(super) fn proceed(&mut self, process: usize, at: usize) -> Result<Effects, Halt> {
        let mut effects = Effects {
            connection: Some(at),
            sql: self.file_text(at),
            kind: Some(self.file_kind(at)),
            ..Effects::default()
        };
        self.tick()?;
        let Some(stop) = self.stop_on(at) else {
            self.run_script(process, &mut effects)?;
            return Ok(effects);
        };
        self.file_mut()
            .places
            .entry(process)
            .or_default()
            .note_resumed(stop.thread);
        let is_held = std::mem::take(&mut self.instances[process].holds_next_reply);
        match stop.place {
            StopPlace::Write if is_held => self
                .file()
                .scheduled
                .scheduler()
                .hold_after_commit(process, stop.thread),
            StopPlace::Return => self.record_action(process, &ClientAction::DeliverReply),
            _ => {}
        }
        let position = self
            .execution
            .stops(process)
            .iter()
            .position(|it| *it == stop);
        self.execution
            .proceed(process, position.unwrap_or_default())?;
        Ok(effects)
    }

    fn run_script(&mut self, producer: usize, effects: &mut Effects) -> Result<(), Halt> {
        let script = self.file_mut().script.take().expect("the step is possible");
        let event = self
            .execution
            .record_step_of(producer, Some(Statement::batch(Arc::clone(&script))));
        let (result, changes) = self.execution.run_script_on_file(&script)?;
        self.execution.events[event].outcome = Some(Outcome::from_result(&result));
        effects.error = result.err();
        self.add_commit(producer, &changes, effects)
    }

    fn add_commit(
        &mut self,
        process: usize,
        changed: &[TableChange],
        effects: &mut Effects,
    ) -> Result<(), Halt> {
        let Some(file) = self.file.as_mut().filter(|_| !changed.is_empty()) else {
            return Ok(());
        };
        let changes = tables::row_changes(&mut file.tables, changed, &mut self.execution)?;
        self.needs_check = true;
        effects.has_written = true;
        effects.rows = changes.len();
        effects.commits.push(Commit {
            process,
            is_on_later_connection: false,
            holds_lock: false,
            changes,
        });
        Ok(())
    }

    /// Adds to `effects` what `process` has done to the file in its step. This does nothing on a server.
    pub(super) fn follow_file(
        &mut self,
        process: usize,
        effects: &mut Effects,
    ) -> Result<(), Halt> {
        let Some(FileSteps(steps)) = self.execution.listeners.get() else {
            return Ok(());
        };
        for step in Vec::from_iter(steps.iter().filter(|it| it.process == process).cloned()) {
            self.add_commit(process, &step.changes, effects)?;
            self.add_error(&step, effects);
            self.traits.has_unlogged_write |= !step.changes.is_empty()
                && step.statements.is_empty()
                && !self.is_producer(process);
        }
        let mut stops = self.execution.stops(process).into_iter();
        self.traits.has_busy_wait |= stops.any(|stop| stop.place == StopPlace::Retry);
        self.note_result(process, effects);
        Ok(())
    }

    /// Gives a text to each thread that has stopped in the last `step`, which has had these `effects`. This does nothing
    /// on a server.
    pub(super) fn name_stops(&mut self, step: Choice, effects: &mut Effects) {
        let Some(FileSteps(steps)) = self.execution.listeners.get_mut() else {
            return;
        };
        let steps = std::mem::take(steps);
        for process in 0..self.instances.len() {
            let stops = self.execution.stops(process);
            let has_event = self.next_report(process).is_some();
            let places = self.file_mut().places.entry(process).or_default();
            if step == Step::Timer.of(process) {
                places.note_wakeup();
            }
            for file_step in steps.iter().filter(|it| it.process == process) {
                places.note_step(file_step);
            }
            for (position, text) in places.name_stops(&stops, has_event) {
                effects.is_silent_timer = false;
                let at = self.connection_number(process, position);
                self.instances[process]
                    .missed_polls
                    .note_request(at, timeless_hash(&text, [].iter()));
            }
        }
    }

    /// Adds the error with which a statement has ended in `step`. If a fault has kept the lock from it, the error counts
    /// as a lost connection, after which a worker may exit, and must show that it has recovered.
    fn add_error(&mut self, step: &FileStep, effects: &mut Effects) {
        let is_fault = step.accesses.refusal == Some(Refusal::Busy)
            && (self.execution.is_in_outage(step.process) || self.file().locked_for >= LONG_LOCK);
        let mut logged = step.results().filter_map(|(_, result)| result.err());
        let Some(error) = logged.next().or_else(|| step.unlogged_refusal()) else {
            return;
        };
        let class = if is_fault {
            ErrorClass::ConnectionLost
        } else {
            error.class
        };
        effects.error = Some(DbError { class, ..error });
    }

    /// Tells the excuse and the missed polls of a program about the `effects` of its step.
    fn note_result(&mut self, process: usize, effects: &Effects) {
        let now = self.now();
        let excuse = &mut self.instances[process].excuse;
        if effects.connection.is_some() || effects.error.is_some() {
            excuse.note_reply(now, effects.error.as_ref().map(|error| error.class), now);
        }
        let Some(at) = effects.connection else {
            return;
        };
        let reply = Reply {
            hash: 0,
            has_rows: self
                .file()
                .places
                .get(&process)
                .is_some_and(Places::is_working),
            status: if self.has_file_transaction(at) {
                TransactionStatus::InTransaction
            } else {
                TransactionStatus::Idle
            },
        };
        self.instances[process]
            .missed_polls
            .note_reply(at, reply, self.round_time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_due_to_a_fault_only_while_a_step_is_held_back() {
        for (first_due, expected) in [
            (None, 0),
            (Some(200), 0),
            (Some(150), 0),
            (Some(130), 20),
            (Some(100), 50),
            (Some(10), 50),
        ] {
            let overdue = overdue_time(100, 50, first_due);
            assert_eq!(overdue, Duration::from_micros(expected), "{first_due:?}");
        }
    }
}
