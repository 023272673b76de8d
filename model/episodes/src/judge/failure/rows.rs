//! Finds the rows that concern a job.
//!
//! A row concerns the job if the producer has written it, or if it has one of the job's *keys* as a whole word. The
//! keys are the job's number, and the words in the producer's rows that no other job of the run has in the same
//! column, such as an ID or a part of the payload. Sharing a transaction with the job links no row to it, because
//! a counter of errors can do that too.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Value;

use super::handler::{Handler, start_of_episode};
use super::trace::{FollowedRow, Link, Role, Trace, Version};
use super::values::{Form, is_current_time, is_opaque, words};
use crate::history::{Ending, Entry, Record, Writer};
use crate::time::SETTLING;

/// A row that is inserted after the handler, and either names the job or has a binary value that may do so.
#[derive(Debug)]
pub(super) struct Insertion {
    table: u32,
    values: Vec<Form>,
    pub(super) links: Vec<Link>,
    /// The time since the end of the handler.
    pub(super) micros: i64,
}

/// Everything that a run shows about the rows of one job.
#[derive(Debug, Default)]
pub(super) struct Course {
    pub(super) rows: Vec<FollowedRow>,
    pub(super) insertions: Vec<Insertion>,
    /// The links of the rows that are newer than the job, except the columns whose values the job has stored too.
    pub(super) new_links: BTreeSet<Link>,
    /// Whether a worker has changed or deleted one of the job's own rows before the end of the handler.
    pub(super) is_taken: bool,
    /// The table, the column and the value of each change that the handler's worker has promptly made in a row that
    /// is older than the job. Such a row may be a cursor.
    pub(super) reaction: BTreeSet<(u32, usize, Form)>,
    /// The tables in which a row has changed after the handler, although it names no job of the episode.
    anonymous_tables: BTreeSet<u32>,
    /// The time since the end of the handler for which the changes are known.
    pub(super) micros: i64,
}

/// Returns the keys of each job.
fn keys_of_jobs(entries: &[Entry]) -> BTreeMap<u32, BTreeSet<String>> {
    let mut keys = BTreeMap::new();
    let mut owners: BTreeMap<(Link, String), BTreeSet<u32>> = BTreeMap::new();
    for entry in entries {
        let Record::Changed {
            writer: Writer::Producer(job),
            changes,
        } = &entry.record
        else {
            continue;
        };
        keys.insert(*job, BTreeSet::from([job.to_string()]));
        for change in changes {
            let table = change.table;
            for (column, value) in change.new.iter().flat_map(|row| row.iter().enumerate()) {
                for word in words(value) {
                    if !is_current_time(&word, entry.micros) {
                        let place = (Link { table, column }, word);
                        owners.entry(place).or_default().insert(*job);
                    }
                }
            }
        }
    }
    // A single job cannot show which of its words are constant. A name or a default of zero probably is.
    let is_alone = keys.len() == 1;
    for ((_, word), jobs) in owners {
        let is_key = jobs.len() == 1 && (!is_alone || word.contains(|c| ('1'..='9').contains(&c)));
        if let Some(job) = jobs.first().filter(|_| is_key) {
            keys.entry(*job).or_default().insert(word);
        }
    }
    keys
}

/// The evidence by which a row is linked to a job.
struct Identity<'a> {
    keys: BTreeSet<String>,
    /// The values with which the claim has filled empty columns of the job, such as its owner.
    references: Vec<&'a Value>,
    /// Whether an earlier job has run. If so, a row that is inserted now is not a worker's own row.
    has_predecessor: bool,
}

