//! Tests of the reports that `apply` and `sync` produce after each possible failure.

use std::sync::{Arc, Mutex};

use super::*;

/// A fake destination, workspace and journal. Their calls are logged in `done` together with the
/// database session's calls, and the call at index `fails_at` of that log fails.
#[derive(Clone, Default)]
struct FakeEnvironment {
    done: Arc<Mutex<Vec<String>>>,
    fails_at: Option<usize>,
    /// Whether the destination reports a schema other than the plan's. Similarly, `other_checksum`
    /// makes the published plan's checksum differ, and `reserved` makes the journal report that the
    /// run has already written.
    other_schema: bool,
    other_checksum: bool,
    reserved: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} failed with secret hunter22")]
struct InjectedError(String);

impl FakeEnvironment {
    fn step(&self, name: &str) -> Result<(), InjectedError> {
        let mut done = self.done.lock().unwrap();
        done.push(name.to_owned());
        if self.fails_at == Some(done.len() - 1) {
            Err(InjectedError(name.to_owned()))
        } else {
            Ok(())
        }
    }

    fn host(&self) -> FakeHost {
        let env = self.clone();
        server(move |call| {
            let words = [
                ("set_config", "deadline"),
                ("unlock", "unlock"),
                ("pg_advisory_lock", "lock"),
                ("pg_locks", "prove"),
            ];
            let word = words.iter().find(|(text, _)| call.sql.contains(text));
            let name = word.map_or(&*call.sql, |(_, word)| word);
            env.step(name).is_err().then(|| Err(connection_lost()))
        })
    }

    fn log(&self) -> Vec<String> {
        self.done.lock().unwrap().clone()
    }
}

impl Destination for FakeEnvironment {
    type Error = InjectedError;

    async fn schema(&mut self) -> Result<Arc<str>, InjectedError> {
        self.step("schema")?;
        Ok(if self.other_schema { "s2" } else { "s1" }.into())
    }

    async fn write(&mut self, operation: &Operation) -> Result<(), InjectedError> {
        self.step(&format!("write {}", operation.name))
    }
}

impl Workspace for FakeEnvironment {
    type Error = InjectedError;

    async fn plan(&mut self, schema: &str) -> Result<Plan, InjectedError> {
        self.step("plan")?;
        let mut plan = plan();
        plan.schema = schema.into();
        Ok(plan)
    }

    async fn publish(&mut self, _plan: &Plan) -> Result<(), InjectedError> {
        self.step("publish")
    }

    async fn verify(&mut self, plan: &Plan) -> Result<String, InjectedError> {
        self.step("verify")?;
        Ok(if self.other_checksum {
            "another".to_owned()
        } else {
            plan.checksum()
        })
    }
}

impl Journal for FakeEnvironment {
    type Error = InjectedError;

    async fn reserve(&mut self) -> Result<bool, InjectedError> {
        self.step("reserve")?;
        Ok(!self.reserved)
    }

    async fn checkpoint(&mut self, _report: &Report) -> Result<(), InjectedError> {
        self.step("checkpoint")
    }

    async fn succeed(&mut self) -> Result<(), InjectedError> {
        self.step("succeed")
    }
}

fn plan() -> Plan {
    let operation = |name: &str, kind| Operation {
        name: name.into(),
        kind,
        content: "{}".into(),
    };
    Plan {
        configuration: "alpha".into(),
        schema: "s1".into(),
        operations: vec![
            operation("a", OperationKind::Create),
            operation("b", OperationKind::Delete),
            operation("c", OperationKind::Update),
            operation("d", OperationKind::Update),
        ],
    }
}

fn confirmed() -> Confirmation {
    Confirmation {
        binding: Some("alpha".into()),
        checksum: Some(plan().checksum().into()),
        write: true,
    }
}

fn options() -> GuardOptions {
    GuardOptions {
        secrets: Secrets::none().with("hunter22"),
        ..GuardOptions::default()
    }
}

fn run_apply(env: &FakeEnvironment, confirmation: &Confirmation) -> Report {
    let host = env.host();
    let mut destination = env.clone();
    let mut journal = env.clone();
    let report = host.run(apply(
        &host,
        &plan(),
        confirmation,
        &options(),
        &mut destination,
        &mut journal,
    ));
    assert_eq!(host.open_sessions(), 0);
    report
}

fn run_sync(env: &FakeEnvironment, confirmation: &Confirmation) -> Report {
    let host = env.host();
    let mut workspace = env.clone();
    let mut destination = env.clone();
    let mut journal = env.clone();
    let report = host.run(sync(
        &host,
        "alpha",
        confirmation,
        &options(),
        &mut workspace,
        &mut destination,
        &mut journal,
    ));
    assert_eq!(host.open_sessions(), 0);
    report
}

const WRITES: [&str; 7] = [
    "prove", "write a", "prove", "write c", "prove", "write d", "prove",
];

const END: [&str; 4] = ["unlock", "close", "checkpoint", "succeed"];

