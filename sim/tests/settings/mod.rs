//! Checks that no simulated server accepts a setting, hint or option and then ignores it.
//!
//! `SERVER.txt` lists all settings of a real server with values other than the default (see
//! `list.py`). If the simulator accepts one of them, the engine must classify the setting, and if
//! it claims that the setting takes effect, `effects.txt` must demonstrate that. `unsupported.txt`
//! lists statements, hints and options that would matter and are not modeled.

use rowlock_engine::database::{BoxedEngine, Progress, Request, ServerEvent};
use rowlock_engine::setting::SettingClass;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, PostgresVersion};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_mysql::session::sql_mode::SqlMode;
use rowlock_mysql::session::variables;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

/// The table that every script starts with.
const SETUP: &str =
    "CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 0), (2, 0)";

/// A simulated server and what the tests need to know about its settings.
struct Server {
    name: &'static str,
    create: fn() -> BoxedEngine,
    /// The settings of the real server.
    settings: &'static str,
    /// The statements that can change a setting, up to its name.
    commands: &'static [&'static str],
    class: fn(&str) -> Option<SettingClass>,
}

const SERVERS: [Server; 4] = [
    Server {
        name: "postgres",
        create: || Box::new(Postgres::with_version(PostgresVersion::V15)),
        settings: include_str!("postgres.txt"),
        commands: &["SET"],
        class: rowlock_postgres::parameter_class,
    },
    Server {
        name: "mysql",
        create: || Box::new(MySql::new(Flavor::MYSQL)),
        settings: include_str!("mysql.txt"),
        commands: &["SET SESSION", "SET GLOBAL"],
        class: |name| variable_class(Flavor::MYSQL, name),
    },
    Server {
        name: "mariadb",
        create: || Box::new(MySql::new(Flavor::MARIADB_11_8)),
        settings: include_str!("mariadb.txt"),
        commands: &["SET SESSION", "SET GLOBAL"],
        class: |name| variable_class(Flavor::MARIADB_11_8, name),
    },
    Server {
        name: "sqlite",
        create: || Box::new(Sqlite::default()),
        settings: include_str!("sqlite.txt"),
        commands: &["PRAGMA"],
        class: rowlock_sqlite::pragma_class,
    },
];

/// SQLite's pragmas that are queries or commands, so that their argument is not a setting.
const PRAGMA_COMMANDS: [&str; 8] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "table_info",
    "table_xinfo",
    "wal_checkpoint",
];

fn variable_class(flavor: Flavor, name: &str) -> Option<SettingClass> {
    match name.strip_prefix("sql_mode.") {
        Some(mode) => SqlMode::class(flavor, mode),
        None => variables::class(flavor, name),
    }
}

impl Server {
    /// Returns a new server after [`SETUP`], and the session that ran it.
    fn start(&self) -> (BoxedEngine, SessionId) {
        let mut db = (self.create)();
        let session = db.connect(None);
        let progress = db.submit(session, &Request::Batch(SETUP.into()));
        assert_eq!(error_of(&progress), None);
        (db, session)
    }

    /// Returns each setting with its values.
    fn settings(&self) -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
        self.settings.lines().map(|line| {
            let (name, values) = line.split_once('\t').expect("a name and values");
            (name, values.split('\t').collect())
        })
    }

    /// Returns the title and the lines of each script in `file` that applies to this server.
    fn scripts(&self, file: &'static str) -> Vec<(&'static str, Vec<&'static str>)> {
        let script = |block: &'static str| {
            let mut lines = block.lines().filter(|line| !line.starts_with('#'));
            let (servers, title) = lines.next()?.split_once(": ").expect("a header");
            servers
                .split(' ')
                .any(|name| name == self.name)
                .then(|| (title, lines.collect()))
        };
        file.split("\n\n").filter_map(script).collect()
    }

    /// Runs a script. Returns, for each line, its own result and those of the statements that it
    /// unblocked.
    fn run(&self, lines: &[&str]) -> Vec<Vec<Progress>> {
        let (mut db, _) = self.start();
        let mut sessions = std::collections::BTreeMap::new();
        let step = |line: &&str| {
            let mut results = Vec::new();
            match line
                .trim_start_matches("+ ")
                .split_once(": ")
                .expect("a command")
            {
                ("clock", seconds) => {
                    let seconds: i64 = seconds.parse().expect("a number of seconds");
                    db.set_now_micros(db.now_micros() + seconds * 1_000_000);
                }
                (name, sql) => {
                    let session = *sessions
                        .entry(name.to_owned())
                        .or_insert_with(|| db.connect(None));
                    let request = Request::Exec(db.prepare(sql), [].into());
                    results.push(db.submit(session, &request));
                }
            }
            while let Some(event) = next_event(&db) {
                results.push(db.apply_event(event));
            }
            results
        };
        lines.iter().map(step).collect()
    }
}

fn next_event(db: &BoxedEngine) -> Option<ServerEvent> {
    let mut events = Vec::new();
    db.pending(&mut events);
    events.first().copied()
}

fn error_of(progress: &Progress) -> Option<&DbError> {
    match progress {
        Progress::Done(response) => response.error(),
        Progress::Blocked | Progress::Paused => None,
    }
}

