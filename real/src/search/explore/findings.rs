//! Keeps the findings of a search.
//!
//! A search goes on after a run that is for review, and if it is told to, after any other finding. It runs
//! the order of a new finding again at once, which confirms and explains it, so that no limit can lose it.
//! A [sweep](super::pauses) then gives an order for each race, and those take its place.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::{Schedule, Statement};
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::{Verdict, Violation};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::windows::{Symptoms, is_explained_by};

use super::{Explorer, Move, Progress};
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::process::Member;
use crate::search::checks::{Breach, Checks};
use crate::search::outcome::Baseline;
use crate::search::warm::{Monitor, Symptom};

/// The violations after which a search has gone on.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// None of them supersedes another.
    sighted: Vec<Sighted>,
    /// Those among them whose orders have yet to be repeated.
    pending: Vec<Sighted>,
    /// Those whose repetitions had a violation, each with that.
    confirmed: Vec<(Sighted, Violation)>,
    /// The findings that may be artifacts of reused reactions, until that has been tested.
    doubtful: Vec<Sighted>,
    /// Whether a sweep is under way.
    is_sweeping: bool,
    /// The sightings of its runs, which are set aside until it ends.
    swept: Vec<Sighted>,
    /// The start of its next run.
    pub(super) next_pause: Option<Vec<(usize, Move)>>,
    /// A violation that ends the search as soon as a sweep has looked for its check.
    unblamed: Option<Violation>,
    /// The reason if a repetition has not been as severe as its sighting.
    pub(super) unrepeated: Option<String>,
}

impl Findings {
    /// Returns what the repetitions have shown, the most severe first.
    pub(super) fn violations(&self) -> Vec<Violation> {
        let mut all = Vec::from_iter(&self.confirmed);
        all.sort_by_key(|(sighted, _)| sighted.finding());
        all.into_iter().map(|(_, found)| found.clone()).collect()
    }

    /// Returns the finding of each of those, with the moves that lead to it.
    pub(super) fn orders(&self) -> Vec<(Finding, Vec<(usize, Move)>)> {
        let order = |(sighted, found): &(Sighted, Violation)| {
            Some((found.finding.clone()?, sighted.moves.clone()))
        };
        self.confirmed.iter().filter_map(order).collect()
    }

    /// Returns whether the windows that have been kept leave nothing of a finding to report.
    fn explains(&self, finding: &Finding) -> bool {
        let windows = self.sighted.iter().filter(|own| own.opening.is_some());
        is_explained_by(finding, &Vec::from_iter(windows.map(|own| &own.symptoms)))
    }

    /// Returns whether a violation has no blame, and none of these windows accounts for it.
    fn lacks_lines(&self, windows: &[Sighted]) -> bool {
        let known = Vec::from_iter(windows.iter().map(|own| &own.symptoms));
        let confirmed = self.confirmed.iter().map(|(_, found)| found);
        confirmed
            .chain(&self.unblamed)
            .filter(|found| found.blame.is_empty())
            .filter_map(|found| found.finding.as_ref())
            .any(|finding| !is_explained_by(finding, &known))
    }

    /// Removes the violations that were confirmed before a sweep, if those of its windows explain them.
    fn drop_provisional(&mut self) {
        let confirmed = self.confirmed.iter();
        let windows = confirmed.filter(|(own, found)| own.opening.is_some() && found.has_cause());
        let known = Vec::from_iter(windows.map(|(own, _)| own.symptoms.clone()));
        let known = Vec::from_iter(&known);
        self.confirmed
            .retain(|(own, _)| own.opening.is_some() || !is_explained_by(own.finding(), &known));
    }

    /// Returns the violation that has waited for a sweep, or one with a check that replaces it.
    pub(super) fn take_deferred(&mut self) -> Option<Violation> {
        let unblamed = self.unblamed.take()?;
        let is_explained = unblamed.finding.iter().any(|own| self.explains(own));
        let mut confirmed = self.violations().into_iter();
        let blamed = confirmed.find(|found| !found.is_for_review() && !found.blame.is_empty());
        Some(blamed.filter(|_| is_explained).unwrap_or(unblamed))
    }
}

