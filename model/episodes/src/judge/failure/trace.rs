//! Follows a row from the arrival of a job to the end of the run, and describes what has happened to each column.

use rowlock_model::{Row, Value};

use super::values::{Form, time_of};
use crate::history::{Entry, Record, Writer};

/// A column in which a row names the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    pub(super) table: u32,
    pub(super) column: usize,
}

/// The relation of a row to the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The producer has written the row for the job.
    Own,
    /// The row has a key of the job, as the row of an attempt or of a running job does.
    Named,
    /// The row is newer than the job, and the claim has stored one of its values in the job, as in `run_id`.
    Referenced,
    /// The row may serve many jobs, but is tied to this one during its handler, like that of a worker.
    Borrowed,
}

/// The values that one column of a row has had.
#[derive(Debug)]
pub(super) struct Column {
    /// The value before the claim.
    pub(super) first: Form,
    pub(super) at_handler: Form,
    /// The last value with which the row has outlasted a wait.
    pub(super) last: Form,
    /// Whether the column has never had `last` before the end of the handler. A counter that keeps growing, as
    /// one of heartbeats does, has no new value.
    pub(super) is_new: bool,
    /// Whether a worker has changed the column before the end of the handler.
    pub(super) is_claimed: bool,
    /// Whether the value has stayed exactly the same since the handler, including any time in it.
    pub(super) is_kept: bool,
    /// Whether the claim has set the column to a time in the future.
    pub(super) is_lease: bool,
}

/// A row that concerns the job, and exists at the end of its handler. Times count from that end.
#[derive(Debug)]
pub(super) struct FollowedRow {
    pub(super) table: u32,
    pub(super) role: Role,
    pub(super) links: Vec<Link>,
    pub(super) columns: Vec<Column>,
    pub(super) is_deleted: bool,
    /// When the row was last deleted or given a [new](Column::is_new) value.
    pub(super) last_change: Option<i64>,
    /// The index of each entry after the handler that has changed the row, with the values that it has written.
    pub(super) updates: Vec<(usize, Vec<Form>)>,
}

impl FollowedRow {
    /// Returns whether the row remains with a value of its claim, and no column of that claim has a new value other than
    /// a number, which may only count attempts.
    pub(super) fn seems_claimed(&self) -> bool {
        let mut claimed = self.columns.iter().filter(|it| it.is_claimed);
        !self.is_deleted
            && claimed.clone().any(|it| it.is_kept)
            && !claimed.any(|it| it.is_new && !it.last.is_number())
    }
}

/// A state of a row.
pub(super) struct Version<'a> {
    /// The index of the entry that has written it.
    pub(super) at: usize,
    pub(super) micros: i64,
    /// The number of waits before it.
    pub(super) round: usize,
    /// The process that has written it, or `None` if that was before the job arrived.
    pub(super) writer: Option<Writer>,
    /// The values, or `None` if the row has been deleted.
    pub(super) row: Option<&'a Row>,
}

/// The versions of a row, of which the first has values.
pub(super) struct Trace<'a> {
    pub(super) table: u32,
    /// Whether the row has been inserted since the job arrived.
    pub(super) is_inserted: bool,
    pub(super) versions: Vec<Version<'a>>,
}

impl<'a> Trace<'a> {
    /// Follows all rows that change from the arrival of `job` on.
    pub(super) fn all(entries: &'a [Entry], job: u32) -> Vec<Trace<'a>> {
        let mut traces: Vec<Trace<'a>> = Vec::new();
        let mut round = 0;
        let mut has_arrived = false;
        for (at, entry) in entries.iter().enumerate() {
            round += usize::from(matches!(entry.record, Record::Waited { .. }));
            let Record::Changed { writer, changes } = &entry.record else {
                continue;
            };
            has_arrived |= *writer == Writer::Producer(job);
            let version = |writer, row| Version {
                at,
                micros: entry.micros,
                round,
                writer,
                row,
            };
            for change in changes.iter().filter(|_| has_arrived) {
                let old = change.old.as_ref();
                let new = version(Some(*writer), change.new.as_ref());
                let is_changed =
                    |it: &&mut Trace<'_>| it.table == change.table && it.current() == old;
                match old.and_then(|_| traces.iter_mut().find(is_changed)) {
                    Some(trace) => trace.versions.push(new),
                    None => {
                        let earlier = old.map(|old| Version {
                            at: 0,
                            ..version(None, Some(old))
                        });
                        traces.push(Trace {
                            table: change.table,
                            is_inserted: old.is_none(),
                            versions: earlier.into_iter().chain([new]).collect(),
                        });
                    }
                }
            }
        }
        traces
    }

    pub(super) fn current(&self) -> Option<&'a Row> {
        self.versions.last()?.row
    }

