//! A running process: its futures, and the executor that polls them until all are blocked.

use std::collections::VecDeque;
use std::future::Future;
use std::hash::Hasher;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use rowlock_engine::{interrupt, panics};
use rowlock_model::Dialect;

use super::mailbox::{self, EmittedEvent, HostRequest, HostResponse, Label, Mailbox, Observed};
use super::{SimHost, SimSession};

/// How a process, or one round of its step function, ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Completion {
    /// The process finished successfully.
    Done,
    /// The process finished with this error message.
    Failed(String),
    /// The process interprets source text, such as the expressions of a scenario file, and has
    /// found an error in it. The fields are the message and the byte range in that text.
    Text(String, Range<usize>),
    /// The round has ended, and the step function must be called again with the local state that
    /// has this id.
    Again(u32),
    /// The process panicked with this message.
    Panicked(String),
    /// The process keeps running without ever blocking, or waits for something that is neither a
    /// request nor one of its own tasks.
    Stuck(String),
    /// The tasks of the process are blocked on each other, for example on a mutex or a pool
    /// connection.
    TaskDeadlock,
}

/// The future of one round, which is one call of a process's function.
pub(crate) type Round = Pin<Box<dyn Future<Output = Completion>>>;

/// A function that starts a round (one call of a process's function). Its arguments are the host,
/// the sessions that the explorer has opened for the process, and the id of the local state that
/// the previous round has returned.
pub(crate) type Start = dyn Fn(SimHost, Vec<SimSession>, u32) -> Round;

/// The code that a process runs.
#[derive(Clone)]
pub(crate) struct Program {
    /// Calls the process's function once, and returns the future of that call.
    pub(crate) start: Rc<Start>,
    /// Whether the process's function is called again after a call has been canceled.
    pub(crate) repeats: bool,
    /// Hashes the contents of a local state (the value that a step function passes to its next
    /// call), given the id of that state.
    pub(crate) hash_local: Rc<HashLocal>,
}

type HashLocal = dyn Fn(u32, &mut dyn Hasher);

/// An input that is delivered to a process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProcessInput {
    /// The response to one of its requests.
    Response(u32, HostResponse),
    /// The task that awaits this request is canceled at that await point.
    Cancel(u32),
}

/// A request that is ready to be executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingHostRequest {
    pub(crate) id: u32,
    pub(crate) request: HostRequest,
    pub(crate) caller: mailbox::Caller,
    pub(crate) label: Option<Label>,
    /// Whether its future was dropped, so that no task awaits the response.
    pub(crate) orphan: bool,
    /// Whether the main task awaits it.
    pub(crate) main: bool,
}

/// The observable state of a process after it has been polled until blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PollResult {
    /// The pending requests in ascending order of id. Only the first request of each session is
    /// included.
    pub(crate) pending: Vec<PendingHostRequest>,
    /// The sessions that the process closed during this poll.
    pub(crate) closed: Vec<u16>,
    /// The sessions that an exiting program has [left in doubt](super::SimSession::leave_in_doubt).
    pub(crate) perhaps_closed: Vec<u16>,
    /// The total number of sessions opened in this round, including those that the explorer opened
    /// before the round began.
    pub(crate) sessions: u16,
    /// For each of the sessions that the process was started with, the number of the session that
    /// the next call of its step function gets in its place. The two differ after `SimHost::keep`.
    pub(crate) session_slots: Vec<u16>,
    /// The events that the process emitted during this poll.
    pub(crate) emitted: Vec<EmittedEvent>,
    /// Whether the process read its clock or its identity during this poll.
    pub(crate) observed: Observed,
    /// The number of microseconds by which the process advanced the clock during this poll.
    pub(crate) ticks: u32,
    pub(crate) origins: mailbox::Origins,
    /// The output of an external program during this poll.
    pub(crate) output: String,
    /// The HTTP responses that an external program gave during this poll, or its exit status.
    pub(crate) answers: Vec<rowlock_oracle::Answer>,
    /// Why the process has failed during this poll, if it has done so without ending.
    pub(crate) failure: Option<String>,
    /// Whether the current step of an external program only repeats an earlier one, as another
    /// iteration of a polling loop does.
    pub(crate) is_repeating: bool,
    /// How the process ended, if it has.
    pub(crate) finish: Option<Completion>,
}

/// The number of polls for one event after which the process is considered to be spinning.
const POLLS_MAX: u32 = 100_000;

/// The queue of tasks to poll, in wake-up order.
#[derive(Default)]
struct ReadyQueue(Mutex<VecDeque<usize>>);

impl ReadyQueue {
    fn push(&self, task: usize) {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.push_back(task);
    }

    fn pop(&self) -> Option<usize> {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.pop_front()
    }
}

struct TaskWaker {
    task: usize,
    queued: AtomicBool,
    ready: Arc<ReadyQueue>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.push(self.task);
        }
    }
}

