//! Finds the tables that SQL statements read, and those that they try to write.
//!
//! The names in a statement are looked up in the [definitions](Definition) of the database, and
//! followed through views, routines, triggers, foreign keys and inheritance. The result depends only
//! on the text. A write therefore counts even if it matches no row, fails, is rolled back, or is in a
//! branch of a function that is not taken.
//!
//! The analysis may list too many tables, but never too few. Where it cannot tell what a statement
//! does, it assumes that the statement reads and writes everything.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::definition::{Definition, KeyAction, WriteKinds};
use rowlock_model::inconclusive::QueryCoverage;
use rowlock_model::sql_text::{Statement, TableName, Verb, fold, tokenize};

/// The keywords that a table name directly follows, in a place where that table is read.
const BEFORE_TABLE: [&str; 6] = ["from", "join", "straight_join", "only", "table", "using"];

/// The keywords that end a `FROM` clause, or begin a query that has not reached its own.
const OUTSIDE_FROM: [&str; 7] = [
    "select", "where", "group", "having", "order", "limit", "values",
];

/// The keywords that a command directly follows in the body of a routine.
const BEFORE_COMMAND: [&str; 7] = ["begin", "atomic", "then", "else", "loop", "do", "repeat"];

/// The commands that can change the rows that a query returns, or the meaning of later statements,
/// in a way that the analysis does not follow. `CREATE` is examined separately.
const OPAQUE_COMMANDS: [&str; 7] = [
    "alter", "drop", "rename", "refresh", "import", "load", "attach",
];

/// The words that can come between `CREATE` and `TABLE` or `INDEX`.
const CREATE_MODIFIERS: [&str; 6] = ["global", "local", "temp", "temporary", "unlogged", "unique"];

/// An attempt to write to a table or a view.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    table: TableName,
    kinds: WriteKinds,
    /// The columns that an update may assign, or `None` if it may assign any.
    columns: Option<BTreeSet<String>>,
}

/// The tables that a set of statements reads and tries to write.
#[derive(Clone, Debug)]
pub struct TableAccesses<'a> {
    dialect: Dialect,
    definitions: &'a [Definition],
    /// The names that are read. Like those in `writes`, they need not be in `definitions`, since a
    /// process may create a table.
    reads: BTreeSet<TableName>,
    writes: BTreeSet<Write>,
    /// Whether the statements may access any table.
    is_opaque: bool,
    /// The texts from `definitions` that have been analyzed, so that recursion ends.
    visited: BTreeSet<&'a str>,
    /// The name and the text of each statement that `PREPARE` has defined, and that has not been
    /// analyzed because no `EXECUTE` has that name.
    prepared: Vec<(String, String)>,
    /// The names that follow `EXECUTE`.
    executed: BTreeSet<String>,
}

