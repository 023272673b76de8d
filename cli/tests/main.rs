//! Tests of the `rowlock` command that need no database server.

#![expect(
    clippy::disallowed_methods,
    reason = "tests write their own input files"
)]

mod cmd;
#[cfg(target_os = "linux")]
mod confinement;
mod confirm;
#[cfg(target_os = "linux")]
mod debugging;
#[cfg(target_os = "linux")]
mod events;
mod fixes;
mod formats;
mod guarantees;
mod help;
mod hostile;
mod html_option;
#[cfg(target_os = "linux")]
mod idle;
mod input_files;
mod installation;
mod isolation;
mod locations;
mod mistakes;
#[cfg(target_os = "linux")]
mod network;
mod output_safety;
mod plans;
mod programs;
#[cfg(target_os = "linux")]
mod replays;
#[cfg(target_os = "linux")]
mod scan_report;
mod search_modes;
#[cfg(target_os = "linux")]
mod services;
mod setup;
mod shards;
mod stored_functions;
mod versions;
#[cfg(target_os = "linux")]
mod virtual_time;
mod web;
#[cfg(target_os = "linux")]
mod workers;

/// Returns the `rowlock` command. It uses a real server only if its arguments ask for one. Its
/// time limits count work instead of real time, so they end a search at the same point on every
/// machine. See `rowlock_engine::limits`.
fn rowlock_command() -> std::process::Command {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_rowlock"));
    command.env("ROWLOCK_REAL_SERVER", "never");
    command.env("ROWLOCK_FIXES", "never");
    command.env("ROWLOCK_TEST_NO_PROGRESS_LINES", "1");
    command.env("ROWLOCK_TEST_WORK_CLOCK", "1");
    if !cfg!(target_os = "linux") {
        command.env("ROWLOCK_UNCONFINED", "1");
    }
    command
}
