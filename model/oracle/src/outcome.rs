//! The representation of a run that the judge compares: a list of changed rows, effects and
//! answers, with the requests and processes that produced them.

use std::ops::Deref;
use std::sync::Arc;

use rowlock_model::http::is_call;

use crate::lines::{Line, Source};
use crate::{Answer, AnswerKind, Participant, Run, SerialRun};

/// Identifies a set of interchangeable requests or processes. It consists of the name of the
/// process's group and, for an HTTP request, its title, such as `POST /orders`.
pub(crate) type Class = (Arc<str>, Option<Arc<str>>);

/// An *actor*: an HTTP request that has got its response, or a process that has exited.
#[derive(Clone, Debug)]
pub(crate) struct Actor {
    pub(crate) class: Class,
    /// The index of the actor's process in [`Outcome::processes`]. All requests to one HTTP server
    /// have the same index.
    pub(crate) process: usize,
    pub(crate) answer: Answer,
}

impl Actor {
    pub(crate) fn is_request(&self) -> bool {
        self.answer.request.is_some()
    }

    /// Returns whether the actor is a real HTTP request, whose client sees a failure and can try
    /// again. This is false for a process, and for a function that a test [calls
    /// directly](is_call), because either may be a background job whose result nobody reads.
    pub(crate) fn has_client(&self) -> bool {
        let title = self.answer.request.as_deref();
        title.is_some_and(|title| !is_call(title))
    }

    pub(crate) fn succeeds(&self) -> bool {
        self.answer.kind == AnswerKind::Accepted
    }

    /// Returns the title of the HTTP request, such as `POST /orders`. For a process, returns the
    /// name that it shares with its identical copies, such as `worker`.
    pub(crate) fn name(&self) -> &str {
        self.class.1.as_ref().unwrap_or(&self.class.0)
    }
}

/// The results by which runs are compared: the changed rows, the effects outside the database, and
/// the *answers*, which are HTTP responses, exit statuses and outputs.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) lines: Vec<Line>,
    pub(crate) actors: Vec<Actor>,
    pub(crate) processes: Vec<Participant>,
}

impl Outcome {
    /// Creates the outcome of `run`. `lines` are the changed rows, effects and answers that have
    /// already been extracted from that run.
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

    /// Returns the run's changes to rows and its effects outside the database, without its
    /// responses, exit statuses and outputs.
    pub(crate) fn data(&self) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(|line| line.actor().is_none())
    }

    /// Returns the lines that describe changes to the database, without the effects and the
    /// answers.
    pub(crate) fn stored(&self) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(|line| line.is_stored())
    }

    pub(crate) fn lines_from(&self, source: Source) -> impl Iterator<Item = &Line> + Clone {
        self.lines.iter().filter(move |line| line.source == source)
    }

    /// Returns how many identical requests or processes of this [`Class`] have answered in the run.
    pub(crate) fn count(&self, class: &Class) -> usize {
        self.actors.iter().filter(|a| a.class == *class).count()
    }
}

/// A serial run, in which the requests or processes ran one after another, converted to the form in
/// which it is compared. `order` and `is_complete` are those of its [`SerialRun`].
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) order: Vec<Arc<str>>,
    pub(crate) is_complete: bool,
    pub(crate) duration_micros: i64,
    pub(crate) outcome: Outcome,
}

/// Returns each sample with the earlier states of its run, from the initial one onward. For the order A,
/// B, those are the states after nothing and after A. `samples` must list each order after its prefixes.
pub(crate) fn with_prefixes(samples: &[Sample]) -> impl Iterator<Item = (&Sample, Vec<&Sample>)> {
    samples.iter().scan(Vec::new(), |states, sample| {
        states.truncate(sample.order.len());
        let prefixes = states.clone();
        states.push(sample);
        Some((sample, prefixes))
    })
}

impl Sample {
    /// Converts a serial run. `lines` are the changed rows, effects and answers that have already
    /// been extracted from that run.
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
