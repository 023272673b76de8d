//! Stage 1: runs the processes one after another. The outcomes of these *serial runs* are the
//! correct ones, with which the concurrent runs are compared.
//!
//! A difference from the serial runs may be a value that varies anyway, such as a generated key or
//! a random token. Finding those values takes further serial runs, most of which are made only once
//! a concurrent run has differed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::leftover::Leftover;
use rowlock_oracle::{
    Access, Exemption, Judgment, KnownTurn, MissingOrder, Oracle, Run, SerialOutcomes, SerialRun,
    TurnPosition, judge, setup_error,
};
use rowlock_scenarios::Case;

use super::variation::{EXTRA_REPETITIONS, VariationCheck};
use crate::activity::Errors;
use crate::halt::{Halt, Retry};
use crate::search::options::RecordedTest;
use crate::search::run::{
    Processes, Runner, SerialPlan, Timing, Turn, all_orders, describe_instability, distinct_orders,
    optional, turn_names,
};

/// The results of running the processes of a case one after another.
#[derive(Clone, Debug, Default)]
pub(crate) struct SerialRuns {
    /// The correct outcomes, with the values that are known to vary among them. It is `None` if the
    /// case does not compare outcomes, or if no serial order finishes.
    pub(crate) oracle: Option<Oracle>,
    /// The errors that the processes have received.
    pub(crate) errors: Errors,
    pub(super) variation: VariationCheck,
    exemptions: &'static [Exemption<'static>],
    /// For each serial order, the outcome at the start and after each process or request has
    /// finished.
    prefixes: Vec<SerialRun>,
    /// Further outcomes like those in `prefixes`, of serial runs in which the clocks jump forward. There
    /// is one list for each position of the jump, such as before the second process.
    delayed: Vec<Vec<SerialRun>>,
    /// The statements with which each process or request has begun an order.
    first_statements: BTreeMap<Turn, BTreeSet<String>>,
    /// The orders that have ended.
    orders: Vec<Vec<Turn>>,
    /// The beginnings of the orders in which requests have behaved as in their tests, each with those
    /// results.
    known: Vec<(Vec<Turn>, Vec<KnownTurn>)>,
    /// An order in which a process has not ended. The state of a program is unknown, and one that repeats
    /// a request may still count its attempts, so there is no evidence that it would never have ended.
    missing_order: Option<MissingOrder>,
    /// The label of such a process that was still committing writes. It probably needed only more time, so no
    /// search is made.
    unfinished_writer: Option<Arc<str>>,
    /// The groups of identical processes in which some process has failed in every serial order
    /// that finished, each with an explanation of the failure.
    failing: Vec<(Arc<str>, String)>,
    /// Whether the first serial order has been [repeated with other generated keys](Self::perturb).
    is_perturbed: bool,
    /// The distinct serial orders after the first that finish, and have not yet been repeated with
    /// other generated keys.
    unperturbed: Vec<Vec<Turn>>,
    /// The outcomes of the additional runs of each serial order, which were made to check whether a
    /// finding is only a random value.
    repetitions: BTreeMap<Vec<Turn>, Vec<Run>>,
    /// The findings that have been [checked against further serial runs](Self::reconsider), each
    /// with the last outcome that had it. They are judged again whenever later serial runs reveal
    /// more values that vary.
    upheld: BTreeMap<Finding, (Run, Timing)>,
}

/// Runs the processes of a case one after another in each order, and builds the oracle from the
/// outcomes. The oracle is the set of correct outcomes with which concurrent runs are compared.
pub(crate) fn run_serial_orders(
    runner: &mut dyn Runner,
    case: &Case,
    test: Option<&RecordedTest>,
) -> Result<SerialRuns, Halt> {
    let orders = match test {
        // A scan skips the orders that only exchange identical servers. The later run with other
        // generated keys is enough to reveal the values that they generate.
        Some(test) => with_expectations(distinct_orders(case), &test.known_turns),
        None => with_expectations(all_orders(case)?, &[]),
    };
    let mut serial = SerialRuns::default();
    for (order, expected) in orders {
        serial.add(runner, case, order, &expected)?;
    }
    if let Some(first) = serial.orders.first() {
        if let Some(label) = &serial.unfinished_writer {
            return Err(Halt::Limit(format!(
                "{label} keeps writing for too long in one order of the processes, so that order \
                 has no outcome to compare with; shorten its loop, or check a property of your own \
                 instead of `no race`"
            )));
        }
        let mut others =
            BTreeSet::from_iter(serial.orders.iter().map(|order| turn_names(case, order)));
        others.remove(&turn_names(case, first));
        serial.unperturbed = distinct_orders(case);
        serial
            .unperturbed
            .retain(|order| others.remove(&turn_names(case, order)));
        serial.exemptions = test.map_or(&[], |test| test.exemptions);
        serial.oracle = Some(serial.make_oracle(case, &[])?);
        if case.has_programs_on_sqlite() && case.bounds.delays > Some(0) {
            serial.run_with_delays(runner, case)?;
        }
    }
    Ok(serial)
}

