//! Starts real processes and threads, and checks what an instance observes.
//!
//! The programs with several threads are this test binary itself, started with `ROLE` set.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rowlock_model::work;
use rowlock_program::driver::{Driven, Input};
use rowlock_program::{
    Activity, ConnectionId, Environment, Exit, Files, Instance, Program, ProgramError,
};

const FIRST: ConnectionId = ConnectionId(0);

/// The timeout of a poll that must wait for an activity, however slow the machine is.
const NO_TIMEOUT: Duration = Duration::from_secs(86_400);

const ENVIRONMENT: Environment = Environment {
    seed: 1,
    has_virtual_time: true,
    wall_micros: None,
};

fn shell(script: &str) -> Program {
    Program::command(["sh", "-c", script].map(String::from).into(), None)
}

/// Returns a shell command that runs `program_roles` in a new process.
fn role(name: &str) -> String {
    let binary = env::current_exe().unwrap();
    format!(
        "env ROLE={name} '{}' --exact program_roles --nocapture",
        binary.display()
    )
}

fn connect() -> TcpStream {
    let url = env::var("DATABASE_URL").unwrap();
    TcpStream::connect(url.split(['@', '/']).nth(3).unwrap()).unwrap()
}

fn compute() {
    let start = Instant::now();
    while start.elapsed() < Duration::from_micros(200) {}
}

/// Echoes each byte twice, after passing it through a chain of threads that each call `compute`.
fn relay(compute: fn()) {
    let mut stream = connect();
    let (first, mut last) = mpsc::channel();
    for _ in 0..4 {
        let (sender, receiver) = mpsc::channel();
        let previous = std::mem::replace(&mut last, receiver);
        thread::spawn(move || {
            for byte in previous {
                compute();
                sender.send(byte).unwrap();
            }
        });
    }
    // Like the housekeeping thread of a runtime.
    thread::spawn(|| {
        loop {
            thread::park_timeout(Duration::from_millis(5));
        }
    });
    let mut byte = [0];
    while stream.read_exact(&mut byte).is_ok() {
        first.send(byte).unwrap();
        let byte = last.recv().unwrap();
        match byte[0] % 16 {
            0 => assert!(Command::new("true").status().unwrap().success()),
            1 => thread::sleep(Duration::from_micros(500)),
            2 => thread::spawn(compute).join().unwrap(),
            // More than a pipe holds.
            3 => println!("{}", "x".repeat(100_000)),
            _ => {}
        }
        // Nagle's algorithm delays the second write.
        stream.write_all(&byte).unwrap();
        stream.write_all(&byte).unwrap();
    }
}

/// Connects, and then neither reads nor exits.
fn ignore_input() {
    let _stream = connect();
    loop {
        thread::park();
    }
}

/// Sends back 8 MiB, and fails as soon as it has written them.
fn echo_and_fail() {
    let mut stream = connect();
    let mut bytes = vec![0; 8 << 20];
    stream.read_exact(&mut bytes).unwrap();
    stream.write_all(&bytes).unwrap();
    std::process::exit(3);
}

/// Starts a shell with several descendants, and writes their IDs to the file in `PID_FILE`. It then
/// calls `kill_all` if `ending` is "kill_all", and otherwise kills itself with `SIGKILL`.
fn supervise(ending: &str) {
    let (mut instance, pids) = start_family();
    fs::write(env::var("PID_FILE").unwrap(), pids.join(" ")).unwrap();
    if ending == "kill_all" {
        rowlock_program::kill_all();
        let result = instance.poll(NO_TIMEOUT);
        assert!(matches!(result, Err(ProgramError::Interrupted)));
    } else {
        let own = rustix::process::getpid();
        rustix::process::kill_process(own, rustix::process::Signal::KILL).unwrap();
    }
}

