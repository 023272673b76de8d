//! Tests that programs reach no server but Rowlock's.

use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::symlink;
use std::os::unix::net::{SocketAddr, UnixListener};

use nix::libc::{SYS_process_vm_readv, SYS_ptrace};

use crate::programs::{assert_reports, directory, rowlock, run, shell_command};
use crate::virtual_time::run_without;

/// Returns a listener that stands for the user's own server, and a command that connects to it.
fn own_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, format!("bash -c ': >/dev/tcp/127.0.0.1/{port}'"))
}

fn denied(listener: &TcpListener) -> String {
    format!("denied access to {}", listener.local_addr().unwrap())
}

#[test]
fn the_network_is_denied_unless_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let directory = directory();
    let worker = shell_command(&format!("SELECT 1; connect {address}"));
    let denied = run(directory.path(), &["--count", "1"], &worker);
    assert_reports(&denied, 3, &[&format!("denied access to {address}")]);
    let at_start = format!("bash -c ': >/dev/tcp/127.0.0.1/{}'", address.port());
    for command in [at_start.clone(), format!("{at_start}; true")] {
        let denied = run(directory.path(), &["--count", "1"], &command);
        assert_reports(&denied, 3, &[&format!("denied access to {address}")]);
    }
    let allowed = run(
        directory.path(),
        &["--count", "1", "--allow-network"],
        &worker,
    );
    assert_reports(&allowed, 3, &[&format!("cannot reorder: {address}")]);
}

#[test]
fn a_check_does_not_hold_if_a_program_ignores_a_denied_connection() {
    let (listener, connect) = own_server();
    let worker = shell_command("SELECT 1");
    let script = format!("{connect}; {worker}");
    let checked = run(directory().path(), &["--count=1"], &script);
    assert_reports(&checked, 3, &[&denied(&listener), "--allow-service"]);
    assert!(listener.accept().is_err());
    let metric = format!("bash -c 'echo 1 >/dev/udp/127.0.0.1/8125'; {worker}");
    let checked = run(directory().path(), &["--count=1"], &metric);
    assert_reports(&checked, 0, &["denied access to 127.0.0.1:8125"]);
}

#[test]
fn setup_commands_and_served_commands_are_restricted() {
    let (listener, connect) = own_server();
    let directory = directory();
    let set_up = |command: &str, option: &str| {
        let options = ["--count=1", "--setup-command", command, option];
        run(directory.path(), &options, &shell_command("SELECT 1"))
    };
    let serve = |option: &str| {
        rowlock(
            directory.path(),
            &["serve", option, "--", "sh", "-c", &connect],
        )
    };
    let expected = [&*denied(&listener), "--allow-network"];
    assert_reports(&set_up(&connect, "--may-fail"), 2, &expected);
    assert_reports(
        &set_up(&format!("{connect}; true"), "--may-fail"),
        0,
        &expected,
    );
    assert_reports(&serve("--port=0"), 1, &expected);
    assert!(listener.accept().is_err());
    assert_reports(&set_up(&connect, "--allow-network"), 0, &["  holds"]);
    assert_reports(&serve("--allow-network"), 0, &[]);
    let service = format!("--allow-service={}", listener.local_addr().unwrap());
    assert_reports(&set_up(&connect, &service), 0, &["  holds"]);
    assert!(listener.accept().is_ok() && listener.accept().is_ok());
}

#[test]
fn unix_sockets_are_denied_unless_they_are_rowlocks_or_the_programs() {
    let directory = directory();
    let path = |name: &str| directory.path().join(name);
    let _listeners = [".s.PGSQL.5433", "mysqld.sock", "cache.sock"]
        .map(|name| UnixListener::bind(path(name)).unwrap());
    let unnamed = format!("{}/.s.PGSQL.1", directory.path().display());
    let _unnamed =
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(&unnamed).unwrap()).unwrap();
    symlink(".s.PGSQL.5433", path("symbolic")).unwrap();
    fs::hard_link(path("mysqld.sock"), path("hard")).unwrap();
    let connect = r#"socket($own, 1, 1, 0); bind($own, pack("Sa*", 1, "mysql-own")); listen($own, 1);
        for (@ARGV) { socket(my $s, 1, 1, 0);
            print "reached $_\n" if connect($s, pack("Sa*", 1, s/^@/\0/r)) }"#;
    let absolute = path(".s.PGSQL.5433");
    let unnamed = format!("@{unnamed}");
    let absolute = absolute.to_str().unwrap();
    let forbidden = [
        absolute,
        &unnamed,
        "mysqld.sock",
        "symbolic",
        "hard",
        "cache.sock",
    ];
    let allowed = [".s.PGSQL.5432", "mysql-own"];
    let command = ["serve", "--socket=.", "--", "perl", "-e", connect];
    let (_, text) = rowlock(
        directory.path(),
        &[&command[..], &forbidden, &allowed].concat(),
    );
    let reached = text
        .lines()
        .filter_map(|line| line.strip_prefix("reached "));
    assert_eq!(reached.collect::<Vec<_>>(), allowed, "{text}");
    for name in forbidden {
        assert!(
            text.contains(&format!("denied access to {name};")),
            "{text}"
        );
    }
}

#[test]
fn a_program_can_reach_itself_but_not_other_loopback_addresses() {
    let connect = r#"sub to { pack("SnC4x8", 2, shift, 127, 0, 0, shift) }
        socket($own, 2, 1, 0); bind($own, to(0, 1)); listen($own, 1);
        socket($s, 2, 1, 0); connect($s, getsockname($own)) or die "own: $!";
        socket($other, 2, 1, 0); bind($other, to($ENV{PGPORT}, 2)); listen($other, 1);
        socket($t, 2, 1, 0); connect($t, to($ENV{PGPORT}, 2)) and die "same port";
        socket($u, 10, 1, 0); connect($u, pack("Snx19Cx4", 10, 5432, 1))"#;
    let served = rowlock(directory().path(), &["serve", "--", "perl", "-e", connect]);
    assert_reports(&served, 0, &["denied access to [::1]:5432"]);
}

#[test]
fn a_warning_precedes_the_first_program_that_cannot_be_restricted() {
    let (_, text) = run_without(SYS_ptrace, &["serve"], "echo started >&2");
    let (warning, rest) = text.split_once('\n').unwrap();
    assert!(warning.starts_with("warning: Rowlock cannot keep programs away"));
    assert_eq!(rest, "started\n");
}

#[test]
fn a_program_that_cannot_be_confined_is_not_started() {
    let arguments = ["run", "--setup-command=echo started >&2"];
    let (code, text) = run_without(SYS_process_vm_readv, &arguments, "true");
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("ROWLOCK_UNCONFINED=1"), "{text}");
    assert!(!text.contains("\nstarted"), "{text}");
}
