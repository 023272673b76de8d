//! A [`Host`] that runs under shuttle's scheduler, for tasks of one process that share memory and
//! use a simulated PostgreSQL. Every statement is a scheduling point. The code between two
//! statements or awaits is one atomic step; loom covers finer interleavings.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use rowlock_engine::database::{Audit, Database, Progress, Request, Response, ServerEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{
    BatchResult, DbError, Dialect, Elapsed, Host, Isolation, QueryResult, Session, Task, Value,
};
use rowlock_postgres::Postgres;
use shuttle::future::{JoinHandle, spawn, yield_now};
use shuttle::rand::{RngCore, thread_rng};
use shuttle::sync::atomic::AtomicUsize;

struct ServerState {
    db: Postgres,
    isolation: Isolation,
    /// The responses for sessions that were blocked.
    responses: BTreeMap<SessionId, Response>,
    /// The tasks waiting for such a response.
    wakers: BTreeMap<SessionId, Waker>,
}

impl ServerState {
    /// Performs pending server events in random order, resuming waiters and resolving deadlocks.
    /// Returns the tasks to wake.
    fn settle(&mut self) -> Vec<Waker> {
        let mut woken = Vec::new();
        loop {
            let mut pending = Vec::new();
            self.db.pending(&mut pending);
            // Resume granted waiters first, because the deadlock check runs only after a second.
            let resumes = |i: &ServerEvent| matches!(i, ServerEvent::Resume(_));
            if pending.iter().any(resumes) {
                pending.retain(resumes);
            }
            if pending.is_empty() {
                return woken;
            }
            let chosen = (thread_rng().next_u64() % pending.len() as u64) as usize;
            let event = pending[chosen];
            let (ServerEvent::Resume(session) | ServerEvent::Deadlock(session)) = event else {
                panic!("{event:?} is not expected without timers, pauses and poolers");
            };
            if let Progress::Done(response) = self.db.apply_event(event) {
                self.responses.insert(session, response);
                woken.extend(self.wakers.remove(&session));
            }
        }
    }
}

thread_local! {
    /// The databases of this thread's tests, by ID. A database stays on one thread, as do all tasks
    /// under shuttle.
    static WORLDS: RefCell<BTreeMap<u64, ServerState>> = const { RefCell::new(BTreeMap::new()) };
}

/// A handle to a database. Dropping it removes the database.
#[derive(Debug)]
struct DatabaseHandle {
    number: u64,
    /// The number of statements so far. Incrementing it is a scheduling point for shuttle. Yielding
    /// would not work, because PCT gives a yielding task the lowest priority.
    statements: AtomicUsize,
}

impl Drop for DatabaseHandle {
    fn drop(&mut self) {
        let _ = WORLDS.try_with(|worlds| worlds.borrow_mut().remove(&self.number));
    }
}

/// A simulated process. Clones refer to the same process.
#[derive(Clone, Debug)]
pub(crate) struct ShuttleHost(Arc<DatabaseHandle>);

impl ShuttleHost {
    /// Creates a process with a database initialized by `setup`. Its sessions use `isolation`.
    pub(crate) fn new(setup: &str, isolation: Isolation) -> ShuttleHost {
        let mut db = Postgres::default();
        let session = db.connect(None);
        // Shuttle runs its tasks on coroutines, whose stack size the tests set.
        rowlock_engine::stack::assume_sufficient();
        let done = db.submit(session, &Request::Batch(setup.into()));
        assert!(
            matches!(&done, Progress::Done(Response::Batch(Ok(batch))) if batch.error.is_none()),
            "the setup failed: {done:?}"
        );
        db.terminate(session);
        let world = ServerState {
            db,
            isolation,
            responses: BTreeMap::new(),
            wakers: BTreeMap::new(),
        };
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        WORLDS.with(|worlds| worlds.borrow_mut().insert(number, world));
        ShuttleHost(Arc::new(DatabaseHandle {
            number,
            statements: AtomicUsize::new(0),
        }))
    }

