-- Lists the facts of a `Catalog`, each as a kind, a name and a text.
SELECT CASE WHEN table_type = 'SEQUENCE' THEN 'sequence' WHEN engine = 'InnoDB' THEN 'table'
        ELSE 'opaque' END, CAST(table_name AS CHAR), CAST('' AS CHAR)
    FROM information_schema.tables WHERE table_type <> 'VIEW'
        AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
UNION ALL SELECT 'view', CAST(table_name AS CHAR), CAST(view_definition AS CHAR)
    FROM information_schema.views WHERE table_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'body', CAST(routine_name AS CHAR), CAST(routine_definition AS CHAR)
    FROM information_schema.routines WHERE routine_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'trigger', CAST(event_object_table AS CHAR), CAST(action_statement AS CHAR)
    FROM information_schema.triggers WHERE trigger_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'write', CAST(table_name AS CHAR),
        CONCAT_WS(' ', CAST(extra AS CHAR), CAST(column_default AS CHAR), 'NULL')
    FROM information_schema.columns
    WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
UNION ALL SELECT 'cascade', CAST(table_name AS CHAR), CAST(referenced_table_name AS CHAR)
    FROM information_schema.referential_constraints
