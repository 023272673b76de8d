//! Freezes a program before anything in it depends on its seed, so that one template serves all seeds.
//!
//! The *prelude* of a program is the part of its start that is the same in every run, such as most imports of a Python
//! script. It ends when the program reads the wall clock, a random number or its process ID, starts a thread, waits,
//! connects or changes a file. It may run a child process that does none of these. A *fork* continues a frozen
//! prelude with its own seed, time, view and pipes.
//!
//! Code inside the program must take part, because a fork has to repair what the runtime itself has observed, such as
//! the seed of Python's module `random`. That code reports *points* at which it could do so, by calling `getpgid` with
//! [`POINT`] plus the number of observations that it can repair. Its first point marks the end of the runtime's own start.
//!
//! A first start [measures](Prelude::Measure) the prelude, and a second one [freezes](Prelude::FreezeAt) at its last
//! point. In a fork, that call returns 1. The fork repeats the observations, and then reports one more point.

use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::Sender;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use nix::unistd::{Pid, geteuid};
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use super::{ForkRequest, Forker, Role, request_fork};
use crate::platform::identity::TAKES_PID;
use crate::platform::injection::Injector;
use crate::platform::listeners::numbered_entries;
use crate::platform::time::{Clock, reads_wall_clock};
use crate::platform::tracer::{Answer, Call, State, descriptor_link};
use crate::platform::{Supervisor, errno, files, lock, redirect};
use crate::{Config, PRELUDE_DESCRIPTOR, Prelude, sys};

/// The lowest argument with which `getpgid` reports a point. No real or virtual process has such an ID.
const POINT: i32 = 0x7f00_0000;

/// This flag in the argument of a point says that the program has made no use of the times and the files in `/proc`
/// that it has read since the previous point.
const HAS_ONLY_LOOKED: u32 = 1 << 16;

/// No runtime repairs or ignores more observations than this.
const OBSERVATIONS_MAX: u32 = 64;

/// The number of random bytes with which the C library starts a process.
const LIBC_SECRET_BYTES: u64 = 8;

/// `_LINUX_CAPABILITY_VERSION_3`, and the size of its header with its sets; see capset(2).
const CAPABILITY_VERSION: u32 = 0x2008_0522;
const CAPABILITY_BYTES: usize = 32;

/// What a call means for a prelude.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The call has the same result in every run, and leaves nothing that a fork would lack.
    None,
    /// The result differs between runs.
    Observation,
    /// The prelude cannot contain the call.
    End,
}

/// The open files of a process: each descriptor with its name and its description in `/proc`.
type OpenFiles = Vec<(RawFd, Option<PathBuf>, Option<String>)>;

fn open_files(pid: Pid) -> OpenFiles {
    let descriptors = numbered_entries(&format!("/proc/{pid}/fd")).into_iter();
    let describe = |descriptor: RawFd| {
        let name = fs::read_link(descriptor_link(pid, descriptor));
        let details = fs::read_to_string(format!("/proc/{pid}/fdinfo/{descriptor}"));
        (descriptor, name.ok(), details.ok())
    };
    descriptors.map(|each| describe(each.as_raw())).collect()
}

/// A prelude so far.
#[derive(Debug)]
pub(in crate::platform) struct Progress {
    goal: Prelude,
    /// The socket through which forks get their descriptors. Its peer is [`PRELUDE_DESCRIPTOR`].
    channel: UnixDatagram,
    /// The clocks and the open files at the first point.
    first_point: Option<(Clock, OpenFiles)>,
    points: u32,
    observations: u32,
    /// How many of the observations since the latest point have read the wall clock, and how many a file.
    clock_readings: u32,
    file_readings: u32,
    /// The position in the program's random numbers of the first draw that a fork repeats.
    first_draw: Option<u128>,
    /// The number of ignored clock readings since the first one that a fork repeats, if there is such a one.
    late_readings: Option<u32>,
}

/// A program that is frozen at the end of its prelude.
#[derive(Debug)]
pub(in crate::platform) struct Frozen {
    process: Injector,
    progress: Progress,
    directory: PathBuf,
    requests: Sender<ForkRequest>,
}

/// The part that a program has in a prelude, after its [`Role`] has ended.
#[derive(Debug, Default)]
pub(in crate::platform) enum Sequel {
    #[default]
    None,
    /// The number of the last point at which the program could have been frozen.
    Length(u32),
    /// The program is a fork that has yet to learn so.
    Forked(Remainder),
    /// The program is a fork that repeats its observations.
    Repairing(Remainder),
}

