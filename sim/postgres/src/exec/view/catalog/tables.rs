//! The catalogs that describe the objects of a schema (manual, "System Catalogs").

use rowlock_model::{DbError, PostgresVersion};
use rowlock_sql_postgres::plan::catalog::{
    Catalog as _, Identity, Index, ReferentialAction, ReplicaIdentity, Table, Timing, Trigger,
};
use rowlock_sql_postgres::plan::expr::Volatility;
use rowlock_sql_postgres::plan::oid::{self, BuiltinType};
use rowlock_sql_postgres::plan::partition::{Bound, Strategy};
use rowlock_sql_postgres::plan::routine::{ArgumentType, Body, Returns, Routine};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::definitions::NodeTree;
use super::objects::{
    self, Attribute, ConstraintKind, DATABASE_OWNER, OWNER, Relation, namespace_oid,
};
use super::server::{HEAP, access_method, operator_class};
use super::{
    BOOL, CHAR, Cell, Definition, Extent, FLOAT4, INT2, INT2S, INT2VECTOR, INT4, INT8, NAME,
    NODE_TREE, NULL, OID, OIDS, OIDVECTOR, REGPROC, RowBuilder, TEXT, TEXTS, unknown, vector,
};
use crate::storage::catalog::Schema;

pub(super) const PG_CLASS: u32 = 1_259;

