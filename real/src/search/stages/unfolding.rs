//! Predicts the orders that have not been run from those that have.
//!
//! An *event* is a step together with the earlier steps that it depends on, which are those whose
//! accesses conflict with its own. A step has the same result in every order in which it depends on
//! the same earlier steps. The known events therefore form a model of the processes: a prefix of
//! their unfolding (Rodríguez et al., "Unfolding-based Partial Order Reduction", CONCUR 2015).
//! Searching that model needs no real run. The search stops at the first move whose event is
//! unknown, or at a final state that no run has reached, and that order is run next.
//!
//! Classic dynamic partial-order reduction, which uses backtrack sets, can miss orders when it is
//! combined with a bound on preemptions. The search of the model misses no order within the bound.
//! It also never runs two equivalent orders, even when the bound is raised.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use rowlock_model::verdict::Bounds;
use rowlock_scenarios::Case;

use super::copies::Copies;
use crate::halt::{Halt, Interrupt, check_interrupt};
use crate::search::run::{EnabledMoves, Footprint, Move, Order, Path, Step, possible_work};

/// The index of a process's last event, if it has one.
type Last = Option<usize>;

#[derive(Debug)]
struct Event {
    /// Where the event was first seen: the index of the run in [`Unfolding::paths`], and the index
    /// of the step in that run.
    origin: (usize, usize),
    shape: usize,
    /// The index, in [`Unfolding::paths`], of the latest run that had this event.
    seen_in: usize,
}

/// The attributes of a step that decide which other steps it conflicts with: the process that made
/// it, all processes that took part, and what it reads and writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Shape {
    mover: usize,
    processes: Vec<usize>,
    footprint: Footprint,
}

/// The events of all runs so far, with indexes for predicting the result of a move, and the states
/// that have been searched. An event is a step together with the earlier steps that it depends on.
#[derive(Debug, Default)]
struct Model {
    events: Vec<Event>,
    shapes: Vec<Shape>,
    shape_indexes: HashMap<Shape, usize>,
    /// `conflicts[a][b]`, where `a >= b`, is whether the order of two steps can matter if they have
    /// the entries `a` and `b` of `shapes`. A [`Shape`] says which processes take part in a step,
    /// and what the step reads and writes.
    conflicts: Vec<Vec<bool>>,
    /// For each of `shapes`, whether a step with that shape involves another process, or conflicts
    /// with a step that another process can make. If not, its position among the steps of the
    /// others does not matter.
    is_visible: Vec<bool>,
    /// Maps the last event of a process and its next move to the indexes of the `shapes` that the
    /// resulting step has had in any run.
    successors: HashMap<(Last, (usize, Move)), BTreeSet<usize>>,
    /// Finds the known events for a step. The key is the move, the index of its shape, and for each
    /// process the last event that the step depends on. A key has several events if the same step
    /// has had different results, as when the database server chose another waiter for a lock.
    index: HashMap<(Move, usize, Vec<Last>), Vec<usize>>,
    /// The final state of each run, identified by the last event of each process. Equivalent orders
    /// have the same final state.
    ends: HashSet<Vec<Last>>,
    /// The states that the current search of the model has completed, each with the preemptions
    /// that remained. Every order that continues from such a state within that budget is equivalent
    /// to one that has been run.
    finished: HashSet<(Vec<Last>, Option<Budget>)>,
}

/// The state of a search with a bound on preemptions. The first element is the latest move with its
/// process, since continuing that process is no preemption. The second is the number of preemptions
/// that remain.
type Budget = (Option<(usize, Move)>, u32);

/// A point in a predicted run: the moves that lead to it, and the events that each process has had
/// so far.
struct State {
    /// The events in which each process has taken part.
    histories: Vec<Vec<usize>>,
    order: Order,
}

impl State {
    fn new(processes: usize) -> State {
        State {
            histories: vec![Vec::new(); processes],
            order: Vec::new(),
        }
    }

    fn frontier(&self) -> Vec<Last> {
        self.histories.iter().map(|h| h.last().copied()).collect()
    }
}

