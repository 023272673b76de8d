//! One case as text: its status and verdict, its scope, notes and warnings, and its counterexample.

use anstyle::Style;
use rowlock_model::schedule::Schedule;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::work::StageCost;

use super::CaseReport;
use crate::brief;
use crate::faults;
use crate::finding;
use crate::frame::EventKind;
use crate::layout::{pluralize, wrap};
use crate::plans;
use crate::replay::{self, ReplayReport};
use crate::status::{INDENT, StatusLine, continuation};
use crate::style::{Palette, paint};
use crate::terminal::{self, Case, CaseResult, RenderOptions};

/// The number of lines available for a case's verdict, notes, counterexample and fixes. The
/// counterexample is shortened to fit, so that the report of a single finding takes at most 40
/// lines together with the text before and after it. The table of faults is not counted.
const FINDING_LINES: usize = 33;

/// The number of lines, out of [`FINDING_LINES`], that are reserved for the fixes. The
/// counterexample is printed before the fixes are searched for, so their actual length is not known
/// yet.
const FIXES_LINES: usize = 7;

/// Introduces a verdict whose counterexample is not the one that was printed while the check continued. A
/// later violation without a fault takes precedence over an earlier one that needs a fault.
const ANOTHER_RUN: &str = "The check has also found the following violation, in another run.";

/// Selects the schedules of a case that are drawn step by step. A pinned schedule (a fixed order of
/// steps from the scenario file) is always drawn if its outcomes differ from the expected ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drawing<'a> {
    /// The counterexample is not drawn.
    Nothing,
    /// The counterexample is not drawn, because it has the same steps as one that has already been
    /// drawn. The value is that earlier case, to which the report refers instead.
    SameAs(&'a Case),
    /// The counterexample, in its short form unless the mode is verbose.
    Counterexample,
    /// The whole counterexample and those of the plan-dependent warnings. In verbose mode, also the
    /// pinned schedules.
    Everything,
}

/// Renders the line that introduces the cases of a file, without a final newline.
pub fn heading(text: &str, options: &RenderOptions) -> String {
    paragraph(text, options.palette.strong, options)
}

/// The text of a case at some point of its check. Later drafts of the same case refine it.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The verdict, with its table and its notes.
    head: String,
    steps: String,
    /// The run that `steps` shows.
    run: Option<Schedule>,
    /// What follows the steps, such as the confirmation and the fixes.
    rest: String,
}

impl Draft {
    fn without_steps(head: String) -> Draft {
        Draft {
            head,
            ..Draft::default()
        }
    }

    /// Returns what remains to be printed after an `earlier` draft of the case, or the whole text if
    /// there was none. The verdict is repeated if it has changed, but no run is shown twice.
    pub fn text_after(&self, earlier: Option<&Draft>) -> String {
        let Draft {
            head, steps, rest, ..
        } = self;
        let Some(earlier) = earlier else {
            return format!("{head}{steps}{rest}");
        };
        match rest.strip_prefix(&earlier.rest) {
            _ if earlier.run.is_some() && self.run.is_some() && earlier.run != self.run => {
                format!("\n{ANOTHER_RUN}\n\n{head}{steps}{rest}")
            }
            _ if earlier.run != self.run => format!("\n{head}{steps}{rest}"),
            Some(new) if earlier.head == *head => new.to_owned(),
            _ => format!("\n{head}{rest}"),
        }
    }
}

/// Renders a violation of a case whose check continues, so that there is no verdict yet. The run is
/// shortened unless `is_whole`.
pub fn before_verdict(
    case: &Case,
    violation: &Violation,
    is_whole: bool,
    options: &RenderOptions,
) -> Draft {
    let title = format!(
        "Found a violation of `{}` on {}; the check continues.",
        violation.property,
        case.headline(Some(violation))
    );
    let steps = if is_whole {
        brief::whole_counterexample(violation, options)
    } else {
        brief::counterexample(violation, FINDING_LINES, "-v", options)
    };
    let detail = continuation(&violation.detail, Style::new(), options);
    Draft {
        head: format!("{}{detail}\n", heading(&title, options)),
        steps: format!("\n{steps}"),
        run: Some(violation.schedule.clone()),
        rest: String::new(),
    }
}

