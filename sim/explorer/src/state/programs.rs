//! The sleeps and the notifications of external programs.
//!
//! A worker may poll hundreds of times before a lease expires, so its sleeps cannot all end in every
//! state. A sleep ends *in turn* when no work is enabled and no other program's sleep is due
//! earlier. That is free, and has one outcome. It ends *out of turn* in any other state, which counts
//! against `Bounds::sleeps`, and is offered only while some process does more than repeat itself.
//!
//! Either way a clock advance ends it, by a microsecond if it is overdue. These conditions on the
//! whole state thus concern only advances, which every reduction takes to conflict with everything.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_engine::protocol::ClientReply;
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::choices::is_work;
use super::global::{ClientState, GlobalState, PathAbort, Phase, ProcessState, Timer};
use super::sleeps::FOREVER_MICROS;
use super::trie::{Action, Pending};
use crate::runtime::{HostRequest, HostResponse, ProcessInput};

impl GlobalState {
    /// Returns whether a timer is a sleep of an external program, and takes time.
    pub(super) fn is_program_sleep(&self, timer: &Timer) -> bool {
        let process = usize::from(timer.process);
        if !self.config.actors[process].is_external {
            return false;
        }
        let node = self.node(process);
        node.find(timer.request).is_some_and(|(at, _)| {
            matches!(node.host_request(at), HostRequest::Sleep(sleep)
                if !sleep.is_timeout && (1..FOREVER_MICROS).contains(&sleep.micros))
        })
    }

    /// Returns whether an advance has ended the sleep of a program. That is a program's only signal.
    pub(super) fn is_woken(&self, process: usize) -> bool {
        self.state.processes[process].signals > 0
    }

    pub(super) fn set_woken(&mut self, process: usize, is_woken: bool) {
        let (old, signals) = (self.state.processes[process], u32::from(is_woken));
        self.set_process(process, ProcessState { signals, ..old });
    }

    /// Returns whether a process is a program that has nothing to do unless it is notified.
    pub(super) fn is_idle_program(&self, process: usize) -> bool {
        let is_marker =
            |p: &Pending| matches!(p.action, Action::Local(ClientAction::WaitForSignal(_)));
        self.config.actors[process].is_external
            && self.state.processes[process].phase == Phase::Running
            && self.node(process).pending.iter().any(is_marker)
    }

    /// Returns the sleeps of programs that have not ended, in the order of their turns.
    fn program_sleeps(&self) -> Vec<Timer> {
        let is_asleep = |t: &&Timer| self.is_program_sleep(t) && !self.is_woken(t.process.into());
        let mut sleeps: Vec<Timer> = self
            .state
            .timers
            .iter()
            .filter(is_asleep)
            .copied()
            .collect();
        // Ties do not depend on the numbering of processes that differ.
        sleeps.sort_by_key(|timer| {
            (
                timer.due,
                self.state.processes[usize::from(timer.process)].node,
            )
        });
        sleeps
    }

    fn may_wake_out_of_turn(&self, timer: &Timer) -> bool {
        let is_active = |process: usize| {
            self.state.processes[process].phase == Phase::Running
                && !self.is_idle_program(process)
                && !self.node(process).is_repeating()
        };
        self.state.processes[usize::from(timer.process)].sleeps < self.config.sleeps
            && (0..self.state.processes.len()).any(is_active)
    }

    /// Appends an advance for each sleep of a program that may end now.
    #[inline(never)]
    pub(super) fn wake_choices(&self, has_work: bool, start: usize, out: &mut Vec<Choice>) {
        let now = self.db.now_micros();
        for (turn, timer) in self.program_sleeps().iter().enumerate() {
            let choice = Choice::Advance((timer.due - now).max(1));
            let is_in_turn = turn == 0 && !has_work;
            if (is_in_turn || self.may_wake_out_of_turn(timer)) && !out[start..].contains(&choice) {
                out.push(choice);
            }
        }
    }