/// Labels the `outcomes` of a serial run of `order`, which are those at its start and after each process
/// or request, with the part of the order that has run.
fn prefixes_of(case: &Case, order: &[Turn], outcomes: Vec<Run>) -> Vec<SerialRun> {
    let prefix = |(length, run)| SerialRun {
        order: turn_names(case, &order[..length]),
        is_complete: length == order.len(),
        run,
    };
    outcomes.into_iter().enumerate().map(prefix).collect()
}

/// Runs serial orders until it is known whether some process fails in all of them. The result has
/// no `oracle`, so it cannot be used to judge outcomes.
pub(crate) fn find_serial_failures(
    runner: &mut dyn Runner,
    case: &Case,
) -> Result<SerialRuns, Halt> {
    let mut serial = SerialRuns::default();
    for order in all_orders(case)? {
        serial.add(runner, case, order, &[])?;
        if serial.failing.is_empty() {
            break;
        }
    }
    Ok(serial)
}

/// Pairs each serial order with the results that its first requests must have, according to the
/// test that recorded them. The order of the test is moved to the front, so that a request which
/// does not work when it is sent again is detected in the first run.
fn with_expectations(
    mut orders: Vec<Vec<Turn>>,
    known: &[KnownTurn],
) -> Vec<(Vec<Turn>, Vec<KnownTurn>)> {
    let independent = known
        .iter()
        .find(|turn| turn.position != TurnPosition::AsListed);
    let mut listed = known.to_vec();
    listed.retain(|turn| turn.position != TurnPosition::First);
    let differs = |(turn, known): (&Turn, &KnownTurn)| turn.process != known.process;
    orders.sort_by_key(|order| order.iter().zip(&listed).any(differs));
    let pair = |order: Vec<Turn>| {
        let mut expected = std::mem::take(&mut listed);
        let first = independent.filter(|known| order[0].process == known.process);
        expected.extend(first.cloned());
        (order, expected)
    };
    orders.into_iter().map(pair).collect()
}

/// Repeats a serial order that has finished in an earlier run, and returns its outcome.
fn repeat(
    runner: &mut dyn Runner,
    variation: &mut VariationCheck,
    order: &[Turn],
) -> Result<Run, Halt> {
    let plan = SerialPlan::new(order, Processes::Usual);
    variation.run(runner, &plan)?.into_outcome()
}

/// Repeats a serial order with the sequences advanced, so that it generates other keys, and returns
/// its outcome. Returns `None` if the run does not finish, as when a process waits for a row with a
/// fixed key that no longer exists.
fn repeat_perturbed(
    runner: &mut dyn Runner,
    variation: &mut VariationCheck,
    order: &[Turn],
) -> Result<Option<Run>, Halt> {
    let mut plan = SerialPlan::new(order, Processes::Usual);
    plan.is_perturbed = true;
    Ok(variation.run(runner, &plan)?.into_outcome().ok())
}

/// Returns whether a finding of this kind could be a false alarm that is caused by a value which
/// varies from run to run, such as a random token. The excluded kinds do not come from comparing
/// values: they are a stale overwrite, an error with correct data, and an incompatibility with a
/// new schema.
fn may_be_chance(kind: FindingKind) -> bool {
    !matches!(kind, FindingKind::Overwrite | FindingKind::Error) && !kind.is_due_to_new_schema()
}

impl SerialRuns {
    /// Runs a serial order for the first time, and records its outcomes, errors and failures.
    /// `expected` has the results that its first requests had in their test, which they must have
    /// again.
    fn add(
        &mut self,
        runner: &mut dyn Runner,
        case: &Case,
        order: Vec<Turn>,
        expected: &[KnownTurn],
    ) -> Result<(), Halt> {
        let mut plan = SerialPlan::new(&order, Processes::Usual);
        plan.expected = expected;
        let record = self.variation.run(runner, &plan)?;
        self.prefixes
            .extend(prefixes_of(case, &order, record.outcomes));
        self.errors.extend(record.errors);
        let first = order.first().cloned();
        self.first_statements
            .extend(first.map(|turn| (turn, record.first_statements)));
        if let Some(process) = record.waiter {
            self.note_cutoff(case, process);
            if record.was_waiter_writing {
                self.unfinished_writer = Some(Arc::clone(&case.processes[process].label));
            }
            return Ok(());
        }
        if !expected.is_empty() && record.omitted_write.is_none() {
            let beginning = order.iter().take(expected.len()).cloned();
            self.known.push((beginning.collect(), expected.to_vec()));
        }
        if self.orders.is_empty() {
            self.failing = record.failures;
        } else {
            let fails = |group: &Arc<str>| record.failures.iter().any(|(other, _)| other == group);
            self.failing.retain(|(group, _)| fails(group));
        }
        self.orders.push(order);
        Ok(())
    }

