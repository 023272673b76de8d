//! SQLite's `json_each` and `json_tree` table-valued functions.

use rowlock_engine::stack;
use rowlock_model::{Dialect, Row, Value};

use super::{Json, JsonContext, quote};
use crate::exec::storage::Stop;
use crate::limits;

/// The column names, excluding hidden columns.
pub(crate) const COLUMNS: &[&str] = &[
    "key", "value", "type", "atom", "id", "parent", "fullkey", "path",
];

/// Returns the rows for a document, or for the element at a path in it: its direct children or, if
/// `deep`, the whole subtree.
///
/// # Errors
/// Fails on an invalid document or path.
pub(crate) fn rows(args: &[Value], deep: bool) -> Result<Vec<Row>, Stop> {
    if let Some(Value::Text(text)) = args.first() {
        super::reserve_parsed(text)?;
    }
    let rows = stack::grow(|| list_rows(args, deep))?;
    limits::work(0)?;
    Ok(rows)
}

fn list_rows(args: &[Value], deep: bool) -> Result<Vec<Row>, Stop> {
    let reader = JsonContext {
        name: "json_each",
        dialect: Dialect::Sqlite,
    };
    let Some(text) = args.first().filter(|arg| !arg.is_null()) else {
        return Ok(Vec::new());
    };
    let Some(document) = reader.document(text, 1)? else {
        return Ok(Vec::new());
    };
    let mut list = RowBuilder {
        reader,
        rows: Vec::new(),
        deep,
    };
    let Some(path) = args.get(1) else {
        list.add_root(&document, 0, "$");
        return Ok(list.rows);
    };
    if path.is_null() {
        return Ok(Vec::new());
    }
    let legs = list.reader.path(path)?.unwrap_or_default();
    if let Some(found) = list.reader.find(&document, &legs) {
        let found = found.clone();
        let root = list.reader.text(path);
        list.add_root(&found, offset_of(&document, &found), &root);
    }
    Ok(list.rows)
}

struct RowBuilder {
    reader: JsonContext<'static>,
    rows: Vec<Row>,
    deep: bool,
}

impl RowBuilder {
    fn add_root(&mut self, json: &Json, at: usize, path: &str) {
        match json {
            Json::Array(_) | Json::Object(_) if !self.deep => self.add_children(json, at, at, path),
            _ => {
                self.add_row(Value::Null, json, (at, None), path, path);
                if self.deep {
                    self.add_children(json, at, at, path);
                }
            }
        }
    }

    /// Adds rows for a container's children. `head` is the container's ID, and `at` is the offset
    /// of its value.
    fn add_children(&mut self, json: &Json, head: usize, at: usize, path: &str) {
        let mut offset = at + header_size(payload_size(json));
        let parent = self.deep.then_some(head);
        match json {
            Json::Array(items) => {
                for (i, item) in items.iter().enumerate() {
                    if limits::work(path.len() / 64).is_err() {
                        return;
                    }
                    let full = format!("{path}[{i}]");
                    self.add_row(Value::Int(i as i64), item, (offset, parent), &full, path);
                    if self.deep {
                        self.add_children(item, offset, offset, &full);
                    }
                    offset += size(item);
                }
            }
            Json::Object(members) => {
                for (key, item) in members {
                    if limits::work(path.len() / 64).is_err() {
                        return;
                    }
                    let full = format!("{path}{}", format_leg(key));
                    let position = (offset, parent);
                    self.add_row(Value::text(key.as_str()), item, position, &full, path);
                    let label = size(&Json::String(key.clone()));
                    if self.deep {
                        self.add_children(item, offset, offset + label, &full);
                    }
                    offset += label + size(item);
                }
            }
            _ => {}
        }
    }

    fn add_row(
        &mut self,
        key: Value,
        json: &Json,
        (id, parent): (usize, Option<usize>),
        full: &str,
        path: &str,
    ) {
        let value = self.reader.to_sql_value(json);
        if limits::work(limits::byte_length(&value) / 64).is_err() {
            return;
        }
        let atom = match json {
            Json::Array(_) | Json::Object(_) => Value::Null,
            _ => value.clone(),
        };
        self.rows.push(Row::from([
            key,
            value,
            Value::text(self.reader.type_name(json)),
            atom,
            Value::Int(id as i64),
            parent.map_or(Value::Null, |id| Value::Int(id as i64)),
            Value::text(full),
            Value::text(path),
        ]));
    }
}

/// Formats a key as a path leg, quoted unless it is a plain identifier.
fn format_leg(key: &str) -> String {
    let is_word = key.starts_with(|c: char| c.is_ascii_alphabetic())
        && key.chars().all(|c| c.is_ascii_alphanumeric());
    if is_word {
        format!(".{key}")
    } else {
        format!(".\"{key}\"")
    }
}

// A row's ID is the offset of its element in the binary encoding of the document ("The SQLite JSONB
// Format").

/// Returns the size of an element's payload in bytes.
fn payload_size(json: &Json) -> usize {
    match json {
        Json::Null | Json::Bool(_) => 0,
        Json::Number(text) => text.len(),
        Json::String(text) => {
            let mut quoted = String::new();
            quote(text, &mut quoted);
            quoted.len() - 2
        }
        Json::Array(items) => items.iter().map(size).sum(),
        Json::Object(members) => {
            let member =
                |(key, item): &(String, Json)| size(&Json::String(key.clone())) + size(item);
            members.iter().map(member).sum()
        }
    }
}

fn header_size(payload: usize) -> usize {
    match payload {
        0..=11 => 1,
        12..=0xff => 2,
        0x100..=0xffff => 3,
        _ => 5,
    }
}

fn size(json: &Json) -> usize {
    if limits::work(0).is_err() {
        return 0;
    }
    let payload = payload_size(json);
    header_size(payload) + payload
}

/// Returns the offset of the first element of `json` that equals `part`.
fn offset_of(json: &Json, part: &Json) -> usize {
    fn search(json: &Json, part: &Json, at: usize) -> Option<usize> {
        if json == part {
            return Some(at);
        }
        let mut offset = at + header_size(payload_size(json));
        let items: Vec<(usize, &Json)> = match json {
            Json::Array(items) => items.iter().map(|item| (0, item)).collect(),
            Json::Object(members) => members
                .iter()
                .map(|(key, item)| (size(&Json::String(key.clone())), item))
                .collect(),
            _ => Vec::new(),
        };
        for (label, item) in items {
            if let Some(found) = search(item, part, offset + label) {
                return Some(found);
            }
            offset += label + size(item);
        }
        None
    }
    search(json, part, 0).unwrap_or(0)
}
