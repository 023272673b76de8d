//! Recognizes an undo script that Rowlock would take for a migration.
//!
//! Tools and teams mark such scripts in many ways, so no list of markers and file names is complete.
//! Their effect is always the same, however: one version creates an object and drops it again. A migration
//! may do that with a temporary helper too, but it then uses the helper in between. The statements are
//! not parsed, so a statement counts as a use if it may be one.
//!
//! An undo script that drops nothing is recognized if it has a heading such as `-- Down`, or if it replaces
//! a function that the same version has defined and has not used.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use rowlock_model::sql_text::{Statement, TableName, Token, Verb, fold};
use rowlock_model::{Dialect, mysql_script, psql_script};

use super::LoadError;
use super::migrations::{UNDO_WORDS, name_words};
use crate::source::Source;

/// The kinds of objects that follow `CREATE` or `DROP`. The first of them in a statement decides.
const OBJECT_TYPES: [&str; 10] = [
    "table",
    "index",
    "trigger",
    "view",
    "function",
    "procedure",
    "policy",
    "rule",
    "type",
    "event",
];

/// The words that begin the definition of a constraint or an index in `ALTER TABLE ... ADD`.
const CONSTRAINT_TYPES: [&str; 9] = [
    "unique", "primary", "foreign", "check", "exclude", "index", "key", "fulltext", "spatial",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Table,
    Column,
    /// An index or a constraint. MySQL lets the same object be created as one and dropped as the other.
    Key,
    Trigger,
}

/// An object that a statement creates or drops.
struct Object {
    kind: Kind,
    /// The name in lowercase. That of a primary key without a name is `primary` on MySQL.
    name: String,
    /// The table to which it belongs, or the table itself, if the statement names it.
    table: Option<TableName>,
}

impl Object {
    fn may_equal(&self, other: &Object) -> bool {
        let mut tables = self.table.iter().zip(&other.table);
        self.kind == other.kind && self.name == other.name && tables.all(|(a, b)| a.may_equal(b))
    }

    fn is_on(&self, table: &str) -> bool {
        self.table.as_ref().is_some_and(|it| it.name == table)
    }
}

/// An object that the current version has created.
struct Created {
    object: Object,
    is_used: bool,
    /// Whether it is an index of MySQL that is not unique, and so may stand in for that of a foreign key.
    may_stand_in: bool,
}

/// The definition of a function or a procedure.
struct Routine {
    name: String,
    /// The tokens from its name to the end of its parameters, which tell it from others with that name.
    signature: Vec<Token>,
    sql: String,
}

impl Routine {
    fn defined_by(statement: &Statement<'_>) -> Option<Routine> {
        let type_at = statement.find(1, &OBJECT_TYPES)?;
        if !statement.is(0, &["create"]) || !statement.is(type_at, &["function", "procedure"]) {
            return None;
        }
        // `CREATE CAST ... WITH FUNCTION` only names a function.
        if statement.is(1, &["cast"]) {
            return None;
        }
        let tokens = statement.tokens();
        let name_at = skip_modifiers(statement, type_at + 1);
        let parameters = statement.list(statement.name_end(name_at) + 1);
        let end = parameters
            .last()
            .map_or(statement.name_end(name_at), |last| last.end);
        Some(Routine {
            name: statement.table_at(name_at)?.name,
            signature: tokens.get(name_at..end)?.to_vec(),
            sql: statement.text(name_at..tokens.len()).to_owned(),
        })
    }
}

/// What the statements so far of one version have done.
#[derive(Default)]
struct Version {
    created: Vec<Created>,
    /// The names in the definition of each function, procedure and view that this version has created.
    bodies: BTreeMap<String, BTreeSet<String>>,
    /// The functions and procedures that this version has defined and cannot have used yet.
    unused_routines: Vec<Routine>,
    /// Whether the file is the output of `mysqldump`, which has tables as placeholders for views.
    has_placeholders: bool,
}

