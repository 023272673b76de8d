//! The input of the HTML report.

use rowlock_model::blame::WrongRows;
use rowlock_model::fault::FaultTable;
use rowlock_model::finding;
use rowlock_model::inspection::Trace;
use rowlock_model::schedule::Event;
use rowlock_model::story::JobStory;
use rowlock_model::verdict::{Counts, Violation};

use crate::blame::{self, BlameView};
use crate::frame::{Frame, OutcomeText};
use crate::site::{Level, Rule};
use crate::status::Status;

/// Everything that one command or test has checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The cases, in the order in which they were checked.
    pub cases: Vec<Case>,
    /// The summary, if the cases are the findings of a scan.
    pub scan: Option<ScanSummary>,
}

/// The coverage and the findings of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanSummary {
    /// The result, in a sentence or two.
    pub verdict: String,
    /// The lines with the counts. Those that are indented are details of the preceding one.
    pub counts: Vec<String>,
}

/// The texts that the report shows for one finding of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanFinding {
    /// Whether the finding is an error or only a note.
    pub level: Level,
    /// The number under which the terminal output lists the finding. A note has no number.
    pub number: Option<usize>,
    /// The kind of race, such as `check-then-insert`. A note has none.
    pub rule: Option<Rule>,
    /// The source line at which the finding is reported, as `path:line`, if it is known.
    pub line: Option<String>,
    /// One difference from the runs in which the requests run one after another, such as
    /// `shop_order has 1 row too many`.
    pub message: String,
    /// The routes of all the races that are grouped into this finding.
    pub routes: Vec<String>,
    /// The responses to the requests, in a sentence or two.
    pub answers: String,
    /// How the outcome differs from that of running the requests one after another. It is `None` if
    /// `answers` already describes the whole difference.
    pub difference: Option<String>,
}

impl Report {
    /// Pairs each case with the number of its first run. The runs of all cases are counted together, from 1.
    pub(super) fn numbered_cases(&self) -> Vec<(&Case, usize)> {
        let mut next_run = 1;
        let mut cases = Vec::new();
        for case in &self.cases {
            cases.push((case, next_run));
            next_run += case.runs.len();
        }
        cases
    }

    /// Returns the word that the page uses for an entry: `finding` in a scan, and otherwise `case`.
    pub(super) fn noun(&self) -> &'static str {
        match self.scan {
            Some(_) => "finding",
            None => "case",
        }
    }
}

/// A scenario variant on one database at one isolation level, or a file that could not be loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Case {
    /// The path of the scenario file, or the name of the test.
    pub file: String,
    /// The scenario's title. It may be empty.
    pub title: String,
    /// The variant, if it has a name.
    pub variant: Option<String>,
    /// The database, such as `postgres`. It is empty if the file could not be loaded.
    pub database: String,
    /// The isolation level, such as `read committed`. It may be empty.
    pub isolation: String,
    /// How the verdict compares with the expectation.
    pub status: Status,
    /// The verdict, such as `holds`, `violated: one owner` or `confirmed`.
    pub verdict: String,
    /// The texts of the finding, if this case is a finding of a scan.
    pub finding: Option<ScanFinding>,
    /// The expected verdict, if the file states one.
    pub expected: Option<String>,
    /// What the search covered, such as its server, its processes and its bounds on faults. The
    /// verdict applies only within this scope.
    pub scope: Option<String>,
    /// The result of a check of programs under each kind of fault. It may have no rows.
    pub faults: FaultTable,
    /// Remarks on the verdict, one sentence each.
    pub notes: Vec<String>,
    /// The statistics of the search.
    pub counts: Option<Counts>,
    /// The message, without color codes, of an error that prevented loading or checking the case.
    pub error: Option<String>,
    /// The changes that remove the violation, if any were tried.
    pub fixes: Option<crate::fixes::Fixes>,
    /// The schedules to step through.
    pub runs: Vec<Run>,
}

