//! The `information_schema` tables that describe the schema, as read by migration tools and ORMs.
//!
//! They contain rows for the user databases only. A query that could also see the system databases
//! on a real server is rejected.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_mysql_sqlite::catalog::{
    Check, Column, ForeignKey, Index, KeyPart, ReferentialAction, Table, VirtualTable, unqualified,
};
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use super::show::{describe_extra, describe_key, listed_default, quoted, text_result, type_text};
use crate::flavor::Flavor;
use crate::storage::catalog::Schema;
use crate::storage::layout::TableLayout;
use crate::storage::store::Store;

const TEXT: DeclaredType = DeclaredType::Varchar(64);
const LONG_TEXT: DeclaredType = DeclaredType::Text(4_294_967_295);
const NUMBER: DeclaredType = DeclaredType::Int {
    bytes: 8,
    unsigned: true,
};

/// The definition of an `information_schema` table.
struct TableDefinition {
    name: &'static str,
    /// The columns of the generated rows. The others are in [`CONSTANT_COLUMNS`] or are NULL.
    columns: &'static [(&'static str, DeclaredType)],
    /// The names of all columns, in the server's order. A suffix restricts one to MySQL (`/my`), to
    /// MariaDB (`/ma`) or to MariaDB 11.8 (`/11`).
    layout: &'static str,
    /// The position of the column that holds the database name.
    database_column: usize,
}

