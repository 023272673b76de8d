//! The simulated processes that represent running programs to the explorer in episodes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rowlock_engine::protocol::ClientReply;
use rowlock_explorer::runtime::{RequestOrigin, SimHost, SimSession};
use rowlock_explorer::{Worker, output_tail};
use rowlock_model::client_action::{ClientAction, Disruption, Release};
use rowlock_model::program::{CALL_STEP, WAKE_STEP};
use rowlock_model::{Host, Session, Value};
use rowlock_program::{EventWrite, Exit, Program};
use rowlock_testbed::programs::Transaction;
use rowlock_testbed::programs::{Excuse, Producer, READING_MICROS};

use super::commits;
use super::history::{Histories, Input, StepId};
use crate::explore::calls::RecordedCall;
use crate::explore::process::{Ended, end_added_transactions, report, rewritten, send};
use crate::explore::requests::listens;
use crate::explore::seeds::instance_number;
use crate::explore::waiting::{cut_off, notification};

/// The disruptions that the scheduler can apply to a worker whenever that waits.
const DISRUPTIONS: [Disruption; 5] = [
    Disruption::ServerStops,
    Disruption::ServerFails,
    Disruption::ServerStarts,
    Disruption::ServerIsReady,
    Disruption::Terminate,
];

type Reply = (usize, SimSession, Arc<ClientReply>);

/// The event that ends a wait of a program.
enum Arrival {
    Reply(Reply),
    Hold,
    HeldReply,
    /// The explorer has scheduled the waiting HTTP call with this index.
    Call(usize),
    Notification((usize, Arc<ClientReply>)),
    Timer,
    /// The scheduler asks a producer for the job with this number.
    Job(u32),
    Disruption(Disruption),
}

/// How a run has ended.
struct Ending {
    exit: Exit,
    /// The last part of the program's output.
    output: String,
}

/// The error that a producer, the program that adds jobs, has not added its job and never will: it
/// has no request outstanding and no timer, and only waits for more standard input.
#[derive(Debug)]
struct Stalled {
    /// The last part of the producer's output.
    output: String,
}

/// Runs one instance of a worker, from the moment at which the scheduler starts it.
pub(super) async fn work(
    histories: &RefCell<Histories>,
    mut worker: Worker,
    may_fail: bool,
) -> Ended {
    let session = rewritten(worker.session(), histories.borrow().rewriter.as_ref());
    let host = &worker.host;
    let disruption = host.await_start().await;
    let mut excuse = Excuse::default();
    if let Some(disruption) = disruption {
        excuse.note_disruption(disruption);
    }
    let client = histories.borrow().client.clone();
    let instance = instance_number(host, &client.name);
    let program = client.program.for_process(host.process_name());
    let program = program.with_server_down(disruption.is_some());
    let first = histories
        .borrow_mut()
        .start(program, instance, host.tick(0));
    let sessions = BTreeMap::from([(0, session)]);
    let ending = follow(histories, host, first, sessions, &mut excuse, None)
        .await
        .expect("only a producer can stall");
    let was_known_to_end = first.is_some_and(|id| histories.borrow().was_known_to_end(id));
    histories.borrow_mut().ends_by_itself |= ending.exit == Exit::Success && !excuse.applies();
    if ending.exit != Exit::Success {
        host.note_exit_failure();
        if let Some(doubt) = excuse.doubt().filter(|_| !may_fail) {
            host.note_doubtful_exit(doubt);
        }
    }
    if excuse.needs_restart(ending.exit != Exit::Success, was_known_to_end) {
        host.request_restart();
    }
    let is_accepted = may_fail || excuse.applies();
    Ended(ending.exit.failure().filter(|_| !is_accepted))
}

/// Runs the producer, the program that adds a job whenever the scheduler asks for one. If the
/// program is still running from an earlier job, it gets the job's number on its standard input.
/// Otherwise it is started with `program_for`. If it fails, the scheduler decides whether it is
/// started again for the same job.
pub(super) async fn produce(
    histories: &RefCell<Histories>,
    worker: Worker,
    program_for: &dyn Fn(u32) -> Program,
) {
    let host = &worker.host;
    let mut job = 1;
    host.await_job(job).await;
    loop {
        let program = program_for(job);
        let mut producer = Producer::new(job, program.has_stdin());
        let first = histories
            .borrow_mut()
            .start(program, job.into(), host.tick(0));
        let excuse = &mut Excuse::default();
        let ending = follow(
            histories,
            host,
            first,
            BTreeMap::new(),
            excuse,
            Some(&mut producer),
        )
        .await;
        job = producer.job;
        match job_after_run(&producer, ending) {
            Ok(next) if next == job => {}
            Ok(next) => {
                job = next;
                host.await_job(job).await;
            }
            Err(reason) => host.await_retry(job, &reason).await,
        }
    }
}

