//! Derives what each step of a program on SQLite reads and writes, which decides the orders that
//! the search must try.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rowlock_program::Instance;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use crate::proxy::execution::{Execution, Observation};
use crate::proxy::listener::Listener;
use crate::proxy::sqlite::FileStep;
use crate::search::run::{Footprint, Move, Object, Pattern};

/// Returns what a step on SQLite reads and writes. A step that consists of whole transactions
/// normally conflicts only with the writes to the tables that it uses, except that any two commits
/// of changes conflict. The search thus need not vary the order of most of the queries that
/// programs send at startup.
fn footprint_of(
    FileStep {
        accesses,
        tables,
        slept,
        process,
        ..
    }: &FileStep,
) -> Footprint {
    let mut footprint = Footprint::default();
    footprint.is_global = accesses.has_locked_other_file;
    let is_write = accesses.has_written || accesses.conflicts_with_readers;
    // A sleep or a reading of the time affects only the program's own virtual clock, so it counts
    // as a read. Only synchronizing the clocks of all programs counts as a write.
    if !slept.is_zero() || accesses.has_read_clock || accesses.has_synchronized_clocks {
        footprint.add(
            Object::Clock,
            accesses.has_synchronized_clocks,
            Pattern::new(),
        );
    }
    if is_write && tables.is_none() {
        footprint.write(Object::File);
    } else if accesses.has_used_locks {
        footprint.read(Object::File);
        if tables.is_none() {
            // A transaction that only reads begins or ends, and others can run while it is open.
            footprint.read(Object::Commits);
            let holder = Pattern::from([("process".into(), process.to_string().into())]);
            footprint.add(Object::ReadLocks, true, holder);
        } else if accesses.has_written {
            footprint.write(Object::Commits);
        } else if accesses.conflicts_with_readers {
            // With a rollback journal, even a commit that changes nothing waits for the readers.
            footprint.read(Object::ReadLocks);
        }
        for table in tables.iter().flatten() {
            footprint.add(
                Object::Data(Arc::clone(table)),
                accesses.has_written,
                Pattern::new(),
            );
        }
    }
    footprint
}

/// Collects the accesses of the current step.
#[derive(Debug, Default)]
pub(super) struct FileTracker {
    footprint: Footprint,
    signature: DefaultHasher,
    /// Whether a thread was waiting for a lock before the step.
    had_waiter: bool,
    /// Whether a property counts the processes in a critical section, which a process leaves when
    /// it ends.
    watches_exits: bool,
}

impl Listener for FileTracker {
    fn on_file_step(&mut self, _: &mut Execution<'_>, step: &FileStep) {
        let accesses = &step.accesses;
        self.footprint.merge(&footprint_of(step));
        // Hash whether the write lock was taken, and not whether a page was written. SQLite skips
        // an update to the same value, so the latter can depend on a timestamp.
        (accesses.has_write_locked, accesses.refusal).hash(&mut self.signature);
    }

    fn on_reaction(&mut self, _: usize, may_call: bool) {
        if may_call {
            self.footprint.write(Object::Services);
        }
    }
}

impl FileTracker {
    pub(super) fn new(case: &Case) -> FileTracker {
        let mut tests = case.properties.iter().map(|property| &property.test);
        FileTracker {
            watches_exits: tests.any(|test| matches!(test, Test::Event(event) if event.has_end)),
            ..FileTracker::default()
        }
    }

    /// Returns what the step that has just ended has read and written, and a [hash of its
    /// results](crate::search::run::Step::signature). It also resets the tracker for the next step.
    pub(super) fn take_step(
        &mut self,
        run: &Execution<'_>,
        (process, chosen): (usize, Move),
    ) -> (Footprint, u64) {
        let mut footprint = std::mem::take(&mut self.footprint);
        // Any step can unblock a waiting thread. For example, a commit waits for the last reader to
        // finish.
        let has_waiter = run
            .file
            .iter()
            .any(|file| file.scheduled.scheduler().has_waiter());
        let had_waiter = std::mem::replace(&mut self.had_waiter, has_waiter);
        // After a fault, check every process. One that has crashed can no longer be inspected, and
        // may have held a lock on another file that the remaining ones use.
        let mut instances = run.members.iter().enumerate().filter_map(|(at, member)| {
            member
                .instance()
                .filter(|_| at == process || chosen.is_fault())
        });
        footprint.is_global |= has_waiter || had_waiter || instances.any(Instance::shares_files);
        // Any later step may read the clock.
        footprint.is_global |= matches!(chosen, Move::Delay(_));
        for observation in &run.observations {
            match observation {
                Observation::Emitted(_, event) => {
                    footprint.write(Object::Properties);
                    if event.sql.is_some() {
                        footprint.read(Object::File);
                        footprint.read(Object::Commits);
                    }
                }
                Observation::Ended(_) if self.watches_exits => footprint.write(Object::Properties),
                _ => {}
            }
        }
        if chosen.is_fault() {
            footprint.write(Object::Faults);
        }
        (footprint, std::mem::take(&mut self.signature).finish())
    }
}
