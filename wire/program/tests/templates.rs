//! Checks that a copy of a program behaves like a new start, which serves as the oracle.

#![cfg(target_os = "linux")]

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};

use nix::libc;
use rowlock_program::driver::{Driven, Input};
use rowlock_program::{ConnectionId, Environment, Instance, Program, Templates, is_confined};
use tempfile::TempDir;

const ENVIRONMENT: Environment = Environment {
    seed: 7,
    has_virtual_time: true,
    wall_micros: Some(1_700_000_000_000_000),
};

/// A Perl program that runs some code at its start, connects, and then prints the value of each line
/// of code that it receives.
struct Subject {
    program: Program,
    templates: Templates,
    directory: TempDir,
}

struct Run(Box<dyn Driven>);

/// Returns whether this system can copy programs, and otherwise reports the test as skipped.
fn can_copy() -> bool {
    let can_copy = is_confined().unwrap_or(false);
    if !can_copy {
        let is_required =
            std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|value| value != "0");
        assert!(!is_required, "programs cannot be confined");
        // The test harness would capture `eprintln`.
        io::stderr()
            .write_all(b"skipped: programs cannot be confined\n")
            .unwrap();
    }
    can_copy
}

impl Subject {
    fn new(startup: &str) -> Subject {
        let script = format!(
            r#"use Socket; $| = 1; $real_id = readlink "/proc/self";
            sub dial {{ socket($_[0], AF_INET, SOCK_STREAM, 0); connect($_[0], pack_sockaddr_in($_[1], INADDR_LOOPBACK)) }}
            {startup};
            dial($server, $ENV{{PGPORT}}) or die;
            print join(",", eval), $@ while <$server>"#
        );
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("letters"), "abcdef").unwrap();
        let argv = ["perl", "-e", &script].map(String::from).into();
        Subject {
            program: Program::command(argv, Some(directory.path().into())).with_idle_signal(),
            templates: Templates::default(),
            directory,
        }
    }

    fn start(&self) -> Run {
        let mut run = Run(self
            .templates
            .start(&self.program, Some(ENVIRONMENT), false)
            .unwrap());
        run.settle();
        run
    }

    /// Returns a run that is a copy.
    fn copy(&self) -> Run {
        drop(self.start());
        let mut run = self.start();
        assert!(run.is_copy());
        run
    }
}

impl Run {
    fn instance(&mut self) -> &mut Instance {
        self.0.instance_mut().unwrap()
    }

    fn settle(&mut self) {
        while !self.0.react().unwrap().is_idle {
            self.0.await_change().unwrap();
        }
    }

    fn evaluate(&mut self, code: &str) -> String {
        let known = self.instance().stdout().len();
        self.0
            .give(Input::Send(ConnectionId(0), format!("{code}\n").as_bytes()));
        self.settle();
        self.instance().stdout()[known..].to_owned()
    }

    fn is_copy(&mut self) -> bool {
        let answer = self.evaluate("0 + ($real_id != readlink '/proc/self')");
        assert!(!answer.is_empty(), "{}", self.instance().output());
        answer == "1"
    }
}

#[test]
fn each_copy_has_the_state_of_a_new_start() {
    if !can_copy() {
        return;
    }
    let clock = format!(
        "syscall({}, 1, $t = ' ' x 16); unpack('qq', $t)",
        libc::SYS_clock_gettime
    );
    let padding = std::mem::offset_of!(libc::epoll_event, u64) - size_of::<u32>();
    let epoll = format!(
        "$layout = 'Lx{padding}Q';
        $epoll = syscall({}, 0); $same = syscall({}, $epoll); $counter = syscall({}, 5, 0);
        syscall({}, $epoll, 1, $counter, $event = pack($layout, 0x80000001, 42));
        sub ready {{ syscall({}, $same, $event, 1, 0, 0, 0) }}",
        libc::SYS_epoll_create1,
        libc::SYS_dup,
        libc::SYS_eventfd2,
        libc::SYS_epoll_ctl,
        libc::SYS_epoll_pwait,
    );
    let use_epoll = "open(C, '+<&=', $counter); \
        ready(), syswrite(C, pack('Q', 1)), ready(), (unpack $layout, $event)[1], sysread(C, $n, 8), unpack('Q', $n)";
    let signal_thread = format!(
        "syscall({}, $$ + 0, $real_id + 0, 10); $got",
        libc::SYS_tgkill
    );
    let cases = [
        (
            "print 'starting'; rand; time",
            "$$, getppid, getpgrp(0) > 0, rand, srand, time",
            None,
        ),
        ("select(undef, undef, undef, 0.002)", &clock, None),
        (
            &format!("$group = syscall({}, 0)", libc::SYS_getpgid),
            "kill('CONT', -$group)",
            Some("1"),
        ),
        ("alarm 100; system 'true'", "alarm 0", Some("100")),
        ("$SIG{USR1} = sub { $got++ }", &signal_thread, Some("1")),
        (
            "open(F, 'letters'); open(SAME, '<&F'); open(OTHER, 'letters'); sysread(F, $_, 1)",
            "map { sysread($_, my $c, 1); $c } *F, *SAME, *OTHER",
            Some("b,c,a"),
        ),
        (
            "pipe(R, W)",
            "syswrite(W, 'xy'); sysread(R, $c, 1); $c",
            Some("x"),
        ),
        (
            "socketpair(R, W, AF_UNIX, SOCK_STREAM, 0)",
            "syswrite(W, 'xy'); sysread(R, $c, 1); $c",
            Some("x"),
        ),
        (&epoll, use_epoll, Some("1,8,1,42,8,6")),
        (&format!("{epoll} ready()"), use_epoll, Some("0,8,1,42,8,6")),
        ("mkdir 'made'", "-d 'made'", Some("1")),
    ];
    for (startup, code, expected) in cases {
        let subject = Subject::new(startup);
        let outputs = [false, true, true].map(|is_copy| {
            let mut run = subject.start();
            let value = run.evaluate(code);
            assert_eq!(value, expected.unwrap_or(&value), "{startup}");
            let output = run.instance().stdout();
            assert_eq!(run.is_copy(), is_copy, "{startup}");
            output
        });
        assert!(
            outputs.iter().all(|output| *output == outputs[0]),
            "{outputs:?}"
        );
    }
}

