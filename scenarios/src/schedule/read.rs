//! Parses text into a [`ScheduleFile`]. This is the inverse of the `write` module.

use std::ops::Range;
use std::sync::Arc;

use rowlock_model::extended::Extended;
use rowlock_model::finding::FindingKind;
use rowlock_model::plan::{PlanChoice, PlanForcing, StatementPlan};
use rowlock_model::schedule::{
    Choice, Event, Granularity, Loss, ProcessId, ProtocolStep, RequestId, Schedule, SessionId,
    Statement, StatementKind,
};
use rowlock_model::verdict::Bounds;
use rowlock_model::{
    Column, DatabaseName, DbError, Dialect, ErrorClass, Isolation, Notice, Outcome, QueryResult,
    Row,
};

use super::literal::{Cursor, ParseMessage};
use super::write::{default_tag, implied_kind, needs_quotes};
use super::{HEADER, ID_HEADERS, ScheduleFile, ScheduleProcess, verb};
use crate::SESSIONS_MAX;
use crate::format::{Format, LaterVersion};
use crate::scenario::{LABEL_HELP, is_label};
use crate::source::{Problem, Source};

/// The format whose version follows the [`HEADER`].
const FORMAT: Format = Format {
    name: "schedule",
    version: 2,
};

/// Parses a complete schedule file.
pub(super) fn schedule(source: &Source) -> Result<ScheduleFile, Problem> {
    let mut lines = Lines::new(&source.text);
    check_version(lines.next_raw().map_or("", |line| line.text))?;
    let mut file = ScheduleFile {
        title: "".into(),
        scenario: "".into(),
        variant: "".into(),
        property: "".into(),
        kind: None,
        detail: "".into(),
        check: None,
        database: Dialect::Postgres,
        version: None,
        isolation: Isolation::ReadCommitted,
        bounds: Bounds::default(),
        granularity: Granularity::Statement,
        pooler: 0,
        found_rows: false,
        processes: Vec::new(),
        setup: None,
        schedule: Schedule::default(),
        relevant_events: Vec::new(),
        server_ids: Vec::new(),
        conditions: Vec::new(),
    };
    let mut seen = SeenHeaders::default();
    loop {
        let Some(line) = lines.next() else {
            let end = source.text.len();
            return Err(Problem::new(
                end..end,
                "unexpected end of file; expected `events`",
            ));
        };
        if line.text == "events" {
            seen.check(&line)?;
            break;
        }
        header(&line, &mut lines, &mut file, &mut seen)?;
    }
    while let Some(line) = lines.next() {
        let event = event(&line, &mut lines, &file)?;
        file.schedule.events.push(event);
    }
    if let Some(line) = seen.relevant_events
        && file
            .relevant_events
            .iter()
            .any(|n| *n >= file.schedule.events.len())
    {
        return Err(Problem::new(
            line,
            "the `matters` line lists an event number that is greater than the number of events \
             in this file",
        ));
    }
    Ok(file)
}

/// Fails if the first line of `text` states a later version of the format.
pub(super) fn reject_later(text: &str) -> Result<(), LaterVersion> {
    let line = Lines::new(text).next_raw().map_or("", |line| line.text);
    match line.trim_end().strip_prefix(HEADER).map(str::parse) {
        Some(Ok(version)) => FORMAT.reject_later(version),
        _ => Ok(()),
    }
}

/// Checks the first line of a file, which states the version of its format.
fn check_version(line: &str) -> Result<(), Problem> {
    reject_later(line).map_err(|later| later.at(0..line.len()))?;
    if !matches!(line.trim_end().strip_prefix(HEADER), Some("1" | "2")) {
        let message = format!("expected `{HEADER}1` or `{HEADER}2` on the first line");
        return Err(Problem::new(0..0, message));
    }
    Ok(())
}

/// A line without its line terminator.
#[derive(Clone)]
struct Line<'a> {
    text: &'a str,
    start: usize,
}

