//! The simulated server as the explorer sees it.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::Audit;
use rowlock_engine::database::Backtrack;
use rowlock_engine::database::Configure;
use rowlock_engine::database::Matters;
use rowlock_engine::database::Memory;
use rowlock_engine::database::Reduce;
use rowlock_engine::database::Submitted;
use rowlock_engine::database::query_committed;
use rowlock_model::Row;
use rowlock_model::schedule::{Granularity, SessionId};
use rowlock_model::{Batch, DbError, Dialect, Isolation, Reply, Value};
use rustc_hash::FxHashMap;

use crate::Store;
use crate::errors;
use crate::flavor::Flavour;
use crate::lock::ListedLock;
use crate::session::state::{Diagnostic, Flight, SessionState, Told, Waiting};
use crate::session::statement::{Halt, Parsed};
use crate::storage::journal::Run;
use crate::storage::object::name;
use rowlock_engine::database::{
    Answer, Database, Footprint, Internal, Mark, Pause, Progress, Renaming, Request, StatementId,
    Wait,
};
use rowlock_engine::trace::{Chance, Tracer};
use rowlock_sql_mysql_sqlite::parse;
use rowlock_sql_mysql_sqlite::types::DeclaredType;

/// What a text was parsed to: its statements up to the first syntax error, and that error.
pub(super) type Script = Rc<[Result<Rc<Parsed>, DbError>]>;

/// A simulated MySQL or MariaDB server with one database.
#[derive(Clone, Debug)]
pub struct InnoDb {
    pub(super) store: Store,
    /// Prepared texts; they are no part of the state.
    prepared: Vec<Script>,
    /// Their texts.
    pub(super) texts: Vec<Arc<str>>,
    ids: FxHashMap<Arc<str>, StatementId>,
    scripts: FxHashMap<Arc<str>, Script>,
    /// New sessions count matched rows; the same for a whole exploration.
    counts_found: bool,
}

/// Where the clock of a new server stands: 2030-01-01 00:00:00 UTC.
const START_MICROS: i64 = 1_893_456_000_000_000;

/// Whether a text may look at views of the whole server, tell sessions apart by their numbers, or reach
/// into another session. May be wrong in one direction only: with a text that merely looks so, every
/// order is tried.
pub(super) fn shows_views(sql: &str) -> bool {
    const SIGNS: [&str; 9] = [
        "performance_schema",
        "information_schema",
        "processlist",
        "connection_id",
        "thread",
        "is_used_lock",
        "innodb status",
        "kill",
        "temporary",
    ];
    SIGNS.iter().any(|sign| sql.contains(sign))
}

/// Whether a text may see what a session was told besides the last answer: how many rows, which number was
/// given, which warnings. Wrong in one direction only, as [`shows_views`].
fn shows_counts(sql: &str) -> bool {
    const SIGNS: [&str; 8] = [
        "row_count",
        "found_rows",
        "last_insert_id",
        "identity",
        "warning",
        "error",
        "diagnostics",
        "variables",
    ];
    SIGNS.iter().any(|sign| sql.contains(sign))
}

/// A request being carried out.
struct Work {
    request: Request,
    /// How many statements of a script are done.
    statement: usize,
    replies: Vec<Reply>,
    run: Run,
}

impl InnoDb {
    /// An empty database called `test` on a server of this flavour.
    pub fn new(flavour: Flavour) -> InnoDb {
        InnoDb::with_database(flavour, "test")
    }

    /// An empty database with this name.
    pub fn with_database(flavour: Flavour, database: &str) -> InnoDb {
        InnoDb {
            store: Store::new(flavour, database, START_MICROS),
            prepared: Vec::new(),
            texts: Vec::new(),
            ids: FxHashMap::default(),
            scripts: FxHashMap::default(),
            counts_found: false,
        }
    }

    /// The same server, whose clients ask for the number of matched rows instead of that of changed ones
    /// (`CLIENT_FOUND_ROWS`, which many drivers do).
    #[must_use]
    pub fn with_found_rows(mut self) -> InnoDb {
        self.counts_found = true;
        self
    }

    /// The same server, started with these options (`--innodb_lock_wait_timeout=2`).
    ///
    /// # Errors
    /// `unsupported` for options that would matter and are not modelled.
    pub fn started_with(mut self, options: &[String]) -> Result<InnoDb, DbError> {
        for option in options {
            crate::session::variables::start_with(&mut self.store, option)?;
        }
        Ok(self)
    }

