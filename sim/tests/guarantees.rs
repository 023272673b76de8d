//! Tests the built-in guarantees. Known anomalies must be found and named where the servers allow
//! them, and nothing must be found elsewhere.

use rowlock_engine::database::Engine;
use rowlock_explorer::{Explorer, ProcessSpec, Worker};
use rowlock_model::verdict::{Bounds, Limits, Verdict, Violation};
use rowlock_model::{Guarantee, Isolation, Session as _};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;
use rowlock_testing::anomaly::{self, Cell};

/// Adds a process that runs `statements` and rolls back at the first error.
fn process(
    explorer: Explorer,
    name: &str,
    level: Isolation,
    statements: &'static [&'static str],
) -> Explorer {
    let run = move |mut worker: Worker| async move {
        let mut session = worker.session();
        for statement in statements {
            if session.execute(statement, &[]).await.is_err() {
                let _ = session.execute("ROLLBACK", &[]).await;
                break;
            }
        }
    };
    explorer.process(name, run).isolation(level)
}

const TABLE: &str = "CREATE TABLE t (id INT PRIMARY KEY, v INT NOT NULL); \
    INSERT INTO t VALUES (1, 10), (2, 10)";

fn explore<D: Engine + Clone>(
    db: D,
    level: Isolation,
    programs: &[&'static [&'static str]],
    guarantees: &[Guarantee],
) -> Option<Box<Violation>> {
    let mut explorer = Explorer::new(db)
        .setup(TABLE)
        .allow_no_contention()
        .allow_blocked_forever();
    for (at, program) in programs.iter().enumerate() {
        explorer = process(explorer, &format!("p{}", at + 1), level, program);
    }
    for guarantee in guarantees {
        explorer = explorer.guarantee(*guarantee);
    }
    match explorer.run().expect("the exploration runs").verdict {
        Verdict::Holds => None,
        Verdict::Violated(violation) => Some(violation),
        other => panic!("{other}"),
    }
}

/// Each transaction reads a row and then writes a value derived from it.
const LOST_UPDATE: [&[&str]; 2] = [
    &[
        "BEGIN",
        "SELECT v FROM t WHERE id = 1",
        "UPDATE t SET v = 11 WHERE id = 1",
        "COMMIT",
    ],
    &[
        "BEGIN",
        "SELECT v FROM t WHERE id = 1",
        "UPDATE t SET v = 12 WHERE id = 1",
        "COMMIT",
    ],
];

/// Both transactions read both rows, and each writes a different one.
const WRITE_SKEW: [&[&str]; 2] = [
    &[
        "BEGIN",
        "SELECT v FROM t",
        "UPDATE t SET v = 11 WHERE id = 1",
        "COMMIT",
    ],
    &[
        "BEGIN",
        "SELECT v FROM t",
        "UPDATE t SET v = 21 WHERE id = 2",
        "COMMIT",
    ],
];

/// Fekete, O'Neil and O'Neil, "A read-only transaction anomaly under snapshot isolation" (2004).
const READ_ONLY: [&[&str]; 3] = [
    &[
        "BEGIN",
        "SELECT v FROM t",
        "UPDATE t SET v = -11 WHERE id = 1",
        "COMMIT",
    ],
    &["UPDATE t SET v = 30 WHERE id = 2"],
    &["SELECT v FROM t"],
];

/// Read-modify-write within a single statement, which is atomic.
const ATOMIC: [&[&str]; 2] = [
    &["UPDATE t SET v = v + 1 WHERE id = 1"],
    &["BEGIN", "UPDATE t SET v = v + 1 WHERE id = 1", "COMMIT"],
];

fn is_serializable(
    db: impl Engine + Clone,
    level: Isolation,
    programs: &[&'static [&'static str]],
) -> bool {
    let found = explore(db, level, programs, &[Guarantee::Serializable]);
    if let Some(violation) = &found {
        assert_eq!(violation.property, "serializable");
    }
    found.is_none()
}

