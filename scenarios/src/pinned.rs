//! Pinned schedules: a fixed order of events, with the expected outcome of each.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::preemption::PausePoint;
use rowlock_model::schedule::{Granularity, Loss};
use rowlock_model::{Isolation, Outcome};

use crate::harness::UNKNOWN_BLOCKER;
use crate::scenario::{Process, StepAction, parse_duration};
use crate::source::{Problem, Text};

/// A pinned schedule, with the outcomes that its file specifies for one database and isolation
/// level.
#[derive(Clone, Debug)]
pub struct Pinned {
    /// The name of the schedule.
    pub name: Arc<str>,
    /// The location of the name in the file.
    pub span: Range<usize>,
    /// The default isolation level of the sessions.
    pub isolation: Isolation,
    /// Whether statements are preempted where the outcomes say `pauses`.
    pub granularity: Granularity,
    /// The participating processes, in connection order. They are either the case's processes or
    /// the schedule's own, and always consist of steps rather than actors.
    pub processes: Vec<Process>,
    /// The events, in order.
    pub events: Vec<PinnedEvent>,
    /// The queries to run at the end.
    pub finals: Vec<Final>,
    /// The observer queries that tokens can refer to.
    pub observers: Vec<Observer>,
}

/// A query that runs on the committed state after a pinned schedule.
#[derive(Clone, Debug)]
pub struct Final {
    /// The query.
    pub sql: Text,
    /// The expected result.
    pub rows: Expected,
}

/// A query that a schedule runs between its steps, on a separate session.
#[derive(Clone, Debug)]
pub struct Observer {
    /// The name of the observer. Its token is `?name`.
    pub name: Arc<str>,
    /// The query.
    pub sql: Text,
}

/// One token of a schedule and its expected outcome.
#[derive(Clone, Debug)]
pub struct PinnedEvent {
    /// The token as written.
    pub token: Arc<str>,
    /// The location of the token in the file.
    pub span: Range<usize>,
    /// The action that the token denotes.
    pub action: PinnedAction,
    /// The row and the option, if the action is a step that has them.
    pub selection: Selection,
    /// The expected outcome.
    pub expected: ExpectedEvent,
}

/// The zero-based row for which a step of a loop runs, and the option that a choice takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The row, or 0 outside a loop.
    pub row: usize,
    /// The option, or 0 for a step that is not a choice.
    pub option: usize,
}

/// Identifies a session by its process and its zero-based index within that process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionRef {
    /// The index of the process.
    pub process: usize,
    /// The index of the session within the process.
    pub session: u8,
}

/// The action that a schedule token denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinnedAction {
    /// A process runs a step. Holds the process index and the step index.
    Step(usize, usize),
    /// A process runs a step and loses its connection during it.
    Lose(usize, usize, Loss),
    /// The observer query with this index runs.
    Observe(usize),
    /// The clock advances.
    Advance(Duration),
    /// The process crashes.
    Crash(usize),
    /// The server detects the disconnect and terminates the sessions of the process.
    Notice(usize),
    /// The server terminates a session.
    Kill(SessionRef),
    /// A session's deadlock check fires.
    Deadlock(SessionRef),
    /// One of a session's server-side timeouts fires.
    Expire(SessionRef),
    /// A session whose lock became available resumes ahead of other waiters.
    Resume(SessionRef),
    /// A statement that was preempted continues.
    Continue(SessionRef),
    /// The pooler assigns the server connection with this zero-based index to a waiting session.
    Route(SessionRef, u8),
    /// A statement that was still in flight when its connection was lost executes now.
    Late(SessionRef),
}

/// The expected outcome of an event, and of the waiters that it unblocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedEvent {
    /// The outcome of the event's own statement, or [`Expected::Text`] `ok` if it sends none.
    pub own_outcome: Expected,
    /// The waiters that resume, in order, each as session, step index and outcome.
    pub resumed: Vec<(SessionRef, usize, Expected)>,
    /// The location of the expectation in the file.
    pub span: Range<usize>,
}

/// An expected outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The text form of an [`Outcome`].
    Text(Arc<str>),
    /// The statement blocks. If session labels are given (sorted), exactly those sessions must
    /// block it.
    Waits(Option<Vec<Arc<str>>>),
    /// The statement is preempted at the named point, or else before its next row.
    Pauses(Option<PausePoint>),
    /// The connection is lost.
    Lost,
    /// Any outcome is accepted.
    Any,
}

