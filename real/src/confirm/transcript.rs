//! Records what the processes of a case send in serial runs, and what the server replies, so that
//! the same requests can be sent to a simulator.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::BatchResult;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use crate::halt::{Halt, Interrupt, ProxyError};
use crate::proxy::Proxy;
use crate::proxy::connection::Connection;
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Policy, Purpose};
use crate::proxy::recording::{Entry, TimedEntry, now_micros, take_entries};
use crate::search::run::{distinct_orders, initial_seeds};

/// The options of [`Proxy::record_serial_runs`].
#[derive(Clone, Copy, Debug)]
pub struct RecordingOptions {
    /// The seed of the whole check, from which the seed of each program's random numbers is
    /// derived.
    pub seed: u64,
    /// How long a program may be idle.
    pub program_timeout: Duration,
    /// Whether PostgreSQL avoids hash joins, merge joins and hash aggregation, which return rows in
    /// orders that the simulator does not try.
    pub avoids_hashing: bool,
}

/// One serial run on a server.
#[derive(Clone, Debug)]
pub struct Transcript {
    /// The log of the database's setup, followed by an entry with the initial rows of the tables.
    /// It is empty if the run started from the same state as the previous one.
    pub setup: Vec<TimedEntry>,
    /// The requests of the processes, followed by the final state.
    pub run: Vec<TimedEntry>,
    /// The names that the server gives to itself, its user and its database.
    pub names: Vec<String>,
    /// The label of the process that did not end, if the run stopped at one.
    pub unfinished: Option<Arc<str>>,
}

impl Proxy {
    /// Runs the processes of `case` one after another, and records their requests. If they have at
    /// most six distinct orders, all are run. Otherwise there is one order for each distinct
    /// process or request, in which it comes first.
    ///
    /// # Errors
    /// See [`ProxyError`]. A limit or an interrupt is reported as unsupported.
    pub fn record_serial_runs(
        &mut self,
        case: &Case,
        options: RecordingOptions,
        interrupt: Interrupt<'_>,
    ) -> Result<Vec<Transcript>, ProxyError> {
        let runs = record(&mut self.database, case, options, interrupt);
        self.database.recording.take();
        runs.map_err(Halt::into_error)
    }
}

impl Execution<'_> {
    /// Runs the query of a property.
    fn observe_property(&mut self, sql: &str) -> TimedEntry {
        let start = now_micros();
        let mut result = BatchResult::default();
        match self.observe(sql, &[]) {
            Ok(reply) => result.replies.push(reply),
            Err(error) => result.error = Some(error),
        }
        (Entry::Property(sql.into(), result), start..=now_micros())
    }
}

/// Puts the database into its initial state. Returns the log of the setup, which is empty if the
/// setup did not have to run again.
fn record_setup(
    database: &mut Database,
    case: &Case,
    is_first: bool,
    interrupt: Interrupt<'_>,
) -> Result<Vec<TimedEntry>, Halt> {
    let must_run = is_first || !database.dbms.info().has_templates;
    if must_run {
        database.keeps_setup.set(false);
        database.forget_setup().map_err(Halt::Error)?;
    }
    take_entries(database);
    let start = now_micros();
    database.reset(case, interrupt)?;
    let mut entries = take_entries(database);
    if must_run || !entries.is_empty() {
        let mut requests = entries.iter().filter(|e| matches!(e.0, Entry::Request(_)));
        let start = requests.next_back().map_or(start, |last| *last.1.end());
        entries.push((Entry::SetupScript, start..=now_micros()));
    }
    Ok(entries)
}

/// Runs the serial orders of a case.
fn record(
    database: &mut Database,
    case: &Case,
    options: RecordingOptions,
    interrupt: Interrupt<'_>,
) -> Result<Vec<Transcript>, Halt> {
    let policy = Policy {
        purpose: Purpose::Transcript {
            avoids_hashing: options.avoids_hashing,
        },
        is_serial: true,
        idle_timeout: Some(options.program_timeout),
        controls_timers: true,
        seeds: initial_seeds(case, options.seed),
        ..Policy::default()
    };
    let mut transcripts = Vec::new();
    for order in distinct_orders(case) {
        let mut setup = record_setup(database, case, transcripts.is_empty(), interrupt)?;
        let mut run = Execution::new(database, policy.clone(), interrupt)?;
        let names = run.query(database.dbms.info().identity)?.rows.concat();
        if !setup.is_empty() {
            let start = now_micros();
            setup.push((Entry::Tables(run.tables()?), start..=now_micros()));
        }
        run.start_serial_run(case)?;
        let mut unfinished = None;
        for turn in &order {
            if !run.take_turn(turn)? {
                unfinished = Some(Arc::clone(&case.processes[turn.process].label));
                break;
            }
        }
        // A statement that is still running is not in the transcript, but may yet commit.
        let is_quiet = !run.connections.iter().any(Connection::is_busy);
        let mut entries = take_entries(database);
        for property in case.properties.iter().filter(|_| is_quiet) {
            if let Test::Sql(sql) = &property.test {
                entries.push(run.observe_property(&sql.text));
            }
        }
        let start = now_micros();
        match run.tables() {
            Ok(tables) if is_quiet => entries.push((Entry::Tables(tables), start..=now_micros())),
            // A process has kept a table locked.
            Ok(_) | Err(Halt::Limit(_)) => {}
            Err(halt) => return Err(halt),
        }
        transcripts.push(Transcript {
            setup,
            run: entries,
            names: names.iter().map(ToString::to_string).collect(),
            unfinished,
        });
    }
    Ok(transcripts)
}
