//! `COMMENT ON` objects other than tables and columns, and the contents of `pg_description`.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, RelationId, Table};
use rowlock_sql_postgres::plan::ddl::CommentTarget;
use rowlock_sql_postgres::plan::types::RegKind;
use rowlock_sql_postgres::plan::unmodeled::{ObjectKind, Unmodeled};

use super::functions::{reg_input, regclass_input};
use super::tables::PG_CLASS;
use super::{definitions, name_of, objects, unknown};
use crate::exec::{Exec, Stop};
use crate::storage::catalog::{Edit, ObjectAddress, Schema};

const PG_TYPE: u32 = 1_247;
const PG_PROC: u32 = 1_255;
const PG_CONSTRAINT: u32 = 2_606;
const PG_NAMESPACE: u32 = 2_615;

/// The schema `public` and the comment that `initdb` gives it.
const PUBLIC_COMMENT: (ObjectAddress, &str) = ((PG_NAMESPACE, 2_200), "standard public schema");

impl Exec<'_> {
    /// Sets or removes a comment. One on an object without a known OID is discarded.
    pub(in crate::exec) fn comment_on(
        &mut self,
        target: &CommentTarget,
        text: Option<&Arc<str>>,
    ) -> Result<(), Stop> {
        match resolve(&self.schema, target) {
            Ok(object) => self.edit(Edit::Comment(object, text.cloned())),
            Err(error) if error.class == ErrorClass::Unsupported => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

fn resolve(schema: &Schema, target: &CommentTarget) -> Result<ObjectAddress, DbError> {
    Ok(match target {
        CommentTarget::Relation(name) => (PG_CLASS, regclass_input(schema, name)?),
        CommentTarget::Type(name) => (PG_TYPE, reg_input(schema, RegKind::Type, name)?),
        CommentTarget::Function(name) => (PG_PROC, reg_input(schema, RegKind::Proc, name)?),
        CommentTarget::Schema(name) => (PG_NAMESPACE, reg_input(schema, RegKind::Namespace, name)?),
        CommentTarget::Constraint(table, name) => {
            let table = schema
                .tables
                .get(&RelationId(regclass_input(schema, table)?));
            let mut all = table
                .into_iter()
                .flat_map(|t| objects::constraints(schema, t));
            match all.find(|constraint| *constraint.name == **name) {
                Some(constraint) => (PG_CONSTRAINT, constraint.oid),
                None => return missing(schema, table, "constraint", name),
            }
        }
        CommentTarget::Trigger(table, name) => {
            let table = schema
                .tables
                .get(&RelationId(regclass_input(schema, table)?));
            return if table
                .is_some_and(|t| t.triggers.iter().any(|trigger| *trigger.name == **name))
            {
                unknown(format!("the trigger {name}"))
            } else {
                missing(schema, table, "trigger", name)
            };
        }
    })
}

/// Returns the error for a constraint or trigger that a table is not known to have. It may still be
/// an unmodeled or inherited one, or a named `NOT NULL` constraint in a dump.
fn missing<T>(
    schema: &Schema,
    table: Option<&Arc<Table>>,
    kind: &str,
    name: &str,
) -> Result<T, DbError> {
    let may_be_it = |o: &Arc<Unmodeled>| *o.name == *name || o.kind != ObjectKind::Trigger;
    match table.filter(|t| t.partition.is_none() && !t.unmodeled.iter().any(may_be_it)) {
        Some(table) if !schema.is_loading() => {
            let message = format!(
                "{kind} \"{name}\" for table \"{}\" does not exist",
                table.name
            );
            Err(DbError::postgres("42704", message))
        }
        _ => unknown(format!("the {kind} {name}")),
    }
}

/// Returns whether an object has not been dropped.
fn exists(schema: &Schema, (catalog, oid): ObjectAddress) -> bool {
    match catalog {
        PG_CLASS => objects::relation(schema, oid).is_some(),
        PG_TYPE => objects::type_entry(schema, oid).is_some(),
        PG_PROC => schema.routines.keys().any(|id| id.0 == oid),
        PG_CONSTRAINT => definitions::constraint(schema, oid).is_some(),
        _ => objects::namespaces(schema).iter().any(|(id, _)| *id == oid),
    }
}

/// Returns the comments on objects other than tables and columns.
fn other_comments(schema: &Schema) -> impl Iterator<Item = (ObjectAddress, &str)> {
    let initial = Some(PUBLIC_COMMENT).filter(|(public, _)| !schema.comments.contains_key(public));
    let set = schema
        .comments
        .iter()
        .map(|(object, text)| (*object, &**text));
    set.chain(initial)
}

/// Implements `obj_description`. An empty `catalog` matches any.
pub(super) fn description<'a>(schema: &'a Schema, oid: u32, catalog: &str) -> Option<&'a str> {
    let is_in = |class: u32| catalog.is_empty() || name_of(class) == Some(catalog);
    let table = schema
        .tables
        .get(&RelationId(oid))
        .filter(|_| is_in(PG_CLASS));
    let of_table = table.and_then(|table| table.comments.get(&0));
    of_table.map(|text| &**text).or_else(|| {
        let is_wanted = |object: ObjectAddress| object.1 == oid && is_in(object.0);
        let found = other_comments(schema).find(|(o, _)| is_wanted(*o) && exists(schema, *o));
        found.map(|(_, text)| text)
    })
}

/// Returns the rows of `pg_description`: the OIDs of an object and its catalog, the column number
/// and the comment.
pub(super) fn descriptions(schema: &Schema) -> impl Iterator<Item = (u32, u32, usize, &str)> {
    let of_tables = objects::tables(schema).flat_map(|table| {
        let comments = table.comments.iter();
        let comments = comments.filter(|(n, _)| **n == 0 || !table.columns[**n - 1].dropped);
        comments.map(|(number, text)| (table.id.0, PG_CLASS, *number, &**text))
    });
    let others = other_comments(schema).filter(|(object, _)| exists(schema, *object));
    of_tables.chain(others.map(|((catalog, oid), text)| (oid, catalog, 0, text)))
}
