//! Creates and drops indexes.

use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Index, IndexMethod, RelationId, TEMPORARY, Table};
use rowlock_sql_postgres::plan::cost::estimated_rows;
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::{PlanError, argument_variables, bind_in_routine, walk};

use super::{EMPTY_SCOPE, index_shape};
use crate::difference::CONCURRENT_UNIQUE_INDEX;
use crate::exec::constraint::{format_key, written_key};
use crate::exec::{Exec, Stop};
use crate::session::state::BlockState;
use crate::storage::access::Awaited;
use crate::storage::catalog::{Edit, NewName};
use crate::{Entry, LockMode, RelId, Tag, compare_values, errors};

/// The search path of the functions that `CREATE INDEX` runs, since PostgreSQL 17.
const RESTRICTED_PATH: &str = "pg_catalog, pg_temp";

/// The states through which `DROP INDEX CONCURRENTLY` takes an index (`index_drop` in the server).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropPhase {
    /// Queries no longer use the index, but writes still maintain it.
    Invalid,
    /// Writes ignore the index too.
    Dead,
    /// No transaction can know the index any more.
    Removed,
}

/// Returns the index that `DROP INDEX CONCURRENTLY` drops in phases, with its table, if there is one.
/// The server drops an index of a temporary table at once.
pub(super) fn dropped_in_phases(
    indexes: &[(Arc<Table>, Arc<str>)],
    concurrently: bool,
) -> Option<&(Arc<Table>, Arc<str>)> {
    let first = indexes.first();
    first.filter(|(table, _)| concurrently && !table.schema.starts_with(TEMPORARY))
}

/// Removes the index at a position from the definition of its table.
fn remove_index(table: &mut Table, at: usize) -> Index {
    for exclusion in &mut table.exclusions {
        exclusion.older_indexes -= usize::from(at < exclusion.older_indexes);
    }
    table.indexes.remove(at)
}

