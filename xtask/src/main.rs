//! Repository maintenance tasks. Run them with `cargo xtask <task>`.
//!
//! The checks of the repository's conventions are in `tests/tidy` and run with `cargo test`.

mod run_tests;
mod track_record;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str =
    "usage: cargo xtask {track-record [check | confirm | details] | run-tests BINARY}";

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("track-record") => track_record::run(&args.next().unwrap_or_default())?,
        Some("run-tests") => {
            // The runner chooses the options of the harness, so it drops the `--quiet` that Cargo adds.
            let binary = args.next().ok_or(USAGE)?;
            if !run_tests::run(Path::new(&binary))? {
                return Ok(ExitCode::FAILURE);
            }
        }
        _ => return Err(USAGE.into()),
    }
    Ok(ExitCode::SUCCESS)
}
