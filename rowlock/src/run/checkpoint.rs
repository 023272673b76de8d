//! Saves the progress of a long search to a file and resumes from it.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use rowlock_explorer::{Checkpoints, ExploreError, Explorer, OnProgress};
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_scenarios::{Case, Scenario, files};

use crate::output::file::{Access, replace};
use crate::run::ExploreOptions;

/// The checkpoint file and the interval between saves.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The checkpoint file. The search resumes from it if it exists.
    pub file: PathBuf,
    /// The interval between two checkpoints.
    pub interval: Duration,
}

/// Returns the header that identifies a checkpoint. It differs for another scenario file, setup,
/// case, set of guarantees, symmetry setting or Rowlock version.
pub(crate) fn header(scenario: &Scenario, case: &Case, mode: &ExploreOptions) -> String {
    let guarantees: Vec<&str> = mode.guarantees.iter().map(|g| g.name()).collect();
    let version = env!("CARGO_PKG_VERSION");
    let symmetry = mode.reductions.symmetry;
    let setup = case.setup.as_ref().map_or("", |setup| &*setup.text);
    let text = [&*scenario.source.text, setup].concat();
    // 64-bit FNV-1a is enough to detect that the file has changed.
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    format!(
        "rowlock {version}, {hash:016x} of {} bytes, {} {} on {}, {guarantees:?}, symmetry {symmetry}\n",
        text.len(),
        rowlock_model::redact::mask(&case.variant),
        case.key(),
        case.version
    )
}

/// Runs the search with periodic checkpoints, resuming from the checkpoint file if it exists. The
/// file is removed once the search completes.
///
/// # Errors
/// Fails if the file cannot be read or written, or belongs to a different search.
pub(crate) fn explore(
    explorer: Explorer,
    checkpoint: &Checkpoint,
    header: &str,
    progress: &mut OnProgress<'_>,
) -> Result<Result<Exploration, ExploreError>, String> {
    let Checkpoint {
        file,
        interval: every,
    } = checkpoint;
    // A search that ignores alternative plans does not record the paths that discover them.
    let header = format!(
        "{header}plans {}\n",
        explorer.plan_mode().unwrap_or_default()
    );
    let saved = match files::require_regular(file).and_then(|()| fs::read(file)) {
        Ok(bytes) => Some(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error.to_string()),
    };
    let from = match &saved {
        None => None,
        Some(bytes) => match bytes.strip_prefix(header.as_bytes()) {
            Some(rest) => Some(rest),
            None => {
                return Err(
                    "the checkpoint belongs to a different case, configuration or version"
                        .to_owned(),
                );
            }
        },
    };
    let mut last = Instant::now();
    let mut due = || {
        let due = last.elapsed() >= *every;
        if due {
            last = Instant::now();
        }
        due
    };
    let mut save = |bytes: &[u8]| -> Result<(), String> {
        replace(file, &[header.as_bytes(), bytes].concat(), Access::Owner)
            .map_err(|error| format!("cannot write the checkpoint: {error}"))
    };
    let mut checkpoints = Checkpoints {
        due: &mut due,
        save: &mut save,
    };
    let result = explorer.run_checkpointed(from, &mut checkpoints, progress);
    let is_incomplete = |verdict: &Verdict| matches!(verdict, Verdict::Incomplete(_));
    if result
        .as_ref()
        .is_ok_and(|found| !is_incomplete(&found.verdict))
    {
        let _ = fs::remove_file(file);
    }
    Ok(result)
}
