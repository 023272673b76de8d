//! Finds the [place](crate::plan::Place) of a step.

use std::hash::BuildHasher;

use rowlock_model::schedule::Choice;
use rowlock_model::sql_text;
use rustc_hash::FxBuildHasher;

use super::state::Episode;
use rowlock_testbed::{PlaceKind, Role, StepKind};

/// Hashes the index of a program together with those of `words` that contain no digit. Words with
/// digits are mostly values and generated names, which differ between executions of the same code.
fn digest_of_names<'a>(program: usize, words: impl Iterator<Item = &'a str>) -> u64 {
    let names = words.filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    FxBuildHasher.hash_one((program, Vec::from_iter(names)))
}

impl Episode<'_> {
    /// Returns a digest of the program and of the text of the statement or the event that a step
    /// performs, if it performs one.
    pub(super) fn site(&self, choice: Choice) -> Option<u64> {
        let process = self.testbed.process_of(choice)?;
        let program = match self.run.roles[process] {
            Role::Worker { program, .. } => program,
            Role::Producer { .. } | Role::Other => usize::MAX - process,
        };
        match self.testbed.kind_of(choice) {
            StepKind::Request(_) => {
                let text = self.testbed.text_of(choice)?;
                let words = sql_text::words(&text.sql, self.testbed.dialect());
                Some(digest_of_names(program, words))
            }
            // Only the first and the last word are used, because the words between them usually
            // identify the job.
            StepKind::Report(text) | StepKind::Call(text) | StepKind::Release(text) => {
                let mut words = text.split_whitespace();
                let ends = [words.next(), words.next_back()];
                Some(digest_of_names(program, ends.into_iter().flatten()))
            }
            _ => None,
        }
    }

    /// Returns the connection of a step, if it is a request.
    pub(super) fn connection_of(&self, choice: Choice) -> Option<usize> {
        match self.testbed.kind_of(choice) {
            StepKind::Request(connection) => Some(connection),
            _ => None,
        }
    }

    /// Classifies a step that sends a statement or reports an event, if the testbed can
    /// [foresee](rowlock_testbed::Testbed::foresee) its effect.
    pub(super) fn place_kind(&mut self, choice: Choice, is_decided: bool) -> Option<PlaceKind> {
        match self.connection_of(choice) {
            Some(_) => self.testbed.foresee(choice, is_decided),
            None => Some(PlaceKind::Event),
        }
    }
}