pub(super) static CATALOGS: &[Definition] = &[
    catalog!("pg_namespace", 2_615, Partial, |schema| objects::namespaces(schema), |(oid, name)| {
        oid: OID = *oid,
        nspname: NAME = *name,
        nspowner: OID = if *name == "public" { DATABASE_OWNER.0 } else { OWNER },
    }),
    catalog!("pg_class", 1_259, Partial, |schema| objects::relations(schema), |r| {
        oid: OID = r.oid(),
        relname: NAME = r.name(),
        relnamespace: OID = namespace_oid(schema, r.namespace()),
        reltype: OID = r.table().map_or(0, |table| oid::row_type(table.id)),
        reloftype: OID = 0,
        relowner: OID = owner(schema)?,
        relam: OID = match *r {
            Relation::Index(index) if index.is_exclusion => access_method("gist"),
            Relation::Index(index) => access_method(index.definition()?.method.name()),
            _ if matches!(r.kind(), "r" | "m") => HEAP,
            _ => 0,
        },
        reltablespace: OID = 0,
        relpages: INT4 = statistics(*r).0,
        reltuples: FLOAT4 = statistics(*r).1,
        // Values are never stored out of line, so no table has a TOAST table.
        reltoastrelid: OID = 0,
        relhasindex: BOOL = r.table().is_some_and(|table| !objects::indexes(table).is_empty()),
        relisshared: BOOL = false,
        relpersistence: CHAR = match r.owner(schema) {
            _ if r.is_temporary() => "t",
            Some(table) if table.is_unlogged => "u",
            _ => "p",
        },
        relkind: CHAR = match r.table() {
            Some(table) if table.is_unmodeled() => unknown(format!("the kind of {}", r.name()))?,
            _ => r.kind(),
        },
        relnatts: INT2 = objects::attributes(*r).iter().filter(|a| a.number > 0).count(),
        relchecks: INT2 = match r.table() {
            Some(table) => check_count(schema, table)?,
            None => 0,
        },
        relhasrules: BOOL = r.table().is_some_and(has_rules),
        relhastriggers: BOOL = r.table().is_some_and(|table| objects::has_triggers(schema, table)),
        relhassubclass: BOOL = inheritance(schema).iter().any(|(_, parent, _)| *parent == r.oid()),
        relrowsecurity: BOOL = row_security(r.table())?,
        relforcerowsecurity: BOOL = row_security(r.table())?,
        relispopulated: BOOL = r.table().and_then(|table| table.materialized.as_ref())
            .is_none_or(|view| view.is_populated),
        relreplident: CHAR = match r.table().map(|table| table.replica_identity) {
            Some(ReplicaIdentity::Default) if matches!(r.kind(), "r" | "p" | "m") => "d",
            Some(ReplicaIdentity::Full) => "f",
            Some(ReplicaIdentity::Index(_)) => "i",
            _ => "n",
        },
        relispartition: BOOL = r.partition_parent().is_some(),
        relacl: TEXTS = if schema.grants.iter().any(|(table, ..)| table.0 == r.oid()) {
            unknown("access privileges in a system catalog")?
        } else {
            owner(schema).map(|_| NULL)?
        },
        reloptions: TEXTS = Some(match *r {
            Relation::Table(table) => table.options.iter().collect(),
            Relation::Index(index) if !index.is_exclusion => {
                index.definition()?.options.iter().collect()
            }
            _ => Vec::new(),
        }).filter(|options| !options.is_empty()),
        relpartbound: NODE_TREE = r.table().and_then(|table| table.partition.as_ref())
            .map(|_| NodeTree::PartitionBound.of(r.oid())),
    }),
    catalog!("pg_attribute", 1_249, Complete,
        |schema| objects::relations(schema).into_iter().flat_map(objects::attributes), |a| {
        attrelid: OID = a.relation.oid(),
        attname: NAME = a.name(schema),
        atttypid: OID = a.ty(schema)?.0,
        attlen: INT2 = layout(schema, a)?.length,
        attnum: INT2 = a.number,
        atttypmod: INT4 = a.ty(schema)?.1,
        attndims: INT4 = i32::from(
            a.column().is_some_and(|column| matches!(column.declared.ty, Type::Array(_)))
        ),
        attcacheoff: INT4 = -1,
        attbyval: BOOL = layout(schema, a)?.by_value,
        attalign: CHAR = layout(schema, a)?.alignment,
        attstorage: CHAR = layout(schema, a)?.storage,
        attcompression: CHAR = "",
        attnotnull: BOOL = a.is_not_null(),
        atthasdef: BOOL = a.column().and_then(objects::stored_default).is_some(),
        atthasmissing: BOOL = missing_value()?,
        attidentity: CHAR = match a.column().and_then(|column| column.identity) {
            Some(Identity::Always) => "a",
            Some(Identity::ByDefault) => "d",
            None => "",
        },
        attgenerated: CHAR = match a.column().filter(|column| column.generated.is_some()) {
            Some(column) if column.is_virtual => "v",
            Some(_) => "s",
            None => "",
        },
        attisdropped: BOOL = a.is_dropped(),
        attislocal: BOOL = a.parents(schema) == 0,
        attinhcount: INT4 = a.parents(schema),
        attcollation: OID = match a.column().and_then(|column| column.collation.as_deref()) {
            _ if a.is_dropped() => 0,
            Some(name) => super::server::collation(name)?,
            None => layout(schema, a)?.collation,
        },
        attstattarget: INT4 = (schema.server_version < PostgresVersion::V17)
            .then_some(if a.number > 0 && !a.is_dropped() { -1 } else { 0 }),
        attacl: TEXTS = owner(schema).map(|_| NULL)?,
        attoptions: TEXTS = NULL,
        attfdwoptions: TEXTS = NULL,
        attmissingval: TEXTS = missing_value()?,
    }),
    catalog!("pg_attrdef", 2_604, Complete, |schema| defaults(schema), |(table, at)| {
        oid: OID = objects::positional_oid(table.id.0, *at),
        adrelid: OID = table.id.0,
        adnum: INT2 = at + 1,
        adbin: NODE_TREE = NodeTree::Default.of(objects::positional_oid(table.id.0, *at)),
    }),
    catalog!("pg_index", 2_610, Complete,
        |schema| objects::tables(schema).flat_map(objects::indexes), |i| {
        indexrelid: OID = i.oid,
        indrelid: OID = i.table.id.0,
        indnatts: INT2 = i.definition()?.keys.len() + i.definition()?.include.len(),
        indnkeyatts: INT2 = i.definition()?.keys.len(),
        indisunique: BOOL = !i.is_exclusion && i.definition()?.unique,
        indnullsnotdistinct: BOOL = !i.is_exclusion && i.definition().map(|_| false)?,
        indisprimary: BOOL = i.index.is_some_and(|index| index.primary),
        indisexclusion: BOOL = i.is_exclusion,
        indimmediate: BOOL = i.index.is_none_or(|index| !index.deferrable),
        indisclustered: BOOL = false,
        indisvalid: BOOL = i.is_valid,
        indcheckxmin: BOOL = false,
        indisready: BOOL = i.is_valid || i.definition().map(|_| true)?,
        indislive: BOOL = true,
        indisreplident: BOOL = i.index
            .is_some_and(|index| i.table.replica_identity == ReplicaIdentity::Index(index.id)),
        indkey: INT2VECTOR = {
            let index = i.definition()?;
            let keys = index.keys.iter().map(|key| attribute_number(key.column));
            vector(keys.chain(index.include.iter().map(|at| at + 1)))
        },
        indcollation: OIDVECTOR = vector(i.definition()?.keys.iter().map(|key| {
            let ty = objects::type_entry(schema, oid::of_type(key.ty, schema));
            ty.map_or(0, |ty| ty.layout.collation)
        })),
        indclass: OIDVECTOR = key_classes(schema, i.definition()?)?,
        indoption: INT2VECTOR = vector(i.definition()?.keys.iter().map(|key| {
            u8::from(key.descending) | u8::from(key.nulls_first) << 1
        })),
        indexprs: NODE_TREE = i.definition()?.keys.iter().any(|key| key.column.is_none())
            .then(|| NodeTree::IndexKeys.of(i.oid)),
        indpred: NODE_TREE = i.definition()?.predicate.as_ref()
            .map(|_| NodeTree::IndexPredicate.of(i.oid)),
    }),
    catalog!("pg_constraint", 2_606, Partial, |schema| objects::all_constraints(schema), |c| {
        oid: OID = c.oid,
        conname: NAME = &c.name,
        connamespace: OID = namespace_oid(schema, &c.table.schema),
        contype: CHAR = c.letter()?,
        condeferrable: BOOL = c.deferral()?.0,
        condeferred: BOOL = c.deferral()?.1,
        [V18] conenforced: BOOL = c.known().map(|_| true)?,
        convalidated: BOOL = c.is_validated()?,
        conrelid: OID = c.table.id.0,
        contypid: OID = 0,
        conindid: OID = match c.known()? {
            ConstraintKind::Key(index) => index.id.0,
            ConstraintKind::Foreign(key) => key.parent_index.0,
            ConstraintKind::Exclusion(index) => index,
            _ => 0,
        },
        conparentid: OID = match c.letter()? {
            "c" | "n" => 0,
            _ => c.parents(schema)?.first().copied().unwrap_or(0),
        },
        confrelid: OID = c.foreign_key()?.map_or(0, |key| key.parent.0),
        confupdtype: CHAR = c.foreign_key()?.map_or(" ", |key| action_letter(key.on_update)),
        confdeltype: CHAR = c.foreign_key()?.map_or(" ", |key| action_letter(key.on_delete)),
        confmatchtype: CHAR =
            c.foreign_key()?.map_or(" ", |key| if key.match_full { "f" } else { "s" }),
        conislocal: BOOL = c.parents(schema)?.is_empty(),
        coninhcount: INT4 = c.parents(schema)?.len(),
        connoinherit: BOOL = !matches!(c.letter()?, "c" | "n")
            && c.table.partitioned.is_none()
            && c.parents(schema)?.is_empty(),
        [V18] conperiod: BOOL = c.known().map(|_| false)?,
        conkey: INT2S = Some(c.columns()?.into_iter().map(attribute_number).collect::<Vec<_>>())
            .filter(|columns| !columns.is_empty()),
        confkey: INT2S = c.foreign_key()?
            .map(|key| key.parent_columns.iter().map(|at| at + 1).collect::<Vec<_>>()),
        confdelsetcols: INT2S = c.foreign_key()?
            .filter(|key| !key.delete_set.is_empty())
            .map(|key| key.delete_columns().iter().map(|at| at + 1).collect::<Vec<_>>()),
        conbin: NODE_TREE = (c.letter()? == "c").then(|| NodeTree::Check.of(c.oid)),
    }),
    catalog!("pg_type", 1_247, Partial, |schema| objects::types(schema), |t| {
        oid: OID = t.layout.oid,
        typname: NAME = &*t.name,
        typnamespace: OID = namespace_oid(schema, t.namespace),
        typowner: OID = if t.namespace == "pg_catalog" { OWNER } else { owner(schema)? },
        typlen: INT2 = t.layout.length,
        typbyval: BOOL = t.layout.by_value,
        typtype: CHAR = t.layout.kind,
        typcategory: CHAR = t.layout.category,
        typispreferred: BOOL = t.layout.preferred,
        typisdefined: BOOL = true,
        typdelim: CHAR = t.layout.delimiter,
        typrelid: OID = t.relation,
        typelem: OID = t.layout.element,
        typarray: OID = t.layout.array,
        typinput: REGPROC = t.layout.functions[0].0,
        typoutput: REGPROC = t.layout.functions[1].0,
        typreceive: REGPROC = t.layout.functions[2].0,
        typsend: REGPROC = t.layout.functions[3].0,
        typalign: CHAR = t.layout.alignment,
        typstorage: CHAR = t.layout.storage,
        typnotnull: BOOL = t.domain.is_some_and(|domain| domain.not_null),
        typbasetype: OID = t.domain.map_or(0, |domain| oid::of_type(domain.base.ty, schema)),
        typtypmod: INT4 = t.domain.map_or(-1, |domain| oid::type_modifier(domain.base)),
        typndims: INT4 = i32::from(t.domain.is_some() && t.layout.category == "A"),
        typcollation: OID = t.layout.collation,
        typdefault: TEXT = match t.domain.and_then(|domain| domain.default.as_ref()) {
            Some(_) => unknown("the default of a domain in pg_type")?,
            None => NULL,
        },
    }),
    catalog!("pg_enum", 3_501, Complete,
        |schema| schema.enums.values().flat_map(|e| (0..e.labels.len()).map(move |at| (e, at))),
        |(ty, at)| {
        oid: OID = objects::positional_oid(ty.id.0, *at),
        enumtypid: OID = ty.id.0,
        enumsortorder: FLOAT4 = (at + 1) as f64,
        enumlabel: NAME = &ty.labels[*at],
    }),
    catalog!("pg_sequence", 2_224, Complete, |schema| schema.sequences.values(), |s| {
        seqrelid: OID = s.id.0,
        seqtypid: OID = oid::of_type(s.ty, schema),
        seqstart: INT8 = s.start,
        seqincrement: INT8 = s.increment,
        seqmax: INT8 = s.max,
        seqmin: INT8 = s.min,
        seqcache: INT8 = s.cache,
        seqcycle: BOOL = s.cycle,
    }),
    catalog!("pg_inherits", 2_611, Complete, |schema| inheritance(schema), |(child, parent, at)| {
        inhrelid: OID = *child,
        inhparent: OID = *parent,
        inhseqno: INT4 = at + 1,
        inhdetachpending: BOOL = false,
    }),
    catalog!("pg_partitioned_table", 3_350, Partial,
        |schema| objects::tables(schema).filter_map(|t| Some((t, t.partitioned.as_ref()?))),
        |(table, scheme)| {
        partrelid: OID = table.id.0,
        partstrat: CHAR = match scheme.strategy {
            Strategy::List => "l",
            Strategy::Range => "r",
            Strategy::Hash => "h",
        },
        partnatts: INT2 = scheme.keys.len(),
        partdefid: OID = schema.children(table.id).iter()
            .find(|child| child.partition == Some(Bound::Default))
            .map_or(0, |child| child.id.0),
        partattrs: INT2VECTOR = vector(scheme.keys.iter().map(|key| attribute_number(key.column))),
    }),
    catalog!("pg_trigger", 2_620, Partial,
        |schema| objects::tables(schema)
            .flat_map(|table| objects::triggers(table).into_iter().map(move |t| (table, t))),
        |(table, (oid, name, trigger))| {
        oid: OID = *oid,
        tgrelid: OID = table.id.0,
        tgparentid: OID = 0,
        tgname: NAME = *name,
        tgfoid: OID = modeled(name, *trigger)?.routine.0,
        tgtype: INT2 = trigger_type(modeled(name, *trigger)?),
        tgenabled: CHAR = if modeled(name, *trigger)?.enabled { "O" } else { "D" },
        tgisinternal: BOOL = false,
        tgconstraint: OID = if modeled(name, *trigger)?.is_constraint {
            objects::constraints(schema, table).iter()
                .find(|constraint| *constraint.name == **name)
                .map_or(0, |constraint| constraint.oid)
        } else {
            0
        },
        tgdeferrable: BOOL = modeled(name, *trigger)?.deferrable,
        tginitdeferred: BOOL = modeled(name, *trigger)?.deferred,
        tgnargs: INT2 = modeled(name, *trigger)?.args.len(),
        tgattr: INT2VECTOR = vector(modeled(name, *trigger)?.columns.iter().map(|at| at + 1)),
        tgoldtable: NAME = modeled(name, *trigger)?.old_table.as_ref(),
        tgnewtable: NAME = modeled(name, *trigger)?.new_table.as_ref(),
    }),
    catalog!("pg_proc", 1_255, Partial, |schema| functions(schema), |(name, oid, routine)| {
        oid: OID = match oid {
            Some(oid) => *oid,
            None => unknown(format!("the OID of the function {name}"))?,
        },
        proname: NAME = *name,
        pronamespace: OID = match (oid, routine) {
            (Some(oid), None) => objects::type_function_namespace(schema, *oid),
            _ => namespace_oid(schema, &modeled(name, *routine)?.schema),
        },
        proowner: OID = owner(schema)?,
        prolang: OID = match properties(name, *oid, *routine)?.map(|routine| &routine.body) {
            None => INTERNAL_LANGUAGE,
            Some(Body::Sql(_)) => super::server::SQL_LANGUAGE,
            Some(Body::Plpgsql(_)) => super::server::PLPGSQL_LANGUAGE,
            Some(Body::Unmodeled(description)) => Err(DbError::unsupported(description, None))?,
        },
        prosecdef: BOOL = properties(name, *oid, *routine)?.is_some_and(|r| r.security_definer),
        proisstrict: BOOL = properties(name, *oid, *routine)?.is_none_or(|r| r.strict),
        proretset: BOOL = properties(name, *oid, *routine)?
            .is_some_and(|routine| matches!(routine.returns, Returns::Rows(_))),
        provolatile: CHAR = match properties(name, *oid, *routine)?.map(|r| &r.volatility) {
            None | Some(Volatility::Immutable) => "i",
            Some(Volatility::Stable) => "s",
            Some(Volatility::Volatile) => "v",
        },
        pronargs: INT2 = properties(name, *oid, *routine)?.map_or(1, |routine| routine.args.len()),
        proargtypes: OIDVECTOR = match case_function(*oid) {
            Some((_, _, argument, _)) => vector([argument]),
            None => vector(argument_types(schema, modeled(name, *routine)?)),
        },
        prosrc: TEXT = match case_function(*oid) {
            Some((.., source)) => source,
            None => &*modeled(name, *routine)?.source,
        },
    }),
    // Only the dependencies of sequences on their columns are listed.
    catalog!("pg_depend", 2_608, Complete,
        |schema| schema.sequences.values().filter_map(|s| Some((s, s.owner?))),
        |(sequence, (table, at))| {
        classid: OID = PG_CLASS,
        objid: OID = sequence.id.0,
        objsubid: INT4 = 0,
        refclassid: OID = PG_CLASS,
        refobjid: OID = table.0,
        refobjsubid: INT4 = at + 1,
        deptype: CHAR = match schema.tables.get(table).and_then(|t| t.columns[*at].identity) {
            Some(_) => "i",
            None => "a",
        },
    }),
    catalog!("pg_description", 2_609, Complete,
        |schema| super::comments::descriptions(schema), |(object, class, column, text)| {
        objoid: OID = *object,
        classoid: OID = *class,
        objsubid: INT4 = *column,
        description: TEXT = *text,
    }),
    catalog!("pg_policy", 3_256, Complete,
        |schema| objects::tables(schema)
            .flat_map(|t| objects::unmodeled_on(t, ObjectKind::Policy).map(move |_| t)),
        |table| {
        oid: OID = policy()?,
        polname: NAME = policy()?,
        polrelid: OID = table.id.0,
        polcmd: CHAR = policy()?,
        polpermissive: BOOL = policy()?,
        polroles: OIDS = policy()?,
        polqual: NODE_TREE = policy()?,
        polwithcheck: NODE_TREE = policy()?,
    }),
];

