//! Enumerates the relations, columns, indexes, constraints and types of a schema as the server's
//! catalogs list them, and assigns OIDs to those that the schema stores without one.

use std::sync::Arc;

use rowlock_engine::hash::hash_text;
use rowlock_model::{DbError, PostgresVersion, Value};
use rowlock_sql_postgres::plan::catalog::{
    Check, Column, Domain, EnumType, ForeignKey, Index, IndexKey, RelationId, Sequence, TEMPORARY,
    Table, Trigger,
};
use rowlock_sql_postgres::plan::deparsed::referenced_columns;
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::oid::{self, BuiltinType, FIRST_FREE_SLOT, SLOTS};
use rowlock_sql_postgres::plan::qualified::PUBLIC;
use rowlock_sql_postgres::plan::types::extension::CatalogType;
use rowlock_sql_postgres::plan::types::{DeclaredType, Type};
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::unknown;
use crate::storage::catalog::Schema;
use crate::utility::role::SUPERUSER;

/// The OID of the schema `pg_catalog`.
pub(super) const PG_CATALOG: u32 = 11;

/// The OID of the bootstrap superuser, who owns all objects.
pub(super) const OWNER: u32 = 10;

/// The role that owns the schema `public`.
pub(super) const DATABASE_OWNER: (u32, &str) = (6_171, "pg_database_owner");

/// The first slot of objects that are identified by name. The slots below belong to columns.
const FIRST_NAMED_SLOT: u32 = 2_048;

// The pseudo-owners from which the OIDs of objects without a stored owner are derived.
const ROLES: u32 = 1;
const EXTENSIONS: u32 = 2;

/// The columns that every table has, from attribute number -1 downward, with their type OIDs.
const SYSTEM_COLUMNS: [(&str, u32); 6] = [
    ("ctid", 27),
    ("xmin", 28),
    ("cmin", 29),
    ("xmax", 28),
    ("cmax", 29),
    ("tableoid", 26),
];

/// The columns of every sequence, with their type OIDs.
const SEQUENCE_COLUMNS: [(&str, u32); 3] = [("last_value", 20), ("log_cnt", 20), ("is_called", 16)];

/// Assigns OIDs to named objects of one owner. An OID depends on the name, so that it survives the
/// creation and removal of other objects.
struct NamedOids {
    owner: u32,
    taken: Vec<u32>,
}

impl NamedOids {
    fn of(owner: u32) -> NamedOids {
        let taken = Vec::new();
        NamedOids { owner, taken }
    }

    fn next(&mut self, name: &str) -> u32 {
        self.numbered(hash_text(name.as_bytes()).unsigned_abs())
    }

    /// Like [`next`](Self::next), but the OIDs increase with `order` until they wrap around. The name
    /// still counts, because a later object can reuse the `order` of a dropped one.
    fn next_in_order(&mut self, name: &str, order: u32) -> u32 {
        const STRIDE: u32 = 16;
        let offset = hash_text(name.as_bytes()).unsigned_abs() % STRIDE;
        self.numbered(order.wrapping_mul(STRIDE) + offset)
    }

    fn numbered(&mut self, number: u32) -> u32 {
        let count = SLOTS - FIRST_NAMED_SLOT;
        let mut slot = number % count;
        while self.taken.contains(&slot) {
            slot = (slot + 1) % count;
        }
        self.taken.push(slot);
        oid::derived(self.owner, FIRST_NAMED_SLOT + slot)
    }
}

/// Returns the OID of the default of a column, or of the label of an enum type, at `position`.
pub(super) fn positional_oid(owner: u32, position: usize) -> u32 {
    oid::derived(owner, FIRST_FREE_SLOT + position as u32)
}

/// Returns the OID and name of each schema.
pub(super) fn namespaces(schema: &Schema) -> Vec<(u32, &str)> {
    let builtin = [
        (99, "pg_toast"),
        (PG_CATALOG, "pg_catalog"),
        (2_200, PUBLIC),
        (13_000, "information_schema"),
    ];
    let created = schema.schemas.iter().map(|(name, id)| (id.0, &**name));
    builtin.into_iter().chain(created).collect()
}

