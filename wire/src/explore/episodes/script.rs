//! Adds the jobs of the episodes with a SQL script, as `--enqueue` requests.
//!
//! An application adds jobs from many connections, so a job can become visible after one that was inserted
//! later. To imitate that, the producer can add a *late job* in a second session, whose transaction stays open
//! while the first session adds the next job.

use std::sync::Arc;

use futures_util::future::join;
use rowlock_explorer::runtime::{SimHost, SimSession};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::episodes::{ENQUEUE, JOB_PLACEHOLDER};
use rowlock_model::{DbError, ErrorClass, Host, Session};
use rowlock_testbed::programs::without_commit;

/// Returns the process that adds each job with the script `sql`, in which `{n}` stands for the job's number.
pub fn script_producer(sql: Arc<str>) -> ProcessSpec {
    ProcessSpec::new(ENQUEUE, move |worker| add_jobs(worker, Arc::clone(&sql)))
}

/// Runs the script `sql` whenever the scheduler asks for a job.
async fn add_jobs(mut worker: Worker, sql: Arc<str>) {
    let mut session = worker.session();
    let mut second_session = None;
    let host = &worker.host;
    let script = |job: u32| sql.replace(JOB_PLACEHOLDER, &job.to_string());
    let mut job = 1;
    loop {
        let opening = without_commit(&script(job), session.dialect());
        let is_late = if opening.is_some() {
            host.await_job_or_late_job(job).await
        } else {
            host.await_job(job).await;
            false
        };
        let Some(opening) = opening.filter(|_| is_late) else {
            add_job(host, &mut session, job, &script(job)).await;
            job += 1;
            continue;
        };
        let late = match &mut second_session {
            Some(late) => late,
            None => {
                let late = host.connect().await;
                second_session.insert(late.expect("the simulator accepts every connection"))
            }
        };
        let is_open = run(late, &opening).await.is_ok();
        // The next job may wait for a lock of the open transaction, so the commit must not wait for that job.
        let commit = async {
            host.await_commit(job).await;
            // Some scripts cannot run in a transaction, such as the call of a procedure that commits.
            if !is_open || run(late, "COMMIT").await.is_err() {
                add_job(host, late, job, &script(job)).await;
            }
        };
        let next = async {
            host.await_job(job + 1).await;
            add_job(host, &mut session, job + 1, &script(job + 1)).await;
        };
        join(commit, next).await;
        job += 2;
    }
}

/// Runs `sql`, which adds the job with the number `job`, until it succeeds.
async fn add_job(host: &SimHost, session: &mut SimSession, job: u32, sql: &str) {
    while let Err(error) = run(session, sql).await {
        if !matches!(
            error.class,
            ErrorClass::Deadlock | ErrorClass::Serialization
        ) {
            host.await_retry(job, &error.to_string()).await;
        }
    }
}

/// Runs a script. After an error, it rolls back any transaction that the script has begun.
async fn run(session: &mut SimSession, sql: &str) -> Result<(), DbError> {
    let result = session.batch_execute(sql).await;
    let Some(error) = result.map_or_else(Some, |batch| batch.error) else {
        return Ok(());
    };
    let _ = session.batch_execute("ROLLBACK").await;
    Err(error)
}
