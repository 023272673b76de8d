//! What statements read and write, row version by row version, for who wants to know which
//! transactions depend on which.
//!
//! Engines tell it while they work, if they are asked to. A version is known by its image: the
//! allocation that holds its values. Whoever follows a trace keeps the images, so none is used twice.

use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{Row, Value};

/// What a search learns of each row of one table, with everything else in its conditions bound.
#[derive(Clone)]
pub struct ScanPredicate {
    /// Conditions with the same name say the same of every row.
    name: u128,
    evaluate: Rc<dyn Fn(&Row) -> PredicateResult>,
}

/// `None` of a row that a search does not ask for. Otherwise the values that it looks at in ways that the row
/// alone does not decide: columns that it joins by, or gives to a function.
pub type PredicateResult = Option<Vec<Value>>;

impl ScanPredicate {
    /// A condition that `shown` describes completely.
    pub fn new(
        description: &str,
        evaluate: impl Fn(&Row) -> PredicateResult + 'static,
    ) -> ScanPredicate {
        ScanPredicate {
            name: xxhash_rust::xxh3::xxh3_128(description.as_bytes()),
            evaluate: Rc::new(evaluate),
        }
    }

    /// The same for a part of the table, which `shown` describes completely.
    #[must_use]
    pub fn restrict(
        self,
        description: &str,
        part: impl Fn(&Row) -> bool + 'static,
    ) -> ScanPredicate {
        ScanPredicate::new(&format!("{self:?} {description}"), move |row| {
            part(row).then(|| self.evaluate(row))?
        })
    }

    /// What it is known by.
    pub fn name(&self) -> u128 {
        self.name
    }

    /// What is learned of a row. A search depends on the changes of a row that change this.
    pub fn evaluate(&self, row: &Row) -> PredicateResult {
        (self.evaluate)(row)
    }
}

impl fmt::Debug for ScanPredicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Condition({:032x})", self.name)
    }
}

/// What a search for rows sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanVisibility {
    /// Commits up to this number.
    UpTo(u64),
    /// All that is committed now.
    Committed,
    /// Also what is not committed.
    Uncommitted,
}

/// A search for the rows of a table; told when it has ended, or as far as it has come.
#[derive(Clone, Debug)]
pub struct TracedScan {
    /// The table, by the engine's number.
    pub table: u32,
    /// What it asks for.
    pub predicate: ScanPredicate,
    /// What it sees.
    pub visibility: ScanVisibility,
    /// It passes over what others have locked: the rows of the [`Trace::Skipped`] before it.
    pub skips_locked: bool,
    /// It has found a row.
    pub found_row: bool,
    /// Rows, each by one of its images, of which it has seen the newest version, whatever it sees of others.
    pub rechecked: Vec<Row>,
}

/// One thing that a session did, or that befell it.
#[derive(Clone, Debug)]
pub enum TraceEvent {
    /// It has searched.
    Scan(TracedScan),
    /// It has read a version of a row.
    Read {
        /// The table.
        table: u32,
        /// The image.
        row: Row,
    },
    /// It has passed over a row that somebody has locked (`SKIP LOCKED`).
    Skipped {
        /// The table.
        table: u32,
        /// One of its images.
        row: Row,
    },
    /// It has made, replaced or ended a row.
    Write {
        /// The table.
        table: u32,
        /// The version that was there.
        old: Option<Row>,
        /// The version that is there now.
        new: Option<Row>,
    },
    /// A write is taken back: of this new version, or of the end of this old one. Behind a rollback it need be
    /// told only where others can read what is not committed.
    Undone {
        /// The table.
        table: u32,
        /// The image of the version.
        row: Row,
        /// The version was ended, not made.
        deleted: bool,
    },
    /// Its transaction is committed; the number of the commit, if it wrote something.
    Committed(Option<u64>),
    /// Its statement has committed what was open, and is no part of that: `BEGIN` and DDL on MySQL.
    ImplicitCommit,
    /// Its transaction is rolled back.
    RolledBack,
    /// Its transaction is prepared, and goes on under this number, which is that of no session.
    Prepared(SessionId),
    /// Its request has begun later than it was sent: microseconds since 1970.
    Began(i64),
    /// A pooler has given it a server connection, by its place from 0.
    Routed(u8),
    /// It draws random values, after so many others.
    RandomDraw(u64),
    /// Rows were changed in a way that is not traced.
    Untraced(&'static str),
}

/// What a request was given that it would not be given each time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolatileInputs {
    /// See [`Trace::Routed`].
    pub backend: Option<u8>,
    /// See [`Trace::Draws`].
    pub drawn: Option<u64>,
}

/// How much somebody wants to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceLevel {
    /// Nothing.
    #[default]
    Off,
    /// What becomes of requests and transactions; searches, reads and writes may be left out.
    Transactions,
    /// Everything.
    Rows,
}

/// Collects what sessions do. Off, it costs one branch.
#[derive(Clone, Debug, Default)]
pub struct Tracer {
    detail: TraceLevel,
    events: Vec<(SessionId, TraceEvent)>,
}

impl Tracer {
    /// Starts with nothing collected.
    pub fn begin(&mut self, detail: TraceLevel) {
        self.detail = detail;
        self.events.clear();
    }

    /// Stops, and gives what was collected.
    pub fn end(&mut self) -> Vec<(SessionId, TraceEvent)> {
        self.detail = TraceLevel::Off;
        std::mem::take(&mut self.events)
    }

    /// How much is collected.
    pub fn detail(&self) -> TraceLevel {
        self.detail
    }

    /// Whether searches, reads and writes are to be collected.
    #[inline]
    pub fn traces_rows(&self) -> bool {
        self.detail == TraceLevel::Rows
    }

    /// Adds something.
    #[inline]
    pub fn push(&mut self, session: SessionId, trace: TraceEvent) {
        if self.detail != TraceLevel::Off {
            self.events.push((session, trace));
        }
    }
}

/// Whether two images are the same version.
pub fn is_same_version(a: &Row, b: &Row) -> bool {
    Arc::ptr_eq(a, b)
}
