//! Checks that each known difference is announced where it applies and nowhere else, and generates
//! the list in `docs/reference/compatibility.md`.

use std::fmt::Write as _;
use std::path::Path;

use expect_test::expect_file;
use rowlock_engine::database::BoxedEngine;
use rowlock_engine::difference::KnownDifference;
use rowlock_explorer::{Explorer, Worker};
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::Verdict;
use rowlock_model::{DbError, Session as _};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;

const SETUP: &str = "
    CREATE TABLE job (id int PRIMARY KEY, state varchar(9), prio int, token int UNIQUE, team int);
    CREATE TABLE team (id int PRIMARY KEY, n int);
    CREATE TABLE visit (n int);
    INSERT INTO job VALUES (1, 'new', 0, 1, 1), (2, 'new', 0, 2, 1), (3, 'old', 0, 3, 2);
    INSERT INTO team VALUES (1, 0), (2, 0);
    UPDATE team SET n = 1;";

/// The name of a difference, or nothing if none applies; further setup; and the statements of each
/// process, separated by semicolons. A statement that the note must name begins with `!`.
type Case = (&'static str, &'static str, &'static [&'static str]);

const WRITE: &str = "UPDATE job SET prio = 0 WHERE id = 1";
const FIRST_NEW: &str = "SELECT id FROM job WHERE state = 'new' LIMIT 1";
const PARTITIONS: &str = "
    CREATE TABLE p (k int) PARTITION BY LIST (k);
    CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1);
    CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2);
    CREATE FUNCTION count_of(wanted int) RETURNS bigint LANGUAGE plpgsql
        AS 'BEGIN RETURN (SELECT count(*) FROM p WHERE k = wanted); END'";
const EXTENSIONS: &str = "
    CREATE EXTENSION cube;
    CREATE EXTENSION ltree;
    ALTER TABLE team ADD bounds cube, ADD terms tsvector, ADD path ltree;
    ALTER TABLE job ADD path ltree;
    CREATE INDEX ON team (path);
    CREATE INDEX ON job (state, path)";
const PREPARE_COUNT: &str = "PREPARE q AS SELECT count(*) FROM p WHERE k = $1; !EXECUTE q (1)";

