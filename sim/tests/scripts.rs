//! Golden scripts for the simulated servers, covering results, blocking and the order in which
//! sessions resume.
//!
//! A script consists of commands, `---` and the expected output, which comes from a real server.
//! `UPDATE_GOLDENFILES=1 cargo test -p rowlock-sim --test scripts` rewrites the output.
//!
//! | command | meaning |
//! | --- | --- |
//! | `a:> SQL` | session `a` (opened on first use) sends one statement |
//! | `a: [batch]> SQL; SQL` | session `a` sends several statements as one message |
//! | `a: [first.b]> SQL` | if several sessions can resume afterwards, `b` resumes first |
//! | `a: [victim.b]> SQL` | if a deadlock results, `b` is the victim |
//! | `connect a isolation="repeatable read"` | opens a session with a default isolation level |
//! | `clock ms=1200` | advances the server's clock |
//! | `kill a` | terminates session `a` |
//! | `granularity row` | makes later statements pause before row locks |
//! | `continue a` | continues session `a`, which is paused before a row lock |
//! | `waits` | prints the blocked sessions and their locks |
//! | `locks` | prints the canonical part of `pg_locks` |
//!
//! A notification received through `LISTEN` is printed under the command that delivered it:
//! `b notified: CHANNEL PAYLOAD from a`.
//!
//! A statement that blocks prints `waits for b`. Its result is printed under the command that
//! unblocks it. By default, the session that has waited longest resumes first and is the victim of
//! a deadlock.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{Command, Context, Runner};
use rowlock_engine::database::{Configure, Engine, Progress, Request, Response, ServerEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Outcome, QueryResult, TransactionStatus};
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

/// Runs every script under a directory.
fn run_directory<D: ScriptDatabase>(folder: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/scripts")
        .join(folder);
    let mut failed = Vec::new();
    let mut scripts = Vec::new();
    let mut folders = vec![root];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("the script directory is readable") {
            let path = entry.expect("the directory entry is readable").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                scripts.push(path);
            }
        }
    }
    scripts.sort();
    assert!(!scripts.is_empty(), "there are no scripts");
    for script in scripts {
        let run = std::panic::AssertUnwindSafe(|| {
            goldenscript::run(&mut Server::<D>::new(), &script).map_err(|e| e.to_string())
        });
        let outcome = std::panic::catch_unwind(run);
        match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) => failed.push(format!("{}: {error}", script.display())),
            Err(panic) => {
                let message = panic
                    .downcast_ref::<String>()
                    .cloned()
                    .or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
                failed.push(format!(
                    "{}: {}",
                    script.display(),
                    message.unwrap_or_default()
                ));
            }
        }
    }
    assert!(failed.is_empty(), "\n{}", failed.join("\n"));
}

#[test]
fn postgres() {
    run_directory::<Postgres>("postgres");
}

#[test]
fn sqlite() {
    run_directory::<Sqlite>("sqlite");
}

/// A database on which scripts can run.
trait ScriptDatabase: Engine {
    /// Whether the real server reports the blockers of a session.
    const REPORTS_BLOCKERS: bool = true;

    /// Creates an empty database.
    fn fresh() -> Self;

    /// Takes the notifications sent to a session, each as channel, payload and sender.
    fn notifications(&mut self, _session: SessionId) -> Vec<(String, String, SessionId)> {
        Vec::new()
    }
}

impl ScriptDatabase for Postgres {
    fn fresh() -> Postgres {
        let mut database = Postgres::default();
        database.enable_system_views();
        database.keep_notices();
        database
    }

    fn notifications(&mut self, session: SessionId) -> Vec<(String, String, SessionId)> {
        let messages = self.take_notifications(session).into_iter();
        messages
            .map(|m| (m.channel.to_string(), m.payload.to_string(), m.from))
            .collect()
    }
}

impl ScriptDatabase for Sqlite {
    const REPORTS_BLOCKERS: bool = false;

    fn fresh() -> Sqlite {
        Sqlite::default()
    }
}

/// A simulated server with named sessions.
struct Server<D> {
    database: D,
    sessions: BTreeMap<String, SessionId>,
    /// The blocked sessions, longest-waiting first.
    waiting: Vec<SessionId>,
}