/// Returns the job for which to start the producer again after a run with this `ending`.
///
/// # Errors
/// Returns a message for the user if the run has failed.
fn job_after_run(producer: &Producer, ending: Result<Ending, Stalled>) -> Result<u32, String> {
    let ending =
        ending.map_err(|Stalled { output }| producer.stall_message() + &output_tail(&output))?;
    let next = match ending.exit.failure() {
        Some(failure) => Err(failure),
        None => producer.job_for_next_run(),
    };
    next.map_err(|failure| failure + &output_tail(&ending.output))
}

/// Waits until the explorer chooses one of `actions`, and returns its index. Waits forever if there
/// is none.
async fn perform(host: &SimHost, step: &str, actions: Vec<ClientAction>) -> usize {
    if actions.is_empty() {
        return pending().await;
    }
    let chosen = host.perform_one(step, &actions).await;
    chosen.expect("the simulator performs one of the actions")
}

/// Waits until the explorer decides what becomes of the event before which a worker has stopped.
async fn await_release(host: &SimHost, write: &EventWrite) -> Release {
    let mut releases = vec![Release::Proceed];
    releases.extend(write.can_fail.then_some(Release::Fail));
    releases.extend(write.is_in_child.then_some(Release::Kill));
    let action = |release: &Release| ClientAction::Release(*release, Arc::clone(&write.line));
    releases[perform(host, "handler", releases.iter().map(action).collect()).await]
}

async fn timer(host: &SimHost, wait_micros: Option<i64>) {
    let Some(micros) = wait_micros else {
        return pending().await;
    };
    host.name_step(WAKE_STEP);
    host.sleep(Duration::from_micros(micros.max(0).unsigned_abs()))
        .await;
}

/// Waits until the scheduler asks for the job `next`, or forever if there is none.
async fn await_next_job(host: &SimHost, next: Option<u32>) -> u32 {
    let Some(job) = next else {
        return pending().await;
    };
    host.await_job(job).await;
    job
}