use Isolation::{ReadCommitted as RC, RepeatableRead as RR, Serializable as SER};

#[test]
fn lost_update_is_not_serializable() {
    let postgres = |level| is_serializable(Postgres::default(), level, &LOST_UPDATE);
    assert!(!postgres(RC));
    assert!(postgres(RR));
    assert!(postgres(SER));
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_10_11] {
        let innodb = |level| is_serializable(MySql::new(flavor), level, &LOST_UPDATE);
        assert!(!innodb(RC));
        assert!(!innodb(RR));
        assert!(innodb(SER));
    }
    // InnoDB in MariaDB 11.8 rejects changes to a row version that its snapshot cannot see.
    assert!(is_serializable(
        MySql::new(Flavor::MARIADB_11_8),
        RR,
        &LOST_UPDATE
    ));
    assert!(is_serializable(Sqlite::default(), SER, &LOST_UPDATE));
}

#[test]
fn write_skew_is_not_serializable() {
    let postgres = |level| is_serializable(Postgres::default(), level, &WRITE_SKEW);
    assert!(!postgres(RC));
    assert!(!postgres(RR));
    assert!(postgres(SER));
    let innodb = |level| is_serializable(MySql::new(Flavor::MYSQL), level, &WRITE_SKEW);
    assert!(!innodb(RR));
    assert!(innodb(SER));
    assert!(is_serializable(
        Sqlite::default().with_wal(),
        SER,
        &WRITE_SKEW
    ));
}

#[test]
fn read_only_transaction_anomaly_is_found() {
    let postgres = |level| is_serializable(Postgres::default(), level, &READ_ONLY);
    // Without the reader only two orders remain, and both are serializable.
    assert!(is_serializable(Postgres::default(), RR, &READ_ONLY[..2]));
    assert!(!postgres(RR));
    assert!(postgres(SER));
}

#[test]
fn atomic_statements_are_serial() {
    for level in [RC, RR, SER] {
        assert!(is_serializable(Postgres::default(), level, &ATOMIC));
        assert!(is_serializable(MySql::new(Flavor::MYSQL), level, &ATOMIC));
    }
    assert!(is_serializable(Sqlite::default(), SER, &ATOMIC));
}

#[test]
fn serializability_violation_explains_the_difference() {
    let found = explore(
        Postgres::default(),
        RC,
        &LOST_UPDATE,
        &[Guarantee::Serializable],
    );
    let violation = found.expect("a lost update");
    assert!(
        violation
            .detail
            .starts_with("no serial order of the 2 committed transactions"),
        "{}",
        violation.detail
    );
    // The schedule has only two transactions of four statements each, and one resumption.
    assert!(
        violation.schedule.events.len() <= 9,
        "{:#?}",
        violation.schedule.events
    );
}

#[test]
fn finished_process_must_release_its_resources() {
    let leak = |db: Postgres, program: &'static [&'static str]| {
        explore(db, RC, &[program], &[Guarantee::NoLeak]).map(|violation| violation.detail)
    };
    let postgres = Postgres::default;
    assert_eq!(
        leak(postgres(), &["BEGIN", "SELECT v FROM t", "COMMIT"]),
        None
    );
    assert_eq!(
        leak(postgres(), &["BEGIN", "SELECT v FROM t FOR UPDATE"]).as_deref(),
        Some("p1 has finished but still holds an open transaction")
    );
    assert_eq!(
        leak(
            postgres(),
            &[
                "SELECT pg_advisory_lock(7)",
                "SELECT pg_advisory_lock(7)",
                "SELECT pg_advisory_unlock(7)"
            ]
        )
        .as_deref(),
        Some("p1 has finished but still holds the advisory lock 7")
    );
    assert_eq!(
        leak(
            postgres(),
            &["BEGIN", "SELECT pg_advisory_xact_lock(7)", "COMMIT"]
        ),
        None
    );
    let innodb = explore(
        MySql::new(Flavor::MYSQL),
        RR,
        &[&["SELECT GET_LOCK('a', 1)"]],
        &[Guarantee::NoLeak],
    );
    assert_eq!(
        innodb.expect("a leak").detail,
        "p1 has finished but still holds the lock 'a'"
    );
}

