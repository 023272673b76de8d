//! Parses `[[process]]` tables and their steps, resolving names and binding SQL for one database.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Granularity;
use rowlock_model::{Dialect, ErrorClass, Isolation, ServerVersion, Value};

use super::coordination;
use super::external::external;
use super::http::{Group, deploy};
use super::reader::{Reader, Table, nearest, parse_duration};
use super::{Body, ForEach, Process, Program, Step, StepAction, sql_file};
use crate::binding::{bind, find_bindings};
use crate::expr::{self, Attribute, Kind, Layout, Name, Path, is_word, is_word_start};
use crate::source::Text;

/// Words that cannot name a step or variable because expressions or schedules use them.
const RESERVED: [&str; 20] = [
    "process", "round", "now", "step", "rollback", "crash", "notice", "kill", "deadlock", "expire",
    "resume", "continue", "late", "and", "or", "not", "is", "true", "false", "null",
];

/// The keys of which a step has exactly one.
pub(super) const ACTION_KEYS: [&str; 8] = [
    "sql", "batch", "sleep", "app", "close", "signal", "wait_for", "choose",
];

/// The case-level settings that apply to its processes.
#[derive(Clone, Copy)]
pub(super) struct Context {
    pub(super) database: Dialect,
    pub(super) version: ServerVersion,
    pub(super) isolation: Isolation,
    pub(super) rounds: u32,
    pub(super) cancels: u32,
    pub(super) granularity: Granularity,
}

/// The maximum number of steps of a process.
const STEPS_MAX: usize = 1_000;

/// Parses a `[[process]]` table into `count` processes.
pub(super) fn processes(
    mut table: Table<'_>,
    context: Context,
    reader: &mut Reader,
) -> Vec<Process> {
    let name = table.required_text(reader, "name");
    let count = table.integer(reader, "count", 1..=16).unwrap_or(1);
    let sessions = table.integer(reader, "sessions", 1..=8).unwrap_or(1) as u8;
    let isolation = isolation(&mut table, context.database, reader).unwrap_or(context.isolation);
    let connect = table.text_for_database(reader, "connect", context.database);
    let skew_micros = table
        .text(reader, "skew")
        .and_then(|text| skew(&text, reader))
        .unwrap_or(0);
    let body = body(&mut table, sessions, context, reader);
    let (Some(name), Some(body)) = (name, body) else {
        table.ignore(&["request", "single_server"]);
        table.finish(reader);
        return Vec::new();
    };
    check_label(&name.text, name.span, reader);
    let name = name.text;
    let groups = deploy(&mut table, Group { name, count, body }, reader);
    table.finish(reader);
    groups
        .iter()
        .flat_map(|group| group.labels().map(move |label| (group, label)))
        .map(|(group, label)| Process {
            label,
            group: group.name.clone(),
            sessions,
            isolation,
            connect: connect.clone(),
            skew_micros,
            body: group.body.clone(),
            events: Arc::from([]),
        })
        .collect()
}

/// Reports an invalid process name.
pub(super) fn check_label(name: &str, span: Range<usize>, reader: &mut Reader) {
    if !is_label(name) {
        reader.problem(
            span,
            format!("`{name}` is not a valid process name: {LABEL_HELP}"),
        );
    }
}

/// The advice for a name that [`is_label`] rejects.
pub(crate) const LABEL_HELP: &str = "start with a letter and use only letters, digits, `_` and `-`";

