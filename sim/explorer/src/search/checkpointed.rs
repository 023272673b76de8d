//! A depth-first search that saves checkpoints, from which a later run can resume.
//!
//! The search state is plain data: the visited set, the current path with the remaining choices of
//! each state, and counters. Fingerprints contain ids that are assigned in order of discovery, for
//! process histories and monitor states. A checkpoint therefore also stores the *discovery paths*,
//! in order: the paths on which such an id was assigned. A resumed search replays them first and so
//! assigns the same ids.
//!
//! Symmetry is the only reduction used. The others keep too much state to be worth saving.

use std::collections::HashSet;

use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Limits, Unsupported};

use super::dfs::{OnProgress, Progress};
use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::symmetry::Symmetry;
use crate::state::global::{GlobalMark, GlobalState, PathAbort};
use crate::state::graph::PackedChoice;
use crate::state::hash::{BuildIdentityHasher, StateKey};

/// The number of transitions between progress reports, and between tests for a due checkpoint.
const REPORT_EVERY: u64 = 1_024;

/// The estimated size of a visited state, in bytes.
const STATE_BYTES: u64 = 34;

/// Callbacks that control checkpointing.
pub struct Checkpoints<'a> {
    /// Returns whether a checkpoint is due. Called periodically.
    pub due: &'a mut dyn FnMut() -> bool,
    /// Stores a checkpoint.
    ///
    /// # Errors
    /// Returns the reason if the checkpoint could not be stored, which stops the search.
    pub save: &'a mut dyn FnMut(&[u8]) -> Result<(), String>,
}

impl std::fmt::Debug for Checkpoints<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checkpoints").finish_non_exhaustive()
    }
}

/// A state on the search stack.
#[derive(Debug)]
struct Frame {
    mark: GlobalMark,
    /// The choices still to be tried, in reverse order.
    remaining: Vec<Choice>,
    taken: Option<Choice>,
    committed: u64,
}

/// The result of a checkpointed search.
#[derive(Debug, Default)]
pub(crate) struct CheckpointedResult {
    pub(crate) states: u64,
    pub(crate) transitions: u64,
    pub(crate) terminal_states: u64,
    pub(crate) ends: u64,
    pub(crate) violation: Option<Vec<Choice>>,
    pub(crate) stopped: Option<String>,
    pub(crate) unsupported: Option<Unsupported>,
}

/// The reason why the search was interrupted.
enum Stop {
    Abort(PathAbort),
    /// A program observed something that fingerprints omitted, so the search must restart.
    Restart,
}

impl From<PathAbort> for Stop {
    fn from(abort: PathAbort) -> Stop {
        Stop::Abort(abort)
    }
}

pub(crate) struct CheckpointedSearch<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    limits: &'a Limits,
    symmetry: Option<Symmetry>,
    /// Whether symmetry reduction is enabled.
    use_symmetry: bool,
    visited: HashSet<StateKey, BuildIdentityHasher>,
    stack: Vec<Frame>,
    discovery_paths: Vec<Vec<Choice>>,
    id_counts: IdCounts,
    rules: u64,
    result: CheckpointedResult,
}

/// Counters of the ids assigned so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct IdCounts {
    histories: usize,
    monitors: Vec<u32>,
    late: usize,
    logs: usize,
    rules: u64,
    breaks_symmetry: bool,
    /// The number of alternative plans, which a resumed search must discover again.
    plans: usize,
}