impl Line<'_> {
    fn problem(&self, message: impl Into<String>) -> Problem {
        Problem::new(self.start..self.start + self.text.len(), message)
    }

    /// Builds a problem located at the cursor.
    fn problem_at(&self, cursor: &Cursor<'_>, message: ParseMessage) -> Problem {
        let next = cursor.rest().chars().next().map_or(0, char::len_utf8);
        let end = cursor.at + cursor.peek_plain().len().max(next);
        Problem::new(self.start + cursor.at..self.start + end, message)
    }
}

struct Lines<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Lines<'a> {
    fn new(text: &'a str) -> Lines<'a> {
        Lines { text, at: 0 }
    }

    fn peek_raw(&self) -> Option<(Line<'a>, usize)> {
        let rest = &self.text[self.at..];
        if rest.is_empty() {
            return None;
        }
        let length = rest.find('\n').unwrap_or(rest.len());
        // An editor or checkout may have converted line endings. Carriage returns in values are
        // always escaped.
        let text = rest[..length].strip_suffix('\r').unwrap_or(&rest[..length]);
        let line = Line {
            text,
            start: self.at,
        };
        Some((line, (self.at + length + 1).min(self.text.len())))
    }

    fn next_raw(&mut self) -> Option<Line<'a>> {
        let (line, next) = self.peek_raw()?;
        self.at = next;
        Some(line)
    }

    /// Returns the next line that is not blank or a comment.
    fn next(&mut self) -> Option<Line<'a>> {
        loop {
            let line = self.next_raw()?;
            if !line.text.trim().is_empty() && !line.text.starts_with('#') {
                return Some(line);
            }
        }
    }

    /// Returns the next line, without its indentation, if it continues the previous one.
    fn next_indented(&mut self) -> Option<Line<'a>> {
        let (line, next) = self.peek_raw()?;
        let text = line.text.strip_prefix("  ")?;
        if text.trim().is_empty() {
            return None;
        }
        self.at = next;
        Some(Line {
            text,
            start: line.start + 2,
        })
    }

    /// Reads a text block, whose lines have the form `  | text`.
    fn block(&mut self) -> Option<String> {
        let mut found: Option<String> = None;
        while let Some((line, next)) = self.peek_raw() {
            let Some(rest) = line.text.strip_prefix("  |") else {
                break;
            };
            self.at = next;
            let text = rest.strip_prefix(' ').unwrap_or(rest);
            match &mut found {
                Some(found) => {
                    found.push('\n');
                    found.push_str(text);
                }
                None => found = Some(text.to_owned()),
            }
        }
        found
    }
}

/// Tracks the headers that are validated after they have all been read.
#[derive(Default)]
struct SeenHeaders {
    database: bool,
    isolation: bool,
    relevant_events: Option<Range<usize>>,
}

impl SeenHeaders {
    fn check(&self, line: &Line<'_>) -> Result<(), Problem> {
        match (self.database, self.isolation) {
            (true, true) => Ok(()),
            (false, _) => Err(line.problem("missing `database:` header before `events`")),
            (_, false) => Err(line.problem("missing `isolation:` header before `events`")),
        }
    }
}

