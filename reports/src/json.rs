//! Results as JSON lines, one object per line. Every object has a `"type"`, and [`SCHEMA`] in `"schema"`.
//! Within a schema version, keys are only ever added. The output contains no timings, so equal
//! results produce identical bytes.

use std::collections::BTreeMap;

use anstyle::Style;
use rowlock_model::blame::{BlameKind, WrongRows};
use rowlock_model::call_stack::{CallStack, StackFrame, calls};
use rowlock_model::cause::ChangeKind;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::redact;
use rowlock_model::schedule::{Choice, Event, Statement};
use rowlock_model::story::JobStory;
use rowlock_model::verdict::{Bounds, Exploration, Interleavings, Remainder, Verdict, Violation};
use rowlock_model::{Outcome, ServerVersion, Value};
use serde::Serialize;

use crate::blame::{self, BlameView, Interference, StatementView};
use crate::check::{CaseReport, detail};
use crate::faults::{self, TableObject};
use crate::finding::{self, FindingKeys};
use crate::frame::Frame;
use crate::plans::{CoverageKeys, PlanObject};
use crate::policy::Entry;
use crate::saved_order::TriedOrder;
use crate::terminal::{Case, CaseResult, Tally};

/// The schema version written in every object. A release that removes or renames a key must raise it.
pub const SCHEMA: u32 = 2;

/// Serializes an object as one line, without a trailing newline.
pub(crate) fn line(object: &impl Serialize) -> String {
    // Serializing strings, numbers, lists and maps with string keys cannot fail.
    let line = serde_json::to_string(object).unwrap_or_default();
    crate::sanitize::json(&line, &redact::known())
}

#[derive(Serialize)]
struct CaseObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    title: &'a str,
    verdict: &'static str,
    #[serde(flatten)]
    finding: Option<FindingKeys>,
    expected: &'a str,
    found: String,
    met: bool,
    /// The real server that has run the search, if one has.
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    orders: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    property: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    #[serde(flatten)]
    explanation: Option<ExplanationKeys<'a>>,
    /// The findings besides the verdict, from the most severe to the least.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    others: Vec<OtherObject<'a>>,
    /// The findings that the baseline accepts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accepted: Vec<OtherObject<'a>>,
    /// The verdict that the search would have without its findings. It is present only if the
    /// search continued after finding them.
    #[serde(skip_serializing_if = "Option::is_none")]
    remainder: Option<String>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    notes: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<usize>,
    /// The source line at which the counterexample is reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    location: Option<FrameObject<'a>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    answers: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule_file: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<&'a TriedOrder>,
    /// The alternative plans that the violation needs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    plans: Vec<PlanObject<'a>>,
    #[serde(flatten)]
    plan_coverage: Option<CoverageKeys<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bounds: Option<&'a Bounds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counts: Option<CountsObject>,
    #[serde(skip_serializing_if = "Option::is_none")]
    program_runs: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    live: Option<LiveObject>,
    #[serde(skip_serializing_if = "Option::is_none")]
    faults: Option<TableObject>,
    #[serde(skip_serializing_if = "Option::is_none")]
    short: Option<ShortReport<'a>>,
    /// What each external program printed in the counterexample.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    output: BTreeMap<&'a str, &'a str>,
}

/// The parts of the short report of a case. Each key replaces the key of the case that has the same name, so the
/// libraries for tests need not know where a note belongs. Its `faults` has only `text`, so a reader must take
/// `faults.rows` from the case. Unless the case has passed, there are only `notes`.
#[derive(Serialize)]
struct ShortReport<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    faults: Option<TableText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<String>,
    notes: Vec<&'a str>,
}

/// The table of faults, with the notes that weaken a row under that row.
#[derive(Serialize)]
struct TableText {
    text: String,
}

impl<'a> ShortReport<'a> {
    /// Returns `None` unless the short report of the case differs from the full one.
    fn new(result: &'a CaseResult) -> Option<ShortReport<'a>> {
        let found = result.exploration.as_ref()?;
        let short = if result.has_passed() {
            let width = detail::embedded().width;
            let text = faults::lines_with_caveats(&found.faults, &result.notes, width).join("\n");
            ShortReport {
                faults: (!text.is_empty()).then_some(TableText { text }),
                scope: result.short_scope("more in the result's `scope` and `notes`"),
                notes: result.notes_after_table(false),
            }
        } else {
            ShortReport {
                faults: None,
                scope: None,
                notes: result.short_notes(),
            }
        };
        (short.scope.is_some() || short.notes != result.note_texts()).then_some(short)
    }
}

/// A finding without its counterexample.
#[derive(Serialize)]
struct OtherObject<'a> {
    verdict: &'static str,
    #[serde(flatten)]
    finding: FindingKeys,
    detail: &'a str,
}

