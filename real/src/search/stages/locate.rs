//! Stage 4: finds the statement at which each race begins, by pausing a process after one statement
//! at a time.
//!
//! The order in which a finding first occurs may contain several races, and stale reads that do no
//! harm. This stage returns one order for each [race window](super::pauses) instead. A race window
//! is the stretch of statements, typically from a check to the write that relies on it, in which
//! pausing a process leads to the violation. When that order is [reproduced](super::reproduce), the
//! call stack at the start of the window gives the source line.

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
    /// The clearest counterexample of each race window (a stretch of statements in which a pause
    /// leads to a violation), followed by the counterexamples of all runs that this stage has made.
    /// The former are missing if the stage has ended early, either at a limit or at a violation
    /// without a finding, such as that of a stated property.
    pub(super) counterexamples: Vec<Counterexample>,
    /// The description of the limit that has ended the stage early, if any.
    pub(super) limit: Option<String>,
}

/// Finds where each race begins. Each run pauses one process after one of its statements while the
/// others run, and pauses that `search` has already tried are not repeated. The pauses after reads
/// come first. If those do not account for all the `unexplained` findings, the pauses after writes
/// are tried too.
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
