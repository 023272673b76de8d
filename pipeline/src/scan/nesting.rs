//! Takes the races of inner functions out of a finished scan.
//!
//! A function may rely on a lock that its caller holds, so it is not raced alone if a request or another
//! call runs it. The test that shows this may come later, or run in another process, and the result must
//! not depend on that.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_reports::scan::{RaceReport, Reason, ScanReport};
use serde::Deserialize;

/// The functions of the application that one process has seen. A place is a file and a line.
#[derive(Debug, Deserialize)]
pub(super) struct Nesting {
    /// The place of each direct call by its endpoint, such as `call shop.stock.reserve`. A task, a command
    /// or a view has none, since production runs it alone.
    places: BTreeMap<String, Option<String>>,
    /// The places of the functions within which a request or another call has written.
    inner: BTreeSet<String>,
    /// The cause and the remedy with which the call of such a function is skipped.
    reason: (String, String),
}

/// Returns the reason to skip the call with this endpoint, if it is that of an inner function.
fn obstacle(nestings: &[Nesting], endpoint: &str) -> Option<Reason> {
    let places = nestings.iter().filter_map(|seen| seen.places.get(endpoint));
    let places: Vec<&String> = places.map(Option::as_ref).collect::<Option<_>>()?;
    let has_run_it = |seen: &&Nesting| places.iter().any(|place| seen.inner.contains(*place));
    let (cause, remedy) = nestings.iter().find(has_run_it)?.reason.clone();
    Some(Reason::Obstacle {
        cause,
        remedy: Some(remedy),
    })
}

/// Marks the calls of inner functions as skipped, and drops their other races.
pub(super) fn skip_inner_calls(nestings: &[Nesting], report: &mut ScanReport) {
    let mut skipped = Vec::new();
    for raced in std::mem::take(&mut report.races) {
        let mut routes = raced.race.routes.iter();
        match routes.find_map(|route| obstacle(nestings, route)) {
            None => report.races.push(raced),
            Some(reason) if raced.race.basis.is_repetition() => {
                skipped.push(RaceReport::skipped(raced.race, reason));
            }
            Some(_) => {}
        }
    }
    report.races.extend(skipped);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nesting(place: Option<Option<&str>>, inner: &[&str]) -> Nesting {
        let entry = |place: Option<&str>| ("call reserve".to_owned(), place.map(str::to_owned));
        Nesting {
            places: place.map(entry).into_iter().collect(),
            inner: inner.iter().map(|&place| place.to_owned()).collect(),
            reason: Default::default(),
        }
    }

    #[test]
    fn any_process_can_show_that_a_function_is_an_inner_one_or_a_task() {
        let mut nestings = vec![nesting(Some(Some("a.py:1")), &["a.py:9"])];
        assert_eq!(obstacle(&nestings, "call reserve"), None);
        nestings.push(nesting(None, &["a.py:1"]));
        assert!(obstacle(&nestings, "call reserve").is_some());
        assert_eq!(obstacle(&nestings, "POST /orders"), None);
        nestings.push(nesting(Some(None), &[]));
        assert_eq!(obstacle(&nestings, "call reserve"), None);
    }
}
