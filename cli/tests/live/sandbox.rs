//! Tests `--no-sandbox`, and that a signal leaves no directory or process behind.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::needs;
use tempfile::TempDir;

use crate::commands::{expect_exit, rowlock};

type TestResult = Result<(), Failed>;

/// Returns all tests of this module.
pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let signals = Trial::test("sandbox::signals_leave_nothing", signals_leave_nothing);
    let trials = [
        Trial::test("sandbox::opt_out", opt_out),
        signals.with_ignored_flag(!cfg!(target_os = "linux")),
    ];
    trials
        .map(|trial| needs(trial, Dialect::Postgres, installed))
        .into()
}

/// Writes a scenario whose pinned schedule runs `sql`, and returns its path.
fn scenario(directory: &Path, database: &str, sql: &str, outcome: &str) -> Result<String, Failed> {
    let path = directory.join(format!("{database}.toml"));
    let text = format!(
        "title = 't'\ndatabases = ['{database}']\n[[pinned]]\nname = 'p'\nschedule = 'A1'\n\
         outcome = {{ {database} = ['{outcome}'] }}\n\
         step = [{{ process = 'A', sql = '''{sql} ''' }}]\n"
    );
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

/// Returns a directory that the servers' users can write to.
fn shared_directory() -> Result<TempDir, Failed> {
    let directory = tempfile::tempdir_in("/tmp")?;
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o777))?;
    Ok(directory)
}

fn opt_out() -> TestResult {
    for (database, sql) in [
        ("postgres", "COPY (SELECT 1) TO"),
        ("sqlite", "VACUUM INTO"),
    ] {
        let directory = shared_directory()?;
        let written = directory.path().join("written");
        let sql = format!("{sql} '{}'", written.display());
        let file = scenario(directory.path(), database, &sql, "ok")?;
        let denied = rowlock(&["replay", &file, "--on", database]);
        expect_exit(&denied, 1)?;
        assert!(String::from_utf8_lossy(&denied.stderr).contains("--no-sandbox"));
        assert!(!written.exists());
        rowlock(&["replay", &file, "--on", database, "--no-sandbox"]);
        assert!(written.exists());
    }
    Ok(())
}

/// Returns the entries of `directory`, and the processes that work in it or name it.
fn leftovers(directory: &Path) -> Vec<String> {
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut found: Vec<String> = entries(directory)
        .map(|entry| entry.path().display().to_string())
        .collect();
    for process in entries(Path::new("/proc")).map(|entry| entry.path()) {
        let line = std::fs::read(process.join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).into_owned();
        let works_in =
            std::fs::read_link(process.join("cwd")).is_ok_and(|d| d.starts_with(directory));
        if works_in || line.contains(&*directory.to_string_lossy()) {
            found.push(line);
        }
    }
    found
}

/// Waits until the [`leftovers`] meet a condition. Each change is printed, to explain a hang.
fn wait_for_leftovers(directory: &Path, condition: impl Fn(&[String]) -> bool) {
    let mut printed = Vec::new();
    rowlock_testing::wait_until(|| {
        let found = leftovers(directory);
        let is_met = condition(&found);
        if !is_met && found != printed {
            println!("waiting, with these leftovers: {found:?}");
            printed = found;
        }
        is_met
    });
}

/// Returns a command that runs the program of `command` with the default action for every signal.
/// Under `nohup` or in a background job, it would otherwise inherit that SIGHUP or SIGINT is ignored.
fn with_default_signals(command: &Command) -> Command {
    let variables = command.get_envs();
    let mut wrapper = Command::new("env");
    wrapper.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    wrapper.arg("--default-signal").arg(command.get_program());
    wrapper
}

fn signals_leave_nothing() -> TestResult {
    let files = tempfile::tempdir()?;
    let sleeps = scenario(files.path(), "postgres", "SELECT pg_sleep(600)", "*")?;
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n";
    let loops = scenario(files.path(), "sqlite", endless, "*")?;
    let postgres = ["replay", &sleeps, "--on", "postgres"];
    let sqlite = ["replay", &loops, "--on", "sqlite"];
    let serve = ["serve", "--", "sleep", "600"];
    // The signal is sent when a leftover would contain the text.
    for (arguments, signal, text) in [
        (postgres, "INT", " SELECT"),
        (postgres, "TERM", "/rowlock-pg-"),
        (postgres, "HUP", "unix_socket_directories"),
        (sqlite, "INT", "/rowlock-sqlite-"),
        (serve, "TERM", "sleep\x00600"),
    ] {
        let temporary = shared_directory()?;
        let mut child = with_default_signals(&crate::rowlock_command())
            .args(arguments)
            .env("TMPDIR", temporary.path())
            .env_remove("ROWLOCK_POSTGRES_URL")
            .current_dir(temporary.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        wait_for_leftovers(temporary.path(), |found| {
            found
                .iter()
                .any(|f| f.contains(text) && !f.contains("\0serve\0"))
        });
        // A command may finish its current step after the first signal.
        let pid = child.id().to_string();
        while child.try_wait()?.is_none() {
            Command::new("sh")
                .args(["-c", "kill -s $0 $1", signal, &pid])
                .status()?;
            std::thread::sleep(Duration::from_millis(50));
        }
        wait_for_leftovers(temporary.path(), <[String]>::is_empty);
    }
    Ok(())
}
