//! Runs hostile scripts, and generates those that apply to MySQL, MariaDB and SQLite alike.

use std::cell::Cell;
use std::rc::Rc;

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::interrupt::{self, Watcher};

use Expected::{Error, Interrupted, TooDeep, Value};

/// Creates a server.
pub(super) type Server = fn() -> BoxedEngine;

/// A name, a script, and how the script must end.
pub(super) type Case = (&'static str, String, Expected);

/// The table that every script starts with.
const SETUP: &str = "CREATE TABLE t (a INT PRIMARY KEY, b INT, c INT, d INT);
    CREATE INDEX i ON t (b, c, d);
    INSERT INTO t (a) VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)";

/// How a script must end.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    /// The first value of the last result.
    Value(&'static str),
    /// A server error with this code and this text in its message.
    Error(&'static str, &'static str),
    /// `unsupported`, because of its nesting.
    TooDeep,
    /// Stopped by the watcher.
    Interrupted,
}

/// A deterministic stand-in for the time and memory limits.
struct Budget(Cell<u32>);

impl Watcher for Budget {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        self.0.set(self.0.get().saturating_sub(1));
        (self.0.get() == 0 || additional_bytes > 4 << 20).then(|| "the budget".to_owned())
    }
}

/// Runs a script on a new server and a 2 MB thread. Returns how it ended if that is unexpected.
fn run(server: Server, sql: &str, expected: Expected) -> Option<String> {
    let mut db = server();
    let session = db.connect(None);
    db.submit(session, &Request::Batch(SETUP.into()));
    let polls = if matches!(expected, Interrupted) {
        100
    } else {
        100_000
    };
    let _guard = interrupt::watch(Rc::new(Budget(Cell::new(polls))));
    let Progress::Done(Response::Batch(Ok(batch))) =
        db.submit(session, &Request::Batch(sql.into()))
    else {
        return Some("no result".to_owned());
    };
    db.fingerprint();
    let rows = batch.replies.last().and_then(|result| result.rows.first());
    let value = rows.map(|row| row[0].to_string());
    let is_expected = match (expected, &batch.error) {
        (Value(expected), None) => value.as_deref() == Some(expected),
        (Error(code, text), Some(error)) => &*error.code == code && error.message.contains(text),
        (TooDeep, Some(error)) => error.message.contains("nested this deeply"),
        (Interrupted, Some(error)) => &*error.code == interrupt::CODE,
        _ => false,
    };
    (!is_expected).then(|| format!("{:.200}", format!("{:?}, {value:?}", batch.error)))
}

/// Checks each case on its own thread with a stack of 2 MB.
pub(super) fn check(server: Server, cases: Vec<Case>) {
    let failure = |(name, sql, expected): Case| {
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(2 << 20);
        #[expect(
            clippy::disallowed_methods,
            reason = "the test driver is not part of the simulation"
        )]
        let thread = thread.spawn(move || run(server, &sql, expected));
        let actual = thread
            .expect("a thread starts")
            .join()
            .unwrap_or(Some("a panic".to_owned()))?;
        Some(format!("{name}: expected {expected:?}, got {actual}"))
    };
    let failures: Vec<String> = cases.into_iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Calls each function in `templates` with every pair of extreme values for `$1` and `$2`. Any
/// result or error will do, but not a panic.
pub(super) fn check_extreme_values(server: Server, templates: &[&str]) {
    const VALUES: [&str; 12] = [
        "0",
        "-9223372036854775808",
        "9223372036854775807",
        "79228162514264337593543950335",
        "-1e308",
        "0.0000000000000000000000000001",
        "'é€'",
        "'9999-12-31 23:59:59.9999999'",
        "'9223372036854775807-01-01'",
        "'1-4294967295-4294967295'",
        "'9223372036854775807:-9223372036854775807'",
        "'1e300 years'",
    ];
    let mut db = server();
    let session = db.connect(None);
    db.submit(session, &Request::Batch(SETUP.into()));
    for template in templates {
        let seconds = if template.contains("$2") {
            &VALUES[..]
        } else {
            &VALUES[..1]
        };
        for (first, second) in VALUES
            .iter()
            .flat_map(|a| seconds.iter().map(move |b| (a, b)))
        {
            let sql = format!(
                "SELECT {}",
                template.replace("$1", first).replace("$2", second)
            );
            let _guard = interrupt::watch(Rc::new(Budget(Cell::new(100))));
            let submit = || db.submit(session, &Request::Batch(sql.as_str().into()));
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(submit));
            assert!(matches!(result, Ok(Progress::Done(_))), "{sql}");
        }
    }
}

/// Returns `inner` inside `count` pairs of `open` and `close`.
pub(super) fn nest(open: &str, inner: &str, close: &str, count: usize) -> String {
    format!("{}{inner}{}", open.repeat(count), close.repeat(count))
}

/// Joins `count` copies of `template`, in which `#` is a number from 1 and `~` the one before it.
pub(super) fn series(template: &str, separator: &str, count: usize) -> String {
    let item = |i: usize| {
        template
            .replace('#', &i.to_string())
            .replace('~', &(i - 1).to_string())
    };
    (1..=count).map(item).collect::<Vec<_>>().join(separator)
}

/// Returns a `FROM` list that yields ten to the power of `count` rows.
pub(super) fn product(count: usize) -> String {
    series("t t#", ", ", count)
}