/// Returns the OID of a schema, or 0 if it does not exist.
pub(super) fn namespace_oid(schema: &Schema, name: &str) -> u32 {
    let found = namespaces(schema).into_iter().find(|(_, n)| *n == name);
    found.map_or(0, |(oid, _)| oid)
}

/// Returns the OID and name of each role, except for the predefined ones.
pub(super) fn roles(schema: &Schema) -> Vec<(u32, &str)> {
    let mut oids = NamedOids::of(ROLES);
    let created = schema.roles.keys().map(|name| (oids.next(name), &**name));
    [(OWNER, SUPERUSER)].into_iter().chain(created).collect()
}

/// Returns the OID and name of each installed extension.
pub(super) fn extensions(schema: &Schema) -> Vec<(u32, &str)> {
    let mut names = vec!["plpgsql"];
    let modeled = schema.extensions.keys().map(|name| &**name);
    for name in modeled.chain(unmodeled(schema, ObjectKind::Extension)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let mut oids = NamedOids::of(EXTENSIONS);
    let with_oid = |name| (oids.next(name), name);
    names.into_iter().map(with_oid).collect()
}

/// Returns the names of the unmodeled objects of one kind that do not belong to a table.
pub(super) fn unmodeled(schema: &Schema, kind: ObjectKind) -> impl Iterator<Item = &str> {
    let objects = schema.unmodeled.iter().filter(move |o| o.kind == kind);
    objects.map(|object| &*object.name)
}

/// Returns the names of a table's unmodeled objects of one kind.
pub(super) fn unmodeled_on(table: &Table, kind: ObjectKind) -> impl Iterator<Item = &str> {
    let objects = table.unmodeled.iter().filter(move |o| o.kind == kind);
    objects.map(|object| &*object.name)
}

/// Returns the tables, views and composite types.
pub(super) fn tables(schema: &Schema) -> impl Iterator<Item = &Table> {
    schema.tables.values().map(|table| &**table)
}

/// Returns the `pg_class.relkind` letter of a table, view or composite type.
pub(super) fn table_kind(table: &Table) -> &'static str {
    match table {
        _ if table.view.is_some() => "v",
        _ if table.materialized.is_some() => "m",
        _ if table.is_type => "c",
        _ if table.partitioned.is_some() => "p",
        _ => "r",
    }
}

/// Returns whether a table has triggers, including the internal ones of its constraints.
pub(super) fn has_triggers(schema: &Schema, table: &Table) -> bool {
    !triggers(table).is_empty()
        || !table.foreign_keys.is_empty()
        || table.indexes.iter().any(|index| index.deferrable)
        || schema.has_referencing_keys(table.id)
}

/// A row of `pg_class`.
#[derive(Clone, Copy)]
pub(super) enum Relation<'a> {
    Table(&'a Table),
    Sequence(&'a Sequence),
    Index(IndexEntry<'a>),
}

impl<'a> Relation<'a> {
    pub(super) fn oid(self) -> u32 {
        match self {
            Relation::Table(table) => table.id.0,
            Relation::Sequence(sequence) => sequence.id.0,
            Relation::Index(index) => index.oid,
        }
    }

    pub(super) fn name(self) -> &'a str {
        match self {
            Relation::Table(table) => &table.name,
            Relation::Sequence(sequence) => &sequence.name,
            Relation::Index(index) => index.name,
        }
    }

    pub(super) fn namespace(self) -> &'a str {
        match self {
            Relation::Table(table) | Relation::Index(IndexEntry { table, .. }) => &table.schema,
            Relation::Sequence(sequence) => &sequence.schema,
        }
    }

    /// Returns the `relkind` letter.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Relation::Table(table) => table_kind(table),
            Relation::Sequence(_) => "S",
            Relation::Index(index) if index.table.partitioned.is_some() => "I",
            Relation::Index(_) => "i",
        }
    }

    pub(super) fn table(self) -> Option<&'a Table> {
        match self {
            Relation::Table(table) => Some(table),
            _ => None,
        }
    }

    /// Returns the table that this is, or that this index or sequence belongs to.
    pub(super) fn owner(self, schema: &'a Schema) -> Option<&'a Table> {
        match self {
            Relation::Table(table) | Relation::Index(IndexEntry { table, .. }) => Some(table),
            Relation::Sequence(sequence) => Some(schema.tables.get(&sequence.owner?.0)?),
        }
    }

    pub(super) fn is_temporary(self) -> bool {
        self.namespace().starts_with(TEMPORARY)
    }

    /// Returns the partitioned table or index that this is a partition of.
    pub(super) fn partition_parent(self) -> Option<RelationId> {
        match self {
            Relation::Table(table) => table.partition.as_ref().and(table.parents.first().copied()),
            Relation::Index(entry) => entry.index?.parent,
            Relation::Sequence(_) => None,
        }
    }
}

