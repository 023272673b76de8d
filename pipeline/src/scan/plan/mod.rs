//! Decides which races run, and in which order. This layer starts no thread, test or server.

pub(super) mod notes;
pub(super) mod planner;
pub(super) mod queue;
pub(super) mod selection;
pub(super) mod values;