    /// Records that a serial run has been cut off during the turn of `process`.
    fn note_cutoff(&mut self, case: &Case, process: usize) {
        self.missing_order = Some(MissingOrder {
            process: Arc::clone(&case.processes[process].label),
        });
    }

    /// Runs the serial orders with a delay before each process or request in turn, and records the outcomes
    /// for each position of the delay. They show what may differ just because time has passed, as when a
    /// coupon expires between two requests.
    fn run_with_delays(&mut self, runner: &mut dyn Runner, case: &Case) -> Result<(), Halt> {
        let orders = distinct_orders(case);
        for position in 0..orders.first().map_or(0, Vec::len) {
            let mut runs = Vec::new();
            for order in &orders {
                let mut plan = SerialPlan::new(order, Processes::Usual);
                plan.delay_before = Some(position);
                let record = runner.run_serial(&plan)?;
                if let Some(process) = record.waiter {
                    self.note_cutoff(case, process);
                }
                runs.extend(prefixes_of(case, order, record.outcomes));
            }
            self.delayed.push(runs);
        }
        Ok(())
    }

    /// Returns the processes that have sent other statements than a copy of their program, although each ran
    /// first. For example, a program may act as a leader only if it has a certain name.
    pub(super) fn processes_with_roles(&self, case: &Case) -> BTreeSet<usize> {
        let class = |turn: &Turn| (&case.processes[turn.process].group, turn.request.clone());
        let firsts = || self.first_statements.iter();
        let with_roles = firsts().filter(|(turn, sent)| {
            firsts().any(|(other, theirs)| class(other) == class(turn) && theirs != *sent)
        });
        with_roles.map(|(turn, _)| turn.process).collect()
    }

    fn make_oracle(&self, case: &Case, repetitions: &[Run]) -> Result<Oracle, Halt> {
        Oracle::with_exemptions(&self.prefixes, repetitions, &case.ignore, self.exemptions)
            .map_err(Halt::invalid)
    }

    /// Returns the final outcome of each serial order in which all processes have finished.
    fn complete(&self) -> impl Iterator<Item = &Run> {
        let complete = self.prefixes.iter().filter(|prefix| prefix.is_complete);
        complete.map(|prefix| &prefix.run)
    }

    /// Returns whether no order has been run.
    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// If no serial order has finished, returns the label of a process that did not finish.
    pub(crate) fn endless(&self) -> Option<&str> {
        let order = self.missing_order.as_ref()?;
        self.orders.is_empty().then_some(&*order.process)
    }

    /// Returns the leftover that replaces `finding` if an order which has not ended may explain that finding.
    pub(super) fn leftover_instead_of(&self, finding: &Finding) -> Option<Leftover> {
        let order = self.missing_order.as_ref()?;
        order.may_explain(finding).then(|| order.leftover())
    }

    /// Returns whether a process of this group fails in every serial order.
    pub(crate) fn always_fails(&self, group: &str) -> bool {
        self.failing.iter().any(|(other, _)| **other == *group)
    }

    /// Fails with an explanation if no process of some group ever succeeds.
    pub(super) fn check_setup(&self) -> Result<(), Halt> {
        let failures = self.failing.iter().map(|(group, text)| (&**group, text));
        setup_error(&self.prefixes, failures).map_or(Ok(()), |text| Err(Halt::invalid(text)))
    }

    /// Returns the outcomes and the database errors of the serial runs, or `None` if there has been
    /// no such run.
    pub(crate) fn outcomes(&self) -> Option<(SerialOutcomes, Errors)> {
        let runs = self.complete().cloned().collect();
        let outcomes = SerialOutcomes {
            tables: Arc::clone(&self.prefixes.last()?.run.initial),
            runs: self.oracle.clone().map(|oracle| (runs, oracle)),
            is_endless: self.endless().is_some(),
        };
        Some((outcomes, self.errors.clone()))
    }

