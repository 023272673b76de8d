//! Builds SQL scripts that insert, update and delete rows in the initial database of a race.

use rowlock_model::value::civil;
use rowlock_model::{Dialect, Value};

use crate::scan::rows::changes::TableChange;

/// An SQL script under construction. Each method appends statements to `text`.
pub(super) struct Script {
    dialect: Dialect,
    pub(super) text: String,
}

impl Script {
    pub(super) fn new(dialect: Dialect) -> Script {
        Script {
            dialect,
            text: String::new(),
        }
    }

    fn is_postgres(&self) -> bool {
        self.dialect == Dialect::Postgres
    }

    fn name(&self, name: &str) -> String {
        let quote = if self.is_postgres() { "\"" } else { "`" };
        format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
    }

    /// Returns a constant that the server converts to the type of its column.
    fn literal(&self, value: &Value) -> String {
        let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
        match value {
            Value::Null => "NULL".to_owned(),
            _ if self.is_postgres() => quoted(&postgres_text(value)),
            Value::Bool(_) | Value::Int(_) | Value::Decimal(_) => value.to_string(),
            Value::Bytes(bytes) => {
                let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
                format!("x'{}'", String::from_iter(digits))
            }
            Value::TimestampTz(micros) => quoted(&civil::timestamp(*micros)),
            _ => quoted(&value.to_string().replace('\\', r"\\")),
        }
    }

    /// Returns `column = value` for each column of a row whose position satisfies `is_wanted`.
    fn equations(
        &self,
        table: &TableChange,
        row: &[Value],
        is_wanted: impl Fn(usize) -> bool,
    ) -> Vec<String> {
        let wanted = (0..row.len()).filter(|at| is_wanted(*at));
        let equation = |at: usize| {
            let name = self.name(&table.columns[at]);
            format!("{name} = {}", self.literal(&row[at]))
        };
        wanted.map(equation).collect()
    }

    fn condition(&self, table: &TableChange, row: &[Value]) -> String {
        let is_key = |at: usize| table.layout.key.contains(&*table.columns[at]);
        self.equations(table, row, is_key).join(" AND ")
    }

    pub(super) fn insert(&mut self, table: &TableChange, rows: &[Vec<Value>]) {
        if rows.is_empty() {
            return;
        }
        let stored = Vec::from_iter((0..table.columns.len()).filter(|at| is_stored(table, *at)));
        let names = Vec::from_iter(stored.iter().map(|at| self.name(&table.columns[*at])));
        let tuple = |row: &Vec<Value>| {
            Vec::from_iter(stored.iter().map(|at| self.literal(&row[*at]))).join(", ")
        };
        let clause = if self.is_postgres() {
            " OVERRIDING SYSTEM VALUE"
        } else {
            ""
        };
        self.text += &format!(
            "INSERT INTO {} ({}){clause} VALUES\n({});\n",
            table.layout.item,
            names.join(", "),
            Vec::from_iter(rows.iter().map(tuple)).join("),\n(")
        );
    }

    /// Appends an `UPDATE` that turns the row `old` into `new`, unless they are equal. The table
    /// must have a primary key.
    pub(super) fn update(&mut self, table: &TableChange, old: &[Value], new: &[Value]) {
        let changes = self.equations(table, new, |at| old[at] != new[at] && is_stored(table, at));
        if !changes.is_empty() {
            self.text += &format!(
                "UPDATE {} SET {} WHERE {};\n",
                table.layout.item,
                changes.join(", "),
                self.condition(table, old)
            );
        }
    }

    /// Appends a `DELETE` for one row. The table must have a primary key.
    pub(super) fn delete(&mut self, table: &TableChange, row: &[Value]) {
        let condition = self.condition(table, row);
        self.text += &format!("DELETE FROM {} WHERE {condition};\n", table.layout.item);
    }

    /// Appends the statements that repeat a request's changes to one table. Returns `None` if the
    /// request has deleted a row from a table without a primary key, since no statement could
    /// identify that row.
    pub(super) fn apply(&mut self, change: &TableChange) -> Option<()> {
        (change.deleted.is_empty() || !change.layout.key.is_empty()).then_some(())?;
        for row in &change.deleted {
            self.delete(change, row);
        }
        for [old, new] in &change.updated {
            self.update(change, old, new);
        }
        let inserted = change.inserted.iter().map(|row| row.to_vec());
        self.insert(change, &Vec::from_iter(inserted));
        Some(())
    }

    /// Sets the last value that a sequence of PostgreSQL has given out.
    pub(super) fn set_sequence(&mut self, name: &str, last: &Value) {
        self.text += &format!("SELECT setval({}, {last});\n", self.literal(&name.into()));
    }
}

fn is_stored(table: &TableChange, column: usize) -> bool {
    !table.layout.computed.contains(&*table.columns[column])
}

/// Returns the text from which PostgreSQL reads a value (manual, "Array Input and Output Syntax").
fn postgres_text(value: &Value) -> String {
    let Value::Array(items) = value else {
        return value.to_string();
    };
    let element = |item: &Value| match item {
        Value::Null => "NULL".to_owned(),
        _ => {
            let text = postgres_text(item).replace('\\', r"\\");
            format!("\"{}\"", text.replace('"', "\\\""))
        }
    };
    format!(
        "{{{}}}",
        Vec::from_iter(items.iter().map(element)).join(",")
    )
}
