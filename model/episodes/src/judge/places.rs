//! The *places* at which an episode can inject a fault. A place is a distinct statement or event
//! of a worker, regardless of its values.
//!
//! Nearly all steps of a worker are polls that find nothing, so a fault at a random step would
//! rarely hit a job. Instead, the episodes without a fault collect the *distinct* events and
//! statements, and a fault is aimed at one of those.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::{Place, PlaceKind};

/// The places that the episodes without a fault have reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Places {
    /// The distinct places, in the order in which they were first seen.
    all: Vec<Place>,
    /// The [lead-ins](LeadIns) of the workers that went on to finish a job. Each of them is in `all` too.
    lead_ins: BTreeSet<Place>,
}

impl Places {
    pub(crate) fn add(&mut self, place: Place) {
        if !self.all.contains(&place) {
            self.all.push(place);
        }
    }

    pub(crate) fn add_lead_in(&mut self, place: Place) {
        self.add(place);
        self.lead_ins.insert(place);
    }

    /// Returns the distinct places, in the order in which they were first seen.
    pub(crate) fn all(&self) -> &[Place] {
        &self.all
    }

    /// Returns the position of the first event among [all](Self::all) places. A handler ends with that event.
    pub(crate) fn first_event(&self) -> Option<usize> {
        self.all
            .iter()
            .position(|place| place.kind == PlaceKind::Event)
    }

    /// Returns whether a worker has waited between a statement with rows, such as a claim, and the end of a job.
    pub(crate) fn has_lead_ins(&self) -> bool {
        !self.lead_ins.is_empty()
    }

    pub(crate) fn is_lead_in(&self, place: Place) -> bool {
        self.lead_ins.contains(&place)
    }
}

/// Finds the *lead-ins* of an episode: the statements after which a worker may be waiting inside its handler.
///
/// Rowlock sees a handler only when it ends, so each earlier wait of its worker may belong to it. The lead-in
/// of a wait is the last statement before it that changes or returns rows. For example, a worker may claim a
/// job with `SELECT ... FOR UPDATE`, wait for a mail server, and write only after that.
#[derive(Debug, Default)]
pub(crate) struct LeadIns {
    /// For each worker, the statement that becomes a lead-in if the workers wait now.
    candidates: BTreeMap<usize, Place>,
    /// The lead-ins in the order of their waits, each with the index of its worker.
    found: Vec<(usize, Place)>,
}

impl LeadIns {
    /// Records that a worker has reached `place`.
    pub(crate) fn record(&mut self, worker: usize, place: Place) {
        if matches!(place.kind, PlaceKind::Write | PlaceKind::Read) {
            self.candidates.insert(worker, place);
        }
    }

    /// Records that time passes because the workers wait. The clock alone does not show this, since it
    /// also advances whenever a program or the server reads it.
    pub(crate) fn note_wait(&mut self) {
        self.found.extend(std::mem::take(&mut self.candidates));
    }

    /// Iterates over the lead-ins of a worker's waits so far.
    pub(crate) fn of(&self, worker: usize) -> impl Iterator<Item = Place> {
        let own = self.found.iter().filter(move |(owner, _)| *owner == worker);
        own.map(|(_, place)| *place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lead_in_is_the_last_statement_with_rows_before_a_wait() {
        use PlaceKind::{Other, Read, Write};
        let between_waits: [&[(usize, PlaceKind)]; 4] = [
            &[(0, Read), (0, Read), (0, Other), (1, Write)],
            &[(0, Write), (0, Read)],
            &[(0, Other)],
            &[(0, Write)],
        ];
        let mut lead_ins = LeadIns::default();
        let mut sites = 1..;
        for steps in between_waits {
            lead_ins.note_wait();
            for (&(worker, kind), site) in steps.iter().zip(&mut sites) {
                let place = Place {
                    program: 0,
                    site,
                    previous: None,
                    kind,
                };
                lead_ins.record(worker, place);
            }
        }
        let sites = lead_ins.of(0).map(|place| place.site);
        assert_eq!(Vec::from_iter(sites), [2, 6]);
    }
}
