//! Answers the lock requests of all programs, and keeps their stopped threads.

mod episodes;
mod file_times;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use self::file_times::FileEvent;
use self::file_times::{FileId, FileTimes};
use super::connection::{Attempts, Connection, IndexHeader, Role};
use super::locks::{LockRequest, Mode, PENDING, Part, SHARED, WRITE_LOCKS};
use super::{Accesses, FileUse, Refusal, Stop, StopLevel, StopPlace, StopRules};

/// The least time that counts as a sleep. A virtual clock also moves by a few nanoseconds when it is read, and
/// runtimes wait for their own threads with sleeps of some microseconds.
const SHORTEST_SLEEP: Duration = Duration::from_micros(500);

/// The thread that makes a system call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) program: usize,
    /// The ID of its process.
    pub(crate) process: i32,
    /// The thread's position in the order in which its program has created its threads, from 1.
    pub(crate) thread: usize,
    /// The ID that the kernel has given to the thread.
    pub(crate) thread_id: i32,
    /// The time on the program's monotonic clock.
    pub(crate) now: Duration,
}

/// A system call before which a thread may stop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// A lock request on a descriptor. One for the `-shm` file comes with the current header of that file.
    Lock(i32, LockRequest, Option<IndexHeader>),
    /// A write to the database file or to its log.
    Write(Part),
    /// A sleep of this length.
    Sleep(Duration),
    /// A reading of the time of day.
    ReadClock,
    /// An effect outside the database that others can observe: the program reports an event, or
    /// connects to a service.
    Effect,
    /// A lock operation on a file that is not part of the scheduled database.
    LockOtherFile,
    /// An attempt to create or to change a file that is not part of the scheduled database. If it
    /// follows a sleep, the program may be polling for a lock file.
    ChangeOtherFile,
}

/// What the scheduler does with an intercepted system call (an [`Operation`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The call is executed as if there were no scheduler.
    Execute,
    /// The call succeeds without being executed.
    Succeed,
    /// The call fails with `EAGAIN`.
    Refuse,
    /// The thread waits, and makes the same call again when it may proceed.
    Stop,
}

#[derive(Debug)]
struct StoppedThread {
    thread_id: i32,
    place: StopPlace,
    connection: Option<usize>,
    /// If the thread was stopped in a sleep of SQLite's busy handler, the length of that sleep.
    busy_delay: Option<Duration>,
    /// Set if the program got "database is locked" and then slept, presumably to retry by itself.
    /// It has the index of the connection and the lock request that was denied.
    retried: Option<(usize, LockRequest)>,
    /// If the thread was paused after a sleep or a "database is locked" error, the number of such
    /// pauses since its program's last write. Otherwise 0. A high number means that the program is
    /// polling.
    yields: u32,
    may_proceed: bool,
}

#[derive(Debug, Default)]
struct Program {
    /// The program's stopped threads, by their numbers.
    stopped: BTreeMap<usize, StoppedThread>,
    /// Whether the scheduler has ever paused a thread of this program.
    has_stopped: bool,
    /// The connection that each thread has used last. SQLite uses a connection on one thread per call.
    current: BTreeMap<usize, usize>,
    /// The time on the program's monotonic clock when the scheduler last checked it. If the clock
    /// is noticeably later at the next system call, the program has slept in between.
    clock: Duration,
    /// Whether the program has slept since the scheduler last paused one of its threads.
    has_slept: bool,
    /// If the program has got "database is locked" since its last stop, the index of the connection
    /// and the lock request that was denied.
    refused: Option<(usize, LockRequest)>,
    /// How many of the program's stops since its last write have followed a sleep or a "database is
    /// locked" error. A high number means that the program is polling.
    yields: u32,
    /// The total virtual time for which the program has slept since the last call of
    /// [`LockScheduler::take_sleep`].
    slept: Duration,
    /// An offset that is added to the program's wall clock, on top of the time that all programs
    /// share and of the program's own sleeps. It grows when a delay is injected, and when the clock
    /// has to catch up with that of another program.
    lead: Duration,
    /// What is left of the program's [head start](LockScheduler::give_head_start).
    head_start: Duration,
    /// Whether an [outage](LockScheduler::set_outage) keeps the write lock from the program.
    is_in_outage: bool,
}

