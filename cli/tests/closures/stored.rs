//! Opens the regression file that the crate `rowlock` 0.5.0 has saved for the test below.
//!
//! The name of that file is derived from the path of this file and the name of the test, so keep both.
//! `packages/python/tests/test_stored.py` opens the other stored files.

use std::process::Command;
use std::{env, fs};

use rowlock::Database;
use tokio_postgres::{Error, NoTls};

const STORED: &str = "tests/stored/0.5.0/rowlock-regressions";

/// The variable that makes the test run its failing check.
const IS_CHECKING: &str = "STORED_IS_CHECKING";

async fn increment(db: Database) -> Result<(), Error> {
    let (client, connection) = tokio_postgres::connect(db.url(), NoTls).await?;
    tokio::spawn(connection);
    let row = client.query_one("SELECT n FROM counter", &[]).await?;
    let n = row.get::<_, i32>(0) + 1;
    client.execute("UPDATE counter SET n = $1", &[&n]).await?;
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test copies its input files")]
fn a_regression_file_still_fails() {
    if env::var_os(IS_CHECKING).is_some() {
        rowlock::postgres()
            .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
            .client("clerk", increment)
            .count(2)
            .at_end("both count", "SELECT n FROM counter WHERE n <> 2")
            .assert_holds();
        return;
    }
    // A failing check can replace its regression file, so it gets a copy.
    let copy = tempfile::tempdir().unwrap();
    for file in fs::read_dir(STORED).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "stored::a_regression_file_still_fails"])
        .env(IS_CHECKING, "1")
        .env("ROWLOCK_REGRESSIONS", copy.path())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("its order still fails"), "{text}");
}
