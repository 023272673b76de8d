//! Generates the initial rows of a scenario, and verifies them on the simulator.

use rowlock_model::sql_text::{skip_quoted_or_comment, unquote};

use super::catalog::{self, Column, Table};
use crate::{BoxedEngine, Dialect};

/// The longest chain of foreign keys that is followed. A longer one is probably a cycle.
const MAX_DEPTH: usize = 8;

/// Parts of the names of columns that hold a supply, which starts at 1 instead of 0.
pub(super) const SUPPLIES: [&str; 7] = [
    "balance",
    "stock",
    "quantity",
    "amount",
    "credit",
    "available",
    "remaining",
];

/// Values for some columns of a row, as pairs of a column name and an SQL literal.
pub(super) type Values = Vec<(String, String)>;

/// A simulated database and the statements that have added rows to it.
#[derive(Clone)]
pub(super) struct Rows {
    pub(super) db: BoxedEngine,
    pub(super) inserts: Vec<String>,
}

impl Rows {
    pub(super) fn new(db: BoxedEngine) -> Rows {
        let inserts = Vec::new();
        Rows { db, inserts }
    }

    /// Gives a table the rows that `statements` look for, unless it has rows already. Returns
    /// whether it has any afterward.
    pub(super) fn add_for(&mut self, table: &Table, statements: &[Vec<String>]) -> bool {
        let columns = catalog::columns(&mut self.db, table);
        let (mut common, mut keys) = (Values::new(), Values::new());
        let mut preferred = Values::new();
        for column in &columns {
            let mut compared = statements
                .iter()
                .flat_map(|tokens| compared_values(tokens, &column.name));
            let pair = |value: &String| (column.name.clone(), value.clone());
            if column.is_key && columns.iter().filter(|c| c.is_key).count() == 1 {
                keys.extend(compared.map(pair));
            } else if let Some(value) = compared.next() {
                common.push(pair(value));
            } else if column.is_exact_number()
                && !column.has_default
                && column.parent.is_none()
                && statements
                    .iter()
                    .any(|tokens| mentions(tokens, &column.name))
            {
                preferred.push(pair(&sample(column, 1, self.db.dialect())));
            }
        }
        keys.sort();
        keys.dedup();
        // A check constraint may reject the preferred values.
        let insert = |rows: &mut Rows, required: Values| {
            rows.insert(table, &[&required[..], &preferred[..]].concat(), 0)
                || rows.insert(table, &required, 0)
        };
        if keys.is_empty() {
            return self.has_row(table, &Values::new()) || insert(self, common);
        }
        for key in keys {
            if !self.has_row(table, &vec![key.clone()]) {
                insert(self, [&common[..], &[key]].concat());
            }
        }
        self.has_row(table, &Values::new())
    }

    /// Returns whether a table has a row with the given values.
    pub(super) fn has_row(&mut self, table: &Table, values: &Values) -> bool {
        let mut sql = format!("SELECT 1 FROM {} WHERE 1 = 1", table.sql);
        for column in catalog::columns(&mut self.db, table) {
            if let Some(value) = given(values, &column) {
                sql.push_str(&format!(" AND {} = {value}", column.sql));
            }
        }
        !catalog::query(&mut self.db, &sql).is_empty()
    }

    /// Inserts a row with the given values, after the rows that it must reference. Returns false,
    /// and changes nothing, if the database rejects it.
    pub(super) fn insert(&mut self, table: &Table, values: &Values, depth: usize) -> bool {
        // The second attempt is for check constraints such as `price > 0`.
        let attempts = [false, true].into_iter().filter(|_| depth <= MAX_DEPTH);
        for is_positive in attempts {
            let mut copy = self.clone();
            let Some(sql) = copy.statement(table, values, is_positive, depth) else {
                return false;
            };
            if rowlock_engine::setup::run(&mut copy.db, &sql, &[]).is_ok() {
                copy.inserts.push(sql);
                *self = copy;
                return true;
            }
        }
        false
    }

    fn statement(
        &mut self,
        table: &Table,
        values: &Values,
        is_positive: bool,
        depth: usize,
    ) -> Option<String> {
        let dialect = self.db.dialect();
        let number =
            catalog::query(&mut self.db, &format!("SELECT 1 FROM {}", table.sql)).len() + 1;
        let columns = catalog::columns(&mut self.db, table);
        let (mut names, mut literals, mut overriding) = (Vec::new(), Vec::new(), "");
        for column in &columns {
            let given = given(values, column);
            // Leaving a serial key to its sequence keeps later inserts from colliding with it.
            let is_serial = column.is_key && column.has_default && column.is_integer();
            let value = match (given, &column.parent) {
                (Some(value), None) if is_serial && *value == number.to_string() => continue,
                (None, _) if column.is_nullable || is_serial => continue,
                (_, Some((parent, key))) => self.reference(parent, key, given, depth)?,
                (Some(value), None) => value.clone(),
                (None, None) if column.has_default && !column.is_key => continue,
                (None, None) if is_positive && column.is_exact_number() => number.to_string(),
                (None, None) => sample(column, number, dialect),
            };
            if column.is_identity {
                overriding = " OVERRIDING SYSTEM VALUE";
            }
            names.push(column.sql.as_str());
            literals.push(value);
        }
        if names.is_empty() && matches!(dialect, Dialect::Postgres | Dialect::Sqlite) {
            return Some(format!("INSERT INTO {} DEFAULT VALUES", table.sql));
        }
        let (names, literals) = (names.join(", "), literals.join(", "));
        Some(format!(
            "INSERT INTO {} ({names}){overriding} VALUES ({literals})",
            table.sql
        ))
    }

