//! Starts a closure of this executable in a new process, in place of `main`.
//!
//! The command line of such a process is `EXECUTABLE --rowlock-client OFFSET@BUILD VALUE`. A
//! constructor, which runs before `main`, recognizes the option and calls the function at `OFFSET` from
//! itself with `VALUE`. If the constructor were missing, the test harness would refuse the unknown
//! option, so a test can never start itself recursively.

#![allow(unsafe_code)]

/// The main function of a process, which gets the `VALUE` of its command line, and returns its exit
/// status.
type Main = fn(&str) -> i32;

/// Returns the command line of a process that calls `main` with `value`, and exits with the status
/// that it returns. An error explains why no such process can be started.
pub(crate) fn command_line<F>(main: F, value: String) -> Result<Vec<String>, String>
where
    F: FnOnce(&str) -> i32,
{
    const {
        assert!(
            size_of::<F>() == 0 && !std::mem::needs_drop::<F>(),
            "this closure runs in a process of its own, so it cannot capture variables or be a \
             function pointer; pass a value with `client_with`, and record the calls of a mock with \
             `rowlock::report`"
        );
    }
    let _ = main;
    let recreated: Main = |value| {
        // SAFETY: The process that made this command line had a value of `F`, so the type is
        // inhabited. It has no bytes and no destructor, so that value and this one are the same.
        let main: F = unsafe { std::mem::zeroed() };
        main(value)
    };
    platform::command_line(recreated, value)
}

#[cfg(not(all(target_os = "linux", not(miri))))]
mod platform {
    pub(super) fn command_line(_: super::Main, _: String) -> Result<Vec<String>, String> {
        Err(
            "Rowlock can run a closure as a separate process only on Linux; run the tests in a Linux \
             container, as Rowlock's guide docs/install.md shows"
                .to_owned(),
        )
    }
}

#[cfg(all(target_os = "linux", not(miri)))]
mod platform {
    use std::ffi::{c_char, c_int};
    use std::os::unix::fs::MetadataExt;

    use super::Main;

    const OPTION: &str = "--rowlock-client";

    /// The exit status of a process that refuses its command line.
    const REFUSED: i32 = 2;

    /// The type of a function in `.init_array`. glibc passes it `argc`, `argv` and `envp`, but musl
    /// passes nothing. So [`intercept`] only forwards these three values to other constructors, and
    /// reads the command line from `/proc`.
    type Constructor = unsafe extern "C" fn(c_int, *const *const c_char, *const *const c_char);

    // SAFETY: The section is an array of constructors, and this is one.
    #[unsafe(link_section = ".init_array")]
    #[used]
    static CONSTRUCTOR: Constructor = intercept;

    // SAFETY: The linker defines this symbol at the end of the section. Only its address is used.
    unsafe extern "C" {
        static __init_array_end: [Constructor; 0];
    }

    /// Returns the address to which the function offsets on the command line are relative. It is
    /// inside the executable, so the offsets stay valid wherever that is loaded.
    fn origin() -> usize {
        (&raw const CONSTRUCTOR).expose_provenance()
    }

    /// Identifies the file that this process is executing, even if it has been replaced since.
    fn build() -> std::io::Result<String> {
        let file = std::fs::metadata("/proc/self/exe")?;
        Ok(format!(
            "{:x}.{:x}.{:x}",
            file.size(),
            file.mtime(),
            file.mtime_nsec()
        ))
    }

    pub(super) fn command_line(main: Main, value: String) -> Result<Vec<String>, String> {
        let unknown = |error| format!("cannot find the executable of this test: {error}");
        let executable = std::env::current_exe().map_err(unknown)?;
        if !executable.exists() {
            return Err("the executable of this test has been rebuilt; run the test again".into());
        }
        let executable = executable.into_os_string().into_string();
        let executable = executable.map_err(|path| format!("the path {path:?} is not UTF-8"))?;
        let offset = (main as *const ())
            .expose_provenance()
            .wrapping_sub(origin());
        let function = format!("{}@{}", offset.cast_signed(), build().map_err(unknown)?);
        Ok(vec![executable, OPTION.to_owned(), function, value])
    }

    /// Runs before `main`. If the command line asks for a closure, runs that closure and exits.
    /// Otherwise it returns, and the program starts normally.
    unsafe extern "C" fn intercept(
        argc: c_int,
        argv: *const *const c_char,
        envp: *const *const c_char,
    ) {
        let bytes = std::fs::read("/proc/self/cmdline").unwrap_or_default();
        let line = String::from_utf8_lossy(&bytes);
        let [_, OPTION, function, value] = Vec::from_iter(line.split_terminator('\0'))[..] else {
            return;
        };
        let address = address(function).unwrap_or_else(|reason| {
            eprintln!("rowlock: cannot start a closure, because {reason}");
            std::process::exit(REFUSED)
        });
        // Crates such as `inventory` rely on their own constructors, and some come after this one.
        let end = (&raw const __init_array_end).addr();
        for slot in (origin()..end).step_by(size_of::<Constructor>()).skip(1) {
            let slot = std::ptr::with_exposed_provenance::<Constructor>(slot);
            // SAFETY: The slot is in the array of constructors. They are called once, in order and
            // with the same arguments, as the C library would do if this function returned.
            unsafe { slot.read_volatile()(argc, argv, envp) };
        }
        // SAFETY: Ignoring a signal installs no handler. Rust does the same before `main`, so that a
        // write to a closed connection returns an error instead of ending the process.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
        let main = std::ptr::with_exposed_provenance::<()>(address);
        // SAFETY: `command_line` has computed the offset from a `Main` of this very file. Whoever
        // forges an offset gains nothing, since the process has only their own privileges.
        let main = unsafe { std::mem::transmute::<*const (), Main>(main) };
        std::process::exit(main(value))
    }

    /// Returns the address of the function that `OFFSET@BUILD` names, or why it must not be called.
    fn address(function: &str) -> Result<usize, &'static str> {
        // SAFETY: `getauxval` has no preconditions.
        if unsafe { libc::getauxval(libc::AT_SECURE) } != 0 {
            return Err("the executable has more privileges than its caller, as with setuid");
        }
        let invalid = "the command line is not one that Rowlock has made";
        let (offset, expected_build) = function.split_once('@').ok_or(invalid)?;
        let offset: isize = offset.parse().map_err(|_| invalid)?;
        if !build().is_ok_and(|build| build == expected_build) {
            return Err(
                "the executable has been rebuilt since the check began; run the test again",
            );
        }
        Ok(origin().wrapping_add_signed(offset))
    }
}
