//! Implements [`Session`], [`Host`] and [`Task`] on top of the mailbox of the process that is being
//! polled.

use std::future::{Future, poll_fn};
use std::panic::Location;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_engine::splitmix;
use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::program::coarse_time;
use rowlock_model::{
    BatchResult, DbError, Dialect, Elapsed, Host, QueryResult, Session, Task, Value,
};
use rowlock_testbed::programs::ExitDoubt;

use super::mailbox::{
    self, Caller, EmittedEvent, HostRequest, HostResponse, RequestOrigin, Sleep, Wake,
};
use super::rewriting::Link;

/// A simulated database connection. It is valid only inside the process that it was given to.
#[derive(Debug)]
pub struct SimSession {
    pub(super) dialect: Dialect,
    pub(super) local: u16,
    /// Whether the explorer keeps the session open for the next call of the process's step
    /// function. Dropping the handle then does not close it.
    pub(super) harness_owned: bool,
    /// The state for rewriting this session's statements. It is set only while Rowlock tests a
    /// suggested fix, such as adding `FOR UPDATE` to a query.
    pub(super) link: Option<Box<Link>>,
}

/// The runtime environment of a simulated process. It is valid only inside that process.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SimHost;

/// A future that submits its request when first polled.
struct RequestFuture {
    request: Option<HostRequest>,
    caller: Caller,
    id: Option<u32>,
}

impl RequestFuture {
    fn new(request: HostRequest) -> RequestFuture {
        RequestFuture {
            request: Some(request),
            caller: Caller::default(),
            id: None,
        }
    }

    fn called_by(mut self, caller: Caller) -> RequestFuture {
        self.caller = caller;
        self
    }

    #[track_caller]
    fn sleep(duration: Duration, is_timeout: bool) -> RequestFuture {
        RequestFuture::new(HostRequest::Sleep(Sleep {
            micros: i64::try_from(duration.as_micros()).unwrap_or(i64::MAX),
            is_timeout,
            caller: Location::caller(),
        }))
    }
}

impl Future for RequestFuture {
    type Output = HostResponse;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<HostResponse> {
        if let Some(request) = self.request.take() {
            self.id =
                mailbox::with(|mailbox| mailbox.submit(request, self.caller, cx.waker().clone()));
            // No process is being polled. That happens when the explorer drops a process, and one
            // of its destructors polls once to send a last statement, which then never runs.
            // Request another poll, so that any other use outside a process panics instead of
            // hanging.
            if self.id.is_none() {
                cx.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        let response = mailbox::with_current(|mailbox| {
            let id = self.id.expect("a finished request is not polled again");
            mailbox.take_response(id, cx.waker())
        });
        match response {
            Some(response) => {
                self.id = None;
                Poll::Ready(response)
            }
            None => Poll::Pending,
        }
    }
}

impl Drop for RequestFuture {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            mailbox::with(|mailbox| mailbox.abandon(id));
        }
    }
}

impl SimSession {
    pub(super) async fn send_statement(
        &self,
        sql: &str,
        args: &[Value],
        caller: Caller,
    ) -> Result<QueryResult, DbError> {
        let request = HostRequest::Exec(self.local, sql.into(), args.into());
        match RequestFuture::new(request).called_by(caller).await {
            HostResponse::Exec(result) => result,
            other => unreachable!("unexpected response to a statement: {other:?}"),
        }
    }

    pub(super) async fn send_batch(
        &self,
        sql: &str,
        caller: Caller,
    ) -> Result<BatchResult, DbError> {
        let request = HostRequest::Batch(self.local, sql.into());
        match RequestFuture::new(request).called_by(caller).await {
            HostResponse::Batch(result) => result,
            other => unreachable!("unexpected response to a script: {other:?}"),
        }
    }

    pub(super) async fn send_request(&self, request: ClientRequest) -> Arc<ClientReply> {
        match RequestFuture::new(HostRequest::Client(self.local, Arc::new(request))).await {
            HostResponse::Client(reply) => reply,
            other => unreachable!("unexpected response to a protocol request: {other:?}"),
        }
    }
}

