//! Reads the tables and columns of a simulated database from its system catalogs.
//!
//! The catalogs have no answer for an object that is not modeled, so a query that fails counts as
//! returning no rows.

use crate::{BoxedEngine, Dialect, Value};

/// A user table.
#[derive(Clone)]
pub(super) struct Table {
    /// The name without its schema and quotes.
    pub(super) name: String,
    /// The name as written in SQL.
    pub(super) sql: String,
}

/// A column that an `INSERT` can assign.
#[derive(Default)]
pub(super) struct Column {
    pub(super) name: String,
    /// The name as written in SQL.
    pub(super) sql: String,
    /// The declared type in lowercase, or empty if it is unknown.
    pub(super) type_name: String,
    pub(super) is_nullable: bool,
    pub(super) has_default: bool,
    /// Whether it is a `GENERATED ALWAYS` identity column.
    pub(super) is_identity: bool,
    /// Whether it is a part of the primary key.
    pub(super) is_key: bool,
    /// The table and the column that it references. The column is empty for the primary key.
    pub(super) parent: Option<(Table, String)>,
    /// A literal that its enum type or check constraint lists.
    pub(super) listed_value: Option<String>,
}

impl Column {
    pub(super) fn is_integer(&self) -> bool {
        let name = self.type_name.split(['(', ' ']).next().unwrap_or_default();
        let integers = ["int", "integer", "smallint", "mediumint", "bigint"];
        integers.contains(&name)
    }

    /// Returns whether the declared type accepts any string of this length.
    pub(super) fn holds_text(&self, length: usize) -> bool {
        let mut parts = self.type_name.split(['(', ')']);
        let name = parts.next().unwrap_or_default();
        let limit = parts.next().and_then(|limit| limit.parse::<usize>().ok());
        ["text", "longtext", "varchar", "character varying"].contains(&name)
            && limit.is_none_or(|limit| length <= limit)
    }

    pub(super) fn is_exact_number(&self) -> bool {
        let name = self.type_name.split('(').next().unwrap_or_default();
        self.is_integer() || ["numeric", "decimal"].contains(&name)
    }
}

/// Returns the user tables.
pub(super) fn tables(db: &mut BoxedEngine) -> Vec<Table> {
    let names = db.tables();
    names.iter().map(|name| table(db, name)).collect()
}

fn table(db: &mut BoxedEngine, sql: &str) -> Table {
    let sql = sql.trim_start_matches("ONLY ");
    let name = sql.rsplit('.').next().unwrap_or(sql);
    let shortest = match db.dialect() {
        Dialect::Postgres => value(db, &format!("SELECT {}::regclass::text", literal(sql))),
        _ => None,
    };
    Table {
        name: name.trim_matches(['"', '`']).to_owned(),
        sql: shortest.unwrap_or_else(|| sql.to_owned()),
    }
}

/// Returns the columns of a table.
pub(super) fn columns(db: &mut BoxedEngine, table: &Table) -> Vec<Column> {
    match db.dialect() {
        Dialect::Postgres => postgres_columns(db, table),
        Dialect::MySql | Dialect::MariaDb => mysql_columns(db, table),
        Dialect::Sqlite => sqlite_columns(db, table),
    }
}

fn postgres_columns(db: &mut BoxedEngine, table: &Table) -> Vec<Column> {
    let relation = format!("{}::regclass", literal(&table.sql));
    let attributes = format!("FROM pg_attribute WHERE attrelid = {relation}");
    let all = format!(
        "SELECT attname, quote_ident(attname), attnotnull::int, atthasdef::int, attidentity
         {attributes} AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"
    );
    let mut columns = Vec::new();
    for [name, sql, not_null, has_default, identity] in rows::<5>(db, &all) {
        let one = format!("{attributes} AND attname = {}", literal(&name));
        let type_name = format!("SELECT lower(format_type(atttypid, atttypmod)) {one}");
        let label = format!(
            "SELECT enumlabel FROM pg_enum WHERE enumtypid = (SELECT atttypid {one})
             ORDER BY enumsortorder"
        );
        columns.push(Column {
            name,
            sql,
            type_name: value(db, &type_name).unwrap_or_default(),
            is_nullable: not_null == "0",
            has_default: has_default == "1" || !identity.is_empty(),
            is_identity: identity == "a",
            listed_value: value(db, &label).map(|label| literal(&label)),
            ..Column::default()
        });
    }
    let names = format!("SELECT conname FROM pg_constraint WHERE conrelid = {relation}");
    for [constraint] in rows::<1>(db, &names) {
        let members = format!(
            "SELECT a.attname, c.contype, pg_get_constraintdef(c.oid), c.confrelid::regclass::text,
               (SELECT p.attname FROM pg_attribute p WHERE p.attrelid = c.confrelid
                AND p.attnum = c.confkey[array_position(c.conkey, a.attnum)])
             FROM pg_constraint c
             JOIN pg_attribute a ON a.attrelid = c.conrelid AND a.attnum = ANY (c.conkey)
             WHERE c.conrelid = {relation} AND c.conname = {}",
            literal(&constraint)
        );
        for [name, kind, definition, parent, parent_column] in rows::<5>(db, &members) {
            let Some(column) = columns.iter_mut().find(|column| column.name == name) else {
                continue;
            };
            match kind.as_str() {
                "p" => column.is_key = true,
                "f" => column.parent = Some((self::table(db, &parent), parent_column)),
                "c" if definition.contains("= ANY") => {
                    column.listed_value = first_string(&definition);
                }
                _ => {}
            }
        }
    }
    columns
}

