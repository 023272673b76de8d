//! The work that an HTTP server leaves to a timer after its last response.
//!
//! Most servers have timers at that point, but only to close idle connections. So the timers are
//! expired in advance, and the server counts as stopped right after its response unless one of them
//! does more than that. A periodic timer is followed only up to a limit, which the verdict then states.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use rowlock_engine::protocol::ClientRequest;
use rowlock_model::program::CLOSING_TIME_MAX;
use rowlock_program::{Ending, Exit};

use super::{Behavior, Run, Waking};
use crate::explore::stop::{ProgramLimits, Stop};
use crate::explore::tokens::Tokens;

/// The reactions of a server to its timers since its last response.
#[derive(Default)]
pub(super) struct Deferred {
    /// The server's reaction to its next timer, which has been computed in advance, with the ranges
    /// of wall-clock time in which the server ran for it.
    pub(super) ahead: Option<(Behavior, Vec<RangeInclusive<i64>>)>,
    /// The first requests of the server's reaction to each earlier timer, with UUIDs and timestamps
    /// masked. A repetition indicates a periodic task.
    rounds: Vec<Vec<ClientRequest>>,
}

/// The number of timers with new work after which a server that has sent its last response is
/// stopped anyway.
const ROUNDS_MAX: usize = 16;

impl Run {
    /// Returns whether the program is a server that has responded and has no statement outstanding.
    /// Some frameworks commit after the response.
    pub(super) fn is_finished_server(&self) -> bool {
        self.program
            .server_state()
            .is_some_and(|state| state.has_responded())
            && self.exit.is_none()
            && !self.awaits_reply()
    }

    /// If the program is an HTTP server that has sent its last response, expires its timers in
    /// advance to see whether they do more work. If they do not, or only repeat earlier work,
    /// returns `last` with a successful exit added. Otherwise returns `last` unchanged, and keeps
    /// the work for the next wake-up.
    pub(super) fn look_ahead(
        &mut self,
        mut last: Behavior,
        limits: &ProgramLimits,
    ) -> Result<Behavior, Stop> {
        if !self.is_finished_server() {
            return Ok(last);
        }
        let active = self.active.clone();
        let mut closed = Vec::new();
        let mut closed_by_request = BTreeMap::new();
        let mut slept = 0;
        let work = loop {
            let mut next = self.expire_timers(limits)?;
            slept += next.waking.micros();
            if slept <= CLOSING_TIME_MAX.as_micros() as i64 {
                closed_by_request.extend(next.closed.iter().map(|at| (*at, Ending::Closed)));
            }
            closed.append(&mut next.closed);
            last.leaves_timer |= next.leaves_timer;
            last.has_late_timer |= next.has_late_timer;
            last.has_short_timer |= next.has_short_timer;
            let is_quiet =
                next.requests.is_empty() && next.events.is_empty() && next.calls.is_empty();
            let has_work = !is_quiet
                || next
                    .exit
                    .as_ref()
                    .is_some_and(|exit| *exit != Exit::Success);
            if has_work {
                break Some(next);
            } else if next.exit.is_some() || !matches!(next.waking, Waking::After(_)) {
                break None;
            }
        };
        let periods = std::mem::replace(&mut self.active, active);
        if let Some(work) = work {
            let round = Vec::from_iter(work.requests.iter().map(|(_, sent)| sent.masked()));
            let rounds = &mut self.deferred.rounds;
            last.drops_work =
                rounds.len() >= ROUNDS_MAX || (!round.is_empty() && rounds.contains(&round));
            if !last.drops_work {
                rounds.push(round);
                let waking = Waking::After(slept);
                let work = Behavior {
                    waking,
                    closed,
                    last_silent_timer: None,
                    ..work
                };
                self.deferred.ahead = Some((work, periods));
                return Ok(last);
            }
        }
        Ok(Behavior {
            closes_after_response: !closed_by_request.is_empty(),
            endings: closed_by_request,
            exit: Some(Exit::Success),
            next_timer: None,
            slept: Duration::ZERO,
            ..last
        })
    }
}
