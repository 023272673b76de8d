//! `apply` and `sync`, which write a plan while holding the guard and report the outcome.

use std::future::Future;
use std::sync::Arc;

use rowlock_model::{Host, Session, Value};

use super::Mutation;
use super::error::{Cause, GuardError};
use super::lock::{Guard, GuardOptions};
use super::plan::{Operation, OperationKind, Plan};

/// The system that a plan's operations are written to. An implementation uses its own client, never
/// the connection that holds the guard's advisory lock.
pub trait Destination: Send {
    /// The error type. It is shown to users, so it must not contain secrets.
    type Error: std::error::Error + Send + 'static;

    /// Returns the fingerprint of the current schema.
    fn schema(&mut self) -> impl Future<Output = Result<Arc<str>, Self::Error>> + Send;

    /// Executes one operation.
    fn write(
        &mut self,
        operation: &Operation,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Creates and stores plans, which are lists of writes, for [`sync`].
pub trait Workspace: Send {
    /// The error type.
    type Error: std::error::Error + Send + 'static;

    /// Computes the writes to make, for a destination whose schema has the fingerprint `schema`.
    fn plan(&mut self, schema: &str) -> impl Future<Output = Result<Plan, Self::Error>> + Send;

    /// Stores the plan where others can inspect it. Called before any of its operations is written
    /// to the destination.
    fn publish(&mut self, plan: &Plan) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the checksum of the copy that [`publish`](Self::publish) has stored. Nothing is
    /// written to the destination unless it equals [`Plan::checksum`].
    fn verify(&mut self, plan: &Plan) -> impl Future<Output = Result<String, Self::Error>> + Send;
}

/// Durable storage for the progress of a run, which is one call of [`apply`] or [`sync`].
pub trait Journal: Send {
    /// The error type.
    type Error: std::error::Error + Send + 'static;

    /// Records that this run is about to write its plan, so that a second attempt at the same run
    /// cannot write it again. Returns false if the run has already written or is writing.
    /// Implementations must check and record this in one transaction, while they hold a lock on the
    /// run's row.
    fn reserve(&mut self) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Stores the run's report. Called once when the run ends, whether it failed or not, and before
    /// [`succeed`](Self::succeed). Not called if the run stopped before it had reserved its write.
    fn checkpoint(
        &mut self,
        report: &Report,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Records that the run succeeded. Called only after the guard is released.
    fn succeed(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// The caller's permission to write a plan. [`apply`] and [`sync`] check it before they connect or
/// write anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confirmation {
    /// The id of the configuration that the caller permits writing. The run is rejected if this is
    /// `None` or differs from the id of the configuration being written.
    pub binding: Option<Arc<str>>,
    /// The checksum of the plan that was reviewed. [`apply`] rejects a plan with any other
    /// checksum, and every plan if this is `None`. [`sync`] ignores this field.
    pub checksum: Option<Arc<str>>,
    /// Whether [`sync`] may write the plan that it creates, which nobody has reviewed. [`apply`]
    /// ignores this field.
    pub write: bool,
}

/// Whether the writes of a plan were applied to the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// All writes were applied, and the guard was held throughout.
    Succeeded,
    /// No write was applied.
    Failed,
    /// The run failed after it had sent a write, so some or all writes may have been applied. That
    /// includes a write that was sent but not confirmed ([`Report::uncertain`]). An operator must
    /// inspect the destination.
    Ambiguous,
}

/// How far a run, which is one call of [`apply`] or [`sync`], got before it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Execution {
    /// The run completed.
    Completed,
    /// The run stopped before the first write.
    Failed,
    /// The run stopped after the first write was sent.
    Interrupted,
}

/// The phase in which a run, which is one call of [`apply`] or [`sync`], stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RunPhase {
    /// Checking that the caller's [`Confirmation`] permits the run, before acquiring the guard.
    Checks,
    /// Recording in the journal that this run is about to write, so that it cannot write twice
    /// ([`Journal::reserve`]).
    Reserve,
    /// Acquiring the write guard, the advisory lock that excludes other writers.
    Acquire,
    /// Reading the current schema.
    Schema,
    /// Creating the plan.
    Plan,
    /// Storing the plan where others can inspect it ([`Workspace::publish`]).
    Publish,
    /// Comparing the checksum of the stored plan with that of the plan to be written.
    Verify,
    /// Writing the plan's operations, or checking between them that the lock is still held.
    Apply,
    /// Releasing the write guard's advisory lock.
    Release,
    /// Storing the final report in the journal, or recording there that the run succeeded.
    Record,
}

/// The reason that `apply` or `sync` refused to write a plan, or stopped before it had finished.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The caller's [`Confirmation::binding`] does not name the configuration being written, or the
    /// workspace created a plan for another configuration.
    #[error(
        "the confirmation or the plan is not for this configuration; `Confirmation::binding` and \
         `Plan::configuration` must both be its id"
    )]
    Binding,
    /// The plan's checksum differs from that of the reviewed plan ([`apply`]), or from that of its
    /// published copy ([`sync`]).
    #[error(
        "the plan differs from the one that was reviewed or published, so nothing was written; \
         review or publish the current plan, and try again"
    )]
    Checksum,
    /// [`sync`] was called without permission to write: [`Confirmation::write`] is false.
    #[error(
        "writing a plan without a review was not permitted; set `Confirmation::write`, or review \
         the plan and use `apply`"
    )]
    Unconfirmed,
    /// The journal shows that this run has already written its plan or is writing it. A run may
    /// write only once.
    #[error(
        "the journal shows that this run has already written its plan or is writing it; start a \
         new run to write again"
    )]
    Reserved,
    /// The destination's schema differs from the one that the plan was computed for.
    #[error(
        "the destination's schema differs from the one that the plan was made for; create a new \
         plan"
    )]
    Schema,
    /// The write guard's lock could not be acquired, was lost, or its release was not confirmed.
    #[error(transparent)]
    Guard(#[from] GuardError),
    /// The destination, the workspace or the journal returned an error.
    #[error(
        "the run stopped because of an error from the destination, the workspace or the journal"
    )]
    Other(#[source] Cause),
}

