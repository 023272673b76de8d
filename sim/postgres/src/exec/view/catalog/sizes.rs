//! The functions for the sizes of database objects (manual, "Database Object Management Functions").
//!
//! The size of a table on a server depends on its history, and on when it was vacuumed. The simulator
//! estimates the smallest size that holds the current row versions, as after `VACUUM FULL`, and the
//! scope of the check says so. A statement may report such a size, but is unsupported if it
//! [depends](depends_on_size) on it. The cross-check detects a program that acts on a different size.

use rowlock_engine::omission::SMALLEST_SIZES;
use rowlock_model::{DbError, PostgresVersion, Value};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::plan::catalog::{Column, IndexMethod, RelationId, Table};
use rowlock_sql_postgres::plan::expr::catalog::Measure;
use rowlock_sql_postgres::plan::size_use::depends_on_size;
use rowlock_sql_postgres::plan::types::{Modifier, Type, input, number};
use rowlock_sql_postgres::plan::{Plan, oid};
use rust_decimal::Decimal;

use super::functions::regclass_input;
use super::objects::{self, IndexEntry, Relation};
use super::{DATABASE, unknown};
use crate::exec::view::DATABASE_OID;
use crate::exec::{Exec, Stop};
use crate::storage::object::name;
use crate::{LockMode, Store};

/// The size of a page in bytes.
const PAGE: usize = 8_192;

/// The number of pages of the catalogs in a new database, approximately.
const CATALOG_PAGES: usize = 940;

/// The number of integer keys that a leaf page of a B-tree holds after a build.
const ENTRIES_PER_LEAF: usize = 366;

/// The units of sizes. Each is 1,024 times the one before it.
const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];

impl Exec<'_> {
    /// Calls a function that returns a size in bytes.
    pub(in crate::exec) fn size(
        &mut self,
        measure: Measure,
        args: &[Value],
    ) -> Result<Value, Stop> {
        self.run.has_read_size = true;
        self.run.has_function_read_size |= self.depth > 0;
        self.store.differences.record_omission(SMALLEST_SIZES);
        if measure == Measure::Database {
            return self.database_size(&args[0]);
        }
        let is_main_fork = match args.get(1).and_then(Value::as_str) {
            None | Some("main") => true,
            Some("fsm" | "vm" | "init") => false,
            Some(_) => return Err(DbError::postgres("22023", "invalid fork name").into()),
        };
        // The relation is journaled, because a rerun may no longer find it.
        let schema = &self.schema;
        let found = self.run.once_value(|| {
            let oid = regclass_input(schema, args[0].as_str().unwrap_or_default())?;
            Ok(match objects::relation(schema, oid) {
                Some(_) => Value::Int(oid.into()),
                None if (1..oid::FIRST_NORMAL).contains(&oid) => {
                    unknown("the size of a system catalog")?
                }
                None => Value::Null,
            })
        })?;
        let Value::Int(oid) = found else {
            return Ok(Value::Null);
        };
        let id = RelationId(oid as u32);
        self.lock_briefly(id, LockMode::AccessShare, |exec| {
            if matches!(measure, Measure::Indexes | Measure::Total) {
                exec.lock_indexes_briefly(id)?;
            }
            let (schema, _) = exec.store.schema_of(exec.session);
            exec.run.once_value(|| {
                Ok(match objects::relation(&schema, id.0) {
                    Some(relation) if is_main_fork => bytes(pages(exec.store, relation, measure)?),
                    Some(_) => Value::Int(0),
                    None => Value::Null,
                })
            })
        })
    }

    /// Locks and releases each index of a table in turn.
    fn lock_indexes_briefly(&mut self, table: RelationId) -> Result<(), Stop> {
        let (schema, _) = self.store.schema_of(self.session);
        let indexes = schema
            .tables
            .get(&table)
            .into_iter()
            .flat_map(|t| &t.indexes);
        let ids = indexes.map(|index| Value::Int(index.id.0.into()));
        if let Value::Array(ids) = self.run.once_value(|| Ok(Value::Array(ids.collect())))? {
            for id in ids.iter().filter_map(Value::as_int) {
                self.lock_briefly(RelationId(id as u32), LockMode::AccessShare, |_| Ok(()))?;
            }
        }
        Ok(())
    }

    /// Implements `pg_database_size`, which takes no locks.
    fn database_size(&mut self, database: &Value) -> Result<Value, Stop> {
        if database.as_str() != Some(DATABASE) && database.as_int() != Some(DATABASE_OID) {
            return Ok(unknown("the size of another database")?);
        }
        let (schema, _) = self.store.schema_of(self.session);
        self.run.once_value(|| {
            let mut total = CATALOG_PAGES;
            for relation in objects::relations(&schema) {
                total += pages(self.store, relation, Measure::Table).unwrap_or(0);
            }
            Ok(bytes(total))
        })
    }

    /// Fails if the running statement has read a size, and `plan` depends on it. `variables` are the
    /// types of the parameters that stand for the variables of a function.
    #[inline]
    pub(in crate::exec) fn check_size_use(
        &self,
        plan: &Plan,
        variables: &[Type],
    ) -> Result<(), DbError> {
        let depends = || depends_on_size(plan, self.run.has_function_read_size, variables);
        if self.run.has_read_size && with_room(plan.is_deep, depends) {
            return unknown("comparing or storing the size of a table");
        }
        Ok(())
    }
}

