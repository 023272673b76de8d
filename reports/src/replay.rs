//! Reports for `replay` and `mirror`, which compare the expected and actual outcome of each step.

use anstyle::Style;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Event;
use rowlock_model::{ErrorClass, Outcome};
use rowlock_scenarios::replay::{
    Agreement, Conclusion, Difference, Mirror, Replay, Step, StepVerdict,
};
use serde::Serialize;

use crate::frame::Frame;
use crate::json::{self, CaseKeys, SCHEMA};
use crate::layout::{pluralize, truncate};
use crate::plans::{self, PlanObject};
use crate::shorten::shorten;
use crate::status::{Status, continuation};
use crate::terminal::{Case, Columns, RenderOptions};
use crate::timeline::Timeline;

/// The width to which the result of a property's query is shortened.
const RESULT_MAX_WIDTH: usize = 200;

/// The result of replaying one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayReport {
    /// The case that the schedule belongs to.
    pub case: Case,
    /// The name of the pinned schedule, or `schedule`.
    pub schedule: String,
    /// The property that was violated in the saved run, if the schedule comes from a file that
    /// names one.
    pub property: Option<String>,
    /// The replay. If there were several tries, this is the last one.
    pub replay: Replay,
    /// Whether the schedule shows a finding that is only for review, and so may be harmless. A
    /// matching replay is then reported as "same result" instead of "confirmed", which would imply
    /// a bug.
    pub is_for_review: bool,
    /// The number of tries. A replay is repeated when the server produces another permitted
    /// outcome.
    pub tries: u32,
}

/// The overall result of a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summary {
    /// Every step and the final state matched.
    Confirmed,
    /// Every step matched, but the final state did not.
    Refuted,
    /// A step did not match.
    Differs,
    /// In every try, the server made a different choice at a point where its behavior is
    /// nondeterministic.
    OtherBranch,
    /// The run did not match, but it needs a query plan that cannot be forced on the server.
    PlanNotForced,
}

impl Summary {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Summary::Confirmed => "confirmed",
            Summary::Refuted => "refuted",
            Summary::Differs => "differs",
            Summary::OtherBranch => "other branch",
            Summary::PlanNotForced => "plan not forced",
        }
    }
}

impl ReplayReport {
    /// Returns the step at which the run diverged from the schedule, with its index.
    fn diverged(&self) -> Option<(usize, &Step)> {
        match self.replay.conclusion {
            Conclusion::DivergedAt(at) => Some((at, self.replay.steps.get(at)?)),
            Conclusion::Confirmed | Conclusion::Refuted => None,
        }
    }

    /// Returns the overall result.
    pub fn summary(&self) -> Summary {
        let mut unforced = self.replay.unforced_plans.iter();
        match (&self.replay.conclusion, self.diverged()) {
            (Conclusion::Confirmed, _) => Summary::Confirmed,
            _ if unforced.any(PlanChoice::offers_victims) => Summary::OtherBranch,
            _ if !self.replay.unforced_plans.is_empty() => Summary::PlanNotForced,
            (Conclusion::Refuted, _) => Summary::Refuted,
            (_, Some((_, step))) if matches!(step.verdict, StepVerdict::OtherBranch { .. }) => {
                Summary::OtherBranch
            }
            (Conclusion::DivergedAt(_), _) => Summary::Differs,
        }
    }

