//! Guesses which statements the programs have gained or lost since an order was saved.
//!
//! [Likeness](super::likeness) cannot tell two statements with the same command apart. If a program gains an `UPDATE`
//! before the one after which it has crashed, a replay crashes it one statement too early, and yet seems to have
//! taken the saved steps. A run without a violation is therefore repeated with each other *alignment* of the saved steps
//! that it leaves possible:
//!
//! * A process has sent a statement that it does not need in order to repeat its saved steps, so that statement may be
//!   new. Likewise, a saved step that it has not repeated may be gone.
//! * A fault hides the later statements of its victim. Unless it has followed the very statement that it has followed in
//!   the saved order, it is therefore also tried after each later statement of its victim, and after the earlier ones.
//!
//! A statement whose text and arguments are in the saved order is neither new nor gone. Each run is judged like any
//! other, so a wrong guess only costs time. If some alignments remain untried, the replay is inconclusive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{Discriminant, discriminant};
use std::ops::{ControlFlow, Range};

use rowlock_model::Dialect;
use rowlock_model::schedule::{Choice, Event, ProcessId, Statement, StatementKind};
use rowlock_model::sql_text::{self, Verb};

use super::likeness;

/// The greatest number of further runs. A replay that needs more is inconclusive.
const RUNS_MAX: usize = 48;

/// The reason why a replay is inconclusive if it has not made all the runs that might repeat the violation.
pub const UNTRIED: &str = "not every way to adapt the order was tried";

/// Identifies a statement in the code of a program, whichever process sends it and with whatever values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Site {
    shape: String,
    /// The number of statements with the same shape that its process has sent directly before.
    repetition: usize,
}

/// Returns the [shape](sql_text::shape) of SQL that is not incidental.
fn shape_of(statement: &Statement) -> Option<String> {
    let is_work = statement.kind == StatementKind::Sql && !likeness::is_incidental(statement);
    is_work.then(|| sql_text::shape(&statement.sql, Dialect::Postgres))
}

impl Site {
    /// Returns the site of `statement`, if its process sends it directly after the one at `previous`.
    fn after(previous: Option<&Site>, statement: &Statement) -> Option<Site> {
        let shape = shape_of(statement)?;
        let same = previous.filter(|site| site.shape == shape);
        Some(Site {
            repetition: same.map_or(0, |site| site.repetition + 1),
            shape,
        })
    }

    /// Returns the number of `steps` that have the shape of this site.
    fn occurrences_in(&self, steps: &[Step<'_>]) -> usize {
        let sites = steps.iter().flat_map(|step| &step.site);
        sites.filter(|site| site.shape == self.shape).count()
    }
}

/// An event of a process, unless it is incidental.
struct Step<'a> {
    /// Its index among the events of all processes.
    at: usize,
    event: &'a Event,
    /// The site of its SQL, if it sends any.
    site: Option<Site>,
    /// The number of earlier statements of its process that have the same shape.
    occurrence: usize,
}

impl Step<'_> {
    fn is_query_or_write(&self) -> bool {
        let command = self.event.statement.as_ref().and_then(likeness::command_of);
        self.site.is_some()
            && command.is_some_and(|word| {
                Verb::of_tag(word) != Verb::Other || word.eq_ignore_ascii_case("with")
            })
    }

    fn is_identical_to(&self, other: &Step<'_>) -> bool {
        let mut statements = self.event.statement.iter().zip(&other.event.statement);
        self.site == other.site && statements.any(|(a, b)| a.sql == b.sql && a.args == b.args)
    }
}

fn steps_of(events: &[Event], process: ProcessId) -> Vec<Step<'_>> {
    let mut steps = Vec::<Step<'_>>::new();
    for (at, event) in events.iter().enumerate() {
        if likeness::process_in(event.choice) == Some(process)
            && !likeness::is_incidental_step(event)
        {
            let previous = steps.last().and_then(|step| step.site.as_ref());
            let statement = event.statement.as_ref();
            let site = statement.and_then(|statement| Site::after(previous, statement));
            let occurrence = site.as_ref().map_or(0, |it| it.occurrences_in(&steps));
            steps.push(Step {
                at,
                event,
                site,
                occurrence,
            });
        }
    }
    steps
}

