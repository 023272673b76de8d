//! The same random programs with statements that pause before each row lock: a statement that is half done is part of
//! the state, and others change what it has in hand.

use proptest::strategy::Strategy;
use proptest::test_runner::TestRng;
use rowlock_model::schedule::Granularity;
use rowlock_sim::explore::Explorer;

use super::{Subject, agree, check, commute, confuse, programs, quick, rng, rng_of_the_long_tests};

#[derive(Debug)]
struct ByRow<S>(S);

impl<S: Subject> Subject for ByRow<S> {
    type Database = S::Database;

    const COUNTS_STATES: bool = S::COUNTS_STATES;
    const ENUMERATION_MAX: u64 = S::ENUMERATION_MAX;

    fn explorer(&self) -> Explorer<S::Database> {
        self.0.explorer().granularity(Granularity::Row)
    }
}

fn check_by_row<S: Subject>(cases: u32, rng: TestRng, programs: impl Strategy<Value = S>) {
    check(cases, rng, &programs.prop_map(ByRow), |program| {
        if S::COUNTS_STATES {
            commute::commutes(program)?;
        }
        agree(program)?;
        confuse::is_one(program)
    });
}

#[test]
fn random_sql_programs_that_pause_lose_nothing() {
    check_by_row(quick(100), rng(), programs::sql_with_scans());
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_sql_programs_that_pause_lose_nothing() {
    check_by_row(2_000, rng_of_the_long_tests(), programs::sql_with_scans());
}

#[test]
fn random_innodb_programs_that_pause_lose_nothing() {
    check_by_row(quick(100), rng(), programs::innodb::programs());
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_innodb_programs_that_pause_lose_nothing() {
    check_by_row(2_000, rng_of_the_long_tests(), programs::innodb::programs());
}
