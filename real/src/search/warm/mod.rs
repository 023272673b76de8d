//! Races requests on [servers that keep running](crate::proxy::warm), unless their memory matters.
//!
//! A cache or a rate limiter outlasts the reset of the rows. It can hide a race, or look like one. A
//! [`Monitor`] looks for [`Symptom`]s of that in every run. After one, the race is attempted again: after a
//! login, on a new pair, and finally with new processes for every run. A finding must also occur on a
//! second pair, between two serial runs that have the expected outcome there.
//!
//! A difference between serial runs is a symptom only if two runs on new processes do not have it too.

mod login;
mod monitor;
mod symptoms;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use rowlock_model::http::Request;
use rowlock_model::verdict::{Counts, Exploration, Verdict};
use rowlock_program::Credential;
use rowlock_scenarios::Case;

pub(super) use self::monitor::Monitor;
use self::monitor::Samples;
pub(super) use self::symptoms::Symptom;
use super::{LazyTable, Learned, SearchOptions, explore, lazy};
use crate::proxy::ProxyError;
use crate::proxy::database::Database;
use crate::proxy::warm::{Logins, Pair};

/// A request as a test has sent it.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// Its position among all recorded requests.
    pub number: usize,
    /// Its method, path, headers and body.
    pub request: Request,
    /// The rows before it, as in [`Survey::rows`](super::Survey::rows).
    pub rows: Arc<str>,
    /// The tables that `rows` leaves out.
    pub lazy_tables: Vec<Arc<LazyTable>>,
    /// The credentials in its response.
    pub issued: Vec<Credential>,
}

impl RecordedRequest {
    /// Returns whether one of its headers contains the value of a credential.
    pub fn carries(&self, credential: &str) -> bool {
        let mut headers = self.request.headers.iter();
        headers.any(|(_, value)| value.contains(credential))
    }
}

/// The record that a test has made of the request of a process whose server is a command.
#[derive(Clone, Debug)]
pub struct Recording {
    /// The request.
    pub own: Arc<RecordedRequest>,
    /// The status of its response.
    pub status: u16,
    /// The text of its statements.
    pub statements: Vec<String>,
    /// The sets of earlier requests that may give an instance the session that it needs, the smallest first.
    pub logins: Vec<Vec<Arc<RecordedRequest>>>,
}

impl Recording {
    /// Returns the `depth`th set of [`logins`](Self::logins), counting from 1, or the last one.
    fn login(&self, depth: usize) -> &[Arc<RecordedRequest>] {
        let set = self.logins.iter().take(depth).next_back();
        set.map_or(&[], Vec::as_slice)
    }
}

/// The command whose instances are the two processes of a survey. All surveys of one
/// [`Proxy`](crate::proxy::Proxy) must have the same command.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The request of each process.
    pub recordings: Vec<Recording>,
    /// Is shared by all its surveys, which add to it.
    pub profile: Rc<RefCell<ServerProfile>>,
    /// Present if other races are waiting for their first runs.
    pub time_slice: Option<Rc<TimeSlice>>,
}

/// The time that a race may take while others are waiting. Unlike an interrupt, its end takes effect only
/// between two orders, which keeps the servers running. It also ends when the race turns out to need new
/// processes for every run.
#[derive(Debug)]
pub struct TimeSlice {
    end: Instant,
    has_yielded: Cell<bool>,
}

impl TimeSlice {
    /// Creates a slice that ends at this time.
    pub fn until(end: Instant) -> TimeSlice {
        TimeSlice {
            end,
            has_yielded: Cell::new(false),
        }
    }

    /// Returns whether the race has been stopped in favor of the others.
    pub fn has_yielded(&self) -> bool {
        self.has_yielded.get()
    }
}

/// The numbers of the two requests of a race.
type RaceKey = Vec<usize>;

fn race_key(recordings: &[Recording]) -> RaceKey {
    recordings.iter().map(|each| each.own.number).collect()
}

/// The behavior of a server that earlier races have revealed.
#[derive(Clone, Debug, Default)]
pub struct ServerProfile {
    /// Which [set of requests](Recording::login) an instance needs first.
    login_depth: usize,
    /// The numbers of the requests that depart from their tests on new processes too.
    irreproducible: BTreeSet<usize>,
    /// The differences between the control runs on new processes, for each race that has had those.
    controls: BTreeMap<RaceKey, Vec<Symptom>>,
    /// The races that need new processes for every run, each with the reason.
    cold: BTreeMap<RaceKey, Symptom>,
}

impl ServerProfile {
    /// Returns whether new processes have had a difference too, with only the requests of a race.
    fn explains(&self, symptom: &Symptom, race: &RaceKey) -> bool {
        self.controls.iter().any(|(requests, differences)| {
            requests.iter().all(|number| race.contains(number)) && differences.contains(symptom)
        })
    }