    /// Returns the versions up to the entry with the index `at`, and the later ones.
    pub(super) fn split(&self, at: usize) -> (&[Version<'a>], &[Version<'a>]) {
        let count = self.versions.partition_point(|it| it.at <= at);
        self.versions.split_at(count)
    }

    /// Returns the number of versions without the deletion of the row, and without those that no wait separates from it.
    pub(super) fn lasting(&self) -> usize {
        match self.versions.last() {
            Some(last) if last.row.is_none() => {
                self.versions.partition_point(|it| it.round < last.round)
            }
            _ => self.versions.len(),
        }
    }

    /// Returns the forms of the values in each version. A value keeps its form until it changes.
    pub(super) fn forms(&self) -> Vec<Vec<Form>> {
        let mut all: Vec<Vec<Form>> = Vec::new();
        let mut previous: &[Value] = &[];
        for version in &self.versions {
            let row = version.row.map_or(&[][..], |row| &row[..]);
            let form = |(at, value): (usize, &Value)| match all.last() {
                Some(forms) if previous.get(at) == Some(value) => forms[at].clone(),
                _ => Form::of(value, version.micros),
            };
            let forms = row.iter().enumerate().map(form).collect();
            all.push(forms);
            previous = row;
        }
        all
    }

    /// Returns the columns of `row`, which is one of the versions, whose values satisfy `names_job`.
    pub(super) fn links(&self, row: Option<&Row>, names_job: impl Fn(&Value) -> bool) -> Vec<Link> {
        let table = self.table;
        let values = row.into_iter().flat_map(|row| row.iter().enumerate());
        let naming = values.filter(|(_, value)| names_job(value));
        naming.map(|(column, _)| Link { table, column }).collect()
    }

    pub(super) fn value(&self, version: usize, column: usize) -> Option<&'a Value> {
        self.versions.get(version)?.row?.get(column)
    }

    /// Describes the row, if it exists at the end of the `handler`, whose time is `since`.
    pub(super) fn follow(
        &self,
        (role, links): (Role, Vec<Link>),
        handler: usize,
        since: i64,
    ) -> Option<FollowedRow> {
        let (before, after) = self.split(handler);
        let held = before.len().checked_sub(1)?;
        before[held].row?;
        let is_producers = |it: &Version<'_>| it.writer.is_some_and(Writer::is_producer);
        let first = before.iter().rposition(is_producers).unwrap_or(0);
        let last = self.lasting().saturating_sub(1).max(held);
        let forms = self.forms();
        let form = |version: usize, column: usize| {
            let form = forms[version].get(column);
            form.cloned().unwrap_or(Form::Blank)
        };
        let mut last_change = after
            .last()
            .filter(|it| it.row.is_none())
            .map(|it| it.micros);
        let mut columns = Vec::new();
        for at in 0..forms[held].len() {
            let writes = |version: &usize| self.value(*version, at) != self.value(version - 1, at);
            let claim = (first + 1..=held).rfind(writes);
            let later = Vec::from_iter((held + 1..=last).filter(writes));
            let is_running_count = form(last, at).is_number() && later.len() > 2;
            let is_new =
                !is_running_count && (first..=held).all(|it| form(it, at) != form(last, at));
            let mut changes = later
                .iter()
                .filter(|it| form(**it, at) != form(**it - 1, at));
            let change = changes.next_back().filter(|_| is_new);
            last_change = last_change.max(change.map(|it| self.versions[*it].micros));
            let expiry = self.value(held, at).and_then(time_of);
            columns.push(Column {
                first: form(first, at),
                at_handler: form(held, at),
                last: form(last, at),
                is_new,
                is_claimed: claim.is_some(),
                is_kept: later.is_empty(),
                is_lease: claim.is_some() && expiry.is_some_and(|expiry| expiry > since),
            });
        }
        let updates = after
            .iter()
            .map(|it| it.at)
            .zip(forms[held + 1..].iter().cloned());
        Some(FollowedRow {
            table: self.table,
            role,
            links,
            columns,
            is_deleted: self.current().is_none(),
            last_change: last_change.map(|micros| micros - since),
            updates: updates.collect(),
        })
    }
}
