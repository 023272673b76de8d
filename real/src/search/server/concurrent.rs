//! Makes a concurrent run: sends the held-back statements of the processes to the database in a
//! given order, and records the steps.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use rowlock_model::Outcome;
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::schedule::{Event, Loss, ProcessId};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;
use rowlock_testbed::programs::alignment::Alignment;
use rowlock_testbed::programs::likeness;

use super::accesses::Tracker;
use super::checks::Checks;
use super::polling::{self, MAX_CHOICES};
use super::sqlite::FileTracker;
use super::stalls::Stalls;
use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::proxy::process::{Member, Phase};
use crate::search::run::{
    Breach, EnabledMoves, Footprint, Move, Prefix, RunPlan, RunRecord, Step, Timeline,
    possible_work,
};

/// How long to wait before blocked statements that have no timeout count as stuck.
const STUCK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a run may continue once it has more steps than any other, and how long one process or request
/// may take in a serial run, as a multiple of the program timeout.
pub(super) const RUN_TIMEOUT_FACTOR: u32 = 3;

impl Execution<'_> {
    /// Returns everything that can happen next apart from faults and postponed moves, such as
    /// sending a held-back statement or delivering an HTTP request. Each move comes with the index
    /// of its process.
    pub(crate) fn work(&self) -> Vec<(usize, Move)> {
        let mut moves = Vec::new();
        let mut connections = Vec::from_iter(self.connections.iter().enumerate());
        connections.sort_by_key(|(_, connection)| connection.number);
        for (at, connection) in connections {
            if connection.held.is_some() {
                moves.push((connection.process, Move::Release(at)));
            } else if connection.awaits_close() {
                moves.push((connection.process, Move::Disconnect(at)));
            }
        }
        let members = self.members.iter().enumerate();
        let local = members.filter(|(_, member)| member.has_local_step());
        moves.extend(local.map(|(process, _)| (process, Move::Local(process))));
        for process in 0..self.members.len() {
            let arrivals = 0..self.arrivals(process).len();
            moves.extend(arrivals.map(|at| (process, Move::Receive(process, at))));
            let stops = self.stops(process).into_iter().enumerate();
            let ready = stops.filter(|(_, stop)| stop.postponement.is_none());
            moves.extend(ready.map(|(at, _)| (process, Move::Proceed(process, at))));
        }
        moves
    }

    /// Returns the moves of the threads of a process that are only polling or waiting for a SQLite
    /// lock, each with its rank. See [`EnabledMoves::postponed`].
    pub(super) fn postponed_work(&self, process: usize) -> Vec<(u32, Move)> {
        let stops = self.stops(process).into_iter().enumerate();
        stops
            .filter_map(|(at, stop)| Some((stop.postponement?, Move::Proceed(process, at))))
            .collect()
    }

    pub(crate) fn perform(&mut self, chosen: Move) -> Result<(), Halt> {
        match chosen {
            Move::Release(at) => self.release(at),
            Move::Proceed(process, at) => self.proceed_with_stalls(process, at),
            Move::Disconnect(at) => self.disconnect(at),
            Move::Local(process) => self.run_local_step(process, true),
            Move::Receive(process, at) => {
                self.send_request(process, self.arrivals(process)[at].clone())?;
                self.settle()
            }
            Move::Lose(at, loss) => self.lose(at, loss),
            Move::Crash(process) => self.crash(process),
            Move::CrashBeforeReply(at) => self.crash_before_reply(at),
            Move::Delay(duration) => {
                self.delay(duration);
                Ok(())
            }
        }
    }
}

/// Hashes the command tags, row counts and error codes of some events, so that a step can be
/// recognized in another run. The values in rows are omitted, because timestamps and tokens differ
/// between runs. The hash does not depend on the order of the events, because statements that
/// waited can complete in any order.
fn signature(events: &[Event]) -> u64 {
    let hash = |event: &Event| {
        let mut hasher = DefaultHasher::new();
        match &event.outcome {
            Some(Outcome::Done(result)) => (&result.tag, result.affected).hash(&mut hasher),
            Some(Outcome::Failed(error)) => error.code.hash(&mut hasher),
            other => other.is_some().hash(&mut hasher),
        }
        event.actor.hash(&mut hasher);
        hasher.finish()
    };
    events.iter().map(hash).fold(0, u64::wrapping_add)
}

/// Returns whether a property requires that an event has been reported by the end of a run.
fn needs_event(case: &Case) -> bool {
    let mut tests = case.properties.iter().map(|property| &property.test);
    tests.any(|test| matches!(test, Test::Event(event) if event.at_least > Some(0)))
}

