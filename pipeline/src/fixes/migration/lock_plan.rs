//! The table locks that a migration should take first, and their order.
//!
//! Each deadlock shows two tables that a request locks in a certain order. The plan starts with the
//! tables of the original deadlock. If a search with the plan finds another deadlock, its tables
//! are added. The plan therefore has only the tables and lock modes that conflict with some
//! request.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Row;
use rowlock_model::inspection::{LockEntry, ServerState, Trace};
use rowlock_model::schedule::SessionId;
use rowlock_model::table_lock::TableLockMode;

/// Lists each partition and its parent on PostgreSQL, named as in a [`LockEntry`].
pub(super) const PARTITIONS: &str = "\
    SELECT concat(nullif(cn.nspname, 'public') || '.', c.relname), \
        concat(nullif(pn.nspname, 'public') || '.', p.relname) \
    FROM pg_inherits \
    JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace cn ON cn.oid = c.relnamespace \
    JOIN pg_class p ON p.oid = inhparent JOIN pg_namespace pn ON pn.oid = p.relnamespace";

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LockPlan {
    /// The parent of each partition.
    parents: BTreeMap<String, String>,
    /// The tables with their modes, in the order in which they were added.
    locks: Vec<(String, TableLockMode)>,
    /// Pairs of tables of which a request locks the first before the second.
    precedences: BTreeSet<(String, String)>,
}

/// Returns the table that a table lock is on or, for a PostgreSQL row lock, the table of the row.
/// Returns `None` for other locks.
pub(super) fn table_of(lock: &LockEntry) -> Option<&str> {
    match TableLockMode::of(lock) {
        Some(_) => Some(&lock.object),
        None if lock.kind == "row" => Some(lock.object.rsplit_once(' ')?.0),
        None => None,
    }
}

/// Returns the weakest mode that covers those which a session holds or has requested on a table.
fn mode_of(state: &ServerState, session: SessionId, table: &str) -> Option<TableLockMode> {
    let locks = state.locks.iter();
    let own = locks.filter(|lock| lock.session == Some(session) && lock.object == table);
    own.filter_map(TableLockMode::of)
        .reduce(TableLockMode::join)
}

impl LockPlan {
    /// Creates an empty plan from the result of [`PARTITIONS`].
    pub(super) fn new(partitions: &[Row]) -> LockPlan {
        let pair = |row: &Row| Some((row.first()?.to_string(), row.get(1)?.to_string()));
        LockPlan {
            parents: partitions.iter().filter_map(pair).collect(),
            ..LockPlan::default()
        }
    }

    /// Returns the topmost parent of `table` if it is a partition, and otherwise `table` itself.
    /// The parent must be locked, because requests with other values use other partitions, and a
    /// lock on the parent applies to all of them.
    fn root(&self, table: &str) -> String {
        match self.parents.get(table) {
            Some(parent) => self.root(parent),
            None => table.to_owned(),
        }
    }

    /// Extends the plan with the deadlock in `trace`. Adds the table that the session `migration`
    /// waits for and the table on which it blocks a request, and records that the request locks
    /// them in that order. Returns whether the plan changed.
    pub(super) fn add_deadlock(&mut self, trace: &Trace, migration: SessionId) -> bool {
        let known = self.clone();
        let mut awaited = None;
        let mut held_up = None;
        for wait in trace.waits() {
            let Some(lock) = wait.obstacle else {
                continue;
            };
            let state = wait.state;
            let own = table_of(lock).and_then(|t| Some((t, mode_of(state, migration, t)?)));
            let Some((table, own)) = own else {
                continue;
            };
            if wait.waiter == migration {
                // If the migration waits for a row lock, its table lock must be strong enough to
                // block the session that locks that row.
                let theirs =
                    TableLockMode::of(lock).or_else(|| mode_of(state, wait.blocker, table));
                let mode = theirs.map_or(own, |theirs| own.blocking(theirs));
                awaited = Some((self.root(table), mode));
            } else if wait.blocker == migration && TableLockMode::of(lock).is_some() {
                held_up = Some((self.root(table), own));
            }
        }
        for (table, mode) in awaited.iter().chain(&held_up) {
            match self.locks.iter_mut().find(|(name, _)| name == table) {
                Some((_, known)) => *known = known.join(*mode),
                None => self.locks.push((table.clone(), *mode)),
            }
        }
        if let Some(((first, _), (second, _))) = awaited.zip(held_up)
            && first != second
        {
            self.precedences.insert((first, second));
        }
        *self != known
    }

    /// Returns whether `session` holds or has requested a lock on any table of the plan.
    pub(super) fn is_touched_by(&self, session: SessionId, state: &ServerState) -> bool {
        let locks = state.locks.iter();
        let own = locks.filter(|lock| lock.session == Some(session));
        let mut roots = own.filter_map(table_of).map(|table| self.root(table));
        roots.any(|root| self.locks.iter().any(|(table, _)| *table == root))
    }

