//! The expressions of a scan predicate.
//!
//! The trace of a polling worker has the same scan many thousands of times, each time with other parameters or
//! another `now()`. Its predicates share one copy of the expressions, which can contain whole subqueries.

use std::cell::RefCell;
use std::fmt;
use std::hash::Hash;
use std::rc::{Rc, Weak};

use rowlock_engine::world::Digest;
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::query::{Conjunct, Source};
use rustc_hash::FxHashMap;

use super::ScanState;

/// The number of entries at which [`KNOWN`] is emptied. That only ends the sharing with earlier predicates.
const KNOWN_MAX: usize = 1 << 10;

thread_local! {
    /// The latest conditions by their digests. This is a cache, and no part of a server's state.
    static KNOWN: RefCell<FxHashMap<u128, Weak<Conditions>>> = RefCell::default();
}

/// The conditions that read the rows of one scan.
pub(super) struct Conditions {
    /// The conditions that a row must satisfy to affect the result.
    pub(super) tests: Vec<Expr>,
    /// The other conditions that read the row, such as those of later joins.
    pub(super) others: Vec<Expr>,
    /// Identifies both lists.
    digest: u128,
}

impl Conditions {
    pub(super) fn of(source: &Source, search: &ScanState) -> Rc<Conditions> {
        let here = 1u64 << search.entry;
        let (mut tests, mut others) = source.split_conditions(search.entry);
        others.extend(tests.extract_if(.., |c| c.uses & !(search.bound_entries | here) != 0));
        let [tests, others] = [tests, others].map(|all: Vec<&Conjunct>| {
            let local = all.into_iter().filter(|c| c.uses & here != 0);
            Vec::from_iter(local.map(|c| &c.expr))
        });
        let mut digest = Digest::new(0);
        format!("{tests:?} {others:?}").hash(&mut digest);
        let digest = digest.finish128();
        KNOWN.with_borrow_mut(|known| {
            if let Some(shared) = known.get(&digest).and_then(Weak::upgrade) {
                return shared;
            }
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
            let conditions = Rc::new(Conditions {
                tests: tests.into_iter().cloned().collect(),
                others: others.into_iter().cloned().collect(),
                digest,
            });
            known.insert(digest, Rc::downgrade(&conditions));
            conditions
        })
    }
}

/// This text is a part of the identity of a predicate.
impl fmt::Debug for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Conditions({:032x})", self.digest)
    }
}
