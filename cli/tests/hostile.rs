//! Runs the command on hostile input. Each run must end within its limits, with a clear message and
//! the documented exit code. The tests of the simulators have more hostile SQL.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

const LOOP: &str = "DO $$ BEGIN LOOP NULL; END LOOP; END $$";
const RECURSION: &str =
    "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT count(*) FROM r";
const TABLE: &str = "CREATE TABLE t (n int); \
                     INSERT INTO t VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)";
const TIME: &str = "--max-time 300ms";
const OUT_OF_TIME: &str = "incomplete: time limit of 300ms";

/// The memory limit of every run, in MiB.
const MEMORY_MIB: u64 = 100;

/// A directory of input files.
struct Inputs(TempDir);

/// The result of a run.
struct Finished {
    code: Option<i32>,
    /// Standard output, followed by standard error.
    text: String,
}

impl Inputs {
    fn new() -> Inputs {
        Inputs(TempDir::new().unwrap())
    }

    fn with(name: &str, text: &str) -> Inputs {
        let inputs = Inputs::new();
        inputs.add(name, text);
        inputs
    }

    fn add(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = crate::rowlock_command();
        let file = |name| File::create(self.0.path().join(name)).unwrap();
        command.args(arguments.split(' ')).current_dir(&self.0);
        command.env("ROWLOCK_MAX_MEMORY", format!("{MEMORY_MIB}M"));
        command.env("NO_COLOR", "1").stdin(Stdio::null());
        command.stdout(file(".out")).stderr(file(".err"));
        command
    }

    /// Waits for the command, and asserts that it stays within twice its memory limit.
    fn finish(&self, mut child: Child) -> Finished {
        while child.try_wait().unwrap().is_none() {
            let peak_mib = status_number(&child, "VmHWM:").unwrap_or(0) >> 10;
            if peak_mib > 2 * MEMORY_MIB {
                child.kill().unwrap();
                panic!("used {peak_mib} MiB");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let read = |name| fs::read_to_string(self.0.path().join(name)).unwrap();
        Finished {
            code: child.wait().unwrap().code(),
            text: read(".out") + &read(".err"),
        }
    }

    fn run(&self, arguments: &str) -> Finished {
        println!("rowlock {arguments}");
        self.finish(self.command(arguments).spawn().unwrap())
    }
}

impl Finished {
    /// Asserts the exit code, and that the output has each of `parts`, however it is wrapped.
    #[track_caller]
    fn expect(&self, code: i32, parts: &[&str]) {
        let text = Vec::from_iter(self.text.split_whitespace()).join(" ");
        let shown = &self.text[..self.text.floor_char_boundary(3_000)];
        assert_eq!(self.code, Some(code), "{shown}");
        for part in parts {
            assert!(text.contains(part), "`{part}` is missing from:\n{shown}");
        }
        assert!(!text.contains("panicked at"), "{shown}");
    }
}

/// Returns a number from the status file of a process, on a system that has one.
fn status_number(child: &Child, key: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(key))?;
    value.split_whitespace().next()?.parse().ok()
}

fn press_ctrl_c(child: &Child) {
    let mut kill = Command::new("sh");
    kill.args(["-c", &format!("kill -INT {}", child.id())]);
    assert!(kill.status().unwrap().success());
}

/// Returns a scenario with these additional keys at its top level, in its process and in its step.
fn scenario_with(top: &str, process: &str, step: &str, sql: &str) -> String {
    format!(
        "title = 'hostile'\ndatabases = ['postgres']\nallow_no_contention = true\n{top}\n\
         [[process]]\nname = 'p'\n{process}\n\
         [[process.step]]\nname = 's'\nsql = '''\n{sql}\n'''\n{step}\n"
    )
}

fn scenario(sql: &str) -> String {
    scenario_with("", "", "", sql)
}

fn on(database: &str, setup: &str, sql: &str) -> String {
    let scenario = scenario_with(&format!("setup = '{setup}'"), "", "", sql);
    scenario.replacen("postgres", database, 1)
}

fn schedule(header: &str, event: &str) -> String {
    format!(
        "rowlock schedule 1\ntitle: hostile\ndatabase: postgres\nisolation: read committed\n\
         process p\n{header}\nevents\np s #0: {event}\n"
    )
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), inner, &close.repeat(depth)].concat()
}

fn numbered(count: usize, each: impl Fn(usize) -> String) -> String {
    (0..count).map(each).collect()
}