/// Returns the steps that the victim of `fault` has taken up to that fault in these `events`.
fn steps_before(events: &[Event], fault: Fault) -> Vec<Step<'_>> {
    steps_of(&events[..=fault.at], fault.victim)
}

/// A fault that ends a process or a session, or that pauses a process.
#[derive(Clone, Copy)]
struct Fault {
    /// Its index among the events.
    at: usize,
    victim: ProcessId,
    kind: Discriminant<Choice>,
}

/// Returns the faults in `events`. Advances of the clock between the same two steps of a process are one pause.
fn faults(events: &[Event]) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut paused = BTreeSet::new();
    for (at, event) in events.iter().enumerate() {
        if let Some(process) = likeness::process_in(event.choice) {
            paused.remove(&process);
        }
        let mut victims = likeness::victims(events, at);
        if matches!(event.choice, Choice::Advance(_)) {
            victims.retain(|victim| paused.insert(*victim));
        }
        let kind = discriminant(&event.choice);
        faults.extend(victims.into_iter().map(|victim| Fault { at, victim, kind }));
    }
    faults
}

/// One assumption about how the programs have changed. By default, they have neither gained nor lost a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alignment {
    /// The statements that are new. Like an added `SET`, each is sent just before the next saved step of its process.
    gained: BTreeSet<Site>,
    /// The shape and the [occurrence](Step::occurrence) of each statement that is taken for a new one only this once, so
    /// that a fault strikes later.
    passed: BTreeSet<(String, usize)>,
    /// The indexes of the saved events whose statements are gone.
    lost: BTreeSet<usize>,
}

impl Alignment {
    fn gaining(sites: impl IntoIterator<Item = Site>) -> Alignment {
        Alignment {
            gained: sites.into_iter().collect(),
            ..Alignment::default()
        }
    }

    fn losing(events: impl IntoIterator<Item = usize>) -> Alignment {
        Alignment {
            lost: events.into_iter().collect(),
            ..Alignment::default()
        }
    }

    fn with(&self, other: &Alignment) -> Alignment {
        Alignment {
            gained: &self.gained | &other.gained,
            passed: &self.passed | &other.passed,
            lost: &self.lost | &other.lost,
        }
    }

    fn has_gained(&self, site: &Site, occurrence: usize) -> bool {
        let mut passed = self.passed.iter();
        self.gained.contains(site) || passed.any(|it| it.0 == site.shape && it.1 == occurrence)
    }

    fn is_new(&self, step: &Step<'_>) -> bool {
        let mut site = step.site.iter();
        site.any(|site| self.has_gained(site, step.occurrence))
    }

    /// Returns whether `next` is a new statement, if `process` sends it after the `actual` events.
    pub fn is_gained(&self, actual: &[Event], process: ProcessId, next: &Statement) -> bool {
        if self.gained.is_empty() && self.passed.is_empty() {
            return false;
        }
        let steps = steps_of(actual, process);
        let previous = steps.last().and_then(|step| step.site.as_ref());
        Site::after(previous, next)
            .is_some_and(|it| self.has_gained(&it, it.occurrences_in(&steps)))
    }

    /// Returns whether `process` has worked only on new statements in the `actual` events from the index `start`. Without
    /// a statement among those events, the process has continued its previous one.
    pub fn has_only_gained(&self, actual: &[Event], process: ProcessId, start: usize) -> bool {
        let mut steps = steps_of(actual, process);
        steps.retain(|step| step.site.is_some());
        let first = steps.partition_point(|step| step.at < start);
        let latest = &steps[first.min(steps.len().saturating_sub(1))..];
        !latest.is_empty() && latest.iter().all(|step| self.is_new(step))
    }

    /// Returns whether the next saved step of `process` after the `actual` events is gone. This many of its
    /// steps have been `skipped` so far.
    pub fn is_next_lost(
        &self,
        (saved, actual): (&[Event], &[Event]),
        process: ProcessId,
        skipped: usize,
    ) -> bool {
        let mut taken = steps_of(actual, process);
        taken.retain(|step| !self.is_new(step));
        let saved = steps_of(saved, process);
        let next = saved.get(taken.len() + skipped);
        next.is_some_and(|step| self.lost.contains(&step.at))
    }

