//! Tests of row lock conflicts, heavyweight lock queues, advisory locks and deadlocks.

use super::*;

const A: SessionId = SessionId(0);
const B: SessionId = SessionId(1);
const C: SessionId = SessionId(2);
const D: SessionId = SessionId(3);
const BLOCK: WaitPolicy = WaitPolicy::Block;
const ALL: [RowLock; 4] = [
    RowLock::KeyShare,
    RowLock::Share,
    RowLock::NoKeyUpdate,
    RowLock::Update,
];

fn begin(fixture: &mut Fixture, sessions: &[SessionId]) {
    for session in sessions {
        fixture.store.begin(*session);
    }
}

fn take(fixture: &mut Fixture, session: SessionId, tag: Tag, mode: LockMode) -> Result<bool, Stop> {
    let scope = LockScope::Transaction;
    fixture
        .store
        .lock(&mut StatementJournal::new(session), tag, mode, scope, BLOCK)
}

fn advisory(key: i64) -> Tag {
    Tag::Advisory(AdvisoryKey::Big(key))
}

#[test]
fn row_lock_conflict_matrix() {
    // Checks table 13.3 of the manual, and again with the first lock held by two transactions.
    for first in ALL {
        for second in ALL {
            for shared in [false, true] {
                if shared && first >= RowLock::NoKeyUpdate {
                    continue;
                }
                let mut fixture = Fixture::new(3, 1);
                begin(&mut fixture, &[A, B, C]);
                fixture
                    .lock(&mut statement(A), 1, first, BLOCK)
                    .expect("free");
                if shared {
                    fixture
                        .lock(&mut statement(C), 1, first, BLOCK)
                        .expect("shared");
                }
                let skip = fixture.lock(&mut statement(B), 1, second, WaitPolicy::Skip);
                let block = fixture.lock(&mut statement(B), 1, second, BLOCK);
                if first.conflicts(second) {
                    assert_eq!(skip, Ok(LockOutcome::WouldBlock), "{first:?} {second:?}");
                    assert_eq!(block, Err(Stop::Wait), "{first:?} {second:?}");
                    assert_eq!(fixture.store.blockers(B), [A]);
                } else {
                    assert_eq!(block, Ok(LockOutcome::Locked), "{first:?} {second:?}");
                }
            }
        }
    }
}

