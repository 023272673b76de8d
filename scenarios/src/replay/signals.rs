//! Tracks the signals that the processes of a replay send and consume.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Statement;

use super::ReplayError;

/// The signals of one run. Every process can consume each occurrence of a signal once.
#[derive(Debug, Default)]
pub(super) struct Signals {
    sent: BTreeMap<Arc<str>, u32>,
    /// The number of occurrences consumed, by process index and signal.
    consumed: BTreeMap<(usize, Arc<str>), u32>,
}

impl Signals {
    /// Performs an action that uses no session. Returns false if the process has to wait instead.
    pub(super) fn try_perform(&mut self, process: usize, action: &ClientAction) -> bool {
        match action {
            ClientAction::Signal(name) => *self.sent.entry(Arc::clone(name)).or_default() += 1,
            ClientAction::WaitForSignal(name) => {
                let consumed = self
                    .consumed
                    .entry((process, Arc::clone(name)))
                    .or_default();
                if self.sent.get(name).is_none_or(|sent| *sent == *consumed) {
                    return false;
                }
                *consumed += 1;
            }
            _ => {}
        }
        true
    }

    /// Like [`try_perform`](Self::try_perform), for the event with index `number` of a schedule,
    /// which cannot wait.
    pub(super) fn perform(
        &mut self,
        process: usize,
        action: &ClientAction,
        number: usize,
    ) -> Result<(), ReplayError> {
        if self.try_perform(process, action) {
            Ok(())
        } else {
            Err(ReplayError::Schedule {
                number: number + 1,
                message: format!("{action} comes before the step that sends the signal"),
            })
        }
    }
}

/// Returns the action that a schedule records as `statement`, if it is one that uses no session.
pub(super) fn local_action(statement: &Statement) -> Option<ClientAction> {
    statement
        .action()
        .cloned()
        .filter(|action| !action.uses_session())
}

/// Returns whether `statement` stands for a wait for a notification.
pub(super) fn is_notification_wait(statement: &Statement) -> bool {
    statement.action() == Some(&ClientAction::WaitForNotification)
}
