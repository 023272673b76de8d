//! Carrying out a choice.

use rowlock_model::ErrorClass;
use rowlock_model::schedule::{Choice, Loss, ProcessId, SessionId};
use rowlock_model::verdict::Unsupported;

use super::global::{
    Budget, Client, Flaw, Line, Phase, Process, World, broken, open_session, terminated,
};
use super::trie::{Action, NodeId};
use crate::error::ExploreError;
use crate::reduction::footprints::{Fault, Own};
use crate::runtime::{Event, Given};
use rowlock_engine::database::{Answer, Footprint, Internal, Progress, Request, Submitted};
use rowlock_engine::trace::{Detail, Tracer};

impl World {
    /// Carries out a choice that [`choices`](World::choices) listed.
    #[inline]
    pub(crate) fn apply(&mut self, choice: Choice) -> Result<(), Flaw> {
        self.happened.answer = None;
        self.happened.process = self.process_of(choice).map(|p| p as u8);
        self.happened.session = None;
        self.happened.request = None;
        self.happened.waits = false;
        self.happened.pauses = false;
        self.happened.finished = false;
        self.happened.entered.clear();
        let is_followed = self.tracking
            || !self.contention.found
            || self.is_audited()
            || !self.monitors.is_empty();
        match is_followed {
            true => self.carry_out_followed(choice),
            false => self.carry_out(choice),
        }
    }

    /// Whether somebody keeps the statements of a run, or the rows that they read and write.
    #[inline]
    pub(crate) fn is_audited(&self) -> bool {
        self.detail != Detail::Nothing
    }

    /// Carries out a choice of which somebody wants to know more than the state behind it.
    #[inline(never)]
    fn carry_out_followed(&mut self, choice: Choice) -> Result<(), Flaw> {
        let records = self.tracking || !self.contention.found;
        if records {
            self.db.begin_footprint();
            self.touched.clear();
        }
        let before_micros = self.db.now_micros();
        let result = self.carry_out_watched(choice);
        // A server's time may pass by itself while a statement runs: sleeps that begin count from it.
        if self.db.now_micros() != before_micros {
            self.touch(Own::Time);
        }
        if records && !self.tracking {
            self.db.end_footprint();
        }
        result
    }

    fn carry_out_watched(&mut self, choice: Choice) -> Result<(), Flaw> {
        if self.is_audited()
            && let Some(tracer) = self.db.tracer()
        {
            tracer.begin(self.detail);
        }
        let carried = self.carry_out(choice);
        let mut traced = Ok(());
        if self.is_audited() {
            self.traces = self.db.tracer().map(Tracer::end).unwrap_or_default();
            traced = self.extend_logs().and(self.extend_history());
        }
        if !self.contention.found {
            self.meet();
        }
        // What a process says of itself comes before what is said about it.
        carried?;
        traced?;
        if !self.monitors.is_empty() {
            self.watch(choice)?;
        }
        Ok(())
    }

    /// Everything that the last choice touched, in the server and here. Only while tracking.
    pub(crate) fn take_footprint(&mut self) -> Footprint {
        let mut footprint = Footprint::default();
        self.take_footprint_into(&mut footprint);
        footprint
    }

    /// The same, in memory that is there.
    pub(crate) fn take_footprint_into(&mut self, footprint: &mut Footprint) {
        self.db.footprint_into(footprint);
        self.db.end_footprint();
        if let Some(process) = self.happened.process {
            self.touch(Own::Process(usize::from(process)));
        }
        footprint.writes.extend_from_slice(&self.touched);
        footprint.writes.sort_unstable();
        footprint.writes.dedup();
    }

    /// Notes that the present choice depends on an object of the explorer and changes it.
    pub(crate) fn touch(&mut self, object: Own) {
        if self.tracking {
            self.touched.push(object.name());
        }
    }

