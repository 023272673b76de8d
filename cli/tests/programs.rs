//! Tests `rowlock run` and programs in scenario files, on the simulator.
//!
//! The program under test is this test binary, which runs [`program`] if it is asked to.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, fs, process};

use rowlock_model::value::civil;
use tempfile::TempDir;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

const SCHEMA: &str = "CREATE TABLE counter (n int, owner uuid, due timestamptz);
INSERT INTO counter VALUES (0);
";

pub(crate) const LOST_UPDATE: &str =
    "BEGIN; SELECT n FROM counter; UPDATE counter SET n = :last + 1; COMMIT";

/// Sends the statements of the variable `STATEMENTS` one by one. `:last` stands for the last value
/// received, `:uuid` for a new UUID, `:now` for the time, and `:due` for the time in a minute. `:random`
/// is a long random number, `:pick` one from 1 to 8, `:epoch` the time as a number, and `:seconds+N` that time
/// plus N in whole seconds. `:wall` and `:monotonic` are the seconds since the start on either clock.
/// These are not sent:
///
/// * `sleep SECONDS`, `report LINE` and `connect ADDRESS`;
/// * `call ADDRESS METHOD PATH [KEY]`, which receives the body of an HTTP response;
/// * `exit-unless-row`, which exits unless the last statement returned a row, and `refuse-unless-row`,
///   which does so with status 3;
/// * `after SECONDS STATEMENT`, which is skipped unless the program has run for longer;
/// * `above NUMBER STATEMENT`, which is skipped unless the last value received is greater;
/// * `within SECONDS SQL`, which sends a statement with a timeout in the client, and
///   `retry-after SECONDS SQL`, which then sends it again on another connection, but fails if the program has
///   run for 30 seconds;
/// * `spawn SQL`, which sends a statement on another connection without waiting for it, and `join`, which
///   waits for that statement;
/// * `await`, which waits for a notification, and `reconnect`, which replaces the connection;
/// * `idle`, which waits until the program is told that it is idle, and `stop-when-idle`, which makes it
///   exit then;
/// * `prepare SQL`, which only prepares a statement;
/// * `race`, which starts a slow thread 1 and a fast thread 2, and receives the order in which they end;
/// * `again`, which starts over, and `poll SECONDS`, which sleeps and starts over unless the last
///   statement returned a row.
#[tokio::test]
#[ignore = "a helper that the other tests start as a program"]
async fn program() {
    let Ok(statements) = env::var("STATEMENTS") else {
        return;
    };
    let (mut client, mut notified) = connect().await;
    let mut last = String::new();
    let mut has_row = false;
    let mut spawned = None;
    let mut stops_when_idle = false;
    let mut remaining = statements.split("; ");
    let wall_clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let start = Instant::now();
    let wall_start = wall_clock();
    while let Some(statement) = remaining.next() {
        // A reading changes how the program is explored.
        let reads_clock = [":now", ":due", ":uuid", ":epoch", ":wall", ":seconds"]
            .map(|name| statement.contains(name));
        let now = if reads_clock.contains(&true) {
            wall_clock()
        } else {
            wall_start
        };
        let seconds = |elapsed: Duration| elapsed.as_secs_f64().round().to_string();
        let due = civil::timestamp((now + Duration::from_secs(60)).as_micros() as i64);
        let uuid = format!(
            "{:08x}-0000-4000-8000-{:012x}",
            process::id(),
            now.subsec_nanos()
        );
        let sql = statement
            .replace(":last", &last)
            .replace(":wall", &seconds(now.saturating_sub(wall_start)))
            .replace(":monotonic", &seconds(start.elapsed()))
            .replace(
                ":now",
                &format!("'{}+00'", civil::timestamp(now.as_micros() as i64)),
            )
            .replace(":due", &format!("'{due}+00'"))
            .replace(":uuid", &format!("'{uuid}'"));
        let sql = sql
            .replace(":epoch", &now.as_secs_f64().to_string())
            .replace(
                ":random",
                &(RandomState::new().hash_one(0) >> 34).to_string(),
            );
        let mut sql = sql;
        while let Some((before, after)) = sql.split_once(":seconds+") {
            let (offset, rest) = after.split_once(' ').unwrap();
            let seconds = now.as_secs() as i64 + offset.parse::<i64>().unwrap();
            sql = format!("{before}{seconds} {rest}");
        }
        let pick = RandomState::new().hash_one(0) % 8 + 1;
        let sql = sql.replace(":pick", &pick.to_string());
        let sql = match sql.splitn(3, ' ').collect::<Vec<_>>()[..] {
            [guard @ ("after" | "above"), limit, guarded] => {
                let value = match guard {
                    "after" => start.elapsed().as_secs_f64(),
                    _ => last.parse().unwrap(),
                };
                if value <= limit.parse().unwrap() {
                    continue;
                }
                guarded.to_owned()
            }
            _ => sql.clone(),
        };
        let (verb, rest) = sql.split_once(' ').unwrap_or((&sql, ""));
        let sleep = || tokio::time::sleep(Duration::from_secs(rest.parse().unwrap()));
        let mut messages = Vec::new();
        match verb {
            "sleep" => sleep().await,
            "poll" if has_row => {}
            "poll" => {
                sleep().await;
                remaining = statements.split("; ");
            }
            "again" => remaining = statements.split("; "),
            "retry-after" => {
                let (seconds, sql) = rest.split_once(' ').unwrap();
                let limit = Duration::from_secs(seconds.parse().unwrap());
                let reply = tokio::time::timeout(limit, client.simple_query(sql)).await;
                if reply.is_err() {
                    assert!(start.elapsed() < Duration::from_secs(30));
                    connect().await.0.simple_query(sql).await.unwrap();
                }
            }
            "within" => {
                let (seconds, sql) = rest.split_once(' ').unwrap();
                let limit = Duration::from_secs_f64(seconds.parse().unwrap());
                let reply = tokio::time::timeout(limit, client.simple_query(sql)).await;
                messages = reply.unwrap().unwrap();
            }
            "spawn" => {
                let (other, _) = connect().await;
                other.simple_query("SELECT 1").await.unwrap();
                let sql = rest.to_owned();
                spawned = Some(tokio::spawn(async move { other.simple_query(&sql).await }));
            }
            "join" => messages = spawned.take().unwrap().await.unwrap().unwrap(),
            "reconnect" => (client, notified) = connect().await,
            "prepare" => drop(client.prepare(rest).await.unwrap()),
            "idle" => await_idle_signal(),
            "stop-when-idle" if std::mem::replace(&mut stops_when_idle, true) => {}
            "stop-when-idle" => drop(std::thread::spawn(|| {
                await_idle_signal();
                process::exit(0);
            })),
            "race" => last = race(),
            "await" => drop(notified.recv().await),
            "connect" => drop(std::net::TcpStream::connect(rest).unwrap()),
            "call" => last = call(rest),
            "exit-unless-row" | "refuse-unless-row" if has_row => {}
            "refuse-unless-row" => process::exit(3),
            "exit-unless-row" => break,
            "report" => {
                let mut echo = Command::new("sh");
                echo.args(["-c", "echo \"$0\" >&$ROWLOCK_EVENT_FD", rest]);
                assert!(echo.status().unwrap().success());
            }
            _ => messages = client.simple_query(&sql).await.unwrap(),
        }
        has_row = false;
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                has_row = true;
                last = row.get(0).unwrap().to_owned();
                println!("received {last}");
            }
        }
    }
    // The test harness would print the elapsed time.
    process::exit(0);
}