    /// The same server, whose `RAND()` gives the numbers that follow from a seed. Without one it is refused:
    /// what is found with one sequence of numbers says nothing of others.
    #[must_use]
    pub fn with_random_numbers(mut self, seed: u32) -> InnoDb {
        let seed = u64::from(seed);
        self.store.server_mut().random = Some((seed * 0x10001 + 55_555_555, seed * 0x1000_0001));
        self
    }

    /// Which server it behaves like.
    pub fn flavour(&self) -> Flavour {
        self.store.flavour
    }

    /// The explicit locks of a session, as `performance_schema.data_locks` lists them.
    pub fn locks(&self, session: SessionId) -> Vec<ListedLock> {
        self.store.listed_locks(session)
    }

    /// For whom a session waits, as the server's own view shows it. MariaDB's view has later requests of
    /// the same queue as well.
    pub fn shown_blockers(&self, session: SessionId) -> Vec<SessionId> {
        let rows = self.store.shown_blockers(session);
        if rows.is_empty() {
            self.store.outer_blockers(session)
        } else {
            rows
        }
    }

    /// What kind of thing a session waits for.
    pub fn waits_for(&self, session: SessionId) -> Option<Waiting> {
        let flight = self.store.session(session).flight.as_ref()?;
        Some(flight.waiting.clone())
    }

    /// The automatic number that the server reported to the client with its last reply; 0 if none.
    pub fn reported_id(&self, session: SessionId) -> i64 {
        self.store.session(session).reported_id
    }

    /// The line that came with the last answer of a session; empty if there was none.
    fn told(&self, session: SessionId) -> Option<String> {
        Some(match self.store.session(session).told {
            Told::Nothing => String::new(),
            Told::Records { records, warnings } => {
                format!("Records: {records}  Duplicates: 0  Warnings: {warnings}")
            }
            Told::Rows {
                matched,
                changed,
                warnings,
            } => format!("Rows matched: {matched}  Changed: {changed}  Warnings: {warnings}"),
            Told::NotKept => return None,
        })
    }

    pub(super) fn script(&mut self, text: &str) -> Script {
        if let Some(script) = self.scripts.get(text) {
            return Rc::clone(script);
        }
        self.look_at_text(text);
        let parsed = parse::parse(text, self.store.flavour.dialect());
        let script: Script = parsed
            .into_iter()
            .map(|parsed| parsed.map(|tree| Rc::new(Parsed::new(tree))))
            .collect();
        self.scripts.insert(text.into(), Rc::clone(&script));
        script
    }

    /// Sees what a text may show of the state that others do not.
    pub(super) fn look_at_text(&mut self, text: &str) {
        let text = text.to_ascii_lowercase();
        self.store.shows_views |= shows_views(&text);
        if shows_counts(&text) {
            self.store.show_counts();
        }
    }

    fn work(&mut self, session: SessionId, mut work: Work) -> Progress {
        let result = loop {
            let result = match work.request.clone() {
                Request::Exec(id, args) => self.run_exec(session, id, &args, &mut work),
                Request::Batch(text) => self.run_batch(session, &text, &mut work),
            };
            let wait = self.store.trx(session).wait.as_ref();
            if result != Err(Waiting::Row) || !wait.is_some_and(|wait| wait.granted) {
                break result;
            }
            // The victim of a deadlock made way. Its rollback changed records that the statement had looked
            // at: it goes on as after every other wait.
            self.store.trx_mut(session).wait = None;
            work.run.rewind();
        };
        let progress = match result {
            Ok(answer) => Progress::Done(answer),
            Err(waiting) => {
                let pauses = matches!(waiting, Waiting::Pause(_));
                self.suspend(session, work, waiting);
                match pauses {
                    true => Progress::Pauses,
                    false => Progress::Waits,
                }
            }
        };
        self.after_step(session);
        progress
    }

    fn suspend(&mut self, session: SessionId, mut work: Work, waiting: Waiting) {
        let now = self.store.now_unrecorded();
        let settings = &self.store.session(session).settings;
        let until = |seconds: i64| Some(now.saturating_add(seconds.saturating_mul(1_000_000)));
        let usual = match &waiting {
            Waiting::Row => until(settings.row_timeout_s),
            Waiting::Metadata | Waiting::Flush => until(settings.metadata_timeout_s),
            Waiting::UserLock | Waiting::Sleep | Waiting::Pause(_) | Waiting::Nothing(_) => None,
        };
        let run = work.run.innermost();
        let own = run.until_micros.take();
        run.waits_for_lock = matches!(waiting, Waiting::Row | Waiting::Metadata | Waiting::Flush);
        run.waits_for_row = waiting == Waiting::Row;
        let text = Arc::clone(&run.text);
        self.store.session_mut(session).flight = Some(Rc::new(Flight {
            request: work.request,
            statement: work.statement,
            replies: work.replies,
            run: work.run,
            text,
            waiting,
            until_micros: own.or(usual),
        }));
    }

