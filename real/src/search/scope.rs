//! Describes what a verdict on a real database applies to.

use rowlock_model::Guarantee;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::Note;
use rowlock_model::scope::{BackendKind, BoundKind, Scope, role_clause};
use rowlock_model::verdict::{Bounds, Exploration};
use rowlock_scenarios::Case;

use crate::activity::Activity;
use crate::proxy::database::Database;

/// Returns the processes, the bounds and the server of a check of `case` on `database`.
pub(crate) fn scope_on(database: &Database, case: &Case) -> Scope {
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    let is_on_sqlite = case.has_programs_on_sqlite();
    let unused = [BoundKind::Preemptions, BoundKind::Plans];
    let row_security = database.dbms.row_security();
    Scope {
        role: row_security.map(|(role, bypassed)| role_clause(&role, &bypassed)),
        schedules_file_locks: is_on_sqlite,
        unused: unused.into_iter().filter(|_| is_on_sqlite).collect(),
        server: database.dbms.version(),
        backend: BackendKind::Server,
        processes: groups.map(|g| (g[0].group.to_string(), g.len())).collect(),
        bounds: Bounds {
            preemptions: 0,
            sleeps: if case.has_programs() {
                case.bounds.sleeps
            } else {
                0
            },
            ..case.bounds.clone()
        },
        crash_only: case.crash_only.iter().map(ToString::to_string).collect(),
        deployment: case.deployment(),
        has_programs: case.has_programs(),
        trusted_services: case.trusted_services(),
        compares_outcomes: case.guarantees.contains(&Guarantee::NoRace),
        ..Scope::default()
    }
}

/// States how the simulated time of programs on SQLite has differed from real time, if they have read
/// their clocks. A report shows no scope with a violation, so that gets notes.
pub(super) fn state_time_on_sqlite(activity: &Activity, found: &mut Exploration) {
    if !activity.has_read_clock {
        return;
    }
    let is_violated = found.verdict.violation().is_some();
    if activity.has_changed_file {
        let clause = "times of files not simulated";
        found.add_leftovers([Leftover::new(LeftoverKind::Assumed, clause)]);
        let text = "the times of files stay real while the clock is simulated, so this result may be \
                    wrong if a program computes the age of a file, such as a lock file";
        found.notes.extend(is_violated.then(|| Note::hint(text)));
    }
    if activity.has_synchronized_clocks && is_violated {
        found.notes.push(Note::hint(
            "a process can stand still while another one sleeps, as on a busy machine, so a lease \
             that is shorter than those sleeps can expire without a fault",
        ));
    }
}