    /// Forgets that a request cannot be reproduced, unless the same race has shown it from `other` rows too.
    pub fn retain_confirmed(&mut self, other: &ServerProfile) {
        self.irreproducible = &self.irreproducible & &other.irreproducible;
    }
}

/// The processes that serve the runs of a race.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// The same ones.
    #[default]
    Warm,
    /// New ones for every run, because of this symptom.
    Cold(Symptom),
}

/// The state that the trials of fixes take over from the search of their race.
#[derive(Clone, Debug, Default)]
pub(super) struct Inheritance {
    mode: Mode,
    samples: Samples,
}

impl Inheritance {
    /// Describes the symptom that has made new processes necessary, if any.
    pub(super) fn cold_reason(&self) -> Option<String> {
        match &self.mode {
            Mode::Warm => None,
            Mode::Cold(symptom) => Some(symptom.to_string()),
        }
    }
}

impl Monitor<'_> {
    /// Returns the state of this attempt that its trials need.
    pub(super) fn inheritance(&self) -> Inheritance {
        Inheritance {
            mode: self.mode.clone(),
            samples: self.samples.borrow().clone(),
        }
    }
}

/// The attempts at one race.
struct Attempts<'a> {
    case: &'a Case,
    options: &'a SearchOptions<'a>,
    recordings: &'a [Recording],
    profile: &'a RefCell<ServerProfile>,
    time_slice: Option<&'a TimeSlice>,
    start: Inheritance,
    excused: BTreeSet<usize>,
    /// Whether the pair has served no other race.
    is_pair_new: bool,
    /// The depth of login before this race, and those that remain to be tried on this pair.
    usual_depth: usize,
    untried_depths: Vec<usize>,
}

/// Searches a case whose two processes are instances of one server command.
pub(super) fn explore(
    database: &mut Database,
    case: &Case,
    options: &SearchOptions<'_>,
    command: &ServerCommand,
    on_run: &mut dyn FnMut(&Counts),
) -> Result<(Exploration, Learned), ProxyError> {
    let recordings = &command.recordings;
    let profile = &*command.profile;
    let precedent = options.trial.as_ref().and_then(|trial| trial.precedent);
    let is_irreproducible = |process: &usize| {
        let number = recordings[*process].own.number;
        profile.borrow().irreproducible.contains(&number)
    };
    let mut attempts = Attempts {
        case,
        options,
        recordings,
        profile,
        time_slice: command.time_slice.as_deref(),
        start: precedent.map(|own| own.servers.clone()).unwrap_or_default(),
        excused: (0..recordings.len()).filter(is_irreproducible).collect(),
        is_pair_new: !database.servers.get_mut().pair(false).is_running(),
        usual_depth: profile.borrow().login_depth,
        untried_depths: Vec::new(),
    };
    attempts.untried_depths = attempts.depths();
    let known_symptom = profile.borrow().cold.get(&race_key(recordings)).cloned();
    if let (None, Some(symptom)) = (precedent, known_symptom) {
        attempts.start.mode = Mode::Cold(symptom);
    }
    loop {
        let monitor = attempts.monitor();
        let result = explore::explore(database, case, options, Some(&monitor), on_run);
        match monitor.symptom.take() {
            Some(_) if lazy::is_void(database) => return result,
            Some(symptom) => {
                attempts.treat(database, symptom);
                if attempts.monitor().check_time_slice().is_err() {
                    return result.map(|(exploration, learned)| (voided(exploration), learned));
                }
            }
            None if monitor.is_warm() => return result,
            None => {
                let servers = database.servers.get_mut();
                for logs_stacks in [false, true] {
                    *servers.pair(logs_stacks) = Pair::default();
                }
                return result;
            }
        }
    }
}

