//! The views of the information schema (manual, "The Information Schema"). Each column has the base
//! type of its domain, which is what a client sees.

use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion};
use rowlock_sql_postgres::plan::catalog::{
    Column, ForeignKey, Identity, Index, Sequence, Table, Timing, Trigger,
};
use rowlock_sql_postgres::plan::oid;
use rowlock_sql_postgres::plan::types::{Modifier, Type};

use super::definitions::{action_name, check_condition, default_text};
use super::objects::{self, Constraint, ConstraintKind, DATABASE_OWNER, Relation, TypeEntry};
use super::tables::modeled;
use super::views::{of_kind, owner_name};
use super::{Cell, DATABASE, Definition, Extent, INT4, NAME, NULL, RowBuilder, VARCHAR, unknown};
use crate::storage::catalog::Schema;

/// The maximum length of a character in the encoding `UTF8`.
const MAX_CHARACTER_BYTES: u32 = 4;

/// The `character_octet_length` of a string without a declared length.
const MAX_STRING_BYTES: u32 = 1 << 30;

pub(super) static CATALOGS: &[Definition] = &[
    catalog!("information_schema.schemata", 13_010, Complete,
        |schema| objects::namespaces(schema), |(_, name)| {
        catalog_name: NAME = DATABASE,
        schema_name: NAME = *name,
        schema_owner: NAME = if *name == "public" { DATABASE_OWNER.1 } else { owner_name(schema)? },
        default_character_set_catalog: NAME = NULL,
        default_character_set_schema: NAME = NULL,
        default_character_set_name: NAME = NULL,
        sql_path: VARCHAR = NULL,
    }),
    catalog!("information_schema.tables", 13_011, Complete,
        |schema| of_kind(schema, "rpv"), |table| {
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &table.schema,
        table_name: NAME = &table.name,
        table_type: VARCHAR = match table {
            _ if table.is_unmodeled() => unknown(format!("the kind of {}", table.name))?,
            _ if Relation::Table(table).is_temporary() => "LOCAL TEMPORARY",
            _ if table.view.is_some() => "VIEW",
            _ => "BASE TABLE",
        },
        self_referencing_column_name: NAME = NULL,
        reference_generation: VARCHAR = NULL,
        user_defined_type_catalog: NAME = NULL,
        user_defined_type_schema: NAME = NULL,
        user_defined_type_name: NAME = NULL,
        is_insertable_into: VARCHAR = is_updatable(table)?,
        is_typed: VARCHAR = "NO",
        commit_action: VARCHAR = NULL,
    }),
    catalog!("information_schema.columns", 13_012, Complete,
        |schema| columns(schema), |(table, at, column)| {
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &table.schema,
        table_name: NAME = &table.name,
        column_name: NAME = &column.name,
        ordinal_position: INT4 = at + 1,
        column_default: VARCHAR = match column.generated {
            Some(_) => None,
            None => default_text(schema, table, *at, false)?,
        },
        is_nullable: VARCHAR = yes_or_no(
            !objects::is_not_null(table, *at) && column.domain.as_ref().is_none_or(|d| !d.not_null)
        ),
        data_type: VARCHAR = match base_type(schema, column)? {
            ty if ty.layout.element != 0 && ty.layout.length == -1 => "ARRAY",
            ty if ty.namespace == "pg_catalog" => ty.layout.display_name,
            _ => "USER-DEFINED",
        },
        character_maximum_length: INT4 = match (column.declared.ty, column.declared.modifier) {
            (Type::Varchar | Type::Char | Type::Bit, Some(Modifier::Length(n))) => Some(n),
            _ => None,
        },
        character_octet_length: INT4 = match (column.declared.ty, column.declared.modifier) {
            (Type::Varchar | Type::Char, Some(Modifier::Length(n))) => {
                Some(n * MAX_CHARACTER_BYTES)
            }
            (Type::Varchar | Type::Char | Type::Text, _) => {
                base_type(schema, column).map(|_| Some(MAX_STRING_BYTES))?
            }
            _ => None,
        },
        numeric_precision: INT4 = numeric(column.declared.ty, column.declared.modifier)[0],
        numeric_precision_radix: INT4 = numeric(column.declared.ty, column.declared.modifier)[1],
        numeric_scale: INT4 = numeric(column.declared.ty, column.declared.modifier)[2],
        datetime_precision: INT4 = match (column.declared.ty, column.declared.modifier) {
            (Type::Date, _) => Some(0),
            (Type::Array(_), _) => None,
            (_, Some(Modifier::Fraction(digits))) => Some(digits),
            (Type::Time | Type::Timestamp | Type::TimestampTz | Type::Interval, _) => Some(6),
            _ => None,
        },
        interval_type: VARCHAR = NULL,
        interval_precision: INT4 = NULL,
        character_set_catalog: NAME = NULL,
        character_set_schema: NAME = NULL,
        character_set_name: NAME = NULL,
        collation_catalog: NAME = collation(column).map(|_| DATABASE),
        collation_schema: NAME = collation(column).map(|_| "pg_catalog"),
        collation_name: NAME = collation(column),
        domain_catalog: NAME = column.domain.as_ref().map(|_| DATABASE),
        domain_schema: NAME = column.domain.as_ref().map(|domain| &domain.schema),
        domain_name: NAME = column.domain.as_ref().map(|domain| &domain.name),
        udt_catalog: NAME = DATABASE,
        udt_schema: NAME = base_type(schema, column)?.namespace,
        udt_name: NAME = base_type(schema, column)?.name,
        scope_catalog: NAME = NULL,
        scope_schema: NAME = NULL,
        scope_name: NAME = NULL,
        maximum_cardinality: INT4 = NULL,
        dtd_identifier: NAME = (at + 1).to_string(),
        is_self_referencing: VARCHAR = "NO",
        is_identity: VARCHAR = yes_or_no(column.identity.is_some()),
        identity_generation: VARCHAR = column.identity.map(|identity| match identity {
            Identity::Always => "ALWAYS",
            Identity::ByDefault => "BY DEFAULT",
        }),
        identity_start: VARCHAR = identity(schema, table, *at).map(|s| s.start.to_string()),
        identity_increment: VARCHAR = identity(schema, table, *at).map(|s| s.increment.to_string()),
        identity_maximum: VARCHAR = identity(schema, table, *at).map(|s| s.max.to_string()),
        identity_minimum: VARCHAR = identity(schema, table, *at).map(|s| s.min.to_string()),
        identity_cycle: VARCHAR = yes_or_no(identity(schema, table, *at).is_some_and(|s| s.cycle)),
        is_generated: VARCHAR = if column.generated.is_some() { "ALWAYS" } else { "NEVER" },
        generation_expression: VARCHAR = match column.generated {
            Some(_) => default_text(schema, table, *at, false)?,
            None => None,
        },
        is_updatable: VARCHAR = is_updatable(table)?,
    }),
    catalog!("information_schema.table_constraints", 13_013, Complete,
        |schema| standard_constraints(schema), |c| {
        constraint_catalog: NAME = DATABASE,
        constraint_schema: NAME = &c.table.schema,
        constraint_name: NAME = &c.name,
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &c.table.schema,
        table_name: NAME = &c.table.name,
        constraint_type: VARCHAR = match c.letter()? {
            "p" => "PRIMARY KEY",
            "u" => "UNIQUE",
            "f" => "FOREIGN KEY",
            _ => "CHECK",
        },
        is_deferrable: VARCHAR = yes_or_no(c.deferral()?.0),
        initially_deferred: VARCHAR = yes_or_no(c.deferral()?.1),
        enforced: VARCHAR = "YES",
        nulls_distinct: VARCHAR = (c.letter()? == "u").then_some("YES"),
    }),
    catalog!("information_schema.check_constraints", 13_014, Complete,
        |schema| standard_constraints(schema).into_iter()
            .filter(|c| !matches!(c.kind, ConstraintKind::Key(_) | ConstraintKind::Foreign(_))),
        |c| {
        constraint_catalog: NAME = DATABASE,
        constraint_schema: NAME = &c.table.schema,
        constraint_name: NAME = &c.name,
        check_clause: VARCHAR = match c.known()? {
            ConstraintKind::Check(check) if schema.server_version < PostgresVersion::V17 => {
                format!("({})", check_condition(schema, c.table, check, false)?)
            }
            ConstraintKind::Check(check) => check_condition(schema, c.table, check, false)?,
            ConstraintKind::NotNull(at, _) => format!("{} IS NOT NULL", c.table.columns[at].name),
            _ => c.unknown()?,
        },
    }),
    catalog!("information_schema.key_column_usage", 13_015, Complete,
        |schema| key_columns(schema), |(table, name, position, at, key)| {
        constraint_catalog: NAME = DATABASE,
        constraint_schema: NAME = &table.schema,
        constraint_name: NAME = name,
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &table.schema,
        table_name: NAME = &table.name,
        column_name: NAME = &table.columns[*at].name,
        ordinal_position: INT4 = position + 1,
        position_in_unique_constraint: INT4 = key.and_then(|key| {
            let (_, index) = referenced_index(schema, key)?;
            let column = Some(key.parent_columns[*position]);
            index.keys.iter().position(|k| k.column == column).map(|at| at + 1)
        }),
    }),
    catalog!("information_schema.constraint_column_usage", 13_016, Complete,
        |schema| used_columns(schema), |(table, at, owner, name)| {
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &table.schema,
        table_name: NAME = &table.name,
        column_name: NAME = &table.columns[*at].name,
        constraint_catalog: NAME = DATABASE,
        constraint_schema: NAME = &owner.schema,
        constraint_name: NAME = name,
    }),
    catalog!("information_schema.referential_constraints", 13_017, Complete,
        |schema| objects::tables(schema).flat_map(|t| t.foreign_keys.iter().map(move |k| (t, k))),
        |(table, key)| {
        constraint_catalog: NAME = DATABASE,
        constraint_schema: NAME = &table.schema,
        constraint_name: NAME = &key.name,
        unique_constraint_catalog: NAME = referenced_constraint(schema, key).map(|_| DATABASE),
        unique_constraint_schema: NAME = referenced_constraint(schema, key).map(|(t, _)| &t.schema),
        unique_constraint_name: NAME = referenced_constraint(schema, key).map(|(_, i)| &i.name),
        match_option: VARCHAR = if key.match_full { "FULL" } else { "NONE" },
        update_rule: VARCHAR = action_name(key.on_update),
        delete_rule: VARCHAR = action_name(key.on_delete),
    }),
    catalog!("information_schema.sequences", 13_018, Complete,
        |schema| schema.sequences.values().filter(|s| !is_identity_sequence(schema, s)), |s| {
        sequence_catalog: NAME = DATABASE,
        sequence_schema: NAME = &s.schema,
        sequence_name: NAME = &s.name,
        data_type: VARCHAR = s.ty.name(),
        numeric_precision: INT4 = numeric(s.ty, None)[0],
        numeric_precision_radix: INT4 = numeric(s.ty, None)[1],
        numeric_scale: INT4 = numeric(s.ty, None)[2],
        start_value: VARCHAR = s.start.to_string(),
        minimum_value: VARCHAR = s.min.to_string(),
        maximum_value: VARCHAR = s.max.to_string(),
        increment: VARCHAR = s.increment.to_string(),
        cycle_option: VARCHAR = yes_or_no(s.cycle),
    }),
    catalog!("information_schema.triggers", 13_020, Partial,
        |schema| trigger_events(schema), |(table, name, trigger, event)| {
        trigger_catalog: NAME = DATABASE,
        trigger_schema: NAME = &table.schema,
        trigger_name: NAME = *name,
        event_manipulation: VARCHAR = modeled(name, *trigger).map(|_| *event)?,
        event_object_catalog: NAME = DATABASE,
        event_object_schema: NAME = &table.schema,
        event_object_table: NAME = &table.name,
        action_orientation: VARCHAR =
            if modeled(name, *trigger)?.each_row { "ROW" } else { "STATEMENT" },
        action_timing: VARCHAR = match modeled(name, *trigger)?.timing {
            Timing::Before => "BEFORE",
            Timing::After => "AFTER",
            Timing::InsteadOf => "INSTEAD OF",
        },
    }),
    catalog!("information_schema.views", 13_019, Partial, |schema| of_kind(schema, "v"), |view| {
        table_catalog: NAME = DATABASE,
        table_schema: NAME = &view.schema,
        table_name: NAME = &view.name,
        view_definition: VARCHAR = unknown::<&str>("the text of a view's definition")?,
    }),
];

