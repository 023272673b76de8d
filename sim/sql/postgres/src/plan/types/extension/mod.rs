//! The types that extensions define, and the built-in types that are not modeled.
//!
//! Only [`citext`](super::citext) has modeled operations. A value of any other such type, for example
//! `hstore` or `tsvector`, is *carried*: statements can store, copy and return it, and test it for NULL.
//! The binder rejects every other use as unsupported.
//!
//! A carried value is represented by its text. Drivers parse only the form that the server prints, such as
//! `"a"=>"1"` for the input `a=>1`, so the types that drivers decode have a `Format` that produces it.

mod hstore;
mod ltree;
pub mod placeholder;
mod spatial;
mod vector;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use rowlock_model::{DbError, Value};

pub(in crate::plan) use self::hstore::make_hstore;
pub use self::spatial::SpatialModifier;
use super::{Modifier, Type};
use crate::plan::catalog::Catalog;
use crate::plan::oid::{self, EXTENSION_TYPES};

/// The columns of a type in `pg_type`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Definition {
    /// `oid`, which is the same in every simulated database.
    oid: u32,
    /// The name of the extension. It is empty for a built-in type.
    pub extension: &'static str,
    /// `typname`.
    pub name: &'static str,
    /// Whether it is a base type or a range, as opposed to a domain or a composite type.
    pub is_base: bool,
    /// `typcategory`.
    pub category: &'static str,
    /// `typlen`, in bytes. Negative for variable-length types.
    pub length: i16,
    /// `typdelim`, which separates the elements in the text of an array.
    pub delimiter: &'static str,
    /// `typalign`.
    pub alignment: &'static str,
    /// `typstorage`.
    pub storage: &'static str,
    /// The names of `typinput`, `typoutput`, `typreceive` and `typsend`. A missing function is `-`.
    pub functions: [&'static str; 4],
}

impl Definition {
    /// Parses a line of `types.txt`, which has the other fields in order, separated by tabs.
    fn parse(line: &'static str, oid: u32) -> Option<Definition> {
        let mut fields = line.split('\t');
        let mut next = || fields.next();
        Some(Definition {
            oid,
            extension: next()?,
            name: next()?,
            is_base: next()? == "b",
            category: next()?,
            length: next()?.parse().ok()?,
            delimiter: next()?,
            alignment: next()?,
            storage: next()?,
            functions: [next()?, next()?, next()?, next()?],
        })
    }
}

/// All types of the extensions that the binder knows, except for array types, as PostgreSQL 18 lists them.
static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let parse =
        |(line, oid)| Definition::parse(line, oid).expect("the list of types is well formed");
    include_str!("types.txt")
        .lines()
        .zip(EXTENSION_TYPES)
        .map(parse)
        .collect()
});

/// The built-in types that a column can have, except for array types.
static BUILTINS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let types = oid::builtin_types()
        .iter()
        .filter(|ty| ty.kind != "p" && ty.array != 0);
    let define = |ty: &oid::BuiltinType| Definition {
        oid: ty.oid,
        extension: "",
        name: ty.name,
        is_base: true,
        category: ty.category,
        length: ty.length,
        delimiter: ty.delimiter,
        alignment: ty.alignment,
        storage: ty.storage,
        functions: ty.functions.map(|(name, _)| name),
    };
    types.map(define).collect()
});

/// Returns the [unlisted](CatalogType::unlisted) types in OID order. Each is leaked once and shared by all catalogs.
fn unlisted_types() -> MutexGuard<'static, Vec<CatalogType>> {
    static TYPES: Mutex<Vec<CatalogType>> = Mutex::new(Vec::new());
    TYPES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The conversions between the text format and the binary format of a type. Each returns `None` if
/// its input is invalid, or has a form that is not modeled.
struct Format {
    /// Converts input text to the bytes that the server sends.
    encode: fn(&str) -> Option<Vec<u8>>,
    /// Converts bytes that the server receives to the text that it prints.
    decode: fn(&[u8]) -> Option<String>,
}

/// The meaning of a type's modifier.
enum ModifierKind {
    /// A number of dimensions, as in `vector(3)`.
    Dimensions,
    /// A shape and a coordinate system, as in `geometry(Point, 4326)`.
    Spatial { default_srid: u32 },
}

/// The modeled features of a carried type. By default, it has none.
#[derive(Default)]
struct Support {
    format: Option<Format>,
    modifier: Option<ModifierKind>,
    has_textual_equality: bool,
    accepts_number_arrays: bool,
}

/// A type that the simulator knows by its entry in `pg_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CatalogType(&'static Definition);

impl CatalogType {
    /// Returns `citext`, which is first in the list.
    pub fn citext() -> CatalogType {
        CatalogType(&DEFINITIONS[0])
    }

