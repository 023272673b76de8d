//! Tests of what [`Statement`] reads from SQL.

use super::{Statement, TransactionControl, Verb};
use crate::Dialect::{self, MariaDb, MySql, Postgres, Sqlite};

fn parse(sql: &str, dialect: Dialect) -> Statement<'_> {
    Statement::parse(sql, dialect).unwrap()
}

#[test]
fn a_batch_has_no_empty_statements() {
    let sql = "BEGIN; ; UPDATE t SET a = ';' -- ;\n; /* end */";
    let verbs = Vec::from_iter(Statement::batch(sql, Postgres).map(|s| s.verb()));
    assert_eq!(verbs, [Verb::Other, Verb::Update]);
    assert!(Statement::parse(sql, Postgres).is_none());
    assert!(Statement::parse("-- nothing", Postgres).is_none());
}

#[test]
fn the_verb_is_that_of_the_main_command() {
    for (sql, verb) in [
        ("/* delete */ select 1;", Verb::Select),
        ("(SELECT 1) UNION (SELECT 2)", Verb::Select),
        ("WITH a AS (DELETE FROM t) TABLE u", Verb::Select),
        ("WITH a AS (TABLE t) (SELECT 1)", Verb::Select),
        ("WITH insert AS (TABLE t) DELETE FROM u", Verb::Delete),
        ("WITH a (b) AS (SELECT 1) UPDATE t SET c = 1", Verb::Update),
        ("CREATE TABLE t ()", Verb::Other),
    ] {
        assert_eq!(Verb::of(sql, Postgres), verb, "{sql}");
    }
    assert!(Verb::of_tag("INSERT 0 1").is_write());
    assert!(!Verb::of_tag("COPY").is_write());
}

/// Checks the writes of some statements.
fn check_writes(dialect: Dialect, cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        let writes = parse(sql, dialect)
            .writes()
            .into_iter()
            .map(|write| format!("{} {}", write.verb.keyword(), write.table.name));
        assert_eq!(Vec::from_iter(writes).join(", "), *expected, "{sql}");
    }
}

#[test]
fn finds_the_writes_of_postgres() {
    let cases = [
        ("SELECT replace(a, 'b', 'c') FROM t FOR UPDATE", ""),
        ("SELECT update, (delete) FROM t", ""),
        ("CREATE TABLE t (a int REFERENCES u ON DELETE CASCADE)", ""),
        ("INSERT INTO s.\"T\" (a) TABLE u", "INSERT t"),
        ("INSERT INTO t TABLE u ON CONFLICT DO NOTHING", "INSERT t"),
        (
            "INSERT INTO t TABLE u ON CONFLICT (a) DO UPDATE SET a = 1",
            "INSERT t",
        ),
        ("UPDATE ONLY t x SET a = 1, b = 2 FROM u, v", "UPDATE t"),
        ("UPDATE ignore SET a = 1", "UPDATE ignore"),
        ("DELETE FROM ONLY t USING u, v", "DELETE t"),
        (
            "MERGE INTO t USING u ON true WHEN MATCHED THEN DELETE",
            "MERGE t",
        ),
        (
            "WITH a AS (INSERT INTO t VALUES (1)), b AS MATERIALIZED (DELETE FROM u) \
             INSERT INTO v TABLE b ON CONFLICT (a) DO UPDATE SET a = 1",
            "INSERT t, DELETE u, INSERT v",
        ),
        ("TRUNCATE TABLE t, ONLY u", "TRUNCATE t, TRUNCATE u"),
        ("COPY t (a) FROM STDIN", "COPY t"),
        ("COPY t TO STDOUT", ""),
        ("COPY (DELETE FROM t RETURNING a) TO STDOUT", "DELETE t"),
    ];
    check_writes(Postgres, &cases);
}

#[test]
fn finds_the_writes_of_mysql_and_sqlite() {
    let cases = [
        ("INSERT LOW_PRIORITY IGNORE `t` SET a = 1", "INSERT t"),
        ("INSERT /*!50000 IGNORE */ INTO t SET a = 1", "INSERT t"),
        (
            "INSERT INTO t SET a = 1 ON DUPLICATE KEY UPDATE a = 2",
            "INSERT t",
        ),
        ("REPLACE t VALUES (1)", "REPLACE t"),
        ("UPDATE t JOIN u USING (a) SET b = 1", "UPDATE t, UPDATE u"),
        ("DELETE QUICK FROM t ORDER BY a, b", "DELETE t"),
        ("DELETE x FROM t JOIN u AS x USING (a)", "DELETE u"),
        ("DELETE FROM t, x USING t, u x, v", "DELETE t, DELETE u"),
    ];
    check_writes(MySql, &cases);
    let cases = [
        ("INSERT OR IGNORE INTO [t] VALUES (1)", "INSERT t"),
        ("INSERT OR REPLACE INTO t VALUES (1)", "INSERT t"),
        ("UPDATE OR FAIL t SET a = 1", "UPDATE t"),
    ];
    check_writes(Sqlite, &cases);
}

#[test]
fn schemas_are_compared_if_both_names_have_one() {
    for (written, table, expected) in [
        ("t", "t", true),
        ("\"T\"", "s.T", true),
        ("public.t", "t", true),
        ("db.s.t", "s.t", true),
        ("r.t", "s.t", false),
        ("\"a.b\"", "a.b", true),
        ("t", "st", false),
    ] {
        let sql = format!("SELECT (SELECT 1 FROM u) FROM {written}");
        let name = parse(&sql, Postgres).table().unwrap();
        assert_eq!(name.matches(table), expected, "{written} and {table}");
    }
}