/// Returns the possible next moves of each process. A move identifies a connection by its position
/// among those of its own process. Unlike the index in the run, that does not depend on the order
/// in which the processes have connected.
fn enabled_moves(case: &Case, run: &Execution<'_>) -> Vec<EnabledMoves> {
    let mut all = vec![EnabledMoves::default(); run.members.len()];
    for (process, work) in run.work() {
        let position = |at| run.position_of(at);
        all[process].work.extend(work.map_connection(position));
        if let Move::Release(at) = work
            && !run.connections[at].is_orphan()
        {
            let losses = [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning];
            let losses = losses.map(|loss| Move::Lose(at, loss).map_connection(position));
            all[process].faults.extend(losses.into_iter().flatten());
            // Only a property that needs an event can tell this crash from one after the reply.
            if needs_event(case)
                && case.may_crash(&case.processes[process])
                && run.members[process].is_program()
            {
                all[process]
                    .faults
                    .extend(Move::CrashBeforeReply(at).map_connection(position));
            }
        }
    }
    for (process, (enabled, member)) in all.iter_mut().zip(&run.members).enumerate() {
        if case.may_crash(&case.processes[process]) && member.phase != Phase::Ended {
            enabled.faults.push(Move::Crash(process));
        }
        enabled.postponed = run.postponed_work(process);
        enabled.is_blocked = run
            .connections_of(process)
            .any(|at| run.connections[at].is_busy());
        enabled.is_running_program = member.is_program() && member.phase == Phase::Running;
    }
    if run.file.is_some() {
        all[0]
            .faults
            .push(Move::Delay(Duration::from_millis(case.bounds.max_delay_ms)));
    }
    all
}

/// Returns the move that sends a statement which the `saved` events lack, if one is in the way of the saved move `next`.
/// If that move `is_possible`, only a statement on its own connection can be.
fn gained_release(
    run: &Execution<'_>,
    (saved, alignment): (&[Event], &Alignment),
    (process, next): (usize, Move),
    is_possible: bool,
) -> Option<(usize, Move)> {
    let is_in_the_way = |position: usize| {
        !is_possible
            || matches!(next, Move::Release(at) | Move::Lose(at, _) | Move::CrashBeforeReply(at) if at == position)
    };
    run.connections_of(process).find_map(|at| {
        let connection = &run.connections[at];
        let held = connection.held.as_ref().filter(|_| !connection.is_late())?;
        let position = run.position_of(at).filter(|it| is_in_the_way(*it))?;
        alignment
            .is_added((saved, &run.events), ProcessId(process as u8), &held.step())
            .then_some((process, Move::Release(position)))
    })
}

/// Returns whether the saved move `next` has sent a statement that is gone. This many moves of its process have been `skipped`.
fn is_lost_move(
    run: &Execution<'_>,
    (saved, alignment): (&[Event], &Alignment),
    (process, next): (usize, Move),
    skipped: usize,
) -> bool {
    let is_at_statement = match next {
        Move::Release(nth) => {
            let at = run.connection_at(process, nth);
            let held = at.and_then(|at| run.connections[at].held.as_ref());
            held.is_none_or(|held| !likeness::is_incidental(&held.step()))
        }
        Move::Proceed(..) => true,
        _ => false,
    };
    is_at_statement
        && alignment.is_next_lost((saved, &run.events), ProcessId(process as u8), skipped)
}

