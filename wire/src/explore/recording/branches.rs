//! Summarizes a recording: where its histories branch, and how the program handles times.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::protocol::ClientRequest;
use rowlock_explorer::abbreviate;
use rowlock_model::note::{Note, Setting};

use super::{Input, Node, Recording, Sharing, describe_request};
use crate::explore::sql_of;
use crate::explore::symbols::Symbol;
use crate::explore::tokens::{SECOND, Token, Tokens};

/// The number of branching points that a stopped search names.
const BRANCHES_SHOWN: usize = 3;

/// The greatest distance from the clock at which a number is taken for a time, in microseconds.
const EPOCH_DISTANCE_MAX: f64 = 86_400e6;

/// Returns how many microseconds after `now` each number of a request is that stands for a time. It
/// does if it is close to the clock in some unit.
pub(super) fn numeric_offsets(request: &ClientRequest, now: i64) -> Vec<f64> {
    let text = describe_request(request);
    let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let numbers = words.filter_map(|word| word.parse::<f64>().ok());
    let offsets = numbers.flat_map(|n| [1e6, 1e3, 1.0, 1e-3].map(|unit| n * unit - now as f64));
    offsets.filter(|at| at.abs() < EPOCH_DISTANCE_MAX).collect()
}

/// Returns the distance from the clock of each time that a step sends, in microseconds that are
/// rounded to seconds.
fn offsets_sent(node: &Node) -> Vec<i64> {
    let Some(step) = &node.step else {
        return Vec::new();
    };
    let mut offsets = Vec::from_iter(step.symbols.iter().filter_map(|symbol| match symbol {
        Symbol::Timestamp { offset_micros, .. } => Some(*offset_micros as f64),
        Symbol::Uuid { .. } => None,
    }));
    let now = node.time + step.behavior.waking.micros();
    for (_, request) in &step.behavior.requests {
        offsets.extend(numeric_offsets(request, now));
    }
    let rounded = |micros: f64| (micros.abs() / 1e6).round() as i64 * SECOND;
    offsets.into_iter().map(rounded).collect()
}

impl Recording {
    /// Returns whether the program has sent a time of its clock, or has read that clock on receiving
    /// a time.
    pub(in crate::explore) fn uses_times(&self) -> bool {
        let is_time = |token: &Token| matches!(token, Token::Timestamp(_));
        self.nodes.iter().any(|node| {
            let receives_time = || match &node.parent {
                Some((_, Input::Reply(_, reply))) => reply.tokens().iter().any(is_time),
                _ => false,
            };
            matches!(node.sharing, Sharing::Concrete(_))
                || !offsets_sent(node).is_empty()
                || node.step.as_ref().is_some_and(|step| {
                    !step.readings.is_empty() || (step.behavior.has_read_clock && receives_time())
                })
        })
    }

    /// Returns how far the times that the program has sent were from its clock, in ascending
    /// microseconds. They are the likely lengths of its leases.
    pub(in crate::explore) fn durations_sent(&self) -> Vec<i64> {
        let mut offsets = BTreeSet::new();
        for node in &self.nodes {
            offsets.extend(offsets_sent(node));
        }
        // A program that rounds to seconds, or sends an earlier reading, is slightly off.
        offsets.into_iter().filter(|at| *at > SECOND).collect()
    }

    /// Returns whether the program has a long timer that starts with a statement or ends with its
    /// reply. One that is there from the start may belong to the runtime.
    pub(in crate::explore) fn may_time_out(&self) -> bool {
        let timer = |node: &Node| {
            let behavior = &node.step.as_ref()?.behavior;
            let wait = behavior.next_timer?;
            Some((node.time + behavior.waking.micros() + wait, wait >= SECOND))
        };
        // Returns whether `first` is long, and `other` has no timer that is due about as early.
        let precedes = |first: &Node, other: &Node| {
            timer(first).is_some_and(|(due, is_long)| {
                is_long && timer(other).is_none_or(|(other, _)| other > due + SECOND)
            })
        };
        self.nodes.iter().any(|node| {
            let (Some(step), Some((parent, input))) = (&node.step, &node.parent) else {
                return false;
            };
            let before = &self.nodes[*parent];
            // Otherwise the timer may simply have expired.
            let is_prompt =
                node.time == before.time + self.recorded(*parent).behavior.waking.micros();
            matches!(input, Input::Reply(..))
                && is_prompt
                && step.behavior.exit.is_none()
                && ((!step.behavior.requests.is_empty() && precedes(node, before))
                    || precedes(before, node))
        })
    }

    /// Describes the difference between the input of `branch` and those of its `earlier` siblings.
    fn describe_branch(&self, branch: &Node, earlier: &[&Input]) -> Option<String> {
        let (parent, input) = branch.parent.as_ref()?;
        let is_on = |session: usize| {
            earlier
                .iter()
                .any(|other| matches!(other, Input::Reply(at, _) if *at == session))
        };
        Some(match input {
            Input::Reply(session, _) => {
                let kind = match (earlier.contains(&input), is_on(*session)) {
                    (true, _) => "a pause before",
                    (false, true) => "different results of",
                    (false, false) => "another order of replies at",
                };
                let sql = abbreviate(sql_of(self.request_of(*parent, *session)));
                format!("{kind} `{sql}`")
            }
            Input::Start => "its seed or the time of its start".to_owned(),
            Input::Timer => "the time at which it wakes up".to_owned(),
            Input::Notification(..) => "the time at which it is notified".to_owned(),
            Input::Request(title) => format!("the time at which {title} arrives"),
            Input::Response(..) => "the response of a service".to_owned(),
        })
    }

    /// Returns notes on the causes for which the program had to be run again most often, and for long.
    pub(in crate::explore) fn branch_notes(&self) -> Vec<Note> {
        let mut inputs = vec![Vec::new(); self.nodes.len()];
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for node in &self.nodes {
            let Some((parent, input)) = &node.parent else {
                continue;
            };
            if !inputs[*parent].is_empty()
                && let Some(cause) = self.describe_branch(node, &inputs[*parent])
            {
                *counts.entry(cause).or_default() += 1;
            }
            inputs[*parent].push(input);
        }
        let total: usize = counts.values().sum();
        let mut causes = Vec::from_iter(counts);
        causes.sort_by_key(|(_, count)| Reverse(*count));
        let note = |(cause, count)| {
            let name = &self.name;
            Note::hint(format!(
                "{count} of the {total} reruns of `{name}` were for {cause}"
            ))
        };
        let notes = causes.into_iter().take(BRANCHES_SHOWN).map(note);
        notes.chain(self.polling_note()).collect()
    }

    /// Returns a note if most steps of the program only wait for it to count as idle.
    fn polling_note(&self) -> Option<Note> {
        let polls = self.steps().filter(|step| step.repetition.is_polling());
        let polls = polls.count();
        let total = self.steps().count();
        let text = format!(
            "{polls} of the {total} steps of `{}` only repeated earlier ones; if it never waits {:?} \
             for a retry or a job, ",
            self.name, self.supervision.idle_after
        );
        (2 * polls > total).then(|| Note::hint(text).setting(Setting::IdleAfter, " to stop sooner"))
    }
}
