//! Locks the tables that a utility statement names, at the top level or in a function.

use std::sync::Arc;

use rowlock_model::DbError;
use rowlock_sql_postgres::parse::control::{RelationName, TableLockMode};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation};
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::control::lock_mode;
use crate::storage::catalog::Schema;
use crate::{LockScope, RelId, StatementJournal, Stop, Store, Tag, WaitPolicy, errors};

/// The tables that a statement locks, in that order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableLockRequest<'a> {
    tables: &'a [RelationName],
    /// Those of them whose descendants are not locked.
    only: &'a [RelationName],
    mode: TableLockMode,
    policy: WaitPolicy,
}

impl<'a> TableLockRequest<'a> {
    pub(crate) fn new(
        tables: &'a [RelationName],
        only: &'a [RelationName],
        mode: TableLockMode,
        nowait: bool,
    ) -> TableLockRequest<'a> {
        TableLockRequest {
            tables,
            only,
            mode,
            policy: if nowait {
                WaitPolicy::Error
            } else {
                WaitPolicy::Block
            },
        }
    }
}

/// Resolves a table name in a control statement.
pub(super) fn resolve_table(schema: &Schema, name: &RelationName) -> Result<RelId, DbError> {
    match schema.relation(name.schema.as_deref(), &name.name) {
        Some(Relation::Table(table)) if table.view.is_some() => {
            Err(DbError::unsupported("this statement on a view", None))
        }
        Some(Relation::Table(table)) => Ok(table.id),
        Some(_) => Err(DbError::postgres(
            "42809",
            format!("\"{}\" is not a table", name.name),
        )),
        None => Err(match &name.schema {
            Some(schema) => errors::undefined_table(&format!("{schema}.{}", name.name)),
            None => errors::undefined_table(&name.name),
        }),
    }
}

impl Store {
    /// Executes `LOCK TABLE` in the open transaction of the journal's session.
    pub(crate) fn lock_table(
        &mut self,
        journal: &mut StatementJournal,
        schema: &Schema,
        request: &TableLockRequest<'_>,
    ) -> Result<(), Stop> {
        self.reject_if_not_superuser(journal.session, "LOCK TABLE")?;
        let tables = request.tables;
        // The server also locks the tables of a view, which are unknown if it is not modeled.
        for name in tables {
            if let Some(Relation::Table(table)) =
                schema.relation(name.schema.as_deref(), &name.name)
                && let Some(object) = table
                    .unmodeled
                    .iter()
                    .find(|o| o.kind == ObjectKind::Relation)
            {
                return Err(DbError::unsupported(object, Some(name.position)).into());
            }
        }
        // The server examines each name only after it has locked the earlier ones.
        let rejected = tables.iter().enumerate().find_map(|(at, name)| {
            let kinds = match schema.relation(name.schema.as_deref(), &name.name)? {
                Relation::Table(table) if table.materialized.is_some() => "materialized views",
                Relation::Sequence(_) => "sequences",
                Relation::Index(_) => "indexes",
                Relation::Table(_) | Relation::Virtual(_) => return None,
            };
            Some((at, errors::cannot_lock_relation(&name.name, kinds)))
        });
        let accepted = TableLockRequest {
            tables: rejected.as_ref().map_or(tables, |(at, _)| &tables[..*at]),
            ..*request
        };
        self.lock_named_tables(journal, schema, &accepted)?;
        // The child before which the statement has paused may have been dropped meanwhile.
        journal.clear_wait();
        rejected.map_or(Ok(()), |(_, error)| Err(error.into()))
    }

    /// Locks each table of a request, and then its descendants.
    pub(super) fn lock_named_tables(
        &mut self,
        journal: &mut StatementJournal,
        schema: &Schema,
        request: &TableLockRequest<'_>,
    ) -> Result<(), Stop> {
        for name in request.tables {
            let table = resolve_table(schema, name)?;
            let all = match schema.tables.get(&table) {
                Some(table) if !request.only.contains(name) => schema.inheritors(table),
                _ => Vec::new(),
            };
            let named_table = (table, Arc::clone(&name.name));
            let others = all.iter().skip(1).map(|t| (t.id, Arc::clone(&t.name)));
            for (table, display_name) in std::iter::once(named_table).chain(others) {
                let is_granted = self.lock(
                    journal,
                    Tag::Relation(table),
                    lock_mode(request.mode),
                    LockScope::Transaction,
                    request.policy,
                )?;
                if !is_granted {
                    return Err(errors::table_lock_not_available(&display_name).into());
                }
                self.cache_table_name(journal.session, table);
            }
        }
        Ok(())
    }
}