    #[inline(always)]
    fn carry_out(&mut self, choice: Choice) -> Result<(), Flaw> {
        match choice {
            Choice::Step(ProcessId(p), request) => self.step(usize::from(p), request.0),
            Choice::Resume(s) => self.internal(s, Internal::Resume),
            Choice::Continue(s) => self.internal(s, Internal::Continue),
            Choice::Route(s, backend) => self.internal(s, |s| Internal::Route(s, backend)),
            Choice::Deadlock(s) => self.internal(s, Internal::Deadlock),
            Choice::Expire(s) => self.internal(s, Internal::Expire),
            Choice::Crash(ProcessId(p)) => self.crash(usize::from(p)),
            Choice::Notice(s) => {
                self.happened.session = Some(s.0);
                let server = self.server_id(usize::from(s.0));
                self.db.terminate(server);
                Ok(())
            }
            Choice::Kill(s) => self.kill(usize::from(s.0)),
            Choice::Lose(ProcessId(p), request, loss) => self.lose(usize::from(p), request.0, loss),
            Choice::Late(s) => self.late(usize::from(s.0)),
            Choice::Advance(by) => {
                self.spend(None, |budget| &mut budget.clock);
                let now = self.db.now_micros();
                self.db.set_now_micros(now + by);
                Ok(())
            }
            Choice::Cancel(ProcessId(p), request) => {
                self.spend(Some(Fault::Cancel), |budget| &mut budget.cancels);
                let process = usize::from(p);
                self.note_request(process, request.0);
                self.deliver(process, Event::Cancel(request.0))
            }
        }
    }

    #[inline]
    fn spend(&mut self, fault: Option<Fault>, of: impl FnOnce(&mut Budget) -> &mut u32) {
        // The clock is no object: moving it conflicts with everything.
        if let Some(fault) = fault {
            self.touch(Own::Budget(fault));
        }
        let mut budget = self.budget;
        *of(&mut budget) -= 1;
        self.set_budget(budget);
    }

    /// Remembers which request the choice is about.
    fn note_request(&mut self, process: usize, request: u32) {
        let found = self.node(process).find(request).map(|(at, _)| at);
        self.happened.request = found.map(|at| (self.processes[process].node, at));
    }

    /// Sees whom the process that acts meets in the server.
    fn meet(&mut self) {
        let Some(process) = self.happened.process else {
            return;
        };
        let Footprint { reads, writes } = self.db.footprint();
        for object in reads.iter().chain(&writes) {
            self.contention.found |= self.contention.writers.iter().any(|(other, writer)| {
                other == object && *writer != process && *object >= Footprint::SHARED_BELOW
            });
        }
        let written = writes.into_iter().map(|object| (object, process));
        self.contention.writers.extend(written);
    }

    #[inline(never)]
    fn step(&mut self, process: usize, request: u32) -> Result<(), Flaw> {
        let node = self.processes[process].node;
        let trie = &self.tries[self.actors[process].trie];
        let (at, pending) = trie
            .node(node)
            .find(request)
            .expect("a choice names a pending request");
        self.happened.request = Some((node, at));
        match &pending.action {
            Action::Run(local, sent) => {
                let line = self.line(process, *local);
                self.happened.session = Some(line as u8);
                // What was sent before its session was closed still arrives.
                let client = self.lines[line].client;
                if client == Client::Lost || (client == Client::Away && !pending.orphan) {
                    let error = self.refusal(process, request, broken());
                    return self.answer(process, request, line, error);
                }
                let submitted = match self.is_audited() {
                    true => Submitted::Other(self.submit(line, &sent.clone())),
                    false => {
                        self.statements += 1;
                        self.db.submit_numbered(self.server_id(line), sent)
                    }
                };
                match submitted {
                    Submitted::Known(number) => self.answer_known(process, request, line, number),
                    Submitted::Other(progress) => self.go_on(process, request, line, progress),
                }
            }
            Action::Connect => self.connect(process, request),
            Action::Sleep(_) => self.deliver(process, Event::Reply(request, Given::Slept)),
        }
    }

