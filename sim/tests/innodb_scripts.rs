//! Golden scripts for simulated MySQL and MariaDB, covering results, blocking and locks.
//!
//! A script consists of commands, `---` and the expected output, which comes from a real server.
//! `UPDATE_GOLDENFILES=1 cargo test -p rowlock-sim --test innodb_scripts` rewrites the output.
//!
//! | command | meaning |
//! | --- | --- |
//! | `a:> SQL` | session `a` (opened on first use) sends one statement |
//! | `level "read committed"` | sets the isolation level of sessions opened later |
//! | `clock ms=1200` | advances the server's clock |
//! | `granularity row` | makes later statements pause before record locks |
//! | `continue a` | continues session `a`, which is paused before a record lock |
//! | `kill a` | terminates session `a` |
//! | `found-rows` | makes sessions opened later count matched rows |
//! | `locks` | prints all explicit locks in MySQL's notation |

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{Command, Context, Runner};
use rowlock_engine::database::{Configure, Database};
use rowlock_model::schedule::SessionId;

use crate::innodb::{Outcome, Server, Target, response_text};

struct ScriptRunner(Server);

impl ScriptRunner {
    fn outcome(&self, session: SessionId, outcome: Outcome) -> String {
        match outcome {
            Outcome::Done(result) => response_text(&self.0, session, &result) + "\n",
            Outcome::Blocked => {
                let blockers = self.0.db.reported_blockers(session);
                let names: Vec<String> = blockers.iter().map(|s| self.0.name(*s)).collect();
                format!("waits for {}\n", names.join(", "))
            }
            Outcome::Paused(before) => format!("pauses before {before}\n"),
        }
    }

    fn settle(&mut self, output: &mut String) {
        for (session, result) in self.0.settle() {
            let text = response_text(&self.0, session, &result);
            let _ = writeln!(output, "{} goes on: {text}", self.0.name(session));
        }
        for (session, before) in std::mem::take(&mut self.0.paused) {
            let _ = writeln!(output, "{} pauses before {before}", self.0.name(session));
        }
    }
}

impl Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        if let Some(name) = &context.prefix {
            let session = self.0.session(name);
            let outcome = self.0.send(session, &command.name);
            output = self.outcome(session, outcome);
            self.settle(&mut output);
            return Ok(output);
        }
        let mut args = command.consume_args();
        match &*command.name {
            "level" => {
                let level = args.next_pos().ok_or("missing isolation level")?;
                self.0.level = level.parse()?;
            }
            "clock" => {
                let ms: i64 = args.take_key("ms").ok_or("ms=?")?.parse()?;
                let now = self.0.db.now_micros();
                self.0.db.set_now_micros(now + ms * 1_000);
                self.settle(&mut output);
            }
            "granularity" => {
                let granularity = args.next_pos().ok_or("which?")?.parse()?;
                self.0.db.set_granularity(granularity)?;
            }
            "continue" => {
                let name = args.next_pos().ok_or("missing session name")?.to_owned();
                let session = self.0.session(&name);
                if !self.0.db.pauses().iter().any(|p| p.session == session) {
                    return Err(format!("{name} is not paused").into());
                }
                let outcome = self.0.proceed(session);
                output = self.outcome(session, outcome);
                self.settle(&mut output);
            }
            "kill" => {
                let name = args.next_pos().ok_or("missing session name")?.to_owned();
                let session = self.0.session(&name);
                self.0.db.terminate(session);
                self.settle(&mut output);
            }
            "found-rows" => self.0.db.set_found_rows(true),
            "locks" => output = self.0.locks(None).replace(" | ", "\n"),
            other => return Err(format!("unknown command {other}").into()),
        }
        args.reject_next()?;
        Ok(output)
    }
}

fn run_directory(folder: &str, target: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/scripts")
        .join(folder);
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
        let mut server = ScriptRunner(Server::new(&Target::parse(target)));
        if let Err(error) = goldenscript::run(&mut server, &script) {
            panic!("{}: {error}", script.display());
        }
    }
}

#[test]
fn mysql() {
    run_directory("mysql", "mysql-9.7@rr");
}

#[test]
fn mariadb() {
    run_directory("mariadb", "mariadb-10.11@rr");
}
