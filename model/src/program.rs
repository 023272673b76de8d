//! The settings and the reports of an unmodified program that runs as a process.

use std::sync::Arc;
use std::time::Duration;

use crate::{Column, QueryResult, Row, Value};

/// The name of the step in which a program reports an event, and of the event that monitors get.
pub const REPORT_STEP: &str = "report";

/// The name of the step in which a program calls an HTTP service, and of the event that monitors get
/// unless the method is `GET`. Its values are a line that describes the call, such as `POST /charges
/// {"amount": 5}`, and the `Idempotency-Key` header or `NULL`.
pub const CALL_STEP: &str = "call";

/// The name of the step in which a program's sleep ends.
pub const WAKE_STEP: &str = "wake up";

/// The name of the step in which one of a program's timers expires while the program waits for a
/// reply from the database. The program does not necessarily do anything in response.
pub const TIMER_STEP: &str = "timer";

/// The name of the step in which a program starts later than the others.
pub const START_STEP: &str = "start";

/// How many words of a line that a program reports are available to properties as separate columns,
/// `word1`, `word2` and so on.
pub const REPORT_WORDS_MAX: usize = 12;

/// The resolution to which the time is rounded before a program sees it, in microseconds. The
/// simulated server's clock advances at every reading. Without rounding, a program would see a
/// different time in nearly every interleaving, and its recorded behavior could not be reused.
pub const TIME_GRID: i64 = 10_000;

/// The fraction of a second, in microseconds, at which the simulated clock starts when external
/// programs run.
///
/// The clock advances by single microseconds, and programs add round intervals such as 30 seconds.
/// A timestamp with about this fraction can therefore be recognized as derived from the clock.
pub const START_FRACTION: i64 = 17_000;

/// The time after an HTTP server's last response in which a close still counts as a part of the request. A later
/// close is taken for that of a pool, which keeps its idle connections for 10 s or more by default. Until then,
/// other requests wait for any lock that was left on the connection.
pub const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);

/// Rounds a time of the server down to the [`TIME_GRID`].
pub fn coarse_time(micros: i64) -> i64 {
    micros - (micros - START_FRACTION).rem_euclid(TIME_GRID)
}

/// Options for the supervisor, which controls the clock and the system calls of a program under
/// test on the systems that support it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Supervision {
    /// Whether it may connect to addresses other than Rowlock's.
    pub allow_network: bool,
}

/// Something that a program has done outside the database, and that the pattern of a property may match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reported {
    /// The program has reported this line.
    Line(Arc<str>),
    /// The program has made the HTTP call with this description.
    Call(Arc<str>),
}

/// Presents a reported line as the result of a step, so that properties can refer to it. The one row
/// has the columns `line`, `words`, and `word1` to `word12`, which are empty beyond the last word.
pub fn report_result(line: &str) -> QueryResult {
    let words: Vec<&str> = line.split_whitespace().collect();
    let mut fields = vec![
        ("line".to_owned(), "text", Value::text(line)),
        ("words".to_owned(), "int8", Value::Int(words.len() as i64)),
    ];
    fields.extend((0..REPORT_WORDS_MAX).map(|at| {
        let word = words.get(at).copied().unwrap_or_default();
        (format!("word{}", at + 1), "text", Value::text(word))
    }));
    let columns = fields.iter().map(|(name, type_name, _)| Column {
        name: name.as_str().into(),
        type_name: (*type_name).into(),
    });
    let row: Row = fields.iter().map(|(.., value)| value.clone()).collect();
    QueryResult {
        columns: columns.collect(),
        rows: [row].into(),
        ..QueryResult::tag("REPORT")
    }
}