/// The result of one call of `apply` or `sync`: which writes reached the destination system, and
/// why the call stopped if it did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Whether the writes were applied.
    pub outcome: Outcome,
    /// How the run ended.
    pub execution: Execution,
    /// Whether an operator must compare the destination with the plan.
    pub reconciliation_required: bool,
    /// Operations that the destination confirmed.
    pub completed: Vec<Arc<str>>,
    /// The names of the operations that were not sent: deletes, which are never executed, and the
    /// operations that remained after a failure. Empty if the run stopped before it reached the
    /// operations.
    pub skipped: Vec<Arc<str>>,
    /// The operation that was sent but not confirmed, if any.
    pub uncertain: Option<Arc<str>>,
    /// The phase in which the run stopped and the reason, if it did not succeed.
    pub stopped: Option<(RunPhase, RunError)>,
}

/// Checks before each write, and after the last, that a guard's lock is still held. It also tracks
/// whether any write was sent, because only then can a failure have changed the destination.
#[derive(Debug)]
pub struct Ownership<'a, S: Session> {
    guard: &'a mut Guard<S>,
    dispatched: bool,
}

impl<'a, S: Session> Ownership<'a, S> {
    /// Starts tracking, with no write sent yet.
    pub fn new(guard: &'a mut Guard<S>) -> Ownership<'a, S> {
        Ownership {
            guard,
            dispatched: false,
        }
    }

    /// Verifies that the guard is held and, only if so, records that a write is being sent.
    ///
    /// # Errors
    /// Returns [`GuardError::Ownership`] if the check fails. The caller must not write.
    pub async fn before_operation<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        self.guard.require_ownership(host).await?;
        self.dispatched = true;
        Ok(())
    }

    /// Verifies that the guard is still held after the last write.
    ///
    /// # Errors
    /// Returns [`GuardError::Ownership`] if the last writes may not have been protected by the
    /// guard.
    pub async fn after_final_operation<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        self.guard.require_ownership(host).await
    }

    /// Returns whether any write was sent.
    pub fn dispatched(&self) -> bool {
        self.dispatched
    }
}

/// The state of one call of `apply` or `sync` while it is in progress, including the report so far.
struct GuardedRun<'a, H: Host> {
    host: &'a H,
    options: GuardOptions,
    dispatched: bool,
    report: Report,
}

type RunFailure = (RunPhase, RunError);

