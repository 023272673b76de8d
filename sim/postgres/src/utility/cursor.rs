//! Cursors. A cursor returns the rows of its snapshot, so the simulator materializes all of them at
//! `DECLARE`.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::protocol::ColumnDescription;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, QueryResult, Row};
use rowlock_sql_postgres::parse::StatementKind;
use rowlock_sql_postgres::parse::control::{Control, Direction};
use rowlock_sql_postgres::plan::PlanKind;
use rowlock_sql_postgres::plan::query::{Body, From, Query};

use crate::session::prepared::Arguments;
use crate::session::state::BlockState;
use crate::session::statement::{Attempt, Interrupt, Parsed};
use crate::{Postgres, RelId, errors};

/// An open cursor with its materialized result.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cursor {
    columns: Arc<[Column]>,
    /// The columns as clients of the wire protocol see them.
    pub(crate) description: Option<Arc<[ColumnDescription]>>,
    rows: Arc<[Row]>,
    /// The tables that the cursor's query reads.
    tables: Vec<RelId>,
    /// The 1-based current row. 0 is before the first row, and the row count plus 1 is after the
    /// last.
    position: usize,
    /// Whether the cursor can move backward. `None` means that it depends on the plan.
    scroll: Option<bool>,
    /// `WITH HOLD`.
    pub(crate) hold: bool,
    /// Whether the declaring transaction has committed.
    pub(crate) committed: bool,
    /// The transaction nesting level at which the cursor was declared.
    pub(crate) level: u8,
}

fn undefined_cursor(name: &str) -> DbError {
    DbError::postgres("34000", format!("cursor \"{name}\" does not exist"))
}

/// Returns whether the server can scan a query backward, which is true for a single table, sorted
/// or not.
fn supports_backward_scan(query: &Query) -> bool {
    match &query.body {
        Body::Select(select) => {
            matches!(select.source.from, None | Some(From::Entry(_))) && select.grouping.is_none()
        }
        _ => false,
    }
}

impl Postgres {
    /// Executes `DECLARE`. It has `arguments` in the extended query protocol.
    pub(crate) fn declare(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        arguments: Option<Arguments<'_>>,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let StatementKind::Control(Control::Declare {
            name,
            scroll,
            hold,
            query,
        }) = &parsed.statement.kind
        else {
            unreachable!("the statement is a DECLARE")
        };
        let scroll = *scroll;
        let hold = *hold;
        if !hold && self.store.session(session).block == BlockState::Idle {
            return Err(errors::only_in_transaction_block("DECLARE CURSOR").into());
        }
        if self.store.session(session).cursors.contains_key(name) {
            let message = format!("cursor \"{name}\" already exists");
            return Err(DbError::postgres("42P03", message).into());
        }
        let statements = self.script(query)?;
        let statement = match &statements[..] {
            [statement] if matches!(statement.statement.kind, StatementKind::Data(_)) => {
                Rc::clone(statement)
            }
            _ => return Err(super::control::unsupported_statement("this cursor", parsed)),
        };
        let (schema, stamp) = self.store.schema_of(session);
        let bound = match arguments {
            Some(arguments) => statement.bound_plan(arguments, &schema, stamp),
            None => statement
                .planned(&[], &schema, stamp)
                .map(|planned| (planned, Vec::new())),
        };
        let Ok((planned, _)) = bound.clone() else {
            // Run the query, so that `DECLARE` blocks or fails in the same way.
            return self.run_bound(session, attempt, |_, _| bound);
        };
        let PlanKind::Query(plan) = &planned.plan.kind else {
            return Err(super::control::unsupported_statement(
                "a cursor for this statement",
                parsed,
            ));
        };
        if !plan.locks.is_empty() {
            return Err(super::control::unsupported_statement(
                "a cursor that locks rows",
                parsed,
            ));
        }
        let scroll = scroll.or_else(|| supports_backward_scan(plan).then_some(true));
        let is_lazy = self.store.session(session).block != BlockState::Idle;
        let result = match self.run_bound(session, attempt, |_, _| bound) {
            // The server raises an error in a row only when that row is fetched.
            Err(Interrupt::Error(e))
                if is_lazy && matches!(e.code.get(..2), Some("21" | "22" | "P0")) =>
            {
                let feature = "a cursor whose query fails";
                return Err(super::control::unsupported_statement(feature, parsed));
            }
            result => result?,
        };
        let level = (self.store.xact(session).levels.len() - 1) as u8;
        let cursor = Cursor {
            columns: result.columns,
            description: planned
                .description(&schema)
                .columns
                .as_deref()
                .map(Arc::from),
            rows: result.rows.iter().map(Arc::clone).collect(),
            tables: planned
                .plan
                .locks
                .iter()
                .map(|lock| lock.table.id)
                .collect(),
            position: 0,
            scroll,
            hold,
            committed: false,
            level,
        };
        let cursors = &mut self.store.session_mut(session).cursors;
        Rc::make_mut(cursors).insert(Arc::clone(name), cursor);
        Ok(QueryResult::tag("DECLARE CURSOR"))
    }

    /// Executes `FETCH` or `MOVE`.
    pub(crate) fn fetch(
        &mut self,
        session: SessionId,
        name: &str,
        direction: Direction,
        moves: bool,
    ) -> Result<QueryResult, Interrupt> {
        // The rows come from tables that `DECLARE` has locked.
        self.store.world.trace.record_shared_access();
        let cursors = &mut self.store.session_mut(session).cursors;
        let Some(cursor) = Rc::make_mut(cursors).get_mut(name) else {
            return Err(undefined_cursor(name).into());
        };
        let (rows, at) = cursor.seek(direction)?;
        cursor.position = at;
        let word = if moves { "MOVE" } else { "FETCH" };
        let count = rows.len() as u64;
        let mut result = QueryResult::tag(word);
        if !moves {
            result.columns = Arc::clone(&cursor.columns);
            result.rows = rows.into();
        }
        result.affected = count;
        Ok(result)
    }

    /// Executes `CLOSE`.
    pub(crate) fn close(
        &mut self,
        session: SessionId,
        name: Option<&str>,
    ) -> Result<QueryResult, Interrupt> {
        let cursors = Rc::make_mut(&mut self.store.session_mut(session).cursors);
        match name {
            None => {
                cursors.clear();
                Ok(QueryResult::tag("CLOSE CURSOR ALL"))
            }
            Some(name) if cursors.remove(name).is_some() => Ok(QueryResult::tag("CLOSE CURSOR")),
            Some(name) => Err(undefined_cursor(name).into()),
        }
    }
}

