//! Parses the top level of a scenario file and expands its variants into cases with expected
//! verdicts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::plan::PlanMode;
use rowlock_model::program::REPORT_STEP;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DatabaseName, DefaultVersions, Dialect, Guarantee, Isolation, ServerVersion};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::coordination;
use super::levels::{databases, overlap};
use super::process::{Context, check_results, has_isolation, processes};
use super::property::{Groups, add_contract, add_property, allow_all_faults, property};
use super::reader::{Reader, Table, nearest};
use super::{Body, Case, Expectation, Live, Process, Program, Property, Scenario, When, pinned};
use crate::SESSIONS_MAX;
use crate::format::Format;
use crate::source::{FileError, Problem, Source, Text};

const FORMAT: Format = Format {
    name: "scenario",
    version: 1,
};

/// The keys that a variant may override.
const VARIANT_KEYS: [&str; 28] = [
    "databases",
    "isolation",
    "setup",
    "setup_file",
    "setup_command",
    "setup_step",
    "enqueue",
    "enqueue_command",
    "handled",
    "budget",
    "search_first",
    "seed",
    "bounds",
    "granularity",
    "pooler",
    "found_rows",
    "allow_no_contention",
    "guarantees",
    "ignore",
    "plans",
    "process",
    "never",
    "sometimes",
    "at_end",
    "observer",
    "pinned",
    "expect",
    "unconfirmable",
];

/// The keys that state results. They apply neither to another variant nor to an isolation level that the
/// file does not list.
const RESULT_KEYS: [&str; 3] = ["pinned", "expect", "unconfirmable"];

/// The maximum [`size`] of the copies of the top level that the variants inherit.
const INHERITED_MAX: usize = 200_000;

/// The maximum number of entries in a list or a table. Some checks, as for duplicates, take quadratic time.
const ENTRIES_MAX: usize = 10_000;

pub(super) fn scenario(
    source: Source,
    defaults: DefaultVersions,
    requested: &[Isolation],
) -> Result<Scenario, FileError> {
    let text = source.text.clone();
    let (mut document, errors) = DeTable::parse_recoverable(&text);
    if let Err(problem) = FORMAT.take_version(document.get_mut()) {
        return Err(FileError::new(source, vec![problem]));
    }
    if !errors.is_empty() {
        let problems = errors.iter().map(|error| {
            let span = error.span().unwrap_or(0..0);
            Problem::new(span, error.message())
        });
        return Err(FileError::new(source, problems.collect()));
    }
    if let Err(problem) =
        check_table(document.get_ref()).and_then(|()| check_expansion(document.get_ref()))
    {
        return Err(FileError::new(source, vec![problem]));
    }
    let mut reader = Reader::new(source);
    super::step_override::expand(document.get_mut(), &mut reader);
    let top = Table::new("a scenario", document.get_ref(), 0..0);
    let scenario = parse_file(top, defaults, requested, &mut reader);
    match scenario {
        Some(scenario) if reader.problems.is_empty() => Ok(scenario),
        _ => Err(FileError::new(reader.source, reader.problems)),
    }
}

/// Rejects a table if it, or a list or a table in it, has more than [`ENTRIES_MAX`] entries.
fn check_table(table: &DeTable<'_>) -> Result<(), Problem> {
    check_entries(&mut table.values())
}

fn check_entries(entries: &mut dyn Iterator<Item = &Spanned<DeValue<'_>>>) -> Result<(), Problem> {
    for (index, entry) in entries.enumerate() {
        if index == ENTRIES_MAX {
            let message = format!("a list or a table can have at most {ENTRIES_MAX} entries");
            return Err(Problem::new(entry.span(), message));
        }
        match entry.get_ref() {
            DeValue::Array(items) => check_entries(&mut items.iter())?,
            DeValue::Table(table) => check_table(table)?,
            _ => {}
        }
    }
    Ok(())
}

