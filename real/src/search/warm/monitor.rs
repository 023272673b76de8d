//! Prepares the servers for each run of one attempt at a race, and looks for symptoms in those runs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use rowlock_model::schedule::{Choice, StatementKind, final_outcome};
use rowlock_model::sql_text::{self, Verb, fold};
use rowlock_model::{Dialect, Outcome};
use rowlock_oracle::{KnownTurn, Run, TurnPosition};
use rowlock_scenarios::Case;

use super::symptoms::{Access, Column, Sample, Symptom, differences, skipped_table, tables_read};
use super::{Mode, Recording, ServerProfile, TimeSlice, login, race_key};
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Policy, Startup};
use crate::proxy::warm::Pair;
use crate::proxy::{Halt, Interrupt, check_interrupt};
use crate::search::probe::layouts;
use crate::search::reduction::Analysis;

/// The statements of the requests of a race so far, each by the name of its group.
#[derive(Clone, Debug, Default)]
pub(in crate::search) struct Samples(BTreeMap<Arc<str>, Vec<Sample>>);

/// Follows one attempt at a race between servers that are commands.
pub(in crate::search) struct Monitor<'a> {
    pub(super) recordings: &'a [Recording],
    pub(super) mode: Mode,
    pub(super) profile: &'a RefCell<ServerProfile>,
    /// The processes whose departures from their tests are known to have another cause.
    pub(super) excused: BTreeSet<usize>,
    pub(super) samples: RefCell<Samples>,
    /// The first symptom. No run starts after it.
    pub(super) symptom: RefCell<Option<Symptom>>,
    pub(super) time_slice: Option<&'a TimeSlice>,
    /// The access of each statement that has been seen, unless it involves only its session.
    pub(super) accesses: RefCell<BTreeMap<String, Option<Arc<Access>>>>,
}

fn access(analysis: &Analysis, sql: &str, dialect: Dialect) -> Option<Access> {
    let reach = analysis.reach(sql);
    let parts = sql_text::tokens(sql, dialect).flat_map(|token| token.split('.'));
    let mut names = parts.map(|part| fold(part.trim_matches(['"', '`'])));
    // A foreign key or a trigger makes a write reach other tables too.
    let target = names.find_map(|name| reach.written.get(&*name).cloned());
    (reach.is_opaque || !reach.read.is_empty()).then(|| Access {
        target: target.filter(|_| Verb::of(sql, dialect).is_write_or_copy()),
        tables: reach.read,
    })
}

