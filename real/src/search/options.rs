//! The input of a search: its case, its limits, and the recording of a test if it is part of a
//! scan.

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
use rowlock_testbed::programs::alignment::Alignment;

use crate::halt::{Interrupt, MemorySymptom};
use crate::proxy::Swap;

/// A case, and the way in which it is searched.
#[derive(Clone, Copy)]
pub struct SearchOptions<'a> {
    /// The scenario to check, for one database and one isolation level.
    pub case: &'a Case,
    /// The limits, such as the number of steps in a run, at which the search gives up with the
    /// verdict `incomplete`.
    pub limits: SearchLimits,
    /// Which interleavings of the processes' statements the search tries.
    pub orders: Orders,
    /// The number of wake-ups for which the search follows each program, if the programs are workers
    /// that keep polling. Their sleeps then take no real time, which needs the supervisor.
    pub wakeups: Option<u32>,
    /// Whether such workers are followed further, in one order, as long as a property that is checked at
    /// the end is false. Otherwise the job of such a run counts as unfinished at once.
    pub finishes_jobs: bool,
    /// Whether a run in which all processes finish records the values in the final rows.
    pub records_values: bool,
    /// Whether a search of all orders first covers those without a fault, and then those with each kind
    /// of fault alone. It has then established something even if its [budget](rowlock_model::work) ends.
    pub divides_faults: bool,
    /// Whether episodes will inject the faults after this search. Otherwise a divided search of polling workers
    /// keeps half of its steps for the faults, even if it has not covered the orders without one.
    pub precedes_episodes: bool,
    /// Whether to continue after a violation of a built-in check, in order to find further races.
    /// Such a violation is then reported only if a second run reproduces it. Regardless of this
    /// flag, a search continues after a result that is only for review, and stops at the violation
    /// of a property that the user has stated.
    pub keeps_going: bool,
    /// Whether a search of all orders of programs that finds nothing continues with the runs that it has saved
    /// by assuming that copies behave alike, and that a program repeats its reactions.
    pub tests_assumptions: bool,
    /// The recorded rows and results of a test, if the search is part of a scan. The setup of the
    /// case then runs only if it differs from that of the previous search.
    pub test: Option<&'a RecordedTest>,
    /// The statements that the programs are assumed to have gained or lost, if they follow a saved order.
    pub alignment: Option<&'a Alignment>,
    /// The seed for the random numbers of programs that use a SQLite file. Programs that use a
    /// database server get real random numbers, unless their [wake-ups](Self::wakeups) are bounded.
    pub seed: u64,
    /// A function that is called whenever a run waits. It can stop the search by returning `Break`
    /// with a reason.
    pub interrupt: Interrupt<'a>,
    /// A function that is called after each concurrent run, with the counts of the search so far.
    pub on_run: &'a dyn Fn(&Counts),
    /// Derives the cause of a violation from the reads and writes of the run that has reproduced
    /// it.
    pub explain: fn(&mut Violation, &Observed),
}

impl<'a> SearchOptions<'a> {
    /// Returns the options of a search of all orders that stops at a violation and does not explain
    /// it.
    pub fn new(case: &'a Case, limits: SearchLimits, interrupt: Interrupt<'a>) -> Self {
        SearchOptions {
            case,
            limits,
            orders: Orders::All,
            wakeups: None,
            finishes_jobs: true,
            records_values: false,
            divides_faults: false,
            precedes_episodes: false,
            keeps_going: false,
            tests_assumptions: false,
            test: None,
            alignment: None,
            seed: 0,
            interrupt,
            on_run: &|_| {},
            explain: |_, _| {},
        }
    }

    /// Returns whether the search ends at a violation that has this finding. `None` means a
    /// violation without a finding, such as that of a property that the user has stated, which
    /// always ends the search. A finding that is only for review never does.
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
    /// The maximum number of states in the model that the search builds from its runs, in order to
    /// predict which orders it need not run.
    pub states: u64,
    /// The maximum number of scheduling decisions in one run, such as which statement to send next.
    /// A value above 1,000 has the same effect as 1,000.
    pub depth: u32,
    /// How long a program may sleep or hang. Once a run has more steps than any earlier run, it may
    /// continue for three times this duration before it counts as endless.
    pub program_timeout: Duration,
    /// How long a program may compute without becoming idle.
    pub busy_timeout: Duration,
    /// Returns whether the user has asked to stop, as with Ctrl-C. The extra run that finds the
    /// cause of the violation at which a search stops checks this instead of
    /// [`SearchOptions::interrupt`], so that a time limit cannot leave the violation unexplained.
    pub is_interrupted: fn() -> bool,
}

