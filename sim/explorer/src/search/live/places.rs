//! The *places* at which the live mode can inject a fault. A place is a distinct statement or event
//! of a worker, regardless of its values.
//!
//! Nearly all steps of a worker are polls that find nothing, so a fault at a random step would
//! rarely hit a job. Instead, the episodes without a fault collect the *distinct* events and
//! statements, and a fault is aimed at one of those.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use rowlock_model::Outcome;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::{self, Verb};
use rustc_hash::FxBuildHasher;

use crate::runtime::{HostRequest, response_outcome};
use crate::state::global::GlobalState;
use crate::state::trie::Action;

/// What a worker does at a [`Place`], a point in its code at which a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum PlaceKind {
    /// A worker reports an event or calls a service.
    Event,
    /// A statement changes rows, or commits such changes.
    Write,
    /// A statement returns rows.
    Read,
    /// Any other statement.
    Other,
}

/// A point in a worker's code at which a fault can be injected. It is a statement or a reported
/// event, regardless of the values in it and of the instance that performs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Place {
    /// The index of the program among the process specifications.
    pub(super) program: usize,
    /// A hash that identifies the program and the text of the statement or event, without variable
    /// parts such as numbers. It is computed by [`site`].
    pub(super) site: u64,
    /// The digest of the statement that the same transaction has executed last, if there is one. It
    /// distinguishes statements with the same text, such as the `COMMIT` of two different
    /// transactions. A request that only prepares a statement does not count.
    pub(super) previous: Option<u64>,
    pub(super) kind: PlaceKind,
}

impl Place {
    /// Returns whether the step is an event or a write. A worker that reaches such a step is
    /// claiming, handling or finishing a job, and not just polling.
    pub(super) fn is_work(self) -> bool {
        matches!(self.kind, PlaceKind::Event | PlaceKind::Write)
    }
}

/// The places that the episodes without a fault have reached.
#[derive(Clone, Debug, Default)]
pub(super) struct Places {
    /// The distinct places, in the order in which they were first seen.
    all: Vec<Place>,
    /// The [lead-ins](LeadIns) of the workers that went on to finish a job. Each of them is in `all` too.
    lead_ins: BTreeSet<Place>,
}

impl Places {
    pub(super) fn add(&mut self, place: Place) {
        if !self.all.contains(&place) {
            self.all.push(place);
        }
    }

    pub(super) fn add_lead_in(&mut self, place: Place) {
        self.add(place);
        self.lead_ins.insert(place);
    }

    /// Returns the distinct places, in the order in which they were first seen.
    pub(super) fn all(&self) -> &[Place] {
        &self.all
    }

    /// Returns the position of the first event among [all](Self::all) places. A handler ends with that event.
    pub(super) fn first_event(&self) -> Option<usize> {
        self.all
            .iter()
            .position(|place| place.kind == PlaceKind::Event)
    }

    /// Returns whether a worker has waited between a statement with rows, such as a claim, and the end of a job.
    pub(super) fn has_lead_ins(&self) -> bool {
        !self.lead_ins.is_empty()
    }

    pub(super) fn is_lead_in(&self, place: Place) -> bool {
        self.lead_ins.contains(&place)
    }
}

/// Finds the *lead-ins* of an episode: the statements after which a worker may be waiting inside its handler.
///
/// Rowlock sees a handler only when it ends, so each earlier wait of its worker may belong to it. The lead-in
/// of a wait is the last statement before it that changes or returns rows. For example, a worker may claim a
/// job with `SELECT ... FOR UPDATE`, wait for a mail server, and write only after that.
#[derive(Debug, Default)]
pub(super) struct LeadIns {
    /// For each worker, the statement that becomes a lead-in if the workers wait now.
    candidates: BTreeMap<usize, Place>,
    /// The lead-ins in the order of their waits, each with the index of its worker.
    found: Vec<(usize, Place)>,
}

impl LeadIns {
    /// Records that a worker has reached `place`.
    pub(super) fn record(&mut self, worker: usize, place: Place) {
        if matches!(place.kind, PlaceKind::Write | PlaceKind::Read) {
            self.candidates.insert(worker, place);
        }
    }

    /// Records that time passes because the workers wait. The clock alone does not show this, since it
    /// also advances whenever a program or the server reads it.
    pub(super) fn note_wait(&mut self) {
        self.found.extend(std::mem::take(&mut self.candidates));
    }

    /// Iterates over the lead-ins of a worker's waits so far.
    pub(super) fn of(&self, worker: usize) -> impl Iterator<Item = Place> {
        let own = self.found.iter().filter(move |(owner, _)| *owner == worker);
        own.map(|(_, place)| *place)
    }
}

/// Hashes the index of a program together with those of `words` that contain no digit. Words with
/// digits are mostly values and generated names, which differ between executions of the same code.
fn digest_of_names<'a>(program: usize, words: impl Iterator<Item = &'a str>) -> u64 {
    let names = words.filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    FxBuildHasher.hash_one((program, Vec::from_iter(names)))
}

/// Returns a digest of the program and of the text of the statement or the event that a step
/// performs, if it performs one.
pub(super) fn site(global: &GlobalState, choice: Choice) -> Option<u64> {
    let (program, ..) = global.request_site(choice)?;
    match global.action_of(choice)? {
        Action::Run(..) => {
            let statement = request(global, choice)?.statement()?;
            let words = sql_text::words(&statement.sql, global.db.dialect());
            Some(digest_of_names(program, words))
        }
        // Only the first and the last word are used, because the words between them usually
        // identify the job.
        Action::Local(action) => {
            let mut words = action.effect_text()?.split_whitespace();
            let ends = [words.next(), words.next_back()];
            Some(digest_of_names(program, ends.into_iter().flatten()))
        }
        _ => None,
    }
}

/// Returns the request of a program that a step performs, if it performs one.
pub(super) fn request(global: &GlobalState, choice: Choice) -> Option<&HostRequest> {
    let (program, node, request) = global.request_site(choice)?;
    let node = global.tries[program].node(node);
    Some(node.host_request(node.find(request)?.0))
}

/// Classifies a step that sends a statement or reports an event. To see whether a statement changes
/// or returns rows, it is executed and then undone.
pub(super) fn kind(global: &mut GlobalState, choice: Choice) -> PlaceKind {
    if !matches!(global.action_of(choice), Some(Action::Run(..))) {
        return PlaceKind::Event;
    }
    let commits = global.write_count();
    let outcome = global.preview(choice).as_ref().map(response_outcome);
    match outcome {
        _ if global.write_count() > commits => PlaceKind::Write,
        Some(Outcome::Done(r)) if Verb::of_tag(&r.tag).is_write() && r.affected > 0 => {
            PlaceKind::Write
        }
        Some(Outcome::Done(result)) if !result.rows.is_empty() => PlaceKind::Read,
        _ => PlaceKind::Other,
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
