//! Tests of what must be true of the command's output in every format: its size, the scope of each
//! passing verdict, escaping, and the handling of broken files. `cmd/formats.md` shows the layout.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const RACE: &str = include_str!("cmd/check.in/race.toml");

/// The exit code and the standard output and error of a command.
struct Finished {
    code: i32,
    stdout: String,
    stderr: String,
}

fn finish(command: &mut Command) -> Finished {
    let output = command.output().expect("the command runs");
    Finished {
        code: output.status.code().expect("an exit code"),
        stdout: String::from_utf8(output.stdout).expect("text"),
        stderr: String::from_utf8(output.stderr).expect("text"),
    }
}

/// Returns the command with these space-separated arguments, to be run in a directory that is
/// absolute or relative to this crate.
fn command(directory: impl AsRef<Path>, arguments: &str) -> Command {
    let mut command = crate::rowlock_command();
    command.args(arguments.split(' '));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory));
    command.env_remove("GITHUB_WORKSPACE").env("NO_COLOR", "1");
    command
}

fn rowlock(directory: impl AsRef<Path>, arguments: &str) -> Finished {
    finish(&mut command(directory, arguments))
}

fn directory_with(files: &[(&str, &str)]) -> TempDir {
    let directory = TempDir::new().expect("a temporary directory");
    for (name, text) in files {
        fs::write(directory.path().join(name), text).expect("written");
    }
    directory
}

#[track_caller]
fn assert_fits(text: &str) {
    // A command is not wrapped, and this one contains the path of the temporary directory.
    for line in text.lines().filter(|line| !line.starts_with("replay it:")) {
        assert!(line.chars().count() <= 100, "too long: {line}");
    }
}

#[test]
fn the_first_command_of_the_readme_fits_on_a_screen_and_needs_no_server() {
    let mut command = command("..", "check examples/double-claim.toml --confirm");
    let Finished {
        code,
        stdout,
        stderr,
    } = finish(command.env_clear());
    assert_eq!((code, &*stderr), (0, ""), "{stdout}");
    assert!(stdout.lines().count() <= 50, "{stdout}");
    assert!(
        stdout.lines().all(|line| line.chars().count() <= 100),
        "{stdout}"
    );
    let mut rest = &*stdout;
    for part in [
        "violated: ",
        "worker-2",
        "confirmed on SQLite",
        "holds",
        "scope: SQLite",
    ] {
        let at = rest
            .find(part)
            .unwrap_or_else(|| panic!("no `{part}` in:\n{stdout}"));
        rest = &rest[at..];
    }
}

#[test]
fn long_notes_and_scopes_are_wrapped() {
    for options in ["check .", "check . --verbose"] {
        assert_fits(&rowlock("tests/cmd/notes.in", options).stdout);
    }
}

#[test]
fn every_format_states_the_scope_of_holds() {
    let faulty = RACE.replacen("databases", "bounds = { crashes = 1 }\ndatabases", 1);
    let directory = directory_with(&[("a.toml", &faulty), ("b.toml", RACE)]);
    for paths in ["a.toml", ".", ". --verbose"] {
        for format in ["human", "json", "junit", "github"] {
            let arguments = format!("check {paths} --variant fixed --format {format}");
            let Finished { code, stdout, .. } = rowlock(&directory, &arguments);
            assert_eq!(code, 0, "{stdout}");
            for part in [
                "PostgreSQL 18",
                "1 crash",
                "statements interrupted up to twice",
            ] {
                assert!(
                    stdout.contains(part),
                    "{arguments}: no `{part}` in:\n{stdout}"
                );
            }
            assert!(stdout.contains("2 copies of worker") || stdout.contains("2 processes"));
            // No process of these files sleeps.
            assert!(!stdout.contains("2 sleeps"), "{arguments}:\n{stdout}");
        }
    }
}

