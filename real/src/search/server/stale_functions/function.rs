//! Decides from the tokens of a PL/pgSQL function whether a connection that has compiled it depends on the
//! type of a column.
//!
//! It does if a variable is declared with `%TYPE` of the column, or if a statement reads the column as a
//! field of a row variable, such as `NEW.n`. A statement that uses the column's table is exempt, because
//! the server analyzes it again after the table has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use rowlock_model::Dialect;
use rowlock_model::sql_text::Token::{self, Symbol};
use rowlock_model::sql_text::{fold, tokenize};

/// The keywords after which a new statement or declaration can begin, as it can after a semicolon.
const BEFORE_STATEMENT: [&str; 5] = ["declare", "begin", "then", "else", "loop"];

/// The keywords that begin a statement which the server analyzes as a whole.
const SQL_COMMANDS: [&str; 7] = [
    "select", "perform", "insert", "update", "delete", "merge", "with",
];

/// A column of a table, a view or a composite type.
#[derive(Debug, Default)]
pub(super) struct Column {
    /// Identifies the column even after it or its table has been renamed.
    pub(super) id: String,
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) name: String,
    pub(super) ty: String,
    /// The modifier of the type, such as the length of a `varchar`.
    pub(super) modifier: String,
}

/// A column whose type has changed.
#[derive(Debug)]
pub(super) struct Change<'a> {
    /// The column as it was before.
    pub(super) column: &'a Column,
    /// Whether the type is the same apart from its modifier.
    keeps_type: bool,
    /// The folded names of the other columns of its table.
    siblings: BTreeSet<String>,
}

/// Returns the columns that have another type `after` than `before`. A column that has been replaced with
/// one of the same name counts too.
pub(super) fn changes<'a>(before: &'a [Column], after: &'a [Column]) -> Vec<Change<'a>> {
    let full_name = |column: &'a Column| (&column.schema, &column.table, &column.name);
    let by_name = BTreeMap::from_iter(after.iter().map(|column| (full_name(column), column)));
    let by_id = BTreeMap::from_iter(after.iter().map(|column| (&column.id, column)));
    let change = |old: &'a Column| {
        let new = by_name.get(&full_name(old)).or(by_id.get(&old.id))?;
        let is_sibling = |other: &&Column| other.table == old.table && other.name != old.name;
        (new.ty != old.ty || new.modifier != old.modifier).then(|| Change {
            column: old,
            keeps_type: new.ty == old.ty,
            siblings: before
                .iter()
                .filter(is_sibling)
                .map(|it| fold(&it.name))
                .collect(),
        })
    };
    before.iter().filter_map(change).collect()
}

/// A PL/pgSQL function.
#[derive(Debug, Default)]
pub(super) struct Function {
    pub(super) id: String,
    /// Changes whenever the function is replaced or altered.
    pub(super) version: String,
    pub(super) name: String,
    pub(super) body: String,
    /// The folded names of its arguments.
    pub(super) arguments: BTreeSet<String>,
    /// The folded names of its arguments' types, and of the tables whose triggers call it. A polymorphic
    /// type is listed as `record`.
    pub(super) given_types: BTreeSet<String>,
    /// The tokens of the body, once they have been needed.
    pub(super) tokens: OnceLock<Option<Vec<Token>>>,
}

impl Function {
    /// Returns the tokens of the body, or `None` if it cannot be split into tokens.
    fn tokens(&self) -> Option<&[Token]> {
        self.tokens
            .get_or_init(|| tokenize(&self.body, Dialect::Postgres))
            .as_deref()
    }

    /// Returns whether the compiled function may keep the old type of a changed column. `tables` are the
    /// folded names of the tables that it reads, also through views and other functions.
    pub(super) fn depends_on(&self, change: &Change<'_>, tables: &BTreeSet<String>) -> bool {
        self.tokens().is_none_or(|tokens| {
            copies_type(tokens, change.column) || self.reads_field(tokens, change, tables)
        })
    }

