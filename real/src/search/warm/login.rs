//! Sends single requests of a recording again, each from the rows that it had there.
//!
//! That is how an instance logs in if it keeps its sessions in memory, or signs them with a secret of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_program::Credential;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Body;

use super::{RecordedRequest, Recording};
use crate::proxy::database::Database;
use crate::proxy::driver::Histories;
use crate::proxy::execution::{Execution, Policy, Startup};
use crate::proxy::{Halt, Interrupt};
use crate::search::lazy;
use crate::search::outcome::Turn;

/// Sends a request to the instance in one seat, and passes the run to `examine`.
pub(super) fn send_alone<T>(
    database: &mut Database,
    case: &Case,
    policy: &Policy,
    (recorded, seat): (&RecordedRequest, usize),
    interrupt: Interrupt<'_>,
    examine: impl Fn(&mut Execution<'_>) -> T,
) -> Result<T, Halt> {
    let mut case = case.clone();
    for process in &mut case.processes {
        if let Body::External(external) = &mut process.body {
            external.requests = vec![recorded.request.clone()];
        }
    }
    let policy = Policy {
        is_serial: true,
        startup: Startup::Kept {
            is_exchanged: false,
        },
        swaps: Vec::new(),
        ..policy.clone()
    };
    lazy::with_rows(
        database,
        &recorded.rows,
        &recorded.lazy_tables,
        |database| {
            database.restore(&case, interrupt)?;
            let mut histories = Histories::default();
            let mut run =
                Execution::of_case(database, &case, policy.clone(), &mut histories, interrupt)?;
            run.take_turn(&Turn {
                process: seat,
                request: Some(Arc::clone(&recorded.request.title)),
            })?;
            Ok(examine(&mut run))
        },
    )
}

/// Sends the logins of some recordings at this depth to each instance of a pair that has not had them.
pub(super) fn log_in(
    database: &mut Database,
    case: &Case,
    policy: &Policy,
    (recordings, depth): (&[Recording], usize),
    interrupt: Interrupt<'_>,
) -> Result<(), Halt> {
    let logins = recordings.iter().flat_map(|own| own.login(depth));
    // Any other value, such as the key of a new row, must stay as the rows have it.
    let is_carried = |old: &&Credential| {
        let mut all = logins
            .clone()
            .chain(recordings.iter().map(|each| &each.own));
        all.any(|recorded| recorded.carries(&old.value))
    };
    let ordered = BTreeMap::from_iter(logins.clone().map(|own| (own.number, &**own)));
    for (number, recorded) in ordered {
        for seat in 0..case.processes.len() {
            let pair = database.servers.get_mut().pair(policy.logs_stacks);
            pair.reset();
            if pair.seats[seat].logins.sent.contains(&number) {
                continue;
            }
            let issued = send_alone(database, case, policy, (recorded, seat), interrupt, |run| {
                let instance = run.members[seat].instance();
                instance.map(|own| own.credentials()).unwrap_or_default()
            })?;
            let pair = database.servers.get_mut().pair(policy.logs_stacks);
            let logins = &mut pair.seats[seat].logins;
            logins.sent.insert(number);
            for old in recorded.issued.iter().filter(is_carried) {
                let new = issued.iter().find(|new| new.name == old.name);
                let replacement = new.map(|new| (old.value.clone(), new.value.clone()));
                logins.replacements.extend(replacement);
            }
        }
    }
    Ok(())
}