    /// Returns the value of a foreign key, and inserts the referenced row if it is missing.
    fn reference(
        &mut self,
        parent: &Table,
        key: &str,
        given: Option<&String>,
        depth: usize,
    ) -> Option<String> {
        let columns = catalog::columns(&mut self.db, parent);
        let is_referenced = |c: &&Column| c.name == key || (key.is_empty() && c.is_key);
        let key = columns.iter().find(is_referenced)?;
        let values = Values::from_iter(given.map(|value| (key.name.clone(), value.clone())));
        if !self.has_row(parent, &values) && !self.insert(parent, &values, depth + 1) {
            return None;
        }
        given.cloned().or_else(|| self.value_of(parent, key, ""))
    }

    /// Returns the least value of a column among the rows that match `filter`, as a literal.
    pub(super) fn value_of(
        &mut self,
        table: &Table,
        column: &Column,
        filter: &str,
    ) -> Option<String> {
        let sql = format!(
            "SELECT {} FROM {}{filter} ORDER BY 1",
            column.sql, table.sql
        );
        let rows = catalog::query(&mut self.db, &sql);
        match &rows.first()?[0] {
            crate::Value::Null | crate::Value::Bytes(_) => None,
            value if column.is_exact_number() => Some(value.to_string()),
            value => Some(catalog::literal(&value.to_string())),
        }
    }
}

fn given<'v>(values: &'v Values, column: &Column) -> Option<&'v String> {
    let found = values.iter().find(|(name, _)| *name == column.name);
    found.map(|(_, value)| value)
}

/// Returns a literal of the column's type for the row with this number.
pub(super) fn sample(column: &Column, number: usize, dialect: Dialect) -> String {
    let type_name = column.type_name.as_str();
    let is = |parts: &[&str]| parts.iter().any(|part| type_name.contains(part));
    let name = column.name.to_lowercase();
    if let Some(value) = &column.listed_value {
        value.clone()
    } else if is(&["[]", "json"]) {
        "'{}'".to_owned()
    } else if is(&["bool", "tinyint(1)"]) {
        "false".to_owned()
    } else if is(&["uuid"]) {
        format!("'00000000-0000-4000-8000-{number:012}'")
    } else if is(&["interval"]) {
        "'1 hour'".to_owned()
    } else if is(&["timestamp", "datetime"]) {
        "'2000-01-01 00:00:00'".to_owned()
    } else if is(&["date"]) {
        "'2000-01-01'".to_owned()
    } else if is(&["time"]) {
        "'00:00:00'".to_owned()
    } else if is(&["inet", "cidr"]) {
        format!("'192.0.2.{number}'")
    } else if column.is_exact_number() || is(&["tinyint", "real", "double", "float"]) {
        match column.is_key || name.ends_with("id") {
            true => number.to_string(),
            false => u8::from(SUPPLIES.iter().any(|part| name.contains(part))).to_string(),
        }
    } else if dialect == Dialect::Postgres && type_name.is_empty() {
        // The type is not modeled. A number is valid input for more types than a word is.
        format!("'{number}'")
    } else {
        let length = type_name
            .split(['(', ')'])
            .nth(1)
            .and_then(|n| n.parse().ok());
        let text = format!("{name} {number}");
        match length.is_some_and(|length: usize| length < text.len()) {
            true => format!("'{number}'"),
            false => catalog::literal(&text),
        }
    }
}

/// Splits a statement into words, numbers, strings and single symbols. Names lose their quotes.
pub(super) fn tokens(sql: &str, dialect: Dialect) -> Vec<String> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(c) = sql[at..].chars().next() {
        let is_part = |d: char| d.is_alphanumeric() || d == '_' || (d == '.' && c.is_numeric());
        let length = sql[at..].find(|d| !is_part(d)).unwrap_or(sql.len() - at);
        let end = skip_quoted_or_comment(sql, at, dialect);
        let end = end.unwrap_or(at + length.max(c.len_utf8()));
        if matches!(c, '"' | '`') {
            tokens.push(unquote(&sql[at..end], c));
        } else if !c.is_whitespace() {
            tokens.push(sql[at..end].to_owned());
        }
        at = end;
    }
    tokens
}

pub(super) fn mentions(tokens: &[String], name: &str) -> bool {
    tokens.iter().any(|token| token.eq_ignore_ascii_case(name))
}

/// Returns the literals that the `WHERE` clause of a statement requires a column to equal.
fn compared_values<'t>(tokens: &'t [String], column: &str) -> Vec<&'t String> {
    let start = tokens.iter().position(|t| t.eq_ignore_ascii_case("where"));
    let condition = &tokens[start.unwrap_or(tokens.len())..];
    let is_literal = |token: &String| {
        token.starts_with(|c: char| c == '\'' || c.is_ascii_digit())
            || mentions(std::slice::from_ref(token), "true")
    };
    let found = condition.windows(3).filter(|window| {
        window[0].eq_ignore_ascii_case(column) && window[1] == "=" && is_literal(&window[2])
    });
    found.map(|window| &window[2]).collect()
}