/// What a prelude has used up besides the observations that a fork repeats.
#[derive(Clone, Copy, Debug)]
pub(in crate::platform) struct Remainder {
    /// The position at which the random numbers continue.
    position: u128,
    /// The number of further readings, each of which advances the wall clock.
    clock_readings: u32,
}

/// Returns whether a process loses the capabilities for entering a view when it loads a program.
fn needs_capabilities(config: &Config) -> bool {
    !geteuid().is_root() && config.view.as_ref().is_some_and(|view| view.has_overlay())
}

fn skip_readings(clock: &mut Clock, tid: Pid, count: u32) {
    for _ in 0..count {
        clock.read_wall(tid);
    }
}

impl State {
    /// Prepares `command` for [`Config::prelude`], after it has been made to enter its view.
    pub(in crate::platform) fn prepare_prelude(&mut self, command: &mut Command) -> io::Result<()> {
        let Some(goal) = self.config.prelude else {
            return Ok(());
        };
        let (channel, peer) = UnixDatagram::pair()?;
        sys::inherit_descriptor(command, peer.into(), PRELUDE_DESCRIPTOR);
        if needs_capabilities(&self.config) {
            sys::keep_joining_on_exec(command);
        }
        self.role = Role::Prelude(Box::new(Progress {
            goal,
            channel,
            first_point: None,
            points: 0,
            observations: 0,
            clock_readings: 0,
            file_readings: 0,
            first_draw: None,
            late_readings: None,
        }));
        Ok(())
    }

    /// Kills the program if it is in its prelude, because it has done something that ends one.
    pub(in crate::platform) fn end_prelude(&mut self) {
        if matches!(self.role, Role::Prelude(_)) {
            self.kill();
        }
    }

    /// Notes what a call means for a prelude. Returns `None` if the call is to be handled as usual.
    pub(in crate::platform) fn watch_prelude(&mut self, call: &Call) -> Option<Answer> {
        let is_point = call.number == libc::SYS_getpgid && call.args[0] as i32 >= POINT;
        let Role::Prelude(progress) = &self.role else {
            return is_point.then(|| self.answer_fork(call.tid)).flatten();
        };
        let is_leader = call.tid == self.processes[0];
        let answer = if is_point && is_leader {
            self.reach_point(call.tid, (call.args[0] as i32 - POINT) as u32)
        } else {
            match self.effect(call, is_leader, progress.first_point.is_some()) {
                Effect::None => return None,
                Effect::Observation if is_leader && self.count_observation(call) => return None,
                Effect::Observation | Effect::End => None,
            }
        };
        answer.or_else(|| {
            self.end_prelude();
            Some(Answer::Return(0))
        })
    }

    /// Judges a call. Until the runtime `has_started`, it or a launcher may look at its surroundings.
    fn effect(&self, call: &Call, is_leader: bool, has_started: bool) -> Effect {
        let observation = if has_started {
            Effect::Observation
        } else {
            Effect::None
        };
        match call.number {
            // The secrets of allocators and hash tables are drawn without blocking, unlike an ID.
            libc::SYS_getrandom if call.args[2] as u32 != libc::GRND_NONBLOCK => {
                Effect::Observation
            }
            libc::SYS_getrandom if !is_leader && call.args[1] == LIBC_SECRET_BYTES => Effect::None,
            libc::SYS_getrandom | libc::SYS_gettid | libc::SYS_getpid | libc::SYS_getppid => {
                observation
            }
            _ if reads_wall_clock(call) => observation,
            libc::SYS_read => match fs::read_link(call.file_link()) {
                Ok(path) if path.starts_with("/dev") && path != *"/dev/null" => Effect::End,
                Ok(path) if path.starts_with("/proc") && is_leader => observation,
                _ => Effect::None,
            },
            libc::SYS_clock_gettime | libc::SYS_wait4 | libc::SYS_waitid => Effect::None,
            libc::SYS_prlimit64 | libc::SYS_sched_getaffinity | libc::SYS_socket => Effect::None,
            number if files::is_change(number) && self.may_change_view(call) => Effect::End,
            number if files::is_change(number) || redirect::is_lookup(number) => Effect::None,
            number if TAKES_PID.contains(&number) => observation,
            crate::platform::arch::calls::SYS_getpgrp => observation,
            _ => Effect::End,
        }
    }

    /// Counts an observation. Returns whether the program may yet be able to repair all of them.
    fn count_observation(&mut self, call: &Call) -> bool {
        let position = self.thread(call.tid).random.get_word_pos();
        let Role::Prelude(progress) = &mut self.role else {
            return false;
        };
        if call.number == libc::SYS_getrandom {
            progress.first_draw.get_or_insert(position);
        }
        progress.clock_readings += u32::from(reads_wall_clock(call));
        progress.file_readings += u32::from(call.number == libc::SYS_read);
        progress.observations += 1;
        progress.observations <= OBSERVATIONS_MAX
    }