/// A closed or lost session leaks nothing, because the server terminates it.
#[test]
fn closed_or_lost_session_leaks_nothing() {
    fn leaks<D: Engine + Clone>(db: D) -> Verdict {
        let run = |mut worker: Worker| async move {
            let mut session = worker.session();
            let _ = session.execute("BEGIN", &[]).await;
            let sql = "UPDATE t SET v = 1 WHERE id = 1";
            if session.execute(sql, &[]).await.is_ok() {
                let _ = session.close().await;
            }
        };
        let bounds = Bounds {
            drops: 1,
            kills: 1,
            ..Bounds::default()
        };
        let explorer = Explorer::new(db).setup(TABLE).allow_no_contention();
        let explorer = explorer.process("p", run).bounds(bounds);
        let explored = explorer.guarantee(Guarantee::NoLeak).run();
        explored.expect("the exploration runs").verdict
    }
    assert_eq!(leaks(Postgres::default()), Verdict::Holds);
    assert_eq!(leaks(MySql::new(Flavor::MYSQL)), Verdict::Holds);
    assert_eq!(leaks(Sqlite::default()), Verdict::Holds);
}

/// Returns the anomaly, if any, that some interleaving of the programs shows on a database.
fn find_anomaly<D: Engine + Clone>(
    db: D,
    level: Isolation,
    programs: &[&'static [&'static str]],
) -> Option<String> {
    let found = explore(db, level, programs, &Guarantee::ANOMALIES);
    found.map(|violation| violation.property.to_string())
}

#[test]
fn anomalies_are_classified_by_name() {
    let postgres = |level, programs| find_anomaly(Postgres::default(), level, programs);
    assert_eq!(postgres(RC, &LOST_UPDATE).as_deref(), Some("no G-single"));
    assert_eq!(postgres(RR, &LOST_UPDATE), None);
    assert_eq!(postgres(RR, &WRITE_SKEW).as_deref(), Some("no G2-item"));
    assert_eq!(postgres(SER, &WRITE_SKEW), None);
    assert_eq!(postgres(RR, &READ_ONLY[..2]), None);
    assert_eq!(postgres(RR, &READ_ONLY).as_deref(), Some("no G2-item"));
    assert_eq!(postgres(SER, &READ_ONLY), None);
    for level in [RC, RR, SER] {
        assert_eq!(postgres(level, &ATOMIC), None);
    }
    const PHANTOM: [&[&str]; 2] = [
        &[
            "BEGIN",
            "SELECT v FROM t WHERE v > 20",
            "INSERT INTO t VALUES (3, 30)",
            "COMMIT",
        ],
        &[
            "BEGIN",
            "SELECT v FROM t WHERE v > 20",
            "INSERT INTO t VALUES (4, 40)",
            "COMMIT",
        ],
    ];
    assert_eq!(postgres(RR, &PHANTOM).as_deref(), Some("no G2"));
    assert_eq!(postgres(SER, &PHANTOM), None);
    // Inserted rows that match no scan predicate create no dependency.
    const APART: [&[&str]; 2] = [
        &[
            "BEGIN",
            "SELECT v FROM t WHERE v > 20",
            "INSERT INTO t VALUES (3, 3)",
            "COMMIT",
        ],
        &[
            "BEGIN",
            "SELECT v FROM t WHERE v > 20",
            "INSERT INTO t VALUES (4, 4)",
            "COMMIT",
        ],
    ];
    assert_eq!(postgres(RR, &APART), None);
}

