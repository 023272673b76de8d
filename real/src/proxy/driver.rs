//! Runs a program, or replays its recorded behavior from earlier runs instead of starting it.
//!
//! A *reaction* is everything that a program does between an input, such as a reply of the
//! database, and the next time that it is idle. A deterministic program reacts identically to
//! identical bytes. A search therefore records the reactions in a trie that is indexed by the
//! inputs, and starts the program only when it needs a reaction that is not in the trie.
//!
//! A reaction is reused only after two runs have produced the same one. A program that generates
//! tokens or timestamps is therefore started in every run that reaches such a value. The exception
//! is a value that appears only in the standard output, or in a response body after the excerpt
//! that is compared. In that case the text of the first run is reused, and the search repeats a run
//! without reuse before it reports a difference in such a text. A search that has reused a reaction
//! also runs the programs once more before it passes, in case they have begun to react differently.
//!
//! A scan also reuses the reactions that contain generated values ([`Reuse::Always`]). It verifies
//! each of its findings in a run without reuse.

mod backend;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::{Disruption, Release};
use rowlock_model::http::Response;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::work;
use rowlock_program::driver::{BUSY_TIMEOUT, Driven, Pace, horizon};
use rowlock_program::{
    Closer, ConnectionId, DatabaseUse, Environment, Exit, Files, Instance, Program, ProgramError,
    ServerState, SqliteFile,
};
use rowlock_scenarios::report::Report;

use crate::halt::{Halt, Interrupt, Retry};

/// The minimum time between two runs in which a program behaves the same, for that to count as
/// proof that it is deterministic. It exceeds a second, so that even a timestamp in whole seconds
/// would differ.
pub(crate) const AGREEMENT_INTERVAL: Duration = Duration::from_millis(1_050);

/// The [steps](work) that must lie between two such runs. They usually take about as long as
/// [`AGREEMENT_INTERVAL`], but do not depend on the speed of the machine.
const AGREEMENT_STEPS: u64 = 1_000;

/// The maximum total size, in bytes, of the program behavior that is recorded for reuse in later
/// runs.
const MAX_RECORDED_BYTES: usize = 256 << 20;

/// Something that the proxy does to a program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Input {
    Send(ConnectionId, Arc<[u8]>),
    Close(ConnectionId),
    /// Resumes this thread, which has stopped at the lock of a SQLite file.
    Proceed(usize),
    /// Sends an HTTP request to the program, which is an HTTP server. The value is the request's
    /// title, such as `POST /orders`.
    Request(Arc<str>),
    /// Stops an HTTP server that has responded to its requests.
    Stop,
    /// Expires virtual timers until the program acts.
    Wake,
    /// Expires the virtual timers that are due, unless the program acts first.
    DueTimers(DueTimers),
    /// Like `DueTimers`, but the program's clock shows the current time from the first timer on, as after a pause.
    Timers,
    /// Ends the program's [stop before an event](ProgramDriver::stops_at_events).
    Release(Release),
    /// Writes this line to the standard input of the program.
    Line(Arc<str>),
    /// Sends nothing, and only waits for whatever the program does next. The first input of a
    /// program is always `Wait`.
    Wait,
    /// Sends `SIGTERM`, or changes whether new connections are refused.
    Disrupt(Disruption),
}

/// The timers that expire while a program waits for a reply, according to a schedule of the simulator.
/// Such a schedule has an event for the first timer of the wait. If a slow reply outlasts all timers
/// without a visible effect, it has a second event for the last of those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DueTimers {
    /// All timers that are due when the reply arrives.
    All,
    /// Only the timers that are due by this time since the start of the program. The program is paused
    /// from then on, so it finds the reply together with any later timer, such as a fatal timeout.
    Until(Duration),
}

