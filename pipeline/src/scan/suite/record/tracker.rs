//! Attributes statements to requests, and reads the rows before each request.
//!
//! The rows must be those that the request's handler sees, which depends on the database, the
//! schema and the transaction of its connection. Only a statement shows which connection the
//! handler uses. So the rows are read while the proxy holds back the request's first statement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::http::Request;
use rowlock_model::sql_text::{Statement, Token};
use rowlock_program::{Exchange, HttpProxy, JournalEntry, Reply, Worker};
use rowlock_real::proxy::{Catalog, Live, Place, ProgramId, Reader, Sent, SessionId};
use rowlock_real::search::{RacedRequest, RecordedRequest};
use rowlock_reports::scan::Reason;

use super::login::History;
use crate::Dialect;
use crate::route::{Routes, without_tokens};
use crate::run::HttpRequest;
use crate::scan::options::{RecordingStage, hash};
use crate::scan::request::capture::{Captured, Handler, NoReplay, Replay, Role};
use crate::scan::rows::shape::Usage;
use crate::scan::rows::state::{Additions, Source, State, States};

/// The contents of a database, or why they cannot be read.
type Rows = Result<Arc<State>, String>;

/// The instance of the application that handles a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Instance {
    /// The application server that the command in `--server` has started.
    Server,
    /// An instance that runs inside a Node.js test process, as with supertest.
    InProcess(Worker),
}

/// Identifies a request in progress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) instance: Instance,
    /// The number of the request in the log that Rowlock's hooks in a Node.js test process write.
    /// It is `None` for a request that came through Rowlock's HTTP proxy, which forwards only one
    /// at a time to each instance.
    pub(super) call: Option<u64>,
}

/// How a request has ended.
pub(super) struct Ending<'a> {
    pub(super) request: &'a HttpRequest,
    /// The response to the request, whose status is 0 if there was none.
    pub(super) reply: Reply,
    /// Why the request cannot be sent again, if it cannot.
    pub(super) obstacle: Option<String>,
    /// Set if the sandbox has denied the application server an operation during the request. Like
    /// `obstacle`, this keeps the request from being raced.
    pub(super) denial: Option<Reason>,
}

/// What the recorder has seen of a request in progress: its statements, and the rows before it.
struct Watch {
    /// The transactions that were already open when the request began, and so belong to the test
    /// and not to the request.
    transactions: Vec<SessionId>,
    /// The number of statements that the traffic command had sent when the request began.
    traffic_statements: u64,
    statements: Vec<Arc<str>>,
    outside_transaction: Vec<String>,
    before: Option<(Place, Rows)>,
    /// Whether the request has used a table, which makes `before` final. Earlier statements may
    /// only be preparing a connection, for example by selecting a schema.
    is_settled: bool,
    /// The index of the request's test in `Tracker::tests`, and its own index within that test. It
    /// is set once the request has had a response.
    position: Option<(usize, usize)>,
}

/// The presumed test to which the latest request to one instance of the application belongs. It is
/// used to decide whether the next request begins a new test.
struct LatestTest {
    position: usize,
    /// The rows after the test's latest request that sent any statements.
    after: Option<Rows>,
    /// The number of statements that the traffic command had sent when `after` was read.
    traffic_statements: u64,
}

pub(super) struct Tracker<'a> {
    http: &'a HttpProxy,
    states: &'a States,
    dialect: Dialect,
    /// The command that starts the application, with `{port}` in it.
    command: Arc<[String]>,
    /// The user's command that sends the HTTP requests (the *traffic command*), once it has been
    /// started.
    pub(super) traffic: Option<ProgramId>,
    traffic_statements: u64,
    /// For each client port of a database connection, the Node.js test process or thread that has
    /// opened it.
    owners: BTreeMap<u16, Worker>,
    /// The tables that exist after the setup, before the user's command sends any requests. These
    /// are the tables that the application server will find in a race.
    setup: Option<Catalog>,
    /// The latest rows that have been read.
    rows: Rows,
    /// The database, schemas and transaction from which `rows` were read. It is reset by the next
    /// statement, after which `rows` may be outdated.
    place: Option<Place>,
    watches: BTreeMap<Key, Watch>,
    latest_tests: BTreeMap<Instance, LatestTest>,
    history: History,
    routes: Routes,
    /// The number of requests in `tests`.
    request_count: usize,
    /// The requests, grouped into presumed tests. A new group begins wherever the traffic command
    /// has changed rows directly in the database, as a test's setup does.
    pub(super) tests: Vec<Vec<Captured>>,
    /// The errors of the hooks in the Node.js processes of the tests.
    pub(super) hook_errors: BTreeSet<String>,
}

