//! The `write-path` actor, which runs read-modify-write transactions at isolation levels below
//! SERIALIZABLE. See [`rowlock_lnd`].
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `does` | | comma-separated operations; each runs as a separate task, and the tasks share memory |
//! | `attempts` | 10 | maximum number of attempts per transaction |
//! | `peer`, `channel` | `"p"`, 1 | arguments of `open channel` and `close channel` |
//! | `touch` | `"count"` | or `"none"`, `"lock"`, `"same bytes"` |
//! | `mutex` | `"never"` | for `add edge` and `prune nodes` also `"always"`; for the tower also `"before connection"`, `"inside transaction"` |
//! | `key`, `if_not_exists`, `creation` | `"k"`, `false`, `"upsert"` | arguments of `create bucket`; `creation` may also be `"bare"` |
//! | `session`, `seq`, `height` | 1, 1, 7 | arguments of `commit update`, `acknowledge`, `ask` and `close tower channel` |
//! | `cache` | `"publish after commit"` | or `"keep"`, `"evict each attempt"` |
//! | `asks_after` | | how long the process sleeps before `ask` |
//! | `except` | | invariants that are not checked |
//!
//! Edge 1 connects nodes 2 and 3, and node 1 is never pruned. The actor needs one session per pool
//! connection. There is no backoff between attempts, because the explorer decides which process
//! runs first.

use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::claim::Pool;
use rowlock_claims::retry::{RetryPolicy, TransactionError};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_lnd::bucket::{BucketError, CreateBucket, InsertMode};
use rowlock_lnd::cache::CacheRule;
use rowlock_lnd::graph::{Edge, Graph};
use rowlock_lnd::link_node::{CloseChannel, OpenChannel};
use rowlock_lnd::tower::{Ack, MutexOrder, Tower, TowerOptions};
use rowlock_lnd::{Store, Touch};
use rowlock_model::{Host, Task as _, Value};

use super::ActorError;
use super::params::{Params, invalid_param};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    OpenChannel,
    CloseChannel,
    AddEdge,
    PruneNodes,
    CreateBucket,
    CommitUpdate,
    Acknowledge,
    Ask,
    CloseTowerChannel,
}

