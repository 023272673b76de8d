//! Finds the call stacks from which programs sent the statements of a run.
//!
//! In a run that reproduces a violation, the programs usually run with a logger that reports their
//! call stacks. That works even if they generate random values. If a run had no such logger, each
//! program is started once more with it, and is given the same bytes that it received in the run.
//! The server is not involved in this repetition, so it cannot change a result.

use std::collections::BTreeMap;

use rowlock_model::call_stack::CallStack;
use rowlock_model::schedule::Event;
use rowlock_program::ConnectionId;

use super::driver::Reaction;
use super::execution::Execution;

/// Identifies the point in a program's execution at which one of its statements was recorded as an
/// event. It is used to find the call stack of that statement.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    event: usize,
    process: usize,
    peer: ConnectionId,
    /// The number of inputs, such as replies of the database, that the program had received by
    /// then.
    inputs: usize,
    /// Whether the statement was the last request that the program had sent on its connection.
    is_last: bool,
    /// The call stack of the statement. It is empty unless the program logged its call stacks
    /// during the run.
    stack: CallStack,
}

/// Returns the text without any hexadecimal digits. Generated values such as IDs, UUIDs and
/// timestamps consist of those, so the result can be compared between runs.
fn without_digits(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(|c: char| c.is_ascii_hexdigit(), "")
}

/// Returns whether a program has behaved alike on two occasions: it has sent the same number of
/// bytes on each connection, has closed the same connections, and has the same exit status. The
/// bytes are not compared, since they may contain generated values of a fixed length, such as
/// UUIDs.
fn have_same_shape(a: &Reaction, b: &Reaction) -> bool {
    let lengths = |r: &Reaction| Vec::from_iter(r.data.iter().map(|(id, data)| (*id, data.len())));
    lengths(a) == lengths(b) && (&a.closed, &a.exit) == (&b.closed, &b.exit)
}

impl Execution<'_> {
    /// Records how far the program had got when it sent the statement of the event with index
    /// `event` on the connection `at`, so that the statement's call stack can be found later.
    pub(crate) fn note_origin(&mut self, event: usize, at: usize) {
        let process = self.connections[at].process;
        let peer = self.connections[at].peer;
        let is_last = self.connections[at].frontend.buffer.is_empty();
        let dialect = self.database.dbms.dialect();
        if let Some(driver) = self.members[process].driver_mut() {
            let statement = self.events[event].statement.as_ref();
            let statement = statement.filter(|_| self.policy.logs_stacks);
            let sql =
                statement.map(|sent| self.policy.swap(process).original_sql(&sent.sql, dialect));
            self.origins.push(Origin {
                event,
                process,
                peer,
                inputs: driver.history.len(),
                is_last,
                stack: sql.map_or(CallStack::new(), |sql| driver.stack(peer, &sql, is_last)),
            });
        }
    }

    /// Returns the application's call stack for each event of the run whose stack can be found, by
    /// the index of the event. This may run the programs again in order to log their stacks.
    pub(crate) fn stacks(&self) -> BTreeMap<usize, CallStack> {
        if let Some(file) = &self.file {
            return file.stacks.clone();
        }
        let mut all = BTreeMap::new();
        for (process, member) in self.members.iter().enumerate() {
            let Some(driver) = member.driver() else {
                continue;
            };
            let origins = Vec::from_iter(self.origins.iter().filter(|o| o.process == process));
            let mut logged = self
                .log_stacks(process, &origins)
                .unwrap_or_default()
                .into_iter();
            for origin in origins {
                let stack = logged
                    .next()
                    .filter(|stack| !stack.is_empty())
                    .unwrap_or_else(|| driver.program.stack_in_comment(self.sql_of(origin)));
                all.extend((!stack.is_empty()).then_some((origin.event, stack)));
            }
        }
        all
    }

    fn sql_of(&self, origin: &Origin) -> &str {
        let Event { statement, .. } = &self.events[origin.event];
        statement.as_ref().map_or("", |statement| &statement.sql)
    }

    /// Returns the call stack of each statement in `origins`, all of which belong to the program of
    /// `process`.
    ///
    /// If the stacks were not logged during the run, this starts the program again with a logger,
    /// and sends it the same inputs. It returns `None` if the program then behaves differently.
    fn log_stacks(&self, process: usize, origins: &[&Origin]) -> Option<Vec<CallStack>> {
        if self.policy.logs_stacks {
            return Some(origins.iter().map(|origin| origin.stack.clone()).collect());
        }
        let original = self.members[process].driver()?;
        let mut driver = original
            .with_stack_logger()
            .filter(|_| !origins.is_empty())?;
        let mut sent = BTreeMap::<ConnectionId, String>::new();
        let mut stacks = Vec::new();
        let mut inputs = 0;
        for origin in origins {
            for exchange in original.history.get(inputs..origin.inputs)? {
                let reaction = driver.repeat(exchange, self.interrupt).ok()?;
                if !have_same_shape(&reaction, &exchange.reaction) {
                    return None;
                }
                for (peer, data) in &reaction.data {
                    *sent.entry(*peer).or_default() += &without_digits(data);
                }
            }
            inputs = origin.inputs;
            let sql = self.sql_of(origin);
            // Check that the restarted program has sent this statement. Search everything that it
            // has sent, because a prepared statement's text was sent earlier. Ignore string
            // constants, because they may be random tokens.
            let mut parts = sql
                .split('\'')
                .step_by(2)
                .map(|part| without_digits(part.as_bytes()));
            let is_sent = sent
                .get(&origin.peer)
                .is_some_and(|sent| parts.all(|part| sent.contains(&part)));
            stacks.push(if is_sent {
                let sql = self
                    .policy
                    .swap(process)
                    .original_sql(sql, self.database.dbms.dialect());
                driver.stack(origin.peer, &sql, origin.is_last)
            } else {
                CallStack::new()
            });
        }
        Some(stacks)
    }
}
