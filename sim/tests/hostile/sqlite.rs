//! Hostile input for SQLite. The limits are those of "Limits In SQLite".

use rowlock_sqlite::Sqlite;

use super::runner::Expected::{Error, Interrupted, TooDeep, Value};
use super::runner::{
    Server, cascade, check, check_extreme_values, common_cases, nest, product, series, view_chain,
};

const SQLITE: Server = || Box::new(Sqlite::default());

#[test]
fn sqlite_survives_the_common_cases() {
    check(SQLITE, common_cases());
}

#[test]
#[rustfmt::skip]
fn sqlite_has_its_own_limits() {
    let chain = |term, operator, count| format!("SELECT {}", series(term, operator, count));
    let json = |depth| nest("[", "", "]", depth);
    let cascade = |count| format!("PRAGMA foreign_keys = ON; {}", cascade(count));
    let triggers = series("CREATE TRIGGER g# BEFORE INSERT ON k WHEN new.a = ~ BEGIN INSERT INTO k VALUES (#); END", "; ", 100);
    let too_large = Error("1", "Expression tree is too large (maximum depth 1000)");
    check(SQLITE, vec![
        ("sum of 1,000", chain("1", " + ", 1_000), Value("1000")),
        ("sum of 1,001", chain("1", " + ", 1_001), too_large),
        ("OR of 999", chain("1 = 1", " OR ", 999), Value("1")),
        ("OR of 1,000", chain("1 = 1", " OR ", 1_000), too_large),
        ("CASE of 990", format!("SELECT 1 FROM t WHERE a = {0} GROUP BY {0}", nest("CASE WHEN 1 THEN ", "1", " END", 990)), Value("1")),
        ("200 subqueries", format!("SELECT {}", nest("(SELECT ", "1", ")", 200)), Value("1")),
        ("501 unions", series("SELECT #", " UNION ALL ", 501), Error("1", "too many terms")),
        ("65 tables", format!("SELECT 1 FROM {}", product(65)), Error("1", "at most 64 tables")),
        ("doubling columns", nest("SELECT *, * FROM (", "SELECT 1", ")", 40), Error("1", "too many columns")),
        ("wide table", format!("CREATE TABLE k ({})", series("c#", ", ", 2_001)), Error("1", "too many columns on k")),
        ("view cycle", "CREATE VIEW p AS SELECT * FROM q; CREATE VIEW q AS SELECT * FROM p; SELECT * FROM p".into(), Error("1", "view p is circularly defined")),
        ("200 views", view_chain(200), Value("1")),
        ("300 views", view_chain(300), TooDeep),
        ("cascade of 1,000", cascade(1_000), Value("0")),
        ("cascade of 1,001", cascade(1_001), Error("1", "too many levels of trigger recursion")),
        ("100 triggers", format!("CREATE TABLE k (a); {triggers}; INSERT INTO k VALUES (0); SELECT count(*) FROM k"), Value("101")),
        ("branching triggers", format!("CREATE TABLE k (a); {}; INSERT INTO k VALUES (0)", series("CREATE TRIGGER g# AFTER INSERT ON k BEGIN INSERT OR IGNORE INTO k VALUES (1); END", "; ", 20)), Interrupted),
        ("JSON of depth 1,000", format!("SELECT length(json_set('{}', '$[1]', 1))", json(1_000)), Value("2002")),
        ("JSON of depth 1,001", format!("SELECT json('{}')", json(1_001)), Error("1", "malformed JSON")),
        ("json_tree", format!("SELECT count(*) FROM json_tree('{}')", json(1_000)), Interrupted),
        ("backtracking GLOB", format!("SELECT '{}' GLOB '{}b'", "a".repeat(60), "*a".repeat(20)), Value("0")),
        ("long GLOB", format!("SELECT '{0}' GLOB '{0}'", "a".repeat(50_000)), Value("1")),
        ("long pattern", format!("SELECT 'a' LIKE '{}'", "a".repeat(50_001)), Error("1", "too complex")),
        ("huge blob", "SELECT randomblob(1000000001)".into(), Error("18", "too big")),
        ("large blob", "SELECT randomblob(1000000000)".into(), Interrupted),
        ("doubling hex", format!("SELECT {}", nest("hex(", "1", ")", 60)), Interrupted),
        ("doubling ||", "WITH RECURSIVE r (s) AS (SELECT 'a' UNION ALL SELECT s || s FROM r) SELECT 1 FROM r".into(), Interrupted),
    ]);
}

#[test]
#[rustfmt::skip]
fn extreme_values_do_not_panic() {
    let templates = [
        "$1 * $2", "$1 % $2", "$1 >> $2", "round($1, $2)", "substr('abc', $1, $2)", "datetime($1, $2)",
        "datetime($1, 'unixepoch')", "datetime(0, $1 || ' days')", "datetime(0, $1 || ' months')", "sum($1) FROM t",
        "lead(a, $1) OVER () FROM t", "ntile($1) OVER () FROM t", "'[1]' -> $1",
    ];
    check_extreme_values(SQLITE, &templates);
}