    /// Returns the `saved` events whose statements are not gone.
    pub fn remaining(&self, saved: &[Event]) -> Vec<Event> {
        let kept = (0..saved.len()).filter(|at| !self.lost.contains(at));
        Vec::from_iter(kept.map(|at| saved[at].clone()))
    }

    /// Returns whether the `saved` events lack `next`, if `process` sends it after the `actual` events. Such
    /// a statement is either new or incidental.
    pub fn is_added(
        &self,
        (saved, actual): (&[Event], &[Event]),
        process: ProcessId,
        next: &Statement,
    ) -> bool {
        let mut old = actual.to_vec();
        for step in steps_of(actual, process).iter().rev() {
            if self.is_new(step) {
                old.remove(step.at);
            }
        }
        self.is_gained(actual, process, next)
            || likeness::is_added(&self.remaining(saved), &old, process, next)
    }
}

/// The saved and the actual steps of one process.
struct Comparison<'a> {
    saved: Vec<Step<'a>>,
    actual: Vec<Step<'a>>,
    /// For each saved step, whether each actual one is like it.
    are_alike: Vec<Vec<bool>>,
}

impl<'a> Comparison<'a> {
    /// Compares the steps of each process that has any in the `saved` events.
    fn all(saved: &'a [Event], actual: &'a [Event]) -> Vec<Comparison<'a>> {
        let processes = saved.iter().map(|event| likeness::process_in(event.choice));
        let compare = |process| {
            let saved = steps_of(saved, process);
            let mut actual = steps_of(actual, process);
            // A worker can go on for long after the saved steps.
            actual.truncate(2 * saved.len() + RUNS_MAX);
            let row = |then: &Step<'_>| {
                let is_alike = |now: &Step<'_>| likeness::are_alike(then.event, now.event);
                Vec::from_iter(actual.iter().map(is_alike))
            };
            Comparison {
                are_alike: Vec::from_iter(saved.iter().map(row)),
                saved,
                actual,
            }
        };
        let processes = BTreeSet::from_iter(processes.flatten());
        Vec::from_iter(processes.into_iter().map(compare))
    }

    /// Returns the greatest number of saved steps that the process repeats in their order, under `alignment`.
    fn repeated(&self, alignment: &Alignment) -> usize {
        let mut counts = vec![0; self.actual.len() + 1];
        for (then, are_alike) in self.saved.iter().zip(&self.are_alike) {
            if alignment.lost.contains(&then.at) {
                continue;
            }
            let earlier = counts.clone();
            for (at, now) in self.actual.iter().enumerate() {
                let is_repeated = are_alike[at] && !alignment.is_new(now);
                counts[at + 1] = (earlier[at] + usize::from(is_repeated))
                    .max(earlier[at + 1])
                    .max(counts[at]);
            }
        }
        counts[self.actual.len()]
    }

    /// Returns whether the process repeats as many saved steps under `alignment` as it can.
    fn admits(&self, alignment: &Alignment) -> bool {
        self.repeated(alignment) == self.repeated(&Alignment::default())
    }

    /// Returns whether `change` concerns a step of this process, which can do without that step.
    fn suggests(&self, change: &Alignment) -> bool {
        let is_concerned = self.actual.iter().any(|now| change.is_new(now))
            || self.saved.iter().any(|then| change.lost.contains(&then.at));
        is_concerned && self.admits(change)
    }

    /// Returns the alignment with as many of the `changes` as this process admits together. Earlier ones are preferred.
    fn combine(&self, changes: &[Alignment]) -> Alignment {
        let mut combined = Alignment::default();
        for change in changes.iter().filter(|change| self.suggests(change)) {
            let more = combined.with(change);
            if self.admits(&more) {
                combined = more;
            }
        }
        combined
    }

    /// Returns the actual steps that precede one that is like a saved step. Only they can delay the saved steps.
    fn leading_steps(&self) -> &[Step<'a>] {
        let is_alike = |at: &usize| self.are_alike.iter().any(|row| row[*at]);
        &self.actual[..(0..self.actual.len()).rfind(is_alike).unwrap_or(0)]
    }
}

