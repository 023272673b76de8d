//! Human-readable reports of exploration results.

use std::time::Duration;

use rowlock_model::fault::FaultKind;
use rowlock_model::note::Placement;
use rowlock_model::redact;
use rowlock_model::schedule::{Event, Schedule};
use rowlock_model::scope::{EQUAL_CLOCKS, NO_INNER_RACES, duration_text};
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::{Exploration, Remainder, Verdict, Violation};
use rowlock_model::{DatabaseName, Dialect, Isolation, Outcome, ServerVersion};

use crate::brief;
use crate::faults;
use crate::finding;
use crate::frame::Frame;
use crate::layout::{padding, pluralize, width};
use crate::plans;
use crate::policy::{Entry, FailOn};
use crate::sanitize;
use crate::saved_order::TriedOrder;
use crate::status::{Status, StatusLine};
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
    /// The default isolation level, which the checked code can override.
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

    /// Returns what distinguishes the case from the others in its file, such as
    /// `postgres/read committed (fixed)`.
    pub fn label(&self) -> String {
        self.headline(None)
    }

    /// Returns the [label](Self::label) with the [levels of `violation`](Self::levels_of) in place of
    /// the case's own. It is only for display, because it does not identify the case.
    pub fn headline(&self, violation: Option<&Violation>) -> String {
        let variant = self.variant.iter().map(|variant| format!(" ({variant})"));
        let seed = self.seed.map(|seed| format!(" seed {seed}"));
        variant
            .chain(seed)
            .fold(self.target_of(violation), |a, b| a + &b)
    }

    /// Returns the database and isolation level as scenario files write them, such as
    /// `postgres/read committed`.
    pub fn target(&self) -> String {
        self.target_of(None)
    }

    /// Returns the [target](Self::target) with the [levels of `violation`](Self::levels_of).
    pub(crate) fn target_of(&self, violation: Option<&Violation>) -> String {
        format!("{}/{}", self.database_name(), self.levels_of(violation))
    }

    /// Names the isolation levels at which the transactions that are blamed for `violation` ran, as in
    /// `read committed and serializable`. If they are unknown, it names the level of the case.
    pub fn levels_of(&self, violation: Option<&Violation>) -> String {
        let levels = self.other_levels(violation);
        levels.unwrap_or_else(|| self.isolation.to_string())
    }

    /// Like [`levels_of`](Self::levels_of), but returns `None` unless a transaction has overridden the
    /// level of the case.
    pub(crate) fn other_levels(&self, violation: Option<&Violation>) -> Option<String> {
        let levels = violation?.blamed_levels();
        let differs = levels.iter().any(|level| *level != self.isolation);
        differs.then(|| Vec::from_iter(levels.iter().map(|level| level.name())).join(" and "))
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
    /// The findings that the baseline accepts, which are no longer part of the exploration.
    pub accepted: Vec<Violation>,
    /// The names that identify the case in a baseline: its HTTP routes, and the names of its other
    /// process groups.
    pub routes: Vec<String>,
    /// Which of the findings that the baseline does not accept fail the command.
    pub fail_on: FailOn,
    /// A one-line explanation of why there is no exploration.
    pub reason: Option<String>,
    /// The comparison with a real server, if the case holds and the options ask for one.
    pub cross_check: Option<CrossCheck>,
    /// Additional remarks on the verdict. A sentence that concerns several rows of the table of faults
    /// occurs once for each.
    pub notes: Vec<Remark>,
    /// The file that the counterexample was written to, if any.
    pub schedule_file: Option<String>,
    /// The saved order that the check has tried, if any.
    pub replay: Option<TriedOrder>,
    /// The files that the counterexamples of the plan-dependent warnings were written to, in order.
    pub warning_files: Vec<String>,
    /// The wall-clock time taken. Not included in JSON output.
    pub elapsed: Duration,
}

/// A note on a verdict, in the words for the user who reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The sentence, without a final period.
    pub text: String,
    /// Where the report shows it.
    pub placement: Placement,
}

/// Creates a remark on the whole verdict.
impl From<String> for Remark {
    fn from(text: String) -> Remark {
        Remark {
            text,
            placement: Placement::Verdict,
        }
    }
}

