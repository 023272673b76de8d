//! Property tests with random operations of three sessions on two rows. They check that undo
//! restores the whole state, that cached digests match recomputed ones, and that steps with
//! non-conflicting footprints commute.

use std::sync::Arc;

use proptest::prelude::*;
use rowlock_engine::database::Footprint;

use super::*;

const SESSIONS: u8 = 3;

/// An operation of a session. A blocked session ignores everything except [`Op::Resume`] and
/// [`Op::Cancel`].
#[derive(Clone, Copy, Debug)]
enum Op {
    Insert(i64),
    Update(i64, i64),
    UpdateKey(i64, i64),
    Delete(i64),
    Lock(i64, RowLock, WaitPolicy),
    Advisory(i64, LockMode, LockScope, WaitPolicy),
    Unlock(i64),
    Table(LockMode),
    Savepoint,
    Release,
    RollbackTo,
    Commit,
    Rollback,
    /// Prepares the transaction, with the session number as its identifier.
    Prepare,
    /// Commits or rolls back the transaction that the given session prepared.
    Finish(u8, bool),
    Snapshot,
    Resume,
    Cancel,
}

#[derive(Clone, Debug)]
enum PendingOp {
    Insert(i64, StatementJournal),
    Update(Statement, i64, (i64, i64)),
    Delete(Statement, i64),
    Lock(Statement, i64, RowLock, WaitPolicy),
    Heavy(StatementJournal, Tag, LockMode, LockScope),
}

/// A fixture that also tracks each session's blocked statement.
struct Driver {
    fixture: Fixture,
    pending: [Option<PendingOp>; SESSIONS as usize],
    depth: [u8; SESSIONS as usize],
}

impl Driver {
    fn new() -> Driver {
        Driver {
            fixture: Fixture::new(SESSIONS, 2),
            pending: [const { None }; SESSIONS as usize],
            depth: [0; SESSIONS as usize],
        }
    }

    /// Returns whether the session can perform `op` now.
    fn is_enabled(&self, session: u8, op: Op) -> bool {
        let waits = self.pending[usize::from(session)].is_some();
        match op {
            Op::Resume => waits && self.fixture.store.is_granted(SessionId(session)),
            Op::Cancel => waits,
            _ => !waits,
        }
    }

    /// Performs an operation if the session can, and returns the outcome as text.
    fn apply(&mut self, session: u8, op: Op) -> String {
        let id = SessionId(session);
        let at = usize::from(session);
        let waits = self.pending[at].is_some();
        match op {
            Op::Resume if waits && self.fixture.store.is_granted(id) => {
                let Some(pending_op) = self.pending[at].take() else {
                    return String::new();
                };
                self.run_statement(at, pending_op)
            }
            Op::Cancel if waits => {
                self.pending[at] = None;
                self.depth[at] = 0;
                self.fixture.store.cancel_wait(id);
                self.fixture.store.rollback(id);
                "cancelled".to_owned()
            }
            Op::Resume | Op::Cancel => String::new(),
            _ if waits => String::new(),
            _ => {
                if !self.fixture.store.xact(id).is_open() {
                    self.fixture.store.begin(id);
                }
                self.start(session, op)
            }
        }
    }

    fn start(&mut self, session: u8, op: Op) -> String {
        let id = SessionId(session);
        let at = usize::from(session);
        let store = &mut self.fixture.store;
        match op {
            Op::Insert(key) => {
                self.run_statement(at, PendingOp::Insert(key, StatementJournal::new(id)))
            }
            Op::Update(key, value) => {
                self.run_statement(at, PendingOp::Update(statement(id), key, (key, value)))
            }
            Op::UpdateKey(key, new) => {
                self.run_statement(at, PendingOp::Update(statement(id), key, (new, 1)))
            }
            Op::Delete(key) => self.run_statement(at, PendingOp::Delete(statement(id), key)),
            Op::Lock(key, strength, policy) => {
                self.run_statement(at, PendingOp::Lock(statement(id), key, strength, policy))
            }
            Op::Advisory(key, mode, scope, WaitPolicy::Block) => {
                let tag = Tag::Advisory(AdvisoryKey::Big(key));
                self.run_statement(
                    at,
                    PendingOp::Heavy(StatementJournal::new(id), tag, mode, scope),
                )
            }
            Op::Advisory(key, mode, scope, policy) => {
                let tag = Tag::Advisory(AdvisoryKey::Big(key));
                let outcome = store.lock(&mut StatementJournal::new(id), tag, mode, scope, policy);
                format!("{outcome:?}")
            }
            Op::Unlock(key) => {
                let tag = Tag::Advisory(AdvisoryKey::Big(key));
                store.unlock(id, tag, LockMode::Exclusive).to_string()
            }
            Op::Table(mode) => {
                let tag = Tag::Relation(TABLE);
                self.run_statement(
                    at,
                    PendingOp::Heavy(StatementJournal::new(id), tag, mode, LockScope::Transaction),
                )
            }
            Op::Savepoint if self.depth[at] < 3 => {
                self.depth[at] += 1;
                store.push_level(id);
                String::new()
            }
            Op::Release if self.depth[at] > 0 => {
                self.depth[at] -= 1;
                store.release_level(id);
                String::new()
            }
            Op::RollbackTo if self.depth[at] > 0 => {
                self.depth[at] -= 1;
                store.rollback_level(id);
                String::new()
            }
            Op::Commit => {
                self.depth[at] = 0;
                store.commit(id);
                String::new()
            }
            Op::Rollback => {
                self.depth[at] = 0;
                store.rollback(id);
                String::new()
            }
            Op::Prepare => {
                self.depth[at] = 0;
                let identifier: Arc<str> = session.to_string().into();
                let checked = store.check_prepare(id, &identifier);
                match checked {
                    Ok(()) => store.prepare(id, &identifier),
                    Err(_) => store.rollback(id),
                }
                format!("{checked:?}")
            }
            Op::Finish(owner, commits) => {
                let done = store.finish_prepared(&owner.to_string(), commits);
                format!("{done:?}")
            }
            Op::Snapshot if store.xact(id).snapshots.is_empty() => {
                store.take_snapshot(id);
                store.record_long_lived_snapshot();
                String::new()
            }
            _ => String::new(),
        }
    }

