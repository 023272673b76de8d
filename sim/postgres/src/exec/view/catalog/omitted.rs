//! The rows that a real server's catalogs have and the generated ones lack, such as those of the
//! built-in functions.
//!
//! A query that enumerates a catalog normally discards these rows through a join, so it is allowed.
//! A query that selects one of them with `column = value` or `column IN (..)` is unsupported, unless
//! another of its conditions excludes that row.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{RelationId, VirtualTable};
use rowlock_sql_postgres::plan::expr::{Compare, Expr, HostFunction};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;
use rowlock_sql_postgres::plan::{is_system_relation, oid};

use super::objects::{self, PG_CATALOG};
use super::server::COLLATIONS;
use super::tables::{CASE_FUNCTIONS, PG_CLASS};
use super::{CatalogRow, Cell, DATABASE, definition, name_of};
use crate::exec::bound::OuterScope;
use crate::exec::{Exec, Stop, walk};
use crate::storage::catalog::Schema;

/// What is known about an omitted row besides the value that selects it, by column name.
type KnownValues = Vec<(&'static str, Value)>;

/// Returns the extension that provides a function, if it is installed.
pub(super) fn providing_extension(schema: &Schema, function: &str) -> Option<&'static str> {
    // Each line has the name of an extension and those of its functions.
    include_str!("extension_functions.txt")
        .lines()
        .find_map(|line| {
            let (extension, functions) = line.split_once('\t')?;
            let is_installed = schema.extensions.contains_key(extension);
            (is_installed && functions.split(' ').any(|name| name == function)).then_some(extension)
        })
}

/// Returns the omitted rows of `catalog` in which `column` has the text `name`.
fn rows_named(schema: &Schema, catalog: &str, column: &str, name: &str) -> Vec<KnownValues> {
    let in_system_schemas = |column: &'static str| {
        let all = ["pg_catalog", "information_schema"].into_iter();
        let found = all.filter(|namespace| is_system_relation(namespace, name));
        found.map(|n| vec![(column, Value::text(n))]).collect()
    };
    let in_pg_catalog = |column: &'static str| vec![vec![(column, PG_CATALOG.into_value())]];
    let is_catalog = || is_system_relation("pg_catalog", name);
    let is_omitted = match (catalog, column) {
        ("pg_tables", "tablename") | ("pg_views", "viewname") => {
            return in_system_schemas("schemaname");
        }
        (
            "information_schema.tables" | "information_schema.columns" | "information_schema.views",
            "table_name",
        ) => return in_system_schemas("table_schema"),
        ("pg_class", "relname") if is_catalog() => return in_pg_catalog("relnamespace"),
        ("pg_type", "typname") if is_catalog() => return in_pg_catalog("typnamespace"),
        ("pg_type", "typname") => objects::unmodeled(schema, ObjectKind::Type).any(|n| n == name),
        ("pg_proc", "proname") => return function_rows(schema, name),
        ("pg_trigger", "tgrelid") => {
            let oid = super::functions::regclass_input(schema, name);
            return oid.map_or(Vec::new(), |oid| trigger_rows(schema, oid));
        }
        ("pg_roles", "rolname") => name.starts_with("pg_"),
        ("pg_database", "datname") => matches!(name, "template0" | "template1"),
        ("pg_collation", "collname") => COLLATIONS.iter().all(|(_, n, _)| *n != name),
        ("pg_constraint", "conname") => {
            let mut checks = schema.domains.iter().flat_map(|domain| &domain.checks);
            let is_of_domain = checks.any(|check| *check.name == *name);
            let row = is_of_domain.then(|| vec![("conrelid", Value::Int(0))]);
            return row.into_iter().collect();
        }
        ("pg_depend", "deptype") => name == "n",
        _ => false,
    };
    is_omitted.then(Vec::new).into_iter().collect()
}

