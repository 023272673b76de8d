//! Evaluates materialized common table expressions.
//!
//! Evaluation is pull-based: a CTE produces a row when its first reader asks for one, so its locks
//! and writes are interleaved with the reader's work. A CTE with more than one reader runs to
//! completion when first read. A data-modifying CTE runs to completion even if it is never read.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::{interrupt, stack};
use rowlock_model::Row;
use rowlock_sql_postgres::plan::query::{Cte, CteBody, CteId};

use super::bound::OuterScope;
use super::order::GroupKey;
use super::select::RowSink;
use super::{Exec, Flow, Stop};

/// The evaluation state of a common table expression.
#[derive(Clone, Debug, Default)]
pub(super) enum CteState {
    /// The query that defines it is not running.
    #[default]
    Closed,
    /// Not read yet. Holds the number of levels that enclose the defining query.
    Unread(usize),
    /// Fully evaluated, with its rows.
    Rows(Rc<[Row]>),
    /// Streamed to its only reader. If the reader stopped early, the remaining rows were not
    /// computed.
    Consumed,
}

impl Exec<'_> {
    /// Marks the CTEs of a query that is starting as unread.
    pub(super) fn open_ctes(&mut self, with: &[Cte], outer: OuterScope<'_>) {
        for cte in with {
            let index = cte.id.0 as usize;
            if self.ctes.len() <= index {
                self.ctes.resize(index + 1, CteState::Closed);
            }
            self.ctes[index] = CteState::Unread(outer.depth());
        }
    }

    /// Runs the data-modifying CTEs of `with` that have not been read, in reverse order.
    pub(super) fn finish_ctes(&mut self, with: &[Cte], outer: OuterScope<'_>) -> Result<(), Stop> {
        for cte in with.iter().rev() {
            if matches!(cte.body, CteBody::Write(_))
                && matches!(self.ctes[cte.id.0 as usize], CteState::Unread(_))
            {
                let scope = outer.scope();
                self.cte_body(cte, OuterScope::nested_in(&scope), &mut |_, _| {
                    Ok(Flow::Continue)
                })?;
                self.ctes[cte.id.0 as usize] = CteState::Consumed;
            }
        }
        Ok(())
    }

    /// Passes the rows of a common table expression to `sink`, a reader in the scope `outer`.
    pub(super) fn cte_rows(
        &mut self,
        id: CteId,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        let index = id.0 as usize;
        let depth = match &self.ctes[index] {
            CteState::Rows(rows) => {
                let rows = Rc::clone(rows);
                for row in rows.iter() {
                    if sink(self, Row::clone(row))? == Flow::Done {
                        return Ok(Flow::Done);
                    }
                }
                return Ok(Flow::Continue);
            }
            CteState::Unread(depth) => *depth,
            CteState::Closed | CteState::Consumed => {
                unreachable!("a common table expression is read while it is unavailable: {id:?}")
            }
        };
        let cte = Arc::clone(&self.info.ctes[index]);
        // The reader may be nested more deeply than the defining query.
        let mut defining = outer;
        for _ in depth..outer.depth() {
            defining.outer = defining.outer.and_then(|scope| scope.outer);
        }
        let scope = defining.scope();
        let inside = OuterScope::nested_in(&scope);
        if let CteBody::Recursive { first, next, all } = &cte.body {
            let rows = self.recursive_rows(index, first, next, *all, inside)?;
            self.ctes[index] = CteState::Rows(rows);
            return self.cte_rows(id, outer, sink);
        }
        if self.info.readers[index] > 1 {
            let mut rows = Vec::new();
            self.cte_body(&cte, inside, &mut |_, row| {
                rows.push(row);
                Ok(Flow::Continue)
            })?;
            self.ctes[index] = CteState::Rows(rows.into());
            return self.cte_rows(id, outer, sink);
        }
        // The only reader may rescan (as the inner side of a join), so keep the rows.
        let writes = matches!(cte.body, CteBody::Write(_));
        let mut rows = Vec::new();
        let mut reader_done = false;
        self.cte_body(&cte, inside, &mut |exec, row| {
            rows.push(Row::clone(&row));
            if !reader_done && stack::grow(|| sink(exec, row))? == Flow::Done {
                reader_done = true;
            }
            Ok(if reader_done && !writes {
                Flow::Done
            } else {
                Flow::Continue
            })
        })?;
        self.ctes[index] = if reader_done && !writes {
            CteState::Consumed
        } else {
            CteState::Rows(rows.into())
        };
        Ok(if reader_done {
            Flow::Done
        } else {
            Flow::Continue
        })
    }

    fn cte_body(
        &mut self,
        cte: &Cte,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        match &cte.body {
            CteBody::Query(query) => self.query(query, outer, sink),
            CteBody::Write(write) => self.write(write, outer, sink).map(|_| Flow::Continue),
            CteBody::Recursive { .. } => {
                unreachable!("recursive CTEs are evaluated by recursive_rows")
            }
        }
    }

    fn recursive_rows(
        &mut self,
        index: usize,
        first: &rowlock_sql_postgres::plan::query::Query,
        next: &rowlock_sql_postgres::plan::query::Query,
        all: bool,
        outer: OuterScope<'_>,
    ) -> Result<Rc<[Row]>, Stop> {
        let mut seen = std::collections::BTreeSet::new();
        let mut fresh = |rows: Vec<Row>| -> Vec<Row> {
            if all {
                return rows;
            }
            rows.into_iter()
                .filter(|row| seen.insert(GroupKey::of_output(row, first)))
                .collect()
        };
        let mut round = fresh(self.all_rows(first, outer)?);
        let mut rows = round.clone();
        let mut total = interrupt::RunningTotal::default();
        while !round.is_empty() {
            total.add(round.iter().map(|row| interrupt::size_of_row(row)).sum())?;
            self.ctes[index] = CteState::Rows(round.into());
            round = fresh(self.all_rows(next, outer)?);
            rows.extend(round.iter().cloned());
        }
        Ok(rows.into())
    }
}
