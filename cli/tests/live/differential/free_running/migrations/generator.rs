//! Generates a schema, a migration and a request, without regard to what the simulators support.
//!
//! The statements come from `migrations.sql` and `requests.sql`, which have these placeholders:
//!
//! * `{child}` and `{parent}`: the tables of a foreign key.
//! * `{table}` and `{other}`: the same tables, in either order.
//! * `{leaf}`: a table that no foreign key references.
//! * `{partitioned}`: the partitioned table, on PostgreSQL.
//! * `{row}`: the ID of a row that every table has.
//! * `{i}`: a digit that differs between the lines that one process draws.

use std::fmt::Write as _;

use rowlock_embedded::Dialect;

use crate::differential::rng::Rng;

const CHANGES: &str = include_str!("migrations.sql");
const OPERATIONS: &str = include_str!("requests.sql");

/// The names of the two processes, in the order of [`Pair::processes`].
pub(super) const PROCESSES: [&str; 2] = ["migration", "request"];

/// A migration and a request, with the schema that they use.
pub(super) struct Pair {
    schema: Schema,
    isolation: &'static str,
    /// The statements of each process.
    pub(super) processes: [Vec<String>; 2],
}

impl Pair {
    pub(super) fn random(rng: &mut Rng, dialect: Dialect) -> Pair {
        let schema = Schema::random(rng, dialect);
        // The processes prefer the tables of one key, in opposite orders, which provokes deadlocks.
        let key = schema.random_key(rng);
        let first = rng.below(2);
        let mut migration = schema.statements(rng, CHANGES, key, first);
        let mut request = schema.statements(rng, OPERATIONS, key, first + 1);
        // MySQL commits before each schema change.
        if dialect == Dialect::Postgres
            && rng.chance(90)
            && !migration.iter().any(|sql| sql.contains("CONCURRENTLY"))
        {
            make_atomic(&mut migration);
        }
        make_atomic(&mut request);
        Pair {
            schema,
            isolation: rng.pick(&["read committed", "repeatable read"]),
            processes: [migration, request],
        }
    }

    /// Returns the script that creates the initial state.
    pub(super) fn setup(&self) -> &str {
        &self.schema.setup
    }

    /// Returns the scenario, without a property. `keys` holds further top-level keys.
    pub(super) fn scenario(&self, database: &str, keys: &str) -> String {
        let mut text = format!(
            "title = \"a migration and a request\"\ndatabases = [\"{database}\"]\n\
             isolation = [\"{}\"]\nallow_no_contention = true\n{keys}setup = '''\n{}'''\n",
            self.isolation, self.schema.setup
        );
        for (name, statements) in PROCESSES.iter().zip(&self.processes) {
            let _ = writeln!(text, "\n[[process]]\nname = \"{name}\"\nstep = [");
            // A statement may name something that the migration has dropped. Unless its step
            // handles that error, Rowlock takes it for a mistake in the file.
            for sql in statements {
                let _ = writeln!(text, "  {{ sql = \"{sql}\", on_error = \"continue\" }},");
            }
            text += "]\n";
        }
        text
    }

    /// Returns a process that has locked a table when it connects, and whose only step releases it.
    pub(super) fn bystander(&self, rng: &mut Rng) -> String {
        let table = rng.pick(&self.schema.tables);
        let (lock, release) = if self.schema.dialect == Dialect::Postgres {
            let mode = rng.pick(&["ACCESS EXCLUSIVE", "ACCESS EXCLUSIVE", "SHARE"]);
            (format!("BEGIN; LOCK {table} IN {mode} MODE"), "COMMIT")
        } else {
            let mode = rng.pick(&["READ", "WRITE"]);
            (format!("LOCK TABLES {table} {mode}"), "UNLOCK TABLES")
        };
        format!(
            "\n[[process]]\nname = \"bystander\"\nconnect = \"{lock}\"\n\
             step = [{{ sql = \"{release}\" }}]\n"
        )
    }
}

/// Puts several statements into a transaction. A single one is left to autocommit.
fn make_atomic(statements: &mut Vec<String>) {
    if statements.len() > 1 {
        statements.insert(0, "BEGIN".to_owned());
        statements.push("COMMIT".to_owned());
    }
}

/// A foreign key. It is named `CHILD_PARENT`, and its column `PARENT_id`.
#[derive(Clone, Copy)]
struct Key {
    child: &'static str,
    parent: &'static str,
}

struct Schema {
    dialect: Dialect,
    /// The tables, in the order of their creation. Each references one or two earlier ones.
    tables: Vec<&'static str>,
    partitioned: Option<&'static str>,
    keys: Vec<Key>,
    setup: String,
}