/// The actions of a program between an input and the next time that it is idle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reaction {
    pub(crate) data: BTreeMap<ConnectionId, Vec<u8>>,
    pub(crate) closed: BTreeSet<ConnectionId>,
    pub(crate) exit: Option<Exit>,
    /// Who has closed the connections of the program, if it has exited. See [`Instance::closers`].
    pub(super) closers: BTreeMap<ConnectionId, Closer>,
    /// Everything that the program has printed to standard output since its start. It is empty
    /// unless the program has exited.
    pub(super) stdout: Arc<str>,
    /// The event lines that the program has reported to Rowlock, and its calls to HTTP services. A
    /// `GET` call is not an event, so its entry is `None`.
    pub(crate) events: Vec<Option<Report>>,
    /// Whether Rowlock has signaled to the program that it is idle. A worker can ask for this
    /// signal, in order to exit when it has no more work.
    is_told_idle: bool,
    /// Whether a sleep of the program was [skipped](WhenIdle::skips_sleeps).
    has_woken: bool,
    /// Whether a thread of the program has been stopped before a lock operation on its SQLite file, or before an event.
    pub(super) is_stopped: bool,
    /// The HTTP responses that the program has finished sending, in sorted order.
    pub(crate) responses: Vec<Response>,
    /// The state of the program after this reaction, if the program is an HTTP server.
    pub(crate) server: Option<ServerState>,
}

impl Reaction {
    /// Returns whether the program is waiting for the proxy: either it has sent data on a
    /// connection that is still open, or one of its threads has been stopped at the lock of a
    /// SQLite file.
    pub(crate) fn awaits_reply(&self) -> bool {
        self.is_stopped || self.data.keys().any(|id| !self.closed.contains(id))
    }

    /// Returns whether the program is an HTTP server that has nothing to do.
    fn is_server_unoccupied(&self) -> bool {
        self.server.as_ref().is_some_and(ServerState::is_unoccupied)
    }

    /// Returns whether two reactions of a program are equal, ignoring the standard output and the
    /// full bodies of HTTP responses (see [`texts`](Self::texts)).
    fn is_like(&self, other: &Reaction) -> bool {
        let Reaction {
            data,
            closed,
            exit,
            closers: _,
            stdout: _,
            has_woken: _,
            events,
            is_told_idle,
            is_stopped,
            responses,
            server,
        } = self;
        *data == other.data
            && *closed == other.closed
            && *exit == other.exit
            && *events == other.events
            && *is_told_idle == other.is_told_idle
            && *is_stopped == other.is_stopped
            && *server == other.server
            && responses
                .iter()
                .map(head)
                .eq(other.responses.iter().map(head))
    }

    /// Returns the full bodies of the HTTP responses, and the standard output. These texts do not
    /// influence the rest of a run, so they are ignored when reactions are compared.
    fn texts(&self) -> impl Iterator<Item = &Arc<str>> {
        let bodies = self.responses.iter().map(|response| &response.content);
        bodies.chain([&self.stdout])
    }

    /// Returns whether this reaction is an unfinished form of `whole`: the two differ, but they
    /// could become equal if the program did more.
    fn is_proper_prefix_of(&self, whole: &Reaction) -> bool {
        let continues =
            |(id, data): (_, &Vec<u8>)| whole.data.get(id).is_some_and(|all| all.starts_with(data));
        let is_in_whole = |response| whole.responses.iter().any(|other| head(other) == response);
        !self.is_like(whole)
            && self.exit.is_none()
            && whole.events.starts_with(&self.events)
            && self.responses.iter().map(head).all(is_in_whole)
            && self.closed.is_subset(&whole.closed)
            && self.data.iter().all(continues)
    }
}

/// Returns a response without its content.
fn head(response: &Response) -> Response {
    Response {
        content: Arc::default(),
        ..response.clone()
    }
}

/// Whether repeated runs have shown that a program always reacts to an input in the recorded way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Agreement {
    /// No later run has confirmed the reaction yet.
    Unconfirmed,
    Confirmed,
    /// Two runs have reacted differently to the same inputs.
    Varies,
}

