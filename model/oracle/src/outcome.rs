//! A run in the form in which it is compared.

use std::ops::Deref;
use std::sync::Arc;

use crate::lines::{Line, Source};
use crate::{Answer, AnswerKind, Participant, Run, SerialRun};

/// The key that identical actors share: the group of their process, and the title of a request.
pub(crate) type Class = (Arc<str>, Option<Arc<str>>);

/// A request or a process that has answered.
#[derive(Clone, Debug)]
pub(crate) struct Actor {
    pub(crate) class: Class,
    /// The index of its process, which a server's requests share.
    pub(crate) process: usize,
    pub(crate) answer: Answer,
}

impl Actor {
    pub(crate) fn is_request(&self) -> bool {
        self.answer.request.is_some()
    }

    /// Returns whether an HTTP client waits for its answer. Nobody may be waiting for a process, or for a
    /// task that a scan [calls directly](crate::is_call).
    pub(crate) fn has_client(&self) -> bool {
        let title = self.answer.request.as_deref();
        title.is_some_and(|title| !crate::is_call(title))
    }

    pub(crate) fn succeeds(&self) -> bool {
        self.answer.kind == AnswerKind::Accepted
    }

    /// Returns the title of its request, or the group of its process.
    pub(crate) fn name(&self) -> &str {
        self.class.1.as_ref().unwrap_or(&self.class.0)
    }
}

/// The rows, effects and answers of a run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) lines: Vec<Line>,
    pub(crate) actors: Vec<Actor>,
    pub(crate) processes: Vec<Participant>,
}

impl Outcome {
    /// `lines` are those of `run`.
    pub(crate) fn new(run: &Run, lines: Vec<Line>) -> Outcome {
        let actor = |(process, answer): (usize, &Answer)| Actor {
            class: (
                Arc::clone(&run.processes[process].group),
                answer.request.clone(),
            ),
            process,
            answer: answer.clone(),
        };
        Outcome {
            lines,
            actors: run.answers().map(actor).collect(),
            processes: run.processes.clone(),
        }
    }

    /// Returns whether the run has updated or deleted a row of a table.
    pub(crate) fn has_updated(&self, table: &str) -> bool {
        let mut lines = self.lines.iter();
        lines.any(|line| line.sign < 0 && *line.table == *table)
    }

    /// Returns the rows and the effects.
    pub(crate) fn data(&self) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(|line| line.actor().is_none())
    }

    /// Returns the changes of the database.
    pub(crate) fn stored(&self) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(|line| line.is_stored())
    }

    pub(crate) fn lines_from(&self, source: Source) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(move |line| line.source == source)
    }

    /// Returns the number of actors of a class.
    pub(crate) fn count(&self, class: &Class) -> usize {
        self.actors.iter().filter(|a| a.class == *class).count()
    }
}

/// A serial run.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) order: Vec<Arc<str>>,
    pub(crate) is_complete: bool,
    pub(crate) duration_micros: i64,
    pub(crate) outcome: Outcome,
}

impl Sample {
    /// `lines` are those of `serial`.
    pub(crate) fn new(serial: &SerialRun, lines: Vec<Line>) -> Sample {
        Sample {
            order: serial.order.clone(),
            is_complete: serial.is_complete,
            duration_micros: serial.run.end_micros - serial.run.start_micros,
            outcome: Outcome::new(&serial.run, lines),
        }
    }
}

impl Deref for Sample {
    type Target = Outcome;

    fn deref(&self) -> &Outcome {
        &self.outcome
    }
}
