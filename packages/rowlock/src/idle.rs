//! Waits for the idle signal, which the `rowlock` command sends when this process has no request
//! outstanding and would sleep.
//!
//! A process asks for that by opening the named pipe in `ROWLOCK_IDLE_FILE`, which then becomes readable.
//! Closing the pipe withdraws the request. `docs/reference/programs.md` describes the protocol.

mod shutdown;

use std::cell::RefCell;
use std::fs::File;
use std::future::poll_fn;
use std::io::Read;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::task::{Poll, ready};

use tokio::net::unix::pipe::{OpenOptions, Receiver};

/// The variable that holds the path of the pipe.
const PATH_VARIABLE: &str = "ROWLOCK_IDLE_FILE";

thread_local! {
    /// The pipe on which the futures of this thread wait. They share it so that they wake up in a fixed
    /// order, which the kernel does not promise for several descriptors.
    static PIPE: RefCell<Weak<Receiver>> = const { RefCell::new(Weak::new()) };
}

/// Returns a future that completes the first time that this process is idle after the future was first
/// polled. Once it has completed, it stays ready, so a loop may poll it again.
///
/// # Panics
/// The future panics outside a client, and outside a Tokio runtime that has I/O enabled.
pub(crate) fn wait() -> impl Future<Output = ()> + Send + Sync + Unpin + 'static {
    shutdown::catch_sigterm();
    let mut signal = Some(Box::pin(receive_signal()));
    poll_fn(move |context| {
        if let Some(pending) = &mut signal {
            ready!(pending.as_mut().poll(context));
            signal = None;
        }
        Poll::Ready(())
    })
}

async fn receive_signal() {
    let pipe = match PIPE.with_borrow(Weak::upgrade) {
        Some(shared) => shared,
        None => {
            let pipe = open_pipe();
            // Check for the signal at once. A worker whose polls are overdue may drop this future
            // before Tokio has polled the pipe.
            if take_signal(&pipe) {
                return;
            }
            Arc::new(pipe)
        }
    };
    PIPE.set(Arc::downgrade(&pipe));
    if let Err(error) = pipe.readable().await {
        panic!("`idle` cannot wait for Rowlock: {error}");
    }
    take_signal(&pipe);
    // A pipe carries one signal, so a later future needs a new one.
    PIPE.with_borrow_mut(|shared| {
        if shared.as_ptr() == Arc::as_ptr(&pipe) {
            *shared = Weak::new();
        }
    });
}

/// Reads the signal without waiting, and returns whether it was in the pipe.
fn take_signal(pipe: &Receiver) -> bool {
    // The signal of a shutdown stays in the pipe, so that it wakes the futures of all threads.
    if shutdown::is_requested() {
        return true;
    }
    let file = pipe.as_fd().try_clone_to_owned().map(File::from);
    let read = file.and_then(|mut file| file.read(&mut [0; 64]));
    read.is_ok_and(|count| count > 0)
}

fn open_pipe() -> Receiver {
    let Some(path) = std::env::var_os(PATH_VARIABLE) else {
        panic!(
            "`idle` works only in a client; a function that sets up the database or enqueues a job \
             must return by itself"
        );
    };
    let opened = OpenOptions::new().open_receiver(path);
    opened.unwrap_or_else(|error| panic!("`idle` cannot open Rowlock's pipe: {error}"))
}
