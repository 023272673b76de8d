//! Collects the differences between a counterexample and the run of its programs on a real server.
//!
//! Statements and results are compared by [`Comparison`], as in a replay. This module fills in what
//! the proxy cannot decode, such as the types of some values, and records which results could not
//! be compared.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::schedule::{Event, Statement};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Violation;
use rowlock_model::{Dialect, Outcome, QueryResult, Row, Value, sql_text};
use rowlock_scenarios::Case;
use rowlock_scenarios::replay::{Comparison, ObservedOutcome, describe};

use crate::postgres::decode::{self, Format};
use crate::postgres::encode;
use crate::postgres::types::TypeNames;
use crate::search::shape::shape;

/// Returns whether the number of affected rows is meaningful for this command, as it is for a write
/// or a `CALL`.
fn counts_rows(verb: Verb) -> bool {
    verb.is_write() || verb == Verb::Call
}

/// The values on the real server that differ from the simulator's, each with a description of the
/// difference. The key is the index of the event, whether the value is in the result (true) or in
/// the statement (false), and the position of the value there.
pub(super) type OtherValues = BTreeMap<(usize, bool, usize), (Value, String)>;

/// The differences between a counterexample of the simulator and one run of it on a real server.
pub(super) struct Differences<'a> {
    violation: &'a Violation,
    dialect: Dialect,
    comparison: Comparison,
    /// A description of the first difference between the real server's run and the simulator's.
    pub(super) first: Option<String>,
    /// Describes the first difference that is more than a differing value, such as another
    /// statement or another number of rows. Such differences are not listed in `values`.
    pub(super) first_in_form: Option<String>,
    pub(super) values: OtherValues,
    /// Whether the run differs in more than values, so that the programs may have taken other
    /// paths.
    pub(super) has_diverged: bool,
    /// A message about the first result that could not be fully compared with the simulator's.
    /// Statements that use no table, sequence or lock do not count.
    pub(super) uncompared: Option<String>,
    /// The statements whose results differed from the simulator's or could not be compared, but are
    /// ignored because they use no table, sequence or lock. An example is `SELECT version()`.
    pub(super) ignored: Vec<Arc<str>>,
    /// The outcome of each event of the schedule on the real server, or `None` if the event has not
    /// been compared with the simulator.
    pub(super) outcomes: Vec<Option<ObservedOutcome>>,
}

