//! Composite types: the row types of tables and those defined by `CREATE TYPE .. AS (..)`. Their
//! values are represented as output text, such as `(1,x,)`.

use std::sync::{Mutex, PoisonError};

use rowlock_model::{DbError, Value};

use super::{Type, input, output};

/// The name and the fields of a row type.
#[derive(Debug, PartialEq, Eq, Hash)]
struct RowDescriptor {
    /// The nesting of composite types, and the number of fields at all levels.
    extent: (usize, usize),
    name: String,
    fields: Vec<(String, Type)>,
}

/// A row type. Each distinct type is interned for the lifetime of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RowType(&'static RowDescriptor);

impl RowType {
    /// Returns the row type with the given name (`record` if it is anonymous) and fields.
    pub fn new<'a>(name: &str, fields: impl Iterator<Item = (&'a str, Type)>) -> RowType {
        static KEPT: Mutex<Vec<&'static RowDescriptor>> = Mutex::new(Vec::new());
        let fields: Vec<_> = fields.map(|(name, ty)| (name.to_owned(), ty)).collect();
        let extent = fields
            .iter()
            .fold((1, 0), |(depth, count): (usize, usize), (_, ty)| {
                let inner = extent(*ty);
                (depth.max(inner.0 + 1), count.saturating_add(inner.1.max(1)))
            });
        let descriptor = RowDescriptor {
            extent,
            name: name.to_owned(),
            fields,
        };
        let mut interned = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(candidate) = interned.iter().find(|candidate| ***candidate == descriptor) {
            return RowType(candidate);
        }
        let new: &'static RowDescriptor = Box::leak(Box::new(descriptor));
        interned.push(new);
        RowType(new)
    }

    /// Returns the type name.
    pub fn name(self) -> &'static str {
        &self.0.name
    }

    /// Returns the names and types of the fields.
    pub fn fields(self) -> impl Iterator<Item = (&'static str, Type)> {
        self.0.fields.iter().map(|(name, ty)| (name.as_str(), *ty))
    }

    /// Returns the value of this type that has the given fields.
    pub fn value(self, fields: Vec<Value>) -> Value {
        let types = self.fields().map(|(_, ty)| ty);
        let fields: Vec<(Value, Type)> = fields.into_iter().zip(types).collect();
        Value::text(output::record(&fields))
    }

    /// Returns the fields of a value of this type. They are all NULL if the value is.
    pub fn values(self, row: &Value) -> Vec<Value> {
        let types = self.fields().map(|(_, ty)| ty);
        values(row.as_str().unwrap_or_default(), types)
    }

    /// Parses a record literal, reading each field as its type.
    ///
    /// # Errors
    /// Returns 22P02 for a malformed literal, or the error from parsing a field.
    pub fn parse(self, text: &str) -> Result<Value, DbError> {
        let malformed = |detail: &str| {
            let message = format!("malformed record literal: \"{text}\"");
            DbError::postgres("22P02", message).with_detail(detail.to_owned())
        };
        let parts = split(text).ok_or_else(|| malformed("Missing left parenthesis."))?;
        let count = self.0.fields.len();
        if parts.len() != count && !(count == 0 && parts.len() == 1) {
            let few = parts.len() < count;
            return Err(malformed(if few {
                "Too few columns."
            } else {
                "Too many columns."
            }));
        }
        let mut values = Vec::with_capacity(count);
        for (part, (_, ty)) in parts.iter().zip(self.fields()) {
            values.push((parse_field(part.as_deref(), ty)?, ty));
        }
        Ok(Value::text(output::record(&values)))
    }
}

/// Parses a field of a row. `None` is NULL.
fn parse_field(part: Option<&str>, ty: Type) -> Result<Value, DbError> {
    match (part, ty) {
        (None, _) => Ok(Value::Null),
        (Some(text), Type::Enum(_) | Type::RegClass | Type::Void) => Ok(Value::text(text)),
        (Some(text), Type::Array(Type::Enum(_))) => input::parse(text, Type::Array(&Type::Text)),
        (Some(text), _) => input::parse(text, ty),
    }
}

/// Extracts the field at position `at` from the text of a row.
///
/// # Errors
/// Returns the error from parsing the field.
pub fn field(row: &str, at: usize, ty: Type) -> Result<Value, DbError> {
    let parts = split(row).unwrap_or_default();
    parse_field(parts.get(at).and_then(|part| part.as_deref()), ty)
}

/// Returns the fields of a composite value whose fields have the given types. A field that the
/// input function of its type does not read back is returned as text.
pub fn values(row: &str, types: impl Iterator<Item = Type>) -> Vec<Value> {
    let parts = split(row).unwrap_or_default();
    let value = |(i, ty)| {
        let part = parts
            .get(i)
            .and_then(|part: &Option<String>| part.as_deref());
        parse_field(part, ty).unwrap_or_else(|_| Value::text(part.unwrap_or_default()))
    };
    types.enumerate().map(value).collect()
}

/// Returns whether all fields of a row are NULL or, if `not_null` is set, whether none is.
pub fn is_null(row: &str, not_null: bool) -> bool {
    let parts = split(row).unwrap_or_default();
    parts.iter().all(|part| part.is_some() == not_null)
}

/// Splits a record literal into its fields (manual, "Composite Type Input and Output Syntax").
/// Returns `None` if the text is malformed.
fn split(text: &str) -> Option<Vec<Option<String>>> {
    let inside = text.trim().strip_prefix('(')?.strip_suffix(')')?;
    let mut fields = vec![None::<String>];
    let mut characters = inside.chars().peekable();
    let mut quoted = false;
    while let Some(c) = characters.next() {
        let last = fields.len() - 1;
        let mut push = |c: char| fields[last].get_or_insert_default().push(c);
        match c {
            '"' if quoted && characters.peek() == Some(&'"') => {
                characters.next();
                push('"');
            }
            '"' => {
                quoted = !quoted;
                fields[last].get_or_insert_default();
            }
            '\\' => push(characters.next()?),
            ',' if !quoted => fields.push(None),
            _ => push(c),
        }
    }
    (!quoted).then_some(fields)
}

/// Returns the nesting of composite types in `ty`, and its number of scalar fields at all levels.
pub(crate) fn extent(ty: Type) -> (usize, usize) {
    match ty {
        Type::Row(row) => row.0.extent,
        Type::Array(element) => extent(*element),
        _ => (0, 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from PostgreSQL 15.
    #[test]
    fn record_input_matches_server() {
        let fields = [("a", Type::Int4), ("b", Type::Text), ("c", Type::Text)];
        let ty = RowType::new("r", fields.into_iter());
        for (text, printed) in [
            ("(1,x,)", "(1,x,)"),
            (r#"( 2 ,"a ""b"", c","")"#, r#"(2,"a ""b"", c","")"#),
            (r"(,a\,b, )", r#"(,"a,b"," ")"#),
        ] {
            assert_eq!(ty.parse(text).unwrap(), Value::text(printed), "{text}");
        }
        for text in ["1,x,", "(1,x)", "(1,x,y,z)", "(a,,)"] {
            assert_eq!(&*ty.parse(text).unwrap_err().code, "22P02", "{text}");
        }
    }
}
