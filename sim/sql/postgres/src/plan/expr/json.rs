//! Functions and operators for `json` and `jsonb`.
//!
//! A `json` value preserves its input text, so an extracted part is a substring of that text. A
//! `jsonb` value is serialized again (manual, 8.14 and 9.16).

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};

use super::Function;
use super::function::{int, items, string};
use crate::plan::types::composite::RowType;
use crate::plan::types::json::{self, Json};
use crate::plan::types::{Type, input, output};

fn parse_value(value: &Value) -> Result<Json, DbError> {
    json::admit(string(value))?;
    json::parse(string(value))
        .ok_or_else(|| DbError::postgres("22P02", "invalid input syntax for type json"))
}

fn invalid_parameter(message: impl Into<std::sync::Arc<str>>) -> DbError {
    DbError::postgres("22023", message)
}

/// Returns whether a type contains a row whose field types are not known.
fn has_anonymous_row(ty: Type) -> bool {
    match ty {
        Type::Record => true,
        Type::Array(element) => has_anonymous_row(*element),
        Type::Row(row) => row.fields().any(|(_, ty)| has_anonymous_row(ty)),
        _ => false,
    }
}

/// Evaluates a JSON function.
///
/// # Errors
/// Returns 22023 for an invalid argument and 22P02 for invalid input syntax.
pub(super) fn call(function: Function, args: &[&Value]) -> Result<Value, DbError> {
    use Function as F;
    if let F::ToJson(ty) | F::JsonOutput(ty) = function
        && has_anonymous_row(ty)
        && !args[0].is_null()
    {
        return Err(DbError::unsupported(
            "converting this anonymous row to JSON",
            None,
        ));
    }
    let result = evaluate(function, args)?;
    match function {
        F::JsonbConcat | F::JsonbBuildObject | F::JsonbSet | F::ToJson(_) => json::checked(result),
        _ => Ok(result),
    }
}