    /// Answers a point, or returns `None` if the prelude has ended before it.
    fn reach_point(&mut self, tid: Pid, argument: u32) -> Option<Answer> {
        let Role::Prelude(progress) = &mut self.role else {
            return None;
        };
        let clock_readings = std::mem::take(&mut progress.clock_readings);
        let file_readings = std::mem::take(&mut progress.file_readings);
        if argument & HAS_ONLY_LOOKED != 0
            && let Some((clock, _)) = &mut progress.first_point
        {
            progress.observations -= clock_readings + file_readings;
            // A fork does not repeat these readings, but they advance its clock.
            match &mut progress.late_readings {
                Some(late) => *late += clock_readings,
                None => skip_readings(clock, tid, clock_readings),
            }
        } else if clock_readings > 0 {
            progress.late_readings.get_or_insert(0);
        }
        if argument & !HAS_ONLY_LOOKED != progress.observations {
            return None;
        }
        let Some((_, files)) = &progress.first_point else {
            progress.first_point = Some((self.clock.clone(), open_files(tid)));
            return Some(Answer::Return(0));
        };
        progress.points += 1;
        let can_freeze = || self.threads.len() == 1 && open_files(tid) == *files;
        match progress.goal {
            Prelude::FreezeAt(point) if point == progress.points => {
                return can_freeze().then_some(Answer::Freeze);
            }
            Prelude::Measure if can_freeze() => self.sequel = Sequel::Length(progress.points),
            Prelude::Measure | Prelude::FreezeAt(_) => {}
        }
        Some(Answer::Return(0))
    }

    /// Freezes the program at a point, or else kills it.
    pub(super) fn freeze_prelude(&mut self, tid: Pid, progress: Progress) -> nix::Result<()> {
        let freeze = || {
            let mut process = Injector::before_call(tid)?;
            self.check_process(&mut process)?;
            let directory = fs::read_link(format!("/proc/{tid}/cwd")).map_err(errno)?;
            Ok((process, directory))
        };
        let (process, directory) = freeze().inspect_err(|_| self.kill())?;
        let (forker, requests) = Forker::new(process.clone());
        self.forker = Some(forker);
        self.role = Role::Frozen(Box::new(Frozen {
            process,
            progress,
            directory,
            requests,
        }));
        Ok(())
    }

    /// Answers the two points of a fork.
    fn answer_fork(&mut self, tid: Pid) -> Option<Answer> {
        match self.sequel {
            Sequel::Forked(remainder) => {
                self.sequel = Sequel::Repairing(remainder);
                Some(Answer::Return(1))
            }
            Sequel::Repairing(remainder) => {
                self.sequel = Sequel::None;
                self.thread(tid).random.set_word_pos(remainder.position);
                skip_readings(&mut self.clock, tid, remainder.clock_readings);
                Some(Answer::Return(0))
            }
            Sequel::None | Sequel::Length(_) => None,
        }
    }

    /// Makes the `frozen` program fork, and returns the state that a real start with `config` would have.
    fn fork_prelude(&self, frozen: &Frozen, config: Config) -> nix::Result<State> {
        let environment = config.environment.ok_or(Errno::EINVAL)?;
        let (first_clock, _) = frozen.progress.first_point.as_ref().ok_or(Errno::EINVAL)?;
        let pid = request_fork(&frozen.requests)?;
        let mut fork = self.for_fork(pid, config);
        let monotonic = std::mem::take(&mut fork.clock.monotonic);
        fork.clock = first_clock.for_fork(self.processes[0], pid);
        fork.clock.monotonic = monotonic;
        fork.clock.replace_wall(environment.wall_micros);
        let random = &mut fork.thread(pid).random;
        let position = random.get_word_pos();
        *random = ChaCha8Rng::seed_from_u64(environment.seed);
        random.set_word_pos(frozen.progress.first_draw.unwrap_or(position));
        fork.sequel = Sequel::Forked(Remainder {
            position,
            clock_readings: frozen.progress.late_readings.unwrap_or(0),
        });
        Ok(fork)
    }

