//! Checks that a thread which the supervisor keeps stopped at a wait behaves as if it slept in the kernel.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rowlock_model::client_action::Disruption;
use rowlock_program::driver::{Driven, Input};
use rowlock_program::{Activity, ConnectionId, Environment, Files, Instance, Program};

const CONNECTION: ConnectionId = ConnectionId(0);

const PRELUDE: &str = "
import ctypes, fcntl, os, select, signal, socket, threading, time
stream = socket.create_connection(('127.0.0.1', int(os.environ['PGPORT'])))
def say(value): stream.send(str(value).encode())
def poller(descriptor, kind=select.poll, flags=0):
    poller = kind()
    poller.register(descriptor, select.POLLIN | flags)
    return poller
";

/// Returns whether the system lets a supervisor watch the descriptors of a program.
fn can_watch_descriptors() -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};
        let opened = pidfd_open(getpid(), PidfdFlags::empty());
        opened.is_ok_and(|pidfd| pidfd_getfd(pidfd, 2, PidfdGetfdFlags::empty()).is_ok())
    }
    #[cfg(not(target_os = "linux"))]
    false
}

/// Starts a command and lets it become idle. Returns `None` on a system without supervision.
fn start(argv: [&str; 3]) -> Option<Instance> {
    if !rowlock_program::is_supervision_available() {
        return None;
    }
    let environment = Environment {
        seed: 1,
        has_virtual_time: true,
        wall_micros: None,
    };
    let program = Program::command(argv.map(String::from).into(), None);
    let started = program.start_supervised(Some(environment), false, &Files::real());
    let mut instance = started.unwrap();
    assert_eq!(settle(&mut instance), "");
    Some(instance)
}

fn python(script: &str) -> Option<Instance> {
    start(["python3", "-c", &format!("{PRELUDE}{script}")])
}

/// Returns what the program sends before it is idle.
fn settle(instance: &mut Instance) -> String {
    let mut sent = Vec::new();
    loop {
        let reaction = instance.react().unwrap();
        for activity in reaction.activities {
            match activity {
                Activity::Data(_, bytes) => sent.extend(bytes),
                Activity::Exited(_) => panic!("{}", instance.output()),
                _ => {}
            }
        }
        if reaction.is_idle {
            return String::from_utf8(sent).unwrap();
        }
        instance.await_change().unwrap();
    }
}

fn answer(instance: &mut Instance, input: Input<'_>) -> String {
    instance.give(input);
    settle(instance)
}

fn parked_threads(instance: &Instance) -> usize {
    let threads = instance.supervisor().unwrap().threads().unwrap();
    threads.parked.len()
}

const BYTE: Input<'_> = Input::Send(CONNECTION, b"x");

#[test]
fn a_parked_wait_for_a_descriptor_ends_with_its_input_or_its_timeout() {
    let Some(mut instance) = python(
        "
plain, level = poller(stream), poller(stream, select.epoll)
edge = poller(stream, select.epoll, select.EPOLLET)
for wait in (
    lambda: plain.poll(1000),
    lambda: level.poll(1),
    lambda: edge.poll(1),
    lambda: select.select([stream], [], [], 1)[0],
):
    for _ in range(4):
        say(stream.recv(1).decode() if wait() else 'timeout')
for wait in (plain.poll, level.poll, edge.poll):
    wait()
    say(stream.recv(1).decode())
stream.recv(1)",
    ) else {
        return;
    };
    let parked = usize::from(can_watch_descriptors());
    let timed = [(BYTE, "x"), (Input::Timer, "timeout")].repeat(8);
    for (step, (input, expected)) in timed.into_iter().chain([(BYTE, "x"); 3]).enumerate() {
        assert_eq!(parked_threads(&instance), parked, "step {step}");
        assert_eq!(answer(&mut instance, input), expected, "step {step}");
    }
    assert_eq!(instance.clock().elapsed.as_secs(), 8);
}

#[test]
fn a_timeout_clears_the_events_of_an_earlier_poll() {
    let script = "
class Entry(ctypes.Structure):
    _fields_ = [('fd', ctypes.c_int), ('events', ctypes.c_short), ('revents', ctypes.c_short)]
entry = Entry(stream.fileno(), select.POLLIN, select.POLLIN)
say((ctypes.CDLL(None).poll(ctypes.byref(entry), 1, 1000), entry.revents))
stream.recv(1)";
    if let Some(mut instance) = python(script) {
        assert_eq!(answer(&mut instance, Input::Timer), "(0, 0)");
    }
}