fn mysql_columns(db: &mut BoxedEngine, table: &Table) -> Vec<Column> {
    let quote = |name: &str| format!("`{}`", name.replace('`', "``"));
    let references = format!(
        "SELECT COLUMN_NAME, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME
         FROM information_schema.key_column_usage
         WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = {}
           AND REFERENCED_TABLE_NAME IS NOT NULL",
        literal(&table.name)
    );
    let references = rows(db, &references);
    let mut columns = Vec::new();
    for row in query(db, &format!("SHOW COLUMNS FROM {}", table.sql)) {
        let [name, type_name, null, key, _, extra] = texts::<6>(&row);
        if extra.contains(" GENERATED") {
            continue;
        }
        columns.push(Column {
            sql: quote(&name),
            type_name: type_name.to_lowercase(),
            is_nullable: null == "YES",
            has_default: row[4] != Value::Null || extra.contains("auto_increment"),
            is_key: key == "PRI",
            parent: parent(&references, &name, quote),
            listed_value: first_string(&type_name),
            name,
            ..Column::default()
        });
    }
    columns
}

fn sqlite_columns(db: &mut BoxedEngine, table: &Table) -> Vec<Column> {
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let name = literal(&table.name);
    let references =
        format!(r#"SELECT "from", "table", "to" FROM pragma_foreign_key_list({name})"#);
    let references = rows(db, &references);
    let all = format!(
        r#"SELECT name, lower(type), "notnull", dflt_value, pk FROM pragma_table_info({name})"#
    );
    let column = |[name, type_name, not_null, default, key]: [String; 5]| Column {
        sql: quote(&name),
        type_name,
        is_nullable: not_null == "0" && key == "0",
        has_default: !default.is_empty(),
        is_key: key != "0",
        parent: parent(&references, &name, quote),
        name,
        ..Column::default()
    };
    rows(db, &all).into_iter().map(column).collect()
}

/// Finds a column in rows of the form (column, referenced table, referenced column).
fn parent(
    references: &[[String; 3]],
    column: &str,
    quote: impl Fn(&str) -> String,
) -> Option<(Table, String)> {
    let [_, name, key] = references.iter().find(|row| row[0] == column)?;
    let (name, sql) = (name.clone(), quote(name));
    Some((Table { name, sql }, key.clone()))
}

/// Returns the first string literal in a definition.
fn first_string(definition: &str) -> Option<String> {
    definition.split('\'').nth(1).map(literal)
}

/// Formats a string literal.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Runs a query on the committed state.
pub(super) fn query(db: &mut BoxedEngine, sql: &str) -> Vec<crate::Row> {
    let statement = db.prepare(sql);
    db.query(statement, &[]).unwrap_or_default()
}

/// Converts the first `N` values of a row to text. NULL becomes the empty string.
fn texts<const N: usize>(row: &[Value]) -> [String; N] {
    std::array::from_fn(|at| match row.get(at) {
        None | Some(Value::Null) => String::new(),
        Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        Some(value) => value.to_string(),
    })
}

fn rows<const N: usize>(db: &mut BoxedEngine, sql: &str) -> Vec<[String; N]> {
    query(db, sql).iter().map(|row| texts(row)).collect()
}

fn value(db: &mut BoxedEngine, sql: &str) -> Option<String> {
    rows::<1>(db, sql).into_iter().next().map(|[value]| value)
}