/// Returns whether `name` starts with a letter and contains only letters, digits, `_` and `-`.
pub(crate) fn is_label(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

/// Parses the `isolation` key and checks that the database supports the level.
fn isolation(table: &mut Table<'_>, database: Dialect, reader: &mut Reader) -> Option<Isolation> {
    let span = table.key_span("isolation");
    let level = table.parse_value::<Isolation>(reader, "isolation")?;
    check_isolation(database, level, span, reader);
    Some(level)
}

/// Reports an isolation level that the database does not support. SQLite is always serializable.
pub(super) fn check_isolation(
    database: Dialect,
    level: Isolation,
    span: Range<usize>,
    reader: &mut Reader,
) {
    if !has_isolation(database, level) {
        reader.problem(
            span,
            format!("sqlite does not support isolation level `{level}`"),
        );
    }
}

pub(super) fn has_isolation(database: Dialect, level: Isolation) -> bool {
    database != Dialect::Sqlite || level == Isolation::Serializable
}

fn skew(text: &Text, reader: &mut Reader) -> Option<i64> {
    let (sign, rest) = match text.text.split_at_checked(1) {
        Some(("+", rest)) => (1, rest),
        Some(("-", rest)) => (-1, rest),
        _ => (0, ""),
    };
    match parse_duration(rest) {
        Ok(by) if sign != 0 => i64::try_from(by.as_micros()).ok().map(|by| sign * by),
        _ => {
            let message = format!(
                "invalid clock skew `{}`; expected a signed duration such as `+20s` or `-500ms`",
                text.text
            );
            reader.problem(text.span.clone(), message);
            None
        }
    }
}

fn body(
    table: &mut Table<'_>,
    sessions: u8,
    context: Context,
    reader: &mut Reader,
) -> Option<Body> {
    let span = table.span.clone();
    let actor = table.text(reader, "actor");
    let params = table.table(reader, "params", "params");
    let vars = table.table(reader, "vars", "vars");
    let repeat = table.boolean(reader, "repeat").unwrap_or(false);
    let until_span = table.key_span("until");
    let until = table.text(reader, "until");
    let steps = table.tables(reader, "step", "a step");
    let file_steps = sql_file::steps(table, context.database, reader);
    let has_steps =
        !steps.is_empty() || file_steps.is_some() || vars.is_some() || repeat || until.is_some();
    if let Some(external) = external(table, reader) {
        if has_steps || actor.is_some() || params.is_some() {
            let message = "a process cannot have both a `command` and steps or an `actor`";
            reader.problem(span.clone(), message);
        }
        if sessions != 1 {
            let message = "`sessions` does not apply to a program, which opens its own connections";
            reader.problem(span, message);
        }
        return Some(Body::External(external));
    }
    if let Some(name) = actor {
        if has_steps {
            let message = "a process cannot have both an `actor` and steps";
            reader.problem(name.span.clone(), message);
        }
        let params = constants(params, reader);
        return Some(Body::Actor { name, params });
    }
    if let Some(params) = params {
        reader.problem(params.span, "`params` requires an `actor`");
    }
    let problem = match &file_steps {
        None if steps.is_empty() => {
            Some("a process must have steps, an `sql_file`, a `command` or an `actor`")
        }
        Some(_) if !steps.is_empty() => Some("a process cannot have both an `sql_file` and steps"),
        // A file that cannot be read has been reported.
        Some(own) if own.is_empty() && !reader.problems.is_empty() => return None,
        Some(own) if own.is_empty() => Some("the `sql_file` has no statement"),
        _ => None,
    };
    if let Some(message) = problem {
        reader.problem(span, message);
        return None;
    }
    let spans = steps.iter().map(|step| &step.span);
    let mut spans = spans.chain(file_steps.iter().flatten().map(|step| &step.span));
    if let Some(span) = spans.nth(STEPS_MAX) {
        let message = format!("a process can have at most {STEPS_MAX} steps");
        reader.problem(span.clone(), message);
        return None;
    }
    if until.is_some() && !repeat {
        reader.problem(until_span, "`until` requires `repeat = true`");
    }
    let mut scope = Scope::new(vars, sessions, reader);
    let steps = match file_steps {
        Some(steps) => {
            scope
                .names
                .extend(steps.iter().map(|step| step.name.clone()));
            steps
        }
        None => scope.steps(steps, context.database, reader),
    };
    let cancellable = steps.iter().any(|step| step.cancel);
    let until =
        until.and_then(|text| scope.expr(&text, Kind::Bool, usize::MAX, usize::MAX, reader));
    Some(Body::Steps(Arc::new(Program {
        steps,
        vars: scope.values,
        repeat,
        until,
        layout: scope.layout,
        last_use: scope.last_use,
        var_spans: scope.var_spans,
        vars_read: scope.vars_read,
        reads_round: scope.reads_round,
        rounds: context.rounds,
        cancels: if cancellable { context.cancels } else { 0 },
    })))
}

pub(super) fn constants(
    table: Option<Table<'_>>,
    reader: &mut Reader,
) -> BTreeMap<Arc<str>, Value> {
    let items = table
        .map(|mut table| table.take_remaining())
        .unwrap_or_default();
    let read = items
        .into_iter()
        .filter_map(|item| Some((item.key.into(), item.constant(reader)?)));
    read.collect()
}

/// The names that are visible to the expressions and bindings of a process.
pub(super) struct Scope {
    layout: Layout,
    values: Vec<Value>,
    var_spans: Vec<Range<usize>>,
    vars_read: BTreeSet<usize>,
    last_use: Vec<usize>,
    reads_round: bool,
    names: Vec<Arc<str>>,
    sessions: u8,
}

impl Scope {
    pub(super) fn new(vars: Option<Table<'_>>, sessions: u8, reader: &mut Reader) -> Scope {
        let mut scope = Scope {
            layout: Layout::default(),
            values: Vec::new(),
            var_spans: Vec::new(),
            vars_read: BTreeSet::new(),
            last_use: Vec::new(),
            reads_round: false,
            names: Vec::new(),
            sessions,
        };
        for item in vars
            .map(|mut table| table.take_remaining())
            .unwrap_or_default()
        {
            let value = item.constant(reader).unwrap_or(Value::Null);
            scope.declare_var(item.key, item.key_span, value, reader);
        }
        scope
    }

    /// Returns the slot of a variable, declaring it with the given initial value if it is new.
    fn declare_var(
        &mut self,
        name: &str,
        span: Range<usize>,
        first: Value,
        reader: &mut Reader,
    ) -> usize {
        check_name(name, &span, "a variable", reader);
        if let Some(slot) = self.layout.vars.iter().position(|var| **var == *name) {
            return slot;
        }
        self.layout.vars.push(name.into());
        self.values.push(first);
        self.var_spans.push(span);
        self.layout.vars.len() - 1
    }

    /// Parses the steps in two passes. The first collects all names, so that expressions can be
    /// resolved in the second.
    pub(super) fn steps(
        &mut self,
        tables: Vec<Table<'_>>,
        database: Dialect,
        reader: &mut Reader,
    ) -> Vec<Step> {
        let mut named = Vec::new();
        for (i, mut table) in tables.into_iter().enumerate() {
            let specified = table.text(reader, "name");
            let span = specified
                .as_ref()
                .map_or(table.span.clone(), |n| n.span.clone());
            let name: Arc<str> = match specified {
                Some(specified) => specified.text,
                None => format!("step{}", i + 1).into(),
            };
            check_name(&name, &span, "a step", reader);
            if self.names.contains(&name) {
                reader.problem(span, format!("duplicate step name `{name}`"));
            }
            self.names.push(name.clone());
            let set = table.table(reader, "set", "set");
            let set: Vec<(usize, Option<Text>)> = set
                .map(|mut set| set.take_remaining())
                .unwrap_or_default()
                .into_iter()
                .map(|item| {
                    let text = item.text(reader);
                    (
                        self.declare_var(item.key, item.key_span, Value::Null, reader),
                        text,
                    )
                })
                .collect();
            named.push((name, table, set));
        }
        let mut steps = Vec::new();
        let count = named.len();
        for (i, (name, table, set)) in named.into_iter().enumerate() {
            steps.extend(self.step(i, name, table, set, database, reader));
        }
        // The indexes of steps are valid only if none is missing.
        if steps.len() == count {
            join_loops(&mut steps, reader);
        }
        steps
    }

    fn step(
        &mut self,
        index: usize,
        name: Arc<str>,
        mut table: Table<'_>,
        set: Vec<(usize, Option<Text>)>,
        database: Dialect,
        reader: &mut Reader,
    ) -> Option<Step> {
        let when = table.text(reader, "when");
        let when_text = when.as_ref().map(|when| when.text.clone());
        let when = when.and_then(|text| self.expr(&text, Kind::Bool, index, index, reader));
        let session_span = table.key_span("session");
        let session = table.integer(reader, "session", 1..=8).unwrap_or(1) as u8;
        if session > self.sessions {
            let message = format!("the process has no session {session}; increase `sessions`");
            reader.problem(session_span, message);
        }
        let action = self.action(index, &mut table, database, reader);
        let set = set
            .into_iter()
            .filter_map(|(slot, text)| {
                // Assignments run after the step, so they may read its own result.
                Some((
                    slot,
                    self.expr(&text?, Kind::Unknown, index + 1, index, reader)?,
                ))
            })
            .collect();
        let retry = error_classes(&mut table, "retry", reader);
        let on_error = table.text(reader, "on_error");
        let continue_on_error = match on_error.as_ref().map(|text| &*text.text) {
            None | Some("stop") => false,
            Some("continue") => true,
            Some(other) => {
                let message = format!("expected `stop` or `continue`, found `{other}`");
                reader.problem(on_error.map_or(0..0, |text| text.span), message);
                false
            }
        };
        let cancel_span = table.key_span("cancel");
        let cancel = table.boolean(reader, "cancel").unwrap_or(false);
        let sends = matches!(action, Some(StepAction::Sql(_) | StepAction::Batch(_)));
        if cancel && !sends && action.is_some() {
            reader.problem(
                cancel_span,
                "`cancel` requires a step with `sql` or `batch`",
            );
        }
        let receives = matches!(&action, Some(StepAction::Client(client)) if client.uses_session());
        if !sends && !receives && action.is_some() && table.has("retry_statement") {
            let message = "`retry_statement` requires a step that can fail: one with `sql`, \
                `batch` or `wait_for = \"notification\"`";
            reader.problem(table.key_span("retry_statement"), message);
        }
        let (retry_statement, attempts) = statement_retries(&mut table, reader);
        let for_each = self.for_each(index, &mut table, reader);
        let first = table.boolean(reader, "first").unwrap_or(false);
        let forever_span = table.key_span("may_wait_forever");
        let may_wait_forever = table.boolean(reader, "may_wait_forever").unwrap_or(false);
        let waits = matches!(
            action,
            None | Some(StepAction::Client(
                ClientAction::WaitForNotification | ClientAction::WaitForSignal(_)
            ))
        );
        if may_wait_forever && !waits {
            let message = "`may_wait_forever` requires a step with `wait_for` and without `poll`";
            reader.problem(forever_span, message);
        }
        let span = table.span.clone();
        table.finish(reader);
        Some(Step {
            name,
            action: action?,
            when,
            when_text,
            set,
            session: session - 1,
            retry,
            continue_on_error,
            cancel,
            retry_statement,
            attempts,
            for_each,
            first,
            may_wait_forever,
            span,
            origin: None,
        })
    }

    /// Parses the `for_each` key of the step with this index, as a loop over that step alone.
    fn for_each(
        &mut self,
        index: usize,
        table: &mut Table<'_>,
        reader: &mut Reader,
    ) -> Option<ForEach> {
        let name = table.text(reader, "for_each")?;
        let source = self.earlier_step(&name.text, index);
        let source = source.map_err(|message| reader.problem(name.span.clone(), message));
        let source = source.ok()?;
        let key = (source, Attribute::Rows);
        Some(ForEach {
            source,
            body: index..index + 1,
            rows_slot: result_slot(&mut self.layout, &mut self.last_use, key, index, &name.span),
        })
    }

    fn action(
        &mut self,
        index: usize,
        table: &mut Table<'_>,
        database: Dialect,
        reader: &mut Reader,
    ) -> Option<StepAction> {
        let present: Vec<&str> = ACTION_KEYS
            .into_iter()
            .filter(|key| table.has(key))
            .collect();
        if present.len() != 1 {
            let message = match present[..] {
                [] => format!("a step must have one of `{}`", ACTION_KEYS.join("`, `")),
                [one, two, ..] => format!("a step cannot have both `{one}` and `{two}`"),
                _ => String::new(),
            };
            reader.problem(table.span.clone(), message);
        }
        let sql = table.text_for_database(reader, "sql", database);
        let batch = table.text_for_database(reader, "batch", database);
        let sleep = table.duration(reader, "sleep");
        let app = table.text(reader, "app");
        let close = table.is_true(reader, "close");
        let other = coordination::action(table, database, reader);
        if let Some(sql) = sql {
            check_statement(&sql, database, reader);
            let mut problems = Vec::new();
            let mut resolve =
                |path: &Path<'_>| self.resolve(path, index, index).map(|(name, _)| name);
            let bound = bind(&sql, database, &mut resolve, &mut problems);
            reader.problems.append(&mut problems);
            return Some(StepAction::Sql(bound));
        }
        if let Some(batch) = batch {
            for binding in find_bindings(&batch.text, database) {
                let message = "bindings such as `:name` are not allowed in a `batch`; send this \
                    statement in a step with `sql`";
                reader.problem(batch.locate(binding), message);
            }
            return Some(StepAction::Batch(batch));
        }
        if let Some(sleep) = sleep {
            return Some(StepAction::Sleep(sleep));
        }
        if close {
            return Some(StepAction::Close);
        }
        app.map(|app| StepAction::App(app.text)).or(other)
    }

    /// Parses an expression that may read the results of steps before index `before`, and is last
    /// evaluated at step `last_use`.
    fn expr(
        &mut self,
        text: &Text,
        expected: Kind,
        before: usize,
        last_use: usize,
        reader: &mut Reader,
    ) -> Option<expr::Expr> {
        let parsed = expr::parse(text, expected, &mut |path| {
            self.resolve(path, before, last_use)
        });
        parsed.map_err(|problem| reader.problems.push(problem)).ok()
    }

    /// Resolves a name at a point where the steps before index `before` have run.
    fn resolve(
        &mut self,
        path: &Path<'_>,
        before: usize,
        last_use: usize,
    ) -> Result<(Name, Kind), String> {
        if path.is_process_index() {
            return Ok((Name::Index, Kind::Number));
        }
        let Some(attribute) = Attribute::from_path(path, false) else {
            return self.resolve_single(path.first);
        };
        let kind = attribute.kind();
        let key = (self.earlier_step(path.first, before)?, attribute);
        let slot = result_slot(
            &mut self.layout,
            &mut self.last_use,
            key,
            last_use,
            &path.span,
        );
        Ok((Name::Result(slot), kind))
    }

    /// Returns the index of the step `name`, which must be less than `before`.
    fn earlier_step(&self, name: &str, before: usize) -> Result<usize, String> {
        match self.names.iter().position(|step| **step == *name) {
            Some(step) if step < before => Ok(step),
            Some(_) => Err(format!(
                "the result of step `{name}` is not available until that step has run"
            )),
            None if name == "process" => Err("the only field of `process` is `index`".to_owned()),
            None => Err(unknown_name("step", name, &self.names)),
        }
    }

    fn resolve_single(&mut self, name: &str) -> Result<(Name, Kind), String> {
        match name {
            "process" => Ok((Name::Process, Kind::Text)),
            "round" => {
                self.reads_round = true;
                Ok((Name::Round, Kind::Number))
            }
            "now" => Ok((Name::Now, Kind::Time)),
            _ => match self.layout.vars.iter().position(|var| **var == *name) {
                Some(slot) => {
                    self.vars_read.insert(slot);
                    Ok((Name::Var(slot), Kind::Unknown))
                }
                None if self.names.iter().any(|step| **step == *name) => Err(format!(
                    "`{name}` is a step; select one of its attributes, as in `{name}.rows`"
                )),
                None => Err(unknown_name("variable", name, &self.layout.vars)),
            },
        }
    }
}

/// Makes consecutive steps with the same `for_each` the body of one loop, and checks its source.
fn join_loops(steps: &mut [Step], reader: &mut Reader) {
    let source = |step: &Step| step.for_each.as_ref().map(|for_each| for_each.source);
    for step in &*steps {
        let Some(rows) = source(step).map(|source| &steps[source]) else {
            continue;
        };
        let reason = match &rows.action {
            _ if rows.for_each.is_some() => "it is part of a loop itself",
            StepAction::Sql(_) | StepAction::Batch(_) => continue,
            _ => "it sends no SQL",
        };
        let message = format!("`for_each` cannot name `{}`, because {reason}", rows.name);
        reader.problem(step.span.clone(), message);
    }
    let mut start = 0;
    for run in steps.chunk_by_mut(|a, b| source(a) == source(b)) {
        let body = start..start + run.len();
        start = body.end;
        for for_each in run.iter_mut().filter_map(|step| step.for_each.as_mut()) {
            for_each.body = body.clone();
        }
    }
}

/// Reports the columns that are read from steps that send no SQL and cannot have them. The columns
/// of a statement are checked when it runs.
pub(super) fn check_results(program: &Program, reader: &mut Reader) {
    let layout = &program.layout;
    for ((step, attribute), span) in layout.results.iter().zip(&layout.result_spans) {
        let (step, Some(column)) = (&program.steps[*step], attribute.column()) else {
            continue;
        };
        let (columns, instead): (&[&str], _) = match &step.action {
            StepAction::Sql(_) | StepAction::Batch(_) => continue,
            StepAction::Choose(_) if matches!(attribute, Attribute::List(_)) => (&[], "no list"),
            StepAction::Choose(_) => (&["value"], "only `value`"),
            StepAction::Client(action) if action.uses_session() => (
                &ClientAction::NOTIFICATION_COLUMNS,
                "only `channel`, `payload`",
            ),
            _ => (&[], "no columns"),
        };
        if !columns.contains(&column) {
            let name = &step.name;
            let message = format!("`{name}.{column}` is read, but the step returns {instead}");
            reader.problem(span.clone(), message);
        }
    }
}

/// Returns the slot for an attribute of a step, which is read at `span`. Allocates it if needed,
/// and keeps it live until step `last_use`.
pub(super) fn result_slot(
    layout: &mut Layout,
    last_uses: &mut Vec<usize>,
    key: (usize, Attribute),
    last_use: usize,
    span: &Range<usize>,
) -> usize {
    let slot = layout
        .results
        .iter()
        .position(|candidate| *candidate == key);
    let slot = slot.unwrap_or_else(|| {
        layout.results.push(key);
        layout.result_spans.push(span.clone());
        last_uses.push(0);
        layout.results.len() - 1
    });
    last_uses[slot] = last_uses[slot].max(last_use);
    slot
}

/// Formats an error for an unknown name, suggesting a similar known name if there is one.
pub(crate) fn unknown_name(kind: &str, name: &str, candidates: &[Arc<str>]) -> String {
    let candidates: Vec<&str> = candidates.iter().map(|name| &**name).collect();
    match nearest(name, &candidates) {
        Some(near) => format!("unknown {kind} `{name}`; did you mean `{near}`?"),
        None => format!("unknown {kind} `{name}`"),
    }
}

pub(super) fn check_name(name: &str, span: &Range<usize>, kind: &str, reader: &mut Reader) {
    if !name.starts_with(is_word_start) || !name.chars().all(is_word) {
        let message =
            format!("`{name}` is not a valid name for {kind}: use only letters, digits and `_`");
        reader.problem(span.clone(), message);
    } else if RESERVED.contains(&name) {
        let message = format!("`{name}` is a reserved word and cannot name {kind}");
        reader.problem(span.clone(), message);
    }
}

/// Checks that `sql` contains exactly one statement.
pub(super) fn check_statement(sql: &Text, database: Dialect, reader: &mut Reader) {
    let statements = rowlock_model::sql_text::statements(&sql.text, database);
    match &statements[..] {
        [] => reader.problem(sql.span.clone(), "expected an SQL statement"),
        [_] => {}
        [_, second, ..] => {
            let message = "`sql` must be a single statement; use `batch` for several";
            reader.problem(sql.locate(second.clone()), message);
        }
    }
}

/// Parses the keys `retry_statement` and `attempts`.
fn statement_retries(table: &mut Table<'_>, reader: &mut Reader) -> (Vec<ErrorClass>, Option<u32>) {
    let span = table.key_span("attempts");
    let attempts = table.integer(reader, "attempts", 1..=1000);
    if attempts.is_some() && !table.has("retry_statement") {
        reader.problem(span, "`attempts` requires `retry_statement`");
    }
    let classes = error_classes(table, "retry_statement", reader);
    (classes, attempts.map(|attempts| attempts as u32))
}

fn error_classes(table: &mut Table<'_>, key: &'static str, reader: &mut Reader) -> Vec<ErrorClass> {
    let texts = table.texts(reader, key).unwrap_or_default();
    texts
        .iter()
        .filter_map(|text| error_class(text, reader))
        .collect()
}

fn error_class(text: &Text, reader: &mut Reader) -> Option<ErrorClass> {
    let found = ErrorClass::NAMED
        .iter()
        .find(|(name, _)| *name == &*text.text);
    if found.is_none() {
        let candidates: Vec<Arc<str>> =
            ErrorClass::NAMED.iter().map(|(n, _)| (*n).into()).collect();
        reader.problem(
            text.span.clone(),
            unknown_name("error class", &text.text, &candidates),
        );
    }
    found.map(|(_, class)| *class)
}

/// Parses a list of names, such as `databases` or `isolation`.
pub(super) fn parse_list<T: FromStr<Err: ToString> + Ord + Copy>(
    table: &mut Table<'_>,
    key: &'static str,
    reader: &mut Reader,
) -> Option<Vec<(T, Range<usize>)>> {
    let texts = table.texts(reader, key)?;
    Some(parse_items(texts, reader))
}

/// Parses each name, and reports invalid names and duplicates.
pub(super) fn parse_items<T: FromStr<Err: ToString> + Ord + Copy>(
    texts: Vec<Text>,
    reader: &mut Reader,
) -> Vec<(T, Range<usize>)> {
    let mut values: Vec<(T, Range<usize>)> = Vec::new();
    for text in texts {
        match text.text.parse::<T>() {
            Ok(value) if values.iter().any(|(v, _)| *v == value) => {
                reader.problem(text.span, format!("`{}` is listed twice", text.text));
            }
            Ok(value) => values.push((value, text.span)),
            Err(error) => reader.problem(text.span, error.to_string()),
        }
    }
    values
}
