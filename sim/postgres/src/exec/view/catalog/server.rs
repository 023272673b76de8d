//! The catalogs of roles, databases, access methods and other objects that the server provides,
//! and of the kinds of objects that are not modeled (manual, "System Catalogs").

use std::sync::LazyLock;

use rowlock_model::{DbError, PostgresVersion, Value};
use rowlock_sql_postgres::plan::catalog::IndexKey;
use rowlock_sql_postgres::plan::oid;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::objects::{self, OWNER, PG_CATALOG};
use super::{
    BOOL, CHAR, CHARS, Cell, DATABASE, Definition, Extent, INT2, INT2VECTOR, INT4, NAME, NODE_TREE,
    NULL, OID, RowBuilder, TEXT, TEXTS, unknown,
};
use crate::exec::view::DATABASE_OID;
use crate::storage::catalog::Schema;

/// The OID of the table access method `heap`.
pub(super) const HEAP: u32 = 2;

/// The OID of the language `sql`.
pub(super) const SQL_LANGUAGE: u32 = 14;

/// The OID of the language `plpgsql`, which `initdb` assigns.
pub(super) const PLPGSQL_LANGUAGE: u32 = 13_001;

/// The number of the encoding `UTF8`.
pub(super) const UTF8: i64 = 6;

const DEFAULT_TABLESPACE: u32 = 1_663;

const ACCESS_METHODS: [(u32, &str); 7] = [
    (HEAP, "heap"),
    (403, "btree"),
    (405, "hash"),
    (783, "gist"),
    (2_742, "gin"),
    (4_000, "spgist"),
    (3_580, "brin"),
];

/// The access methods of the extension `vector`. Their OIDs vary on a server, so these are unused ones.
const PGVECTOR_METHODS: [(u32, &str); 2] = [(16_382, "ivfflat"), (16_383, "hnsw")];

/// The collations that do not depend on the operating system, with their providers.
pub(super) const COLLATIONS: [(u32, &str, &str); 3] =
    [(100, "default", "d"), (950, "C", "c"), (951, "POSIX", "c")];

/// The OIDs of each range type, its subtype, its multirange type and its operator class.
const RANGES: [[u32; 4]; 6] = [
    [3_904, 23, 4_451, 1_978],
    [3_906, 1_700, 4_532, 3_125],
    [3_908, 1_114, 4_533, 3_128],
    [3_910, 1_184, 4_534, 3_127],
    [3_912, 1_082, 4_535, 3_122],
    [3_926, 20, 4_536, 3_124],
];

