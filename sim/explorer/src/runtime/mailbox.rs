//! The state behind simulated sessions and hosts: the requests of a process and their responses.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Waker;

use rowlock_engine::database::Response;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{ProtocolStep, Statement, StatementKind};
use rowlock_model::{BatchResult, DbError, Dialect, Outcome, QueryResult, Value};

/// Identifies a request in the recording of an external program.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestOrigin {
    /// The number of the recorded step in which the program sent the request.
    pub step: usize,
    /// The number that the recording gives to the session on which the request was sent.
    pub session: usize,
}

/// The position of an external program in the recording of its behavior. Reports use it to look up
/// details of a step, such as the call stack of a statement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    /// The origin of the latest request on each session.
    pub(crate) requests: Vec<(u16, RequestOrigin)>,
    /// The number of the latest recorded step that the program has taken.
    pub(crate) step: Option<usize>,
}

/// All values are equal. The explorer detects nondeterminism by comparing the results of two polls,
/// and must ignore this data, which is used only in reports.
impl PartialEq for Origins {
    fn eq(&self, _: &Origins) -> bool {
        true
    }
}

impl Eq for Origins {}

/// The source location of the call, such as `Session::execute`, that made a request, if it is
/// known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Caller(pub(crate) Option<&'static Location<'static>>);

/// All values are equal. As with [`Origins`], the check for nondeterminism must ignore this data,
/// which is used only in reports.
impl PartialEq for Caller {
    fn eq(&self, _: &Caller) -> bool {
        true
    }
}

impl Eq for Caller {}

/// The name of a step.
pub(crate) type Label = Arc<str>;

/// A request from a process to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HostRequest {
    /// Runs one statement on a session of the process.
    Exec(u16, Arc<str>, Arc<[Value]>),
    /// Runs a script on a session of the process.
    Batch(u16, Arc<str>),
    /// Sends a wire protocol request on a session of the process.
    Client(u16, Arc<ClientRequest>),
    /// Waits for notifications on an idle session of an external program. The session remains
    /// available for statements during the wait.
    Notified(u16),
    /// Tries to cancel the pending statement on a session of an external program. This request gets no
    /// response. The process withdraws it when that statement is answered.
    Cancel(u16),
    /// Opens a new session.
    Connect,
    /// Sleeps on the host clock.
    Sleep(Sleep),
    /// Waits for the timer of an external program.
    Wake(Wake),
    /// Performs an action that needs no database session, such as sending a signal or reporting an
    /// event.
    Local(ClientAction),
    /// Takes the oldest PostgreSQL notification (`NOTIFY`) on a session of the process. If there is
    /// none and `waits` is set, blocks until one arrives.
    Receive { session: u16, waits: bool },
}

/// A request to sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sleep {
    pub(crate) micros: i64,
    /// Whether this is the timer of `Host::timeout` or `Host::background_sleep` instead of an
    /// ordinary sleep. Such a timer normally fires only if other work is slow, so the search needs
    /// `Bounds::clock` to fire it while anything else can run.
    pub(crate) is_timeout: bool,
    /// The call in the code under test. It identifies a sleep across the iterations of a loop.
    pub(crate) caller: &'static Location<'static>,
}

/// The effect of a timer on an external program. If the timer fires while the explorer is delaying a reply
/// to that program, this decides whether the delay continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TimerKind {
    /// The program acts, for example by sending a statement. That ends the delay.
    Visible,
    /// The program does nothing visible, except perhaps to close connections. The delay continues.
    /// The guides and the scope of a verdict call this an *idle timer*.
    Silent,
    /// The program does nothing visible, but this is its last such timer before it acts. The silent
    /// timers may have changed its memory, as a timeout does that abandons a request. So the reply may
    /// arrive now, or the delay may continue.
    LastSilent,
}

