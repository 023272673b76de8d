//! Fingerprints that omit what no process or property can observe.
//!
//! The search still executes concrete states. Only the key under which it stores a visited state
//! omits details, so that states which differ only in these details are explored once:
//!
//! * The server omits dead columns and reduces timestamps to their relation to the clock, following
//!   its [data-flow analysis](rowlock_engine::dataflow).
//! * Process names and generated UUIDs are *scalarsets* (Ip and Dill, "Better verification through
//!   symmetry", 1996). Names are permuted with their processes, and UUIDs are numbered in the order
//!   of their occurrence.
//! * A process that has finished or crashed, and whose sessions hold nothing, is left out.
//!
//! As with plain symmetry, any choice of permutation and numbering is sound, and a good one merges
//! more states.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use rowlock_engine::database::Renaming;
use rowlock_engine::dataflow::{AbstractState, UsageOptions, UsageSummary, View};
use rowlock_engine::world::Digest;
use rowlock_model::program::coarse_time;
use rowlock_model::schedule::{Choice, SessionId};
use rowlock_model::server_id::UUID_NODE;

use super::reduce::{InjectedBug, Reductions};
use super::symmetry::Permutation;
use crate::program::ProcessSpec;
use crate::state::global::{Budget, ClientState, Connection, GlobalState, Phase};
use crate::state::learned::Fact;
use crate::state::trie::NodeId;

/// Process names are treated as interchangeable only for up to this many identical processes. From
/// `worker-10` on, the names differ in length, and a longer name might not fit into a column that
/// the shorter ones fit into.
const MAX_RENAMED_GROUP: usize = 9;

/// Returns the options that tell the server which details it may omit from its fingerprints, given
/// the enabled reductions and the processes: unread columns, exact timestamps, and the values of
/// process names and generated UUIDs.
pub(crate) fn usage_options(reductions: Reductions, specs: &[ProcessSpec]) -> UsageOptions {
    let is_renamable = |spec: &ProcessSpec| spec.is_opaque && spec.count <= MAX_RENAMED_GROUP;
    let groups = specs.iter().filter(|spec| spec.count > 1);
    let names = groups.flat_map(|spec| (1..=spec.count).map(|copy| spec.instance_name(copy)));
    UsageOptions {
        omits_dead_columns: reductions.dead_columns,
        abstracts_time: reductions.time_abstraction,
        renames_identifiers: reductions.scalarsets && specs.iter().all(is_renamable),
        names: names.collect(),
    }
}

/// The current rules for abstract fingerprints, which are state hashes that omit details that
/// nothing can observe. The rules follow from what the search has seen so far. If they change,
/// earlier fingerprints are invalid, and the search restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AbstractionRules {
    /// Whether abstract fingerprints are used. They are not if they would merge no more states than
    /// ordinary fingerprints do.
    pub(crate) is_active: bool,
    /// Whether states that differ only by a consistent renaming of process names and generated
    /// UUIDs get the same fingerprint.
    pub(crate) renames_identifiers: bool,
    /// Whether the server detects at once the disconnect of a session that holds no lock or
    /// transaction, and processes that have finished or crashed are omitted from the fingerprint.
    pub(crate) merges_ended: bool,
    /// Whether the clock may move even if `Bounds::clock` is used up, because some process sleeps
    /// or reads its clock. Future timestamps must then stay exact in the fingerprint.
    has_free_time: bool,
    /// Whether a process has read its clock.
    is_clock_observed: bool,
    projection_version: u32,
}

/// The hash of a process's history (the inputs that it has received), with the process names and
/// generated UUIDs in it listed separately, so that they can be renamed.
#[derive(Clone, Debug)]
struct HistoryDigest {
    /// The hash of the history, with a placeholder for each of the `identifiers`.
    shape: u128,
    identifiers: Vec<Arc<str>>,
}