impl<'a> OtherObject<'a> {
    fn list(violations: &'a [Violation], routes: &[String]) -> Vec<OtherObject<'a>> {
        let object = |violation: &'a Violation| {
            let finding = violation.finding.as_ref()?;
            Some(OtherObject {
                verdict: finding::verdict(finding.kind),
                finding: FindingKeys::new(
                    finding,
                    &Entry::of_race(finding, &violation.blame, routes),
                ),
                detail: &violation.detail,
            })
        };
        violations.iter().filter_map(object).collect()
    }
}

#[derive(Serialize)]
pub(crate) struct FrameObject<'a> {
    file: &'a str,
    line: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    function: Option<&'a str>,
}

impl<'a> FrameObject<'a> {
    pub(crate) fn new(frame: &'a StackFrame) -> FrameObject<'a> {
        FrameObject {
            file: &frame.path,
            line: frame.line,
            function: frame.function.as_deref(),
        }
    }
}

/// The keys that say why a property is violated.
#[derive(Serialize)]
pub(crate) struct ExplanationKeys<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pattern: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    anomaly: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    headline: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    explanation: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    blame: Vec<BlameObject>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    wrong_rows: &'a [WrongRows],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    serial_answers: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    story: Option<&'a JobStory>,
}

/// A pair of blamed statements, typically a read whose result went stale (`check`) and the write
/// that relied on it (`act`).
#[derive(Serialize)]
struct BlameObject {
    kind: BlameKind,
    check: BlamedObject,
    act: BlamedObject,
    #[serde(skip_serializing_if = "Option::is_none")]
    interference: Option<InterferenceObject>,
}

#[derive(Serialize)]
struct BlamedObject {
    index: usize,
    session: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    location: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    location_is_view: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    through: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    caller: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<String>,
    sql: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    args: Vec<serde_json::Value>,
    outcome: Option<String>,
}

#[derive(Serialize)]
struct InterferenceObject {
    index: usize,
    session: String,
    change: &'static str,
    table: String,
    key: BTreeMap<String, String>,
}

impl BlameObject {
    fn new(blame: BlameView) -> BlameObject {
        let blamed = |view: StatementView| {
            let location_is_view = view.is_at_view();
            let frame = |frame: &StackFrame| serde_json::json!(FrameObject::new(frame));
            let statement = view.frame.statement;
            let args = statement.iter().flat_map(|statement| statement.args.iter());
            BlamedObject {
                index: view.event,
                session: view.frame.actor,
                location: view.place.as_ref().map(frame),
                location_is_view,
                through: view.place.as_ref().and_then(blame::through).cloned(),
                caller: view.caller.as_ref().map(frame),
                table: view.table,
                args: args.map(value).collect(),
                sql: statement.map(|statement| statement.sql.to_string()),
                outcome: view.frame.outcome.map(|outcome| outcome.text),
            }
        };
        let interference = |Interference {
                                session, change, ..
                            }| InterferenceObject {
            index: change.step,
            session,
            change: match change.kind {
                ChangeKind::Insert => "insert",
                ChangeKind::Update => "update",
                ChangeKind::Delete => "delete",
            },
            table: change.table,
            key: change.key.into_iter().collect(),
        };
        BlameObject {
            kind: blame.kind,
            check: blamed(blame.check),
            act: blamed(blame.act),
            interference: blame.interference.map(interference),
        }
    }
}

impl<'a> ExplanationKeys<'a> {
    pub(crate) fn new(violation: &'a Violation) -> ExplanationKeys<'a> {
        let words = crate::explain::Explanation::from_violation(violation);
        let trace = violation
            .trace
            .as_ref()
            .filter(|_| !violation.is_for_review());
        ExplanationKeys {
            pattern: words.pattern.map(|pattern| pattern.name()),
            anomaly: trace.and_then(|trace| trace.cause.anomaly.as_deref()),
            headline: words.headline.map(|headline| headline.to_string()),
            explanation: words.sentences.iter().map(ToString::to_string).collect(),
            blame: Vec::from_iter(BlameView::all(violation).into_iter().map(BlameObject::new)),
            wrong_rows: &violation.wrong_rows,
            serial_answers: &violation.serial_answers,
            story: violation.story.as_deref(),
        }
    }
}

/// The keys that identify a case.
#[derive(Serialize)]
pub(crate) struct CaseKeys<'a> {
    file: &'a str,
    variant: Option<&'a str>,
    database: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'static str>,
    isolation: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
}

