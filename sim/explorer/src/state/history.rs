//! Records the transaction history of the current path: the row versions that each transaction read
//! and wrote. `property::anomalies` checks it for Adya's dependency cycles.
//!
//! A version is identified by its row image (see [`rowlock_engine::trace`]), and the versions of a
//! row form a chain in write order. This yields three kinds of dependencies:
//!
//! * *ww*: a transaction replaced another transaction's version.
//! * *wr*: it read another transaction's version, or its scan saw a write that made a row start or
//!   stop matching the predicate.
//! * *rw*: it read a version that another transaction replaced, or its scan missed a write that
//!   made a row start or stop matching the predicate.
//!
//! The reads of a path cannot be derived from the state that it reaches, so the history is part of
//! the explored state. It is hashed canonically, with versions identified by writer and
//! transactions by session, so that commuting steps reach the same fingerprint.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::rc::Rc;

use rowlock_engine::discovery;
use rowlock_engine::trace::{
    ScanPredicate, ScanVisibility, TraceEvent, TracedScan, is_same_version,
};
use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Guarantee, Row};
use rustc_hash::FxHashMap;

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TransactionStatus {
    Open,
    /// Committed. If it wrote, this holds its position in the commit order of writing transactions.
    Committed(Option<u32>),
    RolledBack,
}

/// A transaction.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) conn: usize,
    /// The sequence number among the transactions of its session.
    pub(crate) number: u32,
    pub(crate) status: TransactionStatus,
    /// Maps each row version that the transaction has read to the number of the step that first
    /// read it. A version is identified by its index in `HistoryState::chains` and its index within
    /// that chain.
    pub(crate) reads: BTreeMap<(usize, usize), u32>,
    /// The further reads of the versions in `reads`, each with the number of its step. They add no
    /// dependency, so they are recorded only when a counterexample is explained, and not during a
    /// search.
    pub(crate) rereads: Vec<((usize, usize), u32)>,
    pub(crate) scans: Vec<Scan>,
}

/// A predicate read of a table.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) table: u32,
    pub(crate) condition: ScanPredicate,
    /// The number of writing commits that are visible to the scan.
    pub(crate) visible_commits: u32,
    /// The rows for which `visible_commits` does not apply, by their index in
    /// `HistoryState::chains`. `Some` has the number of commits that were visible when the scan
    /// rechecked the row. `None` means that `SKIP LOCKED` skipped it.
    pub(crate) overrides: BTreeMap<usize, Option<u32>>,
    pub(crate) sees_uncommitted: bool,
    pub(crate) event: u32,
}

/// The versions of a row, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct VersionChain {
    pub(crate) table: u32,
    /// An identifier of the row that is the same in every order of the steps, unlike the index of
    /// its chain.
    id: u128,
    pub(crate) versions: Vec<Version>,
}

/// A version of a row.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    /// The row image, or `None` if the row is deleted.
    pub(crate) row: Option<Row>,
    /// The writing transaction, or `None` for an initial version.
    pub(crate) writer: Option<usize>,
    /// Whether the version was rolled back after it had been read.
    pub(crate) undone: bool,
    pub(crate) event: u32,
}

/// The transactions of one run, with the row versions that they read and wrote.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryState {
    pub(crate) transactions: Vec<Transaction>,
    /// For each session, its open transaction and its number of transactions so far.
    sessions: Vec<(Option<usize>, u32)>,
    pub(crate) chains: Vec<VersionChain>,
    /// The server's commit number of each committed transaction that wrote something, in commit
    /// order.
    commit_numbers: Vec<u64>,
    events: u32,
}

/// The initial row versions that any path has encountered so far.
#[derive(Debug, Default)]
struct InitialVersions(FxHashMap<(u32, Row), Vec<Row>>);

impl InitialVersions {
    /// Returns a `VersionChain::id` for a row that existed before the run. Rows with equal contents
    /// are distinguished by the order in which the search first encountered them.
    fn chain_id(&mut self, table: u32, row: &Row) -> u128 {
        let equal = self.0.entry((table, Row::clone(row))).or_default();
        let nth = equal.iter().position(|other| is_same_version(other, row));
        let nth = nth.unwrap_or_else(|| {
            discovery::record();
            equal.push(Row::clone(row));
            equal.len() - 1
        });
        let mut digest = Digest::new(0x696e_6974);
        (table, row, nth).hash(&mut digest);
        digest.finish128()
    }
}