impl CaseResult {
    /// Returns the distinct sentences of all notes, wherever a report shows them.
    pub fn note_texts(&self) -> Vec<&str> {
        self.texts_where(|_| true)
    }

    /// Returns the distinct sentences of the notes that a report has unless it is verbose. That of a pass also
    /// leaves out the background.
    pub(crate) fn short_notes(&self) -> Vec<&str> {
        self.texts_where(|note| self.is_in_short_report(note))
    }

    /// Returns the distinct sentences of the notes that a report prints, but not under a row of the table.
    pub(crate) fn notes_after_table(&self, is_verbose: bool) -> Vec<&str> {
        let table = self.exploration.as_ref().map(|found| &found.faults);
        self.texts_where(|note| {
            let is_in_table = table.is_some_and(|table| faults::has_row_for(table, note));
            !is_in_table && (is_verbose || self.is_in_short_report(note))
        })
    }

    fn is_in_short_report(&self, note: &Remark) -> bool {
        match note.placement {
            Placement::Verdict | Placement::Row(_) => true,
            Placement::Background => !self.has_passed(),
            Placement::Verbose => false,
        }
    }

    /// Returns whether the search has ended without a finding, and without anything that rules out a pass.
    pub(crate) fn has_passed(&self) -> bool {
        let verdict = self.exploration.as_ref().map(|found| &found.verdict);
        verdict.is_some_and(|verdict| *verdict == Verdict::Holds || verdict.is_clean_sample())
    }

    /// Returns the distinct sentences of the notes that are wanted.
    pub(crate) fn texts_where(&self, is_wanted: impl Fn(&Remark) -> bool) -> Vec<&str> {
        let mut texts = Vec::new();
        for note in self.notes.iter().filter(|note| is_wanted(note)) {
            if !texts.contains(&&*note.text) {
                texts.push(&*note.text);
            }
        }
        texts
    }

    /// Returns the actual verdict, and how many findings were accepted to reach it.
    pub fn verdict(&self) -> String {
        match self.accepted.len() {
            0 => self.found.clone(),
            count => format!(
                "{}; {} accepted",
                self.found,
                pluralize(count as u64, "finding")
            ),
        }
    }

    /// Returns the baseline entry that would accept `violation`. Returns `None` for the violation
    /// of a property that the user has defined, which cannot be accepted.
    pub fn entry(&self, violation: &Violation) -> Option<Entry> {
        Some(Entry::of_race(
            violation.finding.as_ref()?,
            &violation.blame,
            &self.routes,
        ))
    }

    /// Returns a line for each finding other than the one in the verdict. If the search continued
    /// after its findings, but did not show that all other runs are correct, a last line says why.
    pub fn further_findings(&self) -> Vec<String> {
        let Some(exploration) = &self.exploration else {
            return Vec::new();
        };
        let others = exploration.others.iter();
        let mut lines =
            Vec::from_iter(others.map(|other| format!("also found: {}", finding::sentence(other))));
        // A search usually stops at its first violation. It is then incomplete as a matter of
        // course, which is not worth a remark.
        let has_gone_on = match exploration.verdict {
            Verdict::Review(_) => true,
            Verdict::Violated(_) => exploration.remainder != Remainder::Unknown,
            _ => false,
        };
        let rest = exploration.verdict_without_violations();
        if has_gone_on && rest != Verdict::Holds {
            lines.push(format!("apart from this, the search is {rest}"));
        }
        lines
    }

    /// Returns the scope of the exploration on one line, followed by the result of the cross-check.
    pub fn scope(&self) -> Option<String> {
        let scope = &self.exploration.as_ref()?.scope;
        Some(match &self.cross_check {
            Some(cross_check) => format!("{scope}; {cross_check}"),
            None => scope.to_string(),
        })
    }

