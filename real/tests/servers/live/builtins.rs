//! Checks the simulators' lists of built-in names against the servers. A name that is missing from a
//! list would be reported as undefined rather than as unsupported.
//!
//! With `UPDATE_EXPECT=1`, the missing lines are added to the lists.

use std::collections::BTreeSet;
use std::path::Path;

use rowlock_model::{Host, Session};
use rowlock_real::server::{Flavor, PostgresServer};
use rowlock_real::{LiveHost, LiveSession, Sandbox};

use super::{RECORDED_POSTGRES, Test, TestResult, block_on, mariadb, run};

pub(crate) const TESTS: &[Test] = &[("builtins_are_listed", postgres)];

const FUNCTIONS: &str = "SELECT proname || E'\\t' || coalesce((
        SELECT string_agg(
            CASE WHEN n = pronargs AND provariadic <> 0 THEN format_type(provariadic, NULL) || '...'
                 ELSE format_type(t, NULL) END, ',' ORDER BY n)
        FROM unnest(proargtypes) WITH ORDINALITY AS a (t, n)), '')
    || CASE WHEN pronargdefaults > 0 THEN E'\\t' || pronargdefaults ELSE '' END
    FROM pg_proc
    WHERE pronamespace = 'pg_catalog'::regnamespace AND 'internal'::regtype <> ALL (proargtypes)";

const OPERATORS: &str =
    "SELECT concat_ws(E'\\t', oprname, format_type(oprleft, NULL), format_type(oprright, NULL))
    FROM pg_operator WHERE oprnamespace = 'pg_catalog'::regnamespace AND oprkind = 'b'";

const TYPES: &str = "SELECT nspname || E'\\t' || typname
    FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace
    WHERE nspname IN ('pg_catalog', 'information_schema')";

/// The binder lists the additions of later versions separately, by name.
fn postgres() -> TestResult {
    let server = PostgresServer::start_with(Some(RECORDED_POSTGRES.number()), Sandbox::Off)?;
    let host = LiveHost::new("test", server.target("postgres"));
    block_on(async {
        let mut session = host.connect().await?;
        for (kind, sql) in [
            ("functions", FUNCTIONS),
            ("operators", OPERATORS),
            ("types", TYPES),
        ] {
            let lines = column(&mut session, sql).await;
            check_list(&format!("postgres/src/bind/builtin_{kind}.txt"), lines)?;
        }
        Ok(())
    })
}

/// MySQL has no catalog of its functions, and MariaDB's is incomplete. This tries every word of
/// the help tables and every keyword as a function name.
pub(super) fn mysql(flavor: Flavor) -> TestResult {
    let (name, more) = match flavor {
        Flavor::MySql => ("mysql", "SELECT name FROM mysql.help_keyword"),
        Flavor::MariaDb => (
            "mariadb",
            "SELECT `function` FROM information_schema.sql_functions",
        ),
    };
    block_on(async {
        let mut session = mariadb::session(flavor, "builtins").await;
        let mut words = BTreeSet::new();
        for sql in [
            "SELECT name FROM mysql.help_topic",
            "SELECT word FROM information_schema.keywords",
            more,
        ] {
            for text in column(&mut session, sql).await {
                let parts = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                words.extend(parts.map(str::to_ascii_uppercase));
            }
        }
        let mut functions = BTreeSet::new();
        for word in words {
            if word.starts_with(|c: char| !c.is_ascii_digit())
                && is_function(&mut session, &word).await
            {
                functions.insert(word);
            }
        }
        check_list(
            &format!("mysql-sqlite/src/bind/{name}_functions.txt"),
            functions,
        )
    })
}

async fn is_function(session: &mut LiveSession, name: &str) -> bool {
    for arguments in ["1, 1", "1, 1, 1", "1", ""] {
        let sql = format!("PREPARE s FROM 'SELECT 0 + {name}({arguments})'");
        match session.execute(&sql, &[]).await {
            Err(error) if &*error.code == "1064" => {}
            Err(error) => return !matches!(&*error.code, "1305" | "1630"),
            Ok(_) => return true,
        }
    }
    false
}

async fn column(session: &mut LiveSession, sql: &str) -> BTreeSet<String> {
    let result = run(session, sql).await;
    result.rows.iter().map(|row| row[0].to_string()).collect()
}

/// Fails unless the list at `path`, which is relative to `sim/sql`, has all of `lines`.
fn check_list(path: &str, mut lines: BTreeSet<String>) -> TestResult {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../sim/sql")
        .join(path);
    let listed: BTreeSet<String> = std::fs::read_to_string(&file)?
        .lines()
        .map(Into::into)
        .collect();
    assert!(lines.len() > 100, "the server reported too few names");
    let missing: Vec<String> = lines.difference(&listed).cloned().collect();
    if missing.is_empty() {
        return Ok(());
    }
    if std::env::var_os("UPDATE_EXPECT").is_none() {
        return Err(format!("{path} lacks {missing:?}").into());
    }
    lines.extend(listed);
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    Ok(std::fs::write(file, text)?)
}