impl<'a, H: Host> GuardedRun<'a, H> {
    fn new(host: &'a H, options: &GuardOptions) -> GuardedRun<'a, H> {
        GuardedRun {
            host,
            options: options.clone(),
            dispatched: false,
            report: Report {
                outcome: Outcome::Failed,
                execution: Execution::Failed,
                reconciliation_required: false,
                completed: Vec::new(),
                skipped: Vec::new(),
                uncertain: None,
                stopped: None,
            },
        }
    }

    fn wrap_error<E: std::error::Error + 'static>(&self, error: &E) -> RunError {
        RunError::Other(Cause::from_error_chain(error, &self.options.secrets))
    }

    async fn reserve(&self, journal: &mut impl Journal) -> Result<(), RunFailure> {
        match journal.reserve().await {
            Ok(true) => Ok(()),
            Ok(false) => Err((RunPhase::Reserve, RunError::Reserved)),
            Err(error) => Err((RunPhase::Reserve, self.wrap_error(&error))),
        }
    }

    async fn acquire(&self, id: &str) -> Result<Guard<H::Session>, RunFailure> {
        let acquired = Guard::acquire(self.host, id, self.options.clone()).await;
        acquired.map_err(|error| (RunPhase::Acquire, error.into()))
    }

    async fn schema(&self, destination: &mut impl Destination) -> Result<Arc<str>, RunFailure> {
        let schema = destination.schema().await;
        schema.map_err(|error| (RunPhase::Schema, self.wrap_error(&error)))
    }

    /// Writes the operations of `plan` to `destination`, skipping deletes and stopping at the first
    /// error. Checks that the guard's lock is still held before each write and after the last.
    async fn write_all(
        &mut self,
        guard: &mut Guard<H::Session>,
        plan: &Plan,
        destination: &mut impl Destination,
    ) -> Result<(), RunFailure> {
        let host = self.host;
        let phase = RunPhase::Apply;
        let mut ownership = Ownership::new(guard);
        let mut operations = plan.operations.iter();
        let mut failed = None;
        for operation in operations.by_ref() {
            if operation.kind == OperationKind::Delete {
                self.report.skipped.push(Arc::clone(&operation.name));
                continue;
            }
            if let Err(error) = ownership.before_operation(host).await {
                self.report.skipped.push(Arc::clone(&operation.name));
                failed = Some(error.into());
                break;
            }
            self.dispatched = true;
            host.emit("dispatched", &[Value::from(&*operation.name)]);
            self.report.uncertain = Some(Arc::clone(&operation.name));
            match destination.write(operation).await {
                Ok(()) => {
                    self.report.uncertain = None;
                    self.report.completed.push(Arc::clone(&operation.name));
                }
                Err(error) => {
                    failed = Some(self.wrap_error(&error));
                    break;
                }
            }
        }
        let rest = operations.map(|operation| Arc::clone(&operation.name));
        self.report.skipped.extend(rest);
        match failed {
            Some(refusal) => Err((phase, refusal)),
            None => ownership
                .after_final_operation(host)
                .await
                .map_err(|error| (phase, error.into())),
        }
    }

    /// Releases the guard after success, or closes its connection after a failure.
    async fn release_guard(
        &self,
        mut guard: Guard<H::Session>,
        result: Result<(), RunFailure>,
    ) -> Result<(), RunFailure> {
        match result {
            Ok(()) => guard
                .release(self.host)
                .await
                .map_err(|error| (RunPhase::Release, error.into())),
            Err(stopped) => {
                guard.retire().await;
                Err(stopped)
            }
        }
    }

    /// Builds the final report and stores it in the journal.
    async fn finish(
        mut self,
        result: Result<(), RunFailure>,
        journal: &mut impl Journal,
    ) -> Report {
        let mut stopped = result.err();
        let checks = matches!(stopped, Some((RunPhase::Checks | RunPhase::Reserve, _)));
        self.set_outcome(stopped.is_none());
        self.report.stopped = stopped.clone();
        // A run that was not permitted, or could not reserve its write, has not started and has no
        // report to store.
        if !checks && let Err(error) = journal.checkpoint(&self.report).await {
            stopped.get_or_insert((RunPhase::Record, self.wrap_error(&error)));
        }
        if stopped.is_none()
            && let Err(error) = journal.succeed().await
        {
            stopped = Some((RunPhase::Record, self.wrap_error(&error)));
        }
        self.set_outcome(stopped.is_none());
        self.report.stopped = stopped;
        self.report
    }