/// A hasher for a process's history. It hashes a placeholder for each process name or generated
/// UUID, and collects the actual values in `identifiers`.
struct IdentifierCollector<'a> {
    digest: Digest,
    identifiers: Vec<Arc<str>>,
    find: &'a dyn Fn(&[u8]) -> Option<Arc<str>>,
}

impl Hasher for IdentifierCollector<'_> {
    fn finish(&self) -> u64 {
        self.digest.finish()
    }

    fn write(&mut self, bytes: &[u8]) {
        match (self.find)(bytes) {
            Some(identifier) => {
                self.digest.wide(u128::MAX);
                self.identifiers.push(identifier);
            }
            None => self.digest.write(bytes),
        }
    }
}

/// Computes abstract fingerprints: state hashes that omit the details that no process or property
/// can observe, such as columns that nothing reads.
#[derive(Debug)]
pub(crate) struct StateAbstraction {
    enabled: Reductions,
    injected_bug: InjectedBug,
    pub(crate) rules: AbstractionRules,
    /// The cached hashes of the processes' histories (the sequences of inputs that they have
    /// received), indexed by the trie that records a program's histories, and then by its node.
    histories: Vec<Vec<Option<HistoryDigest>>>,
}

/// The information about the current state that is computed once, and then used both to sort
/// identical processes and to compute the abstract fingerprint.
pub(super) struct AbstractView {
    view: View,
    /// For each process, whether it is omitted from the fingerprint, because it has ended and its
    /// sessions can no longer affect anything.
    has_ended: Vec<bool>,
    omitted: Vec<SessionId>,
}

impl StateAbstraction {
    pub(crate) fn new(
        enabled: Reductions,
        injected_bug: InjectedBug,
        global: &GlobalState,
    ) -> StateAbstraction {
        let mut abstraction = StateAbstraction {
            enabled,
            injected_bug,
            rules: AbstractionRules::default(),
            histories: vec![Vec::new(); global.tries.len()],
        };
        abstraction.update_rules(global);
        abstraction
    }

    /// Recomputes which details the fingerprint of a state may omit, such as unread columns or
    /// process names, from what the search has observed so far. Returns whether that has changed,
    /// in which case the earlier fingerprints are invalid and the search must restart.
    pub(crate) fn update_rules(&mut self, global: &GlobalState) -> bool {
        let usage = global.db.usage_summary();
        let rules = self.rules_for(global, usage);
        if rules == self.rules {
            return false;
        }
        self.histories.iter_mut().for_each(Vec::clear);
        self.rules = rules;
        true
    }

    fn rules_for(&self, global: &GlobalState, usage: UsageSummary) -> AbstractionRules {
        // Use no abstraction if statements are traced, because a trace contains every column of a
        // row. The same applies if a monitor has seen a name or a UUID, which cannot be renamed
        // within the monitor's state.
        if !usage.has_projection
            || global.is_tracing()
            || global.learned.knows(Fact::IdentifierInEvent)
        {
            return AbstractionRules::default();
        }
        let has_identifiers = global.learned.knows(Fact::NameObserved) || usage.has_drawn_uuid;
        let renames_identifiers = has_identifiers && usage.has_opaque_identifiers;
        let merges_ended = self.enabled.ended_processes && !usage.exposes_sessions;
        let is_active = usage.omits_values || renames_identifiers;
        let tracks_time = is_active && self.injected_bug != InjectedBug::Sleeps;
        AbstractionRules {
            is_active,
            renames_identifiers,
            merges_ended,
            has_free_time: tracks_time
                && (global.learned.knows(Fact::Slept) || global.learned.knows(Fact::ClockObserved)),
            is_clock_observed: is_active && global.learned.knows(Fact::ClockObserved),
            projection_version: if is_active { usage.version } else { 0 },
        }
    }