pub(super) static CATALOGS: &[Definition] = &[
    catalog!("pg_am", 2_601, Partial, |schema| access_methods(schema), |(oid, name)| {
        oid: OID = *oid,
        amname: NAME = *name,
        amtype: CHAR = if *oid == HEAP { "t" } else { "i" },
    }),
    catalog!("pg_opclass", 2_616, Partial, |schema| operator_classes(schema), |class| {
        oid: OID = class.oid,
        opcmethod: OID = class.method,
        opcname: NAME = class.name,
        opcnamespace: OID = match schema.extensions.get("citext") {
            Some(namespace) if class.name == CITEXT_OPS => objects::namespace_oid(schema, namespace),
            _ => PG_CATALOG,
        },
        opcowner: OID = OWNER,
        opcintype: OID = class.input,
        opcdefault: BOOL = class.is_default,
    }),
    catalog!("pg_collation", 3_456, Partial, |_| COLLATIONS, |(oid, name, provider)| {
        oid: OID = *oid,
        collname: NAME = *name,
        collnamespace: OID = PG_CATALOG,
        collowner: OID = OWNER,
        collprovider: CHAR = *provider,
        collisdeterministic: BOOL = true,
        collencoding: INT4 = -1,
    }),
    catalog!("pg_range", 3_541, Partial, |_| RANGES, |[range, subtype, multirange, class]| {
        rngtypid: OID = *range,
        rngsubtype: OID = *subtype,
        rngmultitypid: OID = *multirange,
        rngcollation: OID = 0,
        rngsubopc: OID = *class,
    }),
    catalog!("pg_language", 2_612, Partial,
        |_| [(12, "internal"), (13, "c"), (SQL_LANGUAGE, "sql"), (PLPGSQL_LANGUAGE, "plpgsql")],
        |(oid, name)| {
        oid: OID = *oid,
        lanname: NAME = *name,
        lanispl: BOOL = *oid == PLPGSQL_LANGUAGE,
    }),
    catalog!("pg_tablespace", 1_213, Partial,
        |_| [(DEFAULT_TABLESPACE, "pg_default"), (1_664, "pg_global")], |(oid, name)| {
        oid: OID = *oid,
        spcname: NAME = *name,
        spcowner: OID = OWNER,
    }),
    catalog!("pg_cast", 2_605, Partial, |schema| casts(schema), |cast| {
        castsource: OID = cast[0].parse::<u32>().ok(),
        casttarget: OID = cast[1].parse::<u32>().ok(),
        castfunc: OID = cast[2].parse::<u32>().ok(),
        castcontext: CHAR = cast[3],
        castmethod: CHAR = cast[4],
    }),
    catalog!("pg_database", 1_262, Partial, |_| [DATABASE], |name| {
        oid: OID = DATABASE_OID,
        datname: NAME = *name,
        datdba: OID = OWNER,
        encoding: INT4 = UTF8,
        datlocprovider: CHAR = "c",
        datistemplate: BOOL = false,
        datallowconn: BOOL = true,
        datconnlimit: INT4 = -1,
        dattablespace: OID = DEFAULT_TABLESPACE,
        datcollate: TEXT = "C",
        datctype: TEXT = "C",
        daticulocale: TEXT = NULL,
        [V17] datlocale: TEXT = NULL,
        [V16] daticurules: TEXT = NULL,
        datacl: TEXTS = NULL,
    }),
    catalog!("pg_roles", 12_000, Partial, |schema| objects::roles(schema), |(oid, name)| {
        rolname: NAME = *name,
        rolsuper: BOOL = schema.is_superuser(name),
        rolinherit: BOOL = *oid == OWNER || unknown("the INHERIT attribute of a role")?,
        rolcreaterole: BOOL = *oid == OWNER,
        rolcreatedb: BOOL = *oid == OWNER,
        rolcanlogin: BOOL = super::views::can_login(*oid)?,
        rolreplication: BOOL = *oid == OWNER,
        rolconnlimit: INT4 = -1,
        rolbypassrls: BOOL = *oid == OWNER,
        oid: OID = *oid,
    }),
    catalog!("pg_extension", 3_079, Partial, |schema| objects::extensions(schema), |(oid, name)| {
        oid: OID = *oid,
        extname: NAME = *name,
        extowner: OID = OWNER,
        extnamespace: OID = schema.extensions.get(*name)
            .map_or(PG_CATALOG, |namespace| objects::namespace_oid(schema, namespace)),
        extversion: TEXT = match available_extensions(schema).find(|(other, _)| other == name) {
            Some((_, Some(version))) => version,
            _ => unknown(format!("the version of the extension {name}"))?,
        },
    }),
    catalog!("pg_available_extensions", 12_081, Partial,
        |schema| available_extensions(schema), |(name, version)| {
        name: NAME = *name,
        default_version: TEXT = version.map_or_else(|| unmodeled(name), |v| Ok(Value::text(v)))?,
        installed_version: TEXT = match version {
            _ if objects::extensions(schema).iter().all(|(_, other)| other != name) => NULL,
            Some(version) => Value::text(*version),
            None => unmodeled(name)?,
        },
    }),
    catalog!("pg_rewrite", 2_618, Partial,
        |schema| objects::tables(schema).flat_map(|table| {
            let rules = objects::unmodeled_on(table, ObjectKind::Rule);
            let view = table.definition().map(|_| "_RETURN");
            rules.chain(view).map(move |name| (table, name))
        }),
        |(table, name)| {
        oid: OID = unmodeled(name)?,
        rulename: NAME = *name,
        ev_class: OID = table.id.0,
        ev_enabled: CHAR = "O",
    }),
    catalog!("pg_publication", 6_104, Partial,
        |schema| objects::unmodeled(schema, ObjectKind::Publication), |name| {
        oid: OID = unmodeled(name)?,
        pubname: NAME = *name,
        puballtables: BOOL = unmodeled(name)?,
    }),
    catalog!("pg_publication_rel", 6_106, Partial,
        |schema| objects::unmodeled(schema, ObjectKind::Publication), |name| {
        prpubid: OID = unmodeled(name)?,
        prrelid: OID = unmodeled(name)?,
        prqual: NODE_TREE = unmodeled(name)?,
        prattrs: INT2VECTOR = unmodeled(name)?,
    }),
    catalog!("pg_publication_namespace", 6_237, Partial,
        |schema| objects::unmodeled(schema, ObjectKind::Publication), |name| {
        pnpubid: OID = unmodeled(name)?,
        pnnspid: OID = unmodeled(name)?,
    }),
    catalog!("pg_statistic_ext", 3_381, Partial, |schema| extended_statistics(schema), |name| {
        oid: OID = unmodeled(name)?,
        stxrelid: OID = unmodeled(name)?,
        stxname: NAME = *name,
        stxnamespace: OID = unmodeled(name)?,
        stxstattarget: INT2 = unmodeled(name)?,
        stxkind: CHARS = unmodeled(name)?,
    }),
];

/// Returns the error for a property of an object of which only the name is known.
fn unmodeled(name: &str) -> Result<Value, DbError> {
    unknown(format!("the definition of {name}"))
}

/// Returns the names of the objects that `CREATE STATISTICS` has created.
fn extended_statistics(schema: &Schema) -> impl Iterator<Item = &str> {
    let objects = schema.unmodeled.iter();
    let objects = objects.filter(|object| object.description.starts_with("statistics "));
    objects.map(|object| &*object.name)
}

