//! Applies a choice to the global state: the transition function of the model checker.

use std::sync::Arc;

use rowlock_engine::database::{
    Footprint, Progress, Request, Response, ServerEvent, SubmitResult, terminated_error,
};
use rowlock_engine::interrupt;
use rowlock_engine::protocol::{ClientReply, SessionReport};
use rowlock_engine::trace::{TraceEvent, TraceLevel, Tracer};
use rowlock_model::ErrorClass;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::{Choice, Loss, ProcessId, Run, SessionId};
use rowlock_model::verdict::Unsupported;

use super::delays::Pause;
use super::episodes::OUTAGE_START_REQUEST;
use super::global::{
    Budget, ClientState, Connection, GlobalState, PathAbort, Phase, ProcessState,
    connection_lost_error, open_session,
};
use super::hash::digest_of;
use super::learned::Fact;
use super::object::{ExplorerObject, Fault};
use super::programs::START_REQUEST;
use super::trie::{Action, NodeId};
use crate::error::ExploreError;
use crate::runtime::{HostResponse, ProcessInput};

/// The number of sessions that processes may open. A simulated PostgreSQL server has room for 192,
/// and the property checks need some of their own.
const CONNECTIONS_MAX: usize = 180;

impl GlobalState {
    /// Applies a choice returned by [`choices`](GlobalState::choices).
    #[inline]
    pub(crate) fn apply(&mut self, choice: Choice) -> Result<(), PathAbort> {
        let is_tallied = self.race.is_some();
        if is_tallied {
            self.begin_tallied_step();
        }
        self.state.path.push(choice);
        let applied = self.apply_choice(choice);
        if is_tallied {
            self.end_tallied_step();
        }
        // An interrupt (a limit or Ctrl-C) takes precedence over the step's result. It makes the
        // running statement fail, and the SQL or the process may have caught that error.
        if interrupt::is_pending() {
            interrupt::attribute(|| self.describe_step(choice));
            ExploreError::check_interrupt()?;
        }
        applied?;
        Ok(ExploreError::count_step()?)
    }

    #[inline]
    fn apply_choice(&mut self, choice: Choice) -> Result<(), PathAbort> {
        self.effects.response = None;
        self.effects.process = self.process_of(choice).map(|p| p as u8);
        self.effects.session = None;
        self.effects.request = None;
        self.effects.waits = false;
        self.effects.pauses = false;
        self.effects.follows_pause = false;
        self.effects.finished = false;
        self.effects.entered.clear();
        let is_tracked = self.config.tracks_footprints
            || !self.findings.has_contention
            || self.is_tracing()
            || !self.monitors.is_empty();
        let committed = self
            .config
            .has_programs
            .then(|| self.db.committed_version());
        if is_tracked {
            self.apply_tracked(choice)?;
        } else {
            self.dispatch(choice)?;
        }
        if let Some(committed) = committed {
            self.note_progress(committed);
        }
        if self.effects.waits {
            self.check_blockers()
        } else {
            Ok(())
        }
    }

    /// Returns whether the statements of the execution, or the rows that they read and write, are
    /// being traced.
    #[inline]
    pub(crate) fn is_tracing(&self) -> bool {
        self.config.trace_level != TraceLevel::Off
    }

    /// Applies a choice and passes its events to the monitors. It also records the objects that the
    /// step reads and writes, if the search needs them or has not yet seen any conflict between
    /// processes. This is the slow path, for when more than the next state is needed.
    #[inline(never)]
    fn apply_tracked(&mut self, choice: Choice) -> Result<(), PathAbort> {
        let records = self.config.tracks_footprints || !self.findings.has_contention;
        if records {
            self.db.begin_footprint();
            self.touched.clear();
        }
        let before_micros = self.db.now_micros();
        let result = self.apply_monitored(choice);
        // The server's clock may advance while a statement runs, and new sleeps are measured from
        // it.
        if self.db.now_micros() != before_micros {
            self.touch(ExplorerObject::Time);
        }
        if records && !self.config.tracks_footprints {
            self.db.end_footprint();
        }
        result
    }

