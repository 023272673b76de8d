//! Converts values, rows, statements and conditions into the types of a story.

use rowlock_engine::trace::{FailedTest, Term};
use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::{Verb, tokens};
use rowlock_model::story::{
    Act, Cell, Condition, Datum, InnerStatement, Moment, Operand, OtherRow, Reply, Sent,
};
use rowlock_model::value::civil;
use rowlock_model::{Dialect, Outcome, QueryResult, Row, Value};

use super::run::{Call, Routine};
use super::statements::source;
use super::subject::Narrator;

const SECOND: i64 = 1_000_000;

/// The distance from the run up to which a timestamp is given relative to it, in microseconds.
const NEAR: u64 = 400 * civil::DAY_MICROS.unsigned_abs();

/// The number of other rows that are listed for one statement.
const RELATED_MAX: usize = 3;

/// Parses a timestamp in UTC or without a time zone, such as `2026-01-31T12:00:00.5Z`, as drivers send it.
fn parse_timestamp(text: &str) -> Option<i64> {
    let mut zones = ["Z", "+00:00", "+0000", "+00"].into_iter();
    let text = zones
        .find_map(|zone| text.strip_suffix(zone))
        .unwrap_or(text);
    let (date, time) = text.trim_end().split_once([' ', 'T'])?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let fields = date.split('-').chain(time.split(':'));
    let fields: Option<Vec<u16>> = fields.map(|field| field.parse().ok()).collect();
    let [year, month @ 1..=12, day @ 1..=31, hour, minute, second] = fields?[..] else {
        return None;
    };
    fraction.parse::<u32>().ok()?;
    let micros: i64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;
    let seconds = (i64::from(hour) * 60 + i64::from(minute)) * 60 + i64::from(second);
    let days = civil::days(year.into(), month.into(), day.into());
    Some(days * civil::DAY_MICROS + seconds * SECOND + micros)
}

/// Returns whether a statement has a timestamp among its constants or arguments, or a number that is large enough to
/// be the time since 1970.
pub(super) fn has_time(statement: &Statement, dialect: Dialect) -> bool {
    let args = statement.args.iter().map(Value::to_string);
    let words = tokens(&statement.sql, dialect).map(|word| word.trim_matches('\'').to_owned());
    let mut all = words.chain(args);
    all.any(|it| parse_timestamp(&it).is_some() || it.parse().is_ok_and(|number: f64| number > 1e9))
}

fn literal(value: &Value) -> Datum {
    Datum::Literal(match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Decimal(_) => {
            value.to_string()
        }
        _ => format!("'{}'", value.to_string().replace('\'', "''")),
    })
}

fn is_timestamp(term: &Term) -> bool {
    let values = match term {
        Term::Column(_, value) | Term::Value(value, _) => std::slice::from_ref(value),
        Term::List(items) => &items[..],
    };
    values
        .iter()
        .any(|it| matches!(it, Value::Timestamp(_) | Value::TimestampTz(_)))
}

