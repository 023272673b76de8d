//! The seccomp filter. Each stop costs two context switches, so the filter lets through the calls
//! whose arguments show that they need no attention.

use std::collections::BTreeMap;

use nix::libc;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

use super::arch::{FILTER_TARGET, calls};
use super::files::{CHANGES, FLAG_REQUESTS, LOCK_COMMANDS, OPEN_FLAGS, Operation};
use super::identity::TAKES_PID;
use super::ipc::{IPC, SIGNALS};
use super::paths::LOOKUPS;
use super::redirect::NAMING_CALLS;
use super::sleepers::F_SETOWN_EX;
use super::time::{Timeout, UNAVAILABLE, WAITS};
use super::wakeups::{OWNER_COMMANDS, OWNER_REQUESTS};
use super::{file_times, sqlite, template};
use crate::Config;

/// The numbers of the calls at which a program stops. A call with rules must match one of them.
type Rules = BTreeMap<i64, Vec<SeccompRule>>;

const CLOCKS: [i64; 3] = [
    libc::SYS_clock_gettime,
    libc::SYS_gettimeofday,
    calls::SYS_time,
];

/// The clocks by which runtimes decide whether a timer is due.
const MONOTONIC_CLOCKS: [i32; 4] = [
    libc::CLOCK_MONOTONIC,
    libc::CLOCK_MONOTONIC_RAW,
    libc::CLOCK_MONOTONIC_COARSE,
    libc::CLOCK_BOOTTIME,
];

const TIMERS: [i64; 8] = [
    calls::SYS_alarm,
    libc::SYS_setitimer,
    libc::SYS_getitimer,
    libc::SYS_timer_create,
    libc::SYS_timer_settime,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_settime,
    libc::SYS_timerfd_gettime,
];

const IDENTITY: [i64; 6] = [
    libc::SYS_getrandom,
    libc::SYS_read,
    libc::SYS_getpid,
    libc::SYS_getppid,
    calls::SYS_getpgrp,
    libc::SYS_waitid,
];

/// Compiles the seccomp filter that selects the system calls to intercept. It always selects the
/// network calls. It adds the calls that change files or reach other processes if `has_view` is
/// true, and the calls for each other feature that `config` enables.
pub(super) fn compile(config: &Config, has_view: bool) -> Result<BpfProgram, BackendError> {
    stop_at(select(config, has_view)?)
}

/// Returns the rules for [`compile`], including those for calls that this processor lacks.
fn select(config: &Config, has_view: bool) -> Result<Rules, BackendError> {
    let Config {
        environment,
        has_virtual_timers,
        ..
    } = *config;
    let differs =
        |at: usize, length, value| SeccompCondition::new(at as u8, length, SeccompCmpOp::Ne, value);
    let is_given = |at| SeccompRule::new(vec![differs(at, SeccompCmpArgLen::Qword, 0)?]);
    let mut rules = BTreeMap::from([
        (libc::SYS_bind, vec![]),
        (libc::SYS_connect, vec![]),
        (libc::SYS_sendto, vec![is_given(4)?]),
        (libc::SYS_sendmsg, vec![]),
        (libc::SYS_sendmmsg, vec![]),
        (libc::SYS_io_uring_setup, vec![]),
    ]);
    if has_view {
        rules.extend(view_rules()?);
    }
    if config.sqlite.is_some() {
        rules.extend(sqlite::CALLS.map(|number| (number, vec![])));
        let commands = LOCK_COMMANDS.into_iter().chain([libc::F_GETLK]);
        let locks = commands.map(|command| rule(1, SeccompCmpOp::Eq, command));
        rules.insert(libc::SYS_fcntl, locks.collect::<Result<_, _>>()?);
        rules.extend(file_times::STATS.map(|(number, _)| (number, vec![])));
        rules.insert(
            libc::SYS_mmap,
            vec![rule(3, SeccompCmpOp::Eq, libc::MAP_SHARED)?],
        );
    }
    if config.prelude.is_some() {
        rules.insert(libc::SYS_gettid, vec![]);
    }
    if config.may_freeze || config.prelude.is_some() {
        rules.extend(template::CALLS.map(|number| (number, vec![])));
    }
    if environment.is_some() {
        let always = IDENTITY.into_iter().chain(TAKES_PID);
        rules.extend(always.map(|number| (number, vec![])));
    }
    let has_virtual_time = environment.is_some_and(|environment| environment.has_virtual_time);
    if has_virtual_time {
        rules.extend(CLOCKS.map(|number| (number, vec![])));
        // These calls lead to signals, so they must be seen even while no thread takes turns.
        let commands = OWNER_COMMANDS.into_iter().chain([F_SETOWN_EX]);
        let commands = commands.map(|command| (libc::SYS_fcntl, command));
        for (number, command) in commands.chain(OWNER_REQUESTS.map(|it| (libc::SYS_ioctl, it))) {
            let alternatives = rules.entry(number).or_default();
            alternatives.push(rule(1, SeccompCmpOp::Eq, command)?);
        }
        rules.insert(libc::SYS_signalfd4, vec![]);
        let sends_signal = rule(1, SeccompCmpOp::Ne, 0)?;
        rules.insert(libc::SYS_pidfd_send_signal, vec![sends_signal]);
    } else if has_virtual_timers {
        let readings = MONOTONIC_CLOCKS.map(|clock| rule(0, SeccompCmpOp::Eq, clock));
        let readings = readings.into_iter().collect::<Result<_, _>>()?;
        rules.insert(libc::SYS_clock_gettime, readings);
    }
    if config.has_virtual_monotonic_clock() {
        let always = TIMERS.into_iter().chain(UNAVAILABLE);
        rules.extend(always.map(|number| (number, vec![])));
        for (number, timeout, _) in WAITS {
            // A wait without a timeout needs no answer, but its thread can be parked.
            let rule = match timeout {
                Timeout::Millis(at) if has_virtual_time => rule(at, SeccompCmpOp::Ne, 0)?,
                Timeout::Millis(at) => SeccompRule::new(vec![
                    differs(at, SeccompCmpArgLen::Dword, 0)?,
                    differs(at, SeccompCmpArgLen::Dword, u32::MAX.into())?,
                ])?,
                Timeout::Timespec(at) | Timeout::Timeval(at) => is_given(at)?,
            };
            rules.insert(number, vec![rule]);
        }
    }
    if has_virtual_time {
        // This leaves out `Call::pause`, which a new copy makes before it has a tracer.
        let has_descriptors = rule(1, SeccompCmpOp::Ne, 0)?;
        let alternatives = rules.entry(libc::SYS_ppoll).or_default();
        alternatives.push(has_descriptors);
    }
    if config.view.as_ref().is_some_and(|view| !view.has_overlay()) {
        rules.extend(lookup_rules(config)?);
    }
    Ok(rules)
}

