//! The [known differences](rowlock_engine::difference) from PostgreSQL that can hide a violation.
//!
//! The code that tests a condition refers to its difference by name. `exec/limit.rs` has the
//! conditions on `LIMIT`, and `lock/differences.rs` those on table locks.

use rowlock_engine::difference::KnownDifference;

/// The known differences from PostgreSQL that a check announces in a note.
pub static KNOWN_DIFFERENCES: &[&KnownDifference] = &[
    &SPACE_REUSE,
    &ORDER_OF_TIES,
    &STOPPED_CLOCK,
    &LOCKS_AFTER_ERROR,
    &CONCURRENT_UNIQUE_INDEX,
    &GRANT_DURING_ALTER,
    &GENERIC_PLAN,
    &UNCHECKED_VALUES,
    &EXTENSION_INDEX_ORDER,
];

pub(crate) static SPACE_REUSE: KnownDifference = KnownDifference {
    name: "Reuse of space",
    description: "The server stores new rows and versions in the space of dead ones, once `VACUUM` or \
        page pruning has freed it. The simulator always appends them, so a scan may find another \
        row first.",
    condition: "its `LIMIT` or `OFFSET` has no `ORDER BY` and chooses among different rows of \
        tables, joins or simple views, and a process updates or deletes a row of one of those tables",
    note: "may find other rows on a real server, where new rows reuse the space of dead ones; give \
        the LIMIT an ORDER BY with a unique column",
    can_cause_false_alarm: false,
};

pub(crate) static ORDER_OF_TIES: KnownDifference = KnownDifference {
    name: "Order of ties",
    description: "Rows with equal sort keys are tried forward and reversed. The server may return \
        them in any order.",
    condition: "its `LIMIT` or `OFFSET` chooses among three or more different rows that tie, or \
        follows a join of more than 10,000 pairs of rows",
    note: "may find other rows on a real server, because only two orders of rows with equal sort \
        keys are checked; add a unique column to the ORDER BY",
    can_cause_false_alarm: false,
};

pub(crate) static STOPPED_CLOCK: KnownDifference = KnownDifference {
    name: "Stopped clock",
    description: "Each stored `now()` advances the simulated clock by a microsecond, but at most 12 \
        times between two clock advances. After that, `stored_at < now()` is false for new rows. \
        The clock of external programs does not stop.",
    condition: "it stores the time after those ticks are used up, even in the setup",
    note: "can store the time so often that the simulated clock stops; later statements then see \
        the same `now()`, unlike on a real server",
    can_cause_false_alarm: false,
};

pub(crate) static LOCKS_AFTER_ERROR: KnownDifference = KnownDifference {
    name: "Locks of a failed statement",
    description: "In the simulator, a statement that fails releases its locks in the same step. On \
        the server they remain for an instant.",
    condition: "it locks rows with `NOWAIT` or `SKIP LOCKED`, and an update of that table fails \
        with a unique violation",
    note: "may, on a real server, find a row still locked by an UPDATE that is about to fail, \
        which is not checked",
    can_cause_false_alarm: false,
};

pub(crate) static CONCURRENT_UNIQUE_INDEX: KnownDifference = KnownDifference {
    name: "Concurrent build of a unique index",
    description: "After its first wait, `CREATE UNIQUE INDEX CONCURRENTLY` makes the server reject \
        new duplicates. The simulator accepts them, and the build fails instead.",
    condition: "its build fails on a duplicate that was committed during its second wait",
    note: "can fail on a duplicate key where a real server may instead reject the statement that \
        writes the key",
    can_cause_false_alarm: false,
};

pub(crate) static GRANT_DURING_ALTER: KnownDifference = KnownDifference {
    name: "Privileges during a schema change",
    description: "On the server, `GRANT` and `REVOKE` wait for an uncommitted `ALTER TABLE` that \
        has changed the table's row in `pg_class`, and can then fail with XX000. In the simulator \
        they do not conflict.",
    condition: "it changes the privileges on a table that a process alters",
    note: "may wait or fail on a real server during an ALTER TABLE of the same table, which is not \
        checked",
    can_cause_false_alarm: false,
};

pub(crate) static GENERIC_PLAN: KnownDifference = KnownDifference {
    name: "Generic plans",
    description: "After five executions, the server may switch a cached statement to a generic plan, \
        which also locks the partitions that its parameters exclude. The simulator always plans \
        with their values.",
    condition: "it can be cached, its parameters or variables exclude a partition, and a process \
        locks that partition in a conflicting mode without so locking its parent",
    note: "may lock every partition on a real server after running several times as a prepared \
        statement, and then conflict with the lock on another partition, which is not checked",
    can_cause_false_alarm: false,
};

pub(crate) static UNCHECKED_VALUES: KnownDifference = KnownDifference {
    name: "Unchecked values",
    description: "The simulator keeps the values of some types, such as `tsvector`, `cube` and \
        `halfvec`, as they were written. The server may reject, reformat or round them.",
    condition: "it stores such a value, even in the setup",
    note: "may fail or store another value on a real server, because a value of an unmodeled type \
        is kept as it was written, without being checked",
    can_cause_false_alarm: true,
};

pub(crate) static EXTENSION_INDEX_ORDER: KnownDifference = KnownDifference {
    name: "Indexes with a key of unknown order",
    description: "The simulator does not know the order of a type such as `ltree`, so it never scans \
        an index on `(state, path)`. The server may search that index by `state`.",
    condition: "it scans several rows of a table, and an index of that table has both a key \
        of such a type and a key of an ordinary type",
    note: "may find rows in another order on a real server, through an index that includes a column \
        of an unmodeled type, which is not checked",
    can_cause_false_alarm: false,
};
