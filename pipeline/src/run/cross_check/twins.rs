//! Sends the requests that were recorded on a real server to several simulators, and compares the
//! replies.
//!
//! These simulators are called *twins*. They differ only in what a server is free to choose: the
//! time at which a request reads the clock, random values, session IDs and query plans. Anything
//! that the twins disagree on is generated or unspecified, such as the result of `now()`. The
//! server must match them in everything else.
//!
//! A few twins cannot cover every possible choice. If a mismatch could be due to a choice that no
//! twin made, it is only a *doubt*. A doubt ends the comparison of the run, but is not reported as
//! an error of the simulator.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::omission::SMALLEST_SIZES;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::{interrupt, setup, splitmix};
use rowlock_model::plan::PlanChoice;
use rowlock_model::sql_text::Verb;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Outcome, QueryResult, Row, ServerVersion,
};
use rowlock_real::confirm::Transcript;
use rowlock_real::proxy::{Entry, Exchange, Table, TimedEntry};
use rowlock_reports::layout::truncate;
use rowlock_scenarios::Case;
use rowlock_scenarios::replay::{Comparison, describe};
use rowlock_wire::replay::{Replayed, Replayer};

use super::branches::Branches;
use super::rows::{Results, shape};
use crate::database;
use crate::run::Outlines;

/// The number of simulators, each with different clock readings and random values but with the
/// default query plans, that must all agree before a mismatch with the real server is reported.
const TWINS_MAX: usize = 12;

/// The maximum number of alternative query plans that are tried in order to explain a mismatch with
/// the real server.
const PLANS_MAX: usize = 24;

/// The codes with which a sandboxed server denies what only a superuser may do.
const DENIALS: [&str; 6] = ["42501", "1044", "1142", "1143", "1227", "1419"];

/// This and the next two constants are reasons why a mismatch with the real server may not be an
/// error of the simulator. In a message, each follows the quoted statement.
const VARIES: &str = "depends on the clock, on a random value or on the query plan";
const UNORDERED: &str =
    "may depend on the order of rows or on a known difference between the simulator and the server";
const GENERATED: &str = "may depend on a value that the server generated";

/// The reason why a run is not compared to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The simulator is wrong.
    Differs(Box<Difference>),
    /// The comparison is inconclusive for this reason. The real server and the simulator may both
    /// be right, but their states may have diverged, so the rest of the run cannot be compared.
    Doubt(String),
}

/// A statement that has another outcome on the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// The label of the process that got the reply, or a description such as `a property`.
    pub(super) actor: String,
    pub(super) sql: String,
    pub(super) real: Outcome,
    pub(super) simulated: Outcome,
    /// Whether the differing reply would be acceptable in itself, like that of `SELECT version()`,
    /// and is reported only because the program then sent different statements.
    pub(super) is_branch: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} gets `{}` on the server, but `{}` on the simulator, for `{}`",
            self.actor,
            one_line(&describe(&self.real, &self.simulated), 300),
            one_line(&describe(&self.simulated, &self.real), 300),
            one_line(&self.sql, 1_000)
        )?;
        if self.is_branch {
            f.write_str(", and later sends other statements")?;
        }
        Ok(())
    }
}

impl Stop {
    /// Keeps a difference only if it repeats `earlier`, the difference that a previous run on the
    /// real server showed. Otherwise the server's own result varies between runs, and the
    /// difference becomes an inconclusive [`Stop::Doubt`].
    pub(super) fn if_recurring(self, earlier: &Difference) -> Stop {
        let Stop::Differs(later) = &self else {
            return self;
        };
        let mut comparison = Comparison::for_programs(&[], "");
        let recurs = match (&earlier.real, &later.real) {
            (Outcome::Done(a), Outcome::Done(b)) => {
                shape(a) == shape(b) && comparison.pair_rows(&a.rows, &b.rows).is_some()
            }
            (a, b) => comparison.outcomes_match(a, b),
        };
        // The same mismatch in the number of rows also counts as a repetition, because the rows
        // themselves may contain generated values that differ in each run.
        let counts = |difference: &Difference| match (&difference.real, &difference.simulated) {
            (Outcome::Done(real), Outcome::Done(own)) => Some([shape(real), shape(own)]),
            _ => None,
        };
        let has_same_counts = counts(later).is_some_and(|[real, simulated]| real != simulated)
            && counts(later) == counts(earlier);
        if recurs || has_same_counts || (earlier.is_branch && later.is_branch) {
            self
        } else {
            doubt(
                &later.sql,
                "gives a different result in each run on the real server",
            )
        }
    }
}

