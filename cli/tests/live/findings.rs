//! Checks the kinds, the explanations and the fixes of what a search on a real server finds.

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::needs;
use serde_json::Value;

use crate::fallback::check;

type Test = fn(&str) -> Result<(), Failed>;

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect: Dialect, test: Test| {
        let database = dialect.name();
        let trial = Trial::test(format!("findings::{name}_on_{database}"), move || {
            test(database)
        });
        needs(trial, dialect, installed)
    };
    vec![
        trial("explains", Dialect::Postgres, explains),
        long(trial("fixes", Dialect::Postgres, fixes)),
        trial("judges", Dialect::Postgres, judges),
        trial("asks_for_the_level", Dialect::Postgres, asks_for_the_level),
        trial(
            "tries_a_dummy_write",
            Dialect::Postgres,
            tries_a_dummy_write,
        ),
        long(trial("explains", Dialect::MySql, explains)),
        long(trial("fixes", Dialect::MySql, fixes)),
        trial("judges", Dialect::MySql, judges),
    ]
}

/// Returns a scenario in which two processes send `statements`, with 1 and 2 in place of `OWN`, and the
/// other number in place of `OTHER`. `check` is a line of the file's head.
fn scenario(database: &str, check: &str, statements: &[&str]) -> String {
    let mut text = format!(
        r#"
        title = "Two processes"
        databases = ["{database}"]
        {check}
        setup = """
            CREATE TABLE fee (n int); INSERT INTO fee VALUES (30);
            CREATE TABLE badge (owner int);
            CREATE TABLE ticket (id serial PRIMARY KEY, owner int);
            CREATE TABLE wallet (id int PRIMARY KEY, balance int);
            INSERT INTO wallet VALUES (1, 100), (2, 100)"""
        "#
    );
    for (name, own, other) in [("ann", "1", "2"), ("bob", "2", "1")] {
        text += &format!("[[process]]\nname = \"{name}\"\n");
        for (number, statement) in statements.iter().enumerate() {
            let statement = statement.replace("OWN", own).replace("OTHER", other);
            let (sql, when) = statement.split_once(" IF ").unwrap_or((&statement, "true"));
            text += &format!(
                "[[process.step]]\nname = \"s{number}\"\nsql = \"{sql}\"\nwhen = \"{when}\"\n"
            );
        }
    }
    text
}

const NO_RACE: &str = r#"guarantees = ["no race"]"#;
const NO_DEADLOCK: &str = r#"guarantees = ["no deadlock"]"#;

const LOST_UPDATE: [&str; 3] = [
    "SELECT n FROM fee",
    "SELECT balance FROM wallet WHERE id = 1",
    "UPDATE wallet SET balance = :s1.balance - 30 WHERE id = 1",
];

const CHECK_THEN_INSERT: [&str; 2] = [
    "SELECT 1 FROM badge WHERE owner = 7",
    "INSERT INTO badge VALUES (7) IF s0.rows == 0",
];

const WRITE_SKEW: [&str; 2] = [
    "SELECT id FROM wallet WHERE id = OTHER AND balance > 0",
    "UPDATE wallet SET balance = 0 WHERE id = OWN IF s0.rows == 1",
];

const LOCK_ORDER: [&str; 4] = [
    "BEGIN",
    "UPDATE wallet SET balance = balance - 1 WHERE id = OWN",
    "UPDATE wallet SET balance = balance + 1 WHERE id = OTHER",
    "COMMIT",
];

/// Each process changes one table and reads the other.
const TABLE_ORDER: [&str; 6] = [
    "BEGIN",
    "ALTER TABLE fee ADD note text IF OWN == 1",
    "DROP TABLE badge IF OWN == 2",
    "SELECT owner FROM badge IF OWN == 1",
    "SELECT n FROM fee IF OWN == 2",
    "ROLLBACK",
];

/// With other generated keys, the update matches no row.
const SKEW_BY_KEY: [&str; 4] = [
    "INSERT INTO ticket (owner) VALUES (OWN)",
    "SELECT id FROM ticket WHERE owner = OWN",
    "SELECT id FROM wallet WHERE balance > 0",
    "UPDATE wallet SET balance = 0 WHERE id = :s1.id IF s2.rows == 2",
];

/// `no race` would also report the orders in which the keys choose another wallet than they do serially.
const SOME_BALANCE: &str = r#"at_end = [{ name = "empty", sql = "SELECT max(balance) FROM wallet HAVING max(balance) = 0" }]"#;

/// The first and the third query go stale too, but nothing depends on them. Only the `INSERT` relies on
/// the second, since the `DELETE` is sent in any case.
const AMONG_BYSTANDERS: [&str; 6] = [
    "SELECT balance FROM wallet WHERE id = 2",
    "SELECT n FROM fee WHERE n = 30",
    "SELECT count(*) FROM badge",
    "INSERT INTO badge VALUES (7) IF s1.rows == 1",
    "DELETE FROM fee",
    "UPDATE wallet SET balance = balance + 1 WHERE id = 2",
];

