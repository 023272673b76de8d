//! The [gates](super::gate) between the index entries of a row, on PostgreSQL.
//!
//! The server adds a row to the indexes of its table in the order of their OIDs. The gate is the
//! predicate of a partial index that stays empty. To place it before an index, that index and all
//! later ones are rebuilt, which gives them new OIDs.
//!
//! The server calls nothing that could wait between adding the entry of an exclusion constraint and
//! checking it. A deferrable copy of the constraint therefore precedes the gate: the paused row has
//! an entry in the copy, for which other statements wait at their end, and the constraint itself is
//! checked after the gate.

use rowlock_model::preemption::{PointKind, PreemptionPoint};

/// Returns whether `point` lies before an index entry or an exclusion check. A statement is paused
/// at such a point by the predicate of a partial index.
pub(super) fn supports(point: &PreemptionPoint) -> bool {
    matches!(
        point.kind,
        PointKind::IndexEntry | PointKind::ExclusionCheck
    )
}

/// A query that generates the statements which add a pause point named `$2` before a row is added
/// to the index `$1`. If `$3` is true, the pause is instead before the check of that exclusion
/// constraint. Each generated statement must run in a transaction of its own.
///
/// The pause happens in the predicate of an added partial index. The predicate must refer to a
/// column, or PostgreSQL would evaluate it only once. A column that is already indexed is
/// preferred, so that the new index does not prevent any heap-only tuple (HOT) update.
pub(super) const STATEMENTS: &str = "
WITH target AS (
    SELECT i.indrelid, i.indexrelid, 'rowlock_copy_' || md5(c.relname) AS copy,
        'rowlock_gate_' || md5($2::text) AS gate
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
    WHERE c.relname = $1 AND c.relkind = 'i'
), indexes AS (
    SELECT t.*, i.indexrelid AS id, c.relname, pg_get_constraintdef(x.oid) AS exclusion
    FROM target t JOIN pg_index i ON i.indrelid = t.indrelid AND i.indisvalid
    JOIN pg_class c ON c.oid = i.indexrelid
    LEFT JOIN pg_constraint x ON x.conindid = i.indexrelid AND x.contype = 'x'
)
SELECT statement FROM (
    SELECT 1 AS phase, id, format('ALTER TABLE %s ADD CONSTRAINT %I %s DEFERRABLE',
        indrelid::regclass, copy, exclusion) AS statement
    FROM indexes WHERE $3::boolean AND id = indexrelid AND exclusion IS NOT NULL
    UNION ALL
    SELECT 2, indexrelid, format('CREATE INDEX %I ON %s ((1)) WHERE rowlock_gate.entry(%L, %I)',
        gate, indrelid::regclass, $2::text, (
            SELECT attname FROM pg_attribute
            WHERE attrelid = t.indrelid AND attnum > 0 AND NOT attisdropped
            ORDER BY NOT EXISTS (
                SELECT FROM pg_index WHERE indrelid = attrelid AND attnum = ANY (indkey)), attnum
            LIMIT 1))
    FROM target t
    UNION ALL
    SELECT 3, id, CASE WHEN exclusion IS NULL
        THEN format('REINDEX INDEX CONCURRENTLY %s', id::regclass)
        ELSE format('ALTER TABLE %1$s DROP CONSTRAINT %2$I, ADD CONSTRAINT %2$I %3$s',
            indrelid::regclass, relname, exclusion) END
    FROM indexes i WHERE id >= (
        SELECT min(id) FROM indexes own
        WHERE own.indrelid = i.indrelid AND own.relname IN ($1, own.copy))
) generated ORDER BY phase, id";