impl Session for SimSession {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    #[track_caller]
    fn execute(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send {
        let caller = Caller(Some(Location::caller()));
        async move {
            match self.link {
                None => self.send_statement(sql, args, caller).await,
                Some(_) => Box::pin(self.rewritten_statement(sql, args)).await,
            }
        }
    }

    #[track_caller]
    fn batch_execute(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<BatchResult, DbError>> + Send {
        let caller = Caller(Some(Location::caller()));
        async move {
            match self.link {
                None => self.send_batch(sql, caller).await,
                Some(_) => Box::pin(self.rewritten_batch(sql)).await,
            }
        }
    }

    async fn take_notification(&mut self, waits: bool) -> Result<QueryResult, DbError> {
        let session = self.local;
        match RequestFuture::new(HostRequest::Receive { session, waits }).await {
            HostResponse::Exec(result) => result,
            other => unreachable!("unexpected response to a wait for a notification: {other:?}"),
        }
    }

    async fn close(mut self) -> Result<(), DbError> {
        if self.link.is_some() {
            Box::pin(self.end_added_transaction()).await;
        }
        let local = self.local;
        poll_fn(|cx| {
            mailbox::with_current(|mailbox| {
                let queue = &mut mailbox.queues[usize::from(local)];
                if !queue.queue.is_empty() {
                    queue.closer = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                mailbox.close(local);
                Poll::Ready(())
            })
        })
        .await;
        Ok(())
    }
}

impl SimHost {
    /// Replaces the session at index `slot` of `Worker::sessions` with `session`, for example after
    /// a reconnect. The next call of the step function receives `session` at that index.
    pub fn keep(&self, slot: usize, mut session: SimSession) {
        session.harness_owned = true;
        mailbox::with_current(|mailbox| mailbox.session_slots[slot] = session.local);
    }
}

impl SimSession {
    /// Returns whether the explorer keeps the session open when this handle is dropped, and passes
    /// it to the next call of the step function.
    pub fn is_harness_owned(&self) -> bool {
        self.harness_owned
    }
}

/// The operations of a process that replays the recorded behavior of an external program. See
/// [`ProcessSpec::external`](crate::ProcessSpec::external).
#[doc(hidden)]
impl SimSession {
    /// Sends a wire protocol request and waits for the reply.
    pub async fn send(
        &mut self,
        request: ClientRequest,
        origin: RequestOrigin,
    ) -> Arc<ClientReply> {
        mailbox::with_current(|mailbox| {
            let requests = &mut mailbox.origins.requests;
            requests.retain(|(local, _)| *local != self.local);
            requests.push((self.local, origin));
        });
        match self.link {
            None => self.send_request(request).await,
            Some(_) => Box::pin(self.rewritten_request(request)).await,
        }
    }

    /// Returns a future that never completes. From its first poll until it is dropped, the explorer may
    /// abort the session's pending statement, as PostgreSQL does on a `CancelRequest`.
    pub fn cancellation(&self) -> impl Future<Output = ()> + use<> {
        let request = RequestFuture::new(HostRequest::Cancel(self.local));
        async move {
            request.await;
        }
    }

    /// Waits until the idle session has notifications, which are in the report of the result.
    /// If the server terminates the session instead, the result has its error.
    pub async fn notified(&self) -> Arc<ClientReply> {
        match RequestFuture::new(HostRequest::Notified(self.local)).await {
            HostResponse::Client(reply) => reply,
            other => unreachable!("unexpected response to a wait for notifications: {other:?}"),
        }
    }

    /// Gives up the handle without closing the session.
    pub fn leave_open(mut self) {
        self.harness_owned = true;
    }

    /// Like [`leave_open`](Self::leave_open), for a session that an exiting program may have closed itself. A lock
    /// that the session still holds makes the search incomplete, instead of violating `no leak`.
    pub fn leave_in_doubt(self) {
        mailbox::with_current(|mailbox| mailbox.perhaps_closed.push(self.local));
        self.leave_open();
    }
}

#[doc(hidden)]
impl SimHost {
    /// Reads the clock and advances it by `micros`, so that every later reading by any process or by
    /// the server is greater.
    pub fn tick(&self, micros: u32) -> i64 {
        mailbox::with_current(|mailbox| {
            mailbox.observed.clock = true;
            let now_micros = mailbox.now_micros + i64::from(mailbox.ticks);
            mailbox.ticks += micros;
            now_micros
        })
    }

    /// Returns the time in microseconds since 1970, rounded down to the 10 ms resolution of
    /// external programs' clocks, without recording that the process has read it. If the result
    /// affects what the process does, it must also call
    /// [`observe_coarse_time`](Self::observe_coarse_time). Otherwise the explorer would reuse that
    /// behavior at other times.
    pub fn peek_coarse_time(&self) -> i64 {
        mailbox::with_current(|mailbox| coarse_time(mailbox.now_micros))
    }

    /// Records that the current step of the process depends on the time that `peek_coarse_time`
    /// returns. The explorer then reuses the result of this step only at the same rounded time.
    pub fn observe_coarse_time(&self) {
        mailbox::with_current(|mailbox| mailbox.observed.coarse_clock = true);
    }

    /// Waits until a timer of an external program fires. That requires that the timer is due, and
    /// that either the program has no statement that could complete, or the explorer has paused it.
    /// Returns `true` in the second case, in which the timer acts as a timeout for a slow reply.
    pub async fn wake(&self, wake: Wake) -> bool {
        let response = RequestFuture::new(HostRequest::Wake(wake)).await;
        matches!(response, HostResponse::Performed)
    }

    /// Records the number that the current step has in the recording of an external program, so
    /// that a report can refer back to that step.
    pub fn note_recorded_step(&self, step: usize) {
        mailbox::with_current(|mailbox| mailbox.origins.step = Some(step));
    }

    /// Declares whether the current step of an external program only repeats an earlier one, as
    /// another iteration of a polling loop does.
    pub fn set_repeating(&self, is_repeating: bool) {
        mailbox::with_current(|mailbox| mailbox.is_repeating = is_repeating);
    }

    /// Never returns. While this is pending, the program counts as finished.
    pub async fn idle(&self) {
        RequestFuture::new(HostRequest::Local(ClientAction::WaitForSignal("".into()))).await;
    }

    /// Tells the scheduler of the episodes that an outage has refused `count` more connections.
    #[doc(hidden)]
    pub fn note_refusals(&self, count: u64) {
        self.emit(super::REFUSALS_EVENT, &[Value::Int(count as i64)]);
    }

    /// Tells the scheduler of the episodes that `SIGTERM` has ended the program at once.
    #[doc(hidden)]
    pub fn note_unhandled_signal(&self) {
        self.emit(super::UNHANDLED_SIGNAL_EVENT, &[]);
    }

    /// Waits until the scheduler of the episodes starts this instance of a worker. Returns
    /// [`Disruption::StartWithoutServer`] if that happens during an outage.
    pub async fn await_start(&self) -> Option<Disruption> {
        let disruption = Disruption::StartWithoutServer;
        let starts = [
            ClientAction::WaitForSignal("".into()),
            ClientAction::Disrupt(disruption),
        ];
        let chosen = self.perform_one("fault", &starts).await;
        (chosen == Some(1)).then_some(disruption)
    }

    /// Records that the program of a worker has ended unsuccessfully, which may be accepted.
    pub fn note_exit_failure(&self) {
        self.emit(super::EXIT_FAILURE_EVENT, &[]);
    }

    /// Records that only a possible timeout excuses the failure of a worker's program.
    pub fn note_doubtful_exit(&self, doubt: ExitDoubt) {
        self.emit(super::doubtful_exit_event(doubt), &[]);
    }

    /// Asks the scheduler of the episodes to restart this process after it has exited.
    pub fn request_restart(&self) {
        self.emit(super::RESTART_EVENT, &[]);
    }

    /// Waits until the scheduler of the episodes decides to add the job with this number, and then
    /// emits an event about that job for the monitors.
    pub async fn await_job(&self, job: u32) {
        self.perform_one(ENQUEUE, &[ClientAction::Enqueue(job)])
            .await;
        self.emit(ENQUEUE, &[Value::text(job.to_string())]);
    }

    /// Like [`await_job`](Self::await_job), for a producer that can keep the transaction of the job open.
    /// Returns whether the scheduler wants that. The transaction must then not commit before
    /// [`await_commit`](Self::await_commit) has returned.
    pub async fn await_job_or_late_job(&self, job: u32) -> bool {
        let actions = [ClientAction::Enqueue(job), ClientAction::HoldCommit(job)];
        let is_late = self.perform_one(ENQUEUE, &actions).await == Some(1);
        if is_late {
            self.await_job(job).await;
        } else {
            self.emit(ENQUEUE, &[Value::text(job.to_string())]);
        }
        is_late
    }

    /// Waits until the scheduler of the episodes lets the [late job](Self::await_job_or_late_job) with this
    /// number commit.
    pub async fn await_commit(&self, job: u32) {
        self.perform_one(ENQUEUE, &[ClientAction::ReleaseCommit(job)])
            .await;
    }

    /// Tells the scheduler of the episodes that adding the job with this number has failed for
    /// `reason`, and waits until the job is to be added again. That happens only if an injected fault
    /// may have caused the failure. The monitors already know of the job, so they get no event.
    pub async fn await_retry(&self, job: u32, reason: &str) {
        self.emit(super::PRODUCER_FAILURE_EVENT, &[Value::text(reason)]);
        self.perform_one(ENQUEUE, &[ClientAction::Enqueue(job)])
            .await;
    }

    /// Records an HTTP response of an external program, or how it exits.
    pub fn answer(&self, answer: rowlock_oracle::Answer) {
        mailbox::with_current(|mailbox| mailbox.answers.push(answer));
    }

    /// Records that the last [answer](Self::answer) is a failure that does not end the program,
    /// such as an HTTP response with status 500. Like an unsuccessful exit, it violates the
    /// built-in property `failed`.
    pub fn fail(&self, reason: String) {
        mailbox::with_current(|mailbox| {
            mailbox.failure.get_or_insert(reason);
        });
    }

    /// Records output of an external program, which a counterexample shows.
    pub fn print(&self, text: &str) {
        mailbox::with_current(|mailbox| mailbox.output.push_str(text));
    }
}

impl Drop for SimSession {
    fn drop(&mut self) {
        if !self.harness_owned {
            mailbox::with(|mailbox| mailbox.close(self.local));
        }
    }
}

impl Host for SimHost {
    type Session = SimSession;
    type Task<T: Send + 'static> = SimTask<T>;

    async fn connect(&self) -> Result<SimSession, DbError> {
        match RequestFuture::new(HostRequest::Connect).await {
            HostResponse::Connected(Ok(())) => Ok(mailbox::with_current(|mailbox| SimSession {
                dialect: mailbox.dialect,
                local: (mailbox.queues.len() - 1) as u16,
                harness_owned: false,
                link: None,
            })),
            HostResponse::Connected(Err(error)) => Err(error),
            other => unreachable!("unexpected response to a connect request: {other:?}"),
        }
    }

    fn now_micros(&self) -> i64 {
        mailbox::with_current(|mailbox| {
            mailbox.observed.clock = true;
            mailbox.now_micros
        })
    }

    #[track_caller]
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        let sleep = RequestFuture::sleep(duration, false);
        async move {
            sleep.await;
        }
    }

    #[track_caller]
    fn background_sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        let sleep = RequestFuture::sleep(duration, true);
        async move {
            sleep.await;
        }
    }

    #[track_caller]
    fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> + Send
    where
        F::Output: Send,
    {
        let mut sleep = RequestFuture::sleep(duration, true);
        async move {
            let mut future = Box::pin(future);
            poll_fn(move |cx| {
                if let Poll::Ready(output) = future.as_mut().poll(cx) {
                    return Poll::Ready(Ok(output));
                }
                Pin::new(&mut sleep).poll(cx).map(|_| Err(Elapsed))
            })
            .await
        }
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> SimTask<T> {
        let end = Arc::new(Mutex::new(JoinState {
            result: None,
            is_done: false,
            joiner: None,
        }));
        let guard = CompletionGuard(Arc::clone(&end));
        let task = Box::pin(async move {
            let guard = guard;
            let result = future.await;
            lock(&guard.0).result = Some(result);
        });
        // A task spawned by a destructor of a discarded process never runs.
        let id = mailbox::with(|mailbox| {
            let id = mailbox.next_task;
            mailbox.next_task += 1;
            mailbox.spawned.push((id, task));
            id
        });
        SimTask {
            id: id.unwrap_or(usize::MAX),
            end,
        }
    }

    fn random(&self) -> u64 {
        mailbox::with_current(|mailbox| {
            mailbox.observed.identity = true;
            mailbox.draws += 1;
            splitmix::nth(((mailbox.process as u64 + 1) << 32).wrapping_add(mailbox.draws))
        })
    }

    fn process_name(&self) -> Arc<str> {
        mailbox::with_current(|mailbox| {
            mailbox.observed.identity = true;
            Arc::clone(&mailbox.name)
        })
    }

    fn name_step(&self, name: &str) {
        mailbox::with(|mailbox| mailbox.label = Some((mailbox.current_task, name.into())));
    }

    async fn perform_one(&self, step: &str, actions: &[ClientAction]) -> Option<usize> {
        // Make all actions pending at once, so that the explorer tries each of them in a different
        // run. Once one has been performed, dropping `requests` withdraws the others.
        let request =
            |action: &ClientAction| RequestFuture::new(HostRequest::Local(action.clone()));
        let mut requests: Vec<RequestFuture> = actions.iter().map(request).collect();
        poll_fn(|cx| {
            let performed = requests.iter_mut().position(|request| {
                if request.id.is_none() {
                    self.name_step(step);
                }
                Pin::new(request).poll(cx).is_ready()
            });
            performed.map_or(Poll::Pending, |at| Poll::Ready(Some(at)))
        })
        .await
    }

    fn emit(&self, name: &str, values: &[Value]) {
        // Events emitted by destructors of a discarded process are ignored.
        mailbox::with(|mailbox| {
            mailbox.emitted.push(EmittedEvent {
                name: name.into(),
                values: values.into(),
            });
        });
    }
}

/// The completion state of a task, shared with its handle.
struct JoinState<T> {
    result: Option<T>,
    is_done: bool,
    joiner: Option<Waker>,
}

fn lock<T>(end: &Mutex<JoinState<T>>) -> MutexGuard<'_, JoinState<T>> {
    end.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks a task as done when its future is dropped, whether or not it finished.
struct CompletionGuard<T>(Arc<Mutex<JoinState<T>>>);

impl<T> Drop for CompletionGuard<T> {
    fn drop(&mut self) {
        let mut end = lock(&self.0);
        end.is_done = true;
        if let Some(joiner) = end.joiner.take() {
            joiner.wake();
        }
    }
}

/// A handle to a task of a simulated process. Dropping the handle detaches the task.
pub struct SimTask<T> {
    id: usize,
    end: Arc<Mutex<JoinState<T>>>,
}

impl<T> std::fmt::Debug for SimTask<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimTask").field("id", &self.id).finish()
    }
}

impl<T: Send> Task<T> for SimTask<T> {
    async fn join(self) -> Option<T> {
        poll_fn(|cx| {
            let mut end = lock(&self.end);
            if !end.is_done {
                end.joiner = Some(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(end.result.take())
        })
        .await
    }

    fn abort(&self) {
        mailbox::with(|mailbox| mailbox.aborted.push(self.id));
    }
}
