//! Monitors for the guarantees that the read-modify-write transactions of `rowlock_lnd` give their
//! callers. They check the events that the `write-path` and `transaction` actors emit.

use rowlock_explorer::{
    CommittedState, Explorer, Monitor, MonitorResult, Observation, ObservationKind,
};
use rowlock_model::Value;
use rowlock_model::invariants::write_path;

/// Adds all write-path monitors to `explorer`, apart from those named in `except`.
pub(super) fn add_monitors(mut explorer: Explorer, except: &[&str]) -> Explorer {
    let is_checked = |promise| !except.contains(&promise);
    if is_checked(write_path::A_LOST_RACE_IS_INVISIBLE) {
        explorer = explorer.monitor(LostRaceIsInvisible);
    }
    if is_checked(write_path::ONE_CREATOR) {
        explorer = explorer.monitor(OneCreator);
    }
    for (name, note) in [
        (write_path::ACKNOWLEDGED_IS_STORED, "acknowledged"),
        (write_path::REPORTED_IS_STORED, "told"),
    ] {
        if is_checked(name) {
            explorer = explorer.monitor(IsStored { name, event: note });
        }
    }
    explorer
}

fn event_values<'a>(observation: &Observation<'a>, name: &str) -> Option<&'a [Value]> {
    match observation.kind {
        ObservationKind::Emitted {
            name: emitted,
            values,
        } if emitted == name => Some(values),
        _ => None,
    }
}

/// Checks that no database error reaches a caller. The library must retry a transaction that fails
/// because of a concurrent one.
#[derive(Clone, Copy, Debug)]
struct LostRaceIsInvisible;

impl Monitor for LostRaceIsInvisible {
    type State = ();

    fn name(&self) -> &str {
        write_path::A_LOST_RACE_IS_INVISIBLE
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        match event_values(observation, "failed") {
            Some([code, ..]) => MonitorResult::Violated(format!(
                "{} receives database error {code}",
                observation.name
            )),
            _ => MonitorResult::Ok,
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        event_values(observation, "failed").is_none()
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

/// Checks that at most one of the callers that create the same object reports having created it.
#[derive(Clone, Copy, Debug)]
struct OneCreator;

impl Monitor for OneCreator {
    /// The keys that were reported as created.
    type State = Vec<Value>;

    fn name(&self) -> &str {
        write_path::ONE_CREATOR
    }

    fn initial_state(&self) -> Vec<Value> {
        Vec::new()
    }

    fn observe(
        &self,
        created: &mut Vec<Value>,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some([key, ..]) = event_values(observation, "created") else {
            return MonitorResult::Ok;
        };
        if created.contains(key) {
            return MonitorResult::Violated(format!(
                "{} also reports that it created {key}",
                observation.name
            ));
        }
        created.push(key.clone());
        created.sort_by_key(Value::to_string);
        MonitorResult::Ok
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        event_values(observation, "created").is_none()
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

/// Checks that an acknowledgment is committed at the time it is reported to a caller.
#[derive(Clone, Copy, Debug)]
struct IsStored {
    name: &'static str,
    event: &'static str,
}

impl Monitor for IsStored {
    type State = ();

    fn name(&self) -> &str {
        self.name
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some([Value::Int(channel), Value::Int(session), Value::Int(height)]) =
            event_values(observation, self.event)
        else {
            return MonitorResult::Ok;
        };
        let sql = format!(
            "SELECT height FROM tower_acked \
             WHERE channel = {channel} AND session = {session} AND height = {height}"
        );
        match db.query(&sql, &[]) {
            Ok(rows) if rows.is_empty() => MonitorResult::Violated(format!(
                "{} is notified of height {height}, which is not stored",
                observation.name
            )),
            Ok(_) => MonitorResult::Ok,
            Err(error) => MonitorResult::Failed(error),
        }
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

/// Checks that a transaction reported as committed is stored: the query attached to the event must
/// return a row.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitIsStored;

impl Monitor for CommitIsStored {
    type State = ();

    fn name(&self) -> &str {
        write_path::REPORTED_IS_STORED
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some([Value::Text(stored)]) = event_values(observation, "committed") else {
            return MonitorResult::Ok;
        };
        match db.query(stored, &[]) {
            Ok(rows) if rows.is_empty() => MonitorResult::Violated(format!(
                "{} reports a commit that stored nothing",
                observation.name
            )),
            Ok(_) => MonitorResult::Ok,
            Err(error) => MonitorResult::Failed(error),
        }
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}
