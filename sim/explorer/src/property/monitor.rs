//! Properties: what is watched while interleavings are explored.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;

use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::{DbError, ErrorClass, Row, Value};

use rowlock_engine::database::{Response, StatementId};

/// One thing that a monitor sees.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The choice that it comes from.
    pub choice: Choice,
    /// The process that acts or is acted upon; `None` for the clock and for the server.
    pub process: Option<ProcessId>,
    /// Its name; empty if there is none.
    pub name: &'a str,
    /// What happened.
    pub kind: ObservationKind<'a>,
}

/// What happened.
#[derive(Clone, Copy, Debug)]
pub enum ObservationKind<'a> {
    /// A statement or script was sent and is answered, or began to wait; or a waiting one is
    /// answered now.
    Statement {
        /// The session that it runs in.
        session: SessionId,
        /// The name of the step, if the process named it.
        step: Option<&'a str>,
        /// The answer; `None` if it waits.
        response: Option<&'a Response>,
    },
    /// The process told it with [`rowlock_model::Host::note`].
    Emitted {
        /// The name.
        name: &'a str,
        /// The values.
        values: &'a [Value],
    },
    /// The process is done.
    Finished,
    /// Something else; the choice says what.
    Other,
}

/// What a monitor says about what it saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MonitorResult {
    /// Nothing special.
    Ok,
    /// The thing that should happen at least once in an exploration has happened.
    Happened,
    /// The property does not hold; what was seen.
    Violated(String),
    /// A query that the monitor asked failed.
    Failed(DbError),
}

/// Runs a query on the committed state.
type QueryFn<'a> = dyn FnMut(&str, &[Value]) -> Result<Vec<Row>, DbError> + 'a;

/// The committed state, for a monitor that asks.
pub struct CommittedState<'a> {
    pub(crate) run: &'a mut QueryFn<'a>,
}

impl std::fmt::Debug for CommittedState<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inspect").finish_non_exhaustive()
    }
}

impl<'a> CommittedState<'a> {
    /// Wraps a function that runs queries, so that a monitor can be tested without an explorer.
    pub fn new(run: &'a mut QueryFn<'a>) -> CommittedState<'a> {
        CommittedState { run }
    }

    /// Runs a query on the committed state of this moment, outside every session.
    ///
    /// # Errors
    /// What the server would answer; to be handed on as [`Remark::Failed`].
    pub fn query(&mut self, sql: &str, args: &[Value]) -> Result<Vec<Row>, DbError> {
        (self.run)(sql, args)
    }
}

/// Watches events. Its state is part of the explored state, so it should remember no more than it
/// needs.
pub trait Monitor {
    /// What it remembers.
    type State: Clone + Eq + Hash + Debug;

    /// The name of the property.
    fn name(&self) -> &str;

    /// What it remembers before the first event.
    fn initial_state(&self) -> Self::State;

    /// Takes note of an event.
    fn observe(
        &self,
        state: &mut Self::State,
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult;

    /// Whether this event is none of its business: in no state would it remember anything of it or
    /// say anything about it. Such events need not be tried in every order; a monitor that cannot
    /// tell says no.
    fn ignores(&self, observation: &Observation<'_>) -> bool {
        let _ = observation;
        false
    }

    /// Whether it does not tell identical processes apart: exchange them in all that it has seen, and
    /// it remembers the same and says the same.
    fn is_symmetric(&self) -> bool {
        false
    }

    /// Judges a complete run: nothing is left to do, and every process is done or has crashed.
    fn end(&self, state: &Self::State) -> MonitorResult {
        let _ = state;
        MonitorResult::Ok
    }

    /// Whether [`end`](Self::end) says anything: then an exploration in which no run ends is vacuous.
    fn checks_end(&self) -> bool {
        false
    }

    /// Whether [`Remark::Happened`] must be heard at least once.
    fn must_happen(&self) -> bool {
        false
    }
}

/// A [`Monitor`] whose states are numbered.
pub(crate) trait DynMonitor {
    fn name(&self) -> &str;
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
}

/// Numbers the states of a monitor in the order in which they come up; the first one is 0.
pub(crate) struct InternedMonitor<M: Monitor> {
    monitor: M,
    states: Vec<M::State>,
    ids: HashMap<M::State, u32>,
}

impl<M: Monitor> InternedMonitor<M> {
    pub(crate) fn new(monitor: M) -> InternedMonitor<M> {
        let first = monitor.initial_state();
        InternedMonitor {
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

    fn end(&self, state: u32) -> MonitorResult {
        self.monitor.end(&self.states[state as usize])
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
            self.states.push(after);
        }
        (number, result)
    }
}

/// When the query of a property must return no row, or one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PropertyKind {
    /// No row, in any state.
    Never,
    /// A row, in at least one state.
    Sometimes,
    /// No row, when nothing is left to do.
    AtEnd,
}

/// A property of the committed state, as a query.
#[derive(Clone, Debug)]
pub(crate) struct StateProperty {
    pub(crate) name: String,
    pub(crate) kind: PropertyKind,
    pub(crate) sql: String,
    pub(crate) query: StatementId,
    /// It was seen to depend on more than what is committed.
    pub(crate) reads_uncommitted: bool,
}

/// The property that no statement ends as the victim of a deadlock.
#[derive(Clone, Copy, Debug)]
pub struct NoDeadlock;

impl Monitor for NoDeadlock {
    type State = ();

    fn name(&self) -> &str {
        "no deadlock"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        match is_deadlock(observation) {
            true => MonitorResult::Violated(format!(
                "a statement of {} is ended to break a deadlock",
                observation.name
            )),
            false => MonitorResult::Ok,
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

/// A monitor without memory, from a closure.
pub struct FnMonitor<F> {
    name: String,
    must_happen: bool,
    observe: F,
}

impl<F: Fn(&Observation<'_>) -> MonitorResult> FnMonitor<F> {
    /// Calls `see` for each event.
    pub fn new(name: impl Into<String>, observe: F) -> FnMonitor<F> {
        FnMonitor {
            name: name.into(),
            must_happen: false,
            observe,
        }
    }

    /// What `see` waits for must happen at least once.
    #[must_use]
    pub fn must_happen(mut self) -> FnMonitor<F> {
        self.must_happen = true;
        self
    }
}

impl<F> Debug for FnMonitor<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("name", &self.name).finish()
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
