//! Isolation anomaly tests: scripts for two or three sessions, and the outcome of each per server
//! and isolation level.
//!
//! The scripts and the matrix of observed outcomes are kept with the simulator's tests. The same
//! code runs them on any [`Harness`].

use std::collections::VecDeque;

use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, Isolation, QueryResult};
use rowlock_scenarios::harness::{Completion, Harness, HarnessError, StatementResult};
use serde::Deserialize;

/// An anomaly script and the observations that reveal whether the anomaly occurred.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Anomaly {
    /// The short name, such as `G0` or `P4`.
    pub name: String,
    /// A human-readable description.
    pub title: String,
    /// The SQL that creates the initial state.
    pub setup: String,
    /// The script, with one statement per line: `T1: select * from test`.
    pub script: String,
    /// The observations to compare: `4` (the rows of line 4), `5 count` (the affected row count or
    /// error of line 5), `T1 commits`, or `final` (the table contents at the end).
    pub shows: Vec<String>,
}

/// The isolation level and session settings that a script runs with.
#[derive(Clone, Debug, Default)]
pub struct SessionSettings {
    /// The isolation level of the sessions, or `None` for the server's default.
    pub isolation: Option<Isolation>,
    /// SQL to run at the start of each session.
    pub connect: Option<String>,
    /// The replacement for `begin`, or empty to send it unchanged.
    pub begin: String,
    /// Whether to strip `for update` from statements, because SQLite does not support it.
    pub has_no_for_update: bool,
    /// Whether the most recently blocked statement resumes first. SQLite's waiters poll, so their
    /// wake-up order is unspecified.
    pub latest_first: bool,
}

/// The outcome of one script run, as recorded in the matrix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The errors, formatted like `T2:1213`, or `-` if there were none.
    pub errors: String,
    /// The sessions that blocked, in order, or `-` if none did.
    pub blocked: String,
    /// The values of the observations in [`Anomaly::shows`], in order. `-` marks one that did not
    /// occur.
    pub shows: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    anomaly: Vec<Anomaly>,
}

/// Parses a TOML file of anomalies.
///
/// # Errors
/// Fails if the file is malformed.
pub fn parse(text: &str) -> Result<Vec<Anomaly>, String> {
    toml::from_str::<File>(text)
        .map(|file| file.anomaly)
        .map_err(|error| error.to_string())
}

/// The result of a script line, or `None` if it has not completed.
type LineResult = Option<Result<QueryResult, DbError>>;

struct SessionState {
    name: String,
    id: SessionId,
    /// The lines waiting to be sent.
    queue: VecDeque<usize>,
    /// The line in flight.
    in_flight: Option<usize>,
    failed: bool,
}

struct Runner<'a> {
    harness: &'a mut dyn Harness,
    level: &'a SessionSettings,
    lines: Vec<(usize, String)>,
    actors: Vec<SessionState>,
    results: Vec<LineResult>,
    /// For each line, whether it blocked.
    waited: Vec<bool>,
    blocked: Vec<String>,
    errors: Vec<String>,
}

/// Runs the script of an anomaly on a harness.
///
/// # Errors
/// Fails if the harness fails.
pub fn run(
    harness: &mut dyn Harness,
    anomaly: &Anomaly,
    level: &SessionSettings,
) -> Result<Observed, HarnessError> {
    harness.reset(std::slice::from_ref(&anomaly.setup))?;
    let mut names: Vec<&str> = Vec::new();
    let mut lines = Vec::new();
    for line in anomaly.script.lines() {
        let (name, sql) = line.split_once(": ").ok_or_else(|| {
            HarnessError::new(format!("{}: `{line}` has no session prefix", anomaly.name))
        })?;
        let actor = names.iter().position(|n| *n == name).unwrap_or_else(|| {
            names.push(name);
            names.len() - 1
        });
        lines.push((actor, level.adapt(sql)));
    }
    let mut actors = Vec::new();
    for name in &names {
        actors.push(SessionState {
            name: (*name).to_owned(),
            id: harness.connect(name, level.isolation)?,
            queue: VecDeque::new(),
            in_flight: None,
            failed: false,
        });
    }
    let mut run = Runner {
        harness,
        level,
        results: vec![None; lines.len()],
        waited: vec![false; lines.len()],
        lines,
        actors,
        blocked: Vec::new(),
        errors: Vec::new(),
    };
    run.prepare()?;
    for number in 0..run.lines.len() {
        let actor = run.lines[number].0;
        run.actors[actor].queue.push_back(number);
        run.advance()?;
    }
    run.observed(anomaly)
}

