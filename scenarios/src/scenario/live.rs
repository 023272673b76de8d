//! The keys of the live mode, which checks workers that never exit: `enqueue`, `enqueue_command`,
//! `episodes` and `seed`.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::live::JOB_PLACEHOLDER;

use super::external::command_line;
use super::reader::{Reader, Table};
use super::{Body, CommandLine, Process, Property, Test};
use crate::source::Text;

/// The greatest number of episodes of a check.
const EPISODES_MAX: i64 = 100_000_000;

/// The settings of a case for the live mode.
#[derive(Clone, Debug, Default)]
pub struct Live {
    /// How jobs are added. Without that, each episode starts from the setup.
    pub enqueue: Option<Enqueue>,
    /// The number of episodes, unless it is the default.
    pub episodes: Option<u32>,
    /// The seed, unless the caller chooses one.
    pub seed: Option<u64>,
}

/// A way to add a job. In both, `{n}` stands for its number.
#[derive(Clone, Debug)]
pub enum Enqueue {
    /// Runs a script in a session of its own.
    Sql(Text),
    /// Runs a program. Without `{n}`, it gets the numbers on its standard input, and can keep running.
    Command(CommandLine),
}

impl Live {
    /// Returns whether the case asks for the live mode. Otherwise it is used only if a program turns
    /// out not to exit.
    pub fn is_requested(&self) -> bool {
        self.enqueue.is_some() || self.episodes.is_some()
    }

    pub(super) fn read(table: &mut Table<'_>, database: Dialect, reader: &mut Reader) -> Live {
        let sql = table.text_for_database(reader, "enqueue", database);
        let command = command_line(table, "enqueue_command", reader);
        if let (Some(sql), Some(_)) = (&sql, &command) {
            let message = "a scenario cannot have both `enqueue` and `enqueue_command`";
            reader.problem(sql.span.clone(), message);
        }
        let episodes = table.integer(reader, "episodes", 1..=EPISODES_MAX);
        let seed = table.integer(reader, "seed", 0..=i64::MAX);
        Live {
            enqueue: sql.map(Enqueue::Sql).or(command.map(Enqueue::Command)),
            episodes: episodes.map(|count| count as u32),
            seed: seed.map(i64::unsigned_abs),
        }
    }

    /// Reports the processes and the properties that do not fit these settings. `span` is the place of
    /// an error that has none of its own.
    pub(super) fn check(
        &self,
        processes: &[Process],
        properties: &[Property],
        span: Range<usize>,
        reader: &mut Reader,
    ) {
        let is_program = |process: &Process| matches!(process.body, Body::External(_));
        let is_server = |process: &Process| !process.http_requests().is_empty();
        let has_workers = processes.iter().any(is_program) && !processes.iter().any(is_server);
        if self.is_requested() && !processes.is_empty() && !has_workers {
            let message = "`enqueue`, `enqueue_command` and `episodes` are for background \
                workers, so a process must have a `command`, and none may have a `request`";
            reader.problem(span, message);
        }
        for property in properties {
            let message = match &property.test {
                Test::Event(test) if test.job_pattern.is_some() && self.enqueue.is_none() => {
                    "`{n}` stands for the number of an enqueued job, but no job is enqueued; add \
                     jobs with `enqueue` or --enqueue"
                }
                Test::Sql(sql) if self.enqueue.is_some() && sql.text.contains(JOB_PLACEHOLDER) => {
                    "a query cannot use `{n}`; let it return the offending rows of all jobs"
                }
                Test::Event(_) | Test::Sql(_) => continue,
            };
            reader.problem(property.span.clone(), message);
        }
    }
}