#[test]
fn a_parked_sleep_ignores_input_and_takes_one_stop() {
    let script = "
for _ in range(4): say(time.sleep(1))
while True: say(threading.Event().wait(1))";
    let Some(mut instance) = python(script) else {
        return;
    };
    let stops = |instance: &Instance| instance.supervisor().unwrap().stop_count();
    let first = stops(&instance);
    for (step, expected) in (0..).zip(["None", "None", "None", "None", "False", "False"]) {
        assert!(step > 3 || stops(&instance) - first == step, "step {step}");
        assert_eq!(parked_threads(&instance), 1, "step {step}");
        assert_eq!(answer(&mut instance, BYTE), "");
        assert_eq!(answer(&mut instance, Input::Timer), expected);
    }
}

#[test]
fn signals_reach_a_main_thread_that_waits() {
    let handlers = "
for number in signal.SIGTERM, signal.SIGALRM, signal.SIGUSR1, signal.SIGIO, signal.SIGCHLD:
    signal.signal(number, lambda number, _: say(signal.Signals(number).name))
signal.alarm(5)
main = threading.get_ident()
";
    let killer =
        "lambda: (stream.recv(1), signal.pthread_kill(main, signal.SIGUSR1), stream.recv(1))";
    for (setup, on_input) in [
        (String::new(), ""),
        (
            format!("threading.Thread(target={killer}).start()"),
            "SIGUSR1",
        ),
        (
            "fcntl.fcntl(stream, fcntl.F_SETOWN, threading.get_native_id())
fcntl.fcntl(stream, fcntl.F_SETFL, os.O_ASYNC)"
                .to_owned(),
            "SIGIO",
        ),
        (
            "if not os.fork(): stream.recv(1); os._exit(0)".to_owned(),
            "SIGCHLD",
        ),
    ] {
        let Some(mut instance) = python(&format!("{handlers}{setup}\ntime.sleep(60)")) else {
            return;
        };
        assert_eq!(answer(&mut instance, BYTE), on_input, "{setup}");
        assert_eq!(answer(&mut instance, Input::Timer), "SIGALRM", "{setup}");
        instance.disrupt(Disruption::Terminate);
        assert_eq!(settle(&mut instance), "SIGTERM", "{setup}");
        assert_eq!(instance.clock().next_timer.unwrap().as_secs(), 60);
    }
}

#[test]
fn a_thread_that_is_released_for_a_signal_leaves_it_to_the_main_thread() {
    let script = "
signal.signal(signal.SIGTERM, lambda *_: say('handled'))
def beat():
    while True: say(time.sleep(1))
threading.Timer(1, beat).start()
time.sleep(60)";
    let Some(mut instance) = python(script) else {
        return;
    };
    assert_eq!(answer(&mut instance, Input::Timer), "");
    for _ in 0..20 {
        assert_eq!(answer(&mut instance, Input::Timer), "None");
        instance.disrupt(Disruption::Terminate);
        assert_eq!(settle(&mut instance), "handled");
    }
}

#[test]
fn a_signal_from_a_child_or_for_a_group_interrupts_the_main_thread() {
    let script = "
import subprocess
for kind in signal.SIGCHLD, signal.SIGWINCH:
    signal.signal(kind, lambda number, _: say(signal.Signals(number).name))
def send():
    stream.recv(1)
    child = subprocess.Popen('cat', stdin=subprocess.PIPE)
    os.kill(0, signal.SIGWINCH)
    stream.recv(1)
    child.communicate()
    stream.recv(1)
threading.Thread(target=send).start()
time.sleep(60)";
    if let Some(mut instance) = python(script) {
        assert_eq!(answer(&mut instance, BYTE), "SIGWINCH");
        assert_eq!(answer(&mut instance, BYTE), "SIGCHLD");
    }
}