    fn apply_monitored(&mut self, choice: Choice) -> Result<(), PathAbort> {
        // Do not trace a clock advance, because no process acts in it. It may run statements to
        // find the next deadline, but those are undone, and must not appear in the trace.
        if self.is_tracing()
            && !matches!(choice, Choice::Advance(_))
            && let Some(tracer) = self.db.tracer()
        {
            tracer.begin(self.config.trace_level);
        }
        let applied = self.dispatch(choice);
        let mut traced = Ok(());
        if self.is_tracing() {
            self.traces = self.db.tracer().map(Tracer::end).unwrap_or_default();
            traced = self.extend_logs().and(self.extend_history());
        }
        if !self.findings.has_contention {
            self.detect_contention();
        }
        // A failure reported by the process itself takes precedence over one found by tracing or
        // monitors.
        applied?;
        traced?;
        // Monitors see a preempted statement when it finishes or blocks, like any other.
        if !self.monitors.is_empty() && !matches!(choice, Choice::Preempt(..)) {
            self.notify_monitors(choice)?;
        }
        Ok(())
    }

    /// Returns the footprint of the last choice: the objects that it read and wrote, both inside
    /// and outside the server. Valid only while footprints are tracked.
    pub(crate) fn take_footprint(&mut self) -> Footprint {
        let mut footprint = Footprint::default();
        self.take_footprint_into(&mut footprint);
        footprint
    }

    /// Like `take_footprint`, but reuses the allocations of `footprint`.
    pub(crate) fn take_footprint_into(&mut self, footprint: &mut Footprint) {
        self.db.footprint_into(footprint);
        self.db.end_footprint();
        if let Some(process) = self.effects.process {
            self.touch(ExplorerObject::Process(usize::from(process)));
        }
        footprint.writes.extend_from_slice(&self.touched);
        footprint.writes.sort_unstable();
        footprint.writes.dedup();
    }

    /// Adds an object outside the server to the footprint of the current choice, as both read and
    /// written. Two choices that touch the same object are then explored in both orders.
    pub(crate) fn touch(&mut self, object: ExplorerObject) {
        if self.config.tracks_footprints {
            self.touched.push(object.id());
        }
    }

    #[inline(always)]
    fn dispatch(&mut self, choice: Choice) -> Result<(), PathAbort> {
        match choice {
            Choice::Step(ProcessId(p), request) => self.step(usize::from(p), request.0),
            Choice::Resume(s) => self.resume(s),
            Choice::Continue(s) => self.apply_server_event(s, ServerEvent::Continue),
            Choice::Route(s, backend) => {
                self.apply_server_event(s, |s| ServerEvent::Route(s, backend))
            }
            Choice::Deadlock(s) => self.apply_server_event(s, ServerEvent::Deadlock),
            Choice::Expire(s) => self.apply_server_event(s, ServerEvent::Expire),
            Choice::Crash(ProcessId(p)) => self.crash(usize::from(p)),
            Choice::DetectDisconnect(s) => {
                self.effects.session = Some(s.0);
                let server = self.server_id(usize::from(s.0));
                self.db.terminate(server);
                Ok(())
            }
            Choice::Kill(s) => self.kill(usize::from(s.0)),
            Choice::LoseConnection(ProcessId(p), request, loss) => {
                self.lose_connection(usize::from(p), request.0, loss)
            }
            Choice::RunLate(s) => self.deliver_late_request(usize::from(s.0)),
            Choice::Advance(by) => {
                self.advance_clock(by);
                Ok(())
            }
            Choice::Cancel(ProcessId(p), request) => {
                self.spend_budget(Some(Fault::Cancel), |budget| &mut budget.cancels);
                let process = usize::from(p);
                self.record_request(process, request.0);
                self.tally_cancellation(process);
                self.deliver(process, ProcessInput::Cancel(request.0))
            }
            Choice::Preempt(run, point) => self.preempt(run, point),
        }
    }

    #[inline(never)]
    fn resume(&mut self, session: SessionId) -> Result<(), PathAbort> {
        let conn = usize::from(session.0);
        match self.notification_wait(conn) {
            Some(request) => {
                let process = usize::from(self.state.connections[conn].process);
                self.receive(process, request, conn, true)
            }
            None => self.apply_server_event(session, ServerEvent::Resume),
        }
    }

    #[inline(never)]
    fn preempt(&mut self, run: Run, point: u16) -> Result<(), PathAbort> {
        self.spend_budget(Some(Fault::Preemption), |budget| &mut budget.preemptions);
        self.db.set_pause(Some(PauseAt::numbered(point)));
        let result = self.dispatch(run.into());
        self.db.set_pause(None);
        result
    }

