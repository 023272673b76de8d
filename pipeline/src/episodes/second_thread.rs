//! Runs series of [episodes](super) ahead of their turn, on a second core.
//!
//! The thread of the check goes through the series of a pass in order, and the second thread begins at the other
//! end. When the check comes to a series that the second thread has begun, it takes that result.
//!
//! Tables and step counts do not depend on the number of threads. Only the [limits](TaskLimits) of a series depend on
//! the earlier ones of its pass. The check therefore repeats a series that has used more steps than were left for
//! it, and the second thread waits with the shrinking of a counterexample until it knows the limit for that. The one
//! exception is a violation that has taken more steps than were left, because a known bug must not be withheld.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use rowlock_engine::interrupt::{self, Watcher};
use rowlock_engine::limits;
use rowlock_episodes::Series;
use rowlock_program::forks::{Forks, Purpose};
use rowlock_program::gauge::Gauge;
use rowlock_scenarios::scenario::{Body, Launch, SetupStep};
use rowlock_scenarios::{Case, Scenario};

use super::series::{Finished, Runner, Task, TaskLimits};
use crate::simulation::ExploreOptions;
use crate::simulation::listener::{Listener, Stage};
use crate::supervise;

/// The tasks that no thread has begun, and the state of the second thread.
#[derive(Default)]
struct Queue {
    tasks: VecDeque<Task>,
    /// The numbers of the series that the second thread has begun, and whose results the check has not taken.
    begun: Vec<u32>,
    /// The number of the series whose result the check is waiting for, and its limits.
    awaited: Option<(u32, TaskLimits)>,
    /// Whether the check has a violation to show, so that no other one with a fault is shrunk.
    omits_shrinking: bool,
    /// Whether the check needs no further result.
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next task of the second thread. Returns `None` once the queue is closed.
    fn next_task(&self) -> Option<Task> {
        let is_idle = |queue: &mut Queue| queue.tasks.is_empty() && !queue.is_closed;
        let mut queue = self.changed.wait_while(self.queue(), is_idle).ok()?;
        let task = queue.tasks.pop_back().filter(|_| !queue.is_closed)?;
        queue.begun.push(task.series.number);
        Some(task)
    }

    /// Waits until the limits of `series` are known, as far as they concern the shrinking of its counterexample.
    fn limits_of(&self, series: Series) -> TaskLimits {
        let known = |queue: &Queue| match queue.awaited {
            Some((number, limits)) if number == series.number => Some(limits),
            _ => (queue.is_closed || (queue.omits_shrinking && series.fault.is_some()))
                .then(TaskLimits::default),
        };
        let queue = self
            .changed
            .wait_while(self.queue(), |queue| known(queue).is_none());
        queue
            .ok()
            .and_then(|queue| known(&queue))
            .unwrap_or_default()
    }

    /// Changes the queue, and wakes the second thread.
    fn update(&self, change: impl FnOnce(&mut Queue)) {
        change(&mut self.queue());
        self.changed.notify_all();
    }
}

/// Interrupts the second thread once its queue is closed.
struct Closing(Arc<Shared>);

impl Watcher for Closing {
    fn poll(&self, _additional_bytes: usize) -> Option<String> {
        self.0.queue().is_closed.then(|| "interrupted".to_owned())
    }
}

/// What the second thread tells the thread of the check.
enum Message {
    /// The setup has run.
    Ready,
    /// The awaited series has begun to shrink a counterexample.
    Shrinking(Stage),
    Finished(Box<Finished>),
}

/// A thread that runs series of one check. Dropping this value ends the thread and its programs.
pub(super) struct SecondThread {
    shared: Arc<Shared>,
    messages: Receiver<Message>,
    /// The results that have arrived before their turn, by the numbers of their series.
    results: BTreeMap<u32, Box<Finished>>,
    handle: Option<JoinHandle<()>>,
}

/// Returns whether two runs of the programs of `case` can exist at the same time without noticing each other.
/// A service, a port or a real file could connect them, and a fork server runs one test at a time.
fn are_isolated(case: &Case, options: &ExploreOptions) -> bool {
    let launches = case
        .processes
        .iter()
        .filter_map(|process| match &process.body {
            Body::External(external) => Some(&external.launch),
            _ => None,
        });
    let setup = case.setup_steps.iter().filter_map(|step| match step {
        SetupStep::Program(launch) => Some(launch),
        _ => None,
    });
    launches
        .chain(setup)
        .all(|launch| matches!(launch, Launch::Command(_)))
        && case.setup_services().trusted.is_empty()
        && !case.setup_allows_network()
        && !rowlock_program::has_bound_fixed_address()
        && (options.in_memory.is_some() || matches!(rowlock_program::is_confined(), Ok(true)))
}