#[test]
fn a_signal_that_a_program_sends_to_itself_interrupts_the_main_thread() {
    let script = "
signal.signal(signal.SIGTERM, lambda *_: say('handled'))
def send():
    for receiver in os.getpid(), 0, -os.getpid():
        stream.recv(1)
        os.kill(receiver, signal.SIGTERM)
    stream.recv(1)
    os.system(f'kill {os.getpid()}')
    stream.recv(1)
threading.Thread(target=send).start()
time.sleep(60)";
    if let Some(mut instance) = python(script) {
        for step in 0..4 {
            assert_eq!(answer(&mut instance, BYTE), "handled", "step {step}");
        }
    }
}

/// See "Multithreaded applications" in select(2).
#[test]
fn a_poll_outlasts_the_closing_of_its_socket_by_another_thread() {
    let script = "
ours, theirs = socket.socketpair()
waiter = poller(ours)
threading.Thread(target=lambda: say(waiter.poll(60_000)[0][1] == select.POLLNVAL)).start()
stream.recv(1)
ours.close()
theirs.close()
stream.recv(1)";
    if let Some(mut instance) = python(script) {
        assert_eq!(answer(&mut instance, BYTE), "True");
    }
}

#[test]
fn a_receive_outlasts_changes_to_its_descriptor_by_another_thread() {
    for change in [
        "os.close(number)",
        "os.closerange(number, number + 1)",
        "os.dup2(0, number)",
        "os.set_blocking(number, False)",
    ] {
        let script = format!(
            "
ours, theirs = socket.socketpair()
number = ours.fileno()
threading.Thread(target=lambda: say(ours.recv(9).decode())).start()
stream.recv(1)
{change}
stream.recv(1)
theirs.send(b'late')
stream.recv(1)"
        );
        let Some(mut instance) = python(&script) else {
            return;
        };
        assert_eq!(answer(&mut instance, BYTE), "", "{change}");
        assert_eq!(answer(&mut instance, BYTE), "late", "{change}");
    }
}

#[test]
fn threads_that_wait_for_their_own_connections_are_parked() {
    let script = "
def echo(own, wait):
    while wait(own): say(own.recv(1).decode())
waits = lambda own: True, lambda own: poller(own).poll(60_000), lambda own: poller(own).poll()
for wait in waits:
    own = socket.create_connection(stream.getpeername())
    threading.Thread(target=echo, args=[own, wait]).start()
time.sleep(60)";
    let Some(mut instance) = python(script) else {
        return;
    };
    let mut were_parked = !can_watch_descriptors();
    for connection in [1, 3, 2, 2, 1, 1, 3] {
        let input = Input::Send(ConnectionId(connection), b"x");
        assert_eq!(answer(&mut instance, input), "x");
        were_parked |= parked_threads(&instance) == 4;
    }
    assert!(were_parked);
}

/// See `SO_RCVTIMEO` in socket(7), and the errors of recv(2).
#[test]
fn a_receive_that_would_not_wait_for_data_is_not_parked() {
    let script = "
import errno, struct
threading.Thread(target=time.sleep, args=[60]).start()
def error(receiver, flags=0):
    try: receiver.recv(1, flags)
    except OSError as error: return errno.errorcode[error.errno]
timed, nonblocking = socket.socketpair()
stream.recv(1)
errors = [error(timed, socket.MSG_DONTWAIT), error(socket.create_server(('127.0.0.1', 0)))]
nonblocking.setblocking(False)
say(errors + [error(nonblocking)])
timed.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack('ll', 3600, 0))
timed.recv(1)";
    if let Some(mut instance) = python(script) {
        let errors = answer(&mut instance, BYTE);
        assert_eq!(errors, "['EAGAIN', 'ENOTCONN', 'EAGAIN']");
        assert_eq!(parked_threads(&instance), 1);
    }
}

#[test]
fn a_blocked_signal_ends_a_wait_for_a_signalfd() {
    let script = "
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
mask = (ctypes.c_uint64 * 16)(1 << signal.SIGTERM - 1)
signals = ctypes.CDLL(None).signalfd(-1, mask, 0)
waiter = poller(signals, select.epoll)
time.sleep(1)
while waiter.poll(60):
    say(os.read(signals, 128)[0])";
    let Some(mut instance) = python(script) else {
        return;
    };
    instance.disrupt(Disruption::Terminate);
    assert_eq!(settle(&mut instance), "");
    assert_eq!(answer(&mut instance, Input::Timer), "15");
    instance.disrupt(Disruption::Terminate);
    assert_eq!(settle(&mut instance), "15");
}