    /// Collects the information about the current state that is needed both to sort identical
    /// processes and to compute the fingerprint, such as which processes have ended and can be
    /// omitted.
    pub(super) fn view(&mut self, global: &mut GlobalState) -> AbstractView {
        let is_running = global
            .state
            .processes
            .iter()
            .any(|p| p.phase == Phase::Running);
        let may_advance = is_running && (global.state.budget.clock > 0 || self.rules.has_free_time);
        let may_advance = may_advance && self.injected_bug != InjectedBug::Horizon;
        let has_ended: Vec<bool> = (0..global.config.actors.len())
            .map(|process| self.rules.merges_ended && global.has_ended_without_trace(process))
            .collect();
        let omitted = (0..global.state.connections.len())
            .filter(|at| has_ended[usize::from(global.state.connections[*at].process)])
            .map(|at| global.server_id(at))
            .collect();
        for process in 0..global.config.actors.len() {
            self.digest_history(global, process);
        }
        AbstractView {
            view: global.abstract_server().view(may_advance),
            has_ended,
            omitted,
        }
    }

    /// Computes and caches the `HistoryDigest` of a process's current history. This is needed only
    /// if process names and generated UUIDs are renamed.
    fn digest_history(&mut self, global: &mut GlobalState, process: usize) {
        let trie = global.config.actors[process].trie;
        let node = global.state.processes[process].node;
        if !self.rules.renames_identifiers || self.history(global, process).is_some() {
            return;
        }
        let Some(server) = global.db.abstract_state().filter(|_| node != NodeId::NONE) else {
            return;
        };
        let names = global.config.actors.iter().map(|actor| &actor.name);
        let find = |text: &[u8]| {
            let name = names.clone().find(|name| name.as_bytes() == text);
            name.cloned().or_else(|| server.drawn_uuid(text))
        };
        let mut collector = IdentifierCollector {
            digest: Digest::new(400),
            identifiers: Vec::new(),
            find: &find,
        };
        global.tries[trie].hash_history(node, &mut collector);
        let digests = &mut self.histories[trie];
        digests.resize(digests.len().max(node.0 as usize + 1), None);
        digests[node.0 as usize] = Some(HistoryDigest {
            shape: collector.digest.finish128(),
            identifiers: collector.identifiers,
        });
    }

    fn history(&self, global: &GlobalState, process: usize) -> Option<&HistoryDigest> {
        let digests = &self.histories[global.config.actors[process].trie];
        let node = global.state.processes[process].node;
        digests.get(node.0 as usize)?.as_ref()
    }

    /// Hashes the state of a process outside the server. If process names and generated UUIDs are
    /// being renamed, `add_identifier` is called to hash each one that occurs in the inputs of the
    /// process.
    fn process_digest(
        &self,
        global: &GlobalState,
        process: usize,
        mut add_identifier: impl FnMut(&Arc<str>, &mut Digest),
    ) -> Digest {
        let state = &global.state.processes[process];
        let mut digest = Digest::new(401);
        match self.history(global, process) {
            Some(history) => {
                digest.wide(history.shape);
                for identifier in &history.identifiers {
                    add_identifier(identifier, &mut digest);
                }
            }
            None => digest.wide(global.history_digest(process)),
        }
        (state.phase as u8, state.rounds, state.sleeps, state.signals).hash(&mut digest);
        if state.pause.is_paused() {
            state.pause.hash(&mut digest);
        }
        let now = global.db.now_micros();
        for timer in global
            .state
            .timers
            .iter()
            .filter(|timer| usize::from(timer.process) == process)
        {
            digest.wide(timer.hash(0, now));
        }
        digest
    }

    /// Returns the *color* of a process, the key by which symmetry reduction sorts identical
    /// processes. It is a hash of the process's state and of the places in rows at which its name
    /// occurs, and depends neither on the process's index nor on the actual names and UUIDs.
    pub(super) fn color(&self, global: &GlobalState, view: &AbstractView, process: usize) -> u128 {
        let name = &global.config.actors[process].name;
        let mut digest = if view.has_ended[process] {
            Digest::new(402)
        } else {
            self.process_digest(global, process, |identifier, digest| {
                (identifier == name, view.places(identifier)).hash(digest);
            })
        };
        digest.word(
            view.places(name)
                .wrapping_add(global.state.processes[process].tally),
        );
        for conn in global
            .connections_of(process)
            .filter(|_| !view.has_ended[process])
        {
            let conn = &global.state.connections[conn];
            (conn.client as u8, conn.in_flight, conn.late.is_some()).hash(&mut digest);
            conn.is_held_back.hash(&mut digest);
        }
        digest.finish128()
    }