/// The next timer of an external program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Wake {
    /// The time at which the timer is due, in microseconds since 1970, at the 10 ms resolution of
    /// programs' clocks.
    pub due: i64,
    /// A hash of what the program did before it began to wait, such as the statement that it sent,
    /// without the values. If [`TimeUse::timeouts`](crate::TimeUse::timeouts) contains it, the
    /// timer is a timeout that the program handles, and may fire before the reply arrives.
    pub wait: u64,
    /// The effect of the timer on the program.
    pub kind: TimerKind,
    /// Whether the clock may pass this timer without stopping while some process is paused. This is
    /// set once the program has woken up many times. A program that polls while it waits for the
    /// paused process would otherwise appear never to exit.
    pub may_be_late: bool,
}

impl HostRequest {
    /// Returns the session that the request occupies, if any.
    pub(crate) fn session(&self) -> Option<u16> {
        match self {
            HostRequest::Exec(session, ..)
            | HostRequest::Batch(session, _)
            | HostRequest::Client(session, _)
            | HostRequest::Receive { session, .. } => Some(*session),
            HostRequest::Connect
            | HostRequest::Notified(_)
            | HostRequest::Cancel(_)
            | HostRequest::Sleep(_)
            | HostRequest::Wake(_)
            | HostRequest::Local(_) => None,
        }
    }

    /// Returns whether the request analyzes its statement without executing it.
    pub(crate) fn only_prepares(&self) -> bool {
        let HostRequest::Client(_, request) = self else {
            return false;
        };
        matches!(&**request, ClientRequest::Extended(step, _) if step.action == ExtendedAction::Describe)
    }

    /// Returns the [statement](Self::statement) with the details that a replay without the program needs.
    pub(crate) fn recorded(&self, dialect: Dialect) -> Option<Statement> {
        let mut statement = self.statement()?;
        let HostRequest::Client(_, request) = self else {
            return Some(statement);
        };
        let ClientRequest::Extended(step, _) = &**request else {
            return Some(statement);
        };
        if self.only_prepares() {
            statement.extended_mut().parsed_sql = Some(Arc::clone(&step.sql));
        }
        if dialect == Dialect::Postgres && step.action != ExtendedAction::Sync {
            statement = statement.sent_with(&step.parameter_types, step.syncs);
        }
        Some(statement)
    }

    /// Returns the kind, the text and the arguments of the request.
    pub(crate) fn statement(&self) -> Option<Statement> {
        let without_sql = |step| Statement {
            batch: true,
            ..Statement::protocol(step, None)
        };
        Some(match self {
            HostRequest::Exec(_, sql, args) => Statement::new(Arc::clone(sql), args.to_vec()),
            HostRequest::Batch(_, sql) => Statement::batch(Arc::clone(sql)),
            HostRequest::Client(_, request) => match &**request {
                ClientRequest::Query(sql) if sql.is_empty() => Statement::ping(),
                ClientRequest::Query(sql) => Statement::batch(Arc::clone(sql)),
                ClientRequest::Extended(step, args) => {
                    let executed = Statement::new(Arc::clone(&step.sql), args.to_vec());
                    match step.action {
                        ExtendedAction::Execute => executed,
                        ExtendedAction::Initialize { resets, .. } => Statement {
                            kind: StatementKind::Protocol(if resets {
                                ProtocolStep::Reset
                            } else {
                                ProtocolStep::Connect
                            }),
                            ..executed
                        },
                        ExtendedAction::Describe => without_sql(ProtocolStep::Parse),
                        ExtendedAction::Sync => without_sql(ProtocolStep::Sync),
                    }
                }
            },
            HostRequest::Local(action) => action.to_statement(),
            HostRequest::Notified(_) | HostRequest::Receive { waits: true, .. } => {
                ClientAction::WaitForNotification.to_statement()
            }
            HostRequest::Receive { .. } => ClientAction::PollNotification.to_statement(),
            HostRequest::Connect
            | HostRequest::Sleep(_)
            | HostRequest::Cancel(_)
            | HostRequest::Wake(_) => return None,
        })
    }

