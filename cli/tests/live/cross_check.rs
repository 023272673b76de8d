//! Checks that the cross-check reports a wrong rule of the simulator, and nothing that a server is
//! free to choose.

use std::path::PathBuf;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::needs;
use rowlock_testing::{long, needs_program};

type TestResult = Result<(), Failed>;

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect, test: fn() -> TestResult| {
        let trial = Trial::test(format!("cross_check::{name}"), test);
        needs(trial, dialect, installed)
    };
    let has_psql = psql().is_ok();
    let with_psql =
        |name, test| needs_program(trial(name, Dialect::Postgres, test), "psql", has_psql);
    vec![
        long(trial(
            "accepts_choices_of_postgres",
            Dialect::Postgres,
            accepts_choices_of_postgres,
        )),
        long(trial(
            "accepts_choices_of_mariadb",
            Dialect::MariaDb,
            accepts_choices_of_mariadb,
        )),
        with_psql("runs_for_programs", runs_for_programs),
        long(with_psql("follows_programs", follows_programs)),
    ]
}

pub(crate) fn psql() -> Result<PathBuf, Failed> {
    let installed = rowlock_real::server::installed().into_iter();
    let mut paths = installed.filter_map(|server| Some(server.directory?.join("psql")));
    Ok(paths
        .find(|path| path.is_file())
        .ok_or("psql is not installed")?)
}

/// Returns a scenario that holds. Each of its two processes has this `body`.
fn scenario(database: &str, setup: &str, body: &str) -> String {
    format!(
        r#"
        title = "Count the visits"
        databases = ["{database}"]
        setup = '''{setup}; CREATE TABLE visits (n int); INSERT INTO visits VALUES (0)'''
        at_end = [{{ name = "both count", sql = "SELECT n FROM visits WHERE n <> 2" }}]

        [[process]]
        name = "visitor"
        count = 2
        {body}
        "#
    )
}

const VISIT: &str = "UPDATE visits SET n = n + 1";

/// Returns the steps `s0`, `s1` and so on, followed by the visit.
fn steps(statements: &[&str]) -> String {
    let all = statements.iter().chain(&[VISIT]).enumerate();
    let steps = all.map(|(at, sql)| format!(r#"{{ name = "s{at}", sql = "{sql}" }}"#));
    format!("step = [{}]", Vec::from_iter(steps).join(", "))
}

/// Checks scenarios that must hold, and returns their scopes.
fn scopes(scenarios: &[String], options: &[&str]) -> Result<Vec<String>, Failed> {
    let (cases, _) = crate::fallback::check(scenarios, options, 0)?;
    let scope = |case: &serde_json::Value| {
        assert_eq!(case["verdict"], "holds", "{case}");
        case["scope"].to_string()
    };
    Ok(cases[..scenarios.len()].iter().map(scope).collect())
}

/// Checks that the statements of `determined` are compared to their end, and that no list of `open`
/// is taken for a difference.
fn accepts(database: &str, setup: &str, determined: &[&str], open: &[&[&str]]) -> TestResult {
    let all = [&[determined], open].concat();
    let all = all.iter().map(|sql| scenario(database, setup, &steps(sql)));
    let scopes = scopes(&Vec::from_iter(all), &["--confirm"])?;
    assert!(scopes[0].contains("; cross-checked on "), "{scopes:?}");
    assert!(scopes[0].contains(" without concurrency"), "{scopes:?}");
    assert!(
        scopes.iter().all(|scope| scope.contains("cross-checked")),
        "{scopes:?}"
    );
    Ok(())
}

const FRUIT: &str = "INSERT INTO fruit (id, name) \
    VALUES (1, 'pear'), (2, 'apple'), (3, 'fig'), (4, 'kiwi'), (5, 'Äpfel')";

fn accepts_choices_of_postgres() -> TestResult {
    let setup = format!(
        "CREATE TABLE fruit (id int PRIMARY KEY, name text, token uuid DEFAULT gen_random_uuid(),
            added timestamptz DEFAULT now()); {FRUIT}; CREATE TABLE log (id serial, line text)"
    );
    let determined = [
        "SELECT token, added FROM fruit WHERE id = 2",
        "SELECT id FROM fruit WHERE token = :s0.token AND added = :s0.added",
        "SELECT lower(name), count(*), current_setting('jit') FROM fruit GROUP BY name",
        "SELECT ctid, tableoid, extract(epoch FROM now() - added) FROM fruit",
    ];
    let open: [&[&str]; 5] = [
        &["INSERT INTO log (line) SELECT DISTINCT name FROM fruit"],
        &["SELECT name FROM fruit GROUP BY name LIMIT 1 OFFSET 2"],
        &["SELECT tableoid::int FROM fruit"],
        &["INSERT INTO log (line) VALUES (version())"],
        &[
            "INSERT INTO log (line) VALUES (md5(random()::text)) RETURNING line",
            "SELECT id FROM log WHERE line = :s0.line",
        ],
    ];
    accepts("postgres", &setup, &determined, &open)
}

fn accepts_choices_of_mariadb() -> TestResult {
    let setup = format!(
        "CREATE TABLE fruit (id int PRIMARY KEY, name varchar(9), token char(36),
            added datetime(6) DEFAULT CURRENT_TIMESTAMP(6)); {FRUIT}; UPDATE fruit SET token = UUID()"
    );
    let determined = [
        "SELECT token, added FROM fruit WHERE id = 2",
        "SELECT id FROM fruit WHERE token = :s0.token AND added = :s0.added",
        "SELECT AVG(id), NOW(), CONNECTION_ID() FROM fruit",
    ];
    let open: [&[&str]; 1] = [&["SELECT GROUP_CONCAT(DISTINCT name) FROM fruit"]];
    accepts("mariadb", &setup, &determined, &open)
}

