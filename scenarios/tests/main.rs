//! Integration tests of the file formats and of schedule replay.

mod docs;
mod file_errors;
mod json_schema;
mod key_reference;
mod replay;
mod schedule;
mod script;
mod step_override;
