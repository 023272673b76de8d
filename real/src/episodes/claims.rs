//! Collects the statements with which the workers may have claimed a job.
//!
//! A real server cannot interrupt a statement, so no episode shows a race inside a claim. The catalog can only tell
//! whether there [could be one](crate::proxy::Proxy::claim_race).
//!
//! Every statement before the first handled job may be the claim. A later job adds the statements that have led to it,
//! unless its worker has run one that is already known. That finds the claim of a second program, or a second claim of
//! the same one, and leaves out acknowledgments and most maintenance. Without the contract of a job queue, no event is
//! known to report a job, so all statements count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_episodes::testbed::Effects;
use rowlock_model::{Dialect, sql_text};

/// Some requests of workers.
#[derive(Debug, Default)]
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

/// What a worker has done since it last reported a job.
#[derive(Debug, Default)]
struct Approach {
    requests: Requests,
    /// Whether its next write is taken for the acknowledgment of that job.
    owes_acknowledgment: bool,
}

/// The statements that may be the claim of a job.
#[derive(Debug, Default)]
pub struct Claims {
    pub(super) candidates: Requests,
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

    /// Forgets what the workers were doing, because a new run begins.
    pub(super) fn begin_run(&mut self) {
        self.approaches.clear();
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
    use super::*;

    fn write(sql: &str) -> Effects {
        Effects {
            sql: Some(sql.into()),
            rows: 1,
            has_written: true,
            ..Effects::default()
        }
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
            claims.record(
                (*process, &program),
                effects,
                has_contract,
                Dialect::Postgres,
            );
        }
        claims
    }

    fn writes(claims: &Claims) -> Vec<&str> {
        Vec::from_iter(claims.candidates.writes.iter().map(|sql| &**sql))
    }

    fn job(process: usize, claim: &str, number: u32) -> [(usize, Effects); 3] {
        [write(claim), event(Some(number)), write("acknowledge")].map(|step| (process, step))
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
