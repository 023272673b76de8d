//! Hostile input for MySQL and MariaDB. The errors are those of MySQL 9.7 and MariaDB 10.11.

use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;

use super::runner::Expected::{Error, Interrupted, TooDeep, Value};
use super::runner::{
    Case, Server, cascade, check, check_extreme_values, common_cases, nest, product, series,
    view_chain,
};

const MYSQL: Server = || Box::new(MySql::new(Flavor::MYSQL));
const MARIADB: Server = || Box::new(MySql::new(Flavor::MARIADB_11_8));

fn json(depth: usize) -> String {
    nest("'", &nest("[", "", "]", depth), "'", 1)
}

fn call(body: &str) -> String {
    format!("CREATE PROCEDURE p() {body}; CALL p()")
}

#[test]
fn mysql_survives_the_common_cases() {
    check(MYSQL, common_cases());
}

#[test]
#[rustfmt::skip]
fn mysql_bounds_nesting() {
    let functions = series("CREATE FUNCTION f#() RETURNS INT DETERMINISTIC RETURN f~()", "; ", 100);
    let functions = |n| format!("CREATE FUNCTION f0() RETURNS INT DETERMINISTIC RETURN 1; {functions}; SELECT f{n}()");
    let views = "CREATE VIEW p AS SELECT 1 AS x; CREATE VIEW q AS SELECT x FROM p";
    check(MYSQL, vec![
        ("OR", format!("SELECT count(*) FROM t WHERE {}", series("a = #", " OR ", 5_000)), Value("9")),
        ("AND", format!("SELECT count(*) FROM t WHERE {}", series("a + 0 <> #", " AND ", 2_000)), Value("1")),
        ("sum", format!("SELECT {}", series("1", " + ", 5_000)), TooDeep),
        ("XOR", format!("SELECT {}", series("1", " XOR ", 5_000)), TooDeep),
        ("BETWEEN", format!("SELECT {}1", "1 BETWEEN 0 AND ".repeat(2_000)), TooDeep),
        ("arrows", format!("SELECT a{} FROM t", "->'$'".repeat(2_000)), TooDeep),
        ("EXCEPT", series("SELECT #", " EXCEPT ", 2_000), TooDeep),
        ("EXPLAIN", "EXPLAIN ".repeat(2_000) + "SELECT 1", TooDeep),
        ("blocks", call(&nest("BEGIN ", "DO 1", "; END", 2_000)), TooDeep),
        ("64 subqueries", format!("SELECT {}", nest("(SELECT ", "1", ")", 64)), Error("1473", "nesting")),
        ("64 derived tables", nest("SELECT * FROM (", "SELECT 1", ") d", 64), Error("1473", "nesting")),
        ("63 views", view_chain(62), Value("1")),
        ("64 views", view_chain(63), Error("1473", "nesting")),
        ("62 tables", format!("SELECT 1 FROM {}", product(62)), Error("1116", "61 tables")),
        ("61 tables", format!("SELECT 1 FROM {} LIMIT 1", product(61)), Value("1")),
        ("replaced view", format!("{views}; ALTER VIEW p AS SELECT x FROM q"), Error("1146", "test.p")),
        ("31 functions", functions(30), Value("1")),
        ("101 functions", functions(100), TooDeep),
        ("recursive procedure", call("CALL p()"), Error("1456", "Recursive limit")),
        ("cascade of 15", cascade(15), Value("0")),
        ("cascade of 16", cascade(16), Error("3008", "max depth of 15")),
        ("JSON of depth 100", format!("SELECT json_length({})", json(100)), Value("1")),
        ("JSON of depth 101", format!("SELECT json_valid({})", json(101)), Error("3157", "depth")),
        ("JSON grown too deep", format!("SELECT json_array(json_extract({}, '$'))", json(100)), Error("3157", "depth")),
        ("JSON cast", format!("SELECT CAST({} AS JSON)", json(100_000)), Error("3157", "depth")),
        ("JSON path", format!("SELECT json_set('1', '${}', 1)", "[0]".repeat(100_000)), TooDeep),
    ]);
}

