//! Decides which copies of a program are interchangeable, so that only one of them has to go first.
//!
//! Copies run the same code, but they can send different values, such as their process IDs or the
//! times at which they have started. A property that the user has stated can depend on which copy
//! has sent which value. In a case with such a property, copies are therefore interchangeable only
//! while each of their statements has been sent, with the same arguments, by more than one of them.
//! The comparison with the serial runs ignores generated values, so a case without a stated
//! property does not need the additional runs. Its serial runs show whether the copies send other
//! kinds of statements, as they may if they choose a role by their names.
//!
//! None of this proves that copies are alike, since a copy may differ only in a run in which it goes
//! first. It decides which orders can wait until the search [exchanges](Copies::exchange) the copies.

use std::collections::{BTreeSet, HashMap};

use rowlock_model::schedule::Statement;
use rowlock_scenarios::Case;

use crate::search::run::RunRecord;

/// The groups of processes that run the same program. A group is identified by its first process.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The group of each process.
    groups: Vec<usize>,
    compares_statements: bool,
    is_exchanged: bool,
    /// Maps a group and a statement, with its arguments, to the processes of that group that have
    /// sent the statement in any run.
    senders: HashMap<(usize, Statement), BTreeSet<usize>>,
    /// For each group, the number of statements that only one of its processes has sent.
    unshared_counts: Vec<usize>,
    /// The processes that are known to [behave unlike a copy](super::serial::SerialRuns::processes_with_roles).
    pub(super) with_roles: BTreeSet<usize>,
}

impl Copies {
    pub(super) fn new(case: &Case) -> Copies {
        let class = |at: usize| {
            let process = &case.processes[at];
            (&process.group, case.may_crash(process))
        };
        // On SQLite, the arguments of statements are not visible, so each process is a group of its
        // own.
        let is_grouped = !case.has_programs_on_sqlite();
        let first = |at: usize| (0..at).find(|other| is_grouped && class(*other) == class(at));
        let count = case.processes.len();
        Copies {
            groups: Vec::from_iter((0..count).map(|at| first(at).unwrap_or(at))),
            compares_statements: !case.properties.is_empty(),
            is_exchanged: false,
            senders: HashMap::new(),
            unshared_counts: vec![0; count],
            with_roles: BTreeSet::new(),
        }
    }

    /// Records which process has sent each statement of a run.
    pub(super) fn add_run(&mut self, run: &RunRecord) {
        if !self.compares_statements {
            return;
        }
        for step in &run.path.steps {
            let process = step.choice.0;
            let events = run.events.get(step.events.clone()).unwrap_or_default();
            // A step also has the events of the sessions that it has unblocked.
            let own = events.iter().filter(|event| event.actor == events[0].actor);
            for statement in own.flat_map(|event| &event.statement) {
                self.add(process, statement.clone());
            }
        }
    }

    fn add(&mut self, process: usize, sent: Statement) {
        let group = self.groups[process];
        let senders = self.senders.entry((group, sent)).or_default();
        if senders.insert(process) {
            match senders.len() {
                1 => self.unshared_counts[group] += 1,
                2 => self.unshared_counts[group] -= 1,
                _ => {}
            }
        }
    }

    /// Returns whether another process runs the same program.
    pub(super) fn has_copy(&self, process: usize) -> bool {
        self.groups
            .iter()
            .filter(|group| **group == self.groups[process])
            .count()
            > 1
    }

    /// Returns whether two processes run the same program and, in the runs so far, have behaved
    /// alike. The search then skips the orders that only exchange the two.
    pub(super) fn are_interchangeable(&self, first: usize, second: usize) -> bool {
        let group = self.groups[first];
        let has_roles = self.with_roles.iter().any(|at| self.groups[*at] == group);
        let are_alike = self.unshared_counts[group] == 0 && !has_roles && !self.is_exchanged;
        group == self.groups[second] && are_alike
    }

    /// Makes no two processes interchangeable from now on. Returns whether any were.
    pub(super) fn exchange(&mut self) -> bool {
        let has_twin = |at: usize| (0..at).any(|other| self.are_interchangeable(other, at));
        let had_twins = (0..self.groups.len()).any(has_twin);
        self.is_exchanged = true;
        had_twins
    }
}