impl Expected {
    /// Returns whether `outcome` matches this expectation.
    pub fn accepts(&self, outcome: &Outcome) -> bool {
        match (self, outcome) {
            (Expected::Any, _) => true,
            (Expected::Waits(None), Outcome::Waits(_)) => true,
            (Expected::Waits(_), Outcome::Waits(found)) if *found == [UNKNOWN_BLOCKER] => true,
            (Expected::Waits(Some(expected)), Outcome::Waits(found)) => expected
                .iter()
                .map(|s| &**s)
                .eq(found.iter().map(String::as_str)),
            (Expected::Pauses(expected), Outcome::Pauses(found)) => {
                expected.is_none() || found.is_none() || expected == found
            }
            (Expected::Lost, Outcome::Failed(error)) => {
                error.class == rowlock_model::ErrorClass::ConnectionLost
            }
            (Expected::Text(text), Outcome::Done(_) | Outcome::Failed(_)) => {
                outcome.to_string() == **text
            }
            _ => false,
        }
    }

    /// Returns the code of the error that the file expects, if it names one.
    pub fn error_code(&self) -> Option<&str> {
        match self {
            Expected::Text(text) => text.strip_prefix("error "),
            _ => None,
        }
    }

    /// Parses an expected outcome in the syntax of `docs/reference/scenario.md`.
    pub(crate) fn parse(text: &str) -> Result<Expected, String> {
        // A long outcome may span several lines.
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let text = lines.join(" ");
        let text = text.trim();
        let count = |words: &str| words.parse::<u64>().is_ok();
        let is_valid = match text.split_once(' ') {
            None => text == "ok",
            Some(("error", code)) => !code.is_empty() && !code.contains(' '),
            Some((n, "affected")) => count(n),
            Some((n, "rows")) => n == "0",
            Some((n, rest)) => {
                count(n)
                    && match rest.strip_prefix("rows (").or(rest.strip_prefix("row (")) {
                        Some(rows) => rows.ends_with(')'),
                        None => false,
                    }
            }
        };
        match text {
            "*" => Ok(Expected::Any),
            "lost" => Ok(Expected::Lost),
            "waits" => Ok(Expected::Waits(None)),
            "pauses" => Ok(Expected::Pauses(None)),
            _ if is_valid => Ok(Expected::Text(text.into())),
            _ if text.starts_with("pauses before ") => Ok(Expected::Pauses(Some(
                text["pauses before ".len()..].parse()?,
            ))),
            _ => {
                let inner = text
                    .strip_prefix("waits (")
                    .and_then(|t| t.strip_suffix(')'));
                let labels = inner.ok_or_else(|| {
                    format!(
                        "`{text}` is not a valid outcome; expected one such as `ok`, `1 affected`, \
                         `1 row (7)`, `error 23505` or `waits`"
                    )
                })?;
                let mut labels: Vec<Arc<str>> =
                    labels.split(',').map(|label| label.trim().into()).collect();
                labels.sort();
                Ok(Expected::Waits(Some(labels)))
            }
        }
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expected::Text(text) => f.write_str(text),
            Expected::Waits(None) => f.write_str("waits"),
            Expected::Waits(Some(labels)) => write!(f, "waits ({})", labels.join(", ")),
            Expected::Pauses(None) => f.write_str("pauses"),
            Expected::Pauses(Some(point)) => write!(f, "pauses before {point}"),
            Expected::Lost => f.write_str("lost"),
            Expected::Any => f.write_str("*"),
        }
    }
}

/// Returns every session of `processes`, in connection order.
pub fn sessions(processes: &[Process]) -> Vec<SessionRef> {
    let sessions_of_process = |(process, p): (usize, &Process)| {
        (0..p.sessions).map(move |session| SessionRef { process, session })
    };
    processes
        .iter()
        .enumerate()
        .flat_map(sessions_of_process)
        .collect()
}

/// Returns a session's label: the process label, with the suffix `/2` for the second session, and
/// so on.
pub fn session_label(processes: &[Process], session: SessionRef) -> String {
    let label = &processes[session.process].label;
    match session.session {
        0 => label.to_string(),
        n => format!("{label}/{}", n + 1),
    }
}

/// Resolves the process, step and observer names in tokens and outcomes.
pub(crate) struct NameResolver<'a> {
    pub(crate) processes: &'a [Process],
    pub(crate) observers: &'a [Observer],
}

