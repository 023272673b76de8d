//! Rejects a PL/pgSQL statement that a session has cached with another type for a record field.
//!
//! The server analyzes a statement when a session first runs it, with the types that fields such as
//! `NEW.n` have then. If the type of such a field changes, the statement fails with 42804 until its
//! plan is invalidated (manual, "Plan Caching"). Not every cause of invalidation is modeled, so the
//! statement is unsupported.
//!
//! Recording these types in each session distinguishes otherwise equal states. A search therefore
//! does so only once it has seen one field with two types, and then starts again.
//!
//! A connection of a pool may also have run the statement before the check began. A search in which a
//! field has had two types therefore cannot pass on the simulator, even if no session has seen both.
//! The type that its column had after the setup counts too, if the function has not been replaced since.
//!
//! Replacing the function discards its cached statements. That is no remedy if the function queries the row
//! itself, because a call that waits there for the migration goes on with the old statements.

use std::cell::LazyCell;
use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::sync::Arc;

use rowlock_engine::discovery;
use rowlock_engine::omission::Restriction;
use rowlock_engine::world::Digest;
use rowlock_model::DbError;
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::variables::{VariableKind, Variables};
use rustc_hash::FxHashMap;

use super::table_locks::analysis_locks;
use super::{CacheKey, Exec, Stop};
use crate::session::statement::Planned;
use crate::storage::catalog::Schema;

/// The restriction of a search in which a field has had two types.
const EARLIER_CALLS: Restriction = Restriction::Unchecked(
    "a field that a PL/pgSQL function or trigger reads changes its type, so a connection that has \
     run it before the check can fail with 42804\n\
     replace the function in the transaction that changes the type, or, if it queries that table itself, \
     let it read the column into a variable of the new type",
);

/// A field of a record variable that a statement reads.
#[derive(Debug)]
pub(crate) struct FieldUse {
    /// The variable and the field, as in `new.n`.
    name: String,
    /// A hash of the name, the statement and the definitions of the statement's tables. A change of
    /// those tables invalidates the plan.
    key: u128,
    /// A hash of the field's type.
    ty: u128,
    /// Whether the row comes from the caller, as `NEW` and an argument do, and not from a query of the function.
    is_given: bool,
    /// Whether the field can come from a column whose type has changed since the setup, without that having
    /// invalidated the statement.
    is_retyped: bool,
}

/// The types that record fields have had in any session. They are not part of the state, so undo
/// does not affect them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeenFieldTypes {
    first: FxHashMap<u128, u128>,
    /// Whether a field has had a second type.
    pub(crate) has_changed: bool,
}

impl SeenFieldTypes {
    pub(super) fn record(&mut self, key: u128, ty: u128) {
        match self.first.entry(key) {
            Entry::Occupied(first) if *first.get() == ty => return,
            Entry::Occupied(_) => self.has_changed = true,
            Entry::Vacant(first) => {
                first.insert(ty);
            }
        }
        discovery::record();
    }
}

pub(super) fn hash(value: &impl Hash) -> u128 {
    let mut digest = Digest::new(0);
    value.hash(&mut digest);
    digest.finish128()
}

/// Returns each table that has been altered since the `setup`, as it was then and as it is now.
fn altered_tables<'s>(schema: &'s Schema, setup: &'s Schema) -> Vec<(&'s Table, &'s Table)> {
    let altered = schema.tables.values().filter_map(|table| {
        let old = setup.tables.get(&table.id)?;
        (!Arc::ptr_eq(old, table)).then_some((&**old, &**table))
    });
    altered.collect()
}

/// Returns the `altered` tables in which the column `name` has the type `ty`, but had another.
fn retyped_tables<'s>(
    name: &str,
    ty: Type,
    altered: &[(&'s Table, &'s Table)],
) -> impl Iterator<Item = &'s Table> {
    altered.iter().filter_map(move |(old, table)| {
        let mut columns = old.columns.iter().zip(&table.columns);
        columns
            .any(|(old, new)| *new.name == *name && new.declared.ty == ty && old.declared.ty != ty)
            .then_some(*table)
    })
}