/// The runs of a search so far, and a model of the processes that is derived from them. The model
/// predicts the results of other orders, so that only those that can show something new are run.
#[derive(Debug, Default)]
pub(super) struct Unfolding {
    process_count: usize,
    pub(super) copies: Copies,
    /// The number of faults of each kind that a run may have.
    bounds: Bounds,
    paths: Vec<Path>,
    model: Model,
    /// `first_values` has the values by which the steps of the first run select rows, such as 7 for
    /// `WHERE id = 7`. `repeated_values` has those of them that a later run has used too.
    first_values: BTreeSet<Arc<str>>,
    repeated_values: BTreeSet<Arc<str>>,
    /// The values that the model uses to tell rows apart, because they have occurred in more than
    /// one run. Any other value may be generated, like a UUID. Two steps from different runs could
    /// then seem to use different rows, although they would use the same row within one run.
    stable_values: BTreeSet<Arc<str>>,
    /// Whether a run has been added since `next_prefix` last began to search the model from
    /// scratch. That run may have revealed new conflicts, so the model must be searched once more.
    has_changed: bool,
}

impl Unfolding {
    pub(super) fn new(case: &Case) -> Unfolding {
        Unfolding {
            process_count: case.processes.len(),
            copies: Copies::new(case),
            bounds: case.bounds.clone(),
            ..Unfolding::default()
        }
    }

    /// Sets the faults that the following orders may have.
    pub(super) fn allow_faults(&mut self, bounds: &Bounds) {
        if self.bounds != *bounds {
            self.bounds.clone_from(bounds);
            self.model.finished.clear();
        }
    }

    /// Adds the orders that only exchange the copies of a program to those that must be run. Returns whether any
    /// such orders were being skipped.
    pub(super) fn exchange_copies(&mut self) -> bool {
        self.model.finished.clear();
        self.copies.exchange()
    }

    pub(super) fn event_count(&self) -> u64 {
        self.model.events.len() as u64
    }

    /// Returns the number of inequivalent orders that have been run.
    pub(super) fn order_count(&self) -> u64 {
        self.model.ends.len() as u64
    }

    /// Returns whether a key value is assumed to identify the same rows in every run, unlike a
    /// generated key such as a UUID. That is the case for small integers, and for values that have
    /// occurred in more than one run.
    pub(super) fn is_stable(&self, value: &str) -> bool {
        let is_small = value.len() < 5 && value.parse::<i16>().is_ok();
        is_small || self.stable_values.contains(value)
    }

    /// Adds the steps of a run to the model. Returns false if a step had another result than the
    /// model predicted, unless that step may depend on a choice of the database server, such as
    /// which waiter gets a lock.
    pub(super) fn add(&mut self, path: Path) -> bool {
        let values = path.steps.iter().flat_map(|step| step.footprint.values());
        if self.paths.is_empty() {
            self.first_values = values.cloned().collect();
        } else {
            let repeated = values.filter(|value| self.first_values.contains(*value));
            self.repeated_values.extend(repeated.cloned());
        }
        let mut agrees = self
            .paths
            .first()
            .is_none_or(|first| first.start == path.start);
        self.paths.push(path);
        self.has_changed = true;
        let mut next = self.paths.len() - 1;
        if self.paths.len().is_power_of_two() && self.stable_values != self.repeated_values {
            self.stable_values = self.repeated_values.clone();
            self.model = Model::default();
            next = 0;
        }
        while next < self.paths.len() {
            match self.learn(next) {
                Some(is_predicted) => {
                    next += 1;
                    agrees &= is_predicted || next < self.paths.len();
                }
                None => {
                    self.model = Model::default();
                    next = 0;
                }
            }
        }
        agrees
    }

    /// Adds the steps of the run with the index `path` to the model, and returns whether their
    /// results were as predicted. If a known step turns out to access more than was recorded for
    /// it, this adds the missing accesses to the recorded step and returns `None`. The caller must
    /// then rebuild the model, because the conflicts have changed.
    fn learn(&mut self, path: usize) -> Option<bool> {
        let mut state = State::new(self.process_count);
        let mut is_predicted = true;
        for at in 0..self.paths[path].steps.len() {
            let step = &self.paths[path].steps[at];
            let footprint = step.footprint.with_values(|v| self.is_stable(v));
            let choice = step.choice;
            let known = self.candidates(&state, step.choice);
            let event = match known.iter().find(|event| self.has_result(**event, step)) {
                Some(&event) => {
                    let Event { origin, shape, .. } = self.model.events[event];
                    if let Some(missing) = self.model.shapes[shape].footprint.missing(&footprint) {
                        self.paths[origin.0].steps[origin.1]
                            .footprint
                            .merge(&missing);
                        return None;
                    }
                    event
                }
                None => {
                    is_predicted &= known.is_empty() || step.may_vary;
                    let shape = self.intern(Shape {
                        mover: choice.0,
                        processes: step.enabled.iter().map(|(process, _)| *process).collect(),
                        footprint,
                    });
                    let key = (choice.1, shape, self.causes(&state, shape));
                    let last = state.histories[choice.0].last();
                    let model = &mut self.model;
                    let shapes = model.successors.entry((last.copied(), choice));
                    shapes.or_default().insert(shape);
                    model.index.entry(key).or_default().push(model.events.len());
                    model.events.push(Event {
                        origin: (path, at),
                        shape,
                        seen_in: path,
                    });
                    model.events.len() - 1
                }
            };
            self.model.events[event].seen_in = path;
            self.push(&mut state, event);
        }
        self.model.ends.insert(state.frontier());
        Some(is_predicted)
    }

