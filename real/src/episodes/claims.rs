//! Collects the statements with which the workers may have claimed a job.
//!
//! A real server cannot interrupt a statement, so no episode shows a race inside a claim. The catalog can only tell
//! whether there [could be one](crate::proxy::Proxy::claim_race).
//!
//! Every statement before the first handled job may be the claim. A later job adds the statements that have led to it,
//! unless its worker has run one that is already known. That finds the claim of a second program, or a second claim of
//! the same one, and leaves out acknowledgments and most maintenance. Without the contract of a job queue, no event is
//! known to report a job, so all statements count.
//!
//! The first write after a job is usually its acknowledgment, but it can also be a second claim, as when one statement
//! finishes a job and takes the next. It is left out only if its changes to the rows of the jobs are [`Evidence`] that
//! it takes none.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use rowlock_model::{Dialect, Row, sql_text};
use rowlock_testbed::{Commit, Effects};

/// Some requests of workers.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    /// The requests that have committed changes. The maintenance of an idle queue changes no row, and so is not listed.
    pub(super) writes: BTreeSet<Arc<str>>,
    /// The requests that have returned or changed rows, and have committed nothing.
    pub(super) queries: BTreeSet<Arc<str>>,
}

impl Requests {
    fn add(&mut self, effects: &Effects) {
        if effects.has_written {
            self.writes.extend(effects.sql.clone());
        } else if effects.rows > 0 {
            self.queries.extend(effects.sql.clone());
        }
    }

    /// Returns the shapes of the writes, or those of the queries if there is no write, as in a claim that only locks.
    fn shapes(&self, dialect: Dialect) -> BTreeSet<String> {
        let requests = if self.writes.is_empty() {
            &self.queries
        } else {
            &self.writes
        };
        BTreeSet::from_iter(requests.iter().map(|sql| sql_text::shape(sql, dialect)))
    }
}

/// What the changes of a write after a job show about whether that write can take another job. Of two observations,
/// the later variant prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// It has changed the row of no job, although the claims of its worker do.
    OtherWork,
    /// It has changed only jobs that its worker had taken, but there was no other job to take.
    Untested,
    /// It has changed only jobs that its worker had taken, and has left a waiting job alone.
    Acknowledgment,
    /// It has changed a job that its worker had not changed before, or the rows do not show the claims of that worker.
    PossibleClaim,
}

/// The rows that the producer has inserted in one run, followed through their updates.
#[derive(Debug, Default)]
struct JobRows {
    /// The workers that have changed each row, by its table and its current values.
    writers: HashMap<(u32, Row), BTreeSet<usize>>,
    /// The workers that have changed or deleted any of the rows.
    takers: BTreeSet<usize>,
}

impl JobRows {
    fn apply(&mut self, commit: &Commit, is_of_producer: bool) {
        for change in &commit.changes {
            let known = match &change.old {
                Some(old) => self.writers.remove(&(change.table, Row::clone(old))),
                None => is_of_producer.then(BTreeSet::new),
            };
            let Some(mut writers) = known else {
                continue;
            };
            if !is_of_producer {
                writers.insert(commit.process);
                self.takers.insert(commit.process);
            }
            if let Some(new) = &change.new {
                self.writers
                    .insert((change.table, Row::clone(new)), writers);
            }
        }
    }

    /// Returns what a write of `worker` shows, whose `commits` have not been applied yet.
    fn evidence(&self, worker: usize, commits: &[Commit]) -> Evidence {
        if !self.takers.contains(&worker) {
            return Evidence::PossibleClaim;
        }
        let has_waiting_job = |table: u32| {
            let mut rows = self.writers.iter();
            rows.any(|((other, _), writers)| *other == table && writers.is_empty())
        };
        let changes = commits.iter().flat_map(|commit| &commit.changes);
        let each = changes.filter_map(|change| {
            let writers = self.writers.get(&(change.table, change.old.clone()?))?;
            Some(if !writers.contains(&worker) {
                Evidence::PossibleClaim
            } else if has_waiting_job(change.table) {
                Evidence::Acknowledgment
            } else {
                Evidence::Untested
            })
        });
        each.max().unwrap_or(Evidence::OtherWork)
    }
}

/// What a worker has done since it last reported a job.
#[derive(Debug, Default)]
struct Approach {
    requests: Requests,
    /// Whether it has not written since, so that its next write may be the acknowledgment of that job.
    owes_acknowledgment: bool,
}

