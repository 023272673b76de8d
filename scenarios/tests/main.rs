//! Integration tests of the file formats and of schedule replay.

mod docs;
mod mistakes;
mod replay;
mod schedule;
mod script;