/// What the proxy does when a program becomes idle without having sent a request to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WhenIdle {
    /// Whether to signal to the program that it is idle, if it has asked for that signal.
    pub(crate) is_told: bool,
    /// Whether to fire the program's virtual timers, one after another, until it sends a request.
    pub(crate) skips_sleeps: bool,
    /// How long to wait for the idle program to send a request.
    pub(crate) patience: Duration,
}

/// The key of an edge in the trie of recorded program behavior: an input for the program, and the
/// rules for what to do when the program becomes idle after that input.
type Edge = (Input, WhenIdle);

#[derive(Debug)]
struct Node {
    reaction: Reaction,
    agreement: Agreement,
    /// The labels of the processes whose real programs have had this reaction.
    witnesses: BTreeSet<Arc<str>>,
    children: BTreeMap<Edge, usize>,
}

impl Node {
    /// Returns whether the reaction can be replayed for the process `label`. The runs of other processes
    /// do not suffice, because a program that sends its own name does so in the same way in every run.
    fn is_confirmed_for(&self, label: &str) -> bool {
        self.agreement == Agreement::Confirmed && self.witnesses.contains(label)
    }
}

/// Selects which recorded reactions are replayed instead of running the program. A reaction is what
/// a program has done in response to one input, such as a reply of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// Replay only the reactions that have been the same in two runs. Processes that run the same
    /// program share their recordings, but each must have had a reaction once before it reuses it.
    #[default]
    Agreed,
    /// Never replay a reaction, and always run the program. Each process still records its own
    /// reactions.
    Never,
    /// Replay the latest recorded reactions of the same process, even if they contain random tokens
    /// or timestamps from an earlier run. A newly started program would generate other values, so
    /// it cannot continue from such a reaction. If an unrecorded input follows one, the whole run
    /// must be repeated with the real program.
    Always,
}

/// The start of a run, with the number of nodes that had been recorded and of steps that had been spent.
#[derive(Clone, Copy, Debug)]
struct RunStart {
    nodes: usize,
    steps: u64,
    time: Instant,
}

/// The recorded behavior of all programs, as a trie. Each path is a sequence of inputs, such as
/// replies of the database, and each node has the program's reaction to the last of these inputs.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    nodes: Vec<Node>,
    /// The number of `nodes`, from the first, that are old enough for the current run to confirm them.
    confirmable: usize,
    /// The starts of the runs within the last [`AGREEMENT_STEPS`], the oldest first.
    recent_starts: VecDeque<RunStart>,
    /// The index in `nodes` of the trie's root for each group of identical processes, by the name
    /// of the group.
    roots: BTreeMap<Arc<str>, usize>,
    bytes: usize,
    pub(crate) reuse: Reuse,
    /// Whether a program has changed or locked a file. Replaying a recorded reaction would not
    /// repeat that effect, so no reaction is reused once this is set.
    shares_files: bool,
    /// The labels of the processes for which the current order of statements needs a reaction that
    /// has not been recorded. When the run is repeated, these processes run their real programs.
    pub(crate) exhausted: BTreeSet<Arc<str>>,
    /// What the runs so far have left out, the latest first. For example, a program has used a
    /// service whose requests Rowlock does not schedule.
    leftovers: Vec<Leftover>,
    /// Which kind of database the programs under test have used, over all runs so far.
    database: DatabaseUse,
    /// The labels of the programs to which Rowlock has signaled, in at least one run, that they are
    /// idle.
    pub(crate) told_idle: BTreeSet<Arc<str>>,
}

impl Histories {
    /// Decides which reactions the next run can confirm, and returns how long that run must wait so that
    /// they are [`AGREEMENT_INTERVAL`] old. The decision rests on steps, because a reused reaction saves
    /// steps, and the load of the machine would otherwise change how far a budget reaches.
    pub(crate) fn begin_run(&mut self) -> Duration {
        let mut wait = Duration::ZERO;
        if self.reuse != Reuse::Agreed || self.shares_files {
            return wait;
        }
        let steps = work::spent();
        self.recent_starts.push_back(RunStart {
            nodes: self.nodes.len(),
            steps,
            time: Instant::now(),
        });
        while let Some(&start) = self.recent_starts.front()
            && start.steps + AGREEMENT_STEPS <= steps
        {
            self.recent_starts.pop_front();
            if start.nodes > self.confirmable {
                self.confirmable = start.nodes;
                wait = AGREEMENT_INTERVAL.saturating_sub(start.time.elapsed());
            }
        }
        wait
    }