/// Tracks the file locks of one SQLite database, and pauses the threads that use it, so that the
/// caller can choose the order of their transactions. See the [module](super).
#[derive(Debug, Default)]
pub struct LockScheduler {
    rules: StopRules,
    programs: BTreeMap<usize, Program>,
    connections: Vec<Connection>,
    /// The connection and the file of each descriptor that has been locked, by process and number.
    descriptors: BTreeMap<(i32, i32), (usize, Part)>,
    accesses: Accesses,
    /// The connections that held write locks at the last call of `take_accesses`, each as its index
    /// and the set of those locks.
    writers: Vec<(usize, u16)>,
    /// The indexes of the connections that have been used since the last call of `take_accesses`,
    /// each with whether it was already in a transaction at that call.
    used: BTreeMap<usize, bool>,
    /// Whether a program has mapped the database into its memory, and so reads pages without a system call.
    pub(crate) is_mapped: bool,
    /// Whether the holder of the write lock has written pages.
    is_dirty: bool,
    /// The part of the virtual time of day that all programs share, since the Unix epoch. Each
    /// program's wall clock adds its own sleeps and any injected delays to this.
    common_time: Duration,
    /// How far the timestamps that programs have written to the database can be ahead of
    /// `common_time`, because of sleeps and injected delays.
    clock_lead: Duration,
    /// The virtual times of the other files that the programs have changed.
    file_times: BTreeMap<FileId, FileTimes>,
    /// The files that the programs have used so far.
    pub file_use: FileUse,
}

impl LockScheduler {
    pub(super) fn new(rules: StopRules, start: Duration) -> LockScheduler {
        LockScheduler {
            rules,
            common_time: start,
            ..LockScheduler::default()
        }
    }

    /// Returns the stopped threads of a program, in the order of their connections.
    pub fn stops(&self, program: usize) -> Vec<Stop> {
        let stopped = self
            .programs
            .get(&program)
            .into_iter()
            .flat_map(|program| &program.stopped);
        let waiting = stopped.filter(|(_, stopped)| !stopped.may_proceed);
        let mut stops =
            Vec::from_iter(waiting.map(|(thread, stopped)| self.describe(*thread, stopped)));
        stops.sort_by_key(|stop| stop.connection);
        stops
    }

    fn describe(&self, thread: usize, stopped: &StoppedThread) -> Stop {
        let awaited = match (stopped.connection, stopped.busy_delay) {
            (Some(at), Some(delay)) => {
                let attempts = self.connections[at].attempts;
                attempts
                    .filter(|attempts| attempts.lag < delay || self.rules.has_episodes)
                    .map(|attempts| (at, attempts.request))
            }
            // The program retries after a sleep of its own. It counts as blocked only if the holder
            // has not slept with the lock. Otherwise the lock may really still be held at the next
            // attempt.
            _ => stopped
                .retried
                .filter(|(at, request)| self.age(*at, *request).is_zero()),
        };
        let holders = awaited
            .into_iter()
            .flat_map(|(at, request)| self.holders(at, request));
        let blockers = Vec::from_iter(holders.map(|holder| (holder.program, holder.number)));
        let is_blocked = !blockers.is_empty();
        let postponement = if is_blocked && stopped.busy_delay.is_some() {
            Some(u32::MAX)
        } else {
            (is_blocked || stopped.yields > self.rules.sleeps).then_some(stopped.yields)
        };
        Stop {
            connection: stopped.connection.map(|at| self.connections[at].number),
            thread,
            thread_id: stopped.thread_id,
            place: stopped.place,
            blockers,
            postponement: postponement.filter(|_| !self.rules.has_episodes),
        }
    }

