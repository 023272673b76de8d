//! Tests of visibility, writes, unique keys and savepoints.

use super::*;

const A: SessionId = SessionId(0);
const B: SessionId = SessionId(1);
const C: SessionId = SessionId(2);

#[test]
fn update_is_visible_only_to_snapshots_after_its_commit() {
    let mut fixture = Fixture::new(3, 1);
    fixture.store.begin(A);
    fixture.store.begin(B);
    fixture.store.begin(C);
    let old = fixture.store.take_snapshot(C);
    let done = fixture.update(&mut statement(A), 1, (1, 11));
    assert!(matches!(done, Ok(WriteOutcome::Done(Some(_)))));
    assert_eq!(fixture.read(A, 1), Some(11));
    assert_eq!(fixture.read(B, 1), Some(10));
    fixture.store.commit(A);
    assert_eq!(fixture.read(B, 1), Some(11));
    let visible = fixture
        .find_visible(C, &old, 1)
        .expect("the old version is kept");
    assert_eq!(fixture.store.row(visible)[1], Value::Int(10));
    fixture.store.drop_snapshot(C, old);
    assert_eq!(fixture.read(C, 1), Some(11));
    assert_eq!(
        fixture.store.scan(TABLE).len(),
        1,
        "the old version is gone"
    );
}

#[test]
fn a_rollback_leaves_no_trace() {
    let mut fixture = Fixture::new(2, 2);
    let before = fixture.store.fingerprint();
    fixture.store.begin(A);
    fixture
        .update(&mut statement(A), 1, (1, 11))
        .expect("no wait");
    fixture.delete(&mut statement(A), 2).expect("no wait");
    let mut run = StatementJournal::new(A);
    fixture.insert(&mut run, 3, 30).expect("no wait");
    assert_ne!(fixture.store.fingerprint(), before);
    fixture.store.rollback(A);
    assert_eq!(fixture.store.fingerprint(), before);
}

#[test]
fn a_statement_does_not_see_its_own_writes() {
    let mut fixture = Fixture::new(1, 1);
    fixture.store.begin(A);
    let snapshot = fixture.store.take_snapshot(A);
    let mut run = StatementJournal::new(A);
    let version = fixture.find_visible(A, &snapshot, 1).expect("the row");
    let first = fixture.store.update(
        &mut run,
        &snapshot,
        version,
        row(1, 11),
        RowLock::NoKeyUpdate,
    );
    assert!(matches!(first, Ok(WriteOutcome::Done(Some(_)))));
    assert_eq!(fixture.find_visible(A, &snapshot, 1), Some(version));
    let again = fixture.store.delete(&mut run, &snapshot, version, false);
    assert_eq!(again, Ok(WriteOutcome::SelfModified(snapshot.cid)));
}

#[test]
fn blocked_update_depends_on_the_first_updaters_outcome() {
    for commits in [true, false] {
        let mut fixture = Fixture::new(2, 1);
        fixture.store.begin(A);
        fixture.store.begin(B);
        fixture
            .update(&mut statement(A), 1, (1, 11))
            .expect("no wait");
        let mut waiting = statement(B);
        assert_eq!(fixture.update(&mut waiting, 1, (1, 12)), Err(Stop::Wait));
        assert_eq!(fixture.store.blockers(B), [A]);
        if commits {
            fixture.store.commit(A);
        } else {
            fixture.store.rollback(A);
        }
        assert!(fixture.store.is_granted(B));
        let outcome = fixture.update(&mut waiting, 1, (1, 12));
        if commits {
            assert_eq!(outcome, Ok(WriteOutcome::Updated));
        } else {
            assert!(matches!(outcome, Ok(WriteOutcome::Done(Some(_)))));
        }
    }
}