    /// Ends the sleeps of programs for an advance by `by`. Returns whether it is one of
    /// [`wake_choices`](Self::wake_choices), which need no clock budget.
    pub(super) fn wake_programs(&mut self, by: i64) -> bool {
        let mut sleeps = self.program_sleeps();
        let now = self.db.now_micros();
        sleeps.retain(|timer| timer.due <= now + by);
        let Some(first) = sleeps.first().copied() else {
            return false;
        };
        let mut enabled = Vec::new();
        self.work_choices(&mut enabled);
        let has_work = enabled.into_iter().any(is_work);
        let is_target = |timer: &Timer| (timer.due - now).max(1) == by;
        if !has_work && is_target(&first) {
            self.detect_missed_deadline(first.process.into(), now + by);
            self.set_woken(first.process.into(), true);
            return true;
        }
        let is_free = (sleeps.iter()).any(|t| is_target(t) && self.may_wake_out_of_turn(t));
        for timer in sleeps {
            let process = usize::from(timer.process);
            if !is_free || (!has_work && timer == first) {
                self.set_woken(process, true);
            } else if self.may_wake_out_of_turn(&timer) {
                let old = self.state.processes[process];
                let sleeps = old.sleeps + 1;
                self.set_process(process, ProcessState { sleeps, ..old });
                self.set_woken(process, true);
            }
        }
        is_free
    }

    /// Records whether a deadline in the database passes while `sleeper` sleeps in the middle of its
    /// work until `due`, and another program has stopped polling. That program would have noticed.
    fn detect_missed_deadline(&mut self, sleeper: usize, due: i64) {
        let is_idle = |process: &usize| self.is_idle_program(*process);
        let idle: Vec<usize> = (0..self.state.processes.len()).filter(is_idle).collect();
        if idle.is_empty() || self.node(sleeper).is_repeating() {
            return;
        }
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let passed = self.db.now_micros() + 1..=due;
        let micros = if deadlines.iter().any(|deadline| passed.contains(deadline)) {
            i64::MAX
        } else if self.db.usage_summary().has_unknown_deadlines {
            due - self.db.now_micros()
        } else {
            return;
        };
        for process in idle {
            self.learned.learn_missed_deadline(process, micros);
        }
    }

    /// Returns whether the server has notifications for an idle session of a program.
    fn has_notifications(&mut self, process: usize, local: u16) -> bool {
        let conn = self.find_connection(process, local);
        let session = self.server_id(conn);
        self.state.connections[conn].client == ClientState::Open
            && (self.db.protocol()).is_some_and(|server| server.has_notifications(session))
    }

    /// Appends a choice for each program that can receive notifications.
    #[inline(never)]
    pub(super) fn program_notification_choices(&mut self, out: &mut Vec<Choice>) {
        for process in 0..self.state.processes.len() {
            if !self.config.actors[process].is_external
                || self.state.processes[process].phase != Phase::Running
            {
                continue;
            }
            for at in 0..self.node(process).pending.len() {
                let pending = &self.node(process).pending[at];
                let choice = Choice::Step(ProcessId(process as u8), RequestId(pending.id));
                if let Action::Notified(local) = pending.action
                    && self.has_notifications(process, local)
                {
                    out.push(choice);
                }
            }
        }
    }

    /// Passes a program the notifications of one of its sessions.
    #[cold]
    pub(super) fn notify_program(
        &mut self,
        process: usize,
        request: u32,
        local: u16,
    ) -> Result<(), PathAbort> {
        let conn = self.find_connection(process, local);
        self.effects.session = Some(conn as u8);
        let session = self.server_id(conn);
        let server = self.db.protocol().expect("it has notifications");
        let report = server.take_report(session);
        let first = report.notifications.first();
        let shown = first.map(|n| (Arc::clone(&n.channel), Arc::clone(&n.payload)));
        let response = Response::Exec(Ok(ClientAction::notification_result(shown)));
        self.findings.has_contention = true;
        self.effects.response = Some(response.clone());
        let reply = HostResponse::Client(Arc::new(ClientReply { response, report }));
        self.deliver(process, ProcessInput::Response(request, reply))
    }
}