/// Reads the rows that one connection sees. If a test works in its own copy of the tables in
/// another schema, the rows are assigned to the original tables, where the application server will
/// look for them in a race.
struct PlaceSource<'a, 'b> {
    reader: Reader<'a, 'b>,
    schemas: &'a [String],
    setup: Option<&'a Catalog>,
}

impl Source for PlaceSource<'_, '_> {
    fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        self.reader.query(sql)
    }

    fn catalog(&mut self, dialect: Dialect) -> Result<Catalog, String> {
        let current = Catalog::read(dialect, &mut |sql| self.query(sql))?;
        let copied = self.setup.and_then(|s| s.copied_to(&current, self.schemas));
        Ok(copied.unwrap_or(current))
    }

    fn check_unlocked(&mut self) -> Result<(), String> {
        match self.reader.locked_table()? {
            Some(table) => Err(format!(
                "the test has altered or locked `{table}` in a transaction that is still open"
            )),
            None => Ok(()),
        }
    }

    fn dump_schema(&mut self) -> Result<String, String> {
        self.reader.postgres_schema()
    }
}

/// Returns whether some SQL consists only of transaction control, `SET`, `SHOW` and `USE`. Such
/// statements use no table, but may change which database, schema or transaction later statements
/// see.
fn controls_session(sql: &str, dialect: Dialect) -> bool {
    Statement::batch(sql, dialect).all(|statement| {
        statement.transaction_control().is_some() || statement.is(0, &["set", "show", "use"])
    })
}

/// Returns the schemas with which some SQL qualifies the `tables`.
fn named_schemas(sql: &str, tables: &[&str]) -> Vec<String> {
    let mut schemas = Vec::new();
    for statement in Statement::batch(sql, Dialect::Postgres) {
        for parts in statement.tokens().windows(3) {
            if let [schema, Token::Symbol('.'), table] = parts
                && table.name().is_some_and(|name| tables.contains(&name))
            {
                schemas.extend(schema.name().map(str::to_owned));
            }
        }
    }
    schemas.dedup();
    schemas
}

fn is_same(first: &Rows, second: &Rows) -> bool {
    matches!((first, second), (Ok(first), Ok(second)) if first.is_same(second))
}

