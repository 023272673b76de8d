//! The result of an exploration: its verdict, counterexample, bounds and statistics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::episodes::LiveCounts;
use crate::fault::FaultTable;
use crate::finding::Finding;
use crate::inconclusive::{IncompleteReason, VacuousReason};
use crate::leftover::Leftover;
use crate::note::Note;
use crate::number::with_separators;
use crate::plan::PlanCoverage;
use crate::program::Reported;
use crate::property::Property;
use crate::schedule::Schedule;
use crate::scope::Scope;
use crate::work::StageCost;

/// The maximum numbers of faults, retries, sleeps and similar events in each run that a search
/// explores. A verdict says nothing about runs that exceed these bounds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Bounds {
    /// The maximum number of process crashes.
    pub crashes: u32,
    /// The maximum number of sessions that the server terminates.
    pub kills: u32,
    /// The maximum number of connections dropped with a statement in flight.
    pub drops: u32,
    /// The maximum number of times per run that the clock jumps ahead to the next time at which
    /// something can change, such as the expiry of a timeout.
    pub clock: u32,
    /// The maximum number of task cancellations.
    pub cancels: u32,
    /// The maximum number of times that each process runs its steps, including retries and polling
    /// rounds. 0 means unbounded.
    pub rounds: u32,
    /// The number of sleeps that each process may finish without counting against the bound
    /// `clock`. Defaults to 2. Ending a sleep advances the clock for all processes. A sleep of zero
    /// length is not counted.
    pub sleeps: u32,
    /// The maximum number of times per run that a statement is preempted although it is not
    /// blocked (Musuvathi and Qadeer, PLDI 2007). 0 makes statements atomic.
    pub preemptions: u32,
    /// The maximum number of delays of external programs per run. A *delay* is a deviation from the
    /// default timing: either a statement of a program is held back while any number of other inputs
    /// reach the same instance, or an instance is paused while time passes.
    ///
    /// With `None`, the search must cover one delay, and goes on to more as long as that is cheap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delays: Option<u32>,
    /// The longest pause of an instance of a program, and the longest outage, in milliseconds.
    /// Defaults to one hour.
    #[serde(skip_serializing_if = "is_default_max_delay")]
    pub max_delay_ms: u64,
    /// The maximum number of outages of the database in an episode, which is 0 or 1. It applies
    /// only to external programs, and a search of all orders ignores it.
    #[serde(skip_serializing_if = "is_no_fault")]
    pub outages: u32,
    /// Like [`outages`](Self::outages), for shutdowns of a program by `SIGTERM`.
    #[serde(skip_serializing_if = "is_no_fault")]
    pub shutdowns: u32,
    /// Like [`outages`](Self::outages), for errors in the handler of a job.
    #[serde(skip_serializing_if = "is_no_fault")]
    pub errors: u32,
}

fn is_no_fault(count: &u32) -> bool {
    *count == 0
}

fn is_default_max_delay(ms: &u64) -> bool {
    *ms == Bounds::default().max_delay_ms
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            crashes: 0,
            kills: 0,
            drops: 0,
            clock: 0,
            cancels: 0,
            rounds: 0,
            sleeps: 2,
            preemptions: 2,
            delays: None,
            max_delay_ms: 3_600_000,
            outages: 0,
            shutdowns: 0,
            errors: 0,
        }
    }
}

/// Resource limits of an exploration. Reaching one results in [`Verdict::Incomplete`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum number of distinct states.
    pub states: u64,
    /// The maximum memory use, in bytes. It limits both the measured growth of the process and the
    /// estimated size of the search's tables.
    pub memory_bytes: u64,
    /// The maximum wall-clock time, in milliseconds, including the setup. 0 means unlimited.
    pub time_ms: u64,
    /// The maximum number of events, such as statements and faults, in a single run.
    pub depth: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            states: 20_000_000,
            memory_bytes: 8 << 30,
            time_ms: 0,
            depth: 10_000,
        }
    }
}