    /// Between steps, as soon as nobody is about to go on, the server purges.
    fn after_step(&mut self, session: SessionId) {
        self.store.keep_view(session);
        self.store
            .purge(|store| store.sessions().any(|session| store.is_ready(session)));
    }

    fn run_exec(
        &mut self,
        session: SessionId,
        id: StatementId,
        args: &[Value],
        work: &mut Work,
    ) -> Result<Answer, Waiting> {
        let script = Rc::clone(&self.prepared[id.0 as usize]);
        let result = match &script[..] {
            [] => Err(errors::mysql(1065, "42000", "Query was empty")),
            [Err(error)] => Err(error.clone()),
            [Ok(statement)] => match self.statement(session, statement, args, &mut work.run) {
                Ok(reply) => Ok(reply.behind(std::mem::take(&mut work.run.results))),
                Err(Halt::Wait(waiting)) => return Err(waiting),
                Err(Halt::Error(error)) => Err(*error),
            },
            [_, second, ..] => {
                // One statement only, as a server takes it without multi-statements.
                let at = second.as_ref().map_or(0, |s| s.tree.offset);
                Err(DbError::unsupported("several statements at once", Some(at)))
            }
        };
        Ok(Answer::Exec(self.note(session, &work.run, result)))
    }

    /// What an error means for the session, beyond the transaction.
    fn note(
        &mut self,
        session: SessionId,
        run: &Run,
        result: Result<Reply, DbError>,
    ) -> Result<Reply, DbError> {
        self.diagnose(session, run, result.as_ref().err());
        if result.is_err() {
            self.store.session_mut(session).row_count = -1;
        }
        result
    }

    /// Keeps what `SHOW WARNINGS` will tell. Statements that use no table and have nothing to tell leave
    /// what is there.
    pub(super) fn diagnose(&mut self, session: SessionId, run: &Run, error: Option<&DbError>) {
        let told = error.is_some() || !run.warnings.is_empty();
        let is_empty = self.store.session(session).diagnostics.is_empty();
        if !told && (is_empty || !run.uses_tables) {
            return;
        }
        let warnings = run.warnings.iter().map(|(code, message)| Diagnostic {
            level: errors::level(*code),
            code: *code,
            state: errors::warning_state(*code).into(),
            message: message.as_str().into(),
        });
        let error = error.map(|error| Diagnostic {
            level: "Error",
            code: error.code.parse().unwrap_or(0),
            state: error.sqlstate().into(),
            message: error.message.as_ref().into(),
        });
        let traces = run.traces.iter().map(|trace| Diagnostic {
            level: "Note",
            code: 4094,
            state: "HY000".into(),
            message: trace.as_str().into(),
        });
        let traces = traces.filter(|_| error.is_some());
        let all = warnings.chain(error.clone()).chain(traces);
        self.store.session_mut(session).diagnostics = all.collect();
    }

    fn run_batch(
        &mut self,
        session: SessionId,
        text: &str,
        work: &mut Work,
    ) -> Result<Answer, Waiting> {
        let script = self.script(text);
        while work.statement < script.len() {
            let result = match &script[work.statement] {
                Err(error) => Err(error.clone()),
                Ok(statement) => match self.statement(session, statement, &[], &mut work.run) {
                    Ok(reply) => Ok(reply),
                    Err(Halt::Wait(waiting)) => return Err(waiting),
                    Err(Halt::Error(error)) => Err(*error),
                },
            };
            work.replies.append(&mut work.run.results);
            match self.note(session, &work.run, result) {
                Ok(reply) => work.replies.push(reply),
                Err(error) => {
                    let replies = std::mem::take(&mut work.replies);
                    return Ok(self.batch(session, replies, Some(error)));
                }
            }
            work.statement += 1;
            work.run = Run::new(self.store.now_unrecorded());
        }
        let replies = std::mem::take(&mut work.replies);
        Ok(self.batch(session, replies, None))
    }

    fn batch(&self, session: SessionId, replies: Vec<Reply>, error: Option<DbError>) -> Answer {
        Answer::Batch(Ok(Batch {
            replies,
            error,
            status: self.store.session(session).status(),
        }))
    }

