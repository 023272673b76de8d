//! Supplies the values of names to the expressions and bindings of a process.

use std::cell::RefCell;
use std::sync::Arc;

use rowlock_model::sql_text::Verb;
use rowlock_model::{DbError, Dialect, ErrorClass, QueryResult, TransactionStatus, Value};

use super::{ActionResult, CANCELLED_BY_CLIENT, FirstRowUse, Script, ScriptState};
use crate::binding::NARROW_TYPES;
use crate::expr::{Attribute, Environment, Name};

/// The type of a string in the scenario file. As in SQL, the context determines what it becomes.
const UNKNOWN_TYPE: &str = "unknown";

/// The value of a variable or of a result slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Datum {
    pub(super) value: Value,
    /// The name of its type on the server, if the value does not show it.
    pub(super) type_name: Option<Arc<str>>,
    /// Whether it comes from the first of several rows, and its step does not say `first = true`.
    pub(super) ignores_rows: bool,
}

impl Datum {
    pub(super) fn new(value: Value, type_name: Option<Arc<str>>) -> Datum {
        // Dropping the type of other values keeps equivalent states equal.
        let is_ambiguous = matches!(value, Value::Text(_) | Value::Array(_));
        let is_narrow = |name: &str| !value.is_null() && NARROW_TYPES.contains(&name);
        Datum {
            type_name: type_name.filter(|name| is_ambiguous || is_narrow(name)),
            value,
            ignores_rows: false,
        }
    }

    /// Wraps a constant of the scenario file.
    pub(super) fn constant(value: &Value) -> Datum {
        Datum::new(value.clone(), Some(UNKNOWN_TYPE.into()))
    }

    /// Returns the value of an attribute for a step that has not run.
    pub(super) fn default_for(attribute: &Attribute) -> Datum {
        let value = match attribute {
            Attribute::Rows | Attribute::Affected => Value::Int(0),
            Attribute::Error | Attribute::Class | Attribute::Name => "".into(),
            Attribute::Ran => false.into(),
            Attribute::Column(_) => Value::Null,
            Attribute::List(_) => Value::Array([].into()),
        };
        Datum::new(value, None)
    }
}

/// A step's result, as seen by expressions.
pub(super) struct StepResult<'a> {
    pub(super) query_result: Option<&'a QueryResult>,
    pub(super) status: Option<TransactionStatus>,
    pub(super) error: Option<&'a DbError>,
    pub(super) cancelled: bool,
    /// The option that a `choose` step took.
    pub(super) option: Option<&'a Value>,
}

impl StepResult<'_> {
    pub(super) fn new(action_result: &ActionResult) -> StepResult<'_> {
        let mut result = StepResult {
            query_result: None,
            status: None,
            error: None,
            cancelled: false,
            option: None,
        };
        match action_result {
            ActionResult::Exec(Ok(query_result)) => result.query_result = Some(query_result),
            ActionResult::Batch(Ok(batch)) => {
                result.query_result = batch.replies.last();
                result.error = batch.error.as_ref();
                result.status = Some(batch.status);
            }
            ActionResult::Exec(Err(error))
            | ActionResult::Batch(Err(error))
            | ActionResult::Connected(Err(error)) => result.error = Some(error),
            ActionResult::Done | ActionResult::Performed(_) | ActionResult::Connected(Ok(())) => {}
            ActionResult::Cancelled => result.cancelled = true,
        }
        result
    }

    pub(super) fn is_connection_lost(&self) -> bool {
        self.error
            .is_some_and(|error| error.class == ErrorClass::ConnectionLost)
    }

    pub(super) fn row_count(&self) -> usize {
        self.query_result.map_or(0, |result| result.rows.len())
    }

    pub(super) fn attribute(&self, attribute: &Attribute, step: &str) -> Datum {
        let value = match attribute {
            Attribute::Rows => Value::Int(self.row_count() as i64),
            Attribute::Affected => {
                let affected = self.query_result.map_or(0, |result| result.affected);
                Value::Int(i64::try_from(affected).unwrap_or(i64::MAX))
            }
            Attribute::Error => self
                .error
                .map_or("".into(), |error| Value::Text(error.code.clone())),
            Attribute::Class => match self.error {
                Some(error) => error.class.name().into(),
                None if self.cancelled => CANCELLED_BY_CLIENT.into(),
                None => "".into(),
            },
            Attribute::Ran => true.into(),
            Attribute::Name => step.into(),
            Attribute::Column(column) => {
                if let Some(option) = self.option {
                    return Datum::constant(option);
                }
                let (mut values, type_name) = self.column(column);
                return Datum::new(values.next().unwrap_or(Value::Null), type_name);
            }
            Attribute::List(column) => {
                let (values, type_name) = self.column(column);
                return Datum::new(Value::Array(values.collect()), type_name);
            }
        };
        Datum::new(value, None)
    }

    /// Returns the values and the type of a column.
    fn column(&self, name: &str) -> (impl Iterator<Item = Value>, Option<Arc<str>>) {
        let found = self.query_result.and_then(|result| {
            let at = result.columns.iter().position(|c| *c.name == *name)?;
            Some((result, at))
        });
        let values = found
            .into_iter()
            .flat_map(|(result, at)| result.rows.iter().map(move |row| row[at].clone()));
        let type_name = found.map(|(result, at)| Arc::clone(&result.columns[at].type_name));
        (values, type_name)
    }

    /// Returns a message if `attribute` names a column that the step `step` does not return.
    /// Substituting null would turn later steps into no-ops and make every property hold vacuously.
    pub(super) fn check(&self, attribute: &Attribute, step: &str) -> Result<(), String> {
        let Some(column) = attribute.column() else {
            return Ok(());
        };
        if self.error.is_some() || self.cancelled || (self.option.is_some() && column == "value") {
            return Ok(());
        }
        let columns = self.query_result.map_or(&[][..], |result| &result.columns);
        let instead = match self.query_result.map(|result| &*result.tag) {
            _ if columns.iter().any(|c| *c.name == *column) => return Ok(()),
            _ if !columns.is_empty() => {
                let names: Vec<String> = columns.iter().map(|c| format!("`{}`", c.name)).collect();
                format!("only {}", names.join(", "))
            }
            // A procedure may return a result set in some runs only.
            Some("CALL") => return Ok(()),
            Some(tag) if Verb::of_tag(tag).is_write() => {
                "no columns because it has no RETURNING clause".to_owned()
            }
            _ => "no columns".to_owned(),
        };
        Err(format!(
            "`{step}.{column}` is read, but the step returns {instead}"
        ))
    }
}

