//! The data that the recorders, the planner and the races exchange: recorded requests, and races
//! that are ready to run.

pub(super) mod caller;
pub(super) mod capture;
pub(super) mod spec;
