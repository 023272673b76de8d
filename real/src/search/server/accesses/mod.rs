//! Finds the tables and the rows that the steps of a run access.
//!
//! The [`Tracker`] gives each step a [`Footprint`](crate::search::run::Footprint), which lists what
//! the step reads and writes. It is derived from the names in the step's statements and from the
//! rows that the step commits. If the footprints of two steps do not conflict, both of their orders
//! have the same result, so a search runs only one.

mod catalog;
mod filter;
mod roles;
mod tracker;

pub(super) use catalog::{is_private_function, without_mysql_quotes};
pub use roles::ClaimRace;
pub(crate) use roles::find_claim_race;
pub(super) use tracker::{Analysis, Tracker};
