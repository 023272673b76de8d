//! Object identifiers (OIDs), and the `pg_type` entries of the built-in types.
//!
//! Built-in types have the same OIDs as on a real server. The catalog stores one OID for each
//! relation, enum type, function and schema. Objects that belong to one of these, such as a table's
//! row type and its constraints, have an OID that is [`derived`] from it.

use std::ops::Range;
use std::sync::LazyLock;

use super::catalog::{Catalog, Domain, Relation, RelationId};
use super::qualified::{self, full_name, quote_identifier};
use super::types::extension::CatalogType;
use super::types::{DeclaredType, EnumId, Modifier, Type};
use super::unmodeled::ObjectKind;

/// The first OID of user-defined objects (`FirstNormalObjectId`).
pub const FIRST_NORMAL: u32 = 16_384;

/// The number of low bits of a derived OID that hold the OID of its owner.
const OWNER_BITS: u32 = 18;

/// The highest OID that is not derived.
const LAST_STORED: u32 = (1 << OWNER_BITS) - 1;

/// The number of derived OIDs per owner. All of them fit in a signed 32-bit integer.
pub const SLOTS: u32 = 1 << (31 - OWNER_BITS);

/// The slot of a relation's row type.
const ROW_TYPE_SLOT: u32 = 1;

/// The slot of the array type of an enum type or of a relation's row type.
const ARRAY_TYPE_SLOT: u32 = 2;

/// The first slot that does not belong to a type.
pub const FIRST_FREE_SLOT: u32 = 3;

/// The OID of the type `record`.
const RECORD: u32 = 2249;

/// The size of the length word that the modifiers of variable-length types include (`VARHDRSZ`).
const HEADER_BYTES: i32 = 4;

/// The bits of an `interval` modifier that select all fields (`INTERVAL_FULL_RANGE`).
const ALL_INTERVAL_FIELDS: i32 = 0x7fff << 16;

/// The OIDs of the types of extensions. The OIDs above them are left for domains.
pub(super) const EXTENSION_TYPES: Range<u32> = LAST_STORED - 16_384..LAST_STORED - 8_192;

/// Returns the type of an extension that has this OID.
pub fn extension_type(oid: u32) -> Option<CatalogType> {
    EXTENSION_TYPES
        .contains(&oid)
        .then(|| CatalogType::with_oid(oid))?
}

/// Looks up a type of an installed extension by its `typname`, in `schema` or on the search path.
pub fn find_extension_type(
    schema: Option<&str>,
    name: &str,
    catalog: &dyn Catalog,
) -> Option<CatalogType> {
    CatalogType::of_extensions(catalog)
        .find(|ty| ty.name() == name && catalog.has_extension_in(schema, ty.definition().extension))
}

/// Returns the OID of the dependent object in slot `slot` of `owner`.
pub fn derived(owner: u32, slot: u32) -> u32 {
    slot << OWNER_BITS | owner
}

/// Splits an OID into its owner and its slot. The slot of a stored OID is 0.
pub fn split(oid: u32) -> (u32, u32) {
    (oid & LAST_STORED, oid >> OWNER_BITS)
}

/// Returns the OID of a relation's row type (`pg_class.reltype`).
pub fn row_type(relation: RelationId) -> u32 {
    derived(relation.0, ROW_TYPE_SLOT)
}

/// Returns the OID of the array type of a type (`pg_type.typarray`), or 0 if it has none.
pub fn array_type(element: u32) -> u32 {
    if element < FIRST_NORMAL {
        builtin(element).map_or(0, |ty| ty.array)
    } else {
        derived(split(element).0, ARRAY_TYPE_SLOT)
    }
}