impl<'a> TableAccesses<'a> {
    /// Starts with no statement, in a database that has these `definitions`.
    pub fn new(dialect: Dialect, definitions: &'a [Definition]) -> TableAccesses<'a> {
        TableAccesses {
            dialect,
            definitions,
            reads: BTreeSet::new(),
            writes: BTreeSet::new(),
            is_opaque: false,
            visited: BTreeSet::new(),
            prepared: Vec::new(),
            executed: BTreeSet::new(),
        }
    }

    /// Adds the accesses of the statements in `sql`.
    pub fn add_sql(&mut self, sql: &str) {
        // The server may split such a text into other tokens.
        self.is_opaque |= tokenize(sql, self.dialect).is_none();
        for statement in Statement::batch(sql, self.dialect) {
            if let Some(prepared) = prepared_by(&statement) {
                self.prepared.push(prepared);
                continue;
            }
            for table in read_tables(&statement) {
                self.add_read(table);
            }
            for at in 0..statement.tokens().len() {
                self.add_call(&statement, at);
                self.add_written_tables(&statement, at);
                self.add_command(&statement, at);
            }
        }
        // Statements are added in any order, so an `EXECUTE` may precede its `PREPARE`.
        while let Some(at) = self
            .prepared
            .iter()
            .position(|(name, _)| self.executed.contains(name))
        {
            let (_, text) = self.prepared.swap_remove(at);
            self.add_sql(&text);
        }
    }

    /// Adds a write to a table by a statement whose text is unknown. `kinds` decides which triggers
    /// and foreign keys it involves.
    pub fn add_table_write(&mut self, table: TableName, kinds: WriteKinds) {
        self.add_write(&Write {
            table,
            kinds,
            columns: None,
        });
    }

    /// Adds a statement of which nothing is known, and which may therefore write any table.
    pub fn add_unknown(&mut self) {
        self.is_opaque = true;
    }

    /// Returns whether the statements that have been added may do more than the analysis can follow, such
    /// as alter a table.
    pub fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    /// Returns whether the statements that have been added may run the routine with this `body`.
    pub fn may_run(&self, body: &str) -> bool {
        self.is_opaque || self.visited.contains(body)
    }

    /// Determines the tables that `query` reads, and whether the statements that have been added try
    /// to write one of them. The caller fills in the fields of the result that describe the property.
    pub fn coverage(&self, query: &str) -> QueryCoverage {
        let mut reader = TableAccesses::new(self.dialect, self.definitions);
        reader.add_sql(query);
        let reads = reader.reads.iter();
        let tables = reads
            .clone()
            .filter(|name| !reader.is_opaque && self.is_table(name));
        let tables = BTreeSet::from_iter(tables.map(|table| table.name.clone()));
        let is_written = |name: &TableName| self.writes.iter().any(|w| w.table.may_equal(name));
        let has_known_write = reads.clone().any(is_written);
        let is_uncertain = reader.is_opaque || (self.is_opaque && !tables.is_empty());
        QueryCoverage {
            tables,
            may_be_written: has_known_write || is_uncertain,
            has_known_write,
            ..QueryCoverage::default()
        }
    }

    fn is_table(&self, name: &TableName) -> bool {
        let mut definitions = self.definitions.iter();
        definitions.any(|found| matches!(found, Definition::Table(table) if table.may_equal(name)))
    }

    /// Adds the accesses of SQL that is stored in the database, or `None` if its text is unknown.
    fn add_stored(&mut self, sql: Option<&'a str>) {
        match sql {
            None => self.add_unknown(),
            Some(sql) if self.visited.insert(sql) => self.add_sql(sql),
            Some(_) => {}
        }
    }

    fn add_read(&mut self, table: TableName) {
        if !self.reads.insert(table.clone()) {
            return;
        }
        for definition in self.definitions {
            match definition {
                Definition::View { name, query } if name.may_equal(&table) => {
                    self.add_stored(query.as_deref());
                }
                Definition::Inheritance { child, parent } if parent.may_equal(&table) => {
                    self.add_read(child.clone());
                }
                _ => {}
            }
        }
    }

    /// Adds the body of the routine that is called at the position `at`, if one is.
    fn add_call(&mut self, statement: &Statement<'_>, at: usize) {
        // MySQL calls a procedure without arguments also without parentheses.
        let is_call =
            statement.is_symbol(statement.name_end(at), '(') || follows(statement, at, &["call"]);
        let Some(called) = is_call.then(|| name_at(statement, at)).flatten() else {
            return;
        };
        for definition in self.definitions {
            if let Definition::Routine { name, body } = definition
                && name.may_equal(&called)
            {
                self.add_stored(body.as_deref());
            }
        }
    }

    /// Adds the writes of the `INSERT`, `UPDATE` or similar command at the position `at`, if there is
    /// one.
    fn add_written_tables(&mut self, statement: &Statement<'_>, at: usize) {
        let verb = statement.keyword(at).map_or(Verb::Other, Verb::of_tag);
        // The keywords also occur in clauses, as in `FOR UPDATE`, `ON DELETE` and `DO UPDATE SET`, and
        // as the names of functions, as in `replace(name, 'a', 'b')`.
        if follows(statement, at, &["for", "key", "on"])
            || statement.is(at + 1, &["set"])
            || (verb != Verb::Update && statement.is_symbol(at + 1, '('))
        {
            return;
        }
        let is_upsert =
            || statement.has_phrase(&["do", "update"]) || statement.has_phrase(&["key", "update"]);
        let kinds = match verb {
            Verb::Insert => WriteKinds {
                updates: is_upsert(),
                ..WriteKinds::INSERT
            },
            Verb::Copy => WriteKinds::INSERT,
            Verb::Update => WriteKinds::UPDATE,
            Verb::Delete | Verb::Truncate => WriteKinds::DELETE,
            Verb::Merge | Verb::Replace => WriteKinds::ALL,
            Verb::Select | Verb::Call | Verb::Other => return,
        };
        self.is_opaque |= match verb {
            // This empties the referencing tables, whatever the actions of their foreign keys are.
            Verb::Truncate => statement.has_phrase(&["cascade"]),
            Verb::Update | Verb::Delete => has_nested_join(statement),
            _ => false,
        };
        for table in statement.targets(at, verb) {
            self.add_write(&Write {
                table,
                kinds,
                columns: (verb == Verb::Update).then(|| assigned_columns(statement, at)),
            });
        }
    }

    /// Adds the effects of the command at the position `at`, if it is one that runs other SQL or
    /// changes the schema.
    fn add_command(&mut self, statement: &Statement<'_>, at: usize) {
        if statement.is(at, &["execute"]) {
            // The name can also be that of a variable with dynamic SQL.
            self.add_unknown();
            self.executed
                .extend(statement.table_at(at + 1).map(|found| found.name));
        }
        if at > 0 && !statement.is_symbol(at - 1, ';') && !follows(statement, at, &BEFORE_COMMAND) {
            return;
        }
        self.is_opaque |= statement.is(at, &OPAQUE_COMMANDS);
        if statement.is(at, &["create"]) {
            self.add_creation(statement, at);
        } else if statement.is(at, &["do"]) && self.dialect == Dialect::Postgres {
            self.is_opaque |= statement.has_phrase(&["language"])
                && !statement.has_phrase(&["language", "plpgsql"]);
            for body in (at..statement.tokens().len()).filter_map(|at| statement.string(at)) {
                self.add_sql(&body);
            }
        }
    }

    /// Adds the `CREATE` command at the position `at`. Many programs start with `CREATE TABLE IF NOT
    /// EXISTS` and `CREATE INDEX IF NOT EXISTS`, which write nothing if the table exists.
    fn add_creation(&mut self, statement: &Statement<'_>, at: usize) {
        let mut kind = at + 1;
        while statement.is(kind, &CREATE_MODIFIERS) {
            kind += 1;
        }
        if statement.is(kind, &["index"]) {
            return;
        }
        let has_condition = statement.is_phrase(kind + 1, &["if", "not", "exists"]);
        let name = statement.table_at(kind + if has_condition { 4 } else { 1 });
        let has_parent =
            statement.has_phrase(&["partition", "of"]) || statement.has_phrase(&["inherits"]);
        match name.filter(|_| statement.is(kind, &["table"])) {
            Some(table) if self.is_table(&table) => {}
            Some(table) if !has_parent => self.add_table_write(table, WriteKinds::NONE),
            _ => self.add_unknown(),
        }
    }

    fn add_write(&mut self, write: &Write) {
        if !self.writes.insert(write.clone()) {
            return;
        }
        self.add_reactions(&write.table, write);
        for definition in self.definitions {
            match definition {
                Definition::View { name, query } if name.may_equal(&write.table) => {
                    self.add_stored(query.as_deref());
                    let query = query.as_deref().unwrap_or_default();
                    for table in Statement::batch(query, self.dialect).flat_map(|q| read_tables(&q))
                    {
                        self.add_table_write(table, write.kinds);
                    }
                }
                Definition::Inheritance { child, parent } if parent.may_equal(&write.table) => {
                    self.add_write(&Write {
                        table: child.clone(),
                        ..write.clone()
                    });
                }
                _ => {}
            }
        }
    }

    /// Adds what the triggers of `table`, and the foreign keys that reference it, do in response to
    /// `write`, which is a write to that table or to one of its partitions.
    fn add_reactions(&mut self, table: &TableName, write: &Write) {
        let mut has_trigger = false;
        for definition in self.definitions {
            match definition {
                Definition::Trigger {
                    table: owner,
                    events,
                    code,
                } if owner.may_equal(table) && events.intersects(write.kinds) => {
                    has_trigger = true;
                    self.add_stored(code.as_deref());
                }
                Definition::Inheritance { child, parent }
                    if child.may_equal(table) && !parent.may_equal(table) =>
                {
                    self.add_reactions(parent, write);
                }
                _ => {}
            }
        }
        // A trigger can assign any column.
        let assigned = write.columns.as_ref().filter(|_| !has_trigger);
        for definition in self.definitions {
            let Definition::ForeignKey {
                child,
                parent,
                parent_columns,
                on_update,
                on_delete,
            } = definition
            else {
                continue;
            };
            if !parent.may_equal(table) {
                continue;
            }
            let may_change_key = write.kinds.updates
                && assigned.is_none_or(|assigned| {
                    let mut key = parent_columns.iter();
                    parent_columns.is_empty() || key.any(|column| assigned.contains(&fold(column)))
                });
            let kinds = WriteKinds {
                inserts: false,
                updates: (may_change_key && *on_update != KeyAction::Check)
                    || (write.kinds.deletes && *on_delete == KeyAction::Set),
                deletes: write.kinds.deletes && *on_delete == KeyAction::Cascade,
            };
            if kinds != WriteKinds::NONE {
                self.add_table_write(child.clone(), kinds);
            }
        }
    }
}

/// Returns whether the token before the position `at` is one of `keywords`.
fn follows(statement: &Statement<'_>, at: usize, keywords: &[&str]) -> bool {
    at > 0 && statement.is(at - 1, keywords)
}

/// Returns the possibly qualified name that begins at the position `at`, unless that is in the middle
/// of a longer name.
fn name_at(statement: &Statement<'_>, at: usize) -> Option<TableName> {
    let is_inner = at > 0 && statement.is_symbol(at - 1, '.');
    statement.table_at(at).filter(|_| !is_inner)
}

/// Returns the name and the text of the statement that PostgreSQL's `PREPARE name AS ...` defines, or
/// `None` for any other command.
fn prepared_by(statement: &Statement<'_>) -> Option<(String, String)> {
    if !statement.is(0, &["prepare"]) {
        return None;
    }
    let body = statement.find(1, &["as"])? + 1..statement.tokens().len();
    Some((statement.table_at(1)?.name, statement.text(body).to_owned()))
}

/// Returns the queries of the `WITH` clauses in a statement. Each has the position of its name, and the
/// positions at which that name certainly hides a table: those after the query, up to the end of the
/// command that the clause belongs to.
fn with_queries(statement: &Statement<'_>) -> Vec<(usize, Range<usize>)> {
    let after_group = |open: usize| statement.clause_end(open + 1, &[]) + 1;
    let mut queries = Vec::new();
    for with in (0..statement.tokens().len()).filter(|at| statement.is(*at, &["with"])) {
        // In `INSERT ... WITH ... RETURNING` and `FOR ... IN WITH ... LOOP`, the clause belongs to a
        // query that ends without a parenthesis.
        let end = statement.clause_end(with, &["conflict", "duplicate", "returning", "loop"]);
        let end = (with..end)
            .find(|at| statement.is_symbol(*at, ';'))
            .unwrap_or(end);
        let mut name = with + 1 + usize::from(statement.is(with + 1, &["recursive"]));
        loop {
            let mut at = name + 1;
            if statement.is_symbol(at, '(') {
                at = after_group(at);
            }
            if !statement.is(at, &["as"]) {
                break;
            }
            while statement.is(at, &["as", "not", "materialized"]) {
                at += 1;
            }
            if !statement.is_symbol(at, '(') {
                break;
            }
            at = after_group(at);
            queries.push((name, at..end));
            if !statement.is_symbol(at, ',') {
                break;
            }
            name = at + 1;
        }
    }
    queries
}

/// Returns the names in a statement that are in a place where a table is read. A column that has the
/// name of a table, as in `SELECT account FROM transfer`, is not among them, nor is a `WITH` query.
pub(crate) fn read_tables(statement: &Statement<'_>) -> Vec<TableName> {
    let queries = with_queries(statement);
    // The texts are compared, because quotes and case can distinguish two names.
    let text = |at: usize| statement.text(at..statement.name_end(at));
    let is_query = |at: usize| {
        let mut visible = queries.iter().filter(|(_, scope)| scope.contains(&at));
        visible.any(|(name, _)| text(*name) == text(at))
    };
    let mut tables = Vec::new();
    // For each level of parentheses, whether the current token is in a `FROM` clause.
    let mut levels = vec![false];
    for at in 0..statement.tokens().len() {
        let outer = levels.last().copied().unwrap_or_default();
        levels.resize(statement.depth(at) + 1, outer);
        let is_in_from = &mut levels[statement.depth(at)];
        let starts_item =
            at > 0 && (statement.is_symbol(at - 1, ',') || statement.is_symbol(at - 1, '('));
        // SQLite accepts a table in place of a subquery, as in `id IN banned`.
        if follows(statement, at, &BEFORE_TABLE)
            || follows(statement, at, &["in"])
            || (*is_in_from && starts_item)
        {
            tables.extend(statement.table_at(at).filter(|_| !is_query(at)));
        }
        if statement.is(at, &["from", "join"]) {
            // `IS DISTINCT FROM` is an operator.
            *is_in_from |= !follows(statement, at, &["distinct"]);
        } else if statement.is(at, &OUTSIDE_FROM) && !follows(statement, at, &["for"]) {
            *is_in_from = false;
        }
    }
    tables
}

/// Returns whether a statement for MySQL has tables in parentheses, as in `UPDATE a JOIN (b, c)`. Any
/// of those can be the target of an `UPDATE` or a `DELETE`.
fn has_nested_join(statement: &Statement<'_>) -> bool {
    let opens_join = |at: usize| {
        statement.is_symbol(at, '(')
            && follows(statement, at, &["update", "from", "join"])
            && !statement.is(at + 1, &["select", "with"])
    };
    matches!(statement.dialect(), Dialect::MySql | Dialect::MariaDb)
        && (0..statement.tokens().len()).any(opens_join)
}

/// Returns the columns that the `UPDATE` at the position `at` may assign. These are the names in its
/// `SET` clause that come before `=`, or can be part of a list of targets, as in `SET (a, b) = ...`.
fn assigned_columns(statement: &Statement<'_>, at: usize) -> BTreeSet<String> {
    let set = statement.clause_end(at, &["set"]);
    let clause = set..statement.clause_end(set, &["where", "returning"]);
    let is_target = |at: &usize| "=:,)[".chars().any(|c| statement.is_symbol(at + 1, c));
    let names = clause
        .filter(is_target)
        .filter_map(|at| statement.tokens()[at].name());
    names.map(fold).collect()
}

#[cfg(test)]
mod tests {
    use Dialect::{MySql, Postgres, Sqlite};
    use KeyAction::{Cascade, Check, Set};

