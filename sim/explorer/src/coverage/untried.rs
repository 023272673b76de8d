//! Withholds the verdict `holds` from a search that has ended, if production has runs that it could not try.

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::verdict::{Exploration, Verdict};

/// Changes the verdict of a search from `holds` to `no violation` if production has runs that it could not try. That is so
/// if the seed has changed a choice of a program, because the few seeds that were tried need not lead to all of its
/// choices, and if the server can behave in a way that is not simulated. Any violations are kept.
pub fn limit_to_tried_runs(found: &mut Exploration) {
    let mut leftovers = found.leftovers.iter();
    let headline = if found.scope.seeds > Some(1) {
        "no violation with the random choices that were tried"
    } else if leftovers.any(|it| it.kind == LeftoverKind::Unsimulated) {
        "no violation, but a real server has runs that were not tried"
    } else {
        return;
    };
    if found.verdict_without_violations() == Verdict::Holds {
        let violations = found.take_violations();
        found.verdict = Verdict::Incomplete(IncompleteReason::NoViolation(headline.to_owned()));
        found.add_violations(violations);
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::scope::Scope;

    use super::*;

    #[test]
    fn only_a_program_whose_seed_changes_a_choice_loses_its_proof() {
        for (seeds, holds) in [(None, true), (Some(1), true), (Some(2), false)] {
            let mut found = Exploration::new(Verdict::Holds, Scope::default());
            found.scope.seeds = seeds;
            limit_to_tried_runs(&mut found);
            assert_eq!(found.verdict == Verdict::Holds, holds);
            assert_eq!(found.verdict.is_clean_sample(), !holds);
        }
    }
}