    #[inline]
    pub(super) fn spend_budget(
        &mut self,
        fault: Option<Fault>,
        counter: impl FnOnce(&mut Budget) -> &mut u32,
    ) {
        if self.config.is_live {
            return;
        }
        // The clock needs no footprint object, because an advance conflicts with everything.
        if let Some(fault) = fault {
            self.touch(ExplorerObject::Budget(fault));
        }
        let mut budget = self.state.budget;
        *counter(&mut budget) -= 1;
        match fault {
            Some(Fault::Crash | Fault::Kill | Fault::Loss) => self.note_fault(&mut budget),
            // A reply that overtakes another takes no time, so it excuses nothing.
            Some(Fault::Delay) => self.findings.has_fault = true,
            _ => {}
        }
        self.set_budget(budget);
    }

    /// Records a crash, a lost connection or a pause in `budget`, which the caller is about to set.
    pub(super) fn note_fault(&mut self, budget: &mut Budget) {
        self.findings.has_fault = true;
        budget.has_fault |= self.config.has_lasting_workers;
    }

    /// Stores in `effects` which pending request of `process` the current step sends or completes,
    /// so that monitors and schedules can refer to it.
    pub(super) fn record_request(&mut self, process: usize, request: u32) {
        let found = self.node(process).find(request).map(|(at, _)| at);
        self.effects.request = found.map(|at| (self.state.processes[process].node, at));
    }

    /// Detects contention: whether the acting process accessed a server object that another process
    /// wrote.
    fn detect_contention(&mut self) {
        let Some(process) = self.effects.process else {
            return;
        };
        let Footprint { reads, writes } = self.db.footprint();
        let is_accessed =
            |object| reads.binary_search(object).is_ok() || writes.binary_search(object).is_ok();
        self.findings.has_contention |= self.state.writers.iter().any(|(object, writer)| {
            *writer != process && *object >= Footprint::SHARED_BELOW && is_accessed(object)
        });
        let written = writes.into_iter().map(|object| (object, process));
        self.state.writers.extend(written);
    }

    #[inline(never)]
    fn step(&mut self, process: usize, request: u32) -> Result<(), PathAbort> {
        if self.config.is_live && matches!(request, START_REQUEST | OUTAGE_START_REQUEST) {
            return self.start_worker(process, request == OUTAGE_START_REQUEST);
        }
        if self.config.has_programs {
            self.begin_step(process, request);
            if request == START_REQUEST {
                return self.start_late(process);
            }
        }
        let node = self.state.processes[process].node;
        let trie = &self.tries[self.config.actors[process].trie];
        let (at, pending) = trie
            .node(node)
            .find(request)
            .expect("a choice should refer to a pending request");
        self.effects.request = Some((node, at));
        match &pending.action {
            Action::Run(local, sent) => {
                let conn = self.find_connection(process, *local);
                self.effects.session = Some(conn as u8);
                // A request sent before its session was closed still reaches the server.
                let client = self.state.connections[conn].client;
                if client == ClientState::Lost || (client == ClientState::Closed && !pending.orphan)
                {
                    let error = self.error_response(process, request, connection_lost_error());
                    return self.respond(process, request, conn, error);
                }
                let submitted = if self.is_tracing() {
                    SubmitResult::Other(self.submit(conn, &sent.clone()))
                } else {
                    self.counters.statements += 1;
                    let session = self.server_id(conn);
                    match self.db.response_interning() {
                        Some(server) => server.submit_interned(session, sent),
                        None => SubmitResult::Other(self.db.submit(session, sent)),
                    }
                };
                match submitted {
                    SubmitResult::Interned(number) => {
                        self.respond_memoized(process, request, conn, number)
                    }
                    SubmitResult::Other(progress) => {
                        self.handle_progress(process, request, conn, progress)
                    }
                }
            }
            &Action::Receive { local, waits } => self.receive(
                process,
                request,
                self.find_connection(process, local),
                waits,
            ),
            Action::Local(action) => self.perform_local(process, request, &action.clone()),
            &Action::Notified(local) => self.notify_program(process, request, local),
            &Action::Cancel(local) => self.cancel_running(process, local),
            Action::Connect => self.connect(process, request),
            Action::Wake(_) if self.outstanding(process).next().is_some() => self.deliver(
                process,
                ProcessInput::Response(request, HostResponse::Performed),
            ),
            Action::Sleep(_) | Action::Wake(_) => self.deliver(
                process,
                ProcessInput::Response(request, HostResponse::Slept),
            ),
        }
    }

