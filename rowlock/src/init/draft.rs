//! Chooses the contents of the new scenario, and formats it.

use std::fmt::Write as _;

use rowlock_engine::database::{Progress, Request};

use super::catalog::{self, Column, Table};
use super::rows::{self, Rows, SUPPLIES, Values};
use super::{InitOptions, JSON_SCHEMA_FILE};
use crate::run::Failure;
use crate::{BoxedEngine, DatabaseName};

/// Parts of the names of the tables that frameworks and migration tools keep for themselves.
const BOOKKEEPING: [&str; 8] = [
    "migration",
    "flyway",
    "alembic",
    "goose_",
    "changelog",
    "ar_internal",
    "django_",
    "sequelize",
];

/// Parts of the names of columns that count something.
const COUNTERS: [&str; 6] = ["count", "total", "attempt", "runs", "uses", "views"];

/// The first words of the statements that begin or end a transaction.
const TRANSACTION_CONTROL: [&str; 5] = ["begin", "start", "commit", "end", "rollback"];

/// A scenario that has not been written yet.
pub(super) struct Draft {
    title: String,
    database: DatabaseName,
    rows: Vec<String>,
    steps: Vec<Step>,
    /// The kind, the name and the query of each property.
    properties: Vec<(&'static str, String, String)>,
    /// The statement that replaces the steps `read` and `write` in the variant `fixed`.
    fix: Option<String>,
    /// What the user should know about the choices that were made.
    pub(super) notes: Vec<String>,
}

struct Step {
    name: Option<String>,
    when: Option<String>,
    sql: String,
}

impl Step {
    fn new(name: Option<&str>, sql: impl Into<String>) -> Step {
        Step {
            name: name.map(str::to_owned),
            when: None,
            sql: sql.into(),
        }
    }
}

impl Draft {
    fn new(title: String, database: DatabaseName, steps: Vec<Step>) -> Draft {
        Draft {
            title,
            database,
            rows: Vec::new(),
            steps,
            properties: Vec::new(),
            fix: None,
            notes: Vec::new(),
        }
    }

    /// Builds the scenario that the options describe. `db` has the schema.
    pub(super) fn from_steps(
        args: &InitOptions,
        database: DatabaseName,
        mut db: BoxedEngine,
    ) -> Draft {
        let tokens = |sql: &str| rows::tokens(sql, database.dialect());
        let mut steps: Vec<Step> = Vec::new();
        for text in &args.step {
            steps.push(parse_step(text, &steps, &tokens));
        }
        let statements: Vec<Vec<String>> = steps.iter().map(|step| tokens(&step.sql)).collect();
        let mut tables = catalog::tables(&mut db);
        tables.retain(|table| statements.iter().any(|s| uses_rows_of(s, table)));
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let title = match names.is_empty() {
            true => "Concurrent workers".to_owned(),
            false => format!("Concurrent workers on {}", names.join(", ")),
        };
        let mut draft = Draft::new(title, database, steps);
        draft.rows.clone_from(&args.rows);
        if args.rows.is_empty() {
            draft.generate_rows(db, &tables, &statements);
        }
        for (kind, queries) in [("never", &args.never), ("at_end", &args.at_end)] {
            for query in queries {
                let name = format!("invariant {}", draft.properties.len() + 1);
                draft.properties.push((kind, name, query.clone()));
            }
        }
        if draft.properties.is_empty() {
            draft.use_built_in_checks();
        }
        draft
    }

    fn generate_rows(&mut self, db: BoxedEngine, tables: &[Table], statements: &[Vec<String>]) {
        let mut rows = Rows::new(db);
        for table in tables {
            let users = statements.iter().filter(|s| uses_rows_of(s, table));
            // A race to create a row needs a table in which that row is missing.
            if statements.iter().any(|s| follows(s, "into", table)) {
                continue;
            }
            if !rows.add_for(table, &users.cloned().collect::<Vec<_>>()) {
                let note = format!(
                    "Could not generate a row for {}. Add one to `setup`, or pass it with --rows.",
                    table.sql
                );
                self.notes.push(note);
            }
        }
        if !rows.inserts.is_empty() {
            let note = "The initial rows in `setup` are generated. Review them: a verdict applies \
                        only to these rows.";
            self.notes.push(note.to_owned());
        }
        self.rows = rows.inserts;
    }