impl Cursor {
    /// Returns whether the server may still read `table` for this cursor.
    pub(crate) fn reads(&self, table: RelId) -> bool {
        !self.committed && self.tables.contains(&table)
    }

    /// Returns the rows that a `FETCH` produces and the new cursor position.
    fn seek(&self, direction: Direction) -> Result<(Vec<Row>, usize), DbError> {
        let count = self.rows.len();
        let one = |at: i64| {
            let at = at.clamp(0, count as i64 + 1) as usize;
            let row = at.checked_sub(1).and_then(|i| self.rows.get(i));
            (row.map(Arc::clone).into_iter().collect::<Vec<Row>>(), at)
        };
        let here = self.position as i64;
        let (rows, at) = match direction {
            Direction::Count(0) => one(here),
            Direction::Count(by) if by > 0 => {
                let end = self
                    .position
                    .saturating_add(usize::try_from(by).unwrap_or(usize::MAX));
                let rows = self
                    .rows
                    .get(self.position..end.min(count))
                    .unwrap_or_default();
                (rows.to_vec(), end.min(count + 1))
            }
            Direction::Count(by) => {
                let far = usize::try_from(by.unsigned_abs()).unwrap_or(usize::MAX);
                let end = self.position.saturating_sub(far);
                let from = end.max(1) - 1;
                let before = self.position.saturating_sub(1).min(count);
                let rows = self.rows.get(from..before).unwrap_or_default();
                (rows.iter().rev().map(Arc::clone).collect(), end)
            }
            Direction::Absolute(number) if number < 0 => one(count as i64 + 1 + number),
            Direction::Absolute(number) => one(number),
            Direction::Relative(by) => one(here.saturating_add(by)),
        };
        let back = at < self.position || matches!(direction, Direction::Count(by) if by < 0);
        match self.scroll {
            Some(false) if back => {
                let message = "cursor can only scan forward";
                Err(DbError::postgres("55000", message))
            }
            None if back => Err(DbError::unsupported(
                "a backward fetch on this cursor",
                None,
            )),
            _ => Ok((rows, at)),
        }
    }
}
