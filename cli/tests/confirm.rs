//! Tests what `--confirm` decides before it starts a server.

use std::fs;

use crate::programs::{assert_reports, directory, rowlock};

const EXPIRES: &str = r#"
title = "A lease expires before it is used"
databases = ["postgres"]
setup = "CREATE TABLE lease (until timestamptz)"
bounds = { clock = 1 }

[[process]]
name = "holder"
step = [
    { sql = "INSERT INTO lease VALUES (now() + interval '50 seconds')" },
    { name = "use", sql = "SELECT 1 FROM lease WHERE until < now()" },
]

[[never]]
name = "the lease lasts"
event = "use.rows > 0"
"#;

#[test]
fn a_confirmation_does_not_wait_beyond_the_time_limit() {
    let directory = directory();
    fs::write(directory.path().join("lease.toml"), EXPIRES).unwrap();
    let args = ["check", "lease.toml", "--confirm", "--max-time", "30s"];
    let (code, text) = rowlock(directory.path(), &args);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = [
        "violated: the lease lasts",
        "not checked",
        "time limit of 30s",
    ];
    assert_reports(&(code, text), 1, &expected);
}
