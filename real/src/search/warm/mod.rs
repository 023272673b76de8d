//! Races requests on [servers that keep running](crate::proxy::warm), unless their memory matters.
//!
//! A cache or a rate limiter outlasts the reset of the rows. It can hide a race, or look like one. A
//! [`Monitor`] looks for [`Symptom`]s of that in every run. After one, the race is attempted again: after a
//! login, on a new pair, and finally with new processes for every run. A finding must also occur on a
//! second pair, between two serial runs that have the expected outcome there.

mod login;
mod monitor;
mod symptoms;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::http::Request;
use rowlock_model::verdict::{Counts, Exploration};
use rowlock_program::Credential;
use rowlock_scenarios::Case;

pub(super) use self::monitor::Monitor;
use self::monitor::Samples;
use self::symptoms::Column;
pub(super) use self::symptoms::Symptom;
use super::{LazyTable, Learned, SearchOptions, explore, lazy};
use crate::proxy::ProxyError;
use crate::proxy::database::Database;
use crate::proxy::warm::{Logins, Pair, Shape};

/// How often a race is attempted again because a timer has been discovered that may have disturbed it.
/// A server may have dozens that first fire soon after its start, and new instances would only repeat that.
const TIMER_RETRIES: u32 = 20;

/// A request as a test has sent it.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// Its position among all recorded requests.
    pub number: usize,
    /// What was sent.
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

/// What a test has recorded about the request of a process whose server is a command.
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

/// What is known about the command whose instances are the two processes of a survey. All surveys of one
/// [`Proxy`](crate::proxy::Proxy) must have the same command.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The request of each process.
    pub recordings: Vec<Recording>,
    /// Is shared by all its surveys, which add to it.
    pub lessons: Rc<RefCell<Lessons>>,
}

/// What earlier races have shown about a server.
#[derive(Clone, Debug, Default)]
pub struct Lessons {
    /// Which [set of requests](Recording::login) an instance needs first.
    login_depth: usize,
    /// The numbers of the requests that depart from their tests on new processes too.
    irreproducible: BTreeSet<usize>,
    /// The columns whose values vary on new processes too.
    generated: BTreeSet<Column>,
    /// The statements of timers that a request sends too, each with its number.
    claims: BTreeSet<(usize, Shape)>,
}

impl Lessons {
    /// Returns the statements of timers that some requests send too.
    fn claimed_by(&self, recordings: &[Recording]) -> BTreeSet<Shape> {
        let is_raced = |number: usize| recordings.iter().any(|each| each.own.number == number);
        let claims = self.claims.iter().filter(|(number, _)| is_raced(*number));
        claims.map(|(_, shape)| shape.clone()).collect()
    }

    /// Adds the statements of each request, by its number. Returns whether any is new.
    fn add_claims(&mut self, claims: BTreeMap<usize, BTreeSet<Shape>>) -> bool {
        let known = self.claims.len();
        for (number, shapes) in claims {
            self.claims
                .extend(shapes.into_iter().map(|shape| (number, shape)));
        }
        self.claims.len() > known
    }

    /// Forgets that a request cannot be reproduced, unless the same race has shown it from `other` rows too.
    pub fn retain_confirmed(&mut self, other: &Lessons) {
        self.irreproducible = &self.irreproducible & &other.irreproducible;
    }
}

/// Which processes serve the runs of a race.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// The same ones.
    #[default]
    Warm,
    /// New ones for every run, because of this symptom.
    Cold(Symptom),
}

/// What the trials of fixes take over from the search of their race.
#[derive(Clone, Debug, Default)]
pub(super) struct Inheritance {
    mode: Mode,
    samples: Samples,
}

impl Inheritance {
    /// Says what the servers did that made new processes necessary, if they were.
    pub(super) fn cold_reason(&self) -> Option<String> {
        match &self.mode {
            Mode::Warm => None,
            Mode::Cold(symptom) => Some(symptom.to_string()),
        }
    }
}

impl Monitor<'_> {
    /// Returns what trials need to know about this attempt.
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
    lessons: &'a RefCell<Lessons>,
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
    let lessons = &*command.lessons;
    let precedent = options.trial.as_ref().and_then(|trial| trial.precedent);
    let is_irreproducible = |process: &usize| {
        let number = recordings[*process].own.number;
        lessons.borrow().irreproducible.contains(&number)
    };
    let mut attempts = Attempts {
        case,
        options,
        recordings,
        lessons,
        start: precedent.map(|own| own.servers.clone()).unwrap_or_default(),
        excused: (0..recordings.len()).filter(is_irreproducible).collect(),
        is_pair_new: !database.servers.get_mut().pair(false).is_running(),
        usual_depth: lessons.borrow().login_depth,
        untried_depths: Vec::new(),
    };
    attempts.untried_depths = attempts.depths();
    let timers = |database: &Database| database.servers.borrow().background.statements.len();
    let mut retries = 0..TIMER_RETRIES;
    loop {
        let monitor = attempts.monitor();
        let known_timers = timers(database);
        database.servers.get_mut().background.claimed = lessons.borrow().claimed_by(recordings);
        let result = explore::explore(database, case, options, Some(&monitor), on_run);
        match monitor.symptom.take() {
            Some(_) if lazy::is_void(database) => return result,
            Some(_) if timers(database) > known_timers && retries.next().is_some() => {}
            Some(symptom) => attempts.treat(database, symptom),
            // The runs have lacked those statements.
            None if (options.interrupt)().is_continue()
                && lessons.borrow_mut().add_claims(monitor.claims()) => {}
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

impl<'a> Attempts<'a> {
    fn monitor(&self) -> Monitor<'a> {
        Monitor {
            recordings: self.recordings,
            mode: self.start.mode.clone(),
            lessons: self.lessons,
            excused: self.excused.clone(),
            samples: RefCell::new(self.start.samples.clone()),
            symptom: RefCell::default(),
            constant: RefCell::default(),
            withheld: RefCell::default(),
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
        self.lessons.borrow_mut().login_depth = depth;
        for seat in database.servers.get_mut().seats() {
            seat.logins = Logins::default();
        }
    }

    /// Returns whether a request does what it did in its test if it starts from the rows that it had there.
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

    /// Changes what the next attempt does differently. Each change can be made only a few times, and new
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
                self.lessons.borrow_mut().irreproducible.insert(number);
                self.excused.insert(process);
                return;
            }
        }
        *database.servers.get_mut().pair(false) = Pair::default();
        if std::mem::replace(&mut self.is_pair_new, true) {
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
    fn a_request_is_irreproducible_only_if_it_is_from_both_sets_of_rows() {
        let lessons = |numbers: [usize; 2]| Lessons {
            irreproducible: numbers.into(),
            ..Lessons::default()
        };
        let mut first = lessons([1, 2]);
        first.retain_confirmed(&lessons([2, 3]));
        assert_eq!(first.irreproducible, [2].into());
    }
}
