//! The closures that can be a process, and how each kind is run to its end.
//!
//! Only [`Function`] is exported. The other items are `pub` because they occur in its bounds.

use std::fmt::Debug;

use crate::stack_logger;

/// A closure or function that Rowlock can run as a process.
///
/// You never implement or name this trait. `R` is the return type of the closure, and the compiler
/// infers `Kind` from it:
///
/// | The closure returns | It runs | The process fails if |
/// | --- | --- | --- |
/// | A future | On a current-thread Tokio runtime | The future panics, or returns an `Err` |
/// | `()` or a `Result` | On the main thread, without a runtime | The closure panics, or returns an `Err` |
///
/// The output of a future must also be `()` or a `Result`. The value of an `Ok` is ignored. An error
/// can have any type that implements [`Debug`], such as `sqlx::Error` or `anyhow::Error`. If the
/// closure ends in `Ok(())`, it can apply `?` to errors of different types, and needs no annotation.
///
/// Since the value of an `Ok` is ignored, so is an error inside it. Instead of ending a closure with
/// `timeout(limit, work()).await`, write `timeout(limit, work()).await??; Ok(())`.
#[diagnostic::on_unimplemented(
    message = "a closure that returns `{R}` cannot be a process",
    note = "it must return `()`, a `Result` whose error implements `Debug`, or a future of either"
)]
pub trait Function<R, Kind> {
    /// Calls `start`, which calls the closure. If that returns a future, runs the future to its end.
    #[doc(hidden)]
    fn run(start: impl FnOnce() -> R) -> Result<(), Failure>;
}

// The compiler selects this implementation only after it has checked the body of `F`. The default
// from `DefaultOutput` therefore applies only to types that the body does not determine.
impl<F, R: Return<Kind>, Kind> Function<R, Kind> for F
where
    <DefaultOutput as Infer<R>>::Proof: Copy,
{
    fn run(start: impl FnOnce() -> R) -> Result<(), Failure> {
        R::run(start)
    }
}

/// Gives a default to a type that the compiler cannot infer, such as the error type of a closure that
/// uses `?` and ends in `Ok(())`.
///
/// The bound `<DefaultOutput as Infer<T>>::Proof: Copy` holds for every `T`. To find `Proof`, the
/// compiler prefers a trait object's own type to the blanket implementation, so it makes `T` equal to
/// the object's argument if that is still possible. This affects only inference, never behavior.
pub trait Infer<T> {
    /// Always `()`.
    type Proof;
}

impl<T, Any: ?Sized> Infer<T> for Any {
    type Proof = ();
}

type DefaultOutput = dyn Infer<Result<(), Failure>, Proof = ()>;

/// The error with which a closure has ended, as `main` would print it.
#[expect(
    missing_debug_implementations,
    reason = "it would conflict with the conversion from every error"
)]
pub struct Failure(pub(crate) String);

impl<E: Debug> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure(format!("{error:?}"))
    }
}

/// The final value of a closure.
#[diagnostic::on_unimplemented(
    message = "a process cannot end with a value of the type `{Self}`",
    note = "return `()`, or a `Result` whose error implements `Debug`"
)]
pub trait Output {
    /// Returns the error, if there is one.
    fn into_result(self) -> Result<(), Failure>;
}

impl Output for () {
    fn into_result(self) -> Result<(), Failure> {
        Ok(())
    }
}

impl<T, E: Into<Failure>> Output for Result<T, E> {
    fn into_result(self) -> Result<(), Failure> {
        self.map(drop).map_err(E::into)
    }
}

/// The output of an endless loop. Stable Rust can name the type `!` only as a return type.
impl Output for <fn() -> ! as Signature>::Return {
    fn into_result(self) -> Result<(), Failure> {
        self
    }
}

/// Gives a name to the return type of a function pointer.
pub trait Signature {
    /// The return type.
    type Return;
}

impl<T> Signature for fn() -> T {
    type Return = T;
}

/// The return type of a closure. `Kind` only keeps the two implementations from overlapping.
#[diagnostic::on_unimplemented(
    message = "a closure that returns `{Self}` cannot be a process",
    note = "it must return `()`, a `Result` whose error implements `Debug`, or a future of either"
)]
pub trait Return<Kind> {
    /// Calls `start`. If that returns a future, runs the future to its end.
    fn run(start: impl FnOnce() -> Self) -> Result<(), Failure>
    where
        Self: Sized;
}

/// The kind of a closure that returns its final value.
#[derive(Debug)]
pub enum Blocking {}

impl<R: Output> Return<Blocking> for R {
    fn run(start: impl FnOnce() -> R) -> Result<(), Failure> {
        start().into_result()
    }
}

/// The kind of a closure that returns a future.
#[derive(Debug)]
pub enum Async {}

impl<R: Future<Output: Output>> Return<Async> for R
where
    <DefaultOutput as Infer<R::Output>>::Proof: Copy,
{
    fn run(start: impl FnOnce() -> R) -> Result<(), Failure> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        // Dropping the runtime would wait for its blocking tasks and run the destructors of the
        // others, which can send statements. The process exits instead, as if it had been stopped.
        let runtime = std::mem::ManuallyDrop::new(builder.enable_all().build()?);
        let main = async {
            stack_logger::find_waker_tables().await;
            start().await
        };
        let output = runtime.block_on(main);
        if runtime.metrics().num_alive_tasks() > 0 {
            shut_down_sockets();
        }
        output.into_result()
    }
}

/// Ends the connections of this process, as dropping the runtime at the end of a real program would.
///
/// An unfinished task may be about to close its connection, as that of tokio-postgres is once the `Client`
/// has been dropped. If the socket stayed open until the exit, its locks would be reported as a certain leak.
#[expect(unsafe_code, reason = "the tasks own the sockets")]
fn shut_down_sockets() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten();
    let names = entries.flatten().map(|entry| entry.file_name());
    let descriptors = names.filter_map(|name| name.to_str()?.parse::<i32>().ok());
    for descriptor in descriptors.filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
        // SAFETY: The call takes integers, leaves the descriptor open, and fails for anything but a socket.
        unsafe { libc::shutdown(descriptor, libc::SHUT_WR) };
    }
}
