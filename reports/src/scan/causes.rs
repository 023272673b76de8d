//! Joins the findings at different lines that follow from one stale read.
//!
//! A view that loads a row may go on to update it, to insert a related row or to read another, depending on
//! its input. Each of these acts has its own rule and line, but the view has one defect.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rowlock_model::blame::BlameKind;

use super::findings::Finding;
use super::{Occurrence, Race};

/// One use of a query as a check. The line of the query is not enough to identify it, because a getter
/// serves many functions, and a generic view serves many routes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Read<'a> {
    route: &'a str,
    table: &'a str,
    /// The file and the line of the query, and of its call in the function that both checks and acts.
    lines: [(&'a str, u32); 2],
}

impl<'a> Read<'a> {
    /// Returns the first check of an occurrence, if a function of the project both makes it and acts on it.
    /// That excludes a query that a framework makes before the view, on which unrelated code relies.
    fn of(race: &'a Race, occurrence: &'a Occurrence) -> Option<Read<'a>> {
        let pair = occurrence.blame.first()?;
        let is_stale = !matches!(pair.kind, BlameKind::Interrupted | BlameKind::Deadlock);
        let route = match &race.routes[..] {
            [only] => only,
            routes => routes.get(occurrence.checker?)?,
        };
        let frames = [pair.check.place.as_ref()?, pair.check.caller.as_ref()?];
        (is_stale && occurrence.site.line().is_some()).then_some(Read {
            route,
            table: pair.check.table.as_deref()?,
            lines: frames.map(|frame| (frame.path.as_str(), frame.line)),
        })
    }
}

/// Returns the reads of a finding's races. `None` stands for any check that is not a [`Read`].
fn reads<'a>(finding: &Finding<'a>) -> BTreeSet<Option<Read<'a>>> {
    finding
        .occurrences()
        .filter(|(_, found)| !found.blame.is_empty())
        .map(|(race, found)| Read::of(&race.race, found))
        .collect()
}

/// Takes one finding for each rule and line, and joins each to another that has all of its reads.
///
/// One common read is not enough, since a chain of such findings could connect unrelated races. The line with
/// the most reads is shown, and among equals that of `check-then-insert`, which is the common check itself.
/// A violation is never hidden behind a finding for review.
pub(super) fn join(mut findings: Vec<Finding<'_>>) -> Vec<Finding<'_>> {
    let is_violation = |finding: &Finding<'_>| finding.occurrence.finding.kind.is_violation();
    findings.sort_by_cached_key(|finding| {
        (
            !is_violation(finding),
            Reverse(reads(finding).len()),
            finding.rule(),
        )
    });
    let mut joined: Vec<(BTreeSet<_>, Finding<'_>)> = Vec::new();
    for finding in findings {
        let own = reads(&finding);
        let is_known = finding.line().is_some() && !own.contains(&None);
        let wider = joined
            .iter_mut()
            .find(|(all, other)| is_known && other.line().is_some() && own.is_subset(all));
        match wider {
            Some((_, shown)) => shown.others.extend(finding.occurrences()),
            None => joined.push((own, finding)),
        }
    }
    joined.into_iter().map(|(_, finding)| finding).collect()
}
