//! Integration tests that need a live server. The name of each test starts with its module.
//!
//! The tests for a server that is not installed are listed as ignored, with the reason. With
//! `ROWLOCK_REQUIRE_LIVE=1` they fail instead.

mod anomalies;
mod corpus;
mod live;
mod mysqltest;
mod sqlite_programs;

use libtest_mimic::Arguments;

fn main() {
    if sqlite_programs::run_as_program() || live::run_as_child() {
        return;
    }
    let arguments = Arguments::from_args();
    let found = rowlock_real::server::installed();
    let mut trials = anomalies::trials(&found);
    trials.extend(corpus::trials(&found));
    trials.extend(live::trials(&found));
    trials.extend(mysqltest::trials(&found));
    trials.extend(sqlite_programs::trials());
    let conclusion = libtest_mimic::run(&arguments, trials);
    // The servers of the other modules are owned by their trials, and have stopped with them.
    live::stop_servers();
    conclusion.exit();
}
