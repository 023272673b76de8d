//! The monitors that the explorer provides.

use std::fmt::Debug;

use rowlock_model::{ErrorClass, Guarantee, Property};

use crate::state::monitor::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};

/// Checks that no statement fails as a deadlock victim.
#[derive(Clone, Copy, Debug)]
pub struct NoDeadlock;

impl Monitor for NoDeadlock {
    type State = ();

    fn name(&self) -> &str {
        Guarantee::NoDeadlock.name()
    }

    fn property(&self) -> Property {
        Guarantee::NoDeadlock.into()
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        if is_deadlock(observation) {
            MonitorResult::Violated(format!(
                "a statement of {} is aborted to break a deadlock",
                observation.name
            ))
        } else {
            MonitorResult::Ok
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        !is_deadlock(observation)
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

fn is_deadlock(observation: &Observation<'_>) -> bool {
    let ObservationKind::Statement {
        response: Some(response),
        ..
    } = observation.kind
    else {
        return false;
    };
    let error = response.error();
    error.is_some_and(|error| error.class == ErrorClass::Deadlock)
}

/// A stateless monitor defined by a closure.
pub struct FnMonitor<F> {
    name: String,
    must_happen: bool,
    observe: F,
}

impl<F: Fn(&Observation<'_>) -> MonitorResult> FnMonitor<F> {
    /// Creates a monitor that calls `observe` for each event.
    pub fn new(name: impl Into<String>, observe: F) -> FnMonitor<F> {
        FnMonitor {
            name: name.into(),
            must_happen: false,
            observe,
        }
    }

    /// Requires the closure to report `Happened` at least once.
    #[must_use]
    pub fn must_happen(mut self) -> FnMonitor<F> {
        self.must_happen = true;
        self
    }
}

impl<F> Debug for FnMonitor<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FnMonitor")
            .field("name", &self.name)
            .finish()
    }
}

impl<F: Fn(&Observation<'_>) -> MonitorResult> Monitor for FnMonitor<F> {
    type State = ();

    fn name(&self) -> &str {
        &self.name
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        (self.observe)(observation)
    }

    fn must_happen(&self) -> bool {
        self.must_happen
    }
}