const ALL: [TableDefinition; 7] = [
    TableDefinition {
        name: "check_constraints",
        columns: &[
            ("CONSTRAINT_CATALOG", TEXT),
            ("CONSTRAINT_SCHEMA", TEXT),
            ("CONSTRAINT_NAME", TEXT),
            ("TABLE_NAME", TEXT),
            ("CHECK_CLAUSE", LONG_TEXT),
        ],
        layout: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA TABLE_NAME/ma CONSTRAINT_NAME \
            CHECK_CLAUSE",
        database_column: 1,
    },
    TableDefinition {
        name: "tables",
        columns: &[
            ("TABLE_CATALOG", TEXT),
            ("TABLE_SCHEMA", TEXT),
            ("TABLE_NAME", TEXT),
            ("TABLE_TYPE", TEXT),
            ("ENGINE", TEXT),
            ("TABLE_COLLATION", TEXT),
            ("TABLE_COMMENT", LONG_TEXT),
            ("VERSION", NUMBER),
            ("ROW_FORMAT", TEXT),
            ("TEMPORARY", TEXT),
        ],
        layout: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME TABLE_TYPE ENGINE VERSION ROW_FORMAT \
            TABLE_ROWS AVG_ROW_LENGTH DATA_LENGTH MAX_DATA_LENGTH INDEX_LENGTH DATA_FREE \
            AUTO_INCREMENT CREATE_TIME UPDATE_TIME CHECK_TIME TABLE_COLLATION CHECKSUM \
            CREATE_OPTIONS TABLE_COMMENT MAX_INDEX_LENGTH/ma TEMPORARY/ma",
        database_column: 1,
    },
    TableDefinition {
        name: "columns",
        columns: &[
            ("TABLE_CATALOG", TEXT),
            ("TABLE_SCHEMA", TEXT),
            ("TABLE_NAME", TEXT),
            ("COLUMN_NAME", TEXT),
            ("ORDINAL_POSITION", NUMBER),
            ("IS_NULLABLE", TEXT),
            ("DATA_TYPE", LONG_TEXT),
            ("CHARACTER_MAXIMUM_LENGTH", NUMBER),
            ("NUMERIC_PRECISION", NUMBER),
            ("NUMERIC_SCALE", NUMBER),
            ("DATETIME_PRECISION", NUMBER),
            ("CHARACTER_SET_NAME", TEXT),
            ("COLLATION_NAME", TEXT),
            ("COLUMN_KEY", TEXT),
            ("COLUMN_TYPE", LONG_TEXT),
            ("EXTRA", TEXT),
            ("COLUMN_COMMENT", LONG_TEXT),
            ("COLUMN_DEFAULT", LONG_TEXT),
            ("CHARACTER_OCTET_LENGTH", NUMBER),
            ("IS_GENERATED", TEXT),
            ("GENERATION_EXPRESSION", LONG_TEXT),
        ],
        layout: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME COLUMN_NAME ORDINAL_POSITION \
            COLUMN_DEFAULT IS_NULLABLE DATA_TYPE CHARACTER_MAXIMUM_LENGTH \
            CHARACTER_OCTET_LENGTH NUMERIC_PRECISION NUMERIC_SCALE DATETIME_PRECISION \
            CHARACTER_SET_NAME COLLATION_NAME COLUMN_TYPE COLUMN_KEY EXTRA PRIVILEGES \
            COLUMN_COMMENT IS_GENERATED/ma GENERATION_EXPRESSION SRS_ID/my \
            IS_SYSTEM_TIME_PERIOD_START/11 IS_SYSTEM_TIME_PERIOD_END/11",
        database_column: 1,
    },
    TableDefinition {
        name: "statistics",
        columns: &[
            ("TABLE_CATALOG", TEXT),
            ("TABLE_SCHEMA", TEXT),
            ("TABLE_NAME", TEXT),
            ("NON_UNIQUE", NUMBER),
            ("INDEX_SCHEMA", TEXT),
            ("INDEX_NAME", TEXT),
            ("SEQ_IN_INDEX", NUMBER),
            ("COLUMN_NAME", TEXT),
            ("COLLATION", TEXT),
            ("SUB_PART", NUMBER),
            ("NULLABLE", TEXT),
            ("INDEX_TYPE", TEXT),
        ],
        layout: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME NON_UNIQUE INDEX_SCHEMA INDEX_NAME \
            SEQ_IN_INDEX COLUMN_NAME COLLATION CARDINALITY SUB_PART PACKED NULLABLE \
            INDEX_TYPE COMMENT INDEX_COMMENT IS_VISIBLE/my EXPRESSION/my IGNORED/ma",
        database_column: 1,
    },
    TableDefinition {
        name: "key_column_usage",
        columns: &[
            ("CONSTRAINT_CATALOG", TEXT),
            ("CONSTRAINT_SCHEMA", TEXT),
            ("CONSTRAINT_NAME", TEXT),
            ("TABLE_CATALOG", TEXT),
            ("TABLE_SCHEMA", TEXT),
            ("TABLE_NAME", TEXT),
            ("COLUMN_NAME", TEXT),
            ("ORDINAL_POSITION", NUMBER),
            ("REFERENCED_TABLE_SCHEMA", TEXT),
            ("REFERENCED_TABLE_NAME", TEXT),
            ("REFERENCED_COLUMN_NAME", TEXT),
            ("POSITION_IN_UNIQUE_CONSTRAINT", NUMBER),
        ],
        layout: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME TABLE_CATALOG \
            TABLE_SCHEMA TABLE_NAME COLUMN_NAME ORDINAL_POSITION \
            POSITION_IN_UNIQUE_CONSTRAINT REFERENCED_TABLE_SCHEMA REFERENCED_TABLE_NAME \
            REFERENCED_COLUMN_NAME",
        database_column: 4,
    },
    TableDefinition {
        name: "table_constraints",
        columns: &[
            ("CONSTRAINT_CATALOG", TEXT),
            ("CONSTRAINT_SCHEMA", TEXT),
            ("CONSTRAINT_NAME", TEXT),
            ("TABLE_SCHEMA", TEXT),
            ("TABLE_NAME", TEXT),
            ("CONSTRAINT_TYPE", TEXT),
        ],
        layout: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME TABLE_SCHEMA TABLE_NAME \
            CONSTRAINT_TYPE ENFORCED/my",
        database_column: 3,
    },
    TableDefinition {
        name: "referential_constraints",
        columns: &[
            ("CONSTRAINT_CATALOG", TEXT),
            ("CONSTRAINT_SCHEMA", TEXT),
            ("CONSTRAINT_NAME", TEXT),
            ("UPDATE_RULE", TEXT),
            ("DELETE_RULE", TEXT),
            ("TABLE_NAME", TEXT),
            ("REFERENCED_TABLE_NAME", TEXT),
            ("UNIQUE_CONSTRAINT_SCHEMA", TEXT),
            ("UNIQUE_CONSTRAINT_NAME", TEXT),
        ],
        layout: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME UNIQUE_CONSTRAINT_CATALOG \
            UNIQUE_CONSTRAINT_SCHEMA UNIQUE_CONSTRAINT_NAME MATCH_OPTION UPDATE_RULE \
            DELETE_RULE TABLE_NAME REFERENCED_TABLE_NAME",
        database_column: 1,
    },
];

