//! Drops the futures of the module `guard`, and keeps using the guard or the host.

use std::sync::Arc;

use rowlock_claims::guard::{
    Confirmation, Destination, Guard, GuardError, GuardOptions, GuardedWork, Journal, Operation,
    OperationKind, Outcome, Ownership, Plan, Report, Workspace, apply, guarded, sync,
};
use rowlock_embedded::{DbError, Dialect, Host, Session, SimHost, SimSession};

use super::{Cancellation, assert_safe, database, leave_open, wait_until_quiet};

const CONFIGURATION: &str = "alpha";

/// The future that a test drops.
#[derive(Clone, Copy, Debug)]
enum Call {
    Acquire,
    AcquireOn,
    RequireOwnership,
    BeforeOperation,
    AfterFinalOperation,
    Release,
    Retire,
    Guarded,
    Apply,
    Sync,
}

/// Work that only checks its guard.
struct Check<'a>(&'a SimHost);

impl GuardedWork<SimSession> for Check<'_> {
    type Output = ();
    type Error = GuardError;

    async fn run(&mut self, guard: &mut Guard<SimSession>) -> Result<(), GuardError> {
        guard.require_ownership(self.0).await
    }
}

/// A destination, a workspace or a journal, each of whose calls is one statement.
struct Store(SimSession);

impl Store {
    async fn log(&mut self, call: &str) -> Result<(), DbError> {
        let insert = "INSERT INTO log VALUES ($1)";
        self.0.execute(insert, &[call.into()]).await.map(drop)
    }
}

impl Destination for Store {
    type Error = DbError;

    async fn schema(&mut self) -> Result<Arc<str>, DbError> {
        self.log("schema").await.map(|()| plan().schema)
    }

    async fn write(&mut self, _: &Operation) -> Result<(), DbError> {
        self.log("write").await
    }
}

impl Workspace for Store {
    type Error = DbError;

    async fn plan(&mut self, _: &str) -> Result<Plan, DbError> {
        self.log("plan").await.map(|()| plan())
    }

    async fn publish(&mut self, _: &Plan) -> Result<(), DbError> {
        self.log("publish").await
    }

    async fn verify(&mut self, plan: &Plan) -> Result<String, DbError> {
        self.log("verify").await.map(|()| plan.checksum())
    }
}

impl Journal for Store {
    type Error = DbError;

    async fn reserve(&mut self) -> Result<bool, DbError> {
        self.log("reserve").await.map(|()| true)
    }

    async fn checkpoint(&mut self, _: &Report) -> Result<(), DbError> {
        self.log("checkpoint").await
    }

    async fn succeed(&mut self) -> Result<(), DbError> {
        self.log("succeed").await
    }
}

fn plan() -> Plan {
    let operation = |name: &str| Operation {
        name: name.into(),
        kind: OperationKind::Create,
        content: "".into(),
    };
    Plan {
        configuration: CONFIGURATION.into(),
        schema: "v1".into(),
        operations: vec![operation("first"), operation("second")],
    }
}

async fn acquire(host: &SimHost) -> Result<Guard<SimSession>, GuardError> {
    Guard::acquire(host, CONFIGURATION, GuardOptions::default()).await
}

async fn drop_run(host: &SimHost, cancellation: &Cancellation, is_reviewed: bool) {
    let plan = plan();
    let confirmation = Confirmation {
        binding: Some(CONFIGURATION.into()),
        checksum: Some(plan.checksum().into()),
        write: true,
    };
    let options = GuardOptions::default();
    let mut workspace = Store(host.connect().await.unwrap());
    let mut destination = Store(host.connect().await.unwrap());
    let mut journal = Store(host.connect().await.unwrap());
    let run = async {
        let destination = &mut destination;
        let journal = &mut journal;
        if is_reviewed {
            return apply(host, &plan, &confirmation, &options, destination, journal).await;
        }
        let workspace = &mut workspace;
        sync(
            host,
            CONFIGURATION,
            &confirmation,
            &options,
            workspace,
            destination,
            journal,
        )
        .await
    };
    if let Some(report) = cancellation.run(run).await {
        assert_eq!(report.outcome, Outcome::Succeeded);
    }
    leave_open([workspace, destination, journal]);
}

/// Makes the call, and returns the guard if the caller has one afterward.
async fn call_and_drop(
    host: &SimHost,
    cancellation: &Cancellation,
    call: Call,
) -> Option<Guard<SimSession>> {
    let options = GuardOptions::default();
    let mut guard = match call {
        Call::Acquire => return cancellation.run(acquire(host)).await.map(Result::unwrap),
        Call::AcquireOn => {
            let session = host.connect().await.unwrap();
            let acquired = Guard::acquire_on(host, session, CONFIGURATION, options);
            return cancellation.run(acquired).await.map(Result::unwrap);
        }
        Call::Guarded => {
            let mut work = Check(host);
            let run = guarded(host, CONFIGURATION, options, &mut work);
            cancellation.run(run).await.transpose().unwrap();
            return None;
        }
        Call::Apply | Call::Sync => {
            drop_run(host, cancellation, matches!(call, Call::Apply)).await;
            return None;
        }
        _ => acquire(host).await.unwrap(),
    };
    let method = async {
        match call {
            Call::BeforeOperation => Ownership::new(&mut guard).before_operation(host).await,
            Call::AfterFinalOperation => {
                Ownership::new(&mut guard).after_final_operation(host).await
            }
            Call::Release => guard.release(host).await,
            Call::Retire => {
                // Closing waits only for statements in flight, so `retire` alone would never wait.
                guard.require_ownership(host).await?;
                guard.retire().await;
                Ok(())
            }
            _ => guard.require_ownership(host).await,
        }
    };
    cancellation.run(method).await.transpose().unwrap();
    Some(guard)
}

async fn drop_and_go_on(host: SimHost, cancellation: Cancellation, call: Call) {
    if let Some(mut guard) = call_and_drop(&host, &cancellation, call).await {
        // A guard must either still have its lock, or have freed it for the next writer.
        if guard.require_ownership(&host).await.is_ok() {
            let rival = acquire(&host).await;
            assert!(matches!(rival, Err(GuardError::Contention(_))), "{rival:?}");
            guard.release(&host).await.unwrap();
        }
        leave_open(guard);
    }
    wait_until_quiet(&host).await;
    if cancellation.goes_on {
        let mut next = acquire(&host).await.unwrap();
        next.release(&host).await.unwrap();
    }
}

#[test]
fn a_dropped_future_of_the_guard_frees_the_lock() {
    let explorer = || {
        database(Dialect::Postgres)
            .setup("CREATE TABLE log (call text)")
            .never(
                "only a complete run succeeds",
                "SELECT 1 FROM log WHERE call = 'succeed'
                 AND (SELECT count(*) FROM log WHERE call IN ('write', 'checkpoint')) <> 3",
            )
    };
    for call in [
        Call::Acquire,
        Call::AcquireOn,
        Call::RequireOwnership,
        Call::BeforeOperation,
        Call::AfterFinalOperation,
        Call::Release,
        Call::Retire,
        Call::Guarded,
        Call::Apply,
        Call::Sync,
    ] {
        let main = move |host, cancellation| drop_and_go_on(host, cancellation, call);
        assert_safe(&format!("{call:?}"), explorer, main);
    }
}