/// The data that is needed while the traced reads and writes of one step are added to a
/// `HistoryState`.
struct TraceContext<'a> {
    initial: &'a mut InitialVersions,
    /// The server session id of the first connection.
    base: u8,
    /// The rows that `SKIP LOCKED` has skipped in this step, as indexes into
    /// `HistoryState::chains`.
    skipped: Vec<usize>,
    /// Whether the history is recorded in order to explain a counterexample, instead of checking
    /// for anomalies.
    explains: bool,
}

/// The transactions of the run that is being explored, with their reads and writes. Earlier
/// versions are kept so that the search can backtrack.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The isolation anomalies to check for. If this is empty, the history is recorded only to
    /// explain a counterexample.
    pub(crate) guarantees: Vec<Guarantee>,
    state: Rc<HistoryState>,
    undo_stack: Vec<Rc<HistoryState>>,
    hash: u128,
    hashes: Vec<u128>,
    initial: InitialVersions,
    /// The numbers of the steps whose reads and writes form the most recently found dependency
    /// cycle.
    pub(crate) cycle_events: Vec<usize>,
}

impl History {
    pub(crate) fn new(guarantees: &[Guarantee]) -> History {
        History {
            guarantees: guarantees.to_vec(),
            ..History::default()
        }
    }

    pub(crate) fn state(&self) -> &HistoryState {
        &self.state
    }

    pub(crate) fn mark(&self) -> usize {
        self.undo_stack.len()
    }

    pub(crate) fn undo_to(&mut self, mark: usize) {
        if self.undo_stack.len() > mark {
            self.undo_stack.truncate(mark + 1);
            self.hashes.truncate(mark + 1);
            if let (Some(state), Some(hash)) = (self.undo_stack.pop(), self.hashes.pop()) {
                self.state = state;
                self.hash = hash;
            }
        }
    }

    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Returns whether the search has seen several initial rows with equal contents in one table.
    /// Such rows are numbered in the order in which they were first seen, so the hash of the
    /// history then depends on the order of exploration.
    pub(crate) fn is_order_dependent(&self) -> bool {
        self.initial.0.values().any(|equal| equal.len() > 1)
    }

    /// Adds the reads, writes, commits and rollbacks of one step to the history. `base` is the
    /// server's session id of the first connection. Returns whether a transaction ended.
    pub(crate) fn add(&mut self, traces: &[(SessionId, TraceEvent)], base: u8) -> bool {
        self.undo_stack.push(Rc::clone(&self.state));
        self.hashes.push(self.hash);
        let ended = self.append(traces, base);
        if !traces.is_empty() {
            self.hash = self.state.digest();
        }
        ended
    }

    /// Like [`add`](Self::add), for a history that is neither undone nor hashed. Each step of `add` copies the
    /// whole history, which takes gigabytes for a run of workers with ten thousand steps.
    pub(crate) fn append(&mut self, traces: &[(SessionId, TraceEvent)], base: u8) -> bool {
        let state = Rc::make_mut(&mut self.state);
        state.events += 1;
        let mut ended = false;
        let context = &mut TraceContext {
            initial: &mut self.initial,
            base,
            skipped: Vec::new(),
            explains: self.guarantees.is_empty(),
        };
        for (session, trace) in traces {
            ended |= state.add(usize::from(session.0 - base), trace.clone(), context);
        }
        ended
    }
}

impl HistoryState {
    fn session_mut(&mut self, conn: usize) -> &mut (Option<usize>, u32) {
        if self.sessions.len() <= conn {
            self.sessions.resize(conn + 1, (None, 0));
        }
        &mut self.sessions[conn]
    }

    fn open(&mut self, conn: usize) -> usize {
        let at = self.transactions.len();
        let (open, count) = self.session_mut(conn);
        if let Some(open) = *open {
            return open;
        }
        *open = Some(at);
        *count += 1;
        let number = *count;
        self.transactions.push(Transaction {
            conn,
            number,
            status: TransactionStatus::Open,
            reads: BTreeMap::new(),
            rereads: Vec::new(),
            scans: Vec::new(),
        });
        at
    }

    fn end(&mut self, conn: usize, status: TransactionStatus) -> bool {
        let Some(at) = self.session_mut(conn).0.take() else {
            return false;
        };
        self.transactions[at].status = status;
        true
    }

