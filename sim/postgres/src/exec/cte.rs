//! Common table expressions that are computed once.
//!
//! The reader pulls: a CTE yields a row when its first reader asks for one, so that what it locks or
//! writes happens in step with what the reader does with it. With more than one reader it is computed
//! to its end when first read. Data-modifying ones run to their end even if nobody reads them.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Row;

use super::bound::OuterScope;
use super::order::GroupKey;
use super::select::RowSink;
use super::{Exec, Flow, Stop};
use rowlock_sql_postgres::plan::query::{Cte, CteBody, CteId};

/// How far a common table expression is.
#[derive(Clone, Debug, Default)]
pub(super) enum CteState {
    /// The query that holds it is not running.
    #[default]
    Closed,
    /// Not read yet. The number of levels around the query that holds it.
    Unread(usize),
    /// Its rows.
    Rows(Rc<[Row]>),
    /// It went to its only reader; if the reader stopped early, the rest was not computed.
    Consumed,
}

impl Exec<'_> {
    /// A query begins: what its `WITH` names is not read yet.
    pub(super) fn open_ctes(&mut self, with: &[Cte], outer: OuterScope<'_>) {
        for cte in with {
            let index = cte.id.0 as usize;
            if self.ctes.len() <= index {
                self.ctes.resize(index + 1, CteState::Closed);
            }
            self.ctes[index] = CteState::Unread(outer.depth());
        }
    }

    /// Runs the data-modifying expressions of `with` that nobody has read, the last one first.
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

    /// Gives the rows of a common table expression to a reader at `around`.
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
                unreachable!("a common table expression is read out of place: {id:?}")
            }
        };
        let cte = Arc::clone(&self.info.ctes[index]);
        // The reader may stand deeper than the query that holds the expression.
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
        // The only reader may read again (an inner side of a join): its rows are kept.
        let writes = matches!(cte.body, CteBody::Write(_));
        let mut rows = Vec::new();
        let mut reader_done = false;
        self.cte_body(&cte, inside, &mut |exec, row| {
            rows.push(Row::clone(&row));
            if !reader_done && sink(exec, row)? == Flow::Done {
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
            CteBody::Recursive { .. } => unreachable!("computed by its own rule"),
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
                .filter(|row| seen.insert(GroupKey(row.to_vec())))
                .collect()
        };
        let mut round = fresh(self.all_rows(first, outer)?);
        let mut rows = round.clone();
        while !round.is_empty() {
            self.ctes[index] = CteState::Rows(round.into());
            round = fresh(self.all_rows(next, outer)?);
            rows.extend(round.iter().cloned());
        }
        Ok(rows.into())
    }
}