    use super::*;

    const TABLES: [&str; 11] = [
        "account", "charge", "audit", "item", "note", "tag", "plan", "event", "event_1", "event_2",
        "receipt",
    ];

    fn definitions() -> Vec<Definition> {
        let name = |name: &str| TableName::new(Some("public"), name);
        let view = |view: &str, query: &str| Definition::View {
            name: name(view),
            query: Some(query.into()),
        };
        let routine = |routine: &str, body: Option<&str>| Definition::Routine {
            name: name(routine),
            body: body.map(Into::into),
        };
        let key = |child: &str, parent: &str, on_update, on_delete| Definition::ForeignKey {
            child: name(child),
            parent: name(parent),
            parent_columns: vec!["ID".into()],
            on_update,
            on_delete,
        };
        let partition = |child: &str| Definition::Inheritance {
            child: name(child),
            parent: name("event"),
        };
        let mut all = Vec::from(TABLES.map(|table| Definition::Table(name(table))));
        all.extend([
            view("big", "SELECT * FROM charge WHERE amount > 9"),
            view("bigger", "SELECT * FROM big"),
            routine("total", Some("SELECT sum(amount) FROM bigger")),
            routine(
                "log",
                Some("BEGIN IF a THEN INSERT INTO audit SELECT log(); END IF; END"),
            ),
            routine("dynamic", Some("BEGIN EXECUTE 'SELECT ' || a; END")),
            routine("native", None),
            Definition::Trigger {
                table: name("charge"),
                events: WriteKinds::UPDATE,
                code: Some("public.log()".into()),
            },
            key("item", "account", Cascade, Cascade),
            key("note", "account", Check, Set),
            key("tag", "item", Check, Cascade),
            key("account", "plan", Check, Check),
            key("receipt", "event", Check, Cascade),
            partition("event_1"),
            partition("event_2"),
        ]);
        all
    }