/// What a run says about the changes of the programs.
struct Evidence<'a> {
    processes: Vec<Comparison<'a>>,
}

impl<'a> Evidence<'a> {
    fn new(saved: &'a [Event], actual: &'a [Event]) -> Evidence<'a> {
        Evidence {
            processes: Comparison::all(saved, actual),
        }
    }

    fn saved_steps(&self) -> impl Iterator<Item = &Step<'a>> {
        self.processes.iter().flat_map(|it| &it.saved)
    }

    fn actual_steps(&self) -> impl Iterator<Item = &Step<'a>> {
        self.processes.iter().flat_map(|it| &it.actual)
    }

    /// Returns whether the run has a statement with the shape of `site` that the saved order does not have literally.
    fn may_be_new(&self, site: &Site) -> bool {
        self.actual_steps().any(|now| {
            now.site.iter().any(|it| it.shape == site.shape)
                && !self.saved_steps().any(|then| then.is_identical_to(now))
        })
    }

    fn may_be_gone(&self, then: &Step<'_>) -> bool {
        then.is_query_or_write() && !self.actual_steps().any(|now| now.is_identical_to(then))
    }

    /// Returns the alignments with one new statement, without which some process still repeats its saved steps.
    fn gains(&self) -> Vec<Alignment> {
        let mut gains = Vec::new();
        for process in &self.processes {
            for site in process.leading_steps().iter().flat_map(|step| &step.site) {
                let gain = Alignment::gaining([site.clone()]);
                if !gains.contains(&gain) && self.may_be_new(site) && process.admits(&gain) {
                    gains.push(gain);
                }
            }
        }
        gains
    }

    /// Returns for each saved statement that may be gone the alignment without it. An outline has only commands, so
    /// the next step of the process helps to recognize that statement in all its occurrences.
    fn saved_statements(&self) -> Vec<Alignment> {
        let mut occurrences = BTreeMap::<_, Vec<&Step<'_>>>::new();
        for process in &self.processes {
            for (at, step) in process.saved.iter().enumerate() {
                let next = process.saved.get(at + 1).and_then(|it| it.site.as_ref());
                let key = (&step.site, next);
                occurrences.entry(key).or_default().push(step);
            }
        }
        let all = occurrences.into_values();
        let gone = all.filter(|steps| steps.iter().all(|step| self.may_be_gone(step)));
        Vec::from_iter(gone.map(|steps| Alignment::losing(steps.iter().map(|step| step.at))))
    }

    /// Returns the alignments that the run leaves possible, apart from those that only [move a fault](Placement).
    fn alignments(&self) -> Vec<Alignment> {
        let mut single = self.gains();
        let is_possible = |loss: &Alignment| self.processes.iter().any(|it| it.suggests(loss));
        single.extend(self.saved_statements().into_iter().filter(is_possible));
        // The programs may have changed in several places.
        let mut all = Vec::from_iter(self.processes.iter().map(|it| it.combine(&single)));
        all.append(&mut single);
        all
    }
}

/// The steps of a victim up to its fault, in the saved order and in a run.
struct Placement<'a> {
    saved: Vec<Step<'a>>,
    /// This is empty if the fault has not struck in the run.
    actual: Vec<Step<'a>>,
}