/// A violated property and the run that violates it. It also represents a run with the verdict
/// `review`, whose difference from the serial runs may be harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The property that the run violates.
    pub property: Property,
    /// A description in one or two lines, such as the offending rows, a count or a panic message.
    pub detail: String,
    /// The counterexample, minimized as far as the explorer could.
    pub schedule: Schedule,
    /// The indexes of the events in the schedule on which the violation is known to depend, in
    /// ascending order. If no `trace` was recorded, these are only the events that form a
    /// dependency cycle, or that a monitor has counted.
    #[serde(default, rename = "matters")]
    pub relevant_events: Vec<usize>,
    /// The label of each external program that printed something in this run, with its output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<(String, String)>,
    /// The call stack of each event of the schedule that has one, by the index of the event.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stacks: BTreeMap<usize, crate::call_stack::CallStack>,
    /// The server's state at each step, if the explorer was asked to record it.
    #[serde(skip)]
    pub trace: Option<Box<crate::inspection::Trace>>,
    /// The kind of problem and what it affects, which distinguish this violation from others of the
    /// same built-in check. It is `None` for a property that the user has defined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finding: Option<Finding>,
    /// The pairs of statements that explain the violation, each typically a stale read and the
    /// write that relied on it. The pair whose second statement ran last comes first. The list is
    /// empty if no such statements are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blame: Vec<crate::blame::Blame>,
    /// The differences from the closest serial run, if the runs were compared. The most informative one
    /// is first. Responses and outputs are listed only if the rows and the effects are equal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub symptoms: Vec<crate::blame::Symptom>,
    /// The rows that differ from those of the closest serial run, if the runs were compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wrong_rows: Vec<crate::blame::WrongRows>,
    /// The status of each HTTP response in this run, in the order of the processes. The entry of a
    /// redirect includes its target. The list is empty if the responses were not recorded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<String>,
    /// The status of each HTTP response, with the target of a redirect, in the serial run that is
    /// most similar to this one. Reports show them next to `answers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub serial_answers: Vec<String>,
    /// The recorded facts about the job that the violation concerns, if the run is one of workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub story: Option<Box<crate::story::JobStory>>,
}

impl Violation {
    /// Creates a violation that has no explanation yet. All its other fields are empty.
    pub fn new(property: Property, detail: String, schedule: Schedule) -> Violation {
        Violation {
            property,
            detail,
            schedule,
            relevant_events: Vec::new(),
            output: Vec::new(),
            stacks: BTreeMap::new(),
            trace: None,
            finding: None,
            blame: Vec::new(),
            symptoms: Vec::new(),
            wrong_rows: Vec::new(),
            answers: Vec::new(),
            serial_answers: Vec::new(),
            story: None,
        }
    }

    /// Returns whether this violation gets the verdict `review` rather than `violated`, which means
    /// that the user must decide whether it is harmful.
    pub fn is_for_review(&self) -> bool {
        let finding = self.finding.as_ref();
        finding.is_some_and(|finding| !finding.kind.is_violation())
    }

    /// Returns whether the violation is an
    /// [incompatibility](crate::finding::FindingKind::is_due_to_new_schema) between a migration and
    /// the running code, which occurs even without concurrency.
    pub fn is_due_to_new_schema(&self) -> bool {
        let finding = self.finding.as_ref();
        finding.is_some_and(|finding| finding.kind.is_due_to_new_schema())
    }
}

/// Statistics of an exploration. They are exact and identical on every run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The number of distinct states.
    pub states: u64,
    /// The number of transitions between states.
    pub transitions: u64,
    /// The number of statements that the simulated database executed.
    pub statements: u64,
    /// The number of states with no successor.
    pub terminal_states: u64,
    /// The number of times that the future of a process written in Rust was actually polled. Its
    /// behavior is recorded and reused, so it is polled only once for each distinct sequence of
    /// results that it receives.
    pub polls: u64,
    /// The number of times that an external program was started.
    #[serde(default)]
    pub program_runs: u64,
    /// The number of [steps](crate::work) of its budget that a check of programs has used, without the reserve.
    #[serde(default)]
    pub steps: u64,
    /// How the stages of a check of programs on a simulator have shared those steps, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<StageCost>,
    /// The number of schedules run in random mode.
    pub executions: u64,
    /// The number of transitions in which a statement blocked on another session.
    pub waits: u64,
    /// The number of interleavings that the states represent. Only available if the search was
    /// complete and nothing was pruned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interleavings: Option<Interleavings>,
    /// The number of orders of statements that a real server has run. Every other order differs from one
    /// of them only by exchanging independent statements or identical programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orders: Option<u64>,
    /// The numbers of jobs, events and faults, if workers that never exit were checked in
    /// [episodes](crate::episodes).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<Box<LiveCounts>>,
    /// The distinct events of the programs. The pipeline compares them with the patterns of the properties at
    /// the end of a check, and then discards them.
    #[serde(skip)]
    pub reported: BTreeSet<Reported>,
}

