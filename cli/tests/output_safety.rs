//! Tests that output reveals no password, that files do not follow links, and that a scenario file
//! controls neither the terminal nor the machine.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;

/// Occurs at the start, in the middle and at the end of every password.
const MARK: &str = "Zq9";

const CONNECTIONS: [&str; 4] = [
    "postgres://me:Zq9@Zq9/#?%40Zq9@127.0.0.1:1/db",
    "host=127.0.0.1 password = 'Zq9 <&\"Zq9 Zq9' port=1",
    "jdbc:mysql://127.0.0.1:1/db?password=Zq9-Zq9&user=me",
    "PGPASSWORD=Zq9 MYSQL_PWD=Zq9 psql --password Zq9",
];

/// A lost update. `TEXT` stands for text that the test inserts.
const RACE: &str = r#"
title = "TEXT"
description = "TEXT"
databases = ["postgres"]
setup = "CREATE TABLE t (n int, note text); INSERT INTO t VALUES (0, $$TEXT $$)"
at_end = [{ name = "sum TEXT", sql = "SELECT n, note FROM t WHERE n <> 2" }]
variant = [{ name = "../../TEXT" }]

[[process]]
name = "worker"
count = 2
step = [
  { name = "read", sql = "SELECT n, note FROM t" },
  { sql = "UPDATE t SET n = :read.n + 1 WHERE note <> $$a long prefix before the text TEXT $$" },
]
"#;

struct Workspace(TempDir);

impl Workspace {
    fn new() -> Workspace {
        let workspace = Workspace(TempDir::new().unwrap());
        for directory in ["in", "tmp"] {
            fs::create_dir(workspace.path(directory)).unwrap();
        }
        workspace
    }

    /// Creates a workspace with the scenario [`RACE`] in `in/race.toml`.
    fn with_race(text: &str) -> Workspace {
        let workspace = Workspace::new();
        let escaped = serde_json::to_string(text).unwrap();
        workspace.input(
            "race.toml",
            &RACE.replace("TEXT", &escaped[1..escaped.len() - 1]),
        );
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn input(&self, name: &str, text: &str) {
        fs::write(self.path("in").join(name), text).unwrap();
    }

    /// Returns the exit code, standard output, and both streams together.
    fn run(&self, arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
        let output = crate::rowlock_command()
            .args(arguments)
            .current_dir(self.0.path())
            .env("TMPDIR", self.path("tmp"))
            .env_remove("CLICOLOR_FORCE")
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let all = stdout.clone() + &String::from_utf8(output.stderr).unwrap();
        (output.status.code().unwrap(), stdout, all)
    }

    fn words(&self, command: &str) -> (i32, String, String) {
        self.run(&command.split(' ').collect::<Vec<_>>(), &[])
    }

    /// Returns the files outside `in`.
    fn written(&self) -> Vec<PathBuf> {
        let mut pending = vec![self.0.path().to_owned()];
        let mut files = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_file() {
                files.push(path);
            } else if path.is_dir() && path != self.path("in") {
                pending.extend(fs::read_dir(path).unwrap().map(|e| e.unwrap().path()));
            }
        }
        files
    }

    /// Runs a command, and searches its output and its files for [`MARK`]. Removes the files.
    #[track_caller]
    fn assert_silent(&self, arguments: &[&str], variables: &[(&str, &str)]) -> String {
        let (_, stdout, mut all) = self.run(arguments, variables);
        if arguments.contains(&"json") {
            for line in stdout.lines() {
                serde_json::from_str::<serde_json::Value>(line).expect(line);
            }
        }
        for file in self.written() {
            all.push_str(&String::from_utf8_lossy(&fs::read(&file).unwrap()));
            fs::remove_file(file).unwrap();
        }
        let leak = all
            .lines()
            .find(|line| line.to_lowercase().contains(&MARK.to_lowercase()));
        assert_eq!(leak, None, "{arguments:?} {variables:?}");
        assert!(!all.contains("panicked"), "{arguments:?}: {all}");
        all
    }
}

