//! Reports for a schedule whose order of statements could not be forced on a real server. Its
//! processes were instead run several times without any control of their order, in the hope that
//! the result recurs.

use anstyle::Style;
use rowlock_scenarios::replay::free::{Evidence, Reproduction};
use serde::Serialize;

use crate::json::{self, CaseKeys, SCHEMA};
use crate::layout::pluralize;
use crate::status::{Status, continuation};
use crate::terminal::{Case, Columns, RenderOptions};

/// The result of running the processes of one schedule several times without controlling their
/// order, because the real server could not be made to follow the schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnforcedReport {
    /// The case that the schedule belongs to.
    pub case: Case,
    /// The name of the pinned schedule, or `schedule`.
    pub schedule: String,
    /// The server's name and version.
    pub server: String,
    /// The reason that the order could not be forced.
    pub reason: String,
    /// How many rounds were run, and how many of them reproduced the schedule's result.
    pub reproduction: Reproduction,
}

impl UnforcedReport {
    /// Returns whether at least one round reproduced the schedule.
    pub fn is_reproduced(&self) -> bool {
        self.reproduction.reproduced > 0
    }

    /// Returns whether the schedule was reproduced, or the result is inconclusive.
    pub fn status(&self) -> Status {
        if self.is_reproduced() {
            Status::Pass
        } else {
            Status::Inconclusive
        }
    }
}

/// Renders a summary line, followed by the reason and by what was run.
pub fn text(report: &UnforcedReport, columns: Columns, options: &RenderOptions) -> String {
    let Reproduction {
        reproduced,
        rounds,
        evidence,
    } = report.reproduction;
    let status = report.status();
    let result = if report.is_reproduced() {
        format!("reproduced {reproduced} of {rounds} times")
    } else {
        "not reproduced".to_owned()
    };
    let method = match evidence {
        Evidence::Property => {
            "the scenario's processes ran in an uncontrolled order instead, and the property was checked"
        }
        Evidence::Outcomes => {
            "the schedule's statements ran in an uncontrolled order instead, and their results were compared"
        }
    };
    let cost = format!("{}, {}", report.server, pluralize(rounds.into(), "run"));
    let result = format!("{}: {result}", report.schedule);
    let remarks = format!("the order cannot be forced: {}\n{method}", report.reason);
    let word = status.replay_word(evidence == Evidence::Property);
    columns.line_with_word((status, word), &report.case, &result, &cost, options)
        + &continuation(&remarks, Style::new(), options)
}

/// Renders the counts of schedules that ran in an uncontrolled order, for the summary line of a
/// command, as in `, 2 reproduced, 1 not reproduced`. Counts of zero are omitted.
pub fn summary(reproduced: u64, not_reproduced: u64) -> String {
    let counts = [
        (reproduced, "reproduced"),
        (not_reproduced, "not reproduced"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = counts.map(|(n, word)| format!(", {n} {word}")).collect();
    parts.concat()
}

#[derive(Serialize)]
struct UnforcedObject<'a> {
    schema: u32,
    r#type: &'a str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    schedule: &'a str,
    server: &'a str,
    verdict: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    agreement: Option<&'static str>,
    forced: bool,
    reason: &'a str,
    reproduced: u32,
    rounds: u32,
    evidence: &'static str,
}

/// Renders the result as JSON. `command` is the object's type, `replay` or `mirror`.
pub fn json(report: &UnforcedReport, command: &str) -> String {
    let verdict = if report.is_reproduced() {
        "reproduced"
    } else {
        "not reproduced"
    };
    json::line(&UnforcedObject {
        schema: SCHEMA,
        r#type: command,
        case: CaseKeys::from_case(&report.case),
        schedule: &report.schedule,
        server: &report.server,
        verdict,
        agreement: (command == "mirror").then_some(verdict),
        forced: false,
        reason: &report.reason,
        reproduced: report.reproduction.reproduced,
        rounds: report.reproduction.rounds,
        evidence: match report.reproduction.evidence {
            Evidence::Property => "property",
            Evidence::Outcomes => "outcomes",
        },
    })
}