/// Rejects a file whose variants would take much more memory than the file itself.
fn check_expansion(document: &DeTable<'_>) -> Result<(), Problem> {
    let Some(variants) = document.get("variant").and_then(|v| v.get_ref().as_array()) else {
        return Ok(());
    };
    let inherited = document
        .iter()
        .filter(|(key, _)| key.get_ref() != "variant");
    let inherited: usize = inherited.map(|(_, value)| size(value.get_ref())).sum();
    let allowed = INHERITED_MAX / inherited.max(INHERITED_MAX / 1_000);
    match variants.get(allowed.max(1)) {
        None => Ok(()),
        Some(variant) => {
            let problem = Problem::new(variant.span(), "too many variants for a file of this size");
            Err(problem.help("split the file"))
        }
    }
}

/// Returns the number of values in `value`. A string counts once more for every 64 bytes.
fn size(value: &DeValue<'_>) -> usize {
    1 + match value {
        DeValue::String(text) => text.len() / 64,
        DeValue::Array(items) => items.iter().map(|item| size(item.get_ref())).sum(),
        DeValue::Table(table) => table.values().map(|item| size(item.get_ref())).sum(),
        _ => 0,
    }
}

fn parse_file(
    mut top: Table<'_>,
    defaults: DefaultVersions,
    requested: &[Isolation],
    reader: &mut Reader,
) -> Option<Scenario> {
    let title = top.required_text(reader, "title");
    let description = top.text(reader, "description");
    let sources = top.texts(reader, "source").unwrap_or_default();
    let variants = top.tables(reader, "variant", "a variant");
    // The top level may omit `databases` if the variants define it.
    let mut all = vec![(None, top.clone(), variants.is_empty())];
    for mut variant in variants {
        let name = variant.required_text(reader, "name");
        let description = variant.text(reader, "description");
        let merged = top.overridden(&variant, &VARIANT_KEYS, &RESULT_KEYS);
        // Only check for unknown keys here. The values are read from the merged table.
        let mut table_copy = variant.clone();
        table_copy.ignore(&VARIANT_KEYS);
        table_copy.ignore(&["step"]);
        table_copy.finish(reader);
        if let Some(name) = name {
            all.push((Some((name, description)), merged, variant.has("isolation")));
        }
    }
    let mut names = BTreeSet::new();
    let mut cases = Vec::new();
    for (variant, table, has_own_levels) in all {
        let keeps_levels = variant.is_some() && has_own_levels;
        let mut header = (Arc::from(""), Arc::from(""));
        if let Some((name, description)) = variant {
            if !names.insert(name.text.clone()) || name.text.is_empty() {
                let message = format!("duplicate variant name `{}`", name.text);
                reader.problem(name.span, message);
            }
            header = (name.text, description.map_or("".into(), |d| d.text));
        }
        cases.extend(variant_cases(
            header,
            table,
            has_own_levels,
            defaults,
            if keeps_levels { &[] } else { requested },
            reader,
        ));
    }
    if cases.is_empty() && reader.problems.is_empty() {
        reader.problem(
            0..0,
            "the scenario defines no process and no pinned schedule",
        );
    }
    Some(Scenario {
        source: reader.source.clone(),
        title: title?.text,
        description: description.map_or("".into(), |d| d.text),
        sources: sources.into_iter().map(|s| s.text).collect(),
        cases,
    })
}

/// Builds the cases of one variant, at its own isolation levels and at the `requested` ones.
fn variant_cases(
    header: (Arc<str>, Arc<str>),
    mut table: Table<'_>,
    has_own_levels: bool,
    defaults: DefaultVersions,
    requested: &[Isolation],
    reader: &mut Reader,
) -> Vec<Case> {
    let whole = table.clone();
    let databases = databases(&mut table, has_own_levels, reader);
    let empty = !whole.has("process") && !whole.has("pinned");
    let mut cases = Vec::new();
    for (database, listed) in &databases {
        let mut levels = listed.clone();
        for level in requested {
            if whole.has("process")
                && has_isolation(database.dialect(), *level)
                && !levels.contains(level)
            {
                levels.push(*level);
            }
        }
        for isolation in &levels {
            let mut table = whole.clone();
            if !listed.contains(isolation) {
                table.remove(&RESULT_KEYS);
            }
            let case = case(
                header.clone(),
                table,
                *database,
                defaults.resolve(*database),
                *isolation,
                &databases,
                reader,
            );
            // A top level that only provides defaults for its variants is not a case.
            cases.extend(case.filter(|_| !empty));
        }
    }
    cases
}