/// A built-in type, with the columns of `pg_type` (manual, "pg_type").
#[derive(Clone, Copy, Debug)]
pub struct BuiltinType {
    /// `oid`.
    pub oid: u32,
    /// `typname`.
    pub name: &'static str,
    /// The name that `format_type` prints.
    pub display_name: &'static str,
    /// `typlen`, in bytes. Negative for variable-length types.
    pub length: i16,
    /// `typbyval`.
    pub by_value: bool,
    /// `typtype`.
    pub kind: &'static str,
    /// `typcategory`.
    pub category: &'static str,
    /// `typispreferred`.
    pub preferred: bool,
    /// `typdelim`.
    pub delimiter: &'static str,
    /// `typelem`.
    pub element: u32,
    /// `typarray`.
    pub array: u32,
    /// `typalign`.
    pub alignment: &'static str,
    /// `typstorage`.
    pub storage: &'static str,
    /// `typcollation`.
    pub collation: u32,
    /// The names and OIDs of `typinput`, `typoutput`, `typreceive` and `typsend`.
    pub functions: [(&'static str, u32); 4],
}

impl BuiltinType {
    /// Parses a line of `builtin_types.txt`, which has the fields in order, separated by tabs.
    fn parse(line: &'static str) -> Option<BuiltinType> {
        let mut fields = line.split('\t');
        let mut next = || fields.next();
        let function = |field: &'static str| {
            let (name, oid) = field.split_once('=')?;
            Some((name, oid.parse().ok()?))
        };
        Some(BuiltinType {
            oid: next()?.parse().ok()?,
            name: next()?,
            display_name: next()?,
            length: next()?.parse().ok()?,
            by_value: next()? == "t",
            kind: next()?,
            category: next()?,
            preferred: next()? == "t",
            delimiter: next()?,
            element: next()?.parse().ok()?,
            array: next()?.parse().ok()?,
            alignment: next()?,
            storage: next()?,
            collation: next()?.parse().ok()?,
            functions: [
                function(next()?)?,
                function(next()?)?,
                function(next()?)?,
                function(next()?)?,
            ],
        })
    }
}

/// Returns the built-in types in OID order, except for the row types of the system catalogs.
pub fn builtin_types() -> &'static [BuiltinType] {
    static TYPES: LazyLock<Vec<BuiltinType>> = LazyLock::new(|| {
        let lines = include_str!("builtin_types.txt").lines();
        let parse = |line| BuiltinType::parse(line).expect("the list of types is well formed");
        lines.map(parse).collect()
    });
    &TYPES
}

/// Returns the built-in type with this OID.
pub fn builtin(oid: u32) -> Option<&'static BuiltinType> {
    let types = builtin_types();
    let at = types.binary_search_by_key(&oid, |ty| ty.oid).ok()?;
    Some(&types[at])
}

/// Returns the built-in type with this `typname`.
pub fn builtin_named(name: &str) -> Option<&'static BuiltinType> {
    builtin_types().iter().find(|ty| ty.name == name)
}

/// Returns the OID of a type. An untyped literal is `text`, as a client sees it, and a row that is
/// not of a named type is `record`. Returns 0 for a type that has no catalog entry.
pub fn of_type(ty: Type, catalog: &dyn Catalog) -> u32 {
    match ty {
        Type::Array(element) => array_type(of_type(*element, catalog)),
        Type::Enum(id) => id.0,
        Type::Citext => CatalogType::citext().oid(),
        Type::Carried(ty) => ty.oid(),
        Type::Row(row) => catalog.row_type_owner(row).map_or(RECORD, row_type),
        other => builtin_named(other.internal_name()).map_or(0, |ty| ty.oid),
    }
}

/// Returns the OID of a domain. Domains count down from the highest OID that can be stored.
pub fn of_domain(domain: &Domain, catalog: &dyn Catalog) -> u32 {
    let mut domains = catalog.domains().iter();
    let position = domains.position(|d| d.name == domain.name && d.schema == domain.schema);
    position.map_or(0, |position| LAST_STORED - position as u32)
}

