//! Runs a request alone or after another, in order to find the races that no test comes near.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use rowlock_model::sql_text::is_named;
use rowlock_oracle::compared_columns;
use rowlock_real::search::{Layouts, Probe, ProbedTurn};
use rowlock_reports::scan::Cost;

use super::aging::Delay;
use super::changes::{self, TableChange};
use super::race::{Job, Racer};
use super::{limit, rival};
use crate::run::Failure;
use crate::supervise;

/// The number of races that one [`Probing`] can lead to, at most.
pub(super) const FOLLOW_UPS_MAX: usize = 3;

/// A request that is to be probed.
#[derive(Clone, Debug)]
pub(crate) struct Probing {
    /// Its race against a copy of itself.
    pub(crate) job: Job,
    /// Whether that race is planned. It is not if an earlier request is like this one.
    pub(crate) is_raced: bool,
    /// The values that it and the earlier requests of its test have carried. A form of several pages keeps
    /// those in a session until its last request.
    pub(crate) values: Vec<String>,
}

/// A probe of a job.
#[derive(Debug)]
pub(super) struct Probed {
    pub(super) probe: Probe,
    pub(super) layouts: Arc<Layouts>,
    /// How far the times in its rows are ahead of those in the state of the job.
    pub(super) delay: Delay,
}

impl Deref for Probed {
    type Target = Probe;

    fn deref(&self) -> &Probe {
        &self.probe
    }
}

/// The hashes of what the probes of all threads have led to, so that similar requests do not repeat it.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeSet<u64>>);

impl Claims {
    pub(super) fn contains(&self, hash: u64) -> bool {
        let claims = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        claims.contains(&hash)
    }

    /// Returns whether the hash is new.
    pub(super) fn insert(&self, hash: u64) -> bool {
        let mut claims = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        claims.insert(hash)
    }
}

/// Runs the probes of one request.
pub(super) struct Prober<'a, 'b> {
    racer: &'a mut Racer<'b>,
    pub(super) claims: &'a Claims,
    /// The tables and columns that are not compared.
    pub(super) ignore: Vec<String>,
    /// The end of the time budget of the scan.
    deadline: Option<Instant>,
    /// The work of the probes so far.
    pub(super) cost: Cost,
    /// Why no race can run, if that has turned out.
    pub(super) failure: Option<Failure>,
}

impl<'a, 'b> Prober<'a, 'b> {
    pub(super) fn new(
        racer: &'a mut Racer<'b>,
        claims: &'a Claims,
        ignore: Vec<String>,
        deadline: Option<Instant>,
    ) -> Prober<'a, 'b> {
        Prober {
            racer,
            claims,
            ignore,
            deadline,
            cost: Cost::default(),
            failure: None,
        }
    }

    /// Sends the requests of a job one after another from its state. `processes` has 0 for the first of
    /// the two and 1 for the second, and is empty in order to only load the state. Returns `None` if the
    /// state cannot be loaded, if a request does not end, or if there is no server or no time.
    pub(super) fn probe(&mut self, job: &Job, processes: &[usize]) -> Option<Probed> {
        let is_late = self.deadline.is_some_and(|end| end <= Instant::now());
        if self.failure.is_some() || is_late || supervise::is_interrupted() {
            return None;
        }
        let probed = self
            .racer
            .probe(job, processes, self.deadline, &mut self.cost);
        probed.unwrap_or_else(|failure| {
            self.failure = Some(failure);
            None
        })
    }

    /// Returns the changes that the request at a position in a probe has made to the compared tables.
    pub(super) fn changes(&self, probed: &Probed, turn: usize) -> Vec<TableChange> {
        let before = match turn.checked_sub(1) {
            Some(previous) => &probed.turns[previous].tables,
            None => &*probed.initial,
        };
        let versions = [before, &probed.turns[turn].tables];
        changes::between(versions, &probed.layouts, &self.ignore)
    }

    /// Returns whether a request has got another status than `usual`, or has not made its last write to a
    /// compared table. An earlier write may well be needed only once, as that of a row of settings is.
    pub(super) fn is_refused(&self, usual: &ProbedTurn, turn: &ProbedTurn) -> bool {
        let is_compared = |name: &str| {
            let mut named = usual.tables.iter().filter(|own| is_named(&own.name, name));
            named.all(|table| !compared_columns(table, &self.ignore).is_empty())
        };
        let last_write = usual.writes.iter().rfind(|(_, table)| is_compared(table));
        usual.status() != turn.status() || last_write.is_some_and(|w| !turn.writes.contains(w))
    }
}

/// Probes a request, and returns the further races that it calls for.
pub(super) fn follow_ups(prober: &mut Prober<'_, '_>, probing: &Probing) -> Vec<Job> {
    let job = &probing.job;
    let twice = prober.probe(job, &[0, 1]);
    let is_as_recorded = |twice: &Probed| twice.turns[0].status() == Some(job.requests[0].status);
    let Some(twice) = twice.filter(is_as_recorded) else {
        return Vec::new();
    };
    let mut jobs = Vec::from_iter(limit::in_test(prober, probing, &twice));
    let at_limit = limit::find(prober, job, &twice);
    let has_limit = at_limit.is_some();
    jobs.extend(at_limit);
    let runs = prober.cost.all_runs;
    jobs.extend(rival::races(prober, probing, &twice, has_limit));
    prober.cost.rival_probe_runs = prober.cost.all_runs - runs;
    jobs
}