/// Checks the `files` of one version, which run in this order.
///
/// # Errors
/// Fails if the files seem to contain an undo script.
pub(super) fn check(files: &[Source], dialect: Dialect) -> Result<(), LoadError> {
    let mut version = Version::default();
    for file in files {
        let sql = match dialect {
            Dialect::Postgres => psql_script::translate_concurrent(&file.text),
            Dialect::MySql | Dialect::MariaDb => {
                let script = mysql_script::translate(&file.text);
                version.has_placeholders = script.is_dump;
                psql_script::Translation::verbatim(&script.sql)
            }
            Dialect::Sqlite => psql_script::Translation::verbatim(&file.text),
        };
        let mut previous_end = 0;
        for statement in Statement::batch(&sql.sql, dialect) {
            let bytes = statement.bytes(0..statement.tokens().len());
            let has_heading =
                previous_end > 0 && has_undo_heading(&sql.sql[previous_end..bytes.start]);
            previous_end = bytes.end;
            let replaced = version.replace_routine(&statement);
            let mut dropped = version.apply(&statement).into_iter();
            let evidence = if let Some(found) = dropped.find(|it| has_heading || !it.is_used) {
                let name = found.object.name;
                format!("drops `{name}`, which the same version has created")
            } else if let Some(name) = replaced {
                format!("replaces `{name}`, which the same version has defined")
            } else if has_heading && !statement.is(0, &["rollback", "commit", "end"]) {
                "follows a heading such as `-- Down`".to_owned()
            } else {
                continue;
            };
            let line = file.position(sql.source_offset(bytes.start)).line;
            let message = format!(
                "line {line} {evidence}, so this looks like an undo script, and that must not run; \
                 move it into a file whose name ends in `.down.sql`, or let your tool run the \
                 migrations with `rowlock run --setup-command` or the key `setup_command`"
            );
            return Err(LoadError::new(Path::new(&*file.path), message));
        }
    }
    Ok(())
}

/// Returns whether the comments between two statements have a heading such as `-- Down` or `-- UNDO script`.
/// A heading does not count if the comments continue with SQL, because the undo script is then commented out.
fn has_undo_heading(comments: &str) -> bool {
    let is_undo = |word: &String| UNDO_WORDS.contains(&word.as_str());
    let is_filler = |word: &String| ["migrate", "migration", "script"].contains(&word.as_str());
    let is_sql = |line: &str| line.trim_end_matches([' ', '\t', '*', '/']).ends_with(';');
    let after_sql = comments.lines().rev().take_while(|line| !is_sql(line));
    after_sql.map(name_words).any(|words| {
        words.iter().any(is_undo) && words.iter().all(|word| is_undo(word) || is_filler(word))
    })
}

impl Version {
    /// Records which functions and procedures a statement defines or may use. Returns the name of an unused
    /// one to which it gives another definition.
    fn replace_routine(&mut self, statement: &Statement<'_>) -> Option<String> {
        let defined = Routine::defined_by(statement);
        match statement.keyword(0) {
            Some(
                "drop" | "comment" | "grant" | "revoke" | "begin" | "start" | "commit" | "set",
            ) => {}
            Some("create" | "alter") => {
                let mut names = self.names(statement);
                if let Some(routine) = &defined {
                    names.remove(&routine.name);
                }
                self.unused_routines.retain(|it| !names.contains(&it.name));
            }
            // A write can run any function through a trigger.
            _ => self.unused_routines.clear(),
        }
        let defined = defined?;
        let mut unused = self.unused_routines.iter();
        if unused.any(|it| it.signature == defined.signature && it.sql != defined.sql) {
            return Some(defined.name);
        }
        self.unused_routines.push(defined);
        None
    }

