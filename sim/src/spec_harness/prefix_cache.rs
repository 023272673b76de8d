//! Caches the responses of earlier permutations of a spec, so that a common prefix runs only once.
//!
//! Permutations start with the same setup blocks and often with the same steps. If the server's
//! fingerprint equals the one at the start of an earlier permutation, queries are served from the
//! cache, without running them, for as long as they match that permutation. At the first difference
//! the server is rolled back to the point of divergence and normal execution resumes.
//!
//! Only simple exchanges are cached: one message that completes immediately while no session waits.
//! Once a spec has observed transaction ids or object ids, which keep growing, no state ever recurs
//! and the cache is not used.

use rowlock_engine::database::{Backtrack, Mark, Response};
use rowlock_model::Notice;
use rowlock_scenarios::spec::ConnectionIndex;

use super::SimSpecHarness;

/// A query message and its response.
#[derive(Clone, Debug)]
struct Exchange {
    connection_index: ConnectionIndex,
    sql: Box<str>,
    response: Response,
    notices: Vec<Notice>,
    /// The server state after the exchange.
    after: Mark,
}

/// The initial exchanges of the most recently executed permutation, with the server state from
/// which they started.
#[derive(Clone, Debug)]
struct Prefix {
    fingerprint: u128,
    at: Mark,
    /// The exchanges that the permutation started with.
    exchanges: Vec<Exchange>,
}

/// The harness's cache of a permutation prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct PrefixCache {
    prefix: Option<Prefix>,
    /// While serving from the cache, the number of exchanges replayed so far.
    replayed: Option<usize>,
    /// Whether every exchange of the current permutation has been cached so far.
    is_recording: bool,
}

impl SimSpecHarness {
    /// Starts a permutation. `more` says whether others follow it.
    pub(super) fn begin_permutation(&mut self, more: bool) {
        self.cache.replayed = None;
        self.cache.is_recording = false;
        let cached = self.cache.prefix.as_ref();
        if cached.is_none() && !more {
            return;
        }
        let fingerprint = self.db.fingerprint();
        if cached.is_some_and(|cached| cached.fingerprint == fingerprint) {
            self.cache.replayed = Some(0);
            return;
        }
        self.cache.prefix = None;
        if more {
            self.cache.is_recording = true;
            self.cache.prefix = Some(Prefix {
                fingerprint,
                at: self.db.mark(),
                exchanges: Vec::new(),
            });
        }
    }

    /// Serves a query from the cache and returns `true` if possible. On the first miss, rolls the
    /// server back to its state after the last replayed exchange.
    pub(super) fn replay_cached(&mut self, connection_index: ConnectionIndex, sql: &str) -> bool {
        let (Some(replayed), Some(prefix)) = (self.cache.replayed, &mut self.cache.prefix) else {
            return false;
        };
        let next = prefix.exchanges.get(replayed);
        if let Some(past) =
            next.filter(|past| past.connection_index == connection_index && *past.sql == *sql)
        {
            let connection = &mut self.connections[connection_index];
            connection.response = Some(past.response.clone());
            connection.notices.extend_from_slice(&past.notices);
            self.cache.replayed = Some(replayed + 1);
            return true;
        }
        prefix.exchanges.truncate(replayed);
        let last = prefix.exchanges.last();
        self.db.undo_to(last.map_or(prefix.at, |past| past.after));
        self.waiting.clear();
        self.checked.clear();
        self.cache.replayed = None;
        self.cache.is_recording = true;
        false
    }

    /// Caches an exchange if it completed immediately with no session waiting. `before` is the
    /// number of notices that the connection had before the exchange.
    pub(super) fn cache_exchange(
        &mut self,
        connection_index: ConnectionIndex,
        sql: &str,
        before: usize,
    ) {
        if !self.cache.is_recording {
            return;
        }
        let others = self
            .connections
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != connection_index);
        let is_cacheable = self.waiting.is_empty()
            && !self.db.has_notifications()
            && others
                .into_iter()
                .all(|(_, connection)| !connection.running);
        let connection = &self.connections[connection_index];
        let (true, Some(response), Some(prefix)) =
            (is_cacheable, &connection.response, &mut self.cache.prefix)
        else {
            self.cache.is_recording = false;
            return;
        };
        prefix.exchanges.push(Exchange {
            connection_index,
            sql: sql.into(),
            response: response.clone(),
            notices: connection
                .notices
                .get(before..)
                .unwrap_or_default()
                .to_vec(),
            after: self.db.mark(),
        });
    }
}

