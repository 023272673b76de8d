//! Finds the tables and the rows that the steps of a run access.
//!
//! The [`Tracker`] gives each step a [`Footprint`](crate::search::run::Footprint), from the names that its
//! statements contain and the rows that it commits. Steps whose footprints do not conflict commute, so a
//! search need not run both of their orders.

mod catalog;
mod filter;
mod roles;
mod tracker;

pub(super) use tracker::{Analysis, Tracker};