fn yes_or_no(value: bool) -> &'static str {
    if value { "YES" } else { "NO" }
}

/// Returns each trigger once for each of its events, except for `TRUNCATE`. A trigger that is not
/// modeled appears once.
fn trigger_events(schema: &Schema) -> Vec<(&Table, &str, Option<&Trigger>, &'static str)> {
    let mut all = Vec::new();
    for table in objects::tables(schema) {
        for (_, name, trigger) in objects::triggers(table) {
            let fires = trigger.map_or([true, false, false], |t| [t.insert, t.delete, t.update]);
            let events = ["INSERT", "DELETE", "UPDATE"].into_iter().zip(fires);
            let events = events.filter(|(_, fires)| *fires);
            all.extend(events.map(|(event, _)| (table, name, trigger, event)));
        }
    }
    all
}

fn is_updatable(table: &Table) -> Result<&'static str, DbError> {
    match table.view {
        Some(_) => unknown("whether a view is updatable"),
        None => Ok("YES"),
    }
}

/// Returns each column of a table or view with its position.
fn columns(schema: &Schema) -> impl Iterator<Item = (&Table, usize, &Column)> {
    let all = of_kind(schema, "rpv").flat_map(|table| {
        let columns = table.columns.iter().enumerate();
        columns.map(move |(at, column)| (table, at, column))
    });
    all.filter(|(.., column)| !column.dropped)
}