    fn intern(&mut self, shape: Shape) -> usize {
        let model = &mut self.model;
        if let Some(known) = model.shape_indexes.get(&shape) {
            return *known;
        }
        let new = model.shapes.len();
        model.shape_indexes.insert(shape.clone(), new);
        model.shapes.push(shape.clone());
        model.is_visible.push(shape.processes.len() > 1);
        // The orders that only exchange identical programs are not run, so a step that was seen in
        // one copy could also be made by another. A conflict between two steps of the same process
        // therefore counts too.
        let has_twin = self.copies.has_copy(shape.mover);
        let mut conflicts = Vec::new();
        for (at, other) in model.shapes.iter().enumerate() {
            let overlaps = shape.footprint.conflicts(&other.footprint);
            if overlaps && (has_twin || other.mover != shape.mover) {
                model.is_visible[at] = true;
                model.is_visible[new] = true;
            }
            conflicts.push(overlaps || shape.processes.iter().any(|p| other.processes.contains(p)));
        }
        model.conflicts.push(conflicts);
        new
    }

    fn step(&self, event: usize) -> &Step {
        let (path, at) = self.model.events[event].origin;
        &self.paths[path].steps[at]
    }

    fn has_result(&self, event: usize, step: &Step) -> bool {
        let known = self.step(event);
        known.signature == step.signature && known.enabled == step.enabled
    }

    /// Returns, for each process, its last event in `state` that conflicts with a step of this
    /// shape. These are the events that such a step would depend on.
    fn causes(&self, state: &State, shape: usize) -> Vec<Last> {
        let conflicts = |event: &usize| {
            let other = self.model.events[*event].shape;
            self.model.conflicts[shape.max(other)][shape.min(other)]
        };
        let last = |history: &Vec<usize>| history.iter().copied().rfind(conflicts);
        state.histories.iter().map(last).collect()
    }

    /// Returns the known events that can result from making the move `choice` in `state`, the
    /// oldest first. It is empty if no run has made that move after the same conflicting steps.
    fn candidates(&self, state: &State, choice: (usize, Move)) -> Vec<usize> {
        let last = state.histories[choice.0].last().copied();
        let mut events = Vec::new();
        for shape in self
            .model
            .successors
            .get(&(last, choice))
            .into_iter()
            .flatten()
        {
            let key = (choice.1, *shape, self.causes(state, *shape));
            events.extend(self.model.index.get(&key).into_iter().flatten());
        }
        events.sort_unstable();
        events
    }

    /// Returns the event that the move `choice` is expected to produce in `state`, or `None` if
    /// that is unknown. The move may have had different results because of a choice of the database
    /// server, which the search cannot force. The result from the most recent run is then expected.
    fn predict(&self, state: &State, choice: (usize, Move)) -> Option<usize> {
        let events = self.candidates(state, choice);
        let latest = *events
            .iter()
            .max_by_key(|event| self.model.events[**event].seen_in)?;
        events
            .into_iter()
            .find(|event| self.has_result(*event, self.step(latest)))
    }

    fn push(&self, state: &mut State, event: usize) {
        state.order.push(self.step(event).choice);
        for (process, _) in &self.step(event).enabled {
            state.histories[*process].push(event);
        }
    }

    fn pop(&self, state: &mut State, event: usize) {
        state.order.pop();
        for (process, _) in &self.step(event).enabled {
            state.histories[*process].pop();
        }
    }