impl Narrator<'_> {
    pub(super) fn moment(&self, step: usize) -> Moment {
        let micros = self
            .run
            .log
            .steps
            .get(step)
            .map_or(self.origin, |it| it.micros);
        Moment {
            step,
            micros: micros - self.origin,
        }
    }

    fn offset(&self, micros: i64) -> Option<i64> {
        let offset = micros.checked_sub(self.origin)?;
        (self.run.log.is_complete && offset.unsigned_abs() < NEAR).then_some(offset)
    }

    pub(super) fn datum(&self, value: &Value) -> Datum {
        let micros = match value {
            Value::Timestamp(micros) | Value::TimestampTz(micros) => Some(*micros),
            Value::Text(text) => parse_timestamp(text),
            _ => None,
        };
        let offset = micros.and_then(|micros| self.offset(micros));
        offset.map_or_else(|| literal(value), Datum::Micros)
    }

    /// Returns the name of a column of a stored row, or `None` if the column has been dropped.
    pub(super) fn column(&self, table: u32, row: &Row, at: usize) -> Option<String> {
        match self.run.log.tables.columns(table) {
            columns if columns.len() != row.len() => Some(format!("column {}", at + 1)),
            columns => columns.get(at).filter(|name| !name.is_empty()).cloned(),
        }
    }

    pub(super) fn cells_at(
        &self,
        table: u32,
        row: &Row,
        positions: impl IntoIterator<Item = usize>,
    ) -> Vec<Cell> {
        let cell = |at| {
            Some(Cell {
                column: self.column(table, row, at)?,
                value: self.datum(row.get(at)?),
            })
        };
        positions.into_iter().filter_map(cell).collect()
    }

    pub(super) fn cells(&self, table: u32, row: &Row) -> Vec<Cell> {
        self.cells_at(table, row, 0..row.len())
    }

    pub(super) fn table_name(&self, table: u32) -> String {
        let name = self.run.log.tables.name(table);
        name.unwrap_or("an unknown table").to_owned()
    }

    pub(super) fn result_cells(&self, result: &QueryResult, values: &Row) -> Vec<Cell> {
        let cells = result.columns.iter().zip(values.iter());
        Vec::from_iter(cells.map(|(column, value)| Cell {
            column: column.name.to_string(),
            value: self.datum(value),
        }))
    }

    pub(super) fn sent(&self, call: &Call<'_>) -> Sent {
        // A driver that puts its arguments into the text would otherwise show the date of the check.
        let relative = |token: &str| {
            let offset = self.offset(parse_timestamp(
                token.strip_prefix('\'')?.strip_suffix('\'')?,
            )?)?;
            Some(format!("<{:+} s>", (offset / 1_000) as f64 / 1e3))
        };
        let with_relative_times = |sql: &str| -> String {
            let words = tokens(sql, self.run.log.dialect);
            words
                .map(|it| relative(it).unwrap_or_else(|| it.to_owned()))
                .collect()
        };
        Sent {
            id: call.id,
            sql: with_relative_times(&call.statement.sql),
            prepared: call
                .resolved
                .as_ref()
                .map(|it| with_relative_times(&it.sql)),
            args: call
                .statement
                .args
                .iter()
                .map(|arg| self.datum(arg))
                .collect(),
            source: call.source.as_deref().cloned(),
        }
    }

    pub(super) fn act(&self, call: &Call<'_>) -> Act {
        Act {
            at: self.moment(call.start),
            worker: call.worker().to_owned(),
            statement: self.sent(call),
        }
    }

    pub(super) fn inner(&self, routine: Routine<'_>) -> Option<InnerStatement> {
        let routine = routine?;
        let frame = self.locator.and_then(|locator| locator(routine));
        Some(InnerStatement {
            function: routine.name.to_string(),
            sql: routine.body.get(routine.span.clone())?.to_owned(),
            source: frame.as_ref().map(source),
        })
    }

    pub(super) fn reply(&self, call: &Call<'_>) -> Reply {
        let last = match call.outcome {
            Some(Outcome::Done(result)) => result,
            Some(Outcome::Failed(error)) => return Reply::Error(error.message.to_string()),
            _ => return Reply::Missing,
        };
        // The last statement of a batch is often its `COMMIT`.
        let is_write = |result: &QueryResult| Verb::of_tag(&result.tag).is_write();
        let mut results = self.run.log.steps[call.end].results.iter();
        let telling = results.rfind(|result| !result.columns.is_empty() || is_write(result));
        match telling.unwrap_or(last) {
            result if !result.columns.is_empty() => Reply::Rows {
                count: result.rows.len(),
                first: result
                    .rows
                    .first()
                    .map_or_else(Vec::new, |it| self.result_cells(result, it)),
            },
            result if is_write(result) => Reply::Affected(result.affected),
            _ => Reply::Done,
        }
    }

    pub(super) fn conditions(&self, table: u32, row: &Row, tests: &[FailedTest]) -> Vec<Condition> {
        Vec::from_iter(tests.iter().map(|test| {
            // Two texts are compared letter by letter, so their order need not be that of the times in them.
            let has_timestamp = std::iter::once(&test.left)
                .chain(&test.right)
                .any(is_timestamp);
            let datum = |value: &Value| {
                if has_timestamp {
                    self.datum(value)
                } else {
                    literal(value)
                }
            };
            let operand = |term: &Term| match term {
                Term::Column(at, value) => Operand::Column(Cell {
                    column: self.column(table, row, *at).unwrap_or_default(),
                    value: datum(value),
                }),
                Term::Value(value, columns) => Operand::Value {
                    value: datum(value),
                    columns: self.cells_at(table, row, columns.iter().copied()),
                },
                Term::List(items) => Operand::List(items.iter().map(datum).collect()),
            };
            // The simulators describe `NOT done` as `done IS FALSE`, but that test is never NULL.
            let (operator, right) = match test.operator.as_deref() {
                Some("IS FALSE") if test.is_null => {
                    let value = literal(&Value::Bool(false));
                    let columns = Vec::new();
                    (
                        Some("=".to_owned()),
                        Some(Operand::Value { value, columns }),
                    )
                }
                _ => (test.operator.clone(), test.right.as_ref().map(operand)),
            };
            Condition {
                is_null: test.is_null,
                left: operand(&test.left),
                operator,
                right,
            }
        }))
    }

    /// Returns some rows besides `chain` that a call has examined: those that it has read, and those in the other
    /// tables that it has scanned. Rows that `writer` has written last come first.
    pub(super) fn related(
        &self,
        call: &Call<'_>,
        chain: usize,
        writer: Option<&str>,
    ) -> Vec<OtherRow> {
        let run = self.run;
        let is_read = |other: usize| call.reads.iter().any(|(read, _)| *read == other);
        let is_examined = |other: &usize| {
            let table = run.chains[*other].table;
            let is_scanned = call.scans.iter().any(|(scan, _)| scan.table == table);
            *other != chain && (is_read(*other) || (is_scanned && table != run.chains[chain].table))
        };
        let examined = (0..run.chains.len()).filter(is_examined);
        let mut rows = Vec::from_iter(examined.filter_map(|other| {
            let write = run.last_write(other, call.start);
            Some((other, run.version(other, call.start)?, write))
        }));
        rows.sort_by_key(|(other, _, write)| {
            let is_by_writer = write.is_some_and(|it| Some(run.calls[it.call].worker()) == writer);
            std::cmp::Reverse((is_by_writer, is_read(*other), write.map(|it| it.step)))
        });
        Vec::from_iter(
            rows.into_iter()
                .take(RELATED_MAX)
                .map(|(other, row, write)| OtherRow {
                    table: self.table_name(run.chains[other].table),
                    cells: self.cells(run.chains[other].table, row),
                    written: write.map(|write| self.act(&run.calls[write.call])),
                }),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_timestamps_in_utc_are_parsed() {
        assert_eq!(parse_timestamp("1970-01-01T00:01:00.5Z"), Some(60_500_000));
        assert_eq!(parse_timestamp("1970-01-01 00:00:01+00:00"), Some(SECOND));
        assert_eq!(parse_timestamp("1970-01-01 00:00:01.5+02:00"), None);
        assert_eq!(parse_timestamp("1970-01-01 00:00:01-05"), None);
        assert_eq!(parse_timestamp("job 1"), None);
    }
}