impl Counts {
    /// Returns the number of runs that the search has covered. That is `executions` if runs were
    /// executed one by one, as in a random search, and otherwise the number of distinct final
    /// states.
    pub fn runs(&self) -> u64 {
        match self.executions {
            0 => self.terminal_states,
            executions => executions,
        }
    }
}

/// The number of interleavings that an exploration covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Interleavings {
    /// Exactly this many.
    Exactly(u128),
    /// More than 2^128.
    Beyond,
    /// Infinitely many, because the state graph has a cycle.
    Endless,
}

impl fmt::Display for Interleavings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Interleavings::Exactly(1) => f.write_str("1 interleaving"),
            Interleavings::Exactly(n) if *n < 1_000_000_000 => {
                write!(f, "{} interleavings", with_separators(*n as u64))
            }
            Interleavings::Exactly(n) => write!(f, "{:.1e} interleavings", *n as f64),
            Interleavings::Beyond => f.write_str("more than 3.4e38 interleavings"),
            Interleavings::Endless => f.write_str("infinitely many interleavings"),
        }
    }
}

/// The conclusion of an exploration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Every property holds on every interleaving within the bounds.
    Holds,
    /// A property is violated.
    Violated(Box<Violation>),
    /// A concurrent run ends differently from every run in which the processes run one after
    /// another, but there is no evidence that work was done twice or lost. The user must decide
    /// whether the difference matters.
    Review(Box<Violation>),
    /// Inconclusive: no two processes conflicted, a `sometimes` condition never occurred, a sleep
    /// never ended, or a process ignored the error of invalid SQL.
    Vacuous(VacuousReason),
    /// Inconclusive: the search did not cover every interleaving, for example because of a limit.
    Incomplete(IncompleteReason),
    /// Inconclusive: the program uses a feature that the simulator does not support.
    Unsupported(Box<Unsupported>),
}

impl From<Violation> for Verdict {
    /// Wraps a violation in the verdict `review` if it is of a kind that may be harmless, and in
    /// `violated` otherwise.
    fn from(violation: Violation) -> Verdict {
        if violation.is_for_review() {
            Verdict::Review(Box::new(violation))
        } else {
            Verdict::Violated(Box::new(violation))
        }
    }
}

impl Verdict {
    /// Returns whether the verdict is `holds`, or is `vacuous` only because the subject of a property
    /// never occurred: an event, or a write to the tables of its query.
    pub fn holds_or_lacks_subject(&self) -> bool {
        matches!(
            self,
            Verdict::Holds
                | Verdict::Vacuous(VacuousReason::NoEvent(_) | VacuousReason::Unwritten(_))
        )
    }

    /// Returns the counterexample of `violated` or `review`.
    pub fn violation(&self) -> Option<&Violation> {
        match self {
            Verdict::Violated(violation) | Verdict::Review(violation) => Some(violation),
            _ => None,
        }
    }

    /// Like [`violation`](Self::violation), but mutable.
    pub fn violation_mut(&mut self) -> Option<&mut Violation> {
        match self {
            Verdict::Violated(violation) | Verdict::Review(violation) => Some(violation),
            _ => None,
        }
    }

    /// Returns the verdict `incomplete` for a search that a limit or an interrupt has stopped.
    /// `description` tells the user what has stopped it.
    pub fn stopped(description: impl Into<String>) -> Verdict {
        Verdict::Incomplete(IncompleteReason::Stopped(description.into()))
    }

    /// Returns whether the verdict is `incomplete` only because the search has run a sample of the
    /// schedules, none of which had a violation. That is the best possible result of a random
    /// search, and of a check whose programs have more runs than its budget covers.
    pub fn is_clean_sample(&self) -> bool {
        matches!(
            self,
            Verdict::Incomplete(
                IncompleteReason::Sampled { .. } | IncompleteReason::NoViolation(_)
            )
        )
    }
}

/// A feature that the simulator does not support, and where it was used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsupported {
    /// A description of the feature.
    pub what: String,
    /// The statement that used it, if any.
    pub sql: Option<Arc<str>>,
    /// The byte offset in the statement, or in the SQL of `owner`.
    pub position: Option<usize>,
    /// Where the SQL that used it comes from, if that is not a step of a process.
    pub owner: Option<SqlOwner>,
}

/// The source of SQL that is not a step of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SqlOwner {
    /// The setup script.
    Setup,
    /// The query of the property with this name.
    Property(String),
    /// The SQL that the process or session with this label runs whenever it opens a connection.
    ConnectScript(String),
}