impl Schema {
    fn random(rng: &mut Rng, dialect: Dialect) -> Schema {
        // MySQL takes some locks in the order of names, so that must not be the order of creation.
        let count = 3 + usize::from(rng.chance(30));
        let tables = rng.sample(&["event", "person", "task", "team"], count);
        let mut schema = Schema {
            dialect,
            partitioned: (dialect == Dialect::Postgres).then(|| rng.pick(&tables)),
            tables: tables.clone(),
            keys: Vec::new(),
            setup: String::new(),
        };
        for (at, table) in tables.iter().enumerate() {
            let count = 1 + usize::from(rng.chance(70));
            let parents = rng.sample(&tables[..at], count.min(at));
            schema.add_table(rng, table, &parents);
        }
        let Key { child, parent } = schema.random_key(rng);
        schema.add(&format!(
            "CREATE VIEW overview AS SELECT {child}.id, {parent}.n \
             FROM {child} JOIN {parent} ON {child}.{parent}_id = {parent}.id"
        ));
        if dialect == Dialect::Postgres {
            schema.add(
                "CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql \
                 AS $$ BEGIN NEW.n := NEW.n + 1; RETURN NEW; END $$",
            );
        }
        schema
    }

    fn add(&mut self, sql: &str) {
        let _ = writeln!(self.setup, "{sql};");
    }

    /// Adds a table with the rows 1 to 3. No row references row 3 of a parent.
    fn add_table(&mut self, rng: &mut Rng, table: &'static str, parents: &[&'static str]) {
        let is_postgres = self.dialect == Dialect::Postgres;
        let is_partitioned = self.partitioned == Some(table);
        let mut columns = "id int PRIMARY KEY, n int, note varchar(20), spare_id int".to_owned();
        let mut constraints = String::new();
        let mut unvalidated = Vec::new();
        for parent in parents {
            self.keys.push(Key {
                child: table,
                parent,
            });
            let _ = write!(columns, ", {parent}_id int");
            let mut key = format!(
                "CONSTRAINT {table}_{parent} FOREIGN KEY ({parent}_id) REFERENCES {parent} (id) \
                 ON DELETE {}",
                rng.pick(&["NO ACTION", "CASCADE", "CASCADE", "SET NULL"])
            );
            if is_postgres && rng.chance(25) {
                key += " DEFERRABLE INITIALLY DEFERRED";
            }
            if is_postgres && !is_partitioned && rng.chance(25) {
                unvalidated.push(key);
            } else {
                let _ = write!(constraints, ", {key}");
            }
        }
        let create = format!("CREATE TABLE {table} ({columns}{constraints}");
        if is_partitioned {
            self.add(&format!("{create}) PARTITION BY RANGE (id)"));
            for (name, bound) in [("low", "(0) TO (10)"), ("high", "(10) TO (100)")] {
                self.add(&format!(
                    "CREATE TABLE {table}_{name} PARTITION OF {table} FOR VALUES FROM {bound}"
                ));
            }
        } else if is_postgres {
            self.add(&format!("{create})"));
        } else {
            self.add(&format!("{create}, INDEX {table}_n (n))"));
        }
        if is_postgres {
            self.add(&format!("CREATE INDEX {table}_n ON {table} (n)"));
        }
        for key in unvalidated {
            self.add(&format!("ALTER TABLE {table} ADD {key} NOT VALID"));
        }
        let rows = [1, 2, 3].map(|id| {
            let references = format!(", {}", id.min(2)).repeat(parents.len());
            format!("({id}, 0, NULL, NULL{references})")
        });
        self.add(&format!("INSERT INTO {table} VALUES {}", rows.join(", ")));
    }

    fn random_key(&self, rng: &mut Rng) -> Key {
        self.keys[rng.below(self.keys.len())]
    }

    /// Draws one to three lines of a file. Most concern the tables of `usual` and alternate between
    /// them. `first` selects the one to start with.
    fn statements(&self, rng: &mut Rng, file: &str, usual: Key, first: usize) -> Vec<String> {
        let lines = lines_for(self.dialect, file);
        let mut statements = Vec::new();
        for number in 1..=[1, 2, 2, 3, 3][rng.below(5)] {
            let key = if rng.chance(85) {
                usual
            } else {
                self.random_key(rng)
            };
            let mut tables = [key.child, key.parent];
            tables.rotate_left((first + number + usize::from(rng.chance(20))) % 2);
            let line = rng
                .pick(&lines)
                .replace("{child}", key.child)
                .replace("{parent}", key.parent)
                .replace("{table}", tables[0])
                .replace("{other}", tables[1])
                .replace("{leaf}", self.tables[self.tables.len() - 1])
                .replace("{partitioned}", self.partitioned.unwrap_or_default())
                .replace("{row}", rng.pick(&["1", "2", "3"]))
                .replace("{i}", &number.to_string());
            statements.extend(line.split("; ").map(str::to_owned));
        }
        statements
    }
}

/// Returns the lines of a file that apply to a database.
fn lines_for(dialect: Dialect, file: &str) -> Vec<&str> {
    let lines = file.lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("--"));
    let applicable = lines.filter_map(|line| match line.split_once(": ") {
        Some((database, sql)) => (database == dialect.name()).then_some(sql),
        None => Some(line),
    });
    applicable.collect()
}