    /// Returns the tables for which `sql` exercises a query of that table, or `*` for all.
    fn written(dialect: Dialect, sql: &str) -> String {
        let definitions = definitions();
        let mut accesses = TableAccesses::new(dialect, &definitions);
        accesses.add_sql(sql);
        let is_written = |table: &&str| {
            accesses
                .coverage(&format!("TABLE public.{table}"))
                .may_be_written
        };
        let tables = Vec::from_iter(TABLES.into_iter().filter(is_written));
        if tables == TABLES {
            "*".to_owned()
        } else {
            tables.join(" ")
        }
    }

    #[track_caller]
    fn assert_written(dialect: Dialect, table: &[(&str, &str)]) {
        for (sql, expected) in table {
            assert_eq!(written(dialect, sql), *expected, "{sql}");
        }
    }

    #[test]
    fn a_table_that_is_only_read_locked_or_mentioned_is_not_written() {
        assert_written(
            Postgres,
            &[
                ("SELECT * FROM charge FOR UPDATE OF charge", ""),
                ("LOCK TABLE charge", ""),
                ("PREPARE p (int) AS INSERT INTO charge VALUES ($1)", ""),
                ("INSERT INTO plan SELECT * FROM charge", "plan"),
                (
                    "UPDATE plan SET charge = 'DELETE FROM audit' FROM tag, item",
                    "plan",
                ),
                ("DELETE FROM plan USING charge", "plan"),
                ("INSERT INTO archive.charge VALUES (1)", ""),
                (
                    "INSERT INTO plan VALUES (1) ON CONFLICT DO UPDATE SET a = 1, charge = 2",
                    "plan",
                ),
                ("COPY charge TO STDOUT", ""),
                (
                    "CREATE TABLE IF NOT EXISTS charge (a int); CREATE UNIQUE INDEX i ON charge (a)",
                    "",
                ),
            ],
        );
        assert_written(
            MySql,
            &[
                (
                    "INSERT INTO plan VALUES (1) ON DUPLICATE KEY UPDATE a = 1, charge = 2",
                    "plan",
                ),
                ("DELETE p FROM plan p JOIN charge c", "plan"),
            ],
        );
    }