    fn set_outcome(&mut self, success: bool) {
        let report = &mut self.report;
        (report.outcome, report.execution) = match (success, self.dispatched) {
            (true, _) => (Outcome::Succeeded, Execution::Completed),
            (false, true) => (Outcome::Ambiguous, Execution::Interrupted),
            (false, false) => (Outcome::Failed, Execution::Failed),
        };
        report.reconciliation_required = report.outcome == Outcome::Ambiguous;
    }
}

/// Checks that the caller's confirmation permits writing the configuration with this id.
fn check_binding(confirmation: &Confirmation, configuration: &str) -> Result<(), RunFailure> {
    if confirmation.binding.as_deref() == Some(configuration) {
        Ok(())
    } else {
        Err((RunPhase::Checks, RunError::Binding))
    }
}

/// Writes a plan that has been reviewed to `destination`, while holding the write guard (an
/// advisory lock) for the plan's configuration.
///
/// It checks that `confirmation` names this plan, reserves the run in `journal` and acquires the
/// guard. It then checks that the destination's schema still matches the plan, and writes the
/// operations. It verifies that the lock is held before each write and after the last. Finally it
/// releases the guard and records the result in `journal`.
///
/// No connection is opened if the plan is not the confirmed one.
pub async fn apply<H: Host>(
    host: &H,
    plan: &Plan,
    confirmation: &Confirmation,
    options: &GuardOptions,
    destination: &mut impl Destination,
    journal: &mut impl Journal,
) -> Report {
    let mut run = GuardedRun::new(host, options);
    let result = async {
        check_binding(confirmation, &plan.configuration)?;
        if confirmation.checksum.as_deref() != Some(&*plan.checksum()) {
            return Err((RunPhase::Checks, RunError::Checksum));
        }
        run.reserve(journal).await?;
        let early = if mutated!(run.options.mutation, Mutation::SchemaBeforeGuard) {
            Some(run.schema(destination).await?)
        } else {
            None
        };
        let mut guard = run.acquire(&plan.configuration).await?;
        let result = async {
            let schema = match early {
                Some(schema) => schema,
                None => run.schema(destination).await?,
            };
            if schema != plan.schema {
                return Err((RunPhase::Schema, RunError::Schema));
            }
            run.write_all(&mut guard, plan, destination).await
        }
        .await;
        run.release_guard(guard, result).await
    }
    .await;
    run.finish(result, journal).await
}

/// Creates a plan and writes it to `destination` without a review, while holding the write guard
/// (an advisory lock) for `configuration`. `confirmation` must allow writing an unreviewed plan.
///
/// It reserves the run in `journal`, acquires the guard and reads the destination's schema.
/// `workspace` then creates the plan, publishes it, and returns the checksum of the published copy,
/// which must match. The operations are written as in [`apply`]. Finally it releases the guard and
/// records the result in `journal`.
pub async fn sync<H: Host>(
    host: &H,
    configuration: &str,
    confirmation: &Confirmation,
    options: &GuardOptions,
    workspace: &mut impl Workspace,
    destination: &mut impl Destination,
    journal: &mut impl Journal,
) -> Report {
    let mut run = GuardedRun::new(host, options);
    let result = async {
        check_binding(confirmation, configuration)?;
        if !confirmation.write {
            return Err((RunPhase::Checks, RunError::Unconfirmed));
        }
        run.reserve(journal).await?;
        let mut guard = run.acquire(configuration).await?;
        let result = async {
            let schema = run.schema(destination).await?;
            let plan = workspace.plan(&schema).await;
            let plan = plan.map_err(|error| (RunPhase::Plan, run.wrap_error(&error)))?;
            if &*plan.configuration != configuration {
                return Err((RunPhase::Plan, RunError::Binding));
            }
            let published = workspace.publish(&plan).await;
            published.map_err(|error| (RunPhase::Publish, run.wrap_error(&error)))?;
            let verified = workspace.verify(&plan).await;
            let checksum = verified.map_err(|error| (RunPhase::Verify, run.wrap_error(&error)))?;
            if checksum != plan.checksum() {
                return Err((RunPhase::Verify, RunError::Checksum));
            }
            run.write_all(&mut guard, &plan, destination).await
        }
        .await;
        run.release_guard(guard, result).await
    }
    .await;
    run.finish(result, journal).await
}
