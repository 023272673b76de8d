//! Searches for a serial order of the committed transactions that reproduces the results of a
//! concurrent execution.

use std::collections::BTreeSet;

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response, ServerEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Guarantee, QueryResult, Row};

use crate::error::ExploreError;
use crate::runtime::response_outcome;
use crate::state::global::PathAbort;
use crate::state::transaction_log::LoggedTransaction;

const NAME: &str = Guarantee::Serializable.name();

/// The maximum number of incomplete sequences of transactions to try in the search for an
/// equivalent serial order. There are exponentially many.
const TRIED_MAX: usize = 50_000;

/// Returns the committed rows of all tables, sorted.
pub(crate) fn table_contents(
    db: &mut BoxedEngine,
) -> Result<Vec<(String, Vec<String>)>, PathAbort> {
    let mut all = Vec::new();
    for table in db.tables() {
        let sql = format!("SELECT {} FROM {table}", db.select_list(&table));
        let query = db.prepare(&sql);
        let rows = db.query(query, &[]);
        let rows = rows.map_err(|error| PathAbort::from_query_error(NAME, error))?;
        all.push((table, sorted(&rows)));
    }
    Ok(all)
}

fn sorted(rows: &[Row]) -> Vec<String> {
    let show = |row: &Row| {
        let values: Vec<String> = row.iter().map(ToString::to_string).collect();
        format!("({})", values.join(", "))
    };
    let mut rows: Vec<String> = rows.iter().map(show).collect();
    rows.sort_unstable();
    rows
}

/// Returns whether two responses are equivalent, ignoring row order.
fn is_equivalent(a: &Response, b: &Response) -> bool {
    let same_result = |a: &QueryResult, b: &QueryResult| {
        a.tag == b.tag && a.affected == b.affected && sorted(&a.rows) == sorted(&b.rows)
    };
    match (a, b) {
        (Response::Exec(Ok(a)), Response::Exec(Ok(b))) => same_result(a, b),
        (Response::Exec(Err(a)), Response::Exec(Err(b))) => a.code == b.code,
        (Response::Batch(Ok(a)), Response::Batch(Ok(b))) => {
            let code =
                |batch: &rowlock_model::BatchResult| batch.error.as_ref().map(|e| e.code.clone());
            code(a) == code(b)
                && a.replies.len() == b.replies.len()
                && a.replies
                    .iter()
                    .zip(&b.replies)
                    .all(|(a, b)| same_result(a, b))
        }
        _ => false,
    }
}

/// The search for an order in which the committed transactions of a concurrent run give the same
/// responses and final rows when they run one after another.
pub(crate) struct SerialOrderSearch<'a> {
    pub(crate) logs: &'a [Vec<LoggedTransaction>],
    pub(crate) requests: &'a [Request],
    pub(crate) responses: &'a [Response],
    /// The database on which the concurrent execution ran. It is used only to look up the text of
    /// its prepared statements.
    pub(crate) original_db: &'a mut BoxedEngine,
    pub(crate) db: &'a mut BoxedEngine,
    pub(crate) rows: &'a [(String, Vec<String>)],
    /// The points that the search has already reached, each as the number of transactions that
    /// every process has run and the hash of the resulting database state.
    pub(crate) visited: BTreeSet<(Vec<usize>, u128)>,
    /// The first serial order (as process indexes) that reproduces all responses of the concurrent
    /// run but not its final rows, with a description of the difference.
    pub(crate) row_mismatch: Option<(Vec<usize>, String)>,
    pub(crate) order: Vec<usize>,
    /// The serial order (as process indexes) that got furthest before a response differed from that
    /// of the concurrent run, with a description of that difference.
    pub(crate) response_mismatch: Option<(Vec<usize>, String)>,
}