impl<'a> Differences<'a> {
    pub(super) fn new(
        case: &Case,
        violation: &'a Violation,
        server_ids: &[(ServerIdKind, i64)],
    ) -> Differences<'a> {
        let setup = case.setup.as_ref().map_or("", |setup| &*setup.text);
        Differences {
            violation,
            dialect: case.database,
            comparison: Comparison::for_programs(server_ids, setup),
            first: None,
            first_in_form: None,
            values: OtherValues::new(),
            has_diverged: false,
            uncompared: None,
            ignored: Vec::new(),
            outcomes: vec![None; violation.schedule.events.len()],
        }
    }

    fn event(&self, number: usize) -> &'a Event {
        &self.violation.schedule.events[number]
    }

    /// Returns whether, on the simulator, an event used no table, sequence or lock. Its result then
    /// describes the server or the session, like those that drivers ask for when they connect.
    pub(super) fn is_local(&self, number: usize) -> bool {
        self.violation
            .trace
            .iter()
            .any(|trace| trace.local_steps.contains(&number))
    }

    /// Records a difference from the simulator at the event with index `number`, and notes that the
    /// programs may no longer be running the same code as in the counterexample.
    pub(super) fn diverge(&mut self, number: usize, description: String) {
        self.has_diverged = true;
        self.differ(number, description);
    }

    fn differ(&mut self, number: usize, description: String) {
        let text = || format!("at event {}, {description}", number + 1);
        self.first.get_or_insert_with(text);
        self.first_in_form.get_or_insert_with(text);
    }

    /// Records where the simulator's values (`expected`) and the server's (`actual`) differ in the
    /// event `number`. They come from its result if `is_result` is true, and otherwise from its
    /// statement. Each differing value is kept, so that another run can show whether it is merely
    /// generated, like a timestamp.
    fn differ_in_values(
        &mut self,
        (number, is_result): (usize, bool),
        [expected, actual]: [&[Value]; 2],
        description: String,
    ) {
        let text = format!("at event {}, {description}", number + 1);
        let mut differs = |at: &usize| {
            !self
                .comparison
                .rows_match(&expected[*at..=*at], &actual[*at..=*at])
        };
        let positions: Vec<usize> = if expected.len() == actual.len() {
            (0..actual.len()).filter(&mut differs).collect()
        } else {
            Vec::new()
        };
        if positions.is_empty() {
            return self.differ(number, description);
        }
        for at in positions {
            self.values
                .insert((number, is_result, at), (actual[at].clone(), text.clone()));
        }
        self.first.get_or_insert(text);
    }

    /// Describes the first difference from the simulator that is not just a generated value, such
    /// as a timestamp. `earlier` has the differing values of a previous run on the server. A value
    /// counts as generated if it also differs between that run and this one.
    pub(super) fn unexplained(&self, earlier: &OtherValues) -> Option<String> {
        let mut values = self.values.iter();
        let stable =
            values.find(|(key, (value, _))| earlier.get(key).is_none_or(|(old, _)| old == value));
        match stable {
            Some((_, (_, text))) if self.first_in_form != self.first => Some(text.clone()),
            stable => self
                .first_in_form
                .clone()
                .or(stable.map(|(_, (_, text))| text.clone())),
        }
    }

    /// Compares the statement that a program sends to the real server with the one that it sent to
    /// the simulator in the event `number`, and records a significant difference.
    pub(super) fn compare_statement(&mut self, number: usize, actual: &Statement) {
        let event = self.event(number);
        let Some(expected) = &event.statement else {
            return;
        };
        let values = |statement: &Statement| {
            let mut values = literals(&statement.sql, self.dialect);
            values.extend_from_slice(&statement.args);
            values
        };
        let wanted = values(expected);
        let sent = values(actual);
        let (wanted, sent) = self.with_common_types(&wanted, &sent);
        // Other values in a statement normally come from the program's clock or its random numbers,
        // and are accepted. They count as a difference only after a result that was ignored,
        // because the program may have derived them from that result.
        let has_same_values = self.comparison.rows_match(&wanted, &sent)
            || self.ignored.is_empty()
            || self.is_local(number);
        let has_same_shape = shape(&expected.sql) == shape(&actual.sql);
        if !has_same_shape || !has_same_values {
            let text = |statement: &Statement| {
                let args = statement.args.iter().map(|arg| format!(" [{arg}]"));
                format!("{}{}", statement.sql.trim(), args.collect::<String>())
            };
            let actor = &event.actor;
            let actual = text(actual);
            let expected = text(expected);
            let text = format!("{actor} sent `{actual}`, but `{expected}` on the simulator");
            if has_same_shape {
                self.differ_in_values((number, false), [&wanted, &sent], text);
            } else {
                self.differ(number, text);
            }
        }
    }

    /// Compares the outcome of a request with that of an event. `earlier` holds the results that
    /// preceded it in a query with several statements.
    pub(super) fn compare_outcome(
        &mut self,
        number: usize,
        actual: Outcome,
        earlier: &[QueryResult],
    ) {
        let event = self.event(number);
        let Some(expected) = &event.outcome else {
            return;
        };
        let has_result =
            |r: &QueryResult| !r.columns.is_empty() || counts_rows(Verb::of_tag(&r.tag));
        if earlier.iter().any(has_result) {
            let reason =
                "a schedule records only the last result of a query with several statements";
            self.leave_out(number, reason);
        }
        let (left, right) = match (expected, &actual) {
            (Outcome::Done(_), Outcome::Done(result)) if &*result.tag == "COPY" => {
                return self.leave_out(number, "the data of a COPY is not recorded");
            }
            (Outcome::Done(expected), Outcome::Done(actual)) => {
                let (left, right) = self.observable_parts(expected, actual);
                if left.rows.len() < expected.rows.len() {
                    self.leave_out(number, "the program fetched only some of the rows at once");
                }
                (Outcome::Done(left), Outcome::Done(right))
            }
            _ => (expected.clone(), actual.clone()),
        };
        let matches = self.comparison.outcomes_match(&left, &right);
        if !matches {
            let got = describe(&right, &left);
            let wanted = describe(&left, &right);
            let text = format!(
                "{} got `{got}`, but `{wanted}` on the simulator",
                event.actor
            );
            match (&left, &right) {
                (Outcome::Done(left), Outcome::Done(right)) if left.tag == right.tag => {
                    if !left.columns.is_empty() && self.is_local(number) {
                        return self.ignore(number);
                    }
                    if (left.rows.len(), left.affected) == (right.rows.len(), right.affected) {
                        let [wanted, got] = [left, right].map(|result| result.rows.concat());
                        self.differ_in_values((number, true), [&wanted, &got], text);
                    } else {
                        self.diverge(number, text);
                    }
                }
                _ => self.diverge(number, text),
            }
        }
        self.outcomes[number] = Some(ObservedOutcome {
            outcome: actual,
            matches,
        });
    }

    /// Records that the result of the event `number` cannot be compared with the simulator's, for
    /// the given `reason`. The result is just ignored if the statement uses no table, sequence or
    /// lock.
    fn leave_out(&mut self, number: usize, reason: &str) {
        if self.is_local(number) {
            return self.ignore(number);
        }
        let text = || {
            format!(
                "the run cannot be confirmed, since its event {} cannot be compared: {reason}",
                number + 1
            )
        };
        self.uncompared.get_or_insert_with(text);
    }

    fn ignore(&mut self, number: usize) {
        let actor = &self.event(number).actor;
        let events = self.violation.schedule.events[..=number].iter().rev();
        let mut of_actor = events.filter(|event| event.actor == *actor);
        let statement = of_actor.find_map(|event| event.statement.as_ref());
        let sql = statement.map(|statement| Arc::clone(&statement.sql));
        let is_new = |sql: &Arc<str>| !self.ignored.contains(sql);
        self.ignored.extend(sql.filter(is_new));
    }

    /// Returns copies of the simulator's result and the server's in which the parts that the proxy
    /// cannot observe are made equal, so that the two can be compared. The proxy does not look up
    /// the names of column types, and only PostgreSQL sends command tags.
    fn observable_parts(
        &self,
        expected: &QueryResult,
        actual: &QueryResult,
    ) -> (QueryResult, QueryResult) {
        let mut left = expected.clone();
        let mut right = actual.clone();
        right.columns = Arc::clone(&left.columns);
        let is_postgres = self.dialect == Dialect::Postgres;
        if !is_postgres || actual.tag.is_empty() {
            right.tag = Arc::clone(&left.tag);
        }
        if !actual.rows.is_empty() {
            right.affected = left.affected;
        }
        let mut wanted = left.rows.to_vec();
        let mut got = right.rows.to_vec();
        // A portal that is suspended has returned rows, but no tag.
        if is_postgres && actual.tag.is_empty() && !got.is_empty() {
            wanted.truncate(got.len());
        }
        for (wanted, got) in wanted.iter_mut().zip(&mut got) {
            (*wanted, *got) = self.with_common_types(wanted, got);
        }
        left.rows = wanted.into();
        right.rows = got.into();
        (left, right)
    }

    /// Converts the values that are typed on one side but plain text or bytes on the other, so that
    /// the simulator's row and the server's can be compared. Dates and times of day are made equal.
    fn with_common_types(&self, expected: &[Value], actual: &[Value]) -> (Row, Row) {
        let mut expected = expected.to_vec();
        let mut actual = actual.to_vec();
        for (expected, actual) in expected.iter_mut().zip(&mut actual) {
            match (&*expected, &*actual) {
                (Value::Null, _) | (_, Value::Null) | (Value::Text(_), Value::Text(_)) => {}
                // The simulator's clock shows another day and time.
                (Value::Date(_), Value::Date(_)) | (Value::Time(_), Value::Time(_)) => {
                    *actual = expected.clone();
                }
                // The binary format of an enum is its label.
                (Value::Text(text), Value::Bytes(bytes)) if !text.starts_with("\\x") => {
                    *actual = Value::text(String::from_utf8_lossy(bytes));
                }
                (Value::Text(text), typed) => *expected = parse_like(text, typed),
                (typed, Value::Text(text)) => *actual = parse_like(text, typed),
                _ => {}
            }
        }
        (expected.into(), actual.into())
    }
}

