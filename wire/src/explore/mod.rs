//! Explores unmodified programs that connect over the wire protocol.
//!
//! A deterministic program's next request depends only on the replies that it has received. It is
//! therefore run once for each distinct sequence of replies, and not once for each interleaving.
//!
//! These terms are used throughout:
//!
//! * An *input* is anything that a program reacts to: its start, a reply of the database, a
//!   notification, a timer, an HTTP request, or the response of an HTTP service.
//! * A *step* is everything that the program does between one input and the next. For example,
//!   after the reply to `BEGIN`, it prints a line and sends a `SELECT`.
//! * A *history* is a sequence of inputs from the start of the program, with the step after each.
//! * A *run* is one execution of the program as an operating system process.
//! * An *instance* is one of the concurrent copies of the program in the model, such as `worker-1`.
//!   It follows recorded histories, and causes runs only to record new ones.
//! * A *supervised* program runs under Rowlock's supervisor, which gives it virtual clocks and
//!   seeded random numbers.
//!
//! Each of the modules uses only those before it in this list. `xtask/tests/tidy` forbids cycles
//! between them.
//!
//! * `tokens` finds the UUIDs and timestamps in a value, and `requests` compares requests without them.
//! * `clock` aligns the simulated clock with the programs' clock, and `virtual_clock` is the wall
//!   clock of a supervised program.
//! * `symbols` replaces the UUIDs and timestamps that the program generates by placeholders.
//! * `supervision` logs what a program does outside the database.
//! * `stop` has the limits on a run, and the reasons why a run cannot be continued.
//! * `http` has the requests and responses of a program that is an HTTP server, and `calls` has a
//!   program's calls to HTTP services.
//! * `run` advances one run of the program from reply to reply.
//! * `playback` serves one history to a program that runs under a debugger.
//! * `recording` stores the histories in a trie, which all instances of the program share.
//! * `seeds` selects the seeds of a program that makes random choices.
//! * `waiting` waits for the timers and notifications of a supervised program.
//! * `leftovers` derives from the recording what the search has left out.
//! * `process` presents the recording to the explorer as an ordinary process, and `client` creates
//!   that process for a program.
//! * [`episodes`] runs workers that never exit, once each and without a recording.

mod calls;
mod client;
mod clock;
pub mod episodes;
mod http;
mod leftovers;
mod playback;
mod process;
mod recording;
mod requests;
mod run;
mod seeds;
mod stop;
mod supervision;
mod symbols;
pub(crate) mod tokens;
mod virtual_clock;
mod waiting;

pub use self::client::Client;
pub use self::clock::StartTime;
pub use self::playback::{Notice, Transcript};
pub use self::recording::Outline;
pub use self::run::START_WORK;
pub use self::seeds::{SeedOptions, Seeds};
pub use self::stop::ProgramLimits;