/// The columns that have one value in all rows.
const CONSTANT_COLUMNS: [(&str, &str); 10] = [
    ("COMMENT", ""),
    ("ENFORCED", "YES"),
    ("IGNORED", "NO"),
    ("INDEX_COMMENT", ""),
    ("IS_SYSTEM_TIME_PERIOD_END", "NO"),
    ("IS_SYSTEM_TIME_PERIOD_START", "NO"),
    ("IS_VISIBLE", "YES"),
    ("MATCH_OPTION", "NONE"),
    ("PRIVILEGES", "select,insert,update,references"),
    ("UNIQUE_CONSTRAINT_CATALOG", "def"),
];

/// The columns for statistics, times and options that are not tracked.
const UNTRACKED_COLUMNS: &[&str] = &[
    "AUTO_INCREMENT",
    "AVG_ROW_LENGTH",
    "CARDINALITY",
    "CREATE_OPTIONS",
    "CREATE_TIME",
    "DATA_FREE",
    "DATA_LENGTH",
    "INDEX_COMMENT",
    "INDEX_LENGTH",
    "MAX_DATA_LENGTH",
    "MAX_INDEX_LENGTH",
    "TABLE_ROWS",
    "UPDATE_TIME",
];

/// Returns the table called `name`, which must be lowercase.
pub(crate) fn find(flavor: Flavor, name: &str) -> Option<VirtualTable> {
    let found = ALL.iter().find(|definition| definition.name == name)?;
    let column = |entry: &str| {
        let (name, servers) = entry.split_once('/').unwrap_or((entry, ""));
        let exists = match servers {
            "my" => !flavor.is_mariadb(),
            "ma" => flavor.is_mariadb(),
            "11" => flavor.has_period_columns(),
            _ => true,
        };
        let generated = found.columns.iter().find(|(other, _)| *other == name);
        exists.then(|| (name.into(), generated.map_or(TEXT, |(_, ty)| ty.clone())))
    };
    Some(VirtualTable {
        name: format!("information_schema.{name}").into(),
        columns: found.layout.split(' ').filter_map(column).collect(),
        unsupported_columns: match name {
            "check_constraints" => &["CHECK_CLAUSE", "LEVEL"],
            "columns" => &["COLUMN_DEFAULT", "GENERATION_EXPRESSION"],
            _ => &[],
        },
        untracked_columns: UNTRACKED_COLUMNS,
        database_column: Some(found.database_column),
        uses_declared_names: !flavor.is_mariadb(),
        ..VirtualTable::default()
    })
}

/// The columns of MySQL's dictionary tables that have a binary collation.
const BINARY_COLUMNS: &[&str] = &[
    "ACTION_TIMING",
    "CATALOG_NAME",
    "CHECK_CLAUSE",
    "CHECK_OPTION",
    "COLUMN_COMMENT",
    "COLUMN_DEFAULT",
    "COLUMN_KEY",
    "COLUMN_TYPE",
    "CONSTRAINT_CATALOG",
    "CONSTRAINT_SCHEMA",
    "CONSTRAINT_TYPE",
    "DATA_TYPE",
    "DEFAULT_ENCRYPTION",
    "DEFINER",
    "DELETE_RULE",
    "ENFORCED",
    "EVENT_MANIPULATION",
    "EVENT_OBJECT_CATALOG",
    "EVENT_OBJECT_SCHEMA",
    "EVENT_OBJECT_TABLE",
    "INDEX_SCHEMA",
    "INDEX_TYPE",
    "IS_UPDATABLE",
    "MATCH_OPTION",
    "REFERENCED_TABLE_NAME",
    "REFERENCED_TABLE_SCHEMA",
    "ROUTINE_CATALOG",
    "ROUTINE_SCHEMA",
    "ROUTINE_TYPE",
    "ROW_FORMAT",
    "SCHEMA_NAME",
    "SECURITY_TYPE",
    "TABLE_CATALOG",
    "TABLE_NAME",
    "TABLE_SCHEMA",
    "TABLE_TYPE",
    "TRIGGER_CATALOG",
    "TRIGGER_SCHEMA",
    "UNIQUE_CONSTRAINT_CATALOG",
    "UNIQUE_CONSTRAINT_SCHEMA",
    "UPDATE_RULE",
];

