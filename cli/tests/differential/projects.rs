//! SQL as programs send it (queues, locks, leases, outboxes, schedulers), in several sessions: every
//! answer with its types, errors with their text, and who waits for whom.
//!
//! The programs are in `projects/*.sql`. One begins with `== NAME` and `on DATABASE ...`; then come the
//! statements in their order, each as `SESSION: STATEMENT`, where lines that begin with a blank go on. What
//! is sent to a session that waits is passed over, on both sides. `refused` in front of a session says that the
//! simulator does not have that, and the statement is sent to neither; `differs`, that the two are known to answer
//! differently. Neither mark may stay when that has changed.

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

/// Sessions and what they send.
struct Program {
    name: String,
    databases: Vec<String>,
    steps: Vec<Step>,
}

/// The programs of a file.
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
        let program = programs.last_mut().ok_or("no program yet")?;
        if let Some(databases) = line.strip_prefix("on ") {
            let names = databases.split_whitespace().map(str::to_owned);
            program.databases.extend(names);
        } else if line.starts_with(' ') {
            let step = program.steps.last_mut().ok_or("nothing to go on with")?;
            step.sql.push('\n');
            step.sql.push_str(line);
        } else {
            let (session, sql) = line.split_once(": ").ok_or("no session")?;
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

/// The programs for a database, of all files.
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

/// An answer as a line; `None` if it is refused.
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

/// A stage on which a program runs.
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

    /// What comes of a statement: answers, and who waits. `None` if it is refused.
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
        // Who is served first of several that go on is open.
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

/// Runs all programs for a database on both.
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
