//! The properties that a search checks: invariants, monitors, serializability and liveness.

pub(crate) mod adya;
pub(crate) mod check;
pub(crate) mod dependency_graph;
pub(crate) mod leaks;
pub(crate) mod liveness;
pub(crate) mod monitor;
pub(crate) mod overtime;
pub(crate) mod race;
pub(crate) mod serial_order;
pub(crate) mod serializability;
pub(crate) mod starvation;
