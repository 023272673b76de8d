//! A fake host for unit tests, whose sessions get their results from a closure. It is deterministic
//! and single-threaded, and its clock advances only when all tasks are waiting.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use rowlock_model::{
    BatchResult, Column, DbError, Dialect, Elapsed, ErrorClass, Host, QueryResult, Row, Session,
    Task, Value,
};

use crate::claim::HostPool;

/// A call to the fake server: a statement, or the opening or closing of a session.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// The zero-based index of the call, counting connects.
    pub(crate) number: usize,
    pub(crate) sql: String,
    pub(crate) args: Vec<Value>,
    /// The limit on the wait for the reply, if the caller has requested one.
    pub(crate) limit: Option<Duration>,
}

/// The result of a call and the delay before it arrives.
pub(crate) struct FakeResponse {
    pub(crate) result: Result<QueryResult, DbError>,
    pub(crate) delay: Duration,
}

impl From<Result<QueryResult, DbError>> for FakeResponse {
    fn from(result: Result<QueryResult, DbError>) -> FakeResponse {
        FakeResponse {
            result,
            delay: Duration::ZERO,
        }
    }
}

type Responder = Box<dyn FnMut(&Call) -> FakeResponse + Send>;

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Default)]
struct State {
    now_micros: i64,
    calls: usize,
    sessions: usize,
    open: usize,
    log: Vec<String>,
    spawned: Vec<(usize, BoxedTask)>,
    next_task: usize,
    aborted: Vec<usize>,
    sleepers: Vec<(i64, Waker)>,
    /// The values that `random` returns, in order. It returns zero once they are used up.
    random: Vec<u64>,
    /// The dialect to report. Defaults to PostgreSQL.
    dialect: Option<Dialect>,
}

/// The fake host. Clones share the same state.
#[derive(Clone)]
pub(crate) struct FakeHost {
    state: Arc<Mutex<State>>,
    responder: Arc<Mutex<Responder>>,
}

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

impl FakeHost {
    /// Creates a host whose clock starts at `now_micros`. Opening a session is a call with the text
    /// `connect`, and closing one is a call with the text `close`.
    pub(crate) fn new<A: Into<FakeResponse>>(
        now_micros: i64,
        mut responder: impl FnMut(&Call) -> A + Send + 'static,
    ) -> FakeHost {
        let state = State {
            now_micros,
            ..State::default()
        };
        FakeHost {
            state: Arc::new(Mutex::new(state)),
            responder: Arc::new(Mutex::new(Box::new(move |call| responder(call).into()))),
        }
    }