    /// Returns the types of all known extensions, whether or not they are installed, and the
    /// [unlisted](Self::unlisted) types that the columns of `catalog` have.
    pub fn of_extensions(catalog: &dyn Catalog) -> impl Iterator<Item = CatalogType> {
        let unlisted = unlisted_types().clone().into_iter();
        let used =
            unlisted.filter(|ty| catalog.extension(ty.0.extension) && ty.has_column(catalog));
        DEFINITIONS.iter().map(CatalogType).chain(used)
    }

    /// Returns the type of a known extension that has this `typname`.
    pub fn named(name: &str) -> Option<CatalogType> {
        DEFINITIONS
            .iter()
            .find(|ty| ty.name == name)
            .map(CatalogType)
    }

    /// Returns the type with this OID, even if it is a built-in type that is modeled.
    pub fn with_oid(oid: u32) -> Option<CatalogType> {
        let has_oid = |ty: &CatalogType| ty.oid() == oid;
        let mut listed = DEFINITIONS.iter().chain(&*BUILTINS).map(CatalogType);
        listed
            .find(has_oid)
            .or_else(|| unlisted_types().iter().copied().find(has_oid))
    }

    /// Returns a type of an extension whose types are not listed, such as `semver`. It is assumed to be a
    /// base type of variable length. Returns `None` if no OID is left.
    pub fn unlisted(extension: &str, name: &str) -> Option<CatalogType> {
        let mut types = unlisted_types();
        if let Some(ty) = types
            .iter()
            .find(|ty| ty.0.extension == extension && ty.name() == name)
        {
            return Some(*ty);
        }
        // The OID comes from the names, so that the order in which threads load schemas does not decide it.
        let mut hasher = DefaultHasher::new();
        (extension, name).hash(&mut hasher);
        let oids = EXTENSION_TYPES.skip(DEFINITIONS.len());
        let preferred = hasher.finish() as usize % oids.len();
        let oid = oids
            .skip(preferred)
            .find(|oid| types.iter().all(|ty| ty.oid() != *oid))?;
        let [input, output] = ["in", "out"].map(|suffix| &*format!("{name}_{suffix}").leak());
        let ty = CatalogType(Box::leak(Box::new(Definition {
            oid,
            extension: extension.to_owned().leak(),
            name: name.to_owned().leak(),
            is_base: true,
            category: "U",
            length: -1,
            delimiter: ",",
            alignment: "i",
            storage: "x",
            functions: [input, output, "-", "-"],
        })));
        types.push(ty);
        types.sort_by_key(|ty| ty.oid());
        Some(ty)
    }

    /// Returns whether a column or a domain in `catalog` has this type, or an array of it.
    pub fn has_column(self, catalog: &dyn Catalog) -> bool {
        let tables = catalog.all_tables();
        let columns = tables.iter().flat_map(|table| &table.columns);
        let bases = catalog.domains().iter().map(|domain| domain.base);
        columns
            .map(|column| column.declared)
            .chain(bases)
            .any(|declared| carried_in(declared.ty) == Some(self))
    }

