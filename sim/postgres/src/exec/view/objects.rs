//! A subset of the system catalogs, sufficient to test whether a user-defined object exists.
//! Built-in objects and columns that the simulator has no data for are omitted.

use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion, Value};
use rowlock_sql_postgres::plan::catalog::{Table, VirtualTable};
use rowlock_sql_postgres::plan::qualified::PUBLIC;
use rowlock_sql_postgres::plan::types::Type;

use crate::exec::{Exec, Stop};
use crate::storage::catalog::Schema;

/// The name and columns of a catalog. Names in the information schema are schema-qualified.
type Definition = (&'static str, &'static [(&'static str, Type)]);

const CATALOGS: [Definition; 17] = [
    (
        "pg_class",
        &[
            ("oid", Type::Oid),
            ("relname", Type::Name),
            ("relnamespace", Type::Oid),
            ("relkind", Type::Char),
        ],
    ),
    (
        "pg_namespace",
        &[("oid", Type::Oid), ("nspname", Type::Name)],
    ),
    (
        "pg_tables",
        &[("schemaname", Type::Name), ("tablename", Type::Name)],
    ),
    (
        "pg_views",
        &[("schemaname", Type::Name), ("viewname", Type::Name)],
    ),
    (
        "pg_indexes",
        &[
            ("schemaname", Type::Name),
            ("tablename", Type::Name),
            ("indexname", Type::Name),
        ],
    ),
    (
        "pg_sequences",
        &[("schemaname", Type::Name), ("sequencename", Type::Name)],
    ),
    (
        "pg_type",
        &[
            ("oid", Type::Oid),
            ("typname", Type::Name),
            ("typnamespace", Type::Oid),
        ],
    ),
    (
        "pg_enum",
        &[("enumtypid", Type::Oid), ("enumlabel", Type::Name)],
    ),
    (
        "pg_proc",
        &[
            ("oid", Type::Oid),
            ("proname", Type::Name),
            ("pronamespace", Type::Oid),
        ],
    ),
    (
        "pg_trigger",
        &[("tgrelid", Type::Oid), ("tgname", Type::Name)],
    ),
    (
        "pg_constraint",
        &[
            ("conname", Type::Name),
            ("conrelid", Type::Oid),
            ("contype", Type::Char),
        ],
    ),
    ("pg_extension", &[("extname", Type::Name)]),
    ("pg_roles", &[("rolname", Type::Name)]),
    (
        "information_schema.schemata",
        &[("catalog_name", Type::Name), ("schema_name", Type::Name)],
    ),
    (
        "information_schema.tables",
        &[
            ("table_catalog", Type::Name),
            ("table_schema", Type::Name),
            ("table_name", Type::Name),
            ("table_type", Type::Varchar),
        ],
    ),
    (
        "information_schema.columns",
        &[
            ("table_catalog", Type::Name),
            ("table_schema", Type::Name),
            ("table_name", Type::Name),
            ("column_name", Type::Name),
            ("ordinal_position", Type::Int4),
            ("is_nullable", Type::Varchar),
        ],
    ),
    (
        "information_schema.table_constraints",
        &[
            ("constraint_schema", Type::Name),
            ("constraint_name", Type::Name),
            ("table_schema", Type::Name),
            ("table_name", Type::Name),
            ("constraint_type", Type::Varchar),
        ],
    ),
];

/// Looks up a catalog by name.
pub(super) fn catalog(name: &str) -> Option<VirtualTable> {
    let (name, columns) = CATALOGS.iter().find(|(n, _)| *n == name)?;
    Some(VirtualTable {
        name: (*name).into(),
        columns: columns.iter().map(|(n, ty)| ((*n).into(), *ty)).collect(),
        is_partial: true,
    })
}

/// Returns the constraints of a table as tuples of name, `contype` letter and `constraint_type`
/// text.
fn constraints(
    table: &Table,
    version: PostgresVersion,
) -> Vec<(Arc<str>, &'static str, &'static str)> {
    let keys = table.indexes.iter().filter(|index| index.constraint);
    let keys = keys.map(|index| match index.primary {
        true => (&index.name, "p", "PRIMARY KEY"),
        false => (&index.name, "u", "UNIQUE"),
    });
    let letter = |is_not_null| if is_not_null { "n" } else { "c" };
    let checks = table
        .checks
        .iter()
        .map(|c| (&c.name, letter(c.is_not_null), "CHECK"));
    let foreign = table.foreign_keys.iter();
    let foreign = foreign.map(|key| (&key.name, "f", "FOREIGN KEY"));
    let named = keys.chain(checks).chain(foreign);
    let named = named.map(|(name, letter, kind)| (Arc::clone(name), letter, kind));
    // Since PostgreSQL 18, `NOT NULL` on a column is a constraint with a generated name.
    let columns = table.columns.iter().enumerate().filter(|(i, column)| {
        let is_named = table.checks.iter().any(|c| c.not_null_column() == Some(*i));
        version >= PostgresVersion::V18 && column.not_null && !is_named
    });
    let name = |column: &str| format!("{}_{column}_not_null", table.name).into();
    let not_null = columns.map(|(_, column)| (name(&column.name), "n", "CHECK"));
    not_null.chain(named).collect()
}

/// Returns the `pg_class.relkind` letter of a table.
fn relkind(table: &Table) -> &'static str {
    match table {
        Table { view: Some(_), .. } => "v",
        Table { is_type: true, .. } => "c",
        Table {
            partitioned: Some(_),
            ..
        } => "p",
        _ => "r",
    }
}

fn row(values: impl IntoIterator<Item = Value>) -> Value {
    Value::Array(values.into_iter().collect())
}

/// Pairs a table with each of its constraints.
fn with_constraints<'a>(
    table: &'a Table,
    schema: &Schema,
) -> impl Iterator<Item = (&'a Table, (Arc<str>, &'static str, &'static str))> + use<'a> {
    let all = constraints(table, schema.server_version).into_iter();
    all.map(move |constraint| (table, constraint))
}

/// Returns whether the column at `index` has no `NOT NULL` constraint, valid or not.
fn is_nullable(table: &Table, index: usize) -> bool {
    let mut checks = table.checks.iter();
    !table.columns[index].not_null && checks.all(|check| check.not_null_column() != Some(index))
}

/// Builds the rows of the named catalog.
fn rows(schema: &Schema, name: &str) -> Vec<Value> {
    let text = |s: &Arc<str>| Value::Text(Arc::clone(s));
    let id = |id: u32| Value::Int(i64::from(id));
    let namespace = |name: &Arc<str>| id(schema.schemas.get(name).map_or(2_200, |id| id.0));
    let tables = || schema.tables.values().filter(|t| !t.is_type);
    let stored = || tables().filter(|t| t.view.is_none());
    let database = || Value::text("rowlock");
    match name {
        "pg_class" => {
            let mut all = Vec::new();
            for table in schema.tables.values() {
                let home = namespace(&table.schema);
                let kind = Value::text(relkind(table));
                all.push(row([id(table.id.0), text(&table.name), home.clone(), kind]));
                for index in &table.indexes {
                    let kind = Value::text("i");
                    all.push(row([id(index.id.0), text(&index.name), home.clone(), kind]));
                }
            }
            for sequence in schema.sequences.values() {
                let home = namespace(&sequence.schema);
                let kind = Value::text("S");
                all.push(row([id(sequence.id.0), text(&sequence.name), home, kind]));
            }
            all
        }
        "pg_namespace" => {
            let public = row([id(2_200), Value::text(PUBLIC)]);
            let others = schema.schemas.iter();
            let others = others.map(|(name, number)| row([id(number.0), text(name)]));
            std::iter::once(public).chain(others).collect()
        }
        "information_schema.schemata" => {
            let public = row([database(), Value::text(PUBLIC)]);
            let others = schema.schemas.keys();
            let others = others.map(|name| row([database(), text(name)]));
            std::iter::once(public).chain(others).collect()
        }
        "pg_tables" => stored()
            .map(|t| row([text(&t.schema), text(&t.name)]))
            .collect(),
        "pg_views" => tables()
            .filter(|t| t.view.is_some())
            .map(|t| row([text(&t.schema), text(&t.name)]))
            .collect(),
        "pg_indexes" => stored()
            .flat_map(|t| t.indexes.iter().map(move |index| (t, index)))
            .map(|(t, index)| row([text(&t.schema), text(&t.name), text(&index.name)]))
            .collect(),
        "pg_sequences" => schema
            .sequences
            .values()
            .map(|s| row([text(&s.schema), text(&s.name)]))
            .collect(),
        "pg_type" => {
            let enums = schema.enums.values();
            let enums = enums.map(|e| row([id(e.id.0), text(&e.name), namespace(&e.schema)]));
            let rows_of = schema.tables.values();
            let rows_of = rows_of.map(|t| row([id(t.id.0), text(&t.name), namespace(&t.schema)]));
            enums.chain(rows_of).collect()
        }
        "pg_enum" => schema
            .enums
            .values()
            .flat_map(|e| e.labels.iter().map(move |label| (e, label)))
            .map(|(e, label)| row([id(e.id.0), text(label)]))
            .collect(),
        "pg_proc" => schema
            .routines
            .values()
            .map(|r| row([id(r.id.0), text(&r.name), namespace(&r.schema)]))
            .collect(),
        "pg_trigger" => stored()
            .flat_map(|t| t.triggers.iter().map(move |trigger| (t, trigger)))
            .map(|(t, trigger)| row([id(t.id.0), text(&trigger.name)]))
            .collect(),
        "pg_constraint" => stored()
            .flat_map(|t| with_constraints(t, schema))
            .map(|(t, (name, kind, _))| row([text(&name), id(t.id.0), Value::text(kind)]))
            .collect(),
        "information_schema.table_constraints" => stored()
            .flat_map(|t| with_constraints(t, schema))
            .map(|(t, (name, _, kind))| {
                let home = text(&t.schema);
                let kind = Value::text(kind);
                row([home.clone(), text(&name), home, text(&t.name), kind])
            })
            .collect(),
        "pg_extension" => {
            let builtin = std::iter::once(row([Value::text("plpgsql")]));
            builtin
                .chain(schema.extensions.iter().map(|name| row([text(name)])))
                .collect()
        }
        "pg_roles" => {
            let builtin = std::iter::once(row([Value::text(crate::utility::role::SUPERUSER)]));
            builtin
                .chain(schema.roles.keys().map(|name| row([text(name)])))
                .collect()
        }
        "information_schema.tables" => tables()
            .map(|t| {
                let kind = match t.view {
                    Some(_) => "VIEW",
                    None => "BASE TABLE",
                };
                let kind = Value::text(kind);
                row([database(), text(&t.schema), text(&t.name), kind])
            })
            .collect(),
        "information_schema.columns" => tables()
            .flat_map(|t| t.columns.iter().enumerate().map(move |(i, c)| (t, i, c)))
            .filter(|(.., column)| !column.dropped)
            .map(|(t, i, column)| {
                row([
                    database(),
                    text(&t.schema),
                    text(&t.name),
                    text(&column.name),
                    Value::Int(i as i64 + 1),
                    Value::text(if is_nullable(t, i) { "YES" } else { "NO" }),
                ])
            })
            .collect(),
        other => unreachable!("unknown catalog {other}"),
    }
}

impl Exec<'_> {
    /// Returns the rows of a catalog. They are journaled, so a resumed statement sees the same
    /// rows.
    pub(super) fn catalog_rows(&mut self, name: &str) -> Result<Value, Stop> {
        if self.uses_transaction_snapshot() {
            let feature = format!("reading {name} above READ COMMITTED");
            return Err(DbError::unsupported(feature, None).into());
        }
        let schema = std::rc::Rc::clone(&self.schema);
        self.run
            .once_value(|| Ok(Value::Array(rows(&schema, name).into())))
    }
}
