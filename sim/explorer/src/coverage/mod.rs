//! Finds the parts of a program that a search never exercised. A property proves little if the
//! relevant code never ran, so these findings make a verdict `vacuous` or accompany it as notes.
//!
//! The trie of a program records every request that it made and every response that it received, so
//! coverage is computed from the tries after the search. It costs nothing during the search, and is
//! the same in every search mode.

mod bounds;
mod deadlocks;
mod differences;
mod notes;
mod reductions;
mod untried;
mod vacuity;

use std::sync::Arc;

use rowlock_model::inconclusive::is_rejection;
use rowlock_model::sql_text::Verb;
use rowlock_model::{DbError, Dialect, ErrorClass};
use rustc_hash::FxHashMap;

pub use self::notes::abbreviate;
pub use self::untried::limit_to_tried_runs;
use crate::program::ProcessSpec;
use crate::runtime::{Completion, HostRequest, HostResponse, Label, Sleep};
use crate::state::trie::{Node, Trie};

/// The actions of the instances of one process, over all explored runs.
pub(crate) struct Coverage<'a> {
    spec: &'a ProcessSpec,
    statements: Vec<StatementCoverage>,
    /// The index into `statements` for each step name, or for the SQL text of an unnamed step.
    index: FxHashMap<Arc<str>, usize>,
    sleeps: Vec<SleepCoverage>,
    /// Whether the process finished in some run.
    finishes: bool,
    closes_session: bool,
    /// Whether the process reached a state in which it sleeps, and never left that state.
    stays_asleep: bool,
}

/// The results of one step that sends SQL.
struct StatementCoverage {
    label: Option<Label>,
    sql: Arc<str>,
    succeeded: bool,
    /// Whether the statement is a write, such as an `UPDATE`. `has_matched` says whether it has
    /// affected a row in any run.
    is_write: bool,
    has_matched: bool,
    /// The first error, preferring one that no injected fault explains.
    error: Option<DbError>,
    /// The first error of `ErrorClass::Invalid`, such as bad syntax, an unknown name or a wrong
    /// value. An error that the SQL text causes is preferred to one that depends on the data.
    invalid: Option<DbError>,
    /// The first error that [the statement or the data has caused](is_rejection), such as a
    /// constraint violation, as opposed to timing or an injected fault.
    rejection: Option<DbError>,
    deadlocked: bool,
    /// Whether the process finished directly after a deadlock, apart from rolling back.
    gave_up_on_deadlock: bool,
}

/// What has happened to one sleep or timeout over all runs. It is identified by its step name and
/// its place in the source code.
struct SleepCoverage {
    label: Option<Label>,
    /// The sleep request, with the longest duration that any run has asked for.
    sleep: Sleep,
    ended: bool,
    /// Whether the process dropped the sleep before it ended in some run, as happens to a timeout
    /// when the operation finishes first.
    canceled: bool,
}