fn header<'a>(
    line: &Line<'a>,
    lines: &mut Lines<'a>,
    file: &mut ScheduleFile,
    seen: &mut SeenHeaders,
) -> Result<(), Problem> {
    let mut cursor = Cursor::new(line.text);
    let key = cursor.plain();
    match key {
        "title" => file.title = text(line, &mut cursor, lines)?,
        "scenario" => file.scenario = text(line, &mut cursor, lines)?,
        "variant" => file.variant = text(line, &mut cursor, lines)?,
        "property" => file.property = text(line, &mut cursor, lines)?,
        "detail" => file.detail = text(line, &mut cursor, lines)?,
        "kind" => {
            let kind = text(line, &mut cursor, lines)?.parse::<FindingKind>();
            file.kind = Some(kind.map_err(|error| line.problem(error))?);
        }
        "check" => file.check = Some(text(line, &mut cursor, lines)?),
        "setup" => file.setup = Some(text(line, &mut cursor, lines)?),
        "database" => {
            let name: DatabaseName = parse_from_str(line, &mut cursor)?;
            file.database = name.dialect();
            file.version = name.version();
            seen.database = true;
        }
        "isolation" => {
            file.isolation = parse_from_str(line, &mut cursor)?;
            seen.isolation = true;
        }
        "granularity" => file.granularity = parse_from_str(line, &mut cursor)?,
        "pooler" => {
            file.pooler = parse_to_end(line, &mut cursor, |c| {
                c.take(": ");
                c.number()
            })?;
        }
        "found-rows" => file.found_rows = parse_from_str(line, &mut cursor)?,
        "bounds" => {
            file.bounds = parse_to_end(line, &mut cursor, |c| {
                c.take(": ");
                bounds(c)
            })?;
        }
        "matters" => {
            file.relevant_events = parse_to_end(line, &mut cursor, relevant_events)?;
            seen.relevant_events = Some(line.start..line.start + line.text.len());
        }
        key if let Some((_, kind)) = ID_HEADERS.iter().find(|(k, _)| *k == key) => {
            let numbers = parse_to_end(line, &mut cursor, server_ids)?;
            file.server_ids
                .extend(numbers.into_iter().map(|n| (*kind, n)));
        }
        "process" => {
            let sessions = |p: &ScheduleProcess| usize::from(p.sessions.max(1));
            let before: usize = file.processes.iter().map(sessions).sum();
            let parsed = parse_to_end(line, &mut cursor, |cursor| match process(cursor)? {
                parsed if before + sessions(&parsed) <= SESSIONS_MAX => Ok(parsed),
                _ => Err(format!(
                    "a schedule can have at most {SESSIONS_MAX} sessions"
                )),
            });
            file.processes.push(parsed?);
        }
        "connect" => {
            let label = parse_prefix(line, &mut cursor, |c| {
                c.skip_spaces();
                c.word()
            })?;
            let script = text(line, &mut cursor, lines)?;
            let found = file.processes.iter_mut().find(|p| p.label == label);
            let process = found.ok_or_else(|| {
                line.problem(format!(
                    "process `{label}` must be declared before this line"
                ))
            })?;
            process.connect = Some(script);
        }
        "with" => {
            cursor.skip_spaces();
            let name = parse_prefix(line, &mut cursor, |c| c.word())?;
            let value = text(line, &mut cursor, lines)?;
            file.conditions.push((name.to_string(), value.to_string()));
        }
        "plan" => file.schedule.plans.push(plan(line, &mut cursor, lines)?),
        "force" => force(line, &mut cursor, lines, &mut file.schedule.plans)?,
        _ => {
            let message = format!("unknown header `{key}`");
            return Err(line.problem(message).help(
                "valid headers: title, scenario, variant, property, detail, kind, check, database, \
                 isolation, bounds, granularity, pooler, found-rows, matters, process-ids, \
                 transaction-ids, process, connect, with, setup, plan, force; followed by `events`",
            ));
        }
    }
    Ok(())
}

/// Parses the rest of a `plan` header.
fn plan(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
    lines: &mut Lines<'_>,
) -> Result<PlanChoice, Problem> {
    cursor.skip_spaces();
    let name = parse_prefix(line, cursor, |c| c.word())?;
    let forcing = cursor.take(", forced").then(PlanForcing::default);
    let sql = text(line, cursor, lines)?;
    let cached = PlanChoice::Cached(sql.clone());
    if cached.name() == &*name {
        return Ok(cached);
    }
    // A choice for the whole server is written as the plan of an empty statement.
    let mut choices = PlanChoice::SERVER_WIDE.into_iter();
    let server_wide = choices.find(|choice| sql.is_empty() && choice.name() == &*name);
    let name = name.to_string();
    Ok(server_wide.unwrap_or(PlanChoice::Statement(StatementPlan { sql, name, forcing })))
}

