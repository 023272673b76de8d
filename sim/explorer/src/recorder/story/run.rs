//! Indexes the log of a run by statement, transaction and row.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::{RoutineStatement, TraceEvent, TracedScan, is_same_version};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::schedule::{Statement, StatementKind};
use rowlock_model::sql_text::{self, shape};
use rowlock_model::story::{ConnectionName, Source};
use rowlock_model::{Dialect, Outcome, QueryResult, Row, Value};

use super::log::{Log, connection_name};
use super::statements::{Form, Forms, PreparedStatements, Resolved, Senders, pattern};
use crate::recorder::tables::Tables;

/// A value that more rows than this have in one column is not used to look for the source of a result.
const SHARING_ROWS_MAX: usize = 64;

/// The statement inside a stored function to which an access belongs.
pub(super) type Routine<'a> = Option<&'a RoutineStatement>;

/// One execution of a statement, which takes several steps if it waits.
pub(super) struct Call<'a> {
    pub(super) statement: &'a Statement,
    pub(super) resolved: Option<Resolved>,
    pub(super) connection: usize,
    pub(super) sender: ConnectionName,
    /// Its first step and its last.
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) outcome: Option<&'a Outcome>,
    pub(super) transaction: usize,
    /// See [`Sent::id`](rowlock_model::story::Sent::id).
    pub(super) id: usize,
    /// The index of the first call with the same [`pattern`], from whichever line.
    pattern: usize,
    pub(super) source: Option<Rc<Source>>,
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
    /// The indexes of the calls on each connection, in order.
    by_connection: BTreeMap<usize, Vec<usize>>,
}

impl<'a> Call<'a> {
    pub(super) fn worker(&self) -> &str {
        &self.sender.worker
    }

    /// Returns the text that the server has run, in which a prepared statement replaces its `EXECUTE`.
    pub(super) fn sql(&self) -> &str {
        self.resolved
            .as_ref()
            .map_or(&*self.statement.sql, |it| &it.sql)
    }

    /// Returns the form of the call. The [`pattern`] of the text that was sent is followed by that of the prepared statement. Only the
    /// first has the constants of `EXECUTE set_state('done')`, and only the second has the SQL of `set_state`.
    fn form(&self, forms: &mut Forms<'a>, dialect: Dialect) -> Rc<Form> {
        let sent = forms.of(self.statement, dialect);
        match &self.resolved {
            Some(resolved) => Rc::new(Form {
                pattern: format!("{} {}", sent.pattern, pattern(&resolved.sql, &[], dialect)),
                numbers: sent.numbers.clone(),
            }),
            None => sent,
        }
    }

    /// Returns whether it is SQL from a worker, as opposed to a protocol message or SQL from the producer.
    pub(super) fn is_work(&self) -> bool {
        self.worker() != ENQUEUE && self.statement.kind == StatementKind::Sql
    }

