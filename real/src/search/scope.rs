//! Describes what a verdict on a real database applies to.

use rowlock_model::Guarantee;
use rowlock_model::scope::{BackendKind, BoundKind, Scope, role_clause};
use rowlock_model::verdict::Bounds;
use rowlock_scenarios::Case;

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
