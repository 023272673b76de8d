//! Integration tests of the file formats and of schedule replay.

mod docs;
mod file_errors;
mod replay;
mod schedule;
mod script;
