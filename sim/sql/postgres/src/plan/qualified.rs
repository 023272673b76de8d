//! Parses and formats schema-qualified names, as `regclass` and `nextval` read and print them.

use crate::plan::catalog::{Catalog, Relation, RelationId};

/// The default schema for user objects.
pub const PUBLIC: &str = "public";

/// The maximum length of a name, in bytes (manual, "Identifiers and Key Words").
const MAX_NAME_BYTES: usize = 63;

/// Truncates a name to the length that the server keeps.
pub fn truncate(name: &str) -> &str {
    clip(name, MAX_NAME_BYTES)
}

fn clip(name: &str, bytes: usize) -> &str {
    let end = (0..=bytes.min(name.len())).rfind(|at| name.is_char_boundary(*at));
    &name[..end.unwrap_or(0)]
}

/// Generates a name such as `job_queue_key` from a table name, optional column names and a label.
/// If it would be too long, the longer of the first two parts is shortened (`makeObjectName`).
pub(crate) fn generated_name(table: &str, columns: &str, label: &str) -> String {
    let separator = if columns.is_empty() { "" } else { "_" };
    let room = MAX_NAME_BYTES - label.len() - 1 - separator.len();
    let of_columns = columns
        .len()
        .min(room.saturating_sub(table.len()).max(room / 2));
    let table = clip(table, room - of_columns);
    let columns = clip(columns, of_columns);
    format!("{table}{separator}{columns}_{label}")
}

/// Splits a name into its optional schema and its bare name. Unquoted parts are folded to lower
/// case.
pub fn split(text: &str) -> (Option<String>, String) {
    let mut parts = vec![String::new()];
    let mut in_quotes = false;
    let mut characters = text.trim().chars().peekable();
    while let Some(c) = characters.next() {
        let part = parts.len() - 1;
        match c {
            '"' if in_quotes && characters.peek() == Some(&'"') => {
                characters.next();
                parts[part].push('"');
            }
            '"' => in_quotes = !in_quotes,
            '.' if !in_quotes => parts.push(String::new()),
            _ if in_quotes => parts[part].push(c),
            _ => parts[part].extend(c.to_lowercase()),
        }
    }
    for part in &mut parts {
        part.truncate(truncate(part).len());
    }
    let name = parts.pop().unwrap_or_default();
    (parts.pop(), name)
}

/// Parses a comma-separated list of names, such as `search_path`.
pub fn parse_list(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut in_quotes = false;
    for c in text.chars() {
        let last = parts.len() - 1;
        in_quotes ^= c == '"';
        match c {
            ',' if !in_quotes => parts.push(String::new()),
            _ => parts[last].push(c),
        }
    }
    let names = parts.iter().map(|part| split(part));
    names
        .map(|(_, name)| name)
        .filter(|name| !name.is_empty())
        .collect()
}

/// The keywords that are not unreserved (manual, "SQL Key Words").
const KEYWORDS: &str = "\
    all analyse analyze and any array as asc asymmetric authorization between bigint binary bit \
    boolean both case cast char character check coalesce collate collation column concurrently \
    constraint create cross current_catalog current_date current_role current_schema \
    current_time current_timestamp current_user dec decimal default deferrable desc distinct do \
    else end except exists extract false fetch float for foreign freeze from full grant greatest \
    group grouping having ilike in initially inner inout int integer intersect interval into is \
    isnull join lateral leading least left like limit localtime localtimestamp national natural \
    nchar none normalize not notnull null nullif numeric offset on only or order out outer \
    overlaps overlay placing position precision primary real references returning right row \
    select session_user setof similar smallint some substring symmetric table tablesample then \
    time timestamp to trailing treat trim true union unique user using values varchar variadic \
    verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest \
    xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

/// Formats an identifier as the server prints it, with quotes where necessary.
pub fn quote_identifier(name: &str) -> String {
    let plain =
        |(i, c): (usize, char)| c == '_' || c.is_ascii_lowercase() || (i > 0 && c.is_ascii_digit());
    let is_keyword = KEYWORDS.split(' ').any(|word| word == name);
    if !name.is_empty() && !is_keyword && name.chars().enumerate().all(plain) {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// Formats a fully qualified name, which does not depend on the search path.
pub fn full_name(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_identifier(schema), quote_identifier(name))
}

/// Formats a relation name as `regclass` prints it: qualified only if the search path does not
/// resolve to it.
pub fn regclass_name(catalog: &dyn Catalog, schema: Option<&str>, name: &str) -> String {
    let Some(schema) = schema else {
        return quote_identifier(name);
    };
    let id = |schema| catalog.relation(schema, name).as_ref().map(relation_id);
    if id(None) == id(Some(schema)) {
        quote_identifier(name)
    } else {
        full_name(schema, name)
    }
}

/// Returns the ID of a relation. System views have none in the simulator.
fn relation_id(relation: &Relation) -> Option<RelationId> {
    match relation {
        Relation::Table(table) => Some(table.id),
        Relation::Sequence(sequence) => Some(sequence.id),
        Relation::Index(id) => Some(*id),
        Relation::Virtual(_) => None,
    }
}