    #[cold]
    fn connect(&mut self, process: usize, request: u32) -> Result<(), Flaw> {
        let local = self.node(process).sessions;
        if self.lines.len() >= 200 {
            return Err(Flaw::Error(ExploreError::TooMany(format!(
                "process `{}` opens more and more sessions; bound its rounds",
                self.actors[process].name
            ))));
        }
        let id = open_session(&mut self.db, &self.actors[process], local)?;
        debug_assert_eq!(self.line_of(id), self.lines.len());
        self.happened.session = Some(self.lines.len() as u8);
        self.add_line(Line::open(process, local));
        self.deliver(process, Event::Reply(request, Given::Connected(Ok(()))))
    }

    /// A request that was sent has got so far.
    #[inline(never)]
    fn go_on(
        &mut self,
        process: usize,
        request: u32,
        line: usize,
        progress: Progress,
    ) -> Result<(), Flaw> {
        let state = self.lines[line];
        match progress {
            Progress::Done(answer) => self.answer(process, request, line, answer),
            Progress::Pauses => {
                self.happened.pauses = true;
                let running = Some(request);
                self.set_line(line, Line { running, ..state });
                Ok(())
            }
            Progress::Waits => {
                self.waits += 1;
                self.contention.found = true;
                self.happened.waits = true;
                let running = Some(request);
                self.set_line(line, Line { running, ..state });
                Ok(())
            }
        }
    }

    /// Gives a request to the server, and tells whoever keeps the statements of a run.
    fn submit(&mut self, line: usize, request: &Request) -> Progress {
        self.statements += 1;
        let now_micros = self.db.now_micros();
        let progress = self.db.submit(self.server_id(line), request);
        if let Some(serial) = &mut self.serial {
            serial.sent(line, request, now_micros);
        }
        self.note_progress(line, &progress);
        progress
    }

    fn request(&self, process: usize, at: usize) -> Request {
        match &self.node(process).pending[at].action {
            Action::Run(_, request) => request.clone(),
            Action::Connect | Action::Sleep(_) => unreachable!("only statements are sent"),
        }
    }

    /// The answer of the matching kind that carries `error`.
    fn refusal(&self, process: usize, request: u32, error: rowlock_model::DbError) -> Answer {
        let batch = self
            .node(process)
            .find(request)
            .is_some_and(|(_, pending)| {
                matches!(pending.action, Action::Run(_, Request::Batch(_)))
            });
        match batch {
            true => Answer::Batch(Err(error)),
            false => Answer::Exec(Err(error)),
        }
    }

    /// The client of `line` gets an answer to `request` that the server gave by number.
    #[inline(always)]
    fn answer_known(
        &mut self,
        process: usize,
        request: u32,
        line: usize,
        number: u32,
    ) -> Result<(), Flaw> {
        let state = self.lines[line];
        let node = self.processes[process].node;
        let trie = self.actors[process].trie;
        let is_plain = state.client == Client::Open
            && state.running.is_none()
            && !self.is_watched()
            && !self.db.is_gone(self.server_id(line));
        if is_plain && let Some(next) = self.tries[trie].after_known(node, request, number) {
            return self.enter(process, next);
        }
        self.answer_spelled_out(process, request, line, number, is_plain)
    }

    /// The same by the answer itself. If nothing else happens (`is_plain`), its number will do next time.
    #[inline(never)]
    fn answer_spelled_out(
        &mut self,
        process: usize,
        request: u32,
        line: usize,
        number: u32,
        is_plain: bool,
    ) -> Result<(), Flaw> {
        let node = self.processes[process].node;
        let trie = self.actors[process].trie;
        let answer = self.db.known_answer(number);
        let heard = self.tries[trie].node(node).find(request);
        let heard = heard.is_some_and(|(_, pending)| !pending.orphan);
        let event = (is_plain && heard).then(|| {
            let given = match answer.clone() {
                Answer::Exec(result) => Given::Exec(result),
                Answer::Batch(result) => Given::Batch(result),
            };
            Event::Reply(request, given)
        });
        self.answer(process, request, line, answer)?;
        if let Some(event) = event {
            self.tries[trie].remember(node, request, number, &event);
        }
        Ok(())
    }

