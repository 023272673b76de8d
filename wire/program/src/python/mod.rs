//! The script `sitecustomize.py`, which a confined Python program loads at its start.
//!
//! It keeps the program from compiling its modules in every run. Bytecode that is written to a
//! private view of the files is discarded after the run. The variable `PYTHONPYCACHEPREFIX` therefore
//! sends it to a real temporary [directory](bytecode_directory). With that variable, however, Python
//! ignores the bytecode that pip has installed in `__pycache__`, and no setting makes it look in both
//! places. The script adds that second lookup, which only reads.
//!
//! If the program is to be [forked](crate::forks), the script also runs `prelude.py`.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use crate::watchdog;

/// The subdirectory of [`directory`] that contains `sitecustomize.py`.
const SCRIPT_DIRECTORY: &str = "rowlock-site";

/// The variable that names the [`bytecode_directory`].
pub(crate) const BYTECODE_VARIABLE: &str = "PYTHONPYCACHEPREFIX";

/// The length up to which Linux reads the `#!` line of a script.
const SHEBANG_BYTES_MAX: u64 = 256;

/// Returns a real directory for the script and for Python's bytecode cache, which lasts until this
/// process ends. Returns `None` if the directory cannot be created.
pub(crate) fn directory() -> Option<PathBuf> {
    static DIRECTORY: LazyLock<Option<TempDir>> = LazyLock::new(|| create_directory().ok());
    DIRECTORY
        .as_ref()
        .map(|directory| directory.path().to_owned())
}

/// Returns the value for `PYTHONPYCACHEPREFIX`, or `None` if `PYTHONDONTWRITEBYTECODE` is set.
pub(crate) fn bytecode_directory() -> Option<PathBuf> {
    let variable = env::var_os("PYTHONDONTWRITEBYTECODE");
    directory().filter(|_| variable.is_none_or(|value| value.is_empty()))
}

fn create_directory() -> io::Result<TempDir> {
    let directory = watchdog::temporary_directory()?;
    let scripts = directory.path().join(SCRIPT_DIRECTORY);
    fs::create_dir(&scripts)?;
    let script = include_str!("sitecustomize.py");
    fs::write(scripts.join("sitecustomize.py"), script)?;
    fs::write(scripts.join("prelude.py"), include_str!("prelude.py"))?;
    Ok(directory)
}

/// Makes a confined `command` load the script, if its `executable` is Python or a Python script.
/// The other variables of the command must have been set already.
///
/// This extends `PYTHONPATH`, which Python restores before it runs the program. Other executables are
/// left alone because they would see the change, as a shell script does in `${PYTHONPATH:-src}`.
/// With `python -E`, `-I` or `-S`, the script is not loaded, and the added entry remains.
pub(crate) fn load_script(command: &mut Command, executable: &Path) {
    let Some(directory) = directory().filter(|_| starts_python(executable)) else {
        return;
    };
    let earlier = match command.get_envs().find(|(name, _)| *name == "PYTHONPATH") {
        Some((_, value)) => value.map(OsString::from),
        None => env::var_os("PYTHONPATH"),
    };
    // The script recognizes its entry in `sys.path`, so the path must be in its normal form.
    let Ok(scripts) = fs::canonicalize(directory.join(SCRIPT_DIRECTORY)) else {
        return;
    };
    let mut value = scripts.into_os_string();
    if let Some(earlier) = earlier {
        // The script could not restore an empty value, because an empty entry would stand for the
        // current directory.
        if earlier.is_empty() {
            return;
        }
        value.push(":");
        value.push(earlier);
    }
    command.env("PYTHONPATH", value);
}

/// Returns whether an executable is Python or a Python script.
pub(crate) fn starts_python(executable: &Path) -> bool {
    is_interpreter(executable) || first_line(executable).is_some_and(|l| is_python_shebang(&l))
}

/// Returns the start of the first line of an executable. A bare name is looked up in `PATH`.
fn first_line(executable: &Path) -> Option<String> {
    let file = crate::process::open_executable(executable)?;
    let mut lines = BufReader::new(file.take(SHEBANG_BYTES_MAX)).lines();
    lines.next()?.ok()
}

fn is_python_shebang(line: &str) -> bool {
    let words = line.strip_prefix("#!").unwrap_or("").split_whitespace();
    words.map(Path::new).any(is_interpreter)
}

/// Returns whether a file has a name such as `python` or `python3.12`.
fn is_interpreter(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') == "python"
}
