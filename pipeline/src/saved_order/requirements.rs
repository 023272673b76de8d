//! Decides whether a saved order can run in a check, and whether its faults have struck there.

use std::mem::discriminant;

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::{Choice, ProcessId};
use rowlock_model::scope::duration_text;
use rowlock_testbed::programs::likeness;

use super::{Conditions, Finder, SavedOrder, condition, text_of};
use crate::run::Case;
use crate::{Bounds, Event};

/// Returns the conditions of `case` that decide whether a saved order applies to it. Otherwise the order
/// could, for example, crash a worker in a check that no longer allows crashes.
pub(crate) fn conditions_of(case: &Case) -> Conditions {
    let labels = Vec::from_iter(case.processes.iter().map(|process| &*process.label));
    vec![
        condition("database", case.database),
        condition("processes", labels.join(" ")),
        condition(
            "enqueue",
            case.live.enqueue.is_some() || case.live.has_first_job,
        ),
        condition("faults", case.bounds.fault_list()),
        condition("max-delay", duration_text(case.bounds.max_delay_ms)),
    ]
}

/// Returns whether two lists of labels, such as `worker-1 worker-2`, differ at most in the names of their programs.
/// An order names a process by its position, so a label that both lists have must not have moved.
pub(super) fn are_same_processes(then: &str, now: &str) -> bool {
    let instance = |label: &str| label.rsplit_once('-')?.1.parse::<u32>().ok();
    let then = Vec::from_iter(then.split(' '));
    let now = Vec::from_iter(now.split(' '));
    then.len() == now.len()
        && then.iter().zip(&now).all(|(old, new)| {
            old == new
                || (instance(old) == instance(new) && !now.contains(old) && !then.contains(new))
        })
}

/// Returns whether `process` has come as far in the `actual` events as in the `saved` ones. It must have repeated
/// its saved steps, and may have taken further ones before the last of them.
fn has_come_as_far(process: ProcessId, saved: &[Event], actual: &[Event]) -> bool {
    let is_step = |event: &&Event| {
        matches!(event.choice, Choice::Step(own, _) if own == process)
            && !likeness::is_incidental_step(event)
    };
    let mut saved = saved.iter().filter(is_step).rev();
    let mut actual = actual.iter().filter(is_step).rev();
    saved.next().is_none_or(|then| {
        actual
            .next()
            .is_some_and(|now| likeness::are_alike(then, now))
    }) && saved.all(|then| actual.any(|now| likeness::are_alike(then, now)))
}

impl SavedOrder {
    /// Returns why the order cannot run in `case`, if there is a reason.
    pub(super) fn obstacle(&self, case: &Case) -> Option<String> {
        conditions_of(case).into_iter().find_map(|(name, now)| {
            let then = text_of(&self.file.conditions, &name).unwrap_or_default();
            let is_same = match &*name {
                "faults" => return self.forbidden_fault(&case.bounds),
                "processes" => are_same_processes(then, &now),
                _ => then == now,
            };
            (!is_same)
                .then(|| format!("it was saved with {name} `{then}`, and this check has `{now}`"))
        })
    }

    /// Describes a fault of the order that `bounds` do not allow, if it has one.
    pub(super) fn forbidden_fault(&self, bounds: &Bounds) -> Option<String> {
        let mut needed = match &self.finder {
            Finder::Search { .. } => Vec::from_iter(self.fault_events().map(|(_, kind)| kind)),
            Finder::Episodes { episodes, .. } => episodes.fault_kinds(),
            Finder::Server { moves, .. } => moves.faults(),
        };
        needed.retain(|kind| self.allowed.faults().contains(kind));
        let is_forbidden = |kind: &&FaultKind| {
            let count = needed.iter().filter(|other| other == kind).count();
            let limit = match kind {
                FaultKind::Crash => bounds.crashes,
                FaultKind::Drop => bounds.drops,
                FaultKind::Kill => bounds.kills,
                // On the simulator, one delay can consist of several advances of the clock.
                FaultKind::Delay if matches!(self.finder, Finder::Server { .. }) => {
                    self.delays_within(u32::MAX, bounds)
                }
                _ => u32::MAX,
            };
            !bounds.faults().contains(kind) || count > limit as usize
        };
        let kind = needed.iter().find(is_forbidden)?;
        Some(format!(
            "it needs {} that this check does not allow; it was saved with faults `{}`, and this check has `{}`",
            kind.with_article(),
            self.allowed.fault_list(),
            bounds.fault_list()
        ))
    }

    /// Returns `bounds` without the kinds of faults that the earlier check has not had. Merely allowing a fault can
    /// add steps to a run, such as the pings of a driver, which would disturb the order.
    pub(crate) fn narrow(&self, bounds: &Bounds) -> Bounds {
        bounds.retaining(|kind| self.allowed.faults().contains(&kind))
    }

    /// Returns how many of the `delays` of the earlier search its replay may use within `bounds`.
    pub(crate) fn delays_within(&self, delays: u32, bounds: &Bounds) -> u32 {
        match bounds.delays {
            Some(limit) if bounds.delays != self.allowed.delays => delays.min(limit),
            _ => delays,
        }
    }

    /// Iterates over the indexes of the events of a search that are faults, with their kinds.
    fn fault_events(&self) -> impl Iterator<Item = (usize, FaultKind)> {
        let events = &self.file.schedule.events;
        let may_pause = self.allowed.faults().contains(&FaultKind::Delay);
        events.iter().enumerate().filter_map(move |(at, event)| {
            let kind = match event.choice {
                Choice::Crash(_) => FaultKind::Crash,
                Choice::LoseConnection(..) => FaultKind::Drop,
                Choice::Kill(_) => FaultKind::Kill,
                Choice::Advance(_) if may_pause && !likeness::victims(events, at).is_empty() => {
                    FaultKind::Delay
                }
                _ => return None,
            };
            Some((at, kind))
        })
    }

    /// Returns the first fault in the order of a search that has not struck at its place in the run of these `events`.
    pub(crate) fn missed_fault(&self, events: &[Event]) -> Option<FaultKind> {
        let saved = &self.file.schedule.events;
        let (_, kind) = self.fault_events().find(|(at, _)| {
            let fault = &saved[*at];
            let is_such = |it: &Event| discriminant(&it.choice) == discriminant(&fault.choice);
            let earlier = saved[..*at].iter().filter(|it| is_such(it)).count();
            let mut struck = events.iter().enumerate().filter(|(_, it)| is_such(it));
            struck.nth(earlier).is_none_or(|(now, event)| {
                let is_in_place = |process| has_come_as_far(process, &saved[..*at], &events[..now]);
                let is_loss = matches!(fault.choice, Choice::LoseConnection(..));
                (is_loss && !likeness::are_alike(fault, event))
                    || !likeness::victims(saved, *at).into_iter().all(is_in_place)
            })
        })?;
        Some(kind)
    }
}
