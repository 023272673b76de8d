//! Collects the statements with which the workers may have claimed a job.
//!
//! A real server cannot interrupt a statement, so no episode shows a race inside a claim. The catalog can only tell
//! whether there [could be one](crate::proxy::Proxy::claim_race).

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_episodes::testbed::Effects;

/// The statements that the workers have run before they first reported a job. One of them is the claim.
#[derive(Debug, Default)]
pub struct Claims {
    /// The requests that have committed changes. The maintenance of an idle queue changes no row, and so is not listed.
    pub(super) writes: BTreeSet<Arc<str>>,
    /// The requests that have returned or changed rows, and have committed nothing.
    pub(super) queries: BTreeSet<Arc<str>>,
    /// Whether a worker has reported a job.
    has_job: bool,
}

impl Claims {
    /// Records a step of a worker. Unless the check `has_contract`, as with `--handled`, any event that a property
    /// counts is taken for the report of a job, once a statement could have claimed one.
    pub(super) fn record(&mut self, effects: &Effects, has_contract: bool) {
        if self.has_job {
            return;
        }
        if effects.has_written {
            self.writes.extend(effects.sql.clone());
        } else if effects.rows > 0 {
            self.queries.extend(effects.sql.clone());
        }
        self.has_job = if has_contract {
            effects.handled_job.is_some()
        } else {
            let has_statement = !self.writes.is_empty() || !self.queries.is_empty();
            has_statement && !effects.counted.is_empty()
        };
    }

    /// Returns whether the episodes may have ended before any claim. Workers without a contract need not report their
    /// jobs, so any of their writes may be the claim.
    pub(super) fn may_lack_claim(&self, has_contract: bool) -> bool {
        !self.has_job && (has_contract || self.writes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(sql: &str, rows: usize, has_written: bool) -> Effects {
        Effects {
            sql: Some(sql.into()),
            rows,
            has_written,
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

    #[test]
    fn only_the_statements_before_the_first_job_can_be_the_claim() {
        let steps = [
            request("idle maintenance", 0, false),
            request("poll", 1, false),
            event(None),
            request("claim", 1, true),
            event(Some(1)),
            request("acknowledgment", 1, true),
        ];
        for (has_contract, writes) in [(true, &["claim"][..]), (false, &[])] {
            let mut claims = Claims::default();
            for step in &steps {
                claims.record(step, has_contract);
            }
            assert!(claims.has_job);
            assert_eq!(Vec::from_iter(claims.writes.iter().map(|it| &**it)), writes);
            assert_eq!(claims.queries, BTreeSet::from([Arc::from("poll")]));
        }
    }

    #[test]
    fn without_a_contract_an_event_alone_shows_no_claim() {
        let mut claims = Claims::default();
        claims.record(&event(None), false);
        assert!(claims.may_lack_claim(false));
        claims.record(&request("claim", 1, true), false);
        assert!(!claims.may_lack_claim(false));
        assert!(claims.may_lack_claim(true));
    }
}
