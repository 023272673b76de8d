//! Runs the random programs in other configurations: with preemption, with faults other than
//! crashes, and through a pooler. Each adds state that other processes can change.

use proptest::prelude::*;
use proptest::test_runner::TestRng;
use rowlock_engine::pooler::Pooler;
use rowlock_explorer::Explorer;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::{Bounds, Limits};
use rowlock_postgres::Postgres;

use super::programs::{self, Program, script};
use super::{
    Explorable, check, check_reductions, fingerprint, independence, long_test_rng, quick, rng,
};

/// A program whose statements can be preempted. It is skipped if it has more than `STATES` states,
/// because a few programs have a hundred times the states of the others.
#[derive(Debug)]
struct Preempted<S, const STATES: u64>(S);

const QUICK_STATES: u64 = 2_000;
const LONG_STATES: u64 = 50_000;

impl<S: Explorable, const STATES: u64> Explorable for Preempted<S, STATES> {
    /// Sleep sets also prune preemptions.
    const COUNTS_STATES: bool = false;
    const IS_EXACTLY_INDEPENDENT: bool = S::COUNTS_STATES;
    const ENUMERATION_MAX: u64 = S::ENUMERATION_MAX;

    fn explorer(&self) -> Explorer {
        let limits = Limits {
            states: STATES,
            ..Limits::default()
        };
        let explorer = self.0.explorer();
        let bounds = Bounds {
            preemptions: if STATES == QUICK_STATES { 1 } else { 2 },
            ..explorer.fault_bounds().clone()
        };
        explorer
            .bounds(bounds)
            .granularity(Granularity::Row)
            .limits(limits)
    }
}

/// A PostgreSQL program with one fault of any kind and an optional pooler.
#[derive(Debug)]
struct FaultyProgram {
    program: Program,
    bounds: Bounds,
    /// The number of server connections in the pool, or 0 for no pooler.
    pool: u8,
}

impl Explorable for FaultyProgram {
    const COUNTS_STATES: bool = false;

    fn explorer(&self) -> Explorer {
        let explorer = script::explorer(
            Pooler::new(Postgres::default(), self.pool),
            self.bounds.clone(),
        );
        script::with_clients(explorer, &self.program.clients, |label, client| {
            client.process(label).cancellable()
        })
    }
}

fn faulty_programs() -> impl Strategy<Value = FaultyProgram> {
    (programs::sql_with_scans(), 0..4, 0..=2u8).prop_map(|(program, fault, pool)| {
        let [crashes, kills, drops, cancels] = [0, 1, 2, 3].map(|kind| u32::from(kind == fault));
        let bounds = Bounds {
            crashes,
            kills,
            drops,
            cancels,
            ..Bounds::default()
        };
        FaultyProgram {
            program,
            bounds,
            pool,
        }
    })
}

fn check_all<S: Explorable>(cases: u32, rng: TestRng, programs: &impl Strategy<Value = S>) {
    check(cases, rng, programs, |program| {
        if S::IS_EXACTLY_INDEPENDENT {
            independence::check_independence(program)?;
        }
        fingerprint::check_no_false_merge(program)?;
        check_reductions(program)
    });
}

#[test]
#[ignore = "long"]
fn random_sql_programs_that_pause_keep_all_outcomes() {
    check_all(
        quick(100),
        rng(),
        &programs::sql_with_scans().prop_map(Preempted::<_, QUICK_STATES>),
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_sql_programs_that_pause_keep_all_outcomes() {
    check_all(
        2_000,
        long_test_rng(),
        &programs::sql_with_scans().prop_map(Preempted::<_, LONG_STATES>),
    );
}

#[test]
#[ignore = "long"]
fn random_innodb_programs_that_pause_keep_all_outcomes() {
    check_all(
        quick(100),
        rng(),
        &programs::innodb::programs().prop_map(Preempted::<_, QUICK_STATES>),
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_innodb_programs_that_pause_keep_all_outcomes() {
    check_all(
        2_000,
        long_test_rng(),
        &programs::innodb::programs().prop_map(Preempted::<_, LONG_STATES>),
    );
}

#[test]
#[ignore = "long"]
fn random_programs_with_faults_and_poolers_keep_all_outcomes() {
    check_all(quick(50), rng(), &faulty_programs());
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_programs_with_faults_and_poolers_keep_all_outcomes() {
    check_all(1_000, long_test_rng(), &faulty_programs());
}
