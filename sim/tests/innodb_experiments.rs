//! Runs multi-session scripts and compares them step by step with transcripts from the real servers
//! (`innodb/experiments.txt`): results, blockers, resumptions and lock lists.

use std::collections::BTreeMap;

use rowlock_engine::database::{Database, Plans};
use rowlock_model::plan::PlanChoice;
use rowlock_mysql::session::state::WaitReason;

use crate::innodb::{Outcome, Server, Target, report, result_text};

#[derive(Default)]
struct Experiment {
    name: String,
    setup: Vec<String>,
    init: Vec<String>,
    script: Vec<String>,
    outcomes: Vec<(Vec<String>, Vec<String>)>,
}

fn parse(text: &str) -> Vec<Experiment> {
    let mut all: Vec<Experiment> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix("== ") {
            all.push(Experiment {
                name: name.to_owned(),
                ..Experiment::default()
            });
            continue;
        }
        let Some(last) = all.last_mut() else { continue };
        if let Some(event) = line.strip_prefix("  ") {
            if let Some((_, events)) = last.outcomes.last_mut() {
                events.push(event.to_owned());
            }
        } else if let Some((word, rest)) = line.split_once(' ') {
            let rest = rest.to_owned();
            match word {
                "setup" => last.setup.push(rest),
                "init" => last.init.push(rest),
                "script" => last.script.push(rest),
                _ => {
                    let targets = rest.split(' ').map(str::to_owned).collect();
                    last.outcomes.push((targets, Vec::new()));
                }
            }
        }
    }
    all
}

/// Masks the hidden row IDs of tables without a primary key, which differ between servers.
fn mask_row_ids(locks: &str) -> String {
    let mask = |field: &str| {
        let digits = field.strip_prefix("0x").unwrap_or(field);
        let is_number = digits.len() == 12 && digits.chars().all(|c| c.is_ascii_hexdigit());
        if is_number { "row number" } else { field }.to_owned()
    };
    let lock = |lock: &str| match lock.split_once('{') {
        Some((before, rest)) => {
            let (data, after) = rest.rsplit_once('}').unwrap_or((rest, ""));
            let fields: Vec<String> = data.split(", ").map(mask).collect();
            format!("{before}{{{}}}{after}", fields.join(", "))
        }
        None => lock.to_owned(),
    };
    let mut parts: Vec<String> = locks.split(" | ").map(lock).collect();
    parts.sort_unstable();
    parts.join(" | ")
}

struct ScriptRunner {
    server: Server,
    events: Vec<String>,
    /// The last result of each session.
    last: BTreeMap<String, String>,
}

impl ScriptRunner {
    /// Resumes sessions and lists their results sorted by name, as in the transcripts.
    fn settle(&mut self, command: &str) {
        let mut events = Vec::new();
        for (session, result) in self.server.settle() {
            let text = result_text(&result, self.server.db.reported_id(session));
            let name = self.server.name(session);
            events.push(format!("{name} {command} {text}"));
            self.last.insert(name, text);
        }
        events.sort();
        if !command.is_empty() {
            self.events.extend(events);
        }
    }

    fn blocked(&self, name: &str) -> String {
        let session = self.server.sessions[name];
        match self.server.db.wait_reason(session) {
            Some(WaitReason::Row) => {
                let blockers = self.server.db.reported_blockers(session);
                let mut names: Vec<String> =
                    blockers.iter().map(|s| self.server.name(*s)).collect();
                names.sort();
                format!("row {}", names.join(","))
            }
            Some(WaitReason::Metadata) if self.server.db.flavor().is_mariadb() => {
                "Waiting for table metadata lock".to_owned()
            }
            Some(WaitReason::Metadata) => "TABLE".to_owned(),
            Some(WaitReason::UserLock) if self.server.db.flavor().is_mariadb() => {
                "User lock".to_owned()
            }
            Some(WaitReason::UserLock) => "USER LEVEL LOCK".to_owned(),
            other => format!("{other:?}"),
        }
    }

    fn waits(&self) -> String {
        let mut waits = Vec::new();
        for name in self.server.sessions.keys() {
            let session = self.server.sessions[name];
            if !self.server.db.is_busy(session) {
                continue;
            }
            let blockers = self.server.db.reported_blockers(session);
            let mut names: Vec<String> = blockers.iter().map(|s| self.server.name(*s)).collect();
            names.sort();
            waits.push(format!("{name} row {}", names.join(",")));
        }
        waits.join("; ")
    }

