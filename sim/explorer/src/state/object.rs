//! The objects outside the server that a step can access, as they appear in its footprint.

/// A part of the state outside the server that can appear in a step's footprint, the set of objects
/// that the step reads and writes. Steps with conflicting footprints are explored in both orders.
///
/// The ids lie in a range that the simulated servers rarely use for their own objects. A collision
/// is harmless, because it only makes independent steps appear dependent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExplorerObject {
    /// A process, including its requests, sessions and timers.
    Process(usize),
    /// The remaining budget for one kind of fault.
    Budget(Fault),
    /// The assignment of numbers to new sessions, which depends on the order in which they are
    /// opened.
    Sessions,
    /// The state of a monitor.
    Monitor(usize),
    /// The current time, used by new sleeps and by code that reads its clock.
    Time,
    /// A marker that every clock advance writes. If a reduction relies on the clock never
    /// advancing, it assumes that this object is never written, so that the first advance restarts
    /// the search.
    Advances,
    /// The pending signals of all processes.
    Signals,
}

/// The kinds of events whose number per run is limited: the injected faults, preemptions and
/// delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash,
    Kill,
    Loss,
    Cancel,
    Preemption,
    Delay,
}

const EXPLORER_PREFIX: u64 = 0xf0f0_f0f0;

impl ExplorerObject {
    /// Returns the object's id in a footprint.
    pub(crate) fn id(self) -> u64 {
        let (kind, at) = match self {
            ExplorerObject::Process(at) => (1, at),
            ExplorerObject::Budget(fault) => (2, fault as usize),
            ExplorerObject::Sessions => (3, 0),
            ExplorerObject::Monitor(at) => (4, at),
            ExplorerObject::Time => (5, 0),
            ExplorerObject::Advances => (6, 0),
            ExplorerObject::Signals => (7, 0),
        };
        EXPLORER_PREFIX << 32 | kind << 24 | at as u64
    }

    /// Returns whether an object id refers to a monitor's state.
    pub(crate) fn is_monitor(id: u64) -> bool {
        id >> 24 == (ExplorerObject::Monitor(0).id() >> 24)
    }

    /// Returns whether an object id refers to a fault budget.
    pub(crate) fn is_budget(id: u64) -> bool {
        id >> 24 == (ExplorerObject::Budget(Fault::Crash).id() >> 24)
    }
}
