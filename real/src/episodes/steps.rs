//! The steps that one process can take, and their numbers in a [`Choice`].

use rowlock_model::client_action::{Disruption, Release};
use rowlock_model::schedule::{Choice, ProcessId, RequestId};
use rowlock_testbed::Command;

/// A step of one process. A `usize` is the index of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The process follows a command.
    Command(Command),
    /// The first event that the program has written, and that the properties have not seen, takes effect.
    Report,
    /// The program's timers that are due expire.
    Timer,
    /// The server gets the request that the proxy holds.
    Send(usize),
    /// The program gets what the server has sent since its last step, such as a notification.
    Deliver(usize),
}

/// The steps without a connection. Each is numbered by its position.
const PLAIN_STEPS: [Step; 16] = [
    Step::Report,
    Step::Timer,
    Step::Command(Command::Start),
    Step::Command(Command::StartInOutage),
    Step::Command(Command::AddJob),
    Step::Command(Command::HoldCommit),
    Step::Command(Command::ReleaseCommit),
    Step::Command(Command::HoldReply),
    Step::Command(Command::Disrupt(Disruption::ServerStops)),
    Step::Command(Command::Disrupt(Disruption::ServerFails)),
    Step::Command(Command::Disrupt(Disruption::ServerStarts)),
    Step::Command(Command::Disrupt(Disruption::ServerIsReady)),
    Step::Command(Command::Disrupt(Disruption::Terminate)),
    Step::Command(Command::Release(Release::Proceed)),
    Step::Command(Command::Release(Release::Fail)),
    Step::Command(Command::Release(Release::Kill)),
];

impl Step {
    /// Returns the choice with which `process` takes this step. It stays the same for as long as the step is possible.
    pub(super) fn of(self, process: usize) -> Choice {
        let number = match self {
            Step::Send(at) => PLAIN_STEPS.len() + 2 * at,
            Step::Deliver(at) => PLAIN_STEPS.len() + 2 * at + 1,
            plain => PLAIN_STEPS
                .iter()
                .position(|it| *it == plain)
                .expect("the step is listed"),
        };
        Choice::Step(ProcessId(process as u8), RequestId(number as u32))
    }

    /// Returns the step that a choice takes or, if it loses a connection, prevents.
    pub(super) fn in_choice(choice: Choice) -> Option<Step> {
        let (Choice::Step(_, RequestId(number)) | Choice::LoseConnection(_, RequestId(number), _)) =
            choice
        else {
            return None;
        };
        Some(match (number as usize).checked_sub(PLAIN_STEPS.len()) {
            None => PLAIN_STEPS[number as usize],
            Some(rest) if rest % 2 == 0 => Step::Send(rest / 2),
            Some(rest) => Step::Deliver(rest / 2),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_is_recovered_from_its_choice() {
        let on_connections = (0..3).flat_map(|at| [Step::Send(at), Step::Deliver(at)]);
        for step in PLAIN_STEPS.into_iter().chain(on_connections) {
            assert_eq!(Step::in_choice(step.of(1)), Some(step));
        }
    }
}