#[test]
fn apply_verifies_writes_releases_and_records() {
    let env = FakeEnvironment::default();
    let report = run_apply(&env, &confirmed());
    assert_eq!(report.outcome, Outcome::Succeeded);
    assert_eq!(report.completed, ["a".into(), "c".into(), "d".into()]);
    assert_eq!(report.skipped, ["b".into()], "nothing is ever deleted");
    let start = ["reserve", "connect", "deadline", "lock", "prove", "schema"];
    assert_eq!(env.log(), [&start[..], &WRITES, &END].concat());
}

#[test]
fn a_sync_plans_and_publishes_under_the_guard() {
    let env = FakeEnvironment::default();
    let report = run_sync(&env, &confirmed());
    assert_eq!(report.outcome, Outcome::Succeeded);
    let start = [
        "reserve", "connect", "deadline", "lock", "prove", "schema", "plan", "publish", "verify",
    ];
    assert_eq!(env.log(), [&start[..], &WRITES, &END].concat());
}

#[test]
fn failures_are_ambiguous_only_after_the_first_write() {
    type Runs = fn(&FakeEnvironment, &Confirmation) -> Report;
    for run in [run_apply as Runs, run_sync] {
        let whole = FakeEnvironment::default();
        run(&whole, &confirmed());
        let names = whole.log();
        let first_write = names.iter().position(|name| name == "write a").unwrap();
        for (index, name) in names.iter().enumerate() {
            let env = FakeEnvironment {
                fails_at: Some(index),
                ..FakeEnvironment::default()
            };
            let report = run(&env, &confirmed());
            let expected = if index < first_write {
                (Outcome::Failed, Execution::Failed)
            } else {
                (Outcome::Ambiguous, Execution::Interrupted)
            };
            assert_eq!(
                (report.outcome, report.execution),
                expected,
                "{name} {index}"
            );
            let ambiguous = report.outcome == Outcome::Ambiguous;
            assert_eq!(report.reconciliation_required, ambiguous);
            assert!(report.stopped.is_some(), "{name}");
            assert!(!env.log().contains(&"succeed".to_owned()) || name == "succeed");
            // Each operation is reported exactly once: completed, uncertain or skipped.
            let uncertain = report.uncertain.iter();
            let completed = report
                .completed
                .iter()
                .chain(&report.skipped)
                .chain(uncertain);
            let mut completed: Vec<&str> = completed.map(|name| &**name).collect();
            completed.sort_unstable();
            let sent = index + 1 >= first_write;
            assert_eq!(
                completed,
                if sent { &["a", "b", "c", "d"][..] } else { &[] },
                "{name}"
            );
            assert_eq!(report.uncertain.is_some(), name.starts_with("write"));
            assert!(!error_chain(&report.stopped.unwrap().1).contains("hunter22"));
        }
    }
}

#[test]
fn unconfirmed_run_opens_no_connection() {
    type Runs = fn(&FakeEnvironment, &Confirmation) -> Report;
    let cases: [(Runs, Confirmation, RunError); 5] = [
        (
            run_apply,
            Confirmation {
                binding: None,
                ..confirmed()
            },
            RunError::Binding,
        ),
        (
            run_apply,
            Confirmation {
                checksum: Some("stale".into()),
                ..confirmed()
            },
            RunError::Checksum,
        ),
        (
            run_apply,
            Confirmation {
                checksum: None,
                ..confirmed()
            },
            RunError::Checksum,
        ),
        (
            run_sync,
            Confirmation {
                binding: Some("beta".into()),
                ..confirmed()
            },
            RunError::Binding,
        ),
        (
            run_sync,
            Confirmation {
                write: false,
                ..confirmed()
            },
            RunError::Unconfirmed,
        ),
    ];
    for (run, confirmation, error) in cases {
        let env = FakeEnvironment::default();
        let report = run(&env, &confirmation);
        assert_eq!(report.outcome, Outcome::Failed);
        assert_eq!(report.stopped, Some((RunPhase::Checks, error)));
        assert!(env.log().is_empty());
    }
    let env = FakeEnvironment {
        reserved: true,
        ..FakeEnvironment::default()
    };
    let report = run_apply(&env, &confirmed());
    assert_eq!(
        report.stopped,
        Some((RunPhase::Reserve, RunError::Reserved))
    );
    assert_eq!(env.log(), ["reserve"]);
}

#[test]
fn changed_schema_or_published_plan_prevents_the_write() {
    let env = FakeEnvironment {
        other_schema: true,
        ..FakeEnvironment::default()
    };
    let report = run_apply(&env, &confirmed());
    assert_eq!(report.stopped, Some((RunPhase::Schema, RunError::Schema)));
    let env = FakeEnvironment {
        other_checksum: true,
        ..FakeEnvironment::default()
    };
    let report = run_sync(&env, &confirmed());
    assert_eq!(report.stopped, Some((RunPhase::Verify, RunError::Checksum)));
    assert!(!env.log().iter().any(|name| name.starts_with("write")));
}

#[test]
fn checksum_covers_every_field() {
    let sums = [
        plan(),
        Plan {
            configuration: "alphas".into(),
            schema: "1".into(),
            ..plan()
        },
        Plan {
            operations: plan().operations[..3].to_vec(),
            ..plan()
        },
    ];
    let mut sums: Vec<String> = sums.iter().map(Plan::checksum).collect();
    assert!(sums.iter().all(|sum| sum.len() == 64));
    sums.dedup();
    assert_eq!(sums.len(), 3);
}