fn evaluate(function: Function, args: &[&Value]) -> Result<Value, DbError> {
    use Function as F;
    Ok(match function {
        F::JsonField(as_text, ty) => {
            let step = PathElement::Name(string(args[1]));
            extracted_value(descend(string(args[0]), ty, &step)?, as_text)
        }
        // A `jsonb` scalar is stored as an array of one element.
        F::JsonElement(as_text, Type::Jsonb) if !string(args[0]).starts_with(['[', '{']) => {
            let is_selected = matches!(int(args[1]), 0 | -1);
            extracted_value(is_selected.then(|| string(args[0]).to_owned()), as_text)
        }
        F::JsonElement(as_text, ty) => {
            let step = PathElement::Position(int(args[1]));
            extracted_value(descend(string(args[0]), ty, &step)?, as_text)
        }
        F::JsonPath(as_text, ty) => extract_path(args[0], args[1], as_text, ty)?,
        F::JsonbConcat => {
            Value::text(concat(parse_value(args[0])?, parse_value(args[1])?).to_string())
        }
        F::JsonbContains => Value::Bool(match (parse_value(args[0])?, parse_value(args[1])?) {
            // Only at the top level does an array contain a scalar.
            (whole @ Json::Array(_), part) if part.is_scalar() => {
                contains(&whole, &Json::Array(vec![part]))
            }
            (whole, part) => contains(&whole, &part),
        }),
        F::JsonbHasKey => Value::Bool(has_key(&parse_value(args[0])?, string(args[1]))),
        F::JsonbHasAny | F::JsonbHasAll => {
            let whole = parse_value(args[0])?;
            let may_continue = || interrupt::may_continue(string(args[0]).len() * 16);
            let mut keys = items(args[1]).iter().filter(|k| !k.is_null());
            Value::Bool(if function == F::JsonbHasAny {
                keys.any(|key| may_continue() && has_key(&whole, string(key)))
            } else {
                keys.all(|key| may_continue() && has_key(&whole, string(key)))
            })
        }
        F::JsonTypeOf => Value::text(match parse_value(args[0])? {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Number(_) => "number",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }),
        F::ToJson(ty) => match args[0] {
            Value::Null => Value::Null,
            Value::Text(text) if matches!(ty, Type::Json | Type::Jsonb) => {
                json::admit(text)?;
                Value::text(to_json(args[0], ty).to_string())
            }
            // `to_json` takes a document that it cannot parse for a string.
            value if matches!(ty, Type::Array(_) | Type::Row(_)) => {
                json::admit(&json_output(value, ty))?;
                Value::text(to_json(value, ty).to_string())
            }
            value => Value::text(to_json(value, ty).to_string()),
        },
        F::JsonOutput(ty) => match args[0] {
            Value::Null => Value::Null,
            value => Value::text(json_output(value, ty)),
        },
        F::JsonbBuildObject => Value::text(object_from_pairs(args)?.to_string()),
        F::JsonBuildObject => {
            let mut text = String::from("{");
            for (i, pair) in args.chunks(2).enumerate() {
                let name = pair_name(pair[0], i)?;
                text.push_str(if i > 0 { ", " } else { "" });
                text.push_str(&format!("{name} : {}", json_text(pair[1])));
            }
            text.push('}');
            Value::text(text)
        }
        F::RowToJson => {
            let fields = args.chunks(2).map(|pair| {
                let name = Json::String(string(pair[0]).to_owned());
                format!("{name}:{}", json_text(pair[1]))
            });
            let fields: Vec<String> = fields.collect();
            Value::text(format!("{{{}}}", fields.join(",")))
        }
        F::JsonBuildArray(ty) => {
            let parts: Vec<String> = args.iter().map(|a| json_text(a).to_owned()).collect();
            let text = format!("[{}]", parts.join(", "));
            match ty {
                Type::Json => Value::text(text),
                _ => Value::text(parse_value(&Value::text(text))?.to_string()),
            }
        }
        F::JsonbArrayLength => match parse_value(args[0])? {
            Json::Array(items) => Value::Int(items.len() as i64),
            Json::Object(_) => {
                return Err(invalid_parameter("cannot get array length of a non-array"));
            }
            _ => return Err(invalid_parameter("cannot get array length of a scalar")),
        },
        F::JsonbDeleteKeys => delete_keys(parse_value(args[0])?, args[1])?,
        F::JsonbDeleteElement => delete_element(parse_value(args[0])?, int(args[1]))?,
        F::JsonbDeletePath => {
            let mut whole = parse_value(args[0])?;
            if !matches!(whole, Json::Array(_) | Json::Object(_)) {
                return Err(invalid_parameter("cannot delete path in scalar"));
            }
            if !is_empty(&whole) {
                modify_path(&mut whole, items(args[1]), 1, &Change::Delete)?;
            }
            Value::text(whole.to_string())
        }
        F::JsonbSet => {
            let mut whole = parse_value(args[0])?;
            if !matches!(whole, Json::Array(_) | Json::Object(_)) {
                return Err(invalid_parameter("cannot set path in scalar"));
            }
            let create = args.get(3).is_none_or(|c| c.as_bool() == Some(true));
            let value = parse_value(args[2])?;
            if create || !is_empty(&whole) {
                let change = Change::Set { value, create };
                modify_path(&mut whole, items(args[1]), 1, &change)?;
            }
            Value::text(whole.to_string())
        }
        F::JsonStripNulls(Type::Json) => Value::text(strip_null_members(string(args[0]))),
        F::JsonStripNulls(_) => Value::text(strip_nulls(parse_value(args[0])?).to_string()),
        F::JsonKey(ty) => Value::text(key_text(args[0], ty)?),
        other => panic!("{other:?} is not a JSON function"),
    })
}

/// Returns the elements of an array, for `jsonb_array_elements` and its variants.
///
/// # Errors
/// Returns 22023 if the value is not an array.
pub fn elements(value: &Value, text: bool, binary: bool) -> Result<Vec<Value>, DbError> {
    if value.is_null() {
        return Ok(Vec::new());
    }
    let whole = parse_value(value)?;
    let suffix = if text { "_text" } else { "" };
    match &whole {
        Json::Array(_) => {}
        Json::Object(_) if binary => {
            return Err(invalid_parameter("cannot extract elements from an object"));
        }
        _ if binary => return Err(invalid_parameter("cannot extract elements from a scalar")),
        Json::Object(_) => {
            let message = format!("cannot call json_array_elements{suffix} on a non-array");
            return Err(invalid_parameter(message));
        }
        _ => {
            let message = format!("cannot call json_array_elements{suffix} on a scalar");
            return Err(invalid_parameter(message));
        }
    }
    Ok(members(value, &whole, binary)
        .into_iter()
        .map(|(_, part)| extracted_value(Some(part), text))
        .collect())
}

