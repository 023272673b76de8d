//! Human-readable reports of exploration results.

use std::time::Duration;

use anstyle::Style;
use rowlock_model::schedule::{Event, Schedule};
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{DatabaseName, Dialect, Isolation, Outcome, ServerVersion};

use crate::frame::Frame;
use crate::layout::{padding, pluralize, width};
use crate::plans;
use crate::style::{Palette, paint};
use crate::timeline::Timeline;

/// One unit of checking: a scenario variant on one database at one isolation level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// The file path, as the user gave it.
    pub file: String,
    /// The scenario's title.
    pub title: String,
    /// The variant, if it has a name.
    pub variant: Option<String>,
    /// The database.
    pub database: Dialect,
    /// The version of the database, if it was requested by name.
    pub version: Option<ServerVersion>,
    /// The isolation level.
    pub isolation: Isolation,
    /// The seed of the case's random schedules, if it is run with several seeds.
    pub seed: Option<u64>,
}

impl Case {
    /// Returns the display name, such as `file (variant)` or `file (variant) seed 7`.
    pub fn name(&self) -> String {
        let name = match &self.variant {
            Some(variant) => format!("{} ({variant})", self.file),
            None => self.file.clone(),
        };
        match self.seed {
            Some(seed) => format!("{name} seed {seed}"),
            None => name,
        }
    }

    /// Returns the database and isolation level as scenario files write them, such as
    /// `postgres/read committed`.
    pub fn target(&self) -> String {
        format!("{}/{}", self.database_name(), self.isolation)
    }

    /// Returns the database as it was named, with or without a version.
    pub fn database_name(&self) -> DatabaseName {
        DatabaseName::new(self.database, self.version)
    }
}

/// The result of checking one case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaseResult {
    /// The case.
    pub case: Case,
    /// The verdict that the file expects, such as `violated: one owner`.
    pub expected: String,
    /// The actual verdict, in the same format.
    pub found: String,
    /// Whether the actual verdict matches the expected one.
    pub as_expected: bool,
    /// The exploration, or `None` if the case uses a feature that the simulator does not support.
    pub exploration: Option<Exploration>,
    /// A one-line explanation of why there is no exploration.
    pub reason: Option<String>,
    /// Additional remarks on the verdict, one sentence each.
    pub notes: Vec<String>,
    /// The file that the counterexample was written to, if any.
    pub schedule_file: Option<String>,
    /// The files that the counterexamples of the plan-dependent warnings were written to, in order.
    pub warning_files: Vec<String>,
    /// The wall-clock time taken. Not included in JSON output.
    pub elapsed: Duration,
}

/// The widths of the columns that identify a case, used to align the lines of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    /// The width of [`Case::name`].
    pub name: usize,
    /// The width of [`Case::target`].
    pub target: usize,
}

impl Columns {
    /// Returns widths that fit all of `cases`.
    pub fn fitting<'a>(cases: impl IntoIterator<Item = &'a Case>) -> Columns {
        cases
            .into_iter()
            .fold(Columns::default(), |widest, case| Columns {
                name: widest.name.max(width(&case.name())),
                target: widest.target.max(width(&case.target())),
            })
    }
}

/// Options for rendering terminal reports.
#[derive(Clone, Copy, Debug)]
pub struct RenderOptions {
    /// The terminal width, in columns.
    pub width: usize,
    /// The colors to use.
    pub palette: Palette,
    /// Whether to show all statements and outcomes in full.
    pub verbose: bool,
}