    /// Returns whether a stopped thread has been refused a lock, which it is going to ask for again.
    pub fn has_waiter(&self) -> bool {
        let mut stopped = self
            .programs
            .values()
            .flat_map(|program| program.stopped.values());
        stopped.any(|stopped| stopped.busy_delay.is_some() || stopped.retried.is_some())
    }

    /// Returns whether a connection of a program holds the write lock.
    pub fn is_writing(&self, program: usize) -> bool {
        let mut connections = self.connections.iter();
        connections.any(|connection| connection.program == program && connection.is_writing())
    }

    /// Returns the current virtual time of the database, since the Unix epoch. It includes the
    /// injected delays and the sleeps of the program that wrote last, so it is the time to compare
    /// with timestamps in the rows.
    pub fn time(&self) -> Duration {
        self.common_time + self.clock_lead
    }

    /// Returns the time of day, since the Unix epoch, that a program has when its monotonic clock
    /// shows `elapsed`. It is never earlier than the [time of the database](Self::time).
    pub fn time_of(&self, program: usize, elapsed: Duration) -> Duration {
        let lead = self.programs.get(&program).map(|program| program.lead);
        self.common_time + self.clock_lead.max(lead.unwrap_or_default() + elapsed)
    }

    /// Returns whether a program has slept so often without a write that its last sleep stands for
    /// any number of further polls.
    pub fn is_polling(&self, program: usize) -> bool {
        let program = self.programs.get(&program);
        program.is_some_and(|program| program.yields >= self.rules.sleeps.max(1))
    }

    /// Puts the clock that one program reads ahead of the others, which never catch up with that difference.
    /// It shrinks by the time that passes while the program stands still, so the program seems to have
    /// started later instead.
    pub fn give_head_start(&mut self, program: usize, length: Duration) {
        self.programs.entry(program).or_default().head_start = length;
    }

    /// Answers a program's reading of the time of day. Returns `None` in episodes, where the caller sets the
    /// clock of each program.
    pub(crate) fn read_clock(&mut self, caller: Caller) -> Option<Duration> {
        if self.rules.has_episodes {
            return None;
        }
        self.common_time += Duration::from_micros(1);
        self.accesses.has_read_clock = true;
        let lead = self.lead_of(caller) + self.program(caller).head_start;
        Some(self.common_time + lead + caller.now)
    }

    /// Returns how long a program has slept since the last call.
    pub fn take_sleep(&mut self, program: usize) -> Duration {
        std::mem::take(&mut self.programs.entry(program).or_default().slept)
    }

    /// Puts the time of day of all programs forward, as if their machine had been suspended for this long. Their
    /// monotonic clocks and their timers are not affected.
    pub fn delay(&mut self, duration: Duration) {
        self.clock_lead += duration;
        for program in self.programs.values_mut() {
            program.lead += duration;
        }
    }

    /// Updates and returns the offset that is added to the caller's wall clock, on top of the
    /// shared time and of its own sleeps.
    ///
    /// The offset grows in two cases. First, the clock must not be behind that of the last writer,
    /// or the program could read a timestamp from its own future. Second, the clock of a polling
    /// program catches up with that of the program that has slept longest, as if it had kept
    /// polling for all that time.
    pub(super) fn lead_of(&mut self, caller: Caller) -> Duration {
        let program = self.program(caller);
        let has_slept = program.has_slept || caller.now >= program.clock + SHORTEST_SLEEP;
        let is_polling = program.yields + u32::from(has_slept) >= self.rules.sleeps.max(1);
        self.accesses.has_synchronized_clocks |= is_polling;
        let awaited = self.programs.values().filter(|_| is_polling);
        let least = awaited
            .map(|other| other.lead + other.clock)
            .fold(self.clock_lead, Duration::max);
        let written = self.clock_lead;
        let program = self.program(caller);
        let missed = written.saturating_sub(program.lead + caller.now);
        program.head_start = program.head_start.saturating_sub(missed);
        program.lead = program.lead.max(least.saturating_sub(caller.now));
        program.lead
    }