    #[cold]
    fn connect(&mut self, process: usize, request: u32) -> Result<(), PathAbort> {
        let local = self.node(process).sessions;
        if self.state.connections.len() >= CONNECTIONS_MAX {
            return Err(PathAbort::Error(ExploreError::TooMany(format!(
                "process `{}` opens too many sessions: all processes together may open \
                 {CONNECTIONS_MAX} in one run; make it reuse its connections, or, if it repeats \
                 its steps, limit that with `bounds.rounds`",
                self.config.actors[process].name
            ))));
        }
        if local == u16::MAX {
            return Err(PathAbort::Error(ExploreError::TooMany(format!(
                "process `{}` has opened {local} sessions in one run, which is the limit; make it \
                 reuse its connections, or poll less often",
                self.config.actors[process].name
            ))));
        }
        let conn = match self.reserved_connection(process, local)? {
            Some(conn) => conn,
            None => {
                let id = open_session(&mut self.db, &self.config.actors[process], local)?;
                debug_assert_eq!(self.connection_index(id), self.state.connections.len());
                self.add_connection(Connection::open(process, local));
                self.state.connections.len() - 1
            }
        };
        self.effects.session = Some(conn as u8);
        self.deliver(
            process,
            ProcessInput::Response(request, HostResponse::Connected(Ok(()))),
        )
    }

    /// Handles the server's progress on a request that was just submitted.
    #[inline(never)]
    pub(super) fn handle_progress(
        &mut self,
        process: usize,
        request: u32,
        conn: usize,
        progress: Progress,
    ) -> Result<(), PathAbort> {
        let state = self.state.connections[conn];
        match progress {
            Progress::Done(response) => return self.respond(process, request, conn, response),
            Progress::Paused => self.effects.pauses = true,
            Progress::Blocked => {
                self.counters.waits += 1;
                self.findings.has_contention = true;
                if self.db.pool_size() > 0
                    && let Some(pooler) = self.db.protocol()
                {
                    self.findings.has_exhausted_pool |= pooler.is_pool_exhausted();
                }
                self.effects.waits = true;
            }
        }
        let in_flight = Some(request);
        self.set_connection(conn, Connection { in_flight, ..state });
        Ok(())
    }

    /// Submits a request to the server and records it in the statement trace, if there is one.
    pub(super) fn submit(&mut self, conn: usize, request: &Request) -> Progress {
        self.counters.statements += 1;
        let now_micros = self.db.now_micros();
        let progress = self.db.submit(self.server_id(conn), request);
        if let Some(serial) = &mut self.state.serial {
            serial.record_request(conn, request, now_micros);
        }
        self.record_progress(conn, &progress);
        progress
    }

    fn pending_request(&self, process: usize, at: usize) -> Request {
        match &self.node(process).pending[at].action {
            Action::Run(_, request) => request.clone(),
            _ => unreachable!("only statements are sent"),
        }
    }

    /// Wraps `error` in the response variant that matches the request.
    fn error_response(
        &self,
        process: usize,
        request: u32,
        error: rowlock_model::DbError,
    ) -> Response {
        let batch = self
            .node(process)
            .find(request)
            .is_some_and(|(_, pending)| {
                matches!(pending.action, Action::Run(_, Request::Batch(_)))
            });
        if batch {
            Response::Batch(Err(error))
        } else {
            Response::Exec(Err(error))
        }
    }

    /// Delivers a response that the server has cached under the id `number` to the client of a
    /// connection. If the process has received that response in the same state before, it moves to
    /// its next state without the response being copied or compared.
    #[inline(always)]
    fn respond_memoized(
        &mut self,
        process: usize,
        request: u32,
        conn: usize,
        number: u32,
    ) -> Result<(), PathAbort> {
        let state = self.state.connections[conn];
        let node = self.state.processes[process].node;
        let trie = self.config.actors[process].trie;
        let is_plain = state.client == ClientState::Open
            && state.in_flight.is_none()
            && !self.is_observed()
            && !self.db.is_terminated(self.server_id(conn));
        if is_plain && let Some(next) = self.tries[trie].memoized_child(node, request, number) {
            return self.enter(process, next);
        }
        self.respond_materialized(process, request, conn, number, is_plain)
    }

