//! The interface of monitors, which observe the events of a run. Their states are part of the global
//! state.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;

use rowlock_engine::database::Response;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::{DbError, Property, Row, Value};

use super::hash::{Digests, digest_of};

/// An event that is passed to a monitor.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The choice that caused the event.
    pub choice: Choice,
    /// The process that acts or is affected, or `None` for the clock and the server.
    pub process: Option<ProcessId>,
    /// The process name, or an empty string if there is no process.
    pub name: &'a str,
    /// Whether this run has let a server timeout expire, such as a `lock_timeout` that a script has
    /// set, although the user has not allowed clock advances. A monitor should then not report a
    /// process that stops on the timeout's error, because a timeout can make any process stop.
    pub follows_timeout: bool,
    /// Whether the statement has failed as invalid SQL, such as an unknown column, and another
    /// process's schema change may be the cause. If the error stops a script, the `no race` check
    /// reports it when the run ends, so a monitor need not.
    pub is_schema_race: bool,
    /// The kind of event and its data.
    pub kind: ObservationKind<'a>,
}

/// The kind of an observed event.
#[derive(Clone, Copy, Debug)]
pub enum ObservationKind<'a> {
    /// A statement or script was sent and either completed or blocked, or a blocked one has now
    /// completed.
    Statement {
        /// The session that it runs in.
        session: SessionId,
        /// The step name, if the process gave one.
        step: Option<&'a str>,
        /// The response, or `None` if the statement is blocked.
        response: Option<&'a Response>,
    },
    /// The process emitted an event with [`rowlock_model::Host::emit`].
    Emitted {
        /// The event name.
        name: &'a str,
        /// The event's values.
        values: &'a [Value],
    },
    /// The process has finished.
    Finished,
    /// Any other event. The choice identifies it.
    Other,
}

/// A monitor's judgment of an observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MonitorResult {
    /// There is nothing to report.
    Ok,
    /// The event that must occur at least once in the exploration has occurred.
    Happened,
    /// The property is violated, with a description of the violation.
    Violated(String),
    /// Like `Ok`, for the first report that the job with this number is handled.
    #[doc(hidden)]
    Handled(u32),
    /// The job with this number was handled again. That violates the property, with this
    /// description, unless a fault has struck since the job was added.
    #[doc(hidden)]
    Repeated(u32, String),
    /// A query issued by the monitor failed.
    Failed(DbError),
}

/// A callback that runs a query on the committed state.
type QueryFn<'a> = dyn FnMut(&str, &[Value]) -> Result<Vec<Row>, DbError> + 'a;

/// Gives a monitor read access to the committed state of the database.
pub struct CommittedState<'a> {
    pub(crate) run: &'a mut QueryFn<'a>,
}

impl std::fmt::Debug for CommittedState<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CommittedState").finish_non_exhaustive()
    }
}

impl<'a> CommittedState<'a> {
    /// Wraps a function that runs queries, so that a monitor can be tested without an explorer.
    pub fn new(run: &'a mut QueryFn<'a>) -> CommittedState<'a> {
        CommittedState { run }
    }

    /// Runs a query on the current committed state, outside any session.
    ///
    /// # Errors
    /// Returns the server's error, which the monitor should pass on as [`MonitorResult::Failed`].
    pub fn query(&mut self, sql: &str, args: &[Value]) -> Result<Vec<Row>, DbError> {
        (self.run)(sql, args)
    }
}

/// Checks a property over the events of an execution. The monitor's state is part of the explored
/// state, so it should be as small as possible.
pub trait Monitor {
    /// The monitor's state.
    type State: Clone + Eq + Hash + Debug;

    /// Returns the name of the property.
    fn name(&self) -> &str;

    /// Returns the property that a violation names. Only a built-in check overrides this.
    #[doc(hidden)]
    fn property(&self) -> Property {
        Property::Stated(self.name().into())
    }

    /// Returns the state before the first event.
    fn initial_state(&self) -> Self::State;