/// Returns the definition of a trigger or function, or an error if only its name is known.
pub(super) fn modeled<'a, T>(name: &str, definition: Option<&'a T>) -> Result<&'a T, DbError> {
    definition.map_or_else(|| unknown(format!("the definition of {name}")), Ok)
}

fn missing_value() -> Result<bool, DbError> {
    unknown("the value of a column in rows that predate it")
}

pub(super) fn policy() -> Result<bool, DbError> {
    unknown("row security policies in a system catalog")
}

/// Returns the owner of any object. That is the superuser, unless ownership was ever reassigned.
pub(super) fn owner(schema: &Schema) -> Result<u32, DbError> {
    match objects::unmodeled(schema, ObjectKind::Privileges).next() {
        Some(_) => unknown("owners and privileges in a system catalog"),
        None => Ok(OWNER),
    }
}

pub(super) fn row_security(table: Option<&Table>) -> Result<bool, DbError> {
    let mut kinds = table.iter().flat_map(|t| &t.unmodeled).map(|o| o.kind);
    if kinds.any(|kind| matches!(kind, ObjectKind::Policy | ObjectKind::RowSecurity)) {
        policy()
    } else {
        Ok(false)
    }
}

pub(super) fn has_rules(table: &Table) -> bool {
    let mut rules = objects::unmodeled_on(table, ObjectKind::Rule);
    table.definition().is_some() || rules.next().is_some()
}