/// Renders the first part of the output of [`case`]: the verdict, the counterexample and the result
/// of rerunning it on a real server. These lines do not depend on the fixes, so they can be printed
/// while the search for fixes is still running.
pub fn before_fixes(
    report: &CaseReport,
    label_width: usize,
    drawing: Drawing<'_>,
    options: &RenderOptions,
) -> Draft {
    let mut head = StatusLine {
        status: report.status(),
        label: &report.case.headline(report.violation()),
        label_width,
        result: &outcome(report),
        aside: &statistics(report, options.verbose),
    }
    .render(options);
    let is_drawn = matches!(drawing, Drawing::Counterexample | Drawing::Everything);
    if let Some(violation) = report.violation().filter(|_| is_drawn) {
        head.push_str(&continuation(&violation.detail, Style::new(), options));
    }
    let table = report.exploration().map_or_else(Vec::new, |found| {
        let room = options.width.saturating_sub(INDENT);
        faults::lines_with_caveats(&found.faults, report.notes(), room)
    });
    for line in &table {
        head.push_str(&format!("\n{:INDENT$}{line}", ""));
    }
    head.push_str(&remarks(report, options));
    let Some(violation) = report.violation() else {
        let found = report.exploration().filter(|_| is_drawn);
        let stopped = found.and_then(Exploration::stopped_run);
        let stopped = stopped.map(|run| format!("\n{}\n", brief::stopped::render(run, options)));
        let suspected = found.map(|found| faults::suspected_losses(&found.faults, options));
        return Draft {
            rest: stopped.into_iter().chain(suspected).collect(),
            ..Draft::without_steps(head + "\n")
        };
    };
    if !is_drawn {
        let text = undrawn_counterexample(report, drawing, options) + "\n";
        return Draft {
            rest: text.trim_start_matches('\n').to_owned(),
            ..Draft::without_steps(head + "\n")
        };
    }
    let confirmation = report.confirmation.as_ref().map(|confirmation| {
        let style = confirmation.status().style(&options.palette);
        paragraph(&confirmation.text(), style, options)
    });
    // The report on workers that never exit has long notes. If it also reserved lines for its
    // advice, too few would be left for the statements.
    let fixes = report.fixes.as_ref().filter(|fixes| !fixes.is_live);
    let taken = head.lines().count() - table.len()
        + confirmation.as_ref().map_or(0, |text| text.lines().count())
        + fixes.map_or(0, |_| FIXES_LINES)
        + acceptance(report, options).lines().count()
        + usize::from(report.replay_hint.is_some());
    let steps = match drawing {
        Drawing::Everything => brief::whole_counterexample(violation, options),
        _ => brief::counterexample(
            violation,
            FINDING_LINES.saturating_sub(taken),
            "-v",
            options,
        ),
    };
    let confirmation = confirmation.map_or_else(String::new, |text| format!("\n{text}\n"));
    let gap = if steps.is_empty() { "" } else { "\n" };
    Draft {
        head: head + "\n",
        steps: format!("{gap}{steps}"),
        run: Some(violation.schedule.clone()),
        rest: confirmation,
    }
}

/// Renders a case, with its [label](Case::label) padded to `label_width`. The result ends with a
/// newline, and with an empty line if a schedule is drawn. Problems are not included.
pub fn case(
    report: &CaseReport,
    label_width: usize,
    drawing: Drawing<'_>,
    options: &RenderOptions,
) -> String {
    final_draft(report, label_width, drawing, options).text_after(None)
}

/// Like [`case`], for a case of which an earlier draft may have been printed.
pub fn final_draft(
    report: &CaseReport,
    label_width: usize,
    drawing: Drawing<'_>,
    options: &RenderOptions,
) -> Draft {
    let mut draft = before_fixes(report, label_width, drawing, options);
    let out = &mut draft.rest;
    let is_drawn = matches!(drawing, Drawing::Counterexample | Drawing::Everything);
    let mut blocks = Vec::new();
    match report.violation() {
        Some(_) if !is_drawn => out.push_str(&undrawn_follow_up(report, options)),
        Some(_) if report.confirmation.is_some() => out.push_str(&follow_up(report, options)),
        Some(_) => blocks.push(follow_up(report, options)),
        None => {}
    }
    if drawing == Drawing::Everything {
        let warnings = report.exploration().into_iter();
        for (warning, number) in warnings.flat_map(|e| &e.plans.warnings).zip(1..) {
            let name = format!("plan-dependent warning {number}");
            let target = report.case.target_of(Some(warning));
            blocks.push(terminal::violation(&name, &target, warning, "", options));
        }
    }
    if let Some(found) = report.exploration().filter(|_| options.verbose) {
        blocks.extend(faults::allowed_runs(&found.faults, options));
    }
    let draws_all_pinned = drawing == Drawing::Everything && options.verbose;
    for pinned in &report.pinned {
        if draws_all_pinned || !pinned.simulator_status().is_success() {
            let title = paragraph(&pinned_outcome(pinned), options.palette.strong, options);
            blocks.push(format!("{title}\n\n{}", replay::timeline(pinned, options)));
        }
    }
    blocks.retain(|block| !block.is_empty());
    out.extend(blocks.iter().map(|block| format!("\n{block}")));
    if !blocks.is_empty() || (is_drawn && report.violation().is_some()) {
        out.push('\n');
    }
    draft
}