    /// Returns the overall result in a word or two, such as `confirmed`.
    pub fn verdict(&self) -> &'static str {
        match self.summary() {
            Summary::Confirmed if self.is_for_review => "same result",
            summary => summary.name(),
        }
    }

    /// Returns the overall result and where the run diverged, such as `differs at step 2`.
    pub(crate) fn result(&self) -> String {
        let name = self.verdict();
        match self.diverged() {
            Some((at, _)) => format!("{name} at step {}", at + 1),
            None => name.to_owned(),
        }
    }

    /// Returns a clause that says which violation has occurred again, if the replay has confirmed a
    /// saved one.
    fn recurrence(&self) -> Option<String> {
        let property = self.property.as_ref()?;
        if self.is_for_review || self.summary() != Summary::Confirmed {
            return None;
        }
        // The only final query of a confirmed schedule file is that of its property.
        let Some(query) = self.replay.finals.last() else {
            // Equal results do not prove a violation such as a leaked lock, which no step shows.
            return Some(format!(
                "every compared result was the same as in the saved run, which violated `{property}`"
            ));
        };
        let result = crate::shorten::one_line(&query.actual);
        Some(format!(
            "the violation of `{property}` occurred again: its query returned {}",
            truncate(&result, RESULT_MAX_WIDTH)
        ))
    }

    /// Returns the status of a replay on a server that may choose among outcomes and plans.
    pub fn status(&self) -> Status {
        match self.summary() {
            Summary::Confirmed => Status::Pass,
            Summary::OtherBranch | Summary::PlanNotForced => Status::Inconclusive,
            Summary::Differs if self.is_unsupported() => Status::Inconclusive,
            Summary::Refuted | Summary::Differs => Status::Fail,
        }
    }

    /// Returns the status of a replay on the simulator, which must follow the schedule exactly.
    pub fn simulator_status(&self) -> Status {
        match self.summary() {
            Summary::Confirmed => Status::Pass,
            _ if self.is_unsupported() => Status::Inconclusive,
            _ => Status::Fail,
        }
    }

    /// Returns whether the run stopped at a feature that the simulator does not support.
    pub fn is_unsupported(&self) -> bool {
        let Some((_, step)) = self.diverged() else {
            return false;
        };
        step.events.iter().any(|event| match &event.outcome {
            Some(Outcome::Failed(error)) => error.class == ErrorClass::Unsupported,
            _ => false,
        })
    }

    /// Returns the expected and actual outcome of the first step or final query that did not match.
    pub fn difference(&self) -> Option<(&str, &str)> {
        differing_results(&self.replay)
    }
}

/// Renders a summary with the case, the target, the result, and the violation that has recurred.
pub fn line(report: &ReplayReport, columns: Columns, options: &RenderOptions) -> String {
    let steps = pluralize(report.replay.steps.len() as u64, "step");
    let mut cost = format!("{}, {steps}", report.replay.server);
    if report.tries > 1 {
        cost.push_str(&format!(", {} tries", report.tries));
    }
    // A saved counterexample has no name besides that of its file.
    let result = match report.property {
        Some(_) => report.result(),
        None => format!("{}: {}", report.schedule, report.result()),
    };
    let status = report.status();
    let word = status.replay_word(report.property.is_some() && !report.is_for_review);
    let mut line = columns.line_with_word((status, word), &report.case, &result, &cost, options);
    if let Some(text) = report.recurrence() {
        line.push_str(&continuation(&text, Style::new(), options));
    }
    line.push_str(&plans::continuation(&plans::describe(&report.replay.plans)));
    if report.summary() == Summary::PlanNotForced {
        let note = "note: Rowlock could not force this query plan, so the server was free to choose another";
        line.push_str(&plans::continuation(&[note.to_owned()]));
    }
    line
}

/// Renders the final line, with the total number of schedules and the number that passed.
pub fn summary(all: u64, good: u64, word: &str) -> String {
    format!("\nSummary: {}, {good} {word}", pluralize(all, "schedule"))
}

/// Renders the replay as a timeline, annotating mismatches with the expected outcome.
pub fn timeline(report: &ReplayReport, options: &RenderOptions) -> String {
    let events = events(&report.replay);
    let frames = Frame::from_events(&events);
    let mut timeline = Timeline::new(&frames, options.width);
    timeline.steps = step_indexes(&report.replay.steps);
    timeline.palette = options.palette;
    timeline.verbose = options.verbose;
    if let (Some(_), Some((expected, _))) = (report.diverged(), report.difference()) {
        let last = frames.len().saturating_sub(1);
        timeline.notes.insert(last, format!("expected: {expected}"));
    }
    let mut out = timeline.render();
    for query in report.replay.finals.iter().filter(|query| !query.matches) {
        out.push_str(&format!(
            "\nat the end: {}\n  expected: {}\n  got:      {}\n",
            crate::shorten::one_line(&query.sql),
            query.expected,
            query.actual
        ));
    }
    out
}

/// Names the first step or final query of a replay whose result is not the saved one, and gives both
/// results. Returns `None` if all of them match.
pub fn first_difference(replay: &Replay) -> Option<String> {
    let (expected, actual) = differing_results(replay)?;
    let subject = match replay.conclusion {
        Conclusion::DivergedAt(at) => {
            let event = replay.steps.get(at)?.events.first()?;
            // A step that resumes has no statement of its own.
            let earlier = replay.steps[..=at].iter().flat_map(|step| &step.events);
            let own = earlier.filter(|other| other.actor == event.actor);
            let sent = own.filter_map(|other| other.statement.as_ref()).next_back();
            let sql = sent.map(|sent| shorten(&sent.text(), RESULT_MAX_WIDTH));
            let sql = sql.map(|sql| format!(": {sql}")).unwrap_or_default();
            format!("step {} ({}{sql})", at + 1, event.actor)
        }
        Conclusion::Confirmed | Conclusion::Refuted => "the query of the property".to_owned(),
    };
    Some(format!(
        "{subject} gives `{actual}` instead of `{expected}`"
    ))
}

