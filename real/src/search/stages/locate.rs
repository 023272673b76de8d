//! Stage 4: finds the statement at which each race begins, by pausing a process after one statement at a time.
//!
//! The order in which a finding first occurs may contain several races, and stale reads that do no harm.
//! This stage returns one order for each [race window](super::pauses) instead. When that order is
//! [reproduced](super::reproduce), the call stack at the start of its window gives the source line.

use rowlock_model::finding::Finding;
use rowlock_oracle::windows::Symptoms;

use super::counterexample::Counterexample;
use super::findings::windows_explain;
use super::search::Search;
use super::serial::SerialRuns;
use crate::halt::Halt;
use crate::search::run::{Prefix, Runner};

/// The result of [`locate`].
pub(super) struct Located {
    /// The best counterexample of each race window, followed by those of all pauses. The windows are missing
    /// if a limit, or a violation without a finding, has stopped the pauses.
    pub(super) counterexamples: Vec<Counterexample>,
    /// The description of that limit.
    pub(super) limit: Option<String>,
}

/// Runs the pauses that `search` has not had yet. It pauses after writes too if the pauses after reads do
/// not explain all `unexplained` findings.
pub(super) fn locate(
    runner: &mut dyn Runner,
    serial: &mut SerialRuns,
    search: &mut Search<'_>,
    unexplained: &[&Finding],
) -> Result<Located, Halt> {
    let mut counterexamples: Vec<Counterexample> = Vec::new();
    let mut limit = None;
    while limit.is_none() && counterexamples.iter().all(|c| c.finding().is_some()) {
        let mut windows = search.pauses.windows();
        let is_explained = |finding: &&Finding| windows_explain(&windows, Some(finding));
        let tries_writes = !unexplained.iter().all(is_explained);
        let after_read = search.pauses.next_order(false);
        let Some(prefix) = after_read.or_else(|| search.pauses.next_order(tries_writes)) else {
            windows.sort_by_key(|window| window.symptoms.as_ref().map(Symptoms::rank));
            counterexamples.splice(..0, windows);
            break;
        };
        match search.run(runner, serial, Prefix::Exact(&prefix)) {
            Err(Halt::Limit(reason)) => limit = Some(reason),
            found => counterexamples.extend(found?),
        }
    }
    Ok(Located {
        counterexamples,
        limit,
    })
}
