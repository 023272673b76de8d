//! A missing server comes with a command that installs one where Rowlock looks for it.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::rowlock_command;

#[test]
fn the_suggested_installation_is_found() {
    let servers = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        let mut command = rowlock_command();
        command.env("ROWLOCK_SERVERS", servers.path());
        command.env_remove("ROWLOCK_POSTGRES_URL");
        let output = command.args(arguments).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    // No machine has this release.
    let message = run(&["run", "--on", "postgres:16.99", "--", "true"]);
    let prefix = servers.path().join("postgres-16.99");
    let command = format!(
        "run `micromamba create -p {} -c conda-forge postgresql=16.99`\n",
        prefix.display()
    );
    assert!(message.contains(&command), "{message}");

    // This is the part of the command's result that matters.
    fs::create_dir_all(prefix.join("conda-meta")).unwrap();
    fs::create_dir(prefix.join("bin")).unwrap();
    for name in ["postgres", "initdb"] {
        let program = prefix.join("bin").join(name);
        fs::write(&program, "#!/bin/sh\necho 'postgres (PostgreSQL) 16.99'\n").unwrap();
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let list = run(&["servers"]);
    assert!(list.contains("PostgreSQL 16.99"), "{list}");
}
