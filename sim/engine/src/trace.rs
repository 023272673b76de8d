//! Traces the row versions that statements read and write, so that dependencies between
//! transactions can be computed.
//!
//! Engines emit trace events on request. A version is identified by its image, the allocation that
//! holds its values. Consumers keep the images alive, so no address is reused.

use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::inspection::{LockEntry, ServerState};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Row, Value};

/// The predicate of a scan as a function of the rows of one table, with all other inputs bound.
#[derive(Clone)]
pub struct ScanPredicate {
    /// Identifies the predicate. Predicates with the same ID give the same result for every row.
    id: u128,
    evaluate: Rc<dyn Fn(&Row) -> PredicateResult>,
    explain: Option<Rc<Explain>>,
}

type Explain = dyn Fn(&Row) -> Explanation;

/// Why a scan accepts or rejects a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// What the scan does with the row.
    pub reason: Reason,
    /// Whether the scan belongs to a correlated subquery in an expression, and so tests the rows of another
    /// scan. That is not so for a `LATERAL` subquery, which supplies rows.
    pub is_correlated: bool,
    /// Whether the condition that rejects the row was evaluated with the results that a stored function or
    /// `clock_timestamp()` has returned during the scan. [`ScanPredicate::evaluate`] does not use those.
    pub needs_calls: bool,
    /// The conditions that restrict a column to certain values.
    pub equalities: Vec<Equality>,
}

impl Explanation {
    /// Returns whether this explanation is consistent with the result of [`ScanPredicate::evaluate`] for its row.
    pub fn agrees_with(&self, result: &PredicateResult) -> bool {
        self.needs_calls || self.reason.is_match() == result.is_some()
    }
}

/// A condition that restricts a column to values which do not depend on the row, such as `id = $1` or `id IN (1, 2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Equality {
    /// The position of the column in the stored row.
    pub column: usize,
    /// Whether the values come from another row or from a subquery.
    pub is_joined: bool,
    /// Whether the explained row has one of the values.
    pub is_true: bool,
}

impl Equality {
    /// Returns the column that a comparison restricts to certain values, if it does. The operands and the operator
    /// are as in a [`FailedTest`].
    pub fn column_of((left, operator, right): &(Term, String, Option<Term>)) -> Option<usize> {
        let column = match (left, right.as_ref()?) {
            (Term::Column(column, _), Term::List(_)) => column,
            (Term::Column(column, _), Term::Value(_, read))
            | (Term::Value(_, read), Term::Column(column, _))
                if read.is_empty() =>
            {
                column
            }
            _ => return None,
        };
        ["=", "IN"].contains(&operator.as_str()).then_some(*column)
    }
}

/// What a scan does with a row. A column is given by its position in the stored row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The row satisfies all conditions.
    Passes,
    /// No condition rejects the row, but some depend on more than the row. They read these columns.
    Undecided(Vec<usize>),
    /// A condition rejects the row.
    Rejected {
        /// The part of that condition which is not true, or one for each alternative of an `OR`.
        parts: Vec<FailedTest>,
        /// Whether the condition compares the row with another one, or with the result of a subquery.
        /// Such a condition is given only if no other one rejects the row.
        is_joined: bool,
    },
    /// No condition rejects the row, but it does not precede the last row within a `LIMIT`.
    CutOff,
    /// No condition rejects the row, but a [restriction](ScanPredicate::restrict) does.
    Unreached,
}

impl Reason {
    /// Returns whether a row with this reason may be a part of the scan's result.
    fn is_match(&self) -> bool {
        matches!(self, Reason::Passes | Reason::Undecided(_))
    }
}

/// A part of a condition that is false or NULL for a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedTest {
    /// Whether it is NULL.
    pub is_null: bool,
    /// The left operand, or the whole test if there is no `operator`.
    pub left: Term,
    /// The operator as SQL writes it, such as `<=` or `IS NULL`.
    pub operator: Option<String>,
    /// The right operand, if the operator has one.
    pub right: Option<Term>,
}