/// Completes a table of `information_schema` with the rules for comparing its names, as on a server
/// whose file names are case-sensitive, and with the views that it does not describe.
pub(crate) fn complete(flavor: Flavor, schema: &Schema, view: &mut VirtualTable) {
    let Some(name) = view.name.strip_prefix("information_schema.") else {
        return;
    };
    if name == "columns" {
        let names = schema.relation_names();
        let views = names.iter().filter(|name| schema.view(name).is_some());
        view.omitted_views = views.map(|name| unqualified(name).into()).collect();
    }
    if !flavor.is_mariadb() {
        view.binary_columns = BINARY_COLUMNS;
        return;
    }
    view.lookup_columns = match name {
        "check_constraints" | "referential_constraints" => &["CONSTRAINT_SCHEMA", "TABLE_NAME"],
        "routines" => &["ROUTINE_SCHEMA"],
        "schemata" => &["SCHEMA_NAME"],
        "triggers" => &["EVENT_OBJECT_SCHEMA", "EVENT_OBJECT_TABLE"],
        _ => &["TABLE_SCHEMA", "TABLE_NAME"],
    };
}

/// Removes a column of `columns` or `check_constraints` if the server's text for one of the schema's
/// expressions is not known. Reading the column is then unsupported.
pub(crate) fn without_unknown_text(
    flavor: Flavor,
    schema: &Schema,
    mut view: Arc<VirtualTable>,
) -> Arc<VirtualTable> {
    let tables = || schema.tables_by_name().map(|layout| &layout.table);
    let columns = || tables().flat_map(|table| &table.columns);
    let is_known = |name: &str| match name {
        "COLUMN_DEFAULT" => columns().all(|c| column_default(flavor, c).is_some()),
        "GENERATION_EXPRESSION" => columns().all(|c| c.generated.is_none()),
        "CHECK_CLAUSE" => tables().all(|t| {
            t.checks
                .iter()
                .all(|c| check_clause(flavor, t, c).is_some())
        }),
        _ => true,
    };
    if !view.unsupported_columns.is_empty() {
        Arc::make_mut(&mut view)
            .columns
            .retain(|(name, _)| is_known(name));
    }
    view
}

/// Returns `COLUMN_DEFAULT`, if it is known. MariaDB reports it as an SQL expression.
fn column_default(flavor: Flavor, column: &Column) -> Option<Value> {
    let default = listed_default(flavor, column).ok()?;
    if !flavor.is_mariadb() {
        return Some(default.map_or(Value::Null, text));
    }
    let is_bare = !matches!(column.default, Some(Expr::Const(_)))
        || TypeAttributes::from_type(&column.ty).precision != Value::Null;
    Some(match default {
        None if column.not_null.is_some() => Value::Null,
        None => text("NULL"),
        Some(default) if is_bare => text(default),
        Some(default) => text(quoted(&default)),
    })
}

/// Returns `CHECK_CLAUSE` for a condition that compares one column with integers. The server prints
/// the parsed condition, which is not modeled for other forms.
fn check_clause(flavor: Flavor, table: &Table, check: &Check) -> Option<String> {
    let source = check
        .text
        .replace(['(', ')', '`'], " ")
        .to_ascii_lowercase();
    let column = |name: &str| Some(&table.columns[table.column(name)?].name);
    let integer = |word: &str| match word.parse::<i64>().ok()? {
        n if n < 0 && !flavor.is_mariadb() => Some(format!("-({})", n.unsigned_abs())),
        n => Some(n.to_string()),
    };
    let clause = match source.split_whitespace().collect::<Vec<_>>()[..] {
        ["json_valid", name] => return Some(format!("json_valid(`{}`)", column(name)?)),
        [name, op @ ("=" | "<>" | "<" | "<=" | ">" | ">="), value] => {
            format!("`{}` {op} {}", column(name)?, integer(value)?)
        }
        [name, "between", low, "and", high] => {
            format!(
                "`{}` between {} and {}",
                column(name)?,
                integer(low)?,
                integer(high)?
            )
        }
        _ => return None,
    };
    Some(if flavor.is_mariadb() {
        clause
    } else {
        format!("({clause})")
    })
}