impl<'a> Placement<'a> {
    /// Returns the placement of the `saved` fault with this number, unless it has certainly struck at its place in
    /// the `actual` events.
    fn guessed(saved: &'a [Event], actual: &'a [Event], number: usize) -> Option<Placement<'a>> {
        let all = faults(saved);
        let then = *all.get(number)?;
        let is_such = |it: &Fault| (it.victim, it.kind) == (then.victim, then.kind);
        let earlier = all[..number].iter().filter(|it| is_such(it)).count();
        let now = faults(actual).into_iter().filter(is_such).nth(earlier);
        let placement = Placement {
            saved: steps_before(saved, then),
            actual: now.map_or(Vec::new(), |now| steps_before(actual, now)),
        };
        (!placement.is_certain()).then_some(placement)
    }

    /// Returns whether the fault has followed the same statements as in the saved order, from the last query or write on.
    fn is_certain(&self) -> bool {
        let mut actual = self.actual.iter().rev().filter(|it| it.site.is_some());
        for then in self.saved.iter().rev().filter(|it| it.site.is_some()) {
            let is_same =
                |now: &Step<'_>| now.is_identical_to(then) && now.occurrence == then.occurrence;
            if !actual.next().is_some_and(is_same) {
                return false;
            }
            if then.is_query_or_write() {
                break;
            }
        }
        true
    }

    /// Returns the changes that let the fault strike at each earlier statement with the command of its last one,
    /// because the saved statements from there on are gone.
    fn earlier(&self) -> Vec<Alignment> {
        let steps = self.saved.iter().rev().skip_while(|it| it.site.is_none());
        let steps = Vec::from_iter(steps.take_while(|it| it.site.is_some()));
        let has_command = |at: &usize| {
            let [one, last] = [*at, 0].map(|at| steps[at].event.statement.as_ref());
            likeness::have_same_command(one, last)
        };
        let losing = |first: usize| Alignment::losing(steps[1..=first].iter().map(|it| it.at));
        Vec::from_iter((1..steps.len()).filter(has_command).map(losing))
    }

    /// Returns the change that lets the fault strike one statement later than under `alignment`, which the run has had.
    fn later(&self, alignment: &Alignment) -> Option<Alignment> {
        let mut steps = self.actual.iter().rev().filter(|it| !alignment.is_new(it));
        let passed = steps.find_map(|it| Some((it.site.as_ref()?.shape.clone(), it.occurrence)))?;
        Some(Alignment {
            passed: BTreeSet::from([passed]),
            ..Alignment::default()
        })
    }
}

/// An alignment that has yet to be run.
#[derive(Default)]
struct Candidate {
    alignment: Alignment,
    /// The numbers of the faults that may be moved to an earlier place after its run.
    may_hasten: Range<usize>,
    /// The numbers of the faults that may be moved to a later place after its run.
    may_postpone: Range<usize>,
}

impl Candidate {
    /// Returns the candidates that move one fault from its place in the `actual` events, which are the run of this one.
    /// A moved fault leaves the faults before it where they are, so that each combination of places is tried once.
    fn successors(&self, saved: &[Event], actual: &[Event]) -> Vec<Candidate> {
        let mut all = Vec::new();
        let end = self.may_postpone.end;
        for number in self.may_postpone.clone() {
            let Some(placement) = Placement::guessed(saved, actual, number) else {
                continue;
            };
            let candidate = |change: Alignment, first: usize| Candidate {
                alignment: self.alignment.with(&change),
                may_hasten: number + 1..end,
                may_postpone: first..end,
            };
            let later = placement.later(&self.alignment);
            all.extend(later.map(|change| candidate(change, number)));
            if self.may_hasten.contains(&number) {
                let earlier = placement.earlier().into_iter();
                all.extend(earlier.map(|change| candidate(change, number + 1)));
            }
        }
        all
    }
}

/// The result of trying the other alignments of a saved order.
#[derive(Debug, PartialEq, Eq)]
pub enum Realigned<T> {
    /// A run has had this violation.
    Failed(T),
    /// No run has had a violation, or there is no other alignment.
    Passed,
    /// Too many alignments are possible. The reason is [`UNTRIED`].
    CutShort,
}