    /// Like [`begin_copy`](Self::begin_copy), for a fork. Its channel holds a descriptor for each of
    /// `targets`, followed by the `namespaces` of its view.
    fn begin_fork(
        &mut self,
        prelude: &Injector,
        directory: &Path,
        targets: &[RawFd],
        namespaces: usize,
    ) -> nix::Result<()> {
        let pid = self.processes[0];
        let mut process = prelude.seize_fork(pid)?;
        let received = receive_descriptors(&mut process, targets.len() + namespaces)?;
        for (at, &descriptor) in received.iter().enumerate() {
            match targets.get(at) {
                Some(&target) => process.call(libc::SYS_dup3, &[descriptor as u64, target as u64]),
                None => process.call(libc::SYS_setns, &[descriptor as u64]),
            }?;
            process.close(descriptor)?;
        }
        if namespaces > 0 {
            let path = process.put(&[directory.as_os_str().as_bytes(), b"\0"].concat())?;
            process.call(libc::SYS_chdir, &[path])?;
        }
        if needs_capabilities(&self.config) {
            let mut nothing = [0; CAPABILITY_BYTES];
            nothing[..4].copy_from_slice(&CAPABILITY_VERSION.to_ne_bytes());
            let header = process.put(&nothing)?;
            process.call(libc::SYS_capset, &[header, header + 8])?;
        }
        self.separate(&mut process)?;
        process.finish()?;
        self.resume(pid, 0);
        Ok(())
    }
}

/// Makes a process read a message with `count` descriptors from its channel, and returns their numbers.
fn receive_descriptors(process: &mut Injector, count: usize) -> nix::Result<Vec<RawFd>> {
    const HEADER_BYTES: usize = size_of::<libc::msghdr>();
    const DATA_OFFSET: usize = HEADER_BYTES + size_of::<libc::cmsghdr>();
    let length = DATA_OFFSET + count * size_of::<RawFd>();
    let address = process.put(&vec![0; length])?;
    // `msg_control` is followed by `msg_controllen`.
    let control = [
        address + HEADER_BYTES as u64,
        (length - HEADER_BYTES) as u64,
    ];
    let field = address + std::mem::offset_of!(libc::msghdr, msg_control) as u64;
    let memory = process.memory();
    memory.write(field, control.map(u64::to_ne_bytes).as_flattened())?;
    let flags = libc::MSG_DONTWAIT as u64;
    process.call(
        libc::SYS_recvmsg,
        &[PRELUDE_DESCRIPTOR as u64, address, flags],
    )?;
    if memory.read_word(control[0])? != control[1] {
        return Err(Errno::EMFILE);
    }
    let offsets = (DATA_OFFSET..length).step_by(size_of::<RawFd>());
    let read = |offset| {
        memory
            .read(address + offset as u64)
            .map(RawFd::from_ne_bytes)
    };
    offsets.map(read).collect()
}

impl Supervisor {
    /// Returns the result of [`Prelude::Measure`], once the program has ended. It is `None` if the
    /// program cannot be frozen at any point.
    pub fn prelude_length(&self) -> Option<u32> {
        match lock(&self.state).sequel {
            Sequel::Length(points) => Some(points),
            _ => None,
        }
    }

    /// Starts a fork of a program that is [frozen](Self::is_frozen) by [`Prelude::FreezeAt`], in a new
    /// process group. Any number of forks may run at once. Drop them before this program.
    ///
    /// The fork has the settings of `config`, which must have virtual time, a view and no SQLite database,
    /// like those of this program. Each of `descriptors` replaces the open file with its number.
    ///
    /// # Errors
    /// Fails if the program is not frozen or has been killed, or if the system is out of resources. The
    /// program must not be forked again after a failure.
    pub fn fork(
        &self,
        config: Config,
        descriptors: &[(RawFd, BorrowedFd<'_>)],
    ) -> io::Result<Supervisor> {
        // The lock keeps the messages for different forks apart.
        let state = lock(&self.state);
        let (Role::Frozen(frozen), Some(view)) = (&state.role, config.view.clone()) else {
            return Err(Errno::EINVAL.into());
        };
        // All views have the same user namespace, or else the same Landlock rules.
        let namespaces = view.entrance().split_off(1);
        let files = descriptors.iter().map(|(_, file)| file).chain(&namespaces);
        let files = Vec::from_iter(files.map(AsRawFd::as_raw_fd));
        let channel = frozen.progress.channel.as_raw_fd();
        let rights = [ControlMessage::ScmRights(&files)];
        sendmsg::<()>(
            channel,
            &[IoSlice::new(&[0])],
            &rights,
            MsgFlags::MSG_DONTWAIT,
            None,
        )?;
        let targets = Vec::from_iter(descriptors.iter().map(|(target, _)| *target));
        let count = namespaces.len();
        let fork = state.fork_prelude(frozen, config)?;
        let prelude = frozen.process.clone();
        let directory = frozen.directory.clone();
        Supervisor::take_over(fork, move |fork| {
            fork.begin_fork(&prelude, &directory, &targets, count)
        })
    }
}