#[test]
fn a_thread_wakes_a_parked_one_through_an_eventfd() {
    let script = "
counter = os.eventfd(0)
def relay():
    waiter = poller(counter, select.epoll, select.EPOLLET)
    while waiter.poll(60):
        say(os.eventfd_read(counter))
threading.Thread(target=relay).start()
while poller(stream, select.epoll).poll():
    os.eventfd_write(counter, stream.recv(1)[0])";
    let Some(mut instance) = python(script) else {
        return;
    };
    for _ in 0..20 {
        assert_eq!(answer(&mut instance, BYTE), "120");
    }
    let parked = 2 * usize::from(can_watch_descriptors());
    assert_eq!(parked_threads(&instance), parked);
}

#[test]
fn a_process_that_is_killing_its_parked_threads_is_not_idle() {
    for script in [
        "threading.Thread(target=time.sleep, args=[60]).start()\nstream.recv(1)\nos._exit(0)",
        "threading.Thread(target=lambda: (stream.recv(1), os._exit(0))).start()\ntime.sleep(60)",
    ]
    .repeat(3)
    {
        let Some(mut instance) = python(script) else {
            return;
        };
        instance.give(BYTE);
        while !instance.react().unwrap().is_idle {}
        assert!(instance.has_succeeded(), "{script}");
    }
}

/// A program whose waits for replies are not announced would otherwise seem to announce them, and each of its polls
/// would cost the longest pause.
#[test]
fn the_announcement_of_a_sleep_does_not_outlast_the_next_input() {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let Some(mut instance) = python("stream.recv(1)\ntime.sleep(1)\nstream.recv(1)") else {
        return;
    };
    let rings_within = |instance: &Instance, tv_sec| {
        let bell = instance.supervisor().unwrap().bell();
        let interests = &mut [PollFd::from_borrowed_fd(bell, PollFlags::IN)];
        poll(interests, Some(&Timespec { tv_sec, tv_nsec: 0 })).unwrap() > 0
    };
    instance.give(BYTE);
    while !instance.react().unwrap().is_idle {}
    assert!(rings_within(&instance, 60));
    instance.give(Input::Timer);
    assert!(!rings_within(&instance, 0));
}

#[test]
fn a_parked_thread_notices_a_write_by_another_process() {
    // The supervisor polls by itself only if it knows that no other thread runs.
    let reader = "threading.Thread(target=os.read, args=[stream.fileno(), 1]).start()";
    for setup in ["", reader] {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        let script = format!(
            "
{setup}
os.mkfifo({pipe:?})
poller(os.open({pipe:?}, os.O_RDWR), select.epoll).poll(60)
say('woken')
time.sleep(60)"
        );
        let Some(mut instance) = python(&script) else {
            return;
        };
        let caller = fs::canonicalize("/proc/thread-self/stat").unwrap();
        let writer = std::thread::spawn(move || {
            while !fs::read_to_string(&caller).unwrap().contains(") S ") {
                std::thread::yield_now();
            }
            fs::write(pipe, "x").unwrap();
        });
        let activities = instance.poll(Duration::from_secs(86_400)).unwrap();
        assert_eq!(activities, [Activity::Data(CONNECTION, b"woken".into())]);
        writer.join().unwrap();
    }
}

#[test]
fn no_thread_of_node_has_to_be_read_unless_it_has_been_woken() {
    let is_required = std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|value| value != "0");
    if !is_required && Command::new("node").arg("--version").output().is_err() {
        return eprintln!("skipped, because Node.js is not installed");
    }
    let script = "
const stream = require('net').connect(process.env.PGPORT, '127.0.0.1');
stream.on('data', () => require('crypto').pbkdf2('a', 'b', 2000, 8, 'sha1', () => stream.write('hashed')));
setInterval(() => stream.write('tick'), 60_000);";
    let Some(mut instance) = start(["node", "-e", script]) else {
        return;
    };
    for _ in 0..10 {
        assert_eq!(answer(&mut instance, BYTE), "hashed");
        // The garbage collector has timers too.
        while answer(&mut instance, Input::Timer) != "tick" {}
    }
    let threads = instance.supervisor().unwrap().threads().unwrap();
    assert!(threads.asleep.len() >= 8, "{threads:?}");
    assert!(!can_watch_descriptors() || threads.uncertain.is_empty());
}
