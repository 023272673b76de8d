//! Finds the changes that a statement makes. The statements are not parsed, and an unknown one has no changes.

mod alter;
pub(super) mod facts;

use std::collections::BTreeMap;
use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, TableName, Token, fold};

use self::facts::Description;
use super::change::{Action, Change, Definition, Kind, Object};
use super::columns::{Column, Columns};
use super::rows;

/// The keywords of the types of objects, with their kinds.
const TYPES: [(&str, Kind); 20] = [
    ("table", Kind::Table),
    ("index", Kind::Key),
    ("view", Kind::View),
    ("function", Kind::Routine),
    ("procedure", Kind::Routine),
    ("routine", Kind::Routine),
    ("aggregate", Kind::Routine),
    ("trigger", Kind::Attached("trigger")),
    ("policy", Kind::Attached("policy")),
    ("rule", Kind::Attached("rule")),
    ("type", Kind::Named("type")),
    ("domain", Kind::Named("type")),
    ("sequence", Kind::Named("sequence")),
    ("schema", Kind::Named("schema")),
    ("collation", Kind::Named("collation")),
    ("cast", Kind::Implicit("cast")),
    ("event", Kind::Implicit("event")),
    ("extension", Kind::Implicit("extension")),
    ("publication", Kind::Implicit("publication")),
    ("role", Kind::Implicit("role")),
];

/// The words that can stand between `CREATE` and the type of the object.
const TYPE_MODIFIERS: [&str; 15] = [
    "or",
    "replace",
    "global",
    "local",
    "temp",
    "temporary",
    "unlogged",
    "foreign",
    "virtual",
    "unique",
    "fulltext",
    "spatial",
    "materialized",
    "recursive",
    "constraint",
];

/// The words that begin the definition of a constraint or an index of a table.
const CONSTRAINT_TYPES: [&str; 5] = ["constraint", "unique", "primary", "foreign", "check"];

/// The words that end the type or the default in the definition of a column.
const COLUMN_OPTIONS: [&str; 10] = [
    "constraint",
    "not",
    "null",
    "default",
    "primary",
    "unique",
    "check",
    "references",
    "generated",
    "comment",
];

/// Reads the statements of a session in their order.
pub(super) struct Reader {
    /// The search path, or on MySQL the current database.
    search_path: Vec<String>,
    default_schema: &'static str,
    pub(super) dialect: Dialect,
    pub(super) columns: Columns,
}

impl Reader {
    pub(super) fn new(dialect: Dialect) -> Reader {
        let default_schema = match dialect {
            Dialect::Postgres => "public",
            Dialect::Sqlite => "main",
            Dialect::MySql | Dialect::MariaDb => "",
        };
        Reader {
            search_path: vec![default_schema.to_owned()],
            default_schema,
            dialect,
            columns: Columns::default(),
        }
    }

    /// Returns the changes of the next statement, in the order in which the server makes them.
    pub(super) fn read(&mut self, statement: &Statement<'_>) -> Vec<Change> {
        let changes = match statement.keyword(0) {
            Some("create") => self.create(statement).map(|change| vec![change]),
            Some("drop") => self.drop_listed(statement),
            Some("alter") => self.alter(statement),
            Some("rename") => Some(self.rename_tables(statement)),
            Some("grant" | "revoke") => Some(vec![privilege(statement)]),
            _ => {
                self.follow_search_path(statement);
                Some(self.writes(statement))
            }
        };
        changes.unwrap_or_default()
    }

    fn follow_search_path(&mut self, statement: &Statement<'_>) {
        let end = statement.tokens().len();
        let setting = 1 + usize::from(statement.is(1, &["local", "session"]));
        let is_set = statement.is(0, &["set", "reset"]);
        let call = statement.functions().find(|(name, at)| {
            *name == "set_config" && statement.string(*at).is_some_and(|it| it == "search_path")
        });
        let value = if is_set && statement.is(setting, &["search_path"]) {
            setting + 2..end
        } else if is_set && statement.is(setting, &["schema"]) {
            setting + 1..end
        } else if statement.is(0, &["use"]) {
            1..end
        } else if let Some((_, at)) = call {
            at + 2..at + 3
        } else {
            return;
        };
        let texts = value.filter_map(|at| statement.string(at).or_else(|| name(statement, at)));
        let texts = Vec::from_iter(texts).join(",");
        let schemas = texts.split(',').map(|it| fold(it.trim_matches([' ', '"'])));
        self.search_path = schemas
            .filter(|it| !["", "$user", "default"].contains(&&**it))
            .collect();
        if self.search_path.is_empty() {
            self.search_path.push(self.default_schema.to_owned());
        }
    }