    /// Returns the SQL text that the server parses, to which the positions in its errors refer.
    pub(crate) fn sql(&self) -> Option<&Arc<str>> {
        match self {
            HostRequest::Exec(_, sql, _) | HostRequest::Batch(_, sql) => Some(sql),
            HostRequest::Client(_, request) => match &**request {
                ClientRequest::Query(sql) => Some(sql),
                ClientRequest::Extended(step, _) => Some(&step.sql),
            },
            HostRequest::Receive { .. }
            | HostRequest::Connect
            | HostRequest::Notified(_)
            | HostRequest::Cancel(_)
            | HostRequest::Sleep(_)
            | HostRequest::Wake(_)
            | HostRequest::Local(_) => None,
        }
    }
}

/// The response to a [`HostRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HostResponse {
    /// The response to [`HostRequest::Exec`] and [`HostRequest::Receive`].
    Exec(Result<QueryResult, DbError>),
    /// The response to [`HostRequest::Batch`].
    Batch(Result<BatchResult, DbError>),
    /// The response to [`HostRequest::Client`].
    Client(Arc<ClientReply>),
    /// The response to [`HostRequest::Connect`]. The new session takes the process's next free
    /// index.
    Connected(Result<(), DbError>),
    /// The response to [`HostRequest::Sleep`] and [`HostRequest::Wake`].
    Slept,
    /// The response to [`HostRequest::Local`], and to a [`HostRequest::Wake`] whose timer fires
    /// while another request of the program could have completed.
    Performed,
    /// The response to a request whose future was dropped. Only its completion is observable.
    Discarded,
}

impl HostResponse {
    /// Returns the outcome of a request that sent SQL, or `None` for any other response.
    pub(crate) fn sql_outcome(&self) -> Option<Result<(), &DbError>> {
        let error = match self {
            HostResponse::Exec(result) => result.as_ref().err(),
            HostResponse::Batch(Ok(batch)) => batch.error.as_ref(),
            HostResponse::Batch(Err(error)) => Some(error),
            HostResponse::Client(reply) => reply.response.error(),
            HostResponse::Connected(_)
            | HostResponse::Slept
            | HostResponse::Performed
            | HostResponse::Discarded => {
                return None;
            }
        };
        Some(error.map_or(Ok(()), Err))
    }
}

/// An event that a process emitted for monitors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct EmittedEvent {
    pub(crate) name: Arc<str>,
    pub(crate) values: Arc<[Value]>,
}

/// The inputs, other than responses, that a process read while it was polled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observed {
    /// The host's clock.
    pub(crate) clock: bool,
    /// The host's clock, rounded down to the 10 ms resolution that external programs get.
    pub(crate) coarse_clock: bool,
    /// The process's name or a random number, both of which differ between otherwise identical
    /// processes.
    pub(crate) identity: bool,
}

/// An outstanding request, which has been neither withdrawn nor had its response consumed.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) id: u32,
    pub(super) request: HostRequest,
    pub(super) caller: Caller,
    pub(super) task: usize,
    pub(super) label: Option<Label>,
    pub(super) waker: Waker,
    /// Whether the future was dropped. The statement still runs, but no task awaits it.
    pub(super) orphan: bool,
    pub(super) response: Option<HostResponse>,
}

/// The request queue of one session.
#[derive(Debug, Default)]
pub(super) struct SessionQueue {
    /// Request ids in the order issued. Only the first request is in flight.
    pub(super) queue: VecDeque<u32>,
    /// Whether the process has closed or dropped the session.
    pub(super) closed: bool,
    /// The task that waits for the queue to drain in order to close the session.
    pub(super) closer: Option<Waker>,
}

/// A spawned task that the executor has not yet picked up.
pub(super) type Spawned = (usize, Pin<Box<dyn Future<Output = ()> + Send>>);

