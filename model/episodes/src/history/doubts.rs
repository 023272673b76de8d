//! Keeps track of the workers that may not have recovered from a fault.
//!
//! A worker is *in doubt* from an outage, a lost connection, a failing handler or the shutdown of another worker, until it
//! finishes a job that was added later, or is restarted. A [solo](crate::catalog::Catalog::solo) tests a worker
//! that is still in doubt.

use std::collections::BTreeMap;

use rowlock_model::Dialect;
use rowlock_model::sql_text::Statement;

/// Why a worker is *in doubt*: it may not have recovered from a fault, and has finished no job since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Doubt {
    /// The number of jobs that had been added when a fault last put the worker in doubt.
    jobs: u32,
    /// Whether the worker has lost a connection. If not, it is in doubt because its handler has failed, or
    /// because another worker has shut down.
    pub(crate) has_lost_connection: bool,
    pub(super) has_failed_handler: bool,
}

impl Doubt {
    /// Returns whether no fault has struck the worker itself. If such a worker takes no job, it is most likely a
    /// standby, which waits for the end of a leader's lease.
    pub(crate) fn suggests_standby(self) -> bool {
        !self.has_lost_connection && !self.has_failed_handler
    }
}

/// A `LISTEN` whose connection was lost, and that the worker has not repeated.
#[derive(Debug)]
struct LostListener {
    channel: String,
    /// For how long an episode has waited for the repetition, in microseconds.
    waited: Option<i64>,
}

/// The doubts about the running workers. All maps have the index of a worker as their key.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    pub(crate) workers: BTreeMap<usize, Doubt>,
    /// The index in the path of each worker's latest statement.
    pub(crate) last_statements: BTreeMap<usize, usize>,
    /// The connection and the channel of each worker's latest `LISTEN`.
    listeners: BTreeMap<usize, (usize, String)>,
    lost_listeners: BTreeMap<usize, LostListener>,
}

impl Doubts {
    /// Puts a worker in doubt, after `jobs` jobs were added.
    pub(super) fn note_fault(&mut self, worker: usize, jobs: u32) -> &mut Doubt {
        let doubt = self.workers.entry(worker).or_default();
        doubt.jobs = jobs;
        doubt
    }

    /// Records that a worker has lost the `connections`, after `jobs` jobs were added.
    pub(super) fn note_loss(&mut self, worker: usize, connections: &[usize], jobs: u32) {
        self.note_fault(worker, jobs).has_lost_connection = true;
        if self
            .listeners
            .get(&worker)
            .is_some_and(|(at, _)| connections.contains(at))
            && let Some((_, channel)) = self.listeners.remove(&worker)
        {
            self.lost_listeners.insert(
                worker,
                LostListener {
                    channel,
                    waited: None,
                },
            );
        }
    }

    /// Records a request of a worker that has not failed. `step` is its index in the path.
    pub(super) fn note_statement(
        &mut self,
        worker: usize,
        connection: usize,
        sql: &str,
        step: usize,
    ) {
        self.last_statements.insert(worker, step);
        // Splitting every request into statements would cost much more than this search.
        if !sql.to_ascii_lowercase().contains("listen") {
            return;
        }
        for statement in Statement::batch(sql, Dialect::Postgres) {
            if statement.is(0, &["listen"])
                && let Some(channel) = statement.tokens().get(1).and_then(|token| token.name())
            {
                self.listeners
                    .insert(worker, (connection, channel.to_owned()));
                // Any channel counts, because a worker may generate a new name for each connection.
                self.lost_listeners.remove(&worker);
            } else if statement.is(0, &["unlisten"]) {
                // A pool may send `UNLISTEN *` on each connection that is returned to it.
                self.listeners.retain(|_, (at, _)| *at != connection);
            }
        }
    }

    /// Records that a worker has finished a job whose number is greater than `earlier_jobs`.
    pub(super) fn note_finished_job(&mut self, worker: usize, earlier_jobs: u32) {
        self.workers
            .retain(|at, doubt| *at != worker || doubt.jobs > earlier_jobs);
    }

    /// Records that a worker has exited or crashed.
    pub(super) fn note_end(&mut self, worker: usize) {
        self.workers.remove(&worker);
        self.listeners.remove(&worker);
        self.lost_listeners.remove(&worker);
    }

    /// Returns the workers in doubt, beginning with the one that has sent nothing for the longest time.
    pub(crate) fn suspects(&self) -> Vec<usize> {
        let mut suspects = Vec::from_iter(self.workers.keys().copied());
        suspects.sort_by_key(|worker| self.last_statements.get(worker));
        suspects
    }

    /// Returns whether a worker has not repeated its `LISTEN`, and no episode has waited for that.
    pub(crate) fn awaits_listener(&self) -> bool {
        self.lost_listeners
            .values()
            .any(|lost| lost.waited.is_none())
    }

    /// Records that an episode has waited for `micros` for the workers to listen again.
    pub(super) fn note_wait(&mut self, micros: i64) {
        for lost in self.lost_listeners.values_mut() {
            lost.waited.get_or_insert(micros);
        }
    }

    /// Returns a worker that handles jobs again without having repeated its `LISTEN`, with the channel
    /// and the microseconds that it was given. A former leader that has become a standby handles no
    /// jobs, and need not listen.
    pub(crate) fn recovered_without_listening(&self) -> Option<(usize, &str, i64)> {
        let mut recovered = self
            .lost_listeners
            .iter()
            .filter(|(worker, _)| !self.workers.contains_key(worker));
        recovered.find_map(|(worker, lost)| Some((*worker, &*lost.channel, lost.waited?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_job_or_a_restart_ends_a_doubt() {
        let mut doubts = Doubts::default();
        doubts.note_loss(0, &[], 3);
        doubts.note_loss(1, &[], 3);
        doubts.note_statement(0, 0, "SELECT 1", 9);
        doubts.note_finished_job(0, 2);
        assert_eq!(doubts.suspects(), [1, 0]);
        doubts.note_finished_job(0, 3);
        doubts.note_end(1);
        assert!(doubts.suspects().is_empty());
    }

    #[test]
    fn a_missing_listen_counts_only_for_a_worker_that_handles_jobs() {
        let mut doubts = Doubts::default();
        doubts.note_statement(0, 4, r#"SET a = 1; LISTEN "jobs""#, 0);
        doubts.note_statement(0, 5, "UNLISTEN *", 1);
        doubts.note_loss(0, &[5], 1);
        assert!(!doubts.awaits_listener());
        doubts.note_loss(0, &[4], 1);
        doubts.note_wait(7);
        assert_eq!(doubts.recovered_without_listening(), None);
        doubts.note_finished_job(0, 1);
        assert_eq!(doubts.recovered_without_listening(), Some((0, "jobs", 7)));
        doubts.note_statement(0, 6, "listen jobs", 2);
        assert_eq!(doubts.recovered_without_listening(), None);
    }
}
