//! Takes the races of some calls out of a finished scan.
//!
//! A function may rely on a lock that its caller holds, so it is not raced alone if a request runs it.
//! The test of that request may come later, and the result must not depend on that.

use std::collections::BTreeSet;

use rowlock_reports::scan::{RaceReport, Reason, ScanReport};
use serde::Deserialize;

use super::ScanObserver;

/// Calls that should not have been raced.
#[derive(Debug, Deserialize)]
pub(super) struct Withdrawal {
    /// Their endpoints, such as `call shop.stock.reserve`.
    routes: BTreeSet<String>,
    /// The reason for which they count as skipped.
    cause: String,
    remedy: Option<String>,
}

impl Withdrawal {
    /// Marks the calls as skipped, drops their other races, and takes back the findings that only those had.
    pub(super) fn apply(self, report: &mut ScanReport, progress: &dyn ScanObserver) {
        let is_named = |own: &mut RaceReport| {
            let mut routes = own.race.routes.iter();
            routes.any(|route| self.routes.contains(route))
        };
        let withdrawn = Vec::from_iter(report.races.extract_if(.., is_named));
        let mut settled = BTreeSet::new();
        for own in &report.races {
            settled.extend(own.sightings.iter().map(|each| each.identity(&own.race)));
        }
        let reason = Reason::Obstacle {
            cause: self.cause,
            remedy: self.remedy,
        };
        for own in withdrawn {
            for sighting in &own.sightings {
                // One that the baseline accepts has no report, and was not announced.
                if sighting.report.is_some() && settled.insert(sighting.identity(&own.race)) {
                    progress.withdrawn(&own, sighting);
                }
            }
            if own.race.basis.is_repetition() {
                let skipped = RaceReport::skipped(own.race, reason.clone());
                report.races.push(skipped);
            }
        }
    }
}