const OPERATIONS: [(&str, Operation); 9] = [
    ("open channel", Operation::OpenChannel),
    ("close channel", Operation::CloseChannel),
    ("add edge", Operation::AddEdge),
    ("prune nodes", Operation::PruneNodes),
    ("create bucket", Operation::CreateBucket),
    ("commit update", Operation::CommitUpdate),
    ("acknowledge", Operation::Acknowledge),
    ("ask", Operation::Ask),
    ("close tower channel", Operation::CloseTowerChannel),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MutexMode {
    Never,
    Always,
    BeforeConnection,
    InsideTransaction,
}

/// The parsed parameters of the actor.
#[derive(Clone)]
struct Config {
    operations: Arc<[Operation]>,
    attempts: u32,
    peer: Arc<str>,
    channel: i64,
    touch: Touch,
    mutex: MutexMode,
    bucket: CreateBucket,
    ack: Ack,
    cache: CacheRule,
    asks_after: Option<Duration>,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let words: Vec<&str> = OPERATIONS.iter().map(|(word, _)| *word).collect();
    let expected = format!("one or more of: {}", words.join(", "));
    let does = params.text("does")?.unwrap_or_default();
    let operation = |word: &str| OPERATIONS.iter().find(|(name, _)| *name == word.trim());
    let operations = does
        .split(',')
        .map(|word| operation(word).map(|(_, operation)| *operation));
    let operations: Option<Arc<[Operation]>> = operations.collect();
    let operations = operations.ok_or_else(|| invalid_param("does", &expected))?;
    let touches = [
        ("none", Touch::None),
        ("lock", Touch::Lock),
        ("same bytes", Touch::Rewrite),
        ("count", Touch::Increment),
    ];
    let orders = [
        ("never", MutexMode::Never),
        ("always", MutexMode::Always),
        ("before connection", MutexMode::BeforeConnection),
        ("inside transaction", MutexMode::InsideTransaction),
    ];
    let rules = [
        ("keep", CacheRule::Keep),
        ("evict each attempt", CacheRule::EvictEachAttempt),
        ("publish after commit", CacheRule::PublishAfterCommit),
    ];
    let creations = [("bare", InsertMode::Plain), ("upsert", InsertMode::Upsert)];
    let channel = params.number("channel", 1)?.into();
    let seq = params.number("seq", 1)?.into();
    let config = Config {
        operations,
        attempts: params.number("attempts", 10)?,
        peer: params.text("peer")?.unwrap_or("p").into(),
        channel,
        touch: params.keyword("touch", &touches)?.unwrap_or_default(),
        mutex: params
            .keyword("mutex", &orders)?
            .unwrap_or(MutexMode::Never),
        bucket: CreateBucket {
            parent: None,
            key: params.text("key")?.unwrap_or("k").into(),
            if_not_exists: params.flag("if_not_exists", false)?,
            creation: params.keyword("creation", &creations)?.unwrap_or_default(),
        },
        ack: Ack {
            session: params.number("session", 1)?.into(),
            seq,
            last_applied: seq,
            channel,
            height: params.number("height", 7)?.into(),
        },
        cache: params.keyword("cache", &rules)?.unwrap_or_default(),
        asks_after: params.duration("asks_after")?,
    };
    Ok(ProcessSpec::new(label, move |worker| {
        run(worker, config.clone())
    }))
}

/// State shared by the tasks of one process.
struct Shared<H: Host> {
    store: Store<H>,
    graph: Graph,
    tower: Tower,
}

async fn run(worker: Worker, config: Config) {
    let host = worker.host.clone();
    let policy = RetryPolicy {
        attempts: config.attempts,
        initial_backoff: Duration::ZERO,
        max_backoff: Duration::ZERO,
        ..RetryPolicy::default()
    };
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    let shared = Arc::new(Shared {
        store: Store::new(pool, policy, None),
        graph: Graph::new(1, config.mutex != MutexMode::Never),
        tower: Tower::new(TowerOptions {
            touch: config.touch,
            cache: config.cache,
            mutex: match config.mutex {
                MutexMode::Never | MutexMode::Always => MutexOrder::Never,
                MutexMode::BeforeConnection => MutexOrder::BeforeConnection,
                MutexMode::InsideTransaction => MutexOrder::InsideTransaction,
            },
        }),
    });
    if let [operation] = config.operations[..] {
        return run_operation(operation, &shared, &config).await;
    }
    let operations: Vec<Operation> = config.operations.to_vec();
    let tasks: Vec<_> = operations
        .into_iter()
        .map(|operation| {
            let shared = Arc::clone(&shared);
            let config = config.clone();
            host.spawn(async move { run_operation(operation, &shared, &config).await })
        })
        .collect();
    for task in tasks {
        task.join().await;
    }
}

/// Runs one operation and emits its outcome as an event.
async fn run_operation<H: Host>(operation: Operation, shared: &Shared<H>, config: &Config) {
    let store = &shared.store;
    let ack = config.ack;
    let entry: [Value; 3] = [ack.channel, ack.session, ack.height].map(Value::Int);
    let host = store.host();
    match operation {
        Operation::OpenChannel => {
            let mut work = OpenChannel {
                channel: config.channel,
                peer: Arc::clone(&config.peer),
                touch: config.touch,
            };
            emit_failure(host, &store.run(&mut work).await);
        }
        Operation::CloseChannel => {
            let mut work = CloseChannel {
                channel: config.channel,
                peer: Arc::clone(&config.peer),
            };
            emit_failure(host, &store.run(&mut work).await);
        }
        Operation::AddEdge => {
            let edge = Edge { id: 1, a: 2, b: 3 };
            emit_failure(host, &shared.graph.add_edge(store, edge).await);
        }
        Operation::PruneNodes => emit_failure(host, &shared.graph.prune_nodes(store).await),
        Operation::CreateBucket => {
            let result = store.run(&mut config.bucket.clone()).await;
            emit_failure(host, &result);
            let key = Value::Text(Arc::clone(&config.bucket.key));
            match result {
                Ok(bucket) if bucket.is_new => host.emit("created", &[key]),
                Err(TransactionError::Application(BucketError::Exists)) | Ok(_) => {
                    host.emit("found", &[key]);
                }
                Err(_) => {}
            }
        }
        Operation::CommitUpdate => {
            let result = shared.tower.commit_update(store, ack.session, ack.seq);
            emit_failure(host, &result.await);
        }
        Operation::Acknowledge => {
            let result = shared.tower.ack_update(store, ack).await;
            emit_failure(host, &result);
            if result.is_ok() {
                host.emit("acknowledged", &entry);
            }
        }
        Operation::Ask => {
            if let Some(time) = config.asks_after {
                host.sleep(time).await;
            }
            let key = (ack.channel, ack.session);
            let result = shared.tower.is_acked(store, key, ack.height).await;
            emit_failure(host, &result);
            if matches!(result, Ok(true)) {
                host.emit("told", &entry);
            }
        }
        Operation::CloseTowerChannel => {
            let closed = shared.tower.mark_channel_closed(store, ack.channel, 100);
            emit_failure(host, &closed.await);
        }
    }
}

/// Emits a `failed` event with the error code if a database error reached the caller.
fn emit_failure<H: Host, T, R>(host: &H, result: &Result<T, TransactionError<R>>) {
    if let Err(TransactionError::Database(error)) = result {
        host.emit("failed", &[Value::text(&*error.code)]);
    }
}