/// A future of the process, with the waker that enqueues it.
struct TaskEntry<F: ?Sized> {
    future: Pin<Box<F>>,
    waker: Arc<TaskWaker>,
}

/// A process whose futures are alive and can be resumed.
pub(crate) struct RunningProcess {
    mailbox: Option<Box<Mailbox>>,
    program: Program,
    main: Option<TaskEntry<dyn Future<Output = Completion>>>,
    others: Vec<Option<TaskEntry<dyn Future<Output = ()> + Send>>>,
    ready: Arc<ReadyQueue>,
    local: u32,
    finish: Option<Completion>,
}

impl RunningProcess {
    /// Creates a process that has not been polled yet, with the local state `local`.
    pub(crate) fn new(
        program: &Program,
        dialect: Dialect,
        sessions: usize,
        local: u32,
    ) -> RunningProcess {
        RunningProcess {
            mailbox: Some(Box::new(Mailbox::new(dialect, sessions))),
            program: program.clone(),
            main: None,
            others: Vec::new(),
            ready: Arc::default(),
            local,
            finish: None,
        }
    }

    /// Calls the process's function for the first time, and polls until the process blocks.
    pub(crate) fn start(&mut self, process: usize, name: &Arc<str>, now_micros: i64) -> PollResult {
        self.run(process, name, now_micros, |this| this.begin())
    }

    /// Delivers an event and polls until the process blocks again.
    pub(crate) fn deliver(
        &mut self,
        event: &ProcessInput,
        process: usize,
        name: &Arc<str>,
        now_micros: i64,
    ) -> PollResult {
        self.run(process, name, now_micros, |this| match event {
            ProcessInput::Response(id, response) => {
                mailbox::with_current(|mailbox| mailbox.deliver(*id, response.clone()))
            }
            ProcessInput::Cancel(id) => this.cancel(*id),
        })
    }

    fn run(
        &mut self,
        process: usize,
        name: &Arc<str>,
        now_micros: i64,
        first: impl FnOnce(&mut RunningProcess),
    ) -> PollResult {
        let mut mailbox = self
            .mailbox
            .take()
            .expect("a process is not polled reentrantly");
        mailbox.process = process;
        mailbox.name = Arc::clone(name);
        mailbox.now_micros = now_micros;
        mailbox.observed = Observed::default();
        mailbox.emitted.clear();
        mailbox.closed.clear();
        let outer = mailbox::install(Some(mailbox));
        assert!(
            outer.is_none(),
            "polls of different processes are not nested"
        );
        first(self);
        self.poll_until_blocked();
        self.mailbox = mailbox::install(None);
        // Check the limits now, because the code under test can be slow. The result can be ignored:
        // an interrupt stays pending until the search handles it.
        let _ = interrupt::poll_now();
        self.poll_result()
    }

    fn waker(&self, task: usize) -> Arc<TaskWaker> {
        self.ready.push(task);
        Arc::new(TaskWaker {
            task,
            queued: AtomicBool::new(true),
            ready: Arc::clone(&self.ready),
        })
    }

    /// Calls the process's function with its sessions and its current local state, and makes the
    /// returned future the main task.
    fn begin(&mut self) {
        let (dialect, slots) =
            mailbox::with_current(|mailbox| (mailbox.dialect, mailbox.session_slots.clone()));
        let sessions = slots
            .into_iter()
            .map(|local| SimSession {
                dialect,
                local,
                harness_owned: true,
                link: None,
            })
            .collect();
        let start = Rc::clone(&self.program.start);
        let local = self.local;
        // The closure itself may panic before it returns a future.
        match catch_unwind(AssertUnwindSafe(|| start(SimHost, sessions, local))) {
            Ok(future) => {
                let waker = self.waker(0);
                self.main = Some(TaskEntry { future, waker });
            }
            Err(payload) => {
                self.finish = Some(Completion::Panicked(panics::message(payload.as_ref())))
            }
        }
    }

    /// Cancels the task that waits for request `id`.
    fn cancel(&mut self, id: u32) {
        let task = mailbox::with_current(|mailbox| {
            mailbox
                .slots
                .iter()
                .find(|slot| slot.id == id)
                .map(|slot| slot.task)
        });
        match task {
            Some(0) => {
                self.main = None;
                self.finish_round(if self.program.repeats {
                    Completion::Again(self.local)
                } else {
                    Completion::Done
                });
            }
            Some(task) => self.others[task - 1] = None,
            None => {}
        }
    }

