//! Checks scenarios whose SQL the simulator rejects, so that a temporary server has to take over.

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::needs;
use serde_json::Value;

type TestResult = Result<(), Failed>;

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect, test: fn() -> TestResult| {
        let trial = Trial::test(format!("fallback::{name}"), test);
        needs(trial, dialect, installed)
    };
    let on_postgres = |name, test| trial(name, Dialect::Postgres, test);
    vec![
        long(on_postgres(
            "judges_as_the_simulator",
            judges_as_the_simulator,
        )),
        on_postgres("continues_on_a_server", continues),
        long(on_postgres(
            "names_what_it_cannot_see",
            names_what_it_cannot_see,
        )),
        long(on_postgres("awaits_a_slow_run", awaits_a_slow_run)),
        long(on_postgres("allows_for_chance", allows_for_chance)),
        on_postgres("omits_the_default_delay", omits_the_default_delay),
        on_postgres("omits_the_default_advance", omits_the_default_advance),
        on_postgres("obeys_forced_policies", obeys_forced_policies),
        on_postgres(
            "applies_the_policies_of_a_dump",
            applies_the_policies_of_a_dump,
        ),
        on_postgres(
            "applies_the_settings_of_a_dump",
            applies_the_settings_of_a_dump,
        ),
        on_postgres("obeys_the_option", obeys_the_option),
        long(on_postgres("imports_a_setup", imports_a_setup)),
        on_postgres("imports_a_rejected_function", imports_a_rejected_function),
        on_postgres("imports_roles", imports_roles),
        on_postgres("says_how_to_run_psql", says_how_to_run_psql),
        long(on_postgres("keeps_what_matters", keeps_what_matters)),
        long(on_postgres("keeps_stale_rows", keeps_stale_rows)),
        on_postgres("rejects_a_wrong_path", rejects_a_wrong_path),
        long(trial("imports_from_mysql", Dialect::MySql, || {
            imports_from("mysql")
        })),
        long(trial("imports_from_mariadb", Dialect::MariaDb, || {
            imports_from("mariadb")
        })),
        long(on_postgres("finds_unwritten_tables_on_postgres", || {
            finds_unwritten_tables("postgres")
        })),
        long(trial(
            "finds_unwritten_tables_on_mysql",
            Dialect::MySql,
            || finds_unwritten_tables("mysql"),
        )),
    ]
}

/// The catalog of a server leads to the same tables as that of its simulator, so every case has the
/// verdict that the file expects.
fn finds_unwritten_tables(database: &str) -> TestResult {
    let text = include_str!("../search_modes/unwritten.toml");
    check(&[text.to_owned()], &["--on", database], 0).map(drop)
}

/// Returns a scenario in which two sessions run `read`, and insert a row if it returns none.
fn scenario(database: &str, setup: &str, read: &str, write: &str) -> String {
    format!(
        r#"
        title = "Insert a row unless it exists"
        databases = ["{database}"]
        setup = '''{setup}'''

        [[process]]
        name = "writer"
        count = 2
        step = [
            {{ name = "read", sql = "{read}" }},
            {{ name = "write", sql = "{write}", when = "read.rows == 0" }},
        ]

        [[never]]
        name = "one document"
        sql = "SELECT count(*) FROM doc HAVING count(*) > 1"
        "#
    )
}

const TABLE: &str = "CREATE TABLE doc (body text)";
const UNIQUE: &str = "CREATE TABLE doc (body text UNIQUE)";
const READ: &str = "SELECT 1 FROM doc";
const TEXT_SEARCH: &str = "SELECT FROM doc WHERE to_tsvector('english', body) @@ 'cat'";
const INSERT: &str = "INSERT INTO doc VALUES ('cats')";

/// A statement that has no effect here, and that the simulated PostgreSQL cannot load.
const CLUSTER: &str = "CREATE TABLE spare (n int PRIMARY KEY); CLUSTER spare USING spare_pkey";