#[rustfmt::skip]
const POSTGRES: &[Case] = &[
    ("Reuse of space", "", &["!SELECT id FROM job WHERE state = 'new' LIMIT 1", WRITE]),
    ("Reuse of space", "", &["!SELECT id FROM job OFFSET 1", "DELETE FROM job WHERE id = 3"]),
    ("Reuse of space", "", &["!SELECT 1 FROM job LIMIT 2 FOR UPDATE", WRITE]),
    ("Reuse of space", "", &["!DELETE FROM job WHERE id = (SELECT id FROM job LIMIT 1)"]),
    ("Reuse of space", "", &["!SELECT j.id FROM job j JOIN team t ON t.id = team LIMIT 1", WRITE]),
    ("Reuse of space", "CREATE VIEW v AS SELECT id FROM job", &["!SELECT * FROM v LIMIT 1", WRITE]),
    (
        "Reuse of space",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT id FROM job LIMIT 1'",
        &["!SELECT f()", WRITE],
    ),
    (
        "Reuse of space",
        "CREATE TABLE p (k int) PARTITION BY RANGE (k);
         CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (9);
         INSERT INTO p VALUES (1), (2)",
        &["!SELECT k FROM p LIMIT 1", "DELETE FROM p WHERE k = 2"],
    ),
    ("", "", &[FIRST_NEW, "INSERT INTO job VALUES (4, 'new')", "UPDATE team SET n = 2"]),
    ("", "", &["SELECT id FROM team LIMIT 1", WRITE]),
    ("", "", &["SELECT * FROM job WHERE token = (SELECT max(n) FROM team) LIMIT 1", WRITE]),
    ("", "", &["SELECT * FROM job WHERE state = 'old' LIMIT 1", WRITE]),
    ("", "", &["SELECT * FROM job LIMIT 21; SELECT 1 FROM job LIMIT 1", WRITE]),
    ("", "", &["SELECT EXISTS (SELECT id FROM job LIMIT 1)", WRITE]),
    ("", "", &["SELECT id FROM job ORDER BY prio, id LIMIT 1 FOR UPDATE SKIP LOCKED", WRITE]),
    ("", "", &["SELECT * FROM team t LEFT JOIN job j ON t.id = team WHERE token = 1 LIMIT 1", WRITE]),
    ("Order of ties", "", &["!SELECT id FROM job ORDER BY prio LIMIT 1"]),
    ("", "", &["SELECT id FROM job ORDER BY state LIMIT 1; SELECT id FROM job ORDER BY prio LIMIT 3"]),
    (
        "Order of ties",
        "INSERT INTO team SELECT i, 0 FROM generate_series(3, 105) i",
        &["!SELECT b.id FROM team a JOIN team b ON a.id > b.id + 100 ORDER BY a.id DESC LIMIT 1"],
    ),
    (
        "Stopped clock",
        "CREATE TABLE log (at timestamptz)",
        &["!INSERT INTO log SELECT clock_timestamp() FROM generate_series(1, 13)"],
    ),
    (
        "Locks of a failed statement",
        "",
        &["!SELECT id FROM job FOR UPDATE NOWAIT", "UPDATE job SET token = 2 WHERE id = 1"],
    ),
    ("", "", &["SELECT id FROM job FOR UPDATE NOWAIT", "INSERT INTO job VALUES (1)"]),
    (
        "Concurrent build of a unique index",
        "",
        &[
            "!CREATE UNIQUE INDEX CONCURRENTLY i ON team (n) WHERE id > 1",
            "BEGIN; INSERT INTO team VALUES (3, 3); COMMIT",
            "BEGIN; INSERT INTO team VALUES (4, 1); COMMIT",
        ],
    ),
    ("Privileges during a schema change", "", &["!GRANT ALL ON job TO PUBLIC", "ALTER TABLE job ADD c int"]),
    ("", "", &["GRANT ALL ON team TO PUBLIC", "ALTER TABLE job ADD c int"]),
    ("", "", &["SELECT 1 FROM visit, job, team", "BEGIN; LOCK visit, team, job; COMMIT"]),
    ("", "", &["SELECT 1 FROM job, team", "BEGIN; LOCK job; TRUNCATE team, job; COMMIT"]),
    ("Generic plans", PARTITIONS, &["!SELECT count_of(1)", "TRUNCATE p2"]),
    ("Generic plans", PARTITIONS, &[PREPARE_COUNT, "BEGIN; LOCK p2; COMMIT"]),
    ("", PARTITIONS, &["SELECT count_of(2)", "TRUNCATE p2"]),
    ("", PARTITIONS, &["SELECT count_of(1)", "DROP TABLE p2"]),
    ("", PARTITIONS, &["SELECT count_of(1)", "CREATE INDEX ON p2 (k)"]),
    ("", PARTITIONS, &["SELECT count(*) FROM p WHERE k = 1", "TRUNCATE p2"]),
    ("Unchecked values", EXTENSIONS, &["!UPDATE team SET bounds = '1, 2'"]),
    ("Unchecked values", EXTENSIONS, &["!UPDATE team SET terms = 'b a'"]),
    ("Indexes with a key of unknown order", EXTENSIONS, &["!SELECT id FROM job WHERE state = 'new'"]),
    ("", EXTENSIONS, &["UPDATE team SET path = 'a.b'"]),
];

const READ_COMMITTED: &str = "SET GLOBAL transaction_isolation = 'READ-COMMITTED'";
const ONE_THEN_TWO: &str =
    "BEGIN; UPDATE team SET n = 2 WHERE id = 1; !DELETE FROM team WHERE id = 2; ROLLBACK";
const TWO_THEN_ONE: &str =
    "BEGIN; UPDATE team SET n = 2 WHERE id = 2; !DELETE FROM team WHERE id = 1; ROLLBACK";