/// Compiles a filter that selects the system calls `numbers`, whatever their arguments.
pub(super) fn for_calls(numbers: &[i64]) -> Result<BpfProgram, BackendError> {
    stop_at(numbers.iter().map(|number| (*number, vec![])).collect())
}

/// Returns a filter as an array of `sock_filter`.
pub(super) fn to_bytes(filter: &BpfProgram) -> Vec<u8> {
    let mut bytes = Vec::new();
    for instruction in filter {
        bytes.extend(instruction.code.to_ne_bytes());
        bytes.extend([instruction.jt, instruction.jf]);
        bytes.extend(instruction.k.to_ne_bytes());
    }
    bytes
}

fn stop_at(mut rules: Rules) -> Result<BpfProgram, BackendError> {
    rules.retain(|number, _| calls::exists(*number));
    let otherwise = SeccompAction::Allow;
    let on_match = SeccompAction::Trace(0);
    SeccompFilter::new(rules, otherwise, on_match, FILTER_TARGET)?.try_into()
}

/// Returns a rule that compares the 32-bit argument at a position with a value.
fn rule(at: usize, comparison: SeccompCmpOp, value: i32) -> Result<SeccompRule, BackendError> {
    let length = SeccompCmpArgLen::Dword;
    let condition = SeccompCondition::new(at as u8, length, comparison, value as u64)?;
    SeccompRule::new(vec![condition])
}

/// Returns the rules for the calls with which a program could change something outside itself.
fn view_rules() -> Result<Rules, BackendError> {
    let mut rules = BTreeMap::new();
    for (number, operation, _) in CHANGES {
        let mut alternatives = Vec::new();
        if let Operation::Open(at) = operation {
            for flag in OPEN_FLAGS {
                alternatives.push(rule(at, SeccompCmpOp::MaskedEq(flag as u64), flag)?);
            }
        }
        if number == libc::SYS_ioctl {
            for request in FLAG_REQUESTS {
                alternatives.push(rule(1, SeccompCmpOp::Eq, request)?);
            }
        }
        rules.insert(number, alternatives);
    }
    for (number, signal_at) in SIGNALS {
        rules.insert(number, vec![rule(signal_at, SeccompCmpOp::Ne, 0)?]);
    }
    rules.extend(IPC.map(|number| (number, Vec::new())));
    rules.insert(libc::SYS_flock, Vec::new());
    let locks = LOCK_COMMANDS.map(|command| rule(1, SeccompCmpOp::Eq, command));
    rules.insert(
        libc::SYS_fcntl,
        locks.into_iter().collect::<Result<_, _>>()?,
    );
    Ok(rules)
}

/// Returns the rules for the calls that must be redirected to private files in a view without an
/// overlay, although they change nothing.
fn lookup_rules(config: &Config) -> Result<Rules, BackendError> {
    let opens = [calls::SYS_open, libc::SYS_openat];
    let lookups = LOOKUPS
        .map(|lookup| lookup.0)
        .into_iter()
        .chain(opens)
        .chain(NAMING_CALLS);
    let mut rules = Rules::from_iter(lookups.map(|number| (number, vec![])));
    if config.sqlite.is_none() {
        let of_path = rule(3, SeccompCmpOp::Ne, libc::AT_EMPTY_PATH)?;
        rules.insert(libc::SYS_newfstatat, vec![of_path]);
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Environment;

    #[test]
    fn arm64_stops_at_the_successor_of_each_call_that_it_lacks() {
        let plain = Config::default();
        let with_timers = Config {
            has_virtual_timers: true,
            ..Config::default()
        };
        let with_seed = |has_virtual_time| Config {
            environment: Some(Environment {
                seed: 0,
                wall_micros: None,
                has_virtual_time,
            }),
            ..Config::default()
        };
        let filters = [
            select(&plain, true),
            select(&with_timers, false),
            select(&with_seed(false), false),
            select(&with_seed(true), false),
            lookup_rules(&plain),
        ];
        let filters = filters.map(Result::unwrap);
        for (name, number, successor) in calls::SUPERSEDED {
            let with_call =
                Vec::from_iter(filters.iter().filter(|rules| rules.contains_key(number)));
            assert!(!with_call.is_empty(), "no filter of this test has {name}");
            for rules in with_call {
                assert!(
                    rules.contains_key(successor),
                    "the successor of {name} is not intercepted"
                );
            }
        }
    }
}
