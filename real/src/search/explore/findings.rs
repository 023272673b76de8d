//! Keeps the findings of a search, and chooses the statement to blame for each.
//!
//! A search goes on after a run that is for review, and if it is told to, after any other finding. It
//! keeps one order for each [`Finding`] that no other covers. At the end it runs each of those again,
//! which confirms and explains it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::schedule::{Choice, Schedule, Statement, StatementKind};
use rowlock_model::sql_text::{Verb, is_named};
use rowlock_model::verdict::Violation;
use rowlock_model::{DbError, ErrorClass, Guarantee, Outcome, Property};

use super::{Explorer, Move, Progress};
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::process::Member;
use crate::search::checks::{Breach, Checks};
use crate::search::outcome::Baseline;

/// A violation after which the search has gone on, and an order that has shown it.
#[derive(Debug)]
pub(super) struct Sighted {
    /// It has no schedule yet.
    violation: Violation,
    finding: Finding,
    moves: Vec<(usize, Move)>,
    /// Whether it is the lockstep, and how often a statement waits. Both make it harder to read.
    intricacy: (bool, u64),
}

impl Sighted {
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
    /// the end.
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
                self.progress.doubtful = Some(sighted);
            } else if let Some(violation) = self.keep(sighted) {
                return Some(violation);
            }
        }
        None
    }

    /// Returns whether a finding is neither known nor tolerated.
    fn is_new(&self, sighted: &Sighted) -> bool {
        let mut known = self.progress.sighted.iter();
        let mut tolerated = self.options.trial.iter().flat_map(|trial| trial.tolerated);
        !known.any(|known| known.supersedes(sighted))
            && !tolerated.any(|finding| finding.covers(&sighted.finding))
    }

    /// Keeps a new finding for the end. Returns its violation instead if it refutes a fix.
    fn keep(&mut self, sighted: Sighted) -> Option<Violation> {
        if self.options.trial.is_some() {
            return Some(sighted.violation);
        }
        let all = &mut self.progress.sighted;
        all.retain(|known| !sighted.supersedes(known));
        all.push(sighted);
        None
    }

    /// Runs the last order again if only an answer was wrong in it, and that may have been the text of an
    /// earlier run. It cannot wait for the end, because it would hide a true finding with the same
    /// subjects. Returns a violation that ends the search.
    pub(super) fn resolve_doubt(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
    ) -> Option<Violation> {
        let sighted = self.progress.doubtful.take()?;
        let is_artifact = self.run_aside(database, self.options.interrupt, |explorer, run| {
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

    /// Repeats the violations after which the search has gone on, the most severe first. Returns what the
    /// repetitions have shown, and the reason if any has not been as severe.
    pub(super) fn confirm_all(
        &mut self,
        database: &mut Database,
        baseline: &mut Baseline,
    ) -> (Vec<Violation>, Option<String>) {
        let mut all = std::mem::take(&mut self.progress.sighted);
        all.sort_by(|a, b| a.finding.cmp(&b.finding));
        let interrupt = self.options.last_interrupt;
        let mut confirmed = Vec::new();
        let mut are_all_repeated = true;
        for sighted in all {
            let mut repeated = self.confirm(database, baseline, &sighted);
            // A value that follows the clock may have been the same in all runs of a short search.
            let has_changed = |found: &Violation| found.finding.as_ref() != Some(&sighted.finding);
            if repeated.as_ref().is_some_and(has_changed)
                && self
                    .serial_runs(database, None, interrupt)
                    .reconsider(baseline)
            {
                repeated = self.confirm(database, baseline, &sighted);
            }
            are_all_repeated &= repeated.as_ref().is_some_and(|found| {
                let kind = found.finding.as_ref().map(|finding| finding.kind);
                kind <= Some(sighted.finding.kind)
            });
            confirmed.extend(repeated);
        }
        let unrepeated = (!are_all_repeated).then(|| {
            let reason = "an order had a wrong outcome, but not when it was repeated";
            let interruption = interrupt().break_value();
            interruption.unwrap_or_else(|| reason.to_owned())
        });
        (confirmed, unrepeated)
    }

    /// Runs the order of a finding again, and explains it. Returns `None` if nothing is wrong then.
    fn confirm(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        sighted: &Sighted,
    ) -> Option<Violation> {
        let interrupt = self.options.last_interrupt;
        self.repeated = Some(sighted.finding.kind);
        // If it does not occur with a stack logger, that may be the reason.
        let repeated = [true, false].into_iter().find_map(|logs_stacks| {
            self.policy.logs_stacks = logs_stacks;
            self.repeat(database, baseline, &sighted.moves, interrupt)
        });
        self.repeated = None;
        self.policy.logs_stacks = false;
        let mut violation = repeated?;
        self.conclude(database, &mut violation, interrupt);
        Some(violation)
    }
}
