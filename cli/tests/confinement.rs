//! Tests that the programs of a check change no file. The Python package tests the same for a scan.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::process::Command;

use nix::libc::{SYS_ioctl, SYS_unshare};

use crate::programs::{assert_reports, directory, run, shell_command};
use crate::virtual_time::run_without;

#[test]
fn each_run_changes_its_own_copies_of_the_files() {
    let trial = Command::new("unshare")
        .args(["--map-root-user", "--mount", "true"])
        .output();
    if !trial.is_ok_and(|output| output.status.success()) {
        let is_required =
            std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|value| value != "0");
        assert!(!is_required, "user namespaces are forbidden");
        // The test harness would capture `eprintln`.
        io::stderr()
            .write_all(b"skipped: user namespaces are forbidden\n")
            .unwrap();
        return;
    }
    let project = directory();
    let elsewhere = directory();
    let outside = elsewhere.path().join("count");
    fs::write(&outside, "1\n").unwrap();
    symlink(&outside, project.path().join("link")).unwrap();
    let worker = shell_command("SELECT 1");
    let changes = "mkdir once && echo 2 >>link && grep -q 2 link && rm made";
    let command = format!("({worker}) && {changes}");
    let options = ["--count=1", "--setup-command=touch made"];
    assert_reports(
        &run(project.path(), &options, &command),
        0,
        &["  holds", "/made,"],
    );
    let options = ["--count=1", "--never-reports=done"];
    let command = format!("({worker}) && mkdir once && echo done >&3");
    assert_reports(&run(project.path(), &options, &command), 1, &["/once,"]);
    assert_eq!(fs::read_to_string(outside).unwrap(), "1\n");
    assert!(project.path().join("made").exists());
    assert!(!project.path().join("once").exists());
}

#[test]
fn without_user_namespaces_private_files_behave_like_real_ones() {
    let project = directory();
    let shell = |command: &str| {
        let output = Command::new("sh")
            .args(["-ec", command])
            .current_dir(project.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    fs::write(
        project.path().join("script"),
        include_str!("file_operations.sh"),
    )
    .unwrap();
    shell(
        "mkdir -p real/media real/tree/branch; cd real; ln -s log link
         echo first | tee log tool media/old tree/branch/leaf
         cp -a . ../confined; sh ../script >../expected",
    );
    let snapshot = || shell(r"find confined -printf '%p %m %s %C@\n'");
    let before = snapshot();
    let command = format!(
        "({}) && cd {}/confined && sh ../script | diff ../expected -",
        shell_command("SELECT 1"),
        project.path().display()
    );
    assert_reports(
        &run_without(SYS_unshare, &["run", "--count=1"], &command),
        0,
        &["  holds"],
    );
    assert_eq!(snapshot(), before);
}

#[test]
fn without_user_namespaces_a_denied_change_is_named() {
    let elsewhere = directory();
    let path = elsewhere.path().join("upload").display().to_string();
    let worker = shell_command("SELECT 1");
    let check = |command: String| run_without(SYS_unshare, &["run", "--count=1"], &command);
    // The times of a real directory cannot be redirected.
    fs::create_dir(&path).unwrap();
    let denied = format!("denied a change to {path}");
    assert_reports(
        &check(format!("({worker}); touch {path}; true")),
        3,
        &[&denied, "seccomp=unconfined"],
    );
    assert_reports(&check(format!("touch {path} && {worker}")), 3, &[&denied]);
    let indirect = format!("exec 8</; ({worker}); chmod 700 /dev/fd/8{path}; true");
    assert_reports(&check(indirect), 3, &[&denied]);
    // A program that starts without that change is checked.
    assert_reports(&check(format!("touch {path}; {worker}")), 0, &[&denied]);
    assert_reports(&check(format!("mktemp -d && {worker}")), 0, &["  holds"]);
    fs::remove_dir(&path).unwrap();

    // Landlock covers neither the mode of a file nor its flags.
    fs::write(&path, "").unwrap();
    let set_flags = format!(
        r#"open($f, shift); syscall({SYS_ioctl}, fileno($f), 0x40086602, $flags = pack("q", 64))"#
    );
    for change in [
        "perl -e 'open($f, shift); chmod(0, $f)'".to_owned(),
        format!("perl -e '{set_flags}'"),
        // The reader would not see what is written to a copy.
        format!("exec 8<{path}; echo line >>"),
    ] {
        assert_reports(
            &check(format!("({worker}); {change} {path}; true")),
            3,
            &[&denied],
        );
    }

    fs::write(&path, "SQLite format 3\0").unwrap();
    assert_reports(
        &check(format!("echo row >>{path}")),
        3,
        &[&path, "SQLite file"],
    );
}

#[test]
fn a_signal_reaches_only_the_program() {
    let worker = shell_command("SELECT 1");
    let check = |receiver: &str| {
        let command = format!("({worker}); sleep 9 & kill -CONT {receiver}; true");
        run(directory().path(), &["--count=1"], &command)
    };
    assert_reports(&check("$!"), 0, &["  holds"]);
    assert_reports(
        &check(&std::process::id().to_string()),
        3,
        &["denied a signal"],
    );
}

#[test]
fn a_descriptor_that_rowlock_has_inherited_leads_nowhere() {
    let project = directory();
    let command = format!("echo line >&7 && {}", shell_command("SELECT 1"));
    let status = Command::new("sh")
        .args([
            "-c",
            r#""$0" run --count=1 --real-server=never -- sh -c "$1" 7>log"#,
        ])
        .args([env!("CARGO_BIN_EXE_rowlock"), &command])
        .current_dir(project.path())
        .output()
        .unwrap()
        .status;
    assert!(status.success());
    assert_eq!(fs::read(project.path().join("log")).unwrap(), b"");
}