    /// The slow path of `respond_memoized`, which fetches the full response and delivers it. If the
    /// delivery only advances the process (`is_plain`), the resulting trie node is cached under
    /// `number` for the next time.
    #[inline(never)]
    fn respond_materialized(
        &mut self,
        process: usize,
        request: u32,
        conn: usize,
        number: u32,
        is_plain: bool,
    ) -> Result<(), PathAbort> {
        let node = self.state.processes[process].node;
        let trie = self.config.actors[process].trie;
        let response = self
            .db
            .response_interning()
            .expect("the server has interned this response")
            .interned_response(number);
        let is_awaited = self.tries[trie].node(node).find(request);
        let is_awaited = is_awaited.is_some_and(|(_, pending)| !pending.orphan);
        let event = (is_plain && is_awaited).then(|| {
            let host_response = match response.clone() {
                Response::Exec(result) => HostResponse::Exec(result),
                Response::Batch(result) => HostResponse::Batch(result),
            };
            ProcessInput::Response(request, host_response)
        });
        self.respond(process, request, conn, response)?;
        if let Some(event) = event {
            self.tries[trie].cache_memoized_child(node, request, number, &event);
        }
        Ok(())
    }

    /// Returns whether events are being recorded or monitored.
    #[inline]
    pub(crate) fn is_observed(&self) -> bool {
        self.config.recording || !self.monitors.is_empty() || self.race.is_some()
    }

    /// Delivers the response to `request` to the client of a connection.
    #[inline(never)]
    pub(super) fn respond(
        &mut self,
        process: usize,
        request: u32,
        conn: usize,
        response: Response,
    ) -> Result<(), PathAbort> {
        if let Some(error) = response.error() {
            self.findings.has_contention |= matches!(
                error.class,
                ErrorClass::Serialization
                    | ErrorClass::Deadlock
                    | ErrorClass::Contention
                    | ErrorClass::Unique
            );
            // A deadlock error names the sessions in the cycle, so identical processes are no
            // longer interchangeable, and symmetry reduction must be turned off.
            if error.class == ErrorClass::Deadlock {
                self.learned.learn(Fact::IdentityObserved);
            }
            // An external program that works on a real server is unlikely to have a syntax error.
            // If its SQL cannot be parsed, assume that the simulator lacks the syntax.
            let is_unparsed = self.config.actors[process].is_external && error.is_parser_failure();
            if error.class == ErrorClass::Unsupported || is_unparsed {
                return Err(PathAbort::Unsupported(
                    self.describe_unsupported(process, request, error),
                ));
            }
        }
        let mut state = self.state.connections[conn];
        state.in_flight = None;
        state.is_held_back = false;
        if state.client == ClientState::Open && self.db.is_terminated(self.server_id(conn)) {
            state.client = ClientState::Lost;
        }
        self.set_connection(conn, state);
        if self.config.recording || !self.monitors.is_empty() {
            self.effects.response = Some(response.clone());
        }
        if self.race.is_some() {
            self.tally_response(request, conn, &response);
        }
        let orphan = self
            .node(process)
            .find(request)
            .is_none_or(|(_, pending)| pending.orphan);
        let host_response = match response {
            _ if orphan => HostResponse::Discarded,
            _ if self.config.actors[process].is_external => self.client_reply(conn, response),
            Response::Exec(result) => HostResponse::Exec(result),
            Response::Batch(result) => HostResponse::Batch(result),
        };
        self.deliver(process, ProcessInput::Response(request, host_response))
    }

    /// Combines a response with the session details that a wire protocol client also gets, such as
    /// the transaction status and notifications. These have their default values if the connection
    /// is no longer open.
    fn client_reply(&mut self, conn: usize, response: Response) -> HostResponse {
        let session = self.server_id(conn);
        let report = match self.db.protocol() {
            Some(server) if self.state.connections[conn].client == ClientState::Open => {
                server.take_report(session)
            }
            _ => SessionReport::default(),
        };
        let reply = ClientReply { response, report };
        let is_empty = reply.response.replies().iter().all(|it| it.rows.is_empty());
        if !is_empty || !self.config.is_live {
            return HostResponse::Client(Arc::new(reply));
        }
        let shared = self.empty_replies.get(&reply).cloned();
        HostResponse::Client(shared.unwrap_or_else(|| {
            let reply = Arc::new(reply);
            self.empty_replies.insert(Arc::clone(&reply));
            reply
        }))
    }