/// The simulators that follow one run of the real server. They differ only in their clock readings,
/// random values, session IDs and query plans.
struct Twins<'a> {
    case: &'a Case,
    /// See [`Transcript::names`].
    names: &'a [String],
    all: Vec<Replayer>,
    /// The number of recorded entries, such as requests, that have been followed since the setup.
    entries: i64,
    is_loading: bool,
    /// The number of statements that had the same result and used a table, a sequence or a lock.
    compared: u64,
    /// The texts of the requests that may have changed the state of a table or a session.
    writers: BTreeSet<Arc<str>>,
    /// Set once the state or the inputs of every simulator may differ from the real server's for a
    /// legitimate reason, which it describes. Any later mismatch is then inconclusive.
    doubt: Option<&'static str>,
    branches: Branches,
}

/// The result of comparing the runs of a case.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The number of statements that had the same result.
    pub(super) statements: u64,
    /// The first mismatch that is an error of the simulator or, if there is none, the first reason
    /// why a run could not be compared to its end.
    pub(super) stop: Option<Stop>,
}

/// A request, with the replies of the server and of each twin.
#[derive(Clone, Copy)]
struct Replies<'a> {
    /// The label of the process that got the reply, or a description such as `a property`.
    actor: &'a str,
    sql: &'a str,
    real: &'a BatchResult,
    simulated: &'a [Replayed],
}

impl Replies<'_> {
    fn difference(&self, [real, simulated]: [Outcome; 2]) -> Difference {
        Difference {
            actor: self.actor.to_owned(),
            sql: self.sql.to_owned(),
            real,
            simulated,
            is_branch: false,
        }
    }
}

fn one_line(text: &str, length_max: usize) -> String {
    // A password could not be recognized once it is truncated.
    let text = crate::sanitize::mask(text);
    truncate(
        &Vec::from_iter(text.split_whitespace()).join(" "),
        length_max,
    )
}

fn doubt(sql: &str, reason: &str) -> Stop {
    Stop::Doubt(format!("`{}` {reason}", one_line(sql, 60)))
}

/// Returns whether an error depends on timing or on the session's privileges, rather than on the
/// SQL.
fn is_circumstantial(error: &DbError) -> bool {
    use ErrorClass::{Cancelled, ConnectionLost, Contention, Deadlock, Serialization};
    [
        Cancelled,
        ConnectionLost,
        Contention,
        Deadlock,
        Serialization,
    ]
    .contains(&error.class)
        || DENIALS.contains(&&*error.code)
}

/// Returns whether a statement returns rows, or counts those that it writes.
fn has_rows(result: &QueryResult) -> bool {
    Verb::of_tag(&result.tag).is_write() || !result.columns.is_empty()
}