impl<D: ScriptDatabase> Server<D> {
    fn new() -> Server<D> {
        Server {
            database: D::fresh(),
            sessions: BTreeMap::new(),
            waiting: Vec::new(),
        }
    }

    fn session(&mut self, name: &str) -> SessionId {
        if let Some(session) = self.sessions.get(name) {
            return *session;
        }
        let session = self.database.connect(None);
        self.sessions.insert(name.to_owned(), session);
        session
    }

    fn name(&self, session: SessionId) -> &str {
        self.sessions
            .iter()
            .find(|(_, s)| **s == session)
            .map_or("?", |(name, _)| name)
    }

    /// Describes the progress of a request.
    fn progress(&mut self, session: SessionId, progress: Progress) -> String {
        self.waiting.retain(|s| *s != session);
        match progress {
            Progress::Done(response) => describe(&response),
            Progress::Blocked => {
                self.waiting.push(session);
                self.describe_wait(session)
            }
            Progress::Paused => {
                let pauses = self.database.pauses();
                let pause = pauses.into_iter().find(|p| p.session == session);
                format!(
                    "pauses before {}",
                    pause.map_or(String::new(), |p| p.before)
                )
            }
        }
    }

    fn describe_wait(&self, session: SessionId) -> String {
        let waits = self.database.waits();
        let wait = waits.iter().find(|w| w.session == session);
        let Some(wait) = wait.filter(|_| D::REPORTS_BLOCKERS) else {
            return "waits".to_owned();
        };
        if wait.blockers.is_empty() {
            return format!("waits ({})", wait.object);
        }
        let blockers: Vec<&str> = wait.blockers.iter().map(|b| self.name(*b)).collect();
        format!("waits for {}", blockers.join(", "))
    }

    /// Performs all pending server events and describes them.
    fn settle(&mut self, first: Option<&str>, victim: Option<&str>) -> String {
        let mut out = String::new();
        loop {
            let mut pending = Vec::new();
            self.database.pending(&mut pending);
            let rank = |s: &SessionId| self.waiting.iter().position(|w| w == s);
            let is_named = |name: Option<&str>, s: SessionId| name == Some(self.name(s));
            // A paused session continues only on an explicit command.
            let open = |event: &ServerEvent| {
                matches!(event, ServerEvent::Continue(_) | ServerEvent::Route(..))
            };
            pending.retain(|event| !open(event));
            pending.sort_by_key(|event| match event {
                ServerEvent::Continue(_) | ServerEvent::Route(..) => {
                    unreachable!("filtered out above")
                }
                ServerEvent::Resume(s) => (0, !is_named(first, *s), rank(s)),
                ServerEvent::Expire(s) => (1, false, rank(s)),
                ServerEvent::Deadlock(s) => (2, !is_named(victim, *s), rank(s)),
            });
            let Some(event) = pending.first().copied() else {
                break;
            };
            let (ServerEvent::Resume(s)
            | ServerEvent::Continue(s)
            | ServerEvent::Route(s, _)
            | ServerEvent::Expire(s)
            | ServerEvent::Deadlock(s)) = event;
            let progress = self.database.apply_event(event);
            let waits = progress == Progress::Blocked;
            let idle = !self.waiting.contains(&s);
            let text = self.progress(s, progress);
            if waits || idle {
                // Print nothing if the session blocks again, possibly on another blocker; its next
                // line shows the outcome. A terminated idle session gets the error with its next
                // statement.
                continue;
            }
            for line in text.lines() {
                let _ = writeln!(out, "{} resumes: {line}", self.name(s));
            }
        }
        out + &self.describe_notifications()
    }

    /// Describes the delivered notifications, ordered by session.
    fn describe_notifications(&mut self) -> String {
        let mut sessions: Vec<SessionId> = self.sessions.values().copied().collect();
        sessions.sort_unstable();
        let mut out = String::new();
        for session in sessions {
            for (channel, payload, from) in self.database.notifications(session) {
                let _ = write!(out, "{} notified: {channel}", self.name(session));
                if !payload.is_empty() {
                    let _ = write!(out, " {payload}");
                }
                let _ = writeln!(out, " from {}", self.name(from));
            }
        }
        out
    }
}

