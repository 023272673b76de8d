//! Preempts statements on a real server, with [gates](super::gate), with a
//! [gate between table locks](super::table_gate) or by [splitting](super::split) them.

use rowlock_model::preemption::{PauseAt, PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{Dialect, Session, TransactionStatus};
use rowlock_scenarios::harness::{Harness, HarnessError, Paused, Pauses, StatementResult};

use super::gate::{Gates, has_gate, has_metadata_gate};
use super::metadata_gate::MetadataGate;
use super::split::{Next, SplitStatement};
use super::table_gate::TableGate;
use super::{KEEPER, LiveHarness, Server, harness_error, session_id, with_context};
use crate::session::LiveSession;

impl LiveHarness {
    /// Sends a statement. If the session is to pause at a point such as the statement's implicit
    /// commit, the statement is sent in several parts, with the pause between them.
    pub(super) fn start_preemptible(
        &mut self,
        session: SessionId,
        statement: &Statement,
    ) -> Result<(), HarnessError> {
        let splits = |(of, point): &&(_, _)| *of == session && SplitStatement::supports(point);
        let Some((_, point)) = self.pauses.iter().find(splits) else {
            return self.start(session, statement);
        };
        let point = point.clone();
        let statement = &self.force_plans(session, statement)?;
        let slot = &mut self.sessions[usize::from(session.0)];
        // None of these statements takes a snapshot.
        let ping = match slot.session.dialect() {
            Dialect::Postgres => "SHOW server_version",
            Dialect::Sqlite => "SELECT 1",
            _ => "DO 0",
        };
        let reply = self.runtime.block_on(slot.session.batch_execute(ping));
        let status = reply
            .map_err(with_context("cannot pause a statement"))?
            .status;
        let in_transaction = status != TransactionStatus::Idle;
        slot.split = SplitStatement::new(statement, &point, slot.session.dialect(), in_transaction);
        let Some(split) = &slot.split else {
            slot.start(statement);
            return Ok(());
        };
        if split.is_exact(slot.session.dialect()) {
            self.exact_pauses.push(point);
        }
        self.advance_split(session, None);
        Ok(())
    }

    /// If the session's next step is to pause between two table locks, takes the conflicting lock
    /// that will stop its statement there.
    pub(super) fn close_table_gate(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let backend = self.slot(session)?.session.backend();
        let selected = self.pauses.iter().find(|(of, _)| *of == session);
        match (&mut self.table_gate, selected) {
            (Some(gate), Some((_, point))) => {
                self.runtime.block_on(gate.close(session, backend, point))
            }
            _ => Ok(()),
        }
    }

    fn connect_keeper(&mut self) -> Result<LiveSession, HarnessError> {
        on!(&mut self.server, server => {
            self.runtime.block_on(server.connect(KEEPER, "rowlock keeper", None))
        })
    }

    /// Handles the `result` of a session's request. If the statement is being sent in several parts
    /// in order to pause it, this moves on to the next part, and returns the client's result only
    /// after the last one. Otherwise it returns `result` unchanged.
    pub(super) fn advance_split(
        &mut self,
        session: SessionId,
        result: Option<StatementResult>,
    ) -> Option<StatementResult> {
        let slot = &mut self.sessions[usize::from(session.0)];
        let Some(split) = &mut slot.split else {
            return result;
        };
        if let Some(result) = result {
            split.complete(result);
        }
        match split.advance() {
            Next::Send(statement) => slot.start(&statement),
            Next::Pause => {}
            Next::Done(result) => {
                slot.split = None;
                return Some(result);
            }
        }
        None
    }
}

impl Pauses for LiveHarness {
    fn prepare_pauses(&mut self, points: &[PauseAt]) -> Result<(), HarnessError> {
        if self.pooled().is_some() {
            let reason = "statements cannot be paused behind a pooler";
            return Err(HarnessError::cannot_force(reason));
        }
        let can_suspend = matches!(&self.server, Server::Postgres(server) if server.can_suspend());
        let mut gated = Vec::new();
        for at in points {
            let reason = match at {
                PauseAt::Point(point) if SplitStatement::supports(point) => continue,
                PauseAt::Point(point) if point.kind == PointKind::TableLock && can_suspend => {
                    if self.table_gate.is_none() {
                        let gate = TableGate::new(self.connect_keeper()?, self.connect_keeper()?);
                        self.table_gate = Some(gate);
                    }
                    continue;
                }
                PauseAt::Point(point) if has_gate(self.dialect(), point) => {
                    gated.push(point.clone());
                    continue;
                }
                PauseAt::Point(point) => format!("a statement cannot be paused before {point}"),
                _ => "the schedule does not say where a statement pauses".to_owned(),
            };
            return Err(HarnessError::cannot_force(reason));
        }
        if !gated.is_empty() {
            let keeper = self.connect_keeper()?;
            let mut metadata = None;
            if gated.iter().any(|p| has_metadata_gate(keeper.dialect(), p)) {
                let reader = self.connect_keeper()?;
                metadata = Some(MetadataGate::new(reader, self.connect_keeper()?));
            }
            let gates = Gates::install(keeper, metadata, &gated, self.may_replace);
            self.gates = Some(self.runtime.block_on(gates)?);
            // The schema changes for the pause points have invalidated the cached plans. Cache them
            // again now, while no statement can be paused yet.
            self.cache_statements()?;
        }
        Ok(())
    }

    fn set_pauses(&mut self, pauses: &[(SessionId, PauseAt)]) -> Result<(), HarnessError> {
        let points = pauses.iter().filter_map(|(session, at)| match at {
            PauseAt::Point(point) => Some((*session, point.clone())),
            _ => None,
        });
        self.pauses = points.collect();
        let dialect = self.dialect();
        let Some(gates) = &mut self.gates else {
            return Ok(());
        };
        let mut gated: Vec<(SessionId, i64, &PreemptionPoint)> = Vec::new();
        for (session, point) in self
            .pauses
            .iter()
            .filter(|(_, point)| has_gate(dialect, point))
        {
            let slot = &self.sessions[usize::from(session.0)];
            if slot.busy.is_none() {
                gates.begin_statement(*session);
            }
            gated.push((*session, slot.session.backend(), point));
        }
        self.runtime.block_on(gates.select(&gated))
    }

    fn paused(&mut self) -> Result<Vec<Paused>, HarnessError> {
        let mut paused = match &mut self.gates {
            Some(gates) => self.runtime.block_on(gates.paused())?,
            None => Vec::new(),
        };
        paused.extend(self.table_gate.iter().flat_map(TableGate::paused));
        paused.extend(self.pooled().into_iter().flat_map(|pooled| pooled.paused()));
        for (index, slot) in self.sessions.iter().enumerate() {
            let point = slot.split.as_ref().and_then(SplitStatement::paused_at);
            paused.extend(point.map(|point| Paused {
                session: session_id(index),
                before: PausePoint::Preemption(point.clone()),
            }));
        }
        paused.sort_by_key(|paused| paused.session);
        Ok(paused)
    }

    fn proceed(&mut self, session: SessionId) -> Result<(), HarnessError> {
        self.close_table_gate(session)?;
        if let Some(gate) = &mut self.table_gate
            && gate.resume(session)
        {
            return Ok(());
        }
        let split = self.slot(session)?.split.as_ref();
        if split.and_then(SplitStatement::paused_at).is_some() {
            self.advance_split(session, None);
            return Ok(());
        }
        if let Some(gates) = &mut self.gates
            && self.runtime.block_on(gates.open(session))?
        {
            return Ok(());
        }
        let label = &self.slot(session)?.label;
        Err(harness_error(format!("session `{label}` is not paused")))
    }

    fn exact_pauses(&self) -> &[PreemptionPoint] {
        &self.exact_pauses
    }
}