    /// Keeps the clocks of all programs from being behind that of the caller, which has just written something.
    fn publish_time(&mut self, caller: Caller) {
        let lead = self.lead_of(caller) + caller.now;
        self.accesses.has_synchronized_clocks |= lead >= self.clock_lead + SHORTEST_SLEEP;
        self.clock_lead = lead;
    }

    /// Returns the operations since the last call. All programs must be idle.
    pub fn take_accesses(&mut self) -> Accesses {
        (0..self.connections.len()).for_each(|at| self.end_unless_waiting(at));
        let held = self
            .connections
            .iter()
            .map(|connection| connection.locks.exclusive & WRITE_LOCKS);
        let writers = Vec::from_iter(held.enumerate().filter(|(_, locks)| *locks != 0));
        let has_changed = writers != self.writers;
        self.accesses.conflicts_with_readers |= has_changed;
        self.accesses.has_written |= self.is_dirty && has_changed;
        self.is_dirty &= !writers.is_empty();
        self.writers = writers;
        self.file_use.has_kept_write_lock |= (0..self.connections.len())
            .any(|at| self.connections[at].is_committing && !self.is_stopped(at));
        self.accesses.pages = self.used_pages();
        self.used.clear();
        std::mem::take(&mut self.accesses)
    }

    /// Returns the numbers of the database pages on which the operations since the last
    /// `take_accesses` may depend: all pages that their connections have ever read or written.
    /// Returns `None` if those pages are unknown, if the operations include only a part of a
    /// transaction, or at `StopLevel::AllLocks`.
    fn used_pages(&self) -> Option<BTreeSet<u32>> {
        let mut pages = BTreeSet::new();
        for (at, was_in_transaction) in &self.used {
            let connection = &self.connections[*at];
            if *was_in_transaction || connection.is_in_transaction() {
                return None;
            }
            pages.extend(&connection.pages);
        }
        // Every connection reads the first page. If that was not seen, this build of SQLite uses other calls.
        let is_known = pages.contains(&1) && !self.is_mapped;
        (is_known && self.rules.level < StopLevel::AllLocks).then_some(pages)
    }

    /// Notes that a program reads or writes the page with this number, in the database file or in its log.
    pub(crate) fn use_page(&mut self, program: usize, page: u32) {
        for connection in &mut self.connections {
            if connection.program == program && connection.is_in_transaction() {
                connection.pages.insert(page);
            }
        }
    }

    /// Notes that a program writes the header of a new rollback journal, and so begins a transaction that writes.
    pub(crate) fn begin_journal(&mut self, program: usize) {
        for connection in &mut self.connections {
            if connection.program == program {
                self.file_use.has_kept_write_lock |= connection.is_committing;
                connection.has_journal |= connection.is_writing();
            }
        }
    }

    /// Notes that a program flushes the database file to the disk.
    pub(crate) fn flush(&mut self, program: usize) {
        for connection in &mut self.connections {
            connection.has_flushed |= connection.program == program && connection.is_committing;
        }
    }

    /// Returns whether a thread is stopped within a call of SQLite on the connection `at`.
    fn is_stopped(&self, at: usize) -> bool {
        let program = self.programs.get(&self.connections[at].program);
        let mut stopped = program.iter().flat_map(|program| program.stopped.values());
        stopped.any(|stopped| stopped.connection == Some(at))
    }

    fn mark_used(&mut self, at: usize) {
        self.used
            .entry(at)
            .or_insert(self.connections[at].is_in_transaction());
    }

    /// Marks a stopped thread as resumed, so that it is not stopped again when it repeats its
    /// system call. `now` is the time on its program's monotonic clock.
    pub(crate) fn allow(&mut self, program: usize, thread: usize, now: Duration) {
        self.common_time += self.rules.step_time;
        let program = self.programs.entry(program).or_default();
        // Time that has passed while this thread was stopped is not a sleep of the application.
        // Only the background threads of its runtime have slept.
        program.clock = now;
        if let Some(stopped) = program.stopped.get_mut(&thread) {
            stopped.may_proceed = true;
        }
    }

