//! Detects when a race is affected by state in the memory of *warm servers*, which are application
//! servers that keep running between runs.
//!
//! The rows are reset before each run, but an in-memory cache or rate limiter is not. Such state
//! can hide a race, or cause a difference that looks like one. A [`MemoryWatch`] looks for
//! [symptoms](MemorySymptom) of it in every run. After a symptom, the race is attempted again with
//! increasingly expensive remedies: logging in again, starting a new pair of servers, and finally
//! starting new servers for every run.
//!
//! A difference between two runs of a serial order counts as a symptom only if two runs on newly
//! started servers do not differ in the same way.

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

/// The table accesses and results that the requests of a race have had, with one list for each
/// distinct way in which a request has run. The key is the name of the group of identical
/// processes.
#[derive(Clone, Debug, Default)]
pub(super) struct Samples(BTreeMap<Arc<str>, Vec<Sample>>);

/// Returns the tables that a statement can access, if the catalog is known.
type Resolve<'a> = &'a dyn Fn(&str) -> Option<Reach>;

/// What to do with the application servers before the next attempt at a race: send them the login
/// requests again, replace them with new ones, both, or neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Remedy {
    pub(super) logs_in_again: bool,
    pub(super) replaces_pair: bool,
}

/// Watches the runs of one race between two application servers that keep running, for signs that
/// they carry state in memory from one run to the next. It also chooses what to change before the
/// race is attempted again.
pub(super) struct MemoryWatch<'a> {
    case: &'a Case,
    pub(super) recordings: &'a [RacedRequest],
    race: RaceKey,
    /// A copy of what earlier races have learned about the application's server, to which this race
    /// adds.
    pub(super) profile: ServerProfile,
    /// The indexes of the processes whose requests behave differently than in their tests for a
    /// reason that is known not to be state in memory. Such a difference is no longer treated as a
    /// symptom.
    pub(super) excused: BTreeSet<usize>,
    /// The statements and results of the requests in the runs of the current attempt at the race.
    pub(super) samples: Samples,
    /// The value to which `samples` is reset for each attempt. It is empty, except in the trial of
    /// a fix, which starts with the samples of the original search.
    initial_samples: Samples,
    /// Caches the tables that each SQL text uses. The value is `None` for a statement that concerns
    /// only its own session, such as `BEGIN`.
    accesses: BTreeMap<String, Option<Arc<TableUse>>>,
    /// Whether the two servers were started for this race, and so cannot have state from another
    /// race.
    is_pair_new: bool,
    /// The value of [`ServerProfile::login_depth`] before this race, which says which login
    /// requests the servers usually need.
    usual_depth: usize,
    /// How many of the [alternative ways to log in](Self::depths) have been tried on the current
    /// pair of servers.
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

    /// Makes every attempt start with `samples`, the statements and results from an earlier search
    /// of the same race, so that new runs are also compared with those.
    pub(super) fn compare_with(&mut self, samples: &Samples) {
        self.initial_samples = samples.clone();
        self.forget_runs();
    }

    pub(super) fn forget_runs(&mut self) {
        self.samples = self.initial_samples.clone();
    }

    /// Returns the sign of state in memory because of which this race needs newly started servers
    /// for every run, or `None` if the servers can keep running.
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
        // Because of foreign keys and triggers, `reach.written` can have several tables. The target
        // is the first of them that the statement names.
        let target = names.find_map(|name| reach.written.get(&*name).cloned());
        let access = (reach.is_opaque || !reach.read.is_empty()).then(|| TableUse {
            target: target.filter(|_| Verb::of(sql, dialect).is_write_or_copy()),
            tables: reach.read,
        });
        let entry = self.accesses.entry(sql.to_owned());
        entry.or_insert(access.map(Arc::new)).clone()
    }

    /// Returns the tables used by each statement that the HTTP request of `process` sent when its
    /// test was recorded.
    fn recorded(&mut self, resolve: Resolve<'_>, process: usize) -> Vec<Arc<TableUse>> {
        let all = self.recordings[process].statements.iter();
        all.filter_map(|sql| self.access(resolve, sql)).collect()
    }

    /// Returns the tables that the HTTP requests of the race have written, either when their tests
    /// were recorded or in the runs of the race.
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

    /// Returns whether the request of `process` has read, in `events`, every table that it read in
    /// its test. Only the tables that the requests of the race write count, because a server may
    /// safely cache the others.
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

    /// Compares the statements of a process whose request has got its response with its statements
    /// in the earlier runs, and remembers them. Fails if the request has skipped a table although
    /// it had the same results until then, which suggests a cache.
    pub(super) fn inspect(
        &mut self,
        resolve: Resolve<'_>,
        events: &[Event],
        process: usize,
    ) -> Result<(), MemorySymptom> {
        let written = self.written(resolve);
        let (sample, has_succeeded) = self.sample(resolve, events, process);
        // After a database error, a request may skip any of its remaining statements, so a missing
        // one is no sign of a cache.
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

    /// Returns the differences between two runs of the same serial order that may come from state
    /// in the servers' memory. It omits those that runs on newly started servers are known to have
    /// too.
    pub(super) fn symptoms(&self, first: &Run, later: &Run) -> Vec<MemorySymptom> {
        let mut symptoms = differences(first, later, &self.case.ignore);
        symptoms.retain(|symptom| !self.profile.explains(symptom, &self.race));
        symptoms
    }

    /// Returns whether a serial order of this race has already been run twice on newly started
    /// servers, to learn which differences occur without any state in memory.
    pub(super) fn knows_noise(&self) -> bool {
        self.profile.noise.contains_key(&self.race)
    }

    /// Records the differences between two runs of the same serial order, each on newly started
    /// servers. State in memory cannot have caused them, so they will not count as symptoms.
    pub(super) fn add_noise(&mut self, first: &Run, later: &Run) {
        let differences = differences(first, later, &self.case.ignore);
        self.profile.noise.insert(self.race.clone(), differences);
    }

    /// Returns the ways to log in that are tried, in this order, when a request has behaved
    /// differently than in its test. Each is a position in [`RacedRequest::logins`], counting from
    /// 1, or 0 for no login.
    ///
    /// The login that the servers usually get is tried again, because its session may have ended.
    /// If they usually get one, 0 is tried too: if sessions are stored in the database, the reset
    /// of the rows erases the new session, and only the recorded one is valid.
    fn depths(&self) -> Vec<usize> {
        let deepest = self.recordings.iter().map(|each| each.logins.len()).max();
        let deepest = deepest.unwrap_or_default();
        let without_login = (deepest > 0 && self.usual_depth > 0).then_some(0);
        (1..=deepest).chain(without_login).collect()
    }

    /// Decides what to change after `symptom`, before the race is attempted again. If a request has
    /// behaved differently than in its test, each way to log in is tried first. Then the servers
    /// are replaced with a new pair. If a new pair has a symptom too, the race gets new servers for
    /// every run. The exception is a request that fails as the first one on a new server: memory
    /// cannot be the cause, so its difference is accepted from then on.
    ///
    /// The attempts always end, because each change is made only a few times, and servers that
    /// start for every run are not watched.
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
            // If a new pair has already handled a request correctly, its login works. Keep that
            // login for the servers that will now be started for every run.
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
