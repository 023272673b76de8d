//! Keeps the findings of a search, and chooses the statement to blame for each.
//!
//! A search goes on after a run that is for review, and if it is told to, after any other finding. It
//! keeps one order for each [`Finding`] that no other covers. It runs each of those again at once,
//! which confirms and explains it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::schedule::{Choice, Schedule, Statement, StatementKind};
use rowlock_model::sql_text::{Verb, is_named};
use rowlock_model::verdict::{Verdict, Violation};
use rowlock_model::{DbError, ErrorClass, Guarantee, Outcome, Property};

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
    /// A finding of the last run that may be an artifact of reused reactions.
    doubtful: Option<Sighted>,
    /// The reason if a repetition has not been as severe as its sighting.
    pub(super) unrepeated: Option<String>,
}

impl Findings {
    /// Returns what the repetitions have shown, the most severe first.
    pub(super) fn violations(&self) -> Vec<Violation> {
        let mut all = Vec::from_iter(&self.confirmed);
        all.sort_by_key(|(sighted, _)| &sighted.finding);
        all.into_iter().map(|(_, found)| found.clone()).collect()
    }

    /// Returns the finding of each of those, with the moves that lead to it.
    pub(super) fn orders(&self) -> Vec<(Finding, Vec<(usize, Move)>)> {
        let order = |(sighted, found): &(Sighted, Violation)| {
            Some((found.finding.clone()?, sighted.moves.clone()))
        };
        self.confirmed.iter().filter_map(order).collect()
    }
}

/// A violation after which the search has gone on, and an order that has shown it.
#[derive(Clone, Debug)]
struct Sighted {
    /// It has no schedule yet.
    violation: Violation,
    finding: Finding,
    moves: Vec<(usize, Move)>,
    /// Whether it is the lockstep, and how often a statement waits. Both make it harder to read.
    intricacy: (bool, u64),
}

impl Sighted {
    /// Returns whether a repetition has a finding that is at least as severe.
    fn is_borne_out_by(&self, repeated: &Violation) -> bool {
        repeated.finding.as_ref().map(|found| found.kind) <= Some(self.finding.kind)
    }

    /// Returns whether there is no reason to report `other` beside it.
    fn supersedes(&self, other: &Sighted) -> bool {
        if self.finding == other.finding {
            self.intricacy <= other.intricacy
        } else {
            self.finding.covers(&other.finding)
        }
    }
}

/// A statement of a run.
struct Sent<'a> {
    /// The event that sent it, and the one in which it completed.
    start: usize,
    end: usize,
    process: usize,
    sql: &'a str,
    error: Option<&'a DbError>,
}

impl Execution<'_> {
    /// Returns the event in which the statement of the event `start` has completed, if it has.
    pub(in crate::search) fn completion(&self, start: usize) -> Option<usize> {
        (start..self.events.len()).find(|at| {
            let later = &self.events[*at];
            later.actor == self.events[start].actor
                && !matches!(later.outcome, Some(Outcome::Waits(_)))
        })
    }
}

fn statements<'a>(run: &'a Execution<'_>) -> Vec<Sent<'a>> {
    let sent = |start: usize| {
        let event = &run.events[start];
        let statement = event
            .statement
            .as_ref()
            .filter(|s| s.kind == StatementKind::Sql)?;
        let Choice::Step(process, _) = event.choice else {
            return None;
        };
        let end = run.completion(start);
        Some(Sent {
            start,
            end: end.unwrap_or(run.events.len()),
            process: process.0.into(),
            sql: &statement.sql,
            error: match end.and_then(|at| run.events[at].outcome.as_ref()) {
                Some(Outcome::Failed(error)) => Some(error),
                _ => None,
            },
        })
    };
    let mut all = Vec::from_iter((0..run.events.len()).filter_map(sent));
    all.sort_by_key(|sent| sent.end);
    all
}

/// Returns the tables that a statement writes, or else those that it reads.
fn tables_of(run: &Execution<'_>, sql: &str) -> Vec<Arc<str>> {
    match run.database.analysis().map(|a| a.reach(sql)) {
        Some(reach) if reach.written.is_empty() => reach.read.into_iter().collect(),
        Some(reach) => reach.written.into_iter().collect(),
        None => Vec::new(),
    }
}

