//! Runs a program, or answers for it from the recorded behavior of earlier runs.
//!
//! A deterministic program reacts identically to identical bytes, so a search records its reactions
//! in a trie and starts the program only to extend that trie. A reaction is reused only after two
//! runs have agreed on it. A program that generates tokens or timestamps is therefore started in
//! every run that reaches such a value. That is not so if the value is only in its standard output,
//! or in a body beyond the excerpt: the text of the first run is reused, and the search repeats a run
//! without reuse before it believes that an answer differs.
//!
//! A scan also reuses those reactions ([`Reuse::Always`]). It reproduces its findings without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::call_stack::CallStack;
use rowlock_model::http::Response;
use rowlock_model::program::TIME_GRID;
use rowlock_program::{
    Activity, ConnectionId, DatabaseUse, Environment, Exit, Files, Instance, Program, ProgramError,
    ServerState, SqliteFile, WireProtocol,
};
use rowlock_scenarios::report::Report;

use crate::halt::{Halt, Interrupt, Retry, check_interrupt};

/// The maximum time that a program may compute without becoming idle.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);

/// The minimum time between two runs that agree, so that timestamps in whole seconds differ.
pub(crate) const AGREEMENT_INTERVAL: Duration = Duration::from_millis(1_050);

/// The maximum number of bytes that the trie records.
const MAX_RECORDED_BYTES: usize = 256 << 20;

/// The number of virtual timers without an effect after which a program is left asleep.
const SILENT_TIMERS_MAX: u32 = 20_000;

/// That number for a server that has responded: a minute of the 100 ms ticks of some servers.
const SILENT_TIMERS_AFTER_RESPONSE: u32 = 600;

const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// Something that the proxy does to a program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Input {
    Send(ConnectionId, Arc<[u8]>),
    Close(ConnectionId),
    /// Resumes this thread, which has stopped at the lock of a SQLite file.
    Proceed(usize),
    /// Sends the HTTP request with this title.
    Request(Arc<str>),
    /// Stops an HTTP server that has responded to its requests.
    Stop,
    /// Expires virtual timers until the program acts.
    Wake,
    /// Only lets time pass. The first input of a program is always this one.
    Wait,
}

/// The actions of a program between an input and the next time that it is idle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reaction {
    pub(crate) data: BTreeMap<ConnectionId, Vec<u8>>,
    pub(crate) closed: BTreeSet<ConnectionId>,
    pub(crate) exit: Option<Exit>,
    /// Everything that it has printed to standard output since its start, if it has exited.
    pub(super) stdout: Arc<str>,
    /// The lines that it reported and the calls that it made, with `None` for a `GET`.
    pub(crate) events: Vec<Option<Report>>,
    /// Whether it was told that it is idle, as it had asked.
    is_told_idle: bool,
    /// Whether one of its threads has stopped at the lock of a SQLite file.
    pub(super) is_stopped: bool,
    /// The HTTP responses that it completed, in sorted order.
    pub(crate) responses: Vec<Response>,
    /// Its state afterward, if it is an HTTP server.
    pub(crate) server: Option<ServerState>,
}

impl Reaction {
    /// Returns whether the program has sent something that it may be awaiting a reply to, or is stopped.
    pub(crate) fn awaits_reply(&self) -> bool {
        self.is_stopped || self.data.keys().any(|id| !self.closed.contains(id))
    }

    /// Returns whether the program is an HTTP server that has nothing to do.
    fn is_server_unoccupied(&self) -> bool {
        self.server.as_ref().is_some_and(ServerState::is_unoccupied)
    }

    /// Returns whether two reactions are equal apart from their [texts](Self::texts).
    fn is_like(&self, other: &Reaction) -> bool {
        let Reaction {
            data,
            closed,
            exit,
            stdout: _,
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

    /// Returns the standard output and the whole bodies, on which the rest of a run does not depend.
    fn texts(&self) -> impl Iterator<Item = &Arc<str>> {
        let bodies = self.responses.iter().map(|response| &response.content);
        bodies.chain([&self.stdout])
    }

    /// Returns whether further activity could make this reaction equal to `whole`.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Agreement {
    /// The reaction was first seen at this time, and is not reused yet.
    Unconfirmed(Instant),
    Confirmed,
    /// Two runs reacted differently.
    Varies,
}

/// The treatment of a program that becomes idle without sending a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WhenIdle {
    /// Whether it is told so, if it has asked for that.
    pub(crate) is_told: bool,
    /// Whether its virtual timers then expire, one after another, until it sends one.
    pub(crate) skips_sleeps: bool,
    /// The time to wait for a request.
    pub(crate) patience: Duration,
}

/// An input, and how the reaction to it ends.
type Edge = (Input, WhenIdle);

#[derive(Debug)]
struct Node {
    reaction: Reaction,
    agreement: Agreement,
    children: BTreeMap<Edge, usize>,
}

/// The recorded reactions that take the place of a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// Those on which two runs have agreed. Identical processes share them.
    #[default]
    Agreed,
    /// None. Each process only records its own.
    Never,
    /// The latest ones of the same process, with the tokens and times that it had then. If it gets a new
    /// input after such a value, the run must start again with the program itself.
    Always,
}

