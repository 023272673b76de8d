-- Lists the definitions of the database. `parse_row` describes the columns.
WITH rel AS (
    SELECT c.oid, nspname::text AS schema, relname::text AS name, relkind
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm', 'f', 'v') AND relpersistence <> 't'
), action (code, text) AS (
    VALUES ('a', 'NO ACTION'), ('r', 'RESTRICT'), ('c', 'CASCADE'), ('n', 'SET NULL'), ('d', 'SET DEFAULT')
)
SELECT 'table', schema, name, '', '', '', '', '' FROM rel WHERE relkind <> 'v'
UNION ALL SELECT 'view', schema, name, pg_get_viewdef(oid), '', '', '', '' FROM rel WHERE relkind = 'v'
UNION ALL SELECT 'routine', nspname::text, proname::text,
        CASE WHEN lanname IN ('sql', 'plpgsql') THEN concat_ws(' ', prosrc, pg_get_function_sqlbody(p.oid)) END,
        '', '', '', ''
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    WHERE p.oid >= 16384 AND (lanname NOT IN ('c', 'internal') OR provolatile = 'v')
UNION ALL SELECT 'trigger', schema, name, tgfoid::regproc::text || '()',
        concat_ws(' ', CASE WHEN tgtype & 4 > 0 THEN 'INSERT' END, CASE WHEN tgtype & 16 > 0 THEN 'UPDATE' END,
            CASE WHEN tgtype & (8 | 32) > 0 THEN 'DELETE' END), '', '', ''
    FROM rel JOIN pg_trigger ON tgrelid = rel.oid WHERE tgfoid >= 16384
UNION ALL SELECT 'trigger', schema, name, refobjid::regproc::text || '()', 'INSERT', '', '', ''
    FROM rel JOIN pg_attrdef d ON adrelid = rel.oid
        JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
    WHERE refclassid = 'pg_proc'::regclass
-- A write to a foreign table, or to one with a rule, can end up in any table.
UNION ALL SELECT 'trigger', schema, name, '', 'INSERT UPDATE DELETE', '', '', '' FROM rel
    WHERE relkind = 'f' OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = rel.oid AND rulename <> '_RETURN')
UNION ALL SELECT 'foreign key', child.schema, child.name, attname::text, on_update.text, on_delete.text,
        parent.schema, parent.name
    FROM pg_constraint JOIN rel child ON child.oid = conrelid JOIN rel parent ON parent.oid = confrelid
        JOIN pg_attribute ON attrelid = confrelid AND attnum = ANY (confkey)
        JOIN action on_update ON on_update.code = confupdtype::text
        JOIN action on_delete ON on_delete.code = confdeltype::text
UNION ALL SELECT 'inheritance', child.schema, child.name, '', '', '', parent.schema, parent.name
    FROM pg_inherits JOIN rel child ON child.oid = inhrelid JOIN rel parent ON parent.oid = inhparent