/// A violation after which the search has gone on, and an order that has shown it.
#[derive(Clone, Debug)]
pub(super) struct Sighted {
    /// It has no schedule yet.
    pub(super) violation: Violation,
    pub(super) symptoms: Symptoms,
    pub(super) moves: Vec<(usize, Move)>,
    /// The opening of its window, if a sweep has chosen it for one. Its steps are indexes of moves.
    pub(super) opening: Option<WindowStart>,
    /// See [`Window::is_later_stage`](rowlock_oracle::windows::Window::is_later_stage).
    pub(super) is_later_stage: bool,
    /// Whether only an answer is wrong, which may have been the text of an earlier run.
    pub(super) is_doubtful: bool,
    /// Whether it is the lockstep, and how often a statement waits. Both make it harder to read.
    pub(super) intricacy: (bool, u64),
}

impl Sighted {
    fn finding(&self) -> &Finding {
        &self.symptoms.finding
    }

    /// Returns whether a repetition has a finding that is at least as severe.
    fn is_borne_out_by(&self, repeated: &Violation) -> bool {
        repeated.finding.as_ref().map(|found| found.kind) <= Some(self.finding().kind)
    }

    /// Returns whether there is no reason to report `other` beside it.
    fn supersedes(&self, other: &Sighted) -> bool {
        if other.opening.is_some() {
            let window = |own: &Sighted| {
                let step = own.opening.as_ref().map(|opening| opening.step);
                (own.moves.first().copied(), step)
            };
            window(self) == window(other) && self.finding().kind <= other.finding().kind
        } else if self.opening.is_none() && self.finding() == other.finding() {
            self.intricacy <= other.intricacy
        } else {
            self.finding().covers(other.finding())
        }
    }
}

/// Returns the tables that a statement writes, or else those that it reads.
fn tables_of(run: &Execution<'_>, sql: &str) -> Vec<Arc<str>> {
    match run.database.analysis().map(|a| a.reach(sql)) {
        Some(reach) if reach.written.is_empty() => reach.read.into_iter().collect(),
        Some(reach) => reach.written.into_iter().collect(),
        None => Vec::new(),
    }
}

/// Returns whether a statement uses only the table that stands in for a cache.
pub(super) fn uses_only_cache(run: &Execution<'_>, sql: &str, cache: Option<&str>) -> bool {
    cache.is_some_and(|cache| tables_of(run, sql) == [cache.into()])
}

/// Returns the orders that interrupt a process of the last run just before its first or its last write.
pub(super) fn promising_orders(
    progress: &Progress,
    run: &Execution<'_>,
    cache: Option<&str>,
) -> Vec<Vec<(usize, Move)>> {
    let mut orders = Vec::new();
    for (process, member) in run.members.iter().enumerate() {
        let has_twin = run.members[..process]
            .iter()
            .any(|m| m.group == member.group);
        let other = progress.moves.iter().find(|(owner, _)| *owner != process);
        let Some(other) = other.filter(|_| !has_twin) else {
            continue;
        };
        let moves = progress.moves.iter().zip(&progress.first_events);
        let own = Vec::from_iter(moves.filter(|((owner, _), _)| *owner == process));
        let writes = |at: &usize| {
            let statement = run
                .events
                .get(*own[*at].1)
                .and_then(|e| e.statement.as_ref());
            statement.is_some_and(|Statement { sql, .. }| {
                Verb::of(sql, run.database.dbms.dialect()).is_write_or_copy()
                    && !uses_only_cache(run, sql, cache)
            })
        };
        let mut points = (1..own.len()).filter(writes);
        for at in [points.next(), points.next_back()].into_iter().flatten() {
            let before = own[..at].iter().map(|(choice, _)| **choice);
            orders.push(before.chain([*other]).collect());
        }
    }
    orders.reverse();
    orders
}

