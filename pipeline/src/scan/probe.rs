//! Runs a request alone or after another, in order to find the races that no test comes near.

use std::time::{Duration, Instant};

use rowlock_model::sql_text::is_named;
use rowlock_oracle::{AnswerKind, compared_columns};
use rowlock_program::Scanning;
use rowlock_real::proxy::ProxyError;
use rowlock_real::search::ProbedTurn;
use rowlock_reports::scan::Cost;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::changes::{self, TableChange};
use super::queue::Assignment;
use super::race::{ProbeError, Probed, Racer};
use super::results::Gap;
use super::shape::outline;
use super::spec::{ProbeSpec, RaceSpec};
use super::{limit, lock, reason_for, rival};
use crate::run::Failure;
use crate::supervise;

/// The number of rows that a request may change. Comparing them takes quadratic time.
const CHANGED_ROWS_MAX: usize = 256;

/// The time limit of a probe: a constant, and a multiple of the time of the request's first probe.
const PATIENCE: (Duration, u32) = (Duration::from_secs(20), 5);

/// Returns the hash that the races of one `kind` share if their requests are similar, and the second of them
/// fares as in `turn`.
pub(super) fn race_key(kind: &str, spec: &RaceSpec, turn: &ProbedTurn) -> u64 {
    let statements = turn.statements.iter().map(|statement| &*statement.sql);
    let outline = outline(statements, &spec.state.vocabulary);
    let text = format!("{kind} {:?} {outline:?}", turn.status());
    xxh3_64_with_seed(text.as_bytes(), spec.race.identity)
}

/// Returns whether a request has failed, rather than been refused. `may_raise` is set for a direct call,
/// which refuses by raising an exception that does not come from the database.
pub(super) fn has_crashed(turn: &ProbedTurn, may_raise: bool) -> bool {
    let is_refusal = may_raise && !turn.has_sql_error;
    let answer = turn.answer.as_ref();
    answer.is_none_or(|answer| answer.kind == AnswerKind::Unhandled && !is_refusal)
}

/// Runs the probes of one request.
pub(super) struct Prober<'a, 'b> {
    racer: &'a mut Racer<'b>,
    assignment: Assignment,
    /// The tables and columns that are not compared.
    pub(super) ignore: Vec<String>,
    /// The time limit of a probe, once the first has shown what is normal.
    patience: Option<Duration>,
    /// Whether a probe has been stopped. The next would be too, and a search must not draw conclusions.
    is_stopped: bool,
    pub(super) gap: Option<Gap>,
    /// The work of the probes so far.
    cost: Cost,
    /// Why no race can run, if that has turned out.
    failure: Option<Failure>,
}

impl Prober<'_, '_> {
    /// Sends the requests of a race one after another from its state. `processes` has 0 for the first of
    /// the two and 1 for the second, and is empty in order to only load the state. Returns `None` if
    /// the probe has failed.
    pub(super) fn probe(&mut self, spec: &RaceSpec, processes: &[usize]) -> Option<Probed> {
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

    /// Returns whether an earlier probe has led to the race with this [key](race_key).
    pub(super) fn is_reserved(&self, key: u64) -> bool {
        lock(self.racer.context.results).is_reserved(key, self.assignment.position)
    }

    /// Returns whether this probe gets a race. In a thorough scan, every probe does.
    pub(super) fn reserve(&self, key: u64) -> bool {
        let context = &self.racer.context;
        context.options.is_thorough || lock(context.results).reserve(key, self.assignment.position)
    }

    /// Returns the changes that the request at a position in a probe has made to the compared tables.
    pub(super) fn changes(&self, probed: &Probed, turn: usize) -> Vec<TableChange> {
        let before = match turn.checked_sub(1) {
            Some(previous) => &probed.turns[previous].tables,
            None => &*probed.initial,
        };
        let versions = [before, &probed.turns[turn].tables];
        changes::between(versions, &probed.layouts, &self.ignore)
    }

    /// Returns whether a request has got another status than `usual`, or has not made its last write to a
    /// compared table. An earlier write may well be needed only once, as that of a row of settings is.
    pub(super) fn is_refused(&self, usual: &ProbedTurn, turn: &ProbedTurn) -> bool {
        let is_compared = |name: &str| {
            let tables = usual.tables.iter();
            let mut named = tables.filter(|table| is_named(&table.name, name));
            named.all(|table| !compared_columns(table, &self.ignore).is_empty())
        };
        let last_write = usual.writes.iter().rfind(|(_, table)| is_compared(table));
        usual.status() != turn.status() || last_write.is_some_and(|w| !turn.writes.contains(w))
    }
}

/// Probes a request, and returns the further races that it calls for. Fails only if no race can run.
pub(super) fn run(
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
        gap: None,
        cost: Cost::default(),
        failure: None,
    };
    let (specs, denial) =
        Scanning::with_machine_denial(|| supervise::catch(|| follow_ups(&mut prober, probe)));
    let specs = specs.unwrap_or_else(|panic| {
        prober.racer.discard_server(&probe.spec);
        lock(prober.racer.context.results).skip_limit(&probe.spec, &panic.to_string());
        Vec::new()
    });
    prober.cost.probe_runs = prober.cost.all_runs - prober.cost.rival_probe_runs;
    let mut results = lock(prober.racer.context.results);
    results.cost += prober.cost;
    if let Some(denial) = denial {
        results.deny_probe(assignment.position, &probe.spec, reason_for(&denial));
    }
    if let Some(gap) = prober.gap {
        results.add_gap(gap, &probe.spec);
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
    // A request that is slow with many rows can still have a rival.
    prober.is_stopped = false;
    let runs = prober.cost.all_runs;
    specs.extend(rival::races(prober, probe, &twice, has_limit));
    prober.cost.rival_probe_runs = prober.cost.all_runs - runs;
    specs
}
