//! The properties that the claim forms promise, as monitors of what the library tells.
//!
//! The library tells its host what it holds (`claimed`, `extended`, `settled`, `lost`, `left`; see
//! [`rowlock_claims::claim`]); these monitors follow that. A process that crashes holds nothing any
//! more. The rows of a claim are known by their ids, so one table a scenario.

use rowlock_model::Value;
use rowlock_model::invariants::claim;
use rowlock_model::invariants::guard as guarded;
use rowlock_model::schedule::{Choice, ProcessId};

use rowlock_explorer::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};

/// A note of the library by a process.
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

/// A row in work, as its holder knows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hold {
    process: ProcessId,
    id: Value,
    /// The end of its lease; `None`: while its connection lives.
    until_micros: Option<i64>,
}

/// No row is claimed while a process that lives holds it: in the lease form, while the lease runs
/// by the clock of the claimer.
///
/// A handler that outlives its lease holds nothing; a claimer whose clock is fast enough takes a row
/// before its holder extends the lease, which is the limit of what host clocks can promise.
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
        let own = |hold: &Hold| hold.process == event.process && hold.id == *event.id;
        match event.name {
            "claimed" => {
                let until_micros = event.values.get(2).and_then(Value::as_int);
                let now = event.values.get(3).and_then(Value::as_int);
                let is_unexpired = |hold: &Hold| match (hold.until_micros, now) {
                    (Some(until), Some(now)) => until > now,
                    _ => true,
                };
                let other = |hold: &&Hold| hold.id == *event.id && !own(hold) && is_unexpired(hold);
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
                        "{} claims row {} while somebody else holds it",
                        observation.name, event.id
                    ));
                }
            }
            "extended" => {
                let until = event.values.get(1).and_then(Value::as_int);
                for hold in holds.iter_mut().filter(|hold| own(hold)) {
                    hold.until_micros = until;
                }
            }
            "settled" | "lost" | "left" => holds.retain(|hold| !own(hold)),
            _ => {}
        }
        MonitorResult::Ok
    }
}

/// A settlement that takes effect is that of the process that claimed the row last.
#[derive(Clone, Copy, Debug)]
pub struct OnlyTheHolderSettles;

impl Monitor for OnlyTheHolderSettles {
    /// Of each row, who claimed it last.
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
                    "{} settles row {}, which somebody else has claimed since",
                    observation.name, event.id
                )),
                _ => MonitorResult::Ok,
            },
            _ => MonitorResult::Ok,
        }
    }
}

/// No row is finished twice.
#[derive(Clone, Copy, Debug)]
pub struct SettledOnce;

impl Monitor for SettledOnce {
    /// The rows that are finished.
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

/// How often each row was delivered, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Deliveries {
    /// Of each row, how often its attempt has been counted.
    counts: Vec<(Value, i64)>,
    /// Crashes and lost connections: each may have hidden one statement that counts.
    faults: i64,
}

impl Deliveries {
    fn increment(&mut self, id: &Value) {
        match self.counts.iter_mut().find(|(known, _)| known == id) {
            Some((_, count)) => *count += 1,
            None => self.counts.push((id.clone(), 1)),
        }
        self.counts.sort_by_cached_key(|(id, _)| id.to_string());
    }

    /// Notes faults that may hide a statement.
    fn record_faults(&mut self, observation: &Observation<'_>) {
        if let (
            Choice::Crash(_) | Choice::Lose(..),
            ObservationKind::Other | ObservationKind::Statement { .. },
        ) = (observation.choice, observation.kind)
        {
            self.faults += 1;
        }
    }

    /// Compares the attempt that a claim read with what was counted.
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

/// Lease form: the first delivery reads attempt 1, and each claim adds one, crashes included.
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

/// Row-lock form: the first delivery reads attempt 1, and each retry adds one; a crash adds nothing.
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

/// What a process that tells without naming a row told: its name.
fn event_name<'a>(observation: &Observation<'a>) -> Option<(ProcessId, &'a str)> {
    match observation.kind {
        ObservationKind::Emitted { name, .. } => Some((observation.process?, name)),
        _ => None,
    }
}

/// While sessions live, at most one process is between the acquisition and the release of a guard.
/// One configuration a scenario.
#[derive(Clone, Copy, Debug)]
pub struct OneWriter;

impl Monitor for OneWriter {
    /// Who is inside.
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
                        "{} has the guard while somebody else works under it",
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

/// A run that reports success was not overlapped by another holder of the guard: whoever lost it on
/// the way does not succeed.
#[derive(Clone, Copy, Debug)]
pub struct SuccessIsExclusive;

impl Monitor for SuccessIsExclusive {
    /// Who is inside, and whether somebody else came in since.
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
                    "{} reports success, and somebody else had the guard meanwhile",
                    observation.name
                ));
            }
            Some((process, "unguarded")) => inside.retain(|(other, _)| *other != process),
            _ => {}
        }
        MonitorResult::Ok
    }
}