impl<'a> Twins<'a> {
    /// Creates `count` simulators, and runs the recorded setup of `run` on each of them.
    fn load(
        case: &'a Case,
        version: ServerVersion,
        run: &'a Transcript,
        count: usize,
    ) -> Result<Twins<'a>, Stop> {
        let start = run.setup.first().map_or(0, |(_, period)| *period.start());
        let create = |number: usize| {
            let engine = database::direct(version);
            Replayer::new(engine, start - 2_000_000, number)
        };
        let all: Result<_, DbError> = (0..count).map(create).collect();
        let mut twins = Twins {
            case,
            names: &run.names,
            all: all.map_err(|error| Stop::Doubt(error.to_string()))?,
            entries: 0,
            is_loading: true,
            compared: 0,
            writers: BTreeSet::new(),
            doubt: None,
            branches: Branches::default(),
        };
        twins
            .all
            .iter_mut()
            .for_each(|twin| twin.engine.set_loading(true));
        twins.follow(&run.setup)?;
        Ok(twins)
    }

    /// Returns copies of these simulators, which have run the setup, for following one run. For
    /// each of `plans`, it adds another copy of the first simulator that uses that alternative
    /// query plan.
    fn start(&self, plans: &[PlanChoice]) -> Twins<'a> {
        let copy = |twin: &Replayer, plans: &[PlanChoice]| {
            let mut twin = twin.copy();
            twin.engine.set_loading(false);
            twin.engine.use_plans(plans);
            twin
        };
        let others = plans.chunks(1).map(|plan| copy(&self.all[0], plan));
        Twins {
            all: Vec::from_iter(self.all.iter().map(|twin| copy(twin, &[])).chain(others)),
            is_loading: false,
            compared: 0,
            // The rows that the setup wrote have already been compared, so its statements cannot
            // explain a later mismatch.
            writers: BTreeSet::new(),
            doubt: None,
            branches: Branches::default(),
            ..*self
        }
    }

    /// Sets the clock of each simulator before a request. `period` is the time in microseconds
    /// during which the real server executed the request. Each simulator gets a different time in
    /// or near that period, so that they disagree on any result that depends on the clock.
    fn set_clocks(&mut self, period: &RangeInclusive<i64>) {
        let start = *period.start();
        let end = *period.end().max(period.start());
        self.entries += i64::from(!self.is_loading);
        for (number, twin) in self.all.iter_mut().enumerate() {
            let micros = match (number, self.is_loading) {
                (1, _) | (5, true) => end,
                // These clocks are off by whole seconds, so that the simulators also disagree on a
                // time or a duration that is rounded.
                (2, _) => start - 1_000_000,
                (3, _) => end + 1_000_000,
                (4, false) => end + self.entries * 1_000_000,
                (6..TWINS_MAX, _) => {
                    let random = splitmix::nth(start.unsigned_abs() + number as u64) >> 1;
                    start + random as i64 % (end - start + 1)
                }
                _ => start,
            };
            let now = twin.engine.now_micros();
            twin.engine.set_now_micros(micros.max(now));
        }
    }

    fn each(&mut self, run: impl FnMut(&mut Replayer) -> Replayed) -> Vec<Replayed> {
        self.all.iter_mut().map(run).collect()
    }

    fn follow(&mut self, entries: &[TimedEntry]) -> Result<(), Stop> {
        let failed =
            |what: &str, error: &DbError| Stop::Doubt(format!("{what}: {}", error.message));
        for (entry, period) in entries {
            interrupt::poll_now().map_err(|error| failed("the simulator stopped", &error))?;
            self.set_clocks(period);
            match entry {
                Entry::Open(number, bytes) => self.all.iter_mut().try_for_each(|twin| {
                    let error = twin.open(*number).err().or_else(|| {
                        let opening = twin.send(*number, bytes);
                        self.branches.add_opening(&opening, self.case.database);
                        opening.error
                    });
                    error.map_or(Ok(()), |error| {
                        Err(failed("a session cannot be opened", &error))
                    })
                })?,
                Entry::Close(number) => self.all.iter_mut().for_each(|twin| twin.close(*number)),
                Entry::Request(exchange) => self.follow_request(exchange)?,
                Entry::SetupStep(script) => self
                    .run_script(script)
                    .map_err(|error| failed("the setup fails", &error))?,
                Entry::SetupScript => {
                    if let Some(script) = &self.case.setup {
                        self.run_script(&script.text)
                            .map_err(|error| failed("the setup fails", &error))?;
                    }
                }
                Entry::Property(sql, real) => {
                    let simulated = &self.each(|twin| twin.query(sql));
                    let actor = "a property";
                    self.compare(
                        Replies {
                            actor,
                            sql,
                            real,
                            simulated,
                        },
                        false,
                    )?;
                }
                Entry::Tables(tables) => tables.iter().try_for_each(|t| self.compare_table(t))?,
            }
        }
        Ok(())
    }

    /// Runs a script of the setup on every twin.
    fn run_script(&mut self, script: &str) -> Result<(), DbError> {
        let all = [script.to_owned()];
        let mut twins = self.all.iter_mut();
        twins.try_for_each(|twin| setup::run(&mut twin.engine, script, &all))
    }

    fn follow_request(&mut self, exchange: &Exchange) -> Result<(), Stop> {
        let sql = exchange.sql.as_deref().unwrap_or("the end of a statement");
        if exchange.has_waited {
            return Err(doubt(sql, "waits for a lock"));
        }
        let simulated = &self.each(|twin| twin.send(exchange.connection, &exchange.bytes));
        let first = &simulated[0];
        self.branches.add(exchange, first, self.case.database);
        let has_written = first
            .trace
            .iter()
            .any(|e| matches!(e, TraceEvent::Write { .. }));
        if has_written || first.results.iter().any(|result| result.columns.is_empty()) {
            self.writers.extend(first.requests.iter().cloned());
        }
        if has_written && self.has_unordered_join(first) {
            self.doubt = Some(UNORDERED);
        }
        let mut real = exchange.result.clone();
        // A request that only fetches more rows from a portal executes nothing. Its rows belong to
        // an earlier request, and are not compared here.
        real.replies.retain(|_| exchange.executes);
        let actor = &*exchange.actor;
        let real = &real;
        self.compare(
            Replies {
                actor,
                sql,
                real,
                simulated,
            },
            true,
        )?;
        self.compared += u64::from(exchange.executes && first.has_shared_access);
        Ok(())
    }

    /// Sends the requests of a recorded run to the simulators, and compares the replies. If
    /// `outlines` is given, also checks that a differing reply has not made a program send other
    /// statements than it did in the search.
    fn follow_run(&mut self, run: &Transcript, outlines: Option<&Outlines>) -> Result<(), Stop> {
        self.follow(&run.run)?;
        let departure = outlines
            .filter(|_| run.unfinished.is_none())
            .and_then(|all| {
                self.branches
                    .find_departure(self.case, all, &mut self.all[0])
            });
        match (departure, self.doubt) {
            (None, _) => Ok(()),
            (Some(difference), Some(reason)) => Err(doubt(&difference.sql, reason)),
            (Some(difference), None) => Err(Stop::Differs(Box::new(difference))),
        }
    }

    /// Compares the rows of a table, in the columns that the simulator models.
    fn compare_table(&mut self, table: &Table) -> Result<(), Stop> {
        let engine = &self.all[0].engine;
        let is_named =
            |name: &String| name.trim_start_matches("ONLY ").replace(['"', '`'], "") == *table.name;
        let Some(name) = engine.tables().into_iter().find(is_named) else {
            return Ok(());
        };
        let sql = &format!("SELECT {} FROM {name}", engine.select_list(&name)).into();
        let simulated = &self.each(|twin| twin.query(sql));
        let Some(first) = simulated[0].results.first() else {
            return Ok(());
        };
        let position = |name| table.columns.iter().position(|column| column == name);
        let positions = first.columns.iter().map(|column| position(&column.name));
        let Some(positions) = positions.collect::<Option<Vec<usize>>>() else {
            return Ok(());
        };
        let select = |row: &Row| positions.iter().map(|at| row[*at].clone()).collect();
        let real = &BatchResult {
            replies: vec![QueryResult {
                rows: table.rows.iter().map(select).collect(),
                affected: first.affected.min(table.rows.len() as u64),
                ..first.clone()
            }],
            ..BatchResult::default()
        };
        let actor = "a query of the final rows";
        self.compare(
            Replies {
                actor,
                sql,
                real,
                simulated,
            },
            false,
        )
    }

    /// Compares the real server's reply to one request with the replies of the simulators.
    /// `is_for_process` is whether a process gets the reply. A process may send generated values
    /// back in later requests, so each simulator must then learn which of its own values correspond
    /// to them.
    fn compare(&mut self, replies: Replies<'_>, is_for_process: bool) -> Result<(), Stop> {
        let Replies {
            sql,
            real,
            simulated,
            ..
        } = replies;
        let first = &simulated[0];
        if real.error.is_some() || first.error.is_some() {
            return self.compare_errors(replies);
        }
        if first.results.is_empty() && real.replies.iter().any(has_rows) {
            return Err(doubt(sql, "cannot be sent to the simulator"));
        }
        for (at, own) in first
            .results
            .iter()
            .enumerate()
            .filter(|(_, result)| has_rows(result))
        {
            let all = Vec::from_iter(simulated.iter().map(|twin| twin.results.get(at)));
            // The proxy does not decode a `COPY`, and a portal that is suspended has no tag.
            let is_whole = |result: &&QueryResult| {
                let is_suspended = result.tag.is_empty() && self.case.database == Dialect::Postgres;
                real.replies.len() == first.results.len()
                    && &*result.tag != "COPY"
                    && !(is_suspended && result.rows.len() < own.rows.len())
            };
            let Some(result) = real.replies.get(at).filter(is_whole) else {
                if all
                    .iter()
                    .any(|other| other.is_none_or(|r| r.rows != own.rows))
                {
                    self.doubt = Some(GENERATED);
                }
                continue;
            };
            let results = Results::new(result, own, &all);
            if results.is_match() {
                if is_for_process && !results.learn(&mut self.all) {
                    self.doubt = Some(GENERATED);
                }
                continue;
            }
            // A query that uses no table, sequence or lock describes the server itself, like the
            // version queries of drivers. Its reply may differ, as may a reply during the setup
            // and the size of a table.
            if is_for_process
                && (!first.has_shared_access || self.is_loading || self.has_read_size(first))
            {
                let outcomes = results.differing().map(Outcome::Done);
                self.branches.add_mismatch(replies.difference(outcomes));
                continue;
            }
            let reason = if !results.is_unanimous() {
                Some(VARIES)
            } else if results.has_server_name(self.names) {
                Some(GENERATED)
            } else {
                let is_choice = shape(result) == shape(own) && self.has_unordered_join(first);
                (is_choice || results.is_permutation()).then_some(UNORDERED)
            };
            return Err(self.judge(replies, reason, results.differing().map(Outcome::Done)));
        }
        Ok(())
    }

    fn compare_errors(&mut self, replies: Replies<'_>) -> Result<(), Stop> {
        let real = replies.real;
        let first = &replies.simulated[0];
        let code = |error: &Option<DbError>| error.as_ref().map(|error| error.code.clone());
        if code(&real.error) == code(&first.error) {
            return Ok(());
        }
        let outcome = |error: &Option<DbError>, results: &[QueryResult]| match error {
            Some(error) => Outcome::Failed(error.clone()),
            None => Outcome::Done(results.last().cloned().unwrap_or_default()),
        };
        let outcomes = [
            outcome(&real.error, &real.replies),
            outcome(&first.error, &first.results),
        ];
        if real.error.is_some() && first.error.is_some() && !first.has_shared_access {
            self.branches.add_mismatch(replies.difference(outcomes));
            return Ok(());
        }
        let reason = if replies
            .simulated
            .iter()
            .any(|twin| code(&twin.error) != code(&first.error))
        {
            Some(VARIES)
        } else if first
            .error
            .iter()
            .any(|error| error.class == ErrorClass::Unsupported)
        {
            Some("is not supported by the simulator")
        } else {
            // The server may lack an extension or a setting that the simulator has.
            let is_local = real.error.is_some() && !first.has_shared_access;
            (is_local || real.error.iter().chain(&first.error).any(is_circumstantial))
                .then_some("fails for a reason such as timing, privileges or a missing extension")
        };
        Err(self.judge(replies, reason, outcomes))
    }

    /// Returns whether a request has read the size of a table, which the simulator only estimates.
    fn has_read_size(&self, replayed: &Replayed) -> bool {
        let omissions = self.all[0].engine.omissions().into_iter();
        omissions
            .filter(|omission| omission.restriction == SMALLEST_SIZES)
            .filter_map(|omission| omission.request)
            .any(|sql| replayed.requests.contains(&sql))
    }

    /// Returns whether a request made more than one scan, as a join does, on a database other than
    /// PostgreSQL. The order of the resulting rows is unspecified, and the MySQL simulator does not
    /// offer the other orders as alternative plans.
    fn has_unordered_join(&self, replayed: &Replayed) -> bool {
        let scans = replayed
            .trace
            .iter()
            .filter(|event| matches!(event, TraceEvent::Scan(_)));
        self.case.database != Dialect::Postgres && scans.count() > 1
    }

    /// Decides whether a mismatch with the real server is an error of the simulator
    /// ([`Stop::Differs`]) or may have a legitimate cause ([`Stop::Doubt`]). `reason` is such a
    /// cause that the caller has already found in the replies.
    fn judge(&self, replies: Replies<'_>, reason: Option<&str>, outcomes: [Outcome; 2]) -> Stop {
        let engine = &self.all[0].engine;
        let matters = |sql: &str| {
            self.writers.contains(sql) || replies.simulated[0].requests.iter().any(|r| **r == *sql)
        };
        // An alternative plan that cannot be forced on a server represents any order of a hash
        // table or of an unstable sort, so the server may have used an order that no simulator did.
        let is_open = |plan: &PlanChoice| !plan.is_forcible() && plan.sql().is_some_and(matters);
        let mut known = engine
            .applied_differences()
            .into_iter()
            .flat_map(|d| d.requests);
        let is_unordered = engine.alternative_plans().iter().any(is_open)
            || known.any(|sql| sql.is_none_or(|sql| matters(&sql)));
        let reads_internals = engine
            .observations()
            .iter()
            .any(|o| matches!(o.observed, Observed::Activity | Observed::Identifiers));
        let reason = reason
            .or(self.doubt)
            .or(is_unordered.then_some(UNORDERED))
            .or(reads_internals.then_some(GENERATED));
        match reason {
            Some(reason) => doubt(replies.sql, reason),
            None => Stop::Differs(Box::new(replies.difference(outcomes))),
        }
    }
}

