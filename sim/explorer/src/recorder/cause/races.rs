//! Explains a violation by the reads that missed a write of another process.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_engine::trace::{TraceEvent, is_same_version};
use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::{Event, final_outcome};
use rowlock_model::sql_text::TransactionControl::Commit;
use rowlock_model::sql_text::{Verb, fold};
use rowlock_model::{ErrorClass, Guarantee, Outcome, Row};
use rowlock_oracle::windows::may_be_check;

use super::accesses::{Accesses, Read, Target, Write};
use super::blame::searched_columns;
use super::{
    Derivation, Effects, error_class, faults, is_report, is_same_sender, process,
    process_of_session, start_of,
};
use crate::property::adya::{DependencyKind, Edge};
use crate::recorder::reorder::{Reordering, SeenWrite};
use crate::state::history::TransactionStatus;

/// The largest number of stale reads that are considered as the cause of a violation. If a run has
/// more, none of them is considered.
const MAX_STALE_READS: usize = 200;

/// The largest number of earlier queries that an explanation lists as having missed the same write
/// as the stale read that it names.
const MAX_EARLIER_READS: usize = 3;

/// A step, and the transaction to which it belongs.
type Place = (usize, usize);

/// A dependency between two steps.
#[derive(Clone, Copy)]
enum Link<'a> {
    Missed(Place, &'a Write<'a>),
    Saw(Place, &'a Write<'a>),
    /// The second write is later than the first, and to the same row.
    Overwrote(&'a Write<'a>, &'a Write<'a>),
}

impl<'a> Link<'a> {
    /// Returns the write that was missed or seen, or the later of two writes to the same row.
    fn write(self) -> &'a Write<'a> {
        match self {
            Link::Missed(_, write) | Link::Saw(_, write) | Link::Overwrote(_, write) => write,
        }
    }

    /// Returns the transactions that must come first and second in a serial order.
    fn transactions(self) -> (usize, usize) {
        match self {
            Link::Missed((_, reader), write) => (reader, write.transaction),
            Link::Saw((_, reader), write) => (write.transaction, reader),
            Link::Overwrote(earlier, later) => (earlier.transaction, later.transaction),
        }
    }
}

/// Explains the shortest cycle of dependencies of one of the given kinds.
pub(super) fn anomaly(kinds: &[Guarantee], log: &Accesses<'_>) -> Derivation {
    let Some(anomaly) = log.history.find_anomaly(kinds) else {
        return Derivation::default();
    };
    let write = |edge: &Edge, step: u32| {
        let mut writes = log.writes.iter();
        writes.rfind(|write| write.chain == edge.chain && write.step == step as usize)
    };
    let link = |edge: &Edge| {
        let (first, second) = edge.events;
        Some(match edge.kind {
            DependencyKind::Ww => Link::Overwrote(write(edge, first)?, write(edge, second)?),
            DependencyKind::Wr => Link::Saw((second as usize, edge.to), write(edge, first)?),
            DependencyKind::RwItem | DependencyKind::RwPredicate => {
                Link::Missed((first as usize, edge.from), write(edge, second)?)
            }
        })
    };
    let links: Option<Vec<Link<'_>>> = anomaly.edges.iter().map(link).collect();
    let mut links = links.unwrap_or_default();
    // The dependency graph records the first read of a row version, but the explanation should name
    // the last query that read it before the overwrite.
    if let [
        Link::Missed((read, transaction), missed),
        Link::Overwrote(_, own),
    ] = &mut links[..]
    {
        let is_source = |other: &&Read<'_>| {
            other.transaction == *transaction
                && other.step < own.step
                && log.sees(other, missed) == Some(false)
                && log.is_query(other.step)
                && log.reflects(other.step, missed) != Some(false)
        };
        *read = log
            .reads
            .iter()
            .rfind(is_source)
            .map_or(*read, |source| source.step);
    }
    let mut found = describe(&links, log);
    if matches!(anomaly.guarantee, Guarantee::NoG1a | Guarantee::NoG1b) {
        found.cause.pattern = Some(Pattern::DirtyRead);
    }
    let name = anomaly.guarantee.name().strip_prefix("no ");
    found.cause.anomaly = name.map(str::to_owned);
    if found.cause.facts.is_empty() {
        let steps = anomaly.edges.iter().flat_map(|e| [e.events.0, e.events.1]);
        found.steps.extend(steps.map(|step| step as usize));
    }
    found
}

/// Explains a violation by a stale read: a process read something, missed a write of another
/// process, and went on to one of the steps that the property examined (`effects`).
///
/// `reorder` tries other orders to find out which read matters. It is called only if the reads and
/// writes of this run do not show that.
pub(super) fn explain<'a>(
    effects: &Effects<'a>,
    log: &'a Accesses<'a>,
    reorder: impl FnOnce() -> Reordering,
) -> Derivation {
    // A query without tables or arguments, as of the server's locks, does not depend on any row.
    if let [step] = Vec::from_iter(effects.steps.iter().copied())[..]
        && log.is_query(step)
        && log.statement(step).is_some_and(|sent| sent.args.is_empty())
        && log.reads.iter().all(|read| read.step != step)
    {
        return Derivation::default();
    }
    let adds_job = |event: &Event| matches!(event.action(), Some(ClientAction::Enqueue(_)));
    let has_jobs = log.events.iter().any(adds_job);
    if effects.writes.is_empty() && effects.failure.is_none() && has_jobs {
        let found = double_claim(effects, log).or_else(|| shared_poll(effects, log));
        return found.unwrap_or_default();
    }
    let window_start = effects.evidence.window_start.as_ref();
    let opened = window_start.and_then(|start| in_window(start, effects, log));
    let mut found = opened.unwrap_or_else(|| weigh(effects, log, has_jobs, reorder));
    // If the stale read is itself the last step that the property examined, nothing has acted on
    // it, so this is no check-then-act race.
    if let [Fact::Missed { read, .. }] = found.cause.facts[..]
        && effects.steps.last() == Some(&read)
        && log.writes.iter().all(|write| write.step != read)
    {
        found.cause.pattern = Some(Pattern::StaleRead);
        found.cause.is_partial = true;
    }
    if let Some(step) = effects.failure {
        found.cause.is_partial |= found.cause.facts.is_empty();
        found.cause.facts.push(Fact::Failed(step));
        let is_conflict = error_class(&log.events[step]) == Some(ErrorClass::Serialization);
        found.cause.pattern = match found.cause.pattern {
            None | Some(Pattern::CheckThenAct | Pattern::StaleRead) if is_conflict => {
                Some(Pattern::SerializationFailure)
            }
            Some(Pattern::CheckThenAct | Pattern::StaleRead) if is_duplicate(&found, step, log) => {
                Some(Pattern::CheckThenInsert)
            }
            Some(Pattern::StaleRead) => None,
            pattern => pattern,
        };
    }
    found
}

