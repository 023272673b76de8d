use expect_test::{Expect, expect};
use rowlock_model::inspection::{
    LockEntry, RowVersion, ServerState, TableState, TransactionRef, VersionStatus, WaitEdge,
};
use rowlock_model::schedule::Statement;

use super::*;
use crate::frame::OutcomeText;
use crate::html::{Action, Finding, Step};
use VersionStatus::{Dead, Deleting, Live, Uncommitted};

fn step(actor: &str, kind: EventKind, sql: &str, outcome: &str) -> Step {
    let tone = match outcome.split(' ').next() {
        Some("error") => Tone::Failed,
        Some("waits") => Tone::Waits,
        _ => Tone::Done,
    };
    let detail = match outcome.split([' ', ':']).collect::<Vec<_>>()[..] {
        ["error", code, ..] => OutcomeDetail::from_error_code(code),
        ["waits", "for", blocker] => OutcomeDetail::BlockedBy(vec![blocker.to_owned()]),
        _ => OutcomeDetail::None,
    };
    let frame = Frame {
        actor: actor.into(),
        kind,
        step: None,
        stack: Vec::new(),
        statement: (!sql.is_empty()).then(|| Statement::new(sql, Vec::new())),
        outcome: (!outcome.is_empty()).then(|| OutcomeText {
            text: outcome.into(),
            tone,
            detail,
        }),
    };
    Step {
        actions: vec![Action { frame, real: None }],
        is_relevant: false,
    }
}

fn sql(actor: &str, sql: &str, outcome: &str) -> Step {
    step(actor, EventKind::Step, sql, outcome)
}

/// A state with one account, given the `xmin`, balance and status of each of its versions.
fn account(versions: &[(u32, u32, VersionStatus)]) -> ServerState {
    let version = |&(xmin, balance, status): &(u32, u32, VersionStatus)| RowVersion {
        row: 0,
        location: None,
        values: vec![Some("1".into()), Some(balance.to_string())],
        status,
        xmin: Some(TransactionRef {
            id: xmin.to_string(),
            session: None,
        }),
        xmax: Vec::new(),
    };
    ServerState {
        tables: vec![TableState {
            name: "account".into(),
            columns: vec!["id".into(), "balance".into()],
            versions: versions.iter().map(version).collect(),
            indexes: Vec::new(),
        }],
        ..ServerState::default()
    }
}

/// A state with locks (session, kind, object, mode, whether granted) and waits.
fn locked(locks: &[(u8, &str, &str, &str, bool)], waits: &[(u8, u8)]) -> ServerState {
    let locks = locks
        .iter()
        .map(|&(id, kind, object, mode, is_granted)| LockEntry {
            session: Some(SessionId(id)),
            kind: kind.into(),
            object: object.into(),
            mode: mode.into(),
            is_granted,
            range: None,
        });
    let waits = waits.iter().map(|&(waiter, blocker)| WaitEdge {
        waiter: SessionId(waiter),
        blocker: SessionId(blocker),
        object: format!("key {blocker}"),
    });
    ServerState {
        locks: locks.collect(),
        waits: waits.collect(),
        ..ServerState::default()
    }
}

fn trace(states: Vec<ServerState>) -> Trace {
    let labels = (0..).zip(["A", "B", "C", "D"]);
    Trace {
        sessions: labels.map(|(id, l)| (SessionId(id), l.into())).collect(),
        states,
        ..Trace::default()
    }
}

fn lines(sentences: &[Phrase]) -> String {
    sentences.iter().map(|s| format!("{s}\n")).collect()
}

fn check(steps: Vec<Step>, states: Vec<ServerState>, expected: Expect) {
    let run = Run {
        steps,
        trace: Some(trace(states)),
        violation: Some(Finding {
            property: "p".into(),
            ..Finding::default()
        }),
        ..Run::default()
    };
    expected.assert_eq(&lines(&explain(&run)));
}

const READ: &str = "SELECT balance FROM account";
const WRITE: &str = "UPDATE account SET balance = $1";

