//! Finds the check and the act of a race inside stored functions.
//!
//! A [`Blame`] names the statements that a client has sent, such as `SELECT claim(1)`. This module
//! divides the reads and writes of such a statement into *parts*: one for each statement that has
//! run in a function or a trigger, and one for what the client's statement has done itself. The
//! check is the part that missed the other process's write, and the act is the part that wrote,
//! failed or waited. If no part is known to have that role, the client's statement stays blamed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::trace::{RoutineStatement, TraceEvent, is_same_version};
use rowlock_model::Row;
use rowlock_model::blame::{Blame, BlameKind, BlamedStatement};
use rowlock_model::call_stack::StackFrame;
use rowlock_model::cause::{Cause, Fact};
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::{Statement, Verb, fold, is_named};

use super::accesses::{Accesses, Target, Write};
use super::{error_class, start_of};

/// A statement in a stored function, or `None` for the statement that the client has sent.
type Origin = Option<Arc<RoutineStatement>>;

/// The events of the steps of a run in which a stored function has run.
#[derive(Debug, Default)]
pub(in crate::recorder) struct RoutineLog {
    /// Each event, with its step and the statement that caused it.
    events: Vec<(usize, Origin, TraceEvent)>,
    /// For each step that has ended inside a function, the statement that failed or has to wait.
    stops: BTreeMap<usize, Arc<RoutineStatement>>,
}

/// The statements inside stored functions that the check and the act of a [`Blame`] stand for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InnerBlame {
    check: Origin,
    act: Origin,
    /// The command of `act`, if it is known.
    verb: Option<Verb>,
    /// The table that `act` has written, if it has written one.
    table: Option<String>,
    /// Whether the call that made the check has itself overwritten the change that it missed. That
    /// write is then the act, whatever the client has sent afterward.
    is_one_call: bool,
}

/// The events that one statement has caused during a client's statement, each with its step.
struct Part<'a> {
    origin: &'a Origin,
    events: Vec<(usize, &'a TraceEvent)>,
}

/// How a statement is affected by a write that it has missed, from the weakest sign to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Staleness {
    /// The statement has read the old version of the row.
    Row,
    /// The statement also names a column that the write changes.
    Column,
    /// The write changes which rows the statement finds.
    Condition,
}

impl RoutineLog {
    /// Adds the trace of one step.
    pub(in crate::recorder) fn add(&mut self, step: usize, events: &[(SessionId, TraceEvent)]) {
        let mut all = events.iter();
        let Some((caller, _)) = all.find(|(_, e)| matches!(e, TraceEvent::EnteredRoutine(_)))
        else {
            return;
        };
        let mut running = Vec::new();
        let mut stop = None;
        for (_, event) in events.iter().filter(|(session, _)| session == caller) {
            match event {
                TraceEvent::EnteredRoutine(statement) => {
                    running.push(Arc::clone(statement));
                    stop = None;
                }
                TraceEvent::LeftRoutine { is_complete } => {
                    let left = running.pop();
                    stop = stop.or(left).filter(|_| !is_complete);
                    continue;
                }
                _ => {}
            }
            self.events
                .push((step, running.last().cloned(), event.clone()));
        }
        self.stops.extend(stop.map(|statement| (step, statement)));
    }