/// Renders the result line of a case (status, name, target, verdict and statistics), followed by
/// the scope of a passing verdict and one line per note.
pub fn case_line(result: &CaseResult, columns: Columns, options: &RenderOptions) -> String {
    let palette = &options.palette;
    let (word, style) = if result.as_expected {
        ("ok", palette.good)
    } else {
        ("FAILED", palette.bad)
    };
    let name = result.case.name();
    let target = result.case.target();
    let mut line = format!("{}{}  ", paint(style, word), padding(word, 6));
    line.push_str(&format!("{name}{}  ", padding(&name, columns.name)));
    line.push_str(&format!("{target}{}  ", padding(&target, columns.target)));
    line.push_str(&result.found);
    if !result.as_expected {
        let expected = format!(" (expected: {})", result.expected);
        line.push_str(&paint(palette.bad, &expected));
    }
    let cost = match &result.exploration {
        Some(exploration) => statistics(exploration, result.elapsed),
        None => result.reason.clone().unwrap_or_default(),
    };
    if !cost.is_empty() {
        line.push_str("  ");
        line.push_str(&paint(palette.dim, &cost));
    }
    if let Some(Exploration { verdict, scope, .. }) = &result.exploration
        && match verdict {
            Verdict::Holds => true,
            // A random search that finds nothing meets the expectation `holds`.
            Verdict::Incomplete(_) => scope.random_runs.is_some(),
            _ => false,
        }
    {
        line.push_str("\n        ");
        line.push_str(&paint(palette.dim, &format!("scope: {scope}")));
    }
    for note in &result.notes {
        line.push_str(&format!(
            "\n        {} {note}",
            paint(palette.strong, "note:")
        ));
    }
    if let Some(exploration) = &result.exploration {
        let lines = match &exploration.verdict {
            Verdict::Violated(violation) => plans::describe(&violation.schedule.plans),
            _ => plans::findings(&exploration.plans, &result.warning_files, palette),
        };
        line.push_str(&plans::continuation(&lines));
    }
    line
}

/// Formats the statistics of an exploration, such as `412 states, 1,377 statements, 6 events, 0.04
/// s`.
fn statistics(exploration: &Exploration, elapsed: Duration) -> String {
    let counts = &exploration.counts;
    let mut parts = Vec::new();
    if counts.executions > 0 {
        parts.push(pluralize(counts.executions, "run"));
    }
    match (counts.states, counts.interleavings) {
        (0, _) => {}
        (states, None) => parts.push(pluralize(states, "state")),
        (states, Some(paths)) => parts.push(format!("{} = {paths}", pluralize(states, "state"))),
    }
    parts.push(pluralize(counts.statements, "statement"));
    if let Verdict::Violated(violation) = &exploration.verdict {
        let n = violation.schedule.events.len() as u64;
        parts.push(format!("schedule of {}", pluralize(n, "event")));
    }
    // The number of runs measures the cost of external programs, and keeps the output reproducible.
    match counts.program_runs {
        0 if exploration.scope.has_programs => {}
        0 => parts.push(format!("{:.2} s", elapsed.as_secs_f64())),
        runs => parts.push(pluralize(runs, "program run")),
    }
    parts.join(", ")
}

/// Renders a violation in full: the case, the property, its details, the counterexample's timeline
/// and the command that replays it.
pub fn violation(
    title: &str,
    target: &str,
    violation: &Violation,
    replay: &str,
    options: &RenderOptions,
) -> String {
    let palette = &options.palette;
    let mut out = format!(
        "{} {}  {}\n{}  {}\n",
        paint(palette.bad, "violated:"),
        paint(palette.strong, &violation.property),
        paint(palette.dim, &format!("({target})")),
        " ".repeat(7),
        title,
    );
    for line in violation.detail.lines() {
        out.push_str(&format!("{:9}{line}\n", ""));
    }
    for line in plans::describe(&violation.schedule.plans) {
        out.push_str(&format!("{:9}{line}\n", ""));
    }
    out.push('\n');
    let (marked, legend) = highlighted_events(violation);
    out.push_str(&timeline(&violation.schedule, &marked, options));
    if !marked.is_empty() {
        out.push_str(&format!("\n{} {legend}\n", paint(palette.bad, "●")));
    }
    for (process, text) in &violation.output {
        let heading = format!("output of {process}:");
        out.push_str(&format!("\n{}\n", paint(palette.strong, &heading)));
        for line in text.lines() {
            out.push_str(format!("  {line}").trim_end());
            out.push('\n');
        }
    }
    if !replay.is_empty() {
        out.push_str(&format!("\nreplay it: {}\n", paint(palette.strong, replay)));
    }
    out
}

