//! Guesses the route of a request from its path, since a proxy cannot ask the application.

use rowlock_model::http::Request;
use rowlock_model::redact::{self, Secrets};

use crate::run::Case;

/// Returns what a baseline knows a case by: the routes of its requests, and the groups of its other
/// processes.
pub(crate) fn of_case(case: &Case) -> Vec<String> {
    let endpoint = |request: &Request| {
        let path = request.path.split('?').next().unwrap_or_default();
        let route = without_secrets(&route(path), &redact::known());
        format!("{} {route}", request.method)
    };
    let mut names = Vec::new();
    for process in &case.processes {
        match process.http_requests() {
            [] => names.push(process.group.to_string()),
            requests => names.extend(requests.iter().map(endpoint)),
        }
    }
    names
}

/// Returns the route with `{id}` in place of each segment that contains a secret. A route is written to
/// the baseline, and must be the same wherever the tests run.
pub(crate) fn without_secrets(route: &str, secrets: &Secrets) -> String {
    let mut segments = Vec::from_iter(route.split('/'));
    for secret in secrets.find(route) {
        let index = |at: usize| route[..at].matches('/').count();
        segments[index(secret.range.start)..=index(secret.range.end)].fill("{id}");
    }
    segments.join("/")
}

/// Returns the path with `{id}` in place of each segment that looks like a parameter.
pub(crate) fn route(path: &str) -> String {
    mask(path, |segment| is_number(segment) || is_token(segment))
}

/// Returns the path with `{id}` in place of each segment that may be a secret.
pub(crate) fn without_tokens(path: &str) -> String {
    mask(path, is_token)
}

fn mask(path: &str, is_masked: fn(&str) -> bool) -> String {
    let mask = |segment: &str| match segment.rsplit_once('.') {
        Some((stem, format)) if is_word(format) && !is_address(stem) && is_masked(stem) => {
            format!("{{id}}.{format}")
        }
        _ if is_masked(segment) => "{id}".to_owned(),
        _ => segment.to_owned(),
    };
    Vec::from_iter(path.split('/').map(mask)).join("/")
}

fn is_number(segment: &str) -> bool {
    !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether a text may be the extension of a file name.
fn is_word(text: &str) -> bool {
    text.len() <= 4 && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

fn is_address(segment: &str) -> bool {
    segment.contains('@') || segment.contains("%40")
}

/// Returns whether a segment is an e-mail address or a generated value. Names such as
/// `v2`, `oauth2` and `createPaymentIntent` are not.
fn is_token(segment: &str) -> bool {
    let bytes = segment.as_bytes();
    let runs = |is_member: fn(&u8) -> bool| {
        let runs = bytes.split(move |byte| !is_member(byte));
        runs.filter(|run| !run.is_empty()).count()
    };
    let numbers = runs(u8::is_ascii_digit);
    let capitals = runs(u8::is_ascii_uppercase);
    let is_hexadecimal = bytes.iter().all(u8::is_ascii_hexdigit);
    is_address(segment)
        || (bytes.len() >= 8 && (numbers > 1 || is_hexadecimal))
        || (bytes.len() >= 16 && (numbers + capitals) * 5 > bytes.len())
        || (bytes.len() >= 20 && numbers > 0 && bytes.iter().all(u8::is_ascii_alphanumeric))
}

#[cfg(test)]
mod tests {
    use super::{route, without_tokens};

    #[test]
    fn parameters_are_masked_and_names_are_kept() {
        for parameter in [
            "7",
            "2026-12-29",
            "0b7e7dee-87b4-4b4e-9c3a-5f1d2c3b4a5e",
            "507f1f77bcf86cd799439011",
            "01ARZ3NDEKTSV4RRFFQ69G5FAV",
            "cus_NffrFeUf9V2Hib",
            "VhStGXRqZjdHiBmyTkLwe",
            "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln",
            "ada%40example.com",
        ] {
            assert_eq!(route(&format!("/a/{parameter}/b/")), "/a/{id}/b/");
        }
        assert_eq!(route("/orders/7.json"), "/orders/{id}.json");
        assert_eq!(without_tokens("/7/reset/5f1d2c3b4a5e"), "/7/reset/{id}");
        let names = "/api/v2/oauth2/2fa/i18n/createPaymentIntent/password-reset-confirm/app.js";
        assert_eq!(route(names), names);
    }
}