#[test]
fn endless_statements_stop_at_a_limit() {
    let cross_join = format!(
        "SELECT count(*) FROM t{}",
        numbered(11, |n| format!(", t t{n}"))
    );
    let series = "SELECT count(*) FROM generate_series(1, 1000000000000)";
    let handled =
        "DO $$ BEGIN BEGIN LOOP NULL; END LOOP; EXCEPTION WHEN OTHERS THEN NULL; END; END $$";
    for (database, sql) in [
        ("postgres", LOOP),
        ("postgres", handled),
        ("postgres", series),
        ("postgres", RECURSION),
        ("postgres", &cross_join),
        ("mysql", &cross_join),
        ("sqlite", &cross_join),
    ] {
        let run =
            Inputs::with("a.toml", &on(database, TABLE, sql)).run("check a.toml --max-time 500ms");
        run.expect(
            3,
            &[
                "incomplete: ",
                &format!("in step `s` of process `p`: {sql}"),
            ],
        );
        assert!(!run.text.contains("unsupported"), "{}", run.text);
    }
}

#[test]
fn a_pattern_with_many_wildcards_does_not_backtrack() {
    let sql = format!("SELECT '{}' LIKE '{}b'", "a".repeat(60), "%a".repeat(20));
    for database in ["postgres", "mysql", "sqlite"] {
        let inputs = Inputs::with("a.toml", &on(database, TABLE, &sql));
        inputs.run("check a.toml").expect(0, &["holds"]);
    }
}

#[test]
fn deeply_nested_sql_is_an_error() {
    let views = "CREATE VIEW a AS SELECT 1 AS x; CREATE VIEW b AS SELECT x FROM a; \
                 CREATE OR REPLACE VIEW a AS SELECT x FROM b";
    let json = "SELECT (repeat('[', 200000) || repeat(']', 200000))::jsonb";
    let parentheses = format!("SELECT {}", nested("(", "1", ")", 50_000));
    let chain = format!("SELECT 1 = 0{}", " OR 1 = 0".repeat(20_000));
    for (database, setup, sql) in [
        ("postgres", views, "SELECT x FROM a"),
        ("postgres", TABLE, json),
        ("postgres", TABLE, &parentheses),
        ("mysql", TABLE, &parentheses),
        ("sqlite", TABLE, &parentheses),
        ("sqlite", TABLE, &chain),
    ] {
        let run = Inputs::with("a.toml", &on(database, setup, sql)).run("check a.toml");
        let words = ["recursion", "nested", "depth", "exhausted", "overflow"];
        let shown = &run.text[..run.text.floor_char_boundary(1_000)];
        assert!(matches!(run.code, Some(1..=3)), "{shown}");
        assert!(words.iter().any(|word| run.text.contains(word)), "{shown}");
    }
}

#[test]
#[ignore = "long"]
fn each_case_stays_within_the_memory_limit() {
    let sql = "SELECT repeat('x', 1000) || n FROM generate_series(1, 1000000) AS n";
    let variants = numbered(4, |n| format!("[[variant]]\nname = 'v{n}'\n"));
    let small = "[[variant]]\nname = 'small'\nstep = [{ name = 's', sql = 'SELECT 1' }]\n";
    let inputs = Inputs::with("a.toml", &(scenario(sql) + &variants + small));
    let limit = format!(
        "incomplete: memory limit of {} bytes, in step `s`",
        MEMORY_MIB << 20
    );
    inputs
        .run("check a.toml")
        .expect(3, &[&limit, "1 passed, 5 inconclusive"]);
}

