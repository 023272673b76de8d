//! Runs a probe on the server of the races.

use std::sync::Arc;
use std::time::Instant;

use rowlock_real::proxy::ProxyError;
use rowlock_reports::scan::Cost;

use super::super::aging::Delay;
use super::super::probe::{Miss, Probed};
use super::{Job, RACE_TIME, Racer};
use crate::backend::{Orders, SearchOptions, Server, ServerCase};
use crate::run::Failure;
use crate::run::check::Checker;
use crate::run::suite::SelectedCase;

impl Racer<'_> {
    /// Does [`Prober::probe`](super::super::probe::Prober::probe), and adds its work to `cost`.
    ///
    /// # Errors
    /// Fails only if no race can run.
    pub(in super::super) fn probe(
        &mut self,
        job: &Job,
        processes: &[usize],
        deadline: Option<Instant>,
        cost: &mut Cost,
    ) -> Result<Result<Probed, Miss>, Failure> {
        let probed = self.probe_fitted(job, processes, deadline, cost)?;
        // Another thread may have run the races that have met this schema.
        let may_be_refused = job.state.is_translated()
            && job.race.basis.limit.is_none()
            && !self.fittings.contains_key(&job.state.schema)
            && !self.layouts.contains_key(&job.state.schema);
        if matches!(probed, Err(Miss::Unloadable))
            && may_be_refused
            && self.fit(job, Default::default())?.is_some()
        {
            return self.probe_fitted(job, processes, deadline, cost);
        }
        Ok(probed)
    }

    fn probe_fitted(
        &mut self,
        job: &Job,
        processes: &[usize],
        deadline: Option<Instant>,
        cost: &mut Cost,
    ) -> Result<Result<Probed, Miss>, Failure> {
        let database = job.state.database;
        let config = self.config();
        let case = self.prepare(job)?;
        let Some(Some(proxy)) = self.servers.get_mut(database.name()) else {
            let note = "Not raced at a limit or with other values: that needs a real server";
            self.notes.push(note.to_owned());
            return Ok(Err(Miss::Impossible));
        };
        let delay = Delay::of(job);
        let mut state = job.state.delayed(delay.clone());
        if let Some(fitting) = self.fittings.get(&state.schema) {
            if fitting.obstacle(&job.requests, database).is_some() {
                return Ok(Err(Miss::Impossible));
            }
            state = fitting.apply(&state);
        }
        let prepared = Job {
            state: Arc::new(state),
            ..job.clone()
        };
        let checker = Checker::new(&config, &(), 1);
        let _core = config.explore.threads.occupy();
        let scenario = prepared.scenario(case, &prepared.state.schema);
        let selected = SelectedCase::new(&scenario, &scenario.cases[0]);
        let survey = prepared.recorded_test(&self.profile, None);
        let has_command = survey.command.is_some();
        let searched = ServerCase {
            test: Some(survey),
            ..ServerCase::new(selected.case.clone())
        };
        let options = SearchOptions {
            orders: Orders::default(),
            goes_on: false,
            time_limit: RACE_TIME,
            deadline,
        };
        let before = proxy.totals();
        let probe =
            Server::new(proxy, checker.context(&selected), searched).probe(processes, &options);
        let after = proxy.totals();
        cost.all_runs += after.runs - before.runs;
        cost.server_starts += u64::from(has_command) * (after.starts - before.starts);
        let probed = probe.and_then(|probe| {
            let layouts = match self.layouts.get(&job.state.schema) {
                Some(known) => Arc::clone(known),
                None => Arc::new(proxy.layouts()?),
            };
            let schema = Arc::clone(&job.state.schema);
            self.layouts.insert(schema, Arc::clone(&layouts));
            Ok(Probed {
                probe,
                layouts,
                delay,
            })
        });
        if let Err(ProxyError::Server(_)) = probed {
            self.discard_server(job);
        }
        Ok(probed.map_err(|error| match error {
            ProxyError::Invalid(_) => Miss::Unloadable,
            _ => Miss::Stopped,
        }))
    }

    /// Gives the next race a server in a known state.
    pub(in super::super) fn discard_server(&mut self, job: &Job) {
        self.servers.remove(job.state.database.name());
    }
}
