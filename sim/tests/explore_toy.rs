//! Tests the explorer on the toy database: state counts, mutants and determinism.
//!
//! The expected state and transition counts come from a separate model of the
//! same workload in a general-purpose model checker. The interleaving counts are exact too.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use rowlock_explorer::toy::{self, Mutant, Toy};
use rowlock_explorer::{
    CommittedState, Control, DetailedExploration, ExploreError, Explorer, Monitor, MonitorResult,
    Observation, Random, Reductions, Worker,
};
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Bounds, Exploration, Verdict, Violation};
use rowlock_model::{Host, Session};

fn workers(toy: Toy, n: usize, crashes: u32) -> Explorer {
    Explorer::new(toy)
        .steps("worker", (), toy::worker)
        .count(n)
        .bounds(Bounds {
            crashes,
            ..Bounds::default()
        })
        .detect_crashes_immediately()
        .reductions(Reductions::NONE)
}

fn run(explorer: Explorer) -> DetailedExploration {
    explorer
        .run_detailed(&mut |_| ControlFlow::Continue(()))
        .expect("the exploration runs")
}

fn violation(exploration: Exploration) -> Violation {
    match exploration.verdict {
        Verdict::Violated(violation) => *violation,
        other => panic!("expected a violation, found {other}"),
    }
}

#[test]
fn counts_match_the_reference_model() {
    let cases = [
        // workers, rows, crashes, states, transitions
        (3, 2, 0, 199, 459),
        (3, 4, 0, 1_722, 4_686),
        (4, 2, 0, 654, 1_864),
        (4, 4, 0, 11_276, 39_312),
        (5, 4, 0, 57_426, 236_530),
        (4, 4, 1, 38_252, 159_200),
    ];
    for (n, m, crashes, states, transitions) in cases {
        let found = run(workers(Toy::new(m), n, crashes)).exploration;
        assert_eq!(found.verdict, Verdict::Holds, "({n},{m},{crashes})");
        assert_eq!(found.counts.states, states, "({n},{m},{crashes})");
        assert_eq!(found.counts.transitions, transitions, "({n},{m},{crashes})");
    }
}

/// The status of a row in the reference model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Status {
    Pending,
    Running { owner: usize },
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelRow {
    status: Status,
    lock_holder: Option<usize>,
}

impl ModelRow {
    const fn unlocked(status: Status) -> ModelRow {
        ModelRow {
            status,
            lock_holder: None,
        }
    }
}

/// A worker's next statement and the row that it has claimed, or the way in which it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ModelWorker {
    Claim,
    Update(usize),
    Commit(usize),
    Finish(usize),
    Exited,
    Crashed,
}

/// A reference model of the workload: the state of each row and worker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Model {
    rows: Vec<ModelRow>,
    workers: Vec<ModelWorker>,
    /// The number of crashes that may still occur.
    crashes: u32,
}

impl Model {
    /// Runs the next statement of a worker. Returns `None` if the worker has ended.
    fn step(&self, worker: usize) -> Option<Model> {
        let mut next = self.clone();
        let claimable = ModelRow::unlocked(Status::Pending);
        let running = Status::Running { owner: worker };
        next.workers[worker] = match self.workers[worker] {
            ModelWorker::Claim => match self.rows.iter().position(|row| *row == claimable) {
                Some(row) => {
                    next.rows[row].lock_holder = Some(worker);
                    ModelWorker::Update(row)
                }
                None => ModelWorker::Exited,
            },
            ModelWorker::Update(row) => ModelWorker::Commit(row),
            ModelWorker::Commit(row) => {
                next.rows[row] = ModelRow::unlocked(running);
                ModelWorker::Finish(row)
            }
            ModelWorker::Finish(row) => {
                if next.rows[row].status == running {
                    next.rows[row] = ModelRow::unlocked(Status::Done);
                }
                ModelWorker::Claim
            }
            ModelWorker::Exited | ModelWorker::Crashed => return None,
        };
        Some(next)
    }

    fn crash(&self, worker: usize) -> Model {
        let mut next = self.clone();
        for row in &mut next.rows {
            if row.lock_holder == Some(worker) {
                row.lock_holder = None;
            }
        }
        next.workers[worker] = ModelWorker::Crashed;
        next.crashes -= 1;
        next
    }

    fn successors(&self) -> Vec<Model> {
        let mut successors = Vec::new();
        for worker in 0..self.workers.len() {
            if let Some(next) = self.step(worker) {
                successors.push(next);
                if self.crashes > 0 {
                    successors.push(self.crash(worker));
                }
            }
        }
        // The lease of a row expires only after its owner has crashed.
        for (index, row) in self.rows.iter().enumerate() {
            if let Status::Running { owner } = row.status
                && self.workers[owner] == ModelWorker::Crashed
            {
                let mut next = self.clone();
                next.rows[index] = ModelRow::unlocked(Status::Pending);
                successors.push(next);
            }
        }
        successors
    }

