//! Tells the violations of a search apart, and finds the statement to blame for each.
//!
//! A search that goes on keeps one order for each [`Finding`]. At the end it runs each of those again,
//! which confirms and explains it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::schedule::{Choice, Schedule, Statement, StatementKind};
use rowlock_model::sql_text::{Verb, is_named};
use rowlock_model::verdict::Violation;
use rowlock_model::{DbError, ErrorClass, Guarantee, Outcome, Property};

use super::{Explorer, Move, Progress};
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::search::checks::{Breach, Checks};
use crate::search::outcome::Baseline;

/// A violation after which the search has gone on, and an order that has shown it.
#[derive(Debug)]
pub(super) struct Sighted {
    /// It has no schedule yet.
    violation: Violation,
    moves: Vec<(usize, Move)>,
    /// Whether it is the lockstep, and how often a statement waits. Both make it harder to read.
    intricacy: (bool, u64),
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
        let end = (start..run.events.len()).find(|at| {
            let later = &run.events[*at];
            later.actor == event.actor && !matches!(later.outcome, Some(Outcome::Waits(_)))
        });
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

/// Returns the tables that some statements of a survey have written. `selects` gets the process of a
/// statement, and whether it is an `INSERT`.
pub(in crate::search) fn written_tables(
    run: &Execution<'_>,
    selects: impl Fn(usize, bool) -> bool,
) -> BTreeSet<Arc<str>> {
    let Some(analysis) = run.database.analysis().filter(|_| run.policy.is_survey()) else {
        return BTreeSet::new();
    };
    let selected = statements(run).into_iter().filter(|sent| {
        let is_insert = Verb::of(sent.sql, run.dialect()) == Verb::Insert;
        sent.error.is_none() && selects(sent.process, is_insert)
    });
    selected
        .flat_map(|sent| analysis.reach(sent.sql).written)
        .collect()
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

/// Returns the finding of a violated built-in check, and the event of the statement to blame.
fn diagnose(
    run: &mut Execution<'_>,
    checks: &Checks<'_>,
    property: &Property,
    cache: Option<&str>,
) -> (Finding, Option<usize>) {
    if *property != Guarantee::NoRace {
        let failed = checks.failed.filter(|_| *property == Property::Failed);
        let Some(sent) = failed_statement(run, failed) else {
            return (Finding::of(FindingKind::Error), None);
        };
        let finding = Finding {
            code: sent.error.map(|error| error.code.to_string()),
            ..Finding::new(FindingKind::Error, tables_of(run, sent.sql))
        };
        return (finding, Some(sent.start));
    }
    let differences = checks.differences(run).unwrap_or_default();
    if differences.tables.is_empty() && !differences.events.is_empty() {
        return (
            Finding::of(FindingKind::EffectTwice),
            repeated_write(run, cache),
        );
    }
    let surplus = differences.surplus.iter();
    let finding = Finding {
        surplus: Vec::from_iter(surplus.map(|(table, rows)| (table.to_string(), *rows))),
        ..Finding::new(FindingKind::WrongRows, &differences.tables)
    };
    (finding, late_write(run, &differences.tables))
}

/// Chooses between the `first` breach during a run and the one at its `end`. An event that is missing
/// after a failure only follows from that.
pub(super) fn graver(
    run: &mut Execution<'_>,
    checks: &Checks<'_>,
    first: Option<Breach>,
    end: Option<Breach>,
) -> Option<Breach> {
    if first.is_none() || end.is_none() {
        return end.or(first);
    }
    match checks.differences(run) {
        Some(found) if found.tables.is_empty() && found.events.is_empty() => first,
        _ => end,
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
    /// Returns the violation of a run, without its schedule, if it ends the search. Otherwise it is kept
    /// for the end.
    pub(super) fn triage(
        &mut self,
        run: &mut Execution<'_>,
        checks: &Checks<'_>,
        breach: Option<Breach>,
        is_lockstep: bool,
    ) -> Option<Violation> {
        let violation = self.describe(run, checks, breach)?;
        let Some(finding) = violation.finding.as_ref().filter(|_| self.options.goes_on) else {
            return Some(violation);
        };
        if let Some(repeated) = &self.repeated {
            return (finding == repeated).then_some(violation);
        }
        if let Some(trial) = &self.options.trial {
            let may_remain = !finding.is_failing() || trial.tolerated.contains(finding);
            return (!may_remain).then_some(violation);
        }
        let intricacy = (is_lockstep, run.waits);
        let is_same = |known: &Sighted| known.violation.finding == violation.finding;
        let sighted = &mut self.progress.sighted;
        sighted.retain(|known| !is_same(known) || known.intricacy <= intricacy);
        if !sighted.iter().any(is_same) {
            sighted.push(Sighted {
                violation,
                moves: self.progress.moves.clone(),
                intricacy,
            });
        }
        None
    }

    /// Returns the violation of a run without its schedule. Only a search that goes on takes the remark of
    /// `no race` for one.
    fn describe(
        &self,
        run: &mut Execution<'_>,
        checks: &Checks<'_>,
        breach: Option<Breach>,
    ) -> Option<Violation> {
        let mut finding = None;
        let mut blamed_event = None;
        let Breach { property, detail } = match breach {
            Some(breach) if matches!(breach.property, Property::Stated(_)) => breach,
            Some(breach) => {
                let (found, event) = diagnose(run, checks, &breach.property, self.cache());
                finding = Some(found);
                blamed_event = event;
                breach
            }
            None => {
                finding = Some(Finding::of(FindingKind::AcceptedTwice));
                Breach {
                    property: Guarantee::NoRace.into(),
                    detail: checks.warning.clone().filter(|_| self.options.goes_on)?,
                }
            }
        };
        let answers = run.members.iter().flat_map(|member| &member.server.answers);
        Some(Violation {
            property,
            detail,
            schedule: Schedule::default(),
            relevant_events: Vec::new(),
            output: Vec::new(),
            stacks: BTreeMap::new(),
            trace: None,
            finding,
            blamed_event,
            answers: answers.map(|answer| answer.text.to_string()).collect(),
        })
    }

    /// Repeats the violations after which the search has gone on, the most severe first. Returns those
    /// that occur again, and the reason if any does not.
    pub(super) fn confirm_all(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
    ) -> (Vec<Violation>, Option<String>) {
        let mut sighted = std::mem::take(&mut self.progress.sighted);
        sighted.sort_by(|a, b| a.violation.finding.cmp(&b.violation.finding));
        let count = sighted.len();
        let confirm = |sighted| self.confirm(database, baseline, sighted);
        let confirmed = Vec::from_iter(sighted.into_iter().filter_map(confirm));
        let unrepeated = (confirmed.len() < count).then(|| {
            let reason = "an order had a wrong outcome, but not when it was repeated";
            let interruption = (self.options.last_interrupt)().break_value();
            interruption.unwrap_or_else(|| reason.to_owned())
        });
        (confirmed, unrepeated)
    }

    /// Runs the order of a violation again. Returns `None` if it does not occur.
    fn confirm(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        sighted: Sighted,
    ) -> Option<Violation> {
        if !sighted.violation.is_failing() {
            return Some(sighted.violation);
        }
        let interrupt = self.options.last_interrupt;
        self.repeated = sighted.violation.finding;
        // If it does not occur with a stack logger, that may be the reason.
        let mut violation = [true, false].into_iter().find_map(|logs_stacks| {
            self.policy.logs_stacks = logs_stacks;
            self.repeat(database, baseline, &sighted.moves, interrupt)
        })?;
        self.conclude(database, &mut violation, interrupt);
        // The repetition of an error ends before the other responses.
        violation.answers = sighted.violation.answers;
        Some(violation)
    }
}