/// Returns all relations.
pub(super) fn relations(schema: &Schema) -> Vec<Relation<'_>> {
    let mut all: Vec<Relation<'_>> = tables(schema).map(Relation::Table).collect();
    all.extend(schema.sequences.values().map(|s| Relation::Sequence(s)));
    all.extend(tables(schema).flat_map(indexes).map(Relation::Index));
    all.sort_by_key(|relation| oid::split(relation.oid()));
    all
}

/// Returns the relation with this OID.
pub(super) fn relation(schema: &Schema, oid: u32) -> Option<Relation<'_>> {
    if let Some(table) = schema.tables.get(&RelationId(oid)) {
        return Some(Relation::Table(table));
    }
    if let Some(sequence) = schema.sequences.get(&RelationId(oid)) {
        return Some(Relation::Sequence(sequence));
    }
    let indexes = indexes(owning_table(schema, oid)?);
    let found = indexes.into_iter().find(|index| index.oid == oid);
    found.map(Relation::Index)
}

/// Returns the table that an index, constraint, trigger or default with this OID would belong to.
pub(super) fn owning_table(schema: &Schema, oid: u32) -> Option<&Table> {
    let owner = RelationId(oid::split(oid).0);
    let by_id = schema.tables.get(&owner).map(|table| &**table);
    by_id.or_else(|| tables(schema).find(|t| t.indexes.iter().any(|index| index.id == owner)))
}

/// Returns an OID for each named object of a table that has none of its own. Objects of different
/// kinds may share an OID, as they are in different catalogs.
fn with_oids<'a, T>(
    table: &Table,
    objects: impl Iterator<Item = (&'a str, T)>,
) -> Vec<(u32, &'a str, T)> {
    let mut oids = NamedOids::of(table.id.0);
    let with_oid = |(name, object)| (oids.next(name), name, object);
    objects.map(with_oid).collect()
}

/// A row of `pg_index`.
#[derive(Clone, Copy)]
pub(super) struct IndexEntry<'a> {
    pub(super) oid: u32,
    pub(super) name: &'a str,
    pub(super) table: &'a Table,
    /// The definition, unless only the name is known.
    pub(super) index: Option<&'a Index>,
    /// False while the index is created or dropped concurrently, and after that has failed.
    pub(super) is_valid: bool,
    pub(super) is_exclusion: bool,
}

impl<'a> IndexEntry<'a> {
    pub(super) fn definition(self) -> Result<&'a Index, DbError> {
        let missing = || unknown(format!("the definition of the index {}", self.name));
        self.index.map_or_else(missing, Ok)
    }
}

/// Returns the indexes of a table.
pub(super) fn indexes(table: &Table) -> Vec<IndexEntry<'_>> {
    let entry = |oid, name, index, (is_valid, is_exclusion)| IndexEntry {
        oid,
        name,
        table,
        index,
        is_valid,
        is_exclusion,
    };
    let unfinished = table.unfinished_indexes.iter();
    let others = unfinished
        .map(|name| (&**name, (false, false)))
        .chain(table.exclusions.iter().map(|e| (&*e.name, (true, true))))
        .chain(unmodeled_on(table, ObjectKind::Index).map(|name| (name, (true, false))));
    let others = with_oids(table, others).into_iter();
    let modeled = table.indexes.iter();
    modeled
        .map(|index| {
            entry(
                index.id.0,
                &*index.name,
                Some(index),
                (index.is_valid, false),
            )
        })
        .chain(others.map(|(oid, name, flags)| entry(oid, name, None, flags)))
        .collect()
}