    /// Returns what the runs so far have left out. The use of a SQLite file comes first, because it
    /// is the likely cause of any other problem.
    pub(crate) fn leftovers(&self) -> Vec<Leftover> {
        let mut all = self.leftovers.clone();
        if let Some(file) = self.database.sqlite_file() {
            let reason = format!("the program {file}; {}", SqliteFile::ADVICE);
            all.insert(0, Leftover::new(LeftoverKind::Uncontrolled, &reason));
        }
        all
    }

    /// Makes each process have a reaction once more before it reuses that reaction.
    pub(crate) fn forget_witnesses(&mut self) {
        for node in &mut self.nodes {
            node.witnesses.clear();
        }
    }

    /// Records something that the search leaves out, which its result will state.
    pub(crate) fn leave_out(&mut self, leftover: Leftover) {
        self.leftovers.retain(|known| *known != leftover);
        self.leftovers.insert(0, leftover);
    }

    fn add(&mut self, reaction: Reaction) -> usize {
        self.nodes.push(Node {
            reaction,
            agreement: Agreement::Unconfirmed,
            witnesses: BTreeSet::new(),
            children: BTreeMap::new(),
        });
        self.nodes.len() - 1
    }

    /// Returns the index of the root node of the trie that records the behavior of the identical
    /// processes in `group`. Creates the node if necessary.
    pub(super) fn root(&mut self, group: &Arc<str>) -> usize {
        if let Some(root) = self.roots.get(group) {
            return *root;
        }
        let root = self.add(Reaction::default());
        self.roots.insert(Arc::clone(group), root);
        root
    }

    /// Records a program's `reaction` to the input in `edge` as a new child of the node `parent`,
    /// and returns the child's index. Returns `None` if the recordings have reached their size
    /// limit.
    fn extend(&mut self, parent: usize, edge: Edge, reaction: &Reaction) -> Option<usize> {
        if self.bytes > MAX_RECORDED_BYTES {
            return None;
        }
        self.bytes += size_of::<Node>() + reaction.data.values().map(Vec::len).sum::<usize>();
        self.bytes += reaction.texts().map(|text| text.len()).sum::<usize>();
        if let Input::Send(_, bytes) = &edge.0 {
            self.bytes += bytes.len();
        }
        let child = self.add(reaction.clone());
        self.nodes[parent].children.insert(edge, child);
        Some(child)
    }

    /// Compares a program's reaction in this run with the one recorded in the node `at`, and
    /// updates whether that node can be reused. Returns whether the reaction has been the same in
    /// all runs.
    ///
    /// Fails with a retry if a confirmed reaction turns out to vary, since earlier runs may have
    /// reused it.
    fn compare(&mut self, at: usize, reaction: &Reaction) -> Result<bool, Halt> {
        let node = &mut self.nodes[at];
        let before = node.agreement;
        let is_alike = node.reaction.is_like(reaction);
        node.agreement = match before {
            _ if !is_alike => Agreement::Varies,
            Agreement::Unconfirmed if self.reuse == Reuse::Agreed && at < self.confirmable => {
                Agreement::Confirmed
            }
            unchanged => unchanged,
        };
        match (before, node.agreement) {
            (Agreement::Confirmed, Agreement::Varies) => Err(Halt::Retry(Retry::VaryingReaction)),
            (_, after) => Ok(after != Agreement::Varies),
        }
    }
}

