//! Runs a script on a simulated server.

use goldenscript::{Command, Context, Runner};
use rowlock_embedded::{
    Dialect, Engine, Granularity, Isolation, PostgresVersion, ServerVersion, SessionId,
};
use rowlock_engine::database::{Configure, Progress, Request, Response, ServerEvent};
use rowlock_model::preemption::PauseAt;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_scenarios::harness::StatementResult;
use rowlock_sqlite::Sqlite;

use crate::output::{Output, Status, Wait};
use crate::script::{Action, MYSQL_DATABASE, Script, Step, is_innodb};
use crate::{Result, is_updating};

/// The commands of a script, each with its expected output.
pub(crate) type Transcript = Vec<(Step, Output)>;

/// Checks that the simulator prints the expected output of a script, and that undoing the whole
/// script restores the empty server: it has the same fingerprint and prints the same output again.
pub(crate) fn check(script: &Script) -> Result<()> {
    let mut server = Simulator::new(script.dialect);
    let engine = server.database.engine_mut();
    let start = engine.mark();
    let empty = engine.fingerprint();
    let rules = engine.fingerprint_rules();
    goldenscript::run(&mut server, &script.path)?;

    let engine = server.database.engine_mut();
    engine.undo_to(start);
    // A script that observes an abstracted detail changes how later fingerprints are computed.
    if engine.fingerprint_rules() == rules && engine.fingerprint() != empty {
        return Err("undoing the script does not restore the fingerprint".into());
    }
    // This setting is not part of the state, so undo does not restore it.
    engine.set_found_rows(false);
    let mut again = Simulator {
        database: server.database,
        ..Simulator::new(script.dialect)
    };
    let output = goldenscript::generate(&mut again, &script.text)?;
    if output != std::fs::read_to_string(&script.path)? {
        return Err(format!("after an undo, the script has different output:\n{output}").into());
    }
    Ok(())
}

/// Returns the expected output of a script, command by command.
///
/// A script file groups its output by block, so this runs the simulator to find the part that
/// belongs to each command, and verifies that the parts add up to the file. On another version,
/// the simulator's output is the expected one.
pub(crate) fn transcript(script: &Script) -> Result<Transcript> {
    let mut server = Simulator::new(script.dialect);
    if let Some(version) = script.other {
        server.database = SimulatedDatabase::new(version);
    }
    let text = goldenscript::generate(&mut server, &script.text)?;
    if text != script.text && script.other.is_none() && !is_updating() {
        let name = &script.name;
        return Err(format!("the `simulated` test of {name} must pass first").into());
    }
    Ok(server.transcript)
}

enum SimulatedDatabase {
    Postgres(Box<Postgres>),
    MySql(Box<MySql>),
    Sqlite(Box<Sqlite>),
}

impl SimulatedDatabase {
    fn new(version: ServerVersion) -> SimulatedDatabase {
        let innodb = |flavor| {
            SimulatedDatabase::MySql(Box::new(MySql::with_database(flavor, MYSQL_DATABASE)))
        };
        match version {
            ServerVersion::Postgres(version) => SimulatedDatabase::postgres(version),
            ServerVersion::MySql(version) => innodb(Flavor::mysql(version)),
            ServerVersion::MariaDb(version) => innodb(Flavor::mariadb(version)),
            ServerVersion::Sqlite => SimulatedDatabase::Sqlite(Box::default()),
        }
    }

    fn postgres(version: PostgresVersion) -> SimulatedDatabase {
        let mut database = Box::new(Postgres::with_version(version));
        database.enable_system_views();
        database.keep_notices();
        SimulatedDatabase::Postgres(database)
    }

    fn engine(&self) -> &dyn Engine {
        match self {
            SimulatedDatabase::Postgres(database) => &**database,
            SimulatedDatabase::MySql(database) => &**database,
            SimulatedDatabase::Sqlite(database) => &**database,
        }
    }

    fn engine_mut(&mut self) -> &mut dyn Engine {
        match self {
            SimulatedDatabase::Postgres(database) => &mut **database,
            SimulatedDatabase::MySql(database) => &mut **database,
            SimulatedDatabase::Sqlite(database) => &mut **database,
        }
    }
}