/// Returns the OID, name and, if it is modeled, the definition of each trigger of a table.
pub(super) fn triggers(table: &Table) -> Vec<(u32, &str, Option<&Trigger>)> {
    let modeled = table.triggers.iter().map(|t| (&*t.name, Some(t)));
    let others = unmodeled_on(table, ObjectKind::Trigger).map(|name| (name, None));
    with_oids(table, modeled.chain(others))
}

/// A row of `pg_attribute`.
pub(super) struct Attribute<'a> {
    pub(super) relation: Relation<'a>,
    pub(super) number: i32,
    source: AttributeSource<'a>,
}

enum AttributeSource<'a> {
    /// A column of the relation.
    Column(&'a Column),
    /// A column of an index that is a column of its table.
    Indexed(&'a Column),
    /// A column of an index that is an expression.
    Expression(&'a IndexKey),
    /// A system column or a column of a sequence, with its type OID.
    Fixed(&'static str, u32),
}

impl<'a> Attribute<'a> {
    /// Returns the definition, if this is a column of a table, view or composite type.
    pub(super) fn column(&self) -> Option<&'a Column> {
        match self.source {
            AttributeSource::Column(column) => Some(column),
            _ => None,
        }
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.column().is_some_and(|column| column.dropped)
    }

    pub(super) fn name(&self, schema: &Schema) -> String {
        match self.source {
            _ if self.is_dropped() => format!("........pg.dropped.{}........", self.number),
            AttributeSource::Column(column) | AttributeSource::Indexed(column) => {
                column.name.to_string()
            }
            AttributeSource::Fixed(name, _) => name.to_owned(),
            AttributeSource::Expression(key) => {
                let text = key
                    .deparsed
                    .print(&key.expr, true, schema, &|_, _| String::new());
                let call = text.filter(|_| key.deparsed.is_call());
                let name = call.and_then(|text| Some(text.split_once('(')?.0.to_lowercase()));
                name.unwrap_or_else(|| "expr".to_owned())
            }
        }
    }

    /// Returns the OID of the type and the type modifier.
    pub(super) fn ty(&self, schema: &Schema) -> Result<(u32, i32), DbError> {
        Ok(match self.source {
            _ if self.is_dropped() => (0, -1),
            AttributeSource::Column(column) | AttributeSource::Indexed(column) => {
                return column_type(schema, column);
            }
            AttributeSource::Expression(key) => (oid::of_type(key.ty, schema), -1),
            AttributeSource::Fixed(_, ty) => (ty, -1),
        })
    }

    pub(super) fn is_not_null(&self) -> bool {
        match (&self.source, self.relation) {
            (AttributeSource::Column(column), Relation::Table(table)) => {
                !column.dropped && is_not_null(table, self.number as usize - 1)
            }
            (source, _) => matches!(source, AttributeSource::Fixed(..)),
        }
    }

    /// Returns the number of parent tables that the column is inherited from.
    pub(super) fn parents(&self, schema: &Schema) -> usize {
        let Some((table, column)) = self.relation.table().zip(self.column()) else {
            return 0;
        };
        let parents = table.parents.iter().filter_map(|id| schema.tables.get(id));
        parents.filter(|p| p.column(&column.name).is_some()).count()
    }
}

/// Returns the OID of a column's type and its type modifier.
pub(super) fn column_type(schema: &Schema, column: &Column) -> Result<(u32, i32), DbError> {
    match (&column.domain, &column.unmodeled) {
        (_, Some(reason)) => unknown(format!("the type of the column {} ({reason})", column.name)),
        (Some(domain), _) => Ok((oid::of_domain(domain, schema), -1)),
        _ => Ok(declared_type(schema, column.declared)),
    }
}

pub(super) fn declared_type(schema: &Schema, declared: DeclaredType) -> (u32, i32) {
    let ty = oid::of_type(declared.ty, schema);
    (ty, oid::type_modifier(declared))
}

/// Returns whether the column at `position` has a `NOT NULL` constraint, valid or not.
pub(super) fn is_not_null(table: &Table, position: usize) -> bool {
    let mut checks = table.checks.iter();
    table.columns[position].not_null || checks.any(|c| c.not_null_column() == Some(position))
}

/// Returns the expression that `pg_attrdef` stores for a column: its default or its generation
/// expression.
pub(super) fn stored_default(column: &Column) -> Option<&Expr> {
    // The server does not store a default that is a plain NULL.
    let is_stored = |default: &&Expr| {
        column.identity.is_none()
            && (**default != Expr::Const(Value::Null) || column.declared.modifier.is_some())
    };
    let default = column.default.as_ref().filter(is_stored);
    let stored = column.generated.as_ref().or(default);
    stored.filter(|_| !column.dropped)
}

/// Returns the columns of a relation.
pub(super) fn attributes(relation: Relation<'_>) -> Vec<Attribute<'_>> {
    let fixed = |(name, ty)| AttributeSource::Fixed(name, ty);
    let own: Vec<AttributeSource<'_>> = match relation {
        Relation::Table(table) => table.columns.iter().map(AttributeSource::Column).collect(),
        Relation::Sequence(_) => SEQUENCE_COLUMNS.map(fixed).into(),
        Relation::Index(IndexEntry { index: None, .. }) => Vec::new(),
        Relation::Index(IndexEntry {
            index: Some(index),
            table,
            ..
        }) => {
            let column = |at: &usize| AttributeSource::Indexed(&table.columns[*at]);
            let keys = index.keys.iter().map(|key| {
                let plain = key.column.as_ref().map(column);
                plain.unwrap_or(AttributeSource::Expression(key))
            });
            keys.chain(index.include.iter().map(column)).collect()
        }
    };
    let has_system_columns = matches!(relation.kind(), "r" | "p" | "m" | "S");
    let system = SYSTEM_COLUMNS.into_iter().filter(|_| has_system_columns);
    let system = (1..).map(|n: i32| -n).zip(system.map(fixed));
    let attribute = |(number, source)| Attribute {
        relation,
        number,
        source,
    };
    system.chain((1..).zip(own)).map(attribute).collect()
}

/// A row of `pg_constraint`.
pub(super) struct Constraint<'a> {
    pub(super) oid: u32,
    pub(super) name: Arc<str>,
    pub(super) table: &'a Table,
    pub(super) kind: ConstraintKind<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum ConstraintKind<'a> {
    /// A primary key or a unique constraint.
    Key(&'a Index),
    Check(&'a Check),
    /// `NOT NULL` on the column at this position, and whether it is validated.
    NotNull(usize, bool),
    Foreign(&'a ForeignKey),
    /// An exclusion constraint, with the OID of its index.
    Exclusion(u32),
    Trigger(&'a Trigger),
    Unmodeled,
}

impl<'a> Constraint<'a> {
    /// Returns the kind, or an error if only the constraint's name is known.
    pub(super) fn known(&self) -> Result<ConstraintKind<'a>, DbError> {
        match self.kind {
            ConstraintKind::Unmodeled => self.unknown(),
            kind => Ok(kind),
        }
    }

    pub(super) fn unknown<T>(&self) -> Result<T, DbError> {
        unknown(format!("the definition of the constraint {}", self.name))
    }

    /// Returns the `contype` letter.
    pub(super) fn letter(&self) -> Result<&'static str, DbError> {
        Ok(match self.kind {
            ConstraintKind::Key(index) if index.primary => "p",
            ConstraintKind::Key(_) => "u",
            ConstraintKind::Check(_) => "c",
            ConstraintKind::NotNull(..) => "n",
            ConstraintKind::Foreign(_) => "f",
            ConstraintKind::Exclusion(_) => "x",
            ConstraintKind::Trigger(_) => "t",
            ConstraintKind::Unmodeled => return self.unknown(),
        })
    }

    pub(super) fn foreign_key(&self) -> Result<Option<&'a ForeignKey>, DbError> {
        Ok(match self.known()? {
            ConstraintKind::Foreign(key) => Some(key),
            _ => None,
        })
    }

    /// Returns whether the constraint is deferrable, and whether it is initially deferred.
    pub(super) fn deferral(&self) -> Result<(bool, bool), DbError> {
        Ok(match self.known()? {
            ConstraintKind::Key(index) => (index.deferrable, index.deferred),
            ConstraintKind::Foreign(key) => (key.deferrable, key.deferred),
            ConstraintKind::Trigger(trigger) => (trigger.deferrable, trigger.deferred),
            _ => (false, false),
        })
    }

    pub(super) fn is_validated(&self) -> Result<bool, DbError> {
        Ok(match self.known()? {
            ConstraintKind::Check(check) => check.validated,
            ConstraintKind::NotNull(_, validated) => validated,
            ConstraintKind::Foreign(key) => key.validated,
            _ => true,
        })
    }

    /// Returns the positions of the constrained columns. `None` is an expression.
    pub(super) fn columns(&self) -> Result<Vec<Option<usize>>, DbError> {
        Ok(match self.known()? {
            ConstraintKind::Key(index) => index.keys.iter().map(|key| key.column).collect(),
            ConstraintKind::Check(check) => {
                let columns = referenced_columns(&check.expr).into_iter();
                columns.map(|(_, column)| Some(column)).collect()
            }
            ConstraintKind::NotNull(column, _) => vec![Some(column)],
            ConstraintKind::Foreign(key) => key.columns.iter().copied().map(Some).collect(),
            ConstraintKind::Exclusion(_) => {
                let exclusions = self.table.exclusions.iter();
                let keys = exclusions
                    .filter(|e| e.name == self.name)
                    .flat_map(|e| &e.keys);
                keys.map(|(_, expr, _)| match expr {
                    Expr::Column { column, .. } => Some(*column as usize),
                    _ => None,
                })
                .collect()
            }
            ConstraintKind::Trigger(_) | ConstraintKind::Unmodeled => Vec::new(),
        })
    }

    /// Returns the OIDs of the constraints of parent tables that this one is inherited from.
    pub(super) fn parents(&self, schema: &Schema) -> Result<Vec<u32>, DbError> {
        let own = self.known()?;
        let is_parent = |other: &Constraint<'_>| match (own, other.kind) {
            (ConstraintKind::Key(a), ConstraintKind::Key(b)) => a.parent == Some(b.id),
            (ConstraintKind::Check(a), ConstraintKind::Check(b)) => a.name == b.name,
            (ConstraintKind::Foreign(a), ConstraintKind::Foreign(b)) => {
                a.inherited && a.name == b.name
            }
            (ConstraintKind::NotNull(a, _), ConstraintKind::NotNull(b, _)) => {
                self.table.columns[a].name == other.table.columns[b].name
            }
            _ => false,
        };
        let tables = self.table.parents.iter();
        let tables = tables.filter_map(|id| schema.tables.get(id));
        let all = tables.flat_map(|table| constraints(schema, table));
        Ok(all.filter(is_parent).map(|parent| parent.oid).collect())
    }
}

/// Returns the constraints of a table.
pub(super) fn constraints<'a>(schema: &Schema, table: &'a Table) -> Vec<Constraint<'a>> {
    use ConstraintKind as Kind;
    let mut named: Vec<(Arc<str>, Kind<'a>)> = Vec::new();
    // Since PostgreSQL 18, `NOT NULL` on a column is a constraint with a generated name.
    if schema.server_version >= PostgresVersion::V18 {
        for at in 0..table.columns.len() {
            let name = table.not_null_name(at);
            named.extend(name.map(|name| (name, Kind::NotNull(at, true))));
        }
    }
    for check in &table.checks {
        let column = check.not_null_column();
        let kind = column.map_or(Kind::Check(check), |at| Kind::NotNull(at, check.validated));
        named.push((Arc::clone(&check.name), kind));
    }
    for entry in indexes(table) {
        match entry.index {
            Some(index) if index.constraint => named.push((entry.name.into(), Kind::Key(index))),
            _ if entry.is_exclusion => named.push((entry.name.into(), Kind::Exclusion(entry.oid))),
            _ => {}
        }
    }
    let keys = table.foreign_keys.iter();
    named.extend(keys.map(|key| (Arc::clone(&key.name), Kind::Foreign(key))));
    let triggers = table.triggers.iter().filter(|t| t.is_constraint);
    named.extend(triggers.map(|t| (Arc::clone(&t.name), Kind::Trigger(t))));
    let others = unmodeled_on(table, ObjectKind::Constraint);
    named.extend(others.map(|name| (name.into(), Kind::Unmodeled)));
    let mut oids = NamedOids::of(table.id.0);
    let constraint = |(name, kind): (Arc<str>, Kind<'a>)| Constraint {
        oid: match kind {
            Kind::Foreign(key) => oids.next_in_order(&name, key.creation_order),
            _ => oids.next(&name),
        },
        name,
        table,
        kind,
    };
    named.into_iter().map(constraint).collect()
}