/// Controls the program of one process during a run. It passes inputs to the program and returns
/// the program's reactions, which come from the recordings of earlier runs where possible.
#[derive(Debug)]
pub(crate) struct ProgramDriver {
    label: Arc<str>,
    pub(crate) program: Program,
    /// The random seed and the virtual clock to give the program. With `None`, it has real
    /// randomness and real time.
    pub(crate) environment: Option<Environment>,
    pub(crate) allows_network: bool,
    pub(crate) files: Files,
    /// Whether the program is not under test. The setup command is an example.
    pub(crate) is_setup: bool,
    /// Whether the program runs at its own pace. The driver then returns whatever the program has
    /// done so far, without waiting until it is idle.
    pub(crate) is_free: bool,
    /// Whether the program must not start yet, because the schedule starts it later than the
    /// others.
    pub(crate) is_late: bool,
    /// The time by which the schedule has advanced the clock since the program started. The
    /// program's virtual clock is set from this value.
    pub(crate) elapsed: Duration,
    /// How long the program's timers are followed while they have no visible effect.
    pub(crate) horizon: Duration,
    /// The timers that the schedule has let expire during the program's wait for a reply. They expire
    /// before the reply arrives, instead of together with it.
    pub(crate) due_timers: Option<DueTimers>,
    /// How long the program may compute without becoming idle.
    pub(crate) busy_timeout: Duration,
    /// How fast the program's clock jumps while a sleep is [skipped](WhenIdle::skips_sleeps).
    pub(crate) pace: Pace,
    /// How many more sleeps may be skipped, or `None` if there is no limit.
    pub(crate) wakeups_left: Option<u32>,
    /// Whether the program stops before each event, until it gets an [`Input::Release`].
    pub(crate) stops_at_events: bool,
    pub(crate) instance: Option<Instance>,
    /// The index of the program's current node in the trie of recorded reactions. It is `None` if
    /// the reactions are no longer recorded or reused in this run.
    node: Option<usize>,
    /// The inputs whose reactions were replayed from the trie of recordings, each with the index of
    /// its node. The real program has not received them, so it gets them first if it has to be
    /// started.
    skipped: Vec<(Edge, usize)>,
    /// Whether any reaction in this run was replayed from a recording, even if the real program has
    /// been started since.
    pub(crate) has_reused: bool,
    /// Whether this driver has started the real program.
    pub(crate) has_started: bool,
    /// The inputs that the program has received in this run, each with its reaction.
    pub(crate) history: Vec<Exchange>,
}

/// An input that a program has received, such as a reply of the database, and what the program has
/// done in response.
#[derive(Debug)]
pub(crate) struct Exchange {
    edge: Edge,
    elapsed: Duration,
    stops_at_events: bool,
    pub(crate) reaction: Reaction,
}

impl From<ProgramError> for Halt {
    fn from(error: ProgramError) -> Halt {
        match error {
            ProgramError::Interrupted => Halt::Limit(error.to_string()),
            error if error.is_early_timer() => Halt::Limit(error.to_string()),
            error => Halt::invalid(error),
        }
    }
}

impl ProgramDriver {
    /// Returns whether the program has access to the network or to services. If so, it may be
    /// waiting for one of those when it appears idle.
    pub(crate) fn may_use_network(&self) -> bool {
        self.allows_network || self.program.has_services()
    }

    /// Creates a driver for a program that has not started yet. `root` is the
    /// [root](Histories::root) of the trie in which the program's reactions are recorded. With
    /// `None`, nothing is recorded or reused.
    pub(crate) fn new(label: Arc<str>, program: Program, root: Option<usize>) -> ProgramDriver {
        ProgramDriver {
            label,
            program,
            environment: None,
            allows_network: false,
            files: Files::default(),
            is_setup: false,
            is_free: false,
            is_late: false,
            elapsed: Duration::ZERO,
            horizon: horizon(Duration::ZERO),
            due_timers: None,
            busy_timeout: BUSY_TIMEOUT,
            pace: Pace::FINE,
            wakeups_left: None,
            stops_at_events: false,
            instance: None,
            node: root,
            skipped: Vec::new(),
            has_reused: false,
            has_started: false,
            history: Vec::new(),
        }
    }