/// The requests, sessions and spawned tasks of one process.
pub(crate) struct Mailbox {
    pub(super) dialect: Dialect,
    pub(super) process: usize,
    pub(super) name: Arc<str>,
    pub(super) now_micros: i64,
    pub(super) observed: Observed,
    pub(super) slots: Vec<Slot>,
    pub(super) next_request_id: u32,
    pub(super) queues: Vec<SessionQueue>,
    /// For each of the sessions that the process was started with, the index of the session that
    /// the next call of its step function gets in its place. The two differ after `SimHost::keep`.
    pub(super) session_slots: Vec<u16>,
    pub(super) closed: Vec<u16>,
    pub(super) perhaps_closed: Vec<u16>,
    pub(super) emitted: Vec<EmittedEvent>,
    pub(super) spawned: Vec<Spawned>,
    pub(super) aborted: Vec<usize>,
    pub(super) next_task: usize,
    pub(super) current_task: usize,
    pub(super) label: Option<(usize, Label)>,
    pub(super) draws: u64,
    pub(super) ticks: u32,
    pub(super) origins: Origins,
    pub(super) output: String,
    pub(super) answers: Vec<rowlock_oracle::Answer>,
    pub(super) failure: Option<String>,
    pub(super) is_repeating: bool,
}

impl Mailbox {
    pub(super) fn new(dialect: Dialect, sessions: usize) -> Mailbox {
        Mailbox {
            dialect,
            process: 0,
            name: "".into(),
            now_micros: 0,
            observed: Observed::default(),
            slots: Vec::new(),
            next_request_id: 0,
            queues: (0..sessions).map(|_| SessionQueue::default()).collect(),
            session_slots: (0..sessions as u16).collect(),
            closed: Vec::new(),
            perhaps_closed: Vec::new(),
            emitted: Vec::new(),
            spawned: Vec::new(),
            aborted: Vec::new(),
            next_task: 1,
            current_task: 0,
            label: None,
            draws: 0,
            ticks: 0,
            origins: Origins::default(),
            output: String::new(),
            answers: Vec::new(),
            failure: None,
            is_repeating: false,
        }
    }

    /// Registers a request for the task that is being polled, and returns its id.
    pub(super) fn submit(&mut self, request: HostRequest, caller: Caller, waker: Waker) -> u32 {
        let id = self.next_request_id;
        self.next_request_id += 1;
        if let Some(session) = request.session() {
            self.queues[usize::from(session)].queue.push_back(id);
        }
        let label = match self.label.take() {
            Some((task, label)) if task == self.current_task => Some(label),
            other => {
                self.label = other;
                None
            }
        };
        self.slots.push(Slot {
            id,
            request,
            caller,
            task: self.current_task,
            label,
            waker,
            orphan: false,
            response: None,
        });
        id
    }

    fn position(&self, id: u32) -> Option<usize> {
        self.slots.binary_search_by_key(&id, |slot| slot.id).ok()
    }

    /// Takes the response to a request, if it has arrived.
    pub(super) fn take_response(&mut self, id: u32, waker: &Waker) -> Option<HostResponse> {
        let at = self.position(id)?;
        let slot = &mut self.slots[at];
        if slot.response.is_none() {
            slot.waker.clone_from(waker);
            return None;
        }
        self.slots.remove(at).response
    }

    /// Handles the drop of a request's future.
    pub(super) fn abandon(&mut self, id: u32) {
        let Some(at) = self.position(id) else { return };
        if self.slots[at].response.is_some() || self.slots[at].request == HostRequest::Connect {
            self.slots.remove(at);
        } else if self.slots[at].request.session().is_some() {
            self.slots[at].orphan = true;
        } else {
            self.slots.remove(at);
        }
    }

    /// Stores a response and wakes the task that awaits it.
    pub(super) fn deliver(&mut self, id: u32, response: HostResponse) {
        let Some(at) = self.position(id) else { return };
        if let Some(session) = self.slots[at].request.session() {
            let queue = &mut self.queues[usize::from(session)];
            queue.queue.retain(|queued| *queued != id);
            if queue.queue.is_empty()
                && let Some(closer) = queue.closer.take()
            {
                closer.wake();
            }
        }
        if self.slots[at].orphan {
            self.slots.remove(at);
            return;
        }
        if response == HostResponse::Connected(Ok(())) {
            self.queues.push(SessionQueue::default());
        }
        let slot = &mut self.slots[at];
        slot.response = Some(response);
        slot.waker.wake_by_ref();
    }

