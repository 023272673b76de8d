//! What earlier permutations of a file were answered, so that what they have in common is done once.
//!
//! Permutations begin alike: with the set-ups, and often with the same steps. If the server is found in
//! a state in which an earlier permutation began (the fingerprint tells), it answers from memory what
//! it is sent as long as that is what it was sent then, and does nothing. At the first difference it
//! goes back to where the two part, and from there on it works.
//!
//! Only calm exchanges are remembered: one message, answered at once, while nobody waits. Programs that
//! can see numbers of transactions or objects see that they grow; then no state is found again.

use rowlock_model::Notice;
use rowlock_scenarios::spec::ConnectionIndex;

use super::SimSpecHarness;
use rowlock_engine::database::{Backtrack, Mark, Response};

/// A message and its answer.
#[derive(Clone, Debug)]
struct Exchange {
    seat: ConnectionIndex,
    sql: Box<str>,
    response: Response,
    notices: Vec<Notice>,
    /// Where the server was afterwards.
    after: Mark,
}

/// The beginning of the last permutation that was worked on.
#[derive(Clone, Debug)]
struct Prefix {
    fingerprint: u128,
    at: Mark,
    /// What it began with.
    exchanges: Vec<Exchange>,
}

/// What a bench remembers.
#[derive(Clone, Debug, Default)]
pub(super) struct PrefixCache {
    prefix: Option<Prefix>,
    /// Answering from memory: how many exchanges were repeated so far.
    replayed: Option<usize>,
    /// All that was sent in this permutation is remembered.
    is_recording: bool,
}

impl SimSpecHarness {
    /// A permutation begins.
    pub(super) fn begin_permutation(&mut self, more: bool) {
        self.cache.replayed = None;
        self.cache.is_recording = false;
        let known = self.cache.prefix.as_ref();
        if known.is_none() && !more {
            return;
        }
        let fingerprint = self.db.fingerprint();
        if known.is_some_and(|known| known.fingerprint == fingerprint) {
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

    /// Answers a message from memory, if it can. If it was answering from memory and cannot any more,
    /// the server goes back to where it was after the last exchange that was repeated.
    pub(super) fn replay_cached(&mut self, seat: ConnectionIndex, sql: &str) -> bool {
        let (Some(replayed), Some(prefix)) = (self.cache.replayed, &mut self.cache.prefix) else {
            return false;
        };
        let next = prefix.exchanges.get(replayed);
        if let Some(past) = next.filter(|past| past.seat == seat && *past.sql == *sql) {
            let connection = &mut self.connections[seat];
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

    /// Remembers an exchange if it was calm. `before`: how many notices of the connection were there
    /// before it.
    pub(super) fn cache_exchange(&mut self, seat: ConnectionIndex, sql: &str, before: usize) {
        if !self.cache.is_recording {
            return;
        }
        let others = self
            .connections
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != seat);
        let is_cacheable = self.waiting.is_empty()
            && !self.db.has_notifications()
            && others
                .into_iter()
                .all(|(_, connection)| !connection.running);
        let connection = &self.connections[seat];
        let (true, Some(response), Some(prefix)) =
            (is_cacheable, &connection.response, &mut self.cache.prefix)
        else {
            self.cache.is_recording = false;
            return;
        };
        prefix.exchanges.push(Exchange {
            seat,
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

    /// A bench that is never told that a permutation begins, so that it does everything itself.
    struct Uncached(SimSpecHarness);

    impl SpecHarness for Uncached {
        fn open(&mut self, names: &[String]) -> Result<(), HarnessError> {
            self.0.open(names)
        }

        fn send(&mut self, seat: ConnectionIndex, sql: &str) -> Result<(), HarnessError> {
            self.0.send(seat, sql)
        }

        fn wait(
            &mut self,
            seat: ConnectionIndex,
            patient: bool,
        ) -> Result<QueryStatus, HarnessError> {
            self.0.wait(seat, patient)
        }

        fn results(&mut self, seat: ConnectionIndex) -> Result<Results, HarnessError> {
            self.0.results(seat)
        }

        fn notices(&mut self, seat: ConnectionIndex) -> Vec<Notice> {
            self.0.notices(seat)
        }

        fn notifications(&mut self, seat: ConnectionIndex) -> Vec<Notification> {
            self.0.notifications(seat)
        }
    }

    fn outputs(text: &str, bench: &mut dyn SpecHarness) -> Vec<String> {
        let spec = Spec::parse(&Source::new("test.spec", text)).expect("a spec");
        let mut outputs = Vec::new();
        let each = |run: rowlock_scenarios::spec::PermutationResult| outputs.push(run.output);
        run(&spec, "test", bench, |_| true, each).expect("it runs");
        outputs
    }

    /// Runs a spec with and without memory; gives how many exchanges are remembered at the end.
    fn assert_cache_is_transparent(text: &str) -> usize {
        let mut bench = SimSpecHarness::new(None);
        let cached = outputs(text, &mut bench);
        let uncached = outputs(text, &mut Uncached(SimSpecHarness::new(None)));
        assert_eq!(cached, uncached);
        let prefix = bench.cache.prefix;
        prefix.map_or(0, |prefix| prefix.exchanges.len())
    }

    #[test]
    fn cache_preserves_output_for_all_wait_orders() {
        let kept = assert_cache_is_transparent(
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
        assert!(kept >= 3, "{kept}");
    }

    #[test]
    fn state_carries_over_between_permutations() {
        // The setting of `a` stays, so the second begins in another state than the first; rows of
        // `kept` stay, so that no state is found again.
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
