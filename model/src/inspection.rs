//! The internal state of a simulated server in a form for display: row versions, locks and waits.
//!
//! Nothing here influences the verdict of a search. Values and names are already formatted as the
//! server would print them, so a report needs no knowledge of a particular engine.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::Isolation;
use crate::cause::{Cause, Fact, LockFate};
use crate::schedule::SessionId;
use crate::table_lock::TableLockMode;

/// The states that a server passes through during one schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The label of each session, such as `worker-1`, in ascending order of session.
    pub sessions: Vec<(SessionId, String)>,
    /// The state after the setup, followed by the state after each step of the schedule. MySQL
    /// and MariaDB break a deadlock in the step that closes it. The state of that step is the one
    /// just before the victim is rolled back, which has the whole cycle of waits.
    pub states: Vec<ServerState>,
    /// The cycle of dependencies that makes the run an anomaly, or empty if there is none. Each
    /// edge ends at the transaction where the next one starts.
    pub cycle: Vec<Dependency>,
    /// The indexes of the steps that start a statement which uses no user table, sequence or lock
    /// in that step, in ascending order. Such a statement reads only settings, catalogs and the
    /// like. The list is empty if the trace comes from replaying a given schedule instead of from a
    /// search.
    pub local_steps: Vec<usize>,
    /// The indexes of the steps that cannot conflict with another session, in ascending order.
    /// Their statements write no table that another session uses, and use no table that another
    /// session writes. Only a search on a real server fills this in.
    pub independent_steps: Vec<usize>,
    /// The isolation level at which the server ran a query or a write, by the index of the step in
    /// which it did so. It is empty for SQLite.
    pub levels: BTreeMap<usize, Isolation>,
    /// Why the run violates its property. It is empty if the trace comes from replaying a given
    /// schedule instead of from a search.
    pub cause: Cause,
    /// The label of each external program, with the ID of the last step that it took in this run.
    /// The ID refers to Rowlock's recording of the program's behavior, from which the program's
    /// part of the run can be retrieved. Only a search on a simulator fills this in.
    #[serde(skip)]
    pub last_recorded_steps: Vec<(String, usize)>,
    /// Whether the programs were [told to stop when idle](crate::leftover::LeftoverKind::IdleStop).
    /// If so, a replay of the run must tell them too.
    pub stops_when_idle: bool,
}

impl Trace {
    /// Returns the step in which the server released an advisory lock that its holder had not given
    /// up, if `fact` describes such a loss.
    pub fn advisory_lock_loss(&self, fact: &Fact) -> Option<usize> {
        let &Fact::Held {
            state,
            lock,
            fate: LockFate::Lost { step, .. },
            ..
        } = fact
        else {
            return None;
        };
        let lock = self.states.get(state)?.locks.get(lock)?;
        lock.is_advisory().then_some(step)
    }

    /// If `fact` is a [`Fact::Waits`], returns it together with the requested and the conflicting
    /// lock, which are looked up in the trace's states.
    pub fn wait(&self, fact: &Fact) -> Option<ResolvedWait<'_>> {
        let &Fact::Waits {
            state: state_index,
            waiter,
            step,
            blocker,
            held,
        } = fact
        else {
            return None;
        };
        let state = self.states.get(state_index)?;
        let obstacle = match held {
            Some((_, lock)) => Some(state.locks.get(lock)?),
            None => state.table_request_ahead(waiter, blocker),
        };
        Some(ResolvedWait {
            state,
            state_index,
            waiter,
            step,
            blocker,
            wanted: state.request(waiter),
            obstacle,
            taken: held.map(|(taken, _)| taken),
        })
    }

    /// Iterates over the lock waits that are part of the explanation of the violation (`cause`),
    /// each with the locks involved.
    pub fn waits(&self) -> impl Iterator<Item = ResolvedWait<'_>> {
        self.cause.facts.iter().filter_map(|fact| self.wait(fact))
    }
}

/// One session's wait for another (a [`Fact::Waits`]), together with the requested lock and the
/// conflicting one.
#[derive(Clone, Copy, Debug)]
pub struct ResolvedWait<'a> {
    /// A state of the server in which the session is waiting.
    pub state: &'a ServerState,
    /// The index of `state` in [`Trace::states`].
    pub state_index: usize,
    /// The session that waits.
    pub waiter: SessionId,
    /// The step in which it began to wait.
    pub step: usize,
    /// The session for which it waits.
    pub blocker: SessionId,
    /// The lock that the waiter has asked for, if the state has it.
    pub wanted: Option<&'a LockEntry>,
    /// The lock that is in the way, if it is known. The blocker holds it, or has asked for it earlier.
    pub obstacle: Option<&'a LockEntry>,
    /// The step in which the blocker took the conflicting lock. It is `None` if the blocker is
    /// itself still waiting for that lock, or if the step is unknown.
    pub taken: Option<usize>,
}

