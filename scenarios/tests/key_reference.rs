//! Generates the reference of the keys of a scenario file from the JSON Schema.

use serde_json::{Value, json};

use crate::json_schema::{alternatives, assert_current, schema};

const INTRODUCTION: &str = "\
# The keys of a scenario file

<!-- scenarios/tests/key_reference.rs generates this page from the doc comments in scenarios/src/scenario/json_schema.rs. -->

This page lists every key of a scenario file. [The scenario file](scenario.md) explains the language, with examples. An unknown key is an error.

If the databases need different SQL, a key of the type *text by database* takes a table with one text for each, as in `sql.postgres = \"...\"` and
`sql.\"mysql, mariadb\" = \"...\"`.

`rowlock schema` prints the same information as a [JSON Schema](../scenario.schema.json). To get completion in your editor, save that output as
`rowlock.schema.json` next to your scenarios, and start each scenario with the line `#:schema ./rowlock.schema.json`.
";

/// The name that [`SECTIONS`] uses for the top level of a file, which is not among the definitions.
const ROOT: &str = "Scenario";

/// The definition and the heading of each kind of table, and the kind whose keys it shares, if any.
const SECTIONS: [(&str, &str, Option<&str>); 15] = [
    (ROOT, "The top level", None),
    ("SetupStep", "`[[setup_step]]`", None),
    ("Bounds", "`[bounds]`", None),
    ("Process", "`[[process]]`", None),
    ("Step", "`[[process.step]]`", None),
    ("HttpRequest", "`[[process.request]]`", None),
    ("Never", "`[[never]]`", None),
    ("AtEnd", "`[[at_end]]`", None),
    ("Sometimes", "`[[sometimes]]`", None),
    ("Variant", "`[[variant]]`", Some(ROOT)),
    ("StepOverride", "`[[variant.step]]`", Some("Step")),
    ("Pinned", "`[[pinned]]`", None),
    ("PinnedStep", "`[[pinned.step]]`", None),
    ("Final", "`[[pinned.final]]`", None),
    ("Observer", "`[[observer]]`", None),
];

/// Ranges that end at or above this value only reflect the size of an integer.
const LARGE: u64 = 1_000_000;

fn definition<'a>(root: &'a Value, name: &str) -> &'a Value {
    match name {
        ROOT => root,
        _ => &root["definitions"][name],
    }
}

/// Joins `items` as in `a, b or c`, where `or` is the `conjunction`.
fn enumerate(items: &[String], conjunction: &str) -> String {
    match items {
        [earlier @ .., last] if !earlier.is_empty() => {
            format!("{} {conjunction} {last}", earlier.join(", "))
        }
        _ => items.concat(),
    }
}

/// Describes the values that `schema` allows, as in `integer from 1 to 16`.
fn type_text(root: &Value, schema: &Value) -> String {
    let forms = alternatives(root, schema).into_iter();
    let mut forms = Vec::from_iter(forms.flat_map(|form| form_texts(root, form)));
    // Free text beside a list of values only allows other spellings of those.
    if forms.iter().any(|form| form.starts_with("`\"")) {
        forms.retain(|form| form != "text");
    }
    // A table beside another form of the same value is one with an entry for each database.
    if forms.len() > 1 {
        for form in &mut forms {
            if let Some(entry) = form.strip_prefix("table of ") {
                let is_list = entry.starts_with("(list of ");
                *form = format!(
                    "{} by database",
                    if is_list { "such a list" } else { entry }
                );
            }
        }
    }
    enumerate(&forms, "or")
}

/// Describes the values that `form` allows by itself, without the schemas that it refers to.
fn form_texts(root: &Value, form: &Value) -> Vec<String> {
    let literal = |value: &Value| format!("`{value}`");
    if let Some(values) = form["enum"].as_array() {
        return values.iter().map(literal).collect();
    }
    if let Some(value) = form.get("const") {
        return vec![literal(value)];
    }
    if let Some(pattern) = form["pattern"].as_str() {
        return vec![format!("`\"{}NAME\"`", pattern.trim_start_matches('^'))];
    }
    let inner = |schema: &Value| match type_text(root, schema) {
        text if text.contains(" or ") => format!("({text})"),
        text => text,
    };
    let text = match form["type"].as_str() {
        None => return Vec::new(),
        Some("string") => "text".to_owned(),
        Some("integer") => match (form["minimum"].as_u64(), form["maximum"].as_u64()) {
            (Some(least), Some(most @ ..LARGE)) => format!("integer from {least} to {most}"),
            _ => "integer".to_owned(),
        },
        Some("array") => match inner(&form["items"]).as_str() {
            "table" => "list of tables".to_owned(),
            items => format!("list of {items}"),
        },
        Some("object") if form.get("properties").is_some() => "table".to_owned(),
        Some("object") => format!("table of {}", inner(&form["additionalProperties"])),
        Some(other) => other.to_owned(),
    };
    vec![text]
}

/// Renders the keys of one kind of table. It only refers to those that it shares with the kind `base`.
fn section(root: &Value, name: &str, heading: &str, base: Option<&str>) -> String {
    let table = definition(root, name);
    let keys = table["properties"].as_object().expect("a table has keys");
    let mut text = format!("\n## {heading}\n\n");
    if let Some(description) = table["description"].as_str() {
        text += &format!("{description}\n\n");
    }
    let base = base.and_then(|base| SECTIONS.iter().find(|(name, ..)| *name == base));
    let shared = base.and_then(|(name, ..)| definition(root, name)["properties"].as_object());
    if let Some(((_, heading, _), shared)) = base.zip(shared) {
        let missing = shared.keys().filter(|key| !keys.contains_key(*key));
        let missing = Vec::from_iter(missing.map(|key| format!("`{key}`")));
        text += &format!(
            "It has the following keys, and those of {}",
            heading.to_lowercase()
        );
        if !missing.is_empty() {
            text += &format!(" except {}", enumerate(&missing, "and"));
        }
        text += ".\n\n";
    }
    text += "| Key | Type | Meaning |\n| --- | --- | --- |\n";
    let required = table["required"].as_array();
    for (key, schema) in keys {
        if shared.is_some_and(|shared| shared.get(key) == Some(schema)) {
            continue;
        }
        let is_required = required.is_some_and(|required| required.contains(&json!(key)));
        let mark = if is_required { " (required)" } else { "" };
        let meaning = schema["description"].as_str().expect("a key is described");
        text += &format!(
            "| `{key}`{mark} | {} | {meaning} |\n",
            type_text(root, schema)
        );
    }
    text
}

#[test]
fn the_committed_reference_of_keys_is_current() {
    let root = schema();
    let sections = SECTIONS.map(|(name, heading, base)| section(&root, name, heading, base));
    assert_current(
        "reference/keys.md",
        &(INTRODUCTION.to_owned() + &sections.concat()),
    );
}

#[test]
fn every_kind_of_table_has_a_section() {
    for (name, definition) in schema()["definitions"].as_object().unwrap() {
        let has_section = SECTIONS.iter().any(|(known, ..)| known == name);
        assert_eq!(
            definition.get("properties").is_some(),
            has_section,
            "{name}"
        );
    }
}
