//! The interpreter for mysqltest scripts. It executes commands against a harness and collects their
//! output.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, Dialect, ErrorClass, QueryResult};
use rowlock_scenarios::SESSIONS_MAX;
use rowlock_scenarios::files::{FileKind, read_named_bytes};
use rowlock_scenarios::harness::{Harness, StatementResult};

use super::TestError;
use super::parse::{Block, Command, Node, parse};
use super::print::{ResultFormat, text};

/// The maximum time to wait for a statement's result.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval at which to poll for a statement's result.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum nesting depth of `source` commands, which is that of mysqltest.
const SOURCE_DEPTH_MAX: usize = 16;

/// The maximum size of a command after its variables are expanded, in bytes.
const EXPANDED_MAX: usize = 16 << 20;

/// The results of a statement, and the error that terminated it, if any.
#[derive(Clone, Debug, Default)]
struct Results {
    replies: Vec<QueryResult>,
    error: Option<DbError>,
}

#[derive(Debug)]
struct Connection {
    name: String,
    id: SessionId,
    /// Whether a statement is in flight or its results have not been reaped yet.
    sent: bool,
    results: Option<Results>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InfoMode {
    Off,
    Once,
    On,
}

pub(super) struct Tester<'a> {
    harness: &'a mut dyn Harness,
    root: PathBuf,
    output: String,
    variables: BTreeMap<String, String>,
    connections: Vec<Connection>,
    current: Option<String>,
    format: ResultFormat,
    logs_queries: bool,
    logs_results: bool,
    logs_connections: bool,
    shows_warnings: bool,
    /// Whether to print affected row counts (`enable_info`), either always or for the next
    /// statement only.
    shows_info: InfoMode,
    /// The users that the script created. Their connections run as root, so any behavior that
    /// depends on privileges appears as a difference from the result file.
    users: Vec<String>,
    aborts_on_error: bool,
    /// The errors that the next statement is allowed to return.
    expected_errors: Vec<String>,
    /// Whether the next statement is sent without waiting for its result.
    send_only: bool,
    ended: bool,
    /// The number of `source` commands that are running.
    source_depth: usize,
}