impl<'a> CaseKeys<'a> {
    pub(crate) fn from_case(case: &'a Case) -> CaseKeys<'a> {
        CaseKeys {
            file: &case.file,
            variant: case.variant.as_deref(),
            database: case.database.name(),
            version: case.version.map(ServerVersion::number),
            isolation: case.isolation.name(),
            seed: case.seed,
        }
    }
}

#[derive(Serialize)]
struct CountsObject {
    states: u64,
    transitions: u64,
    statements: u64,
    terminal_states: u64,
    executions: u64,
    waits: u64,
    /// The steps of its budget that a check of programs has used.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<u64>,
    /// The further steps that it has drawn from its reserve.
    #[serde(skip_serializing_if = "Option::is_none")]
    reserve_steps: Option<u64>,
    /// A decimal number, or `infinite`.
    #[serde(skip_serializing_if = "Option::is_none")]
    interleavings: Option<String>,
}

/// The statistics of a check of workers that never exit: how many random episodes ran, and how many
/// jobs and faults they included.
#[derive(Serialize)]
struct LiveObject {
    seed: u64,
    /// The number of the series (a batch of episodes) in which the violation occurred, or of the
    /// only series that was run.
    #[serde(skip_serializing_if = "Option::is_none")]
    series: Option<u32>,
    episodes: u64,
    jobs: u64,
    events: u64,
    crashes: u64,
    pauses: u64,
    slow_replies: u64,
    drops: u64,
    outages: u64,
    shutdowns: u64,
    errors: u64,
    longest_outage_ms: u64,
    longest_pause_ms: u64,
    overlaps: u64,
}

impl LiveObject {
    fn new(exploration: &Exploration) -> Option<LiveObject> {
        let scope = exploration.scope.live?;
        let counts = exploration.counts.live.as_ref()?;
        Some(LiveObject {
            seed: scope.seed,
            series: scope.series,
            episodes: counts.episodes,
            jobs: counts.jobs,
            events: counts.events,
            crashes: counts.crashes.all,
            pauses: counts.pauses.all,
            slow_replies: counts.slow_replies.all,
            drops: counts.drops.all,
            outages: counts.outages.all,
            shutdowns: counts.shutdowns.all,
            errors: counts.errors.all,
            longest_outage_ms: counts.longest_outage_ms,
            longest_pause_ms: counts.longest_pause_ms,
            overlaps: counts.overlaps,
        })
    }
}

/// Formats the number of interleavings as a decimal number, `infinite` or `more than 2^128`.
fn interleavings(count: Interleavings) -> String {
    match count {
        Interleavings::Exactly(count) => count.to_string(),
        Interleavings::Beyond => "more than 2^128".to_owned(),
        Interleavings::Endless => "infinite".to_owned(),
    }
}

/// Renders the result of one case (`"type": "case"`). If it `is_verbose`, the case has no short form.
pub fn case(result: &CaseResult, is_verbose: bool) -> String {
    let exploration = result.exploration.as_ref();
    let violation = exploration.and_then(|e| e.verdict.violation());
    let keys = |v: &Violation| Some(FindingKeys::new(v.finding.as_ref()?, &result.entry(v)?));
    let (verdict, reason) = match exploration.map(|e| &e.verdict) {
        None => ("unsupported", result.reason.clone()),
        Some(Verdict::Holds) => ("holds", None),
        Some(Verdict::Violated(v)) => ("violated", Some(v.detail.clone())),
        Some(Verdict::Review(v)) => ("review", Some(v.detail.clone())),
        Some(Verdict::Vacuous(reason)) => ("vacuous", Some(reason.to_string())),
        Some(Verdict::Incomplete(IncompleteReason::NoViolation(_))) => ("no-violation", None),
        Some(Verdict::Incomplete(reason)) => ("incomplete", Some(reason.to_string())),
        Some(Verdict::Unsupported(unsupported)) => ("unsupported", Some(unsupported.what.clone())),
    };
    line(&CaseObject {
        schema: SCHEMA,
        r#type: "case",
        case: CaseKeys::from_case(&result.case),
        title: &result.case.title,
        verdict,
        finding: violation.and_then(keys),
        expected: &result.expected,
        found: result.verdict(),
        met: result.as_expected,
        server: exploration
            .filter(|e| e.scope.backend.is_real())
            .map(|e| e.scope.server.as_str()),
        orders: exploration.and_then(|e| e.counts.orders),
        property: violation.map(|v| v.property.name()),
        detail: reason.as_deref(),
        explanation: violation.map(ExplanationKeys::new),
        others: exploration.map_or(Vec::new(), |e| OtherObject::list(&e.others, &result.routes)),
        accepted: OtherObject::list(&result.accepted, &result.routes),
        remainder: exploration
            .filter(|e| e.remainder != Remainder::Unknown)
            .map(|e| e.verdict_without_violations().to_string()),
        notes: result.note_texts(),
        events: violation.map(|v| v.schedule.events.len()),
        location: violation.and_then(blame::location).map(FrameObject::new),
        answers: violation.map_or(&[], |v| &v.answers),
        schedule_file: result.schedule_file.as_deref(),
        replay: result.replay.as_ref(),
        plans: violation.map_or(Vec::new(), |v| PlanObject::list(&v.schedule.plans)),
        plan_coverage: exploration.and_then(|e| CoverageKeys::new(&e.plans, &result.warning_files)),
        bounds: exploration.map(|e| &e.bounds),
        scope: result.scope(),
        program_runs: exploration
            .map(|e| e.counts.program_runs)
            .filter(|runs| *runs > 0),
        output: violation
            .iter()
            .flat_map(|v| &v.output)
            .map(|(process, text)| (process.as_str(), text.as_str()))
            .collect(),
        live: exploration.and_then(LiveObject::new),
        faults: exploration.and_then(|e| TableObject::new(&e.faults)),
        short: ShortReport::new(result).filter(|_| !is_verbose),
        counts: exploration.map(|e| CountsObject {
            states: e.counts.states,
            transitions: e.counts.transitions,
            statements: e.counts.statements,
            terminal_states: e.counts.terminal_states,
            executions: e.counts.executions,
            waits: e.counts.waits,
            steps: Some(e.counts.steps).filter(|steps| *steps > 0),
            reserve_steps: Some(e.counts.stages.iter().map(|it| it.reserve_steps).sum())
                .filter(|steps| *steps > 0),
            interleavings: e.counts.interleavings.map(interleavings),
        }),
    })
}

#[derive(Serialize)]
struct StepObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: Option<CaseKeys<'a>>,
    schedule: &'a str,
    index: usize,
    event: &'static str,
    session: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sql: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    effect: Option<&'static str>,
    #[serde(rename = "hidden", skip_serializing_if = "std::ops::Not::not")]
    is_hidden: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<Vec<serde_json::Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    micros: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<String>,
    outcome: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<&'a [String]>,
    #[serde(rename = "matters")]
    is_relevant: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stack: Vec<FrameObject<'a>>,
}

