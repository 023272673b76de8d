//! Requests and responses of a program that is an HTTP server.
//!
//! The arrival of a request is an input of the program, like a reply of the database, so the
//! explorer tries it at every point of the requests that are already in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_explorer::Cutoff;
use rowlock_explorer::runtime::SimHost;
use rowlock_model::Host;
use rowlock_model::client_action::ClientAction;
use rowlock_model::http::Response;
use rowlock_model::note::Note;
use rowlock_oracle::Answer;

use super::recording::{Recording, Step};
use super::symbols::Bindings;
use super::tokens::Tokens;

/// Waits until the explorer lets a request arrive, and returns which of `titles` it has.
pub(super) async fn arrival(host: &SimHost, titles: &[Arc<str>]) -> Arc<str> {
    let actions: Vec<_> = titles.iter().cloned().map(ClientAction::Receive).collect();
    let chosen = host.perform_one("request", &actions).await;
    Arc::clone(&titles[chosen.expect("the simulator performs one of the actions")])
}

/// Shows responses in the output of the process, judges them, and passes them to the properties.
/// `log` is what the server has printed so far.
pub(super) fn report(
    host: &SimHost,
    responses: &[Response],
    bindings: &Bindings,
    log: &str,
    may_fail: bool,
) {
    for response in responses {
        let line = Arc::<str>::from(format!("{response}\n"));
        host.print(&line.map_tokens(&mut |token| bindings.value_of(token)));
        let answer = Answer::of_response(response, log);
        let failure = response.failure().filter(|_| answer.is_failure());
        host.answer(answer);
        if let Some(reason) = failure.filter(|_| !may_fail) {
            host.fail(reason);
        }
        if let Some(row) = response.to_row() {
            host.emit(Response::STEP, &row);
        }
    }
}

/// Returns the parts of some responses that must be the same in two runs.
pub(super) fn statuses(responses: &[Response]) -> Vec<(Arc<str>, Option<u16>)> {
    let status = |r: &Response| (Arc::clone(&r.request), r.status.clone().ok());
    responses.iter().map(status).collect()
}

/// Combines the responses of two runs. Generated values in a body become placeholders, and the body
/// is cut off before the first word that still differs.
pub(super) fn merge(responses: [&[Response]; 2], bindings: [&Bindings; 2]) -> Vec<Response> {
    let merge_at = |at: usize| {
        let [first, second] = [0, 1].map(|side| {
            let body = Arc::<str>::from(responses[side][at].body.as_str());
            body.map_tokens(&mut |token| bindings[side].placeholder_of(token))
        });
        let [a, b] = [&first, &second].map(|body| body.split_inclusive([' ', '"']));
        let common = a.zip(b).take_while(|(a, b)| a == b).map(|(word, _)| word);
        Response {
            body: if first == second {
                first.to_string()
            } else {
                common.chain(["... (varies between runs)"]).collect()
            },
            ..responses[0][at].clone()
        }
    };
    (0..responses[0].len()).map(merge_at).collect()
}

/// Returns the distinct responses to each request in a recording, by their status.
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

/// Returns the notes on a server. The statuses of a request are listed if it may never have reached
/// its handler, as after a redirect to a login page.
pub(super) fn notes(name: &str, recording: &Recording) -> Vec<Note> {
    let describe = |status: &Option<u16>| status.map_or("nothing".to_owned(), |s| s.to_string());
    let outcomes = outcomes(recording);
    // Changes cannot be attributed to one of several requests.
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
        format!("`{name}` responded to {request} with {statuses}")
    });
    notes.map(Note::coverage).collect()
}

/// Explains why a finished search of a server shows nothing, if its requests did not reach the code
/// that they are meant for. A wrong path or missing credentials have that effect.
pub(super) fn unexercised(name: &str, recording: &Recording, may_fail: bool) -> Option<Cutoff> {
    let outcomes = outcomes(recording);
    for by_status in outcomes.values().filter(|_| !may_fail) {
        if !by_status.values().any(|response| response.is_accepted()) {
            let response = by_status.values().next()?;
            let reason = format!("`{name}` rejected {} in every run", response.request);
            let cutoff = Cutoff::new(&reason).hint(&response.to_string());
            return Some(cutoff.hint("check the path, the headers and the body of the request"));
        }
    }
    let is_serving = |step: &&Step| step.behavior.has_received_request;
    let mut serving = recording.steps().filter(is_serving);
    let is_silent = serving.all(|step| step.behavior.requests.is_empty());
    is_silent.then(|| {
        if outcomes.is_empty() {
            Cutoff::new(&format!(
                "`{name}` exited before its first request in every run"
            ))
        } else {
            Cutoff::new(&format!(
                "`{name}` handled its requests without sending a statement"
            ))
            .hint("a server must connect to DATABASE_URL, or use the PG* or MYSQL_* variables")
        }
    })
}
