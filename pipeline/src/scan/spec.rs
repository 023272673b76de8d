//! Describes a race that is ready to run, and turns it into the input (a *case*) for a search on a
//! real server or on the simulator.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::http::Request;
use rowlock_model::{DatabaseName, Dialect, Guarantee};
use rowlock_oracle::{Exemption, KnownTurn};
use rowlock_real::proxy::Swap;
use rowlock_real::search::{RacedRequest, RecordedTest, ServerCommand, ServerProfile, TimeSlice};
use rowlock_reports::scan::{Race, RaceReport, Reason};
use rowlock_scenarios::scenario::{
    Body, CommandLine, External, Launch, Process, default_isolation,
};

use super::ScanOptions;
use super::capture::{Captured, Handler, PausedFork};
use super::shape::{head, names, statements};
use super::state::State;
use super::warm::WarmForks;
use crate::run::{Case, Failure, Scenario, Setup, Source, Supervision};
use crate::supervise;

/// The differences that are not reported in a race against a copy of the request with other values,
/// which simulates a second user. That user may log in too, which the pytest plugin reports as the
/// event `user logged in`. Also, a response body that shows the copy's row, as a list of members
/// does, differs from those of all serial runs merely because of the replaced values.
const RIVAL_EXEMPTIONS: [Exemption<'_>; 2] =
    [Exemption::Event("user logged in"), Exemption::BodiesAlone];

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
    /// request is a [copy with other values](super::rival), they apply to that copy. If the
    /// requests come from two tests with different [generated values](super::generated), they apply
    /// to the first request. Otherwise there are none.
    pub(crate) swap: Swap,
}

/// A request for which the scan will look for further races, at a limit such as a quota or against
/// a copy with other values. That search is called a *probe*.
#[derive(Clone, Debug)]
pub(crate) struct ProbeSpec {
    /// The race of the request against a copy of itself, from which the further races are derived.
    pub(crate) spec: RaceSpec,
    /// Whether the race in `spec` is planned too. It is not if a similar request has been raced
    /// earlier.
    pub(crate) is_raced: bool,
    /// The values that this request and the earlier requests of its test have sent, which are the
    /// candidates for replacement. Earlier requests count because a form of several pages keeps its
    /// values in a session, and stores them only in its last request.
    pub(crate) values: Vec<String>,
}

impl RaceSpec {
    pub(super) fn is_pair(&self) -> bool {
        self.requests.len() > 1
    }

    /// Returns whether the requests come from tests that have generated different values.
    pub(super) fn swaps_generated_values(&self) -> bool {
        self.is_pair() && !self.swap.is_empty()
    }

    /// Returns, for each of the race's two processes, the values that the proxy replaces on their
    /// way to and from the database. At most one process has any.
    fn swaps(&self) -> [Swap; 2] {
        if self.is_pair() {
            [self.swap.clone(), Swap::default()]
        } else {
            [Swap::default(), self.swap.clone()]
        }
    }

    /// Returns the request of each of the two processes.
    fn both_requests(&self) -> [&Captured; 2] {
        [0, self.requests.len() - 1].map(|at| &*self.requests[at])
    }

    /// Returns the recorded HTTP request of each of the race's two processes, if a server command
    /// (`--server`) handles them. Returns `None` if paused copies of a test process do.
    fn recordings(&self) -> Option<Vec<&RacedRequest>> {
        let requests = self.both_requests();
        let recordings = requests.map(|request| match &request.replay.as_ref().ok()?.handler {
            Handler::Command(_, recording) => Some(recording),
            Handler::Fork(_) => None,
        });
        recordings.into_iter().collect()
    }

    /// Returns whether paused copies of a test process handle the requests, as with pytest, and not
    /// a server that `--server` starts.
    pub(super) fn holds_process(&self) -> bool {
        self.recordings().is_none()
    }

    pub(super) fn with_state(&self, state: State) -> RaceSpec {
        RaceSpec {
            state: Arc::new(state),
            ..self.clone()
        }
    }

    pub(super) fn skipped(&self, reason: Reason) -> RaceReport {
        RaceReport::skipped(self.race.clone(), reason)
    }

    /// Returns the input for the search of this race: its two processes, its database version and
    /// its checks. The initial tables and rows are not included.
    pub(super) fn case(
        &self,
        options: &ScanOptions,
        forks: &mut WarmForks,
    ) -> Result<Case, Failure> {
        let database = self.state.database;
        let version = crate::input::default_versions()?.resolve(DatabaseName::Product(database));
        let mut case = Case::new(version, default_isolation(database));
        case.guarantees = Guarantee::DEFAULT.to_vec();
        case.needs_contention = false;
        case.bounds.delays = Some(0);
        // A scan has its own limits.
        case.live.budget = Some(rowlock_model::work::Budget::Unlimited);
        case.ignore = options.all_ignored();
        let [first, last] = self.both_requests();
        let is_pair = self.is_pair();
        // A copy of a request, even one with other values, is in the same process group as the
        // original. The search then treats them as interchangeable, and skips the orders that only
        // exchange their roles.
        let may_differ = is_pair || self.race.basis.has_rival();
        let [first_swap, _] = self.swaps();
        let first_path = first_swap.apply(&first.path);
        for (captured, number) in [first, last].into_iter().zip(1_usize..) {
            let (launch, mut request) = handler(captured, forks)?;
            // A report must show the path with the generated values that are in the rows, and not
            // with those of the request's own test.
            if number == 1 {
                request.title = first_swap.apply(&request.title).into();
            }
            // Requests with the same title count as identical when results are compared, so
            // different requests to one path get a number.
            if may_differ && (&first.method, &first_path) == (&last.method, &last.path) {
                request.title = format!("{} #{number}", request.title).into();
            }
            let label: Arc<str> = self.race.basis.label(number - 1).into();
            case.processes.push(Process {
                group: if is_pair {
                    Arc::clone(&label)
                } else {
                    // The simulator labels the copies of a group with its name and a number, which
                    // must give `label` again.
                    self.race.basis.noun().into()
                },
                label,
                sessions: 1,
                isolation: case.isolation,
                connect: None,
                skew_micros: 0,
                body: Body::External(External {
                    launch,
                    may_fail: false,
                    supervision: Supervision::default(),
                    services: options.services.clone(),
                    requests: vec![request],
                }),
                events: Arc::from([]),
            });
        }
        Ok(case)
    }