/// The recorded reactions of all programs, by the history of their inputs.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    nodes: Vec<Node>,
    /// The root for each group of identical processes.
    roots: BTreeMap<Arc<str>, usize>,
    bytes: usize,
    pub(crate) reuse: Reuse,
    /// Whether a program has changed or locked a file. A recorded reaction does not do that again, so
    /// none is reused from then on.
    shares_files: bool,
    /// The labels of the processes whose reactions have not sufficed for the current order.
    pub(crate) exhausted: BTreeSet<Arc<str>>,
    /// Why a search without a violation is incomplete, if a program used an unscheduled service or took
    /// another path than in its test.
    doubt: Option<String>,
    /// The database that the programs under test have used in all runs.
    database: DatabaseUse,
    /// The labels of the programs that have been told that they are idle in some run.
    pub(crate) told_idle: BTreeSet<Arc<str>>,
}

impl Histories {
    /// Returns why a search without a violation is incomplete, if the programs have used something
    /// that it does not schedule.
    pub(crate) fn doubt(&self) -> Option<String> {
        match &self.database {
            DatabaseUse::OnlySqlite(file) => {
                Some(format!("the program {file}; {}", SqliteFile::ADVICE))
            }
            _ => self.doubt.clone(),
        }
    }

    /// Records a reason for [`doubt`](Self::doubt).
    pub(crate) fn doubt_with(&mut self, reason: String) {
        self.doubt = Some(reason);
    }

    fn add(&mut self, reaction: Reaction) -> usize {
        self.nodes.push(Node {
            reaction,
            agreement: Agreement::Unconfirmed(Instant::now()),
            children: BTreeMap::new(),
        });
        self.nodes.len() - 1
    }

    /// Returns the root of the trie that the processes of `group` share.
    pub(super) fn root(&mut self, group: &Arc<str>) -> usize {
        if let Some(root) = self.roots.get(group) {
            return *root;
        }
        let root = self.add(Reaction::default());
        self.roots.insert(Arc::clone(group), root);
        root
    }

    /// Records a new edge and returns its node, unless the trie is full.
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