/// The check is a write that matches no row.
const UPDATE_OR_INSERT: [&str; 3] = [
    "SELECT count(*) FROM badge",
    "UPDATE badge SET owner = owner + 1 WHERE owner >= 7",
    "INSERT INTO badge VALUES (7) IF s1.affected == 0",
];

fn explains(database: &str) -> Result<(), Failed> {
    let mut scenarios = vec![
        scenario(database, NO_RACE, &LOST_UPDATE),
        scenario(database, NO_RACE, &CHECK_THEN_INSERT),
        scenario(database, NO_RACE, &WRITE_SKEW),
        scenario(database, NO_DEADLOCK, &LOCK_ORDER),
        scenario(database, SOME_BALANCE, &SKEW_BY_KEY),
        scenario(database, NO_RACE, &AMONG_BYSTANDERS),
        scenario(database, NO_RACE, &UPDATE_OR_INSERT),
    ];
    let has_table_locks = database == "postgres";
    scenarios.extend(has_table_locks.then(|| scenario(database, NO_DEADLOCK, &TABLE_ORDER)));
    let (lines, _) = check(&scenarios, &["--on", database], 1)?;
    if has_table_locks {
        let case = &lines[scenarios.len() - 1];
        let wait = "`AccessShareLock` on `fee`, where ann held `AccessExclusiveLock`";
        assert_eq!(case["pattern"], "lock order", "{case}");
        assert!(case["explanation"].to_string().contains(wait), "{case}");
    }
    let patterns = [
        "lost update",
        "check then insert",
        "write skew",
        "lock order",
        "write skew",
    ];
    assert!(lines.len() > patterns.len(), "{lines:?}");
    for (case, pattern) in lines.iter().zip(patterns) {
        assert_eq!(case["pattern"], pattern, "{case}");
        assert!(!case["explanation"].to_string().contains("fee"), "{case}");
    }
    let pairs = [
        (0, LOST_UPDATE[1], "UPDATE", 1),
        (1, CHECK_THEN_INSERT[0], "INSERT", 1),
        (2, "SELECT id", "UPDATE", 2),
        (3, "UPDATE", "UPDATE", 2),
        (5, AMONG_BYSTANDERS[1], "INSERT", 1),
        (6, UPDATE_OR_INSERT[1], "INSERT", 1),
    ];
    for (at, check, act, count) in pairs {
        let blame = &lines[at]["blame"];
        let sql = |role: &str| blame[0][role]["sql"].as_str().unwrap_or_default();
        assert_eq!(blame.as_array().map(Vec::len), Some(count), "{at}: {blame}");
        assert!(sql("check").starts_with(check), "{blame}");
        assert!(sql("act").starts_with(act), "{blame}");
    }
    Ok(())
}

/// The judge must learn of the conflicts that a process has met, and of the writes that it has committed.
fn judges(database: &str) -> Result<(), Failed> {
    let try_lock = match database {
        "postgres" => "SELECT pg_try_advisory_xact_lock(1) AS got",
        _ => "SELECT GET_LOCK('job', 0) AS got",
    };
    let (is_locked, unlock) = match database {
        "postgres" => ("s1.got", "SELECT 1"),
        _ => ("s1.got == 1", "SELECT RELEASE_LOCK('job')"),
    };
    let write = "INSERT INTO badge VALUES (OWN)";
    let skips_locked = [
        "BEGIN",
        "SELECT id FROM wallet WHERE id = 1 FOR UPDATE SKIP LOCKED",
        &format!("{write} IF s1.rows == 1"),
        "COMMIT",
    ];
    let tries_lock = [
        "BEGIN",
        try_lock,
        &format!("{write} IF {is_locked}"),
        "COMMIT",
        unlock,
    ];
    let scenarios = [
        &skips_locked[..],
        &tries_lock,
        &LOST_UPDATE,
        &CHECK_THEN_INSERT,
        &WRITE_SKEW,
    ];
    let scenarios = scenarios.map(|statements| scenario(database, NO_RACE, statements));
    let (lines, _) = check(&scenarios, &["--on", database], 1)?;
    let verdicts = ["holds", "holds", "violated", "violated", "review"];
    assert!(lines.len() > verdicts.len(), "{lines:?}");
    for (case, verdict) in lines.iter().zip(verdicts) {
        assert_eq!(case["verdict"], verdict, "{case}");
    }
    Ok(())
}