#[test]
fn only_the_head_of_the_queue_waits_for_the_transaction() {
    let mut fixture = Fixture::new(4, 1);
    begin(&mut fixture, &[A, B, C, D]);
    fixture
        .lock(&mut statement(A), 1, RowLock::Update, BLOCK)
        .expect("free");
    let mut b = statement(B);
    let mut c = statement(C);
    assert_eq!(
        fixture.lock(&mut b, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    assert_eq!(
        fixture.lock(&mut c, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(B), [A]);
    assert_eq!(fixture.store.blockers(C), [B]);
    // Only the head of the tuple lock queue is woken when the holder commits.
    fixture.store.commit(A);
    assert!(fixture.store.is_granted(B) && fixture.store.is_waiting(C));
    let granted = fixture.lock(&mut b, 1, RowLock::Update, BLOCK);
    assert_eq!(granted, Ok(LockOutcome::Locked));
    assert!(fixture.store.is_granted(C), "B left the queue");
    assert_eq!(
        fixture.lock(&mut c, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(C), [B]);
}

#[test]
fn key_share_bypasses_a_queued_for_update() {
    let mut fixture = Fixture::new(3, 1);
    begin(&mut fixture, &[A, B, C]);
    fixture
        .lock(&mut statement(A), 1, RowLock::Share, BLOCK)
        .expect("free");
    let mut b = statement(B);
    assert_eq!(
        fixture.lock(&mut b, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    let joins = fixture.lock(&mut statement(C), 1, RowLock::KeyShare, BLOCK);
    assert_eq!(joins, Ok(LockOutcome::Locked));
    fixture.store.commit(A);
    assert_eq!(
        fixture.lock(&mut b, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(B), [C]);
}

#[test]
fn an_upgrade_skips_the_queue() {
    // As in the tuplelock-upgrade-no-deadlock spec: a lock holder does not queue for an upgrade.
    let mut fixture = Fixture::new(3, 1);
    begin(&mut fixture, &[A, B, C]);
    for session in [A, B] {
        fixture
            .lock(&mut statement(session), 1, RowLock::Share, BLOCK)
            .expect("shared");
    }
    let mut c = statement(C);
    assert_eq!(
        fixture.lock(&mut c, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    let mut a = statement(A);
    assert_eq!(
        fixture.lock(&mut a, 1, RowLock::NoKeyUpdate, BLOCK),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(A), [B]);
    fixture.store.commit(B);
    let upgraded = fixture.lock(&mut a, 1, RowLock::NoKeyUpdate, BLOCK);
    assert_eq!(upgraded, Ok(LockOutcome::Locked));
}

#[test]
fn holder_relocks_without_queueing() {
    let mut fixture = Fixture::new(2, 1);
    begin(&mut fixture, &[A, B]);
    fixture
        .lock(&mut statement(A), 1, RowLock::Update, BLOCK)
        .expect("free");
    let mut b = statement(B);
    assert_eq!(
        fixture.lock(&mut b, 1, RowLock::Update, BLOCK),
        Err(Stop::Wait)
    );
    for strength in ALL {
        let again = fixture.lock(&mut statement(A), 1, strength, BLOCK);
        assert_eq!(again, Ok(LockOutcome::Locked));
    }
}

#[test]
fn try_lock_fails_on_a_conflicting_waiter() {
    let mut fixture = Fixture::new(3, 0);
    begin(&mut fixture, &[A, B, C]);
    assert_eq!(
        take(&mut fixture, A, advisory(1), LockMode::Share),
        Ok(true)
    );
    let waits = take(&mut fixture, B, advisory(1), LockMode::Exclusive);
    assert_eq!(waits, Err(Stop::Wait));
    let tried = fixture.store.lock(
        &mut StatementJournal::new(C),
        advisory(1),
        LockMode::Share,
        LockScope::Session,
        WaitPolicy::Skip,
    );
    assert_eq!(
        tried,
        Ok(false),
        "a conflicting waiter makes the attempt fail"
    );
    assert_eq!(
        take(&mut fixture, C, advisory(1), LockMode::Share),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(C), [B]);
    fixture.store.commit(A);
    assert!(fixture.store.is_granted(B) && fixture.store.is_waiting(C));
    fixture.store.cancel_wait(B);
    fixture.store.rollback(B);
    assert!(fixture.store.is_granted(C));
}

#[test]
fn advisory_locks_by_session_and_by_transaction() {
    let mut fixture = Fixture::new(2, 0);
    begin(&mut fixture, &[A, B]);
    let lock = |fixture: &mut Fixture, scope| {
        let mut run = StatementJournal::new(A);
        fixture
            .store
            .lock(&mut run, advisory(7), LockMode::Exclusive, scope, BLOCK)
    };
    fixture.store.push_level(A);
    assert_eq!(lock(&mut fixture, LockScope::Transaction), Ok(true));
    let waits = take(&mut fixture, B, advisory(7), LockMode::Exclusive);
    assert_eq!(waits, Err(Stop::Wait));
    fixture.store.rollback_level(A);
    assert!(fixture.store.is_granted(B), "ROLLBACK TO releases it");
    fixture.store.cancel_wait(B);
    fixture.store.rollback(B);

    // A session-level lock needs one unlock per lock call, regardless of the transaction.
    assert_eq!(lock(&mut fixture, LockScope::Session), Ok(true));
    assert_eq!(lock(&mut fixture, LockScope::Session), Ok(true));
    fixture.store.rollback(A);
    let mode = LockMode::Exclusive;
    begin(&mut fixture, &[B]);
    let pair = Tag::Advisory(AdvisoryKey::Pair(0, 7));
    assert_eq!(
        take(&mut fixture, B, pair, mode),
        Ok(true),
        "pair keys are a separate key space"
    );
    assert_eq!(take(&mut fixture, B, advisory(7), mode), Err(Stop::Wait));
    assert!(fixture.store.unlock(A, advisory(7), mode));
    assert!(fixture.store.is_waiting(B));
    assert!(fixture.store.unlock(A, advisory(7), mode));
    assert!(fixture.store.is_granted(B));
    assert!(!fixture.store.unlock(A, advisory(7), mode));
}

#[test]
fn strong_table_lock_detects_weak_locks() {
    let mut fixture = Fixture::new(3, 0);
    begin(&mut fixture, &[A, B, C]);
    let table = Tag::Relation(TABLE);
    assert_eq!(
        take(&mut fixture, A, table, LockMode::RowExclusive),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, B, table, LockMode::AccessShare),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, C, table, LockMode::AccessExclusive),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(C), [A, B]);
    fixture.store.commit(A);
    assert_eq!(fixture.store.blockers(C), [B]);
    fixture.store.commit(B);
    assert!(fixture.store.is_granted(C));
    begin(&mut fixture, &[A]);
    assert_eq!(
        take(&mut fixture, A, table, LockMode::AccessShare),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(A), [C]);
}

#[test]
fn holder_jumps_ahead_of_its_waiters() {
    // A holds ACCESS SHARE and B waits for ACCESS EXCLUSIVE. A's request for ROW EXCLUSIVE goes
    // ahead of B and is granted immediately.
    let mut fixture = Fixture::new(3, 0);
    begin(&mut fixture, &[A, B, C]);
    let table = Tag::Relation(TABLE);
    assert_eq!(
        take(&mut fixture, A, table, LockMode::AccessShare),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, B, table, LockMode::AccessExclusive),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, A, table, LockMode::RowExclusive),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, C, table, LockMode::RowExclusive),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.blockers(C), [B]);
}

#[test]
fn mutual_upgrade_deadlocks_immediately() {
    // As in the deadlock-simple spec: both hold ACCESS SHARE and request ACCESS EXCLUSIVE.
    let mut fixture = Fixture::new(2, 0);
    begin(&mut fixture, &[A, B]);
    let table = Tag::Relation(TABLE);
    assert_eq!(
        take(&mut fixture, A, table, LockMode::AccessShare),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, B, table, LockMode::AccessShare),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, A, table, LockMode::AccessExclusive),
        Err(Stop::Wait)
    );
    let Err(Stop::Error(error)) = take(&mut fixture, B, table, LockMode::AccessExclusive) else {
        panic!("expected a deadlock");
    };
    assert_eq!(&*error.code, "40P01");
}

#[test]
fn release_wakes_only_non_conflicting_waiters() {
    let mut fixture = Fixture::new(4, 0);
    begin(&mut fixture, &[A, B, C, D]);
    assert_eq!(
        take(&mut fixture, A, advisory(1), LockMode::Exclusive),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, B, advisory(1), LockMode::Share),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, C, advisory(1), LockMode::Exclusive),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, D, advisory(1), LockMode::Share),
        Err(Stop::Wait)
    );
    fixture.store.commit(A);
    assert!(fixture.store.is_granted(B));
    assert!(fixture.store.is_waiting(C));
    assert!(
        fixture.store.is_waiting(D),
        "D conflicts with C, which is ahead of it"
    );
}

