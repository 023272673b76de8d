//! Differential test of single-session queries and writes. Compares rows, types, affected-row
//! counts, error codes and the resulting table contents.

use libtest_mimic::Failed;
use rowlock_embedded::Dialect;

use super::Server;
use super::pair::{Outcome, Pair};
use super::report::Report;
use super::rng::Rng;

/// The number of statements that run before the tables are refilled.
const GROUP_SIZE: u64 = 3;

/// The statement templates for one database product. A letter in braces is replaced by a random
/// entry of the list with that name.
struct Program {
    setup: &'static [&'static str],
    reset: &'static [&'static str],
    statements: &'static [&'static str],
    /// Statements with known differences that the pinned sample is too small to generate. They
    /// run after the random ones, each group on freshly filled tables.
    fixed: &'static [&'static [&'static str]],
    lists: &'static [(char, &'static [&'static str])],
    /// Pairs of MySQL's spelling in the lists and this product's.
    spellings: &'static [(&'static str, &'static str)],
}

const SETUP: &[&str] = &[
    "CREATE TABLE p (id INT PRIMARY KEY AUTO_INCREMENT, k INT UNIQUE, n INT NOT NULL DEFAULT 0, \
     s VARCHAR(5), d DECIMAL(6,2), t DATETIME)",
    "CREATE TABLE q (a INT, b VARCHAR(5), c INT, PRIMARY KEY (a, b))",
];

const RESET: &[&str] = &[
    "TRUNCATE TABLE p",
    "DELETE FROM q",
    "INSERT INTO p VALUES (1, 10, 1, 'a', 1.50, '2026-11-30 12:00:00'), \
     (2, 20, 2, 'B', 2.25, NULL), (3, NULL, 2, NULL, NULL, '2026-01-01 00:00:00'), \
     (4, 40, 5, 'b ', 0, '2026-11-30 12:00:00')",
    "INSERT INTO q VALUES (1, 'x', 1), (1, 'y', NULL), (2, 'x', 3), (5, 'a', 4)",
];

const LISTS: &[(char, &[&str])] = &[
    ('c', &["p.id", "p.k", "p.n", "p.s", "p.d", "p.t"]),
    (
        'o',
        &[
            "id",
            "k",
            "n",
            "s",
            "d",
            "t",
            "n DESC",
            "s DESC, id",
            "k, id DESC",
        ],
    ),
    (
        'w',
        &[
            "n > 1",
            "k IS NULL",
            "s = 'b'",
            "s LIKE 'a%'",
            "id IN (1, 3)",
            "d > 1",
            "n = 2 OR k = 10",
            "t < '2026-06-01'",
            "k BETWEEN 10 AND 20",
            "NOT (n = 2)",
            "s > 'a'",
            "k <> 10",
            "EXISTS (SELECT 1 FROM q WHERE q.a = p.id)",
            "id IN (SELECT a FROM q)",
            "id NOT IN (SELECT c FROM q)",
            "n >= (SELECT MIN(a) FROM q)",
            "1 = 1",
        ],
    ),
    (
        'e',
        &[
            "n + 1",
            "k * 2",
            "d + n",
            "COALESCE(k, 0)",
            "CONCAT(s, n)",
            "n",
            "UPPER(s)",
            "NULL",
            "d / 3",
            "CASE WHEN n > 1 THEN 'x' ELSE s END",
            "LENGTH(s)",
            "IFNULL(s, '-')",
            "-k",
            "n % 2",
        ],
    ),
    (
        'g',
        &[
            "COUNT(*)",
            "SUM(n)",
            "MAX(k)",
            "MIN(s)",
            "AVG(d)",
            "COUNT(DISTINCT n)",
            "SUM(d)",
            "GROUP_CONCAT(s ORDER BY id)",
            "COUNT(k)",
            "MAX(t)",
            "SUM(DISTINCT n)",
            "AVG(n)",
        ],
    ),
    ('j', &["JOIN", "LEFT JOIN", "RIGHT JOIN", "INNER JOIN"]),
    (
        'l',
        &["", "", " LIMIT 1", " LIMIT 2", " LIMIT 1, 2", " LIMIT 0"],
    ),
    ('u', &["UNION", "UNION ALL", "UNION", "EXCEPT", "INTERSECT"]),
    (
        'v',
        &[
            "1",
            "5",
            "NULL",
            "'abc'",
            "'abcdef'",
            "'12'",
            "'x1'",
            "1.999",
            "99999.9",
            "-1",
            "12345678901",
            "'2026-02-30'",
            "'2026-01-02'",
            "''",
            "DEFAULT",
            "2 + 3",
            "1e3",
            "'1.5'",
            "20260102",
        ],
    ),
    ('i', &["", "", "", "IGNORE "]),
    ('#', &["1", "2", "3", "4", "7", "9"]),
    ('x', &["'x'", "'y'", "'z'", "'X'"]),
    (
        'f',
        &[
            "ROW_NUMBER() OVER (ORDER BY id)",
            "RANK() OVER (ORDER BY n)",
            "DENSE_RANK() OVER (ORDER BY n)",
            "SUM(n) OVER (PARTITION BY n ORDER BY id)",
            "LAG(k) OVER (ORDER BY id)",
            "LEAD(s) OVER (ORDER BY id)",
            "COUNT(*) OVER ()",
            "MAX(k) OVER (PARTITION BY n)",
            "FIRST_VALUE(s) OVER (ORDER BY id)",
            "ROW_NUMBER() OVER (PARTITION BY n ORDER BY k DESC)",
        ],
    ),
];

const MYSQL: Program = Program {
    setup: SETUP,
    reset: RESET,
    statements: &[
        "SELECT {c}, {e} FROM p WHERE {w} ORDER BY id{l}",
        "SELECT * FROM p WHERE {w} ORDER BY {o}, id{l}",
        "SELECT {e} AS x FROM p ORDER BY x, id{l}",
        "SELECT n, {g}, {g} FROM p WHERE {w} GROUP BY n ORDER BY n{l}",
        "SELECT n, {g} AS y FROM p GROUP BY n HAVING y > 1 ORDER BY n",
        "SELECT {g}, {g} FROM p WHERE {w}",
        "SELECT DISTINCT {e} FROM p ORDER BY 1{l}",
        "SELECT p.id, q.a, q.b, q.c FROM p {j} q ON p.id = q.a ORDER BY p.id, q.a, q.b{l}",
        "SELECT p.id, q.c FROM p {j} q ON p.n = q.c AND q.b = {x} ORDER BY p.id, q.a, q.b",
        "SELECT p.id, (SELECT COUNT(*) FROM q WHERE q.a = p.id) FROM p WHERE {w} ORDER BY id",
        "SELECT x.n, x.m FROM (SELECT n, {g} AS m FROM p GROUP BY n) x ORDER BY x.n{l}",
        "WITH x AS (SELECT id, {e} AS m FROM p WHERE {w}) SELECT * FROM x ORDER BY id",
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < {#}) SELECT n FROM r",
        "(SELECT n FROM p WHERE {w}) {u} (SELECT a FROM q) ORDER BY 1",
        "SELECT n, s FROM p {u} SELECT c, b FROM q ORDER BY 1, 2",
        "SELECT id, {f} FROM p ORDER BY id",
        "SELECT id, {f}, {f} FROM p WHERE {w} ORDER BY id",
        "INSERT {i}INTO p (k, n) VALUES ({v}, {v})",
        "INSERT {i}INTO p (s, d) VALUES ({v}, {v})",
        "INSERT {i}INTO p (id, t) VALUES ({#}, {v})",
        "INSERT {i}INTO p (id, k, n) VALUES ({#}, {v}, 1), (NULL, {v}, 2)",
        "INSERT {i}INTO p (k, n) SELECT a * 10, c FROM q",
        "INSERT INTO p (id, k) VALUES ({#}, {v}) ON DUPLICATE KEY UPDATE n = n + 1",
        "INSERT INTO p (id, k, n) VALUES ({#}, 20, 3), (NULL, 40, 4) ON DUPLICATE KEY UPDATE n = VALUES(n), s = 'up'",
        "INSERT INTO p SET k = {v}, n = {v}",
        "REPLACE INTO p (id, k, n) VALUES ({#}, {v}, 7)",
        "REPLACE INTO q VALUES ({#}, {x}, {v})",
        "INSERT {i}INTO q VALUES ({#}, {x}, {v}), (1, 'x', 0)",
        "UPDATE {i}p SET n = {e} WHERE {w}",
        "UPDATE {i}p SET k = {v} WHERE {w}",
        "UPDATE {i}p SET s = {v}, d = {v} WHERE {w} ORDER BY id LIMIT {#}",
        "UPDATE p SET n = n + 1, k = n WHERE {w}",
        "UPDATE {i}p SET id = id + {#} ORDER BY id DESC",
        "UPDATE p JOIN q ON p.id = q.a SET p.n = q.c + 1, q.c = 0 WHERE q.b = {x}",
        "UPDATE p LEFT JOIN q ON p.id = q.a SET p.s = q.b WHERE {w}",
        "UPDATE p SET n = (SELECT MAX(c) FROM q) WHERE {w}",
        "UPDATE {i}p SET t = {v} WHERE id = {#}",
        "DELETE FROM p WHERE {w} ORDER BY {o}, id LIMIT {#}",
        "DELETE FROM p WHERE {w}",
        "DELETE p FROM p JOIN q ON p.id = q.a WHERE q.b = {x}",
        "DELETE p, q FROM p JOIN q ON p.id = q.a",
        "DELETE FROM q WHERE (a, b) IN ((1, {x}), (2, {x}))",
        "SELECT ROW_COUNT(), LAST_INSERT_ID()",
        "SELECT * FROM p WHERE ({e}) = ({e}) ORDER BY id",
        "SELECT nope FROM p",
        "SELECT id FROM p GROUP BY n",
        "INSERT INTO p (id, nope) VALUES (1, 2)",
        "SELECT COUNT(*) FROM p WHERE COUNT(*) > 1",
        "INSERT INTO p (k) VALUES (1, 2)",
    ],
    fixed: &[
        &["INSERT INTO p (id, t) VALUES (9, 1e3)"],
        &["UPDATE IGNORE p SET t = 1e3 WHERE id = 1"],
        &["UPDATE p SET n = n + 1, k = n WHERE id IN (SELECT a FROM q)"],
        &["SELECT DISTINCT NULL FROM p ORDER BY 1 LIMIT 1, 2"],
        &[
            "INSERT INTO p (id, k, n) VALUES (7, 20, 3), (NULL, 40, 4) \
             ON DUPLICATE KEY UPDATE n = VALUES(n)",
            "INSERT INTO p (k, n) VALUES (5, 1)",
        ],
    ],
    lists: LISTS,
    spellings: &[],
};

const POSTGRES: Program = Program {
    setup: &[
        "CREATE TABLE p (id serial PRIMARY KEY, k int UNIQUE, n int NOT NULL DEFAULT 0 \
         CHECK (n >= 0), s varchar(5) COLLATE \"C\", d numeric(6,2), t timestamp)",
        "CREATE TABLE q (a int, b varchar(5) COLLATE \"C\", c int, PRIMARY KEY (a, b))",
    ],
    reset: &[
        "TRUNCATE p, q",
        RESET[2],
        RESET[3],
        "SELECT setval('p_id_seq', 4)",
    ],
    statements: &[
        "SELECT {c}, {e} FROM p WHERE {w} ORDER BY id{l}",
        "SELECT * FROM p WHERE {w} ORDER BY {o}, id{l} FOR UPDATE SKIP LOCKED",
        "SELECT {e} AS x FROM p ORDER BY x NULLS FIRST, id{l}",
        "SELECT n, {g}, {g} FROM p WHERE {w} GROUP BY n ORDER BY n{l}",
        "SELECT n, {g} FILTER (WHERE {w}) FROM p GROUP BY 1 HAVING count(*) < {#} ORDER BY n",
        "SELECT {g}, {g} FROM p WHERE {w}",
        "SELECT DISTINCT {e} FROM p ORDER BY 1{l}",
        "SELECT DISTINCT ON (n) n, id FROM p WHERE {w} ORDER BY n, id DESC",
        "SELECT p.id, q.a, q.b, q.c FROM p {j} q ON p.id = q.a ORDER BY p.id, q.a, q.b{l}",
        "SELECT p.id, x.c FROM p LEFT JOIN LATERAL (SELECT c FROM q WHERE a = p.id ORDER BY b LIMIT 1) x ON true ORDER BY p.id",
        "SELECT x.n, x.m FROM (SELECT n, {g} AS m FROM p GROUP BY n) x ORDER BY x.n{l}",
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < {#}) SELECT n FROM r",
        "(SELECT n FROM p WHERE {w}) {u} (SELECT a FROM q) ORDER BY 1",
        "SELECT id, {f}, {f} FROM p WHERE {w} ORDER BY id",
        "INSERT INTO p (k, n) VALUES ({v}, {v}) RETURNING *",
        "INSERT INTO p (s, d) VALUES ({v}, {v})",
        "INSERT INTO p (id, t) VALUES ({#}, {v}) ON CONFLICT DO NOTHING RETURNING id",
        "INSERT INTO p (id, k, n) VALUES ({#}, {v}, 1), (DEFAULT, {v}, 2)",
        "INSERT INTO p (k, n) SELECT a * 10, coalesce(c, 0) FROM q ORDER BY a, b ON CONFLICT (k) DO NOTHING",
        "INSERT INTO p (id, k) VALUES ({#}, {v}) ON CONFLICT (id) DO UPDATE SET n = p.n + 1 WHERE p.n < {#}",
        "INSERT INTO p (k, n) VALUES ({#}0, 3), ({#}0, 4) ON CONFLICT (k) DO UPDATE SET n = excluded.n RETURNING id, n",
        "INSERT INTO q VALUES ({#}, {x}, {v}), (1, 'z', 0)",
        "UPDATE p SET n = {e} WHERE {w}",
        "UPDATE p SET k = {v} WHERE {w}",
        "UPDATE p SET (s, d) = ({v}, {v}) WHERE id = {#} RETURNING s, d",
        "UPDATE p SET n = n - {#}, k = n WHERE id = {#}",
        "UPDATE p SET n = q.c FROM q WHERE q.a = p.id AND q.b = {x}",
        "UPDATE p SET n = n + 1 WHERE id = (SELECT id FROM p WHERE {w} ORDER BY {o}, id LIMIT 1 FOR UPDATE) RETURNING id",
        "UPDATE p SET t = {v} WHERE id = {#}",
        "DELETE FROM p WHERE {w}",
        "DELETE FROM p USING q WHERE p.id = q.a AND q.b = {x}",
        "DELETE FROM q WHERE (a, b) IN ((1, {x}), (2, {x}))",
        "WITH gone AS (DELETE FROM p WHERE {w} RETURNING id, n) INSERT INTO q SELECT id, {x}, n FROM gone",
        "MERGE INTO p USING (SELECT {#} AS a) x ON p.id = x.a WHEN MATCHED THEN UPDATE SET n = {e} WHEN NOT MATCHED THEN INSERT (id) VALUES (x.a)",
        "SELECT * FROM p WHERE ({e}) = ({e}) ORDER BY id",
        "SELECT nope FROM p",
        "SELECT id FROM p GROUP BY n",
        "SELECT count(*) FROM p WHERE count(*) > 1",
        "INSERT INTO p (k) VALUES (1, 2)",
    ],
    fixed: &[],
    lists: LISTS,
    spellings: &[
        ("IFNULL", "COALESCE"),
        ("GROUP_CONCAT(s", "string_agg(s, ','"),
        ("LIMIT 1, 2", "LIMIT 2 OFFSET 1"),
    ],
};

const SQLITE: Program = Program {
    setup: &[
        "CREATE TABLE p (id INTEGER PRIMARY KEY AUTOINCREMENT, k INT UNIQUE, n INT NOT NULL DEFAULT 0, \
         s VARCHAR(5) COLLATE NOCASE, d DECIMAL(6,2), t DATETIME, g INT GENERATED ALWAYS AS (n * 2), \
         h TEXT AS (s || '!') STORED)",
        "CREATE TABLE q (a INT, b TEXT, c INT, PRIMARY KEY (a, b)) WITHOUT ROWID",
        "CREATE TABLE z (i INTEGER, r REAL, x TEXT, y BLOB, w ANY) STRICT",
        "CREATE INDEX p_half ON p (n) WHERE s IS NOT NULL",
        "CREATE INDEX p_upper ON p (upper(s))",
    ],
    reset: &[
        "DELETE FROM p",
        "DELETE FROM q",
        "DELETE FROM z",
        "INSERT INTO p (id, k, n, s, d, t) VALUES (1, 10, 1, 'a', 1.50, '2026-11-30 12:00:00'), \
         (2, 20, 2, 'B', 2.25, NULL), (3, NULL, 2, NULL, NULL, '2026-01-01 00:00:00'), \
         (4, 40, 5, 'b ', 0, '2026-11-30 12:00:00')",
        "INSERT INTO q VALUES (1, 'x', 1), (1, 'y', NULL), (2, 'x', 3), (5, 'a', 4)",
    ],
    statements: &[
        "SELECT {c}, {e} FROM p WHERE {w} ORDER BY id{l}",
        "SELECT * FROM p WHERE {w} ORDER BY {o}, id{l}",
        "SELECT {e} AS x FROM p ORDER BY x, id{l}",
        "SELECT n, {g}, {g} FROM p WHERE {w} GROUP BY n ORDER BY n{l}",
        "SELECT n, {g} AS y FROM p GROUP BY n HAVING y > 1 ORDER BY n",
        "SELECT {g}, {g} FROM p WHERE {w}",
        "SELECT DISTINCT {e} FROM p ORDER BY 1{l}",
        "SELECT p.id, q.a, q.b, q.c FROM p {j} q ON p.id = q.a ORDER BY p.id, q.a, q.b{l}",
        "SELECT p.id, (SELECT count(*) FROM q WHERE q.a = p.id) FROM p WHERE {w} ORDER BY id",
        "SELECT x.n, x.m FROM (SELECT n, {g} AS m FROM p GROUP BY n) x ORDER BY x.n{l}",
        "WITH x AS (SELECT id, {e} AS m FROM p WHERE {w}) SELECT * FROM x ORDER BY id",
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < {#}) SELECT n FROM r",
        "SELECT n FROM p WHERE {w} {u} SELECT a FROM q ORDER BY 1",
        "SELECT n, s FROM p {u} SELECT c, b FROM q ORDER BY 1, 2",
        "SELECT id, {f} FROM p ORDER BY id",
        "SELECT id FROM p WHERE upper(s) = 'B'",
        "SELECT id, g, h FROM p WHERE g > 2 ORDER BY g DESC, id",
        "INSERT {i}INTO p (k, n) VALUES ({v}, {v})",
        "INSERT {i}INTO p (s, d) VALUES ({v}, {v})",
        "INSERT {i}INTO p (id, t) VALUES ({#}, {v}) RETURNING id, g, h",
        "INSERT {i}INTO p (id, k, n) VALUES ({#}, {v}, 1), (NULL, {v}, 2)",
        "INSERT {i}INTO p (k, n) SELECT a * 10, c FROM q",
        "INSERT INTO p (id, k) VALUES ({#}, {v}) ON CONFLICT DO UPDATE SET n = n + 1",
        "INSERT INTO p (id, k, n) VALUES ({#}, 20, 3), (NULL, 40, 4) ON CONFLICT (k) DO UPDATE SET n = excluded.n, s = 'up' RETURNING *",
        "INSERT INTO p (g) VALUES (1)",
        "REPLACE INTO p (id, k, n) VALUES ({#}, {v}, 7)",
        "REPLACE INTO q VALUES ({#}, {x}, {v})",
        "INSERT {i}INTO q VALUES ({#}, {x}, {v}), (1, 'x', 0)",
        "INSERT {i}INTO z (i) VALUES ({v})",
        "INSERT {i}INTO z (r, x) VALUES ({v}, {v})",
        "INSERT {i}INTO z (y, w) VALUES ({v}, {v})",
        "SELECT i, r, x, y, w, typeof(i), typeof(r), typeof(x), typeof(w) FROM z",
        "UPDATE {i}p SET n = {e} WHERE {w} RETURNING id, n, g",
        "UPDATE {i}p SET k = {v} WHERE {w}",
        "UPDATE {i}p SET s = {v}, d = {v} WHERE {w}",
        "UPDATE p SET n = n + 1, k = n WHERE {w}",
        "UPDATE p SET n = q.c FROM q WHERE q.a = p.id AND q.b = {x}",
        "UPDATE p SET n = (SELECT max(c) FROM q) WHERE {w}",
        "UPDATE z SET i = {v}, x = {v}",
        "UPDATE p SET g = 1",
        "DELETE FROM p WHERE {w} RETURNING id",
        "DELETE FROM q WHERE (a, b) IN (VALUES (1, {x}), (2, {x}))",
        "SELECT changes(), last_insert_rowid()",
        "SELECT name, type FROM sqlite_master ORDER BY name",
        "SELECT id FROM p WHERE +n = 2 ORDER BY +id",
        "SELECT nope FROM p",
        "SELECT 'abc' REGEXP 'b'",
        "SELECT n, s FROM p GROUP BY n ORDER BY n",
        "INSERT INTO p (k) VALUES (1, 2)",
    ],
    fixed: &[],
    lists: LISTS,
    spellings: &[
        ("INSERT IGNORE", "INSERT OR IGNORE"),
        ("UPDATE IGNORE", "UPDATE OR IGNORE"),
        ("GROUP_CONCAT(s ORDER BY id)", "group_concat(s)"),
        ("DEFAULT", "1"),
    ],
};

/// Generates a statement.
fn statement(program: &Program, rng: &mut Rng) -> String {
    let template = program.statements[rng.below(program.statements.len())];
    let mut text = String::new();
    let mut rest = template;
    while let Some(hole) = rest.find('{') {
        text.push_str(&rest[..hole]);
        let letter = rest[hole + 1..].chars().next();
        let list = program.lists.iter().find(|(name, _)| Some(*name) == letter);
        if let Some((_, list)) = list {
            text.push_str(rng.pick(list));
        }
        rest = &rest[hole + 3..];
    }
    text.push_str(rest);
    for (mysql, own) in program.spellings {
        text = text.replace(mysql, own);
    }
    text
}

/// Runs `count` random statements and the fixed ones on both sides.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let program = match server.dialect() {
        Dialect::Postgres => &POSTGRES,
        Dialect::Sqlite => &SQLITE,
        _ => &MYSQL,
    };
    let mut pair = server.pair("")?;
    if matches!(server.dialect(), Dialect::MySql | Dialect::MariaDb) {
        // The result of a multi-table `UPDATE` can depend on the join order, so the statistics must
        // not change in the background.
        pair.real
            .execute("SET GLOBAL innodb_stats_auto_recalc = OFF")??;
    }
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    // The statements that have run since the tables were last filled.
    let mut history = Vec::new();
    let mut must_recreate = true;
    let mut inputs: Vec<_> = (0..count)
        .map(|index| (index % GROUP_SIZE == 0, statement(program, &mut rng)))
        .collect();
    for group in program.fixed {
        inputs.extend((0..).zip(*group).map(|(i, sql)| (i == 0, sql.to_string())));
    }
    for (starts_group, sql) in inputs {
        if must_recreate {
            // After a difference, even counters and session state may have diverged.
            pair.real.reset(&[])?;
            pair.simulated.reset(&[])?;
            for sql in program.setup {
                execute_on_both(&mut pair, sql)?;
            }
        }
        if std::mem::take(&mut must_recreate) || starts_group {
            history.clear();
            for sql in program.reset {
                execute_on_both(&mut pair, sql)?;
            }
        }
        match compare_with_tables(&mut pair, &sql)? {
            Outcome::Equal => {
                report.equal += 1;
                history.push(sql);
            }
            Outcome::Unsupported => report.unsupported.push(sql),
            Outcome::Different(mut difference) => {
                history.push(difference.input);
                difference.input = history.join("; ");
                report.differences.push(difference);
                must_recreate = true;
            }
        }
    }
    Ok(report)
}

/// Compares the result of a statement and then the rows of both tables.
fn compare_with_tables(pair: &mut Pair, sql: &str) -> Result<Outcome, Failed> {
    let outcome = pair.compare(sql)?;
    if !matches!(outcome, Outcome::Equal) {
        return Ok(outcome);
    }
    for query in [
        "SELECT * FROM p ORDER BY id",
        "SELECT * FROM q ORDER BY a, b",
    ] {
        match pair.compare(query)? {
            Outcome::Equal => {}
            Outcome::Unsupported => return Err(format!("`{query}` is unsupported").into()),
            Outcome::Different(mut difference) => {
                difference.input = format!("{sql}; {query}");
                return Ok(Outcome::Different(difference));
            }
        }
    }
    Ok(Outcome::Equal)
}

/// Runs a statement that must succeed on both sides.
fn execute_on_both(pair: &mut Pair, sql: &str) -> Result<(), Failed> {
    for side in [&mut pair.real, &mut pair.simulated] {
        let result = side.execute_to_line(sql)?;
        if result.as_ref().is_none_or(|line| line.starts_with("error")) {
            return Err(format!("`{sql}`: {result:?}").into());
        }
    }
    Ok(())
}