/// No step of a run shows the statement of `connect`, so only the server can tell the level.
fn asks_for_the_level(database: &str) -> Result<(), Failed> {
    let scenarios = [format!(
        r#"
        title = "One badge"
        databases = ["{database}"]
        {NO_RACE}
        setup = "CREATE TABLE badge (owner int)"
        [[process]]
        name = "user"
        count = 2
        connect = "SET default_transaction_isolation = 'repeatable read'"
        step = [
            {{ sql = "BEGIN" }},
            {{ name = "count", sql = "SELECT count(*) AS n FROM badge" }},
            {{ when = "count.n == 0", sql = "INSERT INTO badge VALUES (7)" }},
            {{ sql = "COMMIT" }},
        ]"#
    )];
    let (lines, _) = check(&scenarios, &["--on", database, "--fixes=always"], 1)?;
    let fixes = lines.iter().find(|line| line["type"] == "fixes");
    let fixes = fixes.ok_or("no fix was tried")?;
    assert_eq!(fixes["isolation"], "read committed", "{fixes}");
    assert_eq!(
        fixes["unchecked"]["snapshot_level"], "repeatable read",
        "{fixes}"
    );
    let begin = &fixes["found"][0]["statements"][0]["new_sql"];
    assert_eq!(begin, "BEGIN ISOLATION LEVEL SERIALIZABLE", "{fixes}");
    Ok(())
}

/// The error of the added write must reach the process, which then retries and sends that write again.
fn tries_a_dummy_write(database: &str) -> Result<(), Failed> {
    let scenario = |first: &str| {
        format!(
            r#"
            title = "One badge"
            databases = ["{database}"]
            isolation = ["repeatable read"]
            bounds = {{ rounds = 2 }}
            never = [{{ name = "two", sql = "SELECT 1 FROM badge HAVING count(*) > 1" }}]
            setup = """
                CREATE TABLE team (id int PRIMARY KEY, name text); INSERT INTO team VALUES (7, 'a');
                CREATE TABLE badge (owner int REFERENCES team)"""
            [[process]]
            name = "user"
            count = 2
            step = [
                {{ sql = "BEGIN" }},
                {first}
                {{ name = "count", sql = "SELECT count(*) AS n FROM badge WHERE owner = 7", retry = ["serialization"] }},
                {{ when = "count.n == 0", sql = "INSERT INTO badge VALUES (7)" }},
                {{ sql = "COMMIT" }},
            ]"#
        )
    };
    let (lines, _) = check(&[scenario("")], &["--on", database, "--fixes=always"], 1)?;
    let fixes = lines.iter().find(|line| line["type"] == "fixes");
    let fixes = fixes.ok_or("no fix was tried")?;
    let fix = &fixes["found"][0];
    assert_eq!(fix["kind"], "dummy-write", "{fixes}");
    assert_eq!(fix["new_errors"].as_array().map(Vec::len), Some(1), "{fix}");
    assert_eq!(fix["new_errors"][0][0], "40001", "{fix}");
    assert_eq!(fixes["alternative"]["level"], "serializable", "{fixes}");
    let write = &fix["statements"][0]["before"];
    let step = format!(r#"{{ sql = {write}, retry = ["serialization"] }},"#);
    let (lines, _) = check(&[scenario(&step)], &["--on", database], 0)?;
    assert_eq!(lines[0]["verdict"], "holds", "{}", lines[0]);
    Ok(())
}

fn fixes(database: &str) -> Result<(), Failed> {
    let mut with_inner_race = LOST_UPDATE;
    with_inner_race[0] =
        "INSERT INTO badge SELECT n FROM fee WHERE NOT EXISTS (SELECT 1 FROM badge)";
    let scenarios = [
        scenario(database, NO_RACE, &LOST_UPDATE),
        scenario(database, NO_RACE, &CHECK_THEN_INSERT),
        scenario(database, NO_RACE, &with_inner_race),
    ];
    let (lines, _) = check(&scenarios, &["--on", database, "--fixes=always"], 1)?;
    let fixes: Vec<&Value> = lines
        .iter()
        .filter(|line| line["type"] == "fixes")
        .collect();
    let lock = &fixes[0]["found"][0];
    assert_eq!(lock["kind"], "lock", "{lock}");
    assert_eq!(lock["statements"][0]["step"], "s1", "{lock}");
    assert_eq!(lock["new_errors"], Value::Array(Vec::new()), "{lock}");
    let text = fixes[0]["text"].as_str().unwrap_or_default();
    assert!(
        text.contains(" runs.") && !text.contains("every order"),
        "{text}"
    );
    assert!(lock["left_out"].is_null(), "{lock}");
    let caveat = fixes[2]["found"][0]["left_out"].to_string();
    assert!(caveat.contains("inside the statement"), "{}", fixes[2]);
    assert!(fixes[2]["text"].to_string().contains("explore"));
    // No lock helps without a row, so the code must deal with an error.
    let remedies = fixes[1]["found"].as_array().cloned().unwrap_or_default();
    assert!(
        remedies.iter().any(|r| r["kind"] == "unique-index"),
        "{remedies:?}"
    );
    assert!(
        remedies.iter().all(|r| r["new_errors"][0].is_array()),
        "{remedies:?}"
    );
    Ok(())
}
