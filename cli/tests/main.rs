//! Tests of the `rowlock` command that need no database server.

#![expect(
    clippy::disallowed_methods,
    reason = "tests write their own input files"
)]

mod cmd;
mod formats;
mod guarantees;
mod hostile;
mod html_option;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod network;
mod output_safety;
mod plans;
mod programs;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod repetition;
mod search_modes;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod services;
mod setup;
mod shards;
mod versions;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod virtual_time;
mod web;
