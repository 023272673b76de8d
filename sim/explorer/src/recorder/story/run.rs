//! Indexes the log of a run by statement, transaction and row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::trace::{RoutineStatement, TraceEvent, TracedScan, is_same_version};
use rowlock_model::live::ENQUEUE;
use rowlock_model::schedule::{Statement, StatementKind};
use rowlock_model::sql_text::{self, shape};
use rowlock_model::story::{ConnectionName, Source};
use rowlock_model::{Outcome, QueryResult, Row, Value};

use super::log::{Log, connection_name};
use super::statements::{Senders, pattern};
use crate::recorder::tables::Tables;

/// The statement inside a stored function to which an access belongs.
pub(super) type Routine<'a> = Option<&'a RoutineStatement>;

/// One execution of a statement, which takes several steps if it waits.
pub(super) struct Call<'a> {
    pub(super) statement: &'a Statement,
    pub(super) connection: usize,
    pub(super) sender: ConnectionName,
    /// Its first step and its last.
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) outcome: Option<&'a Outcome>,
    pub(super) transaction: usize,
    /// See [`Sent::id`](rowlock_model::story::Sent::id).
    pub(super) id: usize,
    pub(super) source: Option<Source>,
    pub(super) scans: Vec<(&'a TracedScan, Routine<'a>)>,
    /// The versions that it has read, each with its chain.
    pub(super) reads: Vec<(usize, &'a Row)>,
    /// The chains that it has skipped because they were locked.
    pub(super) skips: Vec<usize>,
    /// Its indexes in [`Run::writes`].
    pub(super) writes: Vec<usize>,
    pub(super) receipts: Vec<Receipt<'a>>,
}

/// A row of a result that has values of a stored row.
pub(super) struct Receipt<'a> {
    pub(super) chain: usize,
    pub(super) image: &'a Row,
    pub(super) result: &'a QueryResult,
    pub(super) values: &'a Row,
}

pub(super) struct Write<'a> {
    pub(super) step: usize,
    pub(super) call: usize,
    pub(super) transaction: usize,
    pub(super) chain: usize,
    pub(super) old: Option<&'a Row>,
    pub(super) new: Option<&'a Row>,
    /// The step that has undone it, as with `ROLLBACK TO SAVEPOINT`.
    pub(super) undone: Option<usize>,
    pub(super) routine: Routine<'a>,
}

#[derive(Default)]
pub(super) struct Transaction {
    /// The step in which it ended, and its connection's latest call at that time.
    pub(super) end: Option<(usize, usize)>,
    pub(super) is_committed: bool,
    /// The server's number of its commit.
    pub(super) number: Option<u64>,
}

/// The versions of one row, from its insertion to its deletion.
pub(super) struct Chain<'a> {
    pub(super) table: u32,
    /// The first known version.
    pub(super) first: &'a Row,
    /// Whether the row existed before the run.
    pub(super) is_from_setup: bool,
    /// Its indexes in [`Run::writes`].
    pub(super) writes: Vec<usize>,
}

pub(super) struct Run<'a> {
    pub(super) log: &'a Log,
    pub(super) calls: Vec<Call<'a>>,
    pub(super) writes: Vec<Write<'a>>,
    pub(super) transactions: Vec<Transaction>,
    pub(super) chains: Vec<Chain<'a>>,
    /// The chain of each version, by the address of its image.
    images: BTreeMap<*const Value, usize>,
}

