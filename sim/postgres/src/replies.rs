//! Replies by number: whoever has seen a number before need not look at the reply again.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_model::Reply;

/// Of one statement no more replies than this are numbered: they are compared one by one.
const MOST_OF_ONE: usize = 8;

/// The first replies that each statement has given. They are no part of the state.
#[derive(Clone, Debug, Default)]
pub(super) struct Replies {
    all: Vec<Reply>,
    /// Places in `all`, by statement.
    given: Vec<Vec<u32>>,
}

impl Replies {
    /// The number of a reply, unless its statement has given too many others.
    #[inline]
    pub(super) fn number(&mut self, statement: StatementId, reply: &Reply) -> Option<u32> {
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
    pub(super) fn get(&self, number: u32) -> &Reply {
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