fn await_idle_signal() {
    fs::read(env::var("ROWLOCK_IDLE_FILE").unwrap()).unwrap();
}

/// Opens a connection, and returns it with its notices and notifications.
async fn connect() -> (Client, UnboundedReceiver<AsyncMessage>) {
    let url = env::var("DATABASE_URL").unwrap();
    let (client, mut connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    let (notify, notified) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            let _ = notify.send(message);
        }
    });
    (client, notified)
}

/// Returns `12` if a thread that computes ends before a later one that does not, and otherwise `21`.
fn race() -> String {
    let order = std::sync::Mutex::new(String::new());
    std::thread::scope(|scope| {
        for (digit, rounds) in [('1', 2_000_000), ('2', 0)] {
            let order = &order;
            scope.spawn(move || {
                for round in 0..rounds {
                    std::hint::black_box(round);
                }
                order.lock().unwrap().push(digit);
            });
        }
    });
    order.into_inner().unwrap()
}

/// Sends the HTTP request `ADDRESS METHOD PATH [KEY]`, and returns the body of the response.
fn call(request: &str) -> String {
    let words: Vec<&str> = request.split_whitespace().collect();
    let key = words
        .get(3)
        .map_or(String::new(), |key| format!("Idempotency-Key: {key}\r\n"));
    let head = format!("{} {} HTTP/1.1\r\n{key}\r\n", words[1], words[2]);
    let mut stream = std::net::TcpStream::connect(words[0]).unwrap();
    std::io::Write::write_all(&mut stream, head.as_bytes()).unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Returns the shell command that runs [`program`] with these statements.
pub(crate) fn shell_command(statements: &str) -> String {
    let binary = env::current_exe().unwrap();
    format!(
        "STATEMENTS=\"{statements}\" exec \"{}\" --ignored --exact programs::program --nocapture",
        binary.display()
    )
}

pub(crate) fn directory() -> TempDir {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("schema.sql"), SCHEMA).unwrap();
    directory
}