    /// If the processes are application servers that keep running between runs, repeats the first
    /// serial order to check that they have kept no state, and returns the outcome. Otherwise it
    /// returns `None`. See [`Runner::run_control`].
    pub(super) fn run_control(
        &self,
        runner: &mut dyn Runner,
        processes: Processes,
    ) -> Result<Option<Run>, Halt> {
        let Some(first) = self.complete().next().filter(|_| runner.is_warm()) else {
            return Ok(None);
        };
        let plan = SerialPlan::new(&self.orders[0], processes);
        runner.run_control(&plan, first).map(Some)
    }

    /// Sends the requests of a scan again without concurrency, and fails if they no longer behave as
    /// in their tests. A token that has expired during the search would otherwise look like a race, or
    /// hide one. An expired token stays expired, so this check vouches for all earlier runs.
    ///
    /// Application servers that keep running have their [control runs](Self::run_control) instead.
    pub(super) fn check_known_turns(&self, runner: &mut dyn Runner) -> Result<(), Halt> {
        if runner.is_warm() {
            return Ok(());
        }
        for (order, expected) in &self.known {
            let mut plan = SerialPlan::new(order, Processes::Unrecorded);
            plan.expected = expected;
            if let Some(reason) = runner.run_serial(&plan)?.omitted_write {
                return Err(Halt::departed(reason));
            }
        }
        Ok(())
    }

    /// Compares an outcome with the serial runs so far, and returns how it differs. Returns `None`
    /// if the outcome is acceptable, or if there are no serial runs to compare with. A run with a delay
    /// may also end like a serial run with a delay, and may have later timestamps.
    pub(crate) fn judge(
        &self,
        case: &Case,
        run: &Run,
        accesses: &[Access],
        timing: Timing,
    ) -> Option<Judgment> {
        let oracle = self.oracle.as_ref()?;
        let after_delay = (timing == Timing::Delayed).then(|| {
            let add = |oracle: Oracle, runs: &Vec<SerialRun>| oracle.with_serial_runs(runs);
            self.delayed.iter().fold(oracle.after_clock_jump(), add)
        });
        judge(
            after_delay.as_ref().unwrap_or(oracle),
            run,
            accesses,
            case.database,
        )
    }

    /// If two runs of the same serial order have had different outcomes, a finding may be just
    /// another such difference instead of a race. Returns a message that says so, or `None` if the
    /// serial runs agree or cannot affect this kind of finding.
    pub(crate) fn instability(&self, finding: &Finding) -> Option<String> {
        let difference = self.oracle.as_ref()?.instability()?;
        let is_affected = may_be_chance(finding.kind) && finding.kind != FindingKind::Failed;
        is_affected.then(|| describe_instability(difference))
    }

    /// Makes the *perturbed run*: repeats the first serial order with the sequences advanced, in
    /// order to learn which values are generated and may differ between runs. Until then, a
    /// concurrent run must match those values exactly. A second call does nothing.
    pub(crate) fn perturb(&mut self, runner: &mut dyn Runner, case: &Case) -> Result<(), Halt> {
        let Some(order) = self.orders.first().filter(|_| !self.is_perturbed) else {
            return Ok(());
        };
        let perturbed = repeat_perturbed(runner, &mut self.variation, order)?;
        let mut repetitions =
            vec![perturbed.map_or_else(|| repeat(runner, &mut self.variation, order), Ok)?];
        let mut oracle = self.make_oracle(case, &repetitions)?;
        // Unlike on the simulator, each run has new random numbers, so it takes several runs to
        // learn how much a value can vary.
        if oracle.has_varying_fractions() || oracle.instability().is_some() {
            for _ in 0..EXTRA_REPETITIONS {
                repetitions.push(repeat(runner, &mut self.variation, order)?);
            }
            // The oracle derives its tolerance for timestamps from the end of the first repetition.
            // Extend that to the last one, so that the tolerance covers all these runs.
            repetitions[0].end_micros = repetitions[EXTRA_REPETITIONS].end_micros;
            oracle = self.make_oracle(case, &repetitions)?;
        }
        self.oracle = Some(oracle);
        self.is_perturbed = true;
        Ok(())
    }

    /// Calls [`perturb`](Self::perturb) after concurrent runs have begun, and returns true if that
    /// had not been done before. It may reveal a column whose values cannot be compared, such as a
    /// random token. A lost update of such a column can be detected only from a log of accesses,
    /// which the earlier concurrent runs did not keep, so this then fails with
    /// [`Retry::ChangedOracle`].
    pub(super) fn perturb_late(
        &mut self,
        runner: &mut dyn Runner,
        case: &Case,
    ) -> Result<bool, Halt> {
        let is_due = !self.is_perturbed;
        self.perturb(runner, case)?;
        let mut watches = self.oracle.iter().flat_map(Oracle::watches);
        if is_due && watches.next().is_some() {
            return Err(Halt::Retry(Retry::ChangedOracle));
        }
        Ok(is_due)
    }