fn checks(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let table = &layout.table;
    let row = |name: &str, clause: Option<String>| {
        vec![
            text("def"),
            database_of(store, &table.name),
            text(name),
            text(unqualified(&table.name)),
            clause.map_or(Value::Null, text),
        ]
    };
    let declared = table.checks.iter().map(|check| {
        row(
            check_name(table, check),
            check_clause(store.flavor, table, check),
        )
    });
    let documents = table.columns.iter().filter(|column| column.is_json);
    let documents = documents.map(|c| row(&c.name, Some(format!("json_valid(`{}`)", c.name))));
    declared.chain(documents).collect()
}

/// Returns the listed name of a `CHECK` constraint. MariaDB names that of a column after the column.
fn check_name<'c>(table: &Table, check: &'c Check) -> &'c str {
    let name = check.name.as_deref().unwrap_or_default();
    name.strip_prefix(&format!("{}.", unqualified(&table.name)))
        .unwrap_or(name)
}

/// Executes `SHOW INDEX`. The cardinality is that of a table that was never analyzed.
pub(crate) fn show_index(store: &Store, layout: &Rc<TableLayout>) -> Result<QueryResult, DbError> {
    let mut keys = layout.table.indexes.iter().flat_map(|index| &index.keys);
    if keys.any(|key| key.column().is_none()) {
        return Err(DbError::unsupported("SHOW INDEX of an expression", None));
    }
    let mut columns = vec![
        "Table",
        "Non_unique",
        "Key_name",
        "Seq_in_index",
        "Column_name",
        "Collation",
        "Cardinality",
        "Sub_part",
        "Packed",
        "Null",
        "Index_type",
        "Comment",
        "Index_comment",
    ];
    let (last_columns, last_values) = if store.flavor.is_mariadb() {
        (vec!["Ignored"], vec![text("NO")])
    } else {
        (
            vec!["Visible", "Expression"],
            vec![text("YES"), Value::Null],
        )
    };
    columns.extend(last_columns);
    let rows = statistics(store, layout).into_iter().map(|key| {
        let [
            _,
            _,
            table,
            non_unique,
            _,
            name,
            at,
            column,
            order,
            prefix,
            null,
            kind,
        ] = &key[..]
        else {
            unreachable!("statistics has twelve columns");
        };
        let cardinality = &number(0);
        let packed = &Value::Null;
        let comment = &text("");
        let values = [
            table,
            non_unique,
            name,
            at,
            column,
            order,
            cardinality,
            prefix,
            packed,
            null,
            kind,
            comment,
            comment,
        ];
        values.into_iter().chain(&last_values).cloned().collect()
    });
    Ok(text_result(&columns, rows.collect()))
}

/// Executes `SHOW TABLE STATUS`, without the `AUTO_INCREMENT` values.
pub(crate) fn table_status(store: &Store, session: SessionId, database: &str) -> QueryResult {
    let names = "Name Engine Version Row_format Rows Avg_row_length Data_length Max_data_length \
        Index_length Data_free Auto_increment Create_time Update_time Check_time Collation Checksum \
        Create_options Comment Max_index_length Temporary";
    let mut view = find(store.flavor, "tables").expect("the table is defined");
    let is_shown = |name: &str| !matches!(name, "TABLE_CATALOG" | "TABLE_TYPE");
    view.columns.retain(|(name, _)| is_shown(name));
    let names: Vec<&str> = names.split(' ').take(view.columns.len() - 1).collect();
    let mut rows = rows(store, session, &view).unwrap_or_default();
    rows.retain_mut(|row| row.remove(0).as_str() == Some(database));
    text_result(&names, rows)
}

