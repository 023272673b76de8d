//! Relates the rows that each commit has changed to the statements that wrote and read them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::observed::{Access, RowChange};
use rowlock_model::sql_text::Verb;
use rowlock_model::{Row, Value};
use rowlock_oracle::without;

use super::{Sent, Tracer, Watched};

/// A committed write.
struct Write<'a> {
    change: RowChange,
    /// The statement that made it, if that is certain.
    by: Option<&'a Sent>,
    /// The index of the first snapshot that has it.
    snapshot: usize,
    /// Identifies the row: the index, in the list of all writes, of the first write to it.
    row: usize,
}

/// Returns the positions of the values in which two versions differ.
fn differing<'a>(old: &'a Row, new: &'a Row) -> impl Iterator<Item = usize> + 'a {
    (0..old.len()).filter(|at| old.get(*at) != new.get(*at))
}

/// Returns whether two results have the same rows, in any order.
fn are_same(a: &[Row], b: &[Row]) -> bool {
    a.len() == b.len() && without(a, b).next().is_none()
}

impl Watched {
    /// Returns the names and the values of a row's primary key.
    pub(super) fn key<'a>(&'a self, row: &'a Row) -> Vec<(&'a String, &'a Value)> {
        let cells = self.description.columns.iter().zip(row.iter());
        Vec::from_iter(cells.filter(|(column, _)| self.description.key.contains(column)))
    }

    fn is_same_row(&self, a: &Row, b: &Row) -> bool {
        a == b || (!self.description.key.is_empty() && self.key(a) == self.key(b))
    }

    /// Returns the inserts, updates and deletes that turn the rows `before` into the rows `after`.
    /// Old and new versions are matched by primary key. If `may_insert` is false, a single removed
    /// row and a single added row without a matching key are taken to be an update. Returns `None`
    /// if it is ambiguous which rows were updated.
    fn changes(
        &self,
        table: u32,
        [before, after]: [&[Row]; 2],
        may_insert: bool,
    ) -> Option<Vec<RowChange>> {
        let mut added = Vec::from_iter(without(after, before).cloned());
        let mut changes = Vec::new();
        for old in without(before, after).cloned() {
            let at = added.iter().position(|new| self.is_same_row(&old, new));
            let old = Some(old);
            let new = at.map(|at| added.remove(at));
            changes.push(RowChange { table, old, new });
        }
        let mut deletions = changes.iter_mut().filter(|change| change.new.is_none());
        match (deletions.next(), deletions.next(), added.len()) {
            (None, ..) | (.., 0) => {}
            _ if may_insert && !self.description.key.is_empty() => {}
            (Some(only), None, 1) if !may_insert => only.new = added.pop(),
            _ => return None,
        }
        let added = added.into_iter().map(Some);
        changes.extend(added.map(|new| RowChange {
            table,
            old: None,
            new,
        }));
        Some(changes)
    }

    /// Returns the changes that one statement has made when it ran alone, from the rows `before`
    /// and `after` it. The setup may have run again since the traced run, and stored other
    /// timestamps. The old rows and the unchanged columns are therefore replaced with those from
    /// the initial state of the traced run.
    pub(super) fn changes_alone(
        &self,
        table: u32,
        before: &[Row],
        after: &[Row],
    ) -> Vec<RowChange> {
        let changes = self.changes(table, [before, after], after.len() > before.len());
        let translate = |mut change: RowChange| {
            if let Some(old) = &mut change.old {
                let initial = self
                    .states
                    .first()?
                    .iter()
                    .find(|row| self.is_same_row(row, old))?;
                if let Some(new) = &mut change.new {
                    let cells = initial.iter().zip(old.iter().zip(new.iter()));
                    *new = cells
                        .map(|(cell, (a, b))| if a == b { cell } else { b })
                        .cloned()
                        .collect();
                }
                *old = Arc::clone(initial);
            }
            Some(change)
        };
        changes
            .into_iter()
            .flatten()
            .filter_map(translate)
            .collect()
    }
}