/// Converts objects to rows of a type, matching fields by name, for `json_to_recordset` and its
/// variants.
///
/// # Errors
/// Returns `unsupported` if the value is not an object or an array of objects, or the error from
/// converting a field.
pub fn records(value: &Value, set: bool, row: RowType) -> Result<Vec<Vec<Value>>, DbError> {
    if value.is_null() {
        return Ok(if set {
            Vec::new()
        } else {
            vec![row.fields().map(|_| Value::Null).collect()]
        });
    }
    let whole = parse_value(value)?;
    let objects = match (&whole, set) {
        (Json::Array(_), true) => members(value, &whole, false),
        (Json::Object(_), false) => vec![(None, string(value).to_owned())],
        _ => {
            return Err(DbError::unsupported(
                "converting this JSON value to rows",
                None,
            ));
        }
    };
    let mut records = Vec::with_capacity(objects.len());
    for (_, object) in objects {
        interrupt::reserve(row.fields().count() * size_of::<Value>())?;
        let is_object = object.trim_start().starts_with('{');
        let Some(members) = json::members(&object).filter(|_| is_object) else {
            return Err(DbError::unsupported(
                "converting this JSON value to rows",
                None,
            ));
        };
        let mut fields = Vec::new();
        for (name, ty) in row.fields() {
            let found = members
                .iter()
                .rfind(|(key, _)| key.as_deref() == Some(name));
            // A `json` member keeps its text.
            let source = found.map_or("null", |(_, source)| *source);
            fields.push(match (json::parse(source), ty) {
                (None | Some(Json::Null), _) => Value::Null,
                (_, Type::Json | Type::Jsonb) => input::parse(source, ty)?,
                (Some(Json::Array(_)), Type::Array(_)) => {
                    return Err(DbError::unsupported(
                        "converting a JSON array to an SQL array",
                        None,
                    ));
                }
                (Some(Json::Object(_)), Type::Row(_)) => {
                    let feature = "converting a nested JSON object to a row";
                    return Err(DbError::unsupported(feature, None));
                }
                (Some(Json::String(text)), Type::Enum(_)) => Value::text(text),
                (Some(Json::String(text)), _) => input::parse(&text, ty)?,
                _ => input::parse(source, ty)?,
            });
        }
        records.push(fields);
    }
    Ok(records)
}

/// Returns the key-value pairs of an object, for `jsonb_each` and its variants.
///
/// # Errors
/// Returns 22023 if the value is not an object.
pub fn each(value: &Value, text: bool, binary: bool) -> Result<Vec<Vec<Value>>, DbError> {
    if value.is_null() {
        return Ok(Vec::new());
    }
    let whole = parse_value(value)?;
    if !matches!(whole, Json::Object(_)) {
        let kind = if binary { "jsonb" } else { "json" };
        let suffix = if text { "_text" } else { "" };
        let description = match whole {
            Json::Array(_) if !binary => "an array",
            _ if !binary => "a scalar",
            _ => "a non-object",
        };
        if !binary {
            return Err(DbError::unsupported(
                format!("{kind}_each{suffix} of {description}"),
                None,
            ));
        }
        return Err(invalid_parameter(format!(
            "cannot call {kind}_each{suffix} on {description}"
        )));
    }
    Ok(members(value, &whole, binary)
        .into_iter()
        .map(|(key, part)| {
            vec![
                key.map_or(Value::Null, Value::text),
                extracted_value(Some(part), text),
            ]
        })
        .collect())
}

/// Returns the keys of an object, for `jsonb_object_keys` and its variants.
///
/// # Errors
/// Returns 22023 if the value is not an object.
pub fn keys(value: &Value, binary: bool) -> Result<Vec<Value>, DbError> {
    if value.is_null() {
        return Ok(Vec::new());
    }
    let whole = parse_value(value)?;
    let kind = if binary { "jsonb" } else { "json" };
    let description = match whole {
        Json::Object(_) => {
            let parts = members(value, &whole, binary);
            let keys = parts.into_iter().filter_map(|(key, _)| key);
            return Ok(keys.map(Value::text).collect());
        }
        Json::Array(_) => "an array",
        _ => "a scalar",
    };
    Err(invalid_parameter(format!(
        "cannot call {kind}_object_keys on {description}"
    )))
}

/// Returns the members of an array or object in order. For `json`, this is the order of the input
/// text.
fn members(value: &Value, whole: &Json, binary: bool) -> Vec<(Option<String>, String)> {
    match whole {
        _ if !binary => json::members(string(value))
            .unwrap_or_default()
            .into_iter()
            .map(|(key, text)| (key, text.to_owned()))
            .collect(),
        Json::Array(items) => items.iter().map(|i| (None, i.to_string())).collect(),
        Json::Object(fields) => fields
            .iter()
            .map(|(key, value)| (Some(key.clone()), value.to_string()))
            .collect(),
        _ => Vec::new(),
    }
}

