-- Lists the facts of a `Catalog`, each as a kind, a name and a text.
WITH rel AS (
    SELECT oid, relname::text AS name, relkind, relrowsecurity,
        relkind = 'r' AND NOT relhassubclass
            AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid) AS is_plain
    FROM pg_class c WHERE oid >= 16384 AND relpersistence <> 't'
), fun AS (
    SELECT p.oid, proname::text AS name, lanname, provolatile, prokind, proconfig,
        concat_ws(' ', prosrc, pg_get_function_sqlbody(p.oid), pg_get_expr(proargdefaults, 0)) AS body
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    WHERE p.oid >= 16384 OR provolatile <> 'i'
)
SELECT 'table', name, CASE WHEN is_plain THEN oid::regclass::text ELSE '' END
    FROM rel WHERE relkind IN ('r', 'p', 'm')
UNION ALL SELECT CASE atttypid WHEN 2950 THEN 'uuid' WHEN 25 THEN 'text' WHEN 1043 THEN 'text'
        ELSE 'integer' END, name, attname::text
    FROM rel JOIN pg_attribute ON attrelid = rel.oid LEFT JOIN pg_collation c ON c.oid = attcollation
    WHERE is_plain AND attnum > 0 AND atttypid IN (20, 21, 23, 25, 1043, 2950)
        AND collisdeterministic IS NOT false
UNION ALL SELECT CASE WHEN indisunique AND indisvalid AND indimmediate AND indnkeyatts = 1
            AND indkey[0] = attnum AND indpred IS NULL THEN 'identifier' ELSE 'key' END,
        name, attname::text
    FROM rel JOIN pg_index ON indrelid = rel.oid AND (indisunique OR indisexclusion)
        JOIN pg_attribute a ON attrelid = rel.oid AND attnum > 0
    -- Any column may be an input of an expression.
    WHERE attnum = ANY (indkey) OR indexprs IS NOT NULL OR indpred IS NOT NULL OR EXISTS (
        SELECT FROM pg_attribute g
        WHERE g.attrelid = rel.oid AND g.attnum = ANY (indkey) AND g.attgenerated <> '')
UNION ALL SELECT 'sequence', name, '' FROM rel WHERE relkind = 'S'
UNION ALL SELECT 'view', name, pg_get_viewdef(oid) FROM rel WHERE relkind = 'v'
UNION ALL SELECT 'view', a.name, quote_ident(b.name)
    FROM pg_inherits, rel a, rel b
    WHERE (a.oid, b.oid) IN ((inhrelid, inhparent), (inhparent, inhrelid))
UNION ALL SELECT 'body', name, body FROM fun WHERE oid >= 16384 AND lanname IN ('sql', 'plpgsql')
UNION ALL SELECT 'setting', name, unnest(proconfig) FROM fun WHERE oid >= 16384
UNION ALL SELECT 'body', name,
        concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
    FROM rel JOIN pg_policy ON polrelid = rel.oid
UNION ALL SELECT 'expression', typname::text,
        concat_ws(' ', format_type(typbasetype, NULL), typdefault, pg_get_constraintdef(c.oid))
    FROM pg_type t LEFT JOIN pg_constraint c ON contypid = t.oid WHERE typtype = 'd' AND t.oid >= 16384
UNION ALL SELECT 'write', name, concat_ws(' ', pg_get_expr(adbin, adrelid),
        CASE WHEN atttypid >= 16384 THEN format_type(atttypid, NULL) END,
        CASE WHEN attidentity <> '' THEN pg_get_serial_sequence(attrelid::regclass::text, attname) END)
    FROM rel JOIN pg_attribute ON attrelid = rel.oid
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE relkind IN ('r', 'p', 'v') AND (atthasdef OR atttypid >= 16384 OR attidentity <> '')
UNION ALL SELECT 'write', name, pg_get_constraintdef(c.oid)
    FROM rel JOIN pg_constraint c ON conrelid = rel.oid WHERE contype = 'c'
UNION ALL SELECT 'write', name,
        concat_ws(' ', pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid))
    FROM rel JOIN pg_index ON indrelid = rel.oid WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
UNION ALL SELECT 'write', name, pg_get_triggerdef(t.oid)
    FROM rel JOIN pg_trigger t ON tgrelid = rel.oid WHERE NOT tgisinternal
UNION ALL SELECT CASE WHEN confdeltype IN ('a', 'r') AND confupdtype IN ('a', 'r')
        THEN 'reference' ELSE 'cascade' END, child.name, parent.name
    FROM pg_constraint JOIN rel child ON child.oid = conrelid JOIN rel parent ON parent.oid = confrelid
UNION ALL SELECT 'opaque', name, '' FROM rel WHERE relkind = 'f'
    OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = rel.oid AND rulename <> '_RETURN')
UNION ALL SELECT 'opaque', relname::text, '' FROM pg_class
    WHERE relname ~ '^pg_(locks|stat_|statio_|prepared_xacts|sequences|largeobject)'
UNION ALL SELECT 'opaque', name, '' FROM fun WHERE oid >= 16384
    AND (lanname NOT IN ('sql', 'plpgsql', 'c', 'internal') OR prokind = 'a')
UNION ALL SELECT 'opaque call', name, '' FROM fun
    WHERE CASE WHEN oid >= 16384 THEN lanname IN ('c', 'internal') AND provolatile <> 'i'
        ELSE provolatile = 'v'
            OR name ~ '^(pg_(current_|stat_|xact_|lock|sequence_)|txid_|mxid_)|_to_xml' END
-- Operators and casts call their functions without naming them.
UNION ALL SELECT 'opaque schema', '', '' FROM fun
    WHERE oid >= 16384 AND lanname NOT IN ('c', 'internal')
        AND oid IN (SELECT oprcode::oid FROM pg_operator UNION SELECT castfunc FROM pg_cast)