/// Explains a violation by the statement at which its race window starts, that is, the first
/// statement after which a pause of the process causes the violation.
///
/// An earlier check whose window is still open is reported instead in two cases, in which the later
/// read only adds symptoms to the race of that check:
///
/// * The process has [recovered](has_recovered) from the later read, as `get_or_create()` does, and
///   then fails in a write to a table that the earlier check has read.
/// * The later read is of further rows of the same table, and the process overwrites the row of the
///   earlier check and not the later ones.
fn in_window<'a>(
    window_start: &WindowStart,
    effects: &Effects<'a>,
    log: &'a Accesses<'a>,
) -> Option<Derivation> {
    let own = opened_by(window_start.step, effects, log)?;
    let enclosing = window_start.enclosing.iter().copied();
    let explain_by = |step: usize| opened_by(step, effects, log);
    if let Some(failure) = effects.failure
        && has_recovered(window_start.step, &own, failure, log)
    {
        let guards_failure = |check: &usize| {
            let mut tables = log.tables.names();
            tables.any(|table| log.names(*check, table) && log.writes_to(failure, table))
        };
        let mut checks = enclosing.clone().filter(guards_failure);
        if let Some(found) = checks.find_map(explain_by) {
            return Some(found);
        }
    }
    let writes_its_row = |found: &Derivation| {
        let mut facts = found.cause.facts.iter();
        facts.any(|fact| matches!(fact, Fact::Overwrote { .. }))
    };
    if writes_its_row(&own) || own.cause.pattern != Some(Pattern::CheckThenAct) {
        return Some(own);
    }
    let mut outer = enclosing.filter_map(explain_by);
    let guarding = outer.find(|outer| outer.tables == own.tables && writes_its_row(outer));
    Some(guarding.unwrap_or(own))
}

/// Returns whether a process has learned that its read in the step `read` was stale before that
/// read could do any harm, and has continued until it failed in the later step `failure`. `stale` is
/// the explanation by that read.
///
/// That is so if the first thing that the process tries to change after the read is the table whose
/// change it has missed, and a unique constraint rejects that write.
fn has_recovered(read: usize, stale: &Derivation, failure: usize, log: &Accesses<'_>) -> bool {
    let events = log.events;
    let is_own = |step: &usize| process(&events[*step]) == process(&events[read]);
    let changes = |step: &usize| {
        log.is_write(*step) || events[*step].action().is_some_and(ClientAction::is_effect)
    };
    let writes_missed_table = |step: usize| {
        let mut names = stale.tables.iter().filter_map(|id| log.tables.name(*id));
        names.any(|name| log.writes_to(step, name))
    };
    let is_rejected = |step: usize| {
        let outcome = final_outcome(events, step);
        matches!(outcome, Some(Outcome::Failed(error)) if error.class == ErrorClass::Unique)
    };
    let mut between = (read + 1..start_of(events, failure)).filter(is_own);
    let first = between.find(changes);
    is_own(&failure) && first.is_some_and(|step| writes_missed_table(step) && is_rejected(step))
}

/// Explains a violation by the statement in `step`, given that a pause of its process just after
/// that step causes the violation. It looks for a write of another process that the statement
/// missed, and returns the most specific explanation. Returns `None` if there is no such write, or
/// if the statement may only have taken the snapshot for a later stale query.
fn opened_by<'a>(step: usize, effects: &Effects<'a>, log: &'a Accesses<'a>) -> Option<Derivation> {
    let search = Search {
        log,
        effects,
        party: process,
    };
    let is_missed = |(read, write): &(&Read<'_>, &Write<'_>)| {
        search.party(write.step) != search.party(read.step) && log.sees(read, write) == Some(false)
    };
    let missed_from = |first: usize| {
        let reads = log.reads.iter().filter(move |read| read.step >= first);
        let own = reads.filter(|read| search.party(read.step) == search.party(step));
        let pairs = own.flat_map(|read| log.writes.iter().map(move |write| (read, write)));
        pairs.filter(is_missed)
    };
    // If a later query of this process misses an earlier committed write, this step may only have
    // taken the snapshot that makes that query stale.
    let has_snapshot = missed_from(step + 1).any(|(read, write)| {
        write.is_committed && write.step < read.step && log.is_query(read.step)
    });
    if has_snapshot {
        return None;
    }
    let mut missed = Vec::from_iter(missed_from(step).take_while(|(read, _)| read.step == step));
    let is_reflected = |(_, write): &(_, &Write<'_>)| log.reflects(step, write) != Some(false);
    if missed.iter().any(is_reflected) {
        missed.retain(is_reflected);
    }
    let acts_on = |table: u32| {
        let mut later =
            (step..log.events.len()).filter(|at| search.party(*at) == search.party(step));
        let name = log.tables.name(table);
        name.is_some_and(|name| later.any(|at| log.writes_to(at, name)))
    };
    // A read of the other process is irrelevant if this process sends the same SQL too, in a
    // statement other than the one at which the race begins.
    let is_bystander = |other: usize| {
        let sql = |step| log.statement(step).map(|statement| &statement.sql);
        let mut own = (0..log.events.len()).filter(|at| search.party(*at) == search.party(step));
        sql(other) != sql(step) && own.any(|at| sql(at) == sql(other))
    };
    let described = missed.into_iter().rev().flat_map(|(read, write)| {
        let link = Link::Missed((step, read.transaction), write);
        let mut closing = search.closing_links(read, write);
        // If this process wrote the row first, as under a lock, its read was still true when it
        // acted. The other process's stale read is then kept in any case.
        let has_written_first = search.has_written_first(step, write);
        closing.retain(|link| match *link {
            // A later query that sees a write of the other process suggests read skew. That is not
            // the problem if it only reads the same row again, or if this process goes on to write
            // the checked table.
            Link::Saw(_, seen) => seen.chain != write.chain && !acts_on(write.table),
            Link::Missed((other, _), _) => has_written_first || !is_bystander(other),
            Link::Overwrote(..) => true,
        });
        let cycles = closing
            .into_iter()
            .map(move |last| describe(&[link, last], log));
        let mut alone = describe(&[link], log);
        let inserts_too = |insert: &Write<'_>| {
            insert.step > step
                && search.party(insert.step) == search.party(step)
                && (insert.table, insert.old) == (write.table, None)
        };
        if write.old.is_none() && log.writes.iter().any(inserts_too) {
            alone.cause.pattern = alone.cause.pattern.and(Some(Pattern::CheckThenInsert));
        }
        [alone].into_iter().chain(cycles)
    });
    best(Vec::from_iter(described).into_iter())
        .or_else(|| unobserved(step, log))
        .or_else(|| uncommitted(step, log))
}