impl Monitor<'_> {
    /// Returns how the servers of a run start.
    pub(in crate::search) fn startup(&self) -> Startup {
        match self.mode {
            Mode::Cold(_) if !self.logs_in() => Startup::Beforehand,
            // They outlive at least the runs in which they log in.
            _ => Startup::Kept {
                is_exchanged: false,
            },
        }
    }

    /// Returns whether the same instances serve all runs.
    pub(in crate::search) fn is_warm(&self) -> bool {
        self.mode == Mode::Warm
    }

    fn logs_in(&self) -> bool {
        let depth = self.profile.borrow().login_depth;
        let mut recordings = self.recordings.iter();
        recordings.any(|own| !own.login(depth).is_empty())
    }

    /// Notes a symptom, and returns the reason to stop this attempt.
    pub(in crate::search) fn raise(&self, symptom: Symptom) -> Halt {
        let mut first = self.symptom.borrow_mut();
        Halt::Limit(format!("the server {}", first.get_or_insert(symptom)))
    }

    /// Fails if there has been a symptom.
    pub(in crate::search) fn check(&self) -> Result<(), Halt> {
        let symptom = self.symptom.borrow().clone();
        symptom.map_or(Ok(()), |symptom| Err(self.raise(symptom)))
    }

    /// Fails if the race is to make way for others, because its [`TimeSlice`] has ended.
    pub(in crate::search) fn check_time_slice(&self) -> Result<(), Halt> {
        match self.time_slice {
            Some(slice) if !self.is_warm() || Instant::now() > slice.end => {
                slice.has_yielded.set(true);
                Err(Halt::Limit("other races are waiting".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Stops the pair with the stack logger, and forgets the symptom that it may have caused.
    pub(in crate::search) fn replace_second_pair(&self, database: &mut Database) {
        *database.servers.get_mut().pair(true) = Pair::default();
        self.symptom.take();
    }

    /// Gets the servers ready for a run with this policy. The rows have to be restored afterward.
    pub(in crate::search) fn prepare(
        &self,
        database: &mut Database,
        case: &Case,
        policy: &Policy,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        self.check()?;
        check_interrupt(interrupt)?;
        if !self.is_warm() {
            *database.servers.get_mut().pair(policy.logs_stacks) = Pair::default();
        }
        let depth = self.profile.borrow().login_depth;
        login::log_in(database, case, policy, (self.recordings, depth), interrupt)
    }

    fn access(&self, run: &Execution<'_>, sql: &str) -> Option<Arc<Access>> {
        let mut known = self.accesses.borrow_mut();
        if !known.contains_key(sql) {
            let analysis = run.database.analysis()?;
            let access = access(&analysis, sql, run.database.dbms.dialect());
            known.insert(sql.to_owned(), access.map(Arc::new));
        }
        known[sql].clone()
    }

    /// Returns the accesses that the request of a process has made in its test.
    fn recorded(&self, run: &Execution<'_>, process: usize) -> Vec<Arc<Access>> {
        let statements = self.recordings[process].statements.iter();
        statements.filter_map(|sql| self.access(run, sql)).collect()
    }

    /// Returns the tables that the requests have written, in their tests or since.
    fn written(&self, run: &Execution<'_>) -> BTreeSet<Arc<str>> {
        let recorded = (0..self.recordings.len()).flat_map(|process| self.recorded(run, process));
        let samples = self.samples.borrow();
        let seen = samples.0.values().flatten().flatten();
        let all = recorded.chain(seen.map(|(access, _)| Arc::clone(access)));
        all.filter_map(|access| access.target.clone()).collect()
    }

    /// Returns the statements of a process in a run, and whether all of them have succeeded.
    fn sample(&self, run: &Execution<'_>, process: usize) -> (Sample, bool) {
        let mut sample = Sample::new();
        let mut has_succeeded = true;
        for (start, event) in run.events.iter().enumerate() {
            let (Choice::Step(owner, _), Some(statement)) = (event.choice, &event.statement) else {
                continue;
            };
            if usize::from(owner.0) != process {
                continue;
            }
            let mut hasher = DefaultHasher::new();
            match final_outcome(&run.events, start) {
                Some(Outcome::Done(result)) => (result.affected, &result.rows).hash(&mut hasher),
                Some(Outcome::Failed(_)) => has_succeeded = false,
                _ => {}
            }
            if statement.kind == StatementKind::Sql {
                let access = self.access(run, &statement.sql);
                sample.extend(access.map(|access| (access, hasher.finish())));
            }
        }
        (sample, has_succeeded)
    }

    /// Returns whether a request has read the written tables that it read in its test.
    pub(super) fn has_read_as_recorded(&self, run: &Execution<'_>, process: usize) -> bool {
        let written = self.written(run);
        let (sample, _) = self.sample(run, process);
        let read = tables_read(sample.iter().map(|(access, _)| access), &written);
        tables_read(&self.recorded(run, process), &written).is_subset(&read)
    }

    /// Does [`Execution::check_turn`] for the turn at `position` in its order, unless the way in which
    /// the request has departed from its test may be a symptom.
    pub(in crate::search) fn check_turn(
        &self,
        run: &mut Execution<'_>,
        case: &Case,
        turn: &KnownTurn,
        position: usize,
    ) -> Result<bool, Halt> {
        let process = turn.process;
        let checked = run.check_turn(case, turn);
        // A fix may be the cause.
        let is_excused = self.excused.contains(&process) || run.policy.rewriter.is_some();
        let is_as_recorded = matches!(checked, Ok(true)) && self.has_read_as_recorded(run, process);
        let mut servers = run.database.servers.borrow_mut();
        let seat = &mut servers.pair(run.policy.logs_stacks).seats[process];
        seat.has_served |= is_as_recorded;
        if is_as_recorded || is_excused || !self.is_warm() {
            return checked;
        }
        Err(self.raise(Symptom::Departure {
            process,
            has_own_rows: position == 0 && turn.position != TurnPosition::AsListedOrFirst,
            is_instance_new: !seat.has_served,
        }))
    }

    /// Compares the statements of a run that has ended with those of the earlier ones.
    pub(in crate::search) fn inspect(&self, run: &Execution<'_>) -> Result<(), Halt> {
        if !self.is_warm() {
            return Ok(());
        }
        let logs_stacks = run.policy.logs_stacks;
        for seat in &mut run.database.servers.borrow_mut().pair(logs_stacks).seats {
            seat.has_served = true;
        }
        let written = self.written(run);
        for (process, member) in run.members.iter().enumerate() {
            let (sample, has_succeeded) = self.sample(run, process);
            // The error handling of a request can begin at any statement.
            if !has_succeeded || member.server.responses.is_empty() {
                continue;
            }
            let mut samples = self.samples.borrow_mut();
            let earlier = samples.0.entry(Arc::clone(&member.group)).or_default();
            let skipped = |own: &Sample| skipped_table(own, &sample, &written);
            if let Some(table) = earlier.iter().find_map(skipped) {
                return Err(self.raise(Symptom::Skipped(table)));
            }
            // A fix adds statements that later runs lack.
            if run.policy.rewriter.is_none() && !earlier.contains(&sample) {
                earlier.push(sample);
            }
        }
        Ok(())
    }

    /// Returns the differences between two runs of the first serial order, apart from those that new
    /// processes are known to have too.
    fn symptoms(
        &self,
        database: &Database,
        case: &Case,
        [first, later]: [&Run; 2],
    ) -> Vec<Symptom> {
        let mut symptoms = differences(first, later, &case.ignore);
        if symptoms.is_empty() {
            return symptoms;
        }
        let profile = self.profile.borrow();
        let keys = pooled_keys(database);
        let race = race_key(self.recordings);
        symptoms.retain(|symptom| {
            let is_key = matches!(symptom, Symptom::Drift(column) if keys.contains(column));
            !is_key && !profile.explains(symptom, &race)
        });
        symptoms
    }

    /// Returns whether a repetition of the first serial order differs from the `first` run of it, and it is
    /// not yet known whether new processes would differ too.
    pub(in crate::search) fn needs_control(
        &self,
        database: &Database,
        case: &Case,
        runs: [&Run; 2],
    ) -> bool {
        let has_control = self
            .profile
            .borrow()
            .controls
            .contains_key(&race_key(self.recordings));
        !has_control && !self.symptoms(database, case, runs).is_empty()
    }

    /// Takes note of two runs of the first serial order, each on new processes.
    pub(in crate::search) fn add_control(&self, case: &Case, [first, later]: [&Run; 2]) {
        let differences = differences(first, later, &case.ignore);
        let mut profile = self.profile.borrow_mut();
        profile
            .controls
            .insert(race_key(self.recordings), differences);
    }

    /// Fails if a repetition of the first serial order has a symptom, compared with the first run of it.
    pub(in crate::search) fn compare(
        &self,
        database: &Database,
        case: &Case,
        runs: [&Run; 2],
    ) -> Result<(), Halt> {
        let symptom = self.symptoms(database, case, runs).into_iter().next();
        symptom.map_or(Ok(()), |symptom| Err(self.raise(symptom)))
    }
}

/// Returns the columns of all keys if some sequences are not rewound between runs.
fn pooled_keys(database: &Database) -> Vec<Column> {
    if !database.servers.borrow().has_pooled_sequences() {
        return Vec::new();
    }
    let session = database.dbms.connect_observer(None);
    let result = session.and_then(|mut session| session.query(database.dbms.info().columns, &[]));
    let mut keys = Vec::new();
    for (table, layout) in layouts(&result.unwrap_or_default().rows) {
        let columns = layout.key.into_iter().chain(layout.references.into_keys());
        keys.extend(columns.map(|column| (table.as_str().into(), column.into())));
    }
    keys
}