#[test]
fn a_write_between_a_read_and_a_write() {
    let initial = account(&[(1, 100, Live)]);
    check(
        vec![
            sql("A", READ, "1 row (100)"),
            sql("B", WRITE, "1 affected"),
            sql("A", WRITE, "1 affected"),
        ],
        vec![
            initial.clone(),
            initial,
            account(&[(2, 120, Live)]),
            account(&[(3, 110, Live)]),
        ],
        expect![[r#"
            In step 1, A got `1 row (100)` from a query that mentions `account`, but in step 2, B set `balance = 120` in the `account` row with `id = 1`.
            Then, in step 3, A set `balance = 110` in the same row.
        "#]],
    );
}

#[test]
fn a_result_is_not_attributed_to_the_table_of_a_subquery() {
    let query = "SELECT id FROM item WHERE price < (SELECT balance FROM account)";
    let initial = account(&[(1, 100, Live)]);
    let run = Run {
        steps: vec![
            sql("A", query, "1 row (7)"),
            sql("B", WRITE, "1 affected"),
            sql("A", WRITE, "1 affected"),
        ],
        trace: Some(trace(vec![
            initial.clone(),
            initial,
            account(&[(2, 120, Live)]),
            account(&[(3, 110, Live)]),
        ])),
        violation: Some(Finding {
            property: "p".into(),
            detail: "1 row: (110)".into(),
            sql: Some("SELECT balance FROM account WHERE balance = 110".into()),
        }),
        ..Run::default()
    };
    expect![[r#"
        In step 1, A got `1 row (7)` from a query that mentions `account`, but in step 2, B set `balance = 120` in the `account` row with `id = 1`.
        Then, in step 3, A set `balance = 110` in the same row.
        The query of the invariant `p` then returned `1 row: (110)`.
    "#]]
    .assert_eq(&lines(&explain(&run)));
}

#[test]
fn a_read_after_the_commit_or_of_another_table_is_not_blamed() {
    let expected = r#"In step 1, B set `balance = 120` in the `account` row with `id = 1`.
In step 3, A set `balance = 110` in the `account` row with `id = 1`.
"#;
    let changed = account(&[(2, 120, Live)]);
    let mut run = Run {
        steps: vec![
            sql("B", WRITE, "1 affected"),
            sql("A", READ, "1 row (120)"),
            sql("A", WRITE, "1 affected"),
        ],
        trace: Some(trace(vec![
            account(&[(1, 100, Live)]),
            changed.clone(),
            changed,
            account(&[(3, 110, Live)]),
        ])),
        violation: Some(Finding::default()),
        ..Run::default()
    };
    assert_eq!(lines(&explain(&run)), expected);

    let states = &mut run.trace.as_mut().unwrap().states;
    states[1] = account(&[(1, 100, Deleting), (2, 120, Uncommitted)]);
    states[2] = states[1].clone();
    states[3] = account(&[(2, 120, Live)]);
    states.push(account(&[(3, 110, Live)]));
    run.steps.insert(2, sql("B", "COMMIT", "ok"));
    assert!(lines(&explain(&run)).contains("in step 1 and did not commit until step 3"));
    run.steps[1] = sql("A", "SELECT ' from account ' FROM log", "0 rows");
    assert_eq!(lines(&explain(&run)), expected.replace("step 3", "step 4"));
}

#[test]
fn a_write_that_is_rolled_back_is_not_mentioned() {
    let initial = account(&[(1, 100, Live)]);
    check(
        vec![
            sql("A", READ, "1 row (100)"),
            sql("B", WRITE, "1 affected"),
            step("B", EventKind::Kill, "", ""),
            sql("A", WRITE, "1 affected"),
        ],
        vec![
            initial.clone(),
            initial,
            account(&[(1, 100, Deleting), (2, 120, Uncommitted)]),
            account(&[(1, 100, Live), (2, 120, Dead)]),
            account(&[(1, 100, Dead), (2, 120, Dead), (3, 110, Live)]),
        ],
        expect![[r#"
            In step 4, A set `balance = 110` in the `account` row with `id = 1`.
            In this run, the server terminated the session of B in step 3.
        "#]],
    );
}

#[test]
fn a_deadlock_names_only_the_waits_in_its_cycle() {
    check(
        vec![step("B", EventKind::Deadlock, "", "error 40P01")],
        vec![locked(&[], &[(0, 1), (1, 2), (2, 1)]), locked(&[], &[])],
        expect![[r#"
            Before step 1, B was waiting for C on `key 2` and C was waiting for B on `key 1`.
            These waits form a cycle, so none of them could end.
            In step 1, B was chosen as the deadlock victim.
        "#]],
    );
}

#[test]
fn a_result_after_a_wait_names_the_blocker_and_its_write() {
    let pending = account(&[(1, 100, Deleting), (2, 0, Uncommitted)]);
    let committed = account(&[(2, 0, Live)]);
    let resumed = Step {
        is_relevant: true,
        ..step("A", EventKind::Resume, "", "0 affected")
    };
    check(
        vec![
            sql("B", WRITE, "1 affected"),
            sql("A", WRITE, "waits for B"),
            sql("B", "COMMIT", "ok"),
            resumed,
        ],
        vec![
            account(&[(1, 100, Live)]),
            pending.clone(),
            pending,
            committed.clone(),
            committed,
        ],
        expect![[r#"
            In step 1, B set `balance = 0` in the `account` row with `id = 1`.
            In step 4, after waiting for B, A got `0 affected`.
        "#]],
    );
}

#[test]
fn a_run_without_states_gets_a_short_explanation() {
    check(
        vec![sql("A", WRITE, "1 affected")],
        Vec::new(),
        expect![[r#"
            The property `p` is violated after step 1.
        "#]],
    );
}

#[test]
fn a_reader_bypasses_the_tuple_lock_queue() {
    let queue = [
        (0, "row", "t (0,1)", "For Share", true),
        (1, "tuple", "t (0,1)", "ExclusiveLock", true),
        (2, "tuple", "t (0,1)", "ExclusiveLock", false),
        (1, "transactionid", "7", "ShareLock", false),
    ];
    let bypassed = [&queue[..], &[(3, "row", "t (0,1)", "For Share", true)]].concat();
    let waits = [(1, 0), (2, 1)];
    let trace = trace(vec![locked(&queue, &waits), locked(&bypassed, &waits)]);
    expect![[r#"
        D now holds `For Share` on the row `t (0,1)`.
        The `xmax` of `t (0,1)` is a multixact with A and D.
        D went ahead of B: a request joins the queue only if it conflicts with a holder of the row.
        B is first in line for `t (0,1)`: it holds the tuple lock and waits for the transaction of A to end.
        C queues behind B for the tuple lock on `t (0,1)`, which it needs before it can wait for the row itself.
    "#]]
    .assert_eq(&lines(&describe_locks(&trace, 1)));
}
