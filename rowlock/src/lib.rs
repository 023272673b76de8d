#![doc = include_str!("../../README.md")]

mod database;
pub mod run;
mod verify;

#[cfg(feature = "sqlite")]
pub use database::sqlite;
#[cfg(feature = "mysql")]
pub use database::{mariadb, mysql};
#[cfg(feature = "postgres")]
pub use database::{pooled_postgres, postgres};
pub use rowlock_engine::database::{Answer, Engine};
pub use rowlock_explorer::runtime::{SimHost, SimSession};
pub use rowlock_explorer::{
    Control, ExploreError, Explorer, Failure, Inspect, Monitor, ProcessSpec, Progress, Random,
    Reductions, Remark, Seen, Strategy, Watch, What, Worker,
};
pub use rowlock_model::schedule::{Choice, Event, Granularity, ProcessId, Schedule, SessionId};
pub use rowlock_model::verdict::{
    Bounds, Counts, Exploration, Limits, Unsupported, Verdict, Violation,
};
pub use rowlock_model::{
    Batch, Column, DbError, Dialect, Elapsed, ErrorClass, Guarantee, Host, Isolation, Notice,
    Outcome, Reply, Row, Session, Task, TransactionStatus, Value,
};
pub use verify::Verify;

/// Production code for job queues, advisory-lock guards and transaction retries.
///
/// A service that needs no model checker at run time can depend on `rowlock-claims` directly.
pub mod claims {
    pub use rowlock_claims::claim::{
        Advisory, AdvisoryDelivery, AdvisoryOptions, ClaimError, Clock, DeclarationError, Doing,
        FifoGuard, Form, Handler, InstantType, Job, KeyHold, KeyTable, Lease, LeaseDelivery,
        LeaseLength, LeaseOptions, Next, Pool, Pooled, Round, RowLock, RowLockBatch,
        RowLockOptions, Settlement, Table, Token, TokenRule, Transaction, Version, advisory_round,
        check_server, lease_round, row_lock_round,
    };
    pub use rowlock_claims::{guard, retry};
}

/// Sessions on real servers, for production code and for replaying counterexamples.
#[cfg(feature = "live")]
pub mod live {
    pub use rowlock_real::{
        Connector, Journal, MySqlTarget, PostgresTarget, RealHost, RealSession, RealStage,
        RealTask, SqliteTarget, Target, TargetError, UrlError,
    };
}

/// Renders results as terminal text or JSON lines.
pub mod report {
    pub use rowlock_reports::{
        Case, CaseResult, Columns, Diagnostic, Lanes, Manner, Palette, Tally, json, terminal,
    };
}

/// The workspace's own crates, for the command-line tool, tests and benchmarks. Not a stable API.
#[doc(hidden)]
pub mod internals {
    pub use rowlock_claims as claims;
    pub use rowlock_engine as engine;
    pub use rowlock_explorer as explorer;
    pub use rowlock_model as model;
    #[cfg(feature = "mysql")]
    pub use rowlock_mysql as mysql;
    #[cfg(feature = "postgres")]
    pub use rowlock_postgres as postgres;
    #[cfg(feature = "live")]
    pub use rowlock_real as real;
    pub use rowlock_reports as reports;
    pub use rowlock_scenarios as scenarios;
    pub use rowlock_sim as sim;
    #[cfg(feature = "sqlite")]
    pub use rowlock_sqlite as sqlite;
}
