//! The *places* at which the live mode can inject a fault. A place is a distinct statement or event
//! of a worker, regardless of its values.
//!
//! Nearly all steps of a worker are polls that find nothing, so a fault at a random step would
//! rarely hit a job. Instead, the episodes without a fault collect the *distinct* events and
//! statements, and a fault is aimed at one of those.

use std::hash::BuildHasher;

use rowlock_model::Outcome;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::{self, Verb};
use rustc_hash::FxBuildHasher;

use crate::runtime::response_outcome;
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
    /// The digest of the previous statement in the same transaction, if there is one. It
    /// distinguishes statements with the same text, such as the `COMMIT` of two different
    /// transactions.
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

/// Hashes the index of a program together with those of `words` that contain no digit. Words with
/// digits are mostly values and generated names, which differ between executions of the same code.
fn digest_of_names<'a>(program: usize, words: impl Iterator<Item = &'a str>) -> u64 {
    let names = words.filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    FxBuildHasher.hash_one((program, Vec::from_iter(names)))
}

/// Returns a digest of the program and of the text of the statement or the event that a step
/// performs, if it performs one.
pub(super) fn site(global: &GlobalState, choice: Choice) -> Option<u64> {
    let (program, node, request) = global.request_site(choice)?;
    match global.action_of(choice)? {
        Action::Run(..) => {
            let node = global.tries[program].node(node);
            let statement = node.host_request(node.find(request)?.0).statement()?;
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
