//! Runs the same statements on a real database and on the simulator.

use libtest_mimic::Failed;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, ErrorClass, QueryResult};
use rowlock_scenarios::harness::{Harness, StatementResult};

use super::report::Difference;

/// One side of the comparison: a harness with one session.
pub(crate) struct Side {
    pub(crate) harness: Box<dyn Harness>,
    pub(crate) session: SessionId,
}

impl Side {
    pub(crate) fn new(mut harness: Box<dyn Harness>, setup: &str) -> Result<Side, Failed> {
        harness.reset(&[setup.to_owned()])?;
        let session = harness.connect("a", None)?;
        Ok(Side { harness, session })
    }

    /// Resets the database and runs `setup`.
    pub(crate) fn reset(&mut self, setup: &[String]) -> Result<(), Failed> {
        self.harness.reset(setup)?;
        self.session = self.harness.connect("a", None)?;
        Ok(())
    }

    /// Runs a statement and formats its result as one line. Returns `None` if it is unsupported.
    pub(crate) fn execute_to_line(&mut self, sql: &str) -> Result<Option<String>, Failed> {
        self.execute(sql).map(format_result)
    }

    /// Runs a statement and returns its result.
    pub(crate) fn execute(&mut self, sql: &str) -> Result<Result<QueryResult, DbError>, Failed> {
        let statement = Statement::new(sql, Vec::new());
        self.harness.send(self.session, &statement)?;
        let mut completions = self.harness.settle(None)?;
        if completions.len() != 1 {
            return Err(format!("`{sql}` did not complete").into());
        }
        match completions.remove(0).result {
            StatementResult::Exec(result) => Ok(result),
            StatementResult::Batch(_) => Err("a single statement returned a batch result".into()),
        }
    }
}

/// Formats a result as one line. Returns `None` if the statement is unsupported.
pub(crate) fn format_result(result: Result<QueryResult, DbError>) -> Option<String> {
    match result {
        Ok(query_result) if query_result.columns.is_empty() => {
            Some(format!("{} rows", query_result.affected))
        }
        Ok(query_result) => {
            let types: Vec<_> = query_result.columns.iter().map(|c| &*c.type_name).collect();
            let affected = match query_result.affected {
                0 => String::new(),
                n => format!(" {n} changed"),
            };
            Some(format!("{types:?} {:?}{affected}", query_result.rows))
        }
        Err(error) if error.class == ErrorClass::Unsupported => None,
        Err(error) => Some(format!("error {}", error.code)),
    }
}

/// A real database and its simulated counterpart.
pub(crate) struct Pair {
    pub(crate) real: Side,
    pub(crate) simulated: Side,
}

/// The result of comparing one statement.
pub(crate) enum Outcome {
    Equal,
    Different(Difference),
    Unsupported,
}

impl Pair {
    /// Runs a statement on both sides. A statement that the simulator rejects as unsupported is not
    /// sent to the server, because the two databases would diverge.
    pub(crate) fn compare(&mut self, sql: &str) -> Result<Outcome, Failed> {
        let Some(simulated) = self.simulated.execute_to_line(sql)? else {
            return Ok(Outcome::Unsupported);
        };
        let real = self.real.execute_to_line(sql)?.unwrap_or_default();
        Ok(if real == simulated {
            Outcome::Equal
        } else {
            Outcome::Different(Difference::new(sql, &real, &simulated))
        })
    }
}