    fn poll_until_blocked(&mut self) {
        let mut polls = 0;
        while self.finish.is_none() {
            self.sync_tasks();
            let Some(task) = self.ready.pop() else { break };
            polls += 1;
            if polls > POLLS_MAX {
                self.finish = Some(Completion::Stuck(format!(
                    "it seems to be in a busy loop: its futures were polled {POLLS_MAX} times in a \
                     row without waiting for a statement or a sleep; make the loop wait with \
                     `Host::sleep`"
                )));
                break;
            }
            mailbox::with_current(|mailbox| mailbox.current_task = task);
            let polled = catch_unwind(AssertUnwindSafe(|| self.poll_task(task)));
            match polled {
                Ok(None) => {}
                Ok(Some(finish)) => self.finish_round(finish),
                Err(payload) => {
                    self.finish = Some(Completion::Panicked(panics::message(payload.as_ref())))
                }
            }
        }
        if self.finish.is_some() {
            // The process has ended. Drop its futures while the mailbox is installed and can record
            // that.
            self.main = None;
            self.others.clear();
            mailbox::with_current(|mailbox| std::mem::take(&mut mailbox.spawned));
        }
    }

    /// Registers newly spawned tasks and drops aborted ones.
    fn sync_tasks(&mut self) {
        loop {
            let (spawned, aborted) = mailbox::with_current(|mailbox| {
                (
                    std::mem::take(&mut mailbox.spawned),
                    std::mem::take(&mut mailbox.aborted),
                )
            });
            if spawned.is_empty() && aborted.is_empty() {
                return;
            }
            for (task, future) in spawned {
                debug_assert_eq!(task, self.others.len() + 1);
                let waker = self.waker(task);
                self.others.push(Some(TaskEntry { future, waker }));
            }
            for task in aborted {
                self.others[task - 1] = None;
            }
        }
    }

    fn poll_task(&mut self, task: usize) -> Option<Completion> {
        fn poll<F: Future + ?Sized>(running: &mut TaskEntry<F>) -> Poll<F::Output> {
            running.waker.queued.store(false, Ordering::Relaxed);
            let waker = Waker::from(Arc::clone(&running.waker));
            let mut context = Context::from_waker(&waker);
            running.future.as_mut().poll(&mut context)
        }
        if task == 0 {
            let main = self.main.as_mut()?;
            return match poll(main) {
                Poll::Ready(finish) => {
                    self.main = None;
                    Some(finish)
                }
                Poll::Pending => None,
            };
        }
        let other = self.others[task - 1].as_mut()?;
        if poll(other).is_ready() {
            self.others[task - 1] = None;
        }
        None
    }

    /// Handles the end of a round (one call of the step function). Normally the next round starts
    /// from the returned local state alone, as a new root of the trie. If tasks, requests or extra
    /// sessions remain, that state does not fully describe the process, so the next round starts
    /// here instead, as part of the current history.
    fn finish_round(&mut self, finish: Completion) {
        self.sync_tasks();
        let quiet = self.others.iter().all(Option::is_none)
            && mailbox::with_current(|mailbox| mailbox.is_quiet());
        match finish {
            Completion::Again(local) if !quiet => {
                self.local = local;
                self.begin();
            }
            finish => self.finish = Some(finish),
        }
    }

    fn poll_result(&mut self) -> PollResult {
        let mailbox = self
            .mailbox
            .as_deref_mut()
            .expect("the mailbox is returned after a poll");
        let pending: Vec<PendingHostRequest> = mailbox
            .slots
            .iter()
            .filter(|slot| slot.response.is_none())
            .filter(|slot| match slot.request.session() {
                Some(session) => {
                    mailbox.queues[usize::from(session)].queue.front() == Some(&slot.id)
                }
                None => true,
            })
            .map(|slot| PendingHostRequest {
                id: slot.id,
                request: slot.request.clone(),
                caller: slot.caller,
                label: slot.label.clone(),
                orphan: slot.orphan,
                main: slot.task == 0,
            })
            .collect();
        if self.finish.is_none() && pending.is_empty() {
            self.finish = Some(if self.others.iter().any(Option::is_some) {
                Completion::TaskDeadlock
            } else {
                Completion::Stuck(
                    "it awaits something that Rowlock does not control, such as a Tokio timer or \
                     real I/O; await only its sessions, its `Host` and its own tasks, and use \
                     `Host::sleep` to sleep"
                        .to_owned(),
                )
            });
        }
        PollResult {
            pending,
            closed: std::mem::take(&mut mailbox.closed),
            perhaps_closed: mailbox.perhaps_closed.clone(),
            sessions: mailbox.queues.len() as u16,
            session_slots: mailbox.session_slots.clone(),
            emitted: std::mem::take(&mut mailbox.emitted),
            observed: mailbox.observed,
            ticks: std::mem::take(&mut mailbox.ticks),
            origins: mailbox.current_origins(),
            output: std::mem::take(&mut mailbox.output),
            answers: std::mem::take(&mut mailbox.answers),
            failure: mailbox.failure.take(),
            is_repeating: mailbox.is_repeating,
            finish: self.finish.clone(),
        }
    }
}