/// Returns the constraints of all tables.
pub(super) fn all_constraints(schema: &Schema) -> impl Iterator<Item = Constraint<'_>> {
    tables(schema).flat_map(|table| constraints(schema, table))
}

/// A row of `pg_type`.
pub(super) struct TypeEntry<'a> {
    /// The columns that built-in and user-defined types have in common. The names are those of the
    /// type whose representation this type shares.
    pub(super) layout: BuiltinType,
    pub(super) name: String,
    pub(super) namespace: &'a str,
    /// The relation, if this is its row type.
    pub(super) relation: u32,
    pub(super) domain: Option<&'a Domain>,
}

/// The input, output, receive and send functions of enum types.
const ENUM_FUNCTIONS: [(&str, u32); 4] = [
    ("enum_in", 3_506),
    ("enum_out", 3_507),
    ("enum_recv", 3_532),
    ("enum_send", 3_533),
];

/// The input and receive functions of domains.
const DOMAIN_FUNCTIONS: [(&str, u32); 2] = [("domain_in", 2_597), ("domain_recv", 2_598)];

/// Returns the names and OIDs of the I/O functions of all types.
pub(super) fn type_functions(schema: &Schema) -> Vec<(&'static str, u32)> {
    let builtin = oid::builtin_types().iter().flat_map(|ty| ty.functions);
    let added = extension_types(schema).flat_map(|ty| ty.layout.functions);
    let all = builtin
        .chain(ENUM_FUNCTIONS)
        .chain(DOMAIN_FUNCTIONS)
        .chain(added);
    let mut all: Vec<(&str, u32)> = all.filter(|(_, oid)| *oid != 0).collect();
    all.sort_by_key(|(_, oid)| *oid);
    all.dedup();
    all
}

