//! Monitors for the invariants of the claim strategies and guards.
//!
//! The library emits an event whenever its hold on a row changes (`claimed`, `extended`, `settled`,
//! `lost`, `left`; see [`rowlock_claims::claim`]), and these monitors track those events. To
//! *settle* a row is to end its claim, by acknowledging it, dropping it or scheduling a retry. A
//! crashed process holds nothing. Claimed rows are identified by id only, so a scenario can use
//! only one queue table.

use rowlock_explorer::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};
use rowlock_model::Value;
use rowlock_model::invariants::{claim, guard as guarded};
use rowlock_model::schedule::{Choice, ProcessId};

/// An event about a row, emitted by the library in one process.
struct RowEvent<'a> {
    process: ProcessId,
    name: &'a str,
    id: &'a Value,
    values: &'a [Value],
}

fn row_event<'a>(observation: &Observation<'a>) -> Option<RowEvent<'a>> {
    let ObservationKind::Emitted { name, values } = observation.kind else {
        return None;
    };
    Some(RowEvent {
        process: observation.process?,
        name,
        id: values.first()?,
        values,
    })
}

fn crashed_process(observation: &Observation<'_>) -> Option<ProcessId> {
    match (observation.choice, observation.kind) {
        (Choice::Crash(process), ObservationKind::Other) => Some(process),
        _ => None,
    }
}

/// A claimed row, from the point of view of its holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hold {
    process: ProcessId,
    id: Value,
    /// The lease expiry, or `None` if the row is held as long as the connection is open.
    until_micros: Option<i64>,
}

/// Checks that no row is claimed while a running process holds it. With the lease strategy, a row
/// is held until its lease expires according to the claimer's clock.
///
/// A handler that is still running after its lease has expired no longer holds the row. A claimer
/// whose clock is far enough ahead can take a row before its holder renews the lease. That is not a
/// violation, because leases that use the workers' own clocks cannot prevent it.
#[derive(Clone, Copy, Debug)]
pub struct OneLiveHolder;

impl Monitor for OneLiveHolder {
    type State = Vec<Hold>;

    fn name(&self) -> &str {
        claim::ONE_LIVE_HOLDER
    }

    fn initial_state(&self) -> Vec<Hold> {
        Vec::new()
    }

    fn observe(
        &self,
        holds: &mut Vec<Hold>,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        if let Some(process) = crashed_process(observation) {
            holds.retain(|hold| hold.process != process);
        }
        let Some(event) = row_event(observation) else {
            return MonitorResult::Ok;
        };
        let is_own_hold = |hold: &Hold| hold.process == event.process && hold.id == *event.id;
        match event.name {
            "claimed" => {
                let until_micros = event.values.get(2).and_then(Value::as_int);
                let now = event.values.get(3).and_then(Value::as_int);
                let is_unexpired = |hold: &Hold| match (hold.until_micros, now) {
                    (Some(until), Some(now)) => until > now,
                    _ => true,
                };
                let other =
                    |hold: &&Hold| hold.id == *event.id && !is_own_hold(hold) && is_unexpired(hold);
                let held = holds.iter().any(|hold| other(&hold));
                holds.retain(|hold| hold.id != *event.id);
                holds.push(Hold {
                    process: event.process,
                    id: event.id.clone(),
                    until_micros,
                });
                holds.sort_by_cached_key(|hold| (hold.process, hold.id.to_string()));
                if held {
                    return MonitorResult::Violated(format!(
                        "{} claims row {} while another process holds it",
                        observation.name, event.id
                    ));
                }
            }
            "extended" => {
                let until = event.values.get(1).and_then(Value::as_int);
                for hold in holds.iter_mut().filter(|hold| is_own_hold(hold)) {
                    hold.until_micros = until;
                }
            }
            "settled" | "lost" | "left" => holds.retain(|hold| !is_own_hold(hold)),
            _ => {}
        }
        MonitorResult::Ok
    }
}

/// Checks that only the process that most recently claimed a row succeeds in settling it, that is,
/// in acknowledging it, dropping it or scheduling its retry.
#[derive(Clone, Copy, Debug)]
pub struct OnlyTheHolderSettles;