fn check_count(schema: &Schema, table: &Table) -> Result<usize, DbError> {
    let mut count = 0;
    for constraint in objects::constraints(schema, table) {
        count += usize::from(constraint.letter()? == "c");
    }
    Ok(count)
}

/// Returns `relpages` and `reltuples`. The pages of an index are those of an empty one.
fn statistics(relation: Relation<'_>) -> (usize, f64) {
    match relation {
        Relation::Table(table) => table
            .stats
            .as_ref()
            .map_or((0, -1.0), |s| (s.pages, s.rows)),
        Relation::Sequence(_) => (1, 1.0),
        Relation::Index(entry) if relation.kind() == "i" => {
            let rows = match entry.index.filter(|index| index.predicate.is_some()) {
                Some(partial) => partial.entries_at_build.map(|entries| entries as f64),
                None => entry.table.stats.as_ref().map(|stats| stats.rows),
            };
            (1, rows.unwrap_or(0.0))
        }
        Relation::Index(_) => (0, 0.0),
    }
}

fn layout(schema: &Schema, attribute: &Attribute<'_>) -> Result<BuiltinType, DbError> {
    let ty = match attribute.column() {
        Some(column) => objects::column_type(schema, column)?.0,
        None => attribute.ty(schema)?.0,
    };
    match objects::type_entry(schema, ty) {
        Some(ty) => Ok(ty.layout),
        None => unknown(format!("the type of the column {}", attribute.name(schema))),
    }
}