impl SessionSettings {
    /// Rewrites a script line for these settings.
    pub fn adapt(&self, sql: &str) -> String {
        match sql {
            "begin" if !self.begin.is_empty() => self.begin.clone(),
            _ if self.has_no_for_update => sql.replace(" for update", ""),
            _ => sql.to_owned(),
        }
    }
}

impl Runner<'_> {
    fn prepare(&mut self) -> Result<(), HarnessError> {
        let Some(script) = &self.level.connect else {
            return Ok(());
        };
        for actor in 0..self.actors.len() {
            let result = self.execute_now(actor, script)?;
            result.map_err(|error| HarnessError::new(format!("{script}: {error}")))?;
        }
        Ok(())
    }

    /// Executes a statement that is not expected to block.
    fn execute_now(
        &mut self,
        actor: usize,
        sql: &str,
    ) -> Result<Result<QueryResult, DbError>, HarnessError> {
        let id = self.actors[actor].id;
        self.harness.send(id, &statement(sql))?;
        let completions = self.harness.settle(None)?;
        let mut own_result = None;
        for completion in completions {
            if completion.session == id {
                own_result = exec(completion);
            } else {
                self.record_completion(completion)?;
            }
        }
        own_result.ok_or_else(|| HarnessError::new(format!("`{sql}` returned no result")))
    }

    /// Sends queued lines until every session is blocked or has nothing left to send.
    fn advance(&mut self) -> Result<(), HarnessError> {
        let free = |a: &SessionState| a.in_flight.is_none() && !a.queue.is_empty();
        while let Some(actor) = self.actors.iter().position(free) {
            match self.actors[actor].queue.pop_front() {
                Some(line) if self.actors[actor].failed => self.skip_line(actor, line)?,
                Some(line) => self.send(actor, line)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Skips a line of a failed session, except that `commit` becomes `rollback`.
    fn skip_line(&mut self, actor: usize, line: usize) -> Result<(), HarnessError> {
        if self.lines[line].1 == "commit" {
            // An error here only means that there is no transaction to roll back.
            let _ = self.execute_now(actor, "rollback")?;
        }
        Ok(())
    }

    fn send(&mut self, actor: usize, line: usize) -> Result<(), HarnessError> {
        let sql = self.lines[line].1.clone();
        // Choose which waiter resumes first, where the server leaves the order unspecified.
        let waiting = self
            .actors
            .iter()
            .filter_map(|a| Some((a.in_flight?, a.id)));
        let first = if self.level.latest_first {
            waiting.max().map(|(_, id)| id)
        } else {
            None
        };
        self.actors[actor].in_flight = Some(line);
        self.harness.send(self.actors[actor].id, &statement(&sql))?;
        for completion in self.harness.settle(first)? {
            self.record_completion(completion)?;
        }
        if self.actors[actor].in_flight.is_some() && !self.waited[line] {
            self.waited[line] = true;
            self.blocked.push(self.actors[actor].name.clone());
        }
        Ok(())
    }

    fn record_completion(&mut self, completion: Completion) -> Result<(), HarnessError> {
        let session = completion.session;
        let Some(actor) = self.actors.iter().position(|a| a.id == session) else {
            return Ok(());
        };
        let (Some(line), Some(result)) = (self.actors[actor].in_flight.take(), exec(completion))
        else {
            return Ok(());
        };
        if let Err(error) = &result {
            let name = &self.actors[actor].name;
            self.errors.push(format!("{name}:{}", error.code));
            self.actors[actor].failed = true;
        }
        self.results[line] = Some(result);
        Ok(())
    }

    fn observed(self, anomaly: &Anomaly) -> Result<Observed, HarnessError> {
        let mut shows = Vec::new();
        for observation in &anomaly.shows {
            shows.push(match observation.split_once(' ') {
                None if observation == "final" => {
                    let result = self.harness.query("select * from test order by id")?;
                    result.map_or_else(|e| format!("error {}", e.code), |result| rows(&result))
                }
                Some((name, "commits")) => self.commits(name).to_string(),
                Some((number, "count")) => match self.line(number) {
                    Some(Ok(result)) => format!("ok {}", result.affected),
                    Some(Err(error)) => format!("error {}", error.code),
                    None => "-".to_owned(),
                },
                _ => match self.line(observation) {
                    Some(Ok(result)) => rows(result),
                    _ => "-".to_owned(),
                },
            });
        }
        let join = |list: &[String]| {
            if list.is_empty() {
                "-".to_owned()
            } else {
                list.join(",")
            }
        };
        Ok(Observed {
            errors: join(&self.errors),
            blocked: join(&self.blocked),
            shows,
        })
    }

    fn line(&self, number: &str) -> Option<&Result<QueryResult, DbError>> {
        let number: usize = number.parse().ok()?;
        self.results.get(number.checked_sub(1)?)?.as_ref()
    }

    /// Returns `yes` if the session's last line, its `COMMIT`, succeeded, and `no` otherwise.
    fn commits(&self, name: &str) -> &'static str {
        let last = self
            .lines
            .iter()
            .rposition(|(actor, _)| self.actors[*actor].name == name);
        match last.and_then(|line| self.results[line].as_ref()) {
            Some(Ok(_)) => "yes",
            _ => "no",
        }
    }
}

fn statement(sql: &str) -> Statement {
    Statement::new(sql, Vec::new())
}

fn exec(completion: Completion) -> Option<Result<QueryResult, DbError>> {
    match completion.result {
        StatementResult::Exec(result) => Some(result),
        StatementResult::Batch(_) => None,
    }
}

fn rows(result: &QueryResult) -> String {
    let rows = result.rows.iter().map(|row| {
        let values: Vec<String> = row.iter().map(ToString::to_string).collect();
        format!("({})", values.join(", "))
    });
    format!("[{}]", rows.collect::<Vec<_>>().join(", "))
}

/// One entry of the matrix of observed outcomes.
#[derive(Clone, Debug)]
pub struct Cell {
    /// The engine: `MySQL`, `MariaDB` or `SQLite`.
    pub engine: String,
    /// The engine version.
    pub version: String,
    /// The isolation level and any additional settings.
    pub level: String,
    /// The name of the anomaly.
    pub anomaly: String,
    /// `allowed`, `prevented`, `prevented-by-blocking` or `prevented-by-error`.
    pub outcome: String,
    /// The recorded outcome. A `*` in [`Observed::shows`] matches anything.
    pub observed: Observed,
}

impl Cell {
    /// Parses a tab-separated matrix with a header line.
    ///
    /// # Errors
    /// Fails if a line does not have eight columns.
    pub fn parse(text: &str) -> Result<Vec<Cell>, String> {
        let mut cells = Vec::new();
        for (number, line) in text.lines().enumerate().skip(1) {
            let columns: Vec<&str> = line.split('\t').collect();
            let [
                engine,
                version,
                level,
                anomaly,
                outcome,
                errors,
                blocked,
                shows,
            ] = columns[..]
            else {
                return Err(format!("line {}: expected eight columns", number + 1));
            };
            cells.push(Cell {
                engine: engine.to_owned(),
                version: version.to_owned(),
                level: level.to_owned(),
                anomaly: anomaly.to_owned(),
                outcome: outcome.to_owned(),
                observed: Observed {
                    errors: errors.to_owned(),
                    blocked: blocked.to_owned(),
                    shows: shows.split("; ").map(str::to_owned).collect(),
                },
            });
        }
        Ok(cells)
    }

    /// Returns the session settings that the `level` column describes.
    ///
    /// # Errors
    /// Fails if the level is not recognized.
    pub fn settings(&self) -> Result<SessionSettings, String> {
        let unknown = || format!("unknown level `{}`", self.level);
        if let Some((_, begin)) = self.level.split_once('/') {
            return Ok(SessionSettings {
                begin: begin.to_lowercase(),
                has_no_for_update: true,
                connect: Some("pragma busy_timeout = 100".to_owned()),
                ..SessionSettings::default()
            });
        }
        let words: Vec<&str> = self.level.split(' ').collect();
        let name = words.get(..2).unwrap_or(&words).join(" ");
        let name = name.split(" +").next().unwrap_or_default().to_lowercase();
        let isolation = match name.split(" snapshot").next() {
            Some(name) => name.parse().map_err(|_| unknown())?,
            None => return Err(unknown()),
        };
        let snapshot = match &self.level {
            level if level.contains("=OFF") => Some("OFF"),
            level if level.contains("+snapshot_isolation") => Some("ON"),
            _ if self.engine == "MariaDB" => Some("OFF"),
            _ => None,
        };
        Ok(SessionSettings {
            isolation: Some(isolation),
            connect: snapshot.map(|s| format!("SET SESSION innodb_snapshot_isolation = {s}")),
            ..SessionSettings::default()
        })
    }

    /// Describes how `actual` differs from the recorded outcome, or returns `None` if they match.
    pub fn difference(&self, actual: &Observed) -> Option<String> {
        let expected = &self.observed;
        let shows = expected.shows.len() == actual.shows.len()
            && expected
                .shows
                .iter()
                .zip(&actual.shows)
                .all(|(expected, actual)| expected == "*" || expected == actual);
        if shows && expected.errors == actual.errors && expected.blocked == actual.blocked {
            return None;
        }
        Some(format!("expected {expected:?}, got {actual:?}"))
    }
}
