//! Checks ordinary asynchronous code that connects with a PostgreSQL or MySQL driver.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_explorer::{Explorer, ProcessResult};
use rowlock_model::program::Supervision;
use rowlock_scenarios::scenario::{CommandLine, Function, Launch};
use rowlock_wire::explore::{Client, ProgramLimits, Seeds, StartTime};

/// Adds processes that reach the database through their own driver, such as sqlx or tokio-postgres.
pub trait Clients: Sized {
    /// Adds a process that calls `main` with the URL of the simulated server.
    ///
    /// `main` runs on a thread of its own, in a current-thread Tokio runtime, and may open any
    /// number of connections. It is called twice for each distinct sequence of replies, so its side
    /// effects outside the database happen many times. An error or a panic violates the property
    /// `failed`. The code must be deterministic, except that it may generate UUIDs and read the
    /// clock. Its timers are not explored. It can pass events to monitors with
    /// [`report`](crate::report()).
    ///
    /// # Panics
    /// Panics if the database is SQLite, or has a pooler.
    #[must_use]
    #[track_caller]
    fn client<F, Fut>(self, name: impl Into<String>, main: F) -> Self
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future + 'static,
        Fut::Output: ProcessResult;

    /// Adds a process that runs a command, which finds the simulated server in
    /// `DATABASE_URL`. On Linux, its timers are explored and its network access is denied. Monitors
    /// receive each line that it writes to the descriptor in `ROWLOCK_EVENT_FD` as an event named
    /// `report`.
    ///
    /// # Panics
    /// Panics if the database is SQLite, or has a pooler.
    #[must_use]
    #[track_caller]
    fn command(self, name: impl Into<String>, argv: &[&str]) -> Self;
}

impl Clients for Explorer {
    fn client<F, Fut>(self, name: impl Into<String>, main: F) -> Explorer
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future + 'static,
        Fut::Output: ProcessResult,
    {
        let function = Function(Arc::new(move |url| {
            let main = main(url);
            Box::pin(async move { main.await.failure().map_or(Ok(()), Err) })
        }));
        add_client(self, name.into(), Launch::Function(function))
    }

    fn command(self, name: impl Into<String>, argv: &[&str]) -> Explorer {
        let line = CommandLine {
            argv: argv.iter().map(|word| (*word).to_owned()).collect(),
            directory: None,
            span: 0..0,
        };
        add_client(self, name.into(), Launch::Command(line))
    }
}

#[track_caller]
fn add_client(mut explorer: Explorer, name: String, launch: Launch) -> Explorer {
    let position = explorer.specs().len();
    let Some(server) = explorer.database_mut().protocol() else {
        panic!("`client` needs PostgreSQL without a pooler, MySQL or MariaDB");
    };
    server.start_clock(StartTime::now().micros());
    let client = Client {
        name,
        position,
        count: 1,
        program: (&launch).into(),
        may_fail: false,
        limits: ProgramLimits::default(),
        supervision: Supervision::default(),
    };
    let mut process = client.into_process(server, &mut Seeds::default());
    process.launch = Some(Rc::new(launch));
    explorer.add(process)
}