/// Explains a violation on a real server by the statement in `step`, although the rows that it read
/// could not be observed. That is so for a write that finds no row, for a cursor, and for a query
/// that sees its own transaction's writes.
///
/// The statement is assumed to have missed the first later write of another process to a table that
/// it names. If the statement is itself a write, only an insert counts.
fn unobserved(step: usize, log: &Accesses<'_>) -> Option<Derivation> {
    let Some(Outcome::Done(result)) = &log.events[step].outcome else {
        return None;
    };
    let is_check = may_be_check(log.events[step].outcome.as_ref())
        || Verb::of_tag(&result.tag) == Verb::Delete;
    if !is_check || log.has_all_reads() {
        return None;
    }
    let write = log.writes.iter().find(|write| {
        let table = log.tables.name(write.table);
        write.step > step
            && process(&log.events[write.step]) != process(&log.events[step])
            && (!log.is_write(step) || write.old.is_none())
            && table.is_some_and(|table| log.names(step, table))
            && !is_unrelated_to_deletion(write, step, log)
    })?;
    check_then_act(step, write, log)
}

/// Explains a violation on a real server that occurs if a process pauses after the write in `step`,
/// before it has committed that write.
///
/// For example, each request inserts a row and numbers it by counting the rows. If one request is
/// paused after its insert, the other counts without seeing that row. The rows that this count
/// reads cannot be observed, because its transaction has written too. It is assumed to be the stale
/// read, unless a different query with unobserved reads could have missed the row as well.
fn uncommitted(step: usize, log: &Accesses<'_>) -> Option<Derivation> {
    let write = log.writes.iter().find(|write| write.step == step)?;
    let table = log.tables.name(write.table)?;
    let boundary = |at: usize| log.transaction_boundary(at).map(|control| (at, control));
    let in_session = |at: &usize| log.events[*at].actor == log.events[step].actor;
    let (end, control) = (step + 1..log.events.len())
        .filter(in_session)
        .find_map(boundary)?;
    if log.has_all_reads() || !matches!(control, Commit { .. }) {
        return None;
    }
    let others = (step..end).filter(|at| process(&log.events[*at]) != process(&log.events[step]));
    let mut queries = others.filter(|at| {
        log.is_query(*at) && log.names(*at, table) && log.reads.iter().all(|read| read.step != *at)
    });
    let check = queries.next()?;
    let sql = |at: usize| log.statement(at).map(|statement| &statement.sql);
    check_then_act(check, write, log).filter(|_| queries.all(|other| sql(other) == sql(check)))
}

fn check_then_act(read: usize, missed: &Write<'_>, log: &Accesses<'_>) -> Option<Derivation> {
    let mut found = Derivation::default();
    found.cause.pattern = Some(Pattern::CheckThenAct);
    found.cause.facts.push(Fact::Missed {
        read,
        earlier_reads: Vec::new(),
        change: log.change(missed)?,
    });
    found.tables.insert(missed.table);
    Some(found)
}

/// Returns whether the statement of `step` has deleted a row, and the later `insert` is no reason
/// to consider that deletion stale. There are two such cases:
///
/// * The deletion selected its row by the primary key, and the new row has another key.
/// * The insert restores the deleted row, which the inserting process had read before it was
///   deleted. Django's `save()` does that if its `UPDATE` matches no row. The stale statement is
///   then the query that found the row.
fn is_unrelated_to_deletion(insert: &Write<'_>, step: usize, log: &Accesses<'_>) -> bool {
    let key = |write| log.change(write).map(|change| change.key);
    let Some(inserted) = key(insert).filter(|key| !key.is_empty()) else {
        return false;
    };
    let was_missed = |deletion| {
        log.reads.iter().any(|read| {
            process(&log.events[read.step]) == process(&log.events[insert.step])
                && log.sees(read, deletion) == Some(false)
        })
    };
    let is_deletion = |write: &&Write<'_>| write.step == step && write.table == insert.table;
    let mut deletions = log.writes.iter().filter(is_deletion);
    let has_deleted = deletions.clone().next().is_some();
    let key_columns = BTreeSet::from_iter(inserted.iter().map(|(column, _)| fold(column)));
    match deletions.find(|deletion| key(deletion).as_ref() == Some(&inserted)) {
        Some(restored) => was_missed(restored),
        None => has_deleted && searched_columns(log, step, insert.table) == key_columns,
    }
}