/// Parses the rest of a `force` header, and adds it to the last of `plans`.
fn force(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
    lines: &mut Lines<'_>,
    plans: &mut [PlanChoice],
) -> Result<(), Problem> {
    let Some(PlanChoice::Statement(StatementPlan {
        forcing: Some(forcing),
        ..
    })) = plans.last_mut()
    else {
        return Err(line.problem("`force` must follow a `plan NAME, forced` header"));
    };
    cursor.skip_spaces();
    let part = cursor.plain().to_owned();
    let sql = text(line, cursor, lines)?.to_string();
    match part.as_str() {
        "setup" => forcing.setup.push(sql),
        "before" => forcing.before.push(sql),
        "sql" => forcing.sql = Some(sql),
        "after" => forcing.after.push(sql),
        _ => return Err(line.problem("expected `setup`, `before`, `sql` or `after`")),
    }
    Ok(())
}

/// Reads the rest of a line that starts with `key` and describes a step of the extended query protocol.
fn read_extended(
    key: &str,
    cursor: &mut Cursor<'_>,
    extended: &mut Extended,
) -> Result<(), ParseMessage> {
    cursor.skip_spaces();
    match key {
        "types" => {
            extended.parameter_types = vec![cursor.number()?];
            while cursor.take(",") {
                cursor.skip_spaces();
                extended.parameter_types.push(cursor.number()?);
            }
        }
        "no" if cursor.take("sync") => extended.omits_sync = true,
        "takes" if cursor.take("snapshot") => extended.takes_snapshot = true,
        "takes" if cursor.take("lock") => extended.takes_lock = true,
        _ => return Err("expected `no sync`, `takes snapshot` or `takes lock`".into()),
    }
    Ok(())
}