#[test]
fn row_lock_follows_the_update_chain() {
    let mut fixture = Fixture::new(3, 1);
    for session in [A, B, C] {
        fixture.store.begin(session);
    }
    fixture
        .update(&mut statement(A), 1, (1, 11))
        .expect("no wait");
    let mut waiting = statement(B);
    let policy = WaitPolicy::Block;
    let lock = fixture.lock(&mut waiting, 1, RowLock::Update, policy);
    assert_eq!(lock, Err(Stop::Wait));
    fixture.store.commit(A);
    fixture
        .update(&mut statement(C), 1, (1, 12))
        .expect("C overtakes the waiter");
    let lock = fixture.lock(&mut waiting, 1, RowLock::Update, policy);
    assert_eq!(lock, Err(Stop::Wait));
    assert_eq!(fixture.store.blockers(B), [C]);
    fixture.store.commit(C);
    let lock = fixture.lock(&mut waiting, 1, RowLock::Update, policy);
    let Ok(LockOutcome::LockedNewer(version)) = lock else {
        panic!("{lock:?}")
    };
    assert_eq!(fixture.store.row(version)[1], Value::Int(12));
}

#[test]
fn insert_waits_for_an_uncommitted_duplicate() {
    // In PostgreSQL, the second INSERT waits for the first transaction and fails with 23505 if it
    // commits.
    for commits in [true, false] {
        let mut fixture = Fixture::new(2, 0);
        fixture.store.begin(A);
        fixture.store.begin(B);
        fixture
            .insert(&mut StatementJournal::new(A), 1, 10)
            .expect("no wait");
        let mut waiting = StatementJournal::new(B);
        assert_eq!(fixture.insert(&mut waiting, 1, 11), Err(Stop::Wait));
        assert_eq!(fixture.store.blockers(B), [A]);
        if commits {
            fixture.store.commit(A);
        } else {
            fixture.store.rollback(A);
        }
        waiting.rewind();
        let check = fixture.insert(&mut waiting, 1, 11);
        if commits {
            assert!(matches!(check, Ok(UniqueCheck::Conflict(_))));
        } else {
            assert_eq!(check, Ok(UniqueCheck::Unique));
        }
    }
}

#[test]
fn insert_waits_for_an_uncommitted_delete_of_its_key() {
    let mut fixture = Fixture::new(2, 1);
    fixture.store.begin(A);
    fixture.store.begin(B);
    fixture.delete(&mut statement(A), 1).expect("no wait");
    assert_eq!(
        fixture.insert(&mut StatementJournal::new(A), 1, 11),
        Ok(UniqueCheck::Unique)
    );
    let mut waiting = StatementJournal::new(B);
    assert_eq!(fixture.insert(&mut waiting, 1, 12), Err(Stop::Wait));
    fixture.store.commit(A);
    waiting.rewind();
    let check = fixture.insert(&mut waiting, 1, 12);
    assert!(matches!(check, Ok(UniqueCheck::Conflict(_))), "{check:?}");
}

#[test]
fn rolling_back_to_a_savepoint_restores_the_weaker_lock_and_wakes() {
    let mut fixture = Fixture::new(2, 1);
    fixture.store.begin(A);
    fixture.store.begin(B);
    let block = WaitPolicy::Block;
    let lock = fixture.lock(&mut statement(A), 1, RowLock::KeyShare, block);
    assert_eq!(lock, Ok(LockOutcome::Locked));
    fixture.store.push_level(A);
    fixture
        .update(&mut statement(A), 1, (2, 11))
        .expect("no wait");
    let mut waiting = statement(B);
    let lock = fixture.lock(&mut waiting, 1, RowLock::NoKeyUpdate, block);
    assert_eq!(lock, Err(Stop::Wait));
    fixture.store.rollback_level(A);
    assert!(fixture.store.is_granted(B));
    let lock = fixture.lock(&mut waiting, 1, RowLock::NoKeyUpdate, block);
    assert_eq!(lock, Ok(LockOutcome::Locked), "KEY SHARE does not conflict");
    let mut deleter = statement(B);
    assert_eq!(fixture.delete(&mut deleter, 1), Err(Stop::Wait));
    assert_eq!(fixture.store.blockers(B), [A], "the KEY SHARE lock remains");
}

#[test]
fn releasing_a_savepoint_keeps_waiters_waiting_for_the_transaction() {
    let mut fixture = Fixture::new(2, 1);
    fixture.store.begin(A);
    fixture.store.begin(B);
    fixture.store.push_level(A);
    fixture
        .update(&mut statement(A), 1, (1, 11))
        .expect("no wait");
    let mut waiting = statement(B);
    assert_eq!(fixture.update(&mut waiting, 1, (1, 12)), Err(Stop::Wait));
    fixture.store.release_level(A);
    assert!(fixture.store.is_waiting(B));
    fixture.store.commit(A);
    assert!(fixture.store.is_granted(B));
    assert_eq!(
        fixture.update(&mut waiting, 1, (1, 12)),
        Ok(WriteOutcome::Updated)
    );
}

