//! Finds the [place](crate::search::live::plan::Place) of a step on the simulator.

use std::hash::BuildHasher;

use rowlock_model::Outcome;
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::{self, Verb};
use rustc_hash::FxBuildHasher;

use crate::runtime::{HostRequest, response_outcome};
use crate::search::live::plan::PlaceKind;
use crate::state::global::GlobalState;
use crate::state::trie::Action;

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
            let text = match action {
                ClientAction::Release(_, line) => line,
                action => action.effect_text()?,
            };
            let mut words = text.split_whitespace();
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