/// Renders a case in full and without color, for embedding in another format.
pub(super) fn plain(report: &CaseReport) -> String {
    let text = case(report, 0, Drawing::Counterexample, &embedded());
    text.trim_end().to_owned()
}

/// Returns the options for text that is embedded in another format.
pub(crate) fn embedded() -> RenderOptions {
    RenderOptions {
        width: EMBEDDED_WIDTH,
        palette: Palette::plain(),
        verbose: false,
    }
}

/// The width of text that is embedded in another format.
pub(super) const EMBEDDED_WIDTH: usize = 100;

/// Returns whether two cases of one variant violate the same property with the same order of steps.
pub fn has_same_steps(a: &CaseReport, b: &CaseReport) -> bool {
    fn steps(violation: &Violation) -> impl Iterator<Item = (&str, EventKind, Option<&str>)> {
        violation.schedule.events.iter().map(|event| {
            let sql = event.statement.as_ref().map(|statement| &*statement.sql);
            let kind = EventKind::from_choice(&event.choice);
            (&*event.actor, kind, event.step.as_deref().or(sql))
        })
    }
    let (Some(first), Some(second)) = (a.violation(), b.violation()) else {
        return false;
    };
    a.case.variant == b.case.variant
        && first.property == second.property
        && steps(first).eq(steps(second))
}

/// Returns the verdict and how it relates to the expectation, such as `violated: one owner
/// (expected)`.
pub(super) fn outcome(report: &CaseReport) -> String {
    let Some(result) = report.result() else {
        let matched = report
            .pinned
            .iter()
            .filter(|p| p.simulator_status().is_success());
        let all = pluralize(report.pinned.len() as u64, "pinned schedule");
        return match matched.count() {
            _ if !report.problems.is_empty() => "could not be checked".to_owned(),
            count if count == report.pinned.len() => format!("{all} matched"),
            count => format!("{count} of {all} matched"),
        };
    };
    let found = match &result.reason {
        Some(reason) => format!("{}: {reason}", result.found),
        None => result.verdict(),
    };
    match (result.expected.as_str(), result.as_expected) {
        _ if result.is_tolerated() => format!("{found} (not failing, because of --fail-on)"),
        ("holds", _) => found,
        (_, true) => format!("{found} (expected)"),
        (expected, false) => format!("{found} (expected: {expected})"),
    }
}

/// Returns, in one line, the reason that a case did not succeed.
pub(super) fn failure_reason(report: &CaseReport) -> String {
    let confirmation = report
        .confirmation
        .iter()
        .filter(|c| !c.status().is_success());
    let pinned = report
        .pinned
        .iter()
        .filter(|p| !p.simulator_status().is_success());
    let result = report
        .result
        .iter()
        .filter(|result| !result.status().is_success());
    let reason = result
        .map(|_| outcome(report))
        .chain(report.problems.iter().map(|p| p.diagnostic.title.clone()))
        .chain(confirmation.map(|confirmation| confirmation.message()))
        .chain(pinned.map(pinned_outcome))
        .next()
        .unwrap_or_default();
    reason.lines().next().unwrap_or_default().to_owned()
}

fn pinned_outcome(pinned: &ReplayReport) -> String {
    format!("pinned schedule `{}`: {}", pinned.schedule, pinned.result())
}

/// Returns the size of the search in verbose mode, such as `412 states, 1,377 statements`, and its
/// duration if that is to be reported. An inconclusive check with a table of faults always states its
/// steps, since the user may have to choose a larger budget.
fn statistics(report: &CaseReport, verbose: bool) -> String {
    let is_open = report.violation().is_none() && !report.has_passed();
    let mut parts = match report.exploration() {
        Some(found) if verbose => counts(found),
        Some(found) if is_open && !found.faults.rows.is_empty() && found.counts.steps > 0 => {
            vec![pluralize(found.counts.steps, "step")]
        }
        _ => Vec::new(),
    };
    parts.extend(
        report
            .elapsed
            .map(|elapsed| format!("{:.2} s", elapsed.as_secs_f64())),
    );
    parts.join(", ")
}