/// An edge of the direct serialization graph (Adya, "Weak Consistency", 1999, section 3.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// The label of the transaction that must come first in a serial order.
    pub from: String,
    /// The label of the transaction that must come later.
    pub to: String,
    /// The kind of conflict.
    pub kind: DependencyKind,
    /// The row or predicate on which the two transactions conflict.
    pub object: String,
}

/// The kind of a [`Dependency`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DependencyKind {
    /// The later transaction overwrote a version that the earlier one wrote.
    WriteWrite,
    /// The later transaction read a version that the earlier one wrote.
    WriteRead,
    /// The later transaction overwrote a version that the earlier one read.
    ReadWrite,
}

/// The state of a server between two steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    /// The user tables, in a fixed order.
    pub tables: Vec<TableState>,
    /// The transactions in progress, in ascending order of session.
    pub transactions: Vec<OpenTransaction>,
    /// The held and requested locks. The entries of one object are adjacent: first the granted
    /// ones, then the waiting ones in the order of the queue.
    pub locks: Vec<LockEntry>,
    /// The edges of the wait-for graph, in ascending order.
    pub waits: Vec<WaitEdge>,
    /// The names of the locked relations that are not tables, such as views, sequences and indexes.
    /// Only PostgreSQL lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub non_tables: Vec<String>,
    /// The sessions that have a `lock_timeout`, in ascending order. Only PostgreSQL lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_lock_timeout: Vec<SessionId>,
    /// The sessions that keep a snapshot for their next statement, as a transaction at REPEATABLE
    /// READ does. Only PostgreSQL lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_snapshot: Vec<SessionId>,
}

impl ServerState {
    /// Returns the lock for which a session waits.
    pub fn request(&self, session: SessionId) -> Option<&LockEntry> {
        let mut locks = self.locks.iter();
        locks.find(|lock| lock.session == Some(session) && !lock.is_granted)
    }

    /// Returns the request of `blocker` for a table lock, if `waiter` waits behind that request and not
    /// for a lock that `blocker` holds.
    pub fn table_request_ahead(&self, waiter: SessionId, blocker: SessionId) -> Option<&LockEntry> {
        let wanted = self.request(waiter)?;
        TableLockMode::of(wanted)?;
        let is_held = |lock: &LockEntry| {
            lock.session == Some(blocker) && lock.is_granted && lock.blocks_table_lock(wanted)
        };
        let ahead = self.request(blocker).filter(|l| l.is_on_object_of(wanted));
        ahead.filter(|_| !self.locks.iter().any(is_held))
    }
}

/// The contents of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableState {
    /// The name of the table.
    pub name: String,
    /// The names of its columns.
    pub columns: Vec<String>,
    /// The positions that dropped columns still occupy in a stored row, in ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<usize>,
    /// The names of the columns of its primary key, if it has one.
    pub key: Vec<String>,
    /// The stored row versions. The versions of one row are adjacent, oldest first.
    pub versions: Vec<RowVersion>,
    /// The indexes whose records and gaps can be locked. Only InnoDB has any.
    pub indexes: Vec<IndexState>,
}

/// One version of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowVersion {
    /// Identifies the row. It is the same in all versions of the row and in all states of a run.
    pub row: u64,
    /// The physical location, such as the `ctid` `(0,1)`, if the server has one.
    pub location: Option<String>,
    /// The value of each column as text, or `None` for NULL.
    pub values: Vec<Option<String>>,
    /// Whether a new snapshot would see this version.
    pub status: VersionStatus,
    /// The transaction that created the version: PostgreSQL's `xmin` or InnoDB's `DB_TRX_ID`.
    pub xmin: Option<TransactionRef>,
    /// The transactions that deleted, updated or locked the version: PostgreSQL's `xmax`. Several
    /// members form a multixact.
    pub xmax: Vec<XmaxMember>,
}

/// The visibility of a [`RowVersion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VersionStatus {
    /// It is the latest committed version of its row.
    Live,
    /// A transaction in progress created it.
    Uncommitted,
    /// It is the latest committed version, and a transaction in progress updated or deleted it.
    Deleting,
    /// It was superseded or deleted, or its transaction rolled back.
    Dead,
}

