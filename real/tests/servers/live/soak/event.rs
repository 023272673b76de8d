//! The events that a worker reports to its test, one on each line of its standard output.
//!
//! A task reports an event before it goes on, so its last line shows what it was doing when its
//! process was killed. The handlers report their own events. The others come from the library's
//! `tracing` output, because a wrapper around `SqlxHost` would no longer be the production host.

use std::fmt;
use std::io::Write;

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Level, Metadata, Subscriber};

use super::queue::Failure;

tokio::task_local! {
    /// The index of the task that runs `run_worker`, among those of its process.
    pub(super) static TASK: usize;
}

/// Something that a task of a worker has done. Each number is the ID of a job.
#[derive(Debug)]
pub(super) enum Event {
    /// A claim begins.
    Claiming,
    /// A handler begins.
    Handling(i64),
    /// A handler is about to succeed.
    Handled(i64),
    /// A handler is about to fail on purpose.
    Failing(Failure),
    /// The library has confirmed an acknowledgment.
    Acknowledged(i64),
    /// An operation of the library has failed with this message.
    Error(String),
}

impl Event {
    /// Reports the event, unless it occurs in a background task of the library.
    pub(super) fn report(self) {
        let text = match self {
            Event::Claiming => "claiming -".to_owned(),
            Event::Handling(id) => format!("handling {id}"),
            Event::Handled(id) => format!("handled {id}"),
            Event::Failing(failure) => format!("failing {}", failure as usize),
            Event::Acknowledged(id) => format!("acknowledged {id}"),
            Event::Error(message) => format!("error {}", message.escape_debug()),
        };
        // Standard output is line-buffered. If the reader is gone, this process will exit soon too.
        let _ = TASK.try_with(|task| writeln!(std::io::stdout(), "{task} {text}"));
    }

    /// Returns the index of the task that has reported a line, and its event.
    pub(super) fn parse(line: &str) -> Option<(usize, Event)> {
        let (task, text) = line.split_once(' ')?;
        let (word, rest) = text.split_once(' ')?;
        let event = match word {
            "claiming" => Event::Claiming,
            "handling" => Event::Handling(rest.parse().ok()?),
            "handled" => Event::Handled(rest.parse().ok()?),
            "failing" => Event::Failing(*Failure::ALL.get(rest.parse::<usize>().ok()?)?),
            "acknowledged" => Event::Acknowledged(rest.parse().ok()?),
            "error" => Event::Error(rest.to_owned()),
            _ => return None,
        };
        Some((task.parse().ok()?, event))
    }
}

/// Reports the claims, the acknowledgments and the errors of the library.
pub(super) struct LibraryEvents;

impl Subscriber for LibraryEvents {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_wanted = if metadata.is_span() {
            metadata.name() == "claim"
        } else {
            *metadata.level() <= Level::WARN || metadata.fields().field("how").is_some()
        };
        is_wanted && metadata.target().starts_with("rowlock_claims")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Event::Claiming.report();
        Id::from_u64(1)
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        if let Some(error) = fields.get("error") {
            Event::Error(error.to_owned()).report();
        } else if fields.get("message") == Some("settled") && fields.get("how") == Some("ack") {
            let id = fields.get("job").and_then(|id| id.parse().ok());
            Event::Acknowledged(id.expect("the event names its job")).report();
        }
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The names and values of the fields of a `tracing` event.
#[derive(Default)]
struct Fields(Vec<(&'static str, String)>);

impl Fields {
    fn get(&self, name: &str) -> Option<&str> {
        let field = self.0.iter().find(|(found, _)| *found == name);
        field.map(|(_, value)| value.trim_matches('\''))
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
}
