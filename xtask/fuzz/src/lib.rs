//! The code that the fuzz targets share. `README.md` explains how to run them.

pub mod harness;
mod mutator;

use std::cell::RefCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, fs, panic};

use rowlock_engine::panics;

pub use mutator::mutate;

thread_local! {
    /// The input that is being run, for the panic hook.
    static INPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Runs `target` on one input.
///
/// A panic aborts the process. If `ROWLOCK_FUZZ_PANICS` names a directory, fuzzing continues
/// instead, and the directory collects the shortest input for each source line that panics.
pub fn run(input: &[u8], target: fn(&[u8])) {
    static KEEPS_GOING: LazyLock<bool> = LazyLock::new(|| {
        let directory = env::var_os("ROWLOCK_FUZZ_PANICS");
        directory.map(|path| collect_panics(path.into())).is_some()
    });
    if *KEEPS_GOING {
        INPUT.set(input.to_vec());
        let _ = panic::catch_unwind(|| target(input));
    } else {
        target(input);
    }
}

fn collect_panics(directory: PathBuf) {
    // This installs Rowlock's own hook, which would otherwise hide panics from the one below.
    let _ = panics::catch(|| ());
    panic::set_hook(Box::new(move |info| {
        let location = info.location().expect("a panic has a location");
        let source = location.file().replace(['/', '.'], "-");
        let file = directory.join(format!("panic-{source}-{}", location.line()));
        let shortest = fs::metadata(&file).map(|saved| saved.len());
        if shortest.is_err() {
            eprintln!("{info}");
        }
        let input = INPUT.with_borrow(Clone::clone);
        if shortest.unwrap_or(u64::MAX) > input.len() as u64 {
            fs::write(file, input).expect("the directory is writable");
        }
    }));
}

/// Writes a schedule file to the directory that `ROWLOCK_FUZZ_SCHEDULES` names, if it is set. This
/// is how the counterexamples of the scenarios become seeds.
pub fn save_schedule_seed(schedule: &str) {
    if let Some(directory) = env::var_os("ROWLOCK_FUZZ_SCHEDULES") {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(schedule);
        let file = PathBuf::from(directory).join(format!("{hash:016x}"));
        fs::write(file, schedule).expect("the directory is writable");
    }
}
