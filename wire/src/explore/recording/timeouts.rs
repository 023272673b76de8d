//! Recognizes, in the run of a counterexample, a request that its program has given up on.
//!
//! A timer that fires while a request is outstanding need not be a timeout: it may send a heartbeat, for
//! example. The program is therefore run again, and gets the reply before that timer. The request has
//! timed out only if the program then does something that it has left undone in the counterexample.

use std::collections::{BTreeMap, BTreeSet};

use super::effects::kind_of;
use crate::explore::requests::hash_of;
use crate::explore::run::Behavior;

/// The number of waits of one run that are examined, from the last. Each needs a run of the program.
const WAITS_MAX: usize = 3;

/// The input to which a program reacts in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::explore) enum Stimulus {
    Timer,
    /// The reply on the session with this number.
    Reply(usize),
    /// Like `Reply`, but the program finds it together with an overdue timer, as after a pause.
    LateReply(usize),
    Other,
}

/// A wait for a reply, during which a timer has fired. Steps are given by their index in the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::explore) struct Wait {
    pub(in crate::explore) session: usize,
    /// The step that sends the request.
    pub(in crate::explore) request: usize,
    /// The step of the first timer during the wait. That can be the step of a late reply.
    pub(in crate::explore) timer: usize,
    pub(in crate::explore) reply: usize,
}

/// Something that a program does, without the values that can differ between its runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    /// Sends a statement with this [hash](kind_of).
    Send(u64),
    /// Reports an event whose words, apart from those with digits, have this hash.
    Report(u64),
    /// Calls a service.
    Call,
}

fn actions(behavior: &Behavior) -> impl Iterator<Item = Action> {
    let requests = behavior.requests.iter();
    let sent = requests.map(|(_, request)| Action::Send(kind_of(request, behavior.dialect)));
    let reported = behavior.events.iter().map(|line| {
        let words = line
            .split(' ')
            .filter(|word| !word.contains(char::is_numeric));
        Action::Report(hash_of(Vec::from_iter(words)))
    });
    sent.chain(reported)
        .chain(behavior.calls.iter().map(|_| Action::Call))
}

/// Returns the last wait of a run that is known to have timed out. `react_in_time` repeats the steps
/// before the timer of a wait, and returns the program's reaction to getting the reply at that point.
pub(in crate::explore) fn find(
    steps: &[(Stimulus, &Behavior)],
    react_in_time: impl Fn(Wait) -> Option<Behavior>,
) -> Option<Wait> {
    let mut outstanding = BTreeMap::new();
    let mut idle = BTreeSet::new();
    let mut waits = Vec::new();
    let has_timer = |at: &usize| matches!(steps[*at].0, Stimulus::Timer | Stimulus::LateReply(_));
    for (at, (stimulus, behavior)) in steps.iter().enumerate() {
        if let Stimulus::Reply(session) | Stimulus::LateReply(session) = *stimulus
            && let Some(request) = outstanding.remove(&session)
            && let Some(timer) = (request + 1..=at).find(has_timer)
            && follows_from_timers(&steps[timer..at])
        {
            waits.push(Wait {
                session,
                request,
                timer,
                reply: at,
            });
        }
        outstanding.extend(behavior.requests.iter().map(|(session, _)| (*session, at)));
        idle.extend(outstanding.is_empty().then_some(at));
    }
    waits.into_iter().rev().take(WAITS_MAX).find(|wait| {
        react_in_time(*wait).is_some_and(|timely| {
            // Until the program is idle, its next statement may only be queued behind others.
            let end = idle.range(wait.reply..).next();
            // The reply to a heartbeat can stop the work too, by showing that a lease is lost.
            let mut during = steps[wait.timer..wait.reply].iter();
            let has_only_timers = during.all(|(stimulus, _)| *stimulus == Stimulus::Timer);
            end.is_some_and(|end| has_only_timers && omits(&steps[wait.reply..=*end], &timely))
                || is_retried(steps, *wait, &timely)
        })
    })
}

/// Returns whether `steps` consist only of timers, and of the replies to the requests that those timers
/// have caused. Any other input could be the reason why the program behaves differently afterward.
fn follows_from_timers(steps: &[(Stimulus, &Behavior)]) -> bool {
    let mut sessions = BTreeSet::new();
    steps.iter().all(|(stimulus, behavior)| {
        let follows = match stimulus {
            Stimulus::Timer => true,
            Stimulus::Reply(session) | Stimulus::LateReply(session) => sessions.contains(session),
            Stimulus::Other => false,
        };
        sessions.extend(behavior.requests.iter().map(|(session, _)| *session));
        follows
    })
}