impl NameResolver<'_> {
    fn process(&self, label: &str) -> Result<usize, String> {
        let found = self.processes.iter().position(|p| *p.label == *label);
        found.ok_or_else(|| {
            let labels: Vec<&str> = self.processes.iter().map(|p| &*p.label).collect();
            format!(
                "unknown process `{label}`; available processes: {}",
                labels.join(", ")
            )
        })
    }

    fn session(&self, label: &str) -> Result<SessionRef, String> {
        let (label, number) = match label.split_once('/') {
            Some((label, number)) => (label, number.parse::<u8>().unwrap_or(0)),
            None => (label, 1),
        };
        let process = self.process(label)?;
        let session = number
            .checked_sub(1)
            .filter(|n| *n < self.processes[process].sessions)
            .ok_or_else(|| format!("process `{label}` has no such session"))?;
        Ok(SessionRef { process, session })
    }

    fn step(&self, process: usize, name: &str) -> Result<usize, String> {
        let steps = self.processes[process].steps();
        let found = steps.iter().position(|step| *step.name == *name);
        found.ok_or_else(|| {
            let names: Vec<Arc<str>> = steps.iter().map(|step| step.name.clone()).collect();
            crate::scenario::unknown_name("step", name, &names)
        })
    }

    /// Resolves `worker-1:take`, or a bare `take` if only one process has a step with that name.
    fn resolve_step(&self, written: &str) -> Result<(usize, usize), String> {
        if let Some((label, step)) = written.split_once(':') {
            let process = self.process(label)?;
            return Ok((process, self.step(process, step)?));
        }
        let found: Vec<(usize, usize)> = (0..self.processes.len())
            .filter_map(|process| Some((process, self.step(process, written).ok()?)))
            .collect();
        match found[..] {
            [one] => Ok(one),
            [] => Err(format!(
                "unknown step `{written}`; name a process and its step, as in `worker-1:take`, or \
                 `worker-1:step2` if its second step has no name"
            )),
            _ => Err(format!(
                "step `{written}` is ambiguous because several processes have it; write \
                 `process:{written}`"
            )),
        }
    }

    /// Resolves a token, which may end in a row (`take[2]`) and an option (`end=commit`). `last`
    /// holds the previous step of each process and its row.
    fn selected_action(
        &self,
        token: &str,
        last: &mut BTreeMap<usize, (usize, usize)>,
    ) -> Result<(PinnedAction, Selection), String> {
        let (token, option) = token
            .split_once('=')
            .map_or((token, None), |(t, o)| (t, Some(o)));
        let (token, row) = match token.strip_suffix(']').and_then(|t| t.split_once('[')) {
            Some((token, number)) => {
                let row = number.parse::<usize>().ok().and_then(|n| n.checked_sub(1));
                (token, Some(row.ok_or("rows are numbered from 1")?))
            }
            None => (token, None),
        };
        let action = self.action(token)?;
        let (PinnedAction::Step(process, index) | PinnedAction::Lose(process, index, _)) = action
        else {
            return match (row, option) {
                (None, None) => Ok((action, Selection::default())),
                _ => Err(format!(
                    "`{token}` is not a step, so it cannot have `[ROW]` or `=VALUE`"
                )),
            };
        };
        let step = &self.processes[process].steps()[index];
        let row = match (&step.for_each, row, last.get(&process)) {
            (None, Some(_), _) => {
                return Err(format!(
                    "`{}` has no `for_each`, so it cannot have a row number",
                    step.name
                ));
            }
            (_, Some(row), _) => row,
            (Some(for_each), None, Some(&(previous, row))) if for_each.body.contains(&previous) => {
                row + usize::from(previous >= index)
            }
            _ => 0,
        };
        last.insert(process, (index, row));
        let option = match (&step.action, option) {
            (StepAction::Choose(options), _) => {
                let texts: Vec<String> = options.iter().map(ToString::to_string).collect();
                let found = texts.iter().position(|text| Some(text.as_str()) == option);
                found.ok_or_else(|| {
                    let tokens: Vec<String> =
                        texts.iter().map(|t| format!("`{token}={t}`")).collect();
                    format!("expected one of {}", tokens.join(", "))
                })?
            }
            (_, Some(_)) => {
                return Err(format!(
                    "`{}` has no `choose`, so it cannot have `=VALUE`",
                    step.name
                ));
            }
            (_, None) => 0,
        };
        Ok((action, Selection { row, option }))
    }

    fn action(&self, token: &str) -> Result<PinnedAction, String> {
        if let Some(by) = token.strip_prefix('+') {
            return Ok(PinnedAction::Advance(parse_duration(by)?));
        }
        if let Some(name) = token.strip_prefix('?') {
            let found = self.observers.iter().position(|o| *o.name == *name);
            return found.map(PinnedAction::Observe).ok_or_else(|| {
                let names: Vec<Arc<str>> = self.observers.iter().map(|o| o.name.clone()).collect();
                crate::scenario::unknown_name("observer", name, &names)
            });
        }
        if let Some((step, loss)) = token.split_once('!') {
            let loss = match loss {
                "not-arrived" => Loss::NotArrived,
                "reply-lost" => Loss::ReplyLost,
                "still-running" => Loss::StillRunning,
                _ => {
                    return Err(format!(
                        "unknown kind of connection loss `{loss}`; expected not-arrived, \
                         reply-lost or still-running"
                    ));
                }
            };
            let (process, step) = self.resolve_step(step)?;
            return Ok(PinnedAction::Lose(process, step, loss));
        }
        if let Some((label, verb)) = token.split_once(':') {
            match verb {
                "crash" => return self.process(label).map(PinnedAction::Crash),
                "notice" => return self.process(label).map(PinnedAction::Notice),
                "kill" => return self.session(label).map(PinnedAction::Kill),
                "deadlock" => return self.session(label).map(PinnedAction::Deadlock),
                "expire" => return self.session(label).map(PinnedAction::Expire),
                "resume" => return self.session(label).map(PinnedAction::Resume),
                "continue" => return self.session(label).map(PinnedAction::Continue),
                "late" => return self.session(label).map(PinnedAction::Late),
                _ => {}
            }
            if let Some(number) = verb.strip_prefix("backend-") {
                let number = number.parse::<u8>().ok();
                let index = number.and_then(|number| number.checked_sub(1));
                let index = index.ok_or("server connections are numbered from 1")?;
                return Ok(PinnedAction::Route(self.session(label)?, index));
            }
        }
        let (process, step) = self.resolve_step(token)?;
        Ok(PinnedAction::Step(process, step))
    }

    /// Parses an event's outcome followed by those of the waiters that it unblocks, as in
    /// `ok; worker-2:take 1 affected`.
    fn parse_expected(&self, text: &Text) -> Result<ExpectedEvent, String> {
        let mut parts = text.text.split("; ");
        let own_outcome = Expected::parse(parts.next().unwrap_or_default())?;
        let mut resumed: Vec<(SessionRef, usize, Expected)> = Vec::new();
        for part in parts {
            let (step, outcome) = part
                .trim_start()
                .split_once(' ')
                .ok_or_else(|| format!("expected `process:step outcome`, found `{part}`"))?;
            let (process, step) = self.resolve_step(step)?;
            let session = self.processes[process].steps()[step].session;
            let session = SessionRef { process, session };
            resumed.push((session, step, Expected::parse(outcome)?));
        }
        Ok(ExpectedEvent {
            own_outcome,
            resumed,
            span: text.span.clone(),
        })
    }
}

