//! Implements [`Audit`], through which property checks inspect the server.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Audit, StatementId, query_committed};
use rowlock_engine::deadlock::Deadlocks;
use rowlock_engine::difference::AppliedDifference;
use rowlock_engine::observation::Observation;
use rowlock_engine::omission::Omission;
use rowlock_engine::trace::{Tracer, VolatileInputs};
use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};

use super::Postgres;

impl Audit for Postgres {
    fn has_transaction(&self, session: SessionId) -> bool {
        self.is_in_transaction(session)
    }

    fn held_resources(&self, session: SessionId) -> Vec<String> {
        self.describe_held_resources(session)
    }

    fn definitions(&self) -> Vec<Definition> {
        self.list_definitions()
    }

    fn tables(&self) -> Vec<String> {
        self.user_tables()
    }

    fn select_list(&self, table: &str) -> String {
        self.modeled_columns(table)
            .unwrap_or_else(|| "*".to_owned())
    }

    fn is_serial(&self, table: u32, column: usize) -> bool {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        let table = schema.tables.values().find(|it| it.id.0 == table);
        let column = table.and_then(|it| it.columns.get(column));
        // Any default may call a sequence.
        column.is_some_and(|it| it.default.is_some())
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        Some(&mut self.store.world.trace)
    }

    fn replay_inputs(&mut self, session: SessionId, volatile_inputs: VolatileInputs) {
        if let Some(drawn) = volatile_inputs.drawn {
            Rc::make_mut(&mut self.store.session_mut(session).generated).uuids = drawn;
        }
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        let is_enabled = std::mem::take(&mut self.store.plans.is_enabled);
        self.runs_property = true;
        self.store.differences.set_runs_property(true);
        let rows = query_committed(self, query, args);
        self.store.differences.set_runs_property(false);
        self.runs_property = false;
        self.store.plans.is_enabled = is_enabled;
        rows
    }

    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.existence_only = true;
        let rows = self.query(query, args);
        self.existence_only = false;
        rows
    }

    #[inline]
    fn committed_version(&self) -> u64 {
        self.store.committed_version()
    }

    fn omissions(&self) -> Vec<Omission> {
        self.store.differences.omissions()
    }

    fn applied_differences(&self) -> Vec<AppliedDifference> {
        self.store.differences.applied()
    }

    fn deadlocks(&self) -> Deadlocks {
        self.store.deadlocks.clone()
    }

    fn observations(&self) -> Arc<[Observation]> {
        self.store.observations.list()
    }

    fn inspect(&mut self) -> ServerState {
        self.server_state()
    }
}
