//! A server that knows what it has done before.
//!
//! An exhaustive search comes to the same state of the server many times, with processes around it that
//! have seen other things. What a statement does there follows from the state, so it is run once: later it
//! is looked up what was answered, what was touched, and which state it left. So the server becomes a graph
//! that is filled in as far as somebody walks it, as the histories of processes are.
//!
//! States are told apart by the fingerprint and the clock, by which the search tells its own states apart,
//! and by [`Database::numbering`].
//!
//! The server itself lags behind: it carries out what was looked up only when something is asked that is not
//! known yet, and what is undone before that never. Debug builds carry out everything and compare.

mod server;

use std::cell::RefCell;
use std::sync::Arc;

use rowlock_engine::database::Audit;
use rowlock_engine::database::Backtrack;
use rowlock_engine::database::BoxedEngine;
use rowlock_engine::database::Configure;
use rowlock_engine::database::Reduce;
use rowlock_model::schedule::{Granularity, SessionId};
use rowlock_model::{DbError, Dialect, Isolation, Row, Value};

use self::server::{Act, Outcome, Server, all_of};
use rowlock_engine::database::{
    Answer, Database, Footprint, Internal, Mark, Matters, Memory, Pause, Progress, Renaming,
    Request, StatementId, Submitted, Wait,
};
use rowlock_engine::trace::{Chance, Tracer};

/// A server that remembers what it did in which state, while [`Database::remember`] says so.
#[derive(Clone, Debug)]
pub struct Remembering(RefCell<Server>);

impl Remembering {
    /// This server, which remembers nothing yet.
    pub fn new(db: BoxedEngine) -> Remembering {
        Remembering(RefCell::new(Server::new(db)))
    }
}

impl Database for Remembering {
    fn dialect(&self) -> Dialect {
        self.0.borrow().db.dialect()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let server = self.0.get_mut();
        let session = server.change(|db| db.connect(isolation));
        server.sessions = session.0 + 1;
        session
    }

    fn name_client(&mut self, session: SessionId, name: &str) {
        let server = self.0.get_mut();
        server.change(|db| db.name_client(session, name));
    }

    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId {
        let server = self.0.get_mut();
        let session = server.change(|db| db.connect_client(isolation, name));
        server.sessions = session.0 + 1;
        session
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        let server = self.0.get_mut();
        let statement = server.db.prepare(sql);
        if server.knows() {
            server.check_rules();
        }
        statement
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.0.borrow().db.text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        match self.submit_numbered(session, request) {
            Submitted::Known(number) => Progress::Done(self.known_answer(number)),
            Submitted::Other(progress) => progress,
        }
    }

    fn internal(&mut self, event: Internal) -> Progress {
        let server = self.0.get_mut();
        if !server.is_on() {
            return server.db.internal(event);
        }
        match server.act(Act::Internal(event)) {
            Outcome::Known(number) => Progress::Done(self.known_answer(number)),
            Outcome::Other(progress) => progress,
            Outcome::Nothing => unreachable!("an event comes to something"),
        }
    }

    fn pending(&self, out: &mut Vec<Internal>) {
        let server = &mut *self.0.borrow_mut();
        match server.knows() {
            true => out.extend_from_slice(&server.present().pending),
            false => server.db.pending(out),
        }
    }

    fn terminate(&mut self, session: SessionId) {
        let server = self.0.get_mut();
        match server.is_on() {
            true => _ = server.act(Act::Terminate(session)),
            false => server.db.terminate(session),
        }
    }

    fn is_busy(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        match server.knows() {
            true => server.present().sessions[usize::from(session.0)][0],
            false => server.db.is_busy(session),
        }
    }

    fn is_gone(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        match server.knows() {
            true => server.present().sessions[usize::from(session.0)][1],
            false => server.db.is_gone(session),
        }
    }

    fn waits(&self) -> Vec<Wait> {
        self.0.borrow_mut().catch_up().waits()
    }

    fn pauses(&self) -> Vec<Pause> {
        self.0.borrow_mut().catch_up().pauses()
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.0.borrow_mut().catch_up().info(session)
    }

    fn now_micros(&self) -> i64 {
        let server = &mut *self.0.borrow_mut();
        match server.knows() {
            true => server.present().now_micros,
            false => server.db.now_micros(),
        }
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        let server = self.0.get_mut();
        match server.is_on() {
            true => _ = server.act(Act::SetNow(now_micros)),
            false => server.db.set_now_micros(now_micros),
        }
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let server = &mut *self.0.borrow_mut();
        if !server.knows() {
            return server.db.deadlines(out);
        }
        if server.present().deadlines.is_none() {
            let mut deadlines = Vec::new();
            server.catch_up().deadlines(&mut deadlines);
            server.present().deadlines = Some(deadlines.into());
        }
        out.extend(server.present().deadlines.iter().flatten());
    }

    fn has_timeouts(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        match server.knows() {
            true => server.present().sessions[usize::from(session.0)][2],
            false => server.db.has_timeouts(session),
        }
    }
}

impl Configure for Remembering {
    fn pool(&mut self, size: u8) -> Result<(), DbError> {
        self.0.get_mut().rule(|db| db.pool(size))
    }

    fn pool_size(&self) -> u8 {
        self.0.borrow().db.pool_size()
    }

    fn count_found_rows(&mut self, found_rows: bool) {
        self.0.get_mut().rule(|db| db.count_found_rows(found_rows));
    }