impl SerialOrderSearch<'_> {
    /// Returns whether one complete order, given as process indexes, is an equivalent serial order.
    /// The commit order usually is.
    pub(crate) fn try_order(
        &mut self,
        mut order: impl Iterator<Item = usize>,
    ) -> Result<bool, PathAbort> {
        let mark = self.db.mark();
        let mut remaining: Vec<_> = self.logs.iter().map(|log| log.iter()).collect();
        let responses_match = order.all(|process| {
            remaining[process]
                .next()
                .is_some_and(|transaction| self.run(transaction).is_none())
        });
        let fits = responses_match && table_contents(self.db)? == self.rows;
        self.db.undo_to(mark);
        Ok(fits)
    }

    /// Returns whether the remaining transactions have an equivalent serial order from the current
    /// state.
    pub(crate) fn search(&mut self, done: &mut Vec<usize>) -> Result<bool, PathAbort> {
        ExploreError::count_step()?;
        let is_complete = done.iter().zip(self.logs).all(|(n, log)| *n == log.len());
        if is_complete {
            let rows = table_contents(self.db)?;
            if rows == self.rows {
                return Ok(true);
            }
            if self.row_mismatch.is_none() {
                self.row_mismatch =
                    Some((self.order.clone(), describe_difference(self.rows, &rows)));
            }
            return Ok(false);
        }
        if !self.visited.insert((done.clone(), self.db.fingerprint())) {
            return Ok(false);
        }
        if self.visited.len() > TRIED_MAX {
            let feature = format!(
                "the guarantee `{NAME}` for an execution with more than {TRIED_MAX} \
                 candidate orders"
            );
            return Err(PathAbort::unsupported(feature));
        }
        for process in 0..self.logs.len() {
            let Some(transaction) = self.logs[process].get(done[process]) else {
                continue;
            };
            let mark = self.db.mark();
            self.order.push(process);
            let different = self.run(transaction);
            let found = match different {
                None => {
                    done[process] += 1;
                    let found = self.search(done)?;
                    done[process] -= 1;
                    found
                }
                Some(different) => {
                    let further = |(order, _): &(Vec<usize>, _)| order.len() < self.order.len();
                    if self.response_mismatch.as_ref().is_none_or(further) {
                        self.response_mismatch = Some((self.order.clone(), different));
                    }
                    false
                }
            };
            self.order.pop();
            self.db.undo_to(mark);
            if found {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs a transaction and describes the first response that differs, if any.
    fn run(&mut self, (transaction, steps): &LoggedTransaction) -> Option<String> {
        let session = transaction.session;
        for step in steps {
            self.db.replay_inputs(session, step.volatile_inputs);
            self.db.set_now_micros(step.start_micros);
            let (request, text) = match &self.requests[step.request as usize] {
                Request::Exec(statement, args) => {
                    let text = self.original_db.text(*statement);
                    let step = self
                        .original_db
                        .protocol()
                        .and_then(|server| server.extended_statement(*statement));
                    let statement = match step.zip(self.db.protocol()) {
                        Some((step, server)) => server.prepare_extended(&step),
                        None => self.db.prepare(&text),
                    };
                    (Request::Exec(statement, args.clone()), text)
                }
                Request::Batch(text) => (Request::Batch(text.clone()), text.clone()),
            };
            let expected = &self.responses[step.response as usize];
            match self.submit(session, &request, step.end_micros) {
                Progress::Done(response) if is_equivalent(&response, expected) => {}
                Progress::Done(response) => {
                    return Some(format!(
                        "`{text}` returns {} instead of {}",
                        response_outcome(&response),
                        response_outcome(expected)
                    ));
                }
                Progress::Blocked | Progress::Paused => return Some(format!("`{text}` waits")),
            }
        }
        if transaction.closes {
            self.db.terminate(session);
        } else if self.db.has_transaction(session) {
            // In the original execution, the next statement committed it implicitly.
            self.db.submit(session, &Request::Batch("COMMIT".into()));
        }
        None
    }

    /// Runs a request to completion. If it sleeps, the clock advances to `end_micros`.
    fn submit(&mut self, session: SessionId, request: &Request, end_micros: i64) -> Progress {
        let mut progress = self.db.submit(session, request);
        while !matches!(progress, Progress::Done(_)) {
            let mut pending = Vec::new();
            if progress == Progress::Blocked {
                self.db.set_now_micros(end_micros);
            }
            self.db.pending(&mut pending);
            let resume_events = [
                ServerEvent::Resume(session),
                ServerEvent::Continue(session),
                ServerEvent::Expire(session),
            ];
            let Some(event) = pending.into_iter().find(|event| {
                resume_events.contains(event)
                    || matches!(event, ServerEvent::Route(of, _) if *of == session)
            }) else {
                break;
            };
            progress = self.db.apply_event(event);
        }
        progress
    }
}

/// Describes the first table whose rows differ in the serial execution.
fn describe_difference(run: &[(String, Vec<String>)], serial: &[(String, Vec<String>)]) -> String {
    let differs = serial
        .iter()
        .find(|table| !run.contains(table))
        .or(run.iter().find(|table| !serial.contains(table)));
    let Some((name, rows)) = differs else {
        return "other rows".to_owned();
    };
    let here = run.iter().find(|(other, _)| other == name);
    let here = here.map_or(String::new(), |(_, rows)| rows.join(" "));
    format!("{} in {name} instead of {here}", rows.join(" "))
}
