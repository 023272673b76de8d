//! Builds index key ranges from predicates, and evaluates predicates against index keys.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::query::KeyOp;
use rowlock_sql_mysql_sqlite::types::{Collation, DeclaredType};
use rowlock_sql_mysql_sqlite::value::{as_datetime, as_float, parse_numeric_prefix};
use rust_decimal::Decimal;

use super::impossible_where::satisfies;
use crate::storage::key::{Key, KeyField};
use crate::storage::layout::{IndexLayout, TableLayout};

/// A range of index records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyRange {
    /// All records.
    All,
    /// Records whose keys start with these fields.
    Exact(Vec<KeyField>),
    /// Records between two key prefixes. A flag of `true` includes the keys that start with that
    /// prefix.
    Between {
        /// The lower bound.
        low: Option<(Vec<KeyField>, bool)>,
        /// The upper bound.
        high: Option<(Vec<KeyField>, bool)>,
    },
}

impl KeyRange {
    /// Returns whether a key lies past the end of the range in the scan direction.
    pub(crate) fn is_past(&self, key: &Key, reverse: bool) -> bool {
        let bound = match self {
            KeyRange::All => return false,
            KeyRange::Exact(parts) => return !key.starts_with(parts),
            KeyRange::Between { low, high } => {
                if reverse {
                    low
                } else {
                    high
                }
            }
        };
        let Some((parts, inclusive)) = bound else {
            return false;
        };
        match key.cmp_prefix(parts) {
            Ordering::Equal => !inclusive,
            Ordering::Less => reverse,
            Ordering::Greater => !reverse,
        }
    }

    /// Returns the lower bound.
    pub(crate) fn low(&self) -> Option<(&[KeyField], bool)> {
        match self {
            KeyRange::All => None,
            KeyRange::Exact(parts) => Some((parts, true)),
            KeyRange::Between { low, .. } => low.as_ref().map(|(parts, i)| (&parts[..], *i)),
        }
    }

    /// Returns the upper bound.
    pub(crate) fn high(&self) -> Option<(&[KeyField], bool)> {
        match self {
            KeyRange::All => None,
            KeyRange::Exact(parts) => Some((parts, true)),
            KeyRange::Between { high, .. } => high.as_ref().map(|(parts, i)| (&parts[..], *i)),
        }
    }
}

impl KeyRange {
    /// Returns the number of integers in the range, if both its bounds have `width` fields and differ only
    /// in the last one, which is an integer.
    pub(crate) fn integer_count(&self, width: usize) -> Option<u64> {
        let (low, includes_low) = self.low()?;
        let (high, includes_high) = self.high()?;
        let (first, prefix) = low.split_last()?;
        let (last, other_prefix) = high.split_last()?;
        if low.len() != width || prefix != other_prefix || prefix.iter().any(KeyField::is_null) {
            return None;
        }
        let (KeyField::Int(first), KeyField::Int(last)) = (first.ascending(), last.ascending())
        else {
            return None;
        };
        let excluded = u64::from(!includes_low) + u64::from(!includes_high);
        let count = first.abs_diff(*last).checked_add(1)?;
        Some(count.saturating_sub(excluded))
    }

    /// Returns whether a key lies in the range.
    pub fn contains(&self, key: &Key) -> bool {
        if let KeyRange::Exact(parts) = self {
            return key.starts_with(parts);
        }
        let above = self
            .low()
            .is_none_or(|(parts, inclusive)| match key.cmp_prefix(parts) {
                Ordering::Less => false,
                Ordering::Equal => inclusive,
                Ordering::Greater => true,
            });
        above && !self.is_past(key, false)
    }
}

/// A predicate on a column, with its operand values if they are known.
#[derive(Clone, Debug)]
pub struct ColumnPredicate {
    /// The position of the predicate among the entry's conditions.
    pub condition: usize,
    /// The column.
    pub column: usize,
    /// The comparison operator.
    pub op: KeyOp,
    /// The operand values.
    pub values: Option<Vec<Value>>,
    /// The branches of a [`KeyOp::Or`]; see
    /// [`KeyCondition::arms`](rowlock_sql_mysql_sqlite::plan::query::KeyCondition::arms).
    pub arms: Vec<Vec<(KeyOp, usize)>>,
}

