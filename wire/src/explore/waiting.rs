//! The waits of a supervised program for timers and notifications.

use std::cell::RefCell;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use rowlock_engine::protocol::ClientReply;
use rowlock_explorer::runtime::{SimHost, SimSession, Wake};
use rowlock_model::Host;
use rowlock_model::program::{TIME_GRID, TIMER_STEP, WAKE_STEP};

use super::Stop;
use super::recording::{Input, NodeId, ROOT, Recording, Step, WAKEUPS_MAX};
use super::run::Waking;
use super::seeds::{choose, instance_number};

/// Starts one instance of a program. Returns its first node in the tree of the program's recorded
/// inputs and reactions, and the time of its start. If the instance has several random seeds, the
/// explorer first chooses one.
pub(super) async fn start(recording: &RefCell<Recording>, host: &SimHost) -> (Option<NodeId>, i64) {
    // Read the time before the explorer chooses the seed, so that the start time does not depend on
    // when that choice is scheduled.
    let time = host.peek_coarse_time();
    host.observe_coarse_time();
    let chosen = choose(recording, host).await;
    let number = |name: &str| chosen.unwrap_or_else(|| instance_number(host, name));
    let node = recording
        .borrow_mut()
        .child(ROOT, Input::Start, time, &number);
    (node, time)
}

/// Returns the node that has the program's recorded reaction to getting `input` at `node` and at
/// `time`. Returns `None` if finding that reaction needs a new run of the program and the limit on
/// runs has been reached.
///
/// The explorer is told that the process depends on the time, or on which instance it is, only if
/// the program's reaction really does. Otherwise the explorer can merge more states.
pub(super) fn follow(
    recording: &RefCell<Recording>,
    host: &SimHost,
    (node, input): (NodeId, Input),
    time: i64,
) -> Option<NodeId> {
    let mut recording = recording.borrow_mut();
    let child = recording.child(node, input, time, &|name| instance_number(host, name));
    if child.is_none_or(|child| recording.depends_on_time(child)) {
        host.observe_coarse_time();
    }
    child
}

/// Never returns. The process stays where it is, so the explorer treats the run as truncated.
pub(super) async fn cut_off<T>(host: &SimHost) -> T {
    host.sleep(Duration::MAX).await;
    unreachable!("the clock never advances that far");
}

/// The end of a sleep.
pub(super) struct Awakening {
    /// The time at which the sleep began. If the program has woken up later than its timer was due,
    /// this is the current time instead.
    pub(super) since: i64,
    /// Whether the timer has fired while the program was waiting for a slow reply.
    pub(super) is_timeout: bool,
}

/// Returns whether a program has woken up so often that its timers may now fire late, so that a
/// pause of another program can pass without waking it each time. Otherwise, a loop that waits for
/// the paused program would reach `WAKEUPS_MAX`, and be mistaken for a program that never exits.
pub(super) fn may_be_late(step: &Step) -> bool {
    step.wakeups >= WAKEUPS_MAX / 2
}

/// Waits until a timer makes the program act. The program has been waiting at `node` of the
/// recording, whose step is `step`, since the time `since`. Never returns if no timer has an
/// effect.
pub(super) async fn timer(
    recording: &RefCell<Recording>,
    host: &SimHost,
    (node, step): (NodeId, &Step),
    mut since: i64,
    awaits_reply: bool,
) -> Awakening {
    if step.behavior.is_between_requests {
        return pending().await;
    }
    let has_work = awaits_reply || !step.behavior.arrivals.is_empty();
    let wait_until = async |name, due, is_silent| {
        let wake = Wake {
            due,
            wait: step.kind(),
            is_silent,
            may_be_late: may_be_late(step),
        };
        host.name_step(name);
        let is_timeout = host.wake(wake).await;
        host.observe_coarse_time();
        (host.peek_coarse_time(), is_timeout)
    };
    // Finding out whether a timer has an effect needs an extra run of the program. If a reply or an
    // HTTP request is likely to arrive first, postpone that until the timer is due.
    if let Some(wait) = step.behavior.next_timer.filter(|_| has_work) {
        let due = since + wait.max(TIME_GRID);
        let (now, _) = wait_until(TIMER_STEP, due, true).await;
        since = if now == due { since } else { now };
    }
    let mut is_awake = false;
    while step.behavior.next_timer.is_some() {
        let woken = follow(recording, host, (node, Input::Timer), since);
        let Some(woken) = woken.and_then(|woken| recording.borrow().step(woken)) else {
            return cut_off(host).await;
        };
        let due = match woken.behavior.waking {
            Waking::After(0) if is_awake => {
                let is_timeout = false;
                return Awakening { since, is_timeout };
            }
            Waking::After(micros) => since + micros,
            // The program's timers have had no effect for a long time, but one may be due much
            // later, so it cannot count as finished.
            Waking::NotSoon if !has_work && !recording.borrow().is_server() => {
                recording.borrow_mut().cut_off(&Stop::NeverExits);
                return cut_off(host).await;
            }
            Waking::NotSoon | Waking::Never | Waking::None => break,
        };
        let (now, is_timeout) = wait_until(WAKE_STEP, due, woken.is_silent()).await;
        if now == due {
            return Awakening { since, is_timeout };
        }
        since = now;
        is_awake = true;
    }
    if !has_work {
        host.idle().await;
    }
    pending().await
}

/// Waits for notifications on any of these idle sessions, each of which is given with its number.
/// Returns that number and a reply that has the notifications.
pub(super) async fn notification<'a>(
    sessions: impl Iterator<Item = (usize, &'a SimSession)>,
) -> (usize, Arc<ClientReply>) {
    let wait = |(at, session): (usize, &'a SimSession)| {
        Box::pin(session.notified().map(move |reply| (at, reply)))
    };
    let waits: Vec<_> = sessions.map(wait).collect();
    if waits.is_empty() {
        pending().await
    } else {
        select_all(waits).await.0
    }
}