/// An evaluated operand of a [`FailedTest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Term {
    /// The value of an expression, with the positions of the columns of the row that it reads.
    Value(Value, Vec<usize>),
    /// The column at this position, with its value.
    Column(usize, Value),
    /// The items of a list, or the first column of the result of a subquery.
    List(Vec<Value>),
}

/// The result of applying a scan predicate to a row. It is `None` if the row does not match.
/// Otherwise it holds the values whose effect the row alone does not determine: join columns and
/// function arguments.
pub type PredicateResult = Option<Vec<Value>>;

impl ScanPredicate {
    /// Creates a predicate. `description` must identify it completely.
    pub fn new(
        description: &str,
        evaluate: impl Fn(&Row) -> PredicateResult + 'static,
    ) -> ScanPredicate {
        ScanPredicate {
            id: xxhash_rust::xxh3::xxh3_128(description.as_bytes()),
            evaluate: Rc::new(evaluate),
            explain: None,
        }
    }

    /// Adds the function behind [`explain`](Self::explain).
    #[must_use]
    pub fn explained_by(
        mut self,
        explain: impl Fn(&Row) -> Explanation + 'static,
    ) -> ScanPredicate {
        self.explain = Some(Rc::new(explain));
        self
    }

    /// Restricts the predicate to the rows that satisfy `filter`. `description` must identify
    /// `filter` completely.
    #[must_use]
    pub fn restrict(
        self,
        description: &str,
        filter: impl Fn(&Row) -> bool + 'static,
    ) -> ScanPredicate {
        // The ID feeds state fingerprints, so it must not depend on the `Debug` output.
        let description = format!("Condition({:032x}) {description}", self.id);
        let filter = Rc::new(filter);
        let explain = self
            .explain
            .clone()
            .map(|explain| (explain, Rc::clone(&filter)));
        let restricted = ScanPredicate::new(&description, move |row| {
            filter(row).then(|| self.evaluate(row))?
        });
        let Some((explain, filter)) = explain else {
            return restricted;
        };
        // The range of an index follows from the conditions, so a condition is the better reason.
        restricted.explained_by(move |row| {
            let mut explanation = explain(row);
            if explanation.reason.is_match() && !filter(row) {
                explanation.reason = Reason::Unreached;
            }
            explanation
        })
    }

    /// Returns why the scan accepts or rejects a row, or `None` if the predicate does not stand for
    /// conditions in SQL.
    pub fn explain(&self, row: &Row) -> Option<Explanation> {
        self.explain.as_ref().map(|explain| explain(row))
    }

    /// Returns the hash that identifies the predicate.
    pub fn id(&self) -> u128 {
        self.id
    }

    /// Applies the predicate to a row. A scan depends on exactly those changes to a row that alter
    /// this result.
    pub fn evaluate(&self, row: &Row) -> PredicateResult {
        (self.evaluate)(row)
    }
}

impl fmt::Debug for ScanPredicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScanPredicate({:032x})", self.id)
    }
}

/// The row versions that are visible to a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanVisibility {
    /// Versions committed up to this commit number.
    UpTo(u64),
    /// All currently committed versions.
    Committed,
    /// All versions, including uncommitted ones.
    Uncommitted,
}

/// A scan of a table, traced when it ends or up to the point that it has reached.
#[derive(Clone, Debug)]
pub struct TracedScan {
    /// The engine's ID of the table.
    pub table: u32,
    /// The scan predicate.
    pub predicate: ScanPredicate,
    /// The versions that are visible to the scan.
    pub visibility: ScanVisibility,
    /// Whether the scan skips locked rows. The preceding [`TraceEvent::Skipped`] events list them.
    pub skips_locked: bool,
    /// Whether the scan found a row.
    pub found_row: bool,
    /// The rows whose latest version the scan read regardless of its visibility rule, each
    /// identified by one of its images.
    pub rechecked: Vec<Row>,
}

