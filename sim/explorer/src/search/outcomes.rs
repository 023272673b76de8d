//! The outcomes of an exploration: its terminal states and violations. Tests compare them to
//! check that a reduction loses no behavior.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

use rowlock_engine::database::{Abstraction, BoxedEngine, StatementId};
use rowlock_engine::world::Digest;

use crate::explorer::ActiveExploration;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::hash::mix;

/// The terminal states and violations of all interleavings.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "selfcheck"), expect(unreachable_pub, dead_code))]
pub struct OutcomeSet {
    /// The number of distinct states, or of executions for a stateless search.
    pub states: u64,
    /// The number of transitions taken.
    pub transitions: u64,
    /// The terminal states, each with a readable schedule. The key hashes the server state and
    /// which processes crashed or are blocked forever, up to a permutation of identical processes.
    pub terminal: BTreeMap<u128, Vec<String>>,
    /// The hashes of the terminal states, with identical processes distinguished.
    pub exact: BTreeSet<u128>,
    /// The violated properties, each with a readable schedule.
    pub violated: BTreeMap<String, Vec<String>>,
}

impl ActiveExploration {
    /// Prepares the search to collect its distinct terminal states. If `query` is given, two
    /// terminal states count as equal when that query has the same result in both.
    pub(crate) fn track_outcomes(&mut self, query: Option<&str>) {
        let db = &mut self.global.db;
        self.checks.outcome_query = query.map(|sql| db.prepare(sql));
        // Compare terminal states without row order and absolute time, unless a program observes
        // them.
        db.set_row_order(Abstraction::ExactTracked);
        db.set_clock_abstraction(Abstraction::ExactTracked);
    }
}

impl GlobalState {
    /// Hashes a terminal state: the server, the phase of each process (such as finished or
    /// crashed), and the monitors. The replies that the processes have received are not included.
    pub(crate) fn outcome_hash(&mut self) -> u128 {
        let server = self.with_abstraction(|db| db.fingerprint());
        let mut sum = mix(1, server as u64, (server >> 64) as u64);
        for (at, process) in self.state.processes.iter().enumerate() {
            sum = sum.wrapping_add(mix(2, at as u64, process.phase as u64));
        }
        self.monitor_hashes().fold(sum, u128::wrapping_add)
    }

    /// Hashes the result of a query in a terminal state.
    pub(crate) fn query_outcome(&mut self, query: StatementId) -> Result<u128, PathAbort> {
        let rows = self.db.query(query, &[]);
        let mut digest = Digest::new(404);
        rows.map_err(|error| PathAbort::from_query_error("outcome", error))?
            .hash(&mut digest);
        Ok(digest.finish128())
    }

    /// Calls `inspect` on the server while its fingerprint ignores the physical order of rows and
    /// the absolute time. Either one still counts if the result of a statement has depended on it.
    pub(crate) fn with_abstraction<R>(&mut self, inspect: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        let order = self.db.row_order();
        let clock = self.db.clock_abstraction();
        if order == Abstraction::ExactTracked {
            self.db.set_row_order(Abstraction::UntilObserved);
        }
        if clock == Abstraction::ExactTracked {
            self.db.set_clock_abstraction(Abstraction::UntilObserved);
        }
        let result = inspect(&mut self.db);
        self.db.set_row_order(order);
        self.db.set_clock_abstraction(clock);
        result
    }
}