/// The orders of statements that a search covers. A *preemption* is a switch away from a connection
/// that could have continued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Orders {
    /// All orders, with any number of preemptions.
    #[default]
    All,
    /// The orders with at most this many preemptions. If a process has two check-then-act sequences
    /// in a row, one preemption may not expose its race. The search then adds the *lockstep* order,
    /// in which the processes alternate after every statement.
    Preemptions(u32),
    /// Only the few orders that expose most races: the one in which the processes alternate after
    /// every statement, and those that pause a process just before its first or its last write.
    /// Other orders are skipped, so the verdict is never `holds`.
    Promising,
}

/// The rows and the results that a scan has recorded in a test. The setup of its case creates empty
/// tables, and the processes are HTTP servers with one request each.
#[derive(Clone, Debug, Default)]
pub struct RecordedTest {
    /// A SQL script that inserts the initial rows. Foreign keys are not checked while it runs.
    pub rows: Arc<str>,
    /// The tables whose rows are not in `rows`, and are loaded only if a statement can read them.
    pub lazy_tables: Vec<Arc<LazyTable>>,
    /// The results that the requests had in the test, such as their statuses, in the order in which
    /// the test sent them. A serial run that begins with the same requests must repeat these
    /// results.
    pub known_turns: Vec<KnownTurn>,
    /// Whether the test ran on another kind of database, such as SQLite, which may accept SQL that
    /// the server of the search does not. If the server rejects SQL as invalid in a concurrent run,
    /// with an error that no serial run has had, that run is then inconclusive instead of a
    /// violation.
    pub is_translated: bool,
    /// The name of the table in which the scan stores the application's cache, so that the
    /// processes share it. Writes to this table are ignored when the search chooses to pause a
    /// process before its first or last write.
    pub cache: &'static str,
    /// Set if the processes are two application servers that one command starts. They keep running
    /// after the search, for use in later races.
    pub command: Option<ServerCommand>,
    /// For each process, by its index, the values that the proxy replaces between that process and
    /// the database. For example, another email address makes a copy of a request act as a second
    /// user. A process without an entry has no replacements.
    pub swaps: Vec<Swap>,
    /// The harmless differences between a concurrent run and the serial runs that must not be
    /// reported.
    pub exemptions: &'static [Exemption<'static>],
}

type Script = Box<dyn FnOnce() -> Arc<str> + Send>;

/// A table of a [`RecordedTest`] that is left empty, to save time, until a statement can read it,
/// either directly or through a view, a routine, a trigger or a foreign key. From then on its rows
/// are loaded for every run, also in later searches that share this value.
pub struct LazyTable {
    /// The name of the table, normalized by [`fold`] (in lowercase, and truncated as PostgreSQL
    /// does).
    pub(super) name: String,
    script: LazyLock<Arc<str>, Script>,
    pub(super) is_needed: AtomicBool,
}

impl LazyTable {
    /// Creates a table whose rows are not needed yet. `name` must have no schema and no quotes.
    /// `script` returns the statements that insert the rows, and is called only on first use.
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
    /// The position of this request among all HTTP requests that the scan has recorded.
    pub number: usize,
    /// Its method, path, headers and body.
    pub request: Request,
    /// A SQL script that inserts the rows that the database had just before this request, as in
    /// [`RecordedTest::rows`].
    pub rows: Arc<str>,
    /// The tables that `rows` leaves out.
    pub lazy_tables: Vec<Arc<LazyTable>>,
    /// The credentials that the response to this request has issued, such as a session cookie or a
    /// token in its JSON body.
    pub issued: Vec<Credential>,
}

