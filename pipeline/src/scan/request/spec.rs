//! Describes a race that is ready to run.

use std::sync::Arc;
use std::time::Duration;

use rowlock_oracle::KnownTurn;
use rowlock_real::proxy::Swap;
use rowlock_real::search::RacedRequest;
use rowlock_reports::scan::{Race, RaceReport, Reason};

use super::capture::{Captured, Handler, NoteId};
use crate::run::{Case, Scenario, Setup, Source};
use crate::scan::rows::state::State;
use crate::scan::rows::state::time_shift::TimeShift;

/// A race that is ready to run.
#[derive(Clone, Debug)]
pub(crate) struct RaceSpec {
    pub(crate) race: Race,
    /// One request, which is sent twice, or two requests in the order of their test. The `replay`
    /// of each is `Ok`.
    pub(crate) requests: Vec<Arc<Captured>>,
    /// The initial database.
    pub(crate) state: Arc<State>,
    /// A script that adds the rows which the test itself has inserted between the two requests. It is
    /// used only if the requests cannot run without them.
    pub(crate) later_rows: Option<String>,
    /// How the requests behaved in their tests, such as their statuses and writes. When they run
    /// one after another from `state`, they must behave the same, or else the race is skipped.
    pub(crate) known_turns: Vec<KnownTurn>,
    /// Whether the race is speculative, because the two requests may be unable to start from the
    /// same rows. If such a race has to be skipped, it gets only a remark in the report, and does
    /// not count as skipped.
    pub(crate) is_tentative: bool,
    /// The values that the proxy replaces between one request and the database. If the second
    /// request is a copy with other values, they apply to that copy. If the
    /// requests come from two tests with different [generated values](crate::scan::rows::generated), they apply
    /// to the first request. Otherwise there are none.
    pub(crate) swap: Swap,
}

/// A request for which the scan will look for further races, at a limit such as a quota or against
/// a copy with other values. That search is called a *probe*.
#[derive(Clone, Debug)]
pub(crate) struct ProbeSpec {
    /// The race of the request against a copy of itself, from which the further races are derived.
    pub(crate) spec: RaceSpec,
    /// A hash that is equal for requests of which only one needs a probe.
    pub(crate) key: u64,
    /// Whether the race in `spec` is planned too. It is not if a similar request has been raced
    /// earlier.
    pub(crate) is_raced: bool,
    /// The values that this request and the earlier requests of its test have sent, which are the
    /// candidates for replacement. Earlier requests count because a form of several pages keeps its
    /// values in a session, and stores them only in its last request.
    pub(crate) values: Vec<String>,
}

/// An entry of the queue: either a race, or a *probe*. A probe looks for further races of a
/// request, just before a limit such as a quota or against a copy with other values.
pub(crate) enum Work {
    Race(RaceSpec),
    Probe(ProbeSpec),
}

impl Work {
    pub(crate) fn spec(&self) -> &RaceSpec {
        let (Work::Race(spec) | Work::Probe(ProbeSpec { spec, .. })) = self;
        spec
    }

    /// Returns a hash that is equal for similar work.
    pub(crate) fn key(&self) -> u64 {
        match self {
            Work::Race(spec) => spec.race.identity,
            Work::Probe(probe) => probe.key,
        }
    }
}

impl RaceSpec {
    pub(crate) fn is_pair(&self) -> bool {
        self.requests.len() > 1
    }

    /// Returns the identifiers of those requests that write.
    pub(crate) fn notes(&self) -> Vec<NoteId> {
        self.requests
            .iter()
            .filter_map(|request| request.role.note)
            .collect()
    }

    /// Returns whether a request was selected because a pull request affects it.
    pub(crate) fn is_affected(&self) -> bool {
        self.requests
            .iter()
            .any(|request| request.role.impact.is_some())
    }

    /// Returns whether the requests come from tests that have generated different values.
    pub(crate) fn swaps_generated_values(&self) -> bool {
        self.is_pair() && !self.swap.is_empty()
    }

    /// Returns, for each of the race's two processes, the values that the proxy replaces on their
    /// way to and from the database. At most one process has any.
    pub(crate) fn swaps(&self) -> [Swap; 2] {
        if self.is_pair() {
            [self.swap.clone(), Swap::default()]
        } else {
            [Swap::default(), self.swap.clone()]
        }
    }

    /// Returns the request of each of the two processes.
    pub(crate) fn both_requests(&self) -> [&Captured; 2] {
        [0, self.requests.len() - 1].map(|at| &*self.requests[at])
    }

    /// Returns the recorded HTTP request of each of the race's two processes, if a server command
    /// (`--server`) handles them. Returns `None` if paused copies of a test process do.
    pub(crate) fn recordings(&self) -> Option<Vec<&RacedRequest>> {
        let requests = self.both_requests();
        let recordings = requests.map(|request| match &request.replay.as_ref().ok()?.handler {
            Handler::Command(_, recording) => Some(recording),
            Handler::Fork(_) => None,
        });
        recordings.into_iter().collect()
    }

    /// Returns whether paused copies of a test process handle the requests, as with pytest, and not
    /// a server that `--server` starts.
    pub(crate) fn holds_process(&self) -> bool {
        self.recordings().is_none()
    }

    /// Returns the key of Redis that the first request uses as a lock, if the other request has such
    /// a lock too. A lock that only one of them takes cannot prevent their race.
    pub(crate) fn redis_lock(&self) -> Option<String> {
        let [first, second] = self.both_requests();
        first
            .redis_lock
            .clone()
            .filter(|_| second.redis_lock.is_some())
    }

    pub(crate) fn with_state(&self, state: State) -> RaceSpec {
        RaceSpec {
            state: Arc::new(state),
            ..self.clone()
        }
    }

    pub(crate) fn skipped(&self, reason: Reason) -> RaceReport {
        RaceReport::skipped(self.race.clone(), reason)
    }

    /// Wraps `case` in a `Scenario` that is named after this race's test and routes, and makes the
    /// SQL in `script` the setup of that case.
    pub(crate) fn scenario(&self, mut case: Case, script: &str) -> Scenario {
        case.setup = Setup::from_files(&[Source::new("the schema", script)], case.database);
        let race = &self.race;
        Scenario {
            source: Source::new(race.routes.join(" and ").as_str(), ""),
            title: race.test.as_str().into(),
            description: "".into(),
            sources: Vec::new(),
            cases: vec![case],
        }
    }

    /// Returns the paths, queries and bodies of the race's requests as one text, with any replaced
    /// values as the database sees them.
    pub(crate) fn input(&self) -> String {
        let recorded = self.requests.iter().zip(self.swaps());
        let recorded = recorded.map(|(request, swap)| swap.apply(&request.input));
        let replacements = self.race.basis.replacements().iter();
        let substitutes = replacements.map(|replacement| replacement.substitute.clone());
        Vec::from_iter(recorded.chain(substitutes)).join("\n")
    }

    /// Returns the time since the earlier of the requests was recorded.
    pub(crate) fn age(&self) -> Duration {
        let replays = self.requests.iter().flat_map(|request| &request.replay);
        let ages = replays.filter_map(|replay| replay.state.read_at.elapsed().ok());
        ages.max().unwrap_or_default()
    }

    /// Returns how far the timestamps in the initial rows must move if the race starts now.
    pub(crate) fn time_shift(&self) -> TimeShift {
        let requests = self.requests.iter();
        let texts = requests.flat_map(|request| request.statements.iter().chain([&request.input]));
        TimeShift::since(self.state.read_at, texts)
    }
}