    /// Returns the parts of the client's statement that starts in the step `start`, in the order of
    /// their first events.
    fn parts(&self, start: usize, log: &Accesses<'_>) -> Vec<Part<'_>> {
        let mut parts: Vec<Part<'_>> = Vec::new();
        for (step, origin, event) in &self.events {
            if *step >= log.events.len() || start_of(log.events, *step) != start {
                continue;
            }
            match parts.iter_mut().find(|part| part.origin == origin) {
                Some(part) => part.events.push((*step, event)),
                None => parts.push(Part {
                    origin,
                    events: vec![(*step, event)],
                }),
            }
        }
        parts
    }

    /// Returns the statements inside stored functions that `blame` stands for.
    pub(in crate::recorder) fn find(
        &self,
        blame: &Blame,
        cause: &Cause,
        log: &Accesses<'_>,
    ) -> InnerBlame {
        match blame.kind {
            BlameKind::StaleRead | BlameKind::Forestalled | BlameKind::Reread => {
                self.stale_read(blame, log)
            }
            BlameKind::Deadlock => {
                let waits = |step: usize| {
                    let mut facts = cause.facts.iter();
                    facts.any(|fact| matches!(fact, Fact::Waits { step: at, .. } if *at == step))
                };
                // Locks are not traced, so the statement that took the first one is unknown.
                InnerBlame {
                    act: self.stop(&blame.act, log, waits),
                    ..InnerBlame::default()
                }
            }
            BlameKind::Interrupted => InnerBlame::default(),
        }
    }

    /// Returns the statement in a function at which a wanted step of `blamed` has ended.
    fn stop(
        &self,
        blamed: &BlamedStatement,
        log: &Accesses<'_>,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Origin {
        let mut stops = self.stops.range(..log.events.len());
        let found = stops
            .find(|(step, _)| start_of(log.events, **step) == blamed.event && is_wanted(**step));
        found.map(|(_, statement)| Arc::clone(statement))
    }

    fn stale_read(&self, blame: &Blame, log: &Accesses<'_>) -> InnerBlame {
        let missed = blame.interference.as_ref().and_then(|change| {
            let mut writes = log.writes.iter();
            writes.find(|write| log.change(write).as_ref() == Some(change))
        });
        let Some(missed) = missed else {
            return InnerBlame::default();
        };
        let checks = self.parts(blame.check.event, log);
        let mut found = InnerBlame::default();
        let has_failed = |step: usize| error_class(&log.events[step]).is_some();
        if let Some(failed) = self.stop(&blame.act, log, has_failed) {
            found.verb = Some(Verb::of(&failed.body[failed.span.clone()], log.dialect()));
            found.act = Some(failed);
        } else {
            let inner = checks.iter().filter(|part| part.origin.is_some());
            found.is_one_call = inner
                .flat_map(|part| part.writes(log))
                .any(|write| write.chain == missed.chain && write.version > missed.version);
            let call = if found.is_one_call {
                &blame.check
            } else {
                &blame.act
            };
            if let Some((origin, write)) = guarded_write(&self.parts(call.event, log), missed, log)
            {
                found.act = origin;
                found.table = log.tables.name(write.table).map(str::to_owned);
                found.verb = Some(match (write.old, write.new) {
                    (None, _) => Verb::Insert,
                    (_, None) => Verb::Delete,
                    _ => Verb::Update,
                });
            }
        }
        // A query after the act is the check only if no earlier one is stale, as in a function that
        // first inserts a row and then counts the rows.
        let act = checks.iter().position(|part| *part.origin == found.act);
        let ranked = checks.iter().enumerate().filter_map(|(at, part)| {
            Some((
                act.is_none_or(|act| at <= act),
                part.staleness(missed, log)?,
                // A write that has waited for the row has read its old version too.
                Some(at) != act,
                at,
            ))
        });
        found.check = ranked.max().and_then(|(.., at)| checks[at].origin.clone());
        found
    }
}

/// Returns the write of `parts` that most likely relied on a read which has missed the write `missed`.
/// That is a write to the same row, or else to the same table. Of several, it is the first one from
/// the stale read on.
fn guarded_write<'a>(
    parts: &[Part<'_>],
    missed: &Write<'_>,
    log: &'a Accesses<'a>,
) -> Option<(Origin, &'a Write<'a>)> {
    let stale = parts
        .iter()
        .position(|part| part.staleness(missed, log).is_some());
    let writes = parts
        .iter()
        .enumerate()
        .flat_map(|(at, part)| part.writes(log).map(move |write| (at, write)));
    let (at, write) = writes.max_by_key(|(at, write)| {
        (
            write.chain == missed.chain,
            write.table == missed.table,
            Some(*at) >= stale,
            Reverse(*at),
        )
    })?;
    Some((parts[at].origin.clone(), write))
}

impl Part<'_> {
    /// Returns the writes of this statement that were not rolled back.
    fn writes<'a>(&self, log: &'a Accesses<'a>) -> impl Iterator<Item = &'a Write<'a>> {
        log.writes.iter().filter(|write| {
            self.events.iter().any(|(step, event)| match event {
                TraceEvent::Write { new: Some(new), .. } => is_image(write.new, new),
                TraceEvent::Write { old: Some(old), .. } => {
                    *step == write.step && is_image(write.old, old)
                }
                _ => false,
            })
        })
    }

    /// Returns how the write `missed` affects this statement, or `None` if the statement has seen
    /// that write or does not depend on it.
    fn staleness(&self, missed: &Write<'_>, log: &Accesses<'_>) -> Option<Staleness> {
        let of_event = |&(step, event): &(usize, &TraceEvent)| match event {
            TraceEvent::Read { row, .. } if is_image(missed.old, row) => {
                Some(if self.names_change(missed, log) {
                    Staleness::Column
                } else {
                    Staleness::Row
                })
            }
            TraceEvent::Scan(traced) => {
                let is_stale = log.reads.iter().any(|read| {
                    read.step == step
                        && matches!(read.target, Target::Scan(scan) if (scan.table, scan.condition.id()) == (traced.table, traced.predicate.id()))
                        && log.sees(read, missed) == Some(false)
                });
                is_stale.then_some(Staleness::Condition)
            }
            _ => None,
        };
        self.events.iter().filter_map(of_event).max()
    }

    /// Returns whether this statement has a `*`, or the name of a column that `write` changes.
    fn names_change(&self, write: &Write<'_>, log: &Accesses<'_>) -> bool {
        let Some(origin) = self.origin else {
            return false;
        };
        let columns = log.tables.columns(write.table);
        let changed = Vec::from_iter(
            write
                .changed_columns()
                .into_iter()
                .filter_map(|at| columns.get(at)),
        );
        let is_changed = |name: &str| changed.iter().any(|column| is_named(column, &fold(name)));
        Statement::batch(&origin.body[origin.span.clone()], log.dialect()).any(|statement| {
            let mut tokens = statement.tokens().iter().enumerate();
            tokens.any(|(at, token)| {
                let is_star = statement.is_symbol(at, '*') && statement.depth(at) == 0;
                is_star || token.name().is_some_and(is_changed)
            })
        })
    }
}

fn is_image(version: Option<&Row>, image: &Row) -> bool {
    version.is_some_and(|row| is_same_version(row, image))
}

impl InnerBlame {
    /// Moves the source lines of `blame` into the stored functions. The line that has sent a
    /// statement becomes its caller.
    pub(in crate::recorder) fn place(
        self,
        blame: &mut Blame,
        locate: &dyn Fn(&RoutineStatement) -> Option<StackFrame>,
    ) {
        if let Some(frame) = self.act.as_deref().and_then(locate) {
            if self.is_one_call {
                blame.kind = BlameKind::StaleRead;
                blame.act.event = blame.check.event;
                blame.act.place.clone_from(&blame.check.place);
            }
            blame.act.caller = blame.act.place.replace(frame);
            blame.act.verb = self.verb.unwrap_or(blame.act.verb);
            blame.act.table = self.table.or(blame.act.table.take());
        }
        if let Some(frame) = self.check.as_deref().and_then(locate) {
            blame.check.caller = blame.check.place.replace(frame);
        }
    }
}
