//! Parses and validates the parameters of an actor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::claim::{
    ClaimIsolation, Clock, FifoGuard, Mutation, Settlement, Table, WorkerOptions,
};
use rowlock_model::invariants::{claim, guard as guarded, write_path as written};
use rowlock_model::{Isolation, Value};

use super::ActorError;

/// The given parameters, and the names that the actor has looked up.
pub(super) struct Params<'a> {
    values: &'a BTreeMap<Arc<str>, Value>,
    valid_names: BTreeSet<&'static str>,
}

impl<'a> Params<'a> {
    pub(super) fn new(values: &'a BTreeMap<Arc<str>, Value>) -> Params<'a> {
        Params {
            values,
            valid_names: BTreeSet::new(),
        }
    }

    fn get(&mut self, name: &'static str) -> Option<&'a Value> {
        self.valid_names.insert(name);
        self.values.get(name)
    }

    /// Returns a string parameter.
    pub(super) fn text(&mut self, name: &'static str) -> Result<Option<&'a str>, ActorError> {
        match self.get(name) {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(_) => Err(invalid_param(name, "a string")),
        }
    }

    /// Returns a Boolean parameter, or `default` if it is absent.
    pub(super) fn flag(&mut self, name: &'static str, default: bool) -> Result<bool, ActorError> {
        match self.get(name) {
            None => Ok(default),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(_) => Err(invalid_param(name, "true or false")),
        }
    }

    /// Returns a non-negative integer parameter, or `default` if it is absent.
    pub(super) fn number(&mut self, name: &'static str, default: u32) -> Result<u32, ActorError> {
        match self.get(name) {
            None => Ok(default),
            Some(Value::Int(number)) => {
                u32::try_from(*number).map_err(|_| invalid_param(name, "a non-negative integer"))
            }
            Some(_) => Err(invalid_param(name, "a non-negative integer")),
        }
    }

    /// Returns the `rounds` parameter, or `None` if it is 0, which means no limit.
    pub(super) fn rounds(&mut self) -> Result<Option<u32>, ActorError> {
        Ok(Some(self.number("rounds", 1)?).filter(|rounds| *rounds != 0))
    }

    /// Returns a duration parameter, such as `"30s"`.
    pub(super) fn duration(&mut self, name: &'static str) -> Result<Option<Duration>, ActorError> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        match rowlock_scenarios::scenario::parse_duration(text) {
            Ok(duration) => Ok(Some(duration)),
            Err(reason) => Err(invalid_param(name, &format!("a duration: {reason}"))),
        }
    }

    /// Returns a parameter whose value must be one of `words`.
    pub(super) fn keyword<T: Copy>(
        &mut self,
        name: &'static str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, ActorError> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        match words.iter().find(|(word, _)| *word == text) {
            Some((_, value)) => Ok(Some(*value)),
            None => {
                let words: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                Err(invalid_param(
                    name,
                    &format!("one of: {}", words.join(", ")),
                ))
            }
        }
    }

    /// Returns the queue table from the parameters: its name in `table`, which defaults to `job`,
    /// and the name of each special column in a parameter such as `attempt` or `locked_until`.
    ///
    /// The `id` and `attempt` columns default to those names. An empty name means that the table
    /// does not have that optional column.
    pub(super) fn table(&mut self) -> Result<Table, ActorError> {
        let name = self.text("table")?.unwrap_or("job");
        let id = self.text("id")?.unwrap_or("id");
        let mut table = Table::new(name, id);
        type Role = fn(Table, &str) -> Table;
        let roles: [(&'static str, Option<&str>, Role); 8] = [
            ("schema", None, |t, c| t.schema(c)),
            ("attempt", Some("attempt"), |t, c| t.attempt(c)),
            ("locked_until", None, |t, c| t.locked_until(c)),
            ("fence", None, |t, c| t.fence(c)),
            ("priority", None, |t, c| t.priority(c)),
            ("retry_after", None, |t, c| t.retry_after(c)),
            ("processed_at", None, |t, c| t.processed_at(c)),
            ("dead_letter_table", None, |t, c| t.dead_letter_table(c)),
        ];
        for (role, default, set) in roles {
            let column = self.text(role)?.or(default);
            if let Some(column) = column.filter(|column| !column.is_empty()) {
                table = set(table, column);
            }
        }
        if let Some(columns) = self.text("payload")? {
            table = table.payload(columns.split(", "));
        }
        Ok(table)
    }

    /// Returns what the worker does with each claimed row when it has handled it, from a parameter
    /// such as `settle = "ack"` or `settle = "retry after 5s"`.
    pub(super) fn settlement(&mut self) -> Result<Settlement, ActorError> {
        let Some(text) = self.text("settle")? else {
            return Ok(Settlement::Ack);
        };
        match text {
            "ack" => Ok(Settlement::Ack),
            "drop" => Ok(Settlement::Drop),
            "retry" => Ok(Settlement::Retry),
            _ => {
                let delay = text.strip_prefix("retry after ");
                let delay = delay.map(rowlock_scenarios::scenario::parse_duration);
                match delay {
                    Some(Ok(delay)) => Ok(Settlement::RetryAfter(delay)),
                    _ => Err(invalid_param(
                        "settle",
                        "one of: ack, drop, retry, retry after 5s",
                    )),
                }
            }
        }
    }

    /// Returns the worker's options from the parameters `limit`, the number of rows per claim, and
    /// `batch_ack`.
    pub(super) fn worker_options(&mut self) -> Result<WorkerOptions, ActorError> {
        Ok(WorkerOptions {
            limit: self.number("limit", 1)?,
            batch_ack: self.flag("batch_ack", false)?,
            ..WorkerOptions::default()
        })
    }

    /// Returns the isolation level of the worker's transactions, from the parameter `transaction`.
    pub(super) fn isolation(&mut self) -> Result<ClaimIsolation, ActorError> {
        let levels = [
            ("read committed", ClaimIsolation::ReadCommitted),
            ("default", ClaimIsolation::DatabaseDefault),
            (
                "repeatable read",
                ClaimIsolation::At(Isolation::RepeatableRead),
            ),
            ("serializable", ClaimIsolation::At(Isolation::Serializable)),
        ];
        Ok(self.keyword("transaction", &levels)?.unwrap_or_default())
    }

    /// Returns the clock to use: `clock = "host"` or `"database"`.
    pub(super) fn clock(&mut self) -> Result<Clock, ActorError> {
        let words = [("host", Clock::Host), ("database", Clock::Database)];
        Ok(self.keyword("clock", &words)?.unwrap_or_default())
    }

    /// Returns the method that makes workers claim rows strictly in order, if any: `fifo = "lock"`
    /// or `"counts"`.
    pub(super) fn fifo(&mut self) -> Result<Option<FifoGuard>, ActorError> {
        let words = [("lock", FifoGuard::Lock), ("counts", FifoGuard::Counts)];
        self.keyword("fifo", &words)
    }

    /// Returns the deliberate bug to inject, if any.
    pub(super) fn mutation(&mut self) -> Result<Option<Mutation>, ActorError> {
        self.keyword("mutation", &Mutation::NAMED)
    }

    /// Validates a list of invariant names separated by `, `.
    pub(super) fn validate_invariant_names(
        &mut self,
        name: &'static str,
    ) -> Result<(), ActorError> {
        let text = self.text(name)?.unwrap_or_default();
        let all = [&claim::ALL[..], &guarded::ALL, &written::ALL].concat();
        let is_valid = |word: &str| word.is_empty() || all.contains(&word);
        if text.split(", ").all(is_valid) {
            Ok(())
        } else {
            Err(invalid_param(
                name,
                &format!("a comma-separated subset of: {}", all.join(", ")),
            ))
        }
    }

    /// Fails if a parameter was given that the actor never looked up.
    pub(super) fn finish(self) -> Result<(), ActorError> {
        for name in self.values.keys() {
            if !self.valid_names.contains(&**name) {
                let valid_names: Vec<&str> = self.valid_names.into_iter().collect();
                return Err(ActorError {
                    param: Some(Arc::clone(name)),
                    message: format!(
                        "unknown parameter `{name}`; expected one of: {}",
                        valid_names.join(", ")
                    ),
                });
            }
        }
        Ok(())
    }
}

/// Returns the error for an invalid parameter value.
pub(super) fn invalid_param(name: &str, expected: &str) -> ActorError {
    ActorError {
        param: Some(name.into()),
        message: format!("`{name}` must be {expected}"),
    }
}