/// One schedule with its results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// Where the schedule comes from.
    pub kind: RunKind,
    /// The name of a pinned schedule. If it is empty, the violated property is shown instead.
    pub title: String,
    /// Paragraphs that describe the run, such as a pinned schedule's note or the plans it needs.
    pub description: Vec<String>,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The simulated server's states. State 0 precedes the first step, and state `n` follows
    /// `steps[n - 1]`. Steps without a state are shown without one.
    pub trace: Option<Trace>,
    /// The property that the run violates, if any.
    pub violation: Option<Finding>,
    /// The pairs of blamed statements, such as a stale read and the write that relied on it. They
    /// are shown above the steps, and the player opens at the first of them.
    pub blame: Vec<BlameView>,
    /// The HTTP responses in this run, and in the most similar run in which the requests run one
    /// after another, in a sentence or two.
    pub answers: Option<String>,
    /// The final rows that differ from those of the most similar run in which the requests run one
    /// after another.
    pub wrong_rows: Vec<WrongRows>,
    /// The recorded facts about the job that the violation concerns, if the run is one of workers.
    pub story: Option<JobStory>,
    /// The label of each external program that printed something, with its output.
    pub output: Vec<(String, String)>,
    /// The replay on a real server, if there was one.
    pub real: Option<RealRun>,
    /// The command that replays the run, if there is one.
    pub command: Option<String>,
}

/// The origin of a [`Run`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunKind {
    /// The search found it, and it violates a property.
    #[default]
    Counterexample,
    /// It violates a property, but only with a query plan other than the default one.
    PlanWarning,
    /// The scenario file lists its steps.
    Pinned,
}

/// The events between two consecutive states of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The event of this step. If no server state was recorded in between, it is followed by the
    /// events of the sessions that it unblocked.
    pub actions: Vec<Action>,
    /// Whether the step is part of the violation. If a counterexample has any such step, the
    /// timeline collapses its other steps.
    pub is_relevant: bool,
}

/// One event of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    /// The event, with the simulator's outcome.
    pub frame: Frame,
    /// The outcome on the real server, if the replay reached this event.
    pub real: Option<RealOutcome>,
}

/// The outcome of an [`Action`] on a real server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RealOutcome {
    /// The outcome.
    pub outcome: OutcomeText,
    /// Whether it agrees with the simulator's. The texts can differ in generated values.
    pub matches: bool,
}

/// The overall result of replaying a [`Run`] on a real server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RealRun {
    /// The name and version of the server, such as `PostgreSQL 18.1`.
    pub server: String,
    /// Whether the server reproduced the run.
    pub is_confirmed: bool,
    /// The result in a few words, such as `confirmed` or `differs at step 3`.
    pub summary: String,
}

/// A violated property.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// The name of the property.
    pub property: String,
    /// A description of the violation, such as the rows that the invariant's query returned.
    pub detail: String,
    /// The kind of finding and the tables or columns that it affects. It is `None` for a property
    /// that the user has defined, as opposed to a built-in check.
    pub finding: Option<finding::Finding>,
    /// The invariant's query, if it has one.
    pub sql: Option<String>,
}

impl Step {
    /// Returns whether the timeline omits this step. One at which a real server differs is always shown.
    pub(super) fn is_hidden(&self) -> bool {
        let is_hidden =
            |action: &Action| action.frame.is_hidden && action.real.iter().all(|real| real.matches);
        matches!(&self.actions[..], [action] if is_hidden(action))
    }

    /// Creates a step from the events between two states.
    pub fn from_events(events: &[Event]) -> Step {
        let action = |frame| Action { frame, real: None };
        Step {
            actions: Frame::from_events(events).into_iter().map(action).collect(),
            is_relevant: false,
        }
    }
}

impl Run {
    pub(super) fn finding(&self) -> Option<&finding::Finding> {
        self.violation.as_ref()?.finding.as_ref()
    }

    pub(super) fn is_for_review(&self) -> bool {
        crate::finding::is_for_review(self.finding())
    }

    /// Creates the run of a counterexample, with one step per event.
    pub fn from_violation(violation: &Violation) -> Run {
        let frames = Frame::from_violation(violation).into_iter().enumerate();
        let steps = frames.map(|(index, frame)| Step {
            actions: vec![Action { frame, real: None }],
            is_relevant: violation.relevant_events.contains(&index),
        });
        Run {
            description: crate::plans::describe(&violation.schedule.plans),
            steps: steps.collect(),
            trace: violation.trace.as_deref().cloned(),
            violation: Some(Finding {
                property: violation.property.to_string(),
                detail: violation.detail.clone(),
                finding: violation.finding.clone(),
                sql: None,
            }),
            blame: BlameView::summary(violation),
            answers: blame::answers(&[], &violation.answers, &violation.serial_answers),
            wrong_rows: violation.wrong_rows.clone(),
            story: crate::story::of(violation).cloned(),
            output: violation.output.clone(),
            ..Run::default()
        }
    }
}
