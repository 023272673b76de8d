//! Ordering and equality of result rows.

use std::cmp::Ordering;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, EnumType};
use rowlock_sql_postgres::plan::expr::{Comparison, compare};
use rowlock_sql_postgres::plan::query::{Query, SortKey};
use rowlock_sql_postgres::plan::types::{Type, key};

use super::Exec;
use crate::compare_values;

/// An `ORDER BY` clause, prepared for comparing rows.
#[derive(Clone, Debug)]
pub(super) struct RowComparator {
    keys: Vec<Key>,
}

#[derive(Clone, Debug)]
struct Key {
    position: usize,
    descending: bool,
    nulls_first: bool,
    /// The enum definition, if the key is an enum.
    labels: Option<Arc<EnumType>>,
    /// How values are compared, if their representation does not give their order.
    fields: Option<Comparison>,
}

impl RowComparator {
    /// Orders by the first value only, with NULLs last.
    pub(super) fn by_first_column(descending: bool) -> RowComparator {
        let key = Key {
            position: 0,
            descending,
            nulls_first: false,
            labels: None,
            fields: None,
        };
        RowComparator { keys: vec![key] }
    }

    /// Compares two rows.
    pub(super) fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        self.compare_first(self.keys.len(), a, b)
    }

    /// Compares two rows by the first `count` keys.
    pub(super) fn compare_first(&self, count: usize, a: &[Value], b: &[Value]) -> Ordering {
        for key in &self.keys[..count] {
            let ordering = key.compare(&a[key.position], &b[key.position]);
            if ordering != Ordering::Equal {
                return ordering;
            }
        }
        Ordering::Equal
    }
}

impl Key {
    fn compare(&self, a: &Value, b: &Value) -> Ordering {
        match (a.is_null(), b.is_null()) {
            (true, true) => return Ordering::Equal,
            (true, false) if self.nulls_first => return Ordering::Less,
            (true, false) => return Ordering::Greater,
            (false, true) if self.nulls_first => return Ordering::Greater,
            (false, true) => return Ordering::Less,
            (false, false) => {}
        }
        let ordering = match (&self.labels, &self.fields) {
            (Some(labels), _) => label_position(labels, a).cmp(&label_position(labels, b)),
            (None, Some(by)) => compare::order(a, b, by),
            (None, None) => compare_values(a, b),
        };
        if self.descending {
            ordering.reverse()
        } else {
            ordering
        }
    }
}

/// Returns the position of a label in its enum.
pub(super) fn label_position(labels: &EnumType, value: &Value) -> Option<usize> {
    let text = value.as_str()?;
    labels.labels.iter().position(|label| &**label == text)
}

impl Exec<'_> {
    /// Prepares the keys of an `ORDER BY`.
    pub(super) fn order(&mut self, keys: &[SortKey]) -> RowComparator {
        let keys = keys
            .iter()
            .map(|key| Key {
                position: key.target,
                descending: key.descending,
                nulls_first: key.nulls_first,
                labels: match key.ty {
                    Type::Enum(id) => self.schema().enum_by_id(id),
                    _ => None,
                },
                fields: (key.by != Comparison::Plain).then(|| key.by.clone()),
            })
            .collect();
        RowComparator { keys }
    }
}

/// A key for grouping, `DISTINCT` and set operations, in which NULLs equal each other.
#[derive(Clone, Debug)]
pub(super) struct GroupKey(pub(super) Vec<Value>);

impl GroupKey {
    /// Builds the key of the leading values of a row, which have these types.
    pub(super) fn of(row: &[Value], types: impl IntoIterator<Item = Type>) -> GroupKey {
        let fields = row.iter().zip(types);
        GroupKey(
            fields
                .map(|(v, ty)| key::normalize(v.clone(), ty))
                .collect(),
        )
    }

    /// Builds the key of the output columns of a row.
    pub(super) fn of_output(row: &[Value], query: &Query) -> GroupKey {
        GroupKey::of(row, query.columns.iter().map(|column| column.ty))
    }
}

impl PartialEq for GroupKey {
    fn eq(&self, other: &GroupKey) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for GroupKey {}

impl PartialOrd for GroupKey {
    fn partial_cmp(&self, other: &GroupKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for GroupKey {
    fn cmp(&self, other: &GroupKey) -> Ordering {
        self.0
            .iter()
            .zip(&other.0)
            .map(|(a, b)| compare_values(a, b))
            .find(|o| *o != Ordering::Equal)
            .unwrap_or(Ordering::Equal)
    }
}

/// SQL equality of two values of the same type. Returns false (unknown) if either is NULL.
pub(super) fn equal(a: &Value, b: &Value) -> bool {
    !a.is_null() && !b.is_null() && compare_values(a, b) == Ordering::Equal
}
