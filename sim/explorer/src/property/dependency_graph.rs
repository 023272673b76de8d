//! Who depends on whom: the transactions of a path, the versions of rows that they read and wrote, and
//! Adya's cycles among those that are committed.
//!
//! A version is known by its image (see [`rowlock_engine::trace`]); the versions of a row form a chain in the
//! order in which they were written. From that follow the dependencies:
//!
//! * *ww*: a transaction replaced the version of another one;
//! * *wr*: it read the version of another one, or its search saw that a row of another one passes its
//!   condition, or does not any more;
//! * *rw*: it read a version that another one replaced, or its search did not see that a row of another
//!   one passes its condition, or does not any more.
//!
//! What a path has read is not a function of the state that it leads to, so it is part of the explored
//! state, written down so that steps that commute lead to the same: versions by writer, transactions by
//! session.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::hash::Hash;
use std::rc::Rc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{Guarantee, Row};
use rustc_hash::FxHashMap;

use super::adya::Anomaly;
use crate::state::global::{GlobalState, PathAbort};
use rowlock_engine::trace::{
    ScanPredicate, ScanVisibility, TraceEvent, TracedScan, is_same_version,
};
use rowlock_engine::world::Digest;

/// How a transaction stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TransactionStatus {
    Open,
    /// Committed; if it wrote, after so many others that wrote.
    Committed(Option<u32>),
    RolledBack,
}

/// A transaction.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) conn: usize,
    /// Of those of its session.
    pub(crate) number: u32,
    pub(crate) status: TransactionStatus,
    /// Chain and version, with the event.
    pub(crate) reads: BTreeMap<(usize, usize), u32>,
    pub(crate) scans: Vec<Scan>,
}

/// A search for rows.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) table: u32,
    pub(crate) condition: ScanPredicate,
    /// How many of the commits that wrote something it sees.
    pub(crate) visible_commits: u32,
    /// Chains of which it sees so many commits instead, or nothing: it has passed over them.
    pub(crate) overrides: BTreeMap<usize, Option<u32>>,
    pub(crate) sees_uncommitted: bool,
    pub(crate) event: u32,
}

/// The versions of a row, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct VersionChain {
    pub(crate) table: u32,
    /// What it is known by, however the path got here.
    id: u128,
    pub(crate) versions: Vec<Version>,
}

/// A version of a row.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    /// `None`: the row is deleted.
    pub(crate) row: Option<Row>,
    /// The transaction; `None` if it was there before.
    pub(crate) writer: Option<usize>,
    /// It was taken back after somebody had read it.
    pub(crate) undone: bool,
    pub(crate) event: u32,
}

/// What was read and written on a path.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryState {
    pub(crate) transactions: Vec<Transaction>,
    /// Of each session, its open transaction, and how many there were.
    sessions: Vec<(Option<usize>, u32)>,
    pub(crate) chains: Vec<VersionChain>,
    /// The numbers of commits that wrote something.
    commit_numbers: Vec<u64>,
    events: u32,
}

/// The versions that were there before anybody began, as far as any path has met them.
#[derive(Debug, Default)]
struct InitialVersions(FxHashMap<(u32, Row), Vec<Row>>);

impl InitialVersions {
    /// What the chain of such a version is known by. Equal rows are numbered as they are met.
    fn chain_id(&mut self, table: u32, row: &Row) -> u128 {
        let equal = self.0.entry((table, Row::clone(row))).or_default();
        let nth = equal.iter().position(|other| is_same_version(other, row));
        let nth = nth.unwrap_or_else(|| {
            equal.push(Row::clone(row));
            equal.len() - 1
        });
        let mut digest = Digest::new(0x696e_6974);
        (table, row, nth).hash(&mut digest);
        digest.finish128()
    }
}

/// What is needed while the traces of one step are taken over.
struct TraceContext<'a> {
    initial: &'a mut InitialVersions,
    /// The number of the session of the first line.
    base: u8,
    /// The chains that were passed over.
    skipped: Vec<usize>,
}

/// What is known of the present path.
#[derive(Debug, Default)]
pub(crate) struct History {
    guarantees: Vec<Guarantee>,
    state: Rc<HistoryState>,
    undo_stack: Vec<Rc<HistoryState>>,
    hash: u128,
    hashes: Vec<u128>,
    initial: InitialVersions,
    /// The events of the cycle that was found last.
    pub(crate) cycle_events: Vec<usize>,
}