impl Call<'_> {
    pub(super) fn worker(&self) -> &str {
        &self.sender.worker
    }

    /// Returns whether it is SQL from a worker, as opposed to a protocol message or SQL from the producer.
    pub(super) fn is_work(&self) -> bool {
        self.worker() != ENQUEUE && self.statement.kind == StatementKind::Sql
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Failed(_)))
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Done(_) | Outcome::Failed(_)))
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(log: &'a Log) -> Run<'a> {
        let mut run = Run {
            log,
            calls: Vec::new(),
            writes: Vec::new(),
            transactions: Vec::new(),
            chains: Vec::new(),
            images: BTreeMap::new(),
        };
        // A real server lists all versions of a row that a query has read, even later ones.
        for (_, event) in log.steps.iter().flat_map(|step| &step.traces) {
            if let TraceEvent::Write { table, old, new } = event
                && let Some(first) = old.as_ref().or(new.as_ref())
            {
                let chain = run.add_chain(*table, first, old.is_some());
                run.images
                    .extend(new.iter().map(|row| (row.as_ptr(), chain)));
            }
        }
        run.add_calls();
        for (table, row) in log.server.iter().flat_map(|server| &server.rows) {
            run.add_chain(*table, row, true);
        }
        run.add_receipts();
        run.identify_calls();
        run
    }

    fn add_chain(&mut self, table: u32, first: &'a Row, is_from_setup: bool) -> usize {
        *self.images.entry(first.as_ptr()).or_insert_with(|| {
            self.chains.push(Chain {
                table,
                first,
                is_from_setup,
                writes: Vec::new(),
            });
            self.chains.len() - 1
        })
    }

    pub(super) fn chain_of(&self, image: &Row) -> Option<usize> {
        self.images.get(&image.as_ptr()).copied()
    }

    fn add_calls(&mut self) {
        // The latest call and the open transaction of each connection.
        let mut latest: BTreeMap<usize, usize> = BTreeMap::new();
        let mut open: BTreeMap<usize, usize> = BTreeMap::new();
        for (at, step) in self.log.steps.iter().enumerate() {
            let event = &step.event;
            if let Some(connection) = step.connection.filter(|_| event.action().is_none()) {
                if let Some(statement) = &event.statement {
                    latest.insert(connection, self.calls.len());
                    let transaction = self.transaction(&mut open, connection);
                    self.calls.push(Call {
                        statement,
                        connection,
                        sender: connection_name(&event.actor),
                        start: at,
                        end: at,
                        outcome: None,
                        transaction,
                        id: 0,
                        source: None,
                        scans: Vec::new(),
                        reads: Vec::new(),
                        skips: Vec::new(),
                        writes: Vec::new(),
                        receipts: Vec::new(),
                    });
                }
                let call = latest.get(&connection).map(|call| &mut self.calls[*call]);
                if let Some(call) =
                    call.filter(|call| !call.is_finished() && event.outcome.is_some())
                {
                    (call.end, call.outcome) = (at, event.outcome.as_ref());
                }
            }
            let mut routines: Vec<&Arc<RoutineStatement>> = Vec::new();
            for (connection, event) in &step.traces {
                let Some(&call) = latest.get(connection) else {
                    continue;
                };
                match event {
                    TraceEvent::EnteredRoutine(statement) => routines.push(statement),
                    TraceEvent::LeftRoutine { .. } => _ = routines.pop(),
                    TraceEvent::Committed(_) | TraceEvent::RolledBack => {
                        if let Some(transaction) = open.remove(connection) {
                            self.end(transaction, (at, call), event);
                        }
                    }
                    TraceEvent::Write { .. } => {
                        let transaction = self.transaction(&mut open, *connection);
                        let routine = routines.last().map(|it| &***it);
                        self.add_write((at, call, transaction), event, routine);
                    }
                    _ => self.add_access((at, call), event, routines.last().map(|it| &***it)),
                }
            }
        }
    }

    fn transaction(&mut self, open: &mut BTreeMap<usize, usize>, connection: usize) -> usize {
        *open.entry(connection).or_insert_with(|| {
            self.transactions.push(Transaction::default());
            self.transactions.len() - 1
        })
    }

    fn end(&mut self, transaction: usize, end: (usize, usize), event: &TraceEvent) {
        let transaction = &mut self.transactions[transaction];
        transaction.end = Some(end);
        if let TraceEvent::Committed(number) = event {
            (transaction.is_committed, transaction.number) = (true, *number);
        }
    }

    fn add_write(
        &mut self,
        (step, call, transaction): (usize, usize, usize),
        event: &'a TraceEvent,
        routine: Routine<'a>,
    ) {
        let TraceEvent::Write { old, new, .. } = event else {
            return;
        };
        let Some(chain) = old.iter().chain(new).find_map(|row| self.chain_of(row)) else {
            return;
        };
        self.calls[call].writes.push(self.writes.len());
        self.chains[chain].writes.push(self.writes.len());
        self.writes.push(Write {
            step,
            call,
            transaction,
            chain,
            old: old.as_ref(),
            new: new.as_ref(),
            undone: None,
            routine,
        });
    }

    fn add_access(
        &mut self,
        (step, call): (usize, usize),
        event: &'a TraceEvent,
        routine: Routine<'a>,
    ) {
        match event {
            TraceEvent::Scan(scan) => self.calls[call].scans.push((scan, routine)),
            TraceEvent::Read { table, row } => {
                let chain = self.add_chain(*table, row, true);
                self.calls[call].reads.push((chain, row));
            }
            TraceEvent::Skipped { table, row } => {
                let chain = self.add_chain(*table, row, true);
                self.calls[call].skips.push(chain);
            }
            TraceEvent::Undone { row, deleted, .. } => {
                let write = self.writes.iter_mut().rfind(|write| {
                    let image = if *deleted { write.old } else { write.new };
                    image.is_some_and(|image| is_same_version(image, row))
                });
                if let Some(write) = write {
                    write.undone.get_or_insert(step);
                }
            }
            _ => {}
        }
    }

    fn add_receipts(&mut self) {
        for at in 0..self.calls.len() {
            let call = &self.calls[at];
            let writes = call.writes.iter().map(|write| &self.writes[*write]);
            let written = writes.filter_map(|write| Some((write.chain, write.new.or(write.old)?)));
            let images = Vec::from_iter(call.reads.iter().copied().chain(written));
            let mut receipts = Vec::new();
            for result in &self.log.steps[call.end].results {
                let found = self.sources(result, &images).into_iter();
                receipts.extend(found.map(|(image, values)| Receipt {
                    chain: images[image].0,
                    image: images[image].1,
                    result,
                    values: &result.rows[values],
                }));
            }
            self.calls[at].receipts = receipts;
        }
    }

    /// Like [`returned_rows`], for versions that come with their chains.
    pub(super) fn sources(
        &self,
        result: &QueryResult,
        images: &[(usize, &Row)],
    ) -> Vec<(usize, usize)> {
        let images = images
            .iter()
            .map(|(chain, row)| (self.chains[*chain].table, *chain, *row));
        returned_rows(&self.log.tables, result, &Vec::from_iter(images))
    }

    fn identify_calls(&mut self) {
        let log = self.log;
        let calls = self.calls.iter();
        let shapes = Vec::from_iter(calls.map(|call| shape(&call.statement.sql, log.dialect)));
        let stack = |call: &Call<'_>| log.stacks.get(&call.start).map_or(&[][..], Vec::as_slice);
        let mut senders = Senders::default();
        // A driver sends `BEGIN` and its own queries from the same line as the user's statement.
        for (call, shape) in self.calls.iter().zip(&shapes) {
            if !call.scans.is_empty() || !call.writes.is_empty() || !call.reads.is_empty() {
                senders.add(stack(call), shape);
            }
        }
        // The ID and the source of each line from which a pattern has been sent.
        let mut known: BTreeMap<String, Vec<(usize, Option<Source>)>> = BTreeMap::new();
        for (at, call) in self.calls.iter_mut().enumerate() {
            let source = senders.source(stack(call));
            let lines = known
                .entry(pattern(call.statement, log.dialect))
                .or_default();
            // The later polls have no stacks. They keep the line of their statement if it has only one.
            let is_only = source.is_none() && lines.len() == 1;
            let found = lines
                .iter()
                .position(|(_, other)| is_only || *other == source);
            if found.is_none() {
                lines.push((at, source));
            }
            (call.id, call.source) = lines[found.unwrap_or(lines.len() - 1)].clone();
        }
    }

    pub(super) fn parsed(&self, call: &Call<'a>) -> impl Iterator<Item = sql_text::Statement<'a>> {
        sql_text::Statement::batch(&call.statement.sql, self.log.dialect)
    }

    /// Returns the step in which a write was committed, if it was.
    pub(super) fn commit_of(&self, write: &Write<'_>) -> Option<usize> {
        let transaction = &self.transactions[write.transaction];
        let (step, _) = transaction.end?;
        (transaction.is_committed && write.undone.is_none()).then_some(step)
    }

    /// Returns the last write of a chain that was committed before `step`.
    pub(super) fn last_write(&self, chain: usize, step: usize) -> Option<&Write<'a>> {
        let mut writes = self.chains[chain].writes.iter().map(|at| &self.writes[*at]);
        writes.rfind(|write| self.commit_of(write).is_some_and(|commit| commit < step))
    }

    /// Returns the committed version of a chain before `step`, or `None` if the row does not exist then.
    pub(super) fn version(&self, chain: usize, step: usize) -> Option<&'a Row> {
        let initial = Some(self.chains[chain].first).filter(|_| self.chains[chain].is_from_setup);
        self.last_write(chain, step)
            .map_or(initial, |write| write.new)
    }

    /// Returns the chains that a call has written or returned.
    pub(super) fn used(&self, call: &Call<'_>) -> BTreeSet<usize> {
        let written = call.writes.iter().map(|write| self.writes[*write].chain);
        written
            .chain(call.receipts.iter().map(|it| it.chain))
            .collect()
    }

    /// Returns the values of the primary key of a chain.
    pub(super) fn key(&self, chain: usize) -> Vec<&'a Value> {
        let Chain { table, first, .. } = self.chains[chain];
        let positions = self.log.tables.key_positions(table).into_iter();
        positions.filter_map(|at| first.get(at)).collect()
    }
}

