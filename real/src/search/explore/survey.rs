//! A search of HTTP servers that goes on after a violation, and covers one preemption.
//!
//! It keeps one order for each [`Symptom`]. At the end it runs each of those again, which confirms and
//! explains it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::observed::Observed;
use rowlock_model::schedule::{Choice, Statement, StatementKind};
use rowlock_model::sql_text::{Verb, is_named};
use rowlock_model::verdict::{Counts, Verdict, Violation};
use rowlock_model::{DbError, ErrorClass, Guarantee, Outcome, Property};
use rowlock_oracle::{KnownTurn, SerialOutcomes};
use rowlock_scenarios::Case;

use super::{BOUNDS, Explorer, Move, Progress, Searched, policy, search_orders};
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Purpose};
use crate::proxy::{Errors, Halt, Interrupt, ProxyError};
use crate::search::checks::{Checks, Finding};
use crate::search::outcome::Baseline;
use crate::search::{Search, SearchLimits, Trial};

/// The maximum number of orders.
const MAX_RUNS: u64 = 200;

/// The input of [`Proxy::survey`](crate::proxy::Proxy::survey) besides the case, whose setup creates
/// empty tables, and whose processes are HTTP servers with one request each.
#[derive(Clone, Debug)]
pub struct Survey {
    /// A script that inserts the initial rows. Foreign keys are not checked.
    pub rows: Arc<str>,
    /// The start of a serial order, as a test has run it.
    pub known_turns: Vec<KnownTurn>,
    /// The table that stands in for a cache. No process is interrupted just before it uses that.
    pub cache: &'static str,
    /// Whether to run only the few orders that expose most races.
    pub is_brief: bool,
}

/// The consequence of a violation, from the most severe to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// No serial order has this outcome.
    WrongRows,
    /// The rows are those of a serial order, but an event happens more often.
    EffectTwice,
    /// A request fails, is the victim of a deadlock, or leaks a lock.
    Error,
    /// More requests report success than in a serial order.
    AcceptedTwice,
}

/// The features that distinguish a violation from the others of the same case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Symptom {
    /// Its consequence.
    pub harm: Harm,
    /// The tables whose rows are wrong, or those of the statement that failed, sorted by name.
    pub tables: Vec<Arc<str>>,
    /// See [`Differences::surplus`](rowlock_oracle::Differences::surplus).
    surplus: Vec<(Arc<str>, isize)>,
    /// The code of the server's error.
    code: Option<Arc<str>>,
}

/// A violation that a survey has found.
#[derive(Debug)]
pub struct Seen {
    /// Its distinguishing features.
    pub symptom: Symptom,
    /// Its description.
    pub detail: String,
    /// The status of each response in the order of the processes, with the target of a redirect.
    pub answers: Vec<String>,
    /// The run that has shown it for the second time, and what its cause can be derived from.
    /// [`Harm::AcceptedTwice`] has none.
    pub repetition: Option<(Violation, Option<Observed>)>,
    /// The event of that run that is the late write, or the statement that failed.
    pub step: Option<usize>,
}

/// The result of a survey.
#[derive(Debug)]
pub struct Surveyed {
    /// The violations, from the most severe to the least.
    pub seen: Vec<Seen>,
    /// Why the search may have missed some, unless that is only because it is brief.
    pub shortfall: Option<String>,
    /// The statistics of the search.
    pub counts: Counts,
    /// The serial outcomes, and the errors of all runs.
    pub serial: Option<(SerialOutcomes, Errors)>,
}

/// The condition under which a change is a fix.
#[derive(Clone, Copy, Debug)]
pub struct Goal<'a> {
    /// The violation that must be gone.
    pub symptom: &'a Symptom,
    /// All that occur without the change.
    pub known: &'a [Symptom],
}