/// Returns the base types of the installed extensions.
fn extension_types(schema: &Schema) -> impl Iterator<Item = TypeEntry<'_>> {
    let base_types = CatalogType::of_extensions(schema).filter(|ty| ty.definition().is_base);
    base_types.filter_map(|ty| {
        let definition = ty.definition();
        let namespace = schema.extensions.get(definition.extension)?;
        let oid = ty.oid();
        let text = layout_of("text");
        let like = BuiltinType {
            length: definition.length,
            by_value: matches!(definition.length, 1..=8),
            category: definition.category,
            delimiter: definition.delimiter,
            alignment: definition.alignment,
            storage: definition.storage,
            collation: if ty == CatalogType::citext() {
                text.collation
            } else {
                0
            },
            functions: std::array::from_fn(|at| match definition.functions[at] {
                "-" => ("-", 0),
                name => (name, positional_oid(oid, at)),
            }),
            ..text
        };
        Some(TypeEntry::defined(oid, namespace, definition.name, like))
    })
}

/// Returns the schema of the I/O function with this OID.
pub(super) fn type_function_namespace(schema: &Schema, function: u32) -> u32 {
    let owner = extension_types(schema).find(|ty| ty.layout.oid == oid::split(function).0);
    owner.map_or(PG_CATALOG, |ty| namespace_oid(schema, ty.namespace))
}