/// Returns the first write to one of `tables` that the last of their writers made after the other.
fn late_write(run: &Execution<'_>, tables: &[Arc<str>]) -> Option<usize> {
    let mut writes = statements(run);
    writes.retain(|sent| {
        sent.error.is_none() && Verb::of(sent.sql, run.dialect()).is_write_or_copy()
    });
    let is_wrong = |sent: &Sent<'_>| {
        let mut written = tables_of(run, sent.sql).into_iter();
        written.any(|folded| tables.iter().any(|name| is_named(name, &folded)))
    };
    if writes.iter().any(is_wrong) {
        writes.retain(is_wrong);
    }
    let last = writes.chunk_by(|a, b| a.process == b.process).next_back();
    Some(last?[0].start)
}

/// Returns the first write to a table that the other process has written before.
fn repeated_write(run: &Execution<'_>, cache: Option<&str>) -> Option<usize> {
    let mut writers = BTreeMap::new();
    let mut writes = statements(run)
        .into_iter()
        .filter(|sent| Verb::of(sent.sql, run.dialect()).is_write_or_copy());
    let repeated = writes.find(|sent| {
        let tables = tables_of(run, sent.sql);
        !uses_only_cache(run, sent.sql, cache)
            && *writers.entry(tables).or_insert(sent.process) != sent.process
    });
    repeated.map(|sent| sent.start)
}

/// Returns the victim of a deadlock, or the last statement of a process before it gave up.
fn failed_statement<'a>(run: &'a Execution<'_>, process: Option<usize>) -> Option<Sent<'a>> {
    let has_class = |sent: &Sent<'_>, class| sent.error.is_some_and(|error| error.class == class);
    let mut all = statements(run).into_iter();
    let Some(process) = process else {
        return all.find(|sent| has_class(sent, ErrorClass::Deadlock));
    };
    let mut own = Vec::from_iter(all.filter(|sent| sent.process == process));
    // The statements after a rollback belong to the error page.
    let is_rollback = |sent: &Sent<'_>| {
        let outcome = run.events.get(sent.end).and_then(|e| e.outcome.as_ref());
        matches!(outcome, Some(Outcome::Done(result)) if &*result.tag == "ROLLBACK")
    };
    own.truncate(own.iter().rposition(is_rollback).unwrap_or(own.len()));
    own.into_iter().rfind(|sent| {
        (sent.error.is_some() || !tables_of(run, sent.sql).is_empty())
            && !has_class(sent, ErrorClass::TransactionAborted)
    })
}

/// Returns whether a statement uses only the table that stands in for a cache.
fn uses_only_cache(run: &Execution<'_>, sql: &str, cache: Option<&str>) -> bool {
    cache.is_some_and(|cache| tables_of(run, sql) == [cache.into()])
}

/// Returns the last statement that uses a table which another process has written before.
fn late_use(run: &Execution<'_>) -> Option<usize> {
    let all = statements(run);
    let follows_rival = |at: &usize| {
        let used = tables_of(run, all[*at].sql);
        all[..*at].iter().any(|earlier| {
            earlier.process != all[*at].process
                && Verb::of(earlier.sql, run.dialect()).is_write_or_copy()
                && tables_of(run, earlier.sql).iter().any(|t| used.contains(t))
        })
    };
    let at = (0..all.len()).rfind(follows_rival)?;
    Some(all[at].start)
}