    /// Records what a statement does. Returns those of this version's objects that it drops.
    fn apply(&mut self, statement: &Statement<'_>) -> Vec<Created> {
        match statement.keyword(0) {
            Some("create") => self.create(statement),
            Some("drop") => return self.drop_listed(statement),
            Some("alter") => return self.alter(statement),
            Some("do") => return self.run_block(statement),
            Some("rename") => {
                let names = self.names(statement);
                self.created
                    .retain(|it| !names.iter().any(|name| it.object.is_on(name)));
            }
            // These run SQL that is not visible here.
            Some("call" | "execute") => self.use_where(|_| true),
            Some("comment" | "grant" | "revoke" | "analyze") => {}
            _ => self.use_named(statement),
        }
        Vec::new()
    }

    /// Applies the statements of a `DO` block, whatever their conditions are.
    fn run_block(&mut self, block: &Statement<'_>) -> Vec<Created> {
        let body = (0..block.tokens().len()).find_map(|at| block.string(at));
        let body = body.unwrap_or_default();
        let mut dropped = Vec::new();
        for part in Statement::batch(&body, block.dialect()) {
            // A command follows the keywords of PL/pgSQL, as in `BEGIN IF ... THEN ALTER TABLE`.
            let command = part.find(0, &["create", "alter", "drop"]);
            let command = command.map(|at| part.text(at..part.tokens().len()));
            match command.and_then(|sql| Statement::parse(sql, block.dialect())) {
                Some(command) => dropped.extend(self.apply(&command)),
                None => self.use_named(&part),
            }
        }
        dropped
    }

    fn create(&mut self, statement: &Statement<'_>) {
        let Some(type_at) = statement.find(1, &OBJECT_TYPES) else {
            return;
        };
        let name_at = skip_modifiers(statement, type_at + 1);
        let on = statement.find(type_at, &["on"]);
        let table_at = on.map(|on| skip_modifiers(statement, on + 1));
        let table = table_at.and_then(|at| statement.table_at(at));
        let Some(named) = statement.table_at(name_at) else {
            return;
        };
        match statement.keyword(type_at) {
            Some("table") => {
                if statement.has_phrase(&["select"]) || statement.has_phrase(&["like"]) {
                    self.use_named(statement);
                }
                let is_temporary = (1..type_at).any(|at| statement.is(at, &["temp", "temporary"]));
                if !is_temporary && !self.has_placeholders {
                    self.add(Kind::Table, named.name.clone(), Some(named), false);
                }
            }
            Some("index") => {
                let name = match table.as_ref().filter(|_| on == Some(name_at)) {
                    Some(table) => default_name(statement, name_at, table, "idx"),
                    None => named.name,
                };
                let may_stand_in = is_mysql(statement) && !statement.is(1, &["unique"]);
                self.add(Kind::Key, name, table, may_stand_in);
            }
            Some("trigger") => self.add(Kind::Trigger, named.name, table, false),
            Some("view" | "function" | "procedure") => {
                let names = self.names(statement);
                self.bodies.insert(named.name, names);
            }
            _ => {}
        }
    }

    /// Applies a statement such as `DROP INDEX a, b`.
    fn drop_listed(&mut self, statement: &Statement<'_>) -> Vec<Created> {
        let kind = match statement.keyword(1) {
            Some("table") => Kind::Table,
            Some("index") => Kind::Key,
            Some("trigger") => Kind::Trigger,
            _ => return Vec::new(),
        };
        let on = statement.find(2, &["on"]);
        let mut dropped = Vec::new();
        for item in statement.list(skip_modifiers(statement, 2)) {
            let Some(named) = statement.table_at(item.start) else {
                continue;
            };
            let name = named.name.clone();
            let table = match kind {
                Kind::Table => Some(named),
                _ => on.and_then(|on| statement.table_at(on + 1)),
            };
            dropped.extend(self.remove(&Object { kind, name, table }));
        }
        dropped
    }

