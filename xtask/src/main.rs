//! Repository maintenance tasks. Run them with `cargo xtask <task>`.
//!
//! The checks of the repository's conventions are in `tests/tidy` and run with `cargo test`.

mod track_record;

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("track-record") => track_record::run(&args.next().unwrap_or_default()),
        _ => Err("usage: cargo xtask track-record [check | confirm | details]".into()),
    }
}