impl ColumnPredicate {
    /// Returns whether the predicate compares with NULL and nothing else, so that it is never true.
    /// The servers build the ranges of `NOT IN (1, NULL)` as if it had no NULL.
    pub(crate) fn has_only_nulls(&self) -> bool {
        let values = self.values.as_deref().unwrap_or(&[]);
        !values.is_empty() && values.iter().all(Value::is_null)
    }

    /// Returns the branches of a [`KeyOp::Or`].
    fn alternatives(&self) -> Vec<Vec<ColumnPredicate>> {
        let values = self.values.as_deref().unwrap_or(&[]);
        let bound = |(op, at): &(KeyOp, usize)| ColumnPredicate {
            condition: self.condition,
            column: self.column,
            op: *op,
            values: values.get(*at).map(|value| vec![value.clone()]),
            arms: Vec::new(),
        };
        let arm = |arm: &Vec<(KeyOp, usize)>| arm.iter().map(bound).collect();
        self.arms.iter().map(arm).collect()
    }

    /// Returns whether all predicates of at least one branch pass.
    pub(crate) fn any_arm(&self, passes: impl Fn(&ColumnPredicate) -> bool) -> bool {
        self.alternatives()
            .iter()
            .any(|arm| arm.iter().all(&passes))
    }
}

/// A predicate on an index column, evaluated against keys.
#[derive(Clone, Debug)]
pub struct KeyFilter {
    /// The position of the field in the key.
    pub field: usize,
    /// The comparison operator.
    pub op: KeyOp,
    /// The operands.
    pub parts: Vec<KeyField>,
    /// See [`ColumnPredicate::arms`].
    pub arms: Vec<Vec<(KeyOp, usize)>>,
}

impl KeyFilter {
    /// Returns whether a key satisfies the predicate.
    pub(crate) fn passes(&self, key: &Key) -> bool {
        let field = key.0[self.field].ascending();
        if self.op == KeyOp::Or {
            let part = |at: usize| self.parts.get(at).map(std::slice::from_ref);
            let holds = |(op, at): &(KeyOp, usize)| {
                compare_field(*op, field, part(*at).unwrap_or_default())
            };
            return self.arms.iter().any(|arm| arm.iter().all(holds));
        }
        compare_field(self.op, field, &self.parts)
    }
}

/// Returns whether a field satisfies a comparison.
fn compare_field(op: KeyOp, field: &KeyField, parts: &[KeyField]) -> bool {
    let first = parts.first();
    let compares = |accepts: fn(Ordering) -> bool| {
        !field.is_null() && first.is_some_and(|part| accepts(field.cmp(part)))
    };
    match op {
        KeyOp::Eq => compares(Ordering::is_eq),
        KeyOp::Lt => compares(Ordering::is_lt),
        KeyOp::Le => compares(Ordering::is_le),
        KeyOp::Gt => compares(Ordering::is_gt),
        KeyOp::Ge => compares(Ordering::is_ge),
        KeyOp::Ne => !field.is_null() && parts.iter().all(|part| !part.is_null() && part != field),
        KeyOp::In => !field.is_null() && parts.contains(field),
        KeyOp::Is => first == Some(field),
        KeyOp::IsNull => field.is_null(),
        KeyOp::IsNotNull => !field.is_null(),
        // These are evaluated on the row instead.
        KeyOp::Like | KeyOp::Or | KeyOp::Union => true,
    }
}

/// Returns the literal prefix before the first wildcard of a `LIKE` pattern, if there is one.
pub(crate) fn like_prefix(pattern: &Value) -> Option<String> {
    let pattern = pattern.as_str()?;
    let end = pattern.find(['%', '_', '\\'])?;
    (end > 0).then(|| pattern[..end].to_owned())
}