    /// Lets shuttle switch to another task.
    fn scheduling_point(&self) {
        self.0.statements.fetch_add(1, Ordering::Relaxed);
    }

    /// Calls `f` with the database state. `f` must not block.
    fn with_server<T>(&self, f: impl FnOnce(&mut ServerState) -> T) -> T {
        WORLDS.with(|worlds| {
            let mut worlds = worlds.borrow_mut();
            f(worlds
                .get_mut(&self.0.number)
                .expect("the database lives as long as its handle"))
        })
    }

    /// Runs a query on the committed state and returns its integer result.
    pub(crate) fn query_int(&self, sql: &str) -> i64 {
        let rows = self.with_server(|world| {
            let query = world.db.prepare(sql);
            world.db.query(query, &[])
        });
        rows.expect("the query is valid")[0][0]
            .as_int()
            .expect("a number")
    }
}

impl Host for ShuttleHost {
    type Session = ShuttleSession;
    type Task<T: Send + 'static> = ShuttleTask<T>;

    async fn connect(&self) -> Result<ShuttleSession, DbError> {
        self.scheduling_point();
        let id = self.with_server(|world| world.db.connect(Some(world.isolation)));
        Ok(ShuttleSession {
            id,
            host: self.clone(),
        })
    }

    fn now_micros(&self) -> i64 {
        self.with_server(|world| world.db.now_micros())
    }

    async fn sleep(&self, duration: Duration) {
        // These tests do not depend on time.
        let _ = duration;
        yield_now().await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        // Timeouts never fire. A task that blocks forever is a deadlock, which shuttle reports.
        let _ = duration;
        Ok(future.await)
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> ShuttleTask<T> {
        ShuttleTask(spawn(future))
    }

    fn random(&self) -> u64 {
        thread_rng().next_u64()
    }

    fn process_name(&self) -> Arc<str> {
        "service".into()
    }
}

/// A task under shuttle's scheduler.
pub(crate) struct ShuttleTask<T>(JoinHandle<T>);

impl<T: Send> Task<T> for ShuttleTask<T> {
    async fn join(self) -> Option<T> {
        self.0.await.ok()
    }

    fn abort(&self) {
        self.0.abort();
    }
}

/// A session of the simulated server.
pub(crate) struct ShuttleSession {
    id: SessionId,
    host: ShuttleHost,
}

impl ShuttleSession {
    async fn send(&mut self, request: impl FnOnce(&mut Postgres) -> Request) -> Response {
        self.host.scheduling_point();
        let (done, woken) = self.host.with_server(|world| {
            let request = request(&mut world.db);
            let done = world.db.submit(self.id, &request);
            (done, world.settle())
        });
        woken.into_iter().for_each(Waker::wake);
        if let Progress::Done(response) = done {
            return response;
        }
        poll_fn(|context| {
            self.host
                .with_server(|world| match world.responses.remove(&self.id) {
                    Some(response) => Poll::Ready(response),
                    None => {
                        world.wakers.insert(self.id, context.waker().clone());
                        Poll::Pending
                    }
                })
        })
        .await
    }
}

impl Session for ShuttleSession {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let response = self.send(|db| Request::Exec(db.prepare(sql), args.into()));
        match response.await {
            Response::Exec(result) => result,
            Response::Batch(_) => unreachable!("a single statement returned a batch result"),
        }
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        match self.send(|_| Request::Batch(sql.into())).await {
            Response::Batch(result) => result,
            Response::Exec(_) => unreachable!("a batch returned a single-statement result"),
        }
    }

    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

impl Drop for ShuttleSession {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        let woken = self.host.with_server(|world| {
            if world.db.is_terminated(self.id) {
                return Vec::new();
            }
            world.db.terminate(self.id);
            world.settle()
        });
        woken.into_iter().for_each(Waker::wake);
    }
}
