//! Lets other code follow the traffic of a run.

use std::any::Any;
use std::sync::Arc;

use super::connection::Running;
use super::execution::Execution;
use super::request::Request;
use super::sqlite::FileStep;

/// A set of callbacks that observe the traffic of a run. A callback may query the database server,
/// but must not make a process advance.
///
/// Listeners are called in the order in which they were attached, so a listener can use what
/// earlier listeners have recorded about the same event. A parameter named `at` is the index of a
/// connection.
pub(crate) trait Listener: Any {
    /// A request is about to be sent to the server.
    fn on_request(&mut self, _run: &mut Execution<'_>, _at: usize, _request: &Request) {}

    /// Requests have completed together, each on the connection with the given index. Their clients
    /// do not have the replies yet.
    fn on_completions(&mut self, _run: &mut Execution<'_>, _completed: &[(usize, Running)]) {}

    /// Called once for each process whenever all programs on a SQLite file have become idle. `step`
    /// describes what that process has done since they were last idle.
    fn on_file_step(&mut self, _run: &mut Execution<'_>, _step: &FileStep) {}

    /// The session of a connection is about to end.
    fn on_close(&mut self, _run: &Execution<'_>, _at: usize) {}

    /// Called after the program of a process has handled an input, such as a reply of the database.
    /// `may_call` is whether it may have called a service or reported an event while it did so.
    fn on_reaction(&mut self, _process: usize, _may_call: bool) {}

    /// Called when a line that a process has reported, or its call to a service, is added to the
    /// run as an event. `text` is that line, or a description of the call.
    fn on_report(&mut self, _run: &Execution<'_>, _process: usize, _text: &Arc<str>) {}
}

/// The listeners of a run, of which no two have the same type. A slot is empty while its listener
/// is being called, and after it has been detached.
#[derive(Default)]
pub(crate) struct Listeners(Vec<Option<Box<dyn Listener>>>);

impl Listeners {
    fn position<T: Listener>(&self) -> Option<usize> {
        let has_type = |listener: &dyn Listener| (listener as &dyn Any).is::<T>();
        self.0
            .iter()
            .position(|slot| slot.as_deref().is_some_and(has_type))
    }

    /// Adds a listener. It takes the place of an earlier one of the same type.
    pub(crate) fn attach<T: Listener>(&mut self, listener: T) {
        match self.position::<T>() {
            Some(at) => self.0[at] = Some(Box::new(listener)),
            None => self.0.push(Some(Box::new(listener))),
        }
    }

    /// Removes the listener of a type, and returns it.
    pub(crate) fn detach<T: Listener>(&mut self) -> Option<T> {
        let at = self.position::<T>()?;
        let listener: Box<dyn Any> = self.0[at].take()?;
        listener.downcast().ok().map(|listener| *listener)
    }

    pub(crate) fn get<T: Listener>(&self) -> Option<&T> {
        let listener: &dyn Any = self.0[self.position::<T>()?].as_deref()?;
        listener.downcast_ref()
    }

    pub(crate) fn get_mut<T: Listener>(&mut self) -> Option<&mut T> {
        let at = self.position::<T>()?;
        let listener: &mut dyn Any = self.0[at].as_deref_mut()?;
        listener.downcast_mut()
    }
}

impl Execution<'_> {
    /// Calls every listener.
    pub(super) fn notify(&mut self, call: impl Fn(&mut dyn Listener, &mut Self)) {
        for at in 0..self.listeners.0.len() {
            if let Some(mut listener) = self.listeners.0[at].take() {
                call(&mut *listener, self);
                self.listeners.0[at] = Some(listener);
            }
        }
    }

    /// Calls `call` with the attached listener of type `T` and with this run. Returns `None` if no
    /// such listener is attached.
    pub(crate) fn with_listener<T: Listener, R>(
        &mut self,
        call: impl FnOnce(&mut T, &mut Self) -> R,
    ) -> Option<R> {
        let at = self.listeners.position::<T>()?;
        let mut listener = self.listeners.detach::<T>()?;
        let result = call(&mut listener, self);
        self.listeners.0[at] = Some(Box::new(listener));
        Some(result)
    }
}
