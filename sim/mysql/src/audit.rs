//! Read-only queries that the explorer makes about open transactions, held resources and tables.

use std::sync::Arc;

use rowlock_engine::database::{StatementId, query_committed};
use rowlock_engine::dataflow::ResultUse;
use rowlock_model::definition::{Definition, WriteKinds};
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::TableName;
use rowlock_model::{DbError, Row, TransactionStatus, Value};

use crate::MySql;
use crate::lock::global_read::GLOBAL;

impl MySql {
    /// Returns the SQL text of a prepared statement.
    pub(super) fn statement_text(&self, statement: StatementId) -> Arc<str> {
        Arc::clone(&self.texts[statement.0 as usize])
    }

    /// Runs the query of a property, whose result is used as `result` says.
    pub(super) fn query_property(
        &mut self,
        query: StatementId,
        args: &[Value],
        result: ResultUse,
    ) -> Result<Vec<Row>, DbError> {
        let plans = std::mem::take(&mut self.store.plans);
        self.store.result_use = result;
        self.store.differences.set_runs_property(true);
        let rows = query_committed(self, query, args);
        self.store.differences.set_runs_property(false);
        self.store.result_use = ResultUse::Sent;
        self.store.plans = plans;
        rows
    }

    /// Returns whether a transaction is open, either explicitly or implicitly with autocommit off.
    pub(super) fn is_in_transaction(&self, session: SessionId) -> bool {
        self.store.session(session).status() != TransactionStatus::Idle
    }

    /// Describes the resources that the session holds: an open transaction and locks from
    /// `GET_LOCK`, `LOCK TABLES` and `FLUSH TABLES`.
    pub(super) fn resources_held_by(&self, session: SessionId) -> Vec<String> {
        let mut held = Vec::new();
        if self.is_in_transaction(session) {
            held.push("an open transaction".to_owned());
        }
        let locks = self.store.user_locks().iter();
        for (name, _, _) in locks.filter(|(_, by, granted)| *by == session && *granted) {
            held.push(format!("the lock '{name}'"));
        }
        for name in self.store.session(session).locked_tables.keys() {
            held.push(format!("LOCK TABLES on {name}"));
        }
        if self.store.has_read_lock(session, GLOBAL) {
            held.push("FLUSH TABLES WITH READ LOCK".to_owned());
        }
        held
    }

    /// Returns the quoted names of all non-temporary base tables.
    pub(super) fn user_tables(&self) -> Vec<String> {
        let tables = self.store.schema().tables_by_name();
        let quoted = |stored_name: &str| {
            let (database, name) = self.store.split_name(stored_name);
            let name = name.replace('`', "``");
            if database == &*self.store.default_database {
                format!("`{name}`")
            } else {
                format!("`{database}`.`{name}`")
            }
        };
        tables
            .filter(|shape| !shape.table.temporary)
            .map(|shape| quoted(&shape.table.name))
            .collect()
    }

    /// Implements [`Audit::definitions`](rowlock_engine::database::Audit::definitions).
    pub(super) fn list_definitions(&self) -> Vec<Definition> {
        let name_of = |stored_name: &str| match stored_name.split_once('.') {
            Some((database, name)) => TableName::new(Some(database), name),
            None => TableName::new(None, stored_name),
        };
        let schema = self.store.schema();
        let mut definitions = Vec::new();
        for layout in schema.tables_by_name() {
            definitions.push(Definition::Table(name_of(&layout.table.name)));
            definitions.extend(layout.table.key_definitions(name_of));
        }
        definitions.extend(schema.views().map(|view| Definition::View {
            name: name_of(&view.name),
            query: Some(Arc::clone(&view.query)),
        }));
        for program in schema.programs().map(|stored| &stored.program) {
            let body = Some(Arc::clone(&program.code.body));
            definitions.push(match program.table.as_ref().zip(program.timing()) {
                Some((table, timing)) => Definition::Trigger {
                    table: name_of(table),
                    events: WriteKinds::from_keywords(timing.event.name()),
                    code: body,
                },
                None => Definition::Routine {
                    name: name_of(&program.name),
                    body,
                },
            });
        }
        definitions
    }
}