    /// Returns whether the program has a virtual clock, so that its timers fire only when Rowlock
    /// fires them.
    pub(crate) fn has_virtual_time(&self) -> bool {
        self.environment.is_some_and(|e| e.has_virtual_time)
    }

    /// Returns the time of day at which the program has started, in microseconds since 1970, if that is virtual.
    pub(crate) fn start_micros(&self) -> Option<i64> {
        self.environment?.wall_micros
    }

    /// Makes the program's wall clock show `micros` from its next input on, whether or not it has started.
    /// Its monotonic clock does not move.
    pub(super) fn set_time_of_day(&mut self, micros: i64) {
        if let Some(environment) = &mut self.environment {
            environment.wall_micros = Some(micros - self.elapsed.as_micros() as i64);
        }
        if let Some(instance) = &mut self.instance {
            instance.set_wall_clock(micros);
        }
    }

    /// Kills the program, and returns a driver that has its inputs so far. Returns `None` if it has had no input.
    pub(super) fn take_history(&mut self) -> Option<ProgramDriver> {
        self.kill();
        (!self.history.is_empty()).then(|| ProgramDriver {
            environment: self.environment,
            allows_network: self.allows_network,
            busy_timeout: self.busy_timeout,
            history: std::mem::take(&mut self.history),
            ..ProgramDriver::new(Arc::clone(&self.label), self.program.clone(), None)
        })
    }

    /// Records that the schedule lets a timer of the program expire now, without a visible effect.
    pub(crate) fn note_silent_timer(&mut self) {
        self.due_timers = Some(match self.due_timers {
            None => DueTimers::All,
            Some(_) => DueTimers::Until(self.elapsed),
        });
    }

    /// Passes an input to the program and returns its reaction.
    pub(crate) fn feed(
        &mut self,
        input: Input,
        when_idle: WhenIdle,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        let edge = (input, when_idle);
        let reaction = self.follow(edge.clone(), histories, interrupt)?;
        if reaction.is_told_idle {
            histories.told_idle.insert(Arc::clone(&self.label));
        }
        if let Some(left) = &mut self.wakeups_left {
            *left = left.saturating_sub(reaction.has_woken.into());
        }
        if self.is_free {
            return Ok(reaction);
        }
        self.history.push(Exchange {
            edge,
            elapsed: self.elapsed,
            stops_at_events: self.stops_at_events,
            reaction: reaction.clone(),
        });
        Ok(reaction)
    }

    /// Starts a second instance of the program, with a logger that reports the call stack of each
    /// statement. Returns its driver, or `None` if it cannot be started.
    pub(crate) fn with_stack_logger(&self) -> Option<ProgramDriver> {
        let program = self.program.clone().with_stack_logger();
        let files = Files::default();
        let instance = program.start_supervised(self.environment, self.allows_network, &files);
        let label = Arc::clone(&self.label);
        Some(ProgramDriver {
            instance: Some(instance.ok()?),
            environment: self.environment,
            horizon: self.horizon,
            pace: self.pace,
            ..ProgramDriver::new(label, program, None)
        })
    }

    /// Sends this program an input that another instance of it has received, and returns the
    /// reaction. `exchange` is that input with the other instance's reaction.
    pub(crate) fn repeat(
        &mut self,
        exchange: &Exchange,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        self.elapsed = exchange.elapsed;
        self.stops_at_events = exchange.stops_at_events;
        self.react(&exchange.edge, Some(&exchange.reaction), interrupt)
    }

    /// Returns the call stack from which the program has sent `sql` on a connection, or an empty
    /// one if that is unknown. See [`Instance::stack`].
    pub(crate) fn stack(
        &mut self,
        connection: ConnectionId,
        sql: &str,
        is_last: bool,
    ) -> CallStack {
        let instance = self.instance.as_mut();
        instance.map_or(CallStack::new(), |i| i.stack(connection, sql, is_last))
    }

