//! Decides the result of a concurrent run by comparing its *outcome* with those of the *serial runs*, in
//! which the processes run one after another.
//!
//! The outcome is the final rows, the effects, and the answer of each *actor*, which is a request or a
//! process. A backend reports these facts as [`Run`]s, and never decides what they mean. An [`Oracle`]
//! holds the serial runs. It needs no knowledge of the schema, and learns which values are generated from
//! runs of the same order that disagree on them. [`judge`] applies the rules, which
//! `docs/reference/results.md` states for users.

mod answer;
mod contrast;
mod describe;
mod draws;
mod failure;
mod fences;
mod form;
mod ignore;
mod judge;
mod lines;
mod masks;
mod matching;
mod migration;
mod oracle;
mod order;
mod outcome;
mod overwrites;
mod serial;
mod setup;
mod shift;
mod stale;
mod summary;
pub mod tokens;
mod turns;
mod vacuity;
pub mod varying;
mod volatility;
pub mod windows;

use std::sync::Arc;

use rowlock_model::program::{CALL_STEP, REPORT_STEP};
use rowlock_model::{Row, Value};

pub use answer::{Answer, AnswerKind, is_call};
pub use contrast::Contrast;
pub use failure::{SerialFailure, output_tail};
pub use ignore::{CACHE_TABLE, Exemption, compared_columns, is_session_table, reads_session};
pub use judge::{Differences, Judgment, judge};
pub use lines::without;
pub use oracle::Oracle;
pub use serial::SerialOutcomes;
pub use setup::setup_error;
pub use stale::{Access, Client};
pub use summary::{Exchange, StatementSummary};
pub use turns::{Departure, KnownTurn, TurnPosition, TurnResult, describe_unwritten};
pub use vacuity::{SearchFacts, vacuity};

/// The committed rows of a table, in any order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Table {
    /// Its name, without quotes. A schema other than the default one precedes it, with a dot.
    pub name: Arc<str>,
    /// The names of its columns.
    pub columns: Arc<[Arc<str>]>,
    /// Its rows.
    pub rows: Vec<Row>,
}

/// An effect of a process outside the database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Event {
    /// A description on one line.
    pub text: Arc<str>,
    /// Whether it is a call to a service.
    pub is_call: bool,
    /// The `Idempotency-Key` of a call. Calls with an equal key count once.
    pub idempotency_key: Option<Arc<str>>,
}

impl Event {
    /// Converts an event that a process has emitted with this name and these values.
    pub fn new(name: &str, values: &[Value]) -> Event {
        let (text, key) = match (name, values) {
            (REPORT_STEP, [Value::Text(line)]) => (Arc::clone(line), None),
            (CALL_STEP, [Value::Text(line), key]) => (Arc::clone(line), key.as_str()),
            _ => {
                let words = values.iter().map(|value| format!(" {value}"));
                ((name.to_owned() + &words.collect::<String>()).into(), None)
            }
        };
        Event {
            text,
            is_call: name == CALL_STEP,
            idempotency_key: key.map(Arc::from),
        }
    }
}

/// What one process did in a run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Participant {
    /// The name that it shares with the processes that are identical to it.
    pub group: Arc<str>,
    /// Its answer, or one for each request that it has answered if it is an HTTP server. A process that
    /// has crashed, or that a serial run lacks, has none.
    pub answers: Vec<Answer>,
    /// The number of its commits that wrote a row, even with an equal value. It matters only whether
    /// this is 0.
    pub writes: u32,
    /// The effects of its statements. The statements of a server belong to no particular request.
    pub summary: StatementSummary,
}

/// A run that has ended.
#[derive(Clone, Debug)]
pub struct Run {
    /// The tables before the run.
    pub initial: Arc<[Table]>,
    /// The tables after the run.
    pub tables: Vec<Table>,
    /// The events of all processes, in any order.
    pub events: Vec<Event>,
    /// The processes, in any order.
    pub processes: Vec<Participant>,
    /// The server's time at the start, in microseconds since 1970-01-01 UTC.
    pub start_micros: i64,
    /// The server's time at the end, in the same unit.
    pub end_micros: i64,
}

impl Run {
    /// Returns the answer of each actor, with the index of its process.
    pub fn answers(&self) -> impl Iterator<Item = (usize, &Answer)> {
        let processes = self.processes.iter().enumerate();
        processes.flat_map(|(at, process)| process.answers.iter().map(move |answer| (at, answer)))
    }
}

/// A run in which some or all of the processes have run one after another. The requests of an HTTP
/// server count as processes.
#[derive(Clone, Debug)]
pub struct SerialRun {
    /// The group of each process, or the title of each request, in the order in which they ran.
    pub order: Vec<Arc<str>>,
    /// Whether all of them ran.
    pub is_complete: bool,
    /// The outcome.
    pub run: Run,
}

#[cfg(test)]
mod tests;