    fn counts_found_rows(&self) -> bool {
        self.0.borrow().db.counts_found_rows()
    }

    fn keep_views(&mut self) {
        self.0.get_mut().rule(|db| db.keep_views());
    }

    fn set_granularity(&mut self, granularity: Granularity) -> Result<(), DbError> {
        self.0.get_mut().rule(|db| db.set_granularity(granularity))
    }
}

impl Audit for Remembering {
    fn has_transaction(&self, session: SessionId) -> bool {
        self.0.borrow_mut().catch_up().has_transaction(session)
    }

    fn leftovers(&self, session: SessionId) -> Vec<String> {
        self.0.borrow_mut().catch_up().leftovers(session)
    }

    fn left_in_pool(&self) -> Vec<String> {
        Vec::new()
    }

    fn tables(&self) -> Vec<String> {
        self.0.borrow_mut().catch_up().tables()
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        self.0.get_mut().catch_up().tracer()
    }

    fn repeat(&mut self, session: SessionId, chance: Chance) {
        self.0.get_mut().catch_up().repeat(session, chance);
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.0.get_mut().ask(query, args, false)
    }

    fn find(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.0.get_mut().ask(query, args, true)
    }

    fn committed_version(&self) -> u64 {
        let server = self.0.borrow();
        match server.knows() {
            true => server.committed,
            false => server.db.committed_version(),
        }
    }
}

impl Backtrack for Remembering {
    fn mark(&self) -> Mark {
        self.0.borrow().mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.0.get_mut().undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        let server = self.0.get_mut();
        match server.knows() {
            true => server.present().fingerprint,
            false => server.db.fingerprint(),
        }
    }

    fn parts(&self) -> Vec<(u128, String)> {
        self.0.borrow_mut().catch_up().parts()
    }

    fn object_kind(&self, name: u64) -> String {
        self.0.borrow().db.object_kind(name)
    }

    fn numbering(&self) -> u64 {
        0
    }

    fn rules_version(&self) -> u64 {
        self.0.borrow().db.rules_version()
    }

    fn fingerprint_rules(&self) -> u64 {
        self.0.borrow().db.fingerprint_rules()
    }

    fn begin_footprint(&mut self) {
        let server = self.0.get_mut();
        if !server.knows() {
            return server.db.begin_footprint();
        }
        server.recording = true;
        server.touched.clear();
        server.touched.extend(server.always.clone());
    }

    fn end_footprint(&mut self) {
        let server = self.0.get_mut();
        server.recording = false;
        server.db.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        let server = self.0.borrow();
        if !server.knows() {
            return server.db.footprint();
        }
        match &server.touched[..] {
            [] => Footprint::default(),
            [one] => Footprint::clone(one),
            all => all_of(all),
        }
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

impl Reduce for Remembering {
    fn footprints_are_shown(&self) -> bool {
        self.0.borrow().db.footprints_are_shown()
    }

    fn set_row_order(&mut self, order: Matters) {
        self.0.get_mut().rule(|db| db.set_row_order(order));
    }

    fn row_order(&self) -> Matters {
        self.0.borrow().db.row_order()
    }

    fn set_clock(&mut self, clock: Matters) {
        self.0.get_mut().rule(|db| db.set_clock(clock));
    }

    fn clock(&self) -> Matters {
        self.0.borrow().db.clock()
    }

    fn show_clock(&mut self) {
        self.0.get_mut().rule(|db| db.show_clock());
    }

    fn hides_clock(&self) -> bool {
        self.0.borrow().db.hides_clock()
    }

    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> Option<u128> {
        let server = self.0.get_mut();
        if !server.knows() || renaming.number == 0 {
            return server.catch_up().fingerprint_renamed(renaming);
        }
        let key = (server.state(), renaming.number);
        if let Some(known) = server.known.renamed.get(&key) {
            return *known;
        }
        let renamed = server.catch_up().fingerprint_renamed(renaming);
        server.known.renamed.insert(key, renamed);
        renamed
    }

    fn session_colour(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        let server = self.0.get_mut();
        if !server.knows() || alone.number == 0 {
            return server.catch_up().session_colour(session, alone);
        }
        let key = (server.state(), session, alone.number);
        if let Some(known) = server.known.colours.get(&key) {
            return *known;
        }
        let db = server.catch_up();
        // Colours are made of digests.
        db.fingerprint();
        let colour = db.session_colour(session, alone);
        server.known.colours.insert(key, colour);
        colour
    }

    fn shows_sessions(&self) -> bool {
        self.0.borrow().db.shows_sessions()
    }

    fn is_memoizable(&self) -> bool {
        false
    }

    fn remember(&mut self, memory: Memory, sessions: u8) {
        self.0.get_mut().begin(memory, sessions);
    }

    fn remembered(&self) -> (u64, u64) {
        self.0.borrow().steps
    }

    fn submit_numbered(&mut self, session: SessionId, request: &Request) -> Submitted {
        let server = self.0.get_mut();
        if !server.is_on() {
            return Submitted::Other(server.db.submit(session, request));
        }
        match server.act(Act::Submit(session, request.clone())) {
            Outcome::Known(number) => Submitted::Known(number),
            Outcome::Other(progress) => Submitted::Other(progress),
            Outcome::Nothing => unreachable!("a request comes to something"),
        }
    }

    fn known_answer(&self, number: u32) -> Answer {
        self.0.borrow().known.answers[number as usize].clone()
    }
}
