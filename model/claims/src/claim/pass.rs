//! Decides where each claim of a busy worker starts to look for jobs.
//!
//! While an old transaction is open, the server cannot remove the index entries of finished jobs,
//! and a claim that starts at the lowest id has to read all of them. A worker therefore resumes
//! after the last id that it has seen. A *pass* is a claim from the lowest id together with the
//! claims that resume it. A job can become claimable behind the worker, for example by a retry, so a
//! pass ends when it finds no more rows, and after one poll interval at the latest.

use std::time::Duration;

use rowlock_model::Value;

use super::Mutation;
use super::table::Table;

/// The position of one worker in its queue.
#[derive(Debug)]
pub(super) struct Pass {
    /// False for a FIFO queue, and if priorities or due times take precedence over the id.
    can_resume: bool,
    interval_micros: i64,
    mutation: Option<Mutation>,
    after: Option<Value>,
    /// When the first claim of the pass returned. That claim can take longer than the interval, so
    /// counting from its start could leave no time for the cheap claims.
    started_micros: Option<i64>,
    has_claimed: bool,
}

impl Pass {
    pub(super) fn new(
        table: &Table,
        is_fifo: bool,
        poll_interval: Duration,
        mutation: Option<Mutation>,
    ) -> Pass {
        Pass {
            can_resume: !is_fifo && table.order_columns().count() == 1,
            interval_micros: i64::try_from(poll_interval.as_micros()).unwrap_or(i64::MAX),
            mutation,
            after: None,
            started_micros: None,
            has_claimed: false,
        }
    }

    /// Returns the id after which the next claim resumes, or `None` if it starts at the lowest id.
    pub(super) fn after(&self) -> Option<Value> {
        self.after.clone()
    }

    /// Ends the pass if it has lasted for a poll interval, or if the clock has jumped back to
    /// before its start. Returns whether it did.
    pub(super) fn end_if_due(&mut self, now_micros: i64) -> bool {
        let is_due = self.started_micros.is_some_and(|started| {
            !(0..self.interval_micros).contains(&now_micros.saturating_sub(started))
        });
        if is_due {
            self.end();
        }
        is_due
    }

    /// Records a claim that got jobs, and that looked at the rows up to the id `last`.
    pub(super) fn record_jobs(&mut self, last: &Value, now_micros: i64) {
        self.has_claimed = true;
        self.advance(last, now_micros);
    }

    /// Records a claim that found rows up to the id `last`, but lost all of them to other workers.
    /// Returns whether the worker should claim again without a pause.
    pub(super) fn record_lost_race(&mut self, last: &Value, now_micros: i64) -> bool {
        self.advance(last, now_micros);
        self.can_resume && (self.has_claimed || !self.end_if_due(now_micros))
    }

    /// Records a claim that found no row. Returns whether the worker should claim again without a
    /// pause, because jobs may have appeared behind it while it was working.
    pub(super) fn record_empty(&mut self) -> bool {
        let looks_again = self.can_resume && self.has_claimed;
        self.end();
        looks_again
    }

    fn advance(&mut self, last: &Value, now_micros: i64) {
        self.started_micros.get_or_insert(now_micros);
        self.after = self.can_resume.then(|| last.clone());
    }

    fn end(&mut self) {
        if !mutated!(self.mutation, Mutation::NeverRestart) {
            self.after = None;
        }
        self.started_micros = None;
        self.has_claimed = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(table: &Table, is_fifo: bool) -> Pass {
        Pass::new(table, is_fifo, Duration::from_micros(10), None)
    }

    #[test]
    fn a_pass_lasts_for_one_interval_from_its_first_claim() {
        for (now, after) in [(109, Some(Value::Int(2))), (110, None), (99, None)] {
            let mut pass = pass(&Table::new("job", "id"), false);
            pass.record_jobs(&Value::Int(1), 100);
            pass.record_jobs(&Value::Int(2), 105);
            pass.end_if_due(now);
            assert_eq!(pass.after(), after, "at {now}");
        }
    }

    #[test]
    fn a_worker_pauses_after_a_whole_pass_without_a_job() {
        let mut pass = pass(&Table::new("job", "id"), false);
        pass.record_jobs(&Value::Int(1), 0);
        assert!(pass.record_empty());
        assert_eq!(pass.after(), None);
        assert!(pass.record_lost_race(&Value::Int(2), 0));
        assert!(!pass.record_empty());
    }

    #[test]
    fn only_a_queue_that_is_ordered_by_id_and_is_not_fifo_resumes() {
        let table = Table::new("job", "id");
        for mut pass in [
            pass(&table, true),
            pass(&table.clone().priority("priority"), false),
            pass(&table.retry_after("due"), false),
        ] {
            pass.record_jobs(&Value::Int(1), 0);
            assert_eq!(pass.after(), None);
            assert!(!pass.record_empty());
        }
    }
}
