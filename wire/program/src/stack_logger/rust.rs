//! Finds the call that has sent a statement, from the [events](Event) that the crate `rowlock` logs.
//!
//! The stack to report is the one on which the application passed the statement to the driver. Most
//! drivers write to the socket within that call, so it is the stack of the last write, in whichever
//! task or thread that happened.
//!
//! tokio-postgres instead puts a request into the queue of a connection task. The caller of the first
//! request in that queue wakes the task, and each caller then waits for its reply. When the task writes,
//! these calls must account for exactly the requests in the write. Otherwise the caller is unknown.

use std::collections::BTreeMap;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, TransactionControl};
use serde::Deserialize;

use super::backtrace::Backtrace;

/// The database drivers for which it is known how a write to the socket relates to the
/// application's call. Others are not supported, because a driver might write from a background
/// task, whose stack would give a wrong line.
const DRIVERS: [&str; 6] = [
    "diesel",
    "mysql",
    "mysql_async",
    "sqlx_mysql",
    "sqlx_postgres",
    "tokio_postgres",
];

/// A line of the log of a Rust program.
#[derive(Debug, Deserialize)]
pub(super) struct Event {
    action: Action,
    /// The ID of the Tokio task that is running, if any.
    task: Option<String>,
    /// The program's backtrace at this event, as `{:#}` prints a `std::backtrace::Backtrace`.
    backtrace: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    /// The program writes to its connection from `port`. `bytes` is empty if they are unknown.
    Send { port: u16, bytes: Vec<u8> },
    /// The running task begins to wait, and leaves a copy of its waker, which has this address.
    Wait { waker: usize },
    /// The program wakes the task whose waker has this address.
    Wake { waker: usize },
}

/// Works out, from the log of a Rust program, which call has sent the last request on each database
/// connection.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// For each port, the caller of the last request that was written, if it is certain.
    last: BTreeMap<u16, Option<Backtrace>>,
    /// The address of the waker of each background task in which tokio-postgres runs a connection,
    /// by the ID of that task.
    wakers: BTreeMap<Option<String>, usize>,
    /// For each connection of tokio-postgres, the backtrace of the call that put the first request
    /// into its queue. The key is the address of the waker of the connection's task, which that
    /// call has woken.
    first: BTreeMap<usize, Backtrace>,
    /// The backtraces of the calls that queued a request for tokio-postgres behind an earlier one,
    /// in order. Such a call wakes no task, so it is not known yet which connection it uses.
    later: Vec<Backtrace>,
    /// The key of the latest entry in `first`, until its caller begins to wait for the reply. That
    /// wait must not be counted as another request.
    unawaited: Option<usize>,
}

impl Senders {
    pub(super) fn add(&mut self, event: Event) {
        let backtrace = Backtrace::parse(&event.backtrace, &DRIVERS);
        // The blocking crate `postgres` polls the connection inside each call.
        let is_connection_task = backtrace.passes("tokio_postgres::connection")
            && !backtrace.passes("postgres::connection");
        let is_closing = backtrace.passes("tokio_postgres::statement")
            || backtrace.passes("tokio_postgres::portal");
        let is_request = backtrace.passes("tokio_postgres::client") && !is_closing;
        match event.action {
            Action::Send { port, bytes } if is_connection_task => {
                let caller = self.take_queue(&event.task, &bytes);
                self.last.insert(port, caller);
            }
            Action::Send { port, .. } => drop(self.last.insert(port, Some(backtrace))),
            Action::Wait { waker } if is_connection_task => {
                self.wakers.insert(event.task, waker);
            }
            Action::Wake { waker } if is_request => {
                self.first.insert(waker, backtrace);
                self.unawaited = Some(waker);
            }
            Action::Wait { .. } if is_request => {
                let first = self.unawaited.take().and_then(|key| self.first.get(&key));
                if !first.is_some_and(|first| first.callers().eq(backtrace.callers())) {
                    self.later.push(backtrace);
                }
            }
            Action::Wait { .. } | Action::Wake { .. } => {}
        }
    }

    /// Returns the backtrace of the call that queued the last request in `bytes`, which the
    /// connection task `task` of tokio-postgres is writing, and removes the queued calls. Returns
    /// `None` if the number of requests in `bytes` does not match the calls that were seen.
    fn take_queue(&mut self, task: &Option<String>, bytes: &[u8]) -> Option<Backtrace> {
        let waker = self.wakers.get(task);
        let first = waker.and_then(|waker| self.first.remove(waker));
        match count_requests(bytes)?.checked_sub(usize::from(first.is_some()))? {
            0 => first,
            count => {
                let mut later = std::mem::take(&mut self.later);
                let is_complete = later.len() == count;
                later.pop().filter(|_| is_complete)
            }
        }
    }

    /// Returns the caller of `sql`, which must be the last statement that the idle program has sent
    /// from `port`.
    pub(super) fn caller(&mut self, port: u16, sql: &str, dialect: Dialect) -> Option<&Backtrace> {
        // An idle program has sent all of its queued requests. Any remaining entries come from
        // calls that waited for more of a reply, and not from new requests.
        self.first.clear();
        self.later.clear();
        let caller = self.last.get(&port)?.as_ref()?;
        // A destructor cannot await, so it queues its statement, and an unrelated later call writes
        // it. That call must not be reported. Such a statement is the rollback of a transaction or,
        // with sqlx, the release of an advisory lock. sqlx writes these while it waits for the
        // connection to be ready. The only other statement that it writes there is the start of a
        // transaction.
        let mut frames = caller.frames().iter();
        let is_getting_ready =
            frames.any(|frame| frame.can_be("sqlx_postgres::connection", "wait_until_ready"));
        let statement = Statement::batch(sql, dialect).next();
        let is_own = match statement.and_then(|statement| statement.transaction_control()) {
            Some(TransactionControl::Rollback { .. } | TransactionControl::RollbackTo(_)) => false,
            Some(TransactionControl::Begin | TransactionControl::Savepoint(_)) => true,
            _ => !is_getting_ready,
        };
        is_own.then_some(caller)
    }
}