/// Does `work` with a monitor that only gets the servers ready, in the way that earlier races have needed.
/// It leaves the profile as it is, since its runs may start from rows that no test has had.
pub(super) fn unmonitored<T>(
    database: &mut Database,
    command: &ServerCommand,
    work: impl FnOnce(&mut Database, &Monitor<'_>) -> T,
) -> T {
    let recordings = &command.recordings;
    let profile = &*command.profile;
    let symptom = profile.borrow().cold.get(&race_key(recordings)).cloned();
    let monitor = Monitor {
        recordings,
        mode: symptom.map_or(Mode::Warm, Mode::Cold),
        profile,
        excused: BTreeSet::new(),
        samples: RefCell::default(),
        symptom: RefCell::default(),
        time_slice: None,
        accesses: RefCell::default(),
    };
    let result = work(database, &monitor);
    let pair = database.servers.get_mut().pair(false);
    if monitor.is_warm() {
        // A later departure must not count against its request.
        for seat in &mut pair.seats {
            seat.has_served = true;
        }
    } else {
        *pair = Pair::default();
    }
    result
}

/// Returns the result of an attempt without its runs and its findings, which a symptom has discredited.
fn voided(exploration: Exploration) -> Exploration {
    let verdict = Verdict::stopped("the server seems to keep state in memory".to_owned());
    Exploration::new(verdict, exploration.scope)
}

impl<'a> Attempts<'a> {
    fn monitor(&self) -> Monitor<'a> {
        Monitor {
            recordings: self.recordings,
            mode: self.start.mode.clone(),
            profile: self.profile,
            excused: self.excused.clone(),
            samples: RefCell::new(self.start.samples.clone()),
            symptom: RefCell::default(),
            time_slice: self.time_slice,
            accesses: RefCell::default(),
        }
    }

    /// Returns the depths of login to try after a departure, the last first. The usual one is among them,
    /// because a session can end. So is 0: the reset erases a new session that is in the database.
    fn depths(&self) -> Vec<usize> {
        let deepest = self.recordings.iter().map(|own| own.logins.len()).max();
        let deepest = deepest.unwrap_or_default();
        let without_login = (deepest > 0 && self.usual_depth > 0).then_some(0);
        without_login
            .into_iter()
            .chain((1..=deepest).rev())
            .collect()
    }

    fn set_depth(&mut self, database: &mut Database, depth: usize) {
        self.profile.borrow_mut().login_depth = depth;
        for seat in database.servers.get_mut().seats() {
            seat.logins = Logins::default();
        }
    }

    /// Returns whether a request behaves as in its test if it starts from the rows that it had there.
    fn is_reproducible(&self, database: &mut Database, process: usize) -> bool {
        let monitor = self.monitor();
        let recording = &self.recordings[process];
        let policy = explore::policy(self.case, self.options);
        let interrupt = self.options.interrupt;
        let request = (&*recording.own, process);
        let sent = database.searching(|database| {
            monitor.prepare(database, self.case, &policy, interrupt)?;
            login::send_alone(database, self.case, &policy, request, interrupt, |run| {
                let response = run.members[process].server.responses.first();
                response.is_some_and(|response| response.status == Ok(recording.status))
                    && monitor.has_read_as_recorded(run, process)
            })
        });
        sent.unwrap_or(false)
    }

    /// Changes the conditions for the next attempt. Each change can be made only a few times, and new
    /// processes have no symptoms.
    fn treat(&mut self, database: &mut Database, symptom: Symptom) {
        if let Symptom::Departure {
            process,
            has_own_rows,
            is_instance_new,
        } = symptom
        {
            if !has_own_rows && self.is_reproducible(database, process) {
                self.excused.insert(process);
                return;
            }
            if let Some(depth) = self.untried_depths.pop() {
                return self.set_depth(database, depth);
            }
            // New processes need the login with which this pair has served the request.
            let has_logged_in = self.is_pair_new && !is_instance_new;
            if !has_logged_in && !self.depths().is_empty() {
                self.set_depth(database, self.usual_depth);
            }
            if self.is_pair_new && is_instance_new {
                let number = self.recordings[process].own.number;
                self.profile.borrow_mut().irreproducible.insert(number);
                self.excused.insert(process);
                return;
            }
        }
        *database.servers.get_mut().pair(false) = Pair::default();
        if std::mem::replace(&mut self.is_pair_new, true) {
            // A fix may be the cause.
            if self.options.trial.is_none() {
                let cold = &mut self.profile.borrow_mut().cold;
                cold.insert(race_key(self.recordings), symptom.clone());
            }
            self.start.mode = Mode::Cold(symptom);
        } else {
            self.untried_depths = self.depths();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_explains_only_its_own_differences_in_races_of_its_requests() {
        let rows = |table: &str| Symptom::RowCount(table.into());
        let profile = ServerProfile {
            controls: [(vec![1, 1], vec![rows("audit")])].into(),
            ..ServerProfile::default()
        };
        assert!(profile.explains(&rows("audit"), &vec![1, 2]));
        assert!(!profile.explains(&rows("audit"), &vec![2, 2]));
        assert!(!profile.explains(&rows("seat"), &vec![1, 1]));
    }

    #[test]
    fn a_request_is_irreproducible_only_if_it_is_from_both_sets_of_rows() {
        let profile = |numbers: [usize; 2]| ServerProfile {
            irreproducible: numbers.into(),
            ..ServerProfile::default()
        };
        let mut first = profile([1, 2]);
        first.retain_confirmed(&profile([2, 3]));
        assert_eq!(first.irreproducible, [2].into());
    }
}
