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
pub struct Condition {
    /// Conditions with the same name say the same of every row.
    name: u128,
    learn: Rc<dyn Fn(&Row) -> Learned>,
}

/// `None` of a row that a search does not ask for. Otherwise the values that it looks at in ways that the row
/// alone does not decide: columns that it joins by, or gives to a function.
pub type Learned = Option<Vec<Value>>;

impl Condition {
    /// A condition that `shown` describes completely.
    pub fn new(shown: &str, learn: impl Fn(&Row) -> Learned + 'static) -> Condition {
        Condition {
            name: xxhash_rust::xxh3::xxh3_128(shown.as_bytes()),
            learn: Rc::new(learn),
        }
    }

    /// The same for a part of the table, which `shown` describes completely.
    #[must_use]
    pub fn within(self, shown: &str, part: impl Fn(&Row) -> bool + 'static) -> Condition {
        Condition::new(&format!("{self:?} {shown}"), move |row| {
            part(row).then(|| self.learn(row))?
        })
    }

    /// What it is known by.
    pub fn name(&self) -> u128 {
        self.name
    }

    /// What is learned of a row. A search depends on the changes of a row that change this.
    pub fn learn(&self, row: &Row) -> Learned {
        (self.learn)(row)
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Condition({:032x})", self.name)
    }
}

/// What a search for rows sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sees {
    /// Commits up to this number.
    Upto(u64),
    /// All that is committed now.
    Committed,
    /// Also what is not committed.
    Everything,
}

/// A search for the rows of a table; told when it has ended, or as far as it has come.
#[derive(Clone, Debug)]
pub struct Search {
    /// The table, by the engine's number.
    pub table: u32,
    /// What it asks for.
    pub condition: Condition,
    /// What it sees.
    pub sees: Sees,
    /// It passes over what others have locked: the rows of the [`Trace::Skipped`] before it.
    pub skips: bool,
    /// It has found a row.
    pub finds: bool,
    /// Rows, each by one of its images, of which it has seen the newest version, whatever it sees of others.
    pub rechecked: Vec<Row>,
}

/// One thing that a session did, or that befell it.
#[derive(Clone, Debug)]
pub enum Trace {
    /// It has searched.
    Search(Search),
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
        ended: bool,
    },
    /// Its transaction is committed; the number of the commit, if it wrote something.
    Committed(Option<u64>),
    /// Its statement has committed what was open, and is no part of that: `BEGIN` and DDL on MySQL.
    Implicit,
    /// Its transaction is rolled back.
    RolledBack,
    /// Its transaction is prepared, and goes on under this number, which is that of no session.
    Prepared(SessionId),
    /// Its request has begun later than it was sent: microseconds since 1970.
    Began(i64),
    /// A pooler has given it a server connection, by its place from 0.
    Routed(u8),
    /// It draws random values, after so many others.
    Draws(u64),
    /// Rows were changed in a way that is not traced.
    Lost(&'static str),
}

/// What a request was given that it would not be given each time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chance {
    /// See [`Trace::Routed`].
    pub backend: Option<u8>,
    /// See [`Trace::Draws`].
    pub drawn: Option<u64>,
}

/// How much somebody wants to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// Nothing.
    #[default]
    Nothing,
    /// What becomes of requests and transactions; searches, reads and writes may be left out.
    Transactions,
    /// Everything.
    Rows,
}

/// Collects what sessions do. Off, it costs one branch.
#[derive(Clone, Debug, Default)]
pub struct Tracer {
    detail: Detail,
    list: Vec<(SessionId, Trace)>,
}

impl Tracer {
    /// Starts with nothing collected.
    pub fn begin(&mut self, detail: Detail) {
        self.detail = detail;
        self.list.clear();
    }

    /// Stops, and gives what was collected.
    pub fn end(&mut self) -> Vec<(SessionId, Trace)> {
        self.detail = Detail::Nothing;
        std::mem::take(&mut self.list)
    }

    /// How much is collected.
    pub fn detail(&self) -> Detail {
        self.detail
    }

    /// Whether searches, reads and writes are to be collected.
    #[inline]
    pub fn wants_rows(&self) -> bool {
        self.detail == Detail::Rows
    }

    /// Adds something.
    #[inline]
    pub fn push(&mut self, session: SessionId, trace: Trace) {
        if self.detail != Detail::Nothing {
            self.list.push((session, trace));
        }
    }
}

/// Whether two images are the same version.
pub fn is_same(a: &Row, b: &Row) -> bool {
    Arc::ptr_eq(a, b)
}
