//! The keys for the check of programs: `enqueue`, `enqueue_command`, `budget`, `search_first` and
//! `seed`.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::schedule::Schedule;
use rowlock_model::work::Budget;

use super::external::command_line;
use super::reader::{Reader, Table};
use super::{Case, CommandLine, Launch, Process, Property, SetupStep, Test};
use crate::setup::Setup;
use crate::source::{Source, Text};

/// The settings of a case for the check of its programs.
#[derive(Clone, Debug, Default)]
pub struct Live {
    /// How jobs are added. Without that, each episode starts from the setup.
    pub enqueue: Option<Enqueue>,
    /// The amount of work that the check may do.
    /// It is `None` if the file leaves the choice to Rowlock.
    pub budget: Option<Budget>,
    /// Whether the exhaustive search gets the budget before any episodes do, because only the verdict
    /// `holds` will satisfy the caller.
    pub searches_first: bool,
    /// Whether the user has chosen the kinds of faults.
    pub names_faults: bool,
    /// Whether delays are allowed only by default, beside faults that the user has chosen with a key such
    /// as `bounds.crashes`.
    pub implies_delay: bool,
    /// Whether the user has left the number of workers to Rowlock, so that some episodes may have
    /// [one more](Case::with_extra_worker).
    pub has_default_count: bool,
    /// Whether the setup adds job 1. See [`Case::with_first_job`].
    pub has_first_job: bool,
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

impl Case {
    /// Returns whether the case checks the contract of a job queue, as `handled` requests.
    pub fn has_contract(&self) -> bool {
        let mut tests = self.properties.iter().map(|property| &property.test);
        tests.any(|test| matches!(test, Test::Event(test) if test.excuses_faults))
    }

    /// Returns the case with one more copy of its last process, such as `worker-3` after `worker-2`.
    #[must_use]
    pub fn with_extra_worker(&self) -> Case {
        let mut case = self.clone();
        case.processes.extend(self.processes.last().map(|last| {
            let copies = self.processes.iter().filter(|it| it.group == last.group);
            Process {
                label: format!("{}-{}", last.group, copies.count() + 1).into(),
                ..last.clone()
            }
        }));
        case
    }

    /// Returns the case whose processes take the steps of `schedule`. That is this case, unless the schedule
    /// comes from episodes with an [extra worker](Self::with_extra_worker).
    #[must_use]
    pub fn with_workers_of(&self, schedule: &Schedule) -> Case {
        let larger = self.with_extra_worker();
        let takes_part = |extra: &Process| schedule.events.iter().any(|it| it.actor == extra.label);
        if self.live.enqueue.is_some() && larger.processes.last().is_some_and(takes_part) {
            larger
        } else {
            self.clone()
        }
    }

    /// Returns the case that an exhaustive search explores. A search has no process that adds jobs, so
    /// the last step of its setup adds job 1 instead. `source` is that of the case's scenario. A case
    /// without `enqueue` or `enqueue_command` is returned unchanged.
    #[must_use]
    pub fn with_first_job(&self, source: &Source) -> Case {
        let mut case = self.clone();
        let Some(enqueue) = case.live.enqueue.take() else {
            return case;
        };
        case.live.has_first_job = true;
        case.setup_steps
            .extend(case.setup.take().map(SetupStep::Script));
        match enqueue {
            Enqueue::Sql(sql) => {
                let job = Text {
                    text: sql.text.replace(JOB_PLACEHOLDER, "1").into(),
                    span: sql.span,
                    verbatim: None,
                };
                case.setup = Some(Setup::inline(source, job));
            }
            Enqueue::Command(mut line) => {
                let has_stdin = !line.argv.iter().any(|word| word.contains(JOB_PLACEHOLDER));
                for word in &mut line.argv {
                    *word = word.replace(JOB_PLACEHOLDER, "1");
                }
                let launch = Launch::Command(line);
                case.setup_steps
                    .push(SetupStep::Producer { launch, has_stdin });
            }
        }
        case
    }
}

impl Live {
    pub(super) fn read(table: &mut Table<'_>, database: Dialect, reader: &mut Reader) -> Live {
        let sql = table.text_for_database(reader, "enqueue", database);
        let command = command_line(table, "enqueue_command", reader);
        if let (Some(sql), Some(_)) = (&sql, &command) {
            let message = "a scenario cannot have both `enqueue` and `enqueue_command`";
            reader.problem(sql.span.clone(), message);
        }
        let budget = if table.holds_text("budget") {
            table.parse_value(reader, "budget")
        } else {
            let steps = table.integer(reader, "budget", 1..=i64::MAX);
            steps.map(|steps| Budget::Steps(steps.unsigned_abs()))
        };
        let seed = table.integer(reader, "seed", 0..=i64::MAX);
        Live {
            enqueue: sql.map(Enqueue::Sql).or(command.map(Enqueue::Command)),
            budget,
            searches_first: table.boolean(reader, "search_first").unwrap_or(false),
            seed: seed.map(i64::unsigned_abs),
            ..Live::default()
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
        let is_server = |process: &Process| !process.http_requests().is_empty();
        let has_workers =
            processes.iter().any(Process::is_program) && !processes.iter().any(is_server);
        let has_budget = self.budget.is_some() || self.searches_first;
        if has_budget && !processes.is_empty() && !processes.iter().any(Process::is_program) {
            let message = "`budget` and `search_first` require a process with a `command`";
            reader.problem(span.clone(), message);
        }
        if self.enqueue.is_some() && !processes.is_empty() && !has_workers {
            let message = "`enqueue` and `enqueue_command` are for background \
                workers, so a process must have a `command`, and none may have a `request`";
            reader.problem(span, message);
        }
        for property in properties {
            let message = match &property.test {
                // The other property of the contract has the same pattern.
                Test::Event(test) if test.excuses_faults => continue,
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