impl Monitor for OnlyTheHolderSettles {
    /// The most recent claimer of each row.
    type State = Vec<(Value, ProcessId)>;

    fn name(&self) -> &str {
        claim::ONLY_THE_HOLDER_SETTLES
    }

    fn initial_state(&self) -> Self::State {
        Vec::new()
    }

    fn observe(
        &self,
        last: &mut Self::State,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(event) = row_event(observation) else {
            return MonitorResult::Ok;
        };
        match event.name {
            "claimed" => {
                last.retain(|(id, _)| id != event.id);
                last.push((event.id.clone(), event.process));
                last.sort_by_cached_key(|(id, _)| id.to_string());
                MonitorResult::Ok
            }
            "settled" => match last.iter().find(|(id, _)| id == event.id) {
                Some((_, holder)) if *holder != event.process => MonitorResult::Violated(format!(
                    "{} settles row {}, which another process has claimed since",
                    observation.name, event.id
                )),
                _ => MonitorResult::Ok,
            },
            _ => MonitorResult::Ok,
        }
    }
}

/// Checks that no row is finished twice. A row is finished when it is acknowledged, dropped or
/// dead-lettered.
#[derive(Clone, Copy, Debug)]
pub struct SettledOnce;

impl Monitor for SettledOnce {
    /// The ids of the finished rows.
    type State = Vec<Value>;

    fn name(&self) -> &str {
        claim::SETTLED_ONCE
    }

    fn initial_state(&self) -> Vec<Value> {
        Vec::new()
    }

    fn observe(
        &self,
        finished: &mut Vec<Value>,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(event) = row_event(observation).filter(|event| event.name == "settled") else {
            return MonitorResult::Ok;
        };
        let kind = event.values.get(1).and_then(Value::as_str);
        if !matches!(kind, Some("ack" | "drop" | "dead-letter")) {
            return MonitorResult::Ok;
        }
        if finished.contains(event.id) {
            return MonitorResult::Violated(format!(
                "{} finishes row {} again",
                observation.name, event.id
            ));
        }
        finished.push(event.id.clone());
        finished.sort_by_cached_key(Value::to_string);
        MonitorResult::Ok
    }
}

/// The known number of deliveries of each row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Deliveries {
    /// For each row, how many times its attempt counter was incremented.
    counts: Vec<(Value, i64)>,
    /// The number of crashes and lost connections. With each, one increment may have been committed
    /// without the process reporting it.
    faults: i64,
}

impl Deliveries {
    fn increment(&mut self, id: &Value) {
        match self
            .counts
            .iter_mut()
            .find(|(candidate, _)| candidate == id)
        {
            Some((_, count)) => *count += 1,
            None => self.counts.push((id.clone(), 1)),
        }
        self.counts.sort_by_cached_key(|(id, _)| id.to_string());
    }

    /// Counts the observation if it is a crash or a lost connection. A statement may then have
    /// taken effect without the process emitting its event.
    fn record_faults(&mut self, observation: &Observation<'_>) {
        if let (
            Choice::Crash(_) | Choice::LoseConnection(..),
            ObservationKind::Other | ObservationKind::Statement { .. },
        ) = (observation.choice, observation.kind)
        {
            self.faults += 1;
        }
    }

    /// Compares the attempt number that a claim read with the tracked count.
    fn compare(&self, event: &RowEvent<'_>, name: &str) -> MonitorResult {
        let Some(attempt) = event.values.get(1).and_then(Value::as_int) else {
            return MonitorResult::Ok;
        };
        let count = self.counts.iter().find(|(id, _)| id == event.id);
        let expected = count.map_or(1, |(_, count)| count + 1);
        if (expected..=expected + self.faults).contains(&attempt) {
            return MonitorResult::Ok;
        }
        MonitorResult::Violated(format!(
            "{name} reads attempt {attempt} of row {}, delivery {expected}",
            event.id
        ))
    }
}

/// Checks attempt counting for the lease strategy: the first delivery reads attempt 1, and every
/// claim adds one, even if the process crashes.
#[derive(Clone, Copy, Debug)]
pub struct EveryClaimCounts;

impl Monitor for EveryClaimCounts {
    type State = Deliveries;

    fn name(&self) -> &str {
        claim::ATTEMPTS_ARE_COUNTED
    }