/// Returns whether `steps` lack an action of the `timely` reaction.
fn omits(steps: &[(Stimulus, &Behavior)], timely: &Behavior) -> bool {
    let taken = Vec::from_iter(steps.iter().flat_map(|(_, behavior)| actions(behavior)));
    actions(timely).any(|action| !taken.contains(&action))
}

/// Returns whether the program has sent the request of `wait` again instead of using its reply. A
/// program that polls repeats its requests too, but still reacts to each reply as to a `timely` one.
fn is_retried(steps: &[(Stimulus, &Behavior)], wait: Wait, timely: &Behavior) -> bool {
    let mut sent = steps[wait.request].1.requests.iter();
    let Some((_, original)) = sent.find(|(session, _)| *session == wait.session) else {
        return false;
    };
    let ignores_reply = omits(&steps[wait.reply..=wait.reply], timely);
    let later = steps[wait.timer..].iter();
    let mut later = later.flat_map(|(_, behavior)| &behavior.requests);
    // On the same session, a queued poll may only have postponed the reaction.
    let is_queued = steps[wait.reply]
        .1
        .requests
        .iter()
        .any(|(session, _)| *session == wait.session);
    (timely.exit.is_some() || (ignores_reply && !is_queued))
        && later.any(|(_, request)| request == original)
}

#[cfg(test)]
mod tests {
    use rowlock_engine::protocol::ClientRequest;
    use rowlock_model::Dialect;
    use rowlock_program::Exit;

    use super::Stimulus::{LateReply, Other, Reply, Timer};
    use super::*;

    /// Returns a behavior that sends `sql` on a session, or does nothing if `sql` is empty.
    fn sends(session: usize, sql: &str) -> Behavior {
        let request = (!sql.is_empty()).then(|| (session, ClientRequest::Query(sql.into())));
        Behavior {
            requests: Vec::from_iter(request),
            ..Behavior::empty(Dialect::Postgres)
        }
    }

    /// Returns whether an `UPDATE` on session 0 has timed out if the steps `later` follow it.
    fn has_timed_out(later: &[(Stimulus, usize, &str)], timely: &Behavior) -> bool {
        let all = [(Other, 0, "UPDATE")].iter().chain(later);
        let all = Vec::from_iter(all.map(|(input, session, sql)| (*input, sends(*session, sql))));
        let steps = Vec::from_iter(all.iter().map(|(input, behavior)| (*input, behavior)));
        find(&steps, |_| Some(timely.clone())).is_some()
    }

    #[test]
    fn a_timer_is_a_timeout_only_if_it_keeps_the_program_from_continuing() {
        let check = |later: &[_]| has_timed_out(later, &sends(0, "INSERT"));
        let timer = (Timer, 0, "");
        let rest = (Reply(0), 0, "");
        let insert = (Reply(0), 0, "INSERT");
        let queued_heartbeat = (Reply(0), 0, "SELECT");
        assert!(check(&[timer, rest]));
        assert!(check(&[timer, (Reply(0), 0, "ROLLBACK"), rest]));
        assert!(check(&[(LateReply(0), 0, "")]));
        assert!(!check(&[rest]));
        assert!(!check(&[(Timer, 1, "SELECT"), (Reply(1), 1, ""), rest]));
        assert!(!check(&[timer, (Other, 0, ""), rest]));
        assert!(!check(&[
            (Timer, 1, "SELECT"),
            (Reply(1), 1, ""),
            insert,
            rest
        ]));
        assert!(!check(&[timer, queued_heartbeat]));
        assert!(!check(&[timer, queued_heartbeat, insert, rest]));
    }

    #[test]
    fn a_retry_is_a_timeout_but_the_next_poll_is_not() {
        let later = [(Timer, 1, "UPDATE"), (Reply(0), 0, "")];
        let mut timely = sends(0, "");
        assert!(!has_timed_out(&later, &timely));
        assert!(has_timed_out(&later, &sends(0, "INSERT")));
        timely.exit = Some(Exit::Success);
        assert!(has_timed_out(&later, &timely));
    }
}
