//! Shared support for the InnoDB engine tests: a server with named sessions, and text formatting of
//! results.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use rowlock_engine::database::{Database, Progress, Request, Response, ServerEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, MySqlVersion, QueryResult, Value};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;

/// The server and isolation level on which an outcome was observed, such as `mysql-9.7@rr` or
/// `mariadb-10.11@rc+si`.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) flavor: Flavor,
    pub(crate) level: Isolation,
}

impl Target {
    pub(crate) fn parse(name: &str) -> Target {
        let (server, level) = name.split_once('@').expect("server@level");
        let (level, snapshot) = match level.split_once(['+', '-']) {
            Some((level, _)) => (
                level,
                Some(level.len() < name.len() && name.contains("+si")),
            ),
            None => (level, None),
        };
        let flavor = match server {
            "mysql-8.0" => Flavor::mysql(MySqlVersion::V8_0),
            "mysql-8.4" => Flavor::mysql(MySqlVersion::V8_4),
            "mysql-9.7" => Flavor::MYSQL,
            "mariadb-10.11" => Flavor::MARIADB_10_11,
            "mariadb-11.8" => Flavor::MARIADB_11_8,
            other => panic!("no such server: {other}"),
        };
        let flavor = match snapshot {
            Some(on) => flavor.with_snapshot_isolation(on),
            None => flavor,
        };
        let level = match level {
            "ru" => Isolation::ReadUncommitted,
            "rc" => Isolation::ReadCommitted,
            "rr" => Isolation::RepeatableRead,
            "ser" => Isolation::Serializable,
            other => panic!("no such level: {other}"),
        };
        Target { flavor, level }
    }
}

/// The outcome of a statement.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    /// The statement completed.
    Done(Result<QueryResult, DbError>),
    /// The statement is blocked.
    Blocked,
}

/// A simulated server with named sessions.
pub(crate) struct Server {
    pub(crate) db: MySql,
    pub(crate) level: Isolation,
    pub(crate) sessions: BTreeMap<String, SessionId>,
    pub(crate) inits: Vec<String>,
    /// The blocked sessions, in the order in which they started waiting.
    pub(crate) waiting: Vec<SessionId>,
    /// The index of the session to resume first, for each point at which several can resume.
    pub(crate) picks: Vec<usize>,
    /// The number of alternatives at each such point.
    pub(crate) choices: Vec<usize>,
}

impl Server {
    pub(crate) fn new(target: &Target) -> Server {
        Server {
            db: MySql::with_database(target.flavor, "lab"),
            level: target.level,
            sessions: BTreeMap::new(),
            inits: Vec::new(),
            waiting: Vec::new(),
            picks: Vec::new(),
            choices: Vec::new(),
        }
    }

    pub(crate) fn setup(&mut self, statements: &[String]) {
        let session = self.db.connect(None);
        for sql in statements {
            match self.send(session, sql) {
                Outcome::Done(Ok(_)) => {}
                other => panic!("setup {sql}: {other:?}"),
            }
        }
    }

    pub(crate) fn session(&mut self, name: &str) -> SessionId {
        if let Some(session) = self.sessions.get(name) {
            return *session;
        }
        let session = self.db.connect(Some(self.level));
        self.sessions.insert(name.to_owned(), session);
        for sql in self.inits.clone() {
            self.send(session, &sql);
        }
        session
    }

    pub(crate) fn name(&self, session: SessionId) -> String {
        let found = self.sessions.iter().find(|(_, s)| **s == session);
        found.map_or_else(
            || format!("session {}", session.0),
            |(name, _)| name.clone(),
        )
    }

    pub(crate) fn send(&mut self, session: SessionId, sql: &str) -> Outcome {
        // A `CALL` may return several results, which requires a batch request.
        let request = if sql
            .get(..5)
            .is_some_and(|s| s.eq_ignore_ascii_case("call "))
        {
            Request::Batch(sql.into())
        } else {
            Request::Exec(self.db.prepare(sql), [].into())
        };
        let progress = self.db.submit(session, &request);
        self.handle_progress(session, progress)
    }

