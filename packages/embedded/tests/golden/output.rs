//! The output of a command and its notation in the scripts.
//!
//! The MySQL and MariaDB scripts share their notation with the recorded transcripts in
//! `sim/tests/innodb`. The PostgreSQL and SQLite scripts use the notation of schedule files.

use std::fmt::Write as _;

use rowlock_embedded::{DbError, Dialect, Outcome, QueryResult, Row, TransactionStatus, Value};
use rowlock_scenarios::harness::StatementResult;

use crate::script::is_innodb;

/// The observable effects of one command. Sessions are identified by name.
#[derive(Clone, Default)]
pub(crate) struct Output {
    /// The status of the statement that the command sent or continued.
    pub(crate) status: Option<Status>,
    /// The result of `waits`.
    pub(crate) waits: Vec<(String, Wait)>,
    /// The result of `locks`.
    pub(crate) locks: Vec<String>,
    /// The blocked statements that completed or paused, in that order.
    pub(crate) resumed: Vec<(String, Status)>,
    /// The delivered notifications, one line each.
    pub(crate) notifications: Vec<String>,
}

/// The state of a statement.
#[derive(Clone)]
pub(crate) enum Status {
    /// The statement completed. MySQL and MariaDB also send an insert ID, which is otherwise 0.
    Done(StatementResult, i64),
    Blocked(Wait),
    /// The statement is paused before this row lock.
    Paused(String),
    /// The statement was not sent, because the previous one of its session is still blocked.
    NotSent,
}

/// A lock wait.
#[derive(Clone, Default)]
pub(crate) struct Wait {
    pub(crate) blockers: Vec<String>,
    /// A description of the requested lock. Only the simulator provides it.
    pub(crate) object: Option<String>,
}

impl Status {
    /// Returns the error of a failed statement.
    pub(crate) fn error(&self) -> Option<&DbError> {
        match self {
            Status::Done(StatementResult::Exec(result), _) => result.as_ref().err(),
            Status::Done(StatementResult::Batch(Ok(batch)), _) => batch.error.as_ref(),
            Status::Done(StatementResult::Batch(Err(error)), _) => Some(error),
            _ => None,
        }
    }

    fn render(&self, dialect: Dialect) -> String {
        match self {
            Status::Done(result, id) if is_innodb(dialect) => innodb_response(result, *id),
            Status::Done(result, _) => response(result),
            Status::Blocked(wait) => wait.render(dialect),
            Status::Paused(before) => format!("pauses before {before}"),
            Status::NotSent => "not sent, because the session is blocked".to_owned(),
        }
    }
}

impl Wait {
    fn render(&self, dialect: Dialect) -> String {
        match (self.blockers.as_slice(), &self.object) {
            ([], None) if !is_innodb(dialect) => "waits".to_owned(),
            ([], Some(object)) => format!("waits ({object})"),
            (blockers, _) => format!("waits for {}", blockers.join(", ")),
        }
    }
}

impl Output {
    /// Returns the status of every statement that this output mentions.
    pub(crate) fn statuses(&mut self) -> impl Iterator<Item = &mut Status> {
        let resumed = self.resumed.iter_mut().map(|(_, status)| status);
        self.status.iter_mut().chain(resumed)
    }

    /// Formats the output as it appears in a script, without the prefix of the command.
    pub(crate) fn render(&self, dialect: Dialect) -> String {
        let mut lines: Vec<String> = self.status.iter().map(|s| s.render(dialect)).collect();
        for (name, wait) in &self.waits {
            let object = wait.object.as_ref().map(|object| format!(" ({object})"));
            let object = object.unwrap_or_default();
            lines.push(format!("{name} {}{object}", wait.render(dialect)));
        }
        lines.extend(self.locks.iter().cloned());
        for (name, status) in &self.resumed {
            let text = status.render(dialect);
            match status {
                _ if !is_innodb(dialect) => {
                    lines.extend(text.lines().map(|line| format!("{name} resumes: {line}")));
                }
                Status::Paused(_) => lines.push(format!("{name} {text}")),
                _ => lines.push(format!("{name} goes on: {text}")),
            }
        }
        lines.extend(self.notifications.iter().cloned());
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

/// Formats a response of PostgreSQL or SQLite.
fn response(result: &StatementResult) -> String {
    match result {
        StatementResult::Exec(Ok(result)) => query_result(result),
        StatementResult::Exec(Err(error)) | StatementResult::Batch(Err(error)) => error_line(error),
        StatementResult::Batch(Ok(batch)) => {
            let mut lines: Vec<String> = batch.replies.iter().map(query_result).collect();
            lines.extend(batch.error.iter().map(error_line));
            let status = match batch.status {
                TransactionStatus::Idle => "(idle)",
                TransactionStatus::InTransaction => "(in transaction)",
                TransactionStatus::Failed => "(failed transaction)",
            };
            lines.push(status.to_owned());
            lines.join("\n")
        }
    }
}

fn query_result(result: &QueryResult) -> String {
    let mut text = String::new();
    for notice in result.notices.iter() {
        let _ = writeln!(text, "{}: {}", notice.severity, notice.message);
    }
    match Outcome::from_result(&Ok(result.clone()))
        .to_string()
        .as_str()
    {
        "ok" => text + &result.tag,
        outcome => text + outcome,
    }
}

fn error_line(error: &DbError) -> String {
    let mut line = format!("error {}: {}", error.code, error.message);
    // Omit the `DETAIL` of a deadlock, which contains process and transaction IDs.
    if let Some(detail) = &error.detail
        && &*error.code != "40P01"
        && !error.is_parser_failure()
    {
        let _ = write!(line, " ({detail})");
    }
    if let Some(position) = error.position.filter(|_| &*error.code == "unsupported") {
        let _ = write!(line, " at {position}");
    }
    line
}

/// Formats a response of MySQL or MariaDB. The insert ID belongs to its last result.
fn innodb_response(result: &StatementResult, insert_id: i64) -> String {
    let (results, error) = match result {
        StatementResult::Exec(Ok(result)) => (std::slice::from_ref(result), None),
        StatementResult::Exec(Err(error)) | StatementResult::Batch(Err(error)) => {
            (&[][..], Some(error))
        }
        StatementResult::Batch(Ok(batch)) => (&batch.replies[..], batch.error.as_ref()),
    };
    let mut parts = Vec::new();
    for (index, result) in results.iter().enumerate() {
        let is_last = error.is_none() && index + 1 == results.len();
        parts.push(innodb_result(result, if is_last { insert_id } else { 0 }));
    }
    parts.extend(error.map(|error| format!("ERROR {} {}", error.code, error.message)));
    parts.join(" ; ")
}

fn innodb_result(result: &QueryResult, insert_id: i64) -> String {
    if !result.columns.is_empty() {
        let rows: Vec<String> = result.rows.iter().map(innodb_row).collect();
        return format!("rows [{}]", rows.join(", "));
    }
    let mut text = format!("ok {}", result.affected);
    if insert_id != 0 {
        let _ = write!(text, " last_id={insert_id}");
    }
    if !result.notices.is_empty() {
        let _ = write!(text, " warn={}", result.notices.len());
    }
    text
}

fn innodb_row(row: &Row) -> String {
    let value = |value: &Value| match value {
        Value::Null => "null".to_owned(),
        Value::Text(text) => format!("\"{text}\""),
        Value::Int(number) => number.to_string(),
        Value::Decimal(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        other => format!("{other:?}"),
    };
    let values: Vec<String> = row.iter().map(value).collect();
    format!("[{}]", values.join(", "))
}
