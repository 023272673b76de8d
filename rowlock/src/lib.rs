#![doc = include_str!("../../README.md")]

#[cfg(feature = "postgres")]
mod client;
mod database;
mod plans;
pub mod run;
mod verify;

#[cfg(feature = "postgres")]
pub use client::Clients;
#[cfg(feature = "sqlite")]
pub use database::sqlite;
#[cfg(feature = "mysql")]
pub use database::{mariadb, mariadb_version, mysql};
#[cfg(feature = "postgres")]
pub use database::{pooled_postgres, postgres, postgres_version};
pub use rowlock_engine::database::{BoxedEngine, Engine, Response};
pub use rowlock_explorer::runtime::{SimHost, SimSession, SimTask};
pub use rowlock_explorer::{
    CommittedState, Control, DetailedExploration, ExploreError, Explorer, Failure, FnMonitor,
    Monitor, MonitorResult, Observation, ObservationKind, OnProgress, ProcessResult, ProcessSpec,
    Progress, Random, Reductions, ReplayResult, StepResult, Strategy, Worker,
};
pub use rowlock_model::plan::{PlanChoice, PlanCoverage, PlanForcing, PlanMode, UnexploredPlan};
pub use rowlock_model::schedule::{
    Choice, Event, Granularity, ProcessId, Run, Schedule, SessionId,
};
pub use rowlock_model::scope::Scope;
pub use rowlock_model::verdict::{
    Bounds, Counts, Exploration, Interleavings, Limits, Unsupported, Verdict, Violation,
};
pub use rowlock_model::version::{
    DatabaseName, DefaultVersions, MariaDbVersion, PostgresVersion, ServerVersion, VersionError,
};
pub use rowlock_model::{
    BatchResult, Column, DbError, Dialect, Elapsed, ErrorClass, Guarantee, Host, Isolation, Notice,
    Outcome, QueryResult, Row, Session, Task, TransactionStatus, Value,
};
pub use verify::Verify;

/// The types of the simulated servers, for options that `postgres()` and the other constructors
/// do not offer. For example, `MySql::new(Flavor::MARIADB_11_8.with_snapshot_isolation(false))`.
pub mod servers {
    pub use rowlock_engine::pooler::Pooler;
    #[cfg(feature = "mysql")]
    pub use rowlock_mysql::{MySql, flavor::Flavor};
    #[cfg(feature = "postgres")]
    pub use rowlock_postgres::Postgres;
    #[cfg(feature = "sqlite")]
    pub use rowlock_sqlite::Sqlite;
}

/// Production code for job queues, advisory-lock guards and transaction retries.
///
/// A service that needs no model checker at run time can depend on `rowlock-claims` directly.
pub mod claims {
    pub use rowlock_claims::claim::{
        Advisory, AdvisoryDelivery, AdvisoryOptions, ClaimError, ClaimIsolation, ClaimStrategy,
        Clock, DeclarationError, FifoGuard, Handler, Job, KeyGuard, KeyTable, Lease, LeaseDelivery,
        LeaseDuration, LeaseOptions, Phase, Pool, Pooled, Recovery, RoundStats, RowLock,
        RowLockBatch, RowLockOptions, Settlement, Table, TimestampType, Token, TokenRule, Version,
        advisory_round, check_server, lease_round, row_lock_round,
    };
    pub use rowlock_claims::{guard, retry};
}

/// Sessions on real servers, for production code and for replaying counterexamples.
#[cfg(feature = "live")]
pub mod live {
    pub use rowlock_real::{
        Connector, Journal, LiveHarness, LiveHost, LiveSession, LiveTask, MySqlTarget,
        PostgresTarget, SqliteTarget, Target, TargetError, UrlError,
    };
}

/// Renders results as terminal text or JSON lines.
pub mod report {
    pub use rowlock_reports::{
        Case, CaseResult, Columns, Diagnostic, Palette, RenderOptions, Tally, Timeline, json,
        terminal,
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
    #[cfg(feature = "postgres")]
    pub use rowlock_program as program;
    #[cfg(feature = "live")]
    pub use rowlock_real as real;
    pub use rowlock_reports as reports;
    pub use rowlock_scenarios as scenarios;
    pub use rowlock_sim as sim;
    #[cfg(feature = "sqlite")]
    pub use rowlock_sqlite as sqlite;
    #[cfg(feature = "postgres")]
    pub use rowlock_wire as wire;
}