    /// Returns the program's reaction to the input in `edge`. If a reusable reaction has been
    /// recorded, this returns it without running the program. Otherwise it runs the program and
    /// records the reaction.
    fn follow(
        &mut self,
        edge: Edge,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        let child = |node: usize| histories.nodes[node].children.get(&edge).copied();
        let known = self.node.and_then(child);
        if let Some(at) = known
            && self.instance.is_none()
            && !histories.shares_files
            && match histories.reuse {
                Reuse::Agreed => histories.nodes[at].is_confirmed_for(&self.label),
                Reuse::Never => false,
                Reuse::Always => !histories.exhausted.contains(&self.label),
            }
        {
            // The program does not run, but the server still executes its statements.
            work::charge(1);
            self.skipped.push((edge, at));
            self.has_reused = true;
            self.node = Some(at);
            return Ok(histories.nodes[at].reaction.clone());
        }
        self.catch_up(histories, interrupt)?;
        let expected = known.map(|at| &histories.nodes[at]);
        let expected = expected.filter(|node| node.agreement != Agreement::Varies);
        let reaction = self.react(&edge, expected.map(|node| &node.reaction), interrupt);
        self.check_denials()?;
        histories.shares_files |= self.instance.as_ref().is_some_and(Instance::shares_files);
        let mut services = self
            .instance
            .iter()
            .flat_map(Instance::unscheduled_services);
        if let Some(address) = services.next() {
            let reason = format!(
                "{} used a service whose calls Rowlock cannot reorder: {address}; if it cannot \
                 affect the result, name it in `--trust-service` or `trust_services`",
                self.label
            );
            histories.leave_out(Leftover::new(LeftoverKind::Uncontrolled, &reason));
        }
        if let Some(instance) = self.instance.as_ref().filter(|_| !self.is_setup) {
            histories.database = instance.database_use().max(histories.database.clone());
        }
        let reaction = reaction?;
        self.node = match (self.node, known) {
            (Some(parent), Some(at)) if histories.reuse == Reuse::Always => {
                if histories.nodes[at].reaction.is_like(&reaction) {
                    Some(at)
                } else {
                    histories
                        .extend(parent, edge, &reaction)
                        .inspect(|new| histories.nodes[*new].agreement = Agreement::Varies)
                }
            }
            (_, Some(at)) => histories.compare(at, &reaction)?.then_some(at),
            (Some(parent), None) => histories.extend(parent, edge, &reaction),
            (None, None) => None,
        };
        if let Some(at) = self.node {
            let witnesses = &mut histories.nodes[at].witnesses;
            witnesses.insert(Arc::clone(&self.label));
        }
        Ok(reaction)
    }

    /// Fails if the confinement of the program has denied it an operation that it needs, such as a
    /// connection to another service. Its later behavior would not be its real behavior. Less
    /// serious denials cause only a warning.
    fn check_denials(&self) -> Result<(), Halt> {
        for denial in self.instance.iter().flat_map(Instance::denials) {
            if denial.ends_run() && !self.is_setup {
                let label = &self.label;
                let advice = denial.advice();
                return Err(Halt::Limit(format!("{label} {denial}; {advice}")));
            }
            // A program that runs at its own pace gets fewer warnings, because the C library also
            // tries to connect to the addresses on which a server is about to listen.
            if !self.is_free || denial.ends_run() || denial.is_foreign_lookup() {
                denial.warn(&self.label);
            }
        }
        Ok(())
    }

    /// Stops recording the program's behavior, and replaying it from earlier runs, for the rest of
    /// this run. The real program is started if necessary, and gets the inputs that it has missed.
    pub(crate) fn leave_trie(
        &mut self,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        self.node = None;
        self.catch_up(histories, interrupt)
    }