    /// Returns an underlying pool that keeps no connection, and that no other test shares.
    pub(crate) fn host_pool() -> HostPool<FakeHost> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        HostPool {
            recycle: drop,
            record_unlocked: |_| {},
            is_exhausted: |_| false,
            is_reusable: |_, _| true,
            connect_outside: |host| Box::pin(host.connect()),
            identity: CREATED.fetch_add(1, Ordering::Relaxed).to_string().into(),
        }
    }

    /// Returns and clears the call log, which has one line per call. A line consists of the
    /// session's number, the SQL and any arguments, as in `1 COMMIT` or `2 UPDATE .. [7, x]`.
    pub(crate) fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).log)
    }

    pub(crate) fn open_sessions(&self) -> usize {
        lock(&self.state).open
    }

    pub(crate) fn set_random(&self, random: &[u64]) {
        lock(&self.state).random = random.to_vec();
    }

    /// Sets the dialect that sessions report.
    pub(crate) fn set_dialect(&self, dialect: Dialect) {
        lock(&self.state).dialect = Some(dialect);
    }

    fn call(
        &self,
        session: usize,
        sql: &str,
        args: &[Value],
        limit: Option<Duration>,
    ) -> (FakeResponse, i64) {
        let call = {
            let mut state = lock(&self.state);
            state.calls += 1;
            let args: Vec<String> = args.iter().map(ToString::to_string).collect();
            let args = if args.is_empty() {
                String::new()
            } else {
                format!(" [{}]", args.join(", "))
            };
            state.log.push(format!("{session} {sql}{args}"));
            state.calls - 1
        };
        let call = Call {
            number: call,
            sql: sql.to_owned(),
            args: args.to_vec(),
            limit,
        };
        let response = (lock(&self.responder))(&call);
        let after = i64::try_from(response.delay.as_micros()).unwrap();
        let until = lock(&self.state).now_micros + after;
        (response, until)
    }

    /// Waits until the clock reaches `until`, yielding at least once.
    async fn wait(&self, until: i64) {
        let mut polled = false;
        poll_fn(|context| {
            let mut state = lock(&self.state);
            if polled && state.now_micros >= until {
                return Poll::Ready(());
            }
            polled = true;
            if state.now_micros >= until {
                context.waker().wake_by_ref();
            } else {
                state.sleepers.push((until, context.waker().clone()));
            }
            Poll::Pending
        })
        .await;
    }

    /// Runs `main` and the tasks that it spawns until `main` completes.
    pub(crate) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let mut main = pin!(main);
        let mut tasks: BTreeMap<usize, (BoxedTask, Arc<Flag>)> = BTreeMap::new();
        let main_flag = Flag::raised();
        loop {
            if main_flag.take() {
                let waker = Waker::from(Arc::clone(&main_flag));
                if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return output;
                }
            }
            self.update_tasks(&mut tasks);
            let ready: Vec<usize> = tasks
                .iter()
                .filter(|(_, (_, flag))| flag.take())
                .map(|(id, _)| *id)
                .collect();
            for id in &ready {
                let Some((task, flag)) = tasks.get_mut(id) else {
                    continue;
                };
                let waker = Waker::from(Arc::clone(flag));
                if task
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_ready()
                {
                    tasks.remove(id);
                }
            }
            self.update_tasks(&mut tasks);
            let idle = !main_flag.is_raised() && tasks.values().all(|(_, f)| !f.is_raised());
            if idle {
                self.advance();
            }
        }
    }

    /// Adds newly spawned tasks to `tasks` and drops aborted ones.
    fn update_tasks(&self, tasks: &mut BTreeMap<usize, (BoxedTask, Arc<Flag>)>) {
        let (spawned, aborted) = {
            let mut state = lock(&self.state);
            (
                std::mem::take(&mut state.spawned),
                std::mem::take(&mut state.aborted),
            )
        };
        for (id, task) in spawned {
            tasks.insert(id, (task, Flag::raised()));
        }
        for id in aborted {
            tasks.remove(&id);
        }
    }

    /// Advances the clock to the earliest timer and wakes its tasks.
    fn advance(&self) {
        let woken = {
            let mut state = lock(&self.state);
            let next = state.sleepers.iter().map(|(until, _)| *until).min();
            let next = next.expect("deadlock: all tasks are blocked and no timer is pending");
            state.now_micros = state.now_micros.max(next);
            let sleepers = std::mem::take(&mut state.sleepers);
            let (woken, asleep) = sleepers.into_iter().partition(|(until, _)| *until <= next);
            state.sleepers = asleep;
            let woken: Vec<(i64, Waker)> = woken;
            woken
        };
        for (_, waker) in woken {
            waker.wake();
        }
    }
}

struct Flag(AtomicBool);

impl Flag {
    fn raised() -> Arc<Flag> {
        Arc::new(Flag(AtomicBool::new(true)))
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }

