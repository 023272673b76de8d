//! Runs *probes*, which send a request alone or after another one, never concurrently. They
//! discover races that the tests do not set up: just before a limit of the application, such as a
//! quota, and against a copy of the request with other values.

mod limit;
mod rival;

use std::time::{Duration, Instant};

use rowlock_model::sql_text::is_named;
use rowlock_oracle::{AnswerKind, TurnResult, compared_columns};
use rowlock_program::Scanning;
use rowlock_real::proxy::ProxyError;
use rowlock_real::search::ProbedTurn;
use rowlock_reports::scan::Cost;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::racer::{ProbeError, Probed, Racer};
use super::results::Gap;
use crate::run::Failure;
use crate::scan::options::{lock, reason_for};
use crate::scan::plan::queue::Assignment;
use crate::scan::request::spec::{ProbeSpec, RaceSpec};
use crate::scan::rows::changes::{self, TableChange};
use crate::scan::rows::shape::outline;
use crate::supervise;

/// The maximum number of rows that a request may change if the scan is to look for its races just
/// before a limit such as a quota or against a copy of a request with other values. Matching the
/// rows of two requests takes quadratic time.
const CHANGED_ROWS_MAX: usize = 256;

/// The time limit of each run in the search for further races of a request. It is this constant,
/// plus this multiple of the time that the first such run took.
const PATIENCE: (Duration, u32) = (Duration::from_secs(20), 5);

/// Returns a key for detecting duplicate races. `kind` is `limit` for a race just before a limit
/// such as a quota, or `rival` for one against a copy of the request with other values. Two races
/// have the same key if their requests are similar, and if the deciding request (`turn`), such as
/// the one that exceeded the limit, got the same status and used the same tables and columns.
fn race_key(kind: &str, spec: &RaceSpec, turn: &ProbedTurn) -> u64 {
    let statements = turn.statements.iter().map(|statement| &*statement.sql);
    let outline = outline(statements, &spec.state.vocabulary);
    let text = format!("{kind} {:?} {outline:?}", turn.status());
    xxh3_64_with_seed(text.as_bytes(), spec.race.identity)
}

/// Returns whether a request has crashed with an unhandled error or got no response, as opposed to
/// being rejected on purpose. `may_raise` is set for a direct call of a function. Such a call
/// rejects its input by raising an exception, so an exception counts as a crash only if a statement
/// has failed too.
fn has_crashed(turn: &ProbedTurn, may_raise: bool) -> bool {
    let is_refusal = may_raise && !turn.has_sql_error;
    let answer = turn.answer.as_ref();
    answer.is_none_or(|answer| answer.kind == AnswerKind::Unhandled && !is_refusal)
}

/// Returns whether the request `turn` of a probe has got another status than the first request of
/// `spec` in its test, or has omitted one of the writes that it has sent there.
fn departs(spec: &RaceSpec, turn: &ProbedTurn) -> bool {
    let result = TurnResult {
        status: turn.status(),
        // A write may have been rolled back in the test too, so only the statements are compared.
        has_written: true,
    };
    let statements = turn.statements.iter().map(|statement| &*statement.sql);
    let known = spec.known_turns.first();
    let departure =
        known.and_then(|known| known.departure(&[result], statements, spec.state.database));
    departure.is_some()
}

/// Runs the *probes* of one request. A probe sends the request, and possibly a copy of it, one
/// after another from some initial rows. The results show whether there is a further race to try,
/// such as one just before a quota is used up.
struct Prober<'a, 'b> {
    racer: &'a mut Racer<'b>,
    assignment: Assignment,
    /// The tables and columns that are not compared.
    ignore: Vec<String>,
    /// The time limit of each further run. It is set after the first run has shown how long the
    /// request normally takes.
    patience: Option<Duration>,
    /// Whether a run has failed or timed out. The current search then makes no further runs,
    /// because they would probably fail too, and the search for a limit must not mistake such a
    /// failure for the limit. The search for races with other values clears this flag first.
    is_stopped: bool,
    /// Whether the last request that was sent has [departed](departs) from its test. A limit can
    /// cause that, but so can a token that has expired.
    has_departed: bool,
    gap: Option<Gap>,
    /// The numbers of runs and of server starts that the search for this request's further races
    /// has taken so far.
    cost: Cost,
    /// An error that ends the whole scan, such as a database server that cannot start.
    failure: Option<Failure>,
}

impl Prober<'_, '_> {
    /// Sends the requests of a race one after another, starting from its initial rows. `processes`
    /// lists which to send and in which order, with 0 for the race's first request and 1 for its
    /// second. If it is empty, this only checks that the rows load. Returns `None` if the run has
    /// failed or could not be made.
    fn probe(&mut self, spec: &RaceSpec, processes: &[usize]) -> Option<Probed> {
        let is_late = || self.assignment.is_overdue(Instant::now());
        if self.is_stopped || self.failure.is_some() || supervise::is_interrupted() {
            return None;
        }
        if is_late() {
            self.gap = Some(Gap::OutOfTime);
            return None;
        }
        let start = Instant::now();
        let timeout = self.patience.map(|patience| start + patience);
        let end = timeout.into_iter().chain(self.assignment.deadline).min();
        match self.racer.probe(spec, processes, end, &mut self.cost) {
            Ok(probed) => {
                let patience = PATIENCE.0 + PATIENCE.1 * start.elapsed();
                self.patience.get_or_insert(patience);
                if let Some(last) = probed.turns.last() {
                    self.has_departed = departs(spec, last);
                }
                return Some(probed);
            }
            Err(ProbeError::Impossible) => {}
            Err(ProbeError::Run(ProxyError::Invalid(_))) if spec.race.basis.limit.is_some() => {}
            Err(ProbeError::Run(_)) if is_late() => self.gap = Some(Gap::OutOfTime),
            Err(ProbeError::Run(_)) => {
                self.is_stopped = true;
                self.gap = Some(Gap::Unrepeatable);
            }
            Err(ProbeError::Fatal(failure)) => self.failure = Some(failure),
        }
        None
    }