fn case(
    (variant, description): (Arc<str>, Arc<str>),
    mut table: Table<'_>,
    name: DatabaseName,
    version: ServerVersion,
    isolation: Isolation,
    declared: &[(DatabaseName, Vec<Isolation>)],
    reader: &mut Reader,
) -> Option<Case> {
    let database = name.dialect();
    table.ignore(&["databases", "isolation"]);
    let (setup_steps, setup) = super::setup::read(&mut table, database, reader);
    let mut live = Live::read(&mut table, database, reader);
    let (bounds, stated, crash_only) = bounds(&mut table, &mut live, reader);
    let granularity = granularity(&mut table, reader).unwrap_or_default();
    let pooler = table.integer(reader, "pooler", 0..=8).unwrap_or(0) as u8;
    let found_rows = table.boolean(reader, "found_rows").unwrap_or(false)
        && matches!(database, Dialect::MySql | Dialect::MariaDb);
    let allow_no_contention = table
        .boolean(reader, "allow_no_contention")
        .unwrap_or(false);
    let guarantees = guarantees(&mut table, reader);
    let ignore = table.texts(reader, "ignore").unwrap_or_default();
    let plans = plan_mode(&mut table, reader);
    let context = Context {
        database,
        version,
        isolation,
        rounds: bounds.rounds,
        cancels: bounds.cancels,
        granularity,
    };
    let problems_before = reader.problems.len();
    let tables = table.tables(reader, "process", "a process");
    let mut processes = all_processes(tables, context, reader);
    check_labels(&processes, &mut table, reader);
    if pooler > 0 {
        check_pooled(&processes, database, isolation, &mut table, reader);
    }
    // Skip these if a process is invalid, to avoid follow-up errors about its names.
    let processes_are_valid = reader.problems.len() == problems_before;
    let named = if processes_are_valid {
        &processes[..]
    } else {
        &[]
    };
    coordination::check_waits(named, pooler, reader);
    let crash_only = coordination::crash_only(crash_only, named, reader);
    let properties = if processes_are_valid {
        properties(&mut table, database, &mut processes, reader)
    } else {
        table.ignore(&["never", "sometimes", "at_end", "handled"]);
        Vec::new()
    };
    check_external(&table, &processes, !setup_steps.is_empty(), reader);
    check_time_bounds(&table, &bounds, &processes, reader);
    live.check(&processes, &properties, table.span.clone(), reader);
    let pinned = if processes_are_valid {
        pinned_schedules(&mut table, context, declared, &processes, reader)
    } else {
        table.ignore(&["pinned", "observer"]);
        Vec::new()
    };
    // Do not report a property that failed to parse as unknown.
    let check = reader.problems.len() == problems_before && !processes.is_empty();
    let expect = expectations(&mut table, context, declared, &properties, check, reader);
    let unconfirmable = unconfirmable(&mut table, context, declared, &expect, reader);
    table.finish(reader);
    Some(Case {
        variant,
        description,
        database,
        version,
        names_version: name.version().is_some(),
        isolation,
        setup,
        setup_steps,
        live,
        bounds,
        has_default_clock: !stated.has_clock && !processes.iter().any(Process::is_program),
        has_default_max_delay: !stated.has_max_delay,
        crash_only,
        granularity,
        pooler,
        found_rows,
        // The requests of a single server conflict within one process.
        needs_contention: !allow_no_contention && !processes.iter().any(Process::is_single_server),
        guarantees,
        ignore: ignore.iter().map(|name| name.text.to_string()).collect(),
        plans,
        processes,
        properties,
        pinned,
        expect,
        unconfirmable,
    })
}

/// Parses the `[[process]]` tables, up to the one that has too many sessions.
fn all_processes(tables: Vec<Table<'_>>, context: Context, reader: &mut Reader) -> Vec<Process> {
    let mut all = Vec::new();
    for table in tables {
        let span = table.span.clone();
        all.extend(processes(table, context, reader));
        if all.iter().map(|p| usize::from(p.sessions)).sum::<usize>() > SESSIONS_MAX {
            let message = format!("a case can have at most {SESSIONS_MAX} sessions");
            reader.problem(span, message);
            break;
        }
    }
    all
}