    fn is_raised(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

pub(crate) struct FakeSession {
    host: FakeHost,
    number: usize,
    /// The limit for the next request.
    limit: Option<Duration>,
}

impl Drop for FakeSession {
    fn drop(&mut self) {
        lock(&self.host.state).open -= 1;
    }
}

impl Session for FakeSession {
    fn dialect(&self) -> Dialect {
        let dialect = lock(&self.host.state).dialect;
        dialect.unwrap_or(Dialect::Postgres)
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let (response, until) = self.host.call(self.number, sql, args, self.limit.take());
        self.host.wait(until).await;
        response.result
    }

    /// Treats the whole script as a single statement.
    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let mut batch = BatchResult::default();
        match self.execute(sql, &[]).await {
            Ok(result) => batch.replies.push(result),
            Err(error) if error.class == ErrorClass::ConnectionLost => return Err(error),
            Err(error) => batch.error = Some(error),
        }
        Ok(batch)
    }

    /// Only records the limit in the next [`Call`]. The responder decides whether it passes.
    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    async fn close(self) -> Result<(), DbError> {
        let (response, until) = self.host.call(self.number, "close", &[], self.limit);
        self.host.wait(until).await;
        response.result.map(drop)
    }
}

#[derive(Debug)]
pub(crate) struct FakeTask<T> {
    id: usize,
    state: Arc<Mutex<State>>,
    output: Arc<Mutex<Option<T>>>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("State")
    }
}

impl<T: Send> Task<T> for FakeTask<T> {
    async fn join(self) -> Option<T> {
        lock(&self.output).take()
    }

    fn abort(&self) {
        lock(&self.state).aborted.push(self.id);
    }
}

impl Host for FakeHost {
    type Session = FakeSession;
    type Task<T: Send + 'static> = FakeTask<T>;

    async fn connect(&self) -> Result<FakeSession, DbError> {
        let number = {
            let mut state = lock(&self.state);
            state.sessions += 1;
            state.sessions
        };
        let (response, until) = self.call(number, "connect", &[], None);
        self.wait(until).await;
        response.result?;
        lock(&self.state).open += 1;
        Ok(FakeSession {
            host: self.clone(),
            number,
            limit: None,
        })
    }

    fn now_micros(&self) -> i64 {
        lock(&self.state).now_micros
    }

    async fn sleep(&self, duration: Duration) {
        let until = self.now_micros() + i64::try_from(duration.as_micros()).unwrap();
        self.wait(until).await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        let mut future = pin!(future);
        let mut timer = pin!(self.sleep(duration));
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => timer.as_mut().poll(context).map(|()| Err(Elapsed)),
        })
        .await
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> FakeTask<T> {
        let output = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&output);
        let mut state = lock(&self.state);
        state.next_task += 1;
        let id = state.next_task;
        let task = Box::pin(async move {
            let value = future.await;
            *lock(&slot) = Some(value);
        });
        state.spawned.push((id, task));
        FakeTask {
            id,
            state: Arc::clone(&self.state),
            output,
        }
    }

    fn random(&self) -> u64 {
        let mut state = lock(&self.state);
        if state.random.is_empty() {
            0
        } else {
            state.random.remove(0)
        }
    }

    fn process_name(&self) -> Arc<str> {
        "fake".into()
    }
}

/// Returns a result with a command tag and an affected row count.
pub(crate) fn affected(tag: &str, affected: u64) -> QueryResult {
    QueryResult {
        affected,
        ..QueryResult::tag(tag)
    }
}

/// Returns a `SELECT` result with the given rows.
pub(crate) fn rows(columns: &[&str], rows: &[&[Value]]) -> QueryResult {
    let column = |name: &&str| Column {
        name: (*name).into(),
        type_name: "int8".into(),
    };
    QueryResult {
        columns: columns.iter().map(column).collect(),
        rows: rows.iter().map(|row| Row::from(row.to_vec())).collect(),
        affected: rows.len() as u64,
        ..QueryResult::tag("SELECT")
    }
}

/// Returns an error of MySQL or MariaDB with this number and SQLSTATE.
pub(crate) fn mysql_error(number: u16, sqlstate: &str) -> DbError {
    let class = ErrorClass::from_errno(number, sqlstate);
    DbError {
        state: sqlstate.as_bytes().try_into().ok(),
        ..DbError::new(class, &number.to_string(), "the message")
    }
}
