//! Serializes a [`ScheduleFile`] as text.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::{
    Choice, Event, Granularity, ProcessId, ProtocolStep, SessionId, Statement, StatementKind,
};
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Outcome, QueryResult, Value};

use super::literal::{self, is_unprintable, quote, word};
use super::{HEADER, ID_HEADERS, LOCAL_QUERIES, ScheduleFile, verb};

impl fmt::Display for ScheduleFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}{}", format_version(self))?;
        let headers = [
            ("title", &self.title),
            ("scenario", &self.scenario),
            ("variant", &self.variant),
            ("property", &self.property),
            ("detail", &self.detail),
        ];
        for (key, value) in headers {
            if !value.is_empty() {
                writeln!(f, "{key}{}", text(value))?;
            }
        }
        if let Some(kind) = self.kind {
            writeln!(f, "kind: {kind}")?;
        }
        if let Some(check) = &self.check {
            writeln!(f, "check{}", text(check))?;
        }
        writeln!(f, "database: {}", self.database_name())?;
        writeln!(f, "isolation: {}", self.isolation)?;
        let bounds = bounds(&self.bounds);
        if !bounds.is_empty() {
            writeln!(f, "bounds: {bounds}")?;
        }
        if self.granularity != Granularity::Statement {
            writeln!(f, "granularity: {}", self.granularity)?;
        }
        if self.pooler != 0 {
            writeln!(f, "pooler: {}", self.pooler)?;
        }
        if self.found_rows {
            writeln!(f, "found-rows: true")?;
        }
        if !self.relevant_events.is_empty() {
            // The file numbers events from 1.
            let numbers: Vec<String> = self
                .relevant_events
                .iter()
                .map(|n| (n + 1).to_string())
                .collect();
            writeln!(f, "matters: {}", numbers.join(", "))?;
        }
        for (key, kind) in ID_HEADERS {
            let numbers = self.server_ids.iter().filter(|(k, _)| *k == kind);
            let numbers: Vec<String> = numbers.map(|(_, n)| n.to_string()).collect();
            if !numbers.is_empty() {
                writeln!(f, "{key}: {}", numbers.join(", "))?;
            }
        }
        for process in &self.processes {
            write!(f, "process {}", word(&process.label))?;
            if process.sessions != 1 {
                write!(f, ", sessions {}", process.sessions)?;
            }
            if let Some(isolation) = process.isolation {
                write!(f, ", isolation {isolation}")?;
            }
            if process.skew_micros != 0 {
                write!(f, ", skew {}", duration(process.skew_micros))?;
            }
            writeln!(f)?;
            if let Some(connect) = &process.connect {
                writeln!(f, "connect {}{}", word(&process.label), text(connect))?;
            }
        }
        for (name, value) in &self.conditions {
            writeln!(f, "with {}{}", word(name), text(value))?;
        }
        if let Some(setup) = &self.setup {
            writeln!(f, "setup{}", text(setup))?;
        }
        for plan in &self.schedule.plans {
            write_plan(f, plan)?;
        }
        writeln!(f, "\nevents")?;
        for event in &self.schedule.events {
            self.event(f, event)?;
        }
        Ok(())
    }
}

