//! The runs that a search has left out, and what follows from that for its result.
//!
//! A limit may end a run or a search, but the result must then say so. The code that gives up on a
//! run therefore returns a [`Leftover`], and does not change the verdict itself.
//! [`Exploration::add_leftovers`] decides for both backends whether the leftover makes the verdict
//! `incomplete`, or only restricts what the verdict `holds` claims.
//!
//! A note may explain a leftover, but never replaces it. A violation stands in spite of a leftover,
//! because it does not depend on the missing runs.
//!
//! # Reporting another kind of omission
//!
//! 1. Add a `LeftoverKind`, and say in `LeftoverKind::stated_in` which part of the result states
//!    it.
//! 2. On the simulator, derive the leftover from the recording of the program, in
//!    `wire/src/explore/leftovers.rs`. On a server, pass it to `Histories::leave_out` in
//!    `real/src/proxy/driver.rs`.
//!
//! A bound that is chosen before a search begins, such as the number of delays, is a field of
//! `Scope` instead.

use serde::{Deserialize, Serialize};

use crate::inconclusive::{IncompleteReason, SearchStage};
use crate::note::Note;
use crate::program::CLOSING_TIME_MAX;
use crate::schedule::{Event, Schedule};
use crate::verdict::{Exploration, Verdict, Violation};
use crate::{Guarantee, Property};

/// Why a search has left out some runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeftoverKind {
    /// The search has used up its time or its runs, or the user has interrupted it.
    Limit,
    /// The search has used up its share of the check's [budget](crate::work).
    Budget,
    /// A program keeps sleeping and waking up instead of exiting, as a worker that polls does.
    Wakeups,
    /// A program keeps sending requests in some run, as two processes do that keep making each
    /// other retry.
    Endless,
    /// Two runs that received the same inputs behaved differently.
    Nondeterministic,
    /// One run had a wrong result, which did not recur when its order was repeated.
    Unreproduced,
    /// A process did something that the search cannot follow or schedule. For example, a program
    /// hung, or used a service whose calls cannot be reordered.
    Uncontrolled,
    /// No run has reached the code under test. For example, a program never sent a statement.
    Unexercised,
    /// A worker was told that it is idle, and has shut down before its later polls.
    IdleStop,
    /// A worker that keeps polling was followed only for this many wake-ups.
    LaterWakeups(u32),
    /// All workers had stopped or crashed while a job was unfinished. In production they would be
    /// started again, so the job need not be lost.
    UnfinishedJob,
    /// The timers of a program were not followed to their end, or not one by one. For example, an
    /// HTTP server was stopped after its last response, although it had a periodic timer.
    Timers,
    /// A process was not run to its end in search of the times at which it behaves differently. The search
    /// can therefore miss a deadline that a later statement compares with an earlier reading of the clock. This
    /// kind also covers a periodic comparison with the clock, of which only the first deadlines were tried.
    LaterDeadlines,
    /// A program failed or canceled a statement because the search had delayed a reply, and that
    /// run was not continued.
    AfterTimeout,
    /// The search has assumed something about a program that its runs have not tested, for example that all
    /// copies of the program behave alike.
    Assumed,
    /// Some pauses of a process were not tried, or the wake-ups of another process during a pause
    /// were skipped.
    Pauses,
    /// The server has ended a session, and the program was not told before its next use of that
    /// connection. A program that watches its idle connections would have reacted sooner.
    UnnoticedLoss,
    /// Some step of a program was seen only in forks of a process that had already started. A program that
    /// notices the fork, for example by its real process ID, may behave differently after a real start.
    OnlyCopies,
    /// A statement has met a known difference between the simulator and the server, so the server has runs
    /// that the search lacks. The command reports `no violation` in place of `holds`.
    Unsimulated,
}

/// The part of a result that states a leftover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatedIn {
    /// The verdict is `incomplete`, and the text of the leftover is its reason.
    Verdict,
    /// The text of the leftover is a clause of the scope.
    Scope,
}