/// Renders the events of a schedule (`"type": "step"`), one per newline-terminated line. `schedule`
/// identifies the schedule within the case: `violation`, or the name of a pinned schedule.
pub fn steps(
    case: Option<&Case>,
    schedule: &str,
    events: &[Event],
    relevant_events: &[usize],
    stacks: &BTreeMap<usize, CallStack>,
) -> String {
    let mut out = String::new();
    for (index, event) in events.iter().enumerate() {
        let object = step(
            case,
            schedule,
            index,
            event,
            relevant_events.contains(&index),
            calls(stacks.get(&index).map_or(&[], Vec::as_slice)),
        );
        out.push_str(&line(&object));
        out.push('\n');
    }
    out
}

fn step<'a>(
    case: Option<&'a Case>,
    schedule: &'a str,
    index: usize,
    event: &'a Event,
    is_relevant: bool,
    stack: &'a [StackFrame],
) -> StepObject<'a> {
    let statement: Option<&Statement> = event.statement.as_ref();
    StepObject {
        schema: SCHEMA,
        r#type: "step",
        case: case.map(CaseKeys::from_case),
        schedule,
        index,
        event: Frame::from_event(event).kind.name(),
        session: &event.actor,
        step: event.step.as_deref(),
        sql: statement.map(|s| s.text().to_string()),
        effect: statement.and_then(Statement::parse_effect),
        is_hidden: event.is_hidden(),
        args: statement
            .filter(|s| !s.args.is_empty())
            .map(|s| s.args.iter().map(value).collect()),
        micros: match event.choice {
            Choice::Advance(micros) => Some(micros),
            _ => None,
        },
        loss: match event.choice {
            Choice::LoseConnection(_, _, loss) => Some(loss.to_string()),
            _ => None,
        },
        outcome: event.outcome.as_ref().map(|outcome| match outcome {
            Outcome::Pauses(Some(point)) => format!("pauses before {point}"),
            outcome => outcome.to_string(),
        }),
        message: match &event.outcome {
            Some(Outcome::Failed(error)) => Some(&error.message),
            _ => None,
        },
        waits_for: match &event.outcome {
            Some(Outcome::Waits(blockers)) => Some(blockers),
            _ => None,
        },
        is_relevant,
        stack: stack.iter().map(FrameObject::new).collect(),
    }
}