/// Runs `rowlock` and returns its exit code and everything that it printed.
pub(crate) fn rowlock(directory: &Path, args: &[&str]) -> (i32, String) {
    let mut command = crate::rowlock_command();
    let output = command.current_dir(directory).args(args).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Runs `rowlock run` on `SCHEMA` and a shell command.
pub(crate) fn run(directory: &Path, options: &[&str], command: &str) -> (i32, String) {
    let args = [
        &["run", "--setup", "schema.sql"],
        options,
        &["--", "sh", "-c", command],
    ];
    rowlock(directory, &args.concat())
}

/// Repeats [`run`] with a time limit that lets it start one more program each time, and returns each
/// exit code with the output on one line. Only a debug build has the clock that this relies on.
#[cfg(debug_assertions)]
pub(crate) fn runs_with_growing_time_limit(
    options: &[&str],
    command: &str,
) -> impl Iterator<Item = (i32, String)> {
    let start_ms = rowlock_wire::explore::START_WORK.as_millis();
    (1..).map(move |starts| {
        let limit = format!("--max-time={}ms", starts * start_ms);
        let options = [options, &[&limit]].concat();
        let (code, text) = run(directory().path(), &options, command);
        (code, Vec::from_iter(text.split_whitespace()).join(" "))
    })
}

#[track_caller]
pub(crate) fn assert_reports((code, text): &(i32, String), expected_code: i32, expected: &[&str]) {
    assert_eq!(*code, expected_code, "{text}");
    // The command that replays a violation quotes the options and the SQL of the test itself.
    let lines = text.split_inclusive('\n');
    let text =
        String::from_iter(lines.filter(|line| !line.starts_with("replay it: ROWLOCK_REPLAY=")));
    for part in expected {
        assert!(text.contains(part), "`{part}` is missing from:\n{text}");
    }
}

#[test]
fn built_in_checks_apply_without_a_property() {
    let directory = directory();
    let racy = run(directory.path(), &[], &shell_command(LOST_UPDATE));
    assert_reports(
        &racy,
        1,
        &["violated: no race", "output of sh-2:", "received 0"],
    );
    let locked = LOST_UPDATE.replace("FROM counter", "FROM counter FOR UPDATE");
    let fixed = run(directory.path(), &[], &shell_command(&locked));
    assert_reports(&fixed, 0, &["  holds", "threads of programs not explored"]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_sqlite_file_is_not_supported_as_the_only_database() {
    let directory = directory();
    fs::write(directory.path().join("store"), "SQLite format 3\0").unwrap();
    let run = |command: &str| run(directory.path(), &["--count=1"], command);
    let expected = ["SQLite file", "store instead of", "pytest --rowlock-scan"];
    assert_reports(&run("echo row >>store"), 3, &expected);
    assert_reports(&run("echo row >>store; false"), 2, &expected);
    let worker = shell_command("SELECT 1");
    assert_reports(
        &run(&format!("echo row >>store; {worker}")),
        0,
        &["  holds"],
    );
    let content = fs::read_to_string(directory.path().join("store")).unwrap();
    assert_eq!(content, "SQLite format 3\0");
}

#[test]
fn a_served_command_keeps_the_driver_of_the_users_url() {
    let directory = directory();
    for (option, expected) in [
        ("--port=0", "mysql+pymysql://root@127.0.0.1:"),
        (
            "--socket=.",
            "mysql+pymysql://root@localhost/test?unix_socket=",
        ),
    ] {
        let output = crate::rowlock_command()
            .args(["serve", "--on=sim:mariadb", option])
            .args(["--", "printenv", "DATABASE_URL"])
            .env("DATABASE_URL", "mariadb+pymysql://ann:secret@db/shop")
            .current_dir(&directory)
            .output()
            .unwrap();
        let url = String::from_utf8(output.stdout).unwrap();
        assert!(url.starts_with(expected), "{url}");
    }
}

#[test]
#[ignore = "long"]
fn a_row_that_is_claimed_twice_is_for_review_only_if_a_serial_run_refuses() {
    let directory = directory();
    let check = |ending: &str, guard: &str, options: &[&str]| {
        let read = "SELECT n FROM counter WHERE due IS NULL";
        let statements = format!("{read}; {ending}; UPDATE counter SET due = now(){guard}");
        // The row that it prints would be an answer too.
        let command = shell_command(&statements) + " >/dev/null";
        let (code, text) = run(directory.path(), options, &command);
        (code, Vec::from_iter(text.split_whitespace()).join(" "))
    };
    let expected = ["review: answer", "exit status 0 instead of exit status"];
    let refusing = check("refuse-unless-row", "", &[]);
    assert_reports(&refusing, 6, &expected);
    let ignoring = check("refuse-unless-row", "", &["--ignore", "counter.due"]);
    assert_reports(&ignoring, 6, &expected);
    for guard in ["", " WHERE due IS NULL"] {
        assert_reports(
            &check("exit-unless-row", guard, &[]),
            0,
            &["committed holds"],
        );
    }
}

#[test]
fn generated_values_do_not_change_the_report() {
    let directory = directory();
    let command =
        shell_command("UPDATE counter SET n = n + 1, owner = :uuid, due = :due RETURNING owner");
    let never = "SELECT owner, due FROM counter WHERE n = 2";
    let options = ["--never", never, "--html", "report.html"];
    let page = || fs::read_to_string(directory.path().join("report.html")).unwrap();
    let first = run(directory.path(), &options, &command);
    let first_page = page();
    assert!(first_page.contains("<caption>counter<"));
    assert_reports(&first, 1, &["start+00:01:00"]);
    // The start of the clock is a whole number of seconds, and must differ in the second check.
    let current_second = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let first_second = current_second();
    rowlock_testing::wait_until(|| current_second() != first_second);
    assert_eq!(run(directory.path(), &options, &command), first);
    assert!(page() == first_page, "the HTML reports differ");
}

#[test]
fn a_program_without_timers_or_random_choices_gets_no_note() {
    let command = shell_command("UPDATE counter SET n = n + 1, owner = :uuid, due = :due");
    let options = ["--at-end", "SELECT n FROM counter WHERE n <> 2"];
    let checked = run(directory().path(), &options, &command);
    assert_reports(&checked, 0, &["  holds"]);
    assert!(!checked.1.contains("note:"), "{}", checked.1);
}

#[test]
fn a_cycle_of_waits_that_only_a_timeout_ends_gets_a_note() {
    // One instance takes the locks 1 and 2, and the other takes them in the opposite order.
    let program = shell_command(
        "SET lock_timeout = 200; UPDATE counter SET n = n + 1 RETURNING n; BEGIN; \
         SELECT 3 - :last WHERE pg_try_advisory_xact_lock(:last); \
         SELECT pg_advisory_xact_lock(:last); COMMIT",
    );
    let command = format!("({program}) >/dev/null 2>&1 || true");
    let checked = run(directory().path(), &["--guarantee=no deadlock"], &command);
    assert_reports(&checked, 0, &["can wait for each other in a cycle"]);
}

#[test]
fn a_pass_names_the_level_that_its_programs_choose() {
    let statements =
        "BEGIN ISOLATION LEVEL SERIALIZABLE; LOCK counter; UPDATE counter SET n = n + 1; COMMIT";
    let (code, text) = run(
        directory().path(),
        &["--faults=none"],
        &shell_command(statements),
    );
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let clause = "serializable where the programs choose it";
    assert_reports(&(code, text), 0, &["postgres/read committed", clause]);
}

#[test]
fn a_leak_gets_advice() {
    let command = shell_command("SELECT pg_try_advisory_lock(1); UPDATE counter SET n = n + 1");
    let result = run(directory().path(), &["--faults=none"], &command);
    assert_reports(&result, 1, &["violated: no leak", "note: release the lock"]);
}

#[test]
fn a_deadlock_with_a_concurrent_drop_is_not_blamed_on_an_index_build() {
    let directory = directory();
    let scenario = r#"
        title = "drop"
        databases = ["postgres"]
        setup = "CREATE TABLE t (n int); CREATE INDEX i ON t (n)"
        guarantees = ["no deadlock"]
        process = [
            { name = "a", step = [{ sql = "BEGIN" }, { sql = "SELECT n FROM t" }, { sql = "LOCK t" }, { sql = "COMMIT" }] },
            { name = "b", step = [{ sql = "DROP INDEX CONCURRENTLY i" }] },
        ]
    "#;
    fs::write(directory.path().join("drop.toml"), scenario).unwrap();
    let (code, text) = rowlock(directory.path(), &["check", "drop.toml"]);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(!text.contains("index build"), "{text}");
    assert_reports(&(code, text), 1, &["drop waits for all users of the table"]);
}

#[test]
fn hints_name_flags_instead_of_the_keys_of_a_file() {
    let command = shell_command("UPDATE counter SET n = n + 1 WHERE n < 0");
    let checked = run(directory().path(), &[], &command);
    assert_reports(&checked, 3, &["`--setup`"]);
    assert!(!checked.1.contains("contention"), "{}", checked.1);
}

#[test]
fn a_note_quotes_the_output_of_a_program_unchanged() {
    let command = "echo 'set `bounds.delays` first'";
    let silent = run(directory().path(), &["--count", "1"], command);
    assert_reports(&silent, 3, &["output was: set `bounds.delays` first"]);
}

#[test]
fn a_failing_program_is_reported_with_its_output() {
    let directory = directory();
    let failed = run(directory.path(), &[], "echo no configuration >&2; exit 7");
    let expected = ["without concurrency (exit status 7)", "  no configuration"];
    assert_reports(&failed, 2, &expected);
    let missing = rowlock(directory.path(), &["run", "--", "./no-such-program"]);
    assert_reports(&missing, 2, &["cannot run `./no-such-program`"]);
}

#[test]
fn a_program_that_never_connects_is_inconclusive() {
    let silent = run(directory().path(), &["--count", "1"], "echo usage");
    let expected = ["exited without sending a statement", "output was: usage"];
    assert_reports(&silent, 3, &expected);
}

#[cfg(target_os = "linux")]
#[test]
fn a_hanging_program_is_incomplete_and_leaves_no_child() {
    let directory = directory();
    let command = "mkfifo $$; cat $$ & wait";
    let options = ["--program-timeout", "300ms"];
    let hung = run(directory.path(), &options, command);
    assert_reports(&hung, 3, &["incomplete: `sh` hangs", "never closed"]);
    assert_eq!(processes_in(directory.path()), [""; 0]);
}

#[cfg(target_os = "linux")]
#[test]
fn the_program_timeout_stops_a_busy_loop() {
    // The loop does no work that the clock of the tests counts, so this test needs the real clock.
    let directory = directory();
    let output = crate::rowlock_command()
        .env_remove("ROWLOCK_TEST_WORK_CLOCK")
        .args(["run", "--setup", "schema.sql", "--count=1", "--faults=none"])
        .args([
            "--program-timeout=3s",
            "--",
            "sh",
            "-c",
            "while :; do :; done",
        ])
        .current_dir(&directory)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let reason = "`sh` keeps computing (program timeout of 3s)";
    assert_reports(&(output.status.code().unwrap(), text), 3, &[reason]);
}

#[test]
fn each_instance_finds_its_own_name_in_a_variable() {
    let directory = directory();
    let command = shell_command("INSERT INTO owner VALUES ('$ROWLOCK_PROCESS')");
    let schema = "CREATE TABLE owner (name text PRIMARY KEY CHECK (name LIKE 'sh-_'))";
    fs::write(directory.path().join("schema.sql"), schema).unwrap();
    let never = "SELECT 1 FROM owner WHERE name NOT IN ('sh-1', 'sh-2', 'sh-3')";
    let options = ["--count=3", "--faults=none", "--never", never];
    assert_reports(&run(directory.path(), &options, &command), 0, &["holds"]);
}

#[test]
fn the_role_of_a_third_instance_is_noticed() {
    let atomic = shell_command("SELECT 1; UPDATE counter SET n = n + 1");
    let racy = shell_command(&format!("SELECT 1; {LOST_UPDATE}"));
    let command = format!("if [ $ROWLOCK_PROCESS = sh-3 ]; then {racy}; else {atomic}; fi");
    let result = run(
        directory().path(),
        &["--count=3", "--faults=none"],
        &command,
    );
    assert_reports(&result, 1, &["violated: no race"]);
}

#[test]
fn the_time_limit_stops_a_setup_command() {
    // The setup command does no work and never ends, so the real clock is certain to stop it.
    let directory = directory();
    let output = crate::rowlock_command()
        .env_remove("ROWLOCK_TEST_WORK_CLOCK")
        .args(["run", "--setup-command", "tail -f /dev/null & wait"])
        .args(["--max-time", "300ms", "--", "true"])
        .current_dir(&directory)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let stopped = (output.status.code().unwrap(), text);
    assert_reports(&stopped, 3, &["the setup command", "was stopped"]);
}

#[test]
fn a_deadline_from_the_setup_command_is_shown_as_an_offset() {
    let setup = shell_command(
        "CREATE TABLE job (due timestamptz); INSERT INTO job VALUES (now() + interval '1 hour')",
    );
    let options = [
        "--count=1",
        "--setup-command",
        &setup,
        "--at-end",
        "SELECT 1",
    ];
    let checked = run(
        directory().path(),
        &options,
        &shell_command("SELECT due FROM job"),
    );
    assert_reports(&checked, 1, &["setup+01:00:00"]);
}

#[test]
fn errors_point_into_the_setup_file() {
    let directory = directory();
    let broken = format!("{SCHEMA}INSERT INTO countr VALUES (1);\n");
    fs::write(directory.path().join("schema.sql"), broken).unwrap();
    assert_reports(
        &run(directory.path(), &[], "true"),
        2,
        &["schema.sql:3", "countr"],
    );
}

#[test]
fn a_scenario_mixes_a_setup_command_a_program_and_steps() {
    let directory = directory();
    let migrate = shell_command("CREATE TABLE counter (n int)");
    let increment = shell_command(LOST_UPDATE);
    let scenario = format!(
        "title = 'a program and a step'
         databases = ['postgres']
         setup_command = ['sh', '-c', '{migrate}']
         setup = 'INSERT INTO counter VALUES (0)'
         process = [
             {{ name = 'program', command = ['sh', '-c', '{increment}'] }},
             {{ name = 'steps', step = [{{ sql = 'UPDATE counter SET n = n + 1' }}] }},
         ]
         at_end = [{{ name = 'no update is lost', sql = 'SELECT n FROM counter WHERE n <> 2' }}]"
    );
    fs::write(directory.path().join("mixed.toml"), scenario).unwrap();
    let checked = rowlock(
        directory.path(),
        &["check", "--allow-programs", "mixed.toml"],
    );
    assert_reports(
        &checked,
        1,
        &["violated: no update is lost", "output of program:"],
    );
}

/// Returns the names of the live processes whose working directory is `directory`.
pub(crate) fn processes_in(directory: &Path) -> Vec<String> {
    let directory = directory.canonicalize().unwrap();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let name_if_inside = |process: fs::DirEntry| {
        let is_inside = process.path().join("cwd").read_link().ok()? == directory;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        is_inside.then(|| name.trim_end().to_owned())
    };
    processes.filter_map(name_if_inside).collect()
}
