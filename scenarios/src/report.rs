//! Turns the lines that external programs report, and their calls to HTTP services, into the events of
//! properties.

use std::sync::Arc;

use rowlock_model::program::{CALL_STEP, REPORT_STEP, report_result};
use rowlock_model::{QueryResult, Value};

use crate::expr::EvalError;
use crate::scenario::Event;
use crate::script::{ActionResult, PropertyEvent};

/// Something that a program did outside the database, and that properties can refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// It reported this line.
    Line(Arc<str>),
    /// It made an HTTP call other than `GET`, with this description and idempotency key.
    Call(Arc<str>, Option<Arc<str>>),
}

impl Report {
    /// Returns the report that a process has emitted under `name`, if it is one.
    pub fn from_emitted(name: &str, values: &[Value]) -> Option<Report> {
        match (name, values) {
            (REPORT_STEP, [Value::Text(line)]) => Some(Report::Line(line.clone())),
            (CALL_STEP, [Value::Text(line), Value::Text(key)]) => {
                Some(Report::Call(line.clone(), Some(key.clone())))
            }
            (CALL_STEP, [Value::Text(line), _]) => Some(Report::Call(line.clone(), None)),
            _ => None,
        }
    }

    /// Returns the idempotency key. Reports with equal keys count once.
    pub fn key(&self) -> Option<&Arc<str>> {
        match self {
            Report::Line(_) => None,
            Report::Call(_, key) => key.as_ref(),
        }
    }

    /// Returns the ways to divide the report into words. The body of a call can also count as one
    /// word, even if it is empty, or as none.
    fn readings(&self) -> Vec<QueryResult> {
        let line = match self {
            Report::Line(line) => return vec![report_result(line)],
            Report::Call(line, _) => line,
        };
        let mut parts = line.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let with_words = |count: i64, third: &str| {
            let mut result = report_result(&format!("{method} {path}"));
            let fields = result.columns.iter().zip(result.rows[0].iter());
            let row = fields.map(|(column, value)| match &*column.name {
                "line" => Value::Text(line.clone()),
                "words" => Value::Int(count),
                "word3" => Value::text(third),
                _ => value.clone(),
            });
            result.rows = [row.collect()].into();
            result
        };
        vec![with_words(3, body), with_words(2, ""), report_result(line)]
    }
}

/// Returns those of a program's `events` that occur when its instance `process` makes `report`.
///
/// # Errors
/// Fails if an expression cannot be evaluated.
pub fn events_of_report(
    events: &[Event],
    process: &str,
    report: &Report,
) -> Result<Vec<PropertyEvent>, EvalError> {
    let readings = report.readings().into_iter();
    let results: Vec<_> = readings.map(|row| ActionResult::Exec(Ok(row))).collect();
    let named = events
        .iter()
        .filter(|event| event.steps.iter().any(|s| **s == *REPORT_STEP));
    named
        .filter_map(|event| {
            let eval = |result| event.eval_for_actor(process, REPORT_STEP, result);
            results.iter().find_map(|result| eval(result).transpose())
        })
        .collect()
}
