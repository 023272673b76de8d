//! Applies the `[[variant.step]]` tables, which change, insert or remove single steps.
//!
//! This is a rewrite of the TOML document: the variant receives a changed copy of the processes, and
//! is then parsed like any other. The copies keep their source positions.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use super::process::{ACTION_KEYS, unknown_name};
use super::reader::{Reader, Table};
use crate::expr::is_word;
use crate::source::Text;

/// The keys that say where and how an override applies. The others are keys of the step.
const DIRECTIVES: [&str; 5] = ["process", "before", "after", "remove", "unset"];

/// The keys of a scenario that hold properties, whose events can name steps.
const PROPERTY_KEYS: [&str; 3] = ["never", "sometimes", "at_end"];

type Value<'i> = Spanned<DeValue<'i>>;

/// Replaces the `step` key of each variant with the equivalent `process` key.
pub(super) fn expand(document: &mut DeTable<'_>, reader: &mut Reader) {
    let inherited = document.get("process").cloned();
    let properties = PROPERTY_KEYS.map(|key| (key, document.get(key).cloned()));
    for variant in tables_mut(document.get_mut("variant")) {
        let Some((key, list)) = variant.remove_entry("step") else {
            continue;
        };
        if variant.contains_key("process") {
            let message = "a variant cannot have both `step` and `process`";
            reader.problem(key.span(), message);
            continue;
        }
        let Some(mut processes) = inherited.clone() else {
            let message =
                "this variant changes steps, but the top level of the file has no `[[process]]`";
            reader.problem(key.span(), message);
            continue;
        };
        let holder = DeTable::from_iter([(key.clone(), list.clone())]);
        let tables = Table::new("a variant", &holder, key.span()).tables(reader, "step", "a step");
        let values = list.get_ref().as_array().into_iter().flatten();
        let overrides: Vec<Override<'_>> = tables
            .into_iter()
            .zip(values.filter(|value| value.get_ref().is_table()))
            .filter_map(|(table, value)| Override::parse(table, value.clone(), reader))
            .collect();
        let kept: Vec<&Value<'_>> = properties
            .iter()
            .filter(|(key, _)| !variant.contains_key(*key))
            .filter_map(|(_, value)| value.as_ref())
            .collect();
        apply(&overrides, &mut processes, &kept, reader);
        variant.insert(Spanned::new(key.span(), "process".into()), processes);
    }
}

/// One `[[variant.step]]` table.
struct Override<'i> {
    /// The process to change, or `None` for all that have the target.
    process: Option<Text>,
    /// The name of the step that is changed or removed, or next to which a step is inserted.
    target: Text,
    kind: Kind,
    /// The table without its directives.
    step: Value<'i>,
}

enum Kind {
    Change { unset: Vec<Text> },
    Remove,
    InsertBefore,
    InsertAfter,
}

impl<'i> Override<'i> {
    fn parse(mut table: Table<'_>, mut step: Value<'i>, reader: &mut Reader) -> Option<Self> {
        let process = table.text(reader, "process");
        let before = table.text(reader, "before");
        let after = table.text(reader, "after");
        let remove = table.is_true(reader, "remove");
        let unset = table.texts(reader, "unset");
        let name = table.text(reader, "name");
        let (target, kind) = match (name, before, after, remove, unset) {
            (_, Some(target), None, false, None) => (target, Kind::InsertBefore),
            (_, None, Some(target), false, None) => (target, Kind::InsertAfter),
            (Some(name), None, None, true, None) => {
                for item in table.take_remaining() {
                    let message = format!("a step that is removed cannot have `{}`", item.key);
                    reader.problem(item.key_span, message);
                }
                (name, Kind::Remove)
            }
            (Some(name), None, None, false, unset) => {
                let unset = unset.unwrap_or_default();
                (name, Kind::Change { unset })
            }
            (None, None, None, ..) => {
                let message = "a step of a variant requires `name`, `before` or `after`";
                reader.problem(table.span, message);
                return None;
            }
            _ => {
                let message = "a step can have only one of `before`, `after`, `remove` and `unset`";
                reader.problem(table.span, message);
                return None;
            }
        };
        let DeValue::Table(keys) = step.get_mut() else {
            return None;
        };
        for key in DIRECTIVES {
            keys.remove(key);
        }
        if matches!(kind, Kind::Change { .. }) {
            // The target may be a default name such as `step2`, which must remain implicit.
            keys.remove("name");
        }
        if keys.is_empty() && matches!(&kind, Kind::Change { unset } if unset.is_empty()) {
            let message = "this step changes nothing; add the keys that differ in the variant";
            reader.problem(target.span.clone(), message);
        }
        Some(Override {
            process,
            target,
            kind,
            step,
        })
    }

    /// Applies the override to the steps of one process. Returns whether it has the target.
    fn apply_to(&self, steps: &mut Vec<Slot<'i>>, reader: &mut Reader) -> bool {
        let target = &*self.target.text;
        let Some(at) = steps.iter().position(|slot| slot.name == target) else {
            return false;
        };
        let inserted = |follows: Option<&str>| Slot {
            name: name_of(&self.step).unwrap_or_default().to_owned(),
            follows: follows.map(str::to_owned),
            value: self.step.clone(),
        };
        match &self.kind {
            Kind::Change { unset } => self.change(&mut steps[at].value, unset, reader),
            Kind::Remove => drop(steps.remove(at)),
            Kind::InsertBefore => steps.insert(at, inserted(None)),
            Kind::InsertAfter => {
                // Steps that are inserted after the same one stay in the order of the file.
                let last = steps
                    .iter()
                    .rposition(|s| s.follows.as_deref() == Some(target));
                steps.insert(last.unwrap_or(at) + 1, inserted(Some(target)));
            }
        }
        true
    }

