//! The [known differences](rowlock_engine::difference) from MySQL and MariaDB that can hide a
//! violation.
//!
//! The code that tests a condition refers to its difference by name. `optimizer/difference.rs` has
//! the conditions on query plans.

use rowlock_engine::difference::KnownDifference;

/// The known differences from MySQL and MariaDB that a check announces in a note. By default, each
/// also makes a pass `incomplete`.
pub static KNOWN_DIFFERENCES: &[&KnownDifference] = &[
    &ORDER_OF_TIES,
    &LARGE_JOIN,
    &SUBQUERY_FIRST,
    &LOCKING_DERIVED_TABLE,
    &PREFIX_INDEX,
    &COVERING_PREFIX,
    &SEMIJOIN_KEEPS_LOCKS,
    &TIME_OF_DETECTION,
    &AUTO_INC_DEADLOCK,
];

pub(crate) static ORDER_OF_TIES: KnownDifference = KnownDifference {
    name: "Order of ties",
    description: "Rows with equal sort keys are tried in the server's usual order, in scan order, \
        reversed, and rotated by up to eight rows. The server may return them in any order.",
    condition: "its `LIMIT` follows a sort, and chooses several of three or more different rows that \
        tie, or one of more than ten",
    note: "may find other rows on a real server, because not all orders of rows with equal sort \
        keys are checked; add a unique column to the ORDER BY",
    can_cause_false_alarm: false,
};

pub(crate) static LARGE_JOIN: KnownDifference = KnownDifference {
    name: "Joins of three or more tables",
    description: "The simulator orders such a join by the kinds of access, not by costs, and tries no \
        other order.",
    condition: "it locks rows in such a join, the order is not fixed, and the first table is not \
        read by a unique key",
    note: "may lock other rows on a real server, because only one order of a join of three or more \
        tables is checked; STRAIGHT_JOIN fixes the order",
    can_cause_false_alarm: false,
};

pub(crate) static SUBQUERY_FIRST: KnownDifference = KnownDifference {
    name: "Semijoins that start with the subquery",
    description: "The simulator reads all rows of the subquery before it looks up the first one, \
        whereas the server alternates. The locks are the same, but not their order.",
    condition: "it has such a plan and locks the rows of both tables, the subquery is not a \
        lookup by a unique key, and its table has several rows and is written or locked exclusively",
    note: "may lock the rows of the subquery and of the outer table in another order on a real \
        server, so a deadlock can be missed",
    can_cause_false_alarm: false,
};

pub(crate) static LOCKING_DERIVED_TABLE: KnownDifference = KnownDifference {
    name: "Joins with a locking derived table (MySQL)",
    description: "At READ COMMITTED, the server can materialize the derived table of \
        `UPDATE t JOIN (SELECT .. FOR UPDATE)` before it holds a row of `t`, although `t` comes \
        first in the join.",
    condition: "it is such a write below REPEATABLE READ, and the derived table does not come first",
    note: "may lock the rows of the derived table earlier on a real server, so a deadlock can be \
        missed",
    can_cause_false_alarm: false,
};

pub(crate) static PREFIX_INDEX: KnownDifference = KnownDifference {
    name: "Prefix indexes (MySQL 8.4)",
    description: "If a value in the condition is longer than the prefix, the server can scan the whole \
        table instead of a range of the index (observed on 8.4.2). The simulator uses the index.",
    condition: "it locks the rows that it finds through an index such as `KEY (url(10))`",
    note: "may lock the whole table on a real server, which does not use a prefix index for a value \
        that is longer than the prefix",
    can_cause_false_alarm: false,
};

pub(crate) static COVERING_PREFIX: KnownDifference = KnownDifference {
    name: "Shared locks through a prefix index (MariaDB)",
    description: "If a value is shorter than the prefix, the server reads it from the index and does not \
        lock its row. The simulator always locks the row.",
    condition: "it takes shared locks through such an index, reads only the columns of that index and the \
        primary key, and the table is written or locked exclusively",
    note: "may lock only the entries of a prefix index on a real server, so that others can still change \
        the rows; use FOR UPDATE",
    can_cause_false_alarm: false,
};

pub(crate) static SEMIJOIN_KEEPS_LOCKS: KnownDifference = KnownDifference {
    name: "Semijoins at READ COMMITTED (MySQL, MariaDB 11.8)",
    description: "On the server, an `UPDATE` with `IN (SELECT ..)` or `EXISTS` can wait for rows \
        that do not match, and keep their locks. The simulator skips or releases them.",
    condition: "it is such an update below REPEATABLE READ, and not one by a unique key",
    note: "may keep locks on rows that do not match on a real server, so a deadlock can be missed",
    can_cause_false_alarm: false,
};

pub(crate) static TIME_OF_DETECTION: KnownDifference = KnownDifference {
    name: "Time of detection (MySQL)",
    description: "The server tracks the blocker whose lock structure is newest, and the simulator \
        the one whose lock is newest. It may detect the same deadlock earlier or later.",
    condition: "it completes a deadlock in which a transaction waits for the granted locks of \
        several others",
    note: "can deadlock among three or more transactions, which a real server may detect earlier \
        or later",
    can_cause_false_alarm: false,
};

pub(crate) static AUTO_INC_DEADLOCK: KnownDifference = KnownDifference {
    name: "AUTO-INC lock (MariaDB)",
    description: "If a deadlock's victim was only queued for this lock, the server can miss the \
        cycle that remains, and its members wait for their timeout. The simulator detects it.",
    condition: "it completes a deadlock of three or more transactions whose victim waits for this \
        lock",
    note: "can deadlock on the AUTO-INC lock, where a real server may wait for the lock timeout \
        instead",
    can_cause_false_alarm: false,
};
