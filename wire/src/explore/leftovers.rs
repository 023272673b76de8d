//! Derives from the recording of a program what the search has left out.

use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::Note;
use rowlock_model::scope::duration_text;
use rowlock_program::{START_UP_ADVICE, driver};

use super::recording::{Recording, responses};
use super::run::Behavior;
use super::waiting::may_be_late;

/// The clause of the scope for a program whose behavior depends on the length of a pause.
const SOME_PAUSES: &str = "pauses of only some lengths";

/// Returns everything that the searches with this recording have left out. The likeliest cause of
/// an incomplete search comes first. `may_fail` is whether the program is allowed to fail.
pub(super) fn collect(recording: &Recording, may_fail: bool) -> Vec<Leftover> {
    let mut all = Vec::from_iter(recording.denials.leftover(&recording.name));
    let abandoned = recording.cutoff.clone();
    all.extend(abandoned.or_else(|| unexercised(recording, may_fail)));
    let bound = recording
        .limits
        .wakeups
        .filter(|_| recording.has_later_wakeups);
    all.extend(bound.map(Leftover::later_wakeups));
    all.extend(recording.stops_when_idle().then(Leftover::idle_stop));
    all.extend(unfollowed_timers(recording));
    all.extend(unexplored_times(recording));
    // A bisection cannot find a range of lengths that lies between two of its samples.
    if recording.time.measures_time {
        all.push(Leftover::new(LeftoverKind::Pauses, SOME_PAUSES));
    }
    if recording.pings().has_lost_session() {
        let clause = "ended sessions noticed only at their next use";
        all.push(Leftover::new(LeftoverKind::UnnoticedLoss, clause));
    }
    all.extend((!recording.has_virtual_time()).then(Leftover::real_environment));
    if recording.has_step_of_copies {
        let clause = "some steps seen only in forked programs";
        all.push(Leftover::new(LeftoverKind::OnlyCopies, clause));
    }
    all
}

/// Returns a clause of the scope for each way in which the program's timers were not followed to
/// their end, or not one by one.
fn unfollowed_timers(recording: &Recording) -> Vec<Leftover> {
    let any =
        |applies: fn(&Behavior) -> bool| recording.steps().any(|step| applies(&step.behavior));
    let clause = |text: &str| Leftover::new(LeftoverKind::Timers, text);
    let mut all = Vec::new();
    if any(|behavior| behavior.drops_work) {
        let note = Note::assumption(format!(
            "`{}` was stopped with work pending after its last response, because its timers kept \
             sending statements, as a periodic task does; that later work was not checked",
            recording.name
        ));
        all.push(clause("no repetitions of periodic tasks").notes([note]));
    }
    if any(|behavior| behavior.closes_after_response) {
        all.push(Leftover::late_close());
    }
    if any(|behavior| behavior.leaves_timer) {
        let horizon = driver::horizon(recording.limits.max_delay);
        let horizon = duration_text(horizon.as_millis() as u64);
        all.push(clause(&format!("idle timers followed for {horizon}")));
    }
    if any(|behavior| behavior.has_late_timer) || recording.time.has_skipped_ticks.get() {
        all.push(clause("periodic timers skip ticks"));
    }
    if any(|behavior| behavior.has_short_timer) {
        all.push(clause("timers of up to 6 ms fire at once"));
    }
    if recording.has_killed_query {
        all.push(clause("runs end at KILL QUERY"));
    }
    if any(|behavior| !behavior.canceled.is_empty()) {
        all.push(clause(
            "statements canceled only at their start or in a wait",
        ));
    }
    if recording.time.has_several_silent_timers.get() {
        all.push(clause("no slow replies between idle timers"));
    }
    if any(|behavior| {
        behavior.is_between_requests
            && behavior.has_received_request
            && behavior.next_timer.is_some()
    }) {
        all.push(clause("no timers between requests"));
    }
    all
}

/// Returns a leftover if no run has reached the code under test.
fn unexercised(recording: &Recording, may_fail: bool) -> Option<Leftover> {
    let name = &recording.name;
    if recording.is_server() {
        return responses::unexercised(name, recording, may_fail);
    }
    let behaviors = || recording.steps().map(|step| &step.behavior);
    if behaviors().any(|behavior| !behavior.requests.is_empty()) {
        return None;
    }
    if recording.stops_when_idle() {
        let reason = format!("`{name}` was told that it is idle before it had sent a statement");
        return Some(Leftover::new(LeftoverKind::Unexercised, &reason).hint(START_UP_ADVICE));
    }
    let ending = if behaviors().any(|behavior| behavior.exit.is_some()) {
        "exited"
    } else {
        "became idle"
    };
    let output = behaviors().flat_map(|behavior| behavior.output.lines());
    let last = output.filter(|line| !line.trim().is_empty()).last();
    let reason = format!("`{name}` {ending} without sending a statement");
    let leftover = Leftover::new(LeftoverKind::Unexercised, &reason)
        .hint("a program must connect to DATABASE_URL, or use the PG* or MYSQL_* variables")
        .notes(last.map(|line| Note::hint(format!("its last output was: {line}"))));
    Some(leftover)
}

/// Returns the leftovers that concern the pauses and timeouts of the program.
fn unexplored_times(recording: &Recording) -> Vec<Leftover> {
    let limits = recording.time.seconds.iter();
    let lengths = limits.map(|limit| duration_text((limit.unsigned_abs() + 1) * 1_000) + ", ");
    let untried = format!(
        "was checked with pauses of only some lengths, although its behavior may depend on the \
         length, so a race that needs a pause of another length may have been missed; the pauses \
         that were tried ended after {}a deadline, a step of another process or the longest \
         allowed delay",
        String::from_iter(lengths)
    );
    let candidates = [
        (
            recording.time.has_more,
            LeftoverKind::Pauses,
            SOME_PAUSES,
            &*untried,
        ),
        (
            recording.steps().any(may_be_late),
            LeftoverKind::Pauses,
            "frequent wake-ups skipped during pauses",
            "sleeps and wakes up many times in some runs; once it had done so often, its further \
             wake-ups during a pause of another process were skipped",
        ),
        (
            recording.has_timed_out,
            LeftoverKind::AfterTimeout,
            "runs end at a failure after a timeout",
            "fails after a timeout in some runs; what follows that was not explored",
        ),
    ];
    let applicable = candidates.into_iter().filter(|(applies, ..)| *applies);
    applicable
        .map(|(_, kind, clause, text)| {
            let note = Note::assumption(format!("`{}` {text}", recording.name));
            Leftover::new(kind, clause).notes([note])
        })
        .collect()
}
