//! The input of a search: its case, its limits, and the recording of a test if it is part of a scan.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use rowlock_model::finding::Finding;
use rowlock_model::http::Request;
use rowlock_model::observed::Observed;
use rowlock_model::sql_text::fold;
use rowlock_model::verdict::{Counts, Violation};
use rowlock_oracle::{Exemption, KnownTurn};
use rowlock_program::Credential;
use rowlock_scenarios::Case;

use crate::halt::{Interrupt, MemorySymptom};
use crate::proxy::Swap;

/// A case, and the way in which it is searched.
#[derive(Clone, Copy)]
pub struct SearchOptions<'a> {
    /// The case.
    pub case: &'a Case,
    /// The limits.
    pub limits: SearchLimits,
    /// The orders to cover.
    pub orders: Orders,
    /// Whether to continue after a violation that has a finding, as every search does after a run that is
    /// for review. Such a violation is reported only if it can be reproduced.
    pub keeps_going: bool,
    /// The rows and the requests of a test. The setup then runs only if it differs from the last one.
    pub test: Option<&'a RecordedTest>,
    /// Determines the random numbers of programs on SQLite. On a server, they draw real ones.
    pub seed: u64,
    /// Stops the search.
    pub interrupt: Interrupt<'a>,
    /// Is called after each concurrent order.
    pub on_run: &'a dyn Fn(&Counts),
    /// Derives the cause of a violation from the reads and writes of the run that has reproduced it.
    pub explain: fn(&mut Violation, &Observed),
}

impl<'a> SearchOptions<'a> {
    /// Returns the options of a search of all orders that stops at a violation and does not explain it.
    pub fn new(case: &'a Case, limits: SearchLimits, interrupt: Interrupt<'a>) -> Self {
        SearchOptions {
            case,
            limits,
            orders: Orders::All,
            keeps_going: false,
            test: None,
            seed: 0,
            interrupt,
            on_run: &|_| {},
            explain: |_, _| {},
        }
    }

    /// Returns whether the search ends at a violation with this finding. A stated property has none.
    pub(super) fn stops_at(&self, finding: Option<&Finding>) -> bool {
        finding.is_none_or(|finding| finding.kind.is_violation() && !self.keeps_going)
    }
}

impl fmt::Debug for SearchOptions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SearchOptions").finish_non_exhaustive()
    }
}

/// The limits of a search. Reaching one makes the verdict `incomplete`.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    /// The maximum number of states in the model of the runs.
    pub states: u64,
    /// The maximum number of choices in one run. More than 1,000 are never made.
    pub depth: u32,
    /// How long a program may sleep. A run may outlast the earlier ones by three times as much.
    pub program_timeout: Duration,
    /// Returns whether the user has asked to stop. Only that ends the run that explains the last violation.
    pub is_interrupted: fn() -> bool,
}

/// The orders of statements that a search covers. A *preemption* is a switch away from a connection that
/// could have continued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Orders {
    /// All of them.
    #[default]
    All,
    /// Those with at most this many preemptions. If a process checks and acts twice in a row, the lockstep is
    /// added, in which the processes take turns after every statement.
    Preemptions(u32),
    /// The few that expose most races: the lockstep, and those that interrupt a process just before its
    /// first or its last write. The verdict is never `holds`.
    Promising,
}

/// The rows and the results that a scan has recorded in a test. The setup of its case creates empty
/// tables, and the processes are HTTP servers with one request each.
#[derive(Clone, Debug, Default)]
pub struct RecordedTest {
    /// A script that inserts the initial rows. Foreign keys are not checked.
    pub rows: Arc<str>,
    /// The tables whose rows are not in that script.
    pub lazy_tables: Vec<Arc<LazyTable>>,
    /// The start of a serial order, as the test has run it.
    pub known_turns: Vec<KnownTurn>,
    /// Whether the test has used another database, which may accept SQL that this one does not. A run then
    /// proves nothing if it has invalid SQL that the serial runs do not.
    pub is_translated: bool,
    /// The table that stands in for a cache. A write to it does not count when the search chooses a pause
    /// before a process's writes.
    pub cache: &'static str,
    /// Set if the processes are two instances of one command, which then keep running after the search.
    pub command: Option<ServerCommand>,
    /// The values that the database sees in place of those of each process, as far as they have any.
    pub swaps: Vec<Swap>,
    /// The differences that the judge is to accept.
    pub exemptions: &'static [Exemption<'static>],
}