fn layout_of(name: &str) -> BuiltinType {
    *oid::builtin_named(name).expect("the type is built in")
}

impl<'a> TypeEntry<'a> {
    fn builtin(layout: &BuiltinType) -> TypeEntry<'a> {
        TypeEntry {
            layout: *layout,
            name: layout.name.to_owned(),
            namespace: "pg_catalog",
            relation: 0,
            domain: None,
        }
    }

    fn defined(oid: u32, namespace: &'a str, name: &str, like: BuiltinType) -> TypeEntry<'a> {
        let layout = BuiltinType {
            oid,
            array: oid::array_type(oid),
            element: 0,
            preferred: false,
            ..like
        };
        TypeEntry {
            name: name.to_owned(),
            namespace,
            ..TypeEntry::builtin(&layout)
        }
    }

    fn of_enum(ty: &'a EnumType) -> TypeEntry<'a> {
        let like = BuiltinType {
            kind: "e",
            category: "E",
            functions: ENUM_FUNCTIONS,
            ..layout_of("oid")
        };
        TypeEntry::defined(ty.id.0, &ty.schema, &ty.name, like)
    }

    fn of_table(table: &'a Table) -> TypeEntry<'a> {
        let like = BuiltinType {
            kind: "c",
            category: "C",
            ..layout_of("record")
        };
        TypeEntry {
            relation: table.id.0,
            ..TypeEntry::defined(oid::row_type(table.id), &table.schema, &table.name, like)
        }
    }

    fn of_domain(schema: &'a Schema, domain: &'a Domain) -> Option<TypeEntry<'a>> {
        let base = type_entry(schema, oid::of_type(domain.base.ty, schema))?.layout;
        let [input, receive] = DOMAIN_FUNCTIONS;
        let like = BuiltinType {
            kind: "d",
            functions: [input, base.functions[1], receive, base.functions[3]],
            ..base
        };
        let oid = oid::of_domain(domain, schema);
        Some(TypeEntry {
            domain: Some(domain),
            ..TypeEntry::defined(oid, &domain.schema, &domain.name, like)
        })
    }

    /// Returns the array type of a user-defined type.
    fn array(&self) -> TypeEntry<'a> {
        let layout = BuiltinType {
            oid: self.layout.array,
            element: self.layout.oid,
            collation: self.layout.collation,
            delimiter: self.layout.delimiter,
            alignment: if self.layout.alignment == "d" {
                "d"
            } else {
                "i"
            },
            ..layout_of("_int4")
        };
        TypeEntry {
            name: format!("_{}", self.name),
            namespace: self.namespace,
            ..TypeEntry::builtin(&layout)
        }
    }
}