    /// Decides whether a system call is executed, succeeds without being executed, fails, or stops
    /// its thread.
    pub(crate) fn decide(&mut self, caller: Caller, operation: Operation) -> Decision {
        let stopped = &mut self.program(caller).stopped;
        // A stopped thread repeats its call if a signal interrupts its wait. Unless it has been
        // resumed, it must stop again.
        if stopped
            .get(&caller.thread)
            .is_some_and(|stopped| !stopped.may_proceed)
        {
            return Decision::Stop;
        }
        let is_resumed = stopped.remove(&caller.thread).is_some();
        let may_stop = !is_resumed && self.rules.level > StopLevel::None;
        // The background threads of a runtime sleep all the time, which says nothing about the application.
        if !matches!(operation, Operation::Sleep(_) | Operation::ReadClock)
            && !self.rules.has_episodes
        {
            self.account_for_sleep(caller);
        }
        match operation {
            Operation::Lock(descriptor, request, header) => {
                let part = header.map_or(Part::Database, |_| Part::Index);
                let at = self.connection(caller, descriptor, part);
                self.lock(caller, at, request, header, may_stop)
            }
            Operation::Write(part) => self.write(caller, part, may_stop),
            Operation::Sleep(duration) => self.sleep(caller, duration, is_resumed),
            Operation::ReadClock
                if !self.rules.may_start_late || self.program(caller).has_stopped =>
            {
                Decision::Execute
            }
            Operation::ChangeOtherFile if !self.program(caller).has_slept => Decision::Execute,
            _ if may_stop && !self.rules.has_episodes => {
                self.stop(caller, StopPlace::Other, None, None)
            }
            _ => {
                self.accesses.has_locked_other_file |=
                    matches!(operation, Operation::LockOtherFile);
                for connection in &mut self.connections {
                    connection.stops_before_end |=
                        connection.program == caller.program && connection.is_writing();
                }
                Decision::Execute
            }
        }
    }

    /// Answers `F_GETLK`: returns the mode of another connection's lock that is in the way of a request.
    pub(crate) fn test(
        &mut self,
        caller: Caller,
        descriptor: i32,
        part: Part,
        request: LockRequest,
    ) -> Mode {
        let at = self.connection(caller, descriptor, part);
        // A connection that closes asks whether other connections use the `-shm` file, and locks
        // out readers if none does.
        self.accesses.conflicts_with_readers |= self.rules.level == StopLevel::AllLocks
            && self.connections[at].locks.has(request.locks);
        match self.holders(at, request).next() {
            None => Mode::Unlocked,
            Some(holder) if holder.locks.exclusive & request.locks != 0 => Mode::Exclusive,
            Some(_) => Mode::Shared,
        }
    }

    /// Records that a thread is now using the connection that owns this descriptor of the database
    /// file.
    ///
    /// SQLite calls `fstat` on that descriptor just before it opens the `-shm` file. That is how
    /// the scheduler finds out which connection the new descriptor of the `-shm` file belongs to.
    pub(crate) fn select(&mut self, caller: Caller, descriptor: i32) {
        if let Some(&(at, _)) = self.descriptors.get(&(caller.process, descriptor)) {
            self.program(caller).current.insert(caller.thread, at);
        }
    }

    /// Releases the locks of a descriptor that is being closed.
    pub(crate) fn close(&mut self, process: i32, descriptor: i32) {
        if let Some((at, part)) = self.descriptors.remove(&(process, descriptor)) {
            self.mark_used(at);
            let connection = &mut self.connections[at];
            self.accesses.has_used_locks |= connection.locks.has(!0);
            connection
                .locks
                .set(LockRequest::new(part, Mode::Unlocked, 0, 0));
        }
    }

    /// Releases the locks of a process that has ended, or has executed another program.
    pub(crate) fn close_all(&mut self, process: i32) {
        let open = self
            .descriptors
            .keys()
            .filter(|(owner, _)| *owner == process);
        for (_, descriptor) in Vec::from_iter(open.copied()) {
            self.close(process, descriptor);
        }
    }