/// Returns the triggers of a table that implement its foreign and deferrable keys, or that are copies
/// of the triggers of a partitioned table.
fn trigger_rows(schema: &Schema, oid: u32) -> Vec<KnownValues> {
    let row = |name: &str, is_internal| {
        vec![
            ("tgname", Value::text(name)),
            ("tgisinternal", Value::Bool(is_internal)),
        ]
    };
    let mut rows = Vec::new();
    let mut next = schema.tables.get(&RelationId(oid));
    while let Some(table) = next {
        let rechecks_keys = table.indexes.iter().any(|index| index.deferrable);
        if rechecks_keys || !table.foreign_keys.is_empty() || schema.has_referencing_keys(table.id)
        {
            rows.push(row("RI_ConstraintTrigger_a_16384", true));
        }
        let copied = table
            .unmodeled
            .iter()
            .filter(|o| o.is_row_trigger && table.id.0 != oid);
        rows.extend(copied.map(|trigger| row(&trigger.name, false)));
        let parent = table.parents.first().filter(|_| table.partition.is_some());
        next = parent.and_then(|id| schema.tables.get(id));
    }
    rows
}

fn function_rows(schema: &Schema, name: &str) -> Vec<KnownValues> {
    if objects::type_functions(schema)
        .iter()
        .any(|(n, _)| *n == name)
    {
        return Vec::new();
    }
    let is_listed = CASE_FUNCTIONS.iter().any(|(listed, ..)| *listed == name);
    let builtin = (oid::is_builtin_function(name) && !is_listed).then_some(PG_CATALOG);
    let added = providing_extension(schema, name)
        .map(|extension| objects::namespace_oid(schema, &schema.extensions[extension]));
    let namespaces = builtin.into_iter().chain(added);
    namespaces
        .map(|oid| vec![("pronamespace", oid.into_value())])
        .collect()
}

/// Returns the omitted rows of `catalog` in which `column` is `oid`.
fn rows_with_oid(schema: &Schema, catalog: &str, column: &str, oid: u32) -> Vec<KnownValues> {
    // The members of extensions are omitted along with their dependencies, whose type is `e`.
    let dependencies = || ["n", "a", "i"].map(|kind| vec![("deptype", Value::text(kind))]);
    let is_omitted = match (catalog, column) {
        ("pg_class", "oid") | ("pg_attribute", "attrelid") | ("pg_index", "indrelid") => {
            name_of(oid).is_some()
        }
        ("pg_cast", "castsource" | "casttarget") => oid::extension_type(oid).is_some(),
        ("pg_trigger", "tgrelid") => return trigger_rows(schema, oid),
        ("pg_constraint", "contypid") => schema
            .domains
            .iter()
            .any(|domain| oid::of_domain(domain, schema) == oid && !domain.checks.is_empty()),
        ("pg_depend", "classid" | "refclassid") if oid != PG_CLASS => return dependencies().into(),
        ("pg_depend", "objid") if !schema.sequences.keys().any(|id| id.0 == oid) => {
            return dependencies().into();
        }
        ("pg_depend", "refobjid") if objects::relation(schema, oid).is_none() => {
            return dependencies().into();
        }
        _ => false,
    };
    is_omitted.then(Vec::new).into_iter().collect()
}

/// Matches `column = value` and `column = ANY (array)`. Returns the position of the column and the
/// other operand, which reads no column.
fn selection(condition: &Expr) -> Option<(usize, &Expr)> {
    let (Expr::Compare {
        op: Compare::Eq,
        sides,
        ..
    }
    | Expr::AnyOfArray {
        op: Compare::Eq,
        all: false,
        sides,
        ..
    }) = condition
    else {
        return None;
    };
    let orders = [(&sides.0, &sides.1), (&sides.1, &sides.0)];
    orders.into_iter().find_map(|(key, operand)| {
        // Values of `regclass` are compared by their OIDs.
        let key = match key {
            Expr::Host {
                function: HostFunction::RelationOid,
                args,
            } => args.first()?,
            other => other,
        };
        let key = match key {
            Expr::Cast { expr, .. } => &**expr,
            Expr::Host {
                function: HostFunction::RelationName,
                args,
            } => args.first()?,
            other => other,
        };
        match key {
            Expr::Column { column, .. } if walk::columns_of_row(operand).is_empty() => {
                Some((*column as usize, operand))
            }
            _ => None,
        }
    })
}