    /// Returns the locks in any order.
    pub(super) fn locks(&self) -> &[(String, TableLockMode)] {
        &self.locks
    }

    /// Returns the locks in the order in which the application's requests lock those tables.
    /// Returns `None` if different requests use contradictory orders.
    pub(super) fn in_order(&self) -> Option<Vec<(String, TableLockMode)>> {
        let mut left = self.locks.clone();
        let mut sorted = Vec::new();
        while !left.is_empty() {
            let is_next = |(table, _): &(String, TableLockMode)| {
                let mut pairs = self.precedences.iter();
                !pairs.any(|(first, second)| {
                    second == table && left.iter().any(|(other, _)| other == first)
                })
            };
            let next = left.iter().position(is_next)?;
            sorted.push(left.remove(next));
        }
        Some(sorted)
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::cause::Fact;

    use super::*;

    const MIGRATION: SessionId = SessionId(0);
    const REQUEST: SessionId = SessionId(1);

    /// Returns a deadlock with these locks (session, object, mode, whether granted). The request waits for
    /// the first of them, and the migration for the second.
    fn deadlock(locks: &[(SessionId, &str, &str, bool)]) -> Trace {
        let entry = |&(session, object, mode, is_granted): &(_, &str, &str, _)| LockEntry {
            session: Some(session),
            kind: if object.contains(' ') {
                "row"
            } else {
                "relation"
            }
            .into(),
            object: object.into(),
            mode: mode.into(),
            is_granted,
            range: None,
        };
        let wait = |waiter, blocker, lock| Fact::Waits {
            state: 0,
            waiter,
            step: 0,
            blocker,
            held: Some((0, lock)),
        };
        let mut trace = Trace::default();
        trace.states.push(ServerState {
            locks: locks.iter().map(entry).collect(),
            ..ServerState::default()
        });
        trace.cause.facts = vec![wait(REQUEST, MIGRATION, 0), wait(MIGRATION, REQUEST, 1)];
        trace
    }

    /// The migration has altered `held`, and waits to add a foreign key to `awaited`.
    fn crossing(held: &str, awaited: &str) -> Trace {
        deadlock(&[
            (MIGRATION, held, "AccessExclusiveLock", true),
            (REQUEST, awaited, "RowExclusiveLock", true),
            (MIGRATION, awaited, "ShareRowExclusiveLock", false),
        ])
    }

    fn text(plan: &LockPlan) -> Option<String> {
        let locks = plan.in_order()?.into_iter();
        let locks = locks.map(|(table, mode)| format!("{table} {}", mode.keywords().unwrap()));
        Some(Vec::from_iter(locks).join(", "))
    }

    #[test]
    fn each_deadlock_refines_the_order_until_the_requests_contradict_each_other() {
        let mut plan = LockPlan::default();
        assert!(plan.add_deadlock(&crossing("c", "b"), MIGRATION));
        let two = "b SHARE ROW EXCLUSIVE, c ACCESS EXCLUSIVE";
        assert_eq!(text(&plan).as_deref(), Some(two));
        assert!(!plan.add_deadlock(&crossing("c", "b"), MIGRATION));
        assert!(plan.add_deadlock(&crossing("b", "a"), MIGRATION));
        let three = "a SHARE ROW EXCLUSIVE, b ACCESS EXCLUSIVE, c ACCESS EXCLUSIVE";
        assert_eq!(text(&plan).as_deref(), Some(three));
        assert!(plan.add_deadlock(&crossing("a", "c"), MIGRATION));
        assert_eq!(text(&plan), None);
    }

    #[test]
    fn a_partition_is_locked_through_its_root() {
        let mut plan = LockPlan::default();
        let parents = [("a_1_1", "a_1"), ("a_1", "a")];
        plan.parents
            .extend(parents.map(|(a, b)| (a.to_owned(), b.to_owned())));
        plan.add_deadlock(&crossing("b", "a_1_1"), MIGRATION);
        let expected = "a SHARE ROW EXCLUSIVE, b ACCESS EXCLUSIVE";
        assert_eq!(text(&plan).as_deref(), Some(expected));
    }

    #[test]
    fn a_wait_for_a_row_takes_a_mode_that_keeps_its_holder_out_of_the_table() {
        let mut plan = LockPlan::default();
        let trace = deadlock(&[
            (MIGRATION, "b", "AccessExclusiveLock", true),
            (REQUEST, "a (0,1)", "No Key Update", true),
            (REQUEST, "a", "RowExclusiveLock", true),
            (MIGRATION, "a", "RowExclusiveLock", true),
        ]);
        plan.add_deadlock(&trace, MIGRATION);
        let expected = "a SHARE ROW EXCLUSIVE, b ACCESS EXCLUSIVE";
        assert_eq!(text(&plan).as_deref(), Some(expected));
    }
}