    /// Returns whether a call may wait for the change inside the function, and then read the column as a
    /// field. A caller that passes a row of the table has locked that table before the call.
    pub(super) fn may_wait_inside(&self, change: &Change<'_>, tables: &BTreeSet<String>) -> bool {
        !self.given_types.contains(&fold(&change.column.table))
            && self
                .tokens()
                .is_none_or(|tokens| self.reads_field(tokens, change, tables))
    }

    /// Returns whether a statement among `tokens` reads the changed column as a field of a variable.
    fn reads_field(
        &self,
        tokens: &[Token],
        change: &Change<'_>,
        tables: &BTreeSet<String>,
    ) -> bool {
        let table = fold(&change.column.table);
        let column = fold(&change.column.name);
        let mentions = |name: &str| tokens.iter().any(|token| is_named(token, name));
        let gets_rows = tables.contains(&table)
            || mentions(&table)
            || mentions("execute")
            || self.given_types.contains(&table)
            || self.given_types.contains("record");
        if change.keeps_type || !gets_rows {
            return false;
        }
        let variables = self.variables(tokens);
        let mentions_column = mentions(&column);
        let is_changed = |is_record: bool, field: &Token| match field.name().map(fold) {
            // A query can give the column another name, as in `SELECT n + 1 AS next INTO r`.
            Some(name) => {
                name == column || (is_record && mentions_column && !change.siblings.contains(&name))
            }
            None => *field == Symbol('*'),
        };
        let ends_statement =
            |token: &Token| *token == Symbol(';') || is_any(token, &BEFORE_STATEMENT);
        tokens
            .split(ends_statement)
            .filter(|statement| !uses_table(statement, &table))
            .flat_map(|statement| fields_read(statement, &variables))
            .any(|(is_record, field)| is_changed(is_record, field))
    }

    /// Returns the name of each variable, with whether it is a `record` that a query can give any fields.
    fn variables(&self, tokens: &[Token]) -> BTreeMap<String, bool> {
        let given = self
            .arguments
            .iter()
            .map(String::as_str)
            .chain(["new", "old"]);
        let mut variables = BTreeMap::from_iter(given.map(|name| (name.to_owned(), false)));
        let mut is_declaring = false;
        for (at, token) in tokens.iter().enumerate() {
            is_declaring = token.is("declare") || (is_declaring && !token.is("begin"));
            let [name, next, ..] = &tokens[at + 1..] else {
                break;
            };
            let is_declared = is_declaring && (token.is("declare") || *token == Symbol(';'));
            // A loop over a cursor declares its own variable, and `$1` is an argument.
            let is_implicit = (token.is("for") && next.is("in")) || *token == Symbol('$');
            if let Some(name) = name.name().filter(|_| is_declared || is_implicit) {
                let is_record = is_any(next, &["record", "in"]);
                *variables.entry(fold(name)).or_default() |= is_record;
            }
        }
        variables
    }
}

/// Returns whether a declaration among `tokens` has `%TYPE` of `column`.
fn copies_type(tokens: &[Token], column: &Column) -> bool {
    let table = fold(&column.table);
    let name = fold(&column.name);
    tokens.windows(5).any(|part| {
        matches!(part, [owner, Symbol('.'), field, Symbol('%'), suffix]
            if is_named(owner, &table) && is_named(field, &name) && suffix.is("type"))
    })
}

pub(super) fn is_named(token: &Token, folded: &str) -> bool {
    token.name().is_some_and(|name| fold(name) == folded)
}

fn is_any(token: &Token, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| token.is(keyword))
}

/// Returns whether `statement` is SQL that reads or writes the table with this folded name.
fn uses_table(statement: &[Token], table: &str) -> bool {
    let is_use = |at: usize| {
        let before_table = is_any(&statement[at], &["from", "join", "update"])
            || (at == 1 && statement[0].is("insert"));
        before_table
            && match &statement[at + 1..] {
                [_, Symbol('.'), name, ..] | [name, ..] => is_named(name, table),
                [] => false,
            }
    };
    statement
        .first()
        .is_some_and(|first| is_any(first, &SQL_COMMANDS))
        && (0..statement.len()).any(is_use)
}