impl<'a> Coverage<'a> {
    pub(crate) fn new(spec: &'a ProcessSpec, trie: &Trie) -> Coverage<'a> {
        let mut coverage = Coverage {
            spec,
            statements: Vec::new(),
            index: FxHashMap::default(),
            sleeps: Vec::new(),
            finishes: false,
            closes_session: false,
            stays_asleep: false,
        };
        for node in trie.nodes() {
            coverage.finishes |= node.finish == Some(Completion::Done);
            coverage.closes_session |= !node.closed.is_empty();
            for (at, pending) in node.pending.iter().enumerate() {
                match node.host_request(at) {
                    request @ (HostRequest::Exec(..)
                    | HostRequest::Batch(..)
                    | HostRequest::Client(..)
                    | HostRequest::Receive { .. }) => {
                        let sql = request
                            .sql()
                            .cloned()
                            .or_else(|| Some(request.statement()?.sql));
                        let sql = sql.expect("a schedule records the request");
                        let statement = coverage.statement(pending.label.as_ref(), &sql);
                        for (id, response, child) in trie.responses(node) {
                            if id == pending.id {
                                statement.record(response, || gives_up(trie, child));
                                statement.record_writes(response, trie.dialect);
                            }
                        }
                    }
                    // The sleep of an external program only marks a run that was not followed
                    // further. The program's own notes report that.
                    HostRequest::Sleep(_) if spec.external.is_some() => {}
                    HostRequest::Sleep(sleep) => {
                        coverage.stays_asleep |=
                            sleep.micros > 0 && trie.responses(node).next().is_none();
                        let entry = coverage.sleep(pending.label.as_ref(), *sleep);
                        for (id, _, child) in trie.responses(node) {
                            entry.ended |= id == pending.id;
                            entry.canceled |= id != pending.id && child.find(pending.id).is_none();
                        }
                    }
                    HostRequest::Local(action) => {
                        let text = action.to_statement().sql;
                        let statement = coverage.statement(pending.label.as_ref(), &text);
                        statement.succeeded |= trie.responses(node).next().is_some();
                    }
                    HostRequest::Connect
                    | HostRequest::Notified(_)
                    | HostRequest::Cancel(_)
                    | HostRequest::Wake(_) => {}
                }
            }
        }
        coverage
    }

    fn statement(&mut self, label: Option<&Label>, sql: &Arc<str>) -> &mut StatementCoverage {
        let next = self.statements.len();
        let key = Arc::clone(label.unwrap_or(sql));
        let at = *self.index.entry(key).or_insert(next);
        if at == next {
            self.statements.push(StatementCoverage {
                label: label.cloned(),
                sql: Arc::clone(sql),
                succeeded: false,
                is_write: false,
                has_matched: false,
                error: None,
                invalid: None,
                rejection: None,
                deadlocked: false,
                gave_up_on_deadlock: false,
            });
        }
        &mut self.statements[at]
    }

    fn sleep(&mut self, label: Option<&Label>, sleep: Sleep) -> &mut SleepCoverage {
        let is_same = |known: &SleepCoverage| {
            known.label.as_ref() == label && known.sleep.caller == sleep.caller
        };
        let at = self.sleeps.iter().position(is_same).unwrap_or_else(|| {
            self.sleeps.push(SleepCoverage {
                label: label.cloned(),
                sleep,
                ended: false,
                canceled: false,
            });
            self.sleeps.len() - 1
        });
        let entry = &mut self.sleeps[at];
        entry.sleep.micros = entry.sleep.micros.max(sleep.micros);
        entry
    }
}

impl StatementCoverage {
    fn record_writes(&mut self, response: &HostResponse, dialect: Dialect) {
        let results = match response {
            HostResponse::Exec(Ok(result)) => std::slice::from_ref(result),
            HostResponse::Batch(Ok(batch)) => &batch.replies,
            HostResponse::Client(reply) => reply.response.replies(),
            _ => &[],
        };
        for result in results
            .iter()
            .filter(|result| Verb::of_tag(&result.tag).is_write())
        {
            self.is_write = true;
            self.has_matched |= result.affected > 0;
        }
        // A statement that fails returns no command tag, so classify it by its SQL text.
        self.is_write |= matches!(response.sql_outcome(), Some(Err(_)))
            && Verb::of(&self.sql, dialect).is_write();
    }

    fn record(&mut self, response: &HostResponse, gives_up: impl FnOnce() -> bool) {
        let error = match response.sql_outcome() {
            None => return,
            Some(Ok(())) => {
                self.succeeded = true;
                return;
            }
            Some(Err(error)) => error,
        };
        let is_lost = |error: &DbError| error.class == ErrorClass::ConnectionLost;
        if self
            .error
            .as_ref()
            .is_none_or(|first| is_lost(first) && !is_lost(error))
        {
            self.error = Some(error.clone());
        }
        let rank = |error: &DbError| (error.is_parser_failure(), error.is_invalid_sql());
        let outranks = |first: &DbError| rank(error) > rank(first);
        if error.class == ErrorClass::Invalid && self.invalid.as_ref().is_none_or(outranks) {
            self.invalid = Some(error.clone());
        }
        if self.rejection.is_none() && is_rejection(error) {
            self.rejection = Some(error.clone());
        }
        if error.class == ErrorClass::Deadlock {
            self.deadlocked = true;
            self.gave_up_on_deadlock |= gives_up();
        }
    }
}

/// Returns whether a process does no further work after `node`, a point in its recorded behavior:
/// it has finished there, or only sends `ROLLBACK` and then finishes.
fn gives_up(trie: &Trie, node: &Node) -> bool {
    let is_done = |node: &Node| node.finish == Some(Completion::Done);
    let rolls_back = node.pending.len() == 1
        && node
            .host_request(0)
            .sql()
            .is_some_and(|sql| sql.trim().eq_ignore_ascii_case("ROLLBACK"));
    let succeeded = |response: &HostResponse| response.sql_outcome() == Some(Ok(()));
    is_done(node)
        || (rolls_back
            && trie
                .responses(node)
                .any(|(_, response, child)| succeeded(response) && is_done(child)))
}
