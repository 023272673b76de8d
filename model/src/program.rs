//! The settings and the reports of an unmodified program that runs as a process.

use std::str::FromStr;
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

/// The number of words of a report that have a column of their own.
pub const REPORT_WORDS_MAX: usize = 12;

/// How closely the clocks of a program follow the simulated server's. Each level needs more runs of
/// the program than the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VirtualTime {
    /// The program has real clocks, timers and randomness.
    Off,
    /// Its timers are explored, and its clocks advance only by its own sleeps.
    Timers,
    /// Its wall clock also shows the time that has passed in any other way.
    #[default]
    WallClock,
    /// So does its monotonic clock, and its timers also fire while it awaits a reply.
    Full,
}

impl FromStr for VirtualTime {
    type Err = String;

    fn from_str(text: &str) -> Result<VirtualTime, String> {
        match text {
            "off" => Ok(VirtualTime::Off),
            "timers" => Ok(VirtualTime::Timers),
            "wall-clock" => Ok(VirtualTime::WallClock),
            "full" => Ok(VirtualTime::Full),
            _ => Err(format!(
                "expected `off`, `timers`, `wall-clock` or `full`, found `{text}`"
            )),
        }
    }
}

/// How a program is supervised, where that is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Supervision {
    /// Which of its clocks are virtual.
    pub virtual_time: VirtualTime,
    /// Whether it may connect to addresses other than Rowlock's.
    pub allows_network: bool,
    /// The simulated time after which a worker that only repeats itself counts as finished.
    pub idle_after: Duration,
}

impl Default for Supervision {
    fn default() -> Supervision {
        Supervision {
            virtual_time: VirtualTime::default(),
            allows_network: false,
            idle_after: Duration::from_secs(60),
        }
    }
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