#[cfg(test)]
mod tests {
    use rowlock_scenarios::Source;
    use rowlock_scenarios::harness::HarnessError;
    use rowlock_scenarios::spec::{Notification, QueryStatus, Results, Spec, SpecHarness, run};

    use super::*;

    /// A harness that ignores the start of a permutation and therefore never uses the cache.
    struct Uncached(SimSpecHarness);

    impl SpecHarness for Uncached {
        fn open(&mut self, names: &[String]) -> Result<(), HarnessError> {
            self.0.open(names)
        }

        fn send(
            &mut self,
            connection_index: ConnectionIndex,
            sql: &str,
        ) -> Result<(), HarnessError> {
            self.0.send(connection_index, sql)
        }

        fn wait(
            &mut self,
            connection_index: ConnectionIndex,
            patient: bool,
        ) -> Result<QueryStatus, HarnessError> {
            self.0.wait(connection_index, patient)
        }

        fn results(&mut self, connection_index: ConnectionIndex) -> Result<Results, HarnessError> {
            self.0.results(connection_index)
        }

        fn notices(&mut self, connection_index: ConnectionIndex) -> Vec<Notice> {
            self.0.notices(connection_index)
        }

        fn notifications(&mut self, connection_index: ConnectionIndex) -> Vec<Notification> {
            self.0.notifications(connection_index)
        }
    }

    fn outputs(text: &str, harness: &mut dyn SpecHarness) -> Vec<String> {
        let spec = Spec::parse(&Source::new("test.spec", text)).expect("a spec");
        let mut outputs = Vec::new();
        let each = |run: rowlock_scenarios::spec::PermutationResult| outputs.push(run.output);
        run(&spec, "test", harness, |_| true, each).expect("the spec should run");
        outputs
    }

    /// Asserts that a spec gives the same output with and without the cache. Returns the number of
    /// exchanges cached at the end.
    fn assert_cache_is_transparent(text: &str) -> usize {
        let mut harness = SimSpecHarness::default();
        let cached = outputs(text, &mut harness);
        let uncached = outputs(text, &mut Uncached(SimSpecHarness::default()));
        assert_eq!(cached, uncached);
        let prefix = harness.cache.prefix;
        prefix.map_or(0, |prefix| prefix.exchanges.len())
    }

    #[test]
    fn cache_preserves_output_for_all_wait_orders() {
        let cached = assert_cache_is_transparent(
            "setup { CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0); }
             teardown { DROP TABLE t; }
             session a
             setup { BEGIN; }
             step a1 { UPDATE t SET n = n + 1 WHERE id = 1; }
             step a2 { COMMIT; }
             session b
             setup { BEGIN; }
             step b1 { UPDATE t SET n = n + 1 WHERE id = 1; }
             step b2 { SELECT * FROM t; }
             step b3 { COMMIT; }",
        );
        assert!(cached >= 3, "{cached}");
    }

    #[test]
    fn state_carries_over_between_permutations() {
        // The setting of `a` persists, so the second permutation starts in a different state than
        // the first. Rows in `kept` persist too, so no state recurs.
        let spec = "setup { CREATE TABLE IF NOT EXISTS kept (n int); }
             session a
             step a1 { SHOW lock_timeout; SET lock_timeout = '7s'; }
             session b
             step b1 { INSERT INTO kept VALUES (1); SELECT count(*) FROM kept; }
             permutation a1 b1
             permutation a1 b1
             permutation b1 a1
             permutation a1";
        assert_cache_is_transparent(spec);
    }

    #[test]
    fn cached_notices_are_replayed() {
        assert_cache_is_transparent(
            "setup { DROP TABLE IF EXISTS nothing; }
             session a
             setup { DROP TABLE IF EXISTS nothing; }
             step a1 { SELECT 1; DROP TABLE IF EXISTS nothing; }
             session b
             step b1 { SELECT 2; }",
        );
    }
}
