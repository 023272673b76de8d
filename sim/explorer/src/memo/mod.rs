//! A wrapper that memoizes the steps of a simulated server.
//!
//! An exhaustive search reaches the same server state many times, combined with different process
//! histories. A statement's effect depends only on the server state, so it runs once. Afterwards
//! its response, footprint and successor state come from a table. The server thus becomes a lazily
//! built graph, like the trie of process histories.
//!
//! States are identified by the fingerprint and the clock, as in the search itself, and by
//! `Backtrack::next_object_ids`.
//!
//! The underlying server is updated lazily. It executes memoized steps only when a lookup misses,
//! and never executes those that are undone before then. In [`MemoMode::Verified`] it executes
//! every step and compares the results.

mod server;

use std::cell::RefCell;
use std::sync::Arc;

use rowlock_engine::database::{
    Audit, Backtrack, BoxedEngine, Configure, Database, Footprint, InternResponses, Mark, MemoMode,
    Memoize, Pause, Plans, Progress, Reduce, RenameSessions, Renaming, Request, Response,
    ServerEvent, StatementId, SubmitResult, Wait,
};
use rowlock_engine::dataflow::{AbstractState, UsageOptions, UsageSummary};
use rowlock_engine::deadlock::Deadlocks;
use rowlock_engine::difference::AppliedDifference;
use rowlock_engine::observation::Observation;
use rowlock_engine::omission::Omission;
use rowlock_engine::protocol::Protocol;
use rowlock_engine::server_ids::RandomUsage;
use rowlock_engine::trace::{Tracer, VolatileInputs};
use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation, Row, ServerVersion, Value};

use self::server::{LazyServer, Operation, Outcome, union_footprints};

/// A wrapper around a simulated database that caches the result of each operation in each server
/// state, so that repeating the operation only needs a lookup. The cache is enabled with
/// [`Memoize::set_memo_mode`].
#[derive(Clone, Debug)]
pub struct Memoized(RefCell<LazyServer>);

impl Memoized {
    /// Wraps `db`, with memoization initially off.
    pub fn new(db: BoxedEngine) -> Memoized {
        Memoized(RefCell::new(LazyServer::new(db)))
    }
}

impl Database for Memoized {
    fn dialect(&self) -> Dialect {
        self.0.borrow().db.dialect()
    }

    fn server_version(&self) -> ServerVersion {
        self.0.borrow().db.server_version()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let server = self.0.get_mut();
        let session = server.change(|db| db.connect(isolation));
        server.sessions = session.0 + 1;
        session
    }

    fn set_client_name(&mut self, session: SessionId, name: &str) {
        let server = self.0.get_mut();
        server.change(|db| db.set_client_name(session, name));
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
        if server.is_memoizing() {
            server.check_rules();
        }
        statement
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.0.borrow().db.text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        match self.submit_interned(session, request) {
            SubmitResult::Interned(number) => Progress::Done(self.interned_response(number)),
            SubmitResult::Other(progress) => progress,
        }
    }

    fn apply_event(&mut self, event: ServerEvent) -> Progress {
        let server = self.0.get_mut();
        if !server.is_on() {
            return server.db.apply_event(event);
        }
        match server.apply(Operation::ServerEvent(event)) {
            Outcome::Interned(number) => Progress::Done(self.interned_response(number)),
            Outcome::Other(progress) => progress,
            Outcome::Nothing => unreachable!("a server event always has an outcome"),
        }
    }

    fn pending(&self, out: &mut Vec<ServerEvent>) {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            out.extend_from_slice(&server.current_state().pending);
        } else {
            server.db.pending(out);
        }
    }

    fn terminate(&mut self, session: SessionId) {
        let server = self.0.get_mut();
        if server.is_on() {
            _ = server.apply(Operation::Terminate(session));
        } else {
            server.db.terminate(session);
        }
    }

    fn is_busy(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().sessions[usize::from(session.0)][0]
        } else {
            server.db.is_busy(session)
        }
    }

    fn is_terminated(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().sessions[usize::from(session.0)][1]
        } else {
            server.db.is_terminated(session)
        }
    }

    fn waits(&self) -> Vec<Wait> {
        self.0.borrow_mut().catch_up().waits()
    }

    fn waiter_without_blocker(&self) -> Option<SessionId> {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().waiter_without_blocker
        } else {
            server.db.waiter_without_blocker()
        }
    }

    fn pauses(&self) -> Vec<Pause> {
        self.0.borrow_mut().catch_up().pauses()
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.0.borrow_mut().catch_up().info(session)
    }

    fn now_micros(&self) -> i64 {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().now_micros
        } else {
            server.db.now_micros()
        }
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        let server = self.0.get_mut();
        if server.is_on() {
            _ = server.apply(Operation::SetNow(now_micros));
        } else {
            server.db.set_now_micros(now_micros);
        }
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let server = &mut *self.0.borrow_mut();
        if !server.is_memoizing() {
            return server.db.deadlines(out);
        }
        if server.current_state().deadlines.is_none() {
            let mut deadlines = Vec::new();
            server.catch_up().deadlines(&mut deadlines);
            server.current_state().deadlines = Some(deadlines.into());
        }
        out.extend(server.current_state().deadlines.iter().flatten());
    }

    fn next_timeout(&self) -> Option<i64> {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().next_timeout
        } else {
            server.db.next_timeout()
        }
    }

    fn has_timeouts(&self, session: SessionId) -> bool {
        let server = &mut *self.0.borrow_mut();
        if server.is_memoizing() {
            server.current_state().sessions[usize::from(session.0)][2]
        } else {
            server.db.has_timeouts(session)
        }
    }

    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        None
    }
}