    /// Removes a thread that has ended from its program's paused threads.
    pub(crate) fn end_thread(&mut self, caller: Caller) {
        self.program(caller).stopped.remove(&caller.thread);
    }

    fn program(&mut self, caller: Caller) -> &mut Program {
        self.programs.entry(caller.program).or_default()
    }

    /// Returns the index of a descriptor's connection, which is added if it is new.
    fn connection(&mut self, caller: Caller, descriptor: i32, part: Part) -> usize {
        let key = (caller.process, descriptor);
        let current = self.program(caller).current.get(&caller.thread).copied();
        let known = self.descriptors.get(&key).map(|(at, _)| *at);
        let at = known
            .or(current.filter(|_| part == Part::Index))
            .unwrap_or_else(|| {
                let earlier = self
                    .connections
                    .iter()
                    .filter(|other| other.program == caller.program);
                self.connections
                    .push(Connection::new(caller.program, earlier.count()));
                self.connections.len() - 1
            });
        self.connections[at].is_in_wal_mode |= part == Part::Index;
        self.descriptors.insert(key, (at, part));
        self.program(caller).current.insert(caller.thread, at);
        if let Some(previous) = current.filter(|previous| *previous != at) {
            self.end_unless_waiting(previous);
        }
        self.file_use.is_locked = true;
        self.mark_used(at);
        at
    }

    /// Returns the connections that are in the way of a request of the connection `at`.
    fn holders(&self, at: usize, request: LockRequest) -> impl Iterator<Item = &Connection> {
        let others = self
            .connections
            .iter()
            .enumerate()
            .filter(move |(other, _)| *other != at);
        others
            .map(|(_, holder)| holder)
            .filter(move |holder| holder.locks.conflicts(request) != 0)
    }

    /// Returns the longest virtual time for which another connection's program has slept while
    /// holding a lock that conflicts with a `request` of the connection `at`.
    fn age(&self, at: usize, request: LockRequest) -> Duration {
        let ages = self
            .holders(at, request)
            .map(|holder| holder.locks.age(request));
        ages.max().unwrap_or_default()
    }

    /// Finds out from the caller's monotonic clock how long its program has slept since its last
    /// system call. That time is added to the age of the locks that the program holds, and counts
    /// toward the busy timeouts of the connections that wait for those locks.
    fn account_for_sleep(&mut self, caller: Caller) {
        let program = self.program(caller);
        let slept = caller
            .now
            .saturating_sub(std::mem::replace(&mut program.clock, caller.now));
        if slept < SHORTEST_SLEEP {
            return;
        }
        program.has_slept = true;
        program.slept += slept;
        for at in 0..self.connections.len() {
            let is_delayed = self.connections[at].attempts.is_some_and(|attempts| {
                let mut holders = self.holders(at, attempts.request);
                !attempts.is_expiring && holders.any(|holder| holder.program == caller.program)
            });
            let connection = &mut self.connections[at];
            if let Some(attempts) = connection.attempts.as_mut().filter(|_| is_delayed) {
                attempts.lag += slept;
            }
            if connection.program == caller.program && connection.blocks_commits() {
                connection.locks.add_sleep(slept);
                connection.stops_before_end = true;
                self.accesses.conflicts_with_readers = true;
                self.mark_used(at);
            }
        }
    }

    fn stop(
        &mut self,
        caller: Caller,
        place: StopPlace,
        connection: Option<usize>,
        busy_delay: Option<Duration>,
    ) -> Decision {
        if let Some(&at) = self.program(caller).current.get(&caller.thread) {
            self.end_unless_waiting(at);
        }
        if let Some(at) = connection {
            self.connections[at].stops_before_end = false;
            self.connections[at].stops_after_end = false;
        }
        let program = self.program(caller);
        program.has_stopped = true;
        let has_slept = std::mem::take(&mut program.has_slept);
        let refused = program.refused.take();
        let has_yielded = has_slept || refused.is_some();
        program.yields += u32::from(has_yielded);
        let stopped = StoppedThread {
            thread_id: caller.thread_id,
            place,
            connection,
            busy_delay,
            retried: refused.filter(|_| has_slept),
            yields: if has_yielded { program.yields } else { 0 },
            may_proceed: false,
        };
        program.stopped.insert(caller.thread, stopped);
        Decision::Stop
    }

