//! Decides whether the simulator searches a case again, and how.
//!
//! [`Next::after`] is a pure function of the latest result. The loop that follows its decisions is
//! [`attempt`](super::attempt::attempt).

use rowlock_model::Guarantee;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::verdict::{Exploration, Verdict};

/// A further search of a case on the simulator.
///
/// A case has only finitely many of these values, and [`Next::after`] returns none of them twice,
/// so its searches end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Search again, and send each ping of a program to the server, where it can fail.
    SendPings,
    /// Give up the exhaustive search, which has this leftover, and run random episodes instead.
    Episodes(Leftover),
    /// Search again, and record each instance of the program with this name separately, with its
    /// own random seed.
    SeparateSeeds(String),
    /// Run the programs with other random seeds. If one turns out to choose among a few
    /// alternatives, such as rows, search again with several seeds for each instance.
    MoreSeeds,
    /// Search again with this bound on clock advances, which is 1 or 2. See
    /// [`Exploration::needs_clock_advance`].
    WiderBounds { clock: u32 },
}

/// What the decision needs to know about the programs of an exhaustive search, besides its result.
#[derive(Clone, Debug, Default)]
pub(super) struct ProgramFacts {
    /// Whether the user has stated a property, without which episodes could check very little.
    pub(super) has_properties: bool,
    /// Whether a program is an HTTP server. Episodes send no HTTP requests.
    pub(super) has_server: bool,
    /// The name of a program whose instances have shared a recorded step, although that step has
    /// turned out to depend on the random seed.
    pub(super) wrongly_shared: Option<String>,
    /// Whether a ping may have succeeded although its session had ended.
    pub(super) may_have_wrong_ping: bool,
    /// Whether the time limit has been reached, or the user has asked to stop.
    pub(super) must_stop: bool,
}

impl Next {
    /// Returns the search that follows the one with the result `found`, or `None` if that result is
    /// final. `taken` has the earlier decisions for the case. `programs` is `None` unless `found`
    /// comes from an exhaustive search of programs.
    pub(super) fn after(
        found: &Exploration,
        programs: Option<&ProgramFacts>,
        taken: &[Next],
    ) -> Option<Next> {
        let mut candidates = Vec::new();
        if let Some(programs) = programs {
            candidates.extend(programs.may_have_wrong_ping.then_some(Next::SendPings));
            let leftover = leftover_for_episodes(found, programs);
            candidates.extend(leftover.cloned().map(Next::Episodes));
            candidates.extend(other_seeds(found, programs));
        }
        if calls_for_clock_advance(found) {
            let clock = found.bounds.clock + 1;
            candidates.push(Next::WiderBounds { clock });
        }
        candidates.into_iter().find(|next| !taken.contains(next))
    }
}

/// Returns the leftover of an incomplete search that random episodes can cover, if there is one.
/// Episodes need no run to end and no two runs to agree, and their random schedules soon leave a
/// cycle in which workers keep making each other retry.
fn leftover_for_episodes<'a>(
    found: &'a Exploration,
    programs: &ProgramFacts,
) -> Option<&'a Leftover> {
    if programs.has_server || !matches!(found.verdict, Verdict::Incomplete(_)) {
        return None;
    }
    let leftovers = || found.leftovers.iter();
    let first = leftovers().find(|leftover| leftover.rules_out_holds())?;
    if first.kind == LeftoverKind::Wakeups {
        return Some(first);
    }
    if !programs.has_properties {
        return None;
    }
    let of_worker = |kind| leftovers().find(|l| l.kind == kind && l.worker.is_some());
    of_worker(LeftoverKind::Endless).or_else(|| of_worker(LeftoverKind::Nondeterministic))
}

/// Returns the searches with other random seeds that could change the result `found`.
fn other_seeds(found: &Exploration, programs: &ProgramFacts) -> Vec<Next> {
    let separate = programs.wrongly_shared.clone().map(Next::SeparateSeeds);
    let worst = found.verdict.violation();
    let needs_more = match found.verdict_without_violations() {
        // Another search would stop at once, and could not say what takes so long.
        Verdict::Incomplete(_) if programs.must_stop => return Vec::new(),
        // The outcome may differ from those of running the processes one after another only
        // because of a random choice. With other seeds, those runs may have the same outcome.
        Verdict::Incomplete(IncompleteReason::AtViolation)
            if worst.is_some_and(|violation| violation.property == Guarantee::NoRace) =>
        {
            true
        }
        Verdict::Incomplete(IncompleteReason::AtViolation) | Verdict::Unsupported(_) => {
            return Vec::new();
        }
        verdict @ Verdict::Incomplete(_) => verdict.is_clean_sample(),
        _ => true,
    };
    let more = needs_more.then_some(Next::MoreSeeds);
    separate.into_iter().chain(more).collect()
}

/// Returns whether a search must be repeated with one more clock advance: it found no violation,
/// but the code depends on the clock in a way that its bound on advances did not cover.
pub(crate) fn calls_for_clock_advance(found: &Exploration) -> bool {
    found.needs_clock_advance
        && matches!(
            found.verdict,
            Verdict::Holds
                | Verdict::Vacuous(_)
                | Verdict::Incomplete(IncompleteReason::Sampled { .. })
        )
}