/// Returns the names and the help of the commands, at any depth, that have no subcommands.
fn commands(workspace: &Workspace, parent: &[&str]) -> Vec<(Vec<String>, String)> {
    let (_, help, _) = workspace.run(&[parent, &["--help"]].concat(), &[]);
    let usage = help
        .lines()
        .find(|line| line.starts_with("Usage:"))
        .unwrap();
    if !usage.ends_with("<COMMAND>") || usage.contains(" -- ") {
        return vec![(parent.iter().map(ToString::to_string).collect(), help)];
    }
    let entries = help
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // The examples begin with `rowlock` or `pytest`.
    let others = ["help", "rowlock", "pytest"];
    let names =
        entries.filter(|name| name.starts_with(char::is_lowercase) && !others.contains(name));
    names
        .flat_map(|name| commands(workspace, &[parent, &[name]].concat()))
        .collect()
}

/// Returns arguments with which a command gets past the parsing of the command line, but ends soon.
fn required_arguments(command: &str) -> &'static [&'static str] {
    match command {
        "check" | "show" | "list" => &["in/race.toml"],
        "replay" | "spec" => &["in/race.toml", "--on", "sim"],
        "mirror" => &["in/race.toml", "--on", "sqlite"],
        "locks" => &["--setup", "in/schema.sql", "SELECT 1"],
        "run" | "serve" => &["--", "./missing"],
        "scan" => &["--server", "./missing", "--", "./missing"],
        "bench" => &[
            "--on",
            "sqlite",
            "--queue-size",
            "1",
            "--workers",
            "1",
            "--batch",
            "1",
            "--duration",
            "1ms",
        ],
        _ => &[],
    }
}

#[test]
#[ignore = "long"]
fn no_command_repeats_a_password_from_an_argument_or_a_variable() {
    let workspace = Workspace::with_race("x");
    workspace.input("schema.sql", "CREATE TABLE t (n int)");
    // The help does not list `mirror`.
    let commands = [commands(&workspace, &[]), commands(&workspace, &["mirror"])].concat();
    assert!(commands.len() >= 15, "{commands:?}");
    workspace.assert_silent(&[CONNECTIONS[0]], &[("CLICOLOR_FORCE", "1")]);
    for (names, help) in &commands {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let required = required_arguments(names[0]);
        let words: Vec<&str> = help.split_whitespace().collect();
        let options = words
            .windows(2)
            .filter(|w| w[0].starts_with("--") && w[1].starts_with('<'));
        let options: BTreeSet<&str> = options.map(|words| words[0]).collect();
        let variables = words.windows(2).filter(|words| words[0] == "[env:");
        let variables = variables.map(|words| words[1].split(['=', ']']).next().unwrap());
        let others = [
            "ROWLOCK_PLANS",
            "ROWLOCK_POSTGRES_VERSION",
            "ROWLOCK_POSTGRES_URL",
        ];
        let variables: BTreeSet<&str> = variables.chain(others).collect();
        for connection in &CONNECTIONS[..2] {
            let run = |parts: &[&[&str]]| {
                workspace.assert_silent(&[&names[..], &parts.concat()].concat(), &[]);
            };
            run(&[required, &[connection]]);
            for at in 0..required.len() {
                run(&[&required[..at], &[connection], &required[at + 1..]]);
            }
            for option in options.iter().filter(|option| !required.contains(option)) {
                run(&[&[option, connection], required]);
            }
            let all: Vec<_> = variables.iter().map(|name| (*name, *connection)).collect();
            workspace.assert_silent(&[&names[..], &["--help"]].concat(), &all);
            for variable in all.chunks(1).filter(|_| names[0] != "bench") {
                workspace.assert_silent(&[&names[..], required].concat(), variable);
            }
        }
    }
}

