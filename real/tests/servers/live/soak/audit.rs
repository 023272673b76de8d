//! Compares what the database holds with the jobs that were added and with what the workers have
//! reported.

use std::collections::BTreeMap;
use std::fmt;

use rowlock_claims::claim::ClaimStrategy;

use super::fleet::Fleet;
use super::queue::Queue;

/// Something that must not happen to a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Defect {
    /// The job is not finished, its handler has never succeeded, or a write of its handler is missing.
    Lost,
    /// The database has finished the job twice, or the library has confirmed that twice.
    SettledTwice,
    /// A write of the job's transactional handler was committed more than once.
    CommittedTwice,
    /// The job's attempt column contradicts the strategy's rule for counting attempts.
    Miscounted,
}

/// The jobs of a queue that have a defect.
pub(super) struct Finding {
    pub(super) queue: Queue,
    pub(super) defect: Defect,
    jobs: Vec<i64>,
}

impl fmt::Debug for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.jobs.len();
        let examples = &self.jobs[..count.min(10)];
        let Finding { queue, defect, .. } = self;
        write!(f, "{defect:?}: {count} in {queue:?}, such as {examples:?}")
    }
}

/// What the database holds about a job.
#[derive(Default)]
struct Stored {
    /// The value of the attempt column at each completion.
    completions: Vec<i64>,
    /// How often the first and the second write of the handler were committed.
    writes: [usize; 2],
}

/// Returns the defects of all jobs. A job that is still waiting counts as lost.
pub(super) fn audit(fleet: &mut Fleet) -> Vec<Finding> {
    let mut found: BTreeMap<(Queue, Defect), Vec<i64>> = BTreeMap::new();
    for queue in Queue::ALL {
        let mut stored = read_stored(fleet, queue);
        for id in 1..=fleet.history(queue).jobs {
            let job = stored.remove(&id).unwrap_or_default();
            for defect in defects(fleet, queue, id, &job) {
                found.entry((queue, defect)).or_default().push(id);
            }
        }
    }
    let finding = |((queue, defect), jobs)| Finding {
        queue,
        defect,
        jobs,
    };
    found.into_iter().map(finding).collect()
}

fn read_stored(fleet: &mut Fleet, queue: Queue) -> BTreeMap<i64, Stored> {
    let table = queue.table_name();
    let mut stored: BTreeMap<i64, Stored> = BTreeMap::new();
    let completions = format!("SELECT id, attempt FROM {table}_finished");
    for [id, attempt] in fleet.database.integers(&completions) {
        stored.entry(id).or_default().completions.push(attempt);
    }
    let writes = format!("SELECT id, part FROM {table}_effect");
    for [id, part] in fleet.database.integers(&writes) {
        stored.entry(id).or_default().writes[part as usize - 1] += 1;
    }
    stored
}

fn defects(fleet: &Fleet, queue: Queue, id: i64, stored: &Stored) -> Vec<Defect> {
    let history = fleet.history(queue);
    let mut defects = Vec::new();
    let lacks_write = queue.is_transactional() && stored.writes.contains(&0);
    if stored.completions.is_empty() || !history.handled.contains(&id) || lacks_write {
        defects.push(Defect::Lost);
    }
    let confirmations = history.acknowledgments.get(&id).copied().unwrap_or(0);
    if stored.completions.len() > 1 || confirmations > 1 {
        defects.push(Defect::SettledTwice);
    }
    if stored.writes.iter().any(|count| *count > 1) {
        defects.push(Defect::CommittedTwice);
    }
    let failures = i64::from(queue.first_failure(id).is_some());
    let is_right = |attempt: &i64| match fleet.strategy() {
        // Only a failed handler uses up an attempt, and a fault can make a transactional one fail.
        ClaimStrategy::RowLock if queue.is_transactional() => *attempt > failures,
        ClaimStrategy::RowLock => *attempt == 1 + failures,
        // Every claim uses up an attempt.
        ClaimStrategy::Lease | ClaimStrategy::Advisory => *attempt > 1 + failures,
    };
    if !stored.completions.iter().all(is_right) {
        defects.push(Defect::Miscounted);
    }
    defects
}