    fn resume(&mut self, session: SessionId, timed_out: bool) -> Progress {
        self.store.goes_on(session);
        let Some(flight) = self.store.session_mut(session).flight.take() else {
            panic!("session {} has nothing to resume", session.0)
        };
        let flight = Rc::unwrap_or_clone(flight);
        if let Waiting::Nothing(answer) = flight.waiting {
            self.after_step(session);
            return Progress::Done(*answer);
        }
        if !timed_out && flight.waiting == Waiting::Row {
            self.store.trx_mut(session).wait = None;
        }
        let mut run = flight.run;
        run.rewind();
        run.innermost().timed_out = timed_out;
        let work = Work {
            request: flight.request,
            statement: flight.statement,
            replies: flight.replies,
            run,
        };
        self.work(session, work)
    }

    /// Before which record lock a session pauses.
    fn pause(&self, session: SessionId) -> Option<&str> {
        match &self.store.session(session).flight.as_ref()?.waiting {
            Waiting::Pause(before) => Some(before),
            _ => None,
        }
    }

    /// `KILL QUERY`: the statement that waits ends.
    pub(super) fn interrupt(&mut self, session: SessionId) {
        let Some(flight) = self.store.session(session).flight.clone() else {
            return;
        };
        let mut flight = Rc::unwrap_or_clone(flight);
        if flight.waiting == Waiting::UserLock && self.store.flavour.is_mariadb() {
            self.store.cancel_user_wait(session);
            flight.run.innermost().interrupted = true;
            self.store.session_mut(session).flight = Some(Rc::new(flight));
            return;
        }
        if matches!(flight.waiting, Waiting::Nothing(_)) {
            return;
        }
        let error = errors::interrupted();
        self.abandon(session, &mut flight.run, &error);
        let answer = match &flight.request {
            Request::Exec(..) => Answer::Exec(Err(error)),
            Request::Batch(_) => self.batch(session, flight.replies.clone(), Some(error)),
        };
        flight.waiting = Waiting::Nothing(Box::new(answer));
        self.store.session_mut(session).flight = Some(Rc::new(flight));
    }

    /// Ends a session: rollback, all its locks released. A request in flight is answered with `error`.
    pub(super) fn end_session(&mut self, session: SessionId, error: DbError) {
        if self.store.session(session).gone.is_some() {
            return;
        }
        self.store.withdraw_wait(session);
        self.store.withdraw_metadata(session);
        self.store.cancel_user_wait(session);
        self.store.rollback(session);
        self.store.trx_mut(session).doomed = false;
        self.store.release_metadata(session, true);
        self.store.release_user_locks(session);
        self.drop_temporaries(session);
        let state = self.store.session_mut(session);
        state.in_transaction = false;
        state.savepoints.clear();
        state.locked_tables.clear();
        state.gone = Some(Box::new(errors::gone()));
        if let Some(flight) = state.flight.take() {
            let mut flight = Rc::unwrap_or_clone(flight);
            let answer = match &flight.request {
                Request::Exec(..) => Answer::Exec(Err(error)),
                Request::Batch(_) => Answer::Batch(Err(error)),
            };
            flight.waiting = Waiting::Nothing(Box::new(answer));
            state.flight = Some(Rc::new(flight));
        }
    }

    fn wait_object(&self, session: SessionId, waiting: &Waiting) -> String {
        match waiting {
            Waiting::Row => {
                let Some(wait) = self.store.trx(session).wait.as_ref() else {
                    return "row".to_owned();
                };
                let listed = self.store.listed_locks(session);
                let name = listed.iter().find(|l| l.waiting).map(|l| l.notation(false));
                let shape = self.store.schema().shape(wait.table);
                let table = shape.map_or("?", |shape| &*shape.table.name);
                name.map_or_else(|| format!("row of {table}"), |name| format!("row {name}"))
            }
            Waiting::Metadata => match self.store.metadata_wait(session) {
                Some((table, mode)) => {
                    let (_, name) = crate::lock::mdl::kind_and_name(&table);
                    format!("metadata {name} {}", mode.name())
                }
                None => "metadata".to_owned(),
            },
            Waiting::UserLock => match self.store.user_locks().wait(session) {
                Some(name) => format!("user lock {name}"),
                None => "user lock".to_owned(),
            },
            Waiting::Sleep => "sleep".to_owned(),
            Waiting::Flush => "tables in use".to_owned(),
            Waiting::Pause(before) => before.clone(),
            Waiting::Nothing(_) => "nothing".to_owned(),
        }
    }
}

