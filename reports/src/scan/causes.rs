//! Joins the findings at different lines that follow from one stale read.
//!
//! A view that loads a row may go on to update it, to insert a related row or to read another,
//! depending on its input. Each of these later statements is reported under its own rule and line,
//! but the view has only one defect.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rowlock_model::blame::BlameKind;

use super::findings::Finding;
use super::{Occurrence, Race};

/// Identifies a query whose result went stale in a race, together with the code that used it. The
/// source line of the query is not enough, because a getter serves many functions, and a generic
/// view serves many routes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Read<'a> {
    route: &'a str,
    table: &'a str,
    /// The file and the line of the query itself, and then those of the call that leads to the
    /// query in the function that relies on its result.
    lines: [(&'a str, u32); 2],
}

impl<'a> Read<'a> {
    /// Returns the first stale query of a violation, if one function of the project both makes the
    /// query and relies on its result. This excludes a query that a framework makes before the
    /// view, such as that for the current user, because unrelated code relies on such a query.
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

/// Returns the stale queries of all races of a finding. The set contains `None` if a race has a
/// stale query that [`Read::of`] cannot identify.
fn reads<'a>(finding: &Finding<'a>) -> BTreeSet<Option<Read<'a>>> {
    finding
        .occurrences()
        .filter(|(_, found)| !found.blame.is_empty())
        .map(|(race, found)| Read::of(&race.race, found))
        .collect()
}

/// Merges the findings that have the same cause. `findings` has one for each rule and source line.
/// A finding is merged into another if all of its stale queries are also among those of the other.
///
/// One common query is not enough, since a chain of such findings could connect unrelated races.
/// The merged finding is shown at the line with the most stale queries. On a tie,
/// `check-then-insert` is preferred, because that rule is reported at the common query itself. A
/// definite violation is never merged into a finding that only needs review, nor an error into a
/// note.
pub(super) fn join(mut findings: Vec<Finding<'_>>) -> Vec<Finding<'_>> {
    let is_violation = |finding: &Finding<'_>| finding.occurrence.assessment().kind.is_violation();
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
            .filter(|(_, other)| other.level() == finding.level())
            .find(|(all, other)| is_known && other.line().is_some() && own.is_subset(all));
        match wider {
            Some((_, shown)) => shown.others.extend(finding.occurrences()),
            None => joined.push((own, finding)),
        }
    }
    joined.into_iter().map(|(_, finding)| finding).collect()
}