#[test]
#[ignore = "long"]
fn every_command_stops_an_endless_statement() {
    let inputs = Inputs::with(
        "step.toml",
        &scenario_with("", "", "on_error = 'continue'", LOOP),
    );
    let top = |keys: String| scenario_with(&keys, "", "", "SELECT 1");
    inputs.add("setup.toml", &top(format!("setup = 'SELECT 1; {LOOP}'")));
    inputs.add(
        "never.toml",
        &top(format!("never = [{{ name = 'n', sql = '{RECURSION}' }}]")),
    );
    let connect = format!("connect = '{LOOP}'");
    inputs.add("connect.toml", &scenario_with("", &connect, "", "SELECT 1"));
    inputs.add("a.schedule", &schedule("", LOOP));
    inputs.add("a.spec", &format!("session a\nstep s {{ {LOOP} }}\n"));
    inputs.add("a.sql", LOOP);
    let step = format!(", in step `s` of process `p`: {LOOP}");
    let setup = format!(", in the setup: {LOOP}");
    for (arguments, activity) in [
        ("check step.toml", &*step),
        ("check step.toml --random 5", &step),
        ("check setup.toml", &setup),
        ("check never.toml", ", in the query of property `n`: WITH"),
        ("check connect.toml", ", in the connect script of `p`: DO"),
        ("replay a.schedule --on sim", ", in session `p`: DO"),
        ("spec a.spec --on sim", ", in session `isolation/a/a`: DO"),
        ("locks --setup a.sql VALUES(1)", &setup),
    ] {
        let run = inputs.run(&format!("{arguments} {TIME}"));
        run.expect(3, &[&format!("{OUT_OF_TIME}{activity}")]);
    }
    let served = inputs.run("serve --setup a.sql --statement-timeout 300ms");
    served.expect(3, &[&format!("{OUT_OF_TIME}{setup}")]);
}

#[test]
fn the_time_limit_covers_all_files_together() {
    let inputs = Inputs::new();
    for (name, sql) in [("a", LOOP), ("b", LOOP), ("c", "SELECT 1")] {
        inputs.add(&format!("{name}.toml"), &scenario(sql));
        inputs.add(&format!("{name}.schedule"), &schedule("", sql));
        inputs.add(
            &format!("{name}.spec"),
            &format!("session a\nstep s {{ {sql} }}\n"),
        );
    }
    for (arguments, rest) in [
        (
            "check a.toml c.toml",
            "--max-time was reached: 1 of 2 cases",
        ),
        (
            "check a.toml b.toml c.toml --jobs 2",
            "of 3 cases were not checked",
        ),
        ("replay a.schedule c.schedule --on sim", "were not replayed"),
        (
            "spec a.spec c.spec --on sim",
            "c.spec, after 0 permutations",
        ),
    ] {
        inputs
            .run(&format!("{arguments} {TIME}"))
            .expect(3, &[OUT_OF_TIME, rest]);
    }
}

#[test]
fn a_violation_is_reported_although_another_schedule_never_ends() {
    let text = format!(
        "title = 't'\ndatabases = ['postgres']\nsetup = 'CREATE TABLE t (n int)'\n\
         never = [{{ name = 'empty', sql = 'SELECT n FROM t' }}]\n\
         process = [{{ name = 'a', step = [{{ sql = 'INSERT INTO t VALUES (1)' }}] }}, \
         {{ name = 'b', step = [{{ sql = '{LOOP}' }}] }}]\n"
    );
    let run = Inputs::with("a.toml", &text).run("check a.toml --max-time 1s --html a.html");
    run.expect(1, &["violated: empty"]);
}

#[test]
#[ignore = "long"]
fn hostile_scenario_files_are_rejected_with_a_position() {
    let when =
        |condition: String| scenario_with("", "", &format!("when = '{condition}'"), "SELECT 1");
    let top = |keys: &str| scenario_with(keys, "", "", "SELECT 1");
    let process = |keys: &str| scenario_with("", keys, "", "SELECT 1");
    let sum = format!("0{} = 1", " + 1".repeat(100_000));
    let steps = |count| "[[process.step]]\nsql = 'SELECT 1'\n".repeat(count);
    let variants = numbered(2_000, |n| format!("[[variant]]\nname = 'v{n}'\n"));
    let processes = |n| format!("[[process]]\nname = 'p{n}x'\ncount = 16\n{}", steps(1));
    let idle = scenario_with("", "repeat = true", "when = 'false'", "SELECT 1");
    for (text, message) in [
        (when(sum.clone()), "expression is too long"),
        (
            process(&format!("repeat = true\nuntil = '{sum}'")),
            "expression is too long",
        ),
        (
            when(format!("1{}", " is null".repeat(50_000))),
            "expression is too long",
        ),
        (when(nested("(", "true", ")", 100_000)), "nested too deeply"),
        (
            when(nested("not ", "true", "", 50_000)),
            "nested too deeply",
        ),
        (
            top(&format!("x = {}", nested("[", "", "]", 20_000))),
            "recurs",
        ),
        (
            top(&format!("x = {}", nested("{ a = ", "1", " }", 20_000))),
            "recurs",
        ),
        (top(&format!("{}b = 1", "a.".repeat(20_000))), "recurs"),
        (process("count = 1000000000"), "16"),
        (top("bounds = { crashes = 4000000000 }"), "1000"),
        (top("") + &steps(2_000), "at most 1000 steps"),
        (
            top("") + &steps(1).replace("SELECT 1", &"SELECT 1".repeat(140_000)),
            "at most 1 MiB",
        ),
        (top("") + &steps(500) + &variants, "too many variants"),
        (top("") + &numbered(100, processes), "at most 200 sessions"),
        (
            top(&numbered(2_000, |n| format!("x{n} = 1\n"))),
            "does not accept the key",
        ),
        (
            top(&format!("ignore = [{}]", "'t.n', ".repeat(10_001))),
            "at most 10000 entries",
        ),
        (top("setup_file = '/dev/zero'"), "under /proc, /sys or /dev"),
        (idle, "repeats without running any step"),
    ] {
        let run = Inputs::with("a.toml", &text).run("check a.toml");
        run.expect(2, &[message, "--> a.toml:"]);
    }
}