    /// Whether somebody looks at events.
    #[inline]
    pub(crate) fn is_watched(&self) -> bool {
        self.recording || !self.monitors.is_empty()
    }

    /// The client of `line` gets the answer to `request`.
    #[inline(never)]
    fn answer(
        &mut self,
        process: usize,
        request: u32,
        line: usize,
        answer: Answer,
    ) -> Result<(), Flaw> {
        if let Some(error) = answer.error() {
            self.contention.found |= matches!(
                error.class,
                ErrorClass::Serialization
                    | ErrorClass::Deadlock
                    | ErrorClass::Contention
                    | ErrorClass::Unique
            );
            // It names the sessions of the cycle.
            self.tells_apart |= error.class == ErrorClass::Deadlock;
            if error.class == ErrorClass::Unsupported {
                return Err(Flaw::Unsupported(
                    self.describe_unsupported(process, request, error),
                ));
            }
        }
        let mut state = self.lines[line];
        state.running = None;
        if state.client == Client::Open && self.db.is_gone(self.server_id(line)) {
            state.client = Client::Lost;
        }
        self.set_line(line, state);
        if self.recording || !self.monitors.is_empty() {
            self.happened.answer = Some(answer.clone());
        }
        let orphan = self
            .node(process)
            .find(request)
            .is_none_or(|(_, pending)| pending.orphan);
        let given = match answer {
            _ if orphan => Given::Forgotten,
            Answer::Exec(result) => Given::Exec(result),
            Answer::Batch(result) => Given::Batch(result),
        };
        self.deliver(process, Event::Reply(request, given))
    }

    fn describe_unsupported(
        &self,
        process: usize,
        request: u32,
        error: &rowlock_model::DbError,
    ) -> Unsupported {
        let node = self.node(process);
        let sql = match node.find(request).map(|(at, _)| node.ask(at)) {
            Some(crate::runtime::Ask::Exec(_, sql, _) | crate::runtime::Ask::Batch(_, sql)) => {
                Some(sql.clone())
            }
            _ => None,
        };
        Unsupported {
            what: error.message.to_string(),
            sql,
            position: error.position,
        }
    }

    /// Something that the server does by itself in a session.
    #[inline(never)]
    fn internal(
        &mut self,
        session: SessionId,
        event: impl FnOnce(SessionId) -> Internal,
    ) -> Result<(), Flaw> {
        let line = usize::from(session.0);
        self.happened.session = Some(session.0);
        let server = self.server_id(line);
        let process = usize::from(self.lines[line].process);
        let running = self.lines[line].running;
        if let Some(request) = running {
            self.note_request(process, request);
        }
        let event = event(server);
        let progress = self.db.internal(event);
        self.note_progress(line, &progress);
        match progress {
            Progress::Pauses => {
                self.happened.pauses = true;
                Ok(())
            }
            Progress::Waits => {
                // A resumed session that waits again has contended before.
                self.contention.found = true;
                self.happened.waits = true;
                Ok(())
            }
            Progress::Done(answer) => match running {
                Some(request) if self.is_heard(line) => self.answer(process, request, line, answer),
                _ => {
                    let state = self.lines[line];
                    self.set_line(
                        line,
                        Line {
                            running: None,
                            ..state
                        },
                    );
                    Ok(())
                }
            },
        }
    }

    /// Whether somebody is there to take an answer of this session.
    fn is_heard(&self, line: usize) -> bool {
        let Line {
            process, client, ..
        } = self.lines[line];
        let process = usize::from(process);
        let running = self.processes[process].phase == Phase::Running;
        // A closed session whose last statement is still under way belongs to its process.
        running && (client == Client::Open || (client == Client::Away && self.has_request(line)))
    }

    fn has_request(&self, line: usize) -> bool {
        let Line {
            process, running, ..
        } = self.lines[line];
        running.is_some_and(|request| self.node(usize::from(process)).find(request).is_some())
    }