    /// Ends the attempts of the connection `at` to get a lock that it was denied, unless its busy
    /// handler has slept since then and so is still waiting.
    ///
    /// Without that sleep, SQLite has given up. This records the resulting "database is locked"
    /// error or, if the lock was denied only as a test, the higher stop level that the search
    /// needs.
    fn end_unless_waiting(&mut self, at: usize) {
        let connection = &mut self.connections[at];
        let Some(attempts) = connection.attempts.take_if(|attempts| !attempts.has_slept) else {
            return;
        };
        if attempts.is_test_refusal {
            let needed = Connection::level_without_waiting(attempts.request, attempts.role);
            self.accesses.needed_level = self.accesses.needed_level.max(needed);
        } else if attempts.refusal.is_some() {
            // A `COMMIT` that has failed can be tried again.
            connection.stops_before_end = connection.is_writing();
            self.accesses.refusal = attempts.refusal;
            self.programs.entry(connection.program).or_default().refused =
                Some((at, attempts.request));
        }
    }

    fn lock(
        &mut self,
        caller: Caller,
        at: usize,
        request: LockRequest,
        header: Option<IndexHeader>,
        may_stop: bool,
    ) -> Decision {
        let StopRules {
            level,
            has_test_refusals,
            ..
        } = self.rules;
        let role = self.connections[at].role_of(request);
        if request.mode != Mode::Unlocked && role != Role::Release {
            self.end_unless_waiting(at);
        }
        let connection = &mut self.connections[at];
        if may_stop && connection.stops_before(request, level) {
            let place = if role == Role::Begin {
                connection.snapshot = header;
                StopPlace::Begin
            } else {
                StopPlace::Other
            };
            return self.stop(caller, place, Some(at), None);
        }
        if role == Role::Begin && !may_stop {
            connection.begin_transaction(header);
        }
        let is_blocked = self.is_held(at, request, role) || self.was_held(at, request);
        let connection = &mut self.connections[at];
        // A connection in WAL mode tries to lock out readers when it closes. That does not affect
        // readers with a busy timeout, so it is a conflict only at the level for connections
        // without one.
        let is_noticed = role == Role::Commit || level == StopLevel::AllLocks;
        self.accesses.has_used_locks = true;
        self.accesses.conflicts_with_readers |= role == Role::Checkpoint
            || (is_noticed && request.is(Mode::Exclusive, PENDING | SHARED));
        if is_blocked || (has_test_refusals && connection.needs_test_refusal(request, level)) {
            let is_essential = matches!(role, Role::Write | Role::Commit)
                || request.is(Mode::Shared, PENDING | SHARED);
            self.add_attempt(
                at,
                request,
                is_essential.then_some(Refusal::Busy),
                !is_blocked,
            );
            return Decision::Refuse;
        }
        if role == Role::Write && header.is_some() && header != connection.snapshot {
            // SQLite is going to see the new header, and to release the lock at once.
            self.add_attempt(at, request, Some(Refusal::StaleSnapshot), false);
            return Decision::Succeed;
        }
        self.accesses.has_begun |= role == Role::Begin;
        self.accesses.has_write_locked |= role == Role::Write;
        self.accesses.has_unmarked_writes |= connection.ends_unmarked_writes(request);
        connection.grant(request, header, level);
        if connection.stops_after_end && !connection.blocks_commits() {
            // The thread repeats its request when it proceeds, which then has no effect.
            return self.stop(caller, StopPlace::Return, Some(at), None);
        }
        Decision::Succeed
    }