/// What the evaluation of names uses and records besides the state of the process.
pub(super) struct Context<'a> {
    pub(super) now: &'a dyn Fn() -> i64,
    first_row_uses: RefCell<Vec<FirstRowUse>>,
}

impl<'a> Context<'a> {
    pub(super) fn new(now: &'a dyn Fn() -> i64) -> Context<'a> {
        Context {
            now,
            first_row_uses: RefCell::default(),
        }
    }

    /// Moves the recorded uses of first rows to `state`.
    pub(super) fn finish(self, state: &mut ScriptState) {
        for used in self.first_row_uses.into_inner() {
            if !state.first_row_uses.contains(&used) {
                state.first_row_uses.push(used);
            }
        }
    }
}

/// The names of a scripted process.
pub(super) struct Env<'a> {
    pub(super) script: &'a Script,
    pub(super) state: &'a ScriptState,
    pub(super) context: &'a Context<'a>,
    /// The name and result of the step that has just completed.
    pub(super) done: Option<(&'a str, &'a StepResult<'a>)>,
}

impl Env<'_> {
    fn result(&self, slot: usize) -> Value {
        let program = &self.script.program;
        let datum = &self.state.results[slot];
        let (source, Attribute::Column(column)) = &program.layout.results[slot] else {
            return datum.value.clone();
        };
        let reader = program.steps.get(usize::from(self.state.next));
        let for_each = reader.and_then(|step| step.for_each.as_ref());
        let row = for_each
            .filter(|l| l.source == *source)
            .map(|_| self.state.row);
        if datum.ignores_rows && row.is_none() && !reader.is_some_and(|step| step.first) {
            self.context.first_row_uses.borrow_mut().push(FirstRowUse {
                step: Arc::clone(&program.steps[*source].name),
                column: Arc::clone(column),
            });
        }
        match &datum.value {
            Value::Array(rows) if program.is_iterated(*source) => {
                rows.get(row.unwrap_or(0)).cloned().unwrap_or(Value::Null)
            }
            value => value.clone(),
        }
    }
}

impl Environment for Env<'_> {
    fn value(&self, name: &Name) -> Value {
        match name {
            Name::Process => Value::Text(self.script.label.get()),
            Name::Index => Value::Int(self.script.index()),
            Name::Round => Value::Int(i64::from(self.state.round)),
            Name::Now => clock_value((self.context.now)(), self.script.dialect),
            Name::Var(slot) => self.state.vars[*slot].value.clone(),
            Name::Result(slot) => self.result(*slot),
            Name::CurrentStep(attribute) => self.done.map_or(Value::Null, |(step, result)| {
                result.attribute(attribute, step).value
            }),
        }
    }

    fn type_name(&self, name: &Name) -> Option<Arc<str>> {
        match (name, self.done) {
            (Name::Index | Name::Round, _) => Some("int4".into()),
            (Name::Var(slot), _) => self.state.vars[*slot].type_name.clone(),
            (Name::Result(slot), _) => self.state.results[*slot].type_name.clone(),
            (Name::CurrentStep(attribute), Some((step, result))) => {
                result.attribute(attribute, step).type_name
            }
            _ => None,
        }
    }

    fn check(&self, name: &Name) -> Result<(), String> {
        match (name, self.done) {
            (Name::CurrentStep(attribute), Some((step, result))) => result.check(attribute, step),
            _ => Ok(()),
        }
    }
}

/// The names of a Rust actor, right after one of its steps.
pub(super) struct ActorEnv<'a> {
    pub(super) process: &'a str,
    pub(super) step: &'a str,
    pub(super) result: &'a StepResult<'a>,
}

impl Environment for ActorEnv<'_> {
    fn value(&self, name: &Name) -> Value {
        match name {
            Name::Process => self.process.into(),
            Name::CurrentStep(attribute) => self.result.attribute(attribute, self.step).value,
            // The event compiler never produces these names for an actor.
            Name::Index | Name::Round | Name::Now | Name::Var(_) | Name::Result(_) => Value::Null,
        }
    }

    fn type_name(&self, name: &Name) -> Option<Arc<str>> {
        match name {
            Name::CurrentStep(attribute) => self.result.attribute(attribute, self.step).type_name,
            _ => None,
        }
    }

    fn check(&self, name: &Name) -> Result<(), String> {
        match name {
            Name::CurrentStep(attribute) => self.result.check(attribute, self.step),
            _ => Ok(()),
        }
    }
}

/// Converts the host's clock to the database's timestamp type: `timestamptz` on PostgreSQL,
/// `datetime` in UTC on MySQL and MariaDB, and text on SQLite.
fn clock_value(micros: i64, dialect: Dialect) -> Value {
    match dialect {
        Dialect::Postgres => Value::TimestampTz(micros),
        Dialect::MySql | Dialect::MariaDb => Value::Timestamp(micros),
        Dialect::Sqlite => Value::Timestamp(micros).to_string().into(),
    }
}
