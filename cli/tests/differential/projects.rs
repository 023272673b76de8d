//! Differential test of multi-session SQL from real-world programs (queues, locks, leases,
//! outboxes, schedulers). Compares every result with its types, every error with its message, and
//! the wait-for graph.
//!
//! The programs are in `projects/*.sql`. Each starts with `== NAME` and `on DATABASE ...`, followed
//! by its statements in order, written as `SESSION: STATEMENT`. A line that starts with a space
//! continues the previous one. A statement for a blocked session is skipped on both sides. The
//! marker `refused` before a session means that the simulator does not support the statement, so it
//! runs on neither side. The marker `differs` means that the results are known to differ. A marker
//! that is out of date fails the test.

use std::collections::BTreeMap;
use std::path::Path;

use libtest_mimic::Failed;
use rowlock::internals::model::schedule::{SessionId, Statement};
use rowlock::internals::model::{DbError, ErrorClass, QueryResult};
use rowlock::internals::scenarios::harness::{Harness, StatementResult};

/// A statement of a program.
struct Step {
    session: String,
    sql: String,
    refused: bool,
    differs: bool,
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
            let (mark, session) = session.rsplit_once(' ').unwrap_or(("", session));
            program.steps.push(Step {
                session: session.to_owned(),
                sql: sql.to_owned(),
                refused: mark == "refused",
                differs: mark == "differs",
            });
        }
    }
    Ok(programs)
}

/// Loads the programs for a database from all files.
fn programs(database: &str) -> Result<Vec<Program>, Failed> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/differential/projects");
    let mut files: Vec<_> = std::fs::read_dir(folder)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<_>>()?;
    files.sort();
    let only = std::env::var("ROWLOCK_PROGRAM").unwrap_or_default();
    let mut all = Vec::new();
    for file in files {
        let programs = parse(&std::fs::read_to_string(&file)?)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        all.extend(programs);
    }
    all.retain(|program| {
        program.databases.iter().any(|name| name == database) && program.name.contains(&only)
    });
    Ok(all)
}

/// Formats a response as one line. Returns `None` if the statement is unsupported.
fn format_response(answer: StatementResult) -> Option<String> {
    let StatementResult::Exec(answer) = answer else {
        return Some("a script".to_owned());
    };
    format_result(answer)
}

fn format_result(answer: Result<QueryResult, DbError>) -> Option<String> {
    match answer {
        Err(error) if error.class == ErrorClass::Unsupported => None,
        Err(error) => Some(format!("error {}: {}", error.code, error.message)),
        Ok(reply) if reply.columns.is_empty() => Some(format!("{} affected", reply.affected)),
        Ok(reply) => {
            let column =
                |c: &rowlock::internals::model::Column| format!("{} {}", c.name, c.type_name);
            let columns: Vec<_> = reply.columns.iter().map(column).collect();
            Some(format!("{columns:?} {:?}", reply.rows))
        }
    }
}

/// A harness on which a program runs, with its named sessions.
struct Side<'a> {
    harness: &'a mut dyn Harness,
    sessions: BTreeMap<String, SessionId>,
}

impl Side<'_> {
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
        let statement = Statement {
            sql: sql.into(),
            args: Vec::new(),
            batch: false,
        };
        self.harness.send(session, &statement)?;
        let mut lines = Vec::new();
        for completion in self.harness.settle(None)? {
            let Some(answer) = format_response(completion.result) else {
                return Ok(None);
            };
            lines.push(format!("{} {answer}", self.name(completion.session)));
        }
        // Sessions that resume together may complete in any order.
        lines.sort();
        for blocked in self.harness.blocked()? {
            let blockers: Vec<_> = blocked.blockers.iter().map(|b| self.name(*b)).collect();
            lines.push(format!(
                "{} waits for {}",
                self.name(blocked.session),
                blockers.join(", ")
            ));
        }
        Ok(Some(lines.join("; ")))
    }

    fn is_blocked(&mut self, session: SessionId) -> Result<bool, Failed> {
        Ok(self.harness.blocked()?.iter().any(|b| b.session == session))
    }
}

/// Runs all programs for a database on both sides and compares the results.
pub(crate) fn compare(
    database: &str,
    real: &mut dyn Harness,
    simulated: &mut dyn Harness,
) -> Result<(), Failed> {
    let (mut statement_count, mut report) = (0, String::new());
    for program in programs(database)? {
        real.reset(&[])?;
        simulated.reset(&[])?;
        let mut real = Side {
            harness: real,
            sessions: BTreeMap::new(),
        };
        let mut simulated = Side {
            harness: simulated,
            sessions: BTreeMap::new(),
        };
        for step in &program.steps {
            let session = simulated.session(&step.session)?;
            real.session(&step.session)?;
            if simulated.is_blocked(session)? {
                continue;
            }
            statement_count += 1;
            let head = format!("\n{}\n  {}: {}\n", program.name, step.session, step.sql);
            let answer = simulated.send(session, &step.sql)?;
            if answer.is_none() != step.refused {
                report.push_str(&format!("{head}    refused: {}\n", answer.is_none()));
            }
            let Some(answer) = answer else {
                continue;
            };
            let expected = real.send(session, &step.sql)?.unwrap_or_default();
            if (expected != answer) != step.differs {
                report.push_str(&format!(
                    "{head}    real:      {expected}\n    simulated: {answer}\n"
                ));
                if expected.contains("waits") != answer.contains("waits") {
                    break;
                }
            }
        }
    }
    println!("{database}: {statement_count} statements");
    match report.is_empty() {
        true => Ok(()),
        false => Err(report.into()),
    }
}