/// Runs the processes in the order of a plan. The returned record has only the steps, the detected
/// violations and the outcome; [`complete`] adds the rest. `longest_run` is the largest number of
/// steps in an earlier run, beyond which this run is given a time limit.
pub(super) fn follow(
    run: &mut Execution<'_>,
    checks: &mut Checks<'_>,
    plan: &RunPlan<'_>,
    longest_run: usize,
) -> Result<RunRecord, Halt> {
    let case = plan.options.case;
    let limits = plan.options.limits;
    let mut prefix = plan.prefix.moves();
    let lacks_added_statements = matches!(plan.prefix, Prefix::BeforeRewriting(_));
    if let (Prefix::WithoutStall(_, stall), Some(file)) = (plan.prefix, &run.file) {
        let mut scheduler = file.scheduled.scheduler();
        scheduler.give_head_start(stall.process, stall.length);
    }
    let mut punctual = match plan.prefix {
        Prefix::Punctual(wanted, starts) => Some((Timeline::new(starts), wanted.to_vec())),
        _ => None,
    };
    checks.is_suspended = matches!(plan.prefix, Prefix::Unchecked(_));
    run.start_processes(case)?;
    run.take_step(None);
    if run.file.is_some() {
        run.listeners.attach(Stalls::default());
        run.listeners.attach(FileTracker::new(case));
    }
    let mut current = enabled_moves(case, run);
    let mut record = RunRecord::default();
    let path = &mut record.path;
    path.is_lockstep = prefix.is_empty();
    path.start = current.clone();
    let mut has_had_several_waiters = false;
    // For each process, the number of saved moves whose statements are gone.
    let mut skipped = vec![0; run.members.len()];
    let unchanged = Alignment::default();
    let alignment = plan.options.alignment.unwrap_or(&unchanged);
    let mut since = Instant::now();
    let timeout = limits.program_timeout * RUN_TIMEOUT_FACTOR;
    loop {
        if let Some(breach) = checks.after_step(run)? {
            record.is_cut = plan.options.stops_at(breach.finding.as_ref());
            record.breaches.push(breach);
            if record.is_cut {
                return Ok(record);
            }
        }
        // Start the timeout only once the run has more steps than any earlier one. Until then it is
        // probably not endless, but only slow, as on a busy machine.
        if path.steps.len() <= longest_run {
            since = Instant::now();
        }
        if path.steps.len() > limits.depth.min(MAX_CHOICES) as usize || since.elapsed() > timeout {
            return Err(polling::endless());
        }
        let Some(default) = path.default_choice(&current) else {
            record.has_resting_worker = run.has_resting_worker();
            if run.is_finished() || record.has_resting_worker {
                break;
            }
            if let Some(breach) = await_timer(run, checks)? {
                record.is_cut = plan.options.stops_at(breach.finding.as_ref());
                record.breaches.push(breach);
                return Ok(record);
            }
            // The work of a timer counts as a part of the previous step.
            run.take_step(None);
            current = enabled_moves(case, run);
            match path.steps.last_mut() {
                Some(step) => {
                    step.footprint = Footprint::global();
                    step.enabled = current.iter().cloned().enumerate().collect();
                }
                None => path.start.clone_from(&current),
            }
            continue;
        };
        let moment = run.moment(possible_work(&current));
        let is_possible = |choice: &(usize, Move)| {
            possible_work(&current).contains(choice) || current[choice.0].faults.contains(&choice.1)
        };
        let is_added = |(process, chosen): &(usize, Move)| {
            let chosen = chosen.map_connection(|nth| run.connection_at(*process, nth));
            matches!(chosen, Some(Move::Release(at))
                    if run.connections[at].held.as_ref().is_some_and(|held| held.is_added))
        };
        while let (Prefix::Saved(_, saved), [first, rest @ ..]) = (plan.prefix, prefix)
            && is_lost_move(run, (saved, alignment), *first, skipped[first.0])
        {
            skipped[first.0] += 1;
            prefix = rest;
        }
        let gained = match (plan.prefix, prefix) {
            (Prefix::Saved(_, saved), [first, ..]) => {
                gained_release(run, (saved, alignment), *first, is_possible(first))
                    .filter(is_possible)
            }
            _ => None,
        };
        let due = punctual.as_mut().zip(moment.as_ref());
        let due = due.and_then(|((time, wanted), moment)| time.choose(moment, wanted, is_possible));
        record.moments.extend(moment);
        let earlier_prefix = prefix;
        let choice;
        (choice, prefix) = match (gained.or(due), prefix) {
            (Some(forced), _) => (forced, prefix),
            (_, [first, ..]) if lacks_added_statements && is_added(first) => (*first, prefix),
            (_, [first, rest @ ..]) if is_possible(first) => (*first, rest),
            _ => (default, &[][..]),
        };
        let chosen = choice
            .1
            .map_connection(|nth| run.connection_at(choice.0, nth));
        let chosen = chosen.expect("the moves of a process name its own connections");
        let first_event = run.events.len();
        let waiters = run.connections.iter().filter(|c| c.is_busy());
        let mut waiters = Vec::from_iter(waiters.map(|connection| connection.process));
        checks.has_fault |= chosen.is_fault();
        run.perform(chosen)?;
        run.wake_lock_holders()?;
        // On SQLite, only a step itself shows which statement it runs. That of a new one does not count as a saved move.
        if let (Some(alignment), Move::Proceed(process, _)) = (plan.options.alignment, chosen)
            && earlier_prefix.first() == Some(&choice)
            && alignment.has_only_gained(&run.events, ProcessId(process as u8), first_event)
        {
            prefix = earlier_prefix;
        }
        let (footprint, involved) = run.take_step(Some(chosen));
        let of_file =
            run.with_listener(|tracker: &mut FileTracker, run| tracker.take_step(run, choice));
        let (footprint, signature) =
            of_file.unwrap_or((footprint, signature(&run.events[first_event..])));
        waiters.retain(|process| run.tracker().is_none() || involved.contains(process));
        // The order in which several waiters have resumed may show only in a later step.
        has_had_several_waiters |= waiters.len() > 1;
        let previous = std::mem::replace(&mut current, enabled_moves(case, run));
        let took_part = |(process, now): &(usize, EnabledMoves)| {
            *process == choice.0 || involved.contains(process) || *now != previous[*process]
        };
        path.steps.push(Step {
            choice,
            default,
            events: first_event..run.events.len(),
            footprint,
            signature,
            may_vary: has_had_several_waiters || !waiters.is_empty(),
            enabled: Vec::from_iter(current.iter().cloned().enumerate().filter(took_part)),
        });
    }
    if let Some(tracker) = run.tracker() {
        tracker.complete(&mut path.steps);
    }
    if plan.options.records_values && (run.is_finished() || record.has_resting_worker) {
        for row in run.tables()?.iter().flat_map(|table| &table.rows) {
            record.final_values.extend_from_slice(row);
        }
    }
    if record.has_resting_worker || (case.live.has_first_job && run.policy.wakeups.is_some()) {
        polling::finish_work(run, checks, plan.options, &mut record)?;
        return Ok(record);
    }
    match checks.at_end(run)? {
        Some(breach) => record.breaches.push(breach),
        None => record.outcome = checks.outcome(run)?,
    }
    Ok(record)
}