    fn add_scan(&mut self, conn: usize, search: TracedScan, context: &mut TraceContext<'_>) {
        let all = self.commit_numbers.len() as u32;
        let mut overrides = BTreeMap::new();
        if search.skips_locked {
            overrides.extend(context.skipped.iter().map(|chain| (*chain, None)));
        }
        for row in &search.rechecked {
            overrides.insert(self.find(search.table, row, context).0, Some(all));
        }
        let scan = Scan {
            table: search.table,
            condition: search.predicate,
            visible_commits: match search.visibility {
                ScanVisibility::UpTo(number) => {
                    self.commit_numbers.partition_point(|n| *n <= number) as u32
                }
                ScanVisibility::Committed | ScanVisibility::Uncommitted => all,
            },
            overrides,
            sees_uncommitted: search.visibility == ScanVisibility::Uncommitted,
            event: self.events - 1,
        };
        let at = self.open(conn);
        if scan.sees_uncommitted {
            self.read_uncommitted(at, &scan);
        }
        self.transactions[at].scans.push(scan);
    }

    /// Records a dirty read for each uncommitted version that changes the scan's result, including
    /// one that hides a row from it.
    fn read_uncommitted(&mut self, at: usize, scan: &Scan) {
        let learn = |version: &Version| scan.condition.evaluate(version.row.as_ref()?);
        for (number, chain) in self.chains.iter().enumerate() {
            if chain.table == scan.table
                && let Some(newest) = chain.versions.iter().rposition(|v| !v.undone)
                && learn(&chain.versions[newest])
                    != chain
                        .versions
                        .iter()
                        .rfind(|v| self.is_installed(v))
                        .and_then(learn)
            {
                let reads = &mut self.transactions[at].reads;
                reads.entry((number, newest)).or_insert(scan.event);
            }
        }
    }

    /// Adds one traced event of the connection `conn`, such as a read, a write or a commit, to the
    /// history. Returns whether a transaction ended.
    fn add(&mut self, conn: usize, trace: TraceEvent, context: &mut TraceContext<'_>) -> bool {
        let event = self.events - 1;
        match trace {
            TraceEvent::Scan(search) => self.add_scan(conn, search, context),
            TraceEvent::Read { table, row } => {
                let position = self.find(table, &row, context);
                let at = self.open(conn);
                let transaction = &mut self.transactions[at];
                if *transaction.reads.entry(position).or_insert(event) != event && context.explains
                {
                    transaction.rereads.push((position, event));
                }
            }
            TraceEvent::Skipped { table, row } => {
                let (chain, _) = self.find(table, &row, context);
                context.skipped.push(chain);
            }
            TraceEvent::Write { table, old, new } => {
                let at = self.open(conn);
                let version = Version {
                    row: new,
                    writer: Some(at),
                    undone: false,
                    event,
                };
                match old {
                    Some(old) => {
                        let (chain, _) = self.find(table, &old, context);
                        self.chains[chain].versions.push(version);
                    }
                    None => {
                        let number = self.transactions[at].number;
                        let name = |nth: u32| {
                            let mut digest = Digest::new(0x6368_6169);
                            (table, conn, number, nth).hash(&mut digest);
                            digest.finish128()
                        };
                        // Use the first free id, so that a rolled-back insert leaves no trace.
                        let is_free = |name: &u128| {
                            let mut chains = self.chains.iter();
                            !chains.any(|c| c.id == *name && !c.versions.is_empty())
                        };
                        let name = (1..).map(name).find(is_free);
                        self.chains.push(VersionChain {
                            table,
                            id: name.unwrap_or_default(),
                            versions: vec![version],
                        });
                    }
                }
            }
            TraceEvent::Undone {
                table,
                row,
                deleted: ended,
            } => {
                let (chain, at) = self.find(table, &row, context);
                let at = if ended {
                    let mut versions = self.chains[chain].versions.iter();
                    versions
                        .rposition(|v| v.row.is_none() && !v.undone)
                        .unwrap_or(usize::MAX)
                } else {
                    at
                };
                let mut transactions = self.transactions.iter();
                let is_read = transactions.any(|t| t.reads.contains_key(&(chain, at)));
                let versions = &mut self.chains[chain].versions;
                if at >= versions.len() {
                    return false;
                }
                if is_read || at + 1 < versions.len() {
                    versions[at].undone = true;
                } else {
                    versions.remove(at);
                }
            }
            TraceEvent::Committed(number) => {
                let order = number.map(|_| self.commit_numbers.len() as u32);
                self.commit_numbers.extend(number);
                return self.end(conn, TransactionStatus::Committed(order));
            }
            TraceEvent::RolledBack => return self.end(conn, TransactionStatus::RolledBack),
            TraceEvent::Prepared(prepared_id) => {
                self.session_mut(usize::from(prepared_id.0 - context.base))
                    .0 = self.session_mut(conn).0.take();
            }
            TraceEvent::ImplicitCommit
            | TraceEvent::Started(_)
            | TraceEvent::RunsAt(_)
            | TraceEvent::Routed(_)
            | TraceEvent::RandomDraw(_)
            | TraceEvent::Cascade(_)
            | TraceEvent::EnteredRoutine(_)
            | TraceEvent::LeftRoutine { .. }
            | TraceEvent::Deadlock(_)
            | TraceEvent::Untraced(_) => {}
        }
        false
    }

