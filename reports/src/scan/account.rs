//! Counts the requests and calls that a scan has raced, skipped or cut short. Every format takes its
//! counts from here.
//!
//! A user thinks in requests and direct calls, and not in races. So each distinct request or call is
//! represented by one race against a copy of itself, and all other races count as *additional*.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::{cut, skip};
use super::{RaceReport, Reason, ScanReport};
use crate::layout::pluralize;

/// The unit in which the summary counts a race: as a request, a direct call or an additional race.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Request,
    Call,
    Additional,
}

/// Some races of a scan, each with the unit in which it is counted.
#[derive(Clone, Debug, Default)]
pub(super) struct Account<'a>(Vec<(&'a RaceReport, Unit)>);

impl<'a> Account<'a> {
    /// Returns all races of a scan. Of several races of similar requests against their copies, the
    /// one that has come furthest represents those requests. A race whose request may have been
    /// refused comes last, so that it does not hide the skipped race of a request that succeeds.
    pub(super) fn of(scan: &'a ScanReport) -> Account<'a> {
        let mut entries = Vec::from_iter(scan.races.iter().map(|race| (race, Unit::Additional)));
        entries
            .sort_by_key(|(race, _)| (race.uncommitted, skip(race).is_some(), cut(race).is_some()));
        let mut represented = BTreeSet::new();
        for (RaceReport { race, .. }, unit) in &mut entries {
            let is_copy = race.routes.len() == 1 && race.basis.is_repetition();
            if is_copy && represented.insert(race.identity) {
                *unit = if race.basis.has_call() {
                    Unit::Call
                } else {
                    Unit::Request
                };
            }
        }
        Account(entries)
    }

    pub(super) fn races(&self) -> impl Iterator<Item = &'a RaceReport> {
        self.0.iter().map(|(race, _)| *race)
    }

    /// Returns the races for which `reason` returns a reason, such as the skipped ones for [`skip`].
    pub(super) fn with(&self, reason: fn(&RaceReport) -> Option<&Reason>) -> Account<'a> {
        let entries = self.0.iter().filter(|(race, _)| reason(race).is_some());
        Account(entries.copied().collect())
    }

    /// Divides the races by the result of `reason`, and leaves out those that have none.
    pub(super) fn by(
        &self,
        reason: fn(&RaceReport) -> Option<&Reason>,
    ) -> BTreeMap<&'a Reason, Account<'a>> {
        let mut groups: BTreeMap<_, Account<'a>> = BTreeMap::new();
        for &(race, unit) in &self.0 {
            if let Some(reason) = reason(race) {
                groups.entry(reason).or_default().0.push((race, unit));
            }
        }
        groups
    }

    pub(super) fn count(&self, unit: Unit) -> usize {
        self.0.iter().filter(|(_, other)| *other == unit).count()
    }

    /// Counts the races in words, as in `1 request and 3 additional races`. The result is empty if
    /// there are none.
    pub(super) fn words(&self) -> String {
        let nouns = [
            (Unit::Request, "request"),
            (Unit::Call, "direct call"),
            (Unit::Additional, "additional race"),
        ];
        let present = nouns.into_iter().filter(|(unit, _)| self.count(*unit) > 0);
        let parts =
            Vec::from_iter(present.map(|(unit, noun)| pluralize(self.count(unit) as u64, noun)));
        match &parts[..] {
            [first, second, third] => format!("{first}, {second} and {third}"),
            parts => parts.join(" and "),
        }
    }
}