/// Returns the attribute number of the column at a position, or 0 for an expression.
fn attribute_number(position: Option<usize>) -> usize {
    position.map_or(0, |at| at + 1)
}

/// Returns the table and position of each column that has a row in `pg_attrdef`.
fn defaults(schema: &Schema) -> impl Iterator<Item = (&Table, usize)> {
    let columns = objects::tables(schema).flat_map(|t| (0..t.columns.len()).map(move |at| (t, at)));
    columns.filter(|(table, at)| objects::stored_default(&table.columns[*at]).is_some())
}

/// Returns each child table or index with a parent and the parent's position among its parents.
fn inheritance(schema: &Schema) -> Vec<(u32, u32, usize)> {
    let mut pairs = Vec::new();
    for table in objects::tables(schema).filter(|table| !table.parents.is_empty()) {
        let parents = table.parents.iter().enumerate();
        pairs.extend(parents.map(|(at, parent)| (table.id.0, parent.0, at)));
        let indexes = table.indexes.iter();
        pairs.extend(indexes.filter_map(|index| Some((index.id.0, index.parent?.0, 0))));
    }
    pairs
}

fn key_classes(schema: &Schema, index: &Index) -> Result<String, DbError> {
    let class = |key| operator_class(schema, index.method.name(), key);
    let classes: Result<Vec<u32>, DbError> = index.keys.iter().map(class).collect();
    Ok(vector(classes?))
}