/// If `ROLE` is set, acts as the child program that it names, for another test. Otherwise checks
/// that such a program exits when its connection is closed.
#[test]
fn program_roles() {
    match env::var("ROLE").as_deref() {
        Ok("relay") => relay(compute),
        // A busy wait takes very long on a virtual clock.
        Ok("quick-relay") => relay(|| {}),
        Ok("limit") => {
            let mut first = connected(&shell(&role("deaf")));
            run_until(&mut first, |i, _| i.is_idle().unwrap());
            let mut second = shell("echo limit $(ulimit -n).").start().unwrap();
            run_to_exit(&mut second);
            print!("{}", second.output());
        }
        Ok("deaf") => ignore_input(),
        Ok("echo") => echo_and_fail(),
        Ok("environment") => {
            let mut instance = shell("env").start().unwrap();
            run_to_exit(&mut instance);
            print!("{}", instance.output());
        }
        Ok(ending) => supervise(ending),
        Err(_) => {
            let mut instance = connected(&shell(&role("relay")));
            instance.close(FIRST);
            let activities = run_to_exit(&mut instance);
            assert_eq!(activities, [Activity::Exited(Exit::Success)]);
        }
    }
}

fn connected(program: &Program) -> Instance {
    let mut instance = program.start().unwrap();
    let activities = instance.poll(NO_TIMEOUT).unwrap();
    let output = instance.output();
    assert_eq!(activities, [Activity::Connected(FIRST)], "{output}");
    instance
}

fn run_until(
    instance: &mut Instance,
    mut is_done: impl FnMut(&mut Instance, &[Activity]) -> bool,
) -> Vec<Activity> {
    let mut activities = Vec::new();
    while !is_done(instance, &activities) {
        activities.extend(instance.poll(Duration::from_micros(50)).unwrap());
    }
    activities
}

fn run_to_exit(instance: &mut Instance) -> Vec<Activity> {
    run_until(instance, |_, seen| {
        matches!(seen.last(), Some(Activity::Exited(_)))
    })
}

fn data(activities: &[Activity]) -> Vec<u8> {
    let mut all = Vec::new();
    for activity in activities {
        if let Activity::Data(_, bytes) = activity {
            all.extend(bytes);
        }
    }
    all
}

/// Checks that the whole answer to each byte has arrived by the time that the program is idle.
fn assert_never_idle_early(program: &Program) {
    assert_answers_before_idle(connected(program));
}

fn assert_answers_before_idle(mut instance: Instance) {
    let rounds = env::var("ROWLOCK_IDLE_ROUNDS").map_or(48, |n| n.parse::<u32>().unwrap());
    // A first byte of zero could begin a request for TLS, and would be held back.
    for round in 1..=rounds {
        let byte = round as u8;
        instance.send(FIRST, &[byte]);
        let activities = run_until(&mut instance, |i, _| i.is_idle().unwrap());
        assert_eq!(data(&activities), [byte, byte], "round {round}");
    }
}

#[test]
fn threads_and_children_that_hand_over_work_are_not_idle() {
    assert_never_idle_early(&shell(&format!("{}; true", role("relay"))));
}

/// Starts a program whose threads take turns, and waits until it is idle. Returns `None` on a system
/// without supervision.
fn idle_with_turns(program: &Program) -> Option<Instance> {
    if !rowlock_program::is_supervision_available() {
        return None;
    }
    let mut instance = program
        .start_supervised(Some(ENVIRONMENT), false, &Files::real())
        .unwrap();
    let activities = run_until(&mut instance, |i, _| i.is_idle().unwrap());
    assert_eq!(
        activities,
        [Activity::Connected(FIRST)],
        "{}",
        instance.output()
    );
    Some(instance)
}

#[test]
fn threads_that_wait_for_each_other_are_read_only_when_they_can_have_woken() {
    let Some(instance) = idle_with_turns(&shell(&role("quick-relay"))) else {
        return;
    };
    // These are the four threads of the chain and the housekeeper, and possibly the test harness.
    let threads = instance.supervisor().unwrap().threads().unwrap();
    assert!(
        threads.asleep.len() + threads.parked.len() >= 5,
        "{threads:?}"
    );
    assert_answers_before_idle(instance);
}