    /// Returns the entry of the type in the catalog.
    pub fn definition(self) -> &'static Definition {
        self.0
    }

    /// Returns the OID of the type.
    pub fn oid(self) -> u32 {
        self.0.oid
    }

    /// Returns the name of the type.
    pub fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns the type that expressions have, or `None` if this is not a base type.
    pub fn to_type(self) -> Option<Type> {
        if self == CatalogType::citext() {
            return Some(Type::Citext);
        }
        self.0.is_base.then_some(Type::Carried(self))
    }

    fn support(self) -> Support {
        let key = |format| Support {
            format: Some(format),
            has_textual_equality: true,
            ..Support::default()
        };
        let spatial = |format, default_srid| Support {
            format: Some(format),
            modifier: Some(ModifierKind::Spatial { default_srid }),
            ..Support::default()
        };
        let dimensions = Support {
            modifier: Some(ModifierKind::Dimensions),
            ..Support::default()
        };
        match self.name() {
            "hstore" => key(hstore::FORMAT),
            "ltree" => key(ltree::FORMAT),
            "vector" => Support {
                format: Some(vector::FORMAT),
                accepts_number_arrays: true,
                ..dimensions
            },
            "halfvec" | "sparsevec" => dimensions,
            "geometry" => spatial(spatial::GEOMETRY, spatial::NO_SRID),
            "geography" => spatial(spatial::GEOGRAPHY, spatial::WGS_84),
            _ => Support::default(),
        }
    }

    /// Returns whether a value is held as the server prints it, and not as the client wrote it.
    pub fn is_normalized(self) -> bool {
        self.support().format.is_some()
    }

    /// Returns whether two values are equal exactly if the server prints them alike. That is not so for a
    /// `vector`, for example, because `[0]` equals `[-0]`.
    pub fn has_textual_equality(self) -> bool {
        self.support().has_textual_equality
    }

    /// Returns whether an array of `element` can be assigned to this type, as when a driver sends a list
    /// of numbers for a `vector`.
    pub fn accepts_array_of(self, element: Type) -> bool {
        self.support().accepts_number_arrays
            && matches!(
                element,
                Type::Int4 | Type::Float4 | Type::Float8 | Type::Numeric
            )
    }

    /// Converts an array that the type [accepts](Self::accepts_array_of) to the text of a value.
    pub(super) fn convert_array(self, items: &[Value]) -> Result<String, DbError> {
        self.parse(&vector::input_text(items))
    }

    /// Converts input text to the text that represents the value.
    ///
    /// # Errors
    /// Returns `unsupported` if the text is invalid or has a form that is not modeled.
    pub fn parse(self, text: &str) -> Result<String, DbError> {
        if self.is_normalized() {
            self.decode(&self.encode(text)?)
        } else {
            Ok(text.to_owned())
        }
    }

    /// Converts the text of a value to its binary format.
    ///
    /// # Errors
    /// Returns `unsupported` if that format is not modeled, and as [`parse`](Self::parse) does.
    pub fn encode(self, text: &str) -> Result<Vec<u8>, DbError> {
        (self.binary_format()?.encode)(text).ok_or_else(|| self.unreadable())
    }

    /// Converts a value in binary format to its text.
    ///
    /// # Errors
    /// As for [`encode`](Self::encode).
    pub fn decode(self, bytes: &[u8]) -> Result<String, DbError> {
        (self.binary_format()?.decode)(bytes).ok_or_else(|| self.unreadable())
    }

    fn binary_format(self) -> Result<Format, DbError> {
        self.support().format.ok_or_else(|| {
            DbError::unsupported(format!("the binary format of type {}", self.name()), None)
        })
    }

    pub(super) fn unreadable(self) -> DbError {
        let feature = format!("this input for type {}, which may be invalid", self.name());
        DbError::unsupported(feature, None)
    }

    /// Parses the words of a type modifier, as in `vector(3)` or `geometry(Point, 4326)`. Returns `None`
    /// if they are invalid or not modeled.
    pub fn modifier(self, words: &[String]) -> Option<Modifier> {
        match self.support().modifier? {
            ModifierKind::Dimensions => vector::modifier(words),
            ModifierKind::Spatial { default_srid } => {
                SpatialModifier::parse(words, default_srid).map(Modifier::Spatial)
            }
        }
    }

    /// Returns the modifier that a value of `pg_attribute.atttypmod` stands for.
    pub fn stored_modifier(self, stored: i32) -> Option<Modifier> {
        let stored = u32::try_from(stored).ok()?;
        Some(match self.support().modifier? {
            ModifierKind::Spatial { .. } => Modifier::Spatial(SpatialModifier(stored)),
            ModifierKind::Dimensions => Modifier::Length(stored),
        })
    }

    /// Applies a [modifier](Self::modifier) to the text of a value.
    pub(super) fn fit(self, text: &str, modifier: Modifier) -> Result<String, DbError> {
        let fitted = match modifier {
            Modifier::Length(length) => {
                (vector::dimensions(text) == Some(length)).then(|| text.to_owned())
            }
            Modifier::Spatial(spatial) => spatial.fit(text),
            Modifier::Decimal { .. } | Modifier::Fraction(_) => None,
        };
        fitted.ok_or_else(|| {
            let feature = format!("a value that does not match {}{modifier}", self.name());
            DbError::unsupported(feature, None)
        })
    }
}

/// Returns the first carried type in `ty`, which may be that of an array's elements or of a row's field.
pub fn carried_in(ty: Type) -> Option<CatalogType> {
    match ty {
        Type::Carried(carried) => Some(carried),
        Type::Array(element) => carried_in(*element),
        Type::Row(row) => row.fields().find_map(|(_, ty)| carried_in(ty)),
        _ => None,
    }
}

/// Returns whether `ty` is or contains a carried type whose input is stored without being parsed.
#[inline]
pub fn is_unchecked(ty: Type) -> bool {
    match ty {
        Type::Carried(carried) => !carried.is_normalized(),
        Type::Array(element) => is_unchecked(*element),
        Type::Row(row) => row.fields().any(|(_, ty)| is_unchecked(ty)),
        _ => false,
    }
}

/// Returns the character between the elements in the text of an array. PostGIS uses a colon.
pub fn array_delimiter(element: Type) -> char {
    match element {
        Type::Carried(ty) => ty.definition().delimiter.chars().next().unwrap_or(','),
        _ => ',',
    }
}

/// Consumes the next `N` bytes.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// Consumes `token` and the white space before it, if the text continues with that token.
fn skip(text: &mut &str, token: &str) -> Option<()> {
    *text = text.trim_ascii_start().strip_prefix(token)?;
    Some(())
}