/// One element of a JSON path.
enum PathElement<'a> {
    Name(&'a str),
    Position(i64),
}

/// Returns the text of the member that a path element selects. `jsonb` is serialized again; `json`
/// is sliced from the input text.
fn descend(text: &str, ty: Type, step: &PathElement<'_>) -> Result<Option<String>, DbError> {
    if ty == Type::Json {
        json::admit(text)?;
        let found = json::members(text).and_then(|members| match step {
            PathElement::Name(name) => members
                .iter()
                .rev()
                .find(|(key, _)| key.as_deref() == Some(*name))
                .map(|(_, text)| (*text).to_owned()),
            PathElement::Position(at) => {
                let list: Vec<&str> = members
                    .iter()
                    .filter(|(key, _)| key.is_none())
                    .map(|(_, text)| *text)
                    .collect();
                let at = if *at < 0 { at + list.len() as i64 } else { *at };
                let at = usize::try_from(at).ok()?;
                list.get(at).map(|text| (*text).to_owned())
            }
        });
        return Ok(found);
    }
    let whole = parse_value(&Value::text(text))?;
    let found = match step {
        PathElement::Name(name) => whole.field(name),
        PathElement::Position(at) => whole.element(*at),
    };
    Ok(found.map(Json::to_string))
}

/// Converts an extracted member to the result of `->` or, unquoted, of `->>`.
fn extracted_value(text: Option<String>, as_text: bool) -> Value {
    let Some(text) = text else {
        return Value::Null;
    };
    if !as_text {
        return Value::text(text);
    }
    match json::parse(&text) {
        Some(Json::Null) => Value::Null,
        Some(Json::String(s)) => Value::text(s),
        _ => Value::text(text),
    }
}

/// Evaluates `#>` and `#>>`.
fn extract_path(whole: &Value, path: &Value, as_text: bool, ty: Type) -> Result<Value, DbError> {
    let mut text = string(whole).to_owned();
    for name in items(path) {
        if name.is_null() {
            return Ok(Value::Null);
        }
        let name = string(name);
        let is_array = text.trim_start().starts_with('[');
        let step = match name.trim().parse::<i64>() {
            Ok(at) if is_array => PathElement::Position(at),
            Err(_) if is_array => return Ok(Value::Null),
            _ => PathElement::Name(name),
        };
        match descend(&text, ty, &step)? {
            Some(inner) => text = inner,
            None => return Ok(Value::Null),
        }
    }
    Ok(extracted_value(Some(text), as_text))
}

fn concat(a: Json, b: Json) -> Json {
    match (a, b) {
        (Json::Object(mut a), Json::Object(b)) => {
            a.extend(b);
            Json::object(a)
        }
        (a, b) => {
            let list = |j: Json| match j {
                Json::Array(items) => items,
                other => vec![other],
            };
            let mut items = list(a);
            items.extend(list(b));
            Json::Array(items)
        }
    }
}

fn has_key(whole: &Json, key: &str) -> bool {
    match whole {
        Json::Object(fields) => fields.iter().any(|(k, _)| k == key),
        Json::Array(items) => items.iter().any(|i| *i == Json::String(key.to_owned())),
        Json::String(s) => s == key,
        _ => false,
    }
}

/// Returns the JSON text of an already converted value.
fn json_text(value: &Value) -> &str {
    match value {
        Value::Null => "null",
        value => string(value),
    }
}

/// Converts a value to the key of an object.
fn key_text(value: &Value, ty: Type) -> Result<String, DbError> {
    if let Type::Json | Type::Jsonb | Type::Array(_) | Type::Row(_) | Type::Record = ty {
        let message = "key value must be scalar, not array, composite, or json";
        return Err(invalid_parameter(message));
    }
    Ok(match to_json(value, ty) {
        Json::String(text) => text,
        Json::Number(_) => output::text(value, ty),
        other => other.to_string(),
    })
}

/// Returns the key of the pair at position `pair` as a JSON string.
fn pair_name(name: &Value, pair: usize) -> Result<Json, DbError> {
    match name {
        Value::Null => {
            let argument = 2 * pair + 1;
            Err(invalid_parameter(format!(
                "argument {argument} cannot be null"
            )))
        }
        name => Ok(Json::String(string(name).to_owned())),
    }
}