/// Returns the index ranges that predicates with known values select, in scan order.
///
/// # Errors
/// Fails if the statement is interrupted. `IN` lists and `OR`s multiply the number of ranges.
pub fn ranges(
    layout: &TableLayout,
    index: &IndexLayout,
    bounds: &[ColumnPredicate],
    reverse: bool,
) -> Result<Vec<KeyRange>, DbError> {
    let mut prefixes: Vec<Vec<KeyField>> = vec![Vec::new()];
    let mut exact = true;
    let mut ends: BTreeMap<Vec<KeyField>, Vec<Endpoints>> = BTreeMap::new();
    for (at, column) in index.columns.iter().enumerate() {
        // A full unique key: further columns cannot narrow the range.
        let whole = index.unique && at == index.declared_columns;
        if whole && !prefixes.iter().flatten().any(KeyField::is_null) {
            break;
        }
        let mut of = bounds.iter().filter(|b| b.column == *column);
        let field = IndexColumn {
            descending: index.descending[at],
            is_prefix: index.prefixes[at].is_some(),
        };
        let part =
            |value: &Value| index.ascending_field(at, &coerce_to_column(layout, *column, value));
        let equal = of
            .clone()
            .find(|b| matches!(b.op, KeyOp::Eq | KeyOp::Is | KeyOp::IsNull | KeyOp::In));
        if let Some(bound) = equal {
            let values = bound.values.as_deref().unwrap_or(&[]);
            let mut parts: Vec<KeyField> = match bound.op {
                KeyOp::IsNull => vec![KeyField::Null],
                KeyOp::Is => values.iter().map(part).collect(),
                _ => values.iter().filter(|v| !v.is_null()).map(part).collect(),
            };
            if bound.op != KeyOp::IsNull && !field.is_prefix {
                // The parts come from `bound`, so a list need not be searched for its own values.
                let others = of
                    .clone()
                    .filter(|b| b.op != KeyOp::In || !std::ptr::eq(*b, bound));

                parts.retain(|part| others.clone().all(|b| satisfies(layout, b, part)));
            }
            for part in &mut parts {
                *part = std::mem::replace(part, KeyField::Null).with_direction(field.descending);
            }
            parts.sort();
            parts.dedup();
            let count = prefixes.len().saturating_mul(parts.len());
            interrupt::reserve(count.saturating_mul((at + 4) * size_of::<KeyField>()))?;
            let longer = prefixes.iter().flat_map(|prefix| {
                parts.iter().map(move |part| {
                    let mut prefix = prefix.clone();
                    prefix.push(part.clone());
                    prefix
                })
            });
            prefixes = longer.collect();
            continue;
        }
        // A range from a value to the same value is an equality.
        if let Some((Some((low, true)), Some((high, true)))) =
            column_range(&[], of.clone(), false, field, &part)
            && low == high
        {
            for prefix in &mut prefixes {
                prefix.extend(low.iter().cloned());
            }
            continue;
        }
        let nullable = layout
            .table
            .columns
            .get(*column)
            .is_some_and(|c| c.not_null.is_none());
        if of.next().is_some() {
            exact = false;
            for prefix in &prefixes {
                let these: Vec<&ColumnPredicate> =
                    bounds.iter().filter(|b| b.column == *column).collect();
                let mut ranges = column_ranges(prefix, &these, nullable, field, &part)?;
                for range in &mut ranges {
                    extend_endpoints(layout, index, bounds, prefix.len() + 1, range);
                }
                ends.insert(prefix.clone(), ranges);
            }
        }
        break;
    }
    let mut ranges: Vec<KeyRange> = if exact {
        let range = |prefix: Vec<KeyField>| {
            if prefix.is_empty() {
                KeyRange::All
            } else {
                KeyRange::Exact(prefix)
            }
        };
        prefixes.into_iter().map(range).collect()
    } else {
        let range = |(low, high): Endpoints| match (low, high) {
            (Some((from, true)), Some((to, true))) if from == to => KeyRange::Exact(from),
            (low, high) => KeyRange::Between { low, high },
        };
        ends.into_values().flatten().map(range).collect()
    };
    if reverse {
        ranges.reverse();
    }
    Ok(ranges)
}

/// Describes how an index stores a column.
#[derive(Clone, Copy, Debug)]
struct IndexColumn {
    /// Whether the column is in descending order.
    descending: bool,
    /// Whether only a prefix of the column is indexed.
    is_prefix: bool,
}

/// One endpoint of a range: a key prefix, and whether keys that start with it are included.
type Endpoint = (Vec<KeyField>, bool);

