//! The waits of a supervised program for timers and notifications.

use std::cell::RefCell;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use rowlock_engine::protocol::ClientReply;
use rowlock_explorer::runtime::{SimHost, SimSession};
use rowlock_model::Host;
use rowlock_model::program::{VirtualTime, WAKE_STEP};

use super::recording::{Input, NodeId, ROOT, Recording};
use super::run::Waking;
use super::seeds::{choose, instance_number};
use super::virtual_clock::coarse_time;

/// Returns the first node of an instance, after choosing its seed if it has several.
pub(super) async fn start(recording: &RefCell<Recording>, host: &SimHost) -> NodeId {
    // All instances start at the same time, whenever they choose.
    let time = coarse_time(host.peek_now_micros());
    let chosen = choose(recording, host).await;
    let number = |name: &str| chosen.unwrap_or_else(|| instance_number(host, name));
    (recording.borrow_mut()).child(ROOT, Input::Start, time, &number)
}

/// Returns the node that follows an input, which begins `micros_ago` before the current time. Only
/// a dependency on the time or the instance that the program really has is shown to the explorer.
pub(super) fn follow(
    recording: &RefCell<Recording>,
    host: &SimHost,
    (node, input): (NodeId, Input),
    micros_ago: i64,
) -> NodeId {
    let time = coarse_time(host.peek_now_micros()) - micros_ago;
    let mut recording = recording.borrow_mut();
    let child = recording.child(node, input, time, &|name| instance_number(host, name));
    if recording.depends_on_time(child) {
        host.now_micros();
    }
    child
}

/// Waits until the program at `node` acts on a timer, and returns how many microseconds ago its
/// sleep is taken to have begun.
pub(super) async fn timer(
    recording: &RefCell<Recording>,
    host: &SimHost,
    node: NodeId,
    awaits_reply: bool,
) -> i64 {
    let supervision = recording.borrow().supervision;
    let step = recording.borrow().step(node).unwrap_or_default();
    let behavior = &step.behavior;
    // The statement of one HTTP request may wait for a lock that a sleeping one holds.
    let is_background = awaits_reply && !behavior.has_paused_handler;
    if behavior.is_between_requests
        || (is_background && supervision.virtual_time != VirtualTime::Full)
    {
        return pending().await;
    }
    let slept = step.repetition.slept_micros;
    let waking = if u128::from(slept.unsigned_abs()) >= supervision.idle_after.as_micros() {
        Waking::NotSoon
    } else {
        let woken = follow(recording, host, (node, Input::Timer), 0);
        let step = recording.borrow().step(woken);
        step.map_or(Waking::None, |step| step.behavior.waking)
    };
    if waking == Waking::NotSoon && behavior.arrivals.is_empty() {
        let mut recording = recording.borrow_mut();
        recording.has_idled = true;
        recording.has_idled_busy |= step.repetition.is_busy;
    }
    match waking {
        Waking::After(micros) => {
            let duration = Duration::from_micros(micros.unsigned_abs());
            let due = coarse_time(host.peek_now_micros()) + micros;
            host.name_step(WAKE_STEP);
            match is_background {
                true => host.background_sleep(duration).await,
                false => host.sleep(duration).await,
            }
            // Below this level, a sleep that ends late is one that began late. Here its deadline
            // is fixed, so the program finds its timers overdue.
            let is_overdue = supervision.virtual_time == VirtualTime::Full
                && coarse_time(host.peek_now_micros()) > due;
            return if is_overdue { 0 } else { micros };
        }
        _ if awaits_reply || !behavior.arrivals.is_empty() => {}
        // The history was cut off.
        Waking::None => host.sleep(Duration::MAX).await,
        Waking::Never | Waking::NotSoon => host.idle().await,
    }
    pending().await
}

/// Waits for notifications on one of some idle sessions, each of which is given with its index.
pub(super) async fn notification<'a>(
    sessions: impl Iterator<Item = (usize, &'a SimSession)>,
) -> (usize, Arc<ClientReply>) {
    let wait = |(at, session): (usize, &'a SimSession)| {
        Box::pin(session.notified().map(move |reply| (at, reply)))
    };
    let waits: Vec<_> = sessions.map(wait).collect();
    match waits.is_empty() {
        true => pending().await,
        false => select_all(waits).await.0,
    }
}