#[cfg(test)]
mod tests {
    use LeftoverKind::{Endless, Nondeterministic, Uncontrolled, Wakeups};
    use rowlock_model::scope::Scope;

    use super::*;
    use crate::simulation::live::tests::violated;

    fn result(verdict: Verdict) -> Exploration {
        Exploration::new(verdict, Scope::default())
    }

    fn of_worker(kind: LeftoverKind) -> Leftover {
        let mut leftover = Leftover::new(kind, "");
        leftover.worker = Some("worker".to_owned());
        leftover
    }

    fn with_leftovers(verdict: Verdict, leftovers: &[Leftover]) -> Exploration {
        let mut found = result(verdict);
        found.add_leftovers(leftovers.to_vec());
        found
    }

    fn violation_of(guarantee: Guarantee) -> Verdict {
        let mut verdict = violated();
        verdict.violation_mut().unwrap().property = guarantee.into();
        verdict
    }

    /// Returns all decisions for a case whose searches keep having the same result.
    fn decisions(found: &Exploration, programs: Option<&ProgramFacts>) -> Vec<Next> {
        let mut taken = Vec::new();
        while let Some(next) = Next::after(found, programs, &taken) {
            taken.push(next);
        }
        taken
    }

    #[test]
    fn episodes_follow_only_a_leftover_that_they_can_cover() {
        let hang = Leftover::new(Uncontrolled, "");
        let polls = of_worker(Wakeups);
        let retries = of_worker(Endless);
        let varies = of_worker(Nondeterministic);
        // The leftovers, whether a property is stated, and the position of the cause of episodes.
        let table = [
            (vec![Leftover::idle_stop(), polls.clone()], false, Some(1)),
            (vec![hang.clone(), polls], true, None),
            (vec![hang, varies.clone()], true, Some(1)),
            (vec![varies.clone(), retries.clone()], true, Some(1)),
            (vec![varies, retries], false, None),
            (vec![Leftover::new(Endless, "")], true, None),
            (vec![Leftover::new(Nondeterministic, "")], true, None),
        ];
        for (leftovers, has_properties, cause) in table {
            let programs = ProgramFacts {
                has_properties,
                ..ProgramFacts::default()
            };
            let found = with_leftovers(Verdict::Holds, &leftovers);
            let expected = cause.map(|at| Next::Episodes(leftovers[at].clone()));
            let next = Next::after(&found, Some(&programs), &[]);
            assert_eq!(next, expected, "{leftovers:?}");
        }
    }

    #[test]
    fn episodes_replace_neither_a_violation_nor_the_search_of_a_server() {
        let leftovers = [of_worker(Wakeups)];
        let found = with_leftovers(violation_of(Guarantee::NoDeadlock), &leftovers);
        assert_eq!(decisions(&found, Some(&ProgramFacts::default())), []);

        let server = ProgramFacts {
            has_server: true,
            ..ProgramFacts::default()
        };
        let found = with_leftovers(Verdict::Holds, &leftovers);
        assert_eq!(decisions(&found, Some(&server)), []);
    }

    #[test]
    fn other_seeds_are_tried_once_if_they_can_change_the_verdict() {
        let both = [Next::SeparateSeeds("app".to_owned()), Next::MoreSeeds];
        // The verdict, whether the time is up, and how many of `both` follow.
        let table = [
            (Verdict::Holds, false, 2),
            // The comparison of seeds then reports that it is unfinished, which withdraws the pass.
            (Verdict::Holds, true, 2),
            (violation_of(Guarantee::NoRace), false, 2),
            (violation_of(Guarantee::NoRace), true, 0),
            (violation_of(Guarantee::NoDeadlock), false, 0),
            (Verdict::stopped("limit of 10 states"), false, 1),
            (Verdict::stopped("time limit"), true, 0),
        ];
        for (verdict, must_stop, count) in table {
            let programs = ProgramFacts {
                wrongly_shared: Some("app".to_owned()),
                must_stop,
                ..ProgramFacts::default()
            };
            let found = result(verdict);
            let taken = decisions(&found, Some(&programs));
            assert_eq!(taken, both[..count], "{}", found.verdict);
        }
    }

    #[test]
    fn no_verdict_is_final_if_a_ping_may_have_hidden_a_lost_session() {
        let programs = ProgramFacts {
            may_have_wrong_ping: true,
            ..ProgramFacts::default()
        };
        for verdict in [Verdict::Holds, violation_of(Guarantee::NoDeadlock)] {
            let next = Next::after(&result(verdict), Some(&programs), &[]);
            assert_eq!(next, Some(Next::SendPings));
        }
    }

    #[test]
    fn only_a_pass_that_depends_on_the_clock_gets_another_advance() {
        assert_eq!(decisions(&result(Verdict::Holds), None), []);
        for (verdict, expected) in [
            (Verdict::Holds, vec![Next::WiderBounds { clock: 2 }]),
            (violated(), vec![]),
            (Verdict::stopped("time limit"), vec![]),
        ] {
            let mut found = result(verdict);
            found.needs_clock_advance = true;
            found.bounds.clock = 1;
            assert_eq!(decisions(&found, None), expected);
        }
    }
}