    /// Makes the steps one transaction if they have none, because the anomalies are defined between
    /// transactions.
    fn use_built_in_checks(&mut self) {
        let note = "There is no invariant, so the scenario checks for isolation anomalies, \
                    deadlocks and leaked locks.";
        self.notes.push(note.to_owned());
        if !self.steps.iter().any(|step| is_control(&step.sql)) {
            self.steps.insert(0, Step::new(None, "BEGIN"));
            self.steps.push(Step::new(None, "COMMIT"));
            let note = "For that purpose, the steps were enclosed in BEGIN and COMMIT.";
            self.notes.push(note.to_owned());
        }
    }

    /// Builds a demonstration of a lost update on the most suitable table of `db`.
    pub(super) fn lost_update(
        args: &InitOptions,
        database: DatabaseName,
        mut db: BoxedEngine,
    ) -> Result<Draft, Failure> {
        let mut candidates = Vec::new();
        for table in catalog::tables(&mut db) {
            let is_selected = match &args.table {
                Some(name) => table.name.eq_ignore_ascii_case(name) || table.sql == *name,
                None => !BOOKKEEPING
                    .iter()
                    .any(|part| table.name.to_lowercase().contains(part)),
            };
            if is_selected {
                let columns = catalog::columns(&mut db, &table).into_iter();
                let columns = columns.filter(|column| !column.is_key && column.parent.is_none());
                candidates.extend(columns.map(|column| (table.clone(), column)));
            }
        }
        candidates.sort_by_key(|(_, column)| rank(column));
        let found = candidates.iter().find_map(|(table, column)| {
            Draft::read_then_write(args, database, Rows::new(db.clone()), table, column)
        });
        found.ok_or_else(|| {
            let subject = match &args.table {
                Some(name) => format!("no table `{name}`"),
                None => "no table".to_owned(),
            };
            Failure::Usage(format!(
                "the schema has {subject} for which a row can be generated and updated; pass your \
                 own statements with --rows and --step"
            ))
        })
    }

    /// Returns `None` if the simulator cannot run the statements on this column.
    fn read_then_write(
        args: &InitOptions,
        database: DatabaseName,
        mut rows: Rows,
        table: &Table,
        column: &Column,
    ) -> Option<Draft> {
        let value = rows::sample(column, 1, database.dialect());
        let values = vec![(column.name.clone(), value)];
        let has_row = rows.has_row(table, &Values::new())
            || (!column.is_nullable && rows.insert(table, &Values::new(), 0))
            || rows.insert(table, &values, 0);
        let mut filter = String::new();
        for key in catalog::columns(&mut rows.db, table)
            .iter()
            .filter(|c| c.is_key)
        {
            let value = rows.value_of(table, key, &filter)?;
            let keyword = if filter.is_empty() { "WHERE" } else { "AND" };
            filter = format!("{filter} {keyword} {} = {value}", key.sql);
        }
        let initial = rows.value_of(table, column, &filter).filter(|_| has_row)?;
        let (name, subject) = (&column.sql, format!("{}.{}", table.name, column.name));
        let read = format!("SELECT {name} AS value FROM {}{filter}", table.sql);
        let update = |value: &str| format!("UPDATE {} SET {name} = {value}{filter}", table.sql);
        let is_counter = column.is_exact_number();
        let trial = update(&match is_counter {
            true => format!("{name} + {}", args.count),
            false => initial.clone(),
        });
        let session = rows.db.connect(None);
        match rows.db.submit(session, &Request::Batch(trial.into())) {
            Progress::Done(response) if response.error().is_none() => {}
            _ => return None,
        }
        let is_free_text = column.listed_value.is_none() && column.holds_text("worker-16".len());
        let write = update(match is_counter {
            true => ":read.value + 1",
            false if is_free_text => ":process",
            false => &initial,
        });
        let steps = vec![
            Step::new(Some("read"), read),
            Step::new(Some("write"), write),
        ];
        let mut draft = Draft::new(format!("Concurrent updates of {subject}"), database, steps);
        draft.rows = rows.inserts;
        draft.notes.push(format!(
            "As an example, {} workers read {subject} and write it back. Replace their steps with \
             your own.",
            args.count
        ));
        if is_counter {
            let keyword = if filter.is_empty() { "WHERE" } else { "AND" };
            let query = format!(
                "SELECT {name} FROM {}{filter} {keyword} {name} <> {initial} + {}",
                table.sql, args.count
            );
            draft
                .properties
                .push(("at_end", "no update is lost".to_owned(), query));
            draft.fix = Some(update(&format!("{name} + 1")));
        } else {
            draft.use_built_in_checks();
        }
        Some(draft)
    }