/// Converts a SQL value to JSON. Null, booleans and integers use JSON's types; other values become
/// the text that `psql` would print. An integer that is a known secret also becomes a string,
/// because secrets are masked only inside JSON strings.
pub fn value(value: &Value) -> serde_json::Value {
    match value {
        Value::Int(i) if !redact::known().find(&i.to_string()).is_empty() => i.to_string().into(),
        Value::Null => serde_json::Value::Null,
        Value::Bool(b) => (*b).into(),
        Value::Int(i) => (*i).into(),
        other => other.to_string().into(),
    }
}

#[derive(Serialize)]
struct SummaryObject {
    schema: u32,
    r#type: &'static str,
    cases: u64,
    met: u64,
    holds: u64,
    violated: u64,
    review: u64,
    accepted: u64,
    open: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan_warnings: Option<u64>,
    pinned: u64,
    pinned_same: u64,
    exit_code: u8,
}

/// Renders the final object of a check (`"type": "summary"`).
pub fn summary(tally: &Tally, exit_code: u8) -> String {
    line(&SummaryObject {
        schema: SCHEMA,
        r#type: "summary",
        cases: tally.cases,
        met: tally.as_expected,
        holds: tally.holds,
        violated: tally.violated,
        review: tally.review,
        accepted: tally.accepted,
        open: tally.inconclusive,
        plan_warnings: Some(tally.plan_warnings).filter(|count| *count > 0),
        pinned: tally.pinned,
        pinned_same: tally.pinned_same,
        exit_code,
    })
}

#[derive(Serialize)]
struct StoppedObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: Option<CaseKeys<'a>>,
    message: &'a str,
}

/// Renders work that ended without a result, because Rowlock failed (`"type": "internal-error"`) or
/// else because of a limit (`"type": "incomplete"`).
pub fn stopped(case: Option<&Case>, is_internal: bool, message: &str) -> String {
    line(&StoppedObject {
        schema: SCHEMA,
        r#type: if is_internal {
            "internal-error"
        } else {
            "incomplete"
        },
        case: case.map(CaseKeys::from_case),
        message,
    })
}

#[derive(Serialize)]
struct ReplaySummaryObject {
    schema: u32,
    r#type: &'static str,
    schedules: u64,
    same: u64,
    exit_code: u8,
}

/// Renders the final object of a replay or mirror run (`"type": "summary"`). `same` is the number
/// of schedules that were confirmed, or that behaved identically on both targets.
pub fn replay_summary(schedules: u64, same: u64, exit_code: u8) -> String {
    line(&ReplaySummaryObject {
        schema: SCHEMA,
        r#type: "summary",
        schedules,
        same,
        exit_code,
    })
}

#[derive(Serialize)]
struct SpecObject<'a> {
    schema: u32,
    r#type: &'static str,
    spec: &'a str,
    permutation: usize,
    ending: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    equal: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    difference: Option<DifferenceObject<'a>>,
}

#[derive(Serialize)]
struct DifferenceObject<'a> {
    line: usize,
    expected: Option<&'a str>,
    got: Option<&'a str>,
}

