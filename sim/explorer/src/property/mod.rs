//! The properties that a search checks: invariants, monitors, serializability and liveness.

pub(crate) mod adya;
mod anomalies;
pub(crate) mod check;
mod components;
pub(crate) mod leaks;
pub(crate) mod liveness;
pub(crate) mod monitors;
pub(crate) mod overtime;
pub(crate) mod race;
pub(crate) mod serial_order;
pub(crate) mod serializability;
pub(crate) mod starvation;
pub(crate) mod step;
