//! Tests of the `rowlock` command that need no database server.

mod cmd;
mod formats;
mod hostile;
mod html_option;
mod plans;
mod programs;
mod search_modes;
mod setup;
mod versions;