/// The lower and upper endpoints of a range.
type Endpoints = (Option<Endpoint>, Option<Endpoint>);

/// Returns the ascending ranges of the column that follows `prefix`, merging those that overlap or
/// touch.
fn column_ranges(
    prefix: &[KeyField],
    bounds: &[&ColumnPredicate],
    nullable: bool,
    field: IndexColumn,
    part: &impl Fn(&Value) -> KeyField,
) -> Result<Vec<Endpoints>, DbError> {
    /// The number of choices beyond which the contradictory ones are discarded early.
    const PRUNE_ABOVE: usize = 32;
    let (unions, plain): (Vec<&ColumnPredicate>, Vec<&ColumnPredicate>) =
        bounds.iter().partition(|b| b.op == KeyOp::Or);
    let range_of = |choice: &[ColumnPredicate]| {
        // An equality is a single-value range.
        let mut both = choice.to_vec();
        for bound in choice.iter().filter(|b| b.op == KeyOp::Eq) {
            for op in [KeyOp::Ge, KeyOp::Le] {
                both.push(ColumnPredicate {
                    op,
                    ..bound.clone()
                });
            }
        }
        let range = column_range(prefix, both.iter(), nullable, field, part);
        range.filter(|(low, high)| !is_empty(low, high))
    };
    let mut choices: Vec<Vec<ColumnPredicate>> = vec![plain.into_iter().cloned().collect()];
    for union in unions {
        let arms = union.alternatives();
        let mut longer = Vec::new();
        for existing in &choices {
            limits::work(existing.len())?;
            // Otherwise each `OR` would double the number of choices.
            if choices.len() > PRUNE_ABOVE && range_of(existing).is_none() {
                continue;
            }
            for arm in &arms {
                limits::work(existing.len() + arm.len())?;
                longer.push([&existing[..], arm].concat());
            }
        }
        choices = longer;
    }
    let mut ranges: Vec<Endpoints> = Vec::new();
    for choice in &choices {
        for piece in split_at_excluded_values(choice, part) {
            limits::work(piece.len())?;
            ranges.extend(range_of(&piece));
        }
    }
    ranges.sort_by(|(a, _), (b, _)| a.as_ref().map(low_key).cmp(&b.as_ref().map(low_key)));
    let mut merged: Vec<Endpoints> = Vec::new();
    for (low, high) in ranges {
        match merged.last_mut() {
            Some((_, end)) if overlaps_or_touches(end, &low) => {
                if ends_later(&high, end) {
                    *end = high;
                }
            }
            _ => merged.push((low, high)),
        }
    }
    Ok(merged)
}

/// Replaces the `<>` and `NOT IN` of a conjunction by inequalities. Returns one conjunction for each
/// interval that the excluded values leave.
fn split_at_excluded_values(
    conjunction: &[ColumnPredicate],
    part: &impl Fn(&Value) -> KeyField,
) -> impl Iterator<Item = Vec<ColumnPredicate>> {
    let (exclusions, others): (Vec<&ColumnPredicate>, Vec<&ColumnPredicate>) = conjunction
        .iter()
        .partition(|b| b.op == KeyOp::Ne && !b.has_only_nulls());
    let mut excluded = BTreeMap::new();
    for exclusion in exclusions {
        let values = exclusion.values.iter().flatten();
        let values = values.filter(|value| !value.is_null());
        excluded.extend(values.map(|value| (part(value), (exclusion, value))));
    }
    let excluded: Vec<(&ColumnPredicate, &Value)> = excluded.into_values().collect();
    (0..=excluded.len()).map(move |at| {
        let end = |op, at: usize| {
            let (exclusion, value) = excluded.get(at)?;
            Some(ColumnPredicate {
                condition: exclusion.condition,
                column: exclusion.column,
                op,
                values: Some(vec![Value::clone(value)]),
                arms: Vec::new(),
            })
        };
        let mut piece: Vec<ColumnPredicate> = others.iter().copied().cloned().collect();
        piece.extend(at.checked_sub(1).and_then(|below| end(KeyOp::Gt, below)));
        piece.extend(end(KeyOp::Lt, at));
        piece
    })
}

