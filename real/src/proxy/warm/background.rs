//! Keeps the statements of a server's timers out of its runs.
//!
//! A statement is known to be one of those if the server has sent it without having been given anything
//! to react to. From then on it is *parked* whenever it occurs in a run: it waits until the next run is
//! prepared, which undoes its writes. If the guess is wrong, the handler runs out of work, and gets it back.
//! A handler that does not wait for the statement has to [claim](Background::claimed) it.

use std::collections::BTreeSet;

use rowlock_model::{Dialect, sql_text};

use crate::proxy::execution::{Execution, Startup};

/// The statements of timers, each without its constants.
#[derive(Debug, Default)]
pub(crate) struct Background {
    shapes: BTreeSet<Shape>,
    /// Those that the requests of the current race send too. They are parked only if they have no cause.
    pub(crate) claimed: BTreeSet<Shape>,
    /// The first example of each.
    pub(crate) statements: Vec<String>,
}

/// A statement without its constants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shape(String);

impl Shape {
    pub(crate) fn of(sql: &str, dialect: Dialect) -> Shape {
        let is_constant =
            |token: &str| token.starts_with(|c: char| c == '\'' || c.is_ascii_digit());
        let tokens = sql_text::tokens(sql, dialect);
        Shape(tokens.filter(|token| !is_constant(token)).collect())
    }
}

impl Background {
    pub(crate) fn insert(&mut self, sql: &str, dialect: Dialect) {
        if self.shapes.insert(Shape::of(sql, dialect)) {
            self.statements.push(sql.to_owned());
        }
    }

    pub(crate) fn contains(&self, sql: &str, dialect: Dialect) -> bool {
        !self.shapes.is_empty() && self.shapes.contains(&Shape::of(sql, dialect))
    }
}

impl Execution<'_> {
    /// Notes the connections that a kept server has used since it was last idle. This precedes an input.
    pub(in crate::proxy) fn note_unprompted_traffic(&mut self, process: usize) {
        if !self.keeps_servers() || self.holds_requests {
            return;
        }
        let member = &mut self.members[process];
        let instance = member.runner_mut().and_then(|own| own.instance.as_mut());
        let peers = instance.map_or(Vec::new(), |own| own.connections_with_news());
        member.server.unprompted.extend(peers);
    }

    /// Parks the request that a connection has just come to hold, if a timer seems to have sent it.
    pub(in crate::proxy) fn park_background_request(&mut self, at: usize) {
        let dialect = self.dialect();
        let connection = &mut self.connections[at];
        let may_hold_locks = connection.was_released && !connection.is_idle();
        let held = connection.held.as_ref();
        let Some(statement) = held.and_then(|request| request.statement.as_ref()) else {
            return;
        };
        if self.policy.startup == Startup::InRun
            || self.holds_requests
            || may_hold_locks
            || connection.holds_unscheduled(self.policy.unscheduled)
        {
            return;
        }
        let background = &mut self.database.servers.borrow_mut().background;
        let server = &mut self.members[connection.process].server;
        if server.unprompted.remove(&connection.peer) {
            background.insert(&statement.sql, dialect);
            connection.is_parked = true;
        } else if background.contains(&statement.sql, dialect)
            && !background
                .claimed
                .contains(&Shape::of(&statement.sql, dialect))
        {
            server.withheld.push(statement.sql.to_string());
            connection.is_parked = true;
        }
    }

    /// Gives a server its parked requests back if it cannot respond without them: they are those of its
    /// handler after all, or they occupy its pool. Returns whether there were any.
    pub(in crate::proxy) fn unpark_if_starved(&mut self, process: usize) -> bool {
        let state = self.members[process].server.state.as_ref();
        if state.is_none_or(|state| state.is_unoccupied()) || self.has_outstanding(process) {
            return false;
        }
        self.members[process].server.withheld.clear();
        let mut has_unparked = false;
        for at in self.connections_of(process) {
            has_unparked |= std::mem::take(&mut self.connections[at].is_parked);
        }
        has_unparked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_recognized_with_other_constants() {
        let mut background = Background::default();
        let dialect = Dialect::Postgres;
        background.insert("UPDATE node SET seen = '10:00' WHERE id = 1", dialect);
        assert!(background.contains("UPDATE node SET seen = '10:05' WHERE id = 22", dialect));
        assert!(!background.contains("UPDATE node SET name = '10:05' WHERE id = 1", dialect));
    }
}