    fn resolve(&self, kind: Kind, TableName { schema, name }: TableName) -> Object {
        let schemas = match kind {
            Kind::Named("schema") | Kind::Implicit(_) => vec![String::new()],
            _ => schema.map_or_else(|| self.search_path.clone(), |schema| vec![schema]),
        };
        Object {
            kind,
            table: (kind == Kind::Table).then(|| name.clone()),
            name,
            schemas,
            parameters: None,
        }
    }

    fn table_at(&self, statement: &Statement<'_>, at: usize) -> Option<Object> {
        let name = statement.table_at(skip_modifiers(statement, at))?;
        Some(self.resolve(Kind::Table, name))
    }

    /// Reads the object whose name is at the position `at`, with its parameters or its table. Also returns the
    /// position after them.
    fn object_at(
        &self,
        statement: &Statement<'_>,
        kind: Kind,
        at: usize,
    ) -> Option<(Object, usize)> {
        let has_list = |at: usize| statement.is_symbol(at, '(');
        if has_list(at) {
            // A cast has its two types in place of a name.
            let end = closing_parenthesis(statement, at);
            let name = TableName::new(None, &type_words(statement, at + 1..end).join(" "));
            return Some((self.resolve(kind, name), end + 1));
        }
        let mut object = self.resolve(kind, statement.table_at(at)?);
        let mut end = statement.name_end(at);
        if kind == Kind::Routine && has_list(end) {
            object.parameters = Some(input_parameters(statement, end + 1));
            end = closing_parenthesis(statement, end) + 1;
        }
        let is_on_table = matches!(kind, Kind::Key | Kind::Attached(_));
        let is_new_rule = kind == Kind::Attached("rule") && statement.is(0, &["create"]);
        let before_table = statement.find(at, &[if is_new_rule { "to" } else { "on" }]);
        if let Some(before_table) = before_table.filter(|_| is_on_table) {
            object = self
                .table_at(statement, before_table + 1)?
                .part(kind, object.name);
            end = statement.name_end(before_table + 1);
        }
        Some((object, end))
    }

    fn create(&self, statement: &Statement<'_>) -> Option<Change> {
        let (kind, name_at) = object_type(statement)?;
        let (mut object, end) = self.object_at(statement, kind, name_at)?;
        if !matches!(kind, Kind::Key | Kind::Attached(_)) {
            object.schemas.truncate(1);
        }
        let has_modifier = |words: &[&str]| (1..name_at).any(|at| statement.is(at, words));
        if has_modifier(&["temp", "temporary"]) {
            let action = Action::Other;
            return Some(Change { object, action });
        }
        let mut definition = Definition {
            text: words(statement, name_at..statement.tokens().len()).join(" "),
            replaces: has_modifier(&["replace"]),
            ..Definition::default()
        };
        if kind == Kind::Table && statement.is_symbol(end, '(') {
            let mut items = statement.list(end + 1);
            items.retain(|item| !begins_key(statement, item.start));
            definition.columns = items
                .into_iter()
                .filter_map(|it| column(statement, it))
                .collect();
            definition.is_assertion =
                definition.columns.len() == 1 && statement.has_phrase(&["check"]);
        } else if kind == Kind::Key {
            if statement.is(name_at, &["on"]) {
                object.name = default_name(statement, name_at, object.table.as_ref()?, "idx");
            }
            definition.may_stand_in = is_mysql(statement) && !has_modifier(&["unique"]);
        }
        definition.descriptions = facts::of_created(statement, &object, end);
        let action = Action::Create(definition);
        Some(Change { object, action })
    }

