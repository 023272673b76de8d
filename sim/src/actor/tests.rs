//! Tests of actor parameter parsing, and of the claim monitors on synthetic events.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_explorer::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};
use rowlock_model::schedule::{Choice, ProcessId, RequestId};
use rowlock_model::{Dialect, Value};

use super::claim_monitors::{EveryClaimCounts, OneLiveHolder, OnlyTheHolderSettles, SettledOnce};

fn error(actor: &str, params: &[(&str, Value)]) -> String {
    let params: BTreeMap<Arc<str>, Value> = params
        .iter()
        .map(|(name, value)| ((*name).into(), value.clone()))
        .collect();
    match super::process(actor, "worker", &params) {
        Ok(_) => "ok".to_owned(),
        Err(error) => error.message,
    }
}

#[test]
fn parameters_are_checked() {
    let lease = |name, value: &str| error("lease-worker", &[(name, value.into())]);
    assert_eq!(lease("lease", "45s"), "ok");
    assert_eq!(
        lease("lease", "45"),
        "`lease` must be a duration: invalid duration `45`; \
         expected a value such as `15s`, `200ms`, `5min` or `1h`"
    );
    assert_eq!(
        lease("token", "none"),
        "`token` must be one of: fenced, expiry"
    );
    assert_eq!(lease("settle", "retry after 5s"), "ok");
    assert_eq!(
        lease("settle", "forget"),
        "`settle` must be one of: ack, drop, retry, retry after 5s"
    );
    assert!(lease("mutation", "none").starts_with("`mutation` must be one of: settle-without-"));
    assert!(
        lease("leese", "45s")
            .starts_with("unknown parameter `leese`; expected one of: attempt, batch_ack, clock")
    );
    assert_eq!(
        error("row-lock-worker", &[("limit", Value::Int(-1))]),
        "`limit` must be a non-negative integer"
    );
    assert_eq!(
        error("worker", &[]),
        "unknown actor `worker`; expected one of: advisory-worker, guarded-writer, lease-worker, row-lock-worker, transaction, write-path"
    );
}

#[test]
fn parameters_of_a_handler_are_checked() {
    let sql = ("sql", Value::from("SELECT 1"));
    let plain = ("handler", Value::from("plain"));
    let retry = ("settle", Value::from("retry"));
    let attempts = ("attempts", Value::Int(3));
    for actor in ["advisory-worker", "lease-worker", "row-lock-worker"] {
        let check = |params: &[&(&str, Value)]| {
            error(actor, &Vec::from_iter(params.iter().copied().cloned()))
        };
        assert_eq!(check(&[&sql, &attempts]), "ok");
        assert_eq!(check(&[&sql, &plain, &retry]), "ok");
        assert_eq!(
            check(&[&sql, &retry]),
            "`settle` must be `ack` for a transactional handler"
        );
        assert!(check(&[&plain]).starts_with("unknown parameter `handler`"));
        assert!(check(&[&sql, &plain, &attempts]).starts_with("unknown parameter `attempts`"));
    }
}

#[test]
fn columns_of_a_job_are_bound() {
    let id = Value::Int(7);
    let statement = "INSERT INTO t VALUES ({id}, '{}', '{{1}}', {id})";
    for (dialect, expected) in [
        (
            Dialect::Postgres,
            "INSERT INTO t VALUES ($1, '{}', '{{1}}', $2)",
        ),
        (Dialect::MySql, "INSERT INTO t VALUES (?, '{}', '{{1}}', ?)"),
    ] {
        let value_of = |column: &str| (column == "id").then_some(&id);
        let (sql, args) = super::handler::bind(statement, dialect, value_of);
        assert_eq!(sql, expected);
        assert_eq!(args, [id.clone(), id.clone()]);
    }
}