#[rustfmt::skip]
const MYSQL: &[Case] = &[
    ("Order of ties", "", &["!SELECT id FROM job ORDER BY prio LIMIT 2"]),
    ("Order of ties", "", &["!DELETE FROM job ORDER BY prio LIMIT 2"]),
    ("", "", &["SELECT id FROM job ORDER BY prio LIMIT 1"]),
    (
        "Order of ties",
        "INSERT INTO team WITH RECURSIVE s (i) AS (SELECT 3 UNION ALL SELECT i + 1 FROM s WHERE i < 40)
         SELECT i, 1 FROM s",
        &["!SELECT id = 37 FROM team ORDER BY n LIMIT 1"],
    ),
    ("", "", &["SELECT id FROM job ORDER BY state LIMIT 1; SELECT id FROM job ORDER BY prio LIMIT 3"]),
    ("", "", &[FIRST_NEW, WRITE]),
    ("Joins of three or more tables", "", &["!SELECT 1 FROM job, team a, team b FOR UPDATE"]),
    ("", "", &["SELECT 1 FROM job, team a, team b"]),
    ("", "", &["SELECT 1 FROM job STRAIGHT_JOIN team a STRAIGHT_JOIN team b FOR UPDATE"]),
    ("", "", &["SELECT 1 FROM job j, team a, team b WHERE j.id = 1 AND a.id = team AND b.id = prio FOR UPDATE"]),
    (
        "Semijoins that start with the subquery",
        "INSERT INTO job (id) VALUES (4), (5), (6), (7), (8), (9), (10), (11), (12)",
        &["!DELETE FROM job WHERE id IN (SELECT id FROM team)", "UPDATE team SET n = 2"],
    ),
    (
        "",
        "INSERT INTO job (id) VALUES (4), (5), (6), (7), (8), (9), (10), (11), (12)",
        &["DELETE FROM job WHERE id IN (SELECT id FROM team)"],
    ),
    (
        "Joins with a locking derived table (MySQL)",
        READ_COMMITTED,
        &["!UPDATE team t STRAIGHT_JOIN (SELECT id FROM job LIMIT 2 FOR UPDATE) j ON j.id = t.id SET n = 2"],
    ),
    ("", "", &["UPDATE team t STRAIGHT_JOIN (SELECT id FROM job LIMIT 2 FOR UPDATE) j ON j.id = t.id SET n = 2"]),
    (
        "Semijoins at READ COMMITTED (MySQL, MariaDB 11.8)",
        READ_COMMITTED,
        &["!UPDATE team SET n = 2 WHERE EXISTS (SELECT 1 FROM job WHERE job.team = team.id)"],
    ),
    ("", "", &["DELETE FROM job WHERE id = 1 AND EXISTS (SELECT 1 FROM team WHERE n = prio)"]),
    ("", "", &["UPDATE job SET token = prio, prio = 7 WHERE team IN (SELECT n FROM team WHERE id = 1)"]),
    ("", "", &["UPDATE job SET token = 9 WHERE id = 1", "UPDATE job SET token = 9 WHERE id = 2"]),
    ("", "", &[ONE_THEN_TWO, TWO_THEN_ONE]),
    (
        "Time of detection (MySQL)",
        "",
        &[
            "BEGIN; SELECT n FROM team WHERE id = 1 FOR SHARE; !DELETE FROM team WHERE id = 1; ROLLBACK",
            "BEGIN; SELECT n FROM team WHERE id = 1 FOR SHARE; DELETE FROM team WHERE id = 1; ROLLBACK",
            "BEGIN; SELECT n FROM team WHERE id = 1 FOR SHARE; ROLLBACK",
        ],
    ),
];

const LINKS: &str = "CREATE TABLE link (id int PRIMARY KEY, url varchar(50), KEY (url(3)));
    INSERT INTO link VALUES (1, '/home'), (2, '/about'), (3, '/shop')";

#[rustfmt::skip]
const MYSQL_8_4: &[Case] = &[
    ("Prefix indexes (MySQL 8.4)", LINKS, &["!DELETE FROM link WHERE url = '/home'"]),
    ("", LINKS, &["DELETE FROM link WHERE id = 1; SELECT id FROM link WHERE url = '/shop'"]),
];

#[rustfmt::skip]
const MARIADB: &[Case] = &[
    (
        "Shared locks through a prefix index (MariaDB)",
        LINKS,
        &["!SELECT id FROM link WHERE url = '/' LOCK IN SHARE MODE", "DELETE FROM link WHERE id = 1"],
    ),
    ("", LINKS, &["SELECT id FROM link WHERE url = '/' LOCK IN SHARE MODE"]),
    ("", LINKS, &["SELECT id FROM link WHERE url = '/' FOR UPDATE", "DELETE FROM link WHERE id = 1"]),
    (
        "Semijoins at READ COMMITTED (MySQL, MariaDB 11.8)",
        READ_COMMITTED,
        &["!UPDATE job SET prio = 1 WHERE team IN (SELECT n FROM team)"],
    ),
    ("", "", &["UPDATE job SET prio = 1 WHERE team IN (SELECT n FROM team)"]),
    (
        "AUTO-INC lock (MariaDB)",
        "CREATE TABLE log (id int AUTO_INCREMENT PRIMARY KEY, v int)",
        &[
            "BEGIN; UPDATE team SET n = 2 WHERE id = 2; !INSERT INTO log (v) VALUES (7); COMMIT",
            "INSERT INTO log (v) SELECT id FROM team",
            "INSERT INTO log (v) VALUES (8)",
        ],
    ),
];