/// A transaction, as a row version refers to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRef {
    /// The transaction ID. It is unique within a run.
    pub id: String,
    /// The session that runs the transaction, while it is in progress.
    pub session: Option<SessionId>,
}

/// A transaction in the `xmax` of a row version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct XmaxMember {
    /// The transaction that deleted, updated or locked the row version.
    pub transaction: TransactionRef,
    /// What the transaction did to the row version, in the words of the `pgrowlocks` extension,
    /// such as `For Share` or `Update`.
    pub mode: String,
}

/// The records of an InnoDB index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexState {
    /// The name of the index, such as `PRIMARY`.
    pub name: String,
    /// The key of each record in index order, as in `data_locks.LOCK_DATA`, with whether the record
    /// is delete-marked. The supremum is not included.
    pub records: Vec<(String, bool)>,
    /// The key of each record as a condition in SQL, such as `seat = 5` or `(team, name) = (1, 'a')`.
    pub conditions: Vec<String>,
    /// The sequence number of the commit that built the index. A transaction with an older
    /// [snapshot](OpenTransaction::snapshot) cannot use the index.
    #[serde(default)]
    pub created: u64,
}

/// A transaction in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The session that runs it.
    pub session: SessionId,
    /// Its ID, if one has been assigned.
    pub id: Option<String>,
    /// The number of the last commit that its InnoDB read view includes, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
}

/// A lock that a session holds or waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockEntry {
    /// The session, or `None` for a prepared transaction.
    pub session: Option<SessionId>,
    /// The type of the object in the server's terms, such as `relation`, `tuple`, `transactionid`,
    /// `advisory`, `RECORD` or `METADATA`. A PostgreSQL row lock stored in `xmax` has type `row`.
    pub kind: String,
    /// The locked object, such as `job`, `job (0,1)` or `job.PRIMARY 5`.
    pub object: String,
    /// The lock mode in the server's terms, such as `RowExclusiveLock` or `X,GAP`.
    pub mode: String,
    /// Whether the lock is held. Otherwise the session waits for it.
    pub is_granted: bool,
    /// The position of an InnoDB record lock.
    pub range: Option<IndexRange>,
}

impl LockEntry {
    /// Returns whether this is an advisory lock, as taken by PostgreSQL's `pg_advisory_lock` or
    /// MySQL's `GET_LOCK`.
    pub fn is_advisory(&self) -> bool {
        matches!(&*self.kind, "advisory" | "USER LEVEL LOCK")
    }

    /// Returns whether this lock and `other` have the same type and are on the same object.
    pub fn is_on_object_of(&self, other: &LockEntry) -> bool {
        self.kind == other.kind && self.object == other.object
    }

    /// Returns whether both are locks on one table, in modes that conflict.
    pub fn blocks_table_lock(&self, other: &LockEntry) -> bool {
        let modes = TableLockMode::of(self).zip(TableLockMode::of(other));
        self.is_on_object_of(other) && modes.is_some_and(|(ours, theirs)| ours.conflicts(theirs))
    }
}

/// The part of an index that an InnoDB record lock covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRange {
    /// The name of the table that the index belongs to, as in its [`TableState`].
    pub table: String,
    /// The name of the locked index, as in its [`IndexState`].
    pub index: String,
    /// The position in [`IndexState::records`]. The length of that list denotes the supremum.
    pub record: usize,
    /// Whether the lock covers the record.
    pub covers_record: bool,
    /// Whether the lock covers the gap before the record.
    pub covers_gap: bool,
    /// Whether it is an insert intention lock on that gap.
    pub is_insert_intention: bool,
}

/// States that one session waits for another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaitEdge {
    /// The blocked session.
    pub waiter: SessionId,
    /// A session that holds a conflicting lock or is ahead in the queue.
    pub blocker: SessionId,
    /// The object of the requested lock.
    pub object: String,
}

/// Returns the edges of a shortest cycle of waits that starts at `session`, or none if it is in no
/// cycle.
pub fn wait_cycle_through(waits: &[WaitEdge], session: SessionId) -> Vec<&WaitEdge> {
    let mut paths = VecDeque::from([(session, Vec::new())]);
    let mut reached = Vec::new();
    while let Some((end, path)) = paths.pop_front() {
        for edge in waits.iter().filter(|edge| edge.waiter == end) {
            let longer = [path.as_slice(), &[edge]].concat();
            if edge.blocker == session {
                return longer;
            }
            if !reached.contains(&edge.blocker) {
                reached.push(edge.blocker);
                paths.push_back((edge.blocker, longer));
            }
        }
    }
    Vec::new()
}
