//! The settings and the reports of an unmodified program that runs as a process.

use crate::{Column, QueryResult, Row, Value};

/// The name of the step in which a program reports an event, and of the event that monitors get.
pub const REPORT_STEP: &str = "report";

/// The name of the step in which a program calls an HTTP service, and of the event that monitors get
/// unless the method is `GET`. Its values are a line that describes the call, such as `POST /charges
/// {"amount": 5}`, and the `Idempotency-Key` header or `NULL`.
pub const CALL_STEP: &str = "call";

/// The name of the step in which a program's sleep ends.
pub const WAKE_STEP: &str = "wake up";

/// The name of the step in which a timer of a program expires while it waits for a reply. The
/// program may have no reaction to it.
pub const TIMER_STEP: &str = "timer";

/// The name of the step in which a program starts later than the others.
pub const START_STEP: &str = "start";

/// The number of words of a report that have a column of their own.
pub const REPORT_WORDS_MAX: usize = 12;

/// The resolution of the time that a program is given, in microseconds. The server's clock ticks at
/// every reading, so its exact value differs in nearly every interleaving.
pub const TIME_GRID: i64 = 10_000;

/// The fraction of a second at which the clock starts when programs run, in microseconds. The clock
/// ticks in microseconds and programs add round offsets, so the fraction marks a timestamp as derived
/// from the clock.
pub const START_FRACTION: i64 = 17_000;

/// Rounds a time of the server down to the [`TIME_GRID`].
pub fn coarse_time(micros: i64) -> i64 {
    micros - (micros - START_FRACTION).rem_euclid(TIME_GRID)
}

/// How a program is supervised, where that is possible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Supervision {
    /// Whether it may connect to addresses other than Rowlock's.
    pub allow_network: bool,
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
