-- Lists the definitions of the database. `parse_row` describes the columns.
SELECT 'table', CAST(table_schema AS CHAR), CAST(table_name AS CHAR), CAST('' AS CHAR), CAST('' AS CHAR),
        CAST('' AS CHAR), CAST('' AS CHAR), CAST('' AS CHAR)
    FROM information_schema.tables WHERE table_type NOT IN ('VIEW', 'SEQUENCE')
        AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
UNION ALL SELECT 'view', CAST(table_schema AS CHAR), CAST(table_name AS CHAR), CAST(view_definition AS CHAR),
        '', '', '', ''
    FROM information_schema.views WHERE table_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'routine', CAST(routine_schema AS CHAR), CAST(routine_name AS CHAR),
        CAST(routine_definition AS CHAR), '', '', '', ''
    FROM information_schema.routines WHERE routine_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'trigger', CAST(event_object_schema AS CHAR), CAST(event_object_table AS CHAR),
        CAST(action_statement AS CHAR), CAST(event_manipulation AS CHAR), '', '', ''
    FROM information_schema.triggers WHERE trigger_schema NOT IN ('mysql', 'sys')
UNION ALL SELECT 'foreign key', CAST(k.table_schema AS CHAR), CAST(k.table_name AS CHAR),
        CAST(k.referenced_column_name AS CHAR), CAST(r.update_rule AS CHAR), CAST(r.delete_rule AS CHAR),
        CAST(k.referenced_table_schema AS CHAR), CAST(k.referenced_table_name AS CHAR)
    FROM information_schema.key_column_usage k JOIN information_schema.referential_constraints r
        ON r.constraint_schema = k.constraint_schema AND r.constraint_name = k.constraint_name
            AND r.table_name = k.table_name
    WHERE k.referenced_table_name IS NOT NULL