    fn alter(&mut self, statement: &Statement<'_>) -> Vec<Created> {
        let name_at = skip_modifiers(statement, 2);
        let Some(named) = statement.table_at(name_at) else {
            return Vec::new();
        };
        if !statement.is(1, &["table"]) {
            // `ALTER INDEX` and `ALTER TRIGGER` can rename the object.
            self.created.retain(|it| it.object.name != named.name);
            return Vec::new();
        }
        let mut dropped: Vec<Created> = Vec::new();
        let mut drops_older_column = false;
        // The servers apply the `DROP` clauses of a statement before its other clauses.
        let mut actions = statement.list(statement.name_end(name_at));
        actions.sort_by_key(|action| !statement.is(action.start, &["drop"]));
        for action in actions {
            let has = |keyword: &str| action.clone().any(|at| statement.is(at, &[keyword]));
            let mentioned = action.clone().filter_map(|at| name(statement, at));
            let mentioned = BTreeSet::from_iter(mentioned);
            match statement.keyword(action.start) {
                Some("add") if has("using") && has("index") && !is_mysql(statement) => {
                    // The constraint takes over an index, and gives it its own name.
                    self.created
                        .retain(|it| !mentioned.contains(&it.object.name));
                    self.add_by_action(statement, action.clone(), &named);
                }
                Some("add") => self.add_by_action(statement, action.clone(), &named),
                Some("drop") => {
                    let object = dropped_by_action(statement, action.start, &named);
                    let is_column = object.as_ref().is_some_and(|it| it.kind == Kind::Column);
                    let found = object.and_then(|object| self.remove(&object));
                    drops_older_column |= is_column && found.is_none();
                    dropped.extend(found);
                }
                Some("rename") if statement.is(action.start + 1, &["to", "as"]) => {
                    self.created.retain(|it| !it.object.is_on(&named.name));
                }
                Some("rename" | "change") => {
                    self.created
                        .retain(|it| !mentioned.contains(&it.object.name));
                }
                // A constraint saves the scan with which these check the rows.
                Some("alter") if has("set") && has("null") => {
                    self.use_where(|it| it.kind == Kind::Key && it.is_on(&named.name));
                }
                Some("attach" | "exchange") => self.use_named(statement),
                Some("alter") if has("using") => self.use_where(|it| mentioned.contains(&it.name)),
                _ => {}
            }
        }
        // An undo script does not drop a column of an earlier version, so this statement is not part of one.
        for created in &mut dropped {
            created.is_used |= drops_older_column;
        }
        dropped
    }

    /// Records the object of the `ADD` in an `ALTER TABLE`. `action` are the positions of that clause.
    fn add_by_action(
        &mut self,
        statement: &Statement<'_>,
        action: Range<usize>,
        table: &TableName,
    ) {
        let at = action.start + 1;
        let is_named_key = |at: usize| {
            let is_key = statement.is(at, &["index", "key"]) && !statement.is(at - 1, &["primary"]);
            is_key && is_mysql(statement)
        };
        let (kind, found) = if statement.is(at, &["constraint"]) {
            (Kind::Key, name(statement, at + 1))
        } else if statement.is(at, &["primary"]) && is_mysql(statement) {
            (Kind::Key, Some("primary".to_owned()))
        } else if statement.is(at, &CONSTRAINT_TYPES) && is_mysql(statement) {
            // An index without a name is named after its first column.
            let is_name = |at: &usize| !is_named_key(*at) && name(statement, *at).is_some();
            let name_at = (at + 1..action.end).find(is_name);
            (Kind::Key, name_at.and_then(|at| name(statement, at)))
        } else if statement.is(at, &["primary"]) {
            (Kind::Key, Some(format!("{}_pkey", table.name)))
        } else if statement.is(at, &["unique"]) {
            (Kind::Key, Some(default_name(statement, at, table, "key")))
        } else if statement.is(at, &["foreign"]) {
            (Kind::Key, Some(default_name(statement, at, table, "fkey")))
        } else if statement.is(at, &["check"]) {
            // The server names it after the table and the only column that it reads.
            let column = name(statement, at + 2).unwrap_or_default();
            (Kind::Key, Some(format!("{}_{column}_check", table.name)))
        } else {
            (Kind::Column, name(statement, skip_modifiers(statement, at)))
        };
        if let Some(name) = found {
            self.add(kind, name, Some(table.clone()), is_named_key(at));
        }
    }