fn action_letter(action: ReferentialAction) -> &'static str {
    match action {
        ReferentialAction::NoAction => "a",
        ReferentialAction::Restrict => "r",
        ReferentialAction::Cascade => "c",
        ReferentialAction::SetNull => "n",
        ReferentialAction::SetDefault => "d",
    }
}

/// Returns the bit mask in `pg_trigger.tgtype`.
fn trigger_type(trigger: &Trigger) -> i32 {
    let flags = [
        trigger.each_row,
        trigger.timing == Timing::Before,
        trigger.insert,
        trigger.delete,
        trigger.update,
        trigger.truncate,
        trigger.timing == Timing::InsteadOf,
    ];
    let bits = flags.into_iter().enumerate();
    bits.map(|(bit, is_set)| i32::from(is_set) << bit).sum()
}

/// Returns the name, OID and definition of the user-defined functions and of the I/O functions of
/// types, as far as they are known.
fn functions(schema: &Schema) -> Vec<(&str, Option<u32>, Option<&Routine>)> {
    let builtin = objects::type_functions(schema).into_iter();
    let builtin = builtin.chain(CASE_FUNCTIONS.map(|(name, oid, ..)| (name, oid)));
    let defined = schema.routines.values();
    builtin
        .map(|(name, oid)| (name, Some(oid), None))
        .chain(defined.map(|routine| (&*routine.name, Some(routine.id.0), Some(&**routine))))
        .chain(objects::unmodeled(schema, ObjectKind::Function).map(|name| (name, None, None)))
        .collect()
}

