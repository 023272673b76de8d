//! Pauses a statement before the rows that PostgreSQL locks for a foreign key. A
//! [gate](super::gate) is a function call at which a statement can be made to wait.
//!
//! Other statements reach the gate of a row through a view that replaces the table. Foreign key
//! checks and referential actions use the table itself, so they bypass that view. PostgreSQL runs
//! them as internal triggers, in the order of their names. This module therefore adds a trigger
//! whose name sorts just before that of each internal trigger. It looks up the rows that the
//! internal trigger will lock, and calls the gate of the first row. The gate of each further row is
//! called when the preceding row has been changed. None of this locks a row, as a `BEFORE` trigger
//! would.

/// Creates the functions of the triggers that pause a statement before a row that a foreign key
/// locks. In them, a `place` identifies a row by the OID of its table and its `ctid`.
pub(super) const FUNCTIONS: &str = r"
CREATE FUNCTION rowlock_gate.place(place text) RETURNS boolean LANGUAGE sql STRICT AS $$
    SELECT rowlock_gate.row(split_part(place, ' ', 1)::oid, split_part(place, ' ', 2)::tid)
$$;
CREATE FUNCTION rowlock_gate.first_row() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
    places text[];
BEGIN
    EXECUTE format($query$SELECT array_agg(tableoid || ' ' || ctid ORDER BY tableoid, ctid)
        FROM %s other WHERE %s$query$, TG_ARGV[0]::oid::regclass, TG_ARGV[1])
        INTO places USING CASE TG_ARGV[2] WHEN 'NEW' THEN NEW ELSE OLD END;
    PERFORM set_config('rowlock.places', array_to_string(places, '|'), true);
    PERFORM rowlock_gate.place(places[1]);
    RETURN NULL;
END $$;
CREATE FUNCTION rowlock_gate.next_row(tab oid, place tid) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    places text[] := string_to_array(current_setting('rowlock.places', true), '|');
BEGIN
    PERFORM rowlock_gate.place(places[array_position(places, tab || ' ' || place) + 1]);
    RETURN false;
END $$;
";

/// A query that generates the triggers which can pause a statement before a foreign key locks a row
/// of the table `$1`.
///
/// The trigger `~rowlock_next_row` does its work in its `WHEN` condition, and never fires.
/// PostgreSQL evaluates the condition of an `AFTER` trigger as soon as a row has changed, which is
/// just before the next row is locked.
pub(super) const TRIGGERS: &str = r#"
WITH gated AS (
    SELECT oid FROM pg_class WHERE relname = $1 AND relkind = 'r'
), internal AS (
    SELECT t.*, tgname LIKE 'RI\_ConstraintTrigger\_c%' AS is_check,
        left(tgname, -1) || chr(ascii(right(tgname, 1)) - 1) || '~' AS name
    FROM pg_trigger t JOIN pg_class own ON own.oid = tgrelid, gated
    WHERE tgisinternal AND own.relkind = 'r' AND (tgconstrrelid = gated.oid
        OR tgconstrrelid IN (SELECT relid FROM pg_partition_ancestors(gated.oid)))
)
SELECT format('CREATE CONSTRAINT TRIGGER %I AFTER %s ON %s %s FOR EACH ROW %s
        EXECUTE FUNCTION rowlock_gate.first_row(%L, %L, %L)',
    name, CASE WHEN tgtype & 4 > 0 THEN 'INSERT' WHEN tgtype & 8 > 0 THEN 'DELETE' ELSE 'UPDATE' END,
    tgrelid::regclass,
    CASE WHEN tginitdeferred THEN 'INITIALLY DEFERRED' WHEN tgdeferrable THEN 'DEFERRABLE' END,
    CASE WHEN tgtype & 16 > 0 THEN 'WHEN (' || is_changed || ')' END,
    tgconstrrelid, is_related, CASE WHEN is_check THEN 'NEW' ELSE 'OLD' END)
FROM internal, LATERAL (
    SELECT string_agg(format('OLD.%1$I::text IS DISTINCT FROM NEW.%1$I::text',
            CASE WHEN is_check THEN child.attname ELSE parent.attname END), ' OR ') AS is_changed,
        string_agg(format(CASE WHEN is_check THEN 'other.%I OPERATOR(%s) ($1).%I'
            ELSE '($1).%I OPERATOR(%s) other.%I' END,
            parent.attname, equals::regoper, child.attname), ' AND ') AS is_related
    FROM pg_constraint, unnest(conkey, confkey, conpfeqop) AS pair (referencing, referenced, equals),
        pg_attribute child, pg_attribute parent
    WHERE oid = tgconstraint AND (child.attrelid, child.attnum) = (conrelid, referencing)
        AND (parent.attrelid, parent.attnum) = (confrelid, referenced)
) conditions
WHERE NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = internal.tgrelid AND t.tgname = name)
UNION
SELECT format('CREATE OR REPLACE TRIGGER "~rowlock_next_row" AFTER UPDATE OR DELETE ON %s FOR EACH ROW
    WHEN (rowlock_gate.next_row(OLD.tableoid, OLD.ctid)) EXECUTE FUNCTION rowlock_gate.first_row()',
    oid::regclass)
FROM gated WHERE EXISTS (SELECT FROM internal WHERE NOT is_check)"#;
