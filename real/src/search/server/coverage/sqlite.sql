-- Lists the definitions of the database. `parse_row` describes the columns.
SELECT type, '', tbl_name, sql, '', '', '', '' FROM sqlite_schema
UNION ALL SELECT 'foreign key', '', child.name, coalesce(reference."to", parent.name), on_update, on_delete,
        '', reference."table"
    FROM sqlite_schema child JOIN pragma_foreign_key_list(child.name) reference
        -- A foreign key that names no columns references the primary key.
        LEFT JOIN pragma_table_info(reference."table") parent ON parent.pk = reference.seq + 1
    WHERE child.type = 'table'
