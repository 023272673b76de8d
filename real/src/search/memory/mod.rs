//! Notices when the memory of *warm servers*, which keep running between runs, affects a race.
//!
//! A cache or a rate limiter outlasts the reset of the rows. It can hide a race, or look like one. A
//! [`MemoryWatch`] looks for [symptoms](MemorySymptom) of that in every run. After one, the race is attempted
//! again: after a login, on a new pair of servers, and finally with new processes for every run.
//!
//! A difference between serial runs is a symptom only if two runs on new processes do not have it too.

mod symptoms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rowlock_model::Outcome;
use rowlock_model::schedule::{Choice, Event, StatementKind, final_outcome};
use rowlock_model::sql_text::{self, Verb, fold};
use rowlock_oracle::Run;
use rowlock_scenarios::Case;

use self::symptoms::{Sample, TableUse, differences, skipped_table, tables_read};
use super::options::{RaceKey, RacedRequest, ServerProfile};
use super::run::Reach;
use crate::halt::MemorySymptom;

/// The statements of the requests of a race in each run, by the name of their group.
#[derive(Clone, Debug, Default)]
pub(super) struct Samples(BTreeMap<Arc<str>, Vec<Sample>>);

/// Returns the tables that a statement can access, if the catalog is known.
type Resolve<'a> = &'a dyn Fn(&str) -> Option<Reach>;

/// The changes to the servers that precede the next attempt at a race.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Remedy {
    pub(super) logs_in_again: bool,
    pub(super) replaces_pair: bool,
}

/// Follows the attempts at one race between two instances of a server command.
pub(super) struct MemoryWatch<'a> {
    case: &'a Case,
    pub(super) recordings: &'a [RacedRequest],
    race: RaceKey,
    /// A copy of the profile of the server, with the additions of this race.
    pub(super) profile: ServerProfile,
    /// The processes whose departures from their tests are known to have another cause than memory.
    pub(super) excused: BTreeSet<usize>,
    /// The samples of the current attempt.
    pub(super) samples: Samples,
    /// The samples with which every attempt starts.
    initial_samples: Samples,
    /// The access of each statement that has been seen, unless it involves only its session.
    accesses: BTreeMap<String, Option<Arc<TableUse>>>,
    /// Whether the pair has served no other race.
    is_pair_new: bool,
    /// The depth of login before this race.
    usual_depth: usize,
    /// The number of [depths](Self::depths) that have been tried on this pair.
    tried_depths: usize,
}

