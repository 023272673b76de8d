//! The JSON Schema of scenario files, for completion and validation in editors.
//!
//! The types in this module describe a file as it is written, and their doc comments are the texts
//! that an editor shows and that `docs/reference/keys.md` lists. The parser reads a file key by key instead, so that it can report every
//! error with its position. `tests/json_schema.rs` fails if the two disagree about a key, its type
//! or its range.
//!
//! The schema omits the keys `fork` and `setup_fork`. Only the pytest fixture writes them, to have a
//! Python function called in a fork of the test's process.

#![allow(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;

use rowlock_model::{DatabaseName, Dialect, ErrorClass, Guarantee, Isolation, ServerVersion};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

/// Returns the JSON Schema (draft 7) of scenario files, as indented JSON.
pub fn json_schema() -> String {
    let generator = SchemaSettings::draft07().into_generator();
    let mut schema = generator.into_root_schema_for::<Scenario>().to_value();
    adapt_to_toml(&mut schema);
    schema.sort_all_objects();
    format!("{schema:#}\n")
}

/// Removes the `null` that an `Option` allows, which TOML does not have, and unwraps descriptions.
fn adapt_to_toml(schema: &mut Value) {
    match schema {
        Value::Array(items) => {
            items.retain(|item| !item.is_null() && *item != "null" && item["type"] != "null");
            items.iter_mut().for_each(adapt_to_toml);
        }
        Value::Object(keywords) => {
            keywords.values_mut().for_each(adapt_to_toml);
            keywords.remove("format");
            if let Some(Value::String(text)) = keywords.get_mut("description") {
                *text = text.replace('\n', " ");
            }
            if let Some(types) = keywords.get_mut("type")
                && let Some([only]) = types.as_array().map(Vec::as_slice)
            {
                *types = only.clone();
            }
        }
        _ => {}
    }
}

/// A setup script, processes that run SQL concurrently, and the properties that must hold.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields, title = "Rowlock scenario")]
struct Scenario {
    /// A one-line summary.
    title: String,
    /// An explanation of the bug and its fix.
    description: Option<String>,
    /// Where the scenario comes from, such as links to bug reports.
    source: Option<Vec<String>>,
    /// Modified copies of the scenario, such as the fix.
    variant: Option<Vec<Variant>>,
    #[schemars(flatten)]
    keys: CaseKeys,
}

/// A modified copy of the scenario. It inherits the keys that it omits, except for `pinned`,
/// `expect` and `unconfirmable`.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Variant {
    /// The name, unique in the file.
    name: String,
    /// A description of the variant.
    description: Option<String>,
    /// Steps of the inherited processes to change, insert or remove.
    step: Option<Vec<StepOverride>>,
    #[schemars(flatten)]
    keys: CaseKeys,
}