    fn step(&mut self, line: &str) {
        let (actor, argument) = line.split_once(':').expect("session: statement");
        let argument = argument.trim();
        match actor {
            "LOCKS" => {
                let of = (!argument.is_empty()).then_some(argument);
                let locks = mask_row_ids(&self.server.locks(of));
                self.events
                    .push(format!("locks {locks}").trim_end().to_owned());
            }
            "WAITS" => {
                let waits = self.waits();
                self.events.push(format!("waits {waits}"));
            }
            "SLEEP" => {
                let seconds: f64 = argument.parse().expect("seconds");
                let now = self.server.db.now_micros();
                self.server.db.set_now_micros(now + (seconds * 1e6) as i64);
                self.settle("");
            }
            "WAITDONE" => {
                let text = self.last.get(argument).cloned().unwrap_or_default();
                self.events.push(format!("{argument} done {text}"));
            }
            "CLOSE" => {
                let session = self.server.sessions[argument];
                self.server.db.terminate(session);
                self.events.push(format!("{argument} disconnects"));
                self.settle("");
            }
            "KILL" => {
                let (query, name) = match argument.strip_prefix('Q') {
                    Some(name) => ("query ", name),
                    None => ("", argument),
                };
                let admin = self.server.session("ADM");
                // Connection IDs are assigned in connection order.
                let id_outcome = self.server.send(admin, "select connection_id()");
                let Outcome::Done(Ok(query_result)) = id_outcome else {
                    panic!("cannot get the connection ID: {id_outcome:?}")
                };
                let first = query_result.rows[0][0]
                    .as_int()
                    .expect("the connection ID is an integer")
                    - i64::from(admin.0);
                let id = first + i64::from(self.server.sessions[name].0);
                self.server.send(admin, &format!("kill {query}{id}"));
                self.events.push(format!("KILL {argument}"));
                self.settle("last");
            }
            "ADM" => {
                let admin = self.server.session("ADM");
                if let Outcome::Done(Ok(query_result)) = self.server.send(admin, argument) {
                    self.events
                        .push(format!("ADM {}", crate::innodb::rows_text(&query_result)));
                }
            }
            name => {
                let session = self.server.session(name);
                if self.server.db.is_busy(session) {
                    self.events.push(format!("{name} skipped"));
                    return;
                }
                match self.server.send(session, argument) {
                    Outcome::Done(result) => {
                        let text = result_text(&result, self.server.db.reported_id(session));
                        self.events.push(format!("{name} {text}"));
                        self.last.insert(name.to_owned(), text);
                        self.settle("goes on");
                    }
                    Outcome::Blocked => {
                        let before = self.events.len();
                        self.settle("goes on");
                        // Transcripts list a deadlock victim after the wait that caused the
                        // deadlock.
                        let later = self.events.split_off(before);
                        if self.server.db.is_busy(session) {
                            let blocked = self.blocked(name);
                            self.events.push(format!("{name} BLOCKS {blocked}"));
                        }
                        self.events.extend(later);
                    }
                }
            }
        }
    }
}

/// Runs a script. `picks` selects the session that resumes first whenever several can.
fn run(
    experiment: &Experiment,
    target: &Target,
    plans: &[PlanChoice],
    picks: &[usize],
) -> (Vec<String>, Vec<usize>) {
    let mut server = Server::new(target);
    let setup: Vec<String> = experiment
        .setup
        .iter()
        .filter(|sql| !sql.starts_with("drop table"))
        .cloned()
        .collect();
    server.setup(&setup);
    if !plans.is_empty() {
        server.db.use_plans(plans);
    }
    server.inits.clone_from(&experiment.init);
    server.picks = picks.to_vec();
    let mut run = ScriptRunner {
        server,
        events: Vec::new(),
        last: BTreeMap::new(),
    };
    for line in &experiment.script {
        run.step(line);
    }
    (run.events, run.server.choices)
}

/// Returns whether a `last` line only repeats a result that the session has already reported.
fn is_repeated(event: &str, before: &[String]) -> bool {
    let mut words = event.splitn(3, ' ');
    let (Some(name), Some("last"), Some(rest)) = (words.next(), words.next(), words.next()) else {
        return false;
    };
    let earlier = before
        .iter()
        .rev()
        .find(|e| e.starts_with(&format!("{name} ")) && !e.contains(" BLOCKS"));
    let blocked = before
        .iter()
        .rev()
        .find(|e| e.starts_with(&format!("{name} ")));
    blocked.is_some_and(|e| !e.contains(" BLOCKS"))
        && earlier.is_some_and(|e| e.ends_with(rest) || e.ends_with(&format!(" {rest}")))
}

fn expected(events: &[String]) -> Vec<String> {
    let mut retained: Vec<String> = Vec::new();
    for event in events {
        // Durations are not compared.
        let event = event.split(" after ~").next().unwrap_or(event).to_owned();
        if is_repeated(&event, &retained) {
            continue;
        }
        // Remove the client's own wording for a lost connection, and mask connection IDs.
        let event = match event
            .split_once(" (SSL")
            .or_else(|| event.split_once(" (Broken"))
        {
            Some((text, _)) => text.to_owned(),
            None => event,
        };
        retained.push(mask_threads(&event));
    }
    retained
}

