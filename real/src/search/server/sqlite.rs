//! Derives the footprints of the steps of programs on SQLite.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rowlock_program::Instance;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use crate::proxy::execution::{Execution, Observation};
use crate::proxy::listener::Listener;
use crate::proxy::sqlite::FileStep;
use crate::search::run::{Footprint, Move, Object, Pattern};

/// Returns the accesses of a step. Any two writes conflict, but a whole transaction that only reads commutes
/// with the writes to other tables. That spares the search the orders of most statements at a program's start.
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
    // Sleeps and readings concern only a program's own clock, and so commute with each other.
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
    /// Whether a property counts the processes in a critical section, which a process leaves when it ends.
    watches_exits: bool,
}

impl Listener for FileTracker {
    fn on_file_step(&mut self, _: &mut Execution<'_>, step: &FileStep) {
        let accesses = &step.accesses;
        self.footprint.merge(&footprint_of(step));
        // Whether a page is written can depend on the time, since SQLite skips an update to the same value.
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

    /// Returns the footprint and the [signature](crate::search::run::Step::signature) of a move that has ended.
    pub(super) fn take_step(
        &mut self,
        run: &Execution<'_>,
        (process, chosen): (usize, Move),
    ) -> (Footprint, u64) {
        let mut footprint = std::mem::take(&mut self.footprint);
        // Any step can unblock a waiting thread. For example, a commit waits for the last reader to finish.
        let has_waiter = run
            .file
            .iter()
            .any(|file| file.scheduled.scheduler().has_waiter());
        let had_waiter = std::mem::replace(&mut self.had_waiter, has_waiter);
        // A process that crashes has no instance anymore, and may have held the lock of another file.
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