/// Explains a violation by the most likely of the stale reads that precede the steps which the
/// property examined (`effects`).
///
/// A stale read of a row that the property examined is preferred. If there is none, or another
/// stale read could be the cause as well, `reorder` is called to try other orders. The result is
/// marked as ambiguous if that does not decide between them. `has_jobs` says whether the run added
/// jobs for workers in an episode.
fn weigh<'a>(
    effects: &Effects<'a>,
    log: &'a Accesses<'a>,
    has_jobs: bool,
    reorder: impl FnOnce() -> Reordering,
) -> Derivation {
    // Races between processes are tried first, and then races between sessions. The latter covers
    // one server process that handles several requests at the same time.
    let mut parties: Vec<fn(&Event) -> &str> = vec![process];
    // A race within one process cannot explain why another process has reported an event too. Its
    // sessions may just be connections of a pool, which one thread uses in turn.
    let examined = effects.steps.iter().map(|step| &log.events[*step]);
    let reporters = BTreeSet::from_iter(examined.filter(|event| is_report(event)).map(process));
    if reporters.len() <= 1 {
        parties.push(|event| &*event.actor);
    }
    let mut searches = parties.into_iter().map(|party| {
        let search = Search {
            log,
            effects,
            party,
        };
        let mut found = search.candidates();
        // Every new job is missed by the poll before it, which is no race.
        found.retain(|links| !has_jobs || process(&log.events[links[0].write().step]) != ENQUEUE);
        found
    });
    let mut candidates = searches.find(|found| !found.is_empty()).unwrap_or_default();
    // A pause after these earlier reads does not cause the violation, so they are not its cause.
    if let Some(window_start) = effects.evidence.window_start_step() {
        candidates
            .retain(|links| !matches!(links[0], Link::Missed((read, _), _) if read < window_start));
    }
    // A stale read of a row that the property examined is relevant without further evidence.
    let is_direct = |links: &Vec<Link<'_>>| {
        let missed = links[0].write();
        let is_counted = effects.writes.is_empty() && effects.steps.contains(&missed.step);
        let is_read = effects.writes.iter().any(|w| w.chain == missed.chain);
        is_read || (is_counted && links.len() > 1)
    };
    let described = |is_wanted: &dyn Fn(&Vec<Link<'_>>) -> bool| {
        let wanted = candidates.iter().filter(|links| is_wanted(links));
        Vec::from_iter(wanted.map(|links| (links[0], describe(links, log))))
    };
    let has_rival = |found: &Derivation| {
        let sql = |step| log.statement(step).map(|statement| &statement.sql);
        let named = Vec::from_iter(found.cause.facts.iter().flat_map(Fact::steps).map(sql));
        let stale = candidates.iter().filter_map(|links| match links[0] {
            Link::Missed((read, _), _) => Some(read),
            _ => None,
        });
        let end = effects.steps.last().copied().unwrap_or_default();
        let unknown = (0..end).filter(|step| unobserved(*step, log).is_some());
        effects.evidence.is_judged
            && !effects
                .evidence
                .window_start_step()
                .is_some_and(|step| log.is_query(step))
            && stale
                .chain(unknown)
                .any(|step| !named.contains(&sql(step)) && !log.uses_cache(step))
    };
    let direct = best(described(&is_direct).into_iter().map(|(_, found)| found));
    if candidates.iter().any(is_direct) && !direct.iter().any(has_rival) {
        return direct.unwrap_or_default();
    }
    let reordering = reorder();
    if let Some((step, _)) = &reordering.decisive
        && effects.evidence.is_judged
        && let Some(found) = opened_by(*step, effects, log)
    {
        return found;
    }
    let chosen = choose(described(&|_| true), &reordering, effects, log);
    let is_tested = reordering.decisive.is_some() && chosen.is_some();
    let found = if is_tested { chosen } else { direct.or(chosen) };
    let mut found = found.unwrap_or_default();
    found.is_ambiguous = !is_tested && has_rival(&found);
    found
}

/// Explains a violation in an episode by a job that two workers have both claimed. One worker
/// wrote the job's row after a read that had missed the other worker's write to it, and both then
/// reported an event that the property counted. The last such job is used.
///
/// Apart from a [shared poll](shared_poll), no other stale read is accepted as the cause, because
/// every poll of a worker misses all later jobs and claims.
fn double_claim<'a>(effects: &Effects<'a>, log: &'a Accesses<'a>) -> Option<Derivation> {
    let party = |step: usize| process(&log.events[step]);
    let precedes_effect = |step: usize| {
        let mut later = effects.steps.range(step..);
        later.any(|effect| party(*effect) == party(step))
    };
    let links = |overwrite: &'a Write<'a>| {
        let mut versions = log
            .writes
            .iter()
            .filter(|write| write.chain == overwrite.chain);
        let is_job = party(versions.next()?.step) == ENQUEUE;
        // The other worker may have finished the job since, but its claim is the write that matters.
        let missed =
            versions.rfind(|write| write.step < overwrite.step && precedes_effect(write.step))?;
        let read = log.reads.iter().rfind(|read| {
            read.step <= overwrite.step
                && party(read.step) == party(overwrite.step)
                && matches!(read.target, Target::Version { .. })
                && log.sees(read, missed) == Some(false)
                && (read.transaction == overwrite.transaction || log.is_query(read.step))
        })?;
        // Two threads of one worker send the same claim on different connections.
        let sql = |step| log.statement(step).map(|statement| &statement.sql);
        let is_other_thread = log.events[missed.step].actor != log.events[overwrite.step].actor
            && sql(missed.step) == sql(overwrite.step);
        let is_race = (party(missed.step) != party(overwrite.step) || is_other_thread)
            && precedes_effect(overwrite.step);
        (is_job && is_race).then_some([
            Link::Missed((read.step, read.transaction), missed),
            Link::Overwrote(missed, overwrite),
        ])
    };
    Some(describe(&log.writes.iter().rev().find_map(links)?, log))
}

/// Explains a violation in an episode by two workers whose polls have read the same version of a
/// job's row, and which have then reported the same event. One worker has changed the row since. The
/// other has not, for example because its `DELETE` came too late to match.
fn shared_poll<'a>(effects: &Effects<'a>, log: &'a Accesses<'a>) -> Option<Derivation> {
    let events = log.events;
    let party = |step: usize| process(&events[step]);
    let last = *effects.steps.last()?;
    let repeats = |step: &&usize| events[**step].statement == events[last].statement;
    let first = *effects.steps.range(..last).rfind(repeats)?;
    let links = |write: &'a Write<'a>| {
        let poll = |effect: usize| {
            let latest = log.reads.iter().rfind(|read| {
                read.step < effect
                    && party(read.step) == party(effect)
                    && matches!(read.target, Target::Version { chain, .. } if chain == write.chain)
                    && log.is_query(read.step)
            });
            latest.filter(|read| log.sees(read, write) == Some(false))
        };
        let polls = [poll(first)?, poll(last)?];
        let winner = polls
            .iter()
            .find(|read| party(read.step) == party(write.step))?;
        let loser = polls
            .iter()
            .find(|read| party(read.step) != party(write.step))?;
        let insert = log.writes.iter().find(|other| other.chain == write.chain)?;
        // A worker that has finished with the job before the other's poll has not raced with it. Nor
        // has a worker whose claim was rolled back.
        let has_raced = effects
            .steps
            .range(winner.step..)
            .any(|at| party(*at) == party(loser.step))
            && log.history.transactions[loser.transaction].status != TransactionStatus::RolledBack;
        let attempt = log.reads.iter().find(|read| {
            read.step > write.step
                && party(read.step) == party(loser.step)
                && is_unmatched(read.step, write, log)
        });
        let mut links = vec![Link::Missed((loser.step, loser.transaction), write)];
        links.extend(attempt.map(|read| Link::Saw((read.step, read.transaction), write)));
        // A failure may have released a lock that would have kept the two polls apart.
        let has_failure = events[insert.step..].iter().any(faults::is_failure);
        (party(insert.step) == ENQUEUE && has_raced && !has_failure).then_some(links)
    };
    Some(describe(&log.writes.iter().rev().find_map(links)?, log))
}