impl<'a> CheckpointedSearch<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        limits: &'a Limits,
        use_symmetry: bool,
    ) -> CheckpointedSearch<'a> {
        CheckpointedSearch {
            global,
            checks,
            limits,
            symmetry: None,
            use_symmetry,
            visited: HashSet::default(),
            stack: Vec::new(),
            discovery_paths: Vec::new(),
            id_counts: IdCounts::default(),
            rules: 0,
            result: CheckpointedResult::default(),
        }
    }

    /// Runs the search from the initial state or from a checkpoint.
    ///
    /// # Errors
    /// Fails like any exploration, or if the checkpoint belongs to a different exploration.
    pub(crate) fn run(
        mut self,
        checkpoint: Option<&[u8]>,
        checkpoints: &mut Checkpoints<'_>,
        progress: &mut OnProgress<'_>,
    ) -> Result<CheckpointedResult, ExploreError> {
        let start = self.global.mark();
        self.id_counts = self.current_id_counts();
        let mut from = checkpoint;
        let result = loop {
            let result = self.explore(from.take(), start, checkpoints, progress);
            self.global.undo_to(start);
            match result {
                Err(Stop::Restart) => {
                    self.visited.clear();
                    self.stack.clear();
                    self.result = CheckpointedResult::default();
                }
                Err(Stop::Abort(abort)) => break Err(abort),
                Ok(()) => break Ok(()),
            }
        };
        match result {
            Ok(()) => {}
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(unsupported)) => self.result.unsupported = Some(unsupported),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
        self.result.states = self.visited.len() as u64;
        Ok(self.result)
    }

    fn explore(
        &mut self,
        checkpoint: Option<&[u8]>,
        start: GlobalMark,
        checkpoints: &mut Checkpoints<'_>,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), Stop> {
        match checkpoint {
            Some(bytes) => self.resume(bytes, start)?,
            None => {
                self.checks.occurred.fill(false);
                self.begin();
                let key = self.state_key()?;
                self.visited.insert(key);
                if !self.enter(start, None)? {
                    self.result.violation = Some(Vec::new());
                    return Ok(());
                }
            }
        }
        while let Some(frame) = self.stack.last_mut() {
            let Some(choice) = frame.remaining.pop() else {
                let done = self.stack.pop();
                if let Some(done) = done.filter(|_| !self.stack.is_empty()) {
                    self.global.undo_to(done.mark);
                }
                continue;
            };
            frame.taken = Some(choice);
            let committed = frame.committed;
            let mark = self.global.mark();
            self.result.transitions += 1;
            let violated = match self.global.apply(choice) {
                Ok(()) => {
                    self.record_discovery()?;
                    let key = self.state_key()?;
                    match self.visited.insert(key) {
                        true => !self.enter(mark, Some(committed))?,
                        false => {
                            self.global.undo_to(mark);
                            false
                        }
                    }
                }
                Err(PathAbort::Violation { .. }) => true,
                Err(abort) => return Err(abort.into()),
            };
            if violated {
                self.result.violation = Some(self.path());
                return Ok(());
            }
            self.poll_limits(checkpoints, progress);
            if self.result.stopped.is_some() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks the limits, reports progress, and saves a checkpoint if one is due. Reaching a limit
    /// also saves one, so that the search can resume with higher limits.
    fn poll_limits(&mut self, checkpoints: &mut Checkpoints<'_>, progress: &mut OnProgress<'_>) {
        let states = self.visited.len() as u64;
        let mut stopped = None;
        if states >= self.limits.states {
            stopped = Some(format!("{states} states"));
        } else if self.stack.len() as u64 > u64::from(self.limits.depth) {
            stopped = Some(format!("depth {}", self.limits.depth));
        }
        let is_report_due = self.result.transitions.is_multiple_of(REPORT_EVERY);
        if is_report_due {
            let report = Progress {
                states,
                transitions: self.result.transitions,
                depth: self.stack.len() as u32,
                executions: 0,
                memory_bytes: self.bytes(),
            };
            stopped = report
                .report(self.limits.memory_bytes, progress)
                .or(stopped);
        }
        if (is_report_due && (checkpoints.due)()) || stopped.is_some() {
            let bytes = self.serialize();
            if let Err(reason) = (checkpoints.save)(&bytes) {
                stopped = Some(reason);
            }
        }
        self.result.stopped = stopped;
    }

    fn bytes(&self) -> u64 {
        let path_lengths: usize = self.discovery_paths.iter().map(Vec::len).sum();
        self.visited.capacity() as u64 * STATE_BYTES
            + self.global.bytes()
            + path_lengths as u64 * 16
            + self.stack.len() as u64 * 200
    }

    /// Captures the current rules version and symmetry.
    fn begin(&mut self) {
        self.rules = self.global.db.rules_version();
        self.symmetry = match self.use_symmetry {
            true => Symmetry::detect(self.global),
            false => None,
        };
    }

    fn state_key(&mut self) -> Result<StateKey, Stop> {
        if self.global.db.rules_version() != self.rules
            || (self.symmetry.is_some() && !self.global.is_symmetric())
        {
            return Err(Stop::Restart);
        }
        Ok(StateKey::from(match &mut self.symmetry {
            Some(symmetry) => symmetry.fingerprint(self.global),
            None => self.global.fingerprint(),
        }))
    }

    fn current_id_counts(&self) -> IdCounts {
        let monitors = self.global.monitor_states.iter().zip(
            self.id_counts
                .monitors
                .iter()
                .copied()
                .chain(std::iter::repeat(0)),
        );
        IdCounts {
            histories: self
                .global
                .tries
                .iter()
                .map(crate::state::trie::Trie::len)
                .sum(),
            monitors: monitors.map(|(state, most)| (*state).max(most)).collect(),
            late: self.global.late_requests.len(),
            logs: self
                .global
                .serial
                .as_ref()
                .map_or(0, |serial| serial.assigned_id_count())
                + self
                    .global
                    .history
                    .as_ref()
                    .map_or(0, |history| history.assigned_id_count()),
            rules: self.global.db.rules_version(),
            breaks_symmetry: !self.global.is_symmetric(),
            plans: self.global.db.alternative_plans().len(),
        }
    }

    /// Records the current path as a discovery path if its last step assigned an id.
    fn record_discovery(&mut self) -> Result<(), Stop> {
        let id_counts = self.current_id_counts();
        if id_counts != self.id_counts {
            self.id_counts = id_counts;
            let path = self.path();
            self.discovery_paths.push(path);
        }
        Ok(())
    }

    fn path(&self) -> Vec<Choice> {
        self.stack.iter().filter_map(|frame| frame.taken).collect()
    }

    /// Enters a new state. Returns `false` if it violates a property.
    fn enter(&mut self, mark: GlobalMark, before: Option<u64>) -> Result<bool, PathAbort> {
        let committed = self.global.db.committed_version();
        let mut remaining = Vec::new();
        let checked = self.checks.check_after_step(self.global, before);
        let checked = checked.and_then(|()| {
            let work = self.global.choices(&mut remaining);
            if !work && !GlobalState::may_advance(&remaining) {
                self.result.terminal_states += 1;
                if self.checks.check_terminal(self.global)? == TerminalKind::Finished {
                    self.result.ends += 1;
                }
            }
            Ok(())
        });
        match checked {
            Ok(()) => {}
            Err(PathAbort::Violation { .. }) => return Ok(false),
            Err(abort) => return Err(abort),
        }
        remaining.reverse();
        self.stack.push(Frame {
            mark,
            remaining,
            taken: None,
            committed,
        });
        Ok(true)
    }

    /// Serializes everything that is needed to resume.
    fn serialize(&self) -> Vec<u8> {
        let mut out = Writer(Vec::new());
        out.0.extend_from_slice(MAGIC);
        out.number(self.discovery_paths.len() as u64);
        for discovery_path in &self.discovery_paths {
            out.choices(discovery_path);
        }
        out.number(u64::from(self.global.contention.found));
        out.flags(&self.global.occurred);
        out.flags(&self.checks.occurred);
        out.flags(&self.checks.left_asleep);
        out.flags(&[self.checks.left_to_server_timer]);
        out.flags(&Vec::from_iter(
            self.checks.properties.iter().map(|p| p.reads_uncommitted),
        ));
        let global = &self.global;
        for count in [
            self.result.transitions,
            self.result.terminal_states,
            self.result.ends,
            global.statements,
            global.waits,
        ] {
            out.number(count);
        }
        out.number(self.stack.len() as u64);
        for frame in &self.stack {
            out.choices(frame.taken.as_slice());
            out.choices(&frame.remaining);
        }
        let mut keys: Vec<StateKey> = self.visited.iter().copied().collect();
        keys.sort_unstable();
        out.number(keys.len() as u64);
        for key in keys {
            for word in key.words() {
                out.number(word);
            }
        }
        out.0
    }

    /// Restores the search state from a checkpoint.
    fn resume(&mut self, bytes: &[u8], start: GlobalMark) -> Result<(), Stop> {
        let corrupt = || {
            PathAbort::Error(ExploreError::Checkpoint(
                "it is truncated or was written by another version".to_owned(),
            ))
        };
        let bytes = bytes.strip_prefix(MAGIC).ok_or_else(corrupt)?;
        let mut reader = Reader(bytes);
        let count = reader.number().ok_or_else(corrupt)?;
        for _ in 0..count {
            let discovery_path = reader.choices().ok_or_else(corrupt)?;
            self.replay_path(&discovery_path)?;
            self.id_counts = self.current_id_counts();
            self.global.undo_to(start);
            self.discovery_paths.push(discovery_path);
        }
        self.begin();
        self.global.contention.found = reader.number().ok_or_else(corrupt)? != 0;
        self.global.occurred = reader.flags().ok_or_else(corrupt)?;
        self.checks.occurred = reader.flags().ok_or_else(corrupt)?;
        self.checks.left_asleep = reader.flags().ok_or_else(corrupt)?;
        self.checks.left_to_server_timer = reader.flags().ok_or_else(corrupt)? == [true];
        let live = reader.flags().ok_or_else(corrupt)?;
        for (property, live) in self.checks.properties.iter_mut().zip(live) {
            property.reads_uncommitted = live;
        }
        let mut counts = [0; 5];
        for count in &mut counts {
            *count = reader.number().ok_or_else(corrupt)?;
        }
        let frames = reader.number().ok_or_else(corrupt)?;
        let mut mark = start;
        for _ in 0..frames {
            let taken = reader.choices().ok_or_else(corrupt)?;
            let remaining = reader.choices().ok_or_else(corrupt)?;
            self.stack.push(Frame {
                mark,
                remaining,
                taken: taken.first().copied(),
                committed: self.global.db.committed_version(),
            });
            // The choice of the last frame was already taken and undone.
            if self.stack.len() as u64 != frames {
                mark = self.global.mark();
                self.replay_path(&taken)?;
            }
        }
        let count = reader.number().ok_or_else(corrupt)?;
        for _ in 0..count {
            let low = reader.number().ok_or_else(corrupt)?;
            let high = reader.number().ok_or_else(corrupt)?;
            self.visited
                .insert(StateKey::from(u128::from(high) << 64 | u128::from(low)));
        }
        let [transitions, terminal_states, ends, statements, waits] = counts;
        self.result.transitions = transitions;
        self.result.terminal_states = terminal_states;
        self.result.ends = ends;
        self.global.statements = statements;
        self.global.waits = waits;
        Ok(())
    }

    /// Replays choices from a checkpoint.
    fn replay_path(&mut self, path: &[Choice]) -> Result<(), PathAbort> {
        let mut enabled = Vec::new();
        for (at, choice) in path.iter().enumerate() {
            enabled.clear();
            self.global.choices(&mut enabled);
            if !enabled.contains(choice) {
                return Err(PathAbort::Error(ExploreError::Checkpoint(format!(
                    "its event {} is not possible in this exploration",
                    at + 1
                ))));
            }
            match self.global.apply(*choice) {
                Ok(()) | Err(PathAbort::Violation { .. }) => {}
                Err(abort) => return Err(abort),
            }
        }
        Ok(())
    }
}

/// The checkpoint header. Checkpoints contain fingerprints, so the version must change whenever
/// their computation does.
const MAGIC: &[u8] = b"rowlock checkpoint 4\n";

/// Writes 8-byte integers and length-prefixed lists of them.
struct Writer(Vec<u8>);

impl Writer {
    fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn choices(&mut self, choices: &[Choice]) {
        self.number(choices.len() as u64);
        for choice in choices {
            self.number(PackedChoice::from(*choice).to_bits());
        }
    }

    fn flags(&mut self, flags: &[bool]) {
        self.number(flags.len() as u64);
        for flag in flags {
            self.number(u64::from(*flag));
        }
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn number(&mut self) -> Option<u64> {
        let (word, rest) = self.0.split_first_chunk::<8>()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*word))
    }

    fn list<T>(&mut self, each: impl Fn(u64) -> T) -> Option<Vec<T>> {
        let count = self.number()?;
        // A corrupt length must not exceed the remaining input.
        if count > self.0.len() as u64 / 8 {
            return None;
        }
        (0..count).map(|_| self.number().map(&each)).collect()
    }

    fn choices(&mut self) -> Option<Vec<Choice>> {
        self.list(|word| Choice::from(PackedChoice::from_bits(word)))
    }

    fn flags(&mut self) -> Option<Vec<bool>> {
        self.list(|word| word != 0)
    }
}