impl ScheduleFile {
    fn event(&self, f: &mut fmt::Formatter<'_>, event: &Event) -> fmt::Result {
        let mut line = String::new();
        match event.choice.uninterrupted() {
            Choice::Advance(micros) => {
                line.push_str(&duration(micros));
                if !event.actor.is_empty() || event.step.is_some() {
                    line += &format!(" {}", word(&event.actor));
                }
                line += &step(event);
            }
            Choice::Step(process, request) => {
                line += &format!("{}{} #{}", self.actor(event), step(event), request.0);
                line += &self.process(event, process);
            }
            Choice::LoseConnection(process, request, loss) => {
                line += &format!("{}{} #{}", self.actor(event), step(event), request.0);
                line += &self.process(event, process);
                line += &format!(" lost {loss}");
            }
            Choice::Cancel(process, request) => {
                line += &format!("{}{} #{}", self.actor(event), step(event), request.0);
                line += &self.process(event, process);
                line += " cancelled";
            }
            Choice::Crash(process) => {
                line += &format!("{} {}", self.actor(event), verb::CRASH);
                line += &step(event);
                line += &self.process(event, process);
            }
            Choice::Resume(session) => line += &self.session_event(event, verb::RESUMES, session),
            Choice::Continue(session) => {
                line += &self.session_event(event, verb::CONTINUES, session)
            }
            Choice::Route(session, backend) => {
                // The file numbers server connections from 1.
                let verb = format!("{} {}", verb::ROUTED, u16::from(backend) + 1);
                line += &self.session_event(event, &verb, session);
            }
            Choice::Deadlock(session) => {
                line += &self.session_event(event, verb::DEADLOCK, session)
            }
            Choice::Expire(session) => line += &self.session_event(event, verb::TIMER, session),
            Choice::DetectDisconnect(session) => {
                line += &self.session_event(event, verb::NOTICED, session)
            }
            Choice::Kill(session) => line += &self.session_event(event, verb::KILLED, session),
            Choice::RunLate(session) => line += &self.session_event(event, verb::LATE, session),
            Choice::Preempt(..) => unreachable!("the preemption was removed above"),
        }
        if let Some(statement) = &event.statement {
            if statement.batch {
                line += " script";
            }
            line += &match statement.kind {
                StatementKind::Sql if implied_kind(&statement.sql) != StatementKind::Sql => {
                    quoted(&statement.sql)
                }
                _ => text(&statement.text()),
            };
        }
        writeln!(f, "{line}")?;
        if let Some(statement) = &event.statement {
            args(f, statement)?;
            for line in extended_lines(statement) {
                writeln!(f, "  {line}")?;
            }
        }
        match &event.outcome {
            Some(outcome) => write_outcome(f, outcome, event.statement.as_ref()),
            None => Ok(()),
        }
    }

    fn actor(&self, event: &Event) -> String {
        word(&event.actor)
    }

    fn session_event(&self, event: &Event, verb: &str, session: SessionId) -> String {
        let mut line = format!("{} {verb}{}", self.actor(event), step(event));
        if self.default_session(&event.actor) != Some(session.0) {
            let _ = write!(line, " @{}", session.0);
        }
        line
    }

    /// Formats an explicit process number, or nothing if the label implies it.
    fn process(&self, event: &Event, process: ProcessId) -> String {
        if self.process_index(&event.actor) == Some(usize::from(process.0)) {
            String::new()
        } else {
            format!(" %{}", process.0)
        }
    }
}

/// Writes the `plan` header, followed by the SQL that forces the plan.
fn write_plan(f: &mut fmt::Formatter<'_>, plan: &PlanChoice) -> fmt::Result {
    let forced = if plan.is_forcible() { ", forced" } else { "" };
    let sql = text(plan.sql().unwrap_or_default());
    writeln!(f, "plan {}{forced}{sql}", word(plan.name()))?;
    let Some(forcing) = plan.statement_plan().and_then(|plan| plan.forcing.as_ref()) else {
        return Ok(());
    };
    let parts = [
        ("setup", forcing.setup.as_slice()),
        ("before", forcing.before.as_slice()),
        ("sql", forcing.sql.as_slice()),
        ("after", forcing.after.as_slice()),
    ];
    for (part, statements) in parts {
        for sql in statements {
            writeln!(f, "force {part}{}", text(sql))?;
        }
    }
    Ok(())
}

/// Formats the step name with a leading space, or nothing if there is none.
fn step(event: &Event) -> String {
    let step = event.step.as_ref();
    step.map_or(String::new(), |name| format!(" {}", word(name)))
}