type Script = Box<dyn FnOnce() -> Arc<str> + Send>;

/// A table of a [`RecordedTest`] whose rows are loaded only if a statement can read them,
/// also through a view, a routine, a trigger or a foreign key. Later searches then load them at once.
pub struct LazyTable {
    /// Its folded name.
    pub(super) name: String,
    script: LazyLock<Arc<str>, Script>,
    pub(super) is_needed: AtomicBool,
}

impl LazyTable {
    /// `name` has no schema and no quotes. `script` returns the statements that insert the rows.
    pub fn new(name: &str, script: impl FnOnce() -> Arc<str> + Send + 'static) -> LazyTable {
        LazyTable {
            name: fold(name),
            script: LazyLock::new(Box::new(script)),
            is_needed: AtomicBool::new(false),
        }
    }

    /// Returns the statements that insert the rows.
    pub fn script(&self) -> &str {
        &self.script
    }
}

impl fmt::Debug for LazyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LazyTable");
        fields.field("name", &self.name).finish_non_exhaustive()
    }
}

/// A request as a test has sent it.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// Its position among all recorded requests.
    pub number: usize,
    /// Its method, path, headers and body.
    pub request: Request,
    /// The rows before it, as in [`RecordedTest::rows`].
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
pub struct RacedRequest {
    /// The request.
    pub recorded: Arc<RecordedRequest>,
    /// The status of its response.
    pub status: u16,
    /// The text of its statements.
    pub statements: Vec<String>,
    /// The sets of earlier requests that may give an instance the session that it needs, the smallest first.
    pub logins: Vec<Vec<Arc<RecordedRequest>>>,
}

impl RacedRequest {
    /// Returns the `depth`th set of [`logins`](Self::logins), counting from 1, or the last one.
    pub(super) fn login(&self, depth: usize) -> &[Arc<RecordedRequest>] {
        let set = self.logins.iter().take(depth).next_back();
        set.map_or(&[], Vec::as_slice)
    }
}

/// The command whose instances are the two processes of a race. All races of one
/// [`Proxy`](crate::proxy::Proxy) must have the same command.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The request of each process.
    pub recordings: Vec<RacedRequest>,
    /// Is shared by all its races, which add to it.
    pub profile: Rc<RefCell<ServerProfile>>,
    /// Present if other races are waiting for their first runs.
    pub time_slice: Option<Rc<TimeSlice>>,
}

/// The time that a race may take while others are waiting. Unlike an interrupt, its end takes effect only
/// between two orders, which keeps the servers running. It also ends when the race turns out to need new
/// processes for every run.
#[derive(Debug)]
pub struct TimeSlice {
    pub(super) end: Instant,
    pub(super) has_yielded: Cell<bool>,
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
pub(super) type RaceKey = Vec<usize>;

/// The behavior of a server that earlier races have revealed.
#[derive(Clone, Debug, Default)]
pub struct ServerProfile {
    /// Which [set of requests](RacedRequest::login) an instance needs first.
    pub(super) login_depth: usize,
    /// The numbers of the requests that depart from their tests on new processes too.
    pub(super) irreproducible: BTreeSet<usize>,
    /// The differences between two runs of one serial order on new processes, for each race that has had those.
    pub(super) noise: BTreeMap<RaceKey, Vec<MemorySymptom>>,
    /// The races that need new processes for every run, each with the reason.
    pub(super) cold: BTreeMap<RaceKey, MemorySymptom>,
}

impl ServerProfile {
    /// Returns whether new processes have had a difference too, with only the requests of a race.
    pub(super) fn explains(&self, symptom: &MemorySymptom, race: &RaceKey) -> bool {
        self.noise.iter().any(|(requests, differences)| {
            requests.iter().all(|number| race.contains(number)) && differences.contains(symptom)
        })
    }

    /// Forgets that a request cannot be reproduced, unless the same race has shown it from `other` rows too.
    pub fn retain_confirmed(&mut self, other: &ServerProfile) {
        self.irreproducible = &self.irreproducible & &other.irreproducible;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_explains_only_its_own_differences_in_races_of_its_requests() {
        let rows = |table: &str| MemorySymptom::RowCount(table.into());
        let profile = ServerProfile {
            noise: [(vec![1, 1], vec![rows("audit")])].into(),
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