    #[test]
    fn a_write_is_followed_through_views_routines_and_triggers() {
        assert_written(
            Postgres,
            &[
                ("INSERT INTO bigger VALUES (1)", "charge"),
                ("UPDATE ONLY \"charge\" SET amount = 1", "charge audit"),
                (
                    "INSERT INTO charge VALUES (1) ON CONFLICT DO UPDATE SET a = 1",
                    "charge audit",
                ),
                (
                    "WITH gone AS (DELETE FROM plan RETURNING *) SELECT log()",
                    "audit plan",
                ),
                ("SELECT total()", ""),
                ("DO $$ BEGIN PERFORM log(); END $$", "audit"),
                ("COPY charge FROM STDIN", "charge"),
            ],
        );
        assert_written(
            MySql,
            &[("CALL log", "audit"), ("REPLACE plan SET a = 1", "plan")],
        );
        assert_written(
            Sqlite,
            &[("INSERT OR REPLACE INTO item VALUES (1)", "item tag")],
        );
    }

    #[test]
    fn a_foreign_key_writes_only_for_the_changes_that_it_cascades() {
        assert_written(
            Postgres,
            &[
                ("INSERT INTO account VALUES (1)", "account"),
                ("UPDATE account SET name = 'a' WHERE id = 1", "account"),
                ("UPDATE account SET id = 2", "account item"),
                ("UPDATE account SET (name, id) = ('a', 2)", "account item"),
                ("DELETE FROM account", "account item note tag"),
                ("DELETE FROM plan", "plan"),
            ],
        );
    }

