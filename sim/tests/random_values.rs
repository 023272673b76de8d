//! Tests that `no race` allows for the random values of a server, and for nothing else.

use rowlock_engine::database::{Database as _, Engine, Request};
use rowlock_explorer::{Explorer, Worker};
use rowlock_model::verdict::Verdict;
use rowlock_model::{Guarantee, Session as _};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

/// Returns whether two processes that run `statements` have a race. `column` is the type of `t.r`.
fn has_race<D: Engine + Clone>(db: D, column: &str, statements: &[String]) -> bool {
    let setup = format!(
        "CREATE TABLE t (id INT PRIMARY KEY, r {column}, n INT, copied INT); \
         INSERT INTO t VALUES (1, NULL, 0, 0), (2, NULL, 0, 0)"
    );
    let mut explorer = Explorer::new(db).setup(&setup);
    for name in ["a", "b"] {
        let statements: &'static [String] = statements.to_vec().leak();
        explorer = explorer.process(name, move |mut worker: Worker| async move {
            let mut session = worker.session();
            for statement in statements {
                session.execute(statement, &[]).await.expect("it succeeds");
            }
        });
    }
    let explorer = explorer.guarantee(Guarantee::NoRace).allow_no_contention();
    match explorer.run().expect("the exploration runs").verdict {
        Verdict::Holds => false,
        Verdict::Violated(v) | Verdict::Review(v) if v.property == Guarantee::NoRace => true,
        other => panic!("{other}"),
    }
}

/// Checks processes that share the work of filling `t.r` with `value`, with and without a lost update.
fn check<D: Engine + Clone>(db: &D, column: &str, value: &str) {
    let fill = |id| format!("UPDATE t SET r = {value} WHERE id = {id} AND r IS NULL");
    let mut statements = vec![fill(1), fill(2)];
    assert!(!has_race(db.clone(), column, &statements), "{value}");
    statements.push("UPDATE t SET copied = n WHERE id = 1".to_owned());
    statements.push("UPDATE t SET n = copied + 1 WHERE id = 1".to_owned());
    assert!(has_race(db.clone(), column, &statements), "{value}");
}

#[test]
fn a_value_that_is_drawn_again_after_a_wait_is_not_a_race() {
    let update = "UPDATE t SET r = random() WHERE id = 1".to_owned();
    assert!(!has_race(Postgres::new(0), "float8", &[update]));
}

#[test]
fn random_values_of_postgres_hide_no_race_and_are_none() {
    for (column, value) in [
        ("float8", "random()"),
        ("int", "floor(random() * 50)::int"),
        ("boolean", "random() < 0.5"),
        ("timestamptz", "now() + random() * interval '1 hour'"),
        ("text", "left(gen_random_uuid()::text, 2)"),
        ("uuid", "gen_random_uuid()"),
    ] {
        check(&Postgres::new(0), column, value);
    }
}

#[test]
fn random_bytes_hide_no_race_and_are_none() {
    let mut db = Postgres::new(0);
    let session = db.connect(None);
    db.submit(session, &Request::Batch("CREATE EXTENSION pgcrypto".into()));
    db.terminate(session);
    check(&db, "bytea", "gen_random_bytes(10)");
}

#[test]
fn random_values_of_mariadb_hide_no_race_and_are_none() {
    for value in ["UUID()", "LEFT(MD5(UUID()), 2)"] {
        check(&MySql::new(Flavor::MARIADB_11_8), "VARCHAR(36)", value);
    }
}

#[test]
fn random_values_of_sqlite_hide_no_race_and_are_none() {
    for value in ["random()", "random() % 50", "hex(randomblob(1))"] {
        check(&Sqlite::new(0), "BLOB", value);
    }
}

/// Checks two processes that run `read`, and store `value` with `{n}` replaced by one more than the
/// number that they have read.
fn overwrite(read: &'static str, value: &'static str) -> Verdict {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, secret text); INSERT INTO t VALUES (1, '0:')";
    let mut explorer = Explorer::new(Postgres::new(0)).setup(setup);
    for name in ["a", "b"] {
        explorer = explorer.process(name, move |mut worker: Worker| async move {
            let mut session = worker.session();
            session.execute("BEGIN", &[]).await.expect("it succeeds");
            let result = session.execute(read, &[]).await.expect("it succeeds");
            let next = result.rows[0][0].as_int().expect("it is a number") + 1;
            let value = value.replace("{n}", &next.to_string());
            for sql in [&format!("UPDATE t SET secret = {value}"), "COMMIT"] {
                session.execute(sql, &[]).await.expect("it succeeds");
            }
        });
    }
    let explorer = explorer.guarantee(Guarantee::NoRace);
    explorer.run().expect("the exploration runs").verdict
}

#[test]
fn a_lost_update_of_an_encrypted_value_does_not_pass() {
    let read = "SELECT split_part(secret, ':', 1)::int FROM t";
    let encrypted = "'{n}:' || substr(md5(random()::text), 3)";
    assert_eq!(overwrite(read, encrypted).to_string(), "review: overwrite");
    // A whole hash is set apart from its text, which reveals the number.
    let beside_hash = overwrite(read, "'{n}:' || md5(random()::text)");
    assert_eq!(beside_hash.to_string(), "violated: no race");
    let locking = "SELECT split_part(secret, ':', 1)::int FROM t FOR UPDATE";
    assert_eq!(overwrite(locking, encrypted), Verdict::Holds);
}

/// The stale write leaves the rows of a serial run, so only the state of its process tells them apart.
#[test]
fn a_token_that_replaces_a_newer_one_is_for_review_but_the_time_is_not() {
    for value in ["md5(random()::text)", "gen_random_uuid()"] {
        let verdict = overwrite("SELECT * FROM t", value);
        assert_eq!(verdict.to_string(), "review: overwrite", "{value}");
    }
    assert_eq!(overwrite("SELECT * FROM t", "now()"), Verdict::Holds);
}
