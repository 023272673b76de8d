//! Dumps a MySQL or MariaDB database with `SHOW CREATE`, because a server is often installed without
//! `mysqldump`.

use super::{BATCH_ROWS, Checksums, Query, reject_omissions, text_rows};
use crate::client::DbSession;
use crate::harness::mysql::quote_identifier;
use crate::harness::restore::mysql_checksum;

/// A query that lists the objects which can affect a session, but which this module does not dump.
/// They are events, the tables of other databases, and special kinds of table such as sequences.
const OMISSIONS: &str = "
SELECT CAST(CONCAT('the table ', table_schema, '.', table_name) AS CHAR)
FROM information_schema.tables
WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND (table_schema <> DATABASE() OR table_type NOT IN ('BASE TABLE', 'VIEW'))
UNION ALL
SELECT CAST(CONCAT('the event ', event_name) AS CHAR) FROM information_schema.events";

/// The queries that list the tables, the routines, the views and the triggers. Each row has the
/// kind and the name of an object. Triggers are listed in the order in which they fire, because
/// triggers for the same event fire in the order of their creation, and a dump must preserve that.
pub(super) const OBJECTS: [&str; 4] = [
    "SELECT 'TABLE', CAST(table_name AS CHAR) FROM information_schema.tables
     WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' ORDER BY 2",
    "SELECT CAST(routine_type AS CHAR), CAST(routine_name AS CHAR) FROM information_schema.routines
     WHERE routine_schema = DATABASE() ORDER BY 1, 2",
    "SELECT 'VIEW', CAST(table_name AS CHAR) FROM information_schema.views
     WHERE table_schema = DATABASE() ORDER BY 2",
    "SELECT 'TRIGGER', CAST(trigger_name AS CHAR) FROM information_schema.triggers
     WHERE trigger_schema = DATABASE() ORDER BY action_order, 2",
];