impl fmt::Display for SqlOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SqlOwner::Setup => f.write_str("the setup"),
            SqlOwner::Property(name) => write!(f, "the query of property `{name}`"),
            SqlOwner::ConnectScript(label) => write!(f, "the connect script of `{label}`"),
        }
    }
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        match (&self.sql, self.position) {
            (Some(sql), Some(at)) => write!(f, ", at byte {at} of: {sql}"),
            (Some(sql), None) => write!(f, ", in: {sql}"),
            (None, _) => Ok(()),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Holds => f.write_str("holds"),
            Verdict::Violated(v) => write!(f, "violated: {}", v.property),
            Verdict::Review(v) => match &v.finding {
                Some(finding) => write!(f, "review: {}", finding.kind),
                None => f.write_str("review"),
            },
            Verdict::Vacuous(reason) => write!(f, "vacuous (nothing was tested): {reason}"),
            Verdict::Incomplete(reason @ IncompleteReason::NoViolation(_)) => reason.fmt(f),
            Verdict::Incomplete(reason) => write!(f, "incomplete: {reason}"),
            Verdict::Unsupported(unsupported) => write!(f, "unsupported: {unsupported}"),
        }
    }
}

/// The verdict that a search would have if all the violations that it has found were accepted, for
/// example by a baseline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remainder {
    /// Nothing is known about the other interleavings, because the search has stopped at its first
    /// violation.
    #[default]
    Unknown,
    /// Every other interleaving within the bounds is correct.
    Holds,
    /// The search has covered every interleaving, but those without a violation have not really
    /// tested the code, for this reason.
    Vacuous(VacuousReason),
    /// The search has continued after its violations, but has not covered every interleaving, for
    /// this reason.
    Incomplete(IncompleteReason),
}

impl From<Verdict> for Remainder {
    fn from(verdict: Verdict) -> Remainder {
        match verdict {
            Verdict::Holds => Remainder::Holds,
            Verdict::Violated(_) | Verdict::Review(_) => Remainder::Unknown,
            Verdict::Vacuous(reason) => Remainder::Vacuous(reason),
            Verdict::Incomplete(IncompleteReason::AtViolation) => Remainder::Unknown,
            Verdict::Incomplete(reason) => Remainder::Incomplete(reason),
            unsupported @ Verdict::Unsupported(_) => {
                Remainder::Incomplete(IncompleteReason::Stopped(unsupported.to_string()))
            }
        }
    }
}

/// The complete result of an exploration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exploration {
    /// The verdict. If there are several violations, it holds the most severe.
    pub verdict: Verdict,
    /// The further violations, from the most severe to the least. None of them
    /// [supersedes](Violation::supersedes) another.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Violation>,
    /// What the search has established about the runs without a violation, if the verdict is
    /// `violated` or `review`. It determines the [verdict that
    /// remains](Self::verdict_without_violations) if the user accepts all violations.
    #[serde(default)]
    pub remainder: Remainder,
    /// The bounds within which the verdict applies.
    pub bounds: Bounds,
    /// The search statistics.
    pub counts: Counts,
    /// The alternative query plans that were explored. Their searches are not part of `counts`.
    #[serde(default)]
    pub plans: PlanCoverage,
    /// Everything that the verdict depends on besides the program, including the bounds.
    pub scope: Scope,
    /// The result of a check of programs under each kind of fault. It has no rows if the
    /// verdict and the scope say everything.
    #[serde(default)]
    pub faults: FaultTable,
    /// Remarks on the verdict, one sentence each, such as a step that never ran.
    pub notes: Vec<Note>,
    /// What the search has left out. The verdict, the scope and the notes already
    /// [state](Self::add_leftovers) it, so this serves only to decide which search to run next.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<Leftover>,
    /// Whether the search should be repeated with a higher bound on clock advances. It is true only
    /// if the user has not set that bound, and the code depends on the time. A comparison with the
    /// clock needs one advance. A window of time, such as the current hour, needs two: one to just
    /// before its end, and one past it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_clock_advance: bool,
}

impl Exploration {
    /// Creates the result of an exploration that has no statistics and no notes.
    pub fn new(verdict: Verdict, scope: Scope) -> Exploration {
        Exploration {
            verdict,
            others: Vec::new(),
            remainder: Remainder::Unknown,
            bounds: scope.bounds.clone(),
            counts: Counts::default(),
            scope,
            faults: FaultTable::default(),
            notes: Vec::new(),
            leftovers: Vec::new(),
            plans: PlanCoverage::default(),
            needs_clock_advance: false,
        }
    }

