//! Checks that the JSON Schema describes the files that the parser accepts.

use std::collections::BTreeSet;
use std::path::Path;

use rowlock_scenarios::scenario::json_schema;
use rowlock_scenarios::{Scenario, Source};
use serde_json::{Value, json};

use crate::docs::scenario_files;

/// A scenario with every kind of table. The first table of each kind is the one that is tested.
const EVERY_TABLE: &str = r#"
title = "t"
databases = ["postgres"]
bounds = {}
setup_step = [{ sql = "SELECT 1" }]
process = [{ name = "p", step = [{ name = "s", sql = "SELECT 1" }] }]
never = [{ name = "n", event = "s.ran" }]
sometimes = [{ name = "o", event = "s.ran" }]
at_end = [{ name = "e", event = "s.ran", at_most = 1 }]
observer = [{ name = "look", sql = "SELECT 1" }]

[[pinned]]
name = "one"
schedule = "A1"
outcome = { postgres = ["ok"] }
step = [{ process = "A", sql = "BEGIN" }]
final = [{ sql = "SELECT 1", rows = "1 row (1)" }]

[[variant]]
name = "unchanged"

[[variant]]
name = "overridden"
step = [{ name = "s", sql = "SELECT 2" }]

[[variant]]
name = "served"
process = [{ name = "p", command = ["server"], request = [{ method = "GET", path = "/" }] }]
never = []
sometimes = []
at_end = []
"#;

pub(crate) fn schema() -> Value {
    serde_json::from_str(&json_schema()).expect("the schema should be JSON")
}

/// Fails unless the file with this `name` in the directory of the manual has this `text`. With
/// `UPDATE_EXPECT=1`, it writes the file first.
pub(crate) fn assert_current(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(name);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, text).expect("the file should be writable");
    }
    let committed = std::fs::read_to_string(&path).expect("the file should be readable");
    assert!(
        committed == text,
        "docs/{name} is out of date; run this test with UPDATE_EXPECT=1"
    );
}

#[test]
fn the_committed_schema_is_current() {
    assert_current("scenario.schema.json", &json_schema());
}

/// Returns a schema and all those that it refers to or lists as alternatives.
pub(crate) fn alternatives<'a>(root: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    let target = schema["$ref"].as_str().and_then(|r| root.pointer(&r[1..]));
    let listed = ["anyOf", "allOf"].map(|keyword| schema[keyword].as_array());
    let nested = listed.into_iter().flatten().flatten().chain(target);
    let nested = nested.flat_map(|schema| alternatives(root, schema));
    std::iter::once(schema).chain(nested).collect()
}

/// Collects each kind of table that has fixed keys, with a JSON pointer to its first instance.
fn find_tables<'a>(
    root: &'a Value,
    schema: &'a Value,
    (value, pointer): (&Value, String),
    found: &mut Vec<(&'a Value, String)>,
) {
    for schema in alternatives(root, schema) {
        if let Some(items) = value.as_array() {
            for (at, item) in items.iter().enumerate() {
                find_tables(
                    root,
                    &schema["items"],
                    (item, format!("{pointer}/{at}")),
                    found,
                );
            }
        } else if let (Some(table), Some(keys)) = (value.as_object(), schema.get("properties")) {
            if !found.iter().any(|(seen, _)| std::ptr::eq(*seen, schema)) {
                found.push((schema, pointer.clone()));
            }
            // The variants come last, because they repeat the tables of the top level.
            let mut entries: Vec<_> = table.iter().collect();
            entries.sort_by_key(|(key, _)| *key == "variant");
            for (key, item) in entries {
                find_tables(root, &keys[key], (item, format!("{pointer}/{key}")), found);
            }
        }
    }
}

/// Parses the document after setting or removing a key, and returns the errors with their help.
fn errors(document: &Value, pointer: &str, key: &str, value: Option<Value>) -> String {
    let mut document = document.clone();
    let table = document.pointer_mut(pointer).and_then(Value::as_object_mut);
    let table = table.expect("the pointer should lead to a table");
    match value {
        Some(value) => table.insert(key.to_owned(), value),
        None => table.remove(key),
    };
    let text = toml::to_string(&document).expect("the document should be valid TOML");
    let error = Scenario::parse(Source::new("x.toml", text)).err();
    error.map(|error| error.to_string()).unwrap_or_default()
}