#[test]
fn a_thread_that_a_signal_of_the_kernel_wakes_is_not_idle() {
    let script = "
import fcntl, os, signal, socket, threading
port = int(os.environ['DATABASE_URL'].split('/')[2].split(':')[-1])
stream = socket.create_connection(('127.0.0.1', port))
signal.signal(signal.SIGIO, lambda *_: stream.send(stream.recv(1) * 2))
fcntl.fcntl(stream, fcntl.F_SETOWN, threading.get_native_id())
fcntl.fcntl(stream, fcntl.F_SETFL, os.O_ASYNC)
threading.Thread(target=threading.Event().wait).start()
threading.Event().wait()";
    let program = Program::command(["python3", "-c", script].map(String::from).into(), None);
    if let Some(instance) = idle_with_turns(&program) {
        assert_eq!(
            instance
                .supervisor()
                .unwrap()
                .threads()
                .unwrap()
                .asleep
                .len(),
            2
        );
        assert_answers_before_idle(instance);
    }
}

/// Returns a Python program that connects, runs `script`, and then waits for input.
fn python(script: &str) -> Program {
    let script = format!(
        "
import fcntl, os, socket, struct, threading, time
stream = socket.create_connection(('127.0.0.1', int(os.environ['PGPORT'])))
{script}
stream.recv(1)"
    );
    Program::command(vec!["python3".into(), "-c".into(), script], None)
}

#[test]
fn no_thread_counts_as_asleep_if_signals_were_directed_before_it_began() {
    let program = python(
        "
F_SETOWN_EX, F_OWNER_TID = 15, 0
fcntl.fcntl(stream, F_SETOWN_EX, struct.pack('ii', F_OWNER_TID, threading.get_native_id()))
threading.Thread(target=threading.Event().wait).start()",
    );
    if let Some(instance) = idle_with_turns(&program) {
        assert_eq!(instance.supervisor().unwrap().threads().unwrap().asleep, []);
    }
}

/// Returns whether the thread of a Python program stops at system calls that need no answer from the
/// supervisor, after it has run `script`. Returns `None` on a system without supervision.
fn stops_at_every_call_after(script: &str) -> Option<bool> {
    const CALLS: u64 = 1_000;
    let script = format!("{script}\nstream.recv(1)\nfor _ in range({CALLS}): os.getuid()");
    let mut instance = idle_with_turns(&python(&script))?;
    let stops = |instance: &Instance| instance.supervisor().unwrap().threads().unwrap().generation;
    let before = stops(&instance);
    instance.send(FIRST, b"x");
    assert_eq!(run_until(&mut instance, |i, _| i.is_idle().unwrap()), []);
    Some(stops(&instance) - before >= CALLS)
}

#[test]
fn a_thread_takes_turns_only_while_another_one_does() {
    let join = "thread = threading.Thread(); thread.start(); thread.join()";
    let wait = "threading.Thread(target=threading.Event().wait).start()";
    for (script, takes_turns) in [
        (join.to_owned(), false),
        (format!("{join}\n{wait}"), true),
        (format!("{join}\n{join}"), false),
        // The other thread ends while the main thread sleeps.
        (
            "threading.Timer(0.001, int).start(); time.sleep(0.003)".to_owned(),
            false,
        ),
        (format!("if not os.fork(): time.sleep(60)\n{join}"), false),
        (
            format!("if not os.fork(): {wait}; time.sleep(60)\n{join}"),
            true,
        ),
        (
            format!("if not os.fork(): {wait}; os.execlp('true', 'true')\nos.wait(); {join}"),
            false,
        ),
    ] {
        if let Some(stops) = stops_at_every_call_after(&script) {
            assert_eq!(stops, takes_turns, "{script}");
        }
    }
}

/// With debug assertions, the supervisor also panics if a thread has woken unnoticed.
#[test]
fn threads_that_follow_a_single_thread_run_in_the_same_order_every_time() {
    let program = python(
        "
def work(name, barrier):
    for _ in range(2):
        os.write(1, name)
        barrier.wait()
def run_threads():
    barrier = threading.Barrier(3)
    threads = [threading.Thread(target=work, args=(name, barrier)) for name in (b'a', b'b', b'c')]
    for thread in threads: thread.start()
    for thread in threads: thread.join()
    os.write(1, b' ')
run_threads()
run_threads()
time.sleep(0.001)
run_threads()
if not os.fork():
    run_threads()
    os.execlp('true', 'true')
os.wait()
run_threads()",
    );
    let mut outputs = BTreeSet::new();
    for _ in 0..20 {
        let Some(mut instance) = idle_with_turns(&program) else {
            return;
        };
        outputs.insert(instance.output());
    }
    assert_eq!(outputs, BTreeSet::from(["abccab ".repeat(5)]));
}

