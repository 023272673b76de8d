//! Tests the behavior of supervised programs that rests on different mechanisms on each processor.

use std::io;
use std::process::Command;
use std::time::Duration;

use nix::libc::{SYS_clock_gettime, SYS_clock_nanosleep, SYS_nanosleep, SYS_ppoll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::calls::SYS_poll;
use crate::{Config, Supervisor};

/// Runs a Perl script with virtual timers, calls `drive` until it has ended, and returns its output.
fn output_of(script: &str, mut drive: impl FnMut(&Supervisor)) -> String {
    let (reader, writer) = io::pipe().unwrap();
    let mut command = Command::new("perl");
    command.args(["-e", script]).stdout(writer);
    let config = Config {
        has_virtual_timers: true,
        ..Config::default()
    };
    let supervisor = Supervisor::spawn(command, config).unwrap();
    while supervisor.exit_status().is_none() {
        drive(&supervisor);
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(supervisor);
    io::read_to_string(reader).unwrap()
}

#[test]
fn the_clock_routine_answers_until_the_page_has_no_readings_left() {
    // The routine adds a nanosecond for each reading. A long series of system calls adds 20 for each.
    let script = "use Time::HiRes 'clock_gettime';
        sleep 0; @times = map { clock_gettime(1) } 0..1200;
        printf '%d %.0f %.0f %d', $times[0], ($times[1000] - $times[0]) * 1e9,
            ($times[1200] - $times[1199]) * 1e9, clock_gettime(0) > 1e9";
    assert_eq!(output_of(script, |_| {}), "100000 1000 20 1");
}

#[test]
fn a_poll_without_waiting_does_not_hide_a_busy_wait() {
    let nanos_after = |step: &str| {
        let script = format!(
            "for (1..100) {{ {step}; syscall({SYS_clock_gettime}, 1, $time = ' ' x 16) }}
            print unpack('x8q', $time)"
        );
        output_of(&script, |_| {}).parse::<u32>().unwrap()
    };
    let poll = format!("syscall({SYS_ppoll}, 0, 0, $timeout = pack('qq', 0, 0), 0, 0)");
    assert_eq!(nanos_after(&poll), nanos_after(""));
}

#[test]
fn a_sleep_is_restarted_after_a_signal_without_a_handler() {
    for call in [
        format!("{SYS_nanosleep}"),
        format!("{SYS_clock_nanosleep}, 1, 0"),
    ] {
        let script = format!(
            "print syscall({call}, $time = pack('qq', 60, 0), 0);
            syscall({SYS_clock_gettime}, 1, $time); print ' ', unpack('q', $time)"
        );
        let mut is_signaled = false;
        let output = output_of(&script, |supervisor| {
            let pid = Pid::from_raw(supervisor.id());
            if is_signaled {
                let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
                if status.is_ok_and(|status| status.contains("ShdPnd:\t0000000000000000")) {
                    supervisor.expire_next();
                }
            } else if supervisor.next_deadline().is_some() {
                kill(pid, Signal::SIGWINCH).unwrap();
                is_signaled = true;
            }
        });
        assert_eq!(output, "0 100060", "{call}");
    }
}

#[test]
fn a_poll_after_a_handled_signal_has_its_own_timeout_in_whole_milliseconds() {
    let script = "use IO::Poll; use Time::HiRes 'clock_gettime';
        $SIG{ALRM} = sub {}; alarm 1; IO::Poll::_poll($_) for 60000, 10;
        printf '%.4f', clock_gettime(1)";
    // The alarm must not expire before the first poll has begun, nor that poll before the signal ends it.
    let output = output_of(script, |supervisor| {
        let call = std::fs::read_to_string(format!("/proc/{}/syscall", supervisor.id()));
        let number = call
            .ok()
            .and_then(|call| call.split(' ').next()?.parse().ok());
        let is_polling = number.is_some_and(|number| [SYS_poll, SYS_ppoll].contains(&number));
        if is_polling
            && supervisor
                .next_deadline()
                .is_some_and(|time| time.as_secs() < 2)
        {
            supervisor.expire_next();
        }
    });
    assert_eq!(output, "100001.0110");
}