#[test]
fn every_accepted_setting_is_classified() {
    let mut unclassified = Vec::new();
    for server in &SERVERS {
        let (mut db, session) = server.start();
        for (name, values) in server.settings() {
            if (server.class)(name).is_some() || PRAGMA_COMMANDS.contains(&name) {
                continue;
            }
            let variable = name.split('.').next().unwrap_or(name);
            for command in server.commands {
                for value in &values {
                    let sql = format!("{command} {variable} = {value}");
                    let mark = db.mark();
                    let progress = db.submit(session, &Request::Batch(sql.as_str().into()));
                    db.undo_to(mark);
                    if error_of(&progress).is_none() {
                        unclassified.push(format!("{}: {sql}", server.name));
                    }
                }
            }
        }
    }
    assert!(
        unclassified.is_empty(),
        "accepted without a class: {unclassified:#?}"
    );
}

#[test]
fn every_modeled_setting_changes_a_result() {
    let mut failures = Vec::new();
    for server in &SERVERS {
        let scripts = server.scripts(include_str!("effects.txt"));
        for (name, _) in server.settings() {
            if (server.class)(name) != Some(SettingClass::Modeled) {
                continue;
            }
            let Some((_, lines)) = scripts.iter().find(|(title, _)| *title == name) else {
                failures.push(format!("{} {name}: no script", server.name));
                continue;
            };
            let common: Vec<&str> = lines
                .iter()
                .copied()
                .filter(|line| !line.starts_with('+'))
                .collect();
            let mut changed = Vec::new();
            for (line, results) in lines.iter().zip(server.run(lines)) {
                if line.starts_with('+') {
                    failures.extend(
                        error_of(&results[0])
                            .map(|error| format!("{} {line}: {error}", server.name)),
                    );
                } else {
                    changed.push(results);
                }
            }
            if changed == server.run(&common) {
                failures.push(format!("{} {name}: no effect in {changed:?}", server.name));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn what_is_not_modeled_is_unsupported() {
    let mut failures = Vec::new();
    for server in &SERVERS {
        for (_, lines) in server.scripts(include_str!("unsupported.txt")) {
            let (preparation, cases): (Vec<&str>, Vec<&str>) =
                lines.iter().partition(|line| line.starts_with('+'));
            for case in cases {
                let results = server.run(&[&preparation[..], &[case]].concat());
                let errors: Vec<_> = results.iter().map(|step| error_of(&step[0])).collect();
                let (last, before) = errors.split_last().expect("at least the case");
                if before.iter().any(Option::is_some)
                    || last.map(|error| error.class) != Some(ErrorClass::Unsupported)
                {
                    failures.push(format!(
                        "{} {case}: {:?}",
                        server.name,
                        errors
                            .iter()
                            .flatten()
                            .map(ToString::to_string)
                            .collect::<Vec<_>>()
                    ));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn an_argument_that_is_not_modeled_has_the_position_of_its_call() {
    let results = SERVERS[1].run(&[
        "a: SET @x = x'41'",
        "a: CREATE TABLE z (b BLOB, CHECK (JSON_ARRAY(b) IS NOT NULL))",
        "a: CREATE VIEW w AS SELECT JSON_ARRAY(x'41') AS j",
        "a: CREATE PROCEDURE p() SELECT INSTR(@x, 'a')",
        "a: SELECT 1, INSTR(@x, 'a')",
        "a: SELECT ABS(STRCMP(@x, 'a'))",
        "a: SELECT JSON_ARRAY(x'41')",
        // These calls are in the text of another statement.
        "a: INSERT INTO z VALUES (x'41')",
        "a: SELECT j FROM w",
        "a: CALL p()",
    ]);
    let errors = results.iter().filter_map(|step| error_of(&step[0]));
    let found = Vec::from_iter(errors.map(|error| (error.class, error.position)));
    let expected = [Some(10), Some(11), Some(7), None, None, None];
    assert_eq!(found, expected.map(|at| (ErrorClass::Unsupported, at)));
}

/// The claim library sends these queries before it cancels the statement of a handler.
#[test]
fn a_server_of_mysql_or_mariadb_has_a_name_and_an_uptime() {
    for server in &SERVERS[1..3] {
        let results = server.run(&[
            "a: SELECT CONCAT_WS(':', @@hostname, @@port, @@server_id)",
            "clock: 700",
            "a: SHOW GLOBAL STATUS LIKE 'Uptime'",
        ]);
        let rows = results.iter().flatten().map(|progress| match progress {
            Progress::Done(response) => response.replies()[0].rows[0].to_vec(),
            Progress::Blocked | Progress::Paused => Vec::new(),
        });
        let expected = [
            vec!["localhost:3306:1".into()],
            vec!["Uptime".into(), "700".into()],
        ];
        assert_eq!(Vec::from_iter(rows), expected, "{}", server.name);
    }
}

#[test]
fn a_property_cannot_write() {
    for server in &SERVERS {
        let (mut db, _) = server.start();
        let mut writes = vec![
            "DELETE FROM t",
            "UPDATE t SET v = 1 WHERE id = 9",
            "CREATE TABLE u (id INT)",
        ];
        if server.name != "mysql" {
            writes.push("DELETE FROM t WHERE id = 9 RETURNING id");
        }
        if server.name == "postgres" {
            writes.push("WITH gone AS (DELETE FROM t RETURNING id) SELECT id FROM gone");
        }
        for sql in writes {
            let query = db.prepare(sql);
            let class = db.query(query, &[]).map_err(|error| error.class);
            assert_eq!(
                class,
                Err(ErrorClass::Unsupported),
                "{}: {sql}",
                server.name
            );
        }
        let query = db.prepare("SELECT id FROM t");
        assert_eq!(db.query(query, &[]).map(|rows| rows.len()), Ok(2));
    }
}
