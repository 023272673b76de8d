//! Reads the clauses of `ALTER`, and MySQL's `RENAME TABLE`.

use std::ops::Range;

use rowlock_model::sql_text::Statement;

use super::{
    Reader, begins_key, column, facts, is_index_keyword, is_mysql, key_name, name, object_type,
    skip_modifiers, type_words, words,
};
use crate::setup::undo::change::{Action, Change, Definition, Kind, Object};

/// The words that name an attribute of which an object has one value. `row` stands for `ROW LEVEL SECURITY`, and
/// `using` for the condition of a policy.
const ATTRIBUTES: [&str; 15] = [
    "default",
    "null",
    "type",
    "row",
    "force",
    "replica",
    "engine",
    "deferrable",
    "increment",
    "minvalue",
    "maxvalue",
    "cycle",
    "security",
    "search_path",
    "using",
];

/// The words that can precede the name of an attribute in a clause.
const VERBS: [&str; 8] = [
    "set", "data", "reset", "drop", "no", "not", "enable", "disable",
];

/// MySQL's types of bytes. A column is given such a type in order to change its character set without its bytes.
const BINARY_TYPES: [&str; 6] = [
    "binary",
    "varbinary",
    "tinyblob",
    "blob",
    "mediumblob",
    "longblob",
];

impl Reader {
    pub(super) fn alter(&self, statement: &Statement<'_>) -> Option<Vec<Change>> {
        let (kind, name_at) = object_type(statement)?;
        let (object, end) = self.object_at(statement, kind, name_at)?;
        let mut clauses = match kind {
            Kind::Table => statement.list(end),
            _ => Vec::from_iter(Some(end..statement.tokens().len())),
        };
        // The servers apply the `DROP` clauses of a statement before its other clauses.
        clauses.sort_by_key(|clause| !statement.is(clause.start, &["drop"]));
        let changes = clauses.into_iter().map(|clause| {
            read_clause(statement, &object, name_at, clause).unwrap_or_else(|| Change {
                object: object.clone(),
                action: Action::Other,
            })
        });
        Some(changes.collect())
    }

    pub(super) fn rename_tables(&self, statement: &Statement<'_>) -> Vec<Change> {
        let changes = statement.list(2).into_iter().filter_map(|item| {
            let table = self.table_at(statement, item.start)?;
            rename(
                statement,
                table,
                item.start,
                statement.name_end(item.start) + 1,
            )
        });
        changes.collect()
    }
}

/// Reads one clause that alters `object`, whose name is at the position `name_at`.
fn read_clause(
    statement: &Statement<'_>,
    object: &Object,
    name_at: usize,
    clause: Range<usize>,
) -> Option<Change> {
    let next = clause.start + 1;
    let is_table = object.kind == Kind::Table;
    let has_part =
        (is_table && !statement.is(next, &["partition"])) || statement.is(next, &["constraint"]);
    match statement.keyword(clause.start)? {
        "add" if has_part => added(statement, object, next..clause.end),
        "drop" if has_part => Some(Change {
            object: part_at(statement, object, next)?.0,
            action: Action::Drop,
        }),
        "alter" if has_part => {
            let (part, at) = part_at(statement, object, next)?;
            setting(statement, part, at + 1..clause.end)
        }
        verb @ ("modify" | "change") if is_table => {
            let (part, old) = part_at(statement, object, next)?;
            let new = old + usize::from(verb == "change");
            if name(statement, new)? != part.name {
                return rename(statement, part, old, new);
            }
            let action = Action::Set {
                attribute: "definition",
                value: Some(type_words(statement, new + 1..clause.end).join(" ")),
                converts: statement.is(new + 1, &BINARY_TYPES),
            };
            Some(Change {
                object: part,
                action,
            })
        }
        "rename" if statement.is(next, &["to", "as"]) => {
            rename(statement, object.clone(), name_at, next + 1)
        }
        "rename" if statement.name_end(next) == clause.end => {
            rename(statement, object.clone(), name_at, next)
        }
        "rename" => {
            let (part, old) = part_at(statement, object, next)?;
            rename(statement, part, old, old + 2)
        }
        "set" if statement.is(next, &["schema"]) => {
            let to = name(statement, next + 1)?;
            let action = Action::Rename {
                renamed: Object {
                    schemas: vec![to.clone()],
                    ..object.clone()
                },
                from: format!("{}.", object.schemas.first()?),
                to: format!("{to}."),
            };
            Some(Change {
                object: object.clone(),
                action,
            })
        }
        "enable" | "disable" if statement.is(clause.end - 2, &["trigger"]) => {
            let trigger = name(statement, clause.end - 1)?;
            let action = Action::Set {
                attribute: "enabled",
                value: Some(words(statement, clause).join(" ")),
                converts: false,
            };
            let object = object.part(Kind::Attached("trigger"), trigger);
            Some(Change { object, action })
        }
        _ => setting(statement, object.clone(), clause),
    }
}

