//! Swarm verification (Holzmann, Joshi and Groce, IEEE TSE 2011): many independent, bounded
//! searches that differ in their seed and strategy, for a case that is too large to exhaust.

use rowlock_model::scope::Scope;
use rowlock_model::verdict::Remainder;

use super::{CaseOutcome, CheckOptions};
use crate::{
    Counts, Exploration, IncompleteReason, Note, SearchStage, Strategy, VacuousReason, Verdict,
};

/// The strategies that the members use in turn, with their names for `--strategy`.
const STRATEGIES: [(Strategy, &str); 6] = [
    (Strategy::Uniform, "uniform"),
    (Strategy::Pct { depth: 3 }, "pct:3"),
    (Strategy::Pos, "pos"),
    (Strategy::Urw, "urw"),
    (Strategy::Pct { depth: 2 }, "pct:2"),
    (Strategy::Pct { depth: 5 }, "pct:5"),
];

/// Returns the seed and the strategy of the member with this zero-based index.
pub(crate) fn member(config: &CheckOptions, index: usize) -> (u64, Strategy) {
    let seed = config.seed().wrapping_add(index as u64);
    (seed, STRATEGIES[index % STRATEGIES.len()].0)
}

/// Returns whether a member has stopped at a violation. It goes on after a finding that is for review
/// or may be accepted, and so must its swarm.
fn has_stopped(member: &Exploration) -> bool {
    matches!(member.verdict, Verdict::Violated(_)) && member.remainder == Remainder::Unknown
}

/// Returns whether the outcome of a member ends its swarm.
pub(crate) fn is_decisive(outcome: &CaseOutcome) -> bool {
    match outcome {
        CaseOutcome::Done(exploration, _) => has_stopped(exploration),
        CaseOutcome::Unsupported(_) | CaseOutcome::Invalid(_) | CaseOutcome::Internal(_) => true,
    }
}

/// Returns the outcome of a swarm from those of its members, in order. Members after the first
/// decisive one do not count.
pub(crate) fn combine(
    outcomes: impl Iterator<Item = CaseOutcome>,
    config: &CheckOptions,
) -> CaseOutcome {
    let mut members = Vec::new();
    for outcome in outcomes {
        let is_last = is_decisive(&outcome);
        match outcome {
            CaseOutcome::Done(exploration, _) => members.push(exploration),
            failure => return failure,
        }
        if is_last {
            break;
        }
    }
    let counts = total(&members);
    let has_ended = members.last().is_some_and(has_stopped);
    let worst = members
        .iter()
        .enumerate()
        .filter_map(|(at, member)| Some((&member.verdict.violation()?.finding, at)))
        .min();
    let hint = worst.map(|(_, at)| Note::hint(how_to_repeat(config, at)));
    let violations = Vec::from_iter(members.iter_mut().flat_map(Exploration::take_violations));
    let mut swarm = match members.last() {
        Some(last) if has_ended => last.clone(),
        Some(_) if config.swarm.map(usize::from) == Some(members.len()) => {
            without_violation(&members, &counts, config)
        }
        last => {
            let scope = last.map_or_else(Scope::default, |last| last.scope.clone());
            Exploration::new(Verdict::stopped("interrupted"), scope)
        }
    };
    swarm.add_violations(violations);
    swarm.notes.extend(hint);
    swarm.scope.random_runs = Some(counts.executions);
    swarm.counts = counts;
    let notes = swarm.notes.clone();
    CaseOutcome::Done(swarm, notes)
}

/// Adds up the work of the members. They can visit the same states, so the number of states is the
/// largest one, which is a lower bound on the number of distinct states.
fn total(members: &[Exploration]) -> Counts {
    let each = |count: fn(&Counts) -> u64| members.iter().map(move |member| count(&member.counts));
    Counts {
        states: each(|counts| counts.states).max().unwrap_or(0),
        transitions: each(|counts| counts.transitions).sum(),
        statements: each(|counts| counts.statements).sum(),
        polls: each(|counts| counts.polls).sum(),
        program_runs: each(|counts| counts.program_runs).sum(),
        executions: each(|counts| counts.executions).sum(),
        waits: each(|counts| counts.waits).sum(),
        ..Counts::default()
    }
}

fn how_to_repeat(config: &CheckOptions, index: usize) -> String {
    format!(
        "found by search {} of the swarm, which is `--random {} --seed {} --strategy {}`",
        index + 1,
        config.random().map_or(0, |random| random.executions),
        member(config, index).0,
        STRATEGIES[index % STRATEGIES.len()].1,
    )
}

/// Returns whether a verdict is `vacuous` only for lack of something that another member can see.
fn is_refutable(verdict: &Verdict) -> bool {
    use VacuousReason::{NeverHappened, NoContention, NoEnd};
    matches!(
        verdict,
        Verdict::Vacuous(NoContention | NoEnd | NeverHappened(_))
    )
}

/// Returns the result of a swarm in which all members ran and none stopped at a violation.
fn without_violation(
    members: &[Exploration],
    counts: &Counts,
    config: &CheckOptions,
) -> Exploration {
    let informative = || members.iter().filter(|m| !is_refutable(&m.verdict));
    let is_vacuous = |member: &&Exploration| matches!(member.verdict, Verdict::Vacuous(_));
    let Some(first) = informative().next() else {
        return members[0].clone();
    };
    if let Some(vacuous) = informative().find(is_vacuous) {
        return vacuous.clone();
    }
    let limits: Vec<&IncompleteReason> = members
        .iter()
        .filter_map(|member| match &member.verdict {
            Verdict::Incomplete(limit) if !member.verdict.is_clean_sample() => Some(limit),
            _ => None,
        })
        .collect();
    let executions = counts.executions;
    let searches = members.len();
    let coverage = config
        .random()
        .is_some_and(|random| random.coverage)
        .then(|| {
            let sum: u64 = members.iter().map(|member| member.counts.states).sum();
            format!(
                "at least {} distinct states (the most in one search); {sum} summed over the \
             searches, which may overlap",
                counts.states
            )
        });
    let reason = match limits.first() {
        None => IncompleteReason::Sampled {
            executions,
            swarm: Some(searches),
            coverage,
        },
        Some(&limit) => limit.clone().at(SearchStage::Swarm {
            stopped: limits.len(),
            searches,
            executions,
            coverage,
        }),
    };
    let mut swarm = Exploration::new(Verdict::Incomplete(reason), first.scope.clone());
    for note in informative().flat_map(|member| &member.notes) {
        if !swarm.notes.contains(note) {
            swarm.notes.push(note.clone());
        }
    }
    swarm
}