    /// Returns a hash of the server's state as seen from a process, with its own sessions
    /// distinguished from all others. Symmetry reduction uses it to order identical processes that
    /// have the same [`color`](Self::color).
    pub(super) fn server_color(
        &self,
        global: &mut GlobalState,
        view: &AbstractView,
        process: usize,
    ) -> u128 {
        let sessions: Vec<SessionId> = global
            .connections_of(process)
            .map(|conn| global.server_id(conn))
            .collect();
        let is_idle = |session: &SessionId| {
            !global.db.has_transaction(*session) && global.abstract_server().is_inert(*session)
        };
        if view.has_ended[process] || sessions.iter().all(is_idle) {
            return 0;
        }
        let mut renaming = Renaming {
            sessions: vec![0; 256],
            labels: view.view.identifiers().to_vec(),
            ..Renaming::default()
        };
        for (number, session) in (1..).zip(sessions) {
            renaming.sessions[usize::from(session.0)] = number;
        }
        for other in 0..global.config.actors.len() {
            let name = if other == process { "own" } else { "other" };
            global.rename_clients(other, &name.into(), &mut renaming);
        }
        global
            .abstract_server()
            .abstract_fingerprint(&view.view, &renaming, &view.omitted)
    }

    /// Returns the abstract fingerprint that the state has once its processes and connections are
    /// renumbered by `permutation`. `renaming` is the same renumbering in the form that the server
    /// needs.
    pub(super) fn fingerprint(
        &self,
        global: &mut GlobalState,
        view: &AbstractView,
        (permutation, renaming): (&Permutation, &Renaming),
    ) -> u128 {
        let mut order: Vec<usize> = (0..global.config.actors.len()).collect();
        order.sort_unstable_by_key(|process| permutation.process[*process]);
        let labels = self.number_uuids(global, view, &order);
        let labeled;
        let renaming = if labels.is_empty() {
            renaming
        } else {
            labeled = Renaming {
                labels,
                ..renaming.clone()
            };
            &labeled
        };
        let server = global.abstract_server();
        let mut digest = Digest::new(403);
        digest.wide(server.abstract_fingerprint(&view.view, renaming, &view.omitted));
        if self.rules.is_clock_observed {
            digest.write_i64(global.db.now_micros());
        } else if global.config.has_programs {
            digest.write_i64(coarse_time(global.db.now_micros()));
        }
        global.remaining_budget().hash(&mut digest);
        global.monitor_hashes().for_each(|hash| digest.wide(hash));
        renaming.apply(|| {
            for process in order {
                (
                    view.has_ended[process],
                    global.state.processes[process].tally,
                )
                    .hash(&mut digest);
                if view.has_ended[process] {
                    continue;
                }
                let own = self.process_digest(global, process, |text, digest| text.hash(digest));
                digest.wide(own.finish128());
                for at in global.connections_of(process) {
                    let conn = Connection {
                        process: 0,
                        late: None,
                        ..global.state.connections[at]
                    };
                    digest.wide(conn.hash(usize::from(permutation.conn[at])));
                    let late = global.state.connections[at].late;
                    late.map(|late| &global.late_requests[&late])
                        .hash(&mut digest);
                }
            }
        });
        digest.finish128()
    }