impl Goal<'_> {
    /// Returns whether a violation may remain. One that is as grave, in the same tables, is probably
    /// the same race.
    fn tolerates(&self, other: &Symptom) -> bool {
        let Symptom { harm, tables, .. } = self.symptom;
        let is_related = tables.is_empty() || tables.iter().any(|t| other.tables.contains(t));
        other.harm == Harm::AcceptedTwice
            || (self.known.contains(other) && (other.harm > *harm || !is_related))
    }
}

/// A violation, and an order that has shown it.
#[derive(Debug)]
pub(super) struct Sighted {
    symptom: Symptom,
    detail: String,
    answers: Vec<String>,
    moves: Vec<(usize, Move)>,
    /// Whether it is the lockstep, and how often a statement waits. Both make it harder to read.
    intricacy: (bool, u64),
}

/// The state of a survey.
#[derive(Debug, Default)]
pub(super) struct Surveyor<'a> {
    goal: Option<Goal<'a>>,
    pub(super) cache: &'static str,
    /// The starts of the runs that follow the first, if the survey is brief.
    promising: Option<Vec<Vec<(usize, Move)>>>,
    /// The violation whose order is being repeated, and its step once it has occurred.
    repeated: Option<Symptom>,
    step: Option<usize>,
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
fn repeated_write(run: &Execution<'_>, cache: &str) -> Option<usize> {
    let mut writers = BTreeMap::new();
    let mut writes = statements(run)
        .into_iter()
        .filter(|sent| Verb::of(sent.sql, run.dialect()).is_write_or_copy());
    let repeated = writes.find(|sent| {
        let tables = tables_of(run, sent.sql);
        tables != [cache.into()] && *writers.entry(tables).or_insert(sent.process) != sent.process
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

/// Returns the symptom of a finding, and the event of the statement to blame.
fn diagnose(
    run: &mut Execution<'_>,
    checks: &Checks<'_>,
    finding: &Finding,
    cache: &str,
) -> (Symptom, Option<usize>) {
    if finding.property != Guarantee::NoRace {
        let sent = failed_statement(
            run,
            checks
                .failed
                .filter(|_| finding.property == Property::Failed),
        );
        let symptom = Symptom {
            tables: sent
                .as_ref()
                .map_or(Vec::new(), |sent| tables_of(run, sent.sql)),
            code: sent
                .as_ref()
                .and_then(|sent| Some(Arc::clone(&sent.error?.code))),
            ..Symptom::of(Harm::Error)
        };
        return (symptom, sent.map(|sent| sent.start));
    }
    let mut differences = checks.differences(run).unwrap_or_default();
    differences.tables.sort();
    differences.tables.dedup();
    if differences.tables.is_empty() && !differences.events.is_empty() {
        return (Symptom::of(Harm::EffectTwice), repeated_write(run, cache));
    }
    let step = late_write(run, &differences.tables);
    let symptom = Symptom {
        tables: differences.tables,
        surplus: differences.surplus,
        ..Symptom::of(Harm::WrongRows)
    };
    (symptom, step)
}

/// Chooses between the `first` finding during a run and the one at its `end`. An event that is missing
/// after a failure only follows from that.
pub(super) fn graver(
    run: &mut Execution<'_>,
    checks: &Checks<'_>,
    first: Option<Finding>,
    end: Option<Finding>,
) -> Option<Finding> {
    if first.is_none() || end.is_none() {
        return end.or(first);
    }
    match checks.differences(run) {
        Some(found) if found.tables.is_empty() && found.events.is_empty() => first,
        _ => end,
    }
}

impl Symptom {
    fn of(harm: Harm) -> Symptom {
        Symptom {
            harm,
            tables: Vec::new(),
            surplus: Vec::new(),
            code: None,
        }
    }
}

/// Returns the orders that interrupt a process of the last run just before its first or its last write.
fn promising_orders(
    progress: &Progress,
    run: &Execution<'_>,
    cache: &str,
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
                Verb::of(sql, run.dialect()).is_write_or_copy()
                    && tables_of(run, sql) != [cache.into()]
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

impl Surveyor<'_> {
    /// Returns whether a run continues after a violation, which may leave wrong rows as well.
    pub(super) fn goes_on(&self) -> bool {
        self.repeated
            .as_ref()
            .is_none_or(|symptom| symptom.harm != Harm::Error)
    }

    /// Returns the start of the next run, or `None` if the survey is complete.
    pub(super) fn next_prefix(
        &mut self,
        progress: &mut Progress,
        max_states: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<Option<Vec<(usize, Move)>>, Halt> {
        match (&mut self.promising, progress.counts.executions) {
            (Some(_), 0) => Ok(Some(Vec::new())),
            (Some(orders), _) => Ok(orders.pop()),
            // The lockstep exceeds the bound, and the reactions for this order are known.
            (None, 0) => Ok(Some(vec![(0, Move::Release(0))])),
            (None, MAX_RUNS..) => Err(Halt::Limit(format!(
                "there are more than {MAX_RUNS} orders"
            ))),
            (None, _) => progress
                .unfolding
                .next_prefix(Some(BOUNDS[0]), max_states, interrupt),
        }
    }

    /// Records the finding of a run, and returns it if it ends the search.
    pub(super) fn note(
        &mut self,
        progress: &mut Progress,
        run: &mut Execution<'_>,
        checks: &Checks<'_>,
        finding: Option<Finding>,
        is_lockstep: bool,
    ) -> Option<Finding> {
        if let Some(orders) = self.promising.as_mut().filter(|_| is_lockstep) {
            *orders = promising_orders(progress, run, self.cache);
        }
        let ((symptom, step), detail) = match &finding {
            Some(finding) => (
                diagnose(run, checks, finding, self.cache),
                finding.detail.clone(),
            ),
            None => (
                (Symptom::of(Harm::AcceptedTwice), None),
                checks.warning.clone()?,
            ),
        };
        if let Some(repeated) = &self.repeated {
            self.step = step;
            return finding.filter(|_| symptom == *repeated);
        }
        if let Some(goal) = &self.goal {
            return finding.filter(|_| !goal.tolerates(&symptom));
        }
        let intricacy = (is_lockstep, run.waits);
        progress
            .sighted
            .retain(|known| known.symptom != symptom || known.intricacy <= intricacy);
        if progress
            .sighted
            .iter()
            .all(|known| known.symptom != symptom)
        {
            progress.sighted.push(Sighted {
                symptom,
                detail,
                answers: run
                    .members
                    .iter()
                    .flat_map(|m| &m.server.answers)
                    .map(|answer| answer.text.to_string())
                    .collect(),
                moves: progress.moves.clone(),
                intricacy,
            });
        }
        None
    }
}

impl<'a> Explorer<'a> {
    fn surveying(
        case: &'a Case,
        survey: &Survey,
        change: Option<(&Trial<'_>, Goal<'a>)>,
        limits: &'a SearchLimits,
    ) -> Explorer<'a> {
        let mut explorer = Explorer::new(case, limits);
        explorer.policy = policy(case, limits, change.map(|(trial, _)| trial));
        explorer.policy.purpose = Purpose::Survey;
        explorer.policy.known_turns.clone_from(&survey.known_turns);
        explorer.surveyor = Some(Surveyor {
            goal: change.map(|(_, goal)| goal),
            cache: survey.cache,
            promising: (survey.is_brief && change.is_none()).then(Vec::new),
            ..Surveyor::default()
        });
        explorer.restart();
        explorer
    }

    /// Returns whether a race is taken as one without further serial runs. At worst, that loses a fix.
    pub(super) fn is_brisk(&self) -> bool {
        self.surveyor
            .as_ref()
            .is_some_and(|surveyor| surveyor.goal.is_some())
    }

    /// Runs the order of a violation again. Returns `None` if it does not occur.
    fn confirm(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        sighted: Sighted,
        interrupt: Interrupt<'_>,
    ) -> Option<Seen> {
        let mut seen = Seen {
            symptom: sighted.symptom,
            detail: sighted.detail,
            answers: sighted.answers,
            repetition: None,
            step: None,
        };
        if seen.symptom.harm != Harm::AcceptedTwice {
            self.surveyor.as_mut()?.repeated = Some(seen.symptom.clone());
            // If it does not occur with a stack logger, that may be the reason.
            let mut violation = [true, false].into_iter().find_map(|logs_stacks| {
                self.policy.logs_stacks = logs_stacks;
                self.repeat(database, baseline, &sighted.moves, interrupt)
            })?;
            let observed = self.conclude(database, &mut violation, interrupt);
            seen.step = self.surveyor.as_ref()?.step;
            seen.detail = violation.detail.clone();
            seen.repetition = Some((violation, observed));
        }
        Some(seen)
    }
}

/// Does `work` on the rows of a survey. The tables of the last one are kept if they are the same.
fn with_rows<T>(
    database: &mut Database,
    case: &Case,
    survey: &Survey,
    work: impl FnOnce(&mut Database) -> Result<T, ProxyError>,
) -> Result<T, ProxyError> {
    let setup = case.setup.as_ref().map(|setup| &setup.text);
    if setup.is_none() || database.setup.as_ref() != setup {
        database.forget_setup()?;
    }
    database.rows = Some(Arc::clone(&survey.rows));
    let result = database.searching(work);
    database.rows = None;
    result
}

fn shortfall(search: &Search) -> Option<String> {
    let Search::Other(exploration, _) = search else {
        return None;
    };
    let mut reason = match &exploration.verdict {
        Verdict::Incomplete(reason) => reason,
        Verdict::Vacuous(reason) => return Some(reason.to_string()),
        other => return Some(other.to_string()),
    };
    while let IncompleteReason::At { cause, .. } = reason {
        reason = cause;
    }
    Some(reason.to_string())
}

pub(in crate::search) fn survey(
    database: &mut Database,
    case: &Case,
    survey: &Survey,
    limits: &SearchLimits,
    [interrupt, last_interrupt]: [Interrupt<'_>; 2],
) -> Result<Surveyed, ProxyError> {
    let mut explorer = Explorer::surveying(case, survey, None, limits);
    with_rows(database, case, survey, |database| {
        let baseline = &mut Baseline::default();
        let search = search_orders(database, &mut explorer, baseline, interrupt, &mut |_| {})?;
        let mut sighted = std::mem::take(&mut explorer.progress.sighted);
        sighted.sort_by(|a, b| a.symptom.cmp(&b.symptom));
        let count = sighted.len();
        let confirm = |sighted| explorer.confirm(database, baseline, sighted, last_interrupt);
        let seen = Vec::from_iter(sighted.into_iter().filter_map(confirm));
        let unrepeated = (seen.len() < count).then(|| {
            let reason = "an order had a wrong outcome, but not when it was repeated";
            last_interrupt()
                .break_value()
                .unwrap_or_else(|| reason.to_owned())
        });
        if let Some((_, errors)) = &mut explorer.serial {
            errors.append(&mut explorer.progress.errors);
        }
        Ok(Surveyed {
            seen,
            shortfall: shortfall(&search).or(unrepeated),
            counts: explorer.progress.counts,
            serial: explorer.serial,
        })
    })
}

pub(in crate::search) fn try_change(
    database: &mut Database,
    (case, survey): (&Case, &Survey),
    change: (&Trial<'_>, Goal<'_>),
    limits: &SearchLimits,
    interrupt: Interrupt<'_>,
    on_run: &mut dyn FnMut(&Counts),
) -> Result<Searched, ProxyError> {
    let mut explorer = Explorer::surveying(case, survey, Some(change), limits);
    let search = with_rows(database, case, survey, |database| {
        let baseline = &mut Baseline::default();
        search_orders(database, &mut explorer, baseline, interrupt, on_run)
    })?;
    Ok(Searched {
        search,
        errors: explorer.progress.errors,
        serial: explorer.serial,
    })
}