/// For each missed write in the cause, adds the other queries that may have influenced the two
/// processes. These are the reader's earlier queries that missed the same write, and the queries in
/// which the writer had read the row before it wrote.
pub(super) fn add_other_reads(found: &mut Derivation, log: &Accesses<'_>) {
    for fact in &mut found.cause.facts {
        let Fact::Missed {
            read,
            earlier_reads,
            change,
        } = fact
        else {
            continue;
        };
        let is_missed = |write: &&Write<'_>| {
            write.step == change.step && log.change(write).as_ref() == Some(&*change)
        };
        let Some(write) = log.writes.iter().find(is_missed) else {
            continue;
        };
        *earlier_reads = earlier_queries(*read, write, log);
        if let Some(guard) = guard(write, log) {
            found.steps.insert(guard);
            found.steps.extend(earlier_queries(guard, write, log));
        }
    }
}

/// Returns the queries before `step` in which the same session also missed `write`. Only the first
/// `MAX_EARLIER_READS` are returned.
fn earlier_queries(step: usize, write: &Write<'_>, log: &Accesses<'_>) -> Vec<usize> {
    let stale = log.reads.iter().filter(|read| {
        read.step < step
            && log.events[read.step].actor == log.events[step].actor
            && log.sees(read, write) == Some(false)
            && !log.precedes_row(read, write)
    });
    let steps = BTreeSet::from_iter(stale.map(|read| read.step)).into_iter();
    let queries = steps.filter(|at| log.is_query(*at) && log.reflects(*at, write) != Some(false));
    queries.take(MAX_EARLIER_READS).collect()
}

/// Returns the explanation with the most specific kind of bug, in the order in which `Pattern`
/// declares them. Explanations without a kind are ignored. Of several with the same kind, the last
/// is returned, because its read is the closest to the violation.
fn best(found: impl DoubleEndedIterator<Item = Derivation>) -> Option<Derivation> {
    let named = found.rev().filter(|found| found.cause.pattern.is_some());
    named.min_by_key(|found| found.cause.pattern)
}

/// Chooses an explanation when the rows that the property examined do not determine one.
/// `described` holds the candidates, each with its stale read. `reordering` says which statements
/// avoid the violation when they are postponed.
///
/// If postponing some statement avoids it, the explanation must be about the table whose writes
/// that statement missed. The missed write may even lie beyond the end of the run. Otherwise a
/// candidate is returned only if it accounts for the tables of all stale reads that were not shown
/// to be harmless.
fn choose(
    mut described: Vec<(Link<'_>, Derivation)>,
    reordering: &Reordering,
    effects: &Effects<'_>,
    log: &Accesses<'_>,
) -> Option<Derivation> {
    let missed_by = |step: usize| {
        let reads = log.reads.iter().filter(move |read| read.step == step);
        reads.flat_map(move |read| {
            let is_missed = move |write: &&Write<'_>| {
                log.events[write.step].actor != log.events[step].actor
                    && log.sees(read, write) == Some(false)
            };
            let link = move |write| Link::Missed((step, read.transaction), write);
            log.writes.iter().filter(is_missed).map(link)
        })
    };
    let tables = |(step, seen): &(usize, Vec<SeenWrite>)| {
        let missed = missed_by(*step).map(|link| link.write().table);
        BTreeSet::from_iter(missed.chain(seen.iter().map(|write| write.table)))
    };
    let Some(decisive @ (step, seen)) = &reordering.decisive else {
        let harmless = BTreeSet::from_iter(reordering.harmless.iter().flat_map(tables));
        described.retain(|(link, _)| !harmless.contains(&link.write().table));
        let missed = BTreeSet::from_iter(described.iter().map(|(link, _)| link.write().table));
        // If stale reads of other tables remain, it is unknown which one the program acted on, so
        // none is chosen. There is no such doubt if one statement has made all those reads and has
        // overwritten each change that it missed, like a claim that updates a job and its attempt.
        let overwriters = BTreeSet::from_iter(described.iter().map(|(link, _)| {
            let Link::Missed((read, _), write) = *link else {
                return None;
            };
            // A statement that is paused reads in several steps.
            let start = start_of(log.events, read);
            let overwrites = |later: &Write<'_>| {
                later.chain == write.chain
                    && later.version > write.version
                    && start_of(log.events, later.step) == start
            };
            log.writes.iter().any(overwrites).then_some(start)
        }));
        let is_one_statement = overwriters.len() == 1 && !overwriters.contains(&None);
        // Of several tables, only a change that would have stopped the statement is sure to matter.
        // For example, a claim joins a pending run with its task, and its rival updates both rows.
        // The task still matches afterward, so a lock on the task would not prevent the race.
        let would_stop = |(link, _): &(Link<'_>, Derivation)| match *link {
            Link::Missed((read, _), write) => stops_matching(read, write, log),
            _ => false,
        };
        if is_one_statement && missed.len() > 1 && described.iter().any(would_stop) {
            described.retain(would_stop);
        }
        let best = best(described.into_iter().map(|(_, found)| found));
        return best.filter(|best| is_one_statement || missed.is_subset(&best.tables));
    };
    let [table] = Vec::from_iter(tables(decisive))[..] else {
        return None;
    };
    described.retain(|(link, _)| {
        let is_harmless =
            |(at, _): &(usize, _)| matches!(link, Link::Missed((read, _), _) if read == at);
        link.write().table == table && !reordering.harmless.iter().any(is_harmless)
    });
    // A transaction that was rolled back, as before a retry, has not acted on its read.
    let is_acted_on = |link: &Link<'_>| log.history.is_committed(Some(link.transactions().0));
    best(described.into_iter().map(|(_, found)| found))
        .or_else(|| Some(describe(&[missed_by(*step).find(is_acted_on)?], log)))
        .or_else(|| preceded(*step, seen.first()?, effects, log))
}

