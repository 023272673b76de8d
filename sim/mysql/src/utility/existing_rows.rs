//! Converts the existing rows of a table to the definition that `ALTER TABLE` gives it, and validates
//! them against that definition. Unique keys are validated when their indexes are built.

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, ForeignKey, Table};
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::plan::Alter;
use rowlock_sql_mysql_sqlite::types::DeclaredType;
use rowlock_sql_mysql_sqlite::value::parse_numeric_prefix;

use super::algorithm::SHORT_MAX;
use crate::database::MySql;
use crate::errors;
use crate::session::sql_mode::SqlMode;

/// A change of a table's definition, as it concerns the rows.
pub(super) struct Conversion<'a> {
    pub session: SessionId,
    /// The new definition.
    pub table: &'a Table,
    /// The former definition of each column, or `None` for a new column.
    pub old_columns: Vec<Option<&'a Column>>,
    /// Whether the server copies the rows rather than change the table in place.
    pub is_copy: bool,
}

/// Returns error 1265 (`WARN_DATA_TRUNCATED`).
fn truncated(column: &Column, row: usize) -> DbError {
    let message = format!("Data truncated for column '{}' at row {row}", column.name);
    errors::mysql(1265, "01000", message)
}

/// Returns whether the server copies the bytes of the string `value` from column `old` to column
/// `new` and must cut some off. That is error 1265 instead of 1406, even for trailing spaces.
fn cuts_bytes(old: &Column, new: &Column, value: &Value) -> bool {
    use DeclaredType::{Binary, Char, Varbinary, Varchar};
    // The length prefixes must be of the same size.
    let (short_max, from, to) = match (&old.ty, &new.ty) {
        (Char(from), Char(to)) | (Binary(from), Binary(to)) => (u32::MAX, *from, *to),
        (Varbinary(from), Varbinary(to)) => (255, *from, *to),
        (Varchar(from), Varchar(to)) => match new.collation.charset() {
            "utf8mb4" => (SHORT_MAX, *from, *to),
            "utf8mb3" => (85, *from, *to),
            _ => (255, *from, *to),
        },
        _ => return false,
    };
    let length = match value {
        Value::Text(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    };
    old.collation == new.collation
        && (from <= short_max) == (to <= short_max)
        && length > to as usize
}

/// Returns MariaDB's error 1292 if a string is not entirely a number of the kind that `ty` holds.
fn malformed_number(ty: &DeclaredType, value: &Value) -> Option<DbError> {
    let text = value.as_str()?;
    let is_number = || parse_numeric_prefix(text).1;
    let (kind, is_valid) = match ty {
        DeclaredType::Int { .. } => ("INTEGER", text.trim().parse::<i128>().is_ok()),
        DeclaredType::Decimal { .. } => ("DECIMAL", is_number()),
        DeclaredType::Float | DeclaredType::Double => ("DOUBLE", is_number()),
        _ => return None,
    };
    let message = format!("Truncated incorrect {kind} value: '{text}'");
    (!is_valid).then(|| errors::mysql(1292, "22007", message))
}

/// Returns whether the simulator can store what the servers put in place of an invalid value of a
/// type outside strict mode. It has no zero date and no empty `ENUM` value.
fn has_fallback(ty: &DeclaredType) -> bool {
    use DeclaredType::{Date, DateTime, Enum, Json, Time, Timestamp};
    !matches!(
        ty,
        Date | DateTime(_) | Time(_) | Timestamp(_) | Enum(_) | Json
    )
}

fn unsupported_change(column: &Column, what: &str) -> DbError {
    let feature = format!("ALTER TABLE that {what} in column '{}'", column.name);
    DbError::unsupported(feature, None)
}

impl MySql {
    /// Converts rows whose values are already in the order of the new columns.
    ///
    /// # Errors
    /// Returns the server's error for the first row that does not fit. Outside strict mode, a value
    /// that does not fit its column is replaced, with a warning.
    pub(super) fn convert_rows(
        &mut self,
        conversion: &Conversion<'_>,
        rows: &mut [(Row, u64)],
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        let Conversion { session, table, .. } = *conversion;
        for (number, (row, _)) in (1..).zip(rows) {
            let mut values = row.to_vec();
            for (at, old) in conversion.old_columns.iter().enumerate() {
                if let Some(old) = *old {
                    let columns = (old, &table.columns[at]);
                    values[at] =
                        self.convert_value(conversion, columns, &values[at], number, warnings)?;
                }
            }
            if conversion.is_copy {
                self.evaluate_for_ddl(session, |executor| {
                    executor.validate_row(table, &mut values, number)
                })?;
            }
            *row = values.into();
        }
        Ok(())
    }

    /// Converts the value that row `number` has in a column whose definition changes from `old` to
    /// `new`.
    fn convert_value(
        &mut self,
        conversion: &Conversion<'_>,
        (old, new): (&Column, &Column),
        value: &Value,
        number: usize,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<Value, DbError> {
        let settings = &self.store.session(conversion.session).settings;
        let is_strict = settings.sql_mode.is_strict();
        let keeps_zero = settings.sql_mode.contains(SqlMode::NO_AUTO_VALUE_ON_ZERO);
        if new.auto_increment
            && !old.auto_increment
            && (value.is_null() || (*value == Value::Int(0) && !keeps_zero))
        {
            return Err(unsupported_change(
                new,
                "replaces NULL or 0 with an AUTO_INCREMENT value",
            ));
        }
        if value.is_null() {
            return self.convert_null(conversion, new, number, warnings);
        }
        if old.ty == new.ty && old.collation == new.collation {
            return Ok(value.clone());
        }
        let mut value = value.clone();
        if let DeclaredType::Enum(labels) = &old.ty
            && new.ty.is_number()
        {
            let position = labels.iter().position(|l| Some(&**l) == value.as_str());
            value = Value::Int(position.map_or(0, |at| at as i64 + 1));
        }
        let flavor = self.store.flavor;
        let coerce =
            |strict| coerce_for_storage(new, value.clone(), strict, number, flavor.dialect());
        let malformed = malformed_number(&new.ty, &value).filter(|_| flavor.is_mariadb());
        let can_replace = has_fallback(&new.ty) && malformed.is_none();
        let error = match (malformed, coerce(true)) {
            (Some(error), _) => error,
            _ if cuts_bytes(old, new, &value) => truncated(new, number),
            (None, Ok(value)) => return Ok(value),
            (None, Err(error)) => error,
        };
        if is_strict || new.ty == DeclaredType::Json {
            return Err(error);
        }
        if !can_replace {
            return Err(unsupported_change(new, "replaces an invalid value"));
        }
        let replacement = coerce(false)?;
        let warning = match &*error.code {
            "1406" => truncated(new, number),
            _ => error,
        };
        let code = warning.code.parse().unwrap_or(0);
        warnings.push((code, warning.message.to_string()));
        Ok(replacement)
    }

    /// Converts the NULL that row `number` has in a column with the new definition `column`.
    fn convert_null(
        &mut self,
        conversion: &Conversion<'_>,
        column: &Column,
        number: usize,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<Value, DbError> {
        if column.not_null.is_none() {
            return Ok(Value::Null);
        }
        if !conversion.is_copy && !self.store.flavor.is_mariadb() {
            return Err(errors::invalid_use_of_null());
        }
        let error = truncated(column, number);
        let settings = &self.store.session(conversion.session).settings;
        // A `TIMESTAMP` gets the current time in every mode.
        if settings.sql_mode.is_strict() && !matches!(column.ty, DeclaredType::Timestamp(_)) {
            return Err(error);
        }
        if !has_fallback(&column.ty) {
            return Err(unsupported_change(column, "replaces NULL"));
        }
        warnings.push((1265, error.message.to_string()));
        let without_default = Column {
            default: None,
            ..column.clone()
        };
        self.new_column_value(conversion.session, &without_default)
    }

    /// Checks the foreign keys that `actions` add to `table` against its converted rows, and rejects
    /// a new type for a column of a key that stays.
    pub(super) fn validate_foreign_keys(
        &self,
        conversion: &Conversion<'_>,
        old_table: &Table,
        actions: &[Alter],
        rows: &[(Row, u64)],
    ) -> Result<(), DbError> {
        let Conversion { session, table, .. } = *conversion;
        if !self.store.session(session).settings.foreign_key_checks || table.temporary {
            return Ok(());
        }
        let stays = |key: &&ForeignKey| old_table.foreign_keys.iter().any(|k| k.name == key.name);
        let own_keys = table.foreign_keys.iter().filter(stays);
        let own_columns: Vec<usize> = own_keys.flat_map(|key| key.columns.clone()).collect();
        let children = self.store.schema().child_tables(&old_table.name);
        let is_referenced = |column: &Column| {
            children.iter().any(|(child, at)| {
                let key = &child.table.foreign_keys[*at];
                let is_dropped = child.table.id == old_table.id
                    && table.foreign_keys.iter().all(|k| k.name != key.name);
                let mut names = key.parent_columns.iter();
                !is_dropped && names.any(|name| name.eq_ignore_ascii_case(&column.name))
            })
        };
        for (at, (old, new)) in conversion
            .old_columns
            .iter()
            .zip(&table.columns)
            .enumerate()
        {
            if let Some(old) = *old
                && old.ty != new.ty
                && !self.is_storage_compatible(old, new)
                && (own_columns.contains(&at) || is_referenced(old))
            {
                return Err(unsupported_change(new, "changes the type of a foreign key"));
            }
        }
        for action in actions {
            if let Alter::AddForeignKey(key) = action
                && !rows.iter().all(|(row, _)| self.store.has_parent(key, row))
            {
                let message = "Cannot add or update a child row: a foreign key constraint fails";
                return Err(errors::mysql(1452, "23000", message));
            }
        }
        Ok(())
    }
}