/// Returns the position of the server's version among the supported ones, starting at 0 for 15.
pub(super) fn version_index(schema: &Schema) -> usize {
    match schema.server_version {
        PostgresVersion::V15 => 0,
        PostgresVersion::V16 => 1,
        PostgresVersion::V17 => 2,
        PostgresVersion::V18 => 3,
    }
}

/// Returns the extensions that ship with the server, with their default versions, followed by any
/// other extension that is installed.
fn available_extensions(schema: &Schema) -> impl Iterator<Item = (&str, Option<&str>)> {
    // Each line has a name and one version per server version, or `-` if that server lacks it.
    let shipped = include_str!("extensions.txt").lines().filter_map(|line| {
        let mut fields = line.split('\t');
        let name = fields.next()?;
        let version = fields.nth(version_index(schema))?;
        (version != "-").then_some((name, Some(version)))
    });
    let mut all: Vec<(&str, Option<&str>)> = shipped.collect();
    for (_, name) in objects::extensions(schema) {
        if all.iter().all(|(other, _)| *other != name) {
            all.push((name, None));
        }
    }
    all.into_iter()
}

fn access_methods(schema: &Schema) -> Vec<(u32, &'static str)> {
    let mut methods = Vec::from(ACCESS_METHODS);
    if schema.extensions.contains_key("vector") {
        methods.extend(PGVECTOR_METHODS);
    }
    methods
}

/// Returns the OID of an access method.
pub(super) fn access_method(name: &str) -> u32 {
    let found = ACCESS_METHODS
        .iter()
        .chain(&PGVECTOR_METHODS)
        .find(|(_, n)| *n == name);
    found.map_or(0, |(oid, _)| *oid)
}

/// Returns the OID of a collation.
pub(super) fn collation(name: &str) -> Result<u32, DbError> {
    match COLLATIONS.iter().find(|(_, n, _)| *n == name) {
        Some((oid, ..)) => Ok(*oid),
        None => unknown(format!("the collation {name}")),
    }
}

/// The default operator class of `citext`.
const CITEXT_OPS: &str = "citext_ops";

/// An operator class.
#[derive(Clone, Copy)]
struct OperatorClass {
    oid: u32,
    method: u32,
    name: &'static str,
    /// The OID of the type that it indexes.
    input: u32,
    is_default: bool,
}

fn operator_classes(schema: &Schema) -> Vec<OperatorClass> {
    let mut classes = builtin_operator_classes().to_vec();
    if schema.extensions.contains_key("citext") {
        let input = oid::of_type(Type::Citext, schema);
        let methods = ["btree", "hash"].into_iter().enumerate();
        classes.extend(methods.map(|(at, method)| OperatorClass {
            oid: objects::positional_oid(input, at),
            method: access_method(method),
            name: CITEXT_OPS,
            input,
            is_default: true,
        }));
    }
    classes
}

fn builtin_operator_classes() -> &'static [OperatorClass] {
    static CLASSES: LazyLock<Vec<OperatorClass>> = LazyLock::new(|| {
        let parse = |line: &'static str| {
            let mut fields = line.split('\t');
            Some(OperatorClass {
                oid: fields.next()?.parse().ok()?,
                method: fields.next()?.parse().ok()?,
                name: fields.next()?,
                input: fields.next()?.parse().ok()?,
                is_default: fields.next()? == "t",
            })
        };
        let lines = include_str!("operator_classes.txt").lines();
        let classes: Option<Vec<OperatorClass>> = lines.map(parse).collect();
        classes.expect("the list of operator classes is well formed")
    });
    &CLASSES
}

/// Returns the OID of the operator class of an index key.
pub(super) fn operator_class(
    schema: &Schema,
    method: &str,
    key: &IndexKey,
) -> Result<u32, DbError> {
    let builtin = |name| oid::builtin_named(name).map_or(0, |ty| ty.oid);
    let input = match key.ty {
        Type::Varchar => builtin("text"),
        Type::Array(_) => builtin("anyarray"),
        Type::Enum(_) => builtin("anyenum"),
        Type::Range(_) => builtin("anyrange"),
        Type::Row(_) => builtin("record"),
        other => oid::of_type(other, schema),
    };
    let method = access_method(method);
    let mut classes = operator_classes(schema)
        .into_iter()
        .filter(|c| c.method == method);
    let found = classes.find(|class| match &key.class {
        Some(name) => class.name == &**name,
        None => class.is_default && class.input == input,
    });
    match found {
        Some(class) => Ok(class.oid),
        None => unknown("the operator class of an extension in a system catalog"),
    }
}

/// Returns the built-in casts. Each line of the file has the first version that has the cast,
/// followed by the columns of the server's `pg_cast` after `oid`.
fn casts(schema: &Schema) -> Vec<Vec<&'static str>> {
    let is_new = schema.server_version >= rowlock_model::PostgresVersion::V18;
    let lines = include_str!("casts.txt").lines();
    let lines = lines.filter(|line| is_new || line.starts_with("15 "));
    lines
        .map(|line| line.split(' ').skip(1).collect())
        .collect()
}