    /// Returns whether this call can be a later execution of the same statement as `earlier`. If the source line of
    /// either is unknown, only their patterns can tell them apart.
    pub(super) fn may_repeat(&self, earlier: &Call<'_>) -> bool {
        let is_unplaced = self.source.is_none() || earlier.source.is_none();
        self.start > earlier.start
            && (self.id == earlier.id || (is_unplaced && self.pattern == earlier.pattern))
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
            by_connection: BTreeMap::new(),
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
        for (table, row) in &log.rows {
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
        // The open transaction of each connection.
        let mut open: BTreeMap<usize, usize> = BTreeMap::new();
        let mut prepared: BTreeMap<usize, PreparedStatements> = BTreeMap::new();
        for (at, step) in self.log.steps.iter().enumerate() {
            let event = &step.event;
            if let Some(connection) = step.connection.filter(|_| event.action().is_none()) {
                if let Some(statement) = &event.statement {
                    let own = self.by_connection.entry(connection).or_default();
                    own.push(self.calls.len());
                    let transaction = self.transaction(&mut open, connection);
                    let has_failed = matches!(event.outcome, Some(Outcome::Failed(_)));
                    let session = prepared.entry(connection).or_default();
                    self.calls.push(Call {
                        statement,
                        resolved: session.follow(&statement.sql, self.log.dialect, has_failed),
                        connection,
                        sender: connection_name(&event.actor),
                        start: at,
                        end: at,
                        outcome: None,
                        transaction,
                        id: 0,
                        pattern: 0,
                        source: None,
                        scans: Vec::new(),
                        reads: Vec::new(),
                        skips: Vec::new(),
                        writes: Vec::new(),
                        receipts: Vec::new(),
                    });
                }
                let call = self.latest_call(connection).map(|at| &mut self.calls[at]);
                if let Some(call) =
                    call.filter(|call| !call.is_finished() && event.outcome.is_some())
                {
                    (call.end, call.outcome) = (at, event.outcome.as_ref());
                }
            }
            prepared.retain(|connection, _| !step.closed.contains(connection));
            let mut routines: Vec<&Arc<RoutineStatement>> = Vec::new();
            for (connection, event) in &step.traces {
                let Some(call) = self.latest_call(*connection) else {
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

    fn latest_call(&self, connection: usize) -> Option<usize> {
        self.by_connection.get(&connection)?.last().copied()
    }

    /// Returns the last call on a connection that has started before `step`.
    pub(super) fn call_before(&self, connection: usize, step: usize) -> Option<&Call<'a>> {
        let own = self.by_connection.get(&connection)?;
        let count = own.partition_point(|at| self.calls[*at].start < step);
        Some(&self.calls[*own[..count].last()?])
    }

    /// Returns the calls of a transaction on this connection, in order.
    pub(super) fn calls_in(
        &self,
        transaction: usize,
        connection: usize,
    ) -> impl Iterator<Item = &Call<'a>> {
        let own = self.by_connection.get(&connection);
        let own = own.map_or(&[][..], Vec::as_slice);
        let first = own.partition_point(|at| self.calls[*at].transaction < transaction);
        let calls = own[first..].iter().map(|at| &self.calls[*at]);
        calls.take_while(move |call| call.transaction == transaction)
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
        let mut shapes = BTreeMap::new();
        for sql in self.calls.iter().map(Call::sql) {
            shapes.entry(sql).or_insert_with(|| shape(sql, log.dialect));
        }
        let stack = |call: &Call<'_>| log.stacks.get(&call.start).map_or(&[][..], Vec::as_slice);
        let mut senders = Senders::default();
        // A driver sends `BEGIN` and its own queries from the same line as the user's statement.
        for call in &self.calls {
            if !call.scans.is_empty() || !call.writes.is_empty() || !call.reads.is_empty() {
                senders.add(stack(call), &shapes[call.sql()]);
            }
        }
        let mut forms = Forms::default();
        let sendings = Vec::from_iter(self.calls.iter().map(|call| Sending {
            form: call.form(&mut forms, log.dialect),
            source: senders.source(stack(call)).map(Rc::new),
        }));
        for (call, identity) in self.calls.iter_mut().zip(identify(&sendings)) {
            (call.pattern, call.id, call.source) = identity;
        }
    }

    /// Returns the statements with which the session of a call has changed its settings before, such as its time
    /// zone. Those from the transaction of the call follow a `BEGIN`, because they may be local to it. The
    /// statements that the call executes are prepared last.
    pub(super) fn settings(&self, call: &Call<'a>) -> Vec<Statement> {
        let mut before = self.log.steps[..call.start].iter();
        let opened = before.rposition(|step| step.closed.contains(&call.connection));
        let earlier = self.calls.iter().filter(|other| {
            other.connection == call.connection
                && opened.is_none_or(|step| other.start > step)
                && other.start < call.start
                && other.is_work()
                && matches!(other.outcome, Some(Outcome::Done(_)))
        });
        let mut settings = Vec::new();
        let mut has_begun = false;
        for other in earlier {
            for part in self.parsed(other) {
                let is_setting = part.is(0, &["set", "reset", "use", "discard"])
                    || (part.is(0, &["select"]) && part.calls("set_config"));
                if !is_setting || part.is(1, &["transaction"]) {
                    continue;
                }
                if other.transaction == call.transaction && !std::mem::replace(&mut has_begun, true)
                {
                    settings.push(Statement::new("BEGIN", Vec::new()));
                }
                let text = part.text(0..part.tokens().len());
                settings.push(Statement::new(text, other.statement.args.to_vec()));
            }
        }
        let definitions = call.resolved.iter().flat_map(|it| &it.definitions);
        settings.extend(definitions.map(|sql| Statement::new(&**sql, Vec::new())));
        settings
    }

    pub(super) fn parsed<'c>(
        &self,
        call: &'c Call<'_>,
    ) -> impl Iterator<Item = sql_text::Statement<'c>> {
        sql_text::Statement::batch(call.sql(), self.log.dialect)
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
        let first = self.chains[chain].first;
        let initial = self.chains[chain].is_from_setup.then_some(first);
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

/// The features of a call that distinguish it from the calls of other statements.
struct Sending {
    form: Rc<Form>,
    /// The line that its own stack shows.
    source: Option<Rc<Source>>,
}

/// Returns for each call the index of the first with its pattern, the ID of its statement, and its source line.
///
/// The later polls have no stacks. Such a call gets the line that has sent its pattern with the same numbers,
/// if exactly one has. Otherwise its line is unknown: `SET status = 3` need not come from the line of `SET status = 2`.
fn identify(calls: &[Sending]) -> Vec<(usize, usize, Option<Rc<Source>>)> {
    let mut lines: BTreeMap<&Form, Vec<&Rc<Source>>> = BTreeMap::new();
    for call in calls {
        let known = lines.entry(&call.form).or_default();
        known.extend(call.source.as_ref().filter(|it| !known.contains(it)));
    }
    let mut ids: BTreeMap<&str, Vec<(usize, Option<_>)>> = BTreeMap::new();
    Vec::from_iter(calls.iter().enumerate().map(|(at, call)| {
        let source = match lines[&*call.form][..] {
            [only] => Some(only),
            _ => call.source.as_ref(),
        };
        let known = ids.entry(&call.form.pattern).or_default();
        let id = known
            .iter()
            .find(|(_, other)| *other == source)
            .map(|(id, _)| *id);
        known.extend(id.is_none().then_some((at, source)));
        (known[0].0, id.unwrap_or(at), source.cloned())
    }))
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
    if result.rows.is_empty() {
        return Vec::new();
    }
    let names = Vec::from_iter(result.columns.iter().map(|it| it.name.to_ascii_lowercase()));
    let mut found = Vec::new();
    for table in BTreeSet::from_iter(images.iter().map(|(table, ..)| *table)) {
        let projection =
            Projection::new(&names, tables.columns(table), tables.key_positions(table));
        // A join reads the same version many times.
        let own = images
            .iter()
            .enumerate()
            .filter(|(_, image)| image.0 == table);
        let own = BTreeMap::from_iter(own.map(|(index, image)| (image.2.as_ptr(), index)));
        let mut by_value: BTreeMap<(usize, String), Vec<usize>> = BTreeMap::new();
        for index in own.into_values() {
            for (column, _) in projection.identifying() {
                if let Some(value) = images[index].2.get(column) {
                    by_value
                        .entry((column, value.to_string()))
                        .or_default()
                        .push(index);
                }
            }
        }
        for (at, values) in result.rows.iter().enumerate() {
            let lists = projection.identifying().filter_map(|(column, position)| {
                by_value.get(&(column, values.get(position)?.to_string()))
            });
            let candidates = lists
                .filter(|list| list.len() <= SHARING_ROWS_MAX)
                .flatten();
            let scored = Vec::from_iter(candidates.filter_map(|&index| {
                let (_, row, image) = images[index];
                Some((projection.likeness(values, image)?, row, index))
            }));
            if let Some(&(best, row, index)) = scored.iter().max()
                && scored.iter().all(|other| other.0 < best || other.1 == row)
            {
                found.push((index, at));
            }
        }
    }
    found.sort_by_key(|(_, at)| *at);
    found
}

/// Relates the columns of a table to those of a result.
struct Projection {
    /// For each column of the table, the positions in the result that may show it, and whether one has its exact name.
    columns: Vec<(Vec<usize>, bool)>,
    /// The positions of the table's primary key.
    key: Vec<usize>,
}

impl Projection {
    /// `names` are those of the result, in lowercase.
    fn new(names: &[String], columns: &[String], key: Vec<usize>) -> Projection {
        let columns = columns.iter().map(|column| {
            let column = column.to_ascii_lowercase();
            // An ORM puts a prefix before the name, as in `job_id`.
            let is_alias = |at: &usize| {
                let prefix = names[*at].strip_suffix(&column);
                prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with(['_', '.']))
            };
            (
                (0..names.len()).filter(is_alias).collect(),
                names.contains(&column),
            )
        });
        Projection {
            columns: columns.collect(),
            key,
        }
    }

    /// Iterates over the columns of the key, or over all if there is none, each with a position in the result.
    fn identifying(&self) -> impl Iterator<Item = (usize, usize)> {
        let columns = self.columns.iter().enumerate();
        let columns = columns.filter(|(at, _)| self.key.is_empty() || self.key.contains(at));
        columns
            .flat_map(|(at, (positions, _))| positions.iter().map(move |position| (at, *position)))
    }

    /// Returns how well a stored row fits a row of the result, or `None` if it is not known to be its source.
    fn likeness(&self, values: &[Value], image: &[Value]) -> Option<usize> {
        let mut keys = 0;
        let mut others = 0;
        let mut has_last_key = false;
        for (at, ((positions, is_named), stored)) in self.columns.iter().zip(image).enumerate() {
            let is_equal = positions.iter().any(|it| values.get(*it) == Some(stored));
            has_last_key |= is_equal && self.key.last() == Some(&at);
            match (is_equal, self.key.contains(&at)) {
                (true, true) => keys += 1,
                (true, false) => others += 1,
                (false, true) if *is_named => return None,
                (false, _) => {}
            }
        }
        // `SELECT state, count(*) ... GROUP BY state` has a value of the row, but does not return that row. The
        // grouped column may be a part of the key, such as the name of a queue. The result must therefore have the
        // last column of the key, or consist only of values of the row.
        let is_identified = match keys {
            0 => self.key.is_empty() && others > 0,
            _ => has_last_key || (values.len() > 1 && keys + others >= values.len()),
        };
        is_identified.then_some(keys * self.columns.len() + others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ID and the line of each call of one pattern, which is given by its number and the line on its stack.
    fn identities(calls: &[(i32, Option<u32>)]) -> Vec<(usize, Option<u32>)> {
        let calls = Vec::from_iter(calls.iter().map(|(number, line)| Sending {
            form: Rc::new(Form {
                pattern: "UPDATE job SET status =".to_owned(),
                numbers: vec![*number],
            }),
            source: line.map(|line| {
                Rc::new(Source {
                    line,
                    ..Source::default()
                })
            }),
        }));
        let found = identify(&calls).into_iter();
        found
            .map(|(_, id, source)| (id, source.map(|it| it.line)))
            .collect()
    }

    #[test]
    fn a_call_without_a_stack_gets_only_the_line_of_an_equal_statement() {
        let found = identities(&[(2, Some(30)), (2, None), (3, None)]);
        assert_eq!(found, [(0, Some(30)), (0, Some(30)), (2, None)]);
        let found = identities(&[(2, Some(30)), (3, Some(40)), (3, None)]);
        assert_eq!(found[2], (1, Some(40)));
        let found = identities(&[(2, Some(30)), (2, Some(40)), (2, None)]);
        assert_eq!(found[2], (2, None));
    }

    /// Returns whether a result with these columns and values can come from the row `(7, 8, 9)`.
    fn is_source(key: &[usize], result: &[(&str, i64)]) -> bool {
        let columns = ["queue", "id", "state"].map(str::to_owned);
        let (names, values): (Vec<_>, Vec<_>) = result
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Value::Int(*value)))
            .unzip();
        let projection = Projection::new(&names, &columns, key.to_vec());
        projection
            .likeness(&values, &[7, 8, 9].map(Value::Int))
            .is_some()
    }

    #[test]
    fn a_row_is_received_only_with_its_key() {
        assert!(is_source(&[1], &[("job_id", 8), ("other", 1)]));
        assert!(!is_source(&[1], &[("state", 9), ("count", 1)]));
        assert!(is_source(&[], &[("state", 9)]));
        assert!(is_source(&[0, 1], &[("id", 8), ("state", 9)]));
        assert!(!is_source(&[0, 1], &[("queue", 7), ("count", 1)]));
        assert!(!is_source(&[0, 1], &[("queue", 7)]));
        assert!(!is_source(
            &[0, 1],
            &[("queue", 7), ("state", 9), ("count", 1)]
        ));
    }
}