/// Builds an object from alternating keys and already converted values.
fn object_from_pairs(args: &[&Value]) -> Result<Json, DbError> {
    let mut fields = Vec::with_capacity(args.len() / 2);
    for (i, pair) in args.chunks(2).enumerate() {
        if pair[0].is_null() {
            let argument = 2 * i + 1;
            let message = format!("argument {argument}: key must not be null");
            return Err(invalid_parameter(message));
        }
        let value = match pair[1] {
            Value::Null => Json::Null,
            value => parse_value(value)?,
        };
        fields.push((string(pair[0]).to_owned(), value));
    }
    Ok(Json::object(fields))
}

fn delete_keys(whole: Json, keys: &Value) -> Result<Value, DbError> {
    let one;
    let keys: &[Value] = match keys {
        Value::Array(keys) => keys,
        key => {
            one = [key.clone()];
            &one
        }
    };
    let is_deleted = |name: &str| {
        interrupt::may_continue(size_of_val(keys)) && keys.iter().any(|k| k.as_str() == Some(name))
    };
    let left = match whole {
        Json::Object(fields) => {
            Json::Object(fields.into_iter().filter(|(k, _)| !is_deleted(k)).collect())
        }
        Json::Array(items) => Json::Array(
            items
                .into_iter()
                .filter(|i| !matches!(i, Json::String(s) if is_deleted(s)))
                .collect(),
        ),
        _ => return Err(invalid_parameter("cannot delete from scalar")),
    };
    Ok(Value::text(left.to_string()))
}

fn delete_element(whole: Json, at: i64) -> Result<Value, DbError> {
    match whole {
        Json::Array(mut items) => {
            let at = if at < 0 { at + items.len() as i64 } else { at };
            if let Ok(at) = usize::try_from(at)
                && at < items.len()
            {
                items.remove(at);
            }
            Ok(Value::text(Json::Array(items).to_string()))
        }
        Json::Object(_) => Err(invalid_parameter(
            "cannot delete from object using integer index",
        )),
        _ => Err(invalid_parameter("cannot delete from scalar")),
    }
}