/// Explains a violation by a read that missed a write which is not part of the run, because the
/// violation ended the run first. The write was found by postponing the read. For example, two
/// workers both read a job as pending and report it, before either one marks it as done.
fn preceded(
    read: usize,
    write: &SeenWrite,
    effects: &Effects<'_>,
    log: &Accesses<'_>,
) -> Option<Derivation> {
    // A worker may check, report and write on different connections of its pool.
    let writer = process_of_session(&write.actor);
    let is_writers = |step: usize| {
        let event = &log.events[step];
        event.actor == write.actor
            || (process(event) == writer && process(&log.events[read]) != writer)
    };
    let is_made =
        |made: &Write<'_>| made.table == write.table && made.step > read && is_writers(made.step);
    // A statement that changes the table has checked it and acted at once.
    let is_own = |made: &Write<'_>| made.table == write.table && made.step == read;
    if log.writes.iter().any(|made| is_made(made) || is_own(made)) {
        return None;
    }
    // An event names no session, so another thread of the reader's process is known only by its query.
    let is_by_thread =
        |step: &usize| is_report(&log.events[*step]) && process(&log.events[read]) == writer;
    let effect = if effects.steps.iter().all(is_by_thread) {
        (0..log.events.len()).rfind(|step| is_writers(*step) && log.is_query(*step))?
    } else {
        *effects.steps.iter().rfind(|step| is_writers(**step))?
    };
    let rows = [write.old.as_ref(), write.new.as_ref()];
    let is_about_row = |other: &&Read<'_>| match other.target {
        Target::Version { chain, version } => {
            let image = log.history.chains[chain].versions.get(version);
            let images = image.and_then(|version| version.row.as_ref()).zip(rows[0]);
            images.is_some_and(|(image, old)| is_same_version(image, old))
        }
        Target::Scan(scan) => {
            let result = |row: Option<&Row>| scan.condition.evaluate(row?);
            scan.table == write.table && rows[0].is_none() && result(rows[1]).is_some()
        }
    };
    let checks = log
        .reads
        .iter()
        .filter(is_about_row)
        .map(|other| other.step);
    let is_shared = rows[0].is_none() || checks.clone().any(|step| step == read);
    // The effect can be the query itself, as when it claims a row.
    let is_check = |step: usize| step < effect || (step == effect && log.is_query(step));
    let checks = checks.filter(|step| is_shared && is_check(*step) && is_writers(*step));
    let sql = |step| log.statement(step).map(|statement| &statement.sql);
    let mut found = Derivation::default();
    found.cause.pattern = Some(Pattern::CheckThenAct);
    found.cause.facts.push(Fact::Preceded {
        read,
        other_read: checks.max_by_key(|step| (sql(*step) == sql(read), *step)),
        change: log.change_of(effect, write.table, rows)?,
    });
    found.tables.insert(write.table);
    Some(found)
}

/// Returns whether a step failed with a unique violation, and is an insert into one of the tables
/// that the explanation `found` is about.
fn is_duplicate(found: &Derivation, step: usize, log: &Accesses<'_>) -> bool {
    error_class(&log.events[step]) == Some(ErrorClass::Unique)
        && log.run_alone(step).iter().any(|event| {
            matches!(event, TraceEvent::Write { table, old: None, .. }
                if found.tables.contains(table))
        })
}

struct Search<'a, 'b> {
    log: &'a Accesses<'a>,
    effects: &'b Effects<'a>,
    /// Returns the name of the *party* that takes a step, which is either its process or its
    /// session. Only steps of different parties can race with each other.
    party: fn(&Event) -> &str,
}

