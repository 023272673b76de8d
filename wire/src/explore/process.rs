//! The simulated process that replays a program's recording in the explorer.
//!
//! The recording has placeholders for the UUIDs and timestamps that the program generates. The
//! process gives each a value that depends on the process and on the simulated clock, and sends the
//! recorded requests with those values. Each reply selects the next node of the recording.

mod calls;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{AbortHandle, Either, abortable, select, select_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_explorer::runtime::{RequestOrigin, Rewriter, SimHost, SimSession, TransactionState};
use rowlock_explorer::{ProcessResult, Worker};
use rowlock_model::client_action::ClientAction;
use rowlock_model::program::REPORT_STEP;
use rowlock_model::{ErrorClass, Host, Session, Value};
use rowlock_oracle::Answer;
use rowlock_program::Ending;
use rowlock_testbed::programs::SHORTEST_TIMEOUT;

use self::calls::Calls;
use super::clock::start_of_second;
use super::recording::{Input, Recording, Step};
use super::requests::{listens, results};
use super::run::Behavior;
use super::symbols::{Bindings, Symbol};
use super::tokens::{SECOND, Token, Tokens};
use super::{http, waiting};

/// The reason why a program failed, if it did.
pub(super) struct Ended(pub(super) Option<String>);

impl ProcessResult for Ended {
    fn failure(self) -> Option<String> {
        self.0
    }
}

/// The event that ends a wait of a program.
enum Arrival {
    Reply((usize, SimSession, Arc<ClientReply>)),
    Request(Arc<str>),
    /// The explorer has scheduled the waiting HTTP call with this index.
    Call(usize),
    Notification((usize, Arc<ClientReply>)),
    Timer(waiting::Awakening),
}

/// Acts as one instance of a program in the simulation. It sends the requests in `recording` to the
/// simulated server, and follows the branch of the recording that matches each reply.
pub(super) async fn act(
    recording: &RefCell<Recording>,
    mut worker: Worker,
    mut may_fail: bool,
) -> Ended {
    let rewriter = recording.borrow().rewriter.clone();
    let mut idle = BTreeMap::from([(0, rewritten(worker.session(), rewriter.as_ref()))]);
    let host = &worker.host;
    let mut in_flight = FuturesUnordered::new();
    // For each session, the handle that cancels its latest request.
    let mut cancelers = BTreeMap::<usize, AbortHandle>::new();
    let mut bindings = Bindings::default();
    let mut calls = Calls::default();
    let mut listening = BTreeSet::new();
    // The program's output and the database errors that it has received are used to distinguish a
    // deliberate error exit from an unhandled error.
    let mut printed = String::new();
    let mut errors = Vec::new();
    let mut has_timed_out = false;
    // Whether a timer has fired, or has become due, since the program last had no request outstanding.
    let mut has_waited = false;
    // Whether the program has canceled a statement after such a wait, however short that was.
    let mut has_given_up = false;
    let mut has_lost_session = false;
    let has_virtual_time = recording.borrow().has_virtual_time();
    let is_worker = recording.borrow().limits.wakeups.is_some();
    let (mut next, start) = waiting::start(recording, host).await;
    let mut time = start;
    // An input that has arrived, with its time, while the program first gets the timers before it.
    let mut postponed = None;
    loop {
        let step = next.and_then(|node| Some((node, recording.borrow().step(node)?)));
        let step = step.filter(|(_, step)| !recording.borrow_mut().leaves_out(step));
        let Some((node, step)) = step else {
            return waiting::cut_off_at(recording, host, next).await;
        };
        time += step.behavior.waking.micros();
        host.note_recorded_step(node);
        host.set_repeating(step.is_repeated);
        bind_symbols(&step, &mut bindings, host).await;
        if has_waited && !step.behavior.canceled.is_empty() {
            has_given_up = true;
            has_timed_out = true;
        }
        // Any program can be made to fail by a long enough delay. Such a failure is like a crash,
        // and is explored only if the user has set `may_fail`.
        if step.behavior.has_failed() && has_timed_out && !may_fail {
            recording.borrow_mut().has_timed_out = true;
            return waiting::cut_off(host).await;
        }
        end_added_transactions(&mut idle, &step.behavior, is_worker).await;
        printed += &step.behavior.output;
        let responses = &step.behavior.responses;
        http::report(host, responses, &bindings, may_fail);
        let output = Arc::<str>::from(step.behavior.output.as_str());
        host.print(&output.map_tokens(&mut |token| bindings.value_of(token)));
        for line in &step.behavior.events {
            report(host, line.map_tokens(&mut |token| bindings.value_of(token))).await;
        }
        for session in step.behavior.closed.iter().filter_map(|at| idle.remove(at)) {
            // Closing a simulated session cannot fail.
            let _ = session.close().await;
        }
        if let Some(exit) = &step.behavior.exit {
            let stdout = bindings.instantiate(&step.behavior.stdout);
            host.answer(Answer::of_exit(exit.status(), &printed, &errors).with_output(&stdout));
            let has_crashed = exit.is_like_crash(has_lost_session);
            // The other sessions stay open, so that the explorer can check them for leaked locks
            // before it closes them.
            for (at, session) in idle {
                let ending = step.behavior.endings.get(&at).copied();
                match has_crashed.then_some(Ending::Closed).or(ending) {
                    Some(Ending::Closed) => drop(session.close().await),
                    Some(Ending::Unclear) => session.leave_in_doubt(),
                    Some(Ending::LeftOpen) | None => session.leave_open(),
                }
            }
            return Ended(exit.failure().filter(|_| !may_fail));
        }
        has_waited &= !in_flight.is_empty();
        if !calls.add(&step.behavior.calls, &bindings, recording, host) {
            return waiting::cut_off(host).await;
        }
        for (at, request) in &step.behavior.requests {
            let request = request.map_tokens(&mut |token| bindings.value_of(token));
            listening.extend((has_virtual_time && listens(&request)).then_some(*at));
            let origin = RequestOrigin {
                step: node,
                session: *at,
            };
            let session = idle.remove(at);
            let (canceled, canceler) = abortable(pending::<()>());
            cancelers.insert(*at, canceler);
            in_flight.push(send(
                host,
                origin,
                session,
                request,
                rewriter.as_ref(),
                canceled.map(drop),
            ));
        }
        for at in &step.behavior.canceled {
            cancelers[at].abort();
        }
        if let Some((input, arrival)) = postponed.take() {
            time = arrival;
            next = waiting::follow(recording, host, (node, input), time);
            continue;
        }
        let awaits_reply = !in_flight.is_empty() || calls.is_waiting();
        let silence = Cell::new(None);
        let reply = async {
            match in_flight.next().await {
                Some(reply) => Arrival::Reply(reply),
                None => pending().await,
            }
        };
        let request = http::arrival(host, &step.behavior.arrivals).map(Arrival::Request);
        let mut waits = vec![reply.boxed_local(), request.boxed_local()];
        waits.push(calls.next(host).map(Arrival::Call).boxed_local());
        if has_virtual_time {
            let listeners = listening.iter().filter_map(|at| Some((*at, idle.get(at)?)));
            let notification = waiting::notification(listeners).map(Arrival::Notification);
            let timer =
                waiting::timer(recording, host, (node, &step), time, awaits_reply, &silence);
            waits.extend([
                notification.boxed_local(),
                timer.map(Arrival::Timer).boxed_local(),
            ]);
        }
        let arrival = select_all(waits).await.0;
        let symbolic = |reply: &ClientReply| reply.map_tokens(&mut |t| bindings.placeholder_of(t));
        let since = time;
        let now = host.peek_coarse_time();
        time = now;
        if let Some(wait) = step.behavior.next_timer.filter(|_| awaits_reply) {
            host.observe_coarse_time();
            has_waited |= now - since >= wait;
            has_timed_out |= now - since >= wait.max(SHORTEST_TIMEOUT);
        }
        let mut input = match arrival {
            Arrival::Reply((at, session, reply)) => {
                idle.insert(at, session);
                let error = reply.response.error();
                has_lost_session |= error.is_some_and(|e| e.class == ErrorClass::ConnectionLost);
                if let Some(error) = error {
                    may_fail |= rewriter.as_ref().is_some_and(|r| r.excuses(error));
                    // These two errors are the expected results of the program's own cancellation.
                    has_given_up &= matches!(
                        error.class,
                        ErrorClass::Cancelled | ErrorClass::TransactionAborted
                    );
                    has_timed_out = has_given_up
                        || matches!(error.class, ErrorClass::Contention | ErrorClass::Cancelled)
                            && {
                                host.observe_coarse_time();
                                now > since || now - start >= SHORTEST_TIMEOUT
                            };
                    errors.push(Arc::clone(&error.message));
                }
                Input::Reply(at, symbolic(&reply))
            }
            Arrival::Call(at) => calls.complete(at, host),
            Arrival::Request(title) => Input::Request(title),
            Arrival::Notification((at, reply)) => {
                // The only possible error is the termination of the session.
                has_lost_session |= reply.response.error().is_some();
                Input::Notification(at, symbolic(&reply))
            }
            Arrival::Timer(awakening) => {
                time = awakening.since;
                has_timed_out |= awakening.is_timeout;
                Input::Timer
            }
        };
        // Exiting because of an injected fault is like a crash.
        may_fail |= has_lost_session;
        if let Some(silence) = silence.get().filter(|_| input != Input::Timer) {
            host.observe_coarse_time();
            if let Some(timers) = silence.timers_before(now) {
                postponed = Some((std::mem::replace(&mut input, timers), now));
                time = silence.since;
            }
        }
        next = waiting::follow(recording, host, (node, input), time);
    }
}

/// Passes an event that the program has reported, such as `job 7 handled`, to the properties. The
/// explorer schedules this as a separate step, because the program can be delayed or crash between
/// a reply and the effect that it reports.
pub(super) async fn report(host: &SimHost, line: Arc<str>) {
    host.perform_one(REPORT_STEP, &[ClientAction::Report(Arc::clone(&line))])
        .await;
    host.emit(REPORT_STEP, &[Value::Text(line)]);
}

/// Sends a request on the session of `origin`, which is opened first if necessary. Once `canceled`
/// completes, the server may abort the request.
pub(super) async fn send(
    host: &SimHost,
    origin: RequestOrigin,
    session: Option<SimSession>,
    request: ClientRequest,
    rewriter: Option<&Arc<dyn Rewriter>>,
    canceled: impl Future<Output = ()>,
) -> (usize, SimSession, Arc<ClientReply>) {
    let mut session = match session {
        Some(session) => session,
        None => {
            host.name_step("connects");
            let session = host.connect().await;
            let session = session.expect("the simulator accepts every connection");
            rewritten(session, rewriter)
        }
    };
    let cancellation = session.cancellation();
    let is_canceled = Cell::new(false);
    let cancel = async {
        canceled.await;
        is_canceled.set(true);
        cancellation.await;
    };
    let mut reply = match select(pin!(session.send(request, origin)), pin!(cancel)).await {
        Either::Left((reply, _)) => reply,
        Either::Right(_) => unreachable!("a cancellation gets no response"),
    };
    // The explorer aborts a running statement by running a failing one in its place. The program must not
    // get the description of that one.
    if is_canceled.get()
        && reply
            .response
            .error()
            .is_some_and(|e| e.class == ErrorClass::Cancelled)
    {
        let completed = results(&reply.response).len();
        Arc::make_mut(&mut reply)
            .report
            .descriptions
            .truncate(completed);
    }
    (origin.session, session, reply)
}

/// Ends the transactions that a fix has added on the `idle` sessions, if the program's `behavior` shows
/// that their work is done. That is so when it exits or responds. A worker does neither, so its added
/// transaction lasts only as long as one statement follows another, and never covers a job or a sleep.
pub(super) async fn end_added_transactions(
    idle: &mut BTreeMap<usize, SimSession>,
    behavior: &Behavior,
    is_worker: bool,
) {
    let has_finished = behavior.exit.is_some() || !behavior.responses.is_empty();
    let has_effect = !behavior.events.is_empty() || !behavior.calls.is_empty();
    if has_finished || (is_worker && (has_effect || behavior.requests.is_empty())) {
        for session in idle.values_mut() {
            session.end_added_transaction().await;
        }
    }
}

/// Passes the statements of a new session through the fix that is being tried, if any.
pub(super) fn rewritten(
    mut session: SimSession,
    rewriter: Option<&Arc<dyn Rewriter>>,
) -> SimSession {
    if let Some(rewriter) = rewriter {
        session.rewrite_with(rewriter, None, TransactionState::default());
    }
    session
}

/// Reads the simulated clock for a program that rounds the time to whole seconds. Two such readings
/// are usually equal, but a second can end between any two of them. The explorer therefore tries
/// both the same second and the next one.
async fn read_seconds(host: &SimHost) -> i64 {
    let options = ["the same second", "the next second"];
    let options = options.map(|option| ClientAction::Choose(option.into()));
    if host.perform_one("clock", &options).await == Some(1) {
        host.tick(SECOND as u32);
    }
    start_of_second(host.tick(1))
}

/// Chooses this process's values for the UUIDs and timestamps that the recorded program first sends
/// in `step`, and adds them to `bindings`. Timestamps come from the simulated clock.
async fn bind_symbols(step: &Step, bindings: &mut Bindings, host: &SimHost) {
    let mut new_readings = BTreeMap::new();
    for reading in &step.readings {
        let micros = if reading.is_in_seconds {
            read_seconds(host).await
        } else {
            host.tick(1)
        };
        new_readings.insert(reading.number, micros);
    }
    for symbol in &step.symbols {
        let value = match *symbol {
            Symbol::Timestamp {
                reading,
                offset_micros,
            } => {
                let known = bindings.readings().get(reading).copied();
                Token::Timestamp(known.unwrap_or_else(|| new_readings[&reading]) + offset_micros)
            }
            Symbol::Uuid {
                is_time_ordered: false,
            } => uuid(4, host.random(), host.random()),
            Symbol::Uuid {
                is_time_ordered: true,
            } => {
                // The time makes the version 7 UUIDs of all processes ascend in the order of their
                // creation. Reports replace it by its offset from the start.
                let micros = host.tick(1) as u64;
                uuid(7, ((micros / 1_000) << 16) | (micros % 1_000), 0)
            }
        };
        bindings.push(*symbol, value);
    }
}

/// Builds a UUID from its halves, overwriting the version and variant bits (RFC 9562, section 4).
fn uuid(version: u64, high: u64, low: u64) -> Token {
    let high = (high & !0xf000) | (version << 12);
    let low = (low >> 2) | (1 << 63);
    Token::Uuid((u128::from(high) << 64) | u128::from(low))
}