/// Relays between a running program and the simulation, from the step `next` until the program
/// exits: sends its requests to the simulated server, and gives it the replies, notifications and
/// timers that the explorer schedules. `idle` has its open sessions by number. `producer` is
/// present if the program is the one that adds jobs.
async fn follow(
    histories: &RefCell<Histories>,
    host: &SimHost,
    mut next: Option<StepId>,
    mut idle: BTreeMap<usize, SimSession>,
    excuse: &mut Excuse,
    mut producer: Option<&mut Producer>,
) -> Result<Ending, Stalled> {
    let rewriter = histories.borrow().rewriter.clone();
    let mut in_flight = FuturesUnordered::new();
    // The time at which each outstanding request was sent, by session.
    let mut sent_at = BTreeMap::new();
    // The outstanding request and the open transaction of a producer, by session.
    let mut requests = BTreeMap::new();
    let mut transactions = BTreeMap::<usize, Transaction>::new();
    let mut held = VecDeque::<Reply>::new();
    let mut holds_next = false;
    let mut calls = Vec::<RecordedCall>::new();
    let mut listening = BTreeSet::new();
    let mut output = String::new();
    loop {
        let Some(id) = next else {
            if histories.borrow().has_stopped_run {
                host.name_step(rowlock_explorer::runtime::STOPPED_STEP);
            }
            return cut_off(host).await;
        };
        let step = histories.borrow().step(id);
        host.note_recorded_step(id);
        host.set_repeating(step.is_catching_up);
        let behavior = &step.behavior;
        let since = host.tick(u32::from(behavior.has_read_clock) * READING_MICROS);
        host.print(&behavior.output);
        if !behavior.output.is_empty() {
            output.clone_from(&behavior.output);
        }
        if step.refusals > 0 {
            host.note_refusals(step.refusals);
        }
        if step.is_unhandled_signal {
            host.note_unhandled_signal();
        }
        // The end of a connection in an outage rolls its transaction back.
        if !matches!(step.input, Input::Disruption(_)) {
            end_added_transactions(&mut idle, behavior, true).await;
        }
        for line in &behavior.events {
            report(host, Arc::clone(line)).await;
        }
        for session in behavior.closed.iter().filter_map(|at| idle.remove(at)) {
            // Closing a simulated session cannot fail.
            let _ = session.close().await;
        }
        transactions.retain(|at, _| !behavior.closed.contains(at));
        if let Some(exit) = behavior.exit.clone() {
            return Ok(Ending { exit, output });
        }
        calls.extend(behavior.calls.iter().cloned());
        for (at, request) in &behavior.requests {
            listening.extend(listens(request).then_some(*at));
            sent_at.insert(*at, since);
            if producer.is_some() {
                requests.insert(*at, request.clone());
            }
            let origin = RequestOrigin {
                step: id,
                session: *at,
            };
            in_flight.push(send(
                host,
                origin,
                idle.remove(at),
                request.clone(),
                rewriter.as_ref(),
                pending(),
            ));
        }

        let (input, call) = loop {
            if let Some(write) = &step.stopped_event {
                let release = await_release(host, write).await;
                if release != Release::Proceed {
                    excuse.note_fault();
                }
                break (Input::Release(release), None);
            }
            let is_idle = sent_at.is_empty() && calls.is_empty();
            if let Some(producer) = &mut producer
                && let Some(job) = producer.advance_stage(is_idle, step.has_unread_job)
            {
                break (Input::Job(job), None);
            }
            let next_job = producer.as_deref().and_then(Producer::next_job);
            let awaits_only_input = is_idle && step.timer_due.is_none() && listening.is_empty();
            if awaits_only_input && producer.as_deref().is_some_and(Producer::has_pending_line) {
                return Err(Stalled { output });
            }
            let may_hold = !holds_next && !in_flight.is_empty();
            let hold = Vec::from_iter(may_hold.then_some(ClientAction::HoldReply));
            let release = Vec::from_iter(held.front().map(|_| ClientAction::DeliverReply));
            let made = calls.iter().map(|c| ClientAction::Call(c.description()));
            let listeners = listening.iter().filter_map(|at| Some((*at, idle.get(at)?)));
            let wait = step.timer_due.map(|due| due - host.tick(0));
            let reply = async {
                match in_flight.next().await {
                    Some(reply) => Arrival::Reply(reply),
                    None => pending().await,
                }
            };
            let hold = perform(host, "network", hold).map(|_| Arrival::Hold);
            let release = perform(host, "network", release).map(|_| Arrival::HeldReply);
            let call = perform(host, CALL_STEP, made.collect()).map(Arrival::Call);
            let disruptions = DISRUPTIONS.into_iter().filter(|_| producer.is_none());
            let disruptions = disruptions.map(ClientAction::Disrupt).collect();
            let disruption =
                perform(host, "fault", disruptions).map(|at| Arrival::Disruption(DISRUPTIONS[at]));
            let waits = [
                reply.boxed_local(),
                hold.boxed_local(),
                release.boxed_local(),
                call.boxed_local(),
                notification(listeners)
                    .map(Arrival::Notification)
                    .boxed_local(),
                timer(host, wait).map(|()| Arrival::Timer).boxed_local(),
                await_next_job(host, next_job)
                    .map(Arrival::Job)
                    .boxed_local(),
                disruption.boxed_local(),
            ];
            let arrival = select_all(waits).await.0;

            let now = host.tick(0);
            if let Some(oldest) = sent_at.values().min() {
                excuse.note_wait(*oldest, step.timer_due, now);
            }
            let (at, session, reply) = match arrival {
                Arrival::Hold => {
                    holds_next = true;
                    continue;
                }
                Arrival::Reply(reply) if std::mem::take(&mut holds_next) => {
                    held.push_back(reply);
                    continue;
                }
                Arrival::Reply(reply) => reply,
                Arrival::HeldReply => held.pop_front().expect("a reply has been held back"),
                Arrival::Call(at) => {
                    let call = calls.remove(at);
                    if call.request.is_event() {
                        let key = call.key.clone().map_or(Value::Null, Value::Text);
                        host.emit(CALL_STEP, &[Value::Text(Arc::clone(&call.line)), key]);
                    }
                    break (Input::Response(call.number), Some(call));
                }
                Arrival::Notification((at, reply)) => {
                    if let Some(error) = reply.response.error() {
                        excuse.note_reply(now, Some(error.class), now);
                    }
                    break (Input::Notification(at, reply), None);
                }
                Arrival::Disruption(disruption) => {
                    excuse.note_disruption(disruption);
                    if disruption.ends_connections() {
                        histories.borrow_mut().has_outage = true;
                        // The scheduler now terminates the sessions that have a request. The program
                        // gets none of the replies, and its next step closes all sessions.
                        while let Some(reply) = in_flight.next().await {
                            held.push_back(reply);
                        }
                        idle.extend(held.drain(..).map(|(at, session, _)| (at, session)));
                        holds_next = false;
                        sent_at.clear();
                    }
                    break (Input::Disruption(disruption), None);
                }
                Arrival::Timer => break (Input::Timer, None),
                Arrival::Job(job) => {
                    if let Some(producer) = &mut producer {
                        producer.begin(job);
                    }
                    continue;
                }
            };
            let dialect = session.dialect();
            idle.insert(at, session);
            if let (Some(rewriter), Some(error)) = (&rewriter, reply.response.error())
                && rewriter.excuses(error)
            {
                excuse.note_fault();
            }
            let error = reply.response.error().map(|error| error.class);
            excuse.note_reply(sent_at.remove(&at).unwrap_or(now), error, now);
            if let Some(producer) = &mut producer
                && let Some(request) = requests.remove(&at)
            {
                let transaction = transactions.entry(at).or_default();
                producer.record_outcome(commits::record(transaction, &request, &reply, dialect));
            }
            break (Input::Reply(at, reply), None);
        };
        next = histories
            .borrow_mut()
            .follow(id, (input, call.as_ref()), host.tick(0));
    }
}