impl Identity<'_> {
    fn has_key(&self, value: &Value) -> bool {
        !words(value).is_disjoint(&self.keys)
    }

    /// Returns the role of a row that is not the job's own, if it has one at the end of the `handler`.
    fn role_of(&self, trace: &Trace<'_>, handler: usize) -> Option<(Role, Vec<Link>)> {
        let row = trace.split(handler).0.last()?.row;
        let mut named = trace.links(row, |value| self.has_key(value));
        let referenced = trace.links(row, |value| self.references.contains(&value));
        let is_tied = !named.is_empty() || !referenced.is_empty();
        if trace.is_inserted {
            // The row of an attempt may get the ID of its job only together with its result.
            named.extend(trace.links(trace.current(), |value| self.has_key(value)));
        } else {
            // A counter or a cursor only passes through a key.
            let mut versions = trace.versions.iter().filter_map(|it| it.row);
            let first = versions.next()?;
            named.retain(|it| {
                versions
                    .clone()
                    .all(|row| row.get(it.column) == first.get(it.column))
            });
        }
        if !named.is_empty() {
            Some((Role::Named, named))
        } else if trace.is_inserted && self.has_predecessor && !referenced.is_empty() {
            Some((Role::Referenced, referenced))
        } else {
            is_tied.then_some((Role::Borrowed, Vec::new()))
        }
    }
}

impl Course {
    /// Reads the `entries` of a run for the job of `handler`.
    pub(super) fn of(entries: &[Entry], handler: Handler) -> Course {
        let since = entries[handler.at].micros;
        let producer = Some(Writer::Producer(handler.job));
        let traces = Trace::all(entries, handler.job);
        // A producer that inserts a row may also update a counter, which all jobs share.
        let is_insertion = |trace: &Trace<'_>| trace.versions[0].writer == producer;
        let has_insertion = traces.iter().any(is_insertion);
        let (own, others): (Vec<_>, Vec<_>) = traces.iter().partition(|trace| {
            is_insertion(trace)
                || (!has_insertion && trace.versions.iter().any(|it| it.writer == producer))
        });
        let mut keys = keys_of_jobs(entries);
        let mut identity = Identity {
            keys: keys.remove(&handler.job).unwrap_or_default(),
            references: Vec::new(),
            has_predecessor: keys.keys().any(|job| *job < handler.job),
        };
        let mut course = Course {
            micros: watched_micros(entries, since),
            ..Course::default()
        };
        for trace in &own {
            let before = trace.split(handler.at).0;
            let is_workers = |it: &Version<'_>| it.writer.is_some_and(|it| !it.is_producer());
            course.is_taken |= before.iter().any(is_workers);
            let Some(row) = trace.follow((Role::Own, Vec::new()), handler.at, since) else {
                continue;
            };
            for (at, column) in row.columns.iter().enumerate() {
                let value = &column.at_handler;
                if column.first == Form::Blank && *value != Form::Blank && !value.is_time() {
                    identity
                        .references
                        .extend(trace.value(before.len() - 1, at));
                }
            }
            course.rows.push(row);
        }
        // The jobs that were handled before this one are over, whereas the others may have rows of their own.
        let finished = (0..handler.at).filter_map(|at| Handler::of_report(entries, at));
        let start = start_of_episode(&entries[..handler.at]);
        for earlier in finished.filter(|it| it.at < start) {
            keys.remove(&earlier.job);
        }
        let other_keys = BTreeSet::from_iter(keys.into_values().flatten());
        for trace in &others {
            if !trace.versions[0].writer.is_some_and(Writer::is_producer) {
                course.add_other(trace, &identity, &other_keys, handler.at, since);
            }
        }
        let own_values = own.iter().filter_map(|trace| trace.versions[0].row);
        let own_values = Vec::from_iter(own_values.flat_map(|row| row.iter()));
        course.reaction = reaction(&others, &own_values, handler, since);
        course
    }