    /// Returns a short form of the [scope](Self::scope), such as `PostgreSQL 18; 2 copies of worker; one
    /// fault at a time; delays up to 1 h; more with -v`. Returns `None` unless the verdict rests on episodes
    /// and has a table, which then says what was covered. The scope of any other pass defines its verdict,
    /// and must be shown in full. The last clause is `rest`, which says where the reader finds more.
    pub(crate) fn short_scope(&self, rest: &str) -> Option<String> {
        let Exploration { scope, faults, .. } = self.exploration.as_ref()?;
        if scope.live.is_none() || faults.rows.is_empty() {
            return None;
        }
        let kinds = scope.bounds.faults();
        let mut clauses = vec![scope.participants()];
        clauses.extend(scope.role.clone());
        clauses.push(match kinds[..] {
            [] => "no faults".to_owned(),
            _ => "one fault at a time".to_owned(),
        });
        let longest = duration_text(scope.bounds.max_delay_ms);
        if kinds.contains(&FaultKind::Delay) {
            clauses.push(format!("delays up to {longest}"));
        } else if kinds.contains(&FaultKind::Outage) {
            clauses.push(format!("outages up to {longest}"));
        }
        if kinds.contains(&FaultKind::Crash) && !scope.crash_only.is_empty() {
            clauses.push(format!("crashes only of {}", scope.crash_only.join(" or ")));
        }
        // The scope has these clauses only if the worker relies on its own clock, or runs on a real server.
        for clause in [EQUAL_CLOCKS, NO_INNER_RACES] {
            clauses.extend(scope.omissions.get(clause).cloned());
        }
        if !scope.trusted_services.is_empty() {
            clauses.push(format!(
                "{} not explored",
                scope.trusted_services.join(", ")
            ));
        }
        clauses.push(rest.to_owned());
        Some(clauses.join("; "))
    }
}

/// The result of comparing the simulator with a real server, for a case that holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrossCheck {
    /// The runs in which the processes run one after another had the same results on the simulator
    /// and on the real server.
    Agrees {
        /// The server's name and version.
        server: String,
        /// Why a run could not be compared to its end, if one could not.
        gap: Option<String>,
    },
    /// Nothing was compared, for this reason.
    Skipped(String),
}

