//! Formats query results as mysqltest prints them.

use rowlock_model::{DbError, ErrorClass, QueryResult, Value};

/// The output options set by mysqltest commands.
#[derive(Clone, Debug, Default)]
pub(super) struct ResultFormat {
    /// Whether to print one value per line (`vertical_results`).
    pub(super) is_vertical: bool,
    /// Whether to sort the rows of the next statement (`sorted_result`).
    pub(super) is_sorted: bool,
    /// Replacement text by column number, starting at 1, for the next statement (`replace_column`).
    pub(super) column_replacements: Vec<(usize, String)>,
    /// Text substitutions for the next statement (`replace_result`).
    pub(super) text_replacements: Vec<(String, String)>,
}

impl ResultFormat {
    /// Clears the options that apply to a single statement.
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

    /// Formats a result set.
    pub(super) fn rows(&self, result: &QueryResult) -> String {
        let names: Vec<&str> = result.columns.iter().map(|c| &*c.name).collect();
        let mut rows: Vec<Vec<String>> = Vec::new();
        for row in result.rows.iter() {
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

    /// Formats an error as `ERROR 23000: ...`.
    pub(super) fn error(&self, error: &DbError) -> String {
        let (state, message) = match error.class {
            ErrorClass::ConnectionLost => ("HY000", "Lost connection to server during query"),
            _ => (error.sqlstate(), &*error.message),
        };
        self.apply_replacements(format!("ERROR {state}: {message}\n"))
    }

    /// Applies the current substitutions to other output of the statement.
    pub(super) fn text(&self, text: &str) -> String {
        self.apply_replacements(text.to_owned())
    }
}

/// Formats a value as the text protocol does.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Bool(b) => i64::from(*b).to_string(),
        value => value.to_string(),
    }
}