    /// Returns the numbers of states and transitions.
    fn counts(workers: usize, rows: usize, crashes: u32) -> (u64, u64) {
        let first = Model {
            rows: vec![ModelRow::unlocked(Status::Pending); rows],
            workers: vec![ModelWorker::Claim; workers],
            crashes,
        };
        let mut seen = std::collections::HashSet::from([first.clone()]);
        let mut open = vec![first];
        let mut transitions = 0;
        while let Some(state) = open.pop() {
            for next in state.successors() {
                transitions += 1;
                if seen.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
        (seen.len() as u64, transitions)
    }
}

fn assert_counts_match_model(workers_max: usize) {
    for n in 3..=workers_max {
        for m in 2..=4u8 {
            for crashes in 0..=2 {
                let found = workers(Toy::new(m), n, crashes).run();
                let counts = found.expect("the exploration runs").counts;
                let model = Model::counts(n, usize::from(m), crashes);
                let label = format!("({n},{m},{crashes})");
                assert_eq!((counts.states, counts.transitions), model, "{label}");
            }
        }
    }
}

#[test]
fn counts_match_the_model_for_every_crash_bound() {
    assert_counts_match_model(if rowlock_testing::is_full_run() { 4 } else { 3 });
}

#[test]
#[ignore = "run by .ci/deep"]
fn counts_match_the_model_for_five_workers() {
    assert_eq!(Model::counts(5, 4, 1), (228_126, 1_090_630));
    assert_eq!(Model::counts(5, 4, 2), (395_976, 2_195_980));
    assert_counts_match_model(5);
}

#[test]
fn process_is_polled_once_per_distinct_history() {
    // One poll to start, 5 for the possible claim results, and 3 more for each of the 4 rows, the
    // last of which restarts the loop.
    let found = run(workers(Toy::new(4), 5, 0)).exploration;
    assert_eq!(found.counts.polls, 18);
    // With the whole loop in one future, the local state includes the worker's history until it
    // exits.
    let looping = Explorer::new(Toy::new(4)).process("worker", toy::looping_worker);
    let looping = looping.count(5).reductions(Reductions::NONE);
    let found = run(looping).exploration;
    assert_eq!(found.counts.states, 267_652);
    assert_eq!(found.counts.polls, 77);
}

#[test]
fn counts_interleavings_exactly() {
    let found = run(workers(Toy::new(2), 3, 0));
    assert_eq!(found.interleavings, Some(6_360.0));
    let found = run(workers(Toy::new(3), 4, 0));
    assert_eq!(found.exploration.counts.states, 3_043);
    let interleavings = found.interleavings.expect("there is no cycle");
    assert!((3.4e7..3.6e7).contains(&interleavings), "{interleavings}");
}

/// Checks that no two workers hold the same row between claim and completion.
pub(crate) struct OneHolder;

impl Monitor for OneHolder {
    type State = Vec<(u8, i64)>;

    fn name(&self) -> &str {
        "one holder"
    }

    fn initial_state(&self) -> Self::State {
        Vec::new()
    }

    fn observe(
        &self,
        holders: &mut Self::State,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        use rowlock_engine::database::Response;
        use rowlock_explorer::ObservationKind;
        let Some(process) = observation.process else {
            return MonitorResult::Ok;
        };
        if matches!(observation.choice, Choice::Crash(_)) {
            holders.retain(|(holder, _)| *holder != process.0);
        }
        let ObservationKind::Statement {
            response: Some(Response::Exec(Ok(result))),
            ..
        } = observation.kind
        else {
            return MonitorResult::Ok;
        };
        if &*result.tag == "SELECT"
            && let Some(row) = result.scalar().and_then(rowlock_model::Value::as_int)
        {
            let other = holders.iter().any(|(_, held)| *held == row);
            holders.push((process.0, row));
            holders.sort_unstable();
            if other {
                return MonitorResult::Violated(format!("row {row} has two holders"));
            }
        }
        if &*result.tag == "UPDATE" && result.affected == 1 {
            // The statement is either `update`, after which the row is still held, or `done`, which
            // releases it.
            if matches!(observation.choice, Choice::Step(_, request) if request.0 == 3) {
                holders.retain(|(holder, _)| *holder != process.0);
            }
        }
        MonitorResult::Ok
    }
}

#[test]
fn mutants_are_found_with_shortest_schedules() {
    let toy = Toy::new(2).with(Mutant::ClaimIgnoresLocks);
    let found = violation(run(workers(toy, 3, 0).monitor(OneHolder)).exploration);
    assert_eq!(found.property, "one holder");
    assert_eq!(found.schedule.events.len(), 2);
    assert_eq!(found.relevant_events, [0, 1]);
    let found = run(workers(Toy::new(2), 3, 0).monitor(OneHolder)).exploration;
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn a_waiting_claim_resumes_promptly_in_schedules() {
    let toy = || Toy::new(2).with(Mutant::ClaimWaits);
    let found = run(workers(toy(), 2, 0)).exploration;
    assert_eq!(found.verdict, Verdict::Holds);
    assert!(found.counts.waits > 0);
    // The monitor fails at the first resume, so the counterexample shows the waiter resuming as
    // early as possible.
    let resumed = run(workers(toy(), 2, 0).monitor(NoResume)).exploration;
    let schedule = violation(resumed).schedule;
    let kinds: Vec<String> = schedule
        .events
        .iter()
        .map(|event| format!("{} {}", event.actor, event.outcome.as_ref().unwrap()))
        .collect();
    assert_eq!(
        kinds,
        [
            "worker-1 1 row (0)",
            "worker-1 1 affected",
            "worker-2 waits",
            "worker-1 ok",
            "worker-2 1 row (1)",
        ]
    );
}

/// A monitor that is violated when a session resumes.
struct NoResume;

impl Monitor for NoResume {
    type State = ();

    fn name(&self) -> &str {
        "no session resumes"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        match observation.choice {
            Choice::Resume(_) => MonitorResult::Violated("a session resumed".into()),
            _ => MonitorResult::Ok,
        }
    }
}

#[test]
fn exploration_is_deterministic() {
    let explore = || {
        let toy = Toy::new(3).with(Mutant::ClaimIgnoresLocks);
        run(workers(toy, 3, 1).monitor(OneHolder))
    };
    assert_eq!(explore(), explore());
    let random = |seed| {
        let random = Random {
            seed,
            executions: 500,
            ..Random::default()
        };
        workers(Toy::new(3), 3, 1)
            .random(random, &mut |_| ControlFlow::Continue(()))
            .expect("the executions run")
    };
    assert_eq!(random(7), random(7));
    assert_ne!(random(7).counts, random(8).counts);
}

#[test]
fn random_executions_find_a_mutant_and_shrink_it() {
    let toy = Toy::new(3).with(Mutant::ClaimIgnoresLocks);
    let found = workers(toy, 3, 0)
        .monitor(OneHolder)
        .random(Random::default(), &mut |_| ControlFlow::Continue(()))
        .expect("the executions run");
    assert_eq!(violation(found).schedule.events.len(), 2);
}

#[test]
fn random_executions_reach_nearly_every_state_of_a_small_workload() {
    let random = Random {
        executions: 3_000,
        ..Random::default()
    };
    let run = || {
        workers(Toy::new(2), 3, 0)
            .random(random, &mut |_| ControlFlow::Continue(()))
            .expect("the executions run")
    };
    let found = run();
    assert_eq!(found, run());
    // All 199 states except the initial one can be counted.
    let states = found.counts.states;
    assert!((150..=198).contains(&states), "{states}");
    assert!(found.verdict.is_clean_sample(), "{}", found.verdict);
}

#[test]
fn feasible_schedule_is_replayed_and_infeasible_one_rejected() {
    let mutant = || workers(Toy::new(2).with(Mutant::ClaimIgnoresLocks), 2, 0).monitor(OneHolder);
    let found = violation(run(mutant()).exploration);
    let replayed = mutant()
        .replay(&found.schedule)
        .expect("the schedule is feasible");
    assert_eq!(replayed.schedule, found.schedule);
    assert_eq!(replayed.violation, Some((found.property, found.detail)));

    let mut impossible = found.schedule;
    impossible.events[1].choice = Choice::Resume(rowlock_model::schedule::SessionId(1));
    let error = mutant()
        .replay(&impossible)
        .expect_err("no session is blocked");
    assert_eq!(
        error.to_string(),
        "event 2 of the schedule, worker-2 resumes, cannot happen at that point; \
         the possible events are: worker-1 request 1, worker-2 request 0"
    );
}

#[test]
fn a_nondeterministic_process_is_reported() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let flaky = |mut worker: Worker| async move {
        let mut session = worker.session();
        let even = CALLS.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        let _ = session
            .execute(if even { "claim" } else { "commit" }, &[])
            .await;
    };
    let error = Explorer::new(Toy::new(1))
        .process("flaky", flaky)
        .count(2)
        .run();
    let text = error
        .expect_err("the nondeterminism is detected")
        .to_string();
    assert_eq!(
        text,
        "process `flaky-1` is not deterministic: it behaved differently in two runs in which it \
         received the same responses; make sure that it does not depend on the real time, on \
         random numbers from outside Rowlock, on static variables or on the iteration order of a \
         `HashMap`\n\
         history:\n  start\nfirst run:  claim\nsecond run: commit"
    );
}

#[test]
fn panic_is_a_violation() {
    let panics = |mut worker: Worker| async move {
        let mut session = worker.session();
        let result = session
            .execute("claim", &[])
            .await
            .expect("the statement is valid");
        assert!(result.scalar().is_some(), "no job left");
    };
    let found = Explorer::new(Toy::new(1))
        .process("p", panics)
        .count(2)
        .run();
    let found = violation(found.expect("the exploration runs"));
    assert_eq!(found.property, "panic");
    assert_eq!(found.detail, "p-2: no job left");
}

#[test]
fn awaiting_an_external_future_is_an_error() {
    let external = |_: Worker| std::future::pending::<()>();
    let error = Explorer::new(Toy::new(1)).process("p", external).run();
    assert!(
        matches!(error, Err(ExploreError::Actor { .. })),
        "{error:?}"
    );
}

#[test]
fn process_blocked_forever_is_a_violation() {
    let leaks = |mut worker: Worker| async move {
        let mut session = worker.session();
        let _ = session.execute("claim", &[]).await;
    };
    let toy = Toy::new(1).with(Mutant::ClaimWaits);
    let found = Explorer::new(toy).process("leaks", leaks).count(2).run();
    let found = violation(found.expect("the exploration runs"));
    assert_eq!(found.property, "stuck");
    assert_eq!(found.detail, "leaks-2 waits for row 0 held by leaks-1");
}

#[test]
fn no_contention_is_vacuous() {
    let alone = || Explorer::new(Toy::new(2)).steps("worker", (), toy::worker);
    let found = alone().run().expect("the exploration runs");
    assert_eq!(found.verdict, Verdict::Vacuous(VacuousReason::NoContention));
    let found = alone()
        .allow_no_contention()
        .run()
        .expect("the exploration runs");
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn spawned_task_can_time_out() {
    use rowlock_model::Task as _;
    use std::time::Duration;
    // A spawned task runs the claim, and the main task times out and aborts it.
    let process = |mut worker: Worker| async move {
        let host = worker.host.clone();
        let mut session = worker.session();
        let claim = host.spawn(async move { session.execute("claim", &[]).await });
        let late = host
            .timeout(Duration::from_secs(1), claim.join())
            .await
            .is_err();
        host.emit("gave up", &[late.into()]);
        Ok::<(), ()>(())
    };
    let bounds = Bounds {
        clock: 1,
        ..Bounds::default()
    };
    let found = Explorer::new(Toy::new(1))
        .process("p", process)
        .bounds(bounds)
        .allow_no_contention()
        .monitor(
            rowlock_explorer::FnMonitor::new("it gives up", |observation| match observation.kind {
                rowlock_explorer::ObservationKind::Emitted { values, .. }
                    if values[0].as_bool() == Some(true) =>
                {
                    MonitorResult::Happened
                }
                _ => MonitorResult::Ok,
            })
            .must_happen(),
        )
        .run()
        .expect("the exploration runs");
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn a_step_function_keeps_its_local_state() {
    let step = |mut worker: Worker, done: u8| async move {
        let mut session = worker.session();
        match toy::work_once(&mut session).await {
            Ok(Some(_)) if done < 1 => Control::Again(done + 1),
            _ => Control::Done,
        }
    };
    let found = Explorer::new(Toy::new(3))
        .steps("worker", 0u8, step)
        .count(2)
        .run();
    let found = found.expect("the exploration runs");
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn waiter_without_blocker_is_an_internal_error() {
    for reductions in [Reductions::NONE, Reductions::ALL] {
        let explorer = workers(Toy::new(2).with(Mutant::WaitsForNobody), 2, 0);
        match explorer.reductions(reductions).run() {
            Err(ExploreError::Internal(detail)) => {
                assert!(detail.ends_with("but no session blocks it"), "{detail}");
            }
            other => panic!("expected an internal error, found {other:?}"),
        }
    }
}

#[test]
fn a_stopped_random_search_does_not_pass_whatever_its_reason_says() {
    let sample = |progress: &mut rowlock_explorer::OnProgress<'_>| {
        let explorer = Explorer::new(Toy::new(2)).steps("worker", (), toy::worker);
        let random = Random {
            executions: 200,
            coverage: false,
            ..Random::default()
        };
        explorer.count(2).random(random, progress).unwrap().verdict
    };
    let finished = sample(&mut |_| ControlFlow::Continue(()));
    assert!(finished.is_clean_sample(), "{finished}");
    let wording = "200 random runs found no violation";
    let stopped = sample(&mut |_| ControlFlow::Break(wording.to_owned()));
    assert_eq!(stopped.to_string(), finished.to_string());
    assert!(!stopped.is_clean_sample());
}
