//! Derives a unique index from the query with which a program checks that a row does not exist yet.
//! The index must reject a new row only if that query would have found an existing one.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Value};
use rowlock_oracle::Table;
use rowlock_reports::fixes::{Change, Filter, Uniqueness};

use super::keys::column_of;
use super::lookup::{Lookup, Term, Test};
use super::statement::{is_placeholder, literal, quote};

/// The longest name of an index that all servers accept, in bytes.
const NAME_MAX: usize = 63;

/// The information that is used to decide whether a value in a query varies between requests, like
/// an email address, or is a constant of the program, like `status = 'open'`. The statement alone
/// does not show that, because an ORM sends both kinds in the same way.
pub(super) struct Evidence<'a> {
    /// The case-folded names of the table's foreign key columns. Each is paired with whether the
    /// process read the referenced table before the query.
    pub(super) references: Vec<(String, bool)>,
    /// The paths and bodies of the requests.
    pub(super) input: &'a str,
    /// The values that the process has got from earlier statements, as text.
    pub(super) results: BTreeSet<String>,
    /// The source code around the calls that have led to the statement.
    pub(super) source: String,
}

impl Evidence<'_> {
    /// Returns whether the process has read the table that `column` refers to, or `None` if the
    /// column is not a foreign key.
    fn reference(&self, column: &str) -> Option<bool> {
        let found = self.references.iter().find(|(name, _)| name == column);
        found.map(|(_, is_read)| *is_read)
    }

    /// Returns whether `word` appears in the source code as a string literal, such as `'open'`, or
    /// within the name of a constant, such as `STATUS_OPEN`.
    fn spells(&self, word: &str) -> bool {
        let is_quoted = |quote: char| self.source.contains(&format!("{quote}{word}{quote}"));
        let names = self
            .source
            .split(|c: char| !c.is_alphanumeric() && c != '_');
        let mut constants = names.filter(|name| !name.chars().any(char::is_lowercase));
        is_quoted('\'') || is_quoted('"') || constants.any(|name| has_words(name, word))
    }
}

/// How one condition of a query is used in the unique index: as an indexed column (`Key`), or in
/// the `WHERE` clause of a partial index (`Filter`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Key,
    Filter,
}

/// Returns whether the words of `phrase` follow each other in `text`, in any case and with any separators.
fn has_words(text: &str, phrase: &str) -> bool {
    let words = |text: &str| {
        let all = text.split(|c: char| !c.is_alphanumeric());
        Vec::from_iter(all.filter(|word| !word.is_empty()).map(str::to_lowercase))
    };
    let phrase = words(phrase);
    !phrase.is_empty()
        && words(text)
            .windows(phrase.len())
            .any(|window| window == phrase)
}

fn unquoted(literal: &str) -> String {
    let inner = literal
        .strip_prefix('\'')
        .and_then(|l| l.strip_suffix('\''));
    inner.map_or_else(|| literal.to_owned(), |text| text.replace("''", "'"))
}

struct Indexer<'a> {
    statement: &'a Statement<'a>,
    args: &'a [Value],
    evidence: &'a Evidence<'a>,
}