/// Returns whether a document is `[]` or `{}`. The server does not examine a path into it, unless
/// the path may add a member.
fn is_empty(whole: &Json) -> bool {
    match whole {
        Json::Array(items) => items.is_empty(),
        Json::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// The modification to apply at the end of a path.
enum Change {
    Delete,
    Set { value: Json, create: bool },
}

/// Modifies the member at `path`, if the path exists. `depth` is the one-based position of the
/// current path element.
fn modify_path(
    whole: &mut Json,
    path: &[Value],
    depth: usize,
    change_to: &Change,
) -> Result<(), DbError> {
    let Some((first, rest)) = path.split_first() else {
        return Ok(());
    };
    let Some(name) = first.as_str() else {
        let message = format!("path element at position {depth} is null");
        return Err(DbError::postgres("22004", message));
    };
    match whole {
        Json::Object(fields) => {
            let found = fields.iter().position(|(k, _)| k == name);
            match (found, rest.is_empty(), change_to) {
                (Some(i), true, Change::Delete) => {
                    fields.remove(i);
                }
                (Some(i), true, Change::Set { value, .. }) => fields[i].1 = value.clone(),
                (Some(i), false, _) => modify_path(&mut fields[i].1, rest, depth + 1, change_to)?,
                (
                    None,
                    true,
                    Change::Set {
                        value,
                        create: true,
                    },
                ) => {
                    fields.push((name.to_owned(), value.clone()));
                    let all = std::mem::take(fields);
                    *whole = Json::object(all);
                }
                (None, _, _) => {}
            }
        }
        Json::Array(list) => {
            let Ok(at) = name.trim().parse::<i64>() else {
                let message =
                    format!("path element at position {depth} is not an integer: \"{name}\"");
                return Err(DbError::postgres("22P02", message));
            };
            let count = list.len() as i64;
            let index = if at < 0 { at + count } else { at };
            let inside = usize::try_from(index).ok().filter(|i| *i < list.len());
            match (inside, rest.is_empty(), change_to) {
                (Some(i), true, Change::Delete) => {
                    list.remove(i);
                }
                (Some(i), true, Change::Set { value, .. }) => list[i] = value.clone(),
                (Some(i), false, _) => modify_path(&mut list[i], rest, depth + 1, change_to)?,
                // An index past the end appends; an index before the start prepends.
                (
                    None,
                    true,
                    Change::Set {
                        value,
                        create: true,
                    },
                ) => {
                    let at = if index < 0 { 0 } else { list.len() };
                    list.insert(at, value.clone());
                }
                (None, _, _) => {}
            }
        }
        _ => {}
    }
    Ok(())
}

/// Recursively removes object fields whose value is null.
fn strip_nulls(json: Json) -> Json {
    match json {
        Json::Object(fields) => Json::Object(
            fields
                .into_iter()
                .filter(|(_, v)| *v != Json::Null)
                .map(|(k, v)| (k, strip_nulls(v)))
                .collect(),
        ),
        Json::Array(items) => Json::Array(items.into_iter().map(strip_nulls).collect()),
        other => other,
    }
}

/// Like [`strip_nulls`] for `json`, which keeps its numbers, its duplicate keys and their order.
fn strip_null_members(text: &str) -> String {
    let text = text.trim();
    let Some(members) = json::members(text) else {
        return match json::parse(text) {
            Some(string @ Json::String(_)) => string.to_string(),
            _ => text.to_owned(),
        };
    };
    let kept = members.into_iter().filter_map(|(key, value)| match key {
        Some(_) if value.trim() == "null" => None,
        Some(key) => Some(format!(
            "{}:{}",
            Json::String(key),
            strip_null_members(value)
        )),
        None => Some(strip_null_members(value)),
    });
    let inside = kept.collect::<Vec<_>>().join(",");
    format!("{}{inside}{}", &text[..1], &text[text.len() - 1..])
}

/// Formats a value as `json`, for `to_json` and the functions built on it. Arrays have no
/// whitespace; `json` and `jsonb` values are unchanged.
fn json_output(value: &Value, ty: Type) -> String {
    match (value, ty) {
        (Value::Text(text), Type::Json | Type::Jsonb) => text.to_string(),
        (Value::Array(items), Type::Array(element)) => {
            let items: Vec<String> = items.iter().map(|i| json_output(i, *element)).collect();
            format!("[{}]", items.join(","))
        }
        (Value::Text(_), Type::Row(row)) => {
            let fields = row.fields().zip(row.values(value)).map(|((name, ty), v)| {
                format!("{}:{}", Json::String(name.to_owned()), json_output(&v, ty))
            });
            format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
        (Value::Float(x), _) if x.is_finite() => output::text(value, ty),
        _ => to_json(value, ty).to_string(),
    }
}

/// Converts a value to JSON. Numbers and booleans keep their type; other scalars become strings.
fn to_json(value: &Value, ty: Type) -> Json {
    match (value, ty) {
        (Value::Null, _) => Json::Null,
        (Value::Bool(b), _) => Json::Bool(*b),
        (Value::Int(_), Type::Oid | Type::Xid | Type::Xid8) => Json::String(value.to_string()),
        (Value::Int(_) | Value::Decimal(_), _) => Json::Number(output::text(value, ty)),
        (Value::Float(_), _) => {
            let text = output::text(value, ty);
            json::parse(&text).unwrap_or(Json::String(text))
        }
        (Value::Text(s), Type::Json | Type::Jsonb) => {
            json::parse(s).unwrap_or_else(|| Json::String(s.to_string()))
        }
        (Value::Array(items), Type::Array(element)) => {
            Json::Array(items.iter().map(|i| to_json(i, *element)).collect())
        }
        (Value::Text(s), Type::Row(_)) => {
            json::parse(&json_output(value, ty)).unwrap_or_else(|| Json::String(s.to_string()))
        }
        (Value::Timestamp(_) | Value::TimestampTz(_), _) => {
            let mut text = output::text(value, ty).replacen(' ', "T", 1);
            // The offset always has minutes.
            let end = text.find(' ').unwrap_or(text.len());
            if matches!(value, Value::TimestampTz(_)) && text[end - 3..].starts_with(['+', '-']) {
                text.insert_str(end, ":00");
            }
            Json::String(text)
        }
        _ => Json::String(output::text(value, ty)),
    }
}

/// `jsonb @> jsonb`.
fn contains(whole: &Json, part: &Json) -> bool {
    match (whole, part) {
        (Json::Object(a), Json::Object(b)) => b.iter().all(|(k, v)| {
            interrupt::may_continue(size_of_val(&a[..]))
                && a.iter().any(|(l, w)| k == l && contains(w, v))
        }),
        (Json::Array(a), Json::Array(b)) => b.iter().all(|v| {
            interrupt::may_continue(size_of_val(&a[..])) && a.iter().any(|w| contains(w, v))
        }),
        (a, b) => a.order(b).is_eq(),
    }
}