    fn add(&mut self, kind: Kind, name: String, table: Option<TableName>, may_stand_in: bool) {
        self.created.push(Created {
            object: Object { kind, name, table },
            is_used: false,
            may_stand_in,
        });
    }

    /// Records that an object is dropped. Returns it if this version has created it.
    fn remove(&mut self, dropped: &Object) -> Option<Created> {
        let mut all = self.created.iter();
        let at = all.rposition(|it| it.object.may_equal(dropped));
        let found = at.map(|at| self.created.remove(at));
        let table = dropped.table.as_ref().map_or("", |table| &table.name);
        match dropped.kind {
            Kind::Table => self.created.retain(|it| !it.object.is_on(table)),
            Kind::Key if found.is_none() => {
                for other in &mut self.created {
                    other.is_used |= other.may_stand_in && other.object.is_on(table);
                }
            }
            _ => {}
        }
        found
    }

    /// Records the objects that a query or a write may use.
    fn use_named(&mut self, statement: &Statement<'_>) {
        let names = self.names(statement);
        let has = |keyword: &str| statement.has_phrase(&[keyword]);
        // A migration that adds an index and a few rows has not needed the index for them.
        let only_adds_rows = statement.verb() == Verb::Insert
            && !["select", "conflict", "duplicate", "ignore", "replace"]
                .into_iter()
                .any(has);
        self.use_where(|object| {
            let is_on_named = names.iter().any(|name| object.is_on(name));
            match object.kind {
                Kind::Table | Kind::Trigger => is_on_named,
                Kind::Column => is_on_named && names.contains(&object.name),
                Kind::Key => names.contains(&object.name) || (is_on_named && !only_adds_rows),
            }
        });
    }

    fn use_where(&mut self, is_used: impl Fn(&Object) -> bool) {
        for created in &mut self.created {
            created.is_used = created.is_used || is_used(&created.object);
        }
    }

    /// Returns the names in a statement, with those in its strings, which may be SQL, and those in the
    /// functions and views that it uses.
    fn names(&self, statement: &Statement<'_>) -> BTreeSet<String> {
        let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
        let has_only_data = statement.verb().is_write();
        let mut names = BTreeSet::new();
        for at in 0..statement.tokens().len() {
            names.extend(name(statement, at));
            if !has_only_data && let Some(text) = statement.string(at) {
                names.extend(text.split(|c| !is_in_name(c)).map(fold));
            }
        }
        let bodies = self.bodies.iter().filter(|(name, _)| names.contains(*name));
        let indirect = Vec::from_iter(bodies.flat_map(|(_, body)| body).cloned());
        names.extend(indirect);
        names
    }
}

/// Returns the object of the `DROP` at the position `drop` of an `ALTER TABLE`.
fn dropped_by_action(statement: &Statement<'_>, drop: usize, table: &TableName) -> Option<Object> {
    let (kind, name_at) = match statement.keyword(drop + 1) {
        Some("primary") => (Kind::Key, drop + 1),
        Some("foreign") => (Kind::Key, drop + 3),
        Some("constraint") => (Kind::Key, drop + 2),
        Some("index" | "key" | "check") if is_mysql(statement) => (Kind::Key, drop + 2),
        _ => (Kind::Column, drop + 1),
    };
    Some(Object {
        kind,
        name: name(statement, skip_modifiers(statement, name_at))?,
        table: Some(table.clone()),
    })
}