/// A simulated server with named sessions.
struct Simulator {
    dialect: Dialect,
    database: SimulatedDatabase,
    /// The isolation level of new sessions.
    level: Option<Isolation>,
    /// Whether statements pause before each row.
    pauses: bool,
    /// The sessions, in connection order.
    sessions: Vec<(String, SessionId)>,
    /// The blocked sessions, longest-waiting first.
    waiting: Vec<SessionId>,
    transcript: Transcript,
}

impl Runner for Simulator {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String> {
        let step = Step::parse(self.dialect, command, context)?;
        let mut output = self.perform(&step.action)?;
        output.resumed = self.settle(&step);
        output.notifications = self.take_notifications();
        let text = output.render(self.dialect);
        self.transcript.push((step, output));
        Ok(text)
    }
}

impl Simulator {
    fn new(dialect: Dialect) -> Simulator {
        Simulator {
            dialect,
            database: SimulatedDatabase::new(crate::recorded_version(dialect)),
            level: is_innodb(dialect).then_some(Isolation::RepeatableRead),
            pauses: false,
            sessions: Vec::new(),
            waiting: Vec::new(),
            transcript: Vec::new(),
        }
    }

    /// Returns the session with this name, opening it if necessary.
    fn session(&mut self, name: &str) -> SessionId {
        if let Some((_, session)) = self
            .sessions
            .iter()
            .find(|(candidate, _)| candidate == name)
        {
            return *session;
        }
        let session = self.database.engine_mut().connect(self.level);
        self.sessions.push((name.to_owned(), session));
        session
    }

    fn name(&self, session: SessionId) -> String {
        let found = self
            .sessions
            .iter()
            .find(|(_, candidate)| *candidate == session);
        found.map_or("?", |(name, _)| name).to_owned()
    }

    fn perform(&mut self, action: &Action) -> Result<Output> {
        let mut output = Output::default();
        match action {
            Action::Send(name, statement) => {
                let session = self.session(name);
                let engine = self.database.engine_mut();
                let request = if statement.batch {
                    Request::Batch(statement.sql.clone())
                } else {
                    Request::Exec(engine.prepare(&statement.sql), [].into())
                };
                let progress = self.step(|engine| engine.submit(session, &request));
                output.status = Some(self.record(session, progress));
            }
            Action::Continue(name) => {
                let session = self.session(name);
                let engine = self.database.engine_mut();
                if !engine.pauses().iter().any(|pause| pause.session == session) {
                    return Err(format!("{name} is not paused").into());
                }
                let progress =
                    self.step(|engine| engine.apply_event(ServerEvent::Continue(session)));
                output.status = Some(self.record(session, progress));
            }
            Action::Kill(name) => {
                let session = self.session(name);
                self.database.engine_mut().terminate(session);
                self.waiting.retain(|other| *other != session);
            }
            Action::Clock(duration) => {
                let engine = self.database.engine_mut();
                engine.set_now_micros(engine.now_micros() + i64::try_from(duration.as_micros())?);
            }
            Action::Level(level) => self.level = Some(*level),
            Action::FoundRows => self.database.engine_mut().set_found_rows(true),
            Action::Granularity(granularity) => self.pauses = *granularity == Granularity::Row,
            Action::Waits => {
                let waits = self.database.engine().waits().into_iter();
                let waits = waits.map(|wait| (self.name(wait.session), self.wait(wait.session)));
                output.waits = waits.collect();
            }
            Action::Locks => output.locks = self.locks()?,
        }
        Ok(output)
    }

    /// Runs one step, which ends before the next row if the script has asked for that.
    fn step(&mut self, run: impl FnOnce(&mut dyn Engine) -> Progress) -> Progress {
        let engine = self.database.engine_mut();
        engine.set_pause(self.pauses.then_some(PauseAt::NextRow));
        let progress = run(engine);
        engine.set_pause(None);
        progress
    }