fn check_key(root: &Value, document: &Value, pointer: &str, key: &str, schema: &Value) {
    let with = |value: Value| errors(document, pointer, key, Some(value));
    let schemas = alternatives(root, schema);
    assert!(schema["description"].is_string(), "{pointer}/{key}");
    let samples = [
        ("string", json!("x")),
        ("integer", json!(1)),
        ("boolean", json!(true)),
        ("array", json!([])),
        ("object", json!({})),
    ];
    for (kind, sample) in samples {
        let errors = with(sample);
        let unknown = format!("does not accept the key `{key}`");
        assert!(!errors.contains(&unknown), "{pointer}: {errors}");
        let is_rejected = errors
            .lines()
            .any(|line| line.contains(&format!("`{key}` must be ")) && line.contains(", not "));
        let is_allowed = schemas.iter().any(|schema| schema["type"] == kind);
        assert_ne!(
            is_allowed, is_rejected,
            "{pointer}/{key} as {kind}: {errors}"
        );
    }
    for schema in schemas.iter().filter(|schema| schema["type"] == "integer") {
        let min = &schema["minimum"];
        let max = &schema["maximum"];
        let range = format!("`{key}` must be between {min} and {max}\n");
        let errors = with(json!(-1)) + "\n";
        assert!(errors.contains(&range), "{pointer}: {range}{errors}");
    }
    for name in schemas
        .iter()
        .filter_map(|s| s["enum"].as_array())
        .flatten()
    {
        let errors = with(name.clone());
        let mention = format!("`{}`", name.as_str().unwrap_or_default());
        assert!(!errors.contains(&mention), "{pointer}/{key}: {errors}");
    }
}

#[test]
fn the_schema_and_the_parser_agree_on_keys_types_and_ranges() {
    let root = schema();
    let document: Value = toml::from_str(EVERY_TABLE).expect("valid TOML");
    assert_eq!(errors(&document, "", "absent", None), "");
    let mut tables = Vec::new();
    find_tables(&root, &root, (&document, String::new()), &mut tables);
    let definitions = root["definitions"].as_object().expect("definitions");
    for (name, schema) in definitions {
        let is_tested = tables.iter().any(|(seen, _)| std::ptr::eq(*seen, schema));
        let is_table = schema.get("properties").is_some();
        assert_eq!(is_tested, is_table, "add a {name} to EVERY_TABLE");
    }
    for (schema, pointer) in tables {
        assert_eq!(schema["additionalProperties"], false, "{pointer}");
        let keys = schema["properties"].as_object().expect("properties");
        // The error for an unknown key lists the keys that the parser looked for.
        let unknown = errors(&document, &pointer, "zzzzzzzz", Some(json!(1)));
        let (_, valid) = unknown.split_once("valid keys: ").expect("a list of keys");
        let valid = valid.lines().next().unwrap_or_default().split(", ");
        let missing: BTreeSet<&str> = valid.filter(|key| !keys.contains_key(*key)).collect();
        assert!(
            missing.is_empty(),
            "the schema of {pointer} lacks {missing:?}"
        );
        for (key, schema) in keys {
            check_key(&root, &document, &pointer, key, schema);
        }
        for key in schema["required"].as_array().into_iter().flatten() {
            let key = key.as_str().expect("a key");
            assert_ne!(
                errors(&document, &pointer, key, None),
                "",
                "{pointer}/{key}"
            );
        }
    }
}

/// Adds the keys of every table in `value` to `keys`.
fn collect_keys(value: &Value, keys: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_keys(item, keys)),
        Value::Object(table) => {
            keys.extend(table.keys().cloned());
            table.values().for_each(|item| collect_keys(item, keys));
        }
        _ => {}
    }
}

#[test]
fn every_key_is_used_by_a_scenario_of_the_corpus_or_of_the_examples() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let directories = ["scenarios", "docs/examples", "examples"];
    let mut used = BTreeSet::new();
    for file in directories
        .iter()
        .flat_map(|name| scenario_files(&root.join(name)))
    {
        let text = std::fs::read_to_string(&file).expect("the file should be readable");
        collect_keys(&toml::from_str(&text).expect("valid TOML"), &mut used);
    }
    let schema = schema();
    let definitions = schema["definitions"].as_object().expect("definitions");
    let tables = definitions.values().chain([&schema]);
    let keys = tables.filter_map(|table| table["properties"].as_object());
    let unused: BTreeSet<&String> = keys
        .flat_map(|keys| keys.keys())
        .filter(|key| !used.contains(*key))
        .collect();
    assert!(unused.is_empty(), "add an example of {unused:?}");
}
