//! Requests and responses of a program that is an HTTP server.
//!
//! The arrival of a request is an input of the program, like a reply of the database, so the
//! explorer tries it at every point of the requests that are already in progress.

use std::sync::Arc;

use rowlock_explorer::runtime::SimHost;
use rowlock_model::Host;
use rowlock_model::client_action::ClientAction;
use rowlock_model::http::Response;
use rowlock_oracle::Answer;
use rowlock_oracle::varying::VARIES;

use super::symbols::{Bindings, generalize};
use super::tokens::Tokens;

/// Waits until the explorer delivers one of the HTTP requests in `titles` to the program, and
/// returns the title of that request, such as `POST /orders`.
pub(super) async fn arrival(host: &SimHost, titles: &[Arc<str>]) -> Arc<str> {
    let actions: Vec<_> = titles.iter().cloned().map(ClientAction::Receive).collect();
    let chosen = host.perform_one("request", &actions).await;
    Arc::clone(&titles[chosen.expect("the simulator performs one of the actions")])
}

/// Reports the HTTP responses of a process to the explorer. Each is added to the output of the
/// process, recorded for the comparison with serial runs, and emitted as an event for the
/// properties. Unless `may_fail` is set, a server error or a missing response also fails the
/// process.
pub(super) fn report(host: &SimHost, responses: &[Response], bindings: &Bindings, may_fail: bool) {
    for response in responses {
        let line = Arc::<str>::from(format!("{response}\n"));
        host.print(&line.map_tokens(&mut |token| bindings.value_of(token)));
        let answer = Answer::of_response(&instantiate(response, bindings));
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

/// Returns the title of the request and the status code of each response. Two runs with the same
/// inputs must agree in these.
pub(super) fn statuses(responses: &[Response]) -> Vec<(Arc<str>, Option<u16>)> {
    let status = |r: &Response| (Arc::clone(&r.request), r.status.clone().ok());
    responses.iter().map(status).collect()
}

/// Replaces the placeholders in a recorded response by the UUIDs and timestamps of one simulated
/// process.
fn instantiate(response: &Response, bindings: &Bindings) -> Response {
    let instantiate_path = |path: &str| bindings.instantiate(&path.into()).to_string();
    Response {
        location: response.location.as_deref().map(instantiate_path),
        content: bindings.instantiate(&response.content),
        ..response.clone()
    }
}

/// Combines the HTTP responses of two runs into the responses to record. Generated UUIDs and
/// timestamps become placeholders, and any other text that differs is masked. The runs must have
/// the same [`statuses`].
pub(super) fn merge([first, second]: [&[Response]; 2], bindings: [&Bindings; 2]) -> Vec<Response> {
    let mut unmatched = Vec::from_iter(second);
    let mut merge_with_closest = |response: &Response| {
        // Equal requests can complete at once. Their responses are then sorted by content, which
        // includes generated values, so they can be in a different order in each run.
        let is_candidate = |other: &Response| {
            other.request == response.request
                && other.status.as_ref().ok() == response.status.as_ref().ok()
        };
        let (at, merged) = unmatched
            .iter()
            .enumerate()
            .filter(|(_, other)| is_candidate(other))
            .map(|(at, other)| (at, merge_pair([response, other], bindings)))
            .min_by_key(|(_, merged)| merged.content.matches(VARIES).count())
            .expect("the runs have the same statuses");
        unmatched.remove(at);
        merged
    };
    first.iter().map(&mut merge_with_closest).collect()
}

fn merge_pair([first, second]: [&Response; 2], bindings: [&Bindings; 2]) -> Response {
    let other_path = second.location.as_deref().unwrap_or_default();
    let location = first.location.as_deref();
    Response {
        location: location.map(|path| merge_paths([path, other_path], bindings)),
        body: merge_excerpts([&first.body, &second.body], bindings),
        content: generalize([&first.content, &second.content], bindings),
        ..first.clone()
    }
}

/// Merges the `Location` paths of two runs, masking what differs. Each segment of the path and each
/// parameter of the query is merged separately, so that a random one does not cause the others to
/// be masked too.
fn merge_paths([first, second]: [&str; 2], bindings: [&Bindings; 2]) -> String {
    const SEPARATORS: [char; 4] = ['/', '?', '&', '='];
    let mut others = second.split(SEPARATORS);
    let segments = first.split(SEPARATORS).map(|segment| {
        let other = others.next().unwrap_or_default();
        generalize([&segment.into(), &other.into()], bindings)
    });
    let separators = first.matches(SEPARATORS).chain([""]);
    let pieces = segments.zip(separators);
    pieces.fold(String::new(), |text, (segment, next)| {
        text + &segment + next
    })
}

/// Merges the excerpts of the response bodies of two runs, for display. Replaces generated values
/// by placeholders, and cuts the text off before the first word that still differs.
fn merge_excerpts(excerpts: [&str; 2], bindings: [&Bindings; 2]) -> String {
    let [first, second] = [0, 1].map(|side| {
        let excerpt = Arc::<str>::from(excerpts[side]);
        excerpt.map_tokens(&mut |token| bindings[side].placeholder_of(token))
    });
    if first == second {
        return first.to_string();
    }
    let [a, b] = [&first, &second].map(|excerpt| excerpt.split_inclusive([' ', '"']));
    let common = a.zip(b).take_while(|(a, b)| a == b).map(|(word, _)| word);
    common.chain(["... (varies between runs)"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::symbols::Symbol;
    use crate::explore::tokens::Token;

    fn uuid(number: u8) -> String {
        format!("00000000-0000-0000-0000-{number:012x}")
    }

    /// Returns the bindings of a run that has sent the UUID with this number to the database.
    fn having_sent(number: u8) -> Bindings {
        let mut bindings = Bindings::default();
        let symbol = Symbol::Uuid {
            is_time_ordered: false,
        };
        bindings.push(symbol, Token::Uuid(number.into()));
        bindings
    }

    fn response(location: &str, content: &str) -> Response {
        Response {
            request: "POST /".into(),
            status: Ok(303),
            location: Some(location.to_owned()),
            body: String::new(),
            content: content.into(),
        }
    }

    #[test]
    fn a_process_responds_with_its_own_generated_values() {
        let of_run = |number: u8, token: &str| {
            let own = uuid(number);
            let content = format!("{token} {own} {} 7", uuid(9));
            response(&format!("/{token}/{own}?state={token}&id={own}"), &content)
        };
        let runs = [&[of_run(1, "abc")][..], &[of_run(2, "xyz")]];
        let merged = merge(runs, [&having_sent(1), &having_sent(2)]);
        let actual = instantiate(&merged[0], &having_sent(3));
        assert_eq!(actual.content, of_run(3, VARIES).content);
        assert_eq!(actual.location, of_run(3, VARIES).location);
    }

    #[test]
    fn the_responses_of_one_step_are_matched_by_their_content() {
        let first = [response("/", "a 1"), response("/", "b 2")];
        let second = [response("/", "c 2"), response("/", "d 1")];
        let merged = merge([&first, &second], [&Bindings::default(); 2]);
        assert_eq!(*merged[0].content, format!("{VARIES} 1"));
        assert_eq!(*merged[1].content, format!("{VARIES} 2"));
    }
}