    /// Updates the queue of blocked sessions with the progress of a statement.
    fn record(&mut self, session: SessionId, progress: Progress) -> Status {
        self.waiting.retain(|other| *other != session);
        match progress {
            Progress::Done(response) => {
                let result = match response {
                    Response::Exec(result) => StatementResult::Exec(result),
                    Response::Batch(result) => StatementResult::Batch(result),
                };
                let insert_id = match &self.database {
                    SimulatedDatabase::MySql(database) => database.reported_id(session),
                    _ => 0,
                };
                Status::Done(result, insert_id)
            }
            Progress::Blocked => {
                self.waiting.push(session);
                Status::Blocked(self.wait(session))
            }
            Progress::Paused => {
                let pauses = self.database.engine().pauses();
                let pause = pauses.into_iter().find(|pause| pause.session == session);
                Status::Paused(pause.map_or_else(String::new, |pause| pause.before.to_string()))
            }
        }
    }

    /// Describes the wait of a blocked session as far as the real server reports it.
    fn wait(&self, session: SessionId) -> Wait {
        let (blockers, object) = match &self.database {
            SimulatedDatabase::Postgres(_) => {
                let waits = self.database.engine().waits();
                let wait = waits.into_iter().find(|wait| wait.session == session);
                wait.map_or((Vec::new(), None), |w| (w.blockers, Some(w.object)))
            }
            SimulatedDatabase::MySql(database) => (database.reported_blockers(session), None),
            SimulatedDatabase::Sqlite(_) => (Vec::new(), None),
        };
        Wait {
            blockers: blockers.into_iter().map(|id| self.name(id)).collect(),
            object,
        }
    }

    /// Lists the explicit locks of all sessions, sorted as text.
    fn locks(&self) -> Result<Vec<String>> {
        let SimulatedDatabase::MySql(database) = &self.database else {
            return Err("`locks` requires MySQL or MariaDB".into());
        };
        let shows_delete_marks = database.flavor().shows_delete_marks();
        let mut lines = Vec::new();
        for (name, session) in &self.sessions {
            for lock in database.locks(*session) {
                lines.push(format!("{name}:{}", lock.notation(shows_delete_marks)));
            }
        }
        lines.sort();
        Ok(lines)
    }

    /// Applies all pending server events and returns the statements that completed or paused.
    fn settle(&mut self, step: &Step) -> Vec<(String, Status)> {
        let mut resumed = Vec::new();
        while let Some((session, event)) = self.next_event(step) {
            // An idle session that is terminated gets the error with its next statement.
            let was_blocked = self.waiting.contains(&session);
            let progress = self.step(|engine| engine.apply_event(event));
            let status = self.record(session, progress);
            if was_blocked && !matches!(status, Status::Blocked(_)) {
                resumed.push((self.name(session), status));
            }
        }
        resumed.sort_by_key(|(_, status)| matches!(status, Status::Paused(_)));
        resumed
    }

    /// Chooses a pending event: resumptions come first, then timeouts, then deadlocks.
    fn next_event(&self, step: &Step) -> Option<(SessionId, ServerEvent)> {
        let mut pending = Vec::new();
        self.database.engine().pending(&mut pending);
        let candidates = pending.into_iter().filter_map(|event| {
            let (kind, session, preferred) = match event {
                ServerEvent::Resume(session) => (0, session, step.first.clone()),
                ServerEvent::Expire(session) => (1, session, None),
                ServerEvent::Deadlock(session) => (2, session, step.victim.clone()),
                // A paused session continues only on an explicit command.
                ServerEvent::Continue(_) | ServerEvent::Route(..) => return None,
            };
            let is_preferred = preferred == Some(self.name(session));
            let position = self.waiting.iter().position(|other| *other == session);
            Some(((kind, !is_preferred, position), session, event))
        });
        let (_, session, event) = candidates.min_by_key(|(rank, ..)| *rank)?;
        Some((session, event))
    }

    /// Takes the delivered notifications, ordered by session.
    fn take_notifications(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, session) in self.sessions.clone() {
            let SimulatedDatabase::Postgres(database) = &mut self.database else {
                break;
            };
            for message in database.take_notifications(session) {
                let separator = if message.payload.is_empty() { "" } else { " " };
                lines.push(format!(
                    "{name} notified: {}{separator}{} from {}",
                    message.channel,
                    message.payload,
                    self.name(message.from)
                ));
            }
        }
        lines
    }
}