/// Returns the key that makes `psql` send one statement after another.
pub(crate) fn command(statements: &[&str]) -> Result<String, Failed> {
    let mut words = vec![psql()?.display().to_string(), "-Xq".to_owned()];
    words.extend(statements.iter().map(|sql| format!("--command={sql}")));
    Ok(format!("command = {}", serde_json::to_string(&words)?))
}

fn runs_for_programs() -> TestResult {
    let scenarios = [command(&[VISIT])?, steps(&[])].map(|b| scenario("postgres", "SELECT 1", &b));
    let found = scopes(&scenarios, &["--allow-programs"])?;
    assert!(
        found[0].contains("; cross-checked on PostgreSQL"),
        "{found:?}"
    );
    assert!(!found[1].contains("cross-checked"), "{found:?}");
    let found = scopes(
        &scenarios,
        &["--allow-programs", "--confirm", "--real-server=never"],
    )?;
    assert!(!found.concat().contains("cross-checked"), "{found:?}");
    Ok(())
}

/// The reply to a query without a table may differ, unless the program then acts differently.
fn follows_programs() -> TestResult {
    let introspection = "SELECT version() LIKE '%simulated%' AS simulated \\gset";
    let lock = "SELECT FROM visits FOR UPDATE;";
    let read = "SELECT n FROM visits \\gset";
    let directory = tempfile::tempdir()?;
    let mut scenarios = Vec::new();
    for (name, branch, rest) in [
        ("other-introspection", "SELECT 1;", lock),
        ("no-lock", lock, ""),
    ] {
        let path = directory.path().join(name);
        let script = format!(
            "{introspection}\nBEGIN;\n\\if :simulated\n{branch}\n\\endif\n{rest}\n{read}\n\
             UPDATE visits SET n = :n + 1;\nCOMMIT;\n"
        );
        std::fs::write(&path, script)?;
        let words = [psql()?, "-Xqf".into(), path];
        let body = format!("command = {}", serde_json::to_string(&words)?);
        scenarios.push(scenario("postgres", "SELECT 1", &body));
    }
    let (cases, _) = crate::fallback::check(&scenarios, &["--allow-programs"], 1)?;
    let scope = cases[0]["scope"].to_string();
    assert!(scope.contains("; cross-checked on "), "{}", cases[0]);
    assert_eq!(cases[1]["verdict"], "violated", "{}", cases[1]);
    let notes = cases[1]["notes"].to_string();
    assert!(notes.contains("sends other statements"), "{notes}");
    Ok(())
}