    #[test]
    fn a_partition_is_written_with_its_parent_but_not_with_its_sibling() {
        assert_written(
            Postgres,
            &[
                ("INSERT INTO event VALUES (1)", "event event_1 event_2"),
                ("INSERT INTO event_1 VALUES (1)", "event event_1"),
                ("DELETE FROM event_2", "event event_2 receipt"),
            ],
        );
    }

    #[test]
    fn a_statement_that_cannot_be_followed_may_write_any_table() {
        for sql in [
            "SELECT native()",
            "SELECT dynamic()",
            "ALTER TABLE plan RENAME TO charge",
            "CREATE OR REPLACE FUNCTION total() RETURNS int AS 'SELECT 1'",
            "CREATE TABLE event_3 PARTITION OF event DEFAULT",
            "TRUNCATE plan CASCADE",
            "DO $$ BEGIN DROP TABLE plan; END $$",
            "DO $$ pass $$ LANGUAGE plpython3u",
        ] {
            assert_eq!(written(Postgres, sql), "*", "{sql}");
        }
        assert_eq!(
            written(MySql, "UPDATE plan JOIN (tag, note) SET tag.a = 1"),
            "*"
        );
    }

    #[test]
    fn a_query_reads_the_tables_behind_its_names() {
        let definitions = definitions();
        let accesses = TableAccesses::new(Postgres, &definitions);
        for (query, expected) in [
            (
                "SELECT account, (plan) FROM charge GROUP BY item, tag",
                "charge",
            ),
            (
                "SELECT 1 FROM (plan p JOIN ONLY tag t ON p.a = t.a), item",
                "item plan tag",
            ),
            (
                "SELECT 1 FROM (SELECT a, tag FROM plan WHERE a) p, item",
                "item plan",
            ),
            (
                "SELECT 1 FROM plan WHERE EXISTS (SELECT FROM public.bigger)",
                "charge plan",
            ),
            ("SELECT 1 WHERE total() > 1", "charge"),
            ("SELECT * FROM event", "event event_1 event_2"),
            ("SELECT * FROM pg_locks, information_schema.plan", ""),
            ("SELECT native() FROM plan", ""),
            ("WITH tag AS (TABLE plan) SELECT * FROM tag", "plan"),
            ("WITH tag AS (TABLE tag) SELECT * FROM tag", "tag"),
            ("WITH tag AS (TABLE plan) TABLE public.tag", "plan tag"),
            (
                "WITH tag (a) AS (TABLE plan), item AS MATERIALIZED (TABLE tag) TABLE item",
                "plan",
            ),
            (
                "SELECT 1 FROM (WITH tag AS (TABLE plan) TABLE tag) t, tag",
                "plan tag",
            ),
            ("WITH tag AS (", ""),
        ] {
            let tables = Vec::from_iter(accesses.coverage(query).tables);
            assert_eq!(tables.join(" "), expected, "{query}");
        }
    }