impl Configure for Memoized {
    fn set_pool_size(&mut self, size: u8) -> Result<(), DbError> {
        self.0.get_mut().configure(|db| db.set_pool_size(size))
    }

    fn pool_size(&self) -> u8 {
        self.0.borrow().db.pool_size()
    }

    fn set_found_rows(&mut self, found_rows: bool) {
        self.0
            .get_mut()
            .configure(|db| db.set_found_rows(found_rows));
    }

    fn counts_found_rows(&self) -> bool {
        self.0.borrow().db.counts_found_rows()
    }

    fn set_key_gaps(&mut self, has_gaps: bool) {
        self.0.get_mut().change(|db| db.set_key_gaps(has_gaps));
    }

    fn skip_draws(&mut self, count: u64) {
        let server = self.0.get_mut();
        server.catch_up().skip_draws(count);
        // Skipping random draws changes the results of statements without changing the fingerprint,
        // so the memoized results no longer apply.
        if server.is_memoizing() {
            server.forget_results();
        }
    }

    fn random_usage(&self) -> RandomUsage {
        self.0.borrow().db.random_usage()
    }

    fn set_loading(&mut self, is_loading: bool) {
        self.0.get_mut().change(|db| db.set_loading(is_loading));
    }

    fn roles(&self) -> Vec<String> {
        self.0.borrow().db.roles()
    }

    fn role_clause(&self) -> Option<String> {
        self.0.borrow().db.role_clause()
    }

    fn enable_system_views(&mut self) {
        self.0.get_mut().configure(|db| db.enable_system_views());
    }

    fn track_only_observed(&mut self) {
        self.0.get_mut().configure(|db| db.track_only_observed());
    }

    fn is_preemptible(&self) -> bool {
        self.0.borrow().db.is_preemptible()
    }

    fn has_contended_tables(&self) -> bool {
        self.0.borrow().db.has_contended_tables()
    }

    fn set_pause(&mut self, at: Option<PauseAt>) {
        let server = self.0.get_mut();
        if server.is_on() {
            server.pause = at;
        } else {
            server.db.set_pause(at);
        }
    }
}

impl Plans for Memoized {
    fn alternative_plans(&self) -> Vec<PlanChoice> {
        self.0.borrow().db.alternative_plans()
    }

    fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.0.get_mut().configure(|db| db.use_plans(plans));
    }
}

impl Audit for Memoized {
    fn has_transaction(&self, session: SessionId) -> bool {
        self.0.borrow_mut().catch_up().has_transaction(session)
    }

    fn held_resources(&self, session: SessionId) -> Vec<String> {
        self.0.borrow_mut().catch_up().held_resources(session)
    }

    fn pool_held_resources(&self) -> Vec<String> {
        Vec::new()
    }

    fn definitions(&self) -> Vec<Definition> {
        self.0.borrow_mut().catch_up().definitions()
    }

    fn tables(&self) -> Vec<String> {
        self.0.borrow_mut().catch_up().tables()
    }

    fn select_list(&self, table: &str) -> String {
        self.0.borrow_mut().catch_up().select_list(table)
    }

    fn is_serial(&self, table: u32, column: usize) -> bool {
        self.0.borrow_mut().catch_up().is_serial(table, column)
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        self.0.get_mut().catch_up().tracer()
    }

    fn replay_inputs(&mut self, session: SessionId, volatile_inputs: VolatileInputs) {
        self.0
            .get_mut()
            .catch_up()
            .replay_inputs(session, volatile_inputs);
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.0.get_mut().query(query, args, false)
    }

    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.0.get_mut().query(query, args, true)
    }

    fn committed_version(&self) -> u64 {
        let server = self.0.borrow();
        if server.is_memoizing() {
            server.committed
        } else {
            server.db.committed_version()
        }
    }

    fn omissions(&self) -> Vec<Omission> {
        self.0.borrow().db.omissions()
    }

    fn applied_differences(&self) -> Vec<AppliedDifference> {
        self.0.borrow().db.applied_differences()
    }

    fn deadlocks(&self) -> Deadlocks {
        self.0.borrow().db.deadlocks()
    }

    fn needs_busier_table(&self, victim: SessionId) -> bool {
        self.0.borrow_mut().catch_up().needs_busier_table(victim)
    }

    fn observations(&self) -> Arc<[Observation]> {
        self.0.borrow().db.observations()
    }

    fn inspect(&mut self) -> ServerState {
        self.0.get_mut().catch_up().inspect()
    }
}

