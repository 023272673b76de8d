//! The notes that a passing row can get.

use rowlock_model::fault::RowNote;

use super::*;
use crate::history::Reaction;

fn noted(kind: FaultKind, subject: RowNote, text: &str) -> [FaultRow; 1] {
    [FaultRow {
        fault: Some(kind),
        notes: [(subject, text.to_owned())].into(),
        ..FaultRow::default()
    }]
}

#[test]
fn an_unexpected_reaction_to_sigterm_is_a_note() {
    let rows = |reaction| {
        let stopped = Record::Stopped {
            worker: 0,
            reaction,
        };
        let history = first_job().strike(Shutdown).and(stopped);
        history.handle(1).settle().rows()
    };
    assert_eq!(rows(Reaction::Exited), []);
    let idle = first_job().shut_down_idle(0).and(Record::Stopped {
        worker: 0,
        reaction: Reaction::Unhandled,
    });
    assert_eq!(idle.handle(1).settle().rows(), []);
    let text = "worker-1 was ended by SIGTERM at once, as in a crash";
    assert_eq!(
        rows(Reaction::Unhandled),
        noted(Shutdown, RowNote::UnhandledSignal, text)
    );
    let text = "worker-1 was still running 30 s after SIGTERM, and was killed";
    assert_eq!(
        rows(Reaction::Killed),
        noted(Shutdown, RowNote::Killed, text)
    );
}

#[test]
fn a_job_that_a_shutdown_leaves_claimed_is_a_note() {
    let write = |writer, version: i64| {
        let row = |version| Row::from([Value::Int(version)]);
        let change = RowChange {
            table: 1,
            old: (version > 0).then(|| row(version - 1)),
            new: Some(row(version)),
        };
        Record::Changed {
            writer,
            changes: vec![change],
        }
    };
    let exit = Record::Stopped {
        worker: 0,
        reaction: Reaction::Exited,
    };
    let claimed = first_job()
        .and(write(Writer::Producer(1), 0))
        .and(write(Writer::Worker(0), 1));
    let left = claimed.strike(Shutdown).and(exit).wait(30 * SECOND, 0);
    let taken = left.and(write(Writer::Worker(1), 2));
    let text = "worker-1 exited with job 1 still claimed, which then waited 30 s";
    assert_eq!(
        taken.handle(1).settle().rows(),
        noted(Shutdown, RowNote::ClaimedJob, text)
    );
}

#[test]
fn a_worker_that_handles_jobs_without_listening_again_is_a_note() {
    let listen = Record::Statement {
        worker: 0,
        connection: 0,
        sql: "LISTEN job".into(),
    };
    let loss = Record::Disconnected {
        worker: 0,
        connections: vec![0],
    };
    let history = first_job().and(listen).strike(Outage).and(loss).handle(1);
    let polled = history.next_job(Vec::new()).handle(0).end(Ending::Settled {
        idle: None,
        listener_wait: Some(30 * SECOND),
    });
    let text = "worker-1 no longer listens on `job`, even 30 s later";
    assert_eq!(polled.rows(), noted(Outage, RowNote::NotListening, text));
}