/// Returns the event of the statement to blame for the breach of a built-in check.
fn blame(
    run: &Execution<'_>,
    checks: &Checks<'_>,
    breach: &Breach,
    cache: Option<&str>,
) -> Option<usize> {
    let tables = &checks.differences.tables;
    let has_extra_events = !checks.differences.events.is_empty();
    let is_answer = |finding: &Finding| finding.kind == FindingKind::Answer;
    match breach.property {
        Property::Failed => Some(failed_statement(run, checks.failed)?.start),
        Property::Guarantee(Guarantee::NoDeadlock) => Some(failed_statement(run, None)?.start),
        Property::Guarantee(Guarantee::NoRace) => {
            if breach.finding.as_ref().is_some_and(is_answer) {
                late_use(run).or_else(|| late_write(run, tables))
            } else if tables.is_empty() && has_extra_events {
                repeated_write(run, cache)
            } else {
                late_write(run, tables)
            }
        }
        _ => None,
    }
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
                Verb::of(sql, run.dialect()).is_write_or_copy() && !uses_only_cache(run, sql, cache)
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
        let describe = |breach| self.describe(run, checks, breach);
        let violations = Vec::from_iter(breaches.into_iter().map(describe));
        if let Some(repeated) = self.repeated {
            let kind = |violation: &Violation| violation.finding.as_ref().map(|found| found.kind);
            let all = violations.into_iter();
            return all.min_by_key(|violation| kind(violation) != Some(repeated));
        }
        let mut runners = run.members.iter().filter_map(Member::runner);
        let has_reused = runners.any(|runner| runner.has_reused);
        for violation in violations {
            let is_passed = self.options.goes_on || violation.is_for_review();
            let Some(finding) = violation.finding.clone().filter(|_| is_passed) else {
                return Some(violation);
            };
            let sighted = Sighted {
                violation,
                finding,
                moves: self.progress.moves.clone(),
                intricacy: (is_lockstep, run.waits),
            };
            if !self.is_new(&sighted) {
                continue;
            }
            if has_reused && sighted.finding.kind == FindingKind::Answer {
                self.findings.doubtful = Some(sighted);
            } else if let Some(violation) = self.keep(sighted) {
                return Some(violation);
            }
        }
        None
    }

    /// Returns whether a finding is neither known nor tolerated.
    fn is_new(&self, sighted: &Sighted) -> bool {
        let mut known = self.findings.sighted.iter();
        let mut tolerated = self.options.trial.iter().flat_map(|trial| trial.tolerated);
        !known.any(|known| known.supersedes(sighted))
            && !tolerated.any(|finding| finding.covers(&sighted.finding))
    }

    /// Keeps a new finding. Returns its violation instead if it refutes a fix.
    fn keep(&mut self, sighted: Sighted) -> Option<Violation> {
        if self.options.trial.is_some() {
            return Some(sighted.violation);
        }
        for all in [&mut self.findings.sighted, &mut self.findings.pending] {
            all.retain(|known| !sighted.supersedes(known));
            all.push(sighted.clone());
        }
        None
    }

    /// Runs the last order again if only an answer was wrong in it, and that may have been the text of an
    /// earlier run. If it were kept, it would hide a true finding with the same subjects.
    /// Returns a violation that ends the search.
    pub(super) fn resolve_doubt(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
    ) -> Option<Violation> {
        let sighted = self.findings.doubtful.take()?;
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
    }

    /// Returns the violation of a run without its schedule.
    fn describe(&self, run: &Execution<'_>, checks: &Checks<'_>, breach: Breach) -> Violation {
        let answers = run.members.iter().flat_map(|member| &member.server.answers);
        Violation {
            blamed_event: blame(run, checks, &breach, self.cache()),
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
            if finding == Some(&sighted.finding) {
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
                let verdict = Verdict::from(violation.clone());
                (self.options.on_finding)(&self.exploration(database, verdict));
                let confirmed = &mut self.findings.confirmed;
                confirmed.retain(|(known, _)| !sighted.supersedes(known));
                confirmed.push((sighted, violation));
            }
        }
        false
    }

    /// Runs the order of a finding again. Returns `None` if nothing is wrong then.
    fn repeat_sighted(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        sighted: &Sighted,
        logs_stacks: bool,
    ) -> Option<Violation> {
        self.repeated = Some(sighted.finding.kind);
        self.policy.logs_stacks = logs_stacks;
        let repeated = self.repeat(database, baseline, &sighted.moves);
        self.repeated = None;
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
                .is_none_or(|kind| kind == FindingKind::Answer && sighted.finding.kind != kind)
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