#[test]
fn update_preserves_another_transactions_key_share_lock() {
    let mut fixture = Fixture::new(3, 1);
    for session in [A, B, C] {
        fixture.store.begin(session);
    }
    let block = WaitPolicy::Block;
    fixture
        .lock(&mut statement(A), 1, RowLock::KeyShare, block)
        .expect("no wait");
    fixture
        .update(&mut statement(B), 1, (1, 11))
        .expect("KEY SHARE does not block the update");
    fixture.store.commit(B);
    let mut deleter = statement(C);
    assert_eq!(fixture.delete(&mut deleter, 1), Err(Stop::Wait));
    assert_eq!(fixture.store.blockers(C), [A]);
    fixture.store.commit(A);
    let deleted = fixture.delete(&mut deleter, 1);
    assert_eq!(deleted, Ok(WriteOutcome::Done(None)));
    fixture.store.commit(C);
    assert_eq!(fixture.store.scan(TABLE).len(), 0);
}

#[test]
fn key_share_is_compatible_with_a_committed_non_key_update() {
    let mut fixture = Fixture::new(2, 1);
    fixture.store.begin(A);
    fixture.store.begin(B);
    let snapshot = fixture.store.take_snapshot(B);
    let old = fixture.find_visible(B, &snapshot, 1).expect("the row");
    fixture
        .update(&mut statement(A), 1, (1, 11))
        .expect("no wait");
    fixture.store.commit(A);
    let mut run = StatementJournal::new(B);
    let lock = fixture.store.lock_row(
        &mut run,
        &snapshot,
        old,
        RowLock::KeyShare,
        WaitPolicy::Block,
        Follow::select(true),
    );
    assert_eq!(lock, Ok(LockOutcome::Locked));
    // The newer version is locked too.
    let newer = fixture.find(B, 1).expect("the newer version");
    assert_eq!(fixture.store.version(newer).holders.len(), 1);
}

#[test]
fn versions_between_two_snapshots_do_not_pile_up() {
    let mut fixture = Fixture::new(2, 1);
    fixture.store.begin(B);
    let old = fixture.store.take_snapshot(B);
    let mut visible = Vec::new();
    for round in 0..4 {
        fixture.store.begin(A);
        fixture
            .update(&mut statement(A), 1, (1, 50))
            .expect("no wait");
        fixture.store.commit(A);
        assert_eq!(fixture.store.scan(TABLE).len(), 2, "round {round}");
        visible.push(fixture.store.fingerprint());
    }
    assert!(visible.iter().all(|f| *f == visible[0]), "{visible:?}");
    assert_eq!(fixture.read(A, 1), Some(50));
    let old_version = fixture.find_visible(B, &old, 1).expect("the old version");
    assert_eq!(fixture.store.row(old_version)[1], Value::Int(10));
}

#[test]
fn truncate_empties_the_table_for_all_snapshots_at_commit() {
    let mut fixture = Fixture::new(2, 3);
    fixture.store.begin(B);
    let old = fixture.store.take_snapshot(B);
    let before = fixture.store.fingerprint();
    for commits in [false, true] {
        fixture.store.begin(A);
        let snapshot = fixture.store.take_snapshot(A);
        fixture.store.truncate(A, &snapshot, TABLE);
        fixture.store.advance_command(A);
        assert_eq!(fixture.read(A, 2), None);
        assert!(fixture.find_visible(B, &old, 2).is_some());
        if commits {
            fixture.store.commit(A);
        } else {
            fixture.store.rollback(A);
            assert_eq!(fixture.store.fingerprint(), before);
        }
    }
    assert_eq!(
        fixture.find_visible(B, &old, 2),
        None,
        "TRUNCATE is not MVCC-safe"
    );
    assert_eq!(fixture.store.scan(TABLE).len(), 0);
}
