//! Condition statements: `SIGNAL`, `RESIGNAL` and `GET DIAGNOSTICS`.

use rowlock_engine::observation::Observed;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_mysql_sqlite::parse::ast::Node;
use rowlock_sql_mysql_sqlite::plan::program::{DiagnosticsItem, IntoTarget, Signal};

use crate::database::MySql;
use crate::errors;
use crate::session::statement::{Interrupt, ParsedStatement, notices};
use crate::storage::journal::StatementJournal;

impl MySql {
    /// Executes `SIGNAL` or `RESIGNAL`, which raises an error or a warning.
    pub(crate) fn signal(
        &mut self,
        session: SessionId,
        signal: &Signal,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let handled = journal.handled_error.clone();
        let before = match (signal.is_resignal, handled) {
            (true, None) => {
                let message = "RESIGNAL when handler not active";
                return Err(errors::mysql(1645, "0K000", message).into());
            }
            (true, handled) => handled,
            (false, _) => None,
        };
        let state = match (&signal.state, &before) {
            (Some(state), _) => state.to_string(),
            (None, Some(before)) => before.sqlstate().to_owned(),
            (None, None) => "45000".to_owned(),
        };
        let (default_number, default) = match state.get(..2) {
            Some("01") => (1642, "Unhandled user-defined warning condition"),
            Some("02") => (1643, "Unhandled user-defined not found condition"),
            _ => (1644, "Unhandled user-defined exception condition"),
        };
        let inherited = before.as_ref().filter(|_| signal.state.is_none());
        let mut item = |node: &Option<Node>, default: Value| match node {
            Some(node) => self.eval_scalar(session, node, parsed, args, journal),
            None => Ok(default),
        };
        let number = inherited
            .and_then(|e| e.code.parse().ok())
            .unwrap_or(default_number);
        let number = item(&signal.number, Value::Int(number))?;
        let message = before.as_ref().map_or(default, |e| &*e.message);
        let message = item(&signal.message, Value::text(message))?;
        let number = number.as_int().and_then(|n| u16::try_from(n).ok());
        let Some(number) = number.filter(|n| *n > 0) else {
            let message = "Variable 'MYSQL_ERRNO' can't be set to the value of '0'";
            return Err(errors::mysql(1231, "42000", message).into());
        };
        let message: String = errors::display_value(&message).chars().take(128).collect();
        if state.starts_with("01") {
            journal.warnings.push((number, message));
            return Ok(QueryResult {
                notices: notices(journal),
                ..QueryResult::tag("SIGNAL")
            });
        }
        Err(errors::mysql(number, &state, message).into())
    }

    /// Executes `GET DIAGNOSTICS`.
    pub(crate) fn get_diagnostics(
        &mut self,
        session: SessionId,
        (condition, items): (Option<&Node>, &[DiagnosticsItem]),
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let number = match condition {
            Some(node) => self
                .eval_scalar(session, node, parsed, args, journal)?
                .as_int(),
            None => None,
        };
        self.store.observe(Observed::Diagnostics);
        let state = self.store.session(session);
        let diagnostics = state.diagnostics.clone();
        let row_count = state.row_count;
        let found = number.and_then(|n| usize::try_from(n - 1).ok());
        let found = found.and_then(|at| diagnostics.get(at));
        if condition.is_some() && found.is_none() {
            journal
                .warnings
                .push((1758, "Invalid condition number".to_owned()));
            return Ok(QueryResult::tag("GET"));
        }
        for DiagnosticsItem { target: to, item } in items {
            let value = match (item.as_str(), found) {
                ("NUMBER", None) => Value::Int(diagnostics.len() as i64),
                ("ROW_COUNT", None) => Value::Int(row_count),
                ("MESSAGE_TEXT", Some(own)) => Value::Text(own.message.clone()),
                ("MYSQL_ERRNO", Some(own)) => Value::Int(i64::from(own.code)),
                ("RETURNED_SQLSTATE", Some(own)) => Value::Text(own.state.clone()),
                _ => {
                    let feature = format!("the item {item} of GET DIAGNOSTICS");
                    return Err(DbError::unsupported(feature, Some(parsed.tree.offset)).into());
                }
            };
            match to {
                IntoTarget::User(name) => self.store.set_user_variable(session, name, value),
                IntoTarget::Variable(variable) => journal.assigned.push((*variable, value)),
            }
        }
        Ok(QueryResult::tag("GET"))
    }
}