/// An action of a session, or an event that affected it.
#[derive(Clone, Debug)]
pub enum TraceEvent {
    /// The session scanned a table.
    Scan(TracedScan),
    /// The session read a row version.
    Read {
        /// The ID of the table.
        table: u32,
        /// The image of the version.
        row: Row,
    },
    /// The session skipped a row locked by another session (`SKIP LOCKED`).
    Skipped {
        /// The ID of the table.
        table: u32,
        /// One of the row's images.
        row: Row,
    },
    /// The session inserted, updated or deleted a row.
    Write {
        /// The ID of the table.
        table: u32,
        /// The previous version, or `None` for an insert.
        old: Option<Row>,
        /// The new version, or `None` for a delete.
        new: Option<Row>,
    },
    /// The action of a foreign key is about to change a row.
    Cascade(Cascade),
    /// A write was undone: either the creation of a new version or the deletion of an old one.
    /// After a rollback, this event is required only if other sessions can read uncommitted data.
    Undone {
        /// The ID of the table.
        table: u32,
        /// The image of the version.
        row: Row,
        /// Whether the undone write deleted the version rather than created it.
        deleted: bool,
    },
    /// The transaction committed. Holds the commit number if the transaction wrote anything.
    Committed(Option<u64>),
    /// The statement implicitly committed the open transaction and is not part of it, like `BEGIN`
    /// and DDL in MySQL.
    ImplicitCommit,
    /// The transaction was rolled back.
    RolledBack,
    /// The transaction was prepared and continues under this ID, which belongs to no session.
    Prepared(SessionId),
    /// The request started later than it was sent, at this time in microseconds since 1970.
    Started(i64),
    /// The session runs a query or a write at this isolation level.
    RunsAt(Isolation),
    /// The pooler assigned the server connection with this zero-based index.
    Routed(u8),
    /// The session drew random values. Holds the number of earlier draws.
    RandomDraw(u64),
    /// The server found a cycle of waits in this state, and breaks it within the same step.
    Deadlock(Rc<ServerState>),
    /// Rows were changed by an operation that is not traced.
    Untraced(&'static str),
    /// A statement inside a stored function began. The session's events belong to that statement
    /// until the matching [`LeftRoutine`](Self::LeftRoutine), which follows in the same step. A call
    /// that is resumed after a wait enters its earlier statements again.
    EnteredRoutine(Arc<RoutineStatement>),
    /// The innermost statement that the session had [entered](Self::EnteredRoutine) stopped running.
    LeftRoutine {
        /// Whether the statement finished. Otherwise it failed, is blocked or was paused.
        is_complete: bool,
    },
}

/// An SQL statement in the body of a stored function or procedure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutineStatement {
    /// The bytes of `body` that hold the statement. For dynamic SQL, they hold the expression that
    /// yields its text.
    pub span: Range<usize>,
    /// If `span` has only a name, as in `EXECUTE query`, the bytes of `body` that hold the nearest
    /// earlier definition of that name.
    pub definition: Option<Range<usize>>,
    /// The schema of the function.
    pub schema: Arc<str>,
    /// The name of the function.
    pub name: Arc<str>,
    /// The source text of the function's body, without its quotes.
    pub body: Arc<str>,
}

/// A row to which the action of a foreign key applies.
#[derive(Clone, Debug)]
pub struct Cascade {
    /// The ID of the row's table.
    pub table: u32,
    /// The image of its current version.
    pub row: Row,
    /// Whether the action deletes the row, as opposed to updating it.
    pub deletes: bool,
    /// The name of the referenced table.
    pub parent: Arc<str>,
}

/// The inputs of a request that can vary between runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolatileInputs {
    /// The assigned server connection. See [`TraceEvent::Routed`].
    pub backend: Option<u8>,
    /// The number of random values drawn earlier. See [`TraceEvent::RandomDraw`].
    pub drawn: Option<u64>,
}

/// The level of detail of a trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceLevel {
    /// Tracing is off.
    #[default]
    Off,
    /// The outcomes of requests and transactions. Scans and reads may be omitted. Writes may be omitted only
    /// by a server without a wire protocol, because the episodes rely on them.
    Transactions,
    /// All events, including scans, reads and writes.
    Rows,
}