    /// Marks a session as closed, either explicitly or because its handle was dropped.
    pub(super) fn close(&mut self, session: u16) {
        let queue = &mut self.queues[usize::from(session)];
        if !queue.closed {
            queue.closed = true;
            self.closed.push(session);
        }
    }

    /// Returns the origins of the requests that can still be pending. Every step keeps a copy, so they must not grow
    /// with the sessions that a program has closed.
    pub(super) fn current_origins(&mut self) -> Origins {
        self.origins.requests.retain(|(session, _)| {
            let queue = &self.queues[usize::from(*session)];
            !queue.closed || !queue.queue.is_empty()
        });
        self.origins.clone()
    }

    /// Returns whether no request is outstanding, and the only open sessions are those that are
    /// passed to the next call of the process's step function.
    pub(super) fn is_quiet(&self) -> bool {
        let is_retained = |at: usize| self.session_slots.contains(&(at as u16));
        let mut queues = self.queues.iter().enumerate();
        self.slots.is_empty() && queues.all(|(at, queue)| queue.closed || is_retained(at))
    }
}

thread_local! {
    static MAILBOX: RefCell<Option<Box<Mailbox>>> = const { RefCell::new(None) };
}

/// Sets this thread's current mailbox, and returns the previous one. A mailbox holds the requests
/// that a simulated process makes to the explorer, such as SQL statements, and their responses. The
/// executor installs it before polling the futures of that process, and takes it back afterward by
/// passing `None`.
pub(super) fn install(mailbox: Option<Box<Mailbox>>) -> Option<Box<Mailbox>> {
    MAILBOX.with(|cell| cell.replace(mailbox))
}

/// Calls `work` on the mailbox of the process being polled. Returns `None` outside a poll, which
/// happens when the futures of a discarded process are dropped.
pub(super) fn with<R>(work: impl FnOnce(&mut Mailbox) -> R) -> Option<R> {
    // If `work` is not called, it must be dropped after the borrow has ended. It may own a session,
    // whose destructor comes here too.
    let called = MAILBOX.with(|cell| match cell.borrow_mut().as_deref_mut() {
        Some(mailbox) => Ok(work(mailbox)),
        None => Err(work),
    });
    called.ok()
}

/// Like [`with`], but panics outside a poll.
pub(super) fn with_current<R>(work: impl FnOnce(&mut Mailbox) -> R) -> R {
    with(work).expect("a simulated session or host is used outside of its process")
}

/// Converts a server response to the result that a schedule shows for the step. For a script of
/// several statements, this is its error or its last result.
pub(crate) fn response_outcome(response: &Response) -> Outcome {
    match response {
        Response::Exec(result) => Outcome::from_result(result),
        Response::Batch(Err(error)) => Outcome::Failed(error.clone()),
        Response::Batch(Ok(batch)) => match (&batch.error, batch.replies.last()) {
            (Some(error), _) => Outcome::Failed(error.clone()),
            (None, Some(query_result)) => Outcome::Done(query_result.clone()),
            (None, None) => Outcome::Done(QueryResult::default()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_session_keeps_its_origin_only_while_its_request_is_pending() {
        let mut mailbox = Mailbox::new(Dialect::Postgres, 3);
        let origin = RequestOrigin {
            step: 0,
            session: 0,
        };
        mailbox.origins.requests = Vec::from_iter((0..3).map(|session| (session, origin)));
        mailbox.queues[1].queue.push_back(7);
        mailbox.close(0);
        mailbox.close(1);
        assert_eq!(
            mailbox.current_origins().requests,
            [(1, origin), (2, origin)]
        );
    }
}
