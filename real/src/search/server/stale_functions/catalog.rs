//! Reads the parts of PostgreSQL's catalog that decide whether a function is stale.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::definition::Definition;
use rowlock_model::sql_text::{Statement, fold};
use rowlock_oracle::TableAccesses;

use super::function::{Column, Function};
use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::search::server::coverage::read_definitions;

/// Returns a text that changes whenever a column, a function, a trigger or a type does. It is much cheaper
/// than the lists below.
const STAMP: &str = "
SELECT concat_ws(' ', count(*), sum(xmin::text::bigint)) FROM (
    SELECT xmin FROM pg_attribute WHERE attrelid >= 16384 AND attnum > 0
    UNION ALL SELECT xmin FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT xmin FROM pg_trigger
    UNION ALL SELECT xmin FROM pg_type WHERE oid >= 16384
) AS entry";

/// Lists the user's PL/pgSQL functions with the fields of a [`Function`]. Lists of names are separated by
/// line breaks.
const FUNCTIONS: &str = "
SELECT p.oid::text, p.xmin::text, proname::text, prosrc, coalesce(array_to_string(proargnames, E'\\n'), ''),
    array_to_string(ARRAY(
        SELECT CASE typtype WHEN 'p' THEN 'record' ELSE typname::text END FROM pg_type
        WHERE oid = ANY (coalesce(proallargtypes, proargtypes::oid[]))
        UNION SELECT relname::text FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgfoid = p.oid
    ), E'\\n')
FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE p.oid >= 16384 AND lanname = 'plpgsql'";

/// Lists the columns of the user's tables, views and composite types with the fields of a [`Column`].
const COLUMNS: &str = "
SELECT attrelid || ' ' || attnum, relnamespace::text, relname::text, attname::text, atttypid::text,
    atttypmod::text
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f', 'c') AND relpersistence <> 't'
    AND attnum > 0 AND NOT attisdropped";

/// The committed catalog at one time. Without functions, the other lists are not read.
#[derive(Debug, Default)]
pub(in crate::search) struct Catalog {
    stamp: String,
    pub(super) functions: Vec<Function>,
    pub(super) columns: Vec<Column>,
    definitions: Vec<Definition>,
}

impl Catalog {
    /// Reads the catalog, or returns the `known` one if it has not changed.
    pub(super) fn read(
        run: &mut Execution<'_>,
        known: Option<Arc<Catalog>>,
    ) -> Result<Arc<Catalog>, Halt> {
        let stamp = run.query(STAMP)?.rows[0][0].to_string();
        if let Some(known) = known.filter(|known| known.stamp == stamp) {
            return Ok(known);
        }
        let mut catalog = Catalog {
            stamp,
            functions: read_functions(run)?,
            ..Catalog::default()
        };
        if !catalog.functions.is_empty() {
            catalog.columns = read_columns(run)?;
            catalog.definitions = read_definitions(run, Dialect::Postgres);
        }
        Ok(Arc::new(catalog))
    }

    /// Returns the accesses of those statements in `sql` that do not change the schema.
    pub(super) fn accesses(&self, sql: &str) -> TableAccesses<'_> {
        let mut accesses = TableAccesses::new(Dialect::Postgres, &self.definitions);
        for statement in Statement::batch(sql, Dialect::Postgres) {
            if statement.has_schema_change() {
                continue;
            }
            accesses.add_sql(statement.text(0..statement.tokens().len()));
            // The list is empty only if it could not be read.
            if self.definitions.is_empty() {
                accesses.add_unknown();
            }
        }
        accesses
    }

    /// Returns the folded names of the tables that the `body` of a function reads.
    pub(super) fn tables_read_by(&self, body: &str) -> BTreeSet<String> {
        let accesses = TableAccesses::new(Dialect::Postgres, &self.definitions);
        accesses.coverage(body).tables
    }

    /// Returns whether `sql` changes the schema, or runs code that may do so.
    pub(super) fn may_be_changed_by(&self, sql: &str) -> bool {
        Statement::batch(sql, Dialect::Postgres).any(|statement| statement.has_schema_change())
            || self.accesses(sql).is_opaque()
    }
}

fn read_functions(run: &mut Execution<'_>) -> Result<Vec<Function>, Halt> {
    let names = |list: String| list.lines().map(fold).collect();
    let rows = run.query(FUNCTIONS)?.rows;
    let functions = rows.iter().map(|row| Function {
        id: row[0].to_string(),
        version: row[1].to_string(),
        name: row[2].to_string(),
        body: row[3].to_string(),
        arguments: names(row[4].to_string()),
        given_types: names(row[5].to_string()),
        ..Function::default()
    });
    Ok(functions.collect())
}

fn read_columns(run: &mut Execution<'_>) -> Result<Vec<Column>, Halt> {
    let rows = run.query(COLUMNS)?.rows;
    let columns = rows.iter().map(|row| Column {
        id: row[0].to_string(),
        schema: row[1].to_string(),
        table: row[2].to_string(),
        name: row[3].to_string(),
        ty: row[4].to_string(),
        modifier: row[5].to_string(),
    });
    Ok(columns.collect())
}