/// Reads a reference to a part of `object`, such as `CONSTRAINT c`, `COLUMN IF EXISTS a` or `a`. Also returns the
/// position of its name.
fn part_at(statement: &Statement<'_>, object: &Object, at: usize) -> Option<(Object, usize)> {
    let (kind, name_at) = match statement.keyword(at) {
        Some("primary") => (Kind::Key, at),
        Some("foreign") => (Kind::Key, at + 2),
        Some("constraint") => (Kind::Key, at + 1),
        Some("index" | "key" | "check") if is_mysql(statement) => (Kind::Key, at + 1),
        Some("value") if object.kind != Kind::Table => (Kind::Named("value"), at + 1),
        _ => (Kind::Column, at),
    };
    let name_at = skip_modifiers(statement, name_at);
    let name = name(statement, name_at).or_else(|| statement.string(name_at))?;
    Some((object.part(kind, name), name_at))
}

/// Reads what follows the `ADD` of a clause.
fn added(statement: &Statement<'_>, table: &Object, clause: Range<usize>) -> Option<Change> {
    let at = clause.start;
    if statement.is(at, &["constraint"]) && statement.is_phrase(at + 2, &["not", "null"]) {
        let column = table.part(Kind::Column, name(statement, at + 4)?);
        return setting(statement, column, at + 2..at + 4);
    }
    if !begins_key(statement, at) {
        let definition = skip_modifiers(statement, at)..clause.end;
        let column = column(statement, definition.clone())?;
        return Some(Change {
            object: table.part(Kind::Column, column.name.clone()),
            action: Action::Create(Definition {
                columns: vec![column],
                descriptions: facts::of_column(statement, table, definition),
                ..Definition::default()
            }),
        });
    }
    let key = table.part(Kind::Key, key_name(statement, table, clause.clone())?);
    Some(Change {
        object: key.clone(),
        action: Action::Create(Definition {
            may_stand_in: is_index_keyword(statement, at),
            descriptions: vec![facts::of_key(statement, key, clause)],
            ..Definition::default()
        }),
    })
}

/// Reads a clause that sets one of the [`ATTRIBUTES`] of `object`, such as `DROP NOT NULL`.
fn setting(statement: &Statement<'_>, object: Object, clause: Range<usize>) -> Option<Change> {
    let at = clause.clone().find(|at| !statement.is(*at, &VERBS))?;
    let attribute = *ATTRIBUTES.iter().find(|it| statement.is(at, &[it]))?;
    let end = statement.clause_end(at + 1, &["using"]).min(clause.end);
    let value = match attribute {
        // MySQL has options such as `DEFAULT CHARSET`.
        "default" if at == clause.start => return None,
        "default" if statement.is(clause.start, &["drop"]) => None,
        "default" => Some(words(statement, at + 1..clause.end)),
        "type" => Some(type_words(statement, at + 1..end)),
        _ => Some(words(statement, clause.clone())),
    };
    let action = Action::Set {
        attribute,
        value: value.map(|words| words.join(" ")),
        converts: attribute == "type" && end < clause.end,
    };
    Some(Change { object, action })
}

/// Returns the renaming of `object`. `old` and `new` are the positions of the two names.
fn rename(statement: &Statement<'_>, object: Object, old: usize, new: usize) -> Option<Change> {
    // Two renamings can serve to change the letter case of a name.
    let spelling = |at: usize| {
        let end = statement.name_end(at);
        statement
            .text(end - 1..end)
            .trim_matches(['"', '`'])
            .to_owned()
    };
    let mut renamed = object.clone();
    match statement.table_at(new) {
        Some(table) => {
            renamed.name = table.name;
            renamed.schemas = table.schema.map_or(renamed.schemas, |it| vec![it]);
        }
        None => renamed.name = statement.string(new)?,
    }
    if object.kind == Kind::Table {
        renamed.table = Some(renamed.name.clone());
    }
    let action = Action::Rename {
        renamed,
        from: spelling(old),
        to: spelling(new),
    };
    Some(Change { object, action })
}