#[derive(JsonSchema)]
struct CaseKeys {
    /// The databases to check, each with an optional version. The file or each of its variants must
    /// have this key.
    databases: Option<Vec<Database>>,
    /// The isolation levels to check, or a table of them by database. The default is the server's.
    isolation: Option<Levels>,
    /// SQL files or migrations directories, relative to this file, that run before `setup`.
    setup_file: Option<Scripts>,
    /// The SQL that creates the initial state, as text or as the path of a file or a migrations
    /// directory. Text is sent as one multi-statement query.
    setup: Option<Scripts>,
    /// A program, with its arguments, that runs before `setup_file` and `setup`. Like a `command`,
    /// it needs `--allow-programs`.
    setup_command: Option<Vec<String>>,
    /// In place of `setup_command`, `setup_file` and `setup`: programs, files and scripts in any order.
    setup_step: Option<Vec<SetupStep>>,
    /// SQL that adds one job, for workers that never exit. `{n}` stands for the number of the job.
    /// Rowlock then keeps the workers running, and gives them many jobs in random orders of
    /// statements.
    enqueue: Option<Sql>,
    /// Instead of `enqueue`: a program, with its arguments, that adds jobs. It must keep running,
    /// and add one job for each line of its standard input, which is the number of that job. If an
    /// argument contains `{n}`, the program instead runs once for each job, with the number in that
    /// place. Like a `command`, it needs `--allow-programs`.
    enqueue_command: Option<Vec<String>>,
    /// The event that a worker reports when it has handled a job, such as `"job {n} handled"`.
    /// Rowlock then checks that no job is lost and that only a fault repeats one, by default under
    /// every kind of fault.
    handled: Option<String>,
    /// The amount of work that a check of programs may do, in steps, or `"unlimited"`. A step is
    /// one reply or timer that a program gets. The default is 20,000, or 30,000 with `handled` or if a simulator
    /// injects all kinds of faults. Runs with timers on time may take 40 times as many further steps.
    /// `--budget` overrides it.
    budget: Option<Budget>,
    /// Whether the search of all orders gets the budget before any random runs do. Set it if only
    /// the verdict `holds` is acceptable. The default is `false`.
    search_first: Option<bool>,
    /// The seed for the random decisions in a check of workers that never exit. `--seed` overrides
    /// it.
    #[schemars(range(max = i64::MAX))]
    seed: Option<u64>,
    /// How many faults, such as crashes, Rowlock may cause in one run, and other limits on the runs
    /// that it tries.
    bounds: Option<Bounds>,
    /// When other sessions can run during a statement. With `"row"`, the default, they can run
    /// partway through it, for example between two rows that it locks. With `"statement"`, they can
    /// run only while it waits for a lock, which is faster but misses some races.
    granularity: Option<Granularity>,
    /// Puts a simulated connection pooler, like PgBouncer in transaction mode, in front of
    /// PostgreSQL. The processes share this number of server connections. The default, 0, means no
    /// pooler. A process behind a pooler can have neither `connect` nor its own `isolation`.
    #[schemars(range(min = 0, max = 8))]
    pooler: Option<u32>,
    /// Whether `UPDATE` counts matched instead of changed rows on MySQL and MariaDB, as many
    /// drivers request. The default is `false`.
    found_rows: Option<bool>,
    /// Whether the scenario may pass even if its processes never wait for or conflict with each
    /// other. By default, it then has the verdict `vacuous`, because it has probably tested
    /// nothing.
    allow_no_contention: Option<bool>,
    /// Built-in checks to apply, such as `"no deadlock"`. They need no query or condition of yours.
    guarantees: Option<Vec<BuiltInCheck>>,
    /// The tables and columns, as `TABLE` or `TABLE.COLUMN`, that the built-in check `no race`
    /// leaves out when it compares a result with that of running the processes one after another.
    ignore: Option<Vec<String>>,
    /// Whether to also check the other query plans that the server could choose, for example for
    /// larger tables. `"default"` checks only the simulator's usual plans. `"warn"`
    /// checks the others too, and gives a warning for a bug that needs one of them. `"all"` fails
    /// for such a bug. The default is `"all"` on MySQL and MariaDB, and `"warn"` elsewhere.
    plans: Option<Plans>,
    /// The client programs that run concurrently.
    process: Option<Vec<Process>>,
    /// Things that must never happen. They are checked after every step.
    never: Option<Vec<Never>>,
    /// Things that must happen in at least one run, to show that the scenario reaches the situation
    /// that it is meant to test. Otherwise the verdict is `vacuous`.
    sometimes: Option<Vec<Sometimes>>,
    /// Conditions that are checked at the end of each run in which every process has finished or
    /// crashed.
    at_end: Option<Vec<AtEnd>>,
    /// Named queries that a `pinned` schedule can run between two of its actions, for example to
    /// look at `pg_locks`.
    observer: Option<Vec<Observer>>,
    /// Pinned schedules: fixed orders of steps, with the expected outcome of each step.
    pinned: Option<Vec<Pinned>>,
    /// The expected verdicts, such as `"violated: NAME"`. Each key is a database, optionally with
    /// an isolation level, as in `"postgres/read committed"`. The default is `"holds"`, which means
    /// that no run breaks a property.
    expect: Option<BTreeMap<String, Verdict>>,
    /// The reason why no real server can show an expected violation, with the same keys as
    /// `expect`. `--confirm` then prints this reason instead of being inconclusive.
    unconfirmable: Option<BTreeMap<String, String>>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Bounds {
    /// The number of processes that may crash in one run. The default is 0.
    crashes: Option<Bound>,
    /// The only processes that may crash, each as a name such as `"worker"`, or as one of its
    /// copies, such as `"worker-1"`. The default is all.
    crash_only: Option<Vec<String>>,
    /// The number of sessions that the server may terminate in one run, as with
    /// `pg_terminate_backend`. The default is 0.
    kills: Option<Bound>,
    /// The number of connections that may break during a statement in one run. The default is 0.
    drops: Option<Bound>,
    /// The number of times per run that the clock may jump ahead to a time at which something
    /// changes, such as the end of a lease. The default is 1 if a step compares a time with the
    /// clock, 2 if it uses a window of time such as the current hour, and otherwise 0. It does not
    /// apply to a process with a `command`.
    clock: Option<Bound>,
    /// The number of times that each process may stop waiting for a step that has `cancel = true`,
    /// as after a timeout in the client. The default is 0.
    cancels: Option<Bound>,
    /// The number of times that each process may go through its steps, with `repeat` or after a
    /// `retry`, including the first time. The default, 0, means unlimited.
    rounds: Option<Bound>,
    /// The number of `sleep` steps that each process may finish in one run without counting against
    /// `clock`. The default is 2. It does not apply to a process with a `command`.
    sleeps: Option<Bound>,
    /// The number of times per run that a statement may be interrupted partway through, so that
    /// other sessions can run. The default is 2.
    preemptions: Option<Bound>,
    /// For processes with a `command`: the number of delays per run. A delay is a pause of a
    /// program, a reply so slow that the program's own timeout fires, or a reply that arrives
    /// before the reply to an earlier statement of the same program. The default is 1, and more if
    /// the search stays short. On SQLite, it is 1 only if something can expire.
    delays: Option<Bound>,
    /// The faults to inject, such as `"delay,crash=2"`, or `"none"`. The kinds are `delay`,
    /// `crash`, `drop`, `kill`, `outage`, `shutdown` and `error`. It cannot be combined with
    /// `delays`, `crashes`, `drops` or `kills`. A kind that the list omits is not injected. If a
    /// file has `handled` and none of these five keys, all kinds are injected. `outage`, `shutdown`
    /// and `error` need a process with a `command`, and `error` also needs `handled`.
    faults: Option<String>,
    /// The longest time for which a process with a `command` may be paused, such as `"20s"`. For a
    /// process with steps, a server timeout that it sets, such as `lock_timeout`, expires without
    /// `clock` only if it is at most this long. The default is one hour, but a search then pauses for
    /// longer to outlast a lease of up to a day.
    max_delay: Option<String>,
}

/// A client of the database. It has exactly one of the keys `step`, `sql_file`, `command` and `actor`.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Process {
    /// The name, made of letters, digits, `_` and `-`. It starts with a letter.
    name: String,
    /// The number of identical processes. The default is 1.
    #[schemars(range(min = 1, max = 16))]
    count: Option<u32>,
    /// The number of database connections per process. The default is 1.
    sessions: Option<SessionNumber>,
    /// The isolation level of this process, in place of the one that is being checked.
    isolation: Option<Level>,
    /// A script that is sent on each new session, such as `SET lock_timeout = '1s'`.
    connect: Option<Sql>,
    /// How far the clock of the process is ahead of the server's, such as `"+20s"` or `"-500ms"`.
    skew: Option<String>,
    /// Variables and their initial values.
    vars: Option<BTreeMap<String, Constant>>,
    /// Whether to start again after the last step.
    repeat: Option<bool>,
    /// With `repeat`: an expression that is evaluated after the last step. If it is true, the
    /// process ends instead of starting again.
    until: Option<String>,
    /// The steps, in order.
    step: Option<Vec<Step>>,
    /// An SQL file or a migrations directory, relative to this file. Each statement is a step.
    /// Unlike `setup_file`, it puts no transaction around a file.
    sql_file: Option<Scripts>,
    /// An unmodified program to run instead of steps, with its arguments. It runs in the directory
    /// of this file, without a shell, and only if you pass `--allow-programs`.
    command: Option<Vec<String>>,
    /// With `command`: whether the program may exit with a status other than 0.
    may_fail: Option<bool>,
    /// With `command`: whether the program may connect to any network address, including those of
    /// your own databases. By default, it can reach only its database and the services that are
    /// named here.
    allow_network: Option<bool>,
    /// With `command`: the services other than the database that the program may call, each as
    /// `HOST:PORT`, a URL or the absolute path of a Unix socket. Plain HTTP calls to localhost are
    /// tried in different orders, like SQL statements. With any other call, a check that finds no
    /// bug is `incomplete`.
    allow_services: Option<Vec<String>>,
    /// With `command`: the services that the program may call freely, because you trust that they
    /// do not affect the result, in the same form as `allow_services`. Their calls are not checked.
    trust_services: Option<Vec<String>>,
    /// Makes the program an HTTP server, and lists the concurrent requests to send to it. It must
    /// listen on the port in the variable `PORT`, which also replaces `{port}` in `command`.
    request: Option<Vec<HttpRequest>>,
    /// Whether one copy of the program gets all requests. By default, each request goes to its own
    /// copy, as behind a load balancer.
    single_server: Option<bool>,
    /// The name of Rust code that is built into Rowlock, such as `"lease-worker"`, to run instead
    /// of steps.
    actor: Option<String>,
    /// The parameters of the actor.
    params: Option<BTreeMap<String, Constant>>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct HttpRequest {
    /// The method, such as `"POST"`.
    method: String,
    /// The path and the query, starting with `/`.
    path: String,
    /// The headers. `Host` and `Content-Type` have defaults.
    headers: Option<BTreeMap<String, String>>,
    /// The body.
    body: Option<String>,
}

/// A step of a process. It has exactly one of the keys `sql`, `batch`, `sleep`, `close`, `app`,
/// `signal`, `wait_for` and `choose`.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Step {
    #[schemars(flatten)]
    keys: StepKeys,
}