    /// Returns the position of a row version, as an index into `chains` and an index into that
    /// chain's versions. An unknown version must have existed before the run, and starts a new
    /// chain.
    fn find(&mut self, table: u32, row: &Row, context: &mut TraceContext<'_>) -> (usize, usize) {
        let is_match = |v: &Version| {
            v.row
                .as_ref()
                .is_some_and(|image| is_same_version(image, row))
        };
        for (at, chain) in self.chains.iter().enumerate().rev() {
            if chain.table == table
                && let Some(version) = chain.versions.iter().rposition(is_match)
            {
                return (at, version);
            }
        }
        self.chains.push(VersionChain {
            table,
            id: context.initial.chain_id(table, row),
            versions: vec![Version {
                row: Some(Row::clone(row)),
                writer: None,
                undone: false,
                event: 0,
            }],
        });
        (self.chains.len() - 1, 0)
    }

    /// Returns an identifier for a transaction that is the same in every order of the steps: its
    /// connection, and its number among the transactions of that connection.
    fn transaction_key(&self, at: Option<usize>) -> (usize, u32) {
        at.map_or((usize::MAX, 0), |at| {
            let transaction = &self.transactions[at];
            (transaction.conn, transaction.number)
        })
    }

    fn scan_digest(&self, scan: &Scan) -> u128 {
        let mut digest = Digest::new(0x6869_7333);
        (
            scan.table,
            scan.condition.id(),
            scan.visible_commits,
            scan.sees_uncommitted,
        )
            .hash(&mut digest);
        let overrides = scan
            .overrides
            .iter()
            .map(|(chain, seen)| (self.chains[*chain].id, *seen));
        overrides.collect::<BTreeSet<_>>().hash(&mut digest);
        if scan.sees_uncommitted {
            // The commit count does not capture which uncommitted versions the scan saw.
            let seen = |chain: &VersionChain| {
                let before = |v: &&Version| v.writer.is_some() && v.event < scan.event;
                let count = chain.versions.iter().filter(before).count();
                (chain.table == scan.table && count > 0).then_some((chain.id, count))
            };
            self.chains
                .iter()
                .filter_map(seen)
                .collect::<BTreeSet<_>>()
                .hash(&mut digest);
        }
        digest.finish128()
    }

    fn digest(&self) -> u128 {
        let mut sum = 0u128;
        for chain in self
            .chains
            .iter()
            .filter(|chain| !chain.versions.is_empty())
        {
            let mut digest = Digest::new(0x6869_7331);
            chain.id.hash(&mut digest);
            for version in &chain.versions {
                version.row.hash(&mut digest);
                (self.transaction_key(version.writer), version.undone).hash(&mut digest);
            }
            sum = sum.wrapping_add(digest.finish128());
        }
        for transaction in &self.transactions {
            let mut digest = Digest::new(0x6869_7332);
            (transaction.conn, transaction.number).hash(&mut digest);
            transaction.status.hash(&mut digest);
            let mut reads: Vec<(u128, usize)> = Vec::new();
            for (chain, version) in transaction.reads.keys() {
                reads.push((self.chains[*chain].id, *version));
            }
            reads.sort_unstable();
            reads.hash(&mut digest);
            let scans = transaction.scans.iter();
            let scans = scans.map(|scan| self.scan_digest(scan));
            scans.collect::<BTreeSet<_>>().hash(&mut digest);
            sum = sum.wrapping_add(digest.finish128());
        }
        sum
    }

    pub(crate) fn is_committed(&self, at: Option<usize>) -> bool {
        at.is_none_or(|at| {
            matches!(
                self.transactions[at].status,
                TransactionStatus::Committed(_)
            )
        })
    }

    /// Returns whether a version is committed and was not rolled back.
    pub(crate) fn is_installed(&self, version: &Version) -> bool {
        !version.undone && self.is_committed(version.writer)
    }
}