/// Returns the rows of a table, or `None` if it is not one of these tables.
pub(crate) fn rows(
    store: &Store,
    session: SessionId,
    view: &VirtualTable,
) -> Option<Vec<Vec<Value>>> {
    let name = view.name.strip_prefix("information_schema.")?;
    let definition = ALL.iter().find(|definition| definition.name == name)?;
    let value = |row: &[Value], column: &str| {
        if let Some(at) = definition
            .columns
            .iter()
            .position(|(name, _)| *name == column)
        {
            return row[at].clone();
        }
        let constant = CONSTANT_COLUMNS.iter().find(|(name, _)| *name == column);
        constant.map_or(Value::Null, |(_, value)| text(*value))
    };
    let arrange = |row: Vec<Value>| {
        view.columns
            .iter()
            .map(|(name, _)| value(&row, name))
            .collect()
    };
    if name == "tables" {
        return Some(tables(store, session).into_iter().map(arrange).collect());
    }
    let rows_of = match name {
        "check_constraints" => checks,
        "columns" => columns,
        "statistics" => statistics,
        "key_column_usage" => key_columns,
        "table_constraints" => constraints,
        _ => references,
    };
    let layouts = store.schema().tables_by_name();
    let rows = layouts.flat_map(|layout| rows_of(store, layout));
    Some(rows.map(arrange).collect())
}

fn text(text: impl Into<Arc<str>>) -> Value {
    Value::text(text)
}

fn database_of(store: &Store, stored_name: &str) -> Value {
    text(store.split_name(stored_name).0)
}

fn number(number: usize) -> Value {
    Value::Int(number as i64)
}

fn tables(store: &Store, session: SessionId) -> Vec<Vec<Value>> {
    let row = |name: &Arc<str>, table: Option<&Table>| {
        let if_table = |value: &dyn Fn(&Table) -> Value| table.map_or(Value::Null, value);
        vec![
            text("def"),
            database_of(store, name),
            text(unqualified(name)),
            text(match table {
                Some(table) if table.temporary => "TEMPORARY",
                Some(_) => "BASE TABLE",
                None => "VIEW",
            }),
            if_table(&|_| text("InnoDB")),
            if_table(&|table| text(table.collation.name())),
            text(table.map_or("VIEW", |table| table.comment.as_deref().unwrap_or(""))),
            if_table(&|_| {
                number(
                    10 + usize::from(
                        store.flavor.is_mariadb() && table.is_some_and(has_expressions),
                    ),
                )
            }),
            if_table(&|table| {
                let format = table.row_format.as_deref().unwrap_or("DYNAMIC");
                text(format!("{}{}", &format[..1], format[1..].to_lowercase()))
            }),
            if_table(&|table| text(if table.temporary { "Y" } else { "N" })),
        ]
    };
    let schema = store.schema();
    let permanent = |name: &Arc<str>| row(name, schema.table(name).map(|layout| &*layout.table));
    let mut rows: Vec<Vec<Value>> = schema.relation_names().iter().map(permanent).collect();
    if store.flavor.lists_temporary_tables() {
        for (name, id) in schema.temporary_tables(session) {
            rows.push(row(name, Some(&store.layout(id).table)));
        }
    }
    rows
}

/// Returns whether a table has expressions, for which MariaDB uses a newer format of definitions.
fn has_expressions(table: &Table) -> bool {
    let has_expression =
        |c: &Column| c.is_json || c.generated.is_some() || c.has_default_expression;
    !table.checks.is_empty() || table.columns.iter().any(has_expression)
}

fn columns(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let table = &layout.table;
    let row = |(at, column): (usize, &Column)| {
        let attributes = TypeAttributes::from_type(&column.ty);
        let has_set = matches!(
            column.ty,
            DeclaredType::Char(_)
                | DeclaredType::Varchar(_)
                | DeclaredType::Text(_)
                | DeclaredType::Enum(_)
        );
        let if_text_column = |name: &'static str| if has_set { text(name) } else { Value::Null };
        let character_bytes = match (&column.ty, column.collation.charset()) {
            (DeclaredType::Text(_), _) => 1,
            (_, "utf8mb4") if has_set => 4,
            (_, "utf8mb3") if has_set => 3,
            _ => 1,
        };
        let bytes = attributes.characters.as_int().map(|n| n * character_bytes);
        vec![
            text("def"),
            database_of(store, &table.name),
            text(unqualified(&table.name)),
            Value::Text(column.name.clone()),
            number(at + 1),
            text(if column.not_null.is_some() {
                "NO"
            } else {
                "YES"
            }),
            text(attributes.name),
            attributes.characters,
            attributes.precision,
            attributes.scale,
            attributes.fraction,
            if_text_column(column.collation.charset()),
            if_text_column(column.collation.name()),
            text(describe_key(table, at)),
            // NULL for some integer columns derived from a query, whose exact type is unknown.
            type_text(store.flavor, column).map_or(Value::Null, text),
            describe_extra(store.flavor, column).map_or(Value::Null, text),
            text(column.comment.as_deref().unwrap_or("")),
            column_default(store.flavor, column).unwrap_or(Value::Null),
            bytes.map_or(Value::Null, Value::Int),
            text(if column.generated.is_some() {
                "ALWAYS"
            } else {
                "NEVER"
            }),
            if store.flavor.is_mariadb() {
                Value::Null
            } else {
                text("")
            },
        ]
    };
    table.columns.iter().enumerate().map(row).collect()
}

