//! The JSON Schema of scenario files, for completion and validation in editors.
//!
//! The types in this module describe a file as it is written, and their doc comments are the texts
//! that an editor shows. The parser reads a file key by key instead, so that it can report every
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
    /// The origin of the scenario, such as a bug report.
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
    /// The databases to check, each with an optional version.
    databases: Option<Vec<Database>>,
    /// The isolation levels to check, or a table of them by database. The default is the server's.
    isolation: Option<Levels>,
    /// An SQL file or a migrations directory, relative to this file, that runs before `setup`.
    setup_file: Option<SetupFile>,
    /// A script that creates the initial tables and rows.
    setup: Option<Sql>,
    /// A program, with its arguments, that runs once before `setup_file` and `setup`.
    setup_command: Option<Vec<String>>,
    /// In place of `setup_command`, `setup_file` and `setup`: programs, files and scripts in any order.
    setup_step: Option<Vec<SetupStep>>,
    /// For workers that never exit, a script that adds a job. `{n}` stands for its number.
    enqueue: Option<Sql>,
    /// A program, with its arguments, that adds jobs instead. It reads their numbers as lines of its
    /// standard input. If an argument contains `{n}`, it runs once for each job.
    enqueue_command: Option<Vec<String>>,
    /// The number of random episodes for workers that never exit. Defaults to 200.
    #[schemars(range(min = 1, max = 100_000_000))]
    episodes: Option<u32>,
    /// The seed of those episodes, unless `--seed` is given.
    #[schemars(range(max = i64::MAX))]
    seed: Option<u64>,
    /// The fault budget, and other limits of the search.
    bounds: Option<Bounds>,
    /// Whether statements can be preempted between rows (the default), or are atomic.
    granularity: Option<Granularity>,
    /// The number of server connections of a transaction pooler, or 0 for none.
    #[schemars(range(min = 0, max = 8))]
    pooler: Option<u32>,
    /// Whether `UPDATE` counts matched instead of changed rows on MySQL and MariaDB.
    found_rows: Option<bool>,
    /// Whether to accept a scenario in which nothing waits or conflicts.
    allow_no_contention: Option<bool>,
    /// Built-in checks that need no invariant.
    guarantees: Option<Vec<BuiltInCheck>>,
    /// The tables and columns that `no race` does not compare, as `TABLE` or `TABLE.COLUMN`.
    ignore: Option<Vec<String>>,
    /// Whether to explore alternative query plans, and whether their violations are warnings.
    plans: Option<Plans>,
    /// The client programs that run concurrently.
    process: Option<Vec<Process>>,
    /// Invariants that are checked after every step.
    never: Option<Vec<Never>>,
    /// Conditions that must be true at least once in the exploration.
    sometimes: Option<Vec<Sometimes>>,
    /// Invariants that are checked at the end of every complete run.
    at_end: Option<Vec<AtEnd>>,
    /// Named queries that a pinned schedule can run between two actions.
    observer: Option<Vec<Observer>>,
    /// Fixed interleavings with the expected outcome of each action.
    pinned: Option<Vec<Pinned>>,
    /// The expected verdict by `database` or `database/level`. The default is `holds`.
    expect: Option<BTreeMap<String, Verdict>>,
    /// Why `--confirm` cannot show the expected violation, by `database` or `database/level`.
    unconfirmable: Option<BTreeMap<String, String>>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Bounds {
    /// The number of processes that may crash.
    crashes: Option<Bound>,
    /// The processes that may crash, by name or label. The default is all.
    crash_only: Option<Vec<String>>,
    /// The number of sessions that the server may terminate.
    kills: Option<Bound>,
    /// The number of connections that may be dropped with a statement in flight.
    drops: Option<Bound>,
    /// The number of times that the clock may advance to the next relevant time. The default is 1 if a step compares a time with the clock, 2 if it uses a window of time such as the current hour, and otherwise 0.
    clock: Option<Bound>,
    /// The number of client timeouts per process.
    cancels: Option<Bound>,
    /// The number of rounds per process, counting retries. The default, 0, means unlimited.
    rounds: Option<Bound>,
    /// The number of sleeps that each process may finish without using `clock`. The default is 2.
    sleeps: Option<Bound>,
    /// The number of times per run that a statement may be preempted. The default is 2.
    preemptions: Option<Bound>,
    /// The number of delays of programs per run. By default 1, and more while that is cheap.
    delays: Option<Bound>,
    /// The longest pause of a program or server timeout of a script, such as `"20s"`. The default is one hour.
    max_delay: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Process {
    /// Letters, digits, `_` and `-`, starting with a letter.
    name: String,
    /// The number of identical processes. The default is 1.
    #[schemars(range(min = 1, max = 16))]
    count: Option<u32>,
    /// The number of database connections per process. The default is 1.
    sessions: Option<SessionNumber>,
    /// An isolation level that overrides the level of the case.
    isolation: Option<Level>,
    /// A script that is sent on each new session.
    connect: Option<Sql>,
    /// The offset of the process's clock, such as `"+20s"` or `"-500ms"`.
    skew: Option<String>,
    /// Variables and their initial values.
    vars: Option<BTreeMap<String, Constant>>,
    /// Whether to start again after the last step.
    repeat: Option<bool>,
    /// With `repeat`: an expression that ends the process if it is true after a round.
    until: Option<String>,
    /// The steps, in order.
    step: Option<Vec<Step>>,
    /// An SQL file or a migrations directory, relative to this file. Each statement is a step.
    sql_file: Option<SetupFile>,
    /// An unmodified program to run instead of steps, with its arguments.
    command: Option<Vec<String>>,
    /// With `command`: whether an unsuccessful exit is accepted.
    may_fail: Option<bool>,
    /// With `command`: whether the program may connect to addresses other than Rowlock's.
    allow_network: Option<bool>,
    /// With `command`: the services that the program may use, each as `HOST:PORT` or a URL.
    allow_services: Option<Vec<String>>,
    /// With `command`: further services that it may use, and that do not affect the result.
    ignore_services: Option<Vec<String>>,
    /// Makes the program an HTTP server, and lists the concurrent requests to send to it. It must
    /// listen on the port in the variable `PORT`, which also replaces `{port}` in `command`.
    request: Option<Vec<HttpRequest>>,
    /// Whether one server gets all requests. By default, each goes to a replica of its own.
    single_server: Option<bool>,
    /// The name of Rust code to run instead of steps, such as `"lease-worker"`.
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
    /// Sends one statement. `:step.column` binds a result of an earlier step.
    sql: Option<Sql>,
    /// Sends a script as one multi-statement query, without bindings.
    batch: Option<Sql>,
    /// Waits on the process's clock, such as `"15s"`, `"200ms"` or `"5min"`.
    sleep: Option<String>,
    /// Closes the session. It reconnects before its next use.
    close: Option<True>,
    /// Describes application work outside the database.
    app: Option<String>,
    /// Sends a signal with this name to the processes that wait for it.
    signal: Option<String>,
    /// Waits for a signal with this name, or for a `"notification"` from the server.
    wait_for: Option<String>,
    /// Takes any one of these values. Each of them is explored.
    choose: Option<Vec<Constant>>,
    /// With `wait_for = "notification"`: returns no row instead of waiting.
    poll: Option<True>,
    /// With `wait_for`: whether the process counts as finished while it waits.
    may_wait_forever: Option<bool>,
    /// Runs the step once for each row of the named step.
    for_each: Option<String>,
    /// Whether using only the first of several rows is intended.
    first: Option<bool>,
    /// An expression. The step is skipped unless it is true.
    when: Option<String>,
    /// Assigns expressions to variables after the step succeeds.
    set: Option<BTreeMap<String, String>>,
    /// The session that sends the statement. The default is 1.
    session: Option<SessionNumber>,
    /// The error classes that restart the process.
    retry: Option<Vec<ErrorClassName>>,
    /// The error classes after which only this step is sent again.
    retry_statement: Option<Vec<ErrorClassName>>,
    /// With `retry_statement`: the maximum number of times that the step is sent.
    #[schemars(range(min = 1, max = 1000))]
    attempts: Option<u32>,
    /// Whether any other error ends the process (the default), or the next step runs.
    on_error: Option<OnError>,
    /// Whether the client may stop waiting for the result; see `bounds.cancels`.
    cancel: Option<bool>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct Never {
    /// The name, unique in the case.
    name: String,
    /// A query on the committed state that must never return a row.
    sql: Option<Sql>,
    /// An expression that is evaluated after a step, such as `"take.affected == 1"`.
    event: Option<String>,
    /// Instead of `event`: a line that a program reports, with `*` for any word.
    report: Option<String>,
    /// The number of times that the event may occur per run. The default is 0.
    at_most: Option<Count>,
    /// An expression. Events are counted separately for each of its values.
    per: Option<String>,
    /// An event that leaves the critical section that `event` enters.
    until: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct AtEnd {
    /// The name, unique in the case.
    name: String,
    /// A query that must return no row at the end of every complete run.
    sql: Option<Sql>,
    /// An expression that is evaluated after a step, such as `"take.affected == 1"`.
    event: Option<String>,
    /// Instead of `event`: a line that a program reports, with `*` for any word.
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
    /// The name, unique in the case.
    name: String,
    /// A query that must return a row at least once in the exploration.
    sql: Option<Sql>,
    /// An expression that must be true after a step at least once in the exploration.
    event: Option<String>,
    /// Instead of `event`: a line that a program reports, with `*` for any word.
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
    /// The outcome of each action, by `database` or `database/level`.
    outcome: BTreeMap<String, Vec<String>>,
    /// Overrides the granularity of the case.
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
    /// The label of the process.
    process: String,
    /// The name of the step. The default is the label and a number: `A1`, `A2`, and so on.
    name: Option<String>,
    /// Sends one statement, without bindings.
    sql: Option<Sql>,
    /// Sends a script as one multi-statement query.
    batch: Option<Sql>,
    /// Describes application work outside the database.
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
    file: Option<SetupFile>,
    /// A program, with its arguments.
    command: Option<Vec<String>>,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum SetupFile {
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