/// Passes an observation to a monitor that must not query the database.
fn observe<M: Monitor>(
    monitor: &M,
    state: &mut M::State,
    observation: &Observation<'_>,
) -> MonitorResult {
    let mut none = |sql: &str, _: &[Value]| panic!("unexpected query: {sql}");
    monitor.observe(state, observation, &mut CommittedState::new(&mut none))
}

/// Passes an event emitted by `process` to a monitor. Returns whether it reports a violation.
fn emit<M: Monitor>(
    monitor: &M,
    state: &mut M::State,
    process: u8,
    name: &str,
    values: &[i64],
) -> bool {
    let mut values: Vec<Value> = values.iter().map(|n| Value::Int(*n)).collect();
    if name == "settled" {
        values.push("ack".into());
    }
    let observation = Observation {
        choice: Choice::Step(ProcessId(process), RequestId(0)),
        process: Some(ProcessId(process)),
        name: "worker",
        follows_timeout: false,
        is_schema_race: false,
        kind: ObservationKind::Emitted {
            name,
            values: &values,
        },
    };
    matches!(
        observe(monitor, state, &observation),
        MonitorResult::Violated(_)
    )
}

fn crash<M: Monitor>(monitor: &M, state: &mut M::State, process: u8) {
    let observation = Observation {
        choice: Choice::Crash(ProcessId(process)),
        process: Some(ProcessId(process)),
        name: "worker",
        follows_timeout: false,
        is_schema_race: false,
        kind: ObservationKind::Other,
    };
    assert_eq!(observe(monitor, state, &observation), MonitorResult::Ok);
}

#[test]
fn row_is_held_until_lease_expires_or_holder_crashes() {
    // The values are the row id (7), the attempt, the lease expiry and the claimer's clock.
    let claim = |state: &mut _, process, until, now| {
        emit(
            &OneLiveHolder,
            state,
            process,
            "claimed",
            &[7, 1, until, now],
        )
    };
    let mut held = OneLiveHolder.initial_state();
    assert!(!claim(&mut held, 0, 30, 0));
    for end in ["settled", "lost", "left"] {
        let mut state = held.clone();
        assert!(!emit(&OneLiveHolder, &mut state, 0, end, &[7]));
        assert!(!claim(&mut state, 1, 60, 10), "{end}");
    }
    assert!(claim(&mut held.clone(), 1, 60, 29));
    assert!(
        !claim(&mut held.clone(), 1, 60, 30),
        "the lease has expired"
    );
    let mut extended = held.clone();
    assert!(!emit(
        &OneLiveHolder,
        &mut extended,
        0,
        "extended",
        &[7, 45]
    ));
    assert!(claim(&mut extended, 1, 60, 30));
    crash(&OneLiveHolder, &mut held, 0);
    assert!(!claim(&mut held, 1, 60, 10), "the holder has crashed");
}

#[test]
fn only_last_claimer_may_settle() {
    let rule = OnlyTheHolderSettles;
    let mut state = OnlyTheHolderSettles.initial_state();
    assert!(!emit(&rule, &mut state, 0, "claimed", &[7, 1]));
    assert!(!emit(&rule, &mut state, 1, "claimed", &[7, 2]));
    assert!(emit(&rule, &mut state.clone(), 0, "settled", &[7]));
    assert!(!emit(&rule, &mut state, 1, "settled", &[7]));
}

#[test]
fn rows_are_finished_and_counted_once() {
    let mut state = SettledOnce.initial_state();
    assert!(!emit(&SettledOnce, &mut state, 0, "settled", &[7]));
    assert!(!emit(&SettledOnce, &mut state, 0, "settled", &[8]));
    assert!(emit(&SettledOnce, &mut state, 1, "settled", &[7]));

    let mut state = EveryClaimCounts.initial_state();
    assert!(!emit(&EveryClaimCounts, &mut state, 0, "claimed", &[7, 1]));
    assert!(!emit(&EveryClaimCounts, &mut state, 1, "claimed", &[7, 2]));
    assert!(emit(&EveryClaimCounts, &mut state, 1, "claimed", &[8, 2]));
}