    /// Adds violations that the search has found and continued past. The most severe of all
    /// violations becomes the verdict, and the previous verdict without violations is kept in
    /// `remainder`. A violation that another one [supersedes](Violation::supersedes) is dropped.
    pub fn add_violations(&mut self, violations: impl IntoIterator<Item = Violation>) {
        let mut all = self.take_violations();
        for violation in violations {
            if !all.iter().any(|known| known.supersedes(&violation)) {
                all.retain(|known| !violation.supersedes(known));
                all.push(violation);
            }
        }
        // A property that the user has stated has no finding, and comes first.
        all.sort_by(|a, b| a.finding.cmp(&b.finding));
        if !all.is_empty() {
            let worst = Verdict::from(all.remove(0));
            self.remainder = std::mem::replace(&mut self.verdict, worst).into();
            self.others = all;
        }
    }

    /// Removes all violations and returns them, from the most severe to the least. The verdict becomes the
    /// one [without them](Self::verdict_without_violations).
    pub fn take_violations(&mut self) -> Vec<Violation> {
        let rest = self.verdict_without_violations();
        let mut all = std::mem::take(&mut self.others);
        if let Verdict::Violated(worst) | Verdict::Review(worst) =
            std::mem::replace(&mut self.verdict, rest)
        {
            all.insert(0, *worst);
        }
        self.remainder = Remainder::Unknown;
        all
    }

    /// Returns all violations, from the most severe to the least.
    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.verdict.violation().into_iter().chain(&self.others)
    }

    /// Returns the verdict that remains if the user accepts all violations. It is never `violated`
    /// or `review`, and it is `holds` only if the search has continued to its end after finding
    /// them.
    pub fn verdict_without_violations(&self) -> Verdict {
        if self.verdict.violation().is_none() {
            return self.verdict.clone();
        }
        match self.remainder.clone() {
            Remainder::Unknown => Verdict::Incomplete(IncompleteReason::AtViolation),
            Remainder::Holds => Verdict::Holds,
            Remainder::Vacuous(reason) => Verdict::Vacuous(reason),
            Remainder::Incomplete(reason) => Verdict::Incomplete(reason),
        }
    }
}

/// Displays the verdict, followed by one line for the scope and one for each note.
impl fmt::Display for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\nscope: {}", self.verdict, self.scope)?;
        self.notes
            .iter()
            .try_for_each(|note| write!(f, "\nnote: {note}"))
    }
}

impl AsMut<Exploration> for Exploration {
    fn as_mut(&mut self) -> &mut Exploration {
        self
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::finding::FindingKind;

    pub(crate) fn violation(kind: FindingKind) -> Violation {
        Violation {
            finding: Some(Finding::of(kind)),
            ..Violation::new(
                crate::Guarantee::NoRace.into(),
                String::new(),
                Schedule::default(),
            )
        }
    }

    #[test]
    fn the_worst_violation_is_the_verdict_and_the_old_verdict_remains() {
        for rest in [Verdict::Holds, Verdict::stopped("time is up")] {
            let mut found = Exploration::new(rest.clone(), Scope::default());
            found.add_violations([FindingKind::Error, FindingKind::Lost].map(violation));
            let worst = Box::new(violation(FindingKind::Lost));
            assert_eq!(found.verdict, Verdict::Violated(worst));
            assert_eq!(found.others, [violation(FindingKind::Error)]);
            assert_eq!(found.verdict_without_violations(), rest);
        }
    }

    #[test]
    fn a_finding_that_another_covers_is_dropped_and_the_rest_are_for_review() {
        let narrow = violation(FindingKind::Differs);
        let mut wide = narrow.clone();
        let subjects = &mut wide.finding.as_mut().unwrap().subjects;
        subjects.insert(crate::finding::Subject::Status);
        let mut found = Exploration::new(Verdict::Holds, Scope::default());
        found.add_violations([narrow.clone(), wide.clone(), narrow]);
        assert_eq!(found.verdict.to_string(), "review: differs");
        assert_eq!(found.take_violations(), [wide]);
        assert_eq!(found.verdict, Verdict::Holds);
    }

    #[test]
    fn a_search_that_stopped_at_a_violation_never_holds() {
        let verdict = violation(FindingKind::Failed).into();
        let mut found = Exploration::new(verdict, Scope::default());
        found.add_violations([violation(FindingKind::Lost)]);
        let stopped = Verdict::Incomplete(IncompleteReason::AtViolation);
        assert_eq!(found.verdict_without_violations(), stopped);
    }
}