    fn describe_unsupported(
        &self,
        process: usize,
        request: u32,
        error: &rowlock_model::DbError,
    ) -> Unsupported {
        let node = self.node(process);
        let sql = node
            .find(request)
            .and_then(|(at, _)| node.host_request(at).sql().cloned());
        Unsupported {
            what: error.full_message().into_owned(),
            sql,
            position: error.position,
            owner: None,
        }
    }

    /// Applies an event that the server initiates in a session.
    #[inline(never)]
    fn apply_server_event(
        &mut self,
        session: SessionId,
        event: impl FnOnce(SessionId) -> ServerEvent,
    ) -> Result<(), PathAbort> {
        let conn = usize::from(session.0);
        self.effects.session = Some(session.0);
        let server = self.server_id(conn);
        let process = usize::from(self.state.connections[conn].process);
        let running = self.state.connections[conn].in_flight;
        if let Some(request) = running {
            self.record_request(process, request);
        }
        let event = event(server);
        let is_canceled = matches!(event, ServerEvent::Expire(_)) && self.is_wait_canceled(conn);
        let canceled = is_canceled.then(|| self.cancel_on_server(conn)).flatten();
        let progress = canceled.unwrap_or_else(|| self.db.apply_event(event));
        self.record_progress(conn, &progress);
        match progress {
            Progress::Paused => {
                self.effects.pauses = true;
                Ok(())
            }
            Progress::Blocked => {
                // A resumed session that blocks again has already contended.
                self.findings.has_contention = true;
                self.effects.waits = true;
                Ok(())
            }
            Progress::Done(response) => match running {
                Some(request) if self.has_client(conn) => {
                    self.respond(process, request, conn, response)
                }
                _ => {
                    let state = self.state.connections[conn];
                    self.set_connection(
                        conn,
                        Connection {
                            in_flight: None,
                            ..state
                        },
                    );
                    Ok(())
                }
            },
        }
    }

    /// Returns whether a client is present to receive a response on this connection.
    fn has_client(&self, conn: usize) -> bool {
        let Connection {
            process, client, ..
        } = self.state.connections[conn];
        let process = usize::from(process);
        let running = self.state.processes[process].phase == Phase::Running;
        // A closed session still belongs to its process while its last statement is in flight.
        running
            && (client == ClientState::Open
                || (client == ClientState::Closed && self.has_request(conn)))
    }

    fn has_request(&self, conn: usize) -> bool {
        let Connection {
            process,
            in_flight: running,
            ..
        } = self.state.connections[conn];
        running.is_some_and(|request| self.node(usize::from(process)).find(request).is_some())
    }

    #[inline(never)]
    fn crash(&mut self, process: usize) -> Result<(), PathAbort> {
        self.spend_budget(Some(Fault::Crash), |budget| &mut budget.crashes);
        self.end_process(process, Phase::Crashed);
        for conn in self.connection_range(process) {
            let state = self.state.connections[conn];
            let is_unused = matches!(state.client, ClientState::Closed | ClientState::Reserved);
            if usize::from(state.process) != process || is_unused {
                continue;
            }
            let client = ClientState::Closed;
            let running = None;
            self.set_connection(
                conn,
                Connection {
                    client,
                    in_flight: running,
                    is_held_back: false,
                    ..state
                },
            );
            let server = self.server_id(conn);
            if self.config.detect_crashes_immediately && !self.db.is_terminated(server) {
                self.db.terminate(server);
            }
        }
        Ok(())
    }

    pub(crate) fn end_process(&mut self, process: usize, phase: Phase) {
        self.tally_end(process);
        let old = self.state.processes[process];
        let node = NodeId::NONE;
        self.set_process(
            process,
            ProcessState {
                node,
                phase,
                sleeps: 0,
                signals: 0,
                pause: Pause::default(),
                sole_request: None,
                ..old
            },
        );
        if self
            .state
            .timers
            .iter()
            .any(|timer| usize::from(timer.process) == process)
        {
            let mut timers = self.state.timers.clone();
            timers.retain(|timer| usize::from(timer.process) != process);
            self.set_timers(timers);
        }
    }

