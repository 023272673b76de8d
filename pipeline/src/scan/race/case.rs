//! Turns a race into the input (a *case*) for a search on a real server or on the simulator.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::http::Request;
use rowlock_model::{DatabaseName, Dialect, Guarantee};
use rowlock_oracle::Exemption;
use rowlock_real::search::{RecordedTest, ServerCommand, ServerProfile, TimeSlice};
use rowlock_scenarios::scenario::{
    Body, CommandLine, External, Launch, Process, default_isolation,
};

use super::warm::WarmForks;
use crate::run::{Case, Failure, Supervision};
use crate::scan::options::ScanOptions;
use crate::scan::request::capture::{Captured, Handler, PausedFork};
use crate::scan::request::spec::RaceSpec;
use crate::scan::rows::shape::{head, names, statements};
use crate::scan::rows::state::State;
use crate::supervise;

/// The differences that are not reported in a race against a copy of the request with other values,
/// which simulates a second user. That user may log in too, which the pytest plugin reports as the
/// event `user logged in`. Also, a response body that shows the copy's row, as a list of members
/// does, differs from those of all serial runs merely because of the replaced values.
const RIVAL_EXEMPTIONS: [Exemption<'_>; 2] =
    [Exemption::Event("user logged in"), Exemption::BodiesAlone];

impl RaceSpec {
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
                    unclear_lines: Default::default(),
                }),
                events: Arc::from([]),
            });
        }
        Ok(case)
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
        .map_err(|reason| supervise::internal_error(&format!("{reason:?}")))?;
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
