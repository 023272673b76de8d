//! Converts between UTC and the session's time zone (MySQL manual, "MySQL Server Time Zone
//! Support").
//!
//! A `TIMESTAMP` column is stored in UTC, while expressions see it in the session's time zone. Rows
//! and index bounds are therefore converted whenever they pass between the executor and the engine.
//! Only fixed offsets are modeled, so the conversion preserves order.

use rowlock_model::Value;

use super::Executor;
use super::eval::{Env, Frame, eval};
use super::storage::{Stop, Storage};
use crate::catalog::{Column, Table};
use crate::functions::{self, Function, zone};
use crate::plan::expr::{Comparison, Expr};
use crate::plan::query::{KeyCondition, RangeEntry, RangeKind};
use crate::types::DeclaredType;
use crate::value::as_datetime;

/// Returns whether the values of a column are stored in UTC.
pub fn is_timestamp(column: &Column) -> bool {
    matches!(column.ty, DeclaredType::Timestamp(_))
}

/// Adds `by_micros` to the `TIMESTAMP` columns of a row of `table`.
pub fn shift_row(table: &Table, values: &mut [Value], by_micros: i64) {
    for (column, value) in table.columns.iter().zip(values) {
        if is_timestamp(column) {
            shift(value, by_micros);
        }
    }
}

/// Adds `by_micros` to a value that is a valid date or datetime.
fn shift(value: &mut Value, by_micros: i64) {
    if by_micros != 0
        && !value.is_null()
        && let Some(micros) = as_datetime(value)
    {
        *value = Value::Timestamp(micros + by_micros);
    }
}

/// Evaluates `UNIX_TIMESTAMP(x)` or `FROM_UNIXTIME(x)` in the session's time zone.
pub(super) fn convert_unix_time<E: Env>(
    function: Function,
    mut args: Vec<Value>,
    env: &E,
) -> Result<Value, Stop> {
    let offset = env.eval_settings().utc_offset_micros;
    if function == Function::UnixTimestamp {
        shift(&mut args[0], -offset);
    }
    let mut value = functions::call(function, &args, env.dialect())?;
    if function == Function::FromUnixtime {
        shift(&mut value, offset);
    }
    Ok(value)
}

impl<S: Storage> Executor<'_, S> {
    /// Converts the operands of an index condition to the form in which its column is stored.
    pub(super) fn stored_bounds(
        &self,
        entry: &RangeEntry,
        condition: &KeyCondition,
        mut values: Vec<Value>,
    ) -> Result<Vec<Value>, Stop> {
        let is_temporal = |by: Comparison| matches!(by, Comparison::DateTime);
        let mut arms = condition.union.iter().flatten();
        if is_temporal(condition.by) || arms.any(|arm| is_temporal(arm.by)) {
            values.iter().try_for_each(zone::reject_suffix)?;
        }
        let offset = self.storage.eval_settings().utc_offset_micros;
        let (RangeKind::Table(table), true) = (&entry.kind, offset != 0) else {
            return Ok(values);
        };
        let is_converted = |column: usize| is_timestamp(&table.columns[column]);
        let comparisons = condition.union.iter().flatten();
        let operands = comparisons
            .filter(|c| is_converted(c.column))
            .flat_map(|c| c.operands.clone());
        for at in operands {
            shift(&mut values[at], -offset);
        }
        if condition.column.is_some_and(is_converted) {
            values.iter_mut().for_each(|value| shift(value, -offset));
        }
        Ok(values)
    }

    /// Evaluates the default of a column. A constant default of a `TIMESTAMP` column is in UTC.
    pub(super) fn default_value(
        &mut self,
        column: &Column,
        default: &Expr,
        frame: &Frame<'_>,
    ) -> Result<Value, Stop> {
        let mut value = eval(default, frame, self)?;
        if is_timestamp(column) && matches!(default, Expr::Const(_)) {
            shift(&mut value, self.storage.eval_settings().utc_offset_micros);
        }
        Ok(value)
    }
}