    #[inline(never)]
    fn crash(&mut self, process: usize) -> Result<(), Flaw> {
        self.spend(Some(Fault::Crash), |budget| &mut budget.crashes);
        self.end_process(process, Phase::Crashed);
        for line in self.lines_around(process) {
            let state = self.lines[line];
            if usize::from(state.process) != process || state.client == Client::Away {
                continue;
            }
            let client = Client::Away;
            let running = None;
            self.set_line(
                line,
                Line {
                    client,
                    running,
                    ..state
                },
            );
            let server = self.server_id(line);
            if self.rules.prompt_notice && !self.db.is_gone(server) {
                self.db.terminate(server);
            }
        }
        Ok(())
    }

    pub(crate) fn end_process(&mut self, process: usize, phase: Phase) {
        let old = self.processes[process];
        let node = NodeId::NONE;
        self.set_process(
            process,
            Process {
                node,
                phase,
                only: None,
                ..old
            },
        );
        if self
            .timers
            .iter()
            .any(|timer| usize::from(timer.process) == process)
        {
            let mut timers = self.timers.clone();
            timers.retain(|timer| usize::from(timer.process) != process);
            self.set_timers(timers);
        }
    }

    #[inline(never)]
    fn kill(&mut self, line: usize) -> Result<(), Flaw> {
        self.spend(Some(Fault::Kill), |budget| &mut budget.kills);
        self.happened.session = Some(line as u8);
        let server = self.server_id(line);
        self.db.terminate(server);
        let Line {
            process, running, ..
        } = self.lines[line];
        let process = usize::from(process);
        match running {
            // The client hears of it at once if it waits for an answer, else when it asks next.
            Some(request) => {
                self.note_request(process, request);
                let error = self.refusal(process, request, terminated());
                self.answer(process, request, line, error)
            }
            None => Ok(()),
        }
    }

    #[inline(never)]
    fn lose(&mut self, process: usize, request: u32, loss: Loss) -> Result<(), Flaw> {
        self.spend(Some(Fault::Loss), |budget| &mut budget.losses);
        self.note_request(process, request);
        let Some((at, pending)) = self.node(process).find(request) else {
            unreachable!("a choice names a pending request");
        };
        let Action::Run(local, _) = pending.action else {
            unreachable!("only statements are lost");
        };
        let line = self.line(process, local);
        self.happened.session = Some(line as u8);
        let mut state = self.lines[line];
        state.client = Client::Lost;
        match loss {
            Loss::NotArrived => {}
            Loss::ReplyLost => {
                if let Progress::Done(answer) = self.submit(line, &self.request(process, at))
                    && let Some(error) = answer.error()
                    && error.class == ErrorClass::Unsupported
                {
                    return Err(Flaw::Unsupported(
                        self.describe_unsupported(process, request, error),
                    ));
                }
            }
            Loss::StillRunning => {
                let request = self.request(process, at);
                state.late = Some(self.number_late(request));
            }
        }
        self.set_line(line, state);
        let error = self.refusal(process, request, broken());
        self.answer(process, request, line, error)
    }

    /// Numbers a request that comes late; the same request has the same number.
    fn number_late(&mut self, request: Request) -> u32 {
        let known = self.late.iter().position(|late| *late == request);
        known.unwrap_or_else(|| {
            self.late.push(request);
            self.late.len() - 1
        }) as u32
    }

    #[inline(never)]
    fn late(&mut self, line: usize) -> Result<(), Flaw> {
        self.happened.session = Some(line as u8);
        let state = self.lines[line];
        let number = state.late.expect("a choice names a late statement");
        self.set_line(
            line,
            Line {
                late: None,
                ..state
            },
        );
        let request = self.late[number as usize].clone();
        match self.submit(line, &request) {
            Progress::Waits => self.happened.waits = true,
            Progress::Pauses => self.happened.pauses = true,
            Progress::Done(answer) => {
                if self.recording || !self.monitors.is_empty() {
                    self.happened.answer = Some(answer);
                }
            }
        }
        Ok(())
    }
}
