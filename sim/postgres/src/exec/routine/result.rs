//! Executes the `RETURN` statements of PL/pgSQL, and converts their values to the result type.

use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::parse::plpgsql::{Fragment, RowSource};
use rowlock_sql_postgres::plan::query::OutputColumn;
use rowlock_sql_postgres::plan::routine::{Returns, Routine};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::types::composite::RowType;

use super::Origin;
use super::frame::{Datum, Frame, Record};
use super::step::TypedValue;
use crate::exec::{Exec, Flow, Stop};

impl Exec<'_> {
    pub(super) fn exec_return(
        &mut self,
        frame: &mut Frame<'_>,
        value: Option<&Fragment>,
    ) -> Result<(), Stop> {
        let Some(value) = value else {
            let must = !matches!(frame.routine.returns, Returns::Void | Returns::Rows(_))
                && frame.routine.outputs.is_empty();
            if must {
                return Err(
                    DbError::postgres("42601", "missing expression at or near \";\"").into(),
                );
            }
            return Ok(());
        };
        if let Some(record) = frame.row_variable(value) {
            frame.state.returned = Some((record, Type::Record));
            return Ok(());
        }
        let TypedValue { value, ty } = self.eval_fragment(frame, value)?;
        frame.state.returned = Some((Datum::Value(value), ty));
        Ok(())
    }

    pub(super) fn return_next(
        &mut self,
        frame: &mut Frame<'_>,
        value: Option<&Fragment>,
    ) -> Result<(), Stop> {
        let Returns::Rows(columns) = &frame.routine.returns else {
            return Err(DbError::postgres(
                "42804",
                "cannot use RETURN NEXT in a non-SETOF function",
            )
            .into());
        };
        let columns = Arc::clone(columns);
        let row: Row = match value {
            None => {
                let outputs = &frame.routine.outputs;
                let values = outputs.iter().map(|(name, _)| frame.output(name));
                values.collect()
            }
            Some(text) => match frame.row_variable(text) {
                Some(Datum::Record(record)) => {
                    let record = record.unwrap_or(Record {
                        columns: Arc::clone(&columns),
                        row: None,
                        is_anonymous: false,
                    });
                    let from: Vec<Type> = record.columns.iter().map(|c| c.ty).collect();
                    let nulls: Row = vec![Value::Null; columns.len()].into();
                    let row = record.row.unwrap_or(nulls);
                    check_defined_columns(
                        frame.routine,
                        &from,
                        "wrong record type supplied in RETURN NEXT",
                    )?;
                    self.coerce_result_row(&row, &from, &columns)?
                }
                _ => {
                    let TypedValue { value, ty } = self.eval_fragment(frame, text)?;
                    match (ty, &columns[..]) {
                        (Type::Row(row), _) if has_columns(row, &columns) => {
                            row.values(&value).into()
                        }
                        (Type::Row(_) | Type::Record, [_, _, ..]) => {
                            let feature = "RETURN NEXT of a row of another type";
                            return Err(DbError::unsupported(feature, None).into());
                        }
                        _ => self.coerce_result_row(&[value].into(), &[ty], &columns)?,
                    }
                }
            },
        };
        self.output.add(interrupt::size_of_row(&row))?;
        frame.state.rows.push(row);
        Ok(())
    }

    /// Returns the result of a function that returns a single row, or `None` if it returned NULL.
    pub(super) fn returned_row(&mut self, frame: &Frame<'_>) -> Result<Option<Row>, Stop> {
        let Returns::Row(columns) = &frame.routine.returns else {
            unreachable!("only called for functions that return a row")
        };
        if !frame.routine.outputs.is_empty() {
            let outputs = frame.routine.outputs.iter();
            let values = outputs.map(|(name, _)| frame.output(name));
            return Ok(Some(values.collect()));
        }
        match &frame.state.returned {
            Some((Datum::Record(None) | Datum::Value(Value::Null), _)) => Ok(None),
            Some((Datum::Record(Some(record)), _)) => {
                let Some(row) = &record.row else {
                    return Ok(Some(vec![Value::Null; columns.len()].into()));
                };
                let from: Vec<Type> = record.columns.iter().map(|c| c.ty).collect();
                check_defined_columns(
                    frame.routine,
                    &from,
                    "returned record type does not match expected record type",
                )?;
                self.coerce_result_row(row, &from, columns).map(Some)
            }
            Some((Datum::Value(value), Type::Row(row))) if has_columns(*row, columns) => {
                Ok(Some(row.values(value).into()))
            }
            Some((Datum::Value(_), Type::Row(row))) => {
                let message = "returned record type does not match expected record type";
                let from: Vec<Type> = row.fields().map(|(_, ty)| ty).collect();
                check_defined_columns(frame.routine, &from, message)?;
                Err(DbError::postgres("42804", message).into())
            }
            Some((Datum::Value(_), Type::Record)) => {
                Err(DbError::unsupported("RETURN of a row that is not a variable", None).into())
            }
            Some((Datum::Value(_), _)) => Err(DbError::postgres(
                "42804",
                "cannot return non-composite value from function returning composite type",
            )
            .into()),
            None => Err(super::errors::no_return().into()),
        }
    }

    fn coerce_result_row(
        &mut self,
        row: &Row,
        from: &[Type],
        columns: &[OutputColumn],
    ) -> Result<Row, Stop> {
        if row.len() != columns.len() {
            return Err(DbError::postgres(
                "42804",
                "structure of query does not match function result type",
            )
            .into());
        }
        let mut values = Vec::with_capacity(columns.len());
        for ((value, from), column) in row.iter().zip(from).zip(columns) {
            values.push(self.coerce_for_assignment(value, *from, column.ty.into())?);
        }
        Ok(values.into())
    }

    pub(super) fn return_query(
        &mut self,
        frame: &mut Frame<'_>,
        rows: &RowSource,
    ) -> Result<(), Stop> {
        let Returns::Rows(columns) = &frame.routine.returns else {
            return Err(DbError::postgres(
                "42804",
                "cannot use RETURN QUERY in a non-SETOF function",
            )
            .into());
        };
        let columns = Arc::clone(columns);
        let (planned, values) = self.rows_plan(frame, rows)?;
        let mut found = Vec::new();
        self.run_nested_plan(
            &planned,
            &values,
            Origin::of_fragment(frame.routine, rows.fragment()),
            &mut |_, row| {
                found.push(row);
                Ok(Flow::Continue)
            },
        )?;
        let from: Vec<Type> = planned.plan.columns.iter().map(|c| c.ty).collect();
        check_defined_columns(
            frame.routine,
            &from,
            "structure of query does not match function result type",
        )?;
        frame.set_found(!found.is_empty());
        frame.state.row_count = found.len() as u64;
        for row in found {
            let row = self.coerce_result_row(&row, &from, &columns)?;
            self.output.add(interrupt::size_of_row(&row))?;
            frame.state.rows.push(row);
        }
        Ok(())
    }
}

/// Returns whether the fields of a row type have the types of `columns`.
fn has_columns(row: RowType, columns: &[OutputColumn]) -> bool {
    row.fields()
        .map(|(_, ty)| ty)
        .eq(columns.iter().map(|column| column.ty))
}

/// Returns 42804 with `message` unless a function that returns `record` has produced exactly the types of
/// its column definition list.
fn check_defined_columns(routine: &Routine, from: &[Type], message: &str) -> Result<(), DbError> {
    let (Returns::Row(columns) | Returns::Rows(columns), true) =
        (&routine.returns, routine.returns_any_record)
    else {
        return Ok(());
    };
    let mut pairs = from.iter().zip(columns.iter()).zip(1..);
    let detail = match pairs.find(|((from, to), _)| **from != to.ty) {
        Some(((from, to), number)) => format!(
            "Returned type {from} does not match expected type {} in column {number}.",
            to.ty
        ),
        None if from.len() == columns.len() => return Ok(()),
        None => format!(
            "Number of returned columns ({}) does not match expected column count ({}).",
            from.len(),
            columns.len()
        ),
    };
    Err(DbError::postgres("42804", message).with_detail(detail))
}