impl LeftoverKind {
    fn stated_in(self) -> StatedIn {
        match self {
            LeftoverKind::Limit
            | LeftoverKind::Budget
            | LeftoverKind::Wakeups
            | LeftoverKind::Endless
            | LeftoverKind::Nondeterministic
            | LeftoverKind::Unreproduced
            | LeftoverKind::Uncontrolled
            | LeftoverKind::Unexercised => StatedIn::Verdict,
            LeftoverKind::IdleStop
            | LeftoverKind::LaterWakeups(_)
            | LeftoverKind::UnfinishedJob
            | LeftoverKind::LaterDeadlines
            | LeftoverKind::Timers
            | LeftoverKind::AfterTimeout
            | LeftoverKind::Assumed
            | LeftoverKind::Pauses
            | LeftoverKind::UnnoticedLoss
            | LeftoverKind::OnlyCopies
            | LeftoverKind::Unsimulated => StatedIn::Scope,
        }
    }
}

/// Some runs that a search has left out, with an explanation for the user. Decisions depend on
/// [`kind`](Self::kind), and never on the explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// Why the runs were left out.
    pub kind: LeftoverKind,
    /// The steps that lead to the point at which a run was abandoned, if they are known. The run
    /// violates no property, and has this type so that a report can draw it like a counterexample.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<Violation>>,
    text: String,
    stage: Option<SearchStage>,
    notes: Vec<Note>,
}

impl Leftover {
    /// Creates a leftover with its explanation. Depending on `kind`, the first line of `text`
    /// becomes the reason of the verdict `incomplete`, or a clause of the scope. Any further
    /// lines, such as those of a quoted error, become [hints](Self::hint).
    pub fn new(kind: LeftoverKind, text: &str) -> Leftover {
        let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
        let leftover = Leftover {
            kind,
            run: None,
            text: first.to_owned(),
            stage: None,
            notes: Vec::new(),
        };
        leftover.hint(rest)
    }

    /// Creates the leftover of a search that has ended in the middle of a run. `reason` is the text of its
    /// verdict, and may have several lines.
    pub fn stop(reason: &str) -> Leftover {
        Leftover {
            text: reason.to_owned(),
            ..Leftover::new(LeftoverKind::Limit, "")
        }
    }

    /// Creates the leftover of a search in which a worker has shut down when it was told that it is
    /// idle.
    pub fn idle_stop() -> Leftover {
        let clause = "workers stop when idle, so no later polls or retries";
        Leftover::new(LeftoverKind::IdleStop, clause)
    }

    /// Creates the leftover of a search that has used up its [allowance](crate::work::Allowance).
    pub fn budget() -> Leftover {
        Leftover::new(LeftoverKind::Budget, "the budget has run out")
    }

    /// Creates the leftover of a search that has followed a worker only for `count` wake-ups.
    pub fn later_wakeups(count: u32) -> Leftover {
        let polls = crate::scope::first_polls(count);
        let clause = format!("each worker followed for {polls}");
        Leftover::new(LeftoverKind::LaterWakeups(count), &clause)
    }

    /// Creates the leftover of a search in which an HTTP server has released a lock only after its response,
    /// but within [`CLOSING_TIME_MAX`].
    pub fn late_close() -> Leftover {
        let time = crate::scope::duration_text(CLOSING_TIME_MAX.as_millis() as u64);
        let clause = format!("a close within {time} of a response is no leak");
        Leftover::new(LeftoverKind::Timers, &clause)
    }

    /// Creates the leftover of a search in which a session has held a lock when its program exited, and the program
    /// may or may not have closed that session itself.
    pub fn possible_leak() -> Leftover {
        let reason = "`no leak` is undecided, because a program dropped a connection with a \
                      session-level lock just as it exited";
        Leftover::new(LeftoverKind::Uncontrolled, reason).hint(
            "a connection that goes out of scope looks like a leak in a pool that ends with the \
             program; release the lock on every path, or close the connection and wait for that, \
             as with `connection.close().await`",
        )
    }

    /// Creates the leftover of a search whose programs have had real random numbers and the real time of day.
    pub fn real_environment() -> Leftover {
        let clause = "other random numbers and times of day not explored";
        Leftover::new(LeftoverKind::Assumed, clause)
    }

    /// Creates the leftover of a search in which a run has ended with an unfinished job.
    pub fn unfinished_job() -> Leftover {
        let clause = "stopped workers not started again for an unfinished job";
        Leftover::new(LeftoverKind::UnfinishedJob, clause)
    }

    /// Adds a note with advice for each line of `text`.
    #[must_use]
    pub fn hint(self, text: &str) -> Leftover {
        self.notes(text.lines().map(Note::hint))
    }