#[test]
#[ignore = "long"]
fn a_dump_with_too_many_rows_is_refused() {
    let rows = numbered(600_000, |n| format!("{n}\tx\n"));
    let dump = format!("CREATE TABLE t (n int, s text);\nCOPY t FROM stdin;\n{rows}\\.\n");
    let inputs = Inputs::with("dump.sql", &dump);
    inputs.add(
        "a.toml",
        &scenario_with("setup_file = 'dump.sql'", "", "", "SELECT 1"),
    );
    for arguments in ["check a.toml", "run --setup dump.sql -- true"] {
        inputs
            .run(arguments)
            .expect(2, &["more than 2 million", "dump only the schema"]);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn loading_stops_at_the_memory_limit() {
    let list = format!("x = [{}]", "[1],".repeat(300_000));
    let inputs = Inputs::with("a.toml", &scenario_with(&list, "", "", "SELECT 1"));
    for command in ["check", "replay --on sim"] {
        let run = inputs.run(&format!("{command} a.toml --max-memory 32M"));
        run.expect(
            3,
            &["memory limit of 33554432 bytes, in loading the input files"],
        );
    }
}

#[test]
fn hostile_schedules_and_specs_are_rejected() {
    let array = format!("SELECT $1\n  args {}", nested("[", "1", "]", 100_000));
    let processes = numbered(300, |n| format!("process q{n}\n"));
    let session = |steps| {
        move |s| {
            format!("session s{s}\n")
                + &numbered(steps, |n| format!("step s{s}x{n} {{ SELECT 1 }}\n"))
        }
    };
    for (command, text, message) in [
        ("replay", schedule("", &array), "nested too deeply"),
        (
            "replay",
            schedule(&processes, "SELECT 1"),
            "at most 200 sessions",
        ),
        ("spec", "session \"a\0b\"".to_owned(), "a NUL character"),
        ("spec", numbered(6, session(6)), "too many orders"),
        ("spec", numbered(1, session(20_000)), "at most 1000 steps"),
        ("spec", numbered(300, session(1)), "at most 100 sessions"),
    ] {
        let run = Inputs::with("input", &text).run(&format!("{command} input --on sim"));
        run.expect(2, &[message]);
    }
}

#[test]
fn searches_of_many_short_statements_stop_at_the_time_limit() {
    let sql = "UPDATE t SET n = n + 1 WHERE n >= 9";
    let top = format!("setup = '{TABLE}'\nbounds = {{ crashes = 1000, kills = 1000 }}");
    let inputs = Inputs::with(
        "a.toml",
        &scenario_with(&top, "count = 16\nrepeat = true", "", sql),
    );
    let steps = |s| {
        format!("session s{s}\n")
            + &numbered(3, |n| {
                format!("step s{s}x{n} {{ SELECT count(*) FROM generate_series(1, 5000) }}\n")
            })
    };
    inputs.add("a.spec", &numbered(3, steps));
    for arguments in ["check a.toml", "spec a.spec --on sim"] {
        inputs
            .run(&format!("{arguments} {TIME}"))
            .expect(3, &[OUT_OF_TIME]);
    }
}

/// Returns a repository in `app`, with secrets in it and beside it, and links to them.
fn repository_with_secrets() -> Inputs {
    let inputs = Inputs::new();
    let path = |name| inputs.0.path().join(name);
    for directory in "app/.git app/checks app/db app/linked app/t app/r other".split(' ') {
        fs::create_dir_all(path(directory)).unwrap();
    }
    for secret in "secret other/1.sql other/a.toml app/.env app/.git/config".split(' ') {
        inputs.add(secret, "hunter2\n");
    }
    for link in "app/link.sql app/db/1.sql app/linked/a.toml app/r/a.out".split(' ') {
        symlink(path("secret"), path(link)).unwrap();
    }
    symlink(path("other"), path("app/other")).unwrap();
    symlink("/proc/self/environ", path("app/environment.toml")).unwrap();
    inputs
}

#[test]
fn a_setup_file_must_be_in_the_project() {
    let inputs = repository_with_secrets();
    let check = |key: &str, flags: &str| {
        inputs.add("app/checks/a.toml", &scenario_with(key, "", "", "SELECT 1"));
        let mut command = inputs.command(&format!("check a.toml{flags}"));
        let checks = inputs.0.path().join("app/checks");
        inputs.finish(command.current_dir(checks).spawn().unwrap())
    };
    inputs.add("app/schema.sql", TABLE);
    check("setup_file = '../schema.sql'", "").expect(0, &["1 passed"]);
    let absolute = inputs.0.path().join("secret").display().to_string();
    let outside = "outside the project";
    let flag = " --allow-outside-files";
    for (path, flags, message) in [
        ("../../secret", "", outside),
        ("../../missing", "", outside),
        (&absolute, "", outside),
        ("../link.sql", "", outside),
        ("../db", "", outside),
        ("../other", "", outside),
        ("../other/../secret", "", outside),
        ("../.env", "", "a hidden file"),
        ("../.git/config", "", "a hidden file"),
        ("/proc/self/environ", flag, "under /proc"),
        ("/dev/stdin", flag, "under /proc"),
    ] {
        for (key, position) in [
            ("setup_file", "--> a.toml:4:14"),
            ("setup", "--> a.toml:4:9"),
        ] {
            let run = check(&format!("{key} = '{path}'"), flags);
            run.expect(2, &[message, position]);
            assert!(!run.text.contains("hunter2"), "{}", run.text);
        }
    }
    check("setup_file = '../../secret'", flag).expect(2, &["hunter2"]);
    for command in [r"\i", r"\ir", r"\copy t from"] {
        let run = check(&format!("setup = '{command} {absolute}'"), "");
        assert!(
            run.code != Some(0) && !run.text.contains("hunter2"),
            "{}",
            run.text
        );
    }
}

#[test]
fn links_must_be_in_the_project() {
    let inputs = repository_with_secrets();
    inputs.add("app/t/a.spec", "session s\nstep a { SELECT 1 }\n");
    for arguments in [
        "check app/linked",
        "replay app/linked --on sim",
        "locks --setup app/db VALUES(1)",
        "spec app/t/a.spec --on sim --expected app/r",
    ] {
        let run = inputs.run(arguments);
        let text = Vec::from_iter(run.text.split_whitespace()).join(" ");
        assert!(
            run.code != Some(0) && text.contains("outside the project"),
            "{text}"
        );
        assert!(!text.contains("hunter2"), "{text}");
    }
    if cfg!(target_os = "linux") {
        inputs
            .run("check app/environment.toml")
            .expect(2, &["under /proc"]);
    }
}

#[test]
fn endless_files_and_directories_are_not_followed() {
    let top = |keys| scenario_with(keys, "", "", "SELECT 1");
    let inputs = Inputs::with("pipe.toml", &top("setup_file = 'pipe'"));
    let path = |name| inputs.0.path().join(name);
    let made = Command::new("mkfifo").arg(path("pipe")).status();
    assert!(made.unwrap().success());
    fs::create_dir(path("loop")).unwrap();
    symlink(".", path("loop/left")).unwrap();
    symlink(".", path("loop/right")).unwrap();
    inputs.add("loop/a.toml", &top("setup_file = '.'"));
    inputs.add("loop/1.sql", TABLE);
    inputs.run("check loop").expect(0, &["1 passed"]);
    inputs
        .run("check pipe.toml")
        .expect(2, &["not a regular file"]);
    inputs
        .run("check /dev/zero")
        .expect(2, &["larger than 64 MiB"]);
}

#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_stops_a_statement() {
    let inputs = Inputs::with("a.toml", &scenario(LOOP));
    let mut child = inputs.command("check a.toml").spawn().unwrap();
    let stat_path = format!("/proc/{}/stat", child.id());
    let user_ticks = || {
        let stat = fs::read_to_string(&stat_path).unwrap();
        stat.split(' ').nth(13).unwrap().parse::<u64>().unwrap()
    };
    // Only the statement takes this much CPU time, however long the process waits for a core.
    rowlock_testing::wait_until(|| {
        assert_eq!(child.try_wait().unwrap(), None);
        user_ticks() >= 30
    });
    press_ctrl_c(&child);
    let message = format!("incomplete: interrupted, in step `s` of process `p`: {LOOP}");
    inputs.finish(child).expect(3, &[&message]);
}

/// A debug build panics in a statement that reserves a megabyte, if `ROWLOCK_TEST_PANIC` is set.
#[cfg(debug_assertions)]
mod panics {
    use std::io::{BufRead, BufReader};

    use super::*;

    const LARGE: &str = "SELECT length(repeat('x', 2000000))";

    fn run(inputs: &Inputs, arguments: &str) -> Finished {
        let mut command = inputs.command(arguments);
        inputs.finish(command.env("ROWLOCK_TEST_PANIC", "1").spawn().unwrap())
    }

    #[test]
    fn a_panic_affects_only_its_case() {
        let inputs = Inputs::with("a.toml", &scenario(LARGE));
        inputs.add("b.toml", &scenario("SELECT 1"));
        inputs.add("c.toml", "invalid");
        let version = format!("a bug in Rowlock {}", env!("CARGO_PKG_VERSION"));
        for (options, own) in [
            ("--html a.html", "1 passed"),
            ("--jobs 2", "1 passed"),
            ("--format json", r#""type":"internal-error""#),
            ("--format junit", "<error"),
            ("--format github", "::error file=a.toml"),
        ] {
            let command = format!("to reproduce: rowlock check . {options}");
            let parts = [
                "internal error: injected by a test",
                LARGE,
                "schedule: p ",
                &version,
                &command,
                own,
            ];
            run(&inputs, &format!("check . {options}")).expect(5, &parts);
        }
        let page = fs::read_to_string(inputs.0.path().join("a.html")).unwrap();
        assert!(page.contains("internal error: injected by a test"));
    }

    #[test]
    fn a_panic_affects_only_its_spec_or_schedule() {
        let inputs = Inputs::new();
        for (name, sql) in [("a", LARGE), ("b", "SELECT 123456")] {
            inputs.add(
                &format!("{name}.spec"),
                &format!("session a\nstep s {{ {sql} }}\n"),
            );
            inputs.add(&format!("{name}.schedule"), &schedule("", sql));
        }
        for (arguments, other) in [
            ("spec a.spec b.spec --on sim", "123456"),
            ("replay a.schedule b.schedule --on sim", "1 confirmed"),
        ] {
            run(&inputs, arguments).expect(5, &["internal error: injected", LARGE, other]);
        }
    }

    #[tokio::test]
    async fn a_server_survives_an_endless_statement_and_a_panic() {
        let inputs = Inputs::with("a.sql", TABLE);
        let mut command = inputs.command("serve --setup a.sql --statement-timeout 1s");
        command
            .env("ROWLOCK_TEST_PANIC", "1")
            .stdout(Stdio::piped());
        let mut server = command.spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let url = lines.next().unwrap().unwrap();
        let mut clients = Vec::new();
        for _ in 0..2 {
            let connected = tokio_postgres::connect(&url, tokio_postgres::NoTls).await;
            let (client, connection) = connected.unwrap();
            tokio::spawn(connection);
            clients.push(client);
        }
        let doomed = format!("DELETE FROM t; {LARGE}");
        let mut codes = Vec::new();
        for sql in [LOOP, "SELECT 1", &doomed] {
            let error = clients[0].batch_execute(sql).await.err();
            codes.push(error.and_then(|error| Some(error.code()?.code().to_owned())));
        }
        let updated = clients[1].execute("UPDATE t SET n = 0", &[]).await;
        press_ctrl_c(&server);
        inputs
            .finish(server)
            .expect(5, &["internal error: injected", LARGE]);
        assert_eq!(codes, [Some("57014".into()), None, Some("XX000".into())]);
        assert_eq!(updated.unwrap(), 10);
    }
}