/// See [`ReplayReport::difference`].
fn differing_results(replay: &Replay) -> Option<(&str, &str)> {
    if let Conclusion::DivergedAt(at) = replay.conclusion {
        return match &replay.steps.get(at)?.verdict {
            StepVerdict::Differs { expected, actual }
            | StepVerdict::OtherBranch { expected, actual } => Some((expected, actual)),
            StepVerdict::Same => None,
        };
    }
    let query = replay.finals.iter().find(|query| !query.matches)?;
    Some((&query.expected, &query.actual))
}

/// Returns all events of a replay, in order.
fn events(replay: &Replay) -> Vec<Event> {
    let steps = replay.steps.iter();
    steps.flat_map(|step| step.events.iter().cloned()).collect()
}

/// Returns the index of the step for each event of `steps`. A step has several events if it
/// unblocks other sessions. A timeline numbers the steps instead of the events, so that its numbers
/// agree with the schedule and with a result such as `differs at step 7`.
fn step_indexes(steps: &[Step]) -> Vec<usize> {
    let steps = steps.iter().enumerate();
    steps
        .flat_map(|(at, step)| std::iter::repeat_n(at, step.events.len()))
        .collect()
}

#[derive(Serialize)]
struct ReplayObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    schedule: &'a str,
    server: &'a str,
    verdict: &'static str,
    steps: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    diverged_at: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expected: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    got: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    plans: Vec<PlanObject<'a>>,
}

/// Renders one replay as JSON (`"type": "replay"`).
pub fn json(report: &ReplayReport) -> String {
    let difference = report.difference();
    json::line(&ReplayObject {
        schema: SCHEMA,
        r#type: "replay",
        case: CaseKeys::from_case(&report.case),
        schedule: &report.schedule,
        server: &report.replay.server,
        verdict: report.verdict(),
        steps: report.replay.steps.len(),
        diverged_at: report.diverged().map(|(at, _)| at),
        expected: difference.map(|(expected, _)| expected),
        got: difference.map(|(_, got)| got),
        plans: PlanObject::list(&report.replay.plans),
    })
}

/// Renders the steps of a replay as JSON (`"type": "step"`), one per newline-terminated line.
pub fn json_steps(report: &ReplayReport) -> String {
    let events = events(&report.replay);
    json::steps(
        Some(&report.case),
        &report.schedule,
        &events,
        &[],
        &Default::default(),
    )
}

/// The result of running one schedule on both the simulator and a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorReport {
    /// The case that the schedule belongs to.
    pub case: Case,
    /// The name of the pinned schedule, or `schedule`.
    pub schedule: String,
    /// The two runs and their comparison.
    pub mirror: Mirror,
}

/// Renders a one-line summary with the case and whether the two runs agree.
pub fn mirror_line(report: &MirrorReport, columns: Columns, options: &RenderOptions) -> String {
    let (status, description) = match &report.mirror.difference {
        None if report.mirror.agreement == Agreement::OtherBranch => {
            (Status::Pass, "other branch".to_owned())
        }
        None if report.mirror.agreement == Agreement::OtherPlan => {
            (Status::Pass, "other plan".to_owned())
        }
        None => (Status::Pass, "same".to_owned()),
        Some(Difference { step, .. }) => {
            let location = match step {
                Some(at) => format!("at step {}", at + 1),
                None => "at the end".to_owned(),
            };
            (Status::Fail, format!("differs {location}"))
        }
    };
    let steps = pluralize(report.mirror.right.steps.len() as u64, "step");
    let mut cost = format!("{}, {steps}", report.mirror.right.server);
    if report.mirror.branches > 1 {
        cost.push_str(&format!(", {} branches", report.mirror.branches));
    }
    let result = format!("{}: {description}", report.schedule);
    let line = columns.line(status, &report.case, &result, &cost, options);
    line + &plans::continuation(&plans::describe(&report.mirror.left.plans))
}