impl<'a> Search<'a, '_> {
    fn party(&self, step: usize) -> &'a str {
        (self.party)(&self.log.events[step])
    }

    /// Returns whether `step` may belong to the same process or session as the step `own`. An event
    /// that a program reports has no session, so it may belong to any session of its process.
    fn may_take(&self, step: usize, own: usize) -> bool {
        let events = self.log.events;
        self.party(step) == self.party(own) || is_same_sender(&events[own], &events[step])
    }

    /// Returns the possible explanations of the violation. Each starts with a stale read whose
    /// reader later takes a step that the property examined. If another dependency orders the
    /// writer before the reader, and so forms a cycle with the stale read, it is the second
    /// element.
    fn candidates(&self) -> Vec<Vec<Link<'a>>> {
        let has_faults = self.log.events.iter().any(faults::is_failure);
        let mut found = Vec::new();
        for (read, write) in self.stale_reads() {
            let is_own = |step: &&usize| self.may_take(**step, read.step);
            let mut later = self
                .effects
                .steps
                .range(read.step..)
                .filter(is_own)
                .copied();
            let Some(effect) = later.clone().next() else {
                continue;
            };
            if self.is_read_again(read, write, effect) || self.is_abandoned(read, effect) {
                continue;
            }
            let missed = Link::Missed((read.step, read.transaction), write);
            let closing = self.closing_links(read, write);
            // Without a cycle, the run is equivalent to one in which the reader runs before the
            // writer. The stale read can then matter only if the property examined a step of the
            // reader that comes after the missed write.
            if closing.is_empty() && !has_faults && later.any(|step| write.step < step) {
                found.push(vec![missed]);
            }
            found.extend(closing.into_iter().map(|link| vec![missed, link]));
        }
        found
    }

    /// Returns whether the process or session that read in step `read` has itself written the row
    /// of `write`, in that step or later, but before `write`.
    ///
    /// The result of the read was then still true when the reader acted on it. For example, a
    /// request locks a row, reads it and updates it, and only then does a second request update the
    /// row.
    fn has_written_first(&self, read: usize, write: &Write<'_>) -> bool {
        self.has_written_row(read..write.step, write)
    }

    /// Returns whether the party of the first of `steps` has written the row of `write` in one of them.
    fn has_written_row(&self, steps: Range<usize>, write: &Write<'_>) -> bool {
        self.log.writes.iter().any(|made| {
            made.chain == write.chain
                && steps.contains(&made.step)
                && self.party(made.step) == self.party(steps.start)
        })
    }

    /// Returns the reads that missed a write of another process or session, each with that write. A
    /// pair of steps is listed once per table. The result is empty if there are more than
    /// `MAX_STALE_READS`.
    ///
    /// A query that returns only columns which an update left unchanged has not missed that update.
    /// A read does not count either if the reader wrote the row itself before the other write,
    /// since it then no longer relies on what it read. The exception is a reader that later writes
    /// its old values back.
    fn stale_reads(&self) -> Vec<(&'a Read<'a>, &'a Write<'a>)> {
        let log = self.log;
        let pairs = log
            .reads
            .iter()
            .flat_map(|read| log.writes.iter().map(move |w| (read, w)));
        let mut seen = BTreeSet::new();
        let stale = pairs.filter(|(read, write)| {
            let is_older = matches!(read.target,
                Target::Version { chain, version } if chain == write.chain && version < write.version);
            self.party(read.step) != self.party(write.step)
                && (log.sees(read, write) == Some(false) || (is_older && log.is_query(read.step)))
                && (!self.has_written_first(read.step, write) || self.is_written_back(read, write))
                && seen.insert((read.step, write.step, write.table))
        });
        let mut stale: Vec<_> = stale.take(MAX_STALE_READS + 1).collect();
        if stale.len() > MAX_STALE_READS {
            return Vec::new();
        }
        // The server detects a serialization failure by rows, whatever their columns.
        let failure = self
            .effects
            .failure
            .and_then(|at| error_class(&log.events[at]));
        let is_by_column = failure != Some(ErrorClass::Serialization);
        stale.retain(|(read, write)| {
            let reflects = is_by_column.then(|| log.reflects(read.step, write));
            reflects
                .flatten()
                .unwrap_or_else(|| log.sees(read, write) == Some(false))
        });
        stale
    }

    /// Returns whether the reader later overwrites `write` with a stale value from `read`, in a
    /// column that it has neither changed nor read again in between. This is typical of an ORM that
    /// loads an object once and saves all of its fields several times.
    fn is_written_back(&self, read: &Read<'_>, write: &Write<'_>) -> bool {
        let log = self.log;
        let is_own = |step: usize| step > read.step && self.party(step) == self.party(read.step);
        let own = log
            .writes
            .iter()
            .filter(|version| version.chain == write.chain && is_own(version.step));
        let (before, after): (Vec<_>, Vec<_>) = own.partition(|version| version.step < write.step);
        let Some(later) = after.first().filter(|_| log.is_query(read.step)) else {
            return false;
        };
        let is_reread = |again: &Read<'_>| {
            is_own(again.step)
                && again.step < later.step
                && log.is_query(again.step)
                && log.sees(again, write).is_some()
        };
        let changed = Vec::from_iter(before.iter().flat_map(|version| version.changed_columns()));
        !log.reads.iter().any(is_reread)
            && log
                .lost_columns(write, later)
                .iter()
                .any(|at| !changed.contains(at))
            && log.reflects(read.step, write) == Some(true)
    }

    /// Returns whether a read cannot have influenced the later step `effect`. That is so if its
    /// statement returned no result set to the client, its transaction was rolled back, and its
    /// session has started another transaction by that step, as in a retry.
    fn is_abandoned(&self, read: &Read<'_>, effect: usize) -> bool {
        let log = self.log;
        let events = self.log.events;
        let is_own = |step: usize| events[step].actor == events[read.step].actor;
        let mut outcomes = (read.step..events.len()).filter(|step| is_own(*step));
        let returns_rows = outcomes.find_map(|step| match &events[step].outcome {
            Some(Outcome::Done(result)) => Some(!result.columns.is_empty()),
            Some(Outcome::Failed(_)) => Some(false),
            _ => None,
        });
        let is_next = |next: &Read<'_>| {
            (read.step..=effect).contains(&next.step)
                && is_own(next.step)
                && next.transaction != read.transaction
        };
        returns_rows == Some(false)
            && log.history.transactions[read.transaction].status == TransactionStatus::RolledBack
            && log.reads.iter().any(is_next)
    }

    /// Returns whether the reader learned of `write` after all, before the step `effect`. That is
    /// so if a query between `read` and that step saw the write, and either has the same SQL as
    /// `read` or returns a changed column. A poll that finds nothing after the reader's own claim of the
    /// row does not count, since it would find nothing without `write` too.
    fn is_read_again(&self, read: &Read<'_>, write: &Write<'_>, effect: usize) -> bool {
        let log = self.log;
        let sql = |step| log.statement(step).map(|statement| &statement.sql);
        let changed = write.changed_columns();
        let changed = log.tables.column_names(write.table, write.new, &changed);
        let returns_change = |step: usize| match &log.events[step].outcome {
            Some(Outcome::Done(result)) => {
                let mut columns = result.columns.iter();
                columns.any(|column| changed.iter().any(|name| *name == *column.name))
            }
            _ => false,
        };
        let follows_claim = |step: usize| {
            matches!(&log.events[step].outcome, Some(Outcome::Done(result)) if result.rows.is_empty())
                && self.has_written_row(read.step..step, write)
        };
        log.reads.iter().any(|again| {
            (read.step + 1..start_of(log.events, effect)).contains(&again.step)
                && self.party(again.step) == self.party(read.step)
                && log.sees(again, write) == Some(true)
                && log
                    .writes
                    .iter()
                    .all(|other_write| other_write.step != again.step)
                && (sql(again.step) == sql(read.step) || returns_change(again.step))
                && !follows_claim(again.step)
        })
    }

    /// Returns the dependencies that form a cycle with a stale read. Since `read` did not see
    /// `missed`, the reader must precede the writer in any serial order. Each of these requires the
    /// opposite:
    ///
    /// * The reader later overwrites the same row. In that case, nothing else is returned.
    /// * The writer has also missed a write of the reader.
    /// * A query of the reader sees a write of the writer, in the same step as `read` or later.
    ///
    /// At most one dependency of each kind is returned.
    fn closing_links(&self, read: &Read<'a>, missed: &'a Write<'a>) -> Vec<Link<'a>> {
        let log = self.log;
        let reader = self.party(read.step);
        let writer = self.party(missed.step);
        let writes_of = |party| {
            log.writes
                .iter()
                .filter(move |w| self.party(w.step) == party)
        };
        let reads_of = |party| {
            log.reads
                .iter()
                .filter(move |r| self.party(r.step) == party)
        };
        let mut own = writes_of(reader).filter(|write| write.step >= read.step);
        if let Some(later) =
            own.find(|write| write.chain == missed.chain && write.step > missed.step)
        {
            return vec![Link::Overwrote(missed, later)];
        }
        // The other table of a cycle is part of the cause only if the property looked at it.
        let is_involved = |write: &&Write<'_>| {
            write.table == missed.table
                || self.effects.writes.iter().any(|w| w.chain == write.chain)
                || (self.effects.writes.is_empty() && self.effects.steps.contains(&write.step))
        };
        let mut own = writes_of(reader)
            .filter(|write| write.step >= read.step)
            .filter(is_involved);
        let mutual = own.find_map(|reader_write| {
            let reads = reads_of(writer).filter(|other| {
                log.sees(other, reader_write) == Some(false)
                    && log.reflects(other.step, reader_write) != Some(false)
            });
            // Prefer a read that precedes the writer's own write, since it may have guarded that
            // write. Among those, prefer one with the same SQL as `read`, and then the latest.
            let sql = |step| log.statement(step).map(|statement| &statement.sql);
            let other = reads.max_by_key(|other| {
                let is_same = self.effects.evidence.is_judged && sql(other.step) == sql(read.step);
                (other.step <= missed.step, is_same, other.step)
            })?;
            Some(Link::Missed((other.step, other.transaction), reader_write))
        });
        let is_query =
            |candidate: &&Read<'_>| log.writes.iter().all(|write| write.step != candidate.step);
        let skewed = writes_of(writer).find_map(|write| {
            let mut later = reads_of(reader).filter(|later_read| later_read.step >= read.step);
            let seen = later.find(|later_read| {
                log.sees(later_read, write) == Some(true) && is_query(later_read)
            })?;
            let is_involved = is_involved(&write) || self.effects.steps.contains(&seen.step);
            is_involved.then_some(Link::Saw((seen.step, seen.transaction), write))
        });
        mutual.into_iter().chain(skewed).collect()
    }
}