/// The statements that may be the claim of a job.
#[derive(Debug, Default)]
pub struct Claims {
    /// The requests that have led to a job.
    candidates: Requests,
    /// The first writes after a job, by their shapes. Each has one of its texts, and what its changes have shown.
    later_writes: BTreeMap<String, (Arc<str>, Evidence)>,
    jobs: JobRows,
    /// The state of each worker, by the index of its process.
    approaches: BTreeMap<usize, Approach>,
    /// For each program that has reported a job, the [shapes](Requests::shapes) of the requests that have led to one.
    known: BTreeMap<Arc<str>, BTreeSet<String>>,
}

impl Claims {
    /// Records a step of the worker `process`, which is a copy of `program`. The check `has_contract` with `--handled`.
    pub(super) fn record(
        &mut self,
        (process, program): (usize, &Arc<str>),
        effects: &Effects,
        has_contract: bool,
        dialect: Dialect,
    ) {
        if self.known.is_empty() {
            self.candidates.add(effects);
        }
        if !has_contract {
            return;
        }
        let approach = self.approaches.entry(process).or_default();
        if approach.owes_acknowledgment && effects.has_written {
            *approach = Approach::default();
            if let Some(sql) = &effects.sql {
                let evidence = self.jobs.evidence(process, &effects.commits);
                let entry = self.later_writes.entry(sql_text::shape(sql, dialect));
                let (_, known) = entry.or_insert_with(|| (Arc::clone(sql), evidence));
                *known = evidence.max(*known);
            }
        } else {
            approach.requests.add(effects);
        }
        if effects.handled_job.or(effects.repeated_job).is_none() {
            return;
        }
        approach.owes_acknowledgment = true;
        let requests = std::mem::take(&mut approach.requests);
        let shapes = requests.shapes(dialect);
        let known = self.known.entry(Arc::clone(program)).or_default();
        let is_known = |sql: &Arc<str>| known.contains(&sql_text::shape(sql, dialect));
        if !requests
            .writes
            .iter()
            .chain(&requests.queries)
            .any(is_known)
        {
            known.extend(shapes);
            self.candidates.writes.extend(requests.writes);
            self.candidates.queries.extend(requests.queries);
        }
    }

    /// Follows the jobs through a commit of any process. A step of a worker must be [recorded](Self::record) first.
    pub(super) fn record_commit(&mut self, commit: &Commit, is_of_producer: bool) {
        self.jobs.apply(commit, is_of_producer);
    }

    /// Forgets the jobs and what the workers were doing, because a new run begins.
    pub(super) fn begin_run(&mut self) {
        self.approaches.clear();
        self.jobs = JobRows::default();
    }

    /// Returns the requests that may claim a job.
    pub(super) fn requests(&self) -> Requests {
        let mut all = self.candidates.clone();
        for (sql, evidence) in self.later_writes.values() {
            if matches!(evidence, Evidence::Untested | Evidence::PossibleClaim) {
                all.writes.insert(Arc::clone(sql));
            }
        }
        all
    }

