//! Chooses the frames that stand for a check and its act.

use std::collections::BTreeMap;

use super::identity::{signature, verb};
use super::{BlameKind, BlamedStatement};
use crate::Dialect;
use crate::call_stack::{CallStack, Mention, StackFrame, calls};
use crate::sql_text::Statement;
use crate::verdict::Violation;

impl Violation {
    /// Fills in the place and the signature of each check and act, from the schedule and the stacks of
    /// this violation alone. Call it again if one of those changes.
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

/// Returns whether an act uses no stale value, so that the fault lies with the function that has decided to send it.
///
/// A second query changes nothing, and `SET n = n + 1` overwrites nothing. If such an increment runs twice, it is
/// its caller that has got past a check. A comment that accepts the race at the increment would also hide
/// the races of other callers.
fn is_right_in_itself(kind: BlameKind, sql: &str, dialect: Dialect) -> bool {
    match kind {
        BlameKind::Reread => true,
        BlameKind::Deadlock => false,
        _ => Statement::batch(sql, dialect).any(|statement| statement.is_increment()),
    }
}

/// Returns the stack of an event, with what its frames mention of any statement of the same call. An ORM
/// also reads and writes related tables, which the call need not name.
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

/// Returns the frame of `stack` that is responsible for its statement. `partner` is the stack of the
/// other statement of the pair.
///
/// That is the innermost one that spells the statement out. Otherwise several functions put the statement
/// together, and the outermost one that takes part has made the decision. A stack whose frames only
/// pass a request on to a package has no place.
pub(super) fn place<'a>(stack: &'a [StackFrame], partner: &[StackFrame]) -> Option<&'a StackFrame> {
    let innermost = stack.first()?;
    let fork = fork(stack, partner);
    // The callers of the function that both checks and acts have no part in the race.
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
    // The source has another name for the table. One call of an ORM can send both statements, but a line
    // that passes both to a driver is a wrapper.
    unshared().next().or(innermost.orm.map(|_| innermost))
}

/// Returns the number of innermost frames that the other statement also passes, from another caller.
fn wrappers(stack: &[StackFrame], partner: &[StackFrame]) -> usize {
    let mut pairs = stack.iter().zip(partner);
    pairs.position(|(a, b)| !is_same_line(a, b)).unwrap_or(0)
}

/// Returns the position in `stack` of the function that leads to both statements from different lines.
///
/// The stacks cannot simply be compared from their outer ends, since those are cut off at a fixed depth,
/// and after an `await`. The anonymous functions of a file look alike, so the innermost match counts, and
/// none with a line that both statements pass.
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
        (&a.path, &a.function) == (&b.path, &b.function)
            && !has(partner, a)
            && !has(stack, b)
            && callers.is_none_or(|(a, b)| is_same_line(a, b))
    };
    (0..stack.len()).find(|&ours| (0..partner.len()).any(|theirs| forks(ours, theirs)))
}

fn is_same_line(a: &StackFrame, b: &StackFrame) -> bool {
    (&a.path, a.line) == (&b.path, b.line)
}