    /// Reads a statement such as `DROP INDEX a, b`.
    fn drop_listed(&self, statement: &Statement<'_>) -> Option<Vec<Change>> {
        let (kind, name_at) = object_type(statement)?;
        let changes = statement.list(name_at).into_iter().filter_map(|item| {
            let (object, _) = self.object_at(statement, kind, item.start)?;
            let action = Action::Drop;
            Some(Change { object, action })
        });
        Some(changes.collect())
    }

    fn writes(&self, statement: &Statement<'_>) -> Vec<Change> {
        let changes = statement.writes().into_iter().flat_map(|write| {
            let columns = self.columns.of(&write.table.name);
            rows::changes(statement, self.resolve(Kind::Table, write.table), columns)
        });
        changes.collect()
    }
}

/// Returns the kind of the object that a `CREATE`, an `ALTER` or a `DROP` is about, and the position of its name.
fn object_type(statement: &Statement<'_>) -> Option<(Kind, usize)> {
    let mut at = 1;
    while statement.is(at, &TYPE_MODIFIERS) {
        at += 1;
    }
    // These options of MySQL have values.
    if statement.is(at, &["algorithm", "definer", "sql"]) {
        at = statement.find(at, &["view", "trigger", "function", "procedure", "event"])?;
    }
    let (_, kind) = TYPES.iter().find(|(word, _)| statement.is(at, &[word]))?;
    at += usize::from(statement.is_phrase(at, &["event", "trigger"]));
    Some((*kind, skip_modifiers(statement, at + 1)))
}

/// Returns the change of a `GRANT` or a `REVOKE`, which creates or drops a privilege that is named by its text.
fn privilege(statement: &Statement<'_>) -> Change {
    let mut words = words(statement, 1..statement.tokens().len());
    words.retain(|word| !["privileges", "table"].contains(&word.as_str()));
    if let Some(preposition) = words.iter_mut().find(|word| *word == "from") {
        "to".clone_into(preposition);
    }
    // MySQL's `GRANT` can end in a password, which no message may quote.
    let words = words.split(|word| word == "identified").next();
    let object = Object {
        kind: Kind::Implicit("privilege"),
        name: words.unwrap_or_default().join(" "),
        table: None,
        schemas: vec![String::new()],
        parameters: None,
    };
    let action = if statement.is(0, &["grant"]) {
        Action::Create(Definition {
            descriptions: vec![Description::new(object.clone(), String::new())],
            ..Definition::default()
        })
    } else {
        Action::Drop
    };
    Change { object, action }
}

/// Returns the words of each parameter that identifies a routine, for the list that begins at `from`.
fn input_parameters(statement: &Statement<'_>, from: usize) -> Vec<Vec<String>> {
    let mut items = statement.list(from);
    items.retain(|item| !statement.is(item.start, &["out"]));
    let parameter = |item: Range<usize>| {
        let is_default =
            |at: &usize| statement.is(*at, &["default"]) || statement.is_symbol(*at, '=');
        let start = item.start + usize::from(statement.is(item.start, &["in", "inout"]));
        // The modifier of a type, such as a length, is not part of a signature.
        let end = (start..item.end).find(|at| is_default(at) || statement.is_symbol(*at, '('));
        type_words(statement, start..end.unwrap_or(item.end))
    };
    items.into_iter().map(parameter).collect()
}

/// Reads the definition of a column.
fn column(statement: &Statement<'_>, definition: Range<usize>) -> Option<Column> {
    let end_of = |from: usize| {
        statement
            .clause_end(from, &COLUMN_OPTIONS)
            .min(definition.end)
    };
    let type_at = definition.start + 1;
    let type_name = type_words(statement, type_at..end_of(type_at)).join(" ");
    let mut attributes = BTreeMap::from([("type", type_name)]);
    if let Some(at) = definition
        .clone()
        .find(|at| statement.is(*at, &["default"]))
    {
        attributes.insert(
            "default",
            words(statement, at + 1..end_of(at + 1)).join(" "),
        );
    }
    let name = name(statement, definition.start)?;
    Some(Column { name, attributes })
}