/// Parses `text` as a value of the type of `typed`, or else returns it as text.
fn parse_like(text: &str, typed: &Value) -> Value {
    match typed {
        _ if typed.to_string() == text => typed.clone(),
        Value::Bool(_) => Value::Bool(text.starts_with(['t', 'T', '1'])),
        // Clients write timestamps in many notations, and their values are not compared.
        Value::Timestamp(_) | Value::TimestampTz(_) => typed.clone(),
        _ => {
            let types = TypeNames::default();
            decode::value(encode::oid(typed), Format::Text, text.as_bytes(), &types)
        }
    }
}

/// Returns the strings and numbers in a statement.
fn literals(sql: &str, dialect: Dialect) -> Vec<Value> {
    let is_in_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut values = Vec::new();
    let mut at = 0;
    while let Some(first) = sql[at..].chars().next() {
        let rest = &sql[at..];
        let length = match sql_text::skip_quoted_or_comment(sql, at, dialect) {
            Some(end) => {
                if matches!(first, '\'' | '$') || (first == '"' && dialect != Dialect::Postgres) {
                    values.push(Value::text(&sql[at..end]));
                }
                end - at
            }
            None if is_in_word(first) => {
                let word = rest.split(|c| !is_in_word(c)).next().unwrap_or(rest);
                if first.is_ascii_digit() {
                    values.push(word.parse().map_or_else(|_| Value::text(word), Value::Int));
                }
                word.len()
            }
            None => {
                values.extend((first == '-').then(|| Value::text("-")));
                first.len_utf8()
            }
        };
        at += length;
    }
    values
}