/// Checks scenarios with one command, so that they share a server. Returns the JSON objects after the
/// header, and the standard error.
pub(crate) fn check(
    scenarios: &[String],
    options: &[&str],
    code: i32,
) -> Result<(Vec<Value>, String), Failed> {
    let directory = tempfile::tempdir()?;
    for (number, text) in scenarios.iter().enumerate() {
        std::fs::write(directory.path().join(format!("{number}.toml")), text)?;
    }
    // An existing server must not be used without being asked for.
    let absent = ("ROWLOCK_POSTGRES_URL", "postgres://127.0.0.1:1/absent");
    let output = crate::rowlock_command()
        .args(["check", ".", "--format=json"])
        .args(options)
        .current_dir(&directory)
        .env_remove("ROWLOCK_REAL_SERVER")
        .env_remove(absent.0)
        .envs((!options.contains(&"--on")).then_some(absent))
        .output()?;
    let lines = crate::commands::json_results(&output, code)?;
    Ok((lines, String::from_utf8(output.stderr)?))
}

#[track_caller]
fn assert_case(case: &Value, verdict: &str, key: &str, part: &str) {
    assert_eq!(case["verdict"], verdict, "{case}");
    assert!(case[key].to_string().contains(part), "{case}");
}

fn continues() -> TestResult {
    let upsert = format!("{INSERT} ON CONFLICT DO NOTHING");
    let fixed = scenario("postgres", UNIQUE, TEXT_SEARCH, &upsert);
    let with_trigger = |body: &str| {
        let setup = format!(
            "{UNIQUE}; CREATE TABLE audit (updated_at timestamptz);
            CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$;
            CREATE TRIGGER audited BEFORE INSERT ON audit FOR EACH ROW EXECUTE FUNCTION audited()"
        );
        let write = format!("WITH audited AS (INSERT INTO audit DEFAULT VALUES) {upsert}");
        scenario("postgres", &setup, TEXT_SEARCH, &write)
    };
    let scenarios = [
        scenario("postgres", TABLE, TEXT_SEARCH, INSERT),
        fixed.clone(),
        format!("{fixed}\n[bounds]\nclock = 1"),
        scenario("postgres", TABLE, TEXT_SEARCH, "INSERT INTO dog VALUES (1)"),
        with_trigger("IF now() > '2999-01-01' THEN RETURN NULL; END IF"),
        with_trigger("NEW.updated_at := now()"),
    ];
    let (cases, errors) = check(&scenarios, &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "continued on PostgreSQL");
    assert_case(&cases[1], "holds", "notes", "not modeled");
    assert_case(
        &cases[2],
        "incomplete",
        "detail",
        "cannot explore clock advances",
    );
    assert_case(&cases[4], "incomplete", "detail", "clock advances");
    assert_case(&cases[5], "holds", "notes", "continued on PostgreSQL");
    // A misspelled name keeps both sessions from writing, which must not pass.
    assert_eq!(cases[3]["verdict"], "unsupported");
    assert!(
        errors.contains(r#"relation "dog" does not exist"#),
        "{errors}"
    );
    Ok(())
}

/// A dump names a role that it does not create. Its policy hides the only row, so sessions with that role
/// both insert another.
fn applies_the_policies_of_a_dump() -> TestResult {
    let setup = format!(
        "{TABLE}; INSERT INTO doc VALUES ('dogs'); ALTER TABLE doc ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON doc TO web USING (body = 'cats'); GRANT ALL ON doc TO web"
    );
    let as_owner = scenario("postgres", &setup, READ, INSERT).replace("> 1", "> 2");
    let as_web = as_owner.replace("count = 2", "count = 2\nconnect = 'SET ROLE web'");
    let (cases, _) = check(&[as_web], &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "row security on doc");
    let update = "UPDATE doc SET body = 'birds'";
    let updates = scenario("postgres", &setup, "SELECT 1 WHERE false", update);
    let (cases, _) = check(&[updates], &["--on", "postgres"], 0)?;
    let bypass = "the role postgres, which bypasses the row-level security of doc";
    assert_case(&cases[0], "holds", "scope", bypass);
    Ok(())
}

/// The sessions insert their rows only if the setting of the dumped database applies to them.
fn applies_the_settings_of_a_dump() -> TestResult {
    let dump = format!(
        "-- PostgreSQL database dump\nCREATE DATABASE app;\n\\connect app\n\
         ALTER DATABASE app SET \"TimeZone\" TO 'Asia/Tokyo';\n{TABLE};"
    );
    let read = "SELECT 1 FROM doc UNION SELECT 1 WHERE current_setting('TimeZone') <> 'Asia/Tokyo'";
    let (cases, _) = check(&[scenario("postgres", &dump, read, INSERT)], &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "continued on PostgreSQL");
    Ok(())
}

/// The policy hides the document of another tenant, so both sessions insert one. The property sees all three.
fn obeys_forced_policies() -> TestResult {
    let with_policy = |force: &str, role: &str| {
        let setup = format!(
            "{TABLE}; ALTER TABLE doc ENABLE ROW LEVEL SECURITY; {force}
            CREATE POLICY own ON doc TO {role} USING (body = 'cats'); INSERT INTO doc VALUES ('dogs')"
        );
        let text = scenario("postgres", &setup, READ, INSERT).replace("> 1", "> 2");
        format!("allow_no_contention = true\n{text}")
    };
    let force = "ALTER TABLE doc FORCE ROW LEVEL SECURITY;";
    let revoked = "CREATE ROLE auditor; REVOKE auditor FROM postgres;
        CREATE POLICY everything ON doc TO auditor USING (true);";
    let scenarios = [
        with_policy(force, "PUBLIC"),
        with_policy("", "PUBLIC"),
        with_policy(force, "absent"),
        with_policy(&format!("{force} {revoked}"), "PUBLIC"),
        with_policy(force, "PUBLIC").replace("(body = 'cats')", "(false)"),
    ];
    let (cases, errors) = check(&scenarios, &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "policy own on doc");
    // The owner sees the row that the policy would hide, so no process tries to insert another.
    assert_case(&cases[1], "vacuous", "detail", "tried to write `doc`");
    let bypass = "the role postgres, which bypasses the row-level security of doc";
    assert_case(&cases[1], "vacuous", "scope", bypass);
    // Rowlock creates the missing role, and the sessions are members of it.
    assert_case(&cases[2], "violated", "notes", "policy own on doc");
    assert_case(&cases[3], "violated", "notes", "continued on PostgreSQL");
    // The last policy rejects the new row, which is no reason to bypass it.
    assert!(!errors.contains("--no-sandbox"), "{errors}");
    Ok(())
}

/// No lease of a program can expire on a server, so it passes only if the user excludes delays.
fn omits_the_default_delay() -> TestResult {
    if crate::cross_check::psql().is_err() {
        return Ok(());
    }
    let upsert = format!("{INSERT} ON CONFLICT DO NOTHING");
    let text = format!(
        "title = \"Upsert\"\ndatabases = [\"postgres\"]\nsetup = \"{UNIQUE}\"\n\
         never = [{{ name = \"two rows\", sql = \"{READ} OFFSET 1\" }}]\n\
         [[process]]\nname = \"writer\"\ncount = 2\n{}",
        crate::cross_check::command(&[TEXT_SEARCH, &upsert])?
    );
    let without_delays = format!("{text}\n[bounds]\ndelays = 0");
    let (cases, errors) = check(&[text, without_delays], &["--allow-programs"], 3)?;
    assert_case(&cases[0], "incomplete", "notes", "has no delays");
    assert_case(&cases[0], "incomplete", "notes", "`bounds.faults = ");
    let notes = cases[0]["notes"].to_string();
    let (_, later) = notes.split_once("continued on").expect("a reason is given");
    assert!(later.contains("`bounds.faults = "), "{notes}");
    assert_case(&cases[1], "holds", "notes", "continued on");
    assert!(errors.contains("restarted for every order"), "{errors}");
    Ok(())
}

/// No lease can expire on a server, so steps that read the clock pass only if the user excludes advances.
fn omits_the_default_advance() -> TestResult {
    let read = format!("{TEXT_SEARCH} AND now() > '2000-01-01'");
    let upsert = format!("{INSERT} ON CONFLICT DO NOTHING");
    let text = scenario("postgres", UNIQUE, &read, &upsert);
    let stopped = format!("{text}\n[bounds]\nclock = 0");
    let in_condition = scenario("postgres", UNIQUE, TEXT_SEARCH, &upsert)
        .replace("read.rows == 0", "read.rows == 0 and now >= now");
    let (cases, _) = check(&[text, stopped, in_condition], &[], 3)?;
    assert_case(&cases[0], "incomplete", "detail", "clock advances");
    assert_case(&cases[0], "incomplete", "notes", "`bounds.clock` to 0");
    assert_case(&cases[1], "holds", "notes", "continued on");
    assert_case(&cases[2], "incomplete", "detail", "clock advances");
    Ok(())
}

fn judges_as_the_simulator() -> TestResult {
    let search = TEXT_SEARCH;
    let miss = "UPDATE doc SET body = 'dog'";
    // The usual query reads `doc`, which would make a check vacuous unless its sessions write that table.
    let without_rule = |setup: &str, write: &str| {
        scenario("postgres", setup, search, write).replace("count(*) FROM doc", "count(*)")
    };
    let idle = without_rule(TABLE, READ);
    let race = |setup: &str, write: &str| {
        format!("guarantees = [\"no race\"]\n{}", without_rule(setup, write))
    };
    let mut scenarios = vec![
        idle.clone(),
        format!("allow_no_contention = true\n{idle}"),
        scenario("postgres", TABLE, search, miss),
        race(
            &format!("{TABLE}; INSERT INTO doc VALUES ('')"),
            "UPDATE doc SET body = md5(random()::text)",
        ),
        race(
            &format!("{TABLE}; CREATE TABLE draw (id serial, r float8)"),
            "INSERT INTO draw (r) SELECT random() FROM generate_series(1, 50)",
        ),
    ];
    let (cases, _) = check(&scenarios, &[], 3)?;
    assert_case(&cases[0], "vacuous", "detail", "no two processes");
    assert_eq!(cases[1]["verdict"], "holds");
    assert_case(&cases[2], "vacuous", "detail", "no write ever matched");
    assert_case(&cases[3], "holds", "notes", "`doc.body`");
    assert_eq!(cases[4]["verdict"], "holds", "{}", cases[4]);
    if crate::cross_check::psql().is_err() {
        return Ok(());
    }
    // The program fails only if its last statement does.
    scenarios.clear();
    for statements in [
        &["SELECT bdoy FROM doc"][..],
        &["SELECT bdoy FROM doc", search],
    ] {
        scenarios.push(format!(
            "title = \"Typo\"\ndatabases = [\"postgres\"]\nsetup = \"{TABLE}\"\n\
             never = [{{ name = \"a row\", sql = \"{READ}\" }}]\n\
             [[process]]\nname = \"reader\"\ncount = 2\n{}",
            crate::cross_check::command(statements)?
        ));
    }
    let (cases, errors) = check(&scenarios, &["--allow-programs"], 2)?;
    assert!(errors.contains("or the SQL is wrong: 42703"), "{errors}");
    let vacuous = cases.iter().find(|case| case["verdict"] == "vacuous");
    assert_case(
        vacuous.ok_or("none is vacuous")?,
        "vacuous",
        "detail",
        "invalid SQL",
    );
    Ok(())
}

/// Returns a scenario for `no race` in which two sessions run `statements`, and then one that only a
/// server can run.
fn unmodeled(statements: &[&str]) -> String {
    let steps = statements.iter().chain([&TEXT_SEARCH]);
    let steps = String::from_iter(steps.map(|sql| format!("{{ sql = \"{sql}\" }},")));
    format!(
        "title = \"Steps\"\ndatabases = [\"postgres\"]\nguarantees = [\"no race\"]\n\
         setup = \"{UNIQUE}; CREATE TABLE t (n int, body text, flag bool); INSERT INTO t VALUES (0)\"\n\
         [[process]]\nname = \"writer\"\ncount = 2\nstep = [{steps}]"
    )
}

fn names_what_it_cannot_see() -> TestResult {
    let conditional = "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t WHERE n = 1)";
    let read = "SELECT body FROM t";
    let encrypt = "UPDATE t SET body = md5(random()::text)";
    let ordinary = [
        "UPDATE t SET n = t.n + 1 WHERE n = (SELECT n FROM t FOR UPDATE)",
        "INSERT INTO doc VALUES ('a') ON CONFLICT (body) DO UPDATE SET body = doc.body",
    ];
    let scenarios = [
        &[conditional][..],
        &ordinary,
        &[read, encrypt],
        &["BEGIN", &format!("{read} FOR UPDATE"), encrypt, "COMMIT"],
    ];
    let (cases, _) = check(&scenarios.map(unmodeled), &[], 6)?;
    assert_case(&cases[0], "incomplete", "detail", "inside the statement");
    assert_case(&cases[1], "holds", "notes", "continued on");
    assert_case(&cases[2], "review", "detail", "overwrites it");
    assert_case(&cases[3], "holds", "notes", "continued on");
    Ok(())
}

/// Three serial runs agree on a random boolean in one case of four, and others then differ.
fn allows_for_chance() -> TestResult {
    let scenario = unmodeled(&["UPDATE t SET flag = random() < 0.5"]);
    check(&vec![scenario; 4], &[], 0).map(drop)
}

/// One order takes longer than three program timeouts, but has no more steps than the first.
fn awaits_a_slow_run() -> TestResult {
    let text = format!(
        "title = \"Slow\"\ndatabases = [\"postgres\"]\nsetup = \"{TABLE}\"\n\
         process = [\
         {{ name = \"a\", step = [{{ sql = \"SELECT pg_sleep(2 * count(*)) FROM doc\" }}] }},\
         {{ name = \"b\", step = [{{ sql = \"{INSERT}\" }}, {{ sql = \"{TEXT_SEARCH}\" }}] }}]"
    );
    check(&[text], &["--program-timeout=600ms"], 0).map(drop)
}

fn obeys_the_option() -> TestResult {
    let racy = [scenario("postgres", TABLE, TEXT_SEARCH, INSERT)];
    let (cases, _) = check(&racy, &["--real-server=never"], 3)?;
    assert_eq!(cases[0]["verdict"], "unsupported");
    let expected = format!("{}\n[expect]\npostgres = \"unsupported\"", racy[0]);
    check(&[expected], &[], 0)?;

    let directory = tempfile::tempdir()?;
    let missing = scenario("mysql", TABLE, "HANDLER doc OPEN", INSERT);
    std::fs::write(directory.path().join("missing.toml"), missing)?;
    let is_mysql = |server: &Installed| server.dialect == Dialect::MySql;
    let installed = rowlock_real::server::installed();
    let is_provisioned = |server: &Installed| {
        let mut ancestors = server.directory.iter().flat_map(|path| path.ancestors());
        ancestors.any(|path| path.join("complete").exists())
    };
    // Only a server that `./provision` has downloaded can be hidden.
    if installed.iter().filter(|s| is_mysql(s)).all(is_provisioned) {
        for (when, code) in [("auto", 3), ("always", 4)] {
            let output = crate::rowlock_command()
                .args(["check", "missing.toml", "--real-server", when])
                .current_dir(&directory)
                .env("ROWLOCK_SERVERS", directory.path())
                .output()?;
            crate::commands::expect_exit(&output, code)?;
            assert!(String::from_utf8(output.stderr)?.contains("is not installed"));
        }
    }
    Ok(())
}

fn imports_a_setup() -> TestResult {
    let expired = format!("{TABLE}; {CLUSTER}; CREATE TABLE lease AS SELECT now() AS until");
    let indexes = format!(
        "{TABLE}; {CLUSTER}; CREATE TABLE pair (a int, b int); INSERT INTO pair VALUES (1, 1);
        CREATE UNIQUE INDEX z ON pair (a); ALTER TABLE pair ADD CONSTRAINT m UNIQUE (b)"
    );
    let first_index = "SELECT FROM pg_class z, pg_class m \
                       WHERE z.relname = 'z' AND m.relname = 'm' AND z.oid > m.oid";
    let scenarios = [
        scenario("postgres", &format!("{UNIQUE}; {CLUSTER}"), READ, INSERT),
        // The simulator's clock must agree with the times in the dump.
        scenario(
            "postgres",
            &expired,
            "SELECT FROM lease WHERE until > now()",
            INSERT,
        ),
        scenario("postgres", &indexes, first_index, INSERT),
    ];
    let (cases, _) = check(&scenarios, &[], 1)?;
    assert_case(&cases[0], "holds", "scope", "imported from PostgreSQL");
    assert_case(&cases[1], "violated", "notes", "the setup ran on");
    assert_case(&cases[2], "violated", "notes", "the setup ran on");
    Ok(())
}

/// The simulator accepts the function and rejects its call, but a dump omits the clause at fault.
fn imports_a_rejected_function() -> TestResult {
    let setup = format!(
        "{TABLE}; CREATE FUNCTION docs() RETURNS SETOF doc LANGUAGE sql
        SET work_mem TO DEFAULT AS $$ SELECT * FROM doc $$"
    );
    let call = scenario("postgres", &setup, "SELECT 1 FROM docs()", INSERT);
    let (cases, _) = check(&[call], &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "the setup ran on");
    Ok(())
}

/// Roles that no session assumes leave the search on the simulator, and the others keep their privileges.
fn imports_roles() -> TestResult {
    let setup = format!(
        "{TABLE}; {CLUSTER}; CREATE ROLE writer; GRANT ALL ON doc TO writer;
        CREATE ROLE \"Web app\" LOGIN CREATEROLE PASSWORD 'x' IN ROLE writer;
        ALTER ROLE writer SET work_mem = 64; CREATE VIEW v AS TABLE doc; ALTER VIEW v OWNER TO writer"
    );
    let unused = scenario("postgres", &setup, READ, INSERT);
    let assumed = unused.replace("count = 2", "count = 2\nconnect = 'SET ROLE \"Web app\"'");
    let (cases, _) = check(&[unused, assumed], &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "the setup ran on");
    assert_case(&cases[1], "violated", "notes", "privileges");
    Ok(())
}

fn keeps_what_matters() -> TestResult {
    let setting = format!(
        "{TABLE}; {CLUSTER}; DO $$ BEGIN
            EXECUTE format('ALTER DATABASE %I SET work_mem = 64', current_database());
        END $$"
    );
    let trigger = format!(
        "CREATE TABLE doc (body text, words tsvector); {CLUSTER};
        CREATE TRIGGER words BEFORE INSERT ON doc FOR EACH ROW
        EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.english', body)"
    );
    let scenarios = [setting, trigger].map(|setup| scenario("postgres", &setup, READ, INSERT));
    let (cases, _) = check(&scenarios, &[], 1)?;
    assert_case(&cases[0], "violated", "notes", "omits the setting work_mem");
    assert_case(&cases[1], "violated", "notes", "continued on");
    Ok(())
}

/// Neither an import nor a reset between runs may compute stored rows again.
fn keeps_stale_rows() -> TestResult {
    let view = "CREATE TABLE item AS SELECT 1 AS n; CREATE MATERIALIZED VIEW old AS TABLE item;
        UPDATE item SET n = 2";
    let column = "CREATE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
        CREATE TABLE old (id int, n int GENERATED ALWAYS AS (f()) STORED); INSERT INTO old VALUES (1);
        CREATE OR REPLACE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'";
    let read = format!("{READ} UNION ALL SELECT 1 FROM old WHERE n <> 1");
    let fresh = format!("{view}; UPDATE item SET n = 1");
    let scenarios = [view, column, &fresh].map(|setup| {
        let setup = format!("{TABLE}; {CLUSTER}; {setup}");
        scenario("postgres", &setup, &read, INSERT)
    });
    let (cases, _) = check(&scenarios, &[], 1)?;
    for case in &cases[..2] {
        assert_case(case, "violated", "notes", "changes the rows of old");
    }
    assert_case(&cases[2], "violated", "notes", "the setup ran on");
    Ok(())
}

fn says_how_to_run_psql() -> TestResult {
    let setup = format!("{TABLE};\n\\i rows.sql\n");
    let text = scenario("postgres", &setup, READ, INSERT);
    let (_, errors) = check(&[text], &[], 3)?;
    assert!(errors.contains("needs psql"), "{errors}");
    Ok(())
}

fn rejects_a_wrong_path() -> TestResult {
    let directory = tempfile::tempdir()?;
    for database in ["postgres", "mysql", "mariadb"] {
        let text = scenario(database, TABLE, READ, INSERT);
        std::fs::write(directory.path().join("case.toml"), text)?;
        let variable = format!("ROWLOCK_{}_BIN", database.to_uppercase());
        let output = crate::rowlock_command()
            .args(["check", "case.toml", "--on", database])
            .current_dir(&directory)
            .env_remove(format!("ROWLOCK_{}_URL", database.to_uppercase()))
            .env(&variable, directory.path())
            .output()?;
        crate::commands::expect_exit(&output, 4)?;
        assert!(String::from_utf8(output.stderr)?.contains(&format!("{variable} is set to")));
    }
    Ok(())
}

fn imports_from(database: &str) -> TestResult {
    let setup = r"
        CREATE TABLE doc (body varchar(9));
        CREATE TABLE item (id int AUTO_INCREMENT PRIMARY KEY, name text, data blob, price double,
            day date);
        INSERT INTO item (name, data, price) VALUES ('it''s \\ é', x'00ff', 0.1);
        CREATE TABLE place (id int, at point);
        INSERT INTO place VALUES (1, POINT(1, 1));
        CREATE VIEW b AS SELECT id, name, data, price, day FROM item;
        CREATE VIEW a AS SELECT id, name, data, price, day FROM b;
        CREATE TRIGGER add_doc AFTER INSERT ON item FOR EACH ROW INSERT INTO doc VALUES ('cats');
        HANDLER item OPEN; HANDLER item CLOSE";
    let is_lost = "SELECT 1 FROM a WHERE NOT (id = 1 AND CHAR_LENGTH(name) = 8 \
                   AND HEX(data) = '00FF' AND price = 0.1e0 AND day IS NULL) \
                   UNION ALL SELECT 1 FROM doc";
    let text = scenario(
        database,
        setup,
        is_lost,
        "INSERT INTO item (name) VALUES ('x')",
    );
    // The column keeps the day that it had in the time zone of the setup.
    let stale = "CREATE TABLE doc (body varchar(9)); HANDLER doc OPEN; HANDLER doc CLOSE;
        CREATE TABLE old (at timestamp NULL, day int AS (DAYOFMONTH(at)) STORED);
        SET time_zone = '+05:00'; INSERT INTO old (at) VALUES ('2024-01-02 01:00')";
    let json = "CREATE TABLE doc (body varchar(9)); HANDLER doc OPEN; HANDLER doc CLOSE;
        CREATE TABLE old (j json); INSERT INTO old VALUES (JSON_ARRAY(DATE '2024-01-02'))";
    let mut scenarios = vec![text];
    if database == "mysql" {
        let insert = |setup| scenario(database, setup, READ, INSERT);
        scenarios.extend([stale, json].map(insert));
    }
    let (cases, _) = check(&scenarios, &[], 1)?;
    let notes = ["the setup ran on", "changes the rows of", "a JSON value"];
    for (case, note) in cases.iter().zip(notes).take(scenarios.len()) {
        assert_case(case, "violated", "notes", note);
    }
    Ok(())
}