#[test]
fn a_program_with_state_that_a_fork_would_share_or_lose_is_not_copied() {
    if !can_copy() {
        return;
    }
    for startup in [
        "open(LOG, '>>log')",
        "open(F, 'letters'); flock(F, 2)",
        "pipe(R, W); syswrite(W, 'unread')",
        "socketpair(R, W, AF_UNIX, SOCK_STREAM, 0); setsockopt(W, SOL_SOCKET, SO_SNDBUF, 1)",
        "fork or sleep",
        // Ruby creates such a timer.
        &format!(
            "syscall({}, 1, $event = pack('Qix52', 0, 26), $id = ' ' x 8)",
            libc::SYS_timer_create
        ),
        "pipe(R, W); fork or exit; close W; <R>; close R",
        "use POSIX; sigprocmask(SIG_BLOCK, POSIX::SigSet->new(SIGUSR1)); kill 'USR1', $$",
        &format!("syscall({}, 0, 4096, 3, 0x21, -1, 0)", libc::SYS_mmap),
    ] {
        let subject = Subject::new(startup);
        drop(subject.start());
        assert!(!subject.start().is_copy(), "{startup}");
    }

    // Another run may not get to the end of this sleep.
    let subject = Subject::new("sleep 5");
    drop(subject.start());
    let mut run = subject.start();
    run.0.give(Input::Timer);
    run.settle();
    assert!(!run.is_copy());
}

#[test]
fn suspended_copies_keep_their_own_clocks_and_idle_signals() {
    if !can_copy() {
        return;
    }
    let subject = Subject::new("");
    let idle_pipe = "(stat $ENV{ROWLOCK_IDLE_FILE})[1]";
    let mut first = subject.copy();
    let first_pipe = first.evaluate(idle_pipe);
    first.instance().suspend();
    let mut second = subject.copy();
    assert_ne!(second.evaluate(idle_pipe), first_pipe);
    second.0.set_elapsed(std::time::Duration::from_secs(60));
    second.instance().suspend();
    assert!(first.instance().resume());
    assert_eq!(first.evaluate(idle_pipe), first_pipe);
    assert_eq!(first.0.clock().elapsed.as_secs(), 0);
    assert!(!second.instance().resume());
}

#[test]
fn no_run_sees_what_a_copy_has_written() {
    if !can_copy() {
        return;
    }
    for change in ["open(F, '>>letters'); syswrite(F, 'g')", "unlink 'letters'"] {
        let subject = Subject::new("");
        let mut suspended = subject.copy();
        suspended.instance().suspend();
        let mut writer = subject.copy();
        let mut concurrent = subject.start();
        assert_eq!(writer.evaluate(change), "1");
        writer.instance().suspend();
        assert!(writer.instance().resume());
        assert_ne!(writer.evaluate("-s 'letters'"), "6");
        drop(writer);

        assert!(!suspended.instance().resume());
        drop(suspended);
        assert_eq!(concurrent.evaluate("-s 'letters'"), "6");
        assert_eq!(subject.start().evaluate("-s 'letters'"), "6");
        let real = std::fs::read(subject.directory.path().join("letters"));
        assert_eq!(real.unwrap(), b"abcdef");
    }
}

#[test]
fn a_copy_that_wakes_during_a_suspension_keeps_its_output() {
    if !can_copy() {
        return;
    }
    let subject = Subject::new("");
    let mut run = subject.copy();
    let port = run.evaluate(
        "socket(L, AF_INET, SOCK_STREAM, 0); bind(L, pack_sockaddr_in(0, INADDR_LOOPBACK)); listen(L, 1); \
        print((unpack_sockaddr_in getsockname L)[0]); accept(C, L); print 'woken'; close C",
    );
    run.instance().suspend();
    let mut caller = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    io::copy(&mut caller, &mut io::sink()).unwrap();
    assert!(run.instance().resume());
    assert!(run.instance().stdout().contains("woken"));
}

#[test]
fn a_copy_reaches_no_other_service_or_process() {
    if !can_copy() {
        return;
    }
    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = service.local_addr().unwrap().port();
    let subject = Subject::new("");
    let mut run = subject.copy();
    let attempts = format!(
        "0 + dial($other, {port}), kill('CONT', {})",
        std::process::id()
    );
    assert_eq!(run.evaluate(&attempts), "0,0");
    assert_eq!(run.instance().denials().len(), 2);
    drop(run);
    assert_eq!(subject.copy().instance().denials(), []);
}