    fn handle_progress(&mut self, session: SessionId, progress: Progress) -> Outcome {
        match progress {
            Progress::Paused => unreachable!("these tests do not preempt statements"),
            Progress::Blocked => {
                if !self.waiting.contains(&session) {
                    self.waiting.push(session);
                }
                Outcome::Blocked
            }
            Progress::Done(Response::Exec(result)) => {
                self.waiting.retain(|s| *s != session);
                Outcome::Done(result)
            }
            Progress::Done(Response::Batch(result)) => {
                self.waiting.retain(|s| *s != session);
                Outcome::Done(result.and_then(|mut batch| match batch.error {
                    Some(error) => Err(error),
                    None => Ok(batch.replies.pop().unwrap_or_default()),
                }))
            }
        }
    }

    /// Resumes sessions until none can resume. Returns the results in order of completion.
    pub(crate) fn settle(&mut self) -> Vec<(SessionId, Result<QueryResult, DbError>)> {
        let mut completed = Vec::new();
        loop {
            let mut pending = Vec::new();
            self.db.pending(&mut pending);
            let position = |event: &ServerEvent| {
                let (ServerEvent::Resume(s)
                | ServerEvent::Continue(s)
                | ServerEvent::Route(s, _)
                | ServerEvent::Expire(s)
                | ServerEvent::Deadlock(s)) = event;
                self.waiting.iter().position(|w| w == s)
            };
            pending.sort_by_key(position);
            if pending.is_empty() {
                return completed;
            }
            let at = if pending.len() > 1 {
                let at = self.picks.get(self.choices.len()).copied().unwrap_or(0);
                self.choices.push(pending.len());
                at.min(pending.len() - 1)
            } else {
                0
            };
            let (ServerEvent::Resume(s)
            | ServerEvent::Continue(s)
            | ServerEvent::Route(s, _)
            | ServerEvent::Expire(s)
            | ServerEvent::Deadlock(s)) = pending[at];
            let progress = self.db.apply_event(pending[at]);
            match self.handle_progress(s, progress) {
                Outcome::Done(result) => completed.push((s, result)),
                Outcome::Blocked => {}
            }
        }
    }

    /// Lists the explicit locks, sorted as text: those of one session, or those of all sessions
    /// prefixed with their names.
    pub(crate) fn locks(&self, of: Option<&str>) -> String {
        let marks = self.db.flavor().shows_delete_marks();
        let mut lines = Vec::new();
        for (name, session) in &self.sessions {
            if of.is_some_and(|of| of != name) {
                continue;
            }
            for lock in self.db.locks(*session) {
                let line = lock.notation(marks);
                lines.push(match of {
                    Some(_) => line,
                    None => format!("{name}:{line}"),
                });
            }
        }
        lines.sort();
        lines.join(" | ")
    }
}

fn value_text(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Text(s) => format!("\"{s}\""),
        Value::Int(i) => i.to_string(),
        Value::Decimal(d) => d.to_string(),
        Value::Float(x) => x.to_string(),
        other => format!("{other:?}"),
    }
}

/// Formats rows in the notation of the golden files.
pub(crate) fn rows_text(result: &QueryResult) -> String {
    let row = |row: &rowlock_model::Row| {
        let values: Vec<String> = row.iter().map(value_text).collect();
        format!("[{}]", values.join(", "))
    };
    let rows: Vec<String> = result.rows.iter().map(row).collect();
    format!("[{}]", rows.join(", "))
}

/// Formats a result in the notation of the golden files.
pub(crate) fn result_text(result: &Result<QueryResult, DbError>, id: i64) -> String {
    match result {
        Err(error) => format!("ERROR {} {}", error.code, error.message),
        Ok(query_result) if !query_result.columns.is_empty() => {
            format!("rows {}", rows_text(query_result))
        }
        Ok(query_result) => {
            let mut text = format!("ok {}", query_result.affected);
            if id != 0 {
                let _ = write!(text, " last_id={id}");
            }
            if !query_result.notices.is_empty() {
                let _ = write!(text, " warn={}", query_result.notices.len());
            }
            text
        }
    }
}

