//! Shows a program an outage of its database or its own shutdown, on every backend.

use rowlock_model::client_action::Disruption;
use rowlock_model::{DbError, Dialect, ErrorClass, work};
use rowlock_supervisor::REFUSALS_PER_TIMER;

use super::Instance;

/// The way in which a backend must answer a new connection of a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    /// The backend serves the connection.
    #[default]
    Accept,
    /// The backend answers PostgreSQL's startup message with this error, and closes the connection.
    Reject(DbError),
    /// The backend serves the connection only when the outage is over. This stops a program that
    /// retries without sleeping, so that time can pass.
    Postpone,
}

/// Whether the database serves a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Ready,
    Down,
    Starting,
}

/// The state of the database from the point of view of one program.
#[derive(Debug, Default)]
pub struct Availability {
    stage: Stage,
    /// The number of connections that were [rejected](Admission::Reject).
    rejections: u64,
    /// The number of those since a timer of the program last expired.
    recent_rejections: u32,
    /// The number of refused connections for which a step has been charged.
    charged_refusals: u64,
}

impl Availability {
    /// Returns the state for a new program, which starts during an outage if the server `is_down`.
    pub fn new(is_down: bool) -> Availability {
        Availability {
            stage: if is_down { Stage::Down } else { Stage::Ready },
            ..Availability::default()
        }
    }

    /// Moves to the stage of an outage that `disruption` begins. `SIGTERM` changes nothing.
    pub fn apply(&mut self, disruption: Disruption) {
        self.stage = match disruption {
            Disruption::Terminate => self.stage,
            Disruption::ServerStops | Disruption::ServerFails | Disruption::StartWithoutServer => {
                Stage::Down
            }
            Disruption::ServerStarts => Stage::Starting,
            Disruption::ServerIsReady => Stage::Ready,
        };
    }

    /// Records that a timer of the program expires, after which connections may be rejected again.
    pub fn note_timer(&mut self) {
        self.recent_rejections = 0;
    }

    /// Decides how the backend must answer a connection that the program has just opened.
    pub fn admit(&mut self) -> Admission {
        match self.stage {
            Stage::Ready => Admission::Accept,
            Stage::Starting if self.recent_rejections < REFUSALS_PER_TIMER => {
                self.rejections += 1;
                self.recent_rejections += 1;
                Admission::Reject(DbError::postgres(
                    "57P03",
                    "the database system is starting up",
                ))
            }
            Stage::Starting | Stage::Down => Admission::Postpone,
        }
    }

    /// Returns whether nothing listens at the server's address, so that the operating system refuses
    /// up to [`REFUSALS_PER_TIMER`] connections in a row.
    pub fn is_down(&self) -> bool {
        self.stage == Stage::Down
    }

    /// Charges a step for each new refusal, given the `total` number of connections that were refused while
    /// the server [was down](Self::is_down). A program needs about as long to handle a refusal as to handle
    /// an input. A rejected connection is not charged here, because its error is such an input.
    pub fn charge_refusals(&mut self, total: u64) {
        work::charge(total - self.charged_refusals);
        self.charged_refusals = total;
    }

    /// Returns whether an outage keeps the program from using its database.
    pub fn is_in_outage(&self) -> bool {
        self.stage != Stage::Ready
    }

    /// Returns the number of connections that were [rejected](Admission::Reject).
    pub fn rejections(&self) -> u64 {
        self.rejections
    }
}

/// Returns the error that a real server sends on a connection before `disruption` closes it, if it
/// sends any. `is_busy` says whether the client is waiting for the result of a statement.
pub fn closing_error(disruption: Disruption, dialect: Dialect, is_busy: bool) -> Option<DbError> {
    match dialect {
        _ if disruption != Disruption::ServerStops => None,
        Dialect::Postgres => Some(DbError::postgres(
            "57P01",
            "terminating connection due to administrator command",
        )),
        Dialect::MySql if is_busy => {
            let error = DbError::new(
                ErrorClass::ConnectionLost,
                "1053",
                "Server shutdown in progress",
            );
            Some(error.with_sqlstate("08S01"))
        }
        _ => None,
    }
}

impl Instance {
    /// Sends the idle program `SIGTERM`, or changes the answer to its new connections. The caller
    /// must close the existing connections if the disruption ends them. This has no effect on a
    /// program without a supervisor.
    pub fn disrupt(&mut self, disruption: Disruption) {
        self.note_input();
        let Some(supervisor) = self.process.supervisor() else {
            return;
        };
        if disruption == Disruption::Terminate {
            return supervisor.terminate();
        }
        self.availability.apply(disruption);
        supervisor.set_server_down(self.availability.is_down());
    }

    /// Decides how the caller must answer a connection that the program has just opened.
    pub fn admit(&mut self) -> Admission {
        self.availability.admit()
    }

    /// Returns whether an outage keeps the program from using its database.
    pub fn is_in_outage(&self) -> bool {
        self.availability.is_in_outage()
    }

    /// Returns how many attempts of the program to connect have failed because of outages.
    pub fn refusals(&self) -> u64 {
        self.availability.rejections + self.supervisor().map_or(0, |s| s.usage().refusals)
    }
}