/// Returns whether a type that [`find_type`] does not find may nevertheless exist on the server.
pub fn may_be_unmodeled_type(schema: Option<&str>, name: &str, catalog: &dyn Catalog) -> bool {
    // The main type of an extension usually has the extension's name.
    let mut objects = catalog.unmodeled().iter();
    objects.any(|o| matches!(o.kind, ObjectKind::Type | ObjectKind::Extension) && &*o.name == name)
        || catalog.extension(name)
        || crate::bind::builtins::has_type(schema, name)
}

/// Returns whether the server has a built-in function with this name.
pub fn is_builtin_function(name: &str) -> bool {
    crate::bind::builtins::has_function_named(name)
}

/// Returns the type with this OID, or `None` if there is none or it is not modeled.
pub fn to_type(oid: u32, catalog: &dyn Catalog) -> Option<Type> {
    if let Some(element) = array_element(oid, catalog) {
        return crate::bind::array_of(to_type(element, catalog)?);
    }
    match split(oid) {
        _ if oid < FIRST_NORMAL => crate::bind::builtin_type(builtin(oid)?.name, catalog),
        (id, 0) if let Some(ty) = extension_type(id) => ty
            .to_type()
            .filter(|_| catalog.extension(ty.definition().extension)),
        (id, 0) => catalog.enum_by_id(EnumId(id)).map(|ty| Type::Enum(ty.id)),
        (id, ROW_TYPE_SLOT) => Some(Type::Row(catalog.table(RelationId(id))?.row_type())),
        _ => None,
    }
}

/// Returns the OID of the element type, if `oid` is an array type.
pub fn array_element(oid: u32, catalog: &dyn Catalog) -> Option<u32> {
    match split(oid) {
        _ if oid < FIRST_NORMAL => {
            let array = builtin(oid).filter(|ty| ty.name.starts_with('_'));
            array.map(|ty| ty.element)
        }
        (id, ARRAY_TYPE_SLOT) => match catalog.table(RelationId(id)) {
            Some(table) => Some(row_type(table.id)),
            None => Some(id),
        },
        _ => None,
    }
}

/// Returns the type modifier as the server stores it (`pg_attribute.atttypmod`), or -1.
pub fn type_modifier(declared: DeclaredType) -> i32 {
    let ty = match declared.ty {
        Type::Array(element) => *element,
        other => other,
    };
    match (declared.modifier, ty) {
        (None, _) => -1,
        (Some(Modifier::Length(length)), Type::Bit | Type::Carried(_)) => length as i32,
        (Some(Modifier::Spatial(spatial)), _) => spatial.0 as i32,
        (Some(Modifier::Length(length)), _) => length as i32 + HEADER_BYTES,
        (Some(Modifier::Decimal { precision, scale }), _) => {
            (precision << 16 | scale) as i32 + HEADER_BYTES
        }
        (Some(Modifier::Fraction(digits)), Type::Interval) => ALL_INTERVAL_FIELDS | digits as i32,
        (Some(Modifier::Fraction(digits)), _) => digits as i32,
    }
}

/// Implements `format_type`. A user-defined type is qualified unless the search path finds it.
/// Returns `None` if no type has this OID.
pub fn format_type(oid: u32, modifier: Option<i32>, catalog: &dyn Catalog) -> Option<String> {
    if let Some(element) = array_element(oid, catalog) {
        return Some(format_type(element, modifier, catalog)? + "[]");
    }
    let (schema, name) = match split(oid) {
        _ if oid < FIRST_NORMAL => return Some(format_builtin(builtin(oid)?, modifier)),
        (id, 0) if let Some(domain) = catalog.domains().get((LAST_STORED - id) as usize) => {
            (domain.schema.clone(), domain.name.clone())
        }
        (id, 0) if let Some(ty) = extension_type(id) => (
            catalog.extension_schema(ty.definition().extension)?,
            ty.name().into(),
        ),
        (id, 0) => {
            let ty = catalog.enum_by_id(EnumId(id))?;
            (ty.schema.clone(), ty.name.clone())
        }
        (id, ROW_TYPE_SLOT) => {
            let table = catalog.table(RelationId(id))?;
            (table.schema.clone(), table.name.clone())
        }
        _ => return None,
    };
    let name = if find_type(None, &name, catalog) == Some(oid) {
        quote_identifier(&name)
    } else {
        full_name(&schema, &name)
    };
    let modifier = extension_type(oid).and_then(|ty| ty.stored_modifier(modifier?));
    Some(name + &modifier.map_or(String::new(), |modifier| modifier.to_string()))
}