/// A known difference from the server and its reason, as listed in `innodb/*-differs.txt`.
struct KnownDifference {
    reason: String,
    name: String,
    difference: String,
}

/// Parses a list of known differences: `because REASON`, followed by `--- NAME` entries with the
/// exact difference indented.
fn parse_known_differences(text: &str) -> Vec<KnownDifference> {
    let mut all: Vec<KnownDifference> = Vec::new();
    let mut reason = "";
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(message) = line.strip_prefix("because ") {
            reason = message;
        } else if let Some(name) = line.strip_prefix("--- ") {
            all.push(KnownDifference {
                reason: reason.to_owned(),
                name: name.to_owned(),
                difference: String::new(),
            });
        } else if let Some(last) = all.last_mut().filter(|_| !line.is_empty()) {
            last.difference += line;
            last.difference.push('\n');
        }
    }
    all
}

/// Prints the failures and panics unless they match the list `innodb/LIST` exactly. With
/// `UPDATE_GOLDENFILES=1` the list is rewritten. New entries have no reason, and the test fails
/// until one is added. Without a list, as in a filtered run, every difference is a failure.
pub(crate) fn report(kind: &str, total: usize, failed: &[(String, String)], list: Option<&str>) {
    let known = list.map_or(Vec::new(), |list| known_differences(list, failed));
    let is_listed = |(name, difference): &&(String, String)| {
        let mut same = known.iter().filter(|entry| entry.name == *name);
        same.any(|entry| entry.difference == *difference && !entry.reason.starts_with('?'))
    };
    let unexpected: Vec<&(String, String)> =
        failed.iter().filter(|failed| !is_listed(failed)).collect();
    for (name, difference) in &unexpected {
        eprintln!("--- {name}\n{difference}");
    }
    let fixed: Vec<&str> = known
        .iter()
        .map(|entry| entry.name.as_str())
        .filter(|name| !failed.iter().any(|(failed, _)| failed == name))
        .collect();
    eprintln!(
        "{kind}: {} of {total} equal, {} listed",
        total - failed.len(),
        failed.len() - unexpected.len()
    );
    assert!(
        fixed.is_empty(),
        "listed as different, but now equal: {fixed:?}"
    );
    assert!(
        unexpected.is_empty(),
        "{} of {total} {kind} differ from the server in a way that is not listed",
        unexpected.len()
    );
}

fn known_differences(list: &str, failed: &[(String, String)]) -> Vec<KnownDifference> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/innodb")
        .join(list);
    let text = std::fs::read_to_string(&path).expect("the list can be read");
    let known = parse_known_differences(&text);
    if std::env::var_os("UPDATE_GOLDENFILES").is_none() {
        return known;
    }
    let rewritten = rewrite(&text, &known, failed);
    std::fs::write(&path, &rewritten).expect("the list is written");
    parse_known_differences(&rewritten)
}

fn rewrite(text: &str, known: &[KnownDifference], failed: &[(String, String)]) -> String {
    let mut by_reason: BTreeMap<&str, Vec<&(String, String)>> = BTreeMap::new();
    for row in failed {
        let entry = known.iter().find(|entry| entry.name == row.0);
        let reason = entry.map_or("?", |entry| entry.reason.as_str());
        by_reason.entry(reason).or_default().push(row);
    }
    let mut out: String = text
        .lines()
        .take_while(|line| line.starts_with('#'))
        .map(|line| format!("{line}\n"))
        .collect();
    for (reason, rows) in by_reason {
        let _ = writeln!(out, "\nbecause {reason}");
        for (name, difference) in rows {
            let _ = write!(out, "--- {name}\n{difference}");
        }
    }
    out
}