impl<'a> Tester<'a> {
    pub(super) fn new(harness: &'a mut dyn Harness, root: &Path) -> Tester<'a> {
        // MariaDB's mysqltest logs connection commands by default.
        let logs_connections = harness.dialect() == Dialect::MariaDb;
        let mut variables = BTreeMap::new();
        // The defaults that the suite runner sets when none of these protocol modes is enabled.
        for mode in ["CURSOR", "PS", "SP", "VIEW", "OPT_TRACE", "JSON_EXPLAIN"] {
            variables.insert(format!("{mode}_PROTOCOL"), "0".to_owned());
        }
        Tester {
            harness,
            root: root.to_owned(),
            output: String::new(),
            variables,
            connections: Vec::new(),
            current: None,
            format: ResultFormat::default(),
            logs_queries: true,
            logs_results: true,
            logs_connections,
            shows_warnings: true,
            shows_info: InfoMode::Off,
            users: Vec::new(),
            aborts_on_error: true,
            expected_errors: Vec::new(),
            send_only: false,
            ended: false,
            source_depth: 0,
        }
    }

    pub(super) fn into_output(self) -> String {
        self.output
    }

    pub(super) fn run(&mut self, script: &Path) -> Result<(), TestError> {
        self.harness.reset(&[])?;
        self.open("default")?;
        self.run_file(script)
    }

    fn run_file(&mut self, path: &Path) -> Result<(), TestError> {
        let bytes = read_named_bytes(path, FileKind::Sql)
            .map_err(|error| TestError::File(format!("{}: {error}", path.display())))?;
        let nodes = parse(&String::from_utf8_lossy(&bytes))?;
        let directory = path.parent().unwrap_or(Path::new("")).to_owned();
        self.run_nodes(&nodes, &directory)
    }

    fn run_nodes(&mut self, nodes: &[Node], directory: &Path) -> Result<(), TestError> {
        for node in nodes {
            if self.ended {
                break;
            }
            match node {
                Node::Command(command) => {
                    self.check_limits(&command.text, command.line)?;
                    self.run_command(command, directory)?;
                }
                Node::Block(block) => self.run_block(block, directory)?,
            }
        }
        Ok(())
    }

    /// Fails if a limit has been reached, or if `text` is too large to expand.
    fn check_limits(&mut self, text: &str, line: usize) -> Result<(), TestError> {
        if let Some(simulation) = self.harness.simulation() {
            simulation.check_limits()?;
        }
        let sizes = text.split('$').skip(1).map(|rest| {
            let mut names = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let value = names.next().and_then(|name| self.variables.get(name));
            value.map_or(0, String::len)
        });
        if sizes.sum::<usize>() > EXPANDED_MAX {
            Err(TestError::script(line, "the variables are too large"))
        } else {
            Ok(())
        }
    }

    fn run_block(&mut self, block: &Block, directory: &Path) -> Result<(), TestError> {
        while !self.ended && self.eval_condition(&block.condition, block.line)? {
            self.run_nodes(&block.body, directory)?;
            if !block.is_loop {
                break;
            }
        }
        Ok(())
    }

    /// Evaluates a condition: `$x`, `!$x`, `` `query` `` or `$x == text`.
    fn eval_condition(&mut self, condition: &str, line: usize) -> Result<bool, TestError> {
        self.check_limits(condition, line)?;
        let (negated, condition) = match condition.strip_prefix('!') {
            Some(rest) => (true, rest.trim()),
            None => (false, condition),
        };
        if condition.starts_with('$') {
            for operator in ["==", "!=", "<=", ">=", "<", ">"] {
                let Some((left, right)) = condition.split_once(operator) else {
                    continue;
                };
                let left = self.eval(left.trim(), line)?;
                let right = self.eval(right.trim().trim_matches(['\'', '"']), line)?;
                let order = match (left.parse::<i64>(), right.parse::<i64>()) {
                    (Ok(left), Ok(right)) => left.cmp(&right),
                    _ => left.to_lowercase().cmp(&right.to_lowercase()),
                };
                let holds = match operator {
                    "==" => order.is_eq(),
                    "!=" => order.is_ne(),
                    "<=" => order.is_le(),
                    ">=" => order.is_ge(),
                    "<" => order.is_lt(),
                    _ => order.is_gt(),
                };
                return Ok(holds != negated);
            }
        }
        let value = self.eval(condition, line)?;
        let value = value.trim();
        Ok((!value.is_empty() && value != "0") != negated)
    }

    /// Evaluates a mysqltest expression.
    fn eval(&mut self, expression: &str, line: usize) -> Result<String, TestError> {
        if let Some(query) = expression
            .strip_prefix('`')
            .and_then(|e| e.strip_suffix('`'))
        {
            let query = self.expand_variables(query);
            let result = self.internal_query(&query, line)?;
            let row = result.rows.first();
            return Ok(row.map_or_else(String::new, |row| {
                let values: Vec<String> = row.iter().map(text).collect();
                values.join("\t")
            }));
        }
        let query_arguments = expression
            .strip_prefix("query_get_value(")
            .and_then(|e| e.strip_suffix(')'));
        if let Some(arguments) = query_arguments {
            let arguments = self.expand_variables(arguments);
            let mut parts = arguments.rsplitn(3, ',');
            let row = parts.next();
            let column = parts.next();
            let query = parts.next();
            let (Some(row), Some(column), Some(query)) = (row, column, query) else {
                return Err(TestError::script(
                    line,
                    "query_get_value requires three arguments",
                ));
            };
            let result = self.internal_query(query.trim().trim_matches('"'), line)?;
            let matches_name = |name: &str| name.eq_ignore_ascii_case(column.trim());
            let column = result.columns.iter().position(|c| matches_name(&c.name));
            let row = row
                .trim()
                .parse::<usize>()
                .ok()
                .and_then(|n| n.checked_sub(1));
            let value = row
                .and_then(|row| result.rows.get(row))
                .zip(column)
                .and_then(|(row, column)| row.get(column));
            return Ok(value.map_or_else(|| "No such row".to_owned(), text));
        }
        Ok(self.expand_variables(expression))
    }

    /// Substitutes variables in `source`. Unset variables expand to the empty string.
    fn expand_variables(&self, source: &str) -> String {
        let mut out = String::new();
        let mut rest = source;
        while let Some(at) = rest.find('$') {
            if let Some(before) = rest[..at].strip_suffix('\\') {
                out += before;
                out.push('$');
                rest = &rest[at + 1..];
                continue;
            }
            out += &rest[..at];
            rest = &rest[at + 1..];
            let end = rest
                .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .unwrap_or(rest.len());
            match end {
                0 => out.push('$'),
                _ => out += self.variables.get(&rest[..end]).map_or("", String::as_str),
            }
            rest = &rest[end..];
        }
        out + rest
    }

    fn print(&mut self, line: &str) {
        self.output += line;
        self.output.push('\n');
    }

    fn run_command(&mut self, command: &Command, directory: &Path) -> Result<(), TestError> {
        let line = command.line;
        let rest = command.rest.as_str();
        match command.word.as_str() {
            "" => return self.run_statement(rest, command),
            "eval" | "evalp" => return self.run_statement(&self.expand_variables(rest), command),
            "send" | "send_eval" => {
                self.send_only = true;
                if !rest.is_empty() {
                    let sql = match command.word.as_str() {
                        "send" => rest.to_owned(),
                        _ => self.expand_variables(rest),
                    };
                    return self.run_statement(&sql, command);
                }
            }
            "reap" => return self.reap(line, ""),
            "echo" => {
                let text = self.expand_variables(rest);
                self.print(&text);
            }
            "let" => self.assign(rest, line)?,
            "inc" => self.increment(rest, 1),
            "dec" => self.increment(rest, -1),
            "source" => {
                let name = first_word(&self.expand_variables(rest));
                if self.handle_builtin_include(&name, line)? {
                    return Ok(());
                }
                let candidates = [directory.join(&name), self.root.join(&name)];
                let found = candidates.into_iter().find(|candidate| candidate.is_file());
                let path = found
                    .ok_or_else(|| TestError::script(line, format!("file `{name}` not found")))?;
                if self.source_depth == SOURCE_DEPTH_MAX {
                    return Err(TestError::script(line, "`source` is nested too deeply"));
                }
                self.source_depth += 1;
                self.run_file(&path)?;
                self.source_depth -= 1;
            }
            "error" => {
                let names = rest.split(',').map(|name| name.trim().to_owned());
                self.expected_errors = names.collect();
            }
            "connect" => self.connect(command)?,
            "connection" => {
                let name = first_word(&self.expand_variables(rest));
                self.switch(&name, line)?;
            }
            "disconnect" | "dirty_close" => self.disconnect(&command.word, rest, line)?,
            "sleep" | "real_sleep" => {
                let seconds: f64 = self.expand_variables(rest).trim().parse().unwrap_or(0.0);
                let time = Duration::try_from_secs_f64(seconds);
                self.sleep(time.map_err(|_| TestError::script(line, "invalid time to sleep"))?)?;
            }
            "replace_result" => {
                let words = words(&self.expand_variables(rest));
                self.format.text_replacements = pairs(words);
            }
            "replace_column" => {
                let pairs = pairs(words(&self.expand_variables(rest))).into_iter();
                let numbered = |(n, text): (String, String)| Some((n.parse().ok()?, text));
                self.format.column_replacements = pairs.filter_map(numbered).collect();
            }
            "enable_info" if rest.eq_ignore_ascii_case("once") => self.shows_info = InfoMode::Once,
            "enable_info" => self.shows_info = InfoMode::On,
            "disable_info" => self.shows_info = InfoMode::Off,
            "sorted_result" => self.format.is_sorted = true,
            "vertical_results" => self.format.is_vertical = true,
            "horizontal_results" => self.format.is_vertical = false,
            "exit" => self.ended = true,
            "die" => return Err(TestError::script(line, self.expand_variables(rest))),
            "skip" => return Err(TestError::Skipped(self.expand_variables(rest))),
            other => self.set_option(other),
        }
        Ok(())
    }

    /// Handles include files that check the server's build (InnoDB is always present) or wait for
    /// the server. Returns whether `file` was handled. The harness already waits for sessions to
    /// end and for each statement to complete or block.
    fn handle_builtin_include(&mut self, file: &str, line: usize) -> Result<bool, TestError> {
        match file.strip_prefix("include/") {
            Some(
                "count_sessions.inc"
                | "wait_until_count_sessions.inc"
                | "wait_until_disconnected.inc"
                | "have_innodb.inc",
            ) => self.collect()?,
            Some("wait_condition.inc") => self.wait_for_condition(line)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Polls the query in `$wait_condition` until it returns true. If the simulator does not
    /// support the query, returns immediately: every session is already idle or blocked, which is
    /// the state that such queries wait for.
    fn wait_for_condition(&mut self, line: usize) -> Result<(), TestError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(120);
        const MAX_POLLS: usize = 250;
        let condition = self.variables.get("wait_condition").cloned();
        let condition = self.expand_variables(&condition.unwrap_or_default());
        for _ in 0..MAX_POLLS {
            self.collect()?;
            let result = match self.internal_query(&condition, line) {
                Err(TestError::Unsupported(_)) => return Ok(()),
                result => result?,
            };
            let value = result
                .rows
                .first()
                .map_or_else(String::new, |row| text(&row[0]));
            if !matches!(value.as_str(), "" | "0" | "NULL") {
                return Ok(());
            }
            self.sleep(POLL_INTERVAL)?;
        }
        let message = format!("timed out waiting for condition: {condition}");
        Err(TestError::script(line, message))
    }

    fn set_option(&mut self, word: &str) {
        let (on, option) = match word.split_once('_') {
            Some(("enable", option)) => (true, option),
            Some(("disable", option)) => (false, option),
            // The remaining commands concern optimizer and parser modes that other runners
            // configure.
            _ => return,
        };
        match option {
            "query_log" => self.logs_queries = on,
            "result_log" => self.logs_results = on,
            "connect_log" => self.logs_connections = on,
            "warnings" => self.shows_warnings = on,
            "abort_on_error" => self.aborts_on_error = on,
            // The client protocol options have no effect here.
            _ => {}
        }
    }

    fn assign(&mut self, text: &str, line: usize) -> Result<(), TestError> {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| TestError::script(line, "expected `=` in `let`"))?;
        let value = self.eval(value.trim(), line)?;
        let name = name.trim().trim_start_matches('$').to_owned();
        self.variables.insert(name, value);
        // A query in `let` consumes the errors expected for the next statement.
        self.expected_errors.clear();
        Ok(())
    }

    fn increment(&mut self, variable: &str, by: i64) {
        let name = variable.trim().trim_start_matches('$').to_owned();
        let value: i64 = self
            .variables
            .get(&name)
            .and_then(|v| v.trim().parse().ok())
            .unwrap_or(0);
        self.variables
            .insert(name, value.wrapping_add(by).to_string());
    }

    fn open(&mut self, name: &str) -> Result<(), TestError> {
        let id = self.harness.connect(name, None)?;
        if usize::from(id.0) >= SESSIONS_MAX {
            let feature = format!("more than {SESSIONS_MAX} connections in one script");
            return Err(TestError::Unsupported(feature));
        }
        self.connections.push(Connection {
            name: name.to_owned(),
            id,
            sent: false,
            results: None,
        });
        self.current = Some(name.to_owned());
        Ok(())
    }

    fn connect(&mut self, command: &Command) -> Result<(), TestError> {
        let line = command.line;
        let arguments = self.expand_variables(&command.rest);
        let inner = arguments
            .trim()
            .trim_start_matches('(')
            .trim_end_matches(')');
        let mut parts = inner.split(',').map(str::trim);
        let name = parts.next().unwrap_or_default().to_owned();
        let user = parts.nth(1).unwrap_or_default();
        let is_created = self.users.iter().any(|created| created == user);
        if !matches!(user, "" | "root") && !is_created {
            let feature = format!("line {line}: connecting as a user other than root");
            return Err(TestError::Unsupported(feature));
        }
        if self.connections.iter().any(|c| c.name == name) {
            return Err(TestError::script(
                line,
                format!("connection `{name}` is already open"),
            ));
        }
        if self.logs_connections && self.logs_queries {
            let text = self.expand_variables(&command.text);
            let text = text.replacen('(', " ", 1).replace(')', "");
            self.print(&format!("{};", text.trim_end()));
        }
        self.open(&name)
    }

    fn switch(&mut self, name: &str, line: usize) -> Result<(), TestError> {
        if !self.connections.iter().any(|c| c.name == name) {
            return Err(TestError::script(
                line,
                format!("unknown connection `{name}`"),
            ));
        }
        if self.logs_connections && self.logs_queries {
            self.print(&format!("connection {name};"));
        }
        self.current = Some(name.to_owned());
        Ok(())
    }

    fn disconnect(&mut self, word: &str, name: &str, line: usize) -> Result<(), TestError> {
        let name = first_word(&self.expand_variables(name));
        let at = self.connections.iter().position(|c| c.name == name);
        let at =
            at.ok_or_else(|| TestError::script(line, format!("unknown connection `{name}`")))?;
        let closed = self.connections.remove(at);
        self.harness.terminate(closed.id)?;
        self.collect()?;
        if self.logs_connections && self.logs_queries {
            self.print(&format!("{word} {name};"));
        }
        if self.current.as_ref() == Some(&name) {
            self.current = None;
        }
        Ok(())
    }

    fn connection(&mut self, line: usize) -> Result<&mut Connection, TestError> {
        let current = self.current.clone();
        let found = self
            .connections
            .iter_mut()
            .find(|c| Some(&c.name) == current.as_ref());
        found.ok_or_else(|| TestError::script(line, "no connection is open"))
    }

    /// Sends a statement on the current connection.
    fn send(&mut self, sql: &str, line: usize) -> Result<(), TestError> {
        let connection = self.connection(line)?;
        if connection.sent {
            let name = connection.name.clone();
            let message = format!("connection `{name}` has pending results; use `reap` first");
            return Err(TestError::script(line, message));
        }
        connection.sent = true;
        connection.results = None;
        let statement = Statement {
            // Routine bodies, multiple statements and `CALL`, which can return several results, are
            // sent as a batch.
            batch: sql.contains(';') || begins_with(sql, "call"),
            ..Statement::new(sql, Vec::new())
        };
        let id = connection.id;
        self.harness.send(id, &statement)?;
        Ok(())
    }

    /// Stores the results of all completed statements on their connections.
    fn collect(&mut self) -> Result<(), TestError> {
        for completion in self.harness.settle(None)? {
            let session = completion.session;
            let Some(connection) = self.connections.iter_mut().find(|c| c.id == session) else {
                continue;
            };
            connection.results = Some(match completion.result {
                StatementResult::Exec(Ok(result)) => Results {
                    replies: vec![result],
                    error: None,
                },
                StatementResult::Exec(Err(error)) | StatementResult::Batch(Err(error)) => Results {
                    replies: Vec::new(),
                    error: Some(error),
                },
                StatementResult::Batch(Ok(batch)) => Results {
                    replies: batch.replies,
                    error: batch.error,
                },
            });
        }
        Ok(())
    }

    fn sleep(&mut self, time: Duration) -> Result<(), TestError> {
        self.harness.advance(time)?;
        self.collect()
    }

    /// Waits for the results of the current connection.
    fn wait_for_results(&mut self, line: usize) -> Result<Results, TestError> {
        let mut waited = Duration::ZERO;
        loop {
            self.collect()?;
            let connection = self.connection(line)?;
            if let Some(results) = connection.results.take() {
                connection.sent = false;
                return Ok(results);
            }
            if waited > STATEMENT_TIMEOUT {
                return Err(TestError::script(
                    line,
                    "timed out waiting for a statement's result",
                ));
            }
            self.harness.advance(POLL_INTERVAL)?;
            waited += POLL_INTERVAL;
        }
    }

    /// Runs an internal query, whose result is not printed.
    fn internal_query(&mut self, sql: &str, line: usize) -> Result<QueryResult, TestError> {
        self.send(sql, line)?;
        let mut results = self.wait_for_results(line)?;
        match results.error {
            Some(error) if error.class == ErrorClass::Unsupported => {
                Err(TestError::Unsupported(error.message.to_string()))
            }
            Some(error) if self.expected_errors.is_empty() => {
                Err(TestError::script(line, format!("`{sql}` failed: {error}")))
            }
            Some(_) => Ok(QueryResult::default()),
            None => Ok(results.replies.pop().unwrap_or_default()),
        }
    }

    fn run_statement(&mut self, sql: &str, command: &Command) -> Result<(), TestError> {
        if self.logs_queries {
            let text = self.format.text(&format!("{sql}{}", command.delimiter));
            self.print(&text);
        }
        if sql
            .trim_start()
            .to_lowercase()
            .contains("call mtr.add_suppression")
        {
            // Suppressions only affect the server's error log, which is not checked.
            self.expected_errors.clear();
            return Ok(());
        }
        if let Some(users) = account_statement_users(sql) {
            self.users.extend(users);
            self.expected_errors.clear();
            return Ok(());
        }
        if self.current.is_none() {
            return self.report_closed_connection(command.line);
        }
        let previous_warnings = if self.shows_warnings && preserves_warnings(sql) {
            self.warnings(command.line)?
        } else {
            String::new()
        };
        self.send(sql, command.line)?;
        if std::mem::take(&mut self.send_only) {
            self.format.reset_statement_options();
            // Make sure that the statement has started before the next command runs.
            return self.collect();
        }
        self.reap(command.line, &previous_warnings)
    }

    /// Reports the error for a statement sent on a closed connection.
    fn report_closed_connection(&mut self, line: usize) -> Result<(), TestError> {
        let error = DbError::new(ErrorClass::Other, "2006", "MySQL server has gone away");
        let results = Results {
            replies: Vec::new(),
            error: Some(error),
        };
        self.print_results(results, line, "")
    }

    /// Waits for the pending results and prints them. Warnings identical to `previous_warnings` are
    /// left over from an earlier statement and are not printed.
    fn reap(&mut self, line: usize, previous_warnings: &str) -> Result<(), TestError> {
        if !self.connection(line)?.sent {
            return Err(TestError::script(line, "`reap` without a preceding `send`"));
        }
        let results = self.wait_for_results(line)?;
        self.print_results(results, line, previous_warnings)
    }

    fn print_results(
        &mut self,
        results: Results,
        line: usize,
        previous_warnings: &str,
    ) -> Result<(), TestError> {
        let number = results.error.as_ref().map_or("0", |error| &error.code);
        self.variables
            .insert("mysql_errno".to_owned(), number.to_owned());
        let mut text = String::new();
        for result in &results.replies {
            if !result.columns.is_empty() {
                text += &self.format.rows(result);
            }
        }
        let expected = std::mem::take(&mut self.expected_errors);
        match &results.error {
            Some(error) if error.class == ErrorClass::Unsupported => {
                let feature = format!("line {line}: {}", error.message);
                return Err(TestError::Unsupported(feature));
            }
            Some(error) if expected.is_empty() && self.aborts_on_error => {
                return Err(TestError::script(
                    line,
                    format!("statement failed: {error}"),
                ));
            }
            Some(error) => {
                text += &match &*expected {
                    [] | [_] => self.format.error(error),
                    // If the list starts with 0, both success and failure are accepted and nothing
                    // is printed.
                    [first, ..] if first == "0" => String::new(),
                    _ => "Got one of the listed errors\n".to_owned(),
                };
            }
            None => {
                let info = self.info(&results, line)?;
                if self.shows_warnings {
                    let warnings = self.warnings(line)?;
                    if warnings != previous_warnings {
                        text += &warnings;
                    }
                }
                text += &info;
            }
        }
        if self.shows_info == InfoMode::Once {
            self.shows_info = InfoMode::Off;
        }
        if self.logs_results {
            self.output += &text;
        }
        self.format.reset_statement_options();
        Ok(())
    }

    /// Formats the `enable_info` output: `affected rows: 1` and the server's info string.
    fn info(&mut self, results: &Results, line: usize) -> Result<String, TestError> {
        if self.shows_info == InfoMode::Off {
            return Ok(String::new());
        }
        let id = self.connection(line)?.id;
        let Some(info_string) = self
            .harness
            .mysql_client()
            .and_then(|client| client.info(id))
        else {
            let feature = format!("line {line}: the server's info string (`enable_info`)");
            return Err(TestError::Unsupported(feature));
        };
        let rows = results.replies.last().map_or(0, |result| {
            if result.columns.is_empty() {
                result.affected
            } else {
                result.rows.len() as u64
            }
        });
        let mut text = format!("affected rows: {rows}\n");
        if !info_string.is_empty() {
            text += &format!("info: {info_string}\n");
        }
        Ok(text)
    }

    /// Fetches and formats the warnings of the last statement.
    fn warnings(&mut self, line: usize) -> Result<String, TestError> {
        self.send("SHOW WARNINGS", line)?;
        let results = self.wait_for_results(line)?;
        let rows = results
            .replies
            .first()
            .map_or(&[][..], |result| &result.rows);
        if rows.is_empty() {
            return Ok(String::new());
        }
        let mut out = "Warnings:\n".to_owned();
        for row in rows {
            let values: Vec<String> = row.iter().map(text).collect();
            out += &values.join("\t");
            out.push('\n');
        }
        Ok(self.format.text(&out))
    }
}

/// Returns whether a statement without warnings of its own preserves those of the previous
/// statement. Statements that use no tables do so (MySQL manual, `SHOW WARNINGS`).
fn preserves_warnings(sql: &str) -> bool {
    let lower = sql.trim_start().to_lowercase();
    let word: String = lower
        .chars()
        .take_while(char::is_ascii_alphabetic)
        .collect();
    match word.as_str() {
        "select" => !lower.contains("from"),
        "create" => matches!(lower.split_whitespace().nth(1), Some("database" | "schema")),
        "begin" | "commit" | "do" | "release" | "rollback" | "savepoint" | "set" | "start"
        | "unlock" | "use" | "xa" => true,
        _ => false,
    }
}

/// Returns the users named by an account management statement, or `None` for other statements. Such
/// statements are not sent, because everything runs as root.
fn account_statement_users(sql: &str) -> Option<Vec<String>> {
    let lower = sql.trim().to_lowercase();
    let words: Vec<&str> = lower.split_whitespace().collect();
    let list = match words[..] {
        ["create" | "drop", "user", ..] => lower.split_once("user")?.1,
        ["grant", ..] => lower.split_once(" to ")?.1,
        _ => return None,
    };
    let list = list
        .trim_start_matches(" if not exists")
        .trim_start_matches(" if exists");
    let name = |user: &str| {
        let name = user.split('@').next().unwrap_or_default().trim();
        name.trim_matches(['\'', '"', '`']).to_owned()
    };
    Some(list.split(',').map(name).collect())
}

fn begins_with(sql: &str, word: &str) -> bool {
    let prefix = sql.trim_start().get(..word.len());
    prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(word))
}

fn first_word(text: &str) -> String {
    text.split_whitespace()
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Splits text into words, removing quotes.
fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '\'' | '"' => {
                let inner = &rest[1..];
                inner.split_once(first).unwrap_or((inner, ""))
            }
            _ => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word.to_owned());
        rest = after.trim_start();
    }
    words
}

fn pairs(words: Vec<String>) -> Vec<(String, String)> {
    let mut words = words.into_iter();
    let mut pairs = Vec::new();
    while let Some(from) = words.next() {
        pairs.push((from, words.next().unwrap_or_default()));
    }
    pairs
}