    /// Compares a run's reaction with the recorded one. Returns whether they agree.
    fn compare(&mut self, at: usize, reaction: &Reaction) -> Result<bool, Halt> {
        let node = &mut self.nodes[at];
        let before = node.agreement;
        let is_alike = node.reaction.is_like(reaction);
        node.agreement = match before {
            _ if !is_alike => Agreement::Varies,
            Agreement::Unconfirmed(seen)
                if self.reuse == Reuse::Agreed && seen.elapsed() > AGREEMENT_INTERVAL =>
            {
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

/// One process that runs a program.
#[derive(Debug)]
pub(crate) struct ProgramDriver {
    label: Arc<str>,
    pub(crate) program: Program,
    /// The virtual environment to give the program, if any.
    pub(crate) environment: Option<Environment>,
    pub(crate) allows_network: bool,
    pub(crate) files: Files,
    /// Whether it is not under test, like the setup command.
    pub(crate) is_setup: bool,
    /// Whether its reaction is what it has done so far, without waiting until it is idle.
    pub(crate) is_free: bool,
    /// Whether it must not start yet.
    pub(crate) is_late: bool,
    /// The time that has passed for it in a schedule, which its virtual clock follows.
    pub(crate) elapsed: Duration,
    pub(crate) instance: Option<Instance>,
    /// The position in the trie, or `None` after the program has left it.
    node: Option<usize>,
    /// The edges that were answered from the trie, each with its node.
    skipped: Vec<(Edge, usize)>,
    /// Whether any edge was, even if the program has caught up since.
    pub(crate) has_reused: bool,
    /// Whether it has started the program.
    pub(crate) has_started: bool,
    /// Its inputs and reactions in this run.
    pub(crate) history: Vec<Exchange>,
}

/// An input of a program, and its reaction.
#[derive(Debug)]
pub(crate) struct Exchange {
    edge: Edge,
    elapsed: Duration,
    pub(crate) reaction: Reaction,
}

fn program_error(error: ProgramError) -> Halt {
    match error {
        ProgramError::Interrupted => Halt::Limit(error.to_string()),
        error => Halt::invalid(error),
    }
}

/// Adds the reports and the calls of a program to its reaction. A call goes to its service at once,
/// and only its event is held back. Returns whether there was one.
fn collect_events(
    label: &str,
    instance: &mut Instance,
    reaction: &mut Reaction,
) -> Result<bool, Halt> {
    let lines = instance.take_events().into_iter();
    reaction
        .events
        .extend(lines.map(|line| Some(Report::Line(line.into()))));
    let mut calls = instance.take_calls();
    calls.sort_by_cached_key(|(_, call)| call.line());
    for (connection, call) in &calls {
        let response = call.send(BUSY_TIMEOUT);
        let response = response.map_err(|error| Halt::Limit(format!("{label} {error}")))?;
        instance.respond(*connection, &response);
        let report = || Report::Call(call.line().into(), call.idempotency_key().map(Arc::from));
        reaction.events.push(call.is_event().then(report));
    }
    Ok(!calls.is_empty())
}

impl ProgramDriver {
    /// Returns whether the program may wait for something other than the proxy.
    pub(crate) fn may_use_network(&self) -> bool {
        self.allows_network || self.program.has_services()
    }

    /// Creates a driver that records its reactions below a [root](Histories::root), if it has one.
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
            instance: None,
            node: root,
            skipped: Vec::new(),
            has_reused: false,
            has_started: false,
            history: Vec::new(),
        }
    }

    /// Returns whether its timers expire only on demand.
    pub(crate) fn has_virtual_time(&self) -> bool {
        self.environment.is_some_and(|e| e.has_virtual_time)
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
        if self.is_free {
            return Ok(reaction);
        }
        self.history.push(Exchange {
            edge,
            elapsed: self.elapsed,
            reaction: reaction.clone(),
        });
        Ok(reaction)
    }

    /// Starts the program once more with a stack logger, if that is possible.
    pub(crate) fn with_stack_logger(&self) -> Option<ProgramDriver> {
        let program = self.program.clone().with_stack_logger();
        let files = Files::default();
        let instance = program.start_supervised(self.environment, self.allows_network, &files);
        let label = Arc::clone(&self.label);
        Some(ProgramDriver {
            instance: Some(instance.ok()?),
            ..ProgramDriver::new(label, program, None)
        })
    }

    /// Passes the input of another driver's exchange to the program, and returns its reaction.
    pub(crate) fn repeat(
        &mut self,
        exchange: &Exchange,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        self.elapsed = exchange.elapsed;
        self.react(&exchange.edge, Some(&exchange.reaction), interrupt)
    }

    /// See [`Instance::stack`].
    pub(crate) fn stack(
        &mut self,
        connection: ConnectionId,
        sql: &str,
        is_last: bool,
    ) -> CallStack {
        let instance = self.instance.as_mut();
        instance.map_or(CallStack::new(), |i| i.stack(connection, sql, is_last))
    }

    /// Returns the reaction to an edge, from the trie if possible.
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
                Reuse::Agreed => histories.nodes[at].agreement == Agreement::Confirmed,
                Reuse::Never => false,
                Reuse::Always => !histories.exhausted.contains(&self.label),
            }
        {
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
            histories.doubt_with(format!(
                "{} used a service that Rowlock does not schedule: {address}; if it cannot affect \
                 the result, name it in `--ignore-service` or `ignore_services`",
                self.label
            ));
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
        Ok(reaction)
    }

    /// Fails if the program was denied something, after which its behavior proves nothing.
    fn check_denials(&self) -> Result<(), Halt> {
        for denial in self.instance.iter().flat_map(Instance::denials) {
            if denial.ends_run() && !self.is_setup {
                let label = &self.label;
                let advice = denial.advice();
                return Err(Halt::Limit(format!("{label} {denial}; {advice}")));
            }
            // The C library also tries the addresses at which a server is about to listen.
            if !self.is_free || denial.ends_run() || denial.is_foreign_lookup() {
                denial.warn(&self.label);
            }
        }
        Ok(())
    }

    /// Stops recording and reusing reactions for the rest of this run.
    pub(crate) fn leave_trie(
        &mut self,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        self.node = None;
        self.catch_up(histories, interrupt)
    }

    /// Starts the program if necessary, and repeats the inputs that it has missed.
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
            self.instance = Some(instance.map_err(program_error)?);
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

    fn react(
        &mut self,
        (
            input,
            WhenIdle {
                is_told,
                skips_sleeps,
                patience,
            },
        ): &Edge,
        expected: Option<&Reaction>,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        let mut reaction = Reaction::default();
        let Some(instance) = &mut self.instance else {
            return Ok(reaction);
        };
        if let Some(supervisor) = instance.supervisor() {
            // The timers that are due about now expire one by one, as they do on the simulator.
            let margin = Duration::from_micros(TIME_GRID as u64) * u32::from(*input == Input::Wake);
            supervisor.set_elapsed(self.elapsed.saturating_sub(margin));
        }
        match input {
            Input::Send(id, bytes) => instance.send(*id, bytes),
            Input::Close(id) => instance.close(*id),
            Input::Proceed(thread) => instance.proceed(*thread),
            Input::Request(title) => instance.send_request(title),
            Input::Stop => instance.stop_server(),
            Input::Wake | Input::Wait => {}
        }
        let mut timers = match input {
            Input::Wake if instance.server_state().is_some_and(|s| s.has_responded()) => {
                SILENT_TIMERS_AFTER_RESPONSE
            }
            Input::Wake => SILENT_TIMERS_MAX,
            _ if *skips_sleeps => SILENT_TIMERS_MAX,
            _ => 0,
        };
        let start = Instant::now();
        let no_reaction = Reaction {
            server: instance.server_state(),
            ..Reaction::default()
        };
        let mut first_idle = None;
        let mut timeout = Duration::from_micros(if self.is_free { 0 } else { 300 });
        loop {
            check_interrupt(interrupt)?;
            for activity in instance.poll(timeout).map_err(program_error)? {
                timeout = Duration::from_micros(100);
                match activity {
                    // The client waits for the server's greeting.
                    Activity::Connected(id) if self.program.protocol() == WireProtocol::MySql => {
                        reaction.data.entry(id).or_default();
                    }
                    Activity::Connected(_) => {}
                    Activity::Data(id, data) => reaction.data.entry(id).or_default().extend(data),
                    Activity::Closed(id) => drop(reaction.closed.insert(id)),
                    Activity::Responded(response) => reaction.responses.push(response),
                    Activity::Exited(exit) => {
                        reaction.exit = Some(exit);
                        reaction.stdout = instance.stdout();
                    }
                }
            }
            reaction.responses.sort();
            reaction.server = instance.server_state();
            if reaction.exit.is_some() || self.is_free {
                collect_events(&self.label, instance, &mut reaction)?;
                return Ok(reaction);
            }
            // Some drivers wait until the server has closed the connection.
            for (id, _) in reaction
                .data
                .iter()
                .filter(|(_, data)| data.ends_with(TERMINATE))
            {
                if self.program.protocol() == WireProtocol::Postgres && reaction.closed.insert(*id)
                {
                    instance.close(*id);
                }
            }
            let next_timeout = (timeout * 2).min(Duration::from_millis(10));
            if instance.is_idle().map_err(program_error)? {
                if collect_events(&self.label, instance, &mut reaction)? {
                    first_idle = None;
                    timeout = Duration::from_micros(100);
                    continue;
                }
                reaction.is_stopped = !self.program.stops().is_empty();
                if *is_told
                    && !reaction.awaits_reply()
                    && start.elapsed() <= BUSY_TIMEOUT
                    && instance.offer_idle_signal().map_err(program_error)?
                {
                    reaction.is_told_idle |= instance.take_idle_signal();
                    first_idle = None;
                    timeout = Duration::from_micros(100);
                    continue;
                }
                let idle_for = first_idle.get_or_insert_with(Instant::now).elapsed();
                let awaits_timer = if *skips_sleeps {
                    !reaction.awaits_reply()
                        && !reaction.is_server_unoccupied()
                        && instance.awaits_only_timers(idle_for)
                } else {
                    reaction == no_reaction
                };
                if timers > 0 && awaits_timer && instance.expire_timer() {
                    timers -= 1;
                    timeout = Duration::from_micros(100);
                    continue;
                }
                let limit = match expected {
                    Some(whole) if reaction.is_proper_prefix_of(whole) => {
                        *patience + Duration::from_millis(500)
                    }
                    Some(whole) if reaction.is_like(whole) => Duration::ZERO,
                    _ if reaction.awaits_reply() || reaction.is_server_unoccupied() => {
                        Duration::ZERO
                    }
                    _ => *patience,
                };
                if idle_for >= limit {
                    return Ok(reaction);
                }
                instance.pass_time(next_timeout);
            } else if start.elapsed() > BUSY_TIMEOUT + *patience {
                return Err(Halt::Limit(format!(
                    "{} ran for {} s without waiting for the server",
                    self.label,
                    BUSY_TIMEOUT.as_secs()
                )));
            }
            timeout = next_timeout;
        }
    }

    /// Returns what the program has printed. If its reactions came from the trie, this runs it.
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