/// Returns the events to highlight and the legend for them. These are the events that constitute
/// the violation or, if those are unknown, the ones that changed rows.
fn highlighted_events(violation: &Violation) -> (Vec<usize>, &'static str) {
    if !violation.relevant_events.is_empty() {
        return (violation.relevant_events.clone(), "part of the violation");
    }
    let changed = |event: &Event| match &event.outcome {
        Some(Outcome::Done(result)) => {
            matches!(&*result.tag, "INSERT" | "UPDATE" | "DELETE" | "MERGE") && result.affected > 0
        }
        _ => false,
    };
    let events = violation.schedule.events.iter().enumerate();
    let marked = events
        .filter(|(_, event)| changed(event))
        .map(|(index, _)| index);
    (marked.collect(), "changed rows")
}

/// Renders a schedule as a timeline.
pub fn timeline(schedule: &Schedule, highlighted: &[usize], options: &RenderOptions) -> String {
    let frames = Frame::from_events(&schedule.events);
    let mut timeline = Timeline::new(&frames, options.width);
    timeline.highlighted = highlighted;
    timeline.palette = options.palette;
    timeline.verbose = options.verbose;
    timeline.render()
}

/// The totals of a run, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of cases explored.
    pub cases: u64,
    /// The number of cases with the expected verdict.
    pub as_expected: u64,
    /// The number of cases with a violation, expected or not.
    pub violated: u64,
    /// The number of cases whose properties hold within their bounds.
    pub holds: u64,
    /// The number of cases without a violation in any order of statements on a real server.
    pub no_violation: u64,
    /// The number of inconclusive cases: incomplete, vacuous or unsupported.
    pub inconclusive: u64,
    /// The number of cases with a plan-dependent warning.
    pub plan_warnings: u64,
    /// The number of pinned schedules run.
    pub pinned: u64,
    /// The number of pinned schedules in which every outcome matched.
    pub pinned_same: u64,
}