    fn enabled(&self, state: &State, process: usize) -> &EnabledMoves {
        let last = state.histories[process].last();
        let entry = last.and_then(|e| self.step(*e).enabled.iter().find(|(p, _)| *p == process));
        entry.map_or(&self.paths[0].start[process], |(_, enabled)| enabled)
    }

    fn is_visible(&self, event: usize) -> bool {
        self.model.is_visible[self.model.events[event].shape]
    }

    /// Returns the moves that are possible in `state`, each with the index of its process. Injected
    /// faults, such as crashes, come last.
    fn moves(&self, state: &State) -> Vec<(usize, Move)> {
        let processes = 0..self.process_count;
        let mut moves = possible_work(
            processes
                .clone()
                .map(|process| self.enabled(state, process)),
        );
        if moves.is_empty() {
            return moves;
        }
        let is_allowed = |fault: &&Move| {
            let limit = match fault {
                Move::Crash(_) | Move::CrashBeforeReply(_) => self.bounds.crashes,
                Move::Delay(_) => self.bounds.delays.unwrap_or(0),
                _ => self.bounds.drops,
            };
            let earlier = state
                .order
                .iter()
                .filter(|(_, chosen)| chosen.fault() == fault.fault());
            limit > 0 && earlier.count() < limit as usize
        };
        for process in processes {
            let allowed = self
                .enabled(state, process)
                .faults
                .iter()
                .filter(is_allowed);
            moves.extend(allowed.map(|fault| (process, *fault)));
        }
        moves
    }

    /// Returns whether a process with a lower index runs the same program and is in the same state,
    /// before either has done anything that affects other processes. Moving `process` would then be
    /// symmetric to moving that one, and can be skipped.
    fn has_earlier_twin(&self, state: &State, process: usize) -> bool {
        let is_fresh = |process: usize| {
            let is_private = |event: &usize| {
                !self.is_visible(*event) && self.step(*event).choice.1 == Move::Release(0)
            };
            self.paths[0].start[process].is_running_program
                && state.histories[process].iter().all(is_private)
        };
        (0..process).any(|other| {
            self.copies.are_interchangeable(other, process)
                && state.histories[other].len() == state.histories[process].len()
                && is_fresh(other)
                && is_fresh(process)
        })
    }