/// Returns the sort key of a lower endpoint. An inclusive endpoint sorts first.
fn low_key((parts, inclusive): &Endpoint) -> (&[KeyField], bool) {
    (parts, !inclusive)
}

/// Returns whether no key lies between the endpoints.
fn is_empty(low: &Option<Endpoint>, high: &Option<Endpoint>) -> bool {
    match (low, high) {
        (Some((low, from)), Some((high, to))) if low.len() == high.len() => {
            low > high || (low == high && !(*from && *to))
        }
        _ => false,
    }
}

/// Returns whether a range that starts at `low` overlaps or touches one that ends at `high`.
fn overlaps_or_touches(high: &Option<Endpoint>, low: &Option<Endpoint>) -> bool {
    match (high, low) {
        (Some((high, to)), Some((low, from))) => low < high || (low == high && (*to || *from)),
        _ => true,
    }
}

fn ends_later(one: &Option<Endpoint>, other: &Option<Endpoint>) -> bool {
    match (one, other) {
        (_, None) => false,
        (None, _) => true,
        (Some((one, to)), Some((other, end))) => one > other || (one == other && *to && !*end),
    }
}

/// Returns the range of the column that follows `prefix`, or `None` if it is empty.
fn column_range<'b>(
    prefix: &[KeyField],
    bounds: impl Iterator<Item = &'b ColumnPredicate>,
    nullable: bool,
    field: IndexColumn,
    part: &impl Fn(&Value) -> KeyField,
) -> Option<Endpoints> {
    let with = |part: KeyField| {
        let mut parts = prefix.to_vec();
        parts.push(part);
        parts
    };
    let mut low: Option<(KeyField, bool)> = nullable.then_some((KeyField::Null, false));
    let mut high: Option<(KeyField, bool)> = None;
    for bound in bounds {
        if bound.op == KeyOp::IsNull {
            low = Some((KeyField::Null, true));
            high = Some((KeyField::Null, true));
            continue;
        }
        if bound.has_only_nulls() {
            return None;
        }
        let value = bound.values.as_deref().and_then(|v| v.first());
        let Some(value) = value else { continue };
        let end = part(value);
        let tighter_low = |low: &Option<(KeyField, bool)>, end: &KeyField| {
            low.as_ref().is_none_or(|(l, _)| end > l)
        };
        let tighter_high = |high: &Option<(KeyField, bool)>, end: &KeyField| {
            high.as_ref().is_none_or(|(h, _)| end < h)
        };
        match bound.op {
            KeyOp::Gt if low.as_ref().is_none_or(|(l, _)| end >= *l) => low = Some((end, false)),
            KeyOp::Ge if tighter_low(&low, &end) => low = Some((end, true)),
            KeyOp::Lt if high.as_ref().is_none_or(|(h, _)| end <= *h) => high = Some((end, false)),
            KeyOp::Le if tighter_high(&high, &end) => high = Some((end, true)),
            KeyOp::Like => {
                let prefix = like_prefix(value)?;
                let first = part(&Value::text(prefix.clone()));
                let last = part(&Value::text(format!("{prefix}\u{10ffff}")));
                low = Some((first, true));
                high = Some((last, true));
            }
            _ => {}
        }
    }
    // A column prefix says nothing about the rest of the value, so its endpoints are inclusive.
    let whole = |(end, inclusive): (KeyField, bool)| {
        let inclusive = inclusive || (field.is_prefix && !end.is_null());
        (end.with_direction(field.descending), inclusive)
    };
    let (low, high) = if field.descending {
        (high.map(whole), low.map(whole))
    } else {
        (low.map(whole), high.map(whole))
    };
    let open = (!prefix.is_empty()).then(|| (prefix.to_vec(), true));
    let low = low.map(|(part, inclusive)| (with(part), inclusive));
    let high = high.map(|(part, inclusive)| (with(part), inclusive));
    Some((low.or_else(|| open.clone()), high.or(open)))
}

