//! The system catalogs and the information schema, generated from the schema that a statement sees.
//!
//! Each catalog is a [`Definition`]: a list of objects, and one expression per column. A query
//! computes only the columns that it reads. A value that the simulator does not know is an error,
//! which is raised unless the query's conditions on the other columns exclude its row.
//!
//! | module | contents |
//! | --- | --- |
//! | `objects` | the relations, columns, constraints and types of a schema, with their OIDs |
//! | `tables` | the catalogs that describe those objects, such as `pg_class` |
//! | `server` | the catalogs of roles, databases, access methods and other server-wide objects |
//! | `settings` | `pg_settings` |
//! | `views` | the views over the catalogs, such as `pg_tables` |
//! | `information_schema` | the information schema |
//! | `omitted` | the server's rows that are not generated, and the queries that ask for them |
//! | `comments` | comments on objects other than tables and columns |
//! | `definitions` | `pg_get_indexdef` and the other functions that reconstruct SQL |
//! | `sizes` | `pg_relation_size` and the other functions for sizes |
//! | `functions` | the remaining catalog functions, and the object identifier types |

/// Defines a catalog. `$objects` lists one `$row` per row, and each column has a name, a type and an
/// expression that may use `?`. A column that a newer version added starts with that version.
macro_rules! catalog {
    (
        $name:literal, $oid:literal, $extent:ident, |$schema:pat_param| $objects:expr,
        |$row:pat_param| { $($([$since:ident])? $column:ident: $ty:ident = $value:expr,)* }
    ) => {
        Definition {
            name: $name,
            oid: $oid,
            extent: Extent::$extent,
            columns: &[$((stringify!($column), $ty, catalog!(@since $($since)?)),)*],
            rows: |schema, demands| {
                let $schema: &Schema = schema;
                let mut rows = Vec::new();
                for object in $objects {
                    let $row = &object;
                    let mut row = RowBuilder::new(demands);
                    $(row.push(&|| Ok(Cell::into_value($value)));)*
                    rows.push(row.finish());
                }
                rows
            },
        }
    };
    (@since) => { rowlock_model::PostgresVersion::V15 };
    (@since $version:ident) => { rowlock_model::PostgresVersion::$version };
}

mod comments;
mod definitions;
mod functions;
mod information_schema;
mod objects;
mod omitted;
mod server;
mod settings;
mod sizes;
mod tables;
mod views;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion, Row, Value};
use rowlock_sql_postgres::plan::catalog::VirtualTable;
use rowlock_sql_postgres::plan::types::{RegKind, Type};

pub(in crate::exec) use self::definitions::key_text;
use super::DATABASE;
use crate::exec::bound::OuterScope;
use crate::exec::{Exec, Stop};
use crate::storage::catalog::Schema;

// The types of the columns.
const BOOL: Type = Type::Bool;
const CHAR: Type = Type::InternalChar;
const CHARS: Type = Type::Array(&Type::InternalChar);
const FLOAT4: Type = Type::Float4;
const INT2: Type = Type::Int2;
const INT2S: Type = Type::Array(&Type::Int2);
const INT2VECTOR: Type = Type::Vector(&Type::Int2);
const INT4: Type = Type::Int4;
const INT8: Type = Type::Int8;
const NAME: Type = Type::Name;
const NAMES: Type = Type::Array(&Type::Name);
const NODE_TREE: Type = Type::NodeTree;
const OID: Type = Type::Oid;
const OIDS: Type = Type::Array(&Type::Oid);
const OIDVECTOR: Type = Type::Vector(&Type::Oid);
const REGPROC: Type = Type::Reg(RegKind::Proc);
const REGTYPE: Type = Type::Reg(RegKind::Type);
const TEXT: Type = Type::Text;
const TEXTS: Type = Type::Array(&Type::Text);
const TIMESTAMPTZ: Type = Type::TimestampTz;
const VARCHAR: Type = Type::Varchar;

/// SQL `NULL`.
const NULL: Value = Value::Null;

/// Whether a definition has all the columns of the server's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    Complete,
    Partial,
}