impl Backtrack for Memoized {
    fn mark(&self) -> Mark {
        self.0.borrow().mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.0.get_mut().undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        let server = self.0.get_mut();
        if server.is_memoizing() {
            server.current_state().fingerprint
        } else {
            server.db.fingerprint()
        }
    }

    fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        self.0.borrow_mut().catch_up().fingerprint_parts()
    }

    fn object_kind(&self, name: u64) -> String {
        self.0.borrow().db.object_kind(name)
    }

    fn next_object_ids(&self) -> u64 {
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
        if !server.is_memoizing() {
            return server.db.begin_footprint();
        }
        server.recording = true;
        server.footprints.clear();
        server.footprints.extend(server.base_footprint.clone());
    }

    fn end_footprint(&mut self) {
        let server = self.0.get_mut();
        server.recording = false;
        server.db.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        let server = self.0.borrow();
        if !server.is_memoizing() {
            return server.db.footprint();
        }
        match &server.footprints[..] {
            [] => Footprint::default(),
            [one] => Footprint::clone(one),
            all => union_footprints(all),
        }
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

impl Reduce for Memoized {
    fn has_verified_footprints(&self) -> bool {
        self.0.borrow().db.has_verified_footprints()
    }

    fn exposes_session_ids(&self) -> bool {
        self.0.borrow().db.exposes_session_ids()
    }

    fn track_usage(&mut self, options: UsageOptions) {
        self.0.get_mut().configure(|db| db.track_usage(options));
    }

    fn usage_summary(&self) -> UsageSummary {
        self.0.borrow().db.usage_summary()
    }

    fn abstract_state(&mut self) -> Option<&mut dyn AbstractState> {
        self.0.get_mut().catch_up().abstract_state()
    }

    fn is_memoizable(&self) -> bool {
        false
    }

    fn session_renaming(&mut self) -> Option<&mut dyn RenameSessions> {
        let is_supported = self.0.get_mut().db.session_renaming().is_some();
        is_supported.then_some(self)
    }

    fn response_interning(&mut self) -> Option<&mut dyn InternResponses> {
        Some(self)
    }

    fn memoization(&mut self) -> Option<&mut dyn Memoize> {
        Some(self)
    }
}

fn renaming_of(db: &mut BoxedEngine) -> &mut dyn RenameSessions {
    db.session_renaming()
        .expect("the wrapper renames sessions only if its server does")
}

impl RenameSessions for Memoized {
    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128 {
        let server = self.0.get_mut();
        if !server.is_memoizing() || renaming.number == 0 {
            return renaming_of(server.catch_up()).fingerprint_renamed(renaming);
        }
        let key = (server.state_id(), renaming.number);
        if let Some(cached) = server.table.renamed.get(&key) {
            return *cached;
        }
        let renamed = renaming_of(server.catch_up()).fingerprint_renamed(renaming);
        server.table.renamed.insert(key, renamed);
        renamed
    }

    fn session_color(&mut self, session: SessionId, single: &Renaming) -> u128 {
        let server = self.0.get_mut();
        if !server.is_memoizing() || single.number == 0 {
            return renaming_of(server.catch_up()).session_color(session, single);
        }
        let key = (server.state_id(), session, single.number);
        if let Some(cached) = server.table.colors.get(&key) {
            return *cached;
        }
        let db = server.catch_up();
        // A session's color (the hash by which symmetry reduction sorts sessions) is computed from
        // the server's cached digests. Computing the fingerprint brings those up to date.
        db.fingerprint();
        let color = renaming_of(db).session_color(session, single);
        server.table.colors.insert(key, color);
        color
    }
}

impl InternResponses for Memoized {
    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult {
        let server = self.0.get_mut();
        if !server.is_on() {
            return SubmitResult::Other(server.db.submit(session, request));
        }
        match server.apply(Operation::Submit(session, request.clone())) {
            Outcome::Interned(number) => SubmitResult::Interned(number),
            Outcome::Other(progress) => SubmitResult::Other(progress),
            Outcome::Nothing => unreachable!("a request always has an outcome"),
        }
    }

    fn interned_response(&self, number: u32) -> Response {
        self.0.borrow().table.responses[number as usize].clone()
    }
}

impl Memoize for Memoized {
    fn set_memo_mode(&mut self, mode: MemoMode, sessions: u8) {
        self.0.get_mut().set_mode(mode, sessions);
    }

    fn memo_stats(&self) -> (u64, u64) {
        self.0.borrow().steps
    }

    fn bypass(&mut self, work: &mut dyn FnMut(&mut BoxedEngine)) {
        let server = self.0.get_mut();
        work(server.catch_up());
        if server.is_memoizing() {
            server.check_rules();
        }
    }
}