impl Database for InnoDb {
    fn dialect(&self) -> Dialect {
        self.store.flavour.dialect()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        self.store.reads_globals();
        let mut settings = self.store.globals().clone();
        settings.isolation = isolation.unwrap_or(settings.isolation);
        let schema = Arc::clone(&self.store.database);
        let state = SessionState::new(settings, schema);
        self.store.open_session(SessionState {
            counts_found: self.counts_found,
            ..state
        })
    }

    fn name_client(&mut self, _: SessionId, _: &str) {
        self.store.draws.expect_clients();
    }

    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId {
        let session = self.connect(isolation);
        self.name_client(session, name);
        session
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        if let Some(id) = self.ids.get(sql) {
            return *id;
        }
        let id = StatementId(u32::try_from(self.prepared.len()).expect("fewer than 2^32 texts"));
        let script = self.script(sql);
        self.prepared.push(script);
        let text: Arc<str> = sql.into();
        self.texts.push(Arc::clone(&text));
        self.ids.insert(text, id);
        id
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.text_of(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        assert!(
            !self.is_busy(session),
            "session {} is given a request while it has one",
            session.0
        );
        if let Some(error) = &self.store.session(session).gone {
            let error = DbError::clone(error);
            return Progress::Done(match request {
                Request::Exec(..) => Answer::Exec(Err(error)),
                Request::Batch(_) => Answer::Batch(Err(error)),
            });
        }
        let work = Work {
            request: request.clone(),
            statement: 0,
            replies: Vec::new(),
            run: Run::new(self.store.now_unrecorded()),
        };
        self.work(session, work)
    }

    fn internal(&mut self, event: Internal) -> Progress {
        match event {
            Internal::Resume(session) | Internal::Continue(session) => self.resume(session, false),
            Internal::Expire(session) => self.resume(session, true),
            Internal::Route(session, _) => {
                panic!("session {} goes through no pooler", session.0)
            }
            Internal::Deadlock(session) => {
                panic!(
                    "deadlocks are resolved when they arise; session {} is in none",
                    session.0
                )
            }
        }
    }

    fn pending(&self, out: &mut Vec<Internal>) {
        let mut expired = Vec::new();
        for session in self.store.sessions() {
            if self.pause(session).is_some() {
                out.push(Internal::Continue(session));
            } else if self.store.is_ready(session) {
                out.push(Internal::Resume(session));
            } else if self.store.is_due(session) {
                expired.push(Internal::Expire(session));
            }
        }
        out.append(&mut expired);
    }

    fn terminate(&mut self, session: SessionId) {
        self.store.goes_on(session);
        self.end_session(session, errors::lost());
        // Its client is told by whoever ends it: no answer is left to be given.
        self.store.session_mut(session).flight = None;
        self.after_step(session);
    }

    fn is_busy(&self, session: SessionId) -> bool {
        self.store.session(session).flight.is_some()
    }

    fn is_gone(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        state.gone.is_some() && state.flight.is_none()
    }

    fn waits(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        for session in self.store.sessions() {
            let Some(flight) = &self.store.session(session).flight else {
                continue;
            };
            let mut blockers = match &flight.waiting {
                Waiting::Row => self.store.row_blockers(session),
                Waiting::Metadata | Waiting::UserLock => self.store.outer_blockers(session),
                Waiting::Flush => self.store.in_way_of_read_lock(session),
                Waiting::Pause(_) => continue,
                Waiting::Sleep | Waiting::Nothing(_) => Vec::new(),
            };
            blockers.sort();
            waits.push(Wait {
                session,
                blockers,
                object: self.wait_object(session, &flight.waiting),
                granted: self.store.is_ready(session),
            });
        }
        waits
    }

    fn pauses(&self) -> Vec<Pause> {
        let pauses = self.store.sessions().filter_map(|session| {
            let before = self.pause(session)?.to_owned();
            Some(Pause { session, before })
        });
        pauses.collect()
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.told(session)
    }

    fn now_micros(&self) -> i64 {
        self.store.now_unrecorded()
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        self.store.set_now_micros(now_micros);
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let now = self.store.now_unrecorded();
        for session in self.store.sessions() {
            let flight = self.store.session(session).flight.as_ref();
            let until = flight.and_then(|flight| flight.until_micros);
            out.extend(until.filter(|at| *at > now && *at < i64::MAX));
        }
        for shape in self.store.schema().shapes() {
            let timed = |ty: &DeclaredType| {
                matches!(ty, DeclaredType::DateTime(_) | DeclaredType::Timestamp(_))
            };
            let columns = shape.table.columns.iter().enumerate();
            let columns: Vec<usize> = columns
                .filter(|(_, c)| timed(&c.ty))
                .map(|(i, _)| i)
                .collect();
            if columns.is_empty() {
                continue;
            }
            for (_, record) in self.store.records(shape.clustered().id).iter() {
                for column in &columns {
                    if let Value::Timestamp(at) = &record.newest.row[*column]
                        && *at > now
                    {
                        out.push(*at);
                    }
                }
            }
        }
    }

    fn has_timeouts(&self, _: SessionId) -> bool {
        // Timers end waits, never a session between two statements.
        false
    }
}

impl Configure for InnoDb {
    fn pool(&mut self, size: u8) -> Result<(), DbError> {
        match size {
            0 => Ok(()),
            _ => Err(DbError::unsupported(
                format!("a pooler in front of {}", self.dialect()),
                None,
            )),
        }
    }

