//! Collects the outcome of a run: its final rows, its external effects and the answers of its
//! processes. These are what is compared with the serial runs.

use std::sync::Arc;

use rowlock_oracle::{Answer, AnswerKind, Participant, Run, StatementSummary, Table};
use rowlock_scenarios::Case;

use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::proxy::recording::now_micros;
use crate::proxy::sqlite::FileRun;

/// The tables and the time at which a run started.
#[derive(Clone, Debug)]
pub(super) struct Start {
    tables: Arc<[Table]>,
    micros: i64,
}

impl Execution<'_> {
    /// Returns the time of day that the programs see, in microseconds since the Unix epoch.
    fn program_time(&self) -> i64 {
        self.file
            .as_ref()
            .map_or_else(|| self.now_micros(), FileRun::now_micros)
    }

    /// Starts to log commits, and returns the initial tables and the current time.
    /// [`outcome`](Self::outcome) needs these to describe what the run has done.
    pub(super) fn record_outcome(&mut self) -> Result<Start, Halt> {
        self.log_commits();
        Ok(Start {
            tables: self.initial_tables()?,
            micros: self.program_time(),
        })
    }

    /// Returns the answers that a process has given so far: its HTTP responses if it is a server,
    /// or else the way in which it has exited, with its output.
    pub(super) fn answers(&mut self, process: usize) -> Result<Vec<Answer>, Halt> {
        let member = &self.members[process];
        let is_server = member.server.state.is_some() || !member.server.responses.is_empty();
        let mut answers = member.server.answers.clone();
        if member.has_crashed || answers.iter().any(Answer::is_failure) {
            return Ok(answers);
        }
        let stdout = Arc::clone(&member.stdout);
        let exit = match member.exit.clone() {
            // Read the log only after a failure. If the program's behavior was replayed from an
            // earlier run, reading its log has to start the program.
            Some(exit) if exit.failure().is_some() => {
                let errors = member.errors.clone();
                Answer::of_exit(exit.status(), &self.log(process)?, &errors)
            }
            None if member.is_program() => return Ok(answers),
            None => match &member.unhandled_error {
                Some(error) => Answer::of_stopped_script(error),
                None => Answer::of_script(),
            },
            Some(_) => Answer::success(),
        };
        if !is_server {
            answers.push(exit.with_output(&stdout));
        } else if exit.kind == AnswerKind::Unhandled {
            // A server can fail in work that it does after responding. No response shows that, so
            // the exit is added as a further answer.
            answers.push(exit);
        }
        Ok(answers)
    }

    /// Returns the outcome of the run so far. A process for whose index `has_run` returns false is
    /// listed without answers, effects or writes, as if it had not started.
    pub(super) fn outcome(
        &mut self,
        case: &Case,
        start: &Start,
        has_run: impl Fn(usize) -> bool,
    ) -> Result<Run, Halt> {
        let mut events = Vec::new();
        let mut processes = Vec::new();
        for (process, spec) in case.processes.iter().enumerate() {
            let mut participant = Participant {
                group: Arc::clone(&spec.group),
                answers: Vec::new(),
                writes: 0,
                summary: StatementSummary::default(),
            };
            if has_run(process) {
                events.extend(self.members[process].reports.effects.iter().cloned());
                participant.answers = self.answers(process)?;
                let member = &self.members[process];
                for answer in &mut participant.answers {
                    // An injected fault makes any answer acceptable, except a program's claim of
                    // success. A script makes no such claim just by reaching its end.
                    let is_success = member.is_program() && answer.kind == AnswerKind::Accepted;
                    answer.is_excused = (member.is_excused && !is_success)
                        || (member.may_fail && answer.is_failure());
                }
                if let Some(log) = self.commits() {
                    let commits = log.committed.iter().filter(|t| t.process == process);
                    let writes = commits.filter(|t| t.has_written && !t.is_startup);
                    participant.writes = writes.count() as u32;
                    participant.summary = log.summaries.get(&process).cloned().unwrap_or_default();
                    participant.summary.close();
                }
            }
            processes.push(participant);
        }
        Ok(Run {
            initial: Arc::clone(&start.tables),
            tables: self.tables()?,
            events,
            processes,
            start_micros: start.micros,
            end_micros: now_micros().max(self.program_time()),
        })
    }
}