    /// Adds notes, which are shown unless the search has found a violation.
    #[must_use]
    pub fn notes(mut self, notes: impl IntoIterator<Item = Note>) -> Leftover {
        self.notes.extend(notes);
        self
    }

    /// Adds the [run](Self::run) that consists of `events`, unless there are none. A report prints `heading`
    /// above them.
    #[must_use]
    pub fn with_run(mut self, heading: &str, events: &[Event]) -> Leftover {
        self.run = (!events.is_empty()).then(|| {
            Box::new(Violation::new(
                Property::Stuck,
                heading.to_owned(),
                Schedule {
                    events: events.to_vec(),
                    ..Schedule::default()
                },
            ))
        });
        self
    }

    /// Records how far the search has come, which the reason of the verdict then states.
    #[must_use]
    pub fn at(mut self, stage: SearchStage) -> Leftover {
        self.stage = Some(stage);
        self
    }

    /// Returns whether a search with this leftover is `incomplete` unless it finds a violation.
    pub fn rules_out_holds(&self) -> bool {
        self.kind.stated_in() == StatedIn::Verdict
    }

    /// Returns the reason of the verdict `incomplete`, or `None` if this leftover does not [rule out
    /// `holds`](Self::rules_out_holds).
    pub fn reason(&self) -> Option<IncompleteReason> {
        if !self.rules_out_holds() {
            return None;
        }
        let text = self.text.clone();
        let reason = match self.kind {
            LeftoverKind::Limit | LeftoverKind::Budget | LeftoverKind::Unreproduced => {
                IncompleteReason::Stopped(text)
            }
            _ => IncompleteReason::Program(text),
        };
        Some(match self.stage.clone() {
            Some(stage) => reason.at(stage),
            None => reason,
        })
    }
}

impl Exploration {
    /// Returns the [run](Leftover::run) whose abandonment is the reason of the verdict `incomplete`.
    pub fn stopped_run(&self) -> Option<&Violation> {
        let Verdict::Incomplete(reason) = &self.verdict else {
            return None;
        };
        let is_cause = |leftover: &&Leftover| {
            let given = leftover.reason();
            given.is_some_and(|given| given.cause() == reason.cause())
        };
        self.leftovers.iter().find(is_cause)?.run.as_deref()
    }