    #[inline(never)]
    fn kill(&mut self, conn: usize) -> Result<(), PathAbort> {
        self.spend_budget(Some(Fault::Kill), |budget| &mut budget.kills);
        self.effects.session = Some(conn as u8);
        let server = self.server_id(conn);
        self.db.terminate(server);
        let Connection {
            process,
            in_flight: running,
            ..
        } = self.state.connections[conn];
        let process = usize::from(process);
        match running {
            // The client gets the error immediately if it is waiting for a response, otherwise on
            // its next request.
            Some(request) => {
                self.record_request(process, request);
                let error = self.error_response(process, request, terminated_error());
                self.respond(process, request, conn, error)
            }
            None => Ok(()),
        }
    }

    #[inline(never)]
    fn lose_connection(
        &mut self,
        process: usize,
        request: u32,
        loss: Loss,
    ) -> Result<(), PathAbort> {
        self.spend_budget(Some(Fault::Loss), |budget| &mut budget.drops);
        self.record_request(process, request);
        let Some((at, pending)) = self.node(process).find(request) else {
            unreachable!("a choice should refer to a pending request");
        };
        let (Action::Run(local, _) | Action::Receive { local, .. }) = pending.action else {
            unreachable!("only statements can be lost");
        };
        let conn = self.find_connection(process, local);
        self.effects.session = Some(conn as u8);
        let mut state = self.state.connections[conn];
        state.client = ClientState::Lost;
        match loss {
            Loss::NotArrived => {}
            Loss::ReplyLost => {
                if let Progress::Done(response) =
                    self.submit(conn, &self.pending_request(process, at))
                    && let Some(error) = response.error()
                    && error.class == ErrorClass::Unsupported
                {
                    return Err(PathAbort::Unsupported(
                        self.describe_unsupported(process, request, error),
                    ));
                }
            }
            Loss::StillRunning => {
                let request = self.pending_request(process, at);
                state.late = Some(self.intern_late_request(request));
            }
        }
        self.set_connection(conn, state);
        let error = self.error_response(process, request, connection_lost_error());
        self.respond(process, request, conn, error)
    }

    /// Stores a statement that will reach the server after its client has seen the connection fail,
    /// and returns its key in `late_requests`.
    fn intern_late_request(&mut self, request: Request) -> u64 {
        let digest = digest_of(&request) as u64;
        self.late_requests.insert(digest, request);
        digest
    }

    #[inline(never)]
    fn deliver_late_request(&mut self, conn: usize) -> Result<(), PathAbort> {
        self.effects.session = Some(conn as u8);
        let state = self.state.connections[conn];
        let number = state
            .late
            .expect("a `RunLate` choice should refer to a delayed statement");
        self.set_connection(
            conn,
            Connection {
                late: None,
                ..state
            },
        );
        let request = self.late_requests[&number].clone();
        match self.submit(conn, &request) {
            Progress::Blocked => self.effects.waits = true,
            Progress::Paused => self.effects.pauses = true,
            Progress::Done(response) => {
                if self.config.recording || !self.monitors.is_empty() {
                    self.effects.response = Some(response);
                }
            }
        }
        Ok(())
    }

    /// Checks that every waiting session has a blocker. Otherwise the simulator has missed a
    /// wake-up or a deadlock, and the search would skip the executions that follow it.
    pub(crate) fn check_blockers(&self) -> Result<(), PathAbort> {
        let Some(session) = self.db.waiter_without_blocker() else {
            return Ok(());
        };
        let name = self.session_name(self.connection_index(session));
        let wait = self.db.waits().into_iter().find(|w| w.session == session);
        let object = wait.map_or_else(|| "a lock".to_owned(), |wait| wait.object);
        Err(PathAbort::Error(ExploreError::Internal(format!(
            "{name} waits for {object}, but no session blocks it"
        ))))
    }

    /// Adds the reads and writes of the last step to the history, and checks for anomalies if a
    /// transaction ended.
    fn extend_history(&mut self) -> Result<(), PathAbort> {
        let Some(history) = &mut self.state.history else {
            return Ok(());
        };
        let lost = self.traces.iter().find_map(|(_, trace)| match trace {
            TraceEvent::Untraced(feature) => Some(*feature),
            _ => None,
        });
        if let Some(feature) = lost.or(self.db.tracer().is_none().then_some("this database")) {
            return Err(PathAbort::unsupported(format!(
                "the anomaly checks, such as `no G2`, cannot be used with {feature}; use the \
                 guarantee `no race` instead"
            )));
        }
        if history.add(&self.traces, self.config.first_session) {
            self.step_checks.check_history(self)?;
        }
        Ok(())
    }
}