/// Lists the table, the name and the type of each column that can be inserted into.
pub(super) const COLUMNS: &str = "
SELECT CAST(table_name AS CHAR), CAST(column_name AS CHAR), CAST(data_type AS CHAR)
FROM information_schema.columns
WHERE table_schema = DATABASE() AND COALESCE(generation_expression, '') = '' AND table_name IN (
    SELECT table_name FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE')
ORDER BY 1, ordinal_position";

/// The types whose values are bytes. A spatial column accepts its internal format.
const BINARY_TYPES: &str = "binary varbinary tinyblob blob mediumblob longblob vector geometry point \
    linestring polygon multipoint multilinestring multipolygon geomcollection geometrycollection";

/// Sets the SQL mode in which tables are dumped and loaded. In this mode, inserting 0 into an
/// `AUTO_INCREMENT` column stores 0, and invalid dates are accepted.
const SQL_MODE: &str = "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'";

/// Returns the name and the value of each global variable that only `SET GLOBAL` changes.
pub(crate) fn global_variables(session: &mut DbSession) -> Result<Vec<Vec<String>>, String> {
    let mut variables = text_rows(session, "SHOW GLOBAL VARIABLES")?;
    variables.retain(|row| !row[0].starts_with("gtid_"));
    Ok(variables)
}

pub(crate) fn checksums(session: &mut DbSession) -> Result<Checksums, String> {
    let mut checksums = Checksums::new();
    for table in text_rows(session, OBJECTS[0])? {
        let name = quote_identifier(&table[1]);
        let mut query = |sql: &str| Some(session.query(sql, &[]).ok()?.rows.to_vec());
        let row = mysql_checksum(&mut query, &name);
        let row = row.ok_or_else(|| format!("the table {name} cannot be read"))?;
        checksums.insert(name, row[1].to_string());
    }
    Ok(checksums)
}

/// Dumps the database, unless a global variable no longer has its `initial` value.
pub(crate) fn dump(session: &mut DbSession, initial: &[Vec<String>]) -> Result<String, String> {
    let variables = global_variables(session)?;
    let query = &mut |sql: &str| text_rows(session, sql);
    reject_omissions(query, OMISSIONS)?;
    if let Some(changed) = variables.iter().find(|v| !initial.contains(v)) {
        return Err(format!(
            "a dump of the database omits the change to the global variable {}",
            changed[0]
        ));
    }
    query(SQL_MODE)?;
    let columns = query(COLUMNS)?;
    objects(query, &columns)
}

/// Returns the script that creates all objects, with the rows of the tables that `columns` lists.
pub(super) fn objects(query: Query<'_>, columns: &[Vec<String>]) -> Result<String, String> {
    let mut script = format!("SET foreign_key_checks = 0;\n{SQL_MODE};\n");
    for sql in OBJECTS {
        let mut views = Vec::new();
        for object in query(sql)? {
            let kind = &*object[0];
            let name = quote_identifier(&object[1]);
            let shown = query(&format!("SHOW CREATE {kind} {name}"))?.concat();
            match (kind, &shown[..]) {
                ("TABLE", [_, definition]) => {
                    let stored = Vec::from_iter(columns.iter().filter(|c| c[0] == object[1]));
                    script += &format!("{definition};\n");
                    if !stored.is_empty() {
                        script += &inserts(query, &name, &stored)?;
                    }
                }
                ("VIEW", [_, definition, ..]) => views.push((name, definition.clone())),
                // A stored program keeps the mode in which it was created.
                (_, [_, mode, definition, ..]) => {
                    script += &format!(
                        "SET sql_mode = '{mode}';\nDELIMITER ;;\n{definition}\n;;\nDELIMITER ;\n\
                         {SQL_MODE};\n"
                    );
                }
                _ => return Err(format!("the definition of {name} cannot be read")),
            }
        }
        while !views.is_empty() {
            // A view must follow those that it reads.
            let is_ready = |(name, definition): &(String, String)| {
                views
                    .iter()
                    .all(|(other, _)| other == name || !definition.contains(other))
            };
            let next = views.iter().position(is_ready).unwrap_or(0);
            script += &format!("{};\n", views.remove(next).1);
        }
    }
    Ok(script)
}

/// Reads the rows of `table`, and returns the `INSERT` statements that recreate them. `columns` are
/// the rows that the query [`COLUMNS`] has returned for this table.
pub(super) fn inserts(
    query: Query<'_>,
    table: &str,
    columns: &[&Vec<String>],
) -> Result<String, String> {
    let names = Vec::from_iter(columns.iter().map(|column| quote_identifier(&column[1])));
    for (name, _) in names
        .iter()
        .zip(columns)
        .filter(|(_, column)| column[2] == "json")
    {
        // A JSON value in MySQL can contain typed values, such as dates and bytes. A dump would
        // turn them into strings, and the table's checksum would not reveal that.
        let sql = format!(
            "SELECT 'the type of a JSON value' FROM {table} \
             WHERE {name} <> CAST(CAST({name} AS CHAR) AS JSON) LIMIT 1"
        );
        reject_omissions(query, &sql)?;
    }
    let literals = names.iter().zip(columns).map(|(name, column)| {
        let literal = match &*column[2] {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "bit" => {
                format!("{name} + 0")
            }
            // A `FLOAT` is printed with only six digits.
            "float" | "double" => format!("{name} + 0e0"),
            other if BINARY_TYPES.split(' ').any(|binary| binary == other) => {
                format!("CONCAT('x''', HEX({name}), '''')")
            }
            _ => format!("QUOTE({name})"),
        };
        format!("COALESCE(CAST({literal} AS CHAR), 'NULL')")
    });
    // `USE INDEX ()` reads the rows in their stored order. For a table without a primary key, that
    // is the order of their insertion, which the dump must preserve.
    let literals = Vec::from_iter(literals).join(", ");
    let rows = query(&format!("SELECT {literals} FROM {table} USE INDEX ()"))?;
    let names = names.join(", ");
    let insert = |batch: &[Vec<String>]| {
        let tuples = Vec::from_iter(batch.iter().map(|row| row.join(", ")));
        let tuples = tuples.join("),\n(");
        format!("INSERT INTO {table} ({names}) VALUES ({tuples});\n")
    };
    // Each `INSERT` is a transaction of its own, so a large table would be slow to load row by row.
    let size = if rows.len() > BATCH_ROWS {
        BATCH_ROWS
    } else {
        1
    };
    Ok(rows.chunks(size).map(insert).collect())
}