/// Runs `read` and requires it to consume the rest of the line.
fn parse_to_end<T>(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
    read: impl FnOnce(&mut Cursor<'_>) -> Result<T, ParseMessage>,
) -> Result<T, Problem> {
    let value = parse_prefix(line, cursor, read)?;
    if !cursor.is_at_end() {
        return Err(line.problem_at(cursor, "expected the end of the line".into()));
    }
    Ok(value)
}

fn parse_prefix<T>(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
    read: impl FnOnce(&mut Cursor<'_>) -> Result<T, ParseMessage>,
) -> Result<T, Problem> {
    read(cursor).map_err(|message| line.problem_at(cursor, message))
}

/// Parses a text value: `: text`, `:= 'text'`, or `:` followed by a block.
fn text(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
    lines: &mut Lines<'_>,
) -> Result<Arc<str>, Problem> {
    if cursor.take(":= ") {
        return parse_to_end(line, cursor, |c| c.quoted().map(Into::into));
    }
    if cursor.take(": ") {
        let rest = cursor.rest();
        if !rest.is_empty() {
            return Ok(rest.into());
        }
    } else if !cursor.take(":") {
        return Err(line.problem_at(cursor, "expected `: ` followed by text".into()));
    }
    let block = lines.block();
    block
        .filter(|_| cursor.is_at_end())
        .map(Into::into)
        .ok_or_else(|| {
            line.problem_at(
                cursor,
                "expected text, or lines that begin with `  | `".into(),
            )
        })
}

fn parse_from_str<T: std::str::FromStr<Err: std::fmt::Display>>(
    line: &Line<'_>,
    cursor: &mut Cursor<'_>,
) -> Result<T, Problem> {
    if !cursor.take(": ") {
        return Err(line.problem_at(cursor, "expected `: `".into()));
    }
    let parsed = cursor.rest().parse();
    parsed.map_err(|error: T::Err| {
        let start = line.start + cursor.at;
        Problem::new(start..line.start + line.text.len(), error.to_string())
    })
}

fn bounds(cursor: &mut Cursor<'_>) -> Result<Bounds, ParseMessage> {
    let mut bounds = Bounds::default();
    loop {
        let at = cursor.at;
        let field = match cursor.plain() {
            "crashes" => &mut bounds.crashes,
            "kills" => &mut bounds.kills,
            "drops" => &mut bounds.drops,
            "clock" => &mut bounds.clock,
            "cancels" => &mut bounds.cancels,
            "rounds" => &mut bounds.rounds,
            "sleeps" => &mut bounds.sleeps,
            "preemptions" => &mut bounds.preemptions,
            other => {
                cursor.at = at;
                return Err(format!("unknown bound `{other}`"));
            }
        };
        cursor.skip_spaces();
        *field = cursor.number()?;
        if !cursor.take(", ") {
            return Ok(bounds);
        }
    }
}

fn relevant_events(cursor: &mut Cursor<'_>) -> Result<Vec<usize>, ParseMessage> {
    let mut numbers: Vec<usize> = Vec::new();
    cursor.take(": ");
    loop {
        let at = cursor.at;
        let number: usize = cursor.number()?;
        // The file numbers events from 1, but they are stored from 0.
        let ascending = numbers.last().is_none_or(|last| last + 1 < number);
        if number == 0 || !ascending {
            cursor.at = at;
            return Err("event numbers must be at least 1 and in ascending order".into());
        }
        numbers.push(number - 1);
        if !cursor.take(", ") {
            return Ok(numbers);
        }
    }
}

/// Parses a list of session or transaction IDs.
fn server_ids(cursor: &mut Cursor<'_>) -> Result<Vec<i64>, ParseMessage> {
    let mut numbers: Vec<i64> = Vec::new();
    cursor.take(": ");
    loop {
        numbers.push(cursor.number()?);
        if !cursor.take(", ") {
            return Ok(numbers);
        }
    }
}

/// Parses a name that a replay gives to the server as the name of a session.
fn label(cursor: &mut Cursor<'_>, is_valid: fn(&str) -> bool) -> Result<Arc<str>, ParseMessage> {
    let at = cursor.at;
    let name = cursor.word()?;
    if !is_valid(&name) {
        cursor.at = at;
        let name = name.escape_debug();
        return Err(format!(
            "`{name}` is not a valid process name: {LABEL_HELP}"
        ));
    }
    Ok(name)
}

/// Returns whether `name` is the label of a process or of a session, or stands for neither.
fn is_actor(name: &str) -> bool {
    match name.split_once('/') {
        Some((process, number)) => is_label(process) && number.parse::<u32>().is_ok(),
        None => name.is_empty() || is_label(name),
    }
}

fn process(cursor: &mut Cursor<'_>) -> Result<ScheduleProcess, ParseMessage> {
    cursor.skip_spaces();
    let mut process = ScheduleProcess {
        label: label(cursor, is_label)?,
        sessions: 1,
        isolation: None,
        skew_micros: 0,
        connect: None,
    };
    while cursor.take(", ") {
        let at = cursor.at;
        let key = cursor.plain();
        cursor.skip_spaces();
        match key {
            "sessions" => process.sessions = cursor.number()?,
            "skew" => process.skew_micros = duration(cursor)?,
            "isolation" => {
                let rest = cursor.rest();
                let name = rest.split(", ").next().unwrap_or(rest);
                process.isolation = Some(name.parse().map_err(|e| format!("{e}"))?);
                cursor.at += name.len();
            }
            _ => {
                cursor.at = at;
                return Err("expected `sessions`, `isolation` or `skew`".into());
            }
        }
    }
    Ok(process)
}

/// Parses a signed duration such as `+30s`, `-500ms` or `+12us` into microseconds.
fn duration(cursor: &mut Cursor<'_>) -> Result<i64, ParseMessage> {
    let at = cursor.at;
    let invalid = "expected a duration such as `+30s`, `-500ms` or `+12us`";
    let word = cursor.plain();
    let digits = word.get(1..).unwrap_or_default();
    let length = digits
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(digits.len());
    let scale = match &digits[length..] {
        "s" => Some(1_000_000),
        "ms" => Some(1000),
        "us" => Some(1),
        _ => None,
    };
    let signed = match word.chars().next() {
        Some(sign @ ('+' | '-')) => format!("{sign}{}", &digits[..length]),
        _ => String::new(),
    };
    let micros = signed
        .parse::<i64>()
        .ok()
        .and_then(|n| n.checked_mul(scale?));
    micros.ok_or_else(|| {
        cursor.at = at;
        invalid.into()
    })
}

fn event<'a>(
    line: &Line<'a>,
    lines: &mut Lines<'a>,
    file: &ScheduleFile,
) -> Result<Event, Problem> {
    if line.text.starts_with(' ') {
        return Err(line.problem("this indented line does not belong to an event"));
    }
    let mut cursor = Cursor::new(line.text);
    let head = parse_prefix(line, &mut cursor, |cursor| head(cursor, file))?;
    let mut statement = None;
    let batch = cursor.take(" script");
    if !cursor.is_at_end() {
        let is_quoted = cursor.rest().starts_with(":=");
        let sql = text(line, &mut cursor, lines)?;
        let kind = if is_quoted && !needs_quotes(&sql) {
            StatementKind::Sql
        } else {
            implied_kind(&sql)
        };
        let parsed = sql.strip_prefix(ProtocolStep::Parse.comment());
        let sent = match parsed.and_then(|rest| rest.strip_prefix(' ')) {
            Some(parsed) if kind != StatementKind::Sql => {
                Statement::protocol(ProtocolStep::Parse, Some(parsed))
            }
            _ => Statement::new(sql, Vec::new()),
        };
        statement = Some(Statement {
            kind,
            batch,
            ..sent
        });
    } else if batch {
        return Err(line.problem_at(&cursor, "expected `: ` and the script".into()));
    }
    let mut outcome = None;
    while let Some(line) = lines.next_indented() {
        let mut cursor = Cursor::new(line.text);
        let key = cursor.plain();
        let key = if key == "-" { "->" } else { key };
        match (key, &mut statement, &mut outcome) {
            ("args", Some(statement), None) => {
                statement.args = parse_to_end(&line, &mut cursor, |c| {
                    c.skip_spaces();
                    c.values(None)
                })?;
            }
            ("types" | "no" | "takes", Some(statement), None) => {
                let read = |c: &mut Cursor<'_>| read_extended(key, c, statement.extended_mut());
                parse_to_end(&line, &mut cursor, read)?;
            }
            ("->", _, None) => {
                cursor.take("> ");
                outcome = Some(parse_to_end(&line, &mut cursor, |c| {
                    read_outcome(c, statement.as_ref())
                })?);
            }
            (_, _, Some(outcome)) => {
                let read = |c: &mut Cursor<'_>| detail(key, c, outcome);
                parse_to_end(&line, &mut cursor, read)?;
            }
            _ => return Err(line.problem("expected `args` or `->`")),
        }
    }
    Ok(Event {
        choice: head.choice,
        actor: head.actor,
        step: head.step,
        statement,
        outcome,
    })
}

struct Head {
    choice: Choice,
    actor: Arc<str>,
    step: Option<Arc<str>>,
}

/// Parses the part of an event line that precedes the statement.
fn head(cursor: &mut Cursor<'_>, file: &ScheduleFile) -> Result<Head, ParseMessage> {
    if cursor.rest().starts_with(['+', '-']) {
        let choice = Choice::Advance(duration(cursor)?);
        let actor = optional_step(cursor)?;
        let step = match actor {
            Some(_) => optional_step(cursor)?,
            None => None,
        };
        return Ok(Head {
            choice,
            actor: actor.unwrap_or_default(),
            step,
        });
    }
    let actor = label(cursor, is_actor)?;
    if !cursor.take(" ") {
        return Err("expected a step name or an event keyword".into());
    }
    let verb_at = cursor.at;
    let verb = cursor.plain();
    let mut backend = 0;
    if verb == verb::ROUTED {
        cursor.skip_spaces();
        let number: u16 = cursor.number()?;
        let index = number.checked_sub(1).and_then(|n| u8::try_from(n).ok());
        backend = index.ok_or("server connections are numbered from 1 to 256")?;
    }
    let routed = |session| Choice::Route(session, backend);
    let session: Option<&dyn Fn(SessionId) -> Choice> = match verb {
        verb::RESUMES => Some(&Choice::Resume),
        verb::CONTINUES => Some(&Choice::Continue),
        verb::ROUTED => Some(&routed),
        verb::DEADLOCK => Some(&Choice::Deadlock),
        verb::TIMER => Some(&Choice::Expire),
        verb::NOTICED => Some(&Choice::DetectDisconnect),
        verb::KILLED => Some(&Choice::Kill),
        verb::LATE => Some(&Choice::RunLate),
        _ => None,
    };
    if let Some(choice) = session {
        let step = optional_step(cursor)?;
        let number = if cursor.take(" @") {
            cursor.number()?
        } else {
            file.default_session(&actor).ok_or_else(|| {
                cursor.at = 0;
                unknown_actor(&actor, "session", "@")
            })?
        };
        return Ok(Head {
            choice: choice(SessionId(number)),
            actor,
            step,
        });
    }
    if verb == verb::CRASH {
        let step = optional_step(cursor)?;
        let process = process_number(cursor, &actor, file)?;
        return Ok(Head {
            choice: Choice::Crash(process),
            actor,
            step,
        });
    }
    cursor.at = verb_at;
    let step = if cursor.rest().starts_with('#') {
        None
    } else {
        let step = cursor.word()?;
        if !cursor.take(" ") {
            return Err("expected ` #` and the request number".into());
        }
        Some(step)
    };
    if !cursor.take("#") {
        return Err("expected `#` and the request number".into());
    }
    let request = RequestId(cursor.number()?);
    let process = process_number(cursor, &actor, file)?;
    let choice = if cursor.take(" cancelled") {
        Choice::Cancel(process, request)
    } else if cursor.take(" lost ") {
        let losses = [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning];
        let loss = losses
            .into_iter()
            .find(|l| cursor.take_word(&l.to_string()));
        let loss = loss.ok_or("expected `not-arrived`, `reply-lost` or `still-running`")?;
        Choice::LoseConnection(process, request, loss)
    } else {
        Choice::Step(process, request)
    };
    Ok(Head {
        choice,
        actor,
        step,
    })
}

fn unknown_actor(actor: &str, kind: &str, mark: &str) -> ParseMessage {
    format!(
        "`{actor}` is not a declared process; add a `process` header for it, or specify the \
         {kind} number with `{mark}`"
    )
}

/// Parses a step name if one comes next.
fn optional_step(cursor: &mut Cursor<'_>) -> Result<Option<Arc<str>>, ParseMessage> {
    let rest = cursor.rest();
    let follows = rest.strip_prefix(' ').is_some_and(|rest| {
        !rest.starts_with(['@', '%']) && rest != "script" && !rest.starts_with("script:")
    });
    if !follows {
        return Ok(None);
    }
    cursor.take(" ");
    cursor.word().map(Some)
}

fn process_number(
    cursor: &mut Cursor<'_>,
    actor: &str,
    file: &ScheduleFile,
) -> Result<ProcessId, ParseMessage> {
    if cursor.take(" %") {
        return cursor.number().map(ProcessId);
    }
    let number = file.process_index(actor).and_then(|n| u8::try_from(n).ok());
    number.map(ProcessId).ok_or_else(|| {
        cursor.at = 0;
        unknown_actor(actor, "process", "%")
    })
}

/// Parses the outcome that follows `-> `.
fn read_outcome(
    cursor: &mut Cursor<'_>,
    statement: Option<&Statement>,
) -> Result<Outcome, ParseMessage> {
    if cursor.take_word("waits") {
        let mut blockers = Vec::new();
        if cursor.take(" for ") {
            blockers.push(cursor.word()?.to_string());
            while cursor.take(", ") {
                blockers.push(cursor.word()?.to_string());
            }
        }
        return Ok(Outcome::Waits(blockers));
    }
    if cursor.take_word("pauses") {
        if !cursor.take(" before ") {
            return Ok(Outcome::Pauses(None));
        }
        let start = cursor.at;
        let point = cursor.word()?.parse().inspect_err(|_| cursor.at = start)?;
        return Ok(Outcome::Pauses(Some(point)));
    }
    if cursor.take_word("error") {
        return error(cursor).map(Outcome::Failed);
    }
    let mut result = QueryResult {
        tag: default_tag(statement),
        ..QueryResult::default()
    };
    if cursor.take_word("ok") {
        return Ok(Outcome::Done(result));
    }
    let count: u64 = cursor
        .number()
        .map_err(|_| "expected `ok`, a count, `error`, `waits` or `pauses`")?;
    if cursor.take(" affected") {
        result.affected = count;
        return Ok(Outcome::Done(result));
    }
    if !cursor.take(" rows") && !cursor.take(" row") {
        return Err("expected `affected` or `rows`".into());
    }
    let mut rows: Vec<Row> = Vec::new();
    while cursor.take(" (") {
        rows.push(cursor.values(Some(")"))?.into());
    }
    if rows.len() as u64 != count {
        let noun = if rows.len() == 1 { "row" } else { "rows" };
        return Err(format!("found {} {noun}, expected {count}", rows.len()));
    }
    result.affected = count;
    result.rows = rows.into();
    Ok(Outcome::Done(result))
}

/// Parses an error such as `23505 unique: message`.
fn error(cursor: &mut Cursor<'_>) -> Result<DbError, ParseMessage> {
    cursor.skip_spaces();
    let code = cursor.word()?;
    cursor.skip_spaces();
    let at = cursor.at;
    let name = cursor.plain();
    let class = ErrorClass::NAMED
        .iter()
        .find(|(candidate, _)| *candidate == name);
    let Some((_, class)) = class else {
        cursor.at = at;
        return Err(format!("unknown error class `{name}`"));
    };
    let message: Arc<str> = if cursor.take(":= ") {
        cursor.quoted()?.into()
    } else if cursor.take(": ") {
        let rest = cursor.rest();
        cursor.at = cursor.line.len();
        rest.into()
    } else {
        return Err("expected `: ` and the message".into());
    };
    Ok(DbError::new(*class, &code, message))
}

/// Parses a detail line under an outcome. The cursor is positioned after the key.
fn detail(key: &str, cursor: &mut Cursor<'_>, outcome: &mut Outcome) -> Result<(), ParseMessage> {
    cursor.skip_spaces();
    match (key, outcome) {
        ("columns", Outcome::Done(result)) => {
            let mut columns = Vec::new();
            while !cursor.is_at_end() {
                let name = cursor.word()?;
                cursor.skip_spaces();
                let type_name = cursor.word()?;
                columns.push(Column { name, type_name });
                if !cursor.take(", ") {
                    break;
                }
            }
            result.columns = columns.into();
        }
        ("affected", Outcome::Done(result)) => result.affected = cursor.number()?,
        ("tag", Outcome::Done(result)) => result.tag = cursor.quoted()?.into(),
        ("notice", Outcome::Done(result)) => {
            let severity = cursor.word()?;
            cursor.skip_spaces();
            let message = cursor.quoted()?.into();
            let mut notices = result.notices.to_vec();
            notices.push(Notice { severity, message });
            result.notices = notices.into();
        }
        ("detail", Outcome::Failed(error)) => error.detail = Some(cursor.quoted()?.into()),
        ("constraint", Outcome::Failed(error)) => error.constraint = Some(cursor.word()?),
        ("position", Outcome::Failed(error)) => error.position = Some(cursor.number()?),
        _ => {
            cursor.at = 0;
            return Err("this line is not valid for the preceding outcome".into());
        }
    }
    Ok(())
}