/// Returns the number of requests in messages that tokio-postgres writes, without those that only close
/// a statement or a portal. Returns `None` unless the bytes are whole messages without encryption.
fn count_requests(mut bytes: &[u8]) -> Option<usize> {
    let mut count = 0;
    let mut previous = None;
    while let Some((&kind, rest)) = bytes.split_first() {
        let length = u32::from_be_bytes(*rest.first_chunk()?);
        bytes = rest.get(length as usize..)?;
        count += usize::from(kind == b'Q' || (kind == b'S' && previous != Some(b'C')));
        previous = Some(kind);
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: &str = "tokio_postgres::client::InnerClient";
    const CONNECTION: &str = "tokio_postgres::connection::Connection";
    const QUERY: &[u8] = b"Q\0\0\0\x05\0";
    const CLOSE: &[u8] = b"C\0\0\0\x06S\0S\0\0\0\x04";

    fn text(driver: &str, line: u32) -> String {
        format!("0: 0x1 - {driver}\n1: 0x2 - f\nat /shop/src/main.rs:{line}:1")
    }

    /// The program of a test. Connection task `n` has the waker `n`, and writes from the port `n`.
    #[derive(Default)]
    struct Program(Senders);

    impl Program {
        fn log(&mut self, action: Action, task: u16, backtrace: String) {
            self.0.add(Event {
                action,
                task: Some(task.to_string()),
                backtrace,
            });
        }

        fn wake(&mut self, waker: usize, line: u32) {
            self.log(Action::Wake { waker }, 0, text(CLIENT, line));
        }

        fn wait(&mut self, line: u32) {
            self.log(Action::Wait { waker: 0 }, 0, text(CLIENT, line));
        }

        fn send(&mut self, port: u16, driver: &str, requests: &[&[u8]]) {
            let waker = port.into();
            let bytes = requests.concat();
            self.log(Action::Wait { waker }, port, text(driver, 99));
            self.log(Action::Send { port, bytes }, port, text(driver, 99));
        }

        fn caller(&mut self, port: u16, sql: &str) -> Option<Backtrace> {
            self.0.caller(port, sql, Dialect::Postgres).cloned()
        }
    }

    fn client_at(line: u32) -> Option<Backtrace> {
        Some(Backtrace::parse(&text(CLIENT, line), &DRIVERS))
    }

    #[test]
    fn each_connection_task_writes_for_the_call_that_woke_it() {
        let mut program = Program::default();
        for (waker, line) in [(1, 10), (2, 20)] {
            program.wake(waker, line);
            program.wait(line);
        }
        program.send(2, CONNECTION, &[QUERY]);
        program.send(1, CONNECTION, &[QUERY]);
        assert_eq!(program.caller(1, "SELECT 1"), client_at(10));
        assert_eq!(program.caller(2, "SELECT 1"), client_at(20));
    }

    #[test]
    fn a_request_behind_another_belongs_to_the_last_call_that_waits() {
        let mut program = Program::default();
        program.wake(1, 10);
        program.wait(10);
        program.wait(20);
        program.send(1, CONNECTION, &[QUERY, CLOSE, QUERY]);
        assert_eq!(program.caller(1, "SELECT 1"), client_at(20));
    }

    #[test]
    fn a_request_that_no_call_accounts_for_has_no_caller() {
        let encrypted = b"\x17\x03\x03\0\x01a";
        for requests in [&[QUERY, QUERY][..], &[CLOSE], &[encrypted]] {
            let mut program = Program::default();
            program.wake(1, 10);
            program.wait(10);
            program.send(1, CONNECTION, requests);
            assert_eq!(program.caller(1, "SELECT 1"), None);
        }
    }

    #[test]
    fn a_method_of_the_connection_is_recognized_by_its_name() {
        for (method, is_own) in [("run", true), ("wait_until_ready", false)] {
            let mut program = Program::default();
            let symbol =
                format!("<sqlx_postgres[3f]::connection::PgConnection>::{method}::{{closure#0}}");
            program.send(1, &symbol, &[QUERY]);
            assert_eq!(program.caller(1, "SELECT 1").is_some(), is_own, "{method}");
        }
    }

    #[test]
    fn a_statement_of_a_destructor_is_not_that_of_the_call_that_writes_it() {
        let mut program = Program::default();
        let ready = "sqlx_postgres::connection::PgConnection::wait_until_ready";
        program.send(1, ready, &[QUERY]);
        assert!(program.caller(1, "BEGIN").is_some());
        assert!(program.caller(1, "SELECT pg_advisory_unlock(1)").is_none());
        program.send(1, "sqlx_mysql::connection::stream::MySqlStream", &[]);
        assert!(program.caller(1, "SELECT 1").is_some());
        assert!(program.caller(1, "ROLLBACK").is_none());
    }
}