/// A system catalog or a view over the catalogs.
struct Definition {
    /// The name, which is qualified in the information schema.
    name: &'static str,
    oid: u32,
    extent: Extent,
    /// The name and type of each column, and the first version that has it.
    columns: &'static [(&'static str, Type, PostgresVersion)],
    /// Generates the rows, given the demand for each of `columns`.
    rows: fn(&Schema, &[Demand]) -> Vec<CatalogRow>,
}

/// What a query needs of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    /// The server's version does not have the column.
    Absent,
    Unused,
    Used,
}

/// A generated row. Unused and unknown values are NULL.
struct CatalogRow {
    values: Row,
    /// The columns whose values are unknown, as a bit set, and the error for the first of them.
    unknown: Option<(u64, DbError)>,
}

struct RowBuilder<'a> {
    demands: std::slice::Iter<'a, Demand>,
    values: Vec<Value>,
    unknown: Option<(u64, DbError)>,
}

impl RowBuilder<'_> {
    fn new(demands: &[Demand]) -> RowBuilder<'_> {
        RowBuilder {
            demands: demands.iter(),
            values: Vec::with_capacity(demands.len()),
            unknown: None,
        }
    }

    fn push(&mut self, compute: &dyn Fn() -> Result<Value, DbError>) {
        let value = match self.demands.next() {
            Some(Demand::Used) => compute().unwrap_or_else(|error| {
                self.unknown.get_or_insert((0, error)).0 |= 1 << self.values.len();
                Value::Null
            }),
            Some(Demand::Unused) => Value::Null,
            Some(Demand::Absent) | None => return,
        };
        self.values.push(value);
    }

    fn finish(self) -> CatalogRow {
        CatalogRow {
            values: self.values.into(),
            unknown: self.unknown,
        }
    }
}

/// A Rust value that can be stored in a catalog column.
trait Cell {
    fn into_value(self) -> Value;
}

macro_rules! cells {
    ($($ty:ty => |$value:ident| $convert:expr,)*) => {
        $(impl Cell for $ty {
            fn into_value(self) -> Value {
                let $value = self;
                $convert
            }
        })*
    };
}

cells! {
    Value => |value| value,
    bool => |value| Value::Bool(value),
    i16 => |value| Value::Int(value.into()),
    i32 => |value| Value::Int(value.into()),
    i64 => |value| Value::Int(value),
    u32 => |value| Value::Int(value.into()),
    usize => |value| Value::Int(value as i64),
    f64 => |value| Value::Float(value),
    &str => |value| Value::text(value),
    String => |value| Value::text(value),
    &Arc<str> => |value| Value::Text(Arc::clone(value)),
}

impl<T: Cell> Cell for Option<T> {
    fn into_value(self) -> Value {
        self.map_or(Value::Null, Cell::into_value)
    }
}

impl<T: Cell> Cell for Vec<T> {
    fn into_value(self) -> Value {
        Value::Array(self.into_iter().map(Cell::into_value).collect())
    }
}

/// Returns the error for a value that the simulator does not know.
fn unknown<T>(what: impl std::fmt::Display) -> Result<T, DbError> {
    Err(DbError::unsupported(what, None))
}

/// Formats an `int2vector` or `oidvector`.
fn vector<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(" ")
}

fn definitions() -> impl Iterator<Item = &'static Definition> {
    let groups = [
        tables::CATALOGS,
        server::CATALOGS,
        settings::CATALOGS,
        views::CATALOGS,
        information_schema::CATALOGS,
    ];
    groups.into_iter().flatten()
}

fn definition(name: &str) -> Option<&'static Definition> {
    definitions().find(|definition| definition.name == name)
}

/// Looks up a catalog by name.
pub(super) fn lookup(name: &str, version: PostgresVersion) -> Option<VirtualTable> {
    let definition = definition(name)?;
    let columns = definition.columns.iter();
    let columns = columns.filter(|(.., since)| *since <= version);
    Some(VirtualTable {
        name: definition.name.into(),
        columns: columns.map(|(name, ty, _)| ((*name).into(), *ty)).collect(),
        is_partial: definition.extent == Extent::Partial,
        ..VirtualTable::default()
    })
}

