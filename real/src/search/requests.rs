//! Checks that the requests to HTTP servers do what is expected of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::redact;
use rowlock_model::sql_text::Verb;
use rowlock_oracle::{Departure, KnownTurn, TurnResult, describe_unwritten, is_call};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Body;

use crate::proxy::Halt;
use crate::proxy::execution::Execution;

impl Execution<'_> {
    /// Returns whether a server has done all that it did in a test. Fails with an explanation if it has
    /// departed so far that a race would mean nothing.
    pub(super) fn check_turn(&mut self, case: &Case, turn: &KnownTurn) -> Result<bool, Halt> {
        const DETAIL_CHARS_MAX: usize = 200;
        let process = turn.process;
        let known = turn.status;
        let requests = case.processes[process].http_requests();
        let title = requests.first().map_or("", |request| &request.title);
        let committed = self.commits().into_iter().flat_map(|log| &log.committed);
        let has_written = committed.filter(|t| t.process == process).any(|t| {
            let mut statements = t.statements.iter().map(|logged| &logged.statement);
            t.has_written
                || statements.any(|statement| {
                    Verb::of(&statement.sql, self.database.dbms.dialect()).is_write_or_copy()
                })
        });
        let response = self.members[process].server.responses.first().cloned();
        let status = response.as_ref().map(|response| &response.status);
        let result = TurnResult {
            status: status.and_then(|status| status.as_ref().ok().copied()),
            has_written,
        };
        let statements = self.events.iter().filter_map(|e| e.statement.as_ref());
        let statements = statements.map(|statement| &*statement.sql);
        match turn.departure(&[result], statements, self.database.dbms.dialect()) {
            None => return Ok(true),
            Some(Departure::Unwritten(table)) => {
                self.histories.doubt_with(describe_unwritten(title, &table));
                return Ok(false);
            }
            Some(Departure::NoWrite) => {
                return Err(Halt::departed(format!(
                    "{title} wrote in the test, but committed nothing when it was sent again"
                )));
            }
            Some(Departure::Status) => {}
        }
        let outcome = match status {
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
        let departure = if is_call(title) {
            "ended differently than in the test when it was run again".to_owned()
        } else {
            format!("got status {known} in the test, but {outcome} when it was sent again")
        };
        Err(Halt::departed(format!(
            "{title} {departure}{separator}{detail}"
        )))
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