fn mask_threads(event: &str) -> String {
    let Some(rows) = event.strip_prefix("ADM [[") else {
        return event.to_owned();
    };
    let rows = rows.split("], [").map(|row| match row.split_once(", ") {
        Some((_, rest)) => format!("thread, {rest}"),
        None => row.to_owned(),
    });
    format!("ADM [[{}", rows.collect::<Vec<_>>().join("], ["))
}

/// The length at which messages were truncated in the transcripts.
const MESSAGE_MAX: usize = 160;

fn is_equal_event(found: &str, expected: &str) -> bool {
    found == expected || (expected.len() >= MESSAGE_MAX && found.starts_with(expected))
}

fn is_equal(found: &[String], expected: &[String]) -> bool {
    let mut pairs = found.iter().zip(expected);
    found.len() == expected.len() && pairs.all(|(found, expected)| is_equal_event(found, expected))
}

/// Compares a transcript with the simulator. The server's purge may have been immediate or delayed.
fn compare(experiment: &Experiment, target: &Target, events: &[String]) -> Result<(), String> {
    compare_with(experiment, target, &[], events).or_else(|difference| {
        compare_with(experiment, target, &[PlanChoice::DelayedPurge], events)
            .map_err(|_| difference)
    })
}

fn compare_with(
    experiment: &Experiment,
    target: &Target,
    plans: &[PlanChoice],
    events: &[String],
) -> Result<(), String> {
    let expected = expected(events);
    let mut picks: Vec<usize> = Vec::new();
    let mut first = None;
    // Where the resumption order is nondeterministic, at least one order must match the transcript.
    for _ in 0..64 {
        let (found, choices) = run(experiment, target, plans, &picks);
        let found: Vec<String> = found.iter().map(|event| mask_threads(event)).collect();
        if is_equal(&found, &expected) {
            return Ok(());
        }
        first.get_or_insert(found);
        picks.resize(choices.len(), 0);
        let next = (0..choices.len())
            .rev()
            .find(|at| picks[*at] + 1 < choices[*at]);
        let Some(at) = next else { break };
        picks[at] += 1;
        picks.truncate(at + 1);
    }
    let found = first.unwrap_or_default();
    let at = found
        .iter()
        .zip(&expected)
        .take_while(|(a, b)| is_equal_event(a, b))
        .count();
    let line = |events: &[String]| events.get(at).cloned().unwrap_or_default();
    let before = expected[..at].join("\n  ");
    Err(format!(
        "  {before}\n  found    {}\n  expected {}\n",
        line(&found),
        line(&expected)
    ))
}

/// Compares each transcript whose name contains the value of the `ROW` environment variable.
/// Returns the number compared and the differences.
fn find_differences(experiments: &[Experiment]) -> (usize, Vec<(String, String)>) {
    let filter = std::env::var("ROW").unwrap_or_default();
    let mut failed = Vec::new();
    let mut total = 0;
    for experiment in experiments {
        for (targets, events) in &experiment.outcomes {
            for name in targets {
                let full = format!("{name} {}", experiment.name);
                if !full.contains(&filter) {
                    continue;
                }
                total += 1;
                let target = Target::parse(name);
                let compared = std::panic::catch_unwind(|| compare(experiment, &target, events));
                match compared {
                    Ok(Ok(())) => {}
                    Ok(Err(difference)) => failed.push((full, difference)),
                    Err(_) => failed.push((full, "  panicked\n".to_owned())),
                }
            }
        }
    }
    (total, failed)
}

#[test]
fn concurrent_sessions_match_the_servers() {
    let (total, failed) = find_differences(&parse(include_str!("innodb/experiments.txt")));
    let filtered = std::env::var_os("ROW").is_some();
    assert!(filtered || total == 649);
    let list = (!filtered).then_some("experiments-differs.txt");
    report("transcripts", total, &failed, list);
}

/// Checks the scripts from `innodb/sessions.py`: additional locking rules and random programs.
#[test]
fn random_sessions_match_the_servers() {
    let (total, failed) = find_differences(&parse(include_str!("innodb/sessions.txt")));
    let filtered = std::env::var_os("ROW").is_some();
    let list = (!filtered).then_some("sessions-differs.txt");
    report("transcripts of random sessions", total, &failed, list);
}

/// Checks an external file of transcripts recorded with `innodb/sessions.py`.
#[test]
#[ignore = "compares the file named by ROWS"]
fn external_transcripts_match() {
    let path = std::env::var("ROWS").expect("ROWS=file");
    let text = std::fs::read_to_string(path).expect("the file is readable");
    let (total, failed) = find_differences(&parse(&text));
    report("transcripts", total, &failed, None);
}
