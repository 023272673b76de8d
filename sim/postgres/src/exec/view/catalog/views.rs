//! The views over the system catalogs (manual, "System Views"), and the statistics views.

use rowlock_model::DbError;
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::definitions::index_definition;
use super::objects::{self, table_kind};
use super::tables::{has_rules, owner, policy, row_security};
use super::{
    BOOL, Cell, Definition, Extent, FLOAT4, INT4, INT8, NAME, NAMES, NULL, OID, REGTYPE,
    RowBuilder, TEXT, TIMESTAMPTZ, unknown,
};
use crate::storage::catalog::Schema;
use crate::utility::role::SUPERUSER;

pub(super) static CATALOGS: &[Definition] = &[
    catalog!("pg_tables", 12_033, Complete, |schema| of_kind(schema, "rp"), |table| {
        schemaname: NAME = &table.schema,
        tablename: NAME = &table.name,
        tableowner: NAME = owner_name(schema)?,
        tablespace: NAME = NULL,
        hasindexes: BOOL = !objects::indexes(table).is_empty(),
        hasrules: BOOL = has_rules(table),
        hastriggers: BOOL = objects::has_triggers(schema, table),
        rowsecurity: BOOL = row_security(Some(table))?,
    }),
    catalog!("pg_views", 12_028, Partial, |schema| of_kind(schema, "v"), |view| {
        schemaname: NAME = &view.schema,
        viewname: NAME = &view.name,
        viewowner: NAME = owner_name(schema)?,
        definition: TEXT = unknown::<&str>("the text of a view's definition")?,
    }),
    catalog!("pg_matviews", 12_038, Partial, |schema| of_kind(schema, "m"), |view| {
        schemaname: NAME = &view.schema,
        matviewname: NAME = &view.name,
        matviewowner: NAME = owner_name(schema)?,
        hasindexes: BOOL = !objects::indexes(view).is_empty(),
        ispopulated: BOOL = view.materialized.as_ref().is_some_and(|m| m.is_populated),
    }),
    catalog!("pg_indexes", 12_043, Complete,
        |schema| objects::tables(schema).flat_map(objects::indexes), |index| {
        schemaname: NAME = &index.table.schema,
        tablename: NAME = &index.table.name,
        indexname: NAME = index.name,
        tablespace: NAME = NULL,
        indexdef: TEXT = index_definition(schema, *index, false)?,
    }),
    catalog!("pg_sequences", 12_048, Partial, |schema| schema.sequences.values(), |sequence| {
        schemaname: NAME = &sequence.schema,
        sequencename: NAME = &sequence.name,
        sequenceowner: NAME = owner_name(schema)?,
        data_type: REGTYPE = sequence.ty.name(),
        start_value: INT8 = sequence.start,
        min_value: INT8 = sequence.min,
        max_value: INT8 = sequence.max,
        increment_by: INT8 = sequence.increment,
        cycle: BOOL = sequence.cycle,
        cache_size: INT8 = sequence.cache,
    }),
    catalog!("pg_user", 12_014, Partial, |schema| objects::roles(schema), |(oid, name)| {
        // The view lists only the roles that can log in.
        usename: NAME = can_login(*oid).map(|_| *name)?,
        usesysid: OID = can_login(*oid).map(|_| *oid)?,
        usesuper: BOOL = can_login(*oid).map(|_| schema.is_superuser(name))?,
    }),
    catalog!("pg_policies", 12_018, Complete, |schema| policies(schema), |(table, name)| {
        schemaname: NAME = &table.schema,
        tablename: NAME = &table.name,
        policyname: NAME = *name,
        permissive: TEXT = policy()?,
        roles: NAMES = policy()?,
        cmd: TEXT = policy()?,
        qual: TEXT = policy()?,
        with_check: TEXT = policy()?,
    }),
    catalog!("pg_stat_user_indexes", 12_196, Partial,
        |schema| of_kind(schema, "rm").flat_map(objects::indexes), |index| {
        relid: OID = index.table.id.0,
        indexrelid: OID = index.oid,
        schemaname: NAME = &index.table.schema,
        relname: NAME = &index.table.name,
        indexrelname: NAME = index.name,
    }),
    // The simulator collects no cumulative statistics, so only `ANALYZE` changes them.
    catalog!("pg_stat_user_tables", 12_161, Partial, |schema| of_kind(schema, "rpm"), |table| {
        relid: OID = table.id.0,
        schemaname: NAME = &table.schema,
        relname: NAME = &table.name,
        n_live_tup: INT8 = analyzed_rows(table).unwrap_or(0),
        n_dead_tup: INT8 = 0,
        last_vacuum: TIMESTAMPTZ = NULL,
        last_autovacuum: TIMESTAMPTZ = NULL,
        last_analyze: TIMESTAMPTZ = match analyzed_rows(table) {
            Some(_) => unknown("the time of the last ANALYZE")?,
            None => NULL,
        },
        last_autoanalyze: TIMESTAMPTZ = NULL,
    }),
    catalog!("pg_statio_all_tables", 12_171, Partial, |schema| of_kind(schema, "rm"), |table| {
        relid: OID = table.id.0,
        schemaname: NAME = &table.schema,
        relname: NAME = &table.name,
    }),
    catalog!("pg_stats", 12_053, Partial, |schema| analyzed_columns(schema), |(table, at)| {
        schemaname: NAME = &table.schema,
        tablename: NAME = &table.name,
        attname: NAME = &table.columns[*at].name,
        null_frac: FLOAT4 = statistic()?,
        avg_width: INT4 = statistic()?,
        n_distinct: FLOAT4 = statistic()?,
    }),
];

/// Returns the tables whose `relkind` is one of `letters`.
pub(super) fn of_kind<'a>(schema: &'a Schema, letters: &'a str) -> impl Iterator<Item = &'a Table> {
    objects::tables(schema).filter(move |table| letters.contains(table_kind(table)))
}

pub(super) fn owner_name(schema: &Schema) -> Result<&'static str, DbError> {
    owner(schema).map(|_| SUPERUSER)
}

/// Returns whether a role can log in, which is known only for the bootstrap superuser.
pub(super) fn can_login(role: u32) -> Result<bool, DbError> {
    Ok(role == objects::OWNER || unknown("the LOGIN attribute of a role")?)
}

/// Returns each row security policy with its table.
fn policies(schema: &Schema) -> impl Iterator<Item = (&Table, &str)> {
    objects::tables(schema).flat_map(|table| {
        let names = objects::unmodeled_on(table, ObjectKind::Policy);
        names
            .filter(|name| !name.is_empty())
            .map(move |name| (table, name))
    })
}

/// Returns the number of rows that the last `ANALYZE` of a table found.
fn analyzed_rows(table: &Table) -> Option<i64> {
    let stats = table.stats.as_ref().filter(|s| !s.columns.is_empty())?;
    Some(stats.rows as i64)
}

/// Returns the table and position of each column that has statistics.
fn analyzed_columns(schema: &Schema) -> impl Iterator<Item = (&Table, usize)> {
    objects::tables(schema).flat_map(|table| {
        let columns = table
            .stats
            .iter()
            .flat_map(|s| s.columns.iter().enumerate());
        columns.filter_map(move |(at, stats)| stats.as_ref().map(|_| (table, at)))
    })
}

fn statistic() -> Result<f64, DbError> {
    unknown("the statistics of an analyzed column")
}
