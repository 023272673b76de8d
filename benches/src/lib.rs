//! Workloads shared by the benchmarks.

use rowlock_embedded::{Control, DbError, Explorer, Granularity, PlanMode, Session, Worker};

/// Restricts a search to atomic statements and default plans, which is what the other model
/// checkers explore and what the comparison in `benches/README.md` measures.
pub fn baseline(explorer: Explorer) -> Explorer {
    explorer
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
}

/// Claims the first job that is ready and not locked.
const CLAIM: &str = "UPDATE job SET state = 'running' WHERE id = (SELECT id FROM job WHERE state = \
                     'ready' ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING id";
/// Marks a job as done.
const FINISH: &str = "UPDATE job SET state = 'done' WHERE id = $1";

/// Returns the script that creates a table of `rows` ready jobs.
fn job_table(rows: usize) -> String {
    let jobs: Vec<String> = (1..=rows).map(|id| format!("({id}, 'ready')")).collect();
    format!(
        "CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL);
         INSERT INTO job VALUES {}",
        jobs.join(", ")
    )
}

/// Builds a workload in which `workers` identical workers drain a table of `rows` jobs. Each worker
/// claims a job, finishes it and commits, until none is left.
pub fn queue(workers: usize, rows: usize) -> Explorer {
    baseline(Explorer::new(rowlock_embedded::postgres()))
        .setup(job_table(rows))
        .steps("worker", (), work_once)
        .count(workers)
        .at_end(
            "every job is done",
            "SELECT id FROM job WHERE state <> 'done'",
        )
}

async fn work_once(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    let claimed = session.execute(CLAIM, &[]).await?;
    let Some(id) = claimed.scalar().cloned() else {
        session.execute("COMMIT", &[]).await?;
        return Ok(Control::Done);
    };
    session.execute(FINISH, &[id]).await?;
    session.execute("COMMIT", &[]).await?;
    Ok(Control::Again(()))
}

/// Builds the workload of `rowlock_explorer::toy` with real SQL: lock a job, mark it
/// as running, commit, and finish it in a separate transaction.
pub fn queue_sql(workers: usize, rows: usize) -> Explorer {
    baseline(Explorer::new(rowlock_embedded::postgres()))
        .setup(job_table(rows))
        .steps("worker", (), four_statements)
        .count(workers)
}

async fn four_statements(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    let claimed = session.execute(LOCK, &[]).await?;
    let Some(id) = claimed.scalar().cloned() else {
        session.execute("COMMIT", &[]).await?;
        return Ok(Control::Done);
    };
    session.execute(MARK, std::slice::from_ref(&id)).await?;
    session.execute("COMMIT", &[]).await?;
    session.execute(FINISH, &[id]).await?;
    Ok(Control::Again(()))
}

/// Locks the first job that is ready and not locked.
const LOCK: &str =
    "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
/// Marks a job as running.
const MARK: &str = "UPDATE job SET state = 'running' WHERE id = $1";