    /// Returns the start of an order that must be run, or `None` if every order with at most
    /// `bound` preemptions is equivalent to one that has been. The model may have `max_states`
    /// states.
    pub(super) fn next_prefix(
        &mut self,
        bound: Option<u32>,
        max_states: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<Option<Order>, Halt> {
        while !self.paths.is_empty() {
            let mut state = State::new(self.process_count);
            if self.visit(&mut state, bound.map(|b| (None, b)), max_states, interrupt)? {
                return Ok(Some(state.order));
            }
            self.model.finished.clear();
            // The search skips the alternatives to a step that seems to conflict with no other
            // process, but a run that was added later may have revealed a conflict. So if the model
            // has changed, search it once more from the start.
            if !std::mem::take(&mut self.has_changed) {
                return Ok(None);
            }
        }
        Ok(Some(Vec::new()))
    }

    /// Returns the start of an order that follows the first run up to its earliest step at which a fault
    /// has not been tried, has that fault, and then switches to another process.
    ///
    /// [`next_prefix`](Self::next_prefix) begins with the faults at the end of a run. For workers that
    /// keep polling, the job is done by then, and the budget could end before any fault has struck it.
    /// For the same reason, the steps that commit or that follow a commit of their process come first.
    /// A worker may send many queries before it claims a job.
    pub(super) fn earliest_untried_fault(&self) -> Option<Order> {
        self.untried_fault(true)
            .or_else(|| self.untried_fault(false))
    }

    fn untried_fault(&self, needs_commit: bool) -> Option<Order> {
        let mut state = State::new(self.process_count);
        for step in &self.paths.first()?.steps {
            let event = self.predict(&state, step.choice)?;
            let moves = self.moves(&state);
            let mover = step.choice.0;
            let is_untried = |choice: &&(usize, Move)| {
                let strikes_mover = choice.0 == mover || matches!(choice.1, Move::Delay(_));
                choice.1.is_fault() && strikes_mover && self.predict(&state, **choice).is_none()
            };
            let mut adjacent = state.histories[mover]
                .last()
                .into_iter()
                .chain(Some(&event));
            let is_at_commit = adjacent.any(|event| self.step(*event).footprint.may_commit());
            if self.is_visible(event)
                && (is_at_commit || !needs_commit)
                && let Some(fault) = moves.iter().find(is_untried)
            {
                let other = moves
                    .iter()
                    .find(|(at, next)| *at != mover && !next.is_fault());
                state.order.push(*fault);
                state.order.extend(other);
                return Some(state.order);
            }
            self.push(&mut state, event);
        }
        None
    }

    /// Searches the model depth-first from `state`, for an order that has to be run: one that
    /// reaches a move with an unknown result, or a final state that no run has had. Returns true if
    /// there is one, and leaves it in `state.order`.
    fn visit(
        &mut self,
        state: &mut State,
        budget: Option<Budget>,
        max_states: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<bool, Halt> {
        let key = (state.frontier(), budget);
        if self.model.finished.contains(&key) {
            return Ok(false);
        }
        check_interrupt(interrupt)?;
        if self.model.finished.len() as u64 > max_states {
            return Err(Halt::Limit(format!("limit of {max_states} states")));
        }
        let moves = self.moves(state);
        if moves.is_empty() {
            return Ok(!self.model.ends.contains(&key.0));
        }
        for (choice, budget) in self.choices(state, &moves, budget) {
            let Some(event) = self.predict(state, choice) else {
                state.order.push(choice);
                return Ok(true);
            };
            self.push(state, event);
            if self.visit(state, budget, max_states, interrupt)? {
                return Ok(true);
            }
            self.pop(state, event);
        }
        self.model.finished.insert(key);
        Ok(false)
    }

    /// Returns those of `moves` that the search must try in `state`, each with the budget of
    /// preemptions that remains after it. A `budget` of `None` means no bound.
    fn choices(
        &self,
        state: &State,
        moves: &[(usize, Move)],
        budget: Option<Budget>,
    ) -> Vec<((usize, Move), Option<Budget>)> {
        // If a step conflicts with nothing that other processes can do, its position in the order
        // does not matter. It is taken at once, without alternatives, and does not count as a
        // preemption.
        let is_invisible = |choice: &&(usize, Move)| {
            let enabled = self.enabled(state, choice.0);
            enabled.work.len() == 1
                && enabled.postponed.is_empty()
                && !enabled.is_blocked
                && self
                    .predict(state, **choice)
                    .is_some_and(|event| !self.is_visible(event))
        };
        if !moves.iter().any(|(_, chosen)| chosen.is_fault())
            && let Some(choice) = moves.iter().find(is_invisible)
        {
            return vec![(*choice, budget)];
        }
        let current = budget.and_then(|(current, _)| current);
        let continues = |choice: &(usize, Move)| match current {
            Some(current) if moves.contains(&current) => *choice == current,
            Some((process, _)) => choice.0 == process && !choice.1.is_fault(),
            None => false,
        };
        let can_continue = moves.iter().any(continues);
        let mut choices = Vec::new();
        let is_needed = |c: &&(usize, Move)| {
            current.is_some_and(|(process, _)| process == c.0) || !self.has_earlier_twin(state, c.0)
        };
        for choice in moves.iter().filter(is_needed) {
            let cost = u32::from(can_continue && !continues(choice));
            match budget {
                Some((_, left)) if !choice.1.is_fault() => {
                    let budget = left.checked_sub(cost).map(|left| (Some(*choice), left));
                    choices.extend(budget.map(|budget| (*choice, Some(budget))));
                }
                _ => choices.push((*choice, budget)),
            }
        }
        choices.sort_by_key(|(choice, _)| !continues(choice));
        choices
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_of_the_server_excuses_only_its_own_step() {
        let path = |signatures: [u64; 2]| {
            let step = |at: usize| Step {
                choice: (0, Move::Release(0)),
                default: (0, Move::Release(0)),
                events: at..at + 1,
                footprint: Footprint::default(),
                signature: signatures[at],
                may_vary: at == 1,
                enabled: vec![(0, EnabledMoves::default())],
            };
            Path {
                is_lockstep: false,
                start: vec![EnabledMoves::default()],
                steps: vec![step(0), step(1)],
            }
        };
        let mut unfolding = Unfolding {
            process_count: 1,
            ..Unfolding::default()
        };
        assert!(unfolding.add(path([0, 0])));
        assert!(unfolding.add(path([0, 1])));
        assert!(!unfolding.add(path([1, 0])));
    }
}
