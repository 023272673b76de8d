//! The form in which values are indexed, grouped and routed to partitions.
//!
//! Several types are stored as text although different texts can be equal: `'a'` and `'a '` as
//! `character`, or `1` and `1.0` as `jsonb`. A normalized value can be tested for equality without
//! knowing its type.

use rowlock_model::Value;

use super::{Type, citext, json, network};

/// Returns the form of a value of type `ty` that all equal values share.
#[inline]
pub fn normalize(value: Value, ty: Type) -> Value {
    match ty {
        Type::Char | Type::Citext | Type::Cidr | Type::Jsonb | Type::Row(_) | Type::Array(_) => {
            normalize_text(value, ty)
        }
        _ => value,
    }
}

fn normalize_text(value: Value, ty: Type) -> Value {
    match (&value, ty) {
        (Value::Array(items), _) => {
            let element = match ty {
                Type::Array(element) => *element,
                other => other,
            };
            let items = items.iter().map(|item| normalize(item.clone(), element));
            Value::Array(items.collect())
        }
        (Value::Text(text), Type::Char) => Value::text(text.trim_end_matches(' ')),
        // A `cidr` is compared with `inet` values, which omit the netmask of a host address.
        (Value::Text(text), Type::Cidr) => network::cast(text, Type::Inet),
        (Value::Text(_), Type::Citext) => citext::lower(&value),
        (Value::Text(text), Type::Jsonb) if text.contains('.') => match json::parse(text) {
            Some(mut document) => {
                document.trim_scales();
                Value::text(document.to_string())
            }
            None => value,
        },
        (Value::Text(_), Type::Row(row)) => {
            let fields = row.values(&value).into_iter().zip(row.fields());
            let field = |(value, (_, ty))| match value {
                Value::Decimal(number) => Value::Decimal(number.normalize()),
                other => normalize(other, ty),
            };
            row.value(fields.map(field).collect())
        }
        _ => value,
    }
}

/// Returns whether an index can find the values of a type in their order.
pub fn is_indexed_in_order(ty: Type) -> bool {
    match ty {
        Type::Inet
        | Type::Cidr
        | Type::Jsonb
        | Type::Range(_)
        | Type::Row(_)
        | Type::Tid
        | Type::Array(Type::Enum(_)) => false,
        Type::Array(element) => is_indexed_in_order(*element),
        _ => true,
    }
}