    /// Wraps `case` in a `Scenario` that is named after this race's test and routes, and makes the
    /// SQL in `script` the setup of that case.
    pub(super) fn scenario(&self, mut case: Case, script: &str) -> Scenario {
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
    pub(super) fn input(&self) -> String {
        let recorded = self.requests.iter().zip(self.swaps());
        let recorded = recorded.map(|(request, swap)| swap.apply(&request.input));
        let replacements = self.race.basis.replacements().iter();
        let substitutes = replacements.map(|replacement| replacement.substitute.clone());
        Vec::from_iter(recorded.chain(substitutes)).join("\n")
    }

    pub(super) fn recorded_test(
        &self,
        profile: &Rc<RefCell<ServerProfile>>,
        time_slice: Option<Rc<TimeSlice>>,
    ) -> RecordedTest {
        RecordedTest {
            rows: self.state.rows.as_str().into(),
            lazy_tables: self.state.lazy_tables(),
            known_turns: self.known_turns.clone(),
            is_translated: self.state.is_translated(),
            cache: rowlock_oracle::CACHE_TABLE,
            exemptions: if self.race.basis.has_rival() {
                &RIVAL_EXEMPTIONS
            } else {
                &[]
            },
            command: self.recordings().map(|recordings| ServerCommand {
                recordings: recordings.into_iter().cloned().collect(),
                profile: Rc::clone(profile),
                time_slice,
            }),
            swaps: self.swaps().into(),
        }
    }
}

/// Returns the server that handles a request, and the request to send to it.
fn handler(captured: &Captured, forks: &mut WarmForks) -> Result<(Launch, Request), Failure> {
    let replay = captured
        .replay
        .as_ref()
        .map_err(|reason| supervise::internal_error(&reason.as_str()))?;
    // A paused test process has the recorded request in its memory. This dummy request only tells
    // it to start.
    let mut request = Request {
        title: format!("{} {}", captured.method, captured.path).into(),
        method: "GET".to_owned(),
        path: "/".to_owned(),
        headers: Vec::new(),
        body: String::new(),
    };
    let launch = match &replay.handler {
        Handler::Fork(fork) => Launch::Fork {
            socket: forks.socket(fork),
            function: PausedFork::FUNCTION.to_owned(),
            span: 0..0,
        },
        Handler::Command(argv, recording) => {
            request = recording.recorded.request.clone();
            Launch::Command(CommandLine {
                argv: argv.to_vec(),
                directory: None,
                span: 0..0,
            })
        }
    };
    Ok((launch, request))
}

/// Returns a script that creates the tables and their rows on the simulator.
///
/// The simulated PostgreSQL cannot turn off foreign keys. So triggers, and foreign keys that
/// `ALTER TABLE` adds, are created after the rows have been inserted. A foreign key within
/// `CREATE TABLE` refers to a table that was created earlier, so the tables are filled in the order
/// of their creation.
pub(super) fn script_for_simulator(state: &State) -> String {
    let State {
        database, schema, ..
    } = state;
    let rows = &state.all_rows();
    if *database != Dialect::Postgres {
        let settings = "foreign_key_checks = 0, sql_mode = 'NO_AUTO_VALUE_ON_ZERO'";
        return format!("{schema}\nSET {settings};\n{rows}");
    }
    let head = |sql: &str| Vec::from_iter(names(head(sql, *database), *database));
    let is_late = |sql: &&str| {
        let head = head(sql);
        let has = |word: &str| head.iter().take(4).any(|other| other == word);
        (has("create") && has("trigger"))
            || head.ends_with(&["foreign".into(), "key".into()]) && has("alter")
    };
    let (late, early): (Vec<&str>, Vec<&str>) =
        statements(schema, *database).into_iter().partition(is_late);
    let created = Vec::from_iter(early.iter().map(|sql| head(sql).pop()));
    let mut inserts = statements(rows, *database);
    inserts.sort_by_cached_key(|sql| {
        let table = head(sql).pop();
        created
            .iter()
            .position(|name| *name == table)
            .unwrap_or(usize::MAX)
    });
    [early, vec!["BEGIN"], inserts, vec!["COMMIT"], late]
        .concat()
        .join(";\n")
}