#[test]
fn a_cycle_is_shown_with_its_statements() {
    let found = explore(Postgres::default(), RC, &LOST_UPDATE, &Guarantee::ANOMALIES);
    let violation = found.expect("a lost update");
    let statements: Vec<&str> = violation
        .relevant_events
        .iter()
        .filter_map(|at| violation.schedule.events[*at].statement.as_ref())
        .map(|statement| &*statement.sql)
        .collect();
    assert!(
        statements.contains(&"SELECT v FROM t WHERE id = 1"),
        "{statements:?}"
    );
    assert!(
        statements.iter().any(|sql| sql.starts_with("UPDATE")),
        "{statements:?}"
    );
    assert!(
        violation.detail.contains("read a row that is replaced by"),
        "{}",
        violation.detail
    );
}

/// Splits a script of the matrix into one program per session.
fn programs(
    anomaly: &anomaly::Anomaly,
    level: &anomaly::SessionSettings,
) -> Vec<&'static [&'static str]> {
    let mut sessions: Vec<(&str, Vec<&'static str>)> = Vec::new();
    for line in anomaly.script.lines() {
        let (name, sql) = line.split_once(": ").expect("a line names its session");
        let sql: &'static str = String::leak(level.adapt(sql));
        match sessions.iter_mut().find(|(session, _)| *session == name) {
            Some((_, list)) => list.push(sql),
            None => sessions.push((name, vec![sql])),
        }
    }
    sessions
        .into_iter()
        .map(|(_, list)| &*list.leak())
        .collect()
}

/// Returns the guarantees that correspond to a script's anomaly in Adya's classification.
fn anomaly_guarantees(name: &str) -> &'static [Guarantee] {
    match name {
        "G0" => &[Guarantee::NoG0],
        "G1a" => &[Guarantee::NoG1a],
        "G1b" => &[Guarantee::NoG1b],
        "G1c" => &[Guarantee::NoG1c],
        "P4"
        | "P4-forupdate"
        | "P4-snapshot-then-forupdate"
        | "P4-atomic"
        | "P4-cas"
        | "G-single"
        | "G-single-dep"
        | "G-single-write"
        | "PMP"
        | "PMP-write"
        | "P2-fuzzy"
        | "OTV"
        | "P3-phantom-locking"
        | "P3-phantom-snapshot-then-update" => &[
            Guarantee::NoG1a,
            Guarantee::NoG1b,
            Guarantee::NoG1c,
            Guarantee::NoGSingle,
        ],
        _ => &Guarantee::ANOMALIES,
    }
}

/// Compares the cells of the matrix that satisfy `filter` with the results of exploring their
/// scripts.
fn compare(filter: impl Fn(&Cell) -> bool) -> (usize, Vec<String>) {
    let anomalies = anomaly::parse(include_str!("anomalies/anomalies.toml")).expect("anomalies");
    let cells = Cell::parse(include_str!("anomalies/matrix.tsv")).expect("a matrix");
    let mut count = 0;
    let mut different = Vec::new();
    for cell in cells.iter().filter(|cell| filter(cell)) {
        let anomaly = anomalies
            .iter()
            .find(|a| a.name == cell.anomaly)
            .expect("a script");
        let level = cell.settings().expect("a known level");
        let programs = programs(anomaly, &level);
        let run = |explorer: Option<Box<Violation>>| {
            explorer.map(|violation| violation.property.to_string())
        };
        let kinds = anomaly_guarantees(&cell.anomaly);
        let found = match (&*cell.engine, &*cell.version) {
            ("SQLite", _) if cell.level.starts_with("WAL") => run(explore_cell(
                Sqlite::default().with_wal(),
                anomaly,
                &level,
                &programs,
                kinds,
            )),
            ("SQLite", _) => run(explore_cell(
                Sqlite::default(),
                anomaly,
                &level,
                &programs,
                kinds,
            )),
            ("MySQL", _) => run(explore_cell(
                MySql::new(Flavor::MYSQL),
                anomaly,
                &level,
                &programs,
                kinds,
            )),
            (_, version) => {
                let flavor = if version.starts_with("10.11.") {
                    Flavor::MARIADB_10_11
                } else {
                    Flavor::MARIADB_11_8
                };
                run(explore_cell(
                    MySql::new(flavor),
                    anomaly,
                    &level,
                    &programs,
                    kinds,
                ))
            }
        };
        count += 1;
        // These scripts check only the final value, but their dependencies can still form a cycle.
        let by_value = matches!(&*cell.anomaly, "P4-atomic" | "P4-cas");
        // The matrix covers only the script's order. In other orders, the first read of PMP-write
        // is not repeatable.
        let by_order = cell.level.starts_with("READ UNCOMMITTED") && cell.anomaly == "PMP-write";
        let allowed = cell.outcome == "allowed" || (by_value || by_order) && found.is_some();
        let reads = &cell.observed.shows;
        let is_expected = match &*cell.anomaly {
            // OTV is only one kind of G-single, and READ COMMITTED allows another. If the reads of
            // T3 differ on the real server, it has read a version that T2 replaces (an
            // anti-dependency) and then T2's version (a read dependency).
            "OTV" if !allowed && reads.windows(2).any(|pair| pair[0] != pair[1]) => {
                found.as_deref() == Some("no G-single")
            }
            _ => allowed == found.is_some(),
        };
        if !is_expected {
            different.push(format!(
                "{} {} {}: {} and {found:?}",
                cell.engine, cell.level, cell.anomaly, cell.outcome
            ));
        }
    }
    (count, different)
}

