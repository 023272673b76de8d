//! Groups the sightings of a scan into findings, and ranks them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rowlock_model::call_stack::StackFrame;
use rowlock_model::verdict::Violation;

use super::{Coverage, FindingKind, Group, Race, RaceReport, ScanReport, Sighting};
use crate::location::decisive_frame;
use crate::status::Status;

impl Race {
    /// Returns its routes as one phrase.
    pub(super) fn name(&self) -> String {
        match &self.routes[..] {
            [first, second] if first == second => format!("{first} with another such request"),
            routes => routes.join(" with "),
        }
    }
}

impl Sighting {
    /// Returns the line of a baseline that accepts it, such as `wrong-rows account bank.py:withdraw`.
    /// The line has no `#`, no line number, and single spaces between its words.
    pub fn key(&self, race: &Race) -> String {
        let place = match (self.group(race), &self.place) {
            (Group::Line(..), Some(place)) => match &place.function {
                Some(function) => format!("{}:{function}", portable(&place.path)),
                // The file alone would stand for all its anonymous handlers.
                None => format!("{} {}", portable(&place.path), race.name()),
            },
            _ => race.name(),
        };
        let tables = if self.finding.tables.is_empty() {
            "-".to_owned()
        } else {
            self.finding.tables.join(",")
        };
        let words = [self.finding.kind.name(), &tables, &place];
        let words = Vec::from_iter(words.into_iter().flat_map(str::split_whitespace));
        words.join(" ").replace('#', "%23")
    }
}

/// Returns the end of an absolute path, because its start differs between machines.
fn portable(path: &str) -> &str {
    let start = path
        .rmatch_indices('/')
        .nth(1)
        .filter(|_| Path::new(path).is_absolute());
    start.map_or(path, |(at, _)| &path[at + 1..])
}

/// The sightings of one [`Group`].
#[derive(Clone, Debug)]
pub struct Finding<'a> {
    /// The race of `sighting`.
    pub race: &'a RaceReport,
    /// The sighting that is shown.
    pub sighting: &'a Sighting,
    /// The remaining ones, each with its race.
    pub others: Vec<(&'a RaceReport, &'a Sighting)>,
}

impl<'a> Finding<'a> {
    /// Chooses the sighting that a reader learns most from, and among equals the first.
    fn new(mut all: Vec<(&'a RaceReport, &'a Sighting)>) -> Option<Finding<'a>> {
        all.sort_by_key(|(race, sighting)| {
            let report = sighting.report.as_ref();
            let confirmation = report.and_then(|report| report.confirmation.as_ref());
            let fixes = report.and_then(|report| report.fixes.as_ref());
            (
                confirmation.is_none_or(|c| c.status() != Status::Pass),
                fixes.is_none_or(|fixes| fixes.found.is_empty()),
                race.race.routes.len(),
                fixes.is_none(),
            )
        });
        let mut all = all.into_iter();
        let (race, sighting) = all.next()?;
        Some(Finding {
            race,
            sighting,
            others: all.collect(),
        })
    }

    pub(super) fn violation(&self) -> Option<&'a Violation> {
        self.sighting.report.as_ref()?.violation()
    }

    pub(super) fn place(&self) -> Option<&'a StackFrame> {
        self.sighting
            .place
            .as_ref()
            .or_else(|| decisive_frame(self.violation()?))
    }

    /// Returns the file and the line at which a CI service shows it: its place, or else the file with
    /// which pytest starts the name of a test.
    pub(super) fn location(&self) -> Option<(&'a str, Option<usize>)> {
        match self.place() {
            Some(place) => Some((&place.path, Some(place.line as usize))),
            None => Some((self.race.race.test.split_once("::")?.0, None)),
        }
    }

    /// Returns its class and its pattern, such as `Wrong data (lost update)`.
    pub(super) fn kind(&self) -> String {
        let trace = self.violation().and_then(|v| v.trace.as_ref());
        let words = self.sighting.finding.kind.words();
        match trace.and_then(|trace| trace.cause.pattern) {
            Some(pattern) => format!("{words} ({})", pattern.name()),
            None => words.to_owned(),
        }
    }

    /// Returns its kind, its routes and its place.
    pub(super) fn headline(&self) -> String {
        let place = self
            .place()
            .map_or(String::new(), |place| format!(", at {place}"));
        format!("{} in {}{place}", self.kind(), self.race.race.name())
    }

    /// Returns the names of the races with another route that show it, in alphabetical order.
    pub(super) fn other_races(&self) -> Vec<String> {
        let own = &self.race.race.routes;
        let races = self.others.iter().map(|(other, _)| &other.race);
        let races = races.filter(|race| !race.routes.iter().all(|route| own.contains(route)));
        Vec::from_iter(BTreeSet::from_iter(races.map(Race::name)))
    }

    /// Returns the tables that only the other sightings name, in alphabetical order.
    pub(super) fn other_tables(&self) -> Vec<&'a str> {
        let tables = self
            .others
            .iter()
            .flat_map(|(_, other)| &other.finding.tables);
        let tables = tables.filter(|table| !self.sighting.finding.tables.contains(table));
        Vec::from_iter(BTreeSet::from_iter(tables.map(String::as_str)))
    }

    /// Says whether a real server has shown it.
    pub(super) fn confirmation(&self) -> Option<(String, Status)> {
        match &self.sighting.report.as_ref()?.confirmation {
            Some(confirmation) => Some((confirmation.message(), confirmation.status())),
            None => {
                let server = self.race.server.as_ref()?;
                Some((format!("found on {server}"), Status::Inconclusive))
            }
        }
    }
}

