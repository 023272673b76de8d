//! Checks workers that run in memory, as `rowlock check` checks workers that are processes.
//!
//! These tests cover the episodes: whether each bug is found in the right row of the table, and whether
//! each correct worker passes. They need no supervisor, interpreter or database server.
//! CONTRIBUTING.md explains how to add one.

mod backlogs;
mod check;
mod circumstances;
mod core_points;
mod events;
mod evidence;
mod exits;
mod failures;
mod family;
mod generated;
mod histories;
mod horizons;
mod names;
mod plans;
mod poller;
mod producers;
mod races;
mod recovery;
mod refusals;
mod reports;
mod saved_orders;
mod shutdowns;
mod stories;
mod sweeps;
mod timers;
mod two_faults;
mod witness_costs;
mod witnesses;