impl Indexer<'_> {
    /// Decides how a comparison of `column` with `value` is used in the index: `Key` if the value
    /// varies between requests, `Filter` if it is a constant of the program, or `None` if that is
    /// unknown. `is_alone` is whether this is the query's only equality condition.
    ///
    /// Both mistakes are harmful. Treating a constant as a key would forbid duplicates that the
    /// application allows, such as two canceled orders. Treating a variable as a filter would
    /// protect only the value that the test happened to use.
    fn role(&self, column: &str, value: &Range<usize>, is_alone: bool) -> Option<Role> {
        let statement = self.statement;
        let evidence = self.evidence;
        let input = evidence.input;
        let sql = literal(statement, value.clone(), self.args);
        let text = unquoted(&sql);
        match &*sql.to_ascii_lowercase() {
            "null" => return None,
            "true" | "false" => return self.is_fixed_flag(column).then_some(Role::Filter),
            _ => {}
        }
        if let Some(is_read) = evidence.reference(column) {
            let is_known = has_words(input, &text) || (is_read && evidence.results.contains(&text));
            return (is_known || is_alone).then_some(Role::Key);
        }
        let is_word = text.chars().all(|c| c.is_alphabetic() || "_- ".contains(c));
        let varies = if text.parse::<u8>().is_ok() {
            // A small number can appear in the request by chance, so it counts only directly after
            // the column's name, as in `kind=4`.
            let is_named = |plural| has_words(input, &format!("{column}{plural} {text}"));
            is_named("") || is_named("s")
        } else {
            has_words(input, &text) || evidence.results.contains(&text)
        };
        let has_placeholders =
            (0..statement.tokens().len()).any(|at| is_placeholder(statement, at));
        let is_inline = has_placeholders && !is_placeholder(statement, value.start);
        let is_constant =
            !column.ends_with("_id") && (is_inline || (is_word && evidence.spells(&text)));
        // The value of the only equality condition is presumably what the query looks up, and so a
        // key. The exceptions are a word, which may be a status, and 0 and 1, which MySQL uses for
        // booleans.
        let is_sought = is_alone && !is_word && !matches!(&*text, "0" | "1");
        match (varies, is_constant) {
            (true, false) => Some(Role::Key),
            (false, true) => Some(Role::Filter),
            (false, false) => is_sought.then_some(Role::Key),
            (true, true) => None,
        }
    }

    /// Returns whether the value that a boolean column is compared with appears to be fixed by the
    /// program. It does not if the request mentions the column's name, because the client may then
    /// choose the value.
    fn is_fixed_flag(&self, column: &str) -> bool {
        !has_words(self.evidence.input, column)
    }

    /// Returns whether the query suggests that the application allows several matching rows, in
    /// which case a unique index would be wrong. There are three such forms:
    ///
    /// - The query sorts or skips rows, as when it picks the first of several.
    /// - It lists all the child rows of a parent, which the code may then count.
    /// - Its whole condition is one foreign key. Asking whether a parent has any child does not
    ///   imply that it may have only one.
    fn allows_several(&self, uniqueness: &Uniqueness) -> bool {
        let keys = &uniqueness.columns;
        let statement = self.statement;
        let end = statement.tokens().len();
        let is_bounded = statement.is_phrase(0, &["select", "1", "from"])
            || (0..end).any(|at| statement.is(at, &["limit", "fetch", "exists"]));
        let is_by_parent = keys
            .iter()
            .all(|key| self.evidence.reference(key).is_some());
        let is_list = statement.is(0, &["select"]) && !is_bounded && is_by_parent;
        let is_any_child = is_by_parent && keys.len() == 1 && uniqueness.filters.is_empty();
        let picks_one = statement.has_phrase(&["order", "by"]) || statement.has_phrase(&["offset"]);
        picks_one || is_list || is_any_child
    }

    /// Returns a term as a condition in SQL and as a filter, given the expression that it tests.
    fn filter(&self, term: &Term, operand: &str) -> (String, Filter) {
        let not = if term.is_negated { "NOT " } else { "" };
        let (sql, values) = match &term.test {
            Test::Null => (format!("{operand} IS {not}NULL"), None),
            Test::True => (format!("{not}{operand}"), Some(vec!["true".to_owned()])),
            Test::In(values) => {
                let literal =
                    |value: &Range<usize>| literal(self.statement, value.clone(), self.args);
                let values = Vec::from_iter(values.iter().map(literal));
                let sql = match (&values[..], term.is_negated) {
                    ([value], false) => format!("{operand} = {value}"),
                    ([value], true) => format!("{operand} <> {value}"),
                    _ => format!("{operand} {not}IN ({})", values.join(", ")),
                };
                (sql, Some(values.iter().map(|v| unquoted(v)).collect()))
            }
        };
        let filter = Filter {
            column: term.column.clone(),
            values,
            is_negated: term.is_negated,
        };
        (sql, filter)
    }
}