impl Exec<'_> {
    /// Executes `CREATE INDEX`.
    pub(super) fn create_index(
        &mut self,
        table: &Table,
        index: &Index,
        if_not_exists: bool,
        concurrently: bool,
    ) -> Result<(), Stop> {
        if concurrently && self.store.session(self.session).block != BlockState::Idle {
            let description = "CREATE INDEX CONCURRENTLY";
            return Err(errors::not_in_transaction_block(description).into());
        }
        if !self.check_relation_exists(&table.schema, &index.name, if_not_exists)? {
            self.reserve_name(NewName::Relation(&table.schema, &index.name))?;
            if concurrently {
                self.begin_concurrent_index(table.id, index)?;
            }
            let mut table = Table::clone(&self.table(table.id));
            table.remove_unfinished_index(&index.name);
            let is_restricted = self.store.server_version >= PostgresVersion::V17;
            let path = is_restricted.then(|| RESTRICTED_PATH.into());
            self.with_path(path, |exec| {
                if is_restricted {
                    exec.check_inlined_functions(index)?;
                }
                exec.add_index(&mut table, index)
            })?;
            self.edit(Edit::Table(Arc::new(table)));
        }
        Ok(())
    }

    /// Fails if a name in an SQL function that `index` calls is unknown. The server analyzes the body of
    /// such a function in order to inline it, even if the table is empty.
    fn check_inlined_functions(&self, index: &Index) -> Result<(), DbError> {
        let mut failure = None;
        let keys = index.keys.iter().map(|key| &key.expr);
        for expr in keys.chain(&index.predicate) {
            walk::expr(&mut expr.clone(), 0, &mut |expr, _| {
                if let Expr::Routine { routine, types, .. } = expr
                    && let Some(statement) = routine.inlinable_statement()
                    && let variables = argument_variables(routine, types)
                    && let Err(PlanError { error, .. }) =
                        bind_in_routine(statement, &*self.schema, types, &variables, &[])
                    && error.is_invalid_sql()
                {
                    // Its position refers to the text of the function.
                    failure.get_or_insert(DbError {
                        position: None,
                        ..*error
                    });
                }
                true
            });
        }
        failure.map_or(Ok(()), Err)
    }

    /// Executes `DROP INDEX`.
    pub(super) fn drop_indexes(&mut self, indexes: &[(Arc<Table>, Arc<str>)]) -> Result<(), Stop> {
        for (table, name) in indexes {
            let mut table = Table::clone(&self.table(table.id));
            if !table.remove_unfinished_index(name) {
                self.drop_index(&mut table, name)?;
            }
            self.edit(Edit::Table(Arc::new(table)));
        }
        Ok(())
    }

    /// Returns 25001 unless `DROP INDEX CONCURRENTLY` is a transaction of its own.
    pub(super) fn check_concurrent_drop(&self) -> Result<(), DbError> {
        const COMMAND: &str = "DROP INDEX CONCURRENTLY";
        if self.store.session(self.session).block != BlockState::Idle {
            Err(errors::not_in_transaction_block(COMMAND))
        } else if self.depth > 0 {
            let message = format!("{COMMAND} cannot be executed from a function");
            Err(DbError::postgres("25001", message))
        } else {
            Ok(())
        }
    }

    /// Runs the phases of `DROP INDEX CONCURRENTLY`, after which only the name of the index remains.
    /// Each phase commits separately, and persists if a later one fails. `position` is that of the
    /// statement.
    pub(super) fn retire_index(
        &mut self,
        table: RelId,
        name: &str,
        position: usize,
    ) -> Result<(), Stop> {
        // The ID is journaled, because a rerun may no longer find the index.
        let definition = self.table(table);
        let index = definition.indexes.iter().find(|i| &*i.name == name);
        let id = index.map_or(Value::Null, |index| Value::Int(index.id.0.into()));
        if let Value::Int(id) = self.run.once_value(|| Ok(id))? {
            self.lock_relation(RelationId(id as u32), LockMode::ShareUpdateExclusive)?;
        }
        for phase in [DropPhase::Invalid, DropPhase::Dead, DropPhase::Removed] {
            if self.run.replay().is_none() {
                self.enter_drop_phase(table, name, phase, position)?;
                self.run.record(Entry::Done);
            }
            if phase != DropPhase::Removed {
                self.store
                    .wait_for_older_transactions(self.run, table, Awaited::Users)?;
            }
        }
        Ok(())
    }

    /// Shows all sessions the state that an index has in one phase of `DROP INDEX CONCURRENTLY`.
    fn enter_drop_phase(
        &mut self,
        table: RelId,
        name: &str,
        phase: DropPhase,
        position: usize,
    ) -> Result<(), Stop> {
        let mut table = Table::clone(&self.table(table));
        let Some(at) = table.indexes.iter().position(|i| &*i.name == name) else {
            return Ok(());
        };
        let is_unique = table.indexes[at].unique;
        if self.store.has_suspended_user(table.id, self.session)? {
            // An index that is not unique affects only query plans, so it can stay for another phase.
            if !is_unique && phase != DropPhase::Removed {
                return Ok(());
            }
            let feature = "DROP INDEX CONCURRENTLY in the middle of another statement on its table";
            return Err(DbError::unsupported(feature, Some(position)).into());
        }
        if is_unique && phase == DropPhase::Invalid {
            table.indexes[at].is_valid = false;
        } else {
            let index = remove_index(&mut table, at);
            self.store
                .ssi_promote_to_table(&table, |rel| rel == index.id);
            self.store.remove_relation(index.id);
            table.unfinished_indexes.push(index.name);
        }
        self.store
            .catalog_mut()
            .publish(&Edit::Table(Arc::new(table)));
        self.reload_schema();
        Ok(())
    }

    /// Runs the first phase of `CREATE INDEX CONCURRENTLY` and its waits. The first phase commits
    /// separately and persists if the later ones fail.
    fn begin_concurrent_index(&mut self, table: RelId, index: &Index) -> Result<(), Stop> {
        let mut begun = Table::clone(&self.table(table));
        self.run.once(|| {
            begun.unfinished_indexes.push(Arc::clone(&index.name));
            let edit = Edit::Table(Arc::new(begun));
            self.store.catalog_mut().publish(&edit);
            Ok(Entry::Done)
        })?;
        self.reload_schema();
        // Wait once before the build and once before adding the rows written in the meantime.
        for is_built in [false, true] {
            self.store
                .wait_for_older_transactions(self.run, table, Awaited::Writers)?;
            if !self.run.is_replaying() {
                let unique = self.check_unique(&self.table(table), index);
                if is_built && unique.is_err() {
                    self.store.differences.record(&CONCURRENT_UNIQUE_INDEX);
                }
                unique?;
            }
        }
        self.store
            .wait_for_older_transactions(self.run, table, Awaited::Snapshots)?;
        if self.store.has_blocked_writer(table) {
            let description = "finishing CREATE INDEX CONCURRENTLY while another statement has written only \
             some of its rows";
            return Err(DbError::unsupported(description, None).into());
        }
        // The server would have rejected the row, not the index.
        let description =
            "a duplicate key that is written while CREATE UNIQUE INDEX CONCURRENTLY waits";
        let unique = self.check_unique(&self.table(table), index);
        unique.map_err(|_| DbError::unsupported(description, None).into())
    }

    /// Builds an index over the existing rows and adds it to `table`.
    pub(super) fn add_index(&mut self, table: &mut Table, new: &Index) -> Result<(), Stop> {
        let mut index = new.clone();
        index.id = self.new_id();
        if index.primary {
            for column in index.keys.iter().filter_map(|k| k.column) {
                self.set_not_null(table, column)?;
            }
        }
        self.store
            .create_index(self.session, index_shape(table.id, &index));
        self.record_private_lock(Tag::Relation(index.id), LockMode::AccessExclusive);
        self.check_unique(table, &index)?;
        let items = self.store.scan(table.id);
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let Some(key) = self.index_key(&index, &row, EMPTY_SCOPE)? else {
                continue;
            };
            self.store.index_build(index.id, key, version);
        }
        if let IndexMethod::Hash { buckets } = &mut index.method {
            let last = items
                .last()
                .map(|version| self.store.tuple_location(*version).0);
            let pages = last.map_or(0, |page| page as usize + 1);
            let rows = match table.stats {
                Some(_) => items.len(),
                None => estimated_rows(table, pages),
            };
            *buckets = crate::initial_bucket_count(rows);
        }
        if !items.is_empty() {
            let entries = self.store.index(index.id).entries.len();
            index.entries_at_build = (entries > 0).then_some(entries);
            // Since version 18, a server without autovacuum leaves the statistics alone.
            if self.store.server_version < PostgresVersion::V18 {
                table.stats = Some(self.store.measure_table(table, items.len()));
            }
        }
        table.indexes.push(index);
        Ok(())
    }

    /// Returns 23505 if the index is unique and the existing rows contain a duplicate key.
    pub(super) fn check_unique(&mut self, table: &Table, index: &Index) -> Result<(), Stop> {
        if !index.unique {
            return Ok(());
        }
        let mut live: Vec<(Vec<Value>, Row)> = Vec::new();
        for (_, row) in self.live_rows(table.id) {
            let key = self.index_key(index, &row, EMPTY_SCOPE)?;
            live.extend(
                key.filter(|key| !key.iter().any(Value::is_null))
                    .map(|key| (key.to_vec(), row)),
            );
        }
        live.sort_by_key(|(key, _)| crate::exec::order::GroupKey(key.clone()));
        let duplicate = live.windows(2).find(|w| {
            w[0].0
                .iter()
                .zip(&w[1].0)
                .all(|(a, b)| compare_values(a, b).is_eq())
        });
        if let Some(duplicate) = duplicate {
            let (key, row) = &duplicate[0];
            let written = written_key(index, key, row);
            let (columns, values) = format_key(&self.schema, table, index, &written);
            return Err(errors::unique_build(&index.name, &columns, &values).into());
        }
        Ok(())
    }

    pub(super) fn drop_index(&mut self, table: &mut Table, name: &str) -> Result<(), Stop> {
        let Some(at) = table.indexes.iter().position(|i| &*i.name == name) else {
            return Ok(());
        };
        let index = remove_index(table, at);
        self.store.drop_relation(self.session, index.id);
        Ok(())
    }
}