#[test]
fn each_refused_connection_costs_a_step() {
    if !rowlock_program::is_supervision_available() {
        return;
    }
    let script = "
import os, socket, time
while True:
    for _ in range(7):
        socket.socket().connect_ex(('127.0.0.1', int(os.environ['PGPORT'])))
    time.sleep(1)";
    let program = Program::command(["python3", "-c", script].map(String::from).into(), None);
    let mut instance = program
        .with_server_down(true)
        .start_supervised(Some(ENVIRONMENT), false, &Files::real())
        .unwrap();
    // Each round costs seven refusals and one timer.
    for _ in 0..2 {
        let before = work::spent();
        while !instance.react().unwrap().is_idle {
            instance.await_change().unwrap();
        }
        instance.give(Input::Timer);
        assert_eq!(work::spent() - before, 8);
    }
}

#[test]
fn a_program_keeps_the_original_limit_on_open_files() {
    let mut instance = shell(&format!("ulimit -Sn 200; {}", role("limit")))
        .start()
        .unwrap();
    run_to_exit(&mut instance);
    let output = instance.output();
    assert!(output.contains("limit 200."), "{output}");
}

#[test]
fn an_orphaned_background_process_belongs_to_the_program() {
    assert_never_idle_early(&shell(&format!("({} &)", role("relay"))));
}

#[test]
fn a_program_that_ignores_its_input_becomes_idle() {
    let mut instance = connected(&shell(&role("deaf")));
    instance.send(FIRST, b"notification");
    assert_eq!(run_until(&mut instance, |i, _| i.is_idle().unwrap()), []);
    instance.close(FIRST);
    assert_eq!(run_until(&mut instance, |i, _| i.is_idle().unwrap()), []);
}

#[test]
fn large_transfers_complete_before_the_exit() {
    let mut instance = connected(&shell(&role("echo")));
    instance.send(FIRST, &vec![7; 8 << 20]);
    let activities = run_to_exit(&mut instance);
    assert!(data(&activities) == vec![7; 8 << 20]);
    let exit = Activity::Exited(Exit::Status(3));
    assert!(activities.ends_with(&[Activity::Closed(FIRST), exit]));
}

#[test]
fn exits_are_reported_with_the_output() {
    let failure = |reason: &str| Exit::Failure(reason.to_owned());
    for (script, exit, output) in [
        ("echo a; echo b >&2; cat", Exit::Success, "a\nb\n"),
        ("(sleep 0.1; echo late) &", Exit::Success, "late\n"),
        ("sleep 86400 & exit 3", Exit::Status(3), ""),
        ("kill -9 $$", failure("killed by signal 9"), ""),
    ] {
        let mut instance = shell(script).start().unwrap();
        assert_eq!(run_to_exit(&mut instance), [Activity::Exited(exit)]);
        assert_eq!(instance.output(), output);
        assert!(instance.is_idle().unwrap());
    }
}

#[test]
fn standard_output_is_kept_apart() {
    let mut instance = shell("echo a; echo b >&2; echo c").start().unwrap();
    run_to_exit(&mut instance);
    assert_eq!(&*instance.stdout(), "a\nc\n");
    assert_eq!(instance.output(), "a\nc\nb\n");
}

#[test]
fn only_the_end_of_long_output_is_kept() {
    let mut instance = shell("yes | head -n 200000; echo end").start().unwrap();
    run_to_exit(&mut instance);
    let output = instance.output();
    assert!(output.starts_with("[earlier output omitted]\n") && output.ends_with("y\nend\n"));
    assert!(output.len() < 70_000);
}

#[test]
fn no_event_is_lost_and_their_size_is_bounded() {
    // A file would be truncated by `>`, and could not grow under this limit.
    let script = "trap '' XFSZ; ulimit -f 0; echo first >$ROWLOCK_EVENT_FILE; \
                  echo second >$ROWLOCK_EVENT_FILE; seq 30000 >&$ROWLOCK_EVENT_FD";
    let mut instance = shell(script).start().unwrap();
    let activities = instance.poll(NO_TIMEOUT).unwrap();
    assert_eq!(activities, [Activity::Exited(Exit::Success)]);
    let events = instance.take_events();
    assert_eq!(events[..3], ["first", "second", "1"]);
    assert_eq!(events.len(), 30_002);
    let mut endless = shell("yes >&$ROWLOCK_EVENT_FD").start().unwrap();
    let result = endless.poll(NO_TIMEOUT);
    assert!(matches!(result, Err(ProgramError::TooManyEvents)));
}