    /// Records what the search has left out, and weakens its result accordingly. A leftover that
    /// rules out `holds` must be added before the [violations](Self::add_violations) that the search
    /// has continued past, since it also weakens the verdict that remains without them.
    ///
    /// The first of `leftovers` that [rules out `holds`](Leftover::rules_out_holds) makes the verdict
    /// `incomplete`, and its notes replace all others. If there is none, a verdict without a
    /// violation gets the notes of all leftovers. The scope gets their clauses in either case.
    ///
    /// A violation, a finding for review or an unsupported feature is kept, because it does not
    /// depend on the missing runs. The exception is a violation of `can finish`: a process whose
    /// run was abandoned never finishes, so the violation may be due to that alone.
    pub fn add_leftovers(&mut self, leftovers: impl IntoIterator<Item = Leftover>) {
        let leftovers = Vec::from_iter(leftovers);
        let is_conclusive = match &self.verdict {
            Verdict::Violated(violation) => violation.property != Guarantee::CanFinish,
            Verdict::Review(_) | Verdict::Unsupported(_) => true,
            Verdict::Holds | Verdict::Vacuous(_) | Verdict::Incomplete(_) => false,
        };
        let mut all = leftovers.iter();
        if !is_conclusive
            && let Some((reason, notes)) = all.find_map(|l| Some((l.reason()?, &l.notes)))
        {
            self.verdict = Verdict::Incomplete(reason);
            self.notes.clone_from(notes);
        }
        let has_passed = matches!(self.verdict, Verdict::Holds | Verdict::Vacuous(_));
        for leftover in &leftovers {
            if leftover.kind.stated_in() == StatedIn::Scope {
                self.scope.omissions.insert(leftover.text.clone());
            }
            if has_passed {
                self.notes.extend_from_slice(&leftover.notes);
            }
        }
        self.leftovers.extend(leftovers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::FindingKind;
    use crate::inconclusive::VacuousReason;
    use crate::scope::Scope;
    use crate::verdict::tests::violation;

    /// Returns the result of a search that has one note of its own.
    fn conclude(verdict: Verdict, leftovers: &[Leftover]) -> Exploration {
        let mut found = Exploration::new(verdict, Scope::default());
        found.notes.push(Note::coverage("own"));
        found.add_leftovers(leftovers.to_vec());
        assert_eq!(found.leftovers, leftovers);
        found
    }

    fn notes(found: &Exploration) -> Vec<String> {
        found.notes.iter().map(Note::to_string).collect()
    }

    fn hang() -> Leftover {
        Leftover::new(LeftoverKind::Uncontrolled, "it hangs\nits output").hint("let it exit")
    }

    #[test]
    fn the_first_leftover_that_rules_out_holds_gives_the_reason_and_the_notes() {
        let leftovers = [
            Leftover::new(LeftoverKind::Pauses, "some pauses"),
            hang().at(SearchStage::AfterRuns(3)),
            Leftover::new(LeftoverKind::Limit, "time limit"),
        ];
        for verdict in [
            Verdict::Holds,
            Verdict::Vacuous(VacuousReason::NoContention),
            Verdict::Incomplete(IncompleteReason::Undecided),
        ] {
            let found = conclude(verdict, &leftovers);
            let text = found.verdict.to_string();
            assert_eq!(text, "incomplete: it hangs, after 3 runs");
            assert_eq!(notes(&found), ["its output", "let it exit"]);
        }
    }

    #[test]
    fn a_pass_states_the_other_leftovers_in_its_scope() {
        let leftovers = [
            Leftover::new(LeftoverKind::IdleStop, "no later polls").hint("poll once more"),
            Leftover::new(LeftoverKind::IdleStop, "no later polls"),
            Leftover::new(LeftoverKind::AfterTimeout, "it timed out"),
        ];
        let found = conclude(Verdict::Holds, &leftovers);
        assert_eq!(found.verdict, Verdict::Holds);
        assert_eq!(found.scope.to_string().matches("no later polls").count(), 1);
        assert!(found.scope.omissions.contains("it timed out"));
        assert_eq!(notes(&found), ["own", "poll once more"]);
    }

    #[test]
    fn a_violation_stands_unless_an_abandoned_run_can_cause_it() {
        let leftovers = [Leftover::new(LeftoverKind::Pauses, "some pauses"), hang()];
        let race = violation(FindingKind::Failed);
        let found = conclude(race.clone().into(), &leftovers);
        assert_eq!(found.verdict.violation(), Some(&race));
        assert_eq!(notes(&found), ["own"]);

        let unfinished = Violation {
            property: Guarantee::CanFinish.into(),
            ..race
        };
        let found = conclude(Verdict::Violated(Box::new(unfinished)), &leftovers);
        assert_eq!(found.verdict.to_string(), "incomplete: it hangs");
    }

    #[test]
    fn only_the_run_of_the_leftover_that_gives_the_reason_is_the_stopped_run() {
        let mut with_run = hang();
        with_run.run = Some(Box::new(violation(FindingKind::Failed)));
        let limit = Leftover::new(LeftoverKind::Limit, "time limit");
        let found = conclude(Verdict::Holds, &[with_run.clone(), limit.clone()]);
        assert_eq!(found.stopped_run(), with_run.run.as_deref());
        let found = conclude(Verdict::Holds, &[limit, with_run]);
        assert_eq!(found.stopped_run(), None);
    }

    #[test]
    fn a_stop_keeps_its_run_however_far_the_search_has_come() {
        const REASON: &str = "it hangs\nits output";
        let step = Event {
            choice: crate::schedule::Choice::Advance(1),
            actor: "".into(),
            step: None,
            statement: None,
            outcome: None,
        };
        let reason = IncompleteReason::Stopped(REASON.to_owned()).at(SearchStage::AfterRuns(3));
        let mut found = Exploration::new(Verdict::Incomplete(reason), Scope::default());
        found.leftovers = vec![Leftover::stop(REASON).with_run("heading", &[step])];
        assert_eq!(found.stopped_run().unwrap().detail, "heading");
        found.leftovers = vec![Leftover::stop(REASON).with_run("heading", &[])];
        assert_eq!(found.stopped_run(), None);
    }

    #[test]
    fn a_limit_is_no_fault_of_the_program() {
        let spent = Leftover::new(LeftoverKind::Limit, "time limit");
        let found = conclude(Verdict::Holds, &[spent]);
        assert_eq!(found.verdict, Verdict::stopped("time limit"));
    }
}