impl Explorer<'_> {
    /// Returns the violation of a run, without its schedule, if it ends the search. The others are kept for
    /// their confirmation.
    pub(super) fn triage(
        &mut self,
        run: &Execution<'_>,
        checks: &Checks<'_>,
        breaches: Vec<Breach>,
        is_lockstep: bool,
    ) -> Option<Violation> {
        let describe = |breach| self.describe(run, breach);
        let violations = Vec::from_iter(breaches.into_iter().map(describe));
        let reported = |mut violation: Violation| {
            checks.contrast.add_to(&mut violation);
            violation
        };
        if let Some(repeated) = self.repeated {
            let kind = |violation: &Violation| violation.finding.as_ref().map(|found| found.kind);
            let all = violations.into_iter();
            let closest = all.min_by_key(|violation| kind(violation) != Some(repeated));
            return closest.map(reported);
        }
        let mut drivers = run.members.iter().filter_map(Member::driver);
        let has_reused = drivers.any(|driver| driver.has_reused);
        let sight = |violation: &Violation| {
            let finding = violation.finding.clone()?;
            Some(Sighted {
                violation: violation.clone(),
                is_doubtful: has_reused && finding.kind == FindingKind::Answer,
                symptoms: Symptoms {
                    finding,
                    has_failed: checks.failed.is_some(),
                },
                moves: self.progress.moves.clone(),
                opening: None,
                is_later_stage: false,
                intricacy: (is_lockstep, run.waits),
            })
        };
        let sightings = Vec::from_iter(violations.iter().map(sight));
        if self.options.trial.is_none() {
            // The judge speaks last.
            let judged = sightings.last().and_then(Option::as_ref);
            self.progress.add_pause(run, judged, self.cache());
        }
        for (violation, sighted) in violations.into_iter().zip(sightings) {
            match sighted {
                Some(sighted) if self.findings.is_sweeping => self.findings.swept.push(sighted),
                Some(sighted) if self.options.goes_on || violation.is_for_review() => {
                    if let Some(refutation) = self.consider(sighted) {
                        return Some(refutation);
                    }
                }
                _ => return Some(reported(violation)),
            }
        }
        None
    }

    /// Keeps a finding if it is new. Returns its violation instead if it refutes a fix.
    fn consider(&mut self, sighted: Sighted) -> Option<Violation> {
        if !self.is_new(&sighted) {
            return None;
        }
        if sighted.is_doubtful {
            self.findings.doubtful.push(sighted);
            return None;
        }
        self.keep(sighted)
    }

    /// Returns whether a finding is neither known nor tolerated.
    fn is_new(&self, sighted: &Sighted) -> bool {
        let mut known = self.findings.sighted.iter();
        let mut tolerated = self.options.trial.iter().flat_map(|trial| trial.tolerated);
        !known.any(|known| known.supersedes(sighted))
            && !tolerated.any(|finding| finding.covers(sighted.finding()))
            && (sighted.opening.is_some() || !self.findings.explains(sighted.finding()))
    }

    /// Keeps a new finding. Returns its violation instead if it refutes a fix.
    fn keep(&mut self, sighted: Sighted) -> Option<Violation> {
        if self.options.trial.is_some() {
            return Some(sighted.violation);
        }
        let findings = &mut self.findings;
        findings.is_sweeping |= sighted.opening.is_none();
        for all in [&mut findings.sighted, &mut findings.pending] {
            all.retain(|known| !sighted.supersedes(known));
            all.push(sighted.clone());
        }
        None
    }

    /// Returns a violation that ends the search, unless it has no check and a sweep may find one.
    pub(super) fn defer_unless_blamed(&mut self, violation: Violation) -> Option<Violation> {
        let has_events = !violation.schedule.events.is_empty();
        let is_judged = violation.property == Guarantee::NoRace
            || (violation.property == Property::Failed && violation.finding.is_some());
        let lacks_check = violation.blame.is_empty() && !violation.is_due_to_new_schema();
        if !has_events || !is_judged || !lacks_check || self.options.trial.is_some() {
            return Some(violation);
        }
        self.findings.unblamed = Some(violation);
        self.findings.is_sweeping = true;
        None
    }

    /// Returns whether a sweep has another run, which is then the next one. Otherwise it ends any sweep.
    pub(super) fn continue_sweep(&mut self, database: &mut Database, baseline: &Baseline) -> bool {
        if !self.findings.is_sweeping {
            return false;
        }
        let pauses = &mut self.progress.pauses;
        self.findings.next_pause = pauses.next_order(false);
        if self.findings.next_pause.is_none() && self.findings.lacks_lines(&pauses.windows()) {
            self.findings.next_pause = pauses.next_order(true);
        }
        if self.findings.next_pause.is_some() {
            return true;
        }
        let mut windows = self.progress.pauses.windows();
        windows.sort_by_key(|sighted| sighted.symptoms.rank());
        for sighted in windows {
            self.consider(sighted);
        }
        self.resolve_doubts(database, baseline);
        self.end_sweep(database, baseline);
        false
    }

    /// Ends a sweep, and keeps what its runs have shown beyond its windows.
    pub(super) fn end_sweep(&mut self, database: &mut Database, baseline: &Baseline) {
        for sighted in std::mem::take(&mut self.findings.swept) {
            self.consider(sighted);
            self.resolve_doubts(database, baseline);
        }
        self.findings.is_sweeping = false;
    }

    /// Runs each order again in which only an answer was wrong, if that may have been the text of an
    /// earlier run. If it were kept, it would hide a true finding with the same subjects.
    /// Returns a violation that ends the search.
    pub(super) fn resolve_doubts(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
    ) -> Option<Violation> {
        let doubtful = std::mem::take(&mut self.findings.doubtful);
        doubtful.into_iter().find_map(|sighted| {
            let is_artifact = self.run_aside(database, |explorer, run| {
                let mut checks = Checks::new(explorer.case, None, baseline, run)?;
                run.start_processes(explorer.case)?;
                let breaches = explorer.follow(run, &mut checks, &sighted.moves)?;
                Ok(breaches.is_empty() && explorer.progress.moves == sighted.moves)
            });
            match is_artifact {
                Ok(true) => None,
                Ok(false) | Err(_) => self.keep(sighted),
            }
        })
    }

    /// Returns the violation of a run without its schedule.
    fn describe(&self, run: &Execution<'_>, breach: Breach) -> Violation {
        let answers = run.members.iter().flat_map(|member| &member.server.answers);
        Violation {
            blame: Vec::new(),
            wrong_rows: Vec::new(),
            serial_answers: Vec::new(),
            property: breach.property,
            detail: breach.detail,
            schedule: Schedule::default(),
            relevant_events: Vec::new(),
            output: Vec::new(),
            stacks: BTreeMap::new(),
            trace: None,
            finding: breach.finding,
            answers: answers.map(|answer| answer.text.to_string()).collect(),
        }
    }

    /// Repeats the orders of the findings that are new, and passes on those that occur again. Returns true
    /// if the oracle has learned something that voids the search so far.
    pub(super) fn confirm_new_findings(
        &mut self,
        database: &mut Database,
        baseline: &mut Baseline,
    ) -> bool {
        for sighted in std::mem::take(&mut self.findings.pending) {
            let monitor = self.monitor.filter(|monitor| monitor.is_warm());
            let repeated = match monitor {
                Some(monitor) if monitor.check().is_err() => return false,
                Some(monitor) => self.repeat_on_second_pair(database, baseline, monitor, &sighted),
                // If it does not occur with a stack logger, that may be the reason.
                None => [true, false].into_iter().find_map(|logs_stacks| {
                    self.repeat_sighted(database, baseline, &sighted, logs_stacks)
                }),
            };
            let witness = self.witness.take();
            // A value that follows the clock may have been the same in all runs so far.
            let finding = repeated.as_ref().and_then(|found| found.finding.as_ref());
            if finding == Some(sighted.finding()) {
                baseline.uphold();
            } else if self.serial_runs(database, None).reconsider(baseline) {
                return true;
            }
            if !repeated.iter().any(|found| sighted.is_borne_out_by(found)) {
                let reason = "an order had a wrong outcome, but not when it was repeated";
                let interruption = (self.options.interrupt)().break_value();
                if let (Some(monitor), None) = (monitor, &interruption) {
                    monitor.raise(Symptom::Unconfirmed);
                }
                self.findings.unrepeated = interruption.or_else(|| Some(reason.to_owned()));
            }
            if let Some(mut violation) = repeated {
                self.witness = witness;
                self.conclude(database, &mut violation);
                self.add_confirmed(database, sighted, violation);
            }
        }
        false
    }

    /// Keeps the violation of a repetition, and passes it on unless a sweep is about to improve on it.
    fn add_confirmed(&mut self, database: &Database, sighted: Sighted, violation: Violation) {
        let confirmed = &mut self.findings.confirmed;
        if sighted.is_later_stage && !violation.has_cause() && !confirmed.is_empty() {
            return;
        }
        // A more readable order replaces one that has no check.
        confirmed.retain(|(known, found)| !found.blame.is_empty() || !sighted.supersedes(known));
        let is_redundant = |(known, found): &(Sighted, Violation)| {
            let is_provisional = known.opening.is_none() && sighted.opening.is_some();
            found.supersedes(&violation) && !(is_provisional && violation.supersedes(found))
        };
        if confirmed.iter().any(is_redundant) {
            return;
        }
        confirmed.retain(|(_, known)| !violation.supersedes(known));
        confirmed.push((sighted, violation.clone()));
        self.findings.drop_provisional();
        if !self.findings.is_sweeping {
            (self.options.on_finding)(&self.exploration(database, Verdict::from(violation)));
        }
    }

    /// Runs the order of a finding again. Returns `None` if nothing is wrong then.
    fn repeat_sighted(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        sighted: &Sighted,
        logs_stacks: bool,
    ) -> Option<Violation> {
        self.repeated = Some(sighted.finding().kind);
        self.opening.clone_from(&sighted.opening);
        self.policy.logs_stacks = logs_stacks;
        let repeated = self.repeat(database, baseline, &sighted.moves);
        self.repeated = None;
        self.opening = None;
        self.policy.logs_stacks = false;
        repeated
    }

    /// Runs the order of a finding on the other pair of warm servers, between two serial runs that show
    /// that neither pair remembers anything that matters. If that fails, a new pair gets one more try.
    fn repeat_on_second_pair(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        monitor: &Monitor<'_>,
        sighted: &Sighted,
    ) -> Option<Violation> {
        let passes_control = |explorer: &Self, database: &mut Database| {
            let mut serial = explorer.serial_runs(database, None);
            serial.policy.logs_stacks = true;
            let Ok(Some(outcome)) = serial.repeat_unchanged(baseline) else {
                return false;
            };
            // A body may name its instance, which cannot explain wrong data.
            baseline
                .objection(outcome, explorer.case)
                .is_none_or(|kind| kind == FindingKind::Answer && sighted.finding().kind != kind)
        };
        loop {
            let is_new = !database.servers.get_mut().pair(true).is_running();
            if passes_control(self, database)
                && let Some(repeated) = self.repeat_sighted(database, baseline, sighted, true)
                && sighted.is_borne_out_by(&repeated)
                && passes_control(self, database)
            {
                return Some(repeated);
            }
            monitor.replace_second_pair(database);
            if is_new || (self.options.interrupt)().is_break() {
                return None;
            }
        }
    }
}
