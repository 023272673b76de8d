//! The known differences between a simulator and its server that can hide a violation.
//!
//! Each simulator lists its differences as data, from which `docs/reference/compatibility.md` is
//! generated. As with an [observation](crate::observation), it reports one at the point where a
//! statement meets the condition, so the spelling of the statement does not matter and code that
//! never runs reports nothing. The explorer turns the reports into notes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::discovery;
use crate::omission::{Omission, Restriction};

/// A behavior of a real server that its simulator does not reproduce. Differences compare by name.
#[derive(Debug)]
pub struct KnownDifference {
    /// Its name in the documentation, which is unique.
    pub name: &'static str,
    /// What the server and the simulator do, in Markdown.
    pub description: &'static str,
    /// When a statement gets the note, as a clause that can follow "if".
    pub condition: &'static str,
    /// The note, without its subject, which may be one statement or several.
    pub note: &'static str,
    /// Whether it can also cause a violation that the server does not have. A violation then gets the note too.
    pub can_cause_false_alarm: bool,
}

impl PartialEq for KnownDifference {
    fn eq(&self, other: &KnownDifference) -> bool {
        self.name == other.name
    }
}

impl Eq for KnownDifference {}

impl PartialOrd for KnownDifference {
    fn partial_cmp(&self, other: &KnownDifference) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for KnownDifference {
    fn cmp(&self, other: &KnownDifference) -> Ordering {
        self.name.cmp(other.name)
    }
}

/// A known difference that applies to the executed statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedDifference {
    /// The difference.
    pub difference: &'static KnownDifference,
    /// The SQL text of each request that met the condition, in ascending order. `None` stands for
    /// the setup.
    pub requests: Vec<Option<Arc<str>>>,
}

/// The objects, such as tables, on which a request's condition depends. `None` means that it holds
/// whatever the other statements do.
type Objects = BTreeSet<Option<u64>>;

/// The conditions that the statements on one server have met. They are not part of its state, and
/// undo keeps them.
#[derive(Clone, Debug, Default)]
pub struct Differences {
    met: BTreeMap<&'static KnownDifference, BTreeMap<Option<Arc<str>>, Objects>>,
    causes: BTreeSet<(u64, &'static KnownDifference)>,
    omissions: BTreeSet<Omission>,
    request: Option<Arc<str>>,
    is_loading: bool,
    runs_property: bool,
}

impl Differences {
    /// Declares whether the setup is running. Its statements are ignored.
    pub fn set_loading(&mut self, is_loading: bool) {
        self.is_loading = is_loading;
    }

    /// Declares whether the query of a property is running. It is ignored.
    pub fn set_runs_property(&mut self, runs_property: bool) {
        self.runs_property = runs_property;
    }

    /// Attributes the following calls to the request with this text.
    #[inline]
    pub fn begin_request(&mut self, sql: &Arc<str>) {
        if self.is_recording() {
            self.request = Some(Arc::clone(sql));
        }
    }

    /// Returns the text of the latest request of a process that has begun or resumed.
    pub fn request(&self) -> Option<&Arc<str>> {
        self.request.as_ref()
    }

    /// Returns whether the running request belongs to a process.
    #[inline]
    pub fn is_recording(&self) -> bool {
        !self.is_loading && !self.runs_property
    }

    /// Records that the running request meets the condition of `difference`.
    pub fn record(&mut self, difference: &'static KnownDifference) {
        if self.is_recording() {
            self.insert(difference, self.request.clone(), None);
        }
    }

    /// Like [`record`](Self::record), for a difference that stays in effect if the setup meets it.
    pub fn record_including_setup(&mut self, difference: &'static KnownDifference) {
        if self.is_loading {
            self.insert(difference, None, None);
        } else {
            self.record(difference);
        }
    }

    /// Records that the running request meets the condition of `difference`, provided that some
    /// request [records a cause](Self::record_cause) on the same object, in any run.
    pub fn record_if_caused(&mut self, difference: &'static KnownDifference, object: u64) {
        if self.is_recording() && !self.contains(difference, Some(object)) {
            self.insert(difference, self.request.clone(), Some(object));
        }
    }

    /// Records the other half of a condition. See [`record_if_caused`](Self::record_if_caused).
    pub fn record_cause(&mut self, difference: &'static KnownDifference, object: u64) {
        if self.is_recording() && self.causes.insert((object, difference)) {
            discovery::record();
        }
    }

    /// Returns whether the running request has been recorded for `difference`, with this object or
    /// with none. An expensive condition need not be tested again.
    pub fn contains(&self, difference: &'static KnownDifference, object: Option<u64>) -> bool {
        let objects = self
            .met
            .get(difference)
            .and_then(|requests| requests.get(&self.request));
        objects.is_some_and(|objects| objects.contains(&object))
    }

    fn insert(
        &mut self,
        difference: &'static KnownDifference,
        request: Option<Arc<str>>,
        object: Option<u64>,
    ) {
        let requests = self.met.entry(difference).or_default();
        if requests.entry(request).or_default().insert(object) {
            discovery::record();
        }
    }

    /// Records that the simulator has left out some behavior of the running request or property.
    pub fn record_omission(&mut self, restriction: Restriction) {
        let omission = Omission {
            restriction,
            request: self.request.clone(),
        };
        if !self.is_loading && self.omissions.insert(omission) {
            discovery::record();
        }
    }

    /// Returns the recorded omissions.
    pub fn omissions(&self) -> Vec<Omission> {
        Vec::from_iter(self.omissions.iter().cloned())
    }

    /// Returns the differences whose conditions have been met, ordered by name.
    pub fn applied(&self) -> Vec<AppliedDifference> {
        let applied = self.met.iter().map(|(&difference, requests)| {
            let is_caused = |object: &Option<u64>| {
                object.is_none_or(|object| self.causes.contains(&(object, difference)))
            };
            let requests = requests
                .iter()
                .filter(|(_, objects)| objects.iter().any(is_caused));
            AppliedDifference {
                difference,
                requests: requests.map(|(sql, _)| sql.clone()).collect(),
            }
        });
        applied.filter(|each| !each.requests.is_empty()).collect()
    }
}