/// Changes the step `name`, removes it, or inserts a step `before` or `after` another.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct StepOverride {
    /// The process to change. The default is every process that has the step.
    process: Option<String>,
    /// Inserts this step before the named one.
    before: Option<String>,
    /// Inserts this step after the named one.
    after: Option<String>,
    /// Removes the step.
    remove: Option<True>,
    /// Keys to remove from the step, such as `"when"`.
    unset: Option<Vec<String>>,
    #[schemars(flatten)]
    keys: StepKeys,
}

#[derive(JsonSchema)]
struct StepKeys {
    /// An identifier that is unique in the process. The default is `step1`, `step2`, and so on.
    name: Option<String>,
    /// Sends one statement. In it, `:step.column` stands for that column of the first row that an
    /// earlier step returned.
    sql: Option<Sql>,
    /// Sends a script as one multi-statement query. It cannot refer to results with `:step.column`.
    batch: Option<Sql>,
    /// Waits on the process's clock, such as `"15s"`, `"200ms"` or `"5min"`.
    sleep: Option<String>,
    /// Closes the session. It reconnects before its next use.
    close: Option<True>,
    /// A description of work that the process does outside the database. Nothing is executed, but
    /// other processes can run before and after this step.
    app: Option<String>,
    /// Sends a signal with this name to the processes that wait for it.
    signal: Option<String>,
    /// Waits for a signal with this name, or for a `"notification"` from the server.
    wait_for: Option<String>,
    /// Chooses one of these values, which later steps read as `NAME.value`, where `NAME` is the
    /// name of this step. Rowlock tries each value in separate runs.
    choose: Option<Vec<Constant>>,
    /// With `wait_for = "notification"`: returns no row instead of waiting.
    poll: Option<True>,
    /// With `wait_for`: whether the process counts as finished while it waits. Otherwise a wait
    /// that never ends is a violation.
    may_wait_forever: Option<bool>,
    /// Runs the step once for each row of the named step.
    for_each: Option<String>,
    /// Whether it is intended that only the first of several rows is read, as with `step.column`.
    /// Otherwise Rowlock adds a note about that to its report.
    first: Option<bool>,
    /// An expression. The step is skipped unless it is true.
    when: Option<String>,
    /// Assigns expressions to variables after the step succeeds, in the order of the file.
    set: Option<BTreeMap<String, String>>,
    /// The session that sends the statement. The default is 1.
    session: Option<SessionNumber>,
    /// The classes of errors after which the process rolls back and starts again from its first
    /// step.
    retry: Option<Vec<ErrorClassName>>,
    /// The error classes after which only this step is sent again. On PostgreSQL, that works only
    /// outside a transaction block, because an error aborts the whole transaction.
    retry_statement: Option<Vec<ErrorClassName>>,
    /// With `retry_statement`: the maximum number of times that the step is sent, including the
    /// first.
    #[schemars(range(min = 1, max = 1000))]
    attempts: Option<u32>,
    /// What happens after an error that is not retried: `"stop"`, the default, ends the process,
    /// and `"continue"` runs the next step.
    on_error: Option<OnError>,
    /// Whether the process may stop waiting for the result, as after a timeout in the client. The
    /// server still finishes the statement. The step then has the error class
    /// `cancelled-by-client`. `bounds.cancels` limits how often this happens, and is 0 by default.
    cancel: Option<bool>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Never {
    /// The name of the property, which must differ from those of the other properties.
    name: String,
    /// A query on the committed state that must never return a row.
    sql: Option<Sql>,
    /// An expression that is evaluated after a step, such as `"take.affected == 1"`. The event
    /// occurs each time that it is true.
    event: Option<String>,
    /// Instead of `event`: a pattern, such as `"job * handled"`, for a line that a program writes
    /// to the file that `ROWLOCK_EVENT_FILE` names. `*` stands for any word.
    report: Option<String>,
    /// The number of times that the event may occur per run. The default is 0.
    at_most: Option<Count>,
    /// An expression. Events are counted separately for each of its values.
    per: Option<String>,
    /// Makes this a check of mutual exclusion. A process enters a critical section when `event` is
    /// true, and leaves it when this expression is true. At most `at_most` processes may be inside
    /// at once.
    until: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct AtEnd {
    /// The name of the property, which must differ from those of the other properties.
    name: String,
    /// A query that must return no row once every process has finished or crashed.
    sql: Option<Sql>,
    /// An expression that is evaluated after a step, such as `"take.affected == 1"`. The event
    /// occurs each time that it is true.
    event: Option<String>,
    /// Instead of `event`: a pattern, such as `"job * handled"`, for a line that a program writes
    /// to the file that `ROWLOCK_EVENT_FILE` names. `*` stands for any word. If the pattern has
    /// `{n}` in place of the number of a job, the property applies to each job separately.
    report: Option<String>,
    /// The number of times that the event must occur per run.
    at_least: Option<Count>,
    /// The number of times that the event may occur per run.
    at_most: Option<Count>,
    /// An expression. Events are counted separately for each of its values.
    per: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Sometimes {
    /// The name of the property, which must differ from those of the other properties.
    name: String,
    /// A query that must return a row at some point in at least one run.
    sql: Option<Sql>,
    /// An expression that must be true after some step in at least one run.
    event: Option<String>,
    /// Instead of `event`: a pattern, such as `"job * handled"`, for a line that a program writes
    /// to the file that `ROWLOCK_EVENT_FILE` names. `*` stands for any word.
    report: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Observer {
    /// The name, which a schedule writes as `?name`.
    name: String,
    /// A query on committed data or on the server's system views.
    sql: String,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Pinned {
    /// The name, unique in the variant.
    name: String,
    /// The actions, separated by whitespace, such as `"worker-1:look worker-2:look"`.
    schedule: String,
    /// The expected outcomes, one for each action of `schedule`, such as `"ok"`, `"1 affected"` or
    /// `"waits"`. Each key is a database, optionally with an isolation level, as in `"postgres/read
    /// committed"`.
    outcome: BTreeMap<String, Vec<String>>,
    /// Overrides the `granularity` of the scenario for this schedule.
    granularity: Option<Granularity>,
    /// Steps to use instead of the scenario's processes.
    step: Option<Vec<PinnedStep>>,
    /// With `step`: a script that is sent on each new session.
    connect: Option<String>,
    /// With `step`: the isolation level of each process.
    isolation: Option<BTreeMap<String, Level>>,
    /// Queries to run on the committed state after the schedule.
    #[schemars(rename = "final")]
    finals: Option<Vec<Final>>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct PinnedStep {
    /// The name of the process that runs this step, such as `"A"`.
    process: String,
    /// The name of the step. The default is the name of the process and a number: `A1`, `A2`, and
    /// so on.
    name: Option<String>,
    /// Sends one statement. It cannot refer to results with `:step.column`.
    sql: Option<Sql>,
    /// Sends a script as one multi-statement query.
    batch: Option<Sql>,
    /// A description of work that the process does outside the database. Nothing is executed, but
    /// other processes can run before and after this step.
    app: Option<String>,
    /// Closes the session.
    close: Option<True>,
    /// The session that sends the statement. The default is 1.
    session: Option<SessionNumber>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Final {
    /// The query.
    sql: String,
    /// Its expected result, such as `"1 row (2)"`.
    rows: String,
    /// The databases to which this applies. The default is all.
    databases: Option<Vec<Database>>,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Sql {
    Common(String),
    ByDatabase(BTreeMap<String, String>),
}

/// A step of the setup, which has exactly one key.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct SetupStep {
    /// A script.
    sql: Option<Sql>,
    /// An SQL file or a migrations directory, relative to this file.
    file: Option<Scripts>,
    /// A program, with its arguments.
    command: Option<Vec<String>>,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Scripts {
    One(String),
    Several(Vec<String>),
    ByDatabase(BTreeMap<String, String>),
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Levels {
    Common(Vec<Level>),
    ByDatabase(BTreeMap<String, Vec<Level>>),
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Constant {
    Integer(i64),
    Text(String),
    Boolean(bool),
}

#[derive(JsonSchema)]
#[schemars(rename_all = "lowercase")]
enum Granularity {
    Row,
    Statement,
}

#[derive(JsonSchema)]
#[schemars(rename_all = "lowercase")]
enum Plans {
    Default,
    Warn,
    All,
}

#[derive(JsonSchema)]
#[schemars(rename_all = "lowercase")]
enum OnError {
    Stop,
    Continue,
}

#[derive(JsonSchema)]
#[schemars(extend("const" = true))]
struct True(bool);

#[derive(JsonSchema)]
#[schemars(extend("maximum" = 1000))]
struct Bound(u32);

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Budget {
    Steps(#[schemars(range(min = 1, max = i64::MAX))] u64),
    Unlimited(#[schemars(extend("enum" = ["unlimited"]))] String),
}

#[derive(JsonSchema)]
#[schemars(extend("maximum" = u32::MAX - 1))]
struct Count(u32);

#[derive(JsonSchema)]
#[schemars(extend("minimum" = 1, "maximum" = 8))]
struct SessionNumber(u32);

#[derive(JsonSchema)]
#[schemars(extend("enum" = database_names()))]
struct Database(String);

#[derive(JsonSchema)]
#[schemars(extend("enum" = Isolation::ALL.map(Isolation::name)))]
struct Level(String);

#[derive(JsonSchema)]
#[schemars(extend("enum" = ErrorClass::NAMED.map(|class| class.0)))]
struct ErrorClassName(String);

#[derive(JsonSchema)]
#[schemars(extend("anyOf" = built_in_checks()))]
struct BuiltInCheck(String);

#[derive(JsonSchema)]
#[schemars(extend("anyOf" = verdicts()))]
struct Verdict(String);

fn database_names() -> Vec<String> {
    let products = Dialect::ALL.map(DatabaseName::Product);
    let versions = ServerVersion::ALL.map(DatabaseName::Version);
    let mut names: Vec<String> = products
        .iter()
        .chain(&versions)
        .map(ToString::to_string)
        .collect();
    names.sort();
    names.dedup();
    names
}

/// Suggests the usual spellings. The parser also accepts hyphens and comma-separated lists.
fn built_in_checks() -> Value {
    let names = Guarantee::ALL.map(Guarantee::name);
    json!([{ "enum": names }, { "enum": ["anomalies", "all"] }, { "type": "string" }])
}

fn verdicts() -> Value {
    json!([
        { "enum": ["holds", "review", "vacuous", "incomplete", "unsupported"] },
        { "pattern": "^violated: " },
    ])
}