/// Returns the kind of request that the text of an event denotes. SQL that has the form of another
/// kind is written as a quoted string, which tells the two apart.
pub(super) fn implied_kind(text: &str) -> StatementKind {
    let mut steps = ProtocolStep::ALL.into_iter();
    let step = steps.find(|step| text.starts_with(step.comment()));
    ClientAction::parse(text)
        .map(StatementKind::Action)
        .or(step.map(StatementKind::Protocol))
        .unwrap_or(StatementKind::Sql)
}

/// Returns whether a text value can only be written as a quoted string.
pub(super) fn needs_quotes(text: &str) -> bool {
    text.is_empty() || text.contains(|c: char| is_unprintable(c) && c != '\n' && c != '\t')
}

fn quoted(text: &str) -> String {
    format!(":= {}", quote(text))
}

/// Formats a text value as `: text` on the same line, as a block of lines, or as a quoted string.
pub(super) fn text(text: &str) -> String {
    if needs_quotes(text) {
        return quoted(text);
    }
    let plain = !text.contains(['\n', '\t']) && text.trim() == text;
    if plain {
        return format!(": {text}");
    }
    let lines: Vec<String> = text
        .split('\n')
        .map(|line| format!("\n  | {line}"))
        .collect();
    format!(":{}", lines.concat())
}

/// Formats a text value that must stay on the same line.
fn inline(text: &str) -> String {
    if !text.is_empty() && text.trim() == text && !text.contains(is_unprintable) {
        format!(": {text}")
    } else {
        quoted(text)
    }
}

pub(super) fn duration(micros: i64) -> String {
    let sign = if micros < 0 { '-' } else { '+' };
    let size = micros.unsigned_abs();
    let (n, unit) = match size {
        0 => (0, "s"),
        _ if size.is_multiple_of(1_000_000) => (size / 1_000_000, "s"),
        _ if size.is_multiple_of(1000) => (size / 1000, "ms"),
        _ => (size, "us"),
    };
    format!("{sign}{n}{unit}")
}

fn bounds(bounds: &Bounds) -> String {
    let all = [
        ("crashes", bounds.crashes),
        ("kills", bounds.kills),
        ("drops", bounds.drops),
        ("clock", bounds.clock),
        ("cancels", bounds.cancels),
        ("rounds", bounds.rounds),
    ];
    let nonzero = all.iter().filter(|(_, n)| *n != 0);
    let mut parts: Vec<String> = nonzero.map(|(key, n)| format!("{key} {n}")).collect();
    if bounds.sleeps != Bounds::default().sleeps {
        parts.push(format!("sleeps {}", bounds.sleeps));
    }
    if bounds.preemptions != Bounds::default().preemptions {
        parts.push(format!("preemptions {}", bounds.preemptions));
    }
    parts.join(", ")
}

fn values(values: &[Value]) -> String {
    let values: Vec<String> = values.iter().map(literal::write).collect();
    values.join(", ")
}

fn args(f: &mut fmt::Formatter<'_>, statement: &Statement) -> fmt::Result {
    if statement.args.is_empty() {
        Ok(())
    } else {
        writeln!(f, "  args {}", values(&statement.args))
    }
}

/// Returns the lines that describe a step of the extended query protocol.
fn extended_lines(statement: &Statement) -> Vec<String> {
    let mut lines = Vec::new();
    let Some(extended) = &statement.extended else {
        return lines;
    };
    if !extended.parameter_types.is_empty() {
        let types = Vec::from_iter(extended.parameter_types.iter().map(u32::to_string));
        lines.push(format!("types {}", types.join(", ")));
    }
    let flags = [
        (extended.omits_sync, "no sync"),
        (extended.takes_snapshot, "takes snapshot"),
        (extended.takes_lock, "takes lock"),
    ];
    let set = flags.iter().filter(|(is_set, _)| *is_set);
    lines.extend(set.map(|(_, line)| (*line).to_owned()));
    lines
}