/// A token of a schedule, its location, and its action unless it is invalid.
type Token = (Arc<str>, Range<usize>, Option<(PinnedAction, Selection)>);

/// Splits a schedule into tokens and resolves the action of each.
pub(crate) fn parse_actions(
    schedule: &Text,
    names: &NameResolver<'_>,
    problems: &mut Vec<Problem>,
) -> Vec<Token> {
    let mut last = BTreeMap::new();
    let source = &*schedule.text;
    let mut tokens = Vec::new();
    let mut at = 0;
    for token in source.split_whitespace() {
        let start = at + source[at..].find(token).unwrap_or(0);
        at = start + token.len();
        let span = schedule.locate(start..at);
        let action = names.selected_action(token, &mut last).map_err(|message| {
            problems.push(Problem::new(span.clone(), message));
        });
        tokens.push((token.into(), span, action.ok()));
    }
    tokens
}

/// Parses the expected outcomes of a schedule, one per token.
pub(crate) fn parse_outcomes(
    texts: &[Text],
    names: &NameResolver<'_>,
    problems: &mut Vec<Problem>,
) -> Vec<Option<ExpectedEvent>> {
    let parsed = texts.iter().map(|text| {
        let expected = names.parse_expected(text);
        expected
            .map_err(|message| problems.push(Problem::new(text.span.clone(), message)))
            .ok()
    });
    parsed.collect()
}