/// Renders the server's timeline up to the first difference, followed by the two differing
/// outcomes.
pub fn mirror_timeline(report: &MirrorReport, options: &RenderOptions) -> String {
    let Some(difference) = &report.mirror.difference else {
        return String::new();
    };
    let steps = &report.mirror.right.steps;
    let displayed = difference
        .step
        .map_or(steps.len(), |at| (at + 1).min(steps.len()));
    let events: Vec<Event> = steps[..displayed]
        .iter()
        .flat_map(|s| s.events.iter().cloned())
        .collect();
    let frames = Frame::from_events(&events);
    let mut timeline = Timeline::new(&frames, options.width);
    timeline.steps = step_indexes(&steps[..displayed]);
    timeline.palette = options.palette;
    timeline.verbose = options.verbose;
    format!(
        "{}\n{}: {}\n{}: {}\n",
        timeline.render(),
        report.mirror.left.server,
        difference.left,
        report.mirror.right.server,
        difference.right,
    )
}

#[derive(Serialize)]
struct MirrorObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    schedule: &'a str,
    servers: [&'a str; 2],
    same: bool,
    agreement: &'static str,
    branches: u32,
    steps: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    differs_at: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    got: Option<[&'a str; 2]>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    plans: Vec<PlanObject<'a>>,
}

/// Renders one mirrored schedule as JSON (`"type": "mirror"`).
pub fn mirror_json(report: &MirrorReport) -> String {
    let mirror = &report.mirror;
    let difference = mirror.difference.as_ref();
    json::line(&MirrorObject {
        schema: SCHEMA,
        r#type: "mirror",
        case: CaseKeys::from_case(&report.case),
        schedule: &report.schedule,
        servers: [&mirror.left.server, &mirror.right.server],
        same: difference.is_none(),
        agreement: match mirror.agreement {
            Agreement::Same => "same",
            Agreement::OtherBranch => "other branch",
            Agreement::OtherPlan => "other plan",
            Agreement::Differs => "differs",
        },
        branches: mirror.branches,
        steps: mirror.right.steps.len(),
        differs_at: difference.and_then(|d| d.step),
        got: difference.map(|d| [d.left.as_str(), d.right.as_str()]),
        plans: PlanObject::list(&mirror.left.plans),
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use rowlock_model::schedule::{Choice, ProcessId, RequestId, SessionId, Statement};
    use rowlock_model::{Dialect, Isolation, QueryResult};
    use rowlock_scenarios::replay::FinalQuery;

    use super::*;
    use crate::style::Palette;

    fn render_options() -> RenderOptions {
        RenderOptions {
            width: 80,
            palette: Palette::plain(),
            verbose: false,
        }
    }

    fn step(verdict: StepVerdict) -> Step {
        Step {
            token: "a:take".into(),
            events: vec![Event {
                choice: Choice::Step(ProcessId(0), RequestId(0)),
                actor: "a".into(),
                step: Some("take".into()),
                statement: Some(Statement::new("UPDATE job SET state = 'done'", vec![])),
                outcome: Some(Outcome::Done(QueryResult {
                    affected: 1,
                    ..QueryResult::tag("UPDATE")
                })),
            }],
            waiting: vec![],
            verdict,
        }
    }

    fn replayed(conclusion: Conclusion, verdict: StepVerdict) -> ReplayReport {
        ReplayReport {
            is_for_review: false,
            case: Case {
                file: "a.toml".into(),
                title: "t".into(),
                variant: None,
                database: Dialect::Postgres,
                version: None,
                isolation: Isolation::ReadCommitted,
                seed: None,
            },
            schedule: "as reported".into(),
            property: None,
            replay: Replay {
                server: "PostgreSQL 15.18".into(),
                steps: vec![step(StepVerdict::Same), step(verdict)],
                finals: vec![FinalQuery {
                    sql: "SELECT count(*) FROM job".into(),
                    expected: "1 row (2)".into(),
                    actual: "1 row (1)".into(),
                    outcome: Outcome::Waits(Vec::new()),
                    matches: conclusion != Conclusion::Refuted,
                }],
                conclusion,
                server_ids: Vec::new(),
                ended_early: None,
                plans: Vec::new(),
                unforced_plans: Vec::new(),
            },
            tries: 1,
        }
    }

    #[test]
    fn a_session_that_a_step_unblocks_gets_no_number() {
        let mut report = replayed(Conclusion::Confirmed, StepVerdict::Same);
        let events = &mut report.replay.steps[0].events;
        let resumed = Event {
            choice: Choice::Resume(SessionId(1)),
            actor: "b".into(),
            statement: None,
            ..events[0].clone()
        };
        events.push(resumed);
        let options = RenderOptions {
            width: 160,
            ..render_options()
        };
        let text = timeline(&report, &options);
        let rows = text.lines().filter(|line| line.contains("take"));
        let starts = Vec::from_iter(rows.filter_map(|line| line.split_whitespace().next()));
        assert_eq!(starts, ["1", "take", "2"], "{text}");
    }

    #[test]
    fn only_a_confirmed_violation_is_said_to_have_occurred_again() {
        let saved = |conclusion| ReplayReport {
            property: Some("once".into()),
            ..replayed(conclusion, StepVerdict::Same)
        };
        let mut report = saved(Conclusion::Confirmed);
        let text = line(&report, Columns::fitting([&report.case]), &render_options());
        let clause = "the violation of `once` occurred again: its query returned 1 row (1)";
        assert!(text.ends_with(clause), "{text}");
        assert!(!text.contains(&report.schedule), "{text}");
        report.replay.finals.clear();
        assert_eq!(
            report.recurrence().unwrap(),
            "every compared result was the same as in the saved run, which violated `once`"
        );
        report.is_for_review = true;
        assert_eq!(report.recurrence(), None);
        assert_eq!(saved(Conclusion::Refuted).recurrence(), None);
    }

    #[test]
    fn a_server_that_aborts_its_usual_victim_refutes_nothing() {
        let mut report = replayed(Conclusion::Refuted, StepVerdict::Same);
        report.replay.unforced_plans = vec![PlanChoice::OtherVictim];
        assert_eq!(report.summary(), Summary::OtherBranch);
        assert_eq!(report.status(), Status::Inconclusive);
    }

    #[test]
    fn every_conclusion_is_printed_with_its_reason() {
        let differs = || StepVerdict::Differs {
            expected: "waits (b)".into(),
            actual: "1 affected".into(),
        };
        let other = || StepVerdict::OtherBranch {
            expected: "1 affected".into(),
            actual: "waits".into(),
        };
        let runs = [
            replayed(Conclusion::Confirmed, StepVerdict::Same),
            replayed(Conclusion::Refuted, StepVerdict::Same),
            replayed(Conclusion::DivergedAt(1), differs()),
            replayed(Conclusion::DivergedAt(1), other()),
        ];
        let mut text = String::new();
        for run in &runs {
            let columns = Columns::fitting([&run.case]);
            text.push_str(&format!(
                "{}\n{}\n",
                line(run, columns, &render_options()),
                json(run)
            ));
        }
        text.push_str(&timeline(&runs[1], &render_options()));
        text.push_str(&timeline(&runs[2], &render_options()));
        expect![[r#"
            PASS   a.toml  postgres/read committed  as reported: confirmed
                   PostgreSQL 15.18, 2 steps
            {"schema":2,"type":"replay","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","schedule":"as reported","server":"PostgreSQL 15.18","verdict":"confirmed","steps":2}
            FAIL   a.toml  postgres/read committed  as reported: refuted
                   PostgreSQL 15.18, 2 steps
            {"schema":2,"type":"replay","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","schedule":"as reported","server":"PostgreSQL 15.18","verdict":"refuted","steps":2,"expected":"1 row (2)","got":"1 row (1)"}
            FAIL   a.toml  postgres/read committed  as reported: differs at step 2
                   PostgreSQL 15.18, 2 steps
            {"schema":2,"type":"replay","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","schedule":"as reported","server":"PostgreSQL 15.18","verdict":"differs","steps":2,"diverged_at":1,"expected":"waits (b)","got":"1 affected"}
            INCONCLUSIVE  a.toml  postgres/read committed
                   as reported: other branch at step 2
                   PostgreSQL 15.18, 2 steps
            {"schema":2,"type":"replay","file":"a.toml","variant":null,"database":"postgres","isolation":"read committed","schedule":"as reported","server":"PostgreSQL 15.18","verdict":"other branch","steps":2,"diverged_at":1,"expected":"1 affected","got":"waits"}
                  a
               1  take: UPDATE job SET state = 'done' → 1 affected
               2  take: UPDATE job SET state = 'done' → 1 affected

            at the end: SELECT count(*) FROM job
              expected: 1 row (2)
              got:      1 row (1)
                  a
               1  take: UPDATE job SET state = 'done' → 1 affected
               2  take: UPDATE job SET state = 'done' → 1 affected
                  expected: waits (b)
        "#]].assert_eq(&text);
    }
}
