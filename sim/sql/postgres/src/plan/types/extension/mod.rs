//! The types that extensions define.
//!
//! Only [`citext`](super::citext) has modeled operations. A value of any other base type, such as
//! `hstore`, is *carried*: statements can store, copy and return it, and test it for NULL. The binder
//! rejects every other use as unsupported.
//!
//! A carried value is represented by its text. Drivers parse only the form that the server prints, such as
//! `"a"=>"1"` for the input `a=>1`, so the types that drivers decode have a `Format` that produces it.

mod hstore;
mod ltree;
mod spatial;
mod vector;

use std::sync::LazyLock;

use rowlock_model::{DbError, Value};

pub(in crate::plan) use self::hstore::make_hstore;
pub use self::spatial::SpatialModifier;
use super::{Modifier, Type};

/// A type of an extension, with its columns in `pg_type`.
#[derive(Debug)]
pub struct Definition {
    /// The name of the extension.
    pub extension: &'static str,
    /// `typname`.
    pub name: &'static str,
    /// Whether it is a base type, as opposed to a domain or a composite type.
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
    /// Parses a line of `types.txt`, which has the fields in order, separated by tabs.
    fn parse(line: &'static str) -> Option<Definition> {
        let mut fields = line.split('\t');
        let mut next = || fields.next();
        Some(Definition {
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
    let parse = |line| Definition::parse(line).expect("the list of types is well formed");
    include_str!("types.txt").lines().map(parse).collect()
});

/// The conversions between the text format and the binary format of a type. Each returns `None` if
/// its input is invalid, or has a form that is not modeled.
struct Format {
    /// Converts input text to the bytes that the server sends.
    encode: fn(&str) -> Option<Vec<u8>>,
    /// Converts bytes that the server receives to the text that it prints.
    decode: fn(&[u8]) -> Option<String>,
}

/// Identifies a type of an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExtensionType(pub(in crate::plan) u8);

impl ExtensionType {
    /// `citext`, which is first in the list.
    pub const CITEXT: ExtensionType = ExtensionType(0);

    /// Returns the types of all known extensions, whether or not they are installed.
    pub fn all() -> impl Iterator<Item = ExtensionType> {
        (0..DEFINITIONS.len() as u8).map(ExtensionType)
    }

    /// Returns the type with this `typname`.
    pub fn named(name: &str) -> Option<ExtensionType> {
        ExtensionType::all().find(|ty| ty.name() == name)
    }

    /// Returns the entry of the type in the catalog.
    pub fn definition(self) -> &'static Definition {
        &DEFINITIONS[usize::from(self.0)]
    }

    /// Returns the name of the type.
    pub fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns the type that expressions have, or `None` if this is not a base type.
    pub fn to_type(self) -> Option<Type> {
        match self {
            ExtensionType::CITEXT => Some(Type::Citext),
            _ => self.definition().is_base.then_some(Type::Carried(self)),
        }
    }

    fn format(self) -> Option<Format> {
        match self.name() {
            "hstore" => Some(hstore::FORMAT),
            "ltree" => Some(ltree::FORMAT),
            "vector" => Some(vector::FORMAT),
            "geometry" => Some(spatial::GEOMETRY),
            "geography" => Some(spatial::GEOGRAPHY),
            _ => None,
        }
    }

    /// Returns whether a value is held as the server prints it, and not as the client wrote it.
    pub fn is_normalized(self) -> bool {
        self.format().is_some()
    }

    /// Returns whether two values are equal exactly if the server prints them alike. That is not so for a
    /// `vector`, for example, because `[0]` equals `[-0]`.
    pub fn has_textual_equality(self) -> bool {
        matches!(self.name(), "hstore" | "ltree")
    }

    /// Returns whether an array of `element` can be assigned to this type, as when a driver sends a list
    /// of numbers for a `vector`.
    pub fn accepts_array_of(self, element: Type) -> bool {
        self.name() == "vector"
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
        self.format().ok_or_else(|| {
            DbError::unsupported(format!("the binary format of type {}", self.name()), None)
        })
    }

    fn unreadable(self) -> DbError {
        let feature = format!("this input for type {}, which may be invalid", self.name());
        DbError::unsupported(feature, None)
    }

    /// Parses the words of a type modifier, as in `vector(3)` or `geometry(Point, 4326)`. Returns `None`
    /// if they are invalid or not modeled.
    pub fn modifier(self, words: &[String]) -> Option<Modifier> {
        match self.name() {
            "vector" | "halfvec" | "sparsevec" => vector::modifier(words),
            "geometry" => SpatialModifier::parse(words, spatial::NO_SRID).map(Modifier::Spatial),
            "geography" => SpatialModifier::parse(words, spatial::WGS_84).map(Modifier::Spatial),
            _ => None,
        }
    }

    /// Returns the modifier that a value of `pg_attribute.atttypmod` stands for.
    pub fn stored_modifier(self, stored: i32) -> Option<Modifier> {
        let stored = u32::try_from(stored).ok()?;
        Some(match self.name() {
            "geometry" | "geography" => Modifier::Spatial(SpatialModifier(stored)),
            _ => Modifier::Length(stored),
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
pub fn carried_in(ty: Type) -> Option<ExtensionType> {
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