/// Returns the name that PostgreSQL gives to an index or a constraint on the next list of columns after
/// the position `from`, such as `job_key_idx`.
fn default_name(statement: &Statement<'_>, from: usize, table: &TableName, suffix: &str) -> String {
    let list = (from..statement.tokens().len()).find(|at| statement.is_symbol(*at, '('));
    let columns = list.map(|at| statement.list(at + 1)).unwrap_or_default();
    let columns = columns.iter().filter_map(|it| name(statement, it.start));
    let columns = Vec::from_iter(columns).join("_");
    format!("{}_{columns}_{suffix}", table.name)
}

/// Returns the first position from `at` on that has no word such as those of `IF NOT EXISTS`.
fn skip_modifiers(statement: &Statement<'_>, mut at: usize) -> usize {
    let modifiers = ["concurrently", "if", "not", "exists", "only", "column"];
    while statement.is(at, &modifiers) {
        at += 1;
    }
    at
}

fn name(statement: &Statement<'_>, at: usize) -> Option<String> {
    statement.tokens().get(at).and_then(Token::name).map(fold)
}

fn is_mysql(statement: &Statement<'_>) -> bool {
    matches!(statement.dialect(), Dialect::MySql | Dialect::MariaDb)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks each line of `cases`: a migration, ` =>`, and the object that shows it to be an undo script.
    fn assert_cases(dialect: Dialect, cases: &str) {
        for line in cases.lines() {
            let (sql, expected) = line.rsplit_once(" =>").unwrap();
            let result = check(&[Source::new("1.sql", sql)], dialect);
            let message = result.err().map(|error| error.message).unwrap_or_default();
            let object = message.split('`').nth(1).unwrap_or_default();
            assert_eq!(object, expected.trim(), "{sql}");
        }
    }

    #[test]
    fn an_object_that_is_dropped_without_a_use_shows_an_undo_script() {
        assert_cases(
            Dialect::Postgres,
            r#"CREATE TABLE s.t (a int); ALTER TABLE s.t ADD b int; DROP TABLE IF EXISTS u, t => t
            ALTER TABLE t ADD COLUMN IF NOT EXISTS c int, ADD key int; ALTER TABLE t DROP key => key
            CREATE UNIQUE INDEX CONCURRENTLY "I" ON t (a); DROP INDEX public."I" => i
            CREATE INDEX ON t (a, b); INSERT INTO t VALUES (1); DROP INDEX t_a_b_idx => t_a_b_idx
            ALTER TABLE t ADD UNIQUE (a); UPDATE u SET a = 1; ALTER TABLE t DROP CONSTRAINT t_a_key => t_a_key
            ALTER TABLE t ADD CONSTRAINT c CHECK (a > 0) NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT c; ALTER TABLE t DROP CONSTRAINT IF EXISTS c => c
            CREATE TRIGGER g AFTER UPDATE OF a ON t EXECUTE FUNCTION f(); DROP TRIGGER g ON t => g
            DO $$ BEGIN IF true THEN ALTER TABLE t ADD c int; END IF; END $$; ALTER TABLE t DROP c => c
            DROP INDEX i; CREATE UNIQUE INDEX i ON t (a); DROP INDEX i; CREATE INDEX i ON t (a) => i
            CREATE INDEX i ON t (a); UPDATE t SET a = 1; /* DOWN */ DROP INDEX i => i"#,
        );
        assert_cases(
            Dialect::MySql,
            "ALTER TABLE t ADD UNIQUE KEY `k` (a); DROP INDEX k ON t => k
            ALTER TABLE t ADD UNIQUE (a); ALTER TABLE t DROP INDEX a => a
            ALTER TABLE t ADD PRIMARY KEY (a); ALTER TABLE t DROP PRIMARY KEY => primary
            ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES u (a); ALTER TABLE t DROP FOREIGN KEY f => f
            CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1; DROP TRIGGER g => g",
        );
    }

    #[test]
    fn an_undo_script_that_drops_nothing_is_recognized() {
        assert_cases(
            Dialect::Postgres,
            "CREATE OR REPLACE FUNCTION f(a int) RETURNS int AS 'SELECT 2'; CREATE OR REPLACE FUNCTION f(a int) RETURNS int AS 'SELECT 1' => f
            CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; DROP FUNCTION f; CREATE FUNCTION f() RETURNS bigint AS 'SELECT 1' => f
            ALTER TABLE t ALTER a SET NOT NULL; /* Down */ ALTER TABLE t ALTER a DROP NOT NULL => -- Down
            CREATE FUNCTION f(a int) RETURNS int AS 'SELECT 2'; CREATE FUNCTION f(a text) RETURNS int AS 'SELECT 1' =>
            CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; UPDATE t SET a = 1; CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 1' =>
            CREATE FUNCTION f() RETURNS int AS 'SELECT 2'; CREATE VIEW v AS SELECT f(); CREATE OR REPLACE FUNCTION f() RETURNS int AS 'SELECT 1' =>
            CREATE FUNCTION f(text) RETURNS mood AS 'SELECT NULL'; CREATE CAST (text AS mood) WITH FUNCTION f(text) =>
            BEGIN; UPDATE t SET a = 1; /* Rollback */ ROLLBACK =>",
        );
        for comment in ["-- Undo:\n-- DROP TABLE t;", "/* Undo:\nDROP TABLE t; */"] {
            let sql = format!("CREATE TABLE t (a int);\n{comment}\nCREATE TABLE u (a int);");
            assert!(check(&[Source::new("1.sql", sql.as_str())], Dialect::Postgres).is_ok());
        }
    }

    #[test]
    fn a_helper_that_is_used_may_be_dropped() {
        assert_cases(
            Dialect::Postgres,
            "CREATE TABLE h AS SELECT * FROM t; CREATE INDEX ON h (a); INSERT INTO u SELECT * FROM h; DROP TABLE h =>
            CREATE TABLE n (a int); ALTER TABLE t RENAME TO o; ALTER TABLE n RENAME TO t; DROP TABLE o =>
            ALTER TABLE t ADD c int; UPDATE t SET a = c; ALTER TABLE t DROP c =>
            ALTER TABLE t ADD c int DEFAULT 1; ALTER TABLE t ALTER a TYPE int USING c; ALTER TABLE t DROP c =>
            CREATE INDEX i ON t (a); DO $$ BEGIN DELETE FROM t WHERE a = 1; END $$; DROP INDEX i =>
            CREATE INDEX i ON t (a); CREATE FUNCTION f() RETURNS void AS $$ DELETE FROM t $$; SELECT f(); DROP INDEX i =>
            ALTER TABLE t ADD CONSTRAINT c CHECK (a IS NOT NULL); ALTER TABLE t ALTER a SET NOT NULL; ALTER TABLE t DROP CONSTRAINT c =>
            CREATE UNIQUE INDEX k ON t (a); ALTER TABLE t DROP CONSTRAINT p; ALTER TABLE t ADD CONSTRAINT p PRIMARY KEY USING INDEX k =>
            CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f(); UPDATE t SET a = a; DROP TRIGGER g ON t =>
            CREATE TRIGGER g AFTER UPDATE ON t EXECUTE FUNCTION f(); DROP TRIGGER g ON u =>
            ALTER TABLE t ADD UNIQUE (a); ALTER TABLE t DROP id, ADD PRIMARY KEY (a), DROP CONSTRAINT t_a_key =>
            DROP INDEX IF EXISTS i; CREATE INDEX i ON t (a) =>",
        );
        assert_cases(
            Dialect::MySql,
            "CREATE INDEX h ON t (a); DROP INDEX k ON t; CREATE INDEX k ON t (a, b); DROP INDEX h ON t =>
            ALTER TABLE t ADD PRIMARY KEY (a, b), DROP PRIMARY KEY =>
            CREATE TABLE n LIKE t; RENAME TABLE t TO o, n TO t, o TO n; DROP TABLE n =>",
        );
    }
}