/// Formats a declared type as `format_type` does.
pub fn format_declared(declared: DeclaredType, catalog: &dyn Catalog) -> Option<String> {
    let modifier = Some(type_modifier(declared));
    format_type(of_type(declared.ty, catalog), modifier, catalog)
}

fn format_builtin(ty: &BuiltinType, modifier: Option<i32>) -> String {
    let name = ty.display_name;
    let modifier = match (ty.name, modifier) {
        // Without a length, `character` and `bit` would mean a length of 1.
        ("bpchar", Some(..0)) => return "bpchar".to_owned(),
        ("bit", Some(..0)) => return "\"bit\"".to_owned(),
        (_, None | Some(..0)) => return name.to_owned(),
        (_, Some(modifier)) => modifier,
    };
    let stored = modifier - HEADER_BYTES;
    match ty.name {
        "bpchar" | "varchar" => format!("{name}({stored})"),
        "numeric" => format!("{name}({},{})", stored >> 16, stored & 0xffff),
        "interval" => format!("{name}({})", modifier & 0xffff),
        "time" | "timetz" | "timestamp" | "timestamptz" => {
            name.replacen(' ', &format!("({modifier}) "), 1)
        }
        "bool" | "int2" | "int4" | "int8" | "float4" | "float8" => name.to_owned(),
        _ => format!("{name}({modifier})"),
    }
}

/// Looks up a type by its `typname`, in `schema` or on the search path.
pub fn find_type(schema: Option<&str>, name: &str, catalog: &dyn Catalog) -> Option<u32> {
    if matches!(schema, None | Some("pg_catalog"))
        && let Some(ty) = builtin_named(name)
    {
        return Some(ty.oid);
    }
    if let Some(ty) = catalog.enum_type(schema, name) {
        return Some(ty.id.0);
    }
    if let Some(ty) =
        find_extension_type(schema, name, catalog).filter(|ty| ty.definition().is_base)
    {
        return Some(ty.oid());
    }
    if let Some(domain) = catalog.domain(schema, name) {
        return Some(of_domain(&domain, catalog));
    }
    if let Some(Relation::Table(table)) = catalog.relation(schema, name) {
        return Some(row_type(table.id));
    }
    let element = find_type(schema, name.strip_prefix('_')?, catalog)?;
    (element >= FIRST_NORMAL).then(|| array_type(element))
}

/// Looks up a type by its name in SQL syntax, as `regtype` input does. A modifier is ignored.
pub fn parse_type(text: &str, catalog: &dyn Catalog) -> Option<u32> {
    let text = text.trim();
    if let Some(element) = text.strip_suffix("[]") {
        let element = parse_type(element.trim_end_matches("[]"), catalog)?;
        return Some(array_type(element)).filter(|oid| *oid != 0);
    }
    let text = match (text.find('('), text.rfind(')')) {
        (Some(open), Some(close)) if open < close && !text.ends_with('"') => {
            [&text[..open], &text[close + 1..]].concat()
        }
        _ => text.to_owned(),
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    let words = words.join(" ").to_ascii_lowercase();
    let keywords = match words.as_str() {
        "int" => "integer",
        "dec" | "decimal" => "numeric",
        "float" => "double precision",
        "char" => "character",
        "char varying" => "character varying",
        other => other,
    };
    let mut builtins = builtin_types().iter();
    if let Some(ty) = builtins.find(|ty| ty.display_name == keywords) {
        return Some(ty.oid);
    }
    let (schema, name) = qualified::split(&text);
    find_type(schema.as_deref(), &name, catalog)
}