    /// Makes further serial runs to check whether `finding`, which was derived from `outcome`, is
    /// only due to values that vary from run to run. Fails with [`Retry::ChangedOracle`] if the new
    /// runs change this finding or an earlier one, so that the search starts again. If an error or
    /// a limit stops the new runs, the findings remain valid.
    pub(crate) fn reconsider(
        &mut self,
        runner: &mut dyn Runner,
        case: &Case,
        outcome: &Run,
        timing: Timing,
        finding: &Finding,
    ) -> Result<(), Halt> {
        if !may_be_chance(finding.kind) {
            return Ok(());
        }
        let is_stable = |oracle: &Oracle| oracle.instability().is_none();
        let was_stable = self.oracle.iter().all(is_stable);
        let mut has_learned = self.perturb_other_orders(runner, case)?;
        if self.judge(case, outcome, &[], timing).is_some() {
            has_learned |= self.repeat_closest_order(runner, case, outcome)?;
        }
        self.upheld
            .insert(finding.clone(), (outcome.clone(), timing));
        let has_changed = |(finding, (outcome, timing)): (&Finding, &(Run, Timing))| {
            let judgment = self.judge(case, outcome, &[], *timing);
            judgment.is_none_or(|judgment| judgment.finding != *finding)
        };
        if self.oracle.iter().all(is_stable) != was_stable
            || (has_learned && self.upheld.iter().any(has_changed))
        {
            self.upheld.clear();
            return Err(Halt::Retry(Retry::ChangedOracle));
        }
        Ok(())
    }

    /// Repeats each serial order other than the first with other generated keys, to learn which of
    /// its values are generated. Returns whether any such run was completed.
    fn perturb_other_orders(&mut self, runner: &mut dyn Runner, case: &Case) -> Result<bool, Halt> {
        let mut runs = Vec::new();
        for order in &self.unperturbed {
            let Some(outcome) = optional(repeat_perturbed(runner, &mut self.variation, order))?
            else {
                break;
            };
            runs.extend(outcome.map(|run| SerialRun {
                order: turn_names(case, order),
                is_complete: true,
                run,
            }));
        }
        self.unperturbed.clear();
        if let Some(oracle) = self.oracle.take_if(|_| !runs.is_empty()) {
            self.oracle = Some(oracle.with_other_orders(&runs));
        }
        Ok(!runs.is_empty())
    }

    /// Repeats the serial order whose outcome is most similar to `outcome`, to learn whether the
    /// remaining differences are random values. Returns whether any such run was completed.
    fn repeat_closest_order(
        &mut self,
        runner: &mut dyn Runner,
        case: &Case,
        outcome: &Run,
    ) -> Result<bool, Halt> {
        let Some(oracle) = &self.oracle else {
            return Ok(false);
        };
        // If two runs of the first order have disagreed, repeat that order instead. Only more of
        // its runs can show that the disagreement was a random value.
        let closest = oracle.closest_order(outcome);
        let closest = closest.filter(|_| oracle.instability().is_none());
        let is_closest = |order: &Vec<Turn>| closest == Some(&turn_names(case, order)[..]);
        let order = distinct_orders(case).into_iter().find(is_closest);
        let order = order.unwrap_or_else(|| self.orders[0].clone());
        let end_micros = self.complete().last().map_or(0, |run| run.end_micros);
        let repetitions = self.repetitions.entry(order.clone()).or_default();
        let known = repetitions.len();
        let mut needed = oracle.repetitions_needed(outcome);
        // A token that is derived from the time, as in a link that resets a password, is the same
        // in all runs within one second. So add a repetition if the last one started less than a
        // second after the serial runs.
        let is_early = |run: &Run| run.start_micros < end_micros + 1_000_000;
        if needed > 0 && repetitions.last().is_some_and(is_early) {
            needed = needed.max(known + 1);
        }
        while repetitions.len() < needed
            && let Some(run) = optional(repeat(runner, &mut self.variation, &order))?
        {
            repetitions.push(run);
        }
        let has_run = repetitions.len() > known;
        if let Some(oracle) = self.oracle.take_if(|_| has_run) {
            let order = turn_names(case, &order);
            self.oracle = Some(oracle.with_repetitions(&order, repetitions, case.database));
        }
        Ok(has_run)
    }
}
