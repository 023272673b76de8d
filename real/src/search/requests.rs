//! Checks that the requests to HTTP servers do what is expected of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::sql_text::Verb;
use rowlock_model::{redact, sql_text};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Body;

use crate::proxy::execution::Execution;
use crate::proxy::{Halt, KnownTurn};

impl Execution<'_> {
    /// Fails with an explanation unless a server has done what it did in a test.
    pub(super) fn check_turn(&mut self, case: &Case, turn: &KnownTurn) -> Result<(), Halt> {
        const DETAIL_CHARS_MAX: usize = 200;
        let process = turn.process;
        let known = turn.status;
        let requests = case.processes[process].http_requests();
        let title = requests.first().map_or("", |request| &request.title);
        let committed = self.commits().into_iter().flat_map(|log| &log.committed);
        let has_written = committed.filter(|t| t.process == process).any(|t| {
            let mut statements = t.statements.iter().map(|logged| &logged.statement);
            t.has_written
                || statements
                    .any(|statement| Verb::of(&statement.sql, self.dialect()).is_write_or_copy())
        });
        let response = self.members[process].server.responses.first().cloned();
        let outcome = match response.as_ref().map(|response| &response.status) {
            Some(Ok(status)) if *status == known && (has_written || !turn.writes) => {
                if let Some(table) = self.unwritten_table(turn) {
                    self.histories.doubt_with(format!(
                        "{title} wrote `{table}` in the test, but not when it was sent again; only the \
                         database is reset before a race, and not files or services"
                    ));
                }
                return Ok(());
            }
            Some(Ok(status)) if *status == known => {
                return Err(Halt::invalid(format!(
                    "{title} wrote in the test, but committed nothing when it was sent again"
                )));
            }
            Some(Ok(status)) => format!("status {status}"),
            Some(Err(reason)) => format!("no response ({reason})"),
            None => "no response".to_owned(),
        };
        // The lines of a stack trace are indented, apart from that of the exception.
        let log = self.log(process)?;
        let error = log
            .lines()
            .rfind(|line| line.starts_with(char::is_alphabetic));
        let refusal =
            response.filter(|r| matches!(r.status, Ok(400..)) && !r.body.starts_with('<'));
        let detail = error.or(refusal.as_ref().map(|response| &*response.body));
        let detail = String::from_iter(
            redact::mask(detail.unwrap_or(""))
                .chars()
                .take(DETAIL_CHARS_MAX),
        );
        let separator = if detail.is_empty() { "" } else { ": " };
        Err(Halt::invalid(format!(
            "{title} got status {known} in the test, but {outcome} when it was sent \
             again{separator}{detail}"
        )))
    }

    /// Returns a table that a request wrote in its test, and that no write of this run has named.
    fn unwritten_table<'t>(&self, turn: &'t KnownTurn) -> Option<&'t String> {
        let dialect = self.dialect();
        let statements = self
            .events
            .iter()
            .filter_map(|event| event.statement.as_ref());
        let mut named = BTreeSet::new();
        for sql in statements.map(|statement| &*statement.sql) {
            // A write can also be part of a query, as in `WITH moved AS (DELETE ...)`.
            if sql_text::words(sql, dialect).any(|word| Verb::of_tag(word).is_write_or_copy()) {
                let parts = sql_text::tokens(sql, dialect).flat_map(|token| token.split('.'));
                named.extend(parts.map(|part| part.trim_matches(['"', '`']).to_lowercase()));
            }
        }
        turn.targets.iter().find(|table| !named.contains(*table))
    }
}

/// Names a request that is not among the `accepted` ones, although its server must not fail.
/// Each element of `accepted` has the index of a process and the title of a request.
pub(super) fn rejected_request(
    case: &Case,
    accepted: &BTreeSet<(usize, Arc<str>)>,
) -> Option<String> {
    case.processes.iter().find_map(|process| {
        let may_fail = matches!(&process.body, Body::External(external) if external.may_fail);
        let mut titles = process.http_requests().iter().map(|request| &request.title);
        let is_accepted = |title: &Arc<str>| {
            accepted
                .iter()
                .any(|(at, other)| other == title && case.processes[*at].group == process.group)
        };
        let title = titles.find(|title| !may_fail && !is_accepted(title))?;
        Some(format!("`{}` rejected {title} in every run", process.group))
    })
}
