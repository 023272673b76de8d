//! The operations for which neither the standard library nor `nix` has a safe interface.
//!
//! Two invariants cover them. Code that runs between `fork` and `exec` makes only system calls: it
//! does not allocate or take a lock, which another thread may have held at the `fork`. And a raw
//! system call gets only integers, or pointers to local variables that outlive the call. The
//! exceptions are `in_helper_process` and `SharedWords`, whose comments explain why they are sound.

#![expect(unsafe_code, reason = "see the module documentation")]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::libc;

/// Makes `descriptor` available under the number `target` in the process that `command` starts.
pub fn inherit_descriptor(command: &mut Command, descriptor: OwnedFd, target: RawFd) {
    let duplicate = move || -> io::Result<()> {
        // SAFETY: Both calls take integers. The child executes a program next, so nothing uses the
        // descriptor that `target` replaces.
        unsafe {
            Errno::result(libc::dup2(descriptor.as_raw_fd(), target))?;
            // `dup2` leaves the close-on-exec flag set if the numbers are equal.
            Errno::result(libc::fcntl(target, libc::F_SETFD, 0))?;
        }
        Ok(())
    };
    // SAFETY: The closure makes only system calls.
    unsafe { command.pre_exec(duplicate) };
}

/// Returns the soft and the hard limit on the open files of this process.
pub(crate) fn descriptor_limit() -> nix::Result<libc::rlimit> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` outlives the call.
    Errno::result(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) })?;
    Ok(limit)
}

pub(crate) fn set_descriptor_limit(limit: libc::rlimit) -> nix::Result<()> {
    // SAFETY: `limit` outlives the call.
    Errno::result(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }).map(drop)
}

/// Sets the limit on the open files of the process that `command` starts.
pub(crate) fn limit_descriptors_on_exec(command: &mut Command, limit: libc::rlimit) {
    // SAFETY: The closure makes only a system call.
    unsafe { command.pre_exec(move || Ok(set_descriptor_limit(limit)?)) };
}

#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64"),
    not(feature = "disabled")
))]
pub(crate) use linux::*;

#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64"),
    not(feature = "disabled")
))]
mod linux {
    use std::ffi::{CStr, CString};
    use std::fs::{self, File};
    use std::io;
    use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
    use std::os::unix::process::CommandExt;
    use std::panic::{self, AssertUnwindSafe};
    use std::path::Path;
    use std::process::Command;
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;
    use std::{ptr, thread};

    use nix::NixPath;
    use nix::errno::Errno;
    use nix::libc;
    use nix::sched::{self, CloneFlags};
    use nix::sys::personality::{self, Persona};
    use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, SigmaskHow, Signal, sigaction};
    use nix::sys::wait::{WaitPidFlag, waitpid};
    use nix::sys::{prctl, ptrace};
    use nix::unistd::{self, Pid};
    use seccompiler::BpfProgram;

    /// `_IOW('T', 0, __u64)` in `linux/timerfd.h`.
    const TFD_IOC_SET_TICKS: libc::Ioctl = 0x4008_5400;

    /// How long to wait for the kernel's timer interrupt to wake the reader of a timerfd, after
    /// that timerfd has been set to expire at once.
    const INTERRUPT_DELAY: Duration = Duration::from_millis(2);

    /// The signal that wakes a tracer. It is ignored by default, so a stray one does no harm.
    const WAKEUP: Signal = Signal::SIGURG;

    /// The size of the stack of a helper process.
    const HELPER_STACK_BYTES: usize = 1 << 20;

    /// Makes the descriptors that the process of `command` would inherit from this one lead to
    /// `/dev/null`, apart from the standard ones.
    pub(crate) fn disable_inherited_descriptors(command: &mut Command) -> io::Result<()> {
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let names = fs::read_dir("/proc/self/fd")?
            .flatten()
            .map(|entry| entry.file_name());
        let numbers = names.filter_map(|name| name.to_str()?.parse::<RawFd>().ok());
        let numbers = Vec::from_iter(numbers.filter(|number| *number > libc::STDERR_FILENO));
        let disable = move || -> io::Result<()> {
            for &number in &numbers {
                // SAFETY: Both calls take integers. The child executes a program next, and until then
                // uses only descriptors that are closed on exec.
                unsafe {
                    if libc::fcntl(number, libc::F_GETFD) == 0 {
                        Errno::result(libc::dup2(null.as_raw_fd(), number))?;
                    }
                }
            }
            Ok(())
        };
        // SAFETY: The closure makes only system calls.
        unsafe { command.pre_exec(disable) };
        Ok(())
    }

    /// Makes the process that `command` starts the first member of a new user namespace.
    pub(crate) fn unshare_user_on_exec(command: &mut Command) {
        let unshare = || Ok(sched::unshare(CloneFlags::CLONE_NEWUSER)?);
        // SAFETY: The closure makes only a system call.
        unsafe { command.pre_exec(unshare) };
    }

    /// Makes the process that `command` starts join namespaces, and then enter a directory there.
    pub(crate) fn join_on_exec(
        command: &mut Command,
        namespaces: Vec<OwnedFd>,
        directory: CString,
    ) {
        let join = move || -> io::Result<()> {
            for namespace in &namespaces {
                sched::setns(namespace, CloneFlags::empty())?;
            }
            Ok(unistd::chdir(directory.as_c_str())?)
        };
        // SAFETY: The closure makes only system calls.
        unsafe { command.pre_exec(join) };
    }

    /// Lets the process that `command` starts keep the capabilities for joining the other namespaces of
    /// its user namespace. It must have been made to [join](join_on_exec) that one.
    pub(crate) fn keep_joining_on_exec(command: &mut Command) {
        use rustix::thread::{self, CapabilitySet};
        let keep = || -> io::Result<()> {
            let mut sets = thread::capabilities(None)?;
            sets.inheritable = CapabilitySet::SYS_ADMIN | CapabilitySet::SYS_CHROOT;
            thread::set_capabilities(None, sets)?;
            for capability in sets.inheritable {
                thread::configure_capability_in_ambient_set(capability, true)?;
            }
            Ok(())
        };
        // SAFETY: The closure makes only system calls.
        unsafe { command.pre_exec(keep) };
    }

    /// Makes the process that `command` starts enforce a Landlock ruleset on itself.
    pub(crate) fn restrict_on_exec(command: &mut Command, ruleset: OwnedFd) {
        let restrict = move || -> io::Result<()> {
            prctl::set_no_new_privs()?;
            let number = libc::SYS_landlock_restrict_self;
            // SAFETY: The call takes integers.
            Errno::result(unsafe { libc::syscall(number, ruleset.as_raw_fd(), 0) })?;
            Ok(())
        };
        // SAFETY: The closure makes only system calls.
        unsafe { command.pre_exec(restrict) };
    }

    /// Calls `body` in a process that shares the memory and the descriptors of this one. Unlike a
    /// thread, it can change its user and mount namespaces.
    pub(crate) fn in_helper_process<T>(body: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut body = Some(body);
        let mut outcome = None;
        let call = Box::new(|| {
            outcome = body
                .take()
                .map(|body| panic::catch_unwind(AssertUnwindSafe(body)));
            0
        });
        let mut stack = vec![0; HELPER_STACK_BYTES];
        let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK | CloneFlags::CLONE_FILES;
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        // SAFETY: `CLONE_VFORK` suspends this thread until the helper has exited, so the helper takes
        // its place, with its thread-local variables and its borrows. To other threads it is a thread
        // like any other, since it shares their memory and locks. It runs no signal handler, no panic
        // leaves the closure, and the callers do not recurse.
        let helper = unsafe { sched::clone(call, &mut stack, flags, None) };
        let reaped = helper.and_then(|pid| waitpid(pid, Some(WaitPidFlag::__WALL)));
        mask.thread_set_mask()?;
        reaped?;
        let outcome = outcome.ok_or_else(|| {
            io::Error::other("the process that mounts the file systems was killed")
        })?;
        outcome.unwrap_or_else(|panic| panic::resume_unwind(panic))
    }

    /// Makes the mount at `path` and all mounts below it read-only; see mount_setattr(2).
    pub(crate) fn make_mounts_read_only(path: &Path) -> nix::Result<()> {
        set_mount_attributes(path, libc::AT_RECURSIVE, libc::MOUNT_ATTR_RDONLY, 0)
    }

    /// Makes only the mount at `path` writable.
    pub(crate) fn make_mount_writable(path: &Path) -> nix::Result<()> {
        set_mount_attributes(path, 0, 0, libc::MOUNT_ATTR_RDONLY)
    }

    fn set_mount_attributes(path: &Path, flags: i32, set: u64, clear: u64) -> nix::Result<()> {
        // The fields of `struct mount_attr`.
        let attributes = [set, clear, 0, 0];
        let size = size_of_val(&attributes);
        let number = libc::SYS_mount_setattr;
        // SAFETY: The path is terminated, and it and the attributes outlive the call.
        let call = |path: &CStr| unsafe {
            libc::syscall(
                number,
                libc::AT_FDCWD,
                path.as_ptr(),
                flags,
                &attributes,
                size,
            )
        };
        Errno::result(path.with_nix_path(call)?).map(drop)
    }

    /// Returns a bind mount of `path` that is not attached anywhere; see open_tree(2).
    pub(crate) fn clone_mount(path: &Path) -> nix::Result<OwnedFd> {
        let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
        // SAFETY: The path is terminated and outlives the call.
        let call = |path: &CStr| unsafe {
            libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags)
        };
        let descriptor = Errno::result(path.with_nix_path(call)?)?;
        // SAFETY: The call has returned a new descriptor.
        Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) })
    }

    /// Attaches the result of [`clone_mount`] at `path`; see move_mount(2).
    pub(crate) fn attach_mount(mount: BorrowedFd<'_>, path: &Path) -> nix::Result<()> {
        let number = libc::SYS_move_mount;
        let flags = libc::MOVE_MOUNT_F_EMPTY_PATH;
        let source = mount.as_raw_fd();
        // SAFETY: Both strings are terminated and outlive the call.
        let call = |path: &CStr| unsafe {
            libc::syscall(
                number,
                source,
                c"".as_ptr(),
                libc::AT_FDCWD,
                path.as_ptr(),
                flags,
            )
        };
        Errno::result(path.with_nix_path(call)?).map(drop)
    }

    /// Makes the process that `command` starts a tracee of the starting thread, under `filter`.
    pub(crate) fn trace_on_exec(command: &mut Command, filter: BpfProgram) {
        let prepare = move || -> io::Result<()> {
            // Until `PTRACE_O_EXITKILL` is set, this makes sure that the child dies with its
            // tracer.
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            // Ignore a failure. Some containers forbid turning off address randomization, and the
            // behavior of few programs depends on their memory addresses.
            let _ = personality::set(Persona::ADDR_NO_RANDOMIZE);
            ptrace::traceme()?;
            seccompiler::apply_filter(&filter).map_err(|_| io::Error::last_os_error())
        };
        // SAFETY: The closure makes only system calls. The filter was compiled beforehand, and
        // none of the errors allocates.
        unsafe { command.pre_exec(prepare) };
    }

    /// Waits for a tracee of the calling thread to stop or exit, and returns its ID and its raw
    /// wait status. The `waitpid` of `nix` cannot represent a stop for a real-time signal, and
    /// would lose it. Returns `None` if the wait is interrupted, or would block without `may_block`.
    pub(crate) fn wait_for_tracee(may_block: bool) -> nix::Result<Option<(Pid, i32)>> {
        let mut status = 0;
        let options = libc::__WALL | libc::__WNOTHREAD | if may_block { 0 } else { libc::WNOHANG };
        // SAFETY: `status` outlives the call.
        match Errno::result(unsafe { libc::waitpid(-1, &mut status, options) }) {
            Ok(0) | Err(Errno::EINTR) => Ok(None),
            tid => Ok(Some((Pid::from_raw(tid?), status))),
        }
    }

    /// Returns whether a signal is pending for a stopped tracee or its process, even a blocked one,
    /// or that cannot be ruled out.
    pub(crate) fn has_pending_signal(tid: Pid) -> bool {
        /// `struct ptrace_peeksiginfo_args` and its flag in `linux/ptrace.h`, which musl lacks.
        #[repr(C)]
        struct PeekRange {
            off: u64,
            flags: u32,
            nr: i32,
        }
        const PEEKSIGINFO_SHARED: u32 = 1;
        [0, PEEKSIGINFO_SHARED].into_iter().any(|flags| {
            let range = PeekRange {
                off: 0,
                flags,
                nr: 1,
            };
            let mut info = std::mem::MaybeUninit::<libc::siginfo_t>::uninit();
            let request = libc::PTRACE_PEEKSIGINFO;
            // SAFETY: The request reads `range` and writes at most one `siginfo_t` to `info`, which both
            // outlive the call.
            unsafe { libc::ptrace(request, tid.as_raw(), &raw const range, info.as_mut_ptr()) != 0 }
        })
    }

    /// Waits for one tracee to stop, and returns the signal of the stop, with any ptrace event in
    /// the second byte. Fails with `ESRCH` if the tracee has ended instead, and leaves the report of
    /// that end to [`wait_for_tracee`].
    pub(crate) fn wait_for_stop(tid: Pid) -> nix::Result<i32> {
        crate::Cost::Stop.count();
        let options = libc::WEXITED | libc::WSTOPPED | libc::WNOWAIT | libc::__WALL;
        loop {
            // SAFETY: `siginfo_t` consists of integers, for which zeros are valid, and `info`
            // outlives the call.
            let (result, code, status) = unsafe {
                let mut info: libc::siginfo_t = std::mem::zeroed();
                let result = libc::waitid(libc::P_PID, tid.as_raw() as u32, &mut info, options);
                (Errno::result(result), info.si_code, info.si_status())
            };
            match result {
                Err(Errno::EINTR) => {}
                Ok(_) if code == libc::CLD_TRAPPED => return Ok(status),
                _ => return Err(Errno::ESRCH),
            }
        }
    }

    /// Lets [`wake_tracer`] interrupt the calling thread.
    pub(crate) fn accept_wakeups() {
        extern "C" fn do_nothing(_: libc::c_int) {}
        let handler = SigHandler::Handler(do_nothing);
        let action = SigAction::new(handler, SaFlags::empty(), SigSet::empty());
        // SAFETY: The handler does nothing, and the previous one is not used.
        let _ = unsafe { sigaction(WAKEUP, &action) };
        let _ = SigSet::from(WAKEUP).thread_unblock();
    }

    /// Interrupts [`wait_for_tracee`] on a thread of this process.
    pub(crate) fn wake_tracer(tid: Pid) {
        signal_thread(Pid::this(), tid, WAKEUP as libc::c_int);
    }

    /// The details of a signal for a tracee.
    #[derive(Debug)]
    pub(crate) struct SignalInfo(pub(crate) libc::siginfo_t);

    // SAFETY: Its pointers are addresses in the tracee, which this process never dereferences.
    unsafe impl Send for SignalInfo {}

    /// Sends a signal, which may be a real-time signal, to one thread.
    pub(crate) fn signal_thread(process: Pid, tid: Pid, signal: i32) {
        // SAFETY: The call takes integers.
        unsafe { libc::syscall(libc::SYS_tgkill, process.as_raw(), tid.as_raw(), signal) };
    }

    /// Resumes a tracee with a signal, which may be a real-time signal or 0.
    pub(crate) fn resume(tid: Pid, stops_at_exit: bool, signal: i32) {
        let request = if stops_at_exit {
            libc::PTRACE_SYSCALL
        } else {
            libc::PTRACE_CONT
        };
        // SAFETY: These requests take integers. They fail only if the tracee has been killed.
        unsafe { libc::ptrace(request, tid.as_raw(), 0_usize, signal as usize) };
    }

    /// Returns the number of the system call in which a tracee has stopped, or -1 if it is in none.
    #[cfg(target_arch = "aarch64")]
    pub(crate) fn current_call(tid: Pid) -> nix::Result<i32> {
        transfer_current_call(ptrace::Request::PTRACE_GETREGSET, tid, 0)
    }

    /// Changes the number of the system call in which a tracee has stopped.
    #[cfg(target_arch = "aarch64")]
    pub(crate) fn set_current_call(tid: Pid, number: i32) -> nix::Result<()> {
        transfer_current_call(ptrace::Request::PTRACE_SETREGSET, tid, number).map(drop)
    }

    #[cfg(target_arch = "aarch64")]
    fn transfer_current_call(
        request: ptrace::Request,
        tid: Pid,
        mut number: i32,
    ) -> nix::Result<i32> {
        /// The register set in `linux/elf.h` that consists of the number.
        const NT_ARM_SYSTEM_CALL: usize = 0x404;
        let mut buffer = libc::iovec {
            iov_base: (&raw mut number).cast(),
            iov_len: size_of::<i32>(),
        };
        // SAFETY: Both requests access only `buffer` and `number`, which outlive the call.
        let result = unsafe {
            libc::ptrace(
                request as _,
                tid.as_raw(),
                NT_ARM_SYSTEM_CALL,
                &raw mut buffer,
            )
        };
        Errno::result(result).map(|_| number)
    }

    /// Interrupts the system call of one thread with `SIGSTOP`, which cannot be blocked.
    pub(crate) fn interrupt(process: Pid, tid: Pid) {
        signal_thread(process, tid, libc::SIGSTOP);
    }

    /// The first `N` words of a file, in memory that is shared with other processes.
    #[derive(Debug)]
    pub(crate) struct SharedWords<const N: usize>(*mut libc::c_void);

    // SAFETY: The mapping belongs to this value, and is accessed only atomically.
    unsafe impl<const N: usize> Send for SharedWords<N> {}

    impl<const N: usize> SharedWords<N> {
        const BYTES: usize = size_of::<[AtomicU64; N]>();

        /// Maps a file that is open for writing. The file must keep a length of at least `N` words,
        /// or else an access ends this process with `SIGBUS`.
        pub(crate) fn map(file: &File) -> nix::Result<Self> {
            let protection = libc::PROT_READ | libc::PROT_WRITE;
            let file = file.as_raw_fd();
            // SAFETY: The kernel chooses the address, so no existing memory is replaced.
            let address = unsafe {
                libc::mmap(
                    ptr::null_mut(),
                    Self::BYTES,
                    protection,
                    libc::MAP_SHARED,
                    file,
                    0,
                )
            };
            Errno::result(address).map(SharedWords)
        }

        pub(crate) fn get(&self) -> &[AtomicU64; N] {
            // SAFETY: The memory is aligned, and stays mapped until `self` is dropped. Any bits are
            // a valid atomic integer, which other processes may change at any time.
            unsafe { &*self.0.cast() }
        }
    }

    impl<const N: usize> Drop for SharedWords<N> {
        fn drop(&mut self) {
            // SAFETY: No reference to the mapping outlives `self`.
            unsafe { libc::munmap(self.0, Self::BYTES) };
        }
    }

    /// Returns whether `process_vm_readv` or `process_vm_writev` succeeds for no bytes.
    pub(crate) fn permits_empty_transfer(number: i64) -> bool {
        let pid = libc::c_long::from(Pid::this().as_raw());
        let none = 0_usize;
        // SAFETY: Both lists of buffers are empty.
        unsafe { libc::syscall(number, pid, none, none, none, none, none) == 0 }
    }

    /// Returns whether the link in `/proc` for a descriptor leads to a UDP socket.
    pub(crate) fn is_udp_socket(link: &str) -> bool {
        let mut protocol = [0_u8; 32];
        let buffer = protocol.as_mut_ptr().cast();
        let size = protocol.len();
        let name = c"system.sockprotoname".as_ptr();
        // SAFETY: Both strings are terminated, and the buffer of that size outlives the call.
        let read = |link: &CStr| unsafe { libc::getxattr(link.as_ptr(), name, buffer, size) };
        link.with_nix_path(read).is_ok() && protocol.starts_with(b"UDP")
    }

    /// Duplicates a descriptor of another process.
    pub(crate) fn copy_descriptor(process: Pid, descriptor: RawFd) -> nix::Result<OwnedFd> {
        let own = |result: libc::c_long| {
            // SAFETY: Both callers pass the result of a call that returns a new descriptor.
            Errno::result(result).map(|fd| unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
        };
        // SAFETY: The call takes integers.
        let pidfd = own(unsafe { libc::syscall(libc::SYS_pidfd_open, process.as_raw(), 0) })?;
        let pidfd = pidfd.as_raw_fd();
        // SAFETY: The call takes integers.
        own(unsafe { libc::syscall(libc::SYS_pidfd_getfd, pidfd, descriptor, 0) })
    }

    /// Returns whether two descriptors, each with its process, certainly refer to the same open file. With
    /// `entry`, the second is an `epoll` instance, and stands for the file that was added to it under that
    /// number. See kcmp(2).
    pub(crate) fn is_same_file(
        first: (Pid, RawFd),
        second: (Pid, RawFd),
        entry: Option<RawFd>,
    ) -> bool {
        const KCMP_FILE: i32 = 0;
        const KCMP_EPOLL_TFD: i32 = 7;
        // The fields of `struct kcmp_epoll_slot`.
        let slot = [second.1, entry.unwrap_or_default(), 0];
        let (kind, index) = match entry {
            Some(_) => (KCMP_EPOLL_TFD, slot.as_ptr().expose_provenance()),
            None => (KCMP_FILE, second.1 as usize),
        };
        let pids = [first.0, second.0].map(Pid::as_raw);
        let descriptor = first.1 as usize;
        // SAFETY: The call takes integers, and only reads `slot`, which outlives it.
        unsafe { libc::syscall(libc::SYS_kcmp, pids[0], pids[1], kind, descriptor, index) == 0 }
    }

    /// Returns the beginning of the `tcp_info` of a socket, as the words that `linux/tcp.h` lays out. The
    /// C library's definition of that structure lacks the later fields.
    pub(crate) fn tcp_info(socket: &OwnedFd) -> nix::Result<[u32; 40]> {
        let mut words = [0_u32; 40];
        let mut size = size_of_val(&words) as libc::socklen_t;
        let buffer = words.as_mut_ptr().cast();
        let socket = socket.as_raw_fd();
        // SAFETY: The buffer has that size, and both outlive the call.
        let result = unsafe {
            libc::getsockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                buffer,
                &raw mut size,
            )
        };
        Errno::result(result).map(|_| words)
    }

    /// Makes a timerfd expire at once, or disarms it.
    pub(crate) fn set_timerfd(timer: &OwnedFd, expires: bool) -> nix::Result<()> {
        let ticks = 1_u64;
        // This wakes the reader before it returns, so the program cannot be mistaken for idle. A
        // kernel without `CONFIG_CHECKPOINT_RESTORE` lacks it.
        // SAFETY: `ticks` outlives the call, and the request only reads its 8 bytes.
        if expires && unsafe { libc::ioctl(timer.as_raw_fd(), TFD_IOC_SET_TICKS, &ticks) } == 0 {
            return Ok(());
        }
        let time = |tv_nsec| libc::timespec { tv_sec: 0, tv_nsec };
        let setting = libc::itimerspec {
            it_interval: time(0),
            it_value: time(expires.into()),
        };
        let timer = timer.as_raw_fd();
        let flags = libc::TFD_TIMER_ABSTIME;
        // SAFETY: `setting` outlives the call, and the old value may be null.
        Errno::result(unsafe { libc::timerfd_settime(timer, flags, &setting, ptr::null_mut()) })?;
        if expires {
            thread::sleep(INTERRUPT_DELAY);
        }
        Ok(())
    }
}
