//! Golden script files and their commands.
//!
//! A script consists of blocks of commands, `---` and the expected output, which comes from a real
//! server.
//!
//! | command | meaning |
//! | --- | --- |
//! | `a:> SQL` | session `a` (opened on first use) sends one statement |
//! | `a: [batch]> SQL; SQL` | session `a` sends several statements as one message |
//! | `a: [first.b]> SQL` | if several sessions can resume afterwards, `b` resumes first |
//! | `a: [victim.b]> SQL` | if a deadlock results, `b` is the victim (PostgreSQL) |
//! | `a: [random]> SQL` | the result is random, so a real server need only succeed or fail alike |
//! | `level "read committed"` | sets the isolation level of sessions opened later |
//! | `found-rows` | makes sessions opened later count matched rows (MySQL, MariaDB) |
//! | `clock ms=1200` | advances the server's clock |
//! | `kill a` | terminates session `a` |
//! | `granularity row` | makes later statements pause before row locks |
//! | `continue a` | continues session `a`, which is paused before a row lock |
//! | `waits` | prints the blocked sessions and their locks |
//! | `locks` | prints all explicit locks in MySQL's notation (MySQL, MariaDB) |
//!
//! A statement that blocks prints `waits for b`. Its result is printed under the command that
//! unblocks it. By default, the session that has waited longest resumes first and is the victim of
//! a deadlock. A notification received through `LISTEN` is printed under the command that delivered
//! it: `b notified: CHANNEL PAYLOAD from a`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use goldenscript::{Command, Context};
use rowlock_embedded::{Dialect, Granularity, Isolation, ServerVersion};
use rowlock_model::schedule::Statement;

use crate::Result;

/// The current database of the MySQL and MariaDB scripts, which appears in error messages.
pub(crate) const MYSQL_DATABASE: &str = "lab";

/// A script file.
#[derive(Clone)]
pub(crate) struct Script {
    pub(crate) dialect: Dialect,
    /// A version to run on, instead of the one that the script was recorded on.
    pub(crate) other: Option<ServerVersion>,
    /// The path relative to the directory of the dialect, such as `locks/deadlock`.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl Script {
    /// Reads all scripts of a dialect, sorted by name.
    pub(crate) fn load_all(dialect: Dialect) -> Result<Vec<Script>> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../sim/tests/scripts")
            .join(dialect.name());
        let mut scripts = Vec::new();
        let mut directories = vec![root.clone()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(&directory)? {
                let path = entry?.path();
                if path.is_dir() {
                    directories.push(path);
                    continue;
                }
                scripts.push(Script {
                    dialect,
                    other: None,
                    name: path.strip_prefix(&root)?.display().to_string(),
                    text: std::fs::read_to_string(&path)?,
                    path,
                });
            }
        }
        if scripts.is_empty() {
            return Err(format!("there are no scripts in {}", root.display()).into());
        }
        scripts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(scripts)
    }
}

/// Returns whether a dialect is MySQL or MariaDB.
pub(crate) fn is_innodb(dialect: Dialect) -> bool {
    matches!(dialect, Dialect::MySql | Dialect::MariaDb)
}

/// A parsed command.
pub(crate) struct Step {
    /// The command without its arguments and tags, for reports.
    pub(crate) text: String,
    pub(crate) action: Action,
    /// The session that resumes first if several can.
    pub(crate) first: Option<String>,
    /// The victim, if a deadlock results.
    pub(crate) victim: Option<String>,
    /// Whether the result depends on random numbers.
    pub(crate) is_random: bool,
}

/// The effect of a command. Sessions are identified by name.
pub(crate) enum Action {
    Send(String, Statement),
    Level(Isolation),
    FoundRows,
    Clock(Duration),
    Kill(String),
    Granularity(Granularity),
    Continue(String),
    Waits,
    Locks,
}

impl Step {
    pub(crate) fn parse(dialect: Dialect, command: &Command, context: &Context) -> Result<Step> {
        let tag = |prefix: &str| {
            let mut tags = context.tags.iter();
            tags.find_map(|tag| Some(tag.strip_prefix(prefix)?.to_owned()))
        };
        let (text, action) = match &context.prefix {
            Some(session) => {
                let sql = command.name.as_str();
                // A `CALL` may return several results, which requires a batch.
                let is_call = sql
                    .get(..5)
                    .is_some_and(|s| s.eq_ignore_ascii_case("call "));
                let statement = Statement {
                    batch: context.tags.contains("batch") || (is_call && is_innodb(dialect)),
                    ..Statement::new(sql, Vec::new())
                };
                let action = Action::Send(session.clone(), statement);
                (format!("{session}:> {sql}"), action)
            }
            None => (command.name.clone(), Action::parse(command)?),
        };
        Ok(Step {
            text,
            action,
            first: tag("first."),
            victim: tag("victim."),
            is_random: context.tags.contains("random"),
        })
    }
}

impl Action {
    fn parse(command: &Command) -> Result<Action> {
        let mut args = command.consume_args();
        let mut argument = || args.next_pos().map(str::to_owned).ok_or("missing argument");
        let action = match command.name.as_str() {
            "level" => Action::Level(argument()?.parse()?),
            "found-rows" => Action::FoundRows,
            "kill" => Action::Kill(argument()?),
            "granularity" => Action::Granularity(argument()?.parse()?),
            "continue" => Action::Continue(argument()?),
            "waits" => Action::Waits,
            "locks" => Action::Locks,
            "clock" => {
                let millis = args.take_key("ms").ok_or("missing argument `ms`")?;
                Action::Clock(Duration::from_millis(millis.parse()?))
            }
            other => return Err(format!("unknown command {other}").into()),
        };
        args.reject_next()?;
        Ok(action)
    }
}
