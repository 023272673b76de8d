//! A program that runs as a future on a thread of this process.

use std::any::Any;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, PipeReader};
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use rowlock_model::call_stack::CallStack;
use rustix::event::{PollFd, PollFlags};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::instance::wait_for;
use crate::output::Log;
use crate::procfs::{self, ThreadId};
use crate::stack_logger::FutureStackLogger;
use crate::{Endpoint, Exit, StackLogging};

/// How long a drop waits for the thread. A thread that is blocked for longer is left behind, and
/// stops when it next yields to its runtime.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// The usual size for a main thread, since unoptimized futures can be large.
const STACK_BYTES: usize = 8 << 20;

type BoxedFuture = Pin<Box<dyn Future<Output = Result<(), String>>>>;

#[derive(Clone)]
pub(crate) struct Function(Arc<dyn Fn(String) -> BoxedFuture + Send + Sync>);

impl Function {
    pub(crate) fn new<F, Fut>(function: F) -> Function
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), String>> + 'static,
    {
        Function(Arc::new(move |url| Box::pin(function(url))))
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Function").finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Shared {
    /// Whether the thread has its name.
    has_started: AtomicBool,
    /// Whether the runtime has no task to poll.
    is_parked: AtomicBool,
    exit: OnceLock<Exit>,
    panics: Mutex<Log>,
    events: Mutex<Vec<String>>,
    stack_logger: Option<FutureStackLogger>,
}

thread_local! {
    /// The task that this thread belongs to.
    static CURRENT: OnceCell<Arc<Shared>> = const { OnceCell::new() };
}

/// Reports an event, such as `job 7 handled`, from the code of a client. Monitors receive it under
/// the name `report`, with the line as its value. Outside a client, this does nothing.
pub fn report(line: impl Into<String>) {
    if let Some(shared) = CURRENT.with(|current| current.get().cloned()) {
        let mut events = shared.events.lock().unwrap_or_else(PoisonError::into_inner);
        events.push(line.into());
    }
}

#[derive(Debug)]
pub(crate) struct Task {
    shared: Arc<Shared>,
    /// The name of all its threads.
    name: String,
    /// Threads that were found to have that name, and threads that had another one.
    members: BTreeSet<i32>,
    others: BTreeSet<i32>,
    /// Dropping this cancels the future.
    stop: Option<oneshot::Sender<()>>,
    /// Is closed when the runtime has shut down.
    done: PipeReader,
}

impl Task {
    pub(crate) fn spawn(
        function: &Function,
        endpoint: Endpoint,
        stack_logging: StackLogging,
    ) -> io::Result<Task> {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        // Linux keeps 15 bytes of a name.
        let name = format!("client-{:x}", STARTED.fetch_add(1, SeqCst));
        capture_panic_messages();
        let shared = Arc::new(Shared {
            stack_logger: (stack_logging == StackLogging::On).then(FutureStackLogger::default),
            ..Shared::default()
        });
        let (stop, stopped) = oneshot::channel();
        let (done, done_writer) = io::pipe()?;
        let body = {
            let function = function.clone();
            let shared = shared.clone();
            let name = name.clone();
            move || {
                CURRENT.with(|current| current.set(shared.clone()).ok());
                shared.has_started.store(true, SeqCst);
                let exit = match runtime(&name, &shared) {
                    Ok(runtime) => run(
                        runtime,
                        &function,
                        endpoint,
                        shared.stack_logger.as_ref(),
                        stopped,
                    ),
                    Err(error) => Exit::Failure(format!("cannot create a runtime: {error}")),
                };
                let _ = shared.exit.set(exit);
                drop(done_writer);
            }
        };
        let builder = thread::Builder::new().name(name.clone());
        builder.stack_size(STACK_BYTES).spawn(body)?;
        Ok(Task {
            shared,
            name,
            members: BTreeSet::new(),
            others: BTreeSet::new(),
            stop: Some(stop),
            done,
        })
    }

