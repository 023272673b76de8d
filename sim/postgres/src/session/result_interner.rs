//! Interns query results, so that a caller that has seen a result's number need not inspect the
//! result again.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_model::QueryResult;

/// The maximum number of interned results per statement. It is small because lookup is a linear
/// search.
const MAX_RESULTS_PER_STATEMENT: usize = 8;

/// The first distinct results of each statement. Not part of the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResultInterner {
    all: Vec<QueryResult>,
    /// The indexes into `all` for each statement.
    by_statement: Vec<Vec<u32>>,
}

impl ResultInterner {
    /// Returns the number of a result, or `None` if its statement already has too many interned
    /// results.
    #[inline]
    pub(crate) fn intern(&mut self, statement: StatementId, reply: &QueryResult) -> Option<u32> {
        let at = statement.0 as usize;
        let given = self.by_statement.get(at).map_or(&[][..], Vec::as_slice);
        let known = given
            .iter()
            .find(|number| is_same(self.get(**number), reply));
        known.copied().or_else(|| self.add(at, reply))
    }

    #[cold]
    fn add(&mut self, at: usize, reply: &QueryResult) -> Option<u32> {
        if self.by_statement.len() <= at {
            self.by_statement.resize(at + 1, Vec::new());
        }
        if self.by_statement[at].len() == MAX_RESULTS_PER_STATEMENT {
            return None;
        }
        let number = self.all.len() as u32;
        self.all.push(reply.clone());
        self.by_statement[at].push(number);
        Some(number)
    }

    /// Returns the result with this number.
    pub(crate) fn get(&self, number: u32) -> &QueryResult {
        &self.all[number as usize]
    }
}

/// Like `==`, but skips the parts that both results share by pointer. Most parts of a result are
/// shared with its plan.
#[inline]
fn is_same(known: &QueryResult, reply: &QueryResult) -> bool {
    fn same<T: PartialEq + ?Sized>(a: &Arc<T>, b: &Arc<T>) -> bool {
        Arc::ptr_eq(a, b) || a == b
    }
    let QueryResult {
        columns,
        rows,
        affected,
        tag,
        notices,
    } = known;
    *affected == reply.affected
        && same(rows, &reply.rows)
        && same(tag, &reply.tag)
        && same(columns, &reply.columns)
        && same(notices, &reply.notices)
}

#[cfg(test)]
mod tests {
    use rowlock_model::{Column, Notice, Value};

    use super::*;

    /// Returns results that each differ from the first in one field. They share no memory with
    /// those from another call.
    fn replies() -> [QueryResult; 6] {
        let mut replies = [(); 6].map(|()| QueryResult::tag("SELECT"));
        replies[1].tag = "UPDATE".into();
        replies[2].affected = 1;
        replies[3].rows = [[Value::Null].into()].into();
        replies[4].columns = [Column {
            name: "a".into(),
            type_name: "int4".into(),
        }]
        .into();
        replies[5].notices = [Notice {
            severity: "NOTICE".into(),
            message: "a".into(),
        }]
        .into();
        replies
    }

    #[test]
    fn only_equal_results_share_a_number() {
        let mut known = ResultInterner::default();
        for _ in 0..2 {
            for (number, reply) in (0..).zip(replies()) {
                assert_eq!(known.intern(StatementId(3), &reply), Some(number));
                assert_eq!(*known.get(number), reply);
            }
        }
    }

    #[test]
    fn result_limit_is_per_statement() {
        let mut known = ResultInterner::default();
        let reply = |affected| QueryResult {
            affected,
            ..QueryResult::default()
        };
        let numbered = (0..100).filter_map(|n| known.intern(StatementId(0), &reply(n)));
        assert_eq!(numbered.count(), MAX_RESULTS_PER_STATEMENT);
        assert!(known.intern(StatementId(1), &reply(99)).is_some());
    }
}