    /// Processes an event and updates `state`.
    fn observe(
        &self,
        state: &mut Self::State,
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult;

    /// Returns whether the event is irrelevant, meaning that in every state `observe` would neither
    /// change the state nor report anything. The explorer need not try such events in every order.
    /// Return `false` if unsure.
    fn ignores(&self, observation: &Observation<'_>) -> bool {
        let _ = observation;
        false
    }

    /// Returns whether the monitor treats identical processes alike: permuting them in all observed
    /// events gives the same state and the same results.
    fn is_symmetric(&self) -> bool {
        false
    }

    /// Checks a complete execution, in which no work is left and every process has finished or
    /// crashed.
    fn end(&self, state: &Self::State) -> MonitorResult {
        let _ = state;
        MonitorResult::Ok
    }

    /// Returns whether the step that changed the monitor's state from `before` to `after` is one of
    /// the causes of a violation. `last` is the state at the end of the violating run. Episodes
    /// use this to ignore the events of unrelated jobs. By default, every step that changes
    /// the state counts.
    #[doc(hidden)]
    fn contributes(&self, before: &Self::State, after: &Self::State, last: &Self::State) -> bool {
        let _ = last;
        before != after
    }

    /// Returns whether [`end`](Self::end) checks anything. If so, an exploration in which no
    /// execution finishes is vacuous.
    fn checks_end(&self) -> bool {
        false
    }

    /// Returns whether the monitor must report [`MonitorResult::Happened`] at least once.
    fn must_happen(&self) -> bool {
        false
    }

    /// Called between searches with the alternative query plans that the next one uses. It concerns
    /// only monitors that collect statistics across executions.
    fn on_plans(&self, plans: &[PlanChoice]) {
        let _ = plans;
    }
}

/// A type-erased [`Monitor`] whose states are interned as integers.
pub(crate) trait DynMonitor {
    fn name(&self) -> &str;
    fn property(&self) -> Property;
    fn must_happen(&self) -> bool;
    fn checks_end(&self) -> bool;
    fn observe(
        &mut self,
        state: u32,
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> (u32, MonitorResult);
    fn ignores(&self, observation: &Observation<'_>) -> bool;
    fn is_symmetric(&self) -> bool;
    fn end(&self, state: u32) -> MonitorResult;
    fn contributes(&self, before: u32, after: u32, last: u32) -> bool;
    fn on_plans(&self, plans: &[PlanChoice]);
    fn digests(&self) -> &Digests;
}

/// Interns a monitor's states in order of discovery. The initial state has id 0.
pub(crate) struct InternedMonitor<M: Monitor> {
    monitor: M,
    states: Vec<M::State>,
    ids: HashMap<M::State, u32>,
    digests: Digests,
}

impl<M: Monitor> InternedMonitor<M> {
    pub(crate) fn new(monitor: M) -> InternedMonitor<M> {
        let first = monitor.initial_state();
        let mut digests = Digests::default();
        digests.push(digest_of(&first));
        InternedMonitor {
            digests,
            ids: HashMap::from([(first.clone(), 0)]),
            states: vec![first],
            monitor,
        }
    }
}

impl<M: Monitor> DynMonitor for InternedMonitor<M> {
    fn name(&self) -> &str {
        self.monitor.name()
    }

    fn property(&self) -> Property {
        self.monitor.property()
    }

    fn must_happen(&self) -> bool {
        self.monitor.must_happen()
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        self.monitor.ignores(observation)
    }

    fn is_symmetric(&self) -> bool {
        self.monitor.is_symmetric()
    }

    fn checks_end(&self) -> bool {
        self.monitor.checks_end()
    }

    fn on_plans(&self, plans: &[PlanChoice]) {
        self.monitor.on_plans(plans);
    }

    fn digests(&self) -> &Digests {
        &self.digests
    }

    fn end(&self, state: u32) -> MonitorResult {
        self.monitor.end(&self.states[state as usize])
    }

    fn contributes(&self, before: u32, after: u32, last: u32) -> bool {
        let [before, after, last] = [before, after, last].map(|id| &self.states[id as usize]);
        self.monitor.contributes(before, after, last)
    }

    fn observe(
        &mut self,
        state: u32,
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> (u32, MonitorResult) {
        let before = &self.states[state as usize];
        let mut after = before.clone();
        let result = self.monitor.observe(&mut after, observation, db);
        if after == *before {
            return (state, result);
        }
        let next = self.states.len() as u32;
        let number = *self.ids.entry(after.clone()).or_insert(next);
        if number == next {
            self.digests.push(digest_of(&after));
            self.states.push(after);
        }
        (number, result)
    }
}