#[test]
fn a_broken_file_does_not_stop_the_others() {
    let directory = directory_with(&[("a.toml", "title = "), ("b.toml", RACE)]);
    for (arguments, result) in [
        ("check . missing.toml", "KNOWN  ./b.toml"),
        ("check . --jobs 2", "KNOWN  ./b.toml"),
        ("check . --format json", r#""verdict":"holds""#),
        ("check . --format junit", r#"tests="3" "#),
        ("check . --format github", "::error file=a.toml,line=1,"),
        ("check a.toml --format junit", r#"errors="1""#),
        ("list .", "expects `holds`"),
    ] {
        let Finished {
            code,
            stdout,
            stderr,
        } = rowlock(&directory, arguments);
        assert_eq!(code, 2, "{arguments}: {stdout}");
        assert!(stdout.contains(result), "{arguments}: {stdout}");
        assert!(stderr.contains("a.toml:1:"), "{arguments}: {stderr}");
    }
}

#[test]
fn a_missing_server_does_not_hide_the_counterexample() {
    let mut command = command("tests/cmd/check.in", "check race.toml --confirm");
    command.env(
        "ROWLOCK_POSTGRES_URL",
        "postgres://me:s3cret@127.0.0.1:1/a_rowlock",
    );
    let Finished {
        code,
        stdout,
        stderr,
    } = finish(&mut command);
    assert_eq!(code, 4, "{stdout}");
    for part in ["ERROR ", "worker-2", "replay it:", "PASS "] {
        assert!(stdout.contains(part), "no `{part}` in:\n{stdout}");
    }
    assert!(
        stderr.contains("cannot connect") && !stderr.contains("s3cret"),
        "{stderr}"
    );
}

#[test]
fn text_is_the_same_in_every_run_unless_timings_are_requested() {
    let run =
        |options: String| rowlock("tests/cmd/formats.in", &format!("check . {options}")).stdout;
    for format in ["human", "junit", "github"] {
        let options = format!("--format {format}");
        assert_eq!(run(options.clone()), run(format!("{options} --jobs 3")));
    }
    assert!(!run("--format junit".to_owned()).contains(" time="));
    assert!(run("--format junit --timings".to_owned()).contains(" time="));
}

#[test]
fn github_annotations_are_escaped_and_point_at_the_sql() {
    let scenario = r#"
title = "t"
databases = ["sqlite"]
setup = "CREATE TABLE job (runs int); INSERT INTO job VALUES (0)"
never = [{ name = "100%, or: less", sql = "SELECT runs FROM job WHERE runs > 1" }]

[[process]]
name = "worker"
count = 2
step = [{ sql = '''
  UPDATE job SET runs = runs + 1 /* the next line is not a command
::error::forged ##[error]forged */''' }]
"#;
    let directory = directory_with(&[("a,b.toml", scenario)]);
    let mut command = command(&directory, "check a,b.toml --format github");
    let root = directory.path().parent().expect("a parent");
    let Finished { code, stdout, .. } = finish(command.env("GITHUB_WORKSPACE", root));
    assert_eq!(code, 1, "{stdout}");
    let is_command = |line: &&str| line.trim_start().starts_with("::") || line.contains("##[");
    let commands: Vec<&str> = stdout.lines().filter(is_command).collect();
    let name = directory.path().file_name().expect("a name").display();
    let start = format!(
        "::error file={name}/a%2Cb.toml,line=11,title=violated%3A 100%25%2C or%3A less::FAIL"
    );
    assert!(
        commands.len() == 1 && commands[0].starts_with(&start),
        "{stdout}"
    );
    assert!(commands[0].contains("%0A"), "{stdout}");
}

#[test]
fn help_lists_every_command_once_except_the_hidden_one() {
    let help = rowlock(".", "--help").stdout;
    assert_fits(&help);
    let (_, sections) = help.split_once("Usage:").expect("a usage");
    let (sections, _) = sections.split_once("Options:").expect("a list of options");
    let entries = sections.lines().filter_map(|line| line.strip_prefix("  "));
    let mut listed: Vec<&str> = entries
        .filter_map(|entry| entry.split(' ').next())
        .collect();
    listed.retain(|name| !name.is_empty());
    // This one only tests the simulators, so the help must not list it.
    listed.push("mirror");

    // The completion script is generated from the definitions, so it has every command.
    let script = rowlock(".", "completions bash").stdout;
    let cases = script
        .lines()
        .filter_map(|line| line.trim().strip_prefix("rowlock,"));
    let mut defined: Vec<&str> = cases.filter_map(|case| case.strip_suffix(')')).collect();
    defined.retain(|name| *name != "help");
    defined.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, defined);
}

#[test]
fn completions_cover_the_options() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let Finished { code, stdout, .. } = rowlock(".", &format!("completions {shell}"));
        assert!(code == 0 && stdout.contains("write-schedules"), "{shell}");
    }
}
