//! What a process has asked for and was told: the state behind sessions and hosts.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Waker;

use rowlock_model::{BatchResult, DbError, Dialect, QueryResult, Value};

/// The name of a step.
pub(crate) type Label = Arc<str>;

/// A request of a process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HostRequest {
    /// One statement on a session of the process.
    Exec(u16, Arc<str>, Arc<[Value]>),
    /// A script on a session of the process.
    Batch(u16, Arc<str>),
    /// A new session.
    Connect,
    /// So many microseconds on the host's clock.
    Sleep(i64),
}

impl HostRequest {
    /// The session that the request occupies.
    pub(crate) fn session(&self) -> Option<u16> {
        match self {
            HostRequest::Exec(session, ..) | HostRequest::Batch(session, _) => Some(*session),
            HostRequest::Connect | HostRequest::Sleep(_) => None,
        }
    }
}

/// The answer to an [`Ask`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HostResponse {
    /// To [`Ask::Exec`].
    Exec(Result<QueryResult, DbError>),
    /// To [`Ask::Batch`].
    Batch(Result<BatchResult, DbError>),
    /// To [`Ask::Connect`]: the session takes the next free number of the process.
    Connected(Result<(), DbError>),
    /// To [`Ask::Sleep`].
    Slept,
    /// To a request whose future was dropped: that it is over is all that can be seen of it.
    Discarded,
}

/// Something that a process told monitors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct EmittedEvent {
    pub(crate) name: Arc<str>,
    pub(crate) values: Arc<[Value]>,
}

/// What a process looked at while it was polled, beyond the answers that it was given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observed {
    /// The host's clock.
    pub(crate) clock: bool,
    /// Its name, or a random number.
    pub(crate) identity: bool,
}

/// A request that was made and not yet taken back or handed over.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) id: u32,
    pub(super) request: HostRequest,
    pub(super) task: usize,
    pub(super) label: Option<Label>,
    pub(super) waker: Waker,
    /// The future was dropped: the statement goes on, nobody waits for it.
    pub(super) orphan: bool,
    pub(super) response: Option<HostResponse>,
}

/// A session as its process sees it.
#[derive(Debug, Default)]
pub(super) struct SessionQueue {
    /// Requests in the order in which they were made; only the first one is under way.
    pub(super) queue: VecDeque<u32>,
    /// Closed or dropped by the process.
    pub(super) closed: bool,
    /// Waits to be closed until the queue is empty.
    pub(super) closer: Option<Waker>,
}

/// A task that was spawned and not yet taken over by the executor.
pub(super) type Spawned = (usize, Pin<Box<dyn Future<Output = ()> + Send>>);

/// Everything that one process has on its desk.
pub(crate) struct Mailbox {
    pub(super) dialect: Dialect,
    pub(super) process: usize,
    pub(super) name: Arc<str>,
    pub(super) now_micros: i64,
    pub(super) observed: Observed,
    pub(super) slots: Vec<Slot>,
    pub(super) next_request_id: u32,
    pub(super) queues: Vec<SessionQueue>,
    /// Of each session that the harness opened, the number of the session that stands in its place
    /// now.
    pub(super) session_slots: Vec<u16>,
    pub(super) closed: Vec<u16>,
    pub(super) emitted: Vec<EmittedEvent>,
    pub(super) spawned: Vec<Spawned>,
    pub(super) aborted: Vec<usize>,
    pub(super) next_task: usize,
    pub(super) current_task: usize,
    pub(super) label: Option<(usize, Label)>,
    pub(super) draws: u64,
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
            emitted: Vec::new(),
            spawned: Vec::new(),
            aborted: Vec::new(),
            next_task: 1,
            current_task: 0,
            label: None,
            draws: 0,
        }
    }

    /// Makes a request for the task that is being polled.
    pub(super) fn submit(&mut self, request: HostRequest, waker: Waker) -> u32 {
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

    /// Hands over the answer to a request, if it has come.
    pub(super) fn take_response(&mut self, id: u32, waker: &Waker) -> Option<HostResponse> {
        let at = self.position(id)?;
        let slot = &mut self.slots[at];
        if slot.response.is_none() {
            slot.waker.clone_from(waker);
            return None;
        }
        self.slots.remove(at).response
    }

    /// The future of a request is dropped.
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

    /// An answer arrives.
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

    /// A session is closed, or its handle dropped.
    pub(super) fn close(&mut self, session: u16) {
        let queue = &mut self.queues[usize::from(session)];
        if !queue.closed {
            queue.closed = true;
            self.closed.push(session);
        }
    }

    /// Nothing is under way and no session is open but those that the harness opened.
    pub(super) fn is_quiet(&self) -> bool {
        let kept = |at: usize| self.session_slots.contains(&(at as u16));
        let mut queues = self.queues.iter().enumerate();
        self.slots.is_empty() && queues.all(|(at, queue)| queue.closed || kept(at))
    }
}

thread_local! {
    static MAILBOX: RefCell<Option<Box<Mailbox>>> = const { RefCell::new(None) };
}

/// Puts the desk of a process into place while it is polled.
pub(super) fn install(mailbox: Option<Box<Mailbox>>) -> Option<Box<Mailbox>> {
    MAILBOX.with(|cell| cell.replace(mailbox))
}

/// Works on the desk of the process that is being polled; `None` outside of a poll (when the
/// futures of a process that nobody needs any more are dropped).
pub(super) fn with<R>(work: impl FnOnce(&mut Mailbox) -> R) -> Option<R> {
    MAILBOX.with(|cell| cell.borrow_mut().as_deref_mut().map(work))
}

/// As [`with`], for what makes no sense outside of a poll.
pub(super) fn with_current<R>(work: impl FnOnce(&mut Mailbox) -> R) -> R {
    with(work).expect("a simulated session or host is used outside of its process")
}
