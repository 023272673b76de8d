//! Takes the table locks of a statement, in the order that the session's plan cache implies.
//!
//! A session caches prepared statements and the statements of PL/pgSQL functions, until one of their
//! tables changes. A cached statement locks its tables in the order of [`Plan::cached_locks`]. The
//! session state records only the statements for which that order differs.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, PostgresVersion, Value};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Table};
use rowlock_sql_postgres::plan::partition::Bound;
use rowlock_sql_postgres::plan::{Plan, TableLock};

use super::{Exec, Stop};
use crate::session::statement::Planned;
use crate::storage::catalog::Schema;
use crate::utility::control::lock_mode;
use crate::{LockMode, LockScope, RelId, StatementJournal, Store, Tag, WaitPolicy};

/// How a statement reaches the server, which decides whether it can be cached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Preparation<'a> {
    /// It is analyzed for this execution only.
    Unprepared,
    /// It is a step of a scenario or a Rust test, whose driver may or may not have prepared it.
    Unknown,
    /// It is analyzed now, and the client may execute this text again.
    New(&'a str),
    /// The client has prepared this text.
    Prepared(&'a str),
    /// It is the statement of a function with this key, which earlier users of the connection may
    /// have called.
    InFunction(&'a str),
}

/// An entry of a session's cache.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CacheKey {
    /// A statement.
    Plan(Arc<str>),
    /// The time zone in which the literals of a statement were read.
    TimeZone(Arc<str>),
    /// The type of a record field that a PL/pgSQL statement reads. See `field_types`.
    FieldType(u128),
    /// The partition constraint of a table.
    PartitionConstraint(RelId),
    /// The name of a table. See `Store::tracks_table_names`.
    TableName(RelId),
}

/// Returns a hash that changes whenever one of the tables does, or gains or loses a child.
fn hash_definitions<'t>(tables: impl Iterator<Item = &'t Table>, schema: &Schema) -> u128 {
    let mut digest = Digest::new(0);
    for table in tables {
        format!("{table:?}").hash(&mut digest);
        for child in schema.children(table.id) {
            child.id.hash(&mut digest);
        }
    }
    digest.finish128()
}

/// Returns the locks that parse analysis and rewriting take.
pub(crate) fn analysis_locks(plan: &Plan) -> &[TableLock] {
    &plan.locks[..plan.analysis_lock_count]
}

impl Planned {
    /// Returns the hash of the definitions that the statement depends on in `schema`, which it was
    /// planned for.
    pub(super) fn definitions(&self, schema: &Schema) -> u128 {
        *self.definitions.get_or_init(|| {
            let tables = analysis_locks(&self.plan).iter().map(|lock| &*lock.table);
            with_room(self.plan.is_deep, || hash_definitions(tables, schema))
        })
    }
}

impl Store {
    /// Records that the session has cached a statement under `key`.
    pub(crate) fn cache_plan(
        &mut self,
        session: SessionId,
        key: &str,
        planned: &Planned,
        schema: &Schema,
    ) {
        if planned.plan.cached_locks.is_some() {
            let definitions = planned.definitions(schema);
            self.set_cached(session, CacheKey::Plan(key.into()), Some(definitions));
        }
    }

    /// Records that the session has analyzed the statement `key` in the time zone of `schema`.
    /// Returns whether its literals have the same values in every copy that the session may hold.
    pub(crate) fn record_time_zone(
        &mut self,
        session: SessionId,
        key: &str,
        planned: &Planned,
        schema: &Schema,
    ) -> bool {
        const SEVERAL_ZONES: u128 = 0;
        if !planned.plan.has_local_literal {
            return true;
        }
        let mut digest = Digest::new(0);
        schema.time_zone.hash(&mut digest);
        let key = CacheKey::TimeZone(key.into());
        let zone = digest.finish128();
        let is_same = self
            .session(session)
            .cache
            .get(&key)
            .is_none_or(|known| *known == zone);
        self.set_cached(
            session,
            key,
            Some(if is_same { zone } else { SEVERAL_ZONES }),
        );
        is_same
    }