/// Derives a unique index on `table` from the `WHERE` condition of `statement`. Returns `None`
/// unless the index would reject exactly those rows for which the statement would have found an
/// existing match.
pub(super) fn unique_index(
    statement: &Statement<'_>,
    args: &[Value],
    table: &Table,
    evidence: &Evidence<'_>,
) -> Option<Change> {
    let dialect = statement.dialect();
    let lookup = Lookup::of(statement, &table.name).filter(|lookup| lookup.is_exact)?;
    let indexer = Indexer {
        statement,
        args,
        evidence,
    };
    let is_alone = lookup.terms.iter().filter_map(Term::equality).count() == 1;
    let mut uniqueness = Uniqueness {
        table: table.name.to_string(),
        columns: Vec::new(),
        filters: Vec::new(),
        has_expression: false,
    };
    let mut parts = Vec::new();
    let mut conditions = Vec::new();
    for term in &lookup.terms {
        let column = quote(column_of(table, &term.column)?, statement);
        let operand = term
            .function
            .map_or(column.clone(), |f| format!("{f}({column})"));
        let role = |value: &Range<usize>| indexer.role(&term.column, value, is_alone);
        if term
            .equality()
            .is_some_and(|value| role(&value) == Some(Role::Key))
        {
            uniqueness.columns.push(term.column.clone());
            uniqueness.has_expression |= term.function.is_some();
            parts.push(match term.function {
                Some(_) => format!("({operand})"),
                None => operand,
            });
            continue;
        }
        let is_constant = match &term.test {
            Test::In(values) => values.iter().all(|value| role(value) == Some(Role::Filter)),
            Test::Null => true,
            Test::True => indexer.is_fixed_flag(&term.column),
        };
        if !is_constant || term.function.is_some() {
            return None;
        }
        let (condition, filter) = indexer.filter(term, &operand);
        conditions.push(condition);
        uniqueness.filters.push(filter);
    }
    if indexer.allows_several(&uniqueness) {
        return None;
    }
    let name = index_name(&uniqueness);
    let condition = (!conditions.is_empty()).then(|| conditions.join(" AND "));
    let mut clause = String::new();
    match (dialect, condition) {
        // MariaDB has neither partial indexes nor indexes on expressions.
        (Dialect::MariaDb, Some(_)) => return None,
        (Dialect::MariaDb, None) if uniqueness.has_expression => return None,
        (_, None) => {}
        // MySQL has no partial indexes. An extra key part that is `NULL` for the other rows has the
        // same effect, because keys that contain `NULL` are never duplicates (MySQL manual, "CREATE
        // INDEX Statement").
        (Dialect::MySql, Some(condition)) => {
            parts.push(format!("(CASE WHEN {condition} THEN 1 END)"))
        }
        (_, Some(condition)) => clause = format!(" WHERE {condition}"),
    }
    if parts.is_empty() {
        // With no key columns, an index on a constant ensures that at most one row satisfies the
        // filter.
        parts.push("(1)".to_owned());
    }
    let sql = format!(
        "CREATE UNIQUE INDEX {} ON {} ({}){clause}",
        quote(&name, statement),
        quote(&table.name, statement),
        parts.join(", ")
    );
    Some(Change::UniqueIndex { sql, uniqueness })
}

fn index_name(uniqueness: &Uniqueness) -> String {
    const SUFFIX: &str = "_unique";
    let table = uniqueness.table.rsplit('.').next().unwrap_or_default();
    let columns = uniqueness.columns.iter().map(|column| format!("_{column}"));
    let mut name = table.to_lowercase() + &String::from_iter(columns);
    while name.len() + SUFFIX.len() > NAME_MAX {
        name.pop();
    }
    name + SUFFIX
}

/// Returns whether the rows that some `INSERT` statements add to an empty table may violate an index.
/// Values are compared as text, so this errs on the side of a violation.
pub(crate) fn may_violate(uniqueness: &Uniqueness, inserts: &str, dialect: Dialect) -> bool {
    let mut keys = BTreeSet::new();
    for statement in Statement::batch(inserts, dialect) {
        let end = statement.tokens().len();
        let opens = |at: &usize| statement.is_symbol(*at, '(') && statement.depth(*at) == 0;
        let mut lists = (0..end).filter(opens).map(|at| statement.list(at + 1));
        let header = lists.next().unwrap_or_default();
        let position = |column: &str| {
            let is_named = |item: &Range<usize>| {
                statement
                    .table_at(item.start)
                    .is_some_and(|n| n.name == column)
            };
            header.iter().position(is_named)
        };
        let columns = uniqueness.columns.iter().map(|column| position(column));
        let filters = uniqueness
            .filters
            .iter()
            .map(|filter| position(&filter.column));
        // A generated column is not inserted, so its values are unknown.
        let (Some(columns), Some(filters)) = (
            columns.collect::<Option<Vec<_>>>(),
            filters.collect::<Option<Vec<_>>>(),
        ) else {
            return true;
        };
        for row in lists {
            let value = |at: &usize| {
                let item = row.get(*at)?.clone();
                let is_null = item.len() == 1 && statement.is(item.start, &["null"]);
                (!is_null).then(|| comparable(&unquoted(statement.text(item))))
            };
            let mut tests = uniqueness.filters.iter().zip(filters.iter().map(value));
            if tests.all(|(filter, value)| passes(filter, value))
                && let Some(key) = columns.iter().map(value).collect::<Option<Vec<_>>>()
                && !keys.insert(key)
            {
                return true;
            }
        }
    }
    false
}

/// Normalizes a value so that texts which the database may consider equal compare as equal. It
/// ignores case and trailing whitespace, and converts booleans to `1` and `0`.
fn comparable(text: &str) -> String {
    match &*text.trim_end().to_lowercase() {
        "true" | "t" => "1".to_owned(),
        "false" | "f" => "0".to_owned(),
        other => other.to_owned(),
    }
}