/// Renders the result of one permutation of an isolation spec (`"type": "permutation"`). `equal` is
/// present only if there was expected output.
pub fn spec_permutation(
    spec: &str,
    permutation: usize,
    ending: &str,
    reason: Option<&str>,
    equal: Option<bool>,
    difference: Option<&rowlock_scenarios::spec::Difference>,
) -> String {
    line(&SpecObject {
        schema: SCHEMA,
        r#type: "permutation",
        spec,
        permutation,
        ending,
        reason,
        equal,
        difference: difference.map(|d| DifferenceObject {
            line: d.line,
            expected: d.expected.as_deref(),
            got: d.actual.as_deref(),
        }),
    })
}

#[derive(Serialize)]
struct SpecSummaryObject {
    schema: u32,
    r#type: &'static str,
    permutations: u64,
    right: u64,
    exit_code: u8,
}

/// Renders the final object of `rowlock spec` (`"type": "summary"`).
pub fn spec_summary(permutations: u64, right: u64, exit_code: u8) -> String {
    line(&SpecSummaryObject {
        schema: SCHEMA,
        r#type: "summary",
        permutations,
        right,
        exit_code,
    })
}

#[derive(Serialize)]
struct StartObject<'a> {
    schema: u32,
    r#type: &'static str,
    rowlock: &'a str,
    seed: u64,
}

#[derive(Serialize)]
struct CounterexampleObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    text: String,
}

/// Renders the counterexample of a case as the terminal would show it (`"type": "counterexample"`), if
/// there is one.
pub fn counterexample(report: &CaseReport, options: &crate::RenderOptions) -> Option<String> {
    let case = &report.case;
    let violation = report.violation()?;
    // This text appears in a failed test, where `-v` is an option of the test runner.
    let full = "ROWLOCK_OPTIONS=-v";
    let mut body = crate::brief::counterexample(violation, crate::brief::MAX_LINES, full, options);
    let further = report.result()?.further_findings().into_iter();
    let further = further.map(|text| detail::paragraph(&text, Style::new(), options) + "\n");
    let table = faults::lines(&report.exploration()?.faults).into_iter();
    let further = table.map(|line| line + "\n").chain(further);
    let rest = String::from_iter(further) + &detail::acceptance(report, options);
    if !rest.is_empty() {
        body += &format!("\n{rest}");
    }
    let target = case.target_of(Some(violation));
    Some(line(&CounterexampleObject {
        schema: SCHEMA,
        r#type: "counterexample",
        case: CaseKeys::from_case(case),
        text: crate::terminal::framed(&case.title, &target, violation, &body, "", options),
    }))
}