    /// Returns whether the episodes may have ended before any claim. Workers without a contract need not report their
    /// jobs, so any of their writes may be the claim.
    pub(super) fn may_lack_claim(&self, has_contract: bool) -> bool {
        if has_contract {
            self.known.is_empty()
        } else {
            self.candidates.writes.is_empty()
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Value;
    use rowlock_testbed::RowChange;

    use super::*;

    const PRODUCER: usize = 9;

    fn write(sql: &str) -> Effects {
        Effects {
            sql: Some(sql.into()),
            rows: 1,
            has_written: true,
            ..Effects::default()
        }
    }

    /// Returns a step of `process` that changes some jobs. Each change has the number of the job, and its old and its
    /// new state, of which an empty one means that the row does not exist.
    fn change(process: usize, sql: &str, jobs: &[(i64, &str, &str)]) -> (usize, Effects) {
        let row = |job, state: &str| {
            (!state.is_empty()).then(|| Row::from([Value::Int(job), Value::text(state)]))
        };
        let changes = jobs.iter().map(|(job, old, new)| RowChange {
            table: 0,
            old: row(*job, old),
            new: row(*job, new),
        });
        let mut effects = write(sql);
        effects.commits.push(Commit {
            process,
            is_on_later_connection: false,
            holds_lock: false,
            changes: changes.collect(),
        });
        (process, effects)
    }

    fn event(handled_job: Option<u32>) -> Effects {
        Effects {
            handled_job,
            counted: vec!["a property".to_owned()],
            ..Effects::default()
        }
    }

    /// Records some steps, each with the index of a process that is the only copy of its program.
    fn record(steps: &[(usize, Effects)], has_contract: bool) -> Claims {
        let mut claims = Claims::default();
        for (process, effects) in steps {
            let program = Arc::from(process.to_string());
            if *process != PRODUCER {
                let worker = (*process, &program);
                claims.record(worker, effects, has_contract, Dialect::Postgres);
            }
            for commit in &effects.commits {
                claims.record_commit(commit, *process == PRODUCER);
            }
        }
        claims
    }

    fn writes(claims: &Claims) -> Vec<String> {
        Vec::from_iter(claims.requests().writes.iter().map(ToString::to_string))
    }

    fn enqueue(job: i64) -> (usize, Effects) {
        change(PRODUCER, "enqueue", &[(job, "", "new")])
    }

    /// Returns the steps in which a worker takes, reports and acknowledges a job, while another job is waiting.
    fn job(process: usize, claim: &str, number: u32) -> [(usize, Effects); 5] {
        let job = i64::from(number);
        [
            enqueue(job),
            enqueue(-job),
            change(process, claim, &[(job, "new", "taken")]),
            (process, event(Some(number))),
            change(process, "acknowledge", &[(job, "taken", "")]),
        ]
    }

    #[test]
    fn the_write_after_a_job_is_examined_unless_it_is_seen_to_take_no_job() {
        const CLAIM: (i64, &str, &str) = (1, "new", "taken");
        const FINISH: (i64, &str, &str) = (1, "taken", "done");
        let is_examined = |jobs: i64, claimed: &[_], changed: &[_]| {
            let mut steps = Vec::from_iter((1..=jobs).map(enqueue));
            steps.push(change(0, "claim", claimed));
            steps.push((0, event(Some(1))));
            steps.push(change(0, "finish", changed));
            writes(&record(&steps, true)) == ["claim", "finish"]
        };
        assert!(is_examined(3, &[CLAIM], &[FINISH, (2, "new", "taken")]));
        assert!(is_examined(2, &[CLAIM], &[(2, "new", "")]));
        // There is no second job that the statement could have taken.
        assert!(is_examined(1, &[CLAIM], &[FINISH]));
        // The claims are rows of another table.
        assert!(is_examined(2, &[], &[]));

        assert!(!is_examined(2, &[CLAIM], &[FINISH]));
        assert!(!is_examined(3, &[CLAIM, (2, "new", "taken")], &[FINISH]));
        assert!(!is_examined(1, &[CLAIM], &[]));
    }

    #[test]
    fn acknowledgments_and_later_maintenance_are_no_claims() {
        let query = |sql, rows| Effects {
            rows,
            has_written: false,
            ..write(sql)
        };
        let mut steps = vec![(0, query("idle maintenance", 0)), (0, query("poll", 1))];
        steps.extend(job(0, "claim 1", 1));
        steps.push((0, write("maintain")));
        steps.extend(job(0, "claim 2", 2));
        let claims = record(&steps, true);
        assert_eq!(writes(&claims), ["claim 1"]);
        assert_eq!(
            claims.candidates.queries,
            BTreeSet::from([Arc::from("poll")])
        );
        assert!(!claims.may_lack_claim(true));
    }

    #[test]
    fn a_later_job_reveals_another_claim() {
        for second in [0, 1] {
            let mut steps = Vec::from(job(0, "claim", 1));
            steps.extend(job(second, "take", 2));
            assert_eq!(writes(&record(&steps, true)), ["claim", "take"]);
        }
    }

    #[test]
    fn without_a_contract_no_event_ends_the_examination() {
        let steps = [(0, write("register")), (0, event(None)), (0, write("take"))];
        assert_eq!(writes(&record(&steps, false)), ["register", "take"]);
    }

    #[test]
    fn without_a_contract_an_event_alone_shows_no_claim() {
        assert!(record(&[(0, event(None))], false).may_lack_claim(false));
        let steps = [(0, event(None)), (0, write("claim"))];
        assert!(!record(&steps, false).may_lack_claim(false));
        assert!(record(&steps, true).may_lack_claim(true));
    }
}
