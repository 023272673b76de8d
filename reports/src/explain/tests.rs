use expect_test::expect;
use rowlock_model::inspection::{LockEntry, OpenTransaction, ServerState, WaitEdge};

use super::*;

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
        D went ahead of B: a session joins the queue for a row only if it needs a lock that conflicts with one held on that row.
        B is first in line for `t (0,1)`: it holds the tuple lock and waits for the transaction of A to end.
        C queues behind B for the tuple lock on `t (0,1)`, which it needs before it can wait for the row itself.
    "#]]
    .assert_eq(&lines(&describe_locks(&trace, 1)));
}

#[test]
fn consecutive_writes_to_one_row_share_a_clause() {
    let frames = ["A", "B", "A"].map(|actor| Frame {
        actor: actor.to_owned(),
        kind: EventKind::Step,
        step: None,
        statement: None,
        outcome: None,
        stack: Vec::new(),
        is_hidden: false,
    });
    let trace = trace(Vec::new());
    let narrator = Narrator {
        frames: frames.iter().collect(),
        trace: &trace,
        noun: "violation",
    };
    let update = |step: usize, id: Option<&str>| Change {
        step,
        kind: ChangeKind::Update,
        table: "job".to_owned(),
        key: Vec::from_iter(id.map(|id| ("id".to_owned(), id.to_owned()))),
    };
    let keyed = [
        update(0, Some("1")),
        update(1, Some("1")),
        update(2, Some("2")),
    ];
    assert_eq!(
        narrator.writes(&keyed).to_string(),
        "the `job` row with `id = 1` was updated by A in step 1 and by B in step 2 and A updated \
         the `job` row with `id = 2` in step 3"
    );
    let keyless = [update(0, None), update(1, None)];
    assert_eq!(
        narrator.writes(&keyless).to_string(),
        "A updated a row of `job` in step 1 and B updated a row of `job` in step 2"
    );
}

#[test]
fn an_old_snapshot_is_named_only_if_the_missed_change_was_committed_before_the_read() {
    // A takes its snapshot in step 1, B writes in step 2, and A reads in step 4. `open` has the
    // sessions that are in a transaction at the start and after each step.
    let explain = |open: [&[u8]; 5], snapshot: Option<u64>| {
        let frames = ["A", "B", "B", "A"].map(|actor| Frame {
            actor: actor.to_owned(),
            kind: EventKind::Step,
            step: None,
            statement: None,
            outcome: None,
            stack: Vec::new(),
            is_hidden: false,
        });
        let transaction = |id: &u8| OpenTransaction {
            session: SessionId(*id),
            id: None,
            snapshot,
        };
        let states = open.map(|sessions| ServerState {
            transactions: sessions.iter().map(transaction).collect(),
            ..ServerState::default()
        });
        let mut trace = trace(states.into());
        trace.cause.facts.push(Fact::Missed {
            read: 3,
            earlier_reads: Vec::new(),
            change: Change {
                step: 1,
                kind: ChangeKind::Insert,
                table: "job".to_owned(),
                key: Vec::new(),
            },
        });
        let explanation = Explanation::new(frames.iter().collect(), Some(&trace), None);
        explanation.sentences.get(1).map(ToString::to_string)
    };
    let committed: [&[u8]; 5] = [&[], &[0], &[0, 1], &[0], &[0]];
    assert_eq!(
        explain(committed, Some(0)).as_deref(),
        Some(
            "B committed in step 3, but in step 4 A still read from the snapshot that it took in \
             step 1. A transaction takes its snapshot no later than its first plain SELECT, and a \
             later lock does not refresh it."
        )
    );
    assert_eq!(explain(committed, None), None);
    let uncommitted: [&[u8]; 5] = [&[], &[0], &[0, 1], &[0, 1], &[0, 1]];
    assert_eq!(explain(uncommitted, Some(0)), None);
}