impl Sent {
    fn has_command(&self, is_wanted: impl Fn(Verb) -> bool) -> bool {
        let mut replies = self.result.replies.iter();
        replies.any(|reply| is_wanted(Verb::of_tag(&reply.tag)))
    }

    /// Returns whether this statement is a write that has matched or changed a row, according to
    /// the server's reply.
    fn has_written(&self) -> bool {
        self.has_command(Verb::is_write_or_copy)
            && (self.has_matched || self.result.replies.iter().any(|reply| reply.affected > 0))
    }
}

/// Returns the statement among `writers` that has made `change`, or `None` if that is ambiguous.
fn author<'a>(table: &Watched, change: &RowChange, writers: &[&'a Sent]) -> Option<&'a Sent> {
    if let [only] = writers {
        return Some(only);
    }
    let commands: &[Verb] = match (&change.old, &change.new) {
        (None, _) => &[Verb::Insert, Verb::Replace, Verb::Copy],
        (_, None) => &[Verb::Delete],
        _ => &[Verb::Update],
    };
    // Scores how well the changes that a statement makes when it runs alone match this change.
    // Among updates of the same row, the latest statement wins. Inserted rows can differ in
    // generated values, so the number of equal columns counts.
    let likeness = |sent: &Sent| {
        let changes = sent
            .alone
            .iter()
            .filter(|alone| alone.table == change.table);
        let scores = changes.filter_map(|alone| match (&alone.old, &change.old) {
            (Some(a), Some(b)) => table.is_same_row(a, b).then_some(sent.start),
            (None, None) => {
                let (a, b) = alone.new.as_ref().zip(change.new.as_ref())?;
                Some(a.len() - differing(a, b).count())
            }
            _ => None,
        });
        scores.max()
    };
    let best = writers.iter().filter_map(|sent| likeness(sent)).max();
    let fits = |sent: &&Sent| match best {
        Some(_) => likeness(sent) == best,
        None => sent.has_command(|verb| commands.contains(&verb)),
    };
    let mut fitting = writers.iter().copied().filter(fits);
    fitting.next().filter(|_| fitting.next().is_none())
}

/// Returns the updates in which a statement has stored the values that a row in `rows` already had.
/// Comparing snapshots cannot show these, so they are inferred from what the statement assigns when
/// it runs alone.
fn equal_writes(table: &Watched, id: u32, sent: &Sent, rows: &[Row]) -> Vec<RowChange> {
    let changes = sent.alone.iter().filter(|change| change.table == id);
    let equal = changes.filter_map(|change| {
        let (initial, assigned) = change.old.as_ref().zip(change.new.as_ref())?;
        let is_same = |row: &&Row| table.is_same_row(row, initial) || *row == assigned;
        let row = rows.iter().find(is_same)?;
        let mut columns = differing(initial, assigned);
        columns
            .all(|at| row.get(at) == assigned.get(at))
            .then(|| RowChange {
                table: id,
                old: Some(Arc::clone(row)),
                new: Some(row.iter().cloned().collect()),
            })
    });
    equal.collect()
}

/// Given the `writes` of one commit, and the results of a query `before` and `after` that commit,
/// returns the writes that account for the difference. If there are several, a write counts only if
/// its values appear in the changed result rows. Returns nothing if more writes match than rows
/// have changed.
fn decisive<'a>(writes: Vec<&'a Write<'a>>, before: &[Row], after: &[Row]) -> Vec<&'a Write<'a>> {
    if writes.len() == 1 {
        return writes;
    }
    let results = [without(before, after), without(after, before)].map(Vec::from_iter);
    let shows = |result: &[&Row], row: &Row, at: usize| result.iter().any(|r| r.contains(&row[at]));
    let is_shown = |write: &&Write<'_>| match (&write.change.old, &write.change.new) {
        (Some(old), Some(new)) => {
            differing(old, new).any(|at| shows(&results[0], old, at) && shows(&results[1], new, at))
        }
        (Some(row), None) | (None, Some(row)) => {
            let result = &results[usize::from(write.change.old.is_none())];
            result
                .iter()
                .any(|shown| shown.iter().all(|value| row.contains(value)))
        }
        (None, None) => false,
    };
    let mut shown = Vec::from_iter(writes.into_iter().filter(is_shown));
    if shown.len() > results[0].len().max(results[1].len()) {
        shown.clear();
    }
    shown
}