/// Returns the type of a column, or the base type of its domain.
fn base_type<'a>(schema: &'a Schema, column: &Column) -> Result<TypeEntry<'a>, DbError> {
    objects::column_type(schema, column)?;
    match objects::type_entry(schema, oid::of_type(column.declared.ty, schema)) {
        Some(ty) => Ok(ty),
        None => unknown(format!("the type of the column {}", column.name)),
    }
}

fn collation(column: &Column) -> Option<&str> {
    let implicit = (column.declared.ty == Type::Name).then_some("C");
    let name = column.collation.as_deref().or(implicit);
    name.filter(|name| *name != "default")
}

/// Returns the precision, the radix of the precision, and the scale of a numeric type.
fn numeric(ty: Type, modifier: Option<Modifier>) -> [Option<u32>; 3] {
    match (ty, modifier) {
        (Type::Int2, _) => [16, 2, 0].map(Some),
        (Type::Int4, _) => [32, 2, 0].map(Some),
        (Type::Int8, _) => [64, 2, 0].map(Some),
        (Type::Float4, _) => [Some(24), Some(2), None],
        (Type::Float8, _) => [Some(53), Some(2), None],
        (Type::Numeric, Some(Modifier::Decimal { precision, scale })) => {
            [precision, 10, scale].map(Some)
        }
        (Type::Numeric, _) => [None, Some(10), None],
        _ => [None; 3],
    }
}

