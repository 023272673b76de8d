//! The stack logger for a Rust future, which finds the line at which it waits for a driver.
//!
//! A suspended future has no stack, and the drivers have no hook that runs while they wait. But whatever
//! a future waits for holds its waker, and drops that one when it is polled with another. So the
//! stack logger polls a suspended future again, and captures a backtrace when the waker is dropped.

use std::backtrace::Backtrace;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use rowlock_model::call_stack::CallStack;
use rowlock_scenarios::source::rust_frame;

/// The packages and modules in which a caller waits only for the reply to its own request.
const DRIVERS: [(&str, &str); 4] = [
    ("sqlx-mysql", "connection/executor"),
    ("sqlx-postgres", "connection/executor"),
    ("sqlx-postgres", "transaction"),
    ("tokio-postgres", "client"),
];

/// The backtrace of the place at which a future was last suspended.
#[derive(Clone, Debug, Default)]
pub(crate) struct FutureStackLogger(Arc<Mutex<Option<Backtrace>>>);

/// A waker that records the stack on which its last clone is dropped.
struct Tracer(Waker, FutureStackLogger);

impl Wake for Tracer {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        self.1.set(Some(Backtrace::force_capture()));
    }
}

impl FutureStackLogger {
    /// Runs `future`, and records each place at which it is suspended.
    pub(crate) async fn watch<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| self.poll(future.as_mut(), context)).await
    }

    fn poll<F: Future>(
        &self,
        mut future: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<F::Output> {
        let current = FutureStackLogger::default();
        let tracer = Waker::from(Arc::new(Tracer(context.waker().clone(), current.clone())));
        let mut result = future.as_mut().poll(context);
        if result.is_pending() {
            result = future.as_mut().poll(&mut Context::from_waker(&tracer));
        }
        drop(tracer);
        if result.is_pending() {
            result = future.poll(context);
        }
        // A tracer that outlives this poll says nothing about it.
        self.set(current.set(None).filter(|_| result.is_pending()));
        result
    }

    /// Replaces the backtrace, and returns the previous one.
    fn set(&self, backtrace: Option<Backtrace>) -> Option<Backtrace> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, backtrace)
    }

    /// Returns the stack at which the future waits for a reply. It is empty if the future waits for
    /// something else, or if the user's code has no debug information.
    pub(crate) fn stack(&self) -> CallStack {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let text = slot.as_ref().map(|trace| format!("{trace:#}"));
        // Each frame has a line with its symbol, and then one with its place if that is known.
        let lines = text.iter().flat_map(|text| text.lines());
        let places = lines
            .skip_while(|line| !is_driver(line))
            .filter_map(|line| {
                let place = line.trim_start().strip_prefix("at ")?;
                let (path, line) = place.rsplit_once(".rs:")?;
                Some((format!("{path}.rs"), line.split(':').next()?.parse().ok()?))
            });
        let inner = places.take_while(|(path, _)| !path.ends_with(file!()));
        let mut stack = Vec::from_iter(inner.filter_map(|(path, line)| rust_frame(&path, line)));
        stack.dedup();
        stack
    }
}

/// Returns whether a line of a backtrace names one of the [`DRIVERS`]. Depending on the debug
/// information, only the symbol or only the file does so.
fn is_driver(line: &str) -> bool {
    DRIVERS.iter().any(|(package, module)| {
        let symbol = format!(
            "{}::{}::",
            package.replace('-', "_"),
            module.replace('/', "::")
        );
        let file = line.split_once(&format!("/src/{module}.rs:"));
        let directory = file.and_then(|(before, _)| before.rsplit('/').next());
        line.contains(&symbol) || directory.is_some_and(|name| name.starts_with(package))
    })
}