/// Checks that a case gets the note of its difference and of no other.
fn check(server: BoxedEngine, known: &[&KnownDifference], (name, setup, processes): &Case) {
    let mut explorer = Explorer::from_boxed(server)
        .setup(SETUP)
        .never(
            "a limit in a property",
            "SELECT id FROM job LIMIT 1 OFFSET 99",
        )
        // Some cases only read `job`, which is vacuous without other evidence of their work.
        .sometimes("a visit", "SELECT n FROM visit")
        .allow_no_contention()
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default);
    if !setup.is_empty() {
        explorer = explorer.setup(*setup);
    }
    for (number, &script) in processes.iter().enumerate() {
        let work = move |mut worker: Worker| async move {
            let mut session = worker.session();
            if number == 0 {
                // A check in which no write succeeds is vacuous.
                session.execute("INSERT INTO visit VALUES (1)", &[]).await?;
            }
            for sql in script.split("; ") {
                // Several conditions need a statement that fails.
                session.batch_execute(sql.trim_start_matches('!')).await?;
            }
            Ok::<(), DbError>(())
        };
        explorer = explorer.process(&format!("p{number}"), work);
    }
    let found = explorer
        .run()
        .unwrap_or_else(|e| panic!("{processes:?}: {e}"));
    assert_eq!(found.verdict, Verdict::Holds, "{processes:?}: {found}");
    let notes: Vec<String> = found.notes.iter().map(ToString::to_string).collect();
    for difference in known {
        let note = notes.iter().find(|note| note.ends_with(difference.note));
        let applies = difference.name == *name;
        assert_eq!(
            note.is_some(),
            applies,
            "{}: {processes:?}: {found}",
            difference.name
        );
        let statements = processes.iter().flat_map(|script| script.split("; "));
        for sql in statements.filter_map(|sql| sql.strip_prefix('!')) {
            let start = sql[..sql.len().min(50)].trim_end();
            assert!(
                note.is_none_or(|note| note.contains(start)),
                "{sql}: {found}"
            );
        }
    }
}

#[test]
fn a_violation_names_only_the_differences_that_can_have_caused_it() {
    let found = Explorer::from_boxed(Box::new(Postgres::default()))
        .setup(SETUP)
        .setup(EXTENSIONS)
        .never("unchanged", "SELECT id FROM team WHERE n = 2")
        .process("worker", |mut worker: Worker| async move {
            let sql =
                "SELECT id FROM job ORDER BY prio LIMIT 1; UPDATE team SET bounds = '1, 2', n = 2";
            worker.session().batch_execute(sql).await?;
            Ok::<(), DbError>(())
        })
        .run()
        .unwrap();
    assert!(found.verdict.violation().is_some(), "{found}");
    assert_eq!(found.notes.len(), 1, "{found}");
    assert!(
        found.notes[0]
            .to_string()
            .contains("kept as it was written")
    );
}

fn assert_all_tested<'c>(
    known: &[&KnownDifference],
    cases: impl Iterator<Item = &'c Case> + Clone,
) {
    for difference in known {
        let is_tested = cases.clone().any(|case| case.0 == difference.name);
        assert!(is_tested, "`{}` has no test", difference.name);
    }
}

#[test]
fn postgres_announces_its_differences_where_they_apply() {
    let known = rowlock_postgres::KNOWN_DIFFERENCES;
    for case in POSTGRES {
        check(Box::new(Postgres::default()), known, case);
    }
    assert_all_tested(known, POSTGRES.iter());
}

#[test]
fn innodb_announces_its_differences_where_they_apply() {
    let known = rowlock_mysql::KNOWN_DIFFERENCES;
    for (flavor, cases) in [
        (Flavor::MYSQL, MYSQL),
        (Flavor::mysql(rowlock_model::MySqlVersion::V8_4), MYSQL_8_4),
        (Flavor::MARIADB_11_8, MARIADB),
    ] {
        for case in cases {
            check(Box::new(MySql::new(flavor)), known, case);
        }
    }
    assert_all_tested(known, MYSQL.iter().chain(MYSQL_8_4).chain(MARIADB));
}