#[test]
fn finds_locking_clauses_and_calls() {
    let sql = "UPDATE t SET a = pg_catalog.Set_Config('b', f(1, 2), $x$c$x$) \
               WHERE id = (SELECT id FROM t FOR UPDATE SKIP LOCKED)";
    let statement = parse(sql, Postgres);
    assert!(statement.skips_locked() && statement.calls("set_config"));
    assert_eq!(statement.locking_clause(), None);
    let (_, first) = statement.functions().next().unwrap();
    let arguments = statement.list(first);
    assert_eq!(statement.text(arguments[1].clone()), "f(1, 2)");
    assert_eq!(statement.string(arguments[2].start).unwrap(), "c");

    let statement = parse("SELECT get_lock FROM t LOCK IN SHARE MODE", MySql);
    assert_eq!(statement.locking_clause(), Some(4));
    assert!(!statement.skips_locked() && !statement.calls("get_lock"));
}

#[test]
fn an_increment_computes_a_column_from_its_own_value() {
    for (assignments, expected) in [
        ("n = n + 1", true),
        (r#"m = m + 1, "n" = ("t"."n" - $2) WHERE id = 1"#, true),
        ("n = n + 1 RETURNING id, n", true),
        ("balance = $1, version = version + 1", false),
        ("n = other.n + 1 FROM other", false),
        ("t.n = coalesce(n, 0) + 1", true),
        ("n = 1 + 1 WHERE n = 1", false),
        ("n = m + 1", false),
        ("n = coalesce($1, n)", false),
        ("n = 1 + (SELECT max(n) FROM t)", false),
        ("n = 1 RETURNING id, n = n + 1", false),
    ] {
        let sql = format!("UPDATE t SET {assignments}");
        assert_eq!(parse(&sql, Postgres).is_increment(), expected, "{sql}");
    }
}

#[test]
fn a_column_is_selected_by_name_or_by_an_asterisk() {
    for (sql, expected) in [
        ("SELECT t.a FROM t", true),
        ("SELECT x.* FROM s.\"t\" x", true),
        ("SELECT count(*) FROM t WHERE a = 1", false),
        ("SELECT a FROM u", false),
        ("UPDATE t SET b = 1 RETURNING a", true),
        ("UPDATE t SET a = 1 RETURNING *", false),
    ] {
        assert_eq!(parse(sql, Postgres).selects("s.t", "a"), expected, "{sql}");
    }
}

#[test]
fn recognizes_transaction_control() {
    use TransactionControl::{Begin, Commit, Release, Rollback, RollbackTo, Savepoint};
    for (sql, expected) in [
        ("START TRANSACTION READ ONLY", Some(Begin)),
        ("BEGIN NOT ATOMIC SELECT 1", None),
        ("END", Some(Commit { chains: false })),
        ("COMMIT AND NO CHAIN", Some(Commit { chains: false })),
        ("ROLLBACK AND CHAIN", Some(Rollback { chains: true })),
        ("COMMIT PREPARED 'a'", None),
        ("SAVEPOINT `A`", Some(Savepoint("a".into()))),
        ("ROLLBACK WORK TO a", Some(RollbackTo("a".into()))),
        ("RELEASE SAVEPOINT a", Some(Release("a".into()))),
    ] {
        assert_eq!(parse(sql, MariaDb).transaction_control(), expected, "{sql}");
    }
}

#[test]
fn a_truncated_statement_is_read_without_a_panic() {
    let sql =
        "WITH é AS (DELETE x FROM s.[t] x) /*!1 INSERT OR */ SELECT *, f($a$b$a$, 'c') FROM `";
    for dialect in Dialect::ALL {
        for (at, _) in sql.char_indices() {
            let parts = [&sql[..at], &sql[at..]].into_iter();
            for statement in parts.flat_map(|part| Statement::batch(part, dialect)) {
                statement.writes();
                statement.table();
                statement.selects("t", "a");
                statement.string(statement.tokens().len() - 1);
            }
        }
    }
}

#[test]
fn a_clause_ends_at_a_keyword_of_its_own_depth_or_with_its_parentheses() {
    let statement = parse("a (b (c LIMIT 1) d) LIMIT 2", Postgres);
    let clause = |from, keywords| statement.text(from..statement.clause_end(from, keywords));
    assert_eq!(clause(0, &["limit"]), "a (b (c LIMIT 1) d)");
    assert_eq!(clause(2, &["limit"]), "b (c LIMIT 1) d");
    assert_eq!(clause(0, &[]), statement.source());
}

#[test]
fn a_schema_change_is_found_in_a_do_block() {
    for (sql, expected) in [
        ("ALTER TABLE t ADD UNIQUE (a)", true),
        ("DO $$ BEGIN ALTER TABLE t ADD UNIQUE (a); END $$", true),
        ("DO $$ BEGIN IF a THEN DROP TABLE t; END IF; END $$", true),
        ("DO $$ BEGIN DELETE FROM t; DROP TABLE t; END $$", true),
        ("DO $$ BEGIN INSERT INTO t VALUES ('drop'); END $$", false),
        (
            "DO $$ BEGIN CREATE TEMP TABLE t () ON COMMIT DROP; END $$",
            false,
        ),
        ("SELECT 'DROP TABLE t'", false),
    ] {
        assert_eq!(parse(sql, Postgres).has_schema_change(), expected, "{sql}");
    }
}
