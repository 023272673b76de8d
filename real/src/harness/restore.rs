//! Restores the rows of a database between the rounds in which processes run without a schedule.
//! That is much faster than running the setup again.

use rowlock_model::{Dialect, Row};
use rowlock_scenarios::harness::Harness;

use super::LiveHarness;
use super::mysql::quote_identifier;

/// A script that copies every table and sequence, and creates a function that copies them back
/// without firing triggers. It fails if the database has state that the function could not restore
/// exactly, such as materialized views, stored generated columns or large objects.
const POSTGRES_SAVE: &str = r"
DO $do$
DECLARE t record; body text := '';
BEGIN
    IF EXISTS (SELECT FROM pg_class WHERE relkind IN ('m', 'f'))
        OR EXISTS (SELECT FROM pg_trigger WHERE tgenabled IN ('A', 'R'))
        OR EXISTS (SELECT FROM pg_attribute WHERE attgenerated = 's')
        OR EXISTS (SELECT FROM pg_largeobject_metadata) THEN
        RAISE 'the rows cannot be restored';
    END IF;
    CREATE SCHEMA rowlock_saved;
    FOR t IN SELECT c.oid, c.oid::regclass AS name,
            string_agg(quote_ident(attname), ', ' ORDER BY attnum) AS columns
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE relkind = 'r' AND c.oid >= 16384 AND relpersistence <> 't'
            AND attnum > 0 AND NOT attisdropped AND attgenerated = '' GROUP BY c.oid
    LOOP
        EXECUTE format('CREATE TABLE rowlock_saved.t%s AS SELECT %s FROM ONLY %s',
            t.oid, t.columns, t.name);
        body := body || format('DELETE FROM ONLY %1$s; INSERT INTO %1$s (%2$s)
            OVERRIDING SYSTEM VALUE SELECT * FROM rowlock_saved.t%3$s;', t.name, t.columns, t.oid);
    END LOOP;
    FOR t IN SELECT seqrelid::regclass AS name FROM pg_sequence LOOP
        EXECUTE format('SELECT $1 || format(''PERFORM setval(%%L, %%s, %%L);'', $2, last_value,
            is_called) FROM %s', t.name) INTO body USING body, t.name;
    END LOOP;
    EXECUTE format('CREATE FUNCTION rowlock_saved.restore() RETURNS void LANGUAGE plpgsql
        SET session_replication_role = replica AS %L', 'BEGIN ' || body || ' END');
END
$do$";

/// A query that returns a row if a MySQL database cannot be reset by restoring its rows. That is so
/// if it has triggers of the user, which MySQL cannot disable. It is also so if there are sequences
/// or tables in other databases, because those are not copied.
const MYSQL_OBSTACLES: &str = r"
SELECT 1 FROM information_schema.triggers
WHERE trigger_schema = DATABASE() AND trigger_name NOT LIKE 'rowlock\_delay\_%'
UNION ALL SELECT 1 FROM information_schema.tables
WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND (table_schema <> DATABASE() OR table_type NOT IN ('BASE TABLE', 'VIEW'))";

/// Lists each table with its next `AUTO_INCREMENT` value and its stored columns.
const MYSQL_COLUMNS: &str = "
SELECT CAST(t.table_name AS CHAR), t.auto_increment, CAST(c.column_name AS CHAR)
FROM information_schema.tables t JOIN information_schema.columns c ON c.table_name = t.table_name
WHERE t.table_schema = DATABASE() AND c.table_schema = DATABASE() AND t.table_type = 'BASE TABLE'
    AND COALESCE(c.generation_expression, '') = ''
ORDER BY 1, c.ordinal_position";

/// A table of MySQL whose rows have been copied.
#[derive(Clone, Debug)]
pub(crate) struct SavedTable {
    name: String,
    state: Vec<Row>,
    /// The statements that restore the table's rows and its `AUTO_INCREMENT` value from the copy.
    script: Vec<String>,
}

/// Runs a statement in one session, and returns its rows unless it fails.
type Query<'a> = &'a mut dyn FnMut(&str) -> Option<Vec<Row>>;

/// Returns a value that changes with the rows of a table of MySQL, including their generated columns.
pub(crate) fn mysql_checksum(query: Query<'_>, name: &str) -> Option<Row> {
    let row = query(&format!("CHECKSUM TABLE {name}"))?.pop()?;
    // A table that cannot be read causes only a warning.
    (!row[1].is_null()).then_some(row)
}

/// Returns a value that changes with the rows and the `AUTO_INCREMENT` value of a table.
fn table_state(query: Query<'_>, name: &str) -> Option<Vec<Row>> {
    let mut state = vec![mysql_checksum(query, name)?];
    state.extend(query(&format!("SHOW CREATE TABLE {name}"))?);
    Some(state)
}

/// Copies the rows of all MySQL tables into temporary tables. Returns `None` if this database
/// cannot be reset by restoring its rows.
pub(crate) fn copy_mysql_rows(query: Query<'_>) -> Option<Vec<SavedTable>> {
    query(MYSQL_OBSTACLES).filter(Vec::is_empty)?;
    // MySQL caches `AUTO_INCREMENT` values. MariaDB has neither the cache nor the setting.
    query("SET information_schema_stats_expiry = 0");
    let all = query(MYSQL_COLUMNS)?;
    let mut saved = Vec::new();
    for rows in all.chunk_by(|a, b| a[0] == b[0]) {
        let name = quote_identifier(&rows[0][0].to_string());
        let copy = format!("rowlock_saved_{}", saved.len());
        let columns = rows.iter().map(|row| quote_identifier(&row[2].to_string()));
        let columns = Vec::from_iter(columns).join(", ");
        query(&format!("DROP TEMPORARY TABLE IF EXISTS {copy}"))?;
        query(&format!(
            "CREATE TEMPORARY TABLE {copy} SELECT {columns} FROM {name}"
        ))?;
        // `DELETE` would leave records that statements lock until they are purged.
        let mut script = vec![
            format!("TRUNCATE {name}"),
            format!("INSERT INTO {name} ({columns}) SELECT * FROM {copy}"),
        ];
        let next = Some(&rows[0][1]).filter(|next| !next.is_null());
        script.extend(next.map(|next| format!("ALTER TABLE {name} AUTO_INCREMENT = {next}")));
        let state = table_state(query, &name)?;
        saved.push(SavedTable {
            name,
            state,
            script,
        });
    }
    Some(saved)
}

/// Restores the tables that have changed, and those that satisfy `is_written`. Returns `None` if that
/// failed.
pub(crate) fn copy_mysql_rows_back(
    query: Query<'_>,
    saved: &[SavedTable],
    is_written: impl Fn(&str) -> bool,
) -> Option<()> {
    query("SET foreign_key_checks = 0, @rowlock_restores = 1")?;
    let result = saved.iter().try_for_each(|table| {
        if is_written(table.name.trim_matches('`'))
            || table_state(query, &table.name)? != table.state
        {
            table
                .script
                .iter()
                .try_for_each(|sql| query(sql).map(drop))?;
            return (table_state(query, &table.name)? == table.state).then_some(());
        }
        Some(())
    });
    query("SET foreign_key_checks = 1, @rowlock_restores = NULL")?;
    result
}

/// Empties each MySQL table that has changed since it was saved in `empty`, and resets its
/// `AUTO_INCREMENT` value. The tables must have had no rows when they were saved. Returns `None` if
/// a statement fails.
pub(crate) fn empty_mysql_tables(query: Query<'_>, empty: &[SavedTable]) -> Option<()> {
    for table in empty {
        if table_state(query, &table.name)? != table.state {
            // Skip the second statement, the `INSERT`. The temporary table that it reads may have
            // been replaced by a later copy that has rows.
            let mut script = table.script.iter().take(1).chain(&table.script[2..]);
            script.try_for_each(|sql| query(sql).map(drop))?;
        }
    }
    Some(())
}

impl LiveHarness {
    fn try_query(&mut self, sql: &str) -> Option<Vec<Row>> {
        Some(self.query(sql).ok()?.ok()?.rows.to_vec())
    }

    /// Saves a copy of the current rows, from which they can be restored later. Returns `None` if
    /// this database cannot be reset in that way. On PostgreSQL the list is empty, because the
    /// server keeps all the information.
    pub(super) fn copy_rows(&mut self) -> Option<Vec<SavedTable>> {
        match self.dialect() {
            Dialect::Postgres => self.try_query(POSTGRES_SAVE).map(|_| Vec::new()),
            Dialect::Sqlite => None,
            Dialect::MySql | Dialect::MariaDb => copy_mysql_rows(&mut |sql| self.try_query(sql)),
        }
    }

    /// Restores the rows that were copied. Returns `None` if that failed.
    pub(super) fn copy_rows_back(&mut self) -> Option<()> {
        let saved = self.saved_rows.clone()?;
        if self.dialect() == Dialect::Postgres {
            return self.try_query("SELECT rowlock_saved.restore()").map(drop);
        }
        copy_mysql_rows_back(&mut |sql| self.try_query(sql), &saved, |_| false)
    }
}