#[test]
fn a_cycle_over_rows_and_advisory_keys_is_a_deadlock_for_each_member() {
    let mut fixture = Fixture::new(3, 2);
    begin(&mut fixture, &[A, B, C]);
    fixture.update(&mut statement(A), 1, (1, 11)).expect("free");
    assert_eq!(
        take(&mut fixture, B, advisory(1), LockMode::Exclusive),
        Ok(true)
    );
    assert_eq!(
        take(&mut fixture, A, advisory(1), LockMode::Exclusive),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.deadlock(A), None);
    assert_eq!(
        fixture.update(&mut statement(B), 1, (1, 12)),
        Err(Stop::Wait)
    );
    assert_eq!(
        fixture.update(&mut statement(C), 1, (1, 13)),
        Err(Stop::Wait)
    );
    let order = |deadlock: Option<Deadlock>| {
        let cycle = deadlock.map(|d| d.cycle.into_iter().map(|(s, ..)| s).collect::<Vec<_>>());
        cycle.unwrap_or_default()
    };
    assert_eq!(order(fixture.store.deadlock(A)), [A, B]);
    assert_eq!(order(fixture.store.deadlock(B)), [B, A]);
    assert_eq!(
        order(fixture.store.deadlock(C)),
        [],
        "C waits for the cycle but is not part of it"
    );
    fixture.store.cancel_wait(B);
    fixture.store.rollback(B);
    assert!(fixture.store.is_granted(A));
    assert_eq!(fixture.store.deadlock(C), None);
}

#[test]
fn soft_deadlock_is_resolved_by_reordering_the_queue() {
    // As in the deadlock-soft spec: d1 holds a1 and d2 holds a2 in ACCESS SHARE mode. e1 waits for
    // ACCESS EXCLUSIVE on a1, and e2 on a2. Then d1 requests a2 and d2 requests a1, both in ACCESS
    // SHARE mode.
    let mut fixture = Fixture::new(4, 0);
    let d1 = A;
    let d2 = B;
    let e1 = C;
    let e2 = D;
    begin(&mut fixture, &[d1, d2, e1, e2]);
    let a1 = advisory(1);
    let a2 = advisory(2);
    assert_eq!(take(&mut fixture, d1, a1, LockMode::AccessShare), Ok(true));
    assert_eq!(take(&mut fixture, d2, a2, LockMode::AccessShare), Ok(true));
    assert_eq!(
        take(&mut fixture, e1, a1, LockMode::AccessExclusive),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, e2, a2, LockMode::AccessExclusive),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, d1, a2, LockMode::AccessShare),
        Err(Stop::Wait)
    );
    assert_eq!(
        take(&mut fixture, d2, a1, LockMode::AccessShare),
        Err(Stop::Wait)
    );
    assert_eq!(fixture.store.deadlock(d1), None);
    let DeadlockCheck::Soft(orders) = fixture.store.check_deadlock(d1) else {
        panic!(
            "expected a soft deadlock, found {:?}",
            fixture.store.check_deadlock(d1)
        );
    };
    fixture.store.reorder_queues(&orders);
    assert!(fixture.store.is_granted(d1) || fixture.store.is_granted(d2));
    for session in [d1, d2, e1, e2] {
        assert_eq!(fixture.store.check_deadlock(session), DeadlockCheck::None);
    }
}