/// Returns the sequence of an identity column.
fn identity<'a>(schema: &'a Schema, table: &Table, at: usize) -> Option<&'a Sequence> {
    table.columns[at].identity?;
    let mut sequences = schema.sequences.values().map(|sequence| &**sequence);
    sequences.find(|sequence| sequence.owner == Some((table.id, at)))
}

fn is_identity_sequence(schema: &Schema, sequence: &Sequence) -> bool {
    let column = |(table, at): (_, usize)| schema.tables.get(&table)?.columns[at].identity;
    sequence.owner.and_then(column).is_some()
}

/// Returns the constraints of the kinds that the SQL standard has. Before PostgreSQL 18, each
/// `NOT NULL` column appears as a check constraint whose name consists of OIDs.
fn standard_constraints(schema: &Schema) -> Vec<Constraint<'_>> {
    let is_standard = |c: &Constraint<'_>| {
        !matches!(
            c.kind,
            ConstraintKind::Exclusion(_) | ConstraintKind::Trigger(_)
        )
    };
    let mut all: Vec<_> = objects::all_constraints(schema)
        .filter(is_standard)
        .collect();
    if schema.server_version < PostgresVersion::V18 {
        for (table, at, _) in columns(schema).filter(|(.., column)| column.not_null) {
            let namespace = objects::namespace_oid(schema, &table.schema);
            all.push(Constraint {
                oid: 0,
                name: format!("{namespace}_{}_{}_not_null", table.id.0, at + 1).into(),
                table,
                kind: ConstraintKind::NotNull(at, true),
            });
        }
    }
    all
}

