//! Replays every pinned schedule of the corpus on a live server. Each step must have the outcome
//! that the scenario specifies, with the same blocked sessions and blockers.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use libtest_mimic::{Failed, Trial};
use rowlock_model::{DefaultVersions, ServerVersion};
use rowlock_real::server::Installed;
use rowlock_real::{LiveHarness, Target};
use rowlock_scenarios::replay::{Conclusion, Replay, ReplaySource, StepVerdict, replay};
use rowlock_scenarios::scenario::{Case, Scenario};
use rowlock_scenarios::source::Source;
use rowlock_testing::long;
use rowlock_testing::needs::{needs_pooler, needs_version};

/// The number of attempts for a schedule on which the server may choose another permitted outcome.
const ATTEMPTS: usize = 20;

/// The idle harnesses. Each has its own server, so that one schedule cannot affect the snapshots of
/// another.
type HarnessPool = Arc<Mutex<Vec<(ServerVersion, LiveHarness)>>>;

pub(crate) fn trials(found: &[Installed]) -> Vec<Trial> {
    let harnesses = HarnessPool::default();
    let mut trials = Vec::new();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    for file in ["bugs", "locks"]
        .map(|name| files(&directory.join(name)))
        .concat()
    {
        let text = std::fs::read_to_string(&file).expect("a scenario can be read");
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let source = Source::new(file.display().to_string(), text);
        let scenario = Scenario::parse_with(source, DefaultVersions::RECORDED)
            .unwrap_or_else(|error| panic!("{error}"));
        for case in scenario.cases {
            let case = Arc::new(case);
            for index in 0..case.pinned.len() {
                let title = title(&name, &case, index);
                let pinned = Arc::clone(&case);
                let harnesses = Arc::clone(&harnesses);
                let trial = Trial::test(title, move || confirm(&harnesses, &pinned, index));
                let pooled = case.pooler > 0;
                let trial = needs_version(trial, case.version, found);
                trials.push(long(needs_pooler(trial, pooled)));
            }
        }
    }
    assert!(!trials.is_empty(), "the corpus has pinned schedules");
    trials
}

fn title(file: &str, case: &Case, index: usize) -> String {
    let parts = [file, &case.variant, &case.key(), &case.pinned[index].name];
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    format!("corpus::{}", parts.join("::"))
}

/// Returns the sorted paths of all scenario files under a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else if path.extension().is_some_and(|e| e == "toml") {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn confirm(harnesses: &HarnessPool, case: &Case, index: usize) -> Result<(), Failed> {
    let idle = {
        let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
        let at = harnesses.iter().position(|(d, _)| *d == case.version);
        at.map(|at| harnesses.remove(at).1)
    };
    let mut harness = match idle {
        Some(harness) => harness,
        None => LiveHarness::open(&Target::from(case.version))?,
    };
    let mut last = None;
    for _ in 0..ATTEMPTS {
        let run = replay(
            &mut harness,
            ReplaySource::Pinned(case, &case.pinned[index]),
        )?;
        let other_branch = run
            .steps
            .iter()
            .any(|step| matches!(step.verdict, StepVerdict::OtherBranch { .. }));
        last = Some(run);
        if !other_branch {
            break;
        }
    }
    let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
    harnesses.push((case.version, harness));
    match last {
        Some(run) if run.conclusion == Conclusion::Confirmed => Ok(()),
        Some(run) => Err(report(&run).into()),
        None => unreachable!("at least one attempt"),
    }
}

/// Formats the replay step by step.
fn report(run: &Replay) -> String {
    let mut text = format!("{}: {:?}\n", run.server, run.conclusion);
    for step in &run.steps {
        let outcomes: Vec<String> = step
            .events
            .iter()
            .map(|e| match &e.outcome {
                Some(outcome) => format!("{}: {outcome}", e.actor),
                None => e.actor.to_string(),
            })
            .collect();
        text.push_str(&format!("  {}  {}\n", step.token, outcomes.join("; ")));
        match &step.verdict {
            StepVerdict::Same => {}
            StepVerdict::Differs {
                expected,
                actual: got,
            } => {
                text.push_str(&format!("    differs: expected {expected}, got {got}\n"));
            }
            StepVerdict::OtherBranch {
                expected,
                actual: got,
            } => {
                text.push_str(&format!(
                    "    another permitted outcome: expected {expected}, got {got}\n"
                ));
            }
        }
    }
    for query in run.finals.iter().filter(|query| !query.matches) {
        text.push_str(&format!(
            "  {}\n    expected {}, got {}\n",
            query.sql, query.expected, query.actual
        ));
    }
    text
}
