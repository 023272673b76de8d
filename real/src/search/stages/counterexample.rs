//! Turns the record of a run, and the result of comparing it with the serial runs, into
//! counterexamples.

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::Schedule;
use rowlock_model::verdict::Violation;
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::Judgment;
use rowlock_oracle::windows::Symptoms;
use rowlock_scenarios::Case;

use super::stalls;
use crate::search::run::{Breach, Order, RunRecord};

/// An order that has had a violation in one run.
#[derive(Clone, Debug)]
pub(super) struct Counterexample {
    /// The violation of that run. Its cause is derived only when the order is reproduced.
    pub(super) violation: Violation,
    /// The finding of the violation, and whether a process had an unhandled error. It is `None` if
    /// the violation has no finding, like that of a property that the user has stated.
    pub(super) symptoms: Option<Symptoms>,
    pub(super) order: Order,
    /// Says which delay the order amounts to, if the violation needs it. The detail of the violation ends with this text.
    pub(super) needed_delay: Option<String>,
    /// The statement at which the race begins, if this counterexample was chosen to show one
    /// located race. The step numbers in it are indexes into `order`.
    pub(super) window_start: Option<WindowStart>,
    /// Whether this race begins at a write while an earlier race of the same process is still in
    /// progress, so that it may be only a later part of that race. See
    /// [`Window::is_later_stage`](rowlock_oracle::windows::Window::is_later_stage).
    pub(super) is_later_stage: bool,
    /// Whether the proxy has replayed the recorded behavior of some program in that run, instead of
    /// running the program.
    pub(super) has_reused: bool,
    /// How hard the order is to read: whether the processes alternate after every statement, and
    /// how many times a statement waits for a lock. Of two counterexamples with the same finding,
    /// the one with the lower value is preferred.
    pub(super) complexity: (bool, u64),
}

/// Returns whether a violation comes from the comparison of a whole run with the serial ones.
pub(crate) fn is_judged(violation: &Violation) -> bool {
    violation.property == Guarantee::NoRace
        || (violation.property == Property::Failed && violation.finding.is_some())
}

/// Converts a difference from the serial runs into a violated property. That is `no race`, unless
/// the difference is the failure of a process, which is reported as `failed`.
pub(crate) fn breach_of(judgment: &Judgment, case: &Case) -> Breach {
    let kind = judgment.finding.kind;
    let mut breach = Breach {
        property: Guarantee::NoRace.into(),
        detail: judgment.detail.clone(),
        finding: Some(judgment.finding.clone()),
    };
    if let (FindingKind::Failed | FindingKind::Error, Some(process)) = (kind, judgment.failed) {
        let label = &case.processes[process].label;
        breach.property = Property::Failed;
        breach.detail = format!("{label}: {}", judgment.detail_without_group);
    }
    breach
}

impl Counterexample {
    /// Returns a counterexample for each violation that was detected during the run, followed by
    /// one for `judgment`, the difference from the serial runs, if there is one.
    pub(super) fn all(case: &Case, run: &RunRecord, judgment: Option<&Judgment>) -> Vec<Self> {
        let has_failed = judgment.is_some_and(|judgment| judgment.failed.is_some());
        let counterexample = |breach: Breach| {
            let mut violation = Violation {
                finding: breach.finding.clone(),
                answers: run.answers.clone(),
                output: run.output.clone(),
                stacks: run.stacks.clone(),
                ..Violation::new(
                    breach.property,
                    breach.detail,
                    Schedule {
                        events: run.events.clone(),
                        ..Schedule::default()
                    },
                )
            };
            if let Some(judgment) = judgment {
                judgment.contrast.add_to(&mut violation);
            }
            let needed_delay = run.needed_stall.map(|stall| stalls::describe(case, stall));
            violation.detail.extend(needed_delay.as_deref());
            Counterexample {
                violation,
                needed_delay,
                symptoms: breach.finding.map(|finding| Symptoms {
                    finding,
                    has_failed,
                }),
                order: run.path.order(),
                window_start: None,
                is_later_stage: false,
                has_reused: run.has_reused,
                complexity: (run.path.is_lockstep, run.waits),
            }
        };
        let judged = judgment.map(|judgment| breach_of(judgment, case));
        let breaches = run.breaches.iter().cloned().chain(judged);
        breaches.map(counterexample).collect()
    }

    pub(super) fn finding(&self) -> Option<&Finding> {
        self.violation.finding.as_ref()
    }

    pub(super) fn kind(&self) -> Option<FindingKind> {
        self.finding().map(|finding| finding.kind)
    }

    /// Returns whether `repeated`, the violation from another run of this counterexample's order,
    /// is at least as severe as the original violation.
    pub(super) fn is_reproduced_by(&self, repeated: &Violation) -> bool {
        repeated.finding.as_ref().map(|finding| finding.kind) <= self.kind()
    }

    /// Returns whether this counterexample makes `other` redundant, so that `other` need not be
    /// reported too. For example, both races begin at the same statement, and this one is at least
    /// as severe.
    pub(super) fn supersedes(&self, other: &Counterexample) -> bool {
        let (Some(ours), Some(theirs)) = (self.finding(), other.finding()) else {
            return false;
        };
        match (&self.window_start, &other.window_start) {
            (Some(start), Some(other_start)) => {
                start.step == other_start.step
                    && self.order.first() == other.order.first()
                    && ours.kind <= theirs.kind
            }
            (None, Some(_)) => false,
            (None, None) if ours == theirs => self.complexity <= other.complexity,
            (_, None) => ours.covers(theirs),
        }
    }
}