    fn initial_state(&self) -> Deliveries {
        Deliveries::default()
    }

    fn observe(
        &self,
        state: &mut Deliveries,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        state.record_faults(observation);
        let Some(event) = row_event(observation).filter(|event| event.name == "claimed") else {
            return MonitorResult::Ok;
        };
        let result = state.compare(&event, observation.name);
        state.increment(event.id);
        result
    }
}

/// Checks attempt counting for the row-lock strategy: the first delivery reads attempt 1, and every
/// retry adds one. A crash adds nothing.
#[derive(Clone, Copy, Debug)]
pub struct EveryRetryCounts;

impl Monitor for EveryRetryCounts {
    type State = Deliveries;

    fn name(&self) -> &str {
        claim::ATTEMPTS_ARE_COUNTED
    }

    fn initial_state(&self) -> Deliveries {
        Deliveries::default()
    }

    fn observe(
        &self,
        state: &mut Deliveries,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        state.record_faults(observation);
        let Some(event) = row_event(observation) else {
            return MonitorResult::Ok;
        };
        match (event.name, event.values.get(1).and_then(Value::as_str)) {
            ("claimed", _) => state.compare(&event, observation.name),
            ("settled", Some("retry" | "retry-after")) => {
                state.increment(event.id);
                MonitorResult::Ok
            }
            _ => MonitorResult::Ok,
        }
    }
}

/// Returns the emitting process and the name of an event, which need not refer to a row.
fn event_name<'a>(observation: &Observation<'a>) -> Option<(ProcessId, &'a str)> {
    match observation.kind {
        ObservationKind::Emitted { name, .. } => Some((observation.process?, name)),
        _ => None,
    }
}

/// Checks that, while sessions stay connected, at most one process is between acquiring and
/// releasing a guard, which is a mutex based on an advisory lock. All processes of the scenario
/// must use the same guard.
#[derive(Clone, Copy, Debug)]
pub struct OneWriter;

impl Monitor for OneWriter {
    /// The processes that are inside the guard.
    type State = Vec<ProcessId>;

    fn name(&self) -> &str {
        guarded::ONE_WRITER
    }

    fn initial_state(&self) -> Vec<ProcessId> {
        Vec::new()
    }

    fn observe(
        &self,
        inside: &mut Self::State,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        if let Some(process) = crashed_process(observation) {
            inside.retain(|other| *other != process);
        }
        match event_name(observation) {
            Some((process, "guarded")) => {
                inside.push(process);
                inside.sort();
                if inside.len() > 1 {
                    return MonitorResult::Violated(format!(
                        "{} acquires the guard while another process holds it",
                        observation.name
                    ));
                }
            }
            Some((process, "unguarded")) => inside.retain(|other| *other != process),
            _ => {}
        }
        MonitorResult::Ok
    }
}

/// Checks that a process reports success only if no other process acquired the guard, a mutex based
/// on an advisory lock, during its writes. A process that lost the guard midway must not succeed.
#[derive(Clone, Copy, Debug)]
pub struct SuccessIsExclusive;

impl Monitor for SuccessIsExclusive {
    /// The processes that have acquired the guard and not released it, each with whether another
    /// process has acquired it since.
    type State = Vec<(ProcessId, bool)>;

    fn name(&self) -> &str {
        guarded::SUCCESS_WAS_ALONE
    }

    fn initial_state(&self) -> Self::State {
        Vec::new()
    }

    fn observe(
        &self,
        inside: &mut Self::State,
        observation: &Observation<'_>,
        _db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        if let Some(process) = crashed_process(observation) {
            inside.retain(|(other, _)| *other != process);
        }
        match event_name(observation) {
            Some((process, "guarded")) => {
                for (_, overlapped) in inside.iter_mut() {
                    *overlapped = true;
                }
                inside.push((process, false));
                inside.sort();
            }
            Some((process, "success")) if inside.contains(&(process, true)) => {
                return MonitorResult::Violated(format!(
                    "{} reports success, but another process held the guard in the meantime",
                    observation.name
                ));
            }
            Some((process, "unguarded")) => inside.retain(|(other, _)| *other != process),
            _ => {}
        }
        MonitorResult::Ok
    }
}
