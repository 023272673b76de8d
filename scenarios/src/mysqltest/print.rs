//! Results as the tester prints them.

use rowlock_model::{DbError, ErrorClass, QueryResult, Value};

/// How results are printed.
#[derive(Clone, Debug, Default)]
pub(super) struct ResultFormat {
    /// One line a value.
    pub(super) is_vertical: bool,
    /// Rows sorted, for one statement.
    pub(super) is_sorted: bool,
    /// Columns (from 1) with another text in their place, for one statement.
    pub(super) column_replacements: Vec<(usize, String)>,
    /// Texts replaced, for one statement.
    pub(super) text_replacements: Vec<(String, String)>,
}

impl ResultFormat {
    /// Back to what holds for every statement.
    pub(super) fn reset_statement_options(&mut self) {
        self.is_sorted = false;
        self.column_replacements.clear();
        self.text_replacements.clear();
    }

    fn apply_replacements(&self, mut text: String) -> String {
        for (from, to) in &self.text_replacements {
            text = text.replace(from, to);
        }
        text
    }

    /// A result set.
    pub(super) fn rows(&self, reply: &QueryResult) -> String {
        let names: Vec<&str> = reply.columns.iter().map(|c| &*c.name).collect();
        let mut rows: Vec<Vec<String>> = Vec::new();
        for row in reply.rows.iter() {
            let mut values: Vec<String> = row.iter().map(text).collect();
            for (column, text) in &self.column_replacements {
                if let Some(value) = column.checked_sub(1).and_then(|i| values.get_mut(i)) {
                    value.clone_from(text);
                }
            }
            rows.push(values);
        }
        let mut lines: Vec<String> = Vec::new();
        if self.is_vertical {
            for row in &rows {
                lines.extend(names.iter().zip(row).map(|(n, v)| format!("{n}\t{v}\n")));
            }
            return self.apply_replacements(lines.concat());
        }
        lines.extend(rows.iter().map(|row| row.join("\t") + "\n"));
        if self.is_sorted {
            lines.sort();
        }
        self.apply_replacements(names.join("\t") + "\n" + &lines.concat())
    }

    /// `ERROR 23000: ...`
    pub(super) fn error(&self, error: &DbError) -> String {
        let (state, message) = match error.class {
            ErrorClass::ConnectionLost => ("HY000", "Lost connection to server during query"),
            _ => (error.sqlstate(), &*error.message),
        };
        self.apply_replacements(format!("ERROR {state}: {message}\n"))
    }

    /// Other text of this statement.
    pub(super) fn text(&self, text: &str) -> String {
        self.apply_replacements(text.to_owned())
    }
}

/// A value as the text protocol sends it.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Bool(b) => i64::from(*b).to_string(),
        value => value.to_string(),
    }
}
