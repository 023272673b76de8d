//! Runs the real programs on a real server in the order of a counterexample.
//!
//! The schedule only guides the run. Even if the programs end up in another order, a violation of
//! the same property on the server confirms the finding. The results of the statements are also
//! compared with the simulator's, for two purposes. They explain why a run has no violation. They
//! are also the evidence for checks that cannot be evaluated from outside the server, such as the
//! isolation anomalies.
//!
//! `attempts` decides which runs to make and what they show, `evidence` what they must show, and
//! `follower` performs the events of one run. `transcript` records serial runs for a comparison with
//! the simulator.

mod attempts;
mod differences;
mod events;
mod evidence;
mod follower;
mod serializable;
mod transcript;

use std::sync::Arc;

use rowlock_model::schedule::Choice;
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::Violation;
use rowlock_scenarios::Case;
use rowlock_scenarios::replay::{Confirmation, ObservedOutcome};

use self::attempts::try_confirm;
use self::events::chosen_seed;
pub use self::events::has_disruption;
pub use self::transcript::{RecordingOptions, Transcript};
use crate::halt::{Halt, Interrupt, ProxyError};
use crate::proxy::Proxy;
use crate::search::run::initial_seeds;

/// The result of running a counterexample's programs on a real server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmationRun {
    /// Whether the server showed the violation.
    pub confirmation: Confirmation,
    /// The outcome of each event of the schedule on the real server, or `None` for an event that
    /// was not compared. The list is empty if the runs could not follow the schedule's exact order.
    pub outcomes: Vec<Option<ObservedOutcome>>,
    /// The statements whose results were allowed to differ from the simulator's, because they use
    /// no table, sequence or lock. It is filled only if the confirmation rests on all other results
    /// being equal, and not on a violation that was observed directly.
    pub ignored: Vec<Arc<str>>,
}

impl From<Confirmation> for ConfirmationRun {
    fn from(confirmation: Confirmation) -> ConfirmationRun {
        ConfirmationRun {
            confirmation,
            outcomes: Vec::new(),
            ignored: Vec::new(),
        }
    }
}

/// The counterexample to confirm.
#[derive(Clone, Copy)]
struct SimulatedViolation<'a> {
    case: &'a Case,
    violation: &'a Violation,
    server_ids: &'a [(ServerIdKind, i64)],
    /// The random seed of the check that has found the violation.
    seed: u64,
}

impl SimulatedViolation<'_> {
    /// Returns the seed that each process had on the simulator.
    fn seeds(&self) -> Vec<u64> {
        let mut seeds = initial_seeds(self.case, self.seed);
        for event in &self.violation.schedule.events {
            if let (Choice::Step(id, _), Some(chosen)) = (event.choice, chosen_seed(event)) {
                seeds[usize::from(id.0)] = chosen;
            }
        }
        seeds
    }
}

impl Proxy {
    /// Runs the processes of `case` on the real server in the order of a counterexample of the
    /// simulator, and checks whether they violate the same property, with a finding of the same
    /// kind.
    ///
    /// `server_ids` are the session and transaction IDs that the simulator has used in the
    /// counterexample. `seed` is the seed of the check, from which the programs get the same random
    /// numbers as on the simulator. The [trace](Violation::trace) of `violation` identifies the
    /// statements that only describe the server, such as `SELECT version()`. Without a trace, their
    /// results must be equal too.
    ///
    /// The run waits in real time for each advance of the clock, unless the proxy has been [opened with
    /// a clock](Self::open_with_clock) and the case [allows](can_skip_waits) setting it. It ends with
    /// the schedule, so it cannot show that a worker never does a job. Only episodes judge that.
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub fn confirm(
        &mut self,
        case: &Case,
        violation: &Violation,
        server_ids: &[(ServerIdKind, i64)],
        seed: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<ConfirmationRun, ProxyError> {
        self.database.forget_setup()?;
        let counterexample = SimulatedViolation {
            case,
            violation,
            server_ids,
            seed,
        };
        match try_confirm(&mut self.database, counterexample, interrupt) {
            Ok(run) => Ok(run),
            Err(Halt::Limit(reason) | Halt::Error(ProxyError::Unsupported(reason))) => {
                Ok(Confirmation::Inconclusive(reason).into())
            }
            Err(halt) => Err(halt.into_error()),
        }
    }
}

/// Returns whether the processes of `case` can follow the clock of a server that skips their waits.
/// PgBouncer cannot, and nor can a program without the supervisor.
pub fn can_skip_waits(case: &Case) -> bool {
    case.pooler == 0 && (!case.has_programs() || rowlock_program::is_supervision_available())
}