/// Returns whether the definition of a constraint or an index begins at a position.
fn begins_key(statement: &Statement<'_>, at: usize) -> bool {
    statement.is(at, &CONSTRAINT_TYPES)
        || statement.is_phrase(at, &["exclude", "using"])
        || (is_mysql(statement) && statement.is(at, &["index", "key", "fulltext", "spatial"]))
}

/// Returns whether the word at a position is MySQL's `INDEX` or `KEY`.
fn is_index_keyword(statement: &Statement<'_>, at: usize) -> bool {
    statement.is(at, &["index", "key"]) && is_mysql(statement)
}

/// Returns the name of an index or a constraint of `table`, which the server chooses if the `definition` has none.
fn key_name(statement: &Statement<'_>, table: &Object, definition: Range<usize>) -> Option<String> {
    let at = definition.start;
    Some(match statement.keyword(at)? {
        "constraint" => name(statement, at + 1)?,
        "primary" if is_mysql(statement) => "primary".to_owned(),
        // An index without a name is named after its first column.
        _ if is_mysql(statement) => {
            let mut rest = (at + 1..definition.end).filter(|at| !is_index_keyword(statement, *at));
            rest.find_map(|at| name(statement, at))?
        }
        "primary" => format!("{}_pkey", table.name),
        "unique" => default_name(statement, at, &table.name, "key"),
        "foreign" => default_name(statement, at, &table.name, "fkey"),
        "exclude" => default_name(statement, at, &table.name, "excl"),
        // The server names a `CHECK` after the table and the only column that it reads.
        _ => format!("{}_{}_check", table.name, name(statement, at + 2)?),
    })
}

/// Returns the name that PostgreSQL gives to an index or a constraint on the next list of columns after
/// the position `from`, such as `job_key_idx`.
fn default_name(statement: &Statement<'_>, from: usize, table: &str, suffix: &str) -> String {
    let list = (from..statement.tokens().len()).find(|at| statement.is_symbol(*at, '('));
    let columns = list.map(|at| statement.list(at + 1)).unwrap_or_default();
    let columns = columns.iter().filter_map(|it| name(statement, it.start));
    let columns = Vec::from_iter(columns).join("_");
    format!("{table}_{columns}_{suffix}")
}

/// Returns the position of the parenthesis that closes the one at `opening`, or else the end of the statement.
fn closing_parenthesis(statement: &Statement<'_>, opening: usize) -> usize {
    let end = statement.tokens().len();
    let closing = (opening + 1..end).find(|at| statement.depth(*at) <= statement.depth(opening));
    closing.unwrap_or(end)
}

/// Returns the first position from `at` on that has no word such as those of `IF NOT EXISTS`.
fn skip_modifiers(statement: &Statement<'_>, mut at: usize) -> usize {
    let modifiers = ["concurrently", "if", "not", "exists", "only", "column"];
    while statement.is(at, &modifiers) {
        at += 1;
    }
    at
}

pub(super) fn name(statement: &Statement<'_>, at: usize) -> Option<String> {
    statement.tokens().get(at).and_then(Token::name).map(fold)
}

/// Returns the text of each of some tokens, with the names in lowercase and without quotes.
pub(super) fn words(statement: &Statement<'_>, positions: Range<usize>) -> Vec<String> {
    let word = |at| name(statement, at).unwrap_or_else(|| statement.text(at..at + 1).to_owned());
    positions.map(word).collect()
}

/// Like [`words`], with one spelling for each of the common types.
fn type_words(statement: &Statement<'_>, positions: Range<usize>) -> Vec<String> {
    let words = words(statement, positions);
    let spellings = words.iter().map(|word| match word.as_str() {
        "int" | "int4" => "integer",
        "int8" => "bigint",
        "bool" => "boolean",
        "varchar" => "character varying",
        "timestamptz" => "timestamp with time zone",
        other => other,
    });
    spellings
        .flat_map(|it| it.split(' '))
        .map(str::to_owned)
        .collect()
}

fn is_mysql(statement: &Statement<'_>) -> bool {
    matches!(statement.dialect(), Dialect::MySql | Dialect::MariaDb)
}
