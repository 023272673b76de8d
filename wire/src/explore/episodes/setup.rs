//! Gives the episodes the same initial state in every check.
//!
//! What a worker does can depend on the age of a row and on the time of day, for example if it has
//! a periodic task. So the clock starts at a fixed time of day, and the setup command runs on that
//! clock.

use std::collections::{BTreeMap, VecDeque};

use rowlock_engine::database::{BoxedEngine, Progress};
use rowlock_engine::protocol::{ClientReply, Protocol};
use rowlock_model::ErrorClass;
use rowlock_model::program::{START_FRACTION, Supervision};
use rowlock_model::value::civil::DAY_MICROS;
use rowlock_program::{Exit, Files, Program};
use rowlock_testbed::programs::Transaction;
use rowlock_testbed::programs::{Producer, READING_MICROS};

use super::commits;
use crate::explore::clock::real_time_micros;
use crate::explore::run::{Run, Source};
use crate::explore::stop::ProgramLimits;
use crate::explore::supervision::Denials;
use crate::explore::virtual_clock::VirtualClock;
use crate::{Greeting, protocol_of};

/// The number of expired timers after which a setup command is assumed to be waiting for something
/// outside of Rowlock, so that running it under virtual time is abandoned.
const TIMERS_MAX: usize = 1_000;

/// Returns noon of the current day in UTC, in microseconds since 1970.
pub fn start_micros() -> i64 {
    real_time_micros() / DAY_MICROS * DAY_MICROS + DAY_MICROS / 2 + START_FRACTION
}

fn server(db: &mut BoxedEngine) -> &mut dyn Protocol {
    db.protocol().expect("the caller has started its clock")
}

/// Runs a setup command under virtual time, on a server whose clock has been started.
///
/// Returns `None` if the command fails, or sends a statement that blocks or that the simulator does
/// not support. The server is then in an unknown state. The caller can run the command on a new
/// server with [`serve_command`](crate::serve_command), which uses the real clock and reports
/// errors.
pub fn run_setup(
    db: &mut BoxedEngine,
    program: Program,
    supervision: Supervision,
    limits: &ProgramLimits,
) -> Option<()> {
    run_alone(db, program, None, supervision, limits)
}

/// Like [`run_setup`] for a producer, the program that adds jobs to a queue. Asks it for job 1, and ends
/// it once it has added that job. Also returns `None` if it exits without having committed a job.
pub fn add_first_job(
    db: &mut BoxedEngine,
    program: Program,
    supervision: Supervision,
    limits: &ProgramLimits,
) -> Option<()> {
    let producer = Producer::new(1, program.has_stdin());
    run_alone(db, program, Some(producer), supervision, limits)
}

fn run_alone(
    db: &mut BoxedEngine,
    program: Program,
    mut producer: Option<Producer>,
    supervision: Supervision,
    limits: &ProgramLimits,
) -> Option<()> {
    let greeting = Greeting::anonymous(server(db));
    let program = program.speaking(protocol_of(greeting.dialect));
    program.can_have_virtual_time().then_some(())?;
    let virtuality = Some((VirtualClock::new(db.now_micros(), 0), 0));
    let denials = Denials::default();
    let files = Files::real();
    let run = Run::start(
        Source::New(&files),
        &program,
        &greeting,
        virtuality,
        supervision,
        denials,
    );
    let mut run = run.ok()?;
    let mut behavior = run.settle(limits).ok()?;
    let mut sessions = BTreeMap::new();
    let mut transactions = BTreeMap::<_, Transaction>::new();
    let mut closed = Vec::new();
    let mut requests = VecDeque::new();
    let mut timers = 0;
    while behavior.exit.is_none() {
        for session in behavior.closed.iter().filter_map(|at| sessions.remove(at)) {
            db.terminate(session);
            transactions.remove(&session);
            closed.push(session);
        }
        requests.extend(behavior.requests);
        // The program's clock readings since its last input can be up to a millisecond ahead, so
        // advance the server's clock past them.
        let now = db.now_micros() + i64::from(u32::from(behavior.has_read_clock) * READING_MICROS);
        db.set_now_micros(now);
        if let Some(producer) = &mut producer {
            if let Some(job) = producer.advance_stage(requests.is_empty(), run.has_unread_job()) {
                run.request_job(job).ok()?;
                behavior = run.settle(limits).ok()?;
                continue;
            }
            if producer.next_job().is_some() {
                break;
            }
        }
        let Some((at, request)) = requests.pop_front() else {
            timers += 1;
            let due = run.timer_due().filter(|_| timers <= TIMERS_MAX)?.max(now);
            db.set_now_micros(due);
            run.set_time(due);
            behavior = run.expire_due_timers(due, limits).ok()?;
            continue;
        };
        let session = match sessions.get(&at) {
            Some(session) => *session,
            None => server(db).accept(closed.pop()).ok()?,
        };
        sessions.insert(at, session);
        server(db).attach(session);
        let prepared = request.prepare(server(db));
        let Progress::Done(response) = db.submit(session, &prepared) else {
            return None;
        };
        let error = response.error();
        if error.is_some_and(|e| e.class == ErrorClass::Unsupported || e.is_parser_failure()) {
            return None;
        }
        let report = server(db).take_report(session);
        server(db).discard_history();
        run.set_time(db.now_micros());
        let reply = ClientReply { response, report };
        if let Some(producer) = &mut producer {
            let transaction = transactions.entry(session).or_default();
            producer.record_outcome(commits::record(
                transaction,
                &request,
                &reply,
                greeting.dialect,
            ));
        }
        run.reply(at, &reply);
        behavior = run.settle(limits).ok()?;
    }
    for session in sessions.into_values() {
        db.terminate(session);
    }
    let lacks_job = producer.is_some_and(|producer| producer.job_for_next_run().is_err());
    (matches!(behavior.exit, None | Some(Exit::Success)) && !lacks_job).then_some(())
}