    /// Runs a statement. Saves it if it blocks, and rolls back if it fails.
    fn run_statement(&mut self, at: usize, pending_op: PendingOp) -> String {
        let fixture = &mut self.fixture;
        let mut pending_op = pending_op;
        let (waits, fails, text) = match &mut pending_op {
            PendingOp::Insert(key, run) => {
                run.rewind();
                let outcome = fixture.insert(run, *key, 1);
                let fails = !matches!(outcome, Ok(UniqueCheck::Unique));
                (outcome == Err(Stop::Wait), fails, outcome_kind(&outcome))
            }
            PendingOp::Update(statement, key, new) => {
                let outcome = fixture.update(statement, *key, *new);
                let waits = outcome == Err(Stop::Wait);
                (waits, outcome.is_err(), outcome_kind(&outcome))
            }
            PendingOp::Delete(statement, key) => {
                let outcome = fixture.delete(statement, *key);
                let waits = outcome == Err(Stop::Wait);
                (waits, outcome.is_err(), outcome_kind(&outcome))
            }
            PendingOp::Lock(statement, key, strength, policy) => {
                let outcome = fixture.lock(statement, *key, *strength, *policy);
                let waits = outcome == Err(Stop::Wait);
                (waits, outcome.is_err(), outcome_kind(&outcome))
            }
            PendingOp::Heavy(run, tag, mode, scope) => {
                run.rewind();
                let outcome = fixture
                    .store
                    .lock(run, *tag, *mode, *scope, WaitPolicy::Block);
                let waits = outcome == Err(Stop::Wait);
                (waits, outcome.is_err(), outcome_kind(&outcome))
            }
        };
        if waits {
            self.fixture.store.record_long_lived_snapshot();
            self.pending[at] = Some(pending_op);
        } else if fails {
            self.depth[at] = 0;
            self.fixture.store.rollback(SessionId(at as u8));
        }
        text
    }

    fn dump(&self) -> String {
        self.fixture
            .store
            .world
            .objects()
            .map(|(slot, object)| format!("{slot:?} {object:?}\n"))
            .collect()
    }
}

/// Formats an outcome without version IDs, which are not canonical.
fn outcome_kind(outcome: &impl std::fmt::Debug) -> String {
    let text = format!("{outcome:?}");
    text.chars()
        .take_while(|c| !"0123456789".contains(*c))
        .collect()
}

fn key() -> impl Strategy<Value = i64> {
    1..=3i64
}

fn strength() -> impl Strategy<Value = RowLock> {
    prop_oneof![
        Just(RowLock::KeyShare),
        Just(RowLock::Share),
        Just(RowLock::NoKeyUpdate),
        Just(RowLock::Update)
    ]
}

fn policy() -> impl Strategy<Value = WaitPolicy> {
    prop_oneof![2 => Just(WaitPolicy::Block), 1 => Just(WaitPolicy::Skip)]
}

fn op() -> impl Strategy<Value = Op> {
    let mode = prop_oneof![Just(LockMode::Share), Just(LockMode::Exclusive)];
    let scope = prop_oneof![Just(LockScope::Transaction), Just(LockScope::Session)];
    let table = prop_oneof![
        Just(LockMode::AccessShare),
        Just(LockMode::RowExclusive),
        Just(LockMode::Share),
        Just(LockMode::AccessExclusive)
    ];
    prop_oneof![
        2 => key().prop_map(Op::Insert),
        4 => (key(), 0..2i64).prop_map(|(key, value)| Op::Update(key, value)),
        1 => (key(), key()).prop_map(|(key, new)| Op::UpdateKey(key, new)),
        2 => key().prop_map(Op::Delete),
        4 => (key(), strength(), policy()).prop_map(|(k, s, p)| Op::Lock(k, s, p)),
        2 => (1..3i64, mode, scope, policy()).prop_map(|(k, m, s, p)| Op::Advisory(k, m, s, p)),
        1 => (1..3i64).prop_map(Op::Unlock),
        1 => table.prop_map(Op::Table),
        1 => Just(Op::Savepoint),
        1 => Just(Op::Release),
        1 => Just(Op::RollbackTo),
        3 => Just(Op::Commit),
        1 => Just(Op::Rollback),
        1 => Just(Op::Prepare),
        2 => (0..SESSIONS, any::<bool>()).prop_map(|(owner, commits)| Op::Finish(owner, commits)),
        1 => Just(Op::Snapshot),
        4 => Just(Op::Resume),
        1 => Just(Op::Cancel),
    ]
}

