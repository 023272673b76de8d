//! Partition keys and bounds, and the routing of rows to partitions (manual, "Table Partitioning").

use std::cmp::Ordering;

use rowlock_engine::hash::hash_text_extended;
use rowlock_model::Value;

use crate::plan::expr::compare::order;
use crate::plan::expr::{Comparison, Expr};
use crate::plan::types::{Modifier, Type};

/// How a table is partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// `PARTITION BY LIST`.
    List,
    /// `PARTITION BY RANGE`.
    Range,
    /// `PARTITION BY HASH`.
    Hash,
}

/// One key of a partitioned table.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionKey {
    /// The key expression, over the table's row at range-table index 0.
    pub expr: Expr,
    /// The column, if the key is a plain column.
    pub column: Option<usize>,
    /// The key as the server prints it.
    pub text: std::sync::Arc<str>,
    /// The key's type.
    pub ty: Type,
    /// The modifier of that type.
    pub modifier: Option<Modifier>,
}

/// `PARTITION BY`.
#[derive(Clone, Debug, PartialEq)]
pub struct Partitioning {
    /// The partitioning strategy.
    pub strategy: Strategy,
    /// The partition keys. List and hash partitioning have exactly one.
    pub keys: Vec<PartitionKey>,
}

/// One column's value in a range bound.
#[derive(Clone, Debug, PartialEq)]
pub enum RangeDatum {
    /// `MINVALUE`.
    Min,
    /// A value.
    Value(Value),
    /// `MAXVALUE`.
    Max,
}

/// `FOR VALUES ..`: the keys that belong to a partition.
#[derive(Clone, Debug, PartialEq)]
pub enum Bound {
    /// `DEFAULT`: the keys that belong to no other partition.
    Default,
    /// `IN (..)`. The list may include NULL.
    List(Vec<Value>),
    /// `WITH (MODULUS .., REMAINDER ..)`.
    Hash {
        /// The modulus.
        modulus: u64,
        /// The required remainder of the key's hash.
        remainder: u64,
        /// The type of the key.
        ty: Type,
    },
    /// `FROM (..) TO (..)`.
    Range {
        /// The inclusive lower bound.
        from: Vec<RangeDatum>,
        /// The exclusive upper bound.
        to: Vec<RangeDatum>,
    },
}

/// Computes the hash of a partition key as the server does: each type's hash function is seeded
/// with `HASH_PARTITION_SEED`, and the hashes of all keys are combined
/// (`compute_partition_hash_value`).
fn hash(value: &Value, ty: Type) -> u64 {
    const SEED: i64 = 0x7A5B_2236_7996_DCFD;
    let hashed = match value {
        Value::Null => return 0,
        Value::Int(n) => {
            // An eight-byte integer hashes like a four-byte integer of the same value.
            let low = *n as u32;
            let high = (*n >> 32) as u32;
            let folded = match (ty, *n >= 0) {
                (Type::Int8, true) => low ^ high,
                (Type::Int8, false) => low ^ !high,
                _ => low,
            };
            hash_text_extended(&folded.to_le_bytes(), SEED)
        }
        Value::Text(text) if ty == Type::Uuid => {
            let bytes = hex::decode(text.replace('-', "")).unwrap_or_default();
            hash_text_extended(&bytes, SEED)
        }
        other => hash_text_extended(other.as_str().unwrap_or_default().as_bytes(), SEED),
    };
    (hashed as u64).wrapping_add(0x49A0_F4DD_15E5_A8E3)
}

fn compare_values(a: &Value, b: &Value) -> Ordering {
    order(a, b, &Comparison::Plain)
}

/// Compares a row's key with a range bound.
fn compare_key_to_bound(values: &[Value], edges: &[RangeDatum]) -> Ordering {
    for (value, edge) in values.iter().zip(edges) {
        let ordering = match edge {
            RangeDatum::Min => Ordering::Greater,
            RangeDatum::Max => Ordering::Less,
            RangeDatum::Value(edge) => compare_values(value, edge),
        };
        if ordering.is_ne() {
            return ordering;
        }
    }
    Ordering::Equal
}