    pub(crate) fn try_wait(&self) -> Option<Exit> {
        self.shared.exit.get().cloned()
    }

    pub(crate) fn take_events(&self) -> Vec<String> {
        let events = self.shared.events.lock();
        std::mem::take(&mut events.unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn stack(&self) -> CallStack {
        self.shared
            .stack_logger
            .as_ref()
            .map_or(CallStack::new(), FutureStackLogger::stack)
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.shared.is_parked.load(SeqCst)
    }

    /// Returns the threads of the task, or nothing if it has not started.
    ///
    /// They are recognized by name. A thread has its creator's name from its first instant, so a
    /// thread of the blocking pool is found even before it has run.
    pub(crate) fn threads(&mut self) -> Vec<ThreadId> {
        if !self.shared.has_started.load(SeqCst) {
            return Vec::new();
        }
        let mut threads = procfs::threads(std::process::id().cast_signed());
        let exists = |tid: &i32| threads.binary_search_by_key(tid, |t| t.tid).is_ok();
        self.members.retain(exists);
        self.others.retain(exists);
        threads.retain(|thread| {
            if !self.members.contains(&thread.tid) && !self.others.contains(&thread.tid) {
                if thread.name().is_some_and(|name| name == self.name) {
                    self.members.insert(thread.tid)
                } else {
                    self.others.insert(thread.tid)
                };
            }
            self.members.contains(&thread.tid)
        });
        threads
    }

    pub(crate) fn interest(&self) -> PollFd<'_> {
        PollFd::new(&self.done, PollFlags::IN)
    }

    pub(crate) fn output(&self) -> String {
        let panics = self.shared.panics.lock();
        panics.map(|output| output.text()).unwrap_or_default()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.stop = None;
        let _ = wait_for(&mut [self.interest()], STOP_TIMEOUT);
    }
}

fn runtime(name: &str, shared: &Arc<Shared>) -> io::Result<Runtime> {
    let parking = shared.clone();
    let unparking = shared.clone();
    let starting = shared.clone();
    Builder::new_current_thread()
        .enable_all()
        .thread_name(name)
        .on_thread_park(move || parking.is_parked.store(true, SeqCst))
        .on_thread_unpark(move || unparking.is_parked.store(false, SeqCst))
        .on_thread_start(move || {
            CURRENT.with(|current| current.set(starting.clone()).ok());
        })
        .build()
}

fn run(
    runtime: Runtime,
    function: &Function,
    endpoint: Endpoint,
    stack_logger: Option<&FutureStackLogger>,
    stopped: oneshot::Receiver<()>,
) -> Exit {
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async {
            let main = (function.0)(endpoint.url());
            let main = async {
                match stack_logger {
                    Some(stack_logger) => stack_logger.watch(main).await,
                    None => main.await,
                }
            };
            tokio::select! {
                biased;
                _ = stopped => Err("canceled".to_owned()),
                result = main => result,
            }
        })
    }));
    // This drops the spawned tasks with their connections. Unlike dropping the runtime, it does
    // not wait for the blocking pool.
    runtime.shutdown_background();
    match result {
        Ok(Ok(())) => Exit::Success,
        Ok(Err(message)) => Exit::Failure(message),
        Err(payload) => Exit::Failure(format!("panicked: {}", panic_message(&*payload))),
    }
}

fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let literal = payload.downcast_ref::<&str>().copied();
    formatted.or(literal).unwrap_or("no message")
}

/// Makes the panic messages of tasks part of their output, instead of printing them on every run.
/// Panics on other threads still go to the previous hook.
fn capture_panic_messages() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let Ok(Some(shared)) = CURRENT.try_with(|current| current.get().cloned()) else {
                return previous(info);
            };
            if let Ok(mut panics) = shared.panics.lock() {
                panics.append(format!("{info}\n").as_bytes());
            }
        }));
    });
}
