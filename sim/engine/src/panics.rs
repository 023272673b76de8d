//! Turns a panic, which is always a bug in Rowlock, into a report, so that other work can continue.

use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

/// A panic that [`catch`] has caught.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Panic {
    /// The panic message.
    pub message: String,
    /// The file, line and column in Rowlock's source, if they are known.
    pub location: Option<String>,
    /// The work that was in progress, innermost first.
    pub context: Vec<String>,
}

/// Displays the message and the location, followed by one line for each element of the context.
impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(location) = &self.location {
            write!(f, " (at {location})")?;
        }
        self.context
            .iter()
            .try_for_each(|line| write!(f, "\n{line}"))
    }
}

thread_local! {
    /// What is known about the current panic. It is `None` outside of `catch`.
    static CURRENT: RefCell<Option<Panic>> = const { RefCell::new(None) };
}

fn update(change: impl FnOnce(&mut Panic)) -> bool {
    let changed = CURRENT.try_with(|current| current.borrow_mut().as_mut().map(change));
    matches!(changed, Ok(Some(())))
}

/// Runs `body`. The caller must discard the state that `body` changed if it panics.
///
/// The first call installs a panic hook, which prints nothing for a panic inside this function and
/// passes all others to the previous hook.
///
/// # Errors
/// Fails if `body` panics.
pub fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Panic> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let location = info.location().map(ToString::to_string);
            if !update(|panic| (panic.location, panic.context) = (location, Vec::new())) {
                previous(info);
            }
        }));
    });
    let outer = CURRENT.replace(Some(Panic::default()));
    let result = panic::catch_unwind(AssertUnwindSafe(body));
    let panic = CURRENT.replace(outer).unwrap_or_default();
    result.map_err(|payload| Panic {
        message: message(payload.as_ref()),
        ..panic
    })
}

/// Adds a line to the context of the panic that is unwinding this thread.
pub fn add_context(line: String) {
    update(|panic| panic.context.push(line));
}

/// Runs `body`, and adds the result of `line` to the context if it panics.
#[inline]
pub fn with_context<T>(line: impl Fn() -> String, body: impl FnOnce() -> T) -> T {
    struct OnUnwind<F: Fn() -> String>(Option<F>);
    impl<F: Fn() -> String> Drop for OnUnwind<F> {
        fn drop(&mut self) {
            if let Some(line) = &self.0 {
                add_context(line());
            }
        }
    }

    let mut guard = OnUnwind(Some(line));
    let result = body();
    guard.0 = None;
    result
}

/// Extracts the message from a panic payload.
pub fn message(payload: &(dyn Any + Send)) -> String {
    payload
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}