/// Calls `run` with each other alignment of the `saved` events that is possible after the `actual` ones, which have had no
/// violation. `run` returns its violation, or else all its events.
///
/// # Errors
/// Returns the first error of `run`.
pub fn realign<T, E>(
    saved: &[Event],
    actual: &[Event],
    mut run: impl FnMut(&Alignment) -> Result<ControlFlow<T, Vec<Event>>, E>,
) -> Result<Realigned<T>, E> {
    let all_faults = 0..faults(saved).len();
    let first = Candidate {
        alignment: Alignment::default(),
        may_hasten: all_faults.clone(),
        may_postpone: all_faults,
    };
    let mut untried = VecDeque::from(first.successors(saved, actual));
    let others = Evidence::new(saved, actual).alignments().into_iter();
    untried.extend(others.map(|alignment| Candidate {
        alignment,
        ..Candidate::default()
    }));
    let mut tried = vec![first.alignment];
    while let Some(candidate) = untried.pop_front() {
        if tried.contains(&candidate.alignment) {
            continue;
        }
        if tried.len() > RUNS_MAX {
            return Ok(Realigned::CutShort);
        }
        match run(&candidate.alignment)? {
            ControlFlow::Break(violation) => return Ok(Realigned::Failed(violation)),
            ControlFlow::Continue(events) => untried.extend(candidate.successors(saved, &events)),
        }
        tried.push(candidate.alignment);
    }
    Ok(Realigned::Passed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::likeness::tests::step;

    const CRASH: &str = "";

    fn events(steps: &[(u8, &str)]) -> Vec<Event> {
        let event = |&(process, sql): &(u8, &str)| match sql {
            CRASH => Event {
                choice: Choice::Crash(ProcessId(process)),
                statement: None,
                ..step(process, sql)
            },
            _ => step(process, sql),
        };
        Vec::from_iter(steps.iter().map(event))
    }

    /// Runs two processes that send the statements of `code`, in the `saved` order and then to their end.
    fn follow(saved: &[Event], code: &[&str], alignment: &Alignment) -> Vec<Event> {
        let mut rest = [code, code];
        let mut actual = Vec::new();
        'order: for event in alignment.remaining(saved) {
            let process = likeness::process_in(event.choice).unwrap();
            let own = &mut rest[usize::from(process.0)];
            if event.statement.is_none() {
                *own = &[];
                actual.push(event);
                continue;
            }
            loop {
                let Some(sql) = own.split_off_first() else {
                    break 'order;
                };
                let is_new = alignment.is_gained(&actual, process, &Statement::batch(*sql));
                let next = step(process.0, sql);
                let is_saved = !is_new && likeness::are_alike(&event, &next);
                actual.push(next);
                if is_saved {
                    break;
                }
            }
        }
        for (process, own) in (0..).zip(rest) {
            actual.extend(own.iter().map(|sql| step(process, sql)));
        }
        actual
    }

    /// Returns the further runs of a replay in which no run fails. Each has one word per event: the last one of its statement.
    fn further_runs(saved: &[(u8, &str)], code: &[&str]) -> Vec<String> {
        let saved = events(saved);
        let mut runs = Vec::new();
        let first = follow(&saved, code, &Alignment::default());
        let result = realign::<(), ()>(&saved, &first, |alignment| {
            let actual = follow(&saved, code, alignment);
            let words = actual.iter().map(|event| match &event.statement {
                Some(statement) => statement.sql.rsplit(' ').next().unwrap(),
                None => "crash",
            });
            runs.push(Vec::from_iter(words).join(" "));
            Ok(ControlFlow::Continue(actual))
        });
        assert_eq!(result, Ok(Realigned::Passed));
        runs
    }

    fn assert_tries(saved: &[(u8, &str)], code: &[&str], start: &str) {
        let runs = further_runs(saved, code);
        assert!(runs.iter().any(|it| it.starts_with(start)), "{runs:?}");
    }

    #[test]
    fn a_crash_is_tried_after_the_later_statements_with_its_command() {
        let saved = [(0, "UPDATE"), (0, CRASH)];
        let code = ["UPDATE a", "SELECT b", "UPDATE c", "UPDATE d", "DELETE e"];
        assert_tries(&saved, &code, "a b c crash");
        assert_tries(&saved, &code, "a b c d crash");
        let values = ["UPDATE t SET n = 0", "UPDATE t SET n = 1"];
        assert_tries(&[(0, values[1]), (0, CRASH)], &values, "0 1 crash");
    }

    #[test]
    fn a_crash_is_tried_after_the_earlier_statements_with_its_command() {
        let saved = [(0, "UPDATE"), (0, "UPDATE"), (0, "UPDATE"), (0, CRASH)];
        let code = ["UPDATE a", "UPDATE b", "UPDATE c"];
        assert_tries(&saved, &code, "a b crash");
        assert_tries(&saved, &code, "a crash");
        assert_tries(&saved, &code[..2], "a crash");
    }

    /// Returns `count` statements that differ in their last word, which is `a`, `aa` and so on.
    fn updates(count: usize) -> Vec<String> {
        Vec::from_iter((1..=count).map(|length| format!("UPDATE {}", "a".repeat(length))))
    }

    #[test]
    fn a_crash_is_tried_at_any_distance_from_its_saved_place() {
        let code = updates(9);
        let code = Vec::from_iter(code.iter().map(String::as_str));
        let mut long = vec![(0, "UPDATE"); 9];
        long.push((0, CRASH));
        for (saved, first) in [(&long[8..], 2), (&long[..], 1)] {
            let runs = further_runs(saved, &code);
            for length in first..first + 8 {
                let place = format!(" {} crash", "a".repeat(length));
                let is_there = |run: &String| format!(" {run}").contains(&place);
                assert!(runs.iter().any(is_there), "{place}: {runs:?}");
            }
        }
    }

    #[test]
    fn a_crash_is_moved_past_statements_that_it_has_met_before() {
        let code = ["UPDATE n = 0", "SELECT a", "UPDATE n = 1", "DELETE b"];
        assert_tries(&[(0, "UPDATE"), (0, CRASH)], &code, "0 a 1 crash");
        let saved = [(0, "UPDATE a"), (0, "UPDATE b"), (0, CRASH)];
        let code = ["UPDATE x", "UPDATE y", "UPDATE a", "UPDATE b"];
        assert_tries(&saved, &code, "x y a b crash");
    }

    #[test]
    fn two_crashes_are_moved_together() {
        let saved = [(0, "UPDATE"), (0, CRASH), (1, "DELETE"), (1, CRASH)];
        let code = ["UPDATE a", "UPDATE b", "DELETE c", "DELETE d"];
        assert_tries(&saved, &code, "a b crash a b c d crash");
    }

    #[test]
    fn a_crash_with_too_many_places_cuts_the_replay_short() {
        let saved = events(&[(0, "UPDATE"), (0, CRASH)]);
        let code = updates(RUNS_MAX + 2);
        let code = Vec::from_iter(code.iter().map(String::as_str));
        let run = |alignment: &Alignment| follow(&saved, &code, alignment);
        let first = run(&Alignment::default());
        let result = realign::<(), ()>(&saved, &first, |it| Ok(ControlFlow::Continue(run(it))));
        assert_eq!(result, Ok(Realigned::CutShort));
    }

    #[test]
    fn a_race_keeps_its_window_after_reads_are_added_or_removed() {
        let race = [(0, "SELECT"), (1, "SELECT"), (1, "UPDATE"), (0, "UPDATE")];
        assert_tries(&race, &["SELECT a", "SELECT b", "UPDATE c"], "a b a b c c");
        let code = ["SELECT a", "SELECT b", "SELECT c", "UPDATE d"];
        assert_tries(&race, &code, "a b c a b c d d");
        let longer = [
            (0, "SELECT"),
            (0, "SELECT"),
            (1, "SELECT"),
            (1, "SELECT"),
            (1, "UPDATE"),
            (0, "UPDATE"),
        ];
        assert_tries(&longer, &["SELECT b", "UPDATE c"], "b b c c");
    }

    #[test]
    fn a_program_that_cannot_have_shifted_its_steps_gets_no_further_run() {
        let race = [(0, "SELECT"), (1, "SELECT"), (1, "UPDATE"), (0, "UPDATE")];
        assert!(further_runs(&race, &["SELECT a", "UPDATE b", "DELETE c"]).is_empty());
        let code = ["UPDATE a", "UPDATE b", "UPDATE c"];
        let crash = [(0, code[0]), (0, code[1]), (0, CRASH)];
        assert!(further_runs(&crash, &code).is_empty());
    }

    #[test]
    fn too_many_alignments_cut_the_replay_short() {
        let saved = events(&[(0, "SELECT"), (0, "UPDATE")]);
        let names = (1..=RUNS_MAX + 1).map(|length| format!("SELECT {}", "a".repeat(length)));
        let actual = Vec::from_iter(names.map(|sql| step(0, &sql)).chain([step(0, "UPDATE t")]));
        let result = realign::<(), ()>(&saved, &actual, |_| Ok(ControlFlow::Continue(Vec::new())));
        assert_eq!(result, Ok(Realigned::CutShort));
    }
}
