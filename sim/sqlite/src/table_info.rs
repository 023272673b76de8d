//! Implements the schema introspection pragmas, such as `PRAGMA table_info` and
//! `PRAGMA index_list`.

use rowlock_model::{Dialect, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Index, ReferentialAction, Table};
use rowlock_sql_mysql_sqlite::functions::table_function::TableFunction;
use rowlock_sql_mysql_sqlite::parse::ast::{ColumnOption, Statement};
use rowlock_sql_mysql_sqlite::parse::parse;
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::image::Schema;

const STANDARD_TYPES: [&str; 6] = ["ANY", "BLOB", "INT", "INTEGER", "REAL", "TEXT"];

fn int(i: usize) -> Value {
    Value::Int(i as i64)
}

/// Returns the rows of a pragma function for the table or index `name`, or no rows if it does not
/// exist.
pub(super) fn rows(schema: &Schema, function: TableFunction, name: &str) -> Vec<Row> {
    let table = schema.table(name);
    match function {
        TableFunction::TableInfo => table.map_or_else(Vec::new, |table| columns(schema, table)),
        TableFunction::IndexList => table.map_or_else(Vec::new, |table| indexes(table)),
        TableFunction::ForeignKeyList => table.map_or_else(Vec::new, |table| foreign_keys(table)),
        TableFunction::IndexInfo => {
            let table = schema.table_of_index(name);
            let found = table.and_then(|table| Some((table, table.index(name)?)));
            found.map_or_else(Vec::new, |(table, index)| {
                keys(table, &table.indexes[index])
            })
        }
        TableFunction::JsonEach | TableFunction::JsonTree | TableFunction::ForeignKeyCheck => {
            Vec::new()
        }
    }
}

fn columns(schema: &Schema, table: &Table) -> Vec<Row> {
    let defaults = defaults(schema, table);
    let primary = table.primary().map(|index| &table.indexes[index]);
    let mut rows = Vec::new();
    for (c, column) in table.columns.iter().enumerate() {
        if column.generated.is_some() {
            continue;
        }
        let declared = match &column.ty {
            DeclaredType::Sqlite { name, .. } => {
                // SQLite stores the standard type names as codes, so they come back in upper case.
                let same = |existing: &&&str| existing.eq_ignore_ascii_case(name);
                match STANDARD_TYPES.iter().find(same) {
                    Some(existing) => Value::text(*existing),
                    None => Value::Text(name.clone()),
                }
            }
            _ => Value::text(""),
        };
        let position = match primary {
            Some(index) => index.keys.iter().position(|key| key.column() == Some(c)),
            None => (table.rowid_alias == Some(c)).then_some(0),
        };
        let default = defaults
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(&column.name));
        rows.push(Row::from([
            int(rows.len()),
            Value::Text(column.name.clone()),
            declared,
            int(usize::from(column.not_null.is_some())),
            default.map_or(Value::Null, |(_, text)| Value::text(text.as_str())),
            int(position.map_or(0, |position| position + 1)),
        ]));
    }
    rows
}

/// Returns the column defaults as they were written in the definition.
fn defaults(schema: &Schema, table: &Table) -> Vec<(String, String)> {
    let is_own = |e: &&crate::image::SchemaEntry| {
        e.kind == "table" && e.name.eq_ignore_ascii_case(&table.name)
    };
    let Some(text) = schema
        .entries
        .iter()
        .find(is_own)
        .and_then(|e| e.sql.clone())
    else {
        return Vec::new();
    };
    let Some(Ok(parsed)) = parse(&text, Dialect::Sqlite).into_iter().next() else {
        return Vec::new();
    };
    let Statement::CreateTable(create) = &parsed.tree else {
        return Vec::new();
    };
    let mut defaults = Vec::new();
    for column in &create.columns {
        for option in &column.options {
            if let ColumnOption::Default(value) = option {
                let text = text[value.at..value.end].to_owned();
                defaults.push((column.name.name.to_string(), text));
            }
        }
    }
    defaults
}

fn indexes(table: &Table) -> Vec<Row> {
    // The newest index comes first. A WITHOUT ROWID table lists its primary key too.
    let all = table.indexes.iter().rev().enumerate();
    let row = |(seq, index): (usize, &Index)| {
        let origin = match () {
            () if index.primary => "pk",
            () if index.from_constraint => "u",
            () => "c",
        };
        Row::from([
            int(seq),
            Value::Text(index.name.clone()),
            int(usize::from(index.unique)),
            Value::text(origin),
            int(usize::from(index.filter.is_some())),
        ])
    };
    all.map(row).collect()
}

fn keys(table: &Table, index: &Index) -> Vec<Row> {
    let row = |(seq, key): (usize, &rowlock_sql_mysql_sqlite::catalog::IndexKey)| {
        let column = key.column();
        let name = column.map_or(Value::Null, |c| Value::Text(table.columns[c].name.clone()));
        // An expression key has column number -2.
        let number = column.map_or(Value::Int(-2), int);
        Row::from([int(seq), number, name])
    };
    index.keys.iter().enumerate().map(row).collect()
}

fn foreign_keys(table: &Table) -> Vec<Row> {
    let mut rows = Vec::new();
    for (id, key) in table.foreign_keys.iter().rev().enumerate() {
        for (seq, column) in key.columns.iter().enumerate() {
            let to = key.parent_columns.get(seq).cloned();
            rows.push(Row::from([
                int(id),
                int(seq),
                Value::Text(key.parent.clone()),
                Value::Text(table.columns[*column].name.clone()),
                to.map_or(Value::Null, Value::Text),
                Value::text(action(key.on_update)),
                Value::text(action(key.on_delete)),
                Value::text("NONE"),
            ]));
        }
    }
    rows
}

fn action(reference: ReferentialAction) -> &'static str {
    match reference {
        ReferentialAction::NoAction => "NO ACTION",
        ReferentialAction::Restrict => "RESTRICT",
        ReferentialAction::Cascade => "CASCADE",
        ReferentialAction::SetNull => "SET NULL",
        ReferentialAction::SetDefault => "SET DEFAULT",
    }
}