#[test]
fn no_format_repeats_a_password_from_a_file() {
    for connection in CONNECTIONS {
        let workspace = Workspace::with_race(connection);
        let padding = "x".repeat(90);
        workspace.input(
            "broken.toml",
            &format!("title = \"\"\"{connection} {padding}\"\"\" oops"),
        );
        for format in ["human", "json", "junit", "github"] {
            let command =
                format!("check in --steps --format {format} --html r.html --write-schedules out");
            let all = workspace.assert_silent(&command.split(' ').collect::<Vec<_>>(), &[]);
            assert!(all.contains("violated") && all.contains("***"), "{all}");
        }
        workspace.assert_silent(&["check", "in", "--color", "always", "--verbose"], &[]);
        workspace.assert_silent(&["show", "in/race.toml"], &[]);
        workspace.assert_silent(&["list", "in"], &[]);
        for name in ["a.schedule", "a.spec", "a.sql"] {
            workspace.input(name, connection);
        }
        workspace.assert_silent(&["replay", "in/a.schedule", "--on", "sim"], &[]);
        workspace.assert_silent(&["spec", "in/a.spec", "--on", "sim"], &[]);
        workspace.assert_silent(&["serve", "--setup", "in/a.sql", "--", "true"], &[]);
    }
}

#[test]
fn the_output_of_a_program_is_masked() {
    let script = "echo \"got $MYSQL_PWD and $SECOND from postgres\"; exit 1";
    let run = [
        "run",
        "--html",
        "r.html",
        "--setup-command",
        script,
        "--",
        "true",
        "--password",
        "Zq9 Zq9",
    ];
    let variables = [
        ("MYSQL_PWD", "Zq9<Zq9"),
        ("SECOND", "Zq9 Zq9"),
        ("PGPASSWORD", "postgres"),
    ];
    let all = Workspace::new().assert_silent(&run, &variables);
    assert!(all.contains("got *** and *** from postgres"), "{all}");
}

#[test]
fn a_saved_schedule_replays_whether_or_not_it_can_be_masked() {
    for (query, is_masked) in [("n, note", true), ("n, length(note)", false)] {
        let workspace = Workspace::with_race(CONNECTIONS[0]);
        let text = fs::read_to_string(workspace.path("in/race.toml")).unwrap();
        workspace.input("race.toml", &text.replace("n, note", query));
        workspace.words("check in/race.toml --write-schedules out");
        let files = workspace.written();
        assert!(!files.is_empty());
        for file in files {
            assert_eq!(file.parent(), Some(&*workspace.path("out")));
            let name = file.to_str().unwrap();
            assert!(!name.contains(MARK), "{name}");
            assert_eq!(
                !fs::read_to_string(&file).unwrap().contains(MARK),
                is_masked
            );
            assert!(is_masked || file.metadata().unwrap().permissions().mode() & 0o077 == 0);
            let (code, _, all) = workspace.run(&["replay", name, "--on", "sim"], &[]);
            assert_eq!(code, 0, "{all}");
        }
    }
}

#[test]
fn links_are_not_followed() {
    let workspace = Workspace::with_race("x");
    workspace.input("victim", "intact");
    fs::create_dir(workspace.path("out")).unwrap();
    let schedule = "out/race-------x-postgres-read-committed.schedule";
    for name in ["r.html", "plot.svg", schedule] {
        symlink(workspace.path("in/victim"), workspace.path(name)).unwrap();
    }
    symlink(workspace.path("in/absent"), workspace.path(".s.PGSQL.5432")).unwrap();
    symlink(workspace.path("in"), workspace.path("tmp/rowlock")).unwrap();
    for (command, code) in [
        ("check in/race.toml --html r.html --write-schedules out", 1),
        (
            "bench claims --on sqlite --queue-size 1 --workers 1 --batch 1 --duration 1ms --svg plot.svg",
            0,
        ),
        ("serve --socket . -- true", 4),
    ] {
        let (actual, _, all) = workspace.words(command);
        assert_eq!(actual, code, "{command}: {all}");
    }
    for name in ["r.html", "plot.svg", schedule] {
        assert!(
            workspace.path(name).symlink_metadata().unwrap().is_file(),
            "{name}"
        );
    }
    assert_eq!(
        fs::read_to_string(workspace.path("in/victim")).unwrap(),
        "intact"
    );
    assert_eq!(fs::read_dir(workspace.path("in")).unwrap().count(), 2);
}