/// Returns the OID of the named catalog.
fn oid_of(name: &str) -> Option<u32> {
    definition(name).map(|definition| definition.oid)
}

/// Returns the name of the catalog with this OID.
fn name_of(oid: u32) -> Option<&'static str> {
    let found = definitions().find(|definition| definition.oid == oid);
    found.map(|definition| definition.name)
}

/// The rows that a statement has generated for a catalog, which correlated subqueries reuse.
pub(in crate::exec) struct CachedCatalog {
    schema: Rc<Schema>,
    name: &'static str,
    unused: u64,
    rows: Rc<[CatalogRow]>,
}

impl Exec<'_> {
    /// Returns the rows of `view`, or `None` if it is not a catalog. They are journaled, so a resumed
    /// statement sees the same rows.
    pub(super) fn catalog_rows(
        &mut self,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Result<Option<Value>, Stop> {
        let Some(definition) = definition(&view.name) else {
            return Ok(None);
        };
        let reads_oid = |(at, (_, ty)): (usize, &(Arc<str>, Type))| {
            matches!(ty, Type::Oid | Type::Vector(Type::Oid)) && view.unused >> at & 1 == 0
        };
        if view.columns.iter().enumerate().any(reads_oid) {
            self.store.observe_oids()?;
        }
        let rows = self.filtered_rows(definition, view, outer);
        self.run.once_value(|| rows).map(Some)
    }

    fn filtered_rows(
        &mut self,
        definition: &'static Definition,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        let name = definition.name;
        if self.uses_transaction_snapshot() && self.store.has_stale_catalog(self.session) {
            let feature = format!("reading {name} under a snapshot that predates a schema change");
            return Err(DbError::unsupported(feature, None).into());
        }
        if name.starts_with("information_schema.") && !self.schema.is_superuser(&self.role()) {
            let feature = format!("reading {name} as a role other than a superuser");
            return Err(DbError::unsupported(feature, None).into());
        }
        let catalog_column = self.catalog_column_row(view, outer);
        if catalog_column.is_none() {
            self.reject_omitted_rows(view, outer)?;
        }
        let candidates = match name {
            settings::PG_SETTINGS => self.setting_rows(view, outer)?,
            _ => self.generated_rows(definition, view.unused),
        };
        let mut rows = Vec::new();
        'rows: for row in candidates.iter().chain(&catalog_column) {
            let unknown = row.unknown.as_ref().map_or(0, |(columns, _)| *columns);
            for (condition, columns) in &view.filter {
                if columns & unknown == 0
                    && self.eval_on_row(condition, &row.values, outer)? != Value::Bool(true)
                {
                    continue 'rows;
                }
            }
            if let Some((_, error)) = &row.unknown {
                return Err(error.clone().into());
            }
            rows.push(Value::Array(Arc::clone(&row.values)));
        }
        Ok(Value::Array(rows.into()))
    }

    fn generated_rows(&mut self, definition: &'static Definition, unused: u64) -> Rc<[CatalogRow]> {
        let is_same = |cached: &&CachedCatalog| {
            (cached.name, cached.unused) == (definition.name, unused)
                && Rc::ptr_eq(&cached.schema, &self.schema)
        };
        if let Some(cached) = self.catalogs.iter().find(is_same) {
            return Rc::clone(&cached.rows);
        }
        let mut position = 0;
        let demands = definition.columns.iter().map(|(.., since)| {
            if *since > self.schema.server_version {
                return Demand::Absent;
            }
            position += 1;
            match unused >> (position - 1) & 1 {
                0 => Demand::Used,
                _ => Demand::Unused,
            }
        });
        let demands: Vec<Demand> = demands.collect();
        let rows: Rc<[CatalogRow]> = (definition.rows)(&self.schema, &demands).into();
        self.catalogs.push(CachedCatalog {
            schema: Rc::clone(&self.schema),
            name: definition.name,
            unused,
            rows: Rc::clone(&rows),
        });
        rows
    }
}