    fn pool_size(&self) -> u8 {
        0
    }

    fn count_found_rows(&mut self, found_rows: bool) {
        self.counts_found = found_rows;
    }

    fn counts_found_rows(&self) -> bool {
        self.counts_found
    }

    fn keep_views(&mut self) {}

    fn set_granularity(&mut self, granularity: Granularity) -> Result<(), DbError> {
        self.store.set_pauses(granularity == Granularity::Row);
        Ok(())
    }
}

impl Audit for InnoDb {
    fn has_transaction(&self, session: SessionId) -> bool {
        self.is_in_transaction(session)
    }

    fn leftovers(&self, session: SessionId) -> Vec<String> {
        self.kept_by(session)
    }

    fn left_in_pool(&self) -> Vec<String> {
        Vec::new()
    }

    fn tables(&self) -> Vec<String> {
        self.user_tables()
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        Some(&mut self.store.world.trace)
    }

    fn repeat(&mut self, session: SessionId, chance: Chance) {
        if let Some(drawn) = chance.drawn {
            self.store.session_mut(session).uuids = drawn;
        }
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        query_committed(self, query, args)
    }

    fn find(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.query(query, args)
    }

    fn committed_version(&self) -> u64 {
        self.store.committed_version()
    }
}

impl Backtrack for InnoDb {
    fn mark(&self) -> Mark {
        self.store.mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.store.undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        self.store.fingerprint()
    }

    fn parts(&self) -> Vec<(u128, String)> {
        self.store.world.parts()
    }

    fn object_kind(&self, name: u64) -> String {
        name::kind(name)
    }

    fn numbering(&self) -> u64 {
        let counters = self.store.world.counters();
        u64::from(counters.table) << 32 | u64::from(counters.index)
    }

    fn rules_version(&self) -> u64 {
        u64::from(self.store.shows_views) + 2 * u64::from(self.store.world.is_exact())
    }

    fn fingerprint_rules(&self) -> u64 {
        self.rules_version() << 32 | u64::from(self.store.world.rules())
    }

    fn begin_footprint(&mut self) {
        self.store.begin_footprint();
    }

    fn end_footprint(&mut self) {
        self.store.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        self.store.footprint()
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

impl Reduce for InnoDb {
    fn footprints_are_shown(&self) -> bool {
        // By the random programs of `tests/reductions`.
        true
    }

    fn set_row_order(&mut self, _order: Matters) {}

    fn row_order(&self) -> Matters {
        Matters::Always
    }

    fn set_clock(&mut self, _clock: Matters) {}

    fn clock(&self) -> Matters {
        Matters::Always
    }

    fn show_clock(&mut self) {}

    fn hides_clock(&self) -> bool {
        false
    }

    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> Option<u128> {
        Some(self.store.world.fingerprint_renamed(renaming))
    }

    fn session_colour(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        self.store.session_digest(session, alone)
    }

    fn shows_sessions(&self) -> bool {
        self.store.shows_views || self.store.draws.show_sessions()
    }

    fn is_memoizable(&self) -> bool {
        true
    }

    fn remember(&mut self, _memory: Memory, _sessions: u8) {}

    fn remembered(&self) -> (u64, u64) {
        (0, 0)
    }

    fn submit_numbered(&mut self, session: SessionId, request: &Request) -> Submitted {
        Submitted::Other(self.submit(session, request))
    }

    fn known_answer(&self, number: u32) -> Answer {
        unreachable!("this server numbers no answers, but {number} is asked for")
    }
}