/// Renders the first object of a run (`"type": "start"`), with the program version and the seed.
pub fn start(version: &str, seed: u64) -> String {
    line(&StartObject {
        schema: SCHEMA,
        r#type: "start",
        rowlock: version,
        seed,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use expect_test::expect;
    use rowlock_model::note::Placement;
    use rowlock_model::schedule::{Loss, ProcessId, RequestId, Schedule};
    use rowlock_model::scope::Scope;
    use rowlock_model::verdict::Exploration;
    use rowlock_model::{Dialect, Isolation};

    use super::*;
    use crate::terminal::Remark;

    fn case_of(verdict: Option<Verdict>) -> CaseResult {
        let scope = Scope {
            server: "PostgreSQL 18".into(),
            ..Scope::default()
        };
        CaseResult {
            case: Case {
                file: "a.toml".into(),
                title: "t".into(),
                variant: None,
                database: Dialect::Postgres,
                version: None,
                isolation: Isolation::ReadCommitted,
                seed: None,
            },
            expected: "holds".into(),
            found: "x".into(),
            as_expected: false,
            exploration: verdict.map(|verdict| Exploration::new(verdict, scope)),
            accepted: Vec::new(),
            routes: Vec::new(),
            fail_on: crate::policy::FailOn::default(),
            reason: Some("MERGE".into()),
            cross_check: None,
            notes: Vec::new(),
            schedule_file: None,
            replay: None,
            warning_files: Vec::new(),
            elapsed: Duration::from_secs(1),
        }
    }

    fn events() -> Vec<Event> {
        vec![
            Event {
                choice: Choice::LoseConnection(ProcessId(0), RequestId(0), Loss::ReplyLost),
                actor: "w".into(),
                step: Some("take".into()),
                statement: Some(Statement::new(
                    "SELECT $1",
                    vec![Value::Int(1), Value::Null, Value::Timestamp(0)],
                )),
                outcome: Some(Outcome::Waits(vec!["v".into()])),
            },
            Event {
                choice: Choice::Advance(5),
                actor: "".into(),
                step: None,
                statement: None,
                outcome: None,
            },
        ]
    }

    #[test]
    fn a_secret_number_is_masked() {
        let passcode = Value::Int(48_392_017);
        redact::remember(|secrets| secrets.add_column("", "passcode", &passcode));
        let text = line(&[value(&passcode), value(&Value::Int(7))]);
        assert!(
            text.starts_with("[\"***") && text.ends_with(",7]"),
            "{text}"
        );
    }

    #[test]
    fn cases() {
        let violation = Violation {
            relevant_events: vec![0],
            ..Violation::new(
                rowlock_model::Property::Stated("p".into()),
                "d".into(),
                Schedule {
                    events: events(),
                    ..Schedule::default()
                },
            )
        };
        let text = [
            case(
                &case_of(Some(Verdict::Violated(Box::new(violation)))),
                false,
            ),
            case(&case_of(None), false),
        ]
        .join("\n");
        expect![[r#"
            {"schema":2,"type":"case","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","title":"t","verdict":"violated","expected":"holds","found":"x","met":false,"property":"p","detail":"d","events":2,"bounds":{"crashes":0,"kills":0,"drops":0,"clock":0,"cancels":0,"rounds":0,"sleeps":2,"preemptions":2},"scope":"PostgreSQL 18; no faults; 2 sleeps per process; statements interrupted up to twice; default plans only","counts":{"states":0,"transitions":0,"statements":0,"terminal_states":0,"executions":0,"waits":0}}
            {"schema":2,"type":"case","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","title":"t","verdict":"unsupported","expected":"holds","found":"x","met":false,"detail":"MERGE"}"#]].assert_eq(&text);
    }

    #[test]
    fn a_pass_has_its_short_form_beside_all_notes() {
        let mut result = case_of(Some(Verdict::Holds));
        let short = |result: &CaseResult, is_verbose| {
            let object: serde_json::Value =
                serde_json::from_str(&case(result, is_verbose)).unwrap();
            assert_eq!(
                object["notes"].as_array().unwrap().len(),
                result.notes.len()
            );
            object["short"].clone()
        };
        let remark = |text: &str, placement| Remark {
            text: text.to_owned(),
            placement,
        };
        result.notes = vec![remark("general", Placement::Verdict)];
        assert!(short(&result, false).is_null());
        result.exploration.as_mut().unwrap().faults.row(None);
        result.notes.push(remark("usual", Placement::Background));
        result.notes.push(remark("caveat", Placement::Row(None)));
        result.notes.push(remark("origin", Placement::Verbose));
        assert!(short(&result, true).is_null());
        let mut open = result.clone();
        open.exploration.as_mut().unwrap().verdict = Verdict::stopped("time limit");
        let expected = serde_json::json!({"notes": ["general", "usual", "caveat"]});
        assert_eq!(short(&open, false), expected);
        let short = short(&result, false);
        assert_eq!(short["notes"], serde_json::json!(["general"]));
        let table = short["faults"]["text"].as_str().unwrap();
        assert!(table.ends_with("\n       note: caveat"), "{table}");
    }

    #[test]
    fn serializes_start_step_and_end_objects() {
        let text = format!(
            "{}\n{}{}\n",
            start("0.1.0", 7),
            steps(None, "violation", &events(), &[0], &BTreeMap::new()),
            summary(&Tally::default(), 0)
        );
        expect![[r#"
            {"schema":2,"type":"start","rowlock":"0.1.0","seed":7}
            {"schema":2,"type":"step","schedule":"violation","index":0,"event":"lose","session":"w","step":"take","sql":"SELECT $1","args":[1,null,"1970-01-01 00:00:00"],"loss":"reply-lost","outcome":"waits","waits_for":["v"],"matters":true}
            {"schema":2,"type":"step","schedule":"violation","index":1,"event":"advance","session":"","micros":5,"outcome":null,"matters":false}
            {"schema":2,"type":"summary","cases":0,"met":0,"holds":0,"violated":0,"review":0,"accepted":0,"open":0,"pinned":0,"pinned_same":0,"exit_code":0}
        "#]].assert_eq(&text);
    }
}