impl Exec<'_> {
    /// Returns the row of `information_schema.columns` for a query that only asks whether a catalog
    /// has a column, if that column is modeled. TypeORM detects features in this way.
    pub(super) fn catalog_column_row(
        &mut self,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Option<CatalogRow> {
        // The first four columns hold the names of the database, schema, table and column.
        const NAMES: usize = 4;
        let reads_only_names = (NAMES..view.columns.len()).all(|at| view.unused >> at & 1 == 1);
        if &*view.name != "information_schema.columns" || !reads_only_names {
            return None;
        }
        let mut selected = |column: usize| {
            let mut selections = view.filter.iter().filter_map(|(c, _)| selection(c));
            let (_, operand) = selections.find(|(at, _)| *at == column)?;
            self.eval_on_row(operand, &Row::from([]), outer).ok()
        };
        let table = selected(2)?;
        let column = selected(3)?;
        let version = self.schema.server_version;
        let mut columns = definition(table.as_str()?)?.columns.iter();
        columns.find(|(name, _, since)| Some(*name) == column.as_str() && *since <= version)?;
        if !is_system_relation("pg_catalog", table.as_str()?) {
            return None;
        }
        let mut values = vec![
            Value::text(DATABASE),
            Value::text("pg_catalog"),
            table,
            column,
        ];
        values.resize(view.columns.len(), Value::Null);
        Some(CatalogRow {
            values: values.into(),
            unknown: None,
        })
    }

    /// Rejects a query whose conditions on `view` select an omitted row.
    pub(super) fn reject_omitted_rows(
        &mut self,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        for (at, operand) in view.filter.iter().filter_map(|(c, _)| selection(c)) {
            let catalog = &*view.name;
            let column = &*view.columns[at].0;
            // An error in the operand is raised only if a generated row needs its value.
            let values: Arc<[Value]> = match self.eval_on_row(operand, &Row::from([]), outer) {
                Ok(Value::Array(values)) => values,
                Ok(value) => [value].into(),
                Err(_) => continue,
            };
            for value in values.iter() {
                let rows = match value {
                    Value::Text(name) => rows_named(&self.schema, catalog, column, name),
                    Value::Int(oid) => rows_with_oid(&self.schema, catalog, column, *oid as u32),
                    _ => Vec::new(),
                };
                for known in rows {
                    // A `regclass` operand is a name, which the column cannot hold.
                    let is_stored = view.columns[at].1 != Type::Oid || value.as_int().is_some();
                    let key = is_stored.then(|| (column, value.clone()));
                    let known: Vec<(&str, Value)> = known.into_iter().chain(key).collect();
                    if self.may_select(view, &known, outer)? {
                        let feature = format!("the row of {catalog} with {column} = {value}");
                        return Err(DbError::unsupported(feature, None).into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether a row with the `known` values can satisfy the conditions on `view`.
    fn may_select(
        &mut self,
        view: &VirtualTable,
        known: &[(&str, Value)],
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        let mut row = vec![Value::Null; view.columns.len()];
        let mut known_columns = 0_u64;
        for (name, value) in known {
            if let Some(at) = view.columns.iter().position(|(n, _)| **n == **name) {
                row[at] = value.clone();
                known_columns |= 1 << at;
            }
        }
        let row = Row::from(row);
        for (condition, columns) in &view.filter {
            if columns & !known_columns == 0
                && self.eval_on_row(condition, &row, outer)? != Value::Bool(true)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
