//! Actors: scenario processes that are written in Rust and run the library's own code.
//!
//! ```toml
//! [[process]]
//! name = "worker"
//! count = 2
//! actor = "lease-worker"
//! params = { lease = "30s", token = "fenced", rounds = 2 }
//! ```
//!
//! An actor sends the same statements as a production service would. Its steps have the names that
//! the library gives them (`claim`, `ack`, `extend`, ...). Each actor adds the invariants of its
//! claim strategy; see [`claim_monitors`].

mod advisory;
pub mod claim_monitors;
mod guard;
mod handler;
mod lease;
mod manual;
mod params;
mod row_lock;
mod transaction;
mod worker;
mod write_path;
mod write_path_monitors;

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_explorer::{Explorer, ProcessSpec};
use rowlock_model::Value;
use rowlock_model::invariants::{claim, guard as guarded, write_path as written};

use params::Params;

/// The names of all actors.
pub const NAMES: [&str; 6] = [
    "advisory-worker",
    "guarded-writer",
    "lease-worker",
    "row-lock-worker",
    "transaction",
    "write-path",
];

/// The error for an unknown actor or an invalid actor parameter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ActorError {
    /// The invalid parameter, or `None` if the actor name is unknown.
    pub param: Option<Arc<str>>,
    /// A human-readable description of the error.
    pub message: String,
}

/// Creates a process named `label` that runs the actor `name`. The caller sets the session count,
/// clock skew and isolation level.
///
/// # Errors
/// Fails if the actor or a parameter is unknown, or if a value is invalid.
pub fn process(
    name: &str,
    label: &str,
    params: &BTreeMap<Arc<str>, Value>,
) -> Result<ProcessSpec, ActorError> {
    let mut params = Params::new(params);
    let spec = match name {
        "advisory-worker" => advisory::process(label, &mut params)?.with_stored_deadlines(),
        "guarded-writer" => guard::process(label, &mut params)?,
        "lease-worker" => lease::process(label, &mut params)?.with_stored_deadlines(),
        "row-lock-worker" => row_lock::process(label, &mut params)?.with_stored_deadlines(),
        "transaction" => transaction::process(label, &mut params)?,
        "write-path" => write_path::process(label, &mut params)?,
        _ => {
            return Err(ActorError {
                param: None,
                message: format!(
                    "unknown actor `{name}`; expected one of: {}",
                    NAMES.join(", ")
                ),
            });
        }
    };
    params.validate_invariant_names("except")?;
    params.finish()?;
    Ok(spec)
}

/// Adds monitors for the invariants of the actors in a case. A process can disable an invariant
/// with `except = "one live holder"` if something else in the case violates it.
#[must_use]
pub fn add_monitors<'a>(
    mut explorer: Explorer,
    actors: impl IntoIterator<Item = (&'a str, &'a BTreeMap<Arc<str>, Value>)>,
) -> Explorer {
    // The advisory strategy shares the monitors of the lease strategy, because both count every
    // claim as an attempt.
    let mut lease = false;
    let mut row_lock = false;
    let mut guard = false;
    let mut path = false;
    let mut transaction = false;
    let mut except = Vec::new();
    for (name, params) in actors {
        lease |= name == "lease-worker" || name == "advisory-worker";
        row_lock |= name == "row-lock-worker";
        guard |= name == "guarded-writer";
        path |= name == "write-path";
        transaction |= name == "transaction";
        let names = params.get("except").and_then(Value::as_str);
        except.extend(names.unwrap_or_default().split(", "));
    }
    let is_enabled = |invariant| (lease || row_lock) && !except.contains(&invariant);
    if is_enabled(claim::ONE_LIVE_HOLDER) {
        explorer = explorer.monitor(claim_monitors::OneLiveHolder);
    }
    if is_enabled(claim::ONLY_THE_HOLDER_SETTLES) {
        explorer = explorer.monitor(claim_monitors::OnlyTheHolderSettles);
    }
    if is_enabled(claim::SETTLED_ONCE) {
        explorer = explorer.monitor(claim_monitors::SettledOnce);
    }
    if is_enabled(claim::ATTEMPTS_ARE_COUNTED) && lease {
        explorer = explorer.monitor(claim_monitors::EveryClaimCounts);
    }
    if is_enabled(claim::ATTEMPTS_ARE_COUNTED) && row_lock {
        explorer = explorer.monitor(claim_monitors::EveryRetryCounts);
    }
    if guard && !except.contains(&guarded::ONE_WRITER) {
        explorer = explorer.monitor(claim_monitors::OneWriter);
    }
    if guard && !except.contains(&guarded::SUCCESS_WAS_ALONE) {
        explorer = explorer.monitor(claim_monitors::SuccessIsExclusive);
    }
    if transaction && !except.contains(&written::REPORTED_IS_STORED) {
        explorer = explorer.monitor(write_path_monitors::CommitIsStored);
    }
    if path {
        explorer = write_path_monitors::add_monitors(explorer, &except);
    }
    explorer
}

#[cfg(test)]
mod tests;