fn ops(count: usize) -> impl Strategy<Value = Vec<(u8, Op)>> {
    prop::collection::vec((0..SESSIONS, op()), 0..count)
}

/// Runs one step from the current state and returns its outcome and footprint.
fn step(driver: &mut Driver, session: u8, op: Op) -> (String, Footprint) {
    driver.fixture.store.begin_footprint();
    let text = driver.apply(session, op);
    (text, driver.fixture.store.footprint())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn undo_restores_every_object(before in ops(25), after in ops(25)) {
        let mut drive = Driver::new();
        for (session, op) in before {
            drive.apply(session, op);
        }
        let fingerprint = drive.fixture.store.fingerprint();
        let dump = drive.dump();
        let mark = drive.fixture.store.mark();
        for (session, op) in after {
            drive.apply(session, op);
            let incremental = drive.fixture.store.fingerprint();
            prop_assert_eq!(incremental, drive.fixture.store.world.fingerprint_from_scratch());
        }
        drive.fixture.store.undo_to(mark);
        prop_assert_eq!(drive.dump(), dump);
        prop_assert_eq!(drive.fixture.store.fingerprint(), fingerprint);
    }

    #[test]
    fn undo_restores_the_exact_fingerprint_also_if_it_became_exact_since(
        before in ops(10),
        after in ops(10),
    ) {
        let mut drive = Driver::new();
        let start = drive.fixture.store.mark();
        for (session, op) in before {
            drive.apply(session, op);
            drive.fixture.store.fingerprint();
        }
        drive.fixture.store.track_exact_ids();
        let mark = drive.fixture.store.mark();
        let fingerprint = drive.fixture.store.fingerprint();
        for (session, op) in after {
            drive.apply(session, op);
            drive.fixture.store.fingerprint();
        }
        drive.fixture.store.undo_to(mark);
        prop_assert_eq!(drive.fixture.store.fingerprint(), fingerprint);
        drive.fixture.store.undo_to(start);
        let incremental = drive.fixture.store.fingerprint();
        prop_assert_eq!(incremental, drive.fixture.store.world.fingerprint_from_scratch());
    }

    #[test]
    fn only_rows_and_session_locks_outlive_transactions(steps in ops(40)) {
        let mut drive = Driver::new();
        for (session, op) in steps {
            drive.apply(session, op);
        }
        for session in 0..SESSIONS {
            drive.fixture.store.end_session(SessionId(session));
        }
        for session in 0..SESSIONS {
            let _ = drive.fixture.store.finish_prepared(&session.to_string(), session == 0);
        }
        prop_assert_eq!(drive.fixture.store.locks(), []);
        prop_assert_eq!(drive.fixture.store.queues().count(), 0);
        let items = drive.fixture.store.scan(TABLE);
        for item in items.iter() {
            let version = drive.fixture.store.version(*item);
            prop_assert_eq!(version.creation, Creation::Settled);
            prop_assert!(version.holders.is_empty() && version.deletion.is_none());
        }
        prop_assert_eq!(drive.fixture.store.index(PKEY).entries.len(), items.len());
    }

    #[test]
    fn steps_without_conflict_commute(
        before in ops(25),
        a in op(),
        b in op(),
        sessions in prop_oneof![Just((0, 1)), Just((1, 2)), Just((2, 0))],
    ) {
        let mut drive = Driver::new();
        for (session, op) in before {
            drive.apply(session, op);
        }
        if !drive.is_enabled(sessions.0, a) || !drive.is_enabled(sessions.1, b) {
            return Ok(());
        }
        let flights = drive.pending.clone();
        let depth = drive.depth;
        let mark = drive.fixture.store.mark();
        let (outcome_a, footprint_a) = step(&mut drive, sessions.0, a);
        let (outcome_ab, footprint_ab) = step(&mut drive, sessions.1, b);
        let end_ab = drive.fixture.store.fingerprint();
        drive.fixture.store.undo_to(mark);
        drive.pending = flights;
        drive.depth = depth;
        let (outcome_b, footprint_b) = step(&mut drive, sessions.1, b);
        if footprint_a.conflicts(&footprint_b) {
            return Ok(());
        }
        let (outcome_ba, footprint_ba) = step(&mut drive, sessions.0, a);
        prop_assert_eq!(outcome_a, outcome_ba, "{:?}", a);
        prop_assert_eq!(outcome_b, outcome_ab, "{:?}", b);
        prop_assert_eq!(end_ab, drive.fixture.store.fingerprint());
        let _ = (footprint_ab, footprint_ba);
    }
}