/// Returns all types, except for the row types of the system catalogs.
pub(super) fn types(schema: &Schema) -> Vec<TypeEntry<'_>> {
    let domains = schema.domains.iter();
    let defined = schema
        .enums
        .values()
        .map(|ty| TypeEntry::of_enum(ty))
        .chain(extension_types(schema))
        .chain(tables(schema).map(TypeEntry::of_table))
        .chain(domains.filter_map(|domain| TypeEntry::of_domain(schema, domain)));
    let builtin = oid::builtin_types().iter().map(TypeEntry::builtin);
    builtin
        .chain(defined.flat_map(|ty| [ty.array(), ty]))
        .collect()
}

/// Returns the type with this OID.
pub(super) fn type_entry(schema: &Schema, oid: u32) -> Option<TypeEntry<'_>> {
    if let Some(ty) = oid::builtin(oid) {
        return Some(TypeEntry::builtin(ty));
    }
    if let Some(element) = oid::array_element(oid, schema) {
        return Some(type_entry(schema, element)?.array());
    }
    if let Some(ty) = extension_types(schema).find(|ty| ty.layout.oid == oid) {
        return Some(ty);
    }
    let mut domains = schema.domains.iter();
    if let Some(domain) = domains.find(|domain| oid::of_domain(domain, schema) == oid) {
        return TypeEntry::of_domain(schema, domain);
    }
    match oid::to_type(oid, schema)? {
        Type::Enum(id) => Some(TypeEntry::of_enum(schema.enums.get(&id)?)),
        _ => Some(TypeEntry::of_table(owning_table(schema, oid)?)),
    }
}