    /// Records that the session has looked up the name of a table.
    #[inline]
    pub(crate) fn cache_table_name(&mut self, session: SessionId, table: RelId) {
        if self.tracks_table_names {
            self.set_cached(session, CacheKey::TableName(table), Some(0));
        }
    }

    pub(super) fn set_cached(
        &mut self,
        session: SessionId,
        key: CacheKey,
        definitions: Option<u128>,
    ) {
        if self.session(session).cache.get(&key).copied() != definitions {
            let cache = Rc::make_mut(&mut self.session_mut(session).cache);
            match definitions {
                Some(definitions) => cache.insert(key, definitions),
                None => cache.remove(&key),
            };
        }
    }
}

impl Exec<'_> {
    /// Locks the tables of a statement. `has_waited` tells whether it has requested them before.
    #[inline]
    pub(super) fn lock_plan(
        &mut self,
        planned: &Planned,
        preparation: Preparation<'_>,
        has_waited: bool,
    ) -> Result<(), Stop> {
        self.lock_listed_tables(planned, preparation, has_waited)?;
        self.check_row_type_casts(&planned.plan)
    }

    /// Rejects a cast to the row type of a table that the session cannot lock now. The server waits
    /// for that table unless the connection has cached the type, which depends on its whole history.
    pub(super) fn check_row_type_casts(&mut self, plan: &Plan) -> Result<(), Stop> {
        for &table in &plan.cast_row_types {
            if self.may_wait_for_row_type(table)? {
                let feature = "a cast to the row type of a table that another session has locked";
                return Err(DbError::unsupported(feature, None).into());
            }
        }
        Ok(())
    }

    /// Returns whether the session would have to wait for the brief lock under which the server loads
    /// the row type of `table`.
    pub(super) fn may_wait_for_row_type(&mut self, table: RelId) -> Result<bool, Stop> {
        let tag = Tag::Relation(table);
        if self.run.is_replaying() || !self.store.held_modes(self.session, tag).is_empty() {
            return Ok(false);
        }
        let mode = LockMode::AccessShare;
        let journal = &mut StatementJournal::new(self.session);
        let scope = LockScope::Transaction;
        let is_granted = self
            .store
            .lock(journal, tag, mode, scope, WaitPolicy::Skip)?;
        if is_granted {
            self.store.release_early(self.session, tag, mode);
        }
        Ok(!is_granted)
    }

    #[inline]
    fn lock_listed_tables(
        &mut self,
        planned: &Planned,
        preparation: Preparation<'_>,
        has_waited: bool,
    ) -> Result<(), Stop> {
        use Preparation::{InFunction, New, Prepared, Unknown, Unprepared};
        if !matches!(preparation, Unprepared) {
            for lock in &planned.plan.generic_locks {
                self.store
                    .record_generic_lock((lock.table.id, lock_mode(lock.mode)));
            }
        }
        match preparation {
            New(key) => {
                self.store
                    .record_time_zone(self.session, key, planned, &self.schema);
            }
            Prepared(key) => self.check_time_zone(key, planned)?,
            Unprepared | Unknown | InFunction(_) => {}
        }
        let Some(cached_locks) = &planned.plan.cached_locks else {
            return self.lock_tables(&planned.plan.locks);
        };
        let is_open = matches!(preparation, Unknown | InFunction(_));
        let is_cached = match preparation {
            _ if is_open && self.store.plans.is_cached() => true,
            Prepared(key) | InFunction(key) => self.has_cached(key, planned, has_waited),
            Unprepared | Unknown | New(_) => false,
        };
        let locked = self.lock_tables(if is_cached {
            cached_locks
        } else {
            &planned.plan.locks
        });
        // The order can matter only if one of the locks is not granted at once.
        if locked.is_err() && is_open && !is_cached {
            self.store.plans.add_cached();
        }
        locked?;
        if let New(key) | Prepared(key) | InFunction(key) = preparation
            && !self.run.is_replaying()
        {
            self.store
                .cache_plan(self.session, key, planned, &self.schema);
        }
        Ok(())
    }

    /// Rejects a cached statement whose literals were read in another time zone. The server keeps
    /// their values until anything invalidates the statement, which includes automatic maintenance.
    pub(super) fn check_time_zone(&mut self, key: &str, planned: &Planned) -> Result<(), Stop> {
        if self
            .store
            .record_time_zone(self.session, key, planned, &self.schema)
        {
            return Ok(());
        }
        let feature = "a local time in a cached statement after a change of the time zone";
        Err(DbError::unsupported(feature, None).into())
    }

    /// Returns whether the session's cache had a valid plan when the statement started. The server
    /// notices a change during a wait only after it has all locks of that plan.
    fn has_cached(&mut self, key: &str, planned: &Planned, has_waited: bool) -> bool {
        let key = CacheKey::Plan(key.into());
        let Some(&definitions) = self.store.session(self.session).cache.get(&key) else {
            return false;
        };
        let is_valid = has_waited || definitions == planned.definitions(&self.schema);
        if !is_valid {
            self.store.set_cached(self.session, key, None);
        }
        is_valid
    }

    /// Locks tables in the given order, and then the indexes that the planner examines.
    pub(super) fn lock_tables(&mut self, locks: &[TableLock]) -> Result<(), Stop> {
        for lock in locks {
            self.check_materialized(lock)?;
            self.lock_relation(lock.table.id, lock_mode(lock.mode))?;
            self.store.cache_table_name(self.session, lock.table.id);
        }
        for lock in locks.iter().filter(|lock| lock.locks_indexes) {
            self.lock_indexes(&lock.table, lock_mode(lock.mode));
        }
        Ok(())
    }

    /// Locks all indexes of a table, as planning a statement on it does. The indexes of a
    /// partitioned table are examined since version 16.
    #[inline]
    pub(super) fn lock_indexes(&mut self, table: &Table, mode: LockMode) {
        if table.partitioned.is_none() || self.store.server_version >= PostgresVersion::V16 {
            self.store
                .record_lock_for_views(self.session, Tag::Indexes(table.id), mode);
        }
    }

    /// Locks the ancestors of a partition that is written directly, if the session has to read
    /// their partition keys to build its constraint.
    pub(super) fn lock_for_partition_constraint(&mut self, table: &Table) -> Result<(), Stop> {
        let Some(&parent) = table.parents.first().filter(|_| table.partition.is_some()) else {
            return Ok(());
        };
        if self.routed.constraints.contains(&table.id) {
            return Ok(());
        }
        let session = self.session;
        let parent = self.table(parent);
        let key = CacheKey::PartitionConstraint(table.id);
        // The constraint of a default partition depends on the other partitions.
        let others = (table.partition == Some(Bound::Default)).then_some(&*parent);
        let schema = Rc::clone(&self.schema);
        let definitions = || hash_definitions(std::iter::once(table).chain(others), &schema);
        let is_missing = self.run.once_value(|| {
            let store = &*self.store;
            let is_missing = !store.plans.is_cached()
                && !store.holds(session, Tag::Relation(parent.id), LockMode::RowExclusive)
                && store.session(session).cache.get(&key) != Some(&definitions());
            Ok(Value::Bool(is_missing))
        })?;
        if is_missing == Value::Bool(true) {
            self.lock_relation(parent.id, LockMode::AccessShare)
                .inspect_err(|_| self.store.plans.add_cached())?;
            self.lock_for_partition_constraint(&parent)?;
            self.store.set_cached(session, key, Some(definitions()));
        }
        self.routed.constraints.push(table.id);
        Ok(())
    }
}
