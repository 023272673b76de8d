//! Dynamic partial-order reduction for the search on a real server.
//!
//! The [`Tracker`] gives each step of a run a [`Footprint`], from the names that its statements
//! contain and the rows that it commits. Steps whose footprints do not conflict commute, so the
//! [`Unfolding`] can predict orders that were never run, and asks only for those that it cannot.

mod catalog;
mod filter;
mod footprint;
mod roles;
mod tracker;
mod unfolding;

pub(super) use footprint::Footprint;
pub(super) use tracker::{Analysis, Reach, Tracker};
pub(super) use unfolding::{Options, Step, Trace, Unfolding};