/// MySQL rejects the first two statements with error 1443, and runs the condition of the third for each row.
#[test]
fn mysql_does_not_run_what_it_would_get_wrong() {
    for (sql, is_supported) in [
        (
            "UPDATE job SET prio = 1 WHERE id IN (SELECT id FROM plain)",
            false,
        ),
        (
            "DELETE FROM job WHERE id = (SELECT max(id) FROM nested)",
            false,
        ),
        (
            "UPDATE job SET prio = 1 WHERE (@n := coalesce(@n, 0) + 1) > 2",
            false,
        ),
        (
            "UPDATE job SET prio = 1 WHERE id IN (SELECT id FROM latest)",
            true,
        ),
        (
            "UPDATE job SET prio = 1 WHERE id IN (SELECT id FROM (SELECT id FROM plain) d)",
            true,
        ),
        (
            "UPDATE job SET prio = 1 WHERE (@n := 1) = 1 AND (@last := id) > 0",
            true,
        ),
    ] {
        assert_support(Flavor::MYSQL, sql, is_supported);
    }
}

/// The manuals guarantee no order for the assignments of an `UPDATE` with a join.
#[test]
fn an_assignment_in_a_join_does_not_read_what_may_have_been_set() {
    for (sql, is_supported) in [
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET prio = 9, n = prio + 1 WHERE j.id = 1",
            false,
        ),
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET n = prio + 1, prio = 9 WHERE j.id = 1",
            false,
        ),
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET n = 9, prio = n + 1 WHERE j.id = 1",
            false,
        ),
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET prio = 9, token = prio + 1 WHERE j.id = 1",
            false,
        ),
        // The server updates the team first, and the second of its two jobs reads the new value.
        (
            "UPDATE job j JOIN team t ON t.id = j.team SET prio = n + 1, n = 0 WHERE t.id = 1",
            false,
        ),
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET prio = n + 1, n = 0 WHERE j.id = 1",
            true,
        ),
        (
            "UPDATE job j JOIN team t ON t.id = j.id SET prio = prio + 1, n = n + token WHERE j.id = 1",
            true,
        ),
    ] {
        for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
            assert_support(flavor, sql, is_supported);
        }
    }
}

fn assert_support(flavor: Flavor, sql: &'static str, is_supported: bool) {
    let found = Explorer::from_boxed(Box::new(MySql::new(flavor)))
        .setup(SETUP)
        .setup(
            "CREATE VIEW plain AS SELECT id FROM job; CREATE VIEW nested AS SELECT id FROM plain;
             CREATE VIEW latest AS SELECT max(id) AS id FROM job",
        )
        .never("unchanged", "SELECT id FROM job WHERE prio = 1")
        .process("worker", move |mut worker: Worker| async move {
            worker.session().batch_execute(sql).await?;
            Ok::<(), DbError>(())
        })
        .run()
        .unwrap();
    let is_unsupported = matches!(found.verdict, Verdict::Unsupported(_));
    assert_eq!(is_unsupported, !is_supported, "{sql}: {found}");
}

/// Appends a list item, wrapped at 100 columns.
fn write_item(out: &mut String, text: &str) {
    let mut line = "-".to_owned();
    for word in text.split(' ') {
        if line.len() + 1 + word.len() > 100 {
            writeln!(out, "{line}").unwrap();
            " ".clone_into(&mut line);
        }
        line.extend([" ", word]);
    }
    writeln!(out, "{line}").unwrap();
}

#[test]
fn the_documentation_lists_the_announced_differences() {
    const BEGIN: &str = "<!-- generated by sim/tests/known_differences.rs -->\n";
    const END: &str = "<!-- end of generated text -->";
    let mut list = String::new();
    for (server, known) in [
        ("PostgreSQL", rowlock_postgres::KNOWN_DIFFERENCES),
        ("MySQL and MariaDB", rowlock_mysql::KNOWN_DIFFERENCES),
    ] {
        writeln!(list, "\n### Announced on {server}\n").unwrap();
        for each in known {
            let item = format!(
                "**{}.** {} A statement gets the note if {}.",
                each.name, each.description, each.condition
            );
            write_item(&mut list, &item);
        }
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compatibility.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = page.split_once(BEGIN).expect("the list has a beginning");
    let (_, after) = rest.split_once(END).expect("the list has an end");
    expect_file![path].assert_eq(&format!("{before}{BEGIN}{list}\n{END}{after}"));
}
