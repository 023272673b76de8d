//! Sends the requests of a transcript to several simulators, and compares them with the server.
//!
//! The simulators are *twins*. They differ only in what a server is free to choose: the instant at
//! which a request reads the clock, random values, session IDs and query plans. Whatever they
//! disagree on is generated or unspecified, and the server must match them in everything else.
//!
//! A few twins cannot show every choice. Where the server may have made yet another one, a mismatch
//! is a *doubt*, which ends the comparison of the run and is not reported as a difference.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::{interrupt, setup, splitmix};
use rowlock_model::plan::PlanChoice;
use rowlock_model::sql_text::Verb;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Outcome, QueryResult, Row, ServerVersion,
};
use rowlock_real::proxy::{Entry, Exchange, Table, TimedEntry};
use rowlock_real::search::Transcript;
use rowlock_reports::layout::truncate;
use rowlock_scenarios::Case;
use rowlock_scenarios::replay::{Comparison, describe};
use rowlock_wire::replay::{Replayed, Replayer};

use super::branches::Branches;
use super::rows::{Results, shape};
use crate::database;
use crate::run::Outlines;

/// The number of twins with the default plans that must agree on a difference.
const TWINS_MAX: usize = 12;

/// The number of alternative plans that are tried for a difference.
const PLANS_MAX: usize = 24;

/// The codes with which a sandboxed server denies what only a superuser may do.
const DENIALS: [&str; 6] = ["42501", "1044", "1142", "1143", "1227", "1419"];

/// The reasons for a doubt, each of which follows a statement.
const VARIES: &str = "depends on the clock, on a random value or on the query plan";
const UNORDERED: &str = "may depend on the order of rows or on a known difference";
const GENERATED: &str = "may depend on a value that the server generated";

/// The reason why a run is not compared to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The simulator is wrong.
    Differs(Box<Difference>),
    /// Both servers may be right, for this reason, but their states may no longer be alike.
    Doubt(String),
}

/// A statement that has another outcome on the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// Who gets the reply.
    pub(super) actor: String,
    pub(super) sql: String,
    pub(super) real: Outcome,
    pub(super) simulated: Outcome,
    /// Whether it counts only because the program has reacted to it.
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
    /// Turns a difference into a doubt, unless the server had the same outcome in an `earlier` run.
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
        // Other rows of the result may well hold generated values.
        let counts = |difference: &Difference| match (&difference.real, &difference.simulated) {
            (Outcome::Done(real), Outcome::Done(own)) => Some([shape(real), shape(own)]),
            _ => None,
        };
        let has_same_counts = counts(later).is_some_and(|[real, simulated]| real != simulated)
            && counts(later) == counts(earlier);
        if recurs || has_same_counts || (earlier.is_branch && later.is_branch) {
            self
        } else {
            doubt(&later.sql, "has another result in each run on the server")
        }
    }
}

/// The simulators of one run.
struct Twins<'a> {
    case: &'a Case,
    /// See [`Transcript::names`].
    names: &'a [String],
    all: Vec<Replayer>,
    /// The number of entries so far, apart from the setup.
    entries: i64,
    is_loading: bool,
    /// The number of statements that had the same result and used a table, a sequence or a lock.
    compared: u64,
    /// The texts of the requests that may have changed the state of a table or a session.
    writers: BTreeSet<Arc<str>>,
    /// Why the server and all twins may have different states or inputs, if they may.
    doubt: Option<&'static str>,
    branches: Branches,
}

/// The result of comparing the runs of a case.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The number of statements that had the same result.
    pub(super) statements: u64,
    /// The first difference, or else the first doubt.
    pub(super) stop: Option<Stop>,
}

/// A request, with the replies of the server and of each twin.
#[derive(Clone, Copy)]
struct Replies<'a> {
    /// Who gets the reply.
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

/// Returns whether an error depends on timing or on the rights of the session.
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
    /// Creates `count` twins, and runs the setup of `run` on them.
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

    /// Returns copies of loaded twins, and a further copy of the first for each of `plans`.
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
            // The rows after the setup have been compared.
            writers: BTreeSet::new(),
            doubt: None,
            branches: Branches::default(),
            ..*self
        }
    }

    /// Sets each clock to a time that the server may have read, or that is close to one.
    fn set_clocks(&mut self, period: &RangeInclusive<i64>) {
        let start = *period.start();
        let end = *period.end().max(period.start());
        self.entries += i64::from(!self.is_loading);
        for (number, twin) in self.all.iter_mut().enumerate() {
            let micros = match (number, self.is_loading) {
                (1, _) | (5, true) => end,
                // These reveal a time or a duration that is rounded.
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
        // The rows of a portal that is continued belong to an earlier request.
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

    /// Follows a run, and checks that its programs have done what they can do in the search.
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

    /// Compares the server's reply with those of the twins. A process may send back what it gets.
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
            // Without shared access, the reply describes the server, like those that drivers ask for.
            if is_for_process && (!first.has_shared_access || self.is_loading) {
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
                .then_some("fails for a reason other than its SQL")
        };
        Err(self.judge(replies, reason, outcomes))
    }

    /// Returns whether a request scanned several times on MySQL, whose simulator does not list the
    /// other orders of such rows.
    fn has_unordered_join(&self, replayed: &Replayed) -> bool {
        let scans = replayed
            .trace
            .iter()
            .filter(|event| matches!(event, TraceEvent::Scan(_)));
        self.case.database != Dialect::Postgres && scans.count() > 1
    }

    /// Decides whether a mismatch is a difference. `reason` is a doubt that the replies have raised.
    fn judge(&self, replies: Replies<'_>, reason: Option<&str>, outcomes: [Outcome; 2]) -> Stop {
        let engine = &self.all[0].engine;
        let matters = |sql: &str| {
            self.writers.contains(sql) || replies.simulated[0].requests.iter().any(|r| **r == *sql)
        };
        // A plan that cannot be forced stands for all orders of a hash table or an unstable sort.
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

/// Compares serial runs on a server with the simulator of `version`, and with the `outlines` of a
/// search on it.
pub(super) fn compare(
    case: &Case,
    version: ServerVersion,
    runs: &[Transcript],
    outlines: Option<&Outlines>,
) -> Summary {
    let mut summary = Summary::default();
    for group in runs.chunk_by(|_, next| next.setup.is_empty()) {
        let load = |count| match Twins::load(case, version, &group[0], count) {
            // No alternative plans are listed for the setup, and what is not modeled is approximated.
            Err(Stop::Differs(_)) if count == TWINS_MAX => Err(Stop::Doubt(
                "the setup has another result on the server".into(),
            )),
            loaded => loaded,
        };
        // Two twins usually explain everything, so the others are loaded only for a mismatch.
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
            // The run may get further with more plans, and meet statements that have yet others.
            while matches!(stop, Some(Stop::Differs(_))) && tried < Some(plans.len()) {
                if plans.len() > PLANS_MAX {
                    stop = Some(Stop::Doubt(
                        "the statements have too many query plans".into(),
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