#[test]
fn a_long_line_is_one_event() {
    let line = format!("job {} lost", "x".repeat(5_000));
    let script = format!("echo {line} >$ROWLOCK_EVENT_FILE");
    let mut instance = shell(&script).start().unwrap();
    let activities = instance.poll(NO_TIMEOUT).unwrap();
    assert_eq!(activities, [Activity::Exited(Exit::Success)]);
    assert_eq!(instance.take_events(), [line]);
}

#[test]
fn programs_that_cannot_start_say_why() {
    let error = |program: Program| program.start().unwrap_err().to_string();
    assert_eq!(
        error(Program::command(vec!["no-such-worker".to_owned()], None)),
        "cannot run `no-such-worker`: command not found"
    );
    assert_eq!(
        error(Program::command(vec!["sh".into()], Some("/absent".into()))),
        "cannot run a command in `/absent`: no such directory"
    );
    assert_eq!(
        error(Program::command(Vec::new(), None)),
        "the command is empty"
    );
    let forked = error(Program::forked("/absent".into(), "f".to_owned()));
    let start = "the test process that Rowlock forks for each run has failed";
    assert!(forked.starts_with(&format!("{start}: cannot connect to `/absent`")));
}

#[test]
fn inherited_variables_cannot_redirect_a_program() {
    let output = Command::new("sh")
        .args(["-c", &role("environment")])
        .envs([("PGHOST", "production"), ("PGHOSTADDR", "production")])
        .envs([("PGSERVICE", "production"), ("PGPASSWORD", "production")])
        .env("PYTHONHASHSEED", "5")
        .env_remove("PYTHONUNBUFFERED")
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(!output.contains("=production\n"));
    for entry in ["PGHOST=127.0.0.1", "PYTHONHASHSEED=5", "PYTHONUNBUFFERED=1"] {
        assert!(output.contains(entry), "{entry}");
    }
}

/// Starts a shell with a child, an orphan and, on Linux, an orphan in a new session.
fn start_family() -> (Instance, Vec<String>) {
    let escape = if cfg!(target_os = "linux") {
        "setsid"
    } else {
        ""
    };
    let member = "sh -c 'echo $$; exec sleep 86400'";
    let script = format!("echo $$; {member} & ({member} &); ({escape} {member} &); wait");
    let mut instance = shell(&script).start().unwrap();
    run_until(&mut instance, |i, _| i.output().lines().count() == 4);
    let pids: Vec<_> = instance.output().lines().map(String::from).collect();
    assert!(pids.iter().all(|pid| is_alive(pid)));
    (instance, pids)
}

fn is_alive(pid: &str) -> bool {
    if rowlock_program::has_exact_idle_detection() {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
        return stat.is_ok_and(|stat| !stat.contains(") Z "));
    }
    let pid = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
    rustix::process::test_kill_process(pid).is_ok()
}

/// Waits until these processes have ended. One that survives makes the test hang.
fn await_deaths<'a>(pids: impl Iterator<Item = &'a str>) {
    for pid in pids {
        while is_alive(pid) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

#[test]
fn dropping_an_instance_kills_all_descendants() {
    let (instance, pids) = start_family();
    drop(instance);
    await_deaths(pids.iter().map(String::as_str));
}

#[test]
fn programs_die_with_their_supervisor() {
    for ending in ["kill_all", "sigkill"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let status = Command::new("sh")
            .args(["-c", &format!("exec {}", role(ending))])
            .env("PID_FILE", file.path())
            .process_group(0)
            .stdout(Stdio::null())
            .status()
            .unwrap();
        assert_eq!(status.success(), ending == "kill_all");
        let pids = fs::read_to_string(file.path()).unwrap();
        assert_eq!(pids.split(' ').count(), 4);
        await_deaths(pids.split(' '));
    }
}