/// Compares `runs`, in which the processes ran one after another on a real server, with the
/// simulator of `version`. If `outlines` is given, also compares the programs' statements with
/// those that they sent in the search on the simulator.
pub(super) fn compare(
    case: &Case,
    version: ServerVersion,
    runs: &[Transcript],
    outlines: Option<&Outlines>,
) -> Summary {
    let mut summary = Summary::default();
    for group in runs.chunk_by(|_, next| next.setup.is_empty()) {
        let load = |count| match Twins::load(case, version, &group[0], count) {
            // A mismatch in the setup is only inconclusive. The simulator lists no alternative
            // plans for the setup, and approximates the features there that it does not model.
            Err(Stop::Differs(_)) if count == TWINS_MAX => Err(Stop::Doubt(
                "the setup gives a different result on the real server".into(),
            )),
            loaded => loaded,
        };
        // Two simulators usually suffice, so the full set is loaded only after a mismatch.
        let pair = load(2);
        let mut panel = None;
        for run in group {
            let attempt = |loaded: &Result<Twins<'_>, Stop>, plans: &[PlanChoice]| match loaded {
                Ok(loaded) => {
                    let mut twins = loaded.start(plans);
                    let stop = twins.follow_run(run, outlines).err();
                    let mut plans = twins.all[0].engine.alternative_plans();
                    plans.retain(|plan| plan.statement_plan().is_some());
                    (twins.compared, stop, plans)
                }
                Err(stop) => (0, Some(stop.clone()), Vec::new()),
            };
            let (mut compared, mut stop, mut plans) = attempt(&pair, &[]);
            let mut tried = None;
            // Repeat the run with the alternative query plans of its statements. It may then get
            // further, and reach statements that have yet more plans.
            while matches!(stop, Some(Stop::Differs(_))) && tried < Some(plans.len()) {
                if plans.len() > PLANS_MAX {
                    stop = Some(Stop::Doubt(
                        "the statements have too many possible query plans to compare".into(),
                    ));
                    break;
                }
                tried = Some(plans.len());
                (compared, stop, plans) =
                    attempt(panel.get_or_insert_with(|| load(TWINS_MAX)), &plans);
            }
            summary.statements += compared;
            if let Some(Stop::Differs(_)) = stop {
                return Summary { stop, ..summary };
            }
            summary.stop = summary.stop.or(stop);
        }
    }
    summary
}