    fn change(&self, step: &mut Value<'i>, unset: &[Text], reader: &mut Reader) {
        let (DeValue::Table(old), DeValue::Table(new)) = (step.get_mut(), self.step.get_ref())
        else {
            return;
        };
        for key in unset {
            if old.remove(&*key.text).is_none() {
                let message = format!("step `{}` has no key `{}`", self.target.text, key.text);
                reader.problem(key.span.clone(), message);
            }
        }
        if ACTION_KEYS.iter().any(|key| new.contains_key(*key)) {
            for key in ACTION_KEYS {
                old.remove(key);
            }
        }
        for (key, value) in new {
            // Inserting alone would keep the old key, and with it the old position.
            let name: &DeString<'_> = key.get_ref();
            old.remove(&**name);
            old.insert(key.clone(), value.clone());
        }
    }
}

/// A step of a process that is being changed.
struct Slot<'i> {
    /// The name by which overrides refer to it. A default name is that at the top level.
    name: String,
    /// The `after` key with which it was inserted.
    follows: Option<String>,
    value: Value<'i>,
}

/// Applies the overrides. `properties` are those that the variant inherits.
fn apply<'i>(
    overrides: &[Override<'i>],
    processes: &mut Value<'i>,
    properties: &[&Value<'_>],
    reader: &mut Reader,
) {
    let mut is_applied = vec![false; overrides.len()];
    let mut process_names = Vec::new();
    let mut step_names = Vec::new();
    for process in tables_mut(Some(processes)) {
        let name = process.get("name").and_then(|name| name.get_ref().as_str());
        let name = name.unwrap_or_default().to_owned();
        process_names.push(name.as_str().into());
        let Some(DeValue::Array(list)) = process.get_mut("step").map(Spanned::get_mut) else {
            continue;
        };
        let slots = list.iter().zip(1..).map(|(value, number)| Slot {
            name: name_of(value).map_or_else(|| format!("step{number}"), str::to_owned),
            follows: None,
            value: value.clone(),
        });
        let mut steps: Vec<Slot<'i>> = slots.collect();
        for (change, is_applied) in overrides.iter().zip(&mut is_applied) {
            if change.process.as_ref().is_none_or(|p| *p.text == *name) {
                *is_applied |= change.apply_to(&mut steps, reader);
            }
        }
        step_names.extend(steps.iter().map(|slot| slot.name.as_str().into()));
        let mut renumbered = Vec::new();
        for (at, value) in list.iter().enumerate() {
            let default_name = format!("step{}", at + 1);
            let has_moved = steps.get(at).is_none_or(|slot| slot.name != default_name);
            if has_moved && name_of(value).is_none() {
                renumbered.push(default_name);
            }
        }
        *list = steps.into_iter().map(|slot| slot.value).collect();
        // A reference to such a name would silently denote another step.
        for step in &renumbered {
            let own = process.values().find_map(|value| find_word(value, step));
            let found = own.or_else(|| properties.iter().find_map(|value| find_word(value, step)));
            if let Some(span) = found {
                let message = format!(
                    "this uses the default name `{step}` of a step of `{name}`, but a variant \
                     changes the numbers of the steps; give that step a `name`"
                );
                reader.problem(span, message);
            }
        }
    }
    for (change, _) in overrides.iter().zip(is_applied).filter(|(_, done)| !done) {
        let target = &change.target;
        let (text, message) = match &change.process {
            Some(process) if !process_names.contains(&process.text) => (
                process,
                unknown_name("process", &process.text, &process_names),
            ),
            Some(process) => (
                target,
                format!("process `{}` has no step `{}`", process.text, target.text),
            ),
            None => (target, unknown_name("step", &target.text, &step_names)),
        };
        reader.problem(text.span.clone(), message);
    }
}

/// Returns the location of the first string in `value` that contains `word`.
fn find_word(value: &Value<'_>, word: &str) -> Option<Range<usize>> {
    match value.get_ref() {
        DeValue::String(text) => {
            let mut words = text.split(|c: char| !is_word(c));
            words.any(|other| other == word).then(|| value.span())
        }
        DeValue::Array(items) => items.iter().find_map(|item| find_word(item, word)),
        DeValue::Table(table) => table.values().find_map(|item| find_word(item, word)),
        _ => None,
    }
}

fn name_of<'a>(step: &'a Value<'_>) -> Option<&'a str> {
    step.get_ref().get("name")?.get_ref().as_str()
}

/// Returns the tables in a list. Values of other types are reported when the document is parsed.
fn tables_mut<'a, 'i>(list: Option<&'a mut Value<'i>>) -> Vec<&'a mut DeTable<'i>> {
    let Some(DeValue::Array(items)) = list.map(Spanned::get_mut) else {
        return Vec::new();
    };
    let tables = items.iter_mut().filter_map(|item| match item.get_mut() {
        DeValue::Table(table) => Some(table),
        _ => None,
    });
    tables.collect()
}
