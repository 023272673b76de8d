//! Replies by number: whoever has seen a number before need not look at the reply again.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_model::Reply;

/// Of one statement no more replies than this are numbered: they are compared one by one.
const MOST_OF_ONE: usize = 8;

/// The first replies that each statement has given. They are no part of the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replies {
    all: Vec<Reply>,
    /// Places in `all`, by statement.
    given: Vec<Vec<u32>>,
}

impl Replies {
    /// The number of a reply, unless its statement has given too many others.
    #[inline]
    pub(crate) fn number(&mut self, statement: StatementId, reply: &Reply) -> Option<u32> {
        let at = statement.0 as usize;
        let given = self.given.get(at).map_or(&[][..], Vec::as_slice);
        let known = given
            .iter()
            .find(|number| is_same(self.get(**number), reply));
        known.copied().or_else(|| self.add(at, reply))
    }

    #[cold]
    fn add(&mut self, at: usize, reply: &Reply) -> Option<u32> {
        if self.given.len() <= at {
            self.given.resize(at + 1, Vec::new());
        }
        if self.given[at].len() == MOST_OF_ONE {
            return None;
        }
        let number = self.all.len() as u32;
        self.all.push(reply.clone());
        self.given[at].push(number);
        Some(number)
    }

    /// The reply that has this number.
    pub(crate) fn get(&self, number: u32) -> &Reply {
        &self.all[number as usize]
    }
}

/// As `==`, without reading what both share: most parts of a reply are those of its plan.
#[inline]
fn is_same(known: &Reply, reply: &Reply) -> bool {
    fn same<T: PartialEq + ?Sized>(a: &Arc<T>, b: &Arc<T>) -> bool {
        Arc::ptr_eq(a, b) || a == b
    }
    let Reply {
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

    /// Replies of which each differs from the first in one part. They share no memory with those of another call.
    fn replies() -> [Reply; 6] {
        let mut replies = [(); 6].map(|()| Reply::tag("SELECT"));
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
    fn equal_replies_have_one_number_and_no_others() {
        let mut known = Replies::default();
        for _ in 0..2 {
            for (number, reply) in (0..).zip(replies()) {
                assert_eq!(known.number(StatementId(3), &reply), Some(number));
                assert_eq!(*known.get(number), reply);
            }
        }
    }

    #[test]
    fn a_statement_with_many_replies_takes_no_numbers_from_others() {
        let mut known = Replies::default();
        let reply = |affected| Reply {
            affected,
            ..Reply::default()
        };
        let numbered = (0..100).filter_map(|n| known.number(StatementId(0), &reply(n)));
        assert_eq!(numbered.count(), MOST_OF_ONE);
        assert!(known.number(StatementId(1), &reply(99)).is_some());
    }
}