    /// Adds a row that is not the job's own. `other_keys` are those of the other jobs of the episode.
    fn add_other(
        &mut self,
        trace: &Trace<'_>,
        identity: &Identity<'_>,
        other_keys: &BTreeSet<String>,
        handler: usize,
        since: i64,
    ) {
        let (before, after) = trace.split(handler);
        let Some(last) = trace
            .lasting()
            .checked_sub(1)
            .max(before.len().checked_sub(1))
        else {
            return;
        };
        let row = trace.versions[last].row;
        let others = trace.links(row, |value| !words(value).is_disjoint(other_keys));
        if others.is_empty() && !after.is_empty() {
            self.anonymous_tables.insert(trace.table);
        }
        if !before.is_empty() {
            let role = identity.role_of(trace, handler);
            if let Some((_, links)) = role.as_ref().filter(|_| trace.is_inserted) {
                let referenced = trace.links(row, |value| identity.references.contains(&value));
                let links = links.iter().filter(|it| !referenced.contains(it));
                self.new_links.extend(links);
            }
            self.rows
                .extend(role.and_then(|role| trace.follow(role, handler, since)));
            return;
        }
        let links = trace.links(row, |value| identity.has_key(value));
        self.new_links.extend(&links);
        if !links.is_empty() || !trace.links(row, is_opaque).is_empty() {
            self.insertions.push(Insertion {
                table: trace.table,
                values: trace.forms().swap_remove(last),
                links,
                micros: trace.versions[0].micros - since,
            });
        }
    }

    /// Iterates over the rows that belong to this job alone.
    pub(super) fn job_rows(&self) -> impl Iterator<Item = &FollowedRow> {
        let rows = self.rows.iter();
        rows.filter(|row| matches!(row.role, Role::Own | Role::Named))
    }

    /// Returns the row that corresponds to the row with the index `at` in the `other` course.
    pub(super) fn counterpart(&self, other: &Course, at: usize) -> Option<&FollowedRow> {
        let row = &other.rows[at];
        let is_peer = |it: &&FollowedRow| (it.table, it.role) == (row.table, row.role);
        let position = other.rows[..at].iter().filter(is_peer).count();
        self.rows.iter().filter(is_peer).nth(position)
    }

    pub(super) fn has_insertion(&self, other: &Insertion) -> bool {
        let mut insertions = self.insertions.iter();
        insertions.any(|it| it.table == other.table && it.values == other.values)
    }

    /// Returns whether a row names the job in the column of `link`.
    pub(super) fn has_link(&self, link: Link) -> bool {
        let followed = self.rows.iter().map(|row| &row.links);
        let inserted = self.insertions.iter().map(|it| &it.links);
        followed.chain(inserted).any(|it| it.contains(&link))
    }

    /// Returns whether the table of `link` has changed after the handler, without naming the job in that column.
    pub(super) fn refutes(&self, link: Link) -> bool {
        self.anonymous_tables.contains(&link.table) && !self.has_link(link)
    }
}

/// Returns for how long after the time `since` the `entries` show all changes.
fn watched_micros(entries: &[Entry], since: i64) -> i64 {
    entries.last().map_or(0, |last| match last.record {
        Record::Ended(Ending::Settled { idle, .. }) => {
            idle.unwrap_or(i64::MAX).max(last.micros - since)
        }
        _ => last.micros - since,
    })
}

/// Returns the [reaction](Course::reaction) to the end of `handler` at the time `since`, which lasts from the first
/// such change to the next wait. A new time counts only if it is one of the `own_values` of the job.
fn reaction(
    traces: &[&Trace<'_>],
    own_values: &[&Value],
    handler: Handler,
    since: i64,
) -> BTreeSet<(u32, usize, Form)> {
    let writers = [Some(Writer::Worker(handler.worker)), Some(Writer::Locking)];
    let mut rounds: BTreeMap<usize, BTreeSet<_>> = BTreeMap::new();
    for trace in traces.iter().filter(|trace| !trace.is_inserted) {
        for [old, new] in trace.versions.array_windows() {
            let is_prompt = new.at > handler.at && new.micros - since <= SETTLING;
            let Some((before, after)) = old.row.zip(new.row) else {
                continue;
            };
            let values = before.iter().zip(after.iter()).enumerate();
            for (at, (old, value)) in values.filter(|_| is_prompt && writers.contains(&new.writer))
            {
                let form = Form::of(value, new.micros);
                if old != value
                    && (form != Form::of(old, new.micros) || own_values.contains(&value))
                {
                    let changes = rounds.entry(new.round).or_default();
                    changes.insert((trace.table, at, form));
                }
            }
        }
    }
    rounds.into_values().next().unwrap_or_default()
}