/// Compares two range bounds.
fn compare_bounds(a: &[RangeDatum], b: &[RangeDatum]) -> Ordering {
    for pair in a.iter().zip(b) {
        let ordering = match pair {
            (RangeDatum::Min, RangeDatum::Min) | (RangeDatum::Max, RangeDatum::Max) => {
                return Ordering::Equal;
            }
            (RangeDatum::Min, _) | (_, RangeDatum::Max) => Ordering::Less,
            (RangeDatum::Max, _) | (_, RangeDatum::Min) => Ordering::Greater,
            (RangeDatum::Value(a), RangeDatum::Value(b)) => compare_values(a, b),
        };
        if ordering.is_ne() {
            return ordering;
        }
    }
    Ordering::Equal
}

impl Bound {
    /// Returns whether a row with these key values belongs to the partition. Always false for the
    /// default partition.
    pub fn accepts(&self, values: &[Value]) -> bool {
        match self {
            Bound::Default => false,
            Bound::List(list) => values.first().is_some_and(|value| {
                list.iter().any(|candidate| match (candidate, value) {
                    (Value::Null, Value::Null) => true,
                    (Value::Null, _) | (_, Value::Null) => false,
                    (candidate, value) => compare_values(candidate, value).is_eq(),
                })
            }),
            Bound::Hash {
                modulus,
                remainder,
                ty,
            } => {
                let value = values.first().unwrap_or(&Value::Null);
                hash(value, *ty) % modulus == *remainder
            }
            Bound::Range { from, to } => {
                values.iter().all(|v| !v.is_null())
                    && compare_key_to_bound(values, from).is_ge()
                    && compare_key_to_bound(values, to).is_lt()
            }
        }
    }

    /// Returns whether some row would belong to both partitions.
    pub fn overlaps(&self, other: &Bound) -> bool {
        match (self, other) {
            (Bound::Default, Bound::Default) => true,
            (Bound::List(a), Bound::List(_)) => a
                .iter()
                .any(|value| other.accepts(std::slice::from_ref(value))),
            (
                Bound::Hash {
                    modulus: a,
                    remainder: x,
                    ..
                },
                Bound::Hash {
                    modulus: b,
                    remainder: y,
                    ..
                },
            ) => {
                let least = a.min(b);
                x % least == y % least
            }
            (Bound::Range { from: a, to: b }, Bound::Range { from: c, to: d }) => {
                compare_bounds(a, d).is_lt() && compare_bounds(c, b).is_lt()
            }
            _ => false,
        }
    }

    /// Orders partitions as the server scans them: by bound, with the default partition last.
    pub fn scan_order(&self, other: &Bound) -> Ordering {
        match (self, other) {
            (Bound::Default, Bound::Default) => Ordering::Equal,
            (Bound::Default, _) => Ordering::Greater,
            (_, Bound::Default) => Ordering::Less,
            (Bound::List(a), Bound::List(b)) => {
                let least = |list: &[Value]| {
                    let values = list.iter().filter(|v| !v.is_null());
                    values.min_by(|a, b| compare_values(a, b)).cloned()
                };
                match (least(a), least(b)) {
                    (Some(a), Some(b)) => compare_values(&a, &b),
                    // A partition that holds only NULL sorts after those with values.
                    (a, b) => b.is_some().cmp(&a.is_some()),
                }
            }
            (
                Bound::Hash {
                    modulus: a,
                    remainder: x,
                    ..
                },
                Bound::Hash {
                    modulus: b,
                    remainder: y,
                    ..
                },
            ) => (a, x).cmp(&(b, y)),
            (Bound::Range { from: a, .. }, Bound::Range { from: b, .. }) => compare_bounds(a, b),
            _ => Ordering::Equal,
        }
    }
}
