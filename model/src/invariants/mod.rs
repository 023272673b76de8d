//! Names of the invariants that the claim library, the guard and the write paths maintain.
//!
//! Scenario files and monitors refer to the invariants by these names.

pub mod claim;
pub mod guard;
pub mod write_path;