/// The attributes of a type that `information_schema.columns` reports.
struct TypeAttributes {
    name: String,
    characters: Value,
    precision: Value,
    scale: Value,
    fraction: Value,
}

impl TypeAttributes {
    fn from_type(ty: &DeclaredType) -> TypeAttributes {
        let mut attributes = TypeAttributes {
            name: ty.name().trim_end_matches(" unsigned").to_owned(),
            characters: Value::Null,
            precision: Value::Null,
            scale: Value::Null,
            fraction: Value::Null,
        };
        let int = |n: u32| Value::Int(i64::from(n));
        match ty {
            DeclaredType::Int { bytes, unsigned } => {
                attributes.precision = int(match (bytes, unsigned) {
                    (1, _) => 3,
                    (2, _) => 5,
                    (3, _) => 7,
                    (4, _) => 10,
                    (_, false) => 19,
                    (_, true) => 20,
                });
                attributes.scale = int(0);
            }
            DeclaredType::Decimal {
                precision, scale, ..
            } => {
                attributes.precision = int(u32::from(*precision));
                attributes.scale = int(u32::from(*scale));
            }
            DeclaredType::Float => attributes.precision = int(12),
            DeclaredType::Double => attributes.precision = int(22),
            DeclaredType::Bit(bits) => attributes.precision = int(u32::from(*bits)),
            DeclaredType::Char(n)
            | DeclaredType::Varchar(n)
            | DeclaredType::Text(n)
            | DeclaredType::Binary(n)
            | DeclaredType::Varbinary(n)
            | DeclaredType::Blob(n) => attributes.characters = int(*n),
            DeclaredType::Enum(labels) => {
                let longest = labels.iter().map(|label| label.chars().count()).max();
                attributes.characters = number(longest.unwrap_or(0));
            }
            DeclaredType::Time(fsp)
            | DeclaredType::DateTime(fsp)
            | DeclaredType::Timestamp(fsp) => {
                attributes.fraction = int(u32::from(*fsp));
            }
            DeclaredType::Date
            | DeclaredType::Year
            | DeclaredType::Json
            | DeclaredType::Sqlite { .. } => {}
        }
        attributes
    }
}

/// Returns the indexes of a table in the server's listing order: primary key, unique indexes,
/// others.
fn indexes_in_listing_order(table: &Table) -> Vec<&Index> {
    let mut indexes: Vec<&Index> = table.indexes.iter().collect();
    indexes.sort_by_key(|index| (!index.primary, !index.unique));
    indexes
}

fn statistics(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let table = &layout.table;
    let mut rows = Vec::new();
    for index in indexes_in_listing_order(table) {
        for (at, key) in index.keys.iter().enumerate() {
            let KeyPart::Column(column) = key.part else {
                continue;
            };
            let column = &table.columns[column];
            rows.push(vec![
                text("def"),
                database_of(store, &table.name),
                text(unqualified(&table.name)),
                Value::Int(i64::from(!index.unique)),
                database_of(store, &table.name),
                Value::Text(index.name.clone()),
                number(at + 1),
                Value::Text(column.name.clone()),
                text(if key.descending { "D" } else { "A" }),
                key.prefix
                    .map_or(Value::Null, |length| Value::Int(length.into())),
                text(if column.not_null.is_some() { "" } else { "YES" }),
                text("BTREE"),
            ]);
        }
    }
    rows
}