impl SecondThread {
    /// Starts a thread for the series of `case`, which `runner` runs on this one. `gauge` counts its steps. Returns `None` if no core
    /// is free, or if the series must run one after another.
    pub(super) fn start(
        runner: &Runner<'_>,
        case: &Case,
        options: &ExploreOptions,
        gauge: &Gauge,
    ) -> Option<SecondThread> {
        // A simulated server cannot move between threads, so the second one repeats the setup. The
        // trial of a fix collects the errors of all runs, which would include those of discarded series.
        if !runner.is_reproducible() || options.trial.is_some() || !are_isolated(case, options) {
            return None;
        }
        let shared = Arc::<Shared>::default();
        let (sender, messages) = mpsc::channel();
        let inputs = (runner.scenario.clone(), case.clone(), options.clone());
        let own = Arc::clone(&shared);
        let gauge = gauge.clone();
        let forks = Forks::current();
        let handle = options.threads.spawn(move || {
            let _forks = forks.map(|forks| forks.enter(Purpose::RealEpisodes));
            let (scenario, case, options) = &inputs;
            serve(scenario, case, options, &own, &sender, &gauge);
        })?;
        let thread = SecondThread {
            shared,
            messages,
            results: BTreeMap::new(),
            handle: Some(handle),
        };
        // The setup may write real files, so no worker runs meanwhile.
        thread.messages.recv().is_ok().then_some(thread)
    }

    /// Adds `tasks`, of which the second thread begins with the last. No series among them may be waiting for
    /// its turn already.
    pub(super) fn offer(&self, tasks: impl DoubleEndedIterator<Item = Task>) {
        self.shared
            .update(|queue| tasks.rev().for_each(|task| queue.tasks.push_front(task)));
    }

    /// Tells the second thread that the check has a violation to show.
    pub(super) fn omit_shrinking(&self) {
        self.shared.update(|queue| queue.omits_shrinking = true);
    }

    /// Returns the result of the series with this `number`, whose turn has come with these `limits`. Waits for it if
    /// the second thread is at work on it. Returns `None` if the caller must run the series itself.
    pub(super) fn take(
        &mut self,
        number: u32,
        limits: TaskLimits,
        listener: &dyn Listener,
    ) -> Option<Finished> {
        let mut queue = self.shared.queue();
        queue.tasks.retain(|other| other.series.number != number);
        let at = queue.begun.iter().position(|begun| *begun == number)?;
        queue.begun.remove(at);
        drop(queue);
        self.shared
            .update(|queue| queue.awaited = Some((number, limits)));
        while !self.results.contains_key(&number) {
            match self.messages.recv().ok()? {
                Message::Shrinking(stage) => listener.stage(stage),
                Message::Finished(it) => drop(self.results.insert(it.series.number, it)),
                Message::Ready => {}
            }
        }
        self.shared.update(|queue| queue.awaited = None);
        let finished = *self.results.remove(&number)?;
        (finished.used < limits.all || finished.violated_row().is_some()).then_some(finished)
    }
}

impl Drop for SecondThread {
    fn drop(&mut self) {
        self.shared.update(|queue| queue.is_closed = true);
        let _ = self.handle.take().map(JoinHandle::join);
    }
}

/// Does the work of the second thread, until its queue is closed or a limit of the check is reached.
fn serve(
    scenario: &Scenario,
    case: &Case,
    options: &ExploreOptions,
    shared: &Arc<Shared>,
    sender: &Sender<Message>,
    gauge: &Gauge,
) {
    let mut own_limits = options.limits.clone();
    if let Some(deadline) = options.programs.deadline {
        let left = deadline.saturating_duration_since(limits::now());
        own_limits.time_ms = (left.as_millis() as u64).max(1);
    }
    let _ctrl_c = supervise::watch_ctrl_c();
    let _limits = limits::enforce(&own_limits);
    let _closing = interrupt::watch(Rc::new(Closing(Arc::clone(shared))));
    let runner = Runner::on_simulator(scenario, case, false, options).ok();
    let Some(runner) = runner.filter(Runner::is_reproducible) else {
        return;
    };
    let _attached = gauge.attach();
    let mut result = sender.send(Message::Ready);
    while result.is_ok()
        && !interrupt::is_pending()
        && let Some(task) = shared.next_task()
    {
        let series = task.series;
        let shrinking_steps = |used| {
            let steps = shared.limits_of(series).shrinking_after(used);
            if steps > 0 {
                let _ = sender.send(Message::Shrinking(Stage::shrinking(gauge, steps)));
            }
            steps
        };
        let finished = runner.run(task, &mut |_| ControlFlow::Continue(()), &shrinking_steps);
        result = sender.send(Message::Finished(Box::new(finished)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::episodes::series::tests::case;

    #[test]
    fn programs_that_can_reach_a_service_run_one_after_another() {
        let options = ExploreOptions {
            in_memory: Some(rowlock_program::InMemory::new(|_| unreachable!())),
            ..ExploreOptions::default()
        };
        let mut case = case("enqueue = 'SELECT 1'");
        assert!(are_isolated(&case, &options));
        if let Body::External(external) = &mut case.processes[0].body {
            let address = "localhost:6379".parse().unwrap();
            external.services.trusted.push(address);
        }
        assert!(!are_isolated(&case, &options));
    }
}
