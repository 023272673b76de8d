//! Lists the fingerprints of a search, so that a test can check that they do not depend on the order
//! in which histories, statements and monitor states were first seen.

use std::collections::BTreeSet;

use rustc_hash::FxHashSet;

use crate::reduction::reduce::Reducer;
use crate::state::global::GlobalState;
use crate::state::graph::PackedChoice;
use crate::state::hash::{digest_of, mix};

/// A depth-first walk over all states, without pruning any choice.
pub(super) struct Walk<'a> {
    pub(super) global: &'a mut GlobalState,
    pub(super) reducer: Option<&'a mut Reducer>,
    /// The salt from which the order of the choices is derived, if they are shuffled.
    pub(super) salt: Option<u64>,
    pub(super) states_max: usize,
    pub(super) visited: FxHashSet<u128>,
    /// The hashes collected so far: the fingerprint of each state, with and without reductions, and
    /// the hash of each step's footprint.
    pub(super) digests: BTreeSet<u128>,
}

impl Walk<'_> {
    /// Visits the current state and its successors. Returns `None` if there are too many.
    pub(super) fn visit(&mut self) -> Option<()> {
        let fingerprint = self.global.fingerprint();
        if !self.visited.insert(fingerprint) {
            return Some(());
        }
        (self.visited.len() <= self.states_max).then_some(())?;
        self.digests.insert(fingerprint);
        if let Some(reducer) = &mut self.reducer {
            match reducer.fingerprint(self.global) {
                Ok(reduced) => _ = self.digests.insert(reduced),
                Err(_) => reducer.restart(),
            }
        }
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        if let Some(salt) = self.salt {
            let bits = |choice| PackedChoice::from(choice).to_bits();
            choices.sort_by_key(|choice| mix(fingerprint as u64, bits(*choice), salt));
        }
        for choice in choices {
            let mark = self.global.mark();
            let applied = self.global.apply(choice);
            let footprint = self.global.take_footprint();
            let visited = applied.map_or(Some(()), |()| {
                self.digests.insert(digest_of(&footprint));
                self.visit()
            });
            self.global.undo_to(mark);
            visited?;
        }
        Some(())
    }
}
