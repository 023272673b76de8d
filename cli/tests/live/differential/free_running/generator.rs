//! Generates small programs whose processes collide, and writes them as scenarios.
//!
//! A process folds every result into the variable `seen`, and finally inserts it into the table
//! `report`. The contents of the tables therefore describe a whole run, and one `at_end` property
//! can ask whether the explorer reaches it. Every statement accesses rows by primary key or scans a
//! table that has no other index, so that its plan is not in doubt.

use std::fmt::Write as _;

use rowlock_embedded::Dialect;

use crate::differential::rng::Rng;

const SCHEMA: &str = "\
CREATE TABLE item (id INT PRIMARY KEY, n INT NOT NULL, owner INT NOT NULL);
CREATE TABLE entry (id INT PRIMARY KEY, n INT NOT NULL);
CREATE TABLE report (process INT NOT NULL, seen BIGINT NOT NULL, attempt INT NOT NULL);";

const ROWS: &str = "INSERT INTO item VALUES (1, 0, 0), (2, 0, 0);";

/// The tables that describe a run.
pub(super) const TABLES: [&str; 3] = ["item", "entry", "report"];

/// Returns the script that creates the initial state.
pub(super) fn setup() -> String {
    format!("{SCHEMA}\n{ROWS}")
}

/// Returns a script that restores the initial state. It leaves no deleted row in a table with
/// contention, because InnoDB locks such rows until it purges them.
pub(super) fn restore() -> String {
    format!("TRUNCATE item; TRUNCATE entry; DELETE FROM report; {ROWS}")
}

/// A generated program.
pub(super) struct Program {
    isolation: &'static str,
    /// The `[[process]]` tables.
    processes: String,
    /// The number of statements that the processes send if none is skipped or repeated.
    pub(super) statements: usize,
}

impl Program {
    /// Generates a program. A `large` one may delete rows and use the SERIALIZABLE level.
    /// `operations` holds the number of operations of each process.
    pub(super) fn random(
        rng: &mut Rng,
        dialect: Dialect,
        operations: &[usize],
        is_large: bool,
    ) -> Program {
        let levels = ["read committed", "repeatable read", "serializable"];
        let mut program = Program {
            isolation: rng.pick(&levels[..2 + usize::from(is_large)]),
            processes: String::new(),
            statements: 0,
        };
        for (number, &operations) in (1..).zip(operations) {
            let mut process = Process {
                number,
                dialect,
                steps: Vec::new(),
            };
            let is_transaction = rng.chance(60);
            if is_transaction {
                process.step("BEGIN", None, None);
            }
            // Neighboring processes prefer opposite orders of rows, which provokes deadlocks.
            for position in 0..operations {
                let row = 1 + (number + position + usize::from(rng.chance(20))) % 2;
                process.operation(rng, row, is_large);
            }
            if is_transaction {
                process.step("COMMIT", None, None);
            }
            program.statements += process.steps.len();
            program.processes += &process.text();
        }
        program
    }

    /// Returns the scenario. `keys` holds further top-level keys, and `faults` the fault budget.
    pub(super) fn scenario(&self, database: &str, keys: &str, faults: &str) -> String {
        format!(
            "title = \"an outcome that the server showed\"\ndatabases = [\"{database}\"]\n\
             isolation = [\"{}\"]\nallow_no_contention = true\n{keys}\n\
             bounds = {{ rounds = 2{faults} }}\nsetup = '''\n{}\n'''\n{}",
            self.isolation,
            setup(),
            self.processes
        )
    }
}

struct Process {
    number: usize,
    dialect: Dialect,
    steps: Vec<String>,
}

impl Process {
    /// Adds a step and returns its name. `observed` is the attribute of its result to report.
    fn step(&mut self, sql: &str, observed: Option<&str>, when: Option<String>) -> String {
        let name = format!("s{}", self.steps.len() + 1);
        let mut step = format!("name = \"{name}\", sql = \"{sql}\"");
        if let Some(when) = when {
            let _ = write!(step, ", when = \"{when}\"");
        }
        if let Some(observed) = observed {
            let _ = write!(
                step,
                ", set = {{ seen = \"seen * 10 + {name}.{observed} + 1\" }}"
            );
        }
        step += ", retry = [\"deadlock\", \"serialization\", \"connection-lost\"]";
        self.steps.push(step);
        name
    }

    fn write(&mut self, sql: &str, when: Option<String>) {
        self.step(sql, Some("affected"), when);
    }

    /// Adds the steps of one operation, most of which concern the given row of `item`.
    fn operation(&mut self, rng: &mut Rng, row: usize, is_large: bool) {
        let me = self.number;
        let is_postgres = self.dialect == Dialect::Postgres;
        let sql = match rng.below(12 + usize::from(is_large)) {
            0..=2 => format!("UPDATE item SET n = n * 2 + {me} WHERE id = {row}"),
            3 => format!("UPDATE item SET owner = {me} WHERE id = {row} AND owner = 0"),
            4 => format!("UPDATE item SET n = n * 2 + {me}"),
            5 | 6 => {
                let lock = rng.pick(&["", " FOR UPDATE"]);
                let read = format!("SELECT n FROM item WHERE id = {row}{lock}");
                let read = self.step(&read, Some("n"), None);
                let row = 1 + rng.below(2);
                format!("UPDATE item SET n = :{read}.n + {me} WHERE id = {row}")
            }
            7 => {
                let lock = rng.pick(&["", " FOR UPDATE", " FOR UPDATE SKIP LOCKED"]);
                let pick = format!("SELECT id FROM item WHERE owner = 0 ORDER BY id LIMIT 1{lock}");
                let pick = self.step(&pick, Some("rows"), None);
                let take = format!("UPDATE item SET owner = {me} WHERE id = :{pick}.id");
                return self.write(&take, Some(format!("{pick}.rows > 0")));
            }
            8 if is_postgres => format!(
                "UPDATE item SET owner = {me} WHERE id = (SELECT min(id) FROM item WHERE owner = 0)"
            ),
            8 => format!("UPDATE item SET owner = {me} WHERE owner = 0 ORDER BY id LIMIT 1"),
            9 if is_postgres && rng.chance(50) => {
                format!("INSERT INTO entry SELECT 1{me}, 0 WHERE NOT EXISTS (SELECT 1 FROM entry)")
            }
            9 => {
                let count = self.step("SELECT count(*) AS n FROM entry", Some("n"), None);
                let insert = format!("INSERT INTO entry VALUES (1{me}, 0)");
                return self.write(&insert, Some(format!("{count}.n == 0")));
            }
            10 => format!(
                "INSERT INTO entry VALUES ({row}, {me}), ({}, {me})",
                3 - row
            ),
            11 if is_postgres => format!(
                "INSERT INTO entry VALUES ({row}, {me}) \
                 ON CONFLICT (id) DO UPDATE SET n = entry.n * 2 + {me}"
            ),
            11 => format!(
                "INSERT INTO entry VALUES ({row}, {me}) ON DUPLICATE KEY UPDATE n = n * 2 + {me}"
            ),
            _ => format!("DELETE FROM entry WHERE id = {row}"),
        };
        self.write(&sql, None);
    }

    fn text(&self) -> String {
        let number = self.number;
        let mut text =
            format!("\n[[process]]\nname = \"p{number}\"\nvars = {{ seen = 0 }}\nstep = [\n");
        for step in &self.steps {
            let _ = writeln!(text, "  {{ {step} }},");
        }
        let report = format!("INSERT INTO report VALUES ({number}, :seen, :round)");
        text + &format!("  {{ name = \"report\", sql = \"{report}\" }},\n]\n")
    }
}