fn bytes(pages: usize) -> Value {
    Value::Int((pages * PAGE) as i64)
}

/// Returns the number of pages that `measure` counts for a relation.
fn pages(store: &mut Store, relation: Relation<'_>, measure: Measure) -> Result<usize, DbError> {
    let table = match relation {
        Relation::Table(table) => table,
        _ if measure == Measure::Indexes => return Ok(0),
        Relation::Sequence(_) => return Ok(1),
        Relation::Index(index) => return Ok(index_pages(store, index)),
    };
    if table.is_unmodeled() {
        return unknown(format!("the size of {}", table.name));
    }
    if !has_storage(table) {
        return Ok(0);
    }
    let mut total = 0;
    if measure != Measure::Indexes {
        let used: usize = row_sizes(store, table).iter().sum();
        // An empty TOAST table has only the metapage of its index.
        let has_toast = measure != Measure::Fork && table.columns.iter().any(may_be_long);
        total += used.div_ceil(PAGE) + usize::from(has_toast);
    }
    if matches!(measure, Measure::Indexes | Measure::Total) {
        for index in objects::indexes(table) {
            total += index_pages(store, index);
        }
    }
    Ok(total)
}

fn has_storage(table: &Table) -> bool {
    matches!(objects::table_kind(table), "r" | "m") && !table.is_unmodeled()
}

/// Returns the size in bytes of each row version of a table.
fn row_sizes(store: &mut Store, table: &Table) -> Vec<usize> {
    if store.world.footprint.is_on() {
        store.world.footprint.read(name::table(table.id));
    }
    let versions = store.scan_unrecorded(table.id);
    Vec::from_iter(versions.iter().map(|version| store.version(*version).size))
}

fn index_pages(store: &mut Store, entry: IndexEntry<'_>) -> usize {
    if !has_storage(entry.table) {
        return 0;
    }
    let leaves = row_sizes(store, entry.table)
        .len()
        .div_ceil(ENTRIES_PER_LEAF);
    match entry.index.map(|index| &index.method) {
        // A B-tree has a metapage, and a root above several leaves.
        Some(IndexMethod::BTree) => 1 + leaves + usize::from(leaves > 1),
        Some(IndexMethod::Hash { buckets }) => 2 + leaves.max(*buckets as usize),
        _ => 1 + leaves.max(1),
    }
}

/// Returns whether the values of a column can be so long that its table needs a TOAST table.
fn may_be_long(column: &Column) -> bool {
    use Type::{Array, Bytea, Char, Cidr, Citext, Inet, Json, Jsonb, Numeric, Text, Varchar};
    match (column.declared.ty, column.declared.modifier) {
        (Varchar | Char, Some(Modifier::Length(characters))) => characters > 500,
        (Varchar | Char | Numeric, modifier) => modifier.is_none(),
        (ty, _) => matches!(
            ty,
            Text | Citext | Bytea | Json | Jsonb | Inet | Cidr | Array(_)
        ),
    }
}

/// Implements `pg_size_pretty`.
pub(super) fn pretty(size: &Value) -> String {
    let size = match size {
        Value::Decimal(size) => *size,
        other => other.as_int().unwrap_or(0).into(),
    };
    if size.abs() < Decimal::from(10 * 1_024) {
        return format!("{size} bytes");
    }
    // The size in halves of the unit, so that it can be rounded.
    let mut halves = size.trunc().mantissa() / 512;
    let mut unit = 1;
    while halves.abs() >= 20 * 1_024 - 1 && unit + 1 < UNITS.len() {
        halves /= 1_024;
        unit += 1;
    }
    format!("{} {}", (halves + halves.signum()) / 2, UNITS[unit])
}

/// Implements `pg_size_bytes`.
pub(super) fn parse(text: &str, version: PostgresVersion) -> Result<i64, DbError> {
    let trimmed = text.trim();
    let digits = trimmed.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &trimmed[digits.len()..];
    let is_bytes =
        unit.is_empty() || (unit.eq_ignore_ascii_case("B") && version >= PostgresVersion::V16);
    let power = UNITS.iter().position(|u| u.eq_ignore_ascii_case(unit));
    let invalid = || DbError::postgres("22023", format!("invalid size: \"{text}\""));
    let power = power.or(is_bytes.then_some(0)).ok_or_else(invalid)?;
    let amount = match input::decimal(digits) {
        Err(error) if &*error.code == "22P02" => return Err(invalid()),
        amount => amount?,
    };
    let size = number::multiply(&amount, &Decimal::from(1_i64 << (10 * power)))?;
    number::decimal_to_int(&size, Type::Int8)
}