    #[test]
    fn a_write_that_is_only_assumed_gets_a_note() {
        let definitions = definitions();
        for (sql, query, notes) in [
            ("ALTER TABLE tag ADD a int", "TABLE plan", 1),
            (
                "ALTER TABLE tag ADD a int; DELETE FROM plan",
                "TABLE plan",
                0,
            ),
            ("ALTER TABLE tag ADD a int", "TABLE pg_locks", 0),
            ("EXECUTE p; PREPARE p AS DELETE FROM plan", "TABLE plan", 0),
            ("EXECUTE q; PREPARE p AS DELETE FROM plan", "TABLE plan", 1),
            ("DELETE FROM tag", "SELECT native() FROM plan", 1),
            ("DELETE FROM plan", "SELECT native() FROM plan", 0),
        ] {
            let mut accesses = TableAccesses::new(Postgres, &definitions);
            accesses.add_sql(sql);
            let mut facts = crate::PropertyFacts::default();
            facts.queries.push(accesses.coverage(query));
            assert_eq!(facts.vacuity(), None, "{sql}; {query}");
            assert_eq!(facts.notes().len(), notes, "{sql}; {query}");
            facts.events.push("mail".to_owned());
            assert_eq!(facts.notes(), []);
        }
    }

    #[test]
    fn a_table_that_a_process_creates_counts_as_written() {
        let definitions = definitions();
        let mut accesses = TableAccesses::new(Postgres, &definitions);
        accesses.add_sql("CREATE TABLE copy AS SELECT * FROM plan");
        assert!(accesses.coverage("TABLE plan").is_unwritten());
        assert!(accesses.coverage("SELECT FROM plan, copy").may_be_written);
    }

    #[test]
    fn a_trigger_of_sqlite_runs_its_body_for_its_event() {
        let sql = "CREATE TRIGGER t AFTER UPDATE OF a, tag ON plan BEGIN DELETE FROM audit; END";
        let mut definitions = definitions();
        definitions.extend(Definition::from_sqlite_schema("trigger", "plan", sql));
        let mut accesses = TableAccesses::new(Sqlite, &definitions);
        accesses.add_sql("INSERT INTO plan VALUES (1)");
        assert!(accesses.coverage("SELECT * FROM audit").is_unwritten());
        accesses.add_sql("UPDATE plan SET a = 1");
        assert!(accesses.coverage("SELECT * FROM audit").may_be_written);
        assert!(accesses.coverage("SELECT * FROM tag").is_unwritten());
    }
}