#[test]
#[rustfmt::skip]
fn mysql_bounds_time_and_memory() {
    let list = series("#", ", ", 1_000);
    let cases: Vec<Case> = vec![
        ("REPEAT", "SELECT repeat('ab', 9223372036854775807) IS NULL".into(), Value("1")),
        ("SPACE", "SELECT space(1e9) IS NULL".into(), Value("1")),
        ("LPAD", "SELECT lpad('a', 16777217, 'b') IS NULL".into(), Value("1")),
        ("REPLACE", "SELECT replace(space(100000), ' ', space(100000)) IS NULL".into(), Value("1")),
        ("strict write", "INSERT INTO t (a) VALUES (length(space(1e9)))".into(), Error("1301", "max_allowed_packet (67108864)")),
        ("allowed REPEAT", "SELECT repeat('a', 60000000)".into(), Interrupted),
        ("doubling CONCAT", call("BEGIN SET @s = 'a'; LOOP SET @s = concat(@s, @s); END LOOP; END"), Interrupted),
        ("padded BINARY", "SELECT CAST('a' AS BINARY(4000000000))".into(), Interrupted),
        ("shared string", format!("SET @s = space(1000000); SELECT @s FROM {}", product(3)), Interrupted),
        ("handler", call("BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 1; LOOP DO 1; END LOOP; END"), Interrupted),
        ("empty loop", call("l: LOOP ITERATE l; END LOOP"), Interrupted),
        ("IGNORE", format!("INSERT IGNORE INTO t (a) SELECT 1 FROM {}", product(12)), Interrupted),
        ("IN lists", format!("SELECT a FROM t WHERE b IN ({list}) AND c IN ({list}) AND d IN ({list})"), Interrupted),
        ("AND of ORs", format!("SELECT a FROM t WHERE {}", series("(a > # OR a > ~)", " AND ", 60)), Interrupted),
        ("inequalities", format!("SELECT a FROM t WHERE {}", series("a <> #", " AND ", 40)), Value("0")),
        ("backtracking", format!("SELECT {}", nest("((SELECT ", "1", ") + 1)", 50)), Interrupted),
    ];
    check(MYSQL, cases);
}

#[test]
#[rustfmt::skip]
fn mariadb_has_its_own_limits() {
    check(MARIADB, vec![
        ("70 views", view_chain(70), Value("1")),
        ("200 views", view_chain(200), TooDeep),
        ("62 tables", format!("SELECT 1 FROM {}", product(62)), Error("1116", "MariaDB can only")),
        ("cascade of 16", cascade(16), Error("unsupported", "cascade")),
        ("JSON of depth 31", format!("SELECT json_valid({})", json(31)), Value("1")),
        ("JSON of depth 32", format!("SELECT json_valid({})", json(32)), Value("0")),
        ("JSON of depth 100,000", format!("SELECT json_length({}) IS NULL", json(100_000)), Value("1")),
        ("REPEAT", "SELECT repeat('a', 16777217) IS NULL".into(), Value("1")),
    ]);
}

#[test]
#[rustfmt::skip]
fn extreme_values_do_not_panic() {
    let templates = [
        "$1 + $2", "$1 * $2", "$1 / $2", "$1 DIV $2", "round($1, $2)", "truncate($1, $2)", "substr($1, $2, $2)",
        "lpad($1, $2, $1)", "repeat($1, $2)", "locate('a', $1, $2)", "$1 + INTERVAL $2 MONTH",
        "$1 - INTERVAL $2 SECOND", "timestampdiff(MONTH, $1, $2)", "hour($1)", "last_day($1)", "from_unixtime($1)",
        "CAST($1 AS TIME)", "CAST($1 AS DATETIME)", "CAST($1 AS DECIMAL(65, 30))", "CAST($1 AS DECIMAL(30, 30))",
        "sum($1), avg($1) FROM t", "lag(a, $1) OVER (), nth_value(a, $1) OVER () FROM t", "ntile($1) OVER () FROM t",
    ];
    check_extreme_values(MYSQL, &templates);
}