    /// Records that a connection has not got a lock.
    fn add_attempt(
        &mut self,
        at: usize,
        request: LockRequest,
        refusal: Option<Refusal>,
        is_test_refusal: bool,
    ) {
        let age = self.age(at, request);
        let connection = &mut self.connections[at];
        let earlier = connection.attempts;
        // While SQLite retries a transaction, it may find a read-mark lock in use, and then takes
        // another one. That harmless denial must not replace the record of the lock that it is
        // waiting for.
        if earlier.is_some_and(|earlier| refusal.is_none() && earlier.refusal.is_some()) {
            return;
        }
        connection.attempts = Some(Attempts {
            request,
            role: connection.role_of(request),
            refusal,
            count: earlier.map_or(1, |earlier| earlier.count + 1),
            is_test_refusal,
            has_slept: false,
            lag: earlier.map_or(age, |earlier| earlier.lag),
            slept: earlier.map_or(Duration::ZERO, |earlier| earlier.slept),
            is_expiring: earlier.is_some_and(|earlier| earlier.is_expiring),
        });
    }

    fn write(&mut self, caller: Caller, part: Part, may_stop: bool) -> Decision {
        let is_callers = |connection: &Connection| connection.program == caller.program;
        let mut connections = self.connections.iter();
        let is_checkpoint = part == Part::Database
            && connections
                .any(|other| is_callers(other) && other.is_in_wal_mode && other.locks.has(SHARED));
        let mut connections = self.connections.iter();
        let writer = connections.position(|other| is_callers(other) && other.is_writing());
        let stops = |connection: &Connection| {
            connection.stops_before_end
                || (self.rules.has_episodes && !is_checkpoint && !connection.has_written)
        };
        if may_stop && writer.is_some_and(|at| stops(&self.connections[at])) {
            return self.stop(caller, StopPlace::Write, writer, None);
        }
        if !is_checkpoint {
            if let Some(at) = writer {
                self.mark_used(at);
                let connection = &mut self.connections[at];
                let is_exclusive = connection.locks.exclusive & SHARED != 0;
                connection.has_written = true;
                connection.is_committing |= is_exclusive;
                // In the normal locking mode, a write to the log needs only the lock in the `-shm` file.
                self.file_use.has_kept_write_lock |= is_exclusive && part == Part::Log;
                self.file_use.has_kept_write_lock |= connection.has_flushed;
            }
            self.file_use.has_unknown_locking |= writer.is_none();
            self.accesses.has_written = true;
            self.is_dirty = true;
        }
        if !is_checkpoint && !self.rules.has_episodes {
            self.program(caller).yields = 0;
            self.publish_time(caller);
        }
        Decision::Execute
    }

    fn sleep(&mut self, caller: Caller, duration: Duration, is_resumed: bool) -> Decision {
        let Some(&at) = self.program(caller).current.get(&caller.thread) else {
            return Decision::Execute;
        };
        let is_busy = is_resumed || self.connections[at].recognize_busy_sleep(duration);
        let Some(mut attempts) = self.connections[at].attempts.filter(|_| is_busy) else {
            self.end_unless_waiting(at);
            return Decision::Execute;
        };
        if self.rules.has_episodes {
            return self.wait_in_episode(caller, at, attempts, duration);
        }
        // With `locking_mode = EXCLUSIVE`, a connection keeps its read lock while it waits, and so can deadlock.
        if attempts.is_test_refusal && self.connections[at].blocks_commits() {
            self.accesses.needed_level =
                self.accesses.needed_level.max(Some(StopLevel::WriteLocks));
        }
        let decision = if self.holders(at, attempts.request).next().is_none() {
            Decision::Succeed
        } else if attempts.lag >= duration {
            attempts.lag -= duration;
            Decision::Succeed
        } else if is_resumed || attempts.is_expiring || self.rules.level == StopLevel::None {
            attempts.is_expiring = true;
            Decision::Execute
        } else {
            self.stop(caller, StopPlace::Retry, Some(at), Some(duration))
        };
        self.connections[at].attempts = Some(attempts);
        decision
    }
}