    /// Formats the scenario file.
    pub(super) fn render(&self, args: &InitOptions, setup_file: Option<&str>) -> String {
        let mut out = String::new();
        let mut line = |text: &str| writeln!(out, "{text}").unwrap_or_default();
        line(&format!("#:schema ./{JSON_SCHEMA_FILE}\n"));
        line(&format!("title = {}", quoted(&self.title)));
        line(&format!("databases = [\"{}\"]", self.database));
        if let Some(level) = args.isolation {
            line(&format!("isolation = [\"{level}\"]"));
        }
        if let Some(path) = setup_file {
            line("\n# The schema, relative to this file.");
            line(&format!("setup_file = {}", quoted(path)));
        }
        line("\n# The initial rows. One or two per table are enough for most races.");
        let rows = self.rows.iter().map(|sql| sql.trim().trim_end_matches(';'));
        let rows: String = rows.flat_map(|sql| [sql, ";\n"]).collect();
        line(&format!("setup = {}", sql_string(&format!("\n{rows}"))));
        line("\n# Uncomment to also explore a crash of a process, or the passing of time.");
        line("# bounds = { crashes = 1, clock = 1 }");
        if self.properties.is_empty() {
            line("\n# Built-in checks. A [[never]] table adds an invariant of your own.");
            line(r#"guarantees = ["no race", "no deadlock", "no leak"]"#);
        }
        line(
            "\n# Each process sends these statements in order, on a connection of its own. Rowlock",
        );
        line(
            "# explores every interleaving. `:name.column` is a result of the earlier step `name`.",
        );
        line(&format!(
            "[[process]]\nname = \"worker\"\ncount = {}",
            args.count
        ));
        for step in &self.steps {
            line("\n[[process.step]]");
            for (key, value) in [("name", &step.name), ("when", &step.when)] {
                if let Some(value) = value {
                    line(&format!("{key} = {}", quoted(value)));
                }
            }
            line(&format!("sql = {}", sql_string(&step.sql)));
        }
        for (kind, name, query) in &self.properties {
            line(match *kind {
                "never" => "\n# An invariant: this query must never return a row.",
                _ => {
                    "\n# An invariant: this query must return no row once all processes have ended."
                }
            });
            line(&format!("[[{kind}]]\nname = {}", quoted(name)));
            line(&format!("sql = {}", sql_string(query)));
        }
        match &self.fix {
            Some(sql) => {
                line(
                    "\n# A variant is checked as well. This one fixes the race with a single UPDATE.",
                );
                line("[[variant]]\nname = \"fixed\"\nstep = [");
                line("  { name = \"read\", remove = true },");
                line(&format!(
                    "  {{ name = \"write\", sql = {} }},\n]",
                    sql_string(sql)
                ));
            }
            None => {
                let step = self.steps.iter().find_map(|step| step.name.as_deref());
                line("\n# To check a fix next to the original, change a step in a variant.");
                line("# [[variant]]\n# name = \"fixed\"");
                let name = quoted(step.unwrap_or("step1"));
                line(&format!("# step = [{{ name = {name}, sql = '''...''' }}]"));
            }
        }
        out
    }
}

/// Parses `SQL` or `NAME: SQL`. A step without a name is named after its first word, and a step that
/// uses a row of an earlier one is skipped if there is no such row.
fn parse_step(text: &str, earlier: &[Step], tokens: &impl Fn(&str) -> Vec<String>) -> Step {
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let is_taken = |name: &str| {
        earlier
            .iter()
            .any(|step| step.name.as_deref() == Some(name))
    };
    let text = text.trim().trim_end_matches(';');
    let mut step = match text.split_once(':') {
        Some((name, sql)) if is_name(name) => Step::new(Some(name), sql.trim()),
        _ if is_control(text) => Step::new(None, text),
        _ => {
            let verb = first_word(text);
            let mut names = (1..).map(|number| match number {
                1 => verb.clone(),
                _ => format!("{verb}{number}"),
            });
            let name = names.find(|name| !is_taken(name));
            Step::new(name.as_deref().filter(|_| is_name(&verb)), text)
        }
    };
    let mut conditions = Vec::new();
    let words = tokens(&step.sql);
    for (at, window) in words.windows(4).enumerate() {
        // A list such as `:step.id[]` may be empty.
        let is_list = words.get(at + 4).is_some_and(|next| next.starts_with('['));
        let is_column = !["rows", "affected", "error", "class", "ran"].contains(&&*window[3]);
        let condition = format!("{}.rows > 0", window[1]);
        let is_binding = window[0] == ":" && is_taken(&window[1]) && window[2] == ".";
        if is_binding && is_column && !is_list && !conditions.contains(&condition) {
            conditions.push(condition);
        }
    }
    step.when = (!conditions.is_empty()).then(|| conditions.join(" and "));
    step
}

fn first_word(sql: &str) -> String {
    let word = sql.split(|c: char| !c.is_ascii_alphabetic()).next();
    word.unwrap_or_default().to_lowercase()
}

fn is_control(sql: &str) -> bool {
    TRANSACTION_CONTROL.contains(&first_word(sql).as_str())
}

/// Returns whether a statement reads or changes existing rows of a table.
fn uses_rows_of(tokens: &[String], table: &Table) -> bool {
    let keywords = ["from", "join", "update", "using"];
    keywords.iter().any(|word| follows(tokens, word, table))
}

/// Returns whether the name of a table, with or without a schema, follows a keyword.
fn follows(tokens: &[String], keyword: &str, table: &Table) -> bool {
    (0..tokens.len()).any(|at| {
        let name = match &tokens[at + 1..] {
            [_, dot, name, ..] if dot == "." => name,
            [name, ..] => name,
            [] => return false,
        };
        tokens[at].eq_ignore_ascii_case(keyword) && name.eq_ignore_ascii_case(&table.name)
    })
}

/// Orders columns by how plausible it is that an application increments them.
fn rank(column: &Column) -> u8 {
    let name = column.name.to_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    match column.is_exact_number() {
        true if name.ends_with("id") => 4,
        true if has(&SUPPLIES) => 0,
        true if has(&COUNTERS) => 1,
        true => 2,
        false => 3,
    }
}

/// Formats a TOML string.
fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Formats SQL as a multi-line literal string if it can be one.
fn sql_string(sql: &str) -> String {
    let is_special = |c: char| c.is_control() && c != '\n' && c != '\t';
    match sql.contains("'''") || sql.contains(is_special) {
        true => quoted(sql),
        false => format!("'''{sql}'''"),
    }
}
