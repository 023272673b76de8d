-- Lists the objects that were created after this function. `version` changes whenever the definition
-- or the contents of an object do, and `uses` names the objects that a use of it can reach.
CREATE FUNCTION information_schema.rowlock_objects(OUT name text, OUT version text, OUT uses text)
RETURNS SETOF record LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog SET stats_fetch_consistency = none SET jit = off
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
SET enable_indexscan = on SET enable_nestloop = on SET enable_sort = on AS $$
DECLARE
    start oid := 'information_schema.rowlock_objects'::regproc;
BEGIN
    RETURN QUERY
    SELECT c.relname::text, concat_ws(' ', c.oid, c.relfilenode, c.relnamespace, c.relowner, c.relacl,
            c.reloptions, c.relrowsecurity, c.relforcerowsecurity,
            pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_tuples_inserted(c.oid),
            pg_stat_get_xact_tuples_updated(c.oid) + pg_stat_get_tuples_updated(c.oid),
            pg_stat_get_xact_tuples_deleted(c.oid) + pg_stat_get_tuples_deleted(c.oid),
            CASE WHEN c.relkind = 'S' AND NOT pg_is_other_temp_schema(c.relnamespace)
                THEN pg_sequence_last_value(c.oid) END,
            p.version), p.uses
    FROM pg_class c, LATERAL (
        SELECT string_agg(v, ' ' ORDER BY v) AS version, string_agg(u, ' ') AS uses FROM (
            SELECT a.ctid::text, (SELECT typname::text FROM pg_type WHERE oid = atttypid AND oid > start)
                FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0
            UNION ALL SELECT ctid::text, pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = c.oid
            UNION ALL SELECT ctid::text, NULL FROM pg_constraint WHERE conrelid = c.oid
            UNION ALL SELECT ctid::text, NULL FROM pg_policy WHERE polrelid = c.oid
            UNION ALL SELECT indexrelid::text, NULL FROM pg_index WHERE indrelid = c.oid
            UNION ALL SELECT NULL, indrelid::regclass::text FROM pg_index WHERE indexrelid = c.oid
            UNION ALL SELECT CASE WHEN NOT tgisinternal THEN ctid::text END,
                concat_ws(' ', tgfoid::regproc, tgconstrrelid::regclass) FROM pg_trigger WHERE tgrelid = c.oid
            UNION ALL SELECT ctid::text, inhparent::regclass::text FROM pg_inherits WHERE inhrelid = c.oid
            UNION ALL SELECT ctid::text, inhrelid::regclass::text FROM pg_inherits WHERE inhparent = c.oid
            UNION ALL SELECT r.ctid::text, (
                SELECT string_agg((pg_identify_object(refclassid, refobjid, 0)).identity, ' ')
                FROM pg_depend WHERE classid = 'pg_rewrite'::regclass AND objid = r.oid
            ) FROM pg_rewrite r WHERE ev_class = c.oid
        ) parts (v, u)
    ) p
    WHERE c.oid > start AND c.relnamespace <> 'pg_toast'::regnamespace AND c.relname !~ '^pg_toast'
    UNION ALL SELECT proname::text, ctid::text, prosrc FROM pg_proc WHERE oid > start
    UNION ALL SELECT typname::text, concat_ws(' ', t.ctid,
            ARRAY(SELECT ctid FROM pg_enum WHERE enumtypid = t.oid),
            ARRAY(SELECT ctid FROM pg_constraint WHERE contypid = t.oid)), typbasetype::regtype::text
        FROM pg_type t WHERE oid > start AND typrelid = 0 AND typelem = 0
    UNION ALL SELECT nspname::text, ctid::text, NULL FROM pg_namespace WHERE oid > start AND nspname !~ '^pg_'
    UNION ALL SELECT rolname::text, ctid::text, NULL FROM pg_authid WHERE oid > start
    UNION ALL SELECT c.name, c.statement, NULL FROM pg_cursors c WHERE c.name ~ '^\w+$';
END $$;
