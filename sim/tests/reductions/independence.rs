//! Checks that footprints are sound. In every state of random programs, both orders of each pair of
//! non-conflicting steps must reach the same state with the same footprints. A failure names the
//! two steps and the object missing from a footprint. On PostgreSQL only the enabled choices are
//! compared, because its `SERIALIZABLE` bookkeeping distinguishes states that behave the same.

use proptest::strategy::Strategy;
use proptest::test_runner::TestRng;
use rowlock_explorer::toy::Mutant;

use super::{Explorable, check, dpor, innodb_rng, long_test_rng, programs, quick, rng, sqlite_rng};

/// The maximum number of states examined per program.
const STATES_MAX: usize = 300;

pub(crate) fn check_independence(program: &impl Explorable) -> Result<(), String> {
    let found = program.explorer().undeclared_dependence(STATES_MAX);
    match found.map_err(|error| error.to_string())? {
        Some(dependence) => Err(dependence.to_string()),
        None => Ok(()),
    }
}

fn check_commuting<S: Strategy>(cases: u32, rng: TestRng, strategy: &S)
where
    S::Value: Explorable,
{
    check(cases, rng, strategy, check_independence);
}

#[test]
#[ignore = "long"]
fn independent_toy_steps_commute() {
    check_commuting(100, rng(), &programs::toy());
}

#[test]
#[ignore = "long"]
fn independent_sqlite_steps_commute() {
    check_commuting(100, sqlite_rng(), &programs::sqlite::programs());
}

#[test]
#[ignore = "long"]
fn independent_innodb_steps_commute() {
    check_commuting(300, innodb_rng(), &programs::innodb::programs());
}

#[test]
#[ignore = "long"]
fn independent_sql_steps_do_not_disable_each_other() {
    check(quick(300), rng(), &programs::sql_with_scans(), |program| {
        let found = program.explorer().undeclared_exclusion(STATES_MAX);
        match found.map_err(|error| error.to_string())? {
            Some(exclusion) => Err(exclusion.to_string()),
            None => Ok(()),
        }
    });
}

/// The end of a session enables the expiry of its lease, unless its job was completed first.
#[test]
#[ignore = "long"]
fn step_that_disables_a_choice_enabled_by_another_is_found() {
    let found = |mutant| {
        let explorer = dpor::lease(mutant).undeclared_exclusion(STATES_MAX);
        explorer.expect("the exploration runs")
    };
    assert_eq!(found(Mutant::DoneWithoutOwner), None);
    let exclusion = found(Mutant::EndHidesOwners).expect("the exclusion is found");
    assert!(exclusion.reason.contains("does not enable"));
}

#[test]
#[ignore = "run by .ci/deep"]
fn independent_steps_of_many_innodb_programs_commute() {
    check_commuting(5_000, long_test_rng(), &programs::innodb::programs());
}
