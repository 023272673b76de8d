//! Reports on alternative query plans: plan-dependent warnings, and the plans that a run used.

use rowlock_model::plan::{PlanChoice, PlanCoverage, PlanMode};
use serde::Serialize;

use crate::layout::pluralize;
use crate::shorten::one_line;
use crate::style::{Palette, paint};

/// Returns the lines that give the name and the statement of each plan.
pub fn describe(plans: &[PlanChoice]) -> Vec<String> {
    let lines = plans.iter().flat_map(|plan| match plan {
        PlanChoice::DelayedPurge | PlanChoice::PurgeDuringWait => vec![format!(
            "{}: InnoDB does not remove deleted records immediately",
            plan.name()
        )],
        PlanChoice::OtherVictim => vec![
            "this victim needs a busier table, in which the other transactions lock rows on more \
             pages"
                .to_owned(),
        ],
        PlanChoice::SeparateDetection => vec![format!(
            "{}: a real server reports the deadlock without a visible wait",
            plan.name()
        )],
        PlanChoice::Cached(sql) => vec![
            format!(
                "{}: once a connection has cached this statement, it locks tables in another order",
                plan.name()
            ),
            format!("statement: {}", one_line(sql)),
        ],
        PlanChoice::Statement(plan) => vec![
            format!("plan: {}", plan.name),
            format!("statement: {}", one_line(&plan.sql)),
        ],
    });
    lines.collect()
}

/// Formats lines that continue a result line, each with a leading newline.
pub(crate) fn continuation(lines: &[String]) -> String {
    let indented = lines.iter().map(|line| format!("\n       {line}"));
    indented.collect::<Vec<_>>().concat()
}

/// Returns the lines that report the plan-dependent warnings and the plans whose search did not
/// finish. `schedule_files` holds the files of the warnings, if they were written.
pub fn findings(
    coverage: &PlanCoverage,
    schedule_files: &[String],
    palette: &Palette,
) -> Vec<String> {
    let mut lines = Vec::new();
    let indent = |line: String| format!("  {line}");
    for (at, warning) in coverage.warnings.iter().enumerate() {
        lines.push(format!(
            "{} `{}` is violated if the server chooses another query plan",
            paint(palette.warn, "plan-dependent warning:"),
            warning.property
        ));
        lines.extend(describe(&warning.schedule.plans).into_iter().map(indent));
        let file = schedule_files.get(at);
        lines.extend(file.map(|file| format!("  schedule: {file}")));
    }
    if let Some(first) = coverage.unexplored.first() {
        lines.push(format!(
            "{} the search did not finish for {}; the first stopped at: {}",
            paint(palette.warn, "warning:"),
            pluralize(coverage.unexplored.len() as u64, "alternative query plan"),
            first.reason
        ));
        let plan = std::slice::from_ref(&first.plan);
        lines.extend(describe(plan).into_iter().map(indent));
    }
    lines
}

/// A plan in JSON.
#[derive(Serialize)]
pub(crate) struct PlanObject<'a> {
    statement: &'a str,
    plan: &'a str,
    /// Whether a replay can force the plan on a real server.
    forcible: bool,
}

impl<'a> PlanObject<'a> {
    fn new(plan: &'a PlanChoice) -> PlanObject<'a> {
        PlanObject {
            statement: plan.sql().unwrap_or_default(),
            plan: plan.name(),
            forcible: plan.is_forcible(),
        }
    }

    pub(crate) fn list(plans: &'a [PlanChoice]) -> Vec<PlanObject<'a>> {
        plans.iter().map(PlanObject::new).collect()
    }
}

/// The keys of a case object that describe the search of alternative plans.
#[derive(Serialize)]
pub(crate) struct CoverageKeys<'a> {
    plan_search: SearchObject<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<WarningObject<'a>>,
}

#[derive(Serialize)]
struct SearchObject<'a> {
    mode: PlanMode,
    explored: u32,
    states: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unexplored: Vec<UnexploredObject<'a>>,
}

#[derive(Serialize)]
struct UnexploredObject<'a> {
    #[serde(flatten)]
    plan: PlanObject<'a>,
    reason: &'a str,
}

#[derive(Serialize)]
struct WarningObject<'a> {
    kind: &'static str,
    property: &'a str,
    detail: &'a str,
    #[serde(flatten)]
    plan: Option<PlanObject<'a>>,
    events: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule_file: Option<&'a str>,
}

impl<'a> CoverageKeys<'a> {
    /// Returns `None` if there was no alternative plan to search.
    pub(crate) fn new(
        coverage: &'a PlanCoverage,
        schedule_files: &'a [String],
    ) -> Option<CoverageKeys<'a>> {
        if coverage.explored == 0 && coverage.unexplored.is_empty() {
            return None;
        }
        let unexplored = coverage.unexplored.iter().map(|entry| UnexploredObject {
            plan: PlanObject::new(&entry.plan),
            reason: &entry.reason,
        });
        let warnings = coverage.warnings.iter().enumerate();
        let warnings = warnings.map(|(at, warning)| WarningObject {
            kind: "plan-dependent",
            property: warning.property.name(),
            detail: &warning.detail,
            plan: warning.schedule.plans.first().map(PlanObject::new),
            events: warning.schedule.events.len(),
            schedule_file: schedule_files.get(at).map(String::as_str),
        });
        Some(CoverageKeys {
            plan_search: SearchObject {
                mode: coverage.mode,
                explored: coverage.explored,
                states: coverage.states,
                unexplored: unexplored.collect(),
            },
            warnings: warnings.collect(),
        })
    }
}