/// Returns the record fields that a statement reads, if sessions cache it. `setup` is the schema after the setup.
pub(super) fn field_uses(
    planned: &Planned,
    variables: &Variables,
    schema: &Schema,
    setup: &Schema,
) -> Vec<FieldUse> {
    let mut uses = Vec::new();
    let Some(statement) = &planned.cache_key else {
        return uses;
    };
    let altered = LazyCell::new(|| altered_tables(schema, setup));
    for variable in &variables.list {
        let is_given = matches!(variable.kind, VariableKind::Value(..))
            || matches!(&*variable.name, "new" | "old");
        // A query can take a field from any table, whereas a given row has the columns of its own.
        let can_be_source = |table: &Table| match &variable.kind {
            VariableKind::Row { fields, .. } if is_given => fields
                .iter()
                .all(|(field, ..)| table.columns.iter().any(|it| *it.name == **field)),
            _ => true,
        };
        let invalidates = |table: &Table| {
            let mut locks = analysis_locks(&planned.plan).iter();
            locks.any(|lock| lock.table.id == table.id)
        };
        let mut add = |field: &str, ty: Type| {
            let name = format!("{}.{field}", variable.name);
            uses.push(FieldUse {
                key: hash(&(&name, statement, planned.definitions(schema))),
                ty: hash(&ty),
                name,
                is_given,
                is_retyped: retyped_tables(field, ty, &altered)
                    .any(|table| can_be_source(table) && !invalidates(table)),
            });
        };
        match &variable.kind {
            VariableKind::Row { fields, whole, .. } => {
                for (at, (field, param, ty)) in fields.iter().enumerate() {
                    // `r.n` is a parameter of its own, whereas `(r).n` is selected from the whole row.
                    if planned.info.params.contains(param)
                        || planned.info.param_fields.contains(&(*whole, at))
                    {
                        add(field, *ty);
                    }
                }
            }
            // An argument with a row type is a single parameter.
            VariableKind::Value(param, Type::Row(row)) => {
                for (at, (field, ty)) in row.fields().enumerate() {
                    if planned.info.param_fields.contains(&(*param, at)) {
                        add(field, ty);
                    }
                }
            }
            _ => {}
        }
    }
    uses
}

/// Returns a hash of the argument types for which the server compiles a function. A row type stays the
/// same type when its fields change.
pub(super) fn argument_signature(types: &[Type]) -> u128 {
    let mut digest = Digest::new(0);
    for ty in types {
        match ty {
            Type::Row(row) => row.name().hash(&mut digest),
            other => other.hash(&mut digest),
        }
    }
    digest.finish128()
}

impl Exec<'_> {
    /// Records the types of the record fields that a statement reads, and fails if the session has
    /// run it with other types. `copy` tells apart the cached copies of one statement text.
    pub(super) fn check_field_types(
        &mut self,
        planned: &Planned,
        routine: &Routine,
        copy: &impl Hash,
    ) -> Result<(), Stop> {
        // A setup may have been recorded from several sessions.
        if self.schema.is_loading {
            return Ok(());
        }
        for field in &planned.field_uses {
            let original = self.store.setup_schema.routines.get(&routine.id);
            if field.is_retyped && original.is_some_and(|it| it.revision == routine.revision) {
                self.store.differences.record_omission(EARLIER_CALLS);
            }
            let version = field.is_given.then_some((routine.id.0, routine.revision));
            let key = hash(&(field.key, version, copy));
            if self.store.tracks_only_observed && !self.store.field_types.has_changed {
                self.store.field_types.record(key, field.ty);
                continue;
            }
            if self.store.field_types.has_changed {
                self.store.differences.record_omission(EARLIER_CALLS);
            }
            let key = CacheKey::FieldType(key);
            let cached = self.store.session(self.session).cache.get(&key);
            if cached.is_some_and(|ty| *ty != field.ty) {
                let feature = format!(
                    "running a PL/pgSQL function or trigger again on one connection after the type \
                     of `{}` has changed, which can fail with 42804 until the client reconnects",
                    field.name
                );
                return Err(DbError::unsupported(feature, None).into());
            }
            self.store.set_cached(self.session, key, Some(field.ty));
        }
        Ok(())
    }
}