/// The name, OID, argument type and C function of a built-in function.
type Builtin = (&'static str, u32, u32, &'static str);

/// The overloads of `lower` and `upper`. Active Record looks them up to learn whether it can compare a
/// column without regard to case.
pub(super) const CASE_FUNCTIONS: [Builtin; 6] = [
    ("lower", 870, 25, "lower"),
    ("upper", 871, 25, "upper"),
    ("lower", 3_848, 3_831, "range_lower"),
    ("upper", 3_849, 3_831, "range_upper"),
    ("lower", 4_235, 4_537, "multirange_lower"),
    ("upper", 4_236, 4_537, "multirange_upper"),
];

/// The OID of the language `internal`.
const INTERNAL_LANGUAGE: u32 = 12;

fn case_function(oid: Option<u32>) -> Option<Builtin> {
    CASE_FUNCTIONS.into_iter().find(|f| Some(f.1) == oid)
}

/// Returns the definition of a function, or `None` for one of [`CASE_FUNCTIONS`], which are all strict
/// and immutable.
fn properties<'r>(
    name: &str,
    oid: Option<u32>,
    routine: Option<&'r Routine>,
) -> Result<Option<&'r Routine>, DbError> {
    match case_function(oid) {
        Some(_) => Ok(None),
        None => modeled(name, routine).map(Some),
    }
}

/// Returns the OIDs of a function's argument types.
pub(super) fn argument_types(schema: &Schema, routine: &Routine) -> Vec<u32> {
    let types = routine.args.iter().map(|arg| match arg.ty {
        ArgumentType::Declared(declared) => oid::of_type(declared.ty, schema),
        polymorphic => oid::builtin_named(polymorphic.name()).map_or(0, |ty| ty.oid),
    });
    types.collect()
}