fn passes(filter: &Filter, value: Option<String>) -> bool {
    match (&filter.values, value) {
        (None, value) => value.is_none() != filter.is_negated,
        (Some(_), None) => false,
        (Some(all), Some(value)) => all.iter().any(|v| comparable(v) == value) != filter.is_negated,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn derive(dialect: Dialect, condition: &str, args: &[Value]) -> Option<Change> {
        let columns = ["user_id", "email", "status", "kind", "active", "deleted"];
        let table = Table {
            name: "t".into(),
            columns: columns.map(Into::into).into(),
            rows: Vec::new(),
        };
        let evidence = Evidence {
            references: vec![("user_id".to_owned(), true)],
            results: ["5".to_owned()].into(),
            input: "/users/1\nname=ann&kind=4&to=a@b.c",
            source: "filter(user=user, status=STATUS_OPEN)".to_owned(),
        };
        let sql = format!("SELECT 1 FROM t WHERE {condition}");
        unique_index(&Statement::parse(&sql, dialect)?, args, &table, &evidence)
    }

    fn definition(dialect: Dialect, condition: &str, args: &[Value]) -> Option<String> {
        let Change::UniqueIndex { sql, .. } = derive(dialect, condition, args)? else {
            return None;
        };
        Some(sql.split_once(" ON t ")?.1.to_owned())
    }

    #[test]
    fn constants_go_into_the_filter_and_variables_into_the_key() {
        for (condition, expected) in [
            ("user_id = 5 AND email = 'a@b.c'", Some("(user_id, email)")),
            (
                "UPPER(email::text) = UPPER('ann')",
                Some("((upper(email)))"),
            ),
            (
                "user_id = 5 AND status = 'open'",
                Some("(user_id) WHERE status = 'open'"),
            ),
            (
                "user_id = 5 AND NOT active AND deleted IS NULL",
                Some("(user_id) WHERE NOT active AND deleted IS NULL"),
            ),
            (
                "user_id = $1 AND kind IN (2, 3)",
                Some("(user_id) WHERE kind IN (2, 3)"),
            ),
            ("status = 'open'", Some("((1)) WHERE status = 'open'")),
            ("user_id = 5 AND kind = 4", Some("(user_id, kind)")),
            ("email = 'a@b.c' LIMIT 1", Some("(email)")),
            // The code may expect several rows.
            ("email = 'a@b.c' ORDER BY id ASC LIMIT 1", None),
            ("email = 'a@b.c' ORDER BY id DESC LIMIT 1", None),
            ("email = 'a@b.c' LIMIT 1 OFFSET 2", None),
            ("user_id = 5 ORDER BY id ASC LIMIT 1", None),
            ("user_id = 5 LIMIT 1", None),
            // Nothing shows whether these vary.
            ("user_id = 5 AND status = 10", None),
            ("user_id = 5 AND status = 'order.new'", None),
            ("email = 'user'", None),
            ("user_id = 5 AND kind = 2", None),
            ("user_id = 5 AND active = 1", None),
            ("user_id = 5 AND status = 'paid'", None),
            ("email = 'a@b.c' AND user_id <> 5", None),
            ("user_id IN (5, 6)", None),
            ("user_id = 5 AND (email = 'ann' OR kind = 1)", None),
            ("user_id = 5 AND deleted > now()", None),
        ] {
            let found = definition(Dialect::Postgres, condition, &[Value::Int(5)]);
            assert_eq!(found.as_deref(), expected, "{condition}");
        }
    }

    #[test]
    fn mysql_gets_a_functional_key_part_and_mariadb_nothing() {
        let of = |dialect| definition(dialect, "user_id = 5 AND deleted IS NULL", &[]);
        let expected = "(user_id, (CASE WHEN deleted IS NULL THEN 1 END))";
        assert_eq!(of(Dialect::MySql).as_deref(), Some(expected));
        assert_eq!(of(Dialect::MariaDb), None);
    }

    #[test]
    fn only_rows_that_pass_the_filter_can_be_duplicates() {
        let condition = "lower(email) = 'a@b.c' AND active AND deleted IS NULL";
        let Some(Change::UniqueIndex { uniqueness, .. }) =
            derive(Dialect::Postgres, condition, &[])
        else {
            panic!("there is no index");
        };
        for (second, expected) in [
            ("'A', 'true', NULL", true),
            ("'b', '1', NULL", false),
            ("'a', '0', NULL", false),
            ("'a', '1', 'NULL'", false),
            ("NULL, '1', NULL), (NULL, '1', NULL", false),
        ] {
            let insert =
                |row| format!("INSERT INTO t (\"email\", active, deleted) VALUES ({row});");
            let rows = insert("'a', '1', NULL") + &insert(second);
            assert_eq!(
                may_violate(&uniqueness, &rows, Dialect::Postgres),
                expected,
                "{second}"
            );
        }
    }
}