/// Returns the group of a sighting among `all`. Without a source line, that of a pair joins the same
/// finding for one of its routes alone.
fn shared_group(race: &Race, sighting: &Sighting, all: &BTreeSet<Group>) -> Group {
    let own = sighting.group(race);
    let Group::Routes(class, routes, tables) = &own else {
        return own;
    };
    let alone = |route: &String| Group::Routes(*class, vec![route.clone()], tables.clone());
    let shared = routes.iter().map(alone).find(|group| all.contains(group));
    shared.unwrap_or(own)
}

/// A scan as it is reported. Each list is ordered by class, and then by place or route.
#[derive(Clone, Debug)]
pub struct Findings<'a> {
    /// The scan.
    pub scan: &'a ScanReport,
    /// The findings that fail it. They contain no sighting that the baseline accepts.
    pub new: Vec<Finding<'a>>,
    /// The findings whose sightings are all in the baseline.
    pub accepted: Vec<Finding<'a>>,
    /// The findings of [`FindingKind::AcceptedTwice`].
    pub minor: Vec<Finding<'a>>,
    /// The number of entries of the baseline that match no sighting.
    pub unmatched: usize,
    /// Whether the user has stopped the scan.
    pub is_interrupted: bool,
}

impl<'a> Findings<'a> {
    /// Groups the sightings. `baseline` has the [keys](Sighting::key) of the accepted ones.
    pub fn new(scan: &'a ScanReport, baseline: &BTreeSet<String>) -> Findings<'a> {
        let mut groups: BTreeMap<(FindingKind, Group), [Vec<_>; 2]> = BTreeMap::new();
        let mut unmatched = baseline.clone();
        let of_race = |race: &'a RaceReport| race.sightings.iter().map(|s| s.group(&race.race));
        let all = BTreeSet::from_iter(scan.races.iter().flat_map(of_race));
        for race in &scan.races {
            for sighting in &race.sightings {
                let key = sighting.key(&race.race);
                unmatched.remove(&key);
                // The class comes first, because it ranks the findings.
                let group = groups.entry((
                    sighting.finding.kind,
                    shared_group(&race.race, sighting, &all),
                ));
                group.or_default()[usize::from(baseline.contains(&key))].push((race, sighting));
            }
        }
        let mut new = Vec::new();
        let mut accepted = Vec::new();
        let mut minor = Vec::new();
        for ((class, _), [unknown, known]) in groups {
            match class {
                FindingKind::AcceptedTwice => minor.extend(Finding::new([unknown, known].concat())),
                _ if unknown.is_empty() => accepted.extend(Finding::new(known)),
                _ => new.extend(Finding::new(unknown)),
            }
        }
        Findings {
            scan,
            new,
            accepted,
            minor,
            unmatched: unmatched.len(),
            is_interrupted: false,
        }
    }

    /// Returns `Fail` if there is a new finding, and `Inconclusive` if most requests were not raced or
    /// some may be missing.
    pub fn status(&self) -> Status {
        let has_finished = self.raced().any(|race| cut(race).is_none());
        if !self.new.is_empty() {
            Status::Fail
        } else if !self.is_whole()
            || self.is_mostly_skipped()
            || !(has_finished || self.is_empty_shard())
        {
            Status::Inconclusive
        } else {
            Status::Pass
        }
    }

    /// Returns whether more than half of the requests were never raced against themselves.
    pub(super) fn is_mostly_skipped(&self) -> bool {
        let copies = self
            .scan
            .races
            .iter()
            .filter(|race| race.race.routes.len() == 1);
        2 * copies.clone().filter_map(skip).count() > copies.count()
    }

    /// Returns whether there are requests to race, but all belong to other shards.
    pub(super) fn is_empty_shard(&self) -> bool {
        self.scan.distinct > 0 && self.scan.races.is_empty()
    }

    /// Returns whether all requests were recorded, and the scan was left to finish.
    pub(super) fn is_whole(&self) -> bool {
        !self.is_interrupted && self.scan.problem.is_none()
    }

    /// Returns the races in which the requests have run concurrently.
    pub(super) fn raced(&self) -> impl Iterator<Item = &'a RaceReport> + use<'a> {
        self.scan.races.iter().filter(|race| skip(race).is_none())
    }
}

/// Returns why the requests of a race have never run concurrently, if so.
pub(super) fn skip(race: &RaceReport) -> Option<&str> {
    match &race.coverage {
        Coverage::Skipped(reason) => Some(reason.as_str()),
        Coverage::CutShort(reason) if race.runs == 0 && race.sightings.is_empty() => {
            Some(reason.as_str())
        }
        _ => None,
    }
}

/// Returns why only some orders of a race have run, if so.
pub(super) fn cut(race: &RaceReport) -> Option<&str> {
    match &race.coverage {
        Coverage::CutShort(reason) if skip(race).is_none() => Some(reason.as_str()),
        _ => None,
    }
}