impl<'a> Tracker<'a> {
    pub(super) fn new(
        http: &'a HttpProxy,
        states: &'a States,
        dialect: Dialect,
        command: Arc<[String]>,
    ) -> Tracker<'a> {
        Tracker {
            http,
            states,
            dialect,
            command,
            traffic: None,
            traffic_statements: 0,
            owners: BTreeMap::new(),
            setup: None,
            rows: Err(String::new()),
            place: None,
            watches: BTreeMap::new(),
            latest_tests: BTreeMap::new(),
            history: History::default(),
            routes: Routes::default(),
            request_count: 0,
            tests: Vec::new(),
            hook_errors: BTreeSet::new(),
        }
    }

    /// Reads the tables that the setup has created. This dumps the schema before the tests start,
    /// while none of their locks can block the dump.
    pub(super) fn read_setup(&mut self, live: &mut Live<'_>) {
        let place = Place::default();
        self.setup = live
            .reader(&place)
            .ok()
            .and_then(|mut reader| Catalog::read(self.dialect, &mut |sql| reader.query(sql)).ok());
        self.rows = self.read(live, &place);
    }

    /// Returns the rows that are currently visible in the database, schemas and transaction that
    /// `place` describes. They are read again only if a statement has run since the last call, or
    /// if the place differs.
    fn read(&mut self, live: &mut Live<'_>, place: &Place) -> Rows {
        if self.place.as_ref() != Some(place) || self.rows.is_err() {
            let rows = live.reader(place).and_then(|reader| {
                let mut source = PlaceSource {
                    reader,
                    schemas: &place.schemas,
                    setup: self.setup.as_ref(),
                };
                let additions = Additions::default();
                self.states.read(self.dialect, &mut source, additions)
            });
            if !is_same(&self.rows, &rows) {
                self.rows = rows;
            }
            self.place = Some(place.clone());
        }
        self.rows.clone()
    }

    /// Returns how far the recording has come.
    pub(super) fn stage(&self) -> RecordingStage {
        match self.traffic {
            None => RecordingStage::ServerStart,
            Some(_) => RecordingStage::Traffic {
                requests: self.request_count,
            },
        }
    }

    /// Returns whether any request was handled by an instance of the application inside the test
    /// processes, instead of by the separate server.
    pub(super) fn has_worker(&self) -> bool {
        self.latest_tests.keys().any(|key| *key != Instance::Server)
    }

    /// Notes that a request is about to reach the application.
    pub(super) fn begin(&mut self, live: &Live<'_>, key: Key) {
        self.watches
            .retain(|old, watch| old.instance != key.instance || watch.position.is_none());
        let watch = Watch {
            transactions: live.transactions(),
            traffic_statements: self.traffic_statements,
            statements: Vec::new(),
            outside_transaction: Vec::new(),
            before: None,
            is_settled: false,
            position: None,
        };
        self.watches.insert(key, watch);
    }

    /// Takes note of what the Node.js processes of the tests have reported.
    pub(super) fn read_journal(&mut self, live: &mut Live<'_>) {
        let key = |worker, call| Key {
            instance: Instance::InProcess(worker),
            call: Some(call),
        };
        for entry in self.http.read_journal() {
            match entry {
                JournalEntry::Connection { worker, port } => {
                    self.owners.insert(port, worker);
                }
                JournalEntry::Route(matched) => self.routes.add(matched),
                JournalEntry::Error { message } => {
                    self.hook_errors.insert(message);
                }
                JournalEntry::Request { worker, call } => self.begin(live, key(worker, call)),
                JournalEntry::Response {
                    worker,
                    call,
                    request,
                    is_text,
                    reply,
                } => {
                    let ending = Ending {
                        request: &request,
                        reply,
                        obstacle: (!is_text).then(|| Exchange::NOT_TEXT.to_owned()),
                        denial: None,
                    };
                    self.end(live, &key(worker, call), ending);
                }
            }
        }
    }

    /// Returns whether the test process or thread `worker` may have opened the database connection
    /// with this client port. If the owner is unknown, the result is true, because a native driver
    /// does not report its connections.
    pub(super) fn may_own(&self, worker: &Worker, port: Option<u16>) -> bool {
        let owner = port.and_then(|port| self.owners.get(&port));
        owner.is_none_or(|owner| owner == worker)
    }

    /// Returns whether this instance of the application, which is either the separate server or one
    /// inside a test process, may have sent the statement `sent`.
    fn is_sender(&self, instance: &Instance, sent: &Sent) -> bool {
        let is_traffic = self.traffic == Some(sent.session.program);
        match instance {
            Instance::Server => !is_traffic,
            Instance::InProcess(worker) => is_traffic && self.may_own(worker, sent.port),
        }
    }

    /// Attributes a statement to the requests in progress that may have sent it, just before the
    /// database server receives it. Before a request's first use of a table, this also reads the
    /// rows.
    pub(super) fn inspect(&mut self, live: &mut Live<'_>, sent: &Sent) {
        self.read_journal(live);
        let mut watches = std::mem::take(&mut self.watches);
        for (key, watch) in &mut watches {
            if !self.is_sender(&key.instance, sent) {
                continue;
            }
            if !watch.is_settled && !controls_session(&sent.sql, self.dialect) {
                self.read_before(live, &key.instance, watch, sent);
            }
            if !sent.is_prepared_only {
                watch.statements.push(Arc::clone(&sent.sql));
                if !live.transactions().contains(&sent.session) {
                    watch.outside_transaction.push(sent.sql.to_string());
                }
            }
        }
        self.watches = watches;
        if !sent.is_prepared_only {
            self.place = None;
            self.traffic_statements += u64::from(self.traffic == Some(sent.session.program));
        }
    }

    /// Reads the rows that the statement `sent` is about to see, and stores them as the rows before
    /// its request. They are not read again if the request already has rows from the same database,
    /// schemas and transaction.
    fn read_before(
        &mut self,
        live: &mut Live<'_>,
        instance: &Instance,
        watch: &mut Watch,
        sent: &Sent,
    ) {
        let earlier = || watch.before.as_ref().map(|(place, _)| place.clone());
        let mut place = live
            .place(sent.session)
            .or_else(earlier)
            .unwrap_or_default();
        place.transaction = Some(sent.session).filter(|id| watch.transactions.contains(id));
        match (instance, &self.setup) {
            (Instance::InProcess(_), Some(setup)) if self.dialect == Dialect::Postgres => {
                let tables = Vec::from_iter(setup.tables().iter().map(|table| table.name()));
                place.schemas.splice(..0, named_schemas(&sent.sql, &tables));
            }
            // The server will use the same schemas in a race.
            _ => place.schemas.clear(),
        }
        let rows = match watch.before.take() {
            Some((earlier, rows)) if earlier == place => rows,
            _ => self.read(live, &place),
        };
        watch.is_settled = rows.as_ref().ok().is_none_or(|state| {
            let usage = Usage::of(&[sent.sql.to_string()], &state.vocabulary);
            !usage.touched.is_empty()
        });
        watch.before = Some((place, rows));
    }

    /// Records a request that has ended, and adds it to its test. If the end of the same in-process
    /// request has been reported before, that entry is replaced.
    pub(super) fn end(&mut self, live: &mut Live<'_>, key: &Key, ending: Ending<'_>) {
        let Some(mut watch) = self.watches.remove(key) else {
            return;
        };
        let request = self.capture(&watch, ending);
        let (test, at) = match watch.position {
            Some((test, at)) => {
                self.tests[test][at] = request;
                (test, at)
            }
            None => {
                let test = self.test_of(&key.instance, &watch);
                self.tests[test].push(request);
                self.request_count += 1;
                (test, self.tests[test].len() - 1)
            }
        };
        // The rows are read now, before the client can have inserted rows for its next request.
        let after = watch.before.as_ref().map(|(at, _)| self.read(live, at));
        if let Some(latest) = self.latest_tests.get_mut(&key.instance)
            && after.is_some()
        {
            latest.after = after;
            latest.traffic_statements = self.traffic_statements;
        }
        if key.call.is_some() {
            watch.position = Some((test, at));
            self.watches.insert(key.clone(), watch);
        }
    }

    /// Returns the index in `self.tests` of the test to which a request presumably belongs. A new
    /// test begins with the first request to an instance of the application, and whenever the
    /// command that sends the requests has itself changed rows since the previous request to that
    /// instance.
    fn test_of(&mut self, instance: &Instance, watch: &Watch) -> usize {
        let is_seeded = |latest: &LatestTest| match (&latest.after, &watch.before) {
            (Some(after), Some((_, before))) => {
                watch.traffic_statements > latest.traffic_statements && !is_same(after, before)
            }
            _ => false,
        };
        if let Some(latest) = self.latest_tests.get(instance)
            && !is_seeded(latest)
        {
            return latest.position;
        }
        let position = self.tests.len();
        self.tests.push(Vec::new());
        let latest = LatestTest {
            position,
            after: None,
            traffic_statements: self.traffic_statements,
        };
        self.latest_tests.insert(instance.clone(), latest);
        position
    }

    fn capture(&mut self, watch: &Watch, ending: Ending<'_>) -> Captured {
        let request = ending.request;
        let path = request.path.split('?').next().unwrap_or_default();
        // A request that has sent no statement does not depend on the rows, so the most recently
        // read ones are used.
        let rows = watch.before.as_ref().map_or(&self.rows, |(_, rows)| rows);
        let rows = ending.obstacle.map_or(rows.clone(), Err);
        let rows = rows.map_err(|cause| Reason::Obstacle {
            cause,
            advice: None,
        });
        let was_denied = ending.denial.is_some();
        let Reply {
            status,
            credentials,
        } = ending.reply;
        let statements = Vec::from_iter(watch.statements.iter().map(ToString::to_string));
        let replay = ending.denial.map_or(rows, Err).map(|state| {
            let recorded = Arc::new(RecordedRequest {
                number: self.history.next_number(),
                request: Request {
                    title: format!("{} {}", request.method, without_tokens(path)).into(),
                    method: request.method.clone(),
                    path: request.path.clone(),
                    headers: request.headers.clone(),
                    body: request.body.clone(),
                },
                rows: state.rows.as_str().into(),
                lazy_tables: state.lazy_tables(),
                issued: credentials,
            });
            let recording = RacedRequest {
                logins: self.history.add(&recorded),
                recorded,
                status,
                statements: statements.clone(),
            };
            let handler = Handler::Command(Arc::clone(&self.command), recording);
            Replay { state, handler }
        });
        Captured {
            method: request.method.clone(),
            path: without_tokens(path),
            route: self.routes.of(&request.method, &request.path),
            input: format!("{}\n{}", request.path, request.body),
            headers: hash(&request.headers),
            status,
            statements,
            outside_transaction: watch.outside_transaction.clone(),
            was_denied,
            caller: Default::default(),
            locks: Default::default(),
            choices: Default::default(),
            environment: String::new(),
            clock_and_caches: String::new(),
            redis_lock: None,
            functions: BTreeSet::new(),
            role: Role::default(),
            replay: replay.map_err(NoReplay::Obstacle),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_qualifier_of_a_table_is_a_schema() {
        let sql = r#"SELECT a.id, "Worker 1".account.balance FROM "Worker 1".account a, entry"#;
        assert_eq!(named_schemas(sql, &["account", "entry"]), ["Worker 1"]);
    }

    #[test]
    fn a_batch_controls_the_session_only_if_all_its_statements_do() {
        let controls = |sql| controls_session(sql, Dialect::Postgres);
        assert!(controls("BEGIN; SET search_path = worker_1; SAVEPOINT a"));
        assert!(!controls("BEGIN; UPDATE account SET balance = 0"));
    }
}
