//! Decides whether a concurrent run is correct, by comparing it with the *serial runs*, in which
//! the same processes run one after another.
//!
//! A backend (the simulator, or the proxy to a real server) reports what happened as a [`Run`], and
//! never decides what that means. An [`Oracle`] stores the serial runs, and [`judge`] compares a
//! concurrent run with them. `docs/reference/results.md` states the rules for users.
//!
//! The judge is frozen. Its principle is that excusing a difference needs evidence, as does the
//! verdict `violated`, and that the result is otherwise `review`. A change may only make that
//! principle more exact; see `CONTRIBUTING.md`.
//!
//! # Terms
//!
//! - An *actor* is one HTTP request, or one process that is not an HTTP server.
//! - An *answer* is the HTTP response to a request, or the exit status and the standard output of a
//!   process.
//! - An *effect* is an action outside the database, such as sending a mail or calling a payment
//!   service.
//! - The *data* of a run is its changed rows and its effects. Its *outcome* is the data and the
//!   answers.
//! - A *turn* is the work of one actor within a serial run. A serial run is *complete* if every
//!   actor has had its turn. The oracle also stores the state after each earlier turn, as an
//!   incomplete serial run.
//! - A value is *generated* if it differs from run to run even without concurrency, like an
//!   auto-increment key, a UUID or a random token. The oracle needs no knowledge of the schema to
//!   find such values. It compares repetitions of the same serial order, above all the *perturbed
//!   run*, in which the database generates other keys.
//!
//! # Allowances
//!
//! A run passes if its outcome equals that of a serial run. Correct code does not always end like a
//! serial run, so the judge accepts five kinds of difference, which are called *allowances*:
//!
//! - **A request gives way**, which means that it leaves its work undone and tells its client so.
//!   For example, two requests withdraw 10 from a balance of 100 under optimistic locking. One gets
//!   204, the other gets 409, and the balance is 90. The run is compared with the serial run that
//!   has only the first request.
//! - **A job leaves its work to another.** For example, two copies of a scheduled job call
//!   `pg_try_advisory_lock`. The one that does not get the lock exits with status 0 and writes
//!   nothing. The run is compared with the serial run that has only the other copy.
//! - **A `DELETE` is repeated.** For example, two requests `DELETE /posts/1` both get 204, although
//!   the second gets 404 in a serial run. The rows must still be those of a complete serial run.
//! - **A process crashes or pauses.** A crashed process counts as having run either fully or not at
//!   all. For example, a transfer that is rolled back passes, but one that has only debited the
//!   first account does not. Nor does a process count as not having run if it has committed its
//!   update, and another process has overwritten that. After a pause, the serial runs with the
//!   same pause between two turns count too, so a coupon may expire during the pause.
//! - **A generated value differs.** For example, it does not matter whether an order gets the key 1
//!   or 2, as long as its items and its response refer to the same key.

mod answer;
mod conflicts;
mod contrast;
mod crashes;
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
mod missing_order;
mod oracle;
mod order;
mod outcome;
mod overwrites;
mod replies;
mod serial;
mod setup;
mod shift;
mod stale;
mod summary;
mod table_accesses;
pub mod tokens;
mod turns;
mod vacuity;
pub mod varying;
mod volatility;
pub mod windows;

use std::sync::Arc;

use rowlock_model::program::{CALL_STEP, REPORT_STEP};
use rowlock_model::{Row, Value};

pub use answer::{Answer, AnswerKind};
pub use contrast::Contrast;
pub use failure::{SerialFailure, output_tail};
pub use ignore::{CACHE_TABLE, Exemption, compared_columns, is_session_table, reads_session};
pub use judge::{Differences, Judgment, judge};
pub use lines::without;
pub use missing_order::MissingOrder;
pub use oracle::{FLAG_REPETITIONS, Oracle};
pub use serial::SerialOutcomes;
pub use setup::setup_error;
pub use stale::{Access, Client};
pub use summary::{Exchange, StatementSummary};
pub use table_accesses::TableAccesses;
pub use turns::{Departure, KnownTurn, TurnPosition, TurnResult, describe_unwritten};
pub use vacuity::{PropertyFacts, SearchFacts, vacuity};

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
    /// A one-line description of the effect, such as `POST /charges {"amount": 5}`.
    pub text: Arc<str>,
    /// Whether the effect is an HTTP call to another service, as opposed to an event that the
    /// process has reported.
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
    /// The name of the process's *group*, which it shares with all identical processes. For
    /// example, `worker-1` and `worker-2` are in the group `worker`.
    pub group: Arc<str>,
    /// How the process has ended. An HTTP server has one answer for each request to which it has
    /// responded instead. The list is empty if the process has crashed, or has not run in an
    /// incomplete serial run.
    pub answers: Vec<Answer>,
    /// The number of the process's committed transactions that wrote a row, even if they stored the
    /// values that the row already had.
    pub writes: u32,
    /// The conflicts and the committed writes of the process's SQL statements. For an HTTP server,
    /// this covers all its requests together, because it is not known which request sent a
    /// statement.
    pub summary: StatementSummary,
}

/// One finished execution of the processes under test: the tables before and after it, the effects
/// outside the database, and how each process ended.
#[derive(Clone, Debug)]
pub struct Run {
    /// The tables before the run.
    pub initial: Arc<[Table]>,
    /// The tables after the run.
    pub tables: Vec<Table>,
    /// The events of all processes, in any order.
    pub events: Vec<Event>,
    /// What each process did, in any order.
    pub processes: Vec<Participant>,
    /// The server's time at the start, in microseconds since 1970-01-01 UTC.
    pub start_micros: i64,
    /// The server's time at the end, in the same unit.
    pub end_micros: i64,
}

impl Run {
    /// Iterates over the answers of all processes and HTTP requests, each with the index of its
    /// process in [`processes`](Self::processes).
    pub fn answers(&self) -> impl Iterator<Item = (usize, &Answer)> {
        let processes = self.processes.iter().enumerate();
        processes.flat_map(|(at, process)| process.answers.iter().map(move |answer| (at, answer)))
    }
}

/// A run in which some or all of the processes have run one after another. The requests of an HTTP
/// server count as processes.
#[derive(Clone, Debug)]
pub struct SerialRun {
    /// The names of the processes or requests that have run, in the order in which they ran. A
    /// process is named by its [group](Participant::group), and a request by its title, such as
    /// `POST /orders`.
    pub order: Vec<Arc<str>>,
    /// Whether every process and request of the case has run. Otherwise, this is the state partway
    /// through a serial order, such as after the first of two requests.
    pub is_complete: bool,
    /// The rows, events and answers at the end of the run.
    pub run: Run,
}

#[cfg(test)]
mod tests;