/// Formats the result as a clause for the `scope:` line of a report, such as
/// `cross-checked on PostgreSQL 18.1 without concurrency`.
impl std::fmt::Display for CrossCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CrossCheck::Agrees { server, gap: None } => {
                write!(f, "cross-checked on {server} without concurrency")
            }
            CrossCheck::Agrees {
                server,
                gap: Some(gap),
            } => {
                write!(
                    f,
                    "partly cross-checked on {server} ({gap}), without concurrency"
                )
            }
            CrossCheck::Skipped(reason) => write!(f, "not cross-checked ({reason})"),
        }
    }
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

    /// Renders the result line of a schedule that was run for `case`.
    pub(crate) fn line(
        self,
        status: Status,
        case: &Case,
        result: &str,
        aside: &str,
        options: &RenderOptions,
    ) -> String {
        self.line_with_word((status, status.word()), case, result, aside, options)
    }

    /// Like [`line`](Self::line), with another word for the status.
    pub(crate) fn line_with_word(
        self,
        (status, word): (Status, &str),
        case: &Case,
        result: &str,
        aside: &str,
        options: &RenderOptions,
    ) -> String {
        let name = case.name();
        let target = case.target();
        let aligned = self.name + 2 + self.target;
        // Alignment must leave room for the result.
        let name_width = if aligned <= options.width / 2 {
            self.name
        } else {
            0
        };
        StatusLine {
            status,
            label: &format!("{name}{}  {target}", padding(&name, name_width)),
            label_width: name_width + 2 + self.target,
            result,
            aside,
        }
        .render_with_word(word, options)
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

/// Renders a violation in full: the case, the property, its details, its explanation, the
/// counterexample's timeline and the command that replays it.
pub fn violation(
    title: &str,
    target: &str,
    violation: &Violation,
    replay: &str,
    options: &RenderOptions,
) -> String {
    let story = crate::story::of(violation).map(|it| crate::story::text(it, options) + "\n");
    let body = story.unwrap_or_default() + &counterexample(violation, options);
    framed(title, target, violation, &body, replay, options)
}

/// Like [`violation`], but shortens the counterexample for the failure message of a test. `rest`
/// names the file in which the user can see every step.
pub fn test_failure(
    title: &str,
    target: &str,
    violation: &Violation,
    replay: &str,
    rest: &str,
    options: &RenderOptions,
) -> String {
    let body = brief::counterexample(violation, brief::MAX_LINES, rest, options);
    framed(title, target, violation, &body, replay, options)
}

/// Like [`violation`], with `body` in place of the explanation and the timeline.
pub(crate) fn framed(
    title: &str,
    target: &str,
    violation: &Violation,
    body: &str,
    replay: &str,
    options: &RenderOptions,
) -> String {
    let palette = &options.palette;
    let (verdict, name) = match &violation.finding {
        Some(finding) if violation.is_for_review() => {
            (paint(palette.warn, "review:"), finding.kind.name())
        }
        _ => (paint(palette.bad, "violated:"), violation.property.name()),
    };
    let mut out = format!(
        "{verdict} {}  {}\n{}  {}\n",
        paint(palette.strong, name),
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
    out.push_str(body);
    if !replay.is_empty() {
        out.push_str(&format!("\nreplay it: {}\n", paint(palette.strong, replay)));
    }
    sanitize::text(&out, &redact::known(), *palette != Palette::plain())
}

/// Renders the explanation of a counterexample, its timeline with its legend, and
/// the output of its programs.
pub(crate) fn counterexample(violation: &Violation, options: &RenderOptions) -> String {
    let palette = &options.palette;
    let (marked, legend) = highlighted_events(violation);
    let mut out = brief::explanation(violation, usize::MAX, options);
    out.push_str(&timeline(&violation.schedule, &marked, options));
    if !marked.is_empty() {
        out.push_str(&format!("\n{} {legend}\n", paint(palette.bad, "●")));
    }
    out + &program_output(violation, options)
}

/// Renders what each program printed, after an empty line.
pub(crate) fn program_output(violation: &Violation, options: &RenderOptions) -> String {
    let palette = &options.palette;
    let mut out = String::new();
    for (process, text) in &violation.output {
        let heading = format!("output of {process}:");
        out.push_str(&format!("\n{}\n", paint(palette.strong, &heading)));
        for line in text.lines() {
            out.push_str(format!("  {line}").trim_end());
            out.push('\n');
        }
    }
    out
}

/// Returns the events to highlight and the legend for them. These are the events that constitute
/// the violation or, if those are unknown, the ones that changed rows.
pub fn highlighted_events(violation: &Violation) -> (Vec<usize>, &'static str) {
    if !violation.relevant_events.is_empty() {
        let legend = if violation.is_for_review() {
            "part of the difference"
        } else {
            "part of the violation"
        };
        return (violation.relevant_events.clone(), legend);
    }
    let changed = |event: &Event| match &event.outcome {
        Some(Outcome::Done(result)) => Verb::of_tag(&result.tag).is_write() && result.affected > 0,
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
    /// The number of cases for review, failing or not.
    pub review: u64,
    /// The number of findings that the baseline accepts.
    pub accepted: u64,
    /// The number of cases whose properties hold within their bounds.
    pub holds: u64,
    /// The number of inconclusive cases: incomplete, vacuous or unsupported.
    pub inconclusive: u64,
    /// The number of cases with a plan-dependent warning.
    pub plan_warnings: u64,
    /// The number of pinned schedules run.
    pub pinned: u64,
    /// The number of pinned schedules in which every outcome matched.
    pub pinned_same: u64,
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use rowlock_model::QueryResult;
    use rowlock_model::schedule::{Choice, ProcessId, RequestId, Statement};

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
            statement: Some(Statement::new(
                "UPDATE job SET owner = 'x' WHERE id = 1",
                vec![],
            )),
            outcome: Some(Outcome::Done(QueryResult {
                affected: 1,
                ..QueryResult::tag("UPDATE")
            })),
        }
    }

    fn one_owner() -> Violation {
        Violation {
            relevant_events: vec![0, 1],
            ..Violation::new(
                rowlock_model::Property::Stated("one owner".into()),
                "`take.affected == 1` happened 2 times, at most 1 is allowed".into(),
                Schedule {
                    events: vec![take("worker-1"), take("worker-2")],
                    ..Schedule::default()
                },
            )
        }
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
}