#[test]
fn a_report_can_be_written_to_standard_output() {
    let (_, stdout, _) = Workspace::with_race("x").words("check in/race.toml --html /dev/stdout");
    assert_eq!(stdout.matches("<!DOCTYPE html>").count(), 1);
    assert!(Path::new("/dev/stdout").is_symlink());
}

#[test]
fn a_file_cannot_control_the_terminal_or_a_ci_job() {
    let hostile = "\x1b]0;title\x07\x1b[2J\x1b[8m\u{9b}1m\r::add-mask::a\n::add-mask::b ##[error]c";
    let workspace = Workspace::with_race(hostile);
    for command in [
        "check in/race.toml --color always --verbose",
        "check in/race.toml --format github",
        "check in/race.toml --format junit",
        "check in/race.toml --format json --steps",
        "show in/race.toml",
        "list in/race.toml",
    ] {
        let (_, _, all) = workspace.words(command);
        assert!(all.contains("add-mask"), "{command}: {all}");
        for text in [
            "\x1b]", "\x1b[2J", "\x1b[8m", "\x07", "\u{9b}", "\r:", "##[",
        ] {
            assert!(!all.contains(text), "{command}: {text:?} in {all}");
        }
        assert!(
            !all.lines()
                .any(|line| line.trim_start().starts_with("::add-mask")),
            "{all}"
        );
    }
}

#[test]
fn a_file_runs_programs_only_with_the_flag() {
    for (keys, program) in [
        (
            "process = [{ name = 'a', command = ['touch', 'ran'] }]",
            "`touch ran`",
        ),
        (
            "setup_command = ['touch', 'ran']\nprocess = [{ name = 'a', step = [{ sql = 'SELECT 1' }] }]",
            "`touch ran`",
        ),
        (
            "process = [{ name = 'a', fork = { socket = 's', function = 'f' } }]",
            "`f` in the fork server",
        ),
    ] {
        let workspace = Workspace::new();
        workspace.input(
            "a.toml",
            &format!("title = 'a'\ndatabases = ['postgres']\n{keys}"),
        );
        // The file shows whether the program has run.
        let check = |options: &str| {
            let line = format!("check in/a.toml{options}");
            workspace.run(
                &Vec::from_iter(line.split(' ')),
                &[("ROWLOCK_UNCONFINED", "1")],
            )
        };
        for options in ["", " --confirm", " --on postgres", " --seed 1-2 --jobs 2"] {
            let (code, _, all) = check(options);
            assert_eq!(code, 2, "{all}");
            for expected in ["in/a.toml:3:", "--allow-programs", program] {
                assert!(all.contains(expected), "{expected}: {all}");
            }
        }
        assert!(!workspace.path("in/ran").exists());
        check(" --allow-programs");
        assert_eq!(workspace.path("in/ran").exists(), keys.contains("touch"));
    }
}

#[test]
fn junit_has_only_characters_that_xml_allows() {
    // The production `Char` of XML 1.0. A `char` is never a surrogate.
    let is_allowed =
        |c: char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..=char::MAX);
    let forbidden: String = ('\0'..=char::MAX).filter(|c| !is_allowed(*c)).collect();
    assert_eq!(forbidden.chars().count(), 31);
    // Neither SQL text nor the name of a file can contain a NUL.
    let text = format!("key{}", &forbidden[1..]);
    let workspace = Workspace::with_race(&text);
    workspace.input(&format!("{text}.toml"), &format!("title = {forbidden}"));
    let sql = r"SELECT E'key\u0001\uFFFE\uFFFF'";
    workspace.input(
        "row.toml",
        &format!(
            "title = 't'\ndatabases = ['postgres']\nnever = [{{ name = 'n', sql = {sql:?} }}]\n\
             process = [{{ name = 'p', step = [{{ sql = 'SELECT 1' }}] }}]"
        ),
    );
    let (_, document, _) = workspace.words("check in --format junit");
    assert_eq!(document.matches("<failure").count(), 3, "{document}");
    assert_eq!(document.matches("<error").count(), 1, "{document}");
    assert_eq!(document.chars().find(|c| !is_allowed(*c)), None);
    assert!(document.contains("\u{fffd}\u{fffd}"), "{document}");
}
