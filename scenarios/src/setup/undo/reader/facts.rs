//! Describes the objects that a statement defines, in a form in which two definitions can be compared.
//!
//! The description leaves out the optional words, and does not depend on whether a constraint is written with
//! its column, with its table or in a statement of its own.

use std::collections::BTreeMap;
use std::ops::Range;

use rowlock_model::sql_text::Statement;

use super::{COLUMN_OPTIONS, begins_key, is_mysql, key_name, name, type_words};
use crate::setup::undo::change::{Kind, Object};

/// The phrases that do not change the meaning of a definition.
const OPTIONAL_PHRASES: [&[&str]; 7] = [
    &["or", "replace"],
    &["if", "not", "exists"],
    &["using", "btree"],
    &["public", "."],
    &["concurrently"],
    &["only"],
    &["asc"],
];

/// The words that give the type of an index or a constraint.
const KEY_TYPES: [&str; 7] = [
    "unique", "primary", "foreign", "check", "exclude", "fulltext", "spatial",
];

/// The name of the fact that has the part of a definition which no other fact has.
pub(in crate::setup::undo) const TEXT: &str = "text";

/// An object with the parts of its definition. A fact that `ALTER` can set has the name of that attribute.
#[derive(Clone)]
pub(in crate::setup::undo) struct Description {
    pub(in crate::setup::undo) object: Object,
    pub(in crate::setup::undo) facts: BTreeMap<&'static str, String>,
}

impl Description {
    pub(super) fn new(object: Object, text: String) -> Description {
        let facts = BTreeMap::from([(TEXT, text)]);
        Description { object, facts }
    }
}

/// Describes the `object` of a `CREATE` statement, and its parts. `end` is the position after its name.
pub(super) fn of_created(
    statement: &Statement<'_>,
    object: &Object,
    end: usize,
) -> Vec<Description> {
    let length = statement.tokens().len();
    if object.kind == Kind::Key {
        return vec![of_key(statement, object.clone(), 1..length)];
    }
    if object.kind != Kind::Table || !statement.is_symbol(end, '(') {
        return vec![Description::new(object.clone(), text(statement, 1..length))];
    }
    let items = statement.list(end + 1);
    let options = items.last().map_or(end + 1, |item| item.end)..length;
    let rest = text(statement, 1..end) + &text(statement, options);
    let mut all = vec![Description::new(object.clone(), rest)];
    for item in items {
        if begins_key(statement, item.start) {
            let name = key_name(statement, object, item.clone()).unwrap_or_default();
            all.push(of_key(statement, object.part(Kind::Key, name), item));
        } else {
            all.extend(of_column(statement, object, item));
        }
    }
    all
}

/// Describes an index or a constraint, whose `definition` includes its name.
pub(super) fn of_key(
    statement: &Statement<'_>,
    key: Object,
    definition: Range<usize>,
) -> Description {
    let list = definition.clone().find(|at| statement.is_symbol(*at, '('));
    let list = list.unwrap_or(definition.end);
    let is_relevant = |at: &usize| {
        statement.is(*at, &KEY_TYPES)
            || statement.is(*at, &["nulls", "distinct"])
            || (statement.is(at.saturating_sub(1), &["using"]) && !statement.is(*at, &["btree"]))
    };
    let before = (definition.start..list).filter(is_relevant);
    let mut words = Vec::from_iter(before.filter_map(|at| name(statement, at)));
    words.push(text(statement, list..definition.end));
    Description::new(key, words.join(" "))
}

/// Describes a column of `table`, and then the constraints in its `definition`.
pub(in crate::setup::undo) fn of_column(
    statement: &Statement<'_>,
    table: &Object,
    definition: Range<usize>,
) -> Vec<Description> {
    let Some(column) = name(statement, definition.start) else {
        return Vec::new();
    };
    let begins_option = |at: &usize| {
        statement.depth(*at) == statement.depth(definition.start)
            && statement.is(*at, &COLUMN_OPTIONS)
            && !statement.is(at - 1, &["set", "by", "default", "not"])
            && !statement.is_phrase(*at, &["not", "deferrable"])
    };
    let mut bounds = Vec::from_iter((definition.start + 1..definition.end).filter(begins_option));
    bounds.push(definition.end);
    let type_name = type_words(statement, definition.start + 1..bounds[0]).join(" ");
    let mut facts = BTreeMap::from([("type", type_name)]);
    let mut options = String::new();
    let mut keys = Vec::new();
    let mut given_name = None;
    for pair in bounds.windows(2) {
        let rest = |skipped: usize| text(statement, pair[0] + skipped..pair[1]);
        let mut add_key = |suffix: &str, words: [&str; 2]| {
            let name = given_name.take().unwrap_or_else(|| match suffix {
                "pkey" if is_mysql(statement) => "primary".to_owned(),
                "pkey" => format!("{}_pkey", table.name),
                "key" if is_mysql(statement) => column.clone(),
                _ => format!("{}_{column}_{suffix}", table.name),
            });
            let text = words.join(" ").trim_end().to_owned();
            keys.push(Description::new(table.part(Kind::Key, name), text));
        };
        let on_column = |key_type: &str| format!("{key_type} ( {column} )");
        let after_key = 1 + usize::from(statement.is(pair[0] + 1, &["key"]));
        match statement.keyword(pair[0]) {
            Some("constraint") => given_name = name(statement, pair[0] + 1),
            Some("primary") => add_key("pkey", [&on_column("primary"), &rest(after_key)]),
            Some("unique") => add_key("key", [&on_column("unique"), &rest(after_key)]),
            Some("references") => add_key("fkey", [&on_column("foreign"), &rest(0)]),
            Some("check") => add_key("check", ["check", &rest(1)]),
            Some("default") => drop(facts.insert("default", rest(1))),
            Some("not") => {
                facts.insert("null", "set not null".to_owned());
                options += &rest(2);
            }
            Some("null") => options += &rest(1),
            _ => options += &rest(0),
        }
    }
    facts.insert(TEXT, options);
    let object = table.part(Kind::Column, column);
    keys.insert(0, Description { object, facts });
    keys
}

/// Returns the words of some tokens without the [`OPTIONAL_PHRASES`], with one space between any two. That also
/// applies within the body of a routine.
fn text(statement: &Statement<'_>, positions: Range<usize>) -> String {
    let words = type_words(statement, positions);
    let words = Vec::from_iter(words.iter().flat_map(|word| word.split_whitespace()));
    let mut kept = Vec::new();
    let mut rest = &words[..];
    while let [first, others @ ..] = rest {
        let mut phrases = OPTIONAL_PHRASES.iter();
        rest = phrases
            .find_map(|phrase| rest.strip_prefix(*phrase))
            .unwrap_or_else(|| {
                kept.push(*first);
                others
            });
    }
    kept.join(" ")
}