impl<'a> MemoryWatch<'a> {
    pub(super) fn new(
        case: &'a Case,
        recordings: &'a [RacedRequest],
        profile: ServerProfile,
        is_pair_new: bool,
    ) -> MemoryWatch<'a> {
        let race = RaceKey::from_iter(recordings.iter().map(|each| each.recorded.number));
        let is_irreproducible = |process: &usize| profile.irreproducible.contains(&race[*process]);
        MemoryWatch {
            case,
            recordings,
            excused: (0..race.len()).filter(is_irreproducible).collect(),
            race,
            samples: Samples::default(),
            initial_samples: Samples::default(),
            accesses: BTreeMap::new(),
            is_pair_new,
            usual_depth: profile.login_depth,
            tried_depths: 0,
            profile,
        }
    }

    /// Compares the requests in every attempt with the samples of an earlier search too.
    pub(super) fn compare_with(&mut self, samples: &Samples) {
        self.initial_samples = samples.clone();
        self.forget_runs();
    }

    pub(super) fn forget_runs(&mut self) {
        self.samples = self.initial_samples.clone();
    }

    /// Returns the symptom because of which every run gets new processes, if there is one.
    pub(super) fn cold_reason(&self) -> Option<&MemorySymptom> {
        self.profile.cold.get(&self.race)
    }

    pub(super) fn is_warm(&self) -> bool {
        self.cold_reason().is_none()
    }

    fn access(&mut self, resolve: Resolve<'_>, sql: &str) -> Option<Arc<TableUse>> {
        if let Some(known) = self.accesses.get(sql) {
            return known.clone();
        }
        let dialect = self.case.database;
        let reach = resolve(sql)?;
        let parts = sql_text::tokens(sql, dialect).flat_map(|token| token.split('.'));
        let mut names = parts.map(|part| fold(part.trim_matches(['"', '`'])));
        // A foreign key or a trigger makes a write reach other tables too.
        let target = names.find_map(|name| reach.written.get(&*name).cloned());
        let access = (reach.is_opaque || !reach.read.is_empty()).then(|| TableUse {
            target: target.filter(|_| Verb::of(sql, dialect).is_write_or_copy()),
            tables: reach.read,
        });
        let entry = self.accesses.entry(sql.to_owned());
        entry.or_insert(access.map(Arc::new)).clone()
    }

    /// Returns the accesses that the request of a process has made in its test.
    fn recorded(&mut self, resolve: Resolve<'_>, process: usize) -> Vec<Arc<TableUse>> {
        let all = self.recordings[process].statements.iter();
        all.filter_map(|sql| self.access(resolve, sql)).collect()
    }

    /// Returns the tables that the requests have written, in their tests or since.
    fn written(&mut self, resolve: Resolve<'_>) -> BTreeSet<Arc<str>> {
        let processes = 0..self.recordings.len();
        let recorded = Vec::from_iter(processes.flat_map(|at| self.recorded(resolve, at)));
        let seen = self.samples.0.values().flatten().flatten();
        let all = recorded.iter().chain(seen.map(|(access, _)| access));
        all.filter_map(|access| access.target.clone()).collect()
    }

    /// Returns the statements of a process in a run, and whether all of them have succeeded.
    fn sample(&mut self, resolve: Resolve<'_>, events: &[Event], process: usize) -> (Sample, bool) {
        let mut sample = Sample::new();
        let mut has_succeeded = true;
        for (start, event) in events.iter().enumerate() {
            let (Choice::Step(owner, _), Some(statement)) = (event.choice, &event.statement) else {
                continue;
            };
            if usize::from(owner.0) != process {
                continue;
            }
            let mut hasher = DefaultHasher::new();
            match final_outcome(events, start) {
                Some(Outcome::Done(result)) => (result.affected, &result.rows).hash(&mut hasher),
                Some(Outcome::Failed(_)) => has_succeeded = false,
                _ => {}
            }
            if statement.kind == StatementKind::Sql {
                let access = self.access(resolve, &statement.sql);
                sample.extend(access.map(|access| (access, hasher.finish())));
            }
        }
        (sample, has_succeeded)
    }

    /// Returns whether a request has read the written tables that it read in its test.
    pub(super) fn has_read_as_recorded(
        &mut self,
        resolve: Resolve<'_>,
        events: &[Event],
        process: usize,
    ) -> bool {
        let written = self.written(resolve);
        let (sample, _) = self.sample(resolve, events, process);
        let read = tables_read(sample.iter().map(|(access, _)| access), &written);
        tables_read(&self.recorded(resolve, process), &written).is_subset(&read)
    }

    /// Compares the statements of a process that has responded with its statements in the earlier runs.
    pub(super) fn inspect(
        &mut self,
        resolve: Resolve<'_>,
        events: &[Event],
        process: usize,
    ) -> Result<(), MemorySymptom> {
        let written = self.written(resolve);
        let (sample, has_succeeded) = self.sample(resolve, events, process);
        // The error handling of a request can begin at any statement.
        if !has_succeeded {
            return Ok(());
        }
        let group = Arc::clone(&self.case.processes[process].group);
        let earlier = self.samples.0.entry(group).or_default();
        let skipped = |other: &Sample| skipped_table(other, &sample, &written);
        if let Some(table) = earlier.iter().find_map(skipped) {
            return Err(MemorySymptom::Skipped(table));
        }
        if !earlier.contains(&sample) {
            earlier.push(sample);
        }
        Ok(())
    }

    /// Returns the differences between two runs of one serial order, apart from those that new processes
    /// are known to have too.
    pub(super) fn symptoms(&self, first: &Run, later: &Run) -> Vec<MemorySymptom> {
        let mut symptoms = differences(first, later, &self.case.ignore);
        symptoms.retain(|symptom| !self.profile.explains(symptom, &self.race));
        symptoms
    }

    /// Returns whether it is known how two runs of this race on new processes differ.
    pub(super) fn knows_noise(&self) -> bool {
        self.profile.noise.contains_key(&self.race)
    }

    /// Takes note of two runs of one serial order, each on new processes.
    pub(super) fn add_noise(&mut self, first: &Run, later: &Run) {
        let differences = differences(first, later, &self.case.ignore);
        self.profile.noise.insert(self.race.clone(), differences);
    }

    /// Returns the depths of login to try after a departure. The usual one is among them, because a
    /// session can end. So is 0: the reset erases a new session that is in the database.
    fn depths(&self) -> Vec<usize> {
        let deepest = self.recordings.iter().map(|each| each.logins.len()).max();
        let deepest = deepest.unwrap_or_default();
        let without_login = (deepest > 0 && self.usual_depth > 0).then_some(0);
        (1..=deepest).chain(without_login).collect()
    }

    /// Changes the conditions for the next attempt. Each change can be made only a few times, and new
    /// processes have no symptoms.
    pub(super) fn treat(&mut self, symptom: MemorySymptom) -> Remedy {
        let mut remedy = Remedy::default();
        if let MemorySymptom::Departure {
            process,
            is_instance_new,
            ..
        } = symptom
        {
            let depths = self.depths();
            if let Some(depth) = depths.get(self.tried_depths) {
                self.tried_depths += 1;
                self.profile.login_depth = *depth;
                remedy.logs_in_again = true;
                return remedy;
            }
            // New processes need the login with which this pair has served the request.
            let has_logged_in = self.is_pair_new && !is_instance_new;
            if !has_logged_in && !depths.is_empty() {
                self.profile.login_depth = self.usual_depth;
                remedy.logs_in_again = true;
            }
            if self.is_pair_new && is_instance_new {
                self.profile.irreproducible.insert(self.race[process]);
                self.excused.insert(process);
                return remedy;
            }
        }
        if std::mem::replace(&mut self.is_pair_new, true) {
            self.profile.cold.insert(self.race.clone(), symptom);
        }
        self.tried_depths = 0;
        remedy.replaces_pair = true;
        remedy
    }
}