    /// Returns whether a race with this [key](race_key) would be a duplicate, because it has
    /// already been derived from an earlier, similar request.
    fn is_reserved(&self, key: u64) -> bool {
        lock(self.racer.context.results).is_reserved(key, self.assignment.position)
    }

    /// Claims the additional race with this key for the current request. Returns false if an
    /// earlier, similar request has claimed it, so that it would be a duplicate. In a thorough
    /// scan, it always returns true.
    fn reserve(&self, key: u64) -> bool {
        let context = &self.racer.context;
        context.options.is_thorough || lock(context.results).reserve(key, self.assignment.position)
    }

    /// Returns the changes that one request has made to the tables that are not ignored. `turn` is
    /// its index among the requests that `probed` has sent one after another.
    fn changes(&self, probed: &Probed, turn: usize) -> Vec<TableChange> {
        let before = match turn.checked_sub(1) {
            Some(previous) => &probed.turns[previous].tables,
            None => &*probed.initial,
        };
        let versions = [before, &probed.turns[turn].tables];
        changes::between(versions, &probed.layouts, &self.ignore)
    }

    /// Returns whether the application has rejected the request `turn`, judging by the successful
    /// request `usual`. That is the case if `turn` got another status, or lacks the last write that
    /// `usual` made to a table that is not ignored. Earlier writes are not required, because some
    /// are needed only once, such as the creation of a row of settings.
    fn is_refused(&self, usual: &ProbedTurn, turn: &ProbedTurn) -> bool {
        let is_compared = |name: &str| {
            let tables = usual.tables.iter();
            let mut named = tables.filter(|table| is_named(&table.name, name));
            named.all(|table| !compared_columns(table, &self.ignore).is_empty())
        };
        let last_write = usual.writes.iter().rfind(|(_, table)| is_compared(table));
        usual.status() != turn.status() || last_write.is_some_and(|w| !turn.writes.contains(w))
    }
}

/// Sends a request repeatedly, without concurrency, in order to find its races just before a limit
/// such as a quota, and against a copy with other values. Returns those races. Fails only with an
/// error that must end the whole scan.
pub(crate) fn run(
    racer: &mut Racer<'_>,
    probe: &ProbeSpec,
    assignment: Assignment,
) -> Result<Vec<RaceSpec>, Failure> {
    let mut prober = Prober {
        ignore: racer.context.options.all_ignored(),
        racer,
        assignment,
        patience: None,
        is_stopped: false,
        has_departed: false,
        gap: None,
        cost: Cost::default(),
        failure: None,
    };
    let (specs, denial) =
        Scanning::with_denial(|| supervise::catch(|| follow_ups(&mut prober, probe)));
    let specs = specs.unwrap_or_else(|panic| {
        prober.racer.discard_server(&probe.spec);
        lock(prober.racer.context.results).skip_limit(&probe.spec, &panic.to_string());
        prober.gap = Some(Gap::Unrepeatable);
        Vec::new()
    });
    prober.cost.probe_runs = prober.cost.all_runs - prober.cost.rival_probe_runs;
    let mut results = lock(prober.racer.context.results);
    results.cost += prober.cost;
    // Only a denial that another machine would not cause makes a probe count as a skipped race.
    if let Some(denial) = denial.filter(|denial| denial.needs_namespaces()) {
        results.deny_probe(assignment.position, &probe.spec, reason_for(&denial));
    }
    if let Some(gap) = prober.gap {
        results.add_gap(assignment.position, gap, &probe.spec);
    }
    prober.failure.map_or(Ok(specs), Err)
}

fn follow_ups(prober: &mut Prober<'_, '_>, probe: &ProbeSpec) -> Vec<RaceSpec> {
    let spec = &probe.spec;
    let Some(twice) = prober.probe(spec, &[0, 1]) else {
        return Vec::new();
    };
    let changes = prober.changes(&twice, 0);
    if twice.turns[0].status() != Some(spec.requests[0].status) {
        prober.gap = Some(Gap::Unrepeatable);
    } else if changes.iter().map(TableChange::rows).sum::<usize>() > CHANGED_ROWS_MAX {
        prober.gap = Some(Gap::Bulk);
    }
    if prober.gap.is_some() {
        return Vec::new();
    }
    let mut specs = Vec::from_iter(limit::in_test(prober, probe, &twice));
    let at_limit = limit::find(prober, spec, &twice);
    let has_limit = at_limit.is_some();
    specs.extend(at_limit);
    // An expired token hides a limit, so the request must still succeed from the rows of its test.
    if prober.has_departed && !has_limit {
        let is_sent_again = prober.probe(spec, &[0]).is_some();
        if is_sent_again && prober.has_departed {
            prober.gap = Some(Gap::Unrepeatable);
        }
    }
    // The search for a limit may have timed out because of its many extrapolated rows. That must
    // not prevent the search for a race with other values.
    prober.is_stopped = false;
    let runs = prober.cost.all_runs;
    specs.extend(rival::races(prober, probe, &twice, has_limit));
    prober.cost.rival_probe_runs = prober.cost.all_runs - runs;
    specs
}