    /// Assigns a number to each generated UUID, to be hashed in place of its value. The UUIDs that
    /// processes have received come first, following the processes in `order`, and then those that
    /// occur only in rows. States that differ only in the values of their UUIDs thus get the same
    /// fingerprint.
    fn number_uuids(
        &self,
        global: &GlobalState,
        view: &AbstractView,
        order: &[usize],
    ) -> Vec<(Arc<str>, u64)> {
        let mut labels: Vec<(Arc<str>, u64)> = Vec::new();
        if !self.rules.renames_identifiers {
            return labels;
        }
        let mut stored: Vec<_> = view.view.identifiers().iter().collect();
        stored.sort_unstable_by_key(|(_, places)| *places);
        let histories = order.iter().filter_map(|p| self.history(global, *p));
        let held = histories.flat_map(|history| &history.identifiers);
        for text in held.chain(stored.into_iter().map(|(text, _)| text)) {
            if text.ends_with(UUID_NODE) && labels.iter().all(|(other, _)| other != text) {
                let label = match self.injected_bug {
                    InjectedBug::Uuids => 0,
                    _ => labels.len() as u64,
                };
                labels.push((Arc::clone(text), label));
            }
        }
        labels
    }
}

impl AbstractView {
    /// Returns a hash of the places in rows at which an identifier occurs.
    fn places(&self, identifier: &str) -> u64 {
        let mut stored = self.view.identifiers().iter();
        let found = stored.find(|(text, _)| **text == *identifier);
        found.map_or(0, |(_, places)| *places)
    }
}

impl GlobalState {
    fn abstract_server(&mut self) -> &mut dyn AbstractState {
        self.db
            .abstract_state()
            .expect("the rules require that the server has a projection")
    }

    fn connections_of(&self, process: usize) -> impl Iterator<Item = usize> {
        let is_own = move |at: &usize| usize::from(self.state.connections[*at].process) == process;
        self.connection_range(process).filter(is_own)
    }

    /// Returns the remaining budgets for faults and clock advances, as the fingerprint should
    /// include them. Once all processes have ended, only preemptions can still be used. The other
    /// counts are then set to 0, so that states which differ only in them are merged.
    fn remaining_budget(&self) -> Budget {
        if self
            .state
            .processes
            .iter()
            .any(|p| p.phase == Phase::Running)
        {
            self.state.budget
        } else {
            Budget {
                preemptions: self.state.budget.preemptions,
                has_given_up: self.has_given_up(),
                ..Budget::default()
            }
        }
    }

    /// Returns whether a process has finished or crashed, and nothing of it remains that could act
    /// or be observed.
    fn has_ended_without_trace(&mut self, process: usize) -> bool {
        if self.state.processes[process].phase == Phase::Running {
            return false;
        }
        self.connection_range(process).all(|at| {
            let conn = self.state.connections[at];
            let session = self.server_id(at);
            // A disconnect that the server has yet to detect is an enabled step.
            let is_settled = conn.late.is_none()
                && !self.db.has_transaction(session)
                && (matches!(conn.client, ClientState::Open | ClientState::Reserved)
                    || self.db.is_terminated(session));
            usize::from(conn.process) != process
                || (is_settled && self.abstract_server().is_inert(session))
        })
    }

    /// Returns the enabled `DetectDisconnect` choices whose timing cannot matter, because the
    /// session has no transaction, lock or timeout, and no monitor observes the event.
    pub(crate) fn unobservable_disconnects(&mut self) -> Vec<Choice> {
        let mut choices = Vec::new();
        if self.state.disconnected > 0 {
            self.connection_choices(&mut choices);
        }
        choices.retain(|choice| {
            let Choice::DetectDisconnect(conn) = *choice else {
                return false;
            };
            let session = self.server_id(usize::from(conn.0));
            let is_inert = match self.db.abstract_state() {
                Some(server) => server.is_inert(session),
                None => {
                    !self.db.has_transaction(session)
                        && !self.db.has_timeouts(session)
                        && self.db.held_resources(session).is_empty()
                }
            };
            is_inert && self.monitors_ignore(*choice)
        });
        choices
    }
}