fn key_columns(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let table = &layout.table;
    let database = || database_of(store, &table.name);
    let row =
        |name: &Arc<str>, at: usize, column: usize, parent: Option<(&Arc<str>, &Arc<str>)>| {
            vec![
                text("def"),
                database(),
                Value::Text(name.clone()),
                text("def"),
                database(),
                text(unqualified(&table.name)),
                Value::Text(table.columns[column].name.clone()),
                number(at + 1),
                parent.map_or(Value::Null, |(table, _)| database_of(store, table)),
                parent.map_or(Value::Null, |(table, _)| text(unqualified(table))),
                parent.map_or(Value::Null, |(_, column)| Value::Text(column.clone())),
                parent.map_or(Value::Null, |_| number(at + 1)),
            ]
        };
    let mut rows = Vec::new();
    for index in indexes_in_listing_order(table)
        .into_iter()
        .filter(|index| index.unique)
    {
        for (at, key) in index.keys.iter().enumerate() {
            rows.extend(
                key.column()
                    .map(|column| row(&index.name, at, column, None)),
            );
        }
    }
    for key in &table.foreign_keys {
        for (at, (column, parent)) in key.columns.iter().zip(&key.parent_columns).enumerate() {
            rows.push(row(&key.name, at, *column, Some((&key.parent, parent))));
        }
    }
    rows
}

fn constraints(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let table = &layout.table;
    let row = |name: Value, kind: &str| {
        vec![
            text("def"),
            database_of(store, &table.name),
            name,
            database_of(store, &table.name),
            text(unqualified(&table.name)),
            text(kind),
        ]
    };
    let keys = indexes_in_listing_order(table)
        .into_iter()
        .filter(|index| index.unique);
    let keys = keys.map(|index| {
        let kind = if index.primary {
            "PRIMARY KEY"
        } else {
            "UNIQUE"
        };
        row(Value::Text(index.name.clone()), kind)
    });
    let foreign = table.foreign_keys.iter();
    let foreign = foreign.map(|key| row(Value::Text(key.name.clone()), "FOREIGN KEY"));
    let checks = table.checks.iter();
    let checks = checks.map(|check| row(text(check_name(table, check)), "CHECK"));
    let documents = table.columns.iter().filter(|column| column.is_json);
    let documents = documents.map(|column| row(Value::Text(column.name.clone()), "CHECK"));
    keys.chain(foreign).chain(checks).chain(documents).collect()
}

/// Returns the name of the first index of the parent table that starts with the referenced columns.
fn referenced_index(store: &Store, key: &ForeignKey) -> Option<Arc<str>> {
    let parent = &store.schema().table(&key.parent)?.table;
    let referenced = || key.parent_columns.iter().map(|name| parent.column(name));
    let leads = |index: &&Index| {
        let leading = index.keys.iter().take(key.parent_columns.len());
        leading.map(|part| part.column()).eq(referenced())
    };
    let index = indexes_in_listing_order(parent).into_iter().find(leads)?;
    Some(Arc::clone(&index.name))
}

fn references(store: &Store, layout: &Rc<TableLayout>) -> Vec<Vec<Value>> {
    let rule = |rule: ReferentialAction| {
        text(match rule {
            // MariaDB treats `NO ACTION` as `RESTRICT`.
            ReferentialAction::NoAction if store.flavor.is_mariadb() => "RESTRICT",
            ReferentialAction::NoAction => "NO ACTION",
            ReferentialAction::Restrict => "RESTRICT",
            ReferentialAction::Cascade => "CASCADE",
            ReferentialAction::SetNull => "SET NULL",
            ReferentialAction::SetDefault => "SET DEFAULT",
        })
    };
    let row = |key: &ForeignKey| {
        vec![
            text("def"),
            database_of(store, &layout.table.name),
            Value::Text(key.name.clone()),
            rule(key.on_update),
            rule(key.on_delete),
            text(unqualified(&layout.table.name)),
            text(unqualified(&key.parent)),
            database_of(store, &key.parent),
            referenced_index(store, key).map_or(Value::Null, Value::Text),
        ]
    };
    layout.table.foreign_keys.iter().map(row).collect()
}
