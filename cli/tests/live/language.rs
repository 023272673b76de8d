//! Runs the steps that send no plain statement on live servers: lists, loops, notifications,
//! signals and choices.

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_pipeline::run::{Scenario, ScheduleFile, Source};
use rowlock_real::LiveHarness;
use rowlock_real::server::Installed;
use rowlock_scenarios::replay::ReplaySource;
use rowlock_scenarios::replay::free::{Evidence, reproduce};
use rowlock_testing::long;
use rowlock_testing::needs::needs;
use tempfile::TempDir;

use crate::commands::{expect_exit, rowlock};

const DIRECTORY: &str = "scenarios/regressions/language";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trials = [
        Trial::test("language::pinned", pinned_outcomes_are_those_of_the_server),
        long(Trial::test(
            "language::free",
            counterexample_is_reproduced_freely,
        )),
    ];
    trials
        .map(|trial| needs(trial, Dialect::Postgres, installed))
        .into()
}

fn pinned_outcomes_are_those_of_the_server() -> Result<(), Failed> {
    expect_exit(&rowlock(&["replay", DIRECTORY, "--on", "postgres"]), 0)?;
    expect_exit(&rowlock(&["replay", DIRECTORY, "--on", "sqlite"]), 0)
}

fn counterexample_is_reproduced_freely() -> Result<(), Failed> {
    let text = include_str!("../../../scenarios/regressions/language/coordination.toml");
    let scenario = Scenario::parse(Source::new("coordination.toml", text))?;
    let case = &scenario.cases[0];
    let directory = TempDir::new()?;
    let out = directory.path().display().to_string();
    let path = format!("{DIRECTORY}/coordination.toml");
    expect_exit(&rowlock(&["check", &path, "--write-schedules", &out]), 0)?;
    let path = format!("{out}/coordination-postgres-read-committed.schedule");
    let file = ScheduleFile::parse(Source::new(&*path, std::fs::read_to_string(&path)?))?;
    let mut harness = LiveHarness::open(&"postgres".parse()?)?;
    for (source, case, evidence) in [
        (ReplaySource::File(&file), Some(case), Evidence::Property),
        (ReplaySource::File(&file), None, Evidence::Outcomes),
        (
            ReplaySource::Pinned(case, &case.pinned[0]),
            None,
            Evidence::Outcomes,
        ),
    ] {
        // The signal and the notification determine the order, so one round is enough.
        let result = reproduce(&mut harness, source, case, 1)?;
        assert_eq!((result.reproduced, result.evidence), (1, evidence));
    }
    Ok(())
}