/// Extends each inclusive endpoint with the bounds on the following index columns.
fn extend_endpoints(
    layout: &TableLayout,
    index: &IndexLayout,
    bounds: &[ColumnPredicate],
    first_column: usize,
    range: &mut Endpoints,
) {
    let (low, high) = range;
    for (at, column) in index.columns.iter().enumerate().skip(first_column) {
        let field = IndexColumn {
            descending: index.descending[at],
            is_prefix: index.prefixes[at].is_some(),
        };
        let of = bounds.iter().filter(|b| b.column == *column);
        let part =
            |value: &Value| index.ascending_field(at, &coerce_to_column(layout, *column, value));
        let equal = |b: &ColumnPredicate| {
            matches!(b.op, KeyOp::Eq) && b.values.as_ref().is_some_and(|v| v.len() == 1)
        };
        let mut ends: Endpoints = (None, None);
        if let Some(bound) = of.clone().find(|b| equal(b)) {
            let end = bound
                .values
                .iter()
                .flatten()
                .map(|v| (vec![part(v).with_direction(field.descending)], true))
                .next();
            ends = (end.clone(), end);
        } else if let Some((from, to)) = column_range(&[], of, false, field, &part) {
            ends = (from, to);
        }
        let grow = |end: &mut Option<Endpoint>, by: Option<Endpoint>| match (end, by) {
            (Some((parts, inclusive @ true)), Some((more, included))) => {
                parts.extend(more);
                *inclusive = included;
                true
            }
            _ => false,
        };
        let grown = (grow(low, ends.0), grow(high, ends.1));
        if grown == (false, false) {
            break;
        }
        if !grown.0
            && let Some((_, inclusive)) = low
            && *inclusive
        {
            // The following columns are unbounded at this end.
            break;
        }
    }
}

/// Encodes a value as a key field of the given column.
pub(crate) fn key_field_for(
    layout: &TableLayout,
    column: usize,
    value: &Value,
    collation: Collation,
) -> KeyField {
    KeyField::from_value(&coerce_to_column(layout, column, value), collation)
}

/// Converts a value to the column's type where that preserves order: a string compared with a
/// number or timestamp, or a number of another type.
fn coerce_to_column(layout: &TableLayout, column: usize, value: &Value) -> Value {
    if let Some(ordinal) = layout.enum_ordinal(column, value) {
        return Value::Int(ordinal);
    }
    let ty = layout.table.columns.get(column).map(|c| &c.ty);
    match (ty, value) {
        (
            Some(DeclaredType::Date | DeclaredType::DateTime(_) | DeclaredType::Timestamp(_)),
            Value::Text(_),
        ) => as_datetime(value).map_or_else(|| value.clone(), Value::Timestamp),
        (Some(ty), value) if ty.is_number() => {
            let number = match value {
                Value::Text(text) => parse_numeric_prefix(text).0,
                Value::Bytes(bytes) => parse_numeric_prefix(&String::from_utf8_lossy(bytes)).0,
                other => other.clone(),
            };
            coerce_number(ty, number)
        }
        _ => value.clone(),
    }
}

/// Converts a number to the column's numeric representation, since key fields compare only within
/// one kind.
fn coerce_number(ty: &DeclaredType, number: Value) -> Value {
    let is_float = matches!(ty, DeclaredType::Float | DeclaredType::Double);
    match number {
        Value::Int(_) | Value::Decimal(_) if is_float => Value::Float(as_float(&number)),
        Value::Float(x) if !is_float && x.fract() == 0.0 => Value::Int(x as i64),
        Value::Float(x) if !is_float => {
            Decimal::from_f64_retain(x).map_or(Value::Float(x), Value::Decimal)
        }
        other => other,
    }
}

/// Converts the predicates on the columns of an index to filters on its keys.
pub fn filters(
    layout: &TableLayout,
    index: &IndexLayout,
    bounds: &[ColumnPredicate],
) -> Vec<KeyFilter> {
    let filter = |bound: &ColumnPredicate| {
        let field = index.columns.iter().position(|c| *c == bound.column)?;
        if index.prefixes[field].is_some() {
            return None;
        }
        let collation = index.collations[field];
        let part = |value: &Value| {
            KeyField::from_value(&coerce_to_column(layout, bound.column, value), collation)
        };
        Some(KeyFilter {
            field,
            op: bound.op,
            parts: bound.values.as_ref()?.iter().map(part).collect(),
            arms: bound.arms.clone(),
        })
    };
    bounds.iter().filter_map(filter).collect()
}