/// Returns a script that deletes the head of a linked list of `count` rows and counts the rest.
pub(super) fn cascade(count: usize) -> String {
    format!(
        "CREATE TABLE l (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES l (id) ON DELETE CASCADE);
         INSERT INTO l VALUES (0, NULL), {}; DELETE FROM l WHERE id = 0; SELECT count(*) FROM l",
        series("(#, ~)", ", ", count - 1)
    )
}

/// Returns a script that reads the last of `count` views, each of which reads the one before.
pub(super) fn view_chain(count: usize) -> String {
    let views = series("CREATE VIEW v# AS SELECT x FROM v~", "; ", count);
    format!("CREATE VIEW v0 AS SELECT 1 AS x; {views}; SELECT x FROM v{count}")
}

/// Returns the cases that end in the same way on MySQL, MariaDB and SQLite.
#[rustfmt::skip]
pub(super) fn common_cases() -> Vec<Case> {
    let select = |open, inner, close, count| format!("SELECT {}", nest(open, inner, close, count));
    let number = "t1.a + 10 * t2.a + 100 * t3.a + 1000 * t4.a";
    vec![
        ("parentheses", select("(", "1", ")", 100_000), TooDeep),
        ("unclosed parentheses", select("(", "1", "", 100_000), TooDeep),
        ("NOT", select("NOT ", "1", "", 5_000), TooDeep),
        ("minus", select("- ", "1", "", 5_000), TooDeep),
        ("CASE", select("CASE WHEN 1 THEN ", "1", " END", 2_000), TooDeep),
        ("calls", select("abs(", "1", ")", 5_000), TooDeep),
        ("COLLATE", select("", "'a'", " COLLATE `binary`", 5_000), TooDeep),
        ("joins", format!("SELECT 1 FROM {}", series("t t#", " JOIN ", 5_000)), TooDeep),
        ("nested joins", format!("SELECT 1 FROM {}", nest("(", "t", ")", 5_000)), TooDeep),
        ("nested WITH", nest("WITH w AS (", "SELECT 1", ") SELECT 1", 5_000), TooDeep),
        ("chain of WITH", format!("WITH w0 AS (SELECT 1), {} SELECT * FROM w1100", series("w# AS (SELECT * FROM w~)", ", ", 1_100)), TooDeep),
        ("deep sum", select("", "1", " + 1", 389), Value("390")),
        ("deep calls", select("coalesce(", "a", ", 'x')", 390) + " FROM t WHERE a = 1 GROUP BY a", Value("1")),
        ("deep predicate", format!("SELECT count(*) FROM t WHERE a = {}", nest("CASE WHEN b IS NULL THEN ", "1", " END", 390)), Value("1")),
        ("deep CHECK", format!("CREATE TABLE k (a INT, CHECK ({})); ALTER TABLE k ADD b INT; INSERT INTO k VALUES (1, 1); SELECT a FROM k", nest("abs(", "a", ")", 390)), Value("1")),
        ("deep views", format!("CREATE VIEW v0 AS SELECT 1 AS x; {}; SELECT 1 FROM t WHERE a IN (SELECT x FROM v6)", series(&format!("CREATE VIEW v# AS SELECT {} AS x", nest("abs(", "(SELECT x FROM v~)", ")", 40)), "; ", 6)), Value("1")),
        ("63 subqueries", select("(SELECT ", "1", ")", 63), Value("1")),
        ("long IN list", format!("SELECT count(*) FROM t WHERE a IN ({})", series("#", ", ", 5_000)), Value("9")),
        ("500 unions", format!("SELECT sum(x) FROM ({}) u", series("SELECT # AS x", " UNION ALL ", 500)), Value("125250")),
        ("backtracking LIKE", format!("SELECT '{}' LIKE '{}b'", "a".repeat(60), "%a".repeat(20)), Value("0")),
        ("quadratic LIKE", format!("SELECT '{}' LIKE '%{}b'", "a".repeat(80_000), "a".repeat(40_000)), Interrupted),
        ("a million terms", select("", "1", " OR 1", 1_000_000), Interrupted),
        ("cross join", format!("SELECT count(*) FROM {}", product(12)), Interrupted),
        ("DISTINCT", format!("SELECT DISTINCT {number} FROM {}", product(4)), Interrupted),
        ("GROUP BY", format!("SELECT 1 FROM {} GROUP BY {number}", product(4)), Interrupted),
        ("window", format!("SELECT sum(t1.a) OVER (ORDER BY {number}) FROM {}", product(4)), Interrupted),
        ("INSERT .. SELECT", format!("CREATE TABLE k (a INT); INSERT INTO k SELECT 1 FROM {}", product(12)), Interrupted),
        ("branching recursion", "WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n FROM r, t) SELECT count(*) FROM r".into(), Interrupted),
        ("doubling views", format!("CREATE VIEW v0 AS SELECT 1 AS x; {}; SELECT * FROM v40", series("CREATE VIEW v# AS SELECT p.x FROM v~ p, v~ q", "; ", 40)), Interrupted),
        ("doubling NULLIF", select("nullif(", "1", ", 2)", 60), Interrupted),
        ("doubling CASE", select("CASE ", "1", " WHEN 1 THEN 1 WHEN 2 THEN 2 END", 60), Interrupted),
        ("tripling IN", nest("SELECT a FROM t WHERE a IN (", "SELECT 1", ")", 40), Interrupted),
        ("doubling JSON", select("json_quote(json_array(", "'\"'", "))", 40), Interrupted),
    ]
}
