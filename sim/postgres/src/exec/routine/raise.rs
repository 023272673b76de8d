//! Executes `RAISE` (PostgreSQL manual, "Errors and Messages").

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};
use rowlock_sql_postgres::parse::plpgsql::{Raise, RaiseKind, RaiseOption, condition_sqlstate};

use super::frame::Frame;
use crate::exec::{Exec, Stop};

impl Exec<'_> {
    pub(super) fn raise(&mut self, frame: &mut Frame<'_>, raise: &Raise) -> Result<(), Stop> {
        let mut code: Option<Arc<str>> = None;
        let mut message: Option<String> = None;
        let mut condition: Option<Arc<str>> = None;
        match &raise.kind {
            RaiseKind::Reraise => {
                return Err(match frame.caught.last() {
                    Some(error) => error.clone().into(),
                    None => DbError::postgres(
                        "0Z002",
                        "RAISE without parameters cannot be used outside an exception handler",
                    )
                    .into(),
                });
            }
            RaiseKind::Message(format) => {
                let mut values = Vec::with_capacity(raise.values.len());
                for value in &raise.values {
                    let text = self.text_or_null(frame, value)?;
                    values.push(text.unwrap_or_else(|| "<NULL>".to_owned()));
                }
                message = Some(format_message(format, &values));
            }
            RaiseKind::Condition(state, name) => {
                code = Some(Arc::clone(state));
                condition = Some(Arc::clone(name));
            }
            RaiseKind::Options => {}
        }
        let mut detail = None::<String>;
        let mut constraint = None::<String>;
        for (option, value) in &raise.options {
            let Some(text) = self.text_or_null(frame, value)? else {
                return Err(
                    DbError::postgres("22004", "RAISE statement option cannot be null").into(),
                );
            };
            let repeated = match option {
                RaiseOption::Message => message.is_some().then_some("MESSAGE"),
                RaiseOption::Detail => detail.is_some().then_some("DETAIL"),
                RaiseOption::Constraint => constraint.is_some().then_some("CONSTRAINT"),
                RaiseOption::Code => code.is_some().then_some("ERRCODE"),
                RaiseOption::Hint | RaiseOption::Object => None,
            };
            if let Some(name) = repeated {
                let message = format!("RAISE option already specified: {name}");
                return Err(DbError::postgres("42601", message).into());
            }
            match option {
                RaiseOption::Message => message = Some(text),
                RaiseOption::Detail => detail = Some(text),
                RaiseOption::Constraint => constraint = Some(text),
                RaiseOption::Code => {
                    let state = parse_sqlstate(&text)?;
                    code = Some(Arc::clone(&state));
                    condition = Some(text.into());
                }
                RaiseOption::Hint | RaiseOption::Object => {}
            }
        }
        let code = code.unwrap_or_else(|| "P0001".into());
        let message: Arc<str> = match (message, condition) {
            (Some(message), _) => message.into(),
            (None, Some(condition)) => condition,
            (None, None) => Arc::clone(&code),
        };
        if raise.level != "EXCEPTION" {
            self.output.add(message.len())?;
            self.notice(raise.level, message);
            return Ok(());
        }
        let mut error = DbError::new(ErrorClass::from_sqlstate(&code), &code, message);
        if let Some(detail) = detail {
            error = error.with_detail(detail);
        }
        if let Some(constraint) = constraint {
            error = error.with_constraint(constraint);
        }
        Err(error.into())
    }
}

/// Replaces each `%` in `format` with the next value.
fn format_message(format: &str, values: &[String]) -> String {
    let mut out = String::with_capacity(format.len());
    let mut values = values.iter();
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '%' if chars.peek() == Some(&'%') => {
                chars.next();
                out.push('%');
            }
            '%' => out.push_str(values.next().map_or("", String::as_str)),
            c => out.push(c),
        }
    }
    out
}

/// Parses a SQLSTATE code or a condition name.
fn parse_sqlstate(text: &str) -> Result<Arc<str>, DbError> {
    let is_state = text.len() == 5
        && text
            .chars()
            .all(|c| c.is_ascii_digit() || c.is_ascii_uppercase());
    if is_state {
        return Ok(text.into());
    }
    match condition_sqlstate(text) {
        Some(state) => Ok(state.into()),
        None => Err(DbError::unsupported(
            format!("the exception condition {text}"),
            None,
        )),
    }
}
