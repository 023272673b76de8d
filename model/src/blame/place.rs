//! Chooses the source lines at which the two statements of a race are reported, from the frames of
//! their call stacks.

use std::collections::BTreeMap;

use super::identity::{signature, verb};
use super::{BlameKind, BlamedStatement};
use crate::Dialect;
use crate::call_stack::{CallStack, Mention, StackFrame, calls};
use crate::sql_text::Statement;
use crate::verdict::Violation;

impl Violation {
    /// Fills in the source location, the caller, the signature and the SQL command of each
    /// statement in [`blame`](Self::blame). It uses only this violation's own schedule and call
    /// stacks, and must be called again if either of those changes.
    pub fn place_blame(&mut self, dialect: Dialect) {
        let stack = |event: usize| stack_of_call(&self.stacks, event);
        let events = &self.schedule.events;
        let sql_of = |event: usize| {
            let sent = events.get(event).and_then(|e| e.statement.as_ref());
            sent.map_or("", |statement| &statement.sql)
        };
        let fill = |blamed: &mut BlamedStatement, partner: usize, is_incidental: bool| {
            let ours = stack(blamed.event);
            let theirs = stack(partner);
            blamed.caller = fork(&ours, &theirs).map(|at| ours[at].clone());
            let decision = blamed.caller.clone().filter(|_| is_incidental);
            blamed.place = decision.or_else(|| place(&ours, &theirs).cloned());
            let sql = sql_of(blamed.event);
            blamed.signature = signature(blamed, sql, dialect);
            blamed.verb = verb(sql, dialect);
        };
        for blame in &mut self.blame {
            fill(&mut blame.check, blame.act.event, false);
            let is_incidental = is_right_in_itself(blame.kind, sql_of(blame.act.event), dialect);
            fill(&mut blame.act, blame.check.event, is_incidental);
        }
    }
}

/// Returns whether the second statement of a race (the act) uses no stale value itself. If so, the
/// bug is in the function that decided to send it, and the race is reported there.
///
/// A query changes nothing, and `SET n = n + 1` overwrites nothing. If such an increment runs twice
/// when it should run once, the mistake is the stale check in its caller. Also, a `rowlock: ignore`
/// comment at the increment would hide the races of all its other callers.
fn is_right_in_itself(kind: BlameKind, sql: &str, dialect: Dialect) -> bool {
    match kind {
        BlameKind::Reread => true,
        BlameKind::Deadlock => false,
        _ => Statement::batch(sql, dialect).any(|statement| statement.is_increment()),
    }
}

/// Returns the call stack of an event. The [`Mention`] of each frame is raised to the highest that
/// it has for any statement sent from exactly the same stack.
///
/// One ORM call can send several statements, including some for related tables that the source does
/// not name. Without this step, the calling function would look like a generic helper for those
/// statements.
pub(super) fn stack_of_call(stacks: &BTreeMap<usize, CallStack>, event: usize) -> CallStack {
    let mut own = calls(stacks.get(&event).map_or(&[], Vec::as_slice)).to_vec();
    for other in stacks.values().map(|stack| calls(stack)) {
        if own.len() == other.len() && own.iter().zip(other).all(|(a, b)| is_same_line(a, b)) {
            for (frame, same) in own.iter_mut().zip(other) {
                frame.mention = frame.mention.max(same.mention);
            }
        }
    }
    own
}

/// Returns the frame of `stack` at which its statement should be reported. `partner` is the call
/// stack of the other statement of the race.
///
/// The preferred frame is the innermost one whose function fully specifies the statement
/// ([`Mention::Statement`]). If there is none, several functions build the statement together, like
/// a repository's `save()` and the caller that sets the fields. The outermost of them is then
/// chosen, because it has made the decision. The result is `None` if the user's code only passes
/// the request on to an installed package.
pub(super) fn place<'a>(stack: &'a [StackFrame], partner: &[StackFrame]) -> Option<&'a StackFrame> {
    let innermost = stack.first()?;
    let fork = fork(stack, partner);
    // Ignore the frames outside the function that leads to both statements. They have no part in
    // the race.
    let frames = fork.map_or(stack, |at| &stack[..=at]);
    let frames = &frames[wrappers(frames, partner)..];
    let is_shared = |frame: &StackFrame| partner.iter().any(|other| is_same_line(frame, other));
    let unshared = || frames.iter().rev().filter(|frame| !is_shared(frame));
    let named = frames
        .iter()
        .find(|frame| frame.mention == Mention::Statement)
        .or_else(|| unshared().find(|frame| frame.mention == Mention::Table))
        .or_else(|| stack.get(fork?))
        .or_else(|| frames.iter().find(|frame| frame.mention == Mention::Table));
    if named.is_some() || innermost.library.is_some() {
        return named;
    }
    // No frame mentions the table, so the source must have another name for it. Use a frame that
    // the two statements do not share. A shared line is acceptable only if it calls an ORM, which
    // can send both statements in one call. A shared line that calls the driver is just a wrapper.
    unshared().next().or(innermost.orm.map(|_| innermost))
}

/// Returns how many innermost frames `stack` has in common with `partner`, the stack of the other
/// statement of the race. These belong to shared helpers, such as a wrapper of `execute`. Returns 0
/// if the stacks agree in all the frames that both have.
fn wrappers(stack: &[StackFrame], partner: &[StackFrame]) -> usize {
    let mut pairs = stack.iter().zip(partner);
    pairs.position(|(a, b)| !is_same_line(a, b)).unwrap_or(0)
}

/// Returns the index in `stack` of the function in which the paths to the two statements of a race
/// diverge. That function appears in both `stack` and `partner`, but at different lines. An example
/// is a `withdraw()` that calls `get_balance()` on one line and `set_balance()` on the next.
///
/// The stacks cannot simply be compared from their outer ends, because they are truncated at a
/// fixed depth and after an `await`. All anonymous functions of a file look like the same function.
/// To avoid confusing them, the innermost match is used, and a line that occurs in both stacks
/// never matches.
pub(super) fn fork(stack: &[StackFrame], partner: &[StackFrame]) -> Option<usize> {
    let has = |frames: &[StackFrame], frame| {
        frames
            .iter()
            .any(|candidate| is_same_line(candidate, frame))
    };
    let forks = |ours: usize, theirs: usize| {
        let a = &stack[ours];
        let b = &partner[theirs];
        let callers = stack.get(ours + 1).zip(partner.get(theirs + 1));
        a.is_in_same_function(b)
            && !has(partner, a)
            && !has(stack, b)
            && callers.is_none_or(|(a, b)| is_same_line(a, b))
    };
    (0..stack.len()).find(|&ours| (0..partner.len()).any(|theirs| forks(ours, theirs)))
}

fn is_same_line(a: &StackFrame, b: &StackFrame) -> bool {
    (&a.path, a.line) == (&b.path, b.line)
}