/// Parses the `granularity` key.
pub(super) fn granularity(table: &mut Table<'_>, reader: &mut Reader) -> Option<Granularity> {
    let text = table.text(reader, "granularity")?;
    let parsed = text.text.parse::<Granularity>();
    parsed
        .map_err(|message| reader.problem(text.span, message))
        .ok()
}

/// Parses the `plans` key.
fn plan_mode(table: &mut Table<'_>, reader: &mut Reader) -> Option<PlanMode> {
    let text = table.text(reader, "plans")?;
    let parsed = text.text.parse::<PlanMode>();
    parsed
        .map_err(|message| reader.problem(text.span, message))
        .ok()
}

/// Parses the `guarantees` key, which lists guarantee names and group names.
fn guarantees(table: &mut Table<'_>, reader: &mut Reader) -> Vec<Guarantee> {
    let mut found = Vec::new();
    for text in table.texts(reader, "guarantees").unwrap_or_default() {
        match Guarantee::parse_list(&text.text) {
            Ok(list) if list.iter().all(|guarantee| found.contains(guarantee)) => {
                reader.problem(
                    text.span,
                    format!(
                        "`{}` is redundant: earlier entries already include it",
                        text.text
                    ),
                );
            }
            Ok(list) => found.extend(list),
            Err(message) => reader.problem(text.span, message),
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

/// The keys of `bounds` whose defaults a check may exceed, unless the file has them.
#[derive(Clone, Copy, Default)]
struct StatedBounds {
    has_clock: bool,
    has_max_delay: bool,
}

/// Parses `bounds`. Also returns which keys it has, and the items of its key `crash_only`.
fn bounds(
    table: &mut Table<'_>,
    live: &mut Live,
    reader: &mut Reader,
) -> (Bounds, StatedBounds, Vec<Text>) {
    let mut bounds = Bounds::default();
    let nested = table.table(reader, "bounds", "bounds");
    let has = |key: &str| nested.as_ref().is_some_and(|bounds| bounds.has(key));
    let has_counts = ["crashes", "kills", "drops", "delays"].into_iter().any(has);
    live.names_faults = has_counts || has("faults");
    live.implies_delay = has_counts && !has("delays");
    if table.has("handled") && !live.names_faults {
        allow_all_faults(&mut bounds);
    }
    let Some(mut table) = nested else {
        return (bounds, StatedBounds::default(), Vec::new());
    };
    let stated = StatedBounds {
        has_clock: table.has("clock"),
        has_max_delay: table.has("max_delay"),
    };
    let fields = [
        ("crashes", &mut bounds.crashes),
        ("kills", &mut bounds.kills),
        ("drops", &mut bounds.drops),
        ("clock", &mut bounds.clock),
        ("cancels", &mut bounds.cancels),
        ("rounds", &mut bounds.rounds),
        ("sleeps", &mut bounds.sleeps),
        ("preemptions", &mut bounds.preemptions),
    ];
    for (key, field) in fields {
        if let Some(value) = table.integer(reader, key, 0..=1000) {
            *field = value as u32;
        }
    }
    bounds.delays = table
        .integer(reader, "delays", 0..=1000)
        .map(|delays| delays as u32);
    if let Some(list) = table.text(reader, "faults") {
        match bounds.with_faults(&list.text) {
            _ if has_counts => {
                let message =
                    "`faults` replaces `crashes`, `kills`, `drops` and `delays`; remove those";
                reader.problem(list.span, message);
            }
            Ok(listed) => bounds = listed,
            Err(message) => reader.problem(list.span, message),
        }
    }
    if let Some(duration) = table.duration(reader, "max_delay") {
        bounds.max_delay_ms = duration.as_millis() as u64;
    }
    let span = table.key_span("crash_only");
    let crash_only = table.texts(reader, "crash_only");
    if crash_only
        .as_ref()
        .is_some_and(|names| names.is_empty() || bounds.crashes == 0)
    {
        let message = "`crash_only` requires at least one process and `crashes` above 0";
        reader.problem(span, message);
    }
    table.finish(reader);
    (bounds, stated, crash_only.unwrap_or_default())
}

/// Rejects the bounds on time that apply to none of the processes.
fn check_time_bounds(
    table: &Table<'_>,
    bounds: &Bounds,
    processes: &[Process],
    reader: &mut Reader,
) {
    let default = Bounds::default();
    let has_programs = processes.iter().any(Process::is_program);
    let message = if !has_programs && bounds.needs_episodes() && !table.has("handled") {
        Some("the faults `outage`, `shutdown` and `error` require a process with a `command`")
    } else if !has_programs {
        bounds.delays.is_some().then_some(
            "`delays` requires a process with a `command`; for steps, use `clock` and `sleeps`",
        )
    } else {
        let has_step_bounds = bounds.clock != default.clock || bounds.sleeps != default.sleeps;
        (has_step_bounds && processes.iter().all(Process::is_program)).then_some(
            "`clock` and `sleeps` apply only to steps; remove them, because time already passes \
             for a `command`, as far as `delays` and `max_delay` allow",
        )
    };
    if let Some(message) = message.filter(|_| !processes.is_empty()) {
        reader.problem(table.key_span("bounds"), message);
    }
}

/// Rejects what cannot work with external programs, whose steps have no names.
fn check_external(
    table: &Table<'_>,
    processes: &[Process],
    has_setup_command: bool,
    reader: &mut Reader,
) {
    if has_setup_command && table.has("pinned") {
        let message = "a pinned schedule cannot be combined with `setup_command`";
        reader.problem(table.key_span("pinned"), message);
    }
    let has_events = |p: &&Process| {
        let is_server = !p.http_requests().is_empty();
        let is_report = |step: &Arc<str>| **step == *REPORT_STEP;
        let mut events = p
            .events
            .iter()
            .filter(|event| !event.steps.iter().any(is_report));
        matches!(p.body, Body::External(_)) && events.any(|e| !is_server || !e.is_about_responses())
    };
    if let Some(process) = processes.iter().find(has_events) {
        let message = format!(
            "the `event` of a property also applies to `{}`, but an external program has no named \
             steps; use `report` or a query instead",
            process.group
        );
        reader.problem(table.span.clone(), message);
    }
}

fn check_labels(processes: &[Process], table: &mut Table<'_>, reader: &mut Reader) {
    let mut labels = BTreeSet::new();
    for process in processes {
        if !labels.insert(&process.label) {
            let message = format!("duplicate process label `{}`", process.label);
            reader.problem(table.span.clone(), message);
        }
    }
}

/// Validates a case that uses a pooler. Pooled sessions cannot have their own connect script or
/// isolation level.
fn check_pooled(
    processes: &[Process],
    database: Dialect,
    isolation: Isolation,
    table: &mut Table<'_>,
    reader: &mut Reader,
) {
    if database != Dialect::Postgres {
        let message = format!("`pooler` is not supported for {database}");
        reader.problem(table.span.clone(), message);
    }
    for process in processes {
        let label = &process.label;
        if let Some(connect) = &process.connect {
            let message = format!(
                "`{label}` cannot use `connect` with a pooler, because the script would run on \
             an arbitrary server connection"
            );
            reader.problem(connect.span.clone(), message);
        }
        if process.isolation != isolation {
            let message = format!("`{label}` cannot have its own isolation level with a pooler");
            reader.problem(table.span.clone(), message);
        }
    }
}

fn properties(
    table: &mut Table<'_>,
    database: Dialect,
    processes: &mut [Process],
    reader: &mut Reader,
) -> Vec<Property> {
    let mut groups = Groups::new(processes);
    let mut found: Vec<Property> = Vec::new();
    let kinds = [
        ("never", "a `never`", When::Never),
        ("sometimes", "a `sometimes`", When::Sometimes),
        ("at_end", "an `at_end`", When::AtEnd),
    ];
    for (key, description, when) in kinds {
        for table in table.tables(reader, key, description) {
            let index = found.len();
            let property = property(table, when, index, database, &mut groups, reader);
            add_property(&mut found, property, reader);
        }
    }
    if let Some(pattern) = table.text(reader, "handled") {
        add_contract(&mut found, &pattern, database, &mut groups, reader);
    }
    groups.apply_to(processes);
    for process in processes.iter() {
        if let Body::Steps(program) = &process.body {
            check_variables(program, reader);
            check_results(program, reader);
        }
    }
    found
}

/// Reports variables that are never read, which are usually typos or leftovers.
fn check_variables(program: &Program, reader: &mut Reader) {
    for (slot, name) in program.layout.vars.iter().enumerate() {
        if !program.vars_read.contains(&slot) {
            let span = program.var_spans[slot].clone();
            reader.problem(span, format!("variable `{name}` is never read"));
        }
    }
}

fn pinned_schedules(
    table: &mut Table<'_>,
    context: Context,
    declared: &[(DatabaseName, Vec<Isolation>)],
    processes: &[Process],
    reader: &mut Reader,
) -> Vec<pinned::Pinned> {
    let mut found: Vec<pinned::Pinned> = Vec::new();
    let observers = pinned::observers(table, context.database, reader);
    for table in table.tables(reader, "pinned", "a pinned schedule") {
        let pinned = pinned::pinned(table, context, declared, processes, &observers, reader);
        let Some(pinned) = pinned else {
            continue;
        };
        if found.iter().any(|candidate| candidate.name == pinned.name) {
            let message = format!("duplicate pinned schedule name `{}`", pinned.name);
            reader.problem(pinned.span.clone(), message);
        }
        found.push(pinned);
    }
    found
}

/// A key of `outcome` or `expect`: one or more databases, each with an optional version and an
/// optional isolation level.
pub(super) struct Selector {
    parts: Vec<(DatabaseName, Option<Isolation>)>,
}

/// How closely a [`Selector`] matches a case. The more specific of two keys applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Specificity {
    Product,
    Version,
}

impl Selector {
    pub(super) fn parse(
        key: &str,
        span: Range<usize>,
        declared: &[(DatabaseName, Vec<Isolation>)],
        reader: &mut Reader,
    ) -> Option<Selector> {
        let mut parts = Vec::new();
        for part in key.split(',').map(str::trim) {
            match Selector::part(part, declared) {
                Ok(part) => parts.push(part),
                Err(message) => reader.problem(span.clone(), message),
            }
        }
        (!parts.is_empty()).then_some(Selector { parts })
    }

    fn part(
        part: &str,
        declared: &[(DatabaseName, Vec<Isolation>)],
    ) -> Result<(DatabaseName, Option<Isolation>), String> {
        let (name, level) = match part.split_once('/') {
            Some((name, level)) => (name, Some(level)),
            None => (part, None),
        };
        let database: DatabaseName = name.parse().map_err(|e| format!("{e}"))?;
        let level: Option<Isolation> = match level {
            Some(level) => Some(level.parse().map_err(|e| format!("{e}"))?),
            None => None,
        };
        let listed = || declared.iter().filter(|(d, _)| overlap(*d, database));
        if listed().next().is_none() {
            return Err(format!("`{name}` is not listed in `databases`"));
        }
        match level {
            Some(level) if !listed().any(|(_, levels)| levels.contains(&level)) => Err(format!(
                "`{level}` is not one of the isolation levels checked on {database}"
            )),
            _ => Ok((database, level)),
        }
    }

    /// Returns how closely the selector matches a case, if at all. A database without a version or
    /// level matches all of its versions or levels.
    pub(super) fn matches(
        &self,
        version: ServerVersion,
        isolation: Isolation,
    ) -> Option<Specificity> {
        let parts = self.parts.iter();
        parts
            .filter(|(name, level)| name.includes(version) && level.is_none_or(|l| l == isolation))
            .map(|(name, _)| match name {
                DatabaseName::Product(_) => Specificity::Product,
                DatabaseName::Version(_) => Specificity::Version,
            })
            .max()
    }
}

fn expectations(
    table: &mut Table<'_>,
    context: Context,
    declared: &[(DatabaseName, Vec<Isolation>)],
    properties: &[Property],
    check: bool,
    reader: &mut Reader,
) -> Expectation {
    let parse = |text: &str| expectation(text, properties, check);
    let found = for_case(
        table,
        ("expect", "expectation"),
        context,
        declared,
        parse,
        reader,
    );
    found.map_or(Expectation::Holds, |(value, _)| value)
}

/// Parses the `unconfirmable` table, and returns the reason that it gives for this case.
fn unconfirmable(
    table: &mut Table<'_>,
    context: Context,
    declared: &[(DatabaseName, Vec<Isolation>)],
    expect: &Expectation,
    reader: &mut Reader,
) -> Option<Arc<str>> {
    let parse = |text: &str| match text.trim() {
        "" => Err("expected the reason why no server can show the violation".to_owned()),
        reason => Ok(Arc::from(reason)),
    };
    let (reason, span) = for_case(
        table,
        ("unconfirmable", "reason"),
        context,
        declared,
        parse,
        reader,
    )?;
    if !matches!(expect, Expectation::Violated(_)) {
        let database = context.database;
        let level = context.isolation;
        let message =
            format!("`unconfirmable` requires an expected violation for {database}/{level}");
        reader.problem(span, message);
    }
    Some(reason)
}

/// Parses the table `key`, whose keys select cases and each of whose values is a `noun`. Returns the
/// most specific value for this case, with the span of its key.
fn for_case<T>(
    table: &mut Table<'_>,
    (key, noun): (&'static str, &str),
    context: Context,
    declared: &[(DatabaseName, Vec<Isolation>)],
    parse: impl Fn(&str) -> Result<T, String>,
    reader: &mut Reader,
) -> Option<(T, std::ops::Range<usize>)> {
    let table = table.table(reader, key, key);
    let mut found: BTreeMap<Specificity, _> = BTreeMap::new();
    for item in table
        .map(|mut table| table.take_remaining())
        .unwrap_or_default()
    {
        let selector = Selector::parse(item.key, item.key_span.clone(), declared, reader);
        let Some(text) = item.text(reader) else {
            continue;
        };
        let value = match parse(&text.text) {
            Ok(value) => value,
            Err(message) => {
                reader.problem(text.span, message);
                continue;
            }
        };
        if let Some(key) = selector.and_then(|s| s.matches(context.version, context.isolation))
            && found.insert(key, (value, item.key_span.clone())).is_some()
        {
            let message = format!(
                "duplicate {noun} for {}/{}",
                context.database, context.isolation
            );
            reader.problem(item.key_span, message);
        }
    }
    found.pop_last().map(|(_, value)| value)
}

/// The properties that the explorer always checks.
static BUILT_IN: [rowlock_model::Property; 3] = [
    rowlock_model::Property::Stuck,
    rowlock_model::Property::Failed,
    rowlock_model::Property::Stalled,
];

fn expectation(
    text: &str,
    properties: &[Property],
    check_name: bool,
) -> Result<Expectation, String> {
    Ok(match text {
        "holds" => Expectation::Holds,
        "review" => Expectation::Review,
        "vacuous" => Expectation::Vacuous,
        "incomplete" => Expectation::Incomplete,
        "unsupported" => Expectation::Unsupported,
        _ => {
            let name = text.strip_prefix("violated: ").ok_or_else(|| {
                format!(
                    "unknown verdict `{text}`; expected holds, violated: NAME, review, vacuous, \
                     incomplete or unsupported"
                )
            })?;
            let mut names: Vec<&str> = properties.iter().map(|p| &*p.name).collect();
            names.extend(BUILT_IN.iter().map(rowlock_model::Property::name));
            names.extend(Guarantee::ALL.map(Guarantee::name));
            names.extend(rowlock_model::invariants::claim::ALL);
            names.extend(rowlock_model::invariants::guard::ALL);
            names.extend(rowlock_model::invariants::write_path::ALL);
            if check_name && !names.contains(&name) {
                return Err(match nearest(name, &names) {
                    Some(near) => {
                        format!("unknown property `{name}`; did you mean `{near}`?")
                    }
                    None => format!("unknown property `{name}`"),
                });
            }
            Expectation::Violated(name.into())
        }
    })
}