/// A column of a key: the table, the constraint's name, the position in the key, the position in
/// the table, and the constraint if it is a foreign key.
type KeyColumn<'a> = (&'a Table, Arc<str>, usize, usize, Option<&'a ForeignKey>);

fn key_columns(schema: &Schema) -> Vec<KeyColumn<'_>> {
    let mut all = Vec::new();
    for constraint in objects::all_constraints(schema) {
        let key = match constraint.kind {
            ConstraintKind::Key(_) => None,
            ConstraintKind::Foreign(key) => Some(key),
            _ => continue,
        };
        let columns = constraint.columns().unwrap_or_default().into_iter();
        for (position, at) in columns.flatten().enumerate() {
            let name = Arc::clone(&constraint.name);
            all.push((constraint.table, name, position, at, key));
        }
    }
    all
}

/// Returns the table and position of each column that a constraint reads or references, with the
/// constraint's own table and name.
fn used_columns(schema: &Schema) -> Vec<(&Table, usize, &Table, Arc<str>)> {
    let mut all = Vec::new();
    for constraint in objects::all_constraints(schema) {
        let (table, columns): (&Table, Vec<usize>) = match constraint.kind {
            ConstraintKind::Exclusion(_) => continue,
            ConstraintKind::Foreign(key) => match schema.tables.get(&key.parent) {
                Some(parent) => (parent, key.parent_columns.clone()),
                None => continue,
            },
            _ => {
                let columns = constraint.columns().unwrap_or_default();
                (constraint.table, columns.into_iter().flatten().collect())
            }
        };
        let usage = |at| (table, at, constraint.table, Arc::clone(&constraint.name));
        all.extend(columns.into_iter().map(usage));
    }
    all
}

fn referenced_index<'a>(schema: &'a Schema, key: &ForeignKey) -> Option<(&'a Table, &'a Index)> {
    let parent = &**schema.tables.get(&key.parent)?;
    let index = parent.indexes.iter().find(|i| i.id == key.parent_index)?;
    Some((parent, index))
}

/// Like [`referenced_index`], but returns `None` for a unique index that is not a constraint.
fn referenced_constraint<'a>(
    schema: &'a Schema,
    key: &ForeignKey,
) -> Option<(&'a Table, &'a Index)> {
    referenced_index(schema, key).filter(|(_, index)| index.constraint)
}