/// Collects the trace events of sessions. When tracing is off, it costs one branch per event.
#[derive(Clone, Debug, Default)]
pub struct Tracer {
    level: TraceLevel,
    events: Vec<(SessionId, TraceEvent)>,
    /// The locks that existed when transactions ended, if they are being recorded.
    locks: Option<Vec<LockEntry>>,
    has_shared_access: bool,
    writes: u64,
}

impl Tracer {
    /// Clears the collected events and starts tracing.
    pub fn begin(&mut self, level: TraceLevel) {
        self.level = level;
        self.events.clear();
        self.has_shared_access = false;
    }

    /// Stops tracing and returns the collected events.
    pub fn end(&mut self) -> Vec<(SessionId, TraceEvent)> {
        self.level = TraceLevel::Off;
        std::mem::take(&mut self.events)
    }

    /// Returns the current level of detail.
    pub fn level(&self) -> TraceLevel {
        self.level
    }

    /// Returns whether scans, reads and writes are being traced.
    #[inline]
    pub fn traces_rows(&self) -> bool {
        self.level == TraceLevel::Rows
    }

    /// Records an event if tracing is on.
    #[inline]
    pub fn push(&mut self, session: SessionId, event: TraceEvent) {
        self.writes += u64::from(matches!(event, TraceEvent::Committed(Some(_))));
        if self.level != TraceLevel::Off {
            self.events.push((session, event));
        }
    }

    /// Records the isolation level of the statement that a session runs, if rows are being traced.
    #[inline]
    pub fn push_level(&mut self, session: SessionId, level: Isolation) {
        if self.traces_rows() {
            self.push(session, TraceEvent::RunsAt(level));
        }
    }

    /// Records a statement that matched a row but left it unchanged, on a server for which that
    /// is no write.
    pub fn record_equal_write(&mut self) {
        self.writes += 1;
    }

    /// Returns the number of commits that wrote something, plus the number of calls to
    /// [`record_equal_write`](Self::record_equal_write). It grows also while tracing is off, and is
    /// not affected by undo.
    pub fn write_count(&self) -> u64 {
        self.writes
    }

    /// Copies the [`write_count`](Self::write_count) of `server`, and adds the [shared
    /// access](Self::has_shared_access) of its last trace to the current trace. A tracer that stands
    /// for that of a server, as a pooler's does, cannot derive either of them from the events.
    pub(crate) fn copy_summary(&mut self, server: &Tracer) {
        self.writes = server.writes;
        self.has_shared_access |= server.has_shared_access;
    }

    /// Records that a session requested, released or examined a lock, or used a sequence or a
    /// cursor. Every other statement on a user table requests a lock on it.
    #[inline]
    pub fn record_shared_access(&mut self) {
        self.has_shared_access |= self.level != TraceLevel::Off;
    }

    /// Returns whether [`record_shared_access`](Self::record_shared_access) was called during the
    /// last trace.
    pub fn has_shared_access(&self) -> bool {
        self.has_shared_access
    }

    /// Starts recording the locks of all sessions just before each commit. This reveals the locks of
    /// a statement that commits by itself, which are gone when it returns.
    pub fn begin_locks(&mut self) {
        self.locks = Some(Vec::new());
    }

    /// Stops recording locks and returns them. A lock may be listed more than once.
    pub fn end_locks(&mut self) -> Vec<LockEntry> {
        self.locks.take().unwrap_or_default()
    }

    /// Returns whether locks are being recorded.
    #[inline]
    pub fn traces_locks(&self) -> bool {
        self.locks.is_some()
    }

    /// Records locks if [`traces_locks`](Self::traces_locks) is true.
    pub fn push_locks(&mut self, locks: Vec<LockEntry>) {
        if let Some(recorded) = &mut self.locks {
            recorded.extend(locks);
        }
    }
}

/// Returns whether two images are the same row version.
pub fn is_same_version(a: &Row, b: &Row) -> bool {
    Arc::ptr_eq(a, b)
}