fn explore_cell<D: Engine + Clone>(
    db: D,
    anomaly: &anomaly::Anomaly,
    level: &anomaly::SessionSettings,
    programs: &[&'static [&'static str]],
    guarantees: &[Guarantee],
) -> Option<Box<Violation>> {
    let mut explorer = Explorer::new(db)
        .setup(&*anomaly.setup)
        .allow_no_contention()
        .allow_blocked_forever()
        .limits(Limits {
            states: 200_000,
            ..Limits::default()
        });
    for (at, program) in programs.iter().copied().enumerate() {
        let run = move |mut worker: Worker| async move {
            let mut session = worker.session();
            for statement in program {
                if session.execute(statement, &[]).await.is_err() {
                    let _ = session.execute("rollback", &[]).await;
                    break;
                }
            }
        };
        let mut spec = ProcessSpec::new(format!("T{}", at + 1), run);
        spec.connect = level.connect.as_deref().map(Into::into);
        spec.isolation = level.isolation;
        explorer = explorer.add(spec);
    }
    for guarantee in guarantees {
        explorer = explorer.guarantee(*guarantee);
    }
    match explorer.run().expect("the exploration runs").verdict {
        Verdict::Holds => None,
        Verdict::Violated(violation) => Some(violation),
        other => panic!("{}: {other}", anomaly.name),
    }
}

#[test]
#[ignore = "run by .ci/deep"]
fn every_cell_of_the_matrix_shows_its_anomaly_or_none() {
    let (count, different) = compare(|_| true);
    assert_eq!(count, 462);
    assert!(
        different.is_empty(),
        "{} differ\n{}",
        different.len(),
        different.join("\n")
    );
}

#[test]
fn the_otv_script_shows_g_single_at_read_committed() {
    let (count, different) = compare(|cell| {
        cell.engine == "MySQL" && cell.level == "READ COMMITTED" && cell.anomaly == "OTV"
    });
    assert_eq!(count, 1);
    assert!(different.is_empty(), "{different:?}");
}

#[test]
fn cells_of_the_matrix_show_their_anomaly_or_none() {
    let (count, different) = compare(|cell| {
        (cell.engine == "MySQL" || cell.engine == "SQLite" && cell.level == "WAL/BEGIN DEFERRED")
            && !matches!(&*cell.anomaly, "RO" | "G2-fekete" | "OTV")
    });
    assert_eq!(count, 95);
    assert!(
        different.is_empty(),
        "{} differ\n{}",
        different.len(),
        different.join("\n")
    );
}