impl RecordedRequest {
    /// Returns whether one of its headers contains the value of a credential.
    pub fn carries(&self, credential: &str) -> bool {
        let mut headers = self.request.headers.iter();
        headers.any(|(_, value)| value.contains(credential))
    }
}

/// One of the two requests of a race on servers that a [`ServerCommand`] starts, with what the
/// request did in its test.
#[derive(Clone, Debug)]
pub struct RacedRequest {
    /// The HTTP request as its test sent it, with the rows that the database had at that time.
    pub recorded: Arc<RecordedRequest>,
    /// The HTTP status that the request got in its test.
    pub status: u16,
    /// The SQL that the application sent while it handled the request in its test.
    pub statements: Vec<String>,
    /// Alternative sets of earlier requests of the test, such as a login, the smallest set first. A
    /// newly started server may have to receive one of these sets before it accepts this request,
    /// for example because it keeps its sessions in memory.
    pub logins: Vec<Vec<Arc<RecordedRequest>>>,
}

impl RacedRequest {
    /// Returns the earlier requests to send in order to log in: the set of [`logins`](Self::logins)
    /// at position `depth`, counting from 1, or the last set if there are fewer. A `depth` of 0
    /// means no login, and gives an empty slice.
    pub(super) fn login(&self, depth: usize) -> &[Arc<RecordedRequest>] {
        let set = self.logins.iter().take(depth).next_back();
        set.map_or(&[], Vec::as_slice)
    }
}

/// The command that starts the application's server in a scan, with what a race needs to use it.
/// Each of the two requests of the race goes to its own instance. All races of one
/// [`Proxy`](crate::proxy::Proxy) must have the same command.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The request of each process.
    pub recordings: Vec<RacedRequest>,
    /// What has been learned about the application's server. All races of the command share this
    /// value, and each adds to it.
    pub profile: Rc<RefCell<ServerProfile>>,
    /// The time after which this race must stop in favor of other races. It is set only if other
    /// requests of the scan are still waiting for their first race.
    pub time_slice: Option<Rc<TimeSlice>>,
}

/// The time that one race of a scan may take while other races are waiting. An interrupt can stop a
/// run in the middle, but the end of a time slice takes effect only between two runs, so that the
/// application servers can keep running. The slice also ends early if the race turns out to need
/// newly started servers for every run, which is slow.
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

/// Identifies a race by the [numbers](RecordedRequest::number) of its two recorded requests.
pub(super) type RaceKey = Vec<usize>;

/// What the earlier races of a scan have revealed about the application's server, such as which
/// login requests it needs and which races are affected by state in its memory.
#[derive(Clone, Debug, Default)]
pub struct ServerProfile {
    /// Which [set of login requests](RacedRequest::login) a server process must receive before the
    /// requests of a race, counting from 1. It is 0 if no login is needed.
    pub(super) login_depth: usize,
    /// The numbers of the recorded requests that behave differently than in their tests even on a
    /// newly started server, so that state in the server's memory is not the cause.
    pub(super) irreproducible: BTreeSet<usize>,
    /// For each race, the differences between two runs of the same serial order on newly started
    /// servers, such as a column with random values. State in memory cannot have caused them. A
    /// race has an entry only once those two runs have been made.
    pub(super) noise: BTreeMap<RaceKey, Vec<MemorySymptom>>,
    /// The races for which the servers must be started again for every run, each with the sign of
    /// state in memory that has made this necessary.
    pub(super) cold: BTreeMap<RaceKey, MemorySymptom>,
}

impl ServerProfile {
    /// Returns whether `symptom` is known not to come from state in the server's memory, because
    /// two runs on newly started servers have differed in the same way. Only the runs of races
    /// whose requests all belong to `race` count.
    pub(super) fn explains(&self, symptom: &MemorySymptom, race: &RaceKey) -> bool {
        self.noise.iter().any(|(requests, differences)| {
            requests.iter().all(|number| race.contains(number)) && differences.contains(symptom)
        })
    }

    /// Keeps a request marked as irreproducible only if `other` marks it too. A request is
    /// irreproducible if it behaves differently than in its test even on a new server. `other` is
    /// the profile from an attempt at the same race with other initial rows: if the request worked
    /// there, the rows were the cause.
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
