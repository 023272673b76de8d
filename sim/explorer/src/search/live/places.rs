//! The places at which faults fall.
//!
//! Nearly all steps of a worker are polls that find nothing, so a fault at a random step would rarely
//! hit a job. Instead, the episodes without a fault collect the *distinct* events and statements,
//! and a fault is aimed at one of those.

use std::hash::BuildHasher;

use rowlock_model::Outcome;
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::{self, Verb};
use rustc_hash::FxBuildHasher;

use crate::runtime::response_outcome;
use crate::state::global::GlobalState;
use crate::state::trie::Action;

/// The kind of step at a [`Place`].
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

/// An event or a statement, whatever its values and whichever instance performs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Place {
    /// See [`site`].
    pub(super) site: u64,
    /// The site of the previous statement in the transaction, which tells one `COMMIT` from another.
    pub(super) previous: Option<u64>,
    pub(super) kind: PlaceKind,
}

impl Place {
    pub(super) fn digest(self) -> u64 {
        FxBuildHasher.hash_one(self)
    }

    /// Returns whether a worker that gets here is taking, doing or finishing some work.
    pub(super) fn is_work(self) -> bool {
        matches!(self.kind, PlaceKind::Event | PlaceKind::Write)
    }
}

/// Hashes the words that contain no digit. The others are mostly values and generated names.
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
        // The rest of the line names the job, by a number or otherwise.
        Action::Local(ClientAction::Report(line) | ClientAction::Call(line)) => {
            let mut words = line.split_whitespace();
            let ends = [words.next(), words.next_back()];
            Some(digest_of_names(program, ends.into_iter().flatten()))
        }
        _ => None,
    }
}

/// Returns the kind of the place of a step that has a [`site`]. A statement is run and undone.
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