/// Renders the final summary line of a run.
pub fn summary(tally: &Tally, elapsed: Option<Duration>, options: &RenderOptions) -> String {
    let palette = &options.palette;
    let all_as_expected = tally.cases == tally.as_expected && tally.pinned == tally.pinned_same;
    let style: Style = if all_as_expected {
        palette.good
    } else {
        palette.bad
    };
    let head = format!(
        "{}, {} as expected",
        pluralize(tally.cases, "case"),
        tally.as_expected
    );
    let mut line = paint(style, &head);
    line.push_str(&format!(
        " ({} hold, {} violated, {} inconclusive)",
        tally.holds, tally.violated, tally.inconclusive
    ));
    if tally.no_violation > 0 {
        let count = tally.no_violation;
        line.push_str(&format!("; {count} without a violation on a real server"));
    }
    if tally.plan_warnings > 0 {
        let warned = format!("{} with plan-dependent warnings", tally.plan_warnings);
        line.push_str(&format!("; {}", paint(palette.warn, &warned)));
    }
    if tally.pinned > 0 {
        line.push_str(&format!(
            "; {}, {} as pinned",
            pluralize(tally.pinned, "pinned schedule"),
            tally.pinned_same
        ));
    }
    if let Some(elapsed) = elapsed {
        line.push_str(&format!("; {:.1} s", elapsed.as_secs_f64()));
    }
    line
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use rowlock_model::QueryResult;
    use rowlock_model::schedule::{Choice, ProcessId, RequestId, Statement};
    use rowlock_model::scope::Scope;
    use rowlock_model::verdict::Counts;

    use super::*;

    fn render_options() -> RenderOptions {
        RenderOptions {
            width: 80,
            palette: Palette::plain(),
            verbose: false,
        }
    }

    fn take(actor: &str) -> Event {
        Event {
            choice: Choice::Step(ProcessId(0), RequestId(0)),
            actor: actor.into(),
            step: Some("take".into()),
            statement: Some(Statement {
                sql: "UPDATE job SET owner = 'x' WHERE id = 1".into(),
                args: vec![],
                batch: false,
            }),
            outcome: Some(Outcome::Done(QueryResult {
                affected: 1,
                ..QueryResult::tag("UPDATE")
            })),
        }
    }

    fn result(verdict: Verdict, expected: &str, as_expected: bool) -> CaseResult {
        let scope = Scope {
            server: "PostgreSQL 18".into(),
            processes: vec![("worker".into(), 2), ("reaper".into(), 1)],
            plans: Some(3),
            delayed_purge: false,
            ..Scope::default()
        };
        CaseResult {
            case: Case {
                file: "scenarios/bugs/one.toml".into(),
                title: "two workers claim one job".into(),
                variant: Some("fixed".into()),
                database: Dialect::Postgres,
                version: None,
                isolation: Isolation::ReadCommitted,
                seed: None,
            },
            expected: expected.into(),
            found: verdict.to_string(),
            as_expected,
            exploration: Some(Exploration {
                counts: Counts {
                    states: 1234,
                    statements: 5678,
                    ..Counts::default()
                },
                ..Exploration::new(verdict, scope)
            }),
            reason: None,
            notes: Vec::new(),
            schedule_file: None,
            warning_files: Vec::new(),
            elapsed: Duration::from_millis(1234),
        }
    }

    fn one_owner() -> Violation {
        Violation {
            property: "one owner".into(),
            detail: "`take.affected == 1` happened 2 times, at most 1 is allowed".into(),
            schedule: Schedule {
                events: vec![take("worker-1"), take("worker-2")],
                ..Schedule::default()
            },
            relevant_events: vec![0, 1],
            output: Vec::new(),
            trace: None,
        }
    }

    #[test]
    fn one_line_per_case() {
        let holds = result(Verdict::Holds, "holds", true);
        let violated = result(Verdict::Violated(Box::new(one_owner())), "holds", false);
        let columns = Columns::fitting([&holds.case, &violated.case]);
        let lines = format!(
            "{}\n{}\n",
            case_line(&holds, columns, &render_options()),
            case_line(&violated, columns, &render_options())
        );
        expect![[r#"
            ok      scenarios/bugs/one.toml (fixed)  postgres/read committed  holds  1,234 states, 5,678 statements, 1.23 s
                    scope: PostgreSQL 18; 2 worker, 1 reaper; no faults; 2 sleeps per process; 2 preemptions; 3 alternative plans
            FAILED  scenarios/bugs/one.toml (fixed)  postgres/read committed  violated: one owner (expected: holds)  1,234 states, 5,678 statements, schedule of 2 events, 1.23 s
        "#]].assert_eq(&lines);
    }

    #[test]
    fn renders_a_complete_violation() {
        let text = violation(
            "two workers claim one job",
            "postgres/read committed",
            &one_owner(),
            "rowlock replay one.schedule --on postgres",
            &render_options(),
        );
        expect![[r#"
            violated: one owner  (postgres/read committed)
                     two workers claim one job
                     `take.affected == 1` happened 2 times, at most 1 is allowed

                  worker-1                              worker-2
            ●  1  take: UPDATE job SET … WHERE id = 1
                  → 1 affected
            ●  2                                        take: UPDATE job SET … WHERE id = 1
                                                        → 1 affected

              1, 2  UPDATE job SET owner = 'x' WHERE id = 1

            ● part of the violation

            replay it: rowlock replay one.schedule --on postgres
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn formats_tallies() {
        let tally = Tally {
            cases: 3,
            as_expected: 2,
            violated: 1,
            holds: 2,
            no_violation: 0,
            inconclusive: 0,
            plan_warnings: 0,
            pinned: 1,
            pinned_same: 1,
        };
        expect![
            "3 cases, 2 as expected (2 hold, 1 violated, 0 inconclusive); 1 pinned schedule, 1 \
         as pinned; 2.0 s"
        ]
        .assert_eq(&summary(
            &tally,
            Some(Duration::from_secs(2)),
            &render_options(),
        ));
    }
}
