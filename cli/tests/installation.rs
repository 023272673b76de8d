//! Tests of how Rowlock finds the installed servers, and of its advice if a server is missing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::rowlock_command;

/// Runs the command with `servers` as its download directory, and returns all of its output.
fn run(servers: &Path, arguments: &[&str]) -> String {
    let mut command = rowlock_command();
    command.env("ROWLOCK_SERVERS", servers);
    command.env("XDG_CACHE_HOME", servers.join("cache"));
    command.env_remove("ROWLOCK_POSTGRES_URL");
    let output = command.args(arguments).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Creates a conda environment of PostgreSQL in `prefix`, whose programs print their version, and
/// fail at any other task.
fn install_postgres(prefix: &Path, version: &str) {
    fs::create_dir_all(prefix.join("conda-meta")).unwrap();
    fs::create_dir(prefix.join("bin")).unwrap();
    for name in ["postgres", "initdb"] {
        let program = prefix.join("bin").join(name);
        let script =
            format!("#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n[ \"$1\" = --version ]\n");
        fs::write(&program, script).unwrap();
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

#[test]
fn provision_asks_only_debian_for_its_suites() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("os-release"), "ID=ubuntu\nID_LIKE=debian\n").unwrap();
    for (name, body) in [
        ("apt-get", "echo apt-get was called >&2; exit 1"),
        ("micromamba", r#"echo "$@"; mkdir "$7""#),
    ] {
        fs::write(path(name), format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let provision = |name: &str| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../provision");
        let mut command = Command::new(script);
        command.env(
            "PATH",
            format!("{}:/usr/bin:/bin", directory.path().display()),
        );
        command.env("ROWLOCK_SERVERS", path("servers"));
        command.env("ROWLOCK_TEST_OS_RELEASE", path("os-release"));
        let output = command.arg(name).output().unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    // No machine has this version.
    let (is_ready, log) = provision("postgres-99");
    assert!(
        is_ready && log.contains("conda-forge postgresql=99"),
        "{log}"
    );
    let (is_ready, log) = provision("mysql-tests");
    assert!(!is_ready && log.contains("only on Debian"), "{log}");
}

#[test]
fn the_suggested_installation_is_found() {
    let servers = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| run(servers.path(), arguments);
    // No machine has this release.
    let message = run(&["run", "--on", "postgres:16.99", "--", "true"]);
    let prefix = servers.path().join("postgres-16.99");
    let command = format!(
        "run `micromamba create -p {} -c conda-forge postgresql=16.99`\n",
        prefix.display()
    );
    assert!(message.contains(&command), "{message}");

    install_postgres(&prefix, "16.99");
    let list = run(&["servers"]);
    assert!(list.contains("PostgreSQL 16.99"), "{list}");
}

#[test]
fn a_server_that_is_too_new_comes_last_and_starts_with_a_warning() {
    let servers = tempfile::tempdir().unwrap();
    install_postgres(&servers.path().join("a"), "99.1");
    install_postgres(&servers.path().join("b"), "16.99");
    let list = run(servers.path(), &["servers"]);
    let (before, _) = list.split_once("PostgreSQL 99.1 (untested)").expect(&list);
    assert!(before.contains("PostgreSQL 16.99  "), "{list}");

    let output = run(
        servers.path(),
        &["run", "--on", "postgres:99", "--", "true"],
    );
    let warning = "warning: Rowlock has not been tested with PostgreSQL 99.1";
    assert_eq!(output.matches(warning).count(), 1, "{output}");
}
