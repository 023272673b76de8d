//! Tells from the recorded responses of an HTTP server whether its requests have reached the code
//! under test.

use std::collections::BTreeMap;

use rowlock_model::http::Response;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};

use super::{Recording, Step};

/// Returns one recorded HTTP response for each request title and status code. The status is `None`
/// if the server failed to respond.
fn outcomes(recording: &Recording) -> BTreeMap<&str, BTreeMap<Option<u16>, &Response>> {
    let mut outcomes: BTreeMap<&str, BTreeMap<_, _>> = BTreeMap::new();
    for response in recording.steps().flat_map(|step| &step.behavior.responses) {
        let by_status = outcomes.entry(&response.request).or_default();
        by_status
            .entry(response.status.clone().ok())
            .or_insert(response);
    }
    outcomes
}

/// Returns a note for each HTTP request that may never have reached its handler in the server
/// `name`, as after a redirect to a login page. The note lists the statuses of the responses.
pub(in crate::explore) fn notes(name: &str, recording: &Recording) -> Vec<Note> {
    let describe = |status: &Option<u16>| status.map_or("nothing".to_owned(), |s| s.to_string());
    let outcomes = outcomes(recording);
    // With several requests, it is unknown which of them has changed rows.
    let has_effect = outcomes.len() == 1 && recording.has_changed_rows_for_request();
    let is_handled = |response: &&Response| {
        matches!(response.status, Ok(..300)) || (response.is_accepted() && has_effect)
    };
    let doubtful = outcomes
        .iter()
        .filter(|(_, by_status)| !by_status.values().any(is_handled));
    let notes = doubtful.map(|(request, by_status)| {
        let statuses: Vec<String> = by_status.keys().map(describe).collect();
        let statuses = statuses.join(" or ");
        format!(
            "`{name}` responded to {request} with {statuses}, so the request may never have \
             reached the code that you want to check"
        )
    });
    notes.map(Note::coverage).collect()
}

/// Returns a reason for the verdict `incomplete` if the HTTP requests never reached the code under
/// test, so that the search proves nothing. That is the case if a request was rejected in every
/// run, as with a wrong path or missing credentials, or if the server sent no statement for any
/// request.
pub(in crate::explore) fn unexercised(
    name: &str,
    recording: &Recording,
    may_fail: bool,
) -> Option<Leftover> {
    let because = |reason: &str| Leftover::new(LeftoverKind::Unexercised, reason);
    let outcomes = outcomes(recording);
    for by_status in outcomes.values().filter(|_| !may_fail) {
        if !by_status.values().any(|response| response.is_accepted()) {
            let response = by_status.values().next()?;
            let reason = format!("`{name}` rejected {} in every run", response.request);
            let leftover = because(&reason).hint(&response.to_string());
            let advice = Note::hint(
                "check the path, the headers and the body of the request; if it is meant to be \
                 rejected, as a wrong password is, ",
            );
            return Some(leftover.notes([advice.setting(Setting::MayFail, "")]));
        }
    }
    let is_serving = |step: &&Step| step.behavior.has_received_request;
    let mut serving = recording.steps().filter(is_serving);
    let is_silent = serving.all(|step| step.behavior.requests.is_empty());
    is_silent.then(|| {
        if outcomes.is_empty() {
            because(&format!(
                "`{name}` exited before its first request in every run"
            ))
            .hint("a server must keep running until it has responded to its requests")
        } else {
            because(&format!(
                "`{name}` handled its requests without sending a statement"
            ))
            .hint("a server must connect to DATABASE_URL, or use the PG* or MYSQL_* variables")
        }
    })
}