fn counts(exploration: &Exploration) -> Vec<String> {
    let counts = &exploration.counts;
    let mut parts = Vec::new();
    if let Some(live) = &counts.live {
        // A check that finished without a violation already states the number of episodes in its
        // table, so the number is not repeated here.
        let is_told = exploration.verdict.is_clean_sample();
        parts.extend((!is_told).then(|| pluralize(live.episodes, "random run")));
        parts.push(format!(
            "{live}; {}",
            pluralize(counts.program_runs, "program run")
        ));
        parts.push(pluralize(counts.steps, "step"));
        return parts;
    }
    if counts.executions > 0 {
        parts.push(pluralize(counts.executions, "run"));
    }
    match (counts.states, counts.interleavings) {
        (0, _) => {}
        (states, None) => parts.push(pluralize(states, "state")),
        (states, Some(paths)) => parts.push(format!("{} = {paths}", pluralize(states, "state"))),
    }
    parts.push(pluralize(counts.statements, "statement"));
    if counts.program_runs > 0 {
        parts.push(pluralize(counts.program_runs, "program run"));
    }
    parts
}

/// Describes the work of a stage, as in `trying a crash at each place: 900 steps, 40 rounds, 5 starts`.
fn stage_line(stage: &StageCost) -> String {
    let counts = [
        (stage.steps, "step"),
        (stage.reserve_steps, "reserve step"),
        (stage.rounds, "round"),
        (stage.starts, "start"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let parts = Vec::from_iter(counts.map(|(count, noun)| pluralize(count, noun)));
    format!("{}: {}", stage.activity, parts.join(", "))
}

/// Renders the scope, the notes, the query plans and the timings of the stages as continuation lines.
fn remarks(report: &CaseReport, options: &RenderOptions) -> String {
    let palette = &options.palette;
    let is_short = !options.verbose && report.has_passed();
    let short_scope = report
        .result()
        .filter(|_| is_short)
        .and_then(|result| result.short_scope("more with -v"));
    let scope = short_scope.or_else(|| report.scope());
    let scope = scope.map(|scope| format!("scope: {scope}"));
    let mut lines = Vec::from_iter(scope.map(|scope| (scope, palette.dim)));
    // The headline then differs from the name by which options and files select the case.
    if let Some(levels) = report.case.other_levels(report.violation()) {
        let default = report.case.isolation;
        let line = format!(
            "the transactions ran at {levels}; the default level of this case is {default}"
        );
        lines.push((line, palette.dim));
    }
    let further = report
        .result()
        .into_iter()
        .flat_map(CaseResult::further_findings);
    lines.extend(further.map(|line| (line, Style::new())));
    if options.verbose {
        let accepted = report
            .result()
            .into_iter()
            .flat_map(|result| &result.accepted);
        let accepted =
            accepted.map(|violation| format!("accepted: {}", finding::sentence(violation)));
        lines.extend(accepted.map(|line| (line, palette.dim)));
    }
    let notes = report
        .result()
        .into_iter()
        .flat_map(|result| result.notes_after_table(options.verbose));
    lines.extend(notes.map(|note| (format!("note: {note}"), palette.warn)));
    if let Some(violation) = report.violation() {
        let plans = plans::describe(&violation.schedule.plans).into_iter();
        lines.extend(plans.map(|line| (line, Style::new())));
    }
    let warnings = plan_warnings(report).into_iter();
    lines.extend(warnings.map(|line| (line, palette.warn)));
    let timed = report.exploration().filter(|_| report.elapsed.is_some());
    let stages = timed.into_iter().flat_map(|found| &found.counts.stages);
    lines.extend(stages.map(|stage| (stage_line(stage), palette.dim)));
    let render = |(text, style): &(String, Style)| continuation(text, *style, options);
    lines.iter().map(render).collect()
}

/// Returns the lines that report what the search found under other query plans.
pub(super) fn plan_warnings(report: &CaseReport) -> Vec<String> {
    match (report.result(), report.exploration()) {
        (Some(result), Some(Exploration { verdict, plans, .. }))
            if !matches!(verdict, Verdict::Violated(_)) =>
        {
            plans::findings(plans, &result.warning_files, &Palette::plain())
        }
        _ => Vec::new(),
    }
}

/// Renders the sentence that tells the user how to accept a `review` verdict as harmless. Each line
/// ends with a newline. The result is empty for any other verdict, and if the file does not expect
/// `holds`.
pub(crate) fn acceptance(report: &CaseReport, options: &RenderOptions) -> String {
    let (Some(result), Some(exploration)) = (report.result(), report.exploration()) else {
        return String::new();
    };
    if result.expected != "holds" || !matches!(exploration.verdict, Verdict::Review(_)) {
        return String::new();
    }
    let advice = "If this is harmless, accept it with --update-baseline.";
    paragraph(advice, Style::new(), options) + "\n"
}

/// Renders the text that follows a drawn counterexample: its fix or advice, how to accept it if it
/// may be harmless, and the command that replays it.
fn follow_up(report: &CaseReport, options: &RenderOptions) -> String {
    let mut out = String::from_iter(report.fixes.iter().map(|fixes| fixes.text(options)));
    out.push_str(&acceptance(report, options));
    if let Some(hint) = &report.replay_hint {
        // A command is never wrapped, so that it can be copied.
        let hint = paint(options.palette.strong, hint);
        out.push_str(&format!("replay it: {hint}\n"));
    }
    out
}

/// Renders the indented lines that are shown in place of a counterexample that is not drawn: a
/// reference to the case with the same steps, and the result of the rerun on a real server.
fn undrawn_counterexample(
    report: &CaseReport,
    drawing: Drawing<'_>,
    options: &RenderOptions,
) -> String {
    let palette = &options.palette;
    let mut out = String::new();
    if let Drawing::SameAs(case) = drawing {
        let text = format!("same steps as on {}", case.label());
        out.push_str(&continuation(&text, palette.dim, options));
    }
    if let Some(confirmation) = &report.confirmation {
        let style = confirmation.status().style(palette);
        out.push_str(&continuation(&confirmation.message(), style, options));
    }
    out
}

/// Renders the fixes and the schedule file of a counterexample that is not drawn. Each line ends with
/// a newline.
fn undrawn_follow_up(report: &CaseReport, options: &RenderOptions) -> String {
    let advice = report.fixes.iter().flat_map(|fixes| fixes.advice());
    let file = report.result().and_then(|r| r.schedule_file.as_ref());
    let texts = advice
        .map(|advice| format!("{}: {}", advice.label(), advice.sentence))
        .chain(file.map(|file| format!("schedule: {file}")));
    let lines = String::from_iter(texts.map(|text| continuation(&text, Style::new(), options)));
    lines
        .strip_prefix('\n')
        .map_or_else(String::new, |lines| format!("{lines}\n"))
}

/// Wraps `text` to the full width. The result has no final newline.
pub(crate) fn paragraph(text: &str, style: Style, options: &RenderOptions) -> String {
    let lines = wrap(text, options.width, 2);
    let lines: Vec<String> = lines.iter().map(|line| paint(style, line)).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use rowlock_model::schedule::{Choice, Event};

    use super::*;

    fn draft(head: &str, rest: &str) -> Draft {
        Draft {
            head: head.to_owned(),
            steps: " steps".to_owned(),
            run: Some(Schedule::default()),
            rest: rest.to_owned(),
        }
    }

    #[test]
    fn a_later_draft_repeats_only_what_has_changed() {
        let last = draft("FAIL", " confirmed fix");
        let after = |earlier: Draft| last.text_after(Some(&earlier));
        assert_eq!(last.text_after(None), "FAIL steps confirmed fix");
        assert_eq!(after(draft("FAIL", " confirmed")), " fix");
        assert_eq!(after(draft("found", "")), "\nFAIL confirmed fix");
        assert_eq!(after(Draft::default()), "\nFAIL steps confirmed fix");
    }

    #[test]
    fn a_verdict_that_rests_on_another_run_says_so() {
        let mut earlier = draft("found", "");
        earlier.run.as_mut().unwrap().events.push(Event {
            choice: Choice::Advance(1),
            actor: "".into(),
            step: None,
            statement: None,
            outcome: None,
        });
        let text = draft("FAIL", " fix").text_after(Some(&earlier));
        assert_eq!(text, format!("\n{ANOTHER_RUN}\n\nFAIL steps fix"));
    }
}