/// Completes `record` once `run` has stopped. It adds the events, the HTTP answers, and facts about
/// what the run has exercised, such as whether the processes competed for rows or locks.
pub(super) fn complete(run: &mut Execution<'_>, record: &mut RunRecord) {
    record.activity = std::mem::take(&mut run.activity);
    let activity = &mut record.activity;
    // Nothing can expire unless a program reads the clock.
    if let Some(stalls) = run.listeners.get_mut::<Stalls>()
        && activity.has_read_clock
    {
        record.stalls = stalls.of_writers();
        record.changed_rows = std::mem::take(&mut stalls.changed_rows);
    }
    if run.has_timed_cycle {
        activity.add_gap(
            LeftoverKind::Uncontrolled,
            "statements waited for each other in a deadlock, and timing decided whether a \
             timeout or the server's deadlock check ended it, so the other possibilities were \
             not checked",
        );
    }
    activity.inner_race = run.inner_race();
    activity.may_have_contention = match &run.file {
        Some(file) => file.connections.len() > 1 && activity.has_sent_write,
        None => run.waits > 0 || run.tracker().is_none_or(Tracker::may_have_contention),
    };
    for (process, member) in run.members.iter().enumerate() {
        if member.requests > 0 {
            activity.active.insert(process);
        }
        let accepted = member.server.accepted().map(|title| (process, title));
        activity.accepted.extend(accepted);
        let answers = member.server.answers.iter();
        record.answers.extend(answers.map(|a| a.text.to_string()));
    }
    let mut programs = run.members.iter().filter_map(Member::driver);
    record.has_reused = programs.any(|program| program.has_reused);
    record.waits = run.waits;
    record.leftovers = run.histories.leftovers();
    record.events = std::mem::take(&mut run.events);
}

/// Handles a state in which no statement can be sent although some process has not ended, by
/// waiting for a timer to fire. Returns `None` if something has happened and the run can continue,
/// or the violation `stuck` if statements are blocked forever. Otherwise it fails with a limit.
fn await_timer(run: &mut Execution<'_>, checks: &mut Checks<'_>) -> Result<Option<Breach>, Halt> {
    let sleeper = run.members.iter().find(|m| m.phase == Phase::Asleep);
    let sleeper = sleeper.map(|member| match &member.server.state {
        Some(state) => format!("{} {}", member.label, state.describe_hang()),
        None => format!(
            "{} neither sent a statement nor exited in time (if it is only sleeping, raise \
             --program-timeout)",
            member.label
        ),
    });
    let is_stuck = sleeper.is_none() && !run.may_time_out();
    let timeout = if is_stuck {
        STUCK_TIMEOUT
    } else {
        run.policy.patience
    };
    if run.await_activity(timeout)? {
        let reason = "a timer fired, such as the end of a sleep or a lock timeout, and the orders \
                      in which it fires earlier were not checked, because timers are not explored \
                      on a real database";
        run.activity.add_gap(LeftoverKind::Uncontrolled, reason);
        return Ok(None);
    }
    if is_stuck && let Some(breach) = checks.when_stuck(run) {
        return Ok(Some(breach));
    }
    Err(Halt::Limit(match sleeper {
        Some(reason) => reason,
        None => "a process is waiting for a timeout that did not expire in time, and the clock of \
                 a real database cannot be advanced"
            .to_owned(),
    }))
}