/// Finds the row versions from which the rows of a result come. A query can read more rows than it returns,
/// so the names and values of the columns are compared. A row of the result gets no version of a table in which
/// several rows fit equally well. Each of `images` has a table, a number that identifies its row, and values.
///
/// Returns pairs of an index in `images` and an index in the result.
pub(super) fn returned_rows(
    tables: &Tables,
    result: &QueryResult,
    images: &[(u32, usize, &Row)],
) -> Vec<(usize, usize)> {
    let names = Vec::from_iter(result.columns.iter().map(|it| it.name.to_ascii_lowercase()));
    let mut found = Vec::new();
    for (at, values) in result.rows.iter().enumerate() {
        for table in BTreeSet::from_iter(images.iter().map(|(table, ..)| *table)) {
            let (columns, key) = (tables.columns(table), tables.key_positions(table));
            let own = images
                .iter()
                .enumerate()
                .filter(|(_, image)| image.0 == table);
            let scored = own.filter_map(|(index, (_, row, image))| {
                Some((
                    likeness((&names, values), (columns, image), &key)?,
                    *row,
                    index,
                ))
            });
            let scored = Vec::from_iter(scored);
            let Some(&(best, row, index)) = scored.iter().max() else {
                continue;
            };
            if scored.iter().all(|other| other.0 < best || other.1 == row) {
                found.push((index, at));
            }
        }
    }
    found
}

/// Returns how well a stored row fits a row of a result, or `None` if it cannot be its source. Each comes with
/// the names of its columns, and `key` has the positions of the stored row's primary key.
fn likeness(
    (names, values): (&[String], &Row),
    (columns, image): (&[String], &Row),
    key: &[usize],
) -> Option<usize> {
    let mut score = 0;
    for (at, (column, stored)) in columns.iter().zip(image.iter()).enumerate() {
        let column = column.to_ascii_lowercase();
        let cells = || names.iter().zip(values.iter());
        let is_key = key.contains(&at);
        // An ORM puts a prefix before the name, as in `job_id`.
        let is_alias = |name: &str| {
            let prefix = name.strip_suffix(&column);
            prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with(['_', '.']))
        };
        if cells().any(|(name, value)| is_alias(name) && value == stored) {
            score += if is_key { columns.len() } else { 1 };
        } else if is_key && cells().any(|(name, _)| *name == column) {
            return None;
        }
    }
    (score > 0).then_some(score)
}