    /// Starts the real program if it is not running. Then sends it the inputs whose reactions were
    /// replayed from recordings, so that it reaches the current point of the run.
    fn catch_up(
        &mut self,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        let varies = |(_, at): &(Edge, usize)| histories.nodes[*at].agreement == Agreement::Varies;
        if histories.reuse == Reuse::Always && self.skipped.iter().any(varies) {
            return Err(Halt::Retry(Retry::ExhaustedReactions(self.label.clone())));
        }
        if self.instance.is_none() {
            let instance =
                self.program
                    .start_supervised(self.environment, self.allows_network, &self.files);
            self.instance = Some(instance?);
            self.has_started = true;
        }
        for (edge, at) in std::mem::take(&mut self.skipped) {
            let reaction = self.react(&edge, Some(&histories.nodes[at].reaction), interrupt)?;
            if !histories.compare(at, &reaction)? && histories.reuse == Reuse::Always {
                return Err(Halt::Retry(Retry::ExhaustedReactions(self.label.clone())));
            }
        }
        Ok(())
    }

    /// Returns what the program has printed. If its reactions were replayed from recordings, this
    /// first runs the real program with the same inputs.
    pub(crate) fn output(
        &mut self,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<String, Halt> {
        if !self.skipped.is_empty() {
            self.catch_up(histories, interrupt)?;
        }
        let instance = self.instance.as_mut();
        Ok(instance.map(Instance::output).unwrap_or_default())
    }

    /// Makes the next input start a new instance of the program. That gets another seed, so that it
    /// does not generate the same UUIDs again.
    pub(super) fn renew(&mut self, is_in_outage: bool) {
        self.kill();
        self.program = self.program.clone().with_server_down(is_in_outage);
        if let Some(environment) = &mut self.environment {
            environment.seed = environment.seed.wrapping_add(1 << 40);
        }
        self.node = None;
        self.is_late = false;
        self.elapsed = Duration::ZERO;
        self.due_timers = None;
    }

    /// Kills the program.
    pub(crate) fn kill(&mut self) {
        self.instance = None;
        self.skipped.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_decide_when_a_reaction_is_confirmed() {
        let mut histories = Histories::default();
        let at = histories.add(Reaction::default());
        for (steps, expected) in [
            (0, Agreement::Unconfirmed),
            (AGREEMENT_STEPS - 1, Agreement::Unconfirmed),
            (1, Agreement::Confirmed),
        ] {
            work::charge(steps);
            histories.begin_run();
            assert!(histories.compare(at, &Reaction::default()).is_ok());
            assert_eq!(histories.nodes[at].agreement, expected);
        }
    }

    #[test]
    fn a_process_does_not_reuse_a_reaction_that_only_another_has_had() {
        let mut histories = Histories::default();
        let root = histories.root(&"worker".into());
        let when_idle = WhenIdle {
            is_told: false,
            skips_sleeps: false,
            patience: Duration::ZERO,
        };
        let edge = (Input::Wait, when_idle);
        let at = histories.extend(root, edge.clone(), &Reaction::default());
        let node = &mut histories.nodes[at.unwrap()];
        node.agreement = Agreement::Confirmed;
        node.witnesses.insert("worker-1".into());
        // The command is empty, so the step fails if the program has to be started.
        let is_reused = |label: &str, histories: &mut Histories| {
            let program = Program::command(Vec::new(), None);
            let mut driver = ProgramDriver::new(label.into(), program, Some(root));
            let proceed = || std::ops::ControlFlow::Continue(());
            driver.follow(edge.clone(), histories, &proceed).is_ok()
        };
        assert!(is_reused("worker-1", &mut histories));
        assert!(!is_reused("worker-2", &mut histories));
        histories.forget_witnesses();
        assert!(!is_reused("worker-1", &mut histories));
    }

    #[test]
    fn output_that_varies_stays_that_of_the_first_run_and_does_not_prevent_reuse() {
        let exit_with = |stdout: &str| Reaction {
            exit: Some(Exit::Success),
            stdout: stdout.into(),
            ..Reaction::default()
        };
        let mut histories = Histories::default();
        let at = histories.add(exit_with("job 7 by 4711\n"));
        let agrees = histories.compare(at, &exit_with("job 7 by 4712\n"));
        assert!(matches!(agrees, Ok(true)));
        assert_eq!(&*histories.nodes[at].reaction.stdout, "job 7 by 4711\n");
    }
}
