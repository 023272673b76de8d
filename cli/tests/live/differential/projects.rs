//! Differential test of multi-session SQL from real-world programs (queues, locks, leases,
//! outboxes, schedulers). Compares every result with its types, every error with its message, and
//! the wait-for graph.
//!
//! The programs are in `projects/*.sql`. Each starts with `== NAME` and `on DATABASE ...`, followed
//! by its statements in order, written as `SESSION: STATEMENT`. A line that starts with a space
//! continues the previous one. A statement for a blocked session is not sent, and is counted
//! separately. `ROWLOCK_PROGRAM=TEXT` runs only the programs whose names contain the text, and
//! fails on any difference or unsupported statement in them.

use std::collections::BTreeMap;
use std::path::Path;

use libtest_mimic::Failed;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, ErrorClass, QueryResult};
use rowlock_scenarios::harness::{Harness, StatementResult};

use super::Server;
use super::report::{Difference, Report};

/// A statement of a program.
struct Step {
    session: String,
    sql: String,
}

/// A sequence of statements in several sessions.
struct Program {
    name: String,
    databases: Vec<String>,
    steps: Vec<Step>,
}

/// Parses the programs in a file.
fn parse(text: &str) -> Result<Vec<Program>, String> {
    let mut programs: Vec<Program> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix("== ") {
            programs.push(Program {
                name: name.to_owned(),
                databases: Vec::new(),
                steps: Vec::new(),
            });
            continue;
        }
        if line.trim().is_empty() {
            continue;
        }
        let program = programs
            .last_mut()
            .ok_or("a line precedes the first program header")?;
        if let Some(databases) = line.strip_prefix("on ") {
            let names = databases.split_whitespace().map(str::to_owned);
            program.databases.extend(names);
        } else if line.starts_with(' ') {
            let step = program
                .steps
                .last_mut()
                .ok_or("a continuation line has no preceding statement")?;
            step.sql.push('\n');
            step.sql.push_str(line);
        } else {
            let (session, sql) = line.split_once(": ").ok_or("a statement has no session")?;
            program.steps.push(Step {
                session: session.to_owned(),
                sql: sql.to_owned(),
            });
        }
    }
    Ok(programs)
}

/// Loads the programs for a database whose names contain `only`.
fn programs(database: &str, only: &str) -> Result<Vec<Program>, Failed> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/live/differential/projects");
    let mut files: Vec<_> = std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<_>>()?;
    files.sort();
    let mut all = Vec::new();
    for file in files {
        let programs = parse(&std::fs::read_to_string(&file)?)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        all.extend(programs);
    }
    all.retain(|program| {
        program.databases.iter().any(|name| name == database) && program.name.contains(only)
    });
    Ok(all)
}

/// Formats a response as one line. Returns `None` if the statement is unsupported.
fn format_response(result: StatementResult) -> Option<String> {
    let StatementResult::Exec(result) = result else {
        return Some("a script".to_owned());
    };
    format_result(result)
}

fn format_result(result: Result<QueryResult, DbError>) -> Option<String> {
    match result {
        Err(error) if error.class == ErrorClass::Unsupported => None,
        Err(error) => Some(format!("error {}: {}", error.code, error.message)),
        Ok(query_result) if query_result.columns.is_empty() => {
            Some(format!("{} affected", query_result.affected))
        }
        Ok(query_result) => {
            let column = |c: &rowlock_model::Column| format!("{} {}", c.name, c.type_name);
            let columns: Vec<_> = query_result.columns.iter().map(column).collect();
            Some(format!("{columns:?} {:?}", query_result.rows))
        }
    }
}

/// A harness on which a program runs, with its named sessions.
struct Side<'a> {
    harness: &'a mut dyn Harness,
    sessions: BTreeMap<String, SessionId>,
    /// The sessions that were blocked after the last statement.
    blocked: Vec<SessionId>,
}

impl Side<'_> {
    /// Empties the database of `harness`.
    fn new(harness: &mut dyn Harness) -> Result<Side<'_>, Failed> {
        harness.reset(&[])?;
        Ok(Side {
            harness,
            sessions: BTreeMap::new(),
            blocked: Vec::new(),
        })
    }

    fn session(&mut self, name: &str) -> Result<SessionId, Failed> {
        if let Some(session) = self.sessions.get(name) {
            return Ok(*session);
        }
        let session = self.harness.connect(name, None)?;
        self.sessions.insert(name.to_owned(), session);
        Ok(session)
    }

    fn name(&self, session: SessionId) -> &str {
        let found = self.sessions.iter().find(|(_, id)| **id == session);
        found.map_or("?", |(name, _)| name)
    }

    /// Runs a statement and describes the resulting responses and blocked sessions. Returns `None`
    /// if it is unsupported.
    fn send(&mut self, session: SessionId, sql: &str) -> Result<Option<String>, Failed> {
        let statement = Statement::new(sql, Vec::new());
        self.harness.send(session, &statement)?;
        let mut lines = Vec::new();
        for completion in self.harness.settle(None)? {
            let Some(result) = format_response(completion.result) else {
                return Ok(None);
            };
            lines.push(format!("{} {result}", self.name(completion.session)));
        }
        // Sessions that resume together may complete in any order.
        lines.sort();
        self.blocked.clear();
        for blocked in self.harness.blocked()? {
            self.blocked.push(blocked.session);
            let blockers: Vec<_> = blocked.blockers.iter().map(|b| self.name(*b)).collect();
            lines.push(format!(
                "{} waits for {}",
                self.name(blocked.session),
                blockers.join(", ")
            ));
        }
        Ok(Some(lines.join("; ")))
    }
}

/// Runs the programs whose names contain `only` on both sides and compares each statement.
pub(super) fn compare(server: Server, only: &str) -> Result<Report, Failed> {
    let mut real = server.real()?;
    let mut simulated = server.simulated();
    let mut report = Report::default();
    let mut not_sent = 0;
    for program in programs(server.name(), only)? {
        let mut real = Side::new(&mut real)?;
        let mut simulated = Side::new(&mut simulated)?;
        for step in &program.steps {
            let session = simulated.session(&step.session)?;
            real.session(&step.session)?;
            let input = format!("[{}] {}: {}", program.name, step.session, step.sql);
            let is_blocked = [&real, &simulated].map(|side| side.blocked.contains(&session));
            let [expected, actual] = match is_blocked {
                [true, true] => {
                    not_sent += 1;
                    continue;
                }
                [false, false] => {
                    let Some(actual) = simulated.send(session, &step.sql)? else {
                        report.unsupported.push(input);
                        continue;
                    };
                    [real.send(session, &step.sql)?.unwrap_or_default(), actual]
                }
                _ => is_blocked.map(|blocked| {
                    if blocked {
                        "the session is still blocked".to_owned()
                    } else {
                        "the session is idle".to_owned()
                    }
                }),
            };
            if expected == actual {
                report.equal += 1;
            } else {
                let difference = Difference::new(&input, &expected, &actual);
                report.differences.push(difference);
            }
        }
    }
    report.note = Some(format!(
        "{not_sent} more statements belong to sessions that are blocked on both sides"
    ));
    Ok(report)
}