/// Builds an explanation from a chain of dependencies between transactions, each of which ends
/// where the next one starts. It has one fact for each dependency, and names the kind of bug, such
/// as a lost update or a write skew.
fn describe(links: &[Link<'_>], log: &Accesses<'_>) -> Derivation {
    let fact = |link: &Link<'_>| {
        let change = log.change(link.write())?;
        Some(match *link {
            Link::Missed((read, _), _) => Fact::Missed {
                read,
                earlier_reads: Vec::new(),
                change,
            },
            Link::Saw((step, _), write) if is_unmatched(step, write, log) => {
                Fact::Unmatched { step, change }
            }
            Link::Saw((read, _), _) => Fact::Saw { read, change },
            Link::Overwrote(earlier, later) => {
                let lost = log.lost_columns(earlier, later);
                Fact::Overwrote {
                    earlier: earlier.step,
                    change,
                    lost: log.tables.column_names(later.table, later.new, &lost),
                }
            }
        })
    };
    let mut found = Derivation::default();
    let Some(facts) = links.iter().map(fact).collect::<Option<Vec<Fact>>>() else {
        return found;
    };
    let missed = links.iter().filter(|link| matches!(link, Link::Missed(..)));
    let missed: Vec<&Write<'_>> = missed.map(|link| link.write()).collect();
    let has_seen = facts.iter().any(|fact| matches!(fact, Fact::Saw { .. }));
    found.cause.pattern = match (links, &missed[..]) {
        (_, []) => None,
        ([Link::Missed(_, write), Link::Overwrote(earlier, later)], _)
            if write.chain == later.chain && !log.lost_columns(earlier, later).is_empty() =>
        {
            Some(Pattern::LostUpdate)
        }
        (_, [_]) if has_seen => Some(Pattern::ReadSkew),
        (_, [_]) => Some(Pattern::CheckThenAct),
        _ if missed.iter().all(|write| write.old.is_none()) => Some(Pattern::CheckThenInsert),
        _ => Some(Pattern::WriteSkew),
    };
    found.cause.anomaly = adya_name(links, &missed, log).map(str::to_owned);
    found.cause.facts = facts;
    found.tables = links.iter().map(|link| link.write().table).collect();
    found
}

/// Returns whether `step` is an `UPDATE` or a `DELETE` that affected no row, although its condition
/// matched the row of `write` until that write. Such a statement is an attempt to act on the row, and
/// not a second read of it.
fn is_unmatched(step: usize, write: &Write<'_>, log: &Accesses<'_>) -> bool {
    let Some(Outcome::Done(result)) = &log.events[step].outcome else {
        return false;
    };
    matches!(Verb::of_tag(&result.tag), Verb::Update | Verb::Delete)
        && result.affected == 0
        && stops_matching(step, write, log)
}

/// Returns whether the condition of a scan in `step` matches the row of `write` before that write,
/// but not after it.
fn stops_matching(step: usize, write: &Write<'_>, log: &Accesses<'_>) -> bool {
    log.scans(step, write.table).any(|scan| {
        let matches = |row: &Row| scan.condition.evaluate(row).is_some();
        write.old.is_some_and(matches) && !write.new.is_some_and(matches)
    })
}

/// Returns Adya's name for the isolation anomaly if `links` are two dependencies that form a cycle
/// between two committed transactions. `missed` holds the writes that a read did not see. The name
/// is `G-single` if there is exactly one such write, and `G2` otherwise.
fn adya_name(
    links: &[Link<'_>],
    missed: &[&Write<'_>],
    log: &Accesses<'_>,
) -> Option<&'static str> {
    let [first, second] = links else {
        return None;
    };
    let (from, to) = first.transactions();
    let is_committed = |at| log.history.is_committed(Some(at));
    let is_cycle = second.transactions() == (to, from) && is_committed(from) && is_committed(to);
    is_cycle.then_some(match missed {
        [_] => "G-single",
        _ => "G2",
    })
}

/// Returns the last step before `write` in which the same session read the row or searched for it.
/// That read presumably made the session decide to write. A query that is known not to depend on
/// the changed columns does not count.
fn guard(write: &Write<'_>, log: &Accesses<'_>) -> Option<usize> {
    let author = &log.events[write.step].actor;
    let guards = |read: &&Read<'_>| {
        let is_about_row = match read.target {
            Target::Version { chain, .. } => chain == write.chain,
            Target::Scan(_) => log.sees(read, write).is_some(),
        };
        read.step < write.step
            && log.events[read.step].actor == *author
            && is_about_row
            && log.reflects(read.step, write) != Some(false)
    };
    log.reads.iter().rfind(guards).map(|read| read.step)
}