impl History {
    pub(crate) fn new(guarantees: &[Guarantee]) -> History {
        History {
            guarantees: guarantees.to_vec(),
            ..History::default()
        }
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

    /// How many numbers were given out that the hash depends on.
    pub(crate) fn assigned_id_count(&self) -> usize {
        self.initial.0.values().map(Vec::len).sum()
    }

    /// Takes over what a step did; whether a transaction is over.
    fn add(&mut self, traces: &[(SessionId, TraceEvent)], base: u8) -> bool {
        self.undo_stack.push(Rc::clone(&self.state));
        self.hashes.push(self.hash);
        let state = Rc::make_mut(&mut self.state);
        state.events += 1;
        if traces.is_empty() {
            return false;
        }
        let mut ended = false;
        let context = &mut TraceContext {
            initial: &mut self.initial,
            base,
            skipped: Vec::new(),
        };
        for (session, trace) in traces {
            ended |= state.add(usize::from(session.0 - base), trace.clone(), context);
        }
        self.hash = state.digest();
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

    /// A version that is not committed is read by a search from which it hides its row.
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

    /// Whether a transaction is over now.
    fn add(&mut self, conn: usize, trace: TraceEvent, context: &mut TraceContext<'_>) -> bool {
        let event = self.events - 1;
        match trace {
            TraceEvent::Scan(search) => self.add_scan(conn, search, context),
            TraceEvent::Read { table, row } => {
                let place = self.find(table, &row, context);
                let at = self.open(conn);
                let reads = &mut self.transactions[at].reads;
                reads.entry(place).or_insert(event);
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
                        // The first that is free: what was taken back leaves no trace.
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
                let at = match ended {
                    true => {
                        let mut versions = self.chains[chain].versions.iter();
                        versions
                            .rposition(|v| v.row.is_none() && !v.undone)
                            .unwrap_or(usize::MAX)
                    }
                    false => at,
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
            TraceEvent::Prepared(seat) => {
                self.session_mut(usize::from(seat.0 - context.base)).0 =
                    self.session_mut(conn).0.take();
            }
            TraceEvent::ImplicitCommit
            | TraceEvent::Began(_)
            | TraceEvent::Routed(_)
            | TraceEvent::RandomDraw(_)
            | TraceEvent::Untraced(_) => {}
        }
        false
    }

    /// The chain and the version that an image belongs to; a chain of its own if it is new.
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

    /// What a transaction is known by, however the path got here.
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
            scan.condition.name(),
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
            // No commit says what it has seen.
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

    /// Whether a version is one that counts in the end.
    pub(crate) fn is_installed(&self, version: &Version) -> bool {
        !version.undone && self.is_committed(version.writer)
    }
}

impl GlobalState {
    /// After a step: takes over what it read and wrote, and looks for what is wrong if a transaction
    /// is over.
    pub(crate) fn extend_history(&mut self) -> Result<(), PathAbort> {
        let Some(history) = &mut self.history else {
            return Ok(());
        };
        let lost = self.traces.iter().find_map(|(_, trace)| match trace {
            TraceEvent::Untraced(what) => Some(*what),
            _ => None,
        });
        if let Some(what) = lost.or(self.db.tracer().is_none().then_some("this database")) {
            return Err(PathAbort::unsupported(format!("anomalies of {what}")));
        }
        if !history.add(&self.traces, self.first_session) {
            return Ok(());
        }
        let Some(anomaly) = history.state.find_anomaly(&history.guarantees) else {
            return Ok(());
        };
        let mut events: Vec<usize> = Vec::new();
        for edge in &anomaly.edges {
            events.extend([edge.events.0 as usize, edge.events.1 as usize]);
        }
        events.sort_unstable();
        events.dedup();
        history.cycle_events = events;
        let state = Rc::clone(&history.state);
        let detail = self.describe_cycle(&state, &anomaly);
        Err(PathAbort::Violation {
            property: anomaly.guarantee.name().to_owned(),
            detail,
        })
    }

    /// A cycle for a person: who, by which statements, depends on whom.
    fn describe_cycle(&self, state: &HistoryState, anomaly: &Anomaly) -> String {
        let mut counts: BTreeMap<usize, u32> = BTreeMap::new();
        for transaction in &state.transactions {
            let count = counts.entry(transaction.conn).or_default();
            *count = (*count).max(transaction.number);
        }
        let name = |at: usize| {
            let transaction = &state.transactions[at];
            let name = self.session_name(transaction.conn);
            match counts.get(&transaction.conn) {
                Some(1) | None => name.to_string(),
                Some(_) => format!("transaction {} of {name}", transaction.number),
            }
        };
        let mut text = String::new();
        for edge in &anomaly.edges {
            if !text.is_empty() {
                text.push_str("; ");
            }
            let _ = write!(
                text,
                "{} (event {}) {} {} (event {})",
                name(edge.from),
                edge.events.0 + 1,
                edge.kind.text(),
                name(edge.to),
                edge.events.1 + 1
            );
        }
        text
    }
}
