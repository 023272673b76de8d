//! Records which statements have observed state that the reductions assume to be unobservable.
//!
//! A server reports an observation at the point where a statement reads such state. It therefore
//! does not matter how the statement is spelled, or which view, default, trigger, routine or dynamic
//! SQL leads there, and code that never runs observes nothing. States that differ only in
//! unobserved details behave alike up to that point, so a search that merges them still reaches it,
//! and then starts again.

use std::sync::Arc;

use crate::discovery;

/// A part of the server's state that fingerprints or footprints omit until it is observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The identity of a session: its ID, its client name, or its temporary objects and channels.
    Sessions,
    /// Transaction IDs, tuple locations, or other numbers that the server assigns in order.
    Identifiers,
    /// What the other sessions are doing, such as the locks that they hold.
    Activity,
    /// What earlier statements have left in a session: row counts, the insert ID and warnings.
    Diagnostics,
}

/// The first observation of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// What was observed.
    pub observed: Observed,
    /// The SQL text of the request that observed it.
    pub sql: Arc<str>,
}

/// The observations of one server. They are not part of its state, and undo keeps them.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// One bit for each kind that has been observed.
    kinds: u8,
    /// The kinds that the running request was the first to observe.
    unattributed: Vec<Observed>,
    list: Arc<[Observation]>,
    is_loading: bool,
}

impl Observations {
    /// Declares whether the setup is running. Its statements run once, before any search, so their
    /// observations are ignored.
    pub fn set_loading(&mut self, is_loading: bool) {
        self.is_loading = is_loading;
    }

    /// Records an observation by the running request. Returns whether it is the first of its kind.
    pub fn record(&mut self, observed: Observed) -> bool {
        let is_new = !self.is_loading && !self.contains(observed);
        if is_new {
            self.kinds |= 1 << observed as u8;
            self.unattributed.push(observed);
            discovery::record();
        }
        is_new
    }

    /// Returns whether a statement has observed this kind of state.
    #[inline]
    pub fn contains(&self, observed: Observed) -> bool {
        self.kinds & 1 << observed as u8 != 0
    }

    /// Attributes the new observations, if any, to the request that has just run.
    #[inline]
    pub fn attribute(&mut self, sql: &Arc<str>) {
        if !self.unattributed.is_empty() {
            self.append(sql);
        }
    }

    #[cold]
    fn append(&mut self, sql: &Arc<str>) {
        let new = self.unattributed.drain(..).map(|observed| Observation {
            observed,
            sql: Arc::clone(sql),
        });
        self.list = self.list.iter().cloned().chain(new).collect();
    }

    /// Returns the observations in the order in which they were made.
    pub fn list(&self) -> Arc<[Observation]> {
        Arc::clone(&self.list)
    }
}