impl Tracer {
    /// Returns whether a statement may have changed rows of a table.
    fn may_write(&self, sent: &Sent, table: &Watched) -> bool {
        (sent.reach.written.contains(&table.folded) || sent.reach.is_opaque)
            && sent.result.error.is_none()
            && sent.without_lock(self.dialect).is_none()
            && (sent.has_written() || !sent.has_command(Verb::is_write_or_copy))
    }

    /// Appends the committed writes to `table` to `all`. Returns whether it is known for each of
    /// them which statement has made it.
    fn add_writes<'a>(&'a self, id: u32, table: &Watched, all: &mut Vec<Write<'a>>) -> bool {
        let mut is_complete = true;
        let mut rows = table.states.first().cloned().unwrap_or_default();
        for (snapshot, state) in table.states.iter().enumerate().skip(1) {
            let committed = self.sent.iter();
            let committed =
                committed.filter(|s| s.ending.is_some_and(|e| e.snapshot == Some(snapshot)));
            let writers = Vec::from_iter(committed.clone().filter(|s| self.may_write(s, table)));
            let may_insert = !writers
                .iter()
                .all(|s| s.has_command(|verb| matches!(verb, Verb::Update | Verb::Delete)));
            let Some(changes) = table.changes(id, [&rows, state], may_insert) else {
                return false;
            };
            // If two sessions have committed between two snapshots, the row versions between their
            // commits are not visible, so the changes cannot be attributed.
            let is_single = writers
                .iter()
                .all(|s| s.connection == writers[0].connection);
            let by = |change: &RowChange| author(table, change, &writers).filter(|_| is_single);
            let mut found = Vec::from_iter(changes.into_iter().map(|change| (by(&change), change)));
            is_complete &= is_single && found.iter().all(|(by, _)| by.is_some());
            let is_undone = committed.clone().any(|sent| {
                sent.result
                    .replies
                    .iter()
                    .any(|reply| &*reply.tag == "ROLLBACK")
            });
            for sent in writers
                .iter()
                .filter(|s| is_single && !is_undone && s.has_written())
            {
                let is_author = |by: &Option<&Sent>| by.is_some_and(|by| by.start == sent.start);
                if found.iter().all(|(by, _)| !is_author(by)) {
                    let mut equal = equal_writes(table, id, sent, &rows);
                    equal.retain(|change| found.iter().all(|(_, other)| other.old != change.old));
                    found.extend(equal.into_iter().map(|change| (Some(*sent), change)));
                }
            }
            for (by, change) in found {
                let is_old = |row: &Row| change.old.iter().any(|old| Arc::ptr_eq(old, row));
                let earlier = all.iter().find(|write| write.change.new.iter().any(is_old));
                let row = earlier.map_or(all.len(), |earlier| earlier.row);
                rows.retain(|row| !is_old(row));
                rows.extend(change.new.clone());
                all.push(Write {
                    change,
                    by,
                    snapshot,
                    row,
                });
            }
        }
        is_complete
    }

    /// Returns the index of the snapshot in which a query has the result that it had in the run.
    fn seen_snapshot(&self, sent: &Sent) -> Option<usize> {
        let sees_own_write = self.sent.iter().any(|prior| {
            let mut tables = self.tables.iter();
            (prior.connection, prior.ending) == (sent.connection, sent.ending)
                && prior.start < sent.start
                && tables.any(|t| sent.reach.read.contains(&t.folded) && self.may_write(prior, t))
        });
        let actual = &sent.result.replies.last().filter(|_| !sees_own_write)?.rows;
        let results = sent.results.as_ref()?.get(..=sent.snapshot)?;
        results.iter().rposition(|rows| are_same(rows, actual))
    }

    /// Returns whether the session of `sent` may have seen `write` in a later query, before it
    /// wrote to the same table itself. Only queries whose snapshot could not be determined count.
    /// If so, the result of `sent` must not be blamed as a stale read, since the session may have
    /// had fresh data.
    fn may_have_learned(&self, sent: &Sent, write: &Write<'_>) -> bool {
        let table = &self.tables[write.change.table as usize];
        let later = self.sent.iter();
        let later =
            later.filter(|next| next.connection == sent.connection && next.start > sent.start);
        later
            .take_while(|next| !self.may_write(next, table))
            .any(|next| {
                next.reach.read.contains(&table.folded)
                    && next.snapshot >= write.snapshot
                    && next.has_command(|verb| verb == Verb::Select)
                    && self.seen_snapshot(next).is_none()
            })
    }

    /// Returns the row versions on which the result of the query `sent` depends, with the snapshot
    /// that it has seen. Returns `None` if that snapshot is not known, or if the query reads one of
    /// the `unknown` tables, whose writes could not all be attributed to statements.
    fn reads(
        &self,
        sent: &Sent,
        writes: &[Write<'_>],
        unknown: &BTreeSet<u32>,
    ) -> Option<Vec<Access>> {
        let commit = self.seen_snapshot(sent)? as u64;
        let results = sent.results.as_ref()?;
        let is_read = |id: u32| sent.reach.read.contains(&self.tables[id as usize].folded);
        if unknown.iter().copied().any(is_read) {
            return None;
        }
        let mut rows = BTreeSet::new();
        for (snapshot, pair) in (1..).zip(results.windows(2)) {
            if !are_same(&pair[0], &pair[1]) {
                let committed = writes
                    .iter()
                    .filter(|w| w.snapshot == snapshot && is_read(w.change.table));
                let found = decisive(committed.collect(), &pair[0], &pair[1]).into_iter();
                rows.extend(
                    found
                        .filter(|w| !self.may_have_learned(sent, w))
                        .map(|w| w.row),
                );
            }
        }
        let mut tables: BTreeMap<u32, Vec<Row>> = BTreeMap::new();
        for Write { change, .. } in writes.iter().filter(|write| rows.contains(&write.row)) {
            let versions = change.old.iter().chain(&change.new).cloned();
            tables.entry(change.table).or_default().extend(versions);
        }
        let read = |(table, versions)| Access::Read {
            table,
            versions,
            commit,
        };
        Some(tables.into_iter().map(read).collect())
    }

    /// Returns the reads, the committed writes and the ends of the transactions, each with its
    /// step.
    pub(super) fn accesses(&self) -> Vec<(usize, Access)> {
        let mut writes = Vec::new();
        let mut unknown = BTreeSet::new();
        for (id, table) in (0..).zip(&self.tables) {
            unknown.extend((!self.add_writes(id, table, &mut writes)).then_some(id));
        }
        let mut accesses = Vec::new();
        for sent in &self.sent {
            let reads = self.reads(sent, &writes, &unknown).into_iter().flatten();
            accesses.extend(reads.filter_map(|read| Some((sent.end?, read))));
        }
        let written = writes.into_iter();
        accesses.extend(written.filter_map(|w| Some((w.by?.end?, Access::Write(w.change)))));
        let endings = self.sent.iter().filter_map(|sent| sent.ending);
        let endings = BTreeMap::from_iter(endings.map(|ending| (ending.step, ending)));
        accesses.extend(endings.into_iter().map(|(step, ending)| {
            if ending.is_commit {
                (step, Access::Commit(ending.snapshot.map(|at| at as u64)))
            } else {
                (step, Access::Rollback)
            }
        }));
        accesses
    }
}
