//! Index keys: column values encoded so that they sort in index order.

use std::cmp::Ordering;
use std::rc::Rc;

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::types::{Collation, CollationOrder};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

/// One field of an index key. Apart from `NULL`, which sorts first, all fields of a column have the
/// same kind, so they sort in column order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyField {
    /// `NULL`.
    Null,
    /// An integer.
    Int(i64),
    /// A number that is not a 64-bit integer.
    Decimal(Decimal),
    /// A floating-point number, with its bits transformed to sort numerically.
    Float(u64),
    /// The collation sort key of a string.
    Text(Rc<[u8]>),
    /// A timestamp, date or time of day.
    Time(i64),
    /// A field of a descending index column, which sorts in reverse.
    Descending(Rc<KeyField>),
}

impl KeyField {
    /// Encodes a value of a column with the given collation.
    pub fn from_value(value: &Value, collation: Collation) -> KeyField {
        match value {
            Value::Null | Value::Array(_) => KeyField::Null,
            Value::Bool(b) => KeyField::Int(i64::from(*b)),
            Value::Int(i) => KeyField::Int(*i),
            Value::Float(x) => {
                let bits = (x + 0.0).to_bits();
                let sortable = if bits >> 63 == 0 {
                    bits | 1 << 63
                } else {
                    !bits
                };
                KeyField::Float(sortable)
            }
            Value::Decimal(d) => {
                let d = d.normalize();
                match d.to_i64().filter(|i| Decimal::from(*i) == d) {
                    Some(i) => KeyField::Int(i),
                    None => KeyField::Decimal(d),
                }
            }
            Value::Text(s) => KeyField::Text(sort_key(s, collation).into()),
            Value::Bytes(b) => KeyField::Text(Rc::from(&b[..])),
            Value::Date(d) => KeyField::Time(i64::from(*d) * 86_400_000_000),
            Value::Time(t) | Value::Timestamp(t) | Value::TimestampTz(t) => KeyField::Time(*t),
            Value::Interval { micros, .. } => KeyField::Time(*micros),
        }
    }

    /// Returns whether the field is `NULL`.
    pub fn is_null(&self) -> bool {
        matches!(self.ascending(), KeyField::Null)
    }

    /// Returns the field without its `Descending` wrapper.
    pub fn ascending(&self) -> &KeyField {
        match self {
            KeyField::Descending(part) => part,
            other => other,
        }
    }

    /// Wraps the field in `Descending` if `descending` is set.
    #[must_use]
    pub fn with_direction(self, descending: bool) -> KeyField {
        if descending {
            KeyField::Descending(Rc::new(self))
        } else {
            self
        }
    }

    fn rank(&self) -> u8 {
        match self {
            KeyField::Null => 0,
            KeyField::Int(_) | KeyField::Decimal(_) | KeyField::Float(_) => 1,
            KeyField::Time(_) => 2,
            KeyField::Text(_) => 3,
            KeyField::Descending(_) => 4,
        }
    }
}

impl Ord for KeyField {
    fn cmp(&self, other: &KeyField) -> Ordering {
        let ordering = match (self, other) {
            (KeyField::Int(a), KeyField::Int(b)) => a.cmp(b),
            (KeyField::Decimal(a), KeyField::Decimal(b)) => a.cmp(b),
            (KeyField::Int(a), KeyField::Decimal(b)) => Decimal::from(*a).cmp(b),
            (KeyField::Decimal(a), KeyField::Int(b)) => a.cmp(&Decimal::from(*b)),
            (KeyField::Float(a), KeyField::Float(b)) => a.cmp(b),
            (KeyField::Text(a), KeyField::Text(b)) => a.cmp(b),
            (KeyField::Time(a), KeyField::Time(b)) => a.cmp(b),
            (KeyField::Descending(a), KeyField::Descending(b)) => b.cmp(a),
            _ => self.rank().cmp(&other.rank()),
        };
        rowlock_model::comparisons::record(ordering, (self, other));
        ordering
    }
}

impl PartialOrd for KeyField {
    fn partial_cmp(&self, other: &KeyField) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Returns bytes that sort in the order of the collation. The `_ci` collations fold case and the
/// accents of Latin letters; `general_ci` and `utf8mb4_bin` pad with spaces.
pub fn sort_key(text: &str, collation: Collation) -> Vec<u8> {
    let fold = |text: &str| -> Vec<u8> {
        let lower = text.chars().flat_map(char::to_lowercase).map(base_letter);
        lower.collect::<String>().into_bytes()
    };
    match collation.order() {
        CollationOrder::Bytes => text.as_bytes().to_vec(),
        CollationOrder::NoCase => text.to_ascii_lowercase().into_bytes(),
        CollationOrder::RTrim | CollationOrder::CodePoints => {
            text.trim_end_matches(' ').as_bytes().to_vec()
        }
        CollationOrder::Unicode { padded: false, .. } => fold(text),
        CollationOrder::General | CollationOrder::Unicode { .. } => {
            fold(text.trim_end_matches(' '))
        }
    }
}

/// Returns the letter without its accent.
fn base_letter(c: char) -> char {
    match c {
        'à'..='å' => 'a',
        'ç' => 'c',
        'è'..='ë' => 'e',
        'ì'..='ï' => 'i',
        'ñ' => 'n',
        'ò'..='ö' => 'o',
        'ù'..='ü' => 'u',
        'ý' | 'ÿ' => 'y',
        other => other,
    }
}

/// The key of an index record, including all fields needed to make it unique.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key(pub Rc<[KeyField]>);

impl Key {
    /// Returns whether the key starts with these fields.
    pub fn starts_with(&self, prefix: &[KeyField]) -> bool {
        self.0.len() >= prefix.len() && self.0[..prefix.len()] == *prefix
    }

    /// Compares the leading fields of the key with `prefix`.
    pub fn cmp_prefix(&self, prefix: &[KeyField]) -> Ordering {
        self.0[..prefix.len().min(self.0.len())].cmp(prefix)
    }
}

/// A lockable position in an index: a record or the supremum.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Pos {
    /// The record with this key, whether or not it currently exists.
    Record(Key),
    /// The supremum pseudo-record, which follows the last record.
    Supremum,
}

impl Pos {
    /// Returns whether this is the supremum.
    pub fn is_supremum(&self) -> bool {
        matches!(self, Pos::Supremum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(value: Value) -> KeyField {
        KeyField::from_value(&value, Collation::Utf8mb40900AiCi)
    }

    #[test]
    fn keys_sort_like_their_values() {
        let ordered = [
            Value::Null,
            Value::Int(-3),
            Value::Decimal(Decimal::new(15, 1)),
            Value::Int(2),
        ];
        assert!(ordered.map(part).is_sorted());
        let floats = [-1.5, -0.0, 0.5, 2.0].map(|x| part(Value::Float(x)));
        assert!(floats.is_sorted());
        assert_eq!(part(Value::Float(0.0)), part(Value::Float(-0.0)));
        assert_eq!(part(Value::text("Ab")), part(Value::text("aB")));
        assert_ne!(part(Value::text("a")), part(Value::text("a ")));
        assert_eq!(
            KeyField::from_value(&Value::text("a "), Collation::Utf8mb4GeneralCi),
            KeyField::from_value(&Value::text("A"), Collation::Utf8mb4GeneralCi),
        );
    }
}