/// Returns the earliest version of the format that can express `file`, so that as many releases as
/// possible can read it.
fn format_version(file: &ScheduleFile) -> u32 {
    let events = file.schedule.events.iter();
    let mut statements = events.flat_map(|event| &event.statement);
    let is_extended = statements.any(|statement| !extended_lines(statement).is_empty());
    if is_extended || file.condition(LOCAL_QUERIES).is_some() {
        2
    } else {
        1
    }
}

fn write_outcome(
    f: &mut fmt::Formatter<'_>,
    outcome: &Outcome,
    statement: Option<&Statement>,
) -> fmt::Result {
    match outcome {
        Outcome::Waits(blockers) if blockers.is_empty() => writeln!(f, "  -> waits"),
        Outcome::Waits(blockers) => {
            let blockers: Vec<String> = blockers.iter().map(|b| word(b)).collect();
            writeln!(f, "  -> waits for {}", blockers.join(", "))
        }
        Outcome::Pauses(None) => writeln!(f, "  -> pauses"),
        Outcome::Pauses(Some(point)) => {
            writeln!(f, "  -> pauses before {}", word(&point.to_string()))
        }
        Outcome::Failed(error) => write_error(f, error),
        Outcome::Done(result) => write_result(f, result, statement),
    }
}

fn write_error(f: &mut fmt::Formatter<'_>, error: &DbError) -> fmt::Result {
    let code = word(&error.code);
    writeln!(
        f,
        "  -> error {code} {}{}",
        error.class,
        inline(&error.message)
    )?;
    if let Some(detail) = &error.detail {
        writeln!(f, "  detail {}", quote(detail))?;
    }
    if let Some(constraint) = &error.constraint {
        writeln!(f, "  constraint {}", word(constraint))?;
    }
    match error.position {
        Some(position) => writeln!(f, "  position {position}"),
        None => Ok(()),
    }
}

fn write_result(
    f: &mut fmt::Formatter<'_>,
    result: &QueryResult,
    statement: Option<&Statement>,
) -> fmt::Result {
    f.write_str("  -> ")?;
    if !result.columns.is_empty() || !result.rows.is_empty() {
        let n = result.rows.len();
        write!(f, "{n} row{}", if n == 1 { "" } else { "s" })?;
        for row in result.rows.iter() {
            write!(f, " ({})", values(row))?;
        }
        writeln!(f)?;
        let columns = result.columns.iter();
        let columns: Vec<String> = columns
            .map(|column| format!("{} {}", word(&column.name), word(&column.type_name)))
            .collect();
        writeln!(f, "  columns {}", columns.join(", "))?;
        if result.affected != n as u64 {
            writeln!(f, "  affected {}", result.affected)?;
        }
    } else if result.affected != 0 || reports_affected_rows(&result.tag) {
        writeln!(f, "{} affected", result.affected)?;
    } else {
        writeln!(f, "ok")?;
    }
    if *result.tag != *default_tag(statement) {
        writeln!(f, "  tag {}", quote(&result.tag))?;
    }
    for notice in result.notices.iter() {
        let message = quote(&notice.message);
        writeln!(f, "  notice {} {message}", word(&notice.severity))?;
    }
    Ok(())
}

/// Returns whether a command tag belongs to a statement that reports affected rows.
pub(super) fn reports_affected_rows(tag: &str) -> bool {
    Verb::of_tag(tag).is_write()
}

/// Returns the default command tag of a statement, which is its first word.
pub(super) fn default_tag(statement: Option<&Statement>) -> Arc<str> {
    let sql = statement.map_or("", |statement| &*statement.sql);
    let sql = sql.trim_start();
    let length = sql
        .find(|c: char| !c.is_ascii_alphabetic())
        .unwrap_or(sql.len());
    sql[..length].to_ascii_uppercase().into()
}