/// Returns the fields of `variables` that a statement reads, each with the value of its variable in that
/// map. The target of an assignment is not read.
fn fields_read<'t>(
    statement: &'t [Token],
    variables: &BTreeMap<String, bool>,
) -> Vec<(bool, &'t Token)> {
    let field_at = |at: usize| {
        let is_record = *variables.get(&fold(statement[at].name()?))?;
        let (field, rest) = match &statement[at + 1..] {
            [Symbol('.'), field, rest @ ..] | [Symbol(')'), Symbol('.'), field, rest @ ..] => {
                (field, rest)
            }
            _ => return None,
        };
        let is_target = match at {
            0 => matches!(rest, [Symbol(':'), Symbol('='), ..] | [Symbol('='), ..]),
            _ => statement[at - 1].is("into"),
        };
        (!is_target).then_some((is_record, field))
    };
    (0..statement.len()).filter_map(field_at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns(id: &str, ty: &str, modifier: &str) -> [Column; 2] {
        let column = |id: &str, name: &str, ty: &str, modifier: &str| Column {
            id: id.to_owned(),
            schema: "public".to_owned(),
            table: "job".to_owned(),
            name: name.to_owned(),
            ty: ty.to_owned(),
            modifier: modifier.to_owned(),
        };
        [column("1", "id", "int", ""), column(id, "n", ty, modifier)]
    }

    /// Returns whether a function with the argument `j` depends on `job.n`, which has become `after`.
    fn is_stale(body: &str, given_type: &str, after: &[Column]) -> bool {
        let function = Function {
            body: body.to_owned(),
            arguments: ["j".to_owned()].into(),
            given_types: [given_type.to_owned()].into(),
            ..Function::default()
        };
        let before = columns("2", "int", "");
        let changes = changes(&before, after);
        changes
            .iter()
            .any(|change| function.depends_on(change, &BTreeSet::new()))
    }

    #[test]
    fn a_function_depends_on_the_fields_that_it_reads_outside_their_table() {
        let after = columns("2", "bigint", "");
        for (statement, expected) in [
            ("RETURN r.n + 1", true),
            ("RETURN (r).n", true),
            ("INSERT INTO log VALUES (r.n)", true),
            ("INSERT INTO log SELECT r.*", true),
            ("SELECT n AS k INTO r FROM job; RETURN r.k", true),
            ("IF EXISTS (SELECT FROM job) THEN RETURN r.n; END IF", true),
            ("RETURN r.id", false),
            ("SELECT id INTO r FROM job WHERE n > 0; RETURN r.id", false),
            ("UPDATE public.job SET n = r.n + 1", false),
            ("RETURN (SELECT t.n FROM job t)", false),
        ] {
            let body =
                format!("DECLARE r record; BEGIN SELECT * INTO r FROM job; {statement}; END");
            assert_eq!(is_stale(&body, "int4", &after), expected, "{statement}");
        }
    }

    #[test]
    fn a_function_depends_only_on_the_rows_that_it_gets() {
        let after = columns("2", "bigint", "");
        for (statement, expected) in [
            ("NEW.n = NEW.n + 1", true),
            ("RETURN j.n", true),
            ("RETURN $1.n", true),
            ("NEW.n := 3", false),
            ("SELECT 3 INTO NEW.n", false),
        ] {
            let body = format!("BEGIN {statement}; END");
            assert_eq!(is_stale(&body, "job", &after), expected, "{statement}");
            assert!(!is_stale(&body, "log", &after), "{statement}");
        }
    }

    #[test]
    fn only_a_declaration_depends_on_the_modifier_of_a_type() {
        let declares = "DECLARE v job.n%TYPE; BEGIN NULL; END";
        assert!(is_stale(declares, "int4", &columns("2", "int", "9")));
        assert!(!is_stale(declares, "int4", &columns("2", "int", "")));
        assert!(!is_stale(
            "BEGIN RETURN j.n; END",
            "job",
            &columns("2", "int", "9")
        ));
    }

    #[test]
    fn a_column_that_is_replaced_with_one_of_another_type_has_changed() {
        assert!(is_stale(
            "BEGIN RETURN j.n; END",
            "job",
            &columns("3", "bigint", "")
        ));
        assert!(!is_stale(
            "BEGIN RETURN j.n; END",
            "job",
            &columns("3", "int", "")
        ));
    }
}