impl<D: ScriptDatabase> Runner for Server<D> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let tagged = |key: &str| {
            let prefix = format!("{key}.");
            let mut tags = context.tags.iter();
            tags.find_map(|t| t.strip_prefix(&prefix))
        };
        let mut out = String::new();
        if let Some(prefix) = &context.prefix {
            let session = self.session(prefix);
            let request = if context.tags.contains("batch") {
                Request::Batch(command.name.as_str().into())
            } else {
                Request::Exec(self.database.prepare(&command.name), [].into())
            };
            let progress = self.database.submit(session, &request);
            writeln!(out, "{}", self.progress(session, progress))?;
        } else {
            let mut args = command.consume_args();
            match command.name.as_str() {
                "connect" => {
                    let name = args.next_pos().ok_or("missing session name")?.to_owned();
                    let isolation = args.take_key("isolation").map(str::parse).transpose()?;
                    let session = self.database.connect(isolation);
                    self.sessions.insert(name, session);
                }
                "clock" => {
                    let ms: i64 = args.take_key("ms").ok_or("ms=?")?.parse()?;
                    let now = self.database.now_micros();
                    self.database.set_now_micros(now + ms * 1_000);
                }
                "kill" => {
                    let name = args.next_pos().ok_or("missing session name")?.to_owned();
                    let session = self.session(&name);
                    self.database.terminate(session);
                    self.waiting.retain(|s| *s != session);
                }
                "granularity" => {
                    let granularity = args.next_pos().ok_or("which?")?.parse()?;
                    self.database.set_granularity(granularity)?;
                }
                "continue" => {
                    let name = args.next_pos().ok_or("missing session name")?.to_owned();
                    let session = self.session(&name);
                    let progress = self.database.apply_event(ServerEvent::Continue(session));
                    writeln!(out, "{}", self.progress(session, progress))?;
                }
                "waits" => {
                    for wait in self.database.waits() {
                        let name = self.name(wait.session);
                        writeln!(
                            out,
                            "{name} {} ({})",
                            self.describe_wait(wait.session),
                            wait.object
                        )?;
                    }
                }
                other => return Err(format!("unknown command {other}").into()),
            }
            args.reject_next()?;
        }
        out.push_str(&self.settle(tagged("first"), tagged("victim")));
        Ok(out)
    }

    /// Performs no check at the end of a script.
    fn end_script(&mut self) -> Result<(), Box<dyn Error>> {
        Ok(())
    }
}

fn describe(response: &Response) -> String {
    match response {
        Response::Exec(result) => describe_result(result),
        Response::Batch(Err(error)) => describe_result(&Err(error.clone())),
        Response::Batch(Ok(batch)) => {
            let mut lines: Vec<String> = batch
                .replies
                .iter()
                .map(|r| describe_result(&Ok(r.clone())))
                .collect();
            if let Some(error) = &batch.error {
                lines.push(describe_result(&Err(error.clone())));
            }
            lines.push(
                match batch.status {
                    TransactionStatus::Idle => "(idle)",
                    TransactionStatus::InTransaction => "(in transaction)",
                    TransactionStatus::Failed => "(failed transaction)",
                }
                .to_owned(),
            );
            lines.join("\n")
        }
    }
}

fn describe_result(result: &Result<QueryResult, DbError>) -> String {
    let mut lines = Vec::new();
    match result {
        Ok(reply) => {
            for notice in reply.notices.iter() {
                lines.push(format!("{}: {}", notice.severity, notice.message));
            }
            let outcome = Outcome::from_result(result).to_string();
            lines.push(if outcome == "ok" {
                reply.tag.to_string()
            } else {
                outcome
            });
        }
        Err(error) => {
            let mut line = format!("error {}: {}", error.code, error.message);
            // Omit the `DETAIL` of a deadlock, which contains process and transaction IDs.
            if let Some(detail) = &error.detail
                && &*error.code != "40P01"
            {
                let _ = write!(line, " ({detail})");
            }
            if let Some(position) = error.position.filter(|_| &*error.code == "unsupported") {
                let _ = write!(line, " at {position}");
            }
            lines.push(line);
        }
    }
    lines.join("\n")
}
