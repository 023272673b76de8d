//! The configuration that a test passes to a worker process.

use std::collections::BTreeMap;
use std::time::Duration;

use rowlock_claims::claim::{ClaimStrategy, Mutation};
use rowlock_model::Dialect;

use super::database::Database;
use super::queue::Queue;
use super::{SERVERS, STRATEGIES};

/// The configuration of a worker process.
#[derive(Clone, Debug)]
pub(super) struct WorkerConfig {
    pub(super) dialect: Dialect,
    /// The socket (MySQL), the socket directory (PostgreSQL) or the database file (SQLite).
    pub(super) path: String,
    /// The name of the process, and of its user on the server.
    pub(super) name: String,
    pub(super) strategy: ClaimStrategy,
    /// The number of tasks that call `run_worker`.
    pub(super) tasks: usize,
    /// The maximum duration of a handler. The minimum is half of it.
    pub(super) handler_duration: Duration,
    /// The length of a lease, in whole seconds.
    pub(super) lease: Duration,
    pub(super) mutation: Option<Mutation>,
}

impl WorkerConfig {
    /// Returns the configuration of a worker with one task for each queue, and without a name.
    pub(super) fn new(database: &Database, strategy: ClaimStrategy) -> WorkerConfig {
        WorkerConfig {
            dialect: database.dialect,
            path: database.path().display().to_string(),
            name: String::new(),
            strategy,
            tasks: Queue::ALL.len(),
            handler_duration: Duration::from_millis(4),
            lease: Duration::from_secs(1),
            mutation: None,
        }
    }

    pub(super) fn serialize(&self) -> String {
        let mutation = self.mutation.map(Mutation::name).unwrap_or_default();
        [
            ("dialect", self.dialect.name().to_owned()),
            ("path", self.path.clone()),
            ("name", self.name.clone()),
            ("strategy", self.strategy.name().to_owned()),
            ("tasks", self.tasks.to_string()),
            ("handler", self.handler_duration.as_micros().to_string()),
            ("lease", self.lease.as_secs().to_string()),
            ("mutation", mutation.to_owned()),
        ]
        .map(|(key, value)| format!("{key}={value}"))
        .join("\n")
    }

    /// Reverses [`serialize`](Self::serialize).
    pub(super) fn parse(text: &str) -> Option<WorkerConfig> {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let values: BTreeMap<&str, &str> = pairs.collect();
        let value = |key: &str| values.get(key).copied();
        let mut dialects = SERVERS.into_iter().chain([Dialect::Sqlite]);
        let mut strategies = STRATEGIES.into_iter().map(|(_, strategy)| strategy);
        let mut mutations = Mutation::NAMED.into_iter().map(|(_, mutation)| mutation);
        Some(WorkerConfig {
            dialect: dialects.find(|dialect| value("dialect") == Some(dialect.name()))?,
            path: value("path")?.to_owned(),
            name: value("name")?.to_owned(),
            strategy: strategies.find(|strategy| value("strategy") == Some(strategy.name()))?,
            tasks: value("tasks")?.parse().ok()?,
            handler_duration: Duration::from_micros(value("handler")?.parse().ok()?),
            lease: Duration::from_secs(value("lease")?.parse().ok()?),
            mutation: mutations.find(|mutation| value("mutation") == Some(mutation.name())),
        })
    }
}
